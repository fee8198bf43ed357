//! Compares the memory settings of the nodes in format 1, where each node has its own.

use std::collections::BTreeMap;

use raftcache::request::EvictionPolicy;
use raftcache::util::format::{Feature, Format};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::output::size;

/// The largest number of bytes that are read of a reply.
const MAX_REPLY_BYTES: u64 = 256;

/// Whether each node has its own memory settings in this format.
pub fn are_per_node(format: Format) -> bool {
    !format.has(Feature::ClusterSettings)
}

/// Asks a node for its eviction policy. The status of version 0.1 doesn't have it, so this uses the
/// Redis protocol, without TLS. `None` if the node doesn't tell.
pub async fn ask_policy(address: &str) -> Option<EvictionPolicy> {
    const QUESTION: &[u8] =
        b"*3\r\n$6\r\nCONFIG\r\n$3\r\nGET\r\n$16\r\nmaxmemory-policy\r\n*1\r\n$4\r\nQUIT\r\n";
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(QUESTION).await.ok()?;

    let mut reply = String::new();
    stream.take(MAX_REPLY_BYTES).read_to_string(&mut reply).await.ok()?;
    reply.lines().find_map(EvictionPolicy::find)
}

/// Returns a warning for each setting in which nodes differ, given their names, limits and
/// policies. Limits are compared as they are shown, because the defaults of equal machines differ
/// by a few kilobytes.
pub fn warnings(nodes: &[(&str, u64, Option<EvictionPolicy>)]) -> String {
    let limits = nodes.iter().map(|&(name, bytes, _)| (name, size(bytes)));
    let policies =
        nodes.iter().filter_map(|&(name, _, policy)| Some((name, policy?.name().to_owned())));
    warning("maxmemory", limits) + &warning("maxmemory-policy", policies)
}

fn warning<'a>(setting: &str, values: impl Iterator<Item = (&'a str, String)>) -> String {
    let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, value) in values {
        names.entry(value).or_default().push(name);
    }
    if names.len() < 2 {
        return String::new();
    }

    let list: Vec<_> =
        names.iter().map(|(value, nodes)| format!("{value} on {}", nodes.join(", "))).collect();
    format!(
        "warning: the nodes differ in {setting} ({}), and the value of whichever node leads \
         counts: set the same on all, or run `cachecli upgrade`\n",
        list.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_setting_that_differs_has_a_warning() {
        let lru = Some(EvictionPolicy::AllKeysLru);
        let none = Some(EvictionPolicy::NoEviction);
        assert_eq!(warnings(&[("a", 8 << 30, lru), ("b", (8 << 30) + 4096, None)]), "");

        let found = warnings(&[("a", 1 << 20, lru), ("b", 2 << 20, none), ("c", 2 << 20, lru)]);
        assert!(found.contains("in maxmemory (1.0 MiB on a; 2.0 MiB on b, c)"), "{found}");
        assert!(found.contains("policy (allkeys-lru on a, c; noeviction on b)"), "{found}");
    }
}
