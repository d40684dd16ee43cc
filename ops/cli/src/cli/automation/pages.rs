//! The output of the commands for automations and reactions.
//!
//! Tags, names and error messages may contain text that a minion chose, so every line is sanitised.

use crate::output::style::{self, BAD, HEAD, KEY, PLAIN, TEXT};
use crate::output::table::Table;
use crate::output::{Printable, document, yaml};
use anstyle::Style;
use saltern_api_types::automation::{Trial, TrialAction};
use saltern_api_types::reactor::{
    AutomationChange, AutomationChanges, AutomationView, EventReport, action_text, failure_text,
    is_failing, kind_word, skip_text, source_text,
};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::to_config;
use saltern_model::freeze::name_some;
use saltern_wire::reaction::Request;
use saltern_wire::{LogicalTime, Value};
use serde::Serialize;
use similar::{ChangeTag, TextDiff};

/// The headings of a table of reactions.
const REACTION_COLUMNS: [&str; 5] = ["EVENT", "TIME", "TAG", "ACTION", "OUTCOME"];

/// Formats one line of the `nested` format, indented by `level` steps.
fn line(level: usize, colour: Style, text: &str) -> String {
    format!("{}{}\n", "    ".repeat(level), style::paint(colour, &style::sanitize(text)))
}

/// A list that people see as a table, and that programs get as an array of its items.
pub(super) struct ListPage {
    items: Vec<Value>,
    table: Table,
}

impl ListPage {
    /// Creates the list of `items`, for which `table` has one row each.
    pub(super) fn new<T: Serialize>(items: &[T], table: Table) -> Self {
        Self { items: items.iter().map(document).collect(), table }
    }
}

impl Printable for ListPage {
    fn document(&self) -> Value {
        self.items.clone().into()
    }

    fn lines(&self) -> Vec<Value> {
        self.items.clone()
    }

    fn nested(&self) -> String {
        if self.items.is_empty() { String::new() } else { self.table.text() }
    }

    fn table(&self) -> Table {
        self.table.clone()
    }
}

/// The output of `automation export`.
pub(super) struct ConfigPage(pub(super) Value);

impl Printable for ConfigPage {
    fn document(&self) -> Value {
        self.0.clone()
    }

    fn nested(&self) -> String {
        yaml::text(&self.0)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KEY", "VALUE"]);
        for (key, value) in self.0.as_object().into_iter().flatten() {
            table.row([key.clone(), value.to_string()]);
        }
        table
    }
}

impl Printable for AutomationChanges {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let mut out = String::new();
        for change in &self.changes {
            out += &line(0, HEAD, &format!("{} {}", change_word(change), change.id));

            let before = change.before.as_ref().map(yaml::text).unwrap_or_default();
            let after = change.after.as_ref().map(yaml::text).unwrap_or_default();
            let diff = TextDiff::from_lines(before.as_str(), after.as_str());
            for part in diff.iter_all_changes() {
                let (sign, colour) = match part.tag() {
                    ChangeTag::Delete => ('-', BAD),
                    ChangeTag::Insert => ('+', TEXT),
                    ChangeTag::Equal => (' ', PLAIN),
                };
                out += &line(1, colour, &format!("{sign} {}", part.value().trim_end()));
            }
        }
        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["CHANGE", "NAME"]);
        for change in &self.changes {
            table.row([change_word(change).to_owned(), change.id.to_string()]);
        }
        table
    }
}

fn change_word(change: &AutomationChange) -> &'static str {
    match (&change.before, &change.after) {
        (None, _) => "add",
        (Some(_), Some(_)) => "change",
        (Some(_), None) => "delete",
    }
}

/// A list of automations, and the cluster time at which it was read.
pub(super) struct AutomationsPage(pub(super) Vec<AutomationView>, pub(super) LogicalTime);

impl Printable for AutomationsPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        if self.0.is_empty() { String::new() } else { self.table().text() }
    }

    fn table(&self) -> Table {
        automations_table(&self.0, self.1)
    }
}

/// Describes the state of an automation at the time `now`, such as `active, failing`.
pub(super) fn state_text(view: &AutomationView, now: LogicalTime) -> String {
    let mut text = view.state_text();
    if view.is_behind() {
        text += ", behind";
    }
    if let Some(failure) = view.job_failure_text() {
        text += &format!(", {failure}");
    } else if is_failing(&view.automation, now) {
        text += ", failing";
    }
    text
}

