//! Reads the metrics of a running master in a test cluster.

use super::{RealCluster, SETTLE_TIMEOUT};
use anyhow::Context;
use saltern_wait::Wait;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The maximum time that a master may take to serve its metrics.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two reads of a metric.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl RealCluster {
    /// Returns the value of a Prometheus metric from the master with index `master`. `name` is the
    /// full name, including any labels.
    ///
    /// Fails if the master does not respond or has no such metric.
    pub fn metric(&self, master: usize, name: &str) -> anyhow::Result<f64> {
        let mut stream = UnixStream::connect(self.cluster.fleet.masters[master].socket())?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: master\r\nConnection: close\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;

        let line = text
            .lines()
            .find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
        let value = line
            .and_then(|line| line.rsplit(' ').next())
            .with_context(|| format!("no {name} in {text}"))?;
        Ok(value.parse()?)
    }

    /// Waits until the masters together hold standby sessions for at least `minions` minions. A
    /// standby session is a minion's spare connection to a second master, for fast failover.
    ///
    /// Fails if any master is not running, or if the sessions do not appear within a minute.
    pub async fn wait_for_standby_sessions(&self, minions: usize) -> anyhow::Result<()> {
        let mut wait = Wait::new("second sessions").within(SETTLE_TIMEOUT).every(POLL_INTERVAL);
        loop {
            let masters = 0..self.cluster.fleet.masters.len();
            let counts: anyhow::Result<Vec<f64>> =
                masters.map(|master| self.metric(master, "saltern_sessions_standby")).collect();
            let standby_count: f64 = counts?.into_iter().sum();
            if standby_count >= minions as f64 {
                return Ok(());
            }
            wait.pause(format!("only {standby_count} of {minions} have one")).await?;
        }
    }
}
