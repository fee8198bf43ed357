//! A method for each kind of request.

use bytes::Bytes;

use super::pending::{Frame, PendingCall};
use super::{Client, Error};
use crate::protocol::calls::{Effect, Standalone};
use crate::request::security::{Security, SecurityChange};
use crate::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Item, Key, MemberInfo,
    Operation, Reply, Request, Status, Ttl, Upgrade, Value, Version,
};

/// The result of a `Set` with a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetOutcome {
    /// The value was stored.
    Stored {
        /// The new version of the key.
        version: u64,
    },
    /// The condition wasn't met.
    NotStored {
        /// The version of the key, or 0 if it doesn't exist.
        version: u64,
    },
}

/// The error for a reply that doesn't match its request.
pub(super) fn unexpected<T: std::fmt::Debug>(what: &T) -> Error {
    Error::Refused(ErrorKind::Invalid, format!("unexpected reply: {what:?}"))
}

/// Returns a part of a reply. A reply without that part doesn't match its request and is an error.
macro_rules! expect {
    ($reply:expr, $pattern:pat => $part:expr) => {
        match $reply {
            $pattern => Ok($part),
            other => Err(unexpected(&other)),
        }
    };
}

/// Returns the result of a call or an operation.
fn value_of(reply: Reply) -> Result<Value, Error> {
    match expect!(reply, Reply::Answers(mut answers) => answers.pop())? {
        Some(Answer::Value(Value::Error(why))) => Err(Error::Refused(ErrorKind::Invalid, why)),
        Some(Answer::Failed(failure)) => Err(failure.into()),
        answer => expect!(answer, Some(Answer::Value(value)) => value),
    }
}

