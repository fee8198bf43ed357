//! Shards come and go under counters, locks and queues, while their leaders are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Shards, ask, cluster_address};
use crate::support::processes::eventually;
use crate::support::resp_client::command;

/// The number of counters, of locks and of queues.
const KEYS: usize = 24;

/// A client that follows MOVED, and never repeats a command whose outcome is unknown.
struct Client {
    addresses: Vec<String>,
    links: BTreeMap<String, BufReader<TcpStream>>,
    errors: Vec<String>,
}

impl Client {
    fn new(addresses: Vec<String>) -> Self {
        Self { addresses, links: BTreeMap::new(), errors: Vec::new() }
    }

    /// Returns the last line of the reply, or `None` if the outcome is unknown.
    fn ask(&mut self, line: &str) -> Option<String> {
        let bytes = command(&Vec::from_iter(line.split(' ').map(Vec::from)));
        let mut address = self.addresses[0].clone();
        eventually("the command is served", || {
            loop {
                let open = || TcpStream::connect(&address).ok().map(BufReader::new);
                let Some(mut link) = self.links.remove(&address).or_else(open) else {
                    self.addresses.rotate_left(1);
                    return Err(std::mem::replace(&mut address, self.addresses[0].clone()));
                };
                link.get_ref().set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                let _ = link.get_mut().write_all(&bytes);
                let mut lines = (&mut link).lines().map_while(Result::ok);
                let has_more = |it: &str| it.starts_with('$') && it != "$-1";
                let reply =
                    lines.next().and_then(|it| if has_more(&it) { lines.next() } else { Some(it) });
                let Some(reply) = reply.filter(|it| !it.starts_with("-UNKNOWN")) else {
                    self.errors.push(format!("{line}: unknown"));
                    return Ok(None);
                };
                self.links.insert(address.clone(), link);
                match Vec::from_iter(reply.split(' '))[..] {
                    ["-MOVED", _, owner] => address = owner.to_owned(),
                    _ if reply.starts_with('-') => {
                        self.errors.push(format!("{line}: {reply}"));
                        self.addresses.rotate_left(1);
                        address.clone_from(&self.addresses[0]);
                        return Err(reply);
                    }
                    _ => return Ok(Some(reply)),
                }
            }
        })
    }

    /// Repeats a command that does no harm, until its outcome is known.
    fn insist(&mut self, line: &str) -> String {
        eventually("the outcome is known", || self.ask(line).ok_or(line.to_owned()))
    }
}

/// The replies that a client has got.
#[derive(Default)]
struct Told {
    /// The key and the result of each increment.
    counts: Vec<(usize, Option<String>)>,
    pushed: Vec<String>,
    moved: Vec<String>,
    errors: Vec<String>,
}

fn work(id: usize, mut client: Client, held: &[AtomicBool], stop: &AtomicBool) -> Told {
    let mut told = Told::default();
    for round in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let (key, name) = (round % KEYS, format!("{id}-{round}"));
        let is_locked =
            client.ask(&format!("SET lock{key} {name} NX PX 600000")).as_deref() == Some("+OK");
        assert!(!is_locked || !held[key].swap(true, Ordering::SeqCst), "two hold lock {key}");
        told.counts.push((key, client.ask(&format!("INCR count{key}"))));
        told.pushed.extend(client.ask(&format!("RPUSH {{q{key}}} {name}")).and(Some(name.clone())));
        let other = (key + id) % KEYS;
        let job = client.ask(&format!("BLMOVE {{q{other}}} {{q{other}}}done LEFT RIGHT 0.02"));
        told.moved.extend(job.filter(|it| !it.starts_with(['$', '*'])));
        if is_locked {
            assert_eq!(client.insist(&format!("GET lock{key}")), name);
            held[key].store(false, Ordering::SeqCst);
        }
        client.insist(&format!("DELIFEQ lock{key} {name}"));
    }
    Told { errors: client.errors, ..told }
}

/// Runs plain and cluster clients at these nodes during `change`, and checks what they were told.
/// Returns their errors.
fn under_load(
    shards: &mut Shards,
    nodes: &[usize],
    change: impl FnOnce(&mut Shards) + Send,
) -> Vec<String> {
    let (stop, held) = (&AtomicBool::new(false), &[const { AtomicBool::new(false) }; KEYS]);
    assert_eq!(ask(&mut shards.client(0), "FLUSHALL"), "+OK");
    let told = std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..6).map(|id| {
            let nodes =
                nodes.iter().cycle().skip(id).take(nodes.len()).map(|&it| &shards.all.nodes[it]);
            let addresses =
                nodes.map(|it| if id % 2 == 0 { it.address.clone() } else { cluster_address(it) });
            let client = Client::new(addresses.collect());
            scope.spawn(move || work(id, client, held, stop))
        }));
        let changed = scope.spawn(|| change(shards)).join();
        stop.store(true, Ordering::Relaxed);
        changed.unwrap();
        Vec::from_iter(workers.into_iter().map(|it| it.join().unwrap()))
    });
    let (client, mut jobs) = (&mut shards.client(0), BTreeMap::new());
    for key in 0..KEYS {
        let all = told.iter().flat_map(|it| &it.counts).filter(|it| it.0 == key);
        let known = Vec::from_iter(all.clone().flat_map(|it| &it.1));
        let count: usize = ask(client, &format!("INCRBY count{key} 0"))[1..].parse().unwrap();
        assert!(
            (known.len()..=all.count()).contains(&count),
            "{count} after {} increments",
            known.len()
        );
        assert_eq!(BTreeSet::from_iter(&known).len(), known.len(), "a count was given out twice");
        for list in ["", "done"] {
            for job in ask(client, &format!("LRANGE {{q{key}}}{list} 0 -1")).split('$').skip(1) {
                assert_eq!(
                    jobs.insert(job.trim_end_matches([' ', ']']).to_owned(), list),
                    None,
                    "{job}"
                );
            }
        }
    }
    let moved = Vec::from_iter(told.iter().flat_map(|it| &it.moved));
    assert!(told.iter().flat_map(|it| &it.pushed).all(|job| jobs.contains_key(job)));
    assert!(!jobs.is_empty() && moved.iter().all(|&job| jobs[job] == "done"));
    assert_eq!(BTreeSet::from_iter(&moved).len(), moved.len(), "a job was delivered twice");
    told.into_iter().flat_map(|it| it.errors).collect()
}

