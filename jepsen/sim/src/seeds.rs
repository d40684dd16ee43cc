//! The regression seeds in `jepsen/seeds.txt`, each of which once found a bug. The tests replay all
//! of them, and a run that finds a new violation appends its seed.
//!
//! **Invariant.** Each run is stored once, on its own line, even if several processes append at the
//! same time.

use crate::parallel::SimOutcome;
use crate::world::Options;
use std::fs::OpenOptions;
use std::io::{Result, Write};
use std::path::Path;

/// The maximum number of characters of a violation that are stored next to its seed.
const DESCRIPTION_CHARS_MAX: usize = 160;

/// Returns the options of all runs in `jepsen/seeds.txt`, as of compile time.
pub fn regression_seeds() -> Vec<Options> {
    parse_seeds(include_str!("../../seeds.txt"))
}

/// Parses lines of the form `NEMESIS SEED [FAULTS]`, in which `#` starts a comment. Lines that do
/// not parse are skipped.
fn parse_seeds(text: &str) -> Vec<Options> {
    let runs = text.lines().filter_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let options = Options::new(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let faults = fields.next().map_or(Some(options.faults), |faults| faults.parse().ok())?;
        Some(Options { faults, ..options })
    });
    runs.collect()
}

/// Appends the seed of a failed simulation run to the file at `path`, so that tests replay it.
/// Returns `false` without writing if the run passed, had a bug switched on deliberately, or is
/// already in the file.
///
/// Fails if the file cannot be read or written.
pub fn save_seed(path: &Path, outcome: &SimOutcome) -> Result<bool> {
    let Some(violation) = outcome.violations.first() else { return Ok(false) };
    if outcome.options.planted.is_some() {
        return Ok(false);
    }

    let text = std::fs::read_to_string(path)?;
    if parse_seeds(&text).contains(&outcome.options) {
        return Ok(false);
    }

    let Options { nemesis, seed, faults, planted: _ } = outcome.options;
    let violation: String =
        violation.replace(['\n', '#'], " ").chars().take(DESCRIPTION_CHARS_MAX).collect();
    let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };

    // Append the line in a single write, because several runs may fail at the same time.
    let line = format!("{separator}{nemesis} {seed} {faults}  # {violation}\n");
    OpenOptions::new().append(true).open(path)?.write_all(line.as_bytes())?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Nemesis;
    use saltern_wire::testing::planted::Planted;
    use std::time::Duration;

    fn outcome(options: Options, violations: &[&str]) -> SimOutcome {
        let violations = violations.iter().map(|violations| (*violations).to_owned()).collect();
        SimOutcome {
            options,
            violations,
            is_vacuous: false,
            operations: 1,
            digest: [0; 32],
            simulated: Duration::ZERO,
            volume: crate::volume::Volume::default(),
        }
    }

    #[test]
    fn a_failed_run_is_saved_once_and_can_be_read_back() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("seeds.txt");
        std::fs::write(&path, "# head\nclassic 3 # old").expect("written");
        let options = Options { faults: 4, ..Options::new(Nemesis::Wide, 77) };
        let failed = outcome(options, &["m1 is\nbroken # twice", "more"]);

        assert!(save_seed(&path, &failed).expect("saved"));
        assert!(!save_seed(&path, &failed).expect("read"), "the seed is already saved");
        assert!(
            !save_seed(&path, &outcome(Options::new(Nemesis::Wide, 78), &[])).expect("read"),
            "a run that passed is not saved"
        );

        let planted = Options { planted: Some(Planted::ReusedNodeId), ..options };
        assert!(
            !save_seed(&path, &outcome(planted, &["broken"])).expect("read"),
            "a run with a planted bug is not saved"
        );
        let text = std::fs::read_to_string(&path).expect("read");
        assert_eq!(text, "# head\nclassic 3 # old\nwide 77 4  # m1 is broken   twice\n");
        assert_eq!(parse_seeds(&text), [Options::new(Nemesis::Classic, 3), options]);
        assert!(save_seed(&dir.path().join("absent"), &failed).is_err());
    }
}
