//! Scripts and functions, together with the other features of a node.

use crate::disks::disasters::shell;
use crate::support::processes::churn::COMPACTING;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

/// A script that runs its arguments as a command, so it declares no key.
const RUN: &str = "EVAL `return redis.call(unpack(ARGV))` 0";

/// Runs lines of the form `client command => reply` on two new connections to a node. Backticks
/// enclose one argument, `¶` is a line break, and `…` in a reply is any text. A line without a
/// command only receives.
#[track_caller]
fn check(cluster: &Cluster, node: usize, lines: &str) {
    let mut clients = [(); 2].map(|()| RespClient::to(&cluster.nodes[node].address));
    for line in lines.lines().map(|line| line.replace('¶', "\n")) {
        let (command, wanted) = line.split_once(" => ").unwrap();
        let words = Vec::from_iter(command.split('`').enumerate().flat_map(|(i, part)| {
            if i % 2 == 1 { vec![part] } else { part.split_whitespace().collect() }
        }));
        let client = &mut clients[words[0].parse::<usize>().unwrap()];
        let reply =
            if words.len() == 1 { client.receive() } else { client.ask(&words[1..]) }.text();
        let fits = |(start, part): (&str, &str)| reply.starts_with(start) && reply.contains(part);
        assert!(reply == wanted || wanted.split_once('…').is_some_and(fits), "{line}, not {reply}");
    }
}

#[test]
fn scripts_at_a_follower_join_transactions_read_the_time_and_publish() {
    let cluster = Cluster::of(3, &["--request-timeout-ms", "30000"]);
    let stamp = "local time = redis.call('time') \
                 local id = redis.call('xadd', 'x', '*', 'second', time[1]) \
                 redis.call('set', 'id', id) \
                 return id == time[1] * 1000 + time[2] / 1000 .. '-0'";
    let lines = format!(
        "0 WATCH n => +OK
         0 MULTI => +OK
         0 SET n 1 => +QUEUED
         0 {RUN} INCR n => +QUEUED
         0 EVAL `redis.call('incr', 'n') error('late')` 0 => +QUEUED
         0 GET n => +QUEUED
         0 EXEC => *[+OK :2 -ERR user_script:1: late … $3]
         0 WATCH n => +OK
         1 {RUN} INCR n => :4
         0 MULTI => +OK
         0 {RUN} INCR n => +QUEUED
         0 EXEC => *-1
         0 {RUN} GET n => $4
         0 EVAL `{stamp}` 0 => :1
         0 EVAL `return redis.call('xdel', 'x', redis.call('get', 'id'))` 0 => :1
         0 {RUN} WAIT 1 0 => :0
         1 SUBSCRIBE c => *[$subscribe $c :1]
         0 EVAL `redis.call('publish', 'c', 'void') string.rep('x', 1e9)` 0 => -ERR …no effect
         0 EVAL_RO `redis.call('publish', 'c', 'void')` 0 => -ERR …read-only
         0 {RUN} PUBLISH c one => :1
         0 PUBLISH c two => :1
         1 => *[$message $c $one]
         1 => *[$message $c $two]"
    );
    check(&cluster, (cluster.wait_leader() + 1) % 3, &lines);
    cluster.assert_equal_state_hashes();
}

#[test]
fn each_command_of_a_script_needs_the_permissions_of_its_caller() {
    let may = "EVAL `return redis.acl_check_cmd(unpack(ARGV))` 0";
    let lines = format!(
        "0 ACL SETUSER ada on nopass ~a* %R~r* &news +@all -incr -time => +OK
         0 FUNCTION LOAD `#!lua name=l¶redis.register_function('run', \
             function(_, words) return redis.call(unpack(words)) end)` => $l
         1 AUTH ada x => +OK
         1 {RUN} SET a 1 => +OK
         1 {RUN} GET r => $-1
         1 {RUN} PUBLISH news 1 => :0
         1 EVAL `return 1` 1 b => -NOPERM …
         1 {RUN} GET b => -ERR ACL failure in script…key
         1 {RUN} SET r 1 => -ERR ACL failure in script…key
         1 {RUN} RENAME a b => -ERR ACL failure in script…key
         1 FCALL run 0 HSET b f v => -ERR ACL failure in script…key
         1 {RUN} INCR a => -ERR ACL failure in script…incr
         1 {RUN} TIME => -ERR ACL failure in script…time
         1 {RUN} PUBLISH other 1 => -ERR ACL failure in script…channel
         1 {RUN} ACL SETUSER ada allkeys => -ERR …not allowed from script
         1 {RUN} _hasscript x => -ERR Unknown …
         1 {may} GET r => :1
         1 {may} DEL r => $-1
         1 {may} PUBLISH other 1 => $-1
         0 MGET a b r => *[$1 $-1 $-1]
         0 ACL SETUSER ada resetkeys => +OK
         1 {RUN} GET a => -ERR ACL failure in script…key"
    );
    check(&Cluster::one(&[]), 0, &lines);
}

