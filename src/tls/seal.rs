//! The TLS of a sealed connection: one between two nodes that have shown no certificates.
//!
//! The two nodes share a secret from their own handshake. Each derives the Ed25519 keys of both ends
//! from it, and accepts only the other end's raw public key (RFC 7250). So there is no CA, name or
//! date that could break a link.

use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

/// An Ed25519 key in PKCS#8 is these bytes and its seed (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The seeds of the keys of a sealed connection, as one of its ends sees them.
pub struct SealKeys {
    /// The seed of the key that this end shows.
    pub own: [u8; 32],
    /// The seed of the only key that this end accepts.
    pub peer: [u8; 32],
}

impl SealKeys {
    /// The settings of the node that has connected. The name is only there because rustls needs
    /// one: it is neither sent nor checked.
    pub fn dial(&self) -> (Arc<ClientConfig>, ServerName<'static>) {
        let own = AlwaysResolvesClientRawPublicKeys::new(derive_key(&self.own));
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports it")
            .dangerous()
            .with_custom_certificate_verifier(PeerKey::new(&self.peer))
            .with_client_cert_resolver(Arc::new(own));
        config.resumption = Resumption::disabled();
        (Arc::new(config), Ipv4Addr::UNSPECIFIED.into())
    }

    /// The settings of the node that has accepted the connection.
    pub fn accept(&self) -> Arc<ServerConfig> {
        let own = AlwaysResolvesServerRawPublicKeys::new(derive_key(&self.own));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports it")
            .with_client_cert_verifier(PeerKey::new(&self.peer))
            .with_cert_resolver(Arc::new(own));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }
}

/// Prefers AES-128, which has 10 rounds instead of 14, because a leader encrypts each entry once for
/// each follower. X25519 and Ed25519 have the same strength.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(super::provider());
    let suites = &mut provider.cipher_suites;
    suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// Returns the key for a seed, with its public half in the place of a certificate.
fn derive_key(seed: &[u8; 32]) -> Arc<CertifiedKey> {
    let encoded = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, seed].concat());
    let key = rustls::crypto::ring::sign::any_eddsa_type(&encoded).expect("every seed is valid");
    let public = key.public_key().expect("ring knows the public half").to_vec();
    Arc::new(CertifiedKey::new(vec![public.into()], key))
}

/// Checks that the other end shows this public key, and owns it.
#[derive(Debug)]
struct PeerKey {
    public: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PeerKey {
    fn new(seed: &[u8; 32]) -> Arc<Self> {
        let public = derive_key(seed).cert[0].clone();
        Arc::new(Self { public, algorithms: super::provider().signature_verification_algorithms })
    }

    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        if *shown != self.public {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }
}

/// The methods that both traits have.
macro_rules! raw_key_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key.as_ref().into();
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ClientCertVerifier for PeerKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    raw_key_checks!();
}

impl ServerCertVerifier for PeerKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    raw_key_checks!();
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustls::{ClientConnection, ServerConnection};

    use super::*;
    use crate::tls::Session;

    const DIALLER: SealKeys = SealKeys { own: [1; 32], peer: [2; 32] };
    const ACCEPTOR: SealKeys = SealKeys { own: [2; 32], peer: [1; 32] };

    /// Runs a handshake in memory, and returns the data of the dialler that has arrived.
    fn send(dialler: Arc<ClientConfig>, acceptor: Arc<ServerConfig>) -> io::Result<Vec<u8>> {
        let mut dialler = Session::new(ClientConnection::new(dialler, DIALLER.dial().1).unwrap());
        let mut acceptor = Session::new(ServerConnection::new(acceptor).unwrap());

        let mut arrived = Vec::new();
        for data in [&b""[..], b"frame"] {
            let mut there = Vec::new();
            dialler.encrypt(data, &mut there)?;
            acceptor.decrypt(&there, &mut arrived)?;
            let mut back = Vec::new();
            acceptor.encrypt(&[], &mut back)?;
            dialler.decrypt(&back, &mut Vec::new())?;
        }
        Ok(arrived)
    }

    #[test]
    fn each_end_accepts_only_the_key_of_the_other() {
        assert_eq!(send(DIALLER.dial().0, ACCEPTOR.accept()).unwrap(), b"frame");

        // These ends accept the true one, so only its own check can fail.
        for own in [[3; 32], ACCEPTOR.own] {
            assert!(send(SealKeys { own, ..DIALLER }.dial().0, ACCEPTOR.accept()).is_err());
        }
        for own in [[3; 32], DIALLER.own] {
            assert!(send(DIALLER.dial().0, SealKeys { own, ..ACCEPTOR }.accept()).is_err());
        }
    }

    #[test]
    fn the_right_public_key_does_not_help_without_its_private_half() {
        let forge = |seed| {
            let public = derive_key(seed).cert.clone();
            Arc::new(CertifiedKey::new(public, Arc::clone(&derive_key(&[3; 32]).key)))
        };

        let mut dialler = Arc::unwrap_or_clone(DIALLER.dial().0);
        dialler.client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(forge(&DIALLER.own)));
        assert!(send(dialler.into(), ACCEPTOR.accept()).is_err());

        let mut acceptor = Arc::unwrap_or_clone(ACCEPTOR.accept());
        acceptor.cert_resolver =
            Arc::new(AlwaysResolvesServerRawPublicKeys::new(forge(&ACCEPTOR.own)));
        assert!(send(DIALLER.dial().0, acceptor.into()).is_err());
    }
}
