//! The commands: each sends requests to the cluster and shows the result.

use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use raftcache::client::{Client, Error, SetOutcome, TlsError};
use raftcache::protocol::calls::declaration_of;
use raftcache::raft::Membership;
use raftcache::request::security::SecurityChange;
use raftcache::request::{
    self, Answer, Condition, Consistency, ErrorKind, Expiry, Key, Operation, Ttl,
};
use serde_json::{Value, json};

use crate::args::{Command, Options, Output, TlsPolicy};
use crate::failover::KnownMembers;
use crate::output::{self, Shown, item_json};
use crate::{
    across, backup, bench, can_stop, cert, diagnosis, export, global_options, import, load, login,
    passwd, security, seed, shards, status, subscribe, trust, upgrade,
};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The key doesn't exist.
    #[error("no such key: {0}")]
    Missing(String),
    /// A backup isn't what was written.
    #[error("{0}")]
    Damaged(String),
    /// The command can't be executed as it was typed.
    #[error("{0}")]
    Usage(String),
    /// A condition of the command did not hold.
    #[error("{0}")]
    Condition(String),
    /// The snapshots of the shards don't have each slot once.
    #[error("slots have moved between the snapshots of the shards, so these don't fit together")]
    Moved,
    /// The cluster refused the request, or could not be reached.
    #[error(transparent)]
    Client(#[from] Error),
    /// No request of a benchmark succeeded.
    #[error(transparent)]
    Load(load::tally::Error),
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl Failure {
    /// The exit code that `--help` documents.
    fn exit(&self) -> u8 {
        match self {
            Self::Missing(_) | Self::Damaged(_) => 1,
            Self::Usage(_) => 2,
            Self::Client(Error::Unreachable(_)) => 3,
            Self::Condition(_) | Self::Moved => 4,
            Self::Client(Error::Refused(..) | Error::Failed(_)) => 4,
            Self::Client(Error::Unknown(_)) => 5,
            Self::Load(error) => match error.kind.as_str() {
                load::tally::Error::UNREACHABLE => 3,
                load::tally::Error::UNKNOWN => 5,
                _ => 4,
            },
        }
    }

    /// Whether no node was reached, so that nothing took effect.
    pub fn is_unreachable(&self) -> bool {
        self.exit() == 3
    }

    /// The `error` field of JSON output.
    fn name(&self) -> &str {
        match self {
            Self::Missing(_) => "missing",
            Self::Damaged(_) => "damaged",
            Self::Usage(_) => "usage",
            Self::Condition(_) | Self::Moved => "condition",
            Self::Client(error) => name_of(error),
            Self::Load(error) => &error.kind,
        }
    }

    /// Prints the error on standard error. JSON goes to standard output, where programs read.
    pub fn print(&self, output: Output) -> u8 {
        if output == Output::Json {
            let json = json!({ "error": self.name(), "message": self.to_string() });
            output::write(|stdout| writeln!(stdout, "{json}"));
        } else {
            let word = match self {
                Self::Client(Error::Refused(kind, _)) => kind.denial_word(),
                _ => None,
            };
            eprintln!("cachecli: {}{self}", word.map_or(String::new(), |word| format!("{word} ")));
        }
        self.exit()
    }
}

/// The name of an error of the client in JSON output.
fn name_of(error: &Error) -> &'static str {
    match error {
        Error::Unreachable(_) => "unreachable",
        Error::Unknown(_) => "unknown",
        Error::Failed(_) => "failed",
        Error::Refused(kind, _) => kind.name(),
    }
}

/// The result of a command.
pub type Outcome = Result<Shown, Failure>;

/// A client for one command, or for all commands of a prompt.
pub struct Session {
    pub options: Options,
    pub client: Client,
    /// Whether standard input holds the commands.
    pub is_prompt: bool,
    known: KnownMembers,
}

impl Session {
    /// Creates the client. It connects when the first command needs a connection.
    pub fn new(options: &Options) -> Self {
        let client = options.client(&options.addr).with_session();
        Self { options: options.clone(), client, is_prompt: false, known: KnownMembers::default() }
    }

