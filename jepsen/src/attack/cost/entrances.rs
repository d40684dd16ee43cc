//! Lists the entrances for expensive inputs. An entrance is a route or a minion's call that takes
//! an input whose processing cost the sender controls.
//!
//! The lists cannot fall behind the code. A new route fails the test below until it is classified,
//! and a new call does not compile until it has an arm in [`entrance_of_call`]. An attack run fails
//! unless it has sent each kind of input through every entrance that is listed for that kind.

use saltern_api_types::endpoints::*;
use saltern_wire::session::Call;

/// A kind of input that can be small and still be expensive for a master to process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExpensiveInput {
    /// A target, a glob or a regular expression.
    Target,
    /// A request that makes the master render pillar.
    Pillar,
    /// A commit that the master imports.
    Commit,
}

/// The name under which reports list a minion's `MineGet` call, whose target can be expensive to
/// evaluate.
const MINE_GET: &str = "call MineGet";
const MINE_REPORT: &str = "call MineReport";
const PEER: &str = "call Peer";
const PILLAR: &str = "call Pillar";

impl ExpensiveInput {
    /// Returns the HTTP routes and the minions' session calls through which this kind of expensive
    /// input can reach a master. The constants name session calls.
    pub fn entrances(self) -> &'static [&'static str] {
        match self {
            Self::Target => &[
                MINE_GET,
                MINE_REPORT,
                PEER,
                SubmitJob::ROUTE,
                ListJobs::ROUTE,
                ListMine::ROUTE,
                PreviewBranch::ROUTE,
                ShowGroupStatistics::ROUTE,
                RankHosts::ROUTE,
                ListMinions::ROUTE,
                ListMinionRevisions::ROUTE,
                DownloadInventoryCsv::ROUTE,
                DownloadInventoryJson::ROUTE,
                SearchPackages::ROUTE,
                ListPatchStatus::ROUTE,
                CallRunner::ROUTE,
                ListAudit::ROUTE,
                ListEvents::ROUTE,
                AcceptKeys::ROUTE,
                RejectKeys::ROUTE,
                DeleteKeys::ROUTE,
                CreateToken::ROUTE,
                ReplaceAccess::ROUTE,
                StoreSecret::ROUTE,
                AddEnrolments::ROUTE,
                FreezeMinions::ROUTE,
                UnfreezeMinions::ROUTE,
                ListObstacles::ROUTE,
                PushAutomations::ROUTE,
                TryRule::ROUTE,
                "GET /ui/run",
                "POST /ui/run",
                "POST /ui/plan",
                "POST /ui/tokens",
                "GET /ui/audit",
                "GET /ui/freezes",
                "POST /ui/freezes/change",
                "GET /ui/mine",
                "GET /ui/minions",
                "GET /ui/inventory",
                "GET /ui/packages",
                "GET /ui/packages/export",
                "GET /ui/statistics",
                "GET /ui/jobs",
                "GET /ui/keys",
                "GET /ui/events",
            ],
            Self::Pillar => &[
                PILLAR,
                SubmitJob::ROUTE,
                CallRunner::ROUTE,
                ShowPillar::ROUTE,
                "GET /ui/minions/{id}/pillar",
                ShowPillarReport::ROUTE,
                ListObstacles::ROUTE,
                "GET /ui/freezes",
                PreviewBranch::ROUTE,
            ],
            Self::Commit => &[
                OfferFiles::ROUTE,
                PushFiles::ROUTE,
                UpdateFiles::ROUTE,
                PreviewBranch::ROUTE,
                "POST /git/{tree}/{service}",
                "POST /git/update",
            ],
        }
    }
}

