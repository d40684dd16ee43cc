//! Groups the returns of a plan or a state run, so that equal results from many minions become one
//! entry. Masters use it for jobs, and `saltern ssh plan` for hosts without an agent.
//!
//! A minion may return anything. A return that is not shaped like state results counts as an error
//! of that minion.

use super::MissingMinion;
use super::changes::{GroupedChange, GroupedLeftover, JobChanges, StateSummary};
use super::equal_changes::EqualChanges;
use super::equal_updates::EqualUpdates;
use saltern_model::freeze::name_some;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::job::Outcome;
use saltern_wire::patch::{PATCHED, PATCHED_TAG, RUNS_MASTER_KEY};
use saltern_wire::plan::Leftover;
use saltern_wire::plan::{
    APPLIED_BY_KEY, ChangeCause, DRY_RUN_ONLY_KEY, FAULTY_KEY, LEFTOVERS_KEY, RUN_WARNINGS_KEY,
};
use saltern_wire::stale::{STALE_KEY, Staleness};
use saltern_wire::state_run::{HIGHSTATE_DISABLED, StateRunVerdict, StateStatus, tagged_entries};
use saltern_wire::stock::STOCK_KEY;
use saltern_wire::undo::{IRREVERSIBLE_KEY, UNDONE_TAG};
use saltern_wire::{JobId, LEFT_OUT, MinionId, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum total size of the distinct state results in one response, in bytes.
pub const DISTINCT_BYTES_MAX: usize = 32 << 20;

/// The maximum size of one minion's return for a patch plan as JSON, which fits some 4,000 updates.
/// The master hands its changes back in a single message.
pub const PATCH_BYTES_MAX: usize = 400 << 10;

/// The error of a minion whose return exceeds [`PATCH_BYTES_MAX`].
pub const PATCH_TOO_LARGE: &str = "this minion has too many updates; select some with --package";

/// The maximum size of one minion's return for any plan. One return thus cannot fill a summary.
pub const PLAN_BYTES_MAX: usize = DISTINCT_BYTES_MAX / 4;

/// The error of a minion whose return exceeds [`PLAN_BYTES_MAX`].
const PLAN_TOO_LARGE: &str = "this minion's plan is too large; plan fewer SLS files at a time";

/// The maximum number of characters shown of a return that contains no state results.
const ERROR_CHARS_MAX: usize = 4000;

/// The maximum number of states in a return that is parsed as state results. A parsed state takes
/// far more memory than it does in the return.
const STATES_MAX: usize = 50_000;

/// The maximum number of faulty states, and of unsupported checks, that a brief summary names for
/// one minion.
const BRIEF_NAMES_MAX: usize = 10;

/// The maximum length of each of those names, in characters.
const BRIEF_NAME_CHARS_MAX: usize = 200;

/// The maximum number of distinct warnings of minions that a summary shows.
const WARNINGS_MAX: usize = 200;

/// An accumulator that groups equal state results from many minions into one summary.
#[derive(Debug)]
pub struct ChangesBuilder {
    changes: JobChanges,
    /// Whether each return is limited to [`PLAN_BYTES_MAX`].
    is_plan: bool,
    /// Whether the summary omits what the states would change.
    is_brief: bool,
    /// The distinct results.
    distinct: EqualChanges,
    /// The distinct updates of a patch run.
    updates: EqualUpdates,
    /// The stale environments that the minions have reported as used.
    used_stale: BTreeSet<(TreeKind, Environment)>,
    /// The minions that have each distinct leftover.
    leftovers: BTreeMap<Leftover, Vec<MinionId>>,
    /// The distinct warnings of the minions, each with the first minion that reported it and the
    /// number of the others.
    warnings: BTreeMap<String, (MinionId, usize)>,
    /// Whether there were more than [`WARNINGS_MAX`] distinct warnings.
    has_more_warnings: bool,
    /// The approximate size of the summary so far.
    bytes: usize,
}

/// Parses the state results in a return's `value`, in the order in which they ran. Returns `None`
/// if the value is not a map of state results, or has too many.
pub fn parse_state_results(value: &Value) -> Option<Vec<StateSummary>> {
    if value.as_object()?.len() > STATES_MAX {
        return None;
    }

    let mut entries: Vec<_> = tagged_entries(value)?.collect();
    entries.sort_by_key(|(_, entry)| entry["__run_num__"].as_u64());
    let is_undone = value.get(UNDONE_TAG).is_some();
    entries.into_iter().map(|(tag, entry)| parse_state_result(tag, entry, is_undone)).collect()
}

/// Returns the stale environments of a job's `revisions` that the state results `value` report as
/// used. Only the names are taken from the return, so a minion cannot invent a problem.
pub fn used_stale(revisions: &Revisions, value: &Value) -> Vec<Staleness> {
    let mut entries = tagged_entries(value).into_iter().flatten().map(|(_, entry)| entry);
    let Some(reported) = entries.find_map(|entry| entry.get(STALE_KEY)) else { return Vec::new() };
    let reported: Vec<Staleness> = serde_json::from_value(reported.clone()).unwrap_or_default();

    Staleness::of_used(&revisions.stale, |tree, name| {
        reported.iter().any(|stale| stale.tree == tree && stale.environments.contains(name))
    })
}

/// Parses the leftovers in the state results `value` of a plan. Malformed items are skipped.
pub fn parse_leftovers(value: &Value) -> Vec<Leftover> {
    let entries = value.as_object().into_iter().flat_map(|states| states.values());
    let items = entries.filter_map(|entry| entry[LEFTOVERS_KEY].as_array()).flatten();
    items.take(STATES_MAX).filter_map(|item| serde_json::from_value(item.clone()).ok()).collect()
}

/// Returns whether the plan `value` of `minion` is too large to be shown, and thus to be applied.
pub fn is_plan_too_large(minion: &MinionId, value: &Value) -> bool {
    // A summary may repeat the minion's id for each state, command and leftover.
    let states = || value.as_object().into_iter().flat_map(|states| states.values());
    let fields = states().filter_map(Value::as_object).flat_map(|entry| entry.values());
    let items: usize = fields.filter_map(Value::as_array).map(Vec::len).sum();
    let id_bytes = (states().count() + items) * minion.as_str().len();

    value.to_string().len() + id_bytes > PLAN_BYTES_MAX
}

impl ChangesBuilder {
    /// Starts an empty summary of the job `jid`.
    pub fn new(jid: JobId, revisions: Revisions, notices: Vec<String>) -> Self {
        let changes = JobChanges {
            jid,
            notices,
            plan: None,
            is_patch: false,
            revisions,
            stale: Default::default(),
            changes: Default::default(),
            leftovers: Default::default(),
            unchanged: Default::default(),
            applied_before: Default::default(),
            errors: Default::default(),
            faulty: Default::default(),
            commands: Default::default(),
            stock: Default::default(),
            unsupported_checks: Default::default(),
            master_hosts: Default::default(),
            dry_run_only: Default::default(),
            missing: Default::default(),
        };
        Self {
            changes,
            is_plan: false,
            is_brief: false,
            distinct: EqualChanges::default(),
            updates: EqualUpdates::default(),
            leftovers: BTreeMap::new(),
            used_stale: BTreeSet::new(),
            warnings: BTreeMap::new(),
            has_more_warnings: false,
            bytes: 0,
        }
    }

    /// Makes this the summary of a plan that the masters can apply.
    pub fn mark_as_plan(&mut self) {
        self.is_plan = true;
    }

    /// Makes this the summary of a patch run, or of its plan.
    pub fn mark_as_patch(&mut self) {
        self.changes.is_patch = true;
    }

    /// Makes the summary tell only which minions change or fail. It then takes a few KiB for each
    /// minion, whatever that has returned.
    pub fn make_brief(&mut self) {
        self.is_brief = true;
    }

    /// Returns the approximate size of the summary so far, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Lists a minion that has not returned.
    pub fn add_missing(&mut self, missing: MissingMinion) {
        self.changes.missing.push(missing);
    }

    /// Adds one minion's return to the summary, in which minions with equal results are grouped.
    /// [`Self::bytes`] tracks the size of the summary, so that the caller can limit it.
    pub fn add(&mut self, minion: &MinionId, outcome: &Outcome) {
        let verdict = outcome.judge_state_run();
        if verdict == StateRunVerdict::LeftOut {
            // A freeze returns its own note, and a disabled highstate returns a mapping.
            let note = match outcome.value.as_str() {
                Some(note) => format!("{note:.ERROR_CHARS_MAX$}"),
                None => format!("{LEFT_OUT}{HIGHSTATE_DISABLED}"),
            };
            self.bytes += list_under(&mut self.changes.errors, note, minion);
            return;
        }

        // One minion must not make the plan too large to be rolled out to the others.
        if self.changes.is_patch && outcome.value.to_string().len() > PATCH_BYTES_MAX {
            self.bytes += list_under(&mut self.changes.errors, PATCH_TOO_LARGE.into(), minion);
            return;
        }
        if self.is_plan && is_plan_too_large(minion, &outcome.value) {
            self.bytes += list_under(&mut self.changes.errors, PLAN_TOO_LARGE.into(), minion);
            return;
        }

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

        self.add_problems(minion, &outcome.value);
        if outcome.value[PATCHED_TAG][RUNS_MASTER_KEY] == true {
            self.changes.master_hosts.push(minion.clone());
        }

        let mut entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        if entries.any(|entry| entry[DRY_RUN_ONLY_KEY] == true) {
            self.changes.dry_run_only.push(minion.clone());
        }

        let details_max = if self.is_brief { 0 } else { STATES_MAX };
        let (names_max, chars_max) = self.name_limits();

        // Collect the commands that the minion's templates and states ran.
        let entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        let lists =
            entries.flat_map(|entry| [&entry["__template_commands__"], &entry["__commands__"]]);
        for command in lists.filter_map(Value::as_array).flatten().take(details_max) {
            self.bytes += list_under(&mut self.changes.commands, value_to_text(command), minion);
        }

        let mut entries = outcome.value.as_object().into_iter().flat_map(|states| states.values());
        if let Some(checks) = entries.find_map(|entry| entry[STOCK_KEY].as_array()) {
            self.changes.stock.push(minion.clone());
            for path in checks.iter().take(names_max).map(value_to_text) {
                let path = format!("{path:.chars_max$}");
                self.bytes += list_under(&mut self.changes.unsupported_checks, path, minion);
            }
        }

        for leftover in parse_leftovers(&outcome.value).into_iter().take(details_max) {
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
            } else if verdict == StateRunVerdict::Failed {
                let error = format!(
                    "The run did not succeed (return code {}), but reports no changed or failed \
                     state; see the minion's log",
                    outcome.retcode
                );
                self.bytes += list_under(&mut self.changes.errors, error, minion);
            } else {
                self.changes.unchanged.push(minion.clone());
            }
        }

        if self.is_brief {
            self.add_briefly(minion, states);
            return;
        }

        // Merge every state that is not unchanged with the equal results of other minions.
        for (position, state) in states.into_iter().enumerate() {
            if self.changes.is_patch && position == 0 && state.patched_packages().is_some() {
                self.bytes += self.updates.add(minion, state);
            } else if state.status != StateStatus::Unchanged {
                self.bytes += self.distinct.add(minion, position, state);
            }
        }
    }

    /// Adds one entry without texts for each status among the `states` of `minion`. Updates of
    /// packages get entries of their own.
    fn add_briefly(&mut self, minion: &MinionId, states: Vec<StateSummary>) {
        let mut added = Vec::new();
        for state in states.into_iter().filter(|state| state.status != StateStatus::Unchanged) {
            let function = if state.function == PATCHED { PATCHED } else { "" };
            if added.contains(&(function, state.status)) {
                continue;
            }
            added.push((function, state.status));

            let brief = StateSummary {
                id: String::new(),
                function: function.into(),
                name: String::new(),
                source: String::new(),
                comment: String::new(),
                changes: json!({}),
                irreversible: None,
                ..state
            };
            self.bytes += self.distinct.add(minion, 0, brief);
        }
    }

    /// Returns the maximum number and length of the names in a list of one minion's problems.
    fn name_limits(&self) -> (usize, usize) {
        if self.is_brief {
            (BRIEF_NAMES_MAX, BRIEF_NAME_CHARS_MAX)
        } else {
            (STATES_MAX, ERROR_CHARS_MAX)
        }
    }

    /// Adds the warnings and the faulty states in the state results `value` of `minion`.
    fn add_problems(&mut self, minion: &MinionId, value: &Value) {
        let entries = || value.as_object().into_iter().flat_map(|states| states.values());
        let warnings = entries().find_map(|entry| entry[RUN_WARNINGS_KEY].as_array());
        let warnings = warnings.into_iter().flatten().filter_map(Value::as_str).take(STATES_MAX);
        for warning in BTreeSet::from_iter(warnings.map(|text| format!("{text:.ERROR_CHARS_MAX$}")))
        {
            if let Some((_, others)) = self.warnings.get_mut(&warning) {
                *others += 1;
            } else if self.warnings.len() < WARNINGS_MAX {
                self.warnings.insert(warning, (minion.clone(), 0));
            } else {
                self.has_more_warnings = true;
            }
        }

        let (names_max, chars_max) = self.name_limits();
        for entry in entries().filter(|entry| entry[FAULTY_KEY] == true).take(names_max) {
            let [id, source] = ["__id__", "__source__"].map(|key| value_to_text(&entry[key]));
            let state = format!("'{id:.chars_max$}' ({source:.chars_max$})");
            self.bytes += list_under(&mut self.changes.faulty, state, minion);
        }
    }

    /// Returns the summary, with its entries in run order. At equal positions, the entry with more
    /// minions comes first.
    pub fn finish(mut self) -> JobChanges {
        for (warning, (first, others)) in &self.warnings {
            let more = if *others > 0 { format!(" and {others} more") } else { String::new() };
            self.changes.notices.push(format!("{warning} (on {first}{more})"));
        }
        if self.has_more_warnings {
            let jid = self.changes.jid;
            self.changes
                .notices
                .push(format!("there are more warnings; see the returns of job {jid}"));
        }

        let mut distinct = self.distinct.finish();
        distinct.extend(self.updates.finish().map(|change| (0, change)));

        if !self.changes.stock.is_empty() {
            distinct = join_stock_changes(distinct, &self.changes.stock);
            self.changes.notices.push(format!(
                "stock minions have weaker guarantees: {}; they are not limited to the planned \
                 changes, cannot tell drift from intended changes, report no leftovers and run no \
                 health checks, and none of their changes can be undone",
                name_some(&self.changes.stock)
            ));
        }
        if !self.is_brief && !self.changes.unsupported_checks.is_empty() {
            self.changes.notices.push(format!(
                "this plan cannot be applied in waves, because stock minions cannot run the health \
                 checks in {}; to use waves, plan for only the native minions with -G \
                 'saltern_version:*'",
                name_some(&Vec::from_iter(self.changes.unsupported_checks.keys()))
            ));
        }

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

/// Merges each group that has only `stock` minions into the largest group of native minions with
/// the same change, if there is one. They were grouped apart because stock Salt reports no line
/// numbers or causes, and words its comments differently.
fn join_stock_changes(
    changes: Vec<(usize, GroupedChange)>,
    stock: &[MinionId],
) -> Vec<(usize, GroupedChange)> {
    let key = |state: &StateSummary| {
        let needs_comment = state.status.is_failure() || state.changes == json!({});
        let comment = needs_comment.then_some(&state.comment);
        let mut changes = state.changes.clone();
        changes.sort_all_objects();
        json!([state.id, state.function, state.name, state.status, changes, comment]).to_string()
    };

    let stock: BTreeSet<&MinionId> = stock.iter().collect();
    let (of_stock, mut joined): (Vec<_>, Vec<_>) = changes
        .into_iter()
        .partition(|(_, change)| change.minions.iter().all(|minion| stock.contains(minion)));

    joined.sort_by_key(|(_, change)| change.minions.len());
    let largest: BTreeMap<String, usize> =
        joined.iter().enumerate().map(|(index, (_, change))| (key(&change.state), index)).collect();
    for (position, change) in of_stock {
        match largest.get(&key(&change.state)) {
            Some(index) => joined[*index].1.minions.extend(change.minions),
            None => joined.push((position, change)),
        }
    }

    for (_, change) in &mut joined {
        change.minions.sort();
    }
    joined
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
/// `is_undone` says whether the minion has undone the run. Returns `None` if the entry is
/// malformed.
fn parse_state_result(tag: &str, entry: &Value, is_undone: bool) -> Option<StateSummary> {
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
        irreversible: entry[IRREVERSIBLE_KEY].as_str().map(str::to_owned),
        in_undone_run: is_undone && status == StateStatus::Changed,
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
    use saltern_wire::job::{OutcomeKind, Unexpanded};
    use saltern_wire::undo::REPORT_KEY;

    /// Returns the notices of a plan in which each of 800 minions has the given warning.
    fn notices(warning_of: fn(usize) -> String) -> Vec<String> {
        let jid = "20260101000000000001".parse().unwrap();
        let mut builder = ChangesBuilder::new(jid, Revisions::default(), Vec::new());
        for number in 1..=800 {
            let entry =
                json!({"result": true, "changes": {}, RUN_WARNINGS_KEY: [warning_of(number)]});
            let value = json!({"test_|-a_|-a_|-nop": entry});
            let kind = OutcomeKind::Finished;
            let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };
            builder.add(&format!("web-{number}").parse().unwrap(), &outcome);
        }
        builder.finish().notices
    }

    #[test]
    fn a_warning_of_many_minions_is_one_line() {
        assert_eq!(notices(|_| "a.sls:1: odd".into()), ["a.sls:1: odd (on web-1 and 799 more)"]);
    }

    #[test]
    fn a_summary_says_that_it_leaves_out_warnings() {
        let notices = notices(|number| number.to_string());

        assert_eq!(notices.len(), WARNINGS_MAX + 1);
        assert!(notices[WARNINGS_MAX].starts_with("there are more warnings"));
    }

    #[test]
    fn a_packed_return_keeps_its_marks_and_its_undo_report() {
        let state = json!({"result": true, "changes": {"a": 1}, IRREVERSIBLE_KEY: "it is a test"});
        let mut value: Value =
            (0..200).map(|id| (format!("a_|-{id}_|-b_|-c"), state.clone())).collect();
        value[UNDONE_TAG] = json!({
            "result": false, "changes": {}, "__run_num__": 200, REPORT_KEY: {"not_undone": ["b"]},
        });
        let kind = OutcomeKind::Finished;
        let outcome = Outcome { kind, success: false, retcode: 2, value, duration_ms: 0 };

        let packed = Unexpanded::decode(&outcome.to_body().unwrap()).unwrap().states.unwrap();

        let expanded = json!(packed);
        assert_eq!(expanded, outcome.value);
        let states = parse_state_results(&expanded).unwrap();
        assert_eq!(states[0].irreversible.as_deref(), Some("it is a test"));
        assert_eq!([states[0].label(), states[200].label()], ["before the undo", "undone"]);
    }

    /// Summarises a patch plan in which the minion `web-N` upgrades the Nth list of `packages`.
    fn patch_plan(packages: &[&str]) -> JobChanges {
        let jid = "20260101000000000001".parse().unwrap();
        let mut builder = ChangesBuilder::new(jid, Revisions::default(), Vec::new());
        builder.mark_as_patch();
        for (names, number) in packages.iter().zip(1..) {
            let upgrade = |name| (name, json!({"old": "1", "new": "2"}));
            let changes: Value = names.split(' ').map(upgrade).collect();
            let value = json!({PATCHED_TAG: {"result": null, "changes": changes}});
            let kind = OutcomeKind::Finished;
            let outcome = Outcome { kind, success: true, retcode: 0, value, duration_ms: 0 };
            builder.add(&format!("web-{number}").parse().unwrap(), &outcome);
        }
        builder.finish()
    }

    #[test]
    fn a_patch_plan_lists_each_update_once_with_the_most_common_first() {
        let plan = patch_plan(&["apache libc zlib", "libc zlib", "apache libc zlib"]);

        let describe = |one: &GroupedChange| (one.minions.len(), one.state.details(9).join(", "));
        let groups = Vec::from_iter(plan.changes.iter().map(describe));
        assert_eq!(groups, [(3, "libc 1 -> 2, zlib 1 -> 2".into()), (2, "apache 1 -> 2".into())]);
    }

    #[test]
    fn a_huge_patch_plan_fails_only_its_own_minion() {
        let plan = patch_plan(&["libc", &"x".repeat(PATCH_BYTES_MAX)]);

        assert_eq!(plan.errors[PATCH_TOO_LARGE][0].as_str(), "web-2");
        assert_eq!(plan.changed_minions().len(), 1);
    }

    #[test]
    fn a_run_that_has_failed_is_not_listed_as_unchanged() {
        let jid = "20260101000000000001".parse().unwrap();
        let minion = MinionId::new("web-1").unwrap();

        for retcode in [0, 1] {
            let (kind, success) = (OutcomeKind::Finished, retcode == 0);
            let outcome = Outcome { kind, success, retcode, value: json!({}), duration_ms: 0 };
            let mut builder = ChangesBuilder::new(jid, Revisions::default(), Vec::new());

            builder.add(&minion, &outcome);

            let changes = builder.finish();
            assert_eq!(changes.errors.is_empty(), success);
            assert_eq!(changes.unchanged.is_empty(), !success);
        }
    }
}
