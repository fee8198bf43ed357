//! `status` and `members`: one table over all nodes.
//!
//! Any node knows the members, and each member is asked for its own status. The row of a member
//! that doesn't answer says "unreachable", even if a node with another identity answers in its
//! place. A node that belongs to another cluster than most gets a warning, and no lag.

mod members;
mod outside;
mod read_replicas;

pub use members::members;
pub use outside::is_outside;
use read_replicas::{ask_read_replicas, mark_read_replicas, read_replicas_at};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use raftcache::client::{Client, Error};
use raftcache::format::{Feature, Program};
use raftcache::request::released::Reason;
use raftcache::request::shards::Shard;
use raftcache::request::warnings::{self, Kind, Level, Warning};
use raftcache::request::{ErrorKind, EvictionPolicy, MemberInfo, Security, Status, Version};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::args::Options;
use crate::commands::{Outcome, Session};
use crate::output::{Shown, raw_rows, size};
use crate::shards::overview_at;
use crate::upgrade::version_at;
use crate::{across, memory, security};

/// How long to wait for a node's status. A healthy node answers at once.
pub const PATIENCE: Duration = Duration::from_secs(1);

/// The exit code without a leader, with unavailable slots, or with several clusters. A refused
/// write has the same exit code.
const UNHEALTHY: u8 = 4;

const HEADER: [&str; 11] =
    ["id", "client", "peer", "role", "term", "commit", "applied", "log", "keys", "memory", "lag"];

/// A member, and the status and version that it reported.
pub struct Node {
    pub member: MemberInfo,
    /// The address at which it was asked.
    address: String,
    pub status: Result<Status, Error>,
    /// Its role according to another node, if this machine can't reach it.
    reported_role: Option<&'static str>,
    /// Whether the member is a read replica.
    is_read_replica: bool,
    /// The read replicas that its node has named.
    pub read_replicas: BTreeSet<u128>,
    /// The status of another node that has answered at the member's address.
    stranger: Option<Status>,
    pub version: Option<Version>,
    /// `None` if the node didn't answer, or runs version 0.1.
    pub security: Option<Security>,
    /// The eviction policy, if the node has its own and has told it.
    pub policy: Option<EvictionPolicy>,
    /// The time since which its history has every state, if it has one and has told it.
    history_since: Option<Timestamp>,
    /// Whether it has a certificate, and has told that it also serves clients without TLS.
    is_tls_optional: bool,
    /// Its state in its own directory of members, if its version tells that.
    state: Option<String>,
    /// Whether it has told that a client has sent SAVE or BGSAVE lately.
    has_ignored_save: bool,
    /// The name of its shard, in the status of a cluster with shards.
    shard: Option<String>,
}

impl Node {
    /// Its name in the lines below the table.
    fn name(&self) -> String {
        self.shard.as_ref().map(|it| format!("{it}/")).unwrap_or_default() + &self.member.name
    }

