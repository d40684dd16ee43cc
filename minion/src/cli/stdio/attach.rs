//! The host's side of `saltern ssh attach`: an ordinary agent whose transport is the tunnel.
//!
//! The agent lives as long as the login. Its key, journal and outbox are in a data directory on the
//! host, and its jobs run in supervisors that outlive it. The agent of the next login therefore
//! delivers the outcome of a job whose login has died, and never starts that job again.
//!
//! The lock of the data directory lets one agent work at a time. A second login waits for the lock.

use super::log::{self, shorten};
use super::program_dir::ProgramDir;
use crate::agent::{AgentHandle, Status};
use crate::cli::{MinionCliError, start_agent};
use crate::config::keys::OneOrMany;
use crate::config::load::build_config;
use crate::config::source::Configured;
use crate::config::{Config, roster};
use crate::dir::{DataDirError, DataDirLock, MinionDataDir, ReportedFacts, claim_private, lock};
use crate::disk_reserve::Reserve;
use crate::modules::Reference;
use saltern_system::clock::SystemEntropy;
use saltern_system::signals::StopSignals;
use saltern_tunnel::attach::{
    AgentStatus, AttachStart, CallerMessage, HostMessage, MESSAGE_BYTES_MAX,
};
use saltern_tunnel::relay::TunnelTransport;
use saltern_tunnel::{Stream, Tunnel};
use saltern_wire::MinionId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::undo::ATTACHED_GRAIN;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The data directory of a user other than root, below the directory of the program.
const USER_DATA_DIR: &str = "attached";

/// The options that the caller decides: the minion's id, its cluster, and how it reaches that.
const RESERVED_OPTIONS: [&str; 8] = [
    "id",
    "append_domain",
    "master",
    "ca_fingerprint",
    "enrolment_token",
    "publish_port",
    "tcp_congestion",
    "transport",
];

/// The pause between two attempts to lock the data directory.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The number of log lines that may wait for the caller. Further lines are dropped.
const LOG_LINES_MAX: usize = 64;

/// Runs an agent until the caller stops it or the tunnel closes. Reports a failure to the caller.
pub(super) async fn run(
    start: AttachStart,
    mut stream: Stream,
    tunnel: &Tunnel,
    reference: Reference,
) -> Result<ExitCode, MinionCliError> {
    let Err(error) = attach(start, &mut stream, tunnel, reference).await else {
        return Ok(ExitCode::SUCCESS);
    };

    // Sending fails if the caller has left, which is also how the caller stops the agent.
    let _ = stream.send(&HostMessage::Failed(shorten(&error.message))).await;
    Ok(error.code.into())
}

async fn attach(
    start: AttachStart,
    stream: &mut Stream,
    tunnel: &Tunnel,
    reference: Reference,
) -> Result<(), MinionCliError> {
    let mut config = Config { reference, ..configure(&start)? };
    let log = log::start(&config, LOG_LINES_MAX)?;

    create_if_beside_program(&config.data_dir)?;
    claim_private(&config.data_dir).map_err(MinionCliError::config)?;
    let Some(_lock) = wait_for_lock(&config.data_dir, stream).await? else {
        return send(stream, HostMessage::HasAgent).await;
    };
    let dir = MinionDataDir::at(Arc::new(Reserve::of(&config.data_dir)), &config.data_dir);
    let fingerprint = claim_data_dir(&dir, &config.id)?;
    let was_accepted = was_accepted(&dir, start.ca_fingerprint).map_err(MinionCliError::config)?;
    send(stream, HostMessage::Ready { fingerprint, was_accepted }).await?;

    // The caller knows only now whether the key needs a token.
    match stream.receive(MESSAGE_BYTES_MAX).await.map_err(MinionCliError::other)? {
        CallerMessage::Run { enrolment_token } => {
            config.startup.enrolment_token =
                enrolment_token.and_then(|text| EnrolmentSecret::parse_token(&text));
        }
        CallerMessage::StopIfIdle => return send(stream, HostMessage::Stopped).await,
    }

    let mut stop_signals = StopSignals::listen().map_err(MinionCliError::other)?;
    let data_dir = config.data_dir.clone();
    let is_attached = true;
    let agent = start_agent(config, Arc::new(TunnelTransport::new(tunnel.clone())), is_attached)?;
    let result = tokio::select! {
        result = report(&agent, log, stream) => result,
        () = saltern_states::masters::serve(&data_dir, agent.relay()) => Ok(()),
        () = stop_signals.next() => Err(MinionCliError::other("a signal has stopped the agent")),
    };

    agent.stop().await;
    result?;
    send(stream, HostMessage::Stopped).await
}

