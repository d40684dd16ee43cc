//! The production transport between masters: length-delimited messages over TCP with mutual TLS
//! 1.3.
//!
//! Both sides present a certificate from the cluster's CA that names their master id (see
//! [`crate::pki`]). The connecting side rejects any master other than the one that it intended to
//! reach. A master with a configured `interface` connects from that address.

use crate::admission::connections::{ConnectionLimiter, LimiterConfig};
use crate::mesh::{MeshListener, MeshTransport};
use crate::pki::{self, Credentials, PkiError};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use saltern_pubsub::congestion::Congestion;
use saltern_wire::MasterId;
use saltern_wire::io::{Address, Link, LinkReceiver, LinkSender, TransportError};
use saltern_wire::limits::{HANDSHAKE_TIMEOUT_MS, PEER_MESSAGE_BYTES_MAX};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, TlsConnector, rustls};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The maximum number of concurrent TLS handshakes on the port for masters. This is ample, since
/// there are few masters and their handshakes take milliseconds.
const HANDSHAKES_MAX: usize = 64;

/// The maximum number of concurrent TLS handshakes from one IP address. A master opens one
/// connection for each kind of traffic, and in tests several masters share an address.
const HANDSHAKES_PER_ADDRESS_MAX: usize = 32;

/// The time for which sent data may remain unacknowledged before the kernel closes the connection
/// (`TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

/// The transport that connects this master to the others over mutual TLS.
#[derive(Clone)]
pub struct TlsMesh {
    client: Arc<rustls::ClientConfig>,
    server: Arc<rustls::ServerConfig>,
    identify: IdentifyPeerFn,
    name_of: TlsNameFn,
    /// The local address to connect from, or `None` to let the system choose.
    source: Option<IpAddr>,
    congestion: Congestion,
}

