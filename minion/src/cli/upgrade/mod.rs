//! Replaces the agent's program with one that the masters have distributed, or keeps the old one if
//! the new one does not work (ADR 92).
//!
//! ```text
//!   old agent ── stops ─▶ watches the trial ─┬─ passed ─▶ exec ─▶ new agent, becomes current
//!                           │                └─ failed ─▶ old agent again
//!                           └─▶ child: new agent connects, keeps running, stops
//! ```
//!
//! The old program stays in control until the new one has proved itself, and the process keeps its
//! id throughout. The service manager sees neither an exit nor a restart. Its restart policy and
//! its start limit therefore play no part, and a host does not need one at all.
//!
//! The new agent makes itself the current program only when it runs in the old agent's place. Until
//! then, every start runs the old program, which reports the upgrade as failed. This covers a kill,
//! a reboot and a power cut.
//!
//! `saltern_states::upgrade` describes the files that these processes share.

mod trial;

pub(super) use trial::Ending;

use crate::agent::{AgentHandle, Status};
use crate::config::Config;
use crate::dir::check_private;
use crate::modules::job_processes;
use futures::FutureExt;
use rustix::process::{Pid, Signal, WaitOptions};
use saltern_states::masters::{Relay, Request, Response};
use saltern_states::undo::unconfirmed_run;
use saltern_states::upgrade::{Attempt, OWN_PROGRAM, Phase, Programs, UpgradeRequest};
use saltern_system::signals::exec_unless_stopping;
use saltern_system::stdio::print_warning;
use saltern_wire::Value;
use saltern_wire::session::KeyStatus;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The time between two checks whether the job processes of the previous program have exited.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// The part that this process plays in upgrades.
pub(super) struct Upgrades {
    programs: Programs,
    /// The unfinished upgrade in which this process is the new agent, until it has done its part.
    own_attempt: Option<Attempt>,
    /// Whether this process is the child that an old agent is trying.
    is_on_trial: bool,
    /// The children that this process has inherited from its previous program, and not yet reaped.
    inherited: Vec<Pid>,
    /// The channel through which a job's request makes the agent stop for a trial.
    begin: mpsc::Sender<Attempt>,
    begun: mpsc::Receiver<Attempt>,
}

/// The error of a new agent whose old agent has died before the trial began.
#[derive(Debug, thiserror::Error)]
#[error("the upgrade that has started this program was interrupted; start the minion again")]
pub(super) struct Orphaned;

impl Upgrades {
    /// Finds out whether this process is the new agent of an upgrade, and adjusts `config` if it is
    /// on trial. Records any other unfinished upgrade as failed. The caller must hold the lock of
    /// the data directory, and must not have started a job yet.
    ///
    /// Fails if this process was started for a trial that nothing watches any more.
    pub(super) fn open(config: &mut Config) -> Result<Self, Orphaned> {
        let programs = Programs::at(&config.data_dir);
        let running = programs.running();
        if running.is_none() {
            forget_replacement(&programs);
        }

        let (begin, begun) = mpsc::channel(1);
        let mut upgrades = Self {
            programs,
            own_attempt: None,
            is_on_trial: false,
            inherited: Vec::new(),
            begin,
            begun,
        };

        // This process may have started a guard before its program was replaced.
        if unconfirmed_run(&config.data_dir).is_some() {
            upgrades.inherited = job_processes::own_children().unwrap_or_default();
        }

        // A damaged record is no reason to stay offline, and the next upgrade replaces it.
        let attempt = upgrades.programs.attempt().ok().flatten();
        let Some(attempt) = attempt.filter(|attempt| !attempt.phase.is_final()) else {
            return Ok(upgrades);
        };

        let is_new_program = running.as_ref() == Some(&attempt.trial.program.sha256);
        if is_new_program && attempt.phase == Phase::Switching {
            upgrades.inherited = job_processes::own_children().unwrap_or_default();
            upgrades.own_attempt = Some(attempt);
        } else if is_new_program && die_with_parent(attempt.agent_pid) {
            config.startup.is_repeated = true;
            upgrades.is_on_trial = true;
            upgrades.own_attempt = Some(attempt);
        } else {
            let reason = "the minion or its host was restarted during the upgrade; run it again";
            record(&upgrades.programs, &attempt, Phase::Failed(reason.into()));
            if is_new_program {
                return Err(Orphaned);
            }
            prune(&upgrades.programs);
        }

        Ok(upgrades)
    }