    /// The word for its role in a table, given the role that it or another node has reported.
    fn role(&self, reported: &'static str) -> &'static str {
        if self.is_read_replica && reported == "learner" { "replica" } else { reported }
    }

    /// The status of the node at the member's address, whichever that is.
    fn answer(&self) -> Option<&Status> {
        self.status.as_ref().ok().or(self.stranger.as_ref())
    }

    /// The warnings and notices of the node at the member's address.
    fn warnings(&self) -> Vec<Warning> {
        let Some(status) = self.answer() else { return Vec::new() };
        warnings::of_node(status, self.has_ignored_save)
    }

    /// Returns the status if the node belongs to this cluster. A node that hasn't joined one yet
    /// (its cluster is 0) counts as a node of any cluster.
    pub fn of(&self, cluster: u128) -> Option<&Status> {
        let is_stranger = |status: &Status| ![0, cluster].contains(&status.cluster);
        self.status.as_ref().ok().filter(|status| !is_stranger(status))
    }
}

/// Returns the cluster that most of the nodes belong to. With equal numbers it is the one with the
/// higher commit index.
pub fn home(nodes: &[Node]) -> u128 {
    let mut clusters: BTreeMap<u128, (usize, u64)> = BTreeMap::new();
    for status in nodes.iter().filter_map(|node| node.status.as_ref().ok()) {
        let (count, commit) = clusters.entry(status.cluster).or_default();
        (*count, *commit) = (*count + 1, status.commit.max(*commit));
    }
    clusters.remove(&0);
    clusters.into_iter().max_by_key(|&(_, rank)| rank).map_or(0, |(cluster, _)| cluster)
}

/// Asks a node for the members. Nodes of version 0.1 answer only without a login.
pub async fn ask_members(session: &mut Session) -> Result<Vec<MemberInfo>, Error> {
    let Session { client, options, .. } = session;
    match client.members().await {
        Err(error @ Error::Unreachable(_)) if options.login.is_some() => {
            options.anonymous_client(&options.addr).members().await.or(Err(error))
        }
        members => members,
    }
}

/// Asks one member. It uses a single connection, which the count of clients can leave out.
pub async fn ask(options: Options, member: MemberInfo) -> Node {
    let (address, timeout) = ([&member.client_address], options.timeout().min(PATIENCE));
    let mut client = options.client(&address).with_timeout(timeout);
    let mut status = client.status().await;
    if matches!(&status, Err(Error::Unreachable(reason)) if Reason::LacksPasswords.matches(reason))
    {
        client = options.anonymous_client(&address).with_timeout(timeout);
        status = client.status().await;
    }
    let stranger = status.as_ref().ok().filter(|it| it.node != member.node).cloned();
    if let Some(Status { name, node, .. }) = &stranger {
        let mut found =
            format!("another node answers there, {name:?} with the identity {node:032x}");
        if *name == member.name {
            found += "; if it is to replace this member, its log says when it will";
        }
        status = Err(Error::Unreachable(format!("{}: {found}", member.client_address)));
    }
    let (mut version, mut security) = (None, None);
    if !matches!(status, Err(Error::Unreachable(_))) {
        version = version_at(&mut client).await;
    }
    if version.as_ref().is_some_and(|it| it.program != Program::first()) {
        security = security::ask(&mut client).await.ok().map(|report| report.security);
    }
    let mut policy = None;
    if version.as_ref().is_some_and(|it| memory::are_per_node(it.format)) && options.trust.is_none()
    {
        let asked = tokio::time::timeout(timeout, memory::ask_policy(&member.client_address));
        policy = asked.await.ok().flatten();
    }
    let mut read_replicas = BTreeSet::new();
    if let (Ok(status), Some(version)) = (&status, &version) {
        read_replicas = ask_read_replicas(&mut client, &status.members, version).await;
    }
    let mut info = String::new();
    if version.as_ref().is_some_and(|it| it.program.reads.has(Feature::History)) {
        info = ask_info(&mut client).await.unwrap_or_default();
    }
    let since_s = number_in(&info, "raft_history_since").filter(|&seconds| seconds > 0);
    let history_since = since_s.and_then(|seconds| Timestamp::from_second(seconds).ok());
    let has_certificate = security.is_some_and(|it| it.certificate_days_left.is_some());
    let is_tls_optional = has_certificate && number_in(&info, "raft_tls_only") == Some(0);
    let address = member.client_address.clone();
    Node {
        member,
        address,
        status,
        reported_role: None,
        is_read_replica: false,
        read_replicas,
        stranger,
        version,
        security,
        policy,
        history_since,
        is_tls_optional,
        state: field_in(&info, "raft_member_state").map(str::to_owned),
        has_ignored_save: number_in(&info, "raft_ignored_save") == Some(1),
        shard: None,
    }
}

async fn ask_info(client: &mut Client) -> Option<String> {
    let info = client.run_call(0, &["INFO", "raftcache"]).await.ok()?;
    String::from_utf8(info.text()?.to_vec()).ok()
}

/// The value of a field of INFO, if the node's version has it.
fn field_in<'a>(info: &'a str, field: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
}

