//! The entry point of `saltern-master`, one master of a cluster. The logic is in the library, so
//! that tests can call it.

use clap::Parser;
use saltern_cluster::program::{Arguments, run_command};
use saltern_cluster::{allocator, isolation};
use saltern_system::{exit_code, stdio};
use std::process::ExitCode;

/// The master's allocator. Thousands of log entries and write batches of 100 KiB and more are
/// allocated and freed each second, across threads. With the C library's allocator, that was a
/// third of the cost of storing a job return (`ops/adr/0010-an-allocator-for-the-master.md`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs `saltern-master`: prepares the process, parses the command line, and runs the command.
fn main() -> ExitCode {
    saltern_system::signals::survive_user_signals();

    // The master also starts this executable as a worker that renders pillar templates.
    if let Some(code) = saltern_render::run_worker_if_asked() {
        return code;
    }

    allocator::release_large_blocks();

    // Set up fault injection and the deliberate bugs that tests can switch on.
    saltern_wire::testing::fault::start();
    saltern_wire::testing::planted::start();

    // Raise the limit on open files first, because the connection limits of the ZMTP proxies are
    // derived from it. If the system refuses, the limit stays unchanged.
    let descriptors = saltern_pubsub::zmq::raise_descriptor_limit();

    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Printing fails only if the terminal is gone. clap would exit with 2 on a usage error,
            // but sysexits.h specifies 64. `--help` and `--version` also end up here, and exit with
            // 0.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { 64 } else { 0 });
        }
    };

    if let Err(error) = descriptors {
        stdio::print_warning(format_args!(
            "saltern-master: cannot raise the limit on open files: {error}; continuing with \
             the current limit"
        ));
    }

    let started = allocator::release_free_pages_regularly().and_then(|()| isolation::common());
    let runtime = match started {
        Ok(runtime) => runtime,
        Err(error) => {
            stdio::print_error(format_args!(
                "saltern-master: cannot start the worker threads: {error}"
            ));

            // `EX_OSERR` of sysexits.h.
            return ExitCode::from(71);
        }
    };

    let code = runtime.block_on(run_command(arguments));
    runtime.shutdown_timeout(isolation::SHUTDOWN_TIMEOUT);

    // On a busy machine, a thread may still be using the storage engine.
    exit_code::exit_now(code)
}
