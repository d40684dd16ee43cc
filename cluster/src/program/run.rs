//! `saltern-master run`: starts a master, serves, and shuts it down.

use super::{MasterCliError, capacity, enrolled, full_disk, logging, watchdog};
use crate::isolation::Isolation;
use saltern_api::routes::{Api, ZmtpProxy};
use saltern_config::{Config, SaltGateway};
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::browser::{self, WebCertificate};
use saltern_consensus::pki::reloading::ReloadingCertificate;
use saltern_consensus::pki::{Credentials, PkiError};
use saltern_consensus::quarantine::{QUARANTINE_FILE, Quarantine, notify_peers, sanitize_reason};
use saltern_consensus::raft::GroupConfig;
use saltern_consensus::raft::machine::DiskWork;
use saltern_consensus::space::require_writable;
use saltern_members::bootstrap;
use saltern_members::drill::{Drill, DrillClock, DrillMesh, DrillTransport, outage};
use saltern_members::membership::{removed, wiped};
use saltern_members::regions::tasks;
use saltern_node::backup_schedule::BackupSchedule;
use saltern_node::{
    Dependencies, DiskWatch, GatewayConfig, Node, NodeConfig, NodeError, bind_address,
    removal_message,
};
use saltern_pubsub::zmq::{
    AvailableResources, ConnectionLimits, HttpConnection, RequiredResources, ZmqTransport,
};
use saltern_sources::{Followers, Sources};
use saltern_statistics::StoreConfig;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::{FlushBy, StoreError};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_system::signals::StopSignals;
use saltern_wire::LogicalTime;
use saltern_wire::cast;
use saltern_wire::io::{Clock, Io};
use saltern_wire::master::Endpoints;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// Installs a panic hook that aborts the process after printing the panic's message. Sessions,
/// requests, threads that render pillar and the QUIC and LDAP libraries are exempt, unless they
/// were changing shared state.
///
/// A master that lost a task or a thread, such as the log writer, would continue half working. Its
/// peers and systemd cope much better with a dead master.
fn abort_on_panic() {
    saltern_system::panic::enable_isolation();
    saltern_system::lock::set_panic_handler(|| {
        tracing::error!(
            "a panic may have left shared state half changed, so this master stops; start it \
             again, and please report the panic as a bug"
        );
        std::process::abort();
    });

    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        if let Some(index) = saltern_store::entry_being_applied() {
            saltern_system::stdio::print_error(format_args!(
                "saltern-master: Raft log entry {index} has triggered a bug; if that stops this \
                 master at every start, see runbook/bad-record.md in the documentation"
            ));
        }
        let is_rendering = std::thread::current().name() == Some(saltern_render::RENDER_THREAD);
        if !is_rendering && !saltern_system::panic::is_panic_caught() {
            std::process::abort();
        }
    }));
}

