//! Reactor rules. An acknowledged event is committed once, and each committed event causes one run
//! (P14).
//!
//! A stock minion may drop an event or send it twice, so only the second half holds for its events.

use super::{Definitions, Workload};
use crate::everything::evidence::{Evidence, JobResult, assert_violation};
use crate::everything::fleet::{Kind, MINIONS, STOCK};
use crate::everything::operator::{END_TIMEOUT, Operator, Outcome, TTL_SECONDS, job};
use async_trait::async_trait;
use saltern_api_types::endpoints::{Endpoint, SendEvent};
use saltern_api_types::event::SendEventRequest;
use saltern_wire::Map;
use saltern_wire::job::Progress;
use serde_json::json;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The reaction to the event `everything/NUMBER/TARGET`.
const REACTION: &str = "
mark:
  local.cmd.run:
    - tgt: {{ tag.split('/')[2] }}
    - arg: [\"MARK rules-{{ tag.split('/')[1] }} 0\"]
    - timeout: TTL
";

/// The workload in which the minions and an operator take turns to send events.
#[derive(Default)]
pub struct Rules {
    events: Vec<Event>,
}

struct Event {
    tag: String,
    token: String,
    target: &'static str,
    sending: Sending,
}

/// The way in which an event was sent.
enum Sending {
    /// An operator has posted it.
    Posted(Outcome<()>),
    /// This minion was to send it, in a job with this id.
    Job(&'static str, Outcome<String>),
}

impl Sending {
    /// Returns how many times the event may be committed.
    fn times(&self, evidence: &Evidence) -> RangeInclusive<usize> {
        match self {
            Self::Posted(outcome) => outcome.times(),
            Self::Job(_, Outcome::Refused) => 0..=0,
            Self::Job(STOCK, _) => 0..=usize::MAX,
            Self::Job(minion, Outcome::Acknowledged(jid)) => {
                usize::from(!evidence.is_job_cut_short(jid, minion))..=1
            }
            Self::Job(_, Outcome::Unknown) => 0..=1,
        }
    }
}

#[async_trait(?Send)]
impl Workload for Rules {
    fn name(&self) -> &'static str {
        "rules"
    }

    fn define(&self, definitions: &mut Definitions) {
        let reaction = REACTION.replace("TTL", &TTL_SECONDS.to_string());
        definitions.files.push(("reaction.sls", reaction.replace("MARK", &definitions.mark)));

        let rule = json!({"name": "mark", "files": ["salt://reaction.sls"], "from": "*"});
        definitions.add_rule("everything/*", rule);
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        // There is one more sender than there are targets, so all pairs occur.
        let target = MINIONS[round % MINIONS.len()];
        let tag = format!("everything/{round:06}/{target}");
        let sending = match MINIONS.get(round % (MINIONS.len() + 1)) {
            Some(&sender) => {
                let outcome = operator.submit_and_linger(&job(&[sender], "event.send", &tag)).await;
                Sending::Job(sender, outcome.map(|jid| jid.to_string()))
            }
            None => {
                let event = SendEventRequest { tag: tag.to_string(), data: Map::new() };
                Sending::Posted(operator.write(SendEvent.body(&event)).await.map(drop))
            }
        };

        let token = self.token(round);
        self.events.push(Event { tag, token, target, sending });
        Ok(())
    }

    /// Goes on if the faults have kept all events of the operator from being acknowledged.
    async fn end(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        let deadline = operator.context.now() + END_TIMEOUT;
        while !has_acknowledged_post(&self.events) && operator.context.now() < deadline {
            let round = self.events.len();
            self.operate(operator, round).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        [check_events(&self.events, evidence), check_senders(&self.events, evidence)].concat()
    }
}

fn has_acknowledged_post(events: &[Event]) -> bool {
    events.iter().any(|event| matches!(event.sending, Sending::Posted(Outcome::Acknowledged(()))))
}

/// Checks that the operator and each kind of minion have sent an event that was committed once. A
/// stock minion sends a copy to each master, so this shows that the cluster recognizes the copies.
fn check_senders(events: &[Event], evidence: &Evidence) -> Vec<String> {
    let mut violations = Vec::new();
    for kind in Kind::ALL {
        let is_from_kind = |event: &Event| {
            matches!(event.sending, Sending::Job(sender, _) if Kind::of(sender) == kind)
                && evidence.events.get(&event.tag) == Some(&1)
        };
        if !events.iter().any(is_from_kind) {
            violations.push(format!("no event from {kind:?} has exactly one row"));
        }
    }

    if !has_acknowledged_post(events) {
        violations.push("no event of the operator was acknowledged".into());
    }
    violations
}

fn check_events(events: &[Event], evidence: &Evidence) -> Vec<String> {
    let mut violations = Vec::new();
    for Event { tag, token, target, sending } in events {
        let rows = evidence.events.get(tag).copied().unwrap_or_default();
        let times = sending.times(evidence);
        if !times.contains(&rows) {
            violations.push(format!("the event {tag} has {rows} rows, not {times:?}"));
        }
        violations.extend(evidence.check_runs(token, &[*target], &(rows..=rows)));
    }
    violations
}

#[test]
fn lost_and_doubled_events_and_reactions_are_found() {
    let check = |sender: &'static str, rows: usize, runs: usize| {
        let mut evidence = Evidence::made_up(&["start minion-3 a", "end minion-3 a"].repeat(runs));
        evidence.events.insert("tag".into(), rows);
        evidence.results.push(JobResult::made_up(sender, "event.send", Progress::Returned));

        let sending = Sending::Job(sender, Outcome::Acknowledged("1".into()));
        let event = Event { tag: "tag".into(), token: "a".into(), target: "minion-3", sending };
        check_events(&[event], &evidence)
    };

    assert!(check("minion-1", 1, 1).is_empty());
    assert_violation(&check("minion-1", 0, 0), "has 0 rows");
    assert_violation(&check("minion-1", 2, 2), "has 2 rows");
    assert_violation(&check("minion-1", 1, 0), "lost");
    assert!(check(STOCK, 0, 0).is_empty() && check(STOCK, 2, 2).is_empty());
    assert_violation(&check(STOCK, 1, 2), "started 2 times");
}

#[test]
fn each_sender_needs_an_event_with_one_row() {
    let event = |tag: &str, sending: Sending| Event {
        tag: tag.into(),
        token: "a".into(),
        target: STOCK,
        sending,
    };
    let sent = MINIONS.map(|minion| event(minion, Sending::Job(minion, Outcome::Unknown)));
    let mut events = Vec::from(sent);
    let rows = MINIONS.map(|minion| (minion.to_owned(), 1));
    let mut evidence = Evidence { events: rows.into(), ..Evidence::default() };
    assert_violation(&check_senders(&events, &evidence), "operator");

    events.push(event("posted", Sending::Posted(Outcome::Acknowledged(()))));
    assert!(check_senders(&events, &evidence).is_empty());

    evidence.events.insert(STOCK.into(), 3);
    assert_violation(&check_senders(&events, &evidence), "Stock");
}
