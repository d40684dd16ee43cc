//! A network switch in user space. This process holds one TUN device in every host's namespace, and
//! keeps the packets in flight in a heap that is ordered by arrival time.
//!
//! ```text
//!   host ─ tun0 ─▶ reader (one task per host) ─▶ Impairments::send ─▶ heap by arrival time
//!                                                                           │
//!   host ◀─ tun0 ─ delivery (one task) ◀────────────────────────────────────┘
//! ```
//!
//! The fate of a packet is decided only by [`Impairments`](super::impairments::Impairments) and by
//! the [access links](super::access) of its sender and receiver. The heap is bounded, and a packet
//! that finds it full is lost, as in a router. The switch has its own thread, so that busy clients
//! do not delay packets.

use super::access::{AccessLink, Direction};
use super::grudge::{Grudge, Pair};
use super::impairments::{Impairments, LinkConditions, PacketCounts};
use super::{Host, NetError, tun};
use crate::namespaces::tool;
use parking_lot::Mutex;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The size of the buffer for one packet, in bytes. It is somewhat larger than the interfaces' MTU.
const PACKET_BYTES_MAX: usize = 2_048;

/// The maximum number of packets in flight, which is about half a second of traffic at 100 Mbit/s.
const IN_FLIGHT_MAX: usize = 8_192;

/// The last octets of the addresses for hosts that change their address.
const SPARE_HOSTS: Range<usize> = 150..200;

/// A packet in flight: its arrival time, its sequence number, the receiving host and its bytes.
/// `Reverse` makes the heap yield the earliest arrival first.
type InFlightPacket = Reverse<(Duration, u64, usize, Vec<u8>)>;

/// The mutable state of the switch: the packets in flight and the models that delay them.
struct SwitchState {
    /// The address at which each host is reached. Packets for any other address are dropped.
    addresses: Vec<Ipv4Addr>,
    /// The number of spare addresses that have been assigned.
    spares_used: usize,
    impairments: Impairments,
    in_flight: BinaryHeap<InFlightPacket>,
    /// The number of packets queued so far. It keeps packets with equal arrival times in order.
    count: u64,
    /// The outgoing direction of each host's access link, by host index.
    uplinks: BTreeMap<usize, Direction>,
    /// The incoming direction of each host's access link, by host index.
    downlinks: BTreeMap<usize, Direction>,
    seed: u64,
}

/// Returns the time at which a packet that enters `direction` of a host's rate-limited link at
/// `now` leaves it, or `None` if the link drops it. Returns `now` if the host has no such link.
fn pass(direction: Option<&mut Direction>, packet: &[u8], now: Duration) -> Option<Duration> {
    direction.map_or(Some(now), |direction| direction.pass(packet.len(), now))
}

/// The data that the switch's handle and its packet-forwarding tasks share.
struct SwitchCore {
    state: Mutex<SwitchState>,
    /// The signal that a packet was queued, which may be due before all others.
    sent: Notify,
    clock: SystemClock,
}

impl SwitchCore {
    /// Handles a packet from the host `from`: drops it, or queues it for its arrival time.
    fn enqueue(&self, from: usize, packet: &[u8]) {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let Some(to) = destination(packet)
            .and_then(|address| state.addresses.iter().position(|other| *other == address))
        else {
            return;
        };

        // The packet crosses the sender's access link, the network, and the receiver's access link.
        // Each can drop it, and the network can also duplicate it.
        let Some(sent) = pass(state.uplinks.get_mut(&from), packet, now) else { return };
        for at in state.impairments.send((from, to) as Pair, sent) {
            let Some(at) = pass(state.downlinks.get_mut(&to), packet, at) else { continue };
            if state.in_flight.len() < IN_FLIGHT_MAX {
                state.count += 1;
                let number = state.count;
                state.in_flight.push(Reverse((at, number, to, packet.to_vec())));
            }
        }

        drop(state);
        self.sent.notify_one();
    }

    /// Removes and returns the packets that are due, each with its receiving host. Also returns the
    /// time until the next packet is due, or `None` if no packet is left.
    fn take_due(&self) -> (Vec<(usize, Vec<u8>)>, Option<Duration>) {
        let now = self.clock.monotonic();
        let mut state = self.state.lock();
        let mut due = Vec::new();
        while let Some(Reverse((at, ..))) = state.in_flight.peek() {
            if *at > now {
                let wait = *at - now;
                return (due, Some(wait));
            }
            if let Some(Reverse((_, _, to, packet))) = state.in_flight.pop() {
                due.push((to, packet));
            }
        }
        (due, None)
    }
}

/// Returns the destination address of an IPv4 packet, or `None` for any other packet.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let is_v4 = packet.first().is_some_and(|first| first >> 4 == 4);
    let bytes: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    is_v4.then(|| Ipv4Addr::from(bytes))
}

