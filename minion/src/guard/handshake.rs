//! The part of a probe that asks the masters: would an agent that started now get a session?
//!
//! Every probe reads the key and the master list from disk, resolves names and opens a new
//! connection. It writes nothing. [`saltern_wire::probe`] describes the messages.
//!
//! The addresses are tried in random order. The next attempt starts when one has failed or is slow,
//! and the earlier ones continue. A probe thus usually costs one handshake, and silent masters do
//! not use up its time.

use super::{caches, process};
use crate::config::Config;
use crate::dir::MinionDataDir;
use crate::trust::{MasterListing, Trust};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use saltern_pubsub::call::{MinionCredentials, Session};
use saltern_pubsub::channel::SessionError;
use saltern_states::undo::{PROBE_TIMEOUT, ProbeFailure};
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::io::{Address, Io, draw};
use saltern_wire::master::{MasterRecord, MasterState};
use saltern_wire::probe::{ProbeRequest, ProbeVerdict};
use saltern_wire::session::{ToMaster, ToMinion};
use saltern_wire::{MasterId, cast};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time for all attempts. The remainder is for reading the files and reporting the result.
const ATTEMPTS_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_sub(Duration::from_millis(250));

/// The longest time for which an attempt runs before the next one starts. It covers a whole probe
/// within a continent.
const HEAD_START_MAX: Duration = Duration::from_millis(750);

/// The time that the head starts of all addresses share. It leaves the last address more than half
/// of the time.
const HEAD_STARTS_TOTAL: Duration = Duration::from_secs(2);

/// The timeout for resolving the masters' names outside of a handshake.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The name of a master's process.
const MASTER_PROGRAM: &str = "saltern-master";

/// The master on this host, in a cluster that has masters on other hosts too. Such a host can be
/// cut off from the cluster and still reach a master.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OwnMaster {
    id: MasterId,
    /// Whether another master must be able to connect to this one. That is not required if it was
    /// impossible before the run.
    must_be_reachable: bool,
}

impl OwnMaster {
    /// Returns the master whose mesh address belongs to this host, or else the one that answers at
    /// a local address of the configuration. Call this before the first change.
    ///
    /// Returns `None` if this host has no such master or several, if no other master is active, or
    /// if the master list cannot be read.
    pub async fn detect(config: &Config, io: &Io) -> Option<OwnMaster> {
        let probe = Probe::load(config, io, None).ok()?;
        let masters: Vec<&MasterRecord> = probe.trust.masters().collect();
        let lookups = masters.iter().map(|master| is_on_this_host(&master.endpoints.mesh));
        let mut is_local = join_all(lookups).await;

        // Behind NAT, no advertised address is local. Without a master's process, a local address
        // belongs to a proxy.
        if !is_local.contains(&true) && process::is_running(MASTER_PROGRAM) {
            let answering = timeout(PROBE_TIMEOUT, probe.find_local_master()).await.ok().flatten();
            is_local = masters.iter().map(|master| Some(master.id) == answering).collect();
        }

        let id = sole_local_master(&masters, &is_local)?;
        Some(Self::examine(id, probe).await)
    }

    /// Asks the other masters whether they can connect to the master `id` now. Without any answer,
    /// assumes that they can.
    async fn examine(id: MasterId, mut probe: Probe<'_>) -> Self {
        probe.own_master = Some(Self { id, must_be_reachable: true });
        let failures = probe.run().await.err().unwrap_or_default();
        let is_down =
            failures.values().any(|error| matches!(error, AttemptError::OwnMasterUnreachable(_)));
        Self { id, must_be_reachable: !is_down }
    }
}

