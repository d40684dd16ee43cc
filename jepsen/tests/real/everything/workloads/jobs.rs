//! Plain jobs. An acknowledged job runs once on each of its minions, and a refused one never runs
//! (P2, P3).

use super::Workload;
use crate::everything::evidence::{Evidence, JobResult, assert_violation};
use crate::everything::fleet::{STOCK, minions_of};
use crate::everything::operator::{Operator, Outcome, job};
use async_trait::async_trait;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_wire::job::Progress;

/// The workload that submits jobs to random minions.
#[derive(Default)]
pub struct Jobs {
    submissions: Vec<Submission>,
}

struct Submission {
    token: String,
    targets: Vec<&'static str>,
    outcome: Outcome<()>,
}

#[async_trait(?Send)]
impl Workload for Jobs {
    fn name(&self) -> &'static str {
        "jobs"
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        let token = self.token(round);
        let minions = minions_of(round);
        let count = operator.rng.random_range(2..=minions.len());
        let targets: Vec<&str> = minions.sample(&mut operator.rng, count).copied().collect();

        // The longer jobs are likely to be running when a fault hits their minion.
        let seconds: u32 = operator.rng.random_range(0..=3);
        let command = format!("{} {token} {seconds}", operator.mark);
        let outcome = operator.submit_and_linger(&job(&targets, "cmd.run", &command)).await;

        self.submissions.push(Submission { token, targets, outcome: outcome.map(drop) });
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = Vec::new();
        for Submission { token, targets, outcome } in &self.submissions {
            let times = outcome.times_given(!evidence.runs_of(token).is_empty());
            violations.extend(evidence.check_runs(token, targets, &times));
        }
        violations
    }
}

#[test]
fn lost_doubled_refused_and_stray_jobs_are_found() {
    let check = |outcome: Outcome<()>, evidence: &Evidence| {
        let submission = Submission { token: "a".into(), targets: vec![STOCK], outcome };
        Jobs { submissions: vec![submission] }.check(evidence)
    };
    let acknowledged = || Outcome::Acknowledged(());
    let once = Evidence::made_up(&["start stock-1 a", "end stock-1 a"]);
    let twice = Evidence::made_up(&["start stock-1 a", "start stock-1 a"]);
    let stray = Evidence::made_up(&["start minion-1 a", "start stock-1 a", "end stock-1 a"]);
    let mut unfinished = Evidence::made_up(&["start stock-1 a"]);

    assert!(check(acknowledged(), &once).is_empty());
    assert!(check(Outcome::Unknown, &once).is_empty());
    assert!(check(Outcome::Unknown, &Evidence::default()).is_empty());
    assert_violation(&check(Outcome::Unknown, &twice), "started 2 times");
    assert_violation(&check(Outcome::Refused, &once), "started 1 times");
    assert_violation(&check(Outcome::Unknown, &stray), "on minion-1");
    assert_violation(&check(acknowledged(), &unfinished), "lost");

    unfinished.results.push(JobResult::made_up(STOCK, "cmd.run a", Progress::Interrupted));
    assert!(check(acknowledged(), &unfinished).is_empty());
}

#[test]
fn a_job_with_an_unknown_outcome_runs_on_all_its_minions_or_on_none() {
    let targets = vec!["minion-1", "minion-3"];
    let submission = Submission { token: "a".into(), targets, outcome: Outcome::Unknown };
    let evidence = Evidence::made_up(&["start minion-1 a", "end minion-1 a"]);

    let violations = Jobs { submissions: vec![submission] }.check(&evidence);

    assert_violation(&violations, "lost on minion-3");
}
