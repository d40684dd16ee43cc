//! `saltern generate schemas DIR`: writes JSON Schemas (draft 2020-12) for the output of `-o json`
//! and
//! `-o ndjson`. The schemas are derived from the types that the commands print.
//!
//! `NOUN-VERB.json` describes the JSON document of a command. `NOUN-VERB.line.json` describes one
//! line of its ndjson output, and exists only if a line differs from the document.

use super::automation::minions::MinionEntry;
use super::{audit, backup, cluster, doctor, drill, job, minion, tally};
use saltern_api_types::changes::JobChanges;
use saltern_api_types::files::{EnvironmentView, FileChange, FileView, PushResult};
use saltern_api_types::member::SecretsView;
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::packages::{
    MinionPackages, MinionPatchStatus, PackageGroup, PackageHistoryPage, PackageSearchPage,
    PackageView, PatchStatusPage,
};
use saltern_api_types::reactor::{AutomationChanges, AutomationView, EventReport};
use saltern_api_types::revisions::{MinionRevisions, RevisionSummary};
use saltern_api_types::statistics::{Graph, GroupStatistics, HostStatistics, RankedHost, Ranking};
use saltern_api_types::{
    Forecast, HistoryStep, JobHistory, JobPage, JobSummary, JobView, JoinTokenView, KeyView,
    MinionList, MinionView, WhoAmI,
};
use saltern_drill::report::Report;
use saltern_drill::scenario::Scenario;
use saltern_model::access::TokenRecord;
use saltern_model::audit::AuditEntry;
use saltern_model::automation::orchestration::{OrchestrationSummary, OrchestrationView};
use saltern_model::automation::reaction::ReactionRecord;
use saltern_model::cloud::{Machine, MachineList, ProviderStatus};
use saltern_model::enrolment::Enrolment;
use saltern_model::event::Event;
use saltern_model::packages::PackageChange;
use saltern_model::rollout::{RolloutPreview, RolloutSummary, RolloutView};
use saltern_model::settings::Settings;
use saltern_wire::Map;
use saltern_wire::mine::MineEntry;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use std::io;
use std::path::{Path, PathBuf};

