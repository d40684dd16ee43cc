//! The host's side of a call without a cluster.

use crate::cli::MinionCliError;
use saltern_tunnel::call::CallStart;
use saltern_tunnel::{Stream, Tunnel};
use std::process::ExitCode;

/// Serves the request `start`, which has arrived on `stream`.
pub(super) async fn run(
    _start: CallStart,
    _stream: Stream,
    _tunnel: &Tunnel,
) -> Result<ExitCode, MinionCliError> {
    Err(MinionCliError::other("this program does not support a call without a cluster"))
}
