//! The error type for rendering and compiling SLS files. An error has a kind, a message and a
//! location in the source.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The text that follows the name of a feature that only stock Salt has.
pub const USE_BRIDGE: &str = "is not built in; set `salt_bridge: true` to run it with stock Salt";

/// A location in an SLS tree: a file and a line in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceLocation {
    /// The environment of the file. `None` if it is unknown, or if the tree has only `base`.
    pub environment: Option<Arc<String>>,
    /// The file's path within the tree. Empty if the source text was passed as an argument.
    pub file: String,
    /// The line number, counted from 1.
    pub line: usize,
}

/// An error that prevents a tree from being rendered or compiled.
///
/// Callers that treat some errors specially match on [`Error::kind`], never on the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// The kind of the error.
    pub kind: ErrorKind,
    /// The location of the mistake. Its file is empty if the location is unknown.
    pub location: SourceLocation,
    /// The description of the mistake, which may end with advice.
    pub message: String,
    /// The message without its advice, for reports that list many errors. `None` if the message
    /// is to be shown in full.
    pub summary: Option<String>,
    /// The imports and includes that led to the location, the nearest first.
    pub via: Vec<SourceLocation>,
}

/// The kinds of [`Error`] that callers tell apart.
///
/// Masters decide by the kind whether a minion may read the message of a pillar error. So the
/// message of a kind must quote only what the description of that kind names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// A template used an undefined variable. The message quotes the expression.
    Undefined,
    /// An SLS does not exist. The message quotes its name and its environment.
    MissingSls,
    /// The minion has not been given a secret. The message quotes the name of the secret.
    MissingSecret,
    /// A pillar key is missing, and `pillar_raise_on_missing` is set. The message quotes the key.
    MissingPillarKey,
    /// A target in a top file is malformed. The message quotes the target.
    InvalidTarget,
    /// A template names a method, a filter, a test or a file that does not exist. The message may
    /// quote any value.
    UnknownName,
    /// An execution function that a template calls has failed. The message is the function's name,
    /// a colon and the cause, which may quote any value.
    FunctionFailed,
    /// An `extend` or a requisite cannot refer to a state. The message may quote any value.
    InvalidReference,
    /// The tree uses a feature that only stock Salt has.
    NeedsBridge(Feature),
    /// A function failed or was not run during a rendering without a real minion, such as a check
    /// of the tree. A real run might succeed.
    Offline,
    /// Any other error. The message may quote any value.
    Other,
}

/// A feature that is not built in, and that stock Salt provides if `salt_bridge` is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// An execution function that a template calls. The message quotes its name.
    Function,
    /// A renderer. The message quotes the pipe of renderers.
    Renderer,
    /// Any other feature, or one that a nested rendering needs. The message may quote any value.
    Other,
}

impl SourceLocation {
    /// Creates a location that names no environment.
    pub fn new(file: String, line: usize) -> Self {
        Self { environment: None, file, line }
    }

    /// Returns the location as errors show it: `file:line`, or `environment:file:line` if it names
    /// an environment.
    pub fn qualified(&self) -> String {
        match &self.environment {
            Some(environment) => format!("{environment}:{self}"),
            None => self.to_string(),
        }
    }

    /// Creates an error of the kind [`ErrorKind::Other`] at this location.
    pub fn error(&self, message: impl Into<String>) -> Error {
        Error::other(message.into()).at(self)
    }

    /// Creates an error of the kind [`ErrorKind::InvalidReference`] at this location.
    pub(crate) fn invalid_reference(&self, message: String) -> Error {
        Error::new(ErrorKind::InvalidReference, message).at(self)
    }

    /// Creates an error at this location, which reports that `feature` needs stock Salt.
    pub fn needs_bridge(&self, feature: impl fmt::Display) -> Error {
        Error::not_built_in(Feature::Other, feature).at(self)
    }
}

