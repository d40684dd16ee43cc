//! The one table of the functions that call other functions (ADR 121).
//!
//! Such a function either passes its own arguments on ([`Wrapper`]), or has a parameter whose data
//! declares calls ([`DeclaringParameter`]). Three rules follow a call through the table: the
//! sealing of credentials, the guard of templates, and the freeze of a stock minion.
//!
//! The table permits nothing. The nested calls that a limited caller may make are those of
//! [`Invocation::nested`](crate::function::Invocation::nested).

use crate::function::{MINE_FUNCTION, MINE_SEND, MINE_SEND_KEYWORDS};
use crate::runner::catalog::SALT_CMD;

/// The arguments of any state that hold commands or calls.
pub const CONDITIONS: [&str; 3] = ["onlyif", "unless", "check_cmd"];

/// The kind of a function. Functions of different kinds can have the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FunctionKind {
    /// An execution function.
    Execution,
    /// A runner or a wheel function.
    Runner,
    /// A state function.
    State,
}

/// A parameter of a wrapping function.
#[derive(Debug, Clone, Copy)]
pub struct Slot {
    /// The parameter's name.
    pub name: &'static str,
    /// The parameter's position, or `None` if it is only passed by keyword.
    pub position: Option<usize>,
}

/// The further arguments that a wrapping function passes on as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarded {
    /// No further arguments.
    Nothing,
    /// The keywords for which it has no parameter.
    Keywords,
    /// Those keywords, and the positional arguments after the name of the function.
    Everything,
}

/// The way in which a wrapping function makes its nested call.
#[derive(Debug, Clone, Copy)]
pub struct Wrapper {
    /// The kind of the nested function.
    pub kind: FunctionKind,
    /// The parameter that names the nested function.
    pub function: Slot,
    /// A keyword that names the nested function instead, unless it is missing or empty.
    pub overriding_keyword: Option<&'static str>,
    /// The parameter with the list of the nested call's positional arguments.
    pub list: Option<Slot>,
    /// Whether those may include keyword arguments, as `name=value` or in a marked mapping.
    pub has_words: bool,
    /// The parameter with the mapping of the nested call's keyword arguments.
    pub map: Option<Slot>,
    /// The further arguments that the nested call gets.
    pub forwarded: Forwarded,
    /// The keywords that are never forwarded, although the catalog does not list them.
    pub own_keywords: &'static [&'static str],
    /// Whether it follows the rules of `module.run`. A keyword with a dot is then a further call,
    /// and `m_name` and `m_fun` are forwarded as `name` and `fun`.
    pub is_module_run: bool,
    /// Whether the nested call is a job of its own, which runs later or on other hosts.
    pub is_separate_job: bool,
}

/// A parameter whose data declares calls.
#[derive(Debug, Clone, Copy)]
pub struct DeclaringParameter {
    /// The name and the position of the parameter.
    pub slot: Slot,
    /// The shape of the parameter's value.
    pub format: DataFormat,
}

/// The shape of an argument that describes further calls, such as the states of `state.high`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFormat {
    /// States by their IDs, as in an SLS file.
    HighData,
    /// One compiled state.
    LowChunk,
    /// Commands, and mappings in which `fun` names an execution function.
    Conditions,
    /// Execution functions or their aliases, each with its arguments.
    MineFunctions,
    /// IDs, each with the arguments of a state `salt.runner`.
    Runners,
}

impl FunctionKind {
    /// All kinds, for a caller that knows only the name of a function.
    pub const ALL: [Self; 3] = [Self::Execution, Self::Runner, Self::State];
}

impl Slot {
    pub(crate) const fn at(position: usize, name: &'static str) -> Self {
        Self { name, position: Some(position) }
    }

    const fn named(name: &'static str) -> Self {
        Self { name, position: None }
    }
}

impl DeclaringParameter {
    /// Returns the parameters of `function` of this `kind` whose data declares calls.
    pub fn all_of(kind: FunctionKind, function: &str) -> Vec<Self> {
        use DataFormat::{Conditions, HighData, LowChunk, MineFunctions, Runners};
        use FunctionKind::{Execution, Runner, State};

        let at = |position, name, format| vec![Self { slot: Slot::at(position, name), format }];
        let mut parameters = match (kind, function) {
            (Execution, "state.high") | (Runner, "state.orchestrate_high") => {
                at(0, "data", HighData)
            }
            (Execution, "state.low") => at(0, "data", LowChunk),
            (Execution, "mine.update") => at(1, "mine_functions", MineFunctions),
            (Runner, "mine.update") => at(3, "mine_functions", MineFunctions),
            (State, "salt.parallel_runners") => at(1, "runners", Runners),
            (Execution | Runner | State, _) => Vec::new(),
        };

        if kind == State {
            let condition = |name| Self { slot: Slot::named(name), format: Conditions };
            parameters.extend(CONDITIONS.map(condition));
        }
        parameters
    }
}

