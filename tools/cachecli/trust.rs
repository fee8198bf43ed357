//! Finds the CAs to trust, and the certificate to show, in flags and variables.

use std::path::PathBuf;

use raftcache::client::Trust;
use raftcache::util::command_line::variable;

use crate::args::Options;
use crate::commands::Failure;

/// Returns `None` if no option asks for TLS.
pub fn load(options: &Options) -> Result<Option<Trust>, Failure> {
    let own = match (&options.tls_cert, &options.tls_key) {
        (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
        (None, None) => None,
        _ => {
            let reason = "a client certificate needs both --tls-cert and --tls-key";
            return Err(Failure::Usage(reason.to_owned()));
        }
    };
    let own = own.or_else(certificate_of_node);

    let trust = match &options.tls_ca {
        Some(file) => Trust::authority(file)?,
        None if options.tls || own.is_some() => Trust::system()?,
        None => return Ok(None),
    };
    match own {
        Some((certificate, key)) => Ok(Some(trust.with_certificate(certificate, key)?)),
        None => Ok(Some(trust)),
    }
}

/// The certificate and the key in the variables of a node, if that node demands one. The backup
/// timer runs with these variables, so it keeps working if nodes and clients share a CA.
fn certificate_of_node() -> Option<(PathBuf, PathBuf)> {
    variable("CACHED_TLS_CLIENT_CA")?;
    Some((variable("CACHED_TLS_CERT")?.into(), variable("CACHED_TLS_KEY")?.into()))
}
