//! Checks the certificates of clients against the file of `--tls-client-ca`.
//!
//! That happens right after a handshake, not during it. A probe of `/health` has no certificate. And
//! in TLS 1.3, a client sends its first request before it learns of a failed handshake, so it couldn't
//! tell whether that request has taken effect.
//!
//! webpki checks the chain. But it takes any certificate for a root, and ignores key usages. So it gets
//! only the certificates that may issue those of clients.
//!
//! The rules follow OpenSSL, and so Redis:
//!
//! - Any usages that a client's certificate lists include `clientAuth`, `digitalSignature` or `keyAgreement`,
//!   and the Netscape type `client`.
//! - A CA, in the file or in a chain, has `CA:TRUE`. A root without that extension is accepted if it has
//!   version 1, `keyCertSign` or the Netscape type `sslCA`. Any usages that a CA lists include `keyCertSign`
//!   and `clientAuth`.
//! - A self-signed client certificate that is itself in the file is *pinned*, and needs no issuer.
//!
//! A CA in the file is also accepted, with a warning, in three cases that Redis refuses: it has expired, it has
//! `anyExtendedKeyUsage` instead of `clientAuth`, or it is an intermediate with `keyCertSign` but no `CA:TRUE`.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::x509::X509Version;

use super::pem::{PemFile, parse};
use super::verify::{Peer, is_issuer, names, reason};
use super::{TlsError, provider};

const IS_CA: &str = "it is a CA certificate, which is accepted only if it is self-signed, in date, \
                     valid for clients, and itself in the node's --tls-client-ca";

const OLD_VERSION: &str = "only X.509 version 3 is supported: issue it again with an extension, such \
                           as extendedKeyUsage=clientAuth";

const NOT_FOR_CLIENTS: &str = "it isn't meant for clients: its keyUsage lacks digitalSignature, or its \
                               nsCertType lacks client";

const UNKNOWN_ISSUER: &str = "it isn't from a CA in the node's --tls-client-ca";

const UNFIT_ISSUER: &str = "its issuer may not issue certificates for clients: that needs CA:TRUE, and \
                            keyCertSign and clientAuth among any usages that it lists";

const ONLY_ANY_USAGE: &str =
    "issue it again with clientAuth in its extendedKeyUsage, which has only anyExtendedKeyUsage";

const NO_CONSTRAINTS: &str =
    "issue it again with basicConstraints=CA:TRUE, which only a root may lack";

/// A CA that issues certificates of clients here, although OpenSSL wouldn't let it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IrregularCa {
    pub names: String,
    /// The advice that names the faulty extension.
    pub flaw: &'static str,
}

/// The reason why a node with `--tls-client-ca` doesn't serve a client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientRefusal {
    #[error(
        "this node demands a client certificate: connect with one of the CA in its \
         --tls-client-ca, such as from `cachecli cert --client`; a client shows none unless its key \
         is RSA, P-256, P-384 or Ed25519"
    )]
    NoCertificate,
    #[error("this node refuses the client certificate: {0}")]
    BadCertificate(String),
}

/// One version of the file of `--tls-client-ca`.
pub struct ClientCa {
    pub file: PemFile,
    /// Its certificates: CAs, and *pinned* clients, whose own certificates are self-signed.
    entries: Vec<CertificateDer<'static>>,
    /// Checks a chain against the entries that may issue. `None` if there is no such entry.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// The expiry, in seconds since 1970, and the names of the CA that expires first.
    first_to_expire: Option<(i64, String)>,
    /// The first CA with each flaw.
    pub(crate) irregular: Vec<IrregularCa>,
}

impl ClientCa {
    pub fn new(file: PemFile) -> Result<Self, TlsError> {
        let entries = file.ca_certificates()?;
        let issuers = only_issuers(&entries);

        let expiry = |ca: X509Certificate<'_>| (ca.validity().not_after.timestamp(), names(&ca));
        let first_to_expire = issuers.iter().filter_map(parse).map(expiry).min();
        let irregular = find_irregular(&issuers);

        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(issuers);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
        Ok(Self { file, entries, verifier: verifier.build().ok(), first_to_expire, irregular })
    }

    /// Fails if no client could connect.
    pub fn check_usable(&self, now: UnixTime) -> Result<(), TlsError> {
        let mut entries = self.entries.iter().filter_map(parse);
        if self.verifier.is_some() || entries.any(|entry| Peer::Client.accepts_alone(&entry, now)) {
            return Ok(());
        }
        Err(self.file.error(
            "has neither a CA that may issue certificates for clients, nor a valid self-signed \
             certificate of a client",
        ))
    }

    /// The names of a CA that has expired, if there is one. Its clients are still served.
    pub fn expired_ca(&self, now_s: i64) -> Option<&str> {
        let (expires_at_s, names) = self.first_to_expire.as_ref()?;
        (*expires_at_s < now_s).then_some(names)
    }

