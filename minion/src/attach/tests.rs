//! Tests of how a minion chooses a master and detects that a master is lost.

use super::vitals::{GRANT_WITHIN, KEY_STATUS_WITHIN, RECONNECT_WINDOW_MAX, SUBSCRIBE_WITHIN};
use super::*;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::fanout::Keepalive;
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::io::Address;
use saltern_wire::master::{Certificate, Endpoints, MasterRecord, MasterState, Role};
use saltern_wire::{ClusterId, LogicalTime, MasterId, MinionId};
use std::collections::BTreeMap;

const TIMEOUTS: LivenessTimeouts = LivenessTimeouts {
    ping_interval: Duration::from_secs(45),
    ping_phase: Duration::from_secs(20),
    ping_timeout: Duration::from_millis(3_500),
    keepalive_silence_max: Duration::from_secs(12),
    no_quorum: Duration::from_secs(7),
};

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn addresses() -> Vec<Address> {
    ["a", "b", "c"].map(|host| Address::new(host, 4506)).into()
}

fn candidates(minion: &str) -> Candidates {
    Candidates::new(MinionId::new(minion).expect("an id"), MinionLocation::default(), &addresses())
}

/// Returns a keepalive that announces the next one in `next_ms` milliseconds, and reports whether
/// the master has a `quorum`.
fn keepalive(next_ms: u64, quorum: bool) -> Keepalive {
    Keepalive {
        cluster: ClusterId::from_bytes([7; 16]),
        sequence: 1,
        newest_job: None,
        time: LogicalTime::ZERO,
        master_list: (0, 0),
        quorum,
        reconnect_window_ms: 0,
        next_ms,
        unrestricted: Default::default(),
        is_overloaded: false,
        are_standbys_full: false,
        overdue: Vec::new(),
        level: saltern_wire::feature_level::LEVEL,
    }
}

/// Returns the master list record of an active master.
fn record(id: u64, host: &str, region: &str, zone: &str) -> MasterRecord {
    let identity = Identity::from_seed([u8::try_from(id).expect("small"); 32]);
    let master = MasterId(id);
    let name = host.to_owned();
    let public_key = identity.public_key();

    let cluster = ClusterId::from_bytes([7; 16]);
    let certificate =
        Certificate { cluster, master, name: name.clone(), public_key, generation: 1 };
    let at = |port| Address::new(host, port);
    MasterRecord {
        id: master,
        name,
        state: MasterState::Active,
        endpoints: Endpoints { fanout: at(4505), session: at(4506), mesh: at(4510), api: at(4511) },
        region: region.into(),
        zone: zone.into(),
        weight: 100,
        certificate: Signed::new(&certificate, &identity),
        public_key,
        role: Role::Voter,
    }
}

/// Returns the candidates of a minion in zone `eu/a`. Masters 1 and 2 are in the same zone, master
/// 3 is in `eu/b`, and masters 4 and 5 are in the region `us`.
fn candidates_in_eu_a(minion: &str) -> Candidates {
    let home = MinionLocation { region: "eu".into(), zone: "a".into() };
    let mut candidates = Candidates::new(MinionId::new(minion).expect("an id"), home, &[]);
    let masters = [("eu", "a"), ("eu", "a"), ("eu", "b"), ("us", "a"), ("us", "b")];
    let records: Vec<MasterRecord> = (1..)
        .zip(masters)
        .map(|(id, (region, zone))| record(id, &format!("m{id}"), region, zone))
        .collect();
    candidates.handle_master_list(records.iter());
    candidates
}

/// Returns the master chosen for the standby session at second `at`, and whether the minion prefers
/// it to master `primary`.
fn standby(candidates: &Candidates, primary: u64, at: u64) -> Option<(u64, bool)> {
    candidates
        .choose_standby(MasterId(primary), false, seconds(at))
        .map(|target| (target.master.0, target.preferred))
}

