//! Local test clusters for the demo, drills (rehearsals of failures), benchmarks and the
//! fault-injection harness.
//!
//! [`fleet`] starts real processes on this machine, and [`relay`] adds the latency of distant
//! regions between them. [`measure`] computes gaps and percentiles, [`probe`] observes a cluster
//! during a fault, and [`timeline`] draws a run. [`markup`] has the parts that the HTML and XML
//! reports share. [`net`] gives each process its own virtual host, within the Linux namespaces that
//! [`namespaces`] creates. [`postgres`] starts a database for returners, and [`ssh`] starts
//! hosts with an OpenSSH server. [`stock`] runs Salt's own minion and master. [`schema`] validates
//! the output of commands.
//!
//! This crate does not link the master or the minion. It runs their programs and uses the API.

pub mod fleet;
pub mod markup;
pub mod measure;
pub mod namespaces;
pub mod net;
pub mod postgres;
pub mod probe;
pub mod relay;
pub mod schema;
pub mod ssh;
pub mod stock;
pub mod timeline;
