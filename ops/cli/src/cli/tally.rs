//! Tracks the results of one job while the CLI waits for it: which minions have returned, which
//! never will, and which are still outstanding.
//!
//! This module does no I/O. It receives job events and job views, and reports which results are
//! new. When a broken event stream is resumed at another master, that master sends the same returns
//! again. Each minion is therefore counted once, and its first return is kept.

use super::EXIT_MISSING;
use crate::output::document;
use saltern_api_types::{JobEvent, JobView, MissingMinion, ReturnView, SubmittedJob};
use saltern_model::batch::BatchView;
use saltern_wire::job::Progress;
use saltern_wire::text::plural;
use saltern_wire::{JobId, MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The returns that the CLI has received so far for one job, and the minions that are still
/// missing.
#[derive(Debug, Clone)]
pub struct Tally {
    /// The id of the job.
    pub jid: JobId,
    /// The job's function, as `module.function`.
    pub function: String,
    /// All targeted minions, including listed ids that matched no accepted minion.
    targeted: BTreeSet<MinionId>,
    returns: BTreeMap<MinionId, ReturnView>,
    /// The reasons why minions have not returned, for those minions where a reason is known.
    missing: BTreeMap<MinionId, MissingMinion>,
}

/// The effect that one job event had on a [`Tally`], the CLI's record of a job's returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TallyUpdate {
    /// The job's batch advanced, or was paused, resumed or ended.
    Batch(BatchView),
    /// A minion returned for the first time.
    Returned(MinionId),
    /// A minion will not return.
    GivenUp(MinionId),
    /// The event was a duplicate, or concerned a minion that was not targeted.
    Ignored,
    /// Every targeted minion has a final outcome.
    Done,
}

impl Tally {
    /// Creates the record of returns for a newly submitted job, with no returns yet. Minion ids
    /// that the target lists but that match no accepted minion count as missing from the start.
    pub fn new(function: String, submitted: SubmittedJob) -> Self {
        let missing: BTreeMap<_, _> = submitted
            .unmatched
            .into_iter()
            .map(|missing| (missing.minion.clone(), missing))
            .collect();

        let targeted = submitted.targeted.into_iter().chain(missing.keys().cloned()).collect();
        Self { jid: submitted.jid, function, targeted, returns: BTreeMap::new(), missing }
    }

    /// Records one job event and returns its effect on the tally.
    pub fn handle_event(&mut self, event: JobEvent) -> TallyUpdate {
        match event {
            JobEvent::Return { minion, view } => self.record_return(minion, view),
            JobEvent::Missing(missing) if self.is_pending(&missing.minion) => {
                let minion = missing.minion.clone();
                self.missing.insert(minion.clone(), missing);
                TallyUpdate::GivenUp(minion)
            }
            JobEvent::Missing(_) => TallyUpdate::Ignored,
            JobEvent::Batch(batch) => TallyUpdate::Batch(batch),
            JobEvent::Done { .. } => TallyUpdate::Done,
        }
    }

    /// Records the returns and missing minions in `view`, the job as fetched from a master. Returns
    /// the minions whose returns are new, sorted by id.
    pub fn handle_view(&mut self, view: JobView) -> Vec<MinionId> {
        let mut new = Vec::new();
        for (minion, view) in view.returns {
            if let TallyUpdate::Returned(minion) = self.record_return(minion, view) {
                new.push(minion);
            }
        }

        for missing in view.missing {
            if self.is_pending(&missing.minion) {
                self.missing.insert(missing.minion.clone(), missing);
            }
        }
        new
    }

    /// Records `reason` for every minion that has not returned and has no reason yet. Used when no
    /// master could be queried about the job.
    pub fn mark_pending_as_missing(&mut self, reason: &str) {
        for minion in self.pending() {
            let missing = MissingMinion::new(minion.clone(), Progress::Waiting, reason);
            self.missing.entry(minion).or_insert(missing);
        }
    }

    /// Stores the return of `minion`, unless the minion was not targeted or has already returned.
    fn record_return(&mut self, minion: MinionId, view: ReturnView) -> TallyUpdate {
        if !self.is_pending(&minion) {
            return TallyUpdate::Ignored;
        }
        self.missing.remove(&minion);
        self.returns.insert(minion.clone(), view);
        TallyUpdate::Returned(minion)
    }

