//! The mesh, which is the network between masters. It provides connections authenticated by the
//! cluster's CA, and requests over them.
//!
//! ```text
//!   Mesh::call(to, channel, request)   concurrent requests and responses  (caller)
//!   Mesh::open(to, channel)            pipelined, ordered append streams  (raft::network)
//!   server::serve(transport, …)        the receiving side                 (server)
//!
//!   channels to each peer:  Replicate
//!                           Control    heartbeats and votes
//!                           Snapshot
//!                           Work       proposals and presence
//!                           Bulk       proposals that carry data from minions
//!                           Output     live output of jobs
//!                           Statistics rows of the hosts' statistics
//! ```
//!
//! Each channel has its own connection. So a snapshot or a burst of proposals never delays a
//! heartbeat, and job returns never delay a key revocation. The transport ([`MeshTransport`])
//! authenticates the peer, and messages never name their sender.
//!
//! The mesh does not retry. Each request has one deadline and one outcome, because only the caller
//! knows whether repeating it is safe.

pub mod caller;
pub mod files;
pub mod latency;
pub mod message;
pub mod presence;
pub mod server;
pub mod statistics;
pub mod tls;

use crate::mesh::caller::Caller;
use crate::mesh::message::{Channel, Request, Response};
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, TransportError};
use saltern_wire::master::MasterList;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The timeout for connecting to another master, unless the request that needs the connection has a
/// longer timeout of its own.
///
/// The TCP and TLS handshakes take two round trips of at most 250 ms each (the highest supported
/// latency), plus CPU time. A larger value would noticeably delay reconnecting after a link is
/// restored.
pub const DIAL_TIMEOUT: Duration = Duration::from_millis(700);

/// The transport between masters. Production uses TLS over TCP, and the simulation uses simulated
/// TCP.
#[async_trait::async_trait]
pub trait MeshTransport: Send + Sync + 'static {
    /// Opens a connection to `master` at `address`.
    ///
    /// Fails if connecting fails, or if a different master responds at that address.
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError>;
    /// Starts listening on `bind` for connections from other masters.
    ///
    /// Fails if the address cannot be bound.
    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError>;
}

/// A listener for connections from masters of the same cluster.
#[async_trait::async_trait]
pub trait MeshListener: Send + 'static {
    /// Waits for the next connection and returns it with the id of the authenticated peer. Cancel
    /// safe.
    ///
    /// Fails only if the listener has shut down.
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError>;
}

/// The reason why a request to another master got no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MeshError {
    /// The master's address is unknown, because it is neither in the master list nor in the Raft
    /// group.
    #[error(
        "master {0} is not a member of the cluster, so its address is unknown; see `saltern \
         cluster status`"
    )]
    UnknownMaster(MasterId),
    /// The master could not be reached, so the request was not sent.
    #[error("master {to} is unreachable: {cause}")]
    Unreachable {
        /// The master that the request was for.
        to: MasterId,
        /// A description of the failure.
        cause: String,
    },
    /// The request was sent but no response arrived, so its outcome is unknown.
    #[error("master {to} did not respond: {cause}")]
    Unanswered {
        /// The master that the request was sent to.
        to: MasterId,
        /// A description of the failure.
        cause: String,
    },
}

/// The Tokio runtimes on which the connections between masters run. Without these, a connection
/// runs on the runtime of its first caller.
#[derive(Debug, Clone)]
pub struct MeshRuntimes {
    /// The runtime for [`Channel::Control`] connections, which carry heartbeats and votes.
    pub urgent: Handle,
    /// The runtime for all other connections.
    pub others: Handle,
}

/// The client side of the network between masters. It holds the peers' addresses and the
/// connections to them.
pub struct Mesh {
    transport: Arc<dyn MeshTransport>,
    /// The addresses from the master list.
    addresses: Mutex<BTreeMap<MasterId, Address>>,
    /// The addresses from Raft's membership entries. These are the fallback for masters that are
    /// not in the master list, for example before the list has been applied.
    members: Mutex<BTreeMap<MasterId, Address>>,
    callers: Mutex<BTreeMap<(MasterId, Channel), Arc<Caller>>>,
    runtimes: Option<MeshRuntimes>,
}

