//! Tests that the admission queue keeps its rate and order, starves no minion, and gives no
//! advantage to cheaters.

use super::*;
use proptest::prelude::*;

const SECOND: Duration = Duration::from_secs(1);

fn secret(number: u64) -> [u8; 16] {
    let mut secret = [9; 16];
    secret[..8].copy_from_slice(&number.to_be_bytes());
    secret
}

fn wait_time(slot: Slot) -> Duration {
    Duration::from_millis(slot.wait_ms.into())
}

/// Simulates minions that first connect at the times in `arrivals`, and that come back exactly when
/// the admission queue tells them to.
///
/// Returns each minion's admission time and number of attempts, in the order of `arrivals`.
fn simulate_fleet(slots: &mut Slots, arrivals: &[Duration]) -> Vec<(Duration, u32)> {
    let mut due: BTreeSet<(Duration, usize)> = arrivals.iter().copied().zip(0..).collect();
    let mut tickets = vec![None; arrivals.len()];
    let mut entered = vec![(Duration::MAX, 0); arrivals.len()];
    let mut steps = 0;
    while let Some((now, minion)) = due.pop_first() {
        steps += 1;
        assert!(steps < arrivals.len() * 50 + 1000, "the queue is stuck");
        entered[minion].1 += 1;

        match slots.arrive(
            &format!("10.0.{}.{}", minion / 250, minion % 250),
            tickets[minion],
            secret(steps as u64),
            now,
        ) {
            SlotDecision::Enter => entered[minion].0 = now,
            SlotDecision::Wait(slot) | SlotDecision::Refuse(slot) => {
                tickets[minion] = slot.ticket;
                due.insert((now + wait_time(slot).max(Duration::from_millis(1)), minion));
            }
        }
    }

    entered
}

/// Asserts that no interval contains more admissions than `burst` plus what `rate` (per second)
/// allows. `entered` holds each minion's admission time and number of attempts.
fn assert_within_rate(entered: &[(Duration, u32)], rate: f64, burst: f64) {
    let mut times: Vec<Duration> = entered.iter().map(|(at, _)| *at).collect();
    times.sort();

    for (from, begin) in times.iter().enumerate() {
        for (to, end) in times.iter().enumerate().skip(from) {
            let allowed = burst + rate * end.saturating_sub(*begin).as_secs_f64() + 1e-6;
            let admitted = to - from + 1;
            assert!(
                admitted as f64 <= allowed,
                "{admitted} within {:?}, {allowed} are allowed",
                *end - *begin
            );
        }
    }
}

#[test]
fn two_thousand_minions_in_one_second_are_admitted_in_order() {
    let mut slots = Slots::new(1000.0, 200.0, Duration::ZERO);
    let arrivals: Vec<_> = (0..2000).map(|at| Duration::from_micros(at * 500)).collect();
    let entered = simulate_fleet(&mut slots, &arrivals);
    assert_within_rate(&entered, 1000.0, 200.0);
    assert!(entered.iter().all(|(_, attempts)| *attempts <= 2), "once to ask, once to enter");
    assert!(
        entered.windows(2).all(|pair| pair[0].0 <= pair[1].0 + EARLY_TOLERANCE),
        "in the order in which they came"
    );

    let last = entered.iter().map(|(at, _)| *at).max().expect("some");
    assert!(last <= Duration::from_millis(1_810), "{last:?}: no time is lost");
    let counts = slots.counts();
    assert_eq!((counts.entered + counts.taken, counts.expired, counts.refused), (2000, 0, 0));
    assert_eq!(counts.given, counts.taken);
}

#[test]
fn a_small_fleet_is_admitted_without_waiting() {
    let mut slots = Slots::new(1000.0, 200.0, Duration::ZERO);
    let entered = simulate_fleet(&mut slots, &vec![SECOND; 200]);
    assert!(entered.iter().all(|entered| *entered == (SECOND, 1)));
    assert_eq!(slots.waiting(), 0);
}

#[test]
fn a_minion_with_a_due_ticket_is_admitted_before_new_minions() {
    let mut slots = Slots::new(10.0, 1.0, Duration::ZERO);
    assert_eq!(slots.arrive("a", None, secret(1), Duration::ZERO), SlotDecision::Enter);
    let SlotDecision::Wait(slot) = slots.arrive("a", None, secret(2), Duration::ZERO) else {
        panic!("a slot")
    };

    assert_eq!(slot.wait_ms, 100);

    // New minions keep arriving, both shortly before the slot and exactly when it is due.
    for at in [10, 50, 99, 100, 100] {
        let verdict = slots.arrive("b", None, secret(at), Duration::from_millis(at));
        assert!(matches!(verdict, SlotDecision::Wait(_)), "{at}: {verdict:?}");
    }

    let late = Duration::from_millis(130);
    assert_eq!(slots.arrive("a", slot.ticket, secret(3), late), SlotDecision::Enter);
    assert!(
        matches!(slots.arrive("a", slot.ticket, secret(4), late), SlotDecision::Wait(_)),
        "a ticket is good once"
    );
}

