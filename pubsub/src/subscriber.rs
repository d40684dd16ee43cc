//! The minion's end of a master's fan-out. It verifies and decrypts frames, passes on the genuine
//! broadcasts, and counts the rejected frames.
//!
//! Keys arrive on the session and frames on another connection, so the first frames under a new key
//! may arrive before the key. If the master's signature on such a frame is valid, the frame is
//! parked here until the key arrives. The parked frames are limited in total size.

use crate::channel::CHUNK_BYTES;
use bytes::Bytes;
use saltern_wire::crypto::PublicKey;
use saltern_wire::fanout::frame::{FrameOpener, OpenError};
use saltern_wire::fanout::{Broadcast, FanoutKey};
use saltern_wire::io::{Clock, LinkReceiver, Transport, TransportError};
use saltern_wire::limits::FANOUT_FRAME_BYTES_MAX;
use saltern_wire::session::FanoutGrant;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum total size of the broadcast frames that wait for their decryption key to arrive, in
/// bytes. It allows for a few of the largest frames, or a few hundred ordinary ones.
///
/// A key arrives less than a second after its first frame. Jobs in frames that do not fit are
/// recovered when the master offers its open jobs again.
const PARKED_BYTES_MAX: usize = 4 * FANOUT_FRAME_BYTES_MAX;

/// Counters of the fan-out frames that a minion rejected, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RefusedFrames {
    /// The number of frames that were too short or too long, had another version, or held no valid
    /// broadcast.
    pub malformed: u64,
    /// The number of frames that named another master.
    pub wrong_master: u64,
    /// The number of frames that the master had not signed, or that did not decrypt under its key.
    pub forged: u64,
    /// The number of broadcast frames whose decryption key had expired or had not arrived.
    pub unknown_epoch: u64,
    /// The number of frames that were duplicates or out of order.
    pub replayed: u64,
}

impl RefusedFrames {
    /// Returns the number of rejected frames, for all reasons together.
    pub fn total(&self) -> u64 {
        self.malformed + self.wrong_master + self.forged + self.unknown_epoch + self.replayed
    }
}

/// A minion's subscription to the broadcasts of one master.
pub struct Subscriber {
    link: Box<dyn LinkReceiver>,
    opener: FrameOpener,
    clock: Arc<dyn Clock>,
    /// Broadcast frames that wait for their decryption key to arrive.
    parked: VecDeque<Bytes>,
    parked_bytes: usize,
    /// Decrypted broadcasts that the caller has not received yet.
    ready: VecDeque<Broadcast>,
    refused: RefusedFrames,
    /// The number of bytes of an incomplete frame that [`Subscriber::poll_progress`] has reported
    /// since the last genuine broadcast.
    reported_bytes: usize,
    /// Whether a frame has been parked since [`Subscriber::poll_progress`] was last called.
    has_parked: bool,
}

impl Subscriber {
    /// Subscribes to a master's broadcasts, using the address, one-time access token and decryption
    /// key in `grant`. `public_key` is the certified signing key of the master that sent the grant.
    ///
    /// Fails if the transport cannot subscribe at that address.
    pub async fn open(
        transport: &dyn Transport,
        grant: &FanoutGrant,
        public_key: PublicKey,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, TransportError> {
        let link = transport.subscribe(&grant.address, grant.capability).await?;
        let opener = FrameOpener::new(public_key, grant.key.clone());
        Ok(Self {
            link,
            opener,
            clock,
            parked: VecDeque::new(),
            parked_bytes: 0,
            ready: VecDeque::new(),
            refused: RefusedFrames::default(),
            reported_bytes: 0,
            has_parked: false,
        })
    }

    /// Waits for the next genuine broadcast. This method is cancel safe.
    ///
    /// Fails if the connection is lost, which ends the subscription.
    pub async fn recv(&mut self) -> Result<Broadcast, TransportError> {
        loop {
            if let Some(broadcast) = self.ready.pop_front() {
                self.reported_bytes = 0;
                return Ok(broadcast);
            }
            let frame = self.link.recv().await?;
            self.handle_frame(frame);
        }
    }

    /// Returns whether another [`CHUNK_BYTES`] of an incomplete frame have arrived since this
    /// method last returned `true`, or a signed frame whose key is still on its way.
    ///
    /// These bytes are not authenticated yet. Only a genuine frame resets the count, so forged
    /// bytes can count as progress at most `FANOUT_FRAME_BYTES_MAX / CHUNK_BYTES` times in a row.
    pub fn poll_progress(&mut self) -> bool {
        let arrived = self.link.partial_bytes();
        let has_advanced = arrived >= self.reported_bytes + CHUNK_BYTES;
        if has_advanced {
            self.reported_bytes = arrived;
        }
        std::mem::take(&mut self.has_parked) || has_advanced
    }

    /// Installs a new key for decrypting broadcasts, which the master sent through the session, and
    /// decrypts the frames that were waiting for it.
    pub fn rekey(&mut self, key: FanoutKey) {
        self.opener.rekey(key, self.clock.monotonic());
        self.parked_bytes = 0;
        for frame in std::mem::take(&mut self.parked) {
            self.handle_frame(frame);
        }
    }

    /// Returns the counts of the frames that were rejected so far.
    pub fn refused(&self) -> RefusedFrames {
        self.refused
    }

    /// Decrypts `frame` and queues its broadcast. If the frame's decryption key has not arrived
    /// yet, stores the frame for later, as far as space allows. Any other frame that does not open
    /// is counted as rejected.
    fn handle_frame(&mut self, frame: Bytes) {
        let error = match self.opener.open(&frame, self.clock.monotonic()) {
            Ok(broadcast) => {
                self.ready.push_back(broadcast);
                return;
            }
            Err(error) => error,
        };

        match error {
            // An epoch numbers a broadcast key. A newer one means that the key is still on its way.
            OpenError::UnknownEpoch { epoch, newest }
                if epoch > newest && self.parked_bytes + frame.len() <= PARKED_BYTES_MAX =>
            {
                self.parked_bytes += frame.len();
                self.parked.push_back(frame);
                self.has_parked = true;
                return;
            }
            OpenError::UnknownEpoch { .. } => self.refused.unknown_epoch += 1,
            OpenError::TooShort { .. }
            | OpenError::TooLarge { .. }
            | OpenError::Version { .. }
            | OpenError::Codec(_) => self.refused.malformed += 1,
            OpenError::WrongMaster { .. } => self.refused.wrong_master += 1,
            OpenError::Forged { .. } | OpenError::DecryptionFailed { .. } => {
                self.refused.forged += 1
            }
            OpenError::Replayed { .. } => self.refused.replayed += 1,
        }

        // Every refusal is counted but few are logged, so that an attacker cannot flood the log.
        let total = self.refused.total();
        if total.is_power_of_two() {
            tracing::warn!(
                master = %self.opener.master(),
                %error,
                total,
                "discarded a broadcast message from the master; the master resends jobs that this \
                 minion misses, so no action is needed unless this repeats"
            );
        }
    }
}