    /// Returns a relay that handles the requests of `agent.upgrade`, and passes all others to
    /// `agent`.
    pub(super) fn relay(&self, agent: Relay) -> Relay {
        let programs = self.programs.clone();
        let begin = self.begin.clone();
        let is_on_trial = self.is_on_trial;

        Arc::new(move |request| {
            let Request::Upgrade(request) = request else { return agent(request) };
            let result = if is_on_trial {
                Err("another upgrade of this minion is in progress".into())
            } else {
                handle_request(request, &programs, &begin)
            };
            std::future::ready(Some(Response::Agent(result.map(|()| Value::Bool(true))))).boxed()
        })
    }

    /// Does this process's part in an unfinished upgrade, and then waits until a job begins another
    /// one. The caller must then stop `agent`, and pass the result to [`Self::try_program`].
    pub(super) async fn next(&mut self, agent: &AgentHandle) -> Attempt {
        if let Some(attempt) = self.own_attempt.take() {
            self.report_progress(&attempt, agent).await;
        }

        tokio::select! {
            Some(attempt) = self.begun.recv() => attempt,
            never = reap(&mut self.inherited) => match never {},
        }
    }

    /// Records that this new agent has connected, if it is on trial. Otherwise makes its program
    /// the current one.
    async fn report_progress(&self, attempt: &Attempt, agent: &AgentHandle) {
        if self.is_on_trial {
            if agent.wait_for(is_connected).await.is_some() {
                record(&self.programs, attempt, Phase::Connected);
            }
            return;
        }

        agent.ping_loop().await;
        let phase = match self.programs.set_current(Some(&attempt.trial.program)) {
            Ok(()) => Phase::Succeeded,
            Err(error) => Phase::Failed(format!(
                "the new program runs, but only until the next restart, because the change cannot \
                 be saved: {error}"
            )),
        };
        record(&self.programs, attempt, phase);
    }
}

/// Replaces this process with the current uploaded program of `data_dir`, if this is the installed
/// program and an upgrade has replaced it. Otherwise returns.
pub(super) fn hand_over(data_dir: &Path) {
    let programs = Programs::at(data_dir);
    if programs.running().is_some() {
        return;
    }
    let Some(program) = programs.replacement_for(Path::new(OWN_PROGRAM)) else { return };

    // The owner of a parent could swap the data directory now. The caller reports this problem.
    if check_private(data_dir).is_err() {
        return;
    }

    let error = with_own_arguments(&program).exec();
    print_warning(format_args!(
        "saltern-minion: cannot start {}: {error}; using the installed program instead",
        program.display()
    ));
}

/// Replaces this process with a new start of its program. Returns only if that fails.
pub(super) fn start_again() -> std::io::Error {
    // The kernel names a process after the path that it has executed.
    let program = std::fs::read_link(OWN_PROGRAM).ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| OWN_PROGRAM.into());
    exec_unless_stopping(&mut with_own_arguments(&program))
}

/// Returns a command that runs `program` with the command line of this process. That includes the
/// first word, by which `salt-call` is recognized.
fn with_own_arguments(program: &Path) -> Command {
    let mut words = std::env::args_os();
    let mut command = Command::new(program);
    if let Some(name) = words.next() {
        command.arg0(name);
    }
    command.args(words);
    command
}

