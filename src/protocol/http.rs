//! The codec of HTTP/1.1 and HTTP/1.0.
//!
//! | module | what it does |
//! |---|---|
//! | `head` | reads the head of a request, and refuses what is ambiguous |
//! | `body` | collects the body, by its length or in chunks |
//! | `query` | decodes paths and parameters |
//! | `conditions` | reads `If-Match` and `If-None-Match` |
//! | `routes` | finds the request that a method and a path stand for |
//! | `access` | checks the credentials, and the host name that a browser has used |
//! | `reply` | turns the reply of the node into a response |
//! | `response` | writes a response |
//! | `json` | reads and writes JSON |
//! | `page` | puts the page at `/ui` together |
//!
//! A proxy and the node must never disagree about where a request ends. So the node answers with 400 and
//! closes the connection if a request
//!
//! - has both `Content-Length` and `Transfer-Encoding`, or two different lengths,
//! - has white space before the colon of a header, or a header that continues on the next line,
//! - has no `Host` (unless it is HTTP/1.0), two, or one that isn't `HOST` or `HOST:PORT`,
//! - has invalid chunks.
//!
//! It also closes the connection after 414, 417, 431 and 505, after 501 for a `Transfer-Encoding`, after 403
//! for a browser, and after 413 for a body that is too large as a whole. If the head alone shows another
//! error, such as an unknown path, it closes the connection only if the body is over 16 KiB or waits for
//! `100 Continue`.
//!
//! The rest of this text is the reference for users, `src/docs/reference/http.md`.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/http.md"))]

mod access;
mod body;
mod conditions;
mod head;
mod json;
mod page;
mod query;
mod reply;
mod response;
mod routes;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Buf, Bytes, BytesMut};

pub use access::HttpSettings;
pub use json::result as result_json;

use super::calls::CallCodec;
use super::node_context::{CommandEvent, NodeContext};
use super::{Codec, Decoded, Limits, MAX_REQUEST_LINE_BYTES, ProtocolError};
use crate::acl::{Calls, Login};
use crate::request::{Reply, Request};
use body::Body;
use head::{Framing, Head, end_of_head};
use reply::ReplyFormat;
use response::{ConnectionHeader, Response, ResponseOptions};
use routes::{HttpAction, Route};

/// The largest head of a request.
const MAX_HEAD_BYTES: usize = 16 << 10;

/// The largest number of headers.
const MAX_HEADERS: usize = 64;

/// The largest body for routes that store nothing, and for requests that are refused.
const MAX_SMALL_BODY_BYTES: usize = 16 << 10;

/// The response to a first request line that is too long.
pub(super) fn line_too_long(node: &dyn NodeContext) -> Bytes {
    Response::line_too_long().to_bytes(ResponseOptions::CLOSE, node.wall_time_s())
}

/// The response to the preface of HTTP/2.
pub(super) fn unknown_version(node: &dyn NodeContext) -> Bytes {
    Response::unknown_version().to_bytes(ResponseOptions::CLOSE, node.wall_time_s())
}

/// The response to a client that isn't served at all.
pub fn refusal(status: u16, why: &str) -> Bytes {
    Response::error(status, why).to_bytes(ResponseOptions::CLOSE, None)
}

const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

const INDEX: &str = "\
raftcache, a replicated in-memory cache

PUT    /v1/keys/{k}   store the body; ?ttl=10s ?nx ?xx ?version=7
GET    /v1/keys/{k}   the value; ?consistency=stale
DELETE /v1/keys/{k}   delete the key; ?version=7

GET    /v1/commands   the commands for the next route
POST   /v1/commands/{name}/{arg}/...

