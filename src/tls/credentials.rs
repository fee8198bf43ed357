//! Checks the certificate, the key and the CAs of a node, and turns them into settings for rustls.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::ring::Ticketer;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use x509_parser::certificate::X509Certificate;

use super::pem::{PemFile, complete, parse};
use super::verify::{Peer, Verifier, names, reason};
use super::{TlsError, TlsFlags, now_s, provider};

const UNUSABLE_KEY: &str = "is unusable, or belongs to another certificate: use RSA with 2048, 3072 \
                            or 4096 bits, P-256, P-384 or Ed25519, for example from `openssl \
                            genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NEW`, and \
                            issue a certificate for that key";

/// The contents of the files that the flags name.
#[derive(PartialEq)]
pub struct Files {
    pub certificate: PemFile,
    pub key: PemFile,
    pub ca: Option<PemFile>,
    pub client_ca: Option<PemFile>,
}

impl Files {
    pub fn read(flags: &TlsFlags, client_ca: Option<&Path>) -> Result<Self, TlsError> {
        let (Some(certificate), Some(key)) = (&flags.tls_cert, &flags.tls_key) else {
            return Err(TlsError("TLS needs both --tls-cert and --tls-key".to_owned()));
        };

        let mut files = Self::read_pair(certificate, key)?;
        files.ca = flags.tls_ca.as_deref().map(PemFile::read).transpose()?;
        files.client_ca = client_ca.map(PemFile::read).transpose()?;
        Ok(files)
    }

    /// Reads only a certificate and its key.
    pub fn read_pair(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let certificate = PemFile::read(certificate)?;
        let key = PemFile::read(key)?;
        Ok(Self { certificate, key, ca: None, client_ca: None })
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
        Ok((CertifiedKey::new(chain, key), pkcs8))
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
    expires_at_s: i64,
    issuer: String,
}

impl PathEntry {
    fn of(certificate: &X509Certificate<'_>) -> Self {
        Self { expires_at_s: end_s(certificate), issuer: certificate.issuer().to_string() }
    }
}

/// Everything that is made from one version of the files. Times are seconds since 1970.
pub struct Credentials {
    pub files: Files,
    pub accept_clients: Arc<ServerConfig>,
    /// Checks the certificates of clients, if the node demands them.
    pub client_verifier: Option<Verifier>,
    pub nodes: Option<NodeConfigs>,
    read_at_s: i64,
    begins_at_s: i64,
    pub expires_at_s: i64,
    /// The names of the certificate or CA that expires first.
    pub first_to_expire: String,
    /// The expiry and the issuer of each certificate, from the node's own upwards.
    path: Vec<PathEntry>,
}

impl Credentials {
    /// Checks the files, and builds the settings. With `--tls-ca`, it fails if other nodes would
    /// refuse the certificate for any reason but its dates.
    pub fn new(files: Files) -> Result<Self, TlsError> {
        let (key, _) = files.certified_key()?;
        let ca_certificates = files.ca.as_ref().map(PemFile::certificates).transpose()?;

        let all = key.cert.iter().chain(ca_certificates.iter().flatten());
        let all: Vec<_> = all.filter_map(parse).collect();
        let earliest = path(&all).min_by_key(|one| end_s(one)).expect("a chain isn't empty");
        let path = path(&all).map(PathEntry::of).collect();
        let begins_at_s = all[0].validity().not_before.timestamp();
        let expires_at_s = end_s(earliest);
        let first_to_expire = names(earliest);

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

        let client_cas = files.client_ca.as_ref().map(PemFile::ca_certificates).transpose()?;
        let client_verifier = client_cas.map(|cas| Verifier::new(cas, Peer::Client)).transpose()?;
        let accept_clients = Arc::new(config_for_clients(client_verifier.as_ref(), &own)?);

        Ok(Self {
            files,
            accept_clients,
            client_verifier,
            nodes,
            read_at_s: now_s(),
            begins_at_s,
            expires_at_s,
            first_to_expire,
            path,
        })
    }

    /// Whether the dates allow a renewal. A chain for clients may end with an expired
    /// cross-signature, if its valid part leads to the CA that they have to trust already.
    pub fn can_replace(&self, old: &Self, now_s: i64) -> bool {
        let is_as_good = self.nodes.is_none() && self.last_issuer(now_s) == old.last_issuer(now_s);
        let end_s = if is_as_good { self.path[0].expires_at_s } else { self.expires_at_s };
        (self.begins_at_s..=end_s).contains(&now_s)
    }

    /// When the certificate stops working. In a chain for clients, a CA that had expired
    /// before the files were read counts as a cross-signature that clients ignore.
    pub fn usable_until_s(&self) -> i64 {
        let counts = |end_s: &i64| self.nodes.is_some() || *end_s >= self.read_at_s;
        let of_cas = self.path[1..].iter().map(|ca| ca.expires_at_s);
        of_cas.take_while(counts).fold(self.path[0].expires_at_s, i64::min)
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

/// Returns the settings for accepting clients. With a verifier, they are asked for a certificate.
fn config_for_clients(
    verifier: Option<&Verifier>,
    own: &Arc<SingleCertAndKey>,
) -> Result<ServerConfig, TlsError> {
    if let Some(verifier) = verifier {
        // These clients get no ticket. It would carry their old certificate past a renewal.
        return Ok(server_config(Arc::new(verifier.key_check()), own));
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
