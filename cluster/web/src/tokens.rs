//! The pages that list, create and revoke API tokens, and show the access rules.
//!
//! A new token appears only in the response to its form, and never in a URL. That response is
//! therefore a page instead of the usual redirect.

use crate::components::{code, fact, select_field, table, timestamp};
use crate::forms::{
    change_fields, correctable, invalid, lines_field, new_request_id, non_empty, problem_alert,
    required_field, with_problem_status,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, PathPart};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, token};
use saltern_api_types::{NewToken, TokenRequest};
use saltern_model::access::{AccessRules, CallPattern, Grant, Role, TokenRecord};
use saltern_wire::text::plural;
use saltern_wire::{RequestId, cast, duration};
use serde::Deserialize;
use std::sync::Arc;

/// The roles that the form offers, each with its label.
const ROLES: [(&str, &str); 3] = [
    ("viewer", "Viewer: may only read"),
    ("operator", "Operator: may run the functions below"),
    ("admin", "Admin: may do everything"),
];

/// The fields of the form that creates a token. All but the first three hold one pattern per line,
/// for the field of the same name in [`TokenRequest`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct TokenForm {
    name: String,
    role: String,
    ttl: String,
    targets: String,
    functions: String,
    calls: String,
    push: String,
    events: String,
    keys: String,
    urls: String,
    runners: String,
    create_machines: String,
    destroy_machines: String,
}

impl TokenForm {
    /// Builds the request. Fails with `Invalid` if the role, the lifetime or a call is malformed.
    fn to_request(&self) -> Result<TokenRequest, HttpError> {
        let lines = |text: &str| -> Vec<String> {
            text.lines().filter_map(non_empty).map(str::to_owned).collect()
        };
        let calls = self.calls.lines().filter_map(non_empty).map(str::parse::<CallPattern>);

        Ok(TokenRequest {
            name: self.name.trim().to_owned(),
            role: self.role.parse::<Role>().map_err(invalid)?,
            functions: lines(&self.functions),
            calls: calls.collect::<Result<Vec<_>, _>>().map_err(invalid)?,
            targets: lines(&self.targets),
            push: lines(&self.push),
            events: lines(&self.events),
            keys: lines(&self.keys),
            urls: lines(&self.urls),
            runners: lines(&self.runners),
            create_machines: lines(&self.create_machines),
            destroy_machines: lines(&self.destroy_machines),
            ttl_ms: cast::millis(duration::parse(&self.ttl).map_err(invalid)?),
            client_token: None,
        })
    }
}

