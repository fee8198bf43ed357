//! The head of a request: method, target and headers.
//!
//! A proxy and this node must agree where each request ends. Otherwise an attacker could hide a
//! second request in the body of the first (request smuggling). So an ambiguous head gets an error,
//! and the connection is closed.

use core::net::Ipv6Addr;

use httparse::{EMPTY_HEADER, Header, Status};

use super::response::{ConnectionHeader, Response, ResponseOptions, bad_request};
use super::{MAX_HEAD_BYTES, MAX_HEADERS, MAX_REQUEST_LINE_BYTES};

/// Finds the end of the head, which is an empty line. `scanned_bytes` are known not to contain it.
pub fn end_of_head(input: &[u8], scanned_bytes: &mut usize) -> Result<Option<usize>, Response> {
    let window = &input[..input.len().min(MAX_HEAD_BYTES)];
    let line = &window[..window.len().min(MAX_REQUEST_LINE_BYTES)];
    if line.len() == MAX_REQUEST_LINE_BYTES && !line.contains(&b'\n') {
        return Err(Response::line_too_long());
    }

    let is_end = |&at: &usize| {
        window[at] == b'\n' && matches!(&window[at + 1..], [b'\n', ..] | [b'\r', b'\n', ..])
    };
    let Some(at) = (*scanned_bytes..window.len()).find(is_end) else {
        // The last two bytes can be the beginning of the end.
        *scanned_bytes = window.len().saturating_sub(2);
        let is_full = window.len() == MAX_HEAD_BYTES;
        return if is_full { Err(too_large()) } else { Ok(None) };
    };

    *scanned_bytes = 0;
    Ok(Some(if window[at + 1] == b'\n' { at + 2 } else { at + 3 }))
}

fn too_large() -> Response {
    Response::error(431, "the head of the request is too large")
}

/// Splits at each separator outside of quotes, and trims the parts.
fn split_unquoted(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let splits = move |&byte: &u8| {
        is_quoted ^= byte == b'"';
        byte == separator && !is_quoted
    };
    text.split(splits).map(<[u8]>::trim_ascii)
}

/// Returns the host of `HOST` or `HOST:PORT`, without brackets or a final dot, if the text is valid.
pub fn host_of(text: &str) -> Option<&str> {
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => text,
    };

    if let Some(inner) = host.strip_prefix('[') {
        let without_zone = inner.strip_suffix(']')?.split('%').next();
        return without_zone.filter(|address| address.parse::<Ipv6Addr>().is_ok());
    }

    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=".contains(&byte);
    host.bytes().all(is_valid).then(|| host.trim_end_matches('.'))
}

/// How the end of the body is marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// By this length, which is 0 without a `Content-Length`.
    Length(u64),
    /// By an empty chunk.
    Chunked,
}

/// A head that was parsed and not checked.
pub struct Head<'a> {
    /// The method, for example `GET`.
    pub method: &'a str,
    /// Path and query, or a whole URL.
    target: &'a str,
    /// The minor version: 0 for HTTP/1.0, 1 for HTTP/1.1.
    minor: u8,
    headers: &'a [Header<'a>],
}

