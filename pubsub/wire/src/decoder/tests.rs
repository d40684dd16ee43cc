//! Tests of the decoder's limits, and that no key is special.

use super::*;
use crate::limits::SESSION_MESSAGE_BYTES_MAX;
use proptest::prelude::*;
use serde::de::IgnoredAny;
use serde_json::json;

/// Returns the result of decoding `value` from JSON, which must equal that from MessagePack.
fn round_trip(decoder: Decoder, value: &Value) -> Result<Value, DecodeError> {
    let from_json = decoder.json(&format!("{value:#}"));
    assert_eq!(decoder.msgpack(&rmp_serde::to_vec(value).unwrap()), from_json);
    from_json
}

fn nested(depth: usize) -> Value {
    let wrap = |inner, level| if level % 2 == 0 { json!([inner]) } else { json!({"a": inner}) };
    (0..depth).fold(Value::Null, wrap)
}

fn any_value() -> impl Strategy<Value = Value> {
    let text = r#"[\[\]{},:"\\ aé]{0,40}"#;
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (any::<i64>(), 0..64).prop_map(|(number, shift)| Value::from(number >> shift)),
        Just(json!(1.5)),
        text.prop_map(Value::from),
    ];
    scalar.prop_recursive(4, 200, 20, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..20).prop_map(Value::from),
            prop::collection::vec((text, inner), 0..20).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn every_format_has_exactly_the_same_estimate(value in any_value()) {
        let memory = memory_of(&value);
        let within = |bytes| round_trip(Decoder::new(RECORD_DEPTH_MAX, bytes), &value);

        prop_assert_eq!(within(memory), Ok(value.clone()));
        if memory > VALUE_BYTES {
            prop_assert_eq!(within(memory - 1), Err(DecodeError::Large(memory - 1)));
        }
    }

    #[test]
    fn a_scan_ends_where_the_library_does(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut rest = &bytes[..];
        let decoded = rmp_serde::from_read::<_, IgnoredAny>(&mut rest);

        let scanned = Decoder::RECORD.check_msgpack(&bytes);

        prop_assert_eq!(scanned.ok(), decoded.ok().map(|_| bytes.len() - rest.len()));
    }
}

#[test]
fn values_may_nest_up_to_the_limit_and_no_deeper() {
    for decoder in [Decoder::MESSAGE, Decoder::RECORD] {
        let limit = decoder.depth_max;
        assert_eq!(round_trip(decoder, &nested(limit)), Ok(nested(limit)));
        assert_eq!(round_trip(decoder, &nested(limit + 1)), Err(DecodeError::Deep(limit)));
    }
}

#[test]
fn the_variants_of_a_recursive_enum_count_as_levels() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Chain {
        A(Box<Chain>),
        B,
    }

    let chain = |depth| [b"\x81\xa1A".repeat(depth), b"\xa1B".to_vec()].concat();

    assert_eq!(Decoder::RECORD.msgpack(&chain(1)), Ok(Chain::A(Box::new(Chain::B))));
    let refused = Decoder::RECORD.msgpack::<Chain>(&chain(300_000));
    assert_eq!(refused, Err(DecodeError::Deep(RECORD_DEPTH_MAX)));
}

#[test]
fn too_many_values_are_refused_before_memory_is_allocated() {
    let count = SESSION_MESSAGE_BYTES_MAX / 2;
    let nils = rmp_serde::to_vec(&vec![(); count]).unwrap();
    let lists = format!("[{}[]]", "[],".repeat(count / 2));
    let fields = "a&".repeat(count);
    let too_large = Some(DecodeError::Large(MESSAGE_MEMORY_BYTES_MAX));

    let memory = allocation_counter::measure(|| {
        assert_eq!(Decoder::MESSAGE.msgpack::<Value>(&nils).err(), too_large);
        assert_eq!(Decoder::MESSAGE.json::<Value>(&lists).err(), too_large);
        assert_eq!(Decoder::MESSAGE.form(&fields).err(), too_large);
    });

    assert_eq!(memory.bytes_max, 0);
    assert!(Decoder::STRANGER.yaml(&format!("[{}]", "[],".repeat(2000))).is_ok());
    assert!(Decoder::STRANGER.yaml(&format!("[{}]", "[],".repeat(3000))).is_err());
}