#[test]
fn the_nearest_master_comes_first_and_failures_lead_further_away() {
    let mut candidates = candidates_in_eu_a("web-1");
    let mut tried = Vec::new();
    for _ in 0..5 {
        let choice = candidates.choose(seconds(1)).expect("an address is known");
        candidates.handle_failure(&choice.address, Duration::ZERO, seconds(1), 0);
        tried.push(choice.address.host().to_owned());
    }

    let same_zone: Vec<&str> = tried[..2].iter().map(String::as_str).collect();
    assert!(same_zone == ["m1", "m2"] || same_zone == ["m2", "m1"], "{tried:?}");
    assert_eq!(tried[2], "m3");
    assert!(tried[3..].iter().all(|host| host == "m4" || host == "m5"), "{tried:?}");
}

/// Checks which master a minion in zone `eu/a` chooses for its standby session, the spare one for
/// failover. Masters 1 and 2 are in `eu/a`, 3 is in `eu/b`, and 4 and 5 are in the region `us`.
#[test]
fn a_standby_session_waits_in_another_failure_domain() {
    let candidates = candidates_in_eu_a("web-1");
    let best_master =
        if candidates.choose(seconds(1)).expect("an address is known").address.host() == "m1" {
            1
        } else {
            2
        };

    // `standby` takes the primary master and the time in seconds. It returns the standby master,
    // and whether the minion prefers it to its primary one.
    assert_eq!(
        standby(&candidates, best_master, 1),
        Some((3, false)),
        "the other zone of the region"
    );

    // Masters 1 and 2 share the minion's zone, so `3 - best_master` is the other one of them.
    assert_eq!(
        standby(&candidates, 3 - best_master, 1),
        Some((best_master, true)),
        "the best master in the minion's zone is preferred"
    );
    assert_eq!(
        standby(&candidates, 3, 1),
        Some((best_master, true)),
        "a master in the minion's zone is preferred"
    );
    assert_eq!(standby(&candidates, 4, 1), Some((best_master, true)));

    // A minion that is pinned to its primary master only looks for another failure domain.
    let pinned_standby = candidates
        .choose_standby(MasterId(4), /* is_pinned */ true, seconds(1))
        .expect("another master is available")
        .master;
    assert_eq!(
        pinned_standby,
        MasterId(5),
        "a pinned minion chooses another zone in its primary master's region"
    );
    assert_eq!(
        candidates
            .choose_standby(MasterId(9), /* is_pinned */ false, seconds(1))
            .map(|wanted| wanted.preferred),
        Some(true),
        "any master is preferred to a primary that is no longer listed"
    );
}

#[test]
fn a_master_that_fails_as_standby_is_passed_over_for_a_while() {
    let mut candidates = candidates_in_eu_a("web-1");
    let best_master =
        if candidates.choose(seconds(1)).expect("an address is known").address.host() == "m1" {
            1
        } else {
            2
        };
    let third = MasterId(3);
    candidates.handle_standby_failure(third, Duration::ZERO, seconds(1), 0);
    let (next, _) = standby(&candidates, best_master, 1).expect("another master is available");
    assert!(next == 4 || next == 5, "no other zone here: another region, not {next}");

    let retry_at = candidates.next_standby_retry(seconds(1)).expect("a time");
    assert!(retry_at >= seconds(16) && retry_at <= seconds(24), "{retry_at:?}");
    assert_eq!(standby(&candidates, best_master, 30), Some((3, false)));

    // A longer `retry_after` from the master is obeyed.
    candidates.handle_standby_failure(third, seconds(100), seconds(30), 0);
    assert_ne!(
        standby(&candidates, best_master, 100),
        Some((3, false)),
        "the master's retry_after has not passed"
    );
    assert_eq!(standby(&candidates, best_master, 130), Some((3, false)));
}

