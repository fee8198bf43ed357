//! `passwd`: turns on authentication in two steps, and changes a password without downtime.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use raftcache::client::Error;
use raftcache::request::ErrorKind;
use raftcache::request::security::{
    DEFAULT_USER, LoginMode, Password, PasswordHash, Rule, SecurityChange,
};
use raftcache::request::warnings::Kind;
use raftcache::util::units::duration;
use serde_json::json;
use tokio::task::JoinSet;

use crate::commands::{Failure, Outcome, Session};
use crate::login::{self, Login};
use crate::output::Shown;
use crate::security::Anonymous;
use crate::{across, security, status};

#[derive(Debug, Clone, clap::Args)]
pub struct Passwd {
    /// A file with the new password. Without this, a cluster that has no password gets the one that
    /// you log in with; otherwise it is read from the terminal or from standard input
    #[arg(long, value_name = "FILE", group = "step")]
    new_password_file: Option<PathBuf>,
    /// Refuse clients without the password from now on, unless a node still serves some
    #[arg(long, group = "step")]
    require: bool,
    /// With --require: don't look for such clients first
    #[arg(long, requires = "require", conflicts_with_all = ["retire", "new_password_file"])]
    force: bool,
    /// Remove all passwords of your user, except the one that you log in with
    #[arg(long, group = "step")]
    retire: bool,
    /// How long to count requests without a valid password
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    watch: Duration,
}

/// Whether a command has changed the cluster's passwords or its login mode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Changed,
    Unchanged,
}

/// Executes `passwd`.
pub async fn run(session: &mut Session, plan: &Passwd) -> Outcome {
    // An older connection may still be logged in with a password that has since been removed.
    session.client.disconnect();
    let report = security::ask(&mut session.client).await?;

    match report.security.login {
        LoginMode::Required if plan.require => {
            Ok(login_required("clients have to log in already", Effect::Unchanged))
        }
        LoginMode::Required if plan.retire => retire(session).await,
        LoginMode::Required => add(session, plan).await,
        _ if plan.retire => refuse(
            "the cluster doesn't require a password, so it has none to retire: run `cachecli \
                 passwd --new-password-file FILE`, and then `cachecli passwd --require`",
        ),
        LoginMode::Open if plan.require => {
            refuse("the cluster has no password yet: run `cachecli passwd` first")
        }
        LoginMode::Optional if plan.require => require(session, plan).await,
        LoginMode::Optional if plan.new_password_file.is_none() => {
            if session.options.login.is_some() && !report.has_password {
                eprintln!("cachecli: warning: the password that you gave isn't the cluster's");
            }
            show_clients(session, plan, Effect::Unchanged).await
        }
        LoginMode::Open | LoginMode::Optional => offer(session, plan).await,
    }
}

/// The first step: sets a password that is optional.
async fn offer(session: &mut Session, plan: &Passwd) -> Outcome {
    let is_default = user(session) == DEFAULT_USER;
    let password = match given_password(session) {
        Some(password) if is_default && plan.new_password_file.is_none() => password,
        _ => new_password(session, plan)?,
    };

    session.client.secure(SecurityChange::OfferPassword(PasswordHash::of(&password.0))).await?;
    if is_default {
        log_in_with(session, password);
    }
    show_clients(session, plan, Effect::Changed).await
}

/// The second step. Even `--force` needs a valid password, so that operators can't lock themselves
/// out.
async fn require(session: &mut Session, plan: &Passwd) -> Outcome {
    if given_password(session).is_none() {
        log_in_with(session, typed_password(session, "Password: ", "--password-file")?);
    }
    if !security::ask(&mut session.client).await?.has_password {
        return refuse(
            "the password that you gave isn't the cluster's, so you would be locked out: give the \
             correct one, or replace it with `cachecli passwd --new-password-file FILE`",
        );
    }

    let nodes = if plan.force { Vec::new() } else { watch_all(session, plan).await? };
    let obstacles = nodes.iter().filter_map(|(name, counts)| match counts {
        Ok(Anonymous { clients: 0, requests: 0 }) => None,
        Ok(Anonymous { clients, requests }) => Some(format!(
            "\n  {name} serves clients without it (connected: {clients}, requests: {requests})"
        )),
        Err(error) => Some(format!("\n  {name} can't be asked ({error})")),
    });
    let obstacles: String = obstacles.collect();
    if !obstacles.is_empty() {
        return refuse(&format!(
            "the password stays optional; correct this, or add --force:{obstacles}"
        ));
    }

    session.client.secure(SecurityChange::RequirePassword).await?;
    Ok(login_required("clients have to log in now", Effect::Changed))
}

/// Gives the user another password, in a cluster that requires authentication.
async fn add(session: &mut Session, plan: &Passwd) -> Outcome {
    let name = user(session);
    let password = new_password(session, plan)?;
    let text = format!(
        "The user {name:?} has the new password, and the older ones still work. Give it to all \
         clients\nand nodes. Then log in with it, and run `cachecli passwd --retire`."
    );

    let rules = vec![Rule::AddPassword(PasswordHash::of(&password.0))];
    session.client.secure(SecurityChange::SetUser { name, rules }).await?;
    log_in_with(session, password);
    Ok(login_required(&text, Effect::Changed))
}