impl Head<'_> {
    /// Parses a complete head and passes it to `handle`.
    pub fn parse<T>(
        bytes: &[u8],
        handle: impl FnOnce(Head) -> Result<T, Response>,
    ) -> Result<T, Response> {
        let mut headers = [EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(bytes) {
            Ok(Status::Complete(length)) if length == bytes.len() => {}
            Ok(_) => return Err(bad_request("the head of the request ends early")),
            Err(httparse::Error::TooManyHeaders) => return Err(too_large()),
            Err(httparse::Error::Version) => return Err(Response::unknown_version()),
            Err(error) => return Err(bad_request(&error.to_string())),
        }

        let (Some(method), Some(target), Some(minor)) =
            (request.method, request.path, request.version)
        else {
            return Err(bad_request("the request line is incomplete"));
        };
        handle(Head { method, target, minor, headers: request.headers })
    }

    /// The values of all headers with this name, in their order.
    fn values(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let called = move |header: &&Header| header.name.eq_ignore_ascii_case(name);
        self.headers.iter().filter(called).map(|header| header.value.trim_ascii())
    }

    /// The elements of all comma-separated lists in headers with this name.
    pub fn list_elements(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.values(name).flat_map(|value| split_unquoted(value, b','))
    }

    /// The weight that `Accept` gives a media type, if it names it. 0 means "not this one".
    pub fn weight(&self, media_type: &str) -> Option<f32> {
        let weight = |element| {
            let mut parts = split_unquoted(element, b';');
            if !parts.next()?.eq_ignore_ascii_case(media_type.as_bytes()) {
                return None;
            }
            let number =
                parts.find_map(|part| part.strip_prefix(b"q=").or(part.strip_prefix(b"Q=")));
            str::from_utf8(number.unwrap_or(b"1")).ok()?.parse().ok()
        };
        self.list_elements("Accept").filter_map(weight).reduce(f32::max)
    }

    /// The value of the only header with this name. Several are an error.
    pub fn value(&self, name: &str) -> Result<Option<&str>, Response> {
        let mut values = self.values(name);
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(bad_request(&format!("several {name} headers")));
        }

        match std::str::from_utf8(value) {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(bad_request(&format!("{name} is not UTF-8"))),
        }
    }

    /// Splits a target that is a whole URL into the host with its port, and the rest. A client that
    /// takes this node for a proxy sends such a target.
    fn url(&self) -> Option<(&str, &str)> {
        let rest = ["http://", "https://"].into_iter().find_map(|scheme| {
            let (start, rest) = self.target.split_at_checked(scheme.len())?;
            start.eq_ignore_ascii_case(scheme).then_some(rest)
        })?;
        Some(rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len())))
    }

    /// The path and the query of the target.
    pub fn path_and_query(&self) -> (&str, &str) {
        let target = self.url().map_or(self.target, |(_, rest)| rest);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        (if path.is_empty() { "/" } else { path }, query)
    }

    /// The host that the request is for. HTTP/1.1 requires a valid `Host`, but a URL overrides it.
    pub fn host(&self) -> Result<&str, Response> {
        let header = match self.value("Host")? {
            Some(header) => header,
            None if self.minor == 0 => "",
            None => return Err(bad_request("Host is missing")),
        };

        let invalid = || bad_request("the host must be a name or an address, and may have a port");
        let header_host = host_of(header).ok_or_else(invalid)?;
        let Some((authority, _)) = self.url() else { return Ok(header_host) };
        host_of(authority).filter(|host| !host.is_empty()).ok_or_else(invalid)
    }

    /// Refuses a request by which a web page would change something. A browser sends such a request
    /// without asking its user, even for a page of another site. The page can't read the response,
    /// but it doesn't need to. Only browsers send these headers.
    pub fn check_origin(&self) -> Result<(), Response> {
        let is_read = matches!(self.method, "GET" | "HEAD" | "OPTIONS");
        let is_foreign = |site: &[u8]| !matches!(site, b"same-origin" | b"none");
        let is_from_page =
            self.values("Origin").next().is_some() || self.values("Sec-Fetch-Site").any(is_foreign);
        if is_read || !is_from_page {
            return Ok(());
        }
        Err(Response::error(403, "a web page may not change anything here"))
    }

    /// How the end of the body is marked. An ambiguous combination of headers is an error.
    pub fn framing(&self) -> Result<Framing, Response> {
        let is_coded = self.values("Transfer-Encoding").next().is_some();
        let has_length = self.values("Content-Length").next().is_some();
        match (is_coded, has_length) {
            (true, true) => {
                Err(bad_request("the request has both Transfer-Encoding and Content-Length"))
            }
            (true, false) => self.transfer_encoding(),
            (false, true) => self.content_length(),
            (false, false) => Ok(Framing::Length(0)),
        }
    }

    fn transfer_encoding(&self) -> Result<Framing, Response> {
        if self.minor == 0 {
            return Err(bad_request("HTTP/1.0 has no Transfer-Encoding"));
        }

        let mut codings = self.list_elements("Transfer-Encoding").map(<[u8]>::to_ascii_lowercase);
        match (codings.next().as_deref(), codings.next()) {
            (Some(b"chunked"), None) => Ok(Framing::Chunked),
            (Some(b"" | b"chunked"), _) => Err(bad_request("invalid Transfer-Encoding")),
            _ => Err(Response::error(501, "the only supported Transfer-Encoding is chunked")),
        }
    }

    /// The length of the body. It can be repeated, but not with another value.
    fn content_length(&self) -> Result<Framing, Response> {
        let mut lengths = self.list_elements("Content-Length");
        let first = lengths.next().unwrap_or_default();
        let is_number = !first.is_empty() && first.iter().all(u8::is_ascii_digit);
        if !is_number || lengths.any(|length| length != first) {
            return Err(bad_request("invalid Content-Length"));
        }

        let digits = std::str::from_utf8(first).unwrap_or_default();
        // A number that doesn't fit is above every limit.
        Ok(Framing::Length(digits.parse().unwrap_or(u64::MAX)))
    }

    /// Whether the client waits for `100 Continue` before it sends the body.
    pub fn expects_continue(&self) -> Result<bool, Response> {
        let mut expected = self.list_elements("Expect");
        match expected.next() {
            Some(expected) if expected.eq_ignore_ascii_case(b"100-continue") => Ok(self.minor > 0),
            Some(_) => Err(Response::error(417, "the only supported Expect is 100-continue")),
            None => Ok(false),
        }
    }

    /// What the response has to take into account.
    pub fn response_options(&self) -> ResponseOptions {
        let has_option = |word: &[u8]| {
            self.list_elements("Connection").any(|option| option.eq_ignore_ascii_case(word))
        };
        let connection = match self.minor {
            _ if has_option(b"close") => ConnectionHeader::Close,
            0 if has_option(b"keep-alive") => ConnectionHeader::KeepAlive,
            0 => ConnectionHeader::Close,
            _ => ConnectionHeader::Absent,
        };
        ResponseOptions { head_only: self.method == "HEAD", connection }
    }
}
