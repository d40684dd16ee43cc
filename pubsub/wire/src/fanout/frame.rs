//! Encryption of fan-out frames, the messages that a master broadcasts to all its minions. Each
//! frame is encrypted with the master's fan-out key and signed with its identity key. Sizes are in
//! bytes:
//!
//! ```text
//!   frame  = header 25 · AES-256-GCM body … tag 16 · signature 64
//!   header = version 1 · master 8 · epoch 4 · stream 4 · counter 8
//! ```
//!
//! Numbers are big-endian. The nonce is `stream ‖ counter`, and the header is the associated data.
//!
//! Every accepted minion holds the fan-out key, so successful decryption does not prove who sent a
//! frame. Only the signature does. It covers everything before it and is checked first.

use crate::codec::{CodecError, decode, encode};
use crate::crypto::identity::{Identity, PublicKey, Signature};
use crate::fanout::{Broadcast, FanoutKey};
use crate::id::MasterId;
use crate::limits::FANOUT_FRAME_BYTES_MAX;
use aes_gcm::aead::{Aead, KeyInit, Payload};
use aes_gcm::{Aes256Gcm, Nonce};
use bytes::Bytes;
use std::fmt;
use std::time::Duration;

/// The format version, which is the first byte of every frame.
const VERSION: u8 = 1;

/// The domain separation string for the signature of a broadcast frame, which makes the signature
/// invalid for any other purpose.
const CONTEXT: &str = "saltern fanout frame";

/// The length of a frame's header, in bytes.
pub const FRAME_HEADER_BYTES: usize = 1 + 8 + 4 + 4 + 8;

/// The length of an ed25519 signature, in bytes.
const SIGNATURE_BYTES: usize = 64;

/// The length of the AES-GCM authentication tag, in bytes.
const TAG_BYTES: usize = 16;

/// The maximum number of broadcast frames that one AES-GCM key may encrypt. This is the limit of
/// NIST SP 800-38D, section 8.3. It is enforced even though counter nonces never repeat.
pub const FRAMES_PER_KEY_MAX: u64 = 1 << 32;

/// The time for which a minion still accepts a master's broadcasts under the previous encryption
/// key. Keys arrive on the session and broadcasts on another connection, so the new key can
/// overtake the last broadcasts under the old one.
const PREVIOUS_KEY_ACCEPTED: Duration = Duration::from_secs(30);

/// The reason why a broadcast could not be encrypted into a frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The key has already encrypted [`FRAMES_PER_KEY_MAX`] frames and must be replaced.
    #[error(
        "broadcast key {epoch} has reached its limit of {FRAMES_PER_KEY_MAX} messages and must be \
         replaced; the master replaces it automatically"
    )]
    Exhausted {
        /// The key's epoch.
        epoch: u32,
    },
    /// The frame would be too long to send.
    #[error(
        "a broadcast message of {len} bytes exceeds the limit of {max} bytes, so the master did \
         not broadcast it"
    )]
    TooLarge {
        /// The length that the frame would have, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
}

/// The unencrypted header of a frame that a master broadcasts to its minions. Its fields are
/// untrusted until the frame's signature has been checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The master that claims to have sent the frame.
    pub master: MasterId,
    /// The epoch (number) of the fan-out key that encrypted the frame.
    pub epoch: u32,
    /// The random number that the master chose when it started.
    pub stream: u32,
    /// The frame's sequence number under this key.
    pub counter: u64,
}

impl FrameHeader {
    /// Parses the header of a complete frame, without checking the signature.
    ///
    /// Fails if the frame is too short, is too long or has an unknown version.
    pub fn parse(frame: &[u8]) -> Result<Self, OpenError> {
        let len = frame.len();
        if len > FANOUT_FRAME_BYTES_MAX {
            return Err(OpenError::TooLarge { len, max: FANOUT_FRAME_BYTES_MAX });
        }
        if len < FRAME_HEADER_BYTES + TAG_BYTES + SIGNATURE_BYTES {
            return Err(OpenError::TooShort { len });
        }

        let (version, rest) = frame.split_first().ok_or(OpenError::TooShort { len })?;
        if *version != VERSION {
            return Err(OpenError::Version { found: *version });
        }

        let (master, rest) = rest.split_first_chunk().ok_or(OpenError::TooShort { len })?;
        let (epoch, rest) = rest.split_first_chunk().ok_or(OpenError::TooShort { len })?;
        let (stream, rest) = rest.split_first_chunk().ok_or(OpenError::TooShort { len })?;
        let (counter, _) = rest.split_first_chunk().ok_or(OpenError::TooShort { len })?;
        Ok(Self {
            master: MasterId(u64::from_be_bytes(*master)),
            epoch: u32::from_be_bytes(*epoch),
            stream: u32::from_be_bytes(*stream),
            counter: u64::from_be_bytes(*counter),
        })
    }