/// Builds the agent's configuration from the request alone. No file on the host contributes to it.
fn configure(start: &AttachStart) -> Result<Config, MinionCliError> {
    if let Some(name) = RESERVED_OPTIONS.iter().find(|name| start.minion_opts.contains_key(**name))
    {
        return Err(MinionCliError::config(format!(
            "minion_opts cannot set `{name}`, because an attached host gets its id from the \
             roster and its connections from `saltern ssh attach`; remove it"
        )));
    }

    let mut grains = start.grains.clone();
    grains.insert(ATTACHED_GRAIN.into(), true.into());
    let mut keys = roster::keys(&start.minion_opts, &grains).map_err(MinionCliError::config)?;
    keys.id = Some(start.id.to_string());
    keys.master = Some(OneOrMany::Many(start.masters.iter().map(ToString::to_string).collect()));
    keys.log_level.get_or_insert_with(|| "warn".into());
    // The login may lack the permission to refresh the package index.
    keys.package_inventory.get_or_insert(false);
    let uses_own_dir = keys.data_dir.is_none() && !rustix::process::geteuid().is_root();

    let mut config = build_config(keys, start.id.as_str()).map_err(MinionCliError::config)?;
    config.ca_fingerprint = Some(start.ca_fingerprint);
    if uses_own_dir {
        let program = std::env::current_exe().map_err(MinionCliError::other)?;
        config.data_dir = program.with_file_name(USER_DATA_DIR);
    }
    if !rustix::process::geteuid().is_root() {
        config.states.cache_dir = Some(config.data_dir.join("cache"));
    }
    Ok(config)
}

/// Creates `data_dir` if it is in the program's directory. Once `data_dir` exists, `--wipe` cannot
/// remove the program's directory.
///
/// Fails if the program's directory is no longer private, or is not writable.
fn create_if_beside_program(data_dir: &Path) -> Result<(), MinionCliError> {
    if !std::env::current_exe().is_ok_and(|program| program.parent() == data_dir.parent()) {
        return Ok(());
    }

    let _held = ProgramDir::hold_own().map_err(MinionCliError::other)?;
    DirBuilder::new().recursive(true).mode(0o700).create(data_dir).map_err(|error| {
        MinionCliError::other(format!("cannot create {}: {error}", data_dir.display()))
    })
}

/// Locks `data_dir`, and waits while another login holds the lock. Returns `None` if the host has
/// an installed agent. That agent must find its directory unlocked even if it is stopped right now.
///
/// Fails if the directory is not writable, or if the caller leaves.
async fn wait_for_lock(
    data_dir: &Path,
    stream: &mut Stream,
) -> Result<Option<DataDirLock>, MinionCliError> {
    let mut has_reported = false;
    while !has_installed_agent() {
        match lock(data_dir) {
            Err(DataDirError::Locked { .. }) => {}
            other => return other.map(Some).map_err(MinionCliError::config),
        }

        if !std::mem::replace(&mut has_reported, true) {
            send(stream, HostMessage::Busy).await?;
        }

        // The caller sends nothing at this point, so this only notices that it has left.
        let leaving = stream.receive_bytes(0);
        if let Ok(Err(error)) = tokio::time::timeout(LOCK_RETRY_PAUSE, leaving).await {
            return Err(MinionCliError::other(error));
        }
    }
    Ok(None)
}

/// Returns whether the host's own configuration names a master.
fn has_installed_agent() -> bool {
    Configured::read(None, None).keys.master.is_some()
}

