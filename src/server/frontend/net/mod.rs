//! The sockets of clients: accepting them, reading and writing their bytes, and closing them.
//!
//! This folder doesn't know what the bytes mean. It leaves that to the
//! [`pipeline`](super::pipeline) of each connection.
//!
//! | file | what it does |
//! |---|---|
//! | [`listener`] | accepts clients and closes their sockets, on another thread |
//! | [`sockets`] | reports ready sockets, receives and sends |
//! | [`output`] | queues encoded replies, without copying large values |
//! | [`refusal`] | tells a refused client the reason |
//! | [`encryption`] | recognises TLS, decrypts requests and encrypts replies |
//! | [`excess`] | keeps clients beyond the limit until they can be refused |
//! | [`connection`] | reads and writes one socket, and enforces timeouts and limits on memory |
//! | [`pool`] | reads and writes many sockets at once, on further threads |
//! | [`rounds`] | serves the connections in order, and limits their buffers together |

pub mod connection;
pub mod encryption;
pub mod excess;
pub mod listener;
pub mod output;
pub mod pool;
pub mod refusal;
pub mod rounds;
pub mod sockets;
