//! Reads the files of Salt's configuration directory, and merges them as Salt does.
//!
//! The main file is overridden, key by key, by the files of `default_include`, and those by the
//! files of `include`. Among the files of one of these two groups, mappings are merged recursively
//! and lists are joined.
//!
//! As in Salt, a file other than the main one is skipped if it does not parse. A file that cannot
//! be read is an error, because Salt may run as a user who can read it.

use crate::glob;
use crate::version::{self, Release};
use saltern_config_loader::FILE_BYTES_MAX;
use saltern_config_loader::salt::{Role, is_true};
use saltern_sls::data;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The directory in which Salt's packages keep their configuration.
pub const DIR_DEFAULT: &str = "/etc/salt";

/// The warning about each file in [`SaltConfig::skipped`]. It quotes nothing, because the file may
/// hold passwords.
pub const SKIPPED: &str = "the file is not a valid YAML mapping, so it is skipped as in Salt";

/// The limit on the nesting of `include`. Only files that include each other reach it.
const INCLUDE_DEPTH_MAX: usize = 16;

/// The configuration of a Salt master or minion, without Salt's defaults.
#[derive(Debug, Clone, PartialEq)]
pub struct SaltConfig {
    /// The program that the configuration is for.
    pub role: Role,
    /// The absolute path of the configuration directory.
    pub dir: PathBuf,
    /// The keys that the files set, after merging.
    pub options: Map,
    /// The last file that sets each key of `options`.
    pub origins: BTreeMap<String, PathBuf>,
    /// The content of a minion's file `grains`.
    pub static_grains: Map,
    /// The id in a minion's file `minion_id`, if Salt would use it.
    pub cached_id: Option<String>,
    /// The files that were merged, in that order.
    pub files: Vec<PathBuf>,
    /// The files that were skipped because they do not parse, each with the line of its mistake.
    pub skipped: Vec<(PathBuf, usize)>,
    /// The release of Salt, once [`Self::set_version`] has looked for it.
    pub release: Option<Release>,
}

/// The reason why Salt's configuration could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A file or directory cannot be read.
    #[error("cannot read Salt's configuration {path}: {cause}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },

    /// A file has content that Salt cannot use either.
    #[error("cannot use Salt's configuration file {path}: {cause}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        cause: String,
    },
}

/// The merged keys of one or more files.
#[derive(Default)]
struct Layer {
    options: Map,
    origins: BTreeMap<String, PathBuf>,
    files: Vec<PathBuf>,
    skipped: Vec<(PathBuf, usize)>,
}

/// Reads the configuration of `role` from Salt's configuration directory `dir`. As in Salt, the
/// main file may be missing.
///
/// Fails if `dir` or one of the files cannot be read, or if the main file is not a YAML mapping.
pub fn read(dir: &Path, role: Role) -> Result<SaltConfig, ReadError> {
    std::fs::read_dir(dir).map_err(|cause| io_error(dir, cause))?;
    let dir = std::path::absolute(dir).map_err(|cause| io_error(dir, cause))?;

    let main_file = dir.join(role.name());
    let mut layer = read_file(&main_file)?;
    let default_include = layer.options.get("default_include").cloned();
    let default_include = default_include.unwrap_or_else(|| format!("{role}.d/*.conf").into());
    let include = layer.options.get("include").cloned().unwrap_or_default();
    layer.replace_keys(read_includes(&default_include, &main_file, 0)?);
    layer.replace_keys(read_includes(&include, &main_file, 0)?);

    let Layer { options, origins, files, skipped } = layer;
    let mut config =
        SaltConfig { options, origins, files, skipped, ..SaltConfig::empty(role, dir) };
    if role == Role::Minion {
        let grains = read_or_skip(&config.dir.join("grains"))?;
        config.static_grains = grains.options;
        config.skipped.extend(grains.skipped);
        config.cached_id = read_cached_id(&config)?;
    }
    Ok(config)
}

