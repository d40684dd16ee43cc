//! Tests of the cost limits on the patterns in a token's permissions. Hostile patterns must be
//! rejected within the budget, and large legitimate ones must fit.

use super::{AccessError, CallPattern, Denied, Grant, PatternList, Role};
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;

fn id(number: usize) -> MinionId {
    MinionId::new(format!("web-{number:05}.example.org")).expect("an id")
}

/// Returns an operator's permissions to run `test.arg` on `targets`, with arguments that match
/// `argument_patterns`.
fn operator_grant(targets: Vec<String>, argument_patterns: &[&str]) -> Grant {
    let args = argument_patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
    let calls = vec![CallPattern { function: "test.arg".into(), args, kwargs: Default::default() }];
    Grant { targets, calls, ..Grant::from_role(Role::Operator) }
}

#[test]
fn a_grant_with_expensive_patterns_is_refused_when_it_is_made() {
    let slow_globs = operator_grant(vec![format!("*{}b*", "?".repeat(100)); 64], &[]);
    assert!(matches!(slow_globs.check(), Err(AccessError::Cost(PatternList::Targets, _))));

    let slow_regex =
        operator_grant(vec!["*".into()], &[&format!("(?i){}", r"\p{Any}".repeat(100))]);
    assert!(matches!(slow_regex.check(), Err(AccessError::Cost(PatternList::Arguments, _))));
}

#[test]
fn a_large_legitimate_grant_can_be_checked_on_ten_thousand_minions() {
    let targets = (0..63).map(|team| format!("*-team{team}-*")).chain(["web-*".into()]).collect();
    let grant = operator_grant(targets, &[r"[\w.-]{1,15}"]);
    assert_eq!(grant.check(), Ok(()));

    let minions: Vec<MinionId> = (0..10_000).map(id).collect();
    let call = Invocation::from_words("test.arg", &["nginx".into()]).expect("a call");
    assert_eq!(
        grant.may_run("ci", &DescribedCall::look_up(&call), minions.iter().map(Some)),
        Ok(())
    );
}

#[test]
fn an_argument_that_is_too_expensive_to_check_is_denied() {
    let grant = operator_grant(vec!["*".into()], &["[ab]*a[ab]{999}"]);
    let call = Invocation::from_words("test.arg", &["ab".repeat(100_000)]).expect("a call");

    let denied = grant.may_run("ci", &DescribedCall::look_up(&call), [Some(&id(0))].into_iter());
    assert!(matches!(denied, Err(Denied::Cost { .. })), "{denied:?}");
}
