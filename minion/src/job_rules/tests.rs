//! Tests of the rules for offered jobs, including the most important property: no job starts twice.

use super::*;
use crate::testing::{ORDINAL, ca, job, master, master_list, offer, time};
use proptest::prelude::*;
use roaring::RoaringBitmap;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::master::MasterList;
use saltern_wire::{ClusterId, MasterId};

fn rules() -> Rules {
    crate::testing::rules(Ledger::default())
}

/// Counts the actions that start a journalled job.
fn count_starts(actions: &[Action]) -> usize {
    actions
        .iter()
        .filter(|action| matches!(action, Action::Start(_) | Action::RunInAgent(_)))
        .count()
}

/// Returns the reason if the only action is to ignore the offer.
fn ignore_reason(actions: &[Action]) -> Option<&IgnoreReason> {
    match actions {
        [Action::Ignore(_, reason)] => Some(reason),
        _ => None,
    }
}

#[test]
fn a_job_is_journalled_then_started_then_acknowledged() {
    let actions =
        rules().handle_offer(&offer(&job(1, "cmd.run"), &master(1)), &JobCapacity::default());
    assert!(
        matches!(actions[..], [Action::Journal(_), Action::Start(_), Action::Accept(_)]),
        "{actions:?}"
    );

    let actions =
        rules().handle_offer(&offer(&job(1, "mine.send"), &master(1)), &JobCapacity::default());
    assert!(
        matches!(actions[..], [Action::Journal(_), Action::RunInAgent(_), Action::Accept(_)]),
        "{actions:?}"
    );
}

#[test]
fn a_job_with_an_undeclared_nested_call_is_refused() {
    let undeclared = Job { arguments: vec!["cmd.run".into(), "id".into()], ..job(1, "mine.send") };
    let actions = rules().handle_offer(&offer(&undeclared, &master(1)), &JobCapacity::default());
    assert!(
        matches!(
            &actions[..],
            [Action::SendOutcome(_, outcome)] if outcome.kind == OutcomeKind::Refused
        ),
        "{actions:?}"
    );

    let declared = Job { nested: undeclared.invocation().nested(), ..undeclared };
    assert_eq!(
        count_starts(&rules().handle_offer(&offer(&declared, &master(1)), &JobCapacity::default())),
        1
    );
}

#[test]
fn a_pure_job_runs_without_a_journal_and_once_per_process() {
    let mut rules = rules();
    let offer = offer(&job(1, "test.ping"), &master(1));
    assert!(matches!(
        rules.handle_offer(&offer, &JobCapacity::default())[..],
        [Action::RunPure(_)]
    ));
    assert_eq!(
        ignore_reason(&rules.handle_offer(&offer, &JobCapacity::default())),
        Some(&IgnoreReason::AlreadyOffered)
    );
    rules.handle_pure_done(job(1, "").jid);
    assert_eq!(
        ignore_reason(&rules.handle_offer(&offer, &JobCapacity::default())),
        Some(&IgnoreReason::AlreadyOffered)
    );
    assert!(rules.ledger().is_empty());
}