#[test]
fn the_estimate_is_close_to_the_memory_that_values_take() {
    for item in [json!(null), json!([[[[1]]]]), json!({"a": {"b": {"c": 1}}})] {
        let value = Value::from(vec![item; 4096]);
        let text = value.to_string();

        let memory = allocation_counter::measure(|| drop(Decoder::RECORD.json::<Value>(&text)));

        let estimate = memory_of(&value) as u64;
        assert!((estimate / 2..estimate * 3 / 2).contains(&memory.bytes_max), "{memory:?}");
    }
}

#[test]
fn only_a_value_with_unusually_many_parts_counts_for_more_than_its_length() {
    let ordinary = json!({"os": "Debian", "fqdn": "web-1.frankfurt.eu-central.example.com"});
    let dense = Value::from(vec![json!([[[]]]); 1000]);

    assert_eq!(counted_bytes(&ordinary), ordinary.to_string().len());
    assert!(counted_bytes(&dense) > 10 * dense.to_string().len());
}

#[test]
fn a_length_that_exceeds_the_input_is_refused() {
    for marker in [0xc6, 0xc9, 0xdb, 0xdd, 0xdf] {
        let refused = Decoder::ANSWER.check_msgpack(&[marker, 0xff, 0xff, 0xff, 0xff, 0xc0]);
        assert!(matches!(refused, Err(DecodeError::Malformed { .. })), "{marker:x}");
    }
}

#[test]
fn a_value_from_any_entrance_can_be_wrapped_in_a_record() {
    let wrappers = 16;
    for entrance in [Decoder::STRANGER, Decoder::MESSAGE, Decoder::RETURN] {
        assert!(entrance.depth_max + wrappers <= Decoder::RECORD.depth_max);
        assert!(entrance.memory_bytes_max * 2 <= Decoder::RECORD.memory_bytes_max);
    }

    // Log entries and messages to minions gather values of many senders.
    let densest = SESSION_MESSAGE_BYTES_MAX * (VALUE_BYTES + CONTAINER_BYTES);
    assert_eq!(Decoder::RECORD.check_memory(densest), Ok(()));
}

/// The expected values are those of Salt's `yamlify_arg`.
#[test]
fn the_merge_key_of_yaml_merges_unless_it_is_quoted() {
    for (text, expected) in [
        ("{<<: {a: 1, b: 1}, b: 2}", json!({"a": 1, "b": 2})),
        ("{b: 2, <<: [{a: 1}, {c: x}]}", json!({"a": 1, "b": 2, "c": "x"})),
        (r#"{"<<": {"a": 1}, "b": 2}"#, json!({"<<": {"a": 1}, "b": 2})),
        ("{'<<': 1}", json!({"<<": 1})),
    ] {
        assert_eq!(Decoder::STRANGER.yaml(text).as_ref(), Ok(&expected), "{text}");
        assert_eq!(crate::value::from_word(text), Ok(expected), "{text}");
    }
}

#[test]
fn the_parser_of_yaml_does_not_copy_the_values_for_every_level() {
    let items = "a,".repeat(12_000);
    let anchors: String = (0..60).map(|level| format!("&a{level} [")).collect();
    let brackets = "[".repeat(60);
    let closing = "]".repeat(60);
    let tagged = "!t!a a,".repeat(9000);

    for text in [
        format!("{anchors}{items}{closing}"),
        format!("<<: {brackets}{{a: [{items}]}}{closing}"),
        format!("{}{{a: [{items}]}}{}", "{<<: ".repeat(60), "}".repeat(60)),
        format!("{}[{items}]{}", "{? ".repeat(60), ": 1}".repeat(60)),
        format!("%TAG !t! {}\n---\n? [{tagged}]\n: 1", "x".repeat(1000)),
    ] {
        let memory = allocation_counter::measure(|| drop(Decoder::STRANGER.yaml(&text)));

        let bytes_max = 16 * STRANGER_MEMORY_BYTES_MAX as u64;
        assert!(memory.bytes_max < bytes_max, "{text:.20}: {memory:?}");
    }
    assert_eq!(Decoder::STRANGER.yaml("&unused [&too a]"), Ok(json!(["a"])));
}
