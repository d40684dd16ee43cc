//! `saltern minion install TARGET`: installs or upgrades the agent over SSH, and enrols it.
//!
//! The hosts are independent of each other, so one that fails does not stop the others. The command
//! keeps no state. Repeating it finishes whatever an earlier run has left undone.

mod host;
mod ping;
mod report;

pub(in crate::cli) use report::HostReport;
pub(super) use report::{clean, summarize};

use super::{CliError, Session};
use crate::cli::enrolment::parse_master;
use crate::cli::ssh::HostArgs;
use crate::output::progress::{Frame, Mark, ProgressDisplay, Row};
use crate::termination::termination_signal;
use futures::StreamExt;
use host::Installer;
use report::{InstallReport, Stage};
use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::{ListBinaries, ListKeys, ShowClusterStatus};
use saltern_model::binary::BinaryView;
use saltern_ssh::login::Programs;
use saltern_ssh::roster::Host;
use saltern_wire::cloud::bootstrap::Bootstrap;
use saltern_wire::duration;
use saltern_wire::io::Address;
use saltern_wire::master::MasterState;
use saltern_wire::text::plural;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The longest `--connect-timeout`. A host's enrolment token has to outlive it.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The time between two frames of the progress display.
const FRAME_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments of `saltern minion install`.
#[derive(Debug, clap::Args)]
pub struct InstallArgs {
    /// The addresses at which the hosts reach the masters, separated by commas [default: the
    /// addresses that the masters advertise]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = parse_master)]
    master: Vec<Address>,
    /// How long a minion may take to connect and to answer a ping, at most 10m
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_timeout)]
    connect_timeout: Duration,
    /// On hosts without systemd, start the agent as a background process instead of failing.
    /// Nothing starts that process again after a reboot
    #[arg(long)]
    without_systemd: bool,
    #[command(flatten)]
    hosts: HostArgs,
}

/// Installs the agent on the selected hosts, and prints a report. Returns the exit code, which is 1
/// if any host has failed.
///
/// Fails if the roster is invalid or no host matches, if the cluster's status or keys cannot be
/// read, or if the output cannot be written.
pub(super) async fn run(args: InstallArgs, session: &mut Session) -> Result<u8, CliError> {
    let selection = args.hosts.select_all()?;
    let programs =
        Programs::beside_current().map_err(|error| CliError::Usage(error.to_string()))?;

    // Without a quorum no minion could enrol or answer, so fail before any host is changed.
    let mut client = session.client.clone();
    client.set_consistent(true);
    let keys = session.unwrap_response(client.send(ListKeys).await?)?;
    let status: ClusterStatus = client.send(ShowClusterStatus).await?.value;

    let are_masters_chosen = !args.master.is_empty();
    let installer = Installer {
        masters: if are_masters_chosen { args.master } else { advertised_masters(&status) },
        are_masters_chosen,
        ca_fingerprint: status.ca_fingerprint,
        allows_background: args.without_systemd,
        connect_timeout: args.connect_timeout,
        keys,
        programs,
        client: session.client.clone(),
        stop: CancellationToken::new(),
    };

    let (report, signal_code) =
        install_all(&installer, &selection.hosts, selection.max_procs, session).await?;
    session.screen.show(&report)?;
    Ok(signal_code.unwrap_or(report.exit_code()))
}