/// Checks that latency decides between masters that have no region or zone.
///
/// `standby` takes the primary master and the time in seconds. It returns the master for the spare
/// session, and whether the minion prefers it to its primary one.
#[test]
fn without_labels_the_shortest_round_trip_decides() {
    let mut candidates =
        Candidates::new(MinionId::new("web-1").expect("an id"), MinionLocation::default(), &[]);
    candidates.handle_master_list(
        [record(1, "m1", "", ""), record(2, "m2", "", ""), record(3, "m3", "", "")].iter(),
    );
    let measure = |candidates: &mut Candidates, master, ms| {
        (0..8).for_each(|_| {
            candidates.handle_round_trip(MasterId(master), Duration::from_millis(ms), seconds(0))
        });
    };

    // Master 2 is clearly the nearest.
    measure(&mut candidates, 1, 80);
    measure(&mut candidates, 2, 30);
    measure(&mut candidates, 3, 45);
    assert_eq!(
        candidates.choose(seconds(1)).map(|choice| choice.address.host().to_owned()),
        Some("m2".into())
    );
    assert_eq!(standby(&candidates, 1, 1), Some((2, true)));
    assert!(
        !standby(&candidates, 2, 1).expect("another master is available").1,
        "no master is better than the nearest"
    );

    // A difference of 5 ms is noise. The minion's rendezvous order decides between masters 2 and 3,
    // so exactly one of them is preferred to the other.
    measure(&mut candidates, 3, 25);
    let one = standby(&candidates, 2, 1);
    let other = standby(&candidates, 3, 1);
    assert!(
        one.expect("another master is available").1
            != other.expect("another master is available").1,
        "{one:?} {other:?}"
    );

    // One slow response does not make a master count as far away.
    candidates.handle_round_trip(MasterId(2), Duration::from_millis(900), seconds(1));
    assert_eq!(standby(&candidates, 1, 1).map(|(_, preferred)| preferred), Some(true));
}

/// A regression test. Most minions that moved to a new master used to leave it again permanently,
/// because they measured its round-trip time while it was busy accepting all of them.
#[test]
fn a_master_that_was_busy_once_is_not_far_away_for_ever() {
    // Find a minion whose rendezvous order prefers master 2 to master 1. `standby` takes the
    // primary master and the time in seconds. It returns the master for the spare session, and
    // whether the minion prefers it to its primary one.
    let masters = [record(1, "m1", "", ""), record(2, "m2", "", "")];
    let fleet = (0..).map(|number| {
        let mut candidates = candidates(&format!("web-{number}"));
        candidates.handle_master_list(masters.iter());
        candidates
    });
    let mut candidates = fleet
        .into_iter()
        .find(|minion_candidates| standby(minion_candidates, 1, 0) == Some((2, true)))
        .expect("half of all minions prefer master 2");

    // Two slow responses from master 2 do not count against it, but a third does.
    let fast = Duration::from_millis(1);
    let busy = Duration::from_millis(90);
    (0..8).for_each(|at| candidates.handle_round_trip(MasterId(1), fast, seconds(at)));
    (8..10).for_each(|at| candidates.handle_round_trip(MasterId(2), busy, seconds(at)));
    assert_eq!(standby(&candidates, 1, 10), Some((2, true)), "two measurements are too few");

    candidates.handle_round_trip(MasterId(2), busy, seconds(10));
    assert_eq!(
        standby(&candidates, 1, 10),
        Some((2, false)),
        "it is far away, or busy all the time"
    );

    // After ten minutes, the slow measurements have expired.
    candidates.handle_round_trip(MasterId(1), fast, seconds(700));
    assert_eq!(standby(&candidates, 1, 700), Some((2, true)), "master 2 is preferred again");
}

#[test]
fn no_minion_is_sent_back_and_forth() {
    for number in 0..200 {
        let candidates = candidates_in_eu_a(&format!("web-{number}"));
        let mut primary = 1 + number % 5;
        let mut moves = 0;
        while let Some((next, true)) = standby(&candidates, primary, 1) {
            (primary, moves) = (next, moves + 1);
            assert!(moves <= 5, "web-{number} goes in circles");
        }

        let best_address = candidates.choose(seconds(1)).expect("an address is known").address;
        assert_eq!(
            best_address.host(),
            format!("m{primary}"),
            "the moves end at the minion's best master"
        );
    }
}

