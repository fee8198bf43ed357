//! Checks the certificate of a server or a node, and explains why any certificate was refused.
//!
//! A node's certificate comes from a trusted CA and carries [`NODE_MARK`]. Its addresses
//! aren't checked, because nodes move, and because proxies and NAT change what a peer sees.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use super::pem::parse;
use super::{TlsError, provider};

/// The URI that the certificate of a node has among its subject alternative names.
pub const NODE_MARK: &str = "urn:raftcache:node";

/// Maximum length of the names of a certificate in a message.
const MAX_NAMES_CHARS: usize = 400;

const IS_CA: &str = "the certificate is a CA certificate: if it is self-signed and \
                            meant for servers, name it in --tls-ca; if that doesn't help, issue it \
                            again with `openssl req -sha256 -addext basicConstraints=CA:FALSE`";

const NO_HOST: &str = "the certificate has no alternative names: issue it again with `openssl req \
                       -addext subjectAltName=DNS:HOST` and `openssl x509 -req -copy_extensions \
                       copy`, or with `keytool -ext san=dns:HOST`";

const UNSUPPORTED_SIGNATURE: &str = "a certificate has an unsupported kind of signature: let a CA \
                                     with RSA, P-256, P-384 or Ed25519 sign it again, \
                                     with `openssl x509 -x509toreq -copy_extensions copy -in OLD \
                                     -key KEY | openssl x509 -req -copy_extensions copy -CA CA.crt \
                                     -CAkey CA.key -sha256 -days 365 -out NEW`";

const CRITICAL_EXTENSION: &str = "the certificate has a critical extension that isn't supported, such \
                                  as certificatePolicies: issue it again without `critical` there";

const NAME_CONSTRAINT: &str = "the certificate violates a name constraint of its CA, or that \
                               constraint isn't supported: only those on DNS names and IP addresses are";

/// The role that a certificate has to prove.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Peer {
    /// The server of a client, with the host name that the client has dialled.
    Server,
    /// Another node, on either end of a link.
    Node,
    /// A client of a node that has `--tls-client-ca`. Its names mean nothing.
    Client,
}

impl Peer {
    /// Whether an extension allows this role. One that doesn't restrict the purpose does.
    pub fn is_allowed_by(self, extension: &ParsedExtension<'_>) -> bool {
        let fits = |is_for_servers: bool, is_for_clients: bool| match self {
            Self::Server => is_for_servers,
            Self::Node => is_for_servers && is_for_clients,
            Self::Client => is_for_clients,
        };
        match extension {
            ParsedExtension::KeyUsage(usage) => usage.digital_signature(),
            ParsedExtension::ExtendedKeyUsage(usage) => fits(usage.server_auth, usage.client_auth),
            ParsedExtension::NSCertType(kind) => fits(kind.ssl_server(), kind.ssl_client()),
            _ => true,
        }
    }

    /// Whether a certificate is self-signed, in date and meant for this role. `openssl req -x509`
    /// marks such a certificate as a CA, which rustls never accepts from a peer.
    pub fn accepts_alone(self, certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
        let mut extensions = certificate.extensions().iter().map(|one| one.parsed_extension());
        let has_purpose = extensions
            .all(|extension| extension.error().is_none() && self.is_allowed_by(extension));

        let validity = certificate.validity();
        let dates = validity.not_before.timestamp()..validity.not_after.timestamp();
        has_purpose
            && dates.contains(&now.as_secs().cast_signed())
            && is_issuer(certificate, certificate)
    }
}

/// Checks a server, or another node.
#[derive(Debug)]
pub struct Verifier {
    peer: Peer,
    trusted: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    standard: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    pub fn new(trusted: Vec<CertificateDer<'static>>, peer: Peer) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let roots = Arc::new(roots);

        let standard = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .build()
            .map_err(|_| TlsError("this system trusts no CA: name one (--tls-ca)".into()))?;
        Ok(Self { peer, trusted, roots, standard })
    }

    /// Checks all but the names. A node both dials and accepts, so it needs both purposes.
    fn check_chain(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        // This refuses unknown critical extensions.
        let parsed = ParsedCertificate::try_from(leaf)?;
        if self.trusted.contains(leaf)
            && parse(leaf).is_some_and(|certificate| self.peer.accepts_alone(&certificate, now))
        {
            return Ok(());
        }

        if self.peer == Peer::Node {
            self.standard.verify_client_cert(leaf, chain, now)?;
        }

        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, algorithms)
    }

    pub fn check_node(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let problem = match self.check_chain(leaf, chain, now) {
            Ok(()) if has_node_mark(&certificate) => return Ok(()),
            Ok(()) => format!("the certificate lacks the mark of a node, URI:{NODE_MARK}"),
            Err(error) => reason(&error),
        };

        let error = TlsError(format!("{problem} (found: {})", names(&certificate)));
        Err(CertificateError::Other(OtherError(Arc::new(error))).into())
    }
}

