//! Checks the files of git remotes out into plain directories, for programs other than a master.
//!
//! Each remote has a private directory in the cache, which is named after a hash of its settings:
//!
//! ```text
//!   lock          held while anything below is written
//!   git/          a shallow repository, which can be deleted at any time
//!   record        the listing and the outcome of the last fetch
//!   trees/<hash>  the files of one commit, for one root and mountpoint
//!   incoming/     trees that are not complete yet
//! ```
//!
//! The cache also has the directory `logins`, with the keys that running git commands need.
//!
//! **Invariants.** A tree is complete and never changes, so a state run keeps its files while
//! another process fetches. Its files have the bytes that a master would serve. A ref that cannot
//! be checked out affects only its own environments. A process holds the lock of at most one
//! remote. Submodules are left out, as in Salt. Symbolic links are written as they are, so readers
//! need a [`Boundary`](crate::boundary::Boundary).

use super::contact::{self, LIST_TIMEOUT, Login, OUTPUT_BYTES_MAX, Peer};
use super::{CredentialStore, RefMapping, Refs, Remote};
use crate::engine::{Repository, RepositoryError};
use crate::git::GitRepository;
use rustix::fs::{Timespec, Timestamps, UTIME_NOW};
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_system::atomic_file::AtomicFile;
use saltern_wire::Decoder;
use saltern_wire::files::{Environment, FormatError, ObjectId, ObjectKind, split_path};
use saltern_wire::migration::{PillarSource, Roots};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The time limit for fetching or writing files. It only ends a command that hangs.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The time after its last use at which a tree is deleted. No state run is expected to take longer.
const TREE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of refs in one fetch, which keeps its command line short enough.
const FETCHED_REFS_MAX: usize = 200;

/// The number of refs that may fail to be fetched singly before a checkout gives up on the rest.
/// With a server that hangs, each attempt takes `TRANSFER_TIMEOUT`.
const FAILED_FETCHES_MAX: usize = 3;

/// The attributes that keep a repository's `.gitattributes` from changing the bytes of its files.
const ATTRIBUTES: &str = "* -text -ident -filter -working-tree-encoding\n";

/// The environments whose files are not available, each with the reason.
pub type FailedEnvironments = BTreeMap<String, CheckoutError>;

/// The files of one remote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checkout {
    /// The directory with the files of each environment that the remote serves.
    pub dirs: BTreeMap<String, PathBuf>,
    /// The environments that the remote should serve, but that have no directory. A reader must
    /// fail if it needs one of them, and must not treat it as empty.
    pub failed: FailedEnvironments,
    /// The messages for the operator about files that may be out of date.
    pub warnings: Vec<String>,
}

/// The error for files of a remote that are not available, not even from an earlier checkout.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot get the files of {url}: {cause}")]
pub struct CheckoutError {
    /// The URL of the remote.
    pub url: String,
    /// The cause of the failure, and the remedy.
    pub cause: String,
}

/// The reason why a step of a checkout has failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it has no branch or tag {0}; create it, or correct the remote's options")]
    MissingRef(String),
    #[error("{0}")]
    Git(String),
    #[error("{FAILED_FETCHES_MAX} other refs could not be fetched; check the git server")]
    NotTried,
    #[error("cannot read the key {}: {source}; check the option privkey", .path.display())]
    Key { path: PathBuf, source: io::Error },
    #[error("{0}; check that the cache of git remotes is writable and has free space")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// The directory of one remote in the cache.
struct RemoteCache<'a> {
    remote: &'a Remote,
    /// The directory of the whole cache.
    cache: PathBuf,
    dir: PathBuf,
    repository: GitRepository,
}

/// The reason why the tree of an environment could not be made, by environment.
type Faults = BTreeMap<String, String>;

/// The outcome of the last fetch of a remote.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// The output of `git ls-remote`.
    listing: String,
    /// The name of the tree that served each environment. After a fault, it is an earlier tree.
    trees: BTreeMap<String, String>,
    faults: Faults,
}

