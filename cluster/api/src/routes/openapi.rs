//! The API described for programs: `openapi.json`, kept by hand beside the routes, and held against them by a test.
//!
//! Whoever adds a path adds its description; the words for people stand in [`saltern_wire::api`].

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};

/// The document, OpenAPI 3.1.
pub const DOCUMENT: &str = include_str!("openapi.json");

/// `GET /v1/openapi.json`. Open to everybody: it says nothing of any cluster.
pub async fn document() -> Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], DOCUMENT).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::access::{ApiToken, Grant, Role, TokenRecord};
    use saltern_wire::api::{
        Answer, AuditPage, BroughtToken, Coverage, Failure, FailureBody, FailureCode, KeyView, MinionList, MinionView,
        NewToken, Presence, Submit, Submitted, TokenRequest, WhoAmI,
    };
    use saltern_wire::audit::{AuditEntry, AuditHead, DONE, Link};
    use saltern_wire::crypto::PublicKey;
    use saltern_wire::event::Event;
    use saltern_wire::key::KeyState;
    use saltern_wire::target::Target;
    use saltern_wire::{LogicalTime, Map, MasterId, Ordinal, Revision, Value};
    use serde_json::json;
    use std::collections::BTreeSet;

    fn document() -> Value {
        serde_json::from_str(DOCUMENT).expect("JSON")
    }

    /// Every path and method that the router of this API takes, as its source says it.
    fn routes() -> BTreeSet<(String, String)> {
        let source = include_str!("mod.rs");
        let mut found = BTreeSet::new();
        for piece in source.split(".route(\"").skip(1) {
            let (path, rest) = piece.split_once('"').expect("a path ends");
            // What follows up to the end of this call: `, get(…).post(…))`.
            let end = rest.find(";").into_iter().chain(rest.find(".route(")).chain(rest.find(".route_layer(")).min();
            let call = &rest[..end.unwrap_or(rest.len())];
            for method in ["get", "post", "put", "delete"] {
                if call.contains(&format!(" {method}(")) || call.contains(&format!(".{method}(")) {
                    found.insert((path.to_owned(), method.to_owned()));
                }
            }
        }
        found.into_iter().filter(|(path, _)| path.starts_with("/v1/")).collect()
    }

    #[test]
    fn every_route_is_described_and_every_description_has_a_route() {
        let document = document();
        let mut described = BTreeSet::new();
        for (path, item) in document["paths"].as_object().expect("paths") {
            for method in item.as_object().expect("operations").keys() {
                described.insert((path.clone(), method.clone()));
            }
        }
        let routes = routes();
        assert!(routes.len() > 30, "the source is read in another way than it is written: {routes:?}");
        let lacking: Vec<_> = routes.difference(&described).collect();
        assert!(lacking.is_empty(), "describe {lacking:?} in cluster/api/src/routes/openapi.json");
        let invented: Vec<_> = described.difference(&routes).collect();
        assert!(
            invented.is_empty(),
            "{invented:?} are no routes: take them out of cluster/api/src/routes/openapi.json"
        );
    }

    #[test]
    fn every_reference_leads_somewhere_and_every_operation_has_a_name_and_a_role() {
        let document = document();
        let mut left = vec![&document];
        while let Some(value) = left.pop() {
            if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
                let pointer = reference.strip_prefix('#').expect("a local reference");
                assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
            }
            match value {
                Value::Array(items) => left.extend(items),
                Value::Object(fields) => left.extend(fields.values()),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }
        let mut names = BTreeSet::new();
        for (path, item) in document["paths"].as_object().expect("paths") {
            for (method, operation) in item.as_object().expect("operations") {
                let name = operation["operationId"].as_str().expect("a name");
                assert!(names.insert(name), "{name} twice");
                let open = operation["security"] == json!([]);
                let role = operation["x-saltern-role"].as_str().map(str::parse::<Role>);
                assert!(open != matches!(role, Some(Ok(_))), "{method} {path} is open, or needs a role");
            }
        }
    }

    /// Whether `value` is what `schema` says; as much of JSON Schema as the document uses.
    fn check(document: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
        if let Some(reference) = schema.get("$ref").and_then(Value::as_str) {
            let schema = document.pointer(&reference[1..]).ok_or_else(|| format!("{reference} leads nowhere"))?;
            return check(document, schema, value, at);
        }
        if let Some(any) = schema.get("anyOf").or(schema.get("oneOf")).and_then(Value::as_array) {
            let fits = any.iter().any(|schema| check(document, schema, value, at).is_ok());
            return if fits { Ok(()) } else { Err(format!("{at}: {value} fits none of {any:?}")) };
        }
        let kinds: Vec<&str> = match &schema["type"] {
            Value::String(kind) => vec![kind],
            Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
            _ => Vec::new(),
        };
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        if !kinds.is_empty() && !kinds.contains(&kind) {
            return Err(format!("{at}: {value} is {kind}, not {kinds:?}"));
        }
        if schema.get("enum").and_then(Value::as_array).is_some_and(|words| !words.contains(value)) {
            return Err(format!("{at}: {value} is not one of {}", schema["enum"]));
        }
        if let Some(fields) = value.as_object() {
            let none = Map::new();
            let properties = schema["properties"].as_object().unwrap_or(&none);
            for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                fields.get(name).ok_or_else(|| format!("{at}: {name} is missing in {value}"))?;
            }
            for (name, field) in fields {
                match (properties.get(name), &schema["additionalProperties"]) {
                    (Some(schema), _) => check(document, schema, field, &format!("{at}.{name}"))?,
                    (None, Value::Object(_)) => check(document, &schema["additionalProperties"], field, at)?,
                    // What is answered is described whole, or as anything at all.
                    (None, _) if properties.is_empty() => {}
                    (None, _) => return Err(format!("{at}: {name} is not described")),
                }
            }
        }
        for item in value.as_array().into_iter().flatten() {
            check(document, schema.get("items").unwrap_or(&Value::Null), item, &format!("{at}[]"))?;
        }
        Ok(())
    }

    fn fits(schema: &str, value: impl serde::Serialize) {
        let (document, value) = (document(), serde_json::to_value(value).expect("JSON"));
        let schema = json!({ "$ref": format!("#/components/schemas/{schema}") });
        check(&document, &schema, &value, "value").unwrap_or_else(|error| panic!("{error}"));
    }

    #[test]
    fn what_is_sent_is_what_the_document_says() {
        let time = LogicalTime::from_unix_micros(1_795_392_390_290_718);
        let token = ApiToken::from_random([7; 40]);
        let grant = Grant {
            role: Role::Operator,
            functions: vec!["test.*".into()],
            targets: vec!["web-*".into()],
            calls: Vec::new(),
        };
        let record = TokenRecord {
            id: token.id,
            name: "ci".into(),
            grant: grant.clone(),
            created: time,
            created_by: "root".into(),
            expires: time,
        };
        fits("TokenRecord", &record);
        fits("NewToken", NewToken { record, token: Some(token.text()) });
        fits("WhoAmI", WhoAmI { name: "ci".into(), grant, token: Some(token.id), expires: Some(time) });
        let brought = Some(BroughtToken { id: token.id, public_key: token.public_key() });
        let request = TokenRequest {
            name: "ci".into(),
            role: Role::Viewer,
            functions: Vec::new(),
            targets: Vec::new(),
            ttl_ms: 5000,
            brought,
            calls: Vec::new(),
        };
        fits("TokenRequest", request);
        let entry = AuditEntry {
            number: 1,
            revision: Revision(5),
            time,
            actor: "ci".into(),
            role: Role::Operator,
            token: Some(token.id),
            action: "job.start".into(),
            target: "test.ping".into(),
            outcome: DONE.into(),
            via: MasterId(1),
            previous: Link::default(),
        };
        fits(
            "AuditPage",
            AuditPage {
                head: AuditHead { first: 1, last: 1, hash: entry.hash() },
                entries: vec![entry],
                next: Some(1),
            },
        );
        let key = KeyView {
            minion: "web-1".parse().expect("an id"),
            state: KeyState::Pending,
            fingerprint: PublicKey([3; 32]).fingerprint(),
            ordinal: Some(Ordinal(1)),
            submitted: time,
            source: Some("192.0.2.7".into()),
            decided: Some(time),
            decided_by: Some("root".into()),
        };
        fits("KeyView", key);
        let submit = Submit {
            target: Target::glob("*"),
            function: "test.ping".into(),
            arguments: vec![json!(1)],
            keywords: Map::new(),
            ttl_ms: None,
            batch: None,
            subset: Some(3),
            words: Vec::new(),
        };
        fits("Submit", submit);
        let (jid, targeted) = ("20261123000630290128".parse().expect("a jid"), vec!["web-1".parse().expect("an id")]);
        fits("Submitted", Submitted { jid, targeted, unmatched: Vec::new() });
        let minion = MinionView {
            id: "web-1".parse().expect("an id"),
            ordinal: Ordinal(1),
            presence: Presence::Connected,
            master: Some("m1".into()),
            since: Some(time),
            version: Some("1".into()),
            round_trip_us: Some(5),
            last_job: Some(jid),
            grains: None,
            coverage: None,
            cloned: None,
            trouble: None,
        };
        let coverage = Some(Coverage { masters_heard: 1, masters_all: 2 });
        fits("MinionView", MinionView { coverage, ..minion.clone() });
        fits("MinionList", MinionList { minions: vec![minion], masters_heard: 1, masters_all: 1 });
        let event =
            Event { tag: "salt/key".into(), revision: Revision(5), position: 0, time, data: json!({ "id": "web-1" }) };
        fits("Event", event);
    }

    #[test]
    fn every_failure_has_a_code_a_sentence_and_a_remedy() {
        use FailureCode::{Busy, Conflict, Denied, Forbidden, Internal, Invalid, NoMatch, NoQuorum, NotFound, Unknown};
        let all = [Invalid, NotFound, NoMatch, NoQuorum, Unknown, Busy, Denied, Forbidden, Conflict, Internal];
        let described =
            document()["components"]["schemas"]["Failure"]["properties"]["error"]["properties"]["code"]["enum"].clone();
        assert_eq!(described.as_array().map(Vec::len), Some(all.len()), "every code is described");
        let mut remedies = BTreeSet::new();
        for code in all {
            let failure = Failure::new(code, "what it was");
            assert!(remedies.insert(failure.remedy.clone()) && failure.remedy.len() > 20, "{code:?}");
            assert!((400..600).contains(&code.status()));
            fits("Failure", FailureBody { error: failure });
        }
    }

    #[test]
    fn what_the_document_does_not_say_is_noticed() {
        let document = document();
        let schema = json!({ "$ref": "#/components/schemas/Submitted" });
        for wrong in [json!({}), json!({ "jid": 5, "targeted": [] }), json!({ "jid": "1", "targeted": [], "more": 1 })]
        {
            assert!(check(&document, &schema, &wrong, "value").is_err(), "{wrong}");
        }
        let answer = Answer {
            revision: Revision(1),
            as_of: LogicalTime::ZERO,
            stale_ms: None,
            master: "m1".into(),
            value: json!({ "name": "ci", "role": "boss" }),
        };
        let path = "/paths/~1v1~1whoami/get/responses/200/content/application~1json/schema";
        let schema = document.pointer(path).expect("described");
        let told = serde_json::to_value(answer).expect("JSON");
        assert!(check(&document, schema, &told, "answer").is_err_and(|error| error.contains("boss")));
    }
}
