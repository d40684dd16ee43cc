//! The settings of QUIC and of its TLS, for masters and for minions.

use crate::admission::limits::UNACKNOWLEDGED_MS_MAX;
use quinn_proto::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::{ClientConfig, Endpoint, ServerConfig, TransportConfig, VarInt};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use saltern_system::tls::crypto_provider;
use saltern_wire::cast;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The name in the master's certificate. Minions neither send nor check it.
pub(super) const SERVER_NAME: &str = "saltern";

/// The name and version of our protocol in the TLS handshake (ALPN).
const PROTOCOL: &[u8] = b"saltern/1";

/// The silence after which a minion sends a packet. A master learns a minion's new address only
/// from such a packet, so this bounds the time to recover when a NAT changes its mapping.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1500);

/// The number of bytes that a master buffers from a peer that has not authenticated.
const UNAUTHENTICATED_WINDOW_BYTES: u32 = 16 * 1024;

/// The number of bytes that a master buffers from a minion. It fits the largest session message.
pub(super) const MASTER_WINDOW_BYTES: u32 = 1024 * 1024;

/// The number of bytes that a minion buffers from a master. A download has this many under way.
pub(super) const MINION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The number of bytes that may wait to be sent, beyond those that a lost packet holds back. TCP
/// connections have the same limit.
const UNSENT_BYTES_MAX: u64 = 64 * 1024;

/// The certificate and the settings with which a master accepts QUIC connections.
#[derive(Clone)]
pub(crate) struct ServerSettings(pub(super) Arc<ServerConfig>);

impl ServerSettings {
    /// Generates a certificate, which is used until the process ends.
    ///
    /// Fails if the system has no source of random numbers.
    pub(crate) fn generate() -> io::Result<Self> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).map_err(io::Error::other)?;
        let certificate = rcgen::CertificateParams::new([SERVER_NAME.to_owned()])
            .and_then(|params| params.self_signed(&key))
            .map_err(io::Error::other)?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());

        let mut tls = rustls::ServerConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.into()], key.into())
            .map_err(io::Error::other)?;
        tls.alpn_protocols = vec![PROTOCOL.to_vec()];
        tls.send_tls13_tickets = 0;
        let tls = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;

        // The server decides on each first packet at once, so the library needs no backlog.
        let mut config = ServerConfig::with_crypto(Arc::new(tls));
        config.max_incoming(1).incoming_buffer_size_total(0);
        config.transport_config(Arc::new(transport(UNAUTHENTICATED_WINDOW_BYTES)));
        Ok(Self(Arc::new(config)))
    }
}

/// Returns the settings of a minion's connection.
pub(super) fn client() -> io::Result<ClientConfig> {
    let mut transport = transport(MINION_WINDOW_BYTES);
    transport.keep_alive_interval(Some(KEEP_ALIVE_INTERVAL));
    let mut config = ClientConfig::new(client_tls()?);
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Returns the TLS settings of a minion's connection.
pub(super) fn client_tls() -> io::Result<Arc<dyn quinn_proto::crypto::ClientConfig>> {
    let mut tls = rustls::ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.enable_sni = false;
    tls.resumption = rustls::client::Resumption::disabled();
    let tls = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    Ok(Arc::new(tls))
}

/// Creates an endpoint, which accepts connections only if it has `server` settings.
///
/// Its packets have at most 1,200 bytes, which every path must carry (RFC 9000, section 14). Larger
/// ones would save about 1 %, but could be lost after a move to a network with a smaller MTU.
pub(super) fn endpoint(server: Option<&ServerSettings>) -> Endpoint {
    let discovers_mtu = false;
    Endpoint::new(Arc::default(), server.map(|settings| settings.0.clone()), discovers_mtu, None)
}

/// Returns the settings of a connection that buffers `window_bytes` from its peer. The peer may
/// open one unidirectional stream, and may send no datagrams.
pub(super) fn transport(window_bytes: u32) -> TransportConfig {
    let idle_ms = VarInt::from_u32(cast::saturating::<u32>(UNACKNOWLEDGED_MS_MAX));
    let mut config = TransportConfig::default();
    config
        .max_concurrent_uni_streams(VarInt::from_u32(1))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .receive_window(window_bytes.into())
        .stream_receive_window(MINION_WINDOW_BYTES.into())
        .max_idle_timeout(Some(idle_ms.into()))
        .congestion_controller_factory(Arc::new(super::congestion::Factory));
    config
}

/// Returns the number of written bytes that `connection` should hold at the moment.
///
/// The library keeps everything after a lost packet until its retransmission is acknowledged, which
/// takes two round trips or more.
pub(super) fn send_window(connection: &quinn_proto::Connection) -> u64 {
    let held_back = 2 * connection.congestion_state().window();
    (held_back + UNSENT_BYTES_MAX).min(MINION_WINDOW_BYTES.into())
}

/// A verifier that accepts every server. The session's handshake authenticates the master.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
