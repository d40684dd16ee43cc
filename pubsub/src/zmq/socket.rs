//! The connection between a minion and a master, over TCP or over QUIC. Both carry the same frames.

use super::frame::READY_BYTES_MAX;
use super::stream::{FrameReader, Stream, StreamError, zmtp_handshake};
use crate::quic::QuicStream;
use bytes::BytesMut;
use std::io::{self, IoSlice};
use tokio::net::TcpStream;

/// A connection to a peer on the network.
pub(super) enum PeerSocket {
    Tcp(TcpStream),
    Quic(QuicStream),
}

impl PeerSocket {
    /// Introduces this side as the ZeroMQ socket `our_type`, and returns the bytes that were read
    /// beyond the handshake. QUIC skips these two round trips, because its TLS names the protocol.
    ///
    /// Fails unless the peer is the socket `their_type`.
    pub(super) async fn greet(
        &self,
        our_type: &'static str,
        their_type: &'static str,
    ) -> Result<BytesMut, StreamError> {
        let Self::Tcp(tcp) = self else { return Ok(BytesMut::new()) };
        let mut reader = FrameReader::new(tcp, READY_BYTES_MAX);
        zmtp_handshake(&mut reader, our_type, &[], their_type).await?;
        Ok(reader.into_buffer())
    }
}

impl Stream for PeerSocket {
    async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => tcp.readable().await,
            Self::Quic(quic) => quic.readable().await,
        }
    }

    async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => tcp.writable().await,
            Self::Quic(quic) => quic.writable().await,
        }
    }

    fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => Stream::try_read(tcp, buffer),
            Self::Quic(quic) => quic.try_read(buffer),
        }
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => Stream::try_write(tcp, slices),
            Self::Quic(quic) => quic.try_write(slices),
        }
    }
}
