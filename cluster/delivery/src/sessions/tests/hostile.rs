//! Tests with minions and unknown peers that exceed limits or act for other minions. The master
//! must refuse, count and name them, and other minions must be unaffected.

use super::*;
use saltern_consensus::admission::rejections::Reason;
use saltern_pubsub::channel::SessionError;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, ReturnVerdict};
use saltern_wire::limits::STRANGER_MESSAGE_BYTES_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::{Map, Ordinal, Value, encode};

/// Returns the number of key submissions that `master` has proposed so far.
fn count_key_submissions(master: &Master) -> usize {
    let submits = |command: &Command| matches!(command, Command::Key(KeyCommand::Submit { .. }));
    master.consensus.proposed_commands().iter().filter(|command| submits(command)).count()
}

/// Checks that once `pending_keys_max` keys are pending, further unknown minions are turned away
/// without a write to the log, and that an accepted minion is unaffected.
#[tokio::test(start_paused = true)]
async fn unknown_keys_beyond_the_pending_limit_are_refused_without_a_log_entry() {
    let cluster = SessionTestCluster::with_settings(
        1,
        Settings { pending_keys_max: 3, ..Settings::default() },
    )
    .await;
    let (mut accepted, _) = cluster.join(0, "works").await;
    let master = &cluster.masters[0];
    let mut notices = master.rejections.subscribe();

    // Reach the limit of three pending keys.
    let mut pending = Vec::new();
    for number in 0..3 {
        let mut minion = cluster.attach(0, &format!("stranger-{number}")).await;
        assert_eq!(minion.key_status().await, KeyStatus::Pending);
        pending.push(minion);
    }

    // All further unknown minions are turned away.
    let before = count_key_submissions(master);
    for number in 3..20 {
        let mut minion = cluster.attach(0, &format!("stranger-{number}")).await;
        let reason = minion.wait_for_bye().await;
        assert!(reason.contains("pending_keys_max is 3"), "{reason}");
    }

    assert_eq!(
        count_key_submissions(master),
        before,
        "a key that the state machine would refuse is not proposed"
    );
    assert_eq!(master.rejections.refused(Reason::PendingKeys), 17);
    let notice = notices.try_recv().expect("the rejection is reported");
    assert_eq!(
        (notice.tag.as_str(), notice.data["kind"].as_str()),
        ("saltern/notice/pending_keys", Some("pending_keys"))
    );
    assert!(accepted.ping().await);
}

#[tokio::test(start_paused = true)]
async fn many_impersonators_cause_a_bounded_number_of_log_entries() {
    let cluster = SessionTestCluster::new(1).await;
    cluster.join(0, "web-1").await;
    let before = count_key_submissions(&cluster.masters[0]);

    for number in 0..30_u8 {
        let forged_key = Identity::from_seed([200 - number; 32]);
        let mut minion = Minion::attach(&cluster.network, 0, "web-1", forged_key, 1).await;
        let reason = minion.wait_for_bye().await;
        assert!(reason.contains("another key is already registered"), "{reason}");
    }

    assert_eq!(
        count_key_submissions(&cluster.masters[0]) - before,
        saltern_wire::limits::DENIED_KEYS_PER_ID_MAX
    );
    assert!(cluster.masters[0].consensus.replica().tables().ordinal_of(&id("web-1")).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_attaches_too_often_is_refused_and_reported() {
    let cluster = SessionTestCluster::new(1).await;
    cluster.join(0, "fast").await;
    let master = &cluster.masters[0];
    let mut notices = master.rejections.subscribe();

    let mut refused = 0;
    for _ in 0..60 {
        let mut minion = cluster.attach(0, "fast").await;
        let first = minion.next().await.expect("the master sends a message");
        refused += u64::from(
            matches!(first, ToMinion::Bye { reason, .. } if reason.contains("too often")),
        );
    }

    assert!((20..=40).contains(&refused), "{refused} of 60");
    assert_eq!(master.rejections.refused(Reason::AttachRate), refused);
    assert_eq!(notices.try_recv().expect("the minion is reported").data["who"], "fast");

    let (mut other, _) = cluster.join(0, "other").await;
    assert!(other.ping().await);
}

#[tokio::test(start_paused = true)]
async fn mine_reports_are_rate_limited_per_minion() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut flooding, _) = cluster.join(0, "loud").await;
    let (mut quiet, _) = cluster.join(0, "calm").await;
    let report = |counter: u64| MineReport {
        function: "f".into(),
        value: Some(Value::from(counter)),
        stamp: MineStamp { incarnation: 1, counter },
    };

    let mut busy = 0;
    for round in 0..100 {
        let reports = (0..10).map(|number| report(round * 10 + number)).collect();
        match flooding.call(Call::MineReport(reports)).await.1 {
            Ok(CallResponse::Done) => {}
            Err(CallError::Busy { .. }) => busy += 1,
            other => panic!("{other:?}"),
        }
    }

    assert!(busy >= 20, "{busy}");
    assert_eq!(cluster.masters[0].rejections.refused(Reason::MineRate), busy);
    assert_eq!(quiet.call(Call::MineReport(vec![report(1)])).await.1, Ok(CallResponse::Done));
}

