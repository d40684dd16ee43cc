//! The state and pillar trees that hosts get from this machine when there is no cluster.
//!
//! A setting that would give a host other files or another pillar than Saltern can provide is an
//! error, because states that are applied with incomplete data can do damage.

use super::hosts::Selection;
use super::settings::{SaltSettings, expand_home};
use crate::cli::CliError;
use crate::cli::import::{check_master, load_master};
use saltern_salt_config::SaltConfig;
use saltern_ssh::call::TreeSettings;
use saltern_wire::migration::Roots;
use saltern_wire::{Map, master_options};
use std::path::{Path, PathBuf};

const HEADING: &str = "State options";

const USE_A_CLUSTER: &str =
    "use a cluster and `saltern ssh attach`, or name another configuration with --config-dir";

/// The keys of Salt's master that add to the trees or take from them, each with the alternative.
const UNSUPPORTED_KEYS: [(&str, &str); 7] = [
    ("ext_pillar", USE_A_CLUSTER),
    ("gitfs_remotes", USE_A_CLUSTER),
    ("master_tops", "assign the states in the top file"),
    ("file_ignore_regex", "exclude the files with `file_ignore_glob`"),
    ("decrypt_pillar", "begin the pillar file with `#!yaml|gpg`"),
    ("pillar_opts", "put the values that the states need into the pillar"),
    ("fileserver_ignoresymlinks", "exclude the links with `file_ignore_glob`"),
];

/// The options of a command that runs functions on hosts without a cluster.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub struct CallOptions {
    /// Take the states from this directory instead of from `file_roots`; you can repeat this
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    file_root: Vec<PathBuf>,
    /// Take the pillar from this directory instead of from `pillar_roots`; you can repeat this
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pillar_root: Vec<PathBuf>,
    /// Remove the program and the cached files from each host afterwards
    #[arg(short, long, help_heading = HEADING)]
    wipe: bool,
    /// The same as --wipe, because the directory on a host is private and needs no random name
    #[arg(short = 'W', long, help_heading = HEADING)]
    rand_thin_dir: bool,
}

impl CallOptions {
    /// Returns whether the hosts are cleaned afterwards. Fails if a setting is not a boolean.
    pub(super) fn wipes(&self, selection: &Selection) -> Result<bool, CliError> {
        let settings = &selection.settings;
        let is_configured = settings.is_on("ssh_wipe")? || settings.is_on("rand_thin_dir")?;
        Ok(self.wipe || self.rand_thin_dir || is_configured)
    }

    /// Returns the directories and options of the trees.
    ///
    /// Fails if a named directory is missing, or if a setting cannot be obeyed.
    pub(super) fn tree_settings(&self, selection: &Selection) -> Result<TreeSettings, CliError> {
        let settings = &selection.settings;
        settings.refuse_any(&UNSUPPORTED_KEYS)?;
        if *settings.get("fileserver_followsymlinks") == false {
            let cause = "`fileserver_followsymlinks: False` is not supported over SSH; exclude the \
                         links with `file_ignore_glob`";
            return Err(settings.invalid_setting("fileserver_followsymlinks", cause.into()));
        }

        let backends = settings.texts("fileserver_backend")?;
        if let Some(backend) = backends.iter().find(|backend| *backend != "roots") {
            let cause =
                format!("the backend {backend:?} is not supported over SSH; {USE_A_CLUSTER}");
            return Err(settings.invalid_setting("fileserver_backend", cause));
        }

        let paths = |key| -> Result<Vec<PathBuf>, CliError> {
            Ok(settings.texts(key)?.iter().map(|path| absolute(Path::new(path))).collect())
        };
        let gpg_keydir = settings.path("gpg_keydir")?;
        let gpg_keydir = absolute(&gpg_keydir.unwrap_or_else(|| settings.dir().join("gpgkeys")));
        Ok(TreeSettings {
            file_roots: roots(&self.file_root, "file_roots", settings)?,
            pillar_roots: roots(&self.pillar_root, "pillar_roots", settings)?,
            file_link_targets: paths("file_link_targets")?,
            pillar_link_targets: paths("pillar_link_targets")?,
            file_ignore_glob: settings.texts("file_ignore_glob")?,
            options: rendering_options(settings)?,
            private: private_paths(selection, &gpg_keydir)?,
            pillar_host_access: settings.is_on("pillar_host_access")?,
            gpg_keydir: Some(gpg_keydir),
            cache_dir: settings.saltfile_cache_dir()?.as_deref().map(absolute),
        })
    }
}

/// Returns `dirs` as the environment `base`, or the roots in the setting `key` if there are none.
fn roots(dirs: &[PathBuf], key: &str, settings: &SaltSettings) -> Result<Roots, CliError> {
    if dirs.is_empty() {
        return settings.roots(key);
    }

    for dir in dirs {
        std::fs::read_dir(dir)
            .map_err(|error| CliError::Input { path: dir.clone(), cause: error.to_string() })?;
    }
    Ok([("base".to_owned(), dirs.iter().map(|dir| absolute(dir)).collect())].into())
}

/// Returns the options for rendering states and pillar, converted as `saltern import` does.
fn rendering_options(settings: &SaltSettings) -> Result<Map, CliError> {
    let mut options = settings.config.options.clone();
    options.retain(|key, _| key == "nodegroups" || master_options::names().any(|name| name == key));
    if options.is_empty() {
        return Ok(options);
    }

    // Without roots of its own, the conversion would walk through Salt's default directories.
    let mut salt = SaltConfig { options: options.clone(), ..settings.config.clone() };
    salt.options.insert("file_roots".into(), Map::new().into());
    salt.options.insert("pillar_roots".into(), Map::new().into());
    let conversion = saltern_import::convert_master(&salt, &check_master).config;
    for finding in conversion.unsupported() {
        let key = finding.key.split(':').next().unwrap_or_default();
        if options.contains_key(key) && finding.affects_runs() {
            return Err(settings.invalid_setting(key, finding.to_string()));
        }
    }

    let config = load_master(&conversion.to_yaml())
        .map_err(|cause| settings.invalid_setting("nodegroups", cause))?;
    let mut converted = config.seeds.master_options();
    if let Some(groups) = conversion.keys.get("nodegroups") {
        converted.insert("nodegroups".into(), groups.clone());
    }
    Ok(converted)
}

/// Returns the files with passwords and keys, which no host may read even if a root contains them.
fn private_paths(selection: &Selection, gpg_keydir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let settings = &selection.settings;
    let mut paths = vec![settings.pki_dir()?, gpg_keydir.into(), expand_home("~/.ssh")];
    paths.extend(["master", "master.d", "roster"].map(|name| settings.dir().join(name)));

    // `--pillar-root` replaces these directories, but they still hold the pillar of other hosts.
    paths.extend(settings.roots("pillar_roots")?.into_values().flatten());
    paths.extend(settings.config.origins.values().cloned());
    paths.extend(selection.roster_files.iter().map(|path| expand_home(&path.to_string_lossy())));

    let mut paths: Vec<PathBuf> = paths.iter().map(|path| absolute(path)).collect();
    paths.sort();
    paths.dedup();
    Ok(paths)
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.into())
}
