//! This master's shallow copy of a git remote.
//!
//! The mirror is only a cache. The files to be served are copied from it into the master's own
//! repository, and only these files are replicated.

use super::submodule::{self, Access, DEPTH_MAX, Origin, SUBMODULES_MAX};
use crate::publish::{Sources, blocking, invalid, repository_error_to_api};
use crate::spool::SpaceAllowance;
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::sources::{RefMapping, Refs, Remote};
use saltern_consensus::pki::{Credentials, secrets};
use saltern_repository::layer::{self, ImportOptions, Imported};
use saltern_repository::remote::CredentialStore;
use saltern_repository::remote::contact::{self, LIST_TIMEOUT, Login, OUTPUT_BYTES_MAX, Peer};
use saltern_repository::{GitRepository, Repository, RepositoryError, View, read_commit};
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Seek;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

/// The timeout for fetching a ref of the remote itself.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1800);

/// The timeout for fetching one submodule. It is short, because any author of the repository can
/// name a server, and the other remotes wait meanwhile.
const SUBMODULE_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of submodules that may time out in one round, after which no more are fetched.
/// Otherwise each branch could delay the next update of `base` by another timeout.
const SUBMODULE_TIMEOUTS_MAX: usize = 3;

/// The maximum number of paths that keep their previous content in place of missing submodules.
const KEPT_PATHS_MAX: usize = 1000;

/// The interval between checks of the free disk space while git runs.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of fetches after which the local copy of a git remote is deleted and created again.
/// Nothing else removes its old objects.
const FETCHES_MAX: u32 = 100;

/// A local, shallow git repository that caches one remote.
pub(super) struct Mirror {
    pub(super) remote: Remote,
    tree: TreeKind,
    repository: Arc<GitRepository>,
    credentials: Arc<Credentials>,
    /// The number of fetches since the mirror was created.
    fetches: u32,
    /// Whether the mirror may contain lock files of a killed git process, in which case it is
    /// recreated before its next use.
    is_tainted: AtomicBool,
    /// The commits that the mirror has with all of their files.
    complete: BTreeSet<ObjectId>,
    /// The errors of the submodules that could not be fetched in this round, by URL and commit.
    /// Branches share submodules, and must not each wait for a dead server.
    failed_submodules: BTreeMap<(String, ObjectId), ApiError>,
    /// The URLs of the submodules that have timed out in this round.
    timed_out: BTreeSet<String>,
    /// The refs that the log has named as having invalid names.
    invalid_names: BTreeSet<String>,
}

/// A ref that was fetched from a remote and stored as a layer (a commit with only the files to
/// serve) in this master's own repository.
pub(super) struct FetchedLayer {
    /// The remote's commit.
    pub(super) commit: ObjectId,
    /// The commit with only the files to serve, made from the remote's commit.
    pub(super) layer: ObjectId,
    /// The subject line of the remote's commit.
    pub(super) subject: String,
    /// Warnings from importing the commit.
    pub(super) notes: Vec<String>,
    /// The reason why the layer lacks the current content of a submodule, if it does.
    pub(super) problem: Option<ApiError>,
}

