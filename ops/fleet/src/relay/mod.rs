//! A TCP relay that adds the latency of distant regions between masters on one machine.
//!
//! ```text
//!   master eu ──dials──▶ relayed address of us ─▶ [ half a round trip ] ─▶ master us
//!             ◀───────────────────────────────── [ half a round trip ] ◀─
//!
//!   There is one listener per master. The source address identifies the connecting master,
//!   and `Distances` has the round trip between the two masters' regions.
//! ```
//!
//! Each master connects to the others from its own address, and advertises the relay's address as
//! its own (`mesh_advertise`). The relay therefore knows both ends of every connection. It needs
//! neither root nor kernel features, and works wherever TCP does.
//!
//! Every byte arrives in order, and at least half a round trip after it was sent. The machine's
//! timers and load add to that, about a millisecond each way on a quiet machine. Closing a
//! connection is delayed like its data. The data in flight is bounded, and beyond that bound the
//! sender waits, as with a full TCP window. The relay has its own thread, so that a busy caller
//! adds no latency.
//!
//! The relay closes connections from unknown addresses, because it has no distance for them. It
//! does not limit bandwidth or lose data. A connection to a master that is not listening is
//! accepted and then closed, because the kernel accepts it before the relay can find out.

mod delay_line;
mod distances;
mod link;

pub use delay_line::Jitter;
pub use distances::{Distances, DistancesError};

use delay_line::DelayLine;
use link::Link;
use saltern_system::clock::SystemClock;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The maximum number of bytes in flight in one direction of a relayed connection, like a TCP
/// window. With a delay of 50 ms it allows 320 MB/s, which is more than test machines write.
pub const IN_FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One master, or another endpoint, whose connections pass through the latency relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayEndpoint {
    /// The endpoint's region, as named in [`Distances`].
    pub region: String,
    /// The source address of the endpoint's outgoing connections.
    pub source: IpAddr,
    /// The address on which the endpoint itself listens.
    pub listen_address: SocketAddr,
    /// The address on which the relay accepts connections for this endpoint.
    pub relay_address: SocketAddr,
}

/// An error in starting the latency relay.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    /// The relay cannot listen on an address.
    #[error("the relay that simulates network latency cannot listen on {address}: {source}")]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The relay's thread or Tokio runtime could not be created.
    #[error("cannot start the relay that simulates network latency: {0}")]
    Thread(std::io::Error),
    /// Two endpoints have the same source address, so the relay could not tell them apart.
    #[error(
        "two simulated hosts connect from the same address {0}; assign a separate address to each"
    )]
    SameSource(IpAddr),
}

/// A running TCP relay that delays the traffic between masters. Dropping it stops the relay and
/// closes every connection through it.
#[derive(Debug)]
pub struct Relay {
    distances: watch::Sender<Distances>,
    counters: Arc<Counters>,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

/// The counts of connections and bytes that the relay has handled.
#[derive(Debug, Default)]
struct Counters {
    connections: AtomicU64,
    /// The number of connections that were closed because their source address was unknown.
    unknown_sources: AtomicU64,
    bytes: AtomicU64,
}

impl Relay {
    /// Listens on the relay address of each of the `endpoints`, and starts relaying on a new
    /// thread. Data is delayed by half the round-trip time in `distances`, plus a random `jitter`.
    ///
    /// Fails if two endpoints share a source address, an address cannot be bound, or the thread
    /// cannot be started.
    pub fn start(
        endpoints: Vec<RelayEndpoint>,
        distances: Distances,
        jitter: Jitter,
    ) -> Result<Self, RelayError> {
        // The source address of a connection must identify its region.
        let mut regions_by_source = BTreeMap::new();
        for endpoint in &endpoints {
            if regions_by_source.insert(endpoint.source, endpoint.region.clone()).is_some() {
                return Err(RelayError::SameSource(endpoint.source));
            }
        }

        // Bind here rather than on the relay's thread, so that the caller sees any error.
        let mut listeners = Vec::new();
        for endpoint in endpoints {
            let listen_error =
                |source| RelayError::Listen { address: endpoint.relay_address, source };
            let listener = TcpListener::bind(endpoint.relay_address).map_err(listen_error)?;
            listener.set_nonblocking(true).map_err(listen_error)?;
            listeners.push((endpoint, listener));
        }

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(RelayError::Thread)?;
        let (distances, distances_receiver) = watch::channel(distances);
        let counters = Arc::new(Counters::default());
        let stop = CancellationToken::new();
        let context = Arc::new(RelayContext {
            regions_by_source,
            distances: distances_receiver,
            jitter,
            counters: Arc::clone(&counters),
        });

        let thread_stop = stop.clone();
        let work = move || runtime.block_on(relay_all(listeners, context, thread_stop));
        let thread = std::thread::Builder::new()
            .name("saltern-relay".into())
            .spawn(work)
            .map_err(RelayError::Thread)?;
        Ok(Self { distances, counters, stop, thread: Some(thread) })
    }

