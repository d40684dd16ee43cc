//! The state engine. It turns a tree of SLS files into the same ordered calls of state functions
//! that stock Salt would make.
//!
//! ```text
//!   Tree ── render ──▶ data ── top ──▶ which SLS ── compile ──▶ Low ── Run::next ──▶ Call
//!           Jinja, YAML   │                         include, extend,      ▲            │ run by
//!                         └── pillar                requisites, order     └─ Outcome ◀─┘ caller
//! ```
//!
//! **Invariants.** Text, data and order must be identical to Salt's, because one different line in
//! a managed file restarts a service. The crate uses no file system, process or clock. Files come
//! from a [`Tree`], and all other input comes from a [`Host`] or as the [`run::Outcome`] of a call.
//! An [`Error`] names the file and line that the author wrote, not a line of the rendered text.
//!
//! Renderers other than `jinja`, `yaml` and `json` are rejected unless the host runs them. Ignoring
//! such a renderer would be unsafe, because its source may happen to be valid YAML.
//!
//! **Caveats.** The tree is trusted. Templates have limits on steps and depth, which catch
//! mistakes. Their memory is not limited, so masters render in separate processes.
//! `jepsen/salt/cases/known.txt` lists the recorded cases in which this crate differs from Salt.

pub mod compile;
mod controls;
pub mod data;
pub mod databases;
mod error;
mod exposure;
pub mod ext_pillar;
mod guard;
mod jinja;
pub mod master_calls;
mod matcher;
mod options;
pub mod orchestration;
pub mod pillar;
pub mod reactor;
pub mod run;
pub mod secrets;
mod slot;
pub mod top;
mod tree;
mod warnings;
mod words;

pub use error::{Error, ErrorKind, Feature, SourceLocation, USE_BRIDGE};
pub use guard::{SourceKind, unguarded_call};
pub use jinja::{
    DataReads, Decrypt, DecryptError, Document, FOREIGN_FILTERS, Host, Minion, Renderer,
    RendererFailure, SlsSource, TemplateCache, check_sops_keys, check_syntax, own_pipe,
    renderer_names, warn as warn_in_template,
};
pub use tree::{BASE, NoFiles, Tree};
pub use warnings::Warnings;
pub use words::SALT_WORDS;