/// Starts a master and serves until it is told to stop or hits a fatal error. Calls `on_started`
/// once the master is serving.
///
/// Fails if the master cannot start, is quarantined because its data is corrupt, was removed from
/// the cluster, or stops because of an error. `remedy` is the command that the error suggests for
/// corrupt data.
pub async fn run(
    config: Config,
    remedy: &str,
    on_started: impl FnOnce(&Node),
) -> Result<(), MasterCliError> {
    logging::start(&config);
    abort_on_panic();
    saltern_system::signals::log_user_signals().map_err(MasterCliError::Signals)?;

    // A master that an earlier run has quarantined must not start.
    let credentials = Arc::new(Credentials::load(&SystemDisk, &config.data_dir)?);
    let quarantine_marker = Quarantine::read(&SystemDisk, &config.data_dir);
    let path = || config.data_dir.join(QUARANTINE_FILE).display().to_string();
    if let Some(quarantine) =
        quarantine_marker.map_err(|source| MasterCliError::File { path: path(), source })?
    {
        let cause = format!("{} (since {})", quarantine.cause, quarantine.since);
        return Err(announce_quarantine(&config, &credentials, &cause, remedy).await);
    }

    // Check the configuration and the machine before opening anything.
    enrolled::require_same_settings(&config, &credentials, remedy)?;
    if full_disk::caused_restart() {
        full_disk::wait_for_free_space(&config, &credentials).await;
    }

    let limits = connection_limits(&config)?;
    let own_certificate = own_certificate(&config)?;

    // The following steps write to the disk. Check it first, because this error is clearer than the
    // one that the stores would give.
    require_writable(&config.data_dir)?;
    let bootstrap = bootstrap::read_pending_proposal(&SystemDisk, &config.data_dir)?;
    let mesh = Mesh::new(Arc::new(
        TlsMesh::from_credentials(&credentials)?
            .from_interface(config.interface)
            .with_congestion(config.tcp_congestion.clone()),
    ));

    // Check with the other masters that this master has not been removed, and that its data
    // directory has not lost data.
    if let Some(master_list) = removed::check_removal(&credentials, &mesh).await {
        return Err(MasterCliError::Removed(removal_message(
            &credentials,
            master_list.generation,
            master_list.version,
        )));
    }

    if let Some(cause) =
        wiped::detect_data_loss(&config.data_dir, &credentials, &mesh, bootstrap.is_some()).await
    {
        return Err(quarantine(&config, &credentials, &cause, remedy).await);
    }

    // Build the runtimes and the real dependencies of the node. `drill` lets an operator inject
    // faults on purpose, to rehearse an outage.
    let isolation = Isolation::start()
        .and_then(|runtimes| runtimes.with_gateway(config.salt_gateway.is_some()));
    let isolation = isolation.map_err(|error| {
        MasterCliError::Core(format!(
            "cannot start this master's worker threads: {error}; check its task and memory limits"
        ))
    })?;
    let drill = Drill::new(Arc::new(SystemClock::new()));
    let (dependencies, proxy, downloads) =
        build_dependencies(&config, &credentials, limits, &isolation, &drill)?;

    // Bind the API's port first, so that a second master with the same configuration fails here,
    // before it touches the log.
    let tcp = saltern_api::http::bind_tcp(config.bind(config.api_port))?;
    let salt_api = super::salt_api::Listener::bind(&config)?;

    // Open the stores and start Raft. Corrupt data puts this master into quarantine.
    let node = match Node::start(
        node_config(&config, &drill),
        dependencies,
        Arc::clone(&credentials),
        bootstrap,
    )
    .await
    {
        Ok(node) => node,
        Err(error) => {
            let Some(cause) = error.corruption() else {
                // An unwritable disk is the clearer error, so report that one if it applies.
                require_writable(&config.data_dir)?;
                return Err(error.into());
            };
            return Err(quarantine(&config, &credentials, &cause, remedy).await);
        }
    };

    // Start the services around the node: backups, audit copies, file sources and the API.
    bootstrap::remove_pending_proposal(&SystemDisk, &config.data_dir)?;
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

    if let Some(remote_write) = config.remote_write.clone() {
        saltern_node::remote_write::start(remote_write, &node);
    }

    let followers = follow_sources(&config, &node);
    let providers = saltern_identity::Providers::new(&config, &node.io);
    let api = Api::new(&node, token, Some(proxy), schedule, followers, providers);
    let web_certificate = match own_certificate {
        Some(certificate) => WebCertificate::Own(certificate),
        None => WebCertificate::Browser(browser::load_or_create_certificate(
            &SystemDisk,
            &config.data_dir,
            &web_ui_hosts(&config),
        )?),
    };
    if let Some(listener) = salt_api {
        listener.serve(&api, &credentials, web_certificate.clone(), &node)?;
    }
    saltern_api::server::serve(
        &api,
        saltern_web::PAGES,
        unix,
        tcp,
        config.tcp_congestion.clone(),
        web_certificate,
        &node,
    )?;
    saltern_api::server::serve_downloads(&api, downloads, &node);
    on_started(&node);
    let mut stop_signals = StopSignals::listen().map_err(MasterCliError::Signals)?;

    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);

    // Serve until the node fails or is told to stop. The last two branches are background tasks
    // that never finish.
    let failure = tokio::select! {
        failure = node.failed() => Some(failure),
        () = stop_signals.next() => None,
        // The cluster's timing profile (Raft's timeouts) has changed, and it is this master's turn
        // to restart with it.
        profile = tasks::wait_for_restart_turn(&node.consensus) => {
            tracing::info!(
                %profile,
                "the cluster's timing profile has changed; this master is restarting to apply it"
            );
            // The API holds a handle to the tables, which are flushed only when they are closed.
            // Without the flush, the next process would read the old profile and restart forever.
            drop(api);
            stop(node).await;
            return Err(restart_in_place());
        }
        () = node.shutdown_requested().cancelled() => None,
        never = watchdog::notify_systemd(&api, Some(isolation.sessions.clone())) => match never {},
        never = capacity::monitor(&node, config.minions_max) => match never {},
    };

    // After a write to a full disk, restart in place. This returns only if the restart fails.
    drop(api);
    if let Some(NodeError::Disk(cause) | NodeError::Core(cause)) = &failure
        && StoreError::is_full_message(cause)
    {
        tracing::warn!(
            "a write failed because the disk is full; this master is restarting and will wait for \
             free space (see runbook/disk-full.md in the documentation)"
        );
        let error = full_disk::restart();
        tracing::error!(%error, "cannot restart this master after its disk filled up; free up \
                                 space and start it again");
    }

    // Leave the cluster in an orderly way, unless the node has failed.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    if failure.is_none() {
        tokio::select! {
            () = node.prepare_shutdown() => {}
            // A second signal skips the orderly leave.
            () = stop_signals.next() => {}
        }
    }

    stop(node).await;

    // Ignore a failure to remove the socket, because the next start replaces it anyway.
    let _ = std::fs::remove_file(&config.socket);

    // Turn the reason for stopping into the result of the command.
    match failure {
        None if drill.is_restart_requested() => Err(restart_in_place()),
        None => Ok(()),
        Some(NodeError::Core(cause)) => {
            // Raft only reports that storage failed. Probing the disk may reveal why.
            require_writable(&config.data_dir)?;
            Err(MasterCliError::Core(format!(
                "this master stopped because of a fatal error: {cause}"
            )))
        }

        // The data needs a newer version of the program.
        Some(NodeError::Newer(cause)) => Err(MasterCliError::Newer(cause)),
        Some(NodeError::Disk(cause)) => {
            // The store's error is more exact, but the result of probing the disk is easier to act
            // on, so prefer it.
            require_writable(&config.data_dir)?;
            Err(MasterCliError::Write { dir: config.data_dir.display().to_string(), cause })
        }
        Some(NodeError::Removed(cause)) => Err(MasterCliError::Removed(cause)),
        Some(NodeError::Corrupt(cause)) => {
            Err(quarantine(&config, &credentials, &cause, remedy).await)
        }
    }
}

