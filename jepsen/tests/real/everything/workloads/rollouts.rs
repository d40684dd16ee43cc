//! Rollouts of good and of bad changes. The second wave follows the first, and a minion starts only
//! while the failed and the unfinished ones are fewer than the budget. A wave with no healthy
//! minion stops the rollout (P14).
//!
//! The rollouts are guarded. No fault keeps a minion from all masters for nearly as long as the
//! period, so each host can complete a handshake in time, and no run may be undone (ADR 148).
//!
//! Stock minions have no plans, so they take no part.

use super::{Definitions, Workload};
use crate::everything::evidence::{Evidence, JobResult, assert_violation};
use crate::everything::fleet::{Kind, MINIONS, NATIVES};
use crate::everything::hosts::{Essential, Run};
use crate::everything::operator::{END_TIMEOUT, Operator, Outcome};
use anyhow::ensure;
use async_trait::async_trait;
use rand::RngExt;
use saltern_api_types::endpoints::{Endpoint, ShowRollout, StartRollout, UnfreezeRollout};
use saltern_jepsen::real::describe_output;
use saltern_model::rollout::{MinionState, RolloutStatus, RolloutView};
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use saltern_wire::undo::UNDONE_TAG;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The change that is rolled out. Undoing it leaves a run on the host, even if no result says so.
const CHANGE: &str = "\
label: {file.managed: [name: 'MARK.{{ grains.id }}', contents: '{{ pillar.label }}']}
change:
  cmd.run:
    - name: 'MARK {{ pillar.label }} 1 {{ pillar.note }}'
    - undo: 'MARK undone 0 {{ pillar.label }}'
";

/// The token of the run that undoes [`CHANGE`]. Its note is the token of the rollout.
const UNDONE: &str = "undone";

/// The note with which the change fails.
const BAD: &str = "fail";

/// The workload that plans and rolls out one change after the other. Every third change is bad.
#[derive(Default)]
pub struct Rollouts {
    started: Vec<Rollout>,
}

struct Rollout {
    token: String,
    budget: usize,
    /// The masters' final report about each minion in the waves, by id.
    outcome: Outcome<BTreeMap<String, Report>>,
}

struct Report {
    /// The number of the minion's wave.
    wave: u32,
    state: MinionState,
    /// The jobs that fail the minion if they are cut short: the plan, and its last job.
    jids: Vec<String>,
}

#[async_trait(?Send)]
impl Workload for Rollouts {
    fn name(&self) -> &'static str {
        "rollouts"
    }

    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Zeromq, Kind::Quic]
    }

    fn essentials(&self) -> Vec<Essential> {
        vec![Essential { description: "bad change", matches: |run| run.note == BAD }]
    }

    fn define(&self, definitions: &mut Definitions) {
        definitions.files.push(("change.sls", CHANGE.replace("MARK", &definitions.mark)));
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        let token = self.token(round);
        let budget: usize = operator.rng.random_range(1..=2);
        let note = if round % 3 == 1 { BAD } else { "good" };

        let pillar = format!("pillar={}", json!({"label": token, "note": note}));
        // The staged pillar belongs to another workload.
        let arguments =
            ["plan", "minion-[123]", "change", &pillar, "--current", "-o", "json", "-t", "30"];
        let output = operator.saltern(&arguments).await?;
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();

        let mut outcome = Outcome::Refused;
        if let Some(plan) = printed["plan"].as_str() {
            // The change is in the pillar argument, so a rollback would only repeat it.
            let body = json!({
                "plan": plan, "waves": ["1", "100%"], "budget": budget.to_string(),
                "no_rollback": true,
            });
            outcome = operator.write(StartRollout.raw_body(&body)).await;
        } else {
            tracing::info!("{token} has no plan: {:.300}", describe_output(&output));
        }

        if let Outcome::Acknowledged(view) = &mut outcome {
            ensure!(view.confirm_within_ms > 0, "{token} is not guarded");
            *view = finish(operator, view).await?;
        }
        self.started.push(Rollout { token, budget, outcome: outcome.map(reports_of) });
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = check_nothing_undone(evidence);
        for rollout in &self.started {
            violations.extend(rollout.check_pace(&evidence.runs_of(&rollout.token)));
            violations.extend(rollout.check_minions(evidence));
        }
        violations
    }
}