    /// Encodes the header.
    fn to_bytes(self) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [VERSION; FRAME_HEADER_BYTES];
        bytes[1..9].copy_from_slice(&self.master.0.to_be_bytes());
        bytes[9..13].copy_from_slice(&self.epoch.to_be_bytes());
        bytes[13..17].copy_from_slice(&self.stream.to_be_bytes());
        bytes[17..25].copy_from_slice(&self.counter.to_be_bytes());
        bytes
    }

    /// Returns the frame's AES-GCM nonce, which is `stream ‖ counter`.
    fn nonce(self) -> [u8; 12] {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&self.stream.to_be_bytes());
        nonce[4..].copy_from_slice(&self.counter.to_be_bytes());
        nonce
    }
}

/// The master's side of its broadcasts to minions, which encrypts frames under one key and signs
/// them. There must be only one sealer per encryption key, because two would repeat a nonce.
pub struct FrameSealer {
    key: FanoutKey,
    cipher: Aes256Gcm,
    identity: Identity,
    /// The counter of the next frame.
    counter: u64,
}

impl FrameSealer {
    /// Creates a sealer that encrypts with `key` and signs with `identity`, the master's private
    /// key. The frame counter starts at 0.
    pub fn new(key: FanoutKey, identity: Identity) -> Self {
        let cipher = Aes256Gcm::new(&key.key.into());
        Self { key, cipher, identity, counter: 0 }
    }

    /// Returns the key that encrypts the broadcasts, which the master sends to each minion through
    /// its session.
    pub fn key(&self) -> &FanoutKey {
        &self.key
    }

    /// Returns the number of broadcast frames encrypted with this key so far.
    pub fn frames_sealed(&self) -> u64 {
        self.counter
    }

    /// Encrypts and signs `broadcast`, and returns the frame to publish.
    ///
    /// Fails with `Exhausted` if the key has reached its limit of frames, and with `TooLarge` if
    /// the frame would exceed the size limit.
    pub fn seal(&mut self, broadcast: &Broadcast) -> Result<Bytes, SealError> {
        if self.counter >= FRAMES_PER_KEY_MAX {
            return Err(SealError::Exhausted { epoch: self.key.epoch });
        }

        let plaintext = encode(broadcast);
        let len = FRAME_HEADER_BYTES + plaintext.len() + TAG_BYTES + SIGNATURE_BYTES;
        if len > FANOUT_FRAME_BYTES_MAX {
            return Err(SealError::TooLarge { len, max: FANOUT_FRAME_BYTES_MAX });
        }

        let header = FrameHeader {
            master: self.key.master,
            epoch: self.key.epoch,
            stream: self.key.stream,
            counter: self.counter,
        };
        self.counter += 1;

        // Encrypt the body. The header stays readable, but is authenticated.
        let header_bytes = header.to_bytes();
        let payload = Payload { msg: &plaintext, aad: &header_bytes };
        #[expect(clippy::expect_used, reason = "AES-GCM refuses only plain texts above 64 GiB")]
        let body =
            self.cipher.encrypt(&Nonce::from(header.nonce()), payload).expect("a frame is short");

        // Append a signature over the header and the encrypted body.
        let mut frame = Vec::with_capacity(len);
        frame.extend_from_slice(&header_bytes);
        frame.extend_from_slice(&body);
        let signature = self.identity.sign(CONTEXT, &frame);
        frame.extend_from_slice(&signature.0);
        Ok(frame.into())
    }
}

impl fmt::Debug for FrameSealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FrameSealer({:?}, {} sealed)", self.key, self.counter)
    }
}