fn slots_of(shards: &Shards, name: &str) -> Option<usize> {
    let table =
        String::from_utf8(shards.command("shards --output raw").output().unwrap().stdout).unwrap();
    table.lines().find_map(|line| line.strip_prefix(name)?.split('\t').nth(2)?.parse().ok())
}

/// Runs a command on shard c, and kills these leaders and the tool, each after further slots have moved.
fn interrupt(shards: &mut Shards, line: &str, victims: [usize; 3]) {
    for victim in victims {
        let before = slots_of(shards, "c").unwrap_or(0);
        let mut tool =
            shards.command(line).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        eventually("slots move", || {
            let has_moved = slots_of(shards, "c").is_some_and(|now| now != before);
            (has_moved || tool.try_wait().unwrap().is_some()).then_some(()).ok_or(String::new())
        });
        let leader = shards.leader(victim);
        shards.all.nodes[leader].kill9();
        let _ = (tool.kill(), tool.wait());
        shards.leader(victim);
        shards.all.nodes[leader].start();
    }
    eventually("the slots are balanced", || {
        let table = String::from_utf8(shards.command("shards").output().unwrap().stdout).unwrap();
        if table.contains("are balanced") { Ok(()) } else { Err(table) }
    });
}

#[test]
fn nothing_is_lost_or_doubled_from_one_shard_to_three_and_back_to_two() {
    let shards = &mut Shards::start(3, 3, &[]);
    let errors = under_load(shards, &[0, 1, 2], |shards| shards.add(1));
    assert!(errors.is_empty(), "without faults: {errors:?}");
    under_load(shards, &[0, 1, 2, 3, 4, 5], |shards| {
        let add = format!("shards add {}", shards.address(2));
        interrupt(shards, &add, [2, 0, 1]);
        assert_eq!(slots_of(shards, "c"), Some(5461));
        interrupt(shards, "shards remove c", [0, 2, 1]);
        assert_eq!([slots_of(shards, "b"), slots_of(shards, "c")], [Some(8192), None]);
    });
}

#[test]
fn a_rolling_restart_of_another_shard_causes_no_error_and_it_works_without_the_first() {
    let shards = &mut Shards::start(2, 3, &[]);
    shards.add(1);
    let mut client = Client::new(vec![shards.address(0).to_owned()]);
    let blocked = &mut shards.client(0);
    blocked.send(b"*3\r\n$5\r\nBLPOP\r\n$4\r\n{a}l\r\n$1\r\n0\r\n");
    let mut count = 0;
    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| {
            for node in 3..6 {
                assert!(shards.all.nodes[node].sigterm().success());
                shards.all.nodes[node].start();
                shards.all.wait_serving(node);
            }
        });
        while !restarts.is_finished() {
            count += 1;
            assert_eq!(client.ask("INCR a"), Some(format!(":{count}")));
        }
    });
    client.ask("RPUSH {a}l x");
    assert_eq!((blocked.receive().text(), client.errors), ("*[${a}l $x]".to_owned(), vec![]));

    shards.all.nodes.iter_mut().for_each(|node| node.kill9());
    shards.all.nodes[3..].iter_mut().for_each(|node| node.start());
    assert_eq!(Client::new(vec![shards.address(1).to_owned()]).insist("GET a"), count.to_string());
    assert!(ask(&mut shards.client(1), "SET b 1").starts_with("-CLUSTERDOWN"));
}

#[test]
fn a_writer_sees_only_a_pause_while_the_nodes_of_another_shard_die() {
    let shards = &mut Shards::start(2, 3, &[]);
    shards.add(1);
    let mut client = Client::new(vec![shards.address(0).to_owned()]);
    let mut count = 0;
    std::thread::scope(|scope| {
        // One of these nodes is the receiving node of the client's tunnel.
        let kills = scope.spawn(|| {
            for node in 3..6 {
                shards.all.nodes[node].kill9();
                shards.all.nodes[node].start();
                shards.all.wait_serving(node);
            }
        });
        while !kills.is_finished() {
            count += 1;
            assert_eq!(client.ask("INCR a"), Some(format!(":{count}")));
        }
    });
    assert_eq!(client.errors, [""; 0]);
}
