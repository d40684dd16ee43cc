//! The host's end of the relay: a transport whose links are streams of a tunnel.

use super::{OPENING_BYTES_MAX, Request};
use crate::error::TunnelError;
use crate::stream::{Stream, StreamReceiver, StreamSender};
use crate::tunnel::Tunnel;
use bytes::Bytes;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, LinkSender, Listener, Transport,
    TransportError,
};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use std::fmt::Display;
use std::io::ErrorKind;
use std::sync::Arc;

/// The transport of an agent that reaches its masters through the caller. It cannot listen.
pub struct TunnelTransport {
    tunnel: Tunnel,
}

/// One half of a relayed link to the master at `peer`.
struct Half<T> {
    stream: T,
    peer: Address,
}

impl TunnelTransport {
    /// Creates a transport over `tunnel`, at whose other end [`super::serve`] has to run.
    pub fn new(tunnel: Tunnel) -> Self {
        Self { tunnel }
    }

    /// Sends `request` on a new stream, and waits until the caller has connected to `peer`.
    async fn open(&self, request: Request, peer: &Address) -> Result<Stream, TransportError> {
        let failed = |error| closed(peer, error);
        let mut stream = self.tunnel.open().await.map_err(failed)?;
        stream.send(&request).await.map_err(failed)?;

        let refusal = stream.receive_bytes(OPENING_BYTES_MAX).await.map_err(failed)?;
        if !refusal.is_empty() {
            return Err(closed(peer, String::from_utf8_lossy(&refusal)));
        }
        Ok(stream)
    }
}

#[async_trait::async_trait]
impl Transport for TunnelTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        let stream = self.open(Request::Dial(address.clone()), address).await?;
        let (sender, receiver) = stream.split();
        Ok(Link {
            sender: Box::new(Half { stream: sender, peer: address.clone() }),
            receiver: Box::new(Half { stream: receiver, peer: address.clone() }),
            peer: address.to_string(),
        })
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        Err(unsupported(bind))
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        let stream = self.open(Request::Subscribe(address.clone(), capability), address).await?;
        let (_, receiver) = stream.split();
        Ok(Box::new(Half { stream: receiver, peer: address.clone() }))
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        Err(unsupported(bind))
    }
}

#[async_trait::async_trait]
impl LinkSender for Half<StreamSender> {
    async fn send(&mut self, message: Bytes) -> Result<(), TransportError> {
        self.stream.send_bytes(&message).await.map_err(|error| closed(&self.peer, error))
    }
}

#[async_trait::async_trait]
impl LinkReceiver for Half<StreamReceiver> {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        // A broadcast is the largest message on either kind of link.
        let received = self.stream.receive_bytes(FANOUT_FRAME_BYTES_MAX).await;
        received.map_err(|error| {
            if error == TunnelError::Ended {
                closed(&self.peer, "the machine that runs `saltern ssh attach` lost the master")
            } else {
                closed(&self.peer, error)
            }
        })
    }

    fn partial_bytes(&self) -> usize {
        self.stream.partial_bytes()
    }
}

fn closed(peer: &Address, cause: impl Display) -> TransportError {
    TransportError::Closed { peer: peer.to_string(), cause: cause.to_string() }
}

fn unsupported(bind: &Address) -> TransportError {
    TransportError::Address { address: bind.clone(), source: ErrorKind::Unsupported.into() }
}