/// The output of `git ls-remote` for a remote.
enum Listing {
    /// The remote has just sent it.
    Current(String),
    /// The listing from the last checkout, with the failure that prevented a new one. The failure
    /// is `None` if the remote was not contacted.
    Stored(String, Option<Failure>),
}

/// The origin of the files in one tree.
struct TreeSource {
    /// The full name of the ref, or the id of the commit.
    reference: String,
    commit: ObjectId,
    root: String,
    mountpoint: String,
}

/// The trees that a listing calls for.
#[derive(Default)]
struct WantedTrees {
    /// The directory of the tree of each environment.
    dirs: BTreeMap<String, PathBuf>,
    /// The origin of each of those directories.
    sources: BTreeMap<PathBuf, TreeSource>,
    /// The environments for which the remote's options name a ref that does not exist.
    without_ref: FailedEnvironments,
}

/// Brings the files of `remotes` in the directory `cache` up to date, and returns one checkout for
/// each remote. `known` has the environments of other sources, which a remote with `all_saltenvs`
/// or `fallback` serves too. Without `may_fetch`, a remote is contacted only if it has no checkout.
///
/// A remote that fails keeps its last checkout, with a warning, and so does an environment whose
/// ref cannot be checked out. An environment without one is listed in [`Checkout::failed`].
///
/// Fails if a remote without a checkout cannot be listed, or if the cache cannot be written.
pub fn check_out(
    remotes: &[Remote],
    known: &BTreeSet<Environment>,
    cache: &Path,
    may_fetch: bool,
) -> Result<Vec<Checkout>, CheckoutError> {
    check_out_each(remotes, &mut known.clone(), cache, may_fetch).into_iter().collect()
}

/// Does the same as [`check_out`], but returns a result for each remote, so that one failure does
/// not affect the others. Adds the environments that the remotes create to `environments`.
pub fn check_out_each(
    remotes: &[Remote],
    environments: &mut BTreeSet<Environment>,
    cache: &Path,
    may_fetch: bool,
) -> Vec<Result<Checkout, CheckoutError>> {
    // All remotes are listed first, because one may serve the environments of a later one.
    let mut listings = Vec::new();
    for remote in remotes {
        let listed = RemoteCache::open(remote, cache)
            .and_then(|own| own.list(may_fetch).map(|listing| (own, listing)));
        if let Ok((_, Listing::Current(text) | Listing::Stored(text, _))) = &listed {
            environments.extend(Refs::parse(text).environments(remote));
        }
        listings.push(listed);
    }

    let mut results = Vec::new();
    for (remote, listed) in remotes.iter().zip(listings) {
        let result = listed.and_then(|(own, listing)| own.check_out(&listing, environments));
        results.push(result.map_err(|failure| CheckoutError::of(remote, failure.to_string())));
    }
    results
}

/// Returns the directories of `roots` and of `checkouts` in the order of their precedence.
pub fn overlay(roots: &Roots, checkouts: &[Checkout], remotes_first: bool) -> Roots {
    let mut all = Roots::new();
    for (environment, dir) in checkouts.iter().flat_map(|checkout| &checkout.dirs) {
        all.entry(environment.clone()).or_default().push(dir.clone());
    }

    for (environment, dirs) in roots {
        let merged = all.entry(environment.clone()).or_default();
        let position = if remotes_first { merged.len() } else { 0 };
        merged.splice(position..position, dirs.iter().cloned());
    }
    all
}

/// Returns the sources of a pillar tree: `roots`, followed by the `checkouts` of `remotes`.
pub fn pillar_sources(
    roots: &Roots,
    remotes: &[Remote],
    checkouts: &[Checkout],
) -> Vec<PillarSource> {
    let mut all = vec![PillarSource { roots: roots.clone(), top_file: None }];
    for (remote, checkout) in remotes.iter().zip(checkouts) {
        let dirs = checkout.dirs.iter().map(|(name, dir)| (name.clone(), vec![dir.clone()]));
        all.push(PillarSource { roots: dirs.collect(), top_file: remote.top_file });
    }
    all
}

