//! The same rules permit the same calls as in Redis. Its error messages differ between versions, so
//! only the kinds of errors are compared.

use raftcache::request::security::PasswordHash;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{Redis, elements};
use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient};
use crate::templates;

/// A connection to a node, and one to Redis.
struct Both([RespClient; 2]);

impl Both {
    fn ask(&mut self, line: &str) -> [Reply; 2] {
        self.0.each_mut().map(|client| client.ask(&line.split_whitespace().collect::<Vec<_>>()))
    }

    /// Describes the difference between the replies as `view` shows them, if there is one.
    fn difference(&mut self, line: &str, view: fn(&Reply) -> String) -> Option<String> {
        let [ours, theirs] = self.ask(line);
        (view(&ours) != view(&theirs)).then(|| format!("{line}: {ours:?}, not {theirs:?}"))
    }

    /// Compares the replies to lines that are separated by commas.
    #[track_caller]
    fn compare(&mut self, lines: &str, view: fn(&Reply) -> String) {
        let found: Vec<_> = lines.split(',').filter_map(|it| self.difference(it, view)).collect();
        assert!(found.is_empty(), "{found:#?}");
    }
}

/// Runs a test with the connections of an administrator and of another client.
fn beside_redis(test: fn(Both, Both)) {
    let Some(redis) = Redis::start() else { return };
    let cluster = Cluster::one(&[]);
    let connect = || Both([&cluster.nodes[0].address, &redis.address].map(|to| RespClient::to(to)));
    test(connect(), connect());
}

fn first_word(reply: &Reply) -> String {
    reply.text().split(' ').next().unwrap().to_owned()
}

/// The kind of permission that a reply reports as missing, if any.
fn missing_permission(reply: &Reply) -> String {
    let text = if elements(reply).is_empty() { reply.text() } else { String::new() };
    let kinds = ["permissions to run", "permissions to access"];
    kinds.into_iter().filter(|kind| text.contains(kind)).collect()
}

/// The name and the arity of each command and subcommand that both servers have.
fn common_commands(both: &mut Both) -> Vec<(String, usize)> {
    let [mut ours, theirs] = both.ask("COMMAND").map(|all| {
        let subcommands = elements(&all).iter().flat_map(|info| elements(&elements(info)[9]));
        let infos = elements(&all).iter().chain(subcommands).map(elements);
        let arity = |info: &[Reply]| info[1].integer().unwrap().unsigned_abs() as usize;
        let infos = infos.filter(|info| elements(&info[9]).is_empty());
        infos.map(|info| (info[0].text()[1..].to_owned(), arity(info))).collect::<Vec<_>>()
    });
    ours.retain(|command| theirs.contains(command));
    assert!(ours.len() > 120, "{ours:?}");
    ours
}

const RULE_SETS: &str = "~* +@all -@dangerous +info, ~app:* +get +set, nopass -@all +ping, +@all, \
                         +@all %R~*, +@all %W~*, +@all %R~1 %W~2, +@all ~1 %W~2, +@all %R~? %W~1";

const RULES: &str = "+@all -@all +@read -@read +@write -@write +@admin -@dangerous +@fast -@slow \
                     +@keyspace -@string +@connection -@scripting +@transaction +@hash +get -set \
                     +hset +config -config|set -client +client|id ~1 %R~1 %W~? %R~[12] ~app:*";

const MORE_CALLS: &str = "get app:1, set app:1 1, set 1 2 get, set 1 2 nx, set 1 2 xx keepttl, \
                          mget 1 2, mset 1 1 2 2, del 1 2, copy 1 2 replace, expire 1 99 gt, \
                          expire 1 0, getex 1 persist, lcs 1 2 len, exists 1 2, scan 0";

#[test]
fn rules_permit_the_same_calls_as_in_redis() {
    beside_redis(|mut admin, mut app| {
        let mut calls: Vec<_> = MORE_CALLS.split(", ").map(String::from).collect();
        for (name, arity) in common_commands(&mut admin) {
            // Redis checks no key at all in a call that lacks one of them.
            let lacks_key =
                ["pfmerge", "zdiffstore", "zinterstore", "zunionstore"].contains(&&*name);
            let args =
                name.split('|').chain(["1", "2", "3", "4"]).take(arity + usize::from(lacks_key));
            calls.push(args.collect::<Vec<_>>().join(" ").replace(
                "1 2",
                match &name[..3] {
                    "eva" => "x 1 2",
                    _ => "1 2",
                },
            ));
        }
        let (mut rng, rules) = (SmallRng::seed_from_u64(1), RULES.split(' ').collect::<Vec<_>>());
        let random = |_| [(); 8].map(|()| rules[rng.random_range(0..rules.len())]).join(" ");
        for rules in RULE_SETS.split(", ").map(String::from).chain((0..20).map(random)) {
            admin.compare(&format!("ACL SETUSER app reset on >pw {rules}"), Reply::text);
            let mut found = Vec::new();
            for call in &calls {
                found.extend(
                    admin.difference(&format!("ACL DRYRUN app {call}"), missing_permission),
                );
                if !call.starts_with("quit") && !call.starts_with("wait") {
                    assert_eq!(app.ask("AUTH app pw").map(|it| it.text()), ["+OK"; 2]);
                    found.extend(app.difference(call, missing_permission));
                    app.ask("RESET");
                }
            }
            assert!(found.is_empty(), "{rules}: {found:#?}");
        }
    });
}

