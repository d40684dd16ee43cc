//! Generates the OpenAPI 3.1 document for the API, from the declarations of the endpoints and the
//! doc comments of their types. The signature of a handler, which has the same types, adds the
//! parameters that many endpoints share and gives the order.

use super::Api;
use super::erased::{ErasedHandler, HandlerFuture};
use super::event::MaySendEvents;
use super::extract::{ClientRequestId, Fresh, FreshnessQuery};
use super::files::MayPush;
use super::freeze::MayFreeze;
use super::preview::{MayPreview, PreviewBody};
use super::rollout::MayRollOut;
use super::signature::Serves;
use crate::http::extract::SmallJsonBody;
use crate::http::json::{EventStream, Json};
use crate::http::origin::SameSite;
use crate::http::{HttpError, JsonBody, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use axum::handler::Handler;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::MethodRouter;
use saltern_api_types::branch::{PreviewEvent, PreviewRequest};
use saltern_api_types::endpoints::{Endpoint, Method, ResponseForm};
use saltern_api_types::live::OutputEvent;
use saltern_api_types::{ApiErrorBody, ApiErrorCode, DEADLINE_HEADER, JobEvent, REQUEST_HEADER};
use saltern_model::access::Role;
use saltern_model::event::Event;
use saltern_wire::text::truncate;
use saltern_wire::{JobId, RequestId, Value};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::json;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};

/// The general description of the API at the top of the OpenAPI document.
const ABOUT: &str = "The HTTP API of a Saltern cluster. Every master serves the same API.\n\n\
                     Over HTTPS, authenticate with an API token as the bearer token. On the Unix \
                     socket, the master identifies the calling user unless you send a token. \
                     `x-saltern-role` is the minimum role that an operation requires.\n\n\
                     JSON responses include `log_index`, the last log index that the responding \
                     master has applied. Pass it as the `log_index` parameter of a later read to \
                     get data that is at least as recent, from any master.\n\n\
                     To retry a write safely, send the same request id in the `saltern-request` \
                     header. The master then returns the original result and does not repeat the \
                     write.\n\nIf a request has a `saltern-ca` header, the master rejects it \
                     unless the header lists the fingerprint of this cluster's CA.\n\n\
                     A request with an unknown query parameter is rejected.";

/// The query parameters that every route accepts, because clients add them to all requests.
const FRESHNESS_PARAMETERS: [&str; 2] = ["log_index", "consistent"];

/// One API route: an HTTP method and a path, with its handler, access rule and documentation.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) handler: MethodRouter<Arc<Api>>,
    /// The lowest role that may call the route, or `None` if the route needs no token.
    pub(super) role: Option<Role>,
    /// The media type of the response if the route streams it. A streaming route has no deadline.
    pub(super) stream: Option<&'static str>,
    pub(super) method: Method,
    summary: &'static str,
    /// The name and description of a request header that the handler reads without an extractor.
    header: Option<(&'static str, &'static str)>,
    /// The function that adds the handler's parameters and response to an OpenAPI operation.
    describe: fn(&mut Operation<'_>),
}

/// An endpoint that can be given its handler.
pub(super) trait ServedBy: Endpoint {
    /// Returns the route on which `handler` serves this endpoint. It requires the admin role.
    fn served_by<H, T: 'static, A, L>(handler: H) -> Route
    where
        H: Handler<T, Arc<Api>, Future = HandlerFuture> + Signature<A> + Serves<Self, L>,
    {
        let handler = ErasedHandler::new(handler);
        let stream = Self::Response::STREAM;
        Route::new(Self::METHOD, Self::PATH, Self::COMMENT, stream, handler, H::describe)
    }
}

impl<E: Endpoint> ServedBy for E {}

