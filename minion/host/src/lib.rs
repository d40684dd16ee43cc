//! The building blocks of execution functions and state functions. The Salt functions themselves
//! are in `saltern_modules`.
//!
//! ```text
//!   Args ──► execution function ──► return value
//!   Args ──► state function ──────► outcome of its check ──► StateResult
//!
//!   Host      read-only access to files, programs, accounts, sources and the state tree
//!   HostMut   access that can change the host
//! ```
//!
//! [`dir`] manages the minion's data directory, which both the agent and state runs use.
//!
//! **Invariant.** A [`Host`] has no method that writes, and the check phase of a state only gets a
//! [`Host`].

mod call;
pub mod dir;
pub mod flags;
mod function;
pub mod host;
pub mod job_processes;
pub mod limit;
pub mod paths;
pub mod process;
pub mod python;
mod reference;
pub mod source;
pub mod state;
pub mod undo;

pub use call::{Context, FunctionError, FunctionOutput, FunctionResult, UsageError};
pub use function::{Body, Function};
pub use host::{Fetched, Host, HostMut, NoTree, StopGuard, Template, Tree, TreeEntry};
pub use limit::Limit;
pub use process::{Access, Program, ProgramOutput};
pub use reference::Reference;
pub use saltern_wire::StateResult;
pub use saltern_wire::args::{self, Args, ArgumentError, validate};
pub use saltern_wire::function::Invocation;
pub use saltern_wire::parameters;
pub use state::{Change, CheckFn, CheckOutcome, CheckResult, StateFunction};
