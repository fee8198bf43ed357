//! The handshake's part of a check: that the other side owns the key of its certificate.
//!
//! **It trusts every certificate.** A client is checked after its handshake, and a trial handshake
//! stays within this process.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::provider;

/// Asks for a certificate. If the other side shows one, this checks only that it owns the key.
#[derive(Debug)]
pub struct KeyCheck(WebPkiSupportedAlgorithms);

impl KeyCheck {
    pub fn new() -> Self {
        Self(provider().signature_verification_algorithms)
    }
}

/// The methods that both traits have.
macro_rules! signature_checks {
    ($($name:ident),*) => {
        $(fn $name(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            // `ClientCa::check` refuses a certificate that webpki can't parse. Only a complete
            // handshake lets the client read the reason.
            if ParsedCertificate::try_from(leaf).is_err() {
                return Ok(HandshakeSignatureValid::assertion());
            }
            rustls::crypto::$name(message, leaf, signature, &self.0)
        })*

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.supported_schemes()
        }
    };
}

impl ClientCertVerifier for KeyCheck {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!(verify_tls12_signature, verify_tls13_signature);
}

impl ServerCertVerifier for KeyCheck {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!(verify_tls12_signature, verify_tls13_signature);
}