impl Error {
    /// Creates an error without a location.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            location: SourceLocation::default(),
            message: message.into(),
            summary: None,
            via: Vec::new(),
        }
    }

    /// Creates an error of the kind [`ErrorKind::Other`] without a location.
    pub fn other(cause: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Other, cause.to_string())
    }

    /// Creates an error without a location, which reports that the feature described by
    /// `description` needs stock Salt.
    pub fn not_built_in(feature: Feature, description: impl fmt::Display) -> Self {
        let error =
            Self::new(ErrorKind::NeedsBridge(feature), format!("{description} {USE_BRIDGE}"));
        Self { summary: Some(description.to_string()), ..error }
    }

    /// Sets the source location of the error.
    pub(crate) fn at(self, location: &SourceLocation) -> Self {
        Self { location: location.clone(), ..self }
    }

    /// Sets the environment of the error's locations that name none yet.
    pub(crate) fn in_environment(mut self, environment: Option<Arc<String>>) -> Self {
        for location in self.via.iter_mut().chain([&mut self.location]) {
            if location.environment.is_none() && !location.file.is_empty() {
                location.environment.clone_from(&environment);
            }
        }
        self
    }

    /// Returns whether enabling the bridge to stock Salt would fix the error.
    pub fn needs_bridge(&self) -> bool {
        matches!(self.kind, ErrorKind::NeedsBridge(_))
    }

    /// Returns the nearest SLS file among the error's locations, with the name of its SLS. Returns
    /// `None` if there is none but the top file.
    pub fn sls(&self) -> Option<(&SourceLocation, String)> {
        let mut locations = std::iter::once(&self.location).chain(&self.via);
        locations.find_map(|location| {
            let path = location.file.strip_suffix(".sls").filter(|path| *path != "top")?;
            Some((location, path.strip_suffix("/init").unwrap_or(path).replace('/', ".")))
        })
    }

    /// Returns the error's text. For the kinds of error that scripts around `salt-ssh` recognize by
    /// their wording, the text begins like Salt's message.
    pub fn in_salt_words(&self) -> String {
        let Some((location, sls)) = self.sls() else { return self.to_string() };
        let environment = location.environment.as_deref().map_or(crate::BASE, String::as_str);
        let opening = format!("Rendering SLS '{environment}:{sls}' failed:");
        let place = self.location.qualified();

        if self.kind == ErrorKind::Undefined
            && let Some(name) = self.message.split('`').nth(1)
        {
            format!("{opening} Jinja variable '{name}' is undefined; {self}")
        } else if self.kind == ErrorKind::FunctionFailed
            && let Some((function, cause)) = self.message.split_once(": ")
        {
            format!(
                "{opening} Problem running salt function in Jinja template: Error running \
                 '{function}': {cause} ({place})"
            )
        } else if self.kind == ErrorKind::InvalidReference {
            format!("{} ({place})", self.message)
        } else {
            self.to_string()
        }
    }

    /// Returns the message without its advice.
    pub fn summary(&self) -> &str {
        self.summary.as_deref().unwrap_or(&self.message)
    }

    /// Wraps this error in a new one that has no location of its own. The new message is `context`
    /// followed by this error's full text, including its locations.
    pub(crate) fn with_context(&self, context: &str) -> Self {
        let mut prefix = context.to_owned();
        if !self.location.file.is_empty() {
            prefix += &format!("{}: ", self.location.qualified());
        }

        // A template can compute the prefix, which therefore may contain any value.
        let kind = if prefix.is_empty() { self.kind } else { self.kind.when_nested() };
        let summary = self.summary.as_ref().map(|summary| format!("{prefix}{summary}"));
        Self { summary, ..Self::new(kind, format!("{context}{self}")) }
    }

    /// Converts the error into one that a function or a filter can return to minijinja.
    ///
    /// The error travels as the source of the result, so that its kind survives the rendering.
    pub(crate) fn into_jinja(self) -> minijinja::Error {
        let error = self.with_context("");
        minijinja::Error::new(minijinja::ErrorKind::InvalidOperation, error.message.clone())
            .with_source(error)
    }
}

impl ErrorKind {
    /// Returns the kind that an error of this kind gets when arbitrary text is put before its
    /// message.
    ///
    /// Most kinds promise what their message quotes. The prefix breaks that promise, so they become
    /// `Other`.
    fn when_nested(self) -> Self {
        match self {
            Self::NeedsBridge(_) => Self::NeedsBridge(Feature::Other),
            Self::Offline => Self::Offline,
            Self::Undefined
            | Self::MissingSls
            | Self::MissingSecret
            | Self::MissingPillarKey
            | Self::InvalidTarget
            | Self::UnknownName
            | Self::FunctionFailed
            | Self::InvalidReference
            | Self::Other => Self::Other,
        }
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.location.file.is_empty() {
            write!(f, "{}: ", self.location.qualified())?;
        }

        f.write_str(&self.message)?;
        self.via
            .iter()
            .filter(|location| !location.file.is_empty())
            .try_for_each(|location| write!(f, " (from {})", location.qualified()))
    }
}
