//! The `saltern-jepsen` program. See [`saltern_jepsen::command`] for its subcommands and exit
//! codes.

use clap::Parser;
use std::process::ExitCode;

fn main() -> anyhow::Result<ExitCode> {
    let filter =
        tracing_subscriber::EnvFilter::try_from_env("SALTERN_LOG").unwrap_or_else(|_| "off".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .without_time()
        .init();
    saltern_jepsen::command::Arguments::parse().run()
}
