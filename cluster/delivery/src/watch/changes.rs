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
use saltern_store::view::PlanFinding;
use saltern_store::{StoreError, Tables};
use saltern_wire::access::ReadScope;
use saltern_wire::api::MissingMinion;
use saltern_wire::api::changes::{
    Drift, GroupedChange, GroupedLeftover, JobChanges, Leftover, StateStatus, StateSummary,
};
use saltern_wire::cast;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::job::ReturnRecord;
use saltern_wire::plan::{
    APPLIED_BY_KEY, ChangeCause, LEFTOVERS_KEY, PLAN, PlanId, RUN_WARNINGS_KEY,
};
use saltern_wire::rollback::AT_KEYWORD;
use saltern_wire::stale::{STALE_KEY, Staleness};
use saltern_wire::state_run::{fingerprint, outline};
use saltern_wire::{JobId, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::btree_map::Entry;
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
/// The state machine decides which plans count and which of their states are still drifted. This
/// function adds the details from the plans' returns.
///
/// Fails with `Large` if the result is too large, and with `Store` if the tables cannot be read.
pub fn drift(tables: &Tables, scope: &ReadScope) -> Result<Vec<Drift>, ViewError> {
    let mut minions = tables.accepted();
    minions.retain(|(_, minion)| scope.contains(minion));
    minions.sort_by(|(_, one), (_, other)| one.cmp(other));

    // Many minions share a plan, so each job is read only once.
    let mut revisions_by_job = BTreeMap::new();
    let mut drifts = Vec::new();
    let mut bytes = 0;
    for (ordinal, minion) in minions {
        for (age, plan) in tables.health_of(ordinal)?.plans.iter().rev().enumerate() {
            let revisions = match revisions_by_job.entry(plan.jid) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    unknown.insert(tables.job(&plan.jid)?.and_then(|stored| stored.job.revisions))
                }
            };
            let record = tables.return_of(&plan.jid, ordinal)?;
            let is_newest_stored = age == 0 && record.is_some();
            let value = record.map(|record| record.outcome.value).unwrap_or_default();
            let drift = describe_drift(&minion, plan, value, revisions.as_ref());

            // An entry without findings shows when the minion was last checked.
            if is_newest_stored || plan.drifted.count() > 0 || !drift.leftovers.is_empty() {
                bytes += json!(drift).to_string().len();
                check_size(plan.jid, bytes)?;
                drifts.push(drift);
            }
        }
    }
    Ok(drifts)
}

/// Describes the findings of `plan` on `minion`. `value` is the minion's return, or null if the job
/// has expired.
fn describe_drift(
    minion: &MinionId,
    plan: &PlanFinding,
    mut value: Value,
    revisions: Option<&Revisions>,
) -> Drift {
    let leftovers = parse_leftovers(&value);
    let stale = revisions.map(|pinned| used_stale(pinned, &value)).unwrap_or_default();

    if let Some(entries) = value.as_object_mut() {
        entries.retain(|tag, _| plan.drifted.fingerprints.contains(&fingerprint(tag)));
    }
    let states = parse_state_results(&value).unwrap_or_default();

    Drift {
        minion: minion.clone(),
        jid: plan.jid,
        checked: plan.checked,
        unlisted: plan.drifted.count().saturating_sub(cast::saturating::<u32>(states.len())),
        states,
        leftovers,
        stale,
    }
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
            let record = tables.return_of(&jid, Ordinal(number))?;
            self.read.insert(number);

            // A plan that has failed says nothing about drift.
            let states = record.as_ref().and_then(|record| outline(&record.outcome.value));
            let Some(states) = states else { continue };
            if states.iter().any(|state| state.is_drift) {
                self.drifted.insert(number);
            } else {
                self.drifted.remove(number);
            }
        }
        Ok(())
    }

    /// Returns the number of minions that have drifted, or `None` if no plan has been seen.
    pub fn count(&self) -> Option<u64> {
        self.jid.map(|_| self.drifted.len())
    }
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
    let cause = ChangeCause::of(entry);
    let status = StateStatus::of(entry)?;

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
