//! The page that lists the machines that the cluster has created, with their orphans, their
//! providers and the running operations.
//!
//! It shows the stored results of the last listings, so opening it asks no provider.

pub mod change;
pub mod operation;

use super::components::{
    Tone, badge, code, hidden_field, live_section, machine_operation_path, minion_link,
    select_field, table, timestamp_with_age,
};
use super::forms::{change_fields, new_request_id, required_field, text_field};
use super::html::Path;
use super::layout::{Freshness, Page, Tab, all_events};
use super::notices::prose;
use super::session::Viewer;
use super::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, machine};
use saltern_model::access::Role;
use saltern_model::cloud::{Machine, MachineList, MachinePhase, Operation, Orphan, ProviderStatus};
use saltern_model::key::KeyState;
use saltern_wire::cloud::Instance;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The data on the page.
#[derive(Default)]
struct Overview {
    list: MachineList,
    /// The running operations that the user may see.
    operations: Vec<Operation>,
    /// The machines that have an accepted key, and therefore a minion's page.
    minions: BTreeSet<MinionId>,
    has_cloud_minions: bool,
}

/// Serves `GET /ui/machines`. Fails if the API cannot list the machines.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let tables = api.consensus.tables();
    let scope = machine::scope_of(&api, &operator);
    let operations = (tables.open_machine_operations().into_iter())
        .filter_map(|operation| machine::visible_operation(operation, &operator.name, &scope))
        .collect();

    let answer = machine::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, list) = Freshness::split(answer);
    let minions = (list.machines.iter().map(|machine| machine.name.clone()))
        .filter(|name| tables.key(name).is_some_and(|key| key.state == KeyState::Accepted))
        .collect();

    let has_cloud_minions = !tables.settings().cloud_minions.is_empty();
    let overview = Overview { list, operations, minions, has_cloud_minions };
    let body = overview.render(&viewer, new_request_id(&api), freshness.now(&api));
    let page = Page {
        title: "Machines",
        tab: Tab::Machines,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

impl Overview {
    fn render(&self, viewer: &Viewer, request_id: RequestId, now: LogicalTime) -> Html {
        let MachineList { machines, providers, orphans, errors } = &self.list;
        let may_change = viewer.has_role(Role::Operator) && self.has_cloud_minions;
        let mut islands: BTreeMap<Option<&str>, Vec<&Machine>> = BTreeMap::new();
        for machine in machines {
            islands.entry(machine.island.as_deref()).or_default().push(machine);
        }

        let current = html! {
            @for error in errors {
                p class="alert bad" { "This page may be out of date: " (prose(error)) }
            }
            @if !self.operations.is_empty() { (operations_table(&self.operations, now)) }
            @if !orphans.is_empty() { (orphans_table(orphans)) }
            @if machines.is_empty() { (self.first_steps()) }
            @for (island, machines) in &islands { (self.island(*island, machines, may_change)) }
            @if !providers.is_empty() { (providers_table(providers, now)) }
        };

        html! {
            @if may_change {
                form class="actions" method="post" action="/ui/machines/change" {
                    (change_fields(viewer, request_id))
                    (hidden_field("operation", "refresh"))
                    button id="refresh" class="quiet" { "Refresh" }
                    span class="soft" { "Asks all providers for their instances and profiles." }
                }
            }
            (live_section("machines", current))
            @if may_change { (create_form(providers)) }
        }
    }

    /// Says what has to be done next to get a first machine.
    fn first_steps(&self) -> Html {
        html! {
            p class="empty" {
                "No machines found. Saltern can create cloud instances, virtual machines and "
                "containers that enrol by themselves. "
                @if !self.has_cloud_minions {
                    "To begin, put providers and profiles into a minion's pillar or its "
                    (code("/etc/salt/cloud.*")) " files. Then name that minion with "
                    (code("saltern config set cloud_minions")) "."
                } @else if self.list.providers.is_empty() {
                    "No provider is known yet. To ask the cloud minions for theirs, use Refresh or "
                    (code("saltern machine providers")) "."
                } @else {
                    "To create all machines of a map, use " (code("saltern machine apply")) "."
                }
            }
        }
    }

    /// Renders the `machines` of one island, or those without any.
    fn island(&self, island: Option<&str>, machines: &[&Machine], may_change: bool) -> Html {
        let mut columns = vec!["Machine", "Phase", "~Profile", "~Provider", "Instance"];
        columns.extend(may_change.then_some("Actions"));
        let rows = html! {
            @for machine in machines {
                @let name = &machine.name;
                tr {
                    th scope="row" {
                        @if self.minions.contains(name) { (minion_link(name)) } @else { (name) }
                    }
                    td {
                        (phase_badge(machine.phase))
                        @if let Some(error) = &machine.error { div { (prose(error)) } }
                    }
                    td class="wide" { (machine.profile) }
                    td class="wide" { (machine.provider.name) }
                    td { (instance_lines(&machine.instances)) }
                    @if may_change { td { (action_links(machine)) } }
                }
            }
        };

        html! {
            div class="heading" {
                @if let Some(island) = island {
                    h2 { "Island " (island) }
                    @if may_change {
                        @let path = change_path("destroy").query("island", island);
                        a href=(path) { "Destroy island…" }
                    }
                } @else {
                    h2 { "Without an island" }
                }
            }
            (table(&plural(machines.len(), "machine"), &columns, rows))
        }
    }
}

/// Returns the path of the page that asks for the confirmation of `action`.
fn change_path(action: &str) -> Path {
    Path::new("/ui/machines/change").query("operation", action)
}

/// Renders the links that start, stop or destroy `machine`.
fn action_links(machine: &Machine) -> Html {
    let name = &machine.name;
    let has_state = |state: &str| machine.instances.iter().any(|each| each.state == state);
    let link = |action: &str, label: &str| {
        let path = change_path(action).query("names", name);
        html! { a class="nowrap" href=(path) aria-label={ (label) " " (name) } { (label) "…" } " " }
    };

    html! {
        @if has_state("stopped") { (link("start", "Start")) }
        @if has_state("running") { (link("stop", "Stop")) }
        (link("destroy", "Destroy"))
    }
}

fn phase_badge(phase: MachinePhase) -> Html {
    let tone = match phase {
        MachinePhase::Created => Tone::Good,
        MachinePhase::Creating | MachinePhase::Enrolling | MachinePhase::Destroying => Tone::Busy,
        MachinePhase::CreateFailed | MachinePhase::DestroyFailed => Tone::Bad,
    };
    badge(tone, phase.name().replace('_', " "))
}

/// Renders a line for each instance, with its state, its addresses and its id.
fn instance_lines(instances: &[Instance]) -> Html {
    html! {
        @if instances.is_empty() { (NO_VALUE) }
        @for instance in instances {
            div {
                (instance.state)
                @for address in instance.public_ips.iter().chain(&instance.private_ips) {
                    " " (code(address))
                }
                " " span class="wide soft" { (instance.id) }
            }
        }
    }
}

fn operations_table(operations: &[Operation], now: LogicalTime) -> Html {
    let rows = html! {
        @for running in operations {
            tr {
                th scope="row" {
                    a href=(machine_operation_path(running.jid)) { (operation::summary(running)) }
                }
                td class="wide" { (running.user) }
                td class="wide" { (timestamp_with_age(running.started, now)) }
                td { (operation::stage_badge(running)) }
            }
        }
    };

    let columns = ["Operation", "~Started by", "~Started", "State"];
    html! {
        h2 { "Running operations" }
        (table(&plural(operations.len(), "operation"), &columns, rows))
    }
}

fn orphans_table(orphans: &[Orphan]) -> Html {
    let rows = html! {
        @for orphan in orphans {
            tr {
                th scope="row" { (orphan.name) }
                td { (badge(Tone::Warn, orphan.kind.name().replace('_', " "))) }
                td { (prose(orphan)) }
            }
        }
    };

    html! {
        h2 { "Orphans" }
        p {
            "The cluster and the providers disagree about these machines. To review and remove "
            "them, use " (code("saltern machine prune")) "."
        }
        (table(&plural(orphans.len(), "orphan"), &["Machine", "Kind", "Problem"], rows))
    }
}

fn providers_table(providers: &[ProviderStatus], now: LogicalTime) -> Html {
    let rows = html! {
        @for status in providers {
            tr {
                th scope="row" { (status.provider.name) }
                td class="wide" { (status.provider.driver) }
                td class="wide" { (minion_link(&status.provider.target)) }
                td { (status.profiles.join(", ")) }
                td {
                    @match status.listed {
                        Some(listed) => (timestamp_with_age(listed, now)),
                        None => "never",
                    }
                    @if status.error.is_some() { " " (badge(Tone::Bad, "last attempt failed")) }
                }
            }
        }
    };

    let columns = ["Provider", "~Driver", "~Cloud minion", "Profiles", "Listed"];
    html! {
        h2 { "Providers" }
        (table(&plural(providers.len(), "provider"), &columns, rows))
    }
}

/// Renders the form that creates machines from a profile, or nothing if no profile is known.
fn create_form(providers: &[ProviderStatus]) -> Html {
    let profiles = providers.iter().flat_map(|status| &status.profiles);
    let options: Vec<_> = profiles.map(|profile| (profile.as_str(), profile.as_str())).collect();

    html! {
        @if !options.is_empty() {
            h2 { "Create machines" }
            form class="row" method="get" action="/ui/machines/change" {
                (hidden_field("operation", "create"))
                (select_field("profile", "Profile", &options, ""))
                (required_field("names", "Names", "", "web-1 web-2"))
                (text_field("island", "Island", "", "none"))
                button id="create" { "Create…" }
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