/// Checks that a master accepts a new connection with the key in `config.data_dir` and the resolved
/// id `config.id`. That master must not be `own_master`, and must be able to connect to it.
///
/// Returns within [`PROBE_TIMEOUT`]. A resolver that hangs keeps a blocking thread, so the caller
/// should not wait for the runtime to shut down.
///
/// Fails with `Busy` if no master has passed the probe, and one had no time for it.
pub async fn handshake(
    config: &Config,
    io: &Io,
    own_master: Option<&OwnMaster>,
) -> Result<(), ProbeFailure> {
    let probe = Probe::load(config, io, own_master.cloned()).map_err(ProbeFailure::Failed)?;
    let Err(failures) = probe.run().await else { return Ok(()) };

    match failures.into_values().max() {
        Some(AttemptError::Busy) => Err(ProbeFailure::Busy),
        Some(error) => Err(ProbeFailure::Failed(error.to_string())),
        None => Err(ProbeFailure::Failed("no master's address is known".into())),
    }
}

/// Makes the host forget what it has cached about the masters that [`handshake`] would try.
pub(super) async fn clear_caches(config: &Config, io: &Io) {
    let Ok(probe) = Probe::load(config, io, None) else { return };
    let addresses = probe.shuffled_addresses();

    let resolved = join_all(addresses.iter().map(resolve)).await;
    caches::forget_neighbours(&resolved.iter().flatten().map(SocketAddr::ip).collect()).await;
    if addresses.iter().any(|address| address.host().parse::<IpAddr>().is_err()) {
        caches::forget_names().await;
    }
}

/// The reason why one address has not passed a probe. A probe reports only the greatest, so the
/// variants that say more come later.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum AttemptError {
    #[error("only the master on this host answers")]
    OwnMasterAnswered,
    #[error("{0} does not answer")]
    Silent(Address),
    #[error("{0}")]
    Failed(String),
    #[error("a master refuses this minion: {0}")]
    Refused(String),
    #[error("another master cannot connect to the master on this host: {0}")]
    OwnMasterUnreachable(String),
    #[error("the master is busy")]
    Busy,
}

impl AttemptError {
    fn failed(cause: impl Display) -> Self {
        Self::Failed(cause.to_string())
    }
}

/// The answer to an attempt that has not failed.
enum Answer {
    Passed,
    /// The master has no time for a handshake now.
    Deferred(Slot),
}

/// One probe, with everything that a starting agent would read from disk.
struct Probe<'a> {
    config: &'a Config,
    io: &'a Io,
    credentials: MinionCredentials,
    trust: Trust,
    own_master: Option<OwnMaster>,
}

impl<'a> Probe<'a> {
    /// Reads the key and the master list. Fails if an agent would not start with them, or would not
    /// dial any master.
    fn load(config: &'a Config, io: &'a Io, own_master: Option<OwnMaster>) -> Result<Self, String> {
        if config.states.is_masterless || config.masters.is_empty() {
            return Err("the minion is not configured to use a master".into());
        }
        let pinned = config.ca_fingerprint.ok_or("ca_fingerprint is not set")?;

        let dir = MinionDataDir::at(io.disk.clone(), &config.data_dir);
        let identity = dir.stored_identity().map_err(|error| error.to_string())?;
        let identity = identity.ok_or("the minion's key is missing from its data directory")?;

        // Operators may edit this file, and an agent does not start if it is invalid.
        dir.grains().map_err(|error| error.to_string())?;

        let mut trust = Trust::new(pinned);
        if let Some(stored) = dir.master_list().map_err(|error| error.to_string())? {
            // The agent also ignores a list that it has stored under another `ca_fingerprint`.
            let _ = trust.handle_master_list(stored.ca, &stored.master_list);
        }

        let expectation = trust.expectation();
        let credentials = MinionCredentials { identity, minion: config.id.clone(), expectation };
        Ok(Self { config, io, credentials, trust, own_master })
    }

