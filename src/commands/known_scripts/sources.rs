//! Finds a known script by its source or its digest, and remembers the sources that a client has
//! sent.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::known::{Arguments, SCRIPTS, Script};
use super::lua;
use super::reply::CallSite;
use crate::commands::reply::shape::ReplyShape;
use crate::request::syntax::CommandError;
use crate::request::{Command, Key};

/// Longer script sources aren't compared with the known scripts.
pub const MAX_SOURCE_BYTES: usize = 4 << 10;

/// The maximum number of sources that a connection remembers, in addition to those of the
/// libraries.
pub const MAX_LOADED_SOURCES: usize = 128;

/// One of the sources of a known script.
#[derive(Debug)]
pub struct KnownSource {
    script: &'static Script,
    /// The SHA-1 of the source, in hexadecimal digits. Clients name the script by it.
    pub digest: String,
    /// The lines of the source that call commands. Errors name them, as in Redis.
    call_lines: Vec<usize>,
}

/// The sources that the libraries send.
static LIBRARY_SOURCES: LazyLock<Vec<Arc<KnownSource>>> = LazyLock::new(|| {
    let source_of = |script: &'static Script| {
        let digest = script.digest.to_owned();
        let call_lines = script.call_lines.to_vec();
        Arc::new(KnownSource { script, digest, call_lines })
    };
    SCRIPTS.iter().map(source_of).collect()
});

pub fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Other sources of known scripts that a connection has sent, the newest first.
#[derive(Debug, Default)]
pub struct LoadedSources(VecDeque<Arc<KnownSource>>);

impl LoadedSources {
    pub fn find(&self, digest: &[u8]) -> Option<Arc<KnownSource>> {
        let has_digest =
            |source: &&Arc<KnownSource>| digest.eq_ignore_ascii_case(source.digest.as_bytes());
        LIBRARY_SOURCES.iter().chain(&self.0).find(has_digest).cloned()
    }

    /// Whether the connection has loaded a source that no library sends.
    pub fn has(&self, digest: &[u8]) -> bool {
        self.0.iter().any(|source| digest.eq_ignore_ascii_case(source.digest.as_bytes()))
    }

    /// Recognizes the source of a known script. From then on, the connection finds it by its
    /// digest.
    pub fn load(&mut self, source: &[u8]) -> Option<Arc<KnownSource>> {
        if source.len() > MAX_SOURCE_BYTES {
            return None;
        }

        let digest = sha1_hex(source);
        if let Some(source) = self.find(digest.as_bytes()) {
            return Some(source);
        }

        let lua::Normalized { tokens, call_lines } = lua::normalize(source);
        let token_digest = sha1_hex(&tokens);
        let script = SCRIPTS.iter().find(|script| script.token_digest == token_digest)?;

        let source = Arc::new(KnownSource { script, digest, call_lines });
        self.0.truncate(MAX_LOADED_SOURCES - 1);
        self.0.push_front(source.clone());
        Some(source)
    }
}

impl KnownSource {
    /// Whether the source has a call of the command with this name. Its translation may use another
    /// command with the same effect.
    pub fn calls(&self, command: &str) -> bool {
        self.script.calls.split(' ').any(|name| name == command)
    }

    /// Returns the commands that replace a call of the script, and the shape of its reply.
    pub fn translate(
        self: Arc<Self>,
        keys: Vec<Key>,
        values: Vec<Bytes>,
    ) -> Result<(Vec<Command>, ReplyShape), CommandError> {
        let Script { name, keys: least_keys, arguments, run, .. } = *self.script;
        if keys.len() < least_keys || values.len() < arguments {
            let least = format!("{least_keys} keys and {arguments} arguments");
            return Err(format!("ERR the script {name} takes at least {least}").into());
        }

        let (commands, reply) = run(&Arguments { keys, values })?;
        let count = commands.len();
        let shape = ReplyShape::Custom(Box::new(move |answers, out| {
            let answers: Vec<_> = answers.take(count).collect();
            if let Err((error, CallSite(_, i))) = reply.write(&answers, out) {
                let digest = &self.digest;
                let line = self.call_lines.get(i).unwrap_or(&1);
                out.error(&format!("{error} script: {digest}, on @user_script:{line}."));
            }
        }));
        Ok((commands, shape))
    }
}