#[test]
fn a_master_reported_as_down_is_pinged_once_more() {
    // Each case: whether the master answers pings, the minion's slot for switching in
    // milliseconds, and how long after the report the master counts as gone.
    for (answers, slot, gone_after_ms) in
        [(true, 0, None), (false, 0, Some(1_000)), (false, 3_000, Some(3_000))]
    {
        let mut vitals = vitals();
        vitals.handle_reported_down(Duration::from_millis(slot), seconds(1));

        let LivenessAction::Ping(sequence_sent) = vitals.poll(seconds(1)) else {
            panic!("the master was not pinged at once")
        };

        // Poll every 100 ms for 8 s, and find the first time at which the master counts as gone.
        let gone =
            (0..80).map(|tenths| seconds(1) + Duration::from_millis(tenths * 100)).find(|now| {
                let action = vitals.poll(*now);
                if answers {
                    let has_quorum = true;
                    vitals.handle_pong(sequence_sent, has_quorum, *now);
                    if let LivenessAction::Ping(sequence) = action {
                        vitals.handle_pong(sequence, has_quorum, *now);
                    }
                }
                matches!(action, LivenessAction::Gone(_))
            });

        assert_eq!(
            gone,
            gone_after_ms.map(|ms| seconds(1) + Duration::from_millis(ms)),
            "answers: {answers}, slot {slot}"
        );
    }
}

#[test]
fn a_pong_to_an_earlier_ping_does_not_refute_a_report_that_the_master_is_down() {
    let mut vitals = vitals();
    assert_eq!(vitals.poll(seconds(2)), LivenessAction::Ping(1));
    vitals.handle_reported_down(Duration::ZERO, seconds(2));
    assert_eq!(vitals.poll(seconds(2)), LivenessAction::Ping(2));
    // This pong was already in transit when the master froze.
    vitals.handle_pong(1, true, seconds(2));
    assert!(matches!(vitals.poll(seconds(3)), LivenessAction::Gone(_)));
}

#[test]
fn a_silent_master_is_left_sooner_if_the_standby_master_answers() {
    let standby_answers = |vitals: &mut Vitals, now| vitals.handle_standby_pong(now);
    let link_fails = Script { keepalives_until: 80, pongs_until: 80 };
    assert_eq!(link_fails.gone_at(standby_answers), Some(86.8));

    let slow = Script { pongs_until: 60, ..HEALTHY };
    assert_eq!(slow.gone_at(standby_answers), slow.gone_at(|_, _| {}), "keepalives arrive");
}

#[test]
fn minions_spread_over_masters() {
    let mut first = BTreeMap::new();
    for number in 0..300 {
        let choice =
            candidates(&format!("web-{number}")).choose(seconds(1)).expect("an address is known");
        *first.entry(choice.address).or_insert(0) += 1;
    }
    assert!(first.len() == 3 && first.values().all(|count| *count > 60), "{first:?}");
}

#[test]
fn only_repeated_failures_cause_a_backoff() {
    let mut candidates = candidates("web-1");
    let now = seconds(100);
    let mut tried = Vec::new();
    for _ in 0..3 {
        let choice = candidates.choose(now).expect("an address is known");
        assert_eq!(choice.at, now, "at once");
        assert!(!tried.contains(&choice.address), "another one each time");
        candidates.handle_failure(&choice.address, Duration::ZERO, now, u64::MAX);
        tried.push(choice.address);
    }

    for _ in 0..30 {
        let choice = candidates.choose(now).expect("an address is known");
        candidates.handle_failure(&choice.address, Duration::ZERO, now, u64::MAX);
    }

    let choice = candidates.choose(now).expect("an address is known");
    assert!(choice.at > now && choice.at <= now + BACKOFF_MAX, "{:?}", choice.at);
}

#[test]
fn a_long_session_wipes_out_old_failures() {
    let mut candidates = Candidates::new(
        MinionId::new("m").expect("an id"),
        MinionLocation::default(),
        &addresses()[..1],
    );
    for _ in 0..10 {
        candidates.handle_failure(&addresses()[0], Duration::ZERO, seconds(1), u64::MAX);
    }
    candidates.handle_failure(&addresses()[0], seconds(60), seconds(100), u64::MAX);
    assert_eq!(candidates.choose(seconds(100)).expect("an address is known").at, seconds(100));
}

