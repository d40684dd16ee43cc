//! The table of routes, and the routes that run commands.

use crate::exchange::{Exchange, Server, TOKEN_HEADER, WARNING_HEADER};
use crate::native::NativeApi;
use crate::reply::{Failure, Reply, check_accept, encode, prefers};
use crate::{events, login};
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, get_service, post};
use saltern_api_types::endpoints::ShowCaller;
use saltern_config::salt_api::SaltApiConfig;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tower::ServiceExt;
use tower_http::cors::{AllowOrigin, CorsLayer};
use tower_http::services::{ServeDir, ServeFile};

/// The time for which a browser may remember the response to a preflight request, as in Salt.
const PREFLIGHT_LIFETIME: Duration = Duration::from_secs(1400);

/// Builds the router of a salt-api with the options `config`, which does its work through `api`.
pub fn router(config: SaltApiConfig, api: NativeApi) -> Router {
    let mut routes = vec![
        ("/login", get(login::prompt).post(login::log_in)),
        ("/logout", get(login::log_out).post(login::log_out)),
        ("/token", post(login::token)),
        ("/run", get(welcome).post(run)),
        ("/minions", get(minions).post(start_jobs)),
        ("/minions/{id}", get(minions)),
        ("/jobs", get(jobs)),
        ("/jobs/{jid}", get(job)),
        ("/keys", get(keys)),
        ("/keys/{id}", get(keys)),
        ("/events", get(events::watch)),
        ("/stats", get(stats)),
        ("/hook", post(events::hook)),
    ];
    let mut router = Router::new()
        .route("/", get(welcome).post(run_with_header))
        .route("/hook/{*path}", post(events::hook));

    if let Some(file) = &config.app {
        let page = get_service(ServeFile::new(file));
        router = router.route(&format!("{}/{{*path}}", config.app_path()), page.clone());
        routes.push((config.app_path(), page));
    }
    if let Some(directory) = &config.static_dir {
        let files = ServeDir::new(directory).append_index_html_on_directories(false);
        router = router.nest_service(config.static_path(), files);
    }

    // CherryPy ignores a final slash.
    for (path, handler) in routes {
        router = router.route(&format!("{path}/"), handler.clone()).route(path, handler);
    }

    router = router
        .fallback(async |method: Method, uri: Uri| not_served(StatusCode::NOT_FOUND, &method, &uri))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            not_served(StatusCode::METHOD_NOT_ALLOWED, &method, &uri)
        });
    if !config.cors_origins.is_empty() {
        router = router.layer(cors(&config.cors_origins));
    }

    router.layer(map_response(add_security_headers)).with_state(Server {
        api: Arc::new(api),
        config: Arc::new(config),
        parser: Arc::new(Semaphore::new(1)),
    })
}

/// Returns the layer that lets web pages at `origins` send requests and read the responses. The
/// configuration has no wildcard among them.
fn cors(origins: &[String]) -> CorsLayer {
    let origins = origins.iter().filter_map(|origin| HeaderValue::from_str(origin).ok());
    let request_headers = ["content-type", TOKEN_HEADER, "x-requested-with"];
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_credentials(true)
        .allow_methods([Method::GET, Method::POST])
        .allow_headers(request_headers.map(HeaderName::from_static))
        .expose_headers([TOKEN_HEADER, WARNING_HEADER].map(HeaderName::from_static))
        .max_age(PREFLIGHT_LIFETIME)
}

/// Handles `GET /`: lists the clients, or gives a browser the web application.
async fn welcome(State(server): State<Server>, request: Request) -> Reply {
    if let Some(file) = &server.config.app
        && prefers(request.headers(), "text/html")
    {
        return Ok(ServeFile::new(file).oneshot(request).await.into_response());
    }

    check_accept(request.headers())?;
    Ok(encode(request.headers(), &json!({"return": "Welcome", "clients": server.config.clients()})))
}

/// Handles `POST /`: runs commands. Unlike `/run`, it requires the header with the token.
async fn run_with_header(exchange: Exchange, body: Body) -> Reply {
    exchange.caller()?;
    run(exchange, body).await
}

