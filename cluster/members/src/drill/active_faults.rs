//! Tracks the drill that this master takes part in, its active faults and their deadlines. The
//! module is pure: the current time is an argument.
//!
//! A master takes part in at most one drill at a time. The drill's coordinator (the client that
//! runs the drill) holds a lease on the master and keeps renewing it. A fault ends when the
//! coordinator reverts it, when its duration is over, or when the lease expires, whichever comes
//! first. No fault ever outlives its drill.
//!
//! A drill can also change the whole cluster, for example by draining a master. The coordinator
//! sends a list of such changes with each renewal. If the lease expires and is not renewed within
//! [`GRACE_PERIOD`], this master undoes those changes itself.

use saltern_api_types::drill::{
    DELAY_MS_MAX, DOWN_MS_MAX, Direction, DiskLevel, FAULT_MS_MAX, Fault, LEASE_MS_MAX,
    LEASE_MS_MIN, NAME_BYTES_MAX, UNDOS_MAX, UndoList, UndoStep,
};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_wire::MasterId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of faults that can be active on one master. A drill needs only a handful.
const FAULTS_MAX: usize = 16;

/// The maximum length of a drill's title, in bytes.
const TITLE_BYTES_MAX: usize = 256;

/// The time after the lease of a fault-injection drill has expired before this master undoes the
/// drill's cluster-wide changes, such as a drained master.
///
/// The delay is needed because a master that was frozen finds the lease expired as soon as it
/// resumes, although the client that runs the drill renews it a second later.
const GRACE_PERIOD: Duration = Duration::from_secs(8);

/// The reason why a master rejects a request of a fault-injection drill.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// Another drill holds the lease on this master.
    #[error(
        "drill {drill} ({title}) has reserved this master for another {left_s} s, and only one \
         drill can run at a time; wait for it to finish"
    )]
    Taken {
        /// The id of the drill that holds the lease.
        drill: String,
        /// The title of the drill that holds the lease.
        title: String,
        /// The seconds until the lease expires, unless it is renewed.
        left_s: u64,
    },
    /// The drill with this id does not hold the lease on this master.
    #[error(
        "drill {0} has not reserved this master, or its reservation has expired; run the drill \
         again"
    )]
    NoLease(String),
    /// A number in the request is outside its allowed range.
    #[error("invalid drill request: {what} is {value}, but must be {bounds}")]
    OutOfRange {
        /// A description of the number.
        what: &'static str,
        /// The rejected value.
        value: String,
        /// The allowed range, as text.
        bounds: String,
    },
    /// The maximum number of faults is already active.
    #[error(
        "this master already has the maximum of {FAULTS_MAX} injected faults; use fewer faults at \
         a time in the drill's scenario"
    )]
    TooManyFaults,
}

/// The exclusive, time-limited right of one drill (an operator's fault-injection exercise) to
/// inject faults into this master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The drill's id.
    pub drill: String,
    /// The drill's title, for operators.
    pub title: String,
    /// The monotonic time at which the lease expires.
    pub until: Duration,
}

/// A fault that a drill has injected into this master, with its deadline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InjectedFault {
    /// The kind of fault and its parameters.
    pub fault: Fault,
    /// The ids of the other masters that the fault refers to by name.
    pub peers: Vec<MasterId>,
    /// The monotonic time at which the fault ends by itself.
    pub until: Duration,
}

/// The simulated faults on the link between this master and one other master.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkFault {
    /// Whether messages to the peer are held back.
    pub blocks_outgoing: bool,
    /// Whether messages from the peer are held back.
    pub blocks_incoming: bool,
    /// The delay that is added to messages to the peer.
    pub delay: Duration,
}

/// The combined effect of all faults that a drill has injected into this master.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FaultEffects {
    /// The faults on links to other masters.
    pub links: BTreeMap<MasterId, LinkFault>,
    /// Whether minions are cut off.
    pub cuts_minions: bool,
    /// The free disk space to report while a full disk is simulated, in 16ths of the space that the
    /// master tries to keep free. `None` means that the real value is reported.
    pub free_space_sixteenths: Option<u64>,
    /// The offset that is added to the wall clock, in microseconds.
    pub clock_offset_us: i64,
}

