//! `ops/bench links`: measures one minion behind a long, lossy or slow link, over ZeroMQ and over
//! QUIC. It needs root, for network namespaces.
//!
//! Every route defaults to CUBIC, as on Debian, so Saltern has to select BBR itself. A download is
//! timed from the submission of its job to the return, on a new session and with an empty cache. It
//! only counts if the minion then has the right content. As a baseline, plain TCP with BBR crosses
//! the same link in the same run.

pub mod testbed;

use super::Output;
use super::figure::{Figure, Goal, LimitKind};
use anyhow::{bail, ensure};
use saltern_fleet::measure::percentile;
use saltern_lab::namespaces;
use saltern_lab::net::AddressChange;
use saltern_lab::net::access::AccessLink;
use saltern_wire::io::TransportKind;
use std::num::NonZeroU64;
use std::time::Duration;
use testbed::{SLOW_LINK, Testbed};

/// The size of the file that is downloaded over the simulated satellite link, in bytes.
const LONG_FILE_BYTES: usize = 10_000_000;

/// The size of the file that is downloaded over the slow link, in bytes. It takes a little over a
/// minute.
const SLOW_FILE_BYTES: usize = 1_000_000;

/// A link through a geostationary satellite. Its queue holds one round trip's worth of bytes.
const LONG_LINK: AccessLink = AccessLink {
    bits_per_second: NonZeroU64::new(20_000_000).unwrap(),
    queue_bytes: 1_500_000,
    round_trip: Duration::from_millis(600),
    loss_percent: 0,
};

/// The number of `test.ping` jobs in each round.
const PINGS: usize = 5;

/// The time for which an idle minion's traffic is counted. It is a multiple of all its intervals.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// The number of starts within which a minion must get all its connections over QUIC.
const STARTS_MAX: usize = 5;

/// The goal for the duration of a download over QUIC, as a multiple of that over ZeroMQ.
const DOWNLOAD_RATIO_MAX: f64 = 1.5;

/// The goal for the first answer over QUIC after a change of address, in seconds.
const RECOVERY_SECONDS_MAX: f64 = 4.0;

/// The arguments of `ops/bench links`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Measure only these cases, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Case>,
    /// Run one round instead of three
    #[arg(long)]
    quick: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Case {
    /// 20 Mbit/s without delay or loss
    Near,
    /// 20 Mbit/s, 200 ms and 1 % loss
    Far,
    /// 20 Mbit/s, 600 ms and 1 % loss
    Loss1,
    /// 20 Mbit/s, 600 ms and 5 % loss
    Loss5,
    /// A download of 1 MB at 128 kbit/s and 600 ms
    Slow,
    /// The traffic of a minion without jobs
    Idle,
}

/// The measurements of one transport on one link, over all rounds. Times are in seconds.
#[derive(Default)]
struct Samples {
    /// The times from the start of the minion to its session.
    session: Vec<f64>,
    ping: Vec<f64>,
    download: Vec<f64>,
    /// The durations of a job that is submitted right after the minion's address has changed.
    new_address: Vec<f64>,
    /// The same after a NAT has changed its mapping.
    rebinding: Vec<f64>,
    /// The number of sessions that were lost during pings and downloads.
    lost_in_downloads: usize,
    /// The number of sessions that were lost between a change of address and the first answer.
    lost_in_moves: usize,
    /// The number of starts after which a connection used TCP instead of QUIC.
    fallbacks: usize,
}

/// Runs the link benchmark. The program first re-executes itself in new Linux namespaces.
///
/// Fails if the namespaces cannot be created, which needs root, or if a download fails.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    if let Some(status) = namespaces::enter()? {
        ensure!(status.success(), "the benchmark failed in its namespaces: {status}");
        return Ok(());
    }

    // The second master holds the minion's standby session.
    let mut testbed = Testbed::start(2, "quic: true\n", "").await?;
    let is_chosen = |case| arguments.only.is_empty() || arguments.only.contains(&case);
    for (case, round_trip_ms, loss_percent, download_seconds_max) in [
        (Case::Near, 0, 0, None),
        (Case::Far, 200, 1, None),
        (Case::Loss1, 600, 1, Some(20.0)),
        (Case::Loss5, 600, 5, Some(35.0)),
    ] {
        if is_chosen(case) {
            let round_trip = Duration::from_millis(round_trip_ms);
            let link = AccessLink { round_trip, loss_percent, ..LONG_LINK };
            measure_long_link(&mut testbed, arguments, link, download_seconds_max).await?;
        }
    }

    for transport in TransportKind::ALL {
        if is_chosen(Case::Slow) {
            measure_slow_link(&mut testbed, transport, arguments.output).await?;
        }
        if is_chosen(Case::Idle) {
            measure_idle_traffic(&mut testbed, transport, arguments.output).await?;
        }
    }

    Ok(())
}

