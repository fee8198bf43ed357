//! A small async client for the [binary protocol](crate::protocol::binary).
//!
//! A [`Client`] has a list of addresses and a connection to one of them. Any node answers any
//! request, so one connection is enough. The other addresses are used if that connection fails.
//!
//! **A request is sent to the next address only if it can't be executed twice.** That is the case
//! if it was never sent, if it is a read, or if it is a write with a stamp: the number of a session
//! and the number of the write in it. The cluster executes each stamped write once.
//! [`Client::with_session`] stamps all writes. Without a stamp, a write whose reply is lost fails
//! with [`Error::Unknown`]. No session covers a script that may write or a blocking pop, so they
//! are never sent again.
//!
//! **Requests take effect in order.** So a request isn't sent again if a later one may have taken
//! effect; see [`Client::call_many`].
//!
//! [`Error`] tells a caller whether the request certainly had no effect, whether it may have had
//! one, or whether the node refused it.
//!
//! The client has no pool of connections, and doesn't wait between attempts. A caller that wants to
//! wait for a new leader repeats the request itself.

mod calls;
mod connection;
mod pending;
mod session;
pub(crate) mod sockets;
mod subscription;

use std::time::Duration;

use tokio::time::timeout;

pub use calls::SetOutcome;
use connection::ClientConnection;
use pending::{Frame, PendingCall, give_up_before_last_write, indeterminate};
use session::OpenSession;
pub use subscription::Subscription;

use crate::protocol::Limits;
use crate::request::released::{self, Reason};
use crate::request::security::Password;
use crate::request::{ErrorKind, Failure, Reply, Request, SessionStamp};
pub use crate::tls::{TlsError, Trust};

/// The default timeout for connecting, and for each reply.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// By default, a write that can't be sent again gets up to this many further timeouts. The limit
/// matters if the connection has broken silently, while its node still answers on other
/// connections.
const DEFAULT_EXTENSIONS: u32 = 11;

/// The time in which a node has to answer a ping for such a write to wait longer.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which [`Client::close`] waits for the release of a session's replies.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(250);

/// Why a request has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No node replied, and the request had no effect.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The write may or may not have taken effect.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// A node refused the request, which had no effect. The kind is never `ErrorKind::Unknown`.
    #[error("{1}")]
    Refused(ErrorKind, String),
    /// The command had no effect because of the data, for example because a value isn't a number.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Error {
    /// Why a node has refused the request or couldn't be reached, if the error tells more than its
    /// kind.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Unreachable(text) | Self::Refused(_, text) => released::reason(text),
            Self::Unknown(_) | Self::Failed(_) => None,
        }
    }
}

/// A client of one cluster.
#[derive(Debug)]
pub struct Client {
    addresses: Vec<String>,
    /// The index of the address that is connected, or that is tried next.
    address_index: usize,
    /// Whether the next request avoids that address. It is set while a request is in flight, so it
    /// stays set if the node fails, and if the caller gives up on it.
    is_suspect: bool,
    connection: Option<ClientConnection>,
    timeout: Duration,
    /// The number of further timeouts for a write that can't be sent again.
    extensions: u32,
    limits: Limits,
    stamps_writes: bool,
    session: Option<OpenSession>,
    trust: Option<Trust>,
    /// The first request on each connection.
    login: Option<Request>,
}

impl Client {
    /// Creates a client for the nodes at these addresses, without connecting.
    ///
    /// An address is `host:port`. Without a host, it means this machine. A leading `http://` is
    /// ignored.
    pub fn new<A: AsRef<str>>(addresses: impl IntoIterator<Item = A>) -> Self {
        Self {
            addresses: addresses.into_iter().map(|address| dialled(address.as_ref())).collect(),
            address_index: 0,
            is_suspect: false,
            connection: None,
            timeout: DEFAULT_TIMEOUT,
            extensions: DEFAULT_EXTENSIONS,
            limits: Limits::default(),
            stamps_writes: false,
            session: None,
            trust: None,
            login: None,
        }
    }

    /// Creates a client and connects it to the first address that answers.
    pub async fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, Error> {
        let mut client = Self::new(addresses);
        client.reach().await?;
        Ok(client)
    }