    fn key(&self, name: &Bytes) -> Result<Key, Failure> {
        let name = if self.options.key_hex { from_hex(name)? } else { name.clone() };
        Ok(Key { db: self.options.db, name })
    }

    fn keys(&self, names: &[Bytes]) -> Result<Vec<Key>, Failure> {
        names.iter().map(|name| self.key(name)).collect()
    }

    /// Applies `--key-hex` to the keys among the arguments of a command.
    fn with_keys(&self, args: Vec<Bytes>) -> Result<Vec<Bytes>, Failure> {
        let mut decoded = args.clone();
        if let Some(command) = declaration_of(&args).filter(|command| command.fits(args.len())) {
            for (i, _) in command.keys_of(args.len(), |i| &args[i]) {
                decoded[i] = self.key(&args[i])?.name;
            }
        }
        Ok(decoded)
    }

    /// Switches to another member, if one is known that answers. Returns whether there is one.
    async fn change_node(&mut self) -> bool {
        let current = self.client.address().to_owned();
        let Some(address) = self.known.find_living(&self.options, &current).await else {
            return false;
        };

        if address != current {
            eprintln!("cachecli: {current} doesn't answer; continuing with {address}");
            self.options.addr.retain(|known| *known != address);
            self.options.addr.insert(0, address);
            self.client = self.options.client(&self.options.addr).with_session();
        }
        true
    }

    /// Executes a command at the node of the session, or at another member if that one is dead.
    async fn execute_anywhere(&mut self, command: Command) -> Outcome {
        // These commands take long, and do no harm if they are repeated.
        let again = match &command {
            Command::Seed(many) => Some(Command::Seed(many.clone())),
            Command::Read(many) => Some(Command::Read(many.clone())),
            _ => None,
        };
        if self.is_prompt || again.is_some() {
            match self.client.reach().await {
                Err(Error::Unreachable(_)) => _ = self.change_node().await,
                _ => self.known.refresh(&mut self.client).await,
            }
        }

        let outcome = self.execute(command).await;
        if !matches!(outcome, Err(Failure::Client(Error::Unreachable(_) | Error::Unknown(_)))) {
            return outcome;
        }

        // The next command of a prompt needs a running node too, even if this one isn't repeated.
        let has_node = self.change_node().await;
        if has_node && let Some(command) = again {
            return self.execute(command).await;
        }
        outcome
    }

    /// Executes a command. If no node answers, a line on standard error says what is at the address
    /// instead, as far as that can be found out.
    pub async fn run(&mut self, command: Command) -> Outcome {
        let outcome = self.execute_anywhere(command).await;

        if let Err(Failure::Client(Error::Unreachable(_) | Error::Unknown(_))) = outcome
            && let Some(tip) =
                diagnosis::explain_silence(&self.options, self.client.address()).await
        {
            eprintln!("cachecli: {tip}");
        }
        if let Err(failure) = &outcome
            && let Some(tip) = login::tip(self.options.login.as_ref(), failure.name())
        {
            eprintln!("cachecli: {tip}");
        }
        outcome
    }

