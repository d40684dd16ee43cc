//! State functions for what lives inside a server and not in the host's files: PostgreSQL, MySQL and MariaDB, Docker.
//!
//! Each server is reached through a program of the host (`psql`, `mysql`, `curl`), so the minion links no driver. `saltern_modules` has
//! these states in its table, and their tests.
//!
//! **Invariants.** A look only asks. No password stands on a command line or in a result. A server that does not answer is never taken
//! for an empty one: `test=True` says that it is lacking, and a run fails.

pub mod docker;
pub mod mysql;
pub mod postgres;

/// A state whose server an earlier state may still bring.
macro_rules! state {
    ($name:literal, $doc:literal, $parameters:expr, $look:expr $(,)?) => {
        saltern_host::State::new($name, $doc, $parameters, |host, args| {
            saltern_host::Found::or_lacking($look(host, args))
        })
    };
}
use state;
