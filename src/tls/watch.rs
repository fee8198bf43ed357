//! Loads changed files, and warns of a certificate that expires.
//!
//! The node's own certificate and the clients' CA are loaded independently. Otherwise a fault in the
//! node's files would keep a withdrawn CA in force.
//!
//! New files are accepted only if a trial handshake succeeds, and if they break no rule that the old
//! files kept. A renewed chain may end with an expired cross-signature if the rest leads to the same CA
//! as before. The node then logs a warning until that signature is removed.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::pki_types::UnixTime;

use super::clients::ClientCa;
use super::credentials::{Credentials, Files};
use super::pem::PemFile;
use super::{DAY_S, Tls, TlsError, WARNING_DAYS, now_s};

/// What the node has made of some files, and uses until they change.
pub struct Loaded<T> {
    current: RwLock<Arc<T>>,
    /// The reason why the files on the disk aren't loaded, if they differ from the current ones.
    problem: RwLock<Option<String>>,
}

impl<T> Loaded<T> {
    pub fn new(first: T) -> Self {
        Self { current: RwLock::new(Arc::new(first)), problem: RwLock::default() }
    }

    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.read().clone()
    }
}

/// The checks of the files behind one [`Loaded`]. Comparing contents also notices a replaced link.
struct FileWatch<F> {
    /// What these files are, for the log.
    subject: &'static str,
    /// The result of the last check.
    seen: Option<Result<F, TlsError>>,
    has_warned: bool,
}

impl<F: PartialEq> FileWatch<F> {
    fn new(subject: &'static str) -> Self {
        Self { subject, seen: None, has_warned: false }
    }

    /// Adopts changed files if `build` accepts them. Otherwise returns a warning, once for each change.
    fn reload<T>(
        &mut self,
        loaded: &Loaded<T>,
        found: Result<F, TlsError>,
        files_of: impl FnOnce(&T) -> &F,
        build: impl FnOnce(F) -> Result<T, TlsError>,
    ) -> Option<String> {
        // Files count only if two checks find them the same, because they may be half written.
        if self.seen.as_ref() != Some(&found) {
            self.seen = Some(found);
            self.has_warned = false;
            return None;
        }
        if found.as_ref() == Ok(files_of(&loaded.current())) {
            *loaded.problem.write() = None;
            return None;
        }

        let problem = match found.and_then(build) {
            Ok(new) => {
                *loaded.current.write() = Arc::new(new);
                *loaded.problem.write() = None;
                log::info!("loaded the new {}", self.subject);
                return None;
            }
            Err(TlsError(problem)) => problem,
        };
        *loaded.problem.write() = Some(problem.clone());

        if self.has_warned {
            return None;
        }
        self.has_warned = true;
        Some(format!("keeping the old {}: {problem}", self.subject))
    }
}

/// The state of the thread that watches the files. Its methods return the warnings that are due.
pub struct Watch {
    own: FileWatch<Files>,
    client_ca: FileWatch<PemFile>,
    days_left: Option<i64>,
}

impl Watch {
    pub fn new() -> Self {
        Self {
            own: FileWatch::new("TLS certificate"),
            client_ca: FileWatch::new("CA for clients"),
            days_left: None,
        }
    }

    pub fn reload(&mut self, tls: &Tls) -> Vec<String> {
        let renew = |files| renew(tls, files);
        let of_own = self.own.reload(&tls.own, tls.read_files(), |own| &own.files, renew);
        let mut warnings = Vec::from_iter(of_own);

        if let (Some(path), Some(loaded)) = (&tls.other_files.client_ca, &tls.client_ca) {
            let found = PemFile::read(path);
            warnings.extend(self.client_ca.reload(loaded, found, |ca| &ca.file, usable_client_ca));
        }
        warnings
    }

    /// Warns once a day, if the certificate has few days left at this time, in seconds since 1970.
    pub fn expiry(&mut self, tls: &Tls, now_s: i64) -> Option<String> {
        let own = tls.own.current();
        let days = (own.expires_at_s - now_s).div_euclid(DAY_S);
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
        let names = &own.first_to_expire;
        Some(format!("the TLS certificate ({names}) {state}: replace its file with a new one"))
    }
}

/// Makes the credentials of changed files, if clients can go on connecting with them.
fn renew(tls: &Tls, files: Files) -> Result<Credentials, TlsError> {
    let new = Credentials::new(files, tls.demands_client_certificates())?;
    let old = tls.own.current();
    if !new.can_replace(&old, now_s()) {
        let names = &new.first_to_expire;
        return Err(TlsError(format!("the new one has expired or isn't valid yet ({names})")));
    }

    new.check_chain_is_kept(&old)?;
    new.check_usable()?;
    new.check_no_new_flaw(&old)?;
    Ok(new)
}

fn usable_client_ca(file: PemFile) -> Result<ClientCa, TlsError> {
    let new = ClientCa::new(file)?;
    new.check_usable(UnixTime::now())?;
    Ok(new)
}
