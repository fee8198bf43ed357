//! Turns replies of the node into responses.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::conditions::Conditions;
use super::json;
use super::response::{Response, bad_request};
use crate::protocol::Limits;
use crate::protocol::node_context::NodeContext;
use crate::request::shards::result_of;
use crate::request::warnings::{self, Warning};
use crate::request::{
    Answer, Availability, Batch, Command, Condition, Consistency, ErrorKind, Failure, Guard, Item,
    Reply, Request, Status, TOO_LARGE_TO_SEND, Value,
};

/// What has to be encoded in a segment of a path.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// How a reply is shown. This depends on the route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyFormat {
    /// 200 without a body, for any success.
    Done,
    /// 200 `OK` if all keys were stored.
    AllStored,
    /// 204 if the value was stored. If its condition doesn't hold, 409 for a version and else 412.
    Stored {
        /// Whether the condition was a version.
        checks_version: bool,
    },
    /// 204, 404 if the key didn't exist, or 409 if it has another version.
    Deleted,
    /// A JSON object with this key and its value.
    Json(String),
    /// The value and a line feed.
    Line,
    /// The plain value.
    Raw,
    /// 304 or 412 if a condition fails, and else the response in this format.
    ReadIf(Conditions, Box<Self>),
    /// 412 if a condition fails for the key that was read. Otherwise this write follows.
    WriteIf(Conditions, Box<Command>),
    /// The reply of a command as JSON, or 400 if it is an error.
    Call,
    /// The document of `/status`.
    Status,
    /// The document of `/shards`.
    Shards,
    /// The text of `/metrics`.
    Metrics {
        /// Whether the client accepts the OpenMetrics content type.
        is_open_metrics: bool,
    },
    /// `OK` for `/health`.
    Health,
    /// `OK` for `/ready`, or 503.
    Ready,
    /// `OK` for `/ready?reached`, or 503. Unlike `/ready`, it is also 503 until all running voters
    /// have reached the node.
    Reached,
}

impl ReplyFormat {
    /// The write that has to follow a reply, if any, and the format of its own reply.
    pub fn next_write(&self, reply: &Reply) -> Option<(Request, Self)> {
        let (Self::WriteIf(conditions, write), Reply::Answers(answers)) = (self, reply) else {
            return None;
        };
        let version = match (&answers[..], &**write) {
            ([found @ (Answer::Item(Some(_)) | Answer::Collection(_))], _) => found.version(),
            ([Answer::Item(None)], Command::Set { .. }) => 0,
            _ => return None,
        };

        let condition = conditions.after_read(version)?;
        Some(Self::write((**write).clone(), condition))
    }

    /// The request that sets or deletes a key under a condition, and the format of its reply.
    pub fn write(mut write: Command, required: Condition) -> (Request, Self) {
        // Another version means that another client has written the key, which is a conflict. The
        // other conditions are expectations of this client.
        let checks_version = matches!(required, Condition::IfVersion(_));
        let (guards, format) = match (&mut write, required) {
            (Command::Set { condition, .. }, required) => {
                *condition = required;
                (Vec::new(), Self::Stored { checks_version })
            }
            (Command::Delete(key), Condition::IfVersion(version)) => {
                (vec![Guard { key: key.clone(), version }], Self::Deleted)
            }
            _ => (Vec::new(), Self::Deleted),
        };

        let batch = Batch { guards, commands: vec![write] };
        (Request::Run { batch, consistency: Consistency::Linearizable, session: None }, format)
    }

    /// The response to a request with this format.
    pub fn response(
        &self,
        reply: &Reply,
        limits: &Limits,
        node_context: &mut dyn NodeContext,
    ) -> Response {
        match (self, reply) {
            (Self::ReadIf(conditions, format), _) => {
                conditions.apply(format.response(reply, limits, node_context))
            }
            // `/ready?reached` is `/ready` with this further condition.
            (Self::Reached, Reply::Answers(_))
                if node_context.availability() == Availability::Serving
                    && !node_context.counts().was_reached =>
            {
                Response::unavailable(
                    "a running voter and this node haven't reached each other yet",
                )
            }
            (Self::Reached, _) => Self::Ready.response(reply, limits, node_context),
            // Any error means "not ready", except a denied login or permission, which keeps its status.
            (Self::Ready, Reply::Error(kind, why)) if kind.denial_word().is_none() => {
                Response::unavailable(why)
            }
            (_, Reply::Error(kind, why)) => error_response(*kind, why),
            (Self::Ready, _) if node_context.availability() != Availability::Serving => {
                let error = node_context.availability().error();
                Response::unavailable(error.unwrap_or("this node waits for a leader"))
            }
            (_, Reply::GuardFailed) => Response::error(409, "the key has another version"),
            (Self::Status, Reply::Status(status)) => status_response(status, node_context),
            (Self::Metrics { is_open_metrics }, Reply::Status(status)) => {
                Response::metrics(node_context.metrics(status, *is_open_metrics), *is_open_metrics)
            }
            (Self::Shards, Reply::Answers(answers)) => match result_of(answers) {
                Some(overview) => Response::json(200, &json::shards(&overview)),
                None => missing_answer(),
            },
            (Self::Health, Reply::Pong) => Response::text("OK"),
            (Self::Done, Reply::Done) => Response::text(""),
            (Self::AllStored, Reply::Answers(answers)) if answers.iter().all(is_stored) => {
                Response::text("OK")
            }
            (_, Reply::Answers(answers)) => match &answers[..] {
                [answer] => self.answer_response(answer, limits),
                _ => missing_answer(),
            },
            _ => missing_answer(),
        }
    }