#[test]
fn a_master_is_not_dialled_during_its_retry_after() {
    let mut candidates = candidates("web-1");
    let first = candidates.choose(seconds(1)).expect("an address is known").address;
    candidates.handle_bye(&first, seconds(30), seconds(60), seconds(1), 0);
    assert_ne!(candidates.choose(seconds(2)).expect("an address is known").address, first);
    candidates.handle_stable(&first);
    assert_eq!(candidates.choose(seconds(32)).expect("an address is known").address, first);
}

#[test]
fn the_master_list_adds_and_removes_addresses_but_configured_ones_stay() {
    let mut candidates = candidates("web-1");
    let new = Address::new("d", 4506);
    candidates.handle_master_list([record(4, "d", "", "")].iter());
    assert_eq!(candidates.len(), 4);
    assert_eq!(
        candidates.choose(seconds(1)).expect("an address is known").address,
        new,
        "listed ones come first"
    );
    candidates.handle_master_list([].iter());
    assert_eq!(candidates.len(), 3);
}

/// Returns the vitals of a new session in which the master has reported the key as not accepted, so
/// that only pongs are expected from it.
fn vitals() -> Vitals {
    let mut vitals = Vitals::new(TIMEOUTS, seconds(0));
    vitals.handle_key_status(false, seconds(0));
    vitals
}

/// Returns the time at which a master that answers every ping but sends nothing else counts as
/// gone, or `None` if that does not happen within 30 seconds.
fn gone_at(mut vitals: Vitals) -> Option<Duration> {
    (0..300).map(|tenths| Duration::from_millis(tenths * 100)).find(|now| {
        let action = vitals.poll(*now);
        if let LivenessAction::Ping(sequence) = action {
            vitals.handle_pong(sequence, true, *now);
        }
        matches!(action, LivenessAction::Gone(_))
    })
}

#[test]
fn a_master_that_answers_pings_and_gives_nothing_else_is_left() {
    assert_eq!(
        gone_at(Vitals::new(TIMEOUTS, seconds(0))),
        Some(KEY_STATUS_WITHIN),
        "the master never reports the key status"
    );

    let mut accepted = Vitals::new(TIMEOUTS, seconds(0));
    accepted.handle_key_status(true, seconds(1));
    let mut granted = accepted.clone();
    assert_eq!(gone_at(accepted), Some(seconds(1) + GRANT_WITHIN), "the grant never arrives");

    granted.handle_grant(seconds(10));
    granted.handle_grant(seconds(11));
    assert_eq!(
        gone_at(granted),
        Some(seconds(10) + SUBSCRIBE_WITHIN),
        "the subscription never opens, and only the first grant gains time"
    );
    assert_eq!(gone_at(vitals()), None, "a pending key needs no subscription");
}

/// A master as its minion sees it, in steps of a tenth of a second.
#[derive(Clone, Copy)]
struct Script {
    /// The second after which no more keepalives arrive. Until then, one comes every five seconds.
    keepalives_until: u64,
    /// The second after which pings get no answer.
    pongs_until: u64,
}

const HEALTHY: Script = Script { keepalives_until: u64::MAX, pongs_until: u64::MAX };

impl Script {
    /// Plays five minutes, and calls `each_step` before each poll. Returns the seconds in which the
    /// minion pings, and the time at which the master counts as gone, in seconds.
    fn play(self, each_step: impl Fn(&mut Vitals, Duration)) -> (Vec<u64>, Option<f64>) {
        let mut vitals = vitals();
        vitals.handle_subscribed(seconds(0));

        let mut pings = Vec::new();
        for now in (0..3_000).map(|tenths| Duration::from_millis(tenths * 100)) {
            if now.as_millis() % 5_000 == 0 && now <= seconds(self.keepalives_until) {
                vitals.handle_keepalive(&keepalive(5_000, true), now);
            }
            each_step(&mut vitals, now);

            match vitals.poll(now) {
                LivenessAction::Ping(sequence) => {
                    pings.push(now.as_secs());
                    if now <= seconds(self.pongs_until) {
                        vitals.handle_pong(sequence, true, now);
                    }
                }
                LivenessAction::Gone(_) => return (pings, Some(now.as_secs_f64())),
                LivenessAction::Fine | LivenessAction::NoQuorum(_) => {}
            }
            vitals.poll_stable(now);
            assert!(vitals.deadline() > now, "the loop would spin at {now:?}");
        }
        (pings, None)
    }