/// Handles `POST /run`: runs commands.
async fn run(mut exchange: Exchange, body: Body) -> Reply {
    let mappings = exchange.mappings(body).await?;
    let results = exchange.run(mappings).await?;
    Ok(exchange.reply(&Value::from_iter([("return", results)])))
}

/// Handles `POST /minions`: starts jobs. As in Salt, the client is always `local_async`.
async fn start_jobs(mut exchange: Exchange, body: Body) -> Reply {
    exchange.caller()?;
    let mut mappings = exchange.mappings(body).await?;
    for options in &mut mappings {
        options.insert("client".into(), "local_async".into());
    }

    let jobs = exchange.run(mappings).await?;
    let jids = jobs.iter().filter_map(|job| job["jid"].as_str());
    let links: Value = jids.map(|jid| json!({"href": format!("/jobs/{jid}")})).collect();
    let reply = exchange.reply(&json!({"return": jobs, "_links": {"jobs": links}}));
    Ok((StatusCode::ACCEPTED, reply).into_response())
}

/// Handles `GET /minions[/ID]`: runs `grains.items`.
async fn minions(mut exchange: Exchange, id: Option<Path<String>>) -> Reply {
    let target = id.as_ref().map_or("*", |id| id.as_str());
    let grains = run_one(&mut exchange, "local", "grains.items", Some(("tgt", target))).await?;
    Ok(exchange.reply(&json!({"return": [grains]})))
}

/// Handles `GET /jobs`.
async fn jobs(mut exchange: Exchange) -> Reply {
    let jobs = run_one(&mut exchange, "runner", "jobs.list_jobs", None).await?;
    Ok(exchange.reply(&json!({"return": [jobs]})))
}

/// Handles `GET /jobs/JID`.
async fn job(mut exchange: Exchange, Path(jid): Path<String>) -> Reply {
    let job = run_one(&mut exchange, "runner", "jobs.list_job", Some(("jid", &jid))).await?;
    let results = job["Result"].as_object().into_iter().flatten();
    let returns: Value = results.map(|(id, result)| (id, result["return"].clone())).collect();
    Ok(exchange.reply(&json!({"info": [job], "return": [returns]})))
}

/// Handles `GET /keys[/ID]`: lists the keys, or the fingerprints of the matching ones.
async fn keys(mut exchange: Exchange, id: Option<Path<String>>) -> Reply {
    let function = if id.is_some() { "key.finger" } else { "key.list_all" };
    let option = id.as_ref().map(|id| ("match", id.as_str()));
    let result = run_one(&mut exchange, "wheel", function, option).await?;
    Ok(exchange.reply(&json!({"return": result["data"]["return"]})))
}

/// Handles `GET /stats`. Salt reports on CherryPy there, and SaltGUI only checks its login with it.
async fn stats(exchange: Exchange) -> Reply {
    exchange.caller()?.get(ShowCaller).await?;
    Ok(exchange.reply(&json!({})))
}

/// Runs the command that a `GET` route stands for, and returns its result.
async fn run_one(
    exchange: &mut Exchange,
    client: &str,
    function: &str,
    option: Option<(&str, &str)>,
) -> Result<Value, Failure> {
    let options = [("client", client), ("fun", function)].into_iter().chain(option);
    let options: Map = options.map(|(name, value)| (name.into(), value.into())).collect();
    Ok(exchange.run(vec![options]).await?.pop().unwrap_or_default())
}

fn not_served(status: StatusCode, method: &Method, uri: &Uri) -> Failure {
    let path = uri.path();
    let remedy = match path.split('/').nth(1) {
        Some("ws") => "read the events from GET /events",
        Some("keys") => "minions generate their own keys, so use `saltern key enrolment`",
        Some("v1") => "Saltern's own API is on the master's api_port",
        _ => "see the reference of salt-api for its routes",
    };
    Failure::new(status, format!("salt-api does not serve {method} {path}; {remedy}"))
}

/// Forbids browsers and proxies to store a response, to guess its type, or to show it in a frame of
/// another site.
async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "SAMEORIGIN"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
