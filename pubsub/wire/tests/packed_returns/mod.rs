//! Tests that a packed state run shows exactly what the minion returned, and that a forged one
//! cannot exceed the size that it states.

use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use proptest::prelude::*;
use proptest::sample::select;
use saltern_wire::failure::{first_reason, reasons};
use saltern_wire::job::{Outcome, OutcomeKind, Unexpanded, body_weight, expanded_bytes};
use saltern_wire::limits::{
    PACKED_RETURN_BYTES_MAX, RETURN_BYTES_MAX, RETURN_DEPTH_MAX, RETURN_WINDOW_BYTES,
};
use saltern_wire::state_run::{fingerprint, outline, was_not_attempted};
use saltern_wire::testing::fuzz::Limits;
use saltern_wire::{Value, encode, fuzz, keep};
use serde_json::json;
use std::io::Read;

const HEADER_BYTES: usize = 6;

/// Builds an unchanged highstate of `count` states, with random durations of up to a millisecond.
fn highstate(count: u64) -> Outcome {
    let mut value = json!({});
    let mut micros = 0;
    for number in 0..count {
        let role = format!("role{}", number / 10);
        let name = format!("/etc/{role}/part{}.conf", number % 10);
        let duration = fingerprint(&name) % 1000;
        value[format!("file_|-{name}_|-{name}_|-managed")] = json!({
            "name": name,
            "changes": {},
            "result": true,
            "comment": format!("File {name} is in the correct state"),
            "__sls__": role,
            "__run_num__": number,
            "start_time": format!("08:30:13.{micros:06}"),
            "duration": duration as f64 / 1000.0,
            "__id__": name,
            "__source__": format!("{role}/init.sls:10"),
            "__revision__": "f301b8c27c304106613e982be1d0a4fed6f60060",
        });
        micros += duration + duration % 2;
    }
    Outcome { value, ..crate::outcome() }
}

/// Builds a highstate in whose first state the field `key` is `value`.
fn highstate_with(key: &str, value: Value) -> Outcome {
    let mut run = highstate(20);
    let states = run.value.as_object_mut().expect("a mapping");
    states.values_mut().next().expect("a state")[key] = value;
    run
}

/// Returns the header and the inflated content of the packed `outcome`.
fn inflated(outcome: &Outcome) -> Vec<u8> {
    let mut bytes = outcome.to_body().expect("small");
    let rest = bytes.split_off(HEADER_BYTES);
    DeflateDecoder::new(&rest[..]).read_to_end(&mut bytes).expect("packed");
    bytes
}

/// Reverses [`inflated`].
fn deflated(bytes: &[u8]) -> Vec<u8> {
    let (header, rest) = bytes.split_at(bytes.len().min(HEADER_BYTES));
    let mut body = header.to_vec();
    DeflateEncoder::new(rest, Compression::fast()).read_to_end(&mut body).expect("in memory");
    body
}

/// Returns whether `body` is a valid packed return. If it is, asserts that the limits, the health
/// of hosts and the stream of a job all see the outcome that it expands to.
fn is_packed_and_consistent(body: &[u8]) -> bool {
    let Ok(packed @ Unexpanded { states: Some(_), .. }) = Unexpanded::decode(body) else {
        return false;
    };
    let outcome = Outcome::from_body(body).expect("it has been accepted");
    assert_eq!(expanded_bytes(body), encode(&outcome).len().max(body.len()));
    assert_eq!(packed.outline(), outline(&outcome.value));
    assert_eq!(packed.was_not_attempted(), was_not_attempted(&outcome));
    assert_eq!(first_reason(packed.states.as_ref().expect("packed")), reasons(&outcome.value)[0]);

    assert_eq!(
        serde_json::to_string(&packed.states).expect("JSON"),
        serde_json::to_string(&outcome.value).expect("JSON")
    );
    true
}

/// Generates a field that fits its column, nearly fits it, or decides the status of a state.
fn field() -> impl Strategy<Value = (&'static str, Value)> {
    let keys = "name __id__ comment __sls__ __hash__ __run_num__ start_time duration result \
                changes __cause__ __refused__ __may_run__ __applied_by__";
    let odd = vec![
        json!(null),
        json!(true),
        json!(-0.0),
        json!(3),
        json!(u64::MAX),
        json!(i64::MIN),
        json!("drift"),
        json!({"a": 1, "b": []}),
        json!({"b": [], "a": 1}),
    ];
    let value = prop_oneof![
        select(odd),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<u32>().prop_map(|micros| json!(f64::from(micros) / 1000.0)),
        "(é{130})?[eéè/\\x00\\x01]{0,3}".prop_map(Value::from),
        "[0-9]{2}:[0-6][0-9]:[0-6][0-9][.:][0-9]{5,7}".prop_map(Value::from),
    ];
    prop_oneof![
        9 => (select(keys.split(' ').collect::<Vec<_>>()), value),
        1 => Just(("result", json!(false))),
    ]
}

proptest! {
    #[test]
    fn a_packed_run_expands_to_the_same_bytes(
        edits in prop::collection::vec((0..20_usize, field(), any::<bool>()), 0..60),
    ) {
        let mut run = highstate(20);
        for (state, (key, value), is_moved_to_end) in edits {
            let entry = run.value.as_object_mut().unwrap().values_mut().nth(state).unwrap();
            if is_moved_to_end {
                entry.as_object_mut().unwrap().shift_remove(key);
            }
            entry[key] = value;
        }

        let body = run.to_body().unwrap();
        prop_assert!(is_packed_and_consistent(&body));
        prop_assert_eq!(encode(&Outcome::from_body(&body).unwrap()), encode(&run));
        prop_assert_eq!(run.to_body().unwrap(), body);
    }
}