    /// Tries the addresses until one passes. Fails with the error of each address that was tried.
    async fn run(&self) -> Result<(), BTreeMap<Address, AttemptError>> {
        let clock = &self.io.clock;
        let mut untried = self.shuffled_addresses();
        let count = cast::saturating::<u32>(untried.len()).max(1);
        let head_start = HEAD_START_MAX.min(HEAD_STARTS_TOTAL / count);

        let mut next_start = clock.monotonic();
        let deadline = next_start + ATTEMPTS_TIMEOUT;
        let mut attempts = FuturesUnordered::new();
        let mut failures = BTreeMap::new();

        while !(untried.is_empty() && attempts.is_empty()) {
            let now = clock.monotonic();
            let (address, result) = tokio::select! {
                biased;
                Some(ended) = attempts.next() => ended,
                () = sleep(deadline.saturating_sub(now)) => break,
                () = sleep(next_start.saturating_sub(now)), if !untried.is_empty() => {
                    let Some(address) = untried.pop() else { continue };
                    failures.insert(address.clone(), AttemptError::Silent(address.clone()));
                    attempts.push(self.attempt_after(Duration::ZERO, address, Ticket::PROBE));
                    next_start = clock.monotonic() + head_start;
                    continue;
                }
            };

            let now = clock.monotonic();
            next_start = now;
            let error = match result {
                Ok(Answer::Passed) => return Ok(()),
                Ok(Answer::Deferred(slot)) => {
                    let wait = Duration::from_millis(slot.wait_ms.into());
                    if let Some(ticket) = slot.ticket.filter(|_| now + wait < deadline) {
                        attempts.push(self.attempt_after(wait, address.clone(), ticket));
                        // A success at another master would waste the reservation.
                        next_start = now + wait + head_start;
                    }
                    AttemptError::Busy
                }
                Err(error) => error,
            };
            failures.insert(address, error);
        }

        Err(failures)
    }

    /// Returns the configured addresses and those of the active masters on other hosts.
    fn shuffled_addresses(&self) -> Vec<Address> {
        let listed = self
            .trust
            .masters()
            .filter(|master| master.state == MasterState::Active && !self.is_own(master.id))
            .map(|master| &master.endpoints.session);
        let distinct: BTreeSet<&Address> = self.config.masters.iter().chain(listed).collect();

        let mut addresses: Vec<Address> = distinct.into_iter().cloned().collect();
        addresses.sort_by_cached_key(|_| draw::<8>(self.io.entropy.as_ref()));
        addresses
    }

    fn is_own(&self, master: MasterId) -> bool {
        self.own_master.as_ref().is_some_and(|own| own.id == master)
    }

    /// Makes an attempt after `wait`, and returns its address with its result.
    async fn attempt_after(
        &self,
        wait: Duration,
        address: Address,
        ticket: Ticket,
    ) -> (Address, Result<Answer, AttemptError>) {
        sleep(wait).await;
        let result = self.attempt(&address, ticket).await;
        (address, result)
    }

    /// Returns the master that answers at a configured address of this host, if one does.
    async fn find_local_master(&self) -> Option<MasterId> {
        for address in &self.config.masters {
            if is_on_this_host(address).await
                && let Ok(Ok(session)) = self.connect(address, Ticket::PROBE).await
            {
                return Some(session.certificate.master);
            }
        }
        None
    }

    /// Probes the master at `address`.
    async fn attempt(&self, address: &Address, ticket: Ticket) -> Result<Answer, AttemptError> {
        match self.connect(address, ticket).await? {
            Ok(session) => self.ask(session, address).await.map(|()| Answer::Passed),
            Err(slot) => Ok(Answer::Deferred(slot)),
        }
    }

    /// Makes a handshake at `address` with the agent's timeouts. A busy master answers with a slot.
    async fn connect(
        &self,
        address: &Address,
        ticket: Ticket,
    ) -> Result<Result<Session, Slot>, AttemptError> {
        let within = self.config.dial_timeout;
        let link = timeout(within, self.io.transport.dial(address))
            .await
            .map_err(|_| AttemptError::Silent(address.clone()))?
            .map_err(AttemptError::failed)?;

        let entropy = self.io.entropy.as_ref();
        let opening =
            Session::open_at_slot(link, &self.credentials, Some(ticket), entropy, within * 2);
        match opening.await {
            Ok(session) => Ok(Ok(session)),
            Err(SessionError::Slot { slot, .. }) => Ok(Err(slot)),
            Err(error) => Err(AttemptError::failed(error)),
        }
    }

