//! Adapts the `test.*` states of [`saltern_wire::test_states`] to a minion's state runs.

use crate::{Args, Change, CheckOutcome, CheckResult, FunctionError, Host, StateFunction};
use saltern_wire::Map;
use saltern_wire::test_states::{self, Inputs, TestState, Verdict};

/// Builds the [`StateFunction`] for one of the constants in [`test_states`].
macro_rules! state {
    ($state:ident) => {
        StateFunction {
            name: test_states::$state.name,
            parameters: test_states::$state.parameters,
            check: |host, args| check(&test_states::$state, host, args),
            watch: Some(watch),
        }
    };
}

pub(crate) const STATES: &[StateFunction] = &[
    state!(CHECK_PILLAR),
    state!(CONFIGURABLE),
    state!(FAIL_WITH_CHANGES),
    state!(FAIL_WITHOUT_CHANGES),
    state!(NOP),
    state!(SHOW_NOTIFICATION),
    state!(SUCCEED_WITH_CHANGES),
    state!(SUCCEED_WITHOUT_CHANGES),
];

/// Evaluates `state` with this minion's pillar. A hash of the time provides the random number.
fn check(state: &TestState, host: &Host, args: &Args) -> CheckResult {
    let mut pillar = Map::new();
    for key in state.pillar_keys(args)? {
        let value = host.tree().pillar(&key, ":")?;
        pillar.insert(key, value);
    }

    let hash = blake3::hash(&host.context.clock.wall_unix_micros().to_le_bytes());
    let inputs = Inputs { random: hash.as_bytes()[0].into(), pillar };
    outcome_of((state.evaluate)(args, &inputs)?)
}

/// Handles a watched change by reporting the requisites that changed.
fn watch(_: &Host, args: &Args) -> CheckResult {
    outcome_of(test_states::watch(args)?)
}

fn outcome_of(verdict: Verdict) -> CheckResult {
    match verdict {
        Verdict::InSync(comment) => CheckOutcome::in_sync(comment),
        Verdict::Failed(comment) => Err(FunctionError::Failed(comment)),
        Verdict::Pretends { predicted, applied } => {
            Ok(CheckOutcome::NeedsChange(Change::new(predicted, |_| Ok(applied))))
        }
    }
}
