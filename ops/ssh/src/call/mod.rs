//! Runs one function on a host without a cluster, and serves the host its files and its pillar.
//!
//! ```text
//!   run ── login ── CallStart ─▶ host ── CallReport ─▶ HostResult
//!                                 │ questions
//!                                 ▼
//!                               Server ─┬─ files:  one revision of file_roots for all hosts
//!                                       └─ pillar: a local process for each rendering
//! ```
//!
//! **Invariants.** A host gets the state tree and the pillar of its id in the roster, and nothing
//! else. A call that may have reached the host is never repeated.

mod files;
mod pillar;
mod server;
#[cfg(test)]
mod tests;
mod trees;

pub use trees::{TreeSettings, Trees};

use crate::login::{LoginError, Programs, connect};
use crate::roster::Host;
use saltern_tunnel::call::{CallReport, CallStart, LOG_LINES_MAX, REPORT_BYTES_MAX};
use saltern_tunnel::{Start, Stream, Tunnel, TunnelError};
use saltern_wire::function::Invocation;
use saltern_wire::job::Outcome;
use saltern_wire::value::{check_return_depth, is_hidden};
use server::Server;
use std::cmp::Ordering;

/// The maximum length of a message from a host or a template, in characters.
const MESSAGE_CHARS_MAX: usize = 1000;

/// The end of a call on one host. Each message is one line without control characters.
#[derive(Debug)]
pub enum HostResult {
    /// The function has run. The strings in the outcome are the host's, and may contain anything.
    Returned(Outcome),
    /// The login has failed, so nothing has run.
    LoginFailed(LoginError),
    /// The minion has refused to start the function, so nothing has run.
    NotStarted(String),
    /// The function may have run, and may still be running.
    Unknown(String),
}

/// Logs in to `host` and runs `call` there, with files and pillar from `trees`. With `wipe`, the
/// host then removes the program and its data, unless it has `disable_wipe`. `log` gets each line
/// of the host's log as it arrives, without control characters.
///
/// Dropping the future ends `ssh`, but a function that has started runs to its end.
pub async fn run(
    host: &Host,
    programs: &Programs,
    trees: &Trees,
    call: &Invocation,
    wipe: bool,
    log: &(dyn Fn(&str) + Send + Sync),
) -> HostResult {
    let mut login = match connect(host, programs).await {
        Ok(login) => login,
        Err(error) => return HostResult::LoginFailed(error),
    };

    match run_through(&login.tunnel, host, trees, call, wipe, log).await {
        Ok(result) => {
            login.close().await;
            result
        }
        Err(TunnelError::Closed | TunnelError::Ended) => unknown(&login.ssh.explain_exit().await),
        Err(
            error @ (TunnelError::Silent { .. }
            | TunnelError::Protocol(_)
            | TunnelError::Message(_)),
        ) => unknown(&error.to_string()),
    }
}

/// Does the work of [`run`] over the `tunnel` of a login to `host`.
///
/// Fails if no valid report arrives, in which case the result of the call is unknown.
async fn run_through(
    tunnel: &Tunnel,
    host: &Host,
    trees: &Trees,
    call: &Invocation,
    wipe: bool,
    log: &(dyn Fn(&str) + Send + Sync),
) -> Result<HostResult, TunnelError> {
    let start = CallStart {
        id: host.id.clone(),
        minion_opts: host.minion_opts.clone(),
        grains: host.grains.clone(),
        call: call.clone(),
        wipe: wipe && !host.disable_wipe,
    };
    let mut stream = tunnel.open().await?;
    stream.send(&Start::Call(Box::new(start))).await?;

    let server = Server::new(host, trees, call);
    tokio::select! {
        result = receive_result(&mut stream, &server, log) => result,
        never = server.serve(tunnel) => match never {},
    }
}

/// Passes the lines of the host's log from `stream` to `log`, until the result arrives.
async fn receive_result(
    stream: &mut Stream,
    server: &Server<'_>,
    log: &(dyn Fn(&str) + Send + Sync),
) -> Result<HostResult, TunnelError> {
    let mut lines: usize = 0;
    loop {
        match stream.receive(REPORT_BYTES_MAX).await? {
            CallReport::Log(line) => {
                match lines.cmp(&LOG_LINES_MAX) {
                    Ordering::Less => log(&one_line(&line)),
                    Ordering::Equal => log("the rest of this host's log is left out"),
                    Ordering::Greater => {}
                }
                lines += 1;
            }
            CallReport::NotStarted(reason) => return Ok(HostResult::NotStarted(one_line(&reason))),
            CallReport::Returned(mut outcome) => {
                check_return_depth(&outcome.value)
                    .map_err(|error| TunnelError::Protocol(error.to_string()))?;
                server.reveal_reasons(&mut outcome.value);
                return Ok(HostResult::Returned(outcome));
            }
        }
    }
}

/// Returns the result of a call whose report was lost because of `cause`.
fn unknown(cause: &str) -> HostResult {
    HostResult::Unknown(format!(
        "{}; the function may have run or may still be running, so check the host before you run \
         it again",
        one_line(cause)
    ))
}

/// Returns the beginning of the untrusted `text`, with spaces in place of hidden characters.
fn one_line(text: &str) -> String {
    let visible = |character| if is_hidden(character) { ' ' } else { character };
    text.chars().take(MESSAGE_CHARS_MAX).map(visible).collect()
}
