//! The switch: one TUN device in every host's namespace, all held by this process, and a heap of
//! packets that are under way.
//!
//! ```text
//!   host ─ tun0 ─▶ reader (a task a host) ─▶ Impairments::send ─▶ heap by arrival ─▶ carrier (one task) ─ tun0 ─▶ host
//! ```
//!
//! **Invariants.** What becomes of a packet is decided by
//! [`Impairments`](super::impairments::Impairments) and by the [access links](super::access) of its
//! sender and receiver alone. The heap is bounded: what finds it full is lost, as in a router. The
//! switch has a thread of its own, so that busy clients do not delay packets.

use super::access::{AccessLink, Direction};
use super::grudge::{Grudge, Pair};
use super::impairments::{Felt, Impairments, Weather};
use super::{Host, NetError, tun};
use crate::inside::tool;
use parking_lot::Mutex;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::io::Clock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Longest packet, in bytes: the interfaces' MTU and some.
const PACKET_BYTES_MAX: usize = 2_048;

/// Packets that may be under way: what 100 Mbit/s fill in half a second.
const UNDER_WAY_MAX: usize = 8_192;

/// A packet under way: when it arrives, its number among all, where, and its bytes.
type Travelling = Reverse<(Duration, u64, usize, Vec<u8>)>;

struct State {
    impairments: Impairments,
    under_way: BinaryHeap<Travelling>,
    count: u64,
    /// The access links by host, in the direction away from it.
    uplinks: BTreeMap<usize, Direction>,
    /// The access links by host, in the direction towards it.
    downlinks: BTreeMap<usize, Direction>,
    seed: u64,
}

/// Returns when a packet that reaches an access link at `now` has passed it. A host without one
/// adds no time.
fn pass(direction: Option<&mut Direction>, packet: &[u8], now: Duration) -> Option<Duration> {
    direction.map_or(Some(now), |direction| direction.pass(packet.len(), now))
}

struct Shared {
    state: Mutex<State>,
    /// Something was sent that may arrive before everything else.
    sent: Notify,
    clock: SystemClock,
    addresses: Vec<Ipv4Addr>,
}

impl Shared {
    /// A packet came from a host: decides what becomes of it.
    fn take(&self, from: usize, packet: &[u8]) {
        let Some(to) = receiver(packet)
            .and_then(|address| self.addresses.iter().position(|other| *other == address))
        else {
            return;
        };

        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let Some(sent) = pass(state.uplinks.get_mut(&from), packet, now) else { return };
        for at in state.impairments.send((from, to) as Pair, sent) {
            let Some(at) = pass(state.downlinks.get_mut(&to), packet, at) else { continue };
            if state.under_way.len() < UNDER_WAY_MAX {
                state.count += 1;
                let number = state.count;
                state.under_way.push(Reverse((at, number, to, packet.to_vec())));
            }
        }

        drop(state);
        self.sent.notify_one();
    }

    /// The packets that have arrived, and how long until the next one does.
    fn due(&self) -> (Vec<(usize, Vec<u8>)>, Option<Duration>) {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let mut due = Vec::new();
        while let Some(Reverse((at, ..))) = state.under_way.peek() {
            if *at > now {
                let wait = *at - now;
                return (due, Some(wait));
            }
            if let Some(Reverse((_, _, to, packet))) = state.under_way.pop() {
                due.push((to, packet));
            }
        }
        (due, None)
    }
}

/// Where an IPv4 packet goes.
fn receiver(packet: &[u8]) -> Option<Ipv4Addr> {
    let is_v4 = packet.first().is_some_and(|first| first >> 4 == 4);
    let bytes: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    is_v4.then(|| Ipv4Addr::from(bytes))
}

