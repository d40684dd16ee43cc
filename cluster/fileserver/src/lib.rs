//! Keeps the same revisions of the file tree and the pillar tree on every master.
//!
//! A revision is a git commit. Its content is in a git repository on each master, and the Raft log
//! only records commit ids. A revision is *usable* if the log lists it as one of the last revisions
//! of an environment, or if an open job refers to it. A master *holds* a revision if all of its
//! objects are synced to disk and protected from garbage collection.
//!
//! ```text
//!   advance:  hold here ─▶ offer to the others ─▶ a majority holds it ─▶ propose ─▶ usable
//!   fetch:    offered or usable, but missing ─▶ find a holder ─▶ download a pack ─▶ hold
//!   upkeep:   release what is neither offered nor usable ─▶ collect garbage
//!             verify ─▶ if corrupt, discard the repository and fetch again
//! ```
//!
//! The crate keeps these invariants:
//!
//! - A revision is proposed only after a majority of the voters has synced it (P12).
//! - A master serves a revision only if it holds all of it.
//! - A master that has confirmed an offer retains the revision until the state machine would reject
//!   the proposal as too late.
//! - If there are no files, no timer runs and nothing is written.
//!
//! File content never goes into the log. A corrupt repository is not discarded while it may contain
//! the last copy of a revision.

mod advance;
pub mod backup;
mod edits;
mod fetch;
mod handle;
mod local;
mod packs;
mod peers;
pub mod salvage;
mod scans;
mod serve;
mod survey;
#[cfg(any(test, debug_assertions))]
pub mod testing;
mod upkeep;

pub use edits::EditsWaiter;
pub use handle::{Files, PeerRequestError, RevisionUnavailable};
pub use local::{Repositories, RepositoryStats};
pub use peers::member_id;
pub use scans::ScanRequests;
pub use serve::{FileServer, ServeError};
pub use survey::Survey;
