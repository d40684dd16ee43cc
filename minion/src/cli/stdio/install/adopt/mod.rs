//! `saltern-minion adopt`: the steps that `saltern migrate adopt` runs on a host, each in a job.
//!
//! Every step may be repeated. None changes Salt's configuration, keys or packages.

mod handover;

use super::configuration::{self, Configuration};
use super::error::InstallError;
use super::layout::Layout;
use super::service::Service;
use super::unattended::{LOCK_DIR, enter, read_input};
use super::{Installation, exclusion, files};
use crate::cli::{MinionCliError, run_once};
use crate::config::salt_import;
use crate::dir::MinionDataDir;
use saltern_modules::grains::DIFFERING_GRAINS;
use saltern_salt_config::convert::Conversion;
use saltern_states::upgrade::OWN_PROGRAM;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_system::stdio::print_line;
use saltern_tunnel::install::InstallStart;
use saltern_wire::Map;
use saltern_wire::adoption::{AdoptInput, AdoptOutput, SHADOW_FILE};
use saltern_wire::stock::MinionKind;
use serde_json::json;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// The file with the stock minion's converted configuration. The operator's drop-in files are read
/// after it.
const IMPORTED_FILE: &str = "/etc/saltern/minion.d/00-adopted.yaml";

/// The beginning of [`IMPORTED_FILE`].
const HEADER: &str = "\
# Imported from Salt by `saltern migrate adopt`, which replaces this file. Put your own settings
# into another file in this directory.
";

/// A step of an adoption.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(in crate::cli) enum Step {
    /// Install this program as standard input describes, and print its key.
    Install,
    /// Start the native minion in shadow mode.
    Start,
    /// Start the service that runs `follow`.
    BeginHandover,
    /// Keep giving the host to the minion that the masters have chosen.
    Follow,
    /// Give the host to the native minion, and disable the stock one.
    KeepNative,
    /// Give the host to the stock minion, and disable the native one.
    KeepStock,
}

/// Runs `step` on this host.
pub(in crate::cli) fn run(step: Step) -> Result<ExitCode, MinionCliError> {
    enter().map_err(MinionCliError::other)?;

    let result = match step {
        Step::Install => {
            let output = run_once(install(read_input()?))?.map_err(MinionCliError::other)?;
            print_line(json!(output)).map_err(MinionCliError::other)?;
            Ok(())
        }
        Step::Start => run_once(start())?,
        Step::BeginHandover => run_once(handover::begin())?,
        Step::Follow => run_once(handover::follow())?,
        Step::KeepNative => run_once(handover::finish(MinionKind::Native))?,
        Step::KeepStock => run_once(handover::finish(MinionKind::Stock))?,
    };
    result.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the program, the configuration and the key of the native minion. It does not start yet,
/// because the masters would deny a key that is not parked.
async fn install(input: AdoptInput) -> Result<AdoptOutput, InstallError> {
    if !handover::is_in_stock_service(Path::new("/proc/self")) {
        return Err(InstallError::NoStockService);
    }
    let _lock = lock().await?;

    let imported = import(&input)?;
    let start = InstallStart {
        id: input.id,
        masters: input.masters,
        are_masters_chosen: true,
        ca_fingerprint: input.ca_fingerprint,
        minion_opts: Map::new(),
        grains: Map::new(),
        allows_background: false,
    };
    let root = Path::new("/");
    let installation = Installation::check(root, &start)?;
    installation.service.check_lock(installation.data_dir()).await?;
    if Configuration::sets_shadow_outside(root, Path::new(SHADOW_FILE)) {
        return Err(InstallError::OwnShadow);
    }

    // The handover of an interrupted command would mistake the comparison for its signal.
    handover::cancel().await?;
    handover::write_shadow_file()?;
    files::put(
        Path::new(IMPORTED_FILE),
        (HEADER.to_owned() + &imported.to_yaml()).as_bytes(),
        0o600,
    )?;
    installation.write(Path::new(OWN_PROGRAM), None)?;
    installation.mark_finished()?;

    let dir = MinionDataDir::at(Arc::new(SystemDisk), data_dir()?);
    Ok(AdoptOutput {
        public_key: dir.identity(&SystemEntropy)?.public_key(),
        unsupported: imported.unsupported().map(ToString::to_string).collect(),
        differing_grains: DIFFERING_GRAINS.iter().map(|grain| grain.name.to_owned()).collect(),
    })
}

/// Converts the stock minion's configuration as `saltern-minion import` does, but leaves out the
/// gateway's addresses and the id, which the installation sets.
fn import(input: &AdoptInput) -> Result<Conversion, InstallError> {
    let mut conversion = salt_import::read(Path::new(&input.salt_dir))?.conversion;
    let keys = &mut conversion.keys;
    keys.shift_remove("id");
    keys.shift_remove("publish_port");

    // The comparison runs with the cluster's setting, so the host must not get one of its own.
    keys.shift_remove("salt_compatibility");

    // Templates may read the grain `master`, which would otherwise change with the key.
    // In Salt, it is a single name even if the key is a list.
    if let Some(master) = keys.shift_remove("master")
        && let Some(grains) = keys.entry("grains").or_insert(json!({})).as_object_mut()
    {
        grains.entry("master").or_insert(master.get(0).unwrap_or(&master).clone());
    }

    keys.insert("salt_config_dir".into(), json!(input.salt_dir));

    // Without `salt_bridge`, custom modules must not depend on the Python of Salt's packages.
    if input.uses_bridge {
        keys.extend(input.salt_python.iter().map(|python| ("salt_python".into(), json!(python))));
        keys.insert("salt_bridge".into(), json!(true));
    }
    Ok(conversion)
}

/// Enables the native minion, and starts it with the files that [`install`] has written.
async fn start() -> Result<(), InstallError> {
    let _lock = lock().await?;
    Service::Systemd.enable(true).await?;
    Service::Systemd.restart(&program()?, &data_dir()?).await
}

/// Waits for other steps and installations, and keeps them out until the file is dropped.
async fn lock() -> Result<File, InstallError> {
    exclusion::lock(Path::new(LOCK_DIR), exclusion::WAIT_MAX).await
}

/// Returns the program that the native minion's service starts.
fn program() -> Result<PathBuf, InstallError> {
    Ok(Layout::find(Path::new("/"), Service::Systemd)?.program)
}

/// Returns the native minion's data directory. A mistake in another key does not matter here.
fn data_dir() -> Result<PathBuf, InstallError> {
    let (config, problems) = configuration::present(Path::new("/"));
    config.map(|config| config.data_dir).ok_or_else(|| InstallError::Invalid(problems.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MinionId;
    use saltern_wire::crypto::Fingerprint;

    #[test]
    fn the_import_keeps_the_grains_but_not_the_addresses_of_the_gateway() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("minion"), "master: [old, b, c]\npublish_port: 4507")
            .unwrap();
        std::fs::write(dir.path().join("grains"), "role: web").unwrap();
        let input = AdoptInput {
            id: MinionId::new("web-1").unwrap(),
            masters: Vec::new(),
            ca_fingerprint: Fingerprint([1; 32]),
            salt_dir: dir.path().display().to_string(),
            salt_python: None,
            uses_bridge: true,
        };

        let imported = import(&input).unwrap();

        assert_eq!(imported.keys["grains"], json!({"role": "web", "master": "old"}));
        assert_eq!(imported.keys["salt_bridge"], true);
        assert_eq!(imported.keys.get("master"), None);
        assert_eq!(imported.keys.get("publish_port"), None);
        assert_eq!(salt_import::check(&imported.to_yaml()), Ok(()));
    }
}