/// Stops the node, and suppresses the errors that the Raft library logs during a shutdown.
async fn stop(node: Node) {
    logging::silence_raft();
    node.stop().await;
}

/// Starts the tasks that publish files from the configured directories and git remotes.
fn follow_sources(config: &Config, node: &Node) -> Arc<Followers> {
    let sources = Sources::new(
        node.files.clone(),
        node.pillar.clone(),
        config.sources.clone(),
        &config.data_dir,
    );

    // These paths hold secrets and must never be published.
    let mut private =
        vec![config.data_dir.clone(), config.api_token_file.clone(), "/etc/saltern".into()];
    private.extend(config.api_tls.iter().map(|files| files.key.clone()));
    private.extend(config.salt_api.iter().filter_map(|options| options.ssl_key.clone()));
    private.push(config.pillar.gpg_keydir.clone());
    private.extend(config.backup.iter().map(|plan| plan.dir.clone()));
    private.extend(config.auth_ldap.iter().filter_map(|ldap| ldap.bind_password_file.clone()));
    private.extend(config.auth_oidc.iter().filter_map(|oidc| oidc.client_secret_file.clone()));
    private.extend(config.remote_write.iter().flat_map(|each| each.secret_files()).map(Into::into));
    Followers::start(sources, &node.credentials, &private, node.tasks(), node.stopping())
}