impl SaltConfig {
    /// Returns a configuration of `role` in `dir` that sets nothing.
    pub fn empty(role: Role, dir: PathBuf) -> Self {
        Self {
            role,
            dir,
            options: Map::new(),
            origins: BTreeMap::new(),
            static_grains: Map::new(),
            cached_id: None,
            files: Vec::new(),
            skipped: Vec::new(),
            release: None,
        }
    }

    /// Records the major release that the operator has `named`, or else the installed one. A
    /// conversion then sets `salt_compatibility`.
    pub fn set_version(&mut self, named: Option<u64>) {
        self.release = Some(match named {
            Some(release) => Release::Named(release),
            None => version::installed().map_or(Release::Unknown, Release::Installed),
        });
    }

    /// Returns the value of `key`, or null if no file sets it.
    pub fn get(&self, key: &str) -> &Value {
        self.options.get(key).unwrap_or(&Value::Null)
    }
}

impl Layer {
    /// Replaces each key that `later` sets.
    fn replace_keys(&mut self, later: Self) {
        self.options.extend(later.options);
        self.origins.extend(later.origins);
        self.files.extend(later.files);
        self.skipped.extend(later.skipped);
    }
}

/// Reads and merges the files that `patterns`, a glob or a list of globs in the file `includer`,
/// names. `depth` is the number of includes that led to `includer`.
fn read_includes(patterns: &Value, includer: &Path, depth: usize) -> Result<Layer, ReadError> {
    if depth > INCLUDE_DEPTH_MAX {
        return Err(ReadError::Invalid {
            path: includer.into(),
            cause: "it includes itself, directly or through other files; change its `include`"
                .into(),
        });
    }

    let mut merged = Layer::default();
    let dir = includer.parent().unwrap_or(includer);
    for pattern in items(patterns).iter().filter_map(Value::as_str).filter(|text| !text.is_empty())
    {
        let pattern = match (pattern.strip_prefix("~/"), std::env::var("HOME")) {
            (Some(rest), Ok(home)) => format!("{home}/{rest}"),
            (None, _) | (_, Err(_)) => pattern.to_owned(),
        };
        let mut paths =
            glob::expand(dir, &pattern).map_err(|cause| io_error(&dir.join(&pattern), cause))?;
        paths.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));

        for path in paths {
            let mut layer = read_or_skip(&path)?;
            if let Some(include) = layer.options.get("include").cloned() {
                layer.replace_keys(read_includes(&include, &path, depth + 1)?);
            }

            // A scheduled job replaces an earlier job of the same name instead of extending it.
            if let Some(Value::Object(jobs)) = merged.options.get_mut("schedule")
                && let Some(Value::Object(later_jobs)) = layer.options.get("schedule")
            {
                jobs.extend(later_jobs.clone());
            }
            merge(&mut merged.options, layer.options, true);
            merged.origins.extend(layer.origins);
            merged.files.extend(layer.files);
            merged.skipped.extend(layer.skipped);
        }
    }
    Ok(merged)
}

/// Merges `later` into `earlier`, recursively. With `joins_lists`, a list gains the items that it
/// lacks. Otherwise it is replaced.
pub fn merge(earlier: &mut Map, later: Map, joins_lists: bool) {
    for (key, value) in later {
        match (earlier.entry(key).or_insert(Value::Null), value) {
            (Value::Object(old), Value::Object(new)) => merge(old, new, joins_lists),
            (Value::Array(old), Value::Array(mut new)) if joins_lists => {
                new.retain(|item| !old.contains(item));
                old.extend(new);
            }
            (old, new) => *old = new,
        }
    }
}

/// Returns the items of a list, nothing for null, and any other value as the only item.
pub fn items(value: &Value) -> &[Value] {
    match value.as_array() {
        Some(items) => items,
        None if value.is_null() => &[],
        None => std::slice::from_ref(value),
    }
}

