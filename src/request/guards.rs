//! The settings by which one node keeps callers out, as `INFO raftcache` tells them.
//!
//! They aren't replicated, and members don't exchange them. `cachecli status` compares them.

use std::fmt::Write;

/// The guards of a node, and the commands that it refuses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guards {
    /// Whether clients have to use TLS.
    pub is_tls_only: bool,
    /// Whether it has `--peer-tls only`.
    pub is_peer_tls_only: bool,
    /// Whether it has `--tls-ca`.
    pub has_tls_ca: bool,
    /// Whether it has `--tls-client-ca`.
    pub has_client_ca: bool,
    /// Whether it has `--monitoring open`.
    pub is_monitoring_open: bool,
    /// The commands that `rename-command` disables, in alphabetical order.
    pub disabled_commands: Vec<String>,
}

/// One guard of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guard {
    /// Its name in JSON. In INFO, `raft_` precedes that.
    pub name: &'static str,
    /// The flag that sets it.
    pub flag: &'static str,
    /// Whether the node has that flag.
    pub is_set: bool,
}

impl Guards {
    /// Each guard, in a fixed order.
    pub fn each(&self) -> [Guard; 5] {
        let guard = |name, flag, is_set| Guard { name, flag, is_set };
        [
            guard("tls_only", "--tls only", self.is_tls_only),
            guard("peer_tls_only", "--peer-tls only", self.is_peer_tls_only),
            guard("tls_ca", "--tls-ca", self.has_tls_ca),
            guard("tls_client_ca", "--tls-client-ca", self.has_client_ca),
            guard("monitoring_open", "--monitoring open", self.is_monitoring_open),
        ]
    }

    /// Appends the fields for INFO.
    pub(crate) fn write_info(&self, text: &mut String) {
        // Writing into a string can't fail.
        for Guard { name, is_set, .. } in self.each() {
            let _ = write!(text, "raft_{name}:{}\r\n", u8::from(is_set));
        }
        let _ = write!(text, "raft_disabled_commands:{}\r\n", self.disabled_commands.join(","));
    }

    /// Reads the reply to INFO. Returns `None` if it lacks the fields.
    pub fn of_info(info: &str) -> Option<Self> {
        let field = |name: &str| {
            let prefix = format!("raft_{name}:");
            info.lines().find_map(|line| line.strip_prefix(&prefix))
        };
        let is_set = |name| field(name).map(|value| value == "1");

        Some(Self {
            is_tls_only: is_set("tls_only")?,
            is_peer_tls_only: is_set("peer_tls_only")?,
            has_tls_ca: is_set("tls_ca")?,
            has_client_ca: is_set("tls_client_ca")?,
            is_monitoring_open: is_set("monitoring_open")?,
            disabled_commands: field("disabled_commands")?
                .split_terminator(',')
                .map(str::to_owned)
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_guard_comes_back_from_info_and_those_of_an_older_node_are_unknown() {
        let changes: [fn(&mut Guards); 7] = [
            |_| (),
            |guards| guards.is_tls_only = true,
            |guards| guards.is_peer_tls_only = true,
            |guards| guards.has_tls_ca = true,
            |guards| guards.has_client_ca = true,
            |guards| guards.is_monitoring_open = true,
            |guards| guards.disabled_commands = vec!["flushall".into(), "keys".into()],
        ];
        for change in changes {
            let mut guards = Guards::default();
            change(&mut guards);
            let mut info = String::new();
            guards.write_info(&mut info);
            assert_eq!(Guards::of_info(&info), Some(guards));
        }
        assert_eq!(Guards::of_info("raft_node:a\r\nraft_tls_only:1\r\n"), None);
    }
}
