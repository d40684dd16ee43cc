//! The tools that all attacks share: the masters' addresses, random source addresses and payloads,
//! and counters for the outcomes. One attempt of an attack is called a strike.

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_fleet::Fleet;
use saltern_wire::crypto::Fingerprint;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;

/// The time within which a master must close a connection that sends nothing valid. The handshake
/// and the first message may take five seconds each. The rest is margin for a busy machine.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses of one master's four ports.
#[derive(Debug, Clone, Copy)]
pub struct MasterAddresses {
    /// The address of the ZeroMQ PUB socket that publishes to all minions.
    pub fanout: SocketAddr,
    /// The address for minions' sessions.
    pub session: SocketAddr,
    /// The address for connections from other masters.
    pub mesh: SocketAddr,
    /// The address of the HTTP API for operators.
    pub api: SocketAddr,
}

/// The outcome of one attempt of an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StrikeOutcome {
    /// The attacker finished without needing the master to close the connection.
    Done,
    /// The master closed the connection.
    Closed,
    /// The master did not close the connection in time, which is a violation.
    LeftOpen,
    /// The attacker could not reach the master.
    Unreached,
    /// The run ended before the attempt did.
    Cancelled,
}

/// The number of attempts of one kind of attack, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StrikeCounts {
    /// The number of attempts that the attacker finished by itself.
    pub done: u64,
    /// The number of attempts whose connection the master closed.
    pub closed: u64,
    /// The number of attempts whose connection the master should have closed but left open.
    pub left_open: u64,
    /// The number of attempts that did not reach the master.
    pub unreached: u64,
}

/// The state that all attacking tasks of one run share.
pub struct Testbed {
    /// The addresses of the masters under attack.
    pub targets: Vec<MasterAddresses>,
    /// The fingerprint of the cluster's CA, which minions pin.
    pub ca: Fingerprint,
    /// The token that is cancelled when the run is over.
    pub over: CancellationToken,
    /// The outcomes so far, counted by the name of the attack.
    strikes: Mutex<BTreeMap<&'static str, StrikeCounts>>,
}

impl Testbed {
    /// Creates a testbed for attacking the masters of `fleet`, whose CA has the fingerprint `ca`.
    pub fn new(fleet: &Fleet, ca: Fingerprint) -> Self {
        let ports = fleet.ports();
        let targets = fleet.masters.iter().map(|master| {
            let address = |port| SocketAddr::from((master.address, port));
            let fanout = address(ports.publish);
            let session = address(ports.session);
            let mesh = address(ports.mesh);
            let api = address(ports.api);
            MasterAddresses { fanout, session, mesh, api }
        });

        Self {
            targets: targets.collect(),
            ca,
            over: CancellationToken::new(),
            strikes: Mutex::default(),
        }
    }

    /// Counts the outcome of one attempt of the attack `name`.
    pub fn record(&self, name: &'static str, outcome: StrikeOutcome) {
        let mut strikes = self.strikes.lock();
        let strikes = strikes.entry(name).or_default();
        match outcome {
            StrikeOutcome::Done => strikes.done += 1,
            StrikeOutcome::Closed => strikes.closed += 1,
            StrikeOutcome::LeftOpen => strikes.left_open += 1,
            StrikeOutcome::Unreached => strikes.unreached += 1,
            StrikeOutcome::Cancelled => {}
        }
    }

    /// Returns the outcomes recorded so far, counted by the name of the attack.
    pub fn strikes(&self) -> BTreeMap<&'static str, StrikeCounts> {
        self.strikes.lock().clone()
    }

    /// Sleeps for `pause` and returns true. Returns false as soon as the run is over.
    pub async fn pause(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause) => true,
            () = self.over.cancelled() => false,
        }
    }
}

/// The random number generator of one attacking task. The same seed gives each task the same
/// attempts, but does not fix the order between tasks.
pub struct AttackRng(ChaCha8Rng);

