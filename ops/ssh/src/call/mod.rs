//! Runs one function on a host without a cluster, and serves the host its files and its pillar.
//!
//! ```text
//!   run ── login ── CallStart ─▶ host ── CallReport ─▶ HostResult
//!                                 │ questions
//!                                 ▼
//!                               Server ─┬─ files:  one revision of file_roots for all hosts
//!                                       ├─ pillar: a local process for each rendering
//!                                       └─ neighbours: the mine and calls of other hosts
//! ```
//!
//! **Invariants.** A host gets the state tree, the pillar of its id in the roster, and what other
//! hosts share with it. A call that may have reached the host is never repeated.

mod files;
mod git;
mod neighbours;
mod pillar;
mod roster_call;
mod server;
#[cfg(test)]
mod tests;
mod trees;

pub use neighbours::{NeighbourSettings, Neighbours};
pub use roster_call::{RosterCall, RosterRequest};
pub use trees::{TreeSettings, Trees};

use crate::login::{LoginError, Programs, connect};
use crate::roster::Host;
use saltern_system::stdio::print_warning;
use saltern_tunnel::call::{CallReport, CallStart, LOG_LINES_MAX, MineOrder, REPORT_BYTES_MAX};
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

/// A call for one host, with the options for running it.
struct Task<'a> {
    call: &'a Invocation,
    /// Whether the host removes the program and its data afterwards, unless it has `disable_wipe`.
    wipe: bool,
    /// The configured mine functions, if `call` names a mine entry instead of an ordinary function.
    mine: Option<MineOrder>,
    /// Whether the result goes to another host instead of the operator.
    is_for_host: bool,
    /// The other hosts that this host may query. `None` for a call that `mine.get` or `publish.*`
    /// has caused.
    neighbours: Option<&'a Neighbours>,
}

impl<'a> Task<'a> {
    /// Creates a task whose result goes to the operator, without a wipe or access to other hosts.
    fn new(call: &'a Invocation) -> Self {
        Self { call, wipe: false, mine: None, is_for_host: false, neighbours: None }
    }
}

/// Logs in to `host` and runs `call` there, with the files, the pillar and the other hosts of
/// `neighbours`. Each line of the host's log becomes a warning, without control characters.
///
/// Dropping the future ends `ssh`, but a function that has started runs to its end.
pub async fn run(host: &Host, neighbours: &Neighbours, call: &Invocation) -> HostResult {
    let wipe = neighbours.settings.wipe;
    let task = Task { wipe, neighbours: Some(neighbours), ..Task::new(call) };
    run_task(host, &neighbours.programs, &neighbours.trees, &task).await
}

/// Logs in to `host` and performs `task` there.
async fn run_task(host: &Host, programs: &Programs, trees: &Trees, task: &Task<'_>) -> HostResult {
    let log = |line: &str| print_warning(format_args!("{}: {line}", host.id));
    let mut login = match connect(host, programs).await {
        Ok(login) => login,
        Err(error) => return HostResult::LoginFailed(error),
    };

    match run_through(&login.tunnel, host, trees, task, &log).await {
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

/// Does the work of [`run_task`] over the `tunnel` of a login to `host`.
///
/// Fails if no valid report arrives, in which case the result of the call is unknown.
async fn run_through(
    tunnel: &Tunnel,
    host: &Host,
    trees: &Trees,
    task: &Task<'_>,
    log: &(dyn Fn(&str) + Send + Sync),
) -> Result<HostResult, TunnelError> {
    let start = CallStart {
        id: host.id.clone(),
        minion_opts: host.minion_opts.clone(),
        grains: host.grains.clone(),
        call: task.call.clone(),
        wipe: task.wipe && !host.disable_wipe,
        mine: task.mine.clone(),
        is_for_host: task.is_for_host,
    };
    let mut stream = tunnel.open().await?;
    stream.send(&Start::Call(Box::new(start))).await?;

    let server = Server::new(host, trees, task);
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
                server.reveal_reasons(&mut outcome);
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
