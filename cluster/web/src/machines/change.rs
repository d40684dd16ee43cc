//! The confirmation and the start of an operation on machines.
//!
//! The confirmed form names each machine. A machine that joins an island after the confirmation
//! page was shown is therefore not destroyed with that island.

use crate::components::{fact, machine_operation_path};
use crate::forms::{change_fields, hidden_fields, invalid, new_request_id, non_empty};
use crate::layout::{Freshness, Page, Tab};
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, machine};
use saltern_model::cloud::operation::Apply;
use saltern_model::cloud::{ENROL_WITHIN, Machine, MachineRequest};
use saltern_wire::cloud::{MachineSpec, parse_name};
use saltern_wire::text::plural;
use saltern_wire::{Map, RequestId, cast};
use serde::Deserialize;
use std::sync::Arc;

/// The fields that describe an operation, both in a link and in the confirmed form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ChangeForm {
    /// `refresh`, `create`, `start`, `stop`, `destroy` or `cancel`.
    operation: String,
    /// The names of the machines, separated by spaces or commas.
    names: String,
    /// The profile of new machines.
    profile: String,
    /// The island of new machines, or the island whose machines are destroyed.
    island: String,
    /// The operation to cancel.
    jid: String,
}

/// The request of a [`ChangeForm`], with the words that ask for its confirmation.
pub(super) struct Change {
    pub(super) request: MachineRequest,
    /// The label of the button, such as `Destroy 2 machines`.
    label: String,
    consequences: &'static str,
}

/// Serves `GET /ui/machines/change`, which describes an operation and asks for confirmation.
///
/// Fails if the parameters are invalid.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(mut form): Query<ChangeForm>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = machine::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, list) = Freshness::split(answer);
    form.resolve_island(&list.machines)?;
    let change = form.parse()?;

    let title = format!("{}?", change.label);
    let body = form.render(&change, &viewer, new_request_id(&api));
    let freshness = Some(freshness);
    let page = Page { title: &title, tab: Tab::Machines, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/machines/change` by starting the operation and redirecting to its page.
///
/// Fails if the form is invalid, or if the API rejects the operation.
pub async fn start(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let request = form.parse::<ChangeForm>()?.parse()?.request;
    let answer = machine::start(state, operator, request_id, JsonBody(request)).await?;

    // With `log_index`, the next page waits until its master has applied this change.
    let (freshness, operation) = Freshness::split(answer);
    Ok(redirect(&machine_operation_path(operation.jid).query("log_index", freshness.log_index)))
}

impl ChangeForm {
    /// Fills in the names from `machines`, if the form asks to destroy an island.
    ///
    /// Fails with `Invalid` if that island has no machine.
    pub(super) fn resolve_island(&mut self, machines: &[Machine]) -> Result<(), HttpError> {
        let island = &self.island;
        if self.operation != "destroy" || island.is_empty() {
            return Ok(());
        }

        let members = machines.iter().filter(|machine| machine.island.as_ref() == Some(island));
        self.names = members.map(|machine| machine.name.as_str()).collect::<Vec<_>>().join(" ");
        if self.names.is_empty() {
            return Err(invalid(format!("island {island:?} has no machines; reload the list")));
        }
        Ok(())
    }

    /// Returns the change that the form describes. Fails with `Invalid` if a field is invalid.
    pub(super) fn parse(&self) -> Result<Change, HttpError> {
        let names = self.names.split([' ', ',']).filter_map(non_empty).map(parse_name);
        let names = names.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
        let machines = plural(names.len(), "machine");
        let spec = |name| MachineSpec {
            name,
            profile: self.profile.clone(),
            overrides: Map::new(),
            requires: Vec::new(),
        };

        let change = match self.operation.as_str() {
            "refresh" => Change {
                request: MachineRequest::Query,
                label: "List all providers".into(),
                consequences: "No machine will be changed.",
            },
            "create" => Change {
                request: MachineRequest::Apply(Apply {
                    machines: names.into_iter().map(spec).collect(),
                    island: non_empty(&self.island).map(Into::into),
                    test: false,
                    serial: false,
                    wait_ms: cast::millis(ENROL_WITHIN),
                    new_machines_max: None,
                }),
                label: format!("Create {machines}"),
                consequences: "The provider will create each machine that does not exist yet, and \
                               may charge for it. Its minion's key will be accepted automatically.",
            },
            "start" => Change {
                request: MachineRequest::Start(names),
                label: format!("Start {machines}"),
                consequences: "Each machine will boot. Its addresses may change.",
            },
            "stop" => Change {
                request: MachineRequest::Stop(names),
                label: format!("Stop {machines}"),
                consequences: "Each machine will shut down. It keeps its minion key.",
            },
            "destroy" => Change {
                request: MachineRequest::Destroy(names),
                label: format!("Destroy {machines}"),
                consequences: "The provider will delete each machine with its data, and the \
                               cluster will delete its minion key. This cannot be undone.",
            },
            "cancel" => Change {
                request: MachineRequest::Cancel(self.jid.parse()?),
                label: "Cancel this operation".into(),
                consequences: "No further request will be sent to a provider. Requests that are \
                               under way are completed, and nothing is undone.",
            },
            other => {
                return Err(invalid(format!(
                    "invalid operation {other:?}; expected refresh, create, start, stop, destroy \
                     or cancel"
                )));
            }
        };
        change.request.check().map_err(invalid)?;
        Ok(change)
    }

    /// Renders the question whether to make `change`, which this form describes.
    pub(super) fn render(&self, change: &Change, viewer: &Viewer, request_id: RequestId) -> Html {
        let Self { operation, names, profile, island, jid } = self;
        let fields = hidden_fields(&[
            ("operation", operation),
            ("names", names),
            ("profile", profile),
            ("island", island),
            ("jid", jid),
        ]);
        let is_dangerous =
            matches!(change.request, MachineRequest::Destroy(_) | MachineRequest::Stop(_));

        html! {
            p class="call" { code { (change.request.subjects().join(", ")) } }
            @if !profile.is_empty() || !island.is_empty() {
                dl class="facts" {
                    @if !profile.is_empty() { (fact("Profile", profile)) }
                    @if !island.is_empty() { (fact("Island", island)) }
                }
            }
            p { (change.consequences) }
            form method="post" action="/ui/machines/change" {
                (change_fields(viewer, request_id))
                (fields)
                p class="actions" {
                    button id="do" class=[is_dangerous.then_some("danger")] { (change.label) }
                    a class="button quiet" href="/ui/machines" { "Back" }
                }
            }
        }
    }
}
