//! Tests that need no Salt installation.
//!
//! Salt 3008's own functions have encoded the messages in `tests/corpus`, and agree with the values
//! in `vectors.json`. In `jepsen/tests/stock/hostile.rs`, they also check the replies.

mod fuzz;
mod keys;
mod messages;
mod values;

use crate::{Crypticle, Envelope, Packed, ProtocolError, Request, packed};

const SIGN_IN: &[u8] = include_bytes!("../../tests/corpus/salt_envelope/sign-in");

/// A `_return` of the minion in [`SIGN_IN`], sealed with [`session`].
const REQUEST: &[u8] = include_bytes!("../../tests/corpus/salt_envelope/request");

/// Returns the symmetric key of the corpus and of the vectors.
fn session() -> Crypticle {
    Crypticle::from_bytes(std::array::from_fn(|index| index as u8))
}

fn vector(name: &str) -> Vec<u8> {
    let vectors: serde_json::Value = serde_json::from_str(include_str!("vectors.json")).unwrap();
    hex::decode(vectors[name].as_str().unwrap()).unwrap()
}

/// Returns `map` with another entry at its end, which overrides any earlier one of that name.
fn with(map: &Packed, name: impl Into<Packed>, value: impl Into<Packed>) -> Packed {
    let mut entries = map.as_map().unwrap().clone();
    entries.push((name.into(), value.into()));
    Packed::Map(entries)
}

/// Parses and opens [`REQUEST`] with another sealed `load`.
fn open(load: &[u8]) -> Result<Request, ProtocolError> {
    let envelope = with(&packed::decode(REQUEST)?, "load", load);
    let Envelope::Sealed(sealed) = Envelope::parse(&packed::encode(&envelope))? else {
        panic!("the request is not sealed");
    };
    sealed.open(&session())
}
