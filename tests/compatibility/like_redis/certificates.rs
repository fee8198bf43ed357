//! With the same TLS settings, a node serves the clients that Redis serves, or says why it doesn't.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use raftcache::client::Trust;

use super::Site;
use crate::support::processes::{PATIENCE, cached, eventually};
use crate::support::tools;

const CA: &str = "basicConstraints=critical,CA:TRUE|keyUsage=critical,keyCertSign";
const CLIENT: &str = "basicConstraints=CA:FALSE|extendedKeyUsage=clientAuth";

/// Writes NAME.crt and NAME.key. A certificate that is its own issuer signs itself. Without extensions,
/// it has version 1.
fn issue(site: &Site, name: &str, issuer: &str, extensions: &str, days: i32) {
    let signer = if issuer == name {
        format!("-key {name}.key")
    } else {
        format!("-CA {issuer}.crt -CAkey {issuer}.key")
    };
    let request = format!(
        "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key \
         -subj /O=x/CN={name} -out request"
    );
    let mut signing = format!("x509 -req -in request {signer} -days {days} -out {name}.crt");
    if !extensions.is_empty() {
        fs::write(site.path("extensions"), extensions.replace('|', "\n")).unwrap();
        signing += " -extfile extensions";
    }

    for line in [request, signing] {
        let mut openssl = Command::new("openssl");
        let output = openssl.current_dir(site.path("")).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

fn has_openssl() -> bool {
    let version = Command::new("openssl").arg("version").output();
    let is_installed = version.is_ok_and(|output| output.stdout.starts_with(b"OpenSSL 3"));
    if !is_installed {
        tools::skip("OpenSSL 3 is not installed");
    }
    is_installed
}

/// From version 3.2 on, OpenSSL makes no certificate of version 1 by default.
fn is_version_1(site: &Site, name: &str) -> bool {
    let mut openssl = Command::new("openssl");
    openssl.args(["x509", "-noout", "-text", "-in"]).arg(site.path(&format!("{name}.crt")));
    String::from_utf8(openssl.output().unwrap().stdout).unwrap().contains("Version: 1 ")
}

/// Starts a node without a password, whose `tls-ca-cert-file` has these certificates.
fn start(site: &mut Site, trusted: &[&str], more_flags: &str) {
    let read = |name: &&str| fs::read_to_string(site.path(&format!("{name}.crt"))).unwrap();
    fs::write(site.path("trusted"), String::from_iter(trusted.iter().map(read))).unwrap();

    let flags = format!(
        "--bind {} --port 0 --tls-port {} --tls-cert-file server.crt --tls-key-file server.key \
         --tls-ca-cert-file trusted {more_flags}",
        site.host, site.port
    );
    let mut command = cached();
    command.current_dir(site.path("")).args(flags.split_whitespace()).stdout(Stdio::null());
    command.env("CACHED_PEER_LISTEN", &site.cluster.nodes[0].peer_address);
    site.run(command);
}

/// Returns the reply to the PING of a client that trusts only `root`, and has this certificate. A node
/// listens before it has elected itself, so this waits until it has loaded its data.
fn ping(site: &Site, name: &str) -> String {
    eventually("the node has loaded its data", || {
        let reply = ping_once(site, name);
        if reply.starts_with("-LOADING") { Err(reply) } else { Ok(reply) }
    })
}

fn ping_once(site: &Site, name: &str) -> String {
    let files = ["crt", "key"].map(|kind| site.path(&format!("{name}.{kind}")));
    let trust = Trust::authority(site.path("root.crt")).unwrap();
    let trust = trust.with_certificate(&files[0], &files[1]).unwrap();
    let mut session = trust.begin(&site.address()).unwrap();
    let mut stream = TcpStream::connect(site.address()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();

    let mut unsent: &[u8] = b"*1\r\n$4\r\nPING\r\n";
    let mut reply = Vec::new();
    while !reply.ends_with(b"\n") {
        let mut output = Vec::new();
        session.encrypt(std::mem::take(&mut unsent), &mut output).unwrap();
        stream.write_all(&output).unwrap();

        let mut input = [0; 4096];
        let count = stream.read(&mut input).unwrap();
        assert!(count > 0, "{name}: the connection has ended without a reply");
        session.decrypt(&input[..count], &mut reply).unwrap();
    }
    String::from_utf8(reply).unwrap()
}

#[test]
fn an_issuer_that_redis_refuses_is_accepted_with_a_warning_that_names_the_extension() {
    if !has_openssl() {
        return;
    }
    let any_usage = format!("{CA}|extendedKeyUsage=anyExtendedKeyUsage");
    let both_usages = format!("{any_usage},clientAuth");
    for (signer, extensions, named) in [
        ("issuer", &*any_usage, Some("anyExtendedKeyUsage")),
        ("root", "keyUsage=keyCertSign", Some("basicConstraints")),
        ("issuer", &both_usages, None),
        ("issuer", "keyUsage=keyCertSign", None),
    ] {
        let mut site = Site::new();
        issue(&site, "root", "root", CA, 90);
        issue(&site, "issuer", signer, extensions, 90);
        issue(&site, "client", "issuer", CLIENT, 90);
        // This certificate causes a warning of the same check, which shows that the check has run.
        issue(&site, "expired", "expired", CA, 0);
        issue(&site, "server", "root", &format!("subjectAltName=IP:{}", site.host), 90);
        start(&mut site, &["root", "issuer", "expired"], "");
        assert_eq!(ping(&site, "client"), "+PONG\r\n");

        site.wait_log("a CA for clients has expired");
        match named {
            Some(extension) => site.wait_log(extension),
            None => assert!(!site.stderr().contains("irregular"), "{}", site.stderr()),
        }
    }
}

#[test]
fn each_client_is_served_or_gets_the_true_reason() {
    if !has_openssl() {
        return;
    }
    let mut site = Site::new();
    let trusted = [
        ("root", "root", CA.to_owned(), 9),
        ("old-root", "old-root", String::new(), 9),
        ("expired", "expired", CA.to_owned(), 0),
        ("for-servers", "root", format!("{CA}|extendedKeyUsage=serverAuth"), 9),
        ("not-signing", "root", "basicConstraints=CA:TRUE|keyUsage=cRLSign".to_owned(), 9),
        ("by-uri", "root", format!("{CA}|nameConstraints=critical,permitted;URI:example.org"), 9),
        ("pinned", "pinned", CLIENT.to_owned(), 9),
    ];
    for (name, issuer, extensions, days) in &trusted {
        issue(&site, name, issuer, extensions, *days);
    }
    issue(&site, "server", "root", &format!("subjectAltName=IP:{}", site.host), 90);
    start(&mut site, &trusted.each_ref().map(|(name, ..)| *name), "");
    assert_eq!(ping(&site, "pinned"), "+PONG\r\n");

    let unfit = "may not issue certificates for clients";
    for (issuer, extensions, expected) in [
        ("root", CLIENT, "+PONG"),
        ("root", "keyUsage=keyAgreement", "+PONG"),
        ("expired", CLIENT, "+PONG"),
        ("old-root", CLIENT, "+PONG"),
        ("for-servers", "subjectAltName=DNS:web", unfit),
        ("not-signing", CLIENT, unfit),
        ("pinned", CLIENT, unfit),
        ("root", "nsCertType=server", "isn't meant for clients"),
        ("root", "keyUsage=critical,keyEncipherment", "isn't meant for clients"),
        ("root", "certificatePolicies=critical,1.2.3.4", "critical extension that isn't supported"),
        ("by-uri", "subjectAltName=URI:spiffe://example.org/app", "constraint isn't supported"),
        ("root", "", "only X.509 version 3"),
    ] {
        issue(&site, "client", issuer, extensions, 9);
        let needs_version_1 = extensions.is_empty() || issuer == "old-root";
        if needs_version_1 && !is_version_1(&site, "old-root") {
            continue;
        }
        let reply = ping(&site, "client");
        assert!(reply.contains(expected), "{issuer} {extensions}: {reply}");
    }
    site.wait_log("a CA for clients has expired");
}

#[test]
fn the_ca_file_completes_the_chain_of_the_node_also_after_a_renewal() {
    if !has_openssl() {
        return;
    }
    let mut site = Site::new();
    let host = format!("subjectAltName=IP:{}", site.host);
    issue(&site, "root", "root", CA, 90);
    issue(&site, "upper", "root", CA, 90);
    issue(&site, "lower", "upper", CA, 90);
    issue(&site, "server", "lower", &host, 90);
    issue(&site, "client", "root", CLIENT, 90);

    for flags in ["", "--tls-auth-clients no"] {
        start(&mut site, &["lower", "root", "upper"], flags);
        assert_eq!(ping(&site, "client"), "+PONG\r\n");

        issue(&site, "server", "lower", &host, 90);
        site.wait_log("loaded the new TLS certificate");
        assert_eq!(ping(&site, "client"), "+PONG\r\n");

        fs::copy(site.path("root.crt"), site.path("trusted")).unwrap();
        site.wait_log("needs an intermediate certificate");
        assert_eq!(ping(&site, "client"), "+PONG\r\n");
    }
}
