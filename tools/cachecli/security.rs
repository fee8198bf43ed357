//! Asks nodes about their security, for `status`, `passwd` and `tls`.

use std::time::Duration;

use raftcache::client::{Client, Error};
use raftcache::request::security::LoginMode;
use raftcache::request::{Reply, Request, Security, SecurityChange};
use serde_json::{Value, json};

use crate::across;
use crate::commands::{Failure, Outcome, Session, done};

/// Number of requests that [`ask`] sends. Other clients may be served between two of them.
const SAMPLES: usize = 4;

/// The answer of a node.
pub struct Report {
    /// Its count of anonymous clients leaves out the client that has asked.
    pub security: Security,
    /// Whether the client that has asked has a valid password.
    pub has_password: bool,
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
        samples.windows(2).any(|it| it[0].anonymous_requests == it[1].anonymous_requests);
    let mut security = samples.pop().expect("the replies are decoded as those to SECURITY");
    security.anonymous_clients = security.anonymous_clients.saturating_sub((!has_password).into());
    Ok(Report { security, has_password })
}

/// Returns a node's anonymous clients after `time`, and its anonymous requests during that time.
/// Only the requests reveal clients that connect for a moment. This client counts in neither.
pub async fn watch(mut client: Client, time: Duration) -> Result<(u64, u64), Error> {
    let before = ask(&mut client).await?.security.anonymous_requests;
    tokio::time::sleep(time).await;
    let Report { security, has_password } = ask(&mut client).await?;
    // The count begins anew if the node has restarted.
    let requests = security.anonymous_requests;
    let requests = requests.checked_sub(before).unwrap_or(requests);
    let own = if has_password { 0 } else { SAMPLES as u64 };
    Ok((security.anonymous_clients, requests.saturating_sub(own)))
}

/// Returns the lines below the status table, for the nodes with these names. `latest` is the report
/// of the node that has applied most, or `None` if all are empty.
pub fn summary(nodes: &[(String, Security)], latest: Option<Security>) -> String {
    let all = || nodes.iter().map(|(_, security)| security);
    let any_is = |mode| all().any(|it| it.login == mode);
    let clients = all().map(|it| it.anonymous_clients).fold(0, u64::saturating_add);
    let clients = format!("clients without a valid password: {clients}");
    // If a node lags behind, the weakest mode is the one that matters.
    let mut text = if nodes.is_empty() {
        String::new()
    } else if any_is(LoginMode::Open) {
        format!("login: open; {clients}; `cachecli passwd` sets one\n")
    } else if any_is(LoginMode::Optional) {
        format!("login: optional; {clients}; `cachecli passwd --require` is next\n")
    } else {
        "login: required\n".to_owned()
    };
    let days =
        |(name, it): &(String, Security)| Some(format!("{name} {}", it.certificate_days_left?));
    let days = nodes.iter().filter_map(days).collect::<Vec<_>>().join(", ");
    if !days.is_empty() {
        let state = latest
            .map_or("not known yet", |it| if it.requires_tls { "required" } else { "optional" });
        text += &format!("TLS between nodes: {state}; days left of certificates: {days}\n");
    }
    text
}

/// Adds the fields about security to the JSON of a node. They are null if it didn't report them.
pub fn add_fields(json: &mut Value, security: Option<Security>) {
    json["login"] = json!(security.map(|it| it.login.name()));
    json["anonymous_clients"] = json!(security.map(|it| it.anonymous_clients));
    json["anonymous_requests"] = json!(security.map(|it| it.anonymous_requests));
    json["failed_logins"] = json!(security.map(|it| it.failed_logins));
    json["requires_tls"] = json!(security.map(|it| it.requires_tls));
    json["certificate_days_left"] = json!(security.and_then(|it| it.certificate_days_left));
}

/// Executes `tls`. The first shard's leader checks only its own members, so this asks the others.
pub async fn set_tls(session: &mut Session, is_required: bool) -> Outcome {
    session.client.reach().await?;
    let shards = if is_required { across::shards(session).await?.1 } else { Vec::new() };
    for shard in shards.iter().skip(1) {
        for member in across::members_of(&session.options, shard).await {
            let problem = match session.options.client(&[member.client_address]).security().await {
                Ok(Security { certificate_days_left: Some(0..), .. }) => continue,
                Ok(_) => "has no valid certificate".to_owned(),
                Err(error) => format!("can't be asked ({error})"),
            };
            let reason = format!("TLS stays as it is: {}/{} {problem}", shard.name, member.name);
            return Err(Failure::Condition(reason));
        }
    }
    session.client.secure(SecurityChange::RequireTls(is_required)).await?;
    let state = if is_required { "required" } else { "optional" };
    Ok(done(&format!("TLS between nodes is {state}")))
}
