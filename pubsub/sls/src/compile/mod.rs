//! Compiles SLS files into the ordered list of states that Salt calls the low state.
//!
//! ```text
//!   High::gather    render, follow includes, number the states in the order of their files
//!   High::compile   extend → check structure → `_in` requisites and `use` → exclude
//!                   → `names` → requisites → order
//! ```
//!
//! **Invariants.** In a [`Low`], every requisite is resolved, there are no cycles, and each state
//! comes after all states that it depends on. Each stage reports all of its errors, not only the
//! first. A mistake is an error only if both Salt 3006 and 3008 refuse the whole run for it. Any
//! other mistake is a warning, and at worst [fails one state](State::defect) (ADR 136).

mod checked_pillar;
mod depth_first;
mod extend;
mod gather;
mod high;
mod ignored;
mod inputs;
mod low;
mod misplaced;
mod order;
mod reaction;
mod requisite;

pub use checked_pillar::CHECKED_PILLAR;
pub use high::High;
pub use inputs::affects_result;
pub use low::{Chunk, Low, State, is_global_argument};
pub(crate) use order::{MissingListenTarget, Step};
pub(crate) use reaction::Reaction;
pub use reaction::ReactionKind;
pub(crate) use requisite::Requisite;
pub use requisite::is_requisite;
