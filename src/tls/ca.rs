//! A certificate authority (CA) for one cluster.
//!
//! Strict verifiers, such as Python's, demand key identifiers and key usages, so all certificates
//! have them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use rustls::pki_types::CertificateDer;

use super::credentials::Files;
use super::pem::{PemFile, parse};
use super::verify::{has_node_mark, hosts, is_issuer};
use super::{DAY_S, NODE_MARK, TlsError, now_s};

const CA_DAYS: u16 = 7300;

/// A new certificate and its key.
pub struct Issued {
    /// The certificate as PEM.
    pub certificate: String,
    /// The private key as PEM.
    pub key: String,
}

/// The kind of program for which a certificate was issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Holder {
    /// The certificate has the mark of a node.
    Node,
    /// The certificate is valid for clients, and not for servers.
    Client,
}

impl Holder {
    /// Looks at the first certificate in a file. Returns `None` if that is of neither kind, or if
    /// the file can't be read.
    pub fn of_file(path: &Path) -> Option<Self> {
        let saved = SavedCertificate::read(path)?;
        let certificate = parse(&saved.0)?;
        if has_node_mark(&certificate) {
            return Some(Self::Node);
        }

        let extension = certificate.extended_key_usage().ok().flatten()?;
        let usage = extension.value;
        (usage.client_auth && !usage.server_auth).then_some(Self::Client)
    }
}

/// The first certificate in a file.
pub struct SavedCertificate(CertificateDer<'static>);

impl SavedCertificate {
    /// Returns `None` if the file can't be read, or has no certificate.
    pub fn read(path: &Path) -> Option<Self> {
        let chain = PemFile::read(path).ok()?.certificates().ok()?;
        chain.into_iter().next().map(Self)
    }

    /// The host names and IP addresses for which it is valid.
    pub fn hosts(&self) -> Vec<String> {
        parse(&self.0).map(|certificate| hosts(&certificate)).unwrap_or_default()
    }

    /// Whether this CA has signed it.
    pub fn is_issued_by(&self, ca: &Self) -> bool {
        parse(&ca.0).zip(parse(&self.0)).is_some_and(|(ca, own)| is_issuer(&ca, &own))
    }
}

/// A CA with its private key.
pub struct Authority(pub(super) Issuer<'static, KeyPair>);

impl From<rcgen::Error> for TlsError {
    fn from(error: rcgen::Error) -> Self {
        Self(format!("cannot make a certificate: {error}"))
    }
}

impl Authority {
    /// Makes the files of a new CA.
    pub fn create() -> Result<Issued, TlsError> {
        let key = KeyPair::generate()?;
        // The number tells the CAs of two clusters apart.
        let name = format!("raftcache CA {:08x}", crc32fast::hash(key.public_key_raw()));

        let mut params = params(&name, &[], CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyCertSign, CrlSign];
        Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Reads a CA from its files.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let files = Files::read_pair(certificate, key)?;
        let (certified, key) = files.certified_key()?;
        let own = &certified.cert[0];

        let is_usable = parse(own)
            .is_some_and(|own| own.is_ca() && own.validity().not_after.timestamp() >= now_s());
        if !is_usable {
            let problem = "has expired or isn't a CA certificate: make a new one";
            return Err(files.certificate.error(problem));
        }

        Ok(Self(Issuer::from_ca_cert_der(own, KeyPair::try_from(&key)?)?))
    }

    /// Issues the certificate of a node that clients reach at these host names and IP addresses.
    pub fn issue(&self, name: &str, hosts: &[String], days: u16) -> Result<Issued, TlsError> {
        let mut params = params(name, hosts, days)?;
        params.subject_alt_names.push(SanType::URI(NODE_MARK.try_into()?));
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        self.sign(params)
    }

    /// Issues the certificate of a client. Its holder can pose neither as a node nor as a server.
    pub fn issue_client(&self, name: &str, days: u16) -> Result<Issued, TlsError> {
        let mut params = params(name, &[], days)?;
        params.extended_key_usages = vec![ClientAuth];
        self.sign(params)
    }

    /// Generates a key, and signs a certificate for it that isn't a CA.
    fn sign(&self, mut params: CertificateParams) -> Result<Issued, TlsError> {
        let key = KeyPair::generate()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![DigitalSignature];
        Ok(Issued { certificate: params.signed_by(&key, &self.0)?.pem(), key: key.serialize_pem() })
    }
}

fn params(name: &str, hosts: &[String], days: u16) -> Result<CertificateParams, TlsError> {
    let now = SystemTime::now();
    let day = Duration::from_secs(DAY_S.unsigned_abs());

    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // The clock of another machine may be behind.
    params.not_before = (now - day).into();
    params.not_after = (now + day * days.into()).into();
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}
