//! The flags of a node for TLS, and the certificate that it uses.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{ClientConfig, ServerConfig};

use super::clients::{ClientCa, ClientRefusal, IrregularCa};
use super::credentials::{Credentials, Files};
use super::pem::PemFile;
use super::watch::{Loaded, Watch};
use super::{DAY_S, Session, TlsError, now_s};

/// The log warns daily, and the status has a notice, once a certificate has at most this many days left.
pub const WARNING_DAYS: i64 = 30;

/// Time between two checks of the files.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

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

impl TlsFlags {
    fn read_files(&self, intermediates: Option<&Path>) -> Result<Files, TlsError> {
        let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) else {
            return Err(TlsError("TLS needs both --tls-cert and --tls-key".to_owned()));
        };

        let mut files = Files::read_pair(certificate, key)?;
        files.ca = self.tls_ca.as_deref().map(PemFile::read).transpose()?;
        // Most chains need no such file, so it may be missing.
        files.intermediates = intermediates.and_then(|path| PemFile::read(path).ok());
        Ok(files)
    }
}

/// Whether connections have to use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TlsMode {
    /// Connections are accepted with TLS or without.
    Optional,
    /// A connection without TLS is refused.
    Only,
}

/// The files of a node for which [`TlsFlags`] has no field.
#[derive(Debug, Clone, Default)]
pub(crate) struct OtherFiles {
    /// The value of `--tls-client-ca`. With it, clients need TLS and a certificate of that CA.
    pub client_ca: Option<PathBuf>,
    /// The `tls-ca-cert-file` of Redis, from which the node completes its chain.
    pub intermediates: Option<PathBuf>,
}

/// The time that the certificate of a node has left, or a CA that it needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remaining {
    /// Seconds until it expires. Negative afterwards.
    pub left_s: i64,
    /// Seconds from the beginning of its validity to the end.
    pub lifetime_s: i64,
}

/// The current certificate of a node. Ask it for settings again for each connection.
pub struct Tls {
    pub(super) flags: TlsFlags,
    pub(super) other_files: OtherFiles,
    pub(super) own: Loaded<Credentials>,
    pub(super) client_ca: Option<Loaded<ClientCa>>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.flags).field(&self.other_files).finish()
    }
}

impl Tls {
    /// Reads and checks the files. Returns `None` if the flags name no certificate.
    pub fn load(flags: TlsFlags) -> Result<Option<Arc<Self>>, TlsError> {
        Self::load_with(flags, OtherFiles::default())
    }

    /// Like [`Self::load`], with further files.
    pub(crate) fn load_with(
        mut flags: TlsFlags,
        other_files: OtherFiles,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if other_files.client_ca.is_some() {
            flags.tls = TlsMode::Only;
        }
        if flags.tls_cert.is_none() && flags.tls == TlsMode::Optional {
            return Ok(None);
        }

        let files = flags.read_files(other_files.intermediates.as_deref())?;
        let own = Credentials::new(files, other_files.client_ca.is_some())?;
        let client_ca = other_files.client_ca.as_deref().map(PemFile::read).transpose()?;
        let client_ca = client_ca.map(ClientCa::new).transpose()?;

        // A node that no client can reach still votes, so these problems don't stop its start.
        let of_clients = client_ca.as_ref().and_then(|ca| ca.check_usable(UnixTime::now()).err());
        for problem in own.check_usable().err().into_iter().chain(of_clients) {
            log::warn!("clients may be unable to connect: {problem}");
        }

        let own = Loaded::new(own);
        let client_ca = client_ca.map(Loaded::new);
        Ok(Some(Arc::new(Self { flags, other_files, own, client_ca })))
    }

    pub(super) fn read_files(&self) -> Result<Files, TlsError> {
        self.flags.read_files(self.other_files.intermediates.as_deref())
    }

    pub(super) fn current(&self) -> Arc<Credentials> {
        self.own.current()
    }

    /// Says what is wrong with the files, if the node keeps older ones in their place. Its next start
    /// would then fail, or lock clients out.
    pub(crate) fn files_problem(&self) -> Option<String> {
        self.own.problem().or_else(|| self.client_ca.as_ref()?.problem())
    }

    /// The names of a CA in the file of `--tls-client-ca` that has expired, if there is one.
    pub(crate) fn expired_client_ca(&self) -> Option<String> {
        self.client_ca.as_ref()?.current().expired_ca(now_s()).map(str::to_owned)
    }

    /// The CAs in the file of `--tls-client-ca` whose clients Redis would refuse.
    pub(crate) fn irregular_client_cas(&self) -> Vec<IrregularCa> {
        self.client_ca.as_ref().map(|ca| ca.current().irregular.clone()).unwrap_or_default()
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
        match &self.client_ca {
            Some(ca) => ca.current().check(session.peer_certificates(), UnixTime::now()),
            None => Ok(()),
        }
    }

    /// Whether the certificate is also for the links between nodes. This never changes.
    pub fn serves_nodes(&self) -> bool {
        self.flags.tls_ca.is_some()
    }

    /// Whole days until the certificate or a needed CA expires. Negative afterwards.
    pub fn days_left(&self) -> i64 {
        self.remaining().left_s.div_euclid(DAY_S)
    }

    pub(crate) fn remaining(&self) -> Remaining {
        let own = self.current();
        Remaining { left_s: own.usable_until_s() - now_s(), lifetime_s: own.lifetime_s() }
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
        let mut watch = Watch::new();
        let run = move || {
            while let Some(tls) = weak.upgrade() {
                let of_files = watch.reload(&tls);
                let of_expiry = watch.expiry(&tls, now_s());
                for warning in of_files.into_iter().chain(of_expiry) {
                    log::warn!("{warning}");
                }
                thread::sleep(WATCH_INTERVAL);
            }
        };

        thread::Builder::new().name("certificates".to_owned()).spawn(run).map(drop)
    }
}
