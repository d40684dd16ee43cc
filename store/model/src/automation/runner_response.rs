//! The response to a call of a runner or wheel function.

use crate::automation::reaction::ActionOutcome;
use crate::automation::runner::ReadStatus;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a runner or wheel function.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunnerResponse {
    /// The function's return value.
    pub value: Value,
    /// The exit code of `salt-run`: 0 for success, 1 for a failure, 2 if nothing matched, and 3 if
    /// the target lists a minion that is not accepted.
    #[serde(default)]
    pub retcode: u8,
    /// The id of the call. A function that only reads has none, unless the call is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jid: Option<JobId>,
    /// Whether the function is still running. To wait for its result, repeat the request with the
    /// same request id, at any master.
    #[serde(default)]
    pub running: bool,
    /// The reasons why the value may be incomplete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The reasons why the function failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// The call that gets the next page of a job's returns. Merge its value into this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<RunnerCall>,
}

impl From<Value> for RunnerResponse {
    /// Creates the response of a function that succeeded.
    fn from(value: Value) -> Self {
        Self { value, ..Self::default() }
    }
}

impl RunnerResponse {
    /// Creates the response of a call that went through the log.
    pub fn from_outcome(outcome: ActionOutcome) -> Self {
        match outcome {
            ActionOutcome::Returned { jid, value, status } => {
                let response = Self { jid: Some(jid), ..value.decode_opaque_or_note().into() };
                let Some(status) = status else { return response };
                let ReadStatus { retcode, warnings, errors, .. } = *status;
                Self { retcode, warnings, errors, ..response }
            }
            ActionOutcome::Started(jid) | ActionOutcome::Opened(jid) => {
                Self { jid: Some(jid), running: true, ..Self::default() }
            }
            ActionOutcome::Sent => Value::Bool(true).into(),
            ActionOutcome::Failed(error) => {
                Self { retcode: 1, errors: vec![error.to_string()], ..Self::default() }
            }
        }
    }

    /// Adds `page`, the response to the call in `next`.
    pub fn add_page(&mut self, page: Self) {
        merge(&mut self.value, page.value);
        self.retcode = self.retcode.max(page.retcode);
        self.next = page.next;
    }
}

/// Merges the maps in `page` into those of `value`. Any other value of `page` replaces the old one.
fn merge(value: &mut Value, page: Value) {
    match (value, page) {
        (Value::Object(entries), Value::Object(page)) => {
            for (key, entry) in page {
                merge(entries.entry(key).or_insert(Value::Null), entry);
            }
        }
        (value, page) => *value = page,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pages_of_returns_are_merged_and_keep_a_failure() {
        let first = json!({"Minions": ["a", "b"], "Result": {"a": 1}});
        let mut response = RunnerResponse { retcode: 1, ..first.into() };

        response.add_page(json!({"Minions": ["a", "b"], "Result": {"b": 2}}).into());

        assert_eq!(response.value, json!({"Minions": ["a", "b"], "Result": {"a": 1, "b": 2}}));
        assert_eq!(response.retcode, 1);
    }
}
