//! The keys of `master.yaml` that concern the pillar, under Salt's names where Salt has them.

use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// How this master renders pillar.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct PillarConfig {
    /// Merging, Jinja and node groups, as templates see them in `opts`.
    pub options: Map,
    /// `ext_pillar`, in order.
    pub external: Vec<External>,
    /// `ext_pillar_first`: templates see the external pillar, and win over it.
    pub external_first: bool,
    /// `pillar_host_access`: templates may run commands and read files on this master.
    pub host_access: bool,
    /// The opposite of `pillar_safe_render_error`: minions are told every cause.
    pub tells_causes: bool,
    /// `pillar_merge_top_files`: whether other top files than that of `base` count. Unset, those do
    /// that no token has pushed.
    pub merges_tops: Option<bool>,
    /// `pillar_trust_job_pillar`: the `pillar=` of every job reaches top files, templates and
    /// external sources, as in Salt.
    pub trusts_job_pillar: bool,
    /// `pillar_trust_pillarenv`: `pillarenv` chooses the top file, as in Salt.
    pub trusts_pillarenv: bool,
    /// The processes that render.
    pub worker: WorkerConfig,
    /// Stock Salt.
    pub bridge: BridgeConfig,
    /// `vault`. Each master may have one of its own nearby.
    #[serde(skip)]
    pub vault: Option<Vault>,
    /// `gpg_keydir`.
    #[serde(skip)]
    pub gpg_keydir: PathBuf,
}

/// The processes in which this master parses and renders templates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WorkerConfig {
    /// One that calls `saltern_pillar::run_worker_if_asked`. Without it templates run in this
    /// process, as a simulation needs it.
    #[serde(skip)]
    pub program: Option<PathBuf>,
    /// `pillar_memory_mib`: the memory of each.
    pub memory_mib: u64,
    /// `pillar_timeout_seconds`: the time for the templates of one minion.
    pub timeout_seconds: u64,
}

impl Default for WorkerConfig {
    fn default() -> Self {
        Self { program: None, memory_mib: 512, timeout_seconds: 60 }
    }
}

/// How this master uses stock Salt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BridgeConfig {
    /// `salt_bridge`.
    pub enabled: bool,
    /// `master_tops`: modules with their arguments.
    pub tops: Map,
    /// `salt_options` and `extension_modules`, which only Python sees. Each master may have its own
    /// paths and passwords.
    #[serde(skip)]
    pub options: Map,
    /// The Python that has stock Salt. If `None`, the bridge looks for one.
    #[serde(skip)]
    pub python: Option<PathBuf>,
    /// The time limit for one call of a module, in seconds.
    #[serde(skip)]
    pub timeout_seconds: u64,
    /// The limit on the resident memory of one Python process, in MiB.
    #[serde(skip)]
    pub memory_mib: u64,
}

impl Default for BridgeConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            tops: Map::new(),
            options: Map::new(),
            python: None,
            // The same limit as for any other program that a rendering runs.
            timeout_seconds: 15,
            memory_mib: 512,
        }
    }
}

impl PillarConfig {
    /// Equal on masters that render alike.
    pub fn digest(&self) -> String {
        let mut settings = serde_json::to_value(self).unwrap_or_default();
        settings.sort_all_objects();
        blake3::hash(settings.to_string().as_bytes()).to_string()
    }
}

/// One entry of `ext_pillar`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Map")]
pub struct External {
    /// Its key.
    pub name: String,
    /// Where the data comes from.
    pub source: Source,
}

/// Returns the keys of the pillar from which `sources` make their paths; of a nested key, the
/// innermost name.
pub fn path_keys(sources: &[External]) -> Vec<String> {
    let mut keys = Vec::new();
    for External { source, .. } in sources {
        if let Source::Vault(VaultPath { path, .. }) = source {
            let names = names_in(path, ['{', '}'])
                .filter_map(|name| name.strip_suffix(']')?.rsplit('[').next());
            keys.extend(names.map(str::to_owned));
        }
    }
    keys
}

/// Returns the names that stand in brackets in `pattern`.
pub fn names_in(pattern: &str, [open, close]: [char; 2]) -> impl Iterator<Item = &str> {
    pattern.split(open).skip(1).filter_map(move |rest| Some(rest.split_once(close)?.0))
}

/// Where external pillar comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Source {
    /// A line for the shell.
    Command(String),
    /// A URL that answers with JSON or YAML.
    Http(Http),
    /// A secret in Vault or OpenBao.
    Vault(VaultPath),
    /// The arguments of a module that is not built in.
    Module(Value),
}

/// The arguments of the sources `http_json` and `http_yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    /// The URL to fetch.
    pub url: String,
    /// Whether `<grain>` in the URL stands for that grain.
    #[serde(default)]
    pub with_grains: bool,
    /// Additional request headers.
    #[serde(default)]
    pub header_dict: std::collections::BTreeMap<String, String>,
    /// The user for HTTP authentication.
    pub username: Option<String>,
    /// The password for HTTP authentication.
    pub password: Option<String>,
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

/// A server of Vault or OpenBao.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Vault {
    /// The base URL of the server.
    pub url: String,
    /// The name of the secret that holds the token.
    pub token_secret: String,
    /// The Vault namespace, if the server uses namespaces.
    pub namespace: Option<String>,
    /// A file with the CA of the server, if the system does not know it.
    pub verify: Option<String>,
}

impl TryFrom<Map> for External {
    type Error = String;

    fn try_from(entry: Map) -> Result<Self, String> {
        let mut keys = entry.into_iter();
        let (Some((name, arguments)), None) = (keys.next(), keys.next()) else {
            return Err("an entry of ext_pillar has one key, as in `- cmd_json: COMMAND`".into());
        };

        let source = match (name.as_str(), arguments) {
            ("cmd_yaml" | "cmd_json", line) => serde_json::from_value(line).map(Source::Command),
            ("http_yaml" | "http_json", http) => serde_json::from_value(http).map(Source::Http),
            ("vault", Value::String(path)) => {
                Ok(Source::Vault(VaultPath { path, nesting_key: None }))
            }
            ("vault", path) => serde_json::from_value(path).map(Source::Vault),
            ("git", _) => {
                return Err("ext_pillar git: list these remotes under the key `git_pillar`".into());
            }
            (_, arguments) => Ok(Source::Module(arguments)),
        };
        Ok(Self { source: source.map_err(|error| format!("ext_pillar {name}: {error}"))?, name })
    }
}
