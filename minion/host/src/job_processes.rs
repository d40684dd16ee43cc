//! Finds and kills the processes that remain after a job was killed, timed out or lost its
//! supervisor.
//!
//! A job's supervisor process calls `setsid` and has `SALTERN_JOB=JID` in its environment. Its
//! descendants inherit both the Unix session and the variable:
//!
//! ```text
//!   supervisor ── sh -c … ── programs started by the command      (one session)
//! ```
//!
//! **Invariants.** A session belongs to a job only if one of its processes has the job's ID in its
//! environment. A process is therefore never killed just because the kernel reused a PID. Processes
//! that left the session, as daemons do, are not killed.
//!
//! This module does not guess. If all processes of a session have cleared their environment, the
//! session is not attributed to any job, and its processes keep running.

use procfs::process::{Stat, all_processes};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};
use saltern_wire::JobId;
use std::io;

/// The environment variable that holds the job's ID in every process that a job starts.
pub const JOB_VARIABLE: &str = "SALTERN_JOB";

/// Kills the remaining processes of job `jid`, and returns how many there were. `supervisor` is the
/// PID of the process that ran the job, which is also the ID of the job's Unix session.
///
/// Call this repeatedly until it returns 0, because a process that is forked during the scan is
/// only found by the next call.
///
/// Fails if the processes cannot be listed.
pub fn kill_job_processes(jid: JobId, supervisor: u32) -> io::Result<usize> {
    let members = job_members(jid, supervisor)?;
    for pid in &members {
        // The process may have exited since it was listed.
        let _ = kill_process(*pid, Signal::KILL);
    }
    Ok(members.len())
}

/// Kills the other processes of a job from within the job's own Unix session. `mark` is the value
/// of [`JOB_VARIABLE`] in the environment of the job's processes.
///
/// Returns a message for the operator that lists the job's surviving processes: those that left the
/// session, and those that this process has no permission to kill.
pub fn kill_in_own_session(mark: &str) -> String {
    let processes = match processes() {
        Ok(processes) => processes,
        Err(error) => {
            return format!(
                "Its process group was killed, but other processes may still be running and \
                 cannot be listed: {error}."
            );
        }
    };

    let own_pid = getpid();
    let env_entry = format!("{JOB_VARIABLE}={mark}");
    let mut survivors = Vec::new();

    // If this process is the job's supervisor, its whole session belongs to the job. That includes
    // processes that have removed the mark from their environment.
    let job_session =
        has_env_entry(own_pid, &env_entry).then(|| i64::from(own_pid.as_raw_nonzero().get()));
    let belongs_to_job = |(pid, session): &&(Pid, i64)| {
        *pid != own_pid && (Some(*session) == job_session || has_env_entry(*pid, &env_entry))
    };

    // Kill the job's processes in this session, and collect the names of all that survive.
    for (pid, session) in processes.iter().filter(belongs_to_job) {
        // The list holds (pid, session) pairs, so this tests whether the session differs from this
        // process's own.
        let has_detached = !processes.contains(&(own_pid, *session));
        if has_detached || kill_process(*pid, Signal::KILL) == Err(Errno::PERM) {
            let program = std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()))
                .unwrap_or_default();
            survivors.push(format!("{} (pid {})", program.trim(), pid.as_raw_nonzero()));
        }
    }

    if survivors.is_empty() {
        return "Its processes were killed, and none is still running.".into();
    }

    format!(
        "Its processes were killed, except for these, which had detached and are still running: \
         {}.",
        survivors.join(", ")
    )
}

/// Returns whether one of `programs` is among the processes that [`kill_job_processes`] would kill.
pub fn job_runs(jid: JobId, supervisor: u32, programs: &[&str]) -> bool {
    let members = job_members(jid, supervisor).unwrap_or_default();
    members.iter().any(|pid| {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()));
        name.is_ok_and(|name| programs.contains(&name.trim()))
    })
}

