//! What nodes report and do while a shard is down. The first has the key `b`, and the second `a`.

use serde_json::Value;

use super::{Shards, ask, check, cluster_address};
use crate::serving::text_and_http::get;
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

fn second_shard(shards: &Shards) -> Value {
    get(&shards.all.nodes[0], "/shards").json()["shards"][1].clone()
}

#[test]
fn a_dead_shard_shows_in_every_report_and_the_other_stays_ready() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    check(&mut shards.client(0), "SET a 1 => +OK");
    eventually("the probes find the key", || {
        let shard = second_shard(&shards);
        if shard["keys"] == 1 && shard["health"] == "serving" {
            Ok(())
        } else {
            Err(shard.to_string())
        }
    });
    shards.all.nodes[1].kill9();
    shards.all.nodes[0].wait_warning("shard b doesn't answer this node, so its 8192 slots");

    assert_eq!(second_shard(&shards)["health"], "down");
    assert_eq!(get(&shards.all.nodes[0], "/ready").status, 200);
    let metrics = get(&shards.all.nodes[0], "/metrics").body;
    assert!(metrics.contains("shards_down 1\n") && metrics.contains("slots_unavailable 8192\n"));
    let direct = &mut RespClient::to(&cluster_address(&shards.all.nodes[0]));
    let info = ask(direct, "CLUSTER INFO");
    assert!(
        info.contains("cluster_state:ok") && info.contains("cluster_slots_fail:8192"),
        "{info}"
    );
    assert!(ask(direct, "CLUSTER NODES").contains("master,fail"));
    check(&mut shards.client(0), "GET a => -CLUSTERDOWN a shard\nSET b 1 => +OK");

    shards.all.nodes[1].start();
    eventually("a probe succeeds", || {
        let reply = ask(&mut shards.client(0), "GET a");
        if reply == "$1" { Ok(()) } else { Err(reply) }
    });
    assert!(
        shards.all.nodes[0]
            .user()
            .status()
            .unwrap()
            .warnings
            .iter()
            .all(|it| !it.contains("shard"))
    );
}

#[test]
fn scripts_and_the_tool_work_on_a_living_shard_while_the_first_is_down() {
    let mut shards = Shards::start(2, 1, &[]);
    shards.add(1);
    shards.all.nodes[0].kill9();
    shards.all.nodes[1].wait_warning("shard first doesn't answer");
    let client = &mut shards.client(1);
    let digest = ask(client, "SCRIPT LOAD return(redis.call('incr',KEYS[1]))").replace('$', "");
    check(client, &format!("EVALSHA {digest} 1 a => :1\nEVAL return(7) 1 a => :7"));
    shards.says("cachecli --addr $2 set a 5 && cachecli --addr $2 incr a", 0, "6");
}

#[test]
fn shards_that_differ_in_their_settings_are_a_warning() {
    let shards = Shards::start(2, 1, &[]);
    shards.add(1);
    check(&mut shards.client(1), "CONFIG SET maxmemory-policy allkeys-lru => +OK");
    shards.all.nodes[0].wait_warning("shard b differs from this one in maxmemory-policy");
}

#[test]
fn client_list_shows_the_named_connections_of_the_living_nodes_of_all_shards() {
    let mut shards = Shards::start(2, 2, &[]);
    shards.add(1);
    let mut workers = Vec::from_iter(shards.all.nodes.iter().map(|it| RespClient::to(&it.address)));
    for (number, worker) in workers.iter_mut().enumerate() {
        check(worker, &format!("CLIENT SETNAME w{number} => +OK"));
    }
    let wait_for = |asker: &mut RespClient, names: &[&str]| {
        eventually(&format!("{names:?} in CLIENT LIST"), || {
            let list = ask(asker, "CLIENT LIST");
            let all = list.split(' ').filter_map(|field| field.strip_prefix("name="));
            let mut found = Vec::from_iter(all.filter(|name| !name.is_empty()));
            found.sort_unstable();
            if found == names { Ok(()) } else { Err(list.clone()) }
        });
    };
    workers.iter_mut().for_each(|worker| wait_for(worker, &["w0", "w1", "w2", "w3"]));
    workers.pop();
    wait_for(&mut workers[0], &["w0", "w1", "w2"]);
    shards.all.nodes[2].kill9();
    wait_for(&mut workers[0], &["w0", "w1"]);
}
