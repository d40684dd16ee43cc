//! The state engine: a tree of SLS files in, ordered calls of state functions out, as stock Salt
//! would make them.
//!
//! ```text
//!   Tree ── render ──▶ data ── top ──▶ which SLS ── compile ──▶ Low ── Run::next ──▶ Call
//!           Jinja, YAML   │                         include, extend,      ▲            │  the caller performs it
//!                         └── pillar                requisites, order     └─ Outcome ◀─┘
//! ```
//!
//! **Invariants.** The aim is the same text, data and order as Salt's, not similar ones: a
//! different line restarts a service. The crate touches no file, process or clock: files come from
//! a [`Tree`], everything else from a [`Host`] or as the [`run::Outcome`] of a call. An [`Error`]
//! names the file and line that the author wrote, not those of rendered text.
//!
//! **It refuses** renderers other than `jinja`, `yaml` and `json`, unless the host runs them: their
//! source may happen to be valid YAML.
//!
//! **Caveats.** A tree is trusted. Templates are bounded in steps and depth against mistakes, not
//! in memory against malice: masters render in processes of their own.
//! `jepsen/salt/cases/known.txt` lists each recorded answer of Salt that differs here.

pub mod compile;
pub mod data;
mod error;
mod exposure;
mod jinja;
mod matcher;
pub mod pillar;
pub mod run;
pub mod secrets;
pub mod top;
mod tree;

pub use error::{Error, ErrorKind, Feature, Place, USE_BRIDGE};
pub use jinja::{
    Compiled, Decrypt, Document, FOREIGN_FILTERS, Foreign, Host, Minion, Renderer, check_sops_keys,
    check_syntax,
};
pub use tree::{BASE, Tree};