/// Returns the children of this process, including those that have exited and are not reaped yet.
///
/// Fails if the processes cannot be listed.
pub fn own_children() -> io::Result<Vec<Pid>> {
    let own_pid = getpid().as_raw_nonzero().get();
    let processes = all_processes().map_err(io::Error::other)?;
    let stats = processes.filter_map(|process| process.and_then(|process| process.stat()).ok());
    let children = stats.filter(|stat| stat.ppid == own_pid);
    Ok(children.filter_map(|stat| Pid::from_raw(stat.pid)).collect())
}

/// Returns the live processes of the Unix session `supervisor`, if that belongs to the job `jid`.
fn job_members(jid: JobId, supervisor: u32) -> io::Result<Vec<Pid>> {
    let members = session_members(i64::from(supervisor))?;
    let env_entry = format!("{JOB_VARIABLE}={jid}");
    let is_of_job = members.iter().any(|pid| has_env_entry(*pid, &env_entry));
    Ok(if is_of_job { members } else { Vec::new() })
}

/// Returns the live processes of a Unix session.
fn session_members(session: i64) -> io::Result<Vec<Pid>> {
    Ok(processes()?.into_iter().filter(|(_, of)| *of == session).map(|(pid, _)| pid).collect())
}

/// Returns all live processes, as (PID, session ID).
fn processes() -> io::Result<Vec<(Pid, i64)>> {
    let mut processes = Vec::new();
    for process in all_processes().map_err(io::Error::other)? {
        // The process may have exited since it was listed.
        let Ok(stat) = process.and_then(|process| process.stat()) else { continue };
        processes.extend(Pid::from_raw(stat.pid).zip(session_if_alive(&stat)));
    }
    Ok(processes)
}

/// Returns the session ID of a process, or `None` if the process is dead and waiting to be reaped.
fn session_if_alive(stat: &Stat) -> Option<i64> {
    let is_dead = matches!(stat.state, 'Z' | 'X');
    (!is_dead).then_some(i64::from(stat.session))
}

/// Returns whether the environment of process `pid` contains `env_entry`, given as `NAME=value`.
fn has_env_entry(pid: Pid, env_entry: &str) -> bool {
    let environment =
        std::fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|variable| variable == env_entry.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use procfs::FromRead;
    use saltern_wait::Wait;
    use saltern_wire::LogicalTime;

    #[test]
    fn the_session_is_parsed_even_if_the_program_name_has_parentheses() {
        let session = |first_fields: &str| {
            let line = format!("{first_fields}{}", " 0".repeat(44));
            session_if_alive(&Stat::from_read(line.as_bytes()).ok()?)
        };

        assert_eq!(session("12 (sh) S 1 12 7 0 -1"), Some(7));
        assert_eq!(session("12 (a) Z 9 9 9) R 1 12 7 0 -1"), Some(7));
        assert_eq!(session("12 (sh) Z 1 12 7 0 -1"), None, "it is dead already");
        assert_eq!(session("12 (sh"), None);
    }

    #[test]
    fn a_session_of_another_program_is_left_alone() {
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);

        // Start an unrelated process in a new session, and wait until that session exists. The
        // test's own session cannot be used, because it may have started outside this PID
        // namespace.
        let mut unrelated = std::process::Command::new("setsid")
            .args(["sleep", "60"])
            .spawn()
            .expect("setsid and sleep");
        let session = unrelated.id();
        let leads_session = || session_members(i64::from(session)).expect("read").len() == 1;
        let wait =
            Wait::new("a session").pauses_max(500).every(std::time::Duration::from_millis(10));
        let waited = wait.blocking_until_ok(|| {
            anyhow::ensure!(leads_session(), "the child has none of its own");
            Ok(())
        });

        let killed_count = kill_job_processes(jid, session).expect("the processes can be listed");
        let is_alive = unrelated.try_wait().expect("our own child").is_none();
        unrelated.kill().expect("our own child");
        unrelated.wait().expect("our own child");
        waited.expect("the child starts its own session");
        assert_eq!((killed_count, is_alive), (0, true));
    }
}