    fn gone_at(self, each_step: impl Fn(&mut Vitals, Duration)) -> Option<f64> {
        self.play(each_step).1
    }
}

#[test]
fn an_idle_minion_pings_with_a_keepalive_and_within_its_interval() {
    let (pings, gone_at) = HEALTHY.play(|_, _| {});

    assert_eq!(pings, [2, 8, 28, 70, 110, 150, 190, 230, 270]);
    assert_eq!(gone_at, None);
}

#[test]
fn a_link_that_fails_just_after_a_keepalive_is_noticed_within_nine_seconds() {
    let (pings, gone_at) = Script { keepalives_until: 80, pongs_until: 80 }.play(|_, _| {});

    assert_eq!((pings.last(), gone_at), (Some(&85), Some(89.0)));
}

#[test]
fn a_master_that_sends_keepalives_has_a_minute_for_a_pong() {
    let slow = Script { pongs_until: 60, ..HEALTHY };

    assert_eq!(slow.gone_at(|_, _| {}), Some(70.0 + 60.0));
    assert_eq!(slow.gone_at(Vitals::handle_session_message), None, "its session is busy");
}

#[test]
fn keepalives_do_not_excuse_a_session_that_is_silent_while_a_job_waits() {
    let name_minion = |vitals: &mut Vitals, now| {
        if now == seconds(73) {
            vitals.handle_job_overdue(now);
        }
    };

    assert_eq!(Script { pongs_until: 70, ..HEALTHY }.gone_at(name_minion), Some(76.5));
    assert_eq!(HEALTHY.gone_at(name_minion), None);
}

#[test]
fn a_keepalive_refutes_a_report_that_its_master_is_down() {
    let report = |vitals: &mut Vitals, now| {
        if now == seconds(74) {
            vitals.handle_reported_down(seconds(2), now);
        }
    };

    assert_eq!(Script { keepalives_until: 70, pongs_until: 70 }.gone_at(report), Some(76.0));
    assert_eq!(Script { pongs_until: 70, ..HEALTHY }.gone_at(report), Some(74.0 + 60.0));
}

#[test]
fn a_standby_session_is_silent_between_its_pings_and_is_checked_when_it_is_promoted() {
    let mut vitals = Vitals::of_standby(TIMEOUTS, seconds(0));
    vitals.handle_key_status(false, seconds(0));
    let mut pings = Vec::new();
    for at in 0..130 {
        if let LivenessAction::Ping(sequence) = vitals.poll(seconds(at)) {
            vitals.handle_pong(sequence, true, seconds(at));
            pings.push(at);
        }
    }
    assert_eq!(pings, [2, 8, 28, 73, 118]);

    let crowd = seconds(2);
    let is_known_alive = false;
    vitals.handle_promoted(crowd, is_known_alive, seconds(130));
    assert_eq!(vitals.poll(seconds(130)), LivenessAction::Ping(6));
    assert_eq!(vitals.poll(seconds(135)), LivenessAction::Fine);
    assert!(matches!(vitals.poll(seconds(136)), LivenessAction::Gone(_)));
}

#[test]
fn a_promoted_master_that_is_known_to_be_alive_has_as_long_for_a_pong_as_for_the_grant() {
    let mut vitals = Vitals::of_standby(TIMEOUTS, seconds(0));
    let crowd = seconds(2);
    let is_known_alive = true;
    vitals.handle_promoted(crowd, is_known_alive, seconds(0));

    let gone =
        (0..30).map(seconds).find(|now| matches!(vitals.poll(*now), LivenessAction::Gone(_)));
    assert_eq!(gone, Some(crowd + GRANT_WITHIN));
}

#[test]
fn only_a_standby_master_that_speaks_after_the_failure_has_outlived_the_master() {
    let mut vitals = vitals();
    vitals.handle_subscribed(seconds(0));
    assert_eq!(vitals.poll(seconds(2)), LivenessAction::Ping(1));
    vitals.handle_standby_pong(seconds(2));
    assert!(!vitals.is_outlived_by_standby(), "both masters may freeze after a routine pong");

    vitals.handle_reported_down(Duration::ZERO, seconds(2));
    assert!(vitals.is_outlived_by_standby());
    vitals.handle_keepalive(&keepalive(5_000, true), seconds(2));
    assert!(!vitals.is_outlived_by_standby(), "the report is refuted");

    vitals.handle_standby_pong(seconds(8));
    assert!(vitals.is_outlived_by_standby(), "the master is silent by now");
}

