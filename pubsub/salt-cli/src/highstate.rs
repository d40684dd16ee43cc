//! Salt's `highstate` outputter, which prints the return of a state run state by state, followed by
//! a summary.
//!
//! This module does no I/O. A return comes from a minion and is not trusted, so the code tolerates
//! JSON of any shape and replaces invisible characters in all text.

use super::nested;
use super::style::{self, BAD, KEY, SCALAR, TEXT};
use anstyle::Style;
use clap::builder::BoolishValueParser;
use saltern_wire::catalog;
use saltern_wire::stale::STALE_KEY;
use saltern_wire::undo::UNDONE_TAG;
use saltern_wire::{Map, OMITTED, Value};
use serde_json::json;
use std::collections::BTreeMap;

/// The column at which the values of a state's fields begin.
const INDENT: usize = 14;

/// The line above and below a run that its minion has undone.
const UNDONE_NOTE: &str =
    "This run was undone. Its changes are gone, unless they are named as not undone.";

/// The runners whose return a state's changes show as a nested orchestration.
const ORCHESTRATION_RUNNERS: [&str; 3] = ["state.orchestrate", "state.orch", "state.sls"];

/// The maximum depth of orchestrations that is shown as state runs. Masters allow no deeper ones,
/// and a minion that forges them must not make the indentation grow further.
const NESTING_MAX: usize = 8;

/// The level of detail that is shown for each state. The `_id` modes show a state's ID in place of
/// its name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum StateOutputMode {
    /// Show every state in full
    #[default]
    #[value(alias = "filter")]
    Full,
    /// Show one line per state
    Terse,
    /// Show failed states in full, and one line for each other state
    Mixed,
    /// Show failed and changed states in full, and one line for each other state
    Changes,
    /// Like full, but show IDs instead of names
    #[value(alias = "filter_id")]
    FullId,
    /// Like terse, but show IDs instead of names
    TerseId,
    /// Like mixed, but show IDs instead of names
    MixedId,
    /// Like changes, but show IDs instead of names
    ChangesId,
}

/// Salt's options for the `highstate` outputter, with methods that format a state run accordingly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
#[command(about = None, long_about = None)]
pub struct Highstate {
    /// Level of detail to show for each state
    #[arg(
        long,
        alias = "state_output",
        value_name = "MODE",
        default_value = "full",
        help_heading = "Output Options"
    )]
    state_output: StateOutputMode,
    /// If False, omit states that succeeded without changes
    #[arg(long, alias = "state_verbose", value_name = "BOOL", help_heading = "Output Options")]
    #[arg(value_parser = BoolishValueParser::new())]
    state_verbose: Option<bool>,
    /// The same as --state-verbose=False
    #[arg(long, help_heading = "Output Options")]
    output_diff: bool,
    /// Omit states with these results (a comma-separated list of True, False and None)
    #[arg(long, value_name = "RESULTS", help_heading = "Output Options")]
    #[arg(value_parser = ResultFilter::parse)]
    state_output_exclude: Option<ResultFilter>,
    /// Show only one line for states with these results (a comma-separated list of True, False and
    /// None)
    #[arg(long, value_name = "RESULTS", help_heading = "Output Options")]
    #[arg(value_parser = ResultFilter::parse)]
    state_output_terse: Option<ResultFilter>,
    /// Add the percentages of succeeded and failed states to the summary
    #[arg(long, help_heading = "Output Options")]
    state_output_pct: bool,
    /// Show the states of one ID that have the same result as one state, such as those from `names`
    #[arg(long, help_heading = "Output Options")]
    state_compress_ids: bool,
    /// Whether the job's function is in the `state` module. If such a function fails and returns a
    /// list, the list holds compile errors.
    #[arg(skip)]
    compiles: bool,
    /// Whether to print each state's file, line and revision, which Salt does not print.
    #[arg(skip)]
    sources: bool,
    /// The number of orchestrations whose changes enclose the run that is being formatted.
    #[arg(skip)]
    nesting: usize,
}

/// A subset of the three results that a Salt state can have. The array has one element each for
/// `True`, `False` and `None`, which holds that word if the result is in the set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ResultFilter([Option<&'static str>; 3]);

