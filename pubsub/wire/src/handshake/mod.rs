//! The handshake that opens a session. A minion and a master prove their identities to each other,
//! and agree on keys that only they have.
//!
//! ```text
//!   Noise_XX_25519_AESGCM_SHA256
//!   minion (Initiator)                                     master (Responder)
//!     hello            → e · version
//!                      ← e, ee, s, es · certificate, CA key, signature      handle_hello
//!     handle_answer    → s, se · version, id, public key, signature         handle_proof
//! ```
//!
//! The Noise static keys are generated afresh for every session. Each side binds its static key to
//! its ed25519 identity with a signature in its payload. The signature covers the static key and
//! the handshake hash up to that point. The hash differs between sessions and between the two
//! roles, so a recorded handshake cannot be replayed.
//!
//! The minion sends its id only after it has checked the master. It checks the CA's fingerprint
//! against the pinned one, then the certificate, then the cluster and generation, and then the
//! signature. The session keys leave this module only after all checks have passed.
//!
//! This module does not support trust on first use. It rejects unknown versions, and identities
//! that the other side did not prove.

mod noise;
pub mod slot;

pub use noise::{CipherError, ReceiveCipher, SendCipher};

use crate::Decoder;
use crate::codec::{CodecError, Encoded, decode_bounded, encode};
use crate::crypto::identity::{
    Fingerprint, Identity, PublicKey, Signature, SignatureError, Signed, Verified,
};
use crate::handshake::slot::Ticket;
use crate::id::{ClusterId, MinionId};
use crate::io::Entropy;
use crate::limits::NOISE_MESSAGE_BYTES_MAX;
use crate::master::Certificate;
use noise::Noise;
use serde::{Deserialize, Serialize};

/// The version of the session protocol that this build speaks. It is the first byte of the payload
/// of the first handshake message.
pub const SESSION_VERSION: u8 = 1;

/// The context string of the master's handshake signature, which makes it invalid for any other
/// purpose.
const MASTER_CONTEXT: &str = "saltern session master";

/// The context string of the minion's handshake signature, which makes it invalid for any other
/// purpose.
const MINION_CONTEXT: &str = "saltern session minion";

/// The reason why the handshake between a minion and a master failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The peer speaks another version of the session protocol.
    #[error(
        "the peer uses session protocol version {found}, but this program uses version \
         {SESSION_VERSION}; upgrade Saltern on the machine with the lower version"
    )]
    Version {
        /// The version that was read.
        found: u8,
    },
    /// The master's CA is not the CA that the minion has pinned.
    #[error(
        "the master's cluster CA has the fingerprint {found}, but this minion only trusts \
         {expected}; check `master` and `ca_fingerprint` in the minion's configuration"
    )]
    WrongCa {
        /// The pinned fingerprint.
        expected: Fingerprint,
        /// The fingerprint of the CA that the master presented.
        found: Fingerprint,
    },
    /// The master's certificate was not issued by the CA that the master presented.
    #[error(
        "the master's certificate was not issued by the cluster CA: {0}; that master may be an \
         impostor, so check `master` in the minion's configuration"
    )]
    NotCertified(SignatureError),
    /// The master has the right CA, but belongs to another cluster.
    #[error(
        "the master belongs to cluster {found}, but this minion belongs to cluster {expected}; \
         check `master` in the minion's configuration"
    )]
    WrongCluster {
        /// The minion's cluster.
        expected: ClusterId,
        /// The cluster in the certificate.
        found: ClusterId,
    },
    /// The master's certificate was issued before a restore or recovery that fenced it.
    #[error(
        "the master's certificate predates a restore or recovery of the cluster and is no longer \
         trusted (generation {found}, minimum {lowest}); stop that master, or join it to the \
         cluster again"
    )]
    OldGeneration {
        /// The lowest generation that the minion accepts.
        lowest: u64,
        /// The generation in the certificate.
        found: u64,
    },
    /// The peer's handshake signature was not made by the identity key that it claimed.
    #[error(
        "the {role} did not prove that it owns the key {claimed}; it may be an impostor, so the \
         connection was refused"
    )]
    Forged {
        /// The peer's role, `master` or `minion`.
        role: &'static str,
        /// The fingerprint of the key that the peer claimed.
        claimed: Fingerprint,
    },
    /// A message was modified in transit, or is not a handshake message.
    #[error(
        "cannot decrypt handshake message {step}: it was altered in transit, or the peer is not a \
         Saltern program"
    )]
    Tampered {
        /// The number of the handshake message, from 1 to 3.
        step: u8,
    },
    /// A message's payload does not parse.
    #[error("handshake message {step} is malformed: {cause}")]
    Malformed {
        /// The number of the handshake message, from 1 to 3.
        step: u8,
        /// The parser's error.
        cause: CodecError,
    },
}

/// The payload of the second handshake message, with which the master proves its identity.
#[derive(Serialize, Deserialize)]
struct MasterProof {
    certificate: Signed<Certificate>,
    ca: PublicKey,
    signature: Signature,
}

