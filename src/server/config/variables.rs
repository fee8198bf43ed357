//! Finds environment variables whose names are misspelt, and the names that were meant.
//!
//! Only names are looked at. No warning has a value, because that may be a password.

use clap::{Arg, Command, CommandFactory};

use super::credentials::PASSWORD_VARIABLE;
use super::flags::PROTECTED_MODE;
use super::{EXIT_WITH_STDIN, Flags};

const NODE_PREFIX: &str = "CACHED_";
const CLIENT_PREFIX: &str = "CACHECLI_";

/// The most letters that may be wrong, missing, added or swapped in a long name.
const MAX_TYPOS: usize = 2;

/// The length from which a name counts as the beginning of another, as `PASS` of `PASSWORD`.
const MIN_BEGINNING_BYTES: usize = 4;

/// Returns a warning for each variable `CACHED_…` of this process that `cached` doesn't know.
pub fn warnings_of_node() -> Vec<String> {
    node_warnings(&names_of_process())
}

/// Returns a warning for each variable of this process that is nearly one of `cachecli`. That
/// binary reads the variables of the flags of `command`, and those in `without_flag`.
pub fn warnings_of_client(command: &Command, without_flag: &[&str]) -> Vec<String> {
    client_warnings(&names_of_process(), &known_names(command, without_flag))
}

/// Returns the variables `CACHED_…` among `names` that are neither ours nor those of Kubernetes.
pub(super) fn unknown_to_node(names: &[String]) -> Vec<String> {
    let known = names_of_node();
    let is_unknown = |name: &&String| {
        let is_ours_in_other_case = known.contains(&name.to_ascii_uppercase());
        (name.starts_with(NODE_PREFIX) || is_ours_in_other_case)
            && !known.contains(name)
            && !is_of_kubernetes(name, names)
    };
    names.iter().filter(is_unknown).cloned().collect()
}

fn node_warnings(names: &[String]) -> Vec<String> {
    let known = names_of_node();
    unknown_to_node(names).iter().map(|name| warning(name, nearest(name, &known))).collect()
}

/// A name that is close to none of `own` gets no warning, which would be repeated at every command.
fn client_warnings(names: &[String], own: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in names.iter().filter(|name| name.starts_with(CLIENT_PREFIX) && !own.contains(name)) {
        if let Some(meant) = nearest(name, own) {
            warnings.push(warning(name, Some(meant)));
        }
    }

    // A name that is closest to a variable which only the node reads is left to the node.
    let of_both = [&names_of_node(), own].concat();
    for name in unknown_to_node(names) {
        if let Some(meant) = nearest(&name, &of_both).filter(|meant| own.contains(meant)) {
            warnings.push(warning(&name, Some(meant)));
        }
    }
    warnings
}

fn warning(name: &str, meant: Option<&String>) -> String {
    match meant {
        Some(meant) => format!("the variable {name} is ignored; did you mean {meant}?"),
        None => {
            format!("the variable {name} is ignored, because no flag has this name; see --help")
        }
    }
}

fn names_of_process() -> Vec<String> {
    std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect()
}

fn names_of_node() -> Vec<String> {
    known_names(&Flags::command(), &[PASSWORD_VARIABLE, PROTECTED_MODE, EXIT_WITH_STDIN])
}

fn known_names(command: &Command, without_flag: &[&str]) -> Vec<String> {
    let of_flags =
        command.get_arguments().filter_map(Arg::get_env).filter_map(|name| name.to_str());
    of_flags.chain(without_flag.iter().copied()).map(str::to_owned).collect()
}

/// Whether Kubernetes has set this variable for a service called `cached`, or for one such as
/// `cached-metrics`. It sets `…_SERVICE_HOST` for each service, so `names` tells which ones exist.
fn is_of_kubernetes(name: &str, names: &[String]) -> bool {
    let services = names.iter().filter_map(|name| name.strip_suffix("SERVICE_HOST"));
    let mut endings =
        services.chain([NODE_PREFIX]).filter_map(|service| name.strip_prefix(service));
    endings.any(|ending| {
        ending == "PORT" || ending.starts_with("PORT_") || ending.starts_with("SERVICE_")
    })
}

/// Returns the known name that is closest to `name`, if one is close. Among equally close ones, it
/// is the first.
fn nearest<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let given = letters(name);
    let with_distance = |candidate: &'a String| {
        let meant = letters(candidate);
        let distance = strsim::osa_distance(&given, &meant);
        let is_typo = distance <= MAX_TYPOS.min(meant.len() / 3);
        let is_beginning = given.len().min(meant.len()) >= MIN_BEGINNING_BYTES
            && (meant.starts_with(&given) || given.starts_with(&meant));
        (is_typo || is_beginning).then_some((candidate, distance))
    };

    let closest = known.iter().filter_map(with_distance).min_by_key(|&(_, distance)| distance);
    closest.map(|(candidate, _)| candidate)
}

/// The part of a name after the binary's prefix, in upper case and without underscores.
fn letters(name: &str) -> String {
    name.split('_').skip(1).collect::<String>().to_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_warning_names_the_variable_that_was_meant() {
        for (given, meant) in [
            ("CACHED_LISTN", "CACHED_LISTEN"),
            ("CACHED_JION", "CACHED_JOIN"),
            ("CACHED_DATADIR", "CACHED_DATA_DIR"),
            ("CACHED_MAXMEMORY", "CACHED_MAX_MEMORY_BYTES"),
            ("CACHED_MAXMEMORY_POLICY", "CACHED_MAX_MEMORY_POLICY"),
            ("CACHED_TLS_CERT_FILE", "CACHED_TLS_CERT"),
            ("CACHED_PASS", "CACHED_PASSWORD"),
            ("CACHED_EXIT_WITH_STDN", "CACHED_EXIT_WITH_STDIN"),
            ("cached_id", "CACHED_ID"),
        ] {
            let expected = format!("the variable {given} is ignored; did you mean {meant}?");
            assert_eq!(node_warnings(&names(given)), [expected]);
        }
        for far in ["CACHED_", "CACHED_IP", "CACHED_COLOUR", "CACHED_PEER_PORT"] {
            assert!(node_warnings(&names(far))[0].contains("no flag has this name"), "{far}");
        }
    }

    #[test]
    fn the_variables_of_both_binaries_and_of_kubernetes_get_no_warning() {
        let own = names("CACHECLI_ADDR CACHECLI_TLS CACHECLI_TLS_CA CACHED_PASSWORD");
        let foreign = names(
            "PATH cached_result CACHED CACHECLI CACHED_PORT CACHED_PORT_3001_TCP_ADDR \
             CACHED_SERVICE_HOST CACHED_SERVICE_PORT_REDIS CACHED_SHARD_2_SERVICE_HOST \
             CACHED_SHARD_2_PORT CACHED_SHARD_2_PORT_3001_TCP",
        );
        let all = [&names_of_node()[..], &own, &foreign].concat();
        assert_eq!(node_warnings(&all), [""; 0]);
        assert_eq!(client_warnings(&all, &own), [""; 0]);
    }
}
