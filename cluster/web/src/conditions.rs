//! The markup for the health of minions that several pages share: conditions, their reasons, state
//! runs, labels and shares in percent.

use crate::components::{Tone, badge, code, job_path, minion_path};
use crate::html::Path;
use crate::notices::prose;
use crate::packages::packages_link;
use crate::text::NO_VALUE;
use maud::{Html, html};
use saltern_api_types::Presence;
use saltern_api_types::minion::{Condition, MinionView};
use saltern_api_types::statistics::{CheckStatus, DISK_WARNING_PERCENT, FailingCheck};
use saltern_model::host::StateRun;
use saltern_wire::pillar::Labels;
use saltern_wire::text::{plural, truncate};
use saltern_wire::time::human;
use saltern_wire::{LogicalTime, MinionId};

/// The share, in percent, from which a gauge has the colour of a warning.
const GAUGE_WARNING_PERCENT: f64 = 80.0;

/// The most characters of an error that a table cell shows.
const ERROR_CHARS_MAX: usize = 160;

/// Returns the tone in which `condition` is shown.
pub(super) fn condition_tone(condition: Condition) -> Tone {
    match condition {
        Condition::Healthy => Tone::Good,
        Condition::Failed | Condition::Offline => Tone::Bad,
        Condition::Undone | Condition::LowDisk | Condition::Drifted | Condition::Frozen => {
            Tone::Warn
        }
        Condition::NoRecentRun | Condition::SecurityUpdates | Condition::RebootNeeded => {
            Tone::Plain
        }
    }
}

/// Renders a badge for each condition of `minion`.
pub(super) fn condition_badges(minion: &MinionView) -> Html {
    html! {
        @for condition in &minion.conditions {
            (badge(condition_tone(*condition), condition.label())) " "
        }
    }
}

/// Renders the reason why `minion` has `condition`, with a link to the details. Renders nothing for
/// a healthy minion.
pub(super) fn condition_reason(
    minion: &MinionView,
    condition: Condition,
    now: LogicalTime,
) -> Html {
    html! {
        @match condition {
            Condition::Undone => {
                @if let Some(undo) = &minion.undone {
                    @if undo.by_operator { "An operator " } @else { "The host " }
                    a href=(job_path(undo.jid)) { "undid a state run" }
                    " " (age(undo.time, now)) ". Fix the states, and apply them again."
                }
            },
            Condition::Failed => {
                @if let Some(run) = &minion.failed_run {
                    (code(&run.function)) " " (age(run.time, now)) ": "
                    (states_link(&minion.id, &run.result()))
                    @if let Some(error) = &run.error {
                        ". " (prose(truncate(error, ERROR_CHARS_MAX)))
                    }
                }
            },
            Condition::Drifted => {
                @if let Some(drift) = &minion.drift {
                    @let states = plural(u64::from(drift.states), "state");
                    "A plan found " (states_link(&minion.id, &format!("drift in {states}")))
                    " " (age(drift.checked, now)) "."
                }
            },
            Condition::Offline => {
                @if minion.presence == Presence::Unknown {
                    "It is not known whether the minion is connected."
                } @else if let Some(since) = minion.since {
                    "The minion disconnected " (age(since, now)) "."
                } @else {
                    "The minion is not connected to any master."
                }
            },
            Condition::LowDisk => {
                @if let Some(usage) = &minion.low_disk { (usage) "." }
            },
            Condition::Frozen => {
                @let path = Path::new("/ui/freezes").query("target", &minion.id);
                "A " a href=(path) { "freeze" } " stops state runs on this minion."
            },
            Condition::NoRecentRun => {
                @if let Some(run) = &minion.last_run {
                    "The last state run was " (age(run.time, now)) "."
                } @else {
                    "No state run of this minion is known."
                }
            },
            Condition::SecurityUpdates => {
                (packages_link(&minion.id, "Security updates")) " are pending."
            },
            Condition::RebootNeeded => {
                "The host " (packages_link(&minion.id, "needs a reboot")) "."
            },
            Condition::Healthy => {},
        }
    }
}

/// Renders `text` as a link to the results of the state runs of `minion`.
fn states_link(minion: &MinionId, text: &str) -> Html {
    html! { a href=(minion_path(minion).segment("states")) { (text) } }
}

/// Renders the result of a state run. Only a run that failed or made changes stands out.
pub(super) fn run_badge(run: &StateRun) -> Html {
    let tone = match (run.success, run.changed) {
        (false, _) => Tone::Bad,
        (true, 0) => Tone::Plain,
        (true, _) => Tone::Good,
    };
    badge(tone, run.result())
}

/// Renders the result and the age of the last state run of `minion`, with a link to its details.
pub(super) fn last_run(minion: &MinionView, now: LogicalTime) -> Html {
    let Some(run) = &minion.last_run else {
        return html! { span class="soft" { "none yet" } };
    };

    html! {
        a class=[(!run.success).then_some("failure")]
            href=(minion_path(&minion.id).segment("states")) { (run.result()) }
        " " span class="ago" { (age(run.time, now)) }
    }
}

/// Renders how long before `now` the `time` was. The tooltip shows the time itself.
pub(super) fn age(time: LogicalTime, now: LogicalTime) -> Html {
    html! { time datetime=(time) title=(time) { (human(now.since(time))) " ago" } }
}

/// Renders the labels of a minion, each as `name=value`.
pub(super) fn label_list(labels: &Labels) -> Html {
    html! {
        @if labels.is_empty() { span class="soft" { (NO_VALUE) } }
        @for (name, value) in labels { span class="label" { (name) "=" (value) } " " }
    }
}

/// Renders a Nagios check that does not report OK.
pub(super) fn check_badge(check: &FailingCheck) -> Html {
    let tone = match check.status {
        CheckStatus::Critical => Tone::Bad,
        CheckStatus::Warning | CheckStatus::Unknown => Tone::Warn,
    };
    badge(tone, format!("check {}: {}", check.name, check.status.as_str()))
}

/// Renders a share from 0 to 100 as a bar and as a number.
pub(super) fn percent_gauge(percent: f64) -> Html {
    gauge(percent, &format!("{percent:.0} %"))
}

/// Renders a bar that is filled to `percent`, followed by `text`. The text must state the figure,
/// because screen readers skip the bar.
pub(super) fn gauge(percent: f64, text: &str) -> Html {
    let class = if percent >= DISK_WARNING_PERCENT {
        Some("full")
    } else {
        (percent >= GAUGE_WARNING_PERCENT).then_some("high")
    };

    html! {
        span class="gauge" {
            meter class=[class] max="100" value=(format!("{percent:.0}")) aria-hidden="true" {}
            span class="figure" { (text) }
        }
    }
}
