//! The `saltern-minion` program. See [`saltern_minion::cli`].

use std::process::ExitCode;

/// Runs the program. The statically linked program calls this function too.
pub(crate) fn main() -> ExitCode {
    saltern_pubsub::signals::survive_user_signals();
    saltern_wire::testing::fault::start();
    saltern_wire::testing::planted::start();
    saltern_minion::cli::main(std::env::args_os())
}
