//! Decides which files configure a minion, and loads them with all their problems.
//!
//! A configuration directory may hold Salt's files (`minion`, `minion.d/*.conf`, `grains` and
//! `minion_id`), as provisioning tools write them. They are converted as `saltern migrate import`
//! does, and Saltern's files in the same directory override them key by key.
//!
//! **Invariant.** Salt's configuration is never ignored silently. A key whose effect would be lost
//! is an error, and `salt-call` says so if it does not read `/etc/salt`.

use super::keys::MinionKeys;
use super::load::{ConfigError, build_config};
use super::{Config, salt_import};
use saltern_config_loader::{KeySet, Schema};
use saltern_salt_config::convert::Class;
use saltern_salt_config::{DIR_DEFAULT as SALT_DIR, Role};
use std::path::{Path, PathBuf};

/// The directory of the default configuration file.
const DIR_DEFAULT: &str = "/etc/saltern";

/// The files of which any one marks a configuration in Salt's format.
pub(crate) const SALT_FILES: [&str; 3] = ["minion", "grains", "minion_id"];

/// The keys that some configuration files set.
#[derive(Debug, Default)]
pub struct Configured {
    /// The keys that could be read.
    pub keys: MinionKeys,
    /// One message for each part of Salt's configuration that is ignored, but cannot change the
    /// result of a call.
    pub warnings: Vec<String>,
    /// One message for each problem.
    pub problems: Vec<String>,
}

impl Configured {
    /// Reads the configuration that the operator has named by `file` or `dir`, or else the default
    /// one.
    pub fn read(file: Option<&Path>, dir: Option<&Path>) -> Self {
        match (dir, file) {
            (Some(dir), _) => Self::from_named_dir(dir),
            (None, Some(file)) if file != Path::new(MinionKeys::DEFAULT_FILE) || !file.exists() => {
                Self::from_files(file, |_| true)
            }
            (None, Some(_) | None) => Self::from_dir(Path::new(DIR_DEFAULT)),
        }
    }

    /// Reads the default configuration of `salt-call`, which includes `/etc/salt` unless Saltern's
    /// own files already say where states come from. Also returns a warning if `/etc/salt` is not
    /// used.
    ///
    /// `needs_roots` tells whether the call is local and has no `--file-root`.
    pub fn for_salt_call(needs_roots: bool) -> (Self, Option<String>) {
        Self::from_either(Path::new(DIR_DEFAULT), Path::new(SALT_DIR), needs_roots)
    }

    /// Adds the environment variables and `flags`, and builds the configuration. Returns it with
    /// all problems. Each key that has a problem is left out, so the configuration may be used only
    /// if there are none.
    pub fn build(
        self,
        environment: impl Iterator<Item = (String, String)>,
        flags: MinionKeys,
        hostname: &str,
    ) -> (Option<Config>, Vec<String>) {
        let Self { mut keys, mut problems, .. } = self;
        match saltern_config_loader::read_environment(environment) {
            Ok(variables) => keys = MinionKeys::merge(keys, variables),
            Err(error) => problems.push(error.to_string()),
        }
        keys = MinionKeys::merge(keys, flags);

        // Only the first invalid key is reported, so try again without it.
        let mut dropped = Vec::new();
        loop {
            let error = match build_config(keys.clone(), hostname) {
                Ok(config) => return (Some(config), problems),
                Err(error) => error,
            };
            let key = match &error {
                ConfigError::Value { key, .. } => *key,
                ConfigError::Address(_) | ConfigError::Load(_) => "master",
            };
            if dropped.contains(&key) {
                return (None, problems);
            }

            problems.push(error.to_string());
            keys.unset(key);
            dropped.push(key);
        }
    }

    /// Reads `own_dir`, and `salt_dir` below it unless `own_dir` is complete.
    fn from_either(own_dir: &Path, salt_dir: &Path, needs_roots: bool) -> (Self, Option<String>) {
        let mut own = Self::from_dir(own_dir);
        if !Role::Minion.is_configured_in(salt_dir) {
            return (own, None);
        }

        let MinionKeys { master, file_client, file_roots, .. } = &own.keys;
        if master.is_none() && file_client.is_none() && file_roots.is_none() {
            return (Self::from_dir(salt_dir).overridden_by(own), None);
        }

        let ignored = format!(
            "Salt's configuration in {} is not used, because {} configures this host too; pass \
             --config-dir to choose one of them",
            salt_dir.display(),
            own_dir.display()
        );

        // The call would apply /srv/salt instead of the tree that Salt's files name.
        let uses_default_roots =
            file_roots.is_none() && (needs_roots || file_client.as_deref() == Some("local"));
        let salt_has_roots = || {
            saltern_salt_config::read(salt_dir, Role::Minion)
                .is_ok_and(|salt| !salt.get("file_roots").is_null())
        };
        if uses_default_roots && salt_has_roots() {
            own.problems.push(ignored);
            return (own, None);
        }
        (own, Some(ignored))
    }

