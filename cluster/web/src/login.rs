//! The sign-in page, signing in with a password or an API token, and signing out.
//!
//! Single sign-on is in [`crate::sso`].

use crate::components::{hidden_field, labelled, select_field};
use crate::forms::invalid;
use crate::html::{Document, Path};
use crate::layout::{Page, Tab};
use crate::notices::prose;
use crate::session::{
    PostedForm, SESSION_COOKIE, Session, bearer_header, read_sign_in_form, redirect,
};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use saltern_api::http::{Caller, HttpError, Operator, Query};
use saltern_api::routes::Api;
use saltern_api::routes::login::{log_in_with_password, log_out, methods};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::login::{LoginMethods, LoginRequest, PasswordProvider};
use saltern_consensus::handle::ProposeRequest;
use saltern_wire::RequestId;
use saltern_wire::io::draw;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// The time to wait for a sign-out to be committed.
const SIGN_OUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The query parameters of the sign-in page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The page to open after signing in.
    #[serde(default)]
    pub(super) to: String,
}

/// A way of signing in that the page offers, with the input that is shown again after a failure.
#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    SingleSignOn,
    Password { provider: &'a str, user: &'a str },
    Token,
}

/// A failed attempt to sign in.
#[derive(Clone, Copy)]
pub(super) struct Failure<'a> {
    pub form: Form<'a>,
    pub message: &'a str,
}

/// Serves `GET /ui/login`.
pub async fn show(State(api): State<Arc<Api>>, Query(parameters): Query<Parameters>) -> Document {
    page(&api, &parameters.to, None)
}

/// Responds with the sign-in page and the `error` with which an attempt through `form` has failed.
pub(super) fn ask_again(
    api: &Api,
    destination: &str,
    form: Form<'_>,
    error: &HttpError,
) -> Response {
    // On a 401, the browser would open its own password dialog.
    let status = match error.status() {
        StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
        other => other,
    };
    let failure = Failure { form, message: &error.0.message };
    (status, page(api, destination, Some(failure))).into_response()
}

/// Renders the sign-in page. `destination` is the page to open afterwards.
fn page(api: &Api, destination: &str, failure: Option<Failure<'_>>) -> Document {
    let page = Page {
        title: "Sign in",
        tab: Tab::None,
        freshness: None,
        stream: None,
        body: body(&api.credentials.name, &methods(api), destination, failure),
    };

    // The other masters are not revealed before sign-in.
    page.render(None, &[])
}

/// Renders the ways of signing in that the master called `master` offers. `destination` is the page
/// to open afterwards. The form for a token is folded away if there is any other way.
pub(super) fn body(
    master: &str,
    methods: &LoginMethods,
    destination: &str,
    failure: Option<Failure<'_>>,
) -> Html {
    let destination = safe_destination(destination);
    let failed = failure.map(|failure| failure.form);
    let has_token_failed = matches!(failed, Some(Form::Token));
    let providers: Vec<_> = methods.password.iter().copied().filter_map(provider_option).collect();
    let is_token_alone = !methods.oidc && providers.is_empty();

    let token_input = html! {
        input type="password" name="token" id="token"
            autocomplete="current-password" spellcheck="false"
            aria-describedby=[has_token_failed.then_some("wrong")]
            aria-invalid=[has_token_failed.then_some("true")]
            required autofocus[is_token_alone || has_token_failed];
    };
    let token_form = html! {
        form class="column narrow" method="post" action="/ui/login" {
            (hidden_field("to", destination))
            (labelled("token", "Token", token_input))
            p class="actions" { button { "Sign in" } }
        }
        p class="hint" {
            "Enter an API token from " code { "saltern token create" } ", "
            "or the token in this master's api_token_file."
        }
    };

    html! {
        p { "You are signing in to master " b { (master) } "." }
        @if let Some(failure) = failure {
            p class="alert bad" role="alert" id="wrong" { (prose(failure.message)) }
        }
        @if methods.oidc {
            @let path = Path::new("/ui/login/oidc").query("to", destination);
            p class="actions" { a id="sso" class="button" href=(path) { "Use single sign-on" } }
            @if !providers.is_empty() { h2 { "Or use a password" } }
        }
        @if !providers.is_empty() { (password_form(&providers, destination, failed)) }
        @if is_token_alone {
            (token_form)
        } @else {
            details class="more" open[has_token_failed] {
                summary { "Use an API token" }
                (token_form)
            }
        }
    }
}

