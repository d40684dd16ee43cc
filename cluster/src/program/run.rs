//! `saltern-master run`: starts a master, serves, and shuts it down.

use super::{MasterCliError, capacity, enrolled, full_disk, logging, watchdog};
use crate::isolation::Isolation;
use saltern_api::routes::{Api, ZmtpProxy};
use saltern_config::Config;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::{Credentials, page};
use saltern_consensus::quarantine::{QUARANTINE_FILE, Quarantine, cause_of, tell_peers};
use saltern_consensus::raft::GroupConfig;
use saltern_consensus::raft::machine::DiskWork;
use saltern_consensus::space::require_writable;
use saltern_members::bootstrap;
use saltern_members::drill::{Drill, GuardedClock, GuardedMesh, GuardedTransport, down};
use saltern_members::membership::{removed, wiped};
use saltern_members::regions::duty;
use saltern_node::backup_schedule::BackupSchedule;
use saltern_node::{DiskWatch, Edges, Node, NodeConfig, NodeError, bind_address, removed_words};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::signals::StopSignals;
use saltern_pubsub::zmq::{ConnectionLimits, Needs, Room, ZmqTransport};
use saltern_sources::{Followers, Sources};
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::{FlushBy, StoreError};
use saltern_wire::LogicalTime;
use saltern_wire::cast;
use saltern_wire::io::{Clock, Io};
use saltern_wire::master::Endpoints;
use std::sync::Arc;
use tokio::runtime::Handle;

/// A panic anywhere but in a pillar ends the process, after its message. A master that lost a task
/// or a thread would go on and do half of its work, a writer of the log perhaps; peers and the
/// supervisor know how to handle a dead one.
fn end_on_panic() {
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        if std::thread::current().name() != Some(saltern_pillar::RENDER_THREAD) {
            std::process::abort();
        }
    }));
}

/// Runs a master until it is asked to stop or cannot go on. `remedy` is what brings it back if its
/// data cannot be trusted; `beside` begins once it runs.
pub async fn run(
    config: Config,
    remedy: &str,
    beside: impl FnOnce(&Node),
) -> Result<(), MasterCliError> {
    logging::start(&config);
    end_on_panic();
    saltern_pubsub::signals::log_user_signals().map_err(MasterCliError::Signals)?;

    let credentials = Arc::new(Credentials::load(&SystemDisk, &config.data_dir)?);
    let doubted = Quarantine::read(&SystemDisk, &config.data_dir);
    let path = || config.data_dir.join(QUARANTINE_FILE).display().to_string();
    if let Some(quarantine) =
        doubted.map_err(|source| MasterCliError::File { path: path(), source })?
    {
        let cause = format!("{} (since {})", quarantine.cause, quarantine.since);
        return Err(take_no_part(&config, &credentials, &cause, remedy).await);
    }

    enrolled::require_same_settings(&config, &credentials, remedy)?;
    if full_disk::was_met() {
        full_disk::wait_for_room(&config, &credentials).await;
    }

    let limits = connection_limits(&config)?;

    // Everything that follows writes; what the stores would say of a disk that takes nothing is
    // harder to read.
    require_writable(&config.data_dir)?;
    let bootstrap = bootstrap::pending(&SystemDisk, &config.data_dir)?;
    let mesh = Mesh::new(Arc::new(
        TlsMesh::of(&credentials)?
            .from_interface(config.interface)
            .with_congestion(config.tcp_congestion.clone()),
    ));

    if let Some(master_list) = removed::look(&credentials, &mesh).await {
        return Err(MasterCliError::Removed(removed_words(
            &credentials,
            master_list.generation,
            master_list.version,
        )));
    }

    if let Some(cause) =
        wiped::look(&config.data_dir, &credentials, &mesh, bootstrap.is_some()).await
    {
        return Err(quarantine(&config, &credentials, &cause, remedy).await);
    }

    let isolation = Isolation::start()
        .map_err(|error| MasterCliError::Core(format!("it cannot start its threads: {error}")))?;
    let drill = Drill::new(Arc::new(SystemClock::new()));
    let (edges, proxy) = edges(&config, &credentials, limits, &isolation, &drill)?;

    // The API's addresses are taken first: a second master with the same configuration ends here,
    // before it touches a log.
    let tcp = saltern_api::http::bind_tcp(config.bind(config.api_port))?;

    let node =
        match Node::start(node_config(&config, &drill), edges, Arc::clone(&credentials), bootstrap)
            .await
        {
            Ok(node) => node,
            Err(error) => {
                let Some(cause) = error.corruption() else {
                    require_writable(&config.data_dir)?;
                    return Err(error.into());
                };
                return Err(quarantine(&config, &credentials, &cause, remedy).await);
            }
        };

    bootstrap::settle(&SystemDisk, &config.data_dir)?;
    let unix = saltern_api::http::bind_unix(&config.socket).await?;
    let token = bootstrap::api_token(&SystemDisk, &config.api_token_file);
    let token = token.map_err(|source| MasterCliError::File {
        path: config.api_token_file.display().to_string(),
        source,
    })?;
    let schedule = config.backup.clone().map(|plan| BackupSchedule::start(plan, &node));

    for destination in config.audit_copies.clone() {
        let copy = saltern_node::audit_export::run(
            destination,
            node.consensus.clone(),
            Arc::clone(&node.io.disk),
            node.data_dir().into(),
        );
        node.tasks().spawn(node.stopping().clone().run_until_cancelled_owned(copy));
    }

    let api = Api::new(&node, token, Some(proxy), schedule, follow_sources(&config, &node));
    let page = page::certificate(&SystemDisk, &config.data_dir, &page_hosts(&config))?;
    saltern_api::server::serve(&api, unix, tcp, config.tcp_congestion.clone(), page, &node)?;
    beside(&node);
    let mut stop_signals = StopSignals::listen().map_err(MasterCliError::Signals)?;

    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);

    let failure = tokio::select! {
        failure = node.failed() => Some(failure),
        () = stop_signals.next() => None,
        profile = duty::turn_to_start(&node.consensus) => {
            tracing::info!(%profile, "the cluster has another profile: this process starts anew to run with it");
            // The API holds the tables and keeps them from being closed, and what is not closed is
            // not written: the next process would find the former profile, and start anew without
            // end.
            drop(api);
            stop(node).await;
            return Err(start_anew());
        }
        () = node.asked_to_leave().cancelled() => None,
        never = watchdog::feed(&api, Some(isolation.sessions.clone())) => match never {},
        never = capacity::follow(&node.consensus, config.minions_max) => match never {},
    };

    drop(api);
    if let Some(NodeError::Disk(cause) | NodeError::Core(cause)) = &failure
        && StoreError::says_full(cause)
    {
        tracing::warn!("a write met a full disk: this master starts anew by itself");
        let error = full_disk::start_anew();
        tracing::error!(%error, "this master cannot start anew");
    }

    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    if failure.is_none() {
        tokio::select! {
            () = node.leave() => {}
            // A second signal cuts the orderly leave short.
            () = stop_signals.next() => {}
        }
    }

    stop(node).await;

    // The socket is this master's own; the next start would replace it anyway.
    let _ = std::fs::remove_file(&config.socket);

    match failure {
        None if drill.is_to_start_anew() => Err(start_anew()),
        None => Ok(()),
        Some(NodeError::Core(cause)) => {
            // The core says that storage failed; the disk says why.
            require_writable(&config.data_dir)?;
            Err(MasterCliError::Core(format!("this master cannot go on: {cause}")))
        }
        Some(NodeError::Newer(cause)) => Err(MasterCliError::Newer(cause)),
        Some(NodeError::Disk(cause)) => {
            // What the store says of the write is exact, what the disk says now is easier to act
            // on.
            require_writable(&config.data_dir)?;
            Err(MasterCliError::Write { dir: config.data_dir.display().to_string(), cause })
        }
        Some(NodeError::Removed(cause)) => Err(MasterCliError::Removed(cause)),
        Some(NodeError::Corrupt(cause)) => {
            Err(quarantine(&config, &credentials, &cause, remedy).await)
        }
    }
}

