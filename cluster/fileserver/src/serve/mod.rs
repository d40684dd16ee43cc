//! Serves the file tree (`salt://`) to minions.
//!
//! ```text
//!   (revision, path) ─▶ usable and held? ─▶ id ─┬─ up to 1 MiB ─▶ cached in memory
//!                                               └─ larger ──────▶ extracted to a plain file
//! ```
//!
//! A minion can only read a path in a usable revision of the file tree or of a minion binary. It
//! cannot read pillar data, git history, or an object by its id. Reads leave no state for each
//! minion, and every cache has a size limit.

mod large;
mod received;

use crate::edits::EditsWaiter;
use crate::handle::{Files, RevisionUnavailable};
use large::LargeFiles;
use saltern_repository::{
    ObjectCache, Repository, RepositoryError, ResponseRanges, ServedRevision, TreeCache,
};
use saltern_system::panic;
use saltern_wire::MinionId;
use saltern_wire::fetch::{
    FileRequest, FileResponse, FileUploadPart, ObjectName, ObjectPart, ObjectReadRequest,
};
use saltern_wire::files::{ObjectId, ObjectKind, TreeKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The size in bytes up to which a file is served from memory.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// The maximum total size of the objects cached in memory, in bytes.
const MEMORY_BYTES_MAX: u64 = 64 << 20;

/// The memory that a cached object is assumed to use in addition to its content, in bytes.
const OBJECT_OVERHEAD_BYTES: u64 = 256;

/// The maximum number of file revisions whose directory views the file server caches. Their parsed
/// directories are in one shared cache.
const VIEWS_MAX: u64 = 8;

/// The maximum number of minion reads that may occupy a blocking thread at the same time.
const READERS_MAX: usize = 4;

/// The longest time to wait for a majority to confirm which revisions are current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why this master does not serve a minion's file request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServeError {
    /// The request is invalid, and every master would reject it.
    Invalid(String),
    /// This master cannot serve the request, but another master may.
    TryAnotherMaster(String),
}

impl From<RevisionUnavailable> for ServeError {
    fn from(unavailable: RevisionUnavailable) -> Self {
        match unavailable {
            RevisionUnavailable::Unusable(_) => Self::Invalid(unavailable.to_string()),
            RevisionUnavailable::Missing(_) => Self::TryAnotherMaster(unavailable.to_string()),
        }
    }
}

impl From<RepositoryError> for ServeError {
    fn from(error: RepositoryError) -> Self {
        if let RepositoryError::Refused(cause) = error {
            Self::Invalid(cause)
        } else {
            Self::TryAnotherMaster(error.to_string())
        }
    }
}

/// The server that handles the [`FileRequest`]s of this master's minions.
pub struct FileServer {
    files: Files,
    /// The name of this master.
    name: String,
    objects: Arc<ServedObjects>,
    large: LargeFiles,
    readers: Semaphore,
    /// The directory for files that minions upload with `cp.push`. The lock allows only one write
    /// at a time, so that concurrent writes cannot exceed a quota together.
    received: Arc<Mutex<PathBuf>>,
}

/// The caches of what was recently read from the repository.
struct ServedObjects {
    /// The open revisions by commit id.
    views: ObjectCache<Arc<ServedRevision>>,
    trees: Arc<TreeCache>,
    contents: ObjectCache<CachedObject>,
}

/// A cached git object: its bytes if it is small, or only its id and size if it is a large file.
#[derive(Clone)]
enum CachedObject {
    Small(Arc<[u8]>),
    Large { id: ObjectId, size: u64 },
}

