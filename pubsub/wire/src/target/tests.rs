//! End-to-end tests of targets. They cover the minions that each kind selects, the message for each
//! mistake, and that no input makes the parser panic.

use super::*;
use proptest::prelude::*;
use serde_json::json;

fn target(kind: TargetKind, expression: &str) -> Target {
    Target::new(kind, expression)
}

fn grains() -> Map {
    serde_json::from_value(
        json!({"os": "Debian", "roles": ["web"], "dc": {"region": "eu"}, "ipv4": ["10.1.2.3"]}),
    )
    .expect("an object")
}

/// Returns whether `matcher` selects a minion with this `id` and the test grains.
fn selects(matcher: &Matcher, id: &str) -> bool {
    matcher
        .matches(&MinionId::new(id).expect("an id"), &grains(), &mut Budget::full())
        .expect("it is cheap")
}

/// Returns the ids that the target selects among four test minions, which all have the same grains.
fn matched(kind: TargetKind, expression: &str) -> Vec<&'static str> {
    let matcher = target(kind, expression)
        .matcher(&Default::default(), &mut Budget::full())
        .unwrap_or_else(|error| panic!("{expression}: {error}"));
    let all = ["web-a", "web-b", "db-a", "db-b.example.org"];
    all.into_iter().filter(|id| selects(&matcher, id)).collect()
}

