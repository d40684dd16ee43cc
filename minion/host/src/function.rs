//! What an execution function is: a name, a body, and where that body may run.

use crate::call::usage;
use crate::{Args, Context, FunctionError, Host, HostMut, Outcomes};
use futures::future::BoxFuture;
use saltern_wire::catalog::{self, Parameter};
use saltern_wire::{Map, Value};

/// How a function runs.
#[derive(Clone, Copy)]
pub enum Body {
    /// At once, in microseconds.
    Now(fn(&Context, &Args) -> Outcomes),
    /// Reads files or asks the kernel: off the agent's loop.
    Blocking(fn(&Context, &Args) -> Outcomes),
    /// Waits for something.
    Later(fn(Context, Args) -> BoxFuture<'static, Outcomes>),
    /// Looks at the host, on a thread that may block.
    Reads(fn(&Host, &Args) -> Outcomes),
    /// Changes the host, on a thread that may block.
    Writes(fn(&HostMut, &Args) -> Outcomes),
    /// The agent does it.
    Agent,
    /// The state engine does it.
    Engine,
}

/// One function of the table.
#[derive(Clone, Copy)]
pub struct Function {
    /// `module.function`.
    pub name: &'static str,
    /// What it does, in a line or a few.
    pub doc: &'static str,
    /// It changes nothing: it needs no journal and may run again.
    pub pure: bool,
    /// How it runs.
    pub body: Body,
}

impl Function {
    /// A function that looks at the host. It is not pure: it may hang on a mount or a program, so it needs a supervisor.
    pub const fn reads(name: &'static str, doc: &'static str, body: fn(&Host, &Args) -> Outcomes) -> Self {
        Self { name, doc, pure: false, body: Body::Reads(body) }
    }

    /// A function that changes the host.
    pub const fn writes(name: &'static str, doc: &'static str, body: fn(&HostMut, &Args) -> Outcomes) -> Self {
        Self { name, doc, pure: false, body: Body::Writes(body) }
    }

    /// What it takes.
    pub fn parameters(&self) -> &'static [Parameter] {
        catalog::of(self.name).unwrap_or(catalog::ANYTHING)
    }

    /// `name(parameters)`.
    pub fn usage(&self) -> String {
        usage(self.name, self.parameters())
    }

    /// Binds the arguments of a call to the parameters.
    pub fn bind(&self, arguments: &[Value], keywords: &Map) -> Result<Args, FunctionError> {
        Ok(Args::bind(self.parameters(), arguments, keywords)?)
    }

    /// Whether the agent carries it out itself.
    pub fn is_agents(&self) -> bool {
        matches!(self.body, Body::Agent)
    }
}