/// Installs on `hosts`, at most `parallel_max` at a time, and shows the progress. Also returns the
/// exit code of a signal that has interrupted the work.
async fn install_all(
    installer: &Installer,
    hosts: &[Host],
    parallel_max: usize,
    session: &mut Session,
) -> Result<(InstallReport, Option<u8>), CliError> {
    let stages = watch::Sender::new(vec![Stage::Pending; hosts.len()]);
    let work = futures::stream::iter(hosts.iter().enumerate())
        .map(|(position, host)| {
            let stages = &stages;
            let set_stage = move |stage: Stage| stages.send_modify(|all| all[position] = stage);
            async move {
                let report = installer.install(host, &set_stage).await;
                set_stage(Stage::Ended(report.clone()));
                report
            }
        })
        .buffer_unordered(parallel_max)
        .collect::<Vec<HostReport>>();

    let title = format!("Installing the minion on {}", plural(hosts.len(), "host"));
    let rows = || {
        let stages = stages.borrow();
        hosts.iter().zip(stages.iter()).map(|(host, stage)| stage.row(&host.id)).collect()
    };
    let (reports, signal_code) = follow_hosts(work, &title, rows, &installer.stop, session).await?;
    Ok((InstallReport::new(reports), signal_code))
}

/// Waits for `work`, and meanwhile shows the `rows` of its hosts under `title`. A signal cancels
/// `stop`, and its exit code is returned too.
///
/// Fails if the output cannot be written.
pub(super) async fn follow_hosts<T>(
    work: impl Future<Output = T>,
    title: &str,
    rows: impl Fn() -> Vec<Row>,
    stop: &CancellationToken,
    session: &mut Session,
) -> Result<(T, Option<u8>), CliError> {
    let mut work = std::pin::pin!(work);
    let mut display = ProgressDisplay::default();
    let mut frames = tokio::time::interval(FRAME_INTERVAL);
    let mut signal = termination_signal();
    let mut signal_code = None;
    loop {
        tokio::select! {
            reports = &mut work => {
                // In a log, every host should have its last line.
                display.show(&frame(title, rows()), &mut session.screen)?;
                return Ok((reports, signal_code));
            }
            // The hosts still have to clean up, so the loop goes on.
            code = &mut signal, if signal_code.is_none() => {
                signal_code = Some(code);
                stop.cancel();
            }
            _ = frames.tick() => {
                let frame = frame(title, rows());
                display.show(&frame, &mut session.screen)?;
            }
        }
    }
}

/// Returns the progress display, in which each host has one of the `rows`.
fn frame(title: &str, rows: Vec<Row>) -> Frame {
    // A terminal may have room for only some of the rows, so count those that have ended.
    let count = |mark: Mark| rows.iter().filter(|row| row.mark == mark).count();
    let failed = count(Mark::Failed);
    let ended = count(Mark::Succeeded) + failed;
    let note = (ended > 0).then(|| format!("{ended} of {} done, {failed} failed", rows.len()));
    Frame { title: title.into(), rows, notes: Vec::from_iter(note) }
}

/// Returns the information with which a host finds the masters and downloads its minion.
///
/// Fails if a request fails.
pub(in crate::cli) async fn fetch_bootstrap(session: &Session) -> Result<Bootstrap, CliError> {
    // A master that lags could name an older binary than the one that was just uploaded.
    let mut client = session.client.clone();
    client.set_consistent(true);
    let binaries: Vec<BinaryView> = client.send(ListBinaries).await?.value;
    let status: ClusterStatus = client.send(ShowClusterStatus).await?.value;
    let binaries = binaries.into_iter().map(|view| view.binary);
    let binaries = binaries.map(|binary| (binary.architecture, binary.sha256));
    Ok(Bootstrap::new(advertised_masters(&status), status.ca_fingerprint, binaries))
}

/// Returns the addresses for sessions of the masters that have finished joining.
pub(in crate::cli) fn advertised_masters(status: &ClusterStatus) -> Vec<Address> {
    let members = status.members.iter().filter(|member| member.state != MasterState::Joining);
    members.map(|member| member.endpoints.session.clone()).collect()
}

/// Parses the value of `--connect-timeout`.
pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = duration::parse(text).map_err(|error| error.to_string())?;
    if (Duration::from_secs(1)..=CONNECT_TIMEOUT_MAX).contains(&timeout) {
        Ok(timeout)
    } else {
        Err("use a duration from 1s to 10m".into())
    }
}
