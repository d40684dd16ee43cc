//! The rule for how long a command waits for a job, and the messages that say what it waits for.
//!
//! Every command that follows a job uses this rule, and so does salt-api. It does no I/O and reads
//! no clock.
//!
//! | a minion that has not returned                   | the command waits                        |
//! |--------------------------------------------------|------------------------------------------|
//! | is connected and runs the job                    | for as long as that lasts                |
//! | is connected and is about to receive a state run | for as long as that lasts                |
//! | is queued in a batch that is not paused          | for as long as that lasts                |
//! | accepted the job and then disconnected           | one timeout, from when that was noticed  |
//! | reboots for the job                              | for the announced time, and one timeout  |
//! | is in any other state                            | one timeout after the last return        |
//!
//! In a guarded run, a minion that has disconnected or reboots also gets the time that it needs to
//! notice that it is cut off, and to undo the run.

use crate::{MissingMinion, Presence};
use saltern_model::batch::BatchView;
use saltern_wire::job::Progress;
use saltern_wire::undo::{CONFIRM_KEYWORD, PERIOD_MAX};
use saltern_wire::value::sanitize;
use saltern_wire::{JobId, Map, MinionId, catalog};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time without a new return after which a master is asked what the minions are doing.
pub const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum number of minions that one message names.
const NAMES_MAX: usize = 3;

/// The longest time for which a command does not mention the minions that are running its job.
const QUIET_MAX: Duration = Duration::from_secs(15);

/// The time that a minion gets after the period of a guarded run. It is enough for all stages of an
/// undo, including a reboot, and for the agent to connect again.
const UNDO_ALLOWANCE: Duration = Duration::from_secs(300);

/// The reason why a minion has not returned yet, as far as it affects the wait.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Delay {
    /// The minion is connected and runs the job. The field describes its activity.
    Running(String),
    /// The minion is connected and has not accepted the job yet.
    Undelivered,
    /// The minion waits for a slot in a batch.
    Queued,
    /// The minion waits for a slot in a batch that is paused.
    Paused,
    /// The minion is connected, but first has to finish an older deployment, or an earlier job of
    /// the same reactor rule.
    BehindEarlierJob,
    /// The minion accepted the job and is no longer connected.
    Left,
    /// The job is rebooting the minion's host.
    Rebooting,
    /// The minion is not connected and has not accepted the job.
    Offline,
}

impl Delay {
    /// Returns the delay of `missing`, or `None` if the minion will never return.
    fn of(missing: &MissingMinion, batch: Option<&BatchView>) -> Option<Self> {
        let is_offline =
            matches!(missing.presence, Some(Presence::Disconnected | Presence::Unknown));

        Some(match (missing.state, batch) {
            (Progress::Accepted, _) if missing.reboot_remaining_ms.is_some_and(|ms| ms > 0) => {
                Self::Rebooting
            }
            (Progress::Accepted, _) if is_offline => Self::Left,
            (Progress::Accepted, _) => {
                Self::Running(sanitize(missing.activity.as_deref().unwrap_or(&missing.reason)))
            }
            (Progress::Held, Some(batch)) if batch.status.paused => Self::Paused,
            (Progress::Held, Some(_)) => Self::Queued,
            (Progress::Held | Progress::Waiting, _) if is_offline => Self::Offline,
            (Progress::Held, None) => Self::BehindEarlierJob,
            (Progress::Waiting, _) => Self::Undelivered,
            (
                Progress::Returned
                | Progress::Failed
                | Progress::Interrupted
                | Progress::Expired
                | Progress::Unreachable
                | Progress::Cancelled
                | Progress::GivenUp
                | Progress::Skipped
                | Progress::Superseded
                | Progress::LeftOut
                | Progress::Killed,
                _,
            ) => return None,
        })
    }
}

/// The last observation of a minion that has not returned.
struct Observed {
    delay: Delay,
    /// Whether the operator has been told about the delay.
    is_reported: bool,
    /// The time until which the minion is worth waiting for.
    deadline: Duration,
}

/// The state of one command's wait for one job. Times are measured from the start of the wait.
pub struct Wait {
    jid: JobId,
    timeout: Duration,
    /// The further time for a minion that the job may have cut off. Zero unless the job is guarded.
    recovery: Duration,
    /// Whether the job runs states.
    runs_states: bool,
    /// Whether every state that a minion reaches is reported.
    pub shows_states: bool,
    /// The time at which the command stops waiting, whatever the minions are doing.
    deadline: Duration,
    minions: BTreeMap<MinionId, Observed>,
    /// Whether the last attempt to reach a master with a quorum failed.
    has_lost_masters: bool,
}

