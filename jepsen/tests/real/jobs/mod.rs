//! Jobs and batches: each minion runs a job once, even if it was offline or a master fails.

mod batch;
mod batch_fleet;
mod batch_slot;
mod delivery;
mod follow;
mod offline_minions;
mod python_returners;
mod reactor;
mod reactor_order;
mod returners;
mod step_crashes;
