//! `saltern-master check-config`: reports everything in the configuration, the data directory and
//! the machine that would keep this master from starting, or its users from signing in.
//!
//! It writes nothing, takes no lock and accepts no connection, so it can run beside the master. It
//! does not open the log and the tables, which `saltern-master check` verifies.

use super::owner::{CommandInputs, Owner};
use super::{MasterCliError, enrolled};
use rustix::fs::Access;
use saltern_api::http::ListenError;
use saltern_config::{Config, ConfigError, Flags};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::{Credentials, browser};
use saltern_consensus::quarantine::{QUARANTINE_FILE, Quarantine};
use saltern_members::bootstrap;
use saltern_pubsub::zmq::{AvailableResources, RequiredResources};
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use tokio::net::TcpSocket;

/// The exit code for an invalid configuration (`EX_CONFIG` in sysexits.h).
const EXIT_CONFIG: u8 = 78;

/// Checks this master, prints one line for each problem, and returns the exit code.
///
/// Fails if root cannot switch to the owner of the data directory, or if the result cannot be
/// printed.
pub(super) fn run(flags: &Flags, hostname: &str) -> Result<u8, MasterCliError> {
    let (config, errors) = Config::check(flags, std::env::vars(), hostname);
    let mut problems: Vec<MasterCliError> = errors.into_iter().map(Into::into).collect();

    if let Some(config) = &config {
        // The master runs as the directory's owner, who may be unable to read what root can.
        if let Some(owner) = Owner::of(&config.data_dir) {
            let source = match owner.command(&CommandInputs::default()) {
                Ok(mut command) => command.exec(),
                Err(error) => error,
            };
            return Err(MasterCliError::Owner {
                dir: config.data_dir.display().to_string(),
                source,
            });
        }

        problems.extend(data_dir_problems(config, &flags.with_command("rejoin")));
        problems.extend(listener_problems(config));
        problems.extend(limit_problem(config));
        if let Some(options) = &config.salt_api {
            problems.extend(super::salt_api::load_files(options).err());
        }
        for problem in saltern_identity::configuration_problems(config, &SystemDisk) {
            problems.push(ConfigError::Contradiction(problem).into());
        }
        problems.extend(super::run::own_certificate(config).err().map(Into::into));
    }

    if let Some(config) = config.filter(|_| problems.is_empty()) {
        stdio::print_line(format!("The configuration of master {} is valid.", config.id))?;
        return Ok(0);
    }

    for problem in &problems {
        for line in problem.to_string().lines() {
            stdio::print_error(format_args!("saltern-master: {line}"));
        }
    }
    Ok(EXIT_CONFIG)
}

/// Returns the problems of the data directory, and its differences from `config`. `rejoin` is the
/// command line that a message may suggest.
fn data_dir_problems(config: &Config, rejoin: &str) -> Vec<MasterCliError> {
    let dir = &config.data_dir;
    let file_error =
        |path: &Path, source| MasterCliError::File { path: path.display().to_string(), source };

    let credentials = match Credentials::load(&SystemDisk, dir) {
        Ok(credentials) => credentials,
        Err(error) => return vec![error.into()],
    };

    let mut problems: Vec<MasterCliError> = Vec::new();
    problems.extend(enrolled::require_own_dir(config).err().map(Into::into));
    let settings = enrolled::require_same_settings(config, &credentials, rejoin);
    problems.extend(settings.err().map(Into::into));
    problems.extend(TlsMesh::from_credentials(&credentials).err().map(Into::into));
    problems.extend(bootstrap::read_pending_proposal(&SystemDisk, dir).err().map(Into::into));

    match Quarantine::read(&SystemDisk, dir) {
        Ok(None) => {}
        Ok(Some(Quarantine { cause, .. })) => {
            problems.push(MasterCliError::Quarantined { cause, remedy: rejoin.into() });
        }
        Err(error) => problems.push(file_error(&dir.join(QUARANTINE_FILE), error)),
    }

    if let Err(error) = rustix::fs::access(dir, Access::WRITE_OK) {
        problems.push(file_error(dir, error.into()));
    }
    if let Err(error) = bootstrap::api_token(&SystemDisk, &config.api_token_file) {
        problems.push(file_error(&config.api_token_file, error));
    }

    // A missing certificate would be created.
    if config.api_tls.is_none() && dir.join(browser::PAGE_FILE).exists() {
        let certificate = browser::load_or_create_certificate(&SystemDisk, dir, &[]);
        problems.extend(certificate.err().map(Into::into));
    }

    problems
}

/// Returns the reasons why the master could not open its ports or its Unix socket.
fn listener_problems(config: &Config) -> Vec<MasterCliError> {
    let mut problems = Vec::new();
    let is_running = is_locked(&config.data_dir);

    let path = config.socket.clone();
    if path.symlink_metadata().is_ok_and(|metadata| !metadata.file_type().is_socket()) {
        problems.push(ListenError::NotASocket { path }.into());
    } else if !is_running && UnixStream::connect(&path).is_ok() {
        problems.push(ListenError::SocketTaken { path }.into());
    }

    if let Err(source) = try_bind(config.bind(0)) {
        let address = config.interface.to_string();
        problems.push(MasterCliError::Bind { key: "interface", address, source });
        return problems;
    }

    // The gateway's ports are not checked, because the master waits until they are free.
    if let Some(gateway) = config.salt_gateway
        && let Err(source) = try_bind((gateway.interface, 0).into())
    {
        let address = gateway.interface.to_string();
        problems.push(MasterCliError::Bind { key: "salt_gateway_interface", address, source });
    }

    // A running master holds its ports, and releases them before it starts again.
    if is_running {
        return problems;
    }

    if let Some(address) = config.salt_api.as_ref().map(|api| api.address(config.interface))
        && let Err(source) = try_bind(address)
    {
        let address = address.to_string();
        problems.push(MasterCliError::Bind { key: "salt_api", address, source });
    }

    for (key, port) in [
        ("publish_port", config.publish_port),
        ("ret_port", config.ret_port),
        ("mesh_port", config.mesh_port),
        ("api_port", config.api_port),
    ] {
        let address = config.bind(port);
        if let Err(source) = try_bind(address) {
            problems.push(MasterCliError::Bind { key, address: address.to_string(), source });
        }
    }
    problems
}

/// Returns the system limit that is too low for `minions_max`, if there is one.
fn limit_problem(config: &Config) -> Option<MasterCliError> {
    let required = RequiredResources::for_minions(config.minions_max?)
        .with_gateway(config.salt_gateway.is_some());
    let available = AvailableResources::read();
    if let Err(shortage) =
        required.check(&AvailableResources { descriptors: u64::MAX, ..available })
    {
        return Some(shortage.into());
    }

    // The service has its own limit on open files, which this process cannot see.
    if let Err(shortage) = required.check(&available) {
        stdio::print_warning(format_args!("saltern-master: with this shell's limits, {shortage}"));
    }
    None
}

/// Checks that `address` can be bound. The socket never listens, so it blocks no daemon.
fn try_bind(address: SocketAddr) -> std::io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// Returns whether a process holds the lock on `dir`. Trying to take the lock instead could make a
/// master fail that starts at the same moment.
fn is_locked(dir: &Path) -> bool {
    let Ok(metadata) = dir.metadata() else { return false };
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();

    // A line names its file as `MAJOR:MINOR:INODE`.
    let inode = format!(":{} ", metadata.ino());
    locks.lines().any(|line| line.contains("FLOCK") && line.contains(&inode))
}
