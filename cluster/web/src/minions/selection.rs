//! The check boxes of the list of minions, and the actions on the selected minions.
//!
//! The form is sent to the list itself, together with its filter. An action changes nothing. It
//! only leads to the usual form, with the selection as its target.

use super::Filter;
use crate::components::hidden_field;
use crate::forms::invalid;
use crate::html::Path;
use crate::session::{Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, minion};
use saltern_api_types::minion::MinionList;
use saltern_api_types::query::MinionQuery;
use saltern_model::access::Role;
use saltern_wire::MinionId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most minions that a selection names one by one. It is the largest page of the API.
const LISTED_MAX: u32 = 1000;

/// The longest address that an action leads to, in bytes. A master accepts 32 KiB for the address
/// and the headers of a request together.
const PATH_BYTES_MAX: usize = 24 * 1024;

/// The actions, each with its name in the form, its label, and the lowest role that may use it.
const ACTIONS: [(Action, &str, &str, Role); 5] = [
    (Action::Plan, "plan", "Plan…", Role::Operator),
    (Action::Run, "run", "Run…", Role::Operator),
    (Action::Freeze, "freeze", "Freeze…", Role::Operator),
    (Action::Unfreeze, "unfreeze", "Unfreeze…", Role::Operator),
    (Action::Graphs, "graphs", "Show graphs", Role::Viewer),
];

/// The minions that a user has ticked, and the button that the user has pressed.
#[derive(Debug)]
pub(super) struct Selection {
    action: Action,
    ids: BTreeSet<MinionId>,
    /// The length of the list as the user saw it, if the user has selected all its pages.
    whole_list_length: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Plan,
    Run,
    Freeze,
    Unfreeze,
    Graphs,
}

impl Selection {
    /// Reads the query `parameters` of the list. Returns `None` if they name no action.
    ///
    /// Fails with `Invalid` if the action is unknown, or if an id or the length is malformed.
    pub(super) fn parse(parameters: &[(String, String)]) -> Result<Option<Self>, HttpError> {
        let values_of = |wanted: &'static str| {
            let named = parameters.iter().filter(move |(name, _)| name == wanted);
            named.map(|(_, value)| value.as_str())
        };

        let Some(name) = values_of("operation").next() else { return Ok(None) };
        let Some(&(action, ..)) = ACTIONS.iter().find(|(_, known, ..)| *known == name) else {
            return Err(invalid(format!(
                "invalid operation {name:?}; expected plan, run, freeze, unfreeze or graphs"
            )));
        };

        // The check box in the table's heading has all ids of its page as its value.
        let ids = values_of("minion").flat_map(|value| value.split(',')).map(MinionId::new);
        let ids = ids.collect::<Result<BTreeSet<_>, _>>().map_err(invalid)?;

        let length = values_of("whole_list").next().map(str::parse::<u32>).transpose();
        let whole_list_length =
            length.map_err(|_| invalid("whole_list is not a number; reload the list"))?;
        Ok(Some(Self { action, ids, whole_list_length }))
    }

    /// Redirects to the form of the action. `filter` is that of the list.
    ///
    /// Fails with `Invalid` if no minion is selected, if there are too many to be named in an
    /// address, or if the list has grown. Also fails if the API cannot list the minions.
    pub(super) async fn follow(
        self,
        api: &Arc<Api>,
        operator: Extension<Operator>,
        filter: &Filter,
        fresh: Fresh,
    ) -> Result<Response, HttpError> {
        if self.whole_list_length.is_none() {
            return Ok(redirect(&self.path_with_list()?));
        }

        // For a limited token, the target can also match minions that its list does not show.
        if operator.scope.is_unrestricted()
            && let Some(path) = self.path_with_target(filter)
        {
            return Ok(redirect(&path));
        }

        let query = Query(MinionQuery { limit: Some(LISTED_MAX), ..filter.to_query() });
        let list = minion::list(State(Arc::clone(api)), operator, query, fresh).await?.0.value;
        Ok(redirect(&self.path_with_whole_list(filter, list)?))
    }

    /// Returns the path of the action's form for the minions that now pass `filter`, of which
    /// `list` is the first page. If they cannot be named, the form gets the filter's target.
    fn path_with_whole_list(
        mut self,
        filter: &Filter,
        list: MinionList,
    ) -> Result<Path, HttpError> {
        // The page does not update while a box is ticked, but conditions change at any time.
        if let Some(seen) = self.whole_list_length.filter(|seen| *seen < list.matching) {
            return Err(invalid(format!(
                "the list has grown from {seen} to {} minions; reload it and select them again",
                list.matching
            )));
        }

        self.ids = list.minions.into_iter().map(|minion| minion.id).collect();
        let named = if list.next.is_some() { Err(too_many()) } else { self.path_with_list() };
        named.or_else(|error| self.path_with_target(filter).ok_or(error))
    }

    /// Returns the path of the action's form with the target of `filter`, or `None` if a target
    /// cannot express that filter.
    fn path_with_target(&self, filter: &Filter) -> Option<Path> {
        let expression = filter.as_target()?;
        Some(self.action.path("compound", &expression, &expression))
    }

    /// Returns the path of the action's form, with a target that lists the selected minions.
    fn path_with_list(&self) -> Result<Path, HttpError> {
        if self.ids.is_empty() {
            return Err(invalid("no minions are selected; go back and select at least one"));
        }

        let list = self.ids.iter().map(MinionId::as_str).collect::<Vec<_>>().join(",");
        let path = self.action.path("list", &list, &format!("L@{list}"));
        if path.as_str().len() > PATH_BYTES_MAX { Err(too_many()) } else { Ok(path) }
    }
}

