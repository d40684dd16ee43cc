//! The HTTP client for OIDC, remote write, returners, runners and `ext_pillar`.
//!
//! Each request runs one `curl` process, with the caller's limits on time and size. A request is a
//! list of `curl` options, which [`saltern_system::curl`] describes. They are passed through
//! standard input, so tokens and passwords never appear on a command line.
//!
//! A request is never repeated, and a redirect is never followed. [`HttpError`] tells the caller
//! how a request has failed.

mod client;
mod error;

pub use client::{Response, post, send};
pub use error::HttpError;

#[cfg(test)]
mod tests;
