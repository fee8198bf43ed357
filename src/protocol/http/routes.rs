//! Finds the request that a method and a path stand for.
//!
//! A [`Route`] is found from the head alone, because it decides how large the body can be. A request
//! without a route gets its response once its body has arrived, so that the connection can
//! continue. If that body is large, the response is sent at once and the connection is closed.
//!
//! The body of a write is the whole value. So a request with `Content-Range` gets 400, and one with
//! `Content-Encoding` gets 415.

use std::borrow::Cow;

use bytes::Bytes;

use super::conditions::{self, Conditions, Precondition, at_most_one};
use super::head::Head;
use super::json;
use super::page::PAGE;
use super::query::{Parameters, percent_decoded, percent_decoded_text};
use super::reply::ReplyFormat;
use super::response::{Response, bad_request};
use super::{INDEX, MAX_SMALL_BODY_BYTES};
use crate::protocol::calls::{Effect, Standalone};
use crate::protocol::resp::find_declaration;
use crate::protocol::{HTTP_METHODS, Limits, ProtocolError};
use crate::request::shards::Order;
use crate::request::{Batch, Command, Condition, Consistency, Expiry, Key, Request};

/// The format of a value, which depends on the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    /// JSON, at `/key/{k}`.
    Json,
    /// The value and a line feed, at `/api/v1/key/{k}`.
    Line,
    /// The plain value, at `/v1/keys/{k}`.
    Raw,
}

/// What to do once the body has arrived.
#[derive(Debug)]
pub(super) enum Route {
    /// Execute this request. The body is ignored.
    Request(Request, ReplyFormat),
    /// Store all pairs in the body.
    SetAll,
    /// Store the body as a value.
    Put { key: Key, expiry: Expiry, condition: Precondition },
    /// Add the node that the body names. `id` is the field with its name.
    Join { id: &'static str, is_id_required: bool },
    /// Remove the node that the body names.
    Leave,
    /// Execute this command. A body that isn't empty is one more argument.
    Call(Standalone),
}

/// The meaning of a complete request.
pub(super) enum HttpAction {
    Request(Request, ReplyFormat),
    Call(Standalone),
}

impl Route {
    /// Finds the route of a request, or its response if the head alone decides it.
    pub fn find(head: &Head, limits: &Limits) -> Result<Self, Response> {
        let route = Self::of_path(head, limits);
        if !matches!(head.method, "GET" | "HEAD") {
            return route;
        }

        let Some(conditions) = Conditions::of(head) else { return route };
        match route {
            Ok(Self::Request(request, format)) => {
                Ok(Self::Request(request, ReplyFormat::ReadIf(conditions, Box::new(format))))
            }
            Ok(route) => Ok(route),
            Err(response) => Err(conditions.apply(response)),
        }
    }

