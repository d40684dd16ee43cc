//! Evidence that each workload did its job. Totals would hide a workload that fails completely: the
//! writers of registers alone make nine operations of ten.

use super::Workload;
use saltern_history::{Op, Operation};

impl Workload {
    /// Whether this line shows that the workload did its work: a write that was carried out, or a
    /// job whose minions returned.
    fn is_shown_by(self, operation: &Operation) -> bool {
        let by = |prefix: &str| operation.process.starts_with(prefix);
        let shown = match (self, &operation.op) {
            (Self::Registers, Op::SetRegister { .. })
            | (Self::Set, Op::Enrol { .. })
            | (Self::Mine, Op::MineSend { .. })
            | (Self::Pushes, Op::Push { .. })
            | (Self::Append, Op::Append { .. }) => true,
            (Self::Reads, Op::ReadRegisters { .. }) => by("reads-") || by("session-"),
            (Self::Keys, Op::Decide { changed, .. }) => *changed && by("keys"),
            (Self::Revoke, Op::Authenticate { .. }) => by("revoke-"),
            (Self::Events, Op::Stream { jobs, .. }) => !jobs.is_empty(),
            (Self::Jobs, op) => has_returned(op, "jobs-"),
            (Self::Starts, op) => has_returned(op, "starts-"),
            (Self::Storms, op) => has_returned(op, "storm-"),
            _ => false,
        };
        shown && operation.ok
    }
}

/// A job of such a submission that a minion returned, as a master holds it at the end.
fn has_returned(op: &Op, prefix: &str) -> bool {
    let Op::FinalJob { job: Some(job), .. } = op else { return false };
    job.token.starts_with(prefix) && job.returns.values().any(|(state, _)| state == "returned")
}

/// Those of `workloads` that a history shows nothing of.
pub fn missing(workloads: &[Workload], history: &[Operation]) -> Vec<Workload> {
    let shown =
        |workload: Workload| history.iter().any(|operation| workload.is_shown_by(operation));
    workloads.iter().copied().filter(|workload| !shown(*workload)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_history::{JobSeen, ReadMode};
    use std::collections::{BTreeMap, BTreeSet};

    fn at(process: &str, op: Op) -> Operation {
        Operation { process: process.into(), op, ok: true, revision: 1, begun_ns: 1, ended_ns: 2 }
    }

    fn job(token: &str, state: &str) -> Operation {
        let returns = BTreeMap::from([("a".to_owned(), (state.to_owned(), String::new()))]);
        let minions = BTreeSet::from(["a".to_owned()]);
        let missing = Vec::new();
        let job = Some(JobSeen { token: token.into(), minions, done: true, returns, missing });
        at("m1", Op::FinalJob { jid: "1".into(), job })
    }

    /// One line for each workload.
    fn shown() -> Vec<(Workload, Operation)> {
        let a = || "a".to_owned();
        let m = || "m1".to_owned();

        let registers = Op::ReadRegisters {
            mode: ReadMode::Local,
            at_least: 0,
            stale: false,
            values: BTreeMap::new(),
        };

        let decided = Op::Decide { minion: a(), decision: "accept".into(), changed: true };
        let proved = Op::Authenticate { minion: a(), master: m(), apart: false, accepted: false };
        let appended = Op::Append { round: 1, element: 1, lists: BTreeSet::new(), jid: None };
        let told = Op::Stream { master: m(), lagged: false, jobs: vec![(1, "1".into())] };
        vec![
            (
                Workload::Registers,
                at("register-1", Op::SetRegister { register: "r".into(), value: 1 }),
            ),
            (Workload::Reads, at("reads-1", registers)),
            (Workload::Keys, at("keys", decided)),
            (Workload::Set, at("set-1", Op::Enrol { minion: a(), master: m() })),
            (Workload::Jobs, job("jobs-1-1", "returned")),
            (Workload::Starts, job("starts-1-1", "returned")),
            (Workload::Mine, at("mine", Op::MineSend { minion: a(), counter: 1 })),
            (Workload::Append, at("append-1", appended)),
            (Workload::Events, at("events-1", told)),
            (Workload::Revoke, at("revoke-1", proved)),
            (Workload::Storms, job("storm-1-1", "returned")),
        ]
    }

    #[test]
    fn a_workload_of_which_nothing_came_is_named() {
        let all: Vec<Workload> = shown().into_iter().map(|(workload, _)| workload).collect();
        let history: Vec<Operation> = shown().into_iter().map(|(_, operation)| operation).collect();
        assert_eq!(missing(&all, &history), []);

        for (place, workload) in all.iter().enumerate() {
            let mut without = history.clone();
            without.remove(place);
            assert_eq!(missing(&all, &without), [*workload]);
            let mut refused = history.clone();
            refused[place].ok = false;
            assert_eq!(missing(&all, &refused), [*workload], "what was refused shows nothing");
        }
    }

    #[test]
    fn jobs_that_no_minion_returned_show_nothing() {
        assert_eq!(missing(&[Workload::Jobs], &[job("jobs-1-1", "interrupted")]), [Workload::Jobs]);
    }
}
