//! Counters of rejected handshakes and session messages, by reason. A master rejects unknown peers
//! and modified messages, and a minion rejects peers that pose as a master.
//!
//! The reasons are a small fixed set of strings, suitable as a metrics label. Fan-out frames have
//! their own counters in [`crate::subscriber::RefusedFrames`].

use crate::channel::SessionError;
use saltern_system::lock::Mutex;
use saltern_wire::handshake::HandshakeError;
use std::collections::BTreeMap;

impl SessionError {
    /// Returns the metrics label for the reason why the peer or its message was rejected. Returns
    /// `None` if nothing was rejected, because the link merely failed or the master was busy.
    #[must_use]
    pub fn refusal(&self) -> Option<&'static str> {
        Some(match self {
            Self::Transport(_) | Self::SendInterrupted { .. } | Self::Slot { .. } => return None,
            Self::Handshake { source, .. } => match source {
                HandshakeError::Version { .. } => "version",
                HandshakeError::WrongCa { .. } => "wrong_ca",
                HandshakeError::NotCertified(_) => "not_certified",
                HandshakeError::WrongCluster { .. } => "wrong_cluster",
                HandshakeError::OldGeneration { .. } => "old_generation",
                HandshakeError::Forged { .. } => "forged",
                HandshakeError::Tampered { .. } => "handshake_tampered",
                HandshakeError::Malformed { .. } => "handshake_malformed",
            },
            Self::Cipher { .. } => "message_tampered",
            Self::Chunks { .. } | Self::Codec { .. } => "message_malformed",
            Self::Large { .. } | Self::Complex { .. } => "message_large",
        })
    }
}

/// Counters of rejected handshakes and session messages, by reason. A process has one instance, and
/// the code that handles a [`SessionError`] records the error here.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<&'static str, u64>>);

impl Refusals {
    /// Counts `error` if it means that a peer or a message was rejected. Other errors are ignored.
    pub fn record(&self, error: &SessionError) {
        if let Some(reason) = error.refusal() {
            *self.0.lock().entry(reason).or_default() += 1;
        }
    }

    /// Returns each reason that has occurred, with its count.
    #[must_use]
    pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
        self.0.lock().iter().map(|(reason, count)| (*reason, *count)).collect()
    }
}
