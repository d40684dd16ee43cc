//! The `saltern` program. It is the operator's command line, or acts as one of Salt's programs when
//! it is invoked under that name. The logic is in the library, so that tests can call it.

use clap::Parser;
use saltern_cli::cli::{Cli, EXIT_USAGE};
use saltern_cli::compat::{self, SaltCommand};
use saltern_system::clock::SystemEntropy;
use saltern_system::stdio;
use std::process::ExitCode;
use std::sync::Arc;

fn main() -> ExitCode {
    let mut arguments: Vec<std::ffi::OsString> = std::env::args_os().collect();
    if let Some(code) = saltern_ssh::login::askpass::run_if_invoked(&arguments) {
        return ExitCode::from(code);
    }

    let invoked_as =
        arguments.first().and_then(|name| compat::salt_command_from_path(&name.to_string_lossy()));
    if let Some(salt_command) = invoked_as {
        // Messages should name Salt's program, not the path by which it was invoked.
        if let Some(name) = arguments.first_mut() {
            *name = salt_command.name().into();
        }
        return run(async { compat::main(salt_command, arguments, Arc::new(SystemEntropy)).await });
    }

    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // A failure to print cannot be reported. Do not use clap's exit code 2 for usage
            // errors, because here 2 means "nothing matched".
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_USAGE } else { 0 });
        }
    };

    let aliases = || SaltCommand::ALL.map(SaltCommand::command).into();
    run(saltern_cli::cli::main(cli, aliases, Arc::new(SystemEntropy)))
}

/// Runs `work` on a new Tokio runtime and returns its result as the exit code. Returns 71
/// (`EX_OSERR`) if the runtime cannot be started.
fn run(work: impl Future<Output = u8>) -> ExitCode {
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                stdio::print_error(format_args!(
                    "ERROR: cannot start worker threads: {error}; check the limits on \
                     processes, open files and memory"
                ));
                return ExitCode::from(71);
            }
        };
    ExitCode::from(runtime.block_on(work))
}
