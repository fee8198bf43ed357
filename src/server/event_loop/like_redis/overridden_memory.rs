//! Notices the memory settings of the operator that a CONFIG SET from before this start overrides.
//!
//! In Redis, a restart undoes that command. Here the cluster stores it.

use crate::fsm::MemorySettings;
use crate::request::EvictionPolicy;
use crate::request::warnings::{self, Warning};
use crate::server::config::Settings;
use crate::server::config::redis::LikeRedis;

/// The given settings that the node hasn't seen in force since its start.
pub struct OverriddenMemory {
    limit_bytes: Option<u64>,
    policy: Option<EvictionPolicy>,
    /// Whether the limit is the default, which `maxmemory 0` stands for.
    is_limit_default: bool,
}

impl OverriddenMemory {
    pub fn new(settings: &Settings, like_redis: &LikeRedis) -> Self {
        Self {
            limit_bytes: like_redis.has_memory_limit.then_some(settings.memory.bytes),
            policy: like_redis.has_eviction_policy.then_some(settings.memory.eviction),
            is_limit_default: settings.is_memory_default,
        }
    }

    /// Forgets the settings that differ from the cluster's flags. Those are about to be adopted, or have a
    /// warning of their own. A cluster without stored settings overrides nothing.
    pub fn on_caught_up(&mut self, settings: Option<MemorySettings>) {
        let flags = settings.map(|settings| settings.flags);
        let own_limit = self.limit_bytes.filter(|_| !self.is_limit_default);
        if flags.is_none_or(|flags| flags.bytes != own_limit) {
            self.limit_bytes = None;
        }
        if flags.is_none_or(|flags| Some(flags.eviction) != self.policy) {
            self.policy = None;
        }
    }

    /// Returns the notices for these settings of the cluster. A later CONFIG SET causes no new one.
    pub fn notices(&mut self, settings: Option<MemorySettings>) -> Vec<Warning> {
        let Some(MemorySettings { values, .. }) = settings else { return Vec::new() };
        self.limit_bytes.take_if(|given| values.bytes.is_none_or(|bytes| bytes == *given));
        self.policy.take_if(|given| values.eviction == *given);

        let mut notices = Vec::new();
        if let (Some(given), Some(in_force)) = (self.limit_bytes, values.bytes) {
            notices.push(warnings::setting_overridden("maxmemory", given, in_force));
        }
        if let Some(given) = self.policy {
            let in_force = values.eviction.name();
            notices.push(warnings::setting_overridden("maxmemory-policy", given.name(), in_force));
        }
        notices
    }
}
