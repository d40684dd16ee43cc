//! `salt-call FUNCTION …`: runs a function on this machine, by invoking the installed
//! `saltern-minion` program.
//!
//! Files, pillar and mine data come from the master, through the running minion. With `--local`
//! they come from this host.

use super::{CommonOptions, UnsupportedFlag};
use crate::cli::CliError;
use crate::cli::migration::minion_program;
use crate::cli::run::bridge_hint;
use clap::FromArgMatches;
use saltern_wire::Value;
use std::path::PathBuf;
use std::process::Stdio;

/// The flags of `salt-call` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-m", "--module-dirs", "--states-dir"],
        instead: "functions are built into the program, so there are no module directories; \
                  remove the option",
    },
    UnsupportedFlag {
        flags: &["--return", "--metadata", "--set-metadata"],
        instead: "local calls are not recorded; remove the option",
    },
    UnsupportedFlag {
        flags: &["--master"],
        instead: "the running minion chooses the master; remove the option",
    },
    UnsupportedFlag {
        flags: &["--refresh-grains-cache", "--skip-grains"],
        instead: "grains are collected again for every call; remove the option",
    },
    UnsupportedFlag {
        flags: &["--no-return-event"],
        instead: "local calls never send a return event; remove the option",
    },
];

/// The arguments of `salt-call`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-call",
    version,
    allow_negative_numbers = true,
    override_usage = "salt-call [options] <function> [arguments]",
    about = "Salt-compatible command that runs a function on this machine",
    after_help = "Example:\n  salt-call grains.item os osrelease --out=json"
)]
pub struct Arguments {
    /// The function to run, as module.function
    #[arg(required_unless_present_any = ["doc", "grains"])]
    function: Option<String>,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    /// Do not contact a master; use this host's file_roots and pillar_roots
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
    /// Show the documentation of a function or module, or of all functions
    #[arg(short, long, visible_alias = "documentation")]
    doc: bool,
    /// Show the grains
    #[arg(short, long, conflicts_with_all = ["function", "doc"])]
    grains: bool,
    /// Accepted for compatibility with scripts. In Salt it limits the wait for the master's
    /// authentication, which the running minion has already done
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u64>,
    /// If the function fails, exit with its retcode instead of 1
    #[arg(long)]
    retcode_passthrough: bool,
    #[command(flatten)]
    common: CommonOptions,
}

impl Arguments {
    /// Returns the name that was given if it lacks a function, as in `salt-call test`. Salt then
    /// lists the functions that begin with it.
    fn missing_function(&self) -> Option<&str> {
        self.function.as_deref().filter(|name| !self.doc && !name.contains('.'))
    }

    /// Returns the function to run and its arguments. Fails if `--doc` has more than one name.
    fn call(&self) -> Result<(String, Vec<String>), CliError> {
        let function = self.function.clone().unwrap_or_default();
        if self.grains {
            Ok(("grains.items".into(), Vec::new()))
        } else if self.missing_function().is_some() {
            Ok(("sys.doc".into(), vec![format!("{function}*")]))
        } else if !self.doc {
            Ok((function, self.arguments.clone()))
        } else if self.arguments.is_empty() {
            // As in Salt, the name is a prefix.
            Ok(("sys.doc".into(), vec![format!("{function}*")]))
        } else {
            Err(super::too_many_doc_names())
        }
    }
}

/// Runs `salt-call` by invoking `saltern-minion call`, and prints the result in the format that
/// `--out` selects. Returns the exit code of `saltern-minion`.
///
/// Fails if `saltern-minion` cannot be started, it succeeds but prints invalid JSON, or output
/// cannot be written.
pub async fn run(matches: &clap::ArgMatches) -> Result<u8, CliError> {
    let arguments =
        Arguments::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
    let (function, function_arguments) = arguments.call()?;
    let mut screen = arguments.common.screen()?;

    // Translate Salt's flags into a command line for `saltern-minion call`.
    let program = minion_program();
    let mut command = tokio::process::Command::new(&program);
    command.arg("call").args(["--output", "json"]);
    if let Some(dir) = &arguments.common.config_dir {
        command.arg("--config").arg(super::config_dir::file(dir, "minion.yaml")?);
    }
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
    command.arg("--").arg(&function).args(&function_arguments);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());

    // `Command::output` is avoided because it would capture stderr, which the operator must see.
    let output = async { command.spawn()?.wait_with_output().await }.await.map_err(|error| {
        let cause = format!(
            "{error}; salt-call needs the program saltern-minion, so install the package \
             saltern-minion"
        );
        CliError::Input { path: program.clone(), cause }
    })?;
    let code = output
        .status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .unwrap_or(crate::cli::EXIT_INTERNAL);

    if let Some(name) = arguments.missing_function() {
        let printed = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
        let mut texts = printed["local"].as_object().cloned().unwrap_or_default();
        texts.insert(name.into(), format!("'{name}' is not available.").into());
        screen.write_data(&arguments.common.form().entry("local", &texts.into(), true))?;
        return Ok(1);
    }

    // Print the return value under the name `local`, as Salt does. A non-zero exit code marks it as
    // failed.
    match serde_json::from_slice::<Value>(&output.stdout) {
        Ok(value) if arguments.doc && code == 0 => {
            screen.write_data(&super::form::documentation([&value["local"]]))?;
        }
        Ok(value) => {
            screen.write_data(&arguments.common.form().for_function(&function).entry(
                "local",
                &value["local"],
                code != 0,
            ))?;
            if let Some(hint) = bridge_hint(&function, &value["local"]) {
                screen.note(&hint)?;
            }
        }
        // `saltern-minion` has already printed the error to stderr.
        Err(_) if code != 0 => {}
        Err(error) => {
            let cause = format!(
                "the program printed invalid JSON ({error}); install the same version of \
                 saltern-minion and salt-call"
            );
            return Err(CliError::Input { path: program, cause });
        }
    }

    Ok(code)
}

/// Converts a Salt log level into the name that `saltern-minion --log-level` accepts.
fn log_level(level: Option<&str>) -> &'static str {
    match level {
        Some("quiet") => "off",
        Some("error" | "critical") => "error",
        Some("info" | "profile") => "info",
        Some("debug" | "trace" | "garbage" | "all") => "debug",
        Some(_) | None => "warn",
    }
}