impl Client {
    /// Executes commands together. Returns `None` if a guard failed.
    pub async fn run_batch(
        &mut self,
        batch: Batch,
        consistency: Consistency,
    ) -> Result<Option<Vec<Answer>>, Error> {
        match self.call(Request::Run { batch, consistency, session: None }).await? {
            Reply::Answers(answers) => Ok(Some(answers)),
            Reply::GuardFailed => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    async fn one(&mut self, command: Command, consistency: Consistency) -> Result<Answer, Error> {
        let answers = self.run_batch(Batch::of(command), consistency).await?.unwrap_or_default();
        match <[Answer; 1]>::try_from(answers) {
            Ok([Answer::Failed(failure)]) => Err(failure.into()),
            Ok([answer]) => Ok(answer),
            Err(answers) => Err(unexpected(&answers)),
        }
    }

    async fn integer(&mut self, command: Command) -> Result<i64, Error> {
        let answer = self.one(command, Consistency::Linearizable).await?;
        expect!(answer, Answer::Integer(number) => number)
    }

    async fn flag(&mut self, command: Command) -> Result<bool, Error> {
        Ok(self.integer(command).await? != 0)
    }

    async fn done(&mut self, request: Request) -> Result<(), Error> {
        expect!(self.call(request).await?, Reply::Done => ())
    }

    /// Checks that a node replies.
    pub async fn ping(&mut self) -> Result<(), Error> {
        expect!(self.call(Request::Ping).await?, Reply::Pong => ())
    }

    /// Returns the value and the version of a key, or `None` if it doesn't exist.
    pub async fn get(&mut self, key: Key) -> Result<Option<Item>, Error> {
        self.get_with(key, Consistency::Linearizable).await
    }

    /// Like [`Client::get`], with the given consistency.
    pub async fn get_with(
        &mut self,
        key: Key,
        consistency: Consistency,
    ) -> Result<Option<Item>, Error> {
        expect!(self.one(Command::Get(key), consistency).await?, Answer::Item(item) => item)
    }

    /// Returns the values that several keys have at the same moment.
    pub async fn get_many(
        &mut self,
        keys: Vec<Key>,
        consistency: Consistency,
    ) -> Result<Vec<Option<Item>>, Error> {
        let commands = keys.into_iter().map(Command::Get).collect();
        let batch = Batch::all(commands);
        let answers = self.run_batch(batch, consistency).await?.unwrap_or_default();
        let item = |answer| expect!(answer, Answer::Item(item) => item);
        answers.into_iter().map(item).collect()
    }

    /// Stores a value without an expiry, and returns its version.
    pub async fn set(&mut self, key: Key, value: Bytes) -> Result<u64, Error> {
        let outcome = self.set_with(key, value, Expiry::Never, Condition::Always).await?;
        expect!(outcome, SetOutcome::Stored { version } => version)
    }

    /// Stores a value with an expiry, if the condition is met.
    pub async fn set_with(
        &mut self,
        key: Key,
        value: Bytes,
        expiry: Expiry,
        condition: Condition,
    ) -> Result<SetOutcome, Error> {
        let set = Command::Set { key, value, expiry, condition };
        match self.one(set, Consistency::Linearizable).await? {
            Answer::Stored { version } => Ok(SetOutcome::Stored { version }),
            Answer::NotStored { version } => Ok(SetOutcome::NotStored { version }),
            other => Err(unexpected(&other)),
        }
    }

    /// Stores several values at the same moment, without an expiry.
    pub async fn set_many(&mut self, pairs: Vec<(Key, Bytes)>) -> Result<(), Error> {
        let sets = pairs.into_iter().map(|(key, value)| Command::set(key, value));
        let batch = Batch::all(sets.collect());
        self.run_batch(batch, Consistency::Linearizable).await.map(|_| ())
    }

    /// Deletes a key. Returns whether it existed.
    pub async fn delete(&mut self, key: Key) -> Result<bool, Error> {
        self.flag(Command::Delete(key)).await
    }

    /// Returns whether a key exists.
    pub async fn exists(&mut self, key: Key) -> Result<bool, Error> {
        self.flag(Command::Exists(key)).await
    }

    /// Returns the time until a key expires.
    pub async fn ttl(&mut self, key: Key) -> Result<Ttl, Error> {
        let answer = self.one(Command::Ttl(key), Consistency::Linearizable).await?;
        expect!(answer, Answer::Ttl(ttl) => ttl)
    }

    /// Sets the expiry of a key. Returns whether the key existed.
    pub async fn expire(&mut self, key: Key, expiry: Expiry) -> Result<bool, Error> {
        self.flag(Command::Expire { key, expiry }).await
    }

    /// Removes the expiry of a key. Returns whether it had one.
    pub async fn persist(&mut self, key: Key) -> Result<bool, Error> {
        self.expire(key, Expiry::Never).await
    }

    /// Adds `by` to a number and returns the result.
    pub async fn increment(&mut self, key: Key, by: i64) -> Result<i64, Error> {
        self.integer(Command::Increment { key, by }).await
    }

    /// Executes INCREX, which [`Operation::parse`] builds from the command's
    /// arguments. An error reply becomes [`Error::Refused`].
    pub async fn run_operation(&mut self, operation: Operation) -> Result<Value, Error> {
        value_of(self.call(Request::run(Command::Operation(operation))).await?)
    }

    /// Executes any command of Redis in database `db`, such as `["HSET", "user:1", "name", "Ada"]`.
    /// The reply has the shape of RESP3, and an error reply becomes [`Error::Refused`].
    ///
    /// A script or a blocking pop whose reply is lost is never sent again, and fails with
    /// [`Error::Unknown`]. A script that raises an error keeps its earlier writes.
    pub async fn run_call(&mut self, db: u8, args: &[impl AsRef<[u8]>]) -> Result<Value, Error> {
        self.run_call_with(db, args, Consistency::Linearizable).await
    }

    /// Like [`Client::run_call`], with the given consistency.
    pub async fn run_call_with(
        &mut self,
        db: u8,
        args: &[impl AsRef<[u8]>],
        consistency: Consistency,
    ) -> Result<Value, Error> {
        let args: Vec<_> = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_ref())).collect();
        // A command of a later version may do anything, so it is sent only once.
        let allowed = Effect::of(&args).unwrap_or(Effect::Other);
        let call = Standalone { db, consistency, allowed, session: None, args };

        let mut call = PendingCall::new(Frame::Call(call));
        self.run_stamped(std::slice::from_mut(&mut call)).await?;
        value_of(call.result?)
    }

