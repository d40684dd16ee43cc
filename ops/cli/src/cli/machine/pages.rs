//! The output of `saltern machine`, without any I/O.

use crate::output::table::Table;
use crate::output::{List, Printable, document};
use saltern_model::cloud::operation::{MachineTask, TaskStatus};
use saltern_model::cloud::{MachineList, MachineRequest, Operation, ProviderStatus};
use saltern_wire::cloud::Instance;
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The result of a command that plans or changes machines.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Report {
    /// The operation that the command has run.
    #[serde(flatten)]
    pub operation: Operation,
    /// With `--hard`, the machines of the island that are not in the map.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub surplus: Vec<MinionId>,
    /// The operation that has destroyed the surplus, if the command got that far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Operation>,
}

impl From<Operation> for Report {
    fn from(operation: Operation) -> Self {
        Self { operation, surplus: Vec::new(), removal: None }
    }
}

impl Report {
    /// Returns the command's operations, in the order in which they ran.
    pub fn operations(&self) -> impl Iterator<Item = &Operation> {
        std::iter::once(&self.operation).chain(&self.removal)
    }

    /// Returns the remarks for the operator.
    pub fn notes(&self) -> Vec<String> {
        let notes =
            self.operations().flat_map(|operation| &operation.notes).map(ToString::to_string);
        let has_succeeded = |status| matches!(status, TaskStatus::Changed | TaskStatus::Unchanged);
        notes
            .chain(self.comments(|task| has_succeeded(task.status) && task.comment.is_some()))
            .collect()
    }

    /// Returns a message for each failure. There are none if the command has succeeded.
    pub fn errors(&self) -> Vec<String> {
        let errors =
            self.operations().flat_map(|operation| &operation.errors).map(ToString::to_string);
        errors.chain(self.comments(|task| task.status == TaskStatus::Failed)).collect()
    }

    /// Returns each distinct comment of the selected tasks, after the names of its machines.
    fn comments(&self, is_selected: impl Fn(&MachineTask) -> bool) -> Vec<String> {
        let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        let tasks = self.operations().flat_map(|operation| &operation.tasks);
        for task in tasks.filter(|task| is_selected(task)) {
            let comment =
                task.comment.as_ref().map_or("no reason was recorded".into(), ToString::to_string);
            names.entry(comment).or_default().push(task.name.as_str());
        }
        names.iter().map(|(comment, names)| format!("{}: {comment}", names.join(", "))).collect()
    }
}

impl Printable for Report {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        if let MachineRequest::Cancel(jid) = self.operation.request
            && !self.operation.has_failed()
        {
            return format!("Cancelled. For the result, run: saltern machine follow {jid}\n");
        }
        if self.operation.tasks.is_empty() { String::new() } else { self.table().text() }
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "RESULT", "PROVIDER", "INSTANCE", "ADDRESSES"]);
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        let mut add = |name: &MinionId, word, provider: &str, instances: &[Instance]| {
            *counts.entry(word).or_default() += 1;
            table.row([
                name.to_string(),
                String::from(word),
                provider.to_owned(),
                join(instances.iter().map(|instance| &instance.id)),
                addresses(instances),
            ]);
        };

        for operation in self.operations() {
            for task in &operation.tasks {
                let word = result_word(&operation.request, task.status);
                let provider = task.provider.as_ref().map_or("", |provider| &provider.name);
                add(&task.name, word, provider, &task.instances);
            }
        }
        if self.removal.is_none() {
            let word = if self.operation.has_failed() { "kept" } else { "to destroy" };
            for name in &self.surplus {
                add(name, word, "", &[]);
            }
        }

        let counts: Vec<String> =
            counts.iter().map(|(word, count)| format!("{count} {word}")).collect();
        if !counts.is_empty() {
            table.note(format!("Machines: {}.", counts.join(", ")));
        }
        table
    }
}

/// Builds the list of the cluster's machines. Its document also has the providers and the orphans.
pub fn machine_list(list: &MachineList) -> List {
    let mut table = Table::new(&[
        "NAME",
        "ISLAND",
        "PROFILE",
        "PROVIDER",
        "PHASE",
        "STATE",
        "INSTANCE",
        "ADDRESSES",
    ]);
    for machine in &list.machines {
        let is_unlisted = (list.providers.iter())
            .any(|status| status.provider == machine.provider && status.error.is_some());
        let states = machine.instances.iter().map(|instance| &instance.state);
        let cells = [
            machine.name.to_string(),
            machine.island.clone().unwrap_or_default(),
            machine.profile.clone(),
            machine.provider.name.clone(),
            machine.phase.name().to_owned(),
            if is_unlisted { "unknown".into() } else { join(states) },
            join(machine.instances.iter().map(|instance| &instance.id)),
            addresses(&machine.instances),
        ];
        table.row_with_verdict(cells, machine.error.is_some());
    }
    List::new(&list.machines, table).within(list)
}

/// Builds the list of the providers and their profiles.
pub fn provider_list(providers: &[ProviderStatus]) -> List {
    let mut table = Table::new(&["PROVIDER", "DRIVER", "MINION", "STATUS", "PROFILES"]);
    for status in providers {
        let has_failed = status.error.is_some();
        let cells = [
            status.provider.name.clone(),
            status.provider.driver.clone(),
            status.provider.target.to_string(),
            if has_failed { "failed" } else { "ok" }.to_owned(),
            join(status.profiles.iter()),
        ];
        table.row_with_verdict(cells, has_failed);
    }
    List::new(providers, table)
}

/// Returns the words for a task of `request` that has `status`, such as "created".
pub fn result_word(request: &MachineRequest, status: TaskStatus) -> &'static str {
    match status {
        TaskStatus::Waiting => "waiting",
        TaskStatus::Requesting => "asking the provider",
        TaskStatus::Enrolling => "waiting for the minion to enrol",
        TaskStatus::Unchanged => "unchanged",
        TaskStatus::Failed => "failed",
        TaskStatus::Skipped => "skipped",
        TaskStatus::Changed => match request {
            MachineRequest::Apply(apply) if apply.test => "to create",
            MachineRequest::Apply(_) => "created",
            MachineRequest::Destroy(_) => "destroyed",
            MachineRequest::Start(_) => "started",
            MachineRequest::Stop(_) => "stopped",
            MachineRequest::Query => "listed",
            MachineRequest::Prune(_) => "pruned",
            MachineRequest::Record(_) => "recorded",
            MachineRequest::Forget(_) => "forgotten",
            MachineRequest::Cancel(_) => "cancelled",
        },
    }
}

fn addresses(instances: &[Instance]) -> String {
    join(instances.iter().flat_map(|one| one.public_ips.iter().chain(&one.private_ips)))
}

fn join<'a>(items: impl Iterator<Item = &'a String>) -> String {
    items.map(String::as_str).collect::<Vec<_>>().join(",")
}
