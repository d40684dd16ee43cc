//! Keeps the cluster's inventory of this host's packages current (ADR 149).
//!
//! ```text
//!   PackageSource ── fingerprint ─▶ watcher ─▶ "collect now" ─▶ PackageSource::inventory
//!                                                                  │
//!                                   Call::Packages ◀─ reporter ◀───┘
//! ```
//!
//! `watcher` and `reporter` only decide. `agent::packages` connects them to the agent's loop.
//!
//! **Invariant.** A process is started only after a start of the agent, a change of the package
//! manager's files or a failure, and for the daily refresh.

mod reporter;
mod watcher;

pub(crate) use reporter::Reporter;
pub(crate) use watcher::{Collection, RefreshPlan, Watcher};

use crate::modules::{self, Context, Invocation};
use saltern_states::{RunLocation, StateSettings};
use saltern_wire::packages::{INVENTORY, InventoryProblem, PackageReport};
use saltern_wire::{Decoder, Map, Value};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The packages of a host.
#[async_trait::async_trait]
pub trait PackageSource: Send + Sync + 'static {
    /// Returns a number that changes whenever the report may have changed, or `None` if the host
    /// has no supported package manager. It starts no process.
    fn fingerprint(&self, grains: &Map) -> Option<u64>;

    /// Makes a report, after refreshing the package index if `refresh` is set.
    async fn inventory(
        &self,
        context: Context,
        refresh: bool,
    ) -> Result<PackageReport, InventoryProblem>;
}

/// The packages of the real host.
pub(crate) struct SystemPackages {
    settings: StateSettings,
    location: RunLocation,
}

impl SystemPackages {
    /// Creates the source, and makes this process use the cache directory of `settings`. That has
    /// the record of refreshes, which fingerprints and listings read without the state engine.
    pub(crate) fn new(settings: StateSettings, location: RunLocation) -> Self {
        if let Some(dir) = &settings.cache_dir {
            modules::host::set_cache_dir(dir);
        }
        Self { settings, location }
    }

    /// Returns the directory that jobs and patch runs treat as `/`, if it is another one.
    fn state_root(&self) -> Option<&str> {
        self.settings.options.get("state_root").and_then(Value::as_str)
    }
}

#[async_trait::async_trait]
impl PackageSource for SystemPackages {
    fn fingerprint(&self, grains: &Map) -> Option<u64> {
        let os_family = grains.get("os_family")?.as_str()?;
        let root = Path::new(self.state_root().unwrap_or("/"));
        Some(fingerprint_of(&modules::package_watch_paths(os_family, root)?))
    }

    async fn inventory(
        &self,
        context: Context,
        refresh: bool,
    ) -> Result<PackageReport, InventoryProblem> {
        let keywords = Map::from_iter([("refresh".into(), refresh.into())]);
        let call = Invocation { function: INVENTORY.into(), arguments: Vec::new(), keywords };

        // A refresh may need a proxy from the pillar or the configuration. A listing needs neither,
        // and must also work in shadow mode. Only the state engine obeys `state_root`.
        let outcome = if refresh || self.state_root().is_some() {
            saltern_states::run(context, self.settings.clone(), self.location.clone(), call).await
        } else {
            modules::run(context, call).await
        };

        // A function that fails returns its message.
        let value = outcome.value;
        if let Value::String(message) = value {
            return Err(InventoryProblem::Failed(message));
        }
        let report = Decoder::RETURN.json(&value.to_string());
        report.map_err(|error| InventoryProblem::Failed(error.to_string()))
    }
}

/// Returns a number that changes when one of `paths` appears, disappears or is written.
pub fn fingerprint_of(paths: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for path in paths {
        if let Ok(file) = path.metadata() {
            (path, file.ino(), file.size(), file.mtime(), file.mtime_nsec()).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Returns `message` with only the scheme and the host of each URL. Vendors put the tokens of
/// subscriptions into the other parts.
pub(crate) fn without_url_details(message: &str) -> String {
    let shorten = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        format!("{scheme}://{}", authority.rsplit('@').next().unwrap_or_default())
    };
    Vec::from_iter(message.split_whitespace().map(shorten)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_only_the_hosts_of_its_urls() {
        let message = "cannot get https://bob:pw@a.test/token/x or\nhttp://b.test:81?token now";

        assert_eq!(
            without_url_details(message),
            "cannot get https://a.test or http://b.test:81 now"
        );
    }

    #[test]
    fn the_record_of_refreshes_is_watched_in_the_cache_directory_of_a_login() {
        let dir = tempfile::tempdir().unwrap();
        let settings =
            StateSettings { cache_dir: Some(dir.path().into()), ..StateSettings::default() };
        let source = SystemPackages::new(settings, RunLocation::local(dir.path().into()));
        let grains = Map::from_iter([("os_family".into(), "Debian".into())]);
        let before = source.fingerprint(&grains);

        std::fs::write(dir.path().join("package-refresh.json"), "{}").unwrap();

        assert_ne!(source.fingerprint(&grains), before);
    }

    #[test]
    fn a_new_or_written_file_changes_the_fingerprint_and_a_read_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let paths = [dir.path().join("status")];
        let absent = fingerprint_of(&paths);

        std::fs::write(&paths[0], "").unwrap();
        let empty = fingerprint_of(&paths);
        assert_ne!(empty, absent);

        std::fs::read(&paths[0]).unwrap();
        assert_eq!(fingerprint_of(&paths), empty);

        std::fs::write(&paths[0], "a").unwrap();
        assert_ne!(fingerprint_of(&paths), empty);
    }
}
