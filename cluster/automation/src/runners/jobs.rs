//! The `jobs` functions, which show stored jobs with Salt's field names.
//!
//! A caller sees a job if it may read at least one of the job's minions, and sees only those. As in
//! Salt, an orchestration is listed as a job of the master.

use super::arguments::Globs;
use super::{RESULT_BYTES_MAX, Reading, invalid};
use saltern_api_types::{ApiError, ApiErrorCode, JobSummary, JobView};
use saltern_delivery::watch::view::{Returns, ViewError, job_view, no_such_job, summary};
use saltern_model::access::Role;
use saltern_model::automation::orchestration::{OrchestrationStatus, OrchestrationSummary};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::view::JobSearch;
use saltern_wire::config::list_items;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::job::Progress;
use saltern_wire::plan::{STARTUP_KEYWORD, STARTUP_USER};
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::Read;
use saltern_wire::target::Budget;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal, Value, cast};
use serde_json::json;
use std::collections::BTreeMap;

/// The maximum number of jobs that `jobs.list_jobs` returns, which is about what a terminal's
/// scrollback can hold.
const JOBS_MAX: usize = 10_000;

/// The maximum number of jobs that `jobs.active` shows. Each has a row for each of its minions.
const ACTIVE_MAX: usize = 200;

/// The maximum number of jobs that one call examines. Reading them takes a few seconds.
const SCANNED_MAX: usize = 200_000;

/// The number of jobs that are read from the tables at once. This many jobs still fit in memory if
/// all have the longest allowed arguments.
const SCAN_CHUNK: usize = 64;

/// The jobs that a scan has found, newest first.
#[derive(Default)]
struct Found {
    jobs: Vec<JobSummary>,
    /// The last job that was examined, if a limit ended the scan early.
    stopped_at: Option<JobId>,
}

/// The newest orchestrations that a caller may read.
struct Orchestrations {
    /// The orchestrations, newest first.
    summaries: Vec<OrchestrationSummary>,
    /// The last orchestration that was examined, if there are older ones.
    stopped_at: Option<OrchestrationSummary>,
}