impl Encoded for MasterProof {
    const KIND: u8 = 32;
    const DECODER: Decoder = Decoder::STRANGER;
}

/// The payload of the third handshake message, with which the minion proves its identity.
#[derive(Serialize, Deserialize)]
struct MinionProof {
    minion: MinionId,
    public_key: PublicKey,
    signature: Signature,
}

impl Encoded for MinionProof {
    const KIND: u8 = 33;
    const DECODER: Decoder = Decoder::STRANGER;
}

/// The conditions that a master must meet for a minion to open a session with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterRequirements {
    /// The fingerprint of the cluster CA, from the configuration or the join token.
    pub ca: Fingerprint,
    /// The id of the minion's cluster, or `None` if the minion has not learned it yet.
    ///
    /// A master of another cluster passes the handshake if its generation is above
    /// `generation_min`, because that cluster may have been restored from this one. Such a master
    /// must then present a master list that succeeds the minion's.
    pub cluster: Option<ClusterId>,
    /// The lowest cluster generation to accept, which is that of the newest master list that the
    /// minion has seen.
    pub generation_min: u64,
}

/// A master that has proved its identity in the handshake.
#[derive(Debug, Clone)]
pub struct ProvenMaster {
    /// The master's certificate, verified against `ca`.
    pub certificate: Verified<Certificate>,
    /// The public key of the cluster CA. Its fingerprint matches the one that the minion has
    /// pinned.
    pub ca: PublicKey,
}

/// A minion that has proved in the handshake that it owns a key. The caller must still check in the
/// replicated state that this key is accepted for the claimed id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenMinion {
    /// The id that the minion claims.
    pub minion: MinionId,
    /// The public key whose ownership the minion proved.
    pub public_key: PublicKey,
}

/// The result of a successful handshake: the authenticated peer, and the two halves of the
/// encrypted channel.
#[derive(Debug)]
pub struct Established<P> {
    /// The other side.
    pub peer: P,
    /// The cipher that encrypts outgoing messages.
    pub sender: SendCipher,
    /// The cipher that decrypts incoming messages.
    pub receiver: ReceiveCipher,
}

/// The minion's side of the session handshake.
#[derive(Debug)]
pub struct Initiator {
    noise: Noise,
    identity: Identity,
    minion: MinionId,
    requirements: MasterRequirements,
}

impl Initiator {
    /// Starts a handshake for `minion`, whose private key is `identity`. The master must meet
    /// `requirements`. The ephemeral and static Noise keys come from `entropy`.
    pub fn new(
        identity: Identity,
        minion: MinionId,
        requirements: MasterRequirements,
        entropy: &dyn Entropy,
    ) -> Self {
        Self { noise: Noise::initiator(entropy), identity, minion, requirements }
    }

    /// Returns the first handshake message, to send to the master.
    ///
    /// Fails if it was already written.
    pub fn hello(&mut self) -> Result<Vec<u8>, HandshakeError> {
        self.noise.write(1, &[SESSION_VERSION])
    }

    /// Returns the first handshake message, including the `ticket` that a busy master issued when
    /// it told this minion to come back later. Send it only to that master, because others might
    /// mistake it for another protocol version.
    ///
    /// Fails if the first message was already written.
    pub fn hello_at_slot(&mut self, ticket: Ticket) -> Result<Vec<u8>, HandshakeError> {
        let mut payload = vec![SESSION_VERSION];
        payload.extend_from_slice(&ticket.to_bytes());
        self.noise.write(1, &payload)
    }

    /// Checks the master's reply to the hello. Returns the third and last handshake message, to
    /// send to the master, and the established session.
    ///
    /// Fails if the reply was modified or is malformed, or if the master does not meet the minion's
    /// requirements or does not prove its identity.
    pub fn handle_answer(
        mut self,
        message: &[u8],
    ) -> Result<(Vec<u8>, Established<ProvenMaster>), HandshakeError> {
        // The master signed the handshake hash as it was before its own message.
        let hash = self.noise.hash();
        let body = self.noise.read(2, message)?;
        let proof: MasterProof = decode_payload(2, &body)?;
        let peer = self.verify_master(&proof, &hash)?;

        // The master is genuine, so the minion can reveal its id and prove its own identity.
        let hash = self.noise.hash();
        let signature =
            self.identity.sign(MINION_CONTEXT, &binding_message(&hash, self.noise.own_static()));
        let proof =
            MinionProof { minion: self.minion, public_key: self.identity.public_key(), signature };
        let final_message = self.noise.write(3, &encode(&proof))?;

        let (sender, receiver) = self.noise.split(3)?;
        Ok((final_message, Established { peer, sender, receiver }))
    }

