//! Runs one function or shell command on many hosts, a limited number at a time.
//!
//! Every selected host gets exactly one result, even if a signal ends the command. Nothing is ever
//! tried a second time, because the first attempt may have run.

use super::hosts::{HostOptions, Selection};
use super::regular_minions;
use super::trees::CallOptions;
use crate::cli::{CliError, EXIT_MISSING, Session};
use crate::output::Screen;
use crate::termination::termination_signal;
use saltern_client::Client;
use saltern_ssh::call::{self, HostResult, NeighbourSettings, Neighbours, RosterCall, Trees};
use saltern_ssh::login::{self, LoginError, PrepareError, Programs, RawOutput};
use saltern_ssh::roster::Host;
use saltern_wire::function::{Invocation, WordRule, check_name};
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::text::plural;
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

/// The exit code with which `ssh` reports an error of its own.
const EXIT_SSH_FAILED: i32 = 255;

/// The work that a command line asks for.
pub(crate) enum Action {
    /// A call of an execution function.
    Call(Invocation),
    /// A call of `mine.get` or `publish.*`, which this process performs itself.
    OfRoster(Box<RosterCall>),
    /// A command for the login shell, which needs no minion.
    Raw(String),
}

/// An action with everything that its hosts share.
enum Work {
    Call(Invocation, Box<Neighbours>),
    /// A call of `mine.get` or `publish.*`. It runs once, and all selected hosts share the result.
    OfRoster(Box<RosterCall>, Box<Neighbours>, OnceCell<Outcome>),
    Raw(String),
}

/// The result of one host.
pub(crate) enum Reply {
    /// The action has run to its end, with or without success.
    Returned(Outcome),
    /// Nothing has run, for the given reason.
    NotStarted(String),
    /// The action may have run, and may still be running.
    Unknown(String),
}

/// The results of all hosts.
pub(crate) struct Replies {
    /// The result of each selected host.
    pub(crate) by_host: BTreeMap<MinionId, Reply>,
    /// The exit code for the signal that ended the command early, if there was one.
    pub(super) interruption: Option<u8>,
    /// The hosts that were called for the mine or for `publish.*`, and that `--wipe` has missed.
    not_wiped: Vec<MinionId>,
}

impl Action {
    /// Parses the words that follow the target. With `is_raw`, they are joined to a shell command.
    ///
    /// Fails if the function's name or its arguments are malformed, or if a shell command is
    /// combined with `--sudo`.
    pub(crate) fn parse(
        rule: WordRule,
        first: &str,
        rest: &[String],
        is_raw: bool,
        options: &HostOptions,
    ) -> Result<Self, CliError> {
        if !is_raw {
            return Self::call(rule, first, rest);
        }
        if options.sudo {
            let message = "--sudo does not apply to --raw; begin the command with sudo";
            return Err(CliError::Usage(message.into()));
        }

        let words: Vec<&str> = [first].into_iter().chain(rest.iter().map(String::as_str)).collect();
        Ok(Self::Raw(words.join(" ")))
    }

    /// Returns the call of `function` with the command-line arguments `words`. Fails if either is
    /// malformed.
    pub(super) fn call(rule: WordRule, function: &str, words: &[String]) -> Result<Self, CliError> {
        check_name(function).map_err(|error| CliError::Usage(error.to_string()))?;
        let invocation = Invocation::read_words(rule, function, words);
        invocation.map(Self::Call).map_err(|error| CliError::Usage(error.to_string()))
    }

    /// Returns the name of the function. For a shell command, it is the name that Salt records.
    pub(crate) fn function(&self) -> &str {
        match self {
            Self::Call(invocation) => &invocation.function,
            Self::OfRoster(call) => &call.function,
            Self::Raw(_) => "ssh._raw",
        }
    }

    /// Makes this process perform the action with the operator's permissions, if it is a call of
    /// `mine.get` or `publish.*`. Without this step, each host makes the call with its own
    /// permissions.
    ///
    /// With `regular_minions=True`, immediately queries the cluster through `connect`, and prints
    /// warnings to `messages`. Returns an exit code if a signal interrupts that query, and
    /// otherwise `None`.
    ///
    /// Fails if an argument of such a call is invalid, or if `connect` or a request fails.
    pub(crate) async fn act_as_operator(
        &mut self,
        connect: impl FnOnce() -> Result<Client, CliError>,
        messages: Screen,
    ) -> Result<Option<u8>, CliError> {
        let Self::Call(invocation) = &*self else { return Ok(None) };
        let parsed = RosterCall::parse(invocation)
            .map_err(|error| CliError::Usage(format!("{}: {error}", invocation.function)))?;
        let Some(mut call) = parsed else { return Ok(None) };

        let mut interruption = None;
        if call.audience.regular_minions {
            let mut session = Session::new(connect()?, messages);
            interruption = regular_minions::ask(&mut call, &mut session).await?;
        }
        *self = Self::OfRoster(Box::new(call));
        Ok(interruption)
    }