/// Checks that no host has undone a run, by the hosts' log and by the results of all workloads.
fn check_nothing_undone(evidence: &Evidence) -> Vec<String> {
    let mut violations = Vec::new();
    for run in evidence.runs_of(UNDONE) {
        violations.push(format!("{} undid the harmless change {}", run.minion, run.note));
    }
    for JobResult { jid, minion, output, .. } in &evidence.results {
        if let Some(report) = output.as_ref().and_then(|output| output.get(UNDONE_TAG)) {
            violations.push(format!("{minion} undid the job {jid}: {}", report["comment"]));
        }
    }
    violations
}

/// Waits for the end of the rollout `started`, releases its minions, and returns its final view.
pub async fn finish(operator: &mut Operator, started: &RolloutView) -> anyhow::Result<RolloutView> {
    let jid = started.summary.id;
    let has_ended = |view: &RolloutView| view.summary.status.has_ended();
    let view = operator.wait_for(ShowRollout { jid }.into(), has_ended).await?;

    if view.summary.status != RolloutStatus::Succeeded {
        Wait::here()
            .within(END_TIMEOUT)
            .until_ok(async || {
                let outcome = operator.write(UnfreezeRollout { jid }.into()).await;
                ensure!(
                    matches!(outcome, Outcome::Acknowledged(_)),
                    "the unfreezing is {outcome:?}"
                );
                Ok(())
            })
            .await?;
    }
    Ok(view)
}

fn reports_of(view: RolloutView) -> BTreeMap<String, Report> {
    let mut reports = BTreeMap::new();
    for wave in view.waves {
        for member in wave.minions {
            let jids = member.jid.into_iter().chain([view.summary.plan.jid]);
            let jids = jids.map(|jid| jid.to_string()).collect();
            let report = Report { wave: wave.number, state: member.state, jids };
            reports.insert(member.minion.to_string(), report);
        }
    }
    reports
}

impl Rollout {
    /// Checks that each of the rollout's `runs` had room in the budget, and that none started
    /// during the first wave, which has one minion, or after that minion had failed.
    fn check_pace(&self, runs: &[&Run]) -> Vec<String> {
        let mut violations = Vec::new();
        for (position, run) in runs.iter().enumerate().skip(1) {
            let has_passed = |earlier: &Run| earlier.ended_before(run) && earlier.note != BAD;
            let taken = runs[..position].iter().filter(|earlier| !has_passed(earlier)).count();
            if taken >= self.budget {
                violations.push(format!("{} started on {} over budget", run.token, run.minion));
            } else if runs[0].end.is_some() && !runs[0].ended_before(run) {
                violations.push(format!("{} started on {} a wave early", run.token, run.minion));
            } else if runs[0].note == BAD {
                violations.push(format!("{} reached {} after a bad wave", run.token, run.minion));
            }
        }
        violations
    }

    /// Returns whether the failures in `reports` stop the rollout: they use up its budget, they
    /// leave a wave with no healthy minion, or one of them was found by the check after a wave.
    fn may_stop(&self, reports: &BTreeMap<String, Report>, evidence: &Evidence) -> bool {
        let failed = || reports.iter().filter(|(_, report)| report.state == MinionState::Failed);
        let is_late = failed().any(|(minion, report)| {
            let mut results = report.jids.iter().filter_map(|jid| evidence.result(jid, minion));
            results.any(|result| result.call.starts_with("state.check"))
        });
        let has_unhealthy_wave = failed().any(|(_, report)| {
            let mut wave = reports.values().filter(|other| other.wave == report.wave);
            wave.all(|other| matches!(other.state, MinionState::Failed | MinionState::Absent))
        });
        is_late || has_unhealthy_wave || failed().count() >= self.budget
    }

