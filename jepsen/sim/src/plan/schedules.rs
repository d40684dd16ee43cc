//! The plans `schedules` and `outage`, which attack schedules, beacons and returners.

use super::shape::Season;
use super::{FaultTarget, Host, NemesisAction, PlanBuilder};
use rand::RngExt;
use saltern_wire::cast;
use std::ops::Range;
use std::time::Duration;

/// The time for which the plan `outage` cuts a minion off and keeps the database down.
pub const OUTAGE: Duration = Duration::from_secs(3_600);

/// The minion that the plan `outage` cuts off.
pub const CUT_OFF_MINION: Host = Host::Minion(1);

/// The times to which the masters' clocks jump in a night in which daylight saving time changes, in
/// minutes after the start of the run. They are 00:00 to 02:00 UTC, every half hour.
const NIGHT_STOPS_MINUTES: [u64; 5] = [10, 40, 70, 100, 130];

/// The time by which such a jump falls short of its stop, in milliseconds. The cluster takes a few
/// seconds to form, so the clocks land on either side of the stop.
const SHORTFALL_MS: Range<u64> = 3_000..12_000;

/// The size of an ordinary jump of all masters' clocks, in milliseconds. Negative means backwards.
const JUMP_MS: Range<i32> = -8_000..20_000;

/// The error of a single master's wrong clock, in milliseconds. Negative means behind. It is too
/// small to reach 00:15 UTC from a stop of the night, which one schedule has to miss.
const WRONG_CLOCK_MS: Range<i32> = -200_000..400_000;

/// The duration of a short outage of the returner's database, in milliseconds.
const DATABASE_DOWN_MS: Range<u32> = 200..3_000;

/// The number of faults that hit the cut-off minion while it delivers its backlog.
const FAULTS_AFTER_OUTAGE: usize = 6;

impl PlanBuilder {
    /// Schedules `faults` faults of masters, one after another. Clocks jump between them, and some
    /// overlap with a wrong clock, a fault of a minion or an outage of the database.
    pub(super) fn schedules(&mut self, faults: usize) {
        // Only one master ever has a wrong clock, so the clocks of a majority are always correct.
        let unreliable = self.random_master();
        let has_night_stops = self.shape.season() != Season::Ordinary;
        let mut stops_passed = 0;
        let mut ahead_ms = 0;

        for number in 0..faults {
            self.wait(600..1_500);

            // Spread the stops of the night evenly over the faults.
            let stops_due = NIGHT_STOPS_MINUTES.len() * (number + 1) / faults;
            if has_night_stops && stops_passed < stops_due {
                stops_passed = stops_due;
                ahead_ms += self.jump_to(NIGHT_STOPS_MINUTES[stops_due - 1], ahead_ms);
            } else if self.rng.random_bool(0.3) {
                let ms = self.rng.random_range(JUMP_MS);
                self.push(self.now, NemesisAction::StepMasterClocks(ms));
                ahead_ms += ms;
            }

            match number % 4 {
                0 | 2 => self.disturb_minion(),
                1 => self.set_clock_wrong(unreliable),
                _ => {
                    let ms = self.rng.random_range(DATABASE_DOWN_MS);
                    self.push(self.now, NemesisAction::StopDatabase(ms));
                }
            }

            // Most faults hit the leader, because a change of leader is what endangers a schedule.
            match self.rng.random_range(0..5_u8) {
                0 => self.fail_leader(NemesisAction::KillLeader),
                1 => self.fail_leader(NemesisAction::CutLeader),
                2 => self.fail_leader(NemesisAction::StallLeader),
                _ => self.fail_master(),
            }
        }
    }

    /// Makes the masters' clocks, which are `ahead_ms` ahead already, jump forward to about
    /// `minutes` after the start of the run. Returns the size of the jump in milliseconds.
    fn jump_to(&mut self, minutes: u64, ahead_ms: i32) -> i32 {
        let target = Duration::from_secs(minutes * 60) - self.random_millis(SHORTFALL_MS);
        let total_ms = i32::try_from(target.saturating_sub(self.now).as_millis()).unwrap_or(0);
        let ms = (total_ms - ahead_ms).max(0);
        self.push(self.now, NemesisAction::StepMasterClocks(ms));
        ms
    }

    /// Sets the wall clock of the master `host` wrong for a few seconds.
    fn set_clock_wrong(&mut self, host: Host) {
        let ms = self.rng.random_range(WRONG_CLOCK_MS);
        let end = self.now + self.random_millis(2_000..4_000);
        self.push(self.now, NemesisAction::StepClock(host, ms));
        self.push(end, NemesisAction::StepClock(host, -ms));
    }

    /// Cuts one minion off and stops the returner's database, both for an hour. `faults` faults hit
    /// that minion and the leader in turn meanwhile, and a few more follow.
    pub(super) fn outage(&mut self, faults: usize) {
        self.wait(30_000..60_000);
        let begin = self.now;
        let end = begin + OUTAGE;
        self.push(begin, NemesisAction::StopDatabase(cast::saturating(cast::millis(OUTAGE))));
        for master in self.shape.masters() {
            self.push(begin, NemesisAction::Cut(master, CUT_OFF_MINION));
            self.push(end, NemesisAction::Heal(master, CUT_OFF_MINION));
        }

        let spacing = OUTAGE / cast::saturating::<u32>(faults + 1);
        for number in 0..faults {
            self.now += spacing;
            self.crash_minion_or_leader(number);
        }

        // The minion may need a while to try a master again.
        self.now = end;
        for number in 0..FAULTS_AFTER_OUTAGE {
            self.wait(2_000..15_000);
            self.crash_minion_or_leader(number);
        }
    }

    /// Takes the cut-off minion down for a moment if `number` is even, and the leader otherwise.
    fn crash_minion_or_leader(&mut self, number: usize) {
        if number.is_multiple_of(2) {
            let (begin, end) = self.reserve(FaultTarget::Minion(1), 2_000);
            let down = self.kill_or_power_off(CUT_OFF_MINION);
            self.push(begin, down);
            self.push(end, NemesisAction::Start(CUT_OFF_MINION));
        } else {
            let ms = self.rng.random_range(300..2_000);
            self.push(self.now, NemesisAction::KillLeader(ms));
        }
    }
}