    /// Sends the request to an authenticated master, and judges its response.
    async fn ask(&self, mut session: Session, address: &Address) -> Result<(), AttemptError> {
        if self.is_own(session.certificate.master) {
            return Err(AttemptError::OwnMasterAnswered);
        }

        let own_master = self.own_master.as_ref().filter(|own| own.must_be_reachable);
        let request = ToMaster::Probe(ProbeRequest::new(own_master.map(|own| own.id)));
        session.sender.send(&request).await.map_err(AttemptError::failed)?;
        let response = match session.receiver.recv().await {
            Ok(ToMinion::Probed(response)) => response,
            Ok(ToMinion::Bye { reason, .. }) => return Err(AttemptError::Refused(reason)),
            Ok(_) => return Err(AttemptError::Failed(format!("{address} violates the protocol"))),
            Err(error) => return Err(AttemptError::failed(error)),
        };

        // A removed master still has its certificate, but an agent would not obey it.
        let mut trust = self.trust.clone();
        if let Some(list) = &response.master_list {
            trust.handle_master_list(session.ca, list).map_err(AttemptError::failed)?;
        }
        if trust.listing_of(&session.certificate) != MasterListing::Listed {
            return Err(AttemptError::Failed(format!("{address} is not in the master list")));
        }

        match response.verdict {
            ProbeVerdict::Passed => Ok(()),
            ProbeVerdict::OwnMasterUnreachable(cause) => {
                Err(AttemptError::OwnMasterUnreachable(cause))
            }
        }
    }
}

/// Returns the only one of `masters` that `is_local` marks, provided that another one is active.
fn sole_local_master(masters: &[&MasterRecord], is_local: &[bool]) -> Option<MasterId> {
    let mut local = masters.iter().zip(is_local).filter(|(_, is_local)| **is_local);
    let (own, _) = local.next()?;
    let has_peer =
        masters.iter().any(|other| other.id != own.id && other.state == MasterState::Active);
    (has_peer && local.next().is_none()).then_some(own.id)
}

/// Returns whether `address` resolves in time to an address of this host.
async fn is_on_this_host(address: &Address) -> bool {
    let mut resolved = resolve(address).await.into_iter();
    resolved.any(|address| source_for(address).is_ok_and(|source| source == address.ip()))
}

/// Resolves `address`. Returns nothing if that fails or takes longer than [`RESOLVE_TIMEOUT`].
async fn resolve(address: &Address) -> Vec<SocketAddr> {
    let lookup = tokio::net::lookup_host((address.host(), address.port()));
    let Ok(Ok(resolved)) = timeout(RESOLVE_TIMEOUT, lookup).await else { return Vec::new() };
    resolved.collect()
}

