//! The host's side of an installation.

use crate::cli::MinionCliError;
use saltern_tunnel::install::InstallStart;
use saltern_tunnel::{Stream, Tunnel};
use std::process::ExitCode;

/// Serves the request `start`, which has arrived on `stream`.
pub(super) async fn run(
    _start: InstallStart,
    _stream: Stream,
    _tunnel: &Tunnel,
) -> Result<ExitCode, MinionCliError> {
    Err(MinionCliError::other("this program does not support an installation"))
}