    /// Lets `change` modify the round-trip times and cuts between regions. The change applies to
    /// data that is sent from now on.
    pub fn change(&self, change: impl FnOnce(&mut Distances)) {
        self.distances.send_modify(change);
    }

    /// Returns the number of connections that were relayed so far.
    pub fn connections(&self) -> u64 {
        self.counters.connections.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that were closed because their source address was unknown.
    pub fn unknown_source_connections(&self) -> u64 {
        self.counters.unknown_sources.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that were relayed so far, in both directions together.
    pub fn bytes(&self) -> u64 {
        self.counters.bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic of the relay's thread, which has already printed its message.
            let _ = thread.join();
        }
    }
}

/// The settings and counters that all of the relay's connections share.
#[derive(Debug)]
struct RelayContext {
    regions_by_source: BTreeMap<IpAddr, String>,
    distances: watch::Receiver<Distances>,
    jitter: Jitter,
    counters: Arc<Counters>,
}

/// Accepts and relays connections for every endpoint until `stop` is cancelled. The open
/// connections then end when the runtime is dropped.
async fn relay_all(
    listeners: Vec<(RelayEndpoint, TcpListener)>,
    context: Arc<RelayContext>,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let clock = SystemClock::new();
    for (endpoint, listener) in listeners {
        match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => {
                let accepting = accept_all(
                    endpoint,
                    listener,
                    Arc::clone(&context),
                    clock.clone(),
                    tasks.clone(),
                );
                tasks.spawn(run_until_cancelled(stop.clone(), accepting));
            }
            Err(error) => {
                eprintln!(
                    "the relay that simulates network latency cannot accept connections on {}: \
                     {error}",
                    endpoint.relay_address
                )
            }
        }
    }
    stop.cancelled().await;
}

/// Runs `work` until it finishes or `stop` is cancelled.
async fn run_until_cancelled(stop: CancellationToken, work: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

/// Accepts connections to `endpoint` forever, and spawns a relay task for each one that comes from
/// a known source address.
async fn accept_all(
    endpoint: RelayEndpoint,
    listener: tokio::net::TcpListener,
    context: Arc<RelayContext>,
    clock: SystemClock,
    tasks: TaskTracker,
) {
    let mut number: u64 = 0;
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            // Most likely the process is out of file descriptors. Wait for some to be released
            // instead of spinning.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            continue;
        };
        let Some(source_region) = context.regions_by_source.get(&from.ip()) else {
            context.counters.unknown_sources.fetch_add(1, Ordering::Relaxed);
            continue;
        };

        context.counters.connections.fetch_add(1, Ordering::Relaxed);
        number += 1;

        let link = Link {
            from_region: source_region.clone(),
            to_region: endpoint.region.clone(),
            distances: context.distances.clone(),
            clock: clock.clone(),
            counters: Arc::clone(&context.counters),
        };

        // Use a different seed for each direction, connection and endpoint, so that their jitter is
        // independent.
        let seed = |direction: u64| {
            context
                .jitter
                .seeded(u64::from(endpoint.relay_address.port()) ^ (number << 17) ^ direction)
        };
        tasks.spawn(link::relay(
            stream,
            endpoint.listen_address,
            link,
            DelayLine::new(seed(0)),
            DelayLine::new(seed(1)),
        ));
    }
}

#[cfg(test)]
mod tests;
