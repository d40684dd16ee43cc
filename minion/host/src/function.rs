//! The implementation of an execution function.
//!
//! Its summary, parameters and flags are in its row of [`saltern_wire::catalog`].

use crate::{Args, Context, FunctionResult, Host, HostMut};
use futures::future::BoxFuture;

/// The code of an execution function. The variant determines which thread runs the code and which
/// handle to the host it gets.
#[derive(Clone, Copy)]
pub enum Body {
    /// A function that returns within microseconds, and so runs on the caller's thread.
    Immediate(fn(&Context, &Args) -> FunctionResult),
    /// A function that reads fixed files or queries the kernel, on a thread that may block.
    Blocking(fn(&Context, &Args) -> FunctionResult),
    /// An asynchronous function, such as one that waits for a command.
    Async(fn(Context, Args) -> BoxFuture<'static, FunctionResult>),
    /// A function that reads the host, on a thread that may block.
    Reads(fn(&Host, &Args) -> FunctionResult),
    /// A function that changes the host, on a thread that may block.
    Writes(fn(&HostMut, &Args) -> FunctionResult),
}

/// The implementation of one execution function from the function catalog.
#[derive(Clone, Copy)]
pub struct Function {
    /// The function's name in the catalog, as `module.function`.
    pub name: &'static str,
    /// The function's code.
    pub body: Body,
}

impl Function {
    /// Creates a function that returns immediately and does not access the host.
    pub const fn immediate(
        name: &'static str,
        body: fn(&Context, &Args) -> FunctionResult,
    ) -> Self {
        Self { name, body: Body::Immediate(body) }
    }

    /// Creates a function that reads fixed files or queries the kernel.
    pub const fn blocking(name: &'static str, body: fn(&Context, &Args) -> FunctionResult) -> Self {
        Self { name, body: Body::Blocking(body) }
    }

    /// Creates a function that waits asynchronously.
    pub const fn asynchronous(
        name: &'static str,
        body: fn(Context, Args) -> BoxFuture<'static, FunctionResult>,
    ) -> Self {
        Self { name, body: Body::Async(body) }
    }

    /// Creates a function that reads the host.
    ///
    /// The function catalog must not mark it as pure, which would run it inside the minion daemon.
    /// It can hang on a mount or a program, so it needs its own process that can be killed.
    pub const fn reads(name: &'static str, body: fn(&Host, &Args) -> FunctionResult) -> Self {
        Self { name, body: Body::Reads(body) }
    }

    /// Creates a function that changes the host.
    pub const fn writes(name: &'static str, body: fn(&HostMut, &Args) -> FunctionResult) -> Self {
        Self { name, body: Body::Writes(body) }
    }
}
