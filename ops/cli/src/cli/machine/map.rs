//! Reads map files on the operator's machine.
//!
//! A map is rendered like a roster. It may import the files in its directory, and has no grains, no
//! pillar and no functions that use a host.

use crate::cli::CliError;
use saltern_model::cloud::map::parse_map;
use saltern_sls::data::to_json;
use saltern_ssh::template::{self, TemplateHost};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::cloud::MachineSpec;
use saltern_wire::{Map, MinionId};
use std::path::Path;
use std::sync::Arc;

/// Renders the map at `path`, and returns its machines.
///
/// Fails if the file cannot be read or rendered, is not a valid map, or names no machine.
pub fn read(path: &Path) -> Result<Vec<MachineSpec>, CliError> {
    let source = template::read_text(path)
        .map_err(|error| CliError::Input { path: path.into(), cause: error.to_string() })?;

    let clock = Arc::new(SystemClock::new());
    let entropy = Arc::new(SystemEntropy);
    let inspect = warn_about_pillar;
    let host = TemplateHost { noun: "map", clock, entropy, inspect, renderer: None, gpg: None };
    let document = template::render(path, &source, &[], host).map_err(|error| {
        CliError::Usage(format!("{}: {}", template::origin(path, &error.location), error.message))
    })?;

    let path = path.display();
    let machines = parse_map(&to_json(&document.data))
        .map_err(|error| CliError::Usage(format!("{path}: {error}")))?;
    if machines.is_empty() {
        return Err(CliError::Usage(format!(
            "{path}: the map names no machine; write `PROFILE: [NAME, ...]` for each profile"
        )));
    }
    Ok(machines)
}

/// Returns the machines of a map that only lists `names` under `profile`.
pub fn of_profile(profile: &str, names: Vec<MinionId>) -> Vec<MachineSpec> {
    let spec = |name| MachineSpec {
        name,
        profile: profile.to_owned(),
        overrides: Map::new(),
        requires: Vec::new(),
    };
    names.into_iter().map(spec).collect()
}

/// Warns if `source`, the text of a map or of a file that it imports, seems to read the pillar.
/// Under Salt, the same map may name other machines.
fn warn_about_pillar(path: &Path, source: &str) {
    if let Some(line) = first_use_of_pillar(source) {
        saltern_system::stdio::print_warning(format_args!(
            "WARNING: {}:{line}: a local map has no pillar, so every lookup returns its default; \
             write the value into the map, or pass it with `salt-run cloud.map_run pillar=...`",
            path.display()
        ));
    }
}

/// Returns the number of the first line that looks something up in `pillar`.
fn first_use_of_pillar(source: &str) -> Option<usize> {
    const LOOKUPS: [&str; 5] =
        ["pillar[", "pillar.get", "pillar.fetch", "pillar.item", "pillar.filter_by"];

    let position =
        source.lines().position(|line| LOOKUPS.iter().any(|text| line.contains(text)))?;
    Some(position + 1)
}