    async fn execute(&mut self, command: Command) -> Outcome {
        global_options::check(&self.options, &command)?;

        match command {
            Command::Set { key, value, ttl, keep_ttl, nx, xx } => {
                let expiry = ttl.map_or(Expiry::Never, after);
                let expiry = if keep_ttl { Expiry::Keep } else { expiry };
                let condition = match (nx, xx) {
                    (true, _) => Condition::IfAbsent,
                    (_, true) => Condition::IfPresent,
                    _ => Condition::Always,
                };
                self.set(&key, value, expiry, condition).await
            }
            Command::Cas { key, value, old, version } => {
                let condition = match old {
                    Some(old) => Condition::IfValue(old),
                    None => Condition::IfVersion(version.unwrap_or_default()),
                };
                self.set(&key, value, Expiry::Keep, condition).await
            }
            Command::Get { key, stale } => self.get(key, stale).await,
            Command::Mget { keys, stale } => self.mget(keys, stale).await,
            Command::Del { keys } => self.del(keys).await,
            Command::Exists { key } => {
                let exists = self.client.exists(self.key(&key)?).await?;
                let exit = u8::from(!exists);
                Ok(Shown::text(yes(exists), json!({ "exists": exists })).exiting(exit))
            }
            Command::Ttl { key } => self.ttl(key).await,
            Command::Expire { key, after: wait } => {
                match self.client.expire(self.key(&key)?, after(wait)).await? {
                    true => Ok(done("OK")),
                    false => Err(missing(&key)),
                }
            }
            Command::Persist { key } => self.persist(key).await,
            Command::Incr { key, by } => {
                let number = self.client.increment(self.key(&key)?, by).await?;
                Ok(Shown::text(number.to_string(), json!({ "value": number })))
            }
            Command::Subscribe(channels) => {
                subscribe::run(&self.options, "subscribe", channels).await
            }
            Command::Psubscribe(channels) => {
                subscribe::run(&self.options, "psubscribe", channels).await
            }
            Command::Ssubscribe(channels) => {
                subscribe::run(&self.options, "ssubscribe", channels).await
            }
            Command::Call { words, stale } if lacks_cursor(&words) => self.scan(words, stale).await,
            Command::Call { words, stale } => {
                let words = self.with_keys(words)?;
                let value = across::run_call(self, &words, consistency(stale)).await?;
                Ok(Shown::result(&value).exiting(u8::from(value == request::Value::Null)))
            }
            Command::Increx { mut args } => {
                args.insert(0, "increx".into());
                let words = self.with_keys(args)?;
                let usage = |why| Failure::Usage(format!("{why}; see increx --help"));
                let operation = Operation::parse(self.options.db, &words).map_err(usage)?;
                Ok(Shown::result(&self.client.run_operation(operation).await?))
            }
            Command::Seed(many) => seed::write(self, &many).await,
            Command::Read(many) => seed::read(self, &many).await,
            Command::Runset => seed::run_set(self).await,
            Command::Runget => seed::run_get(self).await,
            Command::Bench(plan) => bench::run(&self.options, &plan),
            Command::Backup(plan) => backup::run(&self.options, &plan, self.is_prompt),
            Command::Import(plan) => import::run(self, &plan).await,
            Command::Shards { change } => shards::run(self, change).await,
            Command::Export(plan) => export::run(&self.options, &plan),
            Command::Cert(plan) => cert::run(&plan),
            Command::Passwd(plan) => passwd::run(self, &plan).await,
            Command::Tls { policy } => security::set_tls(self, policy == TlsPolicy::Require).await,
            Command::NodeKey => {
                self.client.secure(SecurityChange::NewNodeKey).await?;
                Ok(done(
                    "the leader generates a new key; `cachecli status` names members that lack it",
                ))
            }
            Command::Status => status::show(self).await,
            Command::CanStop { node, wait } => {
                can_stop::run(self, &node, wait.unwrap_or_default()).await
            }
            Command::Upgrade { check } => upgrade::run(self, check).await,
            Command::Members => status::members(self).await,
            Command::Join { name, peer_address } => {
                self.client.join(name.clone(), peer_address).await?;
                Ok(done(&format!("{name} joins")))
            }
            Command::Promote { name } => self.promote(name).await,
            Command::Leave { name } => {
                // A user may have the permission to remove members, but not to list them.
                let before = self.client.members().await.unwrap_or_default();
                self.client.leave(name.clone()).await?;
                can_stop::warn_of_no_spare_voter(&self.options, before).await;
                Ok(done(&format!("{name} is removed; {}", Membership::WAY_BACK)))
            }
            Command::Replace { old, peer_address } => {
                self.client.replace(old.clone(), peer_address.clone()).await?;
                Ok(done(&format!("the node at {peer_address} takes the place of {old}")))
            }
            Command::Bootstrap { without, yes } => self.bootstrap(without.concat(), yes).await,
            Command::Transfer { to } => {
                self.client.transfer(to).await?;
                Ok(done("leadership is handed over"))
            }
        }
    }

