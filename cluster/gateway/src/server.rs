//! Opens and closes the gateway's two ports, and starts a task for each connection.
//!
//! A stock minion cannot be told to use another master, and it waits forever at one that accepts
//! its connections. A master that cannot serve it therefore closes both ports and all connections.

use crate::context::Context;
use crate::keys::KeyError;
use crate::services::Services;
use crate::{requests, subscription};
use saltern_api_types::{GatewayPorts, GatewayState};
use saltern_consensus::period;
use saltern_model::stock::QueryAnswer;
use saltern_pubsub::zmq::stock::{StockConnection, StockListener, StockTransport};
use saltern_system::lock::Mutex;
use saltern_system::panic::{Scope, isolate};
use saltern_wire::io::Address;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The shortest time without a quorum after which open ports are closed. Every stock minion has to
/// run a job when it comes back, so a few failed elections are not worth that.
const QUORUM_GRACE_MIN: Duration = Duration::from_secs(4);

/// The ports on which one master serves stock minions.
#[derive(Clone)]
pub struct GatewayConfig {
    /// The transport that opens the ports.
    pub transport: StockTransport,
    /// The runtime for the sockets. It does nothing else, because all stock minions reconnect if a
    /// burst of requests delays their pings by two seconds.
    pub runtime: Handle,
    /// The IP address of both ports.
    pub interface: IpAddr,
    /// Whether `interface` is a single address that differs from that of the master's other ports.
    pub has_own_address: bool,
    /// The port for requests.
    pub ret_port: u16,
    /// The port for jobs.
    pub publish_port: u16,
}

/// A handle to the gateway of one master. It is cheap to clone.
#[derive(Clone)]
pub struct Gateway(Arc<Server>);

struct Server {
    config: GatewayConfig,
    services: Arc<Services>,
    status: Mutex<Status>,
    settings_applied: CancellationToken,
    shutting_down: CancellationToken,
}

/// The state of the ports, with the error that keeps them closed if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Status {
    state: GatewayState,
    error: Option<String>,
}

impl From<GatewayState> for Status {
    fn from(state: GatewayState) -> Self {
        Self { state, error: None }
    }
}

impl Gateway {
    /// Starts the gateway on the current runtime. Its tasks are tracked by `tasks`, and run until
    /// `stop` is cancelled.
    ///
    /// The ports stay closed until `settings_applied` is cancelled, so that no key is accepted
    /// under an outdated `auto_accept`. A port that cannot be bound is tried again and again.
    pub fn start(
        config: GatewayConfig,
        context: Context,
        settings_applied: CancellationToken,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let services = Services::new(context, config.publish_port);
        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&services).run()));

        let server = Arc::new(Server {
            config,
            services,
            status: Mutex::new(GatewayState::Starting.into()),
            settings_applied,
            shutting_down: stop.child_token(),
        });
        let ports = Arc::clone(&server).run(tasks.clone(), stop.clone());
        tasks.spawn(server.shutting_down.clone().run_until_cancelled_owned(ports));
        Self(server)
    }

    /// Returns the status of this master's ports.
    pub fn ports(&self) -> GatewayPorts {
        let Server { config, services, status, shutting_down, .. } = &*self.0;
        let Context { consensus, presence, .. } = &services.context;
        let Status { state, error } = if shutting_down.is_cancelled() {
            GatewayState::Draining.into()
        } else {
            status.lock().clone()
        };

        GatewayPorts {
            state,
            interface: config.has_own_address.then(|| config.interface.to_string()),
            ret_port: config.ret_port,
            publish_port: config.publish_port,
            minions: presence.count_stock_sessions(consensus.id(), |_| true),
            error,
        }
    }

    /// Takes a minion's answer to a query of this gateway, which another master has received.
    pub fn deliver_answer(&self, answer: QueryAnswer) {
        self.0.services.queries.deliver(answer);
    }

    /// Closes the ports for good, before a shutdown. Requests that have arrived are still handled.
    pub fn close(&self) {
        self.0.shutting_down.cancel();
    }
}

