//! What a running master counts, read from its metrics.

use super::{SETTLE, World};
use anyhow::Context;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// How long a master may take to answer.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two looks.
const LOOK: Duration = Duration::from_millis(100);

impl World {
    /// A figure of a master's metrics, by its whole name with its labels.
    pub fn figure(&self, master: usize, name: &str) -> anyhow::Result<f64> {
        let mut stream = UnixStream::connect(self.cluster.fleet.masters[master].socket())?;
        stream.set_read_timeout(Some(READ_WITHIN))?;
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

    /// Waits until so many minions hold a second session, at any of the masters, which all have to
    /// run.
    pub async fn wait_for_second_sessions(&self, minions: usize) -> anyhow::Result<()> {
        let mut seen = 0.0;
        let look = async {
            loop {
                let masters = 0..self.cluster.fleet.masters.len();
                let counts: anyhow::Result<Vec<f64>> =
                    masters.map(|master| self.figure(master, "saltern_sessions_standby")).collect();
                seen = counts?.into_iter().sum();
                if seen >= minions as f64 {
                    return Ok(());
                }
                tokio::time::sleep(LOOK).await;
            }
        };

        let waited = tokio::time::timeout(SETTLE, look).await;
        waited.unwrap_or_else(|_| {
            Err(anyhow::anyhow!("only {seen} of {minions} have a second session"))
        })
    }
}
