//! The settings that `salt-ssh` reads from a Saltfile and from Salt's file `master`.
//!
//! The master's file also configures Salt's daemon, so its other keys are not looked at. The
//! section `salt-ssh` of a Saltfile is meant only for these commands, so each of its keys is obeyed
//! or refused.

use crate::cli::CliError;
use saltern_config_loader::salt::is_true;
use saltern_import::pki::{PKI_DIR_DEFAULT, below_root};
use saltern_salt_config::convert::{FILE_TREE, PILLAR_TREE};
use saltern_salt_config::{
    DIR_DEFAULT, ImportError, ReadError, Role, SaltConfig, expand_glob, read_yaml,
};
use saltern_wire::migration::Roots;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Salt's settings that are defaults for a roster key, each with that key.
pub(super) const DEFAULT_KEYS: [(&str, &str); 13] = [
    ("ssh_user", "user"),
    ("ssh_port", "port"),
    ("ssh_passwd", "passwd"),
    ("ssh_priv", "priv"),
    ("ssh_priv_passwd", "priv_passwd"),
    ("ssh_sudo", "sudo"),
    ("ssh_sudo_user", "sudo_user"),
    ("ssh_timeout", "timeout"),
    ("ssh_identities_only", "identities_only"),
    ("ssh_options", "ssh_options"),
    ("ssh_keepalive", "keepalive"),
    ("ssh_keepalive_interval", "keepalive_interval"),
    ("ssh_keepalive_count_max", "keepalive_count_max"),
];

/// The keys of a Saltfile that stand for an output option of `salt-ssh`, each with that option.
const OUTPUT_KEYS: [(&str, &str); 14] = [
    ("output", "out"),
    ("output_indent", "out-indent"),
    ("output_file", "out-file"),
    ("output_file_append", "out-file-append"),
    ("state_output", "state-output"),
    ("state_verbose", "state-verbose"),
    ("no_color", "no-color"),
    ("force_color", "force-color"),
    ("static", "static"),
    ("verbose", "verbose"),
    ("log_level", "log-level"),
    ("log_level_logfile", "log-file-level"),
    ("ssh_log_file", "log-file"),
    ("log_file", "log-file"),
];

/// The remaining keys that a Saltfile may have. The last three ask for what always happens.
const OTHER_KEYS: [&str; 26] = [
    "config_dir",
    "roster",
    "roster_file",
    "roster_defaults",
    "ssh_config_file",
    "ssh_list_nodegroups",
    "ssh_max_procs",
    "max_procs",
    "ssh_wipe",
    "ssh_run_pre_flight",
    "rand_thin_dir",
    "ssh_askpass",
    "ssh_key_deploy",
    "ssh_scan_ports",
    "ssh_scan_timeout",
    "ignore_host_keys",
    "known_hosts_file",
    "ssh_minion_opts",
    "file_roots",
    "pillar_roots",
    "root_dir",
    "pki_dir",
    "cachedir",
    "extra_filerefs",
    "regen_thin",
    "refresh_cache",
];

/// The keys of Salt's master that would change the login, each with the alternative.
const UNSUPPORTED_KEYS: [(&str, &str); 2] = [
    ("no_host_keys", "set `ignore_host_keys`, which accepts new keys but no changed ones"),
    ("ssh_remote_port_forwards", "put `RemoteForward=PORT HOST:PORT` into `ssh_options`"),
];

/// The keys of Salt's master, overridden by those of the Saltfile.
pub(crate) struct SaltSettings {
    /// The merged keys, and the file that sets each.
    pub(super) config: SaltConfig,
    /// The section `salt-ssh` of the Saltfile.
    saltfile_keys: Map,
}

