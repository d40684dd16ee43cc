//! A rule whose events pile up. Each reaction runs once on each native minion, and only after the
//! reaction to the event before it (ADR 131).
//!
//! Faults alone are too short for a long queue, so the operator also pauses the rule for most of
//! each cycle. The faults then hit while events wait, and while their jobs take turns.

use super::{Definitions, Workload};
use crate::everything::evidence::{Evidence, assert_violation};
use crate::everything::fleet::{Kind, NATIVES};
use crate::everything::hosts::{Essential, Run};
use crate::everything::operator::{Operator, Outcome, TTL_SECONDS};
use async_trait::async_trait;
use saltern_api_types::endpoints::{Endpoint, PauseAutomation, ResumeAutomation, SendEvent};
use saltern_api_types::event::SendEventRequest;
use saltern_wire::Map;
use serde_json::json;

/// The name of the workload and of its rule.
const NAME: &str = "backlog";

/// The number of events from one pause of the rule to the next.
const CYCLE_EVENTS: usize = 12;

/// The number of events that are sent during a pause. The first ones wait long enough to be paced.
const PAUSED_EVENTS: usize = 9;

/// The note of a run whose event was sent during a pause.
const WAITED: &str = "waited";

/// The reaction to the event `backlog/NUMBER/NOTE`. It sleeps, so that an overlap would show.
const REACTION: &str = "
mark:
  local.cmd.run:
    - tgt: TARGETS
    - tgt_type: list
    - arg: [\"MARK backlog-{{ tag.split('/')[1] }} 0.2 {{ tag.split('/')[2] }}\"]
    - timeout: TTL
";

/// The workload in which an operator sends one event after the other.
#[derive(Default)]
pub struct Backlog {
    /// The token of each event's reaction, and the outcome of sending the event, in that order.
    events: Vec<(String, Outcome<()>)>,
    is_paused: bool,
}

#[async_trait(?Send)]
impl Workload for Backlog {
    fn name(&self) -> &'static str {
        NAME
    }

    /// Leaves out the stock minion, on which a job in doubt may still run after the next one.
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Zeromq, Kind::Quic]
    }

    fn essentials(&self) -> Vec<Essential> {
        vec![Essential { description: "reaction to an event that has waited", matches: has_waited }]
    }

    fn define(&self, definitions: &mut Definitions) {
        let reaction = REACTION.replace("TTL", &TTL_SECONDS.to_string());
        let reaction = reaction.replace("TARGETS", &json!(NATIVES).to_string());
        definitions.files.push(("backlog.sls", reaction.replace("MARK", &definitions.mark)));

        let rule = json!({"name": NAME, "files": ["salt://backlog.sls"]});
        definitions.add_rule("backlog/*", rule);
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        self.set_paused(operator, round % CYCLE_EVENTS < PAUSED_EVENTS).await?;

        let note = if self.is_paused { WAITED } else { "prompt" };
        let event = SendEventRequest { tag: format!("{NAME}/{round:06}/{note}"), data: Map::new() };
        let outcome = operator.write(SendEvent.body(&event)).await.map(drop);
        self.events.push((self.token(round), outcome));
        Ok(())
    }

    async fn end(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        self.set_paused(operator, false).await
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = Vec::new();
        for (token, outcome) in &self.events {
            let times = outcome.times_given(!evidence.runs_of(token).is_empty());
            violations.extend(evidence.check_runs(token, &NATIVES, &times));
        }
        for minion in NATIVES {
            violations.extend(self.check_order(evidence, minion));
        }
        violations
    }
}

impl Backlog {
    async fn set_paused(&mut self, operator: &mut Operator, is_paused: bool) -> anyhow::Result<()> {
        if is_paused && !self.is_paused {
            operator.demand(PauseAutomation { id: NAME.into() }.into()).await?;
        } else if !is_paused && self.is_paused {
            operator.demand(ResumeAutomation { id: NAME.into() }.into()).await?;
        }
        self.is_paused = is_paused;
        Ok(())
    }

    /// Checks that each run on `minion` started after that of the previous event had ended. An
    /// event with an unknown outcome may be committed late, so it has no place in the order.
    fn check_order(&self, evidence: &Evidence, minion: &str) -> Vec<String> {
        let mut runs: Vec<&Run> = Vec::new();
        for (token, outcome) in &self.events {
            if matches!(outcome, Outcome::Acknowledged(())) {
                runs.extend(evidence.runs_of(token).into_iter().find(|run| run.minion == minion));
            }
        }

        let mut violations = Vec::new();
        for (earlier, later) in runs.iter().zip(runs.iter().skip(1)) {
            // A run that a crash has cut short has no end.
            if later.start < earlier.end.unwrap_or(earlier.start) {
                violations.push(format!(
                    "{} did not wait for {} on {minion}",
                    later.token, earlier.token
                ));
            }
        }
        violations
    }
}

fn has_waited(run: &Run) -> bool {
    run.workload() == NAME && run.note == WAITED
}

#[test]
fn swapped_and_overlapping_reactions_are_found() {
    let check = |first: Outcome<()>, steps: &[&str]| {
        let log: Vec<String> = steps.iter().map(|step| step.replace(' ', " minion-1 ")).collect();
        let evidence = Evidence::made_up(&log.iter().map(String::as_str).collect::<Vec<_>>());
        let events = vec![("a".into(), first), ("b".into(), Outcome::Acknowledged(()))];
        Backlog { events, is_paused: false }.check_order(&evidence, "minion-1")
    };
    let sent = || Outcome::Acknowledged(());
    let swapped = ["start b", "end b", "start a", "end a"];

    assert!(check(sent(), &["start a", "end a", "start b", "end b"]).is_empty());
    assert!(check(sent(), &["start a", "start b", "end b"]).is_empty());
    assert!(check(Outcome::Unknown, &swapped).is_empty());
    assert_violation(&check(sent(), &swapped), "b did not wait for a");
    assert_violation(&check(sent(), &["start a", "start b", "end a", "end b"]), "did not wait");
}

#[test]
fn a_reaction_that_is_lost_or_doubled_on_one_minion_is_found() {
    let check = |runs: usize| {
        let others = ["start minion-1 a", "end minion-1 a", "start minion-2 a", "end minion-2 a"];
        let mut log = ["start minion-3 a", "end minion-3 a"].repeat(runs);
        log.extend(others);
        let events = vec![("a".into(), Outcome::Acknowledged(()))];
        Backlog { events, is_paused: false }.check(&Evidence::made_up(&log))
    };

    assert!(check(1).is_empty());
    assert_violation(&check(0), "lost on minion-3");
    assert_violation(&check(2), "started 2 times");
}
