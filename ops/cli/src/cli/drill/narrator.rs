//! The live output of a running drill: a line for each action, and a status line about the cluster.
//!
//! The drill never depends on this output. A closed terminal or pipe must not interrupt the undoing
//! of faults, so write errors are ignored.

use saltern_drill::note::{Note, Phase};
use saltern_drill::runner::DrillObserver;
use saltern_system::stdio;
use saltern_wire::text::plural;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

/// The interval between status lines when stderr is not a terminal and each line is appended, in
/// milliseconds.
const LINE_EVERY_MS: u64 = 5_000;

/// The interval between updates of the status line on a terminal, in milliseconds.
const REFRESH_EVERY_MS: u64 = 250;

/// The length of the window over which the status line's rate of test writes is computed, in
/// milliseconds.
const WINDOW_MS: u64 = 2_000;

/// A printer of the actions and status of a running drill (a fault injection test) on stderr.
pub(super) struct Narrator {
    spinner: indicatif::ProgressBar,
    /// The time of the latest observation, in milliseconds since the drill began.
    now_ms: u64,
    /// The time at which the status line was last shown, in milliseconds since the drill began.
    last_status_ms: u64,
    status: LiveStatus,
}

/// The observations about the cluster from which the status line of a running drill (a fault
/// injection test) is built.
#[derive(Default)]
struct LiveStatus {
    phase: Option<Phase>,
    /// The recent test writes, each as its end time in milliseconds and whether it succeeded.
    writes: Vec<(u64, bool)>,
    /// The end time of the latest successful write, in milliseconds.
    last_write: u64,
    /// The term and name of the latest leader that a master with quorum reported.
    leader: Option<(u64, String)>,
    /// The masters to which each minion is attached, by minion id.
    masters_by_minion: BTreeMap<String, BTreeSet<String>>,
    /// The masters that currently do not respond.
    silent: BTreeSet<String>,
}

impl Narrator {
    pub(super) fn new() -> Self {
        let spinner = indicatif::ProgressBar::new_spinner();
        spinner.enable_steady_tick(Duration::from_millis(120));
        Self { spinner, now_ms: 0, last_status_ms: 0, status: LiveStatus::default() }
    }

    /// Stops the spinner and removes the status line from the terminal.
    pub(super) fn finish(&mut self) {
        self.spinner.finish_and_clear();
    }

    /// Prints `message` as a permanent line, prefixed with the time `at_ms` in seconds.
    fn print_line(&self, at_ms: u64, message: &str) {
        let line = format!("{:>7.1} s  {message}", at_ms as f64 / 1e3);
        if self.spinner.is_hidden() {
            stdio::print_progress(&line);
        } else {
            self.spinner.println(line);
        }
    }
}

impl DrillObserver for Narrator {
    fn on_message(&mut self, at_ms: u64, message: &str) {
        self.print_line(at_ms, message);
    }

    fn on_note(&mut self, note: &Note) {
        if let Some(at_ms) = self.status.record(note) {
            self.now_ms = self.now_ms.max(at_ms);
        }

        let interval_ms = if self.spinner.is_hidden() { LINE_EVERY_MS } else { REFRESH_EVERY_MS };
        if self.now_ms < self.last_status_ms + interval_ms {
            return;
        }

        self.last_status_ms = self.now_ms;
        let status_line = self.status.status_line(self.now_ms);
        if self.spinner.is_hidden() {
            self.print_line(self.now_ms, &status_line);
        } else {
            self.spinner.set_message(format!("{:.1} s  {status_line}", self.now_ms as f64 / 1e3));
        }
    }
}