/// Loads the operator's certificate for the API, if there is one. Fails if its files are unusable.
pub(super) fn own_certificate(
    config: &Config,
) -> Result<Option<Arc<ReloadingCertificate>>, PkiError> {
    let Some(files) = &config.api_tls else { return Ok(None) };
    ReloadingCertificate::load(&SystemDisk, &files.certificate, &files.key).map(Some)
}

/// Returns the host names and addresses for the web UI's certificate, under which a local or remote
/// browser may reach this master.
fn web_ui_hosts(config: &Config) -> Vec<String> {
    let mut hosts = vec![
        config.advertise.clone(),
        config.interface.to_string(),
        "localhost".into(),
        "127.0.0.1".into(),
    ];

    hosts.dedup();
    hosts
}

/// Restarts the master in place with `exec`, which closes everything that is open. The program,
/// arguments, environment and process id stay the same, so systemd does not notice.
///
/// Returns only if the restart fails.
fn restart_in_place() -> MasterCliError {
    let error = outage::exec_again(None);
    MasterCliError::Core(format!(
        "this master stopped in order to restart, but the restart failed: {error}; start it again"
    ))
}

/// Takes this master out of service because its data is corrupt: writes a durable marker with the
/// reason `cause`, notifies the other masters, and returns the error to exit with. `remedy` is the
/// command that the error suggests. The node must already be stopped.
async fn quarantine(
    config: &Config,
    credentials: &Credentials,
    cause: &str,
    remedy: &str,
) -> MasterCliError {
    let quarantine = Quarantine {
        master: credentials.master,
        name: credentials.name.clone(),
        cause: sanitize_reason(cause),
        since: LogicalTime::from_unix_micros(SystemClock::new().wall_unix_micros()),
    };

    if let Err(error) = quarantine.write(&SystemDisk, &config.data_dir) {
        // The master exits anyway, and its next start will find the same corruption.
        tracing::error!(%error, "cannot write the quarantine marker to the data directory; check \
                                 the disk before you run `saltern-master rejoin`");
    }
    announce_quarantine(config, credentials, &quarantine.cause, remedy).await
}

/// Reports to the log, systemd and the other masters that this master is out of service because of
/// the data corruption `cause`. Returns the error to exit with, which suggests the command
/// `remedy`.
async fn announce_quarantine(
    config: &Config,
    credentials: &Credentials,
    cause: &str,
    remedy: &str,
) -> MasterCliError {
    tracing::error!(
        master = %credentials.master,
        cause,
        remedy,
        "this master is quarantined because its data cannot be trusted; run the command in \
         `remedy` to rejoin the cluster"
    );
    let status = format!("quarantined: {cause}; run `{remedy}`");

    // Outside systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Status(&status)]);

    // Notify the other masters. A failure is only logged.
    match (TlsMesh::from_credentials(credentials), credentials.master_list.verify(&credentials.ca))
    {
        (Ok(transport), Ok(master_list)) => {
            let mesh = Mesh::new(Arc::new(
                transport
                    .from_interface(config.interface)
                    .with_congestion(config.tcp_congestion.clone()),
            ));
            mesh.update_addresses(&master_list);
            let told = notify_peers(&mesh, &master_list, credentials.master, cause).await;
            tracing::info!(told, "notified the other masters that this master is quarantined");
        }
        (Err(error), _) => {
            tracing::warn!(%error, "cannot notify the other masters that this master is \
                                    quarantined; they will see it as unreachable, which needs no \
                                    extra action")
        }
        (_, Err(error)) => {
            tracing::warn!(%error, "cannot notify the other masters that this master is \
                                    quarantined; they will see it as unreachable, which needs no \
                                    extra action")
        }
    }

    MasterCliError::Quarantined { cause: cause.into(), remedy: remedy.into() }
}