/// Handles a request of the job. A trial is on disk before the agent learns of it through `begin`.
fn handle_request(
    request: UpgradeRequest,
    programs: &Programs,
    begin: &mpsc::Sender<Attempt>,
) -> Result<(), String> {
    let slot = begin.try_reserve().map_err(|_| "another upgrade of this minion is in progress")?;
    let UpgradeRequest::Begin(trial) = request else { return Ok(()) };

    let attempt = Attempt { trial: *trial, agent_pid: std::process::id(), phase: Phase::Trial };
    programs.set_attempt(&attempt).map_err(|error| error.to_string())?;
    slot.send(attempt);
    Ok(())
}

/// Stores and logs the new `phase` of `attempt`. Returns whether it was stored.
fn record(programs: &Programs, attempt: &Attempt, phase: Phase) -> bool {
    let sha256 = &attempt.trial.program.sha256;
    match &phase {
        Phase::Failed(reason) => tracing::error!(sha256, "the upgrade has failed: {reason}"),
        Phase::Succeeded => tracing::info!(sha256, "the upgrade has succeeded"),
        Phase::Trial | Phase::Connected | Phase::Switching => {}
    }

    let stored = programs.set_attempt(&Attempt { phase, ..attempt.clone() });
    if let Err(error) = &stored {
        tracing::error!(%error, "cannot record the progress of an upgrade; check the free space of \
                                 the data directory");
    }
    stored.is_ok()
}

/// Discards the uploaded program that should have replaced this installed one, if there is any.
fn forget_replacement(programs: &Programs) {
    if matches!(programs.current(), Ok(None)) {
        return;
    }

    tracing::warn!(
        "discarding the uploaded program, because the installed program has changed or the \
         uploaded one cannot be used; run `saltern minion upgrade` again if you still want it"
    );
    if programs.set_current(None).is_ok() {
        prune(programs);
    }
}

/// Deletes the unused programs, unless a job holds their lock and will do that itself.
fn prune(programs: &Programs) {
    if let Err(error) = programs.lock().and_then(|lock| lock.prune()) {
        tracing::debug!(%error, "cannot delete the unused programs");
    }
}

/// Has the kernel kill this process when its parent dies. Returns whether that parent is the
/// process `agent_pid`.
///
/// A child that outlived the old agent would hold the lock of the data directory, and so keep the
/// service manager from starting the minion again.
fn die_with_parent(agent_pid: u32) -> bool {
    // This fails only for an invalid signal.
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    std::os::unix::process::parent_id() == agent_pid
}

/// Returns whether the agent has a session with a master that accepts its key.
fn is_connected(status: &Status) -> bool {
    status.attached.is_some() && matches!(status.key_status, Some(KeyStatus::Accepted { .. }))
}

/// Collects the exit status of each of `children`, which would otherwise remain as zombies.
async fn reap(children: &mut Vec<Pid>) -> ! {
    while !children.is_empty() {
        tokio::time::sleep(REAP_INTERVAL).await;
        children.retain(|child| {
            matches!(rustix::process::waitpid(Some(*child), WaitOptions::NOHANG), Ok(None))
        });
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_states::upgrade::{InstalledProgram, Replacement, Trial};
    use saltern_wire::{JobId, LogicalTime};

    fn trial(dir: &Path) -> Box<Trial> {
        let path = dir.join("installed");
        std::fs::write(&path, "old").unwrap();
        let installed = InstalledProgram::read(&path).unwrap();
        Box::new(Trial {
            jid: JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1),
            program: Replacement { sha256: "ab".repeat(32), installed },
            timeout_seconds: 45,
        })
    }

    #[test]
    fn the_agent_stops_only_for_a_trial_that_is_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let programs = Programs::at(dir.path());
        let (begin, mut begun) = mpsc::channel(1);
        let request = || UpgradeRequest::Begin(trial(dir.path()));

        // The directory of the records does not exist yet.
        assert!(handle_request(request(), &programs, &begin).is_err());
        assert!(begun.try_recv().is_err());

        let _lock = programs.lock().unwrap();
        handle_request(request(), &programs, &begin).unwrap();
        assert!(handle_request(UpgradeRequest::Check, &programs, &begin).is_err());
        assert_eq!(programs.attempt().unwrap(), Some(begun.try_recv().unwrap()));
    }
}
