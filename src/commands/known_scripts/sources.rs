//! Finds a known script by its text or its digest, and remembers the texts that a client has sent.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::known::{Arguments, SCRIPTS, Script};
use super::lua;
use super::reply::Call;
use crate::commands::reply::shape::ReplyShape;
use crate::request::syntax::CommandError;
use crate::request::{Command, Key};

/// Longer texts aren't compared with the known scripts.
pub const MAX_SOURCE_BYTES: usize = 4 << 10;

/// The maximum number of texts that a connection remembers, in addition to those of the libraries.
pub const MAX_LOADED_SOURCES: usize = 128;

/// One of the texts of a known script.
#[derive(Debug)]
pub struct Text {
    script: &'static Script,
    /// The SHA-1 of the text, in hexadecimal digits. Clients name the script by it.
    pub digest: String,
    /// The lines of the text that call commands. Errors name them, as in Redis.
    call_lines: Vec<usize>,
}

/// The texts that the libraries send.
static LIBRARY_TEXTS: LazyLock<Vec<Arc<Text>>> = LazyLock::new(|| {
    let text_of = |script: &'static Script| {
        let (digest, call_lines) = (script.digest.to_owned(), script.call_lines.to_vec());
        Arc::new(Text { script, digest, call_lines })
    };
    SCRIPTS.iter().map(text_of).collect()
});

pub fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Other texts of known scripts that a connection has sent, the newest first.
#[derive(Debug, Default)]
pub struct LoadedSources(VecDeque<Arc<Text>>);

impl LoadedSources {
    pub fn find(&self, digest: &[u8]) -> Option<Arc<Text>> {
        let has_digest = |text: &&Arc<Text>| digest.eq_ignore_ascii_case(text.digest.as_bytes());
        LIBRARY_TEXTS.iter().chain(&self.0).find(has_digest).cloned()
    }

    /// Whether the connection has loaded a text that no library sends.
    pub fn has(&self, digest: &[u8]) -> bool {
        self.0.iter().any(|text| digest.eq_ignore_ascii_case(text.digest.as_bytes()))
    }

    /// Recognizes the text of a known script. From then on, the connection finds it by its digest.
    pub fn load(&mut self, text: &[u8]) -> Option<Arc<Text>> {
        if text.len() > MAX_SOURCE_BYTES {
            return None;
        }
        let digest = sha1_hex(text);
        if let Some(text) = self.find(digest.as_bytes()) {
            return Some(text);
        }
        let lua::Normalized { tokens, call_lines } = lua::normalize(text);
        let token_digest = sha1_hex(&tokens);
        let script = SCRIPTS.iter().find(|script| script.token_digest == token_digest)?;
        let text = Arc::new(Text { script, digest, call_lines });
        self.0.truncate(MAX_LOADED_SOURCES - 1);
        self.0.push_front(text.clone());
        Some(text)
    }
}

impl Text {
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
            if let Err((error, Call(_, i))) = reply.write(&answers, out) {
                let (digest, line) = (&self.digest, self.call_lines.get(i).unwrap_or(&1));
                out.error(&format!("{error} script: {digest}, on @user_script:{line}."));
            }
        }));
        Ok((commands, shape))
    }
}
