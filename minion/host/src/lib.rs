//! What execution and state functions are made of. This crate has no function of Salt:
//! `saltern_modules` has the tables.
//!
//! ```text
//!   Args ──► Function ──► Returned               Host      looks: files, programs, accounts, sources, the state tree
//!   Args ──► State ─────► Found ─► StateResult   HostMut   changes
//! ```
//!
//! [`dir`] is the minion's data directory, which the agent and the state runs both use.
//!
//! **Invariant.** A [`Host`] has no method that writes, and a state's look gets nothing else.

pub mod args;
mod call;
pub mod dir;
mod function;
pub mod host;
pub mod paths;
pub mod process;
pub mod python;
pub mod remains;
pub mod source;
pub mod state;
pub mod words;

pub use args::{Args, ArgumentError};
pub use call::{Context, FunctionError, Outcomes, Returned, UsageError};
pub use function::{Body, Function};
pub use host::{Fetched, Host, HostMut, NoTree, Stopper, Template, Tree, TreeEntry};
pub use process::{Access, Program, Ran};
pub use saltern_wire::StateResult;
pub use saltern_wire::function::Invocation;
pub use saltern_wire::parameters;
pub use state::{Change, Found, Look, Looked, State};