impl FileServer {
    /// Creates the file server of the master called `name`. Temporary and uploaded files are stored
    /// in `data_dir`.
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
            objects: Arc::new(ServedObjects {
                views: ObjectCache::new(VIEWS_MAX),
                trees,
                contents: ObjectCache::new(MEMORY_BYTES_MAX),
            }),
            readers: Semaphore::new(READERS_MAX),
            received: Arc::new(Mutex::new(data_dir.join("minions"))),
        }
    }

    /// Handles one call of an accepted minion: listing the current revisions, reading files, or
    /// uploading part of a file.
    ///
    /// Fails with `Invalid` if the call is rejected, and with `TryAnotherMaster` if this master has
    /// no quorum, is missing the revision, or cannot read its repository.
    pub async fn handle_call(
        &self,
        minion: &MinionId,
        call: FileRequest,
    ) -> Result<FileResponse, ServeError> {
        match call {
            FileRequest::Revisions => {
                let consensus = self.files.consensus();
                consensus
                    .confirm(CONFIRM_TIMEOUT)
                    .await
                    .map_err(|error| ServeError::TryAnotherMaster(error.to_string()))?;

                // A stock minion asks again for each file. Its request for the pillar has waited.
                let tables = consensus.tables();
                let mut unchecked = Vec::new();
                let ordinal = tables.ordinal_of(minion);
                let is_stock = ordinal.is_some_and(|ordinal| tables.is_stock(ordinal));
                if !is_stock {
                    unchecked = self.files.wait_for_edits(EditsWaiter::Automatic).await;
                }

                let mut revisions = tables.revisions();
                revisions.stale.extend(unchecked);

                if let Some(ordinal) = ordinal.filter(|_| !is_stock)
                    && let Some(ages) = &mut revisions.ages
                {
                    ages.stops = tables
                        .environment_stops(ordinal)
                        .map_err(|error| ServeError::TryAnotherMaster(error.to_string()))?;
                }
                Ok(FileResponse::Revisions(revisions))
            }
            FileRequest::Read(read) => self.read(read).await.map(FileResponse::Parts),
            FileRequest::Push(push) => {
                let bytes =
                    self.receive(minion.clone(), push).await.map_err(ServeError::Invalid)?;
                Ok(FileResponse::Received { master: self.name.clone(), bytes })
            }
        }
    }

    /// Reads the requested objects of a revision, and returns one part for each until the requested
    /// length is used up.
    ///
    /// The offset applies only to the first object. A length of zero returns just the sizes of all
    /// objects.
    ///
    /// Fails like [`Self::handle_call`].
    pub async fn read(&self, read: ObjectReadRequest) -> Result<Vec<ObjectPart>, ServeError> {
        let mut ranges = ResponseRanges::of(&read)?;
        let tree = self.require_served(read.revision).await?;

        // Look up as many objects as fit into the response.
        let remaining_bytes = ranges.remaining_bytes();
        let contents = {
            let _permit = self.readers.acquire().await;
            let objects = Arc::clone(&self.objects);
            if remaining_bytes == 0 {
                return Ok(self
                    .files
                    .with_repository(tree, move |repository| objects.sizes(repository, &read))
                    .await?);
            }

            self.files
                .with_repository(tree, move |repository| {
                    objects.find(repository, &read, remaining_bytes)
                })
                .await?
        };

        // Cut each object to the requested range.
        let mut parts = Vec::new();
        for content in contents {
            let size = content.size();
            let range = ranges.take(size);
            let body = match content {
                CachedObject::Small(bytes) => {
                    bytes[range.start as usize..range.end as usize].to_vec()
                }
                CachedObject::Large { id, size } => self.large.read(tree, id, size, range).await?,
            };
            parts.push(ObjectPart { size, body });
        }

        Ok(parts)
    }

    /// Checks that minions may read `revision` and that this master holds it. Returns its tree.
    async fn require_served(&self, revision: ObjectId) -> Result<TreeKind, RevisionUnavailable> {
        let is_binary = || self.files.consensus().tables().is_usable(TreeKind::Binaries, revision);
        if !is_binary() {
            match self.files.require(TreeKind::Files, revision).await {
                // This master has just caught up with the log, and may have learned of a binary.
                Err(RevisionUnavailable::Unusable(_)) if is_binary() => {}
                checked => return checked.map(|()| TreeKind::Files),
            }
        }

        self.files.require(TreeKind::Binaries, revision).await?;
        Ok(TreeKind::Binaries)
    }

    /// Stores one part of a file that `minion` uploads with `cp.push`, and returns how many bytes
    /// of the file this master now has.
    ///
    /// Fails with a message for the minion if uploads are disabled or the part cannot be stored.
    async fn receive(&self, minion: MinionId, push: FileUploadPart) -> Result<u64, String> {
        let quota = self.files.consensus().tables().settings().file_recv_bytes_max;
        if quota == 0 {
            return Err(
                "file uploads from minions are disabled; enable them with `saltern config set \
                 file_recv_bytes_max BYTES`"
                    .into(),
            );
        }

        let dir = Arc::clone(&self.received).lock_owned().await;
        let limits = received::UploadLimits {
            quota,
            free_bytes: self.files.local(TreeKind::Files).writable_bytes(),
            now: UNIX_EPOCH
                + Duration::from_micros(self.files.consensus().clock().wall_unix_micros()),
        };

        let stored =
            panic::spawn_blocking(move || received::store(&dir, &minion, &push, limits)).await;
        stored.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

impl ServedObjects {
    /// Looks up the objects that `read` names, in order, until their total size reaches
    /// `remaining_bytes`.
    fn find(
        &self,
        repository: &Arc<dyn Repository>,
        read: &ObjectReadRequest,
        mut remaining_bytes: u64,
    ) -> Result<Vec<CachedObject>, RepositoryError> {
        let mut contents = Vec::new();
        for name in &read.objects {
            let content =
                self.content(&**repository, self.resolve(repository, read.revision, name)?)?;
            remaining_bytes = remaining_bytes.saturating_sub(content.size());
            contents.push(content);
            if remaining_bytes == 0 {
                break;
            }
        }
        Ok(contents)
    }

    /// Returns a part with the size but no data for each object that `read` names. No content is
    /// read and no large file is extracted.
    fn sizes(
        &self,
        repository: &Arc<dyn Repository>,
        read: &ObjectReadRequest,
    ) -> Result<Vec<ObjectPart>, RepositoryError> {
        let ids = read.objects.iter().map(|name| self.resolve(repository, read.revision, name));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;
        let infos = repository.infos(&ids)?.into_iter().zip(ids);
        infos
            .map(|(info, id)| {
                Ok(ObjectPart {
                    size: info.ok_or(RepositoryError::Missing(id))?.size,
                    body: Vec::new(),
                })
            })
            .collect()
    }

    /// Resolves `name` to a git object id within `revision`. Fails with `Refused` if the revision
    /// has no such object.
    fn resolve(
        &self,
        repository: &Arc<dyn Repository>,
        revision: ObjectId,
        name: &ObjectName,
    ) -> Result<ObjectId, RepositoryError> {
        if let Some(served) = self.views.get(revision) {
            return served.resolve(name);
        }

        let served =
            ServedRevision::open(Arc::clone(repository), revision, Arc::clone(&self.trees))?;
        self.views.insert(revision, Arc::new(served), 1).resolve(name)
    }

    /// Returns the object `id`, from the cache if possible. For a large file, only the id and size
    /// are loaded.
    fn content(
        &self,
        repository: &dyn Repository,
        id: ObjectId,
    ) -> Result<CachedObject, RepositoryError> {
        if let Some(content) = self.contents.get(id) {
            return Ok(content);
        }

        let info = repository.infos(&[id])?.pop().flatten().ok_or(RepositoryError::Missing(id))?;
        Ok(if info.kind == ObjectKind::Blob && info.size > SMALL_BYTES_MAX {
            self.contents.insert(
                id,
                CachedObject::Large { id, size: info.size },
                OBJECT_OVERHEAD_BYTES,
            )
        } else {
            self.contents.insert(
                id,
                CachedObject::Small(repository.read(id)?.content.into()),
                info.size + OBJECT_OVERHEAD_BYTES,
            )
        })
    }
}

impl CachedObject {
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
    use saltern_model::binary::source_of;
    use saltern_store::command::{Command, SettingsCommand};
    use saltern_wire::binary::{Architecture, BinaryId, FILE_NAME};
    use saltern_wire::limits::{FETCH_PART_BYTES_MAX, OBJECTS_PER_READ_MAX};

    const TREE: TreeKind = TreeKind::Files;

    /// Sends one call from the minion `web-1` to a new file server.
    async fn call(cluster: &TestCluster, call: FileRequest) -> Result<FileResponse, ServeError> {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let data_dir = cluster.data_dir.path();
        let server = FileServer::new(cluster.files.clone(), "m1", data_dir, &tasks, &stop);
        server.handle_call(&MinionId::new("web-1").unwrap(), call).await
    }

    /// Builds a request to read `paths` from the beginning, without a length limit.
    fn read_of(revision: ObjectId, paths: &[&str]) -> ObjectReadRequest {
        let objects = paths.iter().map(|path| ObjectName::Path((*path).into())).collect();
        ObjectReadRequest { revision, objects, offset: 0, length: usize::MAX }
    }

    /// Builds the expected response from pairs of an object's total size and the bytes returned.
    fn parts(parts: &[(u64, &str)]) -> Result<FileResponse, ServeError> {
        let part =
            |(size, body): &(u64, &str)| ObjectPart { size: *size, body: body.as_bytes().into() };
        Ok(FileResponse::Parts(parts.iter().map(part).collect()))
    }

    fn push_of(path: &str, content: &str) -> FileRequest {
        let id = ObjectId::of(ObjectKind::Blob, content.as_bytes()).unwrap();
        let part = ObjectPart { size: content.len() as u64, body: content.into() };
        FileRequest::Push(FileUploadPart { path: path.into(), id: Some(id), offset: 0, part })
    }

    async fn allow_pushes(cluster: &TestCluster) {
        let set = SettingsCommand::Set { name: "file_recv_bytes_max".into(), value: 4096.into() };
        cluster.master.apply(Command::Settings(set)).await;
    }

    #[track_caller]
    fn assert_invalid(response: Result<FileResponse, ServeError>, expected_message: &str) {
        let Err(ServeError::Invalid(cause)) = response else { panic!("{response:?}") };
        assert!(cause.contains(expected_message), "{cause}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_read_at_the_revision_that_the_minion_names() {
        let cluster = TestCluster::start().await;
        let earlier = cluster.push(TREE, "base", &[("web/motd", "old")]).await;
        cluster.push(TREE, "base", &[("web/motd", "newer")]).await;

        let response = call(&cluster, FileRequest::Read(read_of(earlier, &["web/motd"]))).await;

        assert_eq!(response, parts(&[(3, "old")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_minion_binary_is_served_from_its_own_repository() {
        let cluster = TestCluster::start().await;
        let content = "0123456789".repeat(110_000);
        let id = BinaryId::of(content.as_bytes()).unwrap();
        let commit = cluster.store(TreeKind::Binaries, &[(FILE_NAME, &content)]);
        let mut upload = cluster.next_revision(TreeKind::Binaries, id.as_str(), commit);
        upload.sources = vec![source_of(Architecture::X86_64, commit)];
        cluster.files.advance(None, upload, None).await.unwrap();

        let read = ObjectReadRequest { length: 4, ..read_of(commit, &[FILE_NAME]) };
        let response = call(&cluster, FileRequest::Read(read)).await;

        assert_eq!(response, parts(&[(1_100_000, "0123")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_revision_of_the_pillar_is_not_served() {
        let cluster = TestCluster::start().await;
        let pillar = cluster.push(TreeKind::Pillar, "base", &[("db.sls", "password: x")]).await;

        let response = call(&cluster, FileRequest::Read(read_of(pillar, &["db.sls"]))).await;

        assert_invalid(response, "is unknown or too old to be used");
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_commit_that_is_no_revision_is_not_served() {
        let cluster = TestCluster::start().await;
        let commit = cluster.store(TREE, &[("motd", "hello")]);
        cluster.repository(TREE).hold(commit).unwrap();

        let response = call(&cluster, FileRequest::Read(read_of(commit, &["motd"]))).await;

        assert_invalid(response, "is unknown or too old to be used");
    }

    #[tokio::test(start_paused = true)]
    async fn a_path_cannot_leave_the_revision() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("web/motd", "hello")]).await;

        let response =
            call(&cluster, FileRequest::Read(read_of(revision, &["web/../../motd"]))).await;

        assert_invalid(response, "contains `..`");
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_of_too_many_objects_is_refused() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("motd", "hello")]).await;

        let read = read_of(revision, &["motd"; OBJECTS_PER_READ_MAX + 1]);
        let response = call(&cluster, FileRequest::Read(read)).await;

        assert_invalid(response, "objects: the number must be 1 to");
    }

    #[tokio::test(start_paused = true)]
    async fn the_offset_applies_to_the_first_object_and_the_length_to_all() {
        let cluster = TestCluster::start().await;
        let revision =
            cluster.push(TREE, "base", &[("a", "abcd"), ("b", "efgh"), ("c", "i")]).await;

        let read =
            ObjectReadRequest { offset: 1, length: 5, ..read_of(revision, &["a", "b", "c"]) };
        let response = call(&cluster, FileRequest::Read(read)).await;

        assert_eq!(response, parts(&[(4, "bcd"), (4, "ef")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_of_length_zero_gives_only_sizes() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("a", "abcd"), ("b", "ef")]).await;

        let read = ObjectReadRequest { length: 0, ..read_of(revision, &["a", "b"]) };
        let response = call(&cluster, FileRequest::Read(read)).await;

        assert_eq!(response, parts(&[(4, ""), (2, "")]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_file_is_served_from_any_offset_in_bounded_parts() {
        let cluster = TestCluster::start().await;
        let content = "0123456789".repeat(110_000);
        let revision = cluster.push(TREE, "base", &[("large", &content)]).await;

        let read = ObjectReadRequest { offset: 3, ..read_of(revision, &["large"]) };
        let response = call(&cluster, FileRequest::Read(read)).await;

        let expected = parts(&[(1_100_000, &content[3..3 + FETCH_PART_BYTES_MAX])]);
        assert!(response == expected, "the part differs");
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_file_sends_the_minion_to_another_master() {
        let cluster = TestCluster::start().await;
        let revision = cluster.push(TREE, "base", &[("motd", "hello")]).await;
        cluster.repository(TREE).damage(ObjectId::of(ObjectKind::Blob, b"hello").unwrap());

        let response = call(&cluster, FileRequest::Read(read_of(revision, &["motd"]))).await;

        assert!(matches!(response, Err(ServeError::TryAnotherMaster(_))), "{response:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn minions_cannot_push_files_by_default() {
        let cluster = TestCluster::start().await;

        let response = call(&cluster, push_of("etc/motd", "hello")).await;

        assert_invalid(response, "file uploads from minions are disabled");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pushed_file_is_kept_in_the_directory_of_its_minion() {
        let cluster = TestCluster::start().await;
        allow_pushes(&cluster).await;

        let response = call(&cluster, push_of("/etc/motd", "hello")).await;

        let kept = cluster.data_dir.path().join("minions/web-1/files/etc/motd");
        assert_eq!(response, Ok(FileResponse::Received { master: "m1".into(), bytes: 5 }));
        assert_eq!(std::fs::read_to_string(kept).unwrap(), "hello");
    }

    #[tokio::test(start_paused = true)]
    async fn a_minion_cannot_push_into_the_directory_of_another_one() {
        let cluster = TestCluster::start().await;
        allow_pushes(&cluster).await;

        let response = call(&cluster, push_of("../../db-1/files/motd", "hello")).await;

        assert_invalid(response, "contains `..`");
    }
}
