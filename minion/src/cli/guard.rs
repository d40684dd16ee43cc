//! The hidden subcommands `guard` and `probe`, and the start of an agent while a state run is
//! unconfirmed. See [`crate::guard`].

use super::{
    MinionCliError, SettingsArgs, build_runtime, build_transport, check_config, start_logging,
    system_io, upgrade,
};
use crate::config::Config;
use crate::dir::{MinionDataDir, check_private};
use crate::grains;
use crate::guard::baseline::{Baseline, RestartMarker, find_unconfirmed};
use crate::guard::launcher::{Launcher, register_guard};
use crate::guard::question::{Answer, Description, Question};
use crate::guard::{HostProber, is_unit_redefined};
use crate::modules::{Context, Reference};
use saltern_states::recover;
use saltern_states::undo::unconfirmed_run;
use saltern_states::upgrade::OWN_PROGRAM;
use saltern_system::clock::SystemClock;
use saltern_system::disk::SystemDisk;
use saltern_system::stdio::{print_line, print_warning};
use saltern_wire::{Decoder, MinionId};
use sd_notify::NotifyState;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// The time between two looks at the files of an unconfirmed run.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum size of a [`Question`], in bytes. It holds a few paths and addresses.
const QUESTION_BYTES_MAX: u64 = 1 << 20;

/// Waits until the process of the unconfirmed run in `data_dir` has ended, and then confirms or
/// undoes the run if that is still necessary. Reads no configuration.
pub(super) fn run(data_dir: &Path, reference: Reference) -> Result<ExitCode, MinionCliError> {
    // This fails under systemd, which has already given the process its own Unix session.
    let _ = rustix::process::setsid();

    check_private(data_dir).map_err(MinionCliError::config)?;
    upgrade::hand_over(data_dir);
    start_logging("info", "text")?;

    let _registration = match register_guard(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ExitCode::SUCCESS),
        other => other.ok(),
    };
    if let Some(jid) = unconfirmed_run(data_dir) {
        tracing::info!(%jid, "guarding a state run until it is confirmed or undone");
    }

    // The run may have damaged the saved id, and no step of an undo depends on it.
    let saved_id = MinionDataDir::at(Arc::new(SystemDisk), data_dir).id().unwrap_or_default();
    let id = saved_id.map_or_else(|| MinionId::new("unknown"), Ok);
    let defaults = Config::new(id.map_err(MinionCliError::other)?);
    let context = Context {
        id: defaults.id,
        job: None,
        grains: Arc::new(grains::host_facts()),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: defaults.output_bytes_max,
        reference,
    };

    recover(context, data_dir, &HostProber::new(data_dir)).map_err(|error| {
        MinionCliError::other(format!("cannot confirm or undo a state run: {error}"))
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the answer to the question on standard input, for the agent with these `settings`.
pub(super) fn probe(settings: &SettingsArgs) -> Result<ExitCode, MinionCliError> {
    // This comes first, because an uploaded program may take over, and needs the input then.
    let answer = match load_config(settings) {
        Ok(config) => answer_question(&config, settings.main_file())?,
        Err(reason) => Answer::Failed(reason),
    };

    let text = serde_json::to_string(&answer).map_err(MinionCliError::other)?;
    print_line(text).map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Makes sure that an unconfirmed run has a guard, before the agent reads its configuration.
///
/// If the run has broken that configuration, waits for the undo instead of letting the agent exit,
/// because nothing might start it again.
#[expect(clippy::disallowed_methods, reason = "no runtime exists yet")]
pub(super) fn prepare_start(settings: &SettingsArgs) {
    let variable = std::env::var("SALTERN_MINION_DATA_DIR").ok().filter(|dir| !dir.is_empty());
    let named = settings.data_dir.clone().or(variable).map(PathBuf::from);
    let Some(data_dir) = find_unconfirmed(&settings.main_file(), named) else { return };

    let launcher = Launcher::default();
    let mut has_warned = false;
    while let Some(jid) = unconfirmed_run(&data_dir) {
        launcher.ensure_guard(Path::new(OWN_PROGRAM), &data_dir);
        let Err(reason) = record_start(settings, &data_dir) else { return };
        if !std::mem::replace(&mut has_warned, true) {
            print_warning(format_args!(
                "saltern-minion: {reason}; waiting until the state run {jid} is undone"
            ));
        }

        // The run itself may be waiting for `systemctl restart`. Outside systemd this does nothing.
        let status = NotifyState::Status("waiting until a state run is undone");
        let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Watchdog, status]);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns when a guard asks this agent to start again, because it has restored the configuration.
/// That concerns only an agent that has started during the run, so no other agent polls.
pub(super) async fn restart_requested(data_dir: &Path) {
    let marker = RestartMarker::of(data_dir);

    // A request that is older than this agent would restart it for ever.
    let is_stale = marker.is_outdated();
    while !is_stale && unconfirmed_run(data_dir).is_some() {
        tokio::time::sleep(POLL_INTERVAL).await;
        if marker.is_outdated() {
            return;
        }
    }
    std::future::pending().await
}

/// Tells the guard of `data_dir` with which configuration the agent starts. Fails if the agent
/// cannot start, or would be another minion than before the run.
fn record_start(settings: &SettingsArgs, data_dir: &Path) -> Result<(), String> {
    let config = load_config(settings)?;
    if let Some(baseline) = Baseline::current(data_dir) {
        baseline.description.check_same_minion(&config)?;

        // An agent must be able to start on a full disk.
        let marker = RestartMarker::of(data_dir);
        let _ = if is_unit_redefined(&baseline) {
            marker.set_redefined()
        } else {
            marker.write(&Description::of(&config, settings.main_file()).digest)
        };
    }
    Ok(())
}

/// Returns the configuration with which the agent would start. Fails with its first problem.
fn load_config(settings: &SettingsArgs) -> Result<Config, String> {
    let config = check_config::check(settings.clone()).map_err(|error| {
        let problem = error.message.lines().next().unwrap_or_default();
        format!("the minion's configuration is invalid: {problem}")
    })?;

    // The agent would generate a key that no master accepts.
    let dir = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir);
    if !dir.has_identity().unwrap_or_default() {
        return Err(format!("the data directory {} has no key", config.data_dir.display()));
    }
    Ok(config)
}

/// Reads a question from standard input, and answers it for the agent with `config`.
fn answer_question(config: &Config, config_file: PathBuf) -> Result<Answer, MinionCliError> {
    let input = io::stdin().take(QUESTION_BYTES_MAX);
    let text = io::read_to_string(input).map_err(MinionCliError::other)?;
    let question: Question = Decoder::RECORD.json(&text).map_err(MinionCliError::other)?;

    let runtime = build_runtime()?;
    let answer: Result<Answer, MinionCliError> = runtime.block_on(async {
        let io = system_io(config, build_transport(config)?);
        Ok(question.answer(config, config_file, &io).await)
    });

    // A thread may still be waiting for the resolver.
    runtime.shutdown_background();
    answer
}