/// Returns the value and the label of `provider` in the password form, or `None` for tokens, which
/// have their own form.
fn provider_option(provider: PasswordProvider) -> Option<(&'static str, &'static str)> {
    let label = match provider {
        PasswordProvider::Ldap => "Directory (LDAP)",
        PasswordProvider::Pam => "Master's host (PAM)",
        PasswordProvider::Token => return None,
    };
    Some((provider.as_str(), label))
}

/// Renders the form for a user name and a password. `failed` is the form of the previous attempt.
fn password_form(providers: &[(&str, &str)], destination: &str, failed: Option<Form<'_>>) -> Html {
    let (provider, user) = match failed {
        Some(Form::Password { provider, user }) => (provider, user),
        Some(Form::SingleSignOn | Form::Token) | None => ("", ""),
    };
    let is_retry = matches!(failed, Some(Form::Password { .. }));

    let user_input = html! {
        input type="text" name="user" id="user" value=(user)
            autocomplete="username" autocapitalize="none" spellcheck="false"
            required autofocus[failed.is_none()];
    };
    let password_input = html! {
        input type="password" name="password" id="password" autocomplete="current-password"
            aria-describedby=[is_retry.then_some("wrong")] required autofocus[is_retry];
    };

    html! {
        form class="column narrow" method="post" action="/ui/login/password" {
            (hidden_field("to", destination))
            (labelled("user", "User name", user_input))
            (labelled("password", "Password", password_input))
            @if let [(only, _)] = providers {
                (hidden_field("provider", *only))
            } @else {
                (select_field("provider", "Account", providers, provider))
            }
            p class="actions" { button { "Sign in" } }
        }
    }
}

/// Returns `destination` if it is a page of this web UI, and the start page otherwise.
///
/// This keeps a crafted link to the sign-in page from redirecting the user to another site.
pub(super) fn safe_destination(destination: &str) -> &str {
    let is_local = destination.starts_with("/ui/") && !destination.starts_with("/ui//");
    let is_plain = destination.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local && is_plain { destination } else { "/ui/" }
}

/// Reads the form for signing in with a token, and passes that token on to the authenticator.
///
/// If the token is rejected, this middleware shows the form again with an explanation.
pub async fn read_token_form(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let form = match read_sign_in_form(&parts.headers, body).await {
        Ok(form) => form,
        Err(error) => return error.into_response(),
    };

    let destination = form.field("to").to_owned();
    let refuse = |problem: &str| {
        let error = HttpError::new(ApiErrorCode::Denied, problem);
        ask_again(&api, &destination, Form::Token, &error)
    };

    let Some(authorization) = bearer_header(form.field("token").trim()) else {
        return refuse(
            "The token is empty or contains invalid characters. Paste the complete token and try \
             again.",
        );
    };

    parts.headers.insert(header::AUTHORIZATION, authorization);
    parts.extensions.insert(form);

    let response = next.run(Request::from_parts(parts, Body::empty())).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        return refuse(
            "The token is invalid, has expired or was revoked. Check it, or ask an admin for a \
             new one.",
        );
    }

    response
}

/// Serves `POST /ui/login` by starting a session. Middleware has already verified the token.
///
/// Fails with `NoQuorum` if this master does not yet have the cluster's secret from which the
/// cookie's encryption key is derived.
pub async fn sign_in_with_token(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    caller: Option<Extension<Caller>>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let caller = caller.map(|Extension(caller)| caller);
    let mut response = redirect(&Path::from_checked(safe_destination(form.field("to"))));
    start_session(&api, caller, form.field("token").trim(), &mut response)?;

    tracing::info!(
        operator = operator.name,
        role = %operator.role,
        "user signed in to the web UI"
    );
    Ok(response)
}