fn number_in(info: &str, field: &str) -> Option<i64> {
    field_in(info, field)?.parse().ok()
}

/// A line that names the nodes which answer, but aren't offered to clients.
fn loading(nodes: &[Node]) -> String {
    let is_loading = |node: &&Node| node.state.as_deref() == Some("loading");
    let names = Vec::from_iter(nodes.iter().filter(is_loading).map(Node::name));
    if names.is_empty() {
        return String::new();
    }
    format!("running, but not offered to clients: {}\n", names.join(", "))
}

/// A line that names the nodes whose clients may omit TLS. This is no warning, because a cluster
/// may serve some clients on a trusted network.
fn optional_tls(nodes: &[Node]) -> String {
    let names = Vec::from_iter(nodes.iter().filter(|node| node.is_tls_optional).map(Node::name));
    if names.is_empty() {
        return String::new();
    }
    format!("clients may omit TLS at {}; --tls only refuses them\n", names.join(", "))
}

/// A line for each notice of each node.
fn notices(nodes: &[Node]) -> String {
    let mut lines = Vec::new();
    for node in nodes {
        for notice in node.warnings().iter().filter(|warning| warning.row().level == Level::Notice)
        {
            lines.push(format!("notice: {}: {notice}\n", node.name()));
        }
    }
    lines.concat()
}

/// A line for each node that has a history.
fn histories(nodes: &[Node]) -> String {
    let line = |node: &Node| {
        Some(format!("history: {} reaches back to {}\n", node.name(), node.history_since?))
    };
    nodes.iter().filter_map(line).collect()
}

/// Asks a node for the members, and then every member for its status. The result is sorted by name.
pub async fn ask_all(session: &mut Session) -> Result<Vec<Node>, Error> {
    let members = ask_members(session).await?;
    let read_replicas = read_replicas_at(session, &members).await;
    // Its node would count this connection among the clients without a password.
    session.client.disconnect();
    let mut nodes = ask_each(&session.options, members).await;
    mark_read_replicas(&mut nodes, read_replicas);
    Ok(nodes)
}

async fn ask_each(options: &Options, members: Vec<MemberInfo>) -> Vec<Node> {
    let asked: JoinSet<_> = members.into_iter().map(|it| ask(options.clone(), it)).collect();
    let mut nodes = asked.join_all().await;
    nodes.sort_by(|a, b| (&a.member.name, a.member.node).cmp(&(&b.member.name, b.member.node)));
    nodes
}

/// Asks the node of the session, which knows no members because it hasn't joined a cluster.
async fn ask_joining_node(session: &mut Session) -> Result<Node, Error> {
    let Status { name, node, .. } = session.client.status().await?;
    let (client_address, peer_address) = (session.client.address().to_owned(), "-".to_owned());
    let (voter, leader, durable) = (false, false, None);
    let member = MemberInfo { name, node, peer_address, client_address, voter, leader, durable };
    session.client.disconnect();
    Ok(ask(session.options.clone(), member).await)
}

