//! The host's side of `saltern minion install`, in which the uploaded program installs itself. A
//! new machine runs the same installation through [`unattended`].
//!
//! All checks come before the first change, so a host that is refused stays as it was.
//!
//! **Invariant.** An installation replaces only files that an installation has written. It uses a
//! program, a unit or a setting that a package or an operator has provided, or it refuses.

pub(in crate::cli) mod adopt;
mod configuration;
mod error;
mod exclusion;
mod files;
mod inittab;
mod layout;
mod service;
pub(in crate::cli) mod unattended;

#[cfg(test)]
mod tests;

use crate::cli::MinionCliError;
use crate::dir::MinionDataDir;
use configuration::Configuration;
use error::InstallError;
use layout::Layout;
use saltern_states::upgrade::OWN_PROGRAM;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_tunnel::install::{
    Change, InstallReply, InstallRequest, InstallStart, MESSAGE_BYTES_MAX,
};
use saltern_tunnel::{Stream, Tunnel, TunnelError};
use saltern_wire::crypto::Fingerprint;
use service::Service;
use std::fs::File;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

/// The name of the file in the data directory that exists while an installation is under way. If
/// one is interrupted after it has written its files, the next one still restarts the agent.
const UNFINISHED_FILE: &str = "install_unfinished";

/// An installation that has passed all checks.
#[derive(Debug, Clone)]
struct Installation {
    layout: Layout,
    configuration: Configuration,
    service: Service,
}

/// An installation that may begin.
struct Prepared {
    installation: Installation,
    /// The fingerprint of the minion's key, or `None` if the host has no key yet.
    fingerprint: Option<Fingerprint>,
    /// The lock that keeps other installations off this host.
    lock: File,
}

/// The changes that writing the files of an installation has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Written {
    change: Change,
    /// Whether systemd has to read the unit again.
    has_new_unit: bool,
}

/// Serves the request `start`, which has arrived on `stream`.
pub(super) async fn run(
    start: InstallStart,
    mut stream: Stream,
    _tunnel: &Tunnel,
) -> Result<ExitCode, MinionCliError> {
    let last_reply = match prepare_uploaded(start).await {
        Ok(Prepared { installation, fingerprint, lock: _lock }) => {
            let exchange = installation.serve(fingerprint, &mut stream).await;

            // The agent has read the token at its start, and no later start may need it.
            let removal = installation.configuration.write_token(None);
            let reply = exchange.map_err(MinionCliError::other)?;
            removal.map_or_else(|error| failure(&error, Vec::new()), |_| reply)
        }
        Err(error) => failure(&error, Vec::new()),
    };

    stream.send(&last_reply).await.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

fn require_root() -> Result<(), InstallError> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err(InstallError::NotRoot) }
}

/// Prepares the installation of a program that was uploaded over SSH.
async fn prepare_uploaded(start: InstallStart) -> Result<Prepared, InstallError> {
    require_root()?;

    // The login has put this program into a directory that only root can open.
    let program = std::env::current_exe().map_err(InstallError::OwnProgram)?;
    prepare(start, program.parent().unwrap_or(&program)).await
}

/// Waits for other installations that lock the private directory `lock_dir`, and checks that this
/// host can run the agent as `start` describes.
async fn prepare(start: InstallStart, lock_dir: &Path) -> Result<Prepared, InstallError> {
    let lock = exclusion::lock(lock_dir, exclusion::WAIT_MAX).await?;

    let (installation, fingerprint) = blocking(move || {
        let installation = Installation::check(Path::new("/"), &start)?;
        let fingerprint = installation.fingerprint()?;
        Ok((installation, fingerprint))
    })
    .await?;

    installation.service.check_lock(installation.data_dir()).await?;
    Ok(Prepared { installation, fingerprint, lock })
}

impl Installation {
    /// Checks the files of the host whose root directory is `root`, without changing any.
    fn check(root: &Path, start: &InstallStart) -> Result<Self, InstallError> {
        let service = Service::choose(root, start.allows_background)?;
        let layout = Layout::find(root, service)?;
        let configuration = Configuration::check(root, start)?;
        Ok(Self { layout, configuration, service })
    }

