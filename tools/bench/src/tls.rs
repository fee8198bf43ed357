//! TLS for the benchmark: a certificate for the servers, and sessions for the load generator.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::Outcome;
use crate::load::Cipher;
use crate::servers::ours::Binaries;

/// The paths of the certificate that all servers use, of its key, and of its CA's certificate.
pub struct Certificate {
    pub cert: String,
    pub key: String,
    pub ca: String,
    client: Arc<ClientConfig>,
}

impl Certificate {
    /// Makes the files in this directory.
    pub fn make(binaries: &Binaries, dir: &Path) -> Outcome<Self> {
        let output =
            Command::new(&binaries.cachecli).args(["cert", "node", "--dir"]).arg(dir).output()?;
        if !output.status.success() {
            let reason = String::from_utf8_lossy(&output.stderr);
            return Err(format!("cannot make a certificate: {reason}").into());
        }
        let path = |name| dir.join(name).display().to_string();
        let ca = path("ca.crt");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&ca)?)?;
        let client = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let client = Arc::new(client);
        Ok(Self { cert: path("node.crt"), key: path("node.key"), ca, client })
    }

    /// Begins a client's session with a server that has this certificate.
    pub fn begin_session(&self) -> io::Result<Box<dyn Cipher>> {
        let session = ClientConnection::new(self.client.clone(), Ipv4Addr::LOCALHOST.into());
        let mut session = session.map_err(io::Error::other)?;
        session.set_buffer_limit(None);
        Ok(Box::new(session))
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but raftcache uses it too")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

impl Cipher for ClientConnection {
    fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        while !received.is_empty() {
            self.read_tls(&mut received)?;
            self.process_new_packets().map_err(io::Error::other)?;
            match self.reader().read_to_end(plain) {
                Ok(_) => return Err(io::Error::other("the server closed the session")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn encrypt(&mut self, plain: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        self.writer().write_all(plain)?;
        while self.wants_write() {
            self.write_tls(output)?;
        }
        Ok(())
    }
}
