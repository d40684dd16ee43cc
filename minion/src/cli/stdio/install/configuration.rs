//! The configuration that an installation adds to that of the host's operator.
//!
//! It is a drop-in file of its own. A setting on which the two disagree is refused, so the order in
//! which the files are read never matters.

use super::error::InstallError;
use super::files;
use crate::config::keys::MinionKeys;
use crate::config::source::Configured;
use crate::config::{Config, roster, salt_import};
use crate::dir::MinionDataDir;
use saltern_config_loader::Schema;
use saltern_system::disk::SystemDisk;
use saltern_tunnel::install::InstallStart;
use saltern_wire::{Map, MinionId};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory of the minion's configuration, relative to the host's root.
pub(super) const DIR: &str = "etc/saltern";

/// The file with the installation's settings, relative to [`DIR`].
pub(super) const SETTINGS_FILE: &str = "minion.d/install.yaml";

/// The file with the enrolment token, relative to [`DIR`]. It is read last, so that its token
/// replaces an expired one in another file.
pub(super) const TOKEN_FILE: &str = "minion.d/zz-install-token.yaml";

/// The beginning of [`SETTINGS_FILE`].
const HEADER: &str = "\
# Written by `saltern minion install`, which replaces this file. Put your own settings into
# /etc/saltern/minion.yaml, or into another file in this directory.
";

/// The settings of an installation, which agree with the host's other files.
#[derive(Debug, Clone)]
pub(super) struct Configuration {
    dir: PathBuf,
    settings: Map,
    /// The data directory that the agent will use.
    pub(super) data_dir: PathBuf,
    /// The conditions that the operator should know about.
    pub(super) warnings: Vec<String>,
}

impl Configuration {
    /// Works out the settings for `start` on the host whose root directory is `root`.
    ///
    /// Fails if the host is another minion or belongs to another cluster, if its files contradict
    /// `start`, or if the agent would reject the result.
    pub(super) fn check(root: &Path, start: &InstallStart) -> Result<Self, InstallError> {
        let dir = root.join(DIR);
        check_identity(&dir, start)?;

        let own_files = [SETTINGS_FILE, TOKEN_FILE].map(|name| dir.join(name));
        let foreign = Configured::from_dir_without(&dir, &own_files);
        let settings = settings_for(start, foreign.keys.master.is_some())?;
        if let Some(key) = find_conflict(&settings, &foreign.keys)? {
            return Err(InstallError::Conflict { key, dir });
        }

        let own_keys = roster::parse(&settings).map_err(InstallError::Invalid)?;
        let config = match build(foreign, own_keys, start) {
            (Some(config), problems) if problems.is_empty() => config,
            (Some(_) | None, problems) => return Err(InstallError::Invalid(problems.join("; "))),
        };
        if config.id != start.id || config.ca_fingerprint != Some(start.ca_fingerprint) {
            return Err(InstallError::Invalid(format!(
                "`id`, `append_domain` or `ca_fingerprint` would make it another minion than {}",
                start.id
            )));
        }

        let warning = salt_import::warning_about(&root.join("etc/salt"), &config);
        Ok(Self { dir, settings, data_dir: config.data_dir, warnings: Vec::from_iter(warning) })
    }

    /// Writes the settings. Returns whether they have changed.
    pub(super) fn write(&self) -> Result<bool, InstallError> {
        // JSON values are YAML too, and keep their types. Options may include passwords.
        let mut text = HEADER.to_owned();
        for (key, value) in &self.settings {
            text += &format!("{key}: {value}\n");
        }
        files::put(&self.dir.join(SETTINGS_FILE), text.as_bytes(), 0o600)
    }

    /// Writes the enrolment token for the agent's next start, or deletes it if `token` is `None`.
    /// Returns whether the file has changed.
    pub(super) fn write_token(&self, token: Option<&str>) -> Result<bool, InstallError> {
        let path = self.dir.join(TOKEN_FILE);
        match token {
            Some(token) => {
                files::put(&path, format!("enrolment_token: {}\n", json!(token)).as_bytes(), 0o600)
            }
            None => files::remove(&path),
        }
    }

