//! Pieces of markup that several pages share: tables, badges, times, links and form fields.

use crate::html::Path;
use crate::session::{FORM_KEY, Viewer};
use maud::{Html, ToHtml, html};
use saltern_api_types::Coverage;
use saltern_api_types::reactor::{AutomationView, is_failing};
use saltern_model::automation::AutomationId;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::plural;
use saltern_wire::time::human;
use saltern_wire::{JobId, LogicalTime, MinionId};
use std::fmt::Display;

/// The prefix that marks a column of a [`table`] as hidden on narrow screens.
pub const WIDE_COLUMN: char = '~';

/// Renders a section that updates itself in the browser.
///
/// The web UI's JavaScript fetches the page again and replaces the section with the one of the same
/// `id`. All HTML is therefore rendered on the master.
pub fn live_section(id: &'static str, content: Html) -> Html {
    html! {
        section id=(id) data-live="" { (content) }
    }
}

/// Renders a table that scrolls sideways if the screen is too narrow for it.
///
/// A column whose name starts with `~` is hidden on narrow screens. Its cells in `rows` must have
/// the class `wide`.
pub fn table(caption: &str, columns: &[&str], rows: Html) -> Html {
    let headings = html! {
        @for column in columns {
            @if let Some(name) = column.strip_prefix(WIDE_COLUMN) {
                th scope="col" class="wide" { (name) }
            } @else {
                th scope="col" { (column) }
            }
        }
    };
    table_with_headings(caption, headings, rows)
}

/// Renders a [`table`] whose `headings` are `th` elements with more than a name.
pub fn table_with_headings(caption: &str, headings: Html, rows: Html) -> Html {
    html! {
        div class="scroll" role="region" aria-label=(caption) tabindex="0" {
            table {
                caption { (caption) }
                thead { tr { (headings) } }
                tbody { (rows) }
            }
        }
    }
}

/// Renders a switch that appears only on narrow screens. While it is closed, the style sheet hides
/// the element whose id is `controlled`.
///
/// That element is beside the `details` and not inside it, because a wide screen has to show it
/// whether or not the switch is open.
pub fn narrow_switch(label: &str, controlled: &'static str) -> Html {
    html! {
        details class="narrow-switch" { summary aria-controls=(controlled) { (label) } }
    }
}

/// Renders one entry of a description list (`dl`).
pub fn fact(term: &str, description: impl ToHtml) -> Html {
    html! {
        div {
            dt { (term) }
            dd { (description) }
        }
    }
}

/// Renders `text` in a `code` element.
pub fn code(text: impl Display) -> Html {
    html! { code { (text) } }
}

/// The kind of status that a [`badge`] shows. It selects the badge's symbol and colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Healthy or successful.
    Good,
    /// In progress.
    Busy,
    /// In need of attention.
    Warn,
    /// Broken or failed.
    Bad,
    /// Neutral.
    Plain,
}

impl Tone {
    /// Returns the CSS class that gives an element this tone's colours.
    pub fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Busy => "busy",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Plain => "plain",
        }
    }
}

/// Renders a status as a label with a symbol, so that colour is never the only signal.
pub fn badge(tone: Tone, label: impl Display) -> Html {
    let symbol = match tone {
        Tone::Good => "✓",
        Tone::Busy => "…",
        Tone::Warn => "!",
        Tone::Bad => "✕",
        Tone::Plain => "–",
    };

    html! {
        span class={ "state " (tone.class()) } {
            span class="sign" aria-hidden="true" { (symbol) } " " (label)
        }
    }
}

/// Renders a warning that some masters did not report which minions are connected to them.
///
/// Returns `None` if all masters reported, or if `coverage` is `None`.
pub fn coverage_warning(coverage: Option<Coverage>) -> Option<Html> {
    let coverage = coverage.filter(|coverage| !coverage.is_complete())?;
    let masters = plural(coverage.masters_all, "master");
    Some(badge(Tone::Warn, format!("incomplete: {} of {masters} reported", coverage.masters_heard)))
}

