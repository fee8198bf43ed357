//! Tests of loading, reloading, and the handshake between nodes.

use std::fs;

use rcgen::{CertificateParams, KeyPair};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConnection, ServerConnection};

use super::*;

/// A directory with an authority, and the files of one node.
struct Site(tempfile::TempDir, Authority);

impl Site {
    fn new() -> Self {
        let (dir, new) = (tempfile::tempdir().unwrap(), Authority::create().unwrap());
        let [certificate, key] = ["ca.crt", "ca.key"].map(|name| dir.path().join(name));
        fs::write(&certificate, new.certificate).unwrap();
        fs::write(&key, new.key).unwrap();
        let site = Self(dir, Authority::load(&certificate, &key).unwrap());
        site.install(&site.issue(100));
        site
    }

    fn issue(&self, days: u16) -> Issued {
        self.1.issue("node1", &["far.example".to_owned()], days).unwrap()
    }

    /// Issues a certificate without the mark.
    fn ordinary(&self, last_year: i32) -> Issued {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let certificate = params.signed_by(&key, &self.1.0).unwrap().pem();
        Issued { certificate, key: key.serialize_pem() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn install(&self, issued: &Issued) {
        fs::write(self.path("crt"), &issued.certificate).unwrap();
        fs::write(self.path("key"), &issued.key).unwrap();
    }

    fn load(&self, for_nodes: bool) -> Result<Arc<Tls>, TlsError> {
        let (tls_cert, tls_key) = (Some(self.path("crt")), Some(self.path("key")));
        let tls_ca = for_nodes.then(|| self.path("ca.crt"));
        Tls::load(TlsFlags { tls_cert, tls_key, tls_ca, tls: TlsMode::Only }).map(Option::unwrap)
    }

    fn key(&self) -> CertifiedKey {
        self.load(false).unwrap().current().files.certified_key().unwrap()
    }
}

/// Returns the data that reached the server, or the first error.
fn talk(mut client: Session, server: Arc<ServerConfig>) -> String {
    let (mut server, mut data) = (Session::new(ServerConnection::new(server).unwrap()), Vec::new());
    for text in ["hello", ""] {
        let (mut there, mut back) = (Vec::new(), Vec::new());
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
fn both_ends_of_a_link_check_authority_mark_and_key() {
    let site = Site::new();
    let (node, good, foreign) = (site.load(true).unwrap(), site.key(), Site::new().key());
    let ((dial, name), accept) = (node.dial_nodes().unwrap(), node.accept_nodes().unwrap());
    let begin = |config| Session::new(ClientConnection::new(config, name.clone()).unwrap());
    let copied = CertifiedKey::new(good.cert.clone(), foreign.key.clone());
    let [ordinary, expired] = [3000, 2000].map(|year| {
        site.install(&site.ordinary(year));
        site.key()
    });
    for (key, parts) in [
        (good, &["hello"][..]),
        (foreign, &["trusted authority", "CN=node1", "DNS:far.example"]),
        (ordinary, &["lacks the mark", "DNS:shop.example"]),
        (expired, &["expired", "DNS:shop.example"]),
        (copied, &["signature"]),
    ] {
        let key = Arc::new(SingleCertAndKey::from(key));
        let (mut client, mut server) = ((*dial).clone(), (*accept).clone());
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
    let (tls, trust) = (site.load(false).unwrap(), Trust::authority(site.path("ca.crt")).unwrap());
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
    assert!((7299..=7300).contains(&days), "the authority expires first, not in {days} days");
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
    let (tls, mut watch) = (site.load(false).unwrap(), Watch::default());
    let half = Issued { key: String::new(), ..site.issue(20) };
    for (files, warning, days) in [
        (half, "keeping the old", 100),
        (site.ordinary(2000), "the new one has expired", 100),
        (site.issue(20), "expires in 19 days", 20),
    ] {
        site.install(&files);
        let warnings: Vec<_> = (0..4).filter_map(|_| watch.reload(&tls)).collect();
        assert!((days - 1..=days).contains(&tls.days_left()));
        // This moves the expiry to the middle of a day, so that no day ends during the test.
        Arc::get_mut(&mut tls.current.write().unwrap()).unwrap().expires_at_s -= 3600;
        let warnings = [warnings, (0..4).filter_map(|_| watch.expiry(&tls)).collect()].concat();
        assert!(matches!(&warnings[..], [one] if one.contains(warning)), "{warnings:?}");
    }
}
