//! Asks nodes about their security, for `status`, `passwd` and `tls`.

use std::time::{Duration, Instant};

use raftcache::client::{Client, Error};
use raftcache::request::security::LoginMode;
use raftcache::request::shards::{Shard, Stage};
use raftcache::request::{ErrorKind, Reply, Request, Security, SecurityChange};
use serde_json::{Value, json};

use crate::across;
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};
use crate::shards::{client_of, overview_at};

/// Number of requests that [`ask`] sends. Other clients may be served between two of them.
const SAMPLES: usize = 4;

/// The time that a node gets to open a tunnel to another shard.
const TUNNEL_PATIENCE: Duration = Duration::from_secs(4);

/// The answer of a node.
pub struct Report {
    /// Its count of anonymous clients leaves out the client that has asked.
    pub security: Security,
    /// Whether the client that has asked has a valid password.
    pub has_password: bool,
}

/// The numbers of a node's clients and requests that have no valid password.
pub struct Anonymous {
    pub clients: u64,
    pub requests: u64,
}

/// Asks a node about its security.
///
/// While the password is optional, a login succeeds with a wrong one too. But then the node counts
/// each request as anonymous. So two replies with the same count prove that the password is valid.
pub async fn ask(client: &mut Client) -> Result<Report, Error> {
    let mut samples = Vec::new();
    for reply in client.call_many(vec![Request::Security; SAMPLES]).await {
        if let Reply::Security(security) = reply? {
            samples.push(*security);
        }
    }

    let has_password =
        samples.windows(2).any(|pair| pair[0].anonymous_requests == pair[1].anonymous_requests);
    let mut security = samples.pop().expect("the replies are decoded as those to SECURITY");
    if !has_password {
        security.anonymous_clients = security.anonymous_clients.saturating_sub(1);
    }
    Ok(Report { security, has_password })
}

/// Returns a node's anonymous clients after `time`, and its anonymous requests during that time.
/// Only the requests reveal clients that connect for a moment. This client counts in neither.
pub async fn watch(mut client: Client, time: Duration) -> Result<Anonymous, Error> {
    let before = ask(&mut client).await?.security.anonymous_requests;
    tokio::time::sleep(time).await;
    let Report { security, has_password } = ask(&mut client).await?;

    // The count is reset if the node has restarted.
    let requests = security.anonymous_requests;
    let requests = requests.checked_sub(before).unwrap_or(requests);
    let own = if has_password { 0 } else { SAMPLES as u64 };
    Ok(Anonymous { clients: security.anonymous_clients, requests: requests.saturating_sub(own) })
}

/// Returns the lines below the status table, for the nodes with these names. `latest` is the report
/// of the node that has applied most, or `None` if no node has applied an entry.
pub fn summary(
    nodes: &[(String, Security)],
    latest: Option<Security>,
    has_own_password: bool,
) -> String {
    let all = || nodes.iter().map(|(_, security)| security);
    let any_is = |mode| all().any(|security| security.login == mode);
    let clients = all().map(|security| security.anonymous_clients).fold(0, u64::saturating_add);
    let clients = format!("clients without a valid password: {clients}");
    let access = if has_own_password {
        "only nodes that were started with a password keep them out"
    } else {
        "they can reach keys"
    };

    // If a node lags behind, the weakest mode is the one that matters.
    let mut text = if nodes.is_empty() {
        String::new()
    } else if any_is(LoginMode::Open) {
        format!("login: open; {clients}; {access}; `cachecli passwd` sets one\n")
    } else if any_is(LoginMode::Optional) {
        format!("login: optional; {clients}; {access}; `cachecli passwd --require` is next\n")
    } else {
        "login: required\n".to_owned()
    };

    let days = |(name, security): &(String, Security)| {
        Some(format!("{name} {}", security.certificate_days_left?))
    };
    let days = nodes.iter().filter_map(days).collect::<Vec<_>>().join(", ");
    if !days.is_empty() {
        let state = match latest {
            Some(security) if security.requires_tls => "required",
            Some(_) => "optional",
            None => "not known yet",
        };
        text += &format!("TLS between nodes: {state}; days left of certificates: {days}\n");
    }
    text
}

