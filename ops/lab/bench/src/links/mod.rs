//! `ops/bench links`: measures downloads to one minion behind a long, lossy or slow link. It needs
//! root, for network namespaces.
//!
//! Every route defaults to CUBIC, as on Debian, so Saltern has to select BBR itself. A download is
//! timed from the submission of its job to the return, on a new session and with an empty cache. It
//! only counts if the minion then has the right content. As a baseline, plain TCP with BBR crosses
//! the same link in the same run.

pub mod testbed;

use super::Output;
use super::figure::{Figure, Goal, LimitKind};
use anyhow::ensure;
use saltern_lab::measure::percentile;
use saltern_lab::namespaces;
use saltern_lab::net::access::AccessLink;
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
    /// 10 MB at 20 Mbit/s, 600 ms and 1 % loss
    Loss1,
    /// 10 MB at 20 Mbit/s, 600 ms and 5 % loss
    Loss5,
    /// 1 MB at 128 kbit/s and 600 ms
    Slow,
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
    let mut testbed = Testbed::start(2, "", "").await?;
    let is_chosen = |case| arguments.only.is_empty() || arguments.only.contains(&case);
    if is_chosen(Case::Loss1) {
        measure_long_link(&mut testbed, arguments, 1, 20.0).await?;
    }
    if is_chosen(Case::Loss5) {
        measure_long_link(&mut testbed, arguments, 5, 35.0).await?;
    }
    if is_chosen(Case::Slow) {
        measure_slow_link(&mut testbed, arguments).await?;
    }

    Ok(())
}

/// Prints the median times of a download and of plain TCP over a simulated satellite link that
/// drops `loss_percent` of its packets, and the number of sessions that the minion lost in all
/// rounds. `seconds_max` is the goal for the download.
async fn measure_long_link(
    testbed: &mut Testbed,
    arguments: &Arguments,
    loss_percent: u32,
    seconds_max: f64,
) -> anyhow::Result<()> {
    let mut ours = Vec::new();
    let mut plain = Vec::new();
    let mut lost = 0;
    for _ in 0..if arguments.quick { 1 } else { 3 } {
        testbed.connect_through(AccessLink { loss_percent, ..LONG_LINK }).await?;
        let download = testbed.download(LONG_FILE_BYTES).await?.as_secs_f64();
        lost += testbed.lost_sessions().len();
        let baseline = testbed.plain_tcp(LONG_FILE_BYTES).await?.as_secs_f64();

        eprintln!("… {loss_percent} % loss: {download:.1} s, plain TCP {baseline:.1} s");
        ours.push(download);
        plain.push(baseline);
    }

    let name = format!("download_10mb_loss_{loss_percent}_s");
    let ours = percentile(ours, 50);
    with_upper_limit(Figure::new(&name, ours, "s"), seconds_max).print(arguments.output);
    Figure::new(name, percentile(plain, 50), "s").of_peer("tcp-bbr", ours).print(arguments.output);
    Figure::new(format!("sessions_lost_loss_{loss_percent}"), lost as f64, "sessions")
        .print(arguments.output);
    Ok(())
}

async fn measure_slow_link(testbed: &mut Testbed, arguments: &Arguments) -> anyhow::Result<()> {
    testbed.connect_through(SLOW_LINK).await?;
    let took = testbed.download(SLOW_FILE_BYTES).await?;
    let lost = testbed.lost_sessions();

    for line in &lost {
        eprintln!("… {line}");
    }

    Figure::seconds("download_1mb_128_kbit_s", took).print(arguments.output);
    with_upper_limit(Figure::new("sessions_lost_128_kbit", lost.len() as f64, "sessions"), 0.0)
        .print(arguments.output);
    Ok(())
}

/// Returns `figure` with the goal that its value is no more than `at_most`.
fn with_upper_limit(figure: Figure, at_most: f64) -> Figure {
    Figure { aim: Some(Goal::new(LimitKind::AtMost, at_most, figure.value)), ..figure }
}
