//! Asks the address of a followed source how far its replication stream has advanced.
//!
//! An open connection stays with its server when the address moves to another, as in a failover behind
//! a DNS name or a proxy. The old master may keep running, and then looks like a quiet source. Only a
//! new connection shows where the clients write now.

use std::time::{Duration, Instant};

use super::link::{Link, Reply};
use super::position::Place;
use super::server::{Info, SHORT_PATIENCE, Server};

/// A connection is replaced at this age, so that a move is noticed long before the cut-over.
const MAX_AGE: Duration = Duration::from_secs(5);

/// What the source answers to INFO.
pub enum Answer {
    Info(Info),
    Refused,
    Silence,
}

impl Answer {
    /// The offset of the source's latest write.
    pub fn offset(&self) -> Option<u64> {
        let Self::Info(info) = self else { return None };
        info.number("master_repl_offset")
    }

    /// Whether the server has another replication stream than the one with this place.
    pub fn has_other_stream(&self, place: &Place) -> bool {
        let Self::Info(info) = self else { return false };
        !["", &place.id].contains(&info.text("master_replid"))
    }
}

pub struct Observer {
    /// Whether the source has named its replication stream when it was examined.
    pub names_stream: bool,
    link: Option<Link>,
    connected_at: Instant,
}

impl Observer {
    /// Begins with the source's first reply to INFO, if it gave one.
    pub fn new(info: Option<&Info>) -> Self {
        let names_stream = info.is_some_and(|info| !info.text("master_replid").is_empty());
        Self { names_stream, link: None, connected_at: Instant::now() }
    }

    pub fn disconnect(&mut self) {
        self.link = None;
    }

    /// Like [`Self::ask`], on a new connection if the answer can show a move.
    pub fn ask_anew(&mut self, server: &Server) -> Answer {
        if self.names_stream {
            self.disconnect();
        }
        self.ask_on_link(server)
    }

    pub fn ask(&mut self, server: &Server) -> Answer {
        if self.connected_at.elapsed() >= MAX_AGE {
            return self.ask_anew(server);
        }
        self.ask_on_link(server)
    }

    fn ask_on_link(&mut self, server: &Server) -> Answer {
        if self.link.is_none() {
            self.link = server.connect(SHORT_PATIENCE).ok();
            self.connected_at = Instant::now();
        }

        // A link that fails isn't put back, so the next call connects again.
        let Some(mut link) = self.link.take() else { return Answer::Silence };
        let Ok(reply) = link.ask(&[b"INFO", b"replication"]) else { return Answer::Silence };
        self.link = Some(link);

        match reply {
            // The server can't answer now, because a script runs.
            Reply::Error(text) if text.starts_with("BUSY") => Answer::Silence,
            _ => Info::of(&reply).map_or(Answer::Refused, Answer::Info),
        }
    }
}
