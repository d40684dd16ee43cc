//! Tests that genuine peers complete the handshake, and that all others are rejected with the right
//! error.

use super::*;
use crate::id::MasterId;
use parking_lot::Mutex;

/// A deterministic source of entropy. Successive calls give different bytes, but the same seed
/// gives the same sequence.
struct SeededEntropy(Mutex<u8>);

impl Entropy for SeededEntropy {
    fn fill(&self, out: &mut [u8]) {
        let mut next = self.0.lock();
        for byte in out {
            *next = next.wrapping_mul(31).wrapping_add(7);
            *byte = *next;
        }
    }
}

fn entropy(seed: u8) -> SeededEntropy {
    SeededEntropy(Mutex::new(seed))
}

fn cluster() -> ClusterId {
    ClusterId::from_bytes([5; 16])
}

fn certificate(identity: &Identity, generation: u64, ca: &Identity) -> Signed<Certificate> {
    let certificate = Certificate {
        cluster: cluster(),
        master: MasterId(1),
        name: "m1".into(),
        public_key: identity.public_key(),
        generation,
    };
    Signed::new(&certificate, ca)
}

/// The keys of a CA, a master and a minion, and the minion's id. The master's certificate and the
/// minion's lowest accepted generation are both 3.
struct HandshakePeers {
    ca: Identity,
    master: Identity,
    minion: Identity,
    id: MinionId,
}

fn test_peers() -> HandshakePeers {
    HandshakePeers {
        ca: Identity::from_seed([1; 32]),
        master: Identity::from_seed([2; 32]),
        minion: Identity::from_seed([3; 32]),
        id: MinionId::new("web-1").expect("valid"),
    }
}

impl HandshakePeers {
    fn requirements(&self) -> MasterRequirements {
        MasterRequirements {
            ca: self.ca.public_key().fingerprint(),
            cluster: Some(cluster()),
            generation_min: 3,
        }
    }

    fn initiator(&self) -> Initiator {
        Initiator::new(self.minion.clone(), self.id.clone(), self.requirements(), &entropy(11))
    }

    fn responder(&self) -> Responder {
        let certificate = certificate(&self.master, 3, &self.ca);
        Responder::new(self.master.clone(), certificate, self.ca.public_key(), &entropy(22))
    }

    /// Runs the first two messages of a handshake, and returns whether the minion (`initiator`)
    /// accepts the master (`responder`).
    fn verify_master(
        &self,
        mut initiator: Initiator,
        mut responder: Responder,
    ) -> Result<ProvenMaster, HandshakeError> {
        let hello = initiator.hello().expect("hello");
        let answer = responder.handle_hello(&hello).expect("answer");
        initiator.handle_answer(&answer).map(|(_, established)| established.peer)
    }
}

#[test]
fn genuine_peers_complete_the_handshake_and_exchange_messages() {
    let peers = test_peers();
    let mut initiator = peers.initiator();
    let mut responder = peers.responder();
    let hello = initiator.hello().expect("hello");
    let answer = responder.handle_hello(&hello).expect("answer");
    let (proof, mut minion) = initiator.handle_answer(&answer).expect("master accepted");
    let mut master = responder.handle_proof(&proof).expect("minion accepted");

    assert_eq!(
        master.peer,
        ProvenMinion { minion: peers.id.clone(), public_key: peers.minion.public_key() }
    );
    assert_eq!(minion.peer.certificate.public_key, peers.master.public_key());
    assert_eq!(minion.peer.ca, peers.ca.public_key());

    for text in [b"one".as_slice(), b"", &[7; NOISE_BODY]] {
        let up = minion.sender.encrypt(text).expect("encrypt");
        assert_eq!(master.receiver.decrypt(&up).expect("decrypt"), text);
        let down = master.sender.encrypt(text).expect("encrypt");
        assert_eq!(minion.receiver.decrypt(&down).expect("decrypt"), text);
    }
}

const NOISE_BODY: usize = crate::limits::NOISE_BODY_BYTES_MAX;

#[test]
fn the_same_entropy_gives_the_same_bytes() {
    let peers = test_peers();
    let run = || {
        let mut initiator = peers.initiator();
        let mut responder = peers.responder();
        let hello = initiator.hello().expect("hello");
        let answer = responder.handle_hello(&hello).expect("answer");
        let (proof, _) = initiator.handle_answer(&answer).expect("accepted");
        (hello, answer, proof)
    };
    assert_eq!(run(), run());
}

