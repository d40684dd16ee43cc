//! Reads a commit from the git repository in the current directory, without changing that
//! repository or running its hooks and filters.

use saltern_repository::layer::{self, ImportOptions};
use saltern_repository::{GitRepository, Repository, RepositoryError, View};
use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

/// A commit of the git repository in the current directory.
pub(super) struct LocalCommit {
    pub(super) id: ObjectId,
    /// The directory with the repository's objects.
    objects: PathBuf,
}

impl LocalCommit {
    /// Finds the commit that `revision` names. Fails with git's message if there is none.
    pub(super) fn find(revision: &str) -> Result<Self, String> {
        let commit = format!("{revision}^{{commit}}");
        let id = git_line(&["rev-parse", "--verify", "--end-of-options", &commit])?;
        let objects = git_line(&["rev-parse", "--git-path", "objects"])?;
        Ok(Self {
            id: id.parse::<ObjectId>().map_err(|error| error.to_string())?,
            objects: std::path::absolute(objects).map_err(|error| error.to_string())?,
        })
    }

    /// Returns whether the repository has the commit `other`, but not in this commit's history.
    pub(super) fn lacks(&self, other: ObjectId) -> bool {
        let asked = git(&["merge-base", "--is-ancestor", &other.to_string(), &self.id.to_string()]);
        asked.is_ok_and(|output| output.status.code() == Some(1))
    }

    /// Imports the directory `root` of the commit at `mountpoint`, as a master imports a remote.
    /// The new objects go into the empty directory `scratch`, which must outlive the returned view.
    /// Also returns a note for each path that was left out.
    ///
    /// Fails if `root` does not exist or has a submodule, or if an object cannot be read.
    pub(super) fn import(
        &self,
        root: &str,
        mountpoint: &str,
        scratch: &Path,
    ) -> Result<(View, Vec<String>), RepositoryError> {
        let path = format!("{}:{root}", self.id);
        if git_line(&["rev-parse", "--verify", &path]).is_err() {
            return Err(RepositoryError::Refused(format!(
                "the commit has no directory {root:?}; give --states-dir and --pillar-dir relative \
                 to the top of the repository"
            )));
        }

        // The new repository borrows the objects of the checkout.
        let borrower = GitRepository::open(scratch);
        borrower.create()?;
        let info = scratch.join("objects/info");
        std::fs::create_dir_all(&info)?;
        std::fs::write(info.join("alternates"), self.objects.as_os_str().as_encoded_bytes())?;

        let repository: Arc<dyn Repository> = Arc::new(borrower);
        let fetched = BTreeMap::new();
        let options = ImportOptions {
            root,
            mountpoint,
            keeps_history: false,
            submodules: Some(&fetched),
            is_tolerant: true,
        };
        let imported = layer::from_commit(&repository, self.id, options)?;
        if let Some(path) = imported.missing.keys().next() {
            return Err(RepositoryError::Refused(format!(
                "{path} is a git submodule; check it out into a directory that holds no \
                 credentials, and run `saltern plan --branch ./DIR`"
            )));
        }
        Ok((View::open(repository, imported.layer)?, imported.notes))
    }
}

/// Returns the files in the directory `dir` that git does not track, including the ignored ones,
/// relative to `dir`. Returns none if git tracks nothing there, because no branch is there either.
///
/// Fails if `dir` does not exist, or is in a checkout that git cannot read.
pub(super) fn untracked_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    // Git must not search for the repository itself, because a branch can make a subdirectory look
    // like a repository whose configuration starts programs.
    let dir = dir.canonicalize()?;
    let Some(top) = dir.ancestors().find(|above| above.join(".git").exists()) else {
        return Ok(Vec::new());
    };

    let list = |kind: &str| {
        let arguments = ["--literal-pathspecs", "ls-files", "-z", kind, "--"];
        let output = Command::new("git").current_dir(top).args(arguments).arg(&dir).output()?;
        if !output.status.success() {
            return Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    if list("--cached")?.is_empty() {
        return Ok(Vec::new());
    }

    let inside = dir.strip_prefix(top).unwrap_or(&dir);
    let listed = list("--others")?;
    let paths = listed.split_terminator('\0').map(Path::new);
    Ok(paths.map(|path| path.strip_prefix(inside).unwrap_or(path).to_owned()).collect())
}

fn git(arguments: &[&str]) -> std::io::Result<Output> {
    Command::new("git").args(arguments).output()
}

/// Runs git and returns the first line of its output. Fails with the first line of its message.
fn git_line(arguments: &[&str]) -> Result<String, String> {
    let output = git(arguments).map_err(|error| error.to_string())?;
    let first_line =
        |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().next().unwrap_or_default().to_owned();
    if output.status.success() {
        Ok(first_line(&output.stdout))
    } else {
        Err(first_line(&output.stderr))
    }
}
