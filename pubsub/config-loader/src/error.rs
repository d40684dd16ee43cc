//! The errors of loading a configuration.

use std::io;
use std::path::PathBuf;

/// The reason why a configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigLoadError {
    /// A file or the drop-in directory cannot be read.
    #[error("cannot read {path}: {cause}")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },

    /// A file is too long to be a configuration file.
    #[error(
        "{path} exceeds the limit of {limit} bytes for a configuration file; check that it is the \
         right file"
    )]
    TooLong {
        /// The file.
        path: PathBuf,
        /// The size limit, in bytes.
        limit: u64,
    },

    /// A file is not valid YAML, or has an invalid value.
    #[error("{path}:{line}: {cause}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: u64,
        /// The parser's message, on one line.
        cause: String,
    },

    /// Unknown configuration keys in one or more files. There is one message for each key, with its
    /// location and advice.
    #[error("{}", .0.join("\n"))]
    UnknownKeys(Vec<String>),

    /// An environment variable names no key, or has an invalid value.
    #[error("environment variable {name}: {cause}")]
    Environment {
        /// The name of the variable.
        name: String,
        /// The problem with the variable.
        cause: TextValueError,
    },

    /// A command-line flag has an invalid value.
    #[error("{name}: {cause}")]
    Flag {
        /// The name of the flag, with its dashes.
        name: String,
        /// The problem with the value.
        cause: TextValueError,
    },
}

impl ConfigLoadError {
    /// Returns the message without a position, for text that the operator did not write.
    pub fn reason(&self) -> String {
        if let Self::Parse { cause, .. } = self {
            return cause.split(" at line ").next().unwrap_or(cause).to_owned();
        }
        self.to_string()
    }
}

/// The reason why an environment variable or a flag could not set a configuration key.
#[derive(Debug, thiserror::Error)]
pub enum TextValueError {
    /// An unknown configuration key. The message says what to do instead.
    #[error("{0}")]
    UnknownKey(String),

    /// A value that is not a non-negative integer, for a setting that needs one.
    #[error("invalid value {0:?}: expected a non-negative integer")]
    NotInteger(String),

    /// A value other than `true` or `false`, for a boolean setting.
    #[error("invalid value {0:?}: expected true or false")]
    NotBoolean(String),

    /// An attempt to set a list or mapping, which only a configuration file can do.
    #[error(
        "this key can only be set in a configuration file, because its value is a list or a \
         mapping; move it there"
    )]
    FileOnly,

    /// A value that has the right type, but that the setting does not accept.
    #[error(transparent)]
    Invalid(serde_json::Error),
}
