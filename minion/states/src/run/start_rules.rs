//! Decides whether a state run may start. [`decide`] is a pure function, and `admission` gathers
//! its facts.
//!
//! The first rule that applies wins:
//!
//! 1. Shadow mode refuses a run that may change the host.
//! 2. A blackout in the grains, and then one in the pillar, refuses a job.
//! 3. Test mode makes the run a dry run, or refuses it if it must really apply.
//! 4. A run that cannot change the host starts.
//! 5. A master is asked. A freeze of all runs refuses the run, and so does the lack of an answer.
//! 6. A freeze of automatic runs leaves out such a run.
//!
//! A patch plan is left out in shadow mode and in test mode, because its rollout would be refused.
//!
//! The first two rules also apply to functions that run no states, so [`super::run`] checks them
//! before the engine exists. In shadow mode, that check is the stricter one.
//!
//! `saltern status` tells operators which rules apply to a host. Add a new rule to its list too,
//! in `cluster/api/src/routes/obstacles/listing.rs`.

use super::controls::blackout_message;
use crate::policy::shadow_message;
use saltern_wire::freeze::{Freeze, MinionFreezes, RunSource};
use saltern_wire::state_run::{freeze_refusal, freeze_refusal_of_undo};
use saltern_wire::{LEFT_OUT, MinionId};

/// Everything on which the start of a run depends.
pub(super) struct StartFacts<'a> {
    pub minion: &'a MinionId,
    /// The name of the called function, such as `state.apply`.
    pub function: &'a str,
    pub source: RunSource,
    pub is_job: bool,
    /// Whether the run may change the host, unless test mode makes it a dry run.
    pub may_change_host: bool,
    /// Whether the masters would take a success as proof that the states have been applied.
    pub must_really_apply: bool,
    pub is_patch_plan: bool,
    /// Whether the run is an operator's undo.
    pub is_undo: bool,
    pub is_in_shadow_mode: bool,
    /// The functions that the blackout in the grains allows, or `None` if they set none.
    pub grains_blackout: Option<Vec<String>>,
    /// The functions that the blackout in the pillar allows, or `None` if it sets none.
    pub pillar_blackout: Option<Vec<String>>,
    /// The name of the place that sets a test mode which applies to the call, if there is one.
    pub test_mode: Option<&'static str>,
    /// A master's answer or the reason why there is none. `None` until a master has been asked.
    pub restrictions: Option<Result<MinionFreezes, String>>,
}

/// The answer to the question whether a run may start.
#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// The answer depends on [`StartFacts::restrictions`]. Fill them in, and decide again.
    AskMaster,
    /// The run starts as it was called.
    Start {
        /// The freezes in spite of which it starts, because an operator asked for it.
        passed: Vec<Freeze>,
    },
    /// The run starts as a dry run, because the minion is in test mode.
    StartInTestMode,
    /// The run is left out, with this note. It has neither succeeded nor failed.
    LeaveOut(String),
    /// The run fails with this message.
    Refuse(Obstacle, String),
}

/// The reason why a run is refused.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Obstacle {
    ShadowMode,
    GrainsBlackout,
    PillarBlackout,
    TestMode,
    NoMaster,
    Freeze,
}

impl<'a> StartFacts<'a> {
    /// Returns the facts of a real run of `function` against which nothing is known yet.
    pub(super) fn new(minion: &'a MinionId, function: &'a str, source: RunSource) -> Self {
        Self {
            minion,
            function,
            source,
            is_job: false,
            may_change_host: true,
            must_really_apply: false,
            is_patch_plan: false,
            is_undo: false,
            is_in_shadow_mode: false,
            grains_blackout: None,
            pillar_blackout: None,
            test_mode: None,
            restrictions: None,
        }
    }
}

