//! The actions that open jobs and orchestrations have in common.

use serde::Deserialize;

/// An action on an open job or orchestration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Send the job to no more minions, and ask those that run it to stop.
    Kill,
    /// Start no more minions of the batch for now.
    Pause,
    /// Continue a paused batch.
    Resume,
}

impl Action {
    /// Returns the action's name in URLs and forms.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }
}

/// The query parameters of the confirmation page.
#[derive(Debug, Deserialize)]
pub struct ConfirmParameters {
    /// The action to confirm.
    #[serde(rename = "operation")]
    pub(super) action: Action,
}
