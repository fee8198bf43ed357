//! The queues through which the other tasks and threads of the server reach the event loop.
//!
//! They hold plain data, so their senders need to know nothing of the event loop.
//!
//! | file | what it carries |
//! |---|---|
//! | [`inbox`] | inputs from the tasks on the event loop's thread, such as messages of other nodes |
//! | [`disk_reports`] | reports from the disk threads |
//! | [`own_requests`] | requests that the server makes itself, and their replies |
//! | `job` | the result of a task that the event loop has started |
//! | `bell` | nothing; it ends the wait of the event loop when another thread has left news |

pub(crate) mod bell;
pub mod disk_reports;
pub mod inbox;
pub(crate) mod job;
pub mod own_requests;
