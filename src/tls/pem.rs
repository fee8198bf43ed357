//! Reads certificates and keys from PEM files. Errors never quote a file, which may hold a key.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;

use super::TlsError;

/// The largest file. All public authorities together take about a quarter of a megabyte.
const MAX_FILE_BYTES: usize = 4 << 20;

/// The content of a file, without indentation and byte order marks.
#[derive(PartialEq)]
pub struct PemFile {
    path: PathBuf,
    text: String,
}

impl PemFile {
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| TlsError(format!("cannot read {}: {error}", path.display())))?;
        // The dashes meet if files without a last line end are concatenated.
        let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
        let text = text.replace("----------", "-----\n-----");
        let text = text.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        let file = Self { path: path.to_owned(), text };
        match bytes.len() > MAX_FILE_BYTES {
            true => Err(file.error("is larger than 4 MiB: name a PEM file")),
            false => Ok(file),
        }
    }

    /// Makes an error of a sentence that continues the name of the file.
    pub fn error(&self, problem: impl Display) -> TlsError {
        TlsError(format!("{} {problem}", self.path.display()))
    }

    /// Returns at least one certificate. [`parse`] can read each of them.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(self.text.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(all) if all.is_empty() => {
                Err(self.error("has no certificate: name a PEM file with BEGIN CERTIFICATE"))
            }
            Ok(all) if all.iter().all(|der| parse(der).is_some()) => Ok(all),
            _ => Err(self.error("has an incomplete or damaged certificate: copy it again")),
        }
    }

    pub fn authorities(&self) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for der in self.certificates()? {
            roots
                .add(der)
                .map_err(|why| self.error(format!("has an unusable authority: {why}")))?;
        }
        Ok(roots)
    }

    pub fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        PrivateKeyDer::from_pem_slice(self.text.as_bytes()).map_err(|_| {
            self.error(match self.text.contains("ENCRYPTED") {
                true => "has a passphrase: remove it with `openssl pkey -in OLD -out NEW`",
                false => "has no complete private key: name a PEM file with BEGIN PRIVATE KEY",
            })
        })
    }
}

/// Reads the fields of a certificate, without verifying it.
pub fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}
