//! The names of the protocols, for the logs and the metrics of a node.

/// A protocol for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// The native protocol: [`binary`](crate::protocol::binary).
    Binary,
    /// Redis' protocol: [`resp`](crate::protocol::resp).
    Resp,
    /// HTTP/1.0 and HTTP/1.1: [`http`](crate::protocol::http).
    Http,
    /// A command per line: [`text`](crate::protocol::text).
    Text,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 4] = [Self::Binary, Self::Resp, Self::Http, Self::Text];

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Binary => "binary",
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Text => "text",
        }
    }
}
