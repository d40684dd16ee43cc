//! The markup for messages that were written for the command line, and the links to their causes.
//!
//! Such a message quotes commands in backticks and writes times in RFC 3339. [`prose`] shows both
//! as the rest of a page does. A link never comes from the text of a message, which may quote a
//! minion. It comes from the [`Resource`] beside that text.

use crate::components::{
    automation_path, environment_path, job_path, master_path, minion_path, timestamp, workflow_path,
};
use crate::html::Path;
use maud::{Html, html};
use saltern_api_types::{ClusterWarning, Resource};
use saltern_model::automation::workflow::WorkflowKind;
use saltern_wire::LogicalTime;
use std::fmt::Display;

/// The beginning of a time in RFC 3339, with a zero for each digit.
const TIME_SHAPE: &[u8] = b"0000-00-00T00:00:00";

/// Renders `message` with its quoted parts as code, and with its times as [`timestamp`] does. A
/// backtick without a partner stays as it is.
pub(super) fn prose(message: impl Display) -> Html {
    let message = message.to_string();
    let mut parts = Vec::new();

    let mut rest = message.as_str();
    while let Some((before, opened)) = rest.split_once('`')
        && let Some((quoted, after)) = opened.split_once('`')
    {
        parts.push(html! { (with_timestamps(before)) code { (quoted) } });
        rest = after;
    }

    html! { @for part in &parts { (part) } (with_timestamps(rest)) }
}

/// Renders a warning of the cluster's status with its remedy. Its subject links to the cause.
pub(super) fn cluster_warning(warning: &ClusterWarning) -> Html {
    html! {
        @if let Some(resource) = &warning.about {
            a href=(resource_path(resource)) { (subject_text(resource, &warning.subject)) }
        } @else {
            (warning.subject)
        }
        ": " (prose(&warning.text)) "; " (prose(&warning.remedy)) "."
    }
}

/// Renders `errors` and then `warnings` as one list. Renders nothing if there are none.
pub(super) fn problem_list(errors: &[Html], warnings: &[Html]) -> Html {
    html! {
        @if !errors.is_empty() || !warnings.is_empty() {
            ul class="troubles" aria-label="Problems" {
                @for error in errors { li class="bad" { (error) } }
                @for warning in warnings { li class="warn" { (warning) } }
            }
        }
    }
}

/// Returns the path of the page that shows `resource`.
pub(super) fn resource_path(resource: &Resource) -> Path {
    match resource {
        Resource::Automation(id) => automation_path(id),
        Resource::Job(jid) => job_path(jid),
        Resource::Rollout(id) => workflow_path(WorkflowKind::Rollout, *id),
        Resource::Orchestration(jid) => workflow_path(WorkflowKind::Orchestration, *jid),
        Resource::Minion(id) => minion_path(id),
        Resource::Environment { tree, name } => environment_path(*tree, name),
        Resource::Master(name) => master_path(name),
        Resource::Masters => Path::new("/ui/masters"),
        Resource::Settings => Path::new("/ui/settings"),
        Resource::ClusterFreeze => Path::new("/ui/freezes"),
    }
}

/// Returns the text of the link to `resource`, which a warning calls `subject`.
fn subject_text(resource: &Resource, subject: &str) -> String {
    match resource {
        Resource::Job(jid) => format!("Job {jid}"),
        Resource::Rollout(id) => format!("Rollout {id}"),
        Resource::Orchestration(jid) => format!("Orchestration {jid}"),
        Resource::Environment { tree, name } => format!("{tree}/{name}"),
        Resource::Automation(_)
        | Resource::Minion(_)
        | Resource::Master(_)
        | Resource::Masters
        | Resource::Settings
        | Resource::ClusterFreeze => subject.to_owned(),
    }
}

fn with_timestamps(text: &str) -> Html {
    let mut parts = Vec::new();

    let mut rest = text;
    while let Some((before, time, after)) = split_at_time(rest) {
        parts.push(html! { (before) (timestamp(time)) });
        rest = after;
    }

    html! { @for part in &parts { (part) } (rest) }
}

/// Returns the first time in UTC that `text` contains, between the text before it and after it.
fn split_at_time(text: &str) -> Option<(&str, LogicalTime, &str)> {
    let fits =
        |(byte, shape): (&u8, &u8)| byte == shape || (*shape == b'0' && byte.is_ascii_digit());

    text.char_indices().find_map(|(start, _)| {
        let (before, rest) = text.split_at(start);
        let (seconds, fraction) = rest.split_at_checked(TIME_SHAPE.len())?;
        if !seconds.as_bytes().iter().zip(TIME_SHAPE).all(fits) {
            return None;
        }

        let zone = fraction.trim_start_matches(|next: char| next == '.' || next.is_ascii_digit());
        let after = zone.strip_prefix('Z')?;
        let time = LogicalTime::parse(&rest[..rest.len() - after.len()], LogicalTime::ZERO).ok()?;
        Some((before, time, after))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::automation::AutomationId;

    fn check(message: &str, expected: &str) {
        assert_eq!(prose(message).into_string(), expected);
    }

    #[test]
    fn quoted_parts_become_code_and_stay_escaped() {
        check("run `a <b>` or `c`", "run <code>a &lt;b&gt;</code> or <code>c</code>");
        check("`a` and one ` more", "<code>a</code> and one ` more");
    }

    #[test]
    fn times_are_shown_like_all_others_except_in_a_command() {
        for time in ["2026-12-29T06:39:24.678368Z", "2026-12-29T06:39:24Z"] {
            let html = prose(format!("é at {time}; again")).into_string();
            assert!(html.starts_with("é at <time "), "{html}");
            assert!(html.ends_with(">2026-12-29 06:39:24 UTC</time>; again"), "{html}");
        }

        check("`--since 2026-12-29T06:39:24Z`", "<code>--since 2026-12-29T06:39:24Z</code>");
        check("2026-13-45T06:39:24Z", "2026-13-45T06:39:24Z");
        check("2026-12-29T06:39:24+01:00", "2026-12-29T06:39:24+01:00");
    }

    #[test]
    fn a_warning_links_to_its_cause() {
        let warning = ClusterWarning {
            check: "reactor".into(),
            subject: "shop/deploy".into(),
            about: Some(Resource::Automation(AutomationId("shop/deploy".into()))),
            text: "the rule had a failure".into(),
            remedy: "run `saltern doctor`".into(),
            is_error: false,
        };

        assert_eq!(
            cluster_warning(&warning).into_string(),
            "<a href=\"/ui/automations/shop%2Fdeploy\">shop/deploy</a>: the rule had a failure; \
             run <code>saltern doctor</code>."
        );
    }
}
