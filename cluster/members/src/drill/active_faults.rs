//! Which drill this master takes part in, which faults are active, and until when. Pure: time is an
//! argument.
//!
//! **Invariants.** At most one drill at a time. A fault ends by the earliest of: its coordinator
//! says so, its own time, the end of the coordinator's lease. No path leaves a fault behind without
//! a drill. What a drill owes the whole cluster falls to this master when the lease ends, unless
//! the coordinator is heard again within [`GRACE`].

use saltern_wire::MasterId;
use saltern_wire::api::drill::{
    DELAY_MS_MAX, DOWN_MS_MAX, Direction, DiskLevel, FAULT_MS_MAX, Fault, LEASE_MS_MAX,
    LEASE_MS_MIN, NAME_BYTES_MAX, UNDOS_MAX, Undo, UndoList,
};
use saltern_wire::api::{ApiError, ApiErrorCode};
use std::collections::BTreeMap;
use std::time::Duration;

/// Faults that one master may suffer at one time; a scenario has a handful.
const FAULTS_MAX: usize = 16;

/// Longest title, in bytes.
const TITLE_BYTES_MAX: usize = 256;

/// How long a silent coordinator may still be heard before its debts are paid here: a master that
/// was frozen finds the lease over the moment it goes on, and hears the next word a second later.
const GRACE: Duration = Duration::from_secs(8);

/// Why a drill's wish is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// Another drill has this master.
    #[error(
        "the drill {drill} ({title}) has this master for another {left_s} s: one drill at a time; \
         wait for its end"
    )]
    Taken {
        /// Its id.
        drill: String,
        /// What it is.
        title: String,
        /// How long it has it, in seconds, unless it renews.
        left_s: u64,
    },
    /// The drill has no lease here.
    #[error(
        "the drill {0} has no lease on this master: it ran out, or was never taken; \
         begin the drill again"
    )]
    NoLease(String),
    /// A figure is out of its bounds.
    #[error("{what} is {value}: it must be {bounds}")]
    Bounds {
        /// Of what.
        what: &'static str,
        /// The figure.
        value: String,
        /// What it may be.
        bounds: String,
    },
    /// Too many faults.
    #[error("this master suffers {FAULTS_MAX} faults already: revert them first")]
    Full,
}

/// What holds a coordinator to this master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The drill's id.
    pub drill: String,
    /// What it is.
    pub title: String,
    /// When it ends, monotonic.
    pub until: Duration,
}

/// A fault and its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suffered {
    /// What.
    pub fault: Fault,
    /// The masters that it names.
    pub peers: Vec<MasterId>,
    /// When it ends by itself, monotonic.
    pub until: Duration,
}

/// What is held back between this master and one of the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkFault {
    /// What this master says does not arrive.
    pub holds_out: bool,
    /// What it would hear does not arrive.
    pub holds_in: bool,
    /// What it says arrives later by so much.
    pub delay: Duration,
}

/// Everything that the faults come to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Suffering {
    /// The faults on links to other masters.
    pub links: BTreeMap<MasterId, LinkFault>,
    /// Whether minions are cut off.
    pub cuts_minions: bool,
    /// The free space to report while a drill simulates a full disk, in 16ths of the reserve;
    /// `None` for the real value.
    pub room_sixteenths: Option<u64>,
    /// How wrong the wall clock is, in microseconds.
    pub clock_offset_us: i64,
}

/// What a drill left undone that has this master no more.
#[derive(Debug)]
struct Abandoned {
    drill: String,
    undo_list: UndoList,
    /// When it falls to this master, monotonic.
    due: Duration,
}

/// The state. One per master.
#[derive(Debug, Default)]
pub struct ActiveFaults {
    lease: Option<Lease>,
    suffered: Vec<Suffered>,
    /// What the drill that has the lease is to undo for the whole cluster.
    undo_list: UndoList,
    abandoned: Vec<Abandoned>,
    /// How often faults were reverted here without being asked.
    reverted_alone: u64,
}

