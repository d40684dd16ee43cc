//! Runs one simulation in a child process, so that a double panic, which aborts the process, ends
//! only that run.
//!
//! ```text
//!   saltern-sim run --count 25 ── one process per seed ──▶ saltern-sim run --seed N --outcome
//!   saltern-sim planted        ── one process per run  ──▶   prints one line of JSON, or aborts
//! ```
//!
//! An abort counts as a violation. A process that was killed from outside does not, because the
//! simulation did not cause that.

use crate::parallel::SimOutcome;
use crate::volume::Volume;
use crate::world::Options;
use serde::{Deserialize, Serialize};
use std::io::{Error, Result};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// The signal that ends a process which panics while it is already panicking.
const SIGABRT: i32 = 6;

/// The summary of a run as the child process prints it. It omits the options, which the parent
/// already has.
#[derive(Debug, Serialize, Deserialize)]
struct Summary {
    broken: Vec<String>,
    is_empty: bool,
    operations: usize,
    digest: [u8; 32],
    simulated: Duration,
    #[serde(default)]
    volume: Volume,
}

/// Serializes a run's summary as the line of JSON that [`run_in_child_process`] reads from its
/// child.
pub fn to_json_line(outcome: &SimOutcome) -> String {
    let SimOutcome {
        options: _,
        violations: broken,
        is_vacuous: is_empty,
        operations,
        digest,
        simulated,
        volume,
    } = outcome.clone();
    serde_json::json!(Summary { broken, is_empty, operations, digest, simulated, volume })
        .to_string()
}

/// Runs one simulation in a child process of `program`, the simulation's executable, and returns
/// its summary. An abort of the child is reported as a violation.
///
/// Fails if the child cannot be started, or if it exits without a summary for any reason but an
/// abort.
pub fn run_in_child_process(program: &Path, options: Options) -> Result<SimOutcome> {
    // The options display as the command line that replays the run.
    let replay = options.to_string();
    let mut command = Command::new(program);
    command.args(replay.split(' ').skip(1)).arg("--outcome").stdin(Stdio::null());
    parse_child_output(options, &command.output()?)
}

/// Builds a run's summary from the output of its child process, and forwards the child's standard
/// error. Fails if the child neither printed a summary nor aborted.
fn parse_child_output(options: Options, output: &Output) -> Result<SimOutcome> {
    let stderr = String::from_utf8_lossy(&output.stderr);
    eprint!("{stderr}");
    if let Ok(summary) = serde_json::from_slice(&output.stdout) {
        let Summary { broken, is_empty, operations, digest, simulated, volume } = summary;
        return Ok(SimOutcome {
            options,
            violations: broken,
            is_vacuous: is_empty,
            operations,
            digest,
            simulated,
            volume,
        });
    }

    // An abort is a finding of the run: the simulated code panicked. Any other exit without a
    // summary is a failure of the test harness.
    if output.status.signal() != Some(SIGABRT) {
        return Err(Error::other(format!(
            "{options}: it ended without an outcome: {}",
            output.status
        )));
    }

    let broken = vec![format!("the process aborted: {}", first_panic(&stderr))];
    Ok(SimOutcome {
        options,
        violations: broken,
        is_vacuous: false,
        operations: 0,
        digest: [0; 32],
        simulated: Duration::ZERO,
        volume: Volume::default(),
    })
}

/// Extracts the first panic's message and location from a process's standard error, as one line.
fn first_panic(stderr: &str) -> String {
    let mut lines = stderr.lines().skip_while(|line| !line.contains("panicked at"));
    let location = lines
        .next()
        .and_then(|line| line.split_once("panicked at"))
        .map(|(_, location)| location.trim());
    let message = lines.next().unwrap_or_default();
    location.map_or("it said nothing".into(), |location| {
        format!("panic: {message}, at {}", location.trim_end_matches(':'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Nemesis;

    /// Runs a shell script as if it were a simulation's child process, and parses its output.
    fn outcome_of_script(script: &str) -> Result<SimOutcome> {
        let output = Command::new("sh").args(["-c", script]).output().expect("it starts");
        parse_child_output(Options::new(Nemesis::Classic, 9), &output)
    }

    #[test]
    fn an_outcome_survives_the_trip_through_a_child_process() {
        let options = Options::new(Nemesis::Classic, 9);
        let violations = vec!["it's broken".into()];
        let digest = [7; 32];
        let simulated = Duration::from_millis(1_234);
        let volume = Volume { reactions: 3, ..Volume::default() };
        let original = SimOutcome {
            options,
            violations,
            is_vacuous: false,
            operations: 5,
            digest,
            simulated,
            volume,
        };
        let received =
            outcome_of_script(&format!("cat <<'END'\n{}\nEND\nexit 1", to_json_line(&original)))
                .expect("an outcome");
        assert_eq!(received, original);
    }

    #[test]
    fn an_abort_is_a_violation_and_any_other_exit_is_an_error() {
        let panics = "echo \"thread 'x' panicked at a/b.rs:7:9:\" >&2; echo 'no such vote' >&2; \
                      kill -ABRT $$";
        let aborted = outcome_of_script(panics).expect("an outcome");
        assert_eq!(aborted.violations, ["the process aborted: panic: no such vote, at a/b.rs:7:9"]);
        for other in ["kill -KILL $$", "exit 0", "exit 2", "echo nonsense"] {
            assert!(outcome_of_script(other).is_err(), "{other}");
        }
    }
}