/// Renders a time to the second. The tooltip shows the full precision.
pub fn timestamp(time: LogicalTime) -> Html {
    let precise = time.to_string();
    let to_the_second = precise.get(.."YYYY-MM-DDThh:mm:ss".len()).unwrap_or(&precise);

    html! {
        time datetime=(precise) title=(precise) { (to_the_second.replace('T', " ")) " UTC" }
    }
}

/// Renders a time that is given in milliseconds since 1970, like [`timestamp`].
pub fn timestamp_of_millis(unix_ms: u64) -> Html {
    timestamp(LogicalTime::from_unix_micros(unix_ms.saturating_mul(1000)))
}

/// Renders a time, followed by how long before `now` it was.
pub fn timestamp_with_age(time: LogicalTime, now: LogicalTime) -> Html {
    html! {
        (timestamp(time)) " " span class="ago" { (human(now.since(time))) " ago" }
    }
}

/// Returns the path of a job's page.
pub fn job_path(jid: impl Display) -> Path {
    Path::new("/ui/jobs").segment(jid)
}

/// Returns the path of a minion's page.
pub fn minion_path(minion: &MinionId) -> Path {
    Path::new("/ui/minions").segment(minion)
}

/// Returns the path of a master's row on the page of the masters.
pub fn master_path(name: &str) -> Path {
    Path::new("/ui/masters").fragment(master_anchor(name))
}

/// Returns the id of the element that shows the master `name`.
pub fn master_anchor(name: &str) -> String {
    format!("master-{name}")
}

/// Returns the path of an environment's page.
pub fn environment_path(tree: TreeKind, name: &Environment) -> Path {
    Path::new("/ui/files").query("tree", tree).query("environment", name)
}

/// Returns the path of a revision's page. `at` is the revision's number or its commit id.
pub fn revision_path(tree: TreeKind, name: &Environment, at: impl Display) -> Path {
    Path::new("/ui/files/revision").query("tree", tree).query("environment", name).query("at", at)
}

/// Renders a job's id as a link to its page.
pub fn job_link(jid: JobId) -> Html {
    html! { a class="nowrap" href=(job_path(jid)) { (jid) } }
}

/// Renders a minion's id as a link to its page.
pub fn minion_link(minion: &MinionId) -> Html {
    html! { a href=(minion_path(minion)) { (minion) } }
}

/// Renders a minion's id as a link to its result in the job `jid`.
pub fn result_link(jid: JobId, minion: &MinionId) -> Html {
    html! { a href=(job_path(jid).segment(minion)) { (minion) } }
}

/// Returns the path of the page of a rule, a schedule or another automation.
pub fn automation_path(id: &AutomationId) -> Path {
    Path::new("/ui/automations").segment(id)
}

/// Renders an automation's name as a link to its page.
pub fn automation_link(id: &AutomationId) -> Html {
    html! { a href=(automation_path(id)) { (id) } }
}

/// Renders the state of an automation, and whether it is failing or behind.
pub fn state_badges(view: &AutomationView, now: LogicalTime) -> Html {
    let schedule = view.status.schedule.as_ref();
    let tone =
        if view.automation.paused.is_some() || schedule.is_some_and(|schedule| schedule.is_ahead) {
            Tone::Warn
        } else if view.status.is_stalled {
            Tone::Bad
        } else if view.status.waiting_for.is_some() {
            Tone::Busy
        } else if schedule.is_some_and(|schedule| schedule.next_run_ms.is_none())
            || view.is_window_closed()
        {
            Tone::Plain
        } else {
            Tone::Good
        };

    html! {
        (badge(tone, view.state_text()))
        @if view.is_behind() { " " (badge(Tone::Warn, "behind")) }
        @if let Some(failure) = view.job_failure_text() {
            " " (badge(Tone::Bad, failure))
        } @else if is_failing(&view.automation, now) {
            " " (badge(Tone::Bad, "failing"))
        }
    }
}

/// Renders an event's id as a link to its page.
pub fn event_link(event: Cursor) -> Html {
    html! { a href=(Path::new("/ui/events").segment(event)) { (event) } }
}