/// The result of one state, parsed from a minion's return.
struct ParsedState<'a> {
    tag: &'a str,
    id: &'a str,
    name: &'a str,
    function: String,
    /// The result as Salt prints it: `True`, `False`, or `None` for a pending change in a dry run.
    result: &'static str,
    changed: bool,
    /// The state's whole entry in the return.
    data: &'a Value,
}

impl Highstate {
    /// Returns these options adapted to the returns of `function`. For a `state.*` function, a
    /// failed return that is a list is printed as compile errors.
    pub fn for_function(self, function: &str) -> Self {
        Self { compiles: catalog::is_in_state_module(function), ..self }
    }

    /// Returns these options, changed to also print where each state is defined: its SLS file, its
    /// line and the revision of the state tree.
    pub fn with_sources(self) -> Self {
        Self { sources: true, ..self }
    }

    /// Formats one minion's return as Salt's `highstate` outputter does. `failed` is whether the
    /// job failed on that minion.
    ///
    /// Returns `None` if `value` is not the return of a state run.
    pub fn format_return(self, minion: &str, value: &Value, failed: bool) -> Option<String> {
        // A failed `state.*` function that returns a list is reporting compile errors.
        if failed
            && self.compiles
            && let Some(errors) = value.as_array()
        {
            let errors: String = errors
                .iter()
                .map(|error| format!("\n----------\n    {}", value_to_text(error)))
                .collect();
            return Some(paint_lines(
                BAD,
                &format!("{minion}:\n    Data failed to compile:{errors}"),
            ));
        }

        // A state run maps each state's tag to its result. `__run_num__` is the order of execution.
        let entries = value.as_object().filter(|entries| !entries.is_empty())?;
        let mut states = entries
            .iter()
            .map(|(tag, data)| ParsedState::parse(tag, data))
            .collect::<Option<Vec<_>>>()?;
        states.sort_by_key(|state| state.data["__run_num__"].as_u64());

        // The minion's name takes the colour of a failed state (result `False`), or else of one
        // that a dry run left pending (result `None`).
        let worst = ["False", "None"]
            .iter()
            .find_map(|result| states.iter().find(|state| state.result == *result));
        let heading = paint_lines(worst.map_or(TEXT, ParsedState::style), &format!("{minion}:"));
        let body: String = if self.state_compress_ids {
            let merged = compress_ids(&states);
            let merged = merged.iter().filter_map(|(tag, data)| ParsedState::parse(tag, data));
            merged.map(|state| self.format_state(&state)).collect()
        } else {
            states.iter().map(|state| self.format_state(state)).collect()
        };

        // The states of an undone run still list the changes that they had made.
        let is_undone = entries.contains_key(UNDONE_TAG);
        let note = if is_undone { paint_lines(BAD, UNDONE_NOTE) } else { String::new() };
        Some(heading + &note + &body + &self.summary(minion, &states) + &note)
    }

    /// Formats the return of `state.orchestrate`, which wraps the masters' state run in `data` and
    /// asks for this outputter. Returns `None` for any other value.
    pub fn format_orchestration(self, value: &Value) -> Option<String> {
        let runs = value["data"].as_object().filter(|_| value["outputter"] == "highstate")?;
        Some(self.format_runs(runs))
    }

    /// Formats the state run of each host in `runs`. A host that has returned something else, such
    /// as compile errors or `False`, is shown with that value.
    fn format_runs(self, runs: &Map) -> String {
        let options = Self { compiles: true, ..self };
        let format_run = |(host, value): (&String, &Value)| {
            let failed = true;
            options
                .format_return(host, value, failed)
                .unwrap_or_else(|| nested::entry(host, value, nested::FAILED))
        };
        runs.iter().map(format_run).collect()
    }

    /// Formats the changes of `state`, beginning with the end of the line that says `Changes:`.
    /// The changes of an orchestration's state may be state runs themselves.
    fn format_changes(self, state: &ParsedState<'_>) -> String {
        let changes = &state.data["changes"];
        let indented = |text: &str, width: usize| -> String {
            text.lines().map(|line| format!("{:width$}{line}\n", "")).collect()
        };

        if let Some(runs) = nested_runs(changes) {
            let runs = Self { nesting: 0, ..self }.format_runs(runs);
            let omitted = value_to_text(&changes[OMITTED]["comment"]);
            return format!("\n{}", indented(&(runs + &paint_lines(SCALAR, &omitted)), INDENT));
        }

        // Salt indents each further level of orchestrations by more than the one before.
        let inner = Self { nesting: self.nesting + 1, ..self };
        if ORCHESTRATION_RUNNERS.contains(&state.name)
            && inner.nesting <= NESTING_MAX
            && let Some(child) = inner.format_orchestration(&changes["return"])
        {
            return indented(&format!("\n{child}"), INDENT * inner.nesting);
        }

        if state.changed { format!("\n{}", nested::indented(changes, INDENT)) } else { "\n".into() }
    }

