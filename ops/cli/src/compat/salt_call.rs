//! `salt-call FUNCTION …`: runs a function on this machine, through the program `saltern-minion`
//! that is installed on it.
//!
//! Files, pillar and the mine come through the running minion from its master, or with `--local`
//! from this host.

use super::{Common, UnsupportedFlag};
use crate::cli::CliError;
use crate::cli::migration::minion_program;
use clap::FromArgMatches;
use saltern_wire::Value;
use std::path::PathBuf;
use std::process::Stdio;

/// Salt's flags that mean nothing here.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag { flags: &["-g", "--grains"], instead: "run the function grains.items" },
    UnsupportedFlag {
        flags: &["-d", "--doc", "--documentation"],
        instead: "run the function sys.doc",
    },
    UnsupportedFlag {
        flags: &["-m", "--module-dirs", "--states-dir"],
        instead: "the functions are part of the program",
    },
    UnsupportedFlag {
        flags: &["--return", "--metadata", "--set-metadata"],
        instead: "nothing is recorded of a local call",
    },
    UnsupportedFlag { flags: &["--master"], instead: "the running minion chooses the master" },
    UnsupportedFlag {
        flags: &["--refresh-grains-cache", "--skip-grains"],
        instead: "grains are read anew every time",
    },
    UnsupportedFlag {
        flags: &["--no-return-event"],
        instead: "nothing is recorded of a local call",
    },
];

/// What the program takes.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-call",
    version,
    allow_negative_numbers = true,
    override_usage = "salt-call [options] <function> [arguments]",
    about = "Salt's command line for one machine: runs a function here",
    after_help = "Example:\n  salt-call grains.item os osrelease --out=json"
)]
pub struct Arguments {
    /// What to run: module.function
    function: String,
    /// Its arguments; NAME=VALUE passes one by name
    arguments: Vec<String>,
    /// Ask no master: use file_roots and pillar_roots of this host
    #[arg(long)]
    local: bool,
    /// This machine's minion id
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// A directory of the state tree; may be repeated [default: file_roots, else /srv/salt]
    #[arg(long, value_name = "DIR")]
    file_root: Vec<PathBuf>,
    /// A directory of the pillar tree; may be repeated [default: pillar_roots, else /srv/pillar]
    #[arg(long, value_name = "DIR")]
    pillar_root: Vec<PathBuf>,
    /// End with the function's own retcode instead of 1 where it fails
    #[arg(long)]
    retcode_passthrough: bool,
    #[command(flatten)]
    common: Common,
}

/// Carries it out.
pub async fn run(matches: &clap::ArgMatches) -> Result<u8, CliError> {
    let arguments =
        Arguments::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
    let mut screen = arguments.common.screen()?;
    let program = minion_program();
    let mut command = tokio::process::Command::new(&program);
    command.arg("call").args(["--output", "json"]);
    if let Some(id) = &arguments.id {
        command.args(["--id", id]);
    }

    for (flag, dirs) in
        [("--file-root", &arguments.file_root), ("--pillar-root", &arguments.pillar_root)]
    {
        command.args(dirs.iter().flat_map(|dir| [flag.as_ref(), dir.as_os_str()]));
    }

    command.args(arguments.local.then_some("--local"));
    command.args(arguments.retcode_passthrough.then_some("--retcode-passthrough"));
    command.args(["--log-level", log_level(arguments.common.log_level.as_deref())]);
    command.arg("--").arg(&arguments.function).args(&arguments.arguments);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());

    // `output` would take stderr away from the operator.
    let output = async { command.spawn()?.wait_with_output().await }.await.map_err(|error| {
        let cause =
            format!("{error}; salt-call needs the program saltern-minion (package saltern-minion)");
        CliError::Input { path: program.clone(), cause }
    })?;
    let code = output
        .status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .unwrap_or(crate::cli::EXIT_INTERNAL);

    match serde_json::from_slice::<Value>(&output.stdout) {
        Ok(value) => screen.data(&arguments.common.form().of(&arguments.function).entry(
            "local",
            &value["local"],
            code != 0,
        ))?,
        // It has said on stderr what is wrong.
        Err(_) if code != 0 => {}
        Err(error) => {
            let cause = format!(
                "it printed invalid JSON ({error}): it and salt-call need the same version"
            );
            return Err(CliError::Input { path: program, cause });
        }
    }

    Ok(code)
}

/// The minion's word for a level of Salt's log.
fn log_level(level: Option<&str>) -> &'static str {
    match level {
        Some("quiet") => "off",
        Some("error" | "critical") => "error",
        Some("info" | "profile") => "info",
        Some("debug" | "trace" | "garbage" | "all") => "debug",
        Some(_) | None => "warn",
    }
}
