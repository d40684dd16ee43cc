//! The requests that control a rollout.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The approval of one wave of a rollout.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutApproval {
    /// The number of the wave that needs an approval. The first wave is 1.
    pub wave: u32,
}
