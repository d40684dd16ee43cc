//! Starts and controls `saltern-swarm`, the program that runs many simulated minions, through its
//! standard input and output.
//!
//! The swarm's processes exit when their handle is dropped. Its output is queued here as it
//! arrives: every event, and one reply for each command. Statistics are requested again each time,
//! because old ones could show a condition as met that no longer holds.

use super::bring_up::Cluster;
use super::process::{DIR_VARIABLE, MEMBER_VARIABLE};
use saltern_wire::Decoder;
use saltern_wire::testing::swarm::{SwarmCommandResult, SwarmEvent, SwarmLine, SwarmStats};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The timeout for one command to `saltern-swarm`, the program that simulates many minions. It
/// allows for restarting thousands of minions on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two polls of the swarm's statistics. Each poll makes every worker process
/// count its minions.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time that the `saltern-swarm` process has to exit after SIGTERM, before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of bytes from the end of the log of `saltern-swarm` that an error message includes.
const LOG_TAIL_BYTES: usize = 2_000;

/// An error in running or controlling the swarm of simulated minions.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// The swarm could not be started, or a pipe to it failed.
    #[error("cannot start or communicate with saltern-swarm: {0}")]
    Io(#[from] std::io::Error),
    /// The swarm has exited. Holds the end of its log.
    #[error("saltern-swarm exited unexpectedly; the last lines of its log are:\n{0}")]
    Exited(String),
    /// The swarm rejected a command, or did not reply to it properly.
    #[error("the command {order:?} to saltern-swarm failed: {cause}")]
    CommandFailed {
        /// The command that was sent.
        order: String,
        /// The reason for the failure.
        cause: String,
    },
    /// A condition did not become true in time.
    #[error("timed out after {seconds} s waiting for {what}; last status: {seen:?}")]
    TimedOut {
        /// A description of the awaited condition.
        what: String,
        /// The duration of the wait, in seconds.
        seconds: u64,
        /// The swarm's latest statistics.
        seen: Box<SwarmStats>,
    },
}

/// The settings with which a swarm of simulated minions is started.
#[derive(Debug, Clone)]
pub struct SwarmPlan {
    /// The path of `saltern-swarm`.
    pub program: PathBuf,
    /// The number of minions.
    pub count: usize,
    /// The number of worker processes. If `None`, the swarm uses as many as it needs.
    pub workers: Option<usize>,
    /// The directory for the swarm's configuration, data and log. It is created if necessary.
    pub dir: PathBuf,
    /// The session addresses of the masters, each as `HOST:PORT`.
    pub masters: Vec<String>,
    /// The fingerprint of the cluster's CA, which the minions pin.
    pub ca_fingerprint: String,
    /// Extra lines for every minion's configuration.
    pub extra: String,
    /// The number of minions to start per second.
    pub per_second: usize,
}

/// A handle to a running `saltern-swarm` process, which simulates many minions.
pub struct Swarm {
    child: Child,
    stdin: Option<ChildStdin>,
    dir: PathBuf,
    events: mpsc::UnboundedReceiver<SwarmEvent>,
    replies: mpsc::UnboundedReceiver<Result<SwarmCommandResult, String>>,
    reader: JoinHandle<()>,
}

impl Swarm {
    /// Starts the swarm, a process that runs many simulated minions, without waiting for them to
    /// connect.
    pub fn start(plan: &SwarmPlan) -> Result<Self, SwarmError> {
        std::fs::create_dir_all(&plan.dir)?;
        let config = plan.dir.join("minion.yaml");
        std::fs::write(&config, &plan.extra)?;
        let log = File::options().create(true).append(true).open(plan.dir.join("log"))?;

        // Have the swarm report every minion's status changes, and its statistics every 60 seconds.
        let mut command = Command::new(&plan.program);
        command.args(["--events", "--every", "60", "-c"]).arg(&config);

        command.args([
            "--count",
            &plan.count.to_string(),
            "--per-second",
            &plan.per_second.to_string(),
        ]);

        command.args([
            "--master",
            &plan.masters.join(","),
            "--ca-fingerprint",
            &plan.ca_fingerprint,
        ]);

        command
            .arg("--data-dir")
            .arg(plan.dir.join("data"))
            .arg("--roots")
            .arg(plan.dir.join("roots"));
        if let Some(workers) = plan.workers {
            command.args(["--workers", &workers.to_string()]);
        }

        command.env(MEMBER_VARIABLE, "swarm").env(DIR_VARIABLE, &plan.dir);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();

        // Sort the swarm's JSON output lines into events and replies, in the background.
        let stdout = child
            .stdout
            .take()
            .ok_or_else(|| std::io::Error::other("its standard output is not connected"))?;
        let (event_sender, events) = mpsc::unbounded_channel();
        let (reply_sender, replies) = mpsc::unbounded_channel();
        let reader = tokio::spawn(async move {
            let mut lines = BufReader::new(stdout).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                // Ignore send errors: the handle may already have been dropped.
                match Decoder::ANSWER.json(&line) {
                    // Ignore the periodic statistics, which are no reply to a command.
                    Ok(SwarmLine::Figures(_)) => {}
                    Ok(SwarmLine::Event(event)) => drop(event_sender.send(event)),
                    Ok(SwarmLine::Done(done)) => drop(reply_sender.send(Ok(done))),
                    Ok(SwarmLine::Error(cause)) => drop(reply_sender.send(Err(cause))),
                    Err(error) => eprintln!(
                        "ignoring a line from saltern-swarm that cannot be parsed, {line:?}: \
                         {error}"
                    ),
                }
            }
        });