impl Route {
    /// Builds the route. This function is not generic, so that it is compiled only once.
    fn new(
        method: Method,
        path: &'static str,
        comment: &'static str,
        stream: Option<&'static str>,
        handler: ErasedHandler,
        describe: fn(&mut Operation<'_>),
    ) -> Self {
        let handler = match method {
            Method::Get => axum::routing::get(handler),
            Method::Post => axum::routing::post(handler),
            Method::Put => axum::routing::put(handler),
            Method::Delete => axum::routing::delete(handler),
        };
        let summary = comment.trim_start().trim_end_matches('.');
        Self {
            path,
            handler,
            role: Some(Role::Admin),
            stream,
            method,
            summary,
            header: None,
            describe,
        }
    }

    /// Sets the lowest role that may call the route.
    pub(super) fn role(self, role: Role) -> Self {
        Self { role: Some(role), ..self }
    }

    /// Allows calling the route without a token.
    pub(super) fn unauthenticated(self) -> Self {
        Self { role: None, ..self }
    }

    /// Documents a request header that the handler reads without an extractor.
    pub(super) fn header(self, name: &'static str, description: &'static str) -> Self {
        Self { header: Some((name, description)), ..self }
    }

    /// Returns the query parameters that the route's handler reads.
    pub(super) fn query_parameters(&self) -> QueryParameters {
        QueryParameters { describe: self.describe, names: OnceLock::new() }
    }

    /// Returns the method in lower case, as OpenAPI writes it.
    fn method_name(&self) -> String {
        self.method.as_str().to_lowercase()
    }

    /// Builds the OpenAPI operation object for this route, and adds the schemas that it uses to
    /// `schemas`.
    fn operation(&self, schemas: &mut SchemaGenerator) -> Value {
        // Derive an identifier from the path: `/v1/jobs/{jid}` becomes `_jobs_jid`.
        let path_id = self
            .path
            .trim_start_matches("/v1")
            .replace(['{', '}'], "")
            .replace(['/', '-', '.'], "_");
        let error_response = json!({ "description": "The request failed", "content": json_content::<ApiErrorBody>(schemas) });
        let fields = json!({
            "operationId": format!("{}{path_id}", self.method_name()),
            "summary": self.summary,
            "responses": { "200": { "description": self.summary }, "default": error_response },
        });

        // Each `{name}` in the path is a required parameter.
        let mut operation = Operation { schemas, fields, parameters: Vec::new() };
        for name in
            self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        {
            let schema = if name == "jid" {
                operation.schemas.subschema_for::<JobId>()
            } else {
                operation.schemas.subschema_for::<String>()
            };
            operation.parameters.push(json!({
                "name": name,
                "in": "path",
                "description": describe_path_parameter(self.path),
                "required": true,
                "schema": schema,
            }));
        }

        // In OpenAPI, an empty `security` list means that no authentication is needed.
        match self.role {
            Some(role) => operation.fields["x-saltern-role"] = json!(role),
            None => operation.fields["security"] = json!([]),
        }

        // A streaming route declares its media type. Every other route accepts a deadline.
        match self.stream {
            Some(media_type) => {
                operation.fields["responses"]["200"]["content"] = json!({ media_type: {} })
            }
            None => operation.header::<NonZeroU32>(
                DEADLINE_HEADER,
                "How long the client waits for the response, in milliseconds.",
            ),
        }

        if let Some((name, description)) = self.header {
            operation.header::<String>(name, description);
        }

        // Add the parameters, body and response from the handler's signature.
        (self.describe)(&mut operation);
        operation.fields["parameters"] = operation.parameters.into();
        operation.fields
    }
}

/// The query parameters of one route. Several extractors of a handler share the query string, so
/// none of them can tell that a parameter is unknown.
pub(super) struct QueryParameters {
    describe: fn(&mut Operation<'_>),
    /// The names, which are derived on first use because that builds all schemas of the route.
    names: OnceLock<Vec<String>>,
}

impl QueryParameters {
    /// Fails with `Invalid` if `uri` has a query parameter that the route would ignore.
    pub(super) fn check(&self, uri: &Uri) -> Result<(), HttpError> {
        let Query(given) = Query::<Vec<(String, String)>>::parse(uri)?;
        for (name, _) in given {
            if FRESHNESS_PARAMETERS.contains(&name.as_str()) || self.names().contains(&name) {
                continue;
            }

            let remedy = match self.names() {
                [] => "remove it".to_owned(),
                names => format!("use one of {}", names.join(", ")),
            };
            let message = format!("unknown query parameter {:?}; {remedy}", truncate(&name, 80));
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
        Ok(())
    }

    fn names(&self) -> &[String] {
        self.names.get_or_init(|| {
            let schemas = &mut SchemaGenerator::default();
            let mut operation = Operation { schemas, fields: json!({}), parameters: Vec::new() };
            (self.describe)(&mut operation);

            let in_query = operation.parameters.iter().filter(|one| one["in"] == "query");
            in_query.filter_map(|one| one["name"].as_str().map(str::to_owned)).collect()
        })
    }
}

/// Returns the description of the parameter in `path`. It names an item of the collection with
/// which the path begins. The text is empty for an unknown collection, which fails a test.
fn describe_path_parameter(path: &str) -> &'static str {
    match path.split('/').nth(2) {
        Some("automations") => "The name of the automation, with each `/` encoded as `%2F`.",
        Some("binaries") => "The SHA-256 of the minion binary, as 64 hexadecimal digits.",
        Some("config") => "The name of the cluster setting.",
        Some("drills") => "The name of the drill report.",
        Some("enrolments") => "The id of the enrolment token or of the allowed grain value.",
        Some("events") => "The id of the event, such as `4711.0`.",
        Some("jobs") => "The id of the job.",
        Some("minions") => "The id of the minion.",
        Some("machines") => "The id of the operation on machines, which is a jid.",
        Some("orchestrations") => "The id of the orchestration, which is a jid.",
        Some("rollouts") => "The id of the rollout, which is a jid.",
        Some("saved-jobs") => "The name of the saved job, with each `/` encoded as `%2F`.",
        Some("secrets") => "The name of the secret, with each `/` encoded as `%2F`.",
        Some("tokens") => "The id or the name of the token.",
        Some("webhooks") => "The name of the webhook.",
        Some(_) | None => "",
    }
}

/// Builds the OpenAPI document that describes `routes`.
pub(super) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method_name()] = route.operation(&mut schemas);
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Saltern",
            "version": "1",
            "description": ABOUT,
            "license": { "name": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas.definitions(),
        },
    })
}

