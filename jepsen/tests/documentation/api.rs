//! Generates `ops/docs/reference/api.md` from the OpenAPI document, and checks that everything in
//! that document has a description.

use crate::markdown::{anchor, begin_page, code_list, inline, paragraphs, sentence, table};
use crate::page;
use saltern_api::routes::openapi_document;
use saltern_api_types::ApiErrorCode;
use saltern_wire::Value;

/// The beginning of the names of the schemas that wrap a response. They differ only in the type of
/// their field `value`.
const ENVELOPE_PREFIX: &str = "Answer_";

/// The number of routes that must share a parameter for it to be described only once.
const COMMON_PARAMETER_ROUTES_MIN: usize = 15;

const INTRODUCTION: &str = r#"
This page lists the [routes](#routes), the [errors](#errors) and the [types](#types) of the HTTP API.
A master serves the same information as an OpenAPI document at `/v1/openapi.json`.
[Use the HTTP API](../how-to/use-the-api.md) shows how to connect from another machine. On a master,
root can use the Unix socket without a token:

```console
$ curl --silent --unix-socket /run/saltern/master.sock http://localhost/v1/whoami
{"log_index":3,"as_of":1798281367094562,"master":"m1","value":{"name":"root","role":"admin"}}
```
"#;

/// One operation of the OpenAPI document.
struct Route<'a> {
    /// The method and the path, such as `GET /v1/keys`.
    title: String,
    operation: &'a Value,
}

fn routes(document: &Value) -> Vec<Route<'_>> {
    let mut routes = Vec::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            routes.push(Route { title: format!("{} {path}", method.to_uppercase()), operation });
        }
    }
    routes
}

/// Returns the entries of a JSON object, or none for any other value.
fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns the items of a JSON array, or none for any other value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns a JSON string, or the empty string for any other value.
fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the description of a parameter. That of a query parameter is part of its schema.
fn parameter_description(parameter: &Value) -> &str {
    parameter["description"].as_str().unwrap_or(text_of(&parameter["schema"]["description"]))
}

/// Returns the name of the type that `schema` refers to, or `None` if it is defined in place.
fn referenced_name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

/// Describes a response envelope whose result has the type `value`.
fn in_envelope(value: &str) -> String {
    format!("{value}, in the [response envelope](#response-envelope)")
}

/// Returns the type of `schema` in words, with links to the named types.
fn type_name(schema: &Value) -> String {
    if let Some(name) = referenced_name(schema) {
        return match name.strip_prefix(ENVELOPE_PREFIX) {
            Some(value) => in_envelope(&format!("[{value}]({})", anchor(value))),
            None => format!("[{name}]({})", anchor(name)),
        };
    }
    if let Some(constant) = schema.get("const") {
        return format!("`{constant}`");
    }

    let alternatives: Vec<String> = match (&schema["anyOf"], &schema["type"]) {
        (Value::Array(schemas), _) => schemas.iter().map(type_name).collect(),
        (_, Value::Array(kinds)) => {
            kinds.iter().map(|kind| plain_type_name(text_of(kind), schema)).collect()
        }
        (_, Value::String(kind)) => vec![plain_type_name(kind, schema)],
        _ => vec!["any JSON value".into()],
    };
    alternatives.join(" or ")
}

/// Returns the name of the JSON type `kind`. For a collection, `schema` gives the type of the
/// items.
fn plain_type_name(kind: &str, schema: &Value) -> String {
    let map_values = entries(&schema["patternProperties"]).next().map(|(_, values)| values);
    let map_values = map_values.unwrap_or(&schema["additionalProperties"]);

    match kind {
        "array" if schema["prefixItems"].is_array() => {
            let parts: Vec<String> = items(&schema["prefixItems"]).iter().map(type_name).collect();
            format!("array ({})", parts.join(", "))
        }
        "array" if schema["items"].is_object() => {
            format!("array of {}", type_name(&schema["items"]))
        }
        "object" if map_values.is_object() => format!("map of {}", type_name(map_values)),
        _ => kind.to_owned(),
    }
}

/// Returns a table row for a field or a parameter.
fn field_row(name: &str, schema: &Value, is_required: bool, description: &str) -> [String; 3] {
    let presence = if is_required { "" } else { ", optional" };
    let mut description = sentence(description);
    let default = &schema["default"];
    if default.is_number() || default.is_boolean() || !text_of(default).is_empty() {
        description += &format!(" Default: `{default}`.");
    }

    [format!("`{name}`"), format!("{}{presence}", type_name(schema)), description.trim().into()]
}

/// Returns a row for each field of the object `schema`. The fields of an unnamed object within it
/// follow with dotted names.
fn field_rows(schema: &Value, prefix: &str) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    for (name, field) in entries(&schema["properties"]) {
        let is_required = items(&schema["required"]).iter().any(|required| required == name);
        let name = format!("{prefix}{name}");
        rows.push(field_row(&name, field, is_required, text_of(&field["description"])));
        rows.extend(field_rows(field, &format!("{name}.")));
    }
    rows
}

