//! Pins the behaviour of libraries on which the state machine's results depend (ADR 112).
//!
//! The state machine has to run some libraries itself. For example, it matches a stored job against
//! the regular expressions of new access rules. No specification covers all that it observes there,
//! so these tests record it. They fail when an update of a crate or of Rust changes it.

use regex_syntax::hir::{Class, HirKind};
use roaring::RoaringBitmap;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::job::bitmap;
use saltern_wire::target::{Budget, Target, TargetKind, compile_anchored};
use saltern_wire::{LogicalTime, Map, MinionId};
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;

/// Describes the Unicode tables of `regex`. Every version of Unicode changes `\p{Assigned}`.
fn regex_tables() -> Vec<String> {
    let describe = |pattern: &str| {
        let parsed = regex_syntax::parse(pattern).expect("a valid class");
        let HirKind::Class(Class::Unicode(class)) = parsed.kind() else { panic!("{pattern}") };
        let bounds: String = class.iter().flat_map(|range| [range.start(), range.end()]).collect();
        format!("regex class {pattern}: {:.16}", blake3::hash(bounds.as_bytes()).to_string())
    };
    [r"\w", r"\d", r"\s", r"\p{Assigned}", r"(?i)\p{Lu}"].map(describe).into()
}

/// Describes which patterns of permissions are valid, what they match, and what they cost.
fn regex_patterns() -> Vec<String> {
    let texts = ["", "a", "aa", "A", "a\n", "a b", "<a", "é", "\u{212a}"];
    let describe = |pattern: &str| {
        let mut budget = Budget::full();
        let compiled = compile_anchored(pattern, &mut budget).expect("a cheap pattern");
        let matched = compiled.map(|(regex, _)| texts.map(|text| u8::from(regex.is_match(text))));
        format!("regex {pattern}: matches {matched:?}, {} steps", budget.steps())
    };

    let common = [".*", "(?s:.*)", "a$", "a{1,2}", r"[\w.-]+", r"\S+", "(?i)k|a", r"a\b.*"];
    let rare = ["[[:alpha:]]", "[a-z&&[^b]]", "(?x) a a", "(?<n>a)", r"\<a", r"\b{start}a"];
    let unsupported = ["a{,2}", "a*+", "(?=a)a", "(?<!b)a", r"(a)\1", r"a\Z", "(?#c)a", "(?>a)"];
    common.into_iter().chain(rare).chain(unsupported).map(describe).collect()
}

/// Describes where the library's limit on the size of a compiled pattern lies.
fn regex_sizes() -> Vec<String> {
    let describe = |item: &str| {
        let is_accepted = |count: &u32| {
            let compiled = compile_anchored(&format!("{item}{{{count}}}"), &mut Budget::full());
            compiled.is_ok_and(|regex| regex.is_some())
        };
        let counts: Vec<u32> = (1..=1 << 15).collect();
        format!("regex {item}: at most {} repetitions", counts.partition_point(is_accepted))
    };
    [r"\w", r"\d", ".", "[a-z0-9]"].map(describe).into()
}

/// Describes the cost of the targets under `peer`. It depends on the automata of the library, on
/// the compiler's layout of types, and on how vectors grow.
fn target_costs() -> Vec<String> {
    let id = MinionId::new("web-12.example").expect("an id");
    let grains = Map::from_iter([("labels".to_owned(), json!({ "role": "Web-12" }))]);
    let describe = |expression: &str| {
        let mut budget = Budget::full();
        let target = Target::new(TargetKind::Compound, expression);
        let matcher = target.precheck(&mut budget).expect("a valid target");
        let matches = matcher.matches(&id, &grains, &mut budget).expect("a cheap target");
        format!(
            "target {expression}: {matches}, {} steps, {} bytes",
            budget.steps(),
            budget.bytes()
        )
    };
    let regexes = [r"E@(db|web)-\d{1,3}\..*", r"P@labels:role:\w+-1[0-9]"];
    let globs = ["G@labels:role:WEB-*", "web-?[0-9a-f].* and not L@db-1,db-2"];
    regexes.into_iter().chain(globs).map(describe).collect()
}

