//! The program `saltern` as it is built, in front of masters that are played: what it prints, to
//! which stream, how it ends, and what it does when a master is gone, frozen, or breaks off in the
//! middle. `operator` holds tests in front of real ones; `units` and `dashboards` check what stands
//! around the programs.

mod dashboards;
mod ending;
mod errors;
mod failover;
mod golden;
mod highstate;
mod keys;
mod long;
mod master;
mod migration;
mod operator;
mod shell;
mod tls;
mod units;
mod waiting;
