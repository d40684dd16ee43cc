//! The API types for comparing the cluster's time with the masters' clocks, and for confirming a
//! jump of those clocks.
//!
//! ```text
//!   POST /v1/cluster/confirm-clock   ConfirmClockRequest → Answer<ClockStatus>
//! ```

use saltern_wire::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster's time, compared with the masters' clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockStatus {
    /// The cluster's time.
    pub time: LogicalTime,
    /// The median of the masters' clocks. Absent while the clocks of a majority are not known.
    pub clocks: Option<LogicalTime>,
    /// The size of the jump of the masters' clocks that waits for a correction or a confirmation,
    /// in milliseconds. Absent if there is none.
    pub jump_ms: Option<u64>,
}

/// A request to move the cluster's time forward to the masters' clocks. This cannot be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmClockRequest {
    /// The size of the jump, as `clock.jump_ms` in the cluster's status gives it. The request is
    /// refused if the jump has changed since.
    pub jump_ms: u64,
}