    /// Returns whether `minion` was targeted and has not returned.
    fn is_pending(&self, minion: &MinionId) -> bool {
        self.targeted.contains(minion) && !self.returns.contains_key(minion)
    }

    /// Returns the targeted minions that have not returned, sorted by id.
    pub fn pending(&self) -> Vec<MinionId> {
        self.targeted.iter().filter(|minion| self.is_pending(minion)).cloned().collect()
    }

    /// Returns whether every targeted minion has either returned or a known reason for being
    /// missing.
    pub fn is_settled(&self) -> bool {
        self.targeted
            .iter()
            .all(|minion| self.returns.contains_key(minion) || self.missing.contains_key(minion))
    }

    /// Returns the results received so far, by minion id.
    pub fn returns(&self) -> &BTreeMap<MinionId, ReturnView> {
        &self.returns
    }

    /// Returns the results received so far, so that the caller can merge in those of a later job.
    pub fn returns_mut(&mut self) -> &mut BTreeMap<MinionId, ReturnView> {
        &mut self.returns
    }

    /// Returns the minions that have not returned, each with the reason. A placeholder is used if
    /// no master gave a reason.
    pub fn missing(&self) -> Vec<MissingMinion> {
        let with_reason = |minion: MinionId| {
            let reason = "the master gave no reason why this minion has not returned".to_owned();
            self.missing.get(&minion).cloned().unwrap_or(MissingMinion::new(
                minion,
                Progress::Waiting,
                reason,
            ))
        };
        self.pending().into_iter().map(with_reason).collect()
    }

    /// Returns the number of minions that returned without success, including those left out.
    pub fn failures(&self) -> usize {
        self.returns.values().filter(|view| !view.success).count()
    }

    /// Returns the message that some returns lack their output, or `None` if none does.
    pub fn dropped_notice(&self) -> Option<String> {
        let count = self.returns.values().filter(|view| view.output_dropped).count();
        (count > 0).then(|| {
            format!(
                "the output of {} was dropped because of a quota; see `saltern doctor`",
                plural(count, "minion")
            )
        })
    }

    /// Returns the exit code for the job: 1 if any minion failed, else 3 if any did not return, was
    /// left out or had its output dropped, else 0.
    pub fn exit_code(&self) -> u8 {
        if self.returns.values().any(ReturnView::is_failure) {
            return 1;
        }
        let is_complete = self.returns.values().all(ReturnView::is_complete_success);
        if is_complete && self.pending().is_empty() { 0 } else { EXIT_MISSING }
    }

    /// Returns the JSON document that `run -o json` prints.
    pub fn document(&self) -> Value {
        document(&RunDocument {
            jid: self.jid,
            fun: &self.function,
            targeted: self.targeted.iter().collect(),
            returns: self.returns.iter().map(|(minion, view)| (minion, view.into())).collect(),
            missing: self
                .missing()
                .into_iter()
                .map(|MissingMinion { minion, reason, .. }| Absent { minion, reason })
                .collect(),
        })
    }

    /// Returns the line that `run -o ndjson` prints for `minion`, or `None` if the minion has not
    /// returned.
    pub fn line(&self, minion: &MinionId) -> Option<Value> {
        Some(document(&RunLine::Returned { minion, returned: self.returns.get(minion)?.into() }))
    }