/// Reads one YAML file, or records that it is skipped because it is not a valid mapping.
fn read_or_skip(path: &Path) -> Result<Layer, ReadError> {
    let line = match data::load(&read_text(path)?, true).map(|document| data::to_json(&document)) {
        Ok(document) if document.is_object() || !is_true(&document) => return read_file(path),
        Ok(_) => 1,
        Err(error) => error.line,
    };
    Ok(Layer { skipped: vec![(path.into(), line)], ..Layer::default() })
}

/// Reads one YAML file. A file that is missing or empty sets no keys.
fn read_file(path: &Path) -> Result<Layer, ReadError> {
    let invalid = |cause: String| ReadError::Invalid { path: path.into(), cause };

    let document = read_yaml(path)?;
    if is_true(&document) && !document.is_object() {
        return Err(invalid("it is not a mapping; write one `KEY: VALUE` on each line".into()));
    }

    let mut options = document.as_object().cloned().unwrap_or_default();
    let names_refs = |key: &str| key.starts_with("git") || key == "ext_pillar";
    if options.keys().any(|key| names_refs(key))
        && let Ok(written) = saltern_wire::value::from_yaml(&read_text(path)?)
    {
        for (key, value) in options.iter_mut().filter(|(key, _)| names_refs(key)) {
            restore_spelling(value, &written[key.as_str()]);
        }
    }

    let origins = options.keys().map(|key| (key.clone(), path.to_path_buf())).collect();
    Ok(Layer { options, origins, files: vec![path.into()], skipped: Vec::new() })
}

/// Replaces each fraction in `value` with the text at the same place in `written`, so that the git
/// tag `3.10` does not become `3.1`.
fn restore_spelling(value: &mut Value, written: &Value) {
    if value.is_f64() && written.is_string() {
        *value = written.clone();
    } else if let Some(items) = value.as_array_mut() {
        for (index, item) in items.iter_mut().enumerate() {
            restore_spelling(item, &written[index]);
        }
    } else if let Some(map) = value.as_object_mut() {
        for (key, item) in map {
            restore_spelling(item, &written[key.as_str()]);
        }
    }
}

/// Returns the content of a YAML file. It is null if the file is missing or empty.
///
/// Fails if the file cannot be read or parsed.
pub fn read_yaml(path: &Path) -> Result<Value, ReadError> {
    let document = data::load(&read_text(path)?, true)
        .map_err(|error| ReadError::Invalid { path: path.into(), cause: error.to_string() })?;
    Ok(data::to_json(&document))
}

/// Returns the id that Salt saved when the minion first started, unless Salt would ignore it.
fn read_cached_id(config: &SaltConfig) -> Result<Option<String>, ReadError> {
    if *config.get("minion_id_caching") == false {
        return Ok(None);
    }

    // Salt looks below `root_dir`, wherever its other files are.
    let root = config.get("root_dir").as_str().filter(|root| *root != "/");
    let below_root = root.map(|root| Path::new(root).join("etc/salt/minion_id"));
    let path = below_root.filter(|path| path.exists());

    let text = read_text(&path.unwrap_or_else(|| config.dir.join("minion_id")))?;
    let id = text.lines().next().unwrap_or_default().trim();
    Ok((!matches!(id, "" | "localhost")).then(|| id.to_owned()))
}

/// Returns the text of a file without a byte order mark, or no text if the file does not exist.
///
/// Fails if the file cannot be read or is too large.
pub fn read_text(path: &Path) -> Result<String, ReadError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(String::new()),
        Err(cause) => return Err(io_error(path, cause)),
    };

    let mut text = String::new();
    let mut limited = file.take(FILE_BYTES_MAX + 1);
    limited.read_to_string(&mut text).map_err(|cause| io_error(path, cause))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        let cause = format!("it is larger than {FILE_BYTES_MAX} bytes; split it into several");
        return Err(ReadError::Invalid { path: path.into(), cause });
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

pub(crate) fn io_error(path: &Path, cause: io::Error) -> ReadError {
    ReadError::Io { path: path.into(), cause }
}