impl Wrapper {
    /// Returns how `function` of this `kind` passes its arguments on, or `None` if it does not.
    pub fn of(kind: FunctionKind, function: &str) -> Option<Self> {
        use FunctionKind::{Execution, Runner, State};

        Some(match (kind, function) {
            (Execution, MINE_SEND) => Self {
                has_words: false,
                overriding_keyword: Some(MINE_FUNCTION),
                own_keywords: &MINE_SEND_KEYWORDS,
                ..Self::forwarding(Execution, Slot::at(0, "name"))
            },
            (Execution, "schedule.add" | "schedule.modify") | (State, "schedule.present") => Self {
                has_words: false,
                ..Self::listing(Execution, Slot::named("function"), Slot::named("job_args"))
                    .with_map(Slot::named("job_kwargs"))
                    .in_separate_job()
            },
            (Execution, "publish.publish" | "publish.full_data") => Self::targeting(),
            (Execution, "saltutil.ssh") => Self::targeting().with_map(Slot::at(3, "kwarg")),
            (Execution, "saltutil.cmd" | "saltutil.cmd_iter") => {
                Self::targeting().with_map(Slot::at(6, "kwarg"))
            }
            (Runner, "salt.execute") => Self::targeting().with_map(Slot::at(7, "kwarg")),
            (Runner, "ssh.cmd") => Self::targeting().with_map(Slot::at(5, "kwarg")),
            (Execution, "publish.runner") => {
                Self::listing(Runner, Slot::at(0, "fun"), Slot::at(1, "arg")).in_separate_job()
            }
            (Runner, "queue.insert_runner") => {
                Self::listing(Runner, Slot::at(0, "fun"), Slot::at(1, "args"))
                    .with_map(Slot::at(2, "kwargs"))
                    .in_separate_job()
            }
            (Execution, "saltutil.runner") | (State, "salt.runner") => {
                Self::listing(Runner, Slot::at(0, "name"), Slot::at(1, "arg"))
                    .with_map(Slot::at(2, "kwarg"))
                    .with_keywords()
            }
            (Execution, "saltutil.wheel") | (State, "salt.wheel") => {
                Self::forwarding(Runner, Slot::at(0, "name"))
            }
            (Runner, "survey.diff" | "survey.hash") => {
                Self::forwarding(Execution, Slot::at(1, "fun")).in_separate_job()
            }
            (Execution, "sudo.salt_call" | "saltutil.mmodule") => {
                Self::forwarding(Execution, Slot::at(1, "fun"))
            }
            (Execution, "chroot.call" | "docker.call") => {
                Self::forwarding(Execution, Slot::at(1, "function"))
            }
            (Execution, "snapper.run" | "transactional_update.call") => {
                Self::forwarding(Execution, Slot::at(0, "function"))
            }
            (Execution, "test.try") => {
                Self::forwarding(Execution, Slot::at(0, "module")).with_keywords()
            }
            (Runner, SALT_CMD) => Self::forwarding(Execution, Slot::at(0, "fun")),
            (Execution, "test.cross_test") => {
                Self::listing(Execution, Slot::at(0, "func"), Slot::at(1, "args"))
            }
            (Execution, "state.single" | "transactional_update.single")
            | (Runner, "state.orchestrate_single") => {
                Self::forwarding(State, Slot::at(0, "fun")).with_keywords()
            }
            (State, "salt.function") => {
                Self::listing(Execution, Slot::at(0, "name"), Slot::named("arg"))
                    .with_map(Slot::named("kwarg"))
                    .in_separate_job()
            }
            (State, "loop.until") => {
                Self::listing(Execution, Slot::at(0, "name"), Slot::named("m_args"))
                    .with_map(Slot::named("m_kwargs"))
            }
            (State, "loop.until_no_eval") => Self::of_state(),
            (State, "module.run" | "module.wait" | "module.watch" | "module.mod_watch") => {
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
            overriding_keyword: None,
            list: None,
            has_words: true,
            map: None,
            forwarded: Forwarded::Everything,
            own_keywords: &[],
            is_module_run: false,
            is_separate_job: false,
        }
    }

    /// Returns a wrapper like `f(function, list)`.
    fn listing(kind: FunctionKind, function: Slot, list: Slot) -> Self {
        Self { list: Some(list), forwarded: Forwarded::Nothing, ..Self::forwarding(kind, function) }
    }

    /// Returns a wrapper like `f(tgt, fun, arg)`.
    fn targeting() -> Self {
        Self::listing(FunctionKind::Execution, Slot::at(1, "fun"), Slot::at(2, "arg"))
            .in_separate_job()
    }

    /// Returns a state that calls the execution function `name` with `args` and `kwargs`.
    fn of_state() -> Self {
        Self::listing(FunctionKind::Execution, Slot::at(0, "name"), Slot::named("args"))
            .with_map(Slot::named("kwargs"))
    }

    fn with_map(self, map: Slot) -> Self {
        Self { map: Some(map), ..self }
    }

    fn in_separate_job(self) -> Self {
        Self { is_separate_job: true, ..self }
    }

    fn with_keywords(self) -> Self {
        Self { forwarded: Forwarded::Keywords, ..self }
    }
}