    /// The response to a request with one command. `WriteIf` arrives here only with the answer to its
    /// preceding read, after [`Self::next_write`] has decided against the write.
    fn answer_response(&self, answer: &Answer, limits: &Limits) -> Response {
        match (self, answer) {
            (_, Answer::Failed(failure)) => bad_request(&failure.to_string()),
            (Self::WriteIf(_, write), Answer::Item(None))
                if matches!(**write, Command::Delete(_)) =>
            {
                no_such_key()
            }
            (Self::Done, Answer::Stored { .. } | Answer::Integer(_)) => Response::text(""),
            (Self::Call, Answer::Value(Value::Error(why))) => bad_request(why),
            (Self::Call, Answer::Value(value)) => {
                match json::result_text(value, limits.reply_bytes) {
                    Some(text) => Response::json_text(text),
                    None => error_response(ErrorKind::Unknown, TOO_LARGE_TO_SEND),
                }
            }
            (Self::Ready, Answer::Integer(_)) => Response::text("OK"),
            (Self::Stored { .. }, Answer::Stored { version }) => {
                Response::no_content().with_version(*version)
            }
            (Self::Stored { checks_version: true }, Answer::NotStored { version }) => {
                let why = format!("the key has version {version}");
                Response::error(409, &why)
            }
            (Self::Stored { .. }, Answer::NotStored { .. }) | (Self::WriteIf(..), _) => {
                Response::condition_failed()
            }
            (Self::Deleted, Answer::Integer(1)) => Response::no_content(),
            (Self::Deleted, Answer::Integer(_)) => no_such_key(),
            (Self::Json(key), Answer::Item(None)) => Response::json(404, &json::pair(key, "")),
            (Self::Line | Self::Raw, Answer::Item(None)) => no_such_key(),
            (_, Answer::Collection(_)) => {
                bad_request(&format!("{}; use /v1/commands", Failure::WrongType))
            }
            (_, Answer::Item(Some(item))) => self.value_response(item, limits),
            _ => missing_answer(),
        }
    }

    fn value_response(&self, item: &Item, limits: &Limits) -> Response {
        let response = match self {
            Self::Raw => Response::bytes(item.value.clone()),
            Self::Line => Response::text([&item.value[..], b"\n"].concat()),
            Self::Json(key) => match std::str::from_utf8(&item.value) {
                Err(_) => return Response::not_json("a value that is not UTF-8", key.as_bytes()),
                Ok(value) if json::max_text_bytes(value) > limits.reply_bytes => {
                    let what = format!("a value of {} bytes", value.len());
                    return Response::not_json(&what, key.as_bytes());
                }
                Ok(value) => Response::json(200, &json::pair(key, value)),
            },
            _ => return missing_answer(),
        };
        response.with_version(item.version)
    }
}

impl Response {
    /// A key or its value can't be part of a JSON document. The message says where to read it.
    pub fn not_json(what: &str, key: &[u8]) -> Self {
        let key = percent_encode(key, RESERVED);
        let why = format!("{what} cannot be written in JSON; read it at /v1/keys/{key}");
        Self::error(406, &why)
    }

    fn unavailable(why: &str) -> Self {
        Self::error(503, why).with_header("Retry-After", "1")
    }
}

/// The response to `/status`.
fn status_response(status: &Status, node_context: &mut dyn NodeContext) -> Response {
    let counts = node_context.counts();
    let view = node_context.view();
    let security = node_context.security();
    let health = node_context.health();
    let mut body = json::status(status, counts.format, &security, &health, view.directory);

    let mut warnings = warnings::of_node(status);
    warnings.extend_from_slice(&view.records.notices);
    body["warning_details"] = warnings.iter().map(Warning::to_json).collect();
    if counts.history_since_ms > 0 {
        body["history_since_ms"] = counts.history_since_ms.into();
    }
    Response::json(200, &body)
}

fn is_stored(answer: &Answer) -> bool {
    matches!(answer, Answer::Stored { .. })
}

fn no_such_key() -> Response {
    Response::error(404, "there is no such key")
}

/// The node gave a reply that doesn't belong to the request. This would be a bug, but the client
/// still needs a response.
fn missing_answer() -> Response {
    Response::error(504, "the node gave no valid reply")
}

/// The response to a request that has failed.
pub fn error_response(kind: ErrorKind, why: &str) -> Response {
    let denial = |status| Response::error(status, &kind.with_word(why));
    match kind {
        ErrorKind::NoLeader | ErrorKind::Busy => Response::unavailable(why),
        ErrorKind::NotServing => Response::error(503, why),
        ErrorKind::Unknown => Response::error(504, why),
        ErrorKind::OutOfMemory | ErrorKind::DiskFull => Response::error(507, why),
        ErrorKind::NoAuth | ErrorKind::WrongPassword => {
            denial(401).with_header("WWW-Authenticate", "Basic realm=\"raftcache\"")
        }
        ErrorKind::NoPermission => denial(403),
        ErrorKind::Invalid => bad_request(why),
        ErrorKind::Refused | ErrorKind::SessionExpired => Response::error(409, why),
    }
}