/// The reason why a minion rejected a frame that a master broadcast. The caller counts these
/// errors. A rejected frame has no effect on the next one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The frame is too short to hold a header, a tag and a signature.
    #[error(
        "the broadcast message is truncated: its length in bytes is {len}, but must be at least 105"
    )]
    TooShort {
        /// The length of the frame, in bytes.
        len: usize,
    },
    /// The frame exceeds the size limit.
    #[error(
        "a broadcast message of {len} bytes exceeds the limit of {max} bytes, so this minion \
         discarded it; the master resends missed jobs"
    )]
    TooLarge {
        /// The length of the frame, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The frame has an unknown format version, so a newer build made it.
    #[error(
        "the broadcast message has format version {found}, but this program only reads version \
         {VERSION}; upgrade Saltern on this machine"
    )]
    Version {
        /// The version byte that was read.
        found: u8,
    },
    /// The frame names a different master than the one that the minion subscribed to.
    #[error(
        "the broadcast message is from master {found}, but this minion subscribed to master \
         {expected}, so it was discarded"
    )]
    WrongMaster {
        /// The master named in the frame's header.
        found: MasterId,
        /// The master that the minion subscribed to.
        expected: MasterId,
    },
    /// The frame's signature was not made by the master.
    #[error(
        "the broadcast message was not signed by master {master}; it is corrupt or forged, and was \
         discarded"
    )]
    Forged {
        /// The master that should have signed.
        master: MasterId,
    },
    /// The master signed the frame, but the minion does not have its key. The key has either not
    /// arrived yet (`epoch > newest`) or has expired.
    #[error(
        "the broadcast message is encrypted with key {epoch}, which this minion does not have \
         (its newest is key {newest}), so it was discarded"
    )]
    UnknownEpoch {
        /// The frame's epoch.
        epoch: u32,
        /// The epoch of the newest key that the minion has.
        newest: u32,
    },
    /// The frame was already received, or is older than a frame that was.
    #[error(
        "broadcast message {counter} is a duplicate or out of order, and was discarded; expected \
         message {expected}"
    )]
    Replayed {
        /// The frame's counter.
        counter: u64,
        /// The lowest counter that is still accepted.
        expected: u64,
    },
    /// The frame's body does not decrypt under the key of its epoch.
    #[error("cannot decrypt the broadcast message with key {epoch}, so it was discarded")]
    DecryptionFailed {
        /// The frame's epoch.
        epoch: u32,
    },
    /// The decrypted body does not decode as a [`Broadcast`].
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// A minion's key for decrypting a master's broadcasts, with the counter that protects against
/// replays.
struct ReceiveKey {
    key: FanoutKey,
    cipher: Aes256Gcm,
    /// The lowest frame counter that is still accepted.
    next_counter: u64,
}

impl ReceiveKey {
    fn new(key: FanoutKey) -> Self {
        let cipher = Aes256Gcm::new(&key.key.into());
        Self { key, cipher, next_counter: 0 }
    }

    /// Returns whether `header` says that its frame was encrypted with this key.
    fn matches(&self, header: &FrameHeader) -> bool {
        self.key.epoch == header.epoch && self.key.stream == header.stream
    }
}

/// The minion's side of one master's broadcasts, which verifies and decrypts frames and rejects
/// replays. It holds the current and the previous decryption key. It reads no clock, so the caller
/// passes its monotonic time as `now`.
pub struct FrameOpener {
    /// The master's identity key, which verifies the signatures.
    public_key: PublicKey,
    current: ReceiveKey,
    /// The previous key, and the time at which it expires.
    previous: Option<(ReceiveKey, Duration)>,
}

impl FrameOpener {
    /// Creates an opener for the frames of the master with the identity `public_key`. `key` is the
    /// fan-out key that the master sent through its session.
    pub fn new(public_key: PublicKey, key: FanoutKey) -> Self {
        Self { public_key, current: ReceiveKey::new(key), previous: None }
    }

    /// Returns the master whose frames this opener accepts.
    pub fn master(&self) -> MasterId {
        self.current.key.master
    }

    /// Switches to a new key for decrypting the master's broadcasts. The previous key is accepted
    /// for another 30 seconds from `now`.
    ///
    /// Ignores a key of another master, and a key whose epoch (sequence number) is not newer,
    /// unless the master has restarted.
    pub fn rekey(&mut self, key: FanoutKey, now: Duration) {
        let master_restarted = key.stream != self.current.key.stream;
        if key.master != self.current.key.master
            || (!master_restarted && key.epoch <= self.current.key.epoch)
        {
            return;
        }

        let previous = std::mem::replace(&mut self.current, ReceiveKey::new(key));
        self.previous = Some((previous, now + PREVIOUS_KEY_ACCEPTED));
    }

