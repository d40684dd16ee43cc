//! The messages and names that masters and minions exchange, and the rules that both must share.
//! The records of the replicated state are in `saltern-model`, and the types of the HTTP API in
//! `saltern-api-types`.
//!
//! ```text
//!   id, time, limits    identifiers, cluster time and size limits
//!   target, job         target expressions, jobs and their returns
//!   mine, event         the mine, and the tags and causes of events
//!   submission          the request for a job
//!   runner              calls of runner and wheel functions, and their catalog
//!   reaction            the calls that a reaction file asks for
//!   master_options      the options of Salt's master that jobs carry
//!   lowstate            the options of a command in a reaction file or in a request to salt-api
//!   minion_event        the events that minions send, and the tags that they may use
//!   minion_schedule     a schedule that a minion keeps itself
//!   access              authorization: roles, grants and tokens
//!   agent               the status of a running minion, and clone detection
//!   config              the syntax of lists in configuration files
//!   duration            the syntax of durations, such as `5m`
//!   trace               W3C trace context
//!   files               revisions of files and pillar, as git objects
//!   catalog             the execution functions, with their parameters and flags
//!   build_table         the tables that the state machine must not read, such as the catalog
//!   excerpt             the parts of the catalog that travel with a job
//!   function            function calls, and the parsing of command-line arguments
//!   args                the binding of arguments to parameters, and their conversion
//!   test_states         the `test.*` states, which minions and masters both evaluate
//!   value               nesting limits for values, and escaping of hidden characters
//!   sensitive           values that are only stored sealed, and only printed masked
//!   sealed_call         the arguments of calls that are sensitive
//!   master, session     the master list, and messages between a master and one minion
//!   fanout              messages that a master broadcasts to all of its minions
//!   pillar              data that is private to one minion: pillar, labels and secrets
//!   fetch               the revisions of a job, and requests for their files
//!   template_answers    the answers of a host to its templates, for previews
//!   binary              the names of minion binaries, for upgrades
//!   cloud               the orders to cloud minions, and the user data of new machines
//!   freeze              bans on state runs, for maintenance
//!   state_result        the result of one state, in Salt's format
//!   batch               jobs that run on a limited number of minions at a time
//!   schedule            the due times of schedules
//!   state_table         the packed results of a state run
//!   live                the output of a job while it runs
//!   cast                saturating integer conversions
//!   text                wording shared by the command line and the web UI
//!   codec               the binary encoding: version, kind and body
//!   decoder             the bounded decoding of JSON, MessagePack, YAML and forms
//!   freshness           the proof that a master list is the newest
//!   crypto              signatures, encryption, and a key shared among several masters
//!   handshake           authentication at the start of a session
//!   io                  traits for the clock, randomness, network and disk
//!   feature_level       the features that every master of a cluster supports
//!   testing             fault injection, deliberate bugs, fuzzing and simulated fleets
//! ```
//!
//! Nothing in this crate performs I/O, starts a task, reads a clock or draws a random number
//! (except [`testing`], in tests, and [`schedule`], which looks up time zones). Callers pass all of
//! that in as arguments. Every parser of untrusted bytes first checks them against [`limits`], and
//! returns an error that names the offending value. A type whose name ends in `Id` is validated on
//! construction, so every instance is valid.
//!
//! This crate does not depend on tokio, sockets, RocksDB or Raft. A type that needs any of them
//! belongs in a higher-level crate.

pub mod access;
pub mod adoption;
pub mod agent;
pub mod args;
pub mod authoriser;
pub mod batch;
pub mod binary;
pub mod build_table;
pub mod cast;
pub mod catalog;
pub mod cloud;
pub mod codec;
pub mod config;
mod credentials;
pub mod crypto;
pub mod decoder;
pub mod duration;
pub mod enrolment;
pub mod event;
pub mod excerpt;
pub mod failure;
pub mod fanout;
pub mod feature_level;
pub mod fetch;
pub mod files;
pub mod freeze;
pub mod freshness;
pub mod function;
pub mod handshake;
pub mod health_check;
pub mod hold;
pub mod id;
pub mod io;
pub mod job;
#[cfg(test)]
mod library_tests;
pub mod limits;
pub mod live;
pub mod lowstate;
pub mod master;
pub mod master_options;
pub mod migration;
pub mod mine;
pub mod minion_event;
pub mod minion_schedule;
pub mod network;
pub mod opaque;
pub mod peer;
pub mod pillar;
pub mod plan;
pub mod reaction;
pub mod returner;
pub mod run_report;
pub mod runner;
pub mod salt_states;
pub mod sanitize;
pub mod schedule;
pub mod sealed_call;
pub mod sensitive;
pub mod session;
pub mod shadow;
pub mod stale;
pub mod state_call;
mod state_result;
pub mod state_run;
pub mod state_table;
pub mod statistics;
pub mod stock;
pub mod submission;
pub mod target;
pub mod template_answers;
pub mod test_states;
pub mod testing;
pub mod text;
pub mod time;
pub mod trace;
pub mod value;
pub mod word;

pub use codec::{CodecError, decode, encode};
pub use decoder::{DecodeError, Decoder};
pub use id::{ClusterId, JobId, LogIndex, MasterId, MinionId, Ordinal, RequestId};
pub use state_result::{
    LEFT_OUT, OMITTED, StateResult, has_changed_state, has_no_failed_state, omitted_returns,
    shorten_details,
};
pub use time::LogicalTime;

/// A JSON value, such as a job argument, a minion's return or a grain. Objects preserve the order
/// of their keys.
pub use serde_json::Value;

/// A JSON object with ordered keys, such as the grains of a minion or the keyword arguments of a
/// call.
pub type Map = serde_json::Map<String, Value>;