#[test]
fn full_memory_refuses_a_script_only_if_its_first_write_needs_memory() {
    let lines = format!(
        "0 EVAL `for i = 1, 4 do redis.call('setrange', i, 500000, 'x') end` 0 => $-1
         0 SET k v => -OOM …
         0 {RUN} SET k v => -OOM …
         0 {RUN} RPUSH k v => -OOM …
         0 {RUN} STRLEN 4 => :500001
         0 {RUN} PUBLISH c m => :0
         0 EVAL `redis.call('del', 'k') return redis.call('incr', 'n')` 0 => :1
         0 EVAL `#!lua¶return 1` 0 => -OOM …
         0 EVAL `#!lua flags=no-writes¶return 1` 0 => :1
         0 EVAL `#!lua flags=allow-oom¶return redis.call('incr', 'n')` 0 => :2
         0 FUNCTION LOAD `#!lua name=l¶` => -OOM …
         0 {RUN} DEL 1 2 3 4 => :4
         0 {RUN} INCR n => :3"
    );
    check(&Cluster::one(&["--max-memory-bytes", "1mb"]), 0, &lines);
}

#[test]
fn the_script_of_a_popular_library_runs_only_while_it_is_stored() {
    // With this script, redis-py releases a lock.
    let source = "¶        local token = redis.call('get', KEYS[1])\
                  ¶        if not token or token ~= ARGV[1] then\
                  ¶            return 0\
                  ¶        end\
                  ¶        redis.call('del', KEYS[1])\
                  ¶        return 1\
                  ¶    ";
    let digest = "c3f8721cbb97f72bc19e972846bd7aaf91901658";
    let is_absent = format!(
        "0 SET lock mine => +OK
         0 SCRIPT EXISTS {digest} => *[:0]
         0 EVALSHA {digest} 1 lock mine => -NOSCRIPT …
         0 GET lock => $mine"
    );
    let lines = format!(
        "{is_absent}
         0 SCRIPT LOAD `{source}` => ${digest}
         0 SCRIPT EXISTS {digest} => *[:1]
         0 EVALSHA {digest} 1 lock mine => :1
         0 EXISTS lock => :0
         0 SCRIPT FLUSH => +OK
         {is_absent}"
    );
    check(&Cluster::one(&[]), 0, &lines);
}

#[test]
fn script_sources_survive_flushall_a_restart_from_a_snapshot_and_a_restore() {
    let mut cluster = Cluster::one(&COMPACTING);
    let [one, two] = ["return 1", "return 2"].map(|text| sha1_smol::Sha1::from(text).digest());
    let load = "0 SCRIPT LOAD `return 1` => $…
        0 EVAL `return 2` 0 => :2
        0 FUNCTION LOAD `#!lua name=l¶redis.register_function('f', function() return 3 end)` => $l
        0 FLUSHALL => +OK";
    let run = format!("0 EVALSHA {one} 0 => :1\n0 EVALSHA {two} 0 => :2\n0 FCALL f 0 => :3");
    check(&cluster, 0, &format!("{load}\n{run}"));
    let mut user = cluster.user();
    eventually("a log without the script sources", || {
        user.set("filler", vec![0; 100_000]).unwrap();
        cluster.nodes[0].is_compacted().then_some(()).ok_or_else(String::new)
    });
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    check(&cluster, 0, &run);
    shell(&cluster, "cachecli backup f", 0);
    cluster.nodes[0].kill9();
    shell(&cluster, "rm -r node1 && cached restore f --data-dir node1", 0);
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    check(&cluster, 0, &run);
}
