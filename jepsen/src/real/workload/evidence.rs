//! Evidence that each workload made progress. Total counts would hide a workload that fails
//! completely, because the register writers alone account for nine of ten operations.

use super::Workload;
use saltern_history::occurrences::Fact;
use saltern_history::{Op, Operation};

impl Workload {
    /// Returns whether this history record proves that the workload made progress, for example a
    /// successful write or a job that a minion returned.
    fn is_evidenced_by(self, operation: &Operation) -> bool {
        let from_client = |prefix: &str| operation.process.starts_with(prefix);
        let is_relevant = match (self, &operation.op) {
            (Self::Registers, Op::SetRegister { .. })
            | (Self::Set, Op::Enrol { .. })
            | (Self::Mine, Op::MineSend { .. })
            | (Self::Pushes, Op::Push { .. })
            | (Self::Reactor, Op::Reacted { .. })
            | (Self::Schedules, Op::Schedule { fact: Fact::Started { .. } })
            | (Self::Soak, Op::UseFeature { .. })
            | (Self::Append, Op::Append { .. }) => true,
            (Self::Reads, Op::ReadRegisters { .. }) => {
                from_client("reads-") || from_client("session-")
            }
            (Self::Keys, Op::Decide { changed, .. }) => *changed && from_client("keys"),
            (Self::Revoke, Op::Authenticate { .. }) => from_client("revoke-"),
            (Self::Events, Op::Stream { jobs, .. }) => !jobs.is_empty(),
            (Self::Jobs, op) => has_returned(op, "jobs-"),
            (Self::Starts, op) => has_returned(op, "starts-"),
            (Self::Storms, op) => has_returned(op, "storm-"),
            _ => false,
        };
        is_relevant && operation.ok
    }
}

/// Returns whether `op` is the final state of a job whose token starts with `prefix` and that at
/// least one minion returned.
fn has_returned(op: &Op, prefix: &str) -> bool {
    let Op::FinalJob { job: Some(job), .. } = op else { return false };
    job.token.starts_with(prefix) && job.returns.values().any(|(state, _)| state == "returned")
}

/// Returns the `workloads` for which `history` has no evidence of progress.
pub fn without_evidence(workloads: &[Workload], history: &[Operation]) -> Vec<Workload> {
    let has_evidence =
        |workload: Workload| history.iter().any(|operation| workload.is_evidenced_by(operation));
    workloads.iter().copied().filter(|workload| !has_evidence(*workload)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_history::{ObservedJob, ReadMode};
    use std::collections::{BTreeMap, BTreeSet};

    /// Returns a successful history record of `op` by the client `process`.
    fn successful_operation(process: &str, op: Op) -> Operation {
        Operation { process: process.into(), op, ok: true, revision: 1, begun_ns: 1, ended_ns: 2 }
    }

    /// Returns the final record of a job with this `token`, whose only minion ended in `state`.
    fn job(token: &str, state: &str) -> Operation {
        let returns = BTreeMap::from([("a".to_owned(), (state.to_owned(), String::new()))]);
        let minions = BTreeSet::from(["a".to_owned()]);
        let missing = Vec::new();
        let job = Some(ObservedJob { token: token.into(), minions, done: true, returns, missing });
        successful_operation("m1", Op::FinalJob { jid: "1".into(), job })
    }

    /// Returns a history record for each of these workloads that proves its progress.
    fn sample_evidence() -> Vec<(Workload, Operation)> {
        let minion_id = || "a".to_owned();
        let master_name = || "m1".to_owned();

        let registers = Op::ReadRegisters {
            mode: ReadMode::Local,
            at_least: 0,
            stale: false,
            values: BTreeMap::new(),
        };

        let decided = Op::Decide { minion: minion_id(), decision: "accept".into(), changed: true };
        let authenticated = Op::Authenticate {
            minion: minion_id(),
            master: master_name(),
            apart: false,
            accepted: false,
        };
        let appended = Op::Append { round: 1, element: 1, lists: BTreeSet::new(), jid: None };
        let streamed =
            Op::Stream { master: master_name(), lagged: false, jobs: vec![(1, "1".into())] };
        vec![
            (
                Workload::Registers,
                successful_operation(
                    "register-1",
                    Op::SetRegister { register: "r".into(), value: 1 },
                ),
            ),
            (Workload::Reads, successful_operation("reads-1", registers)),
            (Workload::Keys, successful_operation("keys", decided)),
            (
                Workload::Set,
                successful_operation(
                    "set-1",
                    Op::Enrol { minion: minion_id(), master: master_name() },
                ),
            ),
            (Workload::Jobs, job("jobs-1-1", "returned")),
            (Workload::Starts, job("starts-1-1", "returned")),
            (
                Workload::Mine,
                successful_operation("mine", Op::MineSend { minion: minion_id(), counter: 1 }),
            ),
            (Workload::Append, successful_operation("append-1", appended)),
            (Workload::Events, successful_operation("events-1", streamed)),
            (Workload::Revoke, successful_operation("revoke-1", authenticated)),
            (Workload::Storms, job("storm-1-1", "returned")),
        ]
    }

    #[test]
    fn a_workload_without_a_successful_operation_is_reported() {
        let all: Vec<Workload> =
            sample_evidence().into_iter().map(|(workload, _)| workload).collect();
        let history: Vec<Operation> =
            sample_evidence().into_iter().map(|(_, operation)| operation).collect();
        assert_eq!(without_evidence(&all, &history), []);

        for (index, workload) in all.iter().enumerate() {
            let mut without = history.clone();
            without.remove(index);
            assert_eq!(without_evidence(&all, &without), [*workload]);
            let mut refused = history.clone();
            refused[index].ok = false;
            assert_eq!(
                without_evidence(&all, &refused),
                [*workload],
                "a refused operation is no evidence"
            );
        }
    }

    #[test]
    fn a_job_without_returns_is_no_evidence() {
        assert_eq!(
            without_evidence(&[Workload::Jobs], &[job("jobs-1-1", "interrupted")]),
            [Workload::Jobs]
        );
    }
}
