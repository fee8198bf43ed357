//! A connection that receives messages. It speaks RESP, because the binary protocol has no pushes.

use bytes::Bytes;
use tokio::time::timeout;

use super::connection::ClientConnection;
use super::{Client, Error};
use crate::request::{ErrorKind, Request};

/// The subscriptions of one connection.
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    connection: ClientConnection,
}

impl Client {
    /// Sends `["SUBSCRIBE", "news"]`, or a PSUBSCRIBE or SSUBSCRIBE, to the first node that serves.
    pub async fn subscribe(mut self, args: &[impl AsRef<[u8]>]) -> Result<Subscription, Error> {
        let mut last_error = Error::Unreachable("no address".to_owned());
        for _ in 0..self.addresses.len() {
            match self.subscribe_here(args).await {
                Ok(connection) => return Ok(Subscription { client: self, connection }),
                Err(error @ (Error::Unreachable(_) | Error::Refused(ErrorKind::NoLeader, _))) => {
                    last_error = error
                }
                Err(refusal) => return Err(refusal),
            }
            self.use_next_address();
        }
        Err(last_error)
    }

    async fn subscribe_here(&self, args: &[impl AsRef<[u8]>]) -> Result<ClientConnection, Error> {
        let mut connection = self.open().await.map_err(Error::Unreachable)?;
        if let Some(Request::Login { user, password }) = &self.login {
            self.ask(&mut connection, &[b"AUTH", user.as_bytes(), &password.0]).await?;
        }

        let args: Vec<_> = args.iter().map(AsRef::as_ref).collect();
        self.ask(&mut connection, &args).await?;
        Ok(connection)
    }

    async fn ask(
        &self,
        connection: &mut ClientConnection,
        args: &[&[u8]],
    ) -> Result<Vec<Bytes>, Error> {
        connection.send_resp(args);
        self.listen(connection).await.unwrap_or_else(|| {
            let ms = self.timeout.as_millis();
            Err(Error::Unreachable(format!("{}: no reply in {ms} ms", self.address())))
        })
    }

    /// Returns the strings of the next reply or message, or `None` after the timeout.
    async fn listen(&self, connection: &mut ClientConnection) -> Option<Result<Vec<Bytes>, Error>> {
        let received = timeout(self.timeout, connection.receive_resp(&self.limits)).await.ok()?;
        let reason = match received {
            Ok(Ok(strings)) => return Some(Ok(strings)),
            Ok(Err((ErrorKind::Unknown, reason))) => reason,
            Ok(Err((kind, reason))) => return Some(Err(Error::Refused(kind, reason))),
            Err(error) => error.to_string(),
        };
        Some(Err(Error::Unreachable(format!("{}: {reason}", self.address()))))
    }
}

impl Subscription {
    /// Waits for the next message, and returns its channel and its content. After an error,
    /// messages may be missing, so it is left to the caller to subscribe again.
    pub async fn receive(&mut self) -> Result<(Bytes, Bytes), Error> {
        let Self { client, connection } = self;
        loop {
            let result = match client.listen(connection).await {
                Some(result) => result,
                // Any reply shows that the node is alive, even a refusal.
                None => client.ask(connection, &[b"PING"]).await,
            };

            match result.as_deref() {
                Ok([kind, .., channel, content]) if kind.ends_with(b"message") => {
                    return Ok((channel.clone(), content.clone()));
                }
                Ok(_) | Err(Error::Refused(..)) => {}
                Err(error) => return Err(error.clone()),
            }
        }
    }
}
