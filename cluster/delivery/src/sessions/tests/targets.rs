//! Minions that send expensive targets, or store them for others to compile.

use super::*;
use saltern_wire::mine::{MineReport, MineStamp, restrict};
use saltern_wire::target::TargetKind;
use saltern_wire::{Map, Value};

fn compound(expression: impl Into<String>) -> Target {
    Target { kind: TargetKind::Compound, expression: expression.into() }
}

fn send(readers: &Target) -> Call {
    let value = Some(restrict("secret".into(), readers));
    Call::MineReport(vec![MineReport {
        function: "f".into(),
        value,
        stamp: MineStamp { incarnation: 1, counter: 1 },
    }])
}

fn get(target: Target) -> Call {
    Call::MineGet { target, function: "f".into() }
}

async fn refusal(minion: &mut Minion, call: Call) -> String {
    match minion.call(call).await.1 {
        Err(CallError::Invalid(cause)) => cause,
        other => panic!("it was not refused: {other:?}"),
    }
}

async fn count_values(minion: &mut Minion, target: Target) -> usize {
    match minion.call(get(target)).await.1 {
        Ok(Answer::Mine(entries)) => entries.len(),
        other => panic!("no mine values: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_target_is_refused_and_charged_to_its_session() {
    let scene = Scene::new(1).await;
    let (mut minion, _) = scene.join(0, "web-1").await;
    let grains = Map::from_iter([("x".to_owned(), Value::from("a".repeat(100_000)))]);
    minion.call(Call::Facts(grains)).await.1.expect("they are stored");
    let slow = format!("G@x:*{}b*", "?".repeat(1000));

    let cause = refusal(&mut minion, get(compound(&slow))).await;
    assert!(
        cause.contains("too expensive") && cause.contains("most of them for the grains of web-1"),
        "{cause}"
    );

    // The clock is paused, so only the session's pause can move it.
    let clock = scene.masters[0].consensus.clock();
    let before = saltern_wire::io::Clock::monotonic(&clock);
    minion.ping().await;
    minion.ping().await;
    assert!(saltern_wire::io::Clock::monotonic(&clock) >= before + Duration::from_millis(400));

    // The remedy in the message works.
    assert_eq!(count_values(&mut minion, compound(format!("not web-1 and ( {slow} )"))).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_or_expensive_allow_tgt_is_not_stored() {
    let scene = Scene::new(1).await;
    let (mut minion, _) = scene.join(0, "web-1").await;

    let expensive = compound(["E@a{9999}"; 400].join(" or ") + " or *");
    let cause = refusal(&mut minion, send(&expensive)).await;
    assert!(cause.contains("the allow_tgt of f: the target is too expensive"), "{cause}");

    let cause = refusal(&mut minion, send(&compound("web* and"))).await;
    assert!(cause.contains("the allow_tgt of f: the target ends"), "{cause}");
    assert_eq!(count_values(&mut minion, Target::glob("*")).await, 0);
}

#[tokio::test(start_paused = true)]
async fn stored_targets_share_the_budget_of_their_reader_and_equal_ones_count_once() {
    let scene = Scene::new(1).await;
    let (mut reader, _) = scene.join(0, "web-1").await;

    // Each takes about 3 million steps to compile.
    let readers = |last_word: &str| {
        compound(format!("E@({}){{200}} or web-1 or {last_word}", ["abcdefgh"; 100].join("|")))
    };
    for number in 0..20 {
        for (name, last_word) in [
            (format!("same-{number}"), "x".to_owned()),
            (format!("own-{number}"), format!("x{number}")),
        ] {
            let (mut owner, _) = scene.join(0, &name).await;
            owner.call(send(&readers(&last_word))).await.1.expect("it is stored");
        }
    }

    assert_eq!(count_values(&mut reader, Target::glob("same-*")).await, 20);
    let cause = refusal(&mut reader, get(Target::glob("own-*"))).await;
    assert!(cause.contains("the most expensive allow_tgt is that of own-"), "{cause}");
}

#[tokio::test(start_paused = true)]
async fn grains_that_decode_to_more_than_a_minions_share_of_memory_are_not_queued() {
    let scene = Scene::new(1).await;
    let (mut minion, _) = scene.join(0, "web-1").await;

    let grains = Map::from_iter([("x".to_owned(), Value::from(vec![0; 500_000]))]);
    assert!(matches!(minion.call(Call::Facts(grains)).await.1, Err(CallError::Busy { .. })));
}
