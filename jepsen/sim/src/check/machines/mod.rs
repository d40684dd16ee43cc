//! Compares what the simulated providers have done with what the masters report.
//!
//! - A machine gets a second instance only while its first one is *late*: hidden for longer than
//!   the masters wait. Only the provider without any protection has late instances.
//! - A complete listing reports each machine with several instances as an orphan, and each instance
//!   without a machine too.
//! - At most one instance of a machine enrols.
//! - A destroyed machine has no key, no enrolment secret, and no instance but a late one.
//! - An instance is destroyed only if the cluster has created it, and an operator has asked for it.
//! - Every operation ends, and nothing is left after the final clean-up.

use super::Violation;
use crate::history::machines::{Fact, Records, Report};
use crate::history::{Op, Operation};
use saltern_model::cloud::OrphanKind;
use saltern_wire::cloud::MachineId;
use std::collections::BTreeMap;

/// An instance that the cluster has created. Times are line numbers of the history.
struct Instance<'a> {
    id: &'a str,
    machine: MachineId,
    name: &'a str,
    is_late: bool,
    created: usize,
    listed: Option<usize>,
    key: Option<&'a str>,
    has_enrolled: bool,
    exists: bool,
}

/// An operation on machines. Times are line numbers of the history.
struct Request<'a> {
    destroys: &'a [String],
    begun: usize,
    ended: Option<usize>,
}

/// The state of the check after some lines of a history.
#[derive(Default)]
struct Checker<'a> {
    instances: Vec<Instance<'a>>,
    requests: BTreeMap<&'a str, Request<'a>>,
    is_cleaned_up: bool,
    problems: Vec<String>,
}

/// Returns the violations in the lines of `history` that concern machines.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let mut checker = Checker::default();
    for (line, operation) in history.iter().enumerate() {
        if let Op::Machine { id, fact } = &operation.op {
            checker.handle(line, id, fact);
        }
    }

    let Checker { instances, requests, is_cleaned_up, mut problems } = checker;
    let open = requests.iter().filter(|(_, request)| request.ended.is_none());
    problems.extend(open.map(|(id, _)| format!("the operation {id} never ended")));

    let mut violations: Vec<Violation> = problems.into_iter().map(Violation::Machine).collect();
    let has_evidence = is_cleaned_up && instances.iter().any(|instance| instance.has_enrolled);
    if !requests.is_empty() && !has_evidence {
        violations.push(Violation::Empty("no machine has enrolled and been cleaned up".into()));
    }
    violations
}

impl<'a> Checker<'a> {
    /// Handles the `fact` in this `line` about the instance or the operation `id`.
    fn handle(&mut self, line: usize, id: &'a str, fact: &'a Fact) {
        let index = self.instances.iter().position(|instance| instance.id == id);
        match (fact, index) {
            (Fact::Created { machine, name, is_late }, _) => self.handle_creation(Instance {
                id,
                machine: *machine,
                name,
                is_late: *is_late,
                created: line,
                listed: None,
                key: None,
                has_enrolled: false,
                exists: true,
            }),
            (Fact::Listed, Some(index)) => self.instances[index].listed = Some(line),
            (Fact::Booted(key), Some(index)) => self.instances[index].key = Some(key),
            (Fact::Enrolled, Some(index)) => self.handle_enrolment(index),
            (Fact::Terminated, Some(index)) => self.handle_termination(index),
            (Fact::Listed | Fact::Booted(_) | Fact::Enrolled | Fact::Terminated, None) => {
                self.problems.push(format!("the foreign instance {id} was touched"));
            }
            (Fact::Requested { destroys }, _) => {
                self.requests.insert(id, Request { destroys, begun: line, ended: None });
            }
            (Fact::Ended(report), _) => {
                let Some(request) = self.requests.get_mut(id) else { return };
                request.ended = Some(line);
                let begun = request.begun;
                self.check_report(report, begun);
                if report.is_complete_listing {
                    self.check_listing(&report.records, begun);
                }
            }
            (Fact::CleanedUp(records), _) => self.check_clean_up(records),
        }
    }

    fn handle_creation(&mut self, new: Instance<'a>) {
        for old in self.instances.iter().filter(|old| old.exists && old.name == new.name) {
            let is_excused = old.is_late && (old.listed.is_none() || old.machine != new.machine);
            if !is_excused {
                self.problems
                    .push(format!("{} was created twice: {}, {}", new.name, old.id, new.id));
            }
        }
        self.instances.push(new);
    }

