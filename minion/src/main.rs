//! The `saltern-minion` program. See [`saltern_minion::cli`].

// A dependency on `saltern-reference` would apply to the whole package. An edit of a page would
// then rebuild the minion's library, and every crate that uses it.
#[path = "../../pubsub/reference/src/pages.rs"]
mod pages;

use saltern_minion::modules::Reference;
use std::process::ExitCode;

/// Runs the program. The statically linked program calls this function too.
pub(crate) fn main() -> ExitCode {
    saltern_system::signals::survive_user_signals();
    saltern_wire::testing::fault::start();
    saltern_wire::testing::planted::start();

    let reference = Reference { execution: pages::EXECUTION, states: pages::STATES };
    saltern_minion::cli::main(std::env::args_os(), reference)
}
