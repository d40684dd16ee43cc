//! The command `saltern ssh attach`, which makes SSH hosts ordinary minions of a cluster.
//!
//! The command logs in to each host, starts an agent there, and relays that agent's connections to
//! the masters (ADR 91). `host` does this for one host, `cluster` asks the API, and `event` prints
//! what happens.
//!
//! The command stores nothing. Keys, journals and unsent returns are on the hosts.

mod cluster;
pub(super) mod event;
mod host;

use super::HostArgs;
use crate::cli::enrolment::parse_master;
use crate::cli::{CliError, EXIT_CONFIG, GlobalOptions};
use crate::output::Screen;
use event::Output;
use saltern_api_types::KeyView;
use saltern_client::Client;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_ssh::login::Programs;
use saltern_system::signals::StopSignals;
use saltern_tunnel::relay::MasterAddresses;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::duration::parse as parse_duration;
use saltern_wire::io::{Address, Entropy, Transport};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The default of `--time-limit`. A host that never finishes must not block a timer for long.
const TIME_LIMIT_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// The time that the revocation of unused tokens gets, even after a second signal. The program
/// `timeout` sends its signal twice.
const REVOCATION_TIME_MIN: Duration = Duration::from_secs(2);

/// The number of lines that may wait for the screen. A host with more to say waits.
const OUTPUT_LINES_MAX: usize = 64;

/// The arguments of `saltern ssh attach`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  saltern ssh attach 'dmz-*'\n  saltern ssh attach '*' --once")]
pub struct AttachArguments {
    #[command(flatten)]
    hosts: HostArgs,
    /// Log out of each host as soon as no job is open for it, and exit with 1 if a host could not
    /// be attached
    #[arg(long)]
    once: bool,
    /// With --once, how long one host may take before it counts as failed [default: 1h]
    #[arg(long, value_name = "DURATION", requires = "once", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    /// The addresses at which this machine reaches masters, separated by commas [default: the
    /// addresses that the masters advertise]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = parse_master)]
    master: Vec<Address>,
}

/// The settings and resources that the attachments of all hosts share.
struct Context {
    programs: Programs,
    client: Client,
    transport: Arc<dyn Transport>,
    ca_fingerprint: Fingerprint,
    /// The addresses that an agent dials first, or an empty list for those of all masters.
    first_masters: Vec<Address>,
    /// The addresses to which the hosts may connect.
    masters: watch::Receiver<MasterAddresses>,
    /// The cluster's keys when the command started.
    keys: Vec<KeyView>,
    /// The time for one host with `--once`, or `None` if hosts stay attached.
    once: Option<Duration>,
    /// The permits of `--max-procs`.
    slots: Semaphore,
    output: mpsc::Sender<Output>,
    stop: CancellationToken,
}

/// Attaches the hosts until a signal arrives, or with `--once` until they have no open job. Returns
/// the exit code.
///
/// Fails if the roster is invalid, if no master responds at the start, or if the output cannot be
/// written.
pub(super) async fn run(
    arguments: AttachArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let selection = arguments.hosts.select_all()?;
    let programs =
        Programs::beside_current().map_err(|error| CliError::Usage(error.to_string()))?;
    let mut client = global.client(entropy)?;
    let status = cluster::status(&mut client).await?;
    let keys = cluster::keys(&mut client).await?;

    let transport = ZmqTransport::new(ConnectionLimits::default()).map_err(|error| {
        CliError::Input { path: std::env::temp_dir(), cause: error.to_string() }
    })?;
    let mut stop_signals = StopSignals::listen()?;

    let (masters_sender, masters) = watch::channel(cluster::addresses(&status, &arguments.master));
    let (output, mut lines) = mpsc::channel(OUTPUT_LINES_MAX);
    let stop = CancellationToken::new();
    let context = Context {
        programs,
        client: client.clone(),
        transport: Arc::new(transport),
        ca_fingerprint: status.ca_fingerprint,
        first_masters: arguments.master.clone(),
        masters,
        keys,
        once: arguments.once.then(|| arguments.time_limit.unwrap_or(TIME_LIMIT_DEFAULT)),
        slots: Semaphore::new(selection.max_procs.min(selection.hosts.len())),
        output,
        stop: stop.clone(),
    };

    // Dropping the context closes the channel, which ends the printing.
    let attach_all = async move {
        let attachments = selection.hosts.iter().map(|host| host::attach(host, &context));
        let results = futures::future::join_all(attachments).await;
        drop(context);
        results.into_iter().all(|succeeded| succeeded)
    };

    // After a failure to print, the hosts still get the time to revoke their tokens.
    let print_all = async {
        let mut printed = Ok(());
        while let Some(line) = lines.recv().await {
            printed = printed.and_then(|()| line.print(screen));
            if printed.is_err() {
                stop.cancel();
            }
        }
        printed
    };

    let follow_masters = cluster::follow_masters(client, &arguments.master, masters_sender);
    let watch_signals = async {
        stop_signals.next().await;
        stop.cancel();
        tokio::time::sleep(REVOCATION_TIME_MIN).await;
        stop_signals.next().await;
    };

    tokio::select! {
        (succeeded, printed) = futures::future::join(attach_all, print_all) => {
            printed?;
            if arguments.once {
                return Ok(u8::from(!succeeded));
            }

            // Without `--once`, the command gives up on a host only if sudo may have refused the
            // password. `EXIT_CONFIG` keeps systemd from restarting the command, which would try
            // that password again.
            Ok(if succeeded || stop.is_cancelled() { 0 } else { EXIT_CONFIG })
        }
        // After a second signal, the command does not wait long for the masters.
        () = watch_signals => Ok(1),
        never = follow_masters => match never {},
    }
}
