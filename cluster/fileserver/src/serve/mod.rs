//! The state tree as minions read it.
//!
//! ```text
//!   (revision, path) ─▶ usable, and here? ─▶ id ─┬─ up to 1 MiB ─▶ from memory, read from git once
//!                                                └─ larger ──────▶ from a plain file, laid out once
//! ```
//!
//! **Invariants.** Only what a usable revision of the state tree has at a path is served: no
//! pillar, no history, nothing by id. Nothing is kept for a minion, and every cache has a bound.

mod large;
mod received;

use crate::handle::{Files, Unavailable};
use large::LargeFiles;
use saltern_repository::{Recent, Repository, RepositoryError, TreeCache, View, read_commit};
use saltern_wire::MinionId;
use saltern_wire::fetch::{FileAnswer, FileCall, ObjectName, Part, Push, Read};
use saltern_wire::files::{ObjectId, ObjectKind, TreeKind};
use saltern_wire::limits::{FETCH_PART_BYTES_MAX, OBJECTS_PER_READ_MAX};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Largest file that is served from memory, in bytes.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Bytes of objects in memory.
const MEMORY_BYTES_MAX: u64 = 64 << 20;

/// What an object in memory weighs besides its content, in bytes.
const OBJECT_OVERHEAD_BYTES: u64 = 256;

/// Revisions that stay open. Their parsed directories are in one shared cache.
const VIEWS_MAX: u64 = 8;

/// Reads that hold a thread at one time.
const READERS_MAX: usize = 4;

/// How long a majority may take to confirm which revisions are current.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);

/// Why a minion gets no answer here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unserved {
    /// No master would answer.
    Invalid(String),
    /// Another master may.
    Elsewhere(String),
}

impl From<Unavailable> for Unserved {
    fn from(unavailable: Unavailable) -> Self {
        match unavailable {
            Unavailable::Unusable(_) => Self::Invalid(unavailable.to_string()),
            Unavailable::Lacking(_) => Self::Elsewhere(unavailable.to_string()),
        }
    }
}

impl From<RepositoryError> for Unserved {
    fn from(error: RepositoryError) -> Self {
        if let RepositoryError::Refused(cause) = error {
            Self::Invalid(cause)
        } else {
            Self::Elsewhere(error.to_string())
        }
    }
}

/// Answers the [`FileCall`]s of this master's minions.
pub struct FileServer {
    files: Files,
    name: String,
    objects: Arc<Objects>,
    large: LargeFiles,
    readers: Semaphore,
    /// The directory of what minions push. One part is written at a time, so that none passes a
    /// quota beside another.
    received: Arc<Mutex<PathBuf>>,
}

/// What was read from the repository lately.
struct Objects {
    /// By revision: the id of its commit's tree, and its directories.
    views: Recent<(ObjectId, Arc<View>)>,
    trees: Arc<TreeCache>,
    contents: Recent<Content>,
}

#[derive(Clone)]
enum Content {
    Small(Arc<[u8]>),
    Large { id: ObjectId, size: u64 },
}

impl FileServer {
    /// For the master `name`.
    pub fn new(
        files: Files,
        name: &str,
        data_dir: &Path,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let trees = files.tree_cache(TreeKind::Files);
        Self {
            large: LargeFiles::new(files.clone(), data_dir, tasks, stop),
            files,
            name: name.into(),
            objects: Arc::new(Objects {
                views: Recent::new(VIEWS_MAX),
                trees,
                contents: Recent::new(MEMORY_BYTES_MAX),
            }),
            readers: Semaphore::new(READERS_MAX),
            received: Arc::new(Mutex::new(data_dir.join("minions"))),
        }
    }

    /// Answers one call of an accepted minion.
    pub async fn answer(&self, minion: &MinionId, call: FileCall) -> Result<FileAnswer, Unserved> {
        match call {
            FileCall::Revisions => {
                let consensus = self.files.consensus();
                consensus
                    .confirm(CONFIRM_WITHIN)
                    .await
                    .map_err(|error| Unserved::Elsewhere(error.to_string()))?;
                Ok(FileAnswer::Revisions(consensus.tables().revisions()))
            }
            FileCall::Read(read) => self.read(read).await.map(FileAnswer::Parts),
            FileCall::Push(push) => {
                let bytes = self.receive(minion.clone(), push).await.map_err(Unserved::Invalid)?;
                Ok(FileAnswer::Received { master: self.name.clone(), bytes })
            }
        }
    }

