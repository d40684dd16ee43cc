//! Tests of how long the minion waits for a master while a long message is in transit on a slow
//! link.

use super::{LivenessAction, LivenessTimeouts, Vitals};
use std::time::Duration;

const TIMEOUTS: LivenessTimeouts = LivenessTimeouts {
    ping_interval: Duration::from_secs(45),
    ping_phase: Duration::from_secs(20),
    ping_timeout: Duration::from_millis(3_500),
    keepalive_silence_max: Duration::from_secs(12),
    no_quorum: Duration::from_secs(7),
};

/// Simulates a subscribed session that gets no pong and no keepalive, and calls `each_second` once
/// per second. Returns the second in which the minion gives up on the master, and the reason.
fn run_until_gone(each_second: impl Fn(&mut Vitals, Duration)) -> (u64, String) {
    let mut vitals = Vitals::new(TIMEOUTS, Duration::ZERO);
    vitals.handle_subscribed(Duration::ZERO);

    for second in 0..1_000 {
        let now = Duration::from_secs(second);
        each_second(&mut vitals, now);
        if let LivenessAction::Gone(reason) = vitals.poll(now) {
            return (second, reason);
        }
    }
    panic!("the master was never given up");
}

/// Simulates the arrival of one chunk of a long message, as the agent's loop handles it.
fn receive_chunk(vitals: &mut Vitals, now: Duration) {
    if vitals.handle_chunk(now) {
        vitals.handle_congestion(now);
    }
}

#[test]
fn a_master_that_freezes_during_a_download_is_given_up_nine_seconds_after_its_last_chunk() {
    let (second, reason) = run_until_gone(|vitals, now| {
        if now.as_secs() <= 15 {
            receive_chunk(vitals, now);
        }
    });

    assert_eq!(second, 15 + 9, "{reason}");
}

#[test]
fn a_download_does_not_hide_a_dead_fan_out_for_ever() {
    let (second, reason) = run_until_gone(receive_chunk);

    assert_eq!(second, 12 + 20);
    assert!(reason.contains("no keepalive"), "{reason}");
}

#[test]
fn a_download_from_another_master_extends_the_wait_for_a_pong_by_a_bounded_time() {
    assert_eq!(run_until_gone(|_, _| {}).0, 9);
    assert_eq!(run_until_gone(Vitals::handle_congestion).0, 9 + 20);
}

#[test]
fn chunks_of_messages_that_arrive_quickly_are_no_congestion() {
    let mut vitals = Vitals::new(TIMEOUTS, Duration::ZERO);
    for second in 0..5 {
        let now = Duration::from_secs(second);
        assert!(!vitals.handle_chunk(now));
        assert!(!vitals.handle_chunk(now + Duration::from_millis(10)));
        vitals.handle_session_message(now + Duration::from_millis(20));
    }
}

#[test]
fn a_pong_that_waited_behind_a_download_measures_no_round_trip() {
    let mut vitals = Vitals::new(TIMEOUTS, Duration::ZERO);
    assert_eq!(vitals.poll(Duration::from_secs(3)), LivenessAction::Ping(1));
    vitals.handle_congestion(Duration::from_secs(4));
    assert_eq!(vitals.handle_pong(1, true, Duration::from_secs(5)), None);

    assert_eq!(vitals.poll(Duration::from_secs(9)), LivenessAction::Ping(2));
    assert_eq!(vitals.handle_pong(2, true, Duration::from_secs(10)), Some(Duration::from_secs(1)));
}

#[test]
fn a_job_that_waits_behind_a_halting_download_does_not_end_the_session() {
    let (second, reason) = run_until_gone(|vitals, now| {
        vitals.handle_fanout_activity(now);
        if now.as_secs() <= 30 && now.as_secs() % 3 == 0 {
            receive_chunk(vitals, now);
        }
        if now.as_secs() == 5 {
            vitals.handle_job_overdue(now);
        }
    });

    assert_eq!(second, 30 + 4, "{reason}");
}

#[test]
fn a_master_that_is_reported_as_down_is_kept_while_its_download_advances() {
    let (second, reason) = run_until_gone(|vitals, now| {
        if now.as_secs() <= 10 {
            receive_chunk(vitals, now);
        }
        if now.as_secs() == 5 {
            vitals.handle_reported_down(Duration::ZERO, now);
        }
    });

    assert_eq!(second, 10 + 1);
    assert!(reason.contains("reported as down"), "{reason}");
}