    /// Finds the route by method and path. A response that needs no node is an `Err`, even if its
    /// status is 200.
    fn of_path(head: &Head, limits: &Limits) -> Result<Self, Response> {
        let (path, query) = head.path_and_query();
        check_method_and_body(head)?;

        let allow = |methods| allow(head, methods);
        let read = |request, format| allow("GET, HEAD").map(|()| Self::Request(request, format));
        // HAProxy checks with OPTIONS by default, and has to learn what a GET would tell.
        let probe = |request, format| match head.method {
            "OPTIONS" => Ok(Self::Request(request, format)),
            _ => read(request, format),
        };
        let write = |method| allow(method).and_then(|()| reject_options(head, query));
        let of_key = |methods, style, key| {
            allow(methods)?;
            route_of_key(head, query, style, self::key(key, limits)?)
        };

        let segments = path.strip_prefix('/').into_iter().flat_map(|path| path.split('/'));
        let segments: Vec<_> = segments.map(normalised).collect();
        let segments: Vec<&str> = segments.iter().map(Cow::as_ref).collect();

        match segments[..] {
            [] if (head.method, path) == ("OPTIONS", "*") => {
                Err(options("GET, HEAD, POST, PUT, DELETE"))
            }
            [""] => allow("GET, HEAD").and(Err(Response::text(INDEX))),
            ["health"] => probe(Request::Ping, ReplyFormat::Health),
            ["ready"] => {
                let (request, format) = readiness_probe(query);
                probe(request, format)
            }
            ["status"] => read(Request::Status, ReplyFormat::Status),
            ["shards"] => read(Order::Overview.into(), ReplyFormat::Shards),
            ["ui"] | ["ui", ""] => allow("GET, HEAD").and(Err(PAGE.clone())),
            // The page at `/ui` can't use `/v1/commands`, because a POST from a web page is refused.
            ["slowlog"] => {
                allow("GET, HEAD")?;
                call(&["slowlog", "get", "128"], Parameters::parse("")?)
            }
            ["metrics"] => {
                let is_open_metrics = prefers_open_metrics(head);
                read(Request::Status, ReplyFormat::Metrics { is_open_metrics })
            }
            ["key"] => write("POST").map(|()| Self::SetAll),
            ["key", key] => of_key("GET, HEAD, DELETE", Style::Json, key),
            ["api", "v1", "key", key] => of_key("GET, HEAD, DELETE", Style::Line, key),
            ["v1", "keys", key] => of_key("GET, HEAD, PUT, DELETE", Style::Raw, key),
            ["api", "v1", "key", key, value] | ["api", "v1", "key", key, "value", value] => {
                write("POST")?;
                let set = Command::set(self::key(key, limits)?, percent_decoded(value)?);
                Ok(Self::Request(Request::run(set), ReplyFormat::Done))
            }
            ["v1", "commands"] => {
                allow("GET, HEAD").and(Err(Response::json(200, &json::commands())))
            }
            ["v1", "commands", name, ..] => {
                check_command_exists(name)?;
                allow("POST")?;
                // Only conditional headers are rejected here, because the query belongs to the command.
                reject_options(head, "")?;
                call(&segments[2..], Parameters::parse(query)?)
            }
            ["join"] => write("POST").map(|()| Self::Join { id: "id", is_id_required: false }),
            ["api", "v1", "node"] => {
                write("POST").map(|()| Self::Join { id: "node_id", is_id_required: true })
            }
            ["leave"] => write("POST").map(|()| Self::Leave),
            ["api", "v1", "node", id] => {
                write("DELETE")?;
                let name = name(percent_decoded_text(id)?, limits)?;
                Ok(Self::Request(Request::Leave { name }, ReplyFormat::Done))
            }
            _ => Err(Response::error(404, "no such path; GET / lists the routes")),
        }
    }

    /// The largest body that the route accepts.
    pub fn body_limit(&self, limits: &Limits) -> usize {
        match self {
            Self::SetAll => limits.request_bytes,
            Self::Put { .. } | Self::Call(_) => limits.value_bytes,
            Self::Request(..) | Self::Join { .. } | Self::Leave => MAX_SMALL_BODY_BYTES,
        }
    }

