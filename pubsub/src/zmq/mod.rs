//! ZeroMQ: the transport between real processes.
//!
//! ```text
//!   minion                                              master
//!   DEALER ─ unix ─ proxy ══ TCP 4506 ══ proxy ─ unix ─ ROUTER   dial, request; relay (one each), mux (one for all)
//!   SUB    ─ unix ─ proxy ══ TCP 4505 ══ proxy ─ unix ─ PUB      subscribe, publish; subscriber_task (one each), pub_reader (one for all)
//! ```
//!
//! The zeromq crate is fast, and unfit to face a network: it believes lengths, keeps unbounded
//! queues, spins on a lack of descriptors, and waits for ever. So its sockets are bound to private
//! unix sockets only, and `proxy.rs` owns every TCP connection on both ends, speaks ZMTP with the
//! outside itself, and passes on clean frames.
//!
//! `limiter.rs` limits connections, `violation.rs` records which peers were refused or cut,
//! `stream.rs` and `frame.rs` are ZMTP.
//!
//! **Invariants.** `zeromq` is named in this directory only. One TCP connection is one link or one
//! subscription; nothing reconnects. Every queue between two ends is bounded in bytes. The fan-out
//! runs on a thread of its own.
//!
//! **Caveats.** One more copy of a session's bytes each way. A connection costs one descriptor,
//! because all of a port, or of a minion, share one stream behind the ZMTP proxy.

mod dial;
mod frame;
#[cfg(test)]
mod fuzz;
mod inner;
mod limiter;
mod limits;
mod mux;
mod needs;
mod proxy;
mod pub_reader;
mod publish;
mod relay;
mod request;
mod shared;
mod stream;
mod subscribe;
mod subscriber_task;
mod violation;

pub use limiter::source;
pub use limits::{ConnectionLimits, raise_descriptor_limit};
pub use needs::{Needs, Room, Shortage};
pub use violation::{News, OFFENDERS_MAX, ProxyCounters, Violation, Violations};

use inner::PrivateDirectory;
use saltern_wire::io::{
    Address, Capability, Fanout, Link, LinkReceiver, Listener, Transport, TransportError,
};
use shared::Sockets;
use std::sync::Arc;
use violation::ViolationLog;

/// The transport over ZeroMQ. Cheap to clone; clones share their directory of private sockets and
/// their counters.
#[derive(Clone)]
pub struct ZmqTransport {
    limits: ConnectionLimits,
    violation_log: ViolationLog,
    dir: Arc<PrivateDirectory>,
    sockets: Arc<Sockets>,
}

impl ZmqTransport {
    /// A transport whose ZMTP proxy has `limits`. Fails if no private directory can be made in the
    /// system's place for temporary files.
    pub fn new(limits: ConnectionLimits) -> std::io::Result<Self> {
        limits.congestion.probe();
        let dir = Arc::new(PrivateDirectory::make()?);
        let sockets = Arc::new(Sockets::new(dir.clone()));
        Ok(Self { limits, violation_log: ViolationLog::default(), dir, sockets })
    }

    /// What the ZMTP proxy did, by reason.
    pub fn counters(&self) -> Arc<ProxyCounters> {
        self.violation_log.counters.clone()
    }

    /// Who was refused or cut, and why. On a minion: which masters' addresses behaved like no
    /// master.
    pub fn violations(&self) -> Arc<Violations> {
        self.violation_log.violations.clone()
    }
}

#[async_trait::async_trait]
impl Transport for ZmqTransport {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        dial::dial(address, &self.limits, self.violation_log.clone(), &self.sockets).await
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        request::listen(bind, self.limits.clone(), self.violation_log.clone(), self.dir.clone())
            .await
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        subscribe::subscribe(
            address,
            capability,
            &self.limits,
            self.violation_log.clone(),
            &self.sockets,
        )
        .await
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        publish::fanout(bind, self.limits.clone(), self.violation_log.clone(), self.dir.clone())
            .await
    }

    fn congestion_refusal(&self) -> Option<String> {
        self.limits.congestion.refusal()
    }
}