    async fn read(&self, read: Read) -> Result<Vec<Part>, Unserved> {
        if !(1..=OBJECTS_PER_READ_MAX).contains(&read.objects.len()) {
            let count = read.objects.len();
            return Err(Unserved::Invalid(format!(
                "a read names {count} objects: ask for 1 to {OBJECTS_PER_READ_MAX}"
            )));
        }

        self.files.require(TreeKind::Files, read.revision).await?;
        let mut offset = read.offset;

        let mut room = read.length.min(FETCH_PART_BYTES_MAX) as u64;
        let contents = {
            let _turn = self.readers.acquire().await;
            let objects = Arc::clone(&self.objects);
            if room == 0 {
                return Ok(self
                    .files
                    .with(TreeKind::Files, move |repository| objects.sizes(repository, &read))
                    .await?);
            }

            self.files
                .with(TreeKind::Files, move |repository| objects.find(repository, &read, room))
                .await?
        };

        let mut parts = Vec::new();
        for content in contents {
            let size = content.size();
            let start = std::mem::take(&mut offset).min(size);
            let end = size.min(start + room);
            let body = match content {
                Content::Small(bytes) => bytes[start as usize..end as usize].to_vec(),
                Content::Large { id, size } => self.large.read(id, size, start..end).await?,
            };
            room -= end - start;
            parts.push(Part { size, body });
        }

        Ok(parts)
    }

