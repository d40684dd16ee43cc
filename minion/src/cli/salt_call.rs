//! The program `salt-call`, which `saltern-minion` becomes when it is invoked under that name.
//!
//! It runs the function as `saltern-minion call` does, with Salt's options, configuration files and
//! outputters.

use super::call::{self, Trees};
use super::{EXIT_USAGE, MinionCliError, build_config_or_hand_over, log_filter};
use crate::config::Config;
use crate::config::keys::MinionKeys;
use crate::config::source::Configured;
use crate::modules::Reference;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use saltern_salt_cli::log::LogFile;
use saltern_salt_cli::salt_call::{Arguments, REFUSED, bridge_hint, is_unavailable};
use saltern_salt_cli::{form, options, style, versions};
use saltern_sls::SALT_WORDS;
use saltern_states::masters::{FinishedCall, Masters, SocketMasters};
use saltern_system::clock::SystemClock;
use saltern_system::stdio::{self, StderrLog};
use saltern_wire::function::Invocation;
use saltern_wire::returner;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

/// Salt's exit code for a function that does not exist.
const EXIT_UNAVAILABLE: u8 = 255;

/// Salt's default pillar tree, which Packer names even if it has uploaded none.
const PILLAR_ROOT_DEFAULT: &str = "/srv/pillar";

/// Parses and runs the command line of `salt-call`, and returns the exit code.
pub(super) fn main(words: &[OsString], reference: Reference) -> ExitCode {
    let result = match Arguments::try_parse_from(words) {
        Ok(arguments) => run_with_log(&arguments, words, reference),
        Err(error) if error.kind() == ErrorKind::DisplayVersion => {
            let printed = stdio::print(versions::text("salt-call", words));
            printed.map(|()| ExitCode::SUCCESS).map_err(MinionCliError::other)
        }
        Err(error) => match options::explain_unsupported("salt-call", REFUSED, &error) {
            Some(message) => Err(usage(message)),
            None => {
                // Nothing can be done about a closed terminal.
                let _ = error.print();
                Ok(if error.use_stderr() { EXIT_USAGE.into() } else { ExitCode::SUCCESS })
            }
        },
    };

    result.unwrap_or_else(|failure| failure.report("ERROR"))
}

/// Sends the log to standard error and to the `--log-file`, and then does what [`run`] does.
fn run_with_log(
    arguments: &Arguments,
    words: &[OsString],
    reference: Reference,
) -> Result<ExitCode, MinionCliError> {
    let level = arguments.common.console_level().map_err(usage)?;
    let log_file = arguments.common.open_log_file().map_err(usage)?;

    let to_file = match &log_file {
        Some(LogFile { file, level }) => {
            let file = Arc::new(file.try_clone().map_err(MinionCliError::other)?);
            let layer = fmt::layer().with_target(false).with_ansi(false).with_writer(file);
            Some(layer.with_filter(log_filter(level)?))
        }
        None => None,
    };
    let has_colors = !arguments.common.no_color && std::io::stderr().is_terminal();
    let to_console = fmt::layer().with_target(false).with_ansi(has_colors).with_writer(StderrLog);
    let to_console = to_console.with_filter(log_filter(level)?);
    tracing_subscriber::registry().with(to_file).with(to_console).init();
    stdio::log_panics_as_errors();

    let result = run(arguments, words, level, reference);
    if let (Err(error), Some(log_file)) = (&result, log_file) {
        log_file.record_error(&SystemClock::new(), &error.message);
    }
    result
}