/// Returns the source address of a socket that is connected to `address`, without sending a packet.
/// The two addresses are equal only if `address` belongs to this host.
fn source_for(address: SocketAddr) -> std::io::Result<IpAddr> {
    // Binding alone proves nothing with `ip_nonlocal_bind`. IPv4 needs it nonetheless, because the
    // kernel does not choose a secondary address by itself.
    let source = if address.is_ipv4() { address.ip() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((source, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::StoredMasterList;
    use crate::testing::{self, MemoryDisk, ca};
    use saltern_pubsub::memory::MemoryNetwork;
    use saltern_pubsub::serve::{MasterCredentials, UnauthenticatedPeer};
    use saltern_system::clock::{SystemClock, SystemEntropy};
    use saltern_wire::crypto::Signed;
    use saltern_wire::io::Transport;
    use saltern_wire::master::MasterList;
    use saltern_wire::probe::ProbeResponse;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A minion that is configured with master 1, and scripted masters that cannot reach each
    /// other.
    struct Lab {
        network: MemoryNetwork,
        config: Config,
        io: Io,
        connections: Arc<AtomicUsize>,
    }

    fn master_list(version: u64, masters: &[u64]) -> MasterList {
        let signed = testing::master_list(1, version, masters);
        let mut list = signed.verify(&ca().public_key()).unwrap().into_inner();
        for master in &mut list.masters {
            master.endpoints.session = Address::new(master.name.clone(), 4506);
            master.endpoints.mesh = Address::new(format!("127.0.0.{}", master.id.0), 4510);
        }
        list
    }

    impl Lab {
        /// Starts `masters`. With `wait_ms`, they defer each new probe by that long.
        async fn start(masters: &[u64], wait_ms: Option<u32>) -> Self {
            let network = MemoryNetwork::new();
            let io = Io {
                transport: Arc::new(network.host("web")),
                clock: Arc::new(SystemClock::new()),
                entropy: Arc::new(SystemEntropy),
                disk: Arc::new(MemoryDisk::default()),
            };
            let mut config = Config::new("web".parse().unwrap());
            config.masters = vec![Address::new("m1", 4506)];
            config.ca_fingerprint = Some(ca().public_key().fingerprint());

            let lab = Self { network, config, io, connections: Arc::default() };
            let list = master_list(2, masters);
            lab.dir().identity(&SystemEntropy).unwrap();
            lab.store(&list);
            for master in &list.masters {
                lab.serve(master, Signed::new(&list, &ca()), wait_ms).await;
            }
            lab
        }

        async fn serve(
            &self,
            master: &MasterRecord,
            list: Signed<MasterList>,
            wait_ms: Option<u32>,
        ) {
            let host = self.network.host(master.name.clone());
            let mut listener = host.listen(&master.endpoints.session).await.unwrap();
            let credentials = MasterCredentials {
                identity: testing::master(master.id.0),
                certificate: master.certificate.clone(),
                ca: ca().public_key(),
            };
            let connections = self.connections.clone();
            let clock = SystemClock::new();
            let ticket = Some(Ticket { number: 1, secret: [1; 16] });

            tokio::spawn(async move {
                while let Ok(link) = listener.accept().await {
                    connections.fetch_add(1, Ordering::Relaxed);
                    let Ok(peer) = UnauthenticatedPeer::listen(link, PROBE_TIMEOUT).await else {
                        continue;
                    };
                    if let Some(wait_ms) = wait_ms.filter(|_| peer.ticket() != ticket) {
                        peer.turn_away(Slot { wait_ms, ticket }, PROBE_TIMEOUT).await.unwrap();
                        continue;
                    }

                    let serving = peer.serve(&credentials, &SystemEntropy, &clock, PROBE_TIMEOUT);
                    let Ok(mut served) = serving.await else { continue };
                    let Ok(ToMaster::Probe(request)) = served.receiver.recv().await else {
                        continue;
                    };
                    let verdict = match request.own_master {
                        Some(_) => ProbeVerdict::OwnMasterUnreachable("no route".into()),
                        None => ProbeVerdict::Passed,
                    };
                    let response = ProbeResponse::new(verdict, Some(list.clone()));
                    served.sender.send(&ToMinion::Probed(response)).await.unwrap();
                }
            });
        }

        fn dir(&self) -> MinionDataDir {
            MinionDataDir::at(self.io.disk.clone(), &self.config.data_dir)
        }

        fn store(&self, list: &MasterList) {
            let stored =
                StoredMasterList { ca: ca().public_key(), master_list: Signed::new(list, &ca()) };
            self.dir().store_master_list(&stored).unwrap();
        }

        async fn probe(&self, own_master: Option<&OwnMaster>) -> Result<(), ProbeFailure> {
            timeout(PROBE_TIMEOUT, handshake(&self.config, &self.io, own_master)).await.unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_uses_one_master_and_a_slot_that_is_due_in_time() {
        for (wait_ms, result, connections) in
            [(None, Ok(()), 1), (Some(2000), Ok(()), 2), (Some(9000), Err(ProbeFailure::Busy), 3)]
        {
            let lab = Lab::start(&[1, 2, 3], wait_ms).await;
            assert_eq!(lab.probe(None).await, result);
            assert_eq!(lab.connections.load(Ordering::Relaxed), connections);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_passes_until_the_last_master_is_silent() {
        let lab = Lab::start(&[1, 2, 3, 4, 5], None).await;
        for name in ["m1", "m2", "m3", "m4"] {
            lab.network.freeze(name);
        }
        for _ in 0..30 {
            assert_eq!(lab.probe(None).await, Ok(()));
        }

        lab.network.freeze("m5");
        assert!(matches!(lab.probe(None).await, Err(ProbeFailure::Failed(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_fails_if_an_agent_would_get_no_session() {
        let mistakes: [fn(&mut Config); 5] = [
            |config| config.masters.clear(),
            |config| config.states.is_masterless = true,
            |config| config.ca_fingerprint = None,
            |config| config.ca_fingerprint = Some(testing::master(1).public_key().fingerprint()),
            |config| config.data_dir = "/without/a/key".into(),
        ];
        for (number, mistake) in mistakes.into_iter().enumerate() {
            let mut lab = Lab::start(&[1], None).await;
            mistake(&mut lab.config);
            assert!(lab.probe(None).await.is_err(), "mistake {number}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_master_passes_a_probe_and_a_removed_one_does_not() {
        let lab = Lab::start(&[1], None).await;
        lab.store(&master_list(1, &[2]));
        assert_eq!(lab.probe(None).await, Ok(()));
        lab.store(&master_list(3, &[2]));
        assert!(lab.probe(None).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_own_master_never_passes_a_probe_and_may_be_down_only_if_it_was_before() {
        let lab = Lab::start(&[1, 2], None).await;
        let was_up = OwnMaster { id: MasterId(1), must_be_reachable: true };
        assert!(lab.probe(Some(&was_up)).await.unwrap_err().to_string().contains("no route"));

        let probe = Probe::load(&lab.config, &lab.io, None).unwrap();
        let was_down = OwnMaster::examine(MasterId(1), probe).await;
        assert_eq!(lab.probe(Some(&was_down)).await, Ok(()));

        lab.network.freeze("m2");
        assert!(lab.probe(Some(&was_down)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_behind_nat_is_found_at_its_configured_local_address() {
        let mut lab = Lab::start(&[1], None).await;
        let mut list = master_list(2, &[1, 2]);
        let local = Address::new("127.0.0.1", 4506);
        list.masters[1].name = "web".into();
        list.masters[1].endpoints.session = local.clone();
        lab.serve(&list.masters[1], Signed::new(&list, &ca()), None).await;
        lab.config.masters = vec![Address::new("203.0.113.77", 4506), local];

        let probe = Probe::load(&lab.config, &lab.io, None).unwrap();

        assert_eq!(probe.find_local_master().await, Some(MasterId(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_has_an_own_master_only_if_the_others_are_elsewhere() {
        let lab = Lab::start(&[1, 2], None).await;
        assert!(OwnMaster::detect(&lab.config, &lab.io).await.is_none());
        lab.store(&master_list(2, &[1]));
        assert!(OwnMaster::detect(&lab.config, &lab.io).await.is_none());

        let mut list = master_list(2, &[1, 2]);
        list.masters[0].endpoints.mesh = Address::new("203.0.113.77", 4510);
        lab.store(&list);
        assert_eq!(OwnMaster::detect(&lab.config, &lab.io).await.unwrap().id, MasterId(2));
    }
}
