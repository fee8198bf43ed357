//! TLS: the certificate of a node, the checks of other certificates, and encryption.
//!
//! Handshakes run on a separate thread, so they don't hold up requests. When many clients connect at
//! once, the node first finishes the handshakes that it has begun. A client can resume its TLS session
//! for up to 12 hours, until the node restarts or loads a new certificate. Sessions are never resumed
//! between nodes, or with `--tls-client-ca`.
//!
//! | file | what it does |
//! |---|---|
//! | `pem` | reads certificates and keys from files |
//! | `verify` | checks the certificate of a server or a node, and explains refusals |
//! | `clients`, `key_check` | check that of a client: its chain, and in the handshake its key |
//! | `session` | encrypts and decrypts the bytes of one connection |
//! | `seal` | has the settings for a connection between nodes without certificates |
//! | `trust` | holds the CAs that a client trusts |
//! | `credentials` | turns the files of a node into settings for rustls |
//! | `ca` | issues certificates, for `cachecli cert` |
//! | `watch` | reads the files again when they change |
//! | `node` | has the flags, and the certificate that is in use |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/tls.md"))]

#[cfg(feature = "server")]
mod ca;
#[cfg(feature = "server")]
mod clients;
mod credentials;
mod key_check;
#[cfg(feature = "server")]
mod node;
mod pem;
#[cfg(feature = "server")]
mod seal;
mod session;
#[cfg(test)]
mod tests;
mod trust;
mod verify;
#[cfg(feature = "server")]
mod watch;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::{CipherSuiteCommon, SupportedCipherSuite, Tls12CipherSuite};

#[cfg(feature = "server")]
pub use ca::{Authority, Holder, Issued, SavedCertificate};
#[cfg(feature = "server")]
pub(crate) use clients::ClientRefusal;
#[cfg(feature = "server")]
pub(crate) use node::{OtherFiles, Remaining};
#[cfg(feature = "server")]
pub use node::{Tls, TlsFlags, TlsMode, WARNING_DAYS};
#[cfg(feature = "server")]
pub(crate) use seal::SealKeys;
pub use session::Session;
pub use trust::Trust;
pub use verify::{NODE_MARK, explain};

/// The first byte of every TLS connection.
pub const FIRST_BYTE: u8 = 0x16;

const DAY_S: i64 = 24 * 60 * 60;

/// A problem with a certificate or a key, as a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// The cryptography for rustls. Its default, aws-lc, would add P-521, ECDSA with SHA-512 and larger
/// RSA keys, but has eight times as much source as ring.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is much quicker to build"
)]
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = rustls::crypto::ring::default_provider();
        for suite in &mut provider.cipher_suites {
            if let SupportedCipherSuite::Tls12(limited) = suite {
                *limited = Box::leak(Box::new(without_record_limit(limited)));
            }
        }
        Arc::new(provider)
    });
    Arc::clone(&PROVIDER)
}

/// After 2^24 records, rustls changes a key of AES-GCM. TLS 1.2 can't do that, so the connection would
/// end, and lose the reply to a write that has run. OpenSSL has no such limit either. Even after a
/// petabyte, an attacker's chance to tell the records from random bytes stays below 2^-35.
fn without_record_limit(suite: &Tls12CipherSuite) -> Tls12CipherSuite {
    let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common };
    Tls12CipherSuite { common, ..*suite }
}

/// Seconds since 1970.
fn now_s() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}
