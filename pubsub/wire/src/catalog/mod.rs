//! The catalog of the built-in execution functions.
//!
//! Each function has one row, an [`Entry`], with its name, its parameters, the [`Runner`] that runs
//! it and its [`Flag`]s. Masters read the row to split arguments and to check permissions. Minions
//! read it to decide where a function runs, whether it may run twice, and whether shadow mode
//! allows it. Each function is documented in `ops/docs/reference/functions/`.
//!
//! Each parameter declares what it [`Accepts`] from a limited caller, and the
//! [authoriser](crate::authoriser) allows nothing else.
//!
//! A job may also name a function that has no row: one from the tree's own Python modules, or one
//! that only stock Salt has. Such a function has no flags, so it never counts as harmless. For some
//! properties it is safer to assume that the function has them. Use [`needs_revisions`] and
//! [`syncs_grains`] to test for those.
//!
//! Rows may be added and changed without a new feature level, because the state machine never reads
//! them. It gets an [`Excerpt`](crate::excerpt::Excerpt) with each job instead.

mod accepts;
mod flag;
pub mod notation;
mod parameter;
mod rows;
pub mod salt_modules;
#[cfg(test)]
mod tests;

pub use accepts::Accepts;
pub(crate) use accepts::is_harmless_beacon;
pub use flag::Flag;
pub(crate) use parameter::is_empty;
pub use parameter::{
    ANYTHING, Parameter, ParameterKind, Support, by_name, by_position, text, usage, value,
};

use crate::build_table::BuildTable;
use crate::stock::MinionKind;

/// The rows of the catalog, with one slice for each module.
pub const MODULES: BuildTable<&[Entry]> =
    BuildTable::new("the catalog of functions", rows::BY_MODULE);

/// A row of the catalog, which describes one built-in execution function.
#[derive(Debug)]
pub struct Entry {
    /// The name, as `module.function`.
    pub name: &'static str,
    /// The parameters, in Salt's names and order.
    pub parameters: &'static [Parameter],
    /// The part of the minion that runs the function.
    pub runner: Runner,
    /// The flags, without those that they imply. Use [`Entry::has`] to test for a flag.
    pub flags: &'static [Flag],
}

/// The part of a minion that implements a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    /// A module of `saltern_modules`.
    Module,
    /// The agent (the main minion process), because the function needs the minion's session with a
    /// master, its jobs or its grains.
    Agent,
    /// The state engine, because the function needs the state tree or the pillar.
    Engine,
}

impl Entry {
    /// Returns whether this function has `flag`, directly or through a flag that implies it.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.iter().any(|listed| listed.implies(flag))
    }

    /// Returns whether the row declares any call that a limited caller may make on a minion of
    /// `kind`.
    pub fn is_open(&self, kind: MinionKind) -> bool {
        let flag = match kind {
            MinionKind::Native => Flag::ForLimitedCallersIfNative,
            MinionKind::Stock => Flag::ForLimitedCallers,
        };
        self.has(flag)
            || self.parameters.iter().any(|parameter| parameter.accepts(kind) != Accepts::Nothing)
    }

    /// Returns whether the function has a parameter called `name`.
    pub fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|parameter| parameter.name == name)
    }

    /// Formats the name and the parameters as in Python, such as `file.read(path)`.
    pub fn usage(&self) -> String {
        usage(self.name, self.parameters)
    }
}

/// Returns the catalog rows of all built-in functions, grouped by module.
pub fn all() -> impl Iterator<Item = &'static Entry> {
    MODULES.iter().copied().flatten()
}

/// Returns the catalog row of `function`, or `None` if the function is not built in.
pub fn find(function: &str) -> Option<&'static Entry> {
    all().find(|entry| entry.name == function)
}

/// Returns the parameters of `function`, or `None` if the function is not built in.
pub fn parameters_of(function: &str) -> Option<&'static [Parameter]> {
    find(function).map(|entry| entry.parameters)
}

/// Returns the part of the minion that runs `function`, or `None` if the function is not built in.
pub fn runner_of(function: &str) -> Option<Runner> {
    find(function).map(|entry| entry.runner)
}

/// Returns whether the catalog gives `flag` to `function`. A function that is not built in has no
/// flags.
pub fn has(function: &str, flag: Flag) -> bool {
    find(function).is_some_and(|entry| entry.has(flag))
}

/// Returns whether `function` belongs to Salt's execution module `state`, even if it is not built
/// in.
pub fn is_in_state_module(function: &str) -> bool {
    function.starts_with("state.")
}

/// Returns whether the module of `function` has any built-in function.
pub fn has_module_of(function: &str) -> bool {
    let module = function.split('.').next();
    all().any(|entry| entry.name.split('.').next() == module)
}

/// Returns whether every job of `function` must name the revisions (git commits) of the files and
/// the pillar that it runs against.
///
/// This is true of every function that is not built in, because it may come from the state tree
/// itself.
pub fn needs_revisions(function: &str) -> bool {
    find(function).is_none_or(|entry| entry.has(Flag::NeedsRevisions))
}

/// Returns whether the minion evaluates the state tree's `_grains` before it runs `function`.
///
/// Of the functions that are not built in, this is true of those in the module `state`.
pub fn syncs_grains(function: &str) -> bool {
    match find(function) {
        Some(entry) => entry.has(Flag::SyncsGrains),
        None => is_in_state_module(function),
    }
}
