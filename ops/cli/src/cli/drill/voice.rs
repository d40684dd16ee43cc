//! What an operator sees while a drill runs: what is done, and one line about how it is going.
//!
//! **Invariant.** A drill goes on without its output: a closed terminal or pipe does not interrupt
//! the undo.

use saltern_drill::conduct::Voice;
use saltern_drill::note::{Note, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

/// Between two lines about how it is going, where they stay, in milliseconds.
const LINE_EVERY_MS: u64 = 5_000;

/// Between two of them where one replaces the other, in milliseconds.
const FRESH_EVERY_MS: u64 = 250;

/// How far back a rate looks, in milliseconds.
const WINDOW_MS: u64 = 2_000;

/// Prints a line on stderr, and ignores a failure.
pub(super) fn say(line: &str) {
    // `eprintln!` would panic where the reader has gone.
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Tells on stderr.
pub(super) struct Narrator {
    spinner: indicatif::ProgressBar,
    now_ms: u64,
    line_ms: u64,
    going: Going,
}

/// What the line is made of.
#[derive(Default)]
struct Going {
    phase: Option<Phase>,
    writes: Vec<(u64, bool)>,
    last_write: u64,
    leader: Option<(u64, String)>,
    with: BTreeMap<String, BTreeSet<String>>,
    silent: BTreeSet<String>,
}

impl Narrator {
    pub(super) fn new() -> Self {
        let spinner = indicatif::ProgressBar::new_spinner();
        spinner.enable_steady_tick(Duration::from_millis(120));
        Self { spinner, now_ms: 0, line_ms: 0, going: Going::default() }
    }

    /// Leaves the terminal as it should be.
    pub(super) fn hush(&mut self) {
        self.spinner.finish_and_clear();
    }

    fn line(&self, at_ms: u64, words: &str) {
        let line = format!("{:>7.1} s  {words}", at_ms as f64 / 1e3);
        if self.spinner.is_hidden() {
            say(&line);
        } else {
            self.spinner.println(line);
        }
    }
}

impl Voice for Narrator {
    fn say(&mut self, at_ms: u64, words: &str) {
        self.line(at_ms, words);
    }

    fn see(&mut self, note: &Note) {
        if let Some(at_ms) = self.going.see(note) {
            self.now_ms = self.now_ms.max(at_ms);
        }

        let every = if self.spinner.is_hidden() { LINE_EVERY_MS } else { FRESH_EVERY_MS };
        if self.now_ms < self.line_ms + every {
            return;
        }

        self.line_ms = self.now_ms;
        let words = self.going.words(self.now_ms);
        if self.spinner.is_hidden() {
            self.line(self.now_ms, &words);
        } else {
            self.spinner.set_message(format!("{:.1} s  {words}", self.now_ms as f64 / 1e3));
        }
    }
}

impl Going {
    /// Takes a note in; gives its time.
    fn see(&mut self, note: &Note) -> Option<u64> {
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
            if let Some(leader) = leader.as_ref().filter(|_| *quorum)
                && self.leader.as_ref().is_none_or(|(known, _)| known <= term)
            {
                self.leader = Some((*term, leader.clone()));
            }
            return Some(*at_ms);
        }

        if let Note::Silent { at_ms, master } = note {
            self.silent.insert(master.clone());
            return Some(*at_ms);
        }

        if let Note::Moved { at_ms, minion, master, attached } = note {
            let masters = self.with.entry(minion.clone()).or_default();
            if *attached {
                masters.insert(master.clone());
            } else {
                masters.remove(master);
            }
            return Some(*at_ms);
        }

        None
    }

    fn words(&mut self, now_ms: u64) -> String {
        self.writes.retain(|(at, _)| at + WINDOW_MS >= now_ms);
        let well = self.writes.iter().filter(|(_, well)| *well).count() as u64;
        let failed = self.writes.len() as u64 - well;
        let phase = self.phase.map_or("begins", Phase::name);
        let mut words = format!("{phase}: {} writes/s", well * 1_000 / WINDOW_MS);

        // Writing into a text cannot fail.
        if failed > 0 {
            let _ = write!(words, ", {failed} failed");
        }

        let gap = now_ms.saturating_sub(self.last_write);
        if gap >= 1_000 {
            let _ = write!(words, ", NO WRITE for {:.1} s", gap as f64 / 1e3);
        }

        match &self.leader {
            Some((term, leader)) => words.push_str(&format!(" · leader {leader} (term {term})")),
            None => words.push_str(" · no leader seen"),
        }

        let with = self.with.values().filter(|masters| !masters.is_empty()).count();
        let _ = write!(words, " · {with} of {} minions with a master", self.with.len());
        if !self.silent.is_empty() {
            let _ = write!(
                words,
                " · silent: {}",
                self.silent.iter().cloned().collect::<Vec<_>>().join(", ")
            );
        }

        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_drill::note::End;

    #[test]
    fn the_line_says_what_matters_in_an_outage() {
        let mut going = Going::default();
        going.see(&Note::Phase { at_ms: 0, phase: Phase::Injection });

        for (at_ms, end) in
            [(1_000, End::Done), (1_100, End::Done), (2_000, End::Refused("no quorum".into()))]
        {
            let master = "m1".to_owned();
            going.see(&Note::Write {
                master,
                began_ms: at_ms,
                ended_ms: at_ms,
                value: 1,
                end,
                entry: None,
            });
        }

        going.see(&Note::Moved {
            at_ms: 1,
            minion: "web-1".into(),
            master: "m1".into(),
            attached: true,
        });

        going.see(&Note::Moved {
            at_ms: 2,
            minion: "web-2".into(),
            master: "m2".into(),
            attached: true,
        });

        going.see(&Note::Moved {
            at_ms: 3,
            minion: "web-2".into(),
            master: "m2".into(),
            attached: false,
        });

        going.see(&Note::Silent { at_ms: 3, master: "m2".into() });
        assert_eq!(
            going.words(2_600),
            "injection: 1 writes/s, 1 failed, NO WRITE for 1.5 s · no leader seen · 1 of 2 minions \
             with a master · silent: m2"
        );
    }
}
