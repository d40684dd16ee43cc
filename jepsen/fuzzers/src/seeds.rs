//! The valid messages from which the fuzzers start. A *scene* is a short case, such as a job with
//! its returns.
//!
//! The *written* scenes are in `seeds/`, and are separated by blank lines. A master accepts all of
//! their steps. The *derived* scenes come from the type of a session's messages and from the API's
//! route table, so that a new message or route is fuzzed without a change here.
//!
//! Give a free-form value in a seed the field `a`. The fuzzers try their dictionary there first.

use crate::case::{Action, Case, Step};
use crate::encode;
use crate::http::{Operation, document, operations};
use anyhow::Context;
use saltern_wire::session::ToMaster;
use serde_json::{Value, json};

/// The depth at which an example of a schema ends, because schemas can be recursive.
const EXAMPLE_DEPTH_MAX: usize = 8;

/// A way in which messages reach a master. Each has one fuzzer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    /// The sessions of native minions and of strangers.
    Native,
    /// The gateway's ports for stock minions.
    Stock,
    /// The API, the webhooks and salt-api.
    Api,
}

impl Entrance {
    /// All entrances.
    pub const ALL: [Self; 3] = [Self::Native, Self::Stock, Self::Api];
}

/// Returns the scenes in the file of `entrance`. Fails if the file is missing or malformed.
pub fn written_scenes(entrance: Entrance) -> anyhow::Result<Vec<Case>> {
    let text = read(match entrance {
        Entrance::Native => "native.txt",
        Entrance::Stock => "stock.txt",
        Entrance::Api => "api.txt",
    })?;

    let mut scenes = text.split("\n\n").map(str::parse).collect::<anyhow::Result<Vec<Case>>>()?;
    scenes.retain(|scene| !scene.steps.is_empty());
    Ok(scenes)
}

/// Returns the steps that prepare the cluster on which every case starts.
pub(crate) fn preparation() -> anyhow::Result<Case> {
    read("cluster.txt")?.parse()
}

/// Returns steps with every variant and field of the messages of `entrance`. Salt's protocol has no
/// such description.
pub(crate) fn derived_steps(entrance: Entrance) -> anyhow::Result<Vec<Step>> {
    match entrance {
        Entrance::Native => session_steps(),
        Entrance::Stock => Ok(Vec::new()),
        Entrance::Api => Ok(operations().flat_map(|operation| request_steps(&operation)).collect()),
    }
}

fn read(name: &str) -> anyhow::Result<String> {
    let path = format!("{}/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
}

fn session_steps() -> anyhow::Result<Vec<Step>> {
    let samples = saltern_formats::encoded_samples::<ToMaster>(saltern_wire::encode);

    let mut steps = Vec::new();
    for sample in samples.map_err(anyhow::Error::msg)? {
        // The first two bytes are the version and the kind.
        let message = encode::decode(&sample[2..])?;
        if message.is_object() {
            steps.push(Step { action: Action::Session { minion: "web-1".into() }, message });
        }
    }
    Ok(steps)
}

/// Returns one request for `operation`, and one more for each of its optional query parameters.
fn request_steps(operation: &Operation) -> Vec<Step> {
    let mut request = operation.minimal_request();
    if let Some(schema) = operation.fields.pointer("/requestBody/content/application~1json/schema")
    {
        request["body"] = example(schema, 0);
    }

    let mut requests = vec![request.clone()];
    for (name, parameter) in operation.parameters("query") {
        let mut request = request.clone();
        request["query"][name] = example(&parameter["schema"], 0);
        requests.push(request);
    }

    let action = Action::Api { method: operation.method.clone(), route: operation.route.into() };
    requests.into_iter().map(|message| Step { action: action.clone(), message }).collect()
}

/// Returns a value that has all fields of the JSON `schema`.
fn example(schema: &Value, depth: usize) -> Value {
    if depth > EXAMPLE_DEPTH_MAX {
        return Value::Null;
    }
    let inner = |schema: &Value| example(schema, depth + 1);

    let referred = schema["$ref"].as_str().and_then(|name| document().pointer(&name[1..]));
    let alternative = ["oneOf", "anyOf", "allOf"].iter().find_map(|key| schema[*key].get(0));
    if let Some(schema) = referred.or(alternative) {
        return inner(schema);
    }
    if let Some(value) = schema.get("const").or(schema["enum"].get(0)) {
        return value.clone();
    }

    match (schema["type"].get(0).unwrap_or(&schema["type"]).as_str(), schema.get("properties")) {
        (_, Some(Value::Object(fields))) => {
            fields.iter().map(|(name, schema)| (name.clone(), inner(schema))).collect()
        }
        (Some("array"), _) => json!([inner(&schema["items"])]),
        (Some("string"), _) => json!("web-1"),
        (Some("integer" | "number"), _) => json!(1),
        (Some("boolean"), _) => json!(false),
        _ => json!({"a": inner(&schema["additionalProperties"])}),
    }
}