fn render_fields(rows: Vec<[String; 3]>) -> String {
    table(["Field", "Type", "Description"], rows)
}

fn render_parameters(parameters: &[&Value]) -> String {
    let rows = parameters.iter().map(|parameter| {
        let [name, kind, description] = field_row(
            text_of(&parameter["name"]),
            &parameter["schema"],
            parameter["required"] == true,
            parameter_description(parameter),
        );

        // A parameter is left out. It is never null.
        let kind = kind.replace(" or null", "");
        [name, text_of(&parameter["in"]).to_owned(), kind, description]
    });
    table(["Parameter", "In", "Type", "Description"], rows)
}

/// Returns the type of a request or response body, or `None` if the document names none.
fn body_type(body: &Value, schemas: &Value) -> Option<String> {
    let (media_type, content) = entries(&body["content"]).next()?;
    let schema = &content["schema"];
    if media_type != "application/json" {
        return Some(format!("`{media_type}`"));
    }

    Some(match referenced_name(schema).filter(|name| name.starts_with(ENVELOPE_PREFIX)) {
        Some(envelope) => in_envelope(&type_name(&schemas[envelope]["properties"]["value"])),
        None => type_name(schema),
    })
}

fn required_role(route: &Route<'_>) -> String {
    route.operation["x-saltern-role"].as_str().unwrap_or("none").to_owned()
}

/// Returns the section for one route. `common` lists the parameters that many routes share. The
/// page describes those once, so this section gives only their names.
fn render_route(route: &Route<'_>, common: &[&Value], schemas: &Value) -> String {
    let operation = route.operation;
    let (shared, own): (Vec<&Value>, Vec<&Value>) =
        items(&operation["parameters"]).iter().partition(|parameter| common.contains(parameter));

    let summary = sentence(text_of(&operation["summary"]));
    let mut text = format!("\n### `{}`\n\n{summary}\n\n", route.title);
    if let Some(description) = operation["description"].as_str() {
        text += &format!("{}\n\n", paragraphs(description));
    }

    text += &format!("- Required role: {}\n", required_role(route));
    if let Some(body) = body_type(&operation["requestBody"], schemas) {
        text += &format!("- Request body: {body}\n");
    }
    if let Some(body) = body_type(&operation["responses"]["200"], schemas) {
        text += &format!("- Response: {body}\n");
    }
    if let Some(schema) = operation["responses"]["200"].get("x-saltern-events") {
        let event = serde_json::json!({"content": {"application/json": {"schema": schema}}});
        text.extend(body_type(&event, schemas).map(|body| format!("- Each event: {body}\n")));
    }
    if !shared.is_empty() {
        let names = shared.iter().map(|parameter| text_of(&parameter["name"]));
        text += &format!("- [Common parameters](#common-parameters): {}\n", code_list(names));
    }

    if !own.is_empty() {
        text += &render_parameters(&own);
    }
    text
}

/// Returns the parameters that many routes have in common.
fn common_parameters<'a>(routes: &[Route<'a>]) -> Vec<&'a Value> {
    let all: Vec<&Value> =
        routes.iter().flat_map(|route| items(&route.operation["parameters"])).collect();

    let mut common = Vec::new();
    for &parameter in &all {
        let uses = all.iter().filter(|other| **other == parameter).count();
        if uses >= COMMON_PARAMETER_ROUTES_MIN && !common.contains(&parameter) {
            common.push(parameter);
        }
    }
    common
}

fn render_envelope(schemas: &Value) -> String {
    let envelope = entries(schemas).find(|(name, _)| name.starts_with(ENVELOPE_PREFIX));
    let mut envelope = envelope.expect("a route has a JSON response").1.clone();
    envelope["properties"]["value"] =
        serde_json::json!({ "description": "The result. Each route gives its type." });

    let mut text = String::from("\n## Response envelope\n\n");
    text += "Most routes wrap their result in an object with these fields.\n";
    text + &render_fields(field_rows(&envelope, ""))
}

fn render_errors(schemas: &Value) -> String {
    let rows = items(&schemas["ApiErrorCode"]["oneOf"]).iter().map(|variant| {
        let code: ApiErrorCode = serde_json::from_value(variant["const"].clone()).expect("a code");
        [
            format!("`{}`", text_of(&variant["const"])),
            code.status().to_string(),
            sentence(text_of(&variant["description"])),
            inline(code.remedy()),
        ]
    });

    let mut text = String::from("\n## Errors\n\n");
    text += "The body of an unsuccessful response is an [ApiErrorBody](#apierrorbody). Programs \
             should act on\n`error.code`, because the wording of `error.message` can change.\n";
    text + &table(["Code", "HTTP status", "Meaning", "Remedy"], rows)
}

