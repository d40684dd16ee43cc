//! The state and pillar trees that hosts get from this machine when there is no cluster.
//!
//! If Saltern does not support a setting that changes a host's files or pillar, the calls that read
//! that tree fail, because applying states with incomplete data can do damage. Other calls still
//! work.

use super::hosts::Selection;
use super::settings::{SaltSettings, expand_home};
use crate::cli::CliError;
use crate::cli::import::{check_master, load_master};
use crate::cli::installation::with_credentials;
use saltern_config::Config;
use saltern_config_loader::salt::{self, Handling, is_true};
use saltern_import::{MasterConversion, SecretValue};
use saltern_repository::remote::{Backend, Remote};
use saltern_salt_config::Role;
use saltern_sls::ext_pillar::file_tree;
use saltern_ssh::call::TreeSettings;
use saltern_ssh::roster::Host;
use saltern_wire::ext_pillar::{ExtPillar, ExtPillarSource, PillarSources};
use saltern_wire::files::TreeKind;
use saltern_wire::migration::Roots;
use saltern_wire::vault::salt_option;
use saltern_wire::{Map, Value, master_options};
use std::path::{Path, PathBuf};

const HEADING: &str = "State options";

/// The unsupported Salt master settings that hide files of the state tree, each with an
/// alternative.
const UNSUPPORTED_FILE_KEYS: [(&str, &str); 2] = [
    ("file_ignore_regex", "exclude the files with `file_ignore_glob`"),
    ("fileserver_ignoresymlinks", "exclude the links with `file_ignore_glob`"),
];

/// The unsupported Salt master settings that change the pillar, each with an alternative.
const UNSUPPORTED_PILLAR_KEYS: [(&str, &str); 2] = [
    ("decrypt_pillar", "begin the pillar file with `#!yaml|gpg`"),
    ("exclude_ext_pillar", "remove the sources from `ext_pillar`"),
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
    /// Run the roster's `ssh_pre_flight` even on hosts that have been used before
    #[arg(long, help_heading = HEADING)]
    pre_flight: bool,
}

impl CallOptions {
    /// Returns whether the hosts are cleaned afterwards. Fails if a setting is not a boolean.
    pub(super) fn wipes(&self, selection: &Selection) -> Result<bool, CliError> {
        let settings = &selection.settings;
        let is_configured = settings.is_on("ssh_wipe")? || settings.is_on("rand_thin_dir")?;
        Ok(self.wipe || self.rand_thin_dir || is_configured)
    }

    /// Returns whether `ssh_pre_flight` runs on every host. Fails if the setting is not a boolean.
    pub(super) fn forces_pre_flight(&self, selection: &Selection) -> Result<bool, CliError> {
        Ok(self.pre_flight || selection.settings.is_on("ssh_run_pre_flight")?)
    }

    /// Returns the directories and options of the trees.
    ///
    /// Fails if a named directory is missing, if a setting has the wrong type, or if an option for
    /// rendering cannot be obeyed.
    pub(super) fn tree_settings(&self, selection: &Selection) -> Result<TreeSettings, CliError> {
        let settings = &selection.settings;
        let paths = |key| -> Result<Vec<PathBuf>, CliError> {
            Ok(settings.texts(key)?.iter().map(|path| absolute(Path::new(path))).collect())
        };
        let gpg_keydir = settings.gpg_keydir()?;
        let mut trees = TreeSettings {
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
            ..TreeSettings::default()
        };

        let added = add_file_sources(&mut trees, settings, !self.file_root.is_empty());
        trees.files_refusal = added.err().map(|error| error.to_string());
        let added = add_pillar_sources(&mut trees, selection, !self.pillar_root.is_empty());
        trees.pillar_refusal = added.err().map(|error| error.to_string());

        let remotes = trees.file_remotes.iter().chain(&trees.pillar_remotes);
        let keys = remotes.filter_map(|remote| remote.options.privkey.as_deref());
        trees.private.extend(keys.map(absolute));

        // A pillar repository on this machine may lie inside `file_roots`.
        let urls = trees.pillar_remotes.iter().map(|remote| remote.url.as_str());
        let paths = urls.map(|url| Path::new(url.strip_prefix("file://").unwrap_or(url)));
        trees.private.extend(paths.filter(|path| path.is_absolute()).map(Path::to_path_buf));

        // So may a `file_tree`, which stays private even if the pillar is refused.
        for entry in saltern_salt_config::items(settings.get("ext_pillar")) {
            let Some(given) = entry["file_tree"]["root_dir"].as_str() else { continue };

            // Salt looks for a relative directory in each of the pillar's roots.
            let in_roots = trees.pillar_roots.values().flatten().map(|root| root.join(given));
            for root_dir in in_roots.chain([absolute(Path::new(given))]) {
                trees.private.extend(["hosts", "nodegroups"].map(|dir| root_dir.join(dir)));
            }
        }
        Ok(trees)
    }
}

