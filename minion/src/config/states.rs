//! The settings of state runs, under Salt's keys.

use super::file::Layer;
use super::salt::SaltSettings;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::path::PathBuf;

/// Environments with their folders, both in the order in which they are searched.
pub type Folders = Vec<(String, Vec<PathBuf>)>;

/// Where states and pillar come from, and how they are rendered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateSettings {
    /// Whether the folders of this host stand in for the masters: `file_client: local`, or `salt-call --local`.
    pub local: bool,
    /// The state tree.
    pub file_roots: Folders,
    /// The pillar tree.
    pub pillar_roots: Folders,
    /// Files and directories outside `file_roots` that its links may lead to.
    #[serde(default)]
    pub file_link_targets: Vec<PathBuf>,
    /// Files and directories outside `pillar_roots` that its links may lead to.
    #[serde(default)]
    pub pillar_link_targets: Vec<PathBuf>,
    /// Bytes of the masters' files that are kept between runs.
    pub cache_bytes_max: u64,
    /// The other keys, as templates see them in `opts`.
    pub options: Map,
    /// The bridge and shadow mode.
    #[serde(default)]
    pub salt: SaltSettings,
}

impl Default for StateSettings {
    fn default() -> Self {
        let base = |folder: &str| vec![("base".into(), vec![folder.into()])];
        Self {
            local: false,
            file_roots: base("/srv/salt"),
            pillar_roots: base("/srv/pillar"),
            file_link_targets: Vec::new(),
            pillar_link_targets: Vec::new(),
            cache_bytes_max: 2 << 30,
            options: Map::new(),
            salt: SaltSettings::default(),
        }
    }
}

impl StateSettings {
    /// The error is a key and what is wrong with it.
    pub(super) fn of(layer: &Layer) -> Result<Self, (&'static str, String)> {
        let local = match layer.file_client.as_deref() {
            None | Some("remote") => false,
            Some("local") => true,
            Some(other) => return Err(("file_client", format!("{other:?} is neither local nor remote"))),
        };
        if let Some(root) = layer.state_root.as_ref().filter(|root| !root.starts_with('/')) {
            return Err(("state_root", format!("{root:?} is not an absolute path")));
        }
        let options = [
            ("master", json!(layer.master.as_ref().map(|master| master.texts()))),
            ("state_root", json!(layer.state_root)),
            ("saltenv", json!(layer.saltenv)),
            ("pillarenv", json!(layer.pillarenv)),
            ("failhard", json!(layer.failhard)),
            ("state_aggregate", json!(layer.state_aggregate)),
            ("nodegroups", json!(layer.nodegroups)),
            ("jinja_env", json!(layer.jinja_env)),
            ("jinja_sls_env", json!(layer.jinja_sls_env)),
            ("allow_undefined", json!(layer.allow_undefined)),
            ("pillar_source_merging_strategy", json!(layer.pillar_source_merging_strategy)),
            ("pillar_merge_lists", json!(layer.pillar_merge_lists)),
            ("pillar_includes_override_sls", json!(layer.pillar_includes_override_sls)),
            ("pillar_raise_on_missing", json!(layer.pillar_raise_on_missing)),
        ];
        let options = options.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.into(), value));
        let options = layer.salt_options.clone().into_iter().flatten().chain(options).collect();
        let mut settings = Self { local, options, salt: SaltSettings::of(layer)?, ..Self::default() };
        settings.cache_bytes_max = layer.file_cache_bytes_max.unwrap_or(settings.cache_bytes_max);
        let trees = [
            ("file_roots", &layer.file_roots, &mut settings.file_roots),
            ("pillar_roots", &layer.pillar_roots, &mut settings.pillar_roots),
        ];
        for (key, written, roots) in trees {
            if let Some(written) = written {
                *roots = written.iter().map(environment).collect::<Result<_, _>>().map_err(|cause| (key, cause))?;
            }
        }
        settings.file_link_targets = link_targets("file_link_targets", layer.file_link_targets.as_deref())?;
        settings.pillar_link_targets = link_targets("pillar_link_targets", layer.pillar_link_targets.as_deref())?;
        Ok(settings)
    }
}

fn link_targets(key: &'static str, written: Option<&[PathBuf]>) -> Result<Vec<PathBuf>, (&'static str, String)> {
    let targets = written.unwrap_or_default();
    match targets.iter().find(|target| target.is_relative()) {
        Some(target) => Err((key, format!("{target:?} is not an absolute path"))),
        None => Ok(targets.to_vec()),
    }
}

fn environment((name, written): (&String, &Value)) -> Result<(String, Vec<PathBuf>), String> {
    match Vec::<PathBuf>::deserialize(written) {
        Ok(folders) if folders.iter().all(|folder| folder.is_absolute()) => Ok((name.clone(), folders)),
        Ok(_) | Err(_) => Err(format!("{name}: {written} is not a list of absolute paths")),
    }
}