    /// Runs the action on the selected hosts, and passes each result to `show` as it arrives.
    ///
    /// Fails before any login if the trees or the programs cannot be used, and afterwards only if
    /// `show` fails. The hosts that have not begun by then are left alone.
    pub(crate) async fn run(
        self,
        mut selection: Selection,
        options: &CallOptions,
        mut show: impl FnMut(&MinionId, &Reply) -> std::io::Result<()>,
    ) -> Result<Replies, CliError> {
        let programs = Programs::beside_current();
        let programs = programs.map_err(|error| CliError::Usage(error.to_string()))?;
        let forces_pre_flight = options.forces_pre_flight(&selection)?;
        let work = Arc::new(match self {
            Self::Call(invocation) => {
                Work::Call(invocation, take_neighbours(&mut selection, options, &programs)?)
            }
            Self::OfRoster(call) => {
                let neighbours = take_neighbours(&mut selection, options, &programs)?;
                Work::OfRoster(call, neighbours, OnceCell::new())
            }
            Self::Raw(command) => Work::Raw(command),
        });

        let mut signal = termination_signal();
        let mut waiting = selection.hosts.into_iter();
        let mut running = BTreeSet::new();
        let mut tasks = JoinSet::new();
        let mut by_host = BTreeMap::new();
        for (id, reason) in selection.refused {
            let reply = Reply::NotStarted(reason);
            show(&id, &reply)?;
            by_host.insert(id, reply);
        }

        let mut interruption = loop {
            for host in waiting.by_ref().take(selection.max_procs - running.len()) {
                running.insert(host.id.clone());
                tasks.spawn(Arc::clone(&work).run(host, programs.clone(), forces_pre_flight));
            }

            // Ctrl-C also ends each `ssh`, which must not make the next hosts start.
            let finished = tokio::select! {
                biased;
                code = &mut signal => break Some(code),
                finished = tasks.join_next() => finished,
            };
            let (id, reply) = match finished {
                Some(Ok(result)) => result,
                Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                None => break None,
            };

            running.remove(&id);
            show(&id, &reply)?;
            by_host.insert(id, reply);
        };

        // After a signal, end the logins and account for the remaining hosts.
        tasks.shutdown().await;
        let unknown = "the command was interrupted; the call may still be running on the host";
        let skipped = "the command was interrupted before the login";
        let running = running.into_iter().map(|id| (id, Reply::Unknown(unknown.into())));
        let waiting = waiting.map(|host| (host.id, Reply::NotStarted(skipped.into())));
        for (id, reply) in running.chain(waiting) {
            show(&id, &reply)?;
            by_host.insert(id, reply);
        }

        let mut not_wiped = Vec::new();
        if let Work::Call(_, neighbours) | Work::OfRoster(_, neighbours, _) = &*work {
            if interruption.is_none() {
                interruption = tokio::select! {
                    biased;
                    code = &mut signal => Some(code),
                    () = neighbours.wipe() => None,
                };
            }
            not_wiped.extend(neighbours.hosts_to_wipe().into_iter().map(|host| host.id));
        }
        Ok(Replies { by_host, interruption, not_wiped })
    }
}

impl Work {
    /// Does the work for `host`. The host's log goes to standard error.
    async fn run(
        self: Arc<Self>,
        host: Host,
        programs: Programs,
        forces_pre_flight: bool,
    ) -> (MinionId, Reply) {
        let prepared = match &*self {
            Self::Call(_, neighbours) => neighbours.prepare(&host, forces_pre_flight).await,
            Self::OfRoster(..) => Ok(()),
            Self::Raw(_) => login::prepare(&host, &programs, forces_pre_flight).await,
        };
        if let Err(error) = prepared {
            let reply = match error {
                PrepareError::Failed { output, .. } => raw_reply(Ok(output)),
                PrepareError::Login(_) | PrepareError::Unreadable { .. } => {
                    Reply::NotStarted(format!("cannot prepare the host: {error}"))
                }
            };
            return (host.id, reply);
        }

        let reply = match &*self {
            Self::Call(invocation, neighbours) => {
                match call::run(&host, neighbours, invocation).await {
                    HostResult::Returned(outcome) => Reply::Returned(outcome),
                    HostResult::LoginFailed(error) => Reply::NotStarted(error.to_string()),
                    HostResult::NotStarted(reason) => Reply::NotStarted(reason),
                    HostResult::Unknown(reason) => Reply::Unknown(reason),
                }
            }
            Self::OfRoster(call, neighbours, result) => {
                Reply::Returned(result.get_or_init(|| call.run(neighbours)).await.clone())
            }
            Self::Raw(command) => raw_reply(login::raw(&host, &programs, command).await),
        };
        (host.id, reply)
    }
}

