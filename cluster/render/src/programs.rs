//! Runs the external programs that a pillar rendering needs: commands, `curl`, `gpg` and `sops`.
//!
//! All of them have the same limits on run time and output size.

use saltern_http::{HttpError, Response};
use saltern_system::program::{self, Limits, ProgramError};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use std::process::Output;
use std::time::Duration;
use tokio::process::Command;
use tokio::runtime::Handle;

/// The limits for one program.
const LIMITS: Limits =
    Limits { timeout: Duration::from_secs(15), output_bytes_max: PILLAR_BYTES_MAX };

/// A runner of external programs, for use on threads that may block. It holds the runtime that
/// drives the programs' pipes.
#[derive(Clone)]
pub(crate) struct Programs(pub Handle);

impl Programs {
    /// Runs `command` with `input` on its standard input, and returns its output whatever its exit
    /// code. Fails if the program cannot start or exceeds the time or output limit.
    pub(crate) fn run(&self, command: &mut Command, input: &[u8]) -> Result<Output, ProgramError> {
        self.0.block_on(program::output(command, input, LIMITS))
    }

    /// Runs `command` with `input` on its standard input, and returns its standard output. Fails
    /// unless the program exits successfully.
    pub(crate) fn stdout(
        &self,
        command: &mut Command,
        input: &[u8],
    ) -> Result<Vec<u8>, ProgramError> {
        self.0.block_on(program::stdout(command, input, LIMITS))
    }

    /// Sends an HTTP request, as [`saltern_http::send`] describes.
    pub(crate) fn get(&self, options: &[(&str, String)]) -> Result<Response, HttpError> {
        self.0.block_on(saltern_http::send(options, LIMITS.timeout, LIMITS.output_bytes_max))
    }
}

/// Returns a command that runs `line` with `/bin/sh`.
pub(crate) fn shell(line: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]);
    command
}
