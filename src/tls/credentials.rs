//! Checks the certificate, the key and the CAs of a node, and turns them into settings for rustls.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::ring::Ticketer;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::key_check::KeyCheck;
use super::pem::{PemFile, complete, parse};
use super::verify::{Peer, Verifier, flaw_of_server, is_issuer, names, reason};
use super::{Session, TlsError, now_s, provider};

const UNUSABLE_KEY: &str = "is unusable, or belongs to another certificate: use RSA with 2048, 3072 \
                            or 4096 bits, P-256, P-384 or Ed25519, for example from `openssl \
                            genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NEW`, and \
                            issue a certificate for that key";

/// The most intermediate certificates that are added to a chain.
const MAX_INTERMEDIATES: usize = 6;

/// The contents of the files from which the node's own certificate is made.
#[derive(PartialEq)]
pub struct Files {
    pub certificate: PemFile,
    pub key: PemFile,
    pub ca: Option<PemFile>,
    /// The `tls-ca-cert-file` of Redis, which may have the intermediate certificates of the chain.
    pub intermediates: Option<PemFile>,
}

impl Files {
    /// Reads only a certificate and its key.
    pub fn read_pair(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let certificate = PemFile::read(certificate)?;
        let key = PemFile::read(key)?;
        Ok(Self { certificate, key, ca: None, intermediates: None })
    }

    /// Returns the key with its chain, and as PKCS#8. The key's own certificate is first, wherever
    /// it was saved.
    pub fn certified_key(&self) -> Result<(CertifiedKey, PrivateKeyDer<'static>), TlsError> {
        let mut chain = self.certificate.certificates()?;
        let saved = self.key.key()?;

        let found = chain.iter().enumerate().find_map(|(position, der)| {
            let certificate = parse(der)?;
            let pkcs8 = complete(&saved, &certificate)?;
            let key = any_supported_type(&pkcs8).ok()?;
            let is_own = key.public_key().as_deref() == Some(certificate.public_key().raw);
            is_own.then_some((position, key, pkcs8))
        });
        let Some((own, key, pkcs8)) = found else {
            any_supported_type(&saved).map_err(|_| self.key.error(UNUSABLE_KEY))?;
            let other = self.certificate.error("(name the key that it was issued for)");
            return Err(self.key.error(format!("doesn't match the certificate {other}")));
        };

        chain[..=own].rotate_right(1);

        // OpenSSL, and so Redis, completes only a chain that has no intermediate certificate.
        if let Some(file) = &self.intermediates
            && chain.len() == 1
        {
            add_intermediates(&mut chain, &file.certificates().unwrap_or_default());
        }
        Ok((CertifiedKey::new(chain, key), pkcs8))
    }
}

