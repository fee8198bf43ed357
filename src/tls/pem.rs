//! Reads certificates and keys from PEM files. Errors never quote a file, which may hold a key.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;
use yasna::{Tag, construct_der, parse_der};

use super::TlsError;

/// The largest file. All public CA certificates together take about a quarter of a megabyte.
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

        let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
        // The dashes meet if files without a last line end are concatenated.
        let text = text.replace("----------", "-----\n-----");
        let text = text.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        let file = Self { path: path.to_owned(), text };

        if bytes.len() > MAX_FILE_BYTES {
            return Err(file.error("is larger than 4 MiB: name a PEM file"));
        }
        if let Some((format, command)) = other_format(&bytes, &file.text) {
            return Err(file.error(format!("is {format}: convert it with `{command}`")));
        }
        Ok(file)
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

    /// Returns the certificates, if rustls can use each of them as a CA.
    pub fn ca_certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let all = self.certificates()?;
        for der in &all {
            let added = RootCertStore::empty().add(der.clone());
            added.map_err(|why| self.error(format!("has an unusable CA certificate: {why}")))?;
        }
        Ok(all)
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

/// Recognises a format that has to be converted. Returns its name and the command for that.
fn other_format(bytes: &[u8], text: &str) -> Option<(&'static str, &'static str)> {
    if text.contains("BEGIN CERTIFICATE") || text.contains("PRIVATE KEY") {
        return None;
    }
    if text.contains("BEGIN PKCS7") {
        return Some(("PKCS#7", "openssl pkcs7 -print_certs -in OLD -out NEW"));
    }
    if text.contains("BEGIN TRUSTED") {
        return Some(("in OpenSSL's own format", "openssl x509 -in OLD -out NEW"));
    }

    Some(match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] => (
            "a Java keystore",
            "keytool -importkeystore -srckeystore OLD -destkeystore NEW.p12 -deststoretype pkcs12 \
             && openssl pkcs12 -nodes -in NEW.p12 -out NEW",
        ),
        // The rest are sequences of ASN.1, which differ in the field that follows their length.
        [0x30, length, rest @ ..] => match rest.get(length.saturating_sub(0x80).into()..)? {
            [2, 1, 3, ..] => ("PKCS#12", "openssl pkcs12 -nodes -in OLD -out NEW"),
            [6, ..] => ("PKCS#7", "openssl pkcs7 -inform der -print_certs -in OLD -out NEW"),
            [0x30, 0x80..=0xff, ..] => ("DER", "openssl x509 -inform der -in OLD -out NEW"),
            [2 | 0x30, ..] => ("DER", "openssl pkey -inform der -in OLD -out NEW"),
            _ => return None,
        },
        _ => return None,
    })
}

/// Encodes a key as PKCS#8, with the algorithm and the public point of a certificate. Java leaves
/// that point out, but ring demands it, and checks that it belongs to the key.
pub fn complete(
    key: &PrivateKeyDer<'_>,
    owner: &X509Certificate<'_>,
) -> Option<PrivateKeyDer<'static>> {
    let octets = |der: &[u8]| parse_der(der, |reader| reader.read_bytes()).ok();
    let [algorithm, point] = &fields(owner.public_key().raw)?[..] else { return None };

    // PKCS#8 is a sequence of a version, the algorithm, and the secret as octets.
    let mut secret = match key {
        PrivateKeyDer::Pkcs8(_) => octets(fields(key.secret_der())?.get(2)?)?,
        _ => key.secret_der().to_vec(),
    };

    // Only the key of an elliptic curve has octets as its second field (RFC 5915).
    if let Some([version, scalar, ..]) = fields(&secret).as_deref()
        && octets(scalar).is_some()
    {
        let point = construct_der(|writer| {
            writer.write_tagged(Tag::context(1), |writer| writer.write_der(point))
        });
        secret = sequence(&[version, scalar, &point]);
    }

    let version = construct_der(|writer| writer.write_u8(0));
    let secret = construct_der(|writer| writer.write_bytes(&secret));
    Some(PrivateKeyDer::Pkcs8(sequence(&[&version, algorithm, &secret]).into()))
}

/// Splits a sequence of ASN.1 into its encoded fields.
pub fn fields(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der())).ok()
}

/// Joins encoded fields to a sequence of ASN.1.
pub fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    construct_der(|writer| writer.write_sequence(|items| items.next().write_der(&fields.concat())))
}

/// Reads the fields of a certificate, without verifying it.
pub fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}
