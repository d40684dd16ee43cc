//! Calls of runner and wheel functions, which run on the masters. Minions make such calls through
//! `publish.runner`, and templates on a master ask for them.

pub mod catalog;

use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The family of a function that runs on the masters. Salt calls it the client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Client {
    /// A runner, as `salt-run` calls it.
    #[default]
    Runner,
    /// A wheel function, which manages minion keys.
    Wheel,
}

/// A call of a runner or wheel function.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunnerCall {
    /// The family of the function. The default is `runner`.
    #[serde(default)]
    pub client: Client,
    /// The function, as `module.function`.
    pub function: String,
    /// Positional arguments.
    #[serde(default)]
    pub arguments: Vec<Value>,
    /// Keyword arguments.
    #[serde(default)]
    pub keywords: Map,
}

/// A decision on minion keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Accepts the keys.
    Accept,
    /// Rejects the keys.
    Reject,
    /// Deletes the keys.
    Delete,
}

/// An instruction to an open orchestration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// Waits before a state.
    Pause,
    /// Takes back a pause or a soft kill.
    Resume,
    /// Ends the run before a state, once the running states have finished.
    SoftKill,
}

/// The way in which a runner is given the states of an orchestration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// As the names of SLS files.
    Sls,
    /// As one state function with its arguments.
    Single,
    /// As high data.
    High,
    /// Without states. The runner opens one job, and the job's returns are the result.
    Execute,
    /// Without states. The runner makes a plan and rolls it out (ADR 151).
    Rollout,
}

impl Form {
    /// Returns whether the orchestration's result consists of the results of states.
    pub fn has_states(self) -> bool {
        matches!(self, Self::Sls | Self::Single | Self::High)
    }
}