/// A handle to the user-space switch that links the virtual hosts. Dropping it stops the switch.
pub(super) struct Switch {
    core: Arc<SwitchCore>,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Switch {
    /// Gives every host a TUN device and starts the thread that forwards packets between them.
    pub(super) fn start(
        hosts: &[Host],
        conditions: LinkConditions,
        seed: u64,
    ) -> Result<Self, NetError> {
        // Create each device in this namespace, then move it to its host and configure it there.
        let mut devices = Vec::new();
        for (number, host) in hosts.iter().enumerate() {
            let device_name = format!("t{number}");
            devices.push(tun::open(&device_name)?);
            let address = host.address;

            let name = host.namespace.as_deref();
            let namespace_option = name.map(|name| format!("-n {name}")).unwrap_or_default();
            let move_command = name
                .map(|name| format!("ip link set {device_name} netns {name}\n"))
                .unwrap_or_default();

            // Name the device `tun0`, give it the host's address, and route the test network
            // through it.
            let script = format!(
                "set -e\n\
                 {move_command}ip {namespace_option} link set {device_name} name tun0\n\
                 ip {namespace_option} addr add {address}/32 dev tun0\n\
                 ip {namespace_option} link set tun0 mtu 1400 up\n\
                 ip {namespace_option} route add 10.77.0.0/24 dev tun0\n"
            );
            tool("sh", &["-s"], &script).map_err(|error| NetError::Setup(error.to_string()))?;
        }

        let impairments = Impairments::new(conditions, seed);
        let state = Mutex::new(SwitchState {
            addresses: hosts.iter().map(|host| host.address).collect(),
            spares_used: 0,
            impairments,
            in_flight: BinaryHeap::new(),
            count: 0,
            uplinks: BTreeMap::new(),
            downlinks: BTreeMap::new(),
            seed,
        });

        let core = Arc::new(SwitchCore { state, sent: Notify::new(), clock: SystemClock::new() });
        let stop = CancellationToken::new();

        // Forward packets on a dedicated thread until the switch is dropped.
        let thread_core = Arc::clone(&core);
        let stopped = stop.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("switch".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = forward_packets(thread_core, devices) => {}
                    () = stopped.cancelled() => {}
                }
            });
        })?;

        Ok(Self { core, stop, thread: Some(thread) })
    }

    pub(super) fn apply(&self, grudge: &Grudge) {
        self.core.state.lock().impairments.apply(grudge);
    }

    pub(super) fn set_access_link(&self, host: usize, link: AccessLink) {
        let mut state = self.core.state.lock();

        // Advance the seed, so that each new link loses different packets than the previous one.
        let seed = state.seed.wrapping_add(2);
        state.seed = seed;
        state.uplinks.insert(host, Direction::new(link, seed));
        state.downlinks.insert(host, Direction::new(link, seed.wrapping_add(1)));
    }

    pub(super) fn access_link_bytes(&self, host: usize) -> u64 {
        let state = self.core.state.lock();
        let directions = state.uplinks.get(&host).into_iter().chain(state.downlinks.get(&host));
        directions.map(|direction| direction.sent_bytes).sum()
    }

    /// Routes the next of the [`SPARE_HOSTS`] to `host` instead of its current address, and returns
    /// it. The addresses are used in a circle.
    pub(super) fn assign_spare_address(&self, host: usize) -> Ipv4Addr {
        let mut state = self.core.state.lock();
        let address = super::address(SPARE_HOSTS.start + state.spares_used % SPARE_HOSTS.len());
        state.spares_used += 1;
        state.addresses[host] = address;
        address
    }

    pub(super) fn dropped(&self) -> u64 {
        self.packet_counts().dropped
    }

    pub(super) fn packet_counts(&self) -> PacketCounts {
        self.core.state.lock().impairments.packet_counts()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic of the switch's thread, which has already printed its message.
            let _ = thread.join();
        }
    }
}

/// Forwards packets between the hosts' TUN `devices`, each at its arrival time, until this future
/// is dropped.
async fn forward_packets(core: Arc<SwitchCore>, devices: Vec<File>) {
    let mut readers = tokio::task::JoinSet::new();
    for (from, device) in devices.iter().enumerate() {
        // A TUN device can be polled like a pipe. Each read returns one whole packet.
        match device.try_clone().and_then(Receiver::from_file_unchecked) {
            Ok(reader) => drop(readers.spawn(read_packets(Arc::clone(&core), from, reader))),
            Err(error) => {
                tracing::error!(%error, "cannot poll a TUN device; the simulated network stops \
                                         forwarding packets");
                return;
            }
        }
    }

    loop {
        let (due, wait) = core.take_due();
        for (to, packet) in due {
            // If the host cannot take the packet, it is lost, as with a full queue.
            let _ = (&devices[to]).write(&packet);
        }

        tokio::select! {
            () = core.sent.notified() => {}
            () = tokio::time::sleep(wait.unwrap_or(Duration::from_secs(1))) => {}
        }
    }
}

/// Reads the packets that the host `from` sends through its TUN device, and queues them in the
/// switch.
async fn read_packets(core: Arc<SwitchCore>, from: usize, device: Receiver) {
    let mut packet = [0; PACKET_BYTES_MAX];
    while device.readable().await.is_ok() {
        // Each read returns only one packet, so drain the device before waiting again.
        loop {
            match device.try_read(&mut packet) {
                Ok(count) => core.enqueue(from, &packet[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    tracing::debug!(from, %error, "cannot read from a TUN device of the simulated \
                                                   network; retrying");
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
    fn the_destination_is_read_only_from_a_complete_ipv4_header() {
        let mut packet = [0_u8; 20];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&[10, 77, 0, 3]);
        assert_eq!(destination(&packet), Some(Ipv4Addr::new(10, 77, 0, 3)));
        packet[0] = 0x60;
        assert_eq!(destination(&packet), None, "version 6");
        assert_eq!(destination(&packet[..10]), None, "cut short");
    }
}