#[test]
fn session_messages_decrypt_only_once_and_in_order() {
    let peers = test_peers();
    let mut initiator = peers.initiator();
    let mut responder = peers.responder();
    let answer = responder.handle_hello(&initiator.hello().expect("hello")).expect("answer");
    let (proof, mut minion) = initiator.handle_answer(&answer).expect("accepted");
    let mut master = responder.handle_proof(&proof).expect("accepted");

    let first = minion.sender.encrypt(b"first").expect("encrypt");
    let second = minion.sender.encrypt(b"second").expect("encrypt");
    assert_eq!(master.receiver.decrypt(&second), Err(CipherError::Tampered { nonce: 0 }), "moved");
    assert!(master.receiver.decrypt(&first).is_ok());
    assert_eq!(
        master.receiver.decrypt(&first),
        Err(CipherError::Tampered { nonce: 1 }),
        "repeated"
    );
    assert!(minion.receiver.decrypt(&second).is_err(), "reflected");

    let large = minion.sender.encrypt(&vec![0; NOISE_BODY + 1]);
    assert_eq!(large, Err(CipherError::TooLarge { len: NOISE_BODY + 1, max: NOISE_BODY }));
}

#[test]
fn a_master_of_another_ca_is_refused() {
    let peers = test_peers();
    let other = Identity::from_seed([9; 32]);
    let certificate = certificate(&peers.master, 3, &other);
    let responder =
        Responder::new(peers.master.clone(), certificate, other.public_key(), &entropy(22));
    let expected = peers.ca.public_key().fingerprint();
    let found = other.public_key().fingerprint();
    assert_eq!(
        peers.verify_master(peers.initiator(), responder).err(),
        Some(HandshakeError::WrongCa { expected, found })
    );
}

#[test]
fn a_certificate_that_the_ca_did_not_sign_is_refused() {
    let peers = test_peers();
    let self_made = certificate(&peers.master, 3, &Identity::from_seed([9; 32]));
    let responder =
        Responder::new(peers.master.clone(), self_made, peers.ca.public_key(), &entropy(22));
    let expected = HandshakeError::NotCertified(SignatureError::Forged);
    assert_eq!(peers.verify_master(peers.initiator(), responder).err(), Some(expected));
}

#[test]
fn a_stolen_certificate_does_not_help_without_its_key() {
    let peers = test_peers();
    let thief = Identity::from_seed([66; 32]);
    let certificate = certificate(&peers.master, 3, &peers.ca);
    let responder = Responder::new(thief, certificate, peers.ca.public_key(), &entropy(22));
    let expected =
        HandshakeError::Forged { role: "master", claimed: peers.master.public_key().fingerprint() };
    assert_eq!(peers.verify_master(peers.initiator(), responder).err(), Some(expected));
}

/// Checks which cluster ids and generations a minion (the initiator) accepts in a master's
/// certificate. The test master has generation 3. A generation is fenced if it is below the
/// minion's `generation_min`.
#[test]
fn another_cluster_and_a_fenced_generation_are_refused() {
    let peers = test_peers();

    // The master belongs to another cluster of the same generation.
    let elsewhere = ClusterId::from_bytes([6; 16]);
    let requirements = MasterRequirements { cluster: Some(elsewhere), ..peers.requirements() };
    let initiator =
        Initiator::new(peers.minion.clone(), peers.id.clone(), requirements, &entropy(11));
    let expected = HandshakeError::WrongCluster { expected: elsewhere, found: cluster() };
    assert_eq!(peers.verify_master(initiator, peers.responder()).err(), Some(expected));

    // A master of another cluster with a higher generation passes, because its cluster may have
    // been restored from the minion's. Its master list is checked later.
    let requirements =
        MasterRequirements { cluster: Some(elsewhere), generation_min: 2, ..peers.requirements() };
    let initiator =
        Initiator::new(peers.minion.clone(), peers.id.clone(), requirements, &entropy(11));
    assert!(peers.verify_master(initiator, peers.responder()).is_ok(), "it may be a successor");

    // The master's certificate is older than the lowest generation that the minion accepts.
    let requirements = MasterRequirements { generation_min: 4, ..peers.requirements() };
    let initiator =
        Initiator::new(peers.minion.clone(), peers.id.clone(), requirements, &entropy(11));
    let expected = HandshakeError::OldGeneration { lowest: 4, found: 3 };
    assert_eq!(peers.verify_master(initiator, peers.responder()).err(), Some(expected));

    // The minion has not learned its cluster's id yet.
    let requirements = MasterRequirements { cluster: None, ..peers.requirements() };
    let initiator =
        Initiator::new(peers.minion.clone(), peers.id.clone(), requirements, &entropy(11));
    assert!(
        peers.verify_master(initiator, peers.responder()).is_ok(),
        "a minion that does not know its cluster yet"
    );
}

