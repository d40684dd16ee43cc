//! The implementation of an execution function.
//!
//! Its summary, parameters and flags are in its row of [`saltern_wire::catalog`].

use crate::{Args, Context, Host, HostMut, Outcomes};
use futures::future::BoxFuture;

/// The code of a function. The variant decides which thread runs it and which handle it gets.
#[derive(Clone, Copy)]
pub enum Body {
    /// Returns within microseconds, so it runs on the caller's thread.
    Now(fn(&Context, &Args) -> Outcomes),
    /// Reads fixed files or asks the kernel, on a thread that may block.
    Blocking(fn(&Context, &Args) -> Outcomes),
    /// Waits asynchronously, for example for a command.
    Later(fn(Context, Args) -> BoxFuture<'static, Outcomes>),
    /// Reads the host, on a thread that may block.
    Reads(fn(&Host, &Args) -> Outcomes),
    /// Changes the host, on a thread that may block.
    Writes(fn(&HostMut, &Args) -> Outcomes),
}

/// The implementation of one row of the catalog.
#[derive(Clone, Copy)]
pub struct Function {
    /// The name of the row, as `module.function`.
    pub name: &'static str,
    /// The code.
    pub body: Body,
}

impl Function {
    /// Creates a function that returns at once and does not look at the host.
    pub const fn now(name: &'static str, body: fn(&Context, &Args) -> Outcomes) -> Self {
        Self { name, body: Body::Now(body) }
    }

    /// Creates a function that reads fixed files or asks the kernel.
    pub const fn blocking(name: &'static str, body: fn(&Context, &Args) -> Outcomes) -> Self {
        Self { name, body: Body::Blocking(body) }
    }

    /// Creates a function that waits asynchronously.
    pub const fn later(
        name: &'static str,
        body: fn(Context, Args) -> BoxFuture<'static, Outcomes>,
    ) -> Self {
        Self { name, body: Body::Later(body) }
    }

    /// Creates a function that reads the host.
    ///
    /// Its row must not be pure. The function may hang on a mount or a program, so it needs a
    /// supervisor process.
    pub const fn reads(name: &'static str, body: fn(&Host, &Args) -> Outcomes) -> Self {
        Self { name, body: Body::Reads(body) }
    }

    /// Creates a function that changes the host.
    pub const fn writes(name: &'static str, body: fn(&HostMut, &Args) -> Outcomes) -> Self {
        Self { name, body: Body::Writes(body) }
    }
}
