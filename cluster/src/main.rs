//! `saltern-master`: one master of a cluster. Everything is in the library, so that tests reach it.

use clap::Parser;
use saltern_cluster::isolation;
use saltern_cluster::program::{Arguments, main_of};
use std::process::ExitCode;

/// Entries and batches of 100 KiB and more come and go by the thousand a second, across threads: a
/// third of what a return costs was spent in the C library's allocator
/// (`ops/docs/adr/0010-an-allocator-for-the-master.md`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    saltern_pubsub::signals::survive_user_signals();
    if let Some(code) = saltern_pillar::run_worker_if_asked() {
        return code;
    }

    saltern_wire::testing::fault::start();
    saltern_wire::testing::planted::start();

    // Before anything is opened: the ZMTP proxies' limits follow from it. What the system refuses
    // leaves the limit as it was.
    let descriptors = saltern_pubsub::zmq::raise_descriptor_limit();

    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Nothing is left to tell if the terminal is gone. clap ends usage errors with 2;
            // sysexits.h says 64.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { 64 } else { 0 });
        }
    };

    if let Err(error) = descriptors {
        eprintln!("saltern-master: the limit of file descriptors stays as it is: {error}");
    }

    let runtime = match isolation::common() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("saltern-master: cannot start: {error}");
            return ExitCode::from(71);
        }
    };

    let code = runtime.block_on(main_of(arguments));
    runtime.shutdown_timeout(isolation::END_WITHIN);
    ExitCode::from(code)
}
