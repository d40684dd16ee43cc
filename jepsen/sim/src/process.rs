//! One run in a process of its own, so that a double panic, which aborts the process, ends only
//! that run.
//!
//! ```text
//!   saltern-sim run --count 25      ── one process a seed ──▶ saltern-sim run --seed N --outcome
//!   saltern-sim planted             ── one process a run  ──▶   one line of JSON, or an abort, which is a finding
//! ```
//!
//! **It refuses** to count a process that was killed from outside as a finding: only an abort is
//! the run's own doing.

use crate::many::Outcome;
use crate::world::Options;
use serde::{Deserialize, Serialize};
use std::io::{Error, Result};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// What a process ends of that panics while it panics.
const SIGABRT: i32 = 6;

/// An outcome without what was asked for: the other process knows that.
#[derive(Debug, Serialize, Deserialize)]
struct Summary {
    broken: Vec<String>,
    is_empty: bool,
    operations: usize,
    digest: [u8; 32],
    simulated: Duration,
}

/// An outcome as the line that [`outcome`] reads.
pub fn line(outcome: &Outcome) -> String {
    let Outcome { options: _, broken, is_empty, operations, digest, simulated } = outcome.clone();
    serde_json::json!(Summary { broken, is_empty, operations, digest, simulated }).to_string()
}

/// Runs one in a process of its own; `program` is `saltern-jepsen`.
///
/// # Errors
///
/// If it cannot be started, or ended without an outcome and not by an abort.
pub fn outcome(program: &Path, options: Options) -> Result<Outcome> {
    // What replays a run is what runs it.
    let replay = options.to_string();
    let mut command = Command::new(program);
    command.args(replay.split(' ').skip(1)).arg("--outcome").stdin(Stdio::null());
    read(options, &command.output()?)
}

/// What came of a process that ended.
fn read(options: Options, output: &Output) -> Result<Outcome> {
    let said = String::from_utf8_lossy(&output.stderr);
    eprint!("{said}");
    if let Ok(told) = serde_json::from_slice(&output.stdout) {
        let Summary { broken, is_empty, operations, digest, simulated } = told;
        return Ok(Outcome { options, broken, is_empty, operations, digest, simulated });
    }

    if output.status.signal() != Some(SIGABRT) {
        return Err(Error::other(format!(
            "{options}: it ended without an outcome: {}",
            output.status
        )));
    }

    let broken = vec![format!("the process aborted: {}", first_panic(&said))];
    Ok(Outcome {
        options,
        broken,
        is_empty: false,
        operations: 0,
        digest: [0; 32],
        simulated: Duration::ZERO,
    })
}

/// The first panic that a process told of, in one line: its place, and what it said.
fn first_panic(said: &str) -> String {
    let mut lines = said.lines().skip_while(|line| !line.contains("panicked at"));
    let place =
        lines.next().and_then(|line| line.split_once("panicked at")).map(|(_, place)| place.trim());
    let words = lines.next().unwrap_or_default();
    place.map_or("it said nothing".into(), |place| {
        format!("panic: {words}, at {}", place.trim_end_matches(':'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Nemesis;

    /// What comes of a process that does this.
    fn of_process(lines: &str) -> Result<Outcome> {
        let output = Command::new("sh").args(["-c", lines]).output().expect("it starts");
        read(Options::new(Nemesis::Classic, 9), &output)
    }

    #[test]
    fn an_outcome_comes_through_as_it_was() {
        let options = Options::new(Nemesis::Classic, 9);
        let broken = vec!["it's broken".into()];
        let digest = [7; 32];
        let simulated = Duration::from_millis(1_234);
        let whole = Outcome { options, broken, is_empty: false, operations: 5, digest, simulated };
        let told =
            of_process(&format!("cat <<'END'\n{}\nEND\nexit 1", line(&whole))).expect("an outcome");
        assert_eq!(told, whole);
    }

    #[test]
    fn an_abort_is_a_finding_and_any_other_end_is_none() {
        let panics = "echo \"thread 'x' panicked at a/b.rs:7:9:\" >&2; echo 'no such vote' >&2; \
                      kill -ABRT $$";
        let aborted = of_process(panics).expect("an outcome");
        assert_eq!(aborted.broken, ["the process aborted: panic: no such vote, at a/b.rs:7:9"]);
        for other in ["kill -KILL $$", "exit 0", "exit 2", "echo nonsense"] {
            assert!(of_process(other).is_err(), "{other}");
        }
    }
}