impl ActiveFaults {
    /// Whether no drill has the lease.
    pub fn is_idle(&self) -> bool {
        self.lease.is_none()
    }

    /// Takes part in `drill` until `lease_ms` from now.
    pub fn begin(
        &mut self,
        drill: &str,
        title: &str,
        lease_ms: u64,
        now: Duration,
    ) -> Result<(), LeaseError> {
        self.handle_time(now);
        between("the lease in milliseconds", lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)?;

        between(
            "the length of the drill's id in bytes",
            drill.len() as u64,
            1,
            NAME_BYTES_MAX as u64,
        )?;

        between(
            "the length of the drill's title in bytes",
            title.len() as u64,
            0,
            TITLE_BYTES_MAX as u64,
        )?;

        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.drill != drill) {
            return Err(LeaseError::Taken {
                drill: lease.drill.clone(),
                title: lease.title.clone(),
                left_s: lease.until.saturating_sub(now).as_secs() + 1,
            });
        }

        let until = now + Duration::from_millis(lease_ms);
        self.lease = Some(Lease { drill: drill.into(), title: title.into(), until });
        Ok(())
    }

    /// The coordinator is still there, and this is what it has to undo. An older word than the
    /// newest one changes nothing of that.
    pub fn renew(
        &mut self,
        drill: &str,
        title: &str,
        lease_ms: u64,
        undo_list: UndoList,
        now: Duration,
    ) -> Result<(), LeaseError> {
        between("the number of things to undo", undo_list.undos.len() as u64, 0, UNDOS_MAX as u64)?;
        self.begin(drill, title, lease_ms, now)?;
        if let Some(place) = self.abandoned.iter().position(|left| left.drill == drill) {
            self.undo_list = self.abandoned.remove(place).undo_list;
        }
        if undo_list.version >= self.undo_list.version {
            self.undo_list = undo_list;
        }
        Ok(())
    }

    /// Suffers a fault until `duration_ms` from now; `peers` are the masters that it names.
    pub fn strike(
        &mut self,
        drill: &str,
        fault: Fault,
        peers: Vec<MasterId>,
        duration_ms: u64,
        now: Duration,
    ) -> Result<(), LeaseError> {
        self.require(drill, now)?;
        between("the time that a fault lasts, in milliseconds,", duration_ms, 1, FAULT_MS_MAX)?;

        match &fault {
            Fault::Crash { down_ms: ms } | Fault::Freeze { duration_ms: ms } => {
                between("the time without the master, in milliseconds,", *ms, 1, DOWN_MS_MAX)?;
            }
            Fault::Slow { delay_ms, .. } => {
                between("the delay in milliseconds", *delay_ms, 1, DELAY_MS_MAX)?
            }
            Fault::Restart {} | Fault::Cut { .. } | Fault::Disk { .. } | Fault::Clock { .. } => {}
        }

        if self.suffered.len() >= FAULTS_MAX {
            return Err(LeaseError::Full);
        }

        if !fault.silences() {
            self.suffered.push(Suffered {
                fault,
                peers,
                until: now + Duration::from_millis(duration_ms),
            });
        }

        Ok(())
    }

    /// Suffers nothing any more. Harmless to repeat.
    pub fn revert(&mut self, drill: &str, now: Duration) -> Result<(), LeaseError> {
        self.require(drill, now)?;
        self.suffered.clear();
        Ok(())
    }

    /// The drill is over here, and what it still owes falls to this master at once. A drill that
    /// has no lease any more is over already.
    pub fn end(&mut self, drill: &str, now: Duration) {
        self.handle_time(now);
        if self.lease.as_ref().is_some_and(|lease| lease.drill == drill) {
            self.let_go(now);
            self.suffered.clear();
        }
    }

    fn let_go(&mut self, due: Duration) {
        let lease = self.lease.take();
        let undo_list = std::mem::take(&mut self.undo_list);
        if let Some(lease) = lease.filter(|_| !undo_list.undos.is_empty()) {
            self.abandoned.push(Abandoned { drill: lease.drill, undo_list, due });
        }
    }

    /// What has fallen to this master: each drill, and what it left undone. Given once.
    pub fn take_due(&mut self, now: Duration) -> Vec<(String, Vec<Undo>)> {
        self.handle_time(now);
        let due = self.abandoned.extract_if(.., |left| left.due <= now);
        due.map(|left| (left.drill, left.undo_list.undos)).collect()
    }

    /// What would fall to this master if the coordinator were never heard again.
    pub fn owes(&self) -> Vec<Undo> {
        let left = self.abandoned.iter().flat_map(|left| &left.undo_list.undos);
        self.undo_list.undos.iter().chain(left).cloned().collect()
    }

    /// Ends what is over at `now`: the dead-man timer. Whether something was ended.
    pub fn handle_time(&mut self, now: Duration) -> bool {
        let before = self.suffered.len();
        if self.lease.as_ref().is_some_and(|lease| lease.until <= now) {
            self.let_go(now + GRACE);
        }
        if self.lease.is_none() {
            self.suffered.clear();
        }

        self.suffered.retain(|suffered| suffered.until > now);
        let ended = self.suffered.len() < before;
        self.reverted_alone += u64::from(ended);
        ended
    }

    /// Checks that `drill` has the lease.
    pub fn require(&mut self, drill: &str, now: Duration) -> Result<(), LeaseError> {
        self.handle_time(now);
        match &self.lease {
            Some(lease) if lease.drill == drill => Ok(()),
            Some(_) | None => Err(LeaseError::NoLease(drill.into())),
        }
    }

    /// The lease.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// What lasts.
    pub fn suffered(&self) -> &[Suffered] {
        &self.suffered
    }

    /// How often faults ended here without being asked.
    pub fn reverted_alone(&self) -> u64 {
        self.reverted_alone
    }

    /// What all faults come to together.
    pub fn suffering(&self) -> Suffering {
        let mut all = Suffering::default();
        for Suffered { fault, peers, .. } in &self.suffered {
            match fault {
                Fault::Cut { direction, minions, .. } => {
                    for peer in peers {
                        let link_faults = all.links.entry(*peer).or_default();
                        link_faults.holds_out |=
                            matches!(direction, Direction::Both | Direction::Out);
                        link_faults.holds_in |=
                            matches!(direction, Direction::Both | Direction::In);
                    }
                    all.cuts_minions |= minions;
                }
                Fault::Slow { delay_ms, .. } => {
                    for peer in peers {
                        all.links.entry(*peer).or_default().delay +=
                            Duration::from_millis(*delay_ms);
                    }
                }
                Fault::Disk { level } => {
                    let sixteenths = match level {
                        DiskLevel::Low => 12,
                        DiskLevel::Critical => 6,
                        DiskLevel::Full => 3,
                        DiskLevel::Exhausted => 1,
                    };

                    all.room_sixteenths =
                        Some(all.room_sixteenths.unwrap_or(u64::MAX).min(sixteenths));
                }
                Fault::Clock { offset_ms } => {
                    all.clock_offset_us =
                        all.clock_offset_us.saturating_add(offset_ms.saturating_mul(1_000));
                }
                Fault::Crash { .. } | Fault::Freeze { .. } | Fault::Restart {} => {}
            }
        }

        all
    }
}