/// `status`
pub async fn show(session: &mut Session) -> Outcome {
    let mut nodes = ask_all(session).await?;
    let (own, shards) = if nodes.is_empty() {
        nodes.push(ask_joining_node(session).await?);
        Default::default()
    } else {
        across::shards(session).await?
    };
    let mut near = if shards.is_empty() { Vec::new() } else { std::mem::take(&mut nodes) };
    for shard in &shards {
        let options = &session.options;
        let found = match shard.id == own {
            true => std::mem::take(&mut near),
            false => ask_each(options, across::members_of(options, shard).await).await,
        };
        nodes.extend(found.into_iter().map(|it| Node { shard: Some(shard.name.clone()), ..it }));
    }
    refuse_if_denied(nodes.iter().map(|node| &node.status))?;
    let hearsay = outside::complete(&session.options, &mut nodes, &shards).await?;
    mark_read_replicas(&mut nodes, BTreeSet::new());
    let (mut rows, mut json, mut reports) = (Vec::new(), Vec::new(), Vec::new());
    let (mut note, mut latest, mut has_leader) = (String::new(), None, true);
    for nodes in nodes.chunk_by(|a, b| a.shard == b.shard) {
        let shard = shards.iter().find(|it| Some(&it.name) == nodes[0].shard.as_ref());
        let home = shard.map_or_else(|| home(nodes), |it| it.id);
        let commit = nodes.iter().filter_map(|it| Some(it.of(home)?.commit)).max().unwrap_or(0);
        let lag = |node: &Node| Some(commit.saturating_sub(node.of(home)?.applied));
        rows.extend(nodes.iter().map(|node| row(node, lag(node))));
        json.extend(nodes.iter().map(|node| node_json(node, lag(node))));
        note.extend(old_format_warning(nodes, home));
        note.extend(
            nodes.iter().map(|it| warnings(it, home)).chain([memory_warnings(nodes, home)]),
        );
        let own = nodes.iter().filter(|node| node.of(home).is_some());
        reports.extend(own.filter_map(|node| Some((node.name(), node.security?))));
        let applied = nodes.iter().filter_map(|it| Some((it.of(home)?.applied, it.security?)));
        latest = latest.or(applied.filter(|it| it.0 > 0).max_by_key(|it| it.0));
        let knows_leader = |node: &Node| node.of(home).is_some_and(|it| it.leader.is_some());
        has_leader &= nodes.iter().any(|node| knows_leader(node) || node.reported_role.is_some());
    }
    let note = security::summary(&reports, latest.map(|(_, security)| security))
        + &optional_tls(&nodes)
        + &loading(&nodes)
        + &histories(&nodes)
        + &hearsay
        + &notices(&nodes)
        + &note;
    let is_split = warn_of_several_clusters(&session.options, &nodes, &shards).await;
    let is_whole = shards.len() < 2 || reach_all_slots(&session.options, &nodes).await;
    let mut kinds = nodes.iter().flat_map(Node::warnings).map(|warning| warning.row().kind);
    let is_called =
        kinds.any(|kind| matches!(kind, Kind::CalledByOtherCluster | Kind::BlockedByOtherCluster));
    let exit = if has_leader && is_whole && !is_split && !is_called { 0 } else { UNHEALTHY };
    Ok(with_versions(&nodes, &HEADER, rows, json).with_note(&note).exiting(exit))
}

/// Fails if a node has denied its status to this user, because that node isn't unreachable.
fn refuse_if_denied<'a>(
    answers: impl Iterator<Item = &'a Result<Status, Error>>,
) -> Result<(), Error> {
    let is_denial = |error: &&Error| matches!(error, Error::Refused(ErrorKind::NoPermission, _));
    match answers.filter_map(|answer| answer.as_ref().err()).find(is_denial) {
        Some(denial) => Err(denial.clone()),
        None => Ok(()),
    }
}

/// Whether the leader of each shard finds that all shards serve. If not, its warnings say why.
async fn reach_all_slots(options: &Options, nodes: &[Node]) -> bool {
    let ask = |node: &Node| {
        let client = options.client(&[&node.address]);
        let mut client = client.with_timeout(options.timeout().min(PATIENCE));
        async move { overview_at(&mut client).await.ok().flatten() }
    };
    let is_asked = |node: &Node| node.member.leader || node.address != node.member.client_address;
    let leaders = nodes.iter().filter(|node| is_asked(node) && node.status.is_ok());
    let views = leaders.map(ask).collect::<JoinSet<_>>().join_all().await;
    let mut healths = views.iter().flatten().flat_map(|view| &view.health);
    healths.all(|health| !health.is_down && !health.is_in_doubt())
}

