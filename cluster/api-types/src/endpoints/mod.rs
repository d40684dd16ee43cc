//! The declaration of every endpoint of the API. This is the only place that spells their paths.
//!
//! A declaration gives a name, the parameter in the path, the method and the path, the query or the
//! body, and the response. Its comment is the summary in the OpenAPI document. It defines a type
//! that implements [`Endpoint`], from which a client makes a [`Call`]:
//!
//! ```text
//! client.send(ShowJob { jid }).await?                       an Answer<JobView>
//! client.send(ListJobs.query(&query).consistent()).await?   an Answer<JobPage>
//! client.send(SubmitJob.body(&request)).await?              an Answer<SubmittedJob>
//! ```
//!
//! The master assigns a handler and a role to each endpoint in `cluster/api/src/routes/table.rs`.

mod call;
mod declaration;

pub use call::{Call, EncodedCall};
pub use declaration::{
    Binary, Csv, Download, Endpoint, Events, Json, Method, NoJsonBody, PathParameter, Plain,
    ResponseForm, SlowAnswer, Text, Upload,
};

use crate::adoption::{ParkKey, SwitchMinion};
use crate::automation::{RolloutApproval, Trial};
use crate::branch::{PreviewEvent, PreviewRequest};
use crate::changes::{Drift, JobChanges};
use crate::clock::{ClockStatus, ConfirmClockRequest};
use crate::drill::{DrillRequest, DrillView};
use crate::drill_reports::ReportSummary;
use crate::event::{CreateWebhookRequest, EventHistory, EventReceipt, SendEventRequest};
use crate::files::{
    EnvironmentView, FileChange, FileView, FreezeFilesRequest, FreezeFilesResult, PromoteRequest,
    ProtectRequest, PushNeeds, PushOffer, PushResult, RemoveSources, RollbackPreview,
    RollbackRequest, RollbackResult, UnfreezeFilesRequest,
};
use crate::freeze::{FreezeRequest, UnfreezeRequest};
use crate::gateway::{
    GatewayKeyChange, GatewayKeyView, GatewayView, ImportGatewayKey, ImportMinionKeys, InitGateway,
    KeyImportOutcome,
};
use crate::live::OutputEvent;
use crate::login::{EndedLogin, LoginMethods, LoginRequest, NewLogin};
use crate::member::{
    DiscardRow, LevelChange, LevelRequest, MemberRequest, MemberResponse, SecretsView,
    TransferRequest, TransferResponse,
};
use crate::minion::TargetGroup;
use crate::moves::{MoveRequest, MoveResponse};
use crate::obstacle::{ObstacleQuery, ObstacleReport};
use crate::orchestration::OrchestrationPage;
use crate::packages::{MinionPackages, PackageHistoryPage, PackageSearchPage, PatchStatusPage};
use crate::pillar::{PillarReport, PillarView, SetSecret};
use crate::query::{
    AuditQuery, BinaryQuery, DiffQuery, EnvironmentQuery, EventHistoryQuery, EventStreamQuery,
    FileListQuery, FileQuery, ForecastQuery, GroupQuery, HostGraphQuery, JobHistoryQuery,
    JobListQuery, MineQuery, MinionQuery, MinionRevisionsQuery, OperationQuery,
    OrchestrationListQuery, OrchestrationQuery, PackageHistoryQuery, PackageListQuery,
    PackageSearchQuery, PatchStatusQuery, PillarQuery, PushQuery, ReactionsQuery, ReadinessQuery,
    ReturnsQuery, RollbackQuery, RolloutListQuery, RolloutQuery, RunnerQuery, SubmitQuery,
    TopQuery,
};
use crate::reactor::{
    AutomationChanges, AutomationList, AutomationView, EventReport, PushAutomationsRequest,
    RetryReactionRequest, TryRuleRequest,
};
use crate::revisions::{MinionRevisionsPage, RevisionSummary};
use crate::statistics::{GroupStatistics, HostStatistics, Ranking};
use crate::undo::UndoScope;
use crate::{
    Answer, AuditPage, ClusterStatus, ClusterWarning, DeviceLogin, DevicePoll, DevicePollRequest,
    Forecast, GiveUpRequest, GiveUpResult, JobEvent, JobHistory, JobPage, JobView, JoinGrant,
    JoinRequest, JoinTokenRequest, JoinTokenView, KeyChanges, KeyDecision, KeyView, KillResult,
    MinionList, MinionView, NewToken, SubmitJobRequest, SubmittedJob, TokenRequest, WhoAmI,
};
use call::fill_path;
use declaration::declare;
use saltern_model::access::{AccessRules, TokenRecord};
use saltern_model::automation::orchestration::{OrchestrationSummary, OrchestrationView};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_model::automation::window::WindowView;
use saltern_model::batch::BatchView;
use saltern_model::binary::{BinaryRecord, BinaryView};
use saltern_model::cloud::{MachineList, MachineRequest, Operation};
use saltern_model::enrolment::{Enrolment, EnrolmentRequest};
use saltern_model::environment::FileRevision;
use saltern_model::event::Event;
use saltern_model::freeze::{FreezeView, UnfreezeResult};
use saltern_model::host::{GrainChange, StateRun};
use saltern_model::label::LabelChange;
use saltern_model::rollout::{RolloutPreview, RolloutRequest, RolloutSummary, RolloutView};
use saltern_model::saved_command::{SaveJobRequest, SavedJob};
use saltern_model::secret::SecretRecord;
use saltern_model::settings::Settings;
use saltern_model::webhook::Webhook;
use saltern_wire::binary::BinaryId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::event::Cursor;
use saltern_wire::id::TokenId;
use saltern_wire::mine::MineEntry;
use saltern_wire::pillar::Labels;
use saltern_wire::plan::PlanId;
use saltern_wire::runner::RunnerCall;
use saltern_wire::stock::MinionKind;
use saltern_wire::{JobId, MinionId, Value};
use std::collections::BTreeMap;

