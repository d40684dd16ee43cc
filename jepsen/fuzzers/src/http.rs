//! The client for the API, the web UI and salt-api. It calls their routers without a socket.
//!
//! The message of a request has the optional fields `path`, `query`, `headers`, `token` and `body`.
//! The first three are maps. Without a `token`, the request is made by an admin.

use crate::case::Answer;
use crate::encode::{self, Format};
use crate::master::Master;
use anyhow::{Context, ensure};
use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_api::http::{Caller, origin, serve};
use saltern_api::routes::{Api, openapi_document};
use saltern_api::server;
use saltern_api_types::endpoints::{DownloadBackup, DownloadFile, Endpoint, ShowOpenApi};
use saltern_identity::Providers;
use saltern_members::bootstrap;
use saltern_salt_api::NativeApi;
use saltern_sources::{Followers, Sources};
use saltern_system::disk::SystemDisk;
use saltern_wire::opaque::UNREADABLE;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tower::ServiceExt;

/// The routes that are never requested. The first has a constant response. The others stream from a
/// thread for disk work, which this master lacks. `reads.rs` writes a backup without its route.
const SKIPPED_ROUTES: [&str; 3] = [ShowOpenApi::PATH, DownloadBackup::PATH, DownloadFile::PATH];

/// The time after which a request is given up. It exceeds the API's own deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);

/// The silence after which a stream counts as read.
const STREAM_IDLE: Duration = Duration::from_millis(5);

/// A method and a route of the API, with its description in the OpenAPI document.
pub(crate) struct Operation {
    pub(crate) method: String,
    pub(crate) route: &'static str,
    pub(crate) fields: &'static Value,
}

/// The client of one running master.
pub(crate) struct Client {
    api: Arc<Api>,
    router: Router,
    salt_api: Option<Router>,
    pub(crate) admin_token: String,
}

/// A response that is no server error.
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
    /// The decoded body, or null if the body is not JSON.
    pub(crate) json: Value,
}

/// Returns the OpenAPI document, which is generated from the route table.
pub(crate) fn document() -> &'static Value {
    static DOCUMENT: LazyLock<Value> =
        LazyLock::new(|| openapi_document().to_string().parse().expect("the document is JSON"));
    &DOCUMENT
}

/// Returns the operations of the route table, except for the [`SKIPPED_ROUTES`].
pub(crate) fn operations() -> impl Iterator<Item = Operation> {
    let entries = |map: &'static Value| map.as_object().into_iter().flatten();
    let routes = entries(&document()["paths"])
        .filter(|(route, _)| !SKIPPED_ROUTES.contains(&route.as_str()));

    routes.flat_map(move |(route, methods)| {
        entries(methods).map(move |(method, fields)| Operation {
            method: method.to_uppercase(),
            route: route.as_str(),
            fields,
        })
    })
}

impl Operation {
    /// Returns the names and descriptions of the parameters in this `place` of a request.
    pub(crate) fn parameters(&self, place: &str) -> Vec<(&'static str, &'static Value)> {
        let all = self.fields["parameters"].as_array().into_iter().flatten();
        all.filter(|parameter| parameter["in"] == place)
            .filter_map(|parameter| Some((parameter["name"].as_str()?, parameter)))
            .collect()
    }

    /// Returns a request with the required parameters, whose values are names. The `{jid}` after
    /// `/jobs/` is `$jobs`, and the query parameter `minion` is `$minion`.
    pub(crate) fn minimal_request(&self) -> Value {
        let mut request = json!({});
        let segments: Vec<&str> = self.route.split('/').collect();
        for pair in segments.windows(2) {
            if let Some(name) = pair[1].strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
                request["path"][name] = format!("${}", pair[0]).into();
            }
        }

        for (name, parameter) in self.parameters("query") {
            if parameter["required"] == true {
                request["query"][name] = format!("${name}").into();
            }
        }
        request
    }
}

impl Client {
    /// Builds the routes of `master`, as `saltern-master run` does.
    pub(crate) fn new(master: &Master) -> anyhow::Result<Self> {
        let Master { node, config, .. } = master;
        let token = bootstrap::api_token(&SystemDisk, &config.api_token_file)?;
        let admin_token = token.as_deref().cloned().context("the master has no API token")?;

        let sources = Sources::new(
            node.files.clone(),
            node.pillar.clone(),
            config.sources.clone(),
            &config.data_dir,
        );
        let followers =
            Followers::start(sources, &node.credentials, &[], node.tasks(), node.stopping());
        let api = Api::new(node, token, None, None, followers, Providers::new(config, &node.io));

        let router = server::router_with_pages(&api, saltern_web::PAGES);
        Ok(Self { api, router, salt_api: None, admin_token })
    }