    fn handle_enrolment(&mut self, index: usize) {
        self.instances[index].has_enrolled = true;
        let Instance { machine, name, .. } = self.instances[index];
        let twins = self.instances.iter().filter(|twin| twin.machine == machine && twin.exists);
        if twins.filter(|twin| twin.has_enrolled).count() > 1 {
            self.problems.push(format!("two instances of {name} have enrolled"));
        }
    }

    fn handle_termination(&mut self, index: usize) {
        self.instances[index].exists = false;
        let Instance { id, machine, name, created, has_enrolled, is_late, .. } =
            self.instances[index];

        // The masters stop waiting once a listing shows one instance, so a hidden twin is late too.
        for twin in self.instances.iter_mut().filter(|twin| twin.machine == machine) {
            twin.is_late |= is_late && twin.listed.is_none();
        }

        // Pruning names a machine by its id, and must spare the twin that has enrolled.
        let may_be_pruned = !has_enrolled || is_late;
        let is_requested = (self.requests.values())
            .filter(|request| request.ended.is_none_or(|ended| ended > created))
            .flat_map(|request| request.destroys)
            .any(|subject| subject == name || (may_be_pruned && *subject == machine.to_string()));
        if !is_requested {
            self.problems.push(format!("{name} ({id}) was destroyed although nobody asked for it"));
        }
    }

    /// Checks the results of an operation that was requested in the line `begun`.
    fn check_report(&mut self, report: &Report, begun: usize) {
        for machine in &report.created {
            if !self.instances.iter().any(|instance| instance.machine == *machine) {
                self.problems.push(format!("{machine} is reported as created, but never existed"));
            }
        }

        for (machine, enrolment) in &report.destroyed {
            if report.records.enrolments.contains(enrolment) {
                self.problems.push(format!("the enrolment of {machine} outlives its machine"));
            }
            for instance in self.instances.iter().filter(|instance| instance.machine == *machine) {
                let Instance { id, name, .. } = instance;
                if instance.exists && (!instance.is_late || instance.is_listed_before(begun)) {
                    self.problems.push(format!("{name} is reported as destroyed, but {id} exists"));
                }
                self.problems.extend(instance.leftover_key(&report.records));
            }
        }
    }

    /// Checks the `records` after a complete listing that was requested in the line `begun`.
    fn check_listing(&mut self, records: &Records, begun: usize) {
        let listed = (self.instances.iter())
            .filter(|instance| instance.exists && instance.is_listed_before(begun));
        for Instance { id, machine, name, .. } in listed.clone() {
            let is_reported = |kind| records.orphans.contains(&(*machine, kind));
            let has_twin = listed.clone().any(|twin| twin.machine == *machine && twin.id != *id);
            if !records.machines.contains(machine) {
                if !is_reported(OrphanKind::Unrecorded) {
                    self.problems.push(format!("{name} ({id}) has leaked, and is not reported"));
                }
            } else if has_twin
                && !records.changed.contains(machine)
                && !is_reported(OrphanKind::Duplicate)
            {
                self.problems.push(format!("the duplicate {id} of {name} is not reported"));
            }
        }
    }

    fn check_clean_up(&mut self, records: &Records) {
        self.is_cleaned_up = true;
        for instance in &self.instances {
            if instance.exists {
                self.problems.push(format!("{} is left after the clean-up", instance.id));
            }
            self.problems.extend(instance.leftover_key(records));
        }

        let Records { machines, orphans, enrolments, .. } = records;
        if !machines.is_empty() || !orphans.is_empty() || !enrolments.is_empty() {
            self.problems.push(format!("records are left after the clean-up: {records:?}"));
        }
    }
}

impl Instance<'_> {
    fn is_listed_before(&self, line: usize) -> bool {
        self.listed.is_some_and(|listed| listed < line)
    }

    /// Describes the key of this instance of a destroyed machine, if `records` still have it.
    ///
    /// A late instance can boot after the destruction, and present its key as any unknown host can.
    /// That key counts only if it is accepted.
    fn leftover_key(&self, records: &Records) -> Option<String> {
        let is_accepted = *records.keys.get(self.key?)?;
        let state = if is_accepted { "accepted" } else { "unaccepted" };
        (is_accepted || !self.is_late)
            .then(|| format!("the {state} key of {} ({}) outlives its machine", self.name, self.id))
    }
}

#[cfg(test)]
mod tests;