/// The cluster-wide changes, such as a drained master, that a fault-injection drill has not undone
/// before its lease on this master ended.
#[derive(Debug)]
struct AbandonedUndos {
    drill: String,
    undo_list: UndoList,
    /// The monotonic time from which this master undoes the changes itself.
    due: Duration,
}

/// The drill state of one master: the current lease, the injected faults, and the cluster-wide
/// changes that remain to be undone.
#[derive(Debug, Default)]
pub struct ActiveFaults {
    lease: Option<Lease>,
    injected: Vec<InjectedFault>,
    /// The cluster-wide changes that the drill which holds the lease still has to undo.
    undo_list: UndoList,
    abandoned: Vec<AbandonedUndos>,
    /// The number of times that injected faults ended by a timeout instead of an explicit revert.
    automatic_reverts: u64,
}

impl ActiveFaults {
    /// Returns whether no drill holds the lease.
    pub fn is_idle(&self) -> bool {
        self.lease.is_none()
    }

    /// Grants or extends the lease of `drill`, until `lease_ms` milliseconds after `now`. A drill
    /// is a fault-injection exercise, and only the one that holds the lease may inject faults into
    /// this master.
    ///
    /// Fails with `Taken` if another drill holds the lease. Fails with `OutOfRange` if `lease_ms`,
    /// or the length of the id or title, is outside its limits.
    pub fn begin(
        &mut self,
        drill: &str,
        title: &str,
        lease_ms: u64,
        now: Duration,
    ) -> Result<(), LeaseError> {
        self.expire(now);

        check_range("the reservation time in milliseconds", lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)?;

        check_range(
            "the length of the drill's id in bytes",
            drill.len() as u64,
            1,
            NAME_BYTES_MAX as u64,
        )?;

        check_range(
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

    /// Extends the lease of the fault-injection drill with the id `drill`, and records `undo_list`,
    /// the cluster-wide changes that the drill still has to undo. A list with an older version than
    /// the recorded one is ignored.
    ///
    /// Fails with `Taken` if another drill holds the lease. Fails with `OutOfRange` if `lease_ms`,
    /// or the length of the id, title or list, is outside its limits.
    pub fn renew(
        &mut self,
        drill: &str,
        title: &str,
        lease_ms: u64,
        undo_list: UndoList,
        now: Duration,
    ) -> Result<(), LeaseError> {
        check_range(
            "the number of changes to undo",
            undo_list.undos.len() as u64,
            0,
            UNDOS_MAX as u64,
        )?;
        self.begin(drill, title, lease_ms, now)?;

        // The coordinator is back after its lease expired, so it resumes responsibility for its
        // changes.
        if let Some(index) = self.abandoned.iter().position(|abandoned| abandoned.drill == drill) {
            self.undo_list = self.abandoned.remove(index).undo_list;
        }

        if undo_list.version >= self.undo_list.version {
            self.undo_list = undo_list;
        }
        Ok(())
    }

    /// Injects `fault` for `duration_ms` milliseconds on behalf of `drill`, a fault-injection
    /// exercise. `peers` are the ids of the masters that the fault names. A fault that takes the
    /// process down is only validated here, not recorded.
    ///
    /// Fails with `NoLease` if `drill` does not hold the lease (the exclusive right to inject
    /// faults), with `OutOfRange` if a duration is outside its limits, and with `TooManyFaults` if
    /// no further fault fits.
    pub fn inject(
        &mut self,
        drill: &str,
        fault: Fault,
        peers: Vec<MasterId>,
        duration_ms: u64,
        now: Duration,
    ) -> Result<(), LeaseError> {
        self.require_lease(drill, now)?;
        check_range("the duration of a fault in milliseconds", duration_ms, 1, FAULT_MS_MAX)?;

        match &fault {
            Fault::Crash { down_ms: ms } | Fault::Freeze { duration_ms: ms } => {
                check_range("the master's downtime in milliseconds", *ms, 1, DOWN_MS_MAX)?;
            }
            Fault::Slow { delay_ms, .. } => {
                check_range("the delay in milliseconds", *delay_ms, 1, DELAY_MS_MAX)?
            }
            Fault::Restart {} | Fault::Cut { .. } | Fault::Disk { .. } | Fault::Clock { .. } => {}
        }

        if self.injected.len() >= FAULTS_MAX {
            return Err(LeaseError::TooManyFaults);
        }

        if !fault.makes_unresponsive() {
            self.injected.push(InjectedFault {
                fault,
                peers,
                until: now + Duration::from_millis(duration_ms),
            });
        }

        Ok(())
    }

    /// Ends all active faults. Calling this again is harmless.
    ///
    /// Fails with `NoLease` if `drill` does not hold the lease.
    pub fn revert(&mut self, drill: &str, now: Duration) -> Result<(), LeaseError> {
        self.require_lease(drill, now)?;
        self.injected.clear();
        Ok(())
    }

    /// Ends `drill` on this master and reverts its faults. Any cluster-wide changes that the drill
    /// has not undone become due at once, for this master to undo. Does nothing if `drill` does not
    /// hold the lease.
    pub fn end(&mut self, drill: &str, now: Duration) {
        self.expire(now);
        if self.lease.as_ref().is_some_and(|lease| lease.drill == drill) {
            self.release_lease(now);
            self.injected.clear();
        }
    }

    /// Releases the lease. If the drill has left cluster-wide changes, schedules them to be undone
    /// by this master at the monotonic time `due`.
    fn release_lease(&mut self, due: Duration) {
        let lease = self.lease.take();
        let undo_list = std::mem::take(&mut self.undo_list);
        if let Some(lease) = lease
            && !undo_list.undos.is_empty()
        {
            self.abandoned.push(AbandonedUndos { drill: lease.drill, undo_list, due });
        }
    }

    /// Removes and returns the cluster-wide changes that this master must now undo itself, each
    /// list with the id of the drill that abandoned it.
    pub fn take_due_undos(&mut self, now: Duration) -> Vec<(String, Vec<UndoStep>)> {
        self.expire(now);
        let due = self.abandoned.extract_if(.., |abandoned| abandoned.due <= now);
        due.map(|abandoned| (abandoned.drill, abandoned.undo_list.undos)).collect()
    }

    /// Returns all cluster-wide changes of drills that this master would have to undo if the
    /// clients that run those drills never contacted it again.
    pub fn pending_undos(&self) -> Vec<UndoStep> {
        let abandoned = self.abandoned.iter().flat_map(|abandoned| &abandoned.undo_list.undos);
        self.undo_list.undos.iter().chain(abandoned).cloned().collect()
    }

    /// Expires the lease and the faults whose time is over at `now`. This is the dead-man timer.
    /// Returns whether any fault ended.
    pub fn expire(&mut self, now: Duration) -> bool {
        let before = self.injected.len();
        if self.lease.as_ref().is_some_and(|lease| lease.until <= now) {
            self.release_lease(now + GRACE_PERIOD);
        }
        if self.lease.is_none() {
            self.injected.clear();
        }

        self.injected.retain(|fault| fault.until > now);
        let ended = self.injected.len() < before;
        self.automatic_reverts += u64::from(ended);
        ended
    }

    /// Checks that `drill` holds the lease at `now`.
    ///
    /// Fails with `NoLease` if it does not.
    pub fn require_lease(&mut self, drill: &str, now: Duration) -> Result<(), LeaseError> {
        self.expire(now);
        match &self.lease {
            Some(lease) if lease.drill == drill => Ok(()),
            Some(_) | None => Err(LeaseError::NoLease(drill.into())),
        }
    }

    /// Returns the current lease, or `None` if no drill is running on this master.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// Returns the faults that are still active.
    pub fn injected(&self) -> &[InjectedFault] {
        &self.injected
    }

    /// Returns how many times injected faults ended by a timeout instead of an explicit revert.
    pub fn automatic_reverts(&self) -> u64 {
        self.automatic_reverts
    }

    /// Returns the combined effect of all active faults. Delays and clock offsets add up, and the
    /// lowest simulated disk space wins.
    pub fn effects(&self) -> FaultEffects {
        let mut effects = FaultEffects::default();
        for InjectedFault { fault, peers, .. } in &self.injected {
            match fault {
                // A cut blocks the links to `peers`. If `minions` is set, it also cuts off the
                // minions.
                Fault::Cut { direction, minions, .. } => {
                    for peer in peers {
                        let link = effects.links.entry(*peer).or_default();
                        link.blocks_outgoing |=
                            matches!(direction, Direction::Both | Direction::Out);
                        link.blocks_incoming |=
                            matches!(direction, Direction::Both | Direction::In);
                    }
                    effects.cuts_minions |= minions;
                }
                Fault::Slow { delay_ms, .. } => {
                    for peer in peers {
                        effects.links.entry(*peer).or_default().delay +=
                            Duration::from_millis(*delay_ms);
                    }
                }
                Fault::Disk { level } => {
                    // Simulate free space in 16ths of the reserve that the master tries to keep
                    // free.
                    let sixteenths = match level {
                        DiskLevel::Low => 12,
                        DiskLevel::Critical => 6,
                        DiskLevel::Full => 3,
                        DiskLevel::Exhausted => 1,
                    };

                    effects.free_space_sixteenths =
                        Some(effects.free_space_sixteenths.unwrap_or(u64::MAX).min(sixteenths));
                }
                Fault::Clock { offset_ms } => {
                    effects.clock_offset_us =
                        effects.clock_offset_us.saturating_add(offset_ms.saturating_mul(1_000));
                }

                // These faults act on the whole process, and have no simulated effect.
                Fault::Crash { .. } | Fault::Freeze { .. } | Fault::Restart {} => {}
            }
        }

        effects
    }
}

/// Fails with `OutOfRange` unless `value` is in `min..=max`. `what` describes the value in the
/// error.
fn check_range(what: &'static str, value: u64, min: u64, max: u64) -> Result<(), LeaseError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(LeaseError::OutOfRange {
        what,
        value: value.to_string(),
        bounds: format!("{min} to {max}"),
    })
}

