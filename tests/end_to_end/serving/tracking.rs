//! CLIENT TRACKING, with the writer at another node.

use super::notifications::{check, connect, steady_cluster};
use crate::support::processes::eventually;

/// Each part begins without tracking. Client 0 tracks, 1 writes, and 2 is a target for REDIRECT.
const MODES: [&str; 12] = [
    "0 CLIENT TRACKING ON => +OK
     0 MGET a b => *[_ _]
     0 HLEN h => :0
     1 MSET c 1 a 1 a 2 => +OK
     0 => >[$invalidate *[$a]]
     0 INFO => tracking_total_keys:2
     1 HSET h f 1 => :1
     0 => *[$h]
     0 SET b 1 => *[$b]
     0 => +OK
     1 FLUSHDB => +OK
     0 => >[$invalidate _]",
    "0 CLIENT TRACKING ON OPTIN => +OK
     0 CLIENT CACHING YES => +OK
     0 CLIENT TRACKINGINFO => ~[$on $optin $caching-yes] $redirect :0
     0 MULTI => +OK
     0 PTTL a => +QUEUED
     0 GET b => +QUEUED
     0 EXEC => *[:-2 _]
     0 GET c => _
     1 MSET c 1 b 1 => +OK
     0 => *[$b]",
    "0 CLIENT TRACKING ON OPTOUT => +OK
     0 CLIENT CACHING NO => +OK
     0 GET a => _
     0 GET b => _
     1 MSET a 1 b 1 => +OK
     0 => *[$b]",
    // The key may expire before the reply to its SET is sent, and an invalidation passes that reply.
    "0 CLIENT TRACKING ON NOLOOP => +OK
     0 MGET a b => *[_ _]
     0 SET a 1 => +OK
     0 SET b 1 PX 1 => +OK & *[$b]
     1 DEL a => :1
     0 => *[$a]",
    "0 CLIENT TRACKING ON BCAST PREFIX a PREFIX c NOLOOP => +OK
     0 CLIENT TRACKING ON BCAST PREFIX ab => overlaps with an existing prefix
     0 SET a0 1 => +OK
     1 MSET a1 1 b 1 a2 1 c 1 => +OK
     0 => *[$a1 $a2]
     0 => *[$c]",
    "0 CLIENT TRACKING ON => +OK
     0 EVAL \"return redis.call('strlen', KEYS[1])\" 1 a => :0
     0 PING => +PONG
     1 SET a 1 => +OK
     0 => *[$a]",
    // A reply that depends on a key which isn't tracked must not stay in the cache.
    "0 CLIENT TRACKING ON => +OK
     0 EVAL \"return redis.call('strlen', 'b')\" 1 a => :0
     0 => >[$invalidate *[$b $a]]",
    "0 CLIENT TRACKING ON => +OK
     0 MULTI => +OK
     0 EVAL_RO \"return redis.call('strlen', 'b')\" 0 => +QUEUED
     0 EXEC => *[:0]
     0 => >[$invalidate *[$b]]",
    "0 CLIENT TRACKING ON => +OK
     0 EVAL_RO \"return redis.call('sort_ro', KEYS[1], 'get', 'w*')\" 1 a => *[]
     0 => >[$invalidate _]",
    "0 CLIENT TRACKING ON => +OK
     1 XADD s 1-1 f v => $1-1
     0 XREAD BLOCK 1000 STREAMS s 0 => $1-1
     0 => >[$invalidate *[$s]]",
    "0 CLIENT TRACKING ON => +OK
     0 CONFIG SET tracking-table-max-keys 2 => +OK
     0 EXISTS a b c => :0
     0 => *[$a]",
    "2 SUBSCRIBE __redis__:invalidate => :1
     0 CLIENT TRACKING ON REDIRECT # => +OK
     0 CLIENT GETREDIR => :#
     0 GET a => _
     1 SET a 1 => +OK
     2 => *[$message $__redis__:invalidate *[$a]]",
];

#[test]
fn each_mode_invalidates_its_keys_at_the_leader_and_at_a_follower() {
    for threads in ["1", "2"] {
        let cluster = steady_cluster(threads);
        for node in [0, 1].map(|step| cluster.wait_leader() + step) {
            let mut clients = connect(&cluster, [node, node + 1, node]);
            let target = clients[2].ask(&["CLIENT", "ID"]).text();
            for script in MODES {
                // The read waits until the node has applied the flush.
                let reset = "0 RESET => +RESET\n0 HELLO 3 => %\n0 FLUSHALL => +OK\n0 GET a => _";
                check(&mut clients, &format!("{reset}\n{}", script.replace('#', &target[1..])));
            }
            check(&mut clients, "2 QUIT => +OK");
            assert!(clients[2].is_closed());
            check(&mut clients, "0 CLIENT TRACKINGINFO => $broken_redirect");
            eventually("the redirection is broken", || {
                let reply = clients[0].ask(&["FLUSHALL"]).text();
                reply.starts_with(">[$tracking-redir-broken").then_some(()).ok_or(reply)
            });
        }
    }
}

/// The reader asks again only after an invalidation, so a lost or an early one leaves it waiting.
/// At a follower, a write makes the read behind it go to the leader.
#[test]
fn a_cache_follows_a_busy_key_until_its_node_is_cut_off() {
    const WRITES: usize = 100;
    let mut cluster = steady_cluster("2");
    let mut readers = connect(&cluster, [0, 1, 2]);
    std::thread::scope(|scope| {
        for reader in &mut readers {
            check(std::slice::from_mut(reader), "0 HELLO 3 => %\n0 CLIENT TRACKING ON => +OK");
            scope.spawn(move || {
                for request in ["GET k\r\n", "SET other 1\r\nGET k\r\n"].iter().cycle() {
                    reader.send(request.as_bytes());
                    let value = request.lines().fold(String::new(), |_, _| reader.receive().text());
                    assert!(value.starts_with(['$', '_']), "{value}");
                    if value == format!("${WRITES}") {
                        break;
                    }
                    assert_eq!(reader.receive().text(), ">[$invalidate *[$k]]");
                }
            });
        }
        check(&mut connect(&cluster, [0]), &"0 INCR k => :\n".repeat(WRITES));
    });
    cluster.wait_caught_up();
    let mut last = connect(&cluster, [2]);
    check(&mut last, "0 CLIENT TRACKING ON => +OK");
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill9());
    eventually("the node closes its tracking clients", || {
        let info = connect(&cluster, [2])[0].ask(&["INFO", "clients"]).text();
        info.contains("tracking_clients:0").then_some(()).ok_or(info)
    });
    assert!(last[0].is_closed());
}
