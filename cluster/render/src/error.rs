//! The errors of pillar rendering, and how much of an error each kind of reader may see.

use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::pki::secrets::SecretError;
use saltern_fileserver::RevisionUnavailable;
use saltern_sls::data::to_json;
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, ErrorKind, Feature, Renderer};
use saltern_store::StoreError;
use saltern_wire::MinionId;
use saltern_wire::sensitive::SensitiveError;
use serde::{Deserialize, Serialize};

/// The number of bytes that are kept at each end of a long error message.
const SHOWN_BYTES: usize = 500;

/// The maximum number of warnings that are reported of one rendering. They are cached or stored.
pub(crate) const WARNINGS_MAX: usize = 20;

/// The reason why a pillar could not be rendered, or a warning that `strict` would turn into such a
/// reason. Secrets are masked in all of its messages.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum RenderError {
    /// A temporary failure of this master. A retry, here or on another master, may succeed.
    Later(String),
    /// An error in the pillar or in the request, which a retry does not fix.
    Broken {
        /// The full message, for admins. It may quote a value that is meant for another minion.
        cause: String,
        /// The location of the error, such as a file and line. Readers who may not see `cause` get
        /// only this.
        place: Option<String>,
        /// Whether minions, and users who read their returns, may see `cause`.
        is_public: bool,
    },
}

/// Turns an error message of a template or program into one short line with its secrets masked.
///
/// Masking comes before shortening, because a secret that was cut in two would not be recognized.
pub(crate) fn sanitize_message(message: &str, secrets: &Secrets) -> String {
    let mut text = secrets.mask(message);
    if text.len() > 2 * SHOWN_BYTES {
        text.replace_range(
            text.floor_char_boundary(SHOWN_BYTES)
                ..text.ceil_char_boundary(text.len() - SHOWN_BYTES),
            " … ",
        );
    }
    text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Takes the warnings of `renderer`. Fails with the first one if its option `strict` is set.
pub(crate) fn take_warnings(renderer: &Renderer) -> Result<Vec<Error>, Error> {
    let mut warnings = renderer.warnings().take();
    warnings.truncate(WARNINGS_MAX);
    let is_strict = || to_json(&renderer.minion().options)["strict"] == true;
    if warnings.is_empty() || !is_strict() {
        return Ok(warnings);
    }

    let mut first = warnings.swap_remove(0);
    first.message += " (this is an error because `strict` is set)";
    Err(first)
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
        ErrorKind::NeedsBridge(Feature::Other)
        | ErrorKind::UnknownName
        | ErrorKind::FunctionFailed
        | ErrorKind::InvalidReference
        | ErrorKind::Offline
        | ErrorKind::Other => false,
    }
}

impl RenderError {
    /// Creates a permanent error whose message every reader may see.
    pub(crate) fn public_error(cause: impl Into<String>) -> Self {
        Self::Broken { cause: cause.into(), place: None, is_public: true }
    }

    /// Creates the error for a source outside the pillar tree, such as an `ext_pillar`. `place`
    /// names that source. Only admins may see `cause`, in which `secrets` are masked.
    pub(crate) fn of_source(place: &str, cause: &str, secrets: &Secrets) -> Self {
        Self::Broken {
            cause: sanitize_message(cause, secrets),
            place: Some(place.into()),
            is_public: false,
        }
    }

    /// Creates the error for a template that failed. Its message is public only if this kind of
    /// error never quotes values.
    pub(crate) fn of_template(error: &Error, secrets: &Secrets) -> Self {
        let is_public = quotes_no_values(error.kind);
        let place = (!error.location.file.is_empty())
            .then(|| sanitize_message(&error.location.qualified(), secrets));
        Self::Broken { cause: sanitize_message(&error.to_string(), secrets), place, is_public }
    }

    /// Returns the full message, which only admins may see.
    pub(crate) fn cause(&self) -> &str {
        let (Self::Later(cause) | Self::Broken { cause, .. }) = self;
        cause
    }

    /// Returns the message for minions and for users who are not admins. A private reason is
    /// replaced by the location of the error.
    pub(crate) fn public_message(&self, minion: &MinionId) -> String {
        match self {
            Self::Broken { place: Some(_), is_public: false, .. } => self.without_cause(minion),
            Self::Broken { cause, .. } | Self::Later(cause) => cause.clone(),
        }
    }

    /// Returns the message for a template author who is not an admin: only the location of the
    /// error.
    ///
    /// Even a public reason is withheld, because an author can make any error quote a value. A
    /// temporary failure is returned in full.
    pub(crate) fn without_cause(&self, minion: &MinionId) -> String {
        match self {
            Self::Broken { place: Some(place), .. } => {
                format!("{place}: run `saltern pillar show {minion}` to see the error")
            }
            Self::Broken { place: None, .. } => {
                format!("run `saltern pillar show {minion}` to see the error")
            }
            Self::Later(cause) => cause.clone(),
        }
    }

    /// Returns the text of this warning for a reader who is not an admin: only its location.
    pub(crate) fn warning_without_cause(&self, minion: &str) -> String {
        let advice = format!("run `saltern pillar show {minion}` to see the warning");
        match self {
            Self::Broken { place: Some(place), .. } => format!("{place}: {advice}"),
            Self::Broken { place: None, .. } | Self::Later(_) => advice,
        }
    }

    /// Creates an API error with `message`. Its code is `Busy` for a temporary failure and
    /// `Conflict` otherwise.
    pub(crate) fn to_api_error(&self, message: String) -> ApiError {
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

impl From<StoreError> for RenderError {
    fn from(error: StoreError) -> Self {
        Self::Later(error.to_string())
    }
}

impl From<SecretError> for RenderError {
    fn from(error: SecretError) -> Self {
        Self::Later(error.to_string())
    }
}

impl From<RevisionUnavailable> for RenderError {
    fn from(unavailable: RevisionUnavailable) -> Self {
        match unavailable {
            RevisionUnavailable::Missing(_) => Self::Later(unavailable.to_string()),
            RevisionUnavailable::Unusable(_) => Self::public_error(unavailable.to_string()),
        }
    }
}

impl From<SensitiveError> for RenderError {
    fn from(error: SensitiveError) -> Self {
        match error {
            SensitiveError::NoKey(cause) => Self::Later(cause),
            SensitiveError::Unreadable
            | SensitiveError::AlreadySealed
            | SensitiveError::Masked(_)
            | SensitiveError::TooMany(_) => Self::public_error(error.to_string()),
        }
    }
}
