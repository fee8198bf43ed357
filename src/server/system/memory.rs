//! Finds out how much memory the process may use.

use std::sync::LazyLock;

use super::platform;
use crate::os;
use crate::replica::group::capacity::headroom::Headroom;

/// The memory of the machine or, if that is less, of the container, as it was at startup.
pub fn system_bytes() -> u64 {
    static BYTES: LazyLock<u64> =
        LazyLock::new(|| platform::machine_memory_bytes().min(os::container_memory_bytes()));
    *BYTES
}

/// The part of that memory which the process doesn't occupy. `None` if the system doesn't tell.
pub(crate) fn free_bytes() -> Option<u64> {
    Some(system_bytes().saturating_sub(os::anonymous_bytes()?))
}

/// The largest data set that a machine can hold: half of its memory, unless `--max-memory-bytes`
/// grants more. A flag that exceeds all its memory was meant for another machine.
pub fn machine_limit(system_bytes: u64, flag_bytes: Option<u64>) -> u64 {
    flag_bytes.filter(|&bytes| bytes <= system_bytes).unwrap_or(0).max(system_bytes / 2)
}

/// The memory that the largest data set of this node, of `machine_limit_bytes`, leaves free.
pub(crate) fn headroom(machine_limit_bytes: u64) -> Headroom {
    Headroom::new(system_bytes(), machine_limit_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_raises_the_limit_of_a_machine_as_far_as_it_has_memory() {
        let limits = [None, Some(10), Some(80), Some(101)].map(|flag| machine_limit(100, flag));
        assert_eq!(limits, [50, 50, 80, 50]);
    }
}