/// Writes the output schemas of all commands into `dir`, and returns the paths of the files.
///
/// Creates `dir` if it is missing. Fails if the directory or a file cannot be written.
pub(super) fn write(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let commands = [
        ("access-check", single::<saltern_model::access::Grant>()),
        ("access-export", single::<saltern_model::access::AccessRules>()),
        ("access-push", single::<super::access::AccessChanges>()),
        ("apply", single::<JobChanges>()),
        ("apply-waves-dry-run", single::<RolloutPreview>()),
        ("audit", list::<AuditEntry>()),
        ("audit-verify", single::<audit::Verdict>()),
        ("automation-history", list::<ReactionRecord>()),
        ("automation-list", list::<AutomationView>()),
        ("automation-list-minions", list::<MinionEntry>()),
        ("automation-list-peer", list::<saltern_api_types::wording::PeerPermissionView>()),
        ("automation-list-window", list::<saltern_model::automation::window::WindowView>()),
        ("automation-push", single::<AutomationChanges>()),
        ("automation-retry", single::<ReactionRecord>()),
        ("automation-run", single::<ReactionRecord>()),
        ("automation-show", single::<AutomationView>()),
        ("automation-try", list::<saltern_api_types::automation::Trial>()),
        ("backup-show", single::<backup::ArchiveFacts>()),
        ("cluster-change", single::<cluster::member::Change>()),
        ("cluster-confirm-clock", single::<saltern_api_types::clock::ClockStatus>()),
        ("cluster-forecast", single::<Forecast>()),
        ("cluster-gateway-init", single::<saltern_api_types::gateway::GatewayKeyChange>()),
        ("cluster-gateway-status", single::<saltern_api_types::gateway::GatewayView>()),
        ("cluster-join-token", single::<JoinTokenView>()),
        ("cluster-secrets", single::<SecretsView>()),
        ("cluster-status", single::<cluster::status::Status>()),
        ("config-get", single::<Settings>()),
        ("doctor", list::<doctor::Finding>()),
        ("doctor-bundle", single::<doctor::bundle::Bundled>()),
        ("drill-list", list::<Scenario>()),
        ("drill-plan", single::<drill::pages::PlanDocument>()),
        ("drill-report", list::<drill::pages::RunLine>()),
        ("drill-run", single::<Report>()),
        ("event-follow", single::<Event>()),
        ("event-list", list::<Event>()),
        ("event-send", single::<saltern_api_types::event::EventReceipt>()),
        ("event-webhook-create", single::<super::webhook::NewWebhook>()),
        ("event-webhook-list", list::<saltern_model::webhook::Webhook>()),
        ("event-why", single::<EventReport>()),
        ("files-diff", list::<FileChange>()),
        ("files-environments", list::<EnvironmentView>()),
        ("files-list", list::<FileView>()),
        ("files-log", list::<RevisionSummary>()),
        ("files-push", single::<PushResult>()),
        ("files-test", list::<saltern_wire::migration::TestCase>()),
        ("freeze", list::<saltern_model::freeze::FreezeView>()),
        ("job-give-up", single::<saltern_api_types::GiveUpResult>()),
        ("job-list", with_lines::<JobPage, JobSummary>()),
        ("job-saved-list", list::<saltern_model::saved_command::SavedJob>()),
        ("job-show", single::<JobView>()),
        ("job-why", list::<job::Problem>()),
        ("job-why-minion", with_lines::<JobHistory, HistoryStep>()),
        ("key-enrolment-list", list::<Enrolment>()),
        ("key-list", list::<KeyView>()),
        ("key-show", list::<KeyView>()),
        ("machine-apply", single::<super::machine::Report>()),
        ("machine-list", with_lines::<MachineList, Machine>()),
        ("machine-providers", list::<ProviderStatus>()),
        ("migrate-adopt", list::<minion::adopt::AdoptedMinion>()),
        ("migrate-assess", single::<saltern_wire::migration::Assessment>()),
        ("migrate-import", list::<saltern_salt_config::ImportReport>()),
        ("migrate-import-keys", single::<super::import_keys::KeyReport>()),
        ("minion-binaries-list", list::<saltern_model::binary::BinaryView>()),
        ("minion-grain-changes", list::<saltern_model::host::GrainChange>()),
        ("minion-install", list::<minion::install::HostReport>()),
        ("minion-list", with_lines::<MinionList, MinionView>()),
        ("minion-mine", with_lines::<Map, MineEntry>()),
        ("minion-move", single::<minion::moving::MoveReport>()),
        ("minion-revisions", list::<MinionRevisions>()),
        ("minion-runs", list::<saltern_model::host::StateRun>()),
        ("minion-show", single::<MinionView>()),
        ("orchestration-list", with_lines::<OrchestrationPage, OrchestrationSummary>()),
        ("orchestration-show", single::<OrchestrationView>()),
        ("package-history", with_lines::<PackageHistoryPage, PackageChange>()),
        ("package-list", with_lines::<MinionPackages, PackageView>()),
        ("package-search", with_lines::<PackageSearchPage, PackageGroup>()),
        ("package-status", with_lines::<PatchStatusPage, MinionPatchStatus>()),
        ("pillar-explain", single::<saltern_api_types::pillar::PillarView>()),
        ("plan", single::<JobChanges>()),
        ("plan-branch", single::<saltern_api_types::branch::PreviewReport>()),
        ("rollout-list", list::<RolloutSummary>()),
        ("rollout-show", single::<RolloutView>()),
        ("run", with_lines::<tally::RunDocument, tally::RunLine>()),
        ("secret-list", list::<saltern_model::secret::SecretRecord>()),
        ("ssh-attach", single::<super::ssh::AttachEvent>()),
        ("ssh-plan", single::<super::ssh::PlanDocument>()),
        ("ssh-run", with_lines::<super::ssh::RunDocument, super::ssh::RunLine>()),
        ("stats-group", with_lines::<GroupStatistics, Graph>()),
        ("stats-host", with_lines::<HostStatistics, Graph>()),
        ("stats-top", with_lines::<Ranking, RankedHost>()),
        ("status", single::<super::status::Status>()),
        ("token-list", list::<TokenRecord>()),
        ("token-whoami", single::<WhoAmI>()),
        ("undo", single::<JobChanges>()),
        ("unfreeze", single::<saltern_model::freeze::UnfreezeResult>()),
    ];

    std::fs::create_dir_all(dir)?;
    let mut written = Vec::new();

    // Each command has a document schema, optionally followed by a line schema.
    for (name, schemas) in commands {
        for (extension, schema) in ["json", "line.json"].into_iter().zip(schemas) {
            let path = dir.join(name).with_extension(extension);
            std::fs::write(&path, format!("{:#}\n", schema.as_value()))?;
            written.push(path);
        }
    }

    Ok(written)
}

/// Returns the schema of a command that prints one `Document`, both as JSON and as ndjson.
fn single<Document: JsonSchema>() -> Vec<Schema> {
    vec![
        SchemaSettings::draft2020_12()
            .for_serialize()
            .into_generator()
            .into_root_schema_for::<Document>(),
    ]
}

/// Returns the two schemas of a command that prints a `Document` as JSON and `Line`s as ndjson.
fn with_lines<Document: JsonSchema, Line: JsonSchema>() -> Vec<Schema> {
    [single::<Document>(), single::<Line>()].concat()
}

/// Returns the two schemas of a command that prints an array of `Item`s as JSON and one `Item` per
/// line as ndjson.
fn list<Item: JsonSchema>() -> Vec<Schema> {
    with_lines::<Vec<Item>, Item>()
}