    /// Reads a directory that the operator has named, which must contain a configuration.
    fn from_named_dir(dir: &Path) -> Self {
        if dir.join("minion.yaml").exists() || Role::Minion.is_configured_in(dir) {
            return Self::from_dir(dir);
        }

        let problem = format!(
            "the configuration directory {} has neither minion.yaml nor Salt's file `minion`; \
             check --config-dir",
            dir.display()
        );
        Self { problems: vec![problem], ..Self::default() }
    }

    /// Reads Salt's files in `dir`, if there are any, and then Saltern's.
    fn from_dir(dir: &Path) -> Self {
        Self::from_dir_without(dir, &[])
    }

    /// Reads the configuration in `dir`, which may be missing, except for the drop-in files whose
    /// paths are in `skipped`.
    pub(crate) fn from_dir_without(dir: &Path, skipped: &[PathBuf]) -> Self {
        let main_file = dir.join("minion.yaml");
        let is_own_dir = main_file.exists() || dir == Path::new(DIR_DEFAULT);
        let has_salt_files = SALT_FILES.iter().any(|name| dir.join(name).is_file())
            || (!is_own_dir && Role::Minion.is_configured_in(dir));

        // Both formats have `minion.d/*.conf`. Beside Salt's files, these are Salt's too.
        let own = Self::from_files(&main_file, |path| {
            if path == main_file {
                return !matches!(path.try_exists(), Ok(false));
            }
            if skipped.iter().any(|skipped| skipped == path) {
                return false;
            }
            !has_salt_files || path.extension().is_some_and(|extension| extension != "conf")
        });

        if has_salt_files { Self::from_salt_files(dir).overridden_by(own) } else { own }
    }

    /// Reads `main_file` and its drop-in files, but skips each file for which `is_wanted` is false.
    fn from_files(main_file: &Path, is_wanted: impl Fn(&Path) -> bool) -> Self {
        let mut paths: Vec<PathBuf> =
            match saltern_config_loader::list_files::<MinionKeys>(Some(main_file)) {
                Ok(paths) => paths,
                Err(error) => return Self { problems: vec![error.to_string()], ..Self::default() },
            };
        paths.retain(|path| is_wanted(path));

        let (keys, errors) = saltern_config_loader::read_valid_keys(&paths);
        Self { keys, problems: errors.iter().map(ToString::to_string).collect(), ..Self::default() }
    }

    /// Reads and converts Salt's files in `dir`.
    fn from_salt_files(dir: &Path) -> Self {
        let imported = match salt_import::read(dir) {
            Ok(imported) => imported,
            Err(error) => return Self { problems: vec![error.to_string()], ..Self::default() },
        };

        let mut configured = Self { keys: imported.keys, ..Self::default() };
        for finding in &imported.conversion.findings {
            let place = finding.place().unwrap_or_else(|| dir.display().to_string());
            if finding.affects_runs() {
                let problem = format!("{place}: Saltern does not support the key {finding}");
                configured.problems.push(problem);
            } else if finding.class >= Class::Ignored {
                configured.warnings.push(format!("{place}: {finding}"));
            }
        }
        configured
    }

    /// Returns this configuration with the keys of `later` merged over it.
    fn overridden_by(mut self, later: Self) -> Self {
        self.keys = MinionKeys::merge(self.keys, later.keys);
        self.warnings.extend(later.warnings);
        self.problems.extend(later.problems);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the configuration of `salt-call` on a host with these two main files.
    fn choose(own: &str, salt: &str, needs_roots: bool) -> (Configured, Option<String>) {
        let own_dir = tempfile::tempdir().unwrap();
        let salt_dir = tempfile::tempdir().unwrap();
        std::fs::write(own_dir.path().join("minion.yaml"), own).unwrap();
        std::fs::write(salt_dir.path().join("minion"), salt).unwrap();
        Configured::from_either(own_dir.path(), salt_dir.path(), needs_roots)
    }

    #[test]
    fn salt_call_reads_salts_directory_unless_its_own_is_complete() {
        let (configured, warning) = choose("data_dir: /data", "id: theirs", true);
        assert_eq!(configured.keys.id.as_deref(), Some("theirs"));
        assert_eq!((configured.keys.data_dir.as_deref(), warning), (Some("/data"), None));

        let (configured, warning) = choose("master: m1", "id: theirs", true);
        assert!(configured.keys.id.is_none() && configured.problems.is_empty());
        assert!(warning.unwrap().contains("configures this host too; pass --config-dir"));
    }

    #[test]
    fn a_local_call_is_refused_if_only_the_unused_directory_names_a_tree() {
        let salt = "file_roots: {base: [/vagrant/salt]}";
        assert_eq!(choose("master: m1", salt, true).0.problems.len(), 1);
        assert!(choose("master: m1", salt, false).0.problems.is_empty());
    }
}
