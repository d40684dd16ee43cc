//! Checks out the git remotes of the caller's trees. Every function here may block.
//!
//! A remote that fails keeps its last checkout, with a warning. Without one, the calls that need
//! its tree fail.

use saltern_repository::RepositoryError;
use saltern_repository::remote::{Checkout, Remote, check_out};
use saltern_system::stdio::print_warning;
use saltern_wire::files::Environment;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use tempfile::TempDir;

/// The git remotes of one tree.
pub(super) struct TreeRemotes {
    pub remotes: Vec<Remote>,
    /// The environments of other sources, which a remote with `all_saltenvs` serves too.
    environments: BTreeSet<Environment>,
    /// The directory that keeps the checkouts between commands, if there is one.
    cache: Option<PathBuf>,
    /// The directory for the checkouts if there is no `cache`.
    temporary: OnceLock<io::Result<TempDir>>,
}

impl TreeRemotes {
    pub(super) fn new<'a>(
        remotes: Vec<Remote>,
        environments: impl Iterator<Item = &'a String>,
        cache: Option<PathBuf>,
    ) -> Self {
        let environments = environments.filter_map(|name| name.parse().ok()).collect();
        Self { remotes, environments, cache, temporary: OnceLock::new() }
    }

    /// Fetches the remotes, and returns one checkout for each. Fails if a remote is unreachable and
    /// has never been checked out.
    pub(super) fn check_out(&self) -> Result<Vec<Checkout>, RepositoryError> {
        if self.remotes.is_empty() {
            return Ok(Vec::new());
        }

        let cache = match &self.cache {
            Some(dir) => dir.as_path(),
            None => match self.temporary.get_or_init(tempfile::tempdir) {
                Ok(dir) => dir.path(),
                Err(error) => {
                    return Err(RepositoryError::Io(format!(
                        "cannot create a directory for git: {error}; set `cachedir` in a Saltfile"
                    )));
                }
            },
        };

        let may_fetch = true;
        let checkouts = check_out(&self.remotes, &self.environments, cache, may_fetch)
            .map_err(|error| RepositoryError::Io(error.to_string()))?;
        for warning in checkouts.iter().flat_map(|checkout| &checkout.warnings) {
            print_warning(warning);
        }
        Ok(checkouts)
    }
}