#[test]
fn a_client_a_script_and_both_dry_runs_get_the_same_verdict() {
    let cluster = Cluster::one(&[]);
    let [mut admin, mut app] = [(); 2].map(|()| RespClient::to(&cluster.nodes[0].address));
    let more = "GETEX $string\nSET $string 1 GET\nPUBLISH news|other 1\nSORT_RO $list BY w_*\n\
                SET $string 1 EX never";
    let more = templates::parse(&format!("{}\n{more}", include_str!("any_type.txt")));
    let waits = |template: &&templates::Template| template.mark == "ours";
    let all = Vec::from_iter(templates::ALL.iter().filter(|it| !waits(it)).chain(&more));
    let (mut rng, mut denials) = (SmallRng::seed_from_u64(1), 0);
    for rules in ["%R~* +@all", "%W~* +@all", "~*:0 %R~*:1 &news +@all -@hash"] {
        let line = format!("ACL SETUSER app reset on >pw {rules}");
        assert_eq!(admin.ask(&Vec::from_iter(line.split(' '))).text(), "+OK");
        assert_eq!(app.ask(&["AUTH", "app", "pw"]).text(), "+OK");
        for template in &all {
            let args = template.draw(&mut rng, 0.0);
            let args = Vec::from_iter(args.iter().map(String::as_str));
            let mut script = |text| app.ask(&[&["EVAL", text, "0"], &args[..]].concat());
            let check = script("return redis.acl_check_cmd(unpack(ARGV))");
            let in_script = script("return redis.pcall(unpack(ARGV))");
            let dry_run = admin.ask(&[&["ACL", "DRYRUN", "app"], &args[..]].concat());
            let replies = [app.ask(&args), in_script, dry_run];
            let is_denied = replies.each_ref().map(|reply| !missing_permission(reply).is_empty());
            assert_eq!(is_denied, [check.text() == "$-1"; 3], "{rules}: {args:?} {replies:?}");
            denials += usize::from(is_denied[0]);
        }
    }
    assert!((all.len()..2 * all.len()).contains(&denials), "{denials} of {}", 3 * all.len());
}

#[test]
fn users_and_categories_are_described_as_in_redis() {
    beside_redis(|mut admin, _| {
        let without_flag = |reply: &Reply| {
            reply.text().replace(" $sanitize-payload", "").replace(" sanitize-payload", "")
        };
        let sets = ",on >a >b <a ~app:* +get,nopass +ping,%R~a %W~b %RW~c %W~a &x &y,\
                    ON allkeys allchannels allcommands -flushall,+config|get";
        for rules in sets.split(',') {
            let show = "ACL LIST, ACL GETUSER app, ACL USERS, ACL DELUSER app x, ACL GETUSER app";
            admin.compare(&format!("ACL SETUSER app {rules}, {show}"), without_flag);
        }
        admin.compare("ACL CAT, ACL WHOAMI, ACL LOG, ACL LOG RESET", Reply::text);
        admin.compare("ACL GENPASS, ACL GENPASS 5", |reply| reply.text().len().to_string());
        let mut commands = common_commands(&mut admin);
        // Versions of Redis differ in whether WAIT blocks.
        commands.retain(|(name, _)| !name.starts_with("wait"));
        for category in elements(&admin.ask("ACL CAT")[0]) {
            let lists = admin.ask(&format!("ACL CAT {}", &category.text()[1..]));
            for (name, _) in &commands {
                let has = |list| elements(list).contains(&Reply::Bulk(b'$', name.clone().into()));
                assert_eq!(has(&lists[0]), has(&lists[1]), "{name} in {category:?}");
            }
        }
    });
}

#[test]
fn errors_begin_with_the_words_of_redis() {
    beside_redis(|mut admin, mut app| {
        for rule in "x,+,+none,+@none,+config|none,#12,<absent,%X~a,~* ~a,&* &a".split(',') {
            admin.compare(&format!("ACL SETUSER app on {rule}, ACL GETUSER app"), first_word);
        }
        let hash = PasswordHash::of(b"pw").to_hex();
        let lines = format!(
            "AUTH x, AUTH default x, AUTH none x, AUTH a b c, ACL DELUSER default, ACL CAT none,
             ACL GENPASS 0, ACL DRYRUN none ping, ACL DRYRUN default none, ACL DRYRUN default get,
             ACL SETUSER app on #{hash} ~app:* +get +set +@transaction,
             ACL SETUSER admin on >other +@all, ACL SETUSER default off"
        );
        admin.compare(&lines, first_word);
        let lines = "RESET, PING, HELLO 3, NONE, GET, AUTH default x, HELLO 3 AUTH app x,
                     HELLO 3 AUTH app pw, SET app:1 v, GET k, DEL app:1, AUTH app x, GET app:1,
                     WATCH k, MULTI, GET k, GET app:1, EXEC, RESET, GET app:1, QUIT";
        app.compare(lines, first_word);
    });
}
