//! `saltern migrate adopt TARGET`: moves hosts from their stock minions to native ones, or back.
//!
//! The hosts are independent of each other, so one that fails does not stop the others. The command
//! keeps no state. Repeating it finishes whatever an earlier run has left undone.

mod compare;
mod host;
mod remote;
mod report;

pub(in crate::cli) use report::AdoptedMinion;

use super::install::{fetch_bootstrap, follow_hosts, parse_timeout};
use super::list::fetch_minions;
use crate::cli::enrolment::parse_master;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, EXIT_NO_MATCH, Session, lookup};
use crate::output::progress::{Mark, Row};
use futures::StreamExt;
use host::{Adoption, Candidate};
use report::{AdoptReport, AdoptResult};
use saltern_api_types::endpoints::{ListKeys, ShowCaller};
use saltern_api_types::operations::adoption_trace;
use saltern_api_types::query::MinionQuery;
use saltern_api_types::{ApiError, ApiErrorCode, KeyView, WhoAmI};
use saltern_client::ClientError;
use saltern_model::access::Role;
use saltern_wire::MinionId;
use saltern_wire::cloud::bootstrap::Bootstrap;
use saltern_wire::io::Address;
use saltern_wire::target::Target;
use saltern_wire::text::plural;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The arguments of `saltern migrate adopt`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern migrate adopt 'web-*' --compare-only
  saltern migrate adopt 'web-*'
  saltern migrate adopt web-1 --accept-difference grain:rack
  saltern migrate adopt web-1 --undo

Exit codes:
  0   no host differs, was refused or has failed
  1   at least one host differs, was refused or has failed
  2   no minion matched the target
  3   a listed id is not an accepted minion")]
pub struct AdoptArgs {
    /// The hosts: a glob of minion ids, unless a target option selects another kind of expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// Only list which hosts are ready and which are refused; run no jobs
    #[arg(long)]
    dry_run: bool,
    /// Install and compare, but leave every host on its stock minion
    #[arg(long, conflicts_with = "accept_difference")]
    compare_only: bool,
    /// Switch a host in spite of this difference: state:ID, grain:NAME, key:NAME, or dry-run for a
    /// dry run that fails as a whole. Can be repeated
    #[arg(long, value_name = "NAME", value_parser = compare::parse_difference)]
    accept_difference: Vec<String>,
    /// Let the new minions use the host's Salt for those of its modules that are not built in
    #[arg(long)]
    bridge: bool,
    /// The addresses at which the new minions reach the masters, separated by commas [default: the
    /// addresses that the masters advertise]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = parse_master)]
    master: Vec<Address>,
    /// Give adopted hosts back to their stock minions
    #[arg(long, conflicts_with_all = ["compare_only", "accept_difference", "bridge", "master"])]
    undo: bool,
    /// With --undo, do not ask the native minion. Use it if that minion does not answer, and
    /// salt-minion is running already
    #[arg(long, requires = "undo")]
    force: bool,
    /// Work on this many hosts at a time
    #[arg(short, long, value_name = "N", default_value = "10", visible_alias = "batch-size")]
    batch: NonZeroUsize,
    /// How long a minion may take to connect, or to finish other jobs, at most 10m
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse_timeout)]
    connect_timeout: Duration,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs `saltern migrate adopt`, prints a report, and returns the exit code.
