//! Checks that a certificate is that of a node, and explains why a handshake was refused.
//!
//! A node's certificate comes from a trusted authority and carries [`NODE_MARK`]. Its addresses
//! aren't checked, because nodes move, and because proxies and NAT change what a peer sees.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor as verify_server_chain;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::pem::parse;
use super::{TlsError, provider};

/// The URI that the certificate of a node has among its subject alternative names.
pub const NODE_MARK: &str = "urn:raftcache:node";

/// Maximum length of the names of a certificate in a message.
const MAX_NAMES_CHARS: usize = 400;

/// Checks the other node, on both ends of a link.
#[derive(Debug)]
pub struct NodeVerifier {
    roots: Arc<RootCertStore>,
    standard: Arc<dyn ClientCertVerifier>,
}

impl NodeVerifier {
    pub fn new(roots: RootCertStore) -> Self {
        let roots = Arc::new(roots);
        let standard =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        Self { roots, standard: standard.expect("a file of authorities has at least one") }
    }

    /// Every node both dials and accepts, so its certificate has to be valid for both.
    pub fn check(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let algorithms = provider().signature_verification_algorithms.all;
        let verified = self.standard.verify_client_cert(leaf, chain, now).and_then(|_| {
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_chain(&leaf, &self.roots, chain, now, algorithms)
        });
        let is_marked = alternative_names(&certificate).contains(&GeneralName::URI(NODE_MARK));
        let problem = match verified {
            Ok(()) if is_marked => return Ok(()),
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

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, chain, now).map(|()| ServerCertVerified::assertion())
    }

    standard_signature_checks!(verify_tls12_signature, verify_tls13_signature);
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, chain, now).map(|()| ClientCertVerified::assertion())
    }

    standard_signature_checks!(verify_tls12_signature, verify_tls13_signature);
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.map_or(&[], |extension| &extension.value.general_names)
}

/// Lists the subject, the issuer and the alternative names, escaped for the log.
pub fn names(certificate: &X509Certificate<'_>) -> String {
    let mut text = format!("{}, issued by {}", certificate.subject(), certificate.issuer());
    text.extend(alternative_names(certificate).iter().filter_map(|name| match *name {
        GeneralName::DNSName(name) => Some(format!(", DNS:{name}")),
        GeneralName::URI(uri) => Some(format!(", URI:{uri}")),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(format!(", IP:{}", v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?))
        }
        _ => None,
    }));
    text.escape_debug().take(MAX_NAMES_CHARS).collect()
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
        Error::InvalidCertificate(Bad::UnknownIssuer) => {
            "the certificate isn't from a trusted authority: name its authority (--tls-ca)".into()
        }
        Error::InvalidCertificate(Bad::BadSignature) => {
            "a signature is wrong: the certificate belongs to another key or authority".into()
        }
        Error::NoCertificatesPresented => "the other side showed no certificate".into(),
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side doesn't trust our authority: give it the authority's file".into()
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