/// A minion runs a job only if a master of its own cluster has signed it, and only if the job
/// targets this minion and has not expired.
#[test]
fn only_genuine_jobs_for_this_minion_run() {
    let mut other_cluster = job(1, "cmd.run");
    other_cluster.cluster = ClusterId::from_bytes([8; 16]);
    let mut wrong_generation = job(2, "cmd.run");
    wrong_generation.generation = 2;
    let mut unknown_master = job(3, "cmd.run");
    unknown_master.master = MasterId(9);
    let mut pure_and_forged = job(4, "test.ping");
    pure_and_forged.master = MasterId(2);

    // Jobs with a wrong cluster, generation or signer are rejected and leave no journal entry.
    for (job, signer) in [
        (&other_cluster, master(1)),
        (&wrong_generation, master(1)),
        (&unknown_master, master(9)),
        (&pure_and_forged, master(1)),
        (&job(5, "cmd.run"), Identity::from_seed([99; 32])),
    ] {
        let mut rules = rules();
        let actions = rules.handle_offer(&offer(job, &signer), &JobCapacity::default());
        assert!(matches!(ignore_reason(&actions), Some(IgnoreReason::Refused(_))), "{actions:?}");
        assert!(rules.ledger().is_empty());
    }

    // A correctly signed job is ignored if it targets another minion, if it has expired, or if this
    // minion's key is not accepted.
    let mut for_other_minion = job(6, "cmd.run");
    for_other_minion.targets = RoaringBitmap::from_iter([6]);
    let actions =
        rules().handle_offer(&offer(&for_other_minion, &master(1)), &JobCapacity::default());
    assert_eq!(ignore_reason(&actions), Some(&IgnoreReason::ForOthers));

    let mut expired = offer(&job(7, "cmd.run"), &master(1));
    expired.remaining_ms = 0;
    assert_eq!(
        ignore_reason(&rules().handle_offer(&expired, &JobCapacity::default())),
        Some(&IgnoreReason::Expired)
    );

    let mut unaccepted = rules();
    unaccepted.handle_ordinal(None);
    let actions =
        unaccepted.handle_offer(&offer(&job(8, "test.ping"), &master(1)), &JobCapacity::default());
    assert_eq!(ignore_reason(&actions), Some(&IgnoreReason::NotAccepted));
}

#[test]
fn jobs_signed_by_a_removed_master_are_rejected() {
    let mut rules = rules();
    rules
        .trust
        .handle_master_list(ca().public_key(), &master_list(3, 2, &[2]))
        .expect("genuine")
        .expect("newer");
    let actions =
        rules.handle_offer(&offer(&job(1, "cmd.run"), &master(1)), &JobCapacity::default());
    assert_eq!(
        ignore_reason(&actions),
        Some(&IgnoreReason::Refused(JobRefusal::UnknownSigner(MasterId(1))))
    );

    let old = rules
        .trust
        .handle_master_list(ca().public_key(), &master_list(3, 1, &[1, 2]))
        .expect("genuine");
    assert_eq!(old, None, "an older master list does not bring it back");

    let forged = Identity::from_seed([66; 32]);
    assert!(rules.trust.handle_master_list(forged.public_key(), &master_list(9, 9, &[1])).is_err());
}

/// The former cluster's time was a year ahead, so the minion has forgotten a job whose expiry is
/// later than that of any job of the restored cluster.
#[test]
fn after_a_restore_to_an_earlier_time_a_job_starts_exactly_once() {
    let capacity = JobCapacity::default();
    let mut rules = rules();
    let long_job = Job { ttl_ms: 7 * 24 * 3600 * 1000, ..job(1, "cmd.run") };
    rules.handle_offer(&offer(&long_job, &master(1)), &capacity);
    rules.handle_settled(&[long_job.jid]);
    rules.handle_time(time(365 * 24 * 3600));
    let mut disk = rules.ledger().entries();

    let ignored = rules.handle_offer(&offer(&job(2, "cmd.run"), &master(1)), &capacity);
    assert_eq!(ignore_reason(&ignored).and_then(IgnoreReason::cause), Some(IgnoreCause::TooOld));

    rules.trust.handle_master_list(ca().public_key(), &master_list(1003, 1, &[1])).expect("newer");
    let new_job = Job { generation: 1003, ..job(3, "cmd.run") };
    let actions = rules.handle_offer(&offer(&new_job, &master(1)), &capacity);
    assert_eq!(count_starts(&actions), 1);
    let Some(Action::Journal(entries)) = actions.first() else { panic!("{actions:?}") };
    disk.extend(entries.clone());
    rules.handle_time(time(4));
    assert_eq!(rules.time(), time(4));

    // Neither job starts again after a restart.
    let mut ledger = Ledger::default();
    disk.iter().for_each(|entry| ledger.apply(entry));
    let mut restarted = Rules::new(rules.trust.clone(), ledger);
    restarted.handle_ordinal(Some(ORDINAL));
    for job in [&new_job, &long_job] {
        assert_eq!(count_starts(&restarted.handle_offer(&offer(job, &master(1)), &capacity)), 0);
    }
}