impl From<LeaseError> for ApiError {
    fn from(error: LeaseError) -> Self {
        let code = match error {
            LeaseError::Taken { .. } | LeaseError::NoLease(_) => ApiErrorCode::Conflict,
            LeaseError::OutOfRange { .. } | LeaseError::TooManyFaults => ApiErrorCode::Invalid,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECS: fn(u64) -> Duration = Duration::from_secs;

    fn cut(direction: Direction) -> Fault {
        Fault::Cut { peers: ["m2".to_owned()].into(), direction, minions: true }
    }

    /// Returns active faults in which the drill `d1` holds the lease until second 10, and has cut
    /// the links to master 2 and to the minions until second 61.
    fn with_active_cut() -> ActiveFaults {
        let mut active_faults = ActiveFaults::default();
        active_faults.begin("d1", "a cut", 10_000, SECS(0)).expect("no other drill");
        active_faults
            .inject("d1", cut(Direction::Both), vec![MasterId(2)], 60_000, SECS(1))
            .expect("it has the lease");
        active_faults
    }

    #[test]
    fn a_master_takes_part_in_one_drill_at_a_time() {
        let mut active_faults = with_active_cut();
        let taken =
            active_faults.begin("d2", "another", 10_000, SECS(4)).expect_err("taken").to_string();
        assert!(taken.contains("d1 (a cut)") && taken.contains("another 7 s"), "{taken}");
        assert_eq!(
            active_faults.inject("d2", cut(Direction::In), vec![], 1, SECS(4)),
            Err(LeaseError::NoLease("d2".into()))
        );

        // The lease holder can renew, and another drill cannot end its faults.
        active_faults.begin("d1", "a cut", 10_000, SECS(4)).expect("the lease holder renews");
        active_faults.end("d2", SECS(5));
        assert_eq!(active_faults.injected().len(), 1, "another drill cannot end the fault");

        // Once the holder ends its drill, the master is free for the next one.
        active_faults.end("d1", SECS(5));
        assert_eq!(
            (active_faults.effects(), active_faults.automatic_reverts()),
            (FaultEffects::default(), 0)
        );
        active_faults.begin("d2", "another", 10_000, SECS(5)).expect("it is free");
    }

    #[test]
    fn a_coordinator_that_vanishes_leaves_nothing_behind() {
        let mut active_faults = with_active_cut();
        assert!(!active_faults.expire(SECS(9)) && active_faults.effects().cuts_minions);
        assert!(active_faults.expire(SECS(10)), "the lease is over, and so is the fault");
        assert_eq!(
            (active_faults.effects(), active_faults.automatic_reverts(), active_faults.lease()),
            (FaultEffects::default(), 1, None)
        );
        assert_eq!(active_faults.revert("d1", SECS(11)), Err(LeaseError::NoLease("d1".into())));
    }

    /// Returns a list of undo steps that puts each of the drained `masters` back into service.
    fn undrain_list(version: u64, masters: &[&str]) -> UndoList {
        UndoList {
            version,
            undos: masters
                .iter()
                .map(|name| UndoStep::Undrain { master: (*name).into() })
                .collect(),
        }
    }

    #[test]
    fn the_undos_of_a_lost_coordinator_become_due_once_after_the_grace_period() {
        let mut active_faults = with_active_cut();
        active_faults
            .renew("d1", "a cut", 10_000, undrain_list(1, &["m2"]), SECS(4))
            .expect("the lease holder renews");

        // A renewal with an older undo list extends the lease to second 15, but does not replace
        // the list.
        active_faults
            .renew("d1", "a cut", 10_000, undrain_list(0, &[]), SECS(5))
            .expect("an outdated renewal is accepted");
        assert_eq!(active_faults.pending_undos(), undrain_list(1, &["m2"]).undos);

        // The undos become due only a grace period after the lease has expired.
        assert!(active_faults.take_due_undos(SECS(14)).is_empty(), "the lease has not expired yet");
        assert!(
            active_faults.take_due_undos(SECS(15)).is_empty(),
            "the lease has expired, but the grace period has not"
        );
        assert_eq!(
            active_faults.take_due_undos(SECS(15) + GRACE_PERIOD),
            vec![("d1".to_owned(), undrain_list(1, &["m2"]).undos)]
        );
        assert!(
            active_faults.take_due_undos(SECS(99)).is_empty()
                && active_faults.pending_undos().is_empty(),
            "undos are returned only once"
        );
    }

    /// Checks that a drill's undo steps do not run if its coordinator returns soon after the lease
    /// has expired.
    ///
    /// A drill is a fault-injection exercise, and its coordinator is the client that runs it. With
    /// each renewal of its 10 s lease, the coordinator sends the steps that the master must run if
    /// the coordinator disappears. `undrain_list(version, masters)` builds such a list, and
    /// `SECS(n)` is the current time.
    #[test]
    fn a_coordinator_that_renews_an_expired_lease_takes_its_undos_back() {
        let mut active_faults = with_active_cut();
        active_faults
            .renew("d1", "a cut", 10_000, undrain_list(2, &["m2", "m3"]), SECS(4))
            .expect("the lease holder renews");
        assert!(active_faults.expire(SECS(40)), "the lease has expired");

        // The coordinator returns within the grace period, so nothing becomes due.
        active_faults
            .renew("d1", "a cut", 10_000, undrain_list(1, &[]), SECS(41))
            .expect("an outdated renewal is accepted");
        assert_eq!(
            active_faults.pending_undos(),
            undrain_list(2, &["m2", "m3"]).undos,
            "the newest undo list is retained"
        );
        active_faults
            .renew("d1", "a cut", 10_000, undrain_list(3, &["m3"]), SECS(42))
            .expect("a shorter undo list is accepted");
        assert!(active_faults.take_due_undos(SECS(50)).is_empty());

        // Ending the drill makes its remaining undos due at once.
        active_faults.end("d1", SECS(51));
        assert_eq!(
            active_faults.take_due_undos(SECS(51)),
            vec![("d1".to_owned(), undrain_list(3, &["m3"]).undos)],
            "the remaining undo is due"
        );

        // The next drill inherits none of them.
        active_faults.begin("d2", "another", 10_000, SECS(52)).expect("free");
        active_faults
            .renew("d2", "another", 10_000, undrain_list(1, &[]), SECS(53))
            .expect("the lease holder renews");
        active_faults.end("d2", SECS(54));
        assert!(active_faults.take_due_undos(SECS(99)).is_empty(), "no undos are left");
    }

    #[test]
    fn a_fault_expires_even_if_the_lease_is_renewed() {
        let mut active_faults = with_active_cut();
        for second in (5..60).step_by(5) {
            active_faults.begin("d1", "a cut", 10_000, SECS(second)).expect("renewed");
            assert_eq!(active_faults.injected().len(), 1, "{second}");
        }

        active_faults.begin("d1", "a cut", 10_000, SECS(61)).expect("renewed");
        assert_eq!((active_faults.injected().len(), active_faults.automatic_reverts()), (0, 1));
        active_faults.revert("d1", SECS(62)).expect("harmless to repeat");
    }

    /// Checks how `effects` combines the faults of a drill (a fault-injection exercise). The set-up
    /// gives the drill "d1" the lease, and cuts the link to master 2. The last two arguments of
    /// `inject` are the duration in milliseconds and the current time.
    #[test]
    fn faults_add_up() {
        let mut active_faults = with_active_cut();
        let slow = Fault::Slow { peers: ["m3".to_owned()].into(), delay_ms: 40 };
        active_faults.inject("d1", slow.clone(), vec![MasterId(3)], 60_000, SECS(2)).expect("fits");
        active_faults.inject("d1", slow, vec![MasterId(3)], 60_000, SECS(2)).expect("fits");
        active_faults
            .inject("d1", Fault::Disk { level: DiskLevel::Full }, vec![], 60_000, SECS(2))
            .expect("fits");
        active_faults
            .inject("d1", Fault::Clock { offset_ms: -3_600_000 }, vec![], 60_000, SECS(2))
            .expect("fits");

        // The two delays add up, and the cut from the set-up is still active.
        let effects = active_faults.effects();
        assert_eq!(
            effects.links[&MasterId(2)],
            LinkFault { blocks_outgoing: true, blocks_incoming: true, delay: Duration::ZERO }
        );
        assert_eq!(effects.links[&MasterId(3)].delay, Duration::from_millis(80));

        // `DiskLevel::Full` leaves three sixteenths of the disk reserve free.
        assert_eq!(
            (effects.free_space_sixteenths, effects.clock_offset_us),
            (Some(3), -3_600_000_000)
        );

        // Reverting clears everything. A one-way cut then blocks only that direction.
        active_faults.revert("d1", SECS(3)).expect("all faults are reverted");
        assert_eq!(active_faults.effects(), FaultEffects::default());
        active_faults
            .inject("d1", cut(Direction::Out), vec![MasterId(2)], 60_000, SECS(3))
            .expect("fits");
        assert_eq!(
            active_faults.effects().links[&MasterId(2)],
            LinkFault { blocks_outgoing: true, ..LinkFault::default() }
        );
    }

    #[test]
    fn out_of_range_values_are_rejected_and_named_in_the_error() {
        let mut active_faults = ActiveFaults::default();
        let error = active_faults
            .begin("d1", "t", LEASE_MS_MAX + 1, SECS(0))
            .expect_err("too long")
            .to_string();
        assert!(error.contains("60001") && error.contains("1000 to 60000"), "{error}");

        active_faults.begin("d1", "t", 10_000, SECS(0)).expect("fits");
        let error = active_faults
            .inject("d1", Fault::Crash { down_ms: DOWN_MS_MAX + 1 }, vec![], 1, SECS(0))
            .expect_err("too long");
        assert!(error.to_string().contains("300001"), "{error}");

        // The number of faults is limited too.
        for _ in 0..FAULTS_MAX {
            active_faults.inject("d1", cut(Direction::In), vec![], 1_000, SECS(0)).expect("fits");
        }

        assert_eq!(
            active_faults.inject("d1", cut(Direction::In), vec![], 1_000, SECS(0)),
            Err(LeaseError::TooManyFaults)
        );
    }
}