    /// Checks that each minion was changed once, unless the masters give a true reason.
    fn check_minions(&self, evidence: &Evidence) -> Vec<String> {
        let token = &self.token;
        let Outcome::Acknowledged(reports) = &self.outcome else {
            return evidence.check_runs(token, &NATIVES, &self.outcome.times());
        };
        let runs = evidence.runs_of(token);
        let may_stop = self.may_stop(reports, evidence);

        let mut violations = Vec::new();
        for minion in MINIONS {
            let Some(Report { state, jids, .. }) = reports.get(minion) else {
                violations.extend(evidence.check_runs_on(token, minion, &(0..=0)));
                continue;
            };

            let is_bad = runs.iter().any(|run| run.minion == minion && run.note == BAD);
            let is_cut_short = jids.iter().any(|jid| evidence.is_job_cut_short(jid, minion));
            let times = match state {
                MinionState::Healthy if !is_bad => 1..=1,
                MinionState::Failed if is_bad || is_cut_short => 0..=1,
                MinionState::Pending if may_stop => 0..=0,
                MinionState::Absent => 0..=0,
                MinionState::Healthy
                | MinionState::Failed
                | MinionState::Pending
                | MinionState::Applying
                | MinionState::Lost
                | MinionState::Frozen
                | MinionState::RollingBack
                | MinionState::RolledBack
                | MinionState::NotRolledBack => {
                    violations
                        .push(format!("{token} left {minion} {state:?} in the jobs {jids:?}"));
                    continue;
                }
            };
            violations.extend(evidence.check_runs_on(token, minion, &times));
        }
        violations
    }
}

#[test]
fn starts_over_budget_or_in_the_first_wave_are_found() {
    let check = |budget: usize, log: &[&str]| {
        let rollout = Rollout { token: "a".into(), budget, outcome: Outcome::Unknown };
        Rollouts { started: vec![rollout] }.check(&Evidence::made_up(log))
    };
    let good = ["start minion-1 a", "end minion-1 a", "start minion-2 a", "start minion-3 a"];
    let bad = ["start minion-1 a fail", "end minion-1 a", "start minion-2 a fail"];

    assert!(check(2, &good).is_empty());
    assert_violation(&check(2, &bad), "minion-2 after a bad wave");
    assert_violation(&check(1, &good), "minion-3 over budget");
    assert_violation(&check(1, &bad), "minion-2 over budget");
    assert_violation(&check(2, &[good[0], good[2], good[1]]), "a wave early");
}

#[test]
fn untrue_reports_about_minions_are_found() {
    let check = |state: MinionState, log: &[&str]| {
        let report = Report { wave: 1, state, jids: Vec::new() };
        let reports = BTreeMap::from([("minion-1".to_owned(), report)]);
        let rollout =
            Rollout { token: "a".into(), budget: 1, outcome: Outcome::Acknowledged(reports) };
        rollout.check_minions(&Evidence::made_up(log))
    };
    let changed = ["start minion-1 a", "end minion-1 a"];

    assert!(check(MinionState::Healthy, &changed).is_empty());
    assert_violation(&check(MinionState::Healthy, &[]), "lost");
    assert_violation(&check(MinionState::Healthy, &["start minion-1 a fail"]), "Healthy");
    assert_violation(&check(MinionState::Failed, &changed), "Failed");
    assert_violation(&check(MinionState::Pending, &[]), "Pending");
    assert_violation(&check(MinionState::Absent, &changed), "started 1 times");
}

#[test]
fn a_rollout_stops_within_its_budget_only_after_a_late_failure_or_an_unhealthy_wave() {
    let check = |budget: usize, function: &str, pending_wave: u32| {
        let mut evidence = Evidence::made_up(&["start minion-1 a fail", "end minion-1 a"]);
        evidence.results.push(JobResult::made_up("minion-1", function, Progress::Failed));

        let report = |wave: u32, state: MinionState| Report { wave, state, jids: vec!["1".into()] };
        let reports = BTreeMap::from([
            ("minion-1".to_owned(), report(1, MinionState::Failed)),
            ("minion-3".to_owned(), report(pending_wave, MinionState::Pending)),
        ]);
        let outcome = Outcome::Acknowledged(reports);
        Rollout { token: "a".into(), budget, outcome }.check_minions(&evidence)
    };

    assert!(check(1, "state.apply_plan", 1).is_empty() && check(2, "state.check", 1).is_empty());
    assert!(check(2, "state.apply_plan", 2).is_empty());
    assert_violation(&check(2, "state.apply_plan", 1), "minion-3 Pending");
}

#[test]
fn an_undo_is_found_on_its_host_and_in_its_result() {
    let on_host = Evidence::made_up(&["start minion-1 undone a"]);
    assert_violation(&Rollouts::default().check(&on_host), "minion-1 undid the harmless change a");

    let result = JobResult {
        output: Some(json!({ UNDONE_TAG: { "comment": "No master could be reached" } })),
        ..JobResult::made_up("minion-2", "state.apply_plan", Progress::Interrupted)
    };
    let reported = Evidence { results: vec![result], ..Evidence::default() };
    assert_violation(&Rollouts::default().check(&reported), "minion-2 undid the job 1");
}
