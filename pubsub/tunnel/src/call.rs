//! The messages of a call without a cluster.

use serde::{Deserialize, Serialize};

/// The request that begins a call without a cluster.
#[derive(Serialize, Deserialize)]
pub struct CallStart {}