        Ok(Self { child, stdin, dir: plan.dir.clone(), events, replies, reader })
    }

    /// Starts `count` simulated minions in one worker process, accepts their keys in `cluster`, and
    /// waits until all are attached. `extra` holds extra lines for their configuration.
    ///
    /// Fails if the swarm cannot be started, not all keys are accepted, or a step times out.
    pub async fn attach(
        cluster: &Cluster,
        dir: PathBuf,
        count: usize,
        extra: &str,
    ) -> anyhow::Result<Self> {
        let fleet = &cluster.fleet;
        let session = fleet.ports().session;
        let mut swarm = Self::start(&SwarmPlan {
            program: fleet.binaries().swarm.clone(),
            count,
            workers: Some(1),
            dir,
            masters: fleet
                .masters
                .iter()
                .map(|master| format!("{}:{session}", master.address))
                .collect(),
            ca_fingerprint: cluster.ca_fingerprint.clone(),
            extra: extra.into(),
            per_second: count,
        })?;

        swarm
            .wait("every minion's key to be pending", COMMAND_TIMEOUT, |stats| {
                stats.pending == count
            })
            .await?;
        let accepted = cluster.accept_all(0).await?;
        anyhow::ensure!(
            accepted.changed.len() == count,
            "accepted {} of the {count} keys of the simulated minions",
            accepted.changed.len()
        );

        swarm
            .wait("every minion to be ready", COMMAND_TIMEOUT, |stats| stats.ready == count)
            .await?;
        Ok(swarm)
    }

    /// Sends one command, such as `start` or `stop all`, to the swarm and waits for its reply.
    ///
    /// Fails if the swarm rejects the command, has exited, or does not reply in time.
    pub async fn send_command(&mut self, command: &str) -> Result<SwarmCommandResult, SwarmError> {
        let stdin = self
            .stdin
            .as_mut()
            .ok_or_else(|| std::io::Error::other("its standard input is closed"))?;
        stdin.write_all(format!("{command}\n").as_bytes()).await?;
        stdin.flush().await?;

        let command_error =
            |cause: &str| SwarmError::CommandFailed { order: command.into(), cause: cause.into() };
        match tokio::time::timeout(COMMAND_TIMEOUT, self.replies.recv()).await {
            Ok(Some(Ok(done))) => Ok(done),
            Ok(Some(Err(cause))) => Err(command_error(&cause)),
            Ok(None) => Err(self.exited_error()),
            Err(_) => Err(command_error("timed out waiting for the response")),
        }
    }

    /// Requests the swarm's current statistics, such as the number of attached minions.
    ///
    /// Fails if the swarm has exited or does not reply with statistics in time.
    pub async fn figures(&mut self) -> Result<SwarmStats, SwarmError> {
        let done = self.send_command("figures").await?;
        done.figures.map(|figures| *figures).ok_or_else(|| SwarmError::CommandFailed {
            order: done.order,
            cause: "the response contains no statistics".into(),
        })
    }

    /// Polls the swarm until its statistics meet `condition`, and returns those statistics. `what`
    /// describes the condition for the error message.
    ///
    /// Fails if that takes longer than `within`, or the swarm stops replying.
    pub async fn wait(
        &mut self,
        what: &str,
        within: Duration,
        condition: impl Fn(&SwarmStats) -> bool,
    ) -> Result<SwarmStats, SwarmError> {
        let mut seen = Box::<SwarmStats>::default();
        let poll = async {
            loop {
                *seen = self.figures().await?;
                if condition(&seen) {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        match tokio::time::timeout(within, poll).await {
            Ok(Ok(())) => Ok(*seen),
            Ok(Err(error)) => Err(error),
            Err(_) => {
                Err(SwarmError::TimedOut { what: what.into(), seconds: within.as_secs(), seen })
            }
        }
    }

    /// Returns the status changes of simulated minions, such as attaching to a master, that were
    /// reported since the previous call.
    pub fn take_events(&mut self) -> Vec<SwarmEvent> {
        let mut events = Vec::new();
        while let Ok(event) = self.events.try_recv() {
            events.push(event);
        }
        events
    }

    /// Stops the swarm with SIGTERM and waits for it to exit. Kills it if that takes too long.
    ///
    /// Fails if the process cannot be waited for or killed.
    pub async fn quit(mut self) -> Result<(), SwarmError> {
        drop(self.stdin.take());
        if let Some(pid) =
            self.child.id().and_then(|id| rustix::process::Pid::from_raw(i32::try_from(id).ok()?))
        {
            // Ignore the error: the process may already have exited.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }

        match tokio::time::timeout(SHUTDOWN_TIMEOUT, self.child.wait()).await {
            Ok(status) => status.map(drop).map_err(SwarmError::Io),
            Err(_) => self.child.kill().await.map_err(SwarmError::Io),
        }
    }

    fn exited_error(&self) -> SwarmError {
        SwarmError::Exited(tail(&self.dir.join("log")))
    }
}

impl Drop for Swarm {
    /// Stops reading the swarm's output. Dropping the child kills the swarm's main process, and its
    /// workers then exit because their input closes.
    fn drop(&mut self) {
        self.reader.abort();
    }
}

fn tail(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    let start = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    String::from_utf8_lossy(&bytes[start..]).into_owned()
}