#[test]
fn a_master_cannot_make_the_minion_forget_jobs_by_naming_a_later_generation() {
    let capacity = JobCapacity::default();
    let mut rules = rules();
    let first = job(1, "cmd.run");
    rules.handle_offer(&offer(&first, &master(1)), &capacity);
    rules.handle_settled(&[first.jid]);

    let later = Job { generation: 4, ..job(2, "cmd.run") };
    for job in [&later, &first] {
        assert_eq!(count_starts(&rules.handle_offer(&offer(job, &master(1)), &capacity)), 0);
    }
}

/// A cluster that is restored from a backup has a new id and a higher generation, but the same CA.
/// A minion switches to its master list, and from then on rejects the old cluster.
#[test]
fn a_minion_follows_a_restored_cluster_and_never_returns_to_the_old_one() {
    let mut rules = rules();
    let successor = ClusterId::from_bytes([8; 16]);

    // Builds the master list of a restored cluster that names the clusters in `succeeds` as its
    // predecessors.
    let restored = |generation, succeeds| {
        let signed = master_list(generation, 1, &[7]);
        let listed = signed.verify(&ca().public_key()).expect("genuine").into_inner();
        Signed::new(&MasterList { cluster: successor, succeeds, ..listed }, &ca())
    };

    // A new cluster is rejected unless it names the old one as its predecessor and has a higher
    // generation.
    let former = rules.trust.master_list().expect("the minion has a master list").cluster;
    for invalid_list in [restored(4, vec![]), restored(3, vec![former])] {
        assert!(rules.trust.handle_master_list(ca().public_key(), &invalid_list).is_err());
    }

    rules
        .trust
        .handle_master_list(ca().public_key(), &restored(4, vec![former]))
        .expect("genuine")
        .expect("it is followed");
    assert_eq!(rules.trust.expectation().cluster, Some(successor));

    // The jobs and master lists of the old cluster are now rejected.
    let actions =
        rules.handle_offer(&offer(&job(1, "cmd.run"), &master(1)), &JobCapacity::default());
    assert_eq!(
        ignore_reason(&actions),
        Some(&IgnoreReason::Refused(JobRefusal::UnknownSigner(MasterId(1))))
    );
    let rollback = rules.trust.handle_master_list(ca().public_key(), &master_list(99, 9, &[1, 2]));
    assert!(rollback.is_err(), "a minion never goes back: {rollback:?}");
}

#[test]
fn a_refusal_is_remembered_and_repeated() {
    let mut rules = rules();
    let offer = offer(&job(1, "cmd.run"), &master(1));
    let full =
        JobCapacity { refusal_reason: Some("the outbox is full".into()), too_many_running: None };
    let actions = rules.handle_offer(&offer, &full);
    assert!(matches!(actions[..], [Action::Journal(_), Action::SendOutcome(..)]), "{actions:?}");

    let actions = rules.handle_offer(&offer, &JobCapacity::default());
    let [Action::SendOutcome(_, outcome)] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(outcome.kind, OutcomeKind::Refused);
    assert!(outcome.value.to_string().contains("the outbox is full"));
}