/// Asks the node at an address for its status.
async fn status_at(options: &Options, address: &str) -> Result<Status, Error> {
    options.client(&[address]).with_timeout(options.timeout().min(PATIENCE)).status().await
}

/// Asks for a status at each address, and returns the addresses with their answers.
async fn answers_at(
    options: &Options,
    addresses: impl Iterator<Item = &String>,
) -> Vec<(String, Result<Status, Error>)> {
    let ask = |address: &String| {
        let options = options.clone();
        let address = address.clone();
        async move {
            let answer = status_at(&options, &address).await;
            (address, answer)
        }
    };
    addresses.map(ask).collect::<JoinSet<_>>().join_all().await
}

/// Returns the addresses at which a node tells its status, each with that status.
pub async fn statuses(
    options: &Options,
    addresses: impl Iterator<Item = &String>,
) -> Vec<(String, Status)> {
    let answers = answers_at(options, addresses).await.into_iter();
    answers.filter_map(|(address, answer)| Some((address, answer.ok()?))).collect()
}

/// Warns if the addresses of `--addr` lead to different clusters, and returns whether they do.
async fn warn_of_several_clusters(options: &Options, nodes: &[Node], shards: &[Shard]) -> bool {
    let is_silent = |address: &String| {
        nodes.iter().any(|it| it.member.client_address == *address && it.answer().is_none())
    };
    let addresses = options.addr.iter().filter(|it| options.addr.len() > 1 && !is_silent(it));
    let mut clusters: BTreeMap<u128, Vec<String>> = BTreeMap::new();
    for (address, status) in statuses(options, addresses).await {
        let is_shard = shards.iter().any(|it| it.id == status.cluster);
        let cluster = if is_shard { shards[0].id } else { status.cluster };
        clusters.entry(cluster).or_default().push(address);
    }
    clusters.remove(&0);
    if clusters.len() > 1 {
        eprintln!(
            "cachecli: warning: the addresses lead to different clusters, which share no data:"
        );
        for (cluster, addresses) in &clusters {
            eprintln!("  cluster {cluster:032x} at {}", addresses.join(", "));
        }
    }
    clusters.len() > 1
}

/// Builds a table with a row for each node, and adds its version, format and shard. Raw output
/// doesn't get these columns, because scripts may rely on the last one.
fn with_versions(
    nodes: &[Node],
    header: &[&str],
    mut rows: Vec<Vec<String>>,
    mut json: Vec<Value>,
) -> Shown {
    let raw = raw_rows(&rows);
    for ((node, row), json) in nodes.iter().zip(&mut rows).zip(&mut json) {
        let version = node.version.as_ref();
        row.push(version.map_or("-".to_owned(), |it| it.program.version.clone()));
        row.push(version.map_or("-".to_owned(), |it| it.format.0.to_string()));
        json["version"] = json!(version.map(|it| &it.program.version));
        json["max_format"] = json!(version.map(|it| it.program.reads.0));
        json["cluster_format"] = json!(version.map(|it| it.format.0));
        row.extend(node.shard.clone().inspect(|shard| json["shard"] = json!(shard)));
    }
    let shard = nodes.iter().any(|it| it.shard.is_some()).then_some("shard");
    Shown::rows(&[header, &["version", "format"], shard.as_slice()].concat(), &rows, json.into())
        .with_raw(raw)
}

/// Returns the warnings that a node reports, and one if it belongs to another cluster or doesn't
/// answer.
fn warnings(node: &Node, home: u128) -> String {
    let error = node.status.as_ref().err().filter(|_| node.reported_role.is_none());
    let mut texts = Vec::from_iter(error.map(Error::to_string));
    if let Some(status) = node.answer() {
        texts.extend(status.warnings.iter().cloned());
        if ![0, home].contains(&status.cluster) {
            texts.push(format!("belongs to another cluster ({:032x})", status.cluster));
        }
    }
    texts.iter().map(|text| format!("warning: {}: {text}\n", node.name())).collect()
}

