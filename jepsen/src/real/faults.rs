//! Controls the fault points of a running master or minion. A fault point is a named place in the
//! code where a test can make the process fail.
//!
//! Every process of a test cluster listens on the control socket that `SALTERN_FAULT_SOCKET` names.
//! A test arms a fault with, for example, `FaultControl::of(dir).arm("log.sync.after=abort@3")`.
//! Arming fails unless the process acknowledges it. A fault that must happen before a test can
//! connect is instead put into the variable [`FAULTS`] for the next start of the process.
//!
//! A process logs each fault that happens, and [`count_fired`] counts those log lines.

use anyhow::{Context, ensure};
use saltern_fleet::{DIR_PLACEHOLDER, Environment};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable that lists the faults to arm at start-up, separated by `;`.
pub const FAULTS: &str = "SALTERN_FAULTS";

/// The environment variable that holds the path of the socket for controlling faults.
pub const FAULT_SOCKET: &str = "SALTERN_FAULT_SOCKET";

/// The maximum time that a process may take to answer a control command. Its control thread only
/// has to wait for CPU time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the environment that makes a process of a test cluster listen for fault commands on
/// `faults.sock` in its own directory.
pub fn environment() -> Environment {
    Environment::from([(FAULT_SOCKET.into(), format!("{DIR_PLACEHOLDER}/faults.sock"))])
}

/// A client for the socket that controls the fault points of one master or minion. A fault point is
/// a named place in the code where a test can make the process fail.
#[derive(Debug, Clone)]
pub struct FaultControl {
    socket: PathBuf,
}

impl FaultControl {
    /// Returns the client for the master or minion whose directory is `dir`.
    pub fn of(dir: &Path) -> Self {
        Self { socket: dir.join("faults.sock") }
    }

    /// Arms a fault. For example, `log.sync.after=abort@3` aborts the process the third time that
    /// it passes the point `log.sync.after`.
    ///
    /// A fault in a job's supervisor process is armed at its minion. `job.run.before=abort@3`
    /// happens in the third supervisor that starts from now on.
    ///
    /// Fails if the process cannot be reached or rejects `spec`.
    pub fn arm(&self, spec: &str) -> anyhow::Result<()> {
        let reply = self.request(&format!("arm {spec}"))?;
        ensure!(reply == "ok", "{}: {reply}", self.socket.display());
        Ok(())
    }

    /// Disarms all faults of the process.
    ///
    /// Fails if the process cannot be reached or does not acknowledge.
    pub fn clear(&self) -> anyhow::Result<()> {
        let reply = self.request("clear")?;
        ensure!(reply == "ok", "{}: {reply}", self.socket.display());
        Ok(())
    }

    /// Returns how often the process has passed each fault point (a named place in the code where a
    /// test can inject a failure) since it started, by name.
    ///
    /// Fails if the process cannot be reached or its reply is malformed.
    pub fn hits(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let reply = self.request("list")?;
        let parse_count = |pair: &str| {
            let (name, count) = pair.split_once('=')?;
            Some((name.to_owned(), count.parse().ok()?))
        };
        reply
            .split(' ')
            .map(|text| parse_count(text).with_context(|| format!("{text:?} is no count of hits")))
            .collect()
    }

    /// Sends one command line to the control socket and returns the reply line.
    fn request(&self, line: &str) -> anyhow::Result<String> {
        let context = || format!("{}: {line}", self.socket.display());
        let mut stream = UnixStream::connect(&self.socket).with_context(context)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).with_context(context)?;
        stream.write_all(format!("{line}\n").as_bytes()).with_context(context)?;
        let mut reply = String::new();
        BufReader::new(stream).read_line(&mut reply).with_context(context)?;
        ensure!(!reply.is_empty(), "{}: no answer", context());
        Ok(reply.trim().to_owned())
    }
}

/// Returns how often an injected fault has fired at the place in the code that is called `name`,
/// according to the process's `log`.
pub fn count_fired(log: &str, name: &str) -> usize {
    let marker = format!("fault point {name}: ");
    log.lines().filter(|line| line.contains(&marker)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_a_fault_counts() {
        let log = "INFO log.sync.after\n\
                   fault point log.sync.after: Abort at hit 3\n\
                   fault point log.sync.before: Panic at hit 1";
        assert_eq!(
            (
                count_fired(log, "log.sync.after"),
                count_fired(log, "log.sync.before"),
                count_fired(log, "publish.after")
            ),
            (1, 1, 0)
        );
    }
}
