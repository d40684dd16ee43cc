//! Checks before a push that no rule loses events while it waits for its maintenance window.

use crate::context::Context;
use saltern_api_types::reactor::is_rule;
use saltern_model::automation::{Definition, DefinitionKind};
use saltern_wire::time::human;

/// Returns one message for each window that a rule in `definitions` uses, and that stays closed for
/// longer than events are kept.
pub(crate) fn problems(context: &Context, definitions: &[Definition]) -> Vec<String> {
    let kept = context.tables().settings().event_retention();
    let now_ms = context.replica.now().unix_micros() / 1000;

    let mut problems = Vec::new();
    for Definition { id, kind, .. } in definitions {
        let DefinitionKind::Window(window) = kind else { continue };
        let uses_window = |rule: &&Definition| is_rule(&rule.kind) && rule.window() == Some(id);
        let Some(rule) = definitions.iter().find(uses_window) else { continue };

        // Parsing the window has found its time zone.
        let Ok(calendar) = window.calendar() else { continue };
        let closure = calendar.longest_closure(now_ms);
        if closure > kept {
            problems.push(format!(
                "rule {} would lose events, because its window {id} stays closed for up to {}, \
                 and events are kept for {}; raise keep_events_seconds and keep_jobs_seconds \
                 above {}",
                rule.id,
                human(closure),
                human(kept),
                closure.as_secs()
            ));
        }
    }
    problems
}
