//! The table of all API routes. Both the router and the OpenAPI document are generated from it.

use super::openapi::Route;
use super::{
    access, adoption, audit, automation, binaries, changes, clock, cluster, config, drill,
    drill_reports, enrolment, event, event_history, files, forecast, freeze, gateway, history,
    host, inventory, job, job_control, key, login, machine, member, mine, minion, moves, oidc,
    orchestration, output, pillar, preview, rollout, saved_command, scrape, snapshot, token,
    webhook,
};
use crate::http::json::Json;
use saltern_model::access::Role::{Operator, Viewer};
use saltern_wire::Value;
use saltern_wire::trace::TRACE_HEADER;
use std::sync::LazyLock;

/// Returns every route of the API.
///
/// A route requires the admin role unless its entry sets another role. Whether an operator may
/// start a particular job is decided separately by the state machine.
pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/v1/openapi.json", openapi, "Get this OpenAPI document").unauthenticated(),
        Route::get("/v1/whoami", token::whoami, "Get the caller's identity and permissions")
            .role(Viewer),
        Route::get("/v1/login", login::show_methods, "List the ways of signing in")
            .unauthenticated(),
        Route::post("/v1/login", login::create, "Sign in with a user name and a password")
            .unauthenticated(),
        Route::post("/v1/login/device", oidc::begin_device_flow, "Begin a single sign-on")
            .unauthenticated(),
        Route::post("/v1/login/device/poll", oidc::poll_device_flow, "Finish a single sign-on")
            .unauthenticated(),
        Route::post("/v1/logout", login::delete, "End the caller's login").role(Viewer),
        Route::get("/v1/access", access::export, "Get the access rules"),
        Route::post("/v1/access", access::push, "Replace the access rules"),
        Route::get("/v1/audit", audit::list, "List audit log entries").role(Viewer),
        Route::get("/v1/keys", key::list, "List minion keys").role(Viewer),
        Route::post("/v1/keys/accept", key::accept, "Accept minion keys"),
        Route::post("/v1/keys/reject", key::reject, "Reject minion keys"),
        Route::post("/v1/keys/delete", key::delete, "Delete minion keys"),
        Route::get(
            "/v1/enrolments",
            enrolment::list,
            "List enrolment tokens and autosign_grains values",
        ),
        Route::post(
            "/v1/enrolments",
            enrolment::allow,
            "Add enrolment tokens or grain values that accept new minions automatically",
        ),
        Route::delete(
            "/v1/enrolments/{id}",
            enrolment::revoke,
            "Revoke an enrolment token or a grain value",
        ),
        Route::get(
            "/v1/gateway",
            gateway::status,
            "Get the status of the gateway for stock minions",
        )
        .role(Viewer),
        Route::post("/v1/gateway/init", gateway::init, "Generate the gateway's RSA key"),
        Route::post("/v1/gateway/rotate", gateway::rotate, "Renew the gateway's symmetric keys"),
        Route::post("/v1/gateway/key", gateway::import_key, "Import a Salt master's RSA key"),
        Route::post(
            "/v1/gateway/minion-keys",
            gateway::import_minion_keys,
            "Import the keys of a Salt master's minions",
        ),
        Route::get("/v1/jobs", job::list, "List jobs, newest first").role(Viewer),
        Route::post("/v1/jobs", job::submit, "Start a job")
            .role(Operator)
            .header(TRACE_HEADER, "A W3C trace context to associate with the job."),
        Route::get("/v1/jobs/{jid}", job::show, "Get a job with its returns").role(Viewer),
        Route::get("/v1/jobs/{jid}/events", job::events, "Stream a job's returns as they arrive")
            .role(Viewer)
            .streams("text/event-stream"),
        Route::get("/v1/jobs/{jid}/output", output::stream, "Stream a job's output while it runs")
            .role(Viewer)
            .streams("text/event-stream"),
        Route::get(
            "/v1/jobs/{jid}/history",
            history::show,
            "Get the history of a job on one minion",
        )
        .role(Viewer),
        Route::post("/v1/jobs/{jid}/pause", job_control::pause, "Pause a batch job").role(Operator),
        Route::post("/v1/jobs/{jid}/resume", job_control::resume, "Resume a batch job")
            .role(Operator),
        Route::post("/v1/jobs/{jid}/kill", job_control::kill, "Kill a job").role(Operator),
        Route::get(
            "/v1/jobs/{jid}/changes",
            changes::show,
            "Get the changes of a plan or state run, grouped across minions",
        )
        .role(Viewer),
        Route::get(
            "/v1/drift",
            changes::drift,
            "List each minion's drift according to its latest plan",
        )
        .role(Viewer),
        Route::get(
            "/v1/mine",
            mine::list,
            "List the values that minions have published to the mine",
        )
        .role(Viewer),
        Route::get(
            "/v1/minions",
            minion::list,
            "List accepted minions and their connection status",
        )
        .role(Viewer),
        Route::get("/v1/minions/{id}", minion::show, "Get a minion with its grains").role(Viewer),
        Route::get("/v1/hosts", host::list, "List hosts with their conditions, and count them")
            .role(Viewer),
        Route::get("/v1/hosts/{id}", host::show, "Get the health of a host").role(Viewer),
        Route::get(
            "/v1/hosts/{id}/state-runs",
            host::state_runs,
            "List a host's recent state runs",
        )
        .role(Viewer),
        Route::get(
            "/v1/hosts/{id}/grain-changes",
            host::grain_changes,
            "List the recent changes to a host's grains",
        )
        .role(Viewer),
        Route::get("/v1/inventory.csv", inventory::as_csv, "Download the list of hosts as CSV")
            .role(Viewer)
            .streams("text/csv"),
        Route::get("/v1/inventory.json", inventory::as_json, "Download the list of hosts as JSON")
            .role(Viewer)
            .streams("application/json"),
        Route::get("/v1/discovery", scrape::discovery, "List the hosts for Prometheus to scrape")
            .role(Viewer),
        Route::get(
            "/v1/minions/{id}/statistics",
            super::statistics::host,
            "Get the graphs, main figures and disk forecast of a host",
        )
        .role(Viewer),
        Route::get(
            "/v1/statistics",
            super::statistics::group,
            "Get graphs of the average and the maximum across a group of hosts",
        )
        .role(Viewer),
        Route::get(
            "/v1/statistics/top",
            super::statistics::top,
            "List the hosts with the highest usage, or those that are running out of disk",
        )
        .role(Viewer),
        Route::post("/v1/runners", super::runner::call, "Call a runner or wheel function")
            .role(Viewer),
        Route::get("/v1/orchestrations", orchestration::list, "List orchestrations, newest first")
            .role(Viewer),
        Route::get(
            "/v1/orchestrations/{jid}",
            orchestration::show,
            "Get an orchestration with its steps",
        )
        .role(Viewer),
        Route::get(
            "/v1/orchestrations/{jid}/result",
            orchestration::result,
            "Get the return value of an orchestration",
        )
        .role(Viewer),
        Route::post(
            "/v1/orchestrations/{jid}/pause",
            orchestration::pause,
            "Pause an orchestration",
        )
        .role(Operator),
        Route::post(
            "/v1/orchestrations/{jid}/resume",
            orchestration::resume,
            "Resume an orchestration",
        )
        .role(Operator),
        Route::post("/v1/orchestrations/{jid}/kill", orchestration::kill, "Kill an orchestration")
            .role(Operator),
        Route::get("/v1/binaries", binaries::list, "List the minion binaries for upgrades")
            .role(Viewer),
        Route::post("/v1/binaries/{sha256}", binaries::upload, "Upload a minion binary")
            .streams("application/json"),
        Route::delete("/v1/binaries/{sha256}", binaries::remove, "Remove a minion binary"),
        Route::get("/v1/commands", saved_command::list, "List the saved commands").role(Viewer),
        Route::post("/v1/commands", saved_command::save, "Save a command"),
        Route::get("/v1/commands/{name}", saved_command::show, "Get a saved command").role(Viewer),
        Route::delete("/v1/commands/{name}", saved_command::delete, "Delete a saved command"),
        Route::get("/v1/freezes", freeze::list, "List the frozen minions").role(Viewer),
        Route::post("/v1/freezes", freeze::freeze, "Stop state runs on minions").role(Operator),
        Route::post("/v1/freezes/lift", freeze::unfreeze, "Allow state runs on minions again")
            .role(Operator),
        Route::get("/v1/holds", freeze::holds, "List the minions that rollouts hold").role(Viewer),
        Route::get("/v1/windows", automation::windows, "List the maintenance windows").role(Viewer),
        Route::get("/v1/machines", machine::list, "List machines, providers and orphans")
            .role(Viewer),
        Route::post(
            "/v1/machines/operations",
            machine::start,
            "Start an operation that creates, changes or lists machines",
        )
        .role(Operator),
        Route::get(
            "/v1/machines/operations/{jid}",
            machine::operation,
            "Get the progress or the result of an operation on machines",
        )
        .role(Viewer),
        Route::get("/v1/rollouts", rollout::list, "List rollouts, newest first").role(Viewer),
        Route::post("/v1/rollouts", rollout::start, "Apply a plan in waves").role(Operator),
        Route::post("/v1/rollouts/preview", rollout::preview, "Preview the waves of a rollout")
            .role(Operator),
        Route::get("/v1/rollouts/{jid}", rollout::show, "Get a rollout with its waves and minions")
            .role(Viewer),
        Route::post(
            "/v1/rollouts/{jid}/approve",
            rollout::approve,
            "Let a rollout's next wave begin",
        )
        .role(Operator),
        Route::post("/v1/rollouts/{jid}/pause", rollout::pause, "Pause a rollout").role(Operator),
        Route::post("/v1/rollouts/{jid}/resume", rollout::resume, "Resume a rollout")
            .role(Operator),
        Route::post("/v1/rollouts/{jid}/kill", rollout::kill, "End a rollout without rolling back")
            .role(Operator),
        Route::post(
            "/v1/rollouts/{jid}/dismiss",
            rollout::dismiss,
            "Release the minions of a rollout that has ended",
        )
        .role(Operator),
        Route::post("/v1/minions/{id}/park", adoption::park, "Add a native key to a stock minion"),
        Route::post("/v1/minions/{id}/switch", adoption::switch, "Switch an adopted host's minion"),
        Route::post("/v1/minions/{id}/labels", pillar::label, "Set or remove a minion's labels"),
        Route::get(
            "/v1/minions/{id}/pillar",
            pillar::show,
            "Get a minion's pillar, with secrets masked",
        ),
        Route::get("/v1/pillar", pillar::report, "List problems with pillar and secrets"),
        Route::get("/v1/secrets", pillar::secrets, "List secrets, without their values"),
        Route::post("/v1/secrets", pillar::set_secret, "Set a secret's value or its readers"),
        Route::post("/v1/secrets/delete", pillar::delete_secret, "Delete a secret"),
        Route::get(
            "/v1/files/environments",
            files::environments,
            "List file and pillar environments",
        )
        .role(Viewer),
        Route::get("/v1/files/log", files::log, "List the usable revisions of an environment")
            .role(Viewer),
        Route::get("/v1/files/list", files::list, "List the files in a revision").role(Viewer),
        Route::get("/v1/files/content", files::content, "Download a file")
            .role(Viewer)
            .streams("application/octet-stream"),
        Route::get("/v1/files/diff", files::diff, "Compare two revisions").role(Viewer),
        Route::post("/v1/preview", preview::create, "Show what a branch would change on minions")
            .role(Viewer)
            .streams("text/event-stream"),
        Route::post("/v1/files/offer", files::offer, "Find out which objects a push must upload")
            .role(Operator),
        Route::post("/v1/files/push", files::push, "Push a directory")
            .role(Operator)
            .streams("application/json"),
        Route::post(
            "/v1/files/remove",
            files::remove,
            "Remove an environment or some of its sources",
        )
        .role(Operator),
        Route::post("/v1/files/rollback", files::roll_back, "Restore an earlier revision")
            .role(Operator),
        Route::post("/v1/files/resume", files::resume, "Take changes again after a rollback")
            .role(Operator),
        Route::post(
            "/v1/files/update",
            files::update,
            "Reread watched directories, fetch git remotes and report any problems",
        )
        .role(Operator)
        .streams("application/json"),
        Route::get(
            "/v1/automations",
            automation::list,
            "List rules, schedules, returners and other automations",
        )
        .role(Viewer),
        Route::post("/v1/automations", automation::push, "Replace the definitions of automations"),
        Route::get("/v1/automations/{id}", automation::show, "Get an automation and its progress")
            .role(Viewer),
        Route::post("/v1/automations/{id}/pause", automation::pause, "Pause an automation"),
        Route::post("/v1/automations/{id}/resume", automation::resume, "Resume an automation"),
        Route::get(
            "/v1/automations/{id}/reactions",
            automation::history,
            "List the reactions of a rule or the runs of a schedule, newest first",
        )
        .role(Viewer),
        Route::post(
            "/v1/automations/{id}/retry",
            automation::retry,
            "Repeat the failed actions of a reaction",
        ),
        Route::post("/v1/automations/{id}/run", automation::run_schedule, "Run a schedule now"),
        Route::post(
            "/v1/automations/{id}/reset",
            automation::reset_schedule,
            "Make a schedule continue from the current time",
        ),
        Route::get("/v1/reactor/config", automation::export, "Get the definitions of automations"),
        Route::get(
            "/v1/reactor/warnings",
            automation::warnings,
            "List the rules that have to name their senders",
        ),
        Route::post(
            "/v1/reactor/try",
            automation::try_rule,
            "Try a rule against past events without running anything",
        ),
        Route::get(
            "/v1/events/{id}",
            automation::explain,
            "Get an event, and why each rule did or did not react to it",
        )
        .role(Viewer),
        Route::post("/v1/moves", moves::move_minions, "Move minions to another master"),
        Route::get(
            "/v1/cluster/status",
            cluster::status,
            "Get the cluster status as this master sees it",
        )
        .role(Viewer),
        Route::get(
            "/v1/cluster/forecast",
            forecast::predict,
            "Predict the effect of losing some masters",
        )
        .role(Viewer),
        Route::get(
            "/v1/cluster/secrets",
            member::secrets,
            "Get the rotation status of the cluster encryption key",
        )
        .role(Viewer),
        Route::post(
            "/v1/cluster/join-token",
            cluster::join_token,
            "Create a join token for new masters",
        ),
        Route::post(
            "/v1/cluster/join",
            cluster::join,
            "Join the cluster as a new master, using a join token",
        )
        .unauthenticated(),
        Route::post(
            "/v1/cluster/members",
            member::change,
            "Promote, demote, drain, undrain or remove a master",
        ),
        Route::post(
            "/v1/cluster/transfer-leader",
            member::transfer,
            "Transfer leadership to another master",
        ),
        Route::post(
            "/v1/cluster/activate-level",
            member::activate_level,
            "Activate a feature level after an upgrade of all masters",
        ),
        Route::post(
            "/v1/cluster/discard-row",
            super::bad_rows::discard,
            "Delete a stored row that cannot be used",
        ),
        Route::post(
            "/v1/cluster/confirm-clock",
            clock::confirm,
            "Confirm that the masters' clocks are right after a jump",
        ),
        Route::post(
            "/v1/cluster/rotate-secrets",
            member::rotate,
            "Rotate the cluster encryption key",
        ),
        Route::post("/v1/master/stop", member::stop, "Shut down this master gracefully"),
        Route::get("/v1/config", config::list, "List cluster settings").role(Viewer),
        Route::put("/v1/config/{name}", config::set, "Change a cluster setting"),
        Route::get("/v1/drill", drill::show, "Get this master's drill status").role(Viewer),
        Route::post("/v1/drill", drill::perform_step, "Perform a drill step on this master"),
        Route::get("/v1/drills", drill_reports::list, "List the drill reports on this master")
            .role(Viewer),
        Route::get("/v1/drills/{name}", drill_reports::show, "Get a drill report").role(Viewer),
        Route::post(
            "/v1/drills/{name}",
            drill_reports::store,
            "Store a drill report on this master",
        ),
        Route::get("/v1/tokens", token::list, "List API tokens, without their secrets"),
        Route::post("/v1/tokens", token::create, "Create an API token"),
        Route::delete("/v1/tokens/{id}", token::revoke, "Revoke an API token by its id or name"),
        Route::get(
            "/v1/events",
            event::events,
            "Stream cluster events, in the same order on every master",
        )
        .role(Viewer)
        .streams("text/event-stream")
        .header(
            "last-event-id",
            "The id of the last event that the client received. The stream resumes after that \
             event.",
        ),
        Route::post("/v1/events", event::send, "Send an event").role(Operator),
        Route::get("/v1/event-history", event_history::list, "List past events").role(Viewer),
        Route::get("/v1/webhooks", webhook::list, "List webhooks, without their secrets"),
        Route::post("/v1/webhooks", webhook::create, "Create or replace a webhook"),
        Route::delete("/v1/webhooks/{name}", webhook::delete, "Delete a webhook"),
        Route::get("/v1/snapshot", snapshot::save, "Download a backup of the cluster")
            .streams("application/octet-stream"),
    ]
}

