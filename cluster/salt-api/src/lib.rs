//! A compatible salt-api: the routes and clients of Salt's `rest_cherrypy`.
//!
//! ```text
//!   routes ─▶ exchange ────────┬─▶ jobs ────┬─▶ native ─▶ the router of the master's own API
//!                              └─▶ runners ─┘
//! ```
//!
//! This crate only translates. It reaches the cluster through nothing but the router of the
//! master's own API, which it calls in process with the caller's token. It therefore cannot allow
//! more than that API, and it shares its rate limits and its audit log. It keeps no state between
//! requests, so a client may switch to another master at any time.

mod body;
mod command;
mod events;
mod exchange;
mod jobs;
mod login;
mod native;
mod reply;
mod routes;
mod runners;

pub use native::NativeApi;
pub use reply::error_response;
pub use routes::router;

#[cfg(test)]
mod tests;