fn between(what: &'static str, value: u64, least: u64, most: u64) -> Result<(), LeaseError> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    Err(LeaseError::Bounds { what, value: value.to_string(), bounds: format!("{least} to {most}") })
}

impl From<LeaseError> for ApiError {
    fn from(error: LeaseError) -> Self {
        let code = match error {
            LeaseError::Taken { .. } | LeaseError::NoLease(_) => ApiErrorCode::Conflict,
            LeaseError::Bounds { .. } | LeaseError::Full => ApiErrorCode::Invalid,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    fn cut(direction: Direction) -> Fault {
        Fault::Cut { peers: ["m2".to_owned()].into(), direction, minions: true }
    }

    fn struck() -> ActiveFaults {
        let mut active_faults = ActiveFaults::default();
        active_faults.begin("d1", "a cut", 10_000, S(0)).expect("no other drill");
        active_faults
            .strike("d1", cut(Direction::Both), vec![MasterId(2)], 60_000, S(1))
            .expect("it has the lease");
        active_faults
    }

    #[test]
    fn a_master_takes_part_in_one_drill_at_a_time() {
        let mut active_faults = struck();
        let taken =
            active_faults.begin("d2", "another", 10_000, S(4)).expect_err("taken").to_string();
        assert!(taken.contains("d1 (a cut)") && taken.contains("another 7 s"), "{taken}");
        assert_eq!(
            active_faults.strike("d2", cut(Direction::In), vec![], 1, S(4)),
            Err(LeaseError::NoLease("d2".into()))
        );

        active_faults.begin("d1", "a cut", 10_000, S(4)).expect("the same one renews");
        active_faults.end("d2", S(5));
        assert_eq!(active_faults.suffered().len(), 1, "a stranger ends nothing");

        active_faults.end("d1", S(5));
        assert_eq!(
            (active_faults.suffering(), active_faults.reverted_alone()),
            (Suffering::default(), 0)
        );
        active_faults.begin("d2", "another", 10_000, S(5)).expect("it is free");
    }

    #[test]
    fn a_coordinator_that_vanishes_leaves_nothing_behind() {
        let mut active_faults = struck();
        assert!(!active_faults.handle_time(S(9)) && active_faults.suffering().cuts_minions);
        assert!(active_faults.handle_time(S(10)), "the lease is over, and so is the fault");
        assert_eq!(
            (active_faults.suffering(), active_faults.reverted_alone(), active_faults.lease()),
            (Suffering::default(), 1, None)
        );
        assert_eq!(active_faults.revert("d1", S(11)), Err(LeaseError::NoLease("d1".into())));
    }

    fn owing(edition: u64, masters: &[&str]) -> UndoList {
        UndoList {
            version: edition,
            undos: masters.iter().map(|name| Undo::Undrain { master: (*name).into() }).collect(),
        }
    }

    #[test]
    fn what_a_vanished_coordinator_owes_the_cluster_falls_to_the_masters_once() {
        let mut active_faults = struck();
        active_faults
            .renew("d1", "a cut", 10_000, owing(1, &["m2"]), S(4))
            .expect("the same one renews");
        active_faults
            .renew("d1", "a cut", 10_000, owing(0, &[]), S(5))
            .expect("a word that was overtaken");
        assert_eq!(active_faults.owes(), owing(1, &["m2"]).undos);
        assert!(active_faults.take_due(S(14)).is_empty(), "it is still expected");
        assert!(
            active_faults.take_due(S(15)).is_empty(),
            "the lease is over: it may have been this master that slept"
        );
        assert_eq!(
            active_faults.take_due(S(15) + GRACE),
            vec![("d1".to_owned(), owing(1, &["m2"]).undos)]
        );
        assert!(
            active_faults.take_due(S(99)).is_empty() && active_faults.owes().is_empty(),
            "once"
        );
    }

    #[test]
    fn a_coordinator_that_is_heard_again_keeps_its_debts_and_pays_them_itself() {
        let mut active_faults = struck();
        active_faults
            .renew("d1", "a cut", 10_000, owing(2, &["m2", "m3"]), S(4))
            .expect("the same one renews");
        assert!(active_faults.handle_time(S(40)), "this master slept");

        active_faults.renew("d1", "a cut", 10_000, owing(1, &[]), S(41)).expect("an old word");
        assert_eq!(active_faults.owes(), owing(2, &["m2", "m3"]).undos, "the newest one counts");
        active_faults
            .renew("d1", "a cut", 10_000, owing(3, &["m3"]), S(42))
            .expect("one is undone");
        assert!(active_faults.take_due(S(50)).is_empty());

        active_faults.end("d1", S(51));
        assert_eq!(
            active_faults.take_due(S(51)),
            vec![("d1".to_owned(), owing(3, &["m3"]).undos)],
            "what it could not undo"
        );

        active_faults.begin("d2", "another", 10_000, S(52)).expect("free");
        active_faults.renew("d2", "another", 10_000, owing(1, &[]), S(53)).expect("its own");
        active_faults.end("d2", S(54));
        assert!(active_faults.take_due(S(99)).is_empty(), "it owes nothing");
    }

    #[test]
    fn a_fault_ends_at_its_own_time_although_the_lease_goes_on() {
        let mut active_faults = struck();
        for second in (5..60).step_by(5) {
            active_faults.begin("d1", "a cut", 10_000, S(second)).expect("renewed");
            assert_eq!(active_faults.suffered().len(), 1, "{second}");
        }

        active_faults.begin("d1", "a cut", 10_000, S(61)).expect("renewed");
        assert_eq!((active_faults.suffered().len(), active_faults.reverted_alone()), (0, 1));
        active_faults.revert("d1", S(62)).expect("harmless to repeat");
    }

    #[test]
    fn faults_add_up() {
        let mut active_faults = struck();
        let slow = Fault::Slow { peers: ["m3".to_owned()].into(), delay_ms: 40 };
        active_faults.strike("d1", slow.clone(), vec![MasterId(3)], 60_000, S(2)).expect("fits");
        active_faults.strike("d1", slow, vec![MasterId(3)], 60_000, S(2)).expect("fits");
        active_faults
            .strike("d1", Fault::Disk { level: DiskLevel::Full }, vec![], 60_000, S(2))
            .expect("fits");
        active_faults
            .strike("d1", Fault::Clock { offset_ms: -3_600_000 }, vec![], 60_000, S(2))
            .expect("fits");
        let all = active_faults.suffering();
        assert_eq!(
            all.links[&MasterId(2)],
            LinkFault { holds_out: true, holds_in: true, delay: Duration::ZERO }
        );
        assert_eq!(all.links[&MasterId(3)].delay, Duration::from_millis(80));
        assert_eq!((all.room_sixteenths, all.clock_offset_us), (Some(3), -3_600_000_000));

        active_faults.revert("d1", S(3)).expect("all of it");
        assert_eq!(active_faults.suffering(), Suffering::default());
        active_faults
            .strike("d1", cut(Direction::Out), vec![MasterId(2)], 60_000, S(3))
            .expect("fits");
        assert_eq!(
            active_faults.suffering().links[&MasterId(2)],
            LinkFault { holds_out: true, ..LinkFault::default() }
        );
    }

    #[test]
    fn what_is_out_of_bounds_is_refused_with_its_figure() {
        let mut active_faults = ActiveFaults::default();
        let long = active_faults
            .begin("d1", "t", LEASE_MS_MAX + 1, S(0))
            .expect_err("too long")
            .to_string();
        assert!(long.contains("60001") && long.contains("1000 to 60000"), "{long}");

        active_faults.begin("d1", "t", 10_000, S(0)).expect("fits");
        let long = active_faults
            .strike("d1", Fault::Crash { down_ms: DOWN_MS_MAX + 1 }, vec![], 1, S(0))
            .expect_err("too long");
        assert!(long.to_string().contains("300001"), "{long}");
        for _ in 0..FAULTS_MAX {
            active_faults.strike("d1", cut(Direction::In), vec![], 1_000, S(0)).expect("fits");
        }

        assert_eq!(
            active_faults.strike("d1", cut(Direction::In), vec![], 1_000, S(0)),
            Err(LeaseError::Full)
        );
    }
}