#[test]
fn a_busy_minion_leaves_an_automatic_job_on_offer_and_refuses_that_of_an_operator() {
    let mut rules = rules();
    let cause = saltern_wire::event::Cause::of(saltern_wire::id::AutomationId("shop".into()));
    let automatic = offer(&Job { cause: Some(cause), ..job(1, "cmd.run") }, &master(1));
    let busy = JobCapacity { refusal_reason: Some("busy".into()), too_many_running: Some(3) };

    let actions = rules.handle_offer(&automatic, &busy);
    assert!(matches!(actions[..], [Action::Ignore(_, IgnoreReason::Busy(3))]), "{actions:?}");
    assert_eq!(count_starts(&rules.handle_offer(&automatic, &JobCapacity::default())), 1);

    let actions = rules.handle_offer(&offer(&job(2, "cmd.run"), &master(1)), &busy);
    assert!(matches!(actions[..], [Action::Journal(_), Action::SendOutcome(..)]), "{actions:?}");
}

#[test]
fn a_busy_minion_runs_the_functions_that_find_and_end_jobs() {
    let busy = JobCapacity { refusal_reason: Some("busy".into()), too_many_running: Some(3) };
    let answer = |name: &str| {
        rules().handle_offer(&offer(&job(1, &format!("saltutil.{name}")), &master(1)), &busy)
    };

    for name in ["running", "is_running", "find_job"] {
        assert!(matches!(answer(name)[..], [Action::RunPure(_), ..]), "{name}");
    }
    for name in ["kill_job", "term_job", "signal_job", "kill_all_jobs", "term_all_jobs"] {
        assert!(matches!(answer(name)[..], [_, Action::RunInAgent(_), _]), "{name}");
    }
    assert!(matches!(answer("refresh_grains")[..], [_, Action::SendOutcome(..)]));
}

#[test]
fn a_job_that_cannot_be_journalled_is_refused_permanently_with_the_reason() {
    let mut rules = rules();
    let first = offer(&job(1, "cmd.run"), &master(1));
    let actions = rules.handle_offer(&first, &JobCapacity::default());
    let [Action::Journal(entries), ..] = &actions[..] else { panic!("{actions:?}") };
    let failure_actions =
        rules.handle_unwritable(entries, "/data/journal: No space left on device");
    for actions in [failure_actions, rules.handle_offer(&first, &JobCapacity::default())] {
        let [Action::SendOutcome(_, outcome)] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(outcome.kind, OutcomeKind::Refused);
        assert!(outcome.value.to_string().contains("No space left on device"), "{outcome:?}");
    }

    assert!(
        rules.ledger().entries().iter().any(|entry| matches!(entry, Entry::Refused { .. })),
        "the refusal must be in the ledger for the next journal write"
    );
    assert_eq!(
        count_starts(
            &rules.handle_offer(&offer(&job(2, "cmd.run"), &master(1)), &JobCapacity::default())
        ),
        1,
        "the next job must start"
    );
}

#[test]
fn a_lost_journal_runs_nothing_older_than_the_next_keepalive() {
    let mut rules = rules();
    rules.handle_journal_lost();
    let old = offer(&job(10, "cmd.run"), &master(1));
    assert_eq!(
        ignore_reason(&rules.handle_offer(&old, &JobCapacity::default())),
        Some(&IgnoreReason::JournalLost)
    );

    let actions = rules.handle_time(time(20));
    assert!(matches!(actions[..], [Action::Journal(_)]));
    assert_eq!(
        ignore_reason(&rules.handle_offer(&old, &JobCapacity::default())),
        Some(&IgnoreReason::TooOld)
    );
    assert_eq!(
        count_starts(
            &rules.handle_offer(&offer(&job(21, "cmd.run"), &master(1)), &JobCapacity::default())
        ),
        1
    );
}

/// An event in the life of a minion, for the property test. Jobs are identified by a small number.
#[derive(Debug, Clone)]
enum MinionEvent {
    /// An offer of a job. The flag selects the second master instead of the first.
    Offer(u64, bool),
    /// An offer of a job while the minion has no capacity.
    OfferWhenFull(u64),
    /// An offer of a job whose journal write fails. The flag is whether the bytes reach the disk
    /// anyway.
    OfferUnwritable(u64, bool),
    /// The cluster commits the outcome of a job.
    Settle(u64),
    Restart,
    /// A keepalive with this cluster time, in seconds.
    Time(u64),
}

