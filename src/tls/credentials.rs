//! Checks the certificate, the key and the authorities of a node, and makes settings of them.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use x509_parser::certificate::X509Certificate;

use super::pem::{PemFile, parse};
use super::verify::{NodeVerifier, names, reason};
use super::{TlsError, TlsFlags, now_s, provider};

/// The contents of the files that the flags name.
#[derive(PartialEq)]
pub struct Files {
    pub certificate: PemFile,
    pub key: PemFile,
    pub authorities: Option<PemFile>,
}

impl Files {
    pub fn read(flags: &TlsFlags) -> Result<Self, TlsError> {
        let (Some(certificate), Some(key)) = (&flags.tls_cert, &flags.tls_key) else {
            return Err(TlsError("TLS needs both --tls-cert and --tls-key".to_owned()));
        };
        let (certificate, key) = (PemFile::read(certificate)?, PemFile::read(key)?);
        let authorities = flags.tls_ca.as_deref().map(PemFile::read).transpose()?;
        Ok(Self { certificate, key, authorities })
    }

    /// Returns the key with its chain. The key's own certificate is first, wherever it was saved.
    pub fn certified_key(&self) -> Result<CertifiedKey, TlsError> {
        let mut chain = self.certificate.certificates()?;
        let key = any_supported_type(&self.key.key()?).map_err(|_| {
            self.key.error("is unusable: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        let public = key.public_key();
        let has_key = |found: X509Certificate| Some(found.public_key().raw) == public.as_deref();
        let Some(own) = chain.iter().position(|der| parse(der).is_some_and(has_key)) else {
            let other = self.certificate.error("(name the key that it was issued for)");
            return Err(self.key.error(format!("doesn't match the certificate {other}")));
        };
        chain[..=own].rotate_right(1);
        Ok(CertifiedKey::new(chain, key))
    }
}

/// Everything that is made from one version of the files. Times are seconds since 1970.
pub struct Credentials {
    pub files: Files,
    pub accept_clients: Arc<ServerConfig>,
    pub nodes: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
    pub begins_at_s: i64,
    pub expires_at_s: i64,
    /// The names of the certificate or authority that expires first.
    pub first_to_expire: String,
}

impl Credentials {
    pub fn new(files: Files) -> Result<Self, TlsError> {
        let key = files.certified_key()?;
        let authorities = files.authorities.as_ref().map(PemFile::certificates).transpose()?;
        let all = key.cert.iter().chain(authorities.iter().flatten());
        let all: Vec<_> = all.filter_map(parse).collect();
        let first = first_to_expire(&all);
        let (begins_at_s, expires_at_s) = (all[0].validity().not_before.timestamp(), end_s(first));
        let own = Arc::new(SingleCertAndKey::from(key.clone()));
        // No session is resumed, because that would skip the check of a certificate.
        let accept = |verifier: Arc<dyn ClientCertVerifier>| {
            let builder = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .expect("ring supports them")
                .with_client_cert_verifier(verifier);
            let mut config = builder.with_cert_resolver(own.clone());
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Arc::new(config)
        };
        let mut nodes = None;
        if let Some(authorities) = &files.authorities {
            let verifier = Arc::new(NodeVerifier::new(authorities.authorities()?));
            // Dates don't keep a node from starting. It warns, and waits for new files.
            let at_s = now_s().min(expires_at_s).max(begins_at_s).unsigned_abs();
            let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
            verifier.check(&key.cert[0], &key.cert[1..], at).map_err(|error| {
                files.certificate.error(format!(
                    "would be refused by other nodes: {}; make one with `cachecli cert`, or leave \
                     --tls-ca out to use it only for clients",
                    reason(&error)
                ))
            })?;
            let mut dial = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .expect("ring supports it")
                .dangerous()
                .with_custom_certificate_verifier(verifier.clone())
                .with_client_cert_resolver(own.clone());
            dial.resumption = Resumption::disabled();
            nodes = Some((accept(verifier), Arc::new(dial)));
        }
        let (accept_clients, first_to_expire) = (accept(Arc::new(NoClientAuth)), names(first));
        Ok(Self { files, accept_clients, nodes, begins_at_s, expires_at_s, first_to_expire })
    }
}

fn end_s(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

/// Follows the issuers from the first certificate upwards. Unrelated authorities don't count, and
/// neither does the old certificate of a renewed one.
fn first_to_expire<'a>(all: &'a [X509Certificate<'a>]) -> &'a X509Certificate<'a> {
    let path = std::iter::successors(all.first(), |below| {
        all.iter().filter(|one| one.subject() == below.issuer()).max_by_key(|one| end_s(one))
    });
    path.take(all.len()).min_by_key(|one| end_s(one)).expect("a chain isn't empty")
}
