//! All lists of members agree on whether one serves, through its whole life.

use serde_json::Value;

use super::*;
use crate::faults::network::{Cut, Network};
use crate::shards::{Shards, cluster_address};

/// A member that joins the last shard, which has two voters so far.
struct Life {
    shards: Shards,
    network: Network,
    /// The numbers of the member, and of the two voters.
    member: usize,
    voters: [usize; 2],
    is_read_replica: bool,
}

impl Life {
    fn begin(shard_count: usize, is_read_replica: bool) -> Self {
        let mut shards = Shards::start(shard_count, 2, &[]);
        let member = shards.all.add();
        let join = shards.all.nodes[member - 1].join.clone();
        let node = &mut shards.all.nodes[member];
        node.join = join;
        node.flags.push(format!("--listen-cluster={}", cluster_address(node)));
        if is_read_replica {
            node.flags.push("--read-replica".to_owned());
        }
        if shard_count > 1 {
            node.flags.push("--shard=b".to_owned());
            shards.add(1);
        }

        // No election may make the member the leader.
        let setting = "CONFIG SET election-timeout-ms 10000";
        assert_eq!(ask(shards.address(shard_count - 1), setting).text(), "+OK");
        let network = Network::before_last(&mut shards.all);
        Self { shards, network, member, voters: [member - 2, member - 1], is_read_replica }
    }

    /// Returns what each view of a voter says about the member. An empty text means that it is absent.
    fn views_at(&self, voter: usize) -> Vec<(&'static str, String)> {
        let node = &self.shards.all.nodes[voter];
        let member = &self.shards.all.nodes[self.member];
        let mut client = RespClient::to(&node.address);

        let status = node.http_get("/status");
        let status: Value = serde_json::from_str(&status[status.find('{').unwrap()..]).unwrap();
        let port = format!("port={},", member.address.rsplit_once(':').unwrap().1);
        let line = info(&mut client, "replication").into_values().find(|line| line.contains(&port));
        let role = say(&mut client, "ROLE");
        let mut in_role =
            elements(&elements(&role)[2]).iter().map(|one| address_at_start(elements(one)));
        let kind = if self.is_read_replica { "REPLICAS" } else { "SENTINELS" };
        let listed = records(&say(&mut client, &format!("SENTINEL {kind} mymaster")));
        let record = listed.iter().find(|record| address_in(record) == member.address);

        vec![
            ("/status", self.state_in(&status["followers"])),
            ("INFO", line.map_or(String::new(), |line| line.split(',').nth(2).unwrap().to_owned())),
            ("ROLE", in_role.any(|one| one.as_ref() == Some(&member.address)).to_string()),
            (
                "SENTINEL",
                record.is_some_and(|record| !record["flags"].contains("s_down")).to_string(),
            ),
        ]
    }

    /// Does the same for the cluster port of a node of any shard.
    fn cluster_views_at(&self, node: usize) -> Vec<(&'static str, String)> {
        let address = cluster_address(&self.shards.all.nodes[self.member]);
        let mut client = RespClient::to(&cluster_address(&self.shards.all.nodes[node]));
        let flags = cluster_nodes(&mut client).into_iter().find(|(listed, _)| *listed == address);
        let shards = say(&mut client, "CLUSTER SHARDS");
        let mut all = elements(&shards).iter().flat_map(|shard| records(&elements(shard)[3]));
        let record = all.find(|record| address_in(record) == address);

        vec![
            ("SLOTS", cluster_slots(&mut client).contains(&address).to_string()),
            ("NODES", flags.unwrap_or_default().1),
            ("SHARDS", record.map(|record| record["health"].clone()).unwrap_or_default()),
        ]
    }

    fn state_in(&self, members: &Value) -> String {
        let name = &self.shards.all.nodes[self.member].name;
        let found = members.as_array().into_iter().flatten().find(|member| member["id"] == **name);
        found.and_then(|member| member["state"].as_str()).unwrap_or_default().to_owned()
    }

    /// Waits until all views show the member as they should in this step.
    fn expect(&self, step: &str, [state, info, nodes, shards]: [&str; 4]) {
        let is_offered = (state == "serving").to_string();
        eventually(step, || {
            let mut views = self.voters.map(|voter| self.views_at(voter)).concat();
            views.extend((0..self.member).flat_map(|node| self.cluster_views_at(node)));
            let printed = self.shards.command("--output json status").output().unwrap().stdout;
            views.push((
                "cachecli",
                self.state_in(&serde_json::from_slice(&printed).unwrap_or_default()),
            ));

            views.retain(|(view, shown)| match *view {
                "/status" | "cachecli" => shown != state,
                "INFO" => shown != info,
                "NODES" => shown != nodes,
                "SHARDS" => shown != shards,
                _ => *shown != is_offered,
            });
            if views.is_empty() { Ok(()) } else { Err(format!("{views:?}")) }
        });
    }

    fn live(mut self) {
        const SERVING: [&str; 4] = ["serving", "state=online", "slave", "online"];
        const DOWN: [&str; 4] = ["down", "", "slave,fail", "fail"];
        let member = self.member;

        // It can't announce its cluster port before it has the log.
        self.network.cut_incoming(member, Cut::Entries);
        self.shards.all.nodes[member].start();
        self.expect("it joins", ["loading", "state=send_bulk", "", ""]);
        let own = info(&mut RespClient::to(&self.shards.all.nodes[member].address), "replication");
        assert_eq!(own["role"] == "slave", self.is_read_replica);
        assert!(!self.is_read_replica || own["master_sync_in_progress"] == "1", "{own:?}");
        self.network.heal();
        self.expect("it has joined", SERVING);

        self.network.cut_incoming(member, Cut::Entries);
        for key in ["a", "b", "c", "d"] {
            self.shards.all.nodes[self.voters[0]].user().set_patiently(key, "1");
        }
        self.expect("it lags", ["loading", "state=send_bulk", "slave,fail", "loading"]);
        self.network.heal();
        self.expect("it has caught up", SERVING);

        let map = || ask(self.shards.address(0), "SHARDS MAP").text();
        self.shards.all.nodes[member].pause();
        self.expect("it hangs", DOWN);
        assert_eq!(map().contains(&self.shards.all.nodes[member].address), !self.is_read_replica);
        self.shards.all.nodes[member].resume();
        self.expect("it runs again", SERVING);

        self.shards.all.nodes[member].kill9();
        self.expect("it is dead", DOWN);
        self.shards.all.nodes[member].start();
        self.expect("it has returned", SERVING);
    }
}

#[test]
fn all_views_agree_on_a_voter_and_on_a_read_replica() {
    std::thread::scope(|scope| {
        for (shard_count, is_read_replica) in [(1, false), (1, true), (2, false), (2, true)] {
            scope.spawn(move || Life::begin(shard_count, is_read_replica).live());
        }
    });
}