    /// Combines the route with its body, or returns the response if that is invalid.
    pub fn action(self, body: Bytes, limits: &Limits) -> Result<HttpAction, Response> {
        let (request, format) = match self {
            Self::Request(request, format) => (request, format),
            Self::SetAll => set_all(&body, limits)?,
            Self::Put { key, expiry, condition: required } => {
                let condition = Condition::Always;
                let set = Command::Set { key: key.clone(), value: body, expiry, condition };
                write_if(required, key, set)
            }
            Self::Join { id: id_field, is_id_required } => {
                let node = NodeFields { fields: pairs(&body, limits)?, limits };
                let peer_address = node.required("addr")?;
                // If the name is empty, the node at the address is asked for it.
                let name =
                    if is_id_required { node.required(id_field)? } else { node.get(id_field)? };
                (Request::Join { name, peer_address }, ReplyFormat::Done)
            }
            Self::Call(mut call) => {
                if !body.is_empty() {
                    call.args.push(body);
                }
                return Ok(HttpAction::Call(call));
            }
            Self::Leave => {
                let node = NodeFields { fields: pairs(&body, limits)?, limits };
                let id = node.get("id")?;
                let name = if id.is_empty() { node.required("addr")? } else { id };
                (Request::Leave { name }, ReplyFormat::Done)
            }
        };
        Ok(HttpAction::Request(request, format))
    }
}

/// The request for `/ready`, and the format of its reply.
fn readiness_probe(query: &str) -> (Request, ReplyFormat) {
    // The read only checks the client's permissions, and waits for no leader. The node's
    // availability decides the status.
    let batch = Batch::of(Command::Count { db: 0 });
    let request = Request::Run { batch, consistency: Consistency::Stale, session: None };

    // Balancers add parameters of their own, so unknown ones are no error here.
    let asks_reached = query.split('&').any(|parameter| parameter == "reached");
    let format = if asks_reached { ReplyFormat::Reached } else { ReplyFormat::Ready };
    (request, format)
}

/// Whether `Accept` names OpenMetrics, with at least the weight of plain text.
fn prefers_open_metrics(head: &Head) -> bool {
    let text_types = ["text/plain", "text/*", "*/*"];
    let text_weight = text_types.iter().find_map(|media_type| head.weight(media_type));
    let weight = head.weight("application/openmetrics-text");
    weight > Some(0.0) && weight >= text_weight
}

fn check_command_exists(name: &str) -> Result<(), Response> {
    if find_declaration(name.as_bytes()).is_some() {
        return Ok(());
    }

    let advice = crate::commands::advice_for_command(name.as_bytes());
    let advice = advice.unwrap_or("see GET /v1/commands");
    Err(Response::error(404, &format!("no such command; {advice}")))
}

/// Returns an error for an unknown method, and for a body that isn't the whole, plain value. Storing
/// a part or a compressed form as it is would replace the value with something that it never was.
fn check_method_and_body(head: &Head) -> Result<(), Response> {
    if !HTTP_METHODS.contains(&head.method) {
        return Err(Response::error(501, "unknown method; GET / lists the routes"));
    }

    let has_body = matches!(head.method, "PUT" | "POST");
    if has_body && head.list_elements("Content-Range").next().is_some() {
        return Err(bad_request("Content-Range is not supported: send the whole value"));
    }

    let is_coded = |coding: &[u8]| !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity");
    if has_body && head.list_elements("Content-Encoding").any(is_coded) {
        let why = "Content-Encoding is not supported: without it, the bytes are stored as they are";
        return Err(Response::error(415, why).with_header("Accept-Encoding", "identity"));
    }
    Ok(())
}

/// Returns the response to a request whose method isn't among those of its path.
fn allow(head: &Head, methods: &str) -> Result<(), Response> {
    match head.method {
        method if methods.split(", ").any(|allowed| allowed == method) => Ok(()),
        "OPTIONS" => Err(options(methods)),
        _ => Err(Response::error(405, "this path does not support the method; see Allow")
            .with_header("Allow", format!("{methods}, OPTIONS"))),
    }
}

/// The response to OPTIONS.
fn options(methods: &str) -> Response {
    Response::no_content().with_header("Allow", format!("{methods}, OPTIONS"))
}

/// Decodes a segment that consists of letters and digits, so that `%6Beys` finds the route `keys`.
fn normalised(segment: &str) -> Cow<'_, str> {
    if segment.contains('%')
        && let Ok(decoded) = percent_decoded_text(segment)
        && decoded.bytes().all(|byte| byte.is_ascii_alphanumeric())
    {
        return Cow::Owned(decoded);
    }
    Cow::Borrowed(segment)
}

/// Returns an error if a request has parameters or conditions. Writes outside of `/v1/keys` support
/// neither, and would have another effect than the client expects if they ignored them.
fn reject_options(head: &Head, query: &str) -> Result<(), Response> {
    Parameters::parse(query)?.check_all_used()?;
    if conditions::of_write(head)?.is_none() {
        return Ok(());
    }
    Err(bad_request("only /v1/keys supports conditions"))
}

/// The route of a request for one key.
fn route_of_key(head: &Head, query: &str, style: Style, key: Key) -> Result<Route, Response> {
    let parameters = Parameters::parse(query)?;
    match head.method {
        "PUT" => put(head, key, parameters),
        "DELETE" if style == Style::Raw => delete_if(head, key, parameters),
        "DELETE" => {
            reject_options(head, query)?;
            Ok(Route::Request(Request::run(Command::Delete(key)), ReplyFormat::Done))
        }
        _ => get(style, key, parameters),
    }
}

fn take_consistency(parameters: &mut Parameters) -> Result<Consistency, Response> {
    match parameters.take("consistency").as_deref() {
        None | Some("linearizable") => Ok(Consistency::Linearizable),
        Some("stale") => Ok(Consistency::Stale),
        Some(_) => Err(bad_request("consistency must be linearizable or stale")),
    }
}

fn call(segments: &[&str], mut parameters: Parameters) -> Result<Route, Response> {
    let consistency = take_consistency(&mut parameters)?;
    let db = parameters.take("db").map_or(Ok(0), |db| db.parse());
    let db = db.map_err(|_| bad_request("db must be a number from 0 to 15"))?;
    parameters.check_all_used()?;
    let args = segments.iter().map(|arg| percent_decoded(arg)).collect::<Result<_, _>>()?;
    Ok(Route::Call(Standalone { db, consistency, allowed: Effect::Other, session: None, args }))
}

