//! `saltern schemas DIR`: writes JSON Schemas (draft 2020-12) for the output of `-o json` and
//! `-o ndjson`. The schemas are derived from the types that the commands print.
//!
//! `NOUN-VERB.json` describes the JSON document of a command. `NOUN-VERB.line.json` describes one
//! line of its ndjson output, and exists only if a line differs from the document.

use super::automation::minions::MinionEntry;
use super::{audit, cluster, debug, doctor, drill, job, minion, snapshot, tally};
use saltern_api_types::changes::JobChanges;
use saltern_api_types::files::{EnvironmentView, FileChange, FileView, PushResult};
use saltern_api_types::member::SecretsView;
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::reactor::{AutomationChanges, AutomationView, EventReport};
use saltern_api_types::revisions::{HostRevisions, RevisionSummary};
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
        ("assess", single::<saltern_wire::migration::Assessment>()),
        ("audit", list::<AuditEntry>()),
        ("audit-verify", single::<audit::Verdict>()),
        ("automation-list", list::<AutomationView>()),
        ("automation-push", single::<AutomationChanges>()),
        ("automation-show", single::<AutomationView>()),
        ("beacon-list", list::<MinionEntry>()),
        ("cluster-change", single::<cluster::member::Change>()),
        ("cluster-confirm-clock", single::<saltern_api_types::clock::ClockStatus>()),
        ("cluster-forecast", single::<Forecast>()),
        ("cluster-join-token", single::<JoinTokenView>()),
        ("cluster-secrets", single::<SecretsView>()),
        ("cluster-status", single::<cluster::status::Status>()),
        ("command-list", list::<saltern_model::saved_command::SavedCommand>()),
        ("config-get", single::<Settings>()),
        ("debug-bundle", single::<debug::Bundled>()),
        ("doctor", list::<doctor::Finding>()),
        ("drill-list", list::<Scenario>()),
        ("drill-plan", single::<drill::pages::PlanDocument>()),
        ("drill-report", list::<drill::pages::RunLine>()),
        ("drill-run", single::<Report>()),
        ("enrolment-list", list::<Enrolment>()),
        ("event-watch", single::<Event>()),
        ("event-list", list::<Event>()),
        ("event-send", single::<saltern_api_types::event::EventReceipt>()),
        ("webhook-create", single::<super::webhook::NewWebhook>()),
        ("webhook-list", list::<saltern_model::webhook::Webhook>()),
        ("event-why", single::<EventReport>()),
        ("files-diff", list::<FileChange>()),
        ("files-environments", list::<EnvironmentView>()),
        ("files-list", list::<FileView>()),
        ("files-log", list::<RevisionSummary>()),
        ("files-push", single::<PushResult>()),
        ("freeze", list::<saltern_model::freeze::FreezeView>()),
        ("freezes", single::<saltern_api_types::obstacle::ObstacleReport>()),
        ("gateway-init", single::<saltern_api_types::gateway::GatewayKeyChange>()),
        ("gateway-status", single::<saltern_api_types::gateway::GatewayView>()),
        ("import", list::<saltern_salt_config::ImportReport>()),
        ("import-keys", single::<super::import_keys::KeyReport>()),
        ("job-active", with_lines::<JobPage, JobSummary>()),
        ("job-give-up", single::<saltern_api_types::GiveUpResult>()),
        ("job-list", with_lines::<JobPage, JobSummary>()),
        ("job-show", single::<JobView>()),
        ("job-why", list::<job::Problem>()),
        ("job-why-minion", with_lines::<JobHistory, HistoryStep>()),
        ("key-list", list::<KeyView>()),
        ("key-show", list::<KeyView>()),
        ("machine-apply", single::<super::machine::Report>()),
        ("machine-list", with_lines::<MachineList, Machine>()),
        ("machine-providers", list::<ProviderStatus>()),
        ("mine-get", with_lines::<Map, MineEntry>()),
        ("minion-adopt", list::<minion::adopt::AdoptedHost>()),
        ("minion-binaries", list::<saltern_model::binary::BinaryView>()),
        ("minion-grain-changes", list::<saltern_model::host::GrainChange>()),
        ("minion-install", list::<minion::install::HostReport>()),
        ("minion-inventory", list::<saltern_api_types::host::HostView>()),
        ("minion-revisions", list::<HostRevisions>()),
        ("minion-runs", list::<saltern_model::host::StateRun>()),
        ("minion-list", with_lines::<MinionList, MinionView>()),
        ("minion-move", single::<minion::moving::MoveReport>()),
        ("minion-show", single::<MinionView>()),
        ("orchestration-list", with_lines::<OrchestrationPage, OrchestrationSummary>()),
        ("orchestration-show", single::<OrchestrationView>()),
        ("peer-list", list::<saltern_api_types::wording::PeerPermissionView>()),
        ("plan", single::<JobChanges>()),
        ("pillar-explain", single::<saltern_api_types::pillar::PillarView>()),
        ("preview", single::<saltern_api_types::branch::PreviewReport>()),
        ("reactor-history", list::<ReactionRecord>()),
        ("reactor-list", list::<AutomationView>()),
        ("reactor-retry", single::<ReactionRecord>()),
        ("reactor-try", list::<saltern_api_types::automation::Trial>()),
        ("returner-list", list::<AutomationView>()),
        ("returner-show", single::<AutomationView>()),
        ("rollout-list", list::<RolloutSummary>()),
        ("rollout-preview", single::<RolloutPreview>()),
        ("rollout-show", single::<RolloutView>()),
        ("run", with_lines::<tally::RunDocument, tally::RunLine>()),
        ("schedule-history", list::<ReactionRecord>()),
        ("schedule-list", list::<AutomationView>()),
        ("schedule-list-minions", list::<MinionEntry>()),
        ("schedule-run", single::<ReactionRecord>()),
        ("ssh-attach", single::<super::ssh::AttachEvent>()),
        ("ssh-plan", single::<super::ssh::PlanDocument>()),
        ("ssh-run", with_lines::<super::ssh::RunDocument, super::ssh::RunLine>()),
        ("schedule-show", single::<AutomationView>()),
        ("secret-list", list::<saltern_model::secret::SecretRecord>()),
        ("snapshot-inspect", single::<snapshot::ArchiveFacts>()),
        ("state-test", list::<saltern_wire::migration::TestCase>()),
        ("stats-group", with_lines::<GroupStatistics, Graph>()),
        ("stats-host", with_lines::<HostStatistics, Graph>()),
        ("stats-top", with_lines::<Ranking, RankedHost>()),
        ("token-list", list::<TokenRecord>()),
        ("token-whoami", single::<WhoAmI>()),
        ("unfreeze", single::<saltern_model::freeze::UnfreezeResult>()),
        ("window-list", list::<saltern_model::automation::window::WindowView>()),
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
