//! The same revisions of files and pillar on every master.
//!
//! ```text
//!   advance:  hold here ─▶ offer to the others ─▶ a majority holds it ─▶ propose ─▶ usable
//!   fetch:    offered or usable, and not here ─▶ a master that holds it ─▶ a pack, in parts ─▶ hold
//!   upkeep:   release what is neither ─▶ collect;  verify ─▶ corrupt: throw away, fetch anew
//! ```
//!
//! **Invariants.** A revision is proposed only after a majority of the voters has synced it (P12).
//! A master serves a revision only if it holds all of it. A master that confirmed an offer keeps
//! the revision until apply would refuse its proposal. Without files, no timer runs and nothing is
//! written.
//!
//! **It refuses** to put file content into the log, and to throw away a corrupt repository that may
//! hold the last copy of a revision.

mod advance;
pub mod backup;
mod fetch;
mod handle;
mod local;
mod packs;
mod peers;
pub mod salvage;
mod serve;
mod survey;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod upkeep;

pub use handle::{Files, Unavailable};
pub use local::{Figures, Repositories};
pub use serve::{FileServer, Unserved};
pub use survey::Survey;
