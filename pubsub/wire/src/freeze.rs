//! Freezes, which stop state runs on minions during an incident or maintenance (ADR 71).
//!
//! Freezes may overlap, and a minion is frozen while any of them covers it. One operator's short
//! freeze therefore never ends another's. A freeze expires by the cluster's logical time, and a
//! minion only learns whether it still exists.

use crate::LogicalTime;
use crate::excerpt::DescribedCall;
use crate::function::Invocation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A ban on state runs, with its author and its reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Freeze {
    /// The index of the Raft log entry that created the freeze.
    pub id: u64,
    /// The operator who froze the minions.
    pub by: String,
    /// The reason that the operator gave.
    pub reason: String,
    /// The cluster time at which the freeze began.
    pub since: LogicalTime,
    /// The cluster time at which the freeze expires. Null if it lasts until it is lifted.
    pub until: Option<LogicalTime>,
}

impl Freeze {
    /// Returns the end of the freeze as text: a time, or `further notice`.
    pub fn until_text(&self) -> String {
        self.until.map_or_else(|| "further notice".into(), |until| until.to_string())
    }
}

impl fmt::Display for Freeze {
    /// Formats the freeze as `frozen by alice until further notice (disk swap)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "frozen by {} until {} ({})", self.by, self.until_text(), self.reason)
    }
}

/// Returns the call that a token must be allowed to run on a minion in order to freeze it and to
/// lift its own freezes or, with `overrides_others`, to lift the freezes of other operators.
pub fn permission(overrides_others: bool) -> DescribedCall {
    let function = if overrides_others { "state.enable" } else { "state.disable" };

    // A token that may disable only certain states must not stop all of them.
    let arguments = vec!["*".into()];
    let call = Invocation { function: function.into(), arguments, ..Invocation::default() };

    // The state machine checks this call, so the parameter's name cannot come from the catalog.
    DescribedCall { call, parameters: vec!["states".into()], excesses: Vec::new() }
}