/// The methods that both traits have. They check that the peer owns the key of its certificate.
macro_rules! standard_signature_checks {
    ($($name:ident),*) => {
        $(fn $name(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.standard.$name(message, leaf, signature)
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.standard.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.peer {
            Peer::Node => self.check_node(leaf, chain, now)?,
            Peer::Server | Peer::Client => {
                self.check_chain(leaf, chain, now)?;
                verify_server_name(&ParsedCertificate::try_from(leaf)?, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    standard_signature_checks!(verify_tls12_signature, verify_tls13_signature);
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_node(leaf, chain, now).map(|()| ClientCertVerified::assertion())
    }

    standard_signature_checks!(verify_tls12_signature, verify_tls13_signature);
}

/// Whether the first certificate has signed the second one.
pub fn is_issuer(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject() == certificate.issuer()
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

/// Says why our clients would refuse a server's certificate, whatever they trust and have dialled.
pub fn flaw_of_server(certificate: &X509Certificate<'_>) -> Option<&'static str> {
    let mut extensions = certificate.extensions().iter().map(|one| one.parsed_extension());
    let is_for_servers = extensions.all(|extension| Peer::Server.is_allowed_by(extension));
    if certificate.is_ca() && !(is_for_servers && is_issuer(certificate, certificate)) {
        return Some("it is the certificate of a CA, not that of a node");
    }
    hosts(certificate).is_empty().then_some(NO_HOST)
}

pub fn has_node_mark(certificate: &X509Certificate<'_>) -> bool {
    alternative_names(certificate).contains(&GeneralName::URI(NODE_MARK))
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.map_or(&[], |extension| &extension.value.general_names)
}

/// Lists the subject, the issuer and the alternative names, escaped for the log.
pub fn names(certificate: &X509Certificate<'_>) -> String {
    let mut text = format!("{}, issued by {}", certificate.subject(), certificate.issuer());
    text.extend(alternative_names(certificate).iter().filter_map(list_item));
    text.escape_debug().take(MAX_NAMES_CHARS).collect()
}

/// The host names and IP addresses for which a certificate is valid.
pub fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => Some(ip_address(bytes)?.to_string()),
        _ => None,
    };
    alternative_names(certificate).iter().filter_map(host).collect()
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
    v4.or(v6).ok()
}

/// Formats a host name, a URI or an IP address for [`names`]. Returns `None` for any other name.
fn list_item(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(format!(", DNS:{name}")),
        GeneralName::URI(uri) => Some(format!(", URI:{uri}")),
        GeneralName::IPAddress(bytes) => Some(format!(", IP:{}", ip_address(bytes)?)),
        _ => None,
    }
}

/// Says which check failed, if the error wraps one of rustls. Other errors keep their text.
pub fn explain(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    inner.map_or_else(|| error.to_string(), reason)
}

/// Says which check failed.
pub fn reason(error: &Error) -> String {
    use {AlertDescription as Alert, CertificateError as Bad};
    match error {
        Error::InvalidCertificate(Bad::Other(error)) if error.0.is::<TlsError>() => {
            error.to_string()
        }
        // rustls doesn't export the type of these errors.
        Error::InvalidCertificate(Bad::Other(error)) => match &*format!("{:?}", error.0) {
            "CaUsedAsEndEntity" => IS_CA.into(),
            // A certificate before X.509 version 3 has no extensions, and so no alternative names.
            "UnsupportedCertVersion" => NO_HOST.into(),
            "UnsupportedCriticalExtension" => CRITICAL_EXTENSION.into(),
            "NameConstraintViolation" => NAME_CONSTRAINT.into(),
            rule => format!("the certificate breaks a rule of X.509 ({rule}): issue a new one"),
        },
        Error::InvalidCertificate(Bad::NotValidForNameContext { presented, .. })
            if presented.is_empty() =>
        {
            NO_HOST.into()
        }
        Error::InvalidCertificate(
            Bad::UnsupportedSignatureAlgorithmContext { .. }
            | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => UNSUPPORTED_SIGNATURE.into(),
        Error::InvalidCertificate(Bad::UnknownIssuer) => {
            "the certificate isn't from a trusted CA: name its CA (--tls-ca)".into()
        }
        Error::InvalidCertificate(Bad::BadSignature) => {
            "a signature is wrong: the certificate belongs to another key or CA".into()
        }
        Error::NoCertificatesPresented => "the other side showed no certificate".into(),
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side doesn't trust our CA: give it the CA certificate".into()
        }
        Error::AlertReceived(
            alert @ (Alert::BadCertificate | Alert::CertificateUnknown | Alert::CertificateExpired),
        ) => format!("the other side refused our certificate ({alert:?}): its own error says why"),
        Error::InvalidMessage(why) => format!("the other side doesn't speak TLS ({why:?})"),
        Error::PeerIncompatible(why) => {
            format!("the other side shares no TLS version or cipher with us ({why:?})")
        }
        other => other.to_string().replace(char::is_control, "?"),
    }
}
