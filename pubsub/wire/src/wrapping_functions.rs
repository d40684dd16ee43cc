//! Describes the functions that pass arguments on to another function, for [`crate::sealed_call`].
//!
//! The table only serves to find credentials, and permits nothing. The nested calls that a limited
//! caller may make are those of [`Invocation::nested`](crate::function::Invocation::nested).

use crate::function::{MINE_SEND, MINE_SEND_KEYWORDS};
use crate::runner::catalog::SALT_CMD;

/// The kind of a function. Functions of different kinds can have the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FunctionKind {
    Execution,
    /// A runner or a wheel function.
    Runner,
    State,
}

/// A parameter of a wrapping function.
#[derive(Clone, Copy)]
pub(crate) struct Slot {
    pub name: &'static str,
    /// The parameter's position, or `None` if it is only passed by keyword.
    pub position: Option<usize>,
}

/// The further arguments that a wrapping function passes on as they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarded {
    Nothing,
    /// The keywords for which it has no parameter.
    Keywords,
    /// Those keywords, and the positional arguments after the name of the function.
    Everything,
}

/// The way in which a wrapping function makes its nested call.
#[derive(Clone, Copy)]
pub(crate) struct Wrapper {
    /// The kind of the nested function.
    pub kind: FunctionKind,
    /// The parameter that names the nested function.
    pub function: Slot,
    /// The parameter with the list of the nested call's positional arguments.
    pub list: Option<Slot>,
    /// Whether those may include keyword arguments, as `name=value` or in a marked mapping.
    pub has_words: bool,
    /// The parameter with the mapping of the nested call's keyword arguments.
    pub map: Option<Slot>,
    pub forwarded: Forwarded,
    /// The keywords that are never forwarded, although the catalog does not list them.
    pub own_keywords: &'static [&'static str],
    /// Whether it follows the rules of `module.run`. A keyword with a dot is then a further call,
    /// and `m_name` and `m_fun` are forwarded as `name` and `fun`.
    pub is_module_run: bool,
}

impl Slot {
    pub(crate) const fn at(position: usize, name: &'static str) -> Self {
        Self { name, position: Some(position) }
    }

    const fn named(name: &'static str) -> Self {
        Self { name, position: None }
    }
}

impl Wrapper {
    /// Returns how `function` of this `kind` calls another function, or `None` if it calls none.
    pub(crate) fn of(kind: FunctionKind, function: &str) -> Option<Self> {
        use FunctionKind::{Execution, Runner, State};

        Some(match (kind, function) {
            (Execution, MINE_SEND) => Self {
                has_words: false,
                own_keywords: &MINE_SEND_KEYWORDS,
                ..Self::forwarding(Execution, Slot::at(0, "name"))
            },
            (Execution, "schedule.add" | "schedule.modify") | (State, "schedule.present") => Self {
                has_words: false,
                ..Self::listing(Execution, Slot::named("function"), Slot::named("job_args"))
                    .with_map(Slot::named("job_kwargs"))
            },
            (Execution, "publish.publish" | "publish.full_data") => Self::targeting(),
            (Execution, "saltutil.ssh") => Self::targeting().with_map(Slot::at(3, "kwarg")),
            (Execution, "saltutil.cmd" | "saltutil.cmd_iter") => {
                Self::targeting().with_map(Slot::at(6, "kwarg"))
            }
            (Runner, "salt.execute") => Self::targeting().with_map(Slot::at(7, "kwarg")),
            (Execution, "publish.runner") => {
                Self::listing(Runner, Slot::at(0, "fun"), Slot::at(1, "arg"))
            }
            (Execution, "saltutil.runner") | (State, "salt.runner") => {
                Self::listing(Runner, Slot::at(0, "name"), Slot::at(1, "arg"))
                    .with_map(Slot::at(2, "kwarg"))
                    .with_keywords()
            }
            (Execution, "saltutil.wheel") | (State, "salt.wheel") => {
                Self::forwarding(Runner, Slot::at(0, "name"))
            }
            (Execution, "sudo.salt_call") | (Runner, "survey.diff" | "survey.hash") => {
                Self::forwarding(Execution, Slot::at(1, "fun"))
            }
            (Runner, SALT_CMD) => Self::forwarding(Execution, Slot::at(0, "fun")),
            (Execution, "test.cross_test") => {
                Self::listing(Execution, Slot::at(0, "func"), Slot::at(1, "args"))
            }
            (Execution, "state.single") | (Runner, "state.orchestrate_single") => {
                Self::forwarding(State, Slot::at(0, "fun")).with_keywords()
            }
            (State, "salt.function") => {
                Self::listing(Execution, Slot::named("name"), Slot::named("arg"))
                    .with_map(Slot::named("kwarg"))
            }
            (State, "loop.until_no_eval") => Self::of_state(),
            (State, "module.run" | "module.wait" | "module.watch") => {
                Self { is_module_run: true, ..Self::of_state().with_keywords() }
            }
            (Execution | Runner | State, _) => return None,
        })
    }

    /// Returns a wrapper like `f(function, *args, **kwargs)`.
    fn forwarding(kind: FunctionKind, function: Slot) -> Self {
        Self {
            kind,
            function,
            list: None,
            has_words: true,
            map: None,
            forwarded: Forwarded::Everything,
            own_keywords: &[],
            is_module_run: false,
        }
    }

    /// Returns a wrapper like `f(function, list)`.
    fn listing(kind: FunctionKind, function: Slot, list: Slot) -> Self {
        Self { list: Some(list), forwarded: Forwarded::Nothing, ..Self::forwarding(kind, function) }
    }

    /// Returns a wrapper like `f(tgt, fun, arg)`.
    fn targeting() -> Self {
        Self::listing(FunctionKind::Execution, Slot::at(1, "fun"), Slot::at(2, "arg"))
    }

    /// Returns a state that calls the execution function `name` with `args` and `kwargs`.
    fn of_state() -> Self {
        Self::listing(FunctionKind::Execution, Slot::named("name"), Slot::named("args"))
            .with_map(Slot::named("kwargs"))
    }

    fn with_map(self, map: Slot) -> Self {
        Self { map: Some(map), ..self }
    }

    fn with_keywords(self) -> Self {
        Self { forwarded: Forwarded::Keywords, ..self }
    }
}
