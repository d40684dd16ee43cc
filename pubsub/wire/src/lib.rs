//! The messages and names that masters and minions exchange, and the rules that both must share.
//! The records of the replicated state are in `saltern-model`, and the types of the HTTP API in
//! `saltern-api-types`.
//!
//! ```text
//! Names and values
//!   id, time, limits    identifiers, cluster time and size limits
//!   value, opaque       free-form values: their limits and display, and their encoded form
//!   word, duration      the syntax of plain words, and of durations such as `5m`
//!   config              the syntax of lists in configuration files
//!   network             the classes of IP addresses
//!   text, cast          wording for operators, and saturating integer conversions
//!   trace               W3C trace context
//!
//! Encoding and cryptography
//!   codec               the binary encoding: version, kind and body
//!   decoder             the bounded decoding of JSON, MessagePack, YAML and forms
//!   crypto              signatures, encryption, and a key shared among several masters
//!   feature_level       the features that every master of a cluster supports
//!   build_table         the tables that the state machine must not read, such as the catalog
//!
//! Connections
//!   master, freshness   the master list, and the proof that it is the newest
//!   handshake           authentication at the start of a session
//!   enrolment           the proofs with which a new minion gets its key accepted
//!   session             messages between a master and one minion
//!   fanout              messages that a master broadcasts to all of its minions
//!   agent               the status of a running minion, and clone detection
//!
//! Jobs
//!   target, job         target expressions, jobs and their returns
//!   submission          the request for a job
//!   batch               jobs that run on a limited number of minions at a time
//!   live                the output of a job while it runs
//!   failure             the summary of a failed return
//!   returner            the names of the returners that a job asks for
//!   master_options      the options of Salt's master that jobs carry
//!   peer                the calls that a minion makes to other minions and to runners
//!
//! Functions and their arguments
//!   function            function calls, and the parsing of command-line arguments
//!   args                the binding of arguments to parameters, and their conversion
//!   catalog             the execution functions, with their parameters and flags
//!   excerpt             the parts of the catalog that travel with a job
//!   authoriser          the arguments that a limited caller may pass
//!   runner              calls of runner and wheel functions, and their catalog
//!   sensitive           values that are only stored sealed, and only printed masked
//!   sealed_call         the named arguments of a call, and the credentials among them
//!   wrapping_functions  the functions that call other functions
//!   declared_calls      the calls within data, such as the states of `state.high`
//!   credentials         the passwords and tokens within one value
//!   sanitize            the hiding of grains that identify a host
//!
//! States
//!   state_call          the classes of calls that run or check states
//!   state_result        the result of one state, in Salt's format
//!   state_run           the outline of the results of a state run
//!   state_table         the packed results of a state run
//!   plan                plans and deployments
//!   patch               the plans that install updates of packages
//!   freeze              bans on state runs and on new revisions
//!   health_check        the health checks that a rollout asks a minion for
//!   test_states         the `test.*` states, which minions and masters both evaluate
//!   salt_states         the signatures of the `salt.*` states of orchestrations
//!   template_answers    the answers of a host to its templates, for previews
//!   last_good           the revisions at which each SLS last succeeded on a host
//!
//! Data for and from minions
//!   files, fetch        revisions of files and pillar as git objects, and requests for their files
//!   stale               the environments whose changes are not being published
//!   pillar              data that is private to one minion: pillar, labels and secrets
//!   mine                values that minions publish for each other
//!   statistics          the samples of a host
//!   packages            the installed packages and pending updates of a host
//!   binary              the names of minion binaries, for upgrades
//!   cloud               the orders to cloud minions, and the user data of new machines
//!
//! Events and schedules
//!   event               the tags and causes of events
//!   minion_event        the events that minions send, and the tags that they may use
//!   reaction            the calls that a reaction file asks for
//!   lowstate            the options of a command in a reaction file or in a request to salt-api
//!   schedule            the due times of schedules
//!   minion_schedule     a schedule that a minion keeps itself
//!   run_report          the report that turns a run of such a schedule into a job
//!
//! Moving from Salt
//!   stock               the kinds of minions, and the status of a stock minion
//!   adoption            the messages that move a host to a native minion
//!   shadow              the comparison of Salt's dry run with Saltern's
//!   migration           the reports of `saltern migrate assess` and `saltern files test`
//!
//! The environment of the code
//!   io                  traits for the clock, randomness, network and disk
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

pub mod adoption;
pub mod agent;
pub mod args;
pub mod authoriser;
pub mod batch;
pub mod binary;
pub mod build_table;
pub mod cast;
pub mod catalog;
pub mod cli_defaults;
pub mod cloud;
pub mod codec;
pub mod conditions;
pub mod config;
mod credentials;
pub mod crypto;
mod declared_calls;
pub mod decoder;
pub mod duration;
pub mod enrolment;
pub mod event;
pub mod excerpt;
pub mod ext_pillar;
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
pub mod id;
pub mod io;
pub mod job;
mod labels;
pub mod last_good;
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
pub mod packages;
pub mod patch;
pub mod peer;
pub mod pillar;
pub mod plan;
pub mod probe;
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
pub mod undo;
pub mod value;
pub mod vault;
pub mod word;
pub mod wrapping_functions;

pub use codec::{CodecError, decode, encode};
pub use decoder::{DecodeError, Decoder};
pub use id::{ClusterId, JobId, LogIndex, MasterId, MinionId, Ordinal, RequestId};
pub use state_result::{
    LEFT_OUT, OMITTED, StateResult, has_changed_state, omitted_returns, shorten_details,
};
pub use time::LogicalTime;

/// A JSON value, such as a job argument, a minion's return or a grain. Objects preserve the order
/// of their keys.
pub use serde_json::Value;

/// A JSON object with ordered keys, such as the grains of a minion or the keyword arguments of a
/// call.
pub type Map = serde_json::Map<String, Value>;
