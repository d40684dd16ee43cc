//! The output of the commands for automations and reactions.
//!
//! Tags, names and error messages may contain text that a minion chose, so every line is sanitised.

use super::history::{REACTION_COLUMNS, reactions_table, without_actions};
use super::list::{overview_table, state_text};
use crate::output::style::{self, BAD, HEAD, KEY, PLAIN, TEXT};
use crate::output::table::Table;
use crate::output::{Printable, document, yaml};
use anstyle::Style;
use saltern_api_types::automation::{Trial, TrialAction};
use saltern_api_types::reactor::{
    AutomationChange, AutomationChanges, AutomationView, EventReport, action_text, failure_text,
    skip_text, source_text,
};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::to_config;
use saltern_model::freeze::name_some;
use saltern_wire::reaction::Request;
use saltern_wire::{LogicalTime, Value};
use similar::{ChangeTag, TextDiff};

/// Formats one line of the `text` format, indented by `level` steps.
fn line(level: usize, colour: Style, text: &str) -> String {
    format!("{}{}\n", "    ".repeat(level), style::paint(colour, &style::sanitize(text)))
}

/// The output of `automation export`.
pub(super) struct ConfigPage(pub(super) Value);

impl Printable for ConfigPage {
    fn document(&self) -> Value {
        self.0.clone()
    }

    fn text(&self) -> String {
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

    fn text(&self) -> String {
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

/// The output of `automation show`, and the cluster time at which it was read.
pub(super) struct AutomationPage(pub(super) AutomationView, pub(super) LogicalTime);

impl Printable for AutomationPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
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
            fact("paused since", pause.since.to_the_second());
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
            fact("phase", format!("{}, since {}", phase.name, phase.since.to_the_second()));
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
        overview_table(std::slice::from_ref(&self.0), self.1)
    }
}

impl Printable for ReactionRecord {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let head = format!("{}  {}  {}", self.event, self.time.to_the_second(), self.tag);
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

/// The output of `automation try`.
pub(super) struct TrialsPage(pub(super) Vec<Trial>);

impl Printable for TrialsPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let mut out = String::new();
        for trial in &self.0 {
            let event = &trial.event;
            let time = event.time.to_the_second();
            out += &line(0, KEY, &format!("{}  {time}  {}", event_id(trial), event.tag));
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
                table.row([id, event.time.to_the_second(), event.tag.clone(), action, outcome]);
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

    fn text(&self) -> String {
        let event = &self.event;
        let time = event.time.to_the_second();
        let mut out = line(0, KEY, &format!("{}  {time}  {}", event.cursor(), event.tag));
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
        assert_eq!(style::strip_colors(&changes.text()), expected);
    }

    #[test]
    fn a_reaction_shows_its_failures_without_control_characters() {
        let record: ReactionRecord = serde_json::from_value(json!({
            "rule": "a", "event": "7.0", "tag": "shop\u{1b}[2J", "time": 0,
            "actions": [{"source": {"file": "a.sls"}, "outcome": {"failed": "line 2"}}],
        }))
        .expect("a record");

        let shown = style::strip_colors(&record.text());
        assert!(shown.ends_with("shop?[2J\n    a.sls\n        failed: line 2\n"), "{shown}");
    }
}
