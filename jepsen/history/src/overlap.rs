//! Checks promise P17: a batched job never runs on more minions at once than its batch size allows.
//!
//! The check uses only the start and end times that the minions recorded. It does not trust the
//! masters' accounting of slots. Both the simulation and the runs on real processes use it.

use serde::{Deserialize, Serialize};
use std::fmt;

/// One run of a job on one minion.
///
/// `start` and `end` are positions on any scale that all executions of the job share: simulated
/// nanoseconds, or line numbers of a file that all minions append to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// The id of the minion that ran the job.
    pub minion: String,
    /// The time at which the job started on the minion.
    pub start: u64,
    /// The time at which the job finished, or the last time at which it is known to have been
    /// running.
    pub end: u64,
}

/// A violation of the batch guarantee (promise P17): a job ran on more minions at one time than its
/// batch size allows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Overlap {
    /// The name of the batched job.
    pub job: String,
    /// The job's batch size, in minions.
    pub size: u64,
    /// The minions that ran the job at the same time, in the order in which they started.
    pub minions: Vec<String>,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { job, size, minions } = self;
        write!(
            f,
            "P17: {job} has a batch size of {size}, but ran on {} at one time",
            minions.join(", ")
        )
    }
}

impl std::error::Error for Overlap {}

/// Checks that at most `size` of the `executions` of `job` ran at the same time. An execution that
/// starts exactly when another one ends does not overlap it.
///
/// Fails with the first overlap that exceeds `size`.
pub fn check(job: &str, size: u64, executions: &[Execution]) -> Result<(), Overlap> {
    let mut by_start: Vec<&Execution> = executions.iter().collect();
    by_start.sort_by_key(|execution| (execution.start, execution.end));

    let mut running: Vec<&Execution> = Vec::new();
    for execution in by_start {
        running.retain(|earlier| earlier.end > execution.start);
        running.push(execution);

        if running.len() as u64 > size {
            let minions = running.iter().map(|execution| execution.minion.clone()).collect();
            return Err(Overlap { job: job.to_owned(), size, minions });
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks executions with the given `(start, end)` spans against a batch size. Returns the
    /// indexes of the spans in the first excessive overlap, or an empty list if there is none.
    fn overlapping(size: u64, spans: &[(u64, u64)]) -> Vec<String> {
        let execution = |(index, &(start, end)): (usize, &(u64, u64))| Execution {
            minion: index.to_string(),
            start,
            end,
        };
        let executions: Vec<Execution> = spans.iter().enumerate().map(execution).collect();
        check("job", size, &executions).err().map(|overlap| overlap.minions).unwrap_or_default()
    }

    #[test]
    fn executions_within_the_size_pass() {
        assert!(overlapping(1, &[(5, 9), (0, 5), (9, 9)]).is_empty());
        assert!(overlapping(2, &[(0, 100), (1, 2), (3, 4)]).is_empty());
    }

    #[test]
    fn one_execution_too_many_is_found() {
        assert_eq!(overlapping(1, &[(4, 9), (0, 5)]), ["1", "0"]);
        assert_eq!(overlapping(1, &[(0, 5), (3, 3)]), ["0", "1"], "even if it took no time");
        assert_eq!(overlapping(2, &[(0, 100), (1, 2), (3, 6), (5, 7)]), ["0", "2", "3"]);
    }
}
