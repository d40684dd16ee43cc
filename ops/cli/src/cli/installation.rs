//! Reads what a Salt master serves, for `saltern migrate assess --salt-config`.
//!
//! The master's configuration is converted in the same way as by `saltern migrate import`. Its git
//! remotes are checked out into temporary directories.

use super::CliError;
use super::hidden_files::HiddenFiles;
use super::import::{check_master, load_master};
use saltern_config::pillar::{ExtPillar, ExtPillarSource};
use saltern_import::{MasterConversion, SecretValue};
use saltern_repository::remote::{
    Backend, Checkout, Password, Remote, check_out_each, overlay, pillar_sources,
};
use saltern_salt_config::convert::{Class, Finding};
use saltern_salt_config::{ImportError, ReadError, Role, SaltConfig};
use saltern_wire::Value;
use saltern_wire::files::TreeKind;
use saltern_wire::migration::{ExternalSource, FindingKind, Roots, ServedTrees};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns the trees and options of the Salt master that is configured in `dir`, or `None` if `dir`
/// configures only a minion. `release` is its major release, if that is known. Copies of git
/// remotes are placed in `scratch`.
///
/// Fails if `dir` cannot be read, or configures neither a master nor a minion. A remote that cannot
/// be fetched becomes a finding. Blocks the thread while git runs.
pub(super) fn read_master(
    dir: &Path,
    release: Option<u64>,
    scratch: &Path,
) -> Result<Option<ServedTrees>, CliError> {
    let role = Role::Master;
    let mut salt = saltern_salt_config::read(dir, role).map_err(ImportError::from)?;
    salt.set_version(release);
    if !role.is_configured_in(dir) {
        if Role::Minion.is_configured_in(dir) {
            return Ok(None);
        }
        return Err(ImportError::NotConfigured { dir: dir.into(), role }.into());
    }

    let conversion = saltern_import::convert_master(&salt, &check_master);
    let config = load_master(&conversion.config.to_yaml()).map_err(|cause| {
        ImportError::from(ReadError::Invalid { path: dir.join(role.name()), cause })
    })?;

    let sources = &config.sources;
    let mut served = ServedTrees {
        file_link_targets: sources.file_link_targets.clone(),
        pillar_link_targets: sources.pillar_link_targets.clone(),
        isolates_repositories: config.pillar.isolates_repositories,
        repositories_first: config.pillar.external_first,
        options: config.seeds.master_options(),
        salt_options: config.pillar.bridge.options.clone(),
        host_access: config.pillar.host_access,
        reactor_roots: sources.reactor_roots.values().flatten().cloned().collect(),
        ignored_files: sources.file_ignore_glob.clone(),
        ..ServedTrees::default()
    };
    conversion.config.add_to_assessment(role, &mut served);
    if let Some(groups) = conversion.config.keys.get("nodegroups") {
        served.options.insert("nodegroups".into(), groups.clone());
    }

    // The reaction files in git remotes have no local path.
    let local_reactions = conversion.reaction_files.iter().map(|path| path.display().to_string());
    served.reactions = local_reactions.chain(texts_in(salt.get("reactor"))).collect();

    let external = |key: &str, name: &str, arguments: &Value, is_built_in: bool| {
        let (file, line) = salt.locate(key).unwrap_or_default();
        let file = file.display().to_string();
        ExternalSource { name: name.into(), arguments: arguments.clone(), is_built_in, file, line }
    };
    for entry in salt.get("ext_pillar").as_array().into_iter().flatten() {
        if entry.get("git").is_none()
            && let Ok(ExtPillar { name, source, .. }) = serde_json::from_value(entry.clone())
        {
            let is_built_in = !matches!(source, ExtPillarSource::Module(_));
            served.external_pillar.push(external("ext_pillar", &name, &entry[&name], is_built_in));
        }
    }
    for (name, arguments) in &config.pillar.bridge.tops {
        served.master_tops.push(external("master_tops", name, arguments, false));
    }

    // Every environment of the states can also be selected as a pillar environment.
    let mut environments = BTreeSet::new();
    for tree in [TreeKind::Files, TreeKind::Pillar] {
        environments.extend(sources.roots(tree).keys().cloned());
        let remotes: Vec<Remote> = (sources.remotes(tree).iter())
            .map(|remote| with_credentials(remote.clone(), &conversion))
            .collect();

        let may_fetch = true;
        let cache = scratch.join(tree.to_string());
        let key = if tree == TreeKind::Files { "gitfs_remotes" } else { "ext_pillar" };
        let mut checkouts = Vec::new();
        for result in check_out_each(&remotes, &mut environments, &cache, may_fetch) {
            let checkout = result.unwrap_or_else(|error| {
                let reason = format!("the files of {} are missing: {}", error.url, error.cause);
                served.host_findings.push(unknown(&salt, key, reason));
                Checkout::default()
            });

            for (name, error) in &checkout.failed {
                let reason = format!(
                    "the files of {} are missing in the environment {name}: {}",
                    error.url, error.cause
                );
                served.host_findings.push(unknown(&salt, key, reason));
            }
            checkouts.push(checkout);
        }

        let roots = sources.roots(tree).iter().map(|(name, dirs)| (name.to_string(), dirs.clone()));
        let roots: Roots = roots.collect();
        let remotes_first =
            tree == TreeKind::Files && Backend::are_remotes_first(&sources.fileserver_backend);
        let all = overlay(&roots, &checkouts, remotes_first);
        match tree {
            TreeKind::Files => served.file_roots = all,
            TreeKind::Pillar => {
                served.pillar_roots = all;
                served.pillar_sources = pillar_sources(&roots, &remotes, &checkouts);
            }
            TreeKind::Reactor | TreeKind::Binaries => {}
        }
    }

    match HiddenFiles::of(&salt, &served.ignored_files) {
        Ok(hidden) => served.hidden_by_salt = hidden.find_in(&served.file_roots),
        Err(cause) => {
            let reason = format!("the files that it hides are unknown: {cause}");
            served.host_findings.push(unknown(&salt, "file_ignore_regex", reason));
        }
    }
    Ok(Some(served))
}

/// Returns the strings in the lists and mappings of `value`, without the keys.
fn texts_in(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(texts_in).collect(),
        Value::Object(entries) => entries.values().flat_map(texts_in).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Returns `remote` with the password and the key that it has in Salt's configuration. The
/// `conversion` has moved those into secrets.
pub(super) fn with_credentials(mut remote: Remote, conversion: &MasterConversion) -> Remote {
    let options = &mut remote.options;
    let names = [options.password_secret.take(), options.privkey_secret.take()];

    for secret in &conversion.secrets {
        if !names.iter().flatten().any(|name| *name == secret.name) {
            continue;
        }
        match &secret.value {
            SecretValue::Text(password) => options.password = Some(Password(password.clone())),
            SecretValue::File(key) => options.privkey = Some(key.clone()),
        }
    }
    remote
}

/// Returns the finding that something about Salt's `key` could not be assessed.
fn unknown(salt: &SaltConfig, key: &str, reason: String) -> saltern_wire::migration::Finding {
    let finding = Finding::about(salt, key, Class::Unchecked, reason);
    finding.in_assessment(FindingKind::Unknown)
}