impl Mesh {
    /// Creates a mesh with no known peers.
    pub fn new(transport: Arc<dyn MeshTransport>) -> Arc<Self> {
        Self::with_runtimes(transport, None)
    }

    /// Creates a mesh with no known peers, whose connection tasks run on `runtimes` if given.
    pub fn with_runtimes(
        transport: Arc<dyn MeshTransport>,
        runtimes: Option<MeshRuntimes>,
    ) -> Arc<Self> {
        let addresses = Mutex::default();
        let members = Mutex::default();
        let callers = Mutex::default();
        Arc::new(Self { transport, addresses, members, callers, runtimes })
    }

    /// Returns the runtime on which the tasks of a connection for `channel` run.
    fn runtime_for(&self, channel: Channel) -> Handle {
        match &self.runtimes {
            Some(runtimes) if channel == Channel::Control => runtimes.urgent.clone(),
            Some(runtimes) => runtimes.others.clone(),
            None => Handle::current(),
        }
    }

    /// Updates the peers' addresses from `master_list`. Connections to masters that moved or left
    /// are dropped, and are reopened on demand.
    pub fn update_addresses(&self, master_list: &MasterList) {
        let new_addresses: BTreeMap<_, _> = master_list
            .masters
            .iter()
            .map(|master| (master.id, master.endpoints.mesh.clone()))
            .collect();
        let mut addresses = self.addresses.lock();
        let mut callers = self.callers.lock();
        callers.retain(|(id, _), _| new_addresses.get(id) == addresses.get(id));
        let old_addresses = std::mem::replace(&mut *addresses, new_addresses);

        // Keep the addresses of removed masters as a fallback. Such a master may stay in the Raft
        // group for a moment, and its share of the CA's key is still needed.
        let removed = old_addresses.into_iter().filter(|(id, _)| !addresses.contains_key(id));
        self.members.lock().extend(removed);
    }

    /// Records the address of `master` from a Raft membership entry. An address in the master list
    /// takes precedence.
    pub fn add_member_address(&self, master: MasterId, address: Address) {
        self.members.lock().insert(master, address);
    }

    /// Returns the ids of the masters in the master list. A member of the Raft group may be missing
    /// from the result and still be reachable.
    pub fn listed(&self) -> BTreeSet<MasterId> {
        self.addresses.lock().keys().copied().collect()
    }

    /// Opens a dedicated connection to master `to` for `channel`, such as for a replication stream.
    ///
    /// Fails with `UnknownMaster` if the master has no known address, and with `Unreachable` if
    /// connecting fails or exceeds `timeout`.
    pub async fn open(
        &self,
        to: MasterId,
        channel: Channel,
        timeout: Duration,
    ) -> Result<Link, MeshError> {
        let address = self.address(to)?;
        let unreachable = |cause: String| MeshError::Unreachable { to, cause };
        let dial = async {
            let mut link = self.transport.dial(to, &address).await?;
            link.sender.send(channel.hello()).await?;
            Ok::<_, TransportError>(link)
        };

        match tokio::time::timeout(timeout, dial).await {
            Ok(Ok(link)) => Ok(link),
            Ok(Err(error)) => Err(unreachable(error.to_string())),
            Err(_) => Err(unreachable(format!(
                "timed out after {} while connecting to {address}",
                saltern_wire::time::human(timeout)
            ))),
        }
    }

    /// Sends `request` to master `to` and waits at most `timeout` for the response. Does not retry.
    ///
    /// Fails with `UnknownMaster` or `Unreachable` if the request was not sent, and with
    /// `Unanswered` if it was sent but its outcome is unknown.
    pub async fn call(
        self: &Arc<Self>,
        to: MasterId,
        channel: Channel,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, MeshError> {
        let caller = {
            self.address(to)?;
            let mut callers = self.callers.lock();
            Arc::clone(
                callers.entry((to, channel)).or_insert_with(|| Arc::new(Caller::new(to, channel))),
            )
        };
        caller.call(self, request, timeout).await
    }

    /// Returns the address of master `to`, preferring the master list to Raft's membership.
    fn address(&self, to: MasterId) -> Result<Address, MeshError> {
        let addresses = self.addresses.lock();
        let members = self.members.lock();
        addresses.get(&to).or_else(|| members.get(&to)).cloned().ok_or(MeshError::UnknownMaster(to))
    }
}
