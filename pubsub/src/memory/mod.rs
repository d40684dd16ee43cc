//! An in-memory network that connects the hosts of a test or a simulation. Its links can be dropped
//! or blocked, and its hosts can be frozen.
//!
//! ```text
//!   MemoryNetwork ── host("m1") ──▶ MemoryTransport     dial, listen, subscribe, fanout
//!        └─ partition · heal · freeze · thaw · drop_links
//! ```
//!
//! A partition behaves as it does with TCP. Sent data waits, and is delivered when the route
//! reopens, unless either end has given up by then. Freezing a host blocks all of its routes.
//! Queues have the same limits as in the real transport, so a peer that does not read is
//! disconnected here too.
//!
//! This module starts no task, reads no clock and draws no random number. On a seeded
//! single-threaded runtime, the same calls therefore produce the same order of events.

mod pipe;
mod transport;

pub use transport::MemoryTransport;

use pipe::Pipe;
use saltern_system::lock::Mutex;
use saltern_wire::io::{Address, Capability, Link};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, mpsc};

/// The maximum number of links that wait for one listener to accept them, like the backlog of a TCP
/// socket.
const BACKLOG_MAX: usize = 4096;

/// The first port that is assigned to a caller that binds to port 0.
const EPHEMERAL_PORT_FIRST: u16 = 49_152;

/// A host name and a port.
type Endpoint = (String, u16);

/// The state of one fan-out (a master's broadcast socket) on the in-memory network.
#[derive(Default)]
struct FanoutState {
    /// The one-time tokens that may still be used to subscribe.
    admitted: BTreeSet<Capability>,
    /// Each subscriber's connection, with the one-time token that it subscribed with.
    subscribers: Vec<(Capability, Arc<Pipe>)>,
}

/// The endpoints, connections and injected faults of an in-memory network.
#[derive(Default)]
struct NetworkState {
    listeners: BTreeMap<Endpoint, mpsc::Sender<Link>>,
    fanouts: BTreeMap<Endpoint, FanoutState>,
    pipes: Vec<Weak<Pipe>>,
    /// The blocked routes, as (sending host, receiving host).
    blocked: BTreeSet<(String, String)>,
    frozen: BTreeSet<String>,
    /// The next ephemeral port to try, as an offset from `EPHEMERAL_PORT_FIRST`.
    next_port_offset: u16,
}

impl NetworkState {
    /// Returns whether data sent by host `from` currently reaches host `to`.
    fn is_route_open(&self, from: &str, to: &str) -> bool {
        let frozen = self.frozen.contains(from) || self.frozen.contains(to);
        !frozen && !self.blocked.contains(&(from.to_owned(), to.to_owned()))
    }

    /// Records a pipe (one direction of a connection) so that the network can later wake or reset
    /// it. Forgets dropped pipes whenever the list would have to grow.
    fn register(&mut self, pipe: &Arc<Pipe>) {
        if self.pipes.len() == self.pipes.capacity() {
            self.pipes.retain(|pipe| pipe.strong_count() > 0);
        }
        self.pipes.push(Arc::downgrade(pipe));
    }

    /// Returns an ephemeral port of `host` to which no listener or fan-out is bound.
    fn free_port(&mut self, host: &str) -> u16 {
        loop {
            let port = EPHEMERAL_PORT_FIRST + self.next_port_offset;
            self.next_port_offset = (self.next_port_offset + 1) % (u16::MAX - EPHEMERAL_PORT_FIRST);
            let endpoint = (host.to_owned(), port);
            if !self.listeners.contains_key(&endpoint) && !self.fanouts.contains_key(&endpoint) {
                return port;
            }
        }
    }
}

/// The state that all hosts of one in-memory network share.
struct SharedNetwork {
    state: Mutex<NetworkState>,
    /// Notified when a route or an endpoint opens or closes.
    changed: Notify,
}

impl SharedNetwork {
    fn is_route_open(&self, from: &str, to: &str) -> bool {
        self.state.lock().is_route_open(from, to)
    }

    /// Wakes every task that may be waiting for a blocked route between two hosts to reopen.
    fn wake_all(&self) {
        let pipes: Vec<_> = self.state.lock().pipes.iter().filter_map(Weak::upgrade).collect();
        for pipe in pipes {
            pipe.wake();
        }
        self.changed.notify_waiters();
    }
}

/// An in-memory network with fault injection. Clones refer to the same network.
#[derive(Clone)]
pub struct MemoryNetwork {
    shared: Arc<SharedNetwork>,
}

impl Default for MemoryNetwork {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryNetwork {
    /// Creates a network on which every host can reach every other host.
    pub fn new() -> Self {
        Self {
            shared: Arc::new(SharedNetwork {
                state: Mutex::new(NetworkState::default()),
                changed: Notify::new(),
            }),
        }
    }

    /// Returns the transport of the host that other hosts dial as `name`. The name is a host name
    /// or an IP address, without a port.
    pub fn host(&self, name: impl Into<String>) -> MemoryTransport {
        MemoryTransport::new(self.shared.clone(), name.into())
    }

    /// Blocks traffic between two hosts in both directions.
    pub fn partition(&self, a: &str, b: &str) {
        self.partition_one_way(a, b);
        self.partition_one_way(b, a);
    }

    /// Blocks traffic from host `from` to host `to`. The opposite direction stays open.
    pub fn partition_one_way(&self, from: &str, to: &str) {
        self.shared.state.lock().blocked.insert((from.to_owned(), to.to_owned()));
        self.shared.wake_all();
    }

    /// Unblocks traffic between two hosts in both directions.
    pub fn heal(&self, a: &str, b: &str) {
        {
            let mut state = self.shared.state.lock();
            state.blocked.remove(&(a.to_owned(), b.to_owned()));
            state.blocked.remove(&(b.to_owned(), a.to_owned()));
        }
        self.shared.wake_all();
    }

    /// Removes all partitions. Frozen hosts stay frozen.
    pub fn heal_all(&self) {
        self.shared.state.lock().blocked.clear();
        self.shared.wake_all();
    }

    /// Blocks all traffic from and to `host`, as if its machine were paused. Its connections stay
    /// open.
    pub fn freeze(&self, host: &str) {
        self.shared.state.lock().frozen.insert(host.to_owned());
        self.shared.wake_all();
    }

    /// Lets traffic from and to a frozen host flow again.
    pub fn thaw(&self, host: &str) {
        self.shared.state.lock().frozen.remove(host);
        self.shared.wake_all();
    }

    /// Resets every link and subscription between two hosts. New ones can be opened immediately.
    pub fn drop_links(&self, a: &str, b: &str) {
        let pipes: Vec<_> =
            self.shared.state.lock().pipes.iter().filter_map(Weak::upgrade).collect();
        for pipe in pipes.iter().filter(|pipe| pipe.connects(a, b)) {
            pipe.reset("the connection was reset");
        }
    }
}

/// Fails with a protocol error if a message of `len` bytes exceeds `max`, as the real transport
/// does.
fn check_message_size(
    peer: &str,
    len: usize,
    max: usize,
) -> Result<(), saltern_wire::io::TransportError> {
    if len <= max {
        return Ok(());
    }
    let cause =
        format!("a message of {len} bytes exceeds the limit of {max} bytes, so it was not sent");
    Err(saltern_wire::io::TransportError::Protocol { peer: peer.to_owned(), cause })
}

/// Formats an endpoint as `host:port`, for error messages.
fn format_endpoint(endpoint: &Endpoint) -> String {
    Address::new(endpoint.0.clone(), endpoint.1).to_string()
}