/// Returns the name under which `call` is listed as a way to send an expensive input. Returns
/// `None` if the call's cost is bounded by its length, or by a fixed price for its worst case.
pub fn entrance_of_call(call: &Call) -> Option<&'static str> {
    match call {
        Call::MineGet { .. } => Some(MINE_GET),
        Call::MineReport(_) => Some(MINE_REPORT),
        Call::Peer(_) => Some(PEER),
        Call::Pillar(_) => Some(PILLAR),
        Call::Accept(_)
        | Call::ClaimSlot(_)
        | Call::Return(_)
        | Call::Facts(_)
        | Call::Files(_)
        | Call::Plan(_)
        | Call::Patch(_)
        | Call::Freeze { .. }
        | Call::Events(_)
        | Call::CheckEventTag(_)
        | Call::TemplateAnswers(_)
        | Call::LastGood(_)
        | Call::Packages(_)
        | Call::RevokeKey { .. }
        | Call::ScheduledRun { .. }
        | Call::Statistics(_)
        | Call::Startup(..) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attack::permissions::{routes, routes_in};
    use std::collections::BTreeSet;

    /// The routes that take no target, import no commit and render no pillar.
    const OTHER_ROUTES: &[&str] = &[
        ShowOpenApi::ROUTE,
        ShowCaller::ROUTE,
        ListLoginMethods::ROUTE,
        LogIn::ROUTE,
        BeginDeviceLogin::ROUTE,
        PollDeviceLogin::ROUTE,
        LogOut::ROUTE,
        ShowAccess::ROUTE,
        ListKeys::ROUTE,
        ListEnrolments::ROUTE,
        RevokeEnrolment::ROUTE,
        ShowGateway::ROUTE,
        GenerateGatewayKey::ROUTE,
        RotateGatewayKeys::ROUTE,
        ImportMasterKey::ROUTE,
        ImportStockKeys::ROUTE,
        ShowJob::ROUTE,
        StreamJobEvents::ROUTE,
        ShowJobHistory::ROUTE,
        StreamJobOutput::ROUTE,
        PauseJob::ROUTE,
        ResumeJob::ROUTE,
        KillJob::ROUTE,
        GiveUpMinions::ROUTE,
        ShowJobChanges::ROUTE,
        ShowUndoScope::ROUTE,
        ListDrift::ROUTE,
        ShowMinion::ROUTE,
        ListStateRuns::ROUTE,
        ListGrainChanges::ROUTE,
        ListPackages::ROUTE,
        ListPackageChanges::ROUTE,
        ShowHostStatistics::ROUTE,
        ChangeLabels::ROUTE,
        ParkMinionKey::ROUTE,
        SwitchMinionKind::ROUTE,
        ListSecrets::ROUTE,
        DeleteSecret::ROUTE,
        ListEnvironments::ROUTE,
        ListRevisions::ROUTE,
        SummarizeRevisions::ROUTE,
        ListFiles::ROUTE,
        DownloadFile::ROUTE,
        DiffRevisions::ROUTE,
        ProtectFiles::ROUTE,
        PromoteFiles::ROUTE,
        RemoveFiles::ROUTE,
        PreviewRollback::ROUTE,
        RollBackFiles::ROUTE,
        FreezeFiles::ROUTE,
        UnfreezeFiles::ROUTE,
        UnfreezeCluster::ROUTE,
        ListMachines::ROUTE,
        StartMachineOperation::ROUTE,
        ShowMachineOperation::ROUTE,
        ListRollouts::ROUTE,
        StartRollout::ROUTE,
        PreviewRollout::ROUTE,
        ShowRollout::ROUTE,
        ApproveRollout::ROUTE,
        PauseRollout::ROUTE,
        ResumeRollout::ROUTE,
        KillRollout::ROUTE,
        UnfreezeRollout::ROUTE,
        "GET /ui/rollouts",
        "GET /ui/rollouts/{jid}",
        "GET /ui/rollouts/{jid}/change",
        "POST /ui/rollouts/{jid}/change",
        ListBinaries::ROUTE,
        // Only admins may call this route. It stores a single file, and traverses no tree.
        UploadBinary::ROUTE,
        RemoveBinary::ROUTE,
        ListSavedJobs::ROUTE,
        // This route never matches its target, and compiles it within the small budget.
        SaveJob::ROUTE,
        ShowSavedJob::ROUTE,
        DeleteSavedJob::ROUTE,
        "POST /ui/saved-jobs",
        "GET /ui/saved-jobs/{name}/delete",
        "POST /ui/saved-jobs/{name}/delete",
        "GET /ui/plan",
        "GET /ui/plans/{jid}/apply",
        // This route needs a plan. It hands its target to the same function as `POST /ui/plan`.
        "POST /ui/plans/{jid}/apply",
        "GET /ui/plans/{jid}/rollout",
        "POST /ui/plans/{jid}/rollout",
        "GET /ui/undo/{jid}",
        "POST /ui/undo/{jid}",
        "GET /ui/tokens",
        "GET /ui/tokens/{id}/revoke",
        "POST /ui/tokens/{id}/revoke",
        "GET /ui/secrets",
        ListFreezes::ROUTE,
        "GET /ui/freezes/environment/lift",
        "POST /ui/freezes/environment/lift",
        "GET /ui/freezes/restore/lift",
        "POST /ui/freezes/restore/lift",
        ListWindows::ROUTE,
        "GET /ui/windows",
        ListAutomations::ROUTE,
        ShowAutomation::ROUTE,
        PauseAutomation::ROUTE,
        ResumeAutomation::ROUTE,
        ListReactions::ROUTE,
        RetryReaction::ROUTE,
        RunSchedule::ROUTE,
        ResetSchedule::ROUTE,
        ExportAutomations::ROUTE,
        ListRuleWarnings::ROUTE,
        ListOrchestrations::ROUTE,
        ShowOrchestration::ROUTE,
        ShowOrchestrationResult::ROUTE,
        PauseOrchestration::ROUTE,
        ResumeOrchestration::ROUTE,
        KillOrchestration::ROUTE,
        "GET /ui/machines",
        "GET /ui/machines/operations/{jid}",
        "GET /ui/machines/change",
        "POST /ui/machines/change",
        "GET /ui/orchestrations",
        "GET /ui/orchestrations/{jid}",
        "GET /ui/orchestrations/{jid}/change",
        "POST /ui/orchestrations/{jid}/change",
        ExplainEvent::ROUTE,
        "GET /ui/events/{id}",
        "GET /ui/reactor",
        "GET /ui/schedules",
        "GET /ui/returners",
        "GET /ui/peers",
        "GET /ui/automations/{id}",
        "POST /ui/automations/{id}/change",
        MoveMinions::ROUTE,
        ShowClusterStatus::ROUTE,
        ShowForecast::ROUTE,
        ShowClusterSecrets::ROUTE,
        CreateJoinToken::ROUTE,
        JoinCluster::ROUTE,
        ChangeMember::ROUTE,
        TransferLeader::ROUTE,
        ActivateLevel::ROUTE,
        DiscardBadRow::ROUTE,
        ConfirmClock::ROUTE,
        RotateClusterSecrets::ROUTE,
        StopMaster::ROUTE,
        ListSettings::ROUTE,
        ChangeSetting::ROUTE,
        ShowDrill::ROUTE,
        PerformDrillStep::ROUTE,
        ListDrillReports::ROUTE,
        ShowDrillReport::ROUTE,
        StoreDrillReport::ROUTE,
        ListTokens::ROUTE,
        RevokeToken::ROUTE,
        StreamEvents::ROUTE,
        SendEvent::ROUTE,
        ListWebhooks::ROUTE,
        CreateWebhook::ROUTE,
        DeleteWebhook::ROUTE,
        "POST /hook/{name}",
        "POST /hook/{name}/",
        "POST /hook/{name}/{*path}",
        DownloadBackup::ROUTE,
        DownloadMetrics::ROUTE,
        "GET /metrics/hosts/{id}",
        ListScrapeTargets::ROUTE,
        CheckReadiness::ROUTE,
        CheckLiveness::ROUTE,
        "GET /ui/",
        "GET /ui/minions/{id}",
        "GET /ui/minions/{id}/states",
        "GET /ui/minions/{id}/jobs",
        "GET /ui/minions/{id}/grains",
        "GET /ui/minions/{id}/packages",
        "GET /ui/minions/{id}/mine",
        "GET /ui/minions/{id}/schedules",
        "GET /ui/minions/{id}/connection",
        "GET /ui/jobs/{jid}",
        "GET /ui/jobs/{jid}/{minion}",
        "GET /ui/drift",
        "GET /ui/files",
        "GET /ui/files/revision",
        "GET /ui/masters",
        "GET /ui/settings",
        "GET /ui/drills",
        "GET /ui/drills/{name}",
        "GET /ui/jobs/{jid}/change",
        "POST /ui/jobs/{jid}/change",
        "GET /ui/jobs/{jid}/give-up",
        "POST /ui/jobs/{jid}/give-up",
        "GET /ui/keys/decide",
        "POST /ui/keys/decide",
        "GET /ui/stream/events",
        "GET /ui/stream/jobs/{jid}",
        "GET /ui/stream/jobs/{jid}/output",
        "POST /ui/logout",
        "POST /ui/login",
        "GET /ui/login",
        "POST /ui/login/password",
        "GET /ui/login/oidc",
        "GET /ui/login/oidc/callback",
        "GET /ui/asset/{name}",
        "GET /",
        "GET /ui",
        "GET /git/{tree}/info/refs",
    ];

    #[test]
    fn every_route_is_classified() {
        let of_git = routes_in(include_str!("../../../../cluster/api/src/routes/git.rs"));
        let served: BTreeSet<String> =
            routes().chain(of_git).map(|(method, path)| format!("{method} {path}")).collect();

        // Every served route must be listed, either as an entrance or as harmless.
        let entrances = [ExpensiveInput::Target, ExpensiveInput::Pillar, ExpensiveInput::Commit]
            .into_iter()
            .flat_map(ExpensiveInput::entrances);
        let listed = entrances.filter(|name| !name.starts_with("call ")).chain(OTHER_ROUTES);
        let listed: BTreeSet<String> = listed.map(|name| (*name).to_owned()).collect();

        let differing: Vec<&String> = served.symmetric_difference(&listed).collect();
        assert!(
            differing.is_empty(),
            "add these to `ExpensiveInput::entrances` or OTHER_ROUTES, or remove them: \
             {differing:#?}"
        );
    }
}
