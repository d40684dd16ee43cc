//! `saltern-master recover skip`, which finds and skips a poisonous log entry.
//!
//! The command runs itself again with `--replay`. That child applies the log to a copy of the
//! tables, and prints when it begins and finishes each entry. If it dies or hangs, its last lines
//! name the entry.
//!
//! Skipping an innocent entry would lose an acknowledged write. So an entry is named only if it
//! stops two children in a row, and never after a signal that asks the child to stop.

use super::MasterCliError;
use rustix::process::Signal;
use saltern_config::Config;
use saltern_members::recover::skip::{self, Progress};
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::repair::EntryId;
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use std::fmt::Display;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// The beginning of the child's line with the id of the next entry.
const ENTRY_PREFIX: &str = "entry ";

/// The beginning of the child's line that describes that entry's command.
const COMMAND_PREFIX: &str = "command ";

/// The child's line after it has applied that entry.
const APPLIED_LINE: &str = "applied";

/// The signals with which a process ends itself, as after a panic or a stack overflow.
const CRASH_SIGNALS: [Signal; 4] = [Signal::ABORT, Signal::SEGV, Signal::BUS, Signal::ILL];

/// The arguments of `saltern-master recover skip`.
#[derive(Debug, clap::Args)]
pub struct SkipArguments {
    /// The entry to skip, as this command has shown it on any master
    #[arg(long, value_name = "ENTRY")]
    entry: Option<EntryId>,
    /// Time after which an entry counts as one that never finishes, in seconds; an ordinary entry
    /// takes milliseconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    timeout: u64,
    /// Internal: apply the log to a copy of the tables, and print each entry first
    #[arg(long, hide = true)]
    pub(super) replay: bool,
}

/// A log entry that the child has begun, but not finished.
#[derive(Debug, PartialEq, Eq)]
struct Unfinished {
    entry: EntryId,
    /// The description of its command, unless the child died while it decoded the entry.
    command: Option<String>,
}

/// The way in which a log entry has stopped the child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Symptom {
    /// The child has ended itself.
    Crash,
    /// The child has exceeded the timeout.
    Hang,
    /// The child got SIGKILL, as it does if an entry takes all memory.
    Killed,
}

impl Symptom {
    /// Returns the symptom of a child that `signal` has ended, or `None` if no entry can cause it.
    fn of_signal(signal: i32) -> Option<Self> {
        if signal == Signal::KILL.as_raw() {
            return Some(Self::Killed);
        }
        CRASH_SIGNALS.iter().any(|crash| crash.as_raw() == signal).then_some(Self::Crash)
    }

    /// Describes the symptom, and what the operator has to rule out before skipping the entry.
    fn explanation(self) -> &'static str {
        match self {
            Self::Crash => "Applying it crashes the process.",
            Self::Hang => {
                "Applying it does not finish. If this host is slow, first try a longer --timeout."
            }
            Self::Killed => {
                "Applying it gets the process killed. If this host is short of memory, first add \
                 some."
            }
        }
    }
}

/// A log entry that has stopped the child.
#[derive(Debug, PartialEq, Eq)]
struct Poison {
    unfinished: Unfinished,
    symptom: Symptom,
}

/// Skips the entry that `arguments` name, if any, and then looks for a poisonous entry. Returns the
/// text to print and the exit code. Blocks the calling thread, which must belong to the runtime.
///
/// Fails if the entry cannot be skipped, or if the log cannot be replayed for another reason.
pub(super) fn run(
    config: &Config,
    engine: &Arc<dyn Engine>,
    arguments: &SkipArguments,
) -> Result<(String, u8), MasterCliError> {
    if let Some(entry) = arguments.entry {
        stdio::print_line(skip::skip(config, engine, &SystemDisk, entry)?)?;
    }

    let finding = find_poison(replay_command, Duration::from_secs(arguments.timeout));
    let poison = tokio::runtime::Handle::current().block_on(finding);
    skip::remove_scratch_copy(config, engine.as_ref())?;

    let Some(Poison { unfinished: Unfinished { entry, command }, symptom }) = poison? else {
        return Ok(("No log entry stops this master. It can be started.".into(), 0));
    };
    let command = command.unwrap_or_else(|| "it cannot be decoded".into());
    let text = format!(
        "Log entry {} stops this master: {command}\n\
         {}\n\
         If it stops a majority of the masters, run this on every master:\n  \
         saltern-master recover skip --entry {entry}",
        entry.index,
        symptom.explanation()
    );
    Ok((text, 1))
}

/// Returns the command line of the child. The same arguments give it the same configuration.
fn replay_command() -> Command {
    let arguments = std::env::args_os().skip(1).filter(|each| each != "--inputs-on-stdin");
    let mut command = Command::new("/proc/self/exe");
    command.args(arguments).arg("--replay");
    command
}

/// Returns the entry that stops two children in a row, or `None` if a child applies the whole log.
///
/// Fails if a child ends for another reason, or if the two stop at different entries.
async fn find_poison(
    mut command: impl FnMut() -> Command,
    timeout: Duration,
) -> Result<Option<Poison>, MasterCliError> {
    let Some(first) = watch_child(command(), timeout).await? else { return Ok(None) };
    let Some(second) = watch_child(command(), timeout).await? else { return Ok(None) };

    if first.unfinished.entry != second.unfinished.entry {
        return Err(replay_failed(format!(
            "it stopped at entry {} and then at entry {}, so neither is known to be the cause",
            first.unfinished.entry.index, second.unfinished.entry.index
        )));
    }
    Ok(Some(second))
}

