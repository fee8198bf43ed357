//! The memory limit, and which keys are evicted when the data set reaches it.

use std::fmt;

use crate::util::encoding::{Malformed, Reader, wire_enum, wire_structs};

/// Which keys are evicted. The names are those of Redis' `maxmemory-policy`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EvictionPolicy {
    /// No key is evicted. Writes that would grow the data set are refused.
    #[default]
    NoEviction,
    /// The least recently used key.
    AllKeysLru,
    /// The least frequently used key.
    AllKeysLfu,
    /// A random key.
    AllKeysRandom,
    /// The least recently used key that has a TTL.
    VolatileLru,
    /// The least frequently used key that has a TTL.
    VolatileLfu,
    /// A random key that has a TTL.
    VolatileRandom,
    /// The key that expires next.
    VolatileTtl,
}

/// The smallest memory limit that can be set.
pub const SMALLEST_MEMORY_BYTES: u64 = 1 << 20;

/// The memory limit and what happens when it is reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The maximum size of the data set.
    pub bytes: u64,
    /// Which keys are evicted at the limit.
    pub eviction: EvictionPolicy,
}

/// `maxmemory` and `maxmemory-policy`, as an operator has chosen them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryValues {
    /// The maximum size of the data set; `None` leaves it to the machines.
    pub bytes: Option<u64>,
    /// Which keys are evicted at the limit.
    pub eviction: EvictionPolicy,
}

/// What a CONFIG SET changes. A setting that is `None` stays as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryChange {
    /// The new `maxmemory`.
    pub bytes: Option<u64>,
    /// The new `maxmemory-policy`.
    pub eviction: Option<EvictionPolicy>,
}

impl MemoryValues {
    /// The values after a change.
    pub fn changed(self, MemoryChange { bytes, eviction }: MemoryChange) -> Self {
        Self { bytes: bytes.or(self.bytes), eviction: eviction.unwrap_or(self.eviction) }
    }
}

impl fmt::Display for MemoryValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes {
            Some(bytes) => write!(f, "{bytes} bytes and {}", self.eviction.name()),
            None => write!(f, "the default limit and {}", self.eviction.name()),
        }
    }
}

wire_enum! { EvictionPolicy, "unknown eviction policy";
    0 (EvictionPolicy::NoEviction);
    1 (EvictionPolicy::AllKeysLru);
    2 (EvictionPolicy::AllKeysLfu);
    3 (EvictionPolicy::AllKeysRandom);
    4 (EvictionPolicy::VolatileLru);
    5 (EvictionPolicy::VolatileLfu);
    6 (EvictionPolicy::VolatileRandom);
    7 (EvictionPolicy::VolatileTtl);
}

wire_enum! { Option<EvictionPolicy>, "unknown change of the eviction policy";
    0 (None);
    1 (Some(policy)) policy;
}

wire_structs! {
    MemoryValues { bytes, eviction }
    MemoryChange { bytes, eviction }
}

/// How the next key to evict is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EvictionOrder {
    /// The key whose last use is longest ago.
    Lru,
    /// The key that is used least often.
    Lfu,
    /// Any key.
    Random,
    /// The key that expires first.
    Ttl,
}

impl EvictionPolicy {
    /// All policies, in Redis' order.
    pub const ALL: [Self; 8] = [
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::NoEviction,
    ];

    /// The name in `maxmemory-policy`.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysRandom => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// Finds a policy by its name, in upper or lower case.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    /// Explains the refusal of a policy that Redis has, and names the nearest one.
    pub(crate) fn explain_missing(name: &str) -> Option<String> {
        let missing = name.to_ascii_lowercase();
        let nearest = match missing.as_str() {
            "allkeys-lrm" => Self::AllKeysLru,
            "volatile-lrm" => Self::VolatileLru,
            _ => return None,
        };
        Some(format!(
            "{missing} is not supported: the nearest policy is {}, for which reads count too",
            nearest.name()
        ))
    }

    /// How keys are chosen, or `None` if no key is ever evicted.
    pub fn order(self) -> Option<EvictionOrder> {
        match self {
            Self::NoEviction => None,
            Self::AllKeysLru | Self::VolatileLru => Some(EvictionOrder::Lru),
            Self::AllKeysLfu | Self::VolatileLfu => Some(EvictionOrder::Lfu),
            Self::AllKeysRandom | Self::VolatileRandom => Some(EvictionOrder::Random),
            Self::VolatileTtl => Some(EvictionOrder::Ttl),
        }
    }

    /// Whether only keys with a TTL are evicted.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_found_by_its_name() {
        for policy in EvictionPolicy::ALL {
            assert_eq!(EvictionPolicy::find(&policy.name().to_uppercase()), Some(policy));
            assert_eq!(policy.is_volatile(), policy.name().starts_with("volatile"));
            assert_eq!(policy.order().is_none(), policy == EvictionPolicy::NoEviction);
        }
        assert_eq!(EvictionPolicy::find("allkeys"), None);
    }
}
