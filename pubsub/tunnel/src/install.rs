//! The messages of an installation.

use serde::{Deserialize, Serialize};

/// The request that begins an installation.
#[derive(Serialize, Deserialize)]
pub struct InstallStart {}
