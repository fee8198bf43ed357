//! Scripts, which hold back other writes while the leader runs them: what they see, what waits for
//! them, and what is left of one that doesn't finish.

use std::collections::BTreeSet;

use raftcache::acl::{AuthContext, Calls};
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::call::Unblock;
use raftcache::request::{
    Answer, Batch, Call, Command, Condition, Consistency, EvictionPolicy, Expiry, Guard, Key, Many,
    MemoryLimit, Reply, Request, Value, Verb,
};

use crate::cluster::Cluster;

const COUNT: &str =
    "local n = (redis.call('GET', 'n') or 0) + 1 redis.call('SET', 'n', n) return n";

/// Takes many turns between its read and its write.
const SLOW_COUNT: &str = "local n = (redis.call('GET', 'n') or 0) + 1 for i = 1, 1e6 do end \
                          redis.call('SET', 'n', n) return n";

fn script(source: &str) -> Command {
    Command::Call(Call::parse(0, &["EVAL", source, "0"]).unwrap())
}

fn eval(source: &str) -> Request {
    Request::run(script(source))
}

fn add(by: i64) -> Request {
    Request::run(Command::Increment { key: Key::new("n"), by })
}

fn shown(reply: Reply) -> String {
    let Reply::Answers(mut answers) = reply else { return format!("{reply:?}") };
    match answers.remove(0) {
        Answer::Integer(number) => number.to_string(),
        Answer::Value(value) => match value.unpacked().unwrap() {
            Value::Integer(number) => number.to_string(),
            value => String::from_utf8_lossy(value.text().unwrap()).into_owned(),
        },
        answer => panic!("{answer:?}"),
    }
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::with(3, |it| it.applied_bytes_per_turn = 10_000);
    cluster.run_ms(200);
    cluster
}

/// Sends the requests at once, each on a connection of its own, and returns their replies.
fn together<const N: usize>(cluster: &mut Cluster, requests: [Request; N]) -> [String; N] {
    let (leader, mut connections) = (cluster.leader().unwrap(), 1..);
    let sent = requests.map(|request| cluster.send(leader, connections.next().unwrap(), request));
    sent.map(|asked| shown(cluster.wait_for(asked)))
}

#[test]
fn scripts_see_the_writes_before_them_and_share_their_sync() {
    let mut cluster = cluster();
    let [leader, one, another] = cluster.roles();
    let requests = [add(10), eval(COUNT), add(10), eval(COUNT)];
    assert_eq!(together(&mut cluster, requests.clone()), ["10", "11", "21", "22"]);
    cluster.cut(leader, one);
    cluster.cut(leader, another);
    let before = cluster.raft(leader).last().index.0;
    let sent = requests.map(|request| cluster.send(leader, 1, request));
    let read = cluster.send(leader, 2, eval("return redis.call('GET', 'n')"));
    cluster.run_ms(50);
    assert_eq!(cluster.raft(leader).last().index.0, before + 5);
    assert_eq!((cluster.reply(sent[1]), cluster.reply(read)), (None, None));
}

