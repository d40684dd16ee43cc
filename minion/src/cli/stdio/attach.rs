//! The host's side of an attachment.

use crate::cli::MinionCliError;
use saltern_tunnel::attach::AttachStart;
use saltern_tunnel::{Stream, Tunnel};
use std::process::ExitCode;

/// Serves the request `start`, which has arrived on `stream`.
pub(super) async fn run(
    _start: AttachStart,
    _stream: Stream,
    _tunnel: &Tunnel,
) -> Result<ExitCode, MinionCliError> {
    Err(MinionCliError::other("this program does not support an attachment"))
}