impl CheckoutError {
    fn of(remote: &Remote, cause: String) -> Self {
        Self { url: remote.url.clone(), cause }
    }
}

impl<'a> RemoteCache<'a> {
    /// Creates the directory of `remote` in `cache`, unless it exists.
    fn open(remote: &'a Remote, cache: &Path) -> Result<Self, Failure> {
        // Two entries with the same URL may need different trees, so they share nothing. A new
        // password or key must not lose the last checkout.
        let mut settings = remote.clone();
        settings.options.password = None;
        settings.options.privkey = None;
        let settings = serde_json::to_vec(&settings).map_err(io::Error::from)?;
        let name = ObjectId::of(ObjectKind::Blob, &settings)?.to_string();
        let cache = std::path::absolute(cache)?;
        let dir = cache.join(name);

        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir.join("trees"));
        created.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot create {}: {error}", cache.display()))
        })?;
        Ok(Self { remote, cache, repository: GitRepository::open(dir.join("git")), dir })
    }

    /// Lists the branches and tags of the remote, or else returns the stored listing. This takes no
    /// lock, so that callers do not wait in turn for a dead server.
    fn list(&self, may_fetch: bool) -> Result<Listing, Failure> {
        if !may_fetch && let Some(text) = self.stored_listing() {
            return Ok(Listing::Stored(text, None));
        }

        // Git needs no repository for this, and another process may be deleting the real one.
        let nowhere = GitRepository::open(self.dir.join("none"));
        let command = nowhere.command(&contact::list_arguments(&self.remote.url));
        match self.contact(command, LIST_TIMEOUT) {
            Ok(text) => Ok(Listing::Current(text)),
            Err(failure) => self.fall_back(failure),
        }
    }

    fn stored_listing(&self) -> Option<String> {
        self.record().map(|record| record.listing)
    }

    fn record(&self) -> Option<Record> {
        Decoder::RECORD.json(&fs::read(self.dir.join("record")).ok()?).ok()
    }

    /// Returns the stored listing after `failure`. Fails with `failure` if there is none.
    fn fall_back(&self, failure: Failure) -> Result<Listing, Failure> {
        match self.stored_listing() {
            Some(text) => Ok(Listing::Stored(text, Some(failure))),
            None => Err(failure),
        }
    }

    /// Returns the files that `listing` selects, or else those of the last checkout. `all` has the
    /// environments of all sources.
    fn check_out(
        &self,
        listing: &Listing,
        all: &BTreeSet<Environment>,
    ) -> Result<Checkout, Failure> {
        // A caller that only wants the last checkout must not wait for another one's fetch.
        if let Listing::Stored(text, None) = listing {
            let wanted = self.wanted_trees(&Refs::parse(text), all)?;
            let last = self.record().unwrap_or_default();
            let missing = wanted.dirs.iter().filter(|(_, dir)| touch(dir).is_err());
            let known_faults: Option<Faults> = missing
                .map(|(name, _)| Some((name.clone(), last.faults.get(name)?.clone())))
                .collect();
            if let Some(faults) = known_faults {
                return Ok(self.choose_trees(&wanted, &faults, &last));
            }
        }

        let lock = File::create(self.dir.join("lock"))?;
        lock.lock()?;
        self.check_out_locked(listing, all)
    }

    fn check_out_locked(
        &self,
        listing: &Listing,
        all: &BTreeSet<Environment>,
    ) -> Result<Checkout, Failure> {
        let (Listing::Current(text) | Listing::Stored(text, _)) = listing;
        let wanted = self.wanted_trees(&Refs::parse(text), all)?;
        let last = self.record().unwrap_or_default();

        let checkout = match listing {
            Listing::Current(_) => {
                let faults = match self.make_missing_trees(&wanted) {
                    Ok(faults) => faults,
                    Err(failure) => return self.check_out_locked(&self.fall_back(failure)?, all),
                };
                let checkout = self.choose_trees(&wanted, &faults, &last);
                self.save_record(text, &checkout, faults, &last)?;
                checkout
            }
            // An environment that is new to this remote may still need a tree.
            Listing::Stored(_, None) => {
                self.choose_trees(&wanted, &self.make_missing_trees(&wanted)?, &last)
            }
            Listing::Stored(_, Some(failure)) => {
                let mut faults = Faults::new();
                for (name, _) in wanted.dirs.iter().filter(|(_, dir)| !dir.is_dir()) {
                    let known = last.faults.get(name).cloned();
                    faults.insert(name.clone(), known.unwrap_or_else(|| failure.to_string()));
                }

                let mut checkout = self.choose_trees(&wanted, &faults, &last);
                checkout.warnings.push(format!(
                    "The files of {} are from an earlier fetch, and may be out of date: {failure}",
                    self.remote.url
                ));
                checkout
            }
        };

        // While the remote fails, a deleted tree could not be made again.
        let may_delete = !matches!(listing, Listing::Stored(_, Some(_)));
        self.age_trees(&checkout, may_delete)?;
        Ok(checkout)
    }

    /// Returns the checkout with the `wanted` trees. An environment in `faults` gets its tree from
    /// the `last` fetch instead, or fails if there is none.
    fn choose_trees(&self, wanted: &WantedTrees, faults: &Faults, last: &Record) -> Checkout {
        let mut checkout = Checkout { failed: wanted.without_ref.clone(), ..Checkout::default() };
        for (name, dir) in &wanted.dirs {
            let Some(cause) = faults.get(name) else {
                checkout.dirs.insert(name.clone(), dir.clone());
                continue;
            };

            let earlier = last.trees.get(name).map(|tree| self.dir.join("trees").join(tree));
            let Some(earlier) = earlier.filter(|earlier| touch(earlier).is_ok()) else {
                checkout.failed.insert(name.clone(), CheckoutError::of(self.remote, cause.clone()));
                continue;
            };

            checkout.dirs.insert(name.clone(), earlier);
            checkout.warnings.push(format!(
                "The files of {} for the environment {name} are from an earlier fetch, and may be \
                 out of date: {cause}",
                self.remote.url
            ));
        }
        checkout
    }

    /// Replaces the `last` record with one for the fetch that has produced `checkout` from
    /// `listing`.
    fn save_record(
        &self,
        listing: &str,
        checkout: &Checkout,
        faults: Faults,
        last: &Record,
    ) -> io::Result<()> {
        // A fetch that has produced no files is not recorded, so that the next caller tries again.
        if checkout.dirs.is_empty() && !checkout.failed.is_empty() {
            return Ok(());
        }

        let dirs = checkout.dirs.iter();
        let trees =
            dirs.filter_map(|(name, dir)| Some((name.clone(), dir.file_name()?.to_str()?.into())));
        let record = Record { listing: listing.into(), trees: trees.collect(), faults };
        if record != *last {
            let mut file = AtomicFile::random_in(&self.dir)?;
            file.write_all(&serde_json::to_vec(&record)?).map_err(io::Error::from)?;
            file.commit(&self.dir.join("record")).map_err(io::Error::from)?;
        }
        Ok(())
    }

    /// Returns the tree of each environment that the remote serves with `refs`.
    fn wanted_trees(
        &self,
        refs: &Refs,
        all: &BTreeSet<Environment>,
    ) -> Result<WantedTrees, Failure> {
        let mut environments = refs.environments(self.remote);
        if RefMapping::serves_any(self.remote) {
            environments.extend(all.iter().cloned());
        }

        let mut wanted = WantedTrees::default();
        for environment in environments {
            let Some(mapping) = RefMapping::of(self.remote, &environment) else { continue };
            let Some((reference, commit)) = refs.find(&mapping) else {
                if mapping.is_explicit {
                    let cause = Failure::MissingRef(mapping.candidates.join(" or ")).to_string();
                    let error = CheckoutError::of(self.remote, cause);
                    wanted.without_ref.insert(environment.to_string(), error);
                }
                continue;
            };

            let root = split_path(&mapping.root)?.join("/");
            let mountpoint = split_path(&mapping.mountpoint)?.join("/");
            let key = format!("{commit}\n{root}\n{mountpoint}");
            let name = ObjectId::of(ObjectKind::Blob, key.as_bytes())?.to_string();
            let dir = self.dir.join("trees").join(name);
            wanted.dirs.insert(environment.to_string(), dir.clone());
            wanted.sources.insert(dir, TreeSource { reference, commit, root, mountpoint });
        }
        Ok(wanted)
    }

    /// Fetches and writes those of the `wanted` trees that do not exist. Returns the environments
    /// whose trees could not be made.
    ///
    /// Fails if the cache cannot be written.
    fn make_missing_trees(&self, wanted: &WantedTrees) -> Result<Faults, Failure> {
        let mut missing: Vec<_> = wanted.sources.iter().filter(|(dir, _)| !dir.is_dir()).collect();
        if missing.is_empty() {
            return Ok(Faults::new());
        }

        // Every run needs `base`, so other refs must not use up the disk or the attempts before it.
        let base = wanted.dirs.get(Environment::base().as_str());
        missing.sort_by_key(|(dir, _)| Some(*dir) != base);
        let made = self.make_trees(&missing);

        // Incomplete trees may have filled the disk. The next checkout tries to delete them again.
        drop(self.clear_incoming());

        // The cause of a failure may be a damaged repository, or the locks of a killed git.
        if !made.as_ref().is_ok_and(BTreeMap::is_empty) {
            drop(self.repository.reset());
        }

        let causes = made?;
        let dirs = wanted.dirs.iter();
        Ok(dirs.filter_map(|(name, dir)| Some((name.clone(), causes.get(dir)?.clone()))).collect())
    }

    /// Makes `trees` in their order. Returns the reason for each one that could not be made.
    #[expect(clippy::disallowed_methods, reason = "a tree is a directory")]
    fn make_trees(
        &self,
        trees: &[(&PathBuf, &TreeSource)],
    ) -> Result<BTreeMap<PathBuf, String>, Failure> {
        self.create_repository()?;
        let references: BTreeSet<&str> =
            trees.iter().map(|(_, source)| source.reference.as_str()).collect();
        let references = Vec::from_iter(references);

        // One bad ref fails the whole fetch. The refs are then fetched one by one, into a new
        // repository.
        let has_all = references.chunks(FETCHED_REFS_MAX).all(|chunk| self.fetch(chunk).is_ok());
        if !has_all {
            self.repository.reset()?;
        }

        let incoming = self.dir.join("incoming");
        self.clear_incoming()?;
        let mut failed_fetches = 0;
        let mut written = Vec::new();
        let mut causes = BTreeMap::new();
        for (index, &(dir, source)) in trees.iter().enumerate() {
            let fetched = if has_all {
                Ok(())
            } else if failed_fetches < FAILED_FETCHES_MAX {
                self.fetch_singly(&source.reference).inspect_err(|_| failed_fetches += 1)
            } else {
                Err(Failure::NotTried)
            };

            let draft = incoming.join(index.to_string());
            match fetched.and_then(|()| self.write_tree(source, &draft)) {
                Ok(()) => written.push((draft, dir)),
                Err(failure) => {
                    // The next tree may need the space.
                    drop(fs::remove_dir_all(&draft));
                    let cause = format!("cannot check out {}: {failure}", source.reference);
                    causes.insert(dir.clone(), cause);
                }
            }
        }

        // After a power loss, a tree with empty files would count as complete.
        if !written.is_empty() {
            rustix::fs::syncfs(File::open(&incoming)?).map_err(io::Error::from)?;
        }
        for (draft, dir) in written {
            fs::rename(draft, dir)?;
        }
        Ok(causes)
    }

    /// Creates the repository, unless it exists.
    fn create_repository(&self) -> Result<(), Failure> {
        self.repository.create()?;
        let info = self.repository.path().join("info");
        fs::create_dir_all(&info)?;
        Ok(fs::write(info.join("attributes"), ATTRIBUTES)?)
    }

    /// Fetches `reference` alone. A failure deletes the repository, in which git may have left
    /// locks that would fail the next ref too.
    fn fetch_singly(&self, reference: &str) -> Result<(), Failure> {
        self.create_repository()?;
        self.fetch(&[reference]).inspect_err(|_| drop(self.repository.reset()))
    }

    /// Makes `incoming` an empty directory.
    fn clear_incoming(&self) -> io::Result<()> {
        let incoming = self.dir.join("incoming");
        if incoming.exists() {
            fs::remove_dir_all(&incoming)?;
        }
        fs::create_dir(incoming)
    }

    /// Fetches the newest commits of `references`, which are full names of refs or commit ids.
    fn fetch(&self, references: &[&str]) -> Result<(), Failure> {
        let mut command = self.repository.command(&contact::fetch_arguments(&self.remote.url));
        for reference in references {
            // The `+` also accepts a rewritten history.
            command.arg(format!("+{reference}:{}", contact::local_ref(reference)?));
        }
        self.contact(command, TRANSFER_TIMEOUT).map(drop)
    }

    /// Writes the files of `source` into the new directory `dir`.
    fn write_tree(&self, source: &TreeSource, dir: &Path) -> Result<(), Failure> {
        let git = |arguments: &[&str]| self.repository.command(arguments);
        let commit = source.commit.to_string();
        fs::create_dir(dir)?;

        // The ref may have moved since it was listed.
        if self.run(git(&["cat-file", "-e", &commit]), LIST_TIMEOUT).is_err() {
            self.fetch(&[commit.as_str()])?;
        }

        // A branch that lacks the directory `root` has no files.
        if !source.root.is_empty() {
            let entry = self.run(git(&["ls-tree", &commit, "--", &source.root]), LIST_TIMEOUT)?;
            if !entry.starts_with("040000 tree ") {
                return Ok(());
            }
        }

        let target = dir.join(&source.mountpoint);
        fs::create_dir_all(&target)?;
        let tree = format!("{commit}:{}", source.root);
        for step in [["read-tree", tree.as_str()], ["checkout-index", "--all"]] {
            let mut command = git(&["-c", "core.bare=false"]);
            command.args(step).env("GIT_WORK_TREE", &target).current_dir(&target);
            command.env("GIT_INDEX_FILE", dir.with_extension("index"));
            self.run(command, TRANSFER_TIMEOUT)?;
        }
        Ok(())
    }

    /// Records that the trees of `checkout` are in use. With `may_delete`, also deletes the trees
    /// that have not been used for `TREE_LIFETIME`.
    #[expect(clippy::disallowed_methods, reason = "a tree is a directory")]
    fn age_trees(&self, checkout: &Checkout, may_delete: bool) -> Result<(), Failure> {
        // Taking the lock has truncated its file, which thus has the file system's current time.
        let now = fs::metadata(self.dir.join("lock"))?.modified()?;

        let used: BTreeSet<&PathBuf> = checkout.dirs.values().collect();
        for entry in fs::read_dir(self.dir.join("trees"))? {
            let dir = entry?.path();
            if used.contains(&dir) {
                touch(&dir)?;
                continue;
            }

            let age = now.duration_since(fs::metadata(&dir)?.modified()?).unwrap_or_default();
            if may_delete && age > TREE_LIFETIME {
                // A partly deleted tree must not keep its name.
                self.clear_incoming()?;
                fs::rename(&dir, self.dir.join("incoming/unused"))?;
                self.clear_incoming()?;

                // Nothing else removes the old objects.
                self.repository.reset()?;
            }
        }
        Ok(())
    }

    /// Runs the git `command` with access to the remote, and returns its standard output.
    fn contact(&self, mut command: Command, timeout: Duration) -> Result<String, Failure> {
        let (logins, logins_lock) = self.open_logins()?;
        let options = &self.remote.options;
        let read_key = |path: &PathBuf| {
            fs::read_to_string(path).map_err(|source| Failure::Key { path: path.clone(), source })
        };

        // A global key does not concern a remote that uses HTTP.
        let path = options.privkey.as_ref().filter(|_| !self.remote.url.starts_with("http"));
        let key = path.map(read_key).transpose()?;
        let login = Login {
            password: options.password.as_ref().map(|password| password.0.as_str()),
            key: key.as_deref(),
            store: CredentialStore::Configuration,
        };

        let files = contact::prepare(&mut command, self.remote, Peer::REMOTE, &login, &logins)?;
        let output = self.run(command, timeout);

        // Unlock explicitly. Closing the file would not release the lock while a child process that
        // another thread has just forked holds a copy of the descriptor.
        drop(files);
        logins_lock.unlock()?;
        output
    }

    /// Returns the directory for the temporary copies of keys, and a shared lock that keeps it from
    /// being deleted. If no process holds that lock, first deletes the keys that killed processes
    /// have left behind.
    fn open_logins(&self) -> io::Result<(PathBuf, File)> {
        let dir = self.cache.join("logins");
        let path = self.cache.join("logins.lock");
        let lock = File::options().read(true).append(true).create(true).open(path)?;
        if lock.try_lock().is_ok() {
            if dir.exists() {
                fs::remove_dir_all(&dir)?;
            }
            lock.unlock()?;
        }

        lock.lock_shared()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok((dir, lock))
    }

    /// Runs the git `command`, and returns its standard output.
    ///
    /// Fails if git fails, prints too much, or runs longer than `timeout`.
    fn run(&self, mut command: Command, timeout: Duration) -> Result<String, Failure> {
        let failure = |errors: &str| {
            Failure::Git(contact::error_message(errors, CredentialStore::Configuration))
        };

        // A helper that outlives git, such as a shared ssh connection, would keep a pipe open.
        let mut output = tempfile::tempfile_in(&self.dir)?;
        let mut errors = tempfile::tempfile_in(&self.dir)?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(errors.try_clone()?);

        // Git gets its own process group, so that its children can be killed with it.
        let mut git = command.process_group(0).spawn()?;
        let group = Pid::from_child(&git);
        let (exit, exited) = mpsc::channel();
        std::thread::Builder::new().name("git".into()).spawn(move || exit.send(git.wait()))?;

        let status = match exited.recv_timeout(timeout) {
            Ok(status) => status?,
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                // This fails only if all processes of the group have already exited.
                let _ = kill_process_group(group, Signal::KILL);
                return Err(failure(&format!("timed out after {} s", timeout.as_secs())));
            }
        };

        if !status.success() {
            return Err(failure(&read_text(&mut errors)?));
        }
        if output.metadata()?.len() >= OUTPUT_BYTES_MAX {
            return Err(failure("the remote has too many branches and tags"));
        }
        Ok(read_text(&mut output)?)
    }
}

/// Records that the tree `dir` is in use. Fails if it does not exist.
fn touch(dir: &Path) -> io::Result<()> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    Ok(rustix::fs::futimens(File::open(dir)?, &times)?)
}

/// Reads up to `OUTPUT_BYTES_MAX` bytes from the start of `file`, as text.
fn read_text(file: &mut File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
