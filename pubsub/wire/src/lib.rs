//! Every message, record and name that crosses a process boundary in Saltern.
//!
//! ```text
//!            ids, time, limits            the words
//!   target · job · key · mine · event     the nouns
//!   access                                who may do what: roles, grants, tokens
//!   agent                                 what a running minion says of itself; how clones are noticed
//!   config                                lists of servers, and keys of Salt's files
//!   trace                                 W3C trace context
//!   files                                 revisions of files and pillar, as git objects
//!   catalog                               the execution functions, with their parameters and flags
//!   function                              calls of functions, and how typed words become arguments
//!   value                                 how deep values may nest, and which letters are shown by number
//!   audit                                 who did what, each entry bound to the one before it
//!   master · session · fanout · api       the conversations: master⇄minion, master→all minions, master⇄operator
//!   pillar                                what masters tell one minion alone: pillar, labels, secrets
//!   fetch                                 the revisions of a job, and how a minion reads their files
//!   state_result                          the result of one state, in Salt's shape
//!   profile                               how far apart masters may be
//!   batch                                 how a job goes to so many minions at a time
//!   cast                                  integer conversions that saturate
//!   codec                                 {version, kind, body}: how all of them become bytes
//!   freshness                             that a master list is the newest one
//!   crypto/{identity, handshake, seal}    who said it, and who may read it
//!   crypto/threshold                      one key that several masters hold in shares
//!   archive                               a whole truth in one file: backups
//!   io                                    the traits of the edges: clock, entropy, transport, disk
//!   level                                 which of all this every master of a cluster understands
//!   testing                               fault points, planted bugs, fuzzing and support for the swarm
//! ```
//!
//! **Invariants.** Nothing here (except [`testing`], in tests) performs I/O, starts a task, reads a
//! clock or draws a random number: callers bring all of that as arguments. Whatever parses bytes
//! from outside bounds them by [`limits`] first and returns an error that names the offending
//! value. A type whose name ends in `Id` is valid once it exists.
//!
//! **It refuses** to know about tokio, sockets, RocksDB or Raft. If a type needs one of those, it
//! lives in a crate above.

pub mod access;
pub mod agent;
pub mod api;
pub mod archive;
pub mod audit;
pub mod batch;
pub mod cast;
pub mod catalog;
pub mod codec;
pub mod config;
pub mod crypto;
pub mod enrolment;
pub mod environment;
pub mod event;
pub mod fanout;
pub mod fetch;
pub mod files;
pub mod freshness;
pub mod function;
pub mod handshake;
pub mod id;
pub mod io;
pub mod job;
pub mod key;
pub mod level;
pub mod limits;
pub mod master;
pub mod migration;
pub mod mine;
pub mod pillar;
pub mod plan;
pub mod profile;
pub mod session;
pub mod settings;
mod state_result;
pub mod target;
pub mod testing;
pub mod time;
pub mod trace;
pub mod value;
mod word;

pub use codec::{CodecError, decode, encode};
pub use id::{ClusterId, JobId, LogIndex, MasterId, MinionId, Ordinal, RequestId};
pub use state_result::StateResult;
pub use time::LogicalTime;

/// A value as the operator sees it: arguments of a job, a minion's return, a grain. Object order is
/// preserved.
pub use serde_json::Value;

/// An ordered JSON object: grains of one minion, keyword arguments of one call.
pub type Map = serde_json::Map<String, Value>;
