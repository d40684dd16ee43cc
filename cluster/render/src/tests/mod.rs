//! End-to-end tests of pillar rendering on one in-memory master. Templates run in the test's own
//! process.

mod caching;
mod environments;
mod errors;
mod jobs;
mod left_out;
mod master_options;
mod merging;
mod missing;
mod options;
mod orchestrations;
mod preview;
mod reactions;
mod repositories;
mod secrets;
mod warnings;

use crate::Pillars;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_fileserver::testing::TestCluster;
use saltern_model::secret::SecretReaders;
use saltern_sls::data::unpack_to_json;
use saltern_store::command::{Command, MinionCommand};
use saltern_store::pillar::PillarCommand;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::pillar::{Pillar, PillarRequest};
use saltern_wire::session::CallError;
use saltern_wire::{MinionId, Ordinal, Value, decode};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A top file that gives `app.sls` to every minion.
const TOP: (&str, &str) = ("top.sls", "base:\n  '*': [app]\n");

/// A master with one accepted minion, `web-1`, whose grain `os` is `Debian`.
struct Fixture {
    cluster: TestCluster,
    pillars: Pillars,
    minion: MinionId,
    ordinal: Ordinal,
    requests: AtomicU64,
}

impl Fixture {
    async fn start() -> Self {
        Self::with_config(PillarConfig::default()).await
    }

    async fn with_config(config: PillarConfig) -> Self {
        let cluster = TestCluster::start().await;
        let ring = Arc::clone(&cluster.master.ring);
        let pillars = Pillars::new(config, cluster.files.clone(), ring, cluster.master.io.clone());

        let minion = MinionId::new("web-1").unwrap();
        let ordinal = cluster.master.accept(&minion).await;

        let fixture = Self { cluster, pillars, minion, ordinal, requests: AtomicU64::new(0) };
        fixture.report_grains(json!({"os": "Debian"})).await;
        fixture
    }

    /// Applies `command` with a short pause before and after, so that no other command has the same
    /// logical time.
    async fn apply(&self, command: Command) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        self.cluster.master.apply(command).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    /// Changes the cluster's `settings`, which are a JSON object.
    async fn set(&self, settings: Value) {
        for (name, value) in settings.as_object().unwrap().clone() {
            let set = saltern_store::command::SettingsCommand::Set { name, value };
            self.apply(Command::Settings(set)).await;
        }
    }

    async fn report_grains(&self, grains: Value) {
        let facts = MinionCommand::Facts {
            minion: self.minion.clone(),
            incarnation: 1,
            version: "1.0.0".into(),
            facts: grains.as_object().unwrap().clone().into(),
        };
        self.apply(Command::Minion(facts)).await;
    }

    /// Sets the secret `db`, and gives it to the minions whose id matches `readers`.
    async fn set_secret(&self, value: &str, readers: &str) {
        let master = &self.cluster.master;
        let keys = DataKeys::load(master.consensus.tables(), &master.ring).unwrap();
        let set = PillarCommand::SetSecret {
            name: "db".into(),
            value: Some(keys.seal(value, &*master.io.entropy)),
            readers: Some(SecretReaders {
                minions: vec![readers.into()],
                ..SecretReaders::default()
            }),
        };
        self.apply(Command::Pillar(set)).await;
    }

    async fn push(&self, environment: &str, files: &[(&str, &str)]) -> ObjectId {
        self.cluster.push(TreeKind::Pillar, environment, files).await
    }

    /// Makes `app` the only pillar file of every minion.
    async fn push_app(&self, app: &str) -> ObjectId {
        self.push("base", &[TOP, ("app.sls", app)]).await
    }

    /// Opens a job for the minion, pinned to the current revisions of the file trees. `by_admin`
    /// says whether an admin submitted it, and `keywords` is a JSON object with its keyword
    /// arguments.
    async fn open_job(&self, by_admin: bool, keywords: Value) -> Job {
        let keywords = keywords.as_object().unwrap().clone();
        let job = Job { by_admin, keywords, ..self.cluster.master.job_for(self.ordinal) };
        self.cluster.master.open(&job).await;
        job
    }

    /// Returns the pillar that the minion gets outside a job.
    async fn pillar(&self) -> Result<Value, CallError> {
        self.request(None, None).await
    }

    /// Returns the pillar that the minion gets for `job`, under `pillarenv`.
    async fn request(
        &self,
        job: Option<&Job>,
        pillarenv: Option<&str>,
    ) -> Result<Value, CallError> {
        let request = PillarRequest {
            job: job.map(|job| job.jid),
            environment: pillarenv.map(|name| Environment::new(name).unwrap()),
            saltenv: job.and_then(|job| job.keywords.get("saltenv")?.as_str()?.parse().ok()),
            asked: self.requests.fetch_add(1, Ordering::Relaxed),
            ..PillarRequest::default()
        };

        let part = self.pillars.serve(&self.minion, self.ordinal, request).await?;

        let pillar: Pillar = decode(&part.bytes).unwrap();
        Ok(unpack_to_json(pillar.data))
    }
}

/// Returns the error message that the minion receives for a pillar that does not render. Panics on
/// any other result.
#[track_caller]
fn message(result: Result<Value, CallError>) -> String {
    let Err(CallError::Invalid(message)) = result else { panic!("{result:?}") };
    message
}
