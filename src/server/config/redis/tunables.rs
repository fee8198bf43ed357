//! The settings of Redis that have no flag here, because CONFIG SET changes them.

use super::directive::Directives;
use crate::commands::{Changeable, MAX_SLOWLOG_LENGTH, change};
use crate::request::notification::{Classes, SETTING};

/// Returns the settings as a CONFIG SET of these directives would leave them.
pub fn read(directives: &Directives) -> Result<Changeable, String> {
    let mut settings = Changeable::default();
    for directive in &directives.all {
        let (name, value) = match &*directive.setting {
            name @ "client-output-buffer-limit" => (name, directive.words().join(" ")),
            name @ ("latency-monitor-threshold" | "tracking-table-max-keys") => {
                (name, directive.text()?.to_owned())
            }
            "slowlog-log-slower-than" | "commandlog-execution-slower-than" => {
                ("slowlog-log-slower-than", directive.text()?.to_owned())
            }
            "slowlog-max-len" | "commandlog-slow-execution-max-len" => {
                let length = directive.number(0..=i64::MAX)?.min(MAX_SLOWLOG_LENGTH);
                ("slowlog-max-len", length.to_string())
            }
            _ => continue,
        };
        change(name, &value, &mut settings).map_err(|reason| directive.explain(reason))?;
    }

    if let Some(directive) = directives.get(SETTING) {
        let unknown = || directive.explain("it has a letter that stands for no class of events");
        settings.notified = Some(Classes::parse(directive.value()?).ok_or_else(unknown)?);
    }
    Ok(settings)
}