/// Runs the call in `arguments`, which were parsed from `words`, and prints its result. `level`
/// replaces the configured log level.
fn run(
    arguments: &Arguments,
    words: &[OsString],
    level: &str,
    reference: Reference,
) -> Result<ExitCode, MinionCliError> {
    let (function, function_arguments) = arguments.call().map_err(usage)?;
    let call = Invocation::read_words(SALT_WORDS, &function, &function_arguments).map_err(usage)?;
    let trees = Trees {
        local: arguments.local,
        file_root: roots("--file-root", &arguments.file_root)?,
        pillar_root: roots("--pillar-root", &arguments.pillar_root)?,
    };
    let configured = read_configuration(arguments);
    let Arguments { common, retcode_passthrough, .. } = with_defaults(words, &configured.keys)?;
    let flags = MinionKeys {
        id: arguments.id.clone(),
        log_level: Some(level.into()),
        ..MinionKeys::default()
    };
    let config = Config { reference, ..build_config_or_hand_over(configured, flags)? };

    let returners = returner::parse_names(&arguments.returners.clone().into()).map_err(usage)?;
    if !returners.is_empty() && (config.masters.is_empty() || config.states.local) {
        return Err(usage(
            "--return needs a master, because the masters write to returners; remove the option",
        ));
    }
    let data_dir = config.data_dir.clone();
    let has_bridge = config.states.salt.bridge;

    // Open the file first, so that a wrong path is reported before anything changes.
    let out_file = common.open_out_file().map_err(|error| {
        usage(format!("cannot open the --out-file: {error}; check its directory"))
    })?;
    let outcome = call::run_function(config, trees, call.clone())?;
    let mut code = call::exit_code(&outcome, retcode_passthrough);
    if !outcome.success && is_unavailable(&function, &outcome.value) {
        code = EXIT_UNAVAILABLE;
    }

    let text = if let Some(name) = arguments.missing_function() {
        let mut texts = outcome.value.as_object().cloned().unwrap_or_default();
        texts.insert(name.into(), format!("'{name}' is not available.").into());
        code = 1;
        common.form().entry("local", &texts.into(), true)
    } else if arguments.doc && code == 0 {
        form::documentation([&outcome.value])
    } else {
        common.form().for_function(&function).entry("local", &outcome.value, code != 0)
    };

    let text = if common.has_colors() { text } else { style::strip_colors(&text) };
    match out_file {
        Some(mut file) => file.write_all(text.as_bytes()).map_err(MinionCliError::other)?,
        None => stdio::print(text).map_err(MinionCliError::other)?,
    }
    if !has_bridge && let Some(hint) = bridge_hint(&function, &outcome.value) {
        stdio::print_progress(hint);
    }

    if !returners.is_empty() {
        let finished = FinishedCall { call, outcome, returners };
        SocketMasters::interactive(&data_dir).record(finished).map_err(|reason| {
            MinionCliError::other(format!(
                "the function has run, but no returner gets it: {reason}"
            ))
        })?;
    }
    Ok(code.into())
}

/// Reads the files that `--config-dir` or a variable names, or else the default ones.
fn read_configuration(arguments: &Arguments) -> Configured {
    let variable = |name| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let file = variable("SALTERN_MINION_CONFIG");
    let salt_dir = variable("SALT_CONFIG_DIR").filter(|_| file.is_none());
    let dir = arguments.common.config_dir.clone().or(salt_dir);
    if file.is_some() || dir.is_some() {
        return Configured::read(file.as_deref(), dir.as_deref());
    }

    let is_local = arguments.local || !arguments.pillar_root.is_empty();
    let (configured, warning) =
        Configured::for_salt_call(is_local && arguments.file_root.is_empty());
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    configured
}

/// Parses `words` again, with the `cli_defaults` in `keys`.
fn with_defaults(words: &[OsString], keys: &MinionKeys) -> Result<Arguments, MinionCliError> {
    let defaults = keys.cli_defaults.clone().unwrap_or_default();
    let words = options::with_defaults(&Arguments::command(), words, &defaults)
        .map_err(|error| MinionCliError::config(format!("in `cli_defaults`, {error}")))?;
    Arguments::try_parse_from(words).map_err(MinionCliError::config)
}

/// Returns the absolute paths of the directories that `flag` names. Fails if one cannot be read.
fn roots(flag: &str, dirs: &[PathBuf]) -> Result<Vec<PathBuf>, MinionCliError> {
    let absolute = |dir: &PathBuf| {
        if dir == Path::new(PILLAR_ROOT_DEFAULT) && !dir.exists() {
            return Ok(dir.clone());
        }
        std::fs::read_dir(dir).and_then(|_| std::path::absolute(dir)).map_err(|error| {
            usage(format!("invalid {flag} {}: {error}; name a directory", dir.display()))
        })
    };
    dirs.iter().map(absolute).collect()
}

fn usage(message: impl std::fmt::Display) -> MinionCliError {
    MinionCliError { message: message.to_string(), code: EXIT_USAGE }
}
