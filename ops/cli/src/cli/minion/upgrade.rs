//! `saltern minion upgrade`: makes minions switch to another binary, a few at a time.
//!
//! The command uploads the binary unless the masters have it, and then submits `agent.upgrade` as a
//! batch with `failhard`. The cluster drives that batch, so the command only follows it. Each
//! minion returns only after its new agent has connected, or after it has gone back to the old one.

use super::binaries::{self, LocalBinary};
use crate::cli::run::run_batch;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use saltern_api_types::SubmitJobRequest;
use saltern_ssh::login::Programs;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::binary::{Architecture, BinaryId, UPGRADE};
use saltern_wire::cast;
use saltern_wire::duration::parse as parse_duration;
use saltern_wire::target::Target;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The times that a minion accepts for its new agent to connect in, in seconds.
const CONNECT_TIMEOUT_SECONDS: RangeInclusive<u64> = 5..=600;

/// The time for which the command waits for a disconnected minion beyond `--connect-timeout`. It
/// lets the old agent come back and report the failure.
const RETURN_MARGIN: Duration = Duration::from_secs(60);

/// The arguments of `saltern minion upgrade`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern minion upgrade web-a
  saltern minion upgrade '*' --batch 5% --batch-wait 1m
  saltern minion upgrade -G cpuarch:x86_64 --binary saltern-minion-x86_64

Exit codes:
  0   all minions run the binary, except for hosts that are attached over SSH
  1   the upgrade failed on at least one minion
  2   no minion matched the target
  3   at least one minion did not return")]
pub struct UpgradeArguments {
    /// The minions to upgrade: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The minion binary to upgrade to [default: saltern-minion-x86_64, beside this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Upgrade to a binary that is already on the masters; see `saltern minion binaries list`
    #[arg(long, value_name = "HASH", conflicts_with = "binary")]
    sha256: Option<BinaryId>,
    /// Upgrade this many minions at a time: a number, or a percentage
    #[arg(short, long, value_name = "N|N%", default_value = "10%", visible_alias = "batch-size")]
    batch: BatchSize,
    /// Wait this long after a minion finishes before starting the next one, for example 90s or 5m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    batch_wait: Option<Duration>,
    /// How long a new agent may take to connect before its host goes back to the old one, from 5s
    /// to 10m
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "45s",
        value_parser = parse_connect_timeout
    )]
    connect_timeout: Duration,
    /// How long the batch waits for an offline minion before it goes on without that minion
    /// [default: the cluster setting job_ttl_ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    queue: Option<Duration>,
    /// Print the job id and exit without waiting for the minions
    #[arg(long = "async")]
    no_wait: bool,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs `saltern minion upgrade`, and returns the exit code of `saltern run` for its job.
///
/// Fails if the target or the binary is invalid, a request fails, or output cannot be written.
pub(super) async fn run(
    arguments: UpgradeArguments,
    session: &mut Session,
) -> Result<u8, CliError> {
    let target = arguments.target.target(arguments.expression.clone())?;
    let id = match (&arguments.sha256, &arguments.binary) {
        (Some(id), _) => id.clone(),
        (None, Some(path)) => provide(LocalBinary::read(path, None)?, session).await?,
        (None, None) => provide(bundled_binary()?, session).await?,
    };

    let timeout = arguments.connect_timeout + RETURN_MARGIN;
    run_batch(arguments.to_request(target, &id), arguments.no_wait, timeout, session).await
}

impl UpgradeArguments {
    /// Builds the job that upgrades `target` to the binary `id`.
    fn to_request(&self, target: Target, id: &BinaryId) -> SubmitJobRequest {
        let words =
            vec![format!("sha256={id}"), format!("timeout={}", self.connect_timeout.as_secs())];
        let batch = Batch {
            size: self.batch,
            wait_ms: self.batch_wait.map_or(0, cast::millis),
            failhard: true,
            minions_min: 0,
        };

        SubmitJobRequest {
            batch: Some(batch),
            ttl_ms: self.queue.map(cast::millis),
            ..SubmitJobRequest::from_words(target, UPGRADE, words)
        }
    }
}

/// Returns the static minion that is installed beside this program, and so has its version.
fn bundled_binary() -> Result<LocalBinary, CliError> {
    let architecture = Architecture::X86_64.as_str();
    let programs =
        Programs::beside_current().map_err(|error| CliError::Usage(error.to_string()))?;
    let Some(path) = programs.minion(architecture) else {
        return Err(CliError::Usage(format!(
            "the static minion saltern-minion-{architecture} is not installed beside this \
             program; name a minion binary with --binary"
        )));
    };
    LocalBinary::read(path, Some(format!("version {}", env!("CARGO_PKG_VERSION"))))
}

/// Uploads `binary` unless a master has it already, and returns its SHA-256.
async fn provide(binary: LocalBinary, session: &mut Session) -> Result<BinaryId, CliError> {
    let uploaded = binaries::list(session).await?;
    let is_stored =
        uploaded.iter().any(|view| view.binary.sha256 == binary.id && !view.masters.is_empty());
    if !is_stored {
        binary.upload(session).await?;
        session.screen.note(&format!("Uploaded minion binary {}.", binary.id))?;
    }

    Ok(binary.id)
}

fn parse_connect_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text).map_err(|error| error.to_string())?;
    if timeout.subsec_nanos() == 0 && CONNECT_TIMEOUT_SECONDS.contains(&timeout.as_secs()) {
        Ok(timeout)
    } else {
        Err("specify a whole number of seconds from 5s to 10m".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        arguments: UpgradeArguments,
    }

    fn parse(line: &str) -> Result<UpgradeArguments, clap::Error> {
        CommandLine::try_parse_from(line.split(' ')).map(|parsed| parsed.arguments)
    }

    #[test]
    fn an_upgrade_is_a_batch_that_stops_at_the_first_failure() {
        let arguments = parse("upgrade web-* --connect-timeout 2m --batch-wait 5s").unwrap();
        let target = arguments.target.target("web-*".into()).unwrap();
        let id = BinaryId::of(&b"binary"[..]).unwrap();

        let request = arguments.to_request(target, &id);

        let size = "10%".parse().unwrap();
        assert_eq!(
            request.batch,
            Some(Batch { size, wait_ms: 5_000, failhard: true, minions_min: 0 })
        );
        assert_eq!(request.raw_arguments, [format!("sha256={id}"), "timeout=120".into()]);
    }

    #[test]
    fn a_connect_timeout_that_minions_would_refuse_is_refused_at_once() {
        for timeout in ["4s", "11m"] {
            let error = parse(&format!("upgrade * --connect-timeout {timeout}")).unwrap_err();

            assert!(error.to_string().contains("from 5s to 10m"), "{error}");
        }
    }
}
