//! Tests of which minions the ledger offers which jobs, when, and how many at a time.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn at(micros: u64) -> LogicalTime {
    LogicalTime::from_unix_micros(micros)
}

fn jid(number: u64) -> JobId {
    JobId::mint(at(number * 100), 0)
}

fn set(numbers: &[u32]) -> RoaringBitmap {
    numbers.iter().collect()
}

/// Returns the parameters for a pass over the unaccepted jobs at `now` seconds, without work
/// limits. Its re-offer delay is two seconds, and job 1 gets no jitter.
fn round(now: u32) -> OfferRound {
    OfferRound {
        time: at(1),
        now: SECOND * now,
        reoffer_delay: 2 * SECOND,
        offers_max: u64::MAX,
        jobs_max: usize::MAX,
        random: u64::from(jid(1).to_bytes()[15]),
    }
}

fn due(number: u64, minions: &[u32]) -> DueOffer {
    DueOffer { jid: jid(number), opened: at(1), minions: set(minions) }
}

#[test]
fn a_job_is_offered_again_until_it_is_accepted_or_over() {
    let mut ledger = Ledger::default();

    // The arguments are the job, its waiting minions, its start, its expiry and the first repeat.
    ledger.open(jid(1), set(&[1, 2, 3]), at(1), at(1000), 2 * SECOND);
    let attached = set(&[2, 3, 9]);
    assert_eq!(ledger.poll_overdue(&attached, &round(1)), []);
    assert_eq!(ledger.poll_overdue(&attached, &round(2)), [due(1, &[2, 3])]);
    assert_eq!(ledger.poll_overdue(&attached, &round(3)), [], "just offered");

    ledger.settle(jid(1), Ordinal(2), 3 * SECOND);
    assert_eq!(ledger.poll_overdue(&attached, &round(4)), [due(1, &[3])]);
    let over = OfferRound { time: at(1000), ..round(99) };
    assert_eq!(ledger.poll_overdue(&attached, &over), [], "its time is over");
    assert_eq!(
        ledger.poll_overdue(&attached, &round(199)),
        [due(1, &[3])],
        "the job is offered again if it only seemed to have expired"
    );

    ledger.close(jid(1));
    assert!(ledger.is_empty() && ledger.schedule.is_empty());
}

/// Checks that the ledger, which tracks who has yet to accept a job, delays offering the job again
/// while acceptances still arrive, but not forever. `settle` records an acceptance.
#[test]
fn repeated_offer_is_postponed_while_minions_are_accepting() {
    let mut ledger = Ledger::default();
    let all: RoaringBitmap = (1..100).collect();

    // The arguments are the job, its waiting minions, its start, its expiry and the first repeat.
    ledger.open(jid(1), all.clone(), at(1), at(1000), 2 * SECOND);

    // Five minions accept, one every half second. The other 94 have missed the broadcast.
    let mut offers = Vec::new();
    for half_seconds in 1..40_u32 {
        let now = SECOND / 2 * half_seconds;
        if half_seconds < 6 {
            ledger.settle(jid(1), Ordinal(half_seconds), now);
        }
        for due in ledger.poll_overdue(&all, &OfferRound { now, ..round(0) }) {
            offers.push((now, due.minions.len()));
        }
    }

    assert_eq!(
        offers[0],
        (SECOND * 7 / 2, 94),
        "a second after the last answer, and not at two seconds: {offers:?}"
    );

    // An endless trickle of acceptances postpones the offer by at most three re-offer delays (6 s).
    ledger.open(jid(2), all.clone(), at(1), at(1000), 22 * SECOND);

    // From second 20 on, one more minion accepts every half second. Find the first repeated offer.
    let first_offer_at = (40..80_u32).map(|half_seconds| SECOND / 2 * half_seconds).find(|now| {
        ledger.settle(jid(2), Ordinal(u32::try_from(now.as_millis() / 500).expect("small")), *now);
        ledger
            .poll_overdue(&all, &OfferRound { now: *now, ..round(0) })
            .iter()
            .any(|due| due.jid == jid(2))
    });

    assert_eq!(first_offer_at, Some(28 * SECOND));
}