/// Prints the medians of both transports and of plain TCP on `link`. `download_seconds_max` is the
/// goal for the download over ZeroMQ.
async fn measure_long_link(
    testbed: &mut Testbed,
    arguments: &Arguments,
    link: AccessLink,
    download_seconds_max: Option<f64>,
) -> anyhow::Result<()> {
    let mut tcp = Samples::default();
    let mut quic = Samples::default();
    let mut plain = Vec::new();
    for _ in 0..if arguments.quick { 1 } else { 3 } {
        tcp.add_round(testbed, TransportKind::Zeromq, link).await?;
        quic.add_round(testbed, TransportKind::Quic, link).await?;
        plain.push(testbed.plain_tcp(LONG_FILE_BYTES).await?.as_secs_f64());
    }

    let prefix = format!("{}ms_loss{}", link.round_trip.as_millis(), link.loss_percent);
    let print = |name: &str, value: f64, unit, goal: Option<f64>| {
        let aim = goal.map(|limit| Goal::new(LimitKind::AtMost, limit, value));
        let figure = Figure::new(format!("{prefix}_{name}"), value, unit);
        Figure { aim, ..figure }.print(arguments.output);
    };
    let median = |samples: &[f64]| percentile(samples.to_vec(), 50);

    let recovery = Some(RECOVERY_SECONDS_MAX);
    for (name, of_zeromq, zeromq_goal, of_quic, quic_goal) in [
        ("session", &tcp.session, None, &quic.session, None),
        ("ping", &tcp.ping, None, &quic.ping, None),
        ("new_address", &tcp.new_address, None, &quic.new_address, recovery),
        ("rebinding", &tcp.rebinding, None, &quic.rebinding, recovery),
        ("10mb", &tcp.download, download_seconds_max, &quic.download, None),
    ] {
        print(&format!("{name}_zeromq_s"), median(of_zeromq), "s", zeromq_goal);
        print(&format!("{name}_quic_s"), median(of_quic), "s", quic_goal);
    }

    let ratio = median(&quic.download) / median(&tcp.download);
    print("10mb_plain_tcp_s", median(&plain), "s", None);
    print("10mb_quic_to_zeromq", ratio, "times", Some(DOWNLOAD_RATIO_MAX));
    print("10mb_lost_zeromq", tcp.lost_in_downloads as f64, "sessions", Some(0.0));
    print("10mb_lost_quic", quic.lost_in_downloads as f64, "sessions", Some(0.0));
    print("moves_lost_zeromq", tcp.lost_in_moves as f64, "sessions", None);
    print("moves_lost_quic", quic.lost_in_moves as f64, "sessions", Some(0.0));
    print("fallbacks_quic", quic.fallbacks as f64, "starts", None);
    Ok(())
}

impl Samples {
    /// Takes each measurement once more, over `transport` on `link`.
    async fn add_round(
        &mut self,
        testbed: &mut Testbed,
        transport: TransportKind,
        link: AccessLink,
    ) -> anyhow::Result<()> {
        self.connect(testbed, transport, link).await?;
        for _ in 0..PINGS {
            self.ping.push(testbed.ping().await?.as_secs_f64());
        }
        self.download.push(testbed.download(LONG_FILE_BYTES).await?.as_secs_f64());
        self.lost_in_downloads += report_lost_sessions(testbed);

        // Each change meets a new minion, which has no backoff or grace from what went before.
        for change in [AddressChange::Nat, AddressChange::Interface] {
            self.connect(testbed, transport, link).await?;
            testbed.change_address(change)?;
            let took = testbed.ping().await?.as_secs_f64();
            match change {
                AddressChange::Interface => self.new_address.push(took),
                AddressChange::Nat => self.rebinding.push(took),
            }
            self.lost_in_moves += testbed.lost_sessions().len();
        }
        Ok(())
    }

    /// Restarts the minion behind `link` until all its connections use `transport`. Lost packets
    /// can make it fall back to TCP, whose figures must not count as those of QUIC.
    async fn connect(
        &mut self,
        testbed: &mut Testbed,
        transport: TransportKind,
        link: AccessLink,
    ) -> anyhow::Result<()> {
        testbed.set_transport(transport)?;
        for _ in 0..STARTS_MAX {
            self.session.push(testbed.connect_through(link).await?.as_secs_f64());
            if transport == TransportKind::Zeromq || testbed.connections("tcp")? == 0 {
                return Ok(());
            }
            self.fallbacks += 1;
        }
        bail!("the minion keeps falling back to TCP: {}", testbed.minion_log())
    }
}

async fn measure_slow_link(
    testbed: &mut Testbed,
    transport: TransportKind,
    output: Output,
) -> anyhow::Result<()> {
    Samples::default().connect(testbed, transport, SLOW_LINK).await?;
    let took = testbed.download(SLOW_FILE_BYTES).await?;
    let lost = report_lost_sessions(testbed) as f64;

    let name = transport.name();
    Figure::seconds(format!("128kbit_1mb_{name}_s"), took).print(output);
    with_upper_limit(Figure::new(format!("128kbit_1mb_lost_{name}"), lost, "sessions"), 0.0)
        .print(output);
    Ok(())
}

/// Prints the traffic of an idle minion in both directions, including IP headers.
async fn measure_idle_traffic(
    testbed: &mut Testbed,
    transport: TransportKind,
    output: Output,
) -> anyhow::Result<()> {
    Samples::default().connect(testbed, transport, LONG_LINK).await?;
    let before = testbed.link_bytes()?;
    tokio::time::sleep(IDLE_TIME).await;
    let kilobytes = (testbed.link_bytes()? - before) as f64 / 1e3;

    let per_hour = kilobytes * 3600.0 / IDLE_TIME.as_secs_f64();
    Figure::new(format!("idle_{}_kb_per_hour", transport.name()), per_hour, "kB/h").print(output);
    Ok(())
}

/// Prints why the minion has lost sessions since its start, and returns their number.
fn report_lost_sessions(testbed: &Testbed) -> usize {
    let lost = testbed.lost_sessions();
    for line in &lost {
        eprintln!("… {line}");
    }
    lost.len()
}

/// Returns `figure` with the goal that its value is no more than `at_most`.
fn with_upper_limit(figure: Figure, at_most: f64) -> Figure {
    Figure { aim: Some(Goal::new(LimitKind::AtMost, at_most, figure.value)), ..figure }
}