/// A function that extracts the master id from a peer's verified certificate.
pub type IdentifyPeerFn =
    Arc<dyn Fn(&rustls::pki_types::CertificateDer<'_>) -> Option<MasterId> + Send + Sync>;

/// A function that returns the DNS name expected in a master's certificate.
pub type TlsNameFn = Arc<dyn Fn(MasterId) -> String + Send + Sync>;

impl TlsMesh {
    /// Creates the transport from this master's key and certificates.
    ///
    /// Fails if rustls rejects the key or a certificate.
    pub fn from_credentials(credentials: &Credentials) -> Result<Self, PkiError> {
        let cluster = credentials.cluster;
        Ok(Self::new(
            Arc::new(pki::tls::mesh_client(credentials)?),
            Arc::new(pki::tls::mesh_server(credentials)?),
            Arc::new(move |certificate| pki::peer_master_id(cluster, certificate)),
            Arc::new(move |master| pki::tls_name(cluster, master)),
        ))
    }

    /// Creates the transport from TLS configurations, which must require a certificate from the
    /// cluster's CA on both sides.
    pub fn new(
        client: Arc<rustls::ClientConfig>,
        server: Arc<rustls::ServerConfig>,
        identify: IdentifyPeerFn,
        name_of: TlsNameFn,
    ) -> Self {
        Self { client, server, identify, name_of, source: None, congestion: Congestion::default() }
    }

    /// Sets the TCP congestion control algorithm for all connections, instead of the default.
    pub fn with_congestion(mut self, congestion: Congestion) -> Self {
        self.congestion = congestion;
        self
    }

    /// Makes outgoing connections originate from the address `interface`, so that peers see the
    /// configured address of a host that has several. A wildcard address leaves the choice to the
    /// system.
    pub fn from_interface(mut self, interface: IpAddr) -> Self {
        self.source = (!interface.is_unspecified()).then_some(interface);
        self
    }

    /// Opens a TCP connection to `address`. If a source address is configured, binds to it and
    /// tries each resolved address of the same IP family in turn.
    async fn connect(&self, address: &Address) -> std::io::Result<TcpStream> {
        let Some(source) = self.source else {
            return TcpStream::connect((address.host(), address.port())).await;
        };

        let mut last_error = None;
        for to in tokio::net::lookup_host((address.host(), address.port())).await? {
            let socket = match (source, to) {
                (IpAddr::V4(_), SocketAddr::V4(_)) => TcpSocket::new_v4()?,
                (IpAddr::V6(_), SocketAddr::V6(_)) => TcpSocket::new_v6()?,
                (IpAddr::V4(_), SocketAddr::V6(_)) | (IpAddr::V6(_), SocketAddr::V4(_)) => continue,
            };
            let connected = async {
                socket.bind((source, 0).into())?;
                socket.connect(to).await
            };
            match connected.await {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = Some(error),
            }
        }

        let no_matching_address = || {
            std::io::Error::other(format!(
                "{address} does not resolve to an address of the same IP version as this master's \
                 `interface`, {source}"
            ))
        };
        Err(last_error.unwrap_or_else(no_matching_address))
    }
}

#[async_trait::async_trait]
impl MeshTransport for TlsMesh {
    async fn dial(&self, master: MasterId, address: &Address) -> Result<Link, TransportError> {
        let peer = address.to_string();
        let closed = |cause: String| TransportError::Closed { peer: peer.clone(), cause };
        let stream = self.connect(address).await.map_err(|error| closed(error.to_string()))?;
        set_socket_options(&stream, &self.congestion).map_err(|error| closed(error.to_string()))?;

        let server_name =
            rustls::pki_types::ServerName::try_from((self.name_of)(master)).map_err(|error| {
                TransportError::Protocol { peer: peer.clone(), cause: error.to_string() }
            })?;
        let tls = TlsConnector::from(Arc::clone(&self.client));
        let stream =
            tls.connect(server_name, stream).await.map_err(|error| closed(error.to_string()))?;
        Ok(framed(stream, peer))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        let refuse = |source| TransportError::Address { address: bind.clone(), source };
        let listener = TcpListener::bind((bind.host(), bind.port())).await.map_err(refuse)?;
        let (sender, accepted) = mpsc::channel(HANDSHAKES_MAX);
        let stop = CancellationToken::new();
        tokio::spawn(accept_and_handshake(listener, self.clone(), sender, stop.clone()));
        Ok(Box::new(TlsListener { accepted, bind: bind.clone(), _stop_on_drop: stop.drop_guard() }))
    }
}

/// The receiving end of the connections whose TLS handshake has completed. Dropping it stops the
/// accept task.
struct TlsListener {
    accepted: mpsc::Receiver<(MasterId, Link)>,
    bind: Address,
    _stop_on_drop: DropGuard,
}

#[async_trait::async_trait]
impl MeshListener for TlsListener {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        let gone = || TransportError::Closed {
            peer: self.bind.to_string(),
            cause: "the listener stopped".into(),
        };
        self.accepted.recv().await.ok_or_else(gone)
    }
}