    /// Formats one state in full or as one line, depending on the options. Returns an empty string
    /// if the options hide the state.
    fn format_state(self, state: &ParsedState<'_>) -> String {
        // No option hides or shortens the report of an undo.
        if state.tag == UNDONE_TAG {
            return state.full(state.name, self.sources) + &self.format_changes(state);
        }

        // A state is clean if it succeeded without changes and is not marked as possibly running
        // later.
        let is_clean =
            state.result == "True" && !state.changed && state.data["__may_run__"] != true;
        let result_is_in = |results: Option<ResultFilter>| {
            results.is_some_and(|results| results.0.contains(&Some(state.result)))
        };

        // Skip the states that the options hide, except the one that warns of stale environments.
        let is_hidden = result_is_in(self.state_output_exclude)
            || (is_clean && (self.output_diff || self.state_verbose == Some(false)));
        if is_hidden && state.data[STALE_KEY].is_null() {
            return String::new();
        }

        let terse = match self.state_output {
            StateOutputMode::Full | StateOutputMode::FullId => false,
            StateOutputMode::Terse | StateOutputMode::TerseId => true,
            StateOutputMode::Mixed | StateOutputMode::MixedId => state.result != "False",
            StateOutputMode::Changes | StateOutputMode::ChangesId => is_clean,
        };

        // The `_id` modes show a state's ID in place of its name.
        let by_id = matches!(
            self.state_output,
            StateOutputMode::FullId
                | StateOutputMode::TerseId
                | StateOutputMode::MixedId
                | StateOutputMode::ChangesId
        );
        let name = if by_id { state.id } else { state.name };
        let mut text = if terse || result_is_in(self.state_output_terse) {
            state.terse(name)
        } else {
            state.full(name, self.sources) + &self.format_changes(state)
        };

        // Append warnings, and the commands that the state or its template ran. The terse modes
        // show only the warnings.
        let notes = [
            ("Warnings", "warnings", BAD),
            ("Asked", "__commands__", TEXT),
            ("Jinja ran", "__template_commands__", TEXT),
        ];
        for (label, key, style) in notes {
            if state.data[key].is_array() && (!terse || key == "warnings") {
                text += &paint_lines(style, &field(label, &value_to_text(&state.data[key])));
            }
        }
        text
    }