#[test]
fn an_early_minion_keeps_its_slot() {
    let mut slots = Slots::new(1.0, 1.0, Duration::ZERO);
    assert_eq!(slots.arrive("a", None, secret(1), Duration::ZERO), SlotDecision::Enter);
    let SlotDecision::Wait(first) = slots.arrive("a", None, secret(2), Duration::ZERO) else {
        panic!("a slot")
    };
    let SlotDecision::Wait(again) =
        slots.arrive("a", first.ticket, secret(3), Duration::from_millis(400))
    else {
        panic!("too early")
    };

    assert_eq!((again.wait_ms, again.ticket), (600, first.ticket));
    assert_eq!(slots.waiting(), 1, "and holds one place");
}

#[test]
fn a_guessed_or_stolen_ticket_gains_nothing() {
    let mut slots = Slots::new(10.0, 1.0, Duration::ZERO);
    assert_eq!(slots.arrive("a", None, secret(1), Duration::ZERO), SlotDecision::Enter);
    let SlotDecision::Wait(slot) = slots.arrive("a", None, secret(2), Duration::ZERO) else {
        panic!("a slot")
    };

    let held = slot.ticket.expect("a ticket");
    let due = Duration::from_millis(100);
    for guess in [
        Ticket { secret: [0; 16], ..held },
        Ticket { number: held.number + 1, ..held },
        Ticket { number: u64::MAX, ..held },
    ] {
        let verdict = slots.arrive("thief", Some(guess), secret(3), due);
        let SlotDecision::Wait(slot) = verdict else { panic!("{verdict:?}") };
        assert!(slot.wait_ms >= 100, "last in the queue: {slot:?}");
    }

    assert_eq!(slots.arrive("a", Some(held), secret(4), due), SlotDecision::Enter);

    // An attacker who copies the ticket from the wire and arrives first gets one handshake. The
    // owner then counts as a new minion, so the total number of admissions is unchanged.
    assert_eq!(slots.counts().taken, 1);
}

#[test]
fn unclaimed_reservations_are_released() {
    let mut slots = Slots::new(100.0, 10.0, Duration::ZERO);
    for number in 0..200 {
        slots.arrive("gone", None, secret(number), Duration::ZERO);
    }

    assert_eq!(slots.waiting(), 190);
    slots.poll(Duration::from_millis(1_900) + GRACE * 2);
    assert_eq!((slots.waiting(), slots.counts().expired), (0, 190));

    let now = SECOND * 30;
    let entered = (0..20)
        .filter(|_| slots.arrive("new", None, secret(0), now) == SlotDecision::Enter)
        .count();
    assert_eq!(entered, 10, "the burst, not what was never used");
}

/// Checks the pacing of handshakes for a fleet behind one address, as with NAT. A minion that must
/// wait gets a ticket for a later slot. Unused tickets must not get the whole address throttled.
#[test]
fn a_fleet_behind_one_address_is_not_throttled_for_unused_reservations() {
    // Every minion holds a reservation at three masters and attaches to only one. Two thirds of the
    // reservations at this master are therefore wasted.
    let rate = 500.0;
    let fleet = 3_000_usize;
    let burst = 128.0;
    let mut slots = Slots::new(rate, burst, Duration::ZERO);

    // The upcoming connection attempts, as (time, minion).
    let mut due: BTreeSet<(Duration, usize)> =
        (0..fleet).map(|minion| (Duration::from_micros(minion as u64), minion)).collect();
    let mut tickets = vec![None; fleet];

    let mut admitted = 0;
    let mut last_admission = Duration::ZERO;
    let mut dials = 0;
    while let Some((now, minion)) = due.pop_first() {
        dials += 1;
        assert!(dials < fleet * 20, "{admitted} of {} after {dials} dials", fleet / 3);

        match slots.arrive("10.0.0.1", tickets[minion], secret(dials as u64), now) {
            SlotDecision::Enter => {
                slots.record_handshake("10.0.0.1", true);
                admitted += 1;
                last_admission = now;
            }
            SlotDecision::Wait(slot) | SlotDecision::Refuse(slot) => {
                tickets[minion] = slot.ticket;

                // Only every third minion comes back with its ticket.
                if slot.ticket.is_none() || minion % 3 == 0 {
                    due.insert((now + wait_time(slot).max(Duration::from_millis(1)), minion));
                }
            }
        }
    }

    assert!(admitted >= fleet / 3, "{admitted}");
    assert!(
        last_admission < SECOND * 8,
        "{last_admission:?}: 3,000 places at {rate} a second, however few of them are used"
    );
}

