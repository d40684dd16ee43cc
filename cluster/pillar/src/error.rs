//! Why there is no pillar, and how much of that a reader may know.

use saltern_consensus::pki::secrets::SecretError;
use saltern_fileserver::Unavailable;
use saltern_sls::secrets::Secrets;
use saltern_sls::{ErrorKind, Feature};
use saltern_store::StoreError;
use saltern_wire::MinionId;
use saltern_wire::api::{ApiError, ApiErrorCode};
use serde::{Deserialize, Serialize};

/// Bytes that are shown of each end of a long message.
const SHOWN_BYTES: usize = 500;

/// Why there is no pillar. No text holds a secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Unrendered {
    /// This master cannot now; it may later, or another one may.
    Later(String),
    /// The pillar or the request is wrong.
    Broken {
        /// For admins. It may quote a value that is meant for another minion.
        cause: String,
        /// For all others, if they may not read the cause.
        place: Option<String>,
        /// Whether minions, and the readers of their returns, may read the cause.
        is_public: bool,
    },
}

/// What a template or program said, in one short line. It is masked first: a part of a secret would
/// not be found.
pub(crate) fn shown(said: &str, secrets: &Secrets) -> String {
    let mut text = secrets.mask(said);
    if text.len() > 2 * SHOWN_BYTES {
        text.replace_range(
            text.floor_char_boundary(SHOWN_BYTES)
                ..text.ceil_char_boundary(text.len() - SHOWN_BYTES),
            " … ",
        );
    }
    text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Returns whether the messages of this kind quote only names, so that a minion may read them.
///
/// Any other message may quote a value that is meant for another minion.
fn quotes_no_values(kind: ErrorKind) -> bool {
    match kind {
        ErrorKind::Undefined
        | ErrorKind::MissingSls
        | ErrorKind::MissingSecret
        | ErrorKind::MissingPillarKey
        | ErrorKind::InvalidTarget
        | ErrorKind::NeedsBridge(Feature::Function | Feature::Renderer) => true,
        ErrorKind::NeedsBridge(Feature::Other) | ErrorKind::Offline | ErrorKind::Other => false,
    }
}

impl Unrendered {
    /// An error that every reader may know.
    pub(crate) fn plainly(cause: impl Into<String>) -> Self {
        Self::Broken { cause: cause.into(), place: None, is_public: true }
    }

    /// The error of a source beside the tree.
    pub(crate) fn of_source(place: &str, cause: &str, secrets: &Secrets) -> Self {
        Self::Broken { cause: shown(cause, secrets), place: Some(place.into()), is_public: false }
    }

    pub(crate) fn of_template(error: &saltern_sls::Error, secrets: &Secrets) -> Self {
        let is_public = quotes_no_values(error.kind);
        let place =
            (!error.place.file.is_empty()).then(|| shown(&error.place.to_string(), secrets));
        Self::Broken { cause: shown(&error.to_string(), secrets), place, is_public }
    }

    /// What admins read.
    pub(crate) fn cause(&self) -> &str {
        let (Self::Later(cause) | Self::Broken { cause, .. }) = self;
        cause
    }

    /// What all others read.
    pub(crate) fn public(&self, minion: &MinionId) -> String {
        match self {
            Self::Broken { place: Some(_), is_public: false, .. } => self.without_cause(minion),
            Self::Broken { cause, .. } | Self::Later(cause) => cause.clone(),
        }
    }

    /// What the author of a template reads who is no admin. An author can put a value into any
    /// cause, also into a public one.
    pub(crate) fn without_cause(&self, minion: &MinionId) -> String {
        match self {
            Self::Broken { place: Some(place), .. } => {
                format!("{place}: `saltern pillar show {minion}` tells why")
            }
            Self::Broken { place: None, .. } => format!("`saltern pillar show {minion}` tells why"),
            Self::Later(cause) => cause.clone(),
        }
    }

    /// A failure of the API with this message.
    pub(crate) fn failure(&self, message: String) -> ApiError {
        ApiError::new(
            if matches!(self, Self::Later(_)) {
                ApiErrorCode::Busy
            } else {
                ApiErrorCode::Conflict
            },
            message,
        )
    }
}

impl From<StoreError> for Unrendered {
    fn from(error: StoreError) -> Self {
        Self::Later(error.to_string())
    }
}

impl From<SecretError> for Unrendered {
    fn from(error: SecretError) -> Self {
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
