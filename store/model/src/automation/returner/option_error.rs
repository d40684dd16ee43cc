//! The error for the options of a built-in returner.

/// The reason why the options of a returner are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// The module has no such option.
    #[error("the option {name:?} is unknown; use {known}")]
    Unknown {
        /// The name of the option.
        name: String,
        /// The options of the module, as a phrase.
        known: String,
    },
    /// The value of an option is invalid. The text names the option and a remedy.
    #[error("{0}")]
    Invalid(String),
    /// Options contradict each other, or one lacks another. The text names them and a remedy.
    #[error("{0}")]
    Conflict(&'static str),
    /// A path is not among those that a master sets aside for returners.
    #[error(
        "a returner is not allowed to write to {path:.200} on the masters; {remedy}, or set \
         `pillar_host_access: true` on all masters"
    )]
    ForbiddenPath {
        /// The path.
        path: String,
        /// The advice on which path to use instead.
        remedy: String,
    },
}
