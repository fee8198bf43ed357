//! Compares the keyspace notifications of all commands with those of Redis 8.8.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::values::{MarkedCommand, exact, pipeline, random_command};
use super::{COMMANDS_PER_SEQUENCE, REDIS_8, Redis, ask, elements, seeds};
use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient, command};
use crate::templates;

/// Writes that the other templates lack.
const MORE: &str = "\
SET n:a|n:b 1 [ EXAT 1|5000000000 ]
SET|MSET $key 1
SET n:a 1 KEEPTTL
INCRBYFLOAT|DECRBY n:a 1
INCREX n:b BYINT|BYFLOAT 1 [ PERSIST ]
INCREX n:b EX 100000 ENX
PERSIST|UNLINK n:a|n:b
MOVE $key 1";

/// Runs commands, and returns the messages that each has caused.
fn messages(address: &str, classes: &str, commands: &[MarkedCommand<'_>]) -> Vec<Vec<String>> {
    let [client, subscriber] = &mut [address; 2].map(RespClient::to);
    ask(client, "FLUSHALL");
    ask(client, "SET dumped 1");
    assert_eq!(ask(client, &format!("CONFIG SET notify-keyspace-events {classes}")).text(), "+OK");
    ask(subscriber, "PSUBSCRIBE *");
    // These events count for the first command.
    let Reply::Bulk(_, payload) = ask(client, "DUMP dumped") else { panic!("no payload") };
    for ttl in ["0", "5000000000000", "1", "1"] {
        let mut args = ["RESTORE", "copy", ttl, "", "REPLACE", "ABSTTL"].map(Vec::from);
        args[3].clone_from(&payload);
        client.send(&command(&args));
        client.receive();
    }
    // In a transaction, no command blocks.
    let mark = |it| [exact("MULTI"), it, exact("EXEC"), exact("PUBLISH end .")];
    let marked: Vec<_> = commands.iter().cloned().flat_map(mark).collect();
    marked.chunks(200).for_each(|part| _ = pipeline(client, part));
    let mut all = std::iter::repeat_with(|| format!("{:?}", &elements(&subscriber.receive())[2..]));
    commands.iter().map(|_| all.by_ref().take_while(|it| it != "[$end, $.]").collect()).collect()
}

#[test]
fn commands_send_the_notifications_of_redis() {
    let Some(redis) = Redis::of(REDIS_8) else { return };
    let cluster = Cluster::one(&[]);
    let ours = &cluster.nodes[0].address;
    let blocking = templates::parse(&include_str!("types/blocking.txt").replace("ours: ", ""));
    let any_type = templates::parse(&format!("{}{MORE}", include_str!("any_type.txt")));
    let (mut differences, mut channels) = (BTreeMap::new(), BTreeSet::new());
    // Any two classes differ in one of the shorter settings.
    let settings = ["KEAnoc", "EAnoc", "Eglhtc", "K$lztn", "Eshztno", "Eoc$h"];
    for (seed, classes) in seeds().zip(settings) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let next = |_| match rng.random_range(0..16) {
            0 => random_command(&blocking, rng, 0.0),
            1 | 2 => random_command(&any_type, rng, 0.0),
            _ => random_command(&templates::ALL, rng, 0.05),
        };
        let commands: Vec<_> = (0..COMMANDS_PER_SEQUENCE).map(next).collect();
        let [ours, theirs] = [ours, &redis.address].map(|it| messages(it, classes, &commands));
        for (((_, args), ours), theirs) in commands.iter().zip(ours).zip(theirs) {
            channels.extend(ours.iter().filter_map(|it| Some(it.split_once(',')?.0.to_owned())));
            // Redis also announces these commands if they leave the data as it was.
            let is_idle = ours.is_empty() && ["HGETEX", "HSETEX"].contains(&&*args[0]);
            // Redis is silent if BITFIELD only lengthens a string.
            let overflows = args[0] == "BITFIELD" && args.iter().any(|it| it == "FAIL");
            if ours != theirs && !is_idle && !overflows {
                let shown = format!("SEED={seed} {}: {ours:?}, not {theirs:?}", args.join(" "));
                differences.entry(args[0].clone()).or_insert(shown);
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    channels.retain(|channel| channel.contains("keyevent"));
    assert!(channels.len() > 55 || seeds().count() < settings.len(), "{channels:?}");
}

#[test]
fn new_consumers_are_announced_in_the_order_of_the_streams_in_the_command() {
    let cluster = Cluster::one(&[]);
    let commands = [
        exact("XGROUP CREATE a group 0 MKSTREAM"),
        exact("XGROUP CREATE b group 0 MKSTREAM"),
        exact("XREADGROUP GROUP group ada STREAMS b a b > > >"),
    ];

    let of_each_command = messages(&cluster.nodes[0].address, "Et", &commands);

    let announced = |key| format!("[$__keyevent@0__:xgroup-createconsumer, ${key}]");
    assert_eq!(of_each_command[2], ["b", "a"].map(announced));
}
