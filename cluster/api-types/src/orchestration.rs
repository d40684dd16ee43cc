//! The API's list of orchestrations.

use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_wire::JobId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One page of the list of orchestrations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationPage {
    /// The orchestrations, newest first.
    pub orchestrations: Vec<OrchestrationSummary>,
    /// The value of `before` that gets the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<JobId>,
}
