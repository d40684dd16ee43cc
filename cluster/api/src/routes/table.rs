//! The table of all API routes. Both the router and the OpenAPI document are generated from it.

use super::openapi::Route;
use super::{
    audit, changes, cluster, config, drill, drill_reports, enrolment, event, files, forecast,
    history, job, job_control, key, member, mine, minion, moves, pillar, snapshot, token,
};
use axum::Json;
use saltern_wire::Value;
use saltern_wire::access::Role::{Operator, Viewer};
use saltern_wire::trace::TRACE_HEADER;
use std::sync::LazyLock;

/// Returns every route of the API.
///
/// A route requires the admin role unless its entry sets another role. Whether an operator may
/// start a particular job is decided separately by the state machine.
pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/openapi.json", openapi, "This document").unauthenticated(),
        Route::get("/v1/whoami", token::whoami, "The caller and its rights").role(Viewer),
        Route::get("/v1/audit", audit::list, "Who did what").role(Viewer),
        Route::get("/v1/keys", key::list, "Every key").role(Viewer),
        Route::post("/v1/keys/accept", key::accept, "Accept keys"),
        Route::post("/v1/keys/reject", key::reject, "Reject keys"),
        Route::post("/v1/keys/delete", key::delete, "Delete keys"),
        Route::get(
            "/v1/enrolments",
            enrolment::list,
            "Enrolment tokens and values of autosign_grains",
        ),
        Route::post(
            "/v1/enrolments",
            enrolment::allow,
            "Let secrets accept the keys of new minions",
        ),
        Route::delete(
            "/v1/enrolments/{id}",
            enrolment::revoke,
            "End an enrolment token or a grain's value",
        ),
        Route::get("/v1/jobs", job::list, "Jobs, newest first").role(Viewer),
        Route::post("/v1/jobs", job::submit, "Start a job")
            .role(Operator)
            .header(TRACE_HEADER, "W3C trace context"),
        Route::get("/v1/jobs/{jid}", job::show, "One job, whole").role(Viewer),
        Route::get("/v1/jobs/{jid}/events", job::events, "A job's answers as they come")
            .role(Viewer)
            .streams("text/event-stream"),
        Route::get(
            "/v1/jobs/{jid}/history",
            history::show,
            "One minion's part of a job, step by step",
        )
        .role(Viewer),
        Route::post("/v1/jobs/{jid}/pause", job_control::pause, "Pause a batched job")
            .role(Operator),
        Route::post("/v1/jobs/{jid}/resume", job_control::resume, "Resume a batched job")
            .role(Operator),
        Route::post("/v1/jobs/{jid}/kill", job_control::kill, "End a job").role(Operator),
        Route::get(
            "/v1/jobs/{jid}/changes",
            changes::show,
            "A plan or a state run, by distinct change",
        )
        .role(Viewer),
        Route::get(
            "/v1/drift",
            changes::drift,
            "What has drifted on each minion, by its newest plan",
        )
        .role(Viewer),
        Route::get("/v1/mine", mine::list, "What minions publish for each other").role(Viewer),
        Route::get("/v1/minions", minion::list, "Accepted minions, and where they are")
            .role(Viewer),
        Route::get("/v1/minions/{id}", minion::show, "One minion with its grains").role(Viewer),
        Route::post("/v1/minions/{id}/labels", pillar::label, "Set and remove labels of a minion"),
        Route::get(
            "/v1/minions/{id}/pillar",
            pillar::show,
            "A minion's pillar, with secrets masked",
        ),
        Route::get("/v1/pillar", pillar::report, "What is wrong with pillar and secrets"),
        Route::get("/v1/secrets", pillar::secrets, "Secrets, without their values"),
        Route::post("/v1/secrets", pillar::set_secret, "Set a secret, or who is given it"),
        Route::post("/v1/secrets/delete", pillar::delete_secret, "Forget a secret"),
        Route::get(
            "/v1/files/environments",
            files::environments,
            "Environments of files and pillar",
        )
        .role(Viewer),
        Route::get("/v1/files/log", files::log, "The usable revisions of an environment")
            .role(Viewer),
        Route::get("/v1/files/list", files::list, "The files of a revision").role(Viewer),
        Route::get("/v1/files/content", files::content, "One file")
            .role(Viewer)
            .streams("application/octet-stream"),
        Route::get("/v1/files/diff", files::diff, "What changed between two revisions")
            .role(Viewer),
        Route::post(
            "/v1/files/offer",
            files::offer,
            "Which objects the push of a directory has to bring",
        )
        .role(Operator),
        Route::post("/v1/files/push", files::push, "Push a directory")
            .role(Operator)
            .streams("application/json"),
        Route::post("/v1/files/remove", files::remove, "Remove an environment, or sources of it")
            .role(Operator),
        Route::post(
            "/v1/files/update",
            files::update,
            "Read directories and remotes now, and list what went wrong",
        )
        .role(Operator)
        .streams("application/json"),
        Route::post("/v1/moves", moves::move_minions, "Have minions work through another master"),
        Route::get("/v1/cluster/status", cluster::status, "The cluster as this master sees it")
            .role(Viewer),
        Route::get(
            "/v1/cluster/forecast",
            forecast::predict,
            "What the loss of some masters would mean",
        )
        .role(Viewer),
        Route::get(
            "/v1/cluster/secrets",
            member::secrets,
            "Which state secret is in force, and who holds it",
        )
        .role(Viewer),
        Route::post(
            "/v1/cluster/join-token",
            cluster::join_token,
            "Make a join token for new masters",
        ),
        Route::post(
            "/v1/cluster/join",
            cluster::join,
            "Become a master: the join token in the body proves the right to",
        )
        .unauthenticated(),
        Route::post("/v1/cluster/members", member::change, "Change what a master is"),
        Route::post("/v1/cluster/transfer-leader", member::transfer, "Have another master lead"),
        Route::post(
            "/v1/cluster/rotate-secrets",
            member::rotate,
            "Put a new state secret in the place of the one in force",
        ),
        Route::post("/v1/master/stop", member::stop, "Have this master end in order"),
        Route::get("/v1/config", config::list, "Every replicated setting").role(Viewer),
        Route::put("/v1/config/{name}", config::set, "Change a setting on every master"),
        Route::get("/v1/drill", drill::show, "What this master says of drills").role(Viewer),
        Route::post("/v1/drill", drill::perform_step, "Take part in a drill"),
        Route::get("/v1/drills", drill_reports::list, "Reports of drills that this master holds")
            .role(Viewer),
        Route::get("/v1/drills/{name}", drill_reports::show, "One report of a drill").role(Viewer),
        Route::post("/v1/drills/{name}", drill_reports::store, "Leave the report of a drill here"),
        Route::get("/v1/tokens", token::list, "Tokens, without their secrets"),
        Route::post("/v1/tokens", token::create, "Make a token"),
        Route::delete("/v1/tokens/{id}", token::revoke, "End a token at once, by its id or name"),
        Route::get(
            "/v1/events",
            event::events,
            "Everything that happens, in one order at every master",
        )
        .role(Viewer)
        .streams("text/event-stream")
        .header("last-event-id", "The id of the last event that the client has"),
        Route::get("/v1/snapshot", snapshot::save, "An archive of everything the cluster knows")
            .streams("application/octet-stream"),
    ]
}

