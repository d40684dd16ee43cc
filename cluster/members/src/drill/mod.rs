//! The master's side of drills. A drill injects faults into a real cluster at an operator's
//! request. The faults need no root privileges and end by themselves.
//!
//! ```text
//!   operator ── POST /v1/drill ──▶ api ──▶ ActiveFaults (pure: the faults and their deadlines)
//!                                             │ their combined effect, in a watch channel
//!        mesh to other masters ◀─ link_faults ┤   messages held back or delayed, either direction
//!        sessions, fan-out     ◀─ wrappers ◀──┤   minions cut off
//!        free disk space       ◀─ Quota ◀─────┤   simulated free space
//!        wall clock            ◀─ wrappers ◀──┤   simulated offset
//!        the process itself    ◀─ outage ◀────┤   killed, frozen or restarted
//!        replicated state      ◀─ undo ◀──────┘   cluster-wide changes of a lost coordinator
//! ```
//!
//! No fault is injected unless the replicated setting `drills_allowed` is on and the request comes
//! from an operator with admin permission. The API is never cut off, so the coordinator (the client
//! that runs the drill) can always revert a fault.
//!
//! Each master runs its own dead-man timer, which needs no peer. A fault ends when its
//! coordinator's lease expires or when its own duration is over, whichever comes first. While no
//! fault is active, this module costs one atomic load per message.
//!
//! This module never loses or changes a message that was sent. Messages that a cut link holds back
//! arrive when the cut ends, unless the connection breaks first. TCP behaves the same way on a
//! network that drops packets. This module also never touches a file.

pub mod active_faults;
mod link_faults;
pub mod outage;
pub mod undo;
pub mod workload;
mod wrappers;

pub use link_faults::DrillMesh;
pub use wrappers::{DrillClock, DrillTransport};

use active_faults::{ActiveFaults, FaultEffects};
use saltern_consensus::period;
use saltern_consensus::space::Quota;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use saltern_wire::{MasterId, RequestId};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The interval between checks for expired faults during a drill (an operator's fault-injection
/// exercise). If the client that runs the drill dies, its faults end at most this long after its
/// lease has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Derives a request id from `parts`, which identify one write of a fault-injection drill. Every
/// master derives the same id, so the write is applied only once, whichever masters propose it.
pub fn shared_request_id(parts: &[&str]) -> RequestId {
    let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 drill write");
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part.as_bytes());
    }
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    RequestId::from_bytes(bytes)
}

/// A handle to the faults that an operator's fault-injection drill has injected into this master.
/// It is cheap to clone.
#[derive(Clone)]
pub struct Drill(Arc<Inner>);

struct Inner {
    active_faults: Mutex<ActiveFaults>,
    /// The combined effect of the active faults. It is only updated while `active_faults` is
    /// locked.
    effects: watch::Sender<Arc<FaultEffects>>,
    /// Whether any link to a master or to the minions has a fault. It is read for every message.
    has_network_faults: AtomicBool,
    /// The simulated error of the wall clock, in microseconds.
    clock_offset_us: AtomicI64,
    /// The simulated free disk space.
    disk_quota: Quota,
    clock: Arc<dyn Clock>,
    /// Whether the process should restart after its graceful shutdown.
    restart_requested: AtomicBool,
    /// The wall-clock time at which this master started, in Unix microseconds.
    started_at_micros: u64,
}

impl fmt::Debug for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Drill").field(&*self.0.effects.borrow()).finish()
    }
}

