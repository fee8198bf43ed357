//! `status` and `members`: one table over all nodes.
//!
//! Any node knows the members, and each member is asked for its own status. The row of a member
//! that doesn't answer says "unreachable", even if a node with another identity answers in its
//! place. A node that belongs to another cluster than most gets a warning, and no lag.

mod guards;
mod members;
mod outside;
mod read_replicas;
mod table;

pub use members::members;
pub use outside::is_outside;
use read_replicas::{ask_read_replicas, mark_read_replicas};
use table::{HEADER, Table};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use raftcache::client::{Client, Error};
use raftcache::request::guards::Guards;
use raftcache::request::shards::Shard;
use raftcache::request::warnings::{self, Kind, Level, Warning};
use raftcache::request::{ErrorKind, MemberInfo, Security, Status, Version};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::args::Options;
use crate::commands::{Outcome, Session};
use crate::output::{Shown, raw_rows, size};
use crate::shards::overview_at;
use crate::{across, security};

/// How long to wait for a node's status. A healthy node answers at once.
pub const PATIENCE: Duration = Duration::from_secs(1);

/// The exit code without a leader, with unavailable slots, or with several clusters. A refused
/// write has the same exit code.
const UNHEALTHY: u8 = 4;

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
    /// `None` if the node didn't answer.
    pub security: Option<Security>,
    /// The time since which its history has every state, if it has one and has told it.
    history_since: Option<Timestamp>,
    /// The bytes that it occupies on its disk, and those that are free there, if it has told them.
    disk_used_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
    /// Whether it has a certificate, and has told that it also serves clients without TLS.
    is_tls_optional: bool,
    /// Its guards and its disabled commands, if it has told them.
    guards: Option<Guards>,
    /// Its state in its own directory of members, if it has told that.
    state: Option<String>,
    /// The notices that it has told.
    notices: Vec<Warning>,
    /// The name of its shard, in the status of a cluster with shards.
    shard: Option<String>,
}

impl Node {
    /// Its name in the lines below the table.
    fn name(&self) -> String {
        match &self.shard {
            Some(shard) => format!("{shard}/{}", self.member.name),
            None => self.member.name.clone(),
        }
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
        let mut all = warnings::of_node(status);
        all.extend_from_slice(&self.notices);
        all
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
        *count += 1;
        *commit = status.commit.max(*commit);
    }
    clusters.remove(&0);
    clusters.into_iter().max_by_key(|&(_, rank)| rank).map_or(0, |(cluster, _)| cluster)
}

/// Asks one member for its status, and for further facts. The requests share one connection, so that
/// the count of clients without a password can leave this tool out.
pub async fn ask(options: Options, member: MemberInfo) -> Node {
    let address = [&member.client_address];
    let timeout = options.timeout().min(PATIENCE);
    let mut client = options.client(&address).with_timeout(timeout);
    let mut status = client.status().await;

    let stranger = status.as_ref().ok().filter(|status| status.node != member.node).cloned();
    if let Some(Status { name, node, .. }) = &stranger {
        let mut found =
            format!("another node answers there, {name:?} with the identity {node:032x}");
        if *name == member.name {
            found += "; if it is to replace this member, its log says when it will";
        }
        status = Err(Error::Unreachable(format!("{}: {found}", member.client_address)));
    }

    let mut version = None;
    if !matches!(status, Err(Error::Unreachable(_))) {
        version = client.version().await.ok();
    }

    // Every user may ask for the version. A node that hasn't told it would only cause more timeouts.
    let mut security = None;
    let mut read_replicas = BTreeSet::new();
    let mut info = String::new();
    if version.is_some() {
        security = security::ask(&mut client).await.ok().map(|report| report.security);
        if let Ok(status) = &status {
            read_replicas = ask_read_replicas(&mut client, &status.members).await;
        }
        info = ask_info(&mut client).await.unwrap_or_default();
    }

    let since_s = number_in(&info, "raft_history_since").filter(|&seconds| seconds > 0);
    let history_since = since_s.and_then(|seconds| Timestamp::from_second(seconds).ok());
    let has_certificate = security.is_some_and(|security| security.certificate_days_left.is_some());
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
        history_since,
        disk_used_bytes: bytes_in(&info, "raft_disk_used"),
        disk_free_bytes: bytes_in(&info, "raft_disk_free"),
        is_tls_optional,
        guards: Guards::of_info(&info),
        state: field_in(&info, "raft_member_state").map(str::to_owned),
        notices: notices_in(&info),
        shard: None,
    }
}