/// Runs one child, and returns the entry that has stopped it, or `None` if it has succeeded.
///
/// Fails if the child ends in a way that no entry can have caused.
async fn watch_child(
    mut command: Command,
    timeout: Duration,
) -> Result<Option<Poison>, MasterCliError> {
    let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let mut child = child.map_err(replay_failed)?;
    let stdout = child.stdout.take().ok_or_else(|| replay_failed("its output is closed"))?;

    let mut lines = BufReader::new(stdout).lines();
    let mut current: Option<Unfinished> = None;
    loop {
        // Opening and closing the data may take any time, so only an entry can time out.
        let Ok(line) = tokio::time::timeout(timeout, lines.next_line()).await else {
            let Some(unfinished) = current.take() else { continue };
            child.kill().await.map_err(replay_failed)?;
            return Ok(Some(Poison { unfinished, symptom: Symptom::Hang }));
        };

        let Some(line) = line.map_err(replay_failed)? else { break };
        if let Some(entry) = line.strip_prefix(ENTRY_PREFIX).and_then(|id| id.parse().ok()) {
            current = Some(Unfinished { entry, command: None });
        } else if line == APPLIED_LINE {
            current = None;
        } else if let Some(unfinished) = &mut current
            && let Some(text) = line.strip_prefix(COMMAND_PREFIX)
        {
            unfinished.command = Some(text.to_owned());
        }
    }

    // After an ordinary error, such as a full disk, the child has printed a message and exited.
    let status = child.wait().await.map_err(replay_failed)?;
    if status.success() {
        return Ok(None);
    }
    match current.zip(status.signal().and_then(Symptom::of_signal)) {
        Some((unfinished, symptom)) => Ok(Some(Poison { unfinished, symptom })),
        None => Err(replay_failed(format!("the process for it ended with {status}"))),
    }
}

/// Returns the error for a replay that says nothing about the log.
fn replay_failed(cause: impl Display) -> MasterCliError {
    MasterCliError::Core(format!(
        "cannot replay the log: {cause}; check this host's disk and memory, then run the command \
         again"
    ))
}

/// Runs the child: applies the log to a copy of the tables, and prints its progress.
///
/// Fails if the master's data cannot be opened or read.
pub(super) async fn replay(config: Config) -> Result<u8, MasterCliError> {
    // A child that hangs must not outlive its parent, because it would keep the master's data
    // locked. The call fails only for an invalid signal.
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));

    // The work runs on a thread of the runtime, whose stack is as large as in a running master.
    let work = move || {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine);
        skip::replay(&config, &engine, &SystemDisk, |progress| {
            // The parent notices by itself if the output is closed.
            let _ = stdio::print_line(match progress {
                Progress::Entry(entry) => format!("{ENTRY_PREFIX}{entry}"),
                Progress::Command(text) => format!("{COMMAND_PREFIX}{}", text.escape_debug()),
                Progress::Applied => APPLIED_LINE.to_owned(),
            });
        })
    };

    // Only a panic ends the thread without a result.
    let Ok(result) = tokio::task::spawn_blocking(work).await else { std::process::abort() };
    result?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks for a poisonous entry with children that run the shell `scripts`, one after the other.
    async fn find(scripts: &[&str]) -> Result<Option<(u64, Symptom)>, MasterCliError> {
        let mut scripts = scripts.iter();
        let command = || {
            let script = scripts.next().expect("a script for each child");
            let mut command = Command::new("sh");
            command.arg("-c").arg(format!("ulimit -c 0; {script}"));
            command
        };

        let poison = find_poison(command, Duration::from_secs(600)).await?;
        Ok(poison.map(|poison| (poison.unfinished.entry.index, poison.symptom)))
    }

    #[tokio::test]
    async fn an_entry_that_stops_two_children_is_named() {
        for (signal, symptom) in [("ABRT", Symptom::Crash), ("KILL", Symptom::Killed)] {
            let script = format!("echo entry 6-a; echo applied; echo entry 7-b; kill -{signal} $$");
            let found = find(&[&script, &script]).await.expect("the log is replayed");
            assert_eq!(found, Some((7, symptom)));
        }
    }

    #[tokio::test]
    async fn a_child_that_is_killed_once_blames_no_entry() {
        let killed = "echo entry 7-b; kill -KILL $$";

        let found = find(&[killed, "echo entry 7-b; echo applied"]).await;
        assert_eq!(found.expect("the log is replayed"), None);

        let error = find(&[killed, "echo entry 9-c; kill -KILL $$"]).await.expect_err("no verdict");
        assert!(error.to_string().contains("at entry 7 and then at entry 9"), "{error}");
    }

    #[tokio::test]
    async fn an_end_that_the_entry_has_not_caused_is_an_error() {
        for script in [
            "echo entry 7-b; kill -TERM $$",
            "echo entry 7-b; exit 74",
            "echo entry 7-b; echo applied; kill -ABRT $$",
        ] {
            let error = find(&[script, script]).await.expect_err(script);
            assert!(error.to_string().contains("cannot replay the log"), "{error}");
        }
    }
}
