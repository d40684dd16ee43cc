//! `saltern minion upgrade`: makes minions switch to another binary, a few at a time.
//!
//! The command uploads a binary for each architecture unless the masters have it, and then submits
//! `agent.upgrade` as a batch with `failhard`. The cluster drives that batch, so the command only
//! follows it. Each minion returns only after its new agent has connected, or after it has gone
//! back to the old one.

use super::binaries::{self, LocalBinary};
use crate::cli::run::run_batch;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use saltern_api_types::endpoints::{Endpoint, ListMinions};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::{MinionView, SubmitJobRequest};
use saltern_ssh::login::Programs;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::binary::{Architecture, BinaryChoice, BinaryError, BinaryId, UPGRADE};
use saltern_wire::cast;
use saltern_wire::duration::parse as parse_duration;
use saltern_wire::target::Target;
use std::collections::{BTreeMap, BTreeSet};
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
  saltern minion upgrade '*' --binary saltern-minion-x86_64 --binary saltern-minion-aarch64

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
    /// The minion binary to upgrade to; repeat for each architecture [default: the static minions
    /// beside this program]
    #[arg(long, value_name = "FILE")]
    binary: Vec<PathBuf>,
    /// Upgrade to a binary that is already on the masters; repeat for each architecture; see
    /// `saltern minion binaries list`
    #[arg(long, value_name = "HASH", conflicts_with = "binary")]
    sha256: Vec<BinaryId>,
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
    let binaries = if arguments.sha256.is_empty() {
        let files = if arguments.binary.is_empty() {
            bundled_binaries(&target, session).await?
        } else {
            let read = |path: &PathBuf| LocalBinary::read(path, None);
            arguments.binary.iter().map(read).collect::<Result<_, _>>()?
        };
        provide(&files, session).await?
    } else {
        find_uploaded(&arguments.sha256, session).await?
    };

    let timeout = arguments.connect_timeout + RETURN_MARGIN;
    run_batch(arguments.to_request(target, &binaries), arguments.no_wait, timeout, session).await
}

impl UpgradeArguments {
    /// Builds the job that upgrades `target` to `binaries`.
    fn to_request(&self, target: Target, binaries: &BinaryChoice) -> SubmitJobRequest {
        let sha256 = match binaries {
            BinaryChoice::One(id) => id.to_string(),
            BinaryChoice::ByArchitecture(_) => serde_json::json!(binaries).to_string(),
        };
        let words =
            vec![format!("sha256={sha256}"), format!("timeout={}", self.connect_timeout.as_secs())];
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

/// Returns the static minions that are installed beside this program, and so have its version, for
/// the architectures of the minions that `target` selects.
///
/// Fails if one of them is not installed.
async fn bundled_binaries(
    target: &Target,
    session: &mut Session,
) -> Result<Vec<LocalBinary>, CliError> {
    let query = MinionQuery { grains: Some("cpuarch".into()), ..MinionQuery::of(target.clone()) };
    let minions = session.client.send(ListMinions.query(&query)).await?.value.minions;
    let architecture_of =
        |minion: &MinionView| minion.grains.as_ref()?.get("cpuarch")?.as_str()?.parse().ok();
    let mut needed: BTreeSet<Architecture> = minions.iter().filter_map(architecture_of).collect();
    if needed.is_empty() {
        needed.insert(Architecture::X86_64);
    }

    let programs =
        Programs::beside_current().map_err(|error| CliError::Usage(error.to_string()))?;
    let mut binaries = Vec::new();
    for architecture in needed {
        let Some(path) = programs.minion(architecture.as_str()) else {
            return Err(CliError::Usage(format!(
                "the static minion saltern-minion-{architecture} is not installed beside this \
                 program; name a minion binary for each architecture with --binary"
            )));
        };
        let description = format!("version {}", env!("CARGO_PKG_VERSION"));
        binaries.push(LocalBinary::read(path, Some(description))?);
    }
    Ok(binaries)
}

/// Uploads each of `files` unless a master has it already, and returns them as an argument.
async fn provide(files: &[LocalBinary], session: &mut Session) -> Result<BinaryChoice, CliError> {
    let choice = choice_of(files.iter().map(|file| (file.architecture, file.id.clone())))?;

    let uploaded = binaries::list(session).await?;
    for file in files {
        let is_stored =
            uploaded.iter().any(|view| view.binary.sha256 == file.id && !view.masters.is_empty());
        if !is_stored {
            file.upload(session).await?;
            session.screen.note(&format!("Uploaded minion binary {}.", file.id))?;
        }
    }
    Ok(choice)
}

/// Looks up the architectures of the uploaded binaries `ids`, and returns them as an argument.
async fn find_uploaded(ids: &[BinaryId], session: &mut Session) -> Result<BinaryChoice, CliError> {
    if let [id] = ids {
        return Ok(BinaryChoice::One(id.clone()));
    }

    let uploaded = binaries::list(session).await?;
    let mut found = Vec::new();
    for id in ids {
        let Some(view) = uploaded.iter().find(|view| view.binary.sha256 == *id) else {
            return Err(CliError::Usage(BinaryError::NotFound(id.clone()).to_string()));
        };
        found.push((view.binary.architecture, id.clone()));
    }
    choice_of(found)
}

/// Returns the argument that names `binaries`. Fails if two of them have the same architecture.
fn choice_of(
    binaries: impl IntoIterator<Item = (Architecture, BinaryId)>,
) -> Result<BinaryChoice, CliError> {
    let mut by_architecture = BTreeMap::new();
    for (architecture, id) in binaries {
        if by_architecture.insert(architecture, id).is_some() {
            return Err(CliError::Usage(format!(
                "two of the binaries are built for {architecture}; name one for each architecture"
            )));
        }
    }

    Ok(match by_architecture.first_key_value() {
        Some((_, id)) if by_architecture.len() == 1 => BinaryChoice::One(id.clone()),
        Some(_) | None => BinaryChoice::ByArchitecture(by_architecture),
    })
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
    use saltern_wire::function::Invocation;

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

        let request = arguments.to_request(target, &BinaryChoice::One(id.clone()));

        let size = "10%".parse().unwrap();
        assert_eq!(
            request.batch,
            Some(Batch { size, wait_ms: 5_000, failhard: true, minions_min: 0 })
        );
        assert_eq!(request.raw_arguments, [format!("sha256={id}"), "timeout=120".into()]);
    }

    #[test]
    fn binaries_for_two_architectures_reach_the_masters_as_a_mapping() {
        let id = |content: &[u8]| BinaryId::of(content).unwrap();
        let both = [(Architecture::X86_64, id(b"a")), (Architecture::Aarch64, id(b"b"))];
        let choice = choice_of(both).unwrap();

        let request = parse("upgrade *").unwrap().to_request(Target::glob("*"), &choice);

        let call = Invocation::from_words(UPGRADE, &request.raw_arguments).unwrap();
        assert_eq!(BinaryChoice::needed_by(&call), Ok(Some(choice)));

        let twice = choice_of([(Architecture::X86_64, id(b"a")), (Architecture::X86_64, id(b"b"))]);
        assert!(
            twice.unwrap_err().to_string().contains("two of the binaries are built for x86_64")
        );
    }

    #[test]
    fn a_connect_timeout_that_minions_would_refuse_is_refused_at_once() {
        for timeout in ["4s", "11m"] {
            let error = parse(&format!("upgrade * --connect-timeout {timeout}")).unwrap_err();

            assert!(error.to_string().contains("from 5s to 10m"), "{error}");
        }
    }
}