declare! {
    /// The method and the path of each endpoint that the OpenAPI document describes.
    const ALL;

    // The API itself, and signing in

    /// Get this OpenAPI document.
    ShowOpenApi = GET "/v1/openapi.json" -> Plain<Value>;

    /// Get the caller's identity and permissions.
    ShowCaller = GET "/v1/whoami" -> Answer<WhoAmI>;

    /// List the ways of signing in.
    ListLoginMethods = GET "/v1/login" -> Answer<LoginMethods>;

    /// Sign in with a user name and a password.
    LogIn = POST "/v1/login" body(LoginRequest) -> Answer<NewLogin>;

    /// Begin a single sign-on.
    BeginDeviceLogin = POST "/v1/login/device" -> Answer<DeviceLogin>;

    /// Finish a single sign-on.
    PollDeviceLogin = POST "/v1/login/device/poll" body(DevicePollRequest) -> Answer<DevicePoll>;

    /// End the caller's login.
    LogOut = POST "/v1/logout" -> Answer<EndedLogin>;

    // Access rules and the audit log

    /// Get the access rules.
    ShowAccess = GET "/v1/access" -> Answer<AccessRules>;

    /// Replace the access rules.
    ReplaceAccess = POST "/v1/access" body(AccessRules) -> Answer<AccessRules>;

    /// List audit log entries.
    ListAudit = GET "/v1/audit" query(AuditQuery) -> Answer<AuditPage>;

    // Minion keys and enrolment

    /// List minion keys.
    ListKeys = GET "/v1/keys" -> Answer<Vec<KeyView>>;

    /// Accept minion keys.
    AcceptKeys = POST "/v1/keys/accept" body(KeyDecision) -> Answer<KeyChanges>;

    /// Reject minion keys.
    RejectKeys = POST "/v1/keys/reject" body(KeyDecision) -> Answer<KeyChanges>;

    /// Delete minion keys.
    DeleteKeys = POST "/v1/keys/delete" body(KeyDecision) -> Answer<KeyChanges>;

    /// List enrolment tokens and autosign_grains values.
    ListEnrolments = GET "/v1/enrolments" -> Answer<Vec<Enrolment>>;

    /// Add enrolment tokens or grain values that accept new minions automatically.
    AddEnrolments = POST "/v1/enrolments" body(EnrolmentRequest) -> Answer<Vec<TokenId>>;

    /// Revoke an enrolment token or a grain value.
    RevokeEnrolment { id: TokenId } = DELETE "/v1/enrolments/{id}" -> Answer<TokenId>;

    // The gateway for stock minions

    /// Get the status of the gateway for stock minions.
    ShowGateway = GET "/v1/gateway" -> Answer<GatewayView>;

    /// Generate the gateway's RSA key.
    GenerateGatewayKey = POST "/v1/gateway/init" body(InitGateway) -> Answer<GatewayKeyChange>;

    /// Renew the gateway's symmetric keys.
    RotateGatewayKeys = POST "/v1/gateway/rotate" -> Answer<GatewayKeyView>;

    /// Import a Salt master's RSA key.
    ImportMasterKey = POST "/v1/gateway/key" body(ImportGatewayKey) -> Answer<GatewayKeyChange>;

    /// Import the keys of a Salt master's minions.
    ImportStockKeys = POST "/v1/gateway/minion-keys"
        body(ImportMinionKeys) -> Answer<Vec<KeyImportOutcome>>;

    // Jobs

    /// List jobs, newest first.
    ListJobs = GET "/v1/jobs" query(JobListQuery) -> Answer<JobPage>;

    /// Start a job.
    SubmitJob = POST "/v1/jobs" query(SubmitQuery) body(SubmitJobRequest) -> Answer<SubmittedJob>;

    /// Get a job with its returns.
    ShowJob { jid: JobId } = GET "/v1/jobs/{jid}" query(ReturnsQuery) -> Answer<JobView>;

    /// Stream a job's returns as they arrive.
    StreamJobEvents { jid: JobId } = GET "/v1/jobs/{jid}/events" -> Events<JobEvent>;

    /// Stream a job's output while it runs.
    StreamJobOutput { jid: JobId } = GET "/v1/jobs/{jid}/output" -> Events<OutputEvent>;

    /// Get the history of a job on one minion.
    ShowJobHistory { jid: JobId } = GET "/v1/jobs/{jid}/history"
        query(JobHistoryQuery) -> Answer<JobHistory>;

    /// Pause a batch job.
    PauseJob { jid: JobId } = POST "/v1/jobs/{jid}/pause" -> Answer<BatchView>;

    /// Resume a batch job.
    ResumeJob { jid: JobId } = POST "/v1/jobs/{jid}/resume" -> Answer<BatchView>;

    /// Kill a job.
    KillJob { jid: JobId } = POST "/v1/jobs/{jid}/kill" -> Answer<KillResult>;

    /// Stop waiting for some minions of a job.
    GiveUpMinions { jid: JobId } = POST "/v1/jobs/{jid}/give-up"
        body(GiveUpRequest) -> Answer<GiveUpResult>;

    /// Get the changes of a plan or state run, grouped across minions.
    ShowJobChanges { jid: PlanId } = GET "/v1/jobs/{jid}/changes" -> Answer<JobChanges>;

    /// List the minions and jobs that the undo of a job or a rollout concerns.
    ShowUndoScope { jid: JobId } = GET "/v1/jobs/{jid}/undo" -> Answer<UndoScope>;

    /// List each minion's drift according to its latest plan.
    ListDrift = GET "/v1/drift" -> Answer<Vec<Drift>>;

    // Minions, and the statistics of their hosts

    /// List the values that minions have published to the mine.
    ListMine = GET "/v1/mine" query(MineQuery) -> Answer<Vec<MineEntry>>;

    /// List the accepted minions with their health and their connections, and count them.
    ListMinions = GET "/v1/minions" query(MinionQuery) -> Answer<MinionList>;

    /// Get a minion with its health, its connection and its grains.
    ShowMinion { id: MinionId } = GET "/v1/minions/{id}" -> Answer<MinionView>;

    /// List a minion's recent state runs.
    ListStateRuns { id: MinionId } = GET "/v1/minions/{id}/state-runs" -> Answer<Vec<StateRun>>;

    /// List the recent changes to a minion's grains.
    ListGrainChanges { id: MinionId } = GET "/v1/minions/{id}/grain-changes"
        -> Answer<Vec<GrainChange>>;

    /// List the last good revisions of minions, or the minions that lack a revision.
    ListMinionRevisions = GET "/v1/minion-revisions" query(MinionRevisionsQuery)
        -> Answer<MinionRevisionsPage>;

    /// Download the list of minions as CSV.
    DownloadInventoryCsv = GET "/v1/inventory.csv" query(MinionQuery) -> Download<Csv>;

    /// Download the list of minions as JSON.
    DownloadInventoryJson = GET "/v1/inventory.json" query(MinionQuery) -> Download<Json>;

    /// List the hosts for Prometheus to scrape.
    ListScrapeTargets = GET "/v1/discovery" -> Plain<Vec<TargetGroup>>;

    /// Get the graphs, main figures and disk forecast of a host.
    ShowHostStatistics { id: MinionId } = GET "/v1/minions/{id}/statistics"
        query(HostGraphQuery) -> Answer<HostStatistics>;

    /// Get graphs of the average and the maximum across a group of hosts.
    ShowGroupStatistics = GET "/v1/statistics" query(GroupQuery) -> Answer<GroupStatistics>;

    /// List the hosts with the highest usage, or those that are running out of disk.
    RankHosts = GET "/v1/statistics/top" query(TopQuery) -> Answer<Ranking>;

    // Packages

    /// Search the packages of minions by name.
    SearchPackages = GET "/v1/packages" query(PackageSearchQuery) -> Answer<PackageSearchPage>;

    /// List the patch status of minions, and count them by status.
    ListPatchStatus = GET "/v1/patch-status" query(PatchStatusQuery) -> Answer<PatchStatusPage>;

    /// List a minion's installed packages with their pending updates.
    ListPackages { id: MinionId } = GET "/v1/minions/{id}/packages"
        query(PackageListQuery) -> Answer<MinionPackages>;

    /// List the changes to a minion's packages, newest first.
    ListPackageChanges { id: MinionId } = GET "/v1/minions/{id}/package-history"
        query(PackageHistoryQuery) -> Answer<PackageHistoryPage>;

    // Runners and orchestrations

    /// Call a runner or wheel function.
    CallRunner = POST "/v1/runners" query(RunnerQuery) body(RunnerCall) -> Answer<RunnerResponse>;

    /// List orchestrations, newest first.
    ListOrchestrations = GET "/v1/orchestrations"
        query(OrchestrationListQuery) -> Answer<OrchestrationPage>;

    /// Get an orchestration with its steps.
    ShowOrchestration { jid: JobId } = GET "/v1/orchestrations/{jid}"
        query(OrchestrationQuery) -> Answer<OrchestrationView>;

    /// Get the return value of an orchestration.
    ShowOrchestrationResult { jid: JobId } = GET "/v1/orchestrations/{jid}/result"
        -> Answer<RunnerResponse>;

    /// Pause an orchestration.
    PauseOrchestration { jid: JobId } = POST "/v1/orchestrations/{jid}/pause"
        -> Answer<OrchestrationSummary>;

    /// Resume an orchestration.
    ResumeOrchestration { jid: JobId } = POST "/v1/orchestrations/{jid}/resume"
        -> Answer<OrchestrationSummary>;

    /// Kill an orchestration.
    KillOrchestration { jid: JobId } = POST "/v1/orchestrations/{jid}/kill"
        -> Answer<OrchestrationSummary>;

    // Minion binaries and saved jobs

    /// List the minion binaries for upgrades.
    ListBinaries = GET "/v1/binaries" -> Answer<Vec<BinaryView>>;

    /// Upload a minion binary.
    UploadBinary { sha256: BinaryId } = POST "/v1/binaries/{sha256}"
        query(BinaryQuery) body(Upload) -> SlowAnswer<BinaryRecord>;

    /// Remove a minion binary.
    RemoveBinary { sha256: BinaryId } = DELETE "/v1/binaries/{sha256}" -> Answer<BinaryId>;

    /// List the saved jobs.
    ListSavedJobs = GET "/v1/saved-jobs" -> Answer<Vec<SavedJob>>;

    /// Save a job under a name.
    SaveJob = POST "/v1/saved-jobs" body(SaveJobRequest) -> Answer<String>;

    /// Get a saved job.
    ShowSavedJob { name: String } = GET "/v1/saved-jobs/{name}" -> Answer<SavedJob>;

    /// Delete a saved job.
    DeleteSavedJob { name: String } = DELETE "/v1/saved-jobs/{name}" -> Answer<String>;

    // Freezes and maintenance windows

    /// List the freezes of minions, of environments and of the cluster.
    ListFreezes = GET "/v1/freezes" -> Answer<Vec<FreezeView>>;

    /// Stop state runs on minions.
    FreezeMinions = POST "/v1/freezes" body(FreezeRequest) -> Answer<Vec<FreezeView>>;

    /// Allow state runs on minions again.
    UnfreezeMinions = POST "/v1/freezes/lift" body(UnfreezeRequest) -> Answer<UnfreezeResult>;

    /// Allow automatic work again after a restore or a recovery.
    UnfreezeCluster = POST "/v1/freezes/restore/lift" -> Answer<Vec<FreezeView>>;

    /// List everything that keeps minions from running states: freezes, and other obstacles.
    ListObstacles = GET "/v1/obstacles" query(ObstacleQuery) -> Answer<ObstacleReport>;

    /// List the maintenance windows.
    ListWindows = GET "/v1/windows" -> Answer<Vec<WindowView>>;

    // Machines

    /// List machines, providers and orphans.
    ListMachines = GET "/v1/machines" -> Answer<MachineList>;

    /// Start an operation that creates, changes or lists machines.
    StartMachineOperation = POST "/v1/machines/operations"
        body(MachineRequest) -> Answer<Operation>;

    /// Get the progress or the result of an operation on machines.
    ShowMachineOperation { jid: JobId } = GET "/v1/machines/operations/{jid}"
        query(OperationQuery) -> Answer<Operation>;

    // Rollouts

    /// List rollouts, newest first.
    ListRollouts = GET "/v1/rollouts" query(RolloutListQuery) -> Answer<Vec<RolloutSummary>>;

    /// Apply a plan in waves.
    StartRollout = POST "/v1/rollouts" body(RolloutRequest) -> Answer<RolloutView>;

    /// Preview the waves of a rollout.
    PreviewRollout = POST "/v1/rollouts/preview" body(RolloutRequest) -> Answer<RolloutPreview>;

    /// Get a rollout with its waves and minions.
    ShowRollout { jid: JobId } = GET "/v1/rollouts/{jid}"
        query(RolloutQuery) -> Answer<RolloutView>;

    /// Let a rollout's next wave begin.
    ApproveRollout { jid: JobId } = POST "/v1/rollouts/{jid}/approve"
        body(RolloutApproval) -> Answer<RolloutView>;

    /// Pause a rollout.
    PauseRollout { jid: JobId } = POST "/v1/rollouts/{jid}/pause" -> Answer<RolloutView>;

    /// Resume a rollout.
    ResumeRollout { jid: JobId } = POST "/v1/rollouts/{jid}/resume" -> Answer<RolloutView>;

    /// End a rollout without rolling back.
    KillRollout { jid: JobId } = POST "/v1/rollouts/{jid}/kill" -> Answer<RolloutView>;

    /// Lift the freeze of a rollout that has ended.
    UnfreezeRollout { jid: JobId } = POST "/v1/rollouts/{jid}/unfreeze" -> Answer<RolloutView>;

    // Adoption, labels, pillar and secrets

    /// Add a native key to a stock minion.
    ParkMinionKey { id: MinionId } = POST "/v1/minions/{id}/park"
        body(ParkKey) -> Answer<Fingerprint>;

    /// Switch an adopted host's minion.
    SwitchMinionKind { id: MinionId } = POST "/v1/minions/{id}/switch"
        body(SwitchMinion) -> Answer<MinionKind>;

    /// Set or remove a minion's labels.
    ChangeLabels { id: MinionId } = POST "/v1/minions/{id}/labels"
        body(LabelChange) -> Answer<Labels>;

    /// Get a minion's pillar, with secrets masked.
    ShowPillar { id: MinionId } = GET "/v1/minions/{id}/pillar"
        query(PillarQuery) -> Answer<PillarView>;

    /// List problems with pillar and secrets.
    ShowPillarReport = GET "/v1/pillar" -> Answer<PillarReport>;

    /// List secrets, without their values.
    ListSecrets = GET "/v1/secrets" -> Answer<Vec<SecretRecord>>;

    /// Set a secret's value or its readers.
    StoreSecret = POST "/v1/secrets" body(SetSecret) -> Answer<SecretRecord>;

    /// Delete a secret.
    DeleteSecret { name: String } = DELETE "/v1/secrets/{name}" -> Answer<String>;

    // The file and pillar trees

    /// List file and pillar environments.
    ListEnvironments = GET "/v1/files/environments" -> Answer<Vec<EnvironmentView>>;

    /// List the usable revisions of an environment.
    ListRevisions = GET "/v1/files/log" query(EnvironmentQuery) -> Answer<Vec<FileRevision>>;

    /// List the usable revisions of an environment with their minions and changed files.
    SummarizeRevisions = GET "/v1/files/summaries" query(EnvironmentQuery)
        -> Answer<Vec<RevisionSummary>>;

    /// List the files in a revision.
    ListFiles = GET "/v1/files/list" query(FileListQuery) -> Answer<Vec<FileView>>;

    /// Download a file.
    DownloadFile = GET "/v1/files/content" query(FileQuery) -> Download<Binary>;

    /// Compare two revisions.
    DiffRevisions = GET "/v1/files/diff" query(DiffQuery) -> Answer<Vec<FileChange>>;

    /// Show what a branch would change on minions.
    PreviewBranch = POST "/v1/preview" body(PreviewRequest) -> Events<PreviewEvent>;

    /// Find out which objects a push must upload.
    OfferFiles = POST "/v1/files/offer" body(PushOffer) -> Answer<PushNeeds>;

    /// Push a directory.
    PushFiles = POST "/v1/files/push" query(PushQuery) body(Upload) -> SlowAnswer<PushResult>;

    /// Protect an environment, or end its protection.
    ProtectFiles = POST "/v1/files/protect" body(ProtectRequest) -> Answer<ProtectRequest>;

    /// Make a staged revision current.
    PromoteFiles = POST "/v1/files/promote" body(PromoteRequest) -> Answer<PushResult>;

    /// Remove an environment or some of its sources.
    RemoveFiles = POST "/v1/files/remove" body(RemoveSources) -> Answer<PushResult>;

    /// Show which revision a rollback would restore, and what it would pause.
    PreviewRollback = GET "/v1/files/rollback" query(RollbackQuery) -> Answer<RollbackPreview>;

    /// Restore an earlier revision.
    RollBackFiles = POST "/v1/files/rollback" body(RollbackRequest) -> Answer<RollbackResult>;

    /// Freeze an environment against new revisions.
    FreezeFiles = POST "/v1/files/freeze" body(FreezeFilesRequest) -> Answer<FreezeFilesResult>;

    /// Let a frozen environment take changes again.
    UnfreezeFiles = POST "/v1/files/unfreeze" body(UnfreezeFilesRequest)
        -> Answer<UnfreezeFilesRequest>;

    /// Reread watched directories, fetch git remotes and report any problems.
    UpdateFiles = POST "/v1/files/update" -> SlowAnswer<Vec<String>>;

    // Automations

    /// List rules, schedules, returners and other automations.
    ListAutomations = GET "/v1/automations" -> Answer<AutomationList>;

    /// Replace the definitions of automations.
    PushAutomations = POST "/v1/automations"
        body(PushAutomationsRequest) -> Answer<AutomationChanges>;

    /// Get an automation and its progress.
    ShowAutomation { id: String } = GET "/v1/automations/{id}" -> Answer<AutomationView>;

    /// Pause an automation.
    PauseAutomation { id: String } = POST "/v1/automations/{id}/pause" -> Answer<AutomationView>;

    /// Resume an automation.
    ResumeAutomation { id: String } = POST "/v1/automations/{id}/resume" -> Answer<AutomationView>;

    /// List the reactions of a rule or the runs of a schedule, newest first.
    ListReactions { id: String } = GET "/v1/automations/{id}/reactions"
        query(ReactionsQuery) -> Answer<Vec<ReactionRecord>>;

    /// Repeat the failed actions of a reaction.
    RetryReaction { id: String } = POST "/v1/automations/{id}/retry"
        body(RetryReactionRequest) -> Answer<ReactionRecord>;

    /// Run a schedule now.
    RunSchedule { id: String } = POST "/v1/automations/{id}/run" -> Answer<ReactionRecord>;

    /// Make a schedule continue from the current time.
    ResetSchedule { id: String } = POST "/v1/automations/{id}/reset" -> Answer<AutomationView>;

    /// Get the definitions of automations.
    ExportAutomations = GET "/v1/automation-definitions" -> Answer<Value>;

    /// List the rules that have to name their senders.
    ListRuleWarnings = GET "/v1/automation-warnings" -> Answer<Vec<ClusterWarning>>;

    /// Try a rule against past events without running anything.
    TryRule = POST "/v1/automation-trials" body(TryRuleRequest) -> Answer<Vec<Trial>>;

    /// Get an event, and why each rule did or did not react to it.
    ExplainEvent { id: Cursor } = GET "/v1/events/{id}" -> Answer<EventReport>;

    // The cluster and its masters

    /// Move minions to another master.
    MoveMinions = POST "/v1/moves" body(MoveRequest) -> Answer<MoveResponse>;

    /// Get the cluster status as this master sees it.
    ShowClusterStatus = GET "/v1/cluster/status" -> Answer<ClusterStatus>;

    /// Predict the effect of losing some masters.
    ShowForecast = GET "/v1/cluster/forecast" query(ForecastQuery) -> Answer<Forecast>;

    /// Get the rotation status of the cluster encryption key.
    ShowClusterSecrets = GET "/v1/cluster/secrets" -> Answer<SecretsView>;

    /// Create a join token for new masters.
    CreateJoinToken = POST "/v1/cluster/join-token" body(JoinTokenRequest) -> Answer<JoinTokenView>;

    /// Join the cluster as a new master, using a join token.
    JoinCluster = POST "/v1/cluster/join" body(JoinRequest) -> Answer<JoinGrant>;

    /// Promote, demote, drain, undrain or remove a master.
    ChangeMember = POST "/v1/cluster/members" body(MemberRequest) -> Answer<MemberResponse>;

    /// Transfer leadership to another master.
    TransferLeader = POST "/v1/cluster/transfer-leader"
        body(TransferRequest) -> Answer<TransferResponse>;

    /// Activate a feature level after an upgrade of all masters.
    ActivateLevel = POST "/v1/cluster/activate-level" body(LevelRequest) -> Answer<LevelChange>;

    /// Delete a stored row that cannot be used.
    DiscardBadRow = POST "/v1/cluster/discard-row" body(DiscardRow) -> Answer<DiscardRow>;

    /// Confirm that the masters' clocks are right after a jump.
    ConfirmClock = POST "/v1/cluster/confirm-clock"
        body(ConfirmClockRequest) -> Answer<ClockStatus>;

    /// Rotate the cluster encryption key.
    RotateClusterSecrets = POST "/v1/cluster/rotate-secrets" -> Answer<SecretsView>;

    /// Shut down this master gracefully.
    StopMaster = POST "/v1/master/stop" -> Answer<()>;

    /// List cluster settings.
    ListSettings = GET "/v1/config" -> Answer<Settings>;

    /// Change a cluster setting.
    ChangeSetting { name: String } = PUT "/v1/config/{name}"
        body(Value) -> Answer<BTreeMap<String, Value>>;

    // Drills

    /// Get this master's drill status.
    ShowDrill = GET "/v1/drill" -> Answer<DrillView>;

    /// Perform a drill step on this master.
    PerformDrillStep = POST "/v1/drill" body(DrillRequest) -> Answer<DrillView>;

    /// List the drill reports on this master.
    ListDrillReports = GET "/v1/drills" -> Answer<Vec<ReportSummary>>;

    /// Get a drill report.
    ShowDrillReport { name: String } = GET "/v1/drills/{name}" -> Answer<Value>;

    /// Store a drill report on this master.
    StoreDrillReport { name: String } = POST "/v1/drills/{name}"
        body(Value) -> Answer<ReportSummary>;

    // API tokens

    /// List API tokens, without their secrets.
    ListTokens = GET "/v1/tokens" -> Answer<Vec<TokenRecord>>;

    /// Create an API token.
    CreateToken = POST "/v1/tokens" body(TokenRequest) -> Answer<NewToken>;

    /// Revoke an API token by its id or name.
    RevokeToken { id: String } = DELETE "/v1/tokens/{id}" -> Answer<TokenRecord>;

    // Events and webhooks

    /// Stream cluster events, in the same order on every master.
    StreamEvents = GET "/v1/events" query(EventStreamQuery) -> Events<Event>;

    /// Send an event.
    SendEvent = POST "/v1/events" body(SendEventRequest) -> Answer<EventReceipt>;

    /// List past events.
    ListEvents = GET "/v1/event-history" query(EventHistoryQuery) -> Answer<EventHistory>;

    /// List webhooks, without their secrets.
    ListWebhooks = GET "/v1/webhooks" -> Answer<Vec<Webhook>>;

    /// Create or replace a webhook.
    CreateWebhook = POST "/v1/webhooks" body(CreateWebhookRequest) -> Answer<Webhook>;

    /// Delete a webhook.
    DeleteWebhook { name: String } = DELETE "/v1/webhooks/{name}" -> Answer<String>;

    // Backups

    /// Download a backup of the cluster.
    DownloadBackup = GET "/v1/backup" -> Download<Binary>;
}

declare! {
    /// The method and the path of each endpoint for monitoring that Saltern's own clients call.
    const MONITORING;

    /// Get this master's metrics in the text format of Prometheus.
    DownloadMetrics = GET "/metrics" -> Download<Text>;

    /// Check that this master is ready for requests.
    CheckReadiness = GET "/readyz" query(ReadinessQuery) -> Download<Text>;

    /// Check that this master's process responds.
    CheckLiveness = GET "/livez" -> Download<Text>;
}