    /// Sends `message` to a route of the API.
    pub(crate) async fn call(
        &self,
        method: &str,
        route: &str,
        message: &Value,
    ) -> anyhow::Result<Answer> {
        self.call_router(&self.router, method, route, message).await
    }

    /// Sends `message` to a route of salt-api.
    pub(crate) async fn call_salt_api(
        &mut self,
        method: &str,
        route: &str,
        message: &Value,
    ) -> anyhow::Result<Answer> {
        let build = || {
            let limits = Arc::clone(&self.api);
            let native = NativeApi {
                router: self.router.clone(),
                connection_of: serve::connection_of,
                is_cross_site: origin::is_cross_site,
                admit_anonymous: Box::new(move |caller| server::admit_anonymous(&limits, caller)),
                clock: Arc::clone(&self.api.io.clock),
                entropy: Arc::clone(&self.api.io.entropy),
            };
            saltern_salt_api::router(Default::default(), native)
        };
        let router = self.salt_api.get_or_insert_with(build).clone();
        self.call_router(&router, method, route, message).await
    }

    /// Sends `request` to the API or the web UI. Returns `None` if no response arrives.
    ///
    /// Fails if the response is a server error, is JSON that does not decode, or shows a stored
    /// value as unreadable.
    pub(crate) async fn send(&self, request: Request<Body>) -> anyhow::Result<Option<Response>> {
        send(&self.router, request).await
    }

    async fn call_router(
        &self,
        router: &Router,
        method: &str,
        route: &str,
        message: &Value,
    ) -> anyhow::Result<Answer> {
        let Ok(request) = self.build_request(method, route, message) else {
            return Ok(Answer::refused("HTTP cannot carry the request"));
        };

        Ok(match send(router, request).await? {
            Some(response) if response.status.is_success() => Answer::Accepted(response.json),
            Some(Response { status, text, .. }) => Answer::refused(format!("{status} {text}")),
            None => Answer::refused("no response"),
        })
    }

    fn build_request(
        &self,
        method: &str,
        route: &str,
        message: &Value,
    ) -> anyhow::Result<Request<Body>> {
        let entries = |field: &str| message[field].as_object().into_iter().flatten();
        let escape = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();

        let mut uri = route.to_owned();
        for (name, value) in entries("path") {
            uri = uri.replace(&format!("{{{name}}}"), &escape(&encode::text(value)));
        }
        for (index, (name, value)) in entries("query").enumerate() {
            let separator = if index == 0 { '?' } else { '&' };
            uri += &format!("{separator}{}={}", escape(name), escape(&encode::text(value)));
        }

        let token = message.get("token").map_or_else(|| self.admin_token.clone(), encode::text);
        let body = message.get("body").map(|body| encode::encode(body, Format::Json));
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header("x-auth-token", token)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body.unwrap_or_default()))?;

        for (name, value) in entries("headers") {
            let value = HeaderValue::try_from(encode::text(value))?;
            request.headers_mut().insert(HeaderName::try_from(name)?, value);
        }
        Ok(request)
    }
}

async fn send(router: &Router, mut request: Request<Body>) -> anyhow::Result<Option<Response>> {
    let name = format!("{} {:.200}", request.method(), request.uri().to_string());

    // A local user has no rate limit, and this one has no permissions without a token.
    let caller = Caller::Local { uid: u32::MAX - 1 };
    request.extensions_mut().insert(caller);
    request.extensions_mut().insert(caller.client());

    let responding = router.clone().oneshot(request);
    let Ok(response) = tokio::time::timeout(REQUEST_TIMEOUT, responding).await else {
        return Ok(None);
    };
    let (head, mut body) = response?.into_parts();

    let mut bytes = Vec::new();
    let is_complete = loop {
        let Ok(frame) = tokio::time::timeout(STREAM_IDLE, body.frame()).await else { break false };
        let Some(frame) = frame else { break true };
        let frame = frame.with_context(|| format!("the response to {name} breaks off"))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    };

    let text = String::from_utf8_lossy(&bytes).into_owned();
    ensure!(
        head.status != StatusCode::INTERNAL_SERVER_ERROR,
        "{name} causes a server error: {text:.500}"
    );
    ensure!(!text.contains(UNREADABLE), "{name} shows that a stored value does not decode");

    let content_type = head.headers.get(header::CONTENT_TYPE);
    let json = if is_complete && content_type.is_some_and(|kind| kind == "application/json") {
        text.parse().with_context(|| format!("the response to {name} does not decode"))?
    } else {
        Value::Null
    };
    Ok(Some(Response { status: head.status, headers: head.headers, text, json }))
}
