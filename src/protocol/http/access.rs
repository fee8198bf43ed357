//! Decides from the head of a request whether its client is let in.
//!
//! A 401 asks for Basic, or for Bearer if the request has `X-Requested-With`, so that a browser
//! opens no dialog. With that header, a wrong password is refused even while the right one is
//! optional.
//!
//! A browser is recognised by `Accept-Language` or `Origin`, but `fetch` in Node.js is exempt.

use core::net::IpAddr;
use std::task::ready;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::head::{Head, host_of};
use super::reply::error_response;
use super::response::Response;
use crate::protocol::node_context::{LoginScope, NodeContext, Verdict};
use crate::request::ErrorKind;
use crate::request::security::DEFAULT_USER;

/// The settings of a node for HTTP.
#[derive(Debug, Clone, Default)]
pub struct HttpSettings {
    /// Whether `/metrics` and `/ready` need no login.
    pub is_monitoring_open: bool,
    /// The names under which browsers may reach the node over loopback, or without a login.
    pub hosts: Vec<String>,
}

impl HttpSettings {
    /// Whether a request needs no login.
    pub(super) fn is_public(&self, head: &Head) -> bool {
        self.is_open_probe(head) || matches!(head.path_and_query(), ("/ui" | "/ui/", _))
    }

    /// Whether a request needs neither a login nor a client certificate.
    pub(super) fn is_open_probe(&self, head: &Head) -> bool {
        let (path, _) = head.path_and_query();
        match path {
            "/health" => true,
            "/metrics" | "/ready" => self.is_monitoring_open,
            _ => false,
        }
    }

    /// Refuses a browser that has reached the node under an unknown name. Without this, a web page
    /// could point its own name at the node's address and read the replies (DNS rebinding).
    pub(super) fn check_host(&self, head: &Head, host: &str) -> Result<(), Response> {
        if !is_from_browser(head) {
            return Ok(());
        }

        let mut names = self.hosts.iter().filter_map(|name| host_of(name)).chain(["localhost"]);
        if host.parse::<IpAddr>().is_ok() || names.any(|name| name.eq_ignore_ascii_case(host)) {
            return Ok(());
        }

        let why = format!("a browser may use the name {host:?} only if --http-host lists it");
        Err(Response::error(403, &why))
    }
}

/// Browsers always send `Accept-Language`. The `fetch` of Node.js sends `*` there, but so can a page.
/// A page can't set or remove `Sec-Fetch-…`, and a browser sends both mode and site or neither.
fn is_from_browser(head: &Head) -> bool {
    let has = |name| head.list_elements(name).next().is_some();
    let is_node_js = || {
        has("Sec-Fetch-Mode")
            && !has("Sec-Fetch-Site")
            && head.value("Accept-Language") == Ok(Some("*"))
    };
    has("Origin") || (has("Accept-Language") && !is_node_js())
}

/// Logs the client in for one request, and checks that it has a valid login then.
pub(super) fn log_in(head: &Head, node: &mut dyn NodeContext) -> Verdict {
    let header = head.value("Authorization").ok().flatten().unwrap_or_default();
    let (scheme, token) = header.split_once(' ').unwrap_or_default();
    let token = token.trim_ascii().as_bytes();

    let decoded;
    let credentials = if scheme.eq_ignore_ascii_case("Basic") {
        decoded = STANDARD.decode(token).unwrap_or_default();
        split_at_colon(&decoded)
    } else if scheme.eq_ignore_ascii_case("Bearer") {
        // A token is `user:password`, or only the password of `default`. That may contain a colon
        // too, so the token is split only if it begins with the name of a user.
        let named =
            split_at_colon(token).filter(|(user, _)| node.view().users.find(user).is_some());
        // The token may also name a user whose creation this node hasn't applied yet.
        if named.is_none() && token.contains(&b':') {
            ready!(node.catch_up());
        }
        named.or(Some((b"", token)))
    } else {
        None
    };

    let has_password = !node.view().users.default_user().needs_no_password;
    let scope = if has_password && has_form(head) { LoginScope::Form } else { LoginScope::Request };
    match credentials {
        Some((b"", password)) => node.log_in(DEFAULT_USER.as_bytes(), password, scope),
        Some((user, password)) => node.log_in(user, password, scope),
        None => {
            node.log_out();
            node.check_login()
        }
    }
}

/// Whether a request comes from a script that has its own login form.
fn has_form(head: &Head) -> bool {
    head.list_elements("X-Requested-With").next().is_some()
}

/// The response to a failed login. A script that has its own form is asked for Bearer, because Basic
/// would make the browser open a dialog on top of that form.
pub(super) fn refusal(head: &Head, kind: ErrorKind, why: &str) -> Response {
    let response = error_response(kind, why);
    if has_form(head) && matches!(kind, ErrorKind::NoAuth | ErrorKind::WrongPassword) {
        return response.with_header("WWW-Authenticate", "Bearer realm=\"raftcache\"");
    }
    response
}

fn split_at_colon(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|&byte| byte == b':')?;
    Some((&text[..at], &text[at + 1..]))
}
