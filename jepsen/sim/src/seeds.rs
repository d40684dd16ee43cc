//! The seeds that found something once (`jepsen/seeds.txt`): read by every run of the tests, and
//! extended by a run that finds another.
//!
//! **Invariant.** A run is kept once, on a line of its own that nothing else is written into.

use crate::many::Outcome;
use crate::world::Options;
use std::fs::OpenOptions;
use std::io::{Result, Write};
use std::path::Path;

/// Letters of what was broken that are kept beside its seed.
const LETTERS_MAX: usize = 160;

/// The runs that found something once.
pub fn kept() -> Vec<Options> {
    read(include_str!("../../seeds.txt"))
}

/// `NEMESIS SEED` a line and, where it was not the usual number, how many faults.
fn read(text: &str) -> Vec<Options> {
    let kept = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let options = Options::new(words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let faults = words.next().map_or(Some(options.faults), |faults| faults.parse().ok())?;
        Some(Options { faults, ..options })
    });
    kept.collect()
}

/// Keeps a run that broke something in the file at `path`, for ever. False if it is there, broke
/// nothing, or was broken on purpose.
///
/// # Errors
///
/// If the file cannot be read or written.
pub fn keep(path: &Path, outcome: &Outcome) -> Result<bool> {
    let Some(what) = outcome.broken.first().filter(|_| outcome.options.planted.is_none()) else {
        return Ok(false);
    };

    let text = std::fs::read_to_string(path)?;
    if read(&text).contains(&outcome.options) {
        return Ok(false);
    }

    let Options { nemesis, seed, faults, planted: _ } = outcome.options;
    let what: String = what.replace(['\n', '#'], " ").chars().take(LETTERS_MAX).collect();
    let before = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };

    // In one write at the end: several runs may find something at once.
    let line = format!("{before}{nemesis} {seed} {faults}  # {what}\n");
    OpenOptions::new().append(true).open(path)?.write_all(line.as_bytes())?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Nemesis;
    use saltern_wire::testing::planted::Planted;
    use std::time::Duration;

    fn outcome(options: Options, broken: &[&str]) -> Outcome {
        let broken = broken.iter().map(|broken| (*broken).to_owned()).collect();
        Outcome {
            options,
            broken,
            is_empty: false,
            operations: 1,
            digest: [0; 32],
            simulated: Duration::ZERO,
        }
    }

    #[test]
    fn a_run_that_broke_something_is_kept_once_and_read_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("seeds.txt");
        std::fs::write(&path, "# head\nclassic 3 # old").expect("written");
        let found = Options { faults: 4, ..Options::new(Nemesis::Wide, 77) };
        let broken = outcome(found, &["m1 is\nbroken # twice", "more"]);
        assert!(keep(&path, &broken).expect("kept"));
        assert!(!keep(&path, &broken).expect("read"), "it is there");
        assert!(
            !keep(&path, &outcome(Options::new(Nemesis::Wide, 78), &[])).expect("read"),
            "nothing is broken"
        );

        let planted = Options { planted: Some(Planted::ReusedNodeId), ..found };
        assert!(!keep(&path, &outcome(planted, &["broken"])).expect("read"), "on purpose");
        let text = std::fs::read_to_string(&path).expect("read");
        assert_eq!(text, "# head\nclassic 3 # old\nwide 77 4  # m1 is broken   twice\n");
        assert_eq!(read(&text), [Options::new(Nemesis::Classic, 3), found]);
        assert!(keep(&dir.path().join("absent"), &broken).is_err());
    }
}
