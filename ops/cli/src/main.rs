//! `saltern`: the operator's command line, or one of Salt's where it is called by its name.
//! Everything is in the library, so that tests reach it.

use clap::Parser;
use saltern_cli::cli::{Cli, EXIT_USAGE};
use saltern_cli::compat::{self, SaltCommand};
use saltern_pubsub::clock::SystemEntropy;
use std::process::ExitCode;
use std::sync::Arc;

fn main() -> ExitCode {
    let mut arguments: Vec<std::ffi::OsString> = std::env::args_os().collect();
    let called = arguments.first().and_then(|name| compat::of(&name.to_string_lossy()));
    if let Some(salt_command) = called {
        // Whatever path it was called by, its messages name Salt's program.
        if let Some(name) = arguments.first_mut() {
            *name = salt_command.name().into();
        }
        return run(async { compat::main(salt_command, arguments, Arc::new(SystemEntropy)).await });
    }

    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // Nothing is left to tell if the terminal is gone. clap ends usage errors with 2, which
            // means "no match" here.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_USAGE } else { 0 });
        }
    };

    let aliases = || SaltCommand::ALL.map(SaltCommand::command).into();
    run(saltern_cli::cli::main(cli, aliases, Arc::new(SystemEntropy)))
}

fn run(work: impl Future<Output = u8>) -> ExitCode {
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                eprintln!("ERROR: cannot start: {error}");
                return ExitCode::from(71);
            }
        };
    ExitCode::from(runtime.block_on(work))
}
