//! Tests with minions that send expensive target expressions, or store them as `allow_tgt` for
//! other minions' requests to compile.

use super::*;
use saltern_wire::mine::{MineReport, MineStamp, restrict};
use saltern_wire::target::TargetKind;
use saltern_wire::{Map, Value};

fn compound(expression: impl Into<String>) -> Target {
    Target::new(TargetKind::Compound, expression)
}

/// Builds a call that stores a mine value which only the minions matching `readers` may read.
fn mine_send(readers: &Target) -> Call {
    let value = Some(restrict("secret".into(), readers));
    Call::MineReport(vec![MineReport {
        function: "f".into(),
        value,
        stamp: MineStamp { incarnation: 1, counter: 1 },
    }])
}

fn mine_get(target: Target) -> Call {
    Call::MineGet { target, function: "f".into() }
}

/// Makes a call that must be refused as invalid, and returns the reason.
async fn expect_invalid(minion: &mut Minion, call: Call) -> String {
    match minion.call(call).await.1 {
        Err(CallError::Invalid(reason)) => reason,
        other => panic!("it was not refused: {other:?}"),
    }
}

/// Returns the number of mine values that `minion` can read from the minions matching `target`.
async fn count_values(minion: &mut Minion, target: Target) -> usize {
    match minion.call(mine_get(target)).await.1 {
        Ok(CallResponse::Mine(entries)) => entries.len(),
        other => panic!("no mine values: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_target_is_refused_and_charged_to_its_session() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let grains = Map::from_iter([("x".to_owned(), Value::from("a".repeat(100_000)))]);
    minion.call(Call::Facts(grains)).await.1.expect("they are stored");
    let slow = format!("G@x:*{}b*", "?".repeat(1000));

    let reason = expect_invalid(&mut minion, mine_get(compound(&slow))).await;
    assert!(
        reason.contains("too expensive")
            && reason.contains("mostly for the grains of minion web-1"),
        "{reason}"
    );

    // Test time is paused, so it advances only if the rate limit pauses the session.
    let clock = cluster.masters[0].consensus.clock();
    let before = saltern_wire::io::Clock::monotonic(&clock);
    minion.ping().await;
    minion.ping().await;
    assert!(saltern_wire::io::Clock::monotonic(&clock) >= before + Duration::from_millis(400));

    // Excluding the expensive minion, as the error message suggests, makes the target work.
    assert_eq!(count_values(&mut minion, compound(format!("not web-1 and ( {slow} )"))).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_or_expensive_allow_tgt_is_not_stored() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;

    let expensive = compound(["E@a{9999}"; 400].join(" or ") + " or *");
    let reason = expect_invalid(&mut minion, mine_send(&expensive)).await;
    assert!(
        reason.contains("allow_tgt of mine function f: the target is too expensive"),
        "{reason}"
    );

    let reason = expect_invalid(&mut minion, mine_send(&compound("web* and"))).await;
    assert!(reason.contains("allow_tgt of mine function f: the target is incomplete"), "{reason}");
    assert_eq!(count_values(&mut minion, Target::glob("*")).await, 0);
}

#[tokio::test(start_paused = true)]
async fn stored_targets_share_the_budget_of_their_reader_and_equal_ones_count_once() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut reader, _) = cluster.join(0, "web-1").await;

    // Each of these targets takes about 3 million steps to compile. Twenty minions store the same
    // target, and twenty others store a different one each.
    let readers = |last_word: &str| {
        compound(format!("E@({}){{200}} or web-1 or {last_word}", ["abcdefgh"; 100].join("|")))
    };
    for number in 0..20 {
        for (name, last_word) in [
            (format!("same-{number}"), "x".to_owned()),
            (format!("own-{number}"), format!("x{number}")),
        ] {
            let (mut owner, _) = cluster.join(0, &name).await;
            owner.call(mine_send(&readers(&last_word))).await.1.expect("it is stored");
        }
    }

    assert_eq!(count_values(&mut reader, Target::glob("same-*")).await, 20);
    let reason = expect_invalid(&mut reader, mine_get(Target::glob("own-*"))).await;
    assert!(reason.contains("simplify the allow_tgt of minion own-"), "{reason}");
}
