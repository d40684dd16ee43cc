//! Summaries of the returns of plans and state runs, in which equal results from many minions are
//! merged into one entry.
//!
//! **Invariants.** A minion may return anything. A return that is not shaped like state results
//! counts as an error of that minion. Only one return is in memory at a time, besides the distinct
//! results, whose size is bounded.

use super::view::{ViewError, missing};
use crate::presence::Presence;
use crate::target::explain_unmatched;
use roaring::RoaringBitmap;
use saltern_store::{StoreError, Tables};
use saltern_wire::access::ReadScope;
use saltern_wire::api::MissingMinion;
use saltern_wire::api::changes::{
    Drift, GroupedChange, GroupedLeftover, JobChanges, Leftover, StateStatus, StateSummary,
};
use saltern_wire::catalog;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, ReturnRecord};
use saltern_wire::plan::{
    APPLIED_BY_KEY, CAUSE_KEY, LEFTOVERS_KEY, PLAN, PlanId, REFUSED_KEY, RUN_WARNINGS_KEY,
};
use saltern_wire::rollback::AT_KEYWORD;
use saltern_wire::stale::{STALE_KEY, Staleness};
use saltern_wire::{JobId, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum total size of the distinct state results in one response, in bytes.
const DISTINCT_BYTES_MAX: usize = 32 << 20;

/// The maximum number of characters shown of a return that contains no state results.
const ERROR_CHARS_MAX: usize = 4000;

/// The maximum number of states in a return that is parsed as state results. A parsed state takes
/// far more memory than it does in the return.
const STATES_MAX: usize = 50_000;

/// The maximum number of distinct warnings of minions that a summary shows.
const WARNINGS_MAX: usize = 20;

/// The number of jobs that are read at a time when searching for plans (dry runs of states).
const JOBS_PER_PAGE: usize = 64;
/// The maximum number of pages of jobs that are searched for plans (dry runs of states).
const PAGES_MAX: usize = 64;

/// An accumulator that groups equal state results from many minions into one summary.
struct ChangesBuilder {
    changes: JobChanges,
    /// The distinct results, keyed by their JSON text. Each has its highest position in any
    /// minion's run order, and its entry in the summary.
    distinct: BTreeMap<String, (usize, GroupedChange)>,
    /// The stale environments that the minions have reported as used.
    used_stale: BTreeSet<(TreeKind, Environment)>,
    /// The minions that have each distinct leftover.
    leftovers: BTreeMap<Leftover, Vec<MinionId>>,
    /// The distinct warnings about whole runs, each with the first minion that reported it.
    warnings: BTreeMap<String, MinionId>,
    /// The approximate size of the summary so far.
    bytes: usize,
}

/// Parses the state results in a return's `value`, in the order in which they ran. Returns `None`
/// if the value is not a map of state results, or has too many.
pub fn parse_state_results(value: &Value) -> Option<Vec<StateSummary>> {
    let mut entries: Vec<_> =
        value.as_object().filter(|states| states.len() <= STATES_MAX)?.iter().collect();
    entries.sort_by_key(|(_, entry)| entry["__run_num__"].as_u64());
    entries.into_iter().map(|(tag, entry)| parse_state_result(tag, entry)).collect()
}

/// Summarises what the job `id` changed, or would change if it is a plan (a dry run), on the
/// minions in `scope`. Returns `None` if the job does not exist or targets none of these minions.
///
/// Fails with `Large` if the distinct results are too large, and with `Store` if the tables cannot
/// be read.
pub fn changes(
    tables: &Tables,
    presence: &Presence,
    id: PlanId,
    scope: &ReadScope,
) -> Result<Option<JobChanges>, ViewError> {
    let jid = id.jid;
    let Some(stored) = tables.job(&jid)? else { return Ok(None) };

    // Ignore returns that are recorded while this function reads, so that a single cut-off time
    // defines which returns were shown.
    let age = tables.time().since(stored.opened);
    let within = id.within.map_or(age, |within| within.min(age));

    let mut minions = tables.progress(&jid)?;
    let targeted = minions.len();
    minions.retain(|(_, minion, _)| scope.contains(minion));
    minions.sort_by(|(_, one, _), (_, other, _)| one.cmp(other));
    if minions.is_empty() {
        return Ok(None);
    }

    let readable = minions.iter().map(|(ordinal, ..)| ordinal.0).collect();
    let changes = JobChanges {
        jid,
        notices: tables.job_notices(&stored.job, Some(&readable)),
        plan: None,
        revisions: stored.job.revisions.unwrap_or_default(),
        stale: Default::default(),
        changes: Default::default(),
        leftovers: Default::default(),
        unchanged: Default::default(),
        applied_before: Default::default(),
        errors: Default::default(),
        commands: Default::default(),
        missing: Default::default(),
    };

    // Group the returns recorded before the cut-off, and list all other minions as missing.
    let mut grouping = ChangesBuilder {
        changes,
        distinct: BTreeMap::new(),
        leftovers: BTreeMap::new(),
        used_stale: BTreeSet::new(),
        warnings: BTreeMap::new(),
        bytes: 0,
    };
    let mut latest_return = stored.opened;
    for (ordinal, minion, progress) in minions.iter().cloned() {
        match tables.return_of(&jid, ordinal)? {
            Some(record) if record.recorded.since(stored.opened) <= within => {
                latest_return = latest_return.max(record.recorded);
                grouping.add(&record);
            }

            // The minion has not returned, or has returned after the cut-off.
            late => {
                let mut absent = missing(tables, presence, minion, progress, jid, stored.opened);
                if late.is_some() {
                    absent = MissingMinion::new(
                        absent.minion,
                        absent.state,
                        "returned too late to be included",
                    );
                }
                grouping.changes.missing.push(absent);
            }
        }

        check_size(jid, grouping.bytes)?;
    }

    let mut changes = grouping.finish();

    // If some targeted minions are not shown, the plan id includes the time of the last return
    // shown. Applying the plan then skips minions that returned later.
    let is_complete = changes.missing.is_empty() && minions.len() == targeted;
    let cut_off = if is_complete { None } else { Some(latest_return.since(stored.opened)) };
    changes.plan = (stored.job.function == PLAN).then_some(PlanId { jid, within: cut_off });

    // Also list the minions that the target names but that the job did not match.
    changes.missing.extend(
        explain_unmatched(tables, &stored.job.unmatched)
            .into_iter()
            .filter(|one| scope.contains(&one.minion)),
    );
    Ok(Some(changes))
}

/// Returns the drift of the minions in `scope`, which is the states that a plan (a dry run) found
/// to need changes. The result is sorted by minion id.
///
/// For each minion and each distinct set of plan arguments (such as the SLS list), the drift comes
/// from the newest such plan. Only the newest few thousand jobs are searched.
///
/// Fails with `Large` if the result is too large, and with `Store` if the tables cannot be read.
pub fn drift(tables: &Tables, scope: &ReadScope) -> Result<Vec<Drift>, ViewError> {
    let in_scope = tables.accepted().into_iter().filter(|(_, id)| scope.contains(id));
    let in_scope: RoaringBitmap = in_scope.map(|(ordinal, _)| ordinal.0).collect();

    // For each set of plan arguments, the minions whose newest plan has not been found yet.
    let mut unplanned_by_call = BTreeMap::new();
    let mut drifts = Vec::new();

    // Walk the state jobs from newest to oldest. `later_jobs` holds those already passed, which may
    // have fixed the drift that an older plan shows.
    let mut later_jobs = Vec::new();
    let mut before = None;
    let mut bytes = 0;
    for _ in 0..PAGES_MAX {
        let only_open = false;
        let page = tables.jobs(before, JOBS_PER_PAGE, only_open)?;
        let Some(last) = page.last() else { break };
        before = Some(last.jid);

        for job in page
            .iter()
            .map(|stored| &stored.job)
            .filter(|job| catalog::is_in_state_module(&job.function))
        {
            // A difference from an earlier revision is not drift.
            if job.function == PLAN && !job.keywords.contains_key(AT_KEYWORD) {
                let call_hash =
                    blake3::hash(json!([job.arguments, job.keywords]).to_string().as_bytes());
                let unplanned = unplanned_by_call
                    .entry(*call_hash.as_bytes())
                    .or_insert_with(|| in_scope.clone());

                // Visit the plan's targets for which no newer plan with these arguments has a
                // result.
                for number in &*unplanned & &job.targets {
                    let Some(drift) = drift_of(tables, job, Ordinal(number), &later_jobs)? else {
                        continue;
                    };

                    bytes += json!(drift).to_string().len();
                    check_size(job.jid, bytes)?;
                    unplanned.remove(number);
                    drifts.push(drift);
                }
            }

            // A mock run reports every state as unchanged without checking it.
            if !is_mock_run(&job.invocation()) {
                later_jobs.push(job.jid);
            }
        }
    }

    // Sort by minion, and drop empty entries except for each minion's newest.
    drifts.sort_by(|one, other| one.minion.cmp(&other.minion));
    drifts.dedup_by(|older, newer| {
        older.minion == newer.minion && older.states.is_empty() && older.leftovers.is_empty()
    });
    Ok(drifts)
}

/// The minions on which the plans of one schedule have found drift. Each return is read only once,
/// and a minion keeps its result until it returns for a newer plan.
#[derive(Debug, Default)]
pub struct DriftTally {
    /// The newest plan that has been seen.
    jid: Option<JobId>,
    /// The minions whose returns for that plan have been read.
    read: RoaringBitmap,
    drifted: RoaringBitmap,
}

impl DriftTally {
    /// The maximum number of returns that one update reads.
    const RETURNS_MAX: usize = 500;

    /// Reads further returns of the plan `jid`. Does nothing if that job has expired, or if it is a
    /// plan for an earlier revision.
    ///
    /// Fails if the tables cannot be read.
    pub fn update(&mut self, tables: &Tables, jid: JobId) -> Result<(), StoreError> {
        let stored = tables.job(&jid)?;
        let stored = stored.filter(|stored| !stored.job.keywords.contains_key(AT_KEYWORD));
        let Some(stored) = stored else { return Ok(()) };
        if self.jid.replace(jid) != Some(jid) {
            self.read.clear();
            self.drifted &= &stored.expected;
        }

        let unread = &stored.answered - &self.read;
        for number in unread.iter().take(Self::RETURNS_MAX) {
            let drift = drift_of(tables, &stored.job, Ordinal(number), &[])?;
            self.read.insert(number);

            // A plan that has failed says nothing about drift.
            let Some(drift) = drift else { continue };
            if drift.states.is_empty() {
                self.drifted.remove(number);
            } else {
                self.drifted.insert(number);
            }
        }
        Ok(())
    }

    /// Returns the number of minions that have drifted, or `None` if no plan has been seen.
    pub fn count(&self) -> Option<u64> {
        self.jid.map(|_| self.drifted.len())
    }
}

/// Returns whether `call` passes a value other than `False` or `None` for the parameter `mock`.
fn is_mock_run(call: &Invocation) -> bool {
    let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
    let position = parameters.iter().position(|parameter| parameter.name == "mock");
    let mock = call.keywords.get("mock").or_else(|| call.arguments.get(position?));
    mock.is_some_and(|mock| !mock.is_null() && *mock != false)
}

/// Returns the drift (the states that need changes) that the dry run `job` found on one minion, or
/// `None` if the minion returned no state results for it.
///
/// A state is left out if one of `later_jobs` has fixed it or reports its drift again.
fn drift_of(
    tables: &Tables,
    job: &Job,
    ordinal: Ordinal,
    later_jobs: &[JobId],
) -> Result<Option<Drift>, StoreError> {
    let jid = job.jid;
    let Some(record) = tables.return_of(&jid, ordinal)? else { return Ok(None) };
    let Some(mut states) = parse_state_results(&record.outcome.value) else { return Ok(None) };
    states.retain(StateSummary::is_drift);

    for later_jid in later_jobs {
        if states.is_empty() {
            break;
        }

        // A later result replaces the old one if it shows drift again, or shows that the state is
        // now in order.
        let later = tables
            .return_of(later_jid, ordinal)?
            .and_then(|record| parse_state_results(&record.outcome.value));
        let newer = later.iter().flatten().filter(|summary| {
            summary.is_drift()
                || matches!(summary.status, StateStatus::Changed | StateStatus::Unchanged)
        });
        let outdated: BTreeSet<_> =
            newer.map(|summary| (&summary.id, &summary.function, &summary.name)).collect();
        states
            .retain(|summary| !outdated.contains(&(&summary.id, &summary.function, &summary.name)));
    }

    let leftovers = parse_leftovers(&record.outcome.value);
    let stale = job.revisions.as_ref().map(|pinned| used_stale(pinned, &record.outcome.value));
    let stale = stale.unwrap_or_default();
    Ok(Some(Drift {
        minion: record.minion,
        jid,
        checked: record.recorded,
        states,
        leftovers,
        stale,
    }))
}

/// Returns the stale environments of a job's `revisions` that the state results `value` report as
/// used. Only the names are taken from the return, so a minion cannot invent a problem.
fn used_stale(revisions: &Revisions, value: &Value) -> Vec<Staleness> {
    let mut entries = value.as_object().into_iter().flat_map(|states| states.values());
    let Some(reported) = entries.find_map(|entry| entry.get(STALE_KEY)) else { return Vec::new() };
    let reported: Vec<Staleness> = serde_json::from_value(reported.clone()).unwrap_or_default();

    Staleness::of_used(&revisions.stale, |tree, name| {
        reported.iter().any(|stale| stale.tree == tree && stale.environments.contains(name))
    })
}

/// Parses the leftovers in the state results `value` of a plan. Malformed items are skipped.
fn parse_leftovers(value: &Value) -> Vec<Leftover> {
    let entries = value.as_object().into_iter().flat_map(|states| states.values());
    let items = entries.filter_map(|entry| entry[LEFTOVERS_KEY].as_array()).flatten();
    items.take(STATES_MAX).filter_map(|item| serde_json::from_value(item.clone()).ok()).collect()
}

fn check_size(jid: JobId, bytes: usize) -> Result<(), ViewError> {
    if bytes > DISTINCT_BYTES_MAX {
        Err(ViewError::Large { jid, bytes_max: DISTINCT_BYTES_MAX })
    } else {
        Ok(())
    }
}

impl ChangesBuilder {
    /// Adds one minion's return to the summary, in which minions with equal results are grouped.
    /// `self.bytes` tracks the size of the summary, so that the caller can limit it.
    fn add(&mut self, ReturnRecord { minion, outcome, .. }: &ReturnRecord) {
        let Some(states) = parse_state_results(&outcome.value) else {
            // The return has no state results, so list its text as an error of this minion. The
            // value is either one message or an array of messages.
            let messages = outcome
                .value
                .as_array()
                .map_or(std::slice::from_ref(&outcome.value), Vec::as_slice);
            let message = messages
                .iter()
                .take(ERROR_CHARS_MAX)
                .map(value_to_text)
                .collect::<Vec<_>>()
                .join("\n");
            let truncated = format!("{message:.ERROR_CHARS_MAX$}");
            self.bytes += list_under(&mut self.changes.errors, truncated, minion);
            return;
        };

        for Staleness { tree, environments, .. } in
            used_stale(&self.changes.revisions, &outcome.value)
        {
            self.used_stale.extend(environments.into_iter().map(|name| (tree, name)));
        }

        let mut entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        let warnings = entries.find_map(|entry| entry[RUN_WARNINGS_KEY].as_array());
        for warning in warnings.into_iter().flatten().filter_map(Value::as_str) {
            if self.warnings.len() >= WARNINGS_MAX {
                break;
            }
            let truncated = format!("{warning:.ERROR_CHARS_MAX$}");
            self.warnings.entry(truncated).or_insert_with(|| minion.clone());
        }

        // Collect the commands that the minion's templates and states ran.
        let entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        let lists =
            entries.flat_map(|entry| [&entry["__template_commands__"], &entry["__commands__"]]);
        for command in lists.filter_map(Value::as_array).flatten().take(STATES_MAX) {
            self.bytes += list_under(&mut self.changes.commands, value_to_text(command), minion);
        }

        for leftover in parse_leftovers(&outcome.value) {
            let minions = self.leftovers.entry(leftover).or_insert_with_key(|leftover| {
                self.bytes += json!(leftover).to_string().len();
                Vec::new()
            });
            if minions.last() != Some(minion) {
                self.bytes += minion.as_str().len();
                minions.push(minion.clone());
            }
        }

        if states.iter().all(|state| state.status == StateStatus::Unchanged) {
            let mut entries = outcome.value.as_object().into_iter().flatten();
            if entries.any(|(_, entry)| entry.get(APPLIED_BY_KEY).is_some()) {
                self.changes.applied_before.push(minion.clone());
            } else {
                self.changes.unchanged.push(minion.clone());
            }
        }

        // Merge every state that is not unchanged with the equal results of other minions. A
        // result's JSON text is its key. Each group remembers the highest position at which its
        // state ran on any minion.
        for (position, state) in states
            .into_iter()
            .enumerate()
            .filter(|(_, summary)| summary.status != StateStatus::Unchanged)
        {
            let (last_position, change) =
                self.distinct.entry(json!(state).to_string()).or_insert_with_key(|text| {
                    self.bytes += text.len();
                    (position, GroupedChange { state, minions: Vec::new() })
                });
            *last_position = position.max(*last_position);
            self.bytes += minion.as_str().len();
            change.minions.push(minion.clone());
        }
    }

    /// Returns the summary, with its entries in run order. At equal positions, the entry with more
    /// minions comes first.
    fn finish(mut self) -> JobChanges {
        for (warning, minion) in &self.warnings {
            self.changes.notices.push(format!("{warning} (first reported by {minion})"));
        }

        let mut distinct: Vec<_> = self.distinct.into_values().collect();
        distinct
            .sort_by_key(|(position, change)| (*position, std::cmp::Reverse(change.minions.len())));
        let stale = Staleness::of_used(&self.changes.revisions.stale, |tree, name| {
            self.used_stale.contains(&(tree, name.clone()))
        });
        let leftovers = self.leftovers.into_iter();
        JobChanges {
            stale,
            leftovers: leftovers
                .map(|(leftover, minions)| GroupedLeftover { leftover, minions })
                .collect(),
            changes: distinct.into_iter().map(|(_, change)| change).collect(),
            ..self.changes
        }
    }
}

/// Adds `minion` to the list stored under the key `text`, and returns the approximate number of
/// bytes added.
fn list_under(
    lists: &mut BTreeMap<String, Vec<MinionId>>,
    text: String,
    minion: &MinionId,
) -> usize {
    let bytes = if lists.contains_key(&text) { 0 } else { text.len() };
    let list = lists.entry(text).or_default();
    if list.last() != Some(minion) {
        list.push(minion.clone());
    }
    bytes + minion.as_str().len()
}

/// Parses one entry of a state return, whose `tag` has Salt's form `module_|-id_|-name_|-function`.
/// Returns `None` if the entry is malformed.
fn parse_state_result(tag: &str, entry: &Value) -> Option<StateSummary> {
    let module = tag.split_once("_|-")?.0;
    let function = tag.rsplit_once("_|-")?.1;

    let [id, name, source, comment] =
        ["__id__", "name", "__source__", "comment"].map(|key| value_to_text(&entry[key]));
    let mut changes = entry.get("changes")?.clone();
    let cause = serde_json::from_value(entry[CAUSE_KEY].clone()).ok();

    // As in Salt, a `result` of null means that a dry run found something to change.
    let status = match entry.get("result")?.as_bool() {
        Some(false) if entry[REFUSED_KEY] == true => StateStatus::Refused,
        Some(false) => StateStatus::Failed,
        None => StateStatus::WouldChange,
        Some(true) if cause.is_some() => StateStatus::WouldChange,
        Some(true) if changes != json!({}) => StateStatus::Changed,
        Some(true) if entry["__may_run__"] == true => StateStatus::MayRun,
        Some(true) => StateStatus::Unchanged,
    };

    // Drop the details of a command that would keep equal results of different minions from
    // merging.
    if let Some(changes) = changes.as_object_mut().filter(|_| module == "cmd") {
        changes.shift_remove("pid");
        changes.shift_remove("cmd");
    }

    Some(StateSummary {
        id,
        function: format!("{module}.{function}"),
        name,
        source,
        status,
        cause,
        comment,
        changes,
    })
}

/// Converts a JSON value to text. A string has no quotes, and `null` becomes an empty string.
fn value_to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mock_run_is_recognised_by_its_argument() {
        for (line, expected) in [
            ("web mock=True", true),
            ("web None None False None None None None False True", true),
            ("web mock=False", false),
            ("web test=True", false),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let call = Invocation::from_words("state.apply", &words).expect("a call");

            assert_eq!(is_mock_run(&call), expected, "{line}");
        }
    }
}
