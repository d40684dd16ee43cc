//! The page of the audit log, with the filters of `saltern audit`.

use crate::components::{Tone, badge, code, select_field, table, timestamp};
use crate::forms::{Field, checkbox, invalid, non_empty, parse_checkbox, parse_millis, text_field};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::Api;
use saltern_api::routes::audit;
use saltern_api::routes::extract::Fresh;
use saltern_api_types::AuditPage;
use saltern_api_types::query::AuditQuery;
use saltern_model::audit::{AuditEntry, DONE};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of masters, by their ids as text.
type MasterNames = BTreeMap<String, String>;

/// The query parameters of the page. An empty field filters nothing.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Parameters {
    /// The name of a user or token.
    actor: String,
    /// A glob of actions.
    action: String,
    /// The greatest age of an entry, as a duration.
    since: String,
    /// The id of the master that received the request.
    via: String,
    /// The checkbox that selects only the refused requests.
    refused: String,
    /// The number of the last entry that the previous page has searched.
    before: Option<u64>,
}

impl Parameters {
    /// Builds the API's query. Fails with `Invalid` if a filter is malformed.
    fn to_query(&self) -> Result<AuditQuery, HttpError> {
        let via = non_empty(&self.via).map(str::parse::<u64>).transpose().map_err(|_| {
            invalid(format!(
                "invalid master {:?} in the filter; give the master's number",
                self.via
            ))
        })?;

        Ok(AuditQuery {
            limit: None,
            before: self.before,
            after: None,
            actor: non_empty(&self.actor).map(str::to_owned),
            action: non_empty(&self.action).map(str::to_owned),
            via,
            since: None,
            within_ms: parse_millis(&self.since)?,
            refused: parse_checkbox("refused", &self.refused)?,
        })
    }

    /// Returns the path of the page with the same filters, and with entries below `before`.
    fn older_path(&self, before: u64) -> Path {
        let filters: [Field<'_>; 5] = [
            ("actor", &self.actor),
            ("action", &self.action),
            ("since", &self.since),
            ("via", &self.via),
            ("refused", &self.refused),
        ];

        let mut path = Path::new("/ui/audit").query("before", before);
        for (name, value) in filters {
            if !value.is_empty() {
                path = path.query(name, value);
            }
        }
        path
    }
}

/// Serves `GET /ui/audit`. Fails if a filter is invalid, or if the user may not read all minions.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(parameters.to_query()?);
    let answer = audit::list(State(Arc::clone(&api)), operator, query, fresh).await?;
    let (freshness, entries) = Freshness::split(answer);

    let masters = api.master_list().into_iter().flat_map(|list| list.masters);
    let masters: MasterNames =
        masters.map(|master| (master.id.0.to_string(), master.name)).collect();

    let page = Page {
        title: "Audit log",
        tab: Tab::Audit,
        freshness: Some(freshness),
        stream: None,
        body: list_body(&entries, &parameters, &masters),
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders the filters and one page of entries.
pub(super) fn list_body(page: &AuditPage, parameters: &Parameters, masters: &MasterNames) -> Html {
    let mut choices = vec![("", "any")];
    choices.extend(masters.iter().map(|(id, name)| (id.as_str(), name.as_str())));

    // A master that has been removed is known only by its number.
    if !parameters.via.is_empty() && !masters.contains_key(&parameters.via) {
        choices.push((parameters.via.as_str(), parameters.via.as_str()));
    }

    let columns = ["~Time", "~Actor", "Action", "Outcome", "~Master", "~Number"];
    html! {
        form class="row" method="get" action="/ui/audit" {
            (text_field("actor", "Actor", &parameters.actor, "any"))
            (text_field("action", "Action, such as key.*", &parameters.action, "any"))
            (text_field("since", "Within the last, such as 2d", &parameters.since, "any time"))
            (select_field("via", "Received by", &choices, &parameters.via))
            (checkbox("refused", "Refused only", &parameters.refused))
            button { "Filter" }
        }
        @if !page.entries.is_empty() {
            (table("Entries of the audit log, newest first", &columns, html! {
                @for entry in &page.entries { (entry_row(entry, masters)) }
            }))
        } @else if page.next.is_some() {
            p class="empty" { "No entries found so far. Older ones have not been searched yet." }
        } @else {
            p class="empty" { "No entries found." }
        }
        @if let Some(before) = page.next {
            p { a rel="next" href=(parameters.older_path(before)) { "Older entries" } }
        }
        p class="hint" {
            "To check that no entry was changed or removed, run "
            (code("saltern audit --verify")) "."
        }
    }
}

/// Renders one entry. On a narrow screen, the action's cell stands in for the time and the actor.
fn entry_row(entry: &AuditEntry, masters: &MasterNames) -> Html {
    let via = entry.via.0.to_string();

    html! {
        tr {
            th scope="row" class="wide" { (timestamp(entry.time)) }
            td class="wide" { (entry.actor) div class="hint" { (entry.role) } }
            td class="names tag" {
                (code(&entry.action))
                div { (entry.target) }
                p class="job-origin hint" { (entry.actor) ", " (timestamp(entry.time)) }
            }
            td class="names" {
                @if entry.outcome == DONE {
                    (badge(Tone::Plain, "carried out"))
                } @else {
                    (badge(Tone::Bad, "refused")) div { (entry.outcome) }
                }
            }
            td class="wide nowrap" { (masters.get(&via).unwrap_or(&via)) }
            td class="wide" { (entry.number) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_reach_the_query_and_the_next_page() {
        let parameters = Parameters {
            action: "key.*".into(),
            since: "2s".into(),
            refused: "true".into(),
            ..Parameters::default()
        };

        let query = parameters.to_query().expect("a query");

        assert_eq!(query.actor, None);
        assert_eq!(query.action.as_deref(), Some("key.*"));
        assert_eq!(query.within_ms, Some(2000));
        assert!(query.refused);
        assert_eq!(
            parameters.older_path(7).as_str(),
            "/ui/audit?before=7&action=key.%2A&since=2s&refused=true"
        );
    }

    #[test]
    fn a_master_is_selected_by_its_number() {
        let parameters = Parameters { via: "m1".into(), ..Parameters::default() };

        let HttpError(error) = parameters.to_query().expect_err("a name");

        assert!(error.message.contains("in the filter; give the master's number"), "{error:?}");
    }
}
