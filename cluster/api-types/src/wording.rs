//! The wording that the command line and the web UI share for schedules, returners and the
//! permissions of peers, and for the commands that messages suggest.

use super::reactor::{AutomationView, action_text, skip_text};
use saltern_model::automation::DefinitionKind;
use saltern_model::automation::peers::Peers;
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::returner::Returner;
use saltern_model::automation::schedule::Schedule;
use saltern_model::automation::window::WindowView;
use saltern_wire::id::AutomationId;
use saltern_wire::schedule::Timing;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{LogicalTime, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum length of an argument in a suggested command, in bytes.
const ARGUMENT_BYTES_MAX: usize = 200;

/// One permission under `peer` or `peer_run`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerPermissionView {
    /// The regular expression for the ids of the minions that may make the call.
    pub callers: String,
    /// The regular expression for the functions, followed by any patterns for their arguments.
    pub call: String,
    /// The compound target of the minions that may be called. Absent if the call is to a runner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<String>,
}

impl PeerPermissionView {
    /// Lists the permissions of `peers`: first those for jobs, and then those for runners.
    pub fn list(peers: &Peers) -> Vec<Self> {
        let mut views = Vec::new();
        for (entries, is_job) in [(&peers.jobs, true), (&peers.runners, false)] {
            for entry in entries {
                views.extend(entry.permissions.iter().map(|permission| Self {
                    callers: entry.callers.clone(),
                    call: permission.call_text(),
                    targets: is_job.then(|| permission.targets.as_deref().unwrap_or("*").into()),
                }));
            }
        }
        views
    }

    /// Describes where the call runs: on the minions of a target, or on the masters.
    pub fn target_text(&self) -> &str {
        self.targets.as_deref().unwrap_or(ON_THE_MASTERS)
    }
}

/// The text that stands in place of a target for a runner.
const ON_THE_MASTERS: &str = "(runner)";

impl AutomationView {
    /// Returns the definition of the schedule, or `None` if the automation is of another kind.
    pub fn schedule(&self) -> Option<&Schedule> {
        let DefinitionKind::Schedule(schedule) = &self.automation.definition.kind else {
            return None;
        };
        Some(schedule)
    }

    /// Returns the definition of the returner, or `None` if the automation is of another kind.
    pub fn returner(&self) -> Option<&Returner> {
        let DefinitionKind::Returner(returner) = &self.automation.definition.kind else {
            return None;
        };
        Some(returner)
    }

    /// Returns the state of the maintenance window, or `None` if the automation is of another kind.
    pub fn as_window(&self) -> Option<&WindowView> {
        self.status.window.as_ref().filter(|window| window.name == *self.id())
    }

    /// Returns the permissions of peers, or `None` if the automation is of another kind.
    pub fn peers(&self) -> Option<&Peers> {
        let DefinitionKind::Peers(peers) = &self.automation.definition.kind else { return None };
        Some(peers)
    }

    /// Returns the newest record of a schedule, which is about a run or about skipped occurrences.
    pub fn last_run(&self) -> Option<&ReactionRecord> {
        self.status.schedule.as_ref()?.last.as_ref()
    }

    /// Says on how many minions a schedule's last job has failed. Returns `None` if it has failed
    /// on none.
    pub fn job_failure_text(&self) -> Option<String> {
        let count = self.status.schedule.as_ref()?.failed_minions;
        (count > 0).then(|| format!("job failed on {}", plural(count, "minion")))
    }

    /// Formats the time of a schedule's last run or skip, or returns `none`.
    pub fn last_run_text(&self) -> String {
        let Some(last) = self.last_run() else { return "none".to_owned() };
        let time = millis_text(last.time.unix_micros() / 1000);
        if last.skipped.is_some() { format!("{time} (skipped)") } else { time }
    }

    /// Formats the time of a schedule's next run. Returns `none` if the schedule is paused or
    /// disabled, or has ended, and `pending` until the leader has computed the time.
    pub fn next_run_text(&self) -> String {
        let is_active = self.automation.paused.is_none()
            && !self.status.is_frozen
            && self.schedule().is_some_and(|schedule| schedule.enabled);
        let status = self.status.schedule.as_ref().filter(|status| is_active && !status.has_ended);
        let Some(status) = status else { return "none".to_owned() };
        status.next_run_ms.map_or("pending".to_owned(), millis_text)
    }