#[test]
fn missed_batch_offer_is_repeated_while_more_minions_are_released() {
    let mut ledger = Ledger::default();
    let all: RoaringBitmap = (0..1_000).collect();
    ledger.open(jid(1), set(&[0]), at(1), at(1000), 2 * SECOND);

    // Every second another minion is released, and accepts half a second later. Minion 0 has missed
    // its offer, so record the times at which it gets another.
    let mut offer_times = Vec::new();
    for half_seconds in 2..60_u32 {
        let now = SECOND / 2 * half_seconds;
        let ordinal = half_seconds / 2;
        if half_seconds % 2 == 0 {
            ledger.release(jid(1), &set(&[ordinal]), at(1), at(1000), now + 2 * SECOND);
        } else {
            ledger.settle(jid(1), Ordinal(ordinal), now);
        }

        let due_offers = ledger.poll_overdue(&all, &OfferRound { now, ..round(0) });
        offer_times
            .extend(due_offers.into_iter().filter(|due| due.minions.contains(0)).map(|_| now));
    }

    assert_eq!(
        offer_times.first(),
        Some(&(8 * SECOND)),
        "the offer is postponed by at most three re-offer delays: {offer_times:?}"
    );
    assert!(offer_times.len() >= 3, "the offer is repeated until it is accepted: {offer_times:?}");
}

#[test]
fn unresponsive_minion_is_offered_the_job_less_and_less_often() {
    let mut ledger = Ledger::default();
    ledger.open(jid(1), set(&[1]), at(1), at(1000), 2 * SECOND);
    let offered = |now: &u32| !ledger.poll_overdue(&set(&[1]), &round(*now)).is_empty();
    let times: Vec<u32> = (0..70).filter(offered).collect();
    assert_eq!(times, [2, 4, 8, 16, 32, 48, 64]);
}

#[test]
fn backoff_has_up_to_a_quarter_of_jitter() {
    let waits: BTreeSet<Duration> =
        (0..100).map(|random| OfferRound { random, ..round(0) }.backoff(jid(1), 1)).collect();
    assert!(waits.len() > 50, "{} different waits", waits.len());
    assert!(waits.iter().all(|wait| (4 * SECOND..5 * SECOND).contains(wait)), "{waits:?}");
}

/// Checks that one poll (a round) offers jobs to at most `offers_max` minions, and that later
/// rounds serve the rest without repeating any. `round(n)` is a round at second `n`.
#[test]
fn round_limits_its_offers_and_the_next_round_resumes() {
    let mut ledger = Ledger::default();
    let all: RoaringBitmap = (0..1_000).collect();
    for number in 1..=3 {
        ledger.open(jid(number), all.clone(), at(1), at(1000), 2 * SECOND);
    }

    // 3,000 offers are due. Poll with a limit of 300 until none are left.
    let mut offered: BTreeMap<JobId, RoaringBitmap> = BTreeMap::new();
    let mut rounds = 0;
    loop {
        let due_offers = ledger.poll_overdue(&all, &OfferRound { offers_max: 300, ..round(2) });
        if due_offers.is_empty() {
            break;
        }

        rounds += 1;
        assert!(due_offers.iter().map(|due| due.minions.len()).sum::<u64>() <= 300);
        for due in due_offers {
            let before = offered.entry(due.jid).or_default();
            assert!(before.is_disjoint(&due.minions), "no minion twice");
            *before |= due.minions;
        }
    }

    assert_eq!(rounds, 10);
    assert!(
        offered.len() == 3 && offered.values().all(|minions| *minions == all),
        "no minion was left out"
    );
}

#[test]
fn round_limits_the_jobs_it_examines_and_later_rounds_cover_the_rest() {
    let mut ledger = Ledger::default();
    for number in 1..=1_000 {
        // Only the last job targets an attached minion.
        ledger.open(
            jid(number),
            set(&[if number == 1_000 { 1 } else { 2 }]),
            at(1),
            at(1000),
            2 * SECOND,
        );
    }

    let bounded = OfferRound { jobs_max: 300, ..round(2) };
    let offer_counts: Vec<usize> =
        (0..4).map(|_| ledger.poll_overdue(&set(&[1]), &bounded).len()).collect();
    assert_eq!(offer_counts, [0, 0, 0, 1]);
}

