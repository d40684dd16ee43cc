//! The messages of an attachment.

use serde::{Deserialize, Serialize};

/// The request that begins an attachment.
#[derive(Serialize, Deserialize)]
pub struct AttachStart {}