impl SaltSettings {
    /// Reads the Saltfile and the master's configuration. Without a `saltfile` or a `config_dir`,
    /// it looks where Salt does, and neither has to exist.
    ///
    /// Fails if a file cannot be read or parsed, or has a key that cannot be obeyed.
    pub(crate) fn load(
        saltfile: Option<&Path>,
        config_dir: Option<&Path>,
    ) -> Result<Self, CliError> {
        let saltfile = match saltfile.map(PathBuf::from).or_else(|| variable("SALT_SALTFILE")) {
            Some(path) => Some(path),
            None => find_saltfile()?,
        };
        let saltfile_keys = saltfile.as_deref().map(read_saltfile).transpose()?.unwrap_or_default();

        let named_dir = config_dir
            .map(PathBuf::from)
            .or_else(|| saltfile_keys.get("config_dir")?.as_str().map(expand_home))
            .or_else(|| variable("SALT_CONFIG_DIR"));
        let mut config = read_master(named_dir)?;

        for (key, value) in &saltfile_keys {
            config.options.insert(key.clone(), value.clone());
            config.origins.insert(key.clone(), saltfile.clone().unwrap_or_default());
        }

        let settings = Self { config, saltfile_keys };
        settings.text("config_dir")?;
        settings.refuse_any(&UNSUPPORTED_KEYS)?;
        Ok(settings)
    }

    /// Returns the long options of `salt-ssh`, without their dashes, that the Saltfile sets for the
    /// output, each with its value.
    pub(crate) fn output_options(&self) -> BTreeMap<&'static str, &Value> {
        let set =
            |(key, option): (&str, &'static str)| Some((option, self.saltfile_keys.get(key)?));
        OUTPUT_KEYS.into_iter().filter_map(set).collect()
    }

    /// Returns the configuration directory, which may not exist.
    pub(super) fn dir(&self) -> &Path {
        &self.config.dir
    }

    /// Returns the value of `key`, or null if no file sets it.
    pub(super) fn get(&self, key: &str) -> &Value {
        self.config.get(key)
    }

    /// Describes where `key` is set, for an error message.
    pub(super) fn origin(&self, key: &str) -> String {
        format!("`{key}` in {}", self.file_of(key).display())
    }

    /// Returns the error for a value of `key` that cannot be obeyed.
    pub(super) fn invalid_setting(&self, key: &str, cause: String) -> CliError {
        invalid_file(self.file_of(key), cause)
    }

    /// Fails if one of `keys` is on or not empty. Each key comes with its alternative.
    pub(super) fn refuse_any(&self, keys: &[(&str, &str)]) -> Result<(), CliError> {
        match keys.iter().find(|(key, _)| is_true(self.get(key))) {
            Some((key, instead)) => {
                let cause = format!("`{key}` is not supported over SSH; {instead}");
                Err(self.invalid_setting(key, cause))
            }
            None => Ok(()),
        }
    }

    /// Returns whether `key` is `True`. Fails if it is not a boolean.
    pub(super) fn is_on(&self, key: &str) -> Result<bool, CliError> {
        Ok(self.typed(key, "True or False", Value::as_bool)?.unwrap_or(false))
    }

    /// Returns the text of `key`, or `None` if it is not set. Fails if it is not text.
    pub(super) fn text(&self, key: &str) -> Result<Option<String>, CliError> {
        self.typed(key, "text in quotes", |value| value.as_str().map(str::to_owned))
    }

    /// Returns the path in `key`, or `None` if it is not set. Fails if it is not text.
    pub(super) fn path(&self, key: &str) -> Result<Option<PathBuf>, CliError> {
        Ok(self.text(key)?.filter(|text| !text.is_empty()).as_deref().map(expand_home))
    }

    /// Returns the entries of `key`. Fails if it is not a mapping.
    pub(super) fn mapping(&self, key: &str) -> Result<Map, CliError> {
        Ok(self.typed(key, "a mapping", |value| value.as_object().cloned())?.unwrap_or_default())
    }

    /// Returns the items of `key`. Fails if it is not a text or a list of texts.
    pub(super) fn texts(&self, key: &str) -> Result<Vec<String>, CliError> {
        Ok(self.typed(key, "a list of texts", texts)?.unwrap_or_default())
    }

