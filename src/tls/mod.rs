//! TLS: the certificate of a node, the checks of other certificates, and encryption.
//!
//! | file | what it does |
//! |---|---|
//! | `pem` | reads certificates and keys from files |
//! | `verify` | checks the certificate of a server, a node or a client, and explains refusals |
//! | `session` | encrypts and decrypts the bytes of one connection |
//! | `trust` | holds the CAs that a client trusts |
//! | `credentials` | turns the files of a node into settings for rustls |
//! | `ca` | issues certificates, for `cachecli cert` |
//! | this one | has the flags, and reads the files again when they change |
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/operate/tls.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/certificates.md"))]

mod ca;
mod credentials;
mod pem;
mod session;
#[cfg(test)]
mod tests;
mod trust;
mod verify;

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use std::{fmt, io, thread};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{ClientConfig, ServerConfig};

pub use ca::{Authority, Holder, Issued};
use credentials::{Credentials, Files};
pub use session::Session;
pub use trust::Trust;
pub(crate) use verify::ClientRefusal;
pub use verify::{NODE_MARK, explain};

/// The first byte of every TLS connection.
pub const FIRST_BYTE: u8 = 0x16;

/// The log warns daily once a certificate has at most this many days left.
pub const WARNING_DAYS: i64 = 30;

/// Time between two checks of the files.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

const DAY_S: i64 = 24 * 60 * 60;

/// A problem with a certificate or a key, as a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// The flags of `cached` for TLS.
#[derive(Debug, Clone, clap::Args)]
pub struct TlsFlags {
    /// The certificate of this node, as PEM.
    ///
    /// Any intermediate ones follow it in the file. With it, the client port accepts TLS.
    /// It is read again when it changes.
    #[arg(long, env = "CACHED_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    #[arg(required_if_eq("tls", "only"))]
    pub tls_cert: Option<PathBuf>,

    /// Its private key, as PEM without a passphrase.
    #[arg(long, env = "CACHED_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,

    /// The CA of the nodes' certificates, as PEM.
    ///
    /// The file may hold several CAs. Without it, the certificate serves only clients.
    #[arg(long, env = "CACHED_TLS_CA", value_name = "FILE", requires = "tls_cert")]
    pub tls_ca: Option<PathBuf>,

    /// Whether clients have to use TLS.
    #[arg(long, env = "CACHED_TLS", value_name = "MODE", default_value = "optional")]
    pub tls: TlsMode,
}

/// Whether connections have to use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Connections are accepted with TLS or without.
    Optional,
    /// A connection without TLS is refused.
    Only,
}

/// The current certificate of a node. Ask it for settings again for each connection.
pub struct Tls {
    flags: TlsFlags,
    /// The value of `--tls-client-ca`.
    client_ca: Option<PathBuf>,
    current: RwLock<Arc<Credentials>>,
    /// The reason why the files on the disk aren't loaded, if they differ from the current ones.
    files_problem: RwLock<Option<String>>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.flags).field(&self.client_ca).finish()
    }
}

impl Tls {
    /// Reads and checks the files. Returns `None` if the flags name no certificate.
    pub fn load(flags: TlsFlags) -> Result<Option<Arc<Self>>, TlsError> {
        Self::load_with_client_ca(flags, None)
    }

    /// Like [`Self::load`]. With a `client_ca`, clients need TLS and a certificate of that CA.
    pub(crate) fn load_with_client_ca(
        mut flags: TlsFlags,
        client_ca: Option<PathBuf>,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if client_ca.is_some() {
            flags.tls = TlsMode::Only;
        }
        if flags.tls_cert.is_none() && flags.tls == TlsMode::Optional {
            return Ok(None);
        }

        let files = Files::read(&flags, client_ca.as_deref())?;
        let current = RwLock::new(Arc::new(Credentials::new(files)?));
        Ok(Some(Arc::new(Self { flags, client_ca, current, files_problem: RwLock::default() })))
    }

    fn read_files(&self) -> Result<Files, TlsError> {
        Files::read(&self.flags, self.client_ca.as_deref())
    }

    fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Says what is wrong with the files, if the node keeps an older certificate in their place. Its
    /// next start would then fail, or serve a certificate that clients refuse.
    pub(crate) fn files_problem(&self) -> Option<String> {
        self.files_problem.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_files_problem(&self, problem: Option<String>) {
        *self.files_problem.write().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    /// Whether clients without TLS are refused.
    pub fn is_only(&self) -> bool {
        self.flags.tls == TlsMode::Only
    }

    /// Whether clients need a certificate. This never changes.
    pub(crate) fn demands_client_certificates(&self) -> bool {
        self.client_ca.is_some()
    }

    /// Checks the certificate of a client whose handshake is complete, if the node demands one. The
    /// handshake has only proved that the client owns the key.
    pub(crate) fn check_client(&self, session: &Session) -> Result<(), ClientRefusal> {
        match &self.current().client_verifier {
            Some(verifier) => verifier.check_client(session.peer_certificates(), UnixTime::now()),
            None => Ok(()),
        }
    }

    /// Whether the certificate is also for the links between nodes. This never changes.
    pub fn serves_nodes(&self) -> bool {
        self.flags.tls_ca.is_some()
    }

    /// Whole days until the certificate or a needed CA expires. Negative afterwards.
    pub fn days_left(&self) -> i64 {
        (self.current().usable_until_s() - now_s()).div_euclid(DAY_S)
    }

    /// The settings for accepting a client. They complete a handshake with any certificate of the
    /// client, and without one.
    pub fn accept_clients(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().accept_clients)
    }

    /// The settings for accepting another node, if the certificate serves nodes.
    pub fn accept_nodes(&self) -> Option<Arc<ServerConfig>> {
        Some(Arc::clone(&self.current().nodes.as_ref()?.accept))
    }

    /// The settings for connecting to another node, if the certificate serves nodes. The name is
    /// only there because rustls needs one: it is neither sent nor checked.
    pub fn dial_nodes(&self) -> Option<(Arc<ClientConfig>, ServerName<'static>)> {
        let name = std::net::Ipv4Addr::UNSPECIFIED.into();
        Some((Arc::clone(&self.current().nodes.as_ref()?.dial), name))
    }

    /// Starts a thread that loads changed files and warns of expiry, until this value is dropped.
    pub fn watch(self: &Arc<Self>) -> io::Result<()> {
        let weak = Arc::downgrade(self);
        let mut watch = Watch::default();
        let run = move || {
            while let Some(tls) = weak.upgrade() {
                let of_files = watch.reload(&tls);
                let of_expiry = watch.expiry(&tls);
                for warning in [of_files, of_expiry].into_iter().flatten() {
                    log::warn!("{warning}");
                }
                thread::sleep(WATCH_INTERVAL);
            }
        };

        thread::Builder::new().name("certificates".to_owned()).spawn(run).map(drop)
    }
}

/// The state of the thread that watches the files. Its methods return a warning if one is due.
#[derive(Default)]
struct Watch {
    /// The result of the last check. Comparing contents also notices a link that was replaced.
    seen: Option<Result<Files, TlsError>>,
    has_warned_of_files: bool,
    days_left: Option<i64>,
}

impl Watch {
    /// Adopts changed files if they are valid. Otherwise returns a warning, once for each change.
    fn reload(&mut self, tls: &Tls) -> Option<String> {
        let files = tls.read_files();
        // Files count only if two checks find them the same, because they may be half written.
        if self.seen.as_ref() != Some(&files) {
            self.seen = Some(files);
            self.has_warned_of_files = false;
            return None;
        }
        if files.as_ref() == Ok(&tls.current().files) {
            tls.set_files_problem(None);
            return None;
        }

        let problem = match files.and_then(Credentials::new) {
            Ok(new) if new.can_replace(&tls.current(), now_s()) => {
                *tls.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
                tls.set_files_problem(None);
                log::info!("loaded the new TLS certificate; days left: {}", tls.days_left());
                return None;
            }
            Ok(new) => {
                format!("the new one has expired or isn't valid yet ({})", new.first_to_expire)
            }
            Err(error) => error.0,
        };
        tls.set_files_problem(Some(problem.clone()));

        if self.has_warned_of_files {
            return None;
        }
        self.has_warned_of_files = true;
        Some(format!("keeping the old TLS certificate: {problem}"))
    }

    fn expiry(&mut self, tls: &Tls) -> Option<String> {
        let days = (tls.current().expires_at_s - now_s()).div_euclid(DAY_S);
        let is_new_day = self.days_left != Some(days);
        self.days_left = Some(days);
        if !is_new_day || days > WARNING_DAYS {
            return None;
        }

        let state = match days {
            ..0 => "has expired".to_owned(),
            0 | 1 => "expires within 48 hours".to_owned(),
            _ => format!("expires in {days} days"),
        };
        let names = &tls.current().first_to_expire;
        Some(format!("the TLS certificate ({names}) {state}: replace its file with a new one"))
    }
}

/// The cryptography for rustls. Its default, aws-lc, would add P-521, ECDSA with SHA-512 and larger
/// RSA keys, but has eight times as much source as ring.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is much quicker to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Seconds since 1970.
fn now_s() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}
