//! Master to master: links that are authenticated by the cluster CA, and calls over them.
//!
//! ```text
//!   Mesh::ask(to, channel, request)          one request, one reply, many at a time   (caller)
//!   Mesh::stream(to)                         append streams, pipelined in order       (raft::network)
//!   Mesh::serve(listener, service)           the other side                           (server)
//!
//!   channels per peer: Replicate · Control (heartbeats, votes) · Snapshot · Work (proposals, presence, probes)
//!                      · Bulk (proposals that carry what minions sent)
//! ```
//!
//! Each channel is a connection of its own, so that a snapshot or a burst of proposals never stands
//! before a heartbeat, nor returns before a revocation. Who is at the other end is what the
//! transport proved ([`MeshTransport`]); messages never name their sender.
//!
//! **It refuses** to retry: a call has one deadline and one outcome, and the caller knows whether
//! repeating is harmless.

pub mod caller;
pub mod files;
pub mod latency;
pub mod message;
pub mod presence;
pub mod server;
pub mod tls;

use crate::mesh::caller::Caller;
use crate::mesh::message::{Channel, Request, Response};
use parking_lot::Mutex;
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, TransportError};
use saltern_wire::master::MasterList;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// How long dialling may take at least. TCP's and TLS's handshakes are two round trips; the longest
/// that a profile bears are 250 ms each, and a processor's share comes on top. Longer would be felt
/// when a link that was cut comes back.
pub const DIAL_WITHIN: Duration = Duration::from_millis(700);

/// How masters reach each other: TLS over TCP in production, simulated TCP in the simulation.
#[async_trait::async_trait]
pub trait MeshTransport: Send + Sync + 'static {
    /// Opens a link to `master` at `address`. The link is refused if another master answers there.
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError>;
    /// Accepts links from other masters.
    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError>;
}

/// Accepts links from masters of the same cluster.
#[async_trait::async_trait]
pub trait MeshListener: Send + 'static {
    /// The next link and who is at its other end. Cancel safe. An error means that the listener is
    /// gone.
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError>;
}

/// Why a call brought no reply.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MeshError {
    /// The master is not in the master list.
    #[error("master {0} is neither in the master list nor in the group")]
    Stranger(MasterId),
    /// Nothing was sent.
    #[error("master {to} is unreachable: {cause}")]
    Unreachable {
        /// Whom.
        to: MasterId,
        /// What was noticed.
        cause: String,
    },
    /// It was sent, and the outcome is unknown.
    #[error("master {to} gave no answer: {cause}")]
    Unanswered {
        /// Whom.
        to: MasterId,
        /// What was noticed.
        cause: String,
    },
}

/// Where the tasks of connections run, if not on the runtime of their first caller.
#[derive(Debug, Clone)]
pub struct Places {
    /// Those of [`Channel::Control`].
    pub urgent: Handle,
    /// All others.
    pub others: Handle,
}

/// The other masters, by id.
pub struct Mesh {
    transport: Arc<dyn MeshTransport>,
    addresses: Mutex<BTreeMap<MasterId, Address>>,
    /// Addresses as the group's log holds them: what there is before the master list is applied.
    members: Mutex<BTreeMap<MasterId, Address>>,
    callers: Mutex<BTreeMap<(MasterId, Channel), Arc<Caller>>>,
    places: Option<Places>,
}

impl Mesh {
    /// A mesh that knows no peer yet.
    pub fn new(transport: Arc<dyn MeshTransport>) -> Arc<Self> {
        Self::at(transport, None)
    }

    /// The same, with the tasks of its connections at `places`.
    pub fn at(transport: Arc<dyn MeshTransport>, places: Option<Places>) -> Arc<Self> {
        let addresses = Mutex::default();
        let members = Mutex::default();
        let callers = Mutex::default();
        Arc::new(Self { transport, addresses, members, callers, places })
    }

    /// Where the tasks of a connection for `channel` run.
    fn place(&self, channel: Channel) -> Handle {
        match &self.places {
            Some(places) if channel == Channel::Control => places.urgent.clone(),
            Some(places) => places.others.clone(),
            None => Handle::current(),
        }
    }

    /// Takes the masters' addresses from a master list. Links to masters that moved or left are
    /// dropped, and opened anew if need be.
    pub fn learn(&self, master_list: &MasterList) {
        let fresh: BTreeMap<_, _> = master_list
            .masters
            .iter()
            .map(|master| (master.id, master.endpoints.mesh.clone()))
            .collect();
        let mut addresses = self.addresses.lock();
        let mut callers = self.callers.lock();
        callers.retain(|(id, _), _| fresh.get(id) == addresses.get(id));
        let before = std::mem::replace(&mut *addresses, fresh);

        // A master that left the master list may stay in the group for a moment, and its share of
        // the CA's key is needed.
        let gone = before.into_iter().filter(|(id, _)| !addresses.contains_key(id));
        self.members.lock().extend(gone);
    }

    /// Takes a member's address from the group's log. The master list's address, where there is
    /// one, goes first.
    pub fn learn_member(&self, master: MasterId, address: Address) {
        self.members.lock().insert(master, address);
    }

    /// The masters of the master list. A member of the group may be missing here, and is reached
    /// all the same.
    pub fn listed(&self) -> BTreeSet<MasterId> {
        self.addresses.lock().keys().copied().collect()
    }

    /// Opens a link of its own, for a stream.
    pub async fn open(
        &self,
        to: MasterId,
        channel: Channel,
        within: Duration,
    ) -> Result<Link, MeshError> {
        let address = self.address(to)?;
        let unreachable = |cause: String| MeshError::Unreachable { to, cause };
        let dial = async {
            let mut link = self.transport.dial(to, &address).await?;
            link.sender.send(channel.hello()).await?;
            Ok::<_, TransportError>(link)
        };

        match tokio::time::timeout(within, dial).await {
            Ok(Ok(link)) => Ok(link),
            Ok(Err(error)) => Err(unreachable(error.to_string())),
            Err(_) => {
                Err(unreachable(format!("{address} did not accept a connection within {within:?}")))
            }
        }
    }

    /// Asks `to` and waits for its reply, at most `within`.
    pub async fn ask(
        self: &Arc<Self>,
        to: MasterId,
        channel: Channel,
        request: &Request,
        within: Duration,
    ) -> Result<Response, MeshError> {
        let caller = {
            self.address(to)?;
            let mut callers = self.callers.lock();
            Arc::clone(
                callers.entry((to, channel)).or_insert_with(|| Arc::new(Caller::new(to, channel))),
            )
        };
        caller.ask(self, request, within).await
    }

    fn address(&self, to: MasterId) -> Result<Address, MeshError> {
        let addresses = self.addresses.lock();
        let members = self.members.lock();
        addresses.get(&to).or_else(|| members.get(&to)).cloned().ok_or(MeshError::Stranger(to))
    }
}