/// Returns a warning if the format of a cluster is so old that most commands are refused. This is
/// no warning of the nodes, because their health would then raise alerts during an upgrade.
fn old_format_warning(nodes: &[Node], home: u128) -> Option<String> {
    // A node that has applied nothing reports format 1, and one that lags may report an old format.
    let has_applied = |node: &&Node| node.of(home).is_some_and(|status| status.applied > 0);
    let versions = nodes.iter().filter(has_applied).filter_map(|node| node.version.as_ref());
    let format = versions.map(|version| version.format).max()?;
    if format.has(Feature::ValueTypes) {
        return None;
    }
    Some(format!(
        "warning: the cluster has {format}, which lacks hashes, lists, Lua and some safeguards: \
         run `cachecli upgrade` once all nodes run {}\n",
        Feature::ValueTypes.first_format().readers()
    ))
}

/// Returns warnings if nodes have their own memory settings, and these differ.
fn memory_warnings(nodes: &[Node], home: u128) -> String {
    let has_own =
        |node: &&Node| node.version.as_ref().is_some_and(|it| memory::are_per_node(it.format));
    let settings: Vec<_> = nodes
        .iter()
        .filter(has_own)
        .filter_map(|it| Some((&*it.member.name, it.of(home)?.memory_limit_bytes, it.policy)))
        .collect();
    memory::warnings(&settings)
}

fn row(node: &Node, lag: Option<u64>) -> Vec<String> {
    let member = &node.member;
    let mut row =
        vec![member.name.clone(), member.client_address.clone(), member.peer_address.clone()];
    match &node.status {
        Ok(status) => row.extend([
            node.role(status.role.name()).to_owned(),
            status.term.to_string(),
            status.commit.to_string(),
            status.applied.to_string(),
            size(status.log_bytes),
            status.keys.to_string(),
            size(status.memory_bytes),
            lag.map_or("-".to_owned(), |lag| lag.to_string()),
        ]),
        Err(_) => {
            row.push(node.role(node.reported_role.unwrap_or("unreachable")).to_owned());
            row.resize(HEADER.len(), "-".to_owned());
        }
    }
    row
}

fn node_json(node: &Node, lag: Option<u64>) -> Value {
    let mut json = member_json(node);
    security::add_fields(&mut json, node.security);
    match &node.status {
        Ok(status) => {
            json["role"] = status.role.name().into();
            json["state"] = json!(node.state);
            json["known_leader"] = json!(status.leader);
            json["term"] = status.term.into();
            json["last"] = status.last.into();
            json["durable"] = status.durable.into();
            json["commit"] = status.commit.into();
            json["applied"] = status.applied.into();
            json["lag"] = json!(lag);
            json["log_bytes"] = status.log_bytes.into();
            json["keys"] = status.keys.into();
            json["memory_bytes"] = status.memory_bytes.into();
            json["memory_limit_bytes"] = status.memory_limit_bytes.into();
            json["state_hash"] = format!("{:016x}", status.state_hash).into();
            json["log_time_ms"] = status.log_time_ms.into();
            json["clock_offset_ms"] = status.clock_offset_ms.into();
            json["cluster"] = format!("{:032x}", status.cluster).into();
            json["warnings"] = json!(status.warnings);
            json["warning_details"] = node.warnings().iter().map(Warning::to_json).collect();
            json["history_since_ms"] = json!(node.history_since.map(Timestamp::as_millisecond));
        }
        Err(error) => {
            json["role"] = node.reported_role.unwrap_or("unreachable").into();
            json["state"] = json!(node.reported_role.is_none().then_some("down"));
            json["error"] = error.to_string().into();
        }
    }
    json
}

fn member_json(Node { member, is_read_replica, .. }: &Node) -> Value {
    json!({
        "id": member.name,
        "node": format!("{:032x}", member.node),
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "voter": member.voter,
        "read_replica": is_read_replica,
        "leader": member.leader,
    })
}