    /// Returns the names and values that describe the automation's task and its totals. Its state
    /// and its last failure are not among them.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let counts = &self.automation.counts;
        let mut facts = Vec::new();
        match &self.automation.definition.kind {
            DefinitionKind::Peers(_) => return facts,
            DefinitionKind::Window(times) => {
                facts.push(("When", times.to_string()));
                if let Some(window) = &self.status.window {
                    facts.push(("Now", window.state_text()));
                    facts.extend(window.used_by.iter().map(|id| ("Used by", id.to_string())));
                }
                return facts;
            }
            DefinitionKind::Schedule(schedule) => {
                facts.push(("Function", schedule.function().to_owned()));
                facts.push(("Target", target_text(schedule).to_owned()));
                facts.push(("When", schedule.timing.to_string()));
                facts.push(("Last run", self.last_run_text()));
                facts.extend(self.last_run().map(|last| ("Outcome", run_outcome_text(last))));
                facts.push(("Next run", self.next_run_text()));
                if self.is_behind() {
                    facts.push(("Late by", human_millis(self.lag_ms())));
                }
                facts.push(("Runs", counts.acted.to_string()));
            }
            DefinitionKind::Returner(returner) => {
                let totals = self.status.returner.clone().unwrap_or_default();
                facts.push(("Module", returner.module.clone()));
                facts.push(("Gets", selection_text(returner).to_owned()));
                facts.push(("Lag", self.lag_text()));
                facts.push(("Written", totals.written.to_string()));
                facts.push(("Stubs", totals.stubs.to_string()));
            }
            DefinitionKind::Rule(_)
            | DefinitionKind::Phases(_)
            | DefinitionKind::Presence
            | DefinitionKind::Runner(_)
            | DefinitionKind::Workflow(_) => {
                facts.push(("Lag", self.lag_text()));
                facts.push(("Actions", counts.acted.to_string()));
            }
        }

        if let Some(window) = &self.status.window {
            facts.push(("Window", format!("{}, {}", window.name, window.state_text())));
        }
        facts.push(("Failed", counts.failed.to_string()));
        for (reason, count) in &counts.skipped {
            facts.push(("Skipped", format!("{count}: {}", skip_text(*reason))));
        }
        facts
    }
}

/// Formats a time in Unix milliseconds to the second, such as `2027-03-01T02:00:00Z`.
pub fn millis_text(unix_ms: u64) -> String {
    LogicalTime::from_unix_micros(unix_ms.saturating_mul(1000)).to_the_second()
}

/// Returns the command that does `verb` to the automation `id`, as in
/// `saltern automation show nightly`.
pub fn automation_command(verb: &str, id: &AutomationId) -> String {
    format!("saltern automation {verb} {}", shell_argument(&id.0, "NAME"))
}

/// Returns `text` as one argument of a shell command, or else `placeholder`. Operators paste these
/// commands, and a minion chooses its grains.
pub fn shell_argument(text: &str, placeholder: &str) -> String {
    let consists_of = |marks: &str| {
        text.chars().all(|letter| letter.is_ascii_alphanumeric() || marks.contains(letter))
    };

    if text.is_empty() || text.len() > ARGUMENT_BYTES_MAX || text.starts_with('-') {
        placeholder.to_owned()
    } else if consists_of("-_.,/") {
        text.to_owned()
    } else if consists_of("-_.,/*?[]: ") {
        format!("'{text}'")
    } else {
        placeholder.to_owned()
    }
}

/// Returns the target expression of a schedule's jobs, or `(runner)` if it calls a runner.
pub fn target_text(schedule: &Schedule) -> &str {
    schedule.target().map_or(ON_THE_MASTERS, |target| target.expression.as_str())
}

/// Describes which jobs and events a returner gets.
pub fn selection_text(returner: &Returner) -> &'static str {
    match (returner.is_job_cache, returner.events.is_some()) {
        (true, true) => "all jobs, events",
        (true, false) => "all jobs",
        (false, true) => "--return, events",
        (false, false) => "--return",
    }
}