/// Returns the section for one named type: an object, an enum or a plain value.
fn render_type(name: &str, schema: &Value) -> String {
    let mut text = format!("\n### {name}\n\n{}\n", paragraphs(text_of(&schema["description"])));
    let variants = items(&schema["oneOf"]);

    if schema["properties"].is_object() {
        text += &render_fields(field_rows(schema, ""));
    } else if variants.is_empty() {
        let pattern =
            schema["pattern"].as_str().map(|pattern| format!(" that matches `{pattern}`"));
        text += &format!("\nType: {}{}.\n", type_name(schema), pattern.unwrap_or_default());
    }

    let (constants, objects): (Vec<&Value>, Vec<&Value>) =
        variants.iter().partition(|variant| !variant["properties"].is_object());
    if !constants.is_empty() {
        let rows = constants
            .iter()
            .map(|variant| [type_name(variant), sentence(text_of(&variant["description"]))]);
        text += &table(["Value", "Meaning"], rows);
    }
    for (index, variant) in objects.iter().enumerate() {
        let description = sentence(text_of(&variant["description"]));
        text += &format!("\n**Variant {}.** {description}\n", index + 1);
        text += &render_fields(field_rows(variant, ""));
    }
    text
}

/// Returns the parts of the type `schema` that have no description. `name` names the type.
fn undescribed(name: &str, schema: &Value) -> Vec<String> {
    let mut missing = Vec::new();
    if !is_description(text_of(&schema["description"])) {
        missing.push(name.to_owned());
    }

    for (field_name, field) in entries(&schema["properties"]) {
        missing.extend(undescribed(&format!("{name}.{field_name}"), field));
    }

    // The field that selects a variant cannot have a doc comment. It is a constant, or the only
    // field. The variant's description covers it.
    for variant in items(&schema["oneOf"]) {
        let mut variant = variant.clone();
        if let Some(fields) = variant["properties"].as_object_mut() {
            let is_only_field = fields.len() == 1;
            fields.retain(|_, field| !is_only_field && field.get("const").is_none());
        }
        missing.extend(undescribed(&format!("a variant of {name}"), &variant));
    }
    missing
}

/// Returns whether `text` is a description that works without the source code. A link to a Rust
/// item does not.
fn is_description(text: &str) -> bool {
    !text.is_empty() && !text.contains("[`") && !text.contains("](")
}

#[test]
fn the_api_reference_is_up_to_date() {
    let document = openapi_document();
    let schemas = &document["components"]["schemas"];
    let routes = routes(&document);
    let common = common_parameters(&routes);

    let mut text = begin_page("HTTP API", INTRODUCTION.trim_start());
    text +=
        &format!("\n## Conventions\n\n{}\n", paragraphs(text_of(&document["info"]["description"])));
    text += &format!("\n## Common parameters\n{}", render_parameters(&common));
    text += &render_envelope(schemas);
    text += &render_errors(schemas);

    let overview = routes.iter().map(|route| {
        let link = format!("[`{}`]({})", route.title, anchor(&route.title));
        [link, required_role(route), sentence(text_of(&route.operation["summary"]))]
    });
    text += "\n## Routes\n\nThe role is the lowest one that is allowed to call the route. See \
             [Permissions](permissions.md).\n";
    text += &table(["Route", "Role", "Description"], overview);
    for route in &routes {
        text += &render_route(route, &common, schemas);
    }

    let mut types = Vec::from_iter(entries(schemas));
    types.retain(|(name, _)| !name.starts_with(ENVELOPE_PREFIX));
    types.sort_by_key(|(name, _)| name.to_lowercase());
    text += "\n## Types\n\nA map is a JSON object whose keys are data, such as minion ids.\n";
    for (name, schema) in types {
        text += &render_type(name, schema);
    }

    page::assert_up_to_date("reference/api.md", &text);
}

#[test]
fn every_route_parameter_type_and_field_has_a_description() {
    let document = openapi_document();

    let mut missing = Vec::new();
    for route in routes(&document) {
        if !is_description(text_of(&route.operation["summary"])) {
            missing.push(route.title.clone());
        }
        for parameter in items(&route.operation["parameters"]) {
            if !is_description(parameter_description(parameter)) {
                missing.push(format!("{} of {}", parameter["name"], route.title));
            }
        }
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        missing.extend(undescribed(name, schema));
    }

    assert!(missing.is_empty(), "describe these, without links to Rust items: {missing:#?}");
}

#[test]
fn the_exit_code_of_every_api_error_is_documented() {
    let document = openapi_document();
    for variant in items(&document["components"]["schemas"]["ApiErrorCode"]["oneOf"]) {
        let error: ApiErrorCode = serde_json::from_value(variant["const"].clone()).expect("a code");

        let mut documented = saltern_cli::cli::EXIT_CODES.iter();

        assert!(documented.any(|(code, _)| *code == error.exit_code()), "{error:?}");
    }
}