impl Reading<'_> {
    /// Returns the argument `jid`.
    pub(super) fn jid(&self) -> Result<JobId, ApiError> {
        Ok(self.arguments.text_or("jid", "")?.parse::<JobId>()?)
    }

    /// Runs `jobs.list_jobs`, which returns the newest matching jobs by jid, oldest first.
    pub(super) fn jobs(&self) -> Result<RunnerResponse, ApiError> {
        self.with_outputter(self.listed(None)?)
    }

    /// Runs `jobs.list_jobs_filter`, which returns the newest jobs as a list, oldest first.
    pub(super) fn newest_jobs(&self) -> Result<RunnerResponse, ApiError> {
        let hidden = self.arguments.flag("filter_find_job", true)?.then_some("saltutil.find_job");
        let mut response = self.listed(hidden)?;

        let mut jobs = Vec::new();
        for (jid, fields) in response.value.as_object_mut().into_iter().flatten() {
            fields["JID"] = jid.as_str().into();
            jobs.push(fields.take());
        }
        response.value = jobs.into();
        self.with_outputter(response)
    }

    /// Wraps the value of `response` as Salt does if the call names an `outputter`.
    fn with_outputter(&self, mut response: RunnerResponse) -> Result<RunnerResponse, ApiError> {
        if let Some(outputter) = self.arguments.text("outputter")?.filter(|name| !name.is_empty()) {
            response.value = json!({"outputter": outputter, "data": response.value});
        }
        Ok(response)
    }

    /// Returns the newest jobs that match the arguments by jid, oldest first. The jobs of the
    /// function `hidden` are left out.
    fn listed(&self, hidden: Option<&str>) -> Result<RunnerResponse, ApiError> {
        let count = self.arguments.number("count")?.map_or(usize::MAX, cast::saturating::<usize>);
        let since = self.time("start_time")?;
        let until = self.time("end_time")?;
        let mut functions = self.arguments.globs("search_function", Budget::full())?;
        let mut targets = self.arguments.globs("search_target", Budget::full())?;

        let only_open = false;
        let is_in_time = |time: LogicalTime| {
            since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
        };
        let search = JobSearch { since, until, ..JobSearch::default() };
        let has_function = |function: &str| {
            if hidden == Some(function) { Ok(false) } else { functions.matches(function) }
        };
        let found = self.scan(Some(search), count.min(JOBS_MAX), has_function, |job| {
            Ok(is_in_time(job.opened) && has_target(job, &mut targets)?)
        })?;

        let mut entries: BTreeMap<JobId, Value> =
            found.jobs.iter().map(|job| (job.jid, summary_fields(job))).collect();
        let mut last_examined = None;
        if targets.matches(&self.tables.salt_master_id())? {
            let Orchestrations { summaries, stopped_at } = self.orchestrations(only_open)?;
            last_examined =
                stopped_at.filter(|last| since.is_none_or(|since| since <= last.started));
            for orchestration in summaries {
                if is_in_time(orchestration.started)
                    && functions.matches(&runner_name(&orchestration))?
                {
                    entries.insert(orchestration.jid, orchestration_fields(&orchestration));
                }
            }
        }

        let surplus = entries.len().saturating_sub(count);
        let complete_from = entries.keys().nth(surplus).copied().filter(|_| entries.len() >= count);
        let newest = entries.into_iter().skip(surplus);
        let value: Value = newest.map(|(jid, fields)| (jid.to_string(), fields)).collect();

        let mut response =
            with_cut_warning(value, found.stopped_at.filter(|_| found.jobs.len() < count));
        let stopped_at = last_examined.map(|last| last.jid);
        response.warnings.extend(orchestrations_warning(stopped_at, complete_from));
        Ok(response)
    }

    /// Runs `jobs.active`, which names for each open job the minions that have returned and those
    /// that are still running it.
    pub(super) fn active_jobs(&self) -> Result<RunnerResponse, ApiError> {
        let only_open = true;
        let found = self.scan(None, ACTIVE_MAX, |_| Ok(true), |_| Ok(true))?;

        let mut jobs = Map::new();
        for job in found.jobs.iter().rev() {
            let mut returned = Vec::new();
            let mut running = Vec::new();
            for (minion, progress) in self.readable_progress(job.jid)? {
                if progress.has_return() {
                    returned.push(minion);
                } else if progress == Progress::Accepted {
                    // Salt shows a process id, which the masters do not have.
                    running.push(json!({ (minion.as_str()): null }));
                }
            }

            let mut fields = summary_fields(job);
            fields["Returned"] = json!(returned);
            fields["Running"] = running.into();
            jobs.insert(job.jid.to_string(), fields);
        }

        for orchestration in self.orchestrations(only_open)?.summaries.iter().rev() {
            let mut fields = orchestration_fields(orchestration);
            fields["Returned"] = json!([]);
            fields["Running"] = json!([{ (orchestration.master_id()): null }]);
            jobs.insert(orchestration.jid.to_string(), fields);
        }
        Ok(with_cut_warning(jobs.into(), found.stopped_at))
    }

    /// Runs `jobs.last_run`. As in Salt, the result is `false` if no job matches.
    pub(super) fn last_job(&self) -> Result<RunnerResponse, ApiError> {
        let mut functions = self.arguments.globs("function", Budget::full())?;
        let mut targets = self.arguments.globs("target", Budget::full())?;
        let only_open = false;
        let has_function = |function: &str| functions.matches(function);
        let found = self.scan(Some(JobSearch::default()), 1, has_function, |job| {
            Ok(self.arguments.value("target").is_none() || has_target(job, &mut targets)?)
        })?;

        // The result of an orchestration is not for every reader of jobs.
        let mut newest = found.jobs.first().map(|job| job.jid);
        let Orchestrations { summaries, stopped_at } = self.orchestrations(only_open)?;
        for orchestration in summaries {
            if newest < Some(orchestration.jid)
                && orchestration.require_result_reader(&self.caller.actor).is_ok()
                && functions.matches(&runner_name(&orchestration))?
                && targets.matches(orchestration.master_id())?
            {
                newest = Some(orchestration.jid);
            }
        }

        let mut response = match newest {
            Some(jid) => self.job(jid, Read::JobByJid)?,
            None => with_cut_warning(false.into(), found.stopped_at),
        };
        response.warnings.extend(orchestrations_warning(stopped_at.map(|last| last.jid), newest));
        Ok(response)
    }

    /// Runs `jobs.exit_success`. A minion that has not returned counts as failed, and so does an
    /// orchestration that has not ended.
    pub(super) fn job_success(&self, jid: JobId) -> Result<Value, ApiError> {
        if let Some(orchestration) = self.tables.orchestration_summary(jid)?
            && orchestration.is_visible_to(&self.scope, self.caller.actor.token)
        {
            let has_succeeded = orchestration.status == OrchestrationStatus::Succeeded;
            return Ok(json!({ (orchestration.master_id()): has_succeeded }));
        }

        let record = self.tables.job(&jid)?.ok_or_else(|| no_such_job(jid))?;
        let progress = self.readable_progress(jid)?;
        self.require_some(jid, progress.len())?;

        let targeted =
            progress.iter().map(|(minion, progress)| (minion, *progress == Progress::Returned));
        let unmatched = record.job.unmatched.iter().filter(|minion| self.scope.contains(minion));
        let all = targeted.chain(unmatched.map(|minion| (minion, false)));
        Ok(all.map(|(minion, success)| (minion.to_string(), success)).collect())
    }

    /// Runs `jobs.lookup_jid`, `jobs.list_job` or `jobs.print_job`, as `read` selects.
    pub(super) fn job(&self, jid: JobId, read: Read) -> Result<RunnerResponse, ApiError> {
        // Read the progress first, so that a minion that returns meanwhile is not left out. The
        // view cannot tell who is missing, because it has only one page of the returns.
        let shows_returns = self.arguments.flag("returned", true)?;
        let shows_missing = self.arguments.flag("missing", false)?;
        let mut missing = if shows_missing { self.readable_progress(jid)? } else { Vec::new() };
        missing.retain(|(_, progress)| !progress.has_return());

        let Some(view) = self.view(jid)? else {
            return match self.tables.orchestration_summary(jid)? {
                Some(orchestration) => self.orchestration(&orchestration, read),
                None => self.runner_call(jid, read),
            };
        };

        let mut response = RunnerResponse::default();
        let function = if read == Read::Returns {
            let mut returns = Map::new();
            for (minion, view) in view.returns.iter().filter(|_| shows_returns) {
                returns.insert(minion.to_string(), view.value.clone());
            }
            for (minion, _) in missing {
                returns.entry(minion.as_str()).or_insert_with(|| "Minion did not return".into());
            }
            response.value = returns.into();
            response.retcode = view.returns.values().any(|view| !view.is_complete_success()).into();
            "jobs.lookup_jid"
        } else if read == Read::Job {
            response.value = job_details(&view);
            "jobs.list_job"
        } else {
            response.value = json!({ (jid.to_string()): job_details(&view) });
            "jobs.print_job"
        };

        // The first page has named all missing minions.
        response.next = view.next.filter(|_| shows_returns).map(|after| RunnerCall {
            function: function.into(),
            arguments: vec![jid.to_string().into()],
            keywords: Map::from_iter([("after".to_owned(), Value::from(after.0))]),
            ..RunnerCall::default()
        });
        Ok(response)
    }

    /// Returns the newest orchestrations that the caller may read.
    fn orchestrations(&self, only_open: bool) -> Result<Orchestrations, ApiError> {
        let mut summaries = self.tables.orchestrations(None, JOBS_MAX + 1, only_open, &|_| true)?;
        let has_older = summaries.len() > JOBS_MAX;
        summaries.truncate(JOBS_MAX);
        let stopped_at = summaries.last().filter(|_| has_older).cloned();

        summaries.retain(|summary| summary.is_visible_to(&self.scope, self.caller.actor.token));
        Ok(Orchestrations { summaries, stopped_at })
    }

    /// Runs `jobs.lookup_jid`, `jobs.list_job` or `jobs.print_job` for an orchestration. Fails
    /// unless the caller is an admin or has started it.
    fn orchestration(
        &self,
        orchestration: &OrchestrationSummary,
        read: Read,
    ) -> Result<RunnerResponse, ApiError> {
        let jid = orchestration.jid;
        if !orchestration.is_visible_to(&self.scope, self.caller.actor.token) {
            return Err(self.out_of_scope(&format!("orchestration {jid}")));
        }
        orchestration.require_result_reader(&self.caller.actor)?;

        let mut response =
            self.tables.orchestration_result(jid)?.ok_or_else(|| no_such_job(jid))?;
        let is_running = std::mem::take(&mut response.running);
        response.jid = None;
        if is_running {
            response.value = json!({});
            response.warnings.push(format!(
                "orchestration {jid} has no result yet; to see its steps, run: saltern \
                 orchestration follow {jid}"
            ));
        }
        if read == Read::Returns {
            return Ok(response);
        }

        let RunnerResponse { value, retcode, .. } = response;
        let result = json!({"return": value, "retcode": retcode, "success": retcode == 0});
        let mut fields = orchestration_fields(orchestration);
        fields["jid"] = jid.to_string().into();
        let master_id = orchestration.master_id();
        fields["Minions"] = json!([master_id]);
        fields["Result"] = if is_running { json!({}) } else { json!({ master_id: result }) };
        let value = if read == Read::Job { fields } else { json!({ (jid.to_string()): fields }) };
        Ok(value.into())
    }

    /// Returns the result of the runner call `jid`, which only `jobs.lookup_jid` shows. Fails
    /// unless the caller is an admin, because a result may hold the password of another system.
    fn runner_call(&self, jid: JobId, read: Read) -> Result<RunnerResponse, ApiError> {
        let outcome = self.tables.runner_result(&jid)?.filter(|_| read == Read::Returns);
        let outcome = outcome.ok_or_else(|| no_such_job(jid))?;
        if self.caller.grant.role != Role::Admin {
            let message = format!(
                "only an admin can look up the result of a runner call; if you made the call, run: \
                 saltern event list --tag salt/run/{jid}/ret"
            );
            return Err(ApiError::new(ApiErrorCode::Forbidden, message));
        }

        let mut response = RunnerResponse::from_outcome(outcome);
        if std::mem::take(&mut response.running) {
            response.value = json!({});
            response
                .warnings
                .push(format!("runner call {jid} has no result yet; look again later"));
        }
        Ok(response)
    }

    /// Returns the job with the minions that the caller may read, or `None` if there is no such
    /// job.
    fn view(&self, jid: JobId) -> Result<Option<JobView>, ApiError> {
        let after =
            self.arguments.number("after")?.map(|after| Ordinal(cast::saturating::<u32>(after)));
        let returns = match after {
            Some(after) => Returns::After(after),
            None if self.caller.kind.follows_pages() => Returns::After(Ordinal(0)),
            None => Returns::All(RESULT_BYTES_MAX),
        };
        let mut view = match job_view(self.tables, &self.runners.presence, jid, &returns) {
            Ok(Some(view)) => view,
            Ok(None) => return Ok(None),
            Err(ViewError::Store(error)) => return Err(error.into()),
            Err(large @ ViewError::Large { .. }) => return Err(invalid(large)),
        };

        view.minions.retain(|minion| self.scope.contains(minion));
        view.returns.retain(|minion, _| self.scope.contains(minion));
        self.require_some(jid, view.minions.len())?;
        Ok(Some(view))
    }

    /// Fails if the caller is limited to some minions, and `readable` counts none of the job's.
    fn require_some(&self, jid: JobId, readable: usize) -> Result<(), ApiError> {
        if readable == 0 && !self.scope.is_unrestricted() {
            return Err(self.out_of_scope(&format!("job {jid}")));
        }
        Ok(())
    }

    /// Returns the progress of the job's minions that the caller may read, sorted by id.
    fn readable_progress(&self, jid: JobId) -> Result<Vec<(MinionId, Progress)>, ApiError> {
        let rows = self.tables.progress(&jid)?.into_iter();
        let mut rows: Vec<_> = rows.map(|(_, minion, progress)| (minion, progress)).collect();
        rows.retain(|(minion, _)| self.scope.contains(minion));
        rows.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(rows)
    }

    fn time(&self, name: &str) -> Result<Option<LogicalTime>, ApiError> {
        let now = self.runners.replica.now();
        self.arguments
            .text(name)?
            .map(|text| LogicalTime::parse(&text, now).map_err(invalid))
            .transpose()
    }

    /// Finds the newest `count` jobs that the caller may read and that pass `has_function` and
    /// `is_wanted`. `search` names stored jobs that need not be read. With `None`, only open jobs
    /// are read.
    fn scan(
        &self,
        search: Option<JobSearch<'_>>,
        count: usize,
        mut has_function: impl FnMut(&str) -> Result<bool, ApiError>,
        mut is_wanted: impl FnMut(&JobSummary) -> Result<bool, ApiError>,
    ) -> Result<Found, ApiError> {
        let readable = if self.scope.is_unrestricted() {
            None
        } else {
            Some(self.tables.ordinals_ever(|id| Ok::<_, ApiError>(self.scope.contains(id)))?)
        };

        let mut found = Found::default();
        let mut before = None;
        let mut scanned = 0;
        let mut bytes = 0;
        loop {
            // A glob that exceeds its budget skips nothing, and fails again below.
            let chunk = match search {
                Some(search) => {
                    let search = JobSearch { minions: readable.as_ref(), ..search };
                    self.tables.search_jobs(before, SCAN_CHUNK, &search, |kind| {
                        has_function(&kind.function).unwrap_or(true)
                    })?
                }
                None => self.tables.jobs(before, SCAN_CHUNK, /* only_open */ true)?,
            };
            if chunk.is_empty() {
                return Ok(found);
            }

            for record in chunk {
                if found.jobs.len() >= count || scanned >= SCANNED_MAX || bytes > RESULT_BYTES_MAX {
                    return Ok(Found { stopped_at: before, ..found });
                }
                before = Some(record.jid);
                scanned += 1;

                let (job, _) = summary(&record);
                let is_hidden =
                    readable.as_ref().is_some_and(|set| set.is_disjoint(&record.job.targets));
                if !is_hidden && has_function(&job.function)? && is_wanted(&job)? {
                    bytes += counted_bytes(&summary_fields(&job));
                    found.jobs.push(job);
                }
            }
        }
    }
}

