//! The state of one running job as an operator waits for it: who returned, who will not, who is
//! still owed.
//!
//! Pure: events and views go in, what is new comes out. A stream that broke and was taken up at
//! another master tells the same returns again; each minion counts once, and the first return
//! stays.

use super::EXIT_MISSING;
use crate::output::document;
use saltern_wire::api::{JobEvent, JobView, Missing, ReturnView, Submitted};
use saltern_wire::batch::BatchView;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// One job's returns so far.
#[derive(Debug, Clone)]
pub struct Tally {
    /// The job.
    pub jid: JobId,
    /// `module.function`.
    pub function: String,
    targeted: BTreeSet<MinionId>,
    returns: BTreeMap<MinionId, ReturnView>,
    missing: BTreeMap<MinionId, Missing>,
    batch: Option<BatchView>,
}

/// What an event meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A batch went on, or was paused, resumed or ended.
    Batch(BatchView),
    /// A minion returned for the first time.
    Returned(MinionId),
    /// A minion will not return.
    GivenUp(MinionId),
    /// Known already, or about a minion that was not targeted.
    Nothing,
    /// Every target is settled.
    Done,
}

impl Tally {
    /// A job of which nothing is known but for whom it is.
    pub fn new(function: String, submitted: Submitted) -> Self {
        let missing: BTreeMap<_, _> = submitted
            .unmatched
            .into_iter()
            .map(|missing| (missing.minion.clone(), missing))
            .collect();

        let targeted = submitted.targeted.into_iter().chain(missing.keys().cloned()).collect();
        Self {
            jid: submitted.jid,
            function,
            targeted,
            returns: BTreeMap::new(),
            missing,
            batch: None,
        }
    }

    /// Takes in one event.
    pub fn handle_event(&mut self, event: JobEvent) -> Step {
        match event {
            JobEvent::Return { minion, view } => self.returned(minion, view),
            JobEvent::Missing(missing) if self.owes(&missing.minion) => {
                let minion = missing.minion.clone();
                self.missing.insert(minion.clone(), missing);
                Step::GivenUp(minion)
            }
            JobEvent::Missing(_) => Step::Nothing,
            JobEvent::Batch(batch) => {
                self.batch = Some(batch);
                Step::Batch(batch)
            }
            JobEvent::Done { .. } => Step::Done,
        }
    }

    /// Whether the turn of some minions is still to come, as far as is known.
    pub fn has_turns_to_come(&self) -> bool {
        self.batch.is_some_and(|batch| batch.held > 0 && !batch.status.paused)
    }

    /// Takes in the whole job; gives the minions whose returns are new, sorted.
    pub fn handle_view(&mut self, view: JobView) -> Vec<MinionId> {
        let mut new = Vec::new();
        for (minion, view) in view.returns {
            if let Step::Returned(minion) = self.returned(minion, view) {
                new.push(minion);
            }
        }

        for missing in view.missing {
            if self.owes(&missing.minion) {
                self.missing.insert(missing.minion.clone(), missing);
            }
        }
        new
    }

    /// Writes down why nothing can be said of those who are still owed.
    pub fn handle_silence(&mut self, reason: &str) {
        for minion in self.owed() {
            let missing = Missing::new(minion.clone(), Progress::Waiting, reason);
            self.missing.entry(minion).or_insert(missing);
        }
    }

    fn returned(&mut self, minion: MinionId, view: ReturnView) -> Step {
        if !self.owes(&minion) {
            return Step::Nothing;
        }
        self.missing.remove(&minion);
        self.returns.insert(minion.clone(), view);
        Step::Returned(minion)
    }

    fn owes(&self, minion: &MinionId) -> bool {
        self.targeted.contains(minion) && !self.returns.contains_key(minion)
    }

    /// Minions that have not returned, sorted.
    pub fn owed(&self) -> Vec<MinionId> {
        self.targeted.iter().filter(|minion| self.owes(minion)).cloned().collect()
    }

    /// Whether something is known of every target.
    pub fn is_settled(&self) -> bool {
        self.targeted
            .iter()
            .all(|minion| self.returns.contains_key(minion) || self.missing.contains_key(minion))
    }

    /// The returns, by minion.
    pub fn returns(&self) -> &BTreeMap<MinionId, ReturnView> {
        &self.returns
    }

    /// Who has not returned, with the reason where one is known.
    pub fn missing(&self) -> Vec<Missing> {
        let unknown = |minion: MinionId| {
            let reason = "the master gave no reason".to_owned();
            self.missing.get(&minion).cloned().unwrap_or(Missing::new(
                minion,
                Progress::Waiting,
                reason,
            ))
        };
        self.owed().into_iter().map(unknown).collect()
    }

    /// How many returned a failure.
    pub fn failures(&self) -> usize {
        self.returns.values().filter(|view| !view.success).count()
    }

    /// 0 if every minion returned success, 1 if one failed, 3 if one did not return.
    pub fn exit_code(&self) -> u8 {
        match (self.failures(), self.owed().is_empty()) {
            (0, true) => 0,
            (0, false) => EXIT_MISSING,
            _ => 1,
        }
    }

    /// The one document of `run -o json`.
    pub fn document(&self) -> Value {
        document(&RunDocument {
            jid: self.jid,
            fun: &self.function,
            targeted: self.targeted.iter().collect(),
            returns: self.returns.iter().map(|(minion, view)| (minion, view.into())).collect(),
            missing: self
                .missing()
                .into_iter()
                .map(|Missing { minion, reason, .. }| Absent { minion, reason })
                .collect(),
        })
    }

    /// One line of `run -o ndjson`; `None` if the minion has not returned.
    pub fn line(&self, minion: &MinionId) -> Option<Value> {
        Some(document(&RunLine::Returned { minion, returned: self.returns.get(minion)?.into() }))
    }