#[test]
fn an_unchanged_highstate_is_small_and_is_checked_without_allocating_for_each_state() {
    let body = highstate(200).to_body().unwrap();
    let allocations = allocation_counter::measure(|| drop(Unexpanded::decode(&body).unwrap()));

    println!("{} bytes instead of {}, {allocations:?}", body.len(), expanded_bytes(&body));
    assert!(body.len() < 1500);
    assert!(body_weight(&body) < RETURN_WINDOW_BYTES / 2);
    assert!(allocations.count_total < 100);
}

#[test]
fn the_reason_for_a_failure_is_found_without_expanding_the_run() {
    for result in [false, true] {
        let entry = json!({"result": result, "comment": "no", "changes": vec![0; 5000]});
        let value = (0..20).map(|id| (format!("a_|-{id}_|-b_|-c"), entry.clone())).collect();
        let body = Outcome { value, ..crate::outcome() }.to_body().unwrap();
        let table = Unexpanded::decode(&body).unwrap().states.unwrap();

        let memory = allocation_counter::measure(|| drop(first_reason(&table)));

        assert!(memory.bytes_total < 20_000, "{memory:?}");
        assert!(is_packed_and_consistent(&body));
    }
}

#[test]
fn a_return_that_does_not_fit_a_table_stays_plain() {
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
    let is_plain = |run: Outcome| run.to_body().unwrap() == encode(&run);

    assert!(is_plain(highstate(15)));
    assert!(is_plain(Outcome { kind: OutcomeKind::Refused, ..highstate(20) }));
    assert!(is_plain(highstate_with("name", json!(false))));
    assert!(is_plain(highstate_with("comment", "x".repeat(PACKED_RETURN_BYTES_MAX).into())));
    assert!(is_plain(highstate_with("changes", nested(RETURN_DEPTH_MAX - 1))));
    assert!(!is_plain(highstate_with("changes", nested(RETURN_DEPTH_MAX - 2))));
}

#[test]
fn the_longest_state_run_can_be_read() {
    let bytes_per_state = encode(&highstate(1000)).len() / 1000;
    let run = highstate((RETURN_BYTES_MAX / bytes_per_state * 9 / 10) as u64);

    let body = run.to_body().unwrap();

    assert!(body.len() > RETURN_BYTES_MAX * 9 / 10);
    assert!(Outcome::from_body(&body) == Ok(run));
}

#[test]
fn a_return_with_too_many_values_is_neither_sent_nor_read() {
    let list = (0..50).fold(json!(1), |inner, _| json!([inner]));
    let entry = json!({"result": true, "changes": vec![list; 100]});
    let with_states = |count: usize| {
        let value = (0..count).map(|id| (format!("a_|-{id}_|-b_|-c"), entry.clone())).collect();
        Outcome { value, ..crate::outcome() }
    };
    let run = with_states(110);

    let error = run.to_body().unwrap_err();
    assert!(run.reduced(error.len).to_body().is_ok());
    assert!(Outcome::from_body(&encode(&run)).is_err());
    assert!(with_states(90).to_body().is_ok());
}

#[test]
fn a_body_that_understates_its_size_is_rejected_before_it_expands() {
    let name = "n".repeat(1000);
    for (key, text) in [
        ("comment", name.repeat(100)),
        ("changes", "x".repeat(8000)),
        ("changes", "x".repeat(100_000)),
    ] {
        let entry = json!({"name": name, key: text});
        let value = (0..20).map(|number| (format!("a_|-{number}"), entry.clone())).collect();
        let mut body = Outcome { value, ..crate::outcome() }.to_body().unwrap();
        assert!(Unexpanded::decode(&body).unwrap().states.is_some());

        body[2..HEADER_BYTES].copy_from_slice(&30_000_u32.to_be_bytes());
        let memory = allocation_counter::measure(|| assert!(Outcome::from_body(&body).is_err()));
        assert!(memory.bytes_max < 200_000, "{memory:?}");
    }
}

/// A second entry would replace the first in the expanded return, but both would count for health.
#[test]
fn a_repeated_tag_is_rejected() {
    let mut run = highstate(20);
    run.value["one_|-"] = json!({"result": false, "changes": {}});
    run.value["two_|-"] = json!({"result": true, "changes": {}});
    let mut bytes = inflated(&run);
    let at = bytes.windows(4).position(|text| text == b"two_").unwrap();

    for (module, is_valid) in [(b"six", true), (b"one", false)] {
        bytes[at..at + 3].copy_from_slice(module);
        assert_eq!(Outcome::from_body(&deflated(&bytes)).is_ok(), is_valid);
    }
}

#[test]
fn fuzz_packed_return() {
    let run = highstate_with("result", json!(false));
    keep!("packed_return", "body", run.to_body().unwrap());
    keep!("packed_return", "inflated", inflated(&run));

    // Stored returns must keep their meaning.
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/packed_return/body");
    assert_eq!(Outcome::from_body(&std::fs::read(stored).unwrap()), Ok(run));

    // Few changes survive inflating, so each input is also tried as the inflated content.
    let limits = Limits { bytes: 3 * PACKED_RETURN_BYTES_MAX as u64, ..Limits::DECODER };
    fuzz!("packed_return", limits, |bytes: &[u8]| {
        is_packed_and_consistent(bytes) || is_packed_and_consistent(&deflated(bytes))
    });
}
