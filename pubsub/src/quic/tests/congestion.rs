//! Runs downloads over a simulated link, in simulated time, to compare congestion controllers.
//! `cargo one congestion_controllers --no-capture` prints the table of ADR 94.

use crate::quic::config::{self, MINION_WINDOW_BYTES, ServerSettings};
use crate::quic::congestion::Factory;
use quinn_proto::congestion::{BbrConfig, ControllerFactory, CubicConfig};
use quinn_proto::{Connection, DatagramEvent, Dir, Endpoint, Side, StreamId};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

type Controller = Arc<dyn ControllerFactory + Send + Sync>;

const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 4506);

/// A link that behaves alike in both directions, and the size of the download over it.
#[derive(Debug, Clone, Copy)]
struct Link {
    kbit_per_second: u64,
    round_trip_ms: u64,
    loss_percent: u64,
    /// The longest time that a packet waits in the link's buffer. Further packets are dropped.
    buffer_ms: u64,
    download_bytes: usize,
}

/// One end of the link, with the packets that it has sent and their times of arrival.
struct Host {
    endpoint: Endpoint,
    connection: Option<Connection>,
    sent: VecDeque<(Instant, Vec<u8>)>,
    busy_until: Instant,
    packets: u64,
    overflowed: u64,
}

impl Host {
    fn new(endpoint: Endpoint, now: Instant) -> Self {
        let sent = VecDeque::new();
        Self { endpoint, connection: None, sent, busy_until: now, packets: 0, overflowed: 0 }
    }

    fn receive(&mut self, from: &mut Host, now: Instant) {
        while let Some((_, packet)) = from.sent.pop_front_if(|(arrival, _)| *arrival <= now) {
            let mut response = Vec::new();
            match self.endpoint.handle(now, ADDRESS, None, None, packet[..].into(), &mut response) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    let accepted = self.endpoint.accept(incoming, now, &mut response, None);
                    self.connection = Some(accepted.unwrap().1);
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    self.connection.as_mut().unwrap().handle_event(event);
                }
                Some(DatagramEvent::Response(_)) | None => {}
            }
        }
    }

    /// Sends what is due, and returns the time of the host's next timer or packet.
    fn send(&mut self, link: Link, now: Instant) -> Option<Instant> {
        let connection = self.connection.as_mut()?;
        connection.handle_timeout(now);
        while connection.poll().is_some() {}

        let mut buffer = Vec::new();
        while connection.poll_transmit(now, 1, &mut buffer).is_some() {
            let packet = std::mem::take(&mut buffer);
            self.packets += 1;
            if self.busy_until > now + Duration::from_millis(link.buffer_ms) {
                self.overflowed += 1;
                continue;
            }

            let micros = packet.len() as u64 * 8000 / link.kbit_per_second;
            self.busy_until = self.busy_until.max(now) + Duration::from_micros(micros);
            let mut dice = DefaultHasher::new();
            (self.packets, connection.side()).hash(&mut dice);
            if dice.finish() % 100 >= link.loss_percent {
                let arrival = self.busy_until + Duration::from_millis(link.round_trip_ms / 2);
                self.sent.push_back((arrival, packet));
            }
        }
        connection.poll_timeout().into_iter().chain(self.sent.front().map(|sent| sent.0)).min()
    }
}

/// Returns the seconds that a download over `link` takes, and the percentage of the master's
/// packets that did not fit into the link's buffer. For the first half second, the hosts use
/// `first_link` instead.
fn download(first_link: Link, link: Link, controller: Controller) -> (f64, u64) {
    let mut transport = config::transport(MINION_WINDOW_BYTES);
    transport.congestion_controller_factory(controller);
    let mut settings = ServerSettings::generate().unwrap();
    Arc::make_mut(&mut settings.0).transport_config(Arc::new(transport));

    let start = saltern_system::clock::instant();
    let mut master = Host::new(config::endpoint(Some(&settings)), start);
    let mut minion = Host::new(config::endpoint(None), start);
    let dialled = minion.endpoint.connect(start, config::client().unwrap(), ADDRESS, "saltern");
    minion.connection = Some(dialled.unwrap().1);

    let stream = StreamId::new(Side::Server, Dir::Uni, 0);
    let content = vec![0; link.download_bytes];
    let mut unsent = &content[..];
    let mut received = 0;
    let mut now = start;
    while received < link.download_bytes {
        master.receive(&mut minion, now);
        minion.receive(&mut master, now);
        if let Some(sender) = &mut master.connection {
            sender.streams().open(Dir::Uni);
            sender.set_send_window(config::send_window(sender));
            unsent = &unsent[sender.send_stream(stream).write(unsent).unwrap_or(0)..];
        }
        if let Ok(mut chunks) = minion.connection.as_mut().unwrap().recv_stream(stream).read(true) {
            while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
                received += chunk.bytes.len();
            }
        }

        let link = if now < start + Duration::from_millis(500) { first_link } else { link };
        let next = master.send(link, now).into_iter().chain(minion.send(link, now)).min();
        let Some(next) = next else { return (f64::INFINITY, 0) };
        now = next.max(now + Duration::from_micros(200));
    }
    ((now - start).as_secs_f64(), master.overflowed * 100 / master.packets)
}

#[test]
fn congestion_controllers_are_compared_and_ours_neither_crawls_nor_floods() {
    // Each row has the link's fields, and the simulated seconds that our controller may take.
    for (kbit_per_second, round_trip_ms, loss_percent, buffer_ms, download_bytes, seconds_max) in [
        (20_000, 200, 1, 200, 10_000_000, 10.0),
        (20_000, 200, 5, 200, 10_000_000, 15.0),
        (20_000, 600, 1, 600, 10_000_000, 25.0),
        (20_000, 600, 5, 600, 10_000_000, 40.0),
        (5_000, 200, 0, 40, 10_000_000, 25.0),
        (1_000, 600, 1, 1000, 3_000_000, 35.0),
        (128, 600, 0, 2000, 1_000_000, 75.0),
    ] {
        let link = Link { kbit_per_second, round_trip_ms, loss_percent, buffer_ms, download_bytes };
        let cubic = download(link, link, Arc::new(CubicConfig::default()));
        let bbr = download(link, link, Arc::new(BbrConfig::default()));
        let (seconds, overflow_percent) = download(link, link, Arc::new(Factory));
        println!(
            "{link:?}: CUBIC {cubic:.1?}, BBR {bbr:.1?}, ours ({seconds:.1}, {overflow_percent})"
        );
        assert!(seconds <= seconds_max && overflow_percent <= 15, "{link:?}");
    }
}

#[test]
fn a_download_recovers_when_its_path_becomes_much_longer() {
    let near = Link {
        kbit_per_second: 20_000,
        round_trip_ms: 20,
        loss_percent: 0,
        buffer_ms: 600,
        download_bytes: 10_000_000,
    };
    let (seconds, _) = download(near, Link { round_trip_ms: 600, ..near }, Arc::new(Factory));

    // With the smallest window, the download would take more than 400 simulated seconds.
    assert!(seconds < 30.0, "{seconds}");
}
