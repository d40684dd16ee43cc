//! `saltern-minion stdio`, the program that `salt-ssh` and `saltern` start on a host through `ssh`.
//!
//! Standard input and output carry a tunnel, so nothing here may print to standard output. The
//! first message says what to do. An error goes to standard error, which the caller shows.

mod attach;
mod call;
mod install;
mod log;
mod program_dir;

pub(super) use install::{adopt, unattended};

use super::{MinionCliError, run_once};
use crate::modules::Reference;
use rustix::fs::Mode;
use rustix::io::FdFlags;
use saltern_tunnel::{End, GREETING, START_BYTES_MAX, Start, Tunnel};
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::ExitCode;
use tokio::net::unix::pipe;

/// Does the task that the caller sends, and closes the tunnel.
pub(super) fn run(reference: Reference) -> Result<ExitCode, MinionCliError> {
    run_as_service().map_err(MinionCliError::other)?;

    run_once(async {
        let tunnel = open_tunnel().map_err(|error| {
            MinionCliError::other(format!(
                "cannot use standard input and output as a tunnel: {error}; this command is only \
                 for salt-ssh and saltern"
            ))
        })?;

        let result = serve(&tunnel, reference).await;
        tunnel.close().await;
        result
    })?
}

/// Adopts the working directory and the umask of the service, whatever the login has set. Each
/// command of a function gets its own working directory, umask and PATH.
fn run_as_service() -> io::Result<()> {
    // Without a controlling terminal, a hang-up does not end a call, and no command can write into
    // the tunnel through /dev/tty. This fails only for a program that was started by hand.
    if io::stdin().is_terminal() {
        let _ = rustix::process::setsid();
    }

    rustix::process::umask(Mode::from_raw_mode(0o077));
    std::env::set_current_dir("/")
}

/// Reads the first message and does its task.
async fn serve(tunnel: &Tunnel, reference: Reference) -> Result<ExitCode, MinionCliError> {
    let mut stream = tunnel.accept().await.map_err(MinionCliError::other)?;
    let start: Start = stream.receive(START_BYTES_MAX).await.map_err(MinionCliError::other)?;

    match start {
        Start::Call(start) => call::run(*start, stream, tunnel, reference).await,
        Start::Attach(start) => attach::run(*start, stream, tunnel, reference).await,
        Start::Install(start) => install::run(*start, stream, tunnel).await,
    }
}

/// Greets the caller, and starts the tunnel on standard input and output, which are pipes, sockets
/// or a raw terminal.
fn open_tunnel() -> io::Result<Tunnel> {
    rustix::io::write(io::stdout(), GREETING.as_bytes())?;

    // Tokio's own standard input reads in a thread, which would delay the exit.
    let reader = pipe::Receiver::from_owned_fd_unchecked(take(io::stdin().as_fd())?)?;
    let writer = pipe::Sender::from_owned_fd_unchecked(take(io::stdout().as_fd())?)?;
    Ok(Tunnel::new(reader, writer, End::Host))
}

/// Returns a non-blocking copy of `descriptor`. No child process inherits either of them, so it can
/// neither disturb the tunnel nor keep the SSH session open.
fn take(descriptor: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    rustix::io::fcntl_setfd(descriptor, FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(descriptor, true)?;
    descriptor.try_clone_to_owned()
}