/// Removes all passwords of the user but the one of the login.
async fn retire(session: &mut Session) -> Outcome {
    let Some(password) = given_password(session) else {
        return refuse("log in with the password that you want to keep");
    };
    let name = user(session);
    let hash = PasswordHash::of(&password.0);
    let text = format!("the user {name:?} has only the password that you logged in with");

    // The first rule makes the change fail if the user doesn't have this password.
    let rules = vec![Rule::RemovePassword(hash), Rule::ResetPasswords, Rule::AddPassword(hash)];
    let result = session.client.secure(SecurityChange::SetUser { name, rules }).await;

    let note = name_local_passwords(session).await;
    match result {
        Ok(_) => Ok(login_required(&(text + &note), Effect::Changed)),
        Err(Error::Refused(ErrorKind::Invalid, _)) if !note.is_empty() => refuse(&format!(
            "the cluster doesn't have the password that you logged in with, so nothing was retired{note}"
        )),
        Err(error) => Err(error.into()),
    }
}

/// Returns a further line that names the members with a password of their own, if there are any.
async fn name_local_passwords(session: &mut Session) -> String {
    let names = status::members_with(session, Kind::PasswordOnlyHere).await.unwrap_or_default();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "\nThese members also accept the password that they were started with, which the cluster doesn't \
         have: {}. Give every member the password that your clients should use, and restart those \
         that you change.",
        names.join(", ")
    )
}

/// The name of a member, and the result of [`security::watch`].
type Watched = (String, Result<Anonymous, Error>);

async fn watch_all(session: &mut Session, plan: &Passwd) -> Result<Vec<Watched>, Error> {
    let mut members = session.client.members().await?;
    let (own, shards) = across::shards(session).await?;
    for shard in shards.iter().filter(|shard| shard.id != own) {
        for mut member in across::members_of(&session.options, shard).await {
            member.name = format!("{}/{}", shard.name, member.name);
            members.push(member);
        }
    }

    // Its node would count this connection, if it has no valid password.
    session.client.disconnect();
    let mut watched = JoinSet::new();
    for member in members {
        let counts = security::watch(session.options.client(&[member.client_address]), plan.watch);
        watched.spawn(async { (member.name, counts.await) });
    }
    let mut nodes = watched.join_all().await;
    nodes.sort_by(|(name, _), (other, _)| name.cmp(other));
    Ok(nodes)
}

async fn show_clients(session: &mut Session, plan: &Passwd, effect: Effect) -> Outcome {
    let mut nodes = Vec::new();
    let mut rows = Vec::new();
    for (name, counts) in watch_all(session, plan).await? {
        match counts {
            Ok(Anonymous { clients, requests }) => {
                nodes.push(json!({ "id": name, "clients": clients, "requests": requests }));
                rows.push(vec![name, clients.to_string(), requests.to_string()]);
            }
            Err(error) => {
                nodes.push(json!({ "id": name, "error": error.to_string() }));
                rows.push(vec![name, "unreachable".to_owned(), "-".to_owned()]);
            }
        }
    }

    let is_changed = effect == Effect::Changed;
    let requests = format!("requests without it in {:?}", plan.watch);
    let json = json!({ "login": "optional", "changed": is_changed, "nodes": nodes });
    let state = if is_changed { "is set" } else { "was set before, and is unchanged" };
    let note = format!(
        "The password {state}. Give it to all clients, then run `cachecli passwd --require`.\n\
         Give it to the nodes last, because a node with a password refuses clients without one.\n"
    );
    Ok(Shown::rows(&["id", "clients without the password", &requests], &rows, json)
        .with_note(&note))
}

fn login_required(text: &str, effect: Effect) -> Shown {
    let is_changed = effect == Effect::Changed;
    Shown::text(text, json!({ "login": "required", "changed": is_changed }))
}

fn refuse(reason: &str) -> Outcome {
    Err(Failure::Condition(reason.to_owned()))
}

fn user(session: &Session) -> String {
    session.options.login.as_ref().map_or(DEFAULT_USER, |login| &login.user).to_owned()
}

fn given_password(session: &Session) -> Option<Password> {
    let password = &session.options.login.as_ref()?.password;
    if password.0.is_empty() { None } else { Some(password.clone()) }
}

/// Uses this password from now on, also for the next commands of the prompt.
fn log_in_with(session: &mut Session, password: Password) {
    let source = "the command passwd".to_owned();
    session.options.login = Some(Login { user: user(session), password, source });
    session.client = Session::new(&session.options).client;
}

fn new_password(session: &Session, plan: &Passwd) -> Result<Password, Failure> {
    if let Some(path) = &plan.new_password_file {
        return login::read_file(path);
    }
    let password = typed_password(session, "New password: ", "--new-password-file")?;
    if io::stdin().is_terminal() && login::ask("Repeat it: ")? != password {
        return Err(Failure::Usage("the two passwords differ, so nothing was changed".to_owned()));
    }
    Ok(password)
}

/// Reads a password from the terminal or from standard input. `flag` names a file instead.
fn typed_password(session: &Session, question: &str, flag: &str) -> Result<Password, Failure> {
    if io::stdin().is_terminal() {
        login::ask(question)
    } else if session.is_prompt {
        Err(Failure::Usage("standard input holds commands, so put the password in a file".into()))
    } else {
        login::read(Ok(io::stdin()), &format!("standard input, or from {flag},"))
    }
}
