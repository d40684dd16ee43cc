//! Fuzzers for the whole path of a message through a master: decoding, proposing, applying, a
//! restart and every read (ADR 117). `jepsen/fuzz` runs them with coverage.
//!
//! ```text
//!   the fuzzer's bytes ─▶ Generator ─▶ Case ─▶ a master on a copy of the prepared disk
//!                            ▲                   │ stop
//!                   seeds, dictionary            ▼
//!                                              a second replica, and the offline check
//!                                                │ start
//!                                                ▼
//!                                              every read, and a backup
//! ```
//!
//! A [`Case`] is a short list of steps, such as a call of a minion or a request to the API. The
//! master is the real one, with its Raft group, its sessions, its gateway and its routes. Its disk
//! is in memory, and its clock is paused. The clients here do the encryption, so that a mutation
//! reaches the decoder behind it.
//!
//! A master may refuse any step. These are *findings*:
//!
//! - A panic in any thread, even if the master survives it. A stack overflow ends the process.
//! - A response with the status 500, or a reply that its client cannot decode.
//! - An event of the API that reads back with other data.
//! - A master that stops by itself, or that does not start again.
//! - A second replica whose rows differ after it has applied the same log.
//! - A row that the offline check or the restore of a backup does not accept.
//!
//! The cluster has one master. Messages between masters, TLS, packs of files and the forms of the
//! web UI are not fuzzed here.

mod case;
mod encode;
mod generate;
mod http;
mod master;
mod native;
mod reads;
mod run;
mod seeds;
mod stock;

pub use case::{Answer, Case};
pub use generate::Generator;
pub use run::{run, shrink};
pub use seeds::{Entrance, written_scenes};