/// Builds the OpenAPI document of the whole API.
pub fn openapi_document() -> Value {
    super::openapi::document(&routes())
}

/// Handles `GET /v1/openapi.json`: returns the OpenAPI document, which is generated on first use.
async fn openapi() -> Json<&'static Value> {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(openapi_document);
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
    fn a_route_accepts_the_query_parameters_of_all_its_extractors_and_no_others() {
        let list = routes().into_iter().find(|route| route.path == "/v1/files/list");
        let parameters = list.expect("the route exists").query_parameters();
        for (uri, is_accepted) in [
            ("/", true),
            ("/?", true),
            ("/?&environment=dev&p%61th=web&after=a&revision=7", true),
            ("/?saltenv=dev", false),
            ("/?path=web&from", false),
        ] {
            let checked = parameters.check(&uri.parse().expect("a URI"));
            assert_eq!(checked.is_ok(), is_accepted, "{uri}");
        }
    }

    #[test]
    fn only_the_openapi_join_and_login_routes_need_no_token() {
        let open: BTreeSet<_> =
            routes().iter().filter(|route| route.role.is_none()).map(|route| route.path).collect();
        assert_eq!(
            open,
            [
                "/v1/cluster/join",
                "/v1/login",
                "/v1/login/device",
                "/v1/login/device/poll",
                "/v1/openapi.json"
            ]
            .into()
        );
    }
}
