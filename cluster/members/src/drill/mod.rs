//! Drills, the master's side: faults that an operator asks for on a real cluster, without being
//! root, and that end by themselves.
//!
//! ```text
//!   operator ── POST /v1/drill ──▶ api ──▶ ActiveFaults (pure: one drill, its faults, their ends)
//!                                             │ their combined effect, watched
//!        mesh to other masters ◀─ link_faults ┤      messages held back or late, either direction
//!        sessions, fan-out     ◀── edges ◀────┤      minions cut off
//!        room on the disk      ◀── Quota ◀────┤      what it seems to have
//!        wall clock            ◀── edges ◀────┤      how wrong it is
//!        the process itself    ◀── down  ◀────┤      ended at once, frozen, started anew
//!        the truth             ◀── undo  ◀────┘      what a vanished coordinator would have undone for the whole cluster
//! ```
//!
//! **Invariants.** Nothing happens unless the replicated setting `drills_allowed` is on and an
//! operator who may administer asks. The API is never cut off: the coordinator can always revert.
//! The dead-man timer runs here and needs no peer: a fault ends with its coordinator's lease or at
//! its own time, whichever comes first. While no fault lasts, the whole of it costs one load of a
//! flag a message.
//!
//! **It refuses** to lose or change a message that was sent: what a cut holds back arrives when it
//! ends, or the connection breaks, as with TCP through a network that drops packets. It never
//! touches a file.

pub mod active_faults;
pub mod down;
mod edges;
mod link_faults;
pub mod undo;

pub use edges::{GuardedClock, GuardedTransport};
pub use link_faults::GuardedMesh;

use active_faults::{ActiveFaults, Suffering};
use parking_lot::Mutex;
use saltern_consensus::period;
use saltern_consensus::space::Quota;
use saltern_wire::io::Clock;
use saltern_wire::{MasterId, RequestId};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often it is looked whether something is over. A dead coordinator is missed no later than
/// this after its lease.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The request id that all masters give one write of a drill, so that it is one log entry whichever
/// of them proposes it.
pub fn shared_name(parts: &[&str]) -> RequestId {
    let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 drill write");
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part.as_bytes());
    }
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    RequestId::from_bytes(bytes)
}

/// This master's part in drills. Cheap to clone.
#[derive(Clone)]
pub struct Drill(Arc<Inner>);

struct Inner {
    active_faults: Mutex<ActiveFaults>,
    /// What the faults come to; changed under the lock of the active faults.
    shown: watch::Sender<Arc<Suffering>>,
    /// Whether any link has a fault: looked at for every message.
    busy: AtomicBool,
    clock_offset_us: AtomicI64,
    room: Quota,
    clock: Arc<dyn Clock>,
    /// To start anew once it has ended in order.
    anew: AtomicBool,
    life: u64,
}

impl fmt::Debug for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Drill").field(&*self.0.shown.borrow()).finish()
    }
}

impl Drill {
    /// Takes part in nothing yet. `clock` is the machine's own.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self(Arc::new(Inner {
            active_faults: Mutex::default(),
            shown: watch::Sender::new(Arc::default()),
            busy: AtomicBool::new(false),
            clock_offset_us: AtomicI64::new(0),
            room: Quota(Arc::new(AtomicU64::new(u64::MAX))),
            life: clock.wall_unix_micros(),
            clock,
            anew: AtomicBool::new(false),
        }))
    }

    /// The machine's clock, which no fault moves.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.0.clock)
    }

    /// What the disk seems to have.
    pub fn quota(&self) -> Quota {
        self.0.room.clone()
    }

    /// Ends what is over, until `stop`.
    pub async fn follow(self, stop: CancellationToken) {
        loop {
            let pause = if self.with(|active_faults, _| active_faults.is_idle()) {
                period::IDLE
            } else {
                LOOK_EVERY
            };
            tokio::select! {
                () = period::next(&*self.0.clock, pause) => {}
                () = stop.cancelled() => return,
            }

            let ended = self.with(|active_faults, now| active_faults.handle_time(now));
            if ended {
                tracing::warn!(
                    "a drill's fault was reverted here: its time is over, \
                     or its coordinator is silent"
                );
            }
        }
    }

    /// When this process began to be a master, by its own wall clock.
    pub fn life(&self) -> u64 {
        self.0.life
    }

    /// Has the process start anew once it has ended in order.
    pub fn start_anew(&self) {
        self.0.anew.store(true, Ordering::Relaxed);
    }

    /// Whether it is to.
    pub fn is_to_start_anew(&self) -> bool {
        self.0.anew.load(Ordering::Relaxed)
    }

    /// Changes the active faults, and publishes their combined effect.
    pub fn with<T>(&self, work: impl FnOnce(&mut ActiveFaults, Duration) -> T) -> T {
        let mut active_faults = self.0.active_faults.lock();
        let result = work(&mut active_faults, self.0.clock.monotonic());

        let suffering = active_faults.suffering();
        if **self.0.shown.borrow() != suffering {
            self.0
                .busy
                .store(!suffering.links.is_empty() || suffering.cuts_minions, Ordering::Relaxed);
            self.0.clock_offset_us.store(suffering.clock_offset_us, Ordering::Relaxed);
            self.0.room.0.store(suffering.room_sixteenths.unwrap_or(u64::MAX), Ordering::Relaxed);
            self.0.shown.send_replace(Arc::new(suffering));
        }
        result
    }

    fn is_busy(&self) -> bool {
        self.0.busy.load(Ordering::Relaxed)
    }

    /// Waits until what `holds` looks for is over.
    async fn pass(&self, holds: impl Fn(&Suffering) -> bool) {
        if !self.is_busy() {
            return;
        }
        let mut shown = self.0.shown.subscribe();
        // The sender lives as long as this handle does.
        let _ = shown.wait_for(|suffering| !holds(suffering)).await;
    }

    /// How late what is said to `peer` arrives.
    fn delay_to(&self, peer: MasterId) -> Duration {
        if !self.is_busy() {
            return Duration::ZERO;
        }

        self.0
            .shown
            .borrow()
            .links
            .get(&peer)
            .map_or(Duration::ZERO, |link_faults| link_faults.delay)
    }

    fn now(&self) -> Duration {
        self.0.clock.monotonic()
    }
}