async fn ask_info(client: &mut Client) -> Option<String> {
    let info = client.run_call(0, &["INFO", "raftcache"]).await.ok()?;
    String::from_utf8(info.text()?.to_vec()).ok()
}

/// The value of a field of INFO.
fn field_in<'a>(info: &'a str, field: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
}

fn notices_in(info: &str) -> Vec<Warning> {
    let texts = (0..).map_while(|number| field_in(info, &format!("raft_notice{number}")));
    texts.map(Warning::read).collect()
}

fn number_in(info: &str, field: &str) -> Option<i64> {
    field_in(info, field)?.parse().ok()
}

fn bytes_in(info: &str, field: &str) -> Option<u64> {
    field_in(info, field)?.parse().ok()
}

/// A line with the disk space of the nodes that tell it.
fn disks(nodes: &[Node]) -> String {
    let describe = |node: &Node| {
        let used = size(node.disk_used_bytes?);
        let free = node.disk_free_bytes.map_or("unknown".to_owned(), size);
        Some(format!("{} {used} used, {free} free", node.name()))
    };
    let parts = Vec::from_iter(nodes.iter().filter_map(describe));
    if parts.is_empty() {
        return String::new();
    }
    format!("disk: {}\n", parts.join("; "))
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

/// The lines about the guards of the members that have answered, in all shards.
fn compare_guards(nodes: &[Node]) -> String {
    let answered = nodes.iter().filter(|node| node.status.is_ok());
    let members =
        answered.map(|node| guards::Member { name: node.name(), guards: node.guards.as_ref() });
    guards::describe(&Vec::from_iter(members))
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
        let since = node.history_since?;
        let now_ms = node.status.as_ref().ok()?.log_time_ms;
        let covered_ms = now_ms.saturating_sub(since.as_millisecond().cast_unsigned());
        let hours = covered_ms as f64 / 3_600_000.0;
        Some(format!("history: {} reaches back to {since}, {hours:.1} hours\n", node.name()))
    };
    nodes.iter().filter_map(line).collect()
}

/// Asks a node for the members, and then every member for its status. The result is sorted by name.
pub async fn ask_all(session: &mut Session) -> Result<Vec<Node>, Error> {
    let members = session.client.members().await?;
    let read_replicas = ask_read_replicas(&mut session.client, &members).await;
    // Its node would count this connection among the clients without a password.
    session.client.disconnect();
    let mut nodes = ask_each(&session.options, members).await;
    mark_read_replicas(&mut nodes, read_replicas);
    Ok(nodes)
}

async fn ask_each(options: &Options, members: Vec<MemberInfo>) -> Vec<Node> {
    let asked: JoinSet<_> =
        members.into_iter().map(|member| ask(options.clone(), member)).collect();
    let mut nodes = asked.join_all().await;
    nodes.sort_by(|a, b| (&a.member.name, a.member.node).cmp(&(&b.member.name, b.member.node)));
    nodes
}

/// Asks the node of the session, which knows no members because it hasn't joined a cluster.
async fn ask_joining_node(session: &mut Session) -> Result<Node, Error> {
    let Status { name, node, .. } = session.client.status().await?;
    let member = MemberInfo {
        name,
        node,
        peer_address: "-".to_owned(),
        client_address: session.client.address().to_owned(),
        voter: false,
        leader: false,
        durable: None,
    };
    session.client.disconnect();
    Ok(ask(session.options.clone(), member).await)
}

/// Asks the members of all shards, and returns them in the order of the shards. There are no shards
/// if the cluster has no map.
async fn ask_all_shards(session: &mut Session) -> Result<(Vec<Node>, Vec<Shard>), Error> {
    let mut own_nodes = ask_all(session).await?;
    if own_nodes.is_empty() {
        let joining = ask_joining_node(session).await?;
        return Ok((vec![joining], Vec::new()));
    }
    let (own, shards) = across::shards(session).await?;
    if shards.is_empty() {
        return Ok((own_nodes, shards));
    }

    let mut nodes = Vec::new();
    for shard in &shards {
        let found = if shard.id == own {
            std::mem::take(&mut own_nodes)
        } else {
            let members = across::members_of(&session.options, shard).await;
            ask_each(&session.options, members).await
        };
        for node in found {
            nodes.push(Node { shard: Some(shard.name.clone()), ..node });
        }
    }
    Ok((nodes, shards))
}

