//! Tests of the transports, and of the sessions over them, through their public API. They use only
//! the loopback interface.

mod attacks;
mod fallback;
mod forgeries;
mod neighbours;
mod offenders;
mod sessions;
mod stock;
mod stuck;
mod support;
mod transports;
