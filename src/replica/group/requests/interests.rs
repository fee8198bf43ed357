//! The events that the router wants to be told about.

/// The events that entries have to record.
#[derive(Debug, Clone, Copy, Default)]
pub struct Interests {
    pub messages: bool,
    /// The keys that change.
    pub keys: bool,
    /// The client of each entry.
    pub writers: bool,
    /// The beginning of each entry.
    pub entries: bool,
}

impl Interests {
    /// Whether any events are recorded.
    pub fn any(self) -> bool {
        self.messages || self.keys
    }
}
