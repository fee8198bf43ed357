//! A command stores a small result of large sources. Even a full cache has to take it.

use std::thread;
use std::time::Duration;

use fastrand::Rng;

use super::{any_node, clean_up};
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "small_results";

const SOURCES: [&str; 2] = ["app:{tags}:red", "app:{tags}:round"];
const RESULT: &str = "app:{tags}:both";
/// Each source is larger than the eighth by which evicting lets the data exceed the limit.
const MEMBERS: usize = 25_000;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let mut client = Client::new(run, NAME, any_node(run, rng));
    for source in SOURCES {
        for first in (0..MEMBERS).step_by(1000) {
            let members: Vec<String> =
                (first..first + 1000).map(|number| format!("{source}:{number:0200}")).collect();
            client.insist::<()>(Kind::Write, command!["SADD", source, "in both", members])?;
        }
    }
    for _ in 0..4 {
        // The attempts are spread out, because the cache may still be filling up after another surge.
        thread::sleep(Duration::from_millis(500));
        let answer = client.write(command!["SINTERSTORE", RESULT, &SOURCES]);
        if answer.is_out_of_memory() {
            let text = format!("{NAME}: SINTERSTORE of one member got OOM");
            run.report.suspect(Check::Room, answer.span, text);
        }
        if let Some(count) = answer.reply::<usize>().filter(|&count| count != 1) {
            run.report.fail(Check::Values, format!("{NAME}: SINTERSTORE found {count} members"));
        }
    }
    clean_up(run, &mut client, command!["DEL", &SOURCES, RESULT])
}