/// Checks that a newly attached minion is offered each of its open jobs once, oldest first, and at
/// most `JOBS_AT_ONCE_MAX` in one poll (a round).
#[test]
fn a_new_minion_is_offered_every_open_job_once_in_order_and_not_all_at_once() {
    let mut ledger = Ledger::default();
    let distant_reoffer = Duration::from_secs(1 << 20);

    // Minions 7 and 8 are targeted by the even jobs, of which job 4 has expired.
    for number in 1..=500 {
        let minions = if number % 2 == 0 { set(&[7, 8, 9]) } else { set(&[9]) };
        let expires = if number == 4 { at(1) } else { at(1000) };
        ledger.open(jid(number), minions, at(1), expires, distant_reoffer);
    }

    // Minion 7 attaches first, and minion 8 one round later.
    ledger.add_newcomer(Ordinal(7));
    let attached = set(&[7, 8]);
    let first = ledger.poll_newcomers(&attached, &round(1));
    assert_eq!(first.len(), JOBS_AT_ONCE_MAX);
    ledger.add_newcomer(Ordinal(8));

    // Collect each minion's offers, and check the limit of every round.
    let mut offers: BTreeMap<u32, Vec<JobId>> = BTreeMap::new();
    let mut due_offers = first;
    let mut rounds = 0;
    while !due_offers.is_empty() {
        let mut at_once: BTreeMap<u32, usize> = BTreeMap::new();
        for due in due_offers {
            for ordinal in &due.minions {
                *at_once.entry(ordinal).or_default() += 1;
                offers.entry(ordinal).or_default().push(due.jid);
            }
        }

        assert!(at_once.values().all(|count| *count <= JOBS_AT_ONCE_MAX), "{at_once:?}");
        due_offers = ledger.poll_newcomers(&attached, &round(1));
        rounds += 1;
    }

    let all: Vec<JobId> =
        (1..=500).filter(|number| number % 2 == 0 && *number != 4).map(jid).collect();
    assert_eq!(offers.keys().collect::<Vec<_>>(), [&7, &8]);
    assert!(offers.values().all(|jids| *jids == all), "each once, in order");
    assert!(rounds <= 4, "{rounds}");
}

#[test]
fn newcomers_share_one_offer_and_detached_ones_are_dropped() {
    let mut ledger = Ledger::default();
    ledger.open(jid(1), (0..2_000).collect(), at(1), at(1000), SECOND);
    (0..2_000).for_each(|ordinal| ledger.add_newcomer(Ordinal(ordinal)));
    let here: RoaringBitmap = (0..1_500).collect();
    let due_offers = ledger.poll_newcomers(&here, &round(0));
    assert_eq!(due_offers.len(), 1);
    assert_eq!(due_offers[0].minions, here);
    assert_eq!(ledger.poll_newcomers(&here, &round(0)), []);
    assert!(ledger.newcomers.is_empty());
}

#[test]
fn rebuilt_ledger_keeps_the_newcomers() {
    let mut before = Ledger::default();
    before.add_newcomer(Ordinal(3));
    let mut after = Ledger::default();
    after.open(jid(1), set(&[3]), at(1), at(1000), 60 * SECOND);
    after.inherit_newcomers(before);
    assert_eq!(after.poll_newcomers(&set(&[3]), &round(0)), [due(1, &[3])]);
}

#[test]
fn narrow_jobs_go_down_sessions_and_wide_ones_over_the_fanout() {
    for (targeted, attached, expected) in [
        (0, 0, Route::Direct),
        (16, 16, Route::Direct),
        (17, 17, Route::Fanout),
        (17, 84, Route::Fanout),
        (17, 85, Route::Direct),
        (2000, 10_000, Route::Direct),
        (2001, 10_000, Route::Fanout),
    ] {
        assert_eq!(route(targeted, attached), expected, "{targeted} of {attached}");
    }
}
