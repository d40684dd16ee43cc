//! The processes that are left of a job that was killed, ran out of time, or lost its supervisor.
//!
//! ```text
//!   supervisor: setsid, SALTERN_JOB=JID in its environment ── sh -c … ── whatever it started     one session
//! ```
//!
//! **Invariants.** A session is a job's only if a process in it carries the job's name in its
//! environment: a number that the system gave to another process meanwhile is never killed. What
//! left the session by itself, as a daemon does, is left alone.
//!
//! **It refuses** to guess: a session none of whose processes carries the name (all of them cleared
//! their environment) is no job's, and its processes run on.

use procfs::process::{Stat, all_processes};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};
use saltern_wire::JobId;
use std::io;

/// The variable that carries a job's name through everything that its supervisor starts.
pub const JOB_VARIABLE: &str = "SALTERN_JOB";

/// Kills whatever of `jid` still lives in the session that `supervisor` led, and tells how many
/// processes that were. Call it again until it says 0: what is being forked while it looks is found
/// the next time.
pub fn end(jid: JobId, supervisor: u32) -> io::Result<usize> {
    let members = members(i64::from(supervisor))?;
    let name = format!("{JOB_VARIABLE}={jid}");
    if !members.iter().any(|pid| carries(*pid, &name)) {
        return Ok(0);
    }

    for pid in &members {
        // It may have ended since it was listed.
        let _ = kill_process(*pid, Signal::KILL);
    }
    Ok(members.len())
}

/// Kills the other processes of this process's session whose [`JOB_VARIABLE`] is `mark`, and says
/// for the operator what runs on.
pub fn end_own(mark: &str) -> String {
    let processes = match processes() {
        Ok(processes) => processes,
        Err(error) => {
            return format!(
                "Its process group was ended; other processes of it cannot be listed: {error}."
            );
        }
    };

    let own = getpid();
    let name = format!("{JOB_VARIABLE}={mark}");
    let mut daemons = Vec::new();

    // A supervisor leads a session that is its job's alone, whatever became of the mark in there.
    let jobs_session = carries(own, &name).then(|| i64::from(own.as_raw_nonzero().get()));
    let is_jobs = |(pid, session): &&(Pid, i64)| {
        *pid != own && (Some(*session) == jobs_session || carries(*pid, &name))
    };
    for (pid, session) in processes.iter().filter(is_jobs) {
        if !processes.contains(&(own, *session))
            || kill_process(*pid, Signal::KILL) == Err(Errno::PERM)
        {
            let program = std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()))
                .unwrap_or_default();
            daemons.push(format!("{} (pid {})", program.trim(), pid.as_raw_nonzero()));
        }
    }

    if daemons.is_empty() {
        return "Its processes were ended; none was found to run on.".into();
    }

    format!(
        "Its processes were ended, except these, which had detached and run on: {}.",
        daemons.join(", ")
    )
}

/// The living processes of a session.
fn members(session: i64) -> io::Result<Vec<Pid>> {
    Ok(processes()?.into_iter().filter(|(_, of)| *of == session).map(|(pid, _)| pid).collect())
}

/// Returns all living processes, each with its session.
fn processes() -> io::Result<Vec<(Pid, i64)>> {
    let mut processes = Vec::new();
    for process in all_processes().map_err(io::Error::other)? {
        // The process may have ended since it was listed.
        let Ok(stat) = process.and_then(|process| process.stat()) else { continue };
        processes.extend(Pid::from_raw(stat.pid).zip(session_of_living(&stat)));
    }
    Ok(processes)
}

/// Returns the session of a process, or `None` if the process only waits to be reaped.
fn session_of_living(stat: &Stat) -> Option<i64> {
    let is_dead = matches!(stat.state, 'Z' | 'X');
    (!is_dead).then_some(i64::from(stat.session))
}

fn carries(pid: Pid, name: &str) -> bool {
    let environment =
        std::fs::read(format!("/proc/{}/environ", pid.as_raw_nonzero())).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|variable| variable == name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use procfs::FromRead;
    use saltern_wire::LogicalTime;

    #[test]
    fn a_name_with_brackets_does_not_hide_a_session() {
        let session = |first_fields: &str| {
            let line = format!("{first_fields}{}", " 0".repeat(44));
            session_of_living(&Stat::from_read(line.as_bytes()).ok()?)
        };

        assert_eq!(session("12 (sh) S 1 12 7 0 -1"), Some(7));
        assert_eq!(session("12 (a) Z 9 9 9) R 1 12 7 0 -1"), Some(7));
        assert_eq!(session("12 (sh) Z 1 12 7 0 -1"), None, "it is dead already");
        assert_eq!(session("12 (sh"), None);
    }

    #[test]
    fn a_session_of_another_program_is_left_alone() {
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);

        // A session of its own: the one that this test runs in may have begun outside of what /proc
        // shows here.
        let mut stranger = std::process::Command::new("setsid")
            .args(["sleep", "60"])
            .spawn()
            .expect("setsid and sleep");
        let session = stranger.id();
        let leads = || members(i64::from(session)).expect("read").len() == 1;
        let mut looks = 0;
        while !leads() && looks < 500 {
            std::thread::sleep(std::time::Duration::from_millis(10));
            looks += 1;
        }

        let ended = end(jid, session).expect("looked");
        let lives = stranger.try_wait().expect("ours").is_none();
        stranger.kill().expect("ours");
        stranger.wait().expect("ours");
        assert!(looks < 500, "it leads a session");
        assert_eq!((ended, lives), (0, true));
    }
}
