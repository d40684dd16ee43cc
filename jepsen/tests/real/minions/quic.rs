//! A minion that uses QUIC keeps its session when its address changes, and falls back to TCP when
//! its UDP is blocked.

use crate::support::namespace;
use anyhow::ensure;
use saltern_bench::links::testbed::{SLOW_LINK, Testbed, on_host};
use saltern_fleet::jobs;
use saltern_lab::net::AddressChange;
use saltern_lab::net::access::AccessLink;
use saltern_wait::Wait;
use saltern_wire::io::TransportKind;
use std::num::NonZeroU64;
use std::process::Command;
use std::time::Duration;

/// A satellite link on which a file of [`FILE_BYTES`] takes at least ten seconds.
const SATELLITE: AccessLink = AccessLink {
    bits_per_second: NonZeroU64::new(2_000_000).unwrap(),
    queue_bytes: 150_000,
    round_trip: Duration::from_millis(600),
    loss_percent: 0,
};

/// A link for tests in which the distance does not matter.
const NEAR: AccessLink = AccessLink { round_trip: Duration::from_millis(10), ..SATELLITE };

/// The size of the download during which the address changes.
const FILE_BYTES: usize = 2_500_000;

/// Runs the test `name` of this module in a mount and a network namespace of its own.
fn run_inside(name: &str) -> anyhow::Result<()> {
    namespace::run_inside("-mn", &format!("minions::quic::{name}"))
}

/// Starts `masters` masters, and a minion behind `link` whose connections all use QUIC.
async fn quic_testbed(masters: usize, link: AccessLink) -> anyhow::Result<Testbed> {
    let mut testbed = Testbed::start(masters, "quic: true\n", "transport: quic\n").await?;
    testbed.connect_through(link).await?;
    Wait::here()
        .until_ok(async || {
            ensure!(testbed.connections("tcp")? == 0, "{}", testbed.minion_log());
            Ok(())
        })
        .await?;
    Ok(testbed)
}

fn ensure_first_session(testbed: &Testbed) -> anyhow::Result<()> {
    let is_first = testbed.sessions_opened() == 1 && testbed.lost_sessions().is_empty();
    ensure!(is_first, "the minion lost a session: {}", testbed.minion_log());
    Ok(())
}

/// Applies `change` once to an idle minion, and once in the middle of a download.
async fn check_session_survives(change: AddressChange) -> anyhow::Result<()> {
    // With a standby session at a second master, the minion gives up on its session soonest.
    let testbed = quic_testbed(2, SATELLITE).await?;

    testbed.change_address(change)?;
    println!("the first answer took {:?}", testbed.ping().await?);
    ensure_first_session(&testbed)?;

    let before = testbed.link_bytes()?;
    let carried = || anyhow::Ok(usize::try_from(testbed.link_bytes()? - before)?);
    let interrupt = async {
        Wait::here()
            .until_ok(async || {
                ensure!(carried()? > FILE_BYTES / 4, "the download is not under way");
                Ok(())
            })
            .await?;
        testbed.change_address(change)?;
        ensure!(carried()? < FILE_BYTES, "the download ended before the address changed");
        Ok(())
    };
    let (took, ()) = tokio::try_join!(testbed.download(FILE_BYTES), interrupt)?;
    println!("the download took {took:?} and {} bytes", carried()?);

    testbed.ping().await?;
    ensure_first_session(&testbed)
}

