//! Tests of publishing, on one master with repositories in memory.

mod binaries;
mod checks;
mod isolation;
mod overlay;
mod permissions;

use crate::publish::{Pusher, SourceChange, Sources};
use saltern_api_types::files::PushResult;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::pillar::PillarConfig;
use saltern_config::sources::SourcesConfig;
use saltern_fileserver::testing::TestCluster;
use saltern_model::access::{Actor, Grant, Role};
use saltern_render::Pillars;
use saltern_repository::View;
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::files::{Environment, Source, SourceKind, TreeKind};
use std::sync::Arc;

/// A test cluster of one master, with helpers that change the environment `base` of one tree.
struct Fixture {
    cluster: TestCluster,
    sources: Arc<Sources>,
    tree: TreeKind,
}

impl Fixture {
    async fn start() -> Self {
        // The limit is large so that the repository counts as nearly empty. Otherwise a token's
        // quota would be measured with git.
        let config = SourcesConfig { repository_bytes_max: 1 << 30, ..SourcesConfig::default() };
        Self::with_config(TreeKind::Files, config).await
    }

    /// Starts a master with the setting `strict`.
    async fn strict() -> Self {
        let fixture = Self::start().await;
        let set = SettingsCommand::Set { name: "strict".into(), value: true.into() };
        fixture.cluster.master.apply(Command::Settings(set)).await;
        fixture
    }

    async fn with_config(tree: TreeKind, config: SourcesConfig) -> Self {
        let cluster = TestCluster::start().await;
        let files = cluster.files.clone();
        let ring = Arc::clone(&cluster.master.ring);
        let io = cluster.master.io.clone();

        let pillars = Pillars::new(PillarConfig::default(), files.clone(), ring, io);
        let sources = Sources::new(files, pillars, config, cluster.data_dir.path());
        Self { cluster, sources, tree }
    }

    /// Builds a change that replaces the current source of `kind` with `files`, given as (path,
    /// content) pairs.
    fn change(&self, kind: SourceKind, files: &[(&str, &str)]) -> SourceChange {
        let source = Source {
            kind,
            name: "main".into(),
            rank: self.sources.config.rank(self.tree, kind, 0),
            layer: self.cluster.store(self.tree, files),
            commit: None,
            master: None,
            top_file: None,
        };

        SourceChange {
            tree: self.tree,
            environment: Environment::base(),
            kind,
            expected: self.sources.sources_of_kind(self.tree, &Environment::base(), kind),
            sources: vec![source],
            subject: "test".into(),
            forced: false,
            actor: None,
            notes: Vec::new(),
        }
    }

    async fn publish(
        &self,
        kind: SourceKind,
        files: &[(&str, &str)],
    ) -> Result<PushResult, ApiError> {
        self.sources.publish(self.change(kind, files)).await
    }

    /// Returns the content of `path` in the current revision, if there is such a file.
    fn read(&self, path: &str) -> Option<String> {
        let commit = self.cluster.current(self.tree, "base")?;
        let repository = Arc::clone(self.cluster.files.repository(self.tree));
        let content = View::open(repository, commit).unwrap().read(path).unwrap()?;
        Some(String::from_utf8(content).unwrap())
    }
}

/// Returns a pusher named `ada` with the permissions of `grant`.
fn pusher_with(grant: Grant) -> Pusher {
    Pusher { actor: Actor { name: "ada".into(), role: grant.role, token: None }, grant }
}

/// Returns an operator whose token was created with `--push PATTERN`.
fn operator(pattern: &str) -> Pusher {
    pusher_with(Grant { push: vec![pattern.into()], ..Grant::from_role(Role::Operator) })
}