    /// Returns whether an installation has given `id` to the host whose root directory is `root`.
    pub(super) fn is_installed_as(root: &Path, id: &MinionId) -> bool {
        let text = std::fs::read_to_string(root.join(DIR).join(SETTINGS_FILE)).unwrap_or_default();
        text.lines().any(|line| line == format!("id: {}", json!(id.as_str())))
    }

    /// Returns whether another file than `own_file` has the key `shadow`, on the host whose root
    /// directory is `root`.
    pub(super) fn sets_shadow_outside(root: &Path, own_file: &Path) -> bool {
        Configured::from_dir_without(&root.join(DIR), &[own_file.into()]).keys.shadow.is_some()
    }

    /// Deletes the token and the settings on the host whose root directory is `root`.
    pub(super) fn remove(root: &Path) -> Result<(), InstallError> {
        files::remove(&root.join(DIR).join(TOKEN_FILE))?;
        files::remove(&root.join(DIR).join(SETTINGS_FILE)).map(drop)
    }
}

/// Returns the configuration that the files under `root` give the service now, and its problems.
pub(super) fn present(root: &Path) -> (Option<Config>, Vec<String>) {
    let files = Configured::from_dir_without(&root.join(DIR), &[]);
    files.build(std::iter::empty(), MinionKeys::default(), &crate::grains::hostname())
}

/// Fails if the configuration in `dir`, or the data directory that it names, is that of another
/// minion or another cluster than in `start`. A mistake in a roster must not take over a host.
fn check_identity(dir: &Path, start: &InstallStart) -> Result<(), InstallError> {
    let present = Configured::from_dir_without(dir, &[]);
    let (Some(config), _) = build(present, MinionKeys::default(), start) else { return Ok(()) };
    if config.ca_fingerprint.is_some_and(|pinned| pinned != start.ca_fingerprint) {
        return Err(InstallError::OtherCluster(dir.into()));
    }

    let (found, place) = if config.id_is_hostname {
        let saved = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir).id()?;
        (saved, config.data_dir.join("minion_id"))
    } else {
        (Some(config.id), dir.to_owned())
    };
    match found {
        Some(found) if found != start.id => Err(InstallError::OtherId { found, place }),
        Some(_) | None => Ok(()),
    }
}

/// Returns the content of the settings file. `has_masters` tells whether the host's other files
/// name masters.
fn settings_for(start: &InstallStart, has_masters: bool) -> Result<Map, InstallError> {
    let mut settings = Map::new();
    settings.insert("id".into(), json!(start.id.as_str()));
    settings.insert("ca_fingerprint".into(), json!(start.ca_fingerprint.to_string()));
    if start.are_masters_chosen || !has_masters {
        settings.insert("master".into(), start.masters.iter().map(ToString::to_string).collect());
    }

    let options = roster::convert(&start.minion_opts, &start.grains);
    settings.extend(options.map_err(InstallError::Invalid)?);
    Ok(settings)
}

/// Returns the name of a key to which `settings` and the `foreign` files give different values.
fn find_conflict(settings: &Map, foreign: &MinionKeys) -> Result<Option<String>, InstallError> {
    for (key, value) in settings {
        // These have several spellings, so `check_identity` has compared their meaning.
        if matches!(key.as_str(), "id" | "ca_fingerprint") {
            continue;
        }

        let own = roster::parse(&Map::from_iter([(key.clone(), value.clone())]))
            .map_err(InstallError::Invalid)?;
        if MinionKeys::merge(own.clone(), foreign.clone())
            != MinionKeys::merge(foreign.clone(), own)
        {
            return Ok(Some(key.clone()));
        }
    }

    Ok(None)
}

/// Builds the configuration from `files` and `more` keys. The service does not get the environment
/// variables of this login, so they are left out.
fn build(
    files: Configured,
    more: MinionKeys,
    start: &InstallStart,
) -> (Option<Config>, Vec<String>) {
    files.build(std::iter::empty(), more, start.id.as_str())
}