/// Saves the minion's id in the locked data directory, and returns the fingerprint of its key.
///
/// Fails if the directory belongs to another id, whose jobs and pillar this one must not inherit.
fn claim_data_dir(dir: &MinionDataDir, id: &MinionId) -> Result<Fingerprint, MinionCliError> {
    match dir.id().map_err(MinionCliError::config)? {
        Some(owner) if owner == *id => {}
        Some(owner) => {
            return Err(MinionCliError::config(format!(
                "{} on the host belongs to minion {owner}; use that id in the roster, or move the \
                 directory aside",
                dir.root().display()
            )));
        }
        None => dir.store_id(id).map_err(MinionCliError::config)?,
    }

    let identity = dir.identity(&SystemEntropy).map_err(MinionCliError::config)?;
    Ok(identity.public_key().fingerprint())
}

/// Returns whether the cluster whose CA has the fingerprint `ca` has ever accepted the key in
/// `dir`. Masters take grains only from an accepted minion.
fn was_accepted(dir: &MinionDataDir, ca: Fingerprint) -> Result<bool, DataDirError> {
    let is_same_cluster = dir.master_list()?.is_some_and(|list| list.ca.fingerprint() == ca);
    Ok(is_same_cluster && dir.reported_facts()? != ReportedFacts::default())
}

/// Sends the agent's status and `log` to the caller, until the caller stops the idle agent.
///
/// Fails if the caller has left, or if the agent's loop has ended.
async fn report(
    agent: &AgentHandle,
    mut log: mpsc::Receiver<String>,
    stream: &mut Stream,
) -> Result<(), MinionCliError> {
    let mut changes = agent.watch();
    let mut reported = None;
    loop {
        let status = summarize(&changes.borrow_and_update());
        if reported.as_ref() != Some(&status) {
            send(stream, HostMessage::Status(status.clone())).await?;
            reported = Some(status);
        }

        tokio::select! {
            changed = changes.changed() => changed.map_err(|_| {
                MinionCliError::other("the agent has stopped with an internal error; this is a bug")
            })?,
            Some(line) = log.recv() => send(stream, HostMessage::Log(line)).await?,
            message = stream.receive(MESSAGE_BYTES_MAX) => {
                match message.map_err(MinionCliError::other)? {
                    CallerMessage::StopIfIdle if summarize(&agent.status()).is_idle => {
                        return Ok(());
                    }
                    CallerMessage::StopIfIdle | CallerMessage::Run { .. } => {}
                }
            }
        }
    }
}

fn summarize(status: &Status) -> AgentStatus {
    AgentStatus {
        master: status.attached.as_ref().map(|attached| attached.name.clone()),
        key: status.key_status,
        is_subscribed: status.subscribed,
        is_idle: status.running == 0 && status.waiting == 0,
    }
}

async fn send(stream: &mut Stream, message: HostMessage) -> Result<(), MinionCliError> {
    stream.send(&message).await.map_err(MinionCliError::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::disk::SystemDisk;
    use saltern_wire::io::Address;
    use saltern_wire::{Map, Value};
    use serde_json::json;

    fn config(minion_opts: &Value) -> Result<Config, String> {
        let start = AttachStart {
            id: MinionId::new("web1").unwrap(),
            masters: vec![Address::new("m1", 4506)],
            ca_fingerprint: Fingerprint([1; 32]),
            minion_opts: minion_opts.as_object().unwrap().clone(),
            grains: Map::new(),
        };
        configure(&start).map_err(|error| error.message)
    }

    #[test]
    fn an_option_that_the_caller_decides_is_refused() {
        let error = config(&json!({"publish_port": 14505})).unwrap_err();

        assert!(error.contains("cannot set `publish_port`"), "{error}");
        assert!(error.contains("because an attached host gets its id"), "{error}");
    }

    #[test]
    fn a_data_directory_keeps_its_key_and_refuses_another_id() {
        let dir = tempfile::tempdir().unwrap();
        let dir = MinionDataDir::at(Arc::new(SystemDisk), dir.path());
        let claim =
            |id| claim_data_dir(&dir, &MinionId::new(id).unwrap()).map_err(|error| error.message);

        let first = claim("web1").unwrap();

        assert_eq!(claim("web1"), Ok(first));
        let error = claim("web2").unwrap_err();
        assert!(error.contains("on the host belongs to minion web1; use that id"), "{error}");
    }
}
