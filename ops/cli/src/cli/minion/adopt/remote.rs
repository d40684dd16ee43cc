//! The requests of an adoption for one host: jobs, and changes of its key. Every wait is bounded.

use crate::cli::CliError;
use saltern_api_types::adoption::{ParkKey, SwitchMinion};
use saltern_api_types::endpoints::{Endpoint, ParkMinionKey, ShowJob, SubmitJob, SwitchMinionKind};
use saltern_api_types::{ApiErrorCode, JobView, ReturnView, SubmitJobRequest};
use saltern_client::{Client, ClientError};
use saltern_wire::crypto::PublicKey;
use saltern_wire::job::Progress;
use saltern_wire::stock::MinionKind;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::time::human;
use saltern_wire::{JobId, MinionId, Value, cast};
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time for which a job may run. A download is tried for ten minutes, and the dry run of a
/// large highstate may take longer.
const JOB_TIME_MAX: Duration = Duration::from_secs(30 * 60);

/// The pause between two requests for a job's return.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause before a job or a switch is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The reason why the work on a host has stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdoptError {
    #[error(transparent)]
    Request(#[from] CliError),

    #[error("job {jid} has no return: {reason}; see `saltern job why {jid}`")]
    NoReturn { jid: JobId, reason: String },

    #[error("{step} failed on the host: {cause}")]
    Step { step: String, cause: String },

    #[error(
        "the {kind} minion did not answer within {}; on the host, see `journalctl -u 'salt*'`",
        human(*.limit)
    )]
    Silent { kind: MinionKind, limit: Duration },

    #[error("the host is still running states; run the command again when they have ended")]
    Busy,

    #[error("the command was interrupted before it switched this host; run it again")]
    Interrupted,

    #[error("{cause}; going back has failed too: {second}")]
    NoWayBack { cause: Box<Self>, second: Box<Self> },
}

impl From<ClientError> for AdoptError {
    fn from(error: ClientError) -> Self {
        Self::Request(error.into())
    }
}

/// The access to whichever minion gets the jobs of one host.
pub(super) struct Remote {
    id: MinionId,
    client: Client,
    /// The time that a minion may take to connect, or to finish other jobs.
    patience: Duration,
}

impl Remote {
    pub(super) fn new(id: &MinionId, client: &Client, patience: Duration) -> Self {
        Self { id: id.clone(), client: client.clone(), patience }
    }

    /// Runs a job, and returns its return even if the function has failed. `keywords` is an object.
    pub(super) async fn job(
        &mut self,
        function: &str,
        keywords: &Value,
    ) -> Result<ReturnView, AdoptError> {
        let target = Target::new(TargetKind::List, self.id.as_str());
        let request = SubmitJobRequest {
            keywords: keywords.as_object().cloned().unwrap_or_default(),
            ttl_ms: Some(cast::millis(self.patience)),
            ..SubmitJobRequest::from_words(target, function, Vec::new())
        };
        let jid = self.client.send(SubmitJob.body(&request)).await?.value.jid;

        timeout(JOB_TIME_MAX, self.wait_for_return(jid)).await.unwrap_or_else(|_| {
            Err(AdoptError::NoReturn {
                jid,
                reason: format!("{} have passed", human(JOB_TIME_MAX)),
            })
        })
    }

    /// Runs a job, and returns its value. Fails unless the function succeeds.
    pub(super) async fn call(
        &mut self,
        function: &str,
        keywords: &Value,
    ) -> Result<Value, AdoptError> {
        let view: ReturnView = self.job(function, keywords).await?;
        let success = view.is_complete_success();
        let value = view.value;
        if success {
            return Ok(value);
        }
        Err(AdoptError::Step { step: function.into(), cause: value.to_string() })
    }

    /// Runs a shell `script`, and returns its standard output. Errors call it `step`.
    pub(super) async fn script(&mut self, step: &str, script: &str) -> Result<String, AdoptError> {
        let keywords = json!({"cmd": script, "shell": "/bin/sh", "python_shell": true});
        let output = self.job("cmd.run_all", &keywords).await?.value;
        if output["retcode"] == 0 {
            return Ok(output["stdout"].as_str().unwrap_or_default().into());
        }

        let last_line = output["stderr"].as_str().and_then(|text| text.lines().last());
        let cause = last_line.map_or_else(|| output.to_string(), str::to_owned);
        Err(AdoptError::Step { step: step.into(), cause })
    }

    /// Runs a `step` of the installed `saltern-minion adopt`.
    pub(super) async fn step(&mut self, step: &str) -> Result<(), AdoptError> {
        let script = format!("PATH=/usr/local/bin:/usr/bin:/bin saltern-minion adopt {step}");
        self.script(&format!("the step {step}"), &script).await.map(drop)
    }

    /// Repeats a job that changes nothing until it returns `expected`. Returns whether it did so in
    /// time. After a switch, the masters give up the jobs that precede the minion's connection.
    pub(super) async fn wait_for(
        &mut self,
        function: &str,
        keywords: &Value,
        expected: Value,
    ) -> bool {
        let patience = self.patience;
        let polling = async {
            while !self.call(function, keywords).await.is_ok_and(|value| value == expected) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        timeout(patience, polling).await.is_ok()
    }

    /// Stores the native minion's key beside the stock minion's.
    pub(super) async fn park(&mut self, public_key: PublicKey) -> Result<(), AdoptError> {
        let call = ParkMinionKey { id: self.id.clone() }.body(&ParkKey { public_key });
        self.client.send(call).await?;
        Ok(())
    }

    /// Gives the host's jobs to the minion `to`, once its running jobs have ended. If they take too
    /// long, fails unless it `may_force` the switch.
    pub(super) async fn switch(
        &mut self,
        to: MinionKind,
        may_force: bool,
    ) -> Result<(), AdoptError> {
        let mut tries_left = self.patience.as_millis() / RETRY_INTERVAL.as_millis();
        loop {
            let request = SwitchMinion { to, force: may_force && tries_left == 0 };
            let call = SwitchMinionKind { id: self.id.clone() }.body(&request);
            let Err(error) = self.client.send(call).await else {
                return Ok(());
            };

            let error = CliError::from(error);
            if tries_left == 0 || error.api_error_code() != Some(ApiErrorCode::Conflict) {
                return Err(error.into());
            }
            tries_left -= 1;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn wait_for_return(&mut self, jid: JobId) -> Result<ReturnView, AdoptError> {
        loop {
            sleep(POLL_INTERVAL).await;
            let mut job: JobView = self.client.send(ShowJob { jid }).await?.value;
            if let Some(returned) = job.returns.remove(&self.id) {
                return Ok(returned);
            }
            if let Some(missing) = job.missing.pop()
                && !matches!(missing.state, Progress::Waiting | Progress::Accepted)
            {
                return Err(AdoptError::NoReturn { jid, reason: missing.reason });
            }
        }
    }
}