/// Describes the parts of Rust's Unicode tables that names, patterns and targets can reach.
fn rust_tables() -> Vec<String> {
    let describe = |name: &str, is_member: fn(&char) -> bool| {
        let members: String = (char::MIN..=char::MAX).filter(is_member).collect();
        format!("rust {name}: {:.16}", blake3::hash(members.as_bytes()).to_string())
    };

    // Targets are compared in lower case with ids and labels, which are ASCII.
    vec![
        describe("whitespace", |character| character.is_whitespace()),
        describe("control", |character| character.is_control()),
        describe("lowers to ASCII", |character| {
            character.to_lowercase().any(|lower| lower.is_ascii())
        }),
    ]
}

/// Describes how values become text. The state machine matches, measures and stores such text.
fn formatting() -> Vec<String> {
    let numbers = json!([1.0, -0.0, 0.1, 1e-5, 1e-7, 1e15, 1e16, 1e21, 5e-324, f64::MAX, u64::MAX]);
    let text = json!("\"\\/\u{0}\u{8}\n\u{1f}\u{7f}é\u{2028}").to_string();
    let times = [0, 1_795_392_000_000_000, 1_795_392_000_120_000, u64::MAX >> 1]
        .map(|micros| LogicalTime::from_unix_micros(micros).to_string());
    let addresses = ["2001:DB8:0:0:1:0:0:1", "::ffff:a00:1", "010.0.0.1"]
        .map(|text| text.parse::<IpAddr>().ok().map(|address| address.to_string()));

    vec![
        format!("json numbers: {numbers}"),
        format!("json text: {}", hex::encode(text)),
        format!("times: {}", json!(times)),
        format!("addresses: {}", json!(addresses)),
    ]
}

#[test]
fn libraries_behave_as_recorded_for_this_feature_level() {
    let parts = [
        regex_tables(),
        regex_patterns(),
        regex_sizes(),
        target_costs(),
        rust_tables(),
        formatting(),
    ];
    let observed = parts.concat();

    let name = format!("tests/fixtures/libraries-{LEVEL}.txt");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        std::fs::write(&path, observed.join("\n") + "\n").expect("a writable fixture");
    }

    let recorded = std::fs::read_to_string(&path).unwrap_or_default();
    let recorded: Vec<&str> = recorded.lines().collect();
    let differing = observed.iter().filter(|line| !recorded.contains(&line.as_str()));
    assert!(
        observed == recorded,
        "a library no longer behaves as {} says, so two builds could apply an entry differently; \
         undo the update, or raise the feature level and keep the old behaviour below it (ADR \
         112); if level {LEVEL} is not released, run this test with UPDATE_FIXTURES=1\n{:#?}",
        path.display(),
        differing.collect::<Vec<_>>()
    );
}

#[test]
fn equal_sets_of_minions_are_stored_as_equal_bytes() {
    let encode = |set: &RoaringBitmap| {
        let mut bytes = Vec::new();
        bitmap::serialize(set, &mut rmp_serde::Serializer::new(&mut bytes)).expect("encodes");
        bytes
    };

    // The portable format has a list for up to 4,096 numbers, and a field of bits for more.
    for (count, body_bytes) in [(100, 200), (4096, 8192), (5000, 8192)] {
        let inserted: RoaringBitmap = (0..count).collect();
        let mut with_runs = inserted.clone();
        with_runs.optimize();
        let mut shrunk: RoaringBitmap = (0..9000).collect();
        shrunk.remove_range(count..);

        let bytes = encode(&inserted);
        assert_eq!(rmp_serde::from_slice::<&[u8]>(&bytes).expect("bytes").len(), 16 + body_bytes);
        assert!(encode(&with_runs) == bytes && encode(&shrunk) == bytes, "{count}");
    }
}