/// Returns the limits for minion connections: those for `minions_max` if it is set, or else as many
/// as the system allows.
///
/// Fails if the system's limits are too low for `minions_max`.
fn connection_limits(config: &Config) -> Result<ConnectionLimits, MasterCliError> {
    let system_limits = AvailableResources::read();
    let has_gateway = config.salt_gateway.is_some();
    let mut limits =
        if has_gateway { ConnectionLimits::with_gateway() } else { ConnectionLimits::default() };
    if let Some(minions) = config.minions_max {
        RequiredResources::for_minions(minions).with_gateway(has_gateway).check(&system_limits)?;
        limits = ConnectionLimits::for_minions(minions);
    }
    if let Some(configured) = config.connections_per_address_max {
        limits.connections_per_address_max = cast::saturating::<usize>(configured);
    }

    limits.congestion = config.tcp_congestion.clone();
    let connections = limits.connections_max;
    let descriptors = system_limits.descriptors;
    tracing::info!(
        connections,
        descriptors,
        "set the limit on minion connections for each of publish_port and ret_port"
    );
    Ok(limits)
}

/// Builds the node's real dependencies: ZeroMQ, the TLS links to other masters, the clock, the disk
/// and the storage engine. Also returns the counters of the ZMTP proxy, which limits minion
/// connections, and the connections of new machines that download their minion.
///
/// `isolation` provides the Tokio runtimes, and `drill` injects the faults with which an operator
/// rehearses an outage.
fn build_dependencies(
    config: &Config,
    credentials: &Arc<Credentials>,
    limits: ConnectionLimits,
    isolation: &Isolation,
    drill: &Drill,
) -> Result<(Dependencies, ZmtpProxy, mpsc::Receiver<HttpConnection>), MasterCliError> {
    let mesh = TlsMesh::from_credentials(credentials)?
        .from_interface(config.interface)
        .with_congestion(config.tcp_congestion.clone());
    let connections_max = cast::saturating::<u64>(limits.connections_max);

    // The transport keeps files in the temporary directory, so an error names that directory.
    let mut transport = ZmqTransport::new(limits).map_err(|source| MasterCliError::File {
        path: std::env::temp_dir().display().to_string(),
        source,
    })?;
    if config.quic {
        transport.accept_quic().map_err(MasterCliError::Quic)?;
    }
    let downloads = transport.divert_http();
    let proxy = ZmtpProxy { counters: transport.counters(), violations: transport.violations() };
    let entropy = Arc::new(SystemEntropy);

    // Wrap the transports and the clock, so that a drill can inject faults into them.
    let gateway = config.salt_gateway.zip(isolation.gateway.clone()).map(|(ports, runtime)| {
        let SaltGateway { interface, ret_port, publish_port } = ports;
        let drill = drill.clone();
        GatewayConfig {
            transport: transport.stock().cut_while(move || drill.cuts_minions()),
            runtime,
            interface,
            has_own_address: interface != config.interface && !interface.is_unspecified(),
            ret_port,
            publish_port,
        }
    });
    let transport = Arc::new(DrillTransport::new(Arc::new(transport), drill.clone()));
    let clock = Arc::new(DrillClock::new(drill.clock(), drill.clone()));
    let io = Io { transport, clock, entropy, disk: Arc::new(SystemDisk) };
    let dependencies = Dependencies {
        repositories: saltern_fileserver::Repositories::on_disk(&config.data_dir),
        io,
        mesh: Arc::new(DrillMesh::new(Arc::new(mesh), drill.clone())),
        engine: Arc::new(RocksEngine),
        flush: FlushBy::Thread,
        disk_work: DiskWork::Threads { common: Handle::current(), apply: isolation.apply.clone() },
        raft_runtime: Some(isolation.group.clone()),
        sessions_runtime: Some(isolation.sessions.clone()),
        connections_max,
        gateway,
    };

    Ok((dependencies, proxy, downloads))
}

/// Converts the master's configuration into the settings of its node.
fn node_config(config: &Config, drill: &Drill) -> NodeConfig {
    let bind = |port| bind_address(config.interface, port);
    let mut pillar = config.pillar.clone();

    // Template workers run this same executable, even after an upgrade has replaced its file.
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
        // Use the cluster's timing profile (Raft's timeouts), unless the configuration sets its own
        // timeouts.
        follows_profile: !config.has_explicit_timing,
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
        statistics: Some(StoreConfig { bytes_max: config.statistics_bytes_max }),
        drill: Some(drill.clone()),
        level: saltern_wire::feature_level::supported(),
    }
}