/// Decides whether the run that `facts` describe may start.
pub(super) fn decide(facts: &StartFacts<'_>) -> Decision {
    if facts.is_patch_plan && (facts.is_in_shadow_mode || facts.test_mode.is_some()) {
        let mode = if facts.is_in_shadow_mode { "shadow" } else { "test" };
        return Decision::LeaveOut(format!("{LEFT_OUT}a minion in {mode} mode cannot be patched"));
    }
    if facts.is_in_shadow_mode && facts.may_change_host {
        return Decision::Refuse(Obstacle::ShadowMode, shadow_message(facts.function));
    }

    for (obstacle, place, whitelist) in [
        (Obstacle::GrainsBlackout, "grains", &facts.grains_blackout),
        (Obstacle::PillarBlackout, "pillar", &facts.pillar_blackout),
    ] {
        if facts.is_job
            && let Some(message) = blackout_message(whitelist.as_deref(), place, facts.function)
        {
            return Decision::Refuse(obstacle, message);
        }
    }

    if let Some(place) = facts.test_mode {
        if !facts.must_really_apply {
            return Decision::StartInTestMode;
        }
        let message = format!(
            "Refused: no state was applied, because `test: true` in this minion's {place} allows \
             only dry runs; remove that setting, or run state.apply with test=False"
        );
        return Decision::Refuse(Obstacle::TestMode, message);
    }

    if !facts.may_change_host {
        return Decision::Start { passed: Vec::new() };
    }

    let answer = match &facts.restrictions {
        None => return Decision::AskMaster,
        Some(Ok(restrictions)) => restrictions,
        Some(Err(cause)) => {
            let message = format!(
                "Refused: no state was applied, because the minion cannot check whether it is \
                 frozen: {cause}; run the states again once it can reach a master"
            );
            return Decision::Refuse(Obstacle::NoMaster, message);
        }
    };
    let refusal = if facts.is_undo { freeze_refusal_of_undo } else { freeze_refusal };
    if let Some(message) = refusal(facts.minion, "no state was applied", &answer.freezes) {
        return Decision::Refuse(Obstacle::Freeze, message);
    }

    match answer.left_out_note(facts.source) {
        Some(note) => Decision::LeaveOut(note),
        None => Decision::Start { passed: answer.freezes.clone() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::freeze::{Blocks, FreezeOwner};

    /// Decides about a real run of `state.apply`, with the circumstances that `words` name.
    fn decide_with(words: &str) -> Decision {
        let minion = "web-1".parse().unwrap();
        let has = |word: &str| words.split(' ').any(|given| given == word);

        let since = LogicalTime::ZERO;
        let freeze = |word: &str, blocks| {
            let owner = FreezeOwner::Operator("ada".into());
            let freeze = Freeze { id: 1, owner, reason: "work".into(), blocks, since, until: None };
            has(word).then_some(freeze)
        };
        let freezes =
            [freeze("frozen", Blocks::AllRuns), freeze("partly-frozen", Blocks::AutomaticRuns)];
        let answer = MinionFreezes { freezes: freezes.into_iter().flatten().collect(), now: since };
        let restrictions = if has("outage") {
            Some(Err("no master responds".into()))
        } else {
            (has("frozen") || has("partly-frozen") || has("free")).then_some(Ok(answer))
        };

        let whitelist = Vec::from_iter(has("whitelisted").then(|| "state.apply".to_owned()));
        let source = if has("automatic") { RunSource::Automatic } else { RunSource::Operator };
        decide(&StartFacts {
            is_job: !has("local"),
            may_change_host: !has("dry"),
            must_really_apply: has("deployment"),
            is_in_shadow_mode: has("shadow"),
            grains_blackout: has("grains-blackout").then(|| whitelist.clone()),
            pillar_blackout: has("pillar-blackout").then_some(whitelist),
            test_mode: has("test-mode").then_some("grains"),
            restrictions,
            ..StartFacts::new(&minion, "state.apply", source)
        })
    }

    #[test]
    fn the_first_rule_that_applies_decides_whether_a_run_starts() {
        for (circumstances, expected) in [
            ("", "AskMaster"),
            ("free", "Start { passed: [] }"),
            ("dry", "Start { passed: [] }"),
            ("shadow grains-blackout test-mode frozen", "Refuse(ShadowMode, \"cannot run state."),
            ("shadow dry", "Start { passed: [] }"),
            ("grains-blackout pillar-blackout", "Refuse(GrainsBlackout, \"Minion in blackout"),
            ("pillar-blackout test-mode frozen", "Refuse(PillarBlackout, \"Minion in blackout"),
            ("pillar-blackout dry", "Refuse(PillarBlackout"),
            ("grains-blackout pillar-blackout whitelisted", "AskMaster"),
            ("grains-blackout pillar-blackout local", "AskMaster"),
            ("test-mode", "StartInTestMode"),
            ("test-mode frozen", "StartInTestMode"),
            ("test-mode deployment frozen", "Refuse(TestMode, \"Refused: no state was applied"),
            ("outage", "Refuse(NoMaster, \"Refused: no state was applied"),
            ("frozen local", "Refuse(Freeze, \"Refused: no state was applied"),
            ("frozen partly-frozen automatic", "Refuse(Freeze"),
            ("frozen dry", "Start { passed: [] }"),
            ("partly-frozen automatic", "LeaveOut("),
            ("partly-frozen automatic dry", "Start { passed: [] }"),
            ("partly-frozen", "Start { passed: [Freeze"),
        ] {
            let decision = format!("{:?}", decide_with(circumstances));

            assert!(decision.starts_with(expected), "{circumstances}: {decision}");
        }
    }
}
