//! The error of loading the master's configuration.

use saltern_config_loader::ConfigLoadError;

/// The exit code for a wrong command line: `EX_USAGE` of sysexits.h.
const EXIT_USAGE: u8 = 64;

/// The exit code for a wrong configuration: `EX_CONFIG` of sysexits.h.
const EXIT_CONFIG: u8 = 78;

/// The reason why the master's configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file, a variable or a flag cannot be read.
    #[error(transparent)]
    Load(#[from] ConfigLoadError),

    /// Each key could be read, but together they do not make a valid configuration.
    #[error("invalid configuration: {0}")]
    Contradiction(String),
}

impl ConfigError {
    /// Returns the exit code for this error: 64 for a wrong flag, and 78 for everything else.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Load(ConfigLoadError::Flag { .. }) => EXIT_USAGE,
            Self::Load(_) | Self::Contradiction(_) => EXIT_CONFIG,
        }
    }
}
