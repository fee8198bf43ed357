//! A connection between nodes during its handshake: TLS, the key exchange, and encrypted steps.
//!
//! A connection begins with TLS if both nodes have certificates. Otherwise a link or a tunnel is
//! *sealed* before its last step: it continues in TLS, with keys that follow from the key exchange.
//! The proofs of the node key, or the signatures of the shards, authenticate that exchange.
//!
//! Any unauthenticated connection can cause the costly cryptography of a handshake, so it runs on
//! its own thread.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::BytesMut;
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;

use crate::replica::peer::{Binding, Channel, Hello, PeerError, Side, Step, Welcome};
use crate::tls::{self, SealKeys};
use crate::util::encoding::Wire;

/// The longest reason of another node that is shown.
const REASON_CHARS: usize = 600;

/// A connection without TLS, or with it.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Runs work on the thread for handshakes. It is cancelled if the caller stops waiting.
pub async fn aside<T: Send + 'static>(
    work: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    static THREAD: LazyLock<io::Result<Handle>> = LazyLock::new(|| {
        let runtime = Builder::new_current_thread().build()?;
        let handle = runtime.handle().clone();
        let run = move || runtime.block_on(std::future::pending::<()>());
        std::thread::Builder::new().name("handshakes".to_owned()).spawn(run).map(|_| handle)
    });

    let Ok(thread) = &*THREAD else { return work.await };
    let mut task = JoinSet::new();
    task.spawn_on(work, thread);
    task.join_next().await.expect("the task was just added")?
}

/// Limits the time of an exchange with another node.
pub async fn within<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let text = || format!("no answer in {} ms", time.as_millis());
    timeout(time, work).await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, text()))?
}

/// The error for a node that is refused, or that refuses this one.
pub fn denied(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason.into())
}

/// The error for a step that doesn't belong here.
pub fn out_of_turn() -> io::Error {
    denied("it doesn't follow the handshake: run the same version on all nodes")
}

/// Both nodes have derived the keys of a seal from one secret, so only changed bytes make TLS fail.
fn explain_failed_seal(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    denied(format!(
        "the connection can't be encrypted ({}): check that nothing between the nodes changes \
         their traffic",
        tls::explain(&error)
    ))
}

/// One end of a handshake.
pub struct Conversation {
    /// The connection.
    pub stream: Stream,
    /// The bytes that have arrived and aren't decoded yet.
    pub input: BytesMut,
    /// `None` before the key exchange.
    pub channel: Option<Channel>,
    /// Maximum time to wait for one message.
    pub patience: Duration,
    /// Whether the connection has begun with TLS.
    has_certificates: bool,
}

impl Conversation {
    /// Begins on a connection that has carried no message yet.
    pub fn new(stream: Stream, patience: Duration) -> Self {
        let has_certificates = matches!(stream, Either::Right(_));
        Self { stream, input: BytesMut::new(), channel: None, patience, has_certificates }
    }

    /// Whether both nodes have shown valid certificates. A seal doesn't count, because any caller
    /// could then pass `tls require`.
    pub fn has_tls(&self) -> bool {
        self.has_certificates
    }

    /// The secret of the connection. It is an error if the keys aren't exchanged yet.
    pub fn binding(&self) -> io::Result<Binding> {
        self.channel.as_ref().map(|channel| channel.binding).ok_or_else(out_of_turn)
    }

    /// The channel. It is an error if there is none.
    pub fn channel(&mut self) -> io::Result<&mut Channel> {
        self.channel.as_mut().ok_or_else(out_of_turn)
    }