    /// Returns the summary text in the format of Salt's `--summary`.
    pub fn summary(&self) -> String {
        let rule = "-".repeat(43);
        let targeted = self.targeted.len();
        let left_out = self.returns.values().filter(|view| view.state == Progress::LeftOut).count();
        let returned = self.returns.len() - left_out;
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
            self.failures() - left_out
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

/// One minion's return, or the reason why the minion did not return.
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
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    output_dropped: bool,
}

impl<'a> From<&'a ReturnView> for Return<'a> {
    fn from(view: &'a ReturnView) -> Self {
        Self {
            r#return: &view.value,
            retcode: view.retcode,
            success: view.success,
            master: &view.master,
            output_dropped: view.output_dropped,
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
        ReturnView {
            value,
            retcode,
            success,
            state,
            master: "m1".into(),
            duration_ms: 3,
            output_dropped: false,
        }
    }

    fn tally() -> Tally {
        let jid = "20261123000630290107".parse().expect("a jid");
        Tally::new(
            "test.ping".into(),
            SubmittedJob {
                jid,
                targeted: vec![id("web-a"), id("web-b")],
                unmatched: Vec::new(),
                notices: Vec::new(),
            },
        )
    }

    fn missing_event(minion: &str, reason: &str) -> JobEvent {
        JobEvent::Missing(MissingMinion::new(id(minion), Progress::Expired, reason))
    }

    fn return_event(minion: &str, value: Value, retcode: i32) -> JobEvent {
        JobEvent::Return { minion: id(minion), view: view(value, retcode) }
    }

    #[test]
    fn each_minion_counts_once_and_the_first_return_stays() {
        let mut tally = tally();
        assert_eq!(
            tally.handle_event(return_event("web-a", json!(1), 0)),
            TallyUpdate::Returned(id("web-a"))
        );
        assert_eq!(tally.handle_event(return_event("web-a", json!(2), 0)), TallyUpdate::Ignored);
        assert_eq!(tally.handle_event(return_event("stranger", json!(1), 0)), TallyUpdate::Ignored);
        assert_eq!(tally.returns()[&id("web-a")].value, json!(1));
        assert_eq!(tally.pending(), [id("web-b")]);
        assert_eq!(tally.exit_code(), 3);
    }

    #[test]
    fn a_minion_that_was_left_out_is_neither_a_success_nor_a_failure() {
        let mut tally = tally();
        let view = ReturnView { state: Progress::LeftOut, ..view(json!("Left out: frozen"), 3) };

        tally.handle_event(return_event("web-a", json!(true), 0));
        tally.handle_event(JobEvent::Return { minion: id("web-b"), view });

        assert_eq!(tally.exit_code(), EXIT_MISSING);
    }

    #[test]
    fn a_late_return_replaces_expired() {
        let mut tally = tally();
        assert_eq!(
            tally.handle_event(missing_event("web-b", "expired")),
            TallyUpdate::GivenUp(id("web-b"))
        );
        assert_eq!(tally.missing().len(), 2);
        assert!(!tally.is_settled());
        assert_eq!(
            tally.handle_event(return_event("web-b", json!(true), 0)),
            TallyUpdate::Returned(id("web-b"))
        );
        assert_eq!(tally.handle_event(missing_event("web-b", "expired")), TallyUpdate::Ignored);
        assert_eq!(
            tally.handle_event(return_event("web-a", json!(true), 1)),
            TallyUpdate::Returned(id("web-a"))
        );
        assert!(tally.is_settled() && tally.missing().is_empty());
        assert_eq!(
            tally.handle_event(JobEvent::Done { log_index: LogIndex(9) }),
            TallyUpdate::Done
        );
        assert_eq!(tally.exit_code(), 1);
    }

    #[test]
    fn document_lists_returned_and_missing_minions() {
        let mut tally = tally();
        tally.handle_event(return_event("web-a", json!(true), 0));
        tally.handle_event(missing_event("web-b", "expired"));
        let expect = json!({
            "jid": "20261123000630290107", "fun": "test.ping", "targeted": ["web-a", "web-b"],
            "returns": {"web-a": {"return": true, "retcode": 0, "success": true, "master": "m1"}},
            "missing": [{"minion": "web-b", "reason": "expired"}],
        });
        assert_eq!(tally.document(), expect);

        let line = json!({
            "minion": "web-a", "return": true, "retcode": 0, "success": true, "master": "m1"
        });
        assert_eq!(tally.line(&id("web-a")), Some(line));
        assert_eq!(tally.line(&id("web-b")), None);
    }

    #[test]
    fn no_minion_is_silently_missing() {
        let mut tally = tally();
        tally.mark_pending_as_missing("no master is reachable");
        let reasons: Vec<String> =
            tally.missing().into_iter().map(|missing| missing.reason).collect();
        assert_eq!(reasons, ["no master is reachable", "no master is reachable"]);
    }

    #[test]
    fn summary_has_salts_format() {
        let mut tally = tally();
        tally.handle_event(return_event("web-a", json!(true), 0));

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