    /// Salt's `--summary`.
    pub fn summary(&self) -> String {
        let rule = "-".repeat(43);
        let targeted = self.targeted.len();
        let returned = self.returns.len();
        format!(
            "\n\n\
             {rule}\n\
             Summary\n\
             {rule}\n\
             # of minions targeted: {targeted}\n\
             # of minions returned: {returned}\n\
             # of minions that did not return: {}\n\
             # of minions with errors: {}\n\
             {rule}\n",
            targeted - returned,
            self.failures()
        )
    }
}

/// A job with its returns.
#[derive(Serialize, JsonSchema)]
pub(super) struct RunDocument<'a> {
    jid: JobId,
    fun: &'a str,
    targeted: Vec<&'a MinionId>,
    returns: BTreeMap<&'a MinionId, Return<'a>>,
    missing: Vec<Absent>,
}

/// One minion's return, or why it has none.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum RunLine<'a> {
    Returned {
        minion: &'a MinionId,
        #[serde(flatten)]
        returned: Return<'a>,
    },
    Missing {
        minion: &'a MinionId,
        missing: &'a str,
    },
}

#[derive(Serialize, JsonSchema)]
struct Absent {
    minion: MinionId,
    reason: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Return<'a> {
    r#return: &'a Value,
    retcode: i32,
    success: bool,
    master: &'a str,
}

impl<'a> From<&'a ReturnView> for Return<'a> {
    fn from(view: &'a ReturnView) -> Self {
        Self {
            r#return: &view.value,
            retcode: view.retcode,
            success: view.success,
            master: &view.master,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogIndex;
    use serde_json::json;

    fn id(text: &str) -> MinionId {
        MinionId::new(text).expect("an id")
    }

    fn view(value: Value, retcode: i32) -> ReturnView {
        let success = retcode == 0;
        let state = if retcode == 0 { Progress::Returned } else { Progress::Failed };
        ReturnView { value, retcode, success, state, master: "m1".into(), duration_ms: 3 }
    }

    fn tally() -> Tally {
        let jid = "20261123000630290107".parse().expect("a jid");
        Tally::new(
            "test.ping".into(),
            Submitted { jid, targeted: vec![id("web-a"), id("web-b")], unmatched: Vec::new() },
        )
    }

    fn gone(minion: &str, reason: &str) -> JobEvent {
        JobEvent::Missing(Missing::new(id(minion), Progress::Expired, reason))
    }

    fn returned(minion: &str, value: Value, retcode: i32) -> JobEvent {
        JobEvent::Return { minion: id(minion), view: view(value, retcode) }
    }

    #[test]
    fn each_minion_counts_once_and_the_first_return_stays() {
        let mut tally = tally();
        assert_eq!(tally.handle_event(returned("web-a", json!(1), 0)), Step::Returned(id("web-a")));
        assert_eq!(tally.handle_event(returned("web-a", json!(2), 0)), Step::Nothing);
        assert_eq!(tally.handle_event(returned("stranger", json!(1), 0)), Step::Nothing);
        assert_eq!(tally.returns()[&id("web-a")].value, json!(1));
        assert_eq!(tally.owed(), [id("web-b")]);
        assert_eq!(tally.exit_code(), 3);
    }

    #[test]
    fn a_late_return_replaces_expired() {
        let mut tally = tally();
        assert_eq!(tally.handle_event(gone("web-b", "expired")), Step::GivenUp(id("web-b")));
        assert_eq!(tally.missing().len(), 2);
        assert!(!tally.is_settled());
        assert_eq!(
            tally.handle_event(returned("web-b", json!(true), 0)),
            Step::Returned(id("web-b"))
        );
        assert_eq!(tally.handle_event(gone("web-b", "expired")), Step::Nothing);
        assert_eq!(
            tally.handle_event(returned("web-a", json!(true), 1)),
            Step::Returned(id("web-a"))
        );
        assert!(tally.is_settled() && tally.missing().is_empty());
        assert_eq!(tally.handle_event(JobEvent::Done { revision: LogIndex(9) }), Step::Done);
        assert_eq!(tally.exit_code(), 1);
    }

    #[test]
    fn the_document_holds_every_minion() {
        let mut tally = tally();
        tally.handle_event(returned("web-a", json!(true), 0));
        tally.handle_event(gone("web-b", "expired"));
        let expect = json!({
            "jid": "20261123000630290107", "fun": "test.ping", "targeted": ["web-a", "web-b"],
            "returns": {"web-a": {"return": true, "retcode": 0, "success": true, "master": "m1"}},
            "missing": [{"minion": "web-b", "reason": "expired"}],
        });
        assert_eq!(tally.document(), expect);

        let line = json!({"minion": "web-a", "return": true, "retcode": 0, "success": true, "master": "m1"});
        assert_eq!(tally.line(&id("web-a")), Some(line));
        assert_eq!(tally.line(&id("web-b")), None);
    }

    #[test]
    fn no_minion_is_silently_missing() {
        let mut tally = tally();
        tally.handle_silence("no master is reachable");
        let reasons: Vec<String> =
            tally.missing().into_iter().map(|missing| missing.reason).collect();
        assert_eq!(reasons, ["no master is reachable", "no master is reachable"]);
    }

    #[test]
    fn the_summary_is_salts() {
        let mut tally = tally();
        tally.handle_event(returned("web-a", json!(true), 0));

        let expect = "

-------------------------------------------
Summary
-------------------------------------------
# of minions targeted: 2
# of minions returned: 1
# of minions that did not return: 1
# of minions with errors: 0
-------------------------------------------
";
        assert_eq!(tally.summary(), expect);
    }
}
