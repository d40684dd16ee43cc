//! Fuzz targets for the handshake. Three targets send arbitrary bytes as one of the three messages.
//! Two more encrypt an arbitrary payload properly, like a hostile peer with a correct Noise
//! implementation.

use super::noise::Noise;
use super::*;

/// A source of entropy that always gives the same bytes, so that recorded handshake messages stay
/// valid.
struct FixedEntropy(u8);

impl Entropy for FixedEntropy {
    fn fill(&self, out: &mut [u8]) {
        for (at, byte) in out.iter_mut().enumerate() {
            *byte = self.0.wrapping_add(u8::try_from(at % 251).unwrap_or(0));
        }
    }
}

fn identity(seed: u8) -> Identity {
    Identity::from_seed([seed; 32])
}

fn cluster() -> ClusterId {
    ClusterId::from_bytes([5; 16])
}

fn certificate() -> Signed<Certificate> {
    let public_key = identity(2).public_key();
    let certificate = Certificate {
        cluster: cluster(),
        master: crate::MasterId(1),
        name: "m1".into(),
        public_key,
        generation: 1,
    };
    Signed::new(&certificate, &identity(1))
}

fn initiator() -> Initiator {
    let requirements = MasterRequirements {
        ca: identity(1).public_key().fingerprint(),
        cluster: Some(cluster()),
        generation_min: 1,
    };
    Initiator::new(
        identity(3),
        MinionId::new("web-1").expect("valid"),
        requirements,
        &FixedEntropy(11),
    )
}

fn responder() -> Responder {
    Responder::new(identity(2), certificate(), identity(1).public_key(), &FixedEntropy(22))
}

/// Runs a successful handshake and returns its three messages.
fn record_handshake() -> [Vec<u8>; 3] {
    let mut initiator = initiator();
    let mut responder = responder();
    let hello = initiator.hello().expect("hello");
    let answer = responder.handle_hello(&hello).expect("answer");
    let (proof, _) = initiator.handle_answer(&answer).expect("proof");
    [hello, answer, proof]
}

#[test]
fn fuzz_handshake_hello() {
    let [hello, _, _] = record_handshake();
    crate::keep!("handshake_hello", "good", hello);
    crate::fuzz!("handshake_hello", |bytes: &[u8]| responder().handle_hello(bytes).is_ok());
}

#[test]
fn fuzz_handshake_answer() {
    let [_, answer, _] = record_handshake();
    crate::keep!("handshake_answer", "good", answer);

    crate::fuzz!("handshake_answer", |bytes: &[u8]| {
        let mut initiator = initiator();
        initiator.hello().expect("hello");
        let accepted = initiator.handle_answer(bytes).is_ok();
        // Only the recorded reply may pass. X25519 ignores the highest bit of a key, but the
        // handshake hash covers that bit too.
        assert!(!accepted || bytes == answer, "an answer was forged");
        accepted
    });
}

#[test]
fn fuzz_handshake_proof() {
    let [hello, _, proof] = record_handshake();
    crate::keep!("handshake_proof", "good", proof);

    crate::fuzz!("handshake_proof", |bytes: &[u8]| {
        let mut responder = responder();
        responder.handle_hello(&hello).expect("answer");
        let accepted = responder.handle_proof(bytes).is_ok();
        assert!(!accepted || bytes == proof, "a proof was forged");
        accepted
    });
}

/// Fuzzes the master's proof of identity, which is the payload of message 2 of the three Noise
/// handshake messages.
///
/// `identity(1)` is the CA's key and `identity(2)` the real master's. `keep!` offers an input to
/// the corpus. The fuzz target returns whether the input was accepted.
#[test]
fn fuzz_handshake_master_proof() {
    // An impostor encrypts any payload correctly, as its reply to the minion's hello.
    let mut first = initiator();
    let hello = first.hello().expect("hello");
    let impostor = |payload: &[u8]| {
        let mut noise = Noise::responder(&FixedEntropy(22));
        noise.read(1, &hello).expect("hello");
        noise.write(2, payload)
    };

    // Seed the corpus with the proof that the real master would send.
    let mut noise = Noise::responder(&FixedEntropy(22));
    noise.read(1, &hello).expect("hello");
    let signature =
        identity(2).sign(MASTER_CONTEXT, &binding_message(&noise.hash(), noise.own_static()));
    let proof = encode(&MasterProof {
        certificate: certificate(),
        ca: identity(1).public_key(),
        signature,
    });
    crate::keep!("handshake_master_proof", "good", proof);

    // If the minion accepts a payload, it must identify the real master.
    crate::fuzz!("handshake_master_proof", |bytes: &[u8]| {
        let Ok(answer) = impostor(bytes) else { return false };
        let mut initiator = initiator();
        initiator.hello().expect("hello");
        match initiator.handle_answer(&answer) {
            Ok((_, established)) => {
                assert_eq!(established.peer.certificate.public_key, identity(2).public_key());
                true
            }
            Err(_) => false,
        }
    });
}

/// Fuzzes the minion's proof of identity, which is the payload of the last of the three Noise
/// handshake messages.
///
/// `identity(3)` is the real minion's key. `keep!` offers an input to the corpus. The fuzz target
/// returns whether the input was accepted.
#[test]
fn fuzz_handshake_minion_proof() {
    // Runs the handshake as a minion that sends `payload` in its final message. Returns the
    // master's side, the encrypted message and the plain payload.
    let handshake_with = |payload: &dyn Fn(&Noise) -> Vec<u8>| {
        let mut responder = responder();
        let mut noise = Noise::initiator(&FixedEntropy(11));
        let hello = noise.write(1, &[SESSION_VERSION]).expect("hello");
        let answer = responder.handle_hello(&hello).expect("answer");
        noise.read(2, &answer).expect("answer");
        let payload = payload(&noise);
        (responder, noise.write(3, &payload), payload)
    };

    // Seed the corpus with the proof that the real minion would send.
    let valid_proof = |noise: &Noise| {
        let signature =
            identity(3).sign(MINION_CONTEXT, &binding_message(&noise.hash(), noise.own_static()));
        let minion = MinionId::new("web-1").expect("valid");
        encode(&MinionProof { minion, public_key: identity(3).public_key(), signature })
    };
    crate::keep!("handshake_minion_proof", "good", handshake_with(&valid_proof).2);

    // If the master accepts a payload, it must identify the real minion's key.
    crate::fuzz!("handshake_minion_proof", |bytes: &[u8]| {
        let (responder, message, _) = handshake_with(&|_| bytes.to_vec());
        let Ok(message) = message else { return false };
        match responder.handle_proof(&message) {
            Ok(established) => {
                assert_eq!(
                    established.peer.public_key,
                    identity(3).public_key(),
                    "the master accepted a key that the minion did not prove"
                );
                true
            }
            Err(_) => false,
        }
    });
}
