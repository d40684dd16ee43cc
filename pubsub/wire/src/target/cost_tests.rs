//! Tests of the cost limits on targets. Hostile patterns must be rejected within the budget, and
//! large legitimate ones must fit.

use crate::limits::{TARGET_BYTES_MAX, TARGET_MEMORY_BYTES_MAX};
use crate::target::{Budget, Target, TargetError, TargetKind};
use crate::{Map, MinionId};
use serde_json::json;

/// The memory that compiling one regular expression may use on top of the budget, in bytes.
const COMPILER_BYTES: usize = 4 << 20;

fn compound(expression: String) -> Target {
    Target::new(TargetKind::Compound, expression)
}

/// Returns a compound target that joins as many copies of `word` with `or` as the length limit
/// allows.
fn longest_or_of(word: &str) -> Target {
    compound(vec![word; (TARGET_BYTES_MAX + 4) / (word.len() + 4)].join(" or "))
}

/// Joins `word(0)` to `word(count - 1)` with `separator`.
fn joined(count: usize, separator: &str, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(separator)
}

fn id(number: usize) -> MinionId {
    MinionId::new(format!("web-{number:05}.example.org")).expect("an id")
}

fn map(value: serde_json::Value) -> Map {
    serde_json::from_value(value).expect("an object")
}

/// Compiles hostile target expressions and measures the peak allocation. `longest_or_of` repeats a
/// term, joined by `or`, up to the length limit of a target. As in Salt, `E@` is a regular
/// expression, `G@` a grain glob, `J@` a regular expression over pillar and `L@` a list.
#[test]
fn no_target_takes_more_memory_than_the_budget() {
    // These targets must be rejected as too expensive.
    let many_cjk_chars: String = ('\u{4e00}'..).step_by(2).take(10_000).collect();
    let too_expensive = [
        longest_or_of(r"J@a:::::::::::::::\w{19}"),
        longest_or_of(r"E@(?u)\w{19}"),
        longest_or_of("E@a{9999}"),
        longest_or_of(r"J@a:[\x00-\x{10FFFF}]"),
        longest_or_of(&format!("G@a:::::::::::::::{}", "?".repeat(1000))),
        compound(format!("E@(?u){}", r"\w".repeat(10_000))),
        compound(format!("E@(?i){}", r"\p{Any}".repeat(100))),
        compound(format!("E@[{many_cjk_chars}]")),
        compound(format!("E@({}){{9999}}", ["abcdefgh"; 2000].join("|"))),
        compound("E@((((a{9999}){9999}){9999}){9999}){9999}".into()),
    ];

    // These may compile or be rejected, as long as they stay within the memory limit.
    let borderline =
        ["a", "?", "L@a", "E@a", "G@a:b", "( not a )", "[a]*[a]*[a]", &"[".repeat(1000)]
            .map(longest_or_of);
    let regexes = ["a", ".", "a|", "()", "a*", "[ab]", r"\b", "(?i)a", "ä"]
        .map(|piece| compound(format!("E@{}", piece.repeat(43_000 / piece.len()))));

    for (number, target) in too_expensive.iter().chain(&borderline).chain(&regexes).enumerate() {
        let mut error = None;
        let peak = allocation_counter::measure(|| {
            error = target.job_matcher(&Default::default(), &mut Budget::full()).err()
        })
        .bytes_max;

        assert!(
            peak as usize <= TARGET_MEMORY_BYTES_MAX + COMPILER_BYTES,
            "{target:.40} took {peak} bytes"
        );

        // The targets of `too_expensive` come first, and only the later ones may compile.
        let is_too_expensive = matches!(error, Some(TargetError::TooExpensive(_)));
        assert!(
            is_too_expensive || (error.is_none() && number >= too_expensive.len()),
            "{target:.40}: {error:?}"
        );
    }
}

#[test]
fn a_forbidden_pillar_target_is_rejected_before_its_regex_is_compiled() {
    let mut budget = Budget::full();
    let refused =
        compound(r"J@a:::::::::::::::\w{19}".into()).matcher(&Default::default(), &mut budget);

    assert_eq!(refused.err(), Some(TargetError::PillarIsPrivate));
    assert!(budget.steps() < 1_000, "{} steps", budget.steps());
}

#[test]
fn a_spent_budget_is_an_error_even_under_not() {
    let data = map(json!({"x": "a".repeat(100_000)}));
    let slow_glob = format!("x:*{}b*", "?".repeat(1000));
    for expression in
        [format!("G@{slow_glob}"), format!("not G@{slow_glob}"), "not J@x:a*a{999}b".into()]
    {
        let mut budget = Budget::small();
        let matcher = compound(expression)
            .job_matcher(&Default::default(), &mut budget)
            .expect("it compiles");

        assert!(matcher.matches_with_pillar(&id(0), &data, Some(&data), &mut budget).is_err());
    }
}

/// Checks that the budget, which limits the steps and memory spent on a target expression, suffices
/// for large but realistic targets. `joined(count, separator, term)` joins that many generated
/// terms, and `id(n)` is the id of minion `n`.
#[test]
fn large_legitimate_targets_fit_the_budget_on_ten_thousand_minions() {
    let grains = map(json!({"os": "Debian", "roles": ["web", "cache"], "rack": "r999"}));

    // Each case is a target and the number of the 10,000 minions that it must select.
    for (expression, expected) in [
        (format!("L@{}", joined(2_900, ",", |n| id(n).to_string())), 2_900),
        (joined(2_500, " or ", |n| id(n).to_string()), 2_500),
        (joined(2_000, " and ", |n| format!("not {}", id(n))), 8_000),
        (joined(500, " or ", |n| format!("web-{n:04}?.*")), 5_000),
        (joined(100, " or ", |n| format!("G@rack:r{n}")), 0),
        (format!(r"E@web-({})\.", joined(3_000, "|", |n| format!("{n:05}"))), 3_000),
        (
            r"G@os:Deb* and G@roles:web and E@\w{1,63}-\d+\..*\.org$ and not *-0000[0-9].*".into(),
            9_990,
        ),
    ] {
        let target = compound(expression);
        let mut budget = Budget::full();
        let matcher = target
            .matcher(&Default::default(), &mut budget)
            .unwrap_or_else(|error| panic!("{target:.40}: {error}"));

        let mut selected = 0;
        for number in 0..10_000 {
            let matches = matcher.matches(&id(number), &grains, &mut budget);
            selected += usize::from(matches.unwrap_or_else(|over| panic!("{target:.40}: {over}")));
        }

        println!("{target:.40}: {} steps, {} bytes", budget.steps(), budget.bytes());
        assert_eq!(selected, expected, "{target:.40}");
    }
}

#[test]
fn an_ordinary_glob_fits_the_quick_budget_on_ten_thousand_minions() {
    let mut budget = Budget::quick();
    let matcher =
        Target::glob("web-*.org").matcher(&Default::default(), &mut budget).expect("a glob");

    assert!(
        (0..10_000)
            .all(|number| matcher.matches(&id(number), &Map::new(), &mut budget) == Ok(true))
    );
}

#[test]
fn compiling_stored_targets_repeatedly_exhausts_the_callers_budget() {
    let stored = compound("E@a{9999}".into());
    let mut budget = Budget::small();

    let compiled = (0..1000)
        .take_while(|_| stored.stored_matcher(&Default::default(), &mut budget).is_ok())
        .count();
    assert!((1..100).contains(&compiled), "{compiled}");
}