POST   /key           store all pairs of {\"k\":\"v\", ...}
GET    /key/{k}       {\"k\":\"v\"}
DELETE /key/{k}       delete the key
POST   /join          add the node {\"addr\":\"host:port\",\"id\":\"name\"}
POST   /leave         remove the node {\"id\":\"name\"}

POST   /api/v1/key/{k}/{v}
GET    /api/v1/key/{k}
DELETE /api/v1/key/{k}
POST   /api/v1/node   add the node {\"addr\":\"host:port\",\"node_id\":\"name\"}
DELETE /api/v1/node/{id}

GET    /ui            a page for browsers
GET    /status        the state of the node and its cluster
GET    /shards        the shards and their slots
GET    /metrics       metrics for Prometheus
GET    /slowlog       the latest slow requests
GET    /health        whether the process is alive
GET    /ready         whether the node serves requests
";

/// A request whose head is decoded and whose body is incomplete. Head and body are still in the
/// input.
#[derive(Debug)]
struct PartialRequest {
    /// What to do with the body, or the response if that is already known.
    route: Result<Route, Response>,
    options: ResponseOptions,
    body: Body,
    /// Whether the client waits for `100 Continue` before it sends the body.
    awaits_continue: bool,
}

/// The node's side of an HTTP connection.
#[derive(Default)]
pub struct HttpCodec {
    limits: Limits,
    settings: Arc<HttpSettings>,
    /// Whether the client has connected over loopback.
    is_loopback: bool,
    /// The error for all requests but probes, if the node doesn't serve this client.
    refusal: Option<String>,
    /// Whether the last request needs no login.
    is_public: bool,
    /// How to write the responses that are still missing, the oldest first.
    reply_formats: VecDeque<(ReplyFormat, ResponseOptions)>,
    /// Number of input bytes that are known not to contain the end of the head.
    scanned_bytes: usize,
    partial: Option<PartialRequest>,
    caller: CallCodec,
    /// How to write the response to the command whose authorisation is pending.
    awaiting_authorization: Option<ResponseOptions>,
    /// Whether the last decoded request ends the connection.
    is_closing: bool,
}

impl HttpCodec {
    /// Creates a codec with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { limits, caller: CallCodec::new(limits, 0, 0), ..Self::default() }
    }

    /// Creates a codec for a client of a node.
    pub fn of_client(limits: Limits, settings: Arc<HttpSettings>, is_loopback: bool) -> Self {
        Self { settings, is_loopback, ..Self::new(limits) }
    }

    pub(crate) fn with_caller(self, caller: CallCodec) -> Self {
        Self { caller, ..self }
    }

    /// Makes the codec serve only probes. Any other request gets this error, and ends the connection.
    pub(crate) fn only_for_probes(self, refusal: String) -> Self {
        Self { refusal: Some(refusal), ..self }
    }

    /// Decodes the head at the front of `input`. Returns `None` while it is incomplete, or while
    /// its credentials are checked.
    fn decode_head(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<PartialRequest>, Response> {
        skip_empty_lines(input);
        let Some(end) = end_of_head(input, &mut self.scanned_bytes)? else { return Ok(None) };
        Head::parse(&input[..end], |head| self.accept_head(&head, end, node))
    }

    /// Checks the client's access, and finds the route. Returns `None` while the credentials are
    /// checked. An error ends the connection.
    fn accept_head(
        &mut self,
        head: &Head,
        head_bytes: usize,
        node: &mut dyn NodeContext,
    ) -> Result<Option<PartialRequest>, Response> {
        if let Some(why) = &self.refusal
            && !self.settings.is_open_probe(head)
        {
            return Err(Response::error(403, why));
        }

        let host = head.host()?;
        // A page can also reach a node at its outer address, or through a container's published port.
        let requires_login = node.view().users.user_of(Login::ANONYMOUS).is_err();
        if self.is_loopback || !requires_login {
            self.settings.check_host(head, host)?;
        }

        self.is_public = self.settings.is_public(head);
        let login = if self.is_public { Poll::Ready(Ok(())) } else { access::log_in(head, node) };
        let Poll::Ready(login) = login else { return Ok(None) };

        // A failed login takes the place of the route, so that the connection can continue.
        let route = match login {
            Ok(()) => Route::find(head, &self.limits),
            Err(why) => {
                let error = why.kind().with_word(&why.to_string());
                node.count_command("", CommandEvent::Rejected(error.as_bytes()));
                Err(access::refusal(head, why.kind(), &why.to_string()))
            }
        };
        PartialRequest::new(head, head_bytes, route, &self.limits).map(Some)
    }

    fn finish(
        &mut self,
        partial: PartialRequest,
        body: Bytes,
        node: &mut dyn NodeContext,
    ) -> Option<Decoded> {
        let PartialRequest { route, options, .. } = partial;
        let response = match route.and_then(|route| route.action(body, &self.limits)) {
            Ok(HttpAction::Request(request, format)) => {
                self.is_closing = options.connection == ConnectionHeader::Close;
                self.reply_formats.push_back((format, options));
                return Some(Decoded::Request(request));
            }
            Ok(HttpAction::Call(call)) => match self.caller.begin(&call) {
                Ok(()) => return self.plan_call(options, node),
                Err(why) => Response::error(400, &why),
            },
            Err(response) => response,
        };
        Some(self.answer(&response, options, node))
    }

    fn plan_call(
        &mut self,
        options: ResponseOptions,
        node: &mut dyn NodeContext,
    ) -> Option<Decoded> {
        // The options stay here for the next attempt, if the authorisation is pending.
        self.awaiting_authorization = Some(options);
        let decoded = self.caller.plan(node, |reply, node| {
            let response = ReplyFormat::Call.response(reply, &self.limits, node);
            response.to_bytes(options, node.wall_time_s())
        })?;
        self.awaiting_authorization = None;

        self.is_closing = options.connection == ConnectionHeader::Close;
        if let Decoded::Request(_) = decoded {
            self.reply_formats.push_back((ReplyFormat::Call, options));
        }
        Some(decoded)
    }

    fn answer(
        &mut self,
        response: &Response,
        options: ResponseOptions,
        node: &dyn NodeContext,
    ) -> Decoded {
        self.is_closing = options.connection == ConnectionHeader::Close;
        Decoded::EncodedReply(response.to_bytes(options, node.wall_time_s()))
    }
}

impl Codec for HttpCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        if let Some(options) = self.awaiting_authorization {
            return Ok(self.plan_call(options, node));
        }

        let mut partial = match self.partial.take() {
            Some(partial) => partial,
            None => match self.decode_head(input, node) {
                Ok(Some(partial)) => partial,
                Ok(None) => return Ok(None),
                Err(response) => {
                    return Ok(Some(self.answer(&response, ResponseOptions::CLOSE, node)));
                }
            },
        };

        if partial.awaits_continue {
            partial.awaits_continue = false;
            self.partial = Some(partial);
            return Ok(Some(Decoded::EncodedReply(Bytes::from_static(CONTINUE))));
        }

        match partial.body.take(input) {
            Ok(Some(body)) => Ok(self.finish(partial, body, node)),
            Ok(None) => {
                self.partial = Some(partial);
                Ok(None)
            }
            Err(response) => {
                let (response, options) = partial.into_closing_response(response);
                Ok(Some(self.answer(&response, options, node)))
            }
        }
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        let (format, options) =
            self.reply_formats.pop_front().expect("each reply belongs to a decoded request");
        // If this reply is to the read that precedes a conditional write, the write follows now.
        if let Some((write, format)) = format.next_write(reply) {
            self.reply_formats.push_front((format, options));
            return Some(write);
        }

        let reply = if format == ReplyFormat::Call {
            match self.caller.finish(reply, node) {
                Ok(reply) => reply,
                // A command such as KEYS takes several requests.
                Err(next) => {
                    self.reply_formats.push_front((format, options));
                    return Some(next);
                }
            }
        } else {
            Cow::Borrowed(reply)
        };

        let response = format.response(&reply, &self.limits, node);
        response.encode(options, node.wall_time_s(), output);
        None
    }

    fn is_in_transaction(&self) -> bool {
        matches!(self.reply_formats.back(), Some((ReplyFormat::WriteIf(..), _)))
    }

    fn awaits_reply(&self) -> bool {
        self.is_in_transaction() || self.caller.awaits_reply()
    }

    fn oldest_request(&self) -> Box<[u8]> {
        self.caller.oldest_command()
    }

    fn buffered_bytes(&self) -> usize {
        match self.reply_formats.back() {
            Some((ReplyFormat::WriteIf(_, write), _)) => write.size_bytes(),
            _ => self.caller.buffered_bytes(),
        }
    }

    fn calls(&self) -> Calls {
        match self.reply_formats.back() {
            Some((ReplyFormat::Call, _)) => self.caller.calls(),
            _ if self.is_public => Calls::Exempt,
            _ => Calls::Implied,
        }
    }

    fn ends_connection(&self) -> bool {
        self.is_closing || self.caller.ends_connection()
    }
}

impl PartialRequest {
    /// Creates a request from its head, which takes `head_bytes` of the input.
    fn new(
        head: &Head,
        head_bytes: usize,
        route: Result<Route, Response>,
        limits: &Limits,
    ) -> Result<Self, Response> {
        head.check_origin()?;
        let framing = head.framing()?;
        let expects_continue = head.expects_continue()?;

        // The length of a chunked body is still unknown. It counts as 0 here, and `Body` enforces the limit.
        let limit = route.as_ref().map_or(MAX_SMALL_BODY_BYTES, |route| route.body_limit(limits));
        let (length, body) = match framing {
            Framing::Chunked => (0, Body::chunked(head_bytes, limit)),
            Framing::Length(length) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                (length, Body::with_length(head_bytes, length))
            }
        };
        let awaits_continue = expects_continue && framing != Framing::Length(0);
        let partial = Self { route, options: head.response_options(), body, awaits_continue };

        // A client that waits for `100 Continue` and gets an error can send the body or not. The
        // codec can't tell whether the next bytes are that body or a request, so it closes the
        // connection.
        if length > limit || (awaits_continue && partial.route.is_err()) {
            // The route's own error takes precedence over "too large". With an empty body, the request
            // is complete, and so is answered at once.
            let (response, options) = partial.into_closing_response(Response::too_large(limit));
            let body = Body::with_length(head_bytes, 0);
            return Ok(Self { route: Err(response), options, body, awaits_continue: false });
        }
        Ok(partial)
    }

    /// The response if the body can't be read: that of the route if it is known, else `response`.
    fn into_closing_response(self, response: Response) -> (Response, ResponseOptions) {
        let response = self.route.err().unwrap_or(response);
        (response, ResponseOptions { connection: ConnectionHeader::Close, ..self.options })
    }
}

/// Skips empty lines, which some clients send between requests.
fn skip_empty_lines(input: &mut BytesMut) {
    loop {
        match &input[..] {
            [b'\n', ..] => input.advance(1),
            [b'\r', b'\n', ..] => input.advance(2),
            _ => return,
        }
    }
}
