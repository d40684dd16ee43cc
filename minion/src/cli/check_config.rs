//! The subcommand `saltern-minion check-config`, which reports everything that would keep the
//! minion from starting.
//!
//! It writes nothing and takes no lock, so it can run beside the minion.

use super::{MinionCliError, SettingsArgs, check_id, log_filter, log_is_json, variables};
use crate::agent::StartError;
use crate::config::Config;
use crate::definitions::DefinitionStore;
use crate::dir::{IncarnationRecord, MinionDataDir, check_private};
use crate::grains;
use rustix::fs::Access;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

/// Checks the configuration and the data directory. Fails with one line for each problem.
pub(super) fn run(settings: SettingsArgs) -> Result<ExitCode, MinionCliError> {
    let config = check(settings)?;
    stdio::print_line(format!("The configuration of minion {} is valid.", config.id))
        .map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the configuration with which the minion would start, with its id resolved. An uploaded
/// program takes over the process instead, if there is one. Fails with one line for each problem.
pub(super) fn check(settings: SettingsArgs) -> Result<Config, MinionCliError> {
    let (configured, flags) = settings.read();

    // A key with an invalid value is left out of the configuration, but is not missing.
    let has_master = configured.keys.master.is_some() || flags.master.is_some();
    let has_fingerprint =
        configured.keys.ca_fingerprint.is_some() || flags.ca_fingerprint.is_some();
    let (config, mut problems) = configured.build(variables(), flags, &grains::hostname());
    let Some(config) = config else { return Err(MinionCliError::config(problems.join("\n"))) };

    // After an upgrade, it is the new program that has to start with this configuration.
    super::upgrade::hand_over(&config.data_dir);

    let needs_masters = !config.states.is_masterless;
    if needs_masters && config.masters.is_empty() && (!has_master || problems.is_empty()) {
        problems.push(StartError::NoMaster.to_string());
    }
    if needs_masters && config.ca_fingerprint.is_none() && !has_fingerprint {
        problems.push(StartError::NoCaFingerprint.to_string());
    }

    let dir = MinionDataDir::at(Arc::new(SystemDisk), &config.data_dir);
    let id = config.current_id(grains::host_facts);
    let failures = [
        log_filter(&config.log_level).err(),
        log_is_json(&config.log_format).err(),
        check_id(&id, &config).err(),
    ];
    problems.extend(failures.into_iter().flatten().map(|failure| failure.message));
    problems.extend(data_dir_problems(&dir, &config));

    if !problems.is_empty() {
        return Err(MinionCliError::config(problems.join("\n")));
    }

    Ok(Config { id, ..config })
}

/// Returns the reasons why the minion could not use its data directory.
fn data_dir_problems(dir: &MinionDataDir, config: &Config) -> Vec<String> {
    // The minion creates a missing directory. The final dot makes a regular file fail.
    let existing = dir.root().ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    if let Err(error) = rustix::fs::access(existing.join("."), Access::WRITE_OK) {
        return vec![format!(
            "cannot write to {}: {error}; run this command as the minion's user, or change \
             data_dir",
            existing.display()
        )];
    }

    if let Err(error) = check_private(dir.root()) {
        return vec![error.to_string()];
    }

    // `identity` would generate a missing key.
    let key = match dir.has_identity() {
        Ok(true) => dir.identity(&SystemEntropy).err(),
        other => other.err(),
    };
    let has_bridge = config.states.salt.bridge;
    let errors = [
        key,
        dir.id().err().filter(|_| config.id_is_hostname),
        dir.load_record::<IncarnationRecord>("incarnation").err(),
        dir.master_list().err(),
        DefinitionStore::open(dir.clone(), &config.schedule, &config.beacons, has_bridge).err(),
    ];
    errors.iter().flatten().map(ToString::to_string).collect()
}