    /// Checks the master's CA, certificate, cluster, generation and signature, in this order.
    /// `hash` is the handshake hash that the master must have signed.
    fn verify_master(
        &self,
        proof: &MasterProof,
        hash: &[u8; 32],
    ) -> Result<ProvenMaster, HandshakeError> {
        let expected = self.requirements.ca;
        let found = proof.ca.fingerprint();
        if found != expected {
            return Err(HandshakeError::WrongCa { expected, found });
        }

        let certificate =
            proof.certificate.verify(&proof.ca).map_err(HandshakeError::NotCertified)?;

        // Another cluster with the same CA and a higher generation may have been restored from
        // the minion's cluster, so it passes here. Its master list must confirm that before the
        // minion trusts anything else from it.
        if let Some(expected) = self.requirements.cluster
            && expected != certificate.cluster
            && certificate.generation <= self.requirements.generation_min
        {
            return Err(HandshakeError::WrongCluster { expected, found: certificate.cluster });
        }
        if certificate.generation < self.requirements.generation_min {
            let lowest = self.requirements.generation_min;
            return Err(HandshakeError::OldGeneration { lowest, found: certificate.generation });
        }

        // The certified key must have signed this handshake and the master's Noise static key,
        // which arrived in handshake message 2.
        let remote = self.noise.remote_static(2)?;
        certificate
            .public_key
            .verify(MASTER_CONTEXT, &binding_message(hash, &remote), &proof.signature)
            .map_err(|_| HandshakeError::Forged {
                role: "master",
                claimed: certificate.public_key.fingerprint(),
            })?;

        Ok(ProvenMaster { certificate, ca: proof.ca })
    }
}

/// The master's side of the session handshake.
#[derive(Debug)]
pub struct Responder {
    noise: Noise,
    identity: Identity,
    certificate: Signed<Certificate>,
    ca: PublicKey,
}

impl Responder {
    /// Starts a handshake for a master whose private key is `identity`. `certificate` is its
    /// certificate, issued by `ca`. The Noise keys come from `entropy`.
    pub fn new(
        identity: Identity,
        certificate: Signed<Certificate>,
        ca: PublicKey,
        entropy: &dyn Entropy,
    ) -> Self {
        Self { noise: Noise::responder(entropy), identity, certificate, ca }
    }

    /// Reads the minion's first message and returns the master's reply, which proves the master's
    /// identity.
    ///
    /// Fails if the message is malformed or has another protocol version.
    pub fn handle_hello(&mut self, message: &[u8]) -> Result<Vec<u8>, HandshakeError> {
        let version = self.noise.read(1, message)?;
        match version.as_slice() {
            [SESSION_VERSION] => {}
            // The caller has already checked the ticket.
            [SESSION_VERSION, ..] if Ticket::in_hello(message).is_some() => {}
            [found, ..] => return Err(HandshakeError::Version { found: *found }),
            [] => return Err(HandshakeError::Malformed { step: 1, cause: CodecError::Short }),
        }

        let hash = self.noise.hash();
        let signature =
            self.identity.sign(MASTER_CONTEXT, &binding_message(&hash, self.noise.own_static()));
        let proof = MasterProof { certificate: self.certificate.clone(), ca: self.ca, signature };
        self.noise.write(2, &encode(&proof))
    }

    /// Reads the minion's final message and returns the established session.
    ///
    /// Fails if the message was modified or is malformed, or with `Forged` if the minion did not
    /// prove that it owns its key.
    pub fn handle_proof(
        mut self,
        message: &[u8],
    ) -> Result<Established<ProvenMinion>, HandshakeError> {
        let hash = self.noise.hash();
        let body = self.noise.read(3, message)?;
        let proof: MinionProof = decode_payload(3, &body)?;

        // The minion's key must have signed this handshake and the minion's Noise static key.
        let remote = self.noise.remote_static(3)?;
        proof
            .public_key
            .verify(MINION_CONTEXT, &binding_message(&hash, &remote), &proof.signature)
            .map_err(|_| HandshakeError::Forged {
                role: "minion",
                claimed: proof.public_key.fingerprint(),
            })?;

        let (sender, receiver) = self.noise.split(3)?;
        let peer = ProvenMinion { minion: proof.minion, public_key: proof.public_key };
        Ok(Established { peer, sender, receiver })
    }
}

/// Returns the bytes that a peer signs to bind its Noise static key to its identity. Both parts
/// have a fixed length, so the concatenation is unambiguous.
fn binding_message(hash: &[u8; 32], noise_static: &[u8; 32]) -> [u8; 64] {
    let mut bytes = [0; 64];
    bytes[..32].copy_from_slice(hash);
    bytes[32..].copy_from_slice(noise_static);
    bytes
}

/// Decodes the payload of handshake message number `step`.
fn decode_payload<T: Encoded>(step: u8, body: &[u8]) -> Result<T, HandshakeError> {
    decode_bounded(body, NOISE_MESSAGE_BYTES_MAX)
        .map_err(|cause| HandshakeError::Malformed { step, cause })
}

#[cfg(all(test, feature = "fuzzing"))]
mod fuzz;
#[cfg(test)]
mod tests;

#[cfg(test)]
saltern_formats::fixtures!(
    crate::codec,
    "wire-master-proof" => MasterProof,
    "wire-minion-proof" => MinionProof,
);
