//! The certificate authorities (CAs) that a client trusts.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use super::credentials::Files;
use super::pem::PemFile;
use super::verify::{Peer, Verifier};
use super::{Session, TlsError, provider};

/// The CAs whose certificates a client accepts. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Trusts only the CAs in a PEM file, such as the `ca.crt` of `cachecli cert`.
    pub fn authority(file: impl AsRef<Path>) -> Result<Self, TlsError> {
        PemFile::read(file.as_ref())?.ca_certificates().and_then(Self::of)
    }

    /// Trusts the CAs that the operating system trusts.
    pub fn system() -> Result<Self, TlsError> {
        Self::of(rustls_native_certs::load_native_certs().certs)
    }

    fn of(trusted: Vec<CertificateDer<'static>>) -> Result<Self, TlsError> {
        let verifier = Arc::new(Verifier::new(trusted, Peer::Server)?);
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        Ok(Self(Arc::new(builder.with_no_client_auth())))
    }

    /// Also shows this certificate to a server that asks for one. Both files are PEM.
    pub fn with_certificate(
        self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        let (key, _) = Files::read_pair(certificate.as_ref(), key.as_ref())?.certified_key()?;
        let mut config = ClientConfig::clone(&self.0);
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
        Ok(Self(Arc::new(config)))
    }

    /// Begins a session with the server at `HOST:PORT`. Its certificate has to name that host.
    pub fn begin(&self, address: &str) -> io::Result<Session> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|_| io::Error::other(format!("{host:?} is not a host name")))?;
        ClientConnection::new(Arc::clone(&self.0), name).map(Session::new).map_err(io::Error::other)
    }
}

/// Uses the caller's own settings for rustls.
impl From<Arc<ClientConfig>> for Trust {
    fn from(config: Arc<ClientConfig>) -> Self {
        Self(config)
    }
}
