//! Translates the command lines of the servers that `reference/other-servers.md` describes.
//!
//! Those of CacheD and hraftd start a node. For raft-cache and Cashe, the error shows the line to use,
//! because the operator has to confirm a choice: which hosts may connect, or a further port.

use std::ffi::OsString;

use clap::error::ErrorKind;

use crate::util::address::{has_password, port_of};

/// The distance of our port for clients from that of Cashe, in the line that is proposed.
const CASHE_OFFSET: u16 = 2000;

/// A command line in the syntax of Go, whose flags have one dash or two.
#[derive(Default)]
struct GoLine<'a> {
    flags: Vec<(&'a str, &'a str)>,
    operands: Vec<&'a str>,
}

impl<'a> GoLine<'a> {
    /// Returns `None` if the arguments aren't in UTF-8, or a flag lacks its value.
    fn parse(args: &'a [OsString]) -> Option<Self> {
        let mut line = Self::default();
        let words: Vec<&str> = args.iter().map(|arg| arg.to_str()).collect::<Option<_>>()?;
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix('-').filter(|_| line.operands.is_empty()) else {
                line.operands.push(word);
                continue;
            };

            let flag = flag.strip_prefix('-').unwrap_or(flag);
            line.flags.push(match flag.split_once('=') {
                Some(name_and_value) => name_and_value,
                None if flag == "inmem" => (flag, "true"),
                None => (flag, words.next()?),
            });
        }
        Some(line)
    }

    /// The last value of a flag, unless it is absent or empty.
    fn get(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.flags.iter().rfind(|(given, _)| *given == name)?;
        Some(*value).filter(|value| !value.is_empty())
    }

    fn has_any(&self, names: &[&str]) -> bool {
        self.flags.iter().any(|(name, _)| names.contains(name))
    }

    /// Returns our flags for those in `renamed`, and the flags that are neither there nor in `known`.
    fn renamed(&self, renamed: &[(&str, &str)], known: &[&str]) -> Vec<String> {
        let mut ours = Vec::new();
        for (theirs, own) in renamed {
            ours.extend(self.get(theirs).map(|value| format!("--{own}={value}")));
        }

        for (name, value) in &self.flags {
            if !known.contains(name) && !renamed.iter().any(|(theirs, _)| theirs == name) {
                ours.push(format!("--{name}={value}"));
            }
        }
        ours
    }
}

/// Returns our arguments for a command line of CacheD or hraftd, and `None` for one of ours.
pub fn translate(args: &[OsString]) -> Result<Option<Vec<OsString>>, clap::Error> {
    let Some((program, rest)) = args.split_first() else { return Ok(None) };
    let Some(line) = GoLine::parse(rest) else { return Ok(None) };
    if line.has_any(&["local-id", "raft-addr", "raft-dir", "leader-api-endpoint"]) {
        return Err(propose("raft-cache", &of_raft_cache(&line)));
    }
    if line.has_any(&["listenaddr", "raftaddr", "leaderaddr"]) {
        return Err(propose("Cashe", &of_cashe(&line)));
    }

    // We have `--id` and `--join` too, but never with one dash.
    let first_name = line.flags.first().map(|(name, _)| *name);
    let has_one_dash =
        rest.first().is_some_and(|first| !first.as_encoded_bytes().starts_with(b"--"));
    let is_theirs = has_one_dash && matches!(first_name, Some("id" | "join"));

    let ours = if line.has_any(&["haddr", "raddr", "redisPort", "inmem"])
        || (is_theirs && line.operands.len() == 1)
    {
        of_hraftd(&line)
    } else if line.has_any(&["tcpAddr", "rAddr", "raftDir"]) || is_theirs {
        of_cached(&line)
    } else {
        return Ok(None);
    };
    Ok(Some([program.clone()].into_iter().chain(ours.into_iter().map(OsString::from)).collect()))
}

fn of_cached(line: &GoLine) -> Vec<String> {
    let renamed = [
        ("id", "id"),
        ("tcpAddr", "listen"),
        ("rAddr", "peer-listen"),
        ("join", "join"),
        ("raftDir", "data-dir"),
    ];
    let mut ours = line.renamed(&renamed, &[]);
    ours.extend(line.operands.iter().map(|&unexpected| unexpected.to_owned()));
    ours
}