/// Handles `GET /v1/openapi.json`: returns the OpenAPI document, which is generated on first use.
async fn openapi() -> Json<&'static Value> {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| super::openapi::document(&routes()));
    Json(&DOCUMENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeSet;

    #[tokio::test]
    async fn openapi_operations_match_their_handler_signatures() {
        let Json(document) = openapi().await;
        let parameter_names = |operation: &Value| {
            Value::from_iter(
                operation["parameters"]
                    .as_array()
                    .expect("a list")
                    .iter()
                    .map(|parameter| parameter["name"].clone()),
            )
        };

        let history = &document["paths"]["/v1/jobs/{jid}/history"]["get"];
        assert_eq!(
            parameter_names(history),
            json!(["jid", "saltern-deadline-ms", "minion", "revision", "consistent"])
        );
        assert_eq!(
            (&history["operationId"], &history["x-saltern-role"]),
            (&json!("get_jobs_jid_history"), &json!("viewer"))
        );

        let body =
            &document["paths"]["/v1/jobs"]["post"]["requestBody"]["content"]["application/json"];
        assert_eq!(body["schema"]["$ref"], "#/components/schemas/Submit");
    }

    #[tokio::test]
    async fn every_schema_reference_resolves() {
        let Json(document) = openapi().await;
        for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
            let pointer = rest.split('"').next().expect("it ends");
            assert!(document.pointer(pointer).is_some(), "{pointer} leads nowhere");
        }
    }

    #[test]
    fn only_the_openapi_and_join_routes_need_no_token() {
        let open: BTreeSet<_> =
            routes().iter().filter(|route| route.role.is_none()).map(|route| route.path).collect();
        assert_eq!(open, ["/v1/cluster/join", "/v1/openapi.json"].into());
    }
}
