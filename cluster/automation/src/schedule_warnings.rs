//! Finds schedules that are valid, but will probably never do their work.
//!
//! A weekly schedule would show such a mistake only days after the push. The push is not refused,
//! because a file may keep a schedule that has ended, and a minion may have its own functions.

use saltern_api_types::SubmitJobRequest;
use saltern_model::access::{Denied, Grant};
use saltern_model::automation::schedule::Schedule;
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::reaction::Request;
use saltern_wire::schedule::{Calendar, TimeZone};
use saltern_wire::target::TargetKind;
use saltern_wire::{LogicalTime, catalog};

/// The number of a window's openings in which an occurrence is searched. For a daily window, they
/// cover a year, and so both changes of daylight saving time.
const OPENINGS_MAX: usize = 366;

/// Returns a message for each likely mistake in the schedules of `definitions`, at the time `now`.
pub(crate) fn find(definitions: &[Definition], now: LogicalTime) -> Vec<String> {
    let mut warnings = Vec::new();
    for Definition { id, kind, grant, .. } in definitions {
        let DefinitionKind::Schedule(schedule) = kind else { continue };

        let mut mistakes = Vec::from_iter(timing_mistake(schedule, definitions, now));
        if let Request::Job(job) = &schedule.request {
            mistakes.extend(job_mistakes(job, grant));
        }
        warnings.extend(mistakes.iter().map(|mistake| format!("schedule {id} {mistake}")));
    }
    warnings
}

/// Returns the reasons why `job` would fail whenever a schedule with `grant` opens it.
fn job_mistakes(job: &SubmitJobRequest, grant: &Grant) -> Vec<String> {
    let SubmitJobRequest { function, target, arguments, keywords, .. } = job.clone();
    let mut mistakes = Vec::new();

    if catalog::find(&function).is_none() {
        mistakes.push(format!(
            "calls {function}, which is not built in; check its spelling, and that the state \
             tree's _modules or the minions' Salt has it"
        ));
    }

    let expression = target.expression;
    let is_plain_glob = target.kind == TargetKind::Glob && !expression.contains('[');
    if is_plain_glob && expression.contains(['@', ':', ',', ' ']) {
        mistakes.push(format!("has the glob {expression:?}, which matches no id; set `tgt_type`"));
    }

    let call = Invocation { function, arguments, keywords };
    let permission = grant.may_run("", &DescribedCall::look_up(&call), std::iter::empty());
    if matches!(permission, Err(Denied::Function { .. } | Denied::Arguments { .. })) {
        mistakes.push(format!("may not run its call of {}; change its `allow`", call.function));
    }
    mistakes
}

/// Returns the reason why no occurrence of `schedule` after `now` would run, if there is one.
fn timing_mistake(
    schedule: &Schedule,
    definitions: &[Definition],
    now: LogicalTime,
) -> Option<String> {
    let timing = &schedule.timing;
    let calendar = Calendar::new(timing, TimeZone::UTC).ok()?;
    let Some(mut due_ms) = calendar.first(now.unix_micros() / 1000) else {
        return Some("has only times in the past; correct them, or remove the schedule".into());
    };

    // An interval counts from the last run, and a splay may move a run into the window.
    let has_fixed_times = timing.cron.is_some() || timing.once.is_some() || !timing.when.is_empty();
    if !has_fixed_times || timing.splay.is_some() {
        return None;
    }
    let name = schedule.window.as_ref()?;
    let definition = definitions.iter().find(|definition| definition.id == *name)?;
    let DefinitionKind::Window(window) = &definition.kind else { return None };
    let window = window.calendar().ok()?;

    // Try the first occurrence at or after each opening.
    for _ in 0..OPENINGS_MAX {
        let state = window.state_at(due_ms, now);
        if state.is_open_at(now) {
            return None;
        }
        let opening_ms = state.next_opening.map(|opening| opening.unix_micros() / 1000);
        let Some(next_ms) = opening_ms.and_then(|ms| calendar.next_after(ms - 1)) else { break };
        due_ms = next_ms;
    }
    Some(format!(
        "is due only while its window {name} is closed, so every run is skipped; compare their \
         times and their `timezone`"
    ))
}
