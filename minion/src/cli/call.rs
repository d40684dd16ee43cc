//! The subcommand `saltern-minion call`, which runs one function in this process. Files and pillar
//! come either from the masters or from directories on this host.

use super::{EXIT_USAGE, MinionCliError, SettingsArgs, run_once, start_logging};
use crate::config::Config;
use crate::dir::MinionDataDir;
use crate::grains;
use crate::modules::{Context, Invocation, Reference};
use crate::statistics::{SAMPLE_FUNCTION, sample_locally};
use clap::{Args, ValueEnum};
use saltern_salt_cli::{nested, style};
use saltern_sls::BASE;
use saltern_states::masters::{Masters, SocketMasters};
use saltern_states::{KnownSecrets, RunLocation};
use saltern_system::clock::SystemClock;
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use saltern_wire::job::Outcome;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Args)]
pub(super) struct CallArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    #[command(flatten)]
    trees: Trees,
    /// If the function fails, exit with its own retcode instead of 1
    #[arg(long)]
    retcode_passthrough: bool,
    /// The output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value_t = Output::Nested)]
    output: Output,
    /// The function to run, as module.function (for example, grains.items)
    function: String,
    /// The function's arguments. NAME=VALUE passes a keyword argument
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

// The options that choose where a call gets its states and pillar.
#[derive(Debug, Args)]
pub(super) struct Trees {
    /// Read states and pillar from this host's file_roots and pillar_roots instead of from the
    /// masters. Implied by --file-root and --pillar-root
    #[arg(long)]
    pub local: bool,
    /// A directory of the state tree; may be repeated [default: file_roots, else /srv/salt]
    #[arg(long, value_name = "DIR", value_parser = dir)]
    pub file_root: Vec<PathBuf>,
    /// A directory of the pillar tree; may be repeated [default: pillar_roots, else /srv/pillar]
    #[arg(long, value_name = "DIR", value_parser = dir)]
    pub pillar_root: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Nested,
    Json,
}

/// Parses a directory argument into an absolute path.
///
/// Fails if the directory cannot be read. Otherwise a mistyped root would silently give an empty
/// pillar.
pub(super) fn dir(text: &str) -> std::io::Result<PathBuf> {
    std::fs::read_dir(text).and_then(|_| std::path::absolute(text))
}

/// Runs the function named in `args`, prints its result and returns the exit code.
pub(super) fn run(args: CallArgs, reference: Reference) -> Result<ExitCode, MinionCliError> {
    start_logging(args.settings.log_level.as_deref().unwrap_or("warn"), "text")?;
    let config = Config { reference, ..args.settings.load_or_hand_over()? };
    let call = Invocation::from_words(&args.function, &args.arguments)
        .map_err(|error| MinionCliError { message: error.to_string(), code: EXIT_USAGE })?;
    let outcome = run_function(config, args.trees, call)?;

    let text = match args.output {
        Output::Nested => {
            style::strip_colors(&nested::entry("local", &outcome.value, nested::ORDERED))
        }
        Output::Json => format!("{:#}\n", serde_json::json!({ "local": outcome.value })),
    };
    stdio::print(text).map_err(MinionCliError::other)?;
    Ok(exit_code(&outcome, args.retcode_passthrough).into())
}

/// Returns 0 for success and 1 for failure, or the function's own code if it `passes_through`.
pub(super) fn exit_code(outcome: &Outcome, passes_through: bool) -> u8 {
    match u8::try_from(outcome.retcode) {
        Ok(retcode) if passes_through => retcode,
        _ => u8::from(!outcome.success),
    }
}

/// Runs `call` in this process, and returns its outcome.
///
/// Fails if the runtime or the signal handlers cannot be set up, or if a signal interrupts the
/// call.
pub(super) fn run_function(
    config: Config,
    trees: Trees,
    call: Invocation,
) -> Result<Outcome, MinionCliError> {
    let dir = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir);
    let has_trees_of_service =
        config.masterless_trees().is_some_and(|digest| dir.is_masterless_with(&digest));

    // A user who cannot read the data directory gets the grains without those that were set by
    // hand.
    let stored_grains = dir.grains().unwrap_or_default();

    // As in Salt, a call saves a derived id, so that it stays the same on a host without an agent.
    // If the data directory is missing or not writable, each call derives the id again.
    let facts = grains::facts_for_call(&dir);
    let id = config.current_id(|| facts.clone());
    if config.id_is_hostname && matches!(dir.id(), Ok(None)) && !super::is_placeholder(&id) {
        drop(dir.store_id(&id));
    }

    let grains = Arc::new(grains::merge_layers(&id, &facts, &config.grains, &stored_grains));
    let context = Context {
        id,
        grains,
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: config.output_bytes_max,
        reference: config.reference,
        job: None,
    };

    // Take files and pillar from this host, or from the masters through the running minion.
    let mut settings = config.states;
    let mut location = RunLocation::local(config.data_dir);
    location.source = crate::supervisor::source_of_enclosing_job(&dir);
    let has_other_roots = !trees.file_root.is_empty() || !trees.pillar_root.is_empty();
    if trees.local || config.masters.is_empty() || has_other_roots {
        settings.local = true;
    } else {
        location.masters = Some(Arc::new(SocketMasters::interactive(&location.data_dir)));
    }

    // The running agent of a minion without masters must learn of changes to its schedules, beacons
    // and grains. But a call with other trees or another id sees another pillar, which must not
    // replace the agent's schedules and blackout settings.
    if has_trees_of_service && !has_other_roots {
        let agent = SocketMasters::interactive(&location.data_dir);
        if agent.is_running() {
            location.masters = Some(Arc::new(agent));
        }
    }

    // Roots on the command line replace the configured roots and git remotes.
    for (flag_dirs, roots, remotes) in [
        (trees.file_root, &mut settings.file_roots, &mut settings.git.remotes.files),
        (trees.pillar_root, &mut settings.pillar_roots, &mut settings.git.remotes.pillar),
    ] {
        if !flag_dirs.is_empty() {
            *roots = vec![(BASE.into(), flag_dirs)];
            remotes.clear();
        }
    }

    // A local call has no agent whose newest sample it could show, so it takes one itself.
    if settings.local && call.function == SAMPLE_FUNCTION {
        let sample = sample_locally(config.collectors, context, call);
        let outcome = run_once(unless_signalled(sample))??;
        return Ok(KnownSecrets::load(&location.data_dir).masked(outcome));
    }

    // The first `?` is for errors of `run_once`, and the second for an interruption by a signal.
    let outcome =
        run_once(unless_signalled(saltern_states::run(context, settings, location, call)))??;
    Ok(crate::modules::with_reported_failure(outcome))
}

/// Awaits `work`, unless SIGINT or SIGTERM arrives first. In that case it drops `work` and fails
/// with exit code 130 or 143.
///
/// Commands run in their own process groups, which Ctrl-C does not reach. Dropping `work` kills
/// them.
async fn unless_signalled(work: impl Future<Output = Outcome>) -> Result<Outcome, MinionCliError> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(MinionCliError::other)?;
    let mut term = signal(SignalKind::terminate()).map_err(MinionCliError::other)?;

    // As in a shell, the exit code is 128 plus the signal's number.
    let code = tokio::select! {
        outcome = work => return Ok(outcome),
        _ = interrupt.recv() => 130,
        _ = term.recv() => 143,
    };
    Err(MinionCliError {
        message: "the call was interrupted by a signal before it finished".into(),
        code,
    })
}
