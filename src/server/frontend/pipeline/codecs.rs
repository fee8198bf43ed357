//! Creates the codec of a connection, and checks the permissions for the requests that it decodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, ready};

use crate::acl::{Calls, User};
use crate::commands::state::Port;
use crate::protocol::binary::{BinaryCodec, CasheCodec};
use crate::protocol::calls::CallCodec;
use crate::protocol::http::HttpCodec;
use crate::protocol::node_context::{Judgement, LoginScope, NodeContext};
use crate::protocol::resp::RespCodec;
use crate::protocol::text::TextCodec;
use crate::protocol::{Codec, Protocol};
use crate::replica::group::Input;
use crate::request::security::DEFAULT_USER;
use crate::request::{ErrorKind, Reply, Request};
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::reports::monitors::show_batch;
use crate::util::address::has_password;

/// For the budget of a round, checking the logins of this many clients counts as one command.
const LOGINS_PER_COMMAND: usize = 64;

/// Whether a connection to the address `local` has come in at one of the `bound` addresses.
fn is_at(local: SocketAddr, bound: &[SocketAddr]) -> bool {
    bound.iter().any(|address| {
        address.port() == local.port()
            && (address.ip() == local.ip() || address.ip().is_unspecified())
    })
}

/// The port to which the client has connected.
pub fn port_of(cx: &mut ConnectionContext) -> Port {
    let local = cx.client().local_address;
    if is_at(local, &cx.common.cluster_addresses) {
        Port::Cluster
    } else if is_at(local, &cx.common.sentinel_addresses) {
        Port::Sentinel
    } else {
        Port::Usual
    }
}

/// Creates the codec for a client that speaks this protocol.
pub fn new_codec(protocol: Protocol, cx: &mut ConnectionContext) -> Box<dyn Codec + Send> {
    let limits = cx.common.limits.of(protocol);
    let local = cx.client().local_address;
    cx.client().description.resp = if protocol == Protocol::Resp { 2 } else { 0 };
    let seed = cx.common.seed.get_or_insert_with(cx.node.random).wrapping_add(cx.id);
    let caller = CallCodec::new(limits, cx.id, seed);

    match protocol {
        Protocol::Binary if is_at(local, &cx.common.cashe_addresses) => {
            Box::new(CasheCodec::new(limits))
        }
        Protocol::Binary => Box::new(BinaryCodec::new(limits).with_caller(caller)),
        Protocol::Resp => {
            let port = port_of(cx);
            if port == Port::Cluster {
                cx.common.inputs.push(Input::ClusterClient(cx.id));
            }
            cx.client().is_at_open_sentinel =
                port == Port::Sentinel && cx.common.limits.is_sentinel_open;
            Box::new(RespCodec::new(limits, cx.id, seed).at_port(port))
        }
        Protocol::Http => Box::new(http_codec(cx).with_caller(caller)),
        Protocol::Text => Box::new(TextCodec::new(limits).with(cx.common.limits.plain_lines)),
    }
}

/// Creates a codec of HTTP with the node's settings.
pub fn http_codec(cx: &mut ConnectionContext) -> HttpCodec {
    let limits = cx.common.limits.of(Protocol::Http);
    let is_loopback = cx.client().address.ip().to_canonical().is_loopback();
    HttpCodec::of_client(limits, Arc::clone(&cx.common.http), is_loopback)
}

/// Checks the permissions for a request. Returns its reply if it is denied, or if the front end
/// answers it, as it does a login. `None` means that it goes on to the router; its commands are
/// then shown to the clients of MONITOR.
pub fn authorize_request(
    request: &Request,
    calls: &Calls,
    cx: &mut ConnectionContext,
) -> Poll<Option<Reply>> {
    let check = &|user: &User| user.check_request(calls, request);
    let verdict = match request {
        // The request needs no permission, or is a Redis command, which was authorised when it was
        // translated into this request.
        _ if matches!(calls, Calls::Exempt | Calls::One(_)) => return Poll::Ready(None),
        // The group repeats the check for these. For all others, this is the only one.
        Request::Run { .. } | Request::OpenSession => cx.authorize(Judgement::Repeated, check),
        Request::Login { user, password } => {
            let user = if user.is_empty() { DEFAULT_USER } else { user };
            cx.log_in(user.as_bytes(), &password.0, LoginScope::Connection)
        }
        Request::Security => cx.authorize(Judgement::Admin, check),
        _ => cx.authorize(Judgement::Final, check),
    };

    let verdict = ready!(verdict);
    if verdict.is_ok()
        && let Some(name) = cx.common.disabled_commands.find_in(calls, request)
    {
        let reason = format!("rename-command disables '{name}' on this node, not applied");
        return Poll::Ready(Some(Reply::Error(ErrorKind::NoPermission, reason)));
    }

    Poll::Ready(match (verdict, request) {
        (Err(denial), _) => Some(denial.into()),
        (Ok(()), Request::Login { .. }) => Some(Reply::Done),
        (Ok(()), Request::Security) => {
            // Counting the anonymous clients visits all of them.
            cx.spend_commands(cx.common.clients.len() / LOGINS_PER_COMMAND);
            Some(Reply::Security(Box::new(cx.security())))
        }
        (Ok(()), _) if names_password(request) => {
            let reason = "a name or an address has no login: write NAME or HOST:PORT";
            Some(Reply::Error(ErrorKind::Invalid, reason.to_owned()))
        }
        (Ok(()), Request::Run { batch, .. }) if cx.common.monitors.are_any() => {
            show_batch(batch, cx);
            None
        }
        (Ok(()), _) => None,
    })
}

/// Whether a request names a node by a URL with a password. Replies and the log would quote it.
fn names_password(request: &Request) -> bool {
    match request {
        Request::Join { name, peer_address } | Request::Replace { old: name, peer_address } => {
            has_password(name) || has_password(peer_address)
        }
        Request::Leave { name }
        | Request::Promote { name }
        | Request::Transfer { to: Some(name) } => has_password(name),
        Request::Found { without } => has_password(&without.join(",")),
        _ => false,
    }
}
