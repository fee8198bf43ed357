//! Tests of scripts through the codec: the commands that replace a script, and its reply.

use bytes::{Bytes, BytesMut};

use super::eval::called_commands;
use super::known::SCRIPTS;
use super::sources::*;
use crate::protocol::resp::RespCodec;
use crate::protocol::{Codec, Decoded, Limits};
use crate::request::{
    Answer, Batch, Command, Condition, Consistency, Expiry, Failure, Item, Key, Only, Reply,
    Request, Test, Ttl,
};
use crate::types::hidden::scripts::NO_SCRIPT;

struct Client(RespCodec);

impl Client {
    fn new() -> Self {
        Self(RespCodec::new(Limits::default(), 1, 1))
    }

    /// Decodes a command.
    fn send(&mut self, args: &[&str]) -> Decoded {
        let mut bytes = BytesMut::from(format!("*{}\r\n", args.len()).as_bytes());
        for arg in args {
            bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
        }
        self.0.decode(&mut bytes).unwrap().expect("the command is complete")
    }

    /// Returns the reply to a command that needs no request.
    fn reply_of(&mut self, args: &[&str]) -> String {
        match self.send(args) {
            Decoded::EncodedReply(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the commands of the state machine for a command.
    fn commands_of(&mut self, args: &[&str]) -> Vec<Command> {
        match self.send(args) {
            Decoded::Request(Request::Run { batch, consistency, .. }) => {
                assert_eq!(consistency, Consistency::Linearizable);
                assert_eq!(batch, Batch::all(batch.commands.clone()));
                batch.commands
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the reply for these answers.
    fn encode(&mut self, answers: Vec<Answer>) -> String {
        let mut out = BytesMut::new();
        assert!(self.0.encode(&Reply::Answers(answers), &mut out).is_none());
        String::from_utf8(out.to_vec()).unwrap()
    }
}

/// A source of our own that has the same tokens as the script `django_redis_incr`.
const INCREMENT: &str = "return redis.call('incrby', KEYS[1], ARGV[1])";

fn digest_of(name: &str) -> &'static str {
    SCRIPTS.iter().find(|script| script.name == name).expect("the table has the script").digest
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn test(name: &str, condition: Condition) -> Test {
    Test { key: key(name), condition }
}

fn owned(name: &str) -> Test {
    test(name, Condition::IfValue(Bytes::from_static(b"token")))
}

fn when(tests: Vec<Test>, then: Vec<Command>) -> Command {
    Command::When { tests, then }
}

fn delete(name: &str) -> Command {
    Command::Delete(key(name))
}

fn expiring(name: &str, expiry: Expiry) -> Command {
    Command::Expire { key: key(name), expiry }
}

fn expire(name: &str, ms: u64) -> Command {
    expiring(name, Expiry::AfterMs(ms))
}

fn set(name: &str, value: &'static str, expiry: Expiry, condition: Condition) -> Command {
    Command::Set { key: key(name), value: Bytes::from_static(value.as_bytes()), expiry, condition }
}

fn set_for(name: &str, value: &'static str, ms: u64) -> Command {
    set(name, value, Expiry::AfterMs(ms), Condition::Always)
}

fn passed(answers: Vec<Answer>) -> Answer {
    Answer::Nested(Some(answers))
}

fn passed_with(number: i64) -> Answer {
    passed(vec![Answer::Integer(number)])
}

const FAILED: Answer = Answer::Nested(None);
const STORED: Answer = Answer::Stored { version: 7 };

/// Checks the commands that replace a script, and its reply for several lists of answers.
fn check(name: &str, args: &[&str], commands: &[Command], replies: &[(&[Answer], &str)]) {
    let mut client = Client::new();
    for (answers, reply) in replies {
        let executed = client.commands_of(&[&["EVALSHA", digest_of(name)], args].concat());
        assert_eq!(executed, commands, "{name}");
        assert_eq!(client.encode(answers.to_vec()), *reply, "{name} {answers:?}");
    }
}

/// Otherwise EVAL could execute the script of another library, with another effect.
#[test]
fn scripts_with_the_same_tokens_have_the_same_effect() {
    for a in SCRIPTS {
        for b in SCRIPTS.iter().filter(|b| b.token_digest == a.token_digest) {
            assert!(std::ptr::fn_addr_eq(a.run, b.run), "{} {}", a.name, b.name);
        }
    }
}

/// A misspelt name would let a script pass although its command is disabled.
#[test]
fn each_call_of_a_script_names_a_command() {
    for script in SCRIPTS {
        let source = LoadedSources::default().find(script.digest.as_bytes()).unwrap();
        let found = Vec::from_iter(called_commands(&source).map(|spec| spec.name));
        let names = Vec::from_iter(script.calls.split(' '));
        assert!(names.iter().all(|name| found.contains(name)), "{}: {found:?}", script.name);
        assert_eq!(names.len(), script.call_lines.len(), "{}", script.name);
    }
}

#[test]
fn release_scripts_delete_only_the_owners_key() {
    let release = when(vec![owned("k")], vec![delete("k")]);
    for name in [
        "redis_py_release",
        "redlock_py_release",
        "pottery_release",
        "aiocache_release",
        "ioredis_lock_release",
        "redis_semaphore_release",
        "phpredis_release",
    ] {
        let replies: [(&[Answer], _); 2] = [(&[passed_with(1)], ":1\r\n"), (&[FAILED], ":0\r\n")];
        check(name, &["1", "k", "token"], std::slice::from_ref(&release), &replies);
    }

    let gone = when(vec![test("k", Condition::IfAbsent)], vec![]);
    check(
        "redsync_release",
        &["1", "k", "token"],
        &[release, gone],
        &[
            (&[passed_with(1), passed(vec![])], ":1\r\n"),
            (&[FAILED, passed(vec![])], ":-1\r\n"),
            (&[FAILED, FAILED], ":0\r\n"),
        ],
    );
}

#[test]
fn extend_scripts_change_only_the_owners_key() {
    for (name, line) in [
        ("redis_py_reacquire", 6),
        ("pottery_extend", 3),
        ("ioredis_lock_extend", 2),
        ("redis_semaphore_refresh", 9),
    ] {
        let digest = digest_of(name);
        let error = format!(
            "-ERR invalid expire time in 'pexpire' command script: {digest}, \
             on @user_script:{line}.\r\n"
        );
        let failed = passed(vec![Answer::Failed(Failure::InvalidExpiry)]);
        check(
            name,
            &["1", "k", "token", "500"],
            &[when(vec![owned("k")], vec![expire("k", 500)])],
            &[(&[passed_with(1)], ":1\r\n"), (&[FAILED], ":0\r\n"), (&[failed], &error)],
        );

        let error = error.replace(
            "invalid expire time in 'pexpire' command",
            "value is not an integer or out of range",
        );
        check(
            name,
            &["1", "k", "token", "1.5"],
            &[when(vec![owned("k")], vec![])],
            &[(&[passed(vec![])], &error), (&[FAILED], ":0\r\n")],
        );
    }

    check(
        "redsync_touch_or_set",
        &["1", "k", "token", "500"],
        &[
            when(vec![owned("k")], vec![expire("k", 500)]),
            when(vec![], vec![set("k", "token", Expiry::AfterMs(500), Condition::IfAbsent)]),
        ],
        &[
            (&[passed_with(1), passed(vec![Answer::NotStored { version: 7 }])], ":1\r\n"),
            (&[FAILED, passed(vec![STORED])], ":1\r\n"),
            (&[FAILED, passed(vec![Answer::NotStored { version: 7 }])], ":0\r\n"),
        ],
    );

    let only = Only::IfAny;
    check(
        "redis_py_extend",
        &["1", "k", "token", "500", "1"],
        &[when(
            vec![owned("k")],
            vec![Command::ExpireOnly { key: key("k"), expiry: Expiry::AfterMs(500), only }],
        )],
        &[(&[passed_with(1)], ":1\r\n"), (&[passed_with(0)], ":0\r\n"), (&[FAILED], ":0\r\n")],
    );

    let later = |ms| when(vec![owned("k")], vec![expiring("k", Expiry::LaterMs(ms))]);
    let replies: [(&[Answer], _); 2] = [(&[passed_with(1)], ":1\r\n"), (&[FAILED], ":0\r\n")];
    for ms in [500, -500] {
        let args = ["1", "k", "token", &ms.to_string(), "0"];
        check("redis_py_extend", &args, &[later(ms)], &replies);
    }

    check(
        "pottery_acquired",
        &["1", "k", "token"],
        &[when(vec![owned("k")], vec![Command::Ttl(key("k"))])],
        &[
            (&[passed(vec![Answer::Ttl(Ttl::Ms(12))])], ":12\r\n"),
            (&[passed(vec![Answer::Ttl(Ttl::Never)])], ":0\r\n"),
            (&[FAILED], ":0\r\n"),
        ],
    );
}

#[test]
fn redlock_sets_all_keys_or_none() {
    let sets = || vec![set_for("a", "token", 500), set_for("b", "token", 500)];
    let absent = ["a", "b"].map(|name| test(name, Condition::IfAbsent)).to_vec();
    let args = ["2", "a", "b", "token", "500"];
    let replies: [(&[Answer], _); 2] =
        [(&[passed(vec![STORED, STORED])], ":2\r\n"), (&[FAILED], ":0\r\n")];

    for name in ["redlock_4_acquire", "redlock_5_acquire"] {
        check(name, &args, &[when(absent.clone(), sets())], &replies);
    }
    for name in ["redlock_4_extend", "redlock_5_extend"] {
        check(name, &args, &[when(vec![owned("a"), owned("b")], sets())], &replies);
    }

    for name in ["redlock_4_release", "redlock_5_release"] {
        let release = |name| when(vec![owned(name)], vec![delete(name)]);
        let replies: [(&[Answer], _); 2] =
            [(&[passed_with(1), FAILED], ":1\r\n"), (&[FAILED, FAILED], ":0\r\n")];
        check(name, &args[..4], &[release("a"), release("b")], &replies);
    }
}

#[test]
fn aioredlock_gets_its_own_replies() {
    let absent = || vec![test("k", Condition::IfAbsent)];
    let set = || vec![set_for("k", "token", 500)];
    check(
        "aioredlock_set",
        &["1", "k", "token", "500"],
        &[when(absent(), set()), when(vec![owned("k")], set())],
        &[
            (&[passed(vec![STORED]), passed(vec![STORED])], "+OK\r\n"),
            (&[FAILED, passed(vec![STORED])], "+OK\r\n"),
            (&[FAILED, FAILED], "-ERR ERROR\r\n"),
        ],
    );

    check(
        "aioredlock_unset",
        &["1", "k", "token"],
        &[when(absent(), vec![]), when(vec![owned("k")], vec![delete("k")])],
        &[
            (&[passed(vec![]), FAILED], "+OK\r\n"),
            (&[FAILED, passed_with(1)], ":1\r\n"),
            (&[FAILED, FAILED], "-ERR ERROR\r\n"),
        ],
    );

    check(
        "aioredlock_ttl",
        &["1", "k", "token"],
        &[when(vec![owned("k")], vec![Command::Ttl(key("k"))])],
        &[
            (&[passed(vec![Answer::Ttl(Ttl::Ms(12_000))])], ":12\r\n"),
            (&[passed(vec![Answer::Ttl(Ttl::Never)])], ":-1\r\n"),
            (&[FAILED], "-ERR ERROR\r\n"),
        ],
    );
}

#[test]
fn cache_scripts_add_compare_and_count() {
    check(
        "laravel_add",
        &["1", "k", "v", "5"],
        &[when(vec![test("k", Condition::IfAbsent)], vec![set_for("k", "v", 5000)])],
        &[(&[passed(vec![STORED])], "+OK\r\n"), (&[FAILED], "$-1\r\n")],
    );

    let swap = |expiry| when(vec![owned("k")], vec![set("k", "new", expiry, Condition::Always)]);
    let replies: [(&[Answer], _); 2] =
        [(&[passed(vec![STORED])], "+OK\r\n"), (&[FAILED], ":0\r\n")];
    check("aiocache_cas", &["1", "k", "new", "token"], &[swap(Expiry::Never)], &replies);
    let args = ["1", "k", "new", "token", "EX", "5"];
    check("aiocache_cas", &args, &[swap(Expiry::AfterMs(5000))], &replies);

    let by_two = || vec![Command::Increment { key: key("k"), by: 2 }];
    let present = test("k", Condition::IfPresent);
    check(
        "django_redis_incr_present",
        &["1", "k", "2"],
        &[when(vec![present], by_two())],
        &[(&[passed_with(7)], ":7\r\n"), (&[FAILED], "$-1\r\n")],
    );

    let failed = passed(vec![Answer::Failed(Failure::Overflow)]);
    let error = "-ERR increment or decrement would overflow script: \
                 4d15273b16b10c15e1d9202cbe93c959ab7d250b, on @user_script:2.\r\n";
    check(
        "django_redis_incr",
        &["1", "k", "2"],
        &[when(vec![], by_two())],
        &[
            (&[passed_with(7)], ":7\r\n"),
            (&[passed_with((1 << 53) + 1)], ":9007199254740992\r\n"),
            (&[passed_with(i64::MAX)], ":-9223372036854775808\r\n"),
            (&[failed], error),
        ],
    );
}

#[test]
fn the_first_hit_sets_the_window_of_limits() {
    let failed = Answer::Failed(Failure::NotAnInteger);
    let begins = test("k", Condition::IfValue(Bytes::from_static(b"2")));
    let error = |digest, line| {
        format!(
            "-ERR value is not an integer or out of range script: {digest}, \
             on @user_script:{line}.\r\n"
        )
    };
    check(
        "limits_incr_expire",
        &["1", "k", "60", "2"],
        &[
            Command::Increment { key: key("k"), by: 2 },
            when(vec![begins], vec![expire("k", 60_000)]),
        ],
        &[
            (&[Answer::Integer(2), passed_with(1)], ":2\r\n"),
            (&[Answer::Integer(4), FAILED], ":4\r\n"),
            (&[failed.clone(), FAILED], &error("628bd136a573a06b346879695681af12ccef300f", 3)),
        ],
    );
}

/// Otherwise a limiter could set a TTL on a key that isn't a counter.
#[test]
fn a_limiter_stops_at_the_first_failed_command() {
    let error = |name, line| {
        let digest = digest_of(name);
        let text = "-ERR value is not an integer or out of range script: ";
        format!("{text}{digest}, on @user_script:{line}.\r\n")
    };
    let check = |name, args: &[&str], then: Vec<Command>, counted: usize, line| {
        let mut answers = vec![Answer::Integer(1); then.len()];
        answers[counted] = Answer::Integer(3);
        *answers.last_mut().unwrap() = Answer::Ttl(Ttl::Ms(400));
        let failed = [&answers[..counted], &[Answer::Failed(Failure::NotAnInteger)]].concat();
        let chain = Command::Chain { tests: vec![], then };
        let counted = passed(answers);
        let error = error(name, line);
        let replies: [(&[Answer], &str); 2] =
            [(&[counted], "*2\r\n:3\r\n:400\r\n"), (&[passed(failed)], &error)];
        check(name, &[&["1", "k"], args].concat(), &[chain], &replies);
    };

    let only = |expiry| Command::ExpireOnly { key: key("k"), expiry, only: Only::IfNone };
    let begin = |ms| set("k", "0", Expiry::AfterMs(ms), Condition::IfAbsent);
    let by = |by| Command::Increment { key: key("k"), by };
    let ttl = || Command::Ttl(key("k"));
    let gone = || only(Expiry::AtMs(0));
    let plain = || vec![gone(), begin(500), by(1), ttl()];
    let again = || vec![gone(), begin(500), by(1), expire("k", 500), ttl()];

    check("rate_limit_redis_6_increment", &["500"], plain(), 2, 7);
    check("rate_limit_redis_5_increment", &["0", "500"], plain(), 2, 8);
    check("rate_limit_redis_5_increment", &["1", "500"], again(), 2, 8);

    let kept = vec![by(1), only(Expiry::AfterMs(500)), ttl()];
    check("rate_limit_redis_3_increment", &["0", "500"], kept, 0, 1);
    let renewed = vec![by(1), expire("k", 500), ttl()];
    check("rate_limit_redis_3_increment", &["1", "500"], renewed, 0, 1);

    let points = vec![begin(5000), by(-2), only(Expiry::AfterMs(5000)), ttl()];
    check("rate_limiter_flexible_increment", &["-2", "5"], points, 1, 1);
}

/// Otherwise each check of a limit would become an entry of the log.
#[test]
fn scripts_that_only_read_are_reads() {
    let item = Item { value: Bytes::from_static(b"3"), version: 1 };
    check(
        "rate_limit_redis_get",
        &["1", "k"],
        &[Command::Get(key("k")), Command::Ttl(key("k"))],
        &[
            (&[Answer::Item(None), Answer::Ttl(Ttl::Absent)], "*2\r\n$-1\r\n:-2\r\n"),
            (&[Answer::Item(Some(item)), Answer::Ttl(Ttl::Ms(9))], "*2\r\n$1\r\n3\r\n:9\r\n"),
        ],
    );

    let mut client = Client::new();
    for name in ["rate_limit_redis_get", "pottery_acquired", "aioredlock_ttl"] {
        let commands = client.commands_of(&["EVALSHA_RO", digest_of(name), "1", "k", "token"]);
        assert!(!commands.iter().any(Command::is_write), "{name}");
    }
    assert_eq!(
        client.reply_of(&["EVAL_RO", INCREMENT, "1", "k", "2"]),
        "-ERR Write commands are not allowed from read-only scripts.\r\n"
    );
}

#[test]
fn unknown_scripts_need_format_3() {
    let mut client = Client::new();
    let long = format!("{}{}", INCREMENT, " ".repeat(MAX_SOURCE_BYTES));
    for text in ["return 1", &long] {
        for args in [["EVAL", text, "0"], ["SCRIPT", "LOAD", text]] {
            assert_eq!(
                Client::new().commands_of(&args)[0].format(),
                crate::util::format::Format::V3
            );
        }
    }

    for digest in ["e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "abc", ""] {
        assert_eq!(client.reply_of(&["EVALSHA", digest, "0"]), format!("-{NO_SCRIPT}\r\n"));
        assert_eq!(
            client.reply_of(&["EVALSHA_RO", digest, "0"]),
            "-NOSCRIPT No matching script. Please use EVAL.\r\n"
        );
    }

    let few = "-ERR the script django_redis_incr takes at least 1 keys and 1 arguments\r\n";
    assert_eq!(client.reply_of(&["EVAL", INCREMENT, "1", "k"]), few);
    assert_eq!(client.reply_of(&["EVAL", INCREMENT, "0", "2"]), few);
}

#[test]
fn invalid_windows_are_refused_before_anything_is_counted() {
    let mut client = Client::new();
    for ms in ["0", "-1", "1.5", "abc", "9007199254740992", "9223372036854775808"] {
        for (name, args) in [
            ("rate_limit_redis_6_increment", &["1", "k", ms][..]),
            ("rate_limit_redis_5_increment", &["1", "k", "0", ms]),
            ("rate_limit_redis_3_increment", &["1", "k", "1", ms]),
            ("rate_limiter_flexible_increment", &["1", "k", "1", ms]),
        ] {
            let reply = client.reply_of(&[&["EVALSHA", digest_of(name)], args].concat());
            assert!(reply.starts_with("-ERR "), "{name} {ms}: {reply}");
        }
    }

    let consume = digest_of("rate_limiter_flexible_increment");
    assert!(client.reply_of(&["EVALSHA", consume, "1", "k", "1.5", "60"]).starts_with("-ERR "));

    let extend = digest_of("redis_py_extend");
    for ms in ["1.5", "9007199254740992", "-9007199254740992"] {
        let reply = client.reply_of(&["EVALSHA", extend, "1", "k", "token", ms, "0"]);
        assert!(reply.starts_with("-ERR "), "{ms}: {reply}");
    }

    let limits = digest_of("limits_incr_expire");
    for amount in ["9007199254740992", "-9007199254740992", "-9223372036854775808"] {
        let reply = client.reply_of(&["EVALSHA", limits, "1", "k", "60", amount]);
        assert!(reply.contains("2^53"), "{amount}: {reply}");
    }
}

#[test]
fn a_connection_remembers_the_scripts_that_it_sent() {
    let mut client = Client::new();
    let reworded = |i: usize| format!("-- {i}\n{INCREMENT}");
    let digest = |i: usize| sha1_hex(reworded(i).as_bytes());
    let own = digest_of("django_redis_incr");
    let bulk = |digest: &str| format!("$40\r\n{digest}\r\n");
    let call = |digest: &str| ["EVALSHA", digest, "1", "k", "2"].map(str::to_owned);
    let has = |client: &mut Client, i| {
        let reply = client.reply_of(&["SCRIPT", "EXISTS", &own.to_uppercase(), &digest(i)]);
        reply == "*2\r\n:1\r\n:1\r\n"
    };

    assert!(!has(&mut client, 0));
    assert_eq!(client.reply_of(&["SCRIPT", "LOAD", &reworded(0)]), bulk(&digest(0)));
    assert!(has(&mut client, 0));
    let args = call(&digest(0).to_uppercase());
    assert_eq!(client.commands_of(&args.each_ref().map(String::as_str)).len(), 1);
    assert!(!has(&mut Client::new(), 0), "other connections don't know it");

    client.commands_of(&["EVAL", &reworded(1), "1", "k", "2"]);
    assert!(has(&mut client, 1), "EVAL loads it as well");

    for i in 2..MAX_LOADED_SOURCES + 1 {
        client.reply_of(&["SCRIPT", "LOAD", &reworded(i)]);
        client.reply_of(&["SCRIPT", "LOAD", &reworded(i)]);
    }
    assert!(!has(&mut client, 0), "the oldest is forgotten");
    assert!((1..MAX_LOADED_SOURCES + 1).all(|i| has(&mut client, i)), "all others are known");

    assert_eq!(client.reply_of(&["SCRIPT", "FLUSH", "ASYNC"]), "+OK\r\n");
    assert!(!has(&mut client, 1));
    assert_eq!(client.reply_of(&["SCRIPT", "EXISTS", own]), "*1\r\n:1\r\n");
}

#[test]
fn scripts_are_executed_in_a_transaction() {
    let mut client = Client::new();
    assert_eq!(client.reply_of(&["MULTI"]), "+OK\r\n");
    for args in [
        &["EVAL", INCREMENT, "1", "k", "2"][..],
        &["EVALSHA", "abc", "0"],
        &["EVAL", INCREMENT, "7", "k", "2"],
        &["GET", "k"],
    ] {
        assert_eq!(client.reply_of(args), "+QUEUED\r\n");
    }

    let commands = client.commands_of(&["EXEC"]);
    let increment = Command::Increment { key: key("k"), by: 2 };
    let expected = [when(vec![], vec![increment]), Command::Get(key("k"))];
    assert_eq!(commands, expected);

    let reply = client.encode(vec![passed_with(1), Answer::Item(None)]);
    assert!(reply.starts_with("*4\r\n:1\r\n"), "{reply}");
    let rest = format!(
        "-{NO_SCRIPT}\r\n-ERR Number of keys can't be greater than number of args\r\n$-1\r\n"
    );
    assert!(reply.ends_with(&rest), "{reply}");
}

#[test]
fn command_getkeys_finds_the_keys_of_scripts() {
    let mut client = Client::new();
    let reply = client.reply_of(&["COMMAND", "GETKEYS", "EVAL", "x", "2", "a", "b", "c"]);
    assert_eq!(reply, "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    let reply = client.reply_of(&["COMMAND", "GETKEYS", "EVAL", "x", "2", "a"]);
    assert_eq!(reply, "*0\r\n");
    let reply = client.reply_of(&["COMMAND", "INFO", "eval"]);
    for arg in ["+noscript", "+movablekeys", ":0\r\n:0\r\n:0", "@scripting"] {
        assert!(reply.contains(arg), "{reply}");
    }
}
