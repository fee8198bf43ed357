//! What the commands of all types are made of. `request` exports the parts that users' programs
//! need.
//!
//! | file | contents |
//! |---|---|
//! | `key`, `value`, `answer` | keys and their expiry times; the reply of a call; the answer to any command |
//! | `declaration`, `facts`, `definition` | the row of a command, from its name to its function |
//! | `args`, `syntax`, `decimal`, `glob` | the arguments of a command, and parsers for them |
//! | `limit_errors` | the errors for limits that Redis doesn't have, which cancel a transaction |
//! | `data` | the keys of a call as its function sees them, and its budget |
//! | `reply`, `members` | replies with many elements; what hashes, sets and sorted sets share |
//! | `event`, `notification`, `notices` | what a call tells waiters and subscribers |

pub mod answer;
pub mod args;
pub mod data;
pub mod decimal;
pub mod declaration;
pub mod definition;
pub mod event;
pub mod facts;
pub mod glob;
pub mod key;
pub mod limit_errors;
pub mod members;
pub mod notices;
pub mod notification;
pub mod reply;
pub mod syntax;
pub mod value;