/// A git process that leads its own process group. Dropping it kills the whole group, including
/// helpers such as ssh.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // This fails only if all processes of the group have already exited.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl Mirror {
    pub(super) fn new(
        remote: Remote,
        tree: TreeKind,
        path: &Path,
        credentials: Arc<Credentials>,
    ) -> Self {
        Self {
            remote,
            tree,
            repository: Arc::new(GitRepository::open(path)),
            credentials,
            fetches: 0,
            is_tainted: AtomicBool::new(true),
            complete: BTreeSet::new(),
            failed_submodules: BTreeMap::new(),
            timed_out: BTreeSet::new(),
            invalid_names: BTreeSet::new(),
        }
    }

    /// Lists the branches and tags of the remote with `git ls-remote`. This begins a round.
    pub(super) async fn list(&mut self, sources: &Sources) -> Result<Refs, ApiError> {
        self.failed_submodules.clear();
        self.timed_out.clear();
        self.recreate_if_needed().await?;
        let arguments = contact::list_arguments(&self.remote.url);
        Ok(Refs::parse(&self.run_git(sources, &arguments, Peer::REMOTE, LIST_TIMEOUT).await?))
    }

    /// Writes to the log, once for each, which of `refs` cannot be environments. These are no
    /// errors, because programs create branches with long names.
    pub(super) fn warn_of_invalid_names(&mut self, refs: &Refs) {
        let names = refs.invalid_names(&self.remote);
        for name in names.difference(&self.invalid_names) {
            tracing::warn!(
                "{}: {name:.200} is not served, because its name is not valid for an environment; \
                 rename it, or add it to saltenv_blacklist",
                self.remote.url
            );
        }
        self.invalid_names = names;
    }

    /// Fetches `reference` from the remote, whose listing has it at `commit`. Copies the directory
    /// that `mapping` selects into this master's repository as a commit of its own (a layer).
    ///
    /// A submodule that cannot be fetched keeps the content that it has in the layer `previous`.
    pub(super) async fn fetch(
        &mut self,
        sources: &Sources,
        (reference, mut commit): (String, ObjectId),
        mapping: &RefMapping,
        previous: Option<ObjectId>,
    ) -> Result<FetchedLayer, ApiError> {
        self.recreate_if_needed().await?;
        if !self.complete.contains(&commit) {
            let url = self.remote.url.clone();
            commit =
                self.fetch_commit(sources, &url, &reference, Peer::REMOTE, FETCH_TIMEOUT).await?;
        }

        let (imported, problem) = self.import_with_submodules(sources, commit, mapping).await?;
        let Imported { mut layer, notes, missing, .. } = imported;
        let (subject, ids) = self
            .walk(sources, move |mirror| {
                Ok((read_commit(&**mirror, commit)?.subject, objects_of(mirror, layer)?))
            })
            .await?;
        self.copy_out(sources, ids).await?;

        if let (Some(previous), Some(problem)) = (previous, &problem) {
            let left_out = missing.into_values().flat_map(|submodule| submodule.left_out);
            let paths: Vec<_> = left_out.take(KEPT_PATHS_MAX + 1).collect();
            if paths.len() > KEPT_PATHS_MAX {
                return Err(problem.clone());
            }
            layer = sources
                .walk(self.tree, None, move |repository| {
                    layer::with_previous(repository, layer, previous, &paths)
                })
                .await?;
        }

        Ok(FetchedLayer { commit, layer, subject, notes, problem })
    }

    /// Builds the layer of `commit` in the mirror, and fetches the submodules that it turns out to
    /// need. Also returns the error of the first submodule that could not be fetched.
    async fn import_with_submodules(
        &mut self,
        sources: &Sources,
        commit: ObjectId,
        mapping: &RefMapping,
    ) -> Result<(Imported, Option<ApiError>), ApiError> {
        // The repositories that were fetched, by their path in `commit`, and their git trees.
        let top = Origin { url: self.remote.url.clone(), commit };
        let mut origins = BTreeMap::from([(String::new(), top)]);
        let mut trees = BTreeMap::new();
        let mut tried = BTreeSet::new();
        let mut problem = None;

        // Each import finds the submodules one level further down.
        let mut depth = 0;
        loop {
            let mapping = mapping.clone();
            let known = trees.clone();
            let import = move |mirror: &Arc<dyn Repository>| {
                let options = ImportOptions {
                    root: &mapping.root,
                    mountpoint: &mapping.mountpoint,
                    keeps_history: false,
                    submodules: Some(&known),
                    is_tolerant: true,
                };
                layer::from_commit(mirror, commit, options)
            };
            let imported = self.walk(sources, import).await?;

            let mut wanted = Vec::new();
            for (path, submodule) in &imported.missing {
                wanted.extend(tried.insert(path.clone()).then(|| (path.clone(), submodule.commit)));
            }
            if wanted.is_empty() || self.remote.options.submodules == Some(false) {
                return Ok((imported, problem));
            }
            if depth == DEPTH_MAX || tried.len() > SUBMODULES_MAX {
                return Err(submodule::too_many());
            }
            depth += 1;

            for (path, commit) in wanted {
                match self.fetch_submodule(sources, &origins, &path, commit).await {
                    Ok((origin, tree)) => {
                        origins.insert(path.clone(), origin);
                        trees.insert(path, tree);
                    }
                    Err(error) => {
                        let message = format!("submodule {path} is not updated: {}", error.message);
                        problem.get_or_insert(invalid(message));
                    }
                }
            }
        }
    }

    /// Fetches `commit` of the submodule at `path`, and returns its origin and its git tree.
    /// `origins` has the repositories that may contain the submodule, by their paths.
    async fn fetch_submodule(
        &mut self,
        sources: &Sources,
        origins: &BTreeMap<String, Origin>,
        path: &str,
        commit: ObjectId,
    ) -> Result<(Origin, ObjectId), ApiError> {
        // Git parses `.gitmodules`. If there is none, the submodule has no URL.
        let (parent, inner_path) = submodule::parent_of(origins, path);
        let blob = format!("--blob={}:.gitmodules", parent.commit);
        let arguments = ["config", "--no-includes", "--null", "--list", &blob];
        let declared = self.run_git(sources, &arguments, Peer::NONE, LIST_TIMEOUT).await;
        let declared = declared.unwrap_or_default();
        let private = self.private_urls(sources);
        let Access { url, protocol, is_own_server, sends_credentials } =
            Access::of(&self.remote, &parent.url, &declared, inner_path, &private)?;

        if !self.complete.contains(&commit) {
            let key = (url.clone(), commit);
            if let Some(error) = self.failed_submodules.get(&key) {
                return Err(error.clone());
            }

            // A timeout taints the mirror, so the commit's other submodules must wait.
            if self.is_tainted.load(Ordering::Relaxed)
                || self.timed_out.contains(&url)
                || self.timed_out.len() >= SUBMODULE_TIMEOUTS_MAX
            {
                return Err(invalid(git_error_message("an earlier submodule timed out")));
            }

            let peer = Peer { protocols: protocol, is_own_server, sends_credentials };
            let id = commit.to_string();
            if let Err(error) = self.fetch_commit(sources, &url, &id, peer, SUBMODULE_TIMEOUT).await
            {
                self.failed_submodules.insert(key, error.clone());
                if self.is_tainted.load(Ordering::Relaxed) {
                    self.timed_out.insert(url);
                }
                return Err(error);
            }
        }

        let tree =
            self.walk(sources, move |mirror| Ok(read_commit(&**mirror, commit)?.tree)).await?;
        Ok((Origin { url, commit }, tree))
    }

    /// Returns the URLs and paths that a submodule of this remote must not publish.
    fn private_urls(&self, sources: &Sources) -> Vec<String> {
        if self.tree == TreeKind::Pillar {
            return Vec::new();
        }

        let remotes = sources.config.remotes(TreeKind::Pillar).iter();
        let dirs = sources.config.confidential_roots();
        let dirs = dirs.map(|dir| dir.display().to_string());
        remotes.map(|remote| remote.url.clone()).chain(dirs).collect()
    }

    /// Fetches the newest commit of `reference`, a full ref name or a commit id, from `url` into
    /// the mirror. Returns the commit's id.
    async fn fetch_commit(
        &mut self,
        sources: &Sources,
        url: &str,
        reference: &str,
        peer: Peer<'_>,
        timeout: Duration,
    ) -> Result<ObjectId, ApiError> {
        // The `+` also accepts a rewritten history.
        let local = contact::local_ref(reference).map_err(invalid)?;
        let refspec = format!("+{reference}:{local}");
        let mut arguments = contact::fetch_arguments(url);
        arguments.push(&refspec);
        self.fetches += 1;
        let fetched = self.run_git(sources, &arguments, peer, timeout).await;

        // A failure of the remote itself may come from a damaged mirror.
        if fetched.is_err() && url == self.remote.url {
            self.fetches = FETCHES_MAX;
        }
        fetched?;

        // Resolve the ref to a commit id. `^{commit}` peels an annotated tag.
        let peeled = format!("{local}^{{commit}}");
        let arguments = ["rev-parse", "--verify", &peeled];
        let commit = self.run_git(sources, &arguments, Peer::NONE, LIST_TIMEOUT).await?;
        let commit: ObjectId = commit.trim().parse().map_err(invalid)?;
        self.complete.insert(commit);
        Ok(commit)
    }

    /// Runs `work` on the mirror, on a thread that may block. The permit to walk a tree moves into
    /// that task, which keeps running if this future is cancelled.
    async fn walk<T: Send + 'static>(
        &self,
        sources: &Sources,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let mirror: Arc<dyn Repository> = self.repository.clone();
        let permit = sources.acquire_walk_slot(None).await?;
        let result = blocking(move || work(&mirror).inspect(|_| drop(permit))).await;

        // Anything but a refusal of the content means that the mirror cannot be trusted.
        if result.as_ref().is_err_and(|error| error.code != ApiErrorCode::Invalid) {
            self.is_tainted.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Copies those of the objects `ids` that the master's repository lacks from the mirror into
    /// it. Fails if there is not enough space for them.
    async fn copy_out(&self, sources: &Sources, ids: Vec<ObjectId>) -> Result<(), ApiError> {
        let missing =
            sources.with_repository(self.tree, move |repository| repository.missing(&ids)).await?;
        if missing.is_empty() {
            return Ok(());
        }

        let mirror = Arc::clone(&self.repository);
        let mut pack = tempfile::tempfile_in(&sources.data_dir).map_err(repository_error_to_api)?;
        let mut pack =
            blocking(move || mirror.pack_objects(&missing, &mut pack).map(|()| pack)).await?;
        SpaceAllowance::of(sources, self.tree, None)
            .await?
            .require(pack.stream_position().map_err(repository_error_to_api)?)?;
        pack.rewind().map_err(repository_error_to_api)?;
        sources.with_repository(self.tree, move |repository| repository.unpack(&mut pack)).await
    }

    /// Recreates the mirror if it is missing, may hold stale locks, or has reached `FETCHES_MAX`
    /// fetches.
    async fn recreate_if_needed(&mut self) -> Result<(), ApiError> {
        let is_tainted = self.is_tainted.load(Ordering::Relaxed);
        if is_tainted || self.fetches >= FETCHES_MAX || !self.repository.path().exists() {
            self.is_tainted.store(true, Ordering::Relaxed);
            self.complete.clear();
            let mirror = Arc::clone(&self.repository);
            blocking(move || mirror.reset().and_then(|()| mirror.create())).await?;
            self.fetches = 0;
            self.is_tainted.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Runs git in the mirror with access to `peer`, and returns its standard output.
    ///
    /// Fails if git fails, prints too much, runs longer than `timeout`, or fills the disk.
    async fn run_git(
        &self,
        sources: &Sources,
        arguments: &[&str],
        peer: Peer<'_>,
        timeout: Duration,
    ) -> Result<String, ApiError> {
        let mut command = self.repository.command(arguments);
        let _credential_files = self.authenticate(sources, peer, &mut command)?;

        // Git gets its own process group, so that its children can be killed with it.
        let mut command = Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);

        // The mirror stays tainted if git is killed, which includes cancelling this future.
        let was_tainted = self.is_tainted.swap(true, Ordering::Relaxed);

        // Read both pipes at once, so that git never blocks on a full pipe.
        let mut git = ProcessGroup(command.spawn().map_err(|error| {
            invalid(format!("cannot start git: {error}; check that git is installed on the master"))
        })?);
        let finished = async {
            let (output, errors) =
                tokio::join!(read_pipe(git.0.stdout.take()), read_pipe(git.0.stderr.take()));
            (git.0.wait().await, output, errors)
        };

        tokio::select! {
            (status, output, errors) = finished => {
                self.is_tainted.store(was_tainted, Ordering::Relaxed);
                let is_complete = status.map_err(repository_error_to_api)?.success()
                    && (output.len() as u64) < OUTPUT_BYTES_MAX;
                if is_complete { Ok(output) } else { Err(invalid(git_error_message(&errors))) }
            }
            Err(full) = self.watch_free_space(sources) => Err(full),
            () = tokio::time::sleep(timeout) => {
                Err(invalid(git_error_message(&format!("timed out after {} s", timeout.as_secs()))))
            }
        }
    }

    /// Polls the free disk space, and returns an error once only the reserve is left. Never returns
    /// `Ok`. This stops a remote that sends data without end.
    async fn watch_free_space(&self, sources: &Sources) -> Result<(), ApiError> {
        loop {
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            SpaceAllowance::of(sources, self.tree, None).await?.require(1)?;
        }
    }

    /// Sets the environment with which `command` contacts `peer`, with the remote's secrets.
    ///
    /// Returns temporary files, which the caller must keep until git has exited.
    fn authenticate(
        &self,
        sources: &Sources,
        peer: Peer<'_>,
        command: &mut std::process::Command,
    ) -> Result<Vec<NamedTempFile>, ApiError> {
        let options = &self.remote.options;
        let secret = |name: &String| {
            secrets::read(sources.consensus().tables(), &self.credentials.ring, name)
                .map_err(invalid)
        };

        let password = options.password_secret.as_ref().filter(|_| peer.sends_credentials);
        let password = password.map(secret).transpose()?;
        let key = options.privkey_secret.as_ref().filter(|_| peer.sends_credentials);
        let key = key.map(secret).transpose()?;
        let login = Login {
            password: password.as_deref().map(String::as_str),
            key: key.as_deref().map(String::as_str),
            store: CredentialStore::Secrets,
        };

        // The files go into the mirror's directory. No symbolic link may reach that directory, and
        // the next master process wipes it.
        contact::prepare(command, &self.remote, peer, &login, self.repository.path())
            .map_err(repository_error_to_api)
    }
}

/// Checks `layer` in `mirror`, and returns the ids of all git objects that it consists of.
fn objects_of(
    mirror: &Arc<dyn Repository>,
    layer: ObjectId,
) -> Result<Vec<ObjectId>, RepositoryError> {
    let view = View::open(Arc::clone(mirror), layer)?;
    let mut ids = BTreeSet::from([layer, read_commit(&**mirror, layer)?.tree, view.root().files]);
    ids.extend(view.root().modes);
    ids.extend(layer::check(&view)?.listing.values().map(|entry| entry.id));
    Ok(Vec::from_iter(ids))
}

/// Reads up to `OUTPUT_BYTES_MAX` bytes from a pipe of git, as text.
async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // A read error can be ignored, because a broken pipe makes git itself fail.
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the message for git's standard error, with advice for the operator of a master.
fn git_error_message(errors: &str) -> String {
    contact::error_message(errors, CredentialStore::Secrets)
}