/// Returns the names of the members of all shards that report a warning of this kind.
pub async fn members_with(session: &mut Session, kind: Kind) -> Result<Vec<String>, Error> {
    let (mut nodes, _) = ask_all_shards(session).await?;
    nodes.retain(|node| node.warnings().into_iter().any(|warning| warning.row().kind == kind));

    let full_name = |node: Node| match node.shard {
        Some(shard) => format!("{shard}/{}", node.member.name),
        None => node.member.name,
    };
    Ok(nodes.into_iter().map(full_name).collect())
}

/// Executes `status`: a row for each node of each shard, with notes and warnings below the table.
pub async fn show(session: &mut Session) -> Outcome {
    let (mut nodes, shards) = ask_all_shards(session).await?;
    refuse_if_denied(nodes.iter().map(|node| &node.status))?;
    let outside_note = outside::complete(&session.options, &mut nodes, &shards).await?;
    mark_read_replicas(&mut nodes, BTreeSet::new());

    let mut table = Table::default();
    for nodes in nodes.chunk_by(|a, b| a.shard == b.shard) {
        let shard = shards.iter().find(|shard| Some(&shard.name) == nodes[0].shard.as_ref());
        let expected_cluster = shard.map_or_else(|| home(nodes), |shard| shard.id);
        table.add(nodes, expected_cluster);
    }

    let warnings = nodes.iter().flat_map(Node::warnings);
    let kinds: Vec<_> = warnings.map(|warning| warning.row().kind).collect();
    let has_own_password = kinds.contains(&Kind::PasswordOnlyHere);
    let note = security::summary(&table.security, table.latest_security, has_own_password)
        + &optional_tls(&nodes)
        + &loading(&nodes)
        + &disks(&nodes)
        + &histories(&nodes)
        + &outside_note
        + &compare_guards(&nodes)
        + &notices(&nodes)
        + &table.warnings;

    let is_split = warn_of_several_clusters(&session.options, &nodes, &shards).await;
    let serves_all_slots = shards.len() < 2 || reach_all_slots(&session.options, &nodes).await;
    let meets_other_cluster =
        kinds.contains(&Kind::CalledByOtherCluster) || kinds.contains(&Kind::BlockedByOtherCluster);
    let is_unhealthy = table.lacks_leader || !serves_all_slots || is_split || meets_other_cluster;

    let exit = if is_unhealthy { UNHEALTHY } else { 0 };
    Ok(with_versions(&nodes, &HEADER, table.rows, table.json).with_note(&note).exiting(exit))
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
        async move { overview_at(&mut client).await.ok() }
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
    if options.addr.len() < 2 {
        return false;
    }

    let is_silent = |address: &String| {
        nodes.iter().any(|node| node.member.client_address == *address && node.answer().is_none())
    };
    let addresses = options.addr.iter().filter(|address| !is_silent(address));

    // All shards count as one cluster, and a node that hasn't joined any (0) doesn't count.
    let mut clusters: BTreeMap<u128, Vec<String>> = BTreeMap::new();
    for (address, status) in statuses(options, addresses).await {
        let is_shard = shards.iter().any(|shard| shard.id == status.cluster);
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
        row.push(version.map_or("-".to_owned(), |version| version.program.version.clone()));
        row.push(version.map_or("-".to_owned(), |version| version.format.0.to_string()));
        json["version"] = json!(version.map(|version| &version.program.version));
        json["max_format"] = json!(version.map(|version| version.program.reads.0));
        json["cluster_format"] = json!(version.map(|version| version.format.0));
        if let Some(shard) = &node.shard {
            json["shard"] = json!(shard);
            row.push(shard.clone());
        }
    }

    let mut header = header.to_vec();
    header.extend(["version", "format"]);
    if nodes.iter().any(|node| node.shard.is_some()) {
        header.push("shard");
    }
    Shown::rows(&header, &rows, json.into()).with_raw(raw)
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