/// Applies `fileserver_backend` and the keys of gitfs to `trees`, unless the command line has
/// `replaced` the sources. Fails if a setting about files cannot be obeyed.
fn add_file_sources(
    trees: &mut TreeSettings,
    settings: &SaltSettings,
    replaced: bool,
) -> Result<(), CliError> {
    settings.refuse_any(&UNSUPPORTED_FILE_KEYS)?;
    if *settings.get("fileserver_followsymlinks") == false {
        let cause = "`fileserver_followsymlinks: False` is not supported over SSH; exclude the \
                     links with `file_ignore_glob`";
        return Err(settings.invalid_setting("fileserver_followsymlinks", cause.into()));
    }
    if replaced {
        return Ok(());
    }

    let mut backends: Vec<Backend> = Vec::new();
    for name in settings.texts("fileserver_backend")? {
        let Ok(backend) = serde_json::from_value(name.as_str().into()) else {
            let cause = format!(
                "the backend {name:?} is not supported over SSH; move its files to a directory or \
                 a git repository"
            );
            return Err(settings.invalid_setting("fileserver_backend", cause));
        };
        backends.push(backend);
    }

    if !Backend::Roots.is_enabled_by(&backends) {
        trees.file_roots.clear();
    }
    if backends.contains(&Backend::Gitfs) {
        let keep = |key: &str| key == "fileserver_backend" || key.starts_with("gitfs_");
        let (conversion, config) = convert(settings, "gitfs_remotes", keep)?;
        trees.file_remotes = remotes(&conversion, &config, TreeKind::Files);
        trees.remotes_first = Backend::are_remotes_first(&backends);
    }
    Ok(())
}

/// Applies `ext_pillar` and `master_tops` to `trees`. Git remotes are left out if the command line
/// has `replaced` the directories. Fails if a setting about the pillar cannot be obeyed.
fn add_pillar_sources(
    trees: &mut TreeSettings,
    selection: &Selection,
    replaced: bool,
) -> Result<(), CliError> {
    let settings = &selection.settings;
    settings.refuse_any(&UNSUPPORTED_PILLAR_KEYS)?;
    if is_true(settings.get("pillar_opts")) {
        trees.pillar_warnings.push(format!(
            "{} is ignored, because hosts would get the master's passwords; put the values that \
             the states need into the pillar",
            settings.origin("pillar_opts")
        ));
    }

    let sources = &mut trees.pillar_sources;
    sources.tops = settings.mapping("master_tops")?;
    sources.bridge = settings.is_on("salt_bridge")?;
    sources.python = settings.path("salt_python")?;
    if sources.bridge || trees.pillar_host_access || is_true(settings.get("extension_modules")) {
        sources.salt_options = module_options(settings)?;
    }
    let options = settings.config.options.clone().into_iter();
    sources.salt_options.extend(options.filter(|(_, option)| option["driver"].is_string()));
    if !sources.tops.is_empty() && is_true(settings.get("master_tops_first")) {
        trees.pillar_warnings.push(format!(
            "{} is ignored; the states of `master_tops` come after those of the top file",
            settings.origin("master_tops_first")
        ));
    }

    // A mistake in `vault` fails only what reads Vault.
    if is_true(settings.get("vault"))
        && let Err(error) = add_vault(sources, settings)
    {
        trees.pillar_warnings.push(error.to_string());
    }

    let entries = settings.get("ext_pillar");
    if !is_true(entries) {
        return Ok(());
    }

    // Ignore the settings of modules that no entry uses, so that they cannot fail the pillar.
    let entries = entries.as_array().map_or(std::slice::from_ref(entries), Vec::as_slice);
    let has = |module: &str| entries.iter().any(|entry| entry.get(module).is_some());
    let keep =
        |key: &str| key.starts_with("ext_pillar") || (key.starts_with("git_pillar_") && has("git"));
    let (conversion, config) = convert(settings, "ext_pillar", keep)?;

    let keys = &conversion.config.keys;
    let external = keys.get("ext_pillar").and_then(Value::as_array).into_iter().flatten();
    sources.external = external.filter_map(Value::as_object).cloned().collect();
    sources.external_first = config.pillar.external_first;
    sources.isolates_repositories = config.pillar.isolates_repositories;

    if !replaced {
        trees.pillar_remotes = remotes(&conversion, &config, TreeKind::Pillar);
    }
    let nodegroups = trees.options.get("nodegroups").unwrap_or(&Value::Null);
    let warnings = forgeable_grain_warnings(&config.pillar.external, nodegroups, &selection.hosts);
    trees.pillar_warnings.extend(warnings);
    Ok(())
}

