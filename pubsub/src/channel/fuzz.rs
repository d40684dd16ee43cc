//! Fuzz target for the session chunks that an authenticated but hostile peer could send.

use super::*;
use saltern_wire::MinionId;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::handshake::{Initiator, MasterRequirements, Responder};
use saltern_wire::io::Entropy;
use saltern_wire::master::Certificate;

/// A link that never delivers anything. The fuzz target passes chunks to the receiver directly.
struct SilentLink;

#[async_trait::async_trait]
impl LinkReceiver for SilentLink {
    async fn recv(&mut self) -> Result<Bytes, TransportError> {
        std::future::pending().await
    }
}

/// An entropy source that always yields the same bytes.
struct FixedEntropy;

impl Entropy for FixedEntropy {
    fn fill(&self, out: &mut [u8]) {
        out.fill(7);
    }
}

/// Runs a handshake between a minion and a master, and returns the master's receiving half.
fn master_receiver() -> MessageReceiver<ToMaster> {
    let [ca, master, minion] = [1, 2, 3].map(|seed| Identity::from_seed([seed; 32]));
    let cluster = saltern_wire::ClusterId::from_bytes([5; 16]);
    let public_key = master.public_key();
    let certificate = Certificate {
        cluster,
        master: saltern_wire::MasterId(1),
        name: "m1".into(),
        public_key,
        generation: 1,
    };

    // Run the three messages of the handshake.
    let expectation =
        MasterRequirements { ca: ca.public_key().fingerprint(), cluster: None, generation_min: 0 };
    let mut responder =
        Responder::new(master, Signed::new(&certificate, &ca), ca.public_key(), &FixedEntropy);
    let mut initiator =
        Initiator::new(minion, MinionId::new("web-1").expect("valid"), expectation, &FixedEntropy);
    let answer = responder.handle_hello(&initiator.hello().expect("hello")).expect("answer");
    let (proof, _) = initiator.handle_answer(&answer).expect("proof");
    let established = responder.handle_proof(&proof).expect("a session");
    MessageReceiver::new(Box::new(SilentLink), established.receiver, "peer".into())
}

/// Encodes chunks as fuzz input, in which each chunk is preceded by its one-byte length.
fn encode_chunks(parts: &[&[u8]]) -> Vec<u8> {
    parts
        .iter()
        .flat_map(|part| [&[u8::try_from(part.len()).expect("short")], *part].concat())
        .collect()
}

#[test]
fn an_unfinished_message_of_a_stranger_is_refused_at_the_limit() {
    let mut receiver = master_receiver();
    let chunk = [&[MORE][..], &[0; 100]].concat();
    let mut add = || receiver.handle_chunk::<StrangerMessage>(&chunk, STRANGER_MESSAGE_BYTES_MAX);

    assert!((0..STRANGER_MESSAGE_BYTES_MAX / 100).all(|_| matches!(add(), Ok(None))));
    assert!(matches!(add(), Err(SessionError::Large { .. })));
}

/// Fuzzes the reassembly of session messages from chunks. A chunk begins with the flag `MORE` or
/// `LAST`. The fuzzer's input is a series of chunks, each preceded by a length byte.
///
/// The closure returns whether the input was valid and held a message.
#[test]
fn fuzz_session_chunks() {
    // Seed the corpus with a ping in one chunk, in two chunks, and both in sequence.
    let ping = encode(&ToMaster::Ping { sequence: 3, round_trip_us: None });
    let unsplit = [&[LAST][..], &ping].concat();
    let (first, rest) = ping.split_at(ping.len() / 2);
    let split = [[&[MORE][..], first].concat(), [&[LAST][..], rest].concat()];
    saltern_wire::keep!("session_chunks", "whole", encode_chunks(&[&unsplit]));
    saltern_wire::keep!("session_chunks", "cut", encode_chunks(&[&split[0], &split[1]]));
    saltern_wire::keep!("session_chunks", "two", encode_chunks(&[&unsplit, &split[0], &split[1]]));

    // Whatever the input, decoded messages must round-trip and the buffer must stay bounded.
    let mut receiver = master_receiver();
    saltern_wire::fuzz!("session_chunks", |bytes: &[u8]| {
        receiver.partial_message.clear();
        let mut rest = bytes;
        let mut messages = 0;
        while let Some((len, after)) = rest.split_first() {
            let (chunk, after) = after.split_at(usize::from(*len).min(after.len()));
            rest = after;
            match receiver.handle_chunk::<ToMaster>(chunk, SESSION_MESSAGE_BYTES_MAX) {
                Ok(Some(message)) => {
                    assert_eq!(decode::<ToMaster>(&encode(&message)), Ok(message));
                    messages += 1;
                }
                Ok(None) => assert!(receiver.partial_message.len() <= SESSION_MESSAGE_BYTES_MAX),
                Err(_) => return false,
            }
        }
        messages > 0
    });
}