/// Accepts TCP connections and performs their TLS handshakes concurrently. Sends each authenticated
/// connection to `accepted`. Runs until `stop` is cancelled.
async fn accept_and_handshake(
    listener: TcpListener,
    mesh: TlsMesh,
    accepted: mpsc::Sender<(MasterId, Link)>,
    stop: CancellationToken,
) {
    let limiter = ConnectionLimiter::new(LimiterConfig {
        total: HANDSHAKES_MAX,
        per_address: HANDSHAKES_PER_ADDRESS_MAX,
    });

    let failures = FailedHandshakes::default();
    loop {
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = stop.cancelled() => return,
        };

        let (stream, from) = match connection {
            Ok(connection) => connection,
            Err(error) if tokio::runtime::is_rt_shutdown_err(&error) => return,
            Err(error) => {
                // The process is probably out of file descriptors. Pause instead of spinning
                // until some are freed.
                tracing::warn!(
                    %error,
                    "cannot accept a connection from another master; retrying, but if this \
                     repeats, check this master's limit on open files"
                );
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        // Limit the number of unauthenticated connections. A handshake is abandoned if it times out
        // or if a newer connection takes its slot.
        let Some(slot) = limiter.admit(from.ip()) else { continue };
        let mesh = mesh.clone();
        let accepted = accepted.clone();
        let failures = failures.clone();
        tokio::spawn(async move {
            let timeout = Duration::from_millis(HANDSHAKE_TIMEOUT_MS);
            let result = tokio::select! {
                result = tokio::time::timeout(timeout, handshake(&mesh, stream, from)) => result,
                () = slot.evicted() => return,
            };
            drop(slot);

            match result {
                Ok(Ok(Some(link))) => {
                    let _ = accepted.send(link).await;
                }
                Ok(Ok(None)) => {}
                Ok(Err(cause)) => failures.record(from, &cause),
                // The handshake timed out.
                Err(_) => failures.record(from, "the TLS handshake timed out"),
            }
        });
    }
}

/// A counter of failed TLS handshakes. Anyone on the network can cause these, so only the 1st, 2nd,
/// 4th, 8th and so on are logged.
#[derive(Clone, Default)]
struct FailedHandshakes(Arc<AtomicU64>);

impl FailedHandshakes {
    /// Counts a failed handshake, and logs it if the total is a power of two.
    fn record(&self, from: SocketAddr, cause: &str) {
        let so_far = self.0.fetch_add(1, Relaxed) + 1;
        if so_far.is_power_of_two() {
            tracing::warn!(%from, cause, so_far, "refused a connection on mesh_port because the \
                                                  TLS handshake failed; only this cluster's \
                                                  masters should connect to that port");
        }
    }
}

/// Performs the server side of a TLS handshake. Returns the master id from the peer's certificate
/// with the framed connection, or a description of the failure.
///
/// Returns `None` if the peer closes the connection before it has sent anything. That is how
/// `saltern doctor` and monitoring systems check that the port is open.
async fn handshake(
    mesh: &TlsMesh,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<Option<(MasterId, Link)>, String> {
    if matches!(stream.peek(&mut [0]).await, Ok(0) | Err(_)) {
        return Ok(None);
    }

    set_socket_options(&stream, &mesh.congestion).map_err(|error| error.to_string())?;
    let tls = TlsAcceptor::from(Arc::clone(&mesh.server));
    let stream = tls.accept(stream).await.map_err(|error| error.to_string())?;

    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = certificates.first().ok_or("the peer sent no certificate")?;
    let master = (mesh.identify)(certificate)
        .ok_or("the peer's certificate does not belong to a master of this cluster")?;
    Ok(Some((master, framed(stream, from.to_string()))))
}

/// Sets the TCP options of a connection between masters. Small messages are sent without delay, and
/// keepalives and a user timeout let the kernel detect a dead peer.
fn set_socket_options(stream: &TcpStream, congestion: &Congestion) -> std::io::Result<()> {
    congestion.select(stream);
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let probes = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(5))
        .with_interval(Duration::from_secs(2))
        .with_retries(3);
    socket.set_tcp_keepalive(&probes)?;
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))
}

/// Wraps a byte stream in a link that carries length-delimited messages. `peer` names the other end
/// in errors.
pub fn framed<S>(stream: S, peer: String) -> Link
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let codec =
        || LengthDelimitedCodec::builder().max_frame_length(PEER_MESSAGE_BYTES_MAX).new_codec();
    let (read, write) = tokio::io::split(stream);
    Link {
        sender: Box::new(FrameSender {
            sink: FramedWrite::new(write, codec()),
            peer: peer.clone(),
        }),
        receiver: Box::new(FrameReceiver {
            stream: FramedRead::new(read, codec()),
            peer: peer.clone(),
        }),
        peer,
    }
}

struct FrameSender<S> {
    sink: FramedWrite<WriteHalf<S>, LengthDelimitedCodec>,
    peer: String,
}

#[async_trait::async_trait]
impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> LinkSender for FrameSender<S> {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        let closed = |error: std::io::Error| TransportError::Closed {
            peer: self.peer.clone(),
            cause: error.to_string(),
        };
        self.sink.send(message).await.map_err(closed)
    }
}

struct FrameReceiver<S> {
    stream: FramedRead<ReadHalf<S>, LengthDelimitedCodec>,
    peer: String,
}

#[async_trait::async_trait]
impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> LinkReceiver for FrameReceiver<S> {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        let closed = |cause: String| TransportError::Closed { peer: self.peer.clone(), cause };
        match self.stream.next().await {
            Some(Ok(message)) => Ok(message.freeze()),
            Some(Err(error)) => Err(closed(error.to_string())),
            None => Err(closed("the other master closed the connection".into())),
        }
    }
}