impl Drill {
    /// Creates a handle with no active faults. `clock` must be the machine's real clock.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Inner {
            active_faults: Mutex::default(),
            effects: watch::Sender::new(Arc::default()),
            has_network_faults: AtomicBool::new(false),
            clock_offset_us: AtomicI64::new(0),
            disk_quota: Quota(Arc::new(AtomicU64::new(u64::MAX))),
            started_at_micros: clock.wall_unix_micros(),
            clock,
            restart_requested: AtomicBool::new(false),
        }))
    }

    /// Returns the machine's real clock, which is not affected by clock faults.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.0.clock)
    }

    /// Returns the handle through which a fault-injection drill simulates low free disk space.
    pub fn quota(&self) -> Quota {
        self.0.disk_quota.clone()
    }

    /// Periodically reverts the faults that have expired, until `stop` is cancelled.
    pub async fn expire_faults(self, stop: CancellationToken) {
        loop {
            let pause = if self.with_faults(|active_faults, _| active_faults.is_idle()) {
                period::IDLE
            } else {
                EXPIRY_CHECK_INTERVAL
            };
            tokio::select! {
                () = period::next(&*self.0.clock, pause) => {}
                () = stop.cancelled() => return,
            }

            let ended = self.with_faults(|active_faults, now| active_faults.expire(now));
            if ended {
                tracing::warn!(
                    "reverted a fault that a drill injected on this master, because its time was \
                     up or `saltern drill run` stopped responding; no action is needed"
                );
            }
        }
    }

    /// Returns the wall-clock time at which this master started, in Unix microseconds. The value
    /// changes with every restart.
    pub fn started_at_micros(&self) -> u64 {
        self.0.started_at_micros
    }

    /// Requests that the process restart after its graceful shutdown, instead of exiting.
    pub fn request_restart(&self) {
        self.0.restart_requested.store(true, Ordering::Relaxed);
    }

    /// Returns whether a fault-injection drill has requested that the process restart after its
    /// graceful shutdown.
    pub fn is_restart_requested(&self) -> bool {
        self.0.restart_requested.load(Ordering::Relaxed)
    }

    /// Calls `work` with the locked active faults and the current monotonic time, and returns its
    /// result. Publishes the faults' combined effect if `work` changed it.
    pub fn with_faults<T>(&self, work: impl FnOnce(&mut ActiveFaults, Duration) -> T) -> T {
        let mut active_faults = self.0.active_faults.lock();
        let result = work(&mut active_faults, self.0.clock.monotonic());

        let effects = active_faults.effects();
        if **self.0.effects.borrow() != effects {
            self.0
                .has_network_faults
                .store(!effects.links.is_empty() || effects.cuts_minions, Ordering::Relaxed);
            self.0.clock_offset_us.store(effects.clock_offset_us, Ordering::Relaxed);
            self.0
                .disk_quota
                .0
                .store(effects.free_space_sixteenths.unwrap_or(u64::MAX), Ordering::Relaxed);
            self.0.effects.send_replace(Arc::new(effects));
        }
        result
    }

    /// Returns whether a fault cuts this master off from its minions at the moment.
    pub fn cuts_minions(&self) -> bool {
        self.has_network_faults() && self.0.effects.borrow().cuts_minions
    }

    fn has_network_faults(&self) -> bool {
        self.0.has_network_faults.load(Ordering::Relaxed)
    }

    /// Waits until `is_blocked` returns false for the combined effect of the active faults. Returns
    /// immediately if there is no network fault.
    async fn wait_while(&self, is_blocked: impl Fn(&FaultEffects) -> bool) {
        if !self.has_network_faults() {
            return;
        }
        let mut receiver = self.0.effects.subscribe();
        // This cannot fail, because `self` keeps the sender alive.
        let _ = receiver.wait_for(|effects| !is_blocked(effects)).await;
    }

    /// Returns the delay that the active faults add to messages sent to `peer`.
    fn delay_to(&self, peer: MasterId) -> Duration {
        if !self.has_network_faults() {
            return Duration::ZERO;
        }

        self.0
            .effects
            .borrow()
            .links
            .get(&peer)
            .map_or(Duration::ZERO, |link_faults| link_faults.delay)
    }

    fn now(&self) -> Duration {
        self.0.clock.monotonic()
    }
}