/// Serves `GET /ui/tokens`. Fails if the API cannot list the tokens.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, tokens) = Freshness::split(token::list(State(Arc::clone(&api)), fresh).await?);
    let form = TokenForm { ttl: "30d".into(), ..TokenForm::default() };
    let body = html! {
        (list_body(&tokens))
        h2 { "Access rules" }
        (rules_body(&api.consensus.tables().access_rules()))
        h2 { "Create a token" }
        (form_body(&viewer, &form, new_request_id(&api)))
    };

    let freshness = Some(freshness);
    let page = Page { title: "Tokens", tab: Tab::Tokens, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/tokens` by creating a token and showing it. A rejected form is shown again with
/// the reason.
///
/// Fails if the cluster cannot store the token now.
pub async fn create(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Extension(posted): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(posted.field("request").parse::<RequestId>()?);
    let form = posted.parse::<TokenForm>()?;
    let state = State(Arc::clone(&api));
    let created = match form.to_request() {
        Ok(request) => token::create(state, operator, request_id, JsonBody(request)).await,
        Err(error) => Err(error),
    };

    let (title, body, problem) = match created {
        Ok(answer) => ("Token created", created_body(&answer.0.value), None),
        Err(error) => {
            let problem = correctable(error)?;
            let body = html! {
                (problem_alert(Some(&problem)))
                (form_body(&viewer, &form, new_request_id(&api)))
            };
            ("Create a token", body, Some(problem))
        }
    };

    let page = Page { title, tab: Tab::Tokens, freshness: None, stream: None, body };
    Ok(with_problem_status(page.respond(&api, &viewer), problem.as_ref()))
}

/// Serves `GET /ui/tokens/{id}/revoke`, which asks for confirmation.
///
/// Fails if there is no such token.
pub async fn confirm_revocation(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> Result<Response, HttpError> {
    let answer = api.read(move |_, tables| Ok(token::find(tables, &id)?)).await?;
    let (freshness, record) = Freshness::split(answer);
    let is_own = operator.token == Some(record.id);

    let page = Page {
        title: "Revoke this token?",
        tab: Tab::Tokens,
        freshness: Some(freshness),
        stream: None,
        body: revocation_body(&viewer, &record, is_own, new_request_id(&api)),
    };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/tokens/{id}/revoke` by revoking the token and redirecting to the list.
///
/// Fails if the form is invalid, or if there is no such token.
pub async fn revoke(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    id: PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let answer = token::revoke(state, operator, id, request_id).await?;

    // With `log_index`, the next page waits until its master has applied this change.
    Ok(redirect(&Path::new("/ui/tokens").query("log_index", answer.0.log_index.0)))
}

/// Renders `tokens`, sorted by name.
pub(super) fn list_body(tokens: &[TokenRecord]) -> Html {
    if tokens.is_empty() {
        return html! { p class="empty" { "There are no API tokens." } };
    }

    let mut sorted: Vec<&TokenRecord> = tokens.iter().collect();
    sorted.sort_by(|left, right| left.name.cmp(&right.name));
    let rows = html! {
        @for record in &sorted {
            tr {
                th scope="row" { (record.name) }
                td { (record.grant.role) }
                td class="wide" { (minions(&record.grant)) }
                td class="wide" { (permissions(&record.grant)) }
                td class="wide" { (timestamp(record.expires)) }
                td class="wide" { (record.created_by) }
                td {
                    a href=(revocation_path(record)) aria-label={ "Revoke " (record.name) } {
                        "Revoke…"
                    }
                }
            }
        }
    };

    let columns = ["Name", "Role", "~Minions", "~Permissions", "~Expires", "~Created by", "Action"];
    table(&plural(tokens.len(), "token"), &columns, rows)
}

/// Renders the access rules as the file that `saltern access export` writes.
fn rules_body(access: &AccessRules) -> Html {
    html! {
        p class="hint" {
            "Access rules give permissions to the users of LDAP, PAM, OpenID Connect and the Unix "
            "socket. Change them with " (code("saltern access push")) "."
        }
        @if access.rules.is_empty() {
            p class="empty" { "There are no access rules." }
        } @else {
            details class="more" {
                summary { (plural(access.rules.len(), "rule")) }
                pre id="access-rules" { (access.to_yaml()) }
            }
        }
    }
}

/// Renders the form that creates a token.
pub(super) fn form_body(viewer: &Viewer, form: &TokenForm, request_id: RequestId) -> Html {
    // Browsers send each line break as CR LF, and a page would show the CR as a hidden character.
    let patterns = |name: &'static str, label: &str, value: &str| {
        lines_field(name, label, &value.replace("\r\n", "\n"), 2)
    };
    let further = [
        ("calls", "Calls with certain arguments: {function: cmd.run, args: [uptime]}", &form.calls),
        ("push", "Environments to push to: files/base", &form.push),
        ("events", "Tags of events to send: deploy/*", &form.events),
        ("keys", "Minion keys to accept, reject and delete: web-*", &form.keys),
        ("urls", "Prefixes of URLs for the runner http.query", &form.urls),
        ("runners", "Runners to start", &form.runners),
        ("create_machines", "Machines to create and start: web-*", &form.create_machines),
        ("destroy_machines", "Machines to destroy and stop: web-*", &form.destroy_machines),
    ];
    let has_further = further.iter().any(|(_, _, value)| !value.is_empty());

    html! {
        form class="column" method="post" action="/ui/tokens" {
            (change_fields(viewer, request_id))
            (required_field("name", "Name", &form.name, "ci"))
            (select_field("role", "Role", &ROLES, &form.role))
            (required_field("ttl", "Lifetime, at most 366d", &form.ttl, "30d"))
            (patterns("targets", "Minions, one glob per line: web-*", &form.targets))
            p class="hint" { "A viewer without any globs may read all minions." }
            (patterns("functions", "Functions, one glob per line: state.*", &form.functions))
            details class="more" open[has_further] {
                summary { "Further permissions of an operator, one per line" }
                @for (name, label, value) in further { (patterns(name, label, value)) }
            }
            p class="actions" { button id="do" { "Create token" } }
        }
    }
}