fn automations_table(views: &[AutomationView], now: LogicalTime) -> Table {
    let mut table = Table::new(&["NAME", "KIND", "STATE", "LAG", "ACTIONS", "FAILED", "SKIPPED"]);
    for view in views {
        // The actions of a returner are the events that it has written.
        let counts = &view.automation.counts;
        let actions = view.status.returner.as_ref().map_or(counts.acted, |totals| totals.written);
        table.row([
            view.id().to_string(),
            kind_word(&view.automation.definition.kind).to_owned(),
            state_text(view, now),
            view.lag_text(),
            actions.to_string(),
            counts.failed.to_string(),
            counts.skipped.values().sum::<u64>().to_string(),
        ]);
    }
    table
}

/// The output of `automation show`, and the cluster time at which it was read.
pub(super) struct AutomationPage(pub(super) AutomationView, pub(super) LogicalTime);

impl Printable for AutomationPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        let view = &self.0;
        let automation = &view.automation;
        let mut out = line(0, HEAD, &view.id().0);
        let mut fact = |name: &str, value: String| {
            out += &line(1, PLAIN, &format!("{name:14}{value}"));
        };

        fact("state", state_text(view, self.1));
        if let Some(waiting_for) = &view.status.waiting_for {
            fact("reason", waiting_for.clone());
        }
        if let Some(pause) = &automation.paused {
            fact("paused since", pause.since.to_string());
        }
        for (name, value) in view.facts() {
            fact(&name.to_lowercase(), value);
        }
        if let Some(error) = &automation.last_error {
            fact("last failure", failure_text(&automation.definition.kind, error));
            for part in error.message.to_string().lines() {
                fact("", part.to_owned());
            }
        }

        if let Some(phase) = &view.status.phase {
            fact("phase", format!("{}, since {}", phase.name, phase.since));
            for (name, numbers) in &phase.values {
                fact("value", format!("{name} = {}", document(numbers)));
            }
        }

        if view.is_pushed() {
            out += &line(1, PLAIN, "definition");
            let config = to_config(std::slice::from_ref(&automation.definition));
            for part in yaml::text(&config).lines() {
                out += &line(2, PLAIN, part);
            }
        }
        out
    }

    fn table(&self) -> Table {
        automations_table(std::slice::from_ref(&self.0), self.1)
    }
}

/// The output of `reactor history`.
pub(super) struct HistoryPage(pub(super) Vec<ReactionRecord>);

impl Printable for HistoryPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.0.iter().map(Printable::nested).collect()
    }

    fn table(&self) -> Table {
        reactions_table(&self.0)
    }
}

impl Printable for ReactionRecord {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let head = format!("{}  {}  {}", self.event, self.time, self.tag);
        let mut out = line(0, KEY, &head);
        if self.actions.is_empty() {
            out += &line(1, PLAIN, &without_actions(self));
        }
        out + &action_lines(1, self)
    }

    fn table(&self) -> Table {
        reactions_table(std::slice::from_ref(self))
    }
}

/// Describes a reaction that has no actions.
fn without_actions(record: &ReactionRecord) -> String {
    match record.skipped {
        Some(reason) => format!("skipped: {}", skip_text(reason)),
        None => "no actions".to_owned(),
    }
}

/// Formats each action of `record` with its outcome, indented by `level` steps.
fn action_lines(level: usize, record: &ReactionRecord) -> String {
    let mut out = String::new();
    for action in &record.actions {
        let colour = if action.has_failed() { BAD } else { TEXT };
        out += &line(level, PLAIN, &source_text(&action.source));
        for part in action_text(action).lines() {
            out += &line(level + 1, colour, part);
        }
    }
    out
}

/// Builds a table with one row for each action, and one for each reaction without actions.
fn reactions_table(records: &[ReactionRecord]) -> Table {
    let mut table = Table::new(&REACTION_COLUMNS);
    for record in records {
        let mut row = |action: String, outcome: String| {
            let event = record.event.to_string();
            table.row([event, record.time.to_string(), record.tag.clone(), action, outcome]);
        };

        if record.actions.is_empty() {
            row(String::new(), without_actions(record));
        }
        for action in &record.actions {
            row(source_text(&action.source), action_text(action));
        }
    }
    table
}

/// The output of `reactor try`.
pub(super) struct TrialsPage(pub(super) Vec<Trial>);