///
/// Fails if the target is invalid, if the cluster's state cannot be read, if the operator declines,
/// or if the output cannot be written.
pub async fn run(args: AdoptArgs, session: &mut Session) -> Result<u8, CliError> {
    let target = args.target.target(args.expression.clone())?;

    // A master that lags could name the wrong minion of a host.
    session.client.set_consistent(true);
    let candidates = select(&target, session).await?;
    let unmatched = lookup::find_unmatched_ids(&target, session).await?;
    if candidates.is_empty() {
        session.screen.error(&format!(
            "no accepted minion matches {:?}; check the ids with `saltern minion list`",
            args.expression
        ))?;
        return Ok(EXIT_NO_MATCH);
    }

    let mut bootstrap = fetch_bootstrap(session).await?;
    if !args.master.is_empty() {
        bootstrap.masters.clone_from(&args.master);
    }

    let mut hosts = Vec::new();
    let mut ready = Vec::new();
    for candidate in candidates {
        match candidate.verdict(&args, &bootstrap) {
            Some(host) => hosts.push(host),
            None if args.dry_run => {
                hosts.push(AdoptedMinion::new(candidate.id, AdoptResult::Ready));
            }
            None => ready.push(candidate),
        }
    }

    let mut signal_code = None;
    if !ready.is_empty() {
        require_admin(session).await?;
        session.confirm(&format!("{}.", args.title(ready.len())))?;
        let (ended, code) = adopt_all(&ready, &args, &bootstrap, session).await?;
        hosts.extend(ended);
        signal_code = code;
    }

    let report = AdoptReport::new(hosts);
    session.screen.show(&report)?;
    let unmatched_code = lookup::report_unmatched(&unmatched, session)?;
    Ok(signal_code.unwrap_or(if report.has_failure() { 1 } else { unmatched_code }))
}

impl AdoptArgs {
    /// Describes the work on `count` hosts.
    fn title(&self, count: usize) -> String {
        let hosts = plural(count, "host");
        if self.undo {
            format!("Giving {hosts} back to salt-minion")
        } else if self.compare_only {
            format!("Installing saltern-minion on {hosts}, for a comparison")
        } else {
            format!("Replacing salt-minion with saltern-minion on {hosts}")
        }
    }
}

/// Fails unless the caller may change keys. Otherwise that would show only after the installation.
async fn require_admin(session: &mut Session) -> Result<(), CliError> {
    let caller: WhoAmI = session.client.send(ShowCaller).await?.value;
    if caller.grant.role == Role::Admin {
        return Ok(());
    }

    let message = format!("{} is not allowed to adopt minions; ask an admin", caller.name);
    Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Forbidden, message) }.into())
}

/// Returns the hosts that `target` matches.
async fn select(target: &Target, session: &mut Session) -> Result<Vec<Candidate>, CliError> {
    let query =
        MinionQuery { grains: Some(Candidate::GRAINS.into()), ..MinionQuery::of(target.clone()) };
    let hosts = fetch_minions(&query, session).await?.minions;

    let keys: Vec<KeyView> = session.client.send(ListKeys).await?.value;
    let parked: BTreeSet<MinionId> =
        keys.into_iter().filter(|key| key.parked.is_some()).map(|key| key.minion).collect();

    let candidates = hosts.into_iter().map(|host| Candidate {
        has_both_minions: parked.contains(&host.id),
        id: host.id,
        kind: host.kind,
        presence: host.presence,
        grains: host.grains.unwrap_or_default(),
    });
    Ok(candidates.collect())
}

/// Works on `candidates`, a few at a time, and shows the progress. Also returns the exit code of a
/// signal that has interrupted the work.
async fn adopt_all(
    candidates: &[Candidate],
    args: &AdoptArgs,
    bootstrap: &Bootstrap,
    session: &mut Session,
) -> Result<(Vec<AdoptedMinion>, Option<u8>), CliError> {
    let pending = |host: &Candidate| Row::new(Mark::Pending, host.id.as_str(), String::new());
    let rows = &watch::Sender::new(candidates.iter().map(pending).collect::<Vec<Row>>());
    let stop = &CancellationToken::new();

    // The trace lets the list of jobs show the whole adoption as one row.
    let mut client = session.client.clone();
    client.set_trace(adoption_trace(client.random_bytes()));
    let client = &client;

    let work = futures::stream::iter(candidates.iter().enumerate())
        .map(|(position, candidate)| async move {
            let set_row = |row: Row| rows.send_modify(|all| all[position] = row);
            let show = |step: &str| {
                set_row(Row::new(Mark::Running, candidate.id.as_str(), step.to_owned()));
            };
            let remote = remote::Remote::new(&candidate.id, client, args.connect_timeout);

            let host =
                Adoption { candidate, args, bootstrap, remote, stop, show: &show }.run().await;
            set_row(host.row());
            host
        })
        .buffer_unordered(args.batch.get())
        .collect();

    follow_hosts(work, &args.title(candidates.len()), || rows.borrow().clone(), stop, session).await
}
