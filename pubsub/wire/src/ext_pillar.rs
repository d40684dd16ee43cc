//! The sources of a pillar besides `pillar_roots`: the entries of `ext_pillar`, and all that
//! `salt-ssh` tells the process that renders a host's pillar about them.

pub use crate::vault::Vault;

use crate::migration::PillarSource;
use crate::pillar::LABELS_GRAIN;
use crate::{Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The sources from which `salt-ssh` makes a pillar, besides `pillar_roots`. It has no `Debug`
/// output, because it may contain passwords.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct PillarSources {
    /// The checkouts of the git repositories, in the order in which they are merged.
    pub repositories: Vec<PillarRepository>,
    /// Whether each repository sees only its own files.
    pub isolates_repositories: bool,
    /// The `saltenv` that the operator has chosen, which selects the branch `__env__`.
    pub saltenv: Option<String>,
    /// The entries of `ext_pillar` other than `git`, each of which converts to an [`ExtPillar`].
    pub external: Vec<Map>,
    /// Whether repositories and external sources are read before `pillar_roots`.
    pub external_first: bool,
    /// The settings of the Vault server, which deserialize to a [`Vault`].
    pub vault: Option<Map>,
    /// The token for that server.
    pub vault_token: Option<String>,
    /// The `master_tops` modules with their arguments.
    pub tops: Map,
    /// Whether stock Salt may run the modules that are not built in (`salt_bridge`).
    pub bridge: bool,
    /// The Python interpreter. If `None`, the bridge looks for one.
    pub python: Option<PathBuf>,
    /// The options that only those modules see.
    pub salt_options: Map,
    /// The files of the state tree's `_modules` and `_utils` that the pillar may use, by path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub custom_modules: BTreeMap<String, serde_bytes::ByteBuf>,
}

/// The checkout of one git repository with pillar files.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PillarRepository {
    /// The URL of the repository.
    pub url: String,
    /// The directories with its files.
    pub source: PillarSource,
    /// The environments that could not be checked out, each with the reason.
    pub failed: BTreeMap<String, String>,
}

/// One entry of `ext_pillar`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Map")]
pub struct ExtPillar {
    /// The name of the source's module, such as `cmd_json`.
    pub name: String,
    /// The kind of source, with its arguments.
    pub source: ExtPillarSource,
    /// Whether the source's values are masked like secrets. `secret: false` turns this off.
    pub is_secret: bool,
}

/// Returns the names of the placeholders in `pattern`, each of which is enclosed by `open` and
/// `close`.
pub fn placeholder_names(pattern: &str, [open, close]: [char; 2]) -> impl Iterator<Item = &str> {
    pattern.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// The kind of an `ext_pillar` source, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum ExtPillarSource {
    /// A shell command that prints JSON or YAML.
    Command(String),
    /// A URL that returns JSON or YAML.
    Http(Http),
    /// A secret in Vault or OpenBao.
    Vault(VaultPath),
    /// A directory with files for each host and node group.
    FileTree(FileTree),
    /// A module of stock Salt that is not built in, with its arguments.
    Module(Value),
}

/// The arguments of the sources `http_json` and `http_yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    /// The URL to fetch.
    pub url: String,
    /// Whether each `<name>` in the URL is replaced by the minion's grain of that name.
    #[serde(default)]
    pub with_grains: bool,
    /// Additional request headers.
    #[serde(default)]
    pub header_dict: BTreeMap<String, String>,
    /// The user for HTTP authentication.
    pub username: Option<String>,
    /// The password for HTTP authentication.
    pub password: Option<String>,
}

/// The arguments of the source `file_tree`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileTree {
    /// The absolute path of the directory that contains `hosts` and `nodegroups`.
    pub root_dir: PathBuf,
    /// Whether symbolic links to directories are followed.
    #[serde(default)]
    pub follow_dir_links: bool,
    /// The files whose final newline is a part of their value.
    #[serde(default)]
    pub keep_newline: KeepNewline,
    /// Whether each file is rendered.
    #[serde(default)]
    pub template: bool,
    /// The renderers for a file whose first line names none, such as `jinja|yaml`.
    pub render_default: Option<String>,
}

