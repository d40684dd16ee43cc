//! Orchestrations. Each step acts once, after the step before it has succeeded on all its minions
//! (P14).

use super::{Definitions, Workload};
use crate::everything::evidence::{Evidence, JobResult, assert_violation};
use crate::everything::fleet::{NATIVES, STOCK, minions_of};
use crate::everything::operator::{Operator, Outcome, TTL_SECONDS};
use anyhow::Context;
use async_trait::async_trait;
use rand::seq::IndexedRandom;
use saltern_api_types::endpoints::{CallRunner, Endpoint, ShowOrchestration};
use saltern_model::automation::orchestration::OrchestrationView;
use saltern_wire::job::Progress;
use serde::Serialize;
use serde_json::json;

/// The orchestration, which is a chain of the steps in its pillar.
const STEPS: &str = "
{% for step in pillar.steps %}
step-{{ loop.index }}:
  salt.function:
    - name: cmd.run
    - tgt: {{ step.targets | json }}
    - tgt_type: list
    - arg: ['MARK {{ step.label }} 0.5']
    - timeout: TTL
    - expect_minions: True
    {% if not loop.first %}
    - require: [salt: step-{{ loop.index0 }}]
    {% endif %}
{% endfor %}
";

/// The workload that runs one orchestration after the other.
#[derive(Default)]
pub struct Orchestrations {
    started: Vec<Orchestration>,
}

struct Orchestration {
    steps: Vec<Step>,
    outcome: Outcome<()>,
}

#[derive(Serialize)]
struct Step {
    /// The token of its runs. Under the key `token`, the masters would hide it as a password.
    label: String,
    targets: Vec<&'static str>,
}

#[async_trait(?Send)]
impl Workload for Orchestrations {
    fn name(&self) -> &'static str {
        "orchestrations"
    }

    fn define(&self, definitions: &mut Definitions) {
        let steps = STEPS.replace("TTL", &TTL_SECONDS.to_string());
        definitions.files.push(("steps.sls", steps.replace("MARK", &definitions.mark)));
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        let targets: [Vec<&'static str>; 3] = [
            NATIVES.sample(&mut operator.rng, 1).copied().collect(),
            minions_of(round).to_vec(),
            minions_of(round).sample(&mut operator.rng, 2).copied().collect(),
        ];
        let mut steps = Vec::new();
        for (number, targets) in targets.into_iter().enumerate() {
            steps.push(Step { label: format!("{}-{number}", self.token(round)), targets });
        }

        let call = json!({
            "function": "state.orchestrate",
            "arguments": ["steps"],
            "keywords": {"pillar": {"steps": steps}},
        });
        let outcome = operator.write(CallRunner.raw_body(&call)).await;
        if let Outcome::Acknowledged(response) = &outcome {
            let jid = response.jid.with_context(|| format!("no id in {response:?}"))?;
            let has_ended = |view: &OrchestrationView| view.summary.status.has_ended();
            operator.wait_for(ShowOrchestration { jid }.into(), has_ended).await?;
        }

        self.started.push(Orchestration { steps, outcome: outcome.map(drop) });
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        self.started.iter().flat_map(|orchestration| orchestration.check(evidence)).collect()
    }
}

impl Orchestration {
    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = Vec::new();
        let has_run = self.steps.iter().any(|step| !evidence.runs_of(&step.label).is_empty());
        let mut times = self.outcome.times_given(has_run);
        for Step { label, targets } in &self.steps {
            violations.extend(evidence.check_runs(label, targets, &times));

            // A step fails if it is cut short on any minion, and the later steps must not run.
            if targets.iter().any(|minion| evidence.count_cut_short(label, minion) > 0) {
                times = 0..=0;
            }
        }

        for (requisite, step) in self.steps.iter().zip(&self.steps[1..]) {
            let Some(first) = evidence.runs_of(&step.label).first().copied() else { continue };
            let earlier = evidence.runs_of(&requisite.label);
            for minion in &requisite.targets {
                if !earlier.iter().any(|run| run.minion == *minion && run.ended_before(first)) {
                    violations.push(format!("{} started before {minion} was done", step.label));
                }
            }
        }
        violations
    }
}

#[test]
fn lost_early_and_unwarranted_steps_are_found() {
    let steps = ["a", "b"].map(|label| Step { label: label.into(), targets: vec![STOCK] });
    let orchestration = Orchestration { steps: steps.into(), outcome: Outcome::Acknowledged(()) };
    let check = |log: &[&str]| orchestration.check(&Evidence::made_up(log));
    let log = ["start stock-1 a", "end stock-1 a", "start stock-1 b", "end stock-1 b"];

    assert!(check(&log).is_empty());
    assert_violation(&check(&log[..2]), "b is lost");
    assert_violation(&check(&[log[0], log[2], log[1], log[3]]), "b started before");

    let mut evidence = Evidence::made_up(&log);
    evidence.results.push(JobResult::made_up(STOCK, "cmd.run a", Progress::Interrupted));
    assert_violation(&orchestration.check(&evidence), "b started 1 times");
}
