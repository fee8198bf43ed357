//! `subscribe`, `psubscribe` and `ssubscribe`: print messages as they arrive.

use raftcache::protocol::http::result_json;
use raftcache::request::Value;
use serde_json::json;

use crate::args::{Channels, Options};
use crate::commands::Outcome;
use crate::output::{self, Shown};

pub async fn run(options: &Options, command: &'static str, channels: Channels) -> Outcome {
    let args = [vec![command.into()], channels.names].concat();
    let mut subscription = options.client(&options.addr).subscribe(&args).await?;
    eprintln!("cachecli: subscribed; Ctrl-C ends this");

    for _ in 0..channels.count.unwrap_or(u64::MAX) {
        let (channel, message) = subscription.receive().await?;
        let line = [&channel[..], b"\t", &message, b"\n"].concat();
        let to_json = |bytes| result_json(&Value::Bytes(bytes))["result"].take();
        let json = json!({ "channel": to_json(channel), "message": to_json(message) });
        let shown = Shown::line(line, json);

        if let Err(error) = shown.write(options.output) {
            let is_harmless = output::write(|_| Err(error));
            return Ok(Shown::nothing().exiting(if is_harmless { 0 } else { output::NOT_WRITTEN }));
        }
    }
    Ok(Shown::nothing())
}