fn any_event() -> impl Strategy<Value = MinionEvent> {
    prop_oneof![
        5 => (0..6u64, any::<bool>()).prop_map(|(number, second)| MinionEvent::Offer(number, second)),
        1 => (0..6u64).prop_map(MinionEvent::OfferWhenFull),
        2 => (0..6u64, any::<bool>())
            .prop_map(|(number, on_disk)| MinionEvent::OfferUnwritable(number, on_disk)),
        2 => (0..6u64).prop_map(MinionEvent::Settle),
        2 => Just(MinionEvent::Restart),
        2 => (0..400_000u64).prop_map(MinionEvent::Time),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    /// Checks that no job starts twice when two masters offer the same jobs in any order, mixed
    /// with restarts, failed writes, commits and the expiry of journal entries.
    #[test]
    fn no_job_starts_twice(events in prop::collection::vec(any_event(), 1..60)) {
        let mut rules = rules();
        let mut disk: Vec<Entry> = Vec::new();
        let mut started = [0u32; 6];

        for event in events {
            let actions = match event {
                MinionEvent::Offer(number, from_second_master) => {
                    let mut job = job(number, "cmd.run");
                    let id = if from_second_master { 2 } else { 1 };
                    job.master = MasterId(id);
                    rules.handle_offer(&offer(&job, &master(id)), &JobCapacity::default())
                }
                MinionEvent::OfferWhenFull(number) => {
                    let refusal_reason = Some("full".into());
                    let full = JobCapacity { refusal_reason, too_many_running: None };
                    rules.handle_offer(&offer(&job(number, "cmd.run"), &master(1)), &full)
                }
                MinionEvent::OfferUnwritable(number, on_disk) => {
                    let offer = offer(&job(number, "cmd.run"), &master(1));
                    let actions = rules.handle_offer(&offer, &JobCapacity::default());
                    match &actions[..] {
                        [Action::Journal(entries), ..] => {
                            let answers = rules.handle_unwritable(entries, "full");
                            let entries = entries.clone();
                            // The next write that succeeds writes the whole ledger.
                            disk = if on_disk { [disk, entries].concat() } else { disk };
                            prop_assert_eq!(count_starts(&answers), 0);
                            answers
                        }
                        _ => actions,
                    }
                }
                MinionEvent::Settle(number) => {
                    vec![Action::Journal(rules.handle_settled(&[job(number, "").jid]))]
                }
                MinionEvent::Time(seconds) => {
                    let actions = rules.handle_time(time(seconds));
                    // Rewriting the journal also removes the forgotten jobs from the disk.
                    disk = rules.ledger().entries();
                    actions
                }
                MinionEvent::Restart => {
                    let mut ledger = Ledger::default();
                    disk.iter().for_each(|entry| ledger.apply(entry));
                    rules = Rules::new(rules.trust.clone(), ledger);
                    rules.handle_ordinal(Some(ORDINAL));
                    Vec::new()
                }
            };

            // Perform the actions: write the journal entries and count the starts of each job.
            for action in actions {
                match action {
                    Action::Journal(entries) => disk.extend(entries),
                    Action::Start(job) => {
                        let number = (0..6)
                            .find(|number| JobId::mint(time(*number), 1) == job.jid)
                            .expect("ours");
                        started[usize::try_from(number).expect("small")] += 1;
                    }
                    Action::RunInAgent(_) | Action::RunPure(_) | Action::Accept(_) => {}
                    Action::SendOutcome(..) | Action::Ignore(..) => {}
                    Action::Claim(_) | Action::Conclude(..) => {}
                }
            }
        }

        prop_assert!(started.iter().all(|times| *times <= 1), "{started:?}");
    }
}
