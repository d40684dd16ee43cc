//! The lines of a history that concern an orchestration.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A step of an orchestration, as the checker expects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedStep {
    /// The step's ID.
    pub name: String,
    /// The hosts on which the step must start. Empty if it only works on the masters.
    pub hosts: Vec<String>,
    /// The IDs of the steps that must succeed first.
    pub requires: Vec<String>,
}

/// An expectation or an observation about one orchestration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// An operator is about to start the orchestration. Each step follows its requisites.
    Expected(Vec<ExpectedStep>),
    /// The host that recorded this has started a step.
    Started {
        /// The step's ID.
        step: String,
        /// The version of the files from which the step was rendered.
        version: String,
    },
    /// The host that recorded this has finished a step.
    Finished {
        /// The step's ID.
        step: String,
        /// Whether the step succeeded on that host.
        succeeded: bool,
    },
    /// The masters report a step as interrupted or unknown on a host.
    CutShort {
        /// The step's ID.
        step: String,
        /// The minion, or the outside server.
        host: String,
    },
    /// The masters report the orchestration as ended, and the steps with these IDs as succeeded.
    Ended(BTreeSet<String>),
}