    /// Checks the certificates that a client has shown in its handshake, its own first.
    pub fn check(&self, shown: &[CertificateDer<'_>], now: UnixTime) -> Result<(), ClientRefusal> {
        let (leaf, chain) = shown.split_first().ok_or(ClientRefusal::NoCertificate)?;
        let Some(certificate) = parse(leaf) else {
            return Err(ClientRefusal::BadCertificate("it is damaged".to_owned()));
        };

        let Some(problem) = self.find_problem(leaf, &certificate, chain, now) else {
            return Ok(());
        };
        Err(ClientRefusal::BadCertificate(format!("{problem} (found: {})", names(&certificate))))
    }

    /// Says why a client is refused, if it is. `certificate` has the fields of `leaf`.
    fn find_problem(
        &self,
        leaf: &CertificateDer<'_>,
        certificate: &X509Certificate<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<String> {
        // This has to come first, because the handshake hasn't checked the key of such a certificate.
        if let Err(error) = ParsedCertificate::try_from(leaf) {
            let is_old = certificate.version() != X509Version::V3;
            return Some(if is_old { OLD_VERSION.to_owned() } else { reason(&error) });
        }

        if self.entries.contains(leaf) && Peer::Client.accepts_alone(certificate, now) {
            return None;
        }
        if certificate.is_ca() {
            return Some(IS_CA.to_owned());
        }

        let verified = match &self.verifier {
            Some(verifier) => verifier.verify_client_cert(leaf, &only_issuers(chain), now),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        match verified {
            Ok(_) if is_for_clients(certificate) => None,
            Ok(_) => Some(NOT_FOR_CLIENTS.to_owned()),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Some(self.explain_unknown_issuer(certificate, chain, now))
            }
            Err(error) => Some(reason(&error)),
        }
    }

    /// Says why no chain leads from a certificate to a CA of the file.
    fn explain_unknown_issuer(
        &self,
        certificate: &X509Certificate<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> String {
        // A pinned certificate is its own issuer, so it has another fault.
        if is_issuer(certificate, certificate) {
            let is_valid = Peer::Client.accepts_alone(certificate, now);
            let fault = "it is self-signed, and either out of date or not meant for clients";
            return if is_valid { UNKNOWN_ISSUER } else { fault }.to_owned();
        }

        let mut known = self.entries.iter().chain(chain).filter_map(parse);
        let has_unfit_issuer =
            known.any(|other| other.subject() == certificate.issuer() && !may_issue(&other));
        if has_unfit_issuer { UNFIT_ISSUER } else { UNKNOWN_ISSUER }.to_owned()
    }
}

fn only_issuers<'a>(all: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    let is_fit = |der: &&CertificateDer<'_>| parse(der).is_some_and(|one| may_issue(&one));
    all.iter().filter(is_fit).cloned().collect()
}

/// Finds the first issuer with each of the flaws that [`may_issue`] tolerates.
fn find_irregular(issuers: &[CertificateDer<'_>]) -> Vec<IrregularCa> {
    let first_with = |has_flaw: fn(&X509Certificate<'_>) -> bool, flaw| {
        let issuer = issuers.iter().filter_map(parse).find(has_flaw)?;
        Some(IrregularCa { names: names(&issuer), flaw })
    };
    let found = [
        first_with(lacks_client_usage, ONLY_ANY_USAGE),
        first_with(is_intermediate_without_constraints, NO_CONSTRAINTS),
    ];
    found.into_iter().flatten().collect()
}

fn lacks_client_usage(issuer: &X509Certificate<'_>) -> bool {
    matches!(issuer.extended_key_usage(), Ok(Some(usage)) if !usage.value.client_auth)
}

fn is_intermediate_without_constraints(issuer: &X509Certificate<'_>) -> bool {
    issuer.subject() != issuer.issuer() && matches!(issuer.basic_constraints(), Ok(None))
}

/// Whether a certificate may issue those of clients. These are the rules of OpenSSL, and so of Redis,
/// except that released versions accept two more kinds of issuers; see [`find_irregular`].
fn may_issue(certificate: &X509Certificate<'_>) -> bool {
    // A root of version 1 has no extension that could say so.
    let is_old_root =
        certificate.version() == X509Version::V1 && certificate.subject() == certificate.issuer();

    let mut is_ca = is_old_root;
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(constraints) if !constraints.ca => return false,
            ParsedExtension::KeyUsage(usage) if !usage.key_cert_sign() => return false,
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.client_auth && !usage.any => {
                return false;
            }
            ParsedExtension::BasicConstraints(_) | ParsedExtension::KeyUsage(_) => is_ca = true,
            ParsedExtension::NSCertType(kind) => is_ca |= kind.ssl_ca(),
            _ => {}
        }
    }
    is_ca
}

fn is_for_clients(certificate: &X509Certificate<'_>) -> bool {
    let mut extensions = certificate.extensions().iter().map(|one| one.parsed_extension());
    extensions.all(|extension| match extension {
        // OpenSSL takes a key for agreements too.
        ParsedExtension::KeyUsage(usage) if usage.key_agreement() => true,
        _ => Peer::Client.is_allowed_by(extension),
    })
}