    /// Returns the absolute directories in `file_roots` or `pillar_roots`, or else Salt's defaults.
    ///
    /// Fails if the value has the wrong shape, or if a glob cannot be expanded.
    pub(super) fn roots(&self, key: &str) -> Result<Roots, CliError> {
        if self.get(key).is_null() {
            let trees = [FILE_TREE, PILLAR_TREE].into_iter().filter(|tree| tree.key == key);
            let defaults = trees.flat_map(|tree| tree.default_dirs);
            return Ok([("base".to_owned(), defaults.map(PathBuf::from).collect())].into());
        }

        // Salt resolves a relative directory against its working directory.
        let working_dir = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let mut roots = Roots::new();
        for (environment, patterns) in self.mapping(key)? {
            let Some(patterns) = texts(&patterns).filter(|_| environment != "__env__") else {
                let cause = format!(
                    "cannot use {environment:?} in `{key}`; list the directories of each \
                     environment under its name"
                );
                return Err(self.invalid_setting(key, cause));
            };

            let dirs = roots.entry(environment).or_default();
            for pattern in patterns {
                let paths = expand_glob(&working_dir, &pattern).map_err(|error| {
                    CliError::Input { path: pattern.clone().into(), cause: error.to_string() }
                })?;
                dirs.extend(paths.into_iter().filter(|path| path.is_dir()));
            }
        }
        Ok(roots)
    }

    /// Returns the directory for caches if the Saltfile names one. The master's `cachedir` belongs
    /// to Salt's daemon. Fails if the value is not text.
    pub(super) fn saltfile_cache_dir(&self) -> Result<Option<PathBuf>, CliError> {
        Ok(self.path("cachedir")?.filter(|_| self.saltfile_keys.contains_key("cachedir")))
    }

    /// Returns the absolute directory of the keys for `gpg`. Fails if the setting is not text.
    pub(super) fn gpg_keydir(&self) -> Result<PathBuf, CliError> {
        let dir = self.path("gpg_keydir")?.unwrap_or_else(|| self.dir().join("gpgkeys"));
        Ok(std::path::absolute(&dir).unwrap_or(dir))
    }

    /// Returns the directory of Salt's keys. Fails if `pki_dir` or `root_dir` is not text.
    pub(super) fn pki_dir(&self) -> Result<PathBuf, CliError> {
        let dir = self.path("pki_dir")?.unwrap_or_else(|| PKI_DIR_DEFAULT.into());
        Ok(match self.path("root_dir")? {
            Some(root) => below_root(&root, &dir),
            None => dir,
        })
    }

    /// Returns the path of the private key that Salt's `salt-ssh` and `--key-deploy` generate.
    /// Fails if the setting `pki_dir` or `root_dir` is invalid.
    pub(super) fn generated_key_path(&self) -> Result<PathBuf, CliError> {
        Ok(self.pki_dir()?.join("ssh/salt-ssh.rsa"))
    }

    /// Returns the private key that Salt's `salt-ssh` has generated and that its hosts therefore
    /// accept. Returns `None` if this user cannot read one, or if `ssh_use_home_key` is set.
    pub(super) fn generated_key(&self) -> Result<Option<PathBuf>, CliError> {
        let path = self.generated_key_path()?;
        let is_used = !self.is_on("ssh_use_home_key")? && std::fs::File::open(&path).is_ok();
        Ok(is_used.then_some(path))
    }