    async fn promote(&mut self, name: String) -> Outcome {
        self.client.promote(name.clone()).await?;
        Ok(done(&format!("{name} is a voter; if it has --read-replica, remove that flag")))
    }

    /// Whether there is a user at a terminal.
    pub fn can_ask(&self) -> bool {
        !self.is_prompt && std::io::stdin().is_terminal()
    }

    /// Asks the user, who has to be at a terminal.
    pub fn agrees(&self, warning: &str, question: &str) -> Result<bool, Failure> {
        if !self.can_ask() {
            return Err(Failure::Usage(format!("{warning} Add --yes to confirm that")));
        }

        eprint!("{warning} {question} [y/N] ");
        let answer = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
    }

    /// Asks for confirmation first: a node that is left out may be the last one that knows an
    /// earlier cluster.
    async fn bootstrap(&mut self, without: Vec<String>, is_confirmed: bool) -> Outcome {
        const WARNING: &str = "Only if that node never held data.";
        let names = without.join(", ");
        let question = format!("Bootstrap the cluster without {names}?");
        if !is_confirmed && !self.agrees(WARNING, &question)? {
            return Err(Failure::Condition("no cluster was bootstrapped".to_owned()));
        }

        self.client.found(without).await?;
        Ok(done(&format!("the cluster is bootstrapped without {names}")))
    }

    async fn set(
        &mut self,
        name: &Bytes,
        value: Bytes,
        expiry: Expiry,
        condition: Condition,
    ) -> Outcome {
        if name.is_empty() {
            eprintln!("cachecli: warning: the key is empty; is a shell variable unset?");
        }

        let shown_name = text(name);
        match self.client.set_with(self.key(name)?, value, expiry, condition).await? {
            SetOutcome::Stored { version } => Ok(Shown::text("OK", json!({ "version": version }))),
            SetOutcome::NotStored { version: 0 } => {
                Err(Failure::Condition(format!("not stored: {shown_name} is absent")))
            }
            SetOutcome::NotStored { version } => {
                Err(Failure::Condition(format!("not stored: {shown_name} is at version {version}")))
            }
        }
    }

    async fn get(&mut self, name: Bytes, stale: bool) -> Outcome {
        let item = self.client.get_with(self.key(&name)?, consistency(stale)).await?;
        item.map(|item| Shown::value(&item)).ok_or_else(|| missing(&name))
    }

    /// Shows a line for each key; raw output leaves missing keys out.
    async fn mget(&mut self, names: Vec<Bytes>, stale: bool) -> Outcome {
        let commands = self.keys(&names)?.into_iter().map(request::Command::Get).collect();
        let answers = across::run_batch(self, commands, consistency(stale)).await?;
        let item = |answer| match answer {
            Answer::Item(item) => Ok(item),
            other => {
                Err(Error::Refused(ErrorKind::Invalid, format!("unexpected reply: {other:?}")))
            }
        };
        let items = answers.into_iter().map(item).collect::<Result<Vec<_>, _>>()?;
        let missing = items.iter().any(Option::is_none);

        let mut json = serde_json::Map::new();
        let mut rows = Vec::new();
        let mut raw = Vec::new();
        for (name, item) in names.iter().zip(&items) {
            let Some(item) = item else {
                json.insert(text(name), Value::Null);
                rows.push(vec![escaped(name), "(missing)".to_owned()]);
                continue;
            };
            json.insert(text(name), item_json(item));
            rows.push(vec![escaped(name), escaped(&item.value)]);
            raw.extend([&name[..], b"\t", &item.value, b"\n"].concat());
        }

        let shown = Shown::rows(&["key", "value"], &rows, json.into()).with_raw(raw);
        Ok(shown.exiting(u8::from(missing)))
    }