/// Returns whether one of `globs` matches the target of `job`. A list target matches if any of its
/// minion ids does.
fn has_target(job: &JobSummary, globs: &mut Globs) -> Result<bool, ApiError> {
    for item in list_items(&job.target.expression) {
        if globs.matches(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a response with `value`, which warns if older jobs than `stopped_at` were not examined.
fn with_cut_warning(value: Value, stopped_at: Option<JobId>) -> RunnerResponse {
    let warning = stopped_at.map(|jid| {
        format!(
            "there are too many jobs to show; for older ones, run: saltern job list --before {jid}"
        )
    });
    RunnerResponse { warnings: warning.into_iter().collect(), ..value.into() }
}

/// Returns a warning if the result may lack orchestrations, because those older than `stopped_at`
/// were not examined.
///
/// If the result already has as many entries as were asked for, `complete_from` is the oldest of
/// them. Anything older would not be listed anyway, and needs no warning.
fn orchestrations_warning(
    stopped_at: Option<JobId>,
    complete_from: Option<JobId>,
) -> Option<String> {
    let jid = stopped_at.filter(|jid| complete_from.is_none_or(|oldest| oldest < *jid))?;
    Some(format!(
        "only the newest {JOBS_MAX} orchestrations were examined; for older ones, run: saltern \
         orchestration list --before {jid}"
    ))
}

/// Returns the fields that Salt shows for every job, such as `Function`, `Target` and `StartTime`.
fn summary_fields(job: &JobSummary) -> Value {
    let mut arguments = job.arguments.clone();
    let is_startup = job.user == STARTUP_USER && job.keywords.contains_key(STARTUP_KEYWORD);
    if is_startup {
        // The cluster adds this job's keywords for its own use, so they are not shown.
        arguments = startup_arguments(&job.function, &job.arguments);
    } else if !job.keywords.is_empty() {
        // Without Salt's marker, a client that repeats the job would pass the map by position.
        let mut keywords = job.keywords.clone();
        keywords.insert("__kwarg__".into(), true.into());
        arguments.push(keywords.into());
    }

    json!({
        "Function": job.function,
        "Arguments": arguments,
        "Target": job.target.to_salt_value(),
        "Target-type": job.target.kind.as_str(),
        "User": job.user,
        "StartTime": job.opened.to_salt_start_time(),
    })
}

/// Returns the `arguments` of a job of `startup_states` as Salt shows them: `sls_list` is a list.
fn startup_arguments(function: &str, arguments: &[Value]) -> Vec<Value> {
    match (function, arguments) {
        ("state.sls", [Value::String(names)]) => vec![names.split(',').collect()],
        _ => arguments.to_vec(),
    }
}

/// Returns the same fields as [`summary_fields`] for an orchestration.
fn orchestration_fields(orchestration: &OrchestrationSummary) -> Value {
    json!({
        "Function": runner_name(orchestration),
        "Arguments": [orchestration.name],
        "Target": orchestration.master_id(),
        "Target-type": "list",
        "User": orchestration.user,
        "StartTime": orchestration.started.to_salt_start_time(),
    })
}

/// Returns the function of an orchestration as Salt lists it, such as `runner.state.orchestrate`.
fn runner_name(orchestration: &OrchestrationSummary) -> String {
    format!("runner.{}", orchestration.function)
}

/// Returns the job's summary, its minions and their returns.
fn job_details(view: &JobView) -> Value {
    let results = view.returns.iter().map(|(minion, view)| {
        let result =
            json!({"return": view.value, "retcode": view.retcode, "success": view.success});
        (minion.to_string(), result)
    });

    let mut fields = summary_fields(&view.summary);
    fields["jid"] = view.summary.jid.to_string().into();
    fields["Minions"] = json!(view.minions);
    fields["Result"] = results.collect();
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sls_names_of_startup_states_are_shown_as_a_list() {
        assert_eq!(startup_arguments("state.sls", &[json!("a,b")]), [json!(["a", "b"])]);
        assert_eq!(startup_arguments("state.top", &[json!("a,b.sls")]), [json!("a,b.sls")]);
    }

    #[test]
    fn a_list_that_was_cut_says_where_to_continue() {
        let jid = "20261123000630290107";
        let warnings = with_cut_warning(json!({}), Some(jid.parse().expect("a job id"))).warnings;

        let warning = warnings.concat();
        assert!(warning.starts_with("there are too many jobs to show"), "{warning}");
        assert!(warning.ends_with(&format!("--before {jid}")), "{warning}");
    }

    #[test]
    fn orchestrations_that_were_not_examined_are_named_if_they_could_matter() {
        let [older, last, newer] =
            [1, 2, 3].map(|seconds| JobId::mint(LogicalTime::from_unix_micros(seconds << 20), 0));

        for complete_from in [None, Some(older)] {
            let warning = orchestrations_warning(Some(last), complete_from).expect("a warning");
            assert!(warning.ends_with(&format!("orchestration list --before {last}")), "{warning}");
        }
        assert_eq!(orchestrations_warning(Some(last), Some(newer)), None);
        assert_eq!(orchestrations_warning(None, None), None);
    }
}
