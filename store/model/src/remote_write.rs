//! The state of remote write on one master, as it reports it to the other masters.

use serde::{Deserialize, Serialize};

/// How well a master's statistics reach the receiver of remote write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteWriteStatus {
    /// The receiver has been sent every row that arrived more than this many milliseconds ago.
    /// Until the master has caught up once, this is the time since its start.
    pub lag_ms: u64,
    /// Whether the master has caught up at least once since its start.
    pub has_caught_up: bool,
    /// Why the last attempt to send has failed, or `None` if it has succeeded. The text quotes
    /// neither credentials nor the receiver's response.
    pub failure: Option<String>,
    /// The reasons for which the master has dropped rows in the last hour.
    pub recent_drops: Vec<DropReason>,
}

/// The reason why a row will never reach the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DropReason {
    /// The receiver has refused the row because it already has newer samples.
    Late,
    /// The receiver has refused the row for another reason.
    Refused,
    /// The row was deleted before it could be sent.
    Expired,
}

impl DropReason {
    /// All reasons.
    pub const ALL: [Self; 3] = [Self::Late, Self::Refused, Self::Expired];

    /// Returns the reason's name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Refused => "refused",
            Self::Expired => "expired",
        }
    }
}
