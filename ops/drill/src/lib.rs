//! Drills: deliberate faults on a real cluster, to test a hypothesis about how it copes.
//!
//! A drill goes through these stages:
//!
//! 1. A [`scenario`] in YAML describes the faults, the objectives and the limits for aborting.
//! 2. A [`plan`] chooses the masters and minions to affect, and checks that this is safe now.
//! 3. The runner injects the faults through `POST /v1/drill` and undoes them afterwards.
//! 4. Meanwhile, probes observe the cluster. The [`guard`] aborts the drill if a limit is exceeded.
//! 5. Every action and observation is recorded as a note. The [`judge`] derives the verdict and
//!    the [`report`] from these notes alone.
//!
//! [`timeline`] draws a run, and [`markup`] frames a page. The reports of tests use both as well.
//!
//! The modules that decide ([`scenario`], [`plan`], [`guard`] and [`judge`]) are pure. All I/O is
//! done by the runner and the modules that it uses.
//!
//! No fault is injected unless the drill holds a lease at every master. Every fault is undone,
//! however the drill ends, and the masters undo it themselves if the lease expires. A verdict
//! reports only results that were actually measured.
//!
//! A drill does not break the quorum unless its scenario explicitly allows that. An objective that
//! could not be measured never counts as passed. The drill also checks on the minions which jobs
//! they ran, instead of trusting the masters' records.

pub mod actions;
pub mod clients;
pub mod guard;
mod health;
pub mod judge;
pub mod lock_out;
pub mod markup;
pub mod note;
pub mod plan;
pub mod probe;
pub mod report;
pub mod restore;
pub mod runner;
pub mod scenario;
mod tally;
pub mod timeline;
pub mod undo;
mod workload;
