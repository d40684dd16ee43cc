//! A master with in-memory repositories, for the tests of this crate and of the crates that depend
//! on it.

use crate::handle::Files;
use crate::local::Repositories;
use saltern_consensus::testing::SingleMaster;
use saltern_model::environment::Advance;
use saltern_repository::{MemoryRepository, layer};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use std::sync::Arc;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A test cluster of a single master with in-memory file and pillar repositories. Its methods panic
/// on failure.
pub struct TestCluster {
    /// The cluster's only master.
    pub master: SingleMaster,
    /// The handle to the master's revisions.
    pub files: Files,
    /// The master's data directory.
    pub data_dir: TempDir,
    files_repository: Arc<MemoryRepository>,
    pillar_repository: Arc<MemoryRepository>,
    reactor_repository: Arc<MemoryRepository>,
    binaries_repository: Arc<MemoryRepository>,
}

impl TestCluster {
    /// Starts the master, with no environments. Its tasks end with the runtime.
    pub async fn start() -> Self {
        let master = SingleMaster::start().await;
        let data_dir = TempDir::new().expect("a temporary directory");

        let files_repository = Arc::new(MemoryRepository::default());
        let pillar_repository = Arc::new(MemoryRepository::default());
        let reactor_repository = Arc::new(MemoryRepository::default());
        let binaries_repository = Arc::new(MemoryRepository::default());
        let repositories = Repositories {
            files: files_repository.clone(),
            pillar: pillar_repository.clone(),
            reactor: reactor_repository.clone(),
            binaries: binaries_repository.clone(),
        };

        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let files = Files::start(&master.consensus, &repositories, data_dir.path(), &tasks, &stop);
        Self {
            master,
            files,
            data_dir,
            files_repository,
            pillar_repository,
            reactor_repository,
            binaries_repository,
        }
    }

    /// Returns the repository of `tree`, so that a test can inspect or damage it.
    pub fn repository(&self, tree: TreeKind) -> &MemoryRepository {
        match tree {
            TreeKind::Files => &self.files_repository,
            TreeKind::Pillar => &self.pillar_repository,
            TreeKind::Reactor => &self.reactor_repository,
            TreeKind::Binaries => &self.binaries_repository,
        }
    }

    /// Writes `files`, given as pairs of path and content, to the repository as a commit, and
    /// returns its id. The commit does not become a revision.
    pub fn store(&self, tree: TreeKind, files: &[(&str, &str)]) -> ObjectId {
        let files: Vec<_> = files.iter().map(|(path, text)| (*path, text.as_bytes())).collect();
        layer::from_files(self.repository(tree), &files).expect("the paths are valid")
    }

    /// Builds the change that makes `commit` the next revision of `environment`, as if it had been
    /// pushed with git.
    pub fn next_revision(&self, tree: TreeKind, environment: &str, commit: ObjectId) -> Advance {
        let environment = Environment::new(environment).expect("a valid name");
        let record = self.master.consensus.tables().environment(tree, &environment);

        let source = Source {
            kind: SourceKind::Push,
            name: environment.to_string(),
            rank: 0,
            layer: commit,
            commit: None,
            master: None,
            top_file: None,
        };

        Advance {
            tree,
            environment,
            previous: record.map(|record| record.newest().version),
            commit,
            sources: vec![source],
            subject: "test".into(),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores: None,
            replaces: None,
        }
    }

    /// Makes `files` the current revision of `environment`, and returns the revision's id.
    pub async fn push(
        &self,
        tree: TreeKind,
        environment: &str,
        files: &[(&str, &str)],
    ) -> ObjectId {
        let commit = self.store(tree, files);
        let advance = self.next_revision(tree, environment, commit);
        self.files.advance(None, advance, None).await.expect("the revision is complete");
        commit
    }

    /// Returns the id of the current revision of `environment`, or `None` if it does not exist.
    pub fn current(&self, tree: TreeKind, environment: &str) -> Option<ObjectId> {
        let environment = Environment::new(environment).expect("a valid name");
        self.master.consensus.tables().current_revisions(tree).get(&environment).copied()
    }
}
