//! `saltern job list`: one row for each job, and one for each operation with its jobs beneath it.

use crate::cli::lookup::{self, JobFilter, PageOptions};
use crate::cli::{CliError, Session, batch};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, ListOrchestrations, ListRollouts};
use saltern_api_types::operations::{JobEntry, JobGroup, OperationKey, OperationKind, group_jobs};
use saltern_api_types::query::{OrchestrationListQuery, RolloutListQuery};
use saltern_api_types::{JobOutcome, JobPage, JobSummary};
use saltern_wire::text::plural;
use saltern_wire::{JobId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// What the masters know about a rollout or an orchestration, and its jobs do not tell.
#[derive(Debug, Clone)]
struct OperationFacts {
    state: String,
    target: String,
    name: String,
}

/// The output of `job list`.
struct JobList {
    page: JobPage,
    operations: BTreeMap<JobId, OperationFacts>,
}

/// Prints one page of the jobs that pass `filter`, and says how to get the next one. Returns the
/// exit code 0.
///
/// Fails if a request fails, or output cannot be written.
pub(super) async fn run(
    filter: &JobFilter,
    page: PageOptions,
    session: &mut Session,
) -> Result<u8, CliError> {
    let page = lookup::fetch_jobs(filter, page, session).await?;
    let operations = fetch_operations(&page.jobs, session).await?;
    let list = JobList { page, operations };

    session.screen.show_list(&list, "No jobs found.")?;
    if list.page.omits_scheduled {
        session.screen.note("To list the runs of minions' own schedules, add --scheduled")?;
    }
    if let Some(next) = list.page.next {
        session.screen.note(&format!("To list older jobs, add --before {next}"))?;
    }
    Ok(0)
}

/// Fetches the rollouts and the orchestrations, if a table is wanted and some of `jobs` belong to
/// one.
async fn fetch_operations(
    jobs: &[JobSummary],
    session: &mut Session,
) -> Result<BTreeMap<JobId, OperationFacts>, CliError> {
    let is_table = session.screen.format().is_human_readable();
    let has = |wanted: OperationKind| {
        let mut keys = jobs.iter().filter_map(OperationKey::of);
        is_table && keys.any(|key| matches!(key, OperationKey::Driven(kind, _) if kind == wanted))
    };

    let mut operations = BTreeMap::new();
    if has(OperationKind::Rollout) {
        let call = ListRollouts.query(&RolloutListQuery::default());
        for rollout in session.client.send(call).await?.value {
            let state = rollout.status.to_string();
            let name = format!("plan {}", rollout.plan);
            operations.insert(rollout.id, OperationFacts { state, target: rollout.target, name });
        }
    }
    if has(OperationKind::Orchestration) {
        let query = OrchestrationListQuery { limit: Some(1000), before: None, active: false };
        let listed = session.client.send(ListOrchestrations.query(&query)).await?.value;
        for one in listed.orchestrations {
            let state = one.status.as_str().to_owned();
            let facts = OperationFacts { state, target: String::new(), name: one.name_text() };
            operations.insert(one.jid, facts);
        }
    }
    Ok(operations)
}

impl OperationFacts {
    /// Describes an operation by what its `jobs` do. Any caller can make jobs look like an
    /// adoption, so the row must not hide their functions and targets.
    fn of_jobs(jobs: &[&JobSummary]) -> Self {
        let distinct = |field: fn(&JobSummary) -> String| {
            let values: BTreeSet<String> = jobs.iter().map(|job| field(job)).collect();
            Vec::from_iter(values).join(",")
        };
        Self {
            state: String::new(),
            target: distinct(|job| job.target.to_string()),
            name: distinct(|job| job.function.clone()),
        }
    }
}

impl JobList {
    /// Builds the table, with those jobs of operations for which `is_shown` holds.
    fn table_with(&self, is_shown: impl Fn(&JobSummary) -> bool) -> Table {
        let mut table = Table::new(&[
            "ID",
            "SUBMITTED",
            "FUNCTION",
            "TARGET",
            "STATE",
            "RETURNED",
            "FAILED",
            "USER",
            "ARGUMENTS",
        ])
        .with_wide_column("TARGET")
        .with_wide_column("ARGUMENTS");

        for entry in group_jobs(&self.page.jobs) {
            match entry {
                JobEntry::Job(job) => table.row(job_cells(job, "", starter_text(job))),
                JobEntry::Operation(group) => {
                    table.row(self.operation_cells(&group));
                    for job in group.jobs.iter().filter(|job| is_shown(job)) {
                        let step = job.cause.as_ref().and_then(|cause| cause.step.as_ref());
                        let step = step.map(|step| format!("({})", step.name));
                        table.row(job_cells(job, "  ", step.unwrap_or_default()));
                    }
                }
            }
        }
        table
    }

    fn operation_cells(&self, group: &JobGroup<'_>) -> [String; 9] {
        let facts = group.id.and_then(|id| self.operations.get(&id)).cloned();
        let facts = facts.unwrap_or_else(|| OperationFacts::of_jobs(&group.jobs));
        let oldest = group.jobs.last();
        [
            group.id.map(|id| id.to_string()).unwrap_or_default(),
            oldest.map(|job| job.opened.to_the_second()).unwrap_or_default(),
            group.kind.noun().to_owned(),
            facts.target,
            facts.state,
            plural(group.jobs.len(), "job"),
            group.failed_jobs().to_string(),
            oldest.map(|job| job.user.clone()).unwrap_or_default(),
            facts.name,
        ]
    }
}

impl Printable for JobList {
    fn document(&self) -> Value {
        document(&self.page)
    }

    fn lines(&self) -> Vec<Value> {
        self.page.jobs.iter().map(document).collect()
    }

    fn text(&self) -> String {
        if self.page.jobs.is_empty() { String::new() } else { self.table().text() }
    }

    /// Leaves out the jobs of operations that have succeeded, if the list is long.
    fn short_text(&self) -> Option<String> {
        let is_long = self.page.jobs.len() > ROWS_MAX;
        let table = self.table_with(|job| !is_long || job.outcome != JobOutcome::Succeeded);
        let table = table.shortened(usize::MAX).unwrap_or(table);
        (table != self.table()).then(|| table.text())
    }

    fn table(&self) -> Table {
        self.table_with(|_| true)
    }
}

/// Returns the row of `job`, whose id follows `indent`.
fn job_cells(job: &JobSummary, indent: &str, starter: String) -> [String; 9] {
    [
        format!("{indent}{}", job.jid),
        job.opened.to_the_second(),
        job.function.clone(),
        job.target.to_string(),
        batch::state_label(job).into(),
        format!("{}/{}", job.returned, job.targeted),
        job.failed.to_string(),
        starter,
        arguments_text(job),
    ]
}

/// Names the user of `job`, and the rule or the schedule that has opened it.
fn starter_text(job: &JobSummary) -> String {
    match (&job.cause, &job.scheduled) {
        (Some(cause), _) => format!("{} ({})", job.user, cause.rule),
        (None, Some(run)) => format!("{} ({})", job.user, run.name),
        (None, None) => job.user.clone(),
    }
}

/// Writes the arguments of `job` on one line, without those that the masters have added.
fn arguments_text(job: &JobSummary) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let typed = job.keywords.iter().filter(|(name, _)| !name.starts_with("__"));
    let keywords = typed.map(|(name, value)| format!("{name}={}", text(value)));
    job.arguments.iter().map(text).chain(keywords).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::super::tests::summary;
    use super::*;
    use saltern_api_types::JobState;
    use saltern_wire::event::Cause;
    use saltern_wire::id::AutomationId;

    const ROLLOUT: &str = "20261123000712004501";

    fn list(jobs: Vec<JobSummary>) -> JobList {
        let facts =
            OperationFacts { state: "stopped".into(), target: "web-*".into(), name: "a".into() };
        JobList {
            page: JobPage { jobs, next: None, omits_scheduled: false },
            operations: [(ROLLOUT.parse().unwrap(), facts)].into(),
        }
    }

    fn in_rollout(outcome: JobOutcome) -> JobSummary {
        let cause = Some(Cause::of(AutomationId(format!("rollout/{ROLLOUT}"))));
        let keywords = [("__healthy_for__".to_owned(), Value::from(0))].into_iter().collect();
        JobSummary { cause, keywords, outcome, state: JobState::Done, ..summary() }
    }

    #[test]
    fn a_rollout_is_one_row_with_its_jobs_beneath_it() {
        let text = list(vec![in_rollout(JobOutcome::Failed), summary()]).text();

        let rows: Vec<String> = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let job = "20261123000528429535 2026-11-23T00:05:28Z saltutil.find_job web-a,web-b";
        assert_eq!(
            rows[1..],
            [
                format!("{ROLLOUT} 2026-11-23T00:05:28Z rollout web-* stopped 1 job 1 root a"),
                format!("{job} failed 1/2 1 - 20261123000523274339"),
                format!("{job} open 1/2 1 root 20261123000523274339"),
            ]
        );
        assert!(text.lines().nth(2).unwrap().starts_with("  2026"), "{text}");
    }

    #[test]
    fn a_long_list_keeps_only_the_jobs_of_an_operation_that_have_not_succeeded() {
        let mut jobs = vec![in_rollout(JobOutcome::Succeeded); 100];
        jobs.push(in_rollout(JobOutcome::Failed));
        let list = list(jobs);

        assert_eq!(list.short_text().unwrap().lines().count(), 3);
        assert_eq!(list.text().lines().count(), 103);
    }
}
