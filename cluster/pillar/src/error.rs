//! Why there is no pillar, and how much of that a reader may know.

use saltern_files::Unavailable;
use saltern_sls::secrets::Secrets;
use saltern_store::StoreError;
use saltern_wire::MinionId;
use saltern_wire::api::{Failure, FailureCode};

/// How those errors of the engine begin that quote names and no values.
const HARMLESS: [&str; 6] = [
    "No matching sls found",
    "no secret '",
    "Pillar key not found",
    "the execution function '",
    "the renderer '",
    "the target '",
];

/// Why there is no pillar. No text holds a secret.
#[derive(Debug)]
pub(crate) enum Unrendered {
    /// This master cannot now; it may later, or another one may.
    Later(String),
    /// The pillar or the request is wrong.
    Broken {
        /// For admins. It may quote a value that is meant for another minion.
        cause: String,
        /// For all others, if they may not read the cause.
        place: Option<String>,
    },
}

impl Unrendered {
    /// An error that every reader may know.
    pub(crate) fn plainly(cause: impl Into<String>) -> Self {
        Self::Broken { cause: cause.into(), place: None }
    }

    pub(crate) fn of_template(error: &saltern_sls::Error, secrets: &Secrets) -> Self {
        let message = &error.message;
        let is_undefined = message.starts_with('`') && message.contains("` is undefined");
        let is_harmless =
            is_undefined || error.place.file.is_empty() || HARMLESS.iter().any(|start| message.starts_with(start));
        Self::Broken { cause: secrets.mask(&error.to_string()), place: (!is_harmless).then(|| error.place.to_string()) }
    }

    /// What admins read.
    pub(crate) fn cause(&self) -> &str {
        let (Self::Later(cause) | Self::Broken { cause, .. }) = self;
        cause
    }

    /// What all others read.
    pub(crate) fn public(&self, minion: &MinionId) -> String {
        match self {
            Self::Broken { place: Some(place), .. } => format!("{place}: `saltern pillar show {minion}` tells why"),
            Self::Broken { cause, place: None } | Self::Later(cause) => cause.clone(),
        }
    }

    /// A failure of the API with this message.
    pub(crate) fn failure(&self, message: String) -> Failure {
        Failure::new(if matches!(self, Self::Later(_)) { FailureCode::Busy } else { FailureCode::Conflict }, message)
    }
}

impl From<StoreError> for Unrendered {
    fn from(error: StoreError) -> Self {
        Self::Later(error.to_string())
    }
}

impl From<Unavailable> for Unrendered {
    fn from(unavailable: Unavailable) -> Self {
        match unavailable {
            Unavailable::Lacking(_) => Self::Later(unavailable.to_string()),
            Unavailable::Unusable(_) => Self::plainly(unavailable.to_string()),
        }
    }
}