    /// Converts the value of `key`, or returns `None` if it is not set. If `convert` fails, the
    /// error says that the value must be `expected`.
    fn typed<T>(
        &self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, CliError> {
        let value = self.get(key);
        if value.is_null() {
            return Ok(None);
        }
        let wrong_type = || self.invalid_setting(key, format!("`{key}` must be {expected}"));
        convert(value).map(Some).ok_or_else(wrong_type)
    }

    fn file_of(&self, key: &str) -> PathBuf {
        self.config.origins.get(key).cloned().unwrap_or_else(|| self.dir().join("master"))
    }
}

/// Reads the master's configuration in `dir`, or else in Salt's default directory if that exists.
fn read_master(dir: Option<PathBuf>) -> Result<SaltConfig, CliError> {
    let default = Path::new(DIR_DEFAULT);
    if let Some(dir) = dir.as_deref().or(default.is_dir().then_some(default)) {
        let salt = saltern_salt_config::read(dir, Role::Master).map_err(ImportError::from)?;
        for (file, line) in &salt.skipped {
            let warning = format!("{}:{line}: {}", file.display(), saltern_salt_config::SKIPPED);
            saltern_system::stdio::print_error(format_args!("WARNING: {warning}"));
        }
        return Ok(salt);
    }

    Ok(SaltConfig::empty(Role::Master, default.into()))
}

/// Returns the Saltfile in the working directory, or else the user's own, if there is one.
///
/// Fails if another user than root controls the file, and so could run commands as this user
/// through `ssh_options`.
fn find_saltfile() -> Result<Option<PathBuf>, CliError> {
    let dirs = [PathBuf::new(), expand_home("~/.salt")];
    let Some(dir) = dirs.into_iter().find(|dir| dir.join("Saltfile").is_file()) else {
        return Ok(None);
    };
    let path = dir.join("Saltfile");

    // The owner of the directory or of a link can replace the file after this check. That user also
    // decides where the relative paths in the file lead.
    let parts = [
        ("it", path.metadata()),
        ("the link", path.symlink_metadata()),
        ("its directory", dir.join(".").metadata()),
    ];
    for (name, metadata) in parts {
        let metadata = metadata.map_err(|error| invalid_file(path.clone(), error.to_string()))?;
        if let Some(exposure) = describe_exposure(&metadata) {
            let cause = format!("{name} {exposure}; if you trust it, name it with --saltfile");
            return Err(invalid_file(path, cause));
        }
    }
    Ok(Some(path))
}

/// Returns the reason why another user than root can change the file with `metadata`, or `None` if
/// only its owner and its group can. The group is the owner's choice.
fn describe_exposure(metadata: &Metadata) -> Option<&'static str> {
    if ![0, rustix::process::geteuid().as_raw()].contains(&metadata.uid()) {
        return Some("belongs to another user");
    }

    // The mode of a symbolic link has no effect.
    let is_writable_by_all = !metadata.is_symlink() && metadata.mode() & 0o002 != 0;
    is_writable_by_all.then_some("can be changed by every user")
}

/// Returns the section `salt-ssh` of the Saltfile at `path`. Fails if it has an unsupported key.
fn read_saltfile(path: &Path) -> Result<Map, CliError> {
    let unreadable = |cause| ImportError::from(ReadError::Io { path: path.into(), cause });
    path.metadata().map_err(unreadable)?;
    let document = read_yaml(path).map_err(ImportError::from)?;

    let section = &document["salt-ssh"];
    if ![&document, section].iter().all(|value| value.is_object() || value.is_null()) {
        let cause = "it is not a mapping; write `salt-ssh:` and indent the options below it";
        return Err(invalid_file(path.into(), cause.into()));
    }

    let keys = section.as_object().cloned().unwrap_or_default();
    let is_known = |key: &str| {
        let mut pairs = DEFAULT_KEYS.iter().chain(&OUTPUT_KEYS).chain(&UNSUPPORTED_KEYS);
        OTHER_KEYS.contains(&key) || pairs.any(|(name, _)| *name == key)
    };
    if let Some((key, _)) = keys.iter().find(|(key, value)| !is_known(key) && is_true(value)) {
        let cause = format!(
            "salt-ssh does not support the key {key:?} in a Saltfile; remove it, or move it to \
             Salt's file `master`"
        );
        return Err(invalid_file(path.into(), cause));
    }
    Ok(keys)
}

fn invalid_file(path: PathBuf, cause: String) -> CliError {
    ImportError::from(ReadError::Invalid { path, cause }).into()
}

/// Returns the path in the environment variable `name`, unless it is missing or empty.
fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Replaces a leading `~/` with the home directory.
pub(super) fn expand_home(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        (None, _) | (_, None) => path.into(),
    }
}

/// Returns the items of a list of texts, or a text as the only item.
fn texts(value: &Value) -> Option<Vec<String>> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().map(|item| item.as_str().map(str::to_owned)).collect()
}