/// Waits until `minion list` and the metrics show the minion on `transport`, with this number of
/// `fallbacks`, and until `doctor` prints `finding`.
async fn wait_for_reports(
    testbed: &Testbed,
    transport: TransportKind,
    fallbacks: u32,
    finding: &str,
) -> anyhow::Result<()> {
    let name = transport.name();
    let fleet = &testbed.cluster.fleet;
    Wait::here()
        .until_ok(async || {
            let sessions = format!("saltern_sessions_by_transport{{transport=\"{name}\"}}");
            for (metric, expected) in
                [(&*sessions, 1), ("saltern_sessions_without_quic", fallbacks)]
            {
                let value = testbed.metric(metric)?;
                ensure!(value.total_cmp(&f64::from(expected)).is_eq(), "{metric} is {value}");
            }

            let list = testbed.saltern(&["minion", "list", "--wide"])?;
            ensure!(list.contains(&format!("  {name} ")), "{list}");
            ensure!(list.contains("fell back to TCP") == (fallbacks > 0), "{list}");

            // The exit code of `doctor` also depends on its other findings.
            let mut doctor = Command::new(&fleet.binaries().cli);
            doctor.args(["doctor", "--no-local"]).env("SALTERN_SERVER", fleet.server_list());
            let findings = String::from_utf8(doctor.env("NO_COLOR", "1").output()?.stdout)?;
            ensure!(findings.contains(finding), "{findings}");

            println!("{list}{findings}");
            Ok(())
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_survives_a_new_address() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("the_session_survives_a_new_address");
    }
    check_session_survives(AddressChange::Interface).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_survives_a_silent_nat_rebinding() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("the_session_survives_a_silent_nat_rebinding");
    }
    check_session_survives(AddressChange::Nat).await
}

/// Shows that both changes take effect, and that the tests above would notice a new session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_tcp_each_change_of_address_costs_the_session() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("over_tcp_each_change_of_address_costs_the_session");
    }

    let mut testbed = Testbed::start(1, "quic: true\n", "").await?;
    for change in [AddressChange::Nat, AddressChange::Interface] {
        testbed.connect_through(NEAR).await?;
        testbed.change_address(change)?;
        testbed.ping().await?;
        ensure!(ensure_first_session(&testbed).is_err(), "{change:?} had no effect");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_128_kbit_long_messages_cost_no_session() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("at_128_kbit_long_messages_cost_no_session");
    }

    let testbed = quic_testbed(2, SLOW_LINK).await?;

    // The file, the job and its return each take longer than the minion waits for a sign of life.
    testbed.download(250_000).await?;
    let mut job = jobs::for_all("cmd.run", &["head -c 270000 /dev/urandom | base64 -w 0".into()]);
    job.keywords.insert("stdin".into(), "x".repeat(220_000).into());
    let returned = testbed.run_job(job).await?;

    assert_eq!(returned.as_str().map(str::len), Some(360_000));
    ensure_first_session(&testbed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_udp_leads_to_tcp_and_is_reported() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("blocked_udp_leads_to_tcp_and_is_reported");
    }

    let testbed = quic_testbed(1, NEAR).await?;
    wait_for_reports(&testbed, TransportKind::Quic, 0, "1 minion over QUIC").await?;

    // The firewall is on the master's host, so the minion gets no error from its own kernel.
    let rules = "add table ip firewall; \
                 add chain ip firewall arriving { type filter hook input priority 0; }; \
                 add rule ip firewall arriving meta l4proto udp drop";
    on_host("master-1", &["nft", rules])?;
    testbed.ping().await?;

    let reason = "10.77.0.1:4506 does not answer over UDP";
    let log = testbed.minion_log();
    ensure!(log.contains(&format!("using TCP instead of QUIC: {reason}")), "{log}");
    wait_for_reports(&testbed, TransportKind::Zeromq, 1, reason).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn udp_that_is_dropped_after_the_handshake_leads_to_tcp() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_inside("udp_that_is_dropped_after_the_handshake_leads_to_tcp");
    }

    let testbed = quic_testbed(1, NEAR).await?;

    // The first bit after the UDP header is set only in the packets of a handshake.
    let rules = "add table ip firewall; \
                 add chain ip firewall arriving { type filter hook input priority 0; }; \
                 add rule ip firewall arriving meta l4proto udp @th,64,1 0 drop";
    on_host("master-1", &["nft", rules])?;

    let reason = "10.77.0.1:4506 stops answering over UDP right after the handshake";
    wait_for_reports(&testbed, TransportKind::Zeromq, 1, reason).await?;
    testbed.ping().await.map(drop)
}
