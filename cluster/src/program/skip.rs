//! `saltern-master recover skip`, which finds and skips a poisonous log entry.
//!
//! The command runs itself again with `--replay`. That child prints two lines for each log entry
//! before it applies the entry to a copy of the tables. If the child dies or hangs, its last lines
//! name the poisonous entry.

use super::MasterCliError;
use saltern_config::Config;
use saltern_members::recover::skip::{self, Progress};
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::stdio;
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::repair::EntryId;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// The time after which an entry counts as one that never finishes. An ordinary entry takes
/// milliseconds.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The beginning of the child's line with the id of the next entry.
const ENTRY_PREFIX: &str = "entry ";

/// The beginning of the child's line that describes that entry's command.
const COMMAND_PREFIX: &str = "command ";

/// The arguments of `saltern-master recover skip`.
#[derive(Debug, clap::Args)]
pub struct SkipArguments {
    /// The entry to skip, as this command has shown it on any master
    #[arg(long, value_name = "ENTRY")]
    entry: Option<EntryId>,
    /// Internal: apply the log to a copy of the tables, and print each entry first
    #[arg(long, hide = true)]
    pub(super) replay: bool,
}

/// A log entry that has ended the child, or that has never finished.
struct Poison {
    entry: EntryId,
    /// The description of its command, unless the child died while it decoded the entry.
    command: Option<String>,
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

    let poison = tokio::runtime::Handle::current().block_on(find_poison());
    skip::remove_scratch_copy(config, engine.as_ref())?;

    let Some(Poison { entry, command }) = poison? else {
        return Ok(("No log entry stops this master. It can be started.".into(), 0));
    };
    let command = command.unwrap_or_else(|| "it cannot be decoded".into());
    let text = format!(
        "Log entry {} stops this master: {command}\n\
         If it stops a majority of the masters, run this on every master:\n  \
         saltern-master recover skip --entry {entry}",
        entry.index
    );
    Ok((text, 1))
}

/// Replays the log in a child process, and returns the entry that the child did not get past.
async fn find_poison() -> Result<Option<Poison>, MasterCliError> {
    let failed = |cause: String| MasterCliError::Core(format!("cannot replay the log: {cause}"));
    let io_failed = |error: std::io::Error| failed(error.to_string());

    // The same arguments give the child the same configuration.
    let arguments = std::env::args_os().skip(1).filter(|each| each != "--inputs-on-stdin");
    let mut command = Command::new("/proc/self/exe");
    command.args(arguments).arg("--replay").stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(io_failed)?;
    let stdout = child.stdout.take().ok_or_else(|| failed("its output is closed".into()))?;

    let mut lines = BufReader::new(stdout).lines();
    let mut last: Option<Poison> = None;
    loop {
        // Opening the data may take any time, so only an entry can time out.
        let Ok(line) = tokio::time::timeout(ENTRY_TIMEOUT, lines.next_line()).await else {
            if last.is_none() {
                continue;
            }
            child.kill().await.map_err(io_failed)?;
            return Ok(last);
        };

        let Some(line) = line.map_err(io_failed)? else { break };
        if let Some(entry) = line.strip_prefix(ENTRY_PREFIX).and_then(|id| id.parse().ok()) {
            last = Some(Poison { entry, command: None });
        } else if let Some(poison) = &mut last {
            poison.command = line.strip_prefix(COMMAND_PREFIX).map(String::from);
        }
    }

    // A panic and a stack overflow both end the child with a signal. After any other error, such as
    // a full disk, it has printed a message and exited.
    let status = child.wait().await.map_err(io_failed)?;
    match status.code() {
        Some(0) => Ok(None),
        None if last.is_some() => Ok(last),
        Some(_) | None => Err(failed(format!("the process for it ended with {status}"))),
    }
}

/// Runs the child: applies the log to a copy of the tables, and prints each entry first.
///
/// Fails if the master's data cannot be opened or read.
pub(super) async fn replay(config: Config) -> Result<u8, MasterCliError> {
    // The work runs on a thread of the runtime, whose stack is as large as in a running master.
    let work = move || {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine);
        skip::replay(&config, &engine, &SystemDisk, |progress| {
            // The parent notices by itself if the output is closed.
            let _ = stdio::print_line(match progress {
                Progress::Entry(entry) => format!("{ENTRY_PREFIX}{entry}"),
                Progress::Command(text) => format!("{COMMAND_PREFIX}{}", text.escape_debug()),
            });
        })
    };

    // Only a panic ends the thread without a result.
    let Ok(result) = tokio::task::spawn_blocking(work).await else { std::process::abort() };
    result?;
    Ok(0)
}
