//! The navigation at the top of every page.
//!
//! It has two rows. The first lists the sections, such as Minions and Jobs. The second lists the
//! pages of the current section, and is left out if that section has only one page. A user sees
//! only the pages that their role may open. On a narrow screen, both rows are folded into a menu.

use crate::components::{form_key_field, narrow_switch};
use crate::session::Viewer;
use maud::{Html, html};
use saltern_model::access::Role::{self, Admin, Operator};

/// The sections of the web UI, each with its label and its pages. A section's link leads to its
/// first page.
const SECTIONS: &[(&str, &[Entry])] = &[
    ("Home", &[Entry::new(Tab::Home, "/ui/", "Home")]),
    (
        "Minions",
        &[
            Entry::new(Tab::Minions, "/ui/minions", "Minions"),
            Entry::new(Tab::Statistics, "/ui/statistics", "Statistics"),
            Entry::new(Tab::Packages, "/ui/packages", "Packages"),
            Entry::new(Tab::Drift, "/ui/drift", "Drift"),
            Entry::new(Tab::Freezes, "/ui/freezes", "Freezes"),
            Entry::new(Tab::Keys, "/ui/keys", "Keys"),
            Entry::new(Tab::Machines, "/ui/machines", "Machines"),
            Entry::new(Tab::Mine, "/ui/mine", "Mine"),
        ],
    ),
    (
        "Jobs",
        &[
            Entry::new(Tab::Jobs, "/ui/jobs", "Jobs"),
            Entry::new(Tab::Run, "/ui/run", "Run").requires(Operator),
            Entry::new(Tab::Plan, "/ui/plan", "Plan").requires(Operator),
            Entry::new(Tab::Rollouts, "/ui/rollouts", "Rollouts"),
            Entry::new(Tab::Orchestrations, "/ui/orchestrations", "Orchestrations"),
        ],
    ),
    ("Files", &[Entry::new(Tab::Files, "/ui/files", "Files")]),
    ("Events", &[Entry::new(Tab::Events, "/ui/events", "Events")]),
    (
        "Automation",
        &[
            Entry::new(Tab::Reactor, "/ui/reactor", "Reactor"),
            Entry::new(Tab::Schedules, "/ui/schedules", "Schedules"),
            Entry::new(Tab::Windows, "/ui/windows", "Windows"),
            Entry::new(Tab::Returners, "/ui/returners", "Returners"),
            Entry::new(Tab::Peers, "/ui/peers", "Peers"),
        ],
    ),
    (
        "Masters",
        &[
            Entry::new(Tab::Masters, "/ui/masters", "Masters"),
            Entry::new(Tab::Settings, "/ui/settings", "Settings"),
            Entry::new(Tab::Drills, "/ui/drills", "Drills"),
        ],
    ),
    (
        "Access",
        &[
            Entry::new(Tab::Audit, "/ui/audit", "Audit log"),
            Entry::new(Tab::Tokens, "/ui/tokens", "Tokens").requires(Admin),
            Entry::new(Tab::Secrets, "/ui/secrets", "Secrets").requires(Admin),
        ],
    ),
];

/// The entry of the navigation that a page belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    /// The health of the minions, the problems, and the current work.
    Home,
    /// The list of minions, and single minions.
    Minions,
    /// Graphs of groups of minions.
    Statistics,
    /// The patch status of minions, and the search for packages.
    Packages,
    /// Changes on hosts since their states were applied.
    Drift,
    /// Minions on which state runs are stopped.
    Freezes,
    /// Minion keys.
    Keys,
    /// The machines that the cluster has created, and the operations on them.
    Machines,
    /// Mine data.
    Mine,
    /// Jobs and their returns.
    Jobs,
    /// The form that starts a job.
    Run,
    /// The form that makes a plan.
    Plan,
    /// Plans that are applied in waves.
    Rollouts,
    /// Orchestrations and their steps.
    Orchestrations,
    /// Environments and their revisions.
    Files,
    /// The event stream.
    Events,
    /// The reactor's rules.
    Reactor,
    /// The cluster's schedules.
    Schedules,
    /// Maintenance windows.
    Windows,
    /// Returners.
    Returners,
    /// The permissions of peers.
    Peers,
    /// The masters, their regions and their gateway.
    Masters,
    /// The cluster's settings.
    Settings,
    /// Reports of fault-injection drills.
    Drills,
    /// The audit log.
    Audit,
    /// API tokens.
    Tokens,
    /// The names and readers of secrets.
    Secrets,
    /// No entry. The sign-in page and error pages use this.
    None,
}