    /// Formats the "Summary for <minion>" block, with the numbers of succeeded and failed states
    /// and the total run time.
    fn summary(self, minion: &str, states: &[ParsedState<'_>]) -> String {
        let count = |predicate: &dyn Fn(&ParsedState<'_>) -> bool| {
            states.iter().filter(|state| predicate(state)).count()
        };
        let [succeeded, failed, pending] =
            ["True", "False", "None"].map(|result| count(&|state| state.result == result));
        let warnings = count(&|state| state.data["warnings"].is_array());

        // Right-align the figures to the widest count, as Salt does. The 2 is the length of ": ".
        let width = "Succeeded: ".len() + succeeded.max(failed).max(pending).to_string().len();
        let row =
            |label: &str, figure: String| format!("{label}: {figure:>0$}", width - label.len() - 2);

        // Salt counts the pending states of a dry run as succeeded, and calls them "unchanged".
        let is_undone = states.iter().any(|state| state.tag == UNDONE_TAG);
        let changed = if is_undone { "changed before the undo" } else { "changed" };
        let details = [("unchanged", pending), (changed, count(&|state| state.changed))];
        let details: Vec<String> = details
            .iter()
            .filter(|(_, count)| *count > 0)
            .map(|(word, count)| format!("{word}={count}"))
            .collect();
        let details =
            if details.is_empty() { String::new() } else { format!(" ({})", details.join(", ")) };

        let rule = "-".repeat(width);
        let failed_style = if failed > 0 { BAD } else { KEY };
        let mut out = paint_lines(KEY, &format!("\nSummary for {minion}\n{rule}"));
        out +=
            &paint_lines(TEXT, &(row("Succeeded", (succeeded + pending).to_string()) + &details));
        out += &paint_lines(failed_style, &row("Failed", failed.to_string()));

        if self.state_output_pct {
            // Round to two decimals. `{:?}` keeps the `.0` of a whole number, as Python does.
            let percentage = |count: usize| {
                format!("{:?}", (count as f64 * 10_000.0 / states.len() as f64).round() / 100.0)
            };
            out += &(paint_lines(TEXT, &row("Success %", percentage(succeeded + pending)))
                + &paint_lines(failed_style, &row("Failure %", percentage(failed))));
        }

        if warnings > 0 {
            out += &paint_lines(BAD, &row("Warnings", warnings.to_string()));
        }

        // End with the totals. The widths reproduce Salt's alignment of these two lines.
        // Of the states that ran in parallel, only the longest counts.
        let durations = |is_parallel: bool| {
            let states = states.iter();
            states
                .filter(move |state| state.data.get("__parallel__").is_some() == is_parallel)
                .filter_map(|state| state.data["duration"].as_f64())
        };
        let total_ms = durations(false).sum::<f64>() + durations(true).fold(0.0, f64::max);
        let total = states.len();
        let (time, unit) =
            if total_ms > 999.0 { (total_ms / 1000.0, "s") } else { (total_ms, "ms") };
        out + &paint_lines(
            KEY,
            &format!(
                "{rule}\nTotal states run: {total:>0$}\nTotal run time: {time:>1$.3} {unit}",
                width - 7,
                width - 5
            ),
        )
    }
}

impl ResultFilter {
    /// Parses a comma-separated list of `True`, `False` and `None`. Fails on any other word.
    fn parse(text: &str) -> Result<Self, String> {
        let all = ["True", "False", "None"];
        match text.split(',').find(|word| !all.contains(word)) {
            Some(word) => Err(format!("invalid result {word:?}; use True, False or None")),
            None => Ok(Self(all.map(|result| text.contains(result).then_some(result)))),
        }
    }
}

impl<'a> ParsedState<'a> {
    /// Parses one entry of a state run's return. `tag` is Salt's key for it,
    /// `module_|-id_|-name_|-function`. Returns `None` if the tag is malformed or `data` has no
    /// `result`.
    fn parse(tag: &'a str, data: &'a Value) -> Option<Self> {
        let (module, rest) = tag.split_once("_|-")?;
        let (id, rest) = rest.split_once("_|-")?;
        let (name, function) = rest.rsplit_once("_|-")?;
        let result = data
            .get("result")?
            .as_bool()
            .map_or("None", |succeeded| if succeeded { "True" } else { "False" });
        let changed = has_changes(&data["changes"]);
        Some(Self {
            tag,
            id,
            name,
            function: format!("{module}.{function}"),
            result,
            changed,
            data,
        })
    }

    fn style(&self) -> Style {
        self.verdict().1
    }

    /// Returns the word that the one-line format shows as the state's result, and the state's
    /// colour.
    fn verdict(&self) -> (&'static str, Style) {
        match self.result {
            "False" => ("Failed", BAD),
            "None" => ("Differs", SCALAR),
            _ if self.changed => ("Changed", KEY),
            _ => ("Clean", TEXT),
        }
    }

    /// Formats the state as one line, calling it `name`.
    fn terse(&self, name: &str) -> String {
        let function = &self.function;
        let (verdict, style) = self.verdict();
        let [started, ms] = ["start_time", "duration"].map(|key| value_to_text(&self.data[key]));
        paint_lines(
            style,
            &format!(
                "  Name: {name} - Function: {function} - Result: {verdict} - Started: \
                 {started} - Duration: {ms} ms"
            ),
        )
    }

