//! Integration tests of a single minion, with one file per subject.

mod agent;
mod batch;
mod binary;
mod blackout;
mod common;
mod disk;
mod events;
mod faulty_masters;
mod files;
mod forwarded;
mod freeze;
mod killed;
mod long;
mod masterless;
mod prefetch;
mod provisioning;
mod publish;
mod queued;
mod refused;
mod schedules;
mod standby;
mod states;
mod statistics;
mod supervised;
mod template_answers;
