//! The times and the errors of commands in INFO, in the metrics and in the slow log.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use super::operators::ask;
use crate::serving::text_and_http::get;
use crate::support::processes::{Cluster, Node};
use crate::support::resp_client::RespClient;

/// Returns the number behind the first of these texts that follows all the others.
#[track_caller]
fn number_after(text: &str, marks: &[&str]) -> f64 {
    let after = |text: &str, mark: &&str| match text.split_once(mark) {
        Some((_, rest)) => rest.to_owned(),
        None => panic!("no {mark} in {text}"),
    };
    let rest = marks.iter().fold(text.to_owned(), |text, mark| after(&text, mark));
    rest.split(|it: char| !it.is_ascii_digit() && it != '.').next().unwrap().parse().unwrap()
}

/// Sends bytes on a new connection, and waits for all replies.
fn exchange(node: &Node, request: &str) {
    let mut stream = TcpStream::connect(&node.address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn the_time_of_a_command_is_what_its_clients_have_waited_on_all_threads() {
    let cluster = Cluster::one(&["--io-threads", "2"]);
    let mut clients = [(); 4].map(|()| RespClient::to(&cluster.nodes[0].address));
    let begun = Instant::now();
    for client in &mut clients {
        assert_eq!(client.ask(&["EVAL", "for i = 1, 1e6 do end", "0"]).text(), "$-1");
    }
    let waited_us = begun.elapsed().as_micros() as f64;
    let client = &mut clients[0];
    ask(client, "BLPOP none 0.05");
    let info = ask(client, "INFO everything");
    let time_us = number_after(&info, &["cmdstat_eval:calls=4,usec="]);
    assert!((1000.0..=waited_us).contains(&time_us), "{time_us} of {waited_us} µs");
    let [median_us, slowest_us] = ["p50=", "p99.9="]
        .map(|percentile| number_after(&info, &["latency_percentiles_usec_eval:", percentile]));
    assert!(median_us <= slowest_us && slowest_us >= time_us / 4.0, "{info}");
    assert!(info.contains("cmdstat_blpop:calls=1,usec=0,"), "waiting on purpose counts: {info}");
    let histogram = ask(client, "LATENCY HISTOGRAM eval blpop");
    assert!(histogram.starts_with("*[$eval *[$calls :4 $histogram_usec *[:"), "{histogram}");
    assert!(histogram.ends_with(" :4]]]"), "{histogram}");
    let usual = ask(client, "INFO");
    assert!(usual.contains("# Errorstats") && !usual.contains("_eval"), "{usual}");
}

#[test]
fn every_protocol_counts_and_is_slow_under_the_names_of_redis() {
    let cluster = Cluster::one(&[]);
    let (node, mut user) = (&cluster.nodes[0], cluster.user());
    let operator = &mut RespClient::to(&node.address);
    ask(operator, "LPUSH list a");
    let misses_before =
        number_after(&get(node, "/metrics").body, &["\nraftcache_keyspace_misses_total "]);
    ask(operator, "CONFIG SET slowlog-log-slower-than 0");
    ask(operator, "CONFIG RESETSTAT");
    user.set("key", "value").unwrap();
    user.get("list").unwrap_err();
    user.ask(async |client| client.run_call(0, &["HGET", "key", "field"]).await).unwrap_err();
    exchange(node, "DEL gone\n");
    exchange(node, "POST /v1/commands/strlen/key HTTP/1.0\r\n\r\n");
    exchange(node, "POST /v1/commands/acl/setuser/app/%3esecret HTTP/1.0\r\n\r\n");
    assert_eq!(get(node, "/v1/keys/none").status, 404);
    ask(operator, "HELLO secret");

    let slow = ask(operator, "SLOWLOG GET -1");
    for words in [
        "$set $(binary)",
        "$HGET $key $field",
        "$del $(text)",
        "$strlen $key",
        "$acl $setuser $(redacted)",
        "$get $(http)",
    ] {
        assert!(slow.contains(&format!("*[{words}]")), "no {words} in {slow}");
    }
    assert!(!slow.contains("secret"), "{slow}");
    let info = ask(operator, "INFO commandstats errorstats");
    for (name, calls, failed) in [("get", 2, 1), ("hget", 1, 1), ("del", 1, 0), ("strlen", 1, 0)] {
        let line = format!("cmdstat_{name}:calls={calls},");
        assert_eq!(number_after(&info, &[&line, "failed_calls="]), f64::from(failed), "{name}");
    }
    assert_eq!(number_after(&info, &["errorstat_WRONGTYPE:count="]), 2.0);

    // A counter for Prometheus never falls.
    ask(operator, "CONFIG RESETSTAT");
    ask(operator, "GET key");
    let metrics = get(node, "/metrics").body;
    let metric = |name: &str| number_after(&metrics, &[&format!("\nraftcache_{name} ")]);
    assert_eq!(
        ["keyspace_hits_total", "keyspace_misses_total"].map(metric),
        [4.0, misses_before + 1.0]
    );
    assert_eq!(metric("errors_total{code=\"WRONGTYPE\"}"), 2.0);
    assert!((1.0..metric("disk_size_bytes")).contains(&metric("disk_free_bytes")));
}

#[test]
fn http_counts_a_refused_login_and_the_write_behind_a_condition() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let operator = &mut RespClient::to(&node.address);
    ask(operator, "ACL SETUSER app on >secret");
    ask(operator, "CONFIG RESETSTAT");
    exchange(node, "PUT /v1/keys/k HTTP/1.0\r\nIf-None-Match: \"5\"\r\nContent-Length: 1\r\n\r\nv");
    // The credentials are app:wrong.
    exchange(node, "GET /v1/keys/k HTTP/1.0\r\nAuthorization: Basic YXBwOndyb25n\r\n\r\n");
    let info = ask(operator, "INFO commandstats errorstats");
    assert_eq!(number_after(&info, &["cmdstat_set:calls="]), 1.0);
    assert_eq!(number_after(&info, &["errorstat_WRONGPASS:count="]), 1.0);
}
