//! RESP, the protocol of Redis: the server's side of one connection.
//!
//! The codec is a parser, which finds the arguments of each command, and a session of `commands`,
//! which does everything else. `replica/router/requests/backpressure.rs` and
//! `server/frontend/pipeline/replies.rs` decide how much of a pipeline runs at a time.
//!
//! The rest of this page is the reference for users.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/use/connect.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/use/errors.md"))]
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/redis-protocol.md"))]

mod parse;
#[cfg(test)]
mod tests;

use bytes::BytesMut;

use super::node_context::NodeContext;
use super::{Codec, Decoded, Limits, ProtocolError};
use crate::acl::{Calls, User};
use crate::commands::reply::writer::{Dialect, ReplyWriter};
use crate::commands::{CommandSession, table};
use crate::request::shards::Slots;
use crate::request::{Category, Declaration, Expected, Reply, Request};
use crate::types::Flags;
pub use crate::types::hidden::scripts::REDIS_VERSION;
pub(super) use parse::check_limits;
pub(crate) use parse::split_args;
use parse::{Parser, peek_commands};

/// A longer beginning of a command is taken for that of a write.
const LONGEST_UNFINISHED_READ_BYTES: usize = 1 << 10;

/// Finds the declaration of a command, or of a subcommand such as `client|id`.
pub fn find_declaration(name: &[u8]) -> Option<&'static Declaration> {
    table::find(name).map(|spec| &spec.facts.declaration)
}

/// Whether a client may send a command before it has logged in, as it sends AUTH and HELLO.
pub(crate) fn needs_no_login(name: &str) -> bool {
    table::find(name.as_bytes()).is_some_and(|spec| spec.has(Flags::NO_LOGIN))
}

/// Whether a command only reads keys, and never blocks.
fn is_plain_read(name: &[u8]) -> bool {
    let is_plain =
        |command: &Declaration| command.is_in(Category::Read) && !command.is_in(Category::Blocking);
    find_declaration(name).is_some_and(is_plain)
}

/// The server's side of a RESP connection.
pub struct RespCodec {
    parser: Parser,
    session: CommandSession,
}

impl RespCodec {
    /// Returns a codec for the connection with the number `id`. `seed` determines its random
    /// choices.
    pub fn new(limits: Limits, id: u64, seed: u64) -> Self {
        Self { parser: Parser::default(), session: CommandSession::new(limits, id, seed) }
    }

    /// Sets the port to which the client has connected.
    pub(crate) fn at_port(mut self, port: crate::commands::state::Port) -> Self {
        self.session.state.port = port;
        self
    }
}

impl Codec for RespCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        let command = match self.session.take_held() {
            None => self.parser.next(input, self.session.limits())?,
            held => held,
        };
        let Some(command) = command else {
            // A client without a login must not make the parser reserve memory.
            if self.parser.has_long_list() && node.has_login() {
                self.parser.pack(input, self.session.limits());
            }
            return Ok(None);
        };

        // An empty line and `*0` have no arguments.
        if command.args.len() == 0 {
            return Ok(Some(Decoded::NoReply));
        }
        Ok(self.session.begin(command, node).map(Decoded::from))
    }

    fn has_long_list(&self) -> bool {
        self.parser.has_long_list()
    }

    fn announced_bytes(&self) -> usize {
        self.parser.announced_bytes
    }

    fn peek_keys<'a>(&self, input: &'a [u8]) -> Expected<'a> {
        let names = peek_commands(input).map_while(|command| command.second);
        Expected::new(names.map(|name| (self.session.state.settings.db, name)))
    }

    fn measure_plain_reads(&self, input: &[u8]) -> Option<usize> {
        let mut last_name = None;
        let mut rest = input;
        for command in peek_commands(input) {
            // Most pipelines repeat one command, which needs only one search.
            if last_name != Some(command.name) && !is_plain_read(command.name) {
                return None;
            }
            last_name = Some(command.name);
            rest = command.rest;
        }

        // What is left may also be an inline command, or an array with a huge argument.
        let is_incomplete = rest.starts_with(b"*") && rest.len() < LONGEST_UNFINISHED_READ_BYTES;
        (rest.is_empty() || is_incomplete).then_some(input.len() - rest.len())
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        self.session.finish(reply, output, node)
    }

    fn encode_around(&mut self, length: usize, output: &mut BytesMut) -> Option<usize> {
        self.session.finish_around(length, output)
    }

    fn calls(&self) -> Calls {
        self.session.calls()
    }

    fn is_in_transaction(&self) -> bool {
        self.session.holds_transaction()
    }

    fn follows_readonly(&self) -> bool {
        self.session.state.settings.is_readonly && self.session.state.knows_slots()
    }

    fn no_touch(&self) -> bool {
        self.session.state.settings.no_touch
    }

    fn awaits_reply(&self) -> bool {
        self.session.awaits_reply()
    }

    fn pushes_resp3(&self) -> Option<bool> {
        Some(self.session.dialect_of_pushes() == Dialect::Resp3)
    }

    fn leave_slots(&mut self, slots: &Slots, node: &mut dyn NodeContext) -> Option<Request> {
        self.session.leave_slots(slots, node)
    }

    fn may_listen(&self, user: Option<&User>) -> bool {
        self.session.may_listen(user)
    }

    fn oldest_request(&self) -> Box<[u8]> {
        self.session.oldest_command()
    }

    fn buffered_bytes(&self) -> usize {
        self.parser.packed_bytes() + self.session.buffered_bytes()
    }

    fn ends_connection(&self) -> bool {
        self.session.state.is_closing
    }

    fn farewell(&mut self, error: &ProtocolError, output: &mut BytesMut) {
        let text = format!("ERR Protocol error: {error}");
        ReplyWriter { bytes: output, dialect: Dialect::Resp2 }.error(&text);
    }
}
