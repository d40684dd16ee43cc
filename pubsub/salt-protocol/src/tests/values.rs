//! Tests of the limits of the decoder, and of the conversions to and from JSON.

use crate::packed;
use crate::{Envelope, Packed};
use saltern_wire::Decoder;
use saltern_wire::limits::{ENTRANCE_DEPTH_MAX, RETURN_DEPTH_MAX, STOCK_SIGN_IN_BYTES_MAX};
use serde_json::json;

fn list_of_nils(length: usize) -> Vec<u8> {
    [&[0xdd][..], &(length as u32).to_be_bytes(), &vec![0xc0; length]].concat()
}

#[test]
fn every_type_that_salt_sends_has_a_form_in_json() {
    let value = packed::decode(include_bytes!("../../tests/corpus/salt_value/types")).unwrap();
    let expected = json!({
        "text": "é",
        "binary": {"__bytes__": "ff00"},
        "1": null,
        "null": [-1, u64::MAX, 1.5, "inf"],
        "time": "20260102T03:04:05.000006",
    });
    assert_eq!(packed::to_json(value), expected);
    assert_eq!(packed::to_json(packed::from_json(&expected)), expected);
}

#[test]
fn bytes_survive_json_whether_or_not_they_are_text() {
    for bytes in [&b""[..], b"ff00", b"\xff\x00"] {
        let json = packed::to_json(Packed::from(bytes));
        assert_eq!(packed::bytes_of(&json).unwrap(), bytes);
        assert_eq!(packed::from_json(&json).as_slice().unwrap(), bytes);
    }
    assert!(packed::from_json(&json!({"__bytes__": "ff", "other": 1})).is_map());
}

#[test]
fn nesting_is_limited() {
    let nested = |depth| packed::decode(&[vec![0x91; depth], vec![0xc0]].concat());

    // A cached return is inside its own map and that of the request.
    assert!(nested(RETURN_DEPTH_MAX + 2).is_ok());
    assert!(nested(ENTRANCE_DEPTH_MAX).is_ok());
    assert_eq!(nested(ENTRANCE_DEPTH_MAX + 1).unwrap_err().kind(), "too_large");
}

#[test]
fn too_many_values_are_refused_before_memory_is_allocated() {
    assert!(packed::decode(&list_of_nils(1_000_000)).is_ok());

    let huge = list_of_nils(Decoder::RETURN.values_max());
    let large = list_of_nils(Decoder::STRANGER.values_max());
    let memory = allocation_counter::measure(|| {
        assert_eq!(packed::decode(&huge).unwrap_err().kind(), "too_large");
        assert_eq!(packed::decode(&large[..100]).unwrap_err().kind(), "malformed");
        assert_eq!(Envelope::parse(&large).unwrap_err().kind(), "too_large");
    });
    assert!(memory.bytes_max < 100, "{memory:?}");
}

#[test]
fn malformed_values_are_refused() {
    for bytes in [&b""[..], b"\xc1", b"\xc0\xc0", b"\xa2a", b"\xdc\x00", b"\x81\x80\xc0"] {
        assert_eq!(packed::decode(bytes).unwrap_err().kind(), "malformed", "{bytes:x?}");
    }
}

#[test]
fn a_message_in_the_clear_must_be_short() {
    let ping = |padding: usize| {
        let message = json!({"enc": "clear", "load": {"cmd": "ping", "a": "a".repeat(padding)}});
        Envelope::parse(&packed::encode(&packed::from_json(&message)))
    };

    assert!(ping(100).is_ok());
    assert_eq!(ping(STOCK_SIGN_IN_BYTES_MAX).unwrap_err().kind(), "too_large");
}
