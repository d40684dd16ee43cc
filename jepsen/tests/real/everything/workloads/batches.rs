//! Batched jobs. Each runs once on each of its minions, and never on more at one time than its
//! batch size (P17).

use super::Workload;
use crate::everything::evidence::{Evidence, assert_violation};
use crate::everything::fleet::{STOCK, minions_of};
use crate::everything::operator::{Operator, Outcome, job};
use async_trait::async_trait;
use rand::RngExt;
use saltern_history::overlap::{self, Execution};
use saltern_wire::batch::{Batch, BatchSize};

/// The workload that submits batched jobs.
#[derive(Default)]
pub struct Batches {
    submissions: Vec<Submission>,
}

struct Submission {
    token: String,
    targets: &'static [&'static str],
    size: u32,
    outcome: Outcome<()>,
}

#[async_trait(?Send)]
impl Workload for Batches {
    fn name(&self) -> &'static str {
        "batches"
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        let token = self.token(round);
        let size: u32 = operator.rng.random_range(1..=2);
        let targets = minions_of(round);
        let mut job = job(targets, "cmd.run", &format!("{} {token} 1", operator.mark));
        job.batch = Some(Batch {
            size: BatchSize::Minions(size),
            wait_ms: 0,
            failhard: false,
            minions_min: 0,
        });

        let outcome = operator.submit_and_linger(&job).await.map(drop);
        self.submissions.push(Submission { token, targets, size, outcome });
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = Vec::new();
        for Submission { token, targets, size, outcome } in &self.submissions {
            let times = outcome.times_given(!evidence.runs_of(token).is_empty());
            violations.extend(evidence.check_runs(token, targets, &times));

            let executions = evidence.runs_of(token).into_iter().map(|run| Execution {
                minion: run.minion.clone(),
                start: run.start,
                end: run.end.unwrap_or(run.start),
            });
            let executions: Vec<Execution> = executions.collect();
            if let Err(overlap) = overlap::check(token, u64::from(*size), &executions) {
                violations.push(overlap.to_string());
            }
        }
        violations
    }
}

#[test]
fn a_batch_that_is_too_wide_is_found() {
    let evidence = Evidence::made_up(&[
        "start minion-1 a",
        "start stock-1 a",
        "end minion-1 a",
        "end stock-1 a",
    ]);
    let check = |size: u32| {
        let targets = &["minion-1", STOCK];
        let submission = Submission { token: "a".into(), targets, size, outcome: Outcome::Unknown };
        Batches { submissions: vec![submission] }.check(&evidence)
    };

    assert!(check(2).is_empty());
    assert_violation(&check(1), "ran on minion-1, stock-1 at one time");
}
