//! Helpers that know no request, and import no other folder.
//!
//! | part | job |
//! |---|---|
//! | [`encoding`] | reads and writes little-endian fields, with limits; all our formats use it |
//! | [`format`](mod@format) | names the cluster formats, their features, and the versions that read them |
//! | [`units`] | reads durations and sizes as people write them, like `10s` and `512mb` |
//! | [`address`] | parses URLs, and completes addresses whose host or port is unspecified |
//! | [`command_line`] | has the rules by which both binaries read their arguments and variables |
//! | [`mutants`] | names the rules that `make mutants` breaks on purpose |

pub mod address;
#[cfg(feature = "server")]
pub mod command_line;
pub mod encoding;
pub mod format;
pub mod mutants;
pub mod units;
