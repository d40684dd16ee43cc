//! `raft-member`: the master that `ops/bench raft` runs, with a built-in load generator.
//!
//! ```text
//!   saltern-bench ──▶ {"do": …} ──▶ SALTERN_BENCH_SOCKET ──▶ load, gap ──▶ Consensus, Inbox
//!                 ◀── {name: number, …} ◀──
//! ```
//!
//! This program is a complete master and takes the arguments of `saltern-master`. In addition, it
//! accepts requests on a Unix socket, one JSON object per line, and runs a measurement for each.
//! The load is generated inside the process because TLS, HTTP and JSON cost more than a write, so
//! load from outside would mostly measure them.
//!
//! Requests are not authenticated, because the socket's directory belongs to the benchmark.

mod gap;
mod job_pool;
mod load;
mod request;
mod tally;

use clap::Parser;
use request::{Bench, serve_requests};
use saltern_cluster::program::{Arguments, run_command_with_hook};
use saltern_cluster::{allocator, isolation};
use std::process::ExitCode;

/// The environment variable with the path of the socket for benchmark requests.
const SOCKET_VARIABLE: &str = "SALTERN_BENCH_SOCKET";

/// The allocator, the same as in `saltern-master`. Thousands of log entries and write batches of
/// 100 KiB and more are allocated and freed each second, across threads. With the C library's
/// allocator, that was a third of the cost of storing a job return
/// (`ops/adr/0010-an-allocator-for-the-master.md`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs `raft-member`: a normal master that also serves benchmark requests, on the Unix socket that
/// the environment variable `SOCKET_VARIABLE` names.
fn main() -> ExitCode {
    // The master starts its own executable again to render pillar. In that case, be the worker.
    if let Some(code) = saltern_render::run_worker_if_asked() {
        return code;
    }

    allocator::release_large_blocks();
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => error.exit(),
    };

    let started = allocator::release_free_pages_regularly().and_then(|()| isolation::common());
    let runtime = match started {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("raft-member: cannot start: {error}");

            // `EX_OSERR` of sysexits.h.
            return ExitCode::from(71);
        }
    };

    // Run a normal master, and serve benchmark requests once it has started.
    let socket = std::env::var_os(SOCKET_VARIABLE);
    let code = runtime.block_on(run_command_with_hook(arguments, |node| {
        if let Some(socket) = socket {
            node.tasks().spawn(serve_requests(
                socket.into(),
                Bench::new(node),
                node.stopping().clone(),
            ));
        }
    }));

    runtime.shutdown_timeout(std::time::Duration::from_millis(500));
    saltern_system::exit_code::exit_now(code)
}
