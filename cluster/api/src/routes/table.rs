//! The table that gives each endpoint its handler and its role. Both the router and the OpenAPI
//! document are generated from it.

use super::openapi::{Route, ServedBy};
use super::{
    access, adoption, audit, automation, backup, binaries, changes, clock, cluster, config, drill,
    drill_reports, enrolment, event, event_history, files, forecast, freeze, gateway, history,
    inventory, job, job_control, key, login, machine, member, mine, minion, moves, obstacles, oidc,
    orchestration, output, packages, pillar, preview, rollout, saved_command, scrape, token, undo,
    webhook,
};
use crate::http::json::Json;
use saltern_api_types::endpoints::*;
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
        ShowOpenApi::served_by(openapi).unauthenticated(),
        ShowCaller::served_by(token::whoami).role(Viewer),
        ListLoginMethods::served_by(login::show_methods).unauthenticated(),
        LogIn::served_by(login::create).unauthenticated(),
        BeginDeviceLogin::served_by(oidc::begin_device_flow).unauthenticated(),
        PollDeviceLogin::served_by(oidc::poll_device_flow).unauthenticated(),
        LogOut::served_by(login::delete).role(Viewer),
        ShowAccess::served_by(access::export),
        ReplaceAccess::served_by(access::push),
        ListAudit::served_by(audit::list).role(Viewer),
        ListKeys::served_by(key::list).role(Viewer),
        AcceptKeys::served_by(key::accept),
        RejectKeys::served_by(key::reject),
        DeleteKeys::served_by(key::delete),
        ListEnrolments::served_by(enrolment::list),
        AddEnrolments::served_by(enrolment::allow),
        RevokeEnrolment::served_by(enrolment::revoke),
        ShowGateway::served_by(gateway::status).role(Viewer),
        GenerateGatewayKey::served_by(gateway::init),
        RotateGatewayKeys::served_by(gateway::rotate),
        ImportMasterKey::served_by(gateway::import_key),
        ImportStockKeys::served_by(gateway::import_minion_keys),
        ListJobs::served_by(job::list).role(Viewer),
        SubmitJob::served_by(job::submit)
            .role(Operator)
            .header(TRACE_HEADER, "A W3C trace context to associate with the job."),
        ShowJob::served_by(job::show).role(Viewer),
        StreamJobEvents::served_by(job::events).role(Viewer),
        StreamJobOutput::served_by(output::stream).role(Viewer),
        ShowJobHistory::served_by(history::show).role(Viewer),
        PauseJob::served_by(job_control::pause).role(Operator),
        ResumeJob::served_by(job_control::resume).role(Operator),
        KillJob::served_by(job_control::kill).role(Operator),
        GiveUpMinions::served_by(job_control::give_up).role(Operator),
        ShowJobChanges::served_by(changes::show).role(Viewer),
        ShowUndoScope::served_by(undo::scope).role(Viewer),
        ListDrift::served_by(changes::drift).role(Viewer),
        ListMine::served_by(mine::list).role(Viewer),
        ListMinions::served_by(minion::list).role(Viewer),
        ShowMinion::served_by(minion::show).role(Viewer),
        ListStateRuns::served_by(minion::state_runs).role(Viewer),
        ListGrainChanges::served_by(minion::grain_changes).role(Viewer),
        ListMinionRevisions::served_by(super::revisions::of_minions).role(Viewer),
        DownloadInventoryCsv::served_by(inventory::as_csv).role(Viewer),
        DownloadInventoryJson::served_by(inventory::as_json).role(Viewer),
        ListScrapeTargets::served_by(scrape::discovery).role(Viewer),
        ShowHostStatistics::served_by(super::statistics::host).role(Viewer),
        ShowGroupStatistics::served_by(super::statistics::group).role(Viewer),
        RankHosts::served_by(super::statistics::top).role(Viewer),
        SearchPackages::served_by(packages::search).role(Viewer),
        ListPatchStatus::served_by(packages::statuses).role(Viewer),
        ListPackages::served_by(packages::list).role(Viewer),
        ListPackageChanges::served_by(packages::history).role(Viewer),
        CallRunner::served_by(super::runner::call).role(Viewer),
        ListOrchestrations::served_by(orchestration::list).role(Viewer),
        ShowOrchestration::served_by(orchestration::show).role(Viewer),
        ShowOrchestrationResult::served_by(orchestration::result).role(Viewer),
        PauseOrchestration::served_by(orchestration::pause).role(Operator),
        ResumeOrchestration::served_by(orchestration::resume).role(Operator),
        KillOrchestration::served_by(orchestration::kill).role(Operator),
        ListBinaries::served_by(binaries::list).role(Viewer),
        UploadBinary::served_by(binaries::upload),
        RemoveBinary::served_by(binaries::remove),
        ListSavedJobs::served_by(saved_command::list).role(Viewer),
        SaveJob::served_by(saved_command::save),
        ShowSavedJob::served_by(saved_command::show).role(Viewer),
        DeleteSavedJob::served_by(saved_command::delete),
        ListFreezes::served_by(freeze::list).role(Viewer),
        FreezeMinions::served_by(freeze::freeze).role(Operator),
        UnfreezeMinions::served_by(freeze::unfreeze).role(Operator),
        UnfreezeCluster::served_by(freeze::unfreeze_cluster),
        ListObstacles::served_by(obstacles::list).role(Viewer),
        ListWindows::served_by(automation::windows).role(Viewer),
        ListMachines::served_by(machine::list).role(Viewer),
        StartMachineOperation::served_by(machine::start).role(Operator),
        ShowMachineOperation::served_by(machine::operation).role(Viewer),
        ListRollouts::served_by(rollout::list).role(Viewer),
        StartRollout::served_by(rollout::start).role(Operator),
        PreviewRollout::served_by(rollout::preview).role(Operator),
        ShowRollout::served_by(rollout::show).role(Viewer),
        ApproveRollout::served_by(rollout::approve).role(Operator),
        PauseRollout::served_by(rollout::pause).role(Operator),
        ResumeRollout::served_by(rollout::resume).role(Operator),
        KillRollout::served_by(rollout::kill).role(Operator),
        UnfreezeRollout::served_by(rollout::unfreeze).role(Operator),
        ParkMinionKey::served_by(adoption::park),
        SwitchMinionKind::served_by(adoption::switch),
        ChangeLabels::served_by(pillar::label),
        ShowPillar::served_by(pillar::show),
        ShowPillarReport::served_by(pillar::report),
        ListSecrets::served_by(pillar::secrets),
        StoreSecret::served_by(pillar::set_secret),
        DeleteSecret::served_by(pillar::delete_secret),
        ListEnvironments::served_by(files::environments).role(Viewer),
        ListRevisions::served_by(files::log).role(Viewer),
        SummarizeRevisions::served_by(super::revisions::summaries).role(Viewer),
        ListFiles::served_by(files::list).role(Viewer),
        DownloadFile::served_by(files::content).role(Viewer),
        DiffRevisions::served_by(files::diff).role(Viewer),
        PreviewBranch::served_by(preview::create).role(Viewer),
        OfferFiles::served_by(files::offer).role(Operator),
        PushFiles::served_by(files::push).role(Operator),
        ProtectFiles::served_by(files::protect),
        PromoteFiles::served_by(files::promote).role(Operator),
        RemoveFiles::served_by(files::remove).role(Operator),
        PreviewRollback::served_by(files::preview_rollback).role(Viewer),
        RollBackFiles::served_by(files::roll_back).role(Operator),
        FreezeFiles::served_by(files::freeze).role(Operator),
        UnfreezeFiles::served_by(files::unfreeze).role(Operator),
        UpdateFiles::served_by(files::update).role(Operator),
        ListAutomations::served_by(automation::list).role(Viewer),
        PushAutomations::served_by(automation::push),
        ShowAutomation::served_by(automation::show).role(Viewer),
        PauseAutomation::served_by(automation::pause),
        ResumeAutomation::served_by(automation::resume),
        ListReactions::served_by(automation::history).role(Viewer),
        RetryReaction::served_by(automation::retry),
        RunSchedule::served_by(automation::run_schedule),
        ResetSchedule::served_by(automation::reset_schedule),
        ExportAutomations::served_by(automation::export),
        ListRuleWarnings::served_by(automation::warnings),
        TryRule::served_by(automation::try_rule),
        ExplainEvent::served_by(automation::explain).role(Viewer),
        MoveMinions::served_by(moves::move_minions),
        ShowClusterStatus::served_by(cluster::status).role(Viewer),
        ShowForecast::served_by(forecast::predict).role(Viewer),
        ShowClusterSecrets::served_by(member::secrets).role(Viewer),
        CreateJoinToken::served_by(cluster::join_token),
        JoinCluster::served_by(cluster::join).unauthenticated(),
        ChangeMember::served_by(member::change),
        TransferLeader::served_by(member::transfer),
        ActivateLevel::served_by(member::activate_level),
        DiscardBadRow::served_by(super::bad_rows::discard),
        ConfirmClock::served_by(clock::confirm),
        RotateClusterSecrets::served_by(member::rotate),
        StopMaster::served_by(member::stop),
        ListSettings::served_by(config::list).role(Viewer),
        ChangeSetting::served_by(config::set),
        ShowDrill::served_by(drill::show).role(Viewer),
        PerformDrillStep::served_by(drill::perform_step),
        ListDrillReports::served_by(drill_reports::list).role(Viewer),
        ShowDrillReport::served_by(drill_reports::show).role(Viewer),
        StoreDrillReport::served_by(drill_reports::store),
        ListTokens::served_by(token::list),
        CreateToken::served_by(token::create),
        RevokeToken::served_by(token::revoke),
        StreamEvents::served_by(event::events).role(Viewer).header(
            "last-event-id",
            "The id of the last event that the client received. The stream resumes after that \
             event.",
        ),
        SendEvent::served_by(event::send).role(Operator),
        ListEvents::served_by(event_history::list).role(Viewer),
        ListWebhooks::served_by(webhook::list),
        CreateWebhook::served_by(webhook::create),
        DeleteWebhook::served_by(webhook::delete),
        DownloadBackup::served_by(backup::save),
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

        let history = &document["paths"][ShowJobHistory::PATH]["get"];
        assert_eq!(
            parameter_names(history),
            json!(["jid", "saltern-deadline-ms", "minion", "log_index", "consistent"])
        );
        assert_eq!(
            (&history["operationId"], &history["x-saltern-role"]),
            (&json!("get_jobs_jid_history"), &json!("viewer"))
        );

        let submit = &document["paths"][SubmitJob::PATH]["post"];
        let body = &submit["requestBody"]["content"]["application/json"];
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
        let list = routes().into_iter().find(|route| route.path == ListFiles::PATH);
        let parameters = list.expect("the route exists").query_parameters();
        for (uri, is_accepted) in [
            ("/", true),
            ("/?", true),
            ("/?&environment=dev&p%61th=web&after=a&log_index=7", true),
            ("/?saltenv=dev", false),
            ("/?path=web&from", false),
        ] {
            let checked = parameters.check(&uri.parse().expect("a URI"));
            assert_eq!(checked.is_ok(), is_accepted, "{uri}");
        }
    }

    #[test]
    fn every_endpoint_has_exactly_one_route() {
        let served: Vec<_> = routes().iter().map(|route| (route.method, route.path)).collect();
        assert_eq!(served, ALL, "list the routes in the order of their declarations");
        assert_eq!(BTreeSet::from_iter(&served).len(), served.len());
    }

    #[test]
    fn only_the_openapi_join_and_login_routes_need_no_token() {
        let open: BTreeSet<_> =
            routes().iter().filter(|route| route.role.is_none()).map(|route| route.path).collect();
        assert_eq!(
            open,
            [
                JoinCluster::PATH,
                LogIn::PATH,
                BeginDeviceLogin::PATH,
                PollDeviceLogin::PATH,
                ShowOpenApi::PATH
            ]
            .into()
        );
    }
}