    /// Formats the state as Salt's block of fields, up to `Changes:` and without a final newline.
    /// `name` is shown only if it differs from the ID. `with_source` adds the SLS file and line
    /// that define the state, and the revision of the state tree.
    fn full(&self, name: &str, with_source: bool) -> String {
        let [comment, started, duration_ms] =
            ["comment", "start_time", "duration"].map(|key| value_to_text(&self.data[key]));
        let mut rows =
            vec!["----------".into(), field("ID", self.id), field("Function", &self.function)];

        // These rows appear only for some states.
        if name != self.id {
            rows.push(field("Name", name));
        }

        // The Salt bridge hands states that need Python to an installed Salt.
        if self.data["__engine__"] == "salt" {
            rows.push(field("Engine", "stock Salt, through the Python bridge"));
        }
        if with_source && let Some(source) = self.data["__source__"].as_str() {
            let revision = self.data["__revision__"]
                .as_str()
                .map(|revision| format!(" in revision {revision:.12}"));
            rows.push(field("Source", &format!("{source}{}", revision.unwrap_or_default())));
        }

        rows.extend([
            field("Result", self.result),
            field("Comment", comment.trim()),
            field("Started", &started),
        ]);
        rows.extend([field("Duration", &format!("{duration_ms} ms")), field("Changes", "  ")]);

        let mut text = paint_lines(self.style(), &rows.join("\n"));
        text.pop();
        text
    }
}

/// Returns the state run of each minion, if `changes` are those of `salt.state`.
fn nested_runs(changes: &Value) -> Option<&Map> {
    changes["ret"].as_object().filter(|_| changes["out"] == "highstate")
}

/// Returns whether a state with these `changes` counts as changed. As in Salt, `salt.state` does so
/// only if a state on one of its minions does, or if a minion has returned a plain value.
fn has_changes(changes: &Value) -> bool {
    let Some(runs) = nested_runs(changes) else {
        return changes.as_object().is_some_and(|changes| !changes.is_empty());
    };

    changes.get(OMITTED).is_some()
        || runs.values().any(|run| match run {
            Value::Object(states) => states.values().any(|state| has_changes(&state["changes"])),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
            Value::Null | Value::Array(_) => false,
        })
}

/// Merges the `states` that have the same module, ID, SLS and result. Returns the tag and the data
/// of each remaining state, in the order of the run.
fn compress_ids(states: &[ParsedState<'_>]) -> Vec<(String, Value)> {
    let mut groups: Vec<Vec<&ParsedState<'_>>> = Vec::new();
    let mut positions = BTreeMap::new();
    for state in states {
        let module = state.function.split('.').next();
        let key = (module, state.id, state.data["__sls__"].as_str(), state.result);
        let position = *positions.entry(key).or_insert(groups.len());
        match groups.get_mut(position) {
            Some(group) => group.push(state),
            None => groups.push(vec![state]),
        }
    }

    groups.iter().map(|group| merge_states(group)).collect()
}

/// Merges a group of states, which must not be empty, into the first one. The ID gets the number of
/// states, the durations are added up, and the changes are listed by name.
fn merge_states(group: &[&ParsedState<'_>]) -> (String, Value) {
    let first = group[0];
    let mut data = first.data.clone();
    if group.len() == 1 {
        return (first.tag.to_owned(), data);
    }

    let total_ms: f64 = group.iter().filter_map(|state| state.data["duration"].as_f64()).sum();
    data["duration"] = json!((total_ms * 1000.0).round() / 1000.0);

    // As in Salt, the changes stay as they are if only the first state has any.
    if group[1..].iter().any(|state| state.changed) {
        let changed = group.iter().filter(|state| state.changed);
        let changes: Value =
            changed.map(|state| (state.name, state.data["changes"].clone())).collect();
        data["changes"] = json!({ "compressed changes": changes });
    }

    let ParsedState { id, result, .. } = first;
    let (module, function) = first.function.split_once('.').unwrap_or_default();
    let sls = first.data["__sls__"].as_str().unwrap_or("None");
    let name = format!("state_compressed_{sls}_{id}_{result}");
    (format!("{module}_|-{id} ({})_|-{name}_|-{function}", group.len()), data)
}

/// Formats `label: text` with the label right-aligned, so that every line of `text` begins at
/// column [`INDENT`].
fn field(label: &str, text: &str) -> String {
    format!("{label:>0$}: {1}", INDENT - 2, text.replace('\n', &format!("\n{:INDENT$}", "")))
}

/// Converts `value` to text without quotes. A list gives one line per item, and null gives an empty
/// string.
fn value_to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(value_to_text).collect::<Vec<_>>().join("\n"),
        Value::Null => String::new(),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Colours each line of `text` with `style`, replaces its invisible characters and ends it with a
/// newline.
fn paint_lines(style: Style, text: &str) -> String {
    text.lines().map(|line| style::paint(style, &style::sanitize(line)) + "\n").collect()
}
