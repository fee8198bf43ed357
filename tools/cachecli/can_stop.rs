//! `can-stop`: whether the cluster would stay available without a node.
//!
//! Every member is asked, because a node's knowledge of the others may be a second old. The rule is
//! that of `tolerated_failures`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use raftcache::client::Error;
use raftcache::request::warnings::{Kind, Level, Warning};
use raftcache::request::{
    MemberInfo, Problem, Reply, Request, RoleName, Severity, Status, spare_voters,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::across;
use crate::args::Options;
use crate::commands::{Failure, Outcome, Session, done};
use crate::status::{PATIENCE, ask, is_outside, statuses};

/// The pause between two rounds of questions.
const INTERVAL: Duration = Duration::from_millis(100);

/// The time that members get to store what is committed, and to finish an election.
const GRACE: Duration = Duration::from_millis(1500);

/// The addition to a refusal behind a forwarded port.
const FROM_OUTSIDE: &str = "This machine doesn't reach the members' own addresses, so those that it \
    couldn't ask may be healthy: name them all in --addr, or run this beside a node.";

/// The answers of one member.
struct Answer {
    status: Status,
    problems: Vec<Problem>,
    read_replicas: BTreeSet<u128>,
}

/// The reason why a node can't stop.
enum Refusal {
    /// Waiting may help.
    Temporary(String),
    Permanent(String),
}

/// The result of one round of questions.
#[derive(Default)]
struct Survey {
    members: Vec<MemberInfo>,
    problems: Vec<Problem>,
    /// The members that any node has named as read replicas.
    read_replicas: BTreeSet<u128>,
    has_leader: bool,
    /// Whether there are at most two voters, and no running learner is about to change that.
    is_too_small: bool,
}

impl Survey {
    /// Asks the members until the result is good enough, or the grace period is over.
    async fn take(
        options: &Options,
        members: Vec<MemberInfo>,
        ends: impl Fn(&Self) -> bool,
    ) -> Self {
        // A member's own address may not work from here, as outside of its container.
        let is_other =
            |address: &&String| members.iter().all(|member| member.client_address != **address);
        let given = statuses(options, options.addr.iter().filter(is_other)).await;
        let given = given.into_iter().map(|(address, status)| (status.node, address)).collect();

        let mut survey = Self { members, ..Self::default() };
        let mut commit = None;
        let mut grace_end = None;
        loop {
            survey.renew(options, &given, &mut commit).await;
            if ends(&survey) {
                return survey;
            }

            // The grace period begins after the first round.
            let now = Instant::now();
            let until = *grace_end.get_or_insert(now + GRACE);
            if now >= until {
                return survey;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks all members once, and replaces the survey with their answers. `given` has the addresses
    /// of `--addr` by node, which are used instead of the advertised ones. `commit` is the index that
    /// a member must have reached in order to count. The first leader that answers sets it, and it
    /// stays fixed, so that members can catch up with it while clients write.
    async fn renew(
        &mut self,
        options: &Options,
        given: &BTreeMap<u128, String>,
        commit: &mut Option<u64>,
    ) {
        let mut asked = JoinSet::new();
        for mut member in self.members.iter().cloned() {
            if let Some(address) = given.get(&member.node) {
                member.client_address.clone_from(address);
            }
            let options = options.clone();
            asked.spawn(async move { (member.node, ask_problems(options, member).await) });
        }
        let answers = BTreeMap::from_iter(asked.join_all().await);
        let all = || answers.values().flatten();

        // A deposed leader may not know of its successor yet, so the highest term counts.
        let leaders =
            all().map(|answer| &answer.status).filter(|status| status.role == RoleName::Leader);
        let leader = leaders.max_by_key(|status| status.term);
        if let Some(leader) = leader {
            self.members.clone_from(&leader.members);
            commit.get_or_insert(leader.commit);
        }
        self.has_leader = leader.is_some();

        self.problems = all().flat_map(|answer| answer.problems.clone()).collect();
        self.read_replicas = all().flat_map(|answer| answer.read_replicas.clone()).collect();

        // In a shard that isn't added or relinked, no member serves keys, and only the majority matters.
        let serves_keys = |member: &MemberInfo| {
            let Some(Ok(Answer { status, .. })) = answers.get(&member.node) else { return false };
            explain_unfit(member, status, leader, *commit).or(explain_unlisted(status)).is_none()
        };
        let has_clients = self.members.iter().any(serves_keys);
        for member in &self.members {
            let reason = match answers.get(&member.node) {
                Some(Ok(Answer { status, .. })) => {
                    let unlisted = explain_unlisted(status).filter(|_| has_clients);
                    let protected = find_warning(status, Kind::ProtectedMember);
                    explain_unfit(member, status, leader, *commit).or(unlisted).or(protected)
                }
                Some(Err(error)) => Some(error.to_string()),
                None => Some("it has only just joined".to_owned()),
            };
            if let Some(reason) = reason {
                let text = format!("{}: {reason}", member.name);
                // A problem names both ends of a link, or the same member twice.
                self.problems.push(Problem::new([member.node; 2], Severity::Absent, &text));
            }
        }

        let runs = |member: &MemberInfo| answers.get(&member.node).is_some_and(Result::is_ok);
        let will_vote =
            |member: &MemberInfo| runs(member) && !self.read_replicas.contains(&member.node);
        let count = self.members.iter().filter(|member| member.voter || will_vote(member)).count();
        self.is_too_small = matches!(count, 1 | 2);
    }

    fn voters(&self) -> Vec<u128> {
        self.members.iter().filter(|member| member.voter).map(|member| member.node).collect()
    }

    /// The warnings about single members. These still count, but might not after a restart.
    fn warnings(&self) -> BTreeSet<String> {
        let is_of_member = |problem: &&Problem| {
            problem.severity == Severity::Warning && problem.node == problem.peer
        };
        self.problems.iter().filter(is_of_member).map(|problem| problem.text.clone()).collect()
    }

    /// Checks that the cluster survives the stop of a node.
    fn check_can_stop(&self, name: &str) -> Result<(), Refusal> {
        let is_meant = |member: &&MemberInfo| is_called(member, name);
        let member = match self.members.iter().filter(is_meant).collect::<Vec<_>>()[..] {
            [member] => member,
            [] => {
                let reason = format!("no member is known as {name}");
                if self.has_leader {
                    return Err(Refusal::Permanent(reason));
                }
                return Err(Refusal::Temporary(reason));
            }
            ref several => {
                let all = several
                    .iter()
                    .map(|member| format!("{} at {}", id(member), member.peer_address));
                let all = all.collect::<Vec<_>>().join(", ");
                let reason = format!("{name} is ambiguous; name one of these: {all}");
                return Err(Refusal::Temporary(reason));
            }
        };

        // Only the leader knows for certain that the member hasn't been promoted.
        if self.has_leader && !member.voter && self.read_replicas.contains(&member.node) {
            return Ok(());
        }

        let refusal = format!("the cluster would stop without {name}");
        if member.voter && self.voters().len() <= 2 {
            let reason = format!("{refusal}: one or two voters tolerate no failure, so add a node");
            if self.is_too_small {
                return Err(Refusal::Permanent(reason));
            }
            return Err(Refusal::Temporary(reason));
        }

        let mut after_stop = self.problems.clone();
        // A problem names both ends of a link, or the same member twice.
        after_stop.push(Problem::new([member.node; 2], Severity::Absent, ""));
        // `Some(0)` is enough: it means a bare majority of voters that reach each other.
        if spare_voters(&self.voters(), &after_stop).is_some() {
            return Ok(());
        }

        let matters = |problem: &&Problem| {
            problem.severity != Severity::Warning && !problem.concerns(member.node)
        };
        let reasons: BTreeSet<_> =
            self.problems.iter().filter(matters).map(|problem| &*problem.text).collect();
        Err(Refusal::Temporary(format!("{refusal}:\n  {}", Vec::from_iter(reasons).join("\n  "))))
    }
}

fn id(member: &MemberInfo) -> String {
    format!("{:032x}", member.node)
}

fn is_called(member: &MemberInfo, name: &str) -> bool {
    let id = id(member);
    let names = [&member.name, &member.client_address, &member.peer_address, &id];
    names.iter().any(|known| *known == name)
}

/// Returns the members of the shard that has this node, or else those of the session's.
async fn members_around(session: &mut Session, name: &str) -> Result<Vec<MemberInfo>, Failure> {
    let mut all = vec![session.client.members().await?];
    let (own, shards) = across::shards(session).await?;
    for shard in shards.iter().filter(|shard| shard.id != own) {
        all.push(across::members_of(&session.options, shard).await);
    }

    let mut found =
        all.iter().filter(|members| members.iter().any(|member| is_called(member, name)));
    match (found.next(), found.next()) {
        (only, None) => Ok(only.unwrap_or(&all[0]).clone()),
        _ => Err(Failure::Condition(format!("several shards have a {name}: name its address"))),
    }
}

async fn ask_problems(options: Options, member: MemberInfo) -> Result<Answer, Error> {
    let mut client = options.client(&[&member.client_address]).with_timeout(PATIENCE);
    let node = ask(options, member).await;
    let mut answer =
        Answer { status: node.status?, problems: Vec::new(), read_replicas: node.read_replicas };

    if let Reply::Problems(problems) = client.call(Request::Problems).await? {
        answer.problems = problems;
    }
    Ok(answer)
}

/// Says why a member doesn't count by its status, if so. `member` is what the leader knows of it.
fn explain_unfit(
    member: &MemberInfo,
    status: &Status,
    leader: Option<&Status>,
    commit: Option<u64>,
) -> Option<String> {
    let warning =
        status.warnings.iter().find(|text| Warning::read(text).row().level == Level::Critical);
    if let Some(warning) = warning {
        return Some(warning.clone());
    }
    if status.leader.is_none() || leader.is_none_or(|leader| leader.term != status.term) {
        return Some("it has no leader that answers".to_owned());
    }

    let lags = member.durable.min(Some(status.applied)) < commit;
    lags.then(|| "it lacks committed entries".to_owned())
}

/// Returns the warning of a member that serves no keys because of its `--shard`. In an empty cluster,
/// that warning isn't critical.
fn explain_unlisted(status: &Status) -> Option<String> {
    find_warning(status, Kind::ShardNotAdded)
}

fn find_warning(status: &Status, kind: Kind) -> Option<String> {
    status.warnings.iter().find(|text| Warning::read(text).row().kind == kind).cloned()
}

/// `can-stop`
pub async fn run(session: &mut Session, name: &str, wait: Duration) -> Outcome {
    let mut warnings = BTreeSet::new();
    let outcome = survey_until(session, name, wait, &mut warnings).await;
    for warning in warnings {
        eprintln!("cachecli: warning: {warning}");
    }

    match outcome {
        Err(Failure::Condition(reason)) if is_outside(session).await? => {
            Err(Failure::Condition(format!("{reason}\n{FROM_OUTSIDE}")))
        }
        outcome => outcome,
    }
}

/// Asks the members until the node can stop, or until the time is over. `warnings` gets those of
/// the last survey.
async fn survey_until(
    session: &mut Session,
    name: &str,
    wait: Duration,
    warnings: &mut BTreeSet<String>,
) -> Outcome {
    let started_at = Instant::now();
    loop {
        let failure = match members_around(session, name).await {
            Ok(members) => {
                let ends = |survey: &Survey| {
                    !matches!(survey.check_can_stop(name), Err(Refusal::Temporary(_)))
                };
                let survey = Survey::take(&session.options, members, ends).await;
                *warnings = survey.warnings();
                match survey.check_can_stop(name) {
                    Ok(()) => {
                        return Ok(done(&format!("the cluster keeps working without {name}")));
                    }
                    Err(Refusal::Temporary(reason)) => Failure::Condition(reason),
                    Err(Refusal::Permanent(reason)) => return Err(Failure::Condition(reason)),
                }
            }
            Err(failure) if failure.is_unreachable() => failure,
            Err(failure) => return Err(failure),
        };

        if started_at.elapsed() >= wait {
            return Err(failure);
        }
        sleep(INTERVAL).await;
    }
}

/// Warns if the cluster would stop with the next voter that fails. It asks the members from before a
/// removal, because the node of the session may be the one that has left.
pub async fn warn_of_no_spare_voter(options: &Options, before: Vec<MemberInfo>) {
    let has_spare = |survey: &Survey| spare_voters(&survey.voters(), &survey.problems) > Some(0);
    let ends =
        |survey: &Survey| survey.members.is_empty() || survey.is_too_small || has_spare(survey);
    let survey = Survey::take(options, before, ends).await;
    if survey.has_leader && !has_spare(&survey) {
        eprintln!(
            "cachecli: warning: the cluster of {} voters now tolerates no failure; add or repair a \
             node",
            survey.voters().len()
        );
    }
}