impl Wait {
    /// Starts to wait for the job `jid` of `function`, with the operator's `timeout`.
    pub fn new(jid: JobId, function: &str, timeout: Duration) -> Self {
        Self {
            jid,
            timeout,
            recovery: Duration::ZERO,
            runs_states: catalog::is_in_state_module(function),
            shows_states: false,
            deadline: timeout,
            minions: BTreeMap::new(),
            has_lost_masters: false,
        }
    }

    /// Returns the time at which the command stops waiting, unless it learns something new.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Records the job's keyword arguments, which say whether it is a guarded run.
    pub fn handle_keywords(&mut self, keywords: &Map) {
        let period = keywords.get(CONFIRM_KEYWORD).filter(|_| self.runs_states).and_then(|value| {
            let seconds = value.as_f64().or_else(|| value.as_str()?.parse().ok())?;
            Duration::try_from_secs_f64(seconds).ok()
        });
        if let Some(period) = period.filter(|period| !period.is_zero()) {
            self.recovery = period.min(PERIOD_MAX) + UNDO_ALLOWANCE;
        }
    }

    /// Records that a minion has returned, which restarts the timeout.
    pub fn handle_return(&mut self, now: Duration) {
        self.deadline = self.deadline.max(now + self.timeout);
    }

    /// Records that no master with a quorum responded. The masters get one timeout to come back.
    /// Returns a message for the operator, unless the previous attempt failed too.
    pub fn handle_lost_masters(&mut self, now: Duration) -> Option<String> {
        if std::mem::replace(&mut self.has_lost_masters, true) {
            return None;
        }

        self.deadline = now + self.timeout;
        Some(format!(
            "No master with a quorum responds; waiting up to {} s for one. The job continues.",
            self.timeout.as_secs()
        ))
    }

    /// Records which minions are `missing` according to a master, and the progress of the job's
    /// `batch`. `last_return` is the time of the last return, or zero.
    ///
    /// Returns one message for each group of minions whose delay has changed.
    pub fn handle_missing(
        &mut self,
        missing: &[MissingMinion],
        batch: Option<&BatchView>,
        last_return: Duration,
        now: Duration,
    ) -> Vec<String> {
        let mut previous = std::mem::take(&mut self.minions);
        let mut changes = BTreeMap::<String, Vec<&str>>::new();

        for minion in missing {
            let Some(delay) = Delay::of(minion, batch) else { continue };
            let mut before = previous.remove(&minion.minion);

            // A master that took over may not know about the reboot, so keep the earlier deadline.
            if let Some(rebooting) =
                before.take_if(|before| before.delay == Delay::Rebooting && delay == Delay::Left)
            {
                self.minions.insert(minion.minion.clone(), rebooting);
                continue;
            }

            let deadline = self.deadline_for(minion, &delay, before.as_ref(), now);

            let mut is_reported = before
                .is_some_and(|before| before.is_reported && self.is_same(&before.delay, &delay));
            if !is_reported && let Some(text) = self.describe(minion, &delay, batch, now) {
                changes.entry(text).or_default().push(minion.minion.as_str());
                is_reported = true;
            }

            self.minions.insert(minion.minion.clone(), Observed { delay, is_reported, deadline });
        }

        let deadlines = self.minions.values().map(|observed| observed.deadline);
        self.deadline = deadlines.fold(last_return + self.timeout, Duration::max);

        let mut messages = Vec::new();
        if std::mem::take(&mut self.has_lost_masters) {
            messages.push("A master responds again.".to_owned());
        }
        messages.extend(changes.iter().map(|(text, minions)| with_names(minions, text)));
        messages
    }

    /// Returns the time until which `minion` is worth waiting for. `before` is its previous
    /// observation.
    fn deadline_for(
        &self,
        minion: &MissingMinion,
        delay: &Delay,
        before: Option<&Observed>,
        now: Duration,
    ) -> Duration {
        let renewed = now + self.timeout;
        match delay {
            Delay::Running(_) | Delay::Queued | Delay::BehindEarlierJob => renewed,
            Delay::Rebooting => (renewed + self.recovery)
                .saturating_add(Duration::from_millis(minion.reboot_remaining_ms.unwrap_or(0))),
            Delay::Left => match before {
                Some(Observed { delay: Delay::Left, deadline, .. }) => *deadline,
                Some(_) | None => renewed + self.recovery,
            },

            // A function such as `test.ping` is never accepted, and a host that hangs looks
            // connected for a while. Such a host must not prolong the wait.
            Delay::Undelivered if self.runs_states => renewed,
            Delay::Undelivered | Delay::Paused | Delay::Offline => {
                before.map_or(Duration::ZERO, |before| before.deadline)
            }
        }
    }

