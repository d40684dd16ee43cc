//! Relays one connection. In each direction, a reader stamps every chunk with its arrival time, and
//! a writer waits for that time before passing the chunk on.

use super::delay_line::DelayLine;
use super::{Counters, Distances, IN_FLIGHT_BYTES_MAX};
use bytes::{Bytes, BytesMut};
use saltern_system::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The maximum number of bytes that are read from a connection at a time.
const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of chunks in flight in one direction. With a delay of 50 ms, it allows about
/// 300,000 small messages per second.
const IN_FLIGHT_CHUNKS_MAX: usize = 16 * 1024;

/// The regions at the two ends of a relayed connection, with access to the current round-trip time
/// between them.
#[derive(Debug, Clone)]
pub struct Link {
    pub from_region: String,
    pub to_region: String,
    pub distances: watch::Receiver<Distances>,
    pub clock: SystemClock,
    pub counters: Arc<Counters>,
}

impl Link {
    fn one_way(&self) -> Duration {
        self.distances.borrow().round_trip(&self.from_region, &self.to_region) / 2
    }

    /// Waits until the two regions are not cut off from each other.
    async fn wait_until_open(&mut self) {
        let from_region = self.from_region.clone();
        let to_region = self.to_region.clone();
        // This only fails when the relay is dropped, which ends this task too.
        let _ =
            self.distances.wait_for(|distances| !distances.is_cut(&from_region, &to_region)).await;
    }

    async fn sleep_until(&self, due: Duration) {
        let left = due.saturating_sub(self.clock.monotonic());
        if !left.is_zero() {
            tokio::time::sleep(left).await;
        }
    }
}

/// A chunk of a relayed stream, with the monotonic time at which it is to be delivered.
struct Chunk {
    due: Duration,
    body: Body,
}

enum Body {
    /// Data, with the permit that counts it against the limit on bytes in flight.
    Bytes(Bytes, OwnedSemaphorePermit),
    /// The sender closed its side of the connection in an orderly way.
    End,
    /// The connection to the sender broke.
    Broken,
}

/// Relays the accepted connection `stream` to `destination` until it ends, delaying each direction
/// with its own delay line.
///
/// The kernel has already completed the TCP handshake locally. Over a real distance that would take
/// a round trip, so no data is sent until one has passed.
pub async fn relay(
    stream: TcpStream,
    destination: SocketAddr,
    mut link: Link,
    forward_line: DelayLine,
    backward_line: DelayLine,
) {
    // Simulate the handshake: connect after half a round trip, and start after a whole one.
    let accepted = link.clock.monotonic();
    link.wait_until_open().await;
    link.sleep_until(accepted + link.one_way()).await;
    let dialled = TcpStream::connect(destination).await;
    link.wait_until_open().await;
    link.sleep_until(accepted + link.one_way() * 2).await;
    let Ok(server_stream) = dialled else { return };
    if stream.set_nodelay(true).and_then(|()| server_stream.set_nodelay(true)).is_err() {
        return;
    }

    // Relay both directions until both have ended, or until either breaks.
    let (client_read, client_write) = stream.into_split();
    let (server_read, server_write) = server_stream.into_split();
    let broken = CancellationToken::new();
    let both = async {
        tokio::join!(
            relay_direction(client_read, server_write, link.clone(), forward_line, broken.clone()),
            relay_direction(server_read, client_write, link.clone(), backward_line, broken.clone()),
        );
    };

    tokio::select! {
        () = both => {}
        () = broken.cancelled() => {}
    }
}

/// Relays one direction of a connection until it ends. Cancels `broken` if the connection broke
/// instead of being closed.
async fn relay_direction(
    from: OwnedReadHalf,
    to: OwnedWriteHalf,
    link: Link,
    line: DelayLine,
    broken: CancellationToken,
) {
    let (chunks, queue) = mpsc::channel(IN_FLIGHT_CHUNKS_MAX);
    tokio::join!(
        read_chunks(from, chunks, link.clone(), line),
        write_chunks(to, queue, link, broken)
    );
}

/// Reads chunks from `from`, stamps each with its arrival time, and queues it in `chunks`. The last
/// chunk marks the end of the stream or its failure.
async fn read_chunks(
    mut from: OwnedReadHalf,
    chunks: mpsc::Sender<Chunk>,
    mut link: Link,
    mut line: DelayLine,
) {
    let capacity = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));
    let mut buffer = BytesMut::new();
    loop {
        // Reserve capacity for a full chunk first, so that the sender waits when too much is in
        // flight.
        let chunk_permits = cast::saturating::<u32>(CHUNK_BYTES_MAX);
        let Ok(mut permit) = Arc::clone(&capacity).acquire_many_owned(chunk_permits).await else {
            return;
        };
        buffer.reserve(CHUNK_BYTES_MAX);
        let read = (&mut from).take(CHUNK_BYTES_MAX as u64).read_buf(&mut buffer).await;
        link.wait_until_open().await;
        let due = line.arrival_time(link.clock.monotonic(), link.one_way());

        let body = match read {
            Ok(0) => Body::End,
            Ok(count) => {
                // Release the capacity that this chunk did not need.
                drop(permit.split(CHUNK_BYTES_MAX.saturating_sub(count)));
                link.counters.bytes.fetch_add(count as u64, Ordering::Relaxed);
                Body::Bytes(buffer.split().freeze(), permit)
            }
            Err(_) => Body::Broken,
        };

        let is_last = matches!(body, Body::End | Body::Broken);
        if chunks.send(Chunk { due, body }).await.is_err() || is_last {
            return;
        }
    }
}

/// Writes each chunk from `queue` to `to` at its arrival time. Cancels `broken` if writing fails or
/// the sender's connection broke.
async fn write_chunks(
    mut to: OwnedWriteHalf,
    mut queue: mpsc::Receiver<Chunk>,
    mut link: Link,
    broken: CancellationToken,
) {
    while let Some(Chunk { due, body }) = queue.recv().await {
        link.sleep_until(due).await;
        link.wait_until_open().await;
        let written = match body {
            Body::Bytes(bytes, _permit) => to.write_all(&bytes).await,
            Body::End => to.shutdown().await,
            Body::Broken => Err(std::io::ErrorKind::ConnectionReset.into()),
        };
        if written.is_err() {
            broken.cancel();
            return;
        }
    }
}
