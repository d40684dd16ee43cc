//! The simulation: a whole cluster and its minions in one thread, under one seed.
//!
//! ```text
//!   shape, plan (pure) ──▶ world ── steps turmoil; acts makes and mends faults ──▶ machine: real masters and minions
//!                            ├── operator, miner, joining ── send requests to masters   on net and edges
//!                            ├── watch ── looks at everything after each step ──▶ violations
//!                            └── history ── lines ──▶ check (pure) ──▶ violations
//! ```
//!
//! **Invariants.** The same seed gives the same bytes of history: nothing here reads the machine's
//! clock, draws from its random source or starts a thread, and neither does anything below when it
//! is given these edges.
//!
//! **Caveats.** RocksDB, ZeroMQ, TLS, child processes and HTTP stay outside: their place is taken
//! by the in-memory engine, turmoil's TCP, an id that is believed, tasks, and the calls that the
//! API makes. An operation on a small file is never torn, because one thread is not interrupted in
//! it; of what a log or a state has not synced, a crash keeps a beginning. Machines die between two
//! steps of a millisecond, or of a few in a large cluster, which is between any two awaits that
//! wait for a message or for time. Nothing duplicates a message: the transport is TCP, and what
//! comes twice is what was asked twice, of one master after another or of two at once. All machines
//! run one build: an upgrade only raises the feature level that a master claims to know.

pub mod check;
pub mod command;
pub mod edges;
pub mod history;
pub mod hunt;
pub mod list;
pub mod lockstep;
pub mod machine;
pub mod many;
pub mod miner;
pub mod net;
pub mod operator;
pub mod plan;
pub mod process;
pub mod pusher;
pub mod reads;
pub mod requests;
pub mod runs;
pub mod seeds;
pub mod socket;
pub mod thief;
pub mod watch;
pub mod world;

pub use plan::Nemesis;
pub use world::{Options, Run, RunError, run};