impl Server {
    /// Keeps the ports open whenever this master can serve stock minions.
    async fn run(self: Arc<Self>, tasks: TaskTracker, stop: CancellationToken) {
        loop {
            let closed = match self.open().await {
                Ok(listener) => {
                    self.set_status(GatewayState::Listening.into());
                    tokio::select! {
                        () = self.accept(listener, &tasks, &stop) => return,
                        closed = self.wait_for_reason_to_close() => closed,
                    }
                }
                Err(closed) => closed,
            };

            self.set_status(closed);
            self.services.context.consensus.next_period(period::IDLE).await;
        }
    }

    /// Opens the ports, or fails with the reason why they stay closed.
    async fn open(&self) -> Result<StockListener, Status> {
        self.check_ready(Duration::ZERO)?;

        let GatewayConfig { transport, runtime, interface, ret_port, publish_port, .. } =
            &self.config;
        let address = |port: &u16| Address::new(interface.to_string(), *port);
        let listen = async { transport.listen(&address(ret_port), &address(publish_port)).await };
        TokioContext::new(listen, runtime.clone()).await.map_err(|error| Status {
            state: GatewayState::CannotBind,
            error: Some(error.to_string()),
        })
    }

    /// Starts a task for each connection of `listener`. Returns only if the runtime shuts down.
    async fn accept(
        &self,
        mut listener: StockListener,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) {
        while let Some(connection) = listener.accept().await {
            let services = Arc::clone(&self.services);
            let stop = stop.clone();
            match connection {
                StockConnection::Request(connection) => {
                    let peer = connection.peer();
                    let serve =
                        isolate(Scope::Gateway, peer, requests::serve(services, connection));
                    tasks.spawn(stop.run_until_cancelled_owned(serve));
                }
                StockConnection::Publish(connection) => {
                    let peer = connection.peer();
                    let serve =
                        isolate(Scope::Gateway, peer, subscription::serve(services, connection));
                    tasks.spawn(stop.run_until_cancelled_owned(serve));
                }
            }
        }
    }

    async fn wait_for_reason_to_close(&self) -> Status {
        let consensus = &self.services.context.consensus;
        let quorum_grace = consensus.quorum_grace_period().max(QUORUM_GRACE_MIN);
        loop {
            consensus.next_period(period::IDLE).await;

            // A return may show the former value of a secret that another master has served.
            self.services.context.pillar.note_secrets();
            if let Err(closed) = self.check_ready(quorum_grace) {
                return closed;
            }
        }
    }

    /// Checks that this master can serve stock minions. It may have been without a quorum for less
    /// than `quorum_grace`.
    fn check_ready(&self, quorum_grace: Duration) -> Result<(), Status> {
        let consensus = &self.services.context.consensus;
        if consensus.is_draining() {
            return Err(GatewayState::Draining.into());
        }
        if consensus.quorum().stale_ms.is_some_and(|ms| Duration::from_millis(ms) >= quorum_grace) {
            return Err(GatewayState::NoQuorum.into());
        }
        if !self.settings_applied.is_cancelled() {
            return Err(GatewayState::Starting.into());
        }

        match self.services.keys() {
            Ok(_) => Ok(()),
            Err(KeyError::Missing) => Err(GatewayState::NoKey.into()),
            Err(error) => {
                Err(Status { state: GatewayState::NoKey, error: Some(error.to_string()) })
            }
        }
    }

    /// Records `status`, and logs it if it is new.
    fn set_status(&self, status: Status) {
        if std::mem::replace(&mut *self.status.lock(), status.clone()) == status {
            return;
        }

        let GatewayConfig { interface, ret_port, publish_port, .. } = self.config;
        match (status.state, status.error) {
            (GatewayState::Listening, _) => {
                tracing::info!(%interface, ret_port, publish_port, "listening for stock minions");
            }
            (GatewayState::CannotBind, Some(error)) => tracing::error!(
                error,
                "cannot open the ports for stock minions, and will keep trying; stop the program \
                 that uses them, or change the salt_gateway keys in master.yaml"
            ),
            (GatewayState::NoKey, None) => tracing::warn!(
                "the ports for stock minions are closed because the cluster has no gateway key; \
                 run `saltern cluster gateway init`, or take over Salt's key with `saltern migrate \
                 import --role keys`"
            ),
            (reason, error) => {
                tracing::info!(%reason, error, "the ports for stock minions are closed");
            }
        }
    }
}