/// An OpenAPI operation object under construction.
pub(super) struct Operation<'a> {
    schemas: &'a mut SchemaGenerator,
    fields: Value,
    parameters: Vec<Value>,
}

impl Operation<'_> {
    /// Adds an optional request header whose value has the schema of `T`.
    fn header<T: JsonSchema>(&mut self, name: &str, description: &str) {
        let schema = self.schemas.subschema_for::<T>();
        self.parameters.push(
            json!({ "name": name, "in": "header", "description": description, "schema": schema }),
        );
    }
}

/// Returns the OpenAPI `content` object for a JSON body of type `T`.
fn json_content<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Value {
    json!({ "application/json": { "schema": schemas.subschema_for::<T>() } })
}

/// A handler's parameter type or return type that can document itself in an OpenAPI operation.
pub(super) trait Describe {
    /// Adds this type's parameters, request body or response to the operation. The default adds
    /// nothing.
    fn describe(_: &mut Operation<'_>) {}
}

impl<T> Describe for State<T> {}
impl<T> Describe for Extension<T> {}
impl Describe for HeaderMap {}
impl Describe for PathPart {}
impl Describe for Response {}
impl Describe for EventStream<Event> {}
impl Describe for EventStream<JobEvent> {}
impl Describe for EventStream<OutputEvent> {}
impl Describe for SameSite {}

impl Describe for axum::body::Body {
    fn describe(operation: &mut Operation<'_>) {
        let schema = json!({ "type": "string", "format": "binary" });
        operation.fields["requestBody"] =
            json!({ "content": { "application/octet-stream": { "schema": schema } } });
    }
}

impl Describe for MayFreeze {}

impl Describe for MayPreview {}

impl Describe for PreviewBody {
    fn describe(operation: &mut Operation<'_>) {
        JsonBody::<PreviewRequest>::describe(operation);
    }
}

impl Describe for EventStream<PreviewEvent> {
    fn describe(operation: &mut Operation<'_>) {
        // OpenAPI 3.1 has no field for the schema of a stream's messages.
        let schema = operation.schemas.subschema_for::<PreviewEvent>();
        operation.fields["responses"]["200"]["x-saltern-events"] = schema.to_value();
    }
}

impl Describe for MayPush {}

impl Describe for MayRollOut {}

impl Describe for MaySendEvents {}

impl Describe for ClientRequestId {
    fn describe(operation: &mut Operation<'_>) {
        operation.header::<RequestId>(
            REQUEST_HEADER,
            "A request id that makes the write safe to retry. A retry by the same caller returns \
             the original result. A different request with the same id is rejected.",
        );
    }
}

impl Describe for Fresh {
    fn describe(operation: &mut Operation<'_>) {
        Query::<FreshnessQuery>::describe(operation);
    }
}

impl<T: JsonSchema> Describe for Query<T> {
    fn describe(operation: &mut Operation<'_>) {
        let query = T::json_schema(operation.schemas).to_value();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required = query["required"]
                .as_array()
                .is_some_and(|names| names.iter().any(|one| one == name));
            operation.parameters.push(
                json!({ "name": name, "in": "query", "required": required, "schema": schema }),
            );
        }
    }
}

impl<T: JsonSchema> Describe for JsonBody<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.fields["requestBody"] =
            json!({ "required": true, "content": json_content::<T>(operation.schemas) });
    }
}

impl<T: JsonSchema> Describe for SmallJsonBody<T> {
    fn describe(operation: &mut Operation<'_>) {
        JsonBody::<T>::describe(operation);
    }
}

impl<T: JsonSchema> Describe for Json<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.fields["responses"]["200"]["content"] = json_content::<T>(operation.schemas);
    }
}

impl<T: Describe> Describe for Result<T, HttpError> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

/// A handler function whose signature can be documented in OpenAPI. `Parameters` is the tuple of
/// its parameter types.
pub(super) trait Signature<Parameters> {
    /// Adds all parameters and the return type of the handler to `operation`.
    fn describe(operation: &mut Operation<'_>);
}

/// Implements `Signature` for async functions with each of the given parameter lists.
macro_rules! signatures {
    ($(($($parameter:ident)*))*) => {$(
        impl<H, R, $($parameter: Describe),*> Signature<($($parameter,)*)> for H
        where
            H: FnOnce($($parameter),*) -> R,
            R: Future<Output: Describe>,
        {
            fn describe(operation: &mut Operation<'_>) {
                $($parameter::describe(operation);)*
                R::Output::describe(operation);
            }
        }
    )*};
}

signatures! { () (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) }