#[test]
fn a_stall_of_the_minion_does_not_count_against_its_master() {
    let mut vitals = vitals();
    vitals.handle_subscribed(seconds(0));
    assert_eq!(vitals.poll(seconds(2)), LivenessAction::Ping(1));

    // The minion was frozen for a minute, while the pong and keepalives waited in its queues.
    assert!(!matches!(vitals.poll(seconds(62)), LivenessAction::Gone(_)));
    vitals.handle_pong(1, true, seconds(62));
    assert!(!matches!(vitals.poll(seconds(63)), LivenessAction::Gone(_)));

    // If the master really is gone too, the minion detects that soon afterwards.
    let gone = (630..900)
        .map(|tenths| Duration::from_millis(tenths * 100))
        .find(|now| matches!(vitals.poll(*now), LivenessAction::Gone(_)));
    assert!(gone.is_some_and(|gone| gone <= seconds(75)), "{gone:?}");
}

#[test]
fn a_silent_fanout_is_noticed_after_three_of_its_intervals() {
    for (next_ms, gone_after) in [(2_000, 6), (100, 1), (60_000, 12)] {
        let mut vitals = vitals();
        vitals.handle_subscribed(seconds(0));
        vitals.handle_keepalive(&keepalive(next_ms, true), seconds(0));

        let gone = (0..200).map(|tenths| Duration::from_millis(tenths * 100)).find(|now| {
            let action = vitals.poll(*now);
            if let LivenessAction::Ping(sequence) = action {
                vitals.handle_pong(sequence, true, *now);
            }
            matches!(action, LivenessAction::Gone(_))
        });
        assert_eq!(gone, Some(seconds(gone_after)), "{next_ms}");
    }
}

#[test]
fn a_master_without_quorum_is_left_for_one_that_may_have_it() {
    let mut vitals = vitals();
    vitals.handle_subscribed(seconds(0));

    // The master stays alive but keeps reporting that it has no quorum.
    let has_quorum = false;
    let next_keepalive_ms = 5_000;
    let mut first_reported_at = None;
    for at in 0..30 {
        vitals.handle_keepalive(&keepalive(next_keepalive_ms, has_quorum), seconds(at));
        match vitals.poll(seconds(at)) {
            LivenessAction::Ping(sequence) => {
                let _ = vitals.handle_pong(sequence, has_quorum, seconds(at));
            }
            LivenessAction::NoQuorum(_) => first_reported_at = first_reported_at.or(Some(at)),
            LivenessAction::Fine => {}
            LivenessAction::Gone(reason) => panic!("{reason}"),
        }
    }

    assert!(first_reported_at.is_some_and(|at| (7..10).contains(&at)), "{first_reported_at:?}");

    // The minion leaves an unusable master only while another one is not known to be unusable.
    // `handle_unusable` returns whether to leave.
    let mut candidates = candidates("web-1");
    let all = addresses();
    assert!(candidates.handle_unusable(&all[0], seconds(1)));
    assert!(candidates.handle_unusable(&all[1], seconds(2)));
    assert!(!candidates.handle_unusable(&all[2], seconds(3)), "none is known to be better: stay");
    assert!(
        candidates.handle_unusable(&all[2], seconds(70)),
        "the other masters' unusable marks have expired"
    );
}