    /// Sends bytes as they are.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        within(self.patience, self.stream.write_all(bytes)).await?;
        within(self.patience, self.stream.flush()).await
    }

    /// Reads until `decode` has a result. Its error is wrapped in the returned one.
    pub async fn read<T>(
        &mut self,
        mut decode: impl FnMut(&mut BytesMut) -> Result<Option<T>, PeerError>,
    ) -> io::Result<T> {
        let read = async {
            loop {
                if let Some(message) = decode(&mut self.input).map_err(io::Error::other)? {
                    return Ok(message);
                }
                self.input.reserve(1024);
                if self.stream.read_buf(&mut self.input).await? == 0 {
                    let text = "it closed the connection without an answer";
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
                }
            }
        };
        within(self.patience, read).await
    }

    /// Opens the encrypted channel by an X25519 exchange, and returns the secret of the connection.
    /// The challenge is the accepting node's public key, and the response is the dialling node's.
    /// The dialling node passes the `challenge` that it has received; the accepting node passes
    /// `None`, and sends one.
    pub async fn exchange_keys(
        &mut self,
        hello: &Hello,
        challenge: Option<[u8; 32]>,
    ) -> io::Result<Binding> {
        let failed = |_| denied("the key exchange has failed");
        let generate = async move {
            let key =
                EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(failed)?;
            Ok((key.compute_public_key().map_err(failed)?, key))
        };
        let (public, private) = aside(generate).await?;
        let own: [u8; 32] = public.as_ref().try_into().expect("an X25519 key has 32 bytes");

        let (side, theirs, [challenge, response]) = if let Some(theirs) = challenge {
            self.write(&own).await?;
            (Side::Dialer, theirs, [theirs, own])
        } else {
            self.write(&Welcome::Challenge(own).encode()).await?;
            let theirs = self.read(|input| Ok(input.first_chunk::<32>().copied())).await?;
            self.input = self.input.split_off(theirs.len());
            (Side::Acceptor, theirs, [own, theirs])
        };

        let theirs = UnparsedPublicKey::new(&X25519, theirs);
        let agree =
            async move { agree_ephemeral(private, &theirs, <[u8]>::to_vec).map_err(failed) };
        let binding = Binding::new(&aside(agree).await?, hello, &challenge, &response);
        self.channel = Some(Channel::new(binding, side));
        Ok(binding)
    }

    /// Sends an encrypted step.
    pub async fn send(&mut self, step: Step) -> io::Result<()> {
        let message = self.channel()?.seal(step.encoded());
        self.write(&message).await
    }

    /// Receives an encrypted step. [`Step::Failed`] becomes an error.
    pub async fn receive(&mut self) -> io::Result<Step> {
        let mut channel = self.channel.take().ok_or_else(out_of_turn)?;
        let step = self.read(|input| channel.open(input)).await?;
        self.channel = Some(channel);

        let Step::Failed(reason) = step else { return Ok(step) };
        let shown = reason.chars().filter(|character| !character.is_control()).take(REASON_CHARS);
        Err(denied(shown.collect::<String>()))
    }

    /// Seals an accepted link or tunnel, unless it has TLS already.
    pub async fn seal(mut self) -> io::Result<Self> {
        if self.has_tls() {
            return Ok(self);
        }
        self.send(Step::Seal).await?;
        self.begin_tls(Side::Acceptor).await
    }

    /// Receives the last step of a dialled link or tunnel. If the other node seals the connection
    /// before that step, this takes part.
    pub async fn receive_last(mut self) -> io::Result<(Self, Step)> {
        let mut step = self.receive().await?;
        if step == Step::Seal {
            self = self.begin_tls(Side::Dialer).await?;
            step = self.receive().await?;
        }
        Ok((self, step))
    }

    /// Runs the TLS handshake of a seal. The binding stays, because later proofs of keys need it.
    async fn begin_tls(self, side: Side) -> io::Result<Self> {
        // Anyone could have inserted such bytes, and they would pass for decrypted ones.
        if !self.input.is_empty() {
            return Err(out_of_turn());
        }
        let binding = self.binding()?;
        let Either::Left(socket) = self.stream else { return Err(out_of_turn()) };

        let own = binding.seal_seed(side);
        let shake_hands = async move {
            if side == Side::Dialer {
                let keys = SealKeys { own, peer: binding.seal_seed(Side::Acceptor) };
                let (config, name) = keys.dial();
                TlsConnector::from(config).connect(name, socket).await.map(TlsStream::from)
            } else {
                let keys = SealKeys { own, peer: binding.seal_seed(Side::Dialer) };
                TlsAcceptor::from(keys.accept()).accept(socket).await.map(TlsStream::from)
            }
        };
        let sealed =
            within(self.patience, aside(shake_hands)).await.map_err(explain_failed_seal)?;
        Ok(Self { stream: Either::Right(Box::new(sealed)), ..self })
    }

    /// Tells the other node why the handshake ends, and returns that as an error.
    pub async fn fail<T>(&mut self, reason: &str) -> io::Result<T> {
        self.send(Step::Failed(reason.to_owned())).await?;
        Err(denied(reason))
    }
}
