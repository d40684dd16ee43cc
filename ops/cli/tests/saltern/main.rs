//! Integration tests of the compiled `saltern` program.
//!
//! Most modules run the program against fake masters. They check its output on each stream, its
//! exit code, and its behaviour when a master is down, frozen, or drops the connection during a
//! response. The tests in `operator` use real masters. `shipped` and `dashboards` check the
//! deployment files that are shipped with the programs, and `packaged` checks a release.

mod dashboards;
mod errors;
mod failover;
mod failures;
mod fake_master;
mod golden;
mod highstate;
mod keys;
mod long;
mod markdown;
mod migration;
mod operator;
mod packaged;
mod roster;
mod salt_run;
mod shell;
mod shipped;
mod signals;
mod times;
mod tls;
mod waiting;