impl LiveStatus {
    /// Updates the status with `note`, one observation from a running drill (a fault injection
    /// test). Returns the observation's time in milliseconds, or `None` if the status line does not
    /// use this kind of note.
    fn record(&mut self, note: &Note) -> Option<u64> {
        if let Note::Phase { at_ms, phase } = note {
            self.phase = Some(*phase);
            return Some(*at_ms);
        }

        if let Note::Write { ended_ms, end, .. } = note {
            self.writes.push((*ended_ms, end.is_done()));
            if end.is_done() {
                self.last_write = self.last_write.max(*ended_ms);
            }
            return Some(*ended_ms);
        }

        if let Note::Status { at_ms, leader, term, quorum, by, .. } = note {
            self.silent.remove(by);
            // Only a master with quorum is trusted, and an older term never replaces a newer one.
            if let Some(leader) = leader
                && *quorum
                && self.leader.as_ref().is_none_or(|(known, _)| known <= term)
            {
                self.leader = Some((*term, leader.clone()));
            }
            return Some(*at_ms);
        }

        // A master has stopped responding.
        if let Note::Silent { at_ms, master } = note {
            self.silent.insert(master.clone());
            return Some(*at_ms);
        }

        // A minion has attached to a master or has left it.
        if let Note::Moved { at_ms, minion, master, attached } = note {
            let masters = self.masters_by_minion.entry(minion.clone()).or_default();
            if *attached {
                masters.insert(master.clone());
            } else {
                masters.remove(master);
            }
            return Some(*at_ms);
        }

        None
    }

    /// Returns the status line for the time `now_ms`: the phase, the write rate, the leader, the
    /// attached minions and the unresponsive masters. Also forgets writes older than [`WINDOW_MS`].
    fn status_line(&mut self, now_ms: u64) -> String {
        self.writes.retain(|(at, _)| at + WINDOW_MS >= now_ms);
        let succeeded = self.writes.iter().filter(|(_, succeeded)| *succeeded).count() as u64;
        let failed = self.writes.len() as u64 - succeeded;
        let phase = self.phase.map_or("begins", Phase::name);
        let mut line = format!("{phase}: {} writes/s", succeeded * 1_000 / WINDOW_MS);

        // Errors of `write!` are ignored, because writing to a `String` cannot fail.
        if failed > 0 {
            let _ = write!(line, ", {failed} failed");
        }

        let gap = now_ms.saturating_sub(self.last_write);
        if gap >= 1_000 {
            let _ = write!(line, ", NO WRITE for {:.1} s", gap as f64 / 1e3);
        }

        match &self.leader {
            Some((term, leader)) => line.push_str(&format!(" · leader {leader} (term {term})")),
            None => line.push_str(" · no leader seen"),
        }

        let attached =
            self.masters_by_minion.values().filter(|masters| !masters.is_empty()).count();
        let _ = write!(
            line,
            " · {attached} of {} connected",
            plural(self.masters_by_minion.len(), "minion")
        );
        if !self.silent.is_empty() {
            let _ = write!(
                line,
                " · not responding: {}",
                self.silent.iter().cloned().collect::<Vec<_>>().join(", ")
            );
        }

        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_drill::note::OperationOutcome;

    /// Feeds observations from a drill (a fault injection test) into the live status, and checks
    /// the line that the operator sees.
    #[test]
    fn status_line_shows_failed_writes_and_lost_masters() {
        let mut status = LiveStatus::default();
        status.record(&Note::Phase { at_ms: 0, phase: Phase::Injection });

        // Two writes succeed, then one fails.
        for (at_ms, end) in [
            (1_000, OperationOutcome::Done),
            (1_100, OperationOutcome::Done),
            (2_000, OperationOutcome::Refused("no quorum".into())),
        ] {
            let master = "m1".to_owned();
            status.record(&Note::Write {
                master,
                began_ms: at_ms,
                ended_ms: at_ms,
                value: 1,
                end,
                entry: None,
            });
        }

        // Two minions attach. Then web-2 loses its master m2, which stops responding.
        status.record(&Note::Moved {
            at_ms: 1,
            minion: "web-1".into(),
            master: "m1".into(),
            attached: true,
        });

        status.record(&Note::Moved {
            at_ms: 2,
            minion: "web-2".into(),
            master: "m2".into(),
            attached: true,
        });

        status.record(&Note::Moved {
            at_ms: 3,
            minion: "web-2".into(),
            master: "m2".into(),
            attached: false,
        });

        status.record(&Note::Silent { at_ms: 3, master: "m2".into() });

        assert_eq!(
            status.status_line(2_600),
            "injection: 1 writes/s, 1 failed, NO WRITE for 1.5 s · no leader seen · 1 of 2 minions \
             connected · not responding: m2"
        );
    }
}
