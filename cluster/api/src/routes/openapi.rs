//! The API described for programs, as OpenAPI 3.1. Parameters, bodies and answers come from the
//! signatures of the handlers, and their words from the documentation of the types.

use super::Api;
use super::extract::{Fresh, FreshnessQuery, RequestName};
use super::files::MayPush;
use crate::http::{HttpError, JsonBody, PathPart, Query};
use axum::extract::State;
use axum::handler::Handler;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::MethodRouter;
use axum::{Extension, Json};
use saltern_wire::access::Role;
use saltern_wire::api::{ApiErrorBody, DEADLINE_HEADER, REQUEST_HEADER};
use saltern_wire::{JobId, RequestId, Value};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::json;
use std::num::NonZeroU32;
use std::sync::Arc;

const ABOUT: &str = "The operators' API of a Saltern master, the same at each of them. \
                     Every answer says how far the answering master had applied the log \
                     (`revision`); a client that hands it back as a parameter never reads back in \
                     time. Writes are named by `saltern-request`: \
                     repeated under the same name they find the first answer. \
                     Over HTTPS a bearer token says who asks; \
                     on the unix socket the kernel does, unless a token is sent. \
                     A request with the header `saltern-ca` is refused unless that lists the \
                     fingerprint of this cluster's CA. \
                     `x-saltern-role` is the least role that an operation needs.";

/// One method of one path.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) handler: MethodRouter<Arc<Api>>,
    /// The least role that may call it; `None` if it needs no token.
    pub(super) role: Option<Role>,
    /// The media type of an answer that is streamed, and therefore has no deadline.
    pub(super) stream: Option<&'static str>,
    method: &'static str,
    summary: &'static str,
    header: Option<(&'static str, &'static str)>,
    describe: fn(&mut Operation<'_>),
}

macro_rules! methods {
    ($($method:ident),*) => {$(
        pub(super) fn $method<H, T: 'static, A>(path: &'static str, handler: H, summary: &'static str) -> Self
        where
            H: Handler<T, Arc<Api>> + Signature<A>,
        {
            let (handler, method) = (axum::routing::$method(handler), stringify!($method));
            Self { path, handler, role: Some(Role::Admin), stream: None, method, summary, header: None, describe: H::describe }
        }
    )*};
}

impl Route {
    methods!(get, post, put, delete);

    pub(super) fn role(self, role: Role) -> Self {
        Self { role: Some(role), ..self }
    }

    pub(super) fn open(self) -> Self {
        Self { role: None, ..self }
    }

    pub(super) fn streams(self, media_type: &'static str) -> Self {
        Self { stream: Some(media_type), ..self }
    }

    /// Describes a header that the handler reads by itself.
    pub(super) fn header(self, name: &'static str, description: &'static str) -> Self {
        Self { header: Some((name, description)), ..self }
    }

    fn operation(&self, schemas: &mut SchemaGenerator) -> Value {
        let words = self
            .path
            .trim_start_matches("/v1")
            .replace(['{', '}'], "")
            .replace(['/', '-', '.'], "_");
        let refused =
            json!({ "description": "Refused", "content": json_of::<ApiErrorBody>(schemas) });
        let fields = json!({
            "operationId": format!("{}{words}", self.method),
            "summary": self.summary,
            "responses": { "200": { "description": self.summary }, "default": refused },
        });

        let mut operation = Operation { schemas, fields, parameters: Vec::new() };
        for name in
            self.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        {
            let schema = if name == "jid" {
                operation.schemas.subschema_for::<JobId>()
            } else {
                operation.schemas.subschema_for::<String>()
            };
            operation
                .parameters
                .push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
        }

        match self.role {
            Some(role) => operation.fields["x-saltern-role"] = json!(role),
            None => operation.fields["security"] = json!([]),
        }

        match self.stream {
            Some(media_type) => {
                operation.fields["responses"]["200"]["content"] = json!({ media_type: {} })
            }
            None => operation.header::<NonZeroU32>(
                DEADLINE_HEADER,
                "How long the client waits, in milliseconds",
            ),
        }

        if let Some((name, description)) = self.header {
            operation.header::<String>(name, description);
        }

        (self.describe)(&mut operation);
        operation.fields["parameters"] = operation.parameters.into();
        operation.fields
    }
}

/// The document that describes `routes`.
pub(super) fn document(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.method] = route.operation(&mut schemas);
    }

    json!({
        "openapi": "3.1.0",
        "info": { "title": "Saltern", "version": "1", "description": ABOUT, "license": { "name": "Apache-2.0" } },
        "servers": [{ "url": "/" }],
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "schemas": schemas.definitions(),
        },
    })
}

/// An operation while it is being described.
pub(super) struct Operation<'a> {
    schemas: &'a mut SchemaGenerator,
    fields: Value,
    parameters: Vec<Value>,
}

impl Operation<'_> {
    fn header<T: JsonSchema>(&mut self, name: &str, description: &str) {
        let schema = self.schemas.subschema_for::<T>();
        self.parameters.push(
            json!({ "name": name, "in": "header", "description": description, "schema": schema }),
        );
    }
}

fn json_of<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Value {
    json!({ "application/json": { "schema": schemas.subschema_for::<T>() } })
}

/// A parameter or the result of a handler, with what it adds to the description.
pub(super) trait Describe {
    fn describe(_: &mut Operation<'_>) {}
}

impl<T> Describe for State<T> {}
impl<T> Describe for Extension<T> {}
impl Describe for HeaderMap {}
impl Describe for PathPart {}
impl Describe for Response {}

impl Describe for axum::body::Body {
    fn describe(operation: &mut Operation<'_>) {
        let schema = json!({ "type": "string", "format": "binary" });
        operation.fields["requestBody"] =
            json!({ "content": { "application/octet-stream": { "schema": schema } } });
    }
}

impl Describe for MayPush {}

impl Describe for RequestName {
    fn describe(operation: &mut Operation<'_>) {
        operation.header::<RequestId>(
            REQUEST_HEADER,
            "Names the write: the same caller's retry finds the first answer, \
             and a different request is refused",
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
            json!({ "required": true, "content": json_of::<T>(operation.schemas) });
    }
}

impl<T: JsonSchema> Describe for Json<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.fields["responses"]["200"]["content"] = json_of::<T>(operation.schemas);
    }
}

impl<T: Describe> Describe for Result<T, HttpError> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

/// A handler that takes the tuple `Parameters`.
pub(super) trait Signature<Parameters> {
    fn describe(operation: &mut Operation<'_>);
}

macro_rules! signatures {
    ($(($($parameter:ident)*))*) => {$(
        impl<H: FnOnce($($parameter),*) -> R, R: Future<Output: Describe>, $($parameter: Describe),*> Signature<($($parameter,)*)> for H {
            fn describe(operation: &mut Operation<'_>) {
                $($parameter::describe(operation);)*
                R::Output::describe(operation);
            }
        }
    )*};
}

signatures! { () (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) }