/// The switch of a run.
pub(super) struct Switch {
    shared: Arc<Shared>,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Switch {
    /// Gives every host a device and begins to carry.
    pub(super) fn lay(hosts: &[Host], weather: Weather, seed: u64) -> Result<Self, NetError> {
        let mut devices = Vec::new();
        for (number, host) in hosts.iter().enumerate() {
            let made = format!("t{number}");
            devices.push(tun::open(&made)?);
            let address = host.address;

            let name = host.namespace.as_deref();
            let inside = name.map(|name| format!("-n {name}")).unwrap_or_default();
            let moved =
                name.map(|name| format!("ip link set {made} netns {name}\n")).unwrap_or_default();
            let script = format!(
                "set -e\n\
                 {moved}ip {inside} link set {made} name tun0\n\
                 ip {inside} addr add {address}/32 dev tun0\n\
                 ip {inside} link set tun0 mtu 1400 up\n\
                 ip {inside} route add 10.77.0.0/24 dev tun0\n"
            );
            tool("sh", &["-s"], &script).map_err(|error| NetError::Lay(error.to_string()))?;
        }

        let impairments = Impairments::new(weather, seed);
        let state = Mutex::new(State {
            impairments,
            under_way: BinaryHeap::new(),
            count: 0,
            uplinks: BTreeMap::new(),
            downlinks: BTreeMap::new(),
            seed,
        });

        let addresses = hosts.iter().map(|host| host.address).collect();
        let shared =
            Arc::new(Shared { state, sent: Notify::new(), clock: SystemClock::new(), addresses });
        let stop = CancellationToken::new();

        let carried = Arc::clone(&shared);
        let stopped = stop.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("switch".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = carry(carried, devices) => {}
                    () = stopped.cancelled() => {}
                }
            });
        })?;

        Ok(Self { shared, stop, thread: Some(thread) })
    }

    pub(super) fn apply(&self, grudge: &Grudge) {
        self.shared.state.lock().impairments.apply(grudge);
    }

    pub(super) fn set_access_link(&self, host: usize, link: AccessLink) {
        let mut state = self.shared.state.lock();

        // Each new link loses other packets than the one before.
        let seed = state.seed.wrapping_add(2);
        state.seed = seed;
        state.uplinks.insert(host, Direction::new(link, seed));
        state.downlinks.insert(host, Direction::new(link, seed.wrapping_add(1)));
    }

    pub(super) fn dropped(&self) -> u64 {
        self.felt().dropped
    }

    pub(super) fn felt(&self) -> Felt {
        self.shared.state.lock().impairments.felt()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // A panic of the switch was told by its thread.
            let _ = thread.join();
        }
    }
}

/// Carries packets until it is dropped.
async fn carry(shared: Arc<Shared>, devices: Vec<File>) {
    let mut readers = tokio::task::JoinSet::new();
    for (from, device) in devices.iter().enumerate() {
        // A device is read as a pipe is: whole packets, when there are some.
        match device.try_clone().and_then(Receiver::from_file_unchecked) {
            Ok(end) => drop(readers.spawn(read(Arc::clone(&shared), from, end))),
            Err(error) => {
                tracing::error!(%error, "a device of the switch cannot be waited for");
                return;
            }
        }
    }

    loop {
        let (due, wait) = shared.due();
        for (to, packet) in due {
            // A host that takes no more loses the packet, as a full queue does.
            let _ = (&devices[to]).write(&packet);
        }

        tokio::select! {
            () = shared.sent.notified() => {}
            () = tokio::time::sleep(wait.unwrap_or(Duration::from_secs(1))) => {}
        }
    }
}

/// Takes what one host sends.
async fn read(shared: Arc<Shared>, from: usize, end: Receiver) {
    let mut packet = [0; PACKET_BYTES_MAX];
    while end.readable().await.is_ok() {
        // A read gives one packet, however many there are: all of them are taken before the next
        // event is waited for.
        loop {
            match end.try_read(&mut packet) {
                Ok(count) => shared.take(from, &packet[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    tracing::debug!(from, %error, "a device of the switch cannot be read");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_names_its_receiver() {
        let mut packet = [0_u8; 20];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&[10, 77, 0, 3]);
        assert_eq!(receiver(&packet), Some(Ipv4Addr::new(10, 77, 0, 3)));
        packet[0] = 0x60;
        assert_eq!(receiver(&packet), None, "version 6");
        assert_eq!(receiver(&packet[..10]), None, "cut short");
    }
}
