//! `saltern-minion call`: one function, here and now, with files and pillar from the masters or
//! from directories of this host.

use super::{EXIT_USAGE, MinionCliError, SettingsArgs, nested, run_once, start_logging};
use crate::dir::Directory;
use crate::grains;
use crate::modules::{Context, Invocation};
use clap::{Args, ValueEnum};
use saltern_pubsub::clock::SystemClock;
use saltern_pubsub::disk::SystemDisk;
use saltern_sls::BASE;
use saltern_states::Site;
use saltern_states::masters::Socket;
use saltern_wire::job::Outcome;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Args)]
pub(super) struct CallArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Ask no master: use file_roots and pillar_roots of this host. Naming a root implies it
    #[arg(long)]
    local: bool,
    /// A directory of the state tree; may be repeated [default: file_roots, else /srv/salt]
    #[arg(long, value_name = "DIR", value_parser = dir)]
    file_root: Vec<PathBuf>,
    /// A directory of the pillar tree; may be repeated [default: pillar_roots, else /srv/pillar]
    #[arg(long, value_name = "DIR", value_parser = dir)]
    pillar_root: Vec<PathBuf>,
    /// End with the function's own retcode instead of 1 where it fails
    #[arg(long)]
    retcode_passthrough: bool,
    /// How to print the result.
    #[arg(short, long, value_enum, default_value_t = Output::Nested)]
    output: Output,
    /// module.function, e.g. grains.items
    function: String,
    /// Arguments; NAME=VALUE passes one by name
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Nested,
    Json,
}

/// A root that is named has to be there: a mistyped one would be an empty pillar.
pub(super) fn dir(text: &str) -> std::io::Result<PathBuf> {
    std::fs::read_dir(text).and_then(|_| std::path::absolute(text))
}

pub(super) fn run(args: CallArgs) -> Result<ExitCode, MinionCliError> {
    start_logging(args.settings.log_level.as_deref().unwrap_or("warn"), "text")?;
    let config = args.settings.load()?;
    let call = Invocation::from_words(&args.function, &args.arguments);
    let call =
        call.map_err(|error| MinionCliError { line: error.to_string(), code: EXIT_USAGE })?;
    let dir = Directory::at(Arc::new(SystemDisk), &config.data_dir);

    // A user who may not read the data directory sees the grains without those set by hand.
    let set = dir.grains().unwrap_or_default();

    let id = dir
        .id()
        .ok()
        .flatten()
        .filter(|_| config.id_is_hostname)
        .unwrap_or_else(|| config.id.clone());

    let grains =
        Arc::new(grains::merged(&id, &grains::facts_with_tree(&dir), &config.grains, &set));
    let context = Context {
        id,
        grains,
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: config.output_bytes_max,
        job: None,
    };

    let mut settings = config.states;
    let mut site = Site::local(config.data_dir);
    if args.local
        || config.masters.is_empty()
        || !args.file_root.is_empty()
        || !args.pillar_root.is_empty()
    {
        settings.local = true;
    } else {
        site.masters = Some(Arc::new(Socket::of_running(&site.data_dir)));
    }

    for (given, roots) in
        [(args.file_root, &mut settings.file_roots), (args.pillar_root, &mut settings.pillar_roots)]
    {
        if !given.is_empty() {
            *roots = vec![(BASE.into(), given)];
        }
    }

    let outcome = run_once(unless_signalled(saltern_states::run(context, settings, site, call)))??;
    let text = match args.output {
        Output::Nested => format!("local:\n{}\n", nested::render(&outcome.value, 4)),
        Output::Json => format!("{:#}\n", serde_json::json!({ "local": outcome.value })),
    };
    std::io::stdout().write_all(text.as_bytes()).map_err(MinionCliError::other)?;
    let own = u8::try_from(outcome.retcode).ok().filter(|_| args.retcode_passthrough);
    Ok(own.unwrap_or(u8::from(!outcome.success)).into())
}

/// Commands run in process groups of their own, which Ctrl-C does not reach: dropping `work` ends
/// them.
async fn unless_signalled(work: impl Future<Output = Outcome>) -> Result<Outcome, MinionCliError> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(MinionCliError::other)?;
    let mut term = signal(SignalKind::terminate()).map_err(MinionCliError::other)?;
    let code = tokio::select! {
        outcome = work => return Ok(outcome),
        _ = interrupt.recv() => 130,
        _ = term.recv() => 143,
    };
    Err(MinionCliError { line: "the call was stopped by a signal".into(), code })
}
