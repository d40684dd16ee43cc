//! The errors of loading a configuration.

use std::io;
use std::path::PathBuf;

/// The reason why a configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigLoadError {
    /// A file or the drop-in directory cannot be read.
    #[error("{path}: {cause}")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },

    /// A file is too long to be a configuration file.
    #[error("{path}: the file is longer than {limit} bytes; is it a configuration file?")]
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

    /// Files have unknown keys. There is one message for each, with its location and advice.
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

/// The reason why an environment variable or a flag could not set a key.
#[derive(Debug, thiserror::Error)]
pub enum TextValueError {
    /// There is no such key. The message says what to do instead.
    #[error("{0}")]
    UnknownKey(String),

    /// The key takes an integer that is not negative.
    #[error("{0:?} is not a whole number")]
    NotInteger(String),

    /// The key takes `true` or `false`.
    #[error("{0:?} is neither true nor false")]
    NotBoolean(String),

    /// The key takes a list or a mapping.
    #[error("this key can only be set in a configuration file")]
    FileOnly,

    /// The value has the right type, but the key does not accept it.
    #[error(transparent)]
    Invalid(serde_json::Error),
}