/// Returns the error message for an invalid target. Panics if the target compiles.
fn error_message(kind: TargetKind, expression: &str) -> String {
    match target(kind, expression).matcher(&Default::default(), &mut Budget::full()) {
        Ok(matcher) => panic!("{expression:?} was taken as {matcher:?}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn each_kind_matches_as_in_salt() {
    use TargetKind::{Glob, Grain, List, Regex};

    let all = vec!["web-a", "web-b", "db-a", "db-b.example.org"];
    for (kind, expression, expected) in [
        (Glob, "*", all.clone()),
        (Glob, "web-?", vec!["web-a", "web-b"]),
        (Glob, "*-a", vec!["web-a", "db-a"]),
        (Glob, "nope*", vec![]),
        (Regex, "web", vec!["web-a", "web-b"]),
        (Regex, "eb", vec![]),
        (Regex, ".*-(a|b)$", vec!["web-a", "web-b", "db-a"]),
        (Regex, "(?x) db - # a comment)", vec!["db-a", "db-b.example.org"]),
        (List, "web-a,db-a", vec!["web-a", "db-a"]),
        (List, " web-a , db-a gone ", vec!["web-a", "db-a"]),
        (Grain, "os:deb*", all.clone()),
        (Grain, "dc:region:us", vec![]),
    ] {
        assert_eq!(matched(kind, expression), expected, "{expression}");
    }
}

#[test]
fn compound_operators_have_salts_precedence() {
    for (expression, expected) in [
        ("web-*", vec!["web-a", "web-b"]),
        ("web-a or db-a", vec!["web-a", "db-a"]),
        ("web-* and *-a", vec!["web-a"]),
        ("web-* and not *-a", vec!["web-b"]),
        ("web-* not *-a", vec!["web-b"]),
        ("not web-* and not *org", vec!["db-a"]),
        ("not ( not web-a )", vec!["web-a"]),
        // `and` binds tighter than `or`, and `not` tighter than both.
        ("web-a or db-* and *-a", vec!["web-a", "db-a"]),
        ("( web-a or db-* ) and *-a", vec!["web-a", "db-a"]),
        ("( web-b or db-* ) and *-a", vec!["db-a"]),
        ("not ( web-a or web-b )", vec!["db-a", "db-b.example.org"]),
        ("not web-a or web-a", vec!["web-a", "web-b", "db-a", "db-b.example.org"]),
        ("G@os:Debian and E@web-(a|b)$", vec!["web-a", "web-b"]),
        ("( E@web-(a|b) and G@roles:web )", vec!["web-a", "web-b"]),
        ("L@web-a,db-a and not G@dc:region:us", vec!["web-a", "db-a"]),
        ("G@dc:region:us or web-b", vec!["web-b"]),
        ("( ( web-a ) )", vec!["web-a"]),
        ("web-* and G%@dc%region%eu", vec!["web-a", "web-b"]),
        ("not G%@os%Debian", vec![]),
        ("not G@dc:*:eu", vec![]),
        ("web-a and P@os:(rocky|Deb.*)$", vec!["web-a"]),
        ("web-a and S@10.0.0.0/8 and S@10.1.2.3 and not S@10.0.0.0/255.255.0.0", vec!["web-a"]),
        ("S@::/0", vec![]),
        ("  web-a\tor\n web-b ", vec!["web-a", "web-b"]),
    ] {
        assert_eq!(matched(TargetKind::Compound, expression), expected, "{expression}");
    }
}

#[test]
fn only_targets_with_a_grain_term_need_grains() {
    for (kind, expression, expected) in [
        (TargetKind::Glob, "*", false),
        (TargetKind::Grain, "os:*", true),
        (TargetKind::Compound, "web* and not ( db* or G@os:* )", true),
        (TargetKind::Compound, "web* and E@a or L@b", false),
    ] {
        assert_eq!(
            target(kind, expression)
                .matcher(&Default::default(), &mut Budget::full())
                .expect(expression)
                .needs_grains(),
            expected,
            "{expression}"
        );
    }
}

#[test]
fn the_grain_id_is_the_real_id_whatever_the_minion_reports() {
    let id = MinionId::new("web-a").expect("an id");
    for reported in
        [json!({"id": "db-a"}), json!({"id": ["db-a"]}), json!({"id": {"name": "db-a"}}), json!({})]
    {
        let grains = reported.as_object().expect("a map");
        for (expression, expected) in
            [("id:web-a", true), ("id:db-a", false), ("id:name:db-a", false)]
        {
            let matcher = target(TargetKind::Grain, expression)
                .matcher(&Default::default(), &mut Budget::full())
                .expect(expression);
            assert_eq!(
                matcher.matches(&id, grains, &mut Budget::full()),
                Ok(expected),
                "{expression} on {reported}"
            );
        }
    }
}

#[test]
fn a_list_target_exposes_its_sorted_ids() {
    let matcher = target(TargetKind::List, "b,a,b")
        .matcher(&Default::default(), &mut Budget::full())
        .expect("a list");
    assert_eq!(matcher.literal_ids().map(Iterator::collect::<Vec<_>>), Some(vec!["a", "b"]));
    assert!(
        target(TargetKind::Glob, "a*")
            .matcher(&Default::default(), &mut Budget::full())
            .expect("a glob")
            .literal_ids()
            .is_none()
    );
}

#[test]
fn errors_give_the_position_and_a_remedy() {
    use TargetKind::{Compound, Glob, Grain, List, Regex};

    // Each case is an invalid target and the fragments that its error message must contain.
    for (kind, expression, parts) in [
        (Glob, "", &["the target is empty", "'*'"][..]),
        (Compound, "   ", &["empty"]),
        (List, ", ,", &["empty"]),
        (List, "web-a,web/b", &["position 7", "web/b", "a-z"]),
        (Grain, "os", &["\"os\"", "position 1", "os:Debian"]),
        (Compound, "web* and G@os", &["\"os\"", "position 12", "GRAIN:GLOB"]),
        (Regex, "web(", &["position 1", "unclosed group"]),
        (Regex, "web(?!-a)", &["look-ahead", "not supported", "-C"]),
        (Regex, r"(a)\1", &["back-references", "not supported"]),
        (Regex, "(a{1000}){1000}", &["too expensive", "1024", "KiB of memory"]),
        (Compound, "web* and P@os:(Deb", &["position 12", "unclosed group"]),
        (Regex, "[[:alpha:]]", &["a class inside a class would have another meaning in Salt"]),
        (Regex, "a*+", &["a quantifier after a quantifier or an anchor"]),
        (Regex, r"a\z", &[r"an anchor such as \z or"]),
        (Regex, "[a&&b]", &["an operation on classes"]),
        (Compound, "not (web* or db*)", &["a space on both sides of each parenthesis"]),
        (Compound, "not not web*", &["unexpected \"not\" at position 5"]),
        (Compound, "not G%%@os%%Debian", &["unknown matcher G%%@"]),
        (Grain, "a:::::::::::::::::b", &["more than 16 delimiters; match some of them with a"]),
        (Compound, "I@role:web", &["a target by pillar cannot be used here"]),
        (
            Compound,
            "S@10.0.0.1/8",
            &["invalid subnet", "first address of a network and its prefix length"],
        ),
        (Compound, "N@group1", &["unknown node group \"group1\"; define it in the setting"]),
        (Compound, "J@role", &["invalid pillar target", "use KEY:PATTERN"]),
        (Compound, "R@%cluster", &["R@", "is not supported"]),
        (Compound, "g@os:Debian", &["unknown matcher g@", "G@"]),
        (Compound, "web* and G@ os:Debian", &["\"G@\"", "position 10", "directly after the '@'"]),
        (Compound, "web* and", &["the target is incomplete after \"and\"", "position 6", "glob"]),
        (Compound, "and web*", &["\"and\"", "position 1", "unexpected"]),
        (Compound, "web* or or db*", &["\"or\"", "position 9"]),
        (Compound, "web* db*", &["\"db*\"", "position 6", "'and'"]),
        (Compound, "( web* or db*", &["position 1", "not closed"]),
        (Compound, "web* )", &["\")\"", "position 6"]),
        (Compound, "( )", &["\")\"", "position 3"]),
        (Compound, "not", &["incomplete after \"not\""]),
    ] {
        let message = error_message(kind, expression);
        for part in parts {
            assert!(message.contains(part), "{expression:?}: {message:?} does not say {part:?}");
        }
    }
}

#[test]
fn limits_on_depth_and_length_are_enforced() {
    let nested = |depth: usize| format!("{}web*{}", "( ".repeat(depth), " )".repeat(depth));
    assert!(
        target(TargetKind::Compound, &nested(TARGET_DEPTH_MAX))
            .matcher(&Default::default(), &mut Budget::full())
            .is_ok()
    );

    let deep = error_message(TargetKind::Compound, &nested(TARGET_DEPTH_MAX + 1));
    assert!(
        deep.contains("parenthesis at position 65 of the target exceeds the nesting limit of 32"),
        "{deep}"
    );

    // The length of the whole target is limited.
    let names =
        |count: usize| (0..count).map(|n| format!("minion{n:05}")).collect::<Vec<_>>().join(",");
    assert!(
        target(TargetKind::List, &names(5_000))
            .matcher(&Default::default(), &mut Budget::full())
            .is_ok()
    );

    let long = error_message(TargetKind::List, &names(6_000));
    assert!(long.contains("the target of ") && long.contains("65536"), "{long}");

    // A glob may have exactly the maximum length, but not one byte more.
    assert!(
        target(TargetKind::Glob, &"a".repeat(TARGET_GLOB_BYTES_MAX))
            .matcher(&Default::default(), &mut Budget::full())
            .is_ok()
    );
    assert!(error_message(TargetKind::Glob, &"a".repeat(TARGET_GLOB_BYTES_MAX + 1)).contains("-L"));
}

#[test]
fn a_delimiter_reaches_a_key_that_contains_a_colon() {
    let with_delimiter = |kind, delimiter: &str| {
        Target { delimiter: Some(delimiter.into()), ..target(kind, "a:b|5") }
            .matcher(&NodeGroups::default(), &mut Budget::full())
    };
    let grains = Map::from_iter([("a:b".to_owned(), json!(5))]);
    let id = MinionId::new("web-a").expect("an id");

    let matcher = with_delimiter(TargetKind::Grain, "|").expect("it is valid");
    assert_eq!(matcher.matches(&id, &grains, &mut Budget::full()), Ok(true));

    for (kind, delimiter) in [(TargetKind::Grain, ""), (TargetKind::Compound, "|")] {
        let error = with_delimiter(kind, delimiter).expect_err("it is invalid").to_string();
        assert!(error.contains("applies only to grain and pillar targets"), "{error}");
    }
}

#[test]
fn only_grain_targets_ignore_the_case_of_an_id() {
    use TargetKind::{Glob, Grain, List, Regex};

    for (kind, same_case, other_case) in [
        (Glob, "Web-*", "web-*"),
        (List, "Web-01", "web-01"),
        (Regex, "Web", "web"),
        (Grain, "id:Web-01", "id:web-01"),
    ] {
        let [same_case, other_case] = [same_case, other_case].map(|expression| {
            let matcher =
                target(kind, expression).matcher(&NodeGroups::default(), &mut Budget::full());
            selects(&matcher.expect(expression), "Web-01")
        });
        assert_eq!((same_case, other_case), (true, kind == Grain), "{kind:?}");
    }
}

#[test]
fn only_trees_may_use_look_around() {
    let groups = NodeGroups::default();
    let target = target(TargetKind::Regex, "web(?!-a)");
    let matcher = target.tree_matcher(&groups, &mut Budget::full()).expect("it is valid");

    assert!(selects(&matcher, "web-b") && !selects(&matcher, "web-a"));
    assert!(target.job_matcher(&groups, &mut Budget::full()).is_err());
}

#[test]
fn the_json_form_of_a_target_is_stable() {
    let written = serde_json::to_value(target(TargetKind::Compound, "a or b")).expect("serialises");
    assert_eq!(written, json!({"kind": "compound", "expression": "a or b"}));
    let read: Target =
        serde_json::from_value(json!({"expression": "*"})).expect("the kind has a default");
    assert_eq!(read, Target::glob("*"));
}

fn kinds() -> impl Strategy<Value = TargetKind> {
    prop_oneof![
        Just(TargetKind::Glob),
        Just(TargetKind::Regex),
        Just(TargetKind::List),
        Just(TargetKind::Grain),
        Just(TargetKind::Compound)
    ]
}

/// Generates a valid compound target, together with whether it should select the minion `web-a`
/// with the test grains.
fn expressions() -> impl Strategy<Value = (String, bool)> {
    let leaf = prop_oneof![
        Just(("web-*".to_owned(), true)),
        Just(("db-*".to_owned(), false)),
        Just(("G@os:debian".to_owned(), true)),
        Just(("E@eb".to_owned(), false)),
        Just(("L@web-a,x".to_owned(), true)),
    ];

    leaf.prop_recursive(5, 24, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|(text, value)| (format!("not ( {text} )"), !value)),
            (inner.clone(), inner.clone())
                .prop_map(|(a, b)| (format!("( {} and {} )", a.0, b.0), a.1 && b.1)),
            (inner.clone(), inner)
                .prop_map(|(a, b)| (format!("( {} or {} )", a.0, b.0), a.1 || b.1)),
        ]
    })
}