#[test]
fn a_source_that_hoards_slots_does_not_delay_others() {
    let mut slots = Slots::new(1000.0, 500.0, Duration::ZERO);
    let mut now = Duration::ZERO;
    let mut longest_wait = Duration::ZERO;

    // An attacker connects 2,000 times per second from one address, never uses a ticket and never
    // completes a handshake. A real minion arrives every 100 ms.
    for step in 0..60_000_u64 {
        now = Duration::from_millis(step);
        for _ in 0..2 {
            if slots.arrive("192.0.2.66", None, secret(step), now) == SlotDecision::Enter {
                slots.record_handshake("192.0.2.66", false);
            }
        }

        if step > 1_000
            && step.is_multiple_of(100)
            && let SlotDecision::Wait(slot) =
                slots.arrive(&format!("10.1.0.{}", step % 250), None, secret(step), now)
        {
            longest_wait = longest_wait.max(wait_time(slot));
        }
    }

    assert!(longest_wait <= Duration::from_millis(50), "the fleet waits {longest_wait:?}");
    assert_eq!(slots.arrive("10.0.0.1", None, secret(1), now), SlotDecision::Enter);
    assert!(slots.sources.len() < 1000);
}

#[test]
fn one_source_cannot_take_all_reservations() {
    let mut slots = Slots::new(1000.0, 1.0, Duration::ZERO);
    let given = (0..30_000).filter(|number| {
        matches!(
            slots.arrive("one", None, secret(*number), Duration::ZERO),
            SlotDecision::Wait(Slot { ticket: Some(_), .. })
        )
    });

    assert_eq!(given.count(), RESERVATIONS_MAX / 2);
    let other = slots.arrive("other", None, secret(0), Duration::ZERO);
    assert!(matches!(other, SlotDecision::Wait(Slot { ticket: Some(_), .. })), "{other:?}");
}

#[test]
fn no_reservation_is_made_if_the_queue_is_too_long() {
    let mut slots = Slots::new(10.0, 1.0, Duration::ZERO);
    let mut verdicts =
        (0..1000).map(|number| slots.arrive("a", None, secret(number), Duration::ZERO));
    assert!(
        verdicts
            .any(|verdict| verdict == SlotDecision::Wait(Slot { wait_ms: 20_000, ticket: None }))
    );
    assert!(slots.waiting() <= 451, "{}: 45 s at 10 a second", slots.waiting());
}

#[test]
fn minions_keep_their_tickets_when_the_rate_is_lowered() {
    let mut slots = Slots::new(1000.0, 1.0, Duration::ZERO);
    let tickets: Vec<_> = (0..1000)
        .filter_map(|number| match slots.arrive("a", None, secret(number), Duration::ZERO) {
            SlotDecision::Wait(slot) => slot.ticket.map(|ticket| (wait_time(slot), ticket)),
            SlotDecision::Enter | SlotDecision::Refuse(_) => None,
        })
        .collect();
    slots.set_rate(100.0, 1.0, Duration::ZERO);

    let mut due: BTreeSet<(Duration, usize)> = tickets.iter().map(|(at, _)| *at).zip(0..).collect();
    let mut attempts = 0;
    while let Some((now, minion)) = due.pop_first() {
        attempts += 1;
        match slots.arrive("a", Some(tickets[minion].1), secret(0), now) {
            SlotDecision::Enter => {}
            SlotDecision::Wait(slot) => {
                assert_eq!(slot.ticket, Some(tickets[minion].1), "it keeps its place");
                due.insert((now + wait_time(slot), minion));
            }
            SlotDecision::Refuse(slot) => panic!("{slot:?}"),
        }
    }

    assert!(attempts <= tickets.len() * 4, "{attempts} connections for {}", tickets.len());
    assert_eq!(slots.counts().taken, tickets.len() as u64);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn never_more_than_the_rate_and_no_minion_starves(
        arrivals in proptest::collection::vec(0_u64..5_000, 1..400),
        rate in 5_u32..2_000,
        burst in 1_u32..100,
    ) {
        let (rate, burst) = (f64::from(rate), f64::from(burst));
        let mut slots = Slots::new(rate, burst, Duration::ZERO);
        let mut arrivals: Vec<_> = arrivals.into_iter().map(Duration::from_millis).collect();
        arrivals.sort();

        let entered = simulate_fleet(&mut slots, &arrivals);
        assert_within_rate(&entered, rate, burst);

        let last = entered.iter().map(|(at, _)| *at).max().unwrap_or_default();
        prop_assert!(last < Duration::MAX, "every minion entered");
        let needed = Duration::from_secs_f64(arrivals.len() as f64 / rate);
        // Allow extra time for rounding to milliseconds, and for the retries of minions that found
        // the queue full.
        prop_assert!(
            last <= Duration::from_secs(5) + needed + FULL_WAIT * 3,
            "{last:?} for {needed:?} of work"
        );
        prop_assert_eq!(slots.waiting(), 0);
    }
}