fn get(style: Style, key: Key, mut parameters: Parameters) -> Result<Route, Response> {
    let consistency = take_consistency(&mut parameters)?;
    parameters.check_all_used()?;

    let format = match style {
        Style::Json => match std::str::from_utf8(&key.name) {
            Ok(key) => ReplyFormat::Json(key.to_owned()),
            Err(_) => return Err(Response::not_json("a key that is not UTF-8", &key.name)),
        },
        Style::Line => ReplyFormat::Line,
        Style::Raw => ReplyFormat::Raw,
    };

    let batch = Batch::of(Command::Get(key));
    Ok(Route::Request(Request::Run { batch, consistency, session: None }, format))
}

fn put(head: &Head, key: Key, mut parameters: Parameters) -> Result<Route, Response> {
    let ttl_ms = parameters.take_ttl_ms()?;
    let expiry = ttl_ms.map_or(Expiry::Never, Expiry::AfterMs);

    let mut conditions = Vec::from_iter(conditions::of_write(head)?);
    if parameters.take_flag("nx")? {
        conditions.push(Precondition::Holds(Condition::IfAbsent));
    }
    if parameters.take_flag("xx")? {
        conditions.push(Precondition::Holds(Condition::IfPresent));
    }
    if let Some(version) = parameters.take_version()? {
        conditions.push(Precondition::Holds(Condition::IfVersion(version)));
    }

    parameters.check_all_used()?;
    Ok(Route::Put { key, expiry, condition: at_most_one(conditions)? })
}

fn delete_if(head: &Head, key: Key, mut parameters: Parameters) -> Result<Route, Response> {
    let mut conditions = Vec::from_iter(conditions::of_write(head)?);
    if let Some(version) = parameters.take_version()? {
        conditions.push(Precondition::Holds(Condition::IfVersion(version)));
    }
    parameters.check_all_used()?;

    let (request, format) = write_if(at_most_one(conditions)?, key.clone(), Command::Delete(key));
    Ok(Route::Request(request, format))
}

/// The first request for a write of a key: the write itself, or the read that its condition needs.
fn write_if(condition: Precondition, key: Key, write: Command) -> (Request, ReplyFormat) {
    match condition {
        Precondition::Holds(condition) => ReplyFormat::write(write, condition),
        Precondition::NeedsRead(conditions) => {
            (Request::run(Command::Get(key)), ReplyFormat::WriteIf(conditions, Box::new(write)))
        }
    }
}

fn over_limit(error: ProtocolError) -> Response {
    bad_request(&error.to_string())
}

fn key(segment: &str, limits: &Limits) -> Result<Key, Response> {
    let name = percent_decoded(segment)?;
    Limits::check("key", name.len(), limits.key_bytes).map_err(over_limit)?;
    Ok(Key::new(name))
}

fn name(name: String, limits: &Limits) -> Result<String, Response> {
    Limits::check("name", name.len(), limits.name_bytes).map_err(over_limit)?;
    Ok(name)
}

fn pairs(body: &[u8], limits: &Limits) -> Result<Vec<(String, String)>, Response> {
    json::pairs(body, limits.batch_commands)
        .map_err(|error| bad_request(&format!("invalid body: {error}")))
}

fn set_all(body: &[u8], limits: &Limits) -> Result<(Request, ReplyFormat), Response> {
    let mut commands = Vec::new();
    for (key, value) in pairs(body, limits)? {
        let too_large = |error: ProtocolError| Response::error(413, &error.to_string());
        Limits::check("key", key.len(), limits.key_bytes).map_err(too_large)?;
        Limits::check("value", value.len(), limits.value_bytes).map_err(too_large)?;
        commands.push(Command::set(Key::new(key), value));
    }
    if commands.is_empty() {
        return Err(Response::text("OK"));
    }

    let batch = Batch::all(commands);
    let consistency = Consistency::Linearizable;
    Ok((Request::Run { batch, consistency, session: None }, ReplyFormat::AllStored))
}

/// The fields of a body that names a node.
struct NodeFields<'a> {
    fields: Vec<(String, String)>,
    limits: &'a Limits,
}

impl NodeFields<'_> {
    /// The value of a field, empty if the body has no such field.
    fn get(&self, field: &str) -> Result<String, Response> {
        let found = self.fields.iter().find(|(known, _)| known == field);
        name(found.map(|(_, value)| value.clone()).unwrap_or_default(), self.limits)
    }

    fn required(&self, field: &str) -> Result<String, Response> {
        let value = self.get(field)?;
        if value.is_empty() {
            return Err(bad_request(&format!("the body has no {field:?}")));
        }
        Ok(value)
    }
}