/// Appends the issuers of a chain, as far as they are among the candidates. A root is left out.
fn add_intermediates(
    chain: &mut Vec<CertificateDer<'static>>,
    candidates: &[CertificateDer<'static>],
) {
    for _ in 0..MAX_INTERMEDIATES {
        let Some(last) = chain.last().and_then(parse) else { return };
        let issuers = candidates.iter().filter_map(|der| {
            let issuer = parse(der)?;
            let is_root = issuer.subject() == issuer.issuer();
            (!is_root && is_issuer(&issuer, &last)).then(|| (end_s(&issuer), der))
        });
        let Some((_, issuer)) = issuers.max_by_key(|&(end_s, _)| end_s) else { return };
        chain.push(issuer.clone());
    }
}

/// The settings for both ends of a link between nodes.
pub struct NodeConfigs {
    pub accept: Arc<ServerConfig>,
    pub dial: Arc<ClientConfig>,
}

impl NodeConfigs {
    fn new(verifier: Arc<Verifier>, own: &Arc<SingleCertAndKey>) -> Self {
        let mut dial = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring supports it")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(own.clone());
        // Nodes resume no session, because that would skip the check of a certificate.
        dial.resumption = Resumption::disabled();

        Self { accept: Arc::new(server_config(verifier, own)), dial: Arc::new(dial) }
    }
}

/// A certificate on the path from that of the node to its root CA.
struct PathEntry {
    begins_at_s: i64,
    expires_at_s: i64,
    issuer: String,
}

impl PathEntry {
    fn of(certificate: &X509Certificate<'_>) -> Self {
        Self {
            begins_at_s: certificate.validity().not_before.timestamp(),
            expires_at_s: end_s(certificate),
            issuer: certificate.issuer().to_string(),
        }
    }
}

/// Everything that is made from one version of the files. Times are seconds since 1970.
pub struct Credentials {
    pub files: Files,
    pub accept_clients: Arc<ServerConfig>,
    pub nodes: Option<NodeConfigs>,
    /// Whether the extended key usages of the certificate allow a server.
    is_for_servers: bool,
    /// Why our own clients would refuse the certificate, although some others accept it.
    flaw: Option<&'static str>,
    /// The certificates that it shows, its own first.
    chain: Vec<CertificateDer<'static>>,
    read_at_s: i64,
    pub expires_at_s: i64,
    /// The names of the certificate or CA that expires first.
    pub first_to_expire: String,
    /// The expiry and the issuer of each certificate, from the node's own upwards.
    path: Vec<PathEntry>,
}

impl Credentials {
    /// Checks the files, and builds the settings. With `--tls-ca`, it fails if other nodes would
    /// refuse the certificate for any reason but its dates.
    pub fn new(files: Files, demands_client_certificates: bool) -> Result<Self, TlsError> {
        let (key, _) = files.certified_key()?;
        let ca_certificates = files.ca.as_ref().map(PemFile::certificates).transpose()?;

        let all = key.cert.iter().chain(ca_certificates.iter().flatten());
        let all: Vec<_> = all.filter_map(parse).collect();
        let earliest = path(&all).min_by_key(|one| end_s(one)).expect("a chain isn't empty");
        let path = path(&all).map(PathEntry::of).collect();
        let begins_at_s = all[0].validity().not_before.timestamp();
        let expires_at_s = end_s(earliest);
        let first_to_expire = names(earliest);
        let usages = all[0].extended_key_usage().ok().flatten();
        let is_for_servers = usages.is_none_or(|usages| usages.value.server_auth);
        let flaw = flaw_of_server(&all[0]);

        let own = Arc::new(SingleCertAndKey::from(key.clone()));
        let mut nodes = None;
        if let Some(ca) = &files.ca {
            let verifier = Arc::new(Verifier::new(ca.ca_certificates()?, Peer::Node)?);
            // The check uses the nearest time at which the certificate is valid, so that its dates
            // don't keep the node from starting. The node warns of them, and waits for new files.
            let at_s = now_s().min(expires_at_s).max(begins_at_s).unsigned_abs();
            let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
            verifier.check_node(&key.cert[0], &key.cert[1..], at).map_err(|error| {
                files.certificate.error(format!(
                    "would be refused by other nodes: {}; make one with `cachecli cert`, or leave \
                     --tls-ca out to use it only for clients",
                    reason(&error)
                ))
            })?;
            nodes = Some(NodeConfigs::new(verifier, &own));
        }

        let accept_clients = Arc::new(config_for_clients(demands_client_certificates, &own)?);
        Ok(Self {
            files,
            accept_clients,
            nodes,
            is_for_servers,
            flaw,
            chain: key.cert.clone(),
            read_at_s: now_s(),
            expires_at_s,
            first_to_expire,
            path,
        })
    }

    /// Fails if a client couldn't complete a handshake, even one that trusts the CA and has dialled
    /// one of the certificate's hosts.
    pub fn check_usable(&self) -> Result<(), TlsError> {
        let file = &self.files.certificate;
        if !self.is_for_servers {
            return Err(file.error("isn't valid for servers: add serverAuth to its usages"));
        }

        // The trial can't check such a certificate. OpenSSL takes one of version 1, as older nodes did.
        if let Err(error) = ParsedCertificate::try_from(&self.chain[0])
            && parse(&self.chain[0]).is_some_and(|own| own.version() == X509Version::V3)
        {
            return Err(file.error(format!("would be refused by clients: {}", reason(&error))));
        }

        try_handshake(Arc::clone(&self.accept_clients)).map_err(|error| {
            file.error(format!(
                "fails in a handshake ({error}): it should have only this node's certificate and \
                 its intermediate ones, in less than 64 kB"
            ))
        })
    }

    /// Fails if strict clients would refuse this certificate, but not the old one. If the old one has a
    /// flaw too, the node's clients evidently accept that.
    pub fn check_no_new_flaw(&self, old: &Self) -> Result<(), TlsError> {
        let Some(flaw) = self.flaw.filter(|_| old.flaw.is_none()) else { return Ok(()) };
        Err(self.files.certificate.error(format!("would be refused by clients: {flaw}")))
    }

    /// Fails if the old chain was completed from the CA file of Redis, which has lost a part of it since.
    /// Clients that trust only the root would be locked out.
    pub fn check_chain_is_kept(&self, old: &Self) -> Result<(), TlsError> {
        let has_only_leaf =
            |own: &Self| own.files.certificate.certificates().is_ok_and(|all| all.len() == 1);
        let has_same_issuer = self.path[0].issuer == old.path[0].issuer;
        let is_shorter = self.chain.len() < old.chain.len();
        if has_only_leaf(old) && has_only_leaf(self) && has_same_issuer && is_shorter {
            return Err(self.files.certificate.error(
                "needs an intermediate certificate that tls-ca-cert-file no longer has: append it to \
                 the first of these files",
            ));
        }
        Ok(())
    }

    /// Whether the dates allow a renewal. A chain for clients may end with an expired
    /// cross-signature, if its valid part leads to the CA that they have to trust already.
    pub fn can_replace(&self, old: &Self, now_s: i64) -> bool {
        let is_as_good = self.nodes.is_none() && self.last_issuer(now_s) == old.last_issuer(now_s);
        let end_s = if is_as_good { self.path[0].expires_at_s } else { self.expires_at_s };
        (self.path[0].begins_at_s..=end_s).contains(&now_s)
    }

    /// When the certificate stops working. In a chain for clients, a CA that had expired
    /// before the files were read counts as a cross-signature that clients ignore.
    pub fn usable_until_s(&self) -> i64 {
        self.limiting_entry().expires_at_s
    }

    /// The whole lifetime of the certificate or CA that decides [`Self::usable_until_s`], in seconds.
    pub fn lifetime_s(&self) -> i64 {
        let entry = self.limiting_entry();
        entry.expires_at_s - entry.begins_at_s
    }

    fn limiting_entry(&self) -> &PathEntry {
        let counts = |ca: &&PathEntry| self.nodes.is_some() || ca.expires_at_s >= self.read_at_s;
        let (own, cas) = self.path.split_first().expect("a chain isn't empty");
        let first_ca = cas.iter().take_while(counts).min_by_key(|ca| ca.expires_at_s);
        first_ca.filter(|ca| ca.expires_at_s < own.expires_at_s).unwrap_or(own)
    }

    /// The issuer at which the path ends, or reaches an expired CA.
    fn last_issuer(&self, now_s: i64) -> &str {
        let valid_cas = self.path[1..].iter().take_while(|ca| now_s <= ca.expires_at_s).count();
        &self.path[valid_cas].issuer
    }
}

/// Returns settings for accepting connections, with which no session can be resumed.
fn server_config(
    verifier: Arc<dyn ClientCertVerifier>,
    own: &Arc<SingleCertAndKey>,
) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(own.clone());
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

/// Runs a handshake in memory, with a client that trusts any certificate.
fn try_handshake(server: Arc<ServerConfig>) -> io::Result<()> {
    let client = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyCheck::new()))
        .with_no_client_auth();
    let client = ClientConnection::new(client.into(), Ipv4Addr::LOCALHOST.into());
    let mut client = Session::new(client.map_err(io::Error::other)?);
    let mut server = Session::new(ServerConnection::new(server).map_err(io::Error::other)?);

    // In TLS 1.3, a client has checked the server after one round trip.
    let mut hello = Vec::new();
    client.encrypt(&[], &mut hello)?;
    server.decrypt(&hello, &mut Vec::new())?;
    let mut answer = Vec::new();
    server.encrypt(&[], &mut answer)?;
    client.decrypt(&answer, &mut Vec::new())
}

/// Returns the settings for accepting clients.
fn config_for_clients(
    demands_certificates: bool,
    own: &Arc<SingleCertAndKey>,
) -> Result<ServerConfig, TlsError> {
    if demands_certificates {
        // These clients get no ticket. It would carry their old certificate past a renewal.
        return Ok(server_config(Arc::new(KeyCheck::new()), own));
    }

    // Tickets take no memory here. Their key is new, so they end with the old certificate.
    let mut config = server_config(Arc::new(NoClientAuth), own);
    config.ticketer = Ticketer::new().map_err(|error| TlsError(reason(&error)))?;
    config.send_tls13_tickets = 1;
    Ok(config)
}

fn end_s(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

/// Follows the issuers from the first certificate upwards. Unrelated CAs don't count, and
/// neither does the old certificate of a renewed one.
fn path<'a>(all: &'a [X509Certificate<'a>]) -> impl Iterator<Item = &'a X509Certificate<'a>> {
    let path = std::iter::successors(all.first(), |below| {
        all.iter().filter(|one| one.subject() == below.issuer()).max_by_key(|one| end_s(one))
    });
    // A root CA is its own issuer, so the path would never end.
    path.take(all.len())
}