#[test]
fn a_report_of_no_quorum_is_checked_with_one_ping_before_it_counts() {
    // Each case: the quorum in the pongs after the report, if they arrive, and the seconds in which
    // the minion would leave.
    for (answer, expected) in
        [(Some(true), vec![]), (None, vec![]), (Some(false), vec![37, 44, 51, 58])]
    {
        let mut vitals = Vitals::of_standby(TIMEOUTS, seconds(0));
        vitals.handle_key_status(false, seconds(0));

        let mut pings = Vec::new();
        let mut departures = Vec::new();
        for at in 0..60 {
            let now = seconds(at);
            if at == 30 {
                vitals.handle_pong(0, false, now);
            }

            match vitals.poll(now) {
                LivenessAction::Ping(sequence) => {
                    pings.push(at);
                    let quorum = if at < 30 { Some(true) } else { answer };
                    if let Some(quorum) = quorum {
                        vitals.handle_pong(sequence, quorum, now);
                    }
                }
                LivenessAction::NoQuorum(_) => departures.push(at),
                LivenessAction::Fine => {}
                LivenessAction::Gone(reason) => panic!("{reason}"),
            }
            vitals.poll_stable(now);
            assert!(vitals.deadline() > now, "the loop would spin at {now:?}");
        }

        assert_eq!(pings, [2, 8, 28, 35], "{answer:?}");
        assert_eq!(departures, expected, "{answer:?}");
    }
}

/// Checks how a minion treats a slot: the time at which a busy master tells it to dial again. A
/// ticket reserves the slot. The last argument of `handle_slot` and `handle_failure` is the random
/// number for jitter.
#[test]
fn the_minion_waits_for_a_reserved_slot_and_counts_no_failure() {
    let mut candidates = candidates("web-1");
    let millis = Duration::from_millis;
    let first = candidates.choose(millis(0)).expect("an address is known").address;
    let ticket = Ticket { number: 7, secret: [1; 16] };

    // The minion waits for a slot that is 1.5 s away.
    candidates.handle_slot(&first, Slot { wait_ms: 1_500, ticket: Some(ticket) }, millis(0), 0);
    assert_eq!(
        candidates.choose(millis(10)),
        Some(DialChoice { address: first.clone(), at: millis(1_500) }),
        "no other master is dialled"
    );
    assert_eq!(candidates.take_ticket(&first), Some(ticket));
    assert_eq!(candidates.take_ticket(&first), None, "a ticket can be used only once");

    // For a slot that is 20 s away, it tries another master instead.
    candidates.handle_slot(
        &first,
        Slot { wait_ms: 20_000, ticket: Some(ticket) },
        millis(1_600),
        0,
    );
    let other = candidates.choose(millis(1_600)).expect("another master is available");
    assert!(other.address != first && other.at == millis(1_600), "that is too long: {other:?}");

    // If the other masters' queues are full, it returns to the reserved slot.
    for address in addresses().iter().filter(|address| **address != first) {
        candidates.handle_slot(
            address,
            Slot { wait_ms: 20_000, ticket: None },
            millis(1_700),
            u64::MAX,
        );
    }

    assert_eq!(
        candidates.choose(millis(1_700)),
        Some(DialChoice { address: first.clone(), at: millis(21_600) }),
        "the reserved slot is chosen"
    );

    // The slots did not count as failures, so the first real failure causes no backoff.
    candidates.take_ticket(&first);
    candidates.handle_failure(&first, Duration::ZERO, millis(21_700), u64::MAX);
    assert!(candidates.choose(millis(30_000)).is_some_and(|choice| choice.at == millis(30_000)));
}

#[test]
fn keepalives_set_the_reconnect_window_up_to_a_limit() {
    let mut vitals = Vitals::new(TIMEOUTS, seconds(0));
    assert_eq!(
        vitals.reconnect_window(),
        Duration::ZERO,
        "zero until the master announces a window"
    );
    vitals.handle_keepalive(
        &Keepalive { reconnect_window_ms: 1_500, ..keepalive(5_000, true) },
        seconds(1),
    );
    assert_eq!(vitals.reconnect_window(), Duration::from_millis(1_500));

    vitals.handle_keepalive(
        &Keepalive { reconnect_window_ms: u64::MAX, ..keepalive(5_000, true) },
        seconds(2),
    );
    assert_eq!(vitals.reconnect_window(), RECONNECT_WINDOW_MAX, "an excessive window is capped");

    vitals.handle_keepalive(&keepalive(5_000, true), seconds(3));
    assert_eq!(vitals.reconnect_window(), Duration::ZERO, "the latest keepalive decides");
}