impl Action {
    /// Returns the path of the action's page for the target `expression` of `kind`. `compound` is
    /// the same target as a compound one, which the graphs need.
    fn path(self, kind: &str, expression: &str, compound: &str) -> Path {
        let aimed =
            |page: &'static str| Path::new(page).query("kind", kind).query("target", expression);
        match self {
            Self::Plan => aimed("/ui/plan"),
            Self::Run => aimed("/ui/run"),
            Self::Freeze => aimed("/ui/freezes").fragment("freeze"),
            Self::Unfreeze => aimed("/ui/freezes").fragment("unfreeze"),
            Self::Graphs => Path::new("/ui/statistics").query("target", compound),
        }
    }
}

/// Renders the form around `table`, which shows `page`, with the actions that `viewer` may use.
pub(super) fn form(viewer: &Viewer, filter: &Filter, page: &MinionList, table: Html) -> Html {
    html! {
        // After Back, a browser would restore the ticks by position, although rows may have moved.
        form class="selection" method="get" action="/ui/minions" autocomplete="off" {
            @for (name, value) in filter.parameters() { (hidden_field(name, value)) }
            (table)
            div class="actions" role="group" aria-label="Actions for the selected minions" {
                b class="selected" { "Selected minions:" }
                @for (action, name, label, role) in ACTIONS {
                    @if viewer.has_role(role) {
                        @let class = (action != Action::Plan).then_some("quiet");
                        button name="operation" value=(name) class=[class] { (label) }
                    }
                }
                @if page.matching as usize > page.minions.len() {
                    span class="switch" {
                        input type="checkbox" name="whole_list" id="whole-list"
                            value=(page.matching);
                        label for="whole-list" { "Select all " (page.matching) " of this list" }
                    }
                }
            }
        }
    }
}

/// Renders the check box that selects all minions of `page`.
pub(super) fn page_checkbox(page: &MinionList) -> Html {
    let ids: Vec<&str> = page.minions.iter().map(|minion| minion.id.as_str()).collect();
    checkbox("whole-page", &ids.join(","), "Select all minions on this page")
}

/// Renders the check box that selects the minion `id`.
pub(super) fn minion_checkbox(id: &MinionId) -> Html {
    checkbox(&format!("select-{id}"), id.as_str(), &format!("Select {id}"))
}

fn checkbox(id: &str, value: &str, label: &str) -> Html {
    html! {
        input type="checkbox" name="minion" id=(id) value=(value);
        label for=(id) { span class="unseen" { (label) } }
    }
}

fn too_many() -> HttpError {
    invalid(
        "too many minions are selected to name them one by one; select fewer, or filter the list \
         only by a target",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::minion_view;
    use saltern_api_types::minion::MinionCounts;

    fn destination(parameters: &[(&str, &str)]) -> Result<String, HttpError> {
        let owned = parameters.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        let selection = Selection::parse(&owned.collect::<Vec<_>>())?.expect("an action");
        Ok(selection.path_with_list()?.to_string())
    }

    /// Selects all of a list of `seen` minions, which now has `matching`. The API returns only one.
    fn select_all(seen: u32, matching: u32) -> Result<String, HttpError> {
        let list = MinionList {
            minions: vec![minion_view("x")],
            counts: MinionCounts::default(),
            matching,
            next: (matching > 1).then_some(1),
            masters_heard: 1,
            masters_all: 1,
        };
        let selection =
            Selection { action: Action::Run, ids: BTreeSet::new(), whole_list_length: Some(seen) };
        Ok(selection.path_with_whole_list(&Filter::default(), list)?.to_string())
    }

    #[test]
    fn the_minions_of_a_whole_list_are_named_unless_they_are_too_many() {
        assert_eq!(select_all(1, 1).expect("a path"), "/ui/run?kind=list&target=web-1");
        assert_eq!(select_all(2000, 2000).expect("a path"), "/ui/run?kind=compound&target=%2A");
    }

    #[test]
    fn a_list_that_has_grown_is_not_selected_unseen() {
        let error = select_all(60, 800).expect_err("a refusal");

        assert!(error.0.message.contains("from 60 to 800"), "{}", error.0.message);
    }

    #[test]
    fn an_action_leads_to_its_form_with_each_selected_minion_once() {
        for (action, expected) in [
            ("run", "/ui/run?kind=list&target=a%2Cb"),
            ("plan", "/ui/plan?kind=list&target=a%2Cb"),
            ("freeze", "/ui/freezes?kind=list&target=a%2Cb#freeze"),
            ("unfreeze", "/ui/freezes?kind=list&target=a%2Cb#unfreeze"),
            ("graphs", "/ui/statistics?target=L%40a%2Cb"),
        ] {
            let parameters = [("minion", "b,a"), ("minion", "a"), ("operation", action)];
            assert_eq!(destination(&parameters).expect("a path"), expected);
        }
    }

    #[test]
    fn a_selection_cannot_be_empty_or_smuggle_in_a_pattern() {
        assert!(destination(&[("operation", "run")]).is_err());
        assert!(destination(&[("operation", "graphs"), ("minion", "a or *")]).is_err());
        assert!(destination(&[("operation", "burn"), ("minion", "a")]).is_err());
    }

    #[test]
    fn eight_hundred_minions_fit_into_an_address() {
        let ids: Vec<String> = (0..800).map(|number| format!("web-{number}.example.org")).collect();

        assert!(destination(&[("operation", "plan"), ("minion", &ids.join(","))]).is_ok());
    }
}
