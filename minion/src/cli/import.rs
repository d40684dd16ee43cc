//! The subcommand `import`, which converts the configuration of a Salt minion.
//! `saltern migrate import` runs it too.

use super::MinionCliError;
use crate::config::salt_import;
use clap::Args;
use saltern_salt_config::{DIR_DEFAULT, Import, ImportOptions, OUTPUT_DIR_DEFAULT};
use saltern_system::stdio;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// Salt's configuration directory
    #[arg(value_name = "DIR", default_value = DIR_DEFAULT)]
    dir: PathBuf,
    /// The directory for minion.yaml
    #[arg(long, value_name = "DIR", default_value = OUTPUT_DIR_DEFAULT)]
    output_dir: PathBuf,
    /// Replace an existing minion.yaml
    #[arg(long)]
    force: bool,
    /// Only list the keys; do not write anything
    #[arg(long)]
    dry_run: bool,
    /// The version of Salt that has used the files, such as 3006 [default: the installed one]
    #[arg(long, value_name = "VERSION", value_parser = saltern_salt_config::version::parse)]
    salt_version: Option<u64>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// Imports the configuration and prints the report. The exit code is 1 if a key is unsupported.
pub(super) fn run(args: ImportArgs) -> Result<ExitCode, MinionCliError> {
    let ImportArgs { dir, output_dir, force, dry_run, salt_version, json } = args;
    let options = ImportOptions { salt_dir: dir, output_dir, force, dry_run, salt_version };
    let report = Import::prepare_minion(&options, &salt_import::check)
        .and_then(Import::write)
        .map_err(MinionCliError::config)?;

    let text = if json { format!("{:#}", json!(report)) } else { report.to_text() };
    stdio::print_line(text.trim_end()).map_err(MinionCliError::other)?;
    Ok(ExitCode::from(u8::from(report.unsupported_count() > 0)))
}