/// Renders a new token with its secret.
pub(super) fn created_body(created: &NewToken) -> Html {
    html! {
        p class="alert warn" { "Copy the token now. It is shown only once." }
        pre id="new-token" { (created.token.as_deref().unwrap_or_default()) }
        (facts(&created.record))
        p {
            "For the command line, save it in a file with mode 0600, and pass that file with "
            (code("--token-file")) "."
        }
        p class="actions" { a class="button quiet" href="/ui/tokens" { "Back to the tokens" } }
    }
}

/// Renders the consequences of revoking `record`, and the form that does it. `is_own` says that the
/// user has signed in with this token.
pub(super) fn revocation_body(
    viewer: &Viewer,
    record: &TokenRecord,
    is_own: bool,
    request_id: RequestId,
) -> Html {
    html! {
        (facts(record))
        @if is_own {
            p class="alert warn" { "You have signed in with this token, and will be signed out." }
        }
        p {
            "The token stops working at once, on every master. Its open jobs are killed, and its "
            "sessions in the web UI end. This cannot be undone."
        }
        @if record.identity.is_some() {
            p { "The user can sign in again, unless you disable the account or change the rules." }
        }
        form method="post" action=(revocation_path(record)) {
            (change_fields(viewer, request_id))
            p class="actions" {
                button id="do" class="danger" { "Revoke token" }
                " "
                a class="button quiet" href="/ui/tokens" { "Cancel" }
            }
        }
    }
}

fn facts(record: &TokenRecord) -> Html {
    html! {
        dl class="facts" {
            (fact("Name", &record.name))
            (fact("Role", record.grant.role.as_str()))
            (fact("Minions", minions(&record.grant)))
            (fact("Permissions", permissions(&record.grant)))
            (fact("Expires", timestamp(record.expires)))
            (fact("Created by", &record.created_by))
        }
    }
}

fn minions(grant: &Grant) -> Html {
    if grant.read_scope().is_unrestricted() {
        return html! { "all" };
    }
    let targets = grant.all_targets();
    html! { @if targets.is_empty() { "none" } @else { (code(targets.join(", "))) } }
}

fn permissions(grant: &Grant) -> Html {
    match grant.role {
        Role::Viewer => html! { "read" },
        Role::Operator => code(grant.permissions().join(", ")),
        Role::Admin => html! { "all" },
    }
}

fn revocation_path(record: &TokenRecord) -> Path {
    Path::new("/ui/tokens").segment(record.id).segment("revoke")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_the_form_is_one_pattern() {
        let form = TokenForm {
            name: " ci ".into(),
            role: "operator".into(),
            ttl: "1h".into(),
            targets: "web-*\r\n\r\n db-1 \r\n".into(),
            calls: "{function: cmd.run, args: [uptime]}".into(),
            ..TokenForm::default()
        };

        let request = form.to_request().expect("a request");

        assert_eq!(request.name, "ci");
        assert_eq!(request.ttl_ms, 3_600_000);
        assert_eq!(request.targets, ["web-*", "db-1"]);
        assert_eq!(request.calls[0].args, ["uptime"]);

        let malformed = TokenForm { calls: "cmd.run".into(), ..form };
        let HttpError(error) = malformed.to_request().expect_err("not a mapping");
        assert!(error.message.contains("invalid call pattern: "), "{error:?}");
    }
}