/// A link to one page.
struct Entry {
    tab: Tab,
    path: &'static str,
    label: &'static str,
    /// The lowest role that may open the page.
    role: Role,
}

impl Entry {
    const fn new(tab: Tab, path: &'static str, label: &'static str) -> Self {
        Self { tab, path, label, role: Role::Viewer }
    }

    const fn requires(self, role: Role) -> Self {
        Self { role, ..self }
    }
}

/// Renders the logo, the links to the pages that `viewer` may open, and the sign-out button.
pub(super) fn navigation_bar(viewer: &Viewer, current: Tab) -> Html {
    let is_current = |entries: &[Entry]| entries.iter().any(|entry| entry.tab == current);
    let section = SECTIONS.iter().find(|(_, entries)| is_current(entries));
    let section = section.filter(|(_, entries)| entries.len() > 1);

    html! {
        div class="bar" {
            p class="brand" { a href="/ui/" { "Saltern" } }
            (narrow_switch("Menu", "sections"))
            nav id="sections" aria-label="Sections" {
                ul {
                    @for (label, entries) in SECTIONS {
                        @let aria_current = is_current(entries).then_some("true");
                        li { a href=(entries[0].path) aria-current=[aria_current] { (label) } }
                    }
                }
            }
            (sign_out_form(viewer))
        }
        @if let Some((label, entries)) = section {
            nav class="pages" aria-label=(label) {
                ul {
                    @for entry in entries.iter().filter(|entry| viewer.has_role(entry.role)) {
                        @let aria_current = (entry.tab == current).then_some("page");
                        li { a href=(entry.path) aria-current=[aria_current] { (entry.label) } }
                    }
                }
            }
        }
    }
}

fn sign_out_form(viewer: &Viewer) -> Html {
    html! {
        form method="post" action="/ui/logout" class="leave" {
            (form_key_field(viewer))
            span {
                span class="wide" { "Signed in as " }
                b { (viewer.name) } " (" (viewer.role) ")"
            }
            button class="quiet" { "Sign out" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bar(role: Role, current: Tab) -> String {
        let viewer = Viewer { name: "alice".to_owned(), role, form_key: String::new() };
        navigation_bar(&viewer, current).into_string()
    }

    #[test]
    fn the_second_row_lists_the_pages_of_the_current_section() {
        let html = bar(Role::Viewer, Tab::Drift);

        assert!(html.contains("<a href=\"/ui/minions\" aria-current=\"true\">Minions<"), "{html}");
        assert!(html.contains("<a href=\"/ui/drift\" aria-current=\"page\">Drift<"), "{html}");
        assert!(html.contains("/ui/keys") && !html.contains("/ui/rollouts"), "{html}");
    }

    #[test]
    fn drills_and_settings_are_pages_of_the_masters() {
        let html = bar(Role::Viewer, Tab::Drills);

        assert!(html.contains("<a href=\"/ui/masters\" aria-current=\"true\">Masters<"), "{html}");
        assert!(html.contains("/ui/settings"), "{html}");
        assert!(!bar(Role::Viewer, Tab::Home).contains("/ui/drills"));
    }

    #[test]
    fn only_an_admin_is_offered_tokens_and_secrets() {
        for path in ["/ui/tokens", "/ui/secrets"] {
            assert!(bar(Admin, Tab::Audit).contains(path));
            assert!(!bar(Operator, Tab::Audit).contains(path));
        }
    }

    #[test]
    fn every_section_begins_with_a_page_that_a_viewer_may_open() {
        for (label, entries) in SECTIONS {
            assert_eq!(entries[0].role, Role::Viewer, "{label}");
        }
    }
}