impl AttackRng {
    /// Creates the generator for the task with the number `attacker`. Each number has an
    /// independent stream.
    pub fn new(seed: u64, attacker: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(attacker);
        Self(rng)
    }

    /// Returns a random element of `choices`. Panics if `choices` is empty.
    pub fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }

    /// Returns a random number in `range`.
    pub fn number(&mut self, range: std::ops::Range<usize>) -> usize {
        self.0.random_range(range)
    }

    /// Returns an array of `N` random bytes.
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        self.0.random()
    }

    /// Returns a vector of `len` random bytes.
    pub fn rubbish(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.0.random()).collect()
    }

    /// Connects to `to` from one of about ten thousand loopback addresses, chosen at random.
    /// Returns `None` if the connection fails.
    pub async fn connect(&mut self, to: SocketAddr) -> Option<TcpStream> {
        let from = Ipv4Addr::new(127, 200, self.0.random_range(0..40), self.0.random_range(1..255));
        connect_from(from, to, None).await
    }

    /// Connects to `to` with the smallest receive buffer that the system allows. Returns `None` if
    /// the connection fails.
    pub async fn connect_with_tiny_buffer(&mut self, to: SocketAddr) -> Option<TcpStream> {
        connect_from(Ipv4Addr::new(127, 201, 0, 1), to, Some(1)).await
    }
}

/// Connects from the local address `from`, optionally with a receive buffer of `receive_bytes`.
/// Returns `None` on any error, or after five seconds.
async fn connect_from(
    from: Ipv4Addr,
    to: SocketAddr,
    receive_bytes: Option<u32>,
) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((from, 0).into()).ok()?;
    if let Some(bytes) = receive_bytes {
        socket.set_recv_buffer_size(bytes).ok()?;
    }
    tokio::time::timeout(Duration::from_secs(5), socket.connect(to)).await.ok()?.ok()
}

/// Writes `bytes` to a master and waits for the master to close the connection. A `stream` of
/// `None` means that connecting failed, and gives `Unreached`.
pub async fn send_and_await_close(
    testbed: &Testbed,
    stream: Option<TcpStream>,
    bytes: &[u8],
) -> StrikeOutcome {
    let Some(mut stream) = stream else { return StrikeOutcome::Unreached };
    // The master may close the connection before the last byte is written.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, stream.write_all(bytes)).await;
    await_close(testbed, stream).await
}

/// Reads and discards data until the master closes the connection, the time limit passes, or the
/// run is over. The outcome tells which happened.
pub async fn await_close(testbed: &Testbed, mut stream: TcpStream) -> StrikeOutcome {
    let mut buffer = [0; 4096];
    let drain = async { while let Ok(1..) = stream.read(&mut buffer).await {} };
    tokio::select! {
        () = drain => StrikeOutcome::Closed,
        () = tokio::time::sleep(CLOSE_TIMEOUT) => StrikeOutcome::LeftOpen,
        () = testbed.over.cancelled() => StrikeOutcome::Cancelled,
    }
}

/// Writes `bytes` one at a time, with `pause` between them, until the master closes the connection.
/// Returns `LeftOpen` if the master accepted all the bytes, and `Unreached` if `stream` is `None`.
pub async fn trickle(
    testbed: &Testbed,
    stream: Option<TcpStream>,
    bytes: &[u8],
    pause: Duration,
) -> StrikeOutcome {
    let Some(mut stream) = stream else { return StrikeOutcome::Unreached };
    let send_slowly = async {
        for byte in bytes {
            let mut buffer = [0; 512];
            if stream.write_all(&[*byte]).await.is_err()
                || matches!(stream.try_read(&mut buffer), Ok(0))
            {
                return StrikeOutcome::Closed;
            }
            tokio::time::sleep(pause).await;
        }
        StrikeOutcome::LeftOpen
    };

    tokio::select! {
        outcome = send_slowly => outcome,
        () = testbed.over.cancelled() => StrikeOutcome::Cancelled,
    }
}