#[test]
fn a_minion_that_claims_another_minions_key_is_refused() {
    let peers = test_peers();
    let mut responder = peers.responder();
    let mut noise = Noise::initiator(&entropy(11));
    let answer = responder
        .handle_hello(&noise.write(1, &[SESSION_VERSION]).expect("hello"))
        .expect("answer");
    noise.read(2, &answer).expect("read");

    // The thief signs with its own key, but presents the real minion's public key.
    let thief = Identity::from_seed([66; 32]);
    let signature = thief.sign(MINION_CONTEXT, &binding_message(&noise.hash(), noise.own_static()));
    let claimed = peers.minion.public_key();
    let proof = MinionProof { minion: peers.id.clone(), public_key: claimed, signature };
    let message = noise.write(3, &encode(&proof)).expect("write");
    let expected = HandshakeError::Forged { role: "minion", claimed: claimed.fingerprint() };
    assert_eq!(responder.handle_proof(&message).err(), Some(expected));
}

#[test]
fn recorded_messages_cannot_be_replayed_in_another_session() {
    let peers = test_peers();
    let mut initiator = peers.initiator();
    let mut responder = peers.responder();
    let hello = initiator.hello().expect("hello");
    let answer = responder.handle_hello(&hello).expect("answer");
    let (proof, _) = initiator.handle_answer(&answer).expect("accepted");

    // Replay the minion's messages to a master with other random keys.
    let certificate = certificate(&peers.master, 3, &peers.ca);
    let mut later =
        Responder::new(peers.master.clone(), certificate, peers.ca.public_key(), &entropy(33));
    later.handle_hello(&hello).expect("a hello is anonymous");
    assert_eq!(later.handle_proof(&proof).err(), Some(HandshakeError::Tampered { step: 3 }));

    // Replay the master's reply to a minion with other random keys.
    let mut fresh =
        Initiator::new(peers.minion.clone(), peers.id.clone(), peers.requirements(), &entropy(44));
    fresh.hello().expect("hello");
    assert_eq!(fresh.handle_answer(&answer).err(), Some(HandshakeError::Tampered { step: 2 }));
}

#[test]
fn every_changed_byte_of_every_message_is_refused() {
    let peers = test_peers();

    // Runs a handshake and returns the lengths of its three messages. `flip` names a message, by
    // its number, and the byte in it whose lowest bit is flipped in transit.
    let run_handshake = |flip: Option<(u8, usize)>| -> Result<[usize; 3], HandshakeError> {
        let transmit = |step: u8, mut message: Vec<u8>| {
            if let Some((flipped_step, at)) = flip
                && flipped_step == step
            {
                message[at] ^= 1;
            }
            message
        };

        let mut initiator = peers.initiator();
        let mut responder = peers.responder();
        let hello = transmit(1, initiator.hello()?);
        let answer = transmit(2, responder.handle_hello(&hello)?);
        let (proof, _) = initiator.handle_answer(&answer)?;
        let proof = transmit(3, proof);
        responder.handle_proof(&proof)?;
        Ok([hello.len(), answer.len(), proof.len()])
    };

    let lengths = run_handshake(None).expect("untouched");
    for (step, len) in (1..).zip(lengths) {
        // X25519 ignores the highest bit of a public key, but the lowest bit, which is flipped
        // here, always matters.
        for at in (0..len).step_by(7).chain([len - 1]) {
            assert!(run_handshake(Some((step, at))).is_err(), "message {step}, byte {at}");
        }
    }
}

#[test]
fn a_wrong_version_and_garbage_give_specific_errors() {
    let peers = test_peers();
    let mut noise = Noise::initiator(&entropy(11));
    let hello = noise.write(1, &[9]).expect("write");
    assert_eq!(peers.responder().handle_hello(&hello), Err(HandshakeError::Version { found: 9 }));
    assert_eq!(peers.responder().handle_hello(&[0; 5]), Err(HandshakeError::Tampered { step: 1 }));
    assert_eq!(
        peers.responder().handle_hello(&vec![0; NOISE_MESSAGE_BYTES_MAX + 1]),
        Err(HandshakeError::Tampered { step: 1 })
    );

    let empty = HandshakeError::Malformed { step: 1, cause: CodecError::Short };
    assert_eq!(peers.responder().handle_hello(&[0; 32]), Err(empty));
}