/// Serves `POST /ui/login/password` by starting a session. If the user cannot be signed in, it
/// shows the form again with the reason.
///
/// Fails if the form is malformed or comes from another site.
pub async fn sign_in_with_password(
    State(api): State<Arc<Api>>,
    caller: Option<Extension<Caller>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, HttpError> {
    let caller = caller.map(|Extension(caller)| caller);
    let form = read_sign_in_form(&headers, body).await?;
    let destination = safe_destination(form.field("to"));
    let provider = form.field("provider");
    let user = form.field("user").trim();

    let request = LoginRequest {
        provider: provider.parse::<PasswordProvider>().map_err(invalid)?,
        user: user.to_owned(),
        password: form.field("password").into(),
    };
    match log_in_with_password(&api, caller, request).await {
        Ok(login) => {
            let mut response = redirect(&Path::from_checked(destination));
            start_session(&api, caller, &login.token, &mut response)?;
            Ok(response)
        }
        Err(error) => Ok(ask_again(&api, destination, Form::Password { provider, user }, &error)),
    }
}

/// Makes `response` start a session under `token`, which is an API token or a login's secret.
///
/// Fails with `NoQuorum` if this master cannot encrypt cookies yet.
pub(super) fn start_session(
    api: &Api,
    caller: Option<Caller>,
    token: &str,
    response: &mut Response,
) -> Result<(), HttpError> {
    let session = Session::new(token, draw(&*api.io.entropy), api.consensus.now());
    SESSION_COOKIE.set(api, caller, &session, response)
}

/// Serves `POST /ui/logout` by ending the session on every master, for every copy of its cookie.
///
/// Responds with `NoQuorum` if the sign-out cannot be committed. The browser's cookie is removed
/// in either case.
pub async fn sign_out(
    State(api): State<Arc<Api>>,
    Extension(session): Extension<Session>,
    Extension(operator): Extension<Operator>,
    caller: Option<Extension<Caller>>,
) -> Response {
    // Deleting a login makes its cookie useless. An API token has to outlive the session.
    let result = match operator.login {
        Some(_) => log_out(&api, &operator).await.map_err(|HttpError(error)| error.message),
        None => record_sign_out(&api, &session, &operator).await,
    };

    let mut response = match result {
        Ok(()) => redirect(&Path::new("/ui/login")),
        Err(cause) => {
            let message = format!(
                "you are signed out in this browser, but the cluster could not record the \
                 sign-out ({cause}); a copy of the session cookie would stay valid for up to 12 \
                 hours, unless you revoke the token with `saltern token revoke`"
            );
            HttpError::new(ApiErrorCode::NoQuorum, message).into_response()
        }
    };

    SESSION_COOKIE.remove(caller.map(|Extension(caller)| caller), &mut response);
    response
}

/// Records in the replicated state that the `session` of `operator` has ended. Fails with the cause
/// if no commit is confirmed, if the token is far over its quota, or if the command is rejected.
async fn record_sign_out(api: &Api, session: &Session, operator: &Operator) -> Result<(), String> {
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));
    let proposal = ProposeRequest::control(session.sign_out_command(operator.token))
        .with_id(request_id)
        .within(SIGN_OUT_TIMEOUT);

    let committed = api.consensus.propose(proposal).await.map_err(|error| error.to_string())?;
    committed.applied.map(drop).map_err(|rejection| rejection.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::endpoints::{Endpoint, ListKeys};

    #[test]
    fn signing_in_leads_to_a_page_of_this_master() {
        for (destination, expected) in [
            ("/ui/keys?id=web-*", "/ui/keys?id=web-*"),
            ("/ui/", "/ui/"),
            ("", "/ui/"),
            ("https://evil.example/ui/", "/ui/"),
            ("//evil.example", "/ui/"),
            ("/ui//evil.example", "/ui/"),
            ("/ui/\\evil", "/ui/"),
            ("/ui/x\r\nset-cookie: a=b", "/ui/"),
            (ListKeys::PATH, "/ui/"),
        ] {
            assert_eq!(safe_destination(destination), expected, "{destination:?}");
        }
    }
}