async fn stop(node: Node) {
    logging::silence_raft();
    node.stop().await;
}

/// Starts to follow the configured directories and remotes.
fn follow_sources(config: &Config, node: &Node) -> Arc<Followers> {
    let sources = Sources::new(
        node.files.clone(),
        node.pillar.clone(),
        config.sources.clone(),
        &config.data_dir,
    );

    let mut private =
        vec![config.data_dir.clone(), config.api_token_file.clone(), "/etc/saltern".into()];
    private.push(config.pillar.gpg_keydir.clone());
    private.extend(config.backup.iter().map(|plan| plan.dir.clone()));
    Followers::start(sources, &node.credentials, &private, node.tasks(), node.stopping())
}

/// What a browser may call this master by, on its own machine and from others.
fn page_hosts(config: &Config) -> Vec<String> {
    let mut hosts = vec![
        config.advertise.clone(),
        config.interface.to_string(),
        "localhost".into(),
        "127.0.0.1".into(),
    ];

    hosts.dedup();
    hosts
}

/// Puts a new process in the place of this one: the same program, arguments, environment and
/// process id, so that the supervisor notices nothing. Everything that was open is closed by it.
/// Returns only if that fails.
fn start_anew() -> MasterCliError {
    let error = down::exec_again(None);
    MasterCliError::Core(format!(
        "this master stopped in order to start anew, and does not start again by itself: {error}"
    ))
}

/// Notes durably that this master's data cannot be trusted, once nothing of it runs any more.
async fn quarantine(
    config: &Config,
    credentials: &Credentials,
    cause: &str,
    remedy: &str,
) -> MasterCliError {
    let quarantine = Quarantine {
        master: credentials.master,
        name: credentials.name.clone(),
        cause: cause_of(cause),
        since: LogicalTime::from_unix_micros(SystemClock::new().wall_unix_micros()),
    };

    if let Err(error) = quarantine.write(&SystemDisk, &config.data_dir) {
        // It ends all the same. The next start meets the same bytes.
        tracing::error!(%error, "the quarantine cannot be written down");
    }
    take_no_part(config, credentials, &quarantine.cause, remedy).await
}

