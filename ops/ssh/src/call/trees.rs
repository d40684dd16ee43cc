//! The state tree and the pillar tree of the caller, which all hosts of one command share.

use super::files::{FileRoots, ServedFiles};
use super::git::TreeRemotes;
use super::pillar::PillarTree;
use crate::login::Programs;
use saltern_repository::RepositoryError;
use saltern_repository::remote::Remote;
use saltern_wire::Map;
use saltern_wire::ext_pillar::PillarSources;
use saltern_wire::migration::Roots;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The directories of the two trees, and the options with which they are rendered. All paths are
/// absolute, and a missing directory counts as empty. There is no `Debug` output, because sources
/// may have passwords.
#[derive(Clone, Default)]
pub struct TreeSettings {
    /// The directories of the state tree. Every host can read all of it.
    pub file_roots: Roots,
    /// The directories of the pillar tree. No host can read them, even inside `file_roots`.
    pub pillar_roots: Roots,
    /// The paths outside `file_roots` to which symbolic links may point.
    pub file_link_targets: Vec<PathBuf>,
    /// The paths outside `pillar_roots` to which symbolic links may point.
    pub pillar_link_targets: Vec<PathBuf>,
    /// The globs of the paths in `file_roots` that are left out.
    pub file_ignore_glob: Vec<String>,
    /// The files and directories that no host can read even inside `file_roots`, such as the roster
    /// and private keys.
    pub private: Vec<PathBuf>,
    /// The master's options for states and pillar that differ from their defaults, and its
    /// `nodegroups`.
    pub options: Map,
    /// Whether pillar templates may run commands and read files on this machine.
    pub pillar_host_access: bool,
    /// The directory with the keys for the renderer `gpg`, or `None` for the user's own keys.
    pub gpg_keydir: Option<PathBuf>,
    /// The directory for the hashes of files and the checkouts of git remotes. `None` stands for
    /// `saltern` in the user's cache directory.
    pub cache_dir: Option<PathBuf>,
    /// The git remotes of the state tree.
    pub file_remotes: Vec<Remote>,
    /// Whether the files of `file_remotes` win over those in `file_roots`.
    pub remotes_first: bool,
    /// The reason why no files can be served, if a setting about them cannot be obeyed.
    pub files_refusal: Option<String>,
    /// The git remotes of the pillar tree.
    pub pillar_remotes: Vec<Remote>,
    /// The other sources of the pillar. Their `repositories` and `saltenv` are filled in later.
    pub pillar_sources: PillarSources,
    /// The reason why no pillar can be rendered, if a setting about it cannot be obeyed.
    pub pillar_refusal: Option<String>,
    /// The warnings to print before the first pillar is rendered.
    pub pillar_warnings: Vec<String>,
}

/// The two trees. Neither is read before a host asks for it, so a ping reads nothing.
pub struct Trees {
    file_roots: FileRoots,
    files: OnceCell<Result<Arc<ServedFiles>, RepositoryError>>,
    pub(super) pillar: PillarTree,
}

impl Trees {
    /// Creates the trees of `settings`. The minion among `programs` renders the pillar.
    pub fn new(settings: TreeSettings, programs: &Programs) -> Self {
        Self::with_minion(settings, programs.local())
    }

    /// Creates the trees of `settings`. The program `minion` renders the pillar.
    pub(super) fn with_minion(settings: TreeSettings, minion: PathBuf) -> Self {
        let user_cache = || {
            let variable = |name| std::env::var_os(name).map(PathBuf::from);
            let base = variable("XDG_CACHE_HOME").filter(|dir| dir.is_absolute());
            Some(base.or_else(|| Some(variable("HOME")?.join(".cache")))?.join("saltern"))
        };
        let cache_dir = settings.cache_dir.or_else(user_cache);
        let git_dir = |name: &str| cache_dir.as_ref().map(|dir| dir.join(name));

        // Every environment of the states can also be selected as a pillar environment.
        let environments = settings.file_roots.keys();
        let file_remotes =
            TreeRemotes::new(settings.file_remotes, environments.clone(), git_dir("git/files"));
        let environments = environments.chain(settings.pillar_roots.keys());
        let pillar_remotes =
            TreeRemotes::new(settings.pillar_remotes, environments, git_dir("git/pillar"));

        let mut private = settings.private;
        private.extend(settings.gpg_keydir.clone());
        private.extend(["git", "git/pillar"].into_iter().filter_map(git_dir));

        let file_roots = FileRoots {
            roots: settings.file_roots,
            link_targets: settings.file_link_targets,
            ignored: settings.file_ignore_glob,
            pillar_dirs: settings.pillar_roots.values().flatten().cloned().collect(),
            private,
            options: settings.options.clone(),
            cache_dir,
            remotes: Arc::new(file_remotes),
            remotes_first: settings.remotes_first,
            refusal: settings.files_refusal,
        };

        let pillar = PillarTree {
            minion,
            roots: settings.pillar_roots,
            link_targets: settings.pillar_link_targets,
            options: settings.options,
            has_host_access: settings.pillar_host_access,
            gpg_keydir: settings.gpg_keydir,
            remotes: Arc::new(pillar_remotes),
            sources: settings.pillar_sources,
            refusal: settings.pillar_refusal,
            warnings: settings.pillar_warnings,
            repositories: OnceCell::new(),
        };
        Self { file_roots, files: OnceCell::new(), pillar }
    }

    /// Returns the files of the state tree's modules that pillar templates can call. There are none
    /// if the state tree cannot be served, which must not keep a host from getting its pillar.
    ///
    /// Fails if one of the files cannot be read.
    pub(super) async fn custom_modules(&self) -> Result<Vec<(String, Vec<u8>)>, RepositoryError> {
        let Ok(files) = self.files().await else { return Ok(Vec::new()) };
        let read = tokio::task::spawn_blocking(move || files.custom_modules()).await;
        read.map_err(|error| RepositoryError::Io(error.to_string()))?
    }

    /// Returns the revisions of the state tree. The first call makes them, so all hosts get the
    /// same files.
    ///
    /// Fails if the directories cannot be read or are not allowed, if a git remote has no checkout,
    /// or if a setting about files cannot be obeyed.
    pub(super) async fn files(&self) -> Result<Arc<ServedFiles>, RepositoryError> {
        let scan = || async {
            let roots = self.file_roots.clone();
            let scanned = tokio::task::spawn_blocking(move || ServedFiles::scan(roots)).await;
            scanned.map_err(|error| RepositoryError::Io(error.to_string()))?.map(Arc::new)
        };
        self.files.get_or_init(scan).await.clone()
    }
}