/// Builds the state that the calls of one command share, and moves the roster from `selection` into
/// it.
///
/// Fails if the settings of the trees cannot be used.
fn take_neighbours(
    selection: &mut Selection,
    options: &CallOptions,
    programs: &Programs,
) -> Result<Box<Neighbours>, CliError> {
    let trees = Trees::new(options.tree_settings(selection)?, programs);
    let settings = NeighbourSettings {
        wipe: options.wipes(selection)?,
        roster: std::mem::take(&mut selection.roster),
        defaults: selection.defaults.clone(),
        peer: selection.settings.get("peer").clone(),
        mine_functions: selection.settings.get("mine_functions").clone(),
        max_procs: selection.max_procs,
    };
    Ok(Box::new(Neighbours::new(settings, programs.clone(), trees)))
}

/// Returns the `result` of a shell command, with its output under the keys that Salt uses.
fn raw_reply(result: Result<RawOutput, LoginError>) -> Reply {
    match result {
        Ok(output) if output.exit_code == EXIT_SSH_FAILED => Reply::Unknown(format!(
            "ssh exited with {EXIT_SSH_FAILED}, so either the link broke or the command chose that \
             code; its last error was {:?}",
            output.stderr.lines().last().unwrap_or_default()
        )),
        Ok(output) => Reply::Returned(Outcome {
            kind: OutcomeKind::Finished,
            success: output.exit_code == 0,
            retcode: output.exit_code,
            value: json!({
                "retcode": output.exit_code,
                "stderr": output.stderr,
                "stdout": output.stdout,
            }),
            duration_ms: 0,
        }),
        Err(error @ LoginError::TooMuchOutput) => Reply::Unknown(error.to_string()),
        Err(error) => Reply::NotStarted(error.to_string()),
    }
}

impl Reply {
    /// Returns whether the action has run and has succeeded.
    pub(crate) fn is_success(&self) -> bool {
        matches!(self, Self::Returned(outcome) if outcome.success)
    }

    /// Returns the value that the host returned, or else a line that says why there is none.
    pub(crate) fn value(&self) -> Cow<'_, Value> {
        match self {
            Self::Returned(outcome) => Cow::Borrowed(&outcome.value),
            Self::NotStarted(reason) => Cow::Owned(reason.as_str().into()),
            Self::Unknown(reason) => Cow::Owned(format!("The result is unknown: {reason}").into()),
        }
    }
}

impl Replies {
    /// Names the hosts without a success on standard error, and returns the exit code: that of a
    /// signal, or 1 if a host has failed or was not reached or wiped, or 3 if a result is unknown,
    /// or 0.
    ///
    /// Fails if standard error cannot be written.
    pub(crate) fn conclude(&self, screen: &mut Screen) -> Result<u8, CliError> {
        let mut failed = Vec::new();
        let mut unknown = Vec::new();
        for (id, reply) in &self.by_host {
            match reply {
                Reply::Returned(outcome) if outcome.success => {}
                Reply::Returned(_) | Reply::NotStarted(_) => failed.push(id.as_str()),
                Reply::Unknown(_) => unknown.push(id.as_str()),
            }
        }

        let all = plural(self.by_host.len(), "host");
        if !failed.is_empty() {
            screen.error(&format!("{} of {all} failed: {}", failed.len(), failed.join(", ")))?;
        }
        if !unknown.is_empty() {
            screen.error(&format!(
                "the result of {} of {all} is unknown: {}; check before you run the command again",
                unknown.len(),
                unknown.join(", ")
            ))?;
        }

        if !self.not_wiped.is_empty() {
            let ids: Vec<&str> = self.not_wiped.iter().map(MinionId::as_str).collect();
            screen.error(&format!(
                "files may be left on {}; run test.true with --wipe there",
                ids.join(", ")
            ))?;
        }

        let code = match (failed.is_empty() && self.not_wiped.is_empty(), unknown.is_empty()) {
            (false, _) => 1,
            (true, false) => EXIT_MISSING,
            (true, true) => 0,
        };
        Ok(self.interruption.unwrap_or(code))
    }
}
