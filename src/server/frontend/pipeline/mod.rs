//! The requests and replies of one connection, in the order in which the client sent them.
//!
//! This folder turns bytes into requests, and replies into bytes. It touches no socket.
//!
//! | file | what it does |
//! |---|---|
//! | [`pipeline`] | decodes requests, and queues them for the router |
//! | [`encoding`] | encodes the replies |
//! | [`recognition`] | finds the protocol of a connection from its first bytes |
//! | [`codecs`] | creates the codec for that protocol |
//! | [`lone_requests`] | keeps the error codes that invite a retry out of pipelines |
//! | [`orphans`] | lets the requests run on after the socket has failed |
//! | [`read_only_scripts`] | makes reads of the scripts that have the flag `no-writes` |
//! | [`replies`] | keeps the replies in order, and estimates their sizes |
//!
//! Each of the other files has one reason for which a connection waits.
//!
//! | file | the connection waits for |
//! |---|---|
//! | [`blocking`] | the reply to a blocking command, such as BLPOP |
//! | [`delays`] | the check of a password, or the time at which a request or reply is due |
//! | [`fence`] | the end of a pipeline in which a request has failed |
//! | [`pauses`] | its client, which has to read earlier replies before the router continues |
//! | [`client_pause`] | the end of CLIENT PAUSE |
//! | [`waiting_reads`] | the read index of its reads; [`read_waiters`] lists such connections |

mod blocking;
pub mod client_pause;
pub mod codecs;
mod delays;
mod encoding;
pub mod fence;
mod lone_requests;
mod orphans;
mod pauses;
#[expect(clippy::module_inception, reason = "the module is named after its type `Pipeline`")]
pub mod pipeline;
mod read_only_scripts;
pub mod read_waiters;
mod recognition;
pub mod replies;
mod waiting_reads;