/// Formats the due time of a schedule's `record`, or says who asked for the run instead.
pub fn due_text(record: &ReactionRecord) -> String {
    let Some(occurrences) = &record.occurrences else { return String::new() };
    match &occurrences.requested_by {
        Some(operator) => format!("requested by {operator}"),
        None => millis_text(occurrences.due_ms),
    }
}

/// Describes what came of the occurrences in a schedule's `record`, such as
/// `opened job 20261123000630290107` or `skipped 3 occurrences: missed`.
pub fn run_outcome_text(record: &ReactionRecord) -> String {
    let occurrences = record.occurrences.clone().unwrap_or_default();
    if let Some(reason) = record.skipped {
        let count = plural(occurrences.count, "occurrence");
        let rollout = occurrences.unfinished_rollout.map(|id| format!(" ({id})"));
        return format!("skipped {count}: {}{}", skip_text(reason), rollout.unwrap_or_default());
    }

    let mut parts: Vec<String> = record.actions.iter().map(action_text).collect();
    if occurrences.busy_minions > 0 {
        parts.push(format!("left out {}", plural(occurrences.busy_minions, "busy minion")));
    }
    if occurrences.frozen_minions > 0 {
        parts.push(format!("{} frozen", plural(occurrences.frozen_minions, "minion")));
    }
    parts.join("; ")
}

/// Returns the state of a minion's own schedule, such as `active`. `status` is the schedule's entry
/// in the return of `schedule.job_status`, and may have any shape.
pub fn minion_schedule_state(status: &Value) -> &'static str {
    if status["error"].is_string() {
        "invalid"
    } else if status["_running"].as_u64() > Some(0) {
        "running"
    } else if status["enabled"] == false {
        "disabled"
    } else if status["_next_fire_time_ms"].is_null() {
        "inactive"
    } else {
        "active"
    }
}

/// Returns when a minion's own schedule runs, such as `minutes=5`. `status` is as for
/// [`minion_schedule_state`].
pub fn minion_schedule_timing(status: &Value) -> String {
    let given = Timing::KEYS.iter().filter(|key| !status[**key].is_null());
    let parts: Vec<String> =
        given.map(|key| format!("{key}={}", field_text(&status[*key]))).collect();
    parts.join(" ")
}

/// Returns a string itself, nothing for null, and any other value as it is written in JSON.
pub fn field_text(value: &Value) -> String {
    if value.is_null() {
        return String::new();
    }
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::automation::parse;
    use serde_json::json;

    #[test]
    fn a_record_says_what_ran_and_what_was_left_out() {
        let record = |more: Value| {
            let mut record = json!({
                "rule": "a", "event": "7.0", "tag": "", "time": 0,
                "occurrences": {"due_ms": 1500, "until_ms": 9000, "count": 3, "busy_minions": 2},
            });
            record.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
            serde_json::from_value::<ReactionRecord>(record).expect("a record")
        };

        let skipped = record(json!({"skipped": "missed"}));
        assert_eq!(due_text(&skipped), "1970-01-01T00:00:01Z");
        assert_eq!(run_outcome_text(&skipped), "skipped 3 occurrences: missed");

        let opened = json!({"source": {"file": ""}, "outcome": {"opened": "20261123180000000001"}});
        assert_eq!(
            run_outcome_text(&record(json!({"actions": [opened]}))),
            "opened job 20261123180000000001; left out 2 busy minions"
        );
    }

    #[test]
    fn each_permission_of_a_peer_is_listed_with_its_target() {
        let config = json!({
            "peer": {"web-.*": ["test.ping", {"ca-1": ["x509.*"]}]},
            "peer_run": {"lb": ["manage.up"]},
        });
        let definitions = parse(&config).expect("valid");
        let DefinitionKind::Peers(peers) = &definitions[0].kind else { panic!("no peers") };

        let views = PeerPermissionView::list(peers);

        let targets: Vec<&str> = views.iter().map(PeerPermissionView::target_text).collect();
        assert_eq!(targets, ["*", "ca-1", "(runner)"]);
    }
}
