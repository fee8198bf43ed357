//! Short commands that store large results, together far more than the ceiling allows. The cluster
//! may refuse any of them. [`crate::watch`] notices if it takes too many.

use fastrand::Rng;
use redis::Cmd;

use super::{any_node, clean_up, noise};
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::plan::MIB;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "stores";

/// Each source has this many parts, and a MiB in all.
const PARTS: u64 = 16;
const LIST: &str = "app:{stores}:list";
const SET: &str = "app:{stores}:set";
const MOVED: &str = "app:{stores}:moved";
const NUMBERS: &str = "app:{stores}:numbers";

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    // SORT with a pattern needs permission to read all keys.
    let mut client = Client::new(run, NAME, any_node(run, rng)).with_admin_login();
    let parts: Vec<String> = (0..PARTS).map(|part| format!("app:{{stores}}:part:{part}")).collect();
    for (number, part) in parts.iter().enumerate() {
        let bytes = noise(rng, MIB / PARTS);
        client.insist::<()>(Kind::Write, command!["SET", part, &bytes])?;
        client.insist::<()>(Kind::Write, command!["SADD", SET, &bytes])?;
        client.insist::<()>(Kind::Write, command!["SADD", NUMBERS, number])?;
    }
    client.write(command!["RPUSH", LIST, noise(rng, MIB)]);

    let results = (0..run.plan.excess() / MIB).map(|number| format!("app:{{stores}}:{number}"));
    let results: Vec<String> = results.collect();
    let for_each_result = |store: &dyn Fn(&str) -> Cmd| -> Vec<Cmd> {
        results.iter().map(|result| store(result)).collect()
    };
    let clear = |client: &mut Client| client.insist::<()>(Kind::Write, command!["DEL", &results]);

    client.pipeline(Kind::Write, &for_each_result(&|result| command!["SUNIONSTORE", result, SET]));
    clear(&mut client)?;

    // The sources of these results aren't named in the command. Shards refuse such patterns.
    if run.plan.shards == 1 {
        let pattern = "app:{stores}:part:*";
        let sorts =
            for_each_result(&|result| command!["SORT", NUMBERS, "GET", pattern, "STORE", result]);
        client.pipeline(Kind::Write, &sorts);
        clear(&mut client)?;
    }

    // The source of these copies is still empty when the transaction arrives.
    let copies = for_each_result(&|result| command!["COPY", MOVED, result]);
    client.transaction([command!["LMOVE", LIST, MOVED, "LEFT", "LEFT"]].into_iter().chain(copies));

    clean_up(run, &mut client, command!["DEL", &results, parts, LIST, SET, MOVED, NUMBERS])
}