    /// Returns whether the change from `before` to `delay` is not worth a message.
    fn is_same(&self, before: &Delay, delay: &Delay) -> bool {
        let keeps_running = matches!((before, delay), (Delay::Running(_), Delay::Running(_)));
        before == delay || (keeps_running && !self.shows_states)
    }

    /// Describes the `delay` of `minion`. Returns `None` if it is not worth mentioning yet.
    fn describe(
        &self,
        minion: &MissingMinion,
        delay: &Delay,
        batch: Option<&BatchView>,
        now: Duration,
    ) -> Option<String> {
        let seconds = self.timeout.as_secs();
        let is_slow = now >= self.timeout.min(QUIET_MAX);

        match delay {
            Delay::Running(activity) => (self.shows_states || is_slow).then(|| activity.clone()),
            Delay::Undelivered => (is_slow && (self.runs_states || now < self.deadline))
                .then(|| "connected, but has not accepted the job yet".into()),
            Delay::Queued => None,
            Delay::Paused => Some(format!(
                "queued, but the batch is paused; to continue, run: saltern job resume {}",
                self.jid
            )),
            Delay::BehindEarlierJob => Some("waiting for an earlier job to finish".into()),
            Delay::Left if batch.is_some_and(|batch| batch.held > 0) => Some(
                "disconnected while running the job; the batch keeps its slot until it returns"
                    .into(),
            ),
            Delay::Left if !self.recovery.is_zero() => Some(format!(
                "disconnected during a guarded run; waiting up to {} min for it to reconnect or to \
                 undo the run",
                (self.timeout + self.recovery).as_secs().div_ceil(60)
            )),
            Delay::Left => Some(format!(
                "disconnected while running the job; waiting up to {seconds} s for it to reconnect"
            )),
            Delay::Rebooting => Some(format!(
                "rebooting; waiting up to {} min for the run to continue",
                minion.reboot_remaining_ms.unwrap_or(0).div_ceil(60_000)
            )),
            Delay::Offline => match batch.filter(|batch| batch.held > 0) {
                Some(batch) => Some(format!(
                    "not connected; the batch keeps its slot for up to {} s",
                    batch.policy.slot_timeout_ms.div_ceil(1000)
                )),
                None => (now < self.deadline)
                    .then(|| format!("not connected; waiting up to {seconds} s")),
            },
        }
    }
}

/// Returns Salt's message for a minion that did not return, followed by the reason. If the minion
/// may still return, adds a hint on how to look the job up later.
pub fn missing_text(jid: JobId, missing: &MissingMinion) -> String {
    let label = if missing.presence == Some(Presence::Disconnected) {
        "Not connected"
    } else {
        "No response"
    };

    let message = format!("Minion did not return. [{label}]\nWhy: {}", missing.reason);
    match missing.state {
        Progress::Waiting | Progress::Accepted | Progress::Held => format!(
            "{message}\n\
             The minions may not have all finished running and any remaining minions will return \
             upon completion. To look up the return data for this job later, \
             run the following command:\n\n\
             salt-run jobs.lookup_jid {jid}"
        ),
        Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Expired
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::GivenUp
        | Progress::Skipped
        | Progress::Superseded
        | Progress::LeftOut
        | Progress::Killed => message,
    }
}