proptest! {
    #[test]
    fn no_string_makes_the_parser_panic(kind in kinds(), text in any::<String>()) {
        if let Ok(matcher) = target(kind, &text).matcher(&Default::default(), &mut Budget::full()) {
            selects(&matcher, "web-a");
        }
    }

    #[test]
    fn no_sequence_of_words_makes_the_parser_panic(
        text in "(not |and |or |\\( ?| ?\\)|G@os:[a-z*]{1,3} |E@w[.(|)]{0,3} |L@a,b |web\\* |\\[ |ä ){0,40}"
    ) {
        if let Ok(matcher) = target(TargetKind::Compound, &text).matcher(&Default::default(), &mut Budget::full()) {
            selects(&matcher, "web-a");
        }
    }

    #[test]
    fn a_compound_target_evaluates_like_its_boolean_formula((text, expect) in expressions()) {
        let matcher = target(TargetKind::Compound, &text)
            .matcher(&Default::default(), &mut Budget::full())
            .map_err(|error| TestCaseError::fail(error.to_string()))?;
        prop_assert_eq!(selects(&matcher, "web-a"), expect, "{}", text);
    }
}

#[test]
fn a_target_that_is_too_long_is_refused() {
    let long = target(TargetKind::Glob, &"a".repeat(TARGET_BYTES_MAX + 1));

    let error = long.matcher(&Default::default(), &mut Budget::full()).expect_err("refused");

    assert!(error.to_string().ends_with("bytes; target a grain instead, or split the job"));
}