#[test]
fn no_write_comes_between_the_read_and_the_write_of_a_slow_script() {
    let requests = [eval(SLOW_COUNT), add(10), eval(SLOW_COUNT)];
    assert_eq!(together(&mut cluster(), requests), ["1", "11", "12"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_script_beyond_a_limit_has_no_effect_but_one_with_an_error_keeps_its_writes() {
    let mut cluster = cluster();
    let term = cluster.raft(cluster.follower()).term();
    for (rest, error) in [
        ("while true do end", "not applied"),
        ("local s = ('x'):rep(6e4) for i = 1, 600 do redis.call('SET', s .. i, 1) end", "31 MiB"),
        ("redis.pcall('FLUSHALL')", "not applied"),
        ("local s = ('x'):rep(8e6) for i = 1, 5 do redis.pcall('SET', i, s) end", "31 MiB"),
    ] {
        let failing = eval(&format!("redis.call('INCRBY', 'n', 100) {rest}"));
        let reset = eval("redis.call('SET', 'n', 0) return 0");
        let [_, failed, next] = together(&mut cluster, [reset, failing, eval(COUNT)]);
        assert!(failed.contains(error), "{failed}");
        assert_eq!(next, "1", "{rest}");
    }
    let failing = eval("redis.call('INCR', 'n') redis.call('LPOP', 'n') redis.call('INCR', 'n')");
    let [failed, next] = together(&mut cluster, [failing, add(0)]);
    assert!(failed.starts_with("WRONGTYPE") && next == "2", "{failed} {next}");
    assert_eq!(cluster.raft(cluster.follower()).term(), term);
}

#[test]
fn the_next_script_does_not_see_one_whose_guard_fails() {
    let guards = vec![Guard { key: Key::new("watched"), version: 7 }];
    let batch = Batch { guards, commands: vec![script(COUNT)] };
    let guarded = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    assert_eq!(together(&mut cluster(), [guarded, eval(COUNT)]), ["GuardFailed", "1"]);
}

/// Counts, and returns the count at the start of a reply of 2 MB.
const COUNT_AT_LENGTH: &str = "return redis.call('INCR', 'n') .. (' '):rep(2e6)";

#[test]
fn a_large_reply_is_in_the_entry_only_if_a_follower_needs_it() {
    let mut cluster = cluster();
    let [leader, follower, _] = cluster.roles();
    for (node, count, has_reply) in [(leader, "1", false), (follower, "2", true)] {
        let reply = shown(cluster.call(node, 1, eval(COUNT_AT_LENGTH)));
        assert_eq!((reply.trim_end(), reply.len()), (count, 2_000_001));
        assert_eq!(cluster.nodes[&leader].journal_bytes() > 2_000_000, has_reply);
    }
}

#[test]
fn an_omitted_reply_is_dropped_if_a_guard_fails() {
    let guards = vec![Guard { key: Key::new("watched"), version: 7 }];
    let batch = Batch { guards, commands: vec![script(COUNT_AT_LENGTH)] };
    let guarded = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    let [reply] = together(&mut cluster(), [guarded]);
    assert_eq!(reply.trim_end(), "GuardFailed");
}

#[test]
fn an_omitted_reply_is_dropped_if_another_leader_replaces_its_entry() {
    let mut cluster = cluster();
    let [leader, one, another] = cluster.roles();
    cluster.cut(leader, one);
    cluster.cut(leader, another);
    let before = cluster.raft(leader).last();
    let asked = cluster.send(leader, 1, eval(COUNT_AT_LENGTH));
    cluster.run_until("the script has an entry", |it| it.raft(leader).last() > before);

    assert_eq!(shown(cluster.call(one, 1, add(10))), "10");
    cluster.cut_links.clear();
    assert_eq!(shown(cluster.wait_for(asked)).trim_end(), "11");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn omitted_replies_count_among_the_pending_writes() {
    let mut cluster = cluster();
    let [leader, one, another] = cluster.roles();
    cluster.stuck_disks.extend([one, another]);
    let source = "redis.call('INCR', 'n') local s = ('x'):rep(12e6) return {s, s}";
    let [.., third, fourth] = [1, 2, 3, 4].map(|client| cluster.send(leader, client, eval(source)));

    let reply = shown(cluster.wait_for(fourth));
    assert!(reply.contains("the leader is busy with earlier commands, not applied"), "{reply}");
    assert_eq!(cluster.reply(third), None);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_status_warns_of_a_script_at_a_limit_but_not_of_one_with_an_error() {
    let mut cluster = cluster();
    let leader = cluster.leader().unwrap();
    let mut fail_thrice = |source, error| {
        for _ in 0..3 {
            let reply = shown(cluster.call(leader, 1, eval(source)));
            assert!(reply.contains(error), "{reply}");
        }
        crate::warnings(&mut cluster, leader).matches("is refused again and again").count()
    };

    assert_eq!(fail_thrice("error('mistake')", "mistake"), 0);
    assert_eq!(fail_thrice("redis.call('FLUSHALL')", "not applied"), 0);
    assert_eq!(fail_thrice("return ('x'):rep(2^25)", "over 20 MiB"), 1);
    assert_eq!(fail_thrice("redis.call('SET', ('x'):rep(1e6), 1)", "not applied"), 2);
    assert_eq!(fail_thrice("while true do end", "ran for more than"), 3);
}

#[test]
fn a_script_waits_for_its_long_commands_and_lists_its_own_keys() {
    let source = "for i = 1, 500 do redis.call('SADD', 's', i) end \
                redis.call('SUNIONSTORE', 't', 's', 's') redis.call('DEL', 's', 'n') \
                return #redis.call('SMEMBERS', 't') .. table.concat(redis.call('KEYS', '*')) \
                    .. redis.call('DBSIZE') .. redis.call('RANDOMKEY')";
    assert_eq!(together(&mut cluster(), [add(1), eval(source)]), ["1", "500t1t"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_forwarded_script_takes_effect_once_whenever_the_leader_dies() {
    for (source, millis) in (0..8).flat_map(|millis| [(COUNT, millis), (SLOW_COUNT, millis)]) {
        let mut cluster = cluster();
        let [leader, follower, _] = cluster.roles();
        let asked = cluster.send(follower, 1, eval(source));
        cluster.run_ms(millis);
        cluster.kill(leader);
        assert_eq!(shown(cluster.wait_for(asked)), "1", "after {millis} ms");
        assert_eq!(shown(cluster.call(follower, 1, eval(COUNT))), "2", "after {millis} ms");
    }
}

#[test]
fn the_time_limit_counts_the_long_commands_of_a_script() {
    let mut cluster = cluster();
    cluster.stuck_workers = true;
    let source =
        "for i = 1, 500 do redis.call('SADD', 's', i) end return redis.call('SMEMBERS', 's')";
    let [failed, next] = together(&mut cluster, [eval(source), add(1)]);
    assert!(failed.contains("ran for more than") && next == "1", "{failed} {next}");
}

#[test]
fn the_time_limit_does_not_count_the_wait_for_earlier_entries() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    cluster.stuck_workers = true;
    cluster.send(leader, 1, crate::collections::call(&format!("RPUSH l{}", " x".repeat(500))));
    let asked = cluster.send(leader, 2, eval("return redis.call('LLEN', 'l')"));
    cluster.run_ms(2000);
    assert_eq!(cluster.reply(asked), None);
    cluster.stuck_workers = false;
    assert_eq!(shown(cluster.wait_for(asked)), "500");
}

#[test]
fn a_write_that_expires_behind_scripts_is_told_that_the_leader_is_busy() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    for connection in 2..5 {
        cluster.send(leader, connection, eval("while true do end"));
    }
    // A plain write would pass between two of the scripts.
    let reply = shown(cluster.call(leader, 1, eval("return redis.call('INCR', 'n')")));
    assert!(reply.starts_with("Error(Busy"), "{reply}");
    assert_eq!(shown(cluster.call(leader, 1, add(1))), "1");
}

#[test]
fn a_client_whose_first_attempt_waits_for_a_script_can_be_unblocked() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    cluster.send(leader, 1, eval("while true do end"));
    let pop = Call::parse(0, &["BLPOP", "list", "0"]).unwrap();
    let auth = AuthContext { calls: Calls::One(pop.declaration()), ..AuthContext::default() };
    let (ticket, request) = (Ticket { connection: 2, number: 1 }, Request::run(Command::Call(pop)));
    cluster.input(leader, Input::Request { ticket, request, auth });
    cluster.input(leader, Input::Unblock(2, Unblock::Timeout));
    assert_eq!(
        cluster.wait_for((leader, ticket)),
        Reply::Answers(vec![Answer::Value(Value::Null)])
    );
}

#[test]
fn scripts_do_not_starve_an_entry_that_is_prepared_in_several_turns() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    let names = Vec::from_iter((0..1000).map(|n| format!("{n:01000}")));
    let many =
        Many::new(Verb::Delete, 0, names.iter().map(String::as_bytes).chain([&b"n"[..]])).unwrap();
    let scripts = [(); 5].map(|()| cluster.send(leader, 1, eval(SLOW_COUNT)));
    assert_eq!(shown(cluster.call(leader, 2, Request::run(Command::Many(many)))), "1");
    assert_eq!(shown(cluster.wait_for(scripts[4])), "4");
}

#[test]
fn an_entry_that_is_prepared_stays_so_while_a_script_waits() {
    let mut cluster = cluster();
    let [leader, ..] = cluster.roles();
    cluster.stuck_workers = true;
    cluster.send(leader, 1, crate::collections::call(&format!("RPUSH l{}", " x".repeat(500))));
    cluster.send(leader, 2, eval("return redis.call('LPOP', 'l')"));
    // Copying these names takes 31 turns.
    let names = Vec::from_iter((0..4000).map(|n| format!("{n:01000}")));
    let many = Many::new(Verb::Delete, 0, names.iter().map(String::as_bytes)).unwrap();
    cluster.send(leader, 3, Request::run(Command::Many(many)));
    cluster.run_ms(200);
    let has_entry = |cluster: &Cluster| cluster.nodes[&leader].journal_bytes() > 1 << 20;
    assert!(!has_entry(&cluster));

    cluster.stuck_workers = false;
    let began_ms = cluster.now_ms;
    cluster.run_until("the DEL is in the log", has_entry);
    assert!(cluster.now_ms - began_ms < 20, "{} ms", cluster.now_ms - began_ms);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn scripts_do_not_outrun_eviction() {
    let limit = MemoryLimit { bytes: 2 << 20, eviction: EvictionPolicy::AllKeysRandom };
    let mut cluster = Cluster::with(3, |it| it.memory = limit);
    cluster.run_ms(500);
    let [leader, ..] = cluster.roles();
    let fill =
        |n| eval(&format!("for i = 1, 4000 do redis.call('SET', '{n}:' .. i, i) end return 1"));
    for asked in Vec::from_iter((0..20).map(|n| cluster.send(leader, n, fill(n)))) {
        assert_eq!(shown(cluster.wait_for(asked)), "1");
    }
    let peak_bytes = cluster.nodes[&leader].router.counts().peak_memory_bytes;
    assert!(peak_bytes < limit.bytes * 3 / 2, "{peak_bytes}");
}

/// A cluster whose scripts have time for hundreds of thousands of commands.
fn patient_cluster() -> Cluster {
    let mut cluster = Cluster::with(3, |it| it.applied_bytes_per_turn = 8 << 20);
    cluster.run_ms(200);
    cluster
}

fn assert_same_state(cluster: &mut Cluster) {
    cluster.run_ms(500);
    let hashes = cluster.nodes.values().map(|node| node.router.group().fsm().contents_hash());
    assert_eq!(BTreeSet::from_iter(hashes).len(), 1);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn writes_without_effect_do_not_count_towards_the_limits() {
    let source = "local keys = {} for job = 1, 110 do \
                  for i = 1, 1000 do keys[i] = job .. ':' .. i end \
                  redis.call('SET', keys[1], 1) redis.call('DEL', unpack(keys)) \
                  redis.call('SINTERSTORE', 'none', unpack(keys)) \
                end return redis.call('DBSIZE')";
    assert_eq!(together(&mut patient_cluster(), [eval(source)]), ["0"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_script_deletes_more_keys_than_it_may_write_and_keeps_their_order() {
    let mut cluster = patient_cluster();
    let names = Vec::from_iter((0..120_000).map(|number| number.to_string()));
    let pairs = names.iter().flat_map(|name| [name.as_bytes(), b"v"]);
    let fill = Request::run(Command::Many(Many::new(Verb::Set, 0, pairs).unwrap()));
    cluster.call(cluster.follower(), 1, fill);
    let source = "local keys, count = {}, 0 for first = 0, 119000, 1000 do \
                  for i = 1, 1000 do keys[i] = first + i - 1 end \
                  count = count + redis.call('DEL', unpack(keys)) \
                  redis.call('SET', first, 'again') \
                end return count";
    let size = eval("return redis.call('DBSIZE') .. redis.call('GET', 119000)");
    assert_eq!(together(&mut cluster, [eval(source), size]), ["120000", "120again"]);
    assert_same_state(&mut cluster);
}

#[test]
fn time_rises_from_script_to_script_and_after_a_handover() {
    let mut cluster = cluster();
    let source = "local now = redis.call('TIME') return string.format('%s%06d', now[1], now[2])";
    let mut times = together(&mut cluster, [(); 20].map(|()| eval(source))).to_vec();
    let follower = cluster.follower();
    cluster.call(follower, 1, Request::Transfer { to: None });
    times.extend(together(&mut cluster, [(); 20].map(|()| eval(source))));
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}

/// The reply comes from the leader's speculative state, and the set from applying the entry.
#[test]
fn scripts_make_different_random_choices_and_the_entry_repeats_them() {
    let mut cluster = cluster();
    let fill = "for i = 1, 100 do redis.call('SADD', 'pool', i) end return 0";
    together(&mut cluster, [eval(fill)]);
    let pick = "local it = redis.call('SPOP', 'pool') redis.call('SADD', 'pool', it) return it";
    let picks = together(&mut cluster, [(); 40].map(|()| eval(pick)));
    assert!(BTreeSet::from_iter(&picks).len() > 20, "{picks:?}");

    let source = "local seen, count = {}, 0 for i = 1, 40 do \
                  redis.call('SPOP', 'none') redis.call('SPOP', 'pool', 0) \
                  local it = redis.call('SPOP', 'pool') redis.call('SADD', 'pool', it) \
                  if not seen[it] then seen[it], count = true, count + 1 end \
                end assert(count > 20) return table.concat(redis.call('SPOP', 'pool', 50), ' ')";
    let [popped] = together(&mut cluster, [eval(source)]);
    assert_same_state(&mut cluster);
    let args = Vec::from_iter(["SREM", "pool"].into_iter().chain(popped.split(' ')));
    let removal = Request::run(Command::Call(Call::parse(0, &args).unwrap()));
    assert_eq!((args.len(), together(&mut cluster, [removal])), (52, ["0".to_owned()]));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_script_in_use_outlives_generated_ones() {
    let mut cluster = cluster();
    // The digests are those of `return 1` and `return 2`.
    let [used, unused] =
        ["e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "7f923f79fe76194c868d7e1d0820de36700eb649"];
    let run = |it| Request::run(Command::Call(Call::parse(0, &["EVALSHA", it, "0"]).unwrap()));
    together(&mut cluster, [eval("return 1"), eval("return 2")]);
    for round in 0..12 {
        let generated =
            std::array::from_fn::<_, 100, _>(|i| eval(&format!("return '{round} {i}'")));
        together(&mut cluster, generated);
        assert_eq!(together(&mut cluster, [run(used)]), ["1"], "round {round}");
    }
    assert!(together(&mut cluster, [run(unused)])[0].starts_with("NOSCRIPT"));
    assert_same_state(&mut cluster);
}

#[test]
fn info_in_a_script_has_the_role_and_the_run_id() {
    let source = "local info = redis.call('INFO') \
                return info:match('role:(%a+)') .. #info:match('run_id:(%x+)')";
    assert_eq!(together(&mut cluster(), [eval(source)]), ["master40"]);
}

#[test]
fn info_in_a_script_has_the_named_section_or_fails() {
    let sections = ["memory", "keyspace"];
    let requests = sections.map(|name| eval(&format!("return redis.call('INFO', '{name}')")));
    let [memory, refusal] = together(&mut cluster(), requests);
    assert!(memory.starts_with("# Memory\r\nused_memory:") && !memory.contains("role"), "{memory}");
    assert!(refusal.contains("the section keyspace"), "{refusal}");
}

fn eval_ro(source: &str) -> Request {
    Request::run(Command::Call(Call::parse(0, &["EVAL_RO", source, "0"]).unwrap()))
}

/// Calls a script at a follower twice, because the first call stores its source. Returns the second
/// reply, and whether that call has taken an entry.
fn at_follower(cluster: &mut Cluster, before: Request, source: &str) -> (String, bool) {
    let [leader, follower, _] = cluster.roles();
    cluster.call(follower, 1, eval_ro(source));
    cluster.call(leader, 2, before);
    let last = cluster.raft(leader).last();
    let reply = cluster.call(follower, 1, eval_ro(source));
    (shown(reply), cluster.raft(leader).last() != last)
}

fn cluster_with_usual_turns() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.run_ms(200);
    cluster
}

#[test]
fn a_follower_runs_a_read_only_script_itself_and_sees_the_last_write() {
    let cluster = &mut cluster_with_usual_turns();
    for count in ["5", "10"] {
        let outcome = at_follower(cluster, add(5), "return redis.call('GET', 'n')");
        assert_eq!(outcome, (count.to_owned(), false));
    }
    let (reply, has_entry) = at_follower(cluster, add(5), "return redis.call('INCR', 'n')");
    assert!(reply.contains("read-only scripts") && !has_entry, "{reply}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_read_only_script_goes_to_the_leader_if_it_is_long_or_reads_the_time() {
    for beginning in ["for i = 1, 3e7 do end", "redis.call('TIME')"] {
        let source = format!("{beginning} return redis.call('GET', 'n')");
        let outcome = at_follower(&mut cluster_with_usual_turns(), add(5), &source);
        assert_eq!(outcome, ("5".to_owned(), true), "{beginning}");
    }
}

#[test]
fn a_follower_without_its_leader_answers_no_read_only_script() {
    let cluster = &mut cluster_with_usual_turns();
    let source = "return redis.call('GET', 'n')";
    at_follower(cluster, add(5), source);
    let [leader, follower, _] = cluster.roles();
    cluster.cut(leader, follower);
    cluster.call(leader, 2, add(1));
    let asked = cluster.send(follower, 1, eval_ro(source));
    let reply = shown(cluster.wait_for(asked));
    assert!(reply == "6" || reply.starts_with("Error"), "{reply}");
}

/// The leader may have a write in flight that prolongs the key, and would bring it back.
#[test]
fn a_read_only_script_finds_a_key_expired_only_when_the_log_says_so() {
    let cluster = &mut cluster_with_usual_turns();
    let source = "return redis.call('EXISTS', 'k')";
    let (key, condition) = (Key::new("k"), Condition::Always);
    let set = Command::Set { key, value: "v".into(), expiry: Expiry::AfterMs(500), condition };
    assert_eq!(at_follower(cluster, Request::run(set), source), ("1".to_owned(), false));
    let [leader, follower, other] = cluster.roles();
    cluster.run_ms(480);
    // The leader's heartbeats go on, but it commits nothing.
    cluster.stuck_disks.extend([leader, follower, other]);
    cluster.run_ms(40);
    let asked = cluster.send(follower, 1, eval_ro(source));
    cluster.run_ms(40);
    assert_eq!(cluster.reply(asked), None);
}

/// Returns a cluster whose leader has found a stored script twice, and the command that runs that.
fn with_found_script() -> (Cluster, Command) {
    let mut cluster = cluster();
    let load = Call::parse(0, &["SCRIPT", "LOAD", "return 7"]).unwrap();
    let [digest] = together(&mut cluster, [Request::run(Command::Call(load))]);
    let by_digest = Command::Call(Call::parse(0, &["EVALSHA", &digest, "0"]).unwrap());
    for _ in 0..2 {
        assert_eq!(together(&mut cluster, [Request::run(by_digest.clone())]), ["7"]);
    }
    (cluster, by_digest)
}

fn flush_scripts() -> Command {
    Command::Call(Call::parse(0, &["SCRIPT", "FLUSH"]).unwrap())
}

#[test]
fn a_script_that_was_found_before_is_gone_behind_a_flush_that_is_pending_or_applied() {
    let (mut cluster, by_digest) = with_found_script();
    let [_, reply] = together(&mut cluster, [flush_scripts(), by_digest.clone()].map(Request::run));
    assert!(reply.starts_with("NOSCRIPT"), "{reply}");

    assert_eq!(together(&mut cluster, [eval("return 8")]), ["8"]);
    let [reply] = together(&mut cluster, [Request::run(by_digest)]);
    assert!(reply.starts_with("NOSCRIPT"), "{reply}");
}

#[test]
fn a_script_that_was_found_before_is_gone_behind_a_flush_of_its_transaction() {
    let (mut cluster, by_digest) = with_found_script();
    let batch = Batch { guards: Vec::new(), commands: vec![flush_scripts(), by_digest] };
    let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    let asked =
        cluster.send_with_claim(cluster.leader().unwrap(), 1, request, AuthContext::OF_NODE);

    let reply = format!("{:?}", cluster.wait_for(asked));
    assert!(reply.contains("NOSCRIPT"), "{reply}");
}