impl Printable for TrialsPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut out = String::new();
        for trial in &self.0 {
            let event = &trial.event;
            out += &line(0, KEY, &format!("{}  {}  {}", event_id(trial), event.time, event.tag));
            if let Some(summary) = trial_summary(trial) {
                out += &line(1, PLAIN, &summary);
            }

            for action in &trial.actions {
                let colour = if action.error.is_some() { BAD } else { TEXT };
                out += &line(1, PLAIN, &source_text(&action.source));
                for part in prediction(action).lines() {
                    out += &line(2, colour, part);
                }
            }
        }
        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&REACTION_COLUMNS);
        for trial in &self.0 {
            let event = &trial.event;
            let mut row = |action: String, outcome: String| {
                let id = event_id(trial);
                table.row([id, event.time.to_string(), event.tag.clone(), action, outcome]);
            };

            if let Some(summary) = trial_summary(trial) {
                row(String::new(), summary);
            }
            for action in &trial.actions {
                row(source_text(&action.source), prediction(action));
            }
        }
        table
    }
}

/// Returns the id of a trial's event, or `-` for an event that the rule would have sent itself.
fn event_id(trial: &Trial) -> String {
    match trial.event.cursor() {
        id if id.revision == 0 => "-".to_owned(),
        id => id.to_string(),
    }
}

/// Describes what a trial would do apart from its actions, or that it would do nothing.
fn trial_summary(trial: &Trial) -> Option<String> {
    match (trial.skipped, &trial.phase) {
        (Some(reason), _) => Some(format!("would be skipped: {}", skip_text(reason))),
        (None, Some(phase)) => Some(format!("would enter the phase {phase}")),
        (None, None) => trial.actions.is_empty().then(|| "no actions".to_owned()),
    }
}

/// Describes what an action would do, with the arguments that the template produced.
fn prediction(action: &TrialAction) -> String {
    if let Some(error) = &action.error {
        return format!("would fail: {error}");
    }

    let call = |function: &str, arguments: &[Value], keywords: &saltern_wire::Map| {
        let mut words = vec![function.to_owned()];
        words.extend(arguments.iter().map(Value::to_string));
        words.extend(keywords.iter().map(|(name, value)| format!("{name}={value}")));
        words.join(" ")
    };

    match &action.request {
        Some(Request::Job(job)) => {
            let call = call(&job.function, &job.arguments, &job.keywords);
            format!("would run {call} on {}", name_some(&action.minions))
        }
        Some(Request::Runner(runner)) => {
            format!("would call {}", call(&runner.function, &runner.arguments, &runner.keywords))
        }
        None => "would run".to_owned(),
    }
}

impl Printable for EventReport {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let event = &self.event;
        let mut out = line(0, KEY, &format!("{}  {}  {}", event.cursor(), event.time, event.tag));
        out += &line(1, PLAIN, &format!("sent by    {}", event.sender()));
        if let Some(cause) = &event.cause {
            out += &line(1, PLAIN, &format!("caused by  {cause}"));
        }
        out += &line(1, PLAIN, &format!("data       {}", event.data));

        for rule in self.rules.iter().flatten() {
            out += &line(0, HEAD, &format!("rule {}: {}", rule.rule, rule.reason));
            if let Some(record) = &rule.record {
                out += &action_lines(1, record);
            }
        }
        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["RULE", "REASON", "OUTCOMES"]);
        for rule in self.rules.iter().flatten() {
            let actions = rule.record.iter().flat_map(|record| &record.actions);
            let outcomes: Vec<String> = actions.map(action_text).collect();
            table.row([rule.rule.to_string(), rule.reason.clone(), outcomes.join("; ")]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_changed_definition_is_shown_as_a_diff() {
        let changes: AutomationChanges = serde_json::from_value(json!({
            "version": 1, "unchanged": 0, "problems": [],
            "changes": [{"id": "a", "before": {"k": 1, "v": 1}, "after": {"k": 1, "v": 2}}],
        }))
        .expect("changes");

        let expected = "change a\n      k: 1\n    - v: 1\n    + v: 2\n";
        assert_eq!(style::strip_colors(&changes.nested()), expected);
    }

    #[test]
    fn a_reaction_shows_its_failures_without_control_characters() {
        let record: ReactionRecord = serde_json::from_value(json!({
            "rule": "a", "event": "7.0", "tag": "shop\u{1b}[2J", "time": 0,
            "actions": [{"source": {"file": "a.sls"}, "outcome": {"failed": "line 2"}}],
        }))
        .expect("a record");

        let shown = style::strip_colors(&record.nested());
        assert!(shown.ends_with("shop?[2J\n    a.sls\n        failed: line 2\n"), "{shown}");
    }
}
