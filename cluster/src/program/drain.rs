//! `saltern-master drain` and `undrain`. Both send requests to the master that runs on this
//! machine, through its Unix socket.

use super::MasterCliError;
use saltern_api_types::endpoints::{Call, ChangeMember, Endpoint, StopMaster};
use saltern_api_types::member::{MemberChange, MemberRequest, MemberResponse};
use saltern_api_types::{Answer, ApiError, ApiErrorBody};
use saltern_config::Config;
use saltern_members::http::send_call;
use saltern_system::stdio;
use saltern_wire::Decoder;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;

/// The time limit for one response from the running master. It is generous, because the master
/// reports its own timeouts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval at which the progress of a drain is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time that a master may take to exit after it was told to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason why draining or undraining this machine's master failed.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// No master responds on the socket.
    #[error(
        "cannot reach the master at {socket}: {cause}; check that saltern-master is running with \
         this configuration"
    )]
    Unreachable {
        /// The path of the socket.
        socket: PathBuf,
        /// A description of the failure.
        cause: String,
    },
    /// The master refused the request.
    #[error("{0}")]
    Refused(ApiError),
    /// The drain or the master's exit did not finish in time.
    #[error(
        "timed out after {seconds} s waiting for the drain: {waits_for}; the drain continues, so \
         run the command again or check `saltern cluster status`"
    )]
    TimedOut {
        /// The time that was waited, in seconds.
        seconds: u64,
        /// A description of what is still pending.
        waits_for: String,
    },
}

impl DrainError {
    /// Returns the exit code for this error: 69 if no master responds, 75 for a timeout, and
    /// otherwise the code of the master's refusal.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Unreachable { .. } => 69,
            Self::Refused(failure) => failure.code.exit_code(),
            Self::TimedOut { .. } => 75,
        }
    }
}

/// Moves the minions and the Raft leadership of this machine's master to other masters, and prints
/// the progress. Then stops the master, unless `stay` is set.
///
/// Fails if the master is unreachable or refuses, if the drain takes longer than `timeout`, or if
/// the master does not exit in time. The drain continues after a timeout.
pub async fn drain(config: &Config, stay: bool, timeout: Duration) -> Result<(), MasterCliError> {
    let api = LocalApi { socket: &config.socket };

    // Start the drain, and print its plan. A failure to print progress must not interrupt it.
    let dry_run = false;
    let mut response = api.change(config, MemberChange::Drain, dry_run).await?;
    for step in &response.plan.steps {
        let _ = stdio::print_line(step);
    }
    for warning in &response.plan.warnings {
        stdio::print_warning(warning);
    }

    // Poll with dry runs until the drain is complete, and print each change of its status.
    let mut last_printed = None;
    let drained = async {
        while !response.complete {
            if response.waits_for != last_printed {
                last_printed.clone_from(&response.waits_for);
                let status = last_printed.as_deref().unwrap_or("the drain is in progress");
                let _ = stdio::print_line(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let dry_run = true;
            response = api.change(config, MemberChange::Drain, dry_run).await?;
        }
        Ok::<_, DrainError>(())
    };

    match tokio::time::timeout(timeout, drained).await {
        Ok(result) => result?,
        Err(_) => {
            let waits_for = last_printed.unwrap_or_else(|| "it is still in progress".into());
            return Err(DrainError::TimedOut { seconds: timeout.as_secs(), waits_for }.into());
        }
    }

    if stay {
        stdio::print_line(format!(
            "{} is drained and still running; to let it accept minions again, run: saltern-master \
             undrain",
            config.id
        ))?;
        return Ok(());
    }

    // Stop the master, and wait until its socket no longer accepts connections.
    api.send(StopMaster.into()).await?;
    let exited = async {
        while UnixStream::connect(&config.socket).await.is_ok() {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };
    let timed_out = |_| DrainError::TimedOut {
        seconds: EXIT_TIMEOUT.as_secs(),
        waits_for: "the master has not exited yet".into(),
    };
    tokio::time::timeout(EXIT_TIMEOUT, exited).await.map_err(timed_out)?;

    stdio::print_line(format!(
        "{} is drained and has stopped; to let it accept minions after its next start, run: \
         saltern-master undrain",
        config.id
    ))?;
    Ok(())
}

/// Lets this machine's master accept minions again after a drain.
///
/// Fails if the master is unreachable or refuses.
pub async fn undrain(config: &Config) -> Result<(), MasterCliError> {
    let response =
        LocalApi { socket: &config.socket }.change(config, MemberChange::Undrain, false).await?;
    match response.plan.steps.first() {
        Some(step) => stdio::print_line(step)?,
        None => stdio::print_line(format!("{} is not draining: nothing to do", config.id))?,
    }
    Ok(())
}

/// A client for the API of the master that runs on this machine.
struct LocalApi<'a> {
    socket: &'a Path,
}

impl LocalApi<'_> {
    /// Requests a membership `change` for this machine's master. With `dry_run`, this only returns
    /// the plan and its progress.
    async fn change(
        &self,
        config: &Config,
        change: MemberChange,
        dry_run: bool,
    ) -> Result<MemberResponse, DrainError> {
        let request =
            MemberRequest { change, master: config.id.clone(), master_list: None, dry_run };
        self.send(ChangeMember.body(&request)).await
    }

    /// Sends `call`, and returns the value of the response.
    async fn send<T: DeserializeOwned>(&self, call: Call<Answer<T>>) -> Result<T, DrainError> {
        let unreachable =
            |cause: String| DrainError::Unreachable { socket: self.socket.into(), cause };
        let exchange = async {
            let stream = UnixStream::connect(self.socket).await?;
            send_call(stream, "localhost", call, None).await
        };
        let (_status, bytes) = tokio::time::timeout(RESPONSE_TIMEOUT, exchange)
            .await
            .map_err(|_| unreachable("timed out waiting for a response".into()))?
            .map_err(|cause| unreachable(cause.to_string()))?;

        if let Ok(Answer { value, .. }) = Decoder::ANSWER.json::<Answer<T>>(&bytes) {
            return Ok(value);
        }

        match Decoder::ANSWER.json::<ApiErrorBody>(&bytes) {
            Ok(ApiErrorBody { error }) => Err(DrainError::Refused(error)),
            Err(error) => Err(unreachable(format!(
                "unexpected response, possibly from another version ({error})"
            ))),
        }
    }
}