/// The flag `-inmem` has no effect, because a node stores every write.
fn of_hraftd(line: &GoLine) -> Vec<String> {
    let mut listen = line.get("haddr").unwrap_or("localhost:11000").to_owned();
    if let Some(port) = line.get("redisPort") {
        let host = listen.rsplit_once(':').map_or("", |(host, _)| host);
        listen = format!("{listen},{host}:{}", port.trim_start_matches(':'));
    }

    let known = ["haddr", "raddr", "redisPort", "inmem"];
    let mut ours = line.renamed(&[("id", "id"), ("join", "join")], &known);
    ours.push(format!("--listen={listen}"));
    ours.push(format!("--peer-listen={}", line.get("raddr").unwrap_or("localhost:12000")));
    ours.extend(line.operands.iter().map(|dir| format!("--data-dir={dir}")));
    ours
}

fn of_raft_cache(line: &GoLine) -> Vec<String> {
    let renamed = [
        ("local-id", "id"),
        ("raft-addr", "peer-listen"),
        ("raft-dir", "data-dir"),
        ("leader-api-endpoint", "join"),
    ];
    let mut ours = line.renamed(&renamed, &["port", "leader-addr", "max-pool"]);
    ours.extend(line.get("port").map(|port| format!("--listen=:{}", port.trim_start_matches(':'))));
    ours
}

fn of_cashe(line: &GoLine) -> Vec<String> {
    let beside = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        format!("{host}:{}", port_of(address).saturating_add(CASHE_OFFSET))
    };

    let listen = line.get("listenaddr").unwrap_or(":3000");
    let renamed = [("id", "id"), ("raftaddr", "peer-listen")];
    let mut ours = line.renamed(&renamed, &["listenaddr", "leaderaddr"]);
    ours.push(format!("--listen-cashe={listen}"));
    ours.push(format!("--listen={}", beside(listen)));
    ours.extend(line.get("id").map(|id| format!("--data-dir={id}")));
    ours.extend(line.get("leaderaddr").map(|leader| format!("--join={}", beside(leader))));
    ours
}

/// Makes the error that shows our command line, quoted for a shell.
fn propose(server: &str, ours: &[String]) -> clap::Error {
    let quoted = |arg: &String| {
        let is_plain = arg.chars().all(|c| c.is_ascii_alphanumeric() || "-_=:,./".contains(c));
        if has_password(arg) || arg.starts_with("--requirepass") {
            "…".to_owned()
        } else if is_plain {
            arg.clone()
        } else {
            format!("'{}'", arg.replace('\'', r"'\''"))
        }
    };

    let line = Vec::from_iter(ours.iter().map(quoted)).join(" ");
    let text = format!("these are flags of {server}; here, the line is:\n\n  cached {line}\n");
    clap::Error::raw(ErrorKind::UnknownArgument, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> Result<Option<String>, String> {
        let args = Vec::from_iter(format!("cached {line}").split(' ').map(OsString::from));
        let ours = translate(&args).map_err(|error| error.to_string())?;
        Ok(ours.map(|args| args[1..].join(" ".as_ref()).into_string().unwrap()))
    }

    #[test]
    fn the_lines_of_cached_and_hraftd_become_ours() {
        for (theirs, ours) in [
            ("-id node1", "--id=node1"),
            (
                "-id=n2 -tcpAddr :3002 -rAddr :4002 -join :3001 -raftDir n2 -log-level warn",
                "--id=n2 --listen=:3002 --peer-listen=:4002 --join=:3001 --data-dir=n2 --log-level=warn",
            ),
            (
                "-id n0 dir",
                "--id=n0 --listen=localhost:11000 --peer-listen=localhost:12000 --data-dir=dir",
            ),
            (
                "-inmem -haddr :11001 -redisPort 6380 -raddr :12001 -join= dir",
                "--listen=:11001,:6380 --peer-listen=:12001 --data-dir=dir",
            ),
        ] {
            assert_eq!(translated(theirs), Ok(Some(ours.to_owned())), "{theirs}");
        }
    }

    #[test]
    fn the_lines_of_raft_cache_and_cashe_get_ours_in_the_error() {
        for (theirs, ours) in [
            (
                "--local-id=b --port=8001 --raft-addr=localhost:8082 --raft-dir=it's --max-pool=3",
                r"cached --id=b --peer-listen=localhost:8082 '--data-dir=it'\''s' --listen=:8001",
            ),
            (
                "--listenaddr :3001 --raftaddr=:4001 --id=b --leaderaddr :3000",
                "cached --id=b --peer-listen=:4001 --listen-cashe=:3001 --listen=:5001 --data-dir=b --join=:5000",
            ),
        ] {
            let error = translated(theirs).unwrap_err();
            assert!(error.contains(ours), "{error}");
        }
    }

    #[test]
    fn our_own_lines_and_those_of_redis_are_left_alone() {
        for line in
            ["--id a --join :1", "-h", "restore -", "--port 1 --rebuild", "--requirepass -haddr"]
        {
            assert_eq!(translated(line), Ok(None), "{line}");
        }
    }
}
