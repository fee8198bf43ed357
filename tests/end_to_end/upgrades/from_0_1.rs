//! This version beside version 0.1, which has format 1.

use super::*;

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn a_cluster_under_load_goes_forward_and_back_until_it_is_upgraded() {
    let (mut rollout, old, new) =
        (Rollout::start(assert_refuses_new_command), released("cached"), Path::new(CACHED));
    let restart = rollout.roll(&old);
    let forward = rollout.roll(new);
    assert!(
        cli(CACHECLI, &rollout.cluster.nodes[0], "upgrade --check", 0)
            .contains(&format!("all members read {}", Format::NEWEST))
    );
    rollout.expect([VERSION; 3], 1);
    let back = rollout.roll(&old);
    rollout.expect(["0.1.0"; 3], 1);
    let again = rollout.roll(new);
    let upgrade = rollout.upgrade_to_collections();
    assert_cost_no_more(
        &restart,
        &[("forward", forward), ("back", back), ("forward again", again), ("upgrade", upgrade)],
    );
}

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn each_version_rebuilds_a_node_of_the_other_and_old_members_block_the_upgrade() {
    let mut rollout = Rollout::start(assert_refuses_new_command);
    for (leader, rebuilt, binary) in [(0, 1, CACHED.into()), (1, 2, released("cached"))] {
        rollout.rebuild_from_snapshot(leader, rebuilt, binary);
        for node in &rollout.cluster.nodes {
            assert!(cli(CACHECLI, node, "upgrade", 4).contains("runs 0.1.0, which can't read"));
        }
    }
    rollout.expect(["0.1.0", VERSION, "0.1.0"], 1);
    rollout.verify();
}

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn an_upgrade_waits_until_every_member_has_stored_the_node_key() {
    let mut cluster = Rollout::start(assert_refuses_new_command).cluster;
    let password = cluster.dir.path().join("password");
    std::fs::write(&password, "a node with a password can join version 0.1").unwrap();
    cluster.add_joining();
    cluster.nodes[3].flags.push(format!("--password-file={}", password.display()));
    cluster.nodes[3].start();
    cluster.wait_voter(3);
    let run = |cluster: &mut Cluster, node: usize, binary: PathBuf| {
        cluster.nodes[node].program = binary;
        cluster.nodes[node].restart();
        cluster.wait_serving(node);
    };
    (0..3).for_each(|node| run(&mut cluster, node, CACHED.into()));
    let leader = cluster.wait_leader();
    let blocked = &cluster.nodes[(leader + 1) % 4];
    let obstacle = blocked.data_dir.join("node-key.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    let refusal = cli(CACHECLI, &cluster.nodes[leader], "upgrade", 4);
    assert!(refusal.contains(&format!("node key: {}", blocked.name)), "{refusal}");
    std::fs::remove_dir(obstacle).unwrap();
    // The key doesn't keep a member from going back.
    assert!(cluster.nodes[leader].data_dir.join("node-key").exists());
    cluster.nodes[3].flags.pop();
    run(&mut cluster, leader, released("cached"));
    run(&mut cluster, leader, CACHED.into());
    cli(CACHECLI, &cluster.nodes[leader], "upgrade", 0);
    cluster.nodes.iter_mut().for_each(Node::restart);
    (0..4).for_each(|node| cluster.wait_serving(node));
    cluster.nodes.iter().for_each(assert_executes_new_command);
}

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn a_new_cluster_admits_no_old_node_and_its_disks_refuse_the_old_version() {
    let mut cluster = Cluster::one(&COMPACTING);
    let node = cluster.add_joining();
    cluster.nodes[node].program = released("cached");
    cluster.nodes[node].start();
    eventually("the old node is told why", || {
        let log = cluster.nodes[node].log();
        if log.contains(&format!("node2 {}", too_old("0.1.0"))) { Ok(()) } else { Err(log) }
    });
    assert_eq!(cluster.nodes[0].user().status().unwrap().members.len(), 1);
    cluster.nodes[node].program = CACHED.into();
    cluster.nodes[node].restart();
    cluster.wait_voter(node);
    cluster.nodes.iter_mut().for_each(assert_refuses_old_version);
}

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn nodes_whose_list_names_an_old_cluster_join_it() {
    let mut cluster = Cluster::empty(&[]);
    (0..3).for_each(|_| _ = cluster.add());
    cluster.nodes[0].program = released("cached");
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    cluster.user().set("k", "v").unwrap();
    for node in 1..3 {
        cluster.nodes[node].join = cluster.addresses();
        cluster.nodes[node].start();
    }
    (1..3).for_each(|node| cluster.wait_voter(node));
    assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "v");
}

#[test]
#[ignore = "needs the first release: run `make upgrades RELEASE=0.1`"]
fn status_warns_of_different_memory_settings_until_the_upgrade_takes_over_the_leaders() {
    let mut cluster = Rollout::start(assert_refuses_new_command).cluster;
    let restart = |cluster: &mut Cluster, node: usize| {
        cluster.nodes[node].program = CACHED.into();
        cluster.nodes[node].restart();
        cluster.wait_serving(node);
    };
    let status = |cluster: &Cluster| cli(CACHECLI, &cluster.nodes[0], "status", 0);
    restart(&mut cluster, 0);
    assert!(!status(&cluster).contains("maxmemory"));
    for (node, settings) in [(0, "maxmemory 5mb"), (2, "maxmemory-policy allkeys-lru")] {
        let words = format!("CONFIG SET {settings}");
        let bulks: String =
            words.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
        let mut stream = TcpStream::connect(&cluster.nodes[node].address).unwrap();
        stream.write_all(format!("*4\r\n{bulks}").as_bytes()).unwrap();
        assert_eq!(BufReader::new(stream).lines().next().unwrap().unwrap(), "+OK");
    }
    for part in ["5.0 MiB on node1", "(allkeys-lru on node3; noeviction on node1, node2)"] {
        assert!(status(&cluster).contains(part), "no {part:?} in {}", status(&cluster));
    }
    (1..3).for_each(|node| restart(&mut cluster, node));
    cli(CACHECLI, &cluster.nodes[0], "transfer node1", 0);
    cli(CACHECLI, &cluster.nodes[0], "upgrade", 0);
    eventually("all nodes have the leader's limit", || {
        let limits: Vec<_> = cluster.statuses().iter().map(|it| it.1.memory_limit_bytes).collect();
        if limits == [5 << 20; 3] { Ok(()) } else { Err(format!("{limits:?}")) }
    });
    assert!(!status(&cluster).contains("maxmemory"));
}