/// Adds the Vault server, its rules and its credential to `sources`. Fails if `settings` has no
/// usable ones.
fn add_vault(sources: &mut PillarSources, settings: &SaltSettings) -> Result<(), CliError> {
    let (conversion, config) =
        convert(settings, "vault", |key| matches!(key, "vault" | "peer_run"))?;

    sources.vault = conversion.config.keys.get("vault").and_then(Value::as_object).cloned();
    if let Some(vault) = &config.pillar.vault
        && let Some(secret) = conversion.secrets.iter().find(|one| one.name == vault.token_secret)
        && let SecretValue::Text(token) = &secret.value
    {
        sources.vault_token = Some(token.clone());
    }
    Ok(())
}

/// Returns a warning for each grain that selects a URL or a directory of one of `sources`, unless
/// the roster sets that grain for all `hosts`.
fn forgeable_grain_warnings(
    sources: &[ExtPillar],
    nodegroups: &Value,
    hosts: &[Host],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in sources {
        let mut uses = Vec::new();
        for grain in source.forgeable_grains() {
            uses.push((grain.to_owned(), "the URL".to_owned()));
        }
        if let ExtPillarSource::FileTree(tree) = &source.source {
            for (group, grain) in file_tree::forgeable_groups(tree, nodegroups) {
                uses.push((grain, format!("nodegroups/{group}")));
            }
        }

        for (grain, selected) in &uses {
            let key = grain.split(':').next().unwrap_or(grain);
            let can_forge = |host: &&Host| !host.configured_grains().contains_key(key);
            let Some(host) = hosts.iter().find(can_forge) else { continue };
            warnings.push(format!(
                "ext_pillar ({}): the grain {grain} selects {selected}, but {} can forge it to get \
                 another host's data; set it under `grains` in the roster",
                source.name, host.id
            ));
        }
    }
    warnings
}

/// Returns the keys that only Python modules read. Fails if a directory is not text.
fn module_options(settings: &SaltSettings) -> Result<Map, CliError> {
    let mut options = settings.config.options.clone();
    options.retain(|key, _| {
        salt::classify(Role::Master, key)
            .is_none_or(|row| matches!(row.handling, Handling::SaltOption | Handling::Kept))
    });

    if let Some(dir) = settings.path("extension_modules")? {
        // As in Salt, a relative directory starts at `root_dir`.
        let dir = settings.path("root_dir")?.unwrap_or_else(|| "/".into()).join(dir);
        options.insert("extension_modules".into(), absolute(&dir).to_string_lossy().into());
    }
    Ok(options)
}

/// Returns the git remotes of `tree`, with their credentials.
fn remotes(conversion: &MasterConversion, config: &Config, tree: TreeKind) -> Vec<Remote> {
    let remotes = config.sources.remotes(tree).iter();
    remotes.map(|remote| with_credentials(remote.clone(), conversion)).collect()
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

/// Converts the keys that `keep` selects as `saltern migrate import` does.
///
/// Fails if one of them cannot be obeyed. If they contradict each other, the error names the file
/// that sets `main_key`.
fn convert(
    settings: &SaltSettings,
    main_key: &str,
    keep: impl Fn(&str) -> bool,
) -> Result<(MasterConversion, Config), CliError> {
    let mut salt = settings.config.clone();
    salt.options.retain(|key, _| keep(key));
    if let Some(vault) = salt.options.get_mut("vault") {
        *vault = salt_option(&settings.config.options, &|name| std::env::var(name).ok());
    }

    // Without roots of its own, the conversion would walk through Salt's default directories.
    salt.options.insert("file_roots".into(), Map::new().into());
    salt.options.insert("pillar_roots".into(), Map::new().into());
    let conversion = saltern_import::convert_master(&salt, &check_master);
    for finding in conversion.config.unsupported() {
        let key = finding.key.split(':').next().unwrap_or_default();

        // An entry of `peer_run` that is left out only narrows the rules for Vault.
        let is_needed = keep(key) && key != "peer_run";
        if is_needed && settings.config.options.contains_key(key) && finding.affects_runs() {
            return Err(settings.invalid_setting(key, finding.to_string()));
        }
    }

    let config = load_master(&conversion.config.to_yaml())
        .map_err(|cause| settings.invalid_setting(main_key, cause))?;
    Ok((conversion, config))
}

/// Returns the options for rendering states and pillar. Fails if one cannot be obeyed.
fn rendering_options(settings: &SaltSettings) -> Result<Map, CliError> {
    let keep = |key: &str| key == "nodegroups" || master_options::names().any(|name| name == key);
    if !settings.config.options.keys().any(|key| keep(key)) {
        return Ok(Map::new());
    }

    let (conversion, config) = convert(settings, "nodegroups", keep)?;
    let mut converted = config.seeds.master_options();
    if let Some(groups) = conversion.config.keys.get("nodegroups") {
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
