//! The master's end of the fan-out. It encrypts each broadcast once and passes it to the transport,
//! which sends it to all subscribed minions.
//!
//! The fan-out key is random, exists only in memory, and is new after every restart. After a key
//! change, frames use the new key immediately. A minion that still has the old key receives the new
//! one through its session.

use saltern_wire::MasterId;
use saltern_wire::crypto::Identity;
use saltern_wire::fanout::frame::{FrameSealer, SealError};
use saltern_wire::fanout::{Broadcast, FanoutKey};
use saltern_wire::io::{Address, Capability, Entropy, Fanout, draw};
use std::sync::Arc;

/// The sender of one master's encrypted broadcasts to its minions. One task owns it, because its
/// frames are numbered in sequence.
pub struct Publisher {
    fanout: Arc<dyn Fanout>,
    sealer: FrameSealer,
    identity: Identity,
    entropy: Arc<dyn Entropy>,
}

impl Publisher {
    /// Creates a publisher that sends on `fanout` as `master` and signs with `identity`. Fan-out
    /// keys are generated from `entropy`.
    pub fn new(
        fanout: Arc<dyn Fanout>,
        master: MasterId,
        identity: Identity,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let stream = u32::from_be_bytes(draw(&*entropy));
        let key = FanoutKey { master, epoch: 1, stream, key: draw(&*entropy) };
        let sealer = FrameSealer::new(key, identity.clone());
        Self { fanout, sealer, identity, entropy }
    }

    /// Returns the key that currently encrypts this master's broadcasts, to give to a minion that
    /// has opened a new session.
    pub fn key(&self) -> FanoutKey {
        self.sealer.key().clone()
    }

    /// Returns the number of broadcasts encrypted under the current encryption key.
    pub fn frames_sealed(&self) -> u64 {
        self.sealer.frames_sealed()
    }

    /// Encrypts `broadcast` and sends it to every subscriber, without waiting for delivery.
    ///
    /// Fails if the frame would be too large. Fails with [`SealError::Exhausted`] if the key has
    /// reached its frame limit, in which case the caller must call [`Publisher::rekey`].
    pub fn publish(&mut self, broadcast: &Broadcast) -> Result<(), SealError> {
        self.fanout.publish(self.sealer.seal(broadcast)?);
        Ok(())
    }

    /// Switches to a new random key for encrypting broadcasts, numbered with the next epoch, and
    /// returns it. The caller must send the key to every minion that may keep listening.
    ///
    /// Call this after a minion's key was revoked, and at least once an hour.
    pub fn rekey(&mut self) -> FanoutKey {
        let old = self.sealer.key();
        let key = FanoutKey {
            master: old.master,
            epoch: old.epoch.wrapping_add(1),
            stream: old.stream,
            key: draw(&*self.entropy),
        };

        self.sealer = FrameSealer::new(key.clone(), self.identity.clone());
        key
    }

    /// Issues a capability, a random token that lets one connection subscribe to the fan-out. The
    /// session that gives it to a minion must revoke it when the session ends.
    pub fn admit(&self) -> Capability {
        let capability = Capability::issue(&*self.entropy);
        self.fanout.admit(capability);
        capability
    }

    /// Revokes `capability`, and closes the connection that subscribed with it.
    pub fn revoke(&self, capability: Capability) {
        self.fanout.revoke(capability);
    }

    /// Returns the number of connections that are currently subscribed.
    pub fn subscribers(&self) -> usize {
        self.fanout.subscribers()
    }

    /// Returns the address to which minions subscribe.
    pub fn address(&self) -> Address {
        self.fanout.address()
    }
}
