//! Tests of loading, reloading, the handshake between nodes, and the certificates of clients.

use std::fs;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::pem::{fields, sequence};
use super::watch::Watch;
use super::*;

/// A directory with a CA, and the files of one node.
struct Site {
    dir: tempfile::TempDir,
    ca: Authority,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let new = Authority::create().unwrap();
        let [certificate, key] = ["ca.crt", "ca.key"].map(|name| dir.path().join(name));
        fs::write(&certificate, new.certificate).unwrap();
        fs::write(&key, new.key).unwrap();

        let site = Self { dir, ca: Authority::load(&certificate, &key).unwrap() };
        site.install(&site.issue(100));
        site
    }

    fn issue(&self, days: u16) -> Issued {
        self.ca.issue("node1", &["far.example".to_owned()], days).unwrap()
    }

    /// Issues a certificate without the mark.
    fn ordinary(&self, last_year: i32) -> Issued {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
        params.not_after = date_time_ymd(last_year, 1, 1);
        let certificate = params.signed_by(&key, &self.ca.0).unwrap().pem();
        Issued { certificate, key: key.serialize_pem() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn install(&self, issued: &Issued) {
        fs::write(self.path("crt"), &issued.certificate).unwrap();
        fs::write(self.path("key"), &issued.key).unwrap();
    }

    fn load(&self, for_nodes: bool) -> Result<Arc<Tls>, TlsError> {
        let tls_cert = Some(self.path("crt"));
        let tls_key = Some(self.path("key"));
        let tls_ca = for_nodes.then(|| self.path("ca.crt"));
        Tls::load(TlsFlags { tls_cert, tls_key, tls_ca, tls: TlsMode::Only }).map(Option::unwrap)
    }

    /// Loads a node that demands client certificates of the CAs in this file.
    fn load_demanding(&self, client_ca: PathBuf) -> Arc<Tls> {
        let flags = TlsFlags { tls: TlsMode::Optional, ..self.load(true).unwrap().flags.clone() };
        let other_files = OtherFiles { client_ca: Some(client_ca), ..OtherFiles::default() };
        Tls::load_with(flags, other_files).unwrap().unwrap()
    }

    /// Returns a client that trusts this CA, and shows a certificate.
    fn client(&self, issued: &Issued) -> Trust {
        let file = self.path("client.pem");
        fs::write(&file, format!("{}{}", issued.certificate, issued.key)).unwrap();
        Trust::authority(self.path("ca.crt")).unwrap().with_certificate(&file, &file).unwrap()
    }

    fn key(&self) -> CertifiedKey {
        self.load(false).unwrap().current().files.certified_key().unwrap().0
    }
}

/// Returns the data that reached the server, or the first error.
fn talk(client: Session, server: Arc<ServerConfig>) -> String {
    talk_to(client, &mut Session::new(ServerConnection::new(server).unwrap()))
}

fn talk_to(mut client: Session, server: &mut Session) -> String {
    let mut data = Vec::new();
    for text in ["hello", "", ""] {
        let mut there = Vec::new();
        let mut back = Vec::new();
        client.encrypt(text.as_bytes(), &mut there).unwrap();
        let result = there.chunks(1).try_for_each(|byte| server.decrypt(byte, &mut data));
        server.encrypt(&[], &mut back).unwrap();
        if let Err(error) = result.and_then(|()| client.decrypt(&back, &mut data)) {
            return error.to_string();
        }
    }
    String::from_utf8(data).unwrap()
}

#[test]
fn both_ends_of_a_link_check_ca_mark_and_key() {
    let site = Site::new();
    let node = site.load(true).unwrap();
    let good = site.key();
    let foreign = Site::new().key();
    let (dial, name) = node.dial_nodes().unwrap();
    let accept = node.accept_nodes().unwrap();
    let begin = |config| Session::new(ClientConnection::new(config, name.clone()).unwrap());
    let copied = CertifiedKey::new(good.cert.clone(), foreign.key.clone());
    let [ordinary, expired] = [3000, 2000].map(|year| {
        site.install(&site.ordinary(year));
        site.key()
    });

    for (key, parts) in [
        (good, &["hello"][..]),
        (foreign, &["trusted CA", "CN=node1", "DNS:far.example"]),
        (ordinary, &["lacks the mark", "DNS:shop.example"]),
        (expired, &["expired", "DNS:shop.example"]),
        (copied, &["signature"]),
    ] {
        let key = Arc::new(SingleCertAndKey::from(key));
        let mut client = (*dial).clone();
        let mut server = (*accept).clone();
        client.client_auth_cert_resolver = key.clone();
        server.cert_resolver = key;
        for (client, server) in [(client.into(), accept.clone()), (dial.clone(), server.into())] {
            let result = talk(begin(client), server);
            assert!(parts.iter().all(|part| result.contains(part)), "{result}");
        }
    }

    let client = Trust::authority(site.path("ca.crt")).unwrap().begin("far.example:1").unwrap();
    assert_eq!(talk(client, accept), "the other side showed no certificate");
}

#[test]
fn an_ordinary_certificate_serves_only_clients_of_its_host() {
    let site = Site::new();
    site.install(&site.ordinary(3000));
    assert!(site.load(true).unwrap_err().0.contains("leave --tls-ca out"));

    let tls = site.load(false).unwrap();
    let trust = Trust::authority(site.path("ca.crt")).unwrap();
    assert!(!tls.serves_nodes() && tls.accept_nodes().is_none());
    assert_eq!(talk(trust.begin("shop.example:1").unwrap(), tls.accept_clients()), "hello");
    let error = talk(trust.begin("[::1]:1").unwrap(), tls.accept_clients());
    assert!(error.contains("::1") && error.contains("shop.example"), "{error}");
}

#[test]
fn untidy_files_are_read_and_wrong_ones_explained() {
    let site = Site::new();
    let Issued { certificate, key } = site.issue(9000);
    let ca = fs::read_to_string(site.path("ca.crt")).unwrap();
    let all = format!("\u{feff}{}{certificate}A note\n{key}", ca.trim()).replace('\n', "\r\n  ");
    site.install(&Issued { certificate: all.clone(), key: all });
    let days = site.load(true).unwrap().days_left();
    assert!((7299..=7300).contains(&days), "the CA expires first, not in {days} days");

    for (certificate, key, problem) in [
        (&key[..], &key[..], "has no certificate"),
        (&certificate[..200], &key, "incomplete"),
        (&certificate, &certificate, "no complete private key"),
        (&certificate, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "passphrase"),
        (&certificate, &site.issue(1).key, "doesn't match"),
    ] {
        site.install(&Issued { certificate: certificate.into(), key: key.into() });
        let error = site.load(true).unwrap_err().0;
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn bad_files_keep_the_old_certificate_and_each_warning_comes_once() {
    let site = Site::new();
    let tls = site.load(false).unwrap();
    let mut watch = Watch::new();
    let half = Issued { key: String::new(), ..site.issue(20) };
    let mut with_bundle = site.issue(20);
    with_bundle.certificate += &fs::read_to_string(site.path("ca.crt")).unwrap().repeat(300);

    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default().signed_by(&key, &site.ca.0).unwrap().pem();
    let without_hosts = Issued { certificate, key: key.serialize_pem() };

    for (files, warning, days) in [
        (half, "keeping the old", 100),
        (site.ordinary(2000), "the new one has expired", 100),
        (site.ca.issue_client("app", 20).unwrap(), "isn't valid for servers", 100),
        (Authority::create().unwrap(), "would be refused by clients", 100),
        (without_hosts, "has no alternative names", 100),
        (with_bundle, "fails in a handshake", 100),
        (site.issue(20), "expires in 19 days", 20),
    ] {
        site.install(&files);
        let warnings: Vec<_> = (0..4).flat_map(|_| watch.reload(&tls)).collect();
        assert!((days - 1..=days).contains(&tls.days_left()));
        assert_eq!(tls.files_problem().is_some(), days == 100, "{warning}");

        // This time is in the middle of the certificate's day.
        let time_s = now_s() + 3600;
        let of_expiry = (0..4).filter_map(|_| watch.expiry(&tls, time_s));
        let warnings = [warnings, of_expiry.collect()].concat();
        assert!(matches!(&warnings[..], [one] if one.contains(warning)), "{warnings:?}");
    }
}

/// A CA that is also a node at `host`, as `openssl req -x509` makes it.
fn ca_params(name: &str, last_year: i32) -> CertificateParams {
    let mut params = CertificateParams::new(["host".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI(NODE_MARK.try_into().unwrap()));
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    params
}

fn to_pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

#[test]
fn a_self_signed_certificate_needs_trust_dates_purpose_and_name() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

    let site = Site::new();
    let key = KeyPair::generate().unwrap();
    let ask = |certificate: String, is_trusted: bool| {
        if is_trusted {
            fs::write(site.path("ca.crt"), &certificate).unwrap();
        }
        site.install(&Issued { certificate, key: key.serialize_pem() });
        let client = Trust::authority(site.path("ca.crt")).unwrap().begin("host:1").unwrap();
        talk(client, site.load(false).unwrap().accept_clients())
    };
    let check = |change: fn(&mut CertificateParams), is_trusted, expected: &str| {
        let mut params = ca_params("own", 3000);
        change(&mut params);
        let said = ask(params.self_signed(&key).unwrap().pem(), is_trusted);
        assert!(said.contains(expected), "{said}");
    };

    check(|_| (), false, "name it in --tls-ca");
    check(|_| (), true, "hello");
    assert!(site.load(true).is_ok());
    check(|cert| cert.extended_key_usages = vec![ServerAuth], true, "hello");
    assert!(site.load(true).is_err());

    check(|cert| cert.extended_key_usages = vec![ClientAuth], true, "meant for servers");
    check(
        |cert| cert.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign],
        true,
        "meant for servers",
    );
    check(|cert| cert.not_after = date_time_ymd(2000, 1, 1), true, "expired");
    check(|cert| cert.not_before = date_time_ymd(2999, 1, 1), true, "not valid yet");
    check(|cert| cert.subject_alt_names.clear(), true, "subjectAltName");

    let namesake = Issuer::new(ca_params("own", 3000), KeyPair::generate().unwrap());
    let issued = ca_params("own", 3000).signed_by(&key, &namesake).unwrap();
    assert!(ask(issued.pem(), true).contains("CA:FALSE"));
}

#[test]
fn a_key_needs_no_public_point_but_the_right_certificate() {
    let site = Site::new();
    for curve in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let keys = [(); 2].map(|()| KeyPair::generate_for(curve).unwrap());
        let params = ca_params("own", 3000);
        let [own, other] = keys.each_ref().map(|key| params.self_signed(key).unwrap().pem());

        let outer = fields(keys[0].serialized_der()).unwrap();
        let inner =
            fields(&yasna::parse_der(&outer[2], |reader| reader.read_bytes()).unwrap()).unwrap();
        let sec1 = sequence(&[&inner[0], &inner[1]]);
        let wrapped = yasna::construct_der(|writer| writer.write_bytes(&sec1));
        let pkcs8 = sequence(&[&outer[0], &outer[1], &wrapped]);

        for key in [to_pem("EC PRIVATE KEY", &sec1), to_pem("PRIVATE KEY", &pkcs8)] {
            site.install(&Issued { certificate: format!("{other}{own}"), key: key.clone() });
            assert!(site.key().keys_match().is_ok());
            assert!(Authority::load(&site.path("crt"), &site.path("key")).is_ok());
            site.install(&Issued { certificate: other.clone(), key });
            assert!(site.load(false).unwrap_err().0.contains("another certificate"));
        }
    }
}

#[test]
fn other_formats_are_refused_with_the_command_that_converts_them() {
    let site = Site::new();
    for (bytes, command) in [
        (&site.key().cert[0][..], "openssl x509 -inform der"),
        (KeyPair::generate().unwrap().serialized_der(), "openssl pkey -inform der"),
        (b"\x30\x82\x04\x00\x02\x01\x03", "openssl pkcs12"),
        (b"\xfe\xed\xfe\xed", "keytool -importkeystore"),
        (b"-----BEGIN PKCS7-----", "openssl pkcs7"),
        (b"\x30\xff", "name a PEM file"),
    ] {
        fs::write(site.path("crt"), bytes).unwrap();
        let error = site.load(false).unwrap_err().0;
        assert!(error.contains(command), "{error}");
    }
}

#[test]
fn an_expired_ca_stops_a_renewal_only_if_clients_may_need_it() {
    let site = Site::new();
    let key = KeyPair::generate().unwrap();
    let cross = |year| ca_params("new", year).signed_by(&key, &site.ca.0).unwrap().pem();
    let valid = cross(3000);
    let expired = cross(2000);
    let ca = Authority(Issuer::new(ca_params("new", 3000), key));
    let install = |chain: &str| {
        let Issued { certificate, key } = ca.issue("node1", &[], 90).unwrap();
        site.install(&Issued { certificate: certificate + chain, key });
    };

    for (old_chain, is_renewed) in [("", true), (&expired, true), (&valid, false)] {
        install(old_chain);
        let tls = site.load(false).unwrap();
        let mut watch = Watch::new();
        install(&expired);
        for _ in 0..2 {
            watch.reload(&tls);
        }
        assert_eq!(tls.current().files == tls.read_files().unwrap(), is_renewed);
        assert!((89..=90).contains(&tls.days_left()));
    }
}

#[test]
fn only_clients_resume_and_only_until_the_files_are_loaded_again() {
    let site = Site::new();
    let tls = site.load(true).unwrap();
    let trust = Trust::authority(site.path("ca.crt")).unwrap();
    let ask = |config| talk(trust.begin("far.example:1").unwrap(), config);

    for (next, expected) in [(&tls, "hello"), (&site.load(true).unwrap(), "trusted CA")] {
        assert_eq!(ask(tls.accept_clients()), "hello");
        // Only a full handshake shows this certificate.
        let mut config = (*next.accept_clients()).clone();
        config.cert_resolver = Arc::new(SingleCertAndKey::from(Site::new().key()));
        assert!(ask(config.into()).contains(expected));
    }

    let nodes = tls.accept_nodes().unwrap();
    assert!(!nodes.ticketer.enabled() && !nodes.session_storage.can_cache());
}

/// Completes a handshake, and returns `served` or the node's refusal.
fn verdict(tls: &Tls, client: &Trust) -> String {
    let mut server = Session::new(ServerConnection::new(tls.accept_clients()).unwrap());
    assert_eq!(talk_to(client.begin("far.example:1").unwrap(), &mut server), "hello");
    tls.check_client(&server).map_or_else(|refusal| refusal.to_string(), |()| "served".to_owned())
}

#[test]
fn a_client_certificate_needs_the_client_ca_its_dates_and_its_purpose() {
    let site = Site::new();
    let clients = Site::new();
    let tls = site.load_demanding(clients.path("ca.crt"));
    assert!(tls.is_only());

    let key = KeyPair::generate().unwrap();
    let with_key = |certificate: String| Issued { certificate, key: key.serialize_pem() };
    let mut for_servers = CertificateParams::default();
    for_servers.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    let for_servers = for_servers.signed_by(&key, &clients.ca.0).unwrap().pem();
    let self_signed = ca_params("own", 3000).self_signed(&key).unwrap().pem();
    for (issued, expected) in [
        (clients.ca.issue_client("app", 1).unwrap(), "served"),
        (clients.ordinary(3000), "served"),
        (site.ca.issue_client("app", 1).unwrap(), "isn't from a CA in the node's --tls-client-ca"),
        (site.issue(1), "(found: CN=node1"),
        (clients.ordinary(2000), "expired"),
        (with_key(for_servers), "client authentication"),
        (with_key(self_signed), "is a CA certificate"),
    ] {
        let said = verdict(&tls, &site.client(&issued));
        assert!(said.contains(expected), "{said}");
    }

    let without = Trust::authority(site.path("ca.crt")).unwrap();
    assert!(verdict(&tls, &without).contains("demands a client certificate"));
    assert_eq!(verdict(&site.load(true).unwrap(), &without), "served");
}

#[test]
fn a_self_signed_client_certificate_counts_if_the_file_has_it() {
    let site = Site::new();
    let key = KeyPair::generate().unwrap();
    let certificate = ca_params("own", 3000).self_signed(&key).unwrap().pem();
    fs::write(site.path("clients.crt"), &certificate).unwrap();
    let client = site.client(&Issued { certificate, key: key.serialize_pem() });
    assert_eq!(verdict(&site.load_demanding(site.path("clients.crt")), &client), "served");
}

#[test]
fn a_client_has_to_own_the_key_in_both_versions_of_tls() {
    let site = Site::new();
    let tls = site.load_demanding(site.path("ca.crt"));
    let own = site.key();
    let copied = CertifiedKey::new(own.cert.clone(), Site::new().key().key);
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(
        tls.current().files.ca.as_ref().unwrap().certificates().unwrap(),
    );

    for version in rustls::ALL_VERSIONS {
        let connect = |key: &CertifiedKey| {
            let config = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
            let client = Trust::from(Arc::new(config)).begin("far.example:1").unwrap();
            let mut server = Session::new(ServerConnection::new(tls.accept_clients()).unwrap());
            (talk_to(client, &mut server), server)
        };
        let (said, server) = connect(&own);
        assert_eq!(said, "hello");
        assert_eq!(tls.check_client(&server), Ok(()));

        let (said, server) = connect(&copied);
        assert!(said.contains("signature") && server.is_handshaking(), "{said}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_connection_of_tls_1_2_outlives_the_record_limit_of_aes_gcm() {
    let site = Site::new();
    let tls = site.load(false).unwrap();
    let mut only_aes = (*provider()).clone();
    let suite = rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
    only_aes.cipher_suites.retain(|offered| offered.suite() == suite);
    let config = ClientConfig::builder_with_provider(only_aes.into())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(key_check::KeyCheck::new()))
        .with_no_client_auth();
    let client = Trust::from(Arc::new(config)).begin("far.example:1").unwrap();
    let mut server = Session::new(ServerConnection::new(tls.accept_clients()).unwrap());
    assert_eq!(talk_to(client, &mut server), "hello");

    let mut record = Vec::new();
    for _ in 0..(1 << 24) + 1 {
        record.clear();
        server.encrypt(b"+", &mut record).unwrap();
    }
    assert_eq!(record[0], u8::from(rustls::ContentType::ApplicationData));
}

#[test]
fn a_client_certificate_of_the_same_ca_is_neither_a_node_nor_a_server() {
    let site = Site::new();
    let tls = site.load_demanding(site.path("ca.crt"));
    let issued = site.ca.issue_client("far.example", 1).unwrap();
    let client = site.client(&issued);
    assert_eq!(verdict(&tls, &client), "served");

    let said = talk(client.begin("far.example:1").unwrap(), tls.accept_nodes().unwrap());
    assert!(said.contains("server authentication"), "{said}");

    site.install(&issued);
    assert!(site.load(true).unwrap_err().0.contains("would be refused by other nodes"));
    let server = site.load(false).unwrap().accept_clients();
    let said = talk(client.begin("far.example:1").unwrap(), server);
    assert!(said.contains("server authentication"), "{said}");
}

#[test]
fn the_client_ca_is_loaded_again_unless_its_file_is_unusable() {
    let site = Site::new();
    let next = Site::new();
    let file = site.path("clients.crt");
    let [old_ca, new_ca] = [&site, &next].map(|ca| fs::read_to_string(ca.path("ca.crt")).unwrap());
    let clients =
        [&site, &next].map(|issuer| site.client(&issuer.ca.issue_client("app", 1).unwrap()));
    fs::write(&file, &old_ca).unwrap();
    let tls = site.load_demanding(file.clone());
    assert!(!tls.accept_clients().ticketer.enabled());

    let mut watch = Watch::new();
    for (content, are_served) in [
        (String::new(), [true, false]),
        (format!("{old_ca}{new_ca}"), [true, true]),
        (new_ca, [false, true]),
    ] {
        fs::write(&file, &content).unwrap();
        for _ in 0..2 {
            watch.reload(&tls);
        }
        assert_eq!(tls.files_problem().is_some(), content.is_empty());
        assert_eq!(clients.each_ref().map(|client| verdict(&tls, client) == "served"), are_served);
    }
}

#[test]
fn a_withdrawn_ca_is_gone_although_the_own_files_have_become_unusable() {
    let site = Site::new();
    let tls = site.load_demanding(site.path("ca.crt"));
    let withdrawn = site.client(&site.ca.issue_client("lost", 1).unwrap());
    assert_eq!(verdict(&tls, &withdrawn), "served");

    // The file is also that of --tls-ca, so the node's own certificate no longer fits it.
    fs::copy(Site::new().path("ca.crt"), site.path("ca.crt")).unwrap();
    let mut watch = Watch::new();
    for _ in 0..2 {
        watch.reload(&tls);
    }
    assert!(tls.files_problem().unwrap().contains("would be refused by other nodes"));
    assert!(verdict(&tls, &withdrawn).contains("isn't from a CA"));
}

#[test]
fn a_client_that_webpki_cannot_parse_is_refused_even_if_it_is_pinned_and_lacks_the_key() {
    let site = Site::new();
    let mut params = ca_params("own", 3000);
    let mut extension = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
    let pinned = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    fs::write(site.path("clients.crt"), pinned.pem()).unwrap();
    let tls = site.load_demanding(site.path("clients.crt"));

    let copied = CertifiedKey::new(vec![pinned.der().clone()], site.key().key);
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(key_check::KeyCheck::new()))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(copied)));
    assert!(verdict(&tls, &Trust::from(Arc::new(config))).contains("critical extension"));
}
