//! A server in the comparison of commands: prepares it for a load, and measures one round.

use std::net::SocketAddr;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::loads::{Command, Kind, Load};
use super::paced;
use super::template::{Template, VALUE_BYTES};
use crate::load::{self, BeginTls, Order, Plan, Tally, Work};
use crate::resp_client::Connection;
use crate::rows::Cell;
use crate::servers::{PATIENCE, Server, filling};
use crate::tls::Certificate;
use crate::{Outcome, Settings, bullmq};

/// The user and the password of [`Kind::AsUser`].
const LOGIN: [&str; 2] = ["shop", "the-password-of-the-benchmark"];

/// The memory limit of the full cache allows this many bytes for each of the usual keys.
const CACHE_BYTES_PER_KEY: u64 = VALUE_BYTES as u64 * 3 / 2;

/// The lowest such limit. Valkey counts its clients' buffers, which must leave room for keys.
const MIN_CACHE_BYTES: u64 = 12 << 20;

/// The distance between the first new keys of two rounds.
const NEW_KEYS_PER_ROUND: u64 = 1_000_000_000;

/// A server, and how clients connect to it.
pub struct Contestant<'a> {
    pub server: Server,
    /// `None` if the load is sent without TLS. Other commands never use it.
    pub tls: Option<Tls<'a>>,
}

/// The address at which a server takes TLS, and the certificate that it shows.
#[derive(Clone, Copy)]
pub struct Tls<'a> {
    pub address: SocketAddr,
    pub certificate: &'a Certificate,
}

impl Contestant<'_> {
    /// Configures a new server for the load, and stores its keys.
    pub fn prepare(&self, settings: &Settings, load: &Load) -> Outcome<()> {
        let mut connection = Connection::open(self.plain_address())?;
        if load.kind == Kind::AsUser {
            let [user, password] = LOGIN;
            let rules = format!("on >{password} ~key:* +@all -@dangerous +info");
            connection.send_lines(&[format!("ACL SETUSER {user} {rules}")])?;
            connection.receive()?;
        }
        let mut keys = key_count(settings, load);
        if load.kind == Kind::FullCache {
            let limit = MIN_CACHE_BYTES.max(keys * CACHE_BYTES_PER_KEY);
            connection.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
            connection.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()])?;
            // These values alone take as much as the limit.
            keys = limit / VALUE_BYTES as u64;
        }
        if let Some(command) = load.filling {
            self.run(&self.template(load, command)?, filling(0..keys, 0), |_, _| ())?;
        }
        if load.kind == Kind::FullCache
            && connection.call(&["INFO", "stats"])?.lines().any(|line| line == "evicted_keys:0")
        {
            return Err("the cache has evicted no key, so it isn't full".into());
        }
        self.settle(settings)
    }

    /// Adds the figures of a round to the cell, and its latencies to the histogram. Rounds are
    /// numbered from 1.
    pub fn measure(
        &self,
        settings: &Settings,
        load: &Load,
        round: u64,
        cell: &mut Cell,
        latencies_ns: &mut Histogram<u64>,
    ) -> Outcome<()> {
        // Without writes there is no compaction to average over, so half the time is enough.
        let duration = settings.command_load / if load.is_read_only { 2 } else { 1 };
        if load.kind == Kind::BullMq {
            let target = match self.tls {
                Some(tls) => bullmq::Target::Tls(tls.address, tls.certificate),
                None => bullmq::Target::Plain(self.plain_address()),
            };
            bullmq::measure(settings, target, duration, cell)?;
            return self.settle(settings);
        }
        if load.kind == Kind::Paced {
            let keys = key_count(settings, load);
            let of_round = paced::run(self.plain_address(), keys, round, 2 * duration)?;
            cell.rounds.push(of_round.value_at_quantile(0.99) as f64 / 1e6);
            return self.settle(settings);
        }
        let (keys, order) = match load.kind {
            Kind::NewKeys | Kind::FullCache => (round * NEW_KEYS_PER_ROUND..u64::MAX, Order::Each),
            _ => (0..key_count(settings, load), Order::Random),
        };
        let duration = settings.command_warm_up + duration;
        let Load { clients, pipeline, .. } = *load;
        let work = Work { clients, pipeline, order, duration, ..filling(keys, 0) };
        let mut template = self.template(load, load.command)?;
        if let Some(reads) = load.reads {
            template.usual = Some(Box::new(self.template(load, reads.command)?));
            template.usual_count = reads.count;
        }
        let mut before = Ok(Duration::ZERO);
        // A server begins a round idle, but ends it with work left: a compaction, or replicas that
        // lag. So the rate counts only after a warm-up, which leaves such work to the round, too.
        let mut warm_up = None;
        let tally = self.run(&template, work, |elapsed, replies| {
            if elapsed.is_zero() {
                before = self.server.cpu_time();
            }
            if warm_up.is_none() && elapsed >= settings.command_warm_up {
                warm_up = Some((elapsed, replies));
            }
        })?;
        let (warm_up_time, warm_up_replies) = warm_up.ok_or("the load ended in its warm-up")?;
        // The work that replicas do afterwards belongs to these requests.
        self.settle(settings)?;
        let time = self.server.cpu_time()? - before?;
        let replies = (tally.done() - warm_up_replies) as f64;
        cell.rounds.push(replies / (tally.duration - warm_up_time).as_secs_f64());
        cell.cpu_us.push(time.as_secs_f64() * 1e6 / tally.done() as f64);
        *latencies_ns += &tally.writes;
        if load.kind == Kind::FullCache {
            let keys = Connection::open(self.plain_address())?.call(&["DBSIZE"])?;
            cell.note = Some(format!("holds {keys} keys"));
        }
        Ok(())
    }

    /// Keeps replicas that catch up, or a snapshot, from slowing down the next server.
    fn settle(&self, settings: &Settings) -> Outcome<()> {
        if settings.is_quick { Ok(()) } else { self.server.settle_briefly() }
    }

    fn plain_address(&self) -> SocketAddr {
        self.server.addresses[self.server.leader]
    }

    fn template(&self, load: &Load, command: Command) -> Outcome<Template> {
        let mut args = command.args.to_owned();
        if let Kind::Script(script) = load.kind {
            let mut connection = Connection::open(self.plain_address())?;
            args = args.replace("<digest>", &connection.call(&["SCRIPT", "LOAD", script])?);
        }
        let mut template = Template::new(&args, command.reply);
        if load.kind == Kind::AsUser {
            template.login = Some(LOGIN);
        }
        Ok(template)
    }

    /// Executes the work, and calls `watch` as [`load::run`] does. It fails if one reply is an
    /// error or isn't the expected one.
    fn run(
        &self,
        template: &Template,
        work: Work,
        watch: impl FnMut(Duration, u64),
    ) -> Outcome<Tally> {
        let begin_tls = self.tls.map(|tls| move |_| tls.certificate.begin_session());
        let plan = Plan {
            wire: template,
            addresses: vec![self.tls.map_or(self.plain_address(), |tls| tls.address)],
            tls: begin_tls.as_ref().map(|closure| closure as BeginTls),
            timeout: PATIENCE,
            work,
        };
        let tally = load::run(&plan, watch)?;
        if let Some(error) = &tally.last_error {
            return Err(format!("{:?}, the last one: {error}", tally.errors).into());
        }
        Ok(tally)
    }
}

/// Returns the number of keys. A quick run has very few, because each load fills five servers.
fn key_count(settings: &Settings, load: &Load) -> u64 {
    if settings.is_quick {
        return settings.keys / 10;
    }
    if load.has_millions { 3_000_000 } else { settings.keys }
}