    /// Verifies and decrypts one frame. `now` is the caller's monotonic time.
    ///
    /// Fails if the frame is malformed, was not signed by this master, uses an unknown or expired
    /// key, or is a replay.
    pub fn open(&mut self, frame: &[u8], now: Duration) -> Result<Broadcast, OpenError> {
        let header = FrameHeader::parse(frame)?;
        let master = self.current.key.master;
        if header.master != master {
            return Err(OpenError::WrongMaster { found: header.master, expected: master });
        }

        // Check the signature first, because every accepted minion can encrypt with the key.
        let (signed, signature) = frame
            .split_last_chunk::<SIGNATURE_BYTES>()
            .ok_or(OpenError::TooShort { len: frame.len() })?;
        self.public_key
            .verify(CONTEXT, signed, &Signature(*signature))
            .map_err(|_| OpenError::Forged { master })?;

        // Select the key that the frame names. The previous key is dropped once it has expired.
        self.previous.take_if(|(_, until)| *until <= now);

        let newest = self.current.key.epoch;
        let key = if self.current.matches(&header) {
            &mut self.current
        } else {
            match &mut self.previous {
                Some((previous, _)) if previous.matches(&header) => previous,
                Some(_) | None => {
                    return Err(OpenError::UnknownEpoch { epoch: header.epoch, newest });
                }
            }
        };

        if header.counter < key.next_counter {
            return Err(OpenError::Replayed {
                counter: header.counter,
                expected: key.next_counter,
            });
        }

        // Advance the replay counter only after the frame has decrypted.
        let (header_bytes, body) = signed
            .split_first_chunk::<FRAME_HEADER_BYTES>()
            .ok_or(OpenError::TooShort { len: frame.len() })?;
        let plaintext = key
            .cipher
            .decrypt(&Nonce::from(header.nonce()), Payload { msg: body, aad: header_bytes })
            .map_err(|_| OpenError::DecryptionFailed { epoch: header.epoch })?;
        key.next_counter = header.counter.saturating_add(1);
        Ok(decode(&plaintext)?)
    }
}