    async fn receive(&self, minion: MinionId, push: Push) -> Result<u64, String> {
        let quota = self.files.consensus().tables().settings().file_recv_bytes_max;
        if quota == 0 {
            return Err("masters take no files from minions: allow it with `saltern config set \
                        file_recv_bytes_max BYTES`"
                .into());
        }

        let dir = Arc::clone(&self.received).lock_owned().await;
        let limits = received::Limits {
            quota,
            room_bytes: self.files.local(TreeKind::Files).room_bytes(),
            now: UNIX_EPOCH
                + Duration::from_micros(self.files.consensus().clock().wall_unix_micros()),
        };

        let stored =
            tokio::task::spawn_blocking(move || received::store(&dir, &minion, &push, limits))
                .await;
        stored.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

impl Objects {
    /// The objects of `read`, until they fill `room` bytes.
    fn find(
        &self,
        repository: &Arc<dyn Repository>,
        read: &Read,
        mut room: u64,
    ) -> Result<Vec<Content>, RepositoryError> {
        let mut contents = Vec::new();
        for name in &read.objects {
            let content = self.content(&**repository, self.id(repository, read.revision, name)?)?;
            room = room.saturating_sub(content.size());
            contents.push(content);
            if room == 0 {
                break;
            }
        }
        Ok(contents)
    }

    /// An empty part of each object of `read`. No content is read, and no large file is laid out.
    fn sizes(
        &self,
        repository: &Arc<dyn Repository>,
        read: &Read,
    ) -> Result<Vec<Part>, RepositoryError> {
        let ids = read.objects.iter().map(|name| self.id(repository, read.revision, name));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;
        let infos = repository.infos(&ids)?.into_iter().zip(ids);
        infos
            .map(|(info, id)| {
                Ok(Part { size: info.ok_or(RepositoryError::Missing(id))?.size, body: Vec::new() })
            })
            .collect()
    }

    fn id(
        &self,
        repository: &Arc<dyn Repository>,
        revision: ObjectId,
        name: &ObjectName,
    ) -> Result<ObjectId, RepositoryError> {
        let (root, view) = self.view(repository, revision)?;
        let id = match name {
            ObjectName::Commit => Some(revision),
            ObjectName::Root => Some(root),
            ObjectName::Modes => view.root().modes,
            ObjectName::Path(path) => view.entry(path)?.map(|entry| entry.id),
        };

        id.ok_or_else(|| {
            RepositoryError::Refused(format!("the revision {revision} has no {name:?}"))
        })
    }

    fn view(
        &self,
        repository: &Arc<dyn Repository>,
        revision: ObjectId,
    ) -> Result<(ObjectId, Arc<View>), RepositoryError> {
        if let Some(view) = self.views.get(revision) {
            return Ok(view);
        }
        let view =
            Arc::new(View::open_with(Arc::clone(repository), revision, Arc::clone(&self.trees))?);
        Ok(self.views.insert(revision, (read_commit(&**repository, revision)?.tree, view), 1))
    }

    fn content(
        &self,
        repository: &dyn Repository,
        id: ObjectId,
    ) -> Result<Content, RepositoryError> {
        if let Some(content) = self.contents.get(id) {
            return Ok(content);
        }

        let info = repository.infos(&[id])?.pop().flatten().ok_or(RepositoryError::Missing(id))?;
        Ok(if info.kind == ObjectKind::Blob && info.size > SMALL_BYTES_MAX {
            self.contents.insert(id, Content::Large { id, size: info.size }, OBJECT_OVERHEAD_BYTES)
        } else {
            self.contents.insert(
                id,
                Content::Small(repository.read(id)?.content.into()),
                info.size + OBJECT_OVERHEAD_BYTES,
            )
        })
    }
}

impl Content {
    fn size(&self) -> u64 {
        match self {
            Self::Small(bytes) => bytes.len() as u64,
            Self::Large { size, .. } => *size,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use saltern_store::command::{Command, SettingsCommand};

    const TREE: TreeKind = TreeKind::Files;

    /// Answers one call of the minion `web-1`.
    async fn call(cluster: &TestCluster, call: FileCall) -> Result<FileAnswer, Unserved> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let data_dir = cluster.data_dir.path();
        let server = FileServer::new(cluster.files.clone(), "m1", data_dir, &tasks, &stop);
        server.answer(&MinionId::new("web-1").unwrap(), call).await
    }

    /// Returns a read of `paths` from their beginning, with no limit of its own.
    fn read_of(revision: ObjectId, paths: &[&str]) -> Read {
        let objects = paths.iter().map(|path| ObjectName::Path((*path).into())).collect();
        Read { revision, objects, offset: 0, length: usize::MAX }
    }

    /// Returns an answer with these parts, each given as the size of its object and its bytes.
    fn parts(parts: &[(u64, &str)]) -> Result<FileAnswer, Unserved> {
        let part = |(size, body): &(u64, &str)| Part { size: *size, body: body.as_bytes().into() };
        Ok(FileAnswer::Parts(parts.iter().map(part).collect()))
    }

    fn push_of(path: &str, content: &str) -> FileCall {
        let id = ObjectId::of(ObjectKind::Blob, content.as_bytes()).unwrap();
        let part = Part { size: content.len() as u64, body: content.into() };
        FileCall::Push(Push { path: path.into(), id, offset: 0, part })
    }

    async fn allow_pushes(cluster: &TestCluster) {
        let set = SettingsCommand::Set { name: "file_recv_bytes_max".into(), value: 4096.into() };
        cluster.master.apply(Command::Settings(set)).await;
    }

    #[track_caller]
    fn assert_invalid(answer: Result<FileAnswer, Unserved>, words: &str) {
        let Err(Unserved::Invalid(cause)) = answer else { panic!("{answer:?}") };
        assert!(cause.contains(words), "{cause}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_read_at_the_revision_that_the_minion_names() {
        let cluster = TestCluster::start().await;
        let earlier = cluster.push(TREE, "base", &[("web/motd", "old")]).await;
        cluster.push(TREE, "base", &[("web/motd", "newer")]).await;

        let answer = call(&cluster, FileCall::Read(read_of(earlier, &["web/motd"]))).await;

        assert_eq!(answer, parts(&[(3, "old")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_revision_of_the_pillar_is_not_served() {
        let cluster = TestCluster::start().await;
        let pillar = cluster.push(TreeKind::Pillar, "base", &[("db.sls", "password: x")]).await;

        let answer = call(&cluster, FileCall::Read(read_of(pillar, &["db.sls"]))).await;

        assert_invalid(answer, "is not a usable revision");
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_commit_that_is_no_revision_is_not_served() {
        let cluster = TestCluster::start().await;
        let commit = cluster.store(TREE, &[("motd", "hello")]);
        cluster.repository(TREE).hold(commit).unwrap();

        let answer = call(&cluster, FileCall::Read(read_of(commit, &["motd"]))).await;

        assert_invalid(answer, "is not a usable revision");
    }

    #[tokio::test(start_paused = true)]
    async fn a_path_cannot_leave_the_revision() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("web/motd", "hello")]).await;

        let answer = call(&cluster, FileCall::Read(read_of(revision, &["web/../../motd"]))).await;

        assert_invalid(answer, "contains `..`");
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_of_too_many_objects_is_refused() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("motd", "hello")]).await;

        let read = read_of(revision, &["motd"; OBJECTS_PER_READ_MAX + 1]);
        let answer = call(&cluster, FileCall::Read(read)).await;

        assert_invalid(answer, "objects: ask for 1 to");
    }

    #[tokio::test(start_paused = true)]
    async fn the_offset_applies_to_the_first_object_and_the_length_to_all() {
        let cluster = TestCluster::start().await;
        let revision =
            cluster.push(TREE, "base", &[("a", "abcd"), ("b", "efgh"), ("c", "i")]).await;

        let read = Read { offset: 1, length: 5, ..read_of(revision, &["a", "b", "c"]) };
        let answer = call(&cluster, FileCall::Read(read)).await;

        assert_eq!(answer, parts(&[(4, "bcd"), (4, "ef")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_of_length_zero_gives_only_sizes() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("a", "abcd"), ("b", "ef")]).await;

        let read = Read { length: 0, ..read_of(revision, &["a", "b"]) };
        let answer = call(&cluster, FileCall::Read(read)).await;

        assert_eq!(answer, parts(&[(4, ""), (2, "")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_file_is_served_from_any_offset_in_bounded_parts() {
        let cluster = TestCluster::start().await;
        let content = "0123456789".repeat(110_000);
        let revision = cluster.push(TREE, "base", &[("large", &content)]).await;

        let read = Read { offset: 3, ..read_of(revision, &["large"]) };
        let answer = call(&cluster, FileCall::Read(read)).await;

        let expected = parts(&[(1_100_000, &content[3..3 + FETCH_PART_BYTES_MAX])]);
        assert!(answer == expected, "the part differs");
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_file_sends_the_minion_to_another_master() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("motd", "hello")]).await;
        cluster.repository(TREE).damage(ObjectId::of(ObjectKind::Blob, b"hello").unwrap());

        let answer = call(&cluster, FileCall::Read(read_of(revision, &["motd"]))).await;

        assert!(matches!(answer, Err(Unserved::Elsewhere(_))), "{answer:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn minions_cannot_push_files_by_default() {
        let cluster = TestCluster::start().await;

        let answer = call(&cluster, push_of("etc/motd", "hello")).await;

        assert_invalid(answer, "masters take no files from minions");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pushed_file_is_kept_in_the_directory_of_its_minion() {
        let cluster = TestCluster::start().await;
        allow_pushes(&cluster).await;

        let answer = call(&cluster, push_of("/etc/motd", "hello")).await;

        let kept = cluster.data_dir.path().join("minions/web-1/files/etc/motd");
        assert_eq!(answer, Ok(FileAnswer::Received { master: "m1".into(), bytes: 5 }));
        assert_eq!(std::fs::read_to_string(kept).unwrap(), "hello");
    }

    #[tokio::test(start_paused = true)]
    async fn a_minion_cannot_push_into_the_directory_of_another_one() {
        let cluster = TestCluster::start().await;
        allow_pushes(&cluster).await;

        let answer = call(&cluster, push_of("../../db-1/files/motd", "hello")).await;

        assert_invalid(answer, "contains `..`");
    }
}