/// Tells the log, systemd and the other masters, and gives what this process ends with.
async fn take_no_part(
    config: &Config,
    credentials: &Credentials,
    cause: &str,
    remedy: &str,
) -> MasterCliError {
    tracing::error!(master = %credentials.master, cause, remedy, "this master is quarantined and takes no part");
    let status = format!("quarantined: {cause}; run `{remedy}`");

    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Status(&status)]);
    match (TlsMesh::of(credentials), credentials.master_list.verify(&credentials.ca)) {
        (Ok(transport), Ok(master_list)) => {
            let mesh = Mesh::new(Arc::new(
                transport
                    .from_interface(config.interface)
                    .with_congestion(config.tcp_congestion.clone()),
            ));
            mesh.learn(&master_list);
            let told = tell_peers(&mesh, &master_list, credentials.master, cause).await;
            tracing::info!(told, "told the other masters");
        }
        (Err(error), _) => tracing::warn!(%error, "the other masters cannot be told"),
        (_, Err(error)) => tracing::warn!(%error, "the other masters cannot be told"),
    }

    MasterCliError::Quarantined { cause: cause.into(), remedy: remedy.into() }
}

/// What the ZMTP proxies let through: what the operator asked for, if the system gives it, or as
/// much as it gives.
fn connection_limits(config: &Config) -> Result<ConnectionLimits, MasterCliError> {
    let room = Room::read();
    let mut limits = ConnectionLimits::default();
    if let Some(minions) = config.minions_max {
        Needs::of(minions).check(&room)?;
        limits = ConnectionLimits::for_minions(minions);
    }
    if let Some(wanted) = config.connections_per_address_max {
        limits.connections_per_address_max = cast::saturating::<usize>(wanted);
    }

    limits.congestion = config.tcp_congestion.clone();
    let connections = limits.connections_max;
    let descriptors = room.descriptors;
    tracing::info!(
        connections,
        descriptors,
        "connections of minions that each of the two ports has room for"
    );
    Ok(limits)
}

fn edges(
    config: &Config,
    credentials: &Arc<Credentials>,
    limits: ConnectionLimits,
    isolation: &Isolation,
    drill: &Drill,
) -> Result<(Edges, ZmtpProxy), MasterCliError> {
    let mesh = TlsMesh::of(credentials)?
        .from_interface(config.interface)
        .with_congestion(config.tcp_congestion.clone());
    let connections_max = cast::saturating::<u64>(limits.connections_max);
    let transport = ZmqTransport::new(limits).map_err(|source| MasterCliError::File {
        path: std::env::temp_dir().display().to_string(),
        source,
    })?;
    let proxy = ZmtpProxy { counters: transport.counters(), violations: transport.violations() };
    let entropy = Arc::new(SystemEntropy);

    let transport = Arc::new(GuardedTransport::new(Arc::new(transport), drill.clone()));
    let clock = Arc::new(GuardedClock::new(drill.clock(), drill.clone()));
    let io = Io { transport, clock, entropy, disk: Arc::new(SystemDisk) };
    let edges = Edges {
        repositories: saltern_fileserver::Repositories::on_disk(&config.data_dir),
        io,
        mesh: Arc::new(GuardedMesh::new(Arc::new(mesh), drill.clone())),
        engine: Arc::new(RocksEngine),
        flush: FlushBy::Thread,
        disk_work: DiskWork::Threads { common: Handle::current(), apply: isolation.apply.clone() },
        group_on: Some(isolation.group.clone()),
        sessions_on: Some(isolation.sessions.clone()),
        connections_max,
    };

    Ok((edges, proxy))
}

fn node_config(config: &Config, drill: &Drill) -> NodeConfig {
    let bind = |port| bind_address(config.interface, port);
    let mut pillar = config.pillar.clone();

    // This very program, even after an upgrade replaced its file.
    pillar.worker.program = Some("/proc/self/exe".into());

    NodeConfig {
        pillar,
        data_dir: config.data_dir.clone(),
        bind: Endpoints {
            fanout: bind(config.publish_port),
            session: bind(config.ret_port),
            mesh: bind(config.mesh_port),
            api: bind(config.api_port),
        },
        follows_profile: !config.is_own_timing,
        configured_settings: config.configured_settings.clone(),
        group: GroupConfig {
            heartbeat_ms: config.timing.heartbeat_ms,
            election_ms_min: config.timing.election_ms_min,
            election_ms_max: config.timing.election_ms_max,
            snapshot_entries: config.snapshot_entries,
            log_keep_entries: config.log_keep_entries,
            log_compact_bytes: config.log_compact_mib.saturating_mul(1024 * 1024),
            log_keep_bytes: config.log_keep_mib.saturating_mul(1024 * 1024),
        },
        disk_watch: Some(DiskWatch {
            reserve_bytes: config.disk_reserve_mib.map(|mib| mib.saturating_mul(1024 * 1024)),
        }),
        drill: Some(drill.clone()),
        level: saltern_wire::level::LEVEL,
    }
}
