//! Collections of each type outlive their processes, and large ones cause no election.

use crate::disks::disasters::shell;
use crate::support::processes::{Cluster, Node};
use crate::support::resp_client::{Reply, RespClient};

const READS: [&str; 5] =
    ["HGETALL h", "LRANGE l 0 -1", "SMEMBERS s", "ZRANGE z 0 -1 WITHSCORES", "XRANGE x - +"];

fn ask(node: &Node, line: &str) -> Reply {
    let reply = RespClient::to(&node.address).ask(&Vec::from_iter(line.split(' ')));
    assert!(!matches!(reply, Reply::Line(b'-', _)), "{line:.50}: {reply:?}");
    reply
}

fn fill(node: &Node, elements: usize) {
    let mut client = RespClient::to(&node.address);
    for numbers in Vec::from_iter(0..elements).chunks(1000) {
        for (start, words) in [("HSET h", 2), ("RPUSH l", 1), ("SADD s", 1), ("ZADD z", 2)] {
            let rest: String = numbers.iter().map(|n| format!(" {n}").repeat(words)).collect();
            ask(node, &format!("{start}{rest}"));
        }
        let add = ["XADD", "x", "*", "f", "v"].map(Vec::from);
        client.send(&crate::support::resp_client::command(&add).repeat(numbers.len()));
        numbers.iter().for_each(|_| assert!(matches!(client.receive(), Reply::Bulk(..))));
    }
}

#[test]
fn collections_survive_a_restart_and_a_restore() {
    let mut cluster = Cluster::one(&[]);
    fill(&cluster.nodes[0], 1000);
    let read = |cluster: &Cluster| {
        cluster.wait_serving(0);
        READS.map(|line| ask(&cluster.nodes[0], line))
    };
    let before = read(&cluster);
    cluster.nodes[0].restart();
    assert_eq!(read(&cluster), before);
    shell(&cluster, "cachecli backup f", 0);
    cluster.nodes[0].kill9();
    shell(&cluster, "rm -r node1 && cached restore f --data-dir node1", 0);
    cluster.nodes[0].start();
    assert_eq!(read(&cluster), before);
}

#[test]
#[ignore = "takes long, and needs an optimized build"]
fn the_longest_commands_cause_no_election() {
    let elements = std::env::var("ELEMENTS").map_or(1_000_000, |it| it.parse().unwrap());
    let cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    fill(&cluster.nodes[leader], elements);
    let terms = || Vec::from_iter(cluster.statuses().iter().map(|(_, status)| status.term));
    let before = terms();
    let others = "SUNIONSTORE t s s,ZUNIONSTORE t 2 z s,ZREMRANGEBYRANK t 1 -2,SORT l DESC STORE t,\
                  LTRIM t 0 0,COPY x t REPLACE,XTRIM t MAXLEN 1,COPY h t REPLACE,DEL t,\
                  SETBIT b 134217727 1,BITOP NOT t b,BITCOUNT t,DEL t b";
    for node in [leader, (leader + 1) % 3] {
        for line in READS.into_iter().chain(others.split(',')) {
            ask(&cluster.nodes[node], line);
            assert_eq!(terms(), before, "{line}");
        }
    }
}
