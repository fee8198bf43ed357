//! Responses: a status, some headers and a body.

use bytes::{BufMut, Bytes, BytesMut};
use jiff::Timestamp;
use jiff::fmt::StdFmtWrite;
use jiff::fmt::rfc2822::DateTimePrinter;
use serde_json::json;

use super::MAX_REQUEST_LINE_BYTES;

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// What the response says about the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionHeader {
    /// Nothing: it stays open, as usual in HTTP/1.1.
    Absent,
    /// It stays open, as a client of HTTP/1.0 has requested.
    KeepAlive,
    /// It is closed after the response.
    Close,
}

/// How the response to a request is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseOptions {
    /// Whether to omit the body, because the method was HEAD.
    pub head_only: bool,
    /// The header `Connection`.
    pub connection: ConnectionHeader,
}

impl ResponseOptions {
    /// For invalid requests, after which the connection is closed.
    pub const CLOSE: Self = Self { head_only: false, connection: ConnectionHeader::Close };
}

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    status: u16,
    content_type: &'static str,
    /// One more header, if the response has one.
    header: Option<(&'static str, String)>,
    body: Bytes,
}

impl Response {
    fn new(status: u16, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status, content_type, header: None, body: body.into() }
    }

    /// 200 with text.
    pub fn text(body: impl Into<Bytes>) -> Self {
        Self::new(200, TEXT, body)
    }

    /// 200 with a page.
    pub fn html(body: String) -> Self {
        Self::new(200, HTML, body)
    }

    /// 200 with metrics. The content type of OpenMetrics is only for clients that accept it.
    pub fn metrics(body: String, is_open_metrics: bool) -> Self {
        Self::new(200, if is_open_metrics { OPEN_METRICS } else { METRICS }, body)
            .with_header("Vary", "Accept")
    }

    /// 200 with a plain value.
    pub fn bytes(body: Bytes) -> Self {
        Self::new(200, BYTES, body)
    }

    /// A JSON document.
    pub fn json(status: u16, body: &serde_json::Value) -> Self {
        Self::new(status, JSON, body.to_string())
    }

    /// 200 with a JSON document that is encoded already.
    pub fn json_text(body: Vec<u8>) -> Self {
        Self::new(200, JSON, body)
    }

    /// 204 without a body.
    pub fn no_content() -> Self {
        Self::new(204, TEXT, Bytes::new())
    }

    /// 304 in place of this response, because the client has the body already.
    pub fn not_modified(self) -> Self {
        Self { status: 304, body: Bytes::new(), ..self }
    }

    /// 412, because a condition doesn't hold.
    pub fn condition_failed() -> Self {
        Self::error(412, "the condition does not hold")
    }

    /// Whether the status is 200.
    pub fn is_ok(&self) -> bool {
        self.status == 200
    }

    /// The value of the header `ETag`.
    pub fn etag(&self) -> Option<&[u8]> {
        self.header.as_ref().filter(|(name, _)| *name == "ETag").map(|(_, tag)| tag.as_bytes())
    }

    /// An error with a message for people.
    pub fn error(status: u16, message: &str) -> Self {
        Self::json(status, &json!({ "message": message, "status": status }))
    }

    /// 413 because the body is over its limit.
    pub fn too_large(limit: usize) -> Self {
        Self::error(413, &format!("the body is over the limit of {limit} bytes"))
    }

    /// 414 because the request line is over its limit.
    pub fn line_too_long() -> Self {
        let why = format!(
            "the request line is over the limit of {MAX_REQUEST_LINE_BYTES} bytes; send a long key \
             in the body of POST /key, or by another protocol"
        );
        Self::error(414, &why)
    }

    /// 505 for HTTP/2 and unknown versions.
    pub fn unknown_version() -> Self {
        Self::error(505, "only HTTP/1.0 and HTTP/1.1 are supported")
    }

    /// Adds a header. A response can have only one.
    pub fn with_header(self, name: &'static str, value: impl Into<String>) -> Self {
        Self { header: Some((name, value.into())), ..self }
    }

    /// Adds the version of a key as `ETag`.
    pub fn with_version(self, version: u64) -> Self {
        self.with_header("ETag", format!("\"{version}\""))
    }

    /// Appends the response to `output`. `now_s` is the wall clock in seconds since 1970.
    pub fn encode(&self, options: ResponseOptions, now_s: Option<u64>, output: &mut BytesMut) {
        let status = self.status;
        // Without `no-cache`, a cache on the way would serve an old value after a write.
        let mut head =
            format!("HTTP/1.1 {status} {}\r\nCache-Control: no-cache\r\n", reason(status));
        if let Some(date) = now_s.and_then(date) {
            head += &format!("Date: {date}\r\n");
        }
        if !matches!(status, 204 | 304) {
            let length = self.body.len();
            head += &format!("Content-Type: {}\r\nContent-Length: {length}\r\n", self.content_type);
        }
        if let Some((name, value)) = &self.header {
            head += &format!("{name}: {value}\r\n");
        }
        head += match options.connection {
            ConnectionHeader::Absent => "\r\n",
            ConnectionHeader::KeepAlive => "Connection: keep-alive\r\n\r\n",
            ConnectionHeader::Close => "Connection: close\r\n\r\n",
        };

        output.put_slice(head.as_bytes());
        if !options.head_only {
            output.put_slice(&self.body);
        }
    }

    /// The bytes of the response.
    pub fn to_bytes(&self, options: ResponseOptions, now_s: Option<u64>) -> Bytes {
        let mut output = BytesMut::new();
        self.encode(options, now_s, &mut output);
        output.freeze()
    }
}

/// The response to an invalid request.
pub fn bad_request(why: &str) -> Response {
    Response::error(400, why)
}

/// A time in the form of HTTP, such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn date(seconds: u64) -> Option<String> {
    let time = Timestamp::from_second(seconds.try_into().ok()?).ok()?;
    let mut text = String::new();
    DateTimePrinter::new().print_timestamp_rfc9110(&time, StdFmtWrite(&mut text)).ok()?;
    Some(text)
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        204 => "No Content",
        304 => "Not Modified",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        409 => "Conflict",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        415 => "Unsupported Media Type",
        417 => "Expectation Failed",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        507 => "Insufficient Storage",
        _ => "",
    }
}
