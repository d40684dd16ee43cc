//! Decides what a minion does when the masters reply to its claim of a slot in a batch (P17). A
//! slot is the minion's permission to run a batched job.
//!
//! ```text
//!   offer ─▶ Journal(Claimed), Claim ─┬─ confirmed ─▶ Journal(Confirmed), Start
//!                                     ├─ killed ────▶ Journal(Confirmed), Conclude
//!                                     └─ denied ────▶ Journal(Settled)
//! ```
//!
//! The claim is written to the journal before it is sent, because the masters keep a confirmed slot
//! occupied until they have a return. An agent that restarts finds the claim in its journal and
//! sends it again. The confirmation is written before the job starts, so the job starts at most
//! once.

use super::{Action, Rules, start_action, unchecked_call_reason};
use crate::ledger::{Entry, LedgerStatus};
use saltern_states::policy;
use saltern_wire::batch::SlotVerdict;
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, Outcome, OutcomeKind};
use saltern_wire::{JobId, Value};

impl Rules {
    /// Decides what to do with the batched job `jid`, now that the masters have replied to this
    /// minion's claim of a slot (its permission to run the job now).
    ///
    /// Returns no action unless the job still waits for that reply.
    pub fn handle_slot(&mut self, jid: JobId, verdict: &SlotVerdict) -> Vec<Action> {
        if !matches!(self.ledger.get(jid), Some(LedgerStatus::Claimed { .. })) {
            return Vec::new();
        }

        let startable = match verdict {
            SlotVerdict::Confirmed(signed) => self.check_confirmed(jid, signed),
            SlotVerdict::Killed => {
                Err("the job was killed while this minion was waiting for its slot in the batch; \
                     submit it again if it is still needed"
                    .to_owned())
            }
            SlotVerdict::Denied => {
                let entry = Entry::Settled { jid };
                self.ledger.apply(&entry);
                return vec![Action::Journal(vec![entry])];
            }
        };

        let entry = Entry::Confirmed { jid };
        self.ledger.apply(&entry);
        let action = match startable {
            Ok(job) => start_action(job),
            Err(reason) => Action::Conclude(jid, Box::new(not_started(&reason))),
        };
        vec![Action::Journal(vec![entry]), action]
    }

    /// Verifies the signed job that the masters sent with their permission to start the batched job
    /// `jid`, and returns it. Fails with the reason why the job must not start.
    ///
    /// The job was already checked when it was offered, but the agent may have restarted since,
    /// with another version or configuration.
    fn check_confirmed(&self, jid: JobId, signed: &Signed<Job>) -> Result<Job, String> {
        let peeked = signed.decode_unverified().map_err(|error| error.to_string())?;
        let job = self
            .trust
            .check_job(signed, &peeked)
            .map_err(|refusal| refusal.to_string())?
            .into_inner();

        let is_for_me = self.ordinal.is_some_and(|ordinal| job.is_for(ordinal));
        if job.jid != jid || !is_for_me {
            return Err(format!(
                "the master confirmed the batch slot for job {}, which this minion did not \
                 request; this is a bug, please report it",
                job.jid
            ));
        }

        if let Some(reason) = unchecked_call_reason(&job) {
            return Err(reason.to_owned());
        }
        if let Some(reason) = policy::refusal(&self.salt, &job.invocation()) {
            return Err(reason);
        }

        Ok(job)
    }
}

/// Builds the outcome of a batched job that the masters have allowed to run but that will not
/// start. The outcome is a failure rather than a refusal, because a refusal would not free the
/// minion's slot in the batch.
fn not_started(reason: &str) -> Outcome {
    let value = Value::String(format!("The job was not started: {reason}"));
    Outcome { kind: OutcomeKind::Finished, success: false, retcode: 1, value, duration_ms: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job_rules::JobCapacity;
    use crate::ledger::Ledger;
    use crate::testing::{job, master, offer, rules, time};

    fn batched(function: &str) -> Job {
        Job { batched: true, ..job(1, function) }
    }

    fn confirmed(job: &Job) -> SlotVerdict {
        SlotVerdict::Confirmed(Signed::new(job, &master(1)))
    }

    /// Returns rules that were offered `job` and have claimed its slot.
    fn claiming(job: &Job) -> Rules {
        let mut rules = rules(Ledger::default());
        let actions = rules.handle_offer(&offer(job, &master(1)), &JobCapacity::default());
        assert!(matches!(actions[..], [Action::Journal(_), Action::Claim(_)]), "{actions:?}");
        rules
    }

    /// Returns new rules that are rebuilt from the journal of `before`, as after a restart.
    fn restarted(before: &Rules) -> Rules {
        let mut ledger = Ledger::default();
        before.ledger().entries().iter().for_each(|entry| ledger.apply(entry));
        rules(ledger)
    }

    #[test]
    fn a_batched_job_starts_once_and_only_when_its_slot_is_confirmed() {
        for function in ["cmd.run", "test.ping", "no.such_function"] {
            let job = batched(function);
            let mut rules = restarted(&claiming(&job));
            let again = rules.handle_offer(&offer(&job, &master(1)), &JobCapacity::default());
            assert!(matches!(again[..], [Action::Ignore(..)]), "{again:?}");

            let actions = rules.handle_slot(job.jid, &confirmed(&job));
            assert!(matches!(actions[..], [Action::Journal(_), Action::Start(_)]), "{actions:?}");

            let mut rules = restarted(&rules);
            assert_eq!(rules.handle_slot(job.jid, &confirmed(&job)), []);
            assert_eq!(
                rules.handle_offer(&offer(&job, &master(1)), &JobCapacity::default()),
                [Action::Accept(job.jid)]
            );
        }
    }

    #[test]
    fn a_claim_is_remembered_until_it_is_answered() {
        let job = batched("cmd.run");
        let mut rules = claiming(&job);

        rules.handle_time(time(10_000_000));

        assert_eq!(rules.ledger().claimed_jobs().collect::<Vec<_>>(), [job.jid]);
    }

    #[test]
    fn a_confirmation_with_a_forged_or_another_job_starts_nothing() {
        let claimed = batched("cmd.run");
        let forged = SlotVerdict::Confirmed(Signed::new(&claimed, &master(9)));

        for verdict in [forged, confirmed(&job(2, "cmd.run"))] {
            let actions = claiming(&claimed).handle_slot(claimed.jid, &verdict);
            assert!(
                matches!(actions[..], [Action::Journal(_), Action::Conclude(..)]),
                "{actions:?}"
            );
        }
    }

    #[test]
    fn a_confirmation_that_cannot_be_journalled_is_claimed_again() {
        let job = batched("cmd.run");
        let mut rules = claiming(&job);
        rules.handle_slot(job.jid, &confirmed(&job));

        let actions = rules.handle_unwritable(&[Entry::Confirmed { jid: job.jid }], "disk full");

        assert_eq!(actions, [Action::Claim(job.jid)]);
        let actions = rules.handle_slot(job.jid, &confirmed(&job));
        assert!(matches!(actions[..], [Action::Journal(_), Action::Start(_)]), "{actions:?}");
    }

    #[test]
    fn a_claim_in_a_damaged_journal_never_starts() {
        let job = batched("cmd.run");
        let mut rules = claiming(&job);

        rules.handle_journal_lost();

        assert_eq!(rules.handle_slot(job.jid, &confirmed(&job)), []);
        assert_eq!(
            rules.ledger().open_jobs().count(),
            1,
            "it is reported like any job that may have started"
        );
    }
}