impl fmt::Debug for FrameOpener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FrameOpener({:?})", self.current.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fanout::Keepalive;
    use crate::id::ClusterId;
    use crate::time::LogicalTime;

    const NOW: Duration = Duration::from_secs(100);

    fn key(epoch: u32) -> FanoutKey {
        FanoutKey {
            master: MasterId(7),
            epoch,
            stream: 99,
            key: [u8::try_from(epoch).expect("small"); 32],
        }
    }

    fn keepalive(sequence: u64) -> Broadcast {
        Broadcast::Keepalive(Keepalive {
            cluster: ClusterId::from_bytes([4; 16]),
            sequence,
            newest_job: None,
            time: LogicalTime::ZERO,
            master_list: (1, 1),
            quorum: true,
            reconnect_window_ms: 1_000,
            next_ms: 5_000,
            unrestricted: Default::default(),
            is_overloaded: false,
            are_standbys_full: false,
            overdue: Vec::new(),
            level: crate::feature_level::LEVEL,
        })
    }

    /// Returns a master's sealer and a minion's opener that share the key of epoch 1.
    fn sealer_and_opener() -> (FrameSealer, FrameOpener) {
        let master = Identity::from_seed([1; 32]);
        let opener = FrameOpener::new(master.public_key(), key(1));
        (FrameSealer::new(key(1), master), opener)
    }

    #[test]
    fn a_frame_under_a_different_key_of_the_same_epoch_does_not_decrypt() {
        let (_, mut opener) = sealer_and_opener();
        let mut sealer =
            FrameSealer::new(FanoutKey { key: [9; 32], ..key(1) }, Identity::from_seed([1; 32]));
        let frame = sealer.seal(&keepalive(1)).expect("seal");
        assert_eq!(opener.open(&frame, NOW), Err(OpenError::DecryptionFailed { epoch: 1 }));
    }

    #[test]
    fn frames_open_in_order_and_never_twice() {
        let (mut sealer, mut opener) = sealer_and_opener();
        let first = sealer.seal(&keepalive(1)).expect("seal");
        let second = sealer.seal(&keepalive(2)).expect("seal");
        assert_eq!(opener.open(&first, NOW), Ok(keepalive(1)));
        assert_eq!(opener.open(&first, NOW), Err(OpenError::Replayed { counter: 0, expected: 1 }));
        assert_eq!(opener.open(&second, NOW), Ok(keepalive(2)));
        assert_eq!(opener.open(&first, NOW), Err(OpenError::Replayed { counter: 0, expected: 2 }));
    }

    #[test]
    fn every_changed_byte_is_refused() {
        let (mut sealer, mut opener) = sealer_and_opener();
        let frame = sealer.seal(&keepalive(1)).expect("seal");
        for at in 0..frame.len() {
            let mut corrupted = frame.to_vec();
            corrupted[at] ^= 1;
            assert!(opener.open(&corrupted, NOW).is_err(), "byte {at}");
            assert!(opener.open(&frame[..at], NOW).is_err(), "cut at {at}");
        }
        assert_eq!(opener.open(&frame, NOW), Ok(keepalive(1)), "refused frames leave no trace");
    }

    #[test]
    fn an_accepted_minion_that_knows_the_key_cannot_forge() {
        let (_, mut opener) = sealer_and_opener();
        let mut insider = FrameSealer::new(key(1), Identity::from_seed([66; 32]));
        let forged = insider.seal(&keepalive(1)).expect("seal");
        assert_eq!(opener.open(&forged, NOW), Err(OpenError::Forged { master: MasterId(7) }));
    }

    #[test]
    fn a_frame_of_another_master_is_reported_as_such() {
        let (_, mut opener) = sealer_and_opener();
        let other = FanoutKey { master: MasterId(8), ..key(1).clone() };
        let frame = FrameSealer::new(other, Identity::from_seed([1; 32]))
            .seal(&keepalive(1))
            .expect("seal");
        let expected = OpenError::WrongMaster { found: MasterId(8), expected: MasterId(7) };
        assert_eq!(opener.open(&frame, NOW), Err(expected));
    }

    #[test]
    fn the_previous_key_is_accepted_for_thirty_seconds() {
        let (mut old, mut opener) = sealer_and_opener();
        let mut new = FrameSealer::new(key(2), Identity::from_seed([1; 32]));
        let early = new.seal(&keepalive(10)).expect("seal");
        assert_eq!(opener.open(&early, NOW), Err(OpenError::UnknownEpoch { epoch: 2, newest: 1 }));

        opener.rekey(key(2), NOW);
        assert_eq!(opener.open(&early, NOW), Ok(keepalive(10)));
        let late = old.seal(&keepalive(2)).expect("seal");
        assert_eq!(opener.open(&late, NOW + Duration::from_secs(29)), Ok(keepalive(2)));
        assert_eq!(
            opener.open(&late, NOW).err(),
            Some(OpenError::Replayed { counter: 0, expected: 1 })
        );

        let later = old.seal(&keepalive(3)).expect("seal");
        let expected = OpenError::UnknownEpoch { epoch: 1, newest: 2 };
        assert_eq!(opener.open(&later, NOW + Duration::from_secs(30)), Err(expected));
    }

    #[test]
    fn an_older_key_does_not_replace_a_newer_one() {
        let (_, mut opener) = sealer_and_opener();
        opener.rekey(key(3), NOW);
        opener.rekey(key(2), NOW);
        let frame = FrameSealer::new(key(3), Identity::from_seed([1; 32]))
            .seal(&keepalive(1))
            .expect("seal");
        assert_eq!(opener.open(&frame, NOW), Ok(keepalive(1)));
    }

    #[test]
    fn sealing_fails_once_the_key_has_reached_its_frame_limit() {
        let (mut sealer, _) = sealer_and_opener();
        sealer.counter = FRAMES_PER_KEY_MAX - 1;
        assert!(sealer.seal(&keepalive(1)).is_ok());
        assert_eq!(sealer.seal(&keepalive(2)), Err(SealError::Exhausted { epoch: 1 }));
    }

    #[test]
    fn wrong_lengths_and_versions_have_their_own_errors() {
        let (_, mut opener) = sealer_and_opener();
        assert_eq!(opener.open(&[1; 104], NOW), Err(OpenError::TooShort { len: 104 }));
        assert_eq!(opener.open(&[2; 105], NOW), Err(OpenError::Version { found: 2 }));
        let len = FANOUT_FRAME_BYTES_MAX + 1;
        let expected = OpenError::TooLarge { len, max: FANOUT_FRAME_BYTES_MAX };
        assert_eq!(opener.open(&vec![1; len], NOW), Err(expected));
    }
}