    /// Returns the number of keys in a database.
    pub async fn count(&mut self, db: u8) -> Result<i64, Error> {
        self.integer(Command::Count { db }).await
    }

    /// Deletes all keys of a database, or of all databases if `db` is `None`.
    pub async fn clear(&mut self, db: Option<u8>) -> Result<(), Error> {
        let answer = self.one(Command::Clear { db }, Consistency::Linearizable).await?;
        expect!(answer, Answer::Done => ())
    }

    /// Adds a node to the cluster.
    pub async fn join(&mut self, name: String, peer_address: String) -> Result<(), Error> {
        self.done(Request::Join { name, peer_address }).await
    }

    /// Removes a member from the cluster permanently. `name` is its name or one of its addresses.
    pub async fn leave(&mut self, name: String) -> Result<(), Error> {
        self.done(Request::Leave { name }).await
    }

    /// Replaces the member `old` with the waiting node at `peer_address`.
    pub async fn replace(&mut self, old: String, peer_address: String) -> Result<(), Error> {
        self.done(Request::Replace { old, peer_address }).await
    }

    /// Makes a read replica a voter. `name` is its name or one of its addresses.
    pub async fn promote(&mut self, name: String) -> Result<(), Error> {
        self.done(Request::Promote { name }).await
    }

    /// Lets a waiting node bootstrap its cluster without the nodes at these addresses of its
    /// `--join` list. They must never have held data.
    pub async fn found(&mut self, without: Vec<String>) -> Result<(), Error> {
        self.done(Request::Found { without }).await
    }

    /// Transfers leadership to a member, or to the one that is most up to date if `to` is `None`.
    pub async fn transfer(&mut self, to: Option<String>) -> Result<(), Error> {
        self.done(Request::Transfer { to }).await
    }

    /// Returns the members of the cluster.
    pub async fn members(&mut self) -> Result<Vec<MemberInfo>, Error> {
        expect!(self.call(Request::Members).await?, Reply::Members(members) => members)
    }

    /// Returns the members that are read replicas.
    pub async fn read_replicas(&mut self) -> Result<Vec<MemberInfo>, Error> {
        expect!(self.call(Request::ReadReplicas).await?, Reply::Members(members) => members)
    }

    /// Returns the status of the node that replies.
    pub async fn status(&mut self) -> Result<Status, Error> {
        expect!(self.call(Request::Status).await?, Reply::Status(status) => *status)
    }

    /// Returns the version of the node that replies, and the cluster format.
    pub async fn version(&mut self) -> Result<Version, Error> {
        expect!(self.call(Request::Version).await?, Reply::Version(version) => *version)
    }

    /// Returns whether clients have to log in, and the security counters of the node that replies.
    pub async fn security(&mut self) -> Result<Security, Error> {
        expect!(self.call(Request::Security).await?, Reply::Security(security) => *security)
    }

    /// Changes the users, or the security between nodes. Returns the number of deleted users.
    pub async fn secure(&mut self, change: SecurityChange) -> Result<i64, Error> {
        let reply = self.call(Request::Secure(change)).await?;
        let answers = expect!(reply, Reply::Answers(answers) => answers)?;
        expect!(&answers[..], [Answer::Integer(count)] => *count)
    }

    /// Raises the cluster format to the newest one. This can't be undone.
    pub async fn upgrade(&mut self) -> Result<Upgrade, Error> {
        expect!(self.call(Request::Upgrade { check: false }).await?, Reply::Upgrade(done) => done)
    }

    /// Returns what [`Client::upgrade`] would return now, and changes nothing.
    pub async fn check_upgrade(&mut self) -> Result<Upgrade, Error> {
        expect!(self.call(Request::Upgrade { check: true }).await?, Reply::Upgrade(plan) => plan)
    }
}
