//! The ways in which an HTTP request fails. The exit codes are those of curl(1).

use saltern_system::curl::InvalidOption;
use saltern_system::program::{ProgramError, Unfinished};
use std::io;

/// The reason why an HTTP request failed. Its message is for the operator.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// An option has a value that would change the meaning of the request. Nothing was sent.
    #[error(transparent)]
    InvalidRequest(#[from] InvalidOption),
    /// The URL is malformed. Nothing was sent.
    #[error(transparent)]
    InvalidUrl(ProgramError),
    /// The body could not be stored for `curl`. Nothing was sent.
    #[error("cannot write a temporary file: {0}; check the master's temporary directory")]
    TemporaryFile(io::Error),
    /// `curl` could not be started. Nothing was sent.
    #[error(transparent)]
    NotStarted(ProgramError),
    /// The name of the server or the proxy could not be resolved. Nothing was sent.
    #[error(transparent)]
    UnknownHost(ProgramError),
    /// The server refused the connection, or there is no route to it. Nothing was sent.
    #[error(transparent)]
    ConnectionRefused(ProgramError),
    /// The TLS handshake failed, or the server's certificate is not trusted. Nothing was sent.
    #[error(transparent)]
    Handshake(ProgramError),
    /// No complete response arrived in time. The server may have received the request.
    #[error(transparent)]
    TimedOut(ProgramError),
    /// The response exceeds the caller's limit.
    #[error(transparent)]
    ResponseTooLarge(ProgramError),
    /// The server responded with a status that is not a success.
    #[error("the server responded with HTTP status {0}")]
    Status(u16),
    /// `curl` failed in another way. The server may have received the request.
    #[error(transparent)]
    Other(ProgramError),
}

impl From<ProgramError> for HttpError {
    fn from(error: ProgramError) -> Self {
        match &error {
            ProgramError::Unfinished { reason, .. } => match reason {
                Unfinished::NotStarted(_) => Self::NotStarted(error),
                Unfinished::TimedOut(_) => Self::TimedOut(error),
                Unfinished::TooMuchOutput(_) => Self::ResponseTooLarge(error),
                Unfinished::Io(_) => Self::Other(error),
            },
            ProgramError::Failed { status, .. } => match status.code() {
                Some(3) => Self::InvalidUrl(error),
                Some(5 | 6) => Self::UnknownHost(error),
                Some(7) => Self::ConnectionRefused(error),
                Some(28) => Self::TimedOut(error),
                Some(35 | 60) => Self::Handshake(error),
                Some(_) | None => Self::Other(error),
            },
        }
    }
}
