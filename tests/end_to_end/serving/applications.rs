//! What applications rely on between their connections, also at different nodes.

use crate::operating::operators::ask;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

/// Connects to the leader and to both followers.
fn leader_and_followers(cluster: &Cluster) -> [RespClient; 3] {
    let leader = cluster.wait_leader();
    [0, 1, 2].map(|step| RespClient::to(&cluster.nodes[(leader + step) % 3].address))
}

#[test]
fn client_list_shows_the_named_connections_of_living_nodes() {
    let mut cluster = Cluster::of(3, &["--io-threads", "2"]);
    let leader = cluster.wait_leader();
    let [mut asker, mut worker, mut listener] = leader_and_followers(&cluster);
    let _unnamed = leader_and_followers(&cluster);
    ask(&mut worker, "CLIENT SETNAME worker");
    ask(&mut listener, "CLIENT SETNAME listener");
    ask(&mut listener, "SUBSCRIBE news");
    let mut wait_for = |command: &str, names: &[&str]| {
        eventually(&format!("{names:?} in {command}"), || {
            let list = ask(&mut asker, command);
            let all = list.split(' ').filter_map(|field| field.strip_prefix("name="));
            let mut found = Vec::from_iter(all.filter(|name| !name.is_empty()));
            found.sort_unstable();
            if found == names { Ok(list.clone()) } else { Err(list.clone()) }
        })
    };
    let list = wait_for("CLIENT LIST", &["listener", "worker"]);
    wait_for("CLIENT LIST TYPE pubsub", &["listener"]);
    let before_name = list.split(" name=worker").next().unwrap();
    let id = before_name.rsplit("id=").next().unwrap().split(' ').next().unwrap();
    assert_eq!(ask(&mut worker, "CLIENT ID"), format!(":{id}"));
    wait_for(&format!("CLIENT LIST ID {id}"), &["worker"]);
    drop(listener);
    wait_for("CLIENT LIST", &["worker"]);
    cluster.nodes[(leader + 1) % 3].kill9();
    wait_for("CLIENT LIST", &[]);
}

#[test]
fn time_rises_with_each_call() {
    let cluster = Cluster::one(&["--io-threads", "2"]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let micros = |text: String| {
        let parts = text.split(|it: char| !it.is_ascii_digit()).filter(|it| !it.is_empty());
        parts.fold(0, |sum, part| sum * 1_000_000 + part.parse::<u64>().unwrap())
    };
    client.send("TIME\r\n".repeat(200).as_bytes());
    let times = Vec::from_iter((0..200).map(|_| micros(client.receive().text())));
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
}

/// A follower learns of a commit only with the next heartbeat, so its users are out of date.
#[test]
fn a_follower_refuses_a_channel_that_was_just_taken_away() {
    let cluster = Cluster::of(3, &[]);
    for _ in 0..10 {
        let [mut admin, mut subscriber, _] = leader_and_followers(&cluster);
        ask(&mut admin, "ACL SETUSER app reset on nopass +@all &news");
        assert_eq!(ask(&mut subscriber, "AUTH app x"), "+OK");
        ask(&mut admin, "ACL SETUSER app resetchannels");
        let reply = ask(&mut subscriber, "SUBSCRIBE news");
        assert!(reply.starts_with("-NOPERM"), "{reply}");
    }
}

/// Otherwise a client behind a balancer would send its invalidations to an unrelated client.
#[test]
fn the_id_of_a_connection_names_none_at_another_node() {
    let cluster = Cluster::of(2, &[]);
    let mut clients =
        [0, 1].map(|node| [(); 20].map(|()| RespClient::to(&cluster.nodes[node].address)));
    let [near, far] = &mut clients;
    near.iter_mut().for_each(|client| _ = ask(client, "PING"));
    for client in far {
        let id = client.ask(&["CLIENT", "ID"]).integer().unwrap();
        let reply = ask(&mut near[0], &format!("CLIENT TRACKING ON REDIRECT {id}"));
        assert!(reply.contains("does not exist"), "{reply}");
    }
}
