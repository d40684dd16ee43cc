//! Logs in to a host with the system's `ssh`, and starts the minion there.
//!
//! One `ssh` process serves one login, so agents, certificates, jump hosts and `~/.ssh/config` work
//! as the operator knows them. Its remote command is a fixed shell script, which receives the
//! minion if the host lacks it, and then runs `saltern-minion stdio`. From there on, the standard
//! streams of `ssh` carry a [`Tunnel`].
//!
//! The host is not trusted. Everything that it sends is bounded in size and time, and its text is
//! sanitized before it enters an error.

pub mod askpass;
mod diagnosis;
mod error;
mod options;
mod prepare;
mod process;
mod programs;
mod raw;
mod script;
mod version;

pub use error::LoginError;
pub use prepare::{PrepareError, prepare};
pub(crate) use prepare::{pre_flight, pre_hook};
pub use process::SshProcess;
pub use programs::{ProgramError, Programs};
pub use raw::{RawOutput, raw};
pub use script::Upload;

use crate::roster::Host;
use askpass::Askpass;
use saltern_tunnel::{End, Tunnel};
use script::{Attempt, Dialogue, Interruption};

/// A minion that runs on a host, and waits for its first stream.
pub struct Login {
    /// The tunnel to the minion.
    pub tunnel: Tunnel,
    /// The process that carries the tunnel. Dropping it ends the login.
    pub ssh: SshProcess,
}

impl Login {
    /// Closes the tunnel, and gives `ssh` a moment to exit before it is killed.
    pub async fn close(mut self) {
        self.tunnel.close().await;
        self.ssh.finish().await;
    }
}

/// Logs in to `host` and starts the minion there, after uploading it if the host lacks it.
///
/// Fails if `ssh` cannot log in, or if the minion cannot be stored or started. No function has run
/// on the host in that case, so the caller may try again.
pub async fn connect(host: &Host, programs: &Programs) -> Result<Login, LoginError> {
    connect_with_progress(host, programs, &|_| {}).await
}

/// Logs in like [`connect`], and calls `progress` repeatedly during an upload.
pub async fn connect_with_progress(
    host: &Host,
    programs: &Programs,
    progress: &(dyn Fn(Upload) + Send + Sync),
) -> Result<Login, LoginError> {
    raw::deploy_key(host, programs).await?;

    // A failed login has run no function, so a retry is safe. Retry at most once with a terminal,
    // and once with a new upload.
    let mut attempt = Attempt { terminal: host.sudo && host.tty, replaces: false };
    loop {
        match log_in(host, programs, attempt, progress).await {
            Err(LoginError::NeedsTerminal) if host.sudo && !attempt.terminal => {
                attempt.terminal = true;
            }
            Err(LoginError::NotStarted { .. }) if !attempt.replaces => attempt.replaces = true,
            result => return result,
        }
    }
}

/// Makes one `attempt` to log in and to start the minion.
async fn log_in(
    host: &Host,
    programs: &Programs,
    attempt: Attempt,
    progress: &(dyn Fn(Upload) + Send + Sync),
) -> Result<Login, LoginError> {
    let mut askpass = Askpass::new(programs.askpass())?;
    let command = script::remote_command(host, attempt);
    let (child, pipes) = process::spawn(host, &askpass, &command, attempt.terminal).await?;
    let ssh_id = child.id();
    let mut ssh = SshProcess::new(child, pipes.stderr, attempt.terminal);

    let mut dialogue = Dialogue::new(pipes.stdout, pipes.stdin);
    let stderr = ssh.stderr();
    let started = tokio::select! {
        started = dialogue.start_minion(host, programs, attempt, stderr, progress) => started,
        error = askpass.serve(host, ssh_id) => return Err(error),
    };
    ssh.hide(host.passwd.clone().filter(|_| dialogue.has_sent_password()));

    match started {
        Ok(()) => {
            let (reader, writer) = dialogue.into_pipes();
            Ok(Login { tunnel: Tunnel::new(reader, writer, End::Caller), ssh })
        }
        Err(Interruption::Failed(error)) => Err(error),
        Err(Interruption::Ended(stage)) => {
            // The reason is on standard error, which is complete only when `ssh` has exited.
            let noise = dialogue.noise();
            drop(dialogue);
            let exit = ssh.finish_failed(&noise).await;
            Err(diagnosis::diagnose(host, stage, &exit, askpass.unanswered()))
        }
    }
}