/// Formats `text` as a message about `minions`, of which only the first few are named.
fn with_names(minions: &[&str], text: &str) -> String {
    match minions.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => {
            format!("{} and {} more: {text}", first.join(", "), rest.len())
        }
        Some(_) | None => format!("{}: {text}", minions.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::batch::{BatchPolicy, JobStatus};
    use saltern_wire::batch::BatchSize;

    fn wait_of_5_seconds() -> Wait {
        Wait::new("20261123000638296430".parse().unwrap(), "cmd.run", Duration::from_secs(5))
    }

    fn minion(id: &str, state: Progress, presence: Presence) -> MissingMinion {
        let missing = MissingMinion::new(MinionId::new(id).unwrap(), state, "running");
        MissingMinion { presence: Some(presence), ..missing }
    }

    /// Shows `missing` to `wait` at the time `second`. Returns the new deadline and the messages.
    fn observe(wait: &mut Wait, second: u64, missing: &MissingMinion) -> (u64, String) {
        let missing = std::slice::from_ref(missing);
        let now = Duration::from_secs(second);
        let messages = wait.handle_missing(missing, None, Duration::ZERO, now);
        (wait.deadline().as_secs(), messages.join("\n"))
    }

    #[test]
    fn a_minion_that_leaves_a_guarded_run_gets_the_time_to_undo_it() {
        let left = minion("a", Progress::Accepted, Presence::Disconnected);
        let mut wait = Wait { runs_states: true, ..wait_of_5_seconds() };
        wait.handle_keywords(&Map::from_iter([(CONFIRM_KEYWORD.to_owned(), 60.into())]));

        let (deadline, message) = observe(&mut wait, 2, &left);

        assert_eq!(deadline, 2 + 5 + 60 + UNDO_ALLOWANCE.as_secs());
        assert!(message.contains("or to undo the run"), "{message}");
        assert_eq!(observe(&mut wait, 100, &left), (deadline, String::new()));
    }

    #[test]
    fn a_minion_that_leaves_gets_one_whole_timeout_and_each_change_is_reported_once() {
        let running = minion("a", Progress::Accepted, Presence::Connected);
        let left = minion("a", Progress::Accepted, Presence::Disconnected);
        let message =
            "a: disconnected while running the job; waiting up to 5 s for it to reconnect";

        let mut wait = wait_of_5_seconds();
        assert_eq!(observe(&mut wait, 2, &running), (7, String::new()));
        assert_eq!(observe(&mut wait, 6, &running), (11, "a: running".into()));
        assert_eq!(observe(&mut wait, 8, &running), (13, String::new()));
        assert_eq!(observe(&mut wait, 13, &left), (18, message.into()));
        assert_eq!(observe(&mut wait, 15, &left), (18, String::new()));
        assert_eq!(observe(&mut wait, 17, &running), (22, "a: running".into()));
    }

    #[test]
    fn a_reboot_is_awaited_even_if_the_next_master_does_not_know_about_it() {
        let left = minion("a", Progress::Accepted, Presence::Unknown);
        let rebooting = MissingMinion { reboot_remaining_ms: Some(600_000), ..left.clone() };

        let mut wait = wait_of_5_seconds();
        let message = "a: rebooting; waiting up to 10 min for the run to continue";
        assert_eq!(observe(&mut wait, 2, &rebooting), (607, message.into()));
        assert_eq!(observe(&mut wait, 4, &left).0, 607);
    }

    #[test]
    fn an_offline_minion_does_not_prolong_the_wait() {
        let offline = minion("a", Progress::Waiting, Presence::Disconnected);
        let mut wait = wait_of_5_seconds();
        let message = "a: not connected; waiting up to 5 s";
        assert_eq!(observe(&mut wait, 2, &offline), (5, message.into()));
        assert_eq!(observe(&mut wait, 4, &offline), (5, String::new()));
    }

    #[test]
    fn a_batch_is_awaited_until_it_pauses_or_the_masters_are_lost() {
        let missing = [
            minion("a", Progress::Waiting, Presence::Disconnected),
            minion("b", Progress::Held, Presence::Connected),
        ];
        let size = BatchSize::Minions(1);
        let policy = BatchPolicy {
            size,
            wait_ms: 0,
            failhard: false,
            slot_timeout_ms: 60_000,
            ordered: false,
        };
        let status = JobStatus::default();
        let mut batch =
            BatchView { policy, slots: 1, held: 1, running: 1, cooling_down: 0, status };
        let at = Duration::from_secs;

        let mut wait = wait_of_5_seconds();
        let messages = wait.handle_missing(&missing, Some(&batch), at(0), at(20));
        assert_eq!(messages, ["a: not connected; the batch keeps its slot for up to 60 s"]);
        assert_eq!(wait.deadline(), at(25));

        batch.status.paused = true;
        let messages = wait.handle_missing(&missing, Some(&batch), at(0), at(22));
        assert!(messages[0].starts_with("b: queued, but the batch is paused"), "{messages:?}");
        assert_eq!(wait.deadline(), at(25));

        assert!(wait.handle_lost_masters(at(24)).is_some());
        assert!(wait.handle_lost_masters(at(26)).is_none());
        assert_eq!(wait.deadline(), at(29));
    }
}
