//! The handle through which the rest of the transport reads and writes a QUIC connection.

use super::connection::Connection;
use super::cuts::Cuts;
use bytes::BytesMut;
use std::io::{self, IoSlice};
use std::sync::Arc;

/// An ordered stream of bytes in both directions, with the interface of a tokio socket. Dropping it
/// closes the connection after the written bytes have arrived.
///
/// Every method fails once the connection has ended, but bytes that have arrived can still be read.
/// The error kind `InvalidData` means that the peer has violated the protocol.
pub(crate) struct QuicStream(pub(super) Arc<Connection>);

impl QuicStream {
    /// Waits until the QUIC handshake is complete.
    pub(super) async fn established(&self) -> io::Result<()> {
        self.0.wait_until(|status| status.outgoing.is_some()).await
    }

    /// Makes the drop of this stream record in `cuts` whether its connection was cut.
    pub(crate) fn count_in(&self, cuts: Cuts) {
        self.0.count_in(cuts);
    }

    /// Waits until a read may succeed. Cancel safe.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.wait_until(|status| status.is_readable).await
    }

    /// Waits until a write may succeed. Cancel safe.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        self.0.wait_until(|status| status.is_writable).await
    }

    /// Fills the spare capacity of `buffer` without blocking, and returns the number of bytes read.
    /// Zero means that the peer has closed the stream.
    pub(crate) fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.0.try_read(buffer)
    }

    /// Writes as much of `slices` as possible without blocking, and returns the number of bytes.
    pub(crate) fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write(slices)
    }
}

impl Drop for QuicStream {
    fn drop(&mut self) {
        self.0.finish();
    }
}
