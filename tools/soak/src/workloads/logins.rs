//! A user listens in each way that a node pushes data, and is then turned off. None of its connections
//! may learn of a later write.

use std::time::{Duration, Instant};

use fastrand::Rng;
use redis::{Cmd, Connection};

use super::any_node;
use crate::checkers::answers::Kind;
use crate::client::{Answer, Client};
use crate::cluster::Login;
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "logins";

const USER: &str = "auditor";
/// The name of both a key and a channel.
const SECRET: &str = "app:secret";
/// The time for which a connection that stays open is observed.
const OBSERVATION: Duration = Duration::from_secs(2);

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let node = any_node(run, rng);
    let mut admin = Client::new(run, NAME, node).with_admin_login();
    let login = Login { user: USER.to_owned(), password: format!("{:032x}", fastrand::u128(..)) };
    let rules = ["reset", "on", &format!(">{}", login.password), "~*", "&*", "+@all"];
    admin.insist::<()>(Kind::Write, command!["ACL", "SETUSER", USER, &rules])?;

    let mut ways: Vec<(&str, Vec<Cmd>)> = vec![("SUBSCRIBE", vec![command!["SUBSCRIBE", SECRET]])];
    // With shards, tracking needs the port for clients of Redis Cluster.
    if run.plan.shards == 1 {
        let track = command!["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", SECRET];
        ways.push(("CLIENT TRACKING", vec![command!["HELLO", 3], track]));
    }
    // The monitor comes last, so that it doesn't see the other listeners name the secret.
    ways.push(("MONITOR", vec![command!["MONITOR"]]));
    let mut listeners = Vec::new();
    for (way, commands) in ways {
        let mut client = Client::new(run, NAME, node).with_login(Some(login.clone()));
        if client.pipeline(Kind::Other, &commands).iter().all(Answer::is_done) {
            listeners.extend(client.into_connection().map(|connection| (way, connection)));
        }
    }

    let start = run.timeline.now();
    admin.insist::<()>(Kind::Write, command!["ACL", "SETUSER", USER, "off"])?;
    admin.write(command!["SET", SECRET, 1, "EX", 10]);
    admin.write(command!["PUBLISH", SECRET, 1]);
    for (way, connection) in listeners {
        // A node that is cut off keeps the users that it knows, so a fault excuses this.
        if learns_the_secret(connection) {
            let text = format!("{way} went on after its user was turned off");
            run.report.suspect(Check::Rights, run.timeline.since(start), text);
        }
    }
    Ok(())
}

fn learns_the_secret(mut connection: Connection) -> bool {
    let start = Instant::now();
    _ = connection.set_read_timeout(Some(OBSERVATION));
    while start.elapsed() < OBSERVATION {
        let Ok(push) = connection.recv_response() else { return false };
        if format!("{push:?}").contains(SECRET) {
            return true;
        }
    }
    false
}