/// Returns the path of the page of an orchestration or a rollout.
pub fn workflow_path(kind: WorkflowKind, jid: JobId) -> Path {
    match kind {
        WorkflowKind::Orchestration => Path::new("/ui/orchestrations").segment(jid),
        WorkflowKind::Rollout => Path::new("/ui/rollouts").segment(jid),
    }
}

/// Returns the path of the page of an operation on machines.
pub fn machine_operation_path(jid: JobId) -> Path {
    Path::new("/ui/machines/operations").segment(jid)
}

/// Returns the id of the element that shows the step `name`. The prefix keeps a step from taking
/// the id of another element.
pub fn step_anchor(name: &str) -> String {
    format!("step-{name}")
}

/// Renders the rule, schedule, orchestration, rollout or operation on machines of `cause` as a link
/// to its page.
pub fn subject_link(cause: &Cause) -> Html {
    if let Some(jid) = cause.rule.runner() {
        return html! { a href=(machine_operation_path(jid)) { (cause.subject()) } };
    }
    match cause.workflow() {
        Some((kind, jid)) => html! { a href=(workflow_path(kind, jid)) { (cause.subject()) } },
        None => automation_link(&cause.rule),
    }
}

/// Renders the cause of something, with links: a rule and its event, a schedule and its due time,
/// or an orchestration or a rollout and its step.
pub fn cause_links(cause: &Cause) -> Html {
    if cause.rule.runner().is_some() {
        return subject_link(cause);
    }
    if let Some((kind, jid)) = cause.workflow() {
        return html! {
            (subject_link(cause))
            @if let Some(step) = &cause.step {
                @let path = workflow_path(kind, jid).fragment(step_anchor(&step.name));
                ", " a href=(path) { (step.name) }
            }
        };
    }
    if let Some(due_ms) = cause.due_ms {
        return html! {
            "schedule " (automation_link(&cause.rule)) ", due at " (timestamp_of_millis(due_ms))
        };
    }

    html! {
        "rule " (automation_link(&cause.rule))
        @if cause.event != Cursor::default() { ", after event " (event_link(cause.event)) }
        " " (code(&cause.tag))
    }
}

/// Renders a form control below its label. `id` must be the id of `control`.
pub fn labelled(id: &'static str, label: &str, control: Html) -> Html {
    html! {
        p class="field" {
            label for=(id) { (label) }
            (control)
        }
    }
}

/// Renders a labelled drop-down list. Each of `options` is a value and its label.
pub fn select_field(
    name: &'static str,
    label: &str,
    options: &[(&str, &str)],
    selected: &str,
) -> Html {
    let control = html! {
        select name=(name) id=(name) {
            @for &(value, text) in options {
                option value=(value) selected[value == selected] { (text) }
            }
        }
    };
    labelled(name, label, control)
}

/// Renders an optional, labelled input for a glob over minion ids.
pub fn glob_field(name: &'static str, label: &str, value: &str, placeholder: &str) -> Html {
    let control = html! {
        input name=(name) id=(name) value=(value) placeholder=(placeholder)
            spellcheck="false" autocapitalize="off";
    };
    labelled(name, label, control)
}

/// Renders the optional input `target`, whose value [`compound_target`] reads.
pub fn target_field(value: &str) -> Html {
    glob_field("target", "Target", value, "web-* and G@os:Debian")
}

/// Returns the compound target in `text`, or `None` if `text` is blank. A glob of minion ids is a
/// compound target too.
pub fn compound_target(text: &str) -> Option<Target> {
    let expression = text.trim();
    (!expression.is_empty()).then(|| Target::new(TargetKind::Compound, expression))
}

/// Renders a hidden form field.
pub fn hidden_field(name: &'static str, value: impl Display) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Renders the session's CSRF token as a hidden field. A POST without this field is rejected.
pub fn form_key_field(viewer: &Viewer) -> Html {
    hidden_field(FORM_KEY, &viewer.form_key)
}
