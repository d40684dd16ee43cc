//! Installs the agent on one host, as `saltern_tunnel::install` describes.
//!
//! The host is not trusted. It gets a token only for one use and for its id in the roster, and the
//! installation counts as a success only if the masters say that this minion has answered.

use super::ping::{self, PingError};
use super::report::{HostReport, InstallResult, Stage};
use crate::cli::CliError;
use crate::cli::enrolment::{KeyConflict, MinionToken, needs_token};
use saltern_api_types::KeyView;
use saltern_client::Client;
use saltern_ssh::login::{self, LoginError, Programs, Upload};
use saltern_ssh::roster::Host;
use saltern_tunnel::install::{InstallReply, InstallRequest, InstallStart, MESSAGE_BYTES_MAX};
use saltern_tunnel::{Start, Stream, Tunnel, TunnelError};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The time that a host may take for one reply. It covers copying the program on a slow disk, and
/// systemd's own limits for a stop and a start.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

/// A function that shows the stage that a host has reached.
type SetStage<'a> = &'a (dyn Fn(Stage) + Send + Sync);

/// The settings and the resources that all hosts of one command share.
pub(super) struct Installer {
    pub(super) masters: Vec<Address>,
    /// Whether `masters` comes from `--master`.
    pub(super) are_masters_chosen: bool,
    pub(super) ca_fingerprint: Fingerprint,
    /// Whether hosts without systemd may run the agent as a background process.
    pub(super) allows_background: bool,
    /// The time that a minion may take from its start to its answer.
    pub(super) connect_timeout: Duration,
    /// All keys that the cluster had when the command began.
    pub(super) keys: Vec<KeyView>,
    pub(super) programs: Programs,
    pub(super) client: Client,
    /// The signal on which all hosts stop their work and clean up.
    pub(super) stop: CancellationToken,
}

/// The reason why the installation on a host has failed.
#[derive(Debug, thiserror::Error)]
enum HostError {
    #[error(transparent)]
    Login(#[from] LoginError),

    #[error(transparent)]
    Tunnel(#[from] TunnelError),

    #[error("the connection to the host was lost ({0}); repeat the command to finish")]
    Lost(String),

    #[error("the host did not reply as an installer should; check it, and repeat the command")]
    NoReply,

    /// The host has refused or failed. The field is its own message.
    #[error("{0}")]
    Host(String),

    #[error(transparent)]
    Key(#[from] KeyConflict),

    #[error("cannot create an enrolment token: {0}")]
    Token(CliError),

    #[error(transparent)]
    Ping(#[from] PingError),

    #[error("the command was interrupted before this host was done; repeat it to finish")]
    Interrupted,
}

/// The installation on one host.
struct Attempt<'a> {
    installer: &'a Installer,
    host: &'a Host,
    set_stage: SetStage<'a>,
    client: Client,
    token: Option<MinionToken>,
    /// The last lines of the agent's log, as the host has sent them.
    log: Vec<String>,
    warnings: Vec<String>,
}

impl Installer {
    /// Installs the agent on `host`, and calls `set_stage` for each step. No token that this has
    /// sent to the host stays valid, unless the report has a warning about it.
    pub(super) async fn install(&self, host: &Host, set_stage: SetStage<'_>) -> HostReport {
        let mut attempt = Attempt {
            installer: self,
            host,
            set_stage,
            client: self.client.clone(),
            token: None,
            log: Vec::new(),
            warnings: Vec::new(),
        };
        let outcome = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(HostError::Interrupted),
            outcome = attempt.log_in_and_install() => outcome,
        };

        if let Some(token) = &attempt.token
            && let Err(error) = token.revoke_if_unused(&mut attempt.client).await
        {
            let warning = format!("its token may be valid for up to 15 more minutes: {error}");
            attempt.warnings.insert(0, warning);
        }

        let id = host.id.clone();
        match outcome {
            Ok(result) => HostReport::success(id, result, &attempt.warnings),
            Err(error) => {
                HostReport::failure(id, &error.to_string(), &attempt.warnings, &attempt.log)
            }
        }
    }
}

impl Attempt<'_> {
    async fn log_in_and_install(&mut self) -> Result<InstallResult, HostError> {
        let set_stage = self.set_stage;
        set_stage(Stage::LoggingIn);
        let on_upload = |upload: Upload| set_stage(Stage::Uploading(upload));
        let mut login =
            login::connect_with_progress(self.host, &self.installer.programs, &on_upload).await?;

        let outcome = self.install(&login.tunnel).await;

        // Only `ssh` knows why the tunnel has ended.
        if matches!(outcome, Err(HostError::Tunnel(TunnelError::Closed | TunnelError::Ended))) {
            return Err(HostError::Lost(login.ssh.explain_exit().await));
        }
        login.close().await;
        outcome
    }

    async fn install(&mut self, tunnel: &Tunnel) -> Result<InstallResult, HostError> {
        let installer = self.installer;
        let host = self.host;
        (self.set_stage)(Stage::Installing);

        // Have the host check itself, so that only a host that can use a token gets one.
        let start = Start::Install(Box::new(InstallStart {
            id: host.id.clone(),
            masters: installer.masters.clone(),
            are_masters_chosen: installer.are_masters_chosen,
            ca_fingerprint: installer.ca_fingerprint,
            minion_opts: host.minion_opts.clone(),
            grains: host.grains.clone(),
            allows_background: installer.allows_background,
        }));
        let mut stream = tunnel.open().await?;
        let InstallReply::Ready { fingerprint } = self.ask(&mut stream, &start).await? else {
            return Err(HostError::NoReply);
        };
        if needs_token(&host.id, fingerprint, &installer.keys)? {
            let token = MinionToken::issue(&host.id, &mut self.client).await;
            self.token = Some(token.map_err(HostError::Token)?);
        }

        let token = self.token.as_ref().map(|token| token.text().to_owned());
        let reply = self.ask(&mut stream, &InstallRequest::Install { token }).await?;
        let InstallReply::Started { change, warnings } = reply else {
            return Err(HostError::NoReply);
        };
        self.warnings = warnings;

        (self.set_stage)(Stage::Connecting);
        let answer = ping::wait(&host.id, installer.connect_timeout, &mut self.client).await;

        // The masters have decided the result. A host that is cut off deletes its token by itself.
        match self.ask(&mut stream, &InstallRequest::Finish).await {
            Ok(InstallReply::Finished { log }) => self.log = log,
            Err(HostError::Host(message)) => self.warnings.push(message),
            Ok(_) | Err(_) => {}
        }
        answer?;
        Ok(change.into())
    }

    /// Sends `request` and returns the host's reply. Fails if that reply is a failure.
    async fn ask(
        &mut self,
        stream: &mut Stream,
        request: &impl Encoded,
    ) -> Result<InstallReply, HostError> {
        let exchange = async {
            stream.send(request).await?;
            stream.receive::<InstallReply>(MESSAGE_BYTES_MAX).await
        };
        let reply = tokio::time::timeout(REPLY_TIMEOUT, exchange).await;
        let reply = reply.map_err(|_| HostError::NoReply)??;

        if let InstallReply::Failed { message, log } = reply {
            self.log = log;
            return Err(HostError::Host(message));
        }
        Ok(reply)
    }
}
