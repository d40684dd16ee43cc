//! An idle minion hardly speaks. It must still notice a broken link, keep its connections open, and
//! tell a slow master from a dead one.

use crate::support::namespace;
use crate::support::packet_filter::{self, Direction};
use crate::support::shell::Shell;
use saltern_jepsen::real::faults::FaultControl;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

/// The line that a minion logs when it leaves its master.
const LEFT: &str = "disconnected from master";

/// Starts three masters and one minion, and waits until the minion has a standby session.
async fn start() -> anyhow::Result<(RealCluster, Shell)> {
    let minion_extra = "standby_delay_ms_max: 500\n".into();
    let options = RealClusterOptions { masters: 3, minions: 1, minion_extra, ..Default::default() };
    let cluster = RealCluster::start_with(options).await?;
    cluster.wait_for_standby_sessions(1).await?;

    let shell = Shell::of(&cluster)?;
    Ok((cluster, shell))
}

fn minion_log(cluster: &RealCluster) -> anyhow::Result<String> {
    Ok(fs::read_to_string(cluster.cluster.fleet.minions[0].dir.join("log"))?)
}

/// Sends a job to the minion, and prints how long the result took.
fn ping(shell: &Shell, situation: &str) -> anyhow::Result<()> {
    let clock = SystemClock::new();
    shell.check_output("salt minion-1 test.ping", 0, &["True"])?;
    println!("{situation}, a job returns after {:.1} s", clock.monotonic().as_secs_f64());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_reaches_a_minion_whose_link_fails_silently() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        let name = "minions::idle::a_job_reaches_a_minion_whose_link_fails_silently";
        return packet_filter::run_inside(name);
    }
    packet_filter::bring_up()?;
    let (cluster, shell) = start().await?;
    let ports = cluster.cluster.fleet.ports();

    // The kernel would end these connections too, but only after 20 seconds.
    let master = cluster.master_of(0, "minion-1").await?;
    packet_filter::cut(cluster.cluster.fleet.masters[master].address, ports, Direction::Both)?;
    ping(&shell, "without both connections")?;
    assert!(minion_log(&cluster)?.contains("the master has not responded"));
    packet_filter::heal()?;

    // Keepalives still arrive, so only the master can tell that something is wrong.
    cluster.wait_for_standby_sessions(1).await?;
    let master = cluster.master_of(0, "minion-1").await?;
    let address = cluster.cluster.fleet.masters[master].address;
    let port = ports.session;
    packet_filter::drop_arriving(&format!("ip saddr {address} tcp sport {port} counter drop"))?;
    ping(&shell, "without the session")?;
    assert!(minion_log(&cluster)?.contains("has a job for this minion, but the session is silent"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_outlast_a_nat_that_forgets_them_after_a_minute() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        let name = "minions::idle::connections_outlast_a_nat_that_forgets_them_after_a_minute";
        return packet_filter::run_inside(name);
    }
    packet_filter::bring_up()?;

    // Like a NAT, the filter drops the packets of a connection that it no longer tracks. These
    // settings belong to the test's own network namespace.
    packet_filter::drop_arriving("meta l4proto tcp ct state invalid counter drop")?;
    for (setting, value) in [("loose", "0"), ("timeout_established", "60")] {
        fs::write(format!("/proc/sys/net/netfilter/nf_conntrack_tcp_{setting}"), value)?;
    }
    let (mut cluster, shell) = start().await?;
    let before = minion_log(&cluster)?.len();
    let mut unused = UnusedConnection::open()?;

    tokio::time::sleep(Duration::from_secs(130)).await;

    assert!(unused.is_forgotten()?, "the filter has kept an idle connection");
    ping(&shell, "after two idle minutes")?;
    let log = minion_log(&cluster)?.split_off(before);
    assert!(!log.contains(LEFT) && !log.contains("closed the standby connection"), "{log}");

    // The standby session works too.
    let master = cluster.master_of(0, "minion-1").await?;
    cluster.kill_master(master)?;
    shell.retry("salt minion-1 test.ping")?;
    let log = minion_log(&cluster)?.split_off(before);
    assert_eq!(log.matches(LEFT).count(), 1, "{log}");
    assert!(log.contains("switched to the standby master"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_stays_with_a_master_that_is_only_slow() -> anyhow::Result<()> {
    let (mut cluster, shell) = start().await?;

    // With one thread for all sessions, a single slow call holds up every one of them.
    cluster.kill_master(0)?;
    let environment = &mut cluster.cluster.fleet.masters[0].environment;
    environment.insert("TOKIO_WORKER_THREADS".into(), "1".into());
    cluster.start_master(0)?;
    shell.retry("saltern minion move minion-1 --to master-1")?;
    cluster.wait_for_standby_sessions(1).await?;
    let before = minion_log(&cluster)?.len();

    let faults = FaultControl::of(&cluster.cluster.fleet.masters[0].dir);
    faults.arm("session.call.before=sleep:25000@1")?;
    ping(&shell, "while its master serves no session for 25 s")?;

    let log = minion_log(&cluster)?.split_off(before);
    assert!(!log.contains(LEFT), "{log}");
    assert_eq!(cluster.master_of(0, "minion-1").await?, 0);
    Ok(())
}

/// Both ends of a TCP connection that carries nothing, not even the kernel's keepalives.
struct UnusedConnection(TcpStream, TcpStream);

impl UnusedConnection {
    fn open() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        Ok(Self(TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0))
    }

    /// Sends a byte, and returns whether it fails to arrive.
    fn is_forgotten(&mut self) -> io::Result<bool> {
        self.0.write_all(b"?")?;
        self.1.set_read_timeout(Some(Duration::from_secs(1)))?;
        Ok(self.1.read(&mut [0]).is_err())
    }
}