    fn data_dir(&self) -> &Path {
        &self.configuration.data_dir
    }

    /// Returns the fingerprint of the minion's key, or `None` if the host has no key yet.
    fn fingerprint(&self) -> Result<Option<Fingerprint>, InstallError> {
        let dir = MinionDataDir::at(Arc::new(SystemDisk), self.data_dir());
        if !dir.has_identity()? {
            return Ok(None);
        }
        Ok(Some(dir.identity(&SystemEntropy)?.public_key().fingerprint()))
    }

    /// Answers the caller's requests, and returns the last reply without sending it.
    async fn serve(
        &self,
        fingerprint: Option<Fingerprint>,
        stream: &mut Stream,
    ) -> Result<InstallReply, TunnelError> {
        stream.send(&InstallReply::Ready { fingerprint }).await?;
        loop {
            let token = match stream.receive::<InstallRequest>(MESSAGE_BYTES_MAX).await? {
                InstallRequest::Install { token } => token,
                InstallRequest::Finish => {
                    return Ok(InstallReply::Finished { log: self.service.log().await });
                }
            };

            let change = match self.install(token).await {
                Ok(change) => change,
                Err(error) => {
                    let has_log = matches!(error, InstallError::Start(_));
                    let log = if has_log { self.service.log().await } else { Vec::new() };
                    return Ok(failure(&error, log));
                }
            };

            let mut warnings = self.configuration.warnings.clone();
            warnings.extend(self.service.warning());
            stream.send(&InstallReply::Started { change, warnings }).await?;
        }
    }

    /// Writes the files, and starts or restarts the agent unless it is up to date.
    async fn install(&self, token: Option<String>) -> Result<Change, InstallError> {
        let this = self.clone();
        let Written { mut change, has_new_unit } =
            blocking(move || this.write(Path::new(OWN_PROGRAM), token.as_deref())).await?;

        let was_disabled = self.service.enable(has_new_unit).await?;
        let needs_start =
            change != Change::Unchanged || !self.service.is_running(self.data_dir()).await;
        if needs_start {
            self.service.restart(&self.layout.program, self.data_dir()).await?;
        }
        if change == Change::Unchanged && (needs_start || was_disabled) {
            change = Change::Configured;
        }

        self.mark_finished()?;
        Ok(change)
    }

    /// Installs the file `program`, the unit, the configuration and `token`.
    fn write(&self, program: &Path, token: Option<&str>) -> Result<Written, InstallError> {
        let marker = self.data_dir().join(UNFINISHED_FILE);
        let was_interrupted = marker.exists();
        files::create_dir(self.data_dir(), 0o700)?;
        files::put(&marker, b"", 0o600)?;

        let program_change = self.layout.write_program(program, self.data_dir())?;
        let has_new_unit = self.layout.write_unit()? || was_interrupted;
        let has_new_settings = self.configuration.write()?;
        let has_new_token = self.configuration.write_token(token)? && token.is_some();

        let is_configured = has_new_unit || has_new_settings || has_new_token;
        let otherwise = if is_configured { Change::Configured } else { Change::Unchanged };
        Ok(Written { change: program_change.unwrap_or(otherwise), has_new_unit })
    }

    /// Records that the agent runs with the files that were written.
    fn mark_finished(&self) -> Result<(), InstallError> {
        files::remove(&self.data_dir().join(UNFINISHED_FILE)).map(drop)
    }
}

/// Returns the reply that reports `error`, with the agent's `log`.
fn failure(error: &InstallError, log: Vec<String>) -> InstallReply {
    InstallReply::Failed { message: error.to_string(), log }
}

/// Runs `work` on another thread, so that the tunnel stays alive while a disk is slow.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, InstallError> + Send + 'static,
) -> Result<T, InstallError> {
    tokio::task::spawn_blocking(work).await?
}