    /// Follows the cursor of SCAN to its end.
    async fn scan(&mut self, mut args: Vec<Bytes>, stale: bool) -> Outcome {
        args.splice(1..1, ["0", "COUNT", "1000"].map(Bytes::from));
        let db = self.options.db;
        let mut keys = Vec::new();
        loop {
            let page = self.client.run_call_with(db, &args, consistency(stale)).await?;
            keys.extend(page.elements().flat_map(request::Value::elements).cloned());
            match page.elements().next() {
                Some(request::Value::Bytes(cursor)) if cursor != "0" => args[1] = cursor.clone(),
                _ => return Ok(Shown::result(&request::Value::List(keys))),
            }
        }
    }

    async fn del(&mut self, names: Vec<Bytes>) -> Outcome {
        let commands = self.keys(&names)?.into_iter().map(request::Command::Delete).collect();
        let answers = across::run_batch(self, commands, Consistency::Linearizable).await?;
        let removed = answers.iter().filter(|answer| matches!(answer, Answer::Integer(1))).count();
        let exit = u8::from(removed == 0);
        Ok(Shown::text(format!("{removed} removed"), json!({ "removed": removed })).exiting(exit))
    }

    async fn ttl(&mut self, name: Bytes) -> Outcome {
        match self.client.ttl(self.key(&name)?).await? {
            Ttl::Absent => Err(missing(&name)),
            Ttl::Never => Ok(Shown::text("no expiry", json!({ "ttl_ms": null }))),
            Ttl::Ms(ms) => Ok(Shown::text(format!("{ms} ms"), json!({ "ttl_ms": ms }))),
        }
    }

    async fn persist(&mut self, name: Bytes) -> Outcome {
        if self.client.persist(self.key(&name)?).await? {
            return Ok(done("OK"));
        }
        match self.client.exists(self.key(&name)?).await? {
            true => Ok(done("it had no expiry")),
            false => Err(missing(&name)),
        }
    }
}

impl Options {
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// Loads the login, and the files for TLS if an option or the scheme of an address asks for it.
    pub fn prepare(&mut self) -> Result<(), Failure> {
        self.trust = trust::load(self)?;
        self.login = self.login_flags.load()?;
        Ok(())
    }

    /// Creates a client without a session.
    pub fn client<A: AsRef<str>>(&self, addresses: &[A]) -> Client {
        let client = self.anonymous_client(addresses);
        match &self.login {
            Some(login) => client.with_login(&login.user, &login.password.0),
            None => client,
        }
    }

    /// Creates a client that doesn't log in.
    pub fn anonymous_client<A: AsRef<str>>(&self, addresses: &[A]) -> Client {
        let client = Client::new(addresses).with_timeout(self.timeout());
        match &self.trust {
            Some(trust) => client.with_tls(trust.clone()),
            None => client,
        }
    }
}

/// Whether these arguments are a SCAN with nothing but options.
fn lacks_cursor(args: &[Bytes]) -> bool {
    args[0].eq_ignore_ascii_case(b"scan")
        && args.get(1).is_none_or(|arg| arg.iter().all(u8::is_ascii_alphabetic))
}

fn consistency(stale: bool) -> Consistency {
    if stale { Consistency::Stale } else { Consistency::Linearizable }
}

fn after(wait: Duration) -> Expiry {
    Expiry::AfterMs(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX))
}

fn yes(is: bool) -> &'static str {
    if is { "yes" } else { "no" }
}

/// The result of a command that returns no value.
pub fn done(text: &str) -> Shown {
    Shown::text(text, json!({ "ok": true }))
}

/// A key or value as text. Bytes that are no UTF-8 become replacement characters.
fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A key or value for people. If it is no UTF-8, its bytes are escaped, such as `\xff`.
fn escaped(bytes: &Bytes) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

fn from_hex(digits: &Bytes) -> Result<Bytes, Failure> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(pair[0])? << 4 | digit(*pair.get(1)?)?) as u8);
    let wrong =
        || Failure::Usage(format!("--key-hex: write {:?} as pairs of hex digits", text(digits)));
    digits.chunks(2).map(byte).collect::<Option<Bytes>>().ok_or_else(wrong)
}

fn missing(name: &Bytes) -> Failure {
    Failure::Missing(text(name))
}
