//! Decides whether the answers that a highstate has recorded need to be sent to a master.
//!
//! A record is sent unless the master of the current session has confirmed the same one. A new
//! session starts afresh, because the minion's key may have been deleted or the cluster restored.
//! The master writes nothing if the cluster already has the record.

use saltern_wire::Value;
use saltern_wire::template_answers::{CallDigest, TemplateAnswers};
use std::collections::BTreeMap;

/// The number of highstates in a row whose changed answers are reported. After that, only answers
/// that equal those of the previous highstate are, so that a template which asks for the uptime
/// does not cause a log entry in every run.
const CHANGED_RUNS_MAX: u32 = 4;

/// The agent's knowledge of the earlier records of its host.
#[derive(Default)]
pub(super) struct AnswerReports {
    /// All answers of the previous highstate.
    previous: BTreeMap<CallDigest, Value>,
    /// The number of highstates in a row whose answers differed from those before.
    changed_runs: u32,
    /// The hash of the last record that the master of the current session has confirmed.
    confirmed: Option<blake3::Hash>,
}

impl AnswerReports {
    /// Removes the answers that keep changing from the record of a highstate. Returns whether the
    /// rest has to be sent.
    pub(super) fn handle_run(&mut self, answers: &mut TemplateAnswers) -> bool {
        let previous = std::mem::replace(&mut self.previous, answers.calls.clone());
        self.changed_runs =
            if previous == answers.calls { 0 } else { self.changed_runs.saturating_add(1) };
        if self.changed_runs > CHANGED_RUNS_MAX {
            answers.calls.retain(|call, value| previous.get(call) == Some(&*value));
        }

        // Another record may be stored even if its confirmation never arrives.
        self.confirmed.take_if(|confirmed| *confirmed != hash(answers));
        self.confirmed.is_none()
    }

    /// Records that the cluster has stored `answers`.
    pub(super) fn handle_committed(&mut self, answers: &TemplateAnswers) {
        self.confirmed = Some(hash(answers));
    }

    /// Forgets what the master of the session has confirmed.
    pub(super) fn handle_session_over(&mut self) {
        self.confirmed = None;
    }
}

fn hash(answers: &TemplateAnswers) -> blake3::Hash {
    blake3::hash(&saltern_wire::encode(answers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::function::Invocation;

    /// Returns a record with one constant answer, and one that is `uptime`.
    fn record(uptime: u32) -> TemplateAnswers {
        let calls = [("status.nproc", 2), ("status.uptime", uptime)].map(|(function, value)| {
            let call = Invocation { function: function.into(), ..Invocation::default() };
            (CallDigest::of(&call), value.into())
        });
        TemplateAnswers { calls: calls.into(), ..TemplateAnswers::default() }
    }

    /// Finishes a highstate. Returns the number of answers in its report, if it needs one.
    fn run(reports: &mut AnswerReports, uptime: u32) -> Option<usize> {
        let mut answers = record(uptime);
        if !reports.handle_run(&mut answers) {
            return None;
        }
        reports.handle_committed(&answers);
        Some(answers.calls.len())
    }

    #[test]
    fn a_record_is_sent_again_only_if_the_cluster_may_have_another() {
        let mut reports = AnswerReports::default();
        assert_eq!(run(&mut reports, 1), Some(2));
        assert_eq!(run(&mut reports, 1), None);

        reports.handle_session_over();
        assert_eq!(run(&mut reports, 1), Some(2));

        assert!(reports.handle_run(&mut record(2)));
        assert_eq!(run(&mut reports, 1), Some(2));
    }

    #[test]
    fn an_answer_that_keeps_changing_is_left_out_until_it_settles() {
        let mut reports = AnswerReports::default();

        let sent: Vec<usize> = (0..50).filter_map(|uptime| run(&mut reports, uptime)).collect();

        assert_eq!(sent, [2, 2, 2, 2, 1]);
        assert_eq!(run(&mut reports, 49), Some(2));
    }
}