    /// Sets the timeout for connecting, and for each reply. The default is 5 seconds, which is
    /// longer than a node needs to reply that it can't execute a request. The lookup of a host name
    /// has 30 seconds of its own, and a blocking command has its own timeout in addition.
    ///
    /// On a busy node, the result of a committed write can be delayed. So without this setting, a
    /// write that can't be sent again waits for up to a minute, as long as its node answers pings.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self.extensions = 0;
        self
    }

    /// Makes the client open a session before its first write, and stamp all writes.
    pub fn with_session(mut self) -> Self {
        self.stamps_writes = true;
        self
    }

    /// Makes the client use TLS, and closes its current connection. A node's certificate has to be
    /// signed by a trusted CA, and has to name the host in the node's address.
    pub fn with_tls(mut self, trust: Trust) -> Self {
        self.trust = Some(trust);
        self.connection = None;
        self
    }

    /// Makes the client log in on each new connection, and closes its current connection. The
    /// password of a cluster belongs to the user `default`. If a node refuses the login, the call
    /// fails with `ErrorKind::WrongPassword`, and no other address is tried.
    pub fn with_login(mut self, user: impl Into<String>, password: impl AsRef<[u8]>) -> Self {
        let user = user.into();
        let password = Password(password.as_ref().to_vec().into());
        self.login = Some(Request::Login { user, password });
        self.connection = None;
        self
    }

    /// The address that is connected, or that is tried next. After a failed request that couldn't be
    /// sent again, it is the address at which that has failed.
    pub fn address(&self) -> &str {
        self.addresses.get(self.address_index).map_or("", String::as_str)
    }

    /// Connects to the first address that answers, unless the client is connected.
    pub async fn reach(&mut self) -> Result<(), Error> {
        let mut result = Err(Error::Unreachable("no address".to_owned()));
        for _ in 0..self.addresses.len() {
            match self.take_or_connect().await {
                Ok(connection) => {
                    self.connection = Some(connection);
                    return Ok(());
                }
                Err(error @ Error::Unreachable(_)) => result = Err(error),
                Err(refusal) => return Err(refusal),
            }
            self.use_next_address();
        }
        result
    }

    /// Executes a request.
    pub async fn call(&mut self, request: Request) -> Result<Reply, Error> {
        let mut results = self.call_many(vec![request]).await;
        results.pop().unwrap_or_else(|| Err(Error::Unreachable("no request was given".to_owned())))
    }

    /// Executes requests in order and returns a result for each.
    ///
    /// Requests without a stamp are sent together, before the first reply arrives. A stamped write
    /// is sent alone. It may have to be sent again, and that must not happen after a later request
    /// has taken effect. For the same reason, nothing is sent after a request that no node is known
    /// to have executed or finally refused. If no session can be opened, the reads are still sent.
    pub async fn call_many(&mut self, requests: Vec<Request>) -> Vec<Result<Reply, Error>> {
        let mut calls: Vec<_> =
            requests.into_iter().map(Frame::Request).map(PendingCall::new).collect();

        let ends = self.pipeline_ends(&calls);
        let mut begin = 0;
        for end in ends {
            let (pipeline, later) = calls[begin..].split_at_mut(end - begin);
            begin = end;
            if let Err(error) = self.run_stamped(pipeline).await {
                // A later write must not overtake the one that lacks a session. A user who can't
                // write gets none at all, but may be allowed to send requests that need none.
                let is_denied = matches!(error, Error::Refused(ErrorKind::NoPermission, _));
                let fails = |call: &&mut PendingCall| {
                    if is_denied { self.needs_stamp(call) } else { call.is_write() }
                };
                for call in later.iter_mut().filter(fails) {
                    call.give_up(error.clone());
                }
            }
            if pipeline.iter().any(PendingCall::may_still_take_effect) {
                break;
            }
        }

        let unsent = Error::Unreachable("not sent, because a request before it failed".to_owned());
        for call in indeterminate(&mut calls[begin..]) {
            call.note_error(unsent.clone());
        }
        calls.into_iter().map(|call| call.result).collect()
    }

    /// Divides requests into pipelines, and returns the index at which each ends. A write that has or
    /// needs a stamp is a pipeline of its own.
    fn pipeline_ends(&self, calls: &[PendingCall]) -> Vec<usize> {
        let is_sent_alone = |call: &PendingCall| call.is_stamped() || self.needs_stamp(call);
        let alone: Vec<bool> = calls.iter().map(is_sent_alone).collect();

        let mut ends: Vec<_> =
            (1..alone.len()).filter(|&index| alone[index - 1] || alone[index]).collect();
        ends.push(calls.len());
        ends
    }

    /// Stamps and runs a pipeline. If a write finds its session ended, it is sent again in a new
    /// one. Returns an error only if no session could be opened; the write then has that error too.
    async fn run_stamped(&mut self, calls: &mut [PendingCall]) -> Result<(), Error> {
        for is_last_round in [false, true] {
            if indeterminate(calls).next().is_none() {
                break;
            }
            if let Err(error) = self.stamp(calls).await {
                for call in indeterminate(calls) {
                    call.give_up(error.clone());
                }
                return Err(error);
            }

            self.run(calls).await;
            let [write] = calls else { break };
            if !write.has_own_stamp() {
                break;
            }
            if let Some(session) = &mut self.session {
                session.count_reply(write);
            }
            if !write.ends_session() {
                break;
            }

            self.session = None;
            if is_last_round || !write.may_change_session() {
                break;
            }
            write.set_stamp(None);
        }
        Ok(())
    }

    /// Stamps the writes that are still to be sent, if this client stamps its writes.
    async fn stamp(&mut self, calls: &mut [PendingCall]) -> Result<(), Error> {
        for call in indeterminate(calls) {
            if !self.needs_stamp(call) {
                continue;
            }
            match self.next_stamp().await {
                Ok(stamp) => call.set_stamp(Some(stamp)),
                // Only the first shard opens sessions, and the write's own shard may work. Without
                // a stamp, the write is sent only once.
                Err(error) if error.reason() == Some(Reason::ShardUnreachable) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn needs_stamp(&self, call: &PendingCall) -> bool {
        self.stamps_writes && call.takes_stamp() && !call.is_stamped()
    }

    async fn next_stamp(&mut self) -> Result<SessionStamp, Error> {
        let session = match self.session.take() {
            Some(session) if !session.is_inherited() => session,
            _ => OpenSession::new(self.open_session().await?),
        };
        Ok(self.session.insert(session).next_stamp())
    }

    async fn open_session(&mut self) -> Result<u64, Error> {
        let mut calls = [PendingCall::new(Frame::Request(Request::OpenSession))];
        self.run(&mut calls).await;
        let [call] = calls;

        match call.result {
            Ok(Reply::SessionOpened { session }) => Ok(session),
            Ok(other) => Err(calls::unexpected(&other)),
            // The write itself wasn't sent, whether or not the session was opened.
            Err(Error::Unknown(reason)) => Err(Error::Unreachable(reason)),
            Err(error) => Err(error),
        }
    }

    /// Tries each address once, until no request is left to send. An address that was connected at
    /// the beginning is tried once more at the end, because its node may have restarted.
    async fn run(&mut self, calls: &mut [PendingCall]) {
        for _ in 0..self.addresses.len() + usize::from(self.is_connected()) {
            match self.take_or_connect().await {
                Ok(connection) => self.exchange(connection, calls).await,
                Err(Error::Unreachable(reason)) => {
                    for call in indeterminate(calls) {
                        call.note_unreachable(&reason);
                    }
                }
                // All nodes have the same users, so the next one would refuse the login too.
                Err(error) => {
                    for call in indeterminate(calls) {
                        call.note_error(error.clone());
                    }
                    return;
                }
            }

            give_up_before_last_write(calls);
            if indeterminate(calls).next().is_none() {
                return;
            }
            self.use_next_address();
        }
    }

    /// Sends all requests that are still to be sent, and receives their replies. Keeps the connection
    /// if it can be used again. If the connection fails, or the node replies that it can't serve, the
    /// next request goes to the next address.
    async fn exchange(&mut self, mut connection: ClientConnection, calls: &mut [PendingCall]) {
        // If the caller cancels the exchange, the flag stays set, and the next request avoids the node.
        self.is_suspect = true;

        // This only queues the requests. So an error means that a request is invalid, and not that
        // the connection has failed.
        for call in indeterminate(calls) {
            let encoded = match &call.frame {
                Frame::Request(request) => connection.send(request, &self.limits),
                Frame::Call(call) => connection.send_call(call, &self.limits),
            };
            if let Err(error) = encoded {
                call.give_up(Error::Refused(ErrorKind::Invalid, error.to_string()));
            }
        }

        let mut failure: Option<String> = None;
        let mut needs_login = false;
        let mut cannot_serve = false;
        for call in indeterminate(calls) {
            if let Some(reason) = &failure {
                call.note_lost(reason);
                continue;
            }

            // A write that can't be sent again gets further timeouts to wait for its reply.
            let extensions = if call.is_repeatable() { 0 } else { self.extensions };
            match self.receive_from(&mut connection, call.wait(), extensions).await {
                Ok(reply) => {
                    needs_login |= matches!(reply, Reply::Error(ErrorKind::NoAuth, _));
                    cannot_serve |= matches!(
                        reply,
                        Reply::Error(ErrorKind::NoLeader | ErrorKind::NotServing, _)
                    );
                    call.note_reply(reply);
                }
                Err(reason) => {
                    call.note_lost(&reason);
                    failure = Some(reason);
                }
            }
        }

        // A login is valid only as long as its user is. The next call logs in again, on a new
        // connection.
        if failure.is_none() && !needs_login {
            self.connection = Some(connection);
        }
        self.is_suspect = failure.is_some() || cannot_serve;
    }

    /// Waits for a reply, for the timeout and `wait`. Then it waits for up to `extensions` further
    /// timeouts, as long as the node answers pings.
    async fn receive_from(
        &self,
        connection: &mut ClientConnection,
        wait: Duration,
        mut extensions: u32,
    ) -> Result<Reply, String> {
        let mut limit = self.timeout.saturating_add(wait);
        let mut waited = Duration::ZERO;
        loop {
            if let Ok(result) = timeout(limit, connection.receive(&self.limits)).await {
                return result.map_err(|error| format!("{}: {error}", self.address()));
            }

            waited = waited.saturating_add(limit);
            if extensions == 0 || timeout(PING_TIMEOUT, self.answers_ping()).await != Ok(true) {
                return Err(format!("{}: no reply in {} ms", self.address(), waited.as_millis()));
            }
            extensions -= 1;
            limit = self.timeout;
        }
    }

    /// Whether the node answers on another connection. An error counts too, such as that for a
    /// missing login.
    async fn answers_ping(&self) -> bool {
        let Ok(mut connection) = self.open().await else { return false };
        if connection.send(&Request::Ping, &self.limits).is_err() {
            return false;
        }
        connection.receive(&self.limits).await.is_ok()
    }

    /// Takes the connection out of the client, or opens a new one. If the caller drops a call
    /// halfway, its unread replies are dropped together with the connection.
    async fn take_or_connect(&mut self) -> Result<ClientConnection, Error> {
        if self.is_suspect {
            self.use_next_address();
        }
        if let Some(connection) = self.connection.take()
            && connection.is_clean().await
        {
            return Ok(connection);
        }

        self.is_suspect = true;
        let mut connection = self.open().await.map_err(Error::Unreachable)?;
        let logged_in = self.log_in(&mut connection).await;
        self.is_suspect = false;
        logged_in.map(|()| connection)
    }

    async fn open(&self) -> Result<ClientConnection, String> {
        let address = self.addresses.get(self.address_index).ok_or("no address")?;
        let found =
            sockets::look_up(address).await.map_err(|error| format!("{address}: {error}"))?;
        match timeout(self.timeout, ClientConnection::open(address, &found, self.trust.as_ref()))
            .await
        {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(format!("{address}: {error}")),
            Err(_) => Err(format!("{address}: no connection in {} ms", self.timeout.as_millis())),
        }
    }

    /// Waits for the reply to the login before any request is sent. After a failed login, a request
    /// would run with the permissions of the user `default`.
    async fn log_in(&self, connection: &mut ClientConnection) -> Result<(), Error> {
        let Some(login @ Request::Login { user, .. }) = &self.login else { return Ok(()) };
        let sent = connection.send(login, &self.limits);
        sent.map_err(|error| Error::Refused(ErrorKind::Invalid, error.to_string()))?;

        match self.receive_from(connection, Duration::ZERO, 0).await {
            Ok(Reply::Error(kind @ ErrorKind::WrongPassword, reason)) => {
                Err(Error::Refused(kind, format!("cannot log in as {user:?}: {reason}")))
            }
            Ok(Reply::Error(_, reason)) => {
                Err(Error::Unreachable(format!("{}: {reason}", self.address())))
            }
            Ok(_) => Ok(()),
            Err(reason) => Err(Error::Unreachable(reason)),
        }
    }

    /// Closes the connection. The next request opens a new one, and continues the session.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Closes the connection. If the cluster stores large replies for the client's session, this
    /// first releases them, and waits briefly for that. The client can be used again.
    ///
    /// Dropping a client releases them too, but doesn't wait.
    pub async fn close(&mut self) {
        let Some(mut connection) = self.begin_release() else { return };
        // The connection reports an error once it awaits no more replies.
        let replies = async { while connection.receive(&self.limits).await.is_ok() {} };
        // Replies that aren't released expire with their session.
        let _ = timeout(RELEASE_TIMEOUT, replies).await;
    }

    /// Takes the connection out of the client. Returns it if a release has been queued on it, which
    /// makes the client forget its session.
    fn begin_release(&mut self) -> Option<ClientConnection> {
        // Requests of `send` may still be queued, and must not be written after the caller has closed.
        let mut connection = self.connection.take().filter(|open| !open.awaits_reply())?;
        let session = self.session.take_if(|session| session.needs_release())?;
        for request in session.into_release() {
            connection.send(&request, &self.limits).ok()?;
        }
        Some(connection)
    }

    fn use_next_address(&mut self) {
        self.connection = None;
        self.is_suspect = false;
        self.address_index = (self.address_index + 1) % self.addresses.len().max(1);
    }

    /// Whether the client is connected. When a connection is lost, so are all replies that are
    /// still missing.
    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Queues a request whose reply [`Client::receive`] returns. This is for callers that keep a
    /// pipeline full. The request isn't stamped, and never sent to another node.
    pub async fn send(&mut self, request: &Request) -> Result<(), Error> {
        if self.connection.is_none() {
            self.reach().await?;
        }

        let connection = self.connection.as_mut().ok_or(Error::Unreachable(String::new()))?;
        let sent = connection.send(request, &self.limits);
        sent.map_err(|error| Error::Refused(ErrorKind::Invalid, error.to_string()))
    }

    /// Returns the reply to the oldest request of [`Client::send`] that has none yet. If the client
    /// isn't connected after an error, no more replies will come, and the outcome of all these
    /// requests is unknown.
    pub async fn receive(&mut self) -> Result<Reply, Error> {
        let Some(mut connection) = self.connection.take() else {
            return Err(Error::Unknown("the connection was lost".to_owned()));
        };

        self.is_suspect = true;
        let received = self.receive_from(&mut connection, Duration::ZERO, 0).await;
        let reply = received.map_err(Error::Unknown)?;
        self.is_suspect = false;
        self.connection = Some(connection);

        match reply {
            Reply::Error(ErrorKind::Unknown, reason) => Err(Error::Unknown(reason)),
            Reply::Error(kind, reason) => Err(Error::Refused(kind, reason)),
            reply => Ok(reply),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(connection) = self.begin_release() {
            // Replies that aren't released expire with their session.
            let _ = connection.write_and_close();
        }
    }
}

/// Removes a leading `http://` and trailing slashes.
pub fn without_scheme(address: &str) -> &str {
    address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/')
}

/// Returns the address to connect to, with this machine as the default host.
pub fn dialled(address: &str) -> String {
    let address = without_scheme(address);
    match address.strip_prefix(':') {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_be_a_url_or_only_a_port() {
        assert_eq!(dialled(":3001"), "127.0.0.1:3001");
        assert_eq!(dialled("http://host:3001/"), "host:3001");
        assert_eq!(dialled("[::1]:3001"), "[::1]:3001");
    }
}