/// The files of a [`FileTree`] whose final newline is a part of their value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "`keep_newline` must be true, false or a list of globs")]
pub enum KeepNewline {
    /// All files, or none.
    All(bool),
    /// The files whose path matches one of these globs.
    Matching(Vec<String>),
}

/// The arguments of the source `vault`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultPath {
    /// The path of the secret. It may contain placeholders in braces.
    #[serde(alias = "conf")]
    pub path: String,
    /// The pillar key under which the secret appears. If `None`, its keys are at the top level.
    pub nesting_key: Option<String>,
}

impl Default for KeepNewline {
    fn default() -> Self {
        Self::All(false)
    }
}

impl FileTree {
    /// The arguments that have no effect on the data of a source that is built in.
    const UNUSED: [&'static str; 3] = ["debug", "renderer_blacklist", "renderer_whitelist"];

    /// Returns whether a source with these `arguments` is built in. Only stock Salt restricts the
    /// renderers of the files, and resolves a relative `root_dir`.
    pub fn is_built_in(arguments: &Value) -> bool {
        let has = |name: &str| !arguments[name].is_null();
        let restricts_renderers = arguments["template"] == true
            && (has("renderer_blacklist") || has("renderer_whitelist"));
        let root_dir = arguments["root_dir"].as_str();
        root_dir.is_some_and(|dir| dir.starts_with('/')) && !restricts_renderers
    }
}

impl ExtPillar {
    /// Returns the grains that select the URL of this source and that a minion can forge, such as
    /// `role` or `site:rack`.
    pub fn forgeable_grains(&self) -> Vec<&str> {
        let ExtPillarSource::Http(Http { url, with_grains: true, .. }) = &self.source else {
            return Vec::new();
        };
        let is_verified =
            |grain: &str| matches!(grain.split(':').next(), Some("id" | LABELS_GRAIN));
        placeholder_names(url, ['<', '>']).filter(|grain| !is_verified(grain)).collect()
    }
}

impl TryFrom<Map> for ExtPillar {
    type Error = String;

    fn try_from(mut entry: Map) -> Result<Self, String> {
        let is_secret = entry.shift_remove("secret").map_or(Some(true), |flag| flag.as_bool());
        let is_secret = is_secret.ok_or("`secret` in `ext_pillar` must be true or false")?;

        let mut keys = entry.into_iter();
        let (Some((name, arguments)), None) = (keys.next(), keys.next()) else {
            return Err(
                "each entry of `ext_pillar` must have exactly one key besides `secret`, as in \
                 `- cmd_json: COMMAND`"
                    .into(),
            );
        };

        let source = match (name.as_str(), arguments) {
            ("cmd_yaml" | "cmd_json", line) => {
                serde_json::from_value(line).map(ExtPillarSource::Command)
            }
            ("http_yaml" | "http_json", http) => {
                serde_json::from_value(http).map(ExtPillarSource::Http)
            }
            ("vault", Value::String(path)) => {
                Ok(ExtPillarSource::Vault(VaultPath { path, nesting_key: None }))
            }
            ("vault", path) => serde_json::from_value(path).map(ExtPillarSource::Vault),
            ("file_tree", mut tree) if FileTree::is_built_in(&tree) => {
                if let Some(tree) = tree.as_object_mut() {
                    tree.retain(|name, _| !FileTree::UNUSED.contains(&name.as_str()));
                }
                serde_json::from_value(tree).map(ExtPillarSource::FileTree)
            }
            ("git", _) => {
                return Err(
                    "`git` is not supported in `ext_pillar`; list these remotes under the key \
                     `git_pillar` instead"
                        .into(),
                );
            }
            (_, arguments) => Ok(ExtPillarSource::Module(arguments)),
        };
        Ok(Self {
            source: source
                .map_err(|error| format!("invalid `ext_pillar` entry {name}: {error}"))?,
            name,
            is_secret,
        })
    }
}
