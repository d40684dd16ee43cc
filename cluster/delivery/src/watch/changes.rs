//! The returns of plans and state runs, read as states: equal results of many minions become one
//! entry.
//!
//! **Invariants.** A minion may return anything: what is not shaped like the results of states
//! counts as an error of that minion. One return is in memory at a time, beside the distinct
//! results, which are bounded.

use super::view::{ViewError, missing};
use crate::presence::Presence;
use crate::target::explain_unmatched;
use roaring::RoaringBitmap;
use saltern_store::{StoreError, Tables};
use saltern_wire::access::Sight;
use saltern_wire::api::Missing;
use saltern_wire::api::changes::{Change, Changes, Drift, StateStatus, StateSummary};
use saltern_wire::catalog;
use saltern_wire::job::ReturnRecord;
use saltern_wire::plan::{CAUSE_KEY, PLAN, PlanId, REFUSED};
use saltern_wire::{JobId, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Most bytes of distinct results in one answer.
const DISTINCT_BYTES_MAX: usize = 32 << 20;

/// Characters that are kept of a return that holds no states.
const ERROR_CHARS_MAX: usize = 4000;

/// Most states of a return that is read as such: each takes far more memory here than in the
/// return.
const STATES_MAX: usize = 50_000;

/// Jobs that are read at one time in search of plans, and how often.
const JOBS_PER_PAGE: usize = 64;
const PAGES_MAX: usize = 64;

/// The answer while it is gathered.
struct Grouping {
    changes: Changes,
    /// By the text of a result: its latest position in a run, and its entry.
    distinct: BTreeMap<String, (usize, Change)>,
    bytes: usize,
}

/// The states of one return, in the order in which they ran; `None` if it holds something else.
pub fn states_of(value: &Value) -> Option<Vec<StateSummary>> {
    let mut entries: Vec<_> =
        value.as_object().filter(|states| states.len() <= STATES_MAX)?.iter().collect();
    entries.sort_by_key(|(_, entry)| entry["__run_num__"].as_u64());
    entries.into_iter().map(|(tag, entry)| state_of(tag, entry)).collect()
}

/// What the job of `id` changed, or would, on the minions in `sight`; `None` if it is for none of
/// them.
pub fn changes(
    state: &Tables,
    presence: &Presence,
    id: PlanId,
    sight: &Sight,
) -> Result<Option<Changes>, ViewError> {
    let jid = id.jid;
    let Some(held) = state.job(&jid)? else { return Ok(None) };

    // Returns that are recorded while this reads are left out, so that one time says what was
    // shown.
    let so_far = state.time().since(held.opened);
    let within = id.within.map_or(so_far, |within| within.min(so_far));
    let mut minions = state.progress(&jid)?;
    let targeted = minions.len();
    minions.retain(|(_, minion, _)| sight.has(minion));
    minions.sort_by(|one, other| one.1.cmp(&other.1));
    if minions.is_empty() {
        return Ok(None);
    }

    let (changes, unchanged, errors, commands, absent) = Default::default();
    let revisions = held.job.revisions.unwrap_or_default();
    let changes = Changes {
        jid,
        plan: None,
        revisions,
        changes,
        unchanged,
        errors,
        commands,
        missing: absent,
    };

    let mut grouping = Grouping { changes, distinct: BTreeMap::new(), bytes: 0 };
    let mut latest = held.opened;
    for (ordinal, minion, progress) in minions.iter().cloned() {
        match state.return_of(&jid, ordinal)? {
            Some(record) if record.recorded.since(held.opened) <= within => {
                latest = latest.max(record.recorded);
                grouping.add(&record);
            }
            late => {
                let mut absent = missing(state, presence, minion, progress, jid, held.opened);
                if late.is_some() {
                    absent = Missing::new(absent.minion, absent.state, "it answered later");
                }
                grouping.changes.missing.push(absent);
            }
        }

        check_size(jid, grouping.bytes)?;
    }

    let mut changes = grouping.finish();
    let is_whole = changes.missing.is_empty() && minions.len() == targeted;
    changes.plan = (held.job.function == PLAN)
        .then_some(PlanId { jid, within: (!is_whole).then(|| latest.since(held.opened)) });
    changes.missing.extend(
        explain_unmatched(state, &held.job.unmatched)
            .into_iter()
            .filter(|one| sight.has(&one.minion)),
    );
    Ok(Some(changes))
}

/// The drift of the minions in `sight`, by id: of each one's newest plan for each choice of SLS,
/// among the newest few thousand jobs.
pub fn drift(state: &Tables, sight: &Sight) -> Result<Vec<Drift>, ViewError> {
    let seen = state.accepted().into_iter().filter(|(_, id)| sight.has(id));
    let seen: RoaringBitmap = seen.map(|(ordinal, _)| ordinal.0).collect();
    let mut unknown_by_call = BTreeMap::new();
    let mut found = Vec::new();

    let mut later_jobs = Vec::new();
    let mut before = None;
    let mut bytes = 0;
    for _ in 0..PAGES_MAX {
        let page = state.jobs(before, JOBS_PER_PAGE, false)?;
        let Some(last) = page.last() else { break };
        before = Some(last.jid);

        for job in page
            .iter()
            .map(|held| &held.job)
            .filter(|job| catalog::is_in_state_module(&job.function))
        {
            if job.function == PLAN {
                let call =
                    blake3::hash(json!([job.arguments, job.keywords]).to_string().as_bytes());
                let unknown =
                    unknown_by_call.entry(*call.as_bytes()).or_insert_with(|| seen.clone());
                for number in &*unknown & &job.targets {
                    let Some(drift) = drift_of(state, job.jid, Ordinal(number), &later_jobs)?
                    else {
                        continue;
                    };

                    bytes += json!(drift).to_string().len();
                    check_size(job.jid, bytes)?;
                    unknown.remove(number);
                    found.push(drift);
                }
            }

            later_jobs.push(job.jid);
        }
    }

    found.sort_by(|one, other| one.minion.cmp(&other.minion));
    found.dedup_by(|older, newer| older.minion == newer.minion && older.states.is_empty());
    Ok(found)
}

/// `None` if the minion made no plan in this job. What a later job has mended, or shows itself, is
/// left out.
fn drift_of(
    state: &Tables,
    jid: JobId,
    ordinal: Ordinal,
    later_jobs: &[JobId],
) -> Result<Option<Drift>, StoreError> {
    let Some(record) = state.return_of(&jid, ordinal)? else { return Ok(None) };
    let Some(mut states) = states_of(&record.outcome.value) else { return Ok(None) };
    states.retain(StateSummary::is_drift);

    for run in later_jobs {
        if states.is_empty() {
            break;
        }

        let later =
            state.return_of(run, ordinal)?.and_then(|record| states_of(&record.outcome.value));
        let newer = later.iter().flatten().filter(|it| {
            it.is_drift() || matches!(it.status, StateStatus::Changed | StateStatus::Unchanged)
        });
        let outdated: BTreeSet<_> = newer.map(|it| (&it.id, &it.function, &it.name)).collect();
        states.retain(|it| !outdated.contains(&(&it.id, &it.function, &it.name)));
    }

    Ok(Some(Drift { minion: record.minion, jid, checked: record.recorded, states }))
}

fn check_size(jid: JobId, bytes: usize) -> Result<(), ViewError> {
    if bytes > DISTINCT_BYTES_MAX {
        Err(ViewError::Large { jid, bytes_max: DISTINCT_BYTES_MAX })
    } else {
        Ok(())
    }
}

impl Grouping {
    fn add(&mut self, ReturnRecord { minion, outcome, .. }: &ReturnRecord) {
        let Some(states) = states_of(&outcome.value) else {
            let messages = outcome
                .value
                .as_array()
                .map_or(std::slice::from_ref(&outcome.value), Vec::as_slice);
            let message =
                messages.iter().take(ERROR_CHARS_MAX).map(text).collect::<Vec<_>>().join("\n");
            self.bytes += list_under(
                &mut self.changes.errors,
                format!("{message:.ERROR_CHARS_MAX$}"),
                minion,
            );
            return;
        };

        let entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        let lists =
            entries.flat_map(|entry| [&entry["__template_commands__"], &entry["__commands__"]]);
        for command in lists.filter_map(Value::as_array).flatten().take(STATES_MAX) {
            self.bytes += list_under(&mut self.changes.commands, text(command), minion);
        }

        if states.iter().all(|state| state.status == StateStatus::Unchanged) {
            self.changes.unchanged.push(minion.clone());
        }

        for (position, state) in
            states.into_iter().enumerate().filter(|(_, it)| it.status != StateStatus::Unchanged)
        {
            let (latest, change) =
                self.distinct.entry(json!(state).to_string()).or_insert_with_key(|text| {
                    self.bytes += text.len();
                    (position, Change { state, minions: Vec::new() })
                });
            *latest = position.max(*latest);
            self.bytes += minion.as_str().len();
            change.minions.push(minion.clone());
        }
    }

    fn finish(self) -> Changes {
        let mut distinct: Vec<_> = self.distinct.into_values().collect();
        distinct
            .sort_by_key(|(position, change)| (*position, std::cmp::Reverse(change.minions.len())));
        Changes {
            changes: distinct.into_iter().map(|(_, change)| change).collect(),
            ..self.changes
        }
    }
}

/// Adds a minion to the list of a text, and gives the bytes that this takes.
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

fn state_of(tag: &str, entry: &Value) -> Option<StateSummary> {
    let module = tag.split_once("_|-")?.0;
    let function = tag.rsplit_once("_|-")?.1;

    let [id, name, source, comment] =
        ["__id__", "name", "__source__", "comment"].map(|key| text(&entry[key]));
    let mut changes = entry.get("changes")?.clone();
    let cause = serde_json::from_value(entry[CAUSE_KEY].clone()).ok();
    let status = match entry.get("result")?.as_bool() {
        Some(false) if comment.starts_with(REFUSED) => StateStatus::Refused,
        Some(false) => StateStatus::Failed,
        None => StateStatus::WouldChange,
        Some(true) if cause.is_some() => StateStatus::WouldChange,
        Some(true) if changes != json!({}) => StateStatus::Changed,
        Some(true) if entry["__may_run__"] == true => StateStatus::MayRun,
        Some(true) => StateStatus::Unchanged,
    };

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

fn text(value: &Value) -> String {
    value.as_str().map_or_else(
        || if value.is_null() { String::new() } else { value.to_string() },
        str::to_owned,
    )
}