/// Checks that a minion cannot return for another one. A return carries no minion id, because the
/// session identifies the sender. A forged return therefore counts as the forger's own, and is
/// refused because the job does not target the forger.
#[tokio::test(start_paused = true)]
async fn a_return_forged_for_another_minion_is_not_recorded() {
    let cluster = SessionTestCluster::new(1).await;
    let (_victim, _) = cluster.join(0, "victim").await;
    let (mut liar, _) = cluster.join(0, "liar").await;
    let jid = cluster.submit(0, "victim", 60_000).await;
    let value = Value::String("forged".into());
    let outcome =
        Outcome { kind: OutcomeKind::Finished, success: true, retcode: 0, value, duration_ms: 1 };
    let parts = ReturnPart::split(jid, &outcome).expect("a small outcome");
    let (_, recorded) = liar.call(Call::Return(parts)).await;
    assert_eq!(recorded, Ok(CallResponse::Recorded(vec![ReturnVerdict::Untargeted])));

    let replica = cluster.masters[0].consensus.replica();
    assert!(replica.tables().returns(&jid).expect("readable").is_empty());
    let victim: Ordinal = replica.tables().ordinal_of(&id("victim")).expect("accepted");
    assert!(
        replica.tables().job(&jid).expect("readable").expect("held").expected.contains(victim.0)
    );
}

/// A call whose deadline has already passed gets a definite refusal instead of an unknown outcome,
/// because nothing was written.
#[tokio::test(start_paused = true)]
async fn a_call_past_its_deadline_is_refused_as_busy() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let jid = cluster.submit(0, "web-1", 60_000).await;
    minion.sequence += 1;
    let sequence = minion.sequence;
    let call = ToMaster::Call { sequence, deadline_ms: 0, call: Call::Accept(vec![jid]) };
    minion.session.sender.send(&call).await.expect("it listens");

    let answer = minion
        .wait_for(|message| {
            let ToMinion::Reply { sequence: answered, result, .. } = message else { return None };
            (answered == sequence).then_some(result)
        })
        .await;
    assert!(matches!(answer, Err(CallError::Busy { .. })), "{answer:?}");

    let replica = cluster.masters[0].consensus.replica();
    assert!(replica.tables().job(&jid).expect("readable").expect("held").accepted.is_empty());
    assert_eq!(
        cluster.masters[0]
            .rejections
            .expired(saltern_consensus::admission::rejections::Queue::Inbox),
        1
    );
}

/// Returns the message that reports `value` as a grain.
fn report_of_grain(value: Value) -> ToMaster {
    let call = Call::Facts(Map::from_iter([("a".to_owned(), value)]));
    ToMaster::Call { sequence: 1, deadline_ms: 1000, call }
}

#[tokio::test(start_paused = true)]
async fn a_call_or_a_long_message_ends_the_session_of_a_pending_minion() {
    let cluster = SessionTestCluster::new(1).await;
    let trouble = Some("a".repeat(STRANGER_MESSAGE_BYTES_MAX));
    let long = ToMaster::Report(saltern_wire::agent::AgentReport { trouble, ..Default::default() });

    for (message, cause) in [(report_of_grain(1.into()), "`Call`"), (long, "exceeds the limit")] {
        let mut minion = cluster.attach(0, "web-1").await;
        assert_eq!(minion.key_status().await, KeyStatus::Pending);

        minion.send(message).await;

        let reason = minion.wait_for_bye().await;
        assert!(reason.contains(cause), "{reason}");
    }
    assert_eq!(cluster.masters[0].rejections.refused(Reason::NotAccepted), 2);
}

#[tokio::test(start_paused = true)]
async fn a_message_with_too_many_values_is_neither_sent_nor_decoded() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let message = report_of_grain(vec![0; 500_000].into());

    // An agent keeps its session, because it does not send the message.
    let sent = minion.session.sender.send(&message).await;
    assert!(matches!(sent, Err(SessionError::Complex { .. })), "{sent:?}");
    assert!(minion.ping().await);

    minion.session.sender.send_unchecked(&encode(&message)).await.expect("it listens");
    let reason = minion.wait_for_bye().await;
    assert!(reason.contains("memory limit"), "{reason}");
    assert_eq!(cluster.masters[0].rejections.refused(Reason::SessionMalformed), 1);
}
