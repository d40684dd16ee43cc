//! `saltern-minion install` and `uninstall`, which a new machine's script and the driver `saltify`
//! run without an operator.
//!
//! No caller waits here for the minion to enrol, so the token stays in the configuration. The
//! machine can then enrol even if it reboots first.

use super::configuration::{self, Configuration};
use super::error::InstallError;
use super::layout::Layout;
use super::service::Service;
use super::{Prepared, exclusion, files, inittab, prepare, require_root};
use crate::cli::{MinionCliError, check_id, require_valid, run_once};
use crate::config::{Config, DATA_DIR_DEFAULT};
use crate::grains;
use saltern_system::stdio::print_error;
use saltern_tunnel::install::InstallStart;
use saltern_wire::cloud::bootstrap::InstallInput;
use saltern_wire::{Decoder, MinionId};
use serde::de::DeserializeOwned;
use std::path::Path;
use std::process::ExitCode;

/// The directory whose lock makes these commands run one after the other.
pub(super) const LOCK_DIR: &str = "/run/saltern-install";

/// Installs this program as the JSON on standard input describes, and starts the agent.
pub(in crate::cli) fn install() -> Result<ExitCode, MinionCliError> {
    let input: InstallInput = read_input()?;
    enter().map_err(MinionCliError::other)?;

    let start = InstallStart {
        id: input.id.map_or_else(id_of_host, Ok)?,
        masters: input.masters,
        are_masters_chosen: input.minion.contains_key("master"),
        ca_fingerprint: input.ca_fingerprint,
        minion_opts: input.minion,
        grains: input.grains,
        allows_background: true,
    };
    run_once(install_and_start(start, input.token))?.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Stops the minion `id`, and removes its key and the files of its installation. Does nothing
/// unless an installation has given the host that id.
pub(in crate::cli) fn uninstall(id: &MinionId) -> Result<ExitCode, MinionCliError> {
    enter().map_err(MinionCliError::other)?;
    if Configuration::is_installed_as(Path::new("/"), id) {
        // A mistake in another key than `data_dir` must not prevent the removal.
        let config = match configuration::present(Path::new("/")) {
            (Some(config), _) => config,
            unusable => require_valid(unusable)?,
        };
        run_once(stop_and_remove(&config))?.map_err(MinionCliError::other)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads the JSON document on standard input.
pub(super) fn read_input<T: DeserializeOwned>() -> Result<T, MinionCliError> {
    let text = std::io::read_to_string(std::io::stdin());
    text.and_then(|text| Ok(Decoder::RECORD.json(&text)?)).map_err(|error| {
        MinionCliError::other(format!(
            "cannot read the description of the installation: {error}; use a minion of the \
             masters' version"
        ))
    })
}

/// Checks that root is calling, adopts the environment of the service, and creates [`LOCK_DIR`].
pub(super) fn enter() -> Result<(), InstallError> {
    require_root()?;
    super::super::run_as_service().map_err(files::write_error(Path::new("/")))?;
    files::create_dir(Path::new(LOCK_DIR), 0o700)
}

/// Returns the id that the agent would choose on this host. Fails if the host has no name.
fn id_of_host() -> Result<MinionId, MinionCliError> {
    let config = require_valid(configuration::present(Path::new("/")))?;
    let id = config.current_id(grains::host_facts);
    check_id(&id, &config)?;
    Ok(id)
}

async fn install_and_start(start: InstallStart, token: String) -> Result<(), InstallError> {
    let id = start.id.clone();
    let Prepared { installation, fingerprint: _, lock: _lock } =
        prepare(start, Path::new(LOCK_DIR)).await?;

    if let Err(error) = installation.install(Some(token)).await {
        for line in installation.service.log().await {
            print_error(format_args!("{line}"));
        }
        return Err(error);
    }

    let mut warnings = installation.configuration.warnings;
    if !inittab::add(Path::new("/"), &installation.layout.program)? {
        warnings.extend(installation.service.warning());
    }
    for warning in warnings {
        print_error(format_args!("saltern-minion: warning: {warning}"));
    }
    print_error(format_args!("saltern-minion: started the minion {id}"));
    Ok(())
}

async fn stop_and_remove(config: &Config) -> Result<(), InstallError> {
    let root = Path::new("/");
    let data_dir = &config.data_dir;
    let _lock = exclusion::lock(Path::new(LOCK_DIR), exclusion::WAIT_MAX).await?;

    inittab::remove(root)?;
    Service::choose(root, true)?.disable(data_dir).await?;

    // A directory that an operator has chosen may have other content too.
    if data_dir == Path::new(DATA_DIR_DEFAULT) && data_dir.exists() {
        std::fs::remove_dir_all(data_dir).map_err(files::write_error(data_dir))?;
    }
    for name in ["minion.key", "minion_id"] {
        files::remove(&data_dir.join(name))?;
    }

    // The program goes last, so that an interrupted removal can be repeated.
    Configuration::remove(root)?;
    Layout::remove(root)
}