/// Adds the fields about security to the JSON of a node. They are null if it didn't report them.
pub fn add_fields(json: &mut Value, security: Option<Security>) {
    json["login"] = json!(security.map(|security| security.login.name()));
    json["anonymous_clients"] = json!(security.map(|security| security.anonymous_clients));
    json["anonymous_requests"] = json!(security.map(|security| security.anonymous_requests));
    json["failed_logins"] = json!(security.map(|security| security.failed_logins));
    json["requires_tls"] = json!(security.map(|security| security.requires_tls));
    json["certificate_days_left"] =
        json!(security.and_then(|security| security.certificate_days_left));
}

/// Executes `tls`.
pub async fn set_tls(session: &mut Session, is_required: bool) -> Outcome {
    session.client.reach().await?;
    let (_, shards) = across::shards(session).await?;
    if is_required {
        check_shards(&session.options, &shards).await?;
    }

    match session.client.secure(SecurityChange::RequireTls(is_required)).await {
        Err(Error::Unknown(_) | Error::Refused(ErrorKind::NoLeader, _))
            if !is_required && shards.len() > 1 =>
        {
            allow_in_each(session, &shards).await?;
        }
        result => _ = result?,
    }

    let state = if is_required { "required" } else { "optional" };
    Ok(done(&format!("TLS between nodes is {state}")))
}

/// Checks that no node of any shard would be cut off. The first shard's leader checks only its own
/// members, and only their links with each other.
async fn check_shards(options: &Options, shards: &[Shard]) -> Result<(), Failure> {
    if shards.len() < 2 {
        return Ok(());
    }

    let mut nodes = Vec::new();
    for shard in shards {
        for member in across::members_of(options, shard).await {
            let name = format!("{}/{}", shard.name, member.name);
            nodes.push((name, options.client(&[member.client_address])));
        }
    }

    let refusal = |name: &str, problem: &str| {
        Failure::Condition(format!("TLS stays as it is: {name} {problem}"))
    };
    for (name, client) in &mut nodes {
        match client.security().await {
            Ok(Security { certificate_days_left: Some(0..), .. }) => {}
            Ok(_) => return Err(refusal(name, "has no valid certificate")),
            Err(error) => return Err(refusal(name, &format!("can't be asked ({error})"))),
        }
    }

    for (name, client) in &mut nodes {
        if let Some(other) = shard_without_tls(client).await? {
            let problem =
                format!("doesn't reach shard {other} with TLS: give all nodes the same CA");
            return Err(refusal(name, &problem));
        }
    }
    Ok(())
}

/// Returns the name of a shard to which a node has no tunnel with TLS. A tunnel may be opening.
async fn shard_without_tls(client: &mut Client) -> Result<Option<String>, Error> {
    let start = Instant::now();
    loop {
        let view = overview_at(client).await?;
        let lacks_tls = |shard: &&Shard| {
            let has_tls = view.health_of(shard.id).is_some_and(|health| health.has_tls);
            shard.id != view.own && shard.stage != Stage::Gone && !has_tls
        };
        let other = view.map.shards.iter().find(lacks_tls);
        if other.is_none() || start.elapsed() > TUNNEL_PATIENCE {
            return Ok(other.map(|shard| shard.name.clone()));
        }
        tokio::time::sleep(TUNNEL_PATIENCE / 20).await;
    }
}

/// Stops requiring TLS in shards that don't reach each other. The first shard has to begin, or it
/// would give the requirement back to the others.
async fn allow_in_each(session: &mut Session, shards: &[Shard]) -> Result<(), Error> {
    let allow = SecurityChange::RequireTls(false);
    for shard in shards {
        // Any other error only says that this shard can't tell the others.
        let result = client_of(&session.options, shard).secure(allow.clone()).await;
        if let Err(Error::Unreachable(why)) = result {
            eprintln!("cachecli: shard {} can't be told: {why}", shard.name);
        }
    }

    let start = Instant::now();
    loop {
        match session.client.secure(allow.clone()).await {
            Err(_) if start.elapsed() < TUNNEL_PATIENCE => {
                tokio::time::sleep(TUNNEL_PATIENCE / 20).await;
            }
            result => return result.map(drop),
        }
    }
}
