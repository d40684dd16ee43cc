//! The authoriser, which allows a limited caller only what the [catalog](crate::catalog) declares.
//!
//! A caller that may run `cmd.run` with any arguments has *full control* of a minion. Every other
//! caller is *limited*: its permission for a function covers only the arguments that the function's
//! row declares. Anything beyond them is an [`Excess`]. The decision has two steps, because the
//! state machine must not read the catalog (ADR 112):
//!
//! 1. The master that signs a job finds its [`excesses`], and puts them into the job's excerpt.
//! 2. The state machine finds the caller's permissions for each call, and lets [`authorise`] decide
//!    where they suffice. Tokens, users, rules, schedules, orchestrations, rollouts and peers all
//!    take this step.
//!
//! Salt's functions check less than the built-in ones, so a row may declare less for stock minions.
//! A host can change its kind while a job waits for it. The gateway therefore applies that
//! difference when it delivers the job, with [`check_for_stock`]. A native minion applies it before
//! it passes a call of a built-in function to Salt through the bridge.

use crate::catalog::{self, Accepts, Parameter, is_harmless_beacon};
use crate::function::Invocation;
use crate::sensitive::Sensitive;
use crate::stock::MinionKind;
use crate::{Value, parameters};
use serde::{Deserialize, Serialize};

/// The maximum number of arguments that are listed as the excesses of one call. Every minion
/// receives the list. A call with more needs full control as a whole.
const EXCESSES_MAX: usize = 16;

/// The maximum length of an argument's name in an [`Excess`], in characters.
const NAME_CHARS_MAX: usize = 64;

/// The name for positional arguments whose parameter has no name of its own.
const UNNAMED: &str = "*args";

/// The internal keywords that a limited caller may pass to any built-in function: the environment
/// of `salt://` files, and the time for which a rollout checks a minion's health.
const INTERNAL_KEYWORDS: &[Parameter] = parameters!("__env__ @path, __healthy_for__ @number");

/// A part of a call that the catalog does not declare for limited callers. Jobs and refusals store
/// the names of the variants and fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Excess {
    /// The call of a built-in function as a whole.
    Function,
    /// An argument of a built-in function.
    Argument {
        /// The name of the argument.
        name: String,
        /// The values that its parameter accepts.
        accepts: Accepts,
    },
    /// The call of a function that has no row.
    Custom {
        /// The name of one of the arguments, if the call has any.
        argument: Option<String>,
    },
}

/// One of a caller's permissions that matches a call.
pub struct Permit<T> {
    /// Whether the permission spells out the function's name, instead of matching it by a pattern.
    pub names_function: bool,
    /// The arguments whose values the permission spells out, so that an admin has chosen them.
    pub pinned: Vec<String>,
    /// The minions for which the permission holds.
    pub targets: T,
}

/// The minions on which a caller may make a call.
pub struct Verdict<'a, T> {
    /// The targets of the permissions for the call. A minion must be in one of them.
    pub targets: Vec<T>,
    /// A further condition, if one of those permissions does not cover an excess. It consists of
    /// that excess, for the error message, and of the targets on which the caller has full control
    /// or a permission that covers every excess. A minion must be in one of these targets too.
    pub despite: Option<(&'a Excess, Vec<T>)>,
}

/// The reason why a stock minion does not get a limited caller's job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("on a stock minion, the caller is not allowed to {}", excess.explain(function))]
pub struct StockDenied {
    function: String,
    excess: Excess,
}

/// Returns the excesses on a minion of `kind` for each of `calls`. These are a job's own call,
/// followed by its [nested calls](Invocation::nested).
pub fn excesses(calls: &[&Invocation], kind: MinionKind) -> Vec<Vec<Excess>> {
    let of_call = |(position, call): (usize, &&Invocation)| {
        let has_nested_call = position + 1 < calls.len();
        excesses_of(call, has_nested_call, kind)
    };
    calls.iter().enumerate().map(of_call).collect()
}

/// Decides where a caller with `permits` may make a call that has `excesses`. `full_control`
/// returns the targets on which that caller may run any command.
///
/// Fails only if `full_control` does.
pub fn authorise<T: Clone, E>(
    excesses: &[Excess],
    permits: Vec<Permit<T>>,
    full_control: impl FnOnce() -> Result<Vec<T>, E>,
) -> Result<Verdict<'_, T>, E> {
    let mut targets = Vec::new();
    let mut sufficient = Vec::new();
    let mut uncovered = None;
    for permit in permits {
        match excesses.iter().find(|excess| !permit.covers(excess)) {
            Some(excess) => uncovered = Some(excess),
            None => sufficient.push(permit.targets.clone()),
        }
        targets.push(permit.targets);
    }

    let Some(excess) = uncovered else { return Ok(Verdict { targets, despite: None }) };
    sufficient.extend(full_control()?);
    Ok(Verdict { targets, despite: Some((excess, sufficient)) })
}

/// Checks that a job's `call`, which the state machine has authorised for native minions, may also
/// go to a stock minion. `may_run_anything` is whether the job's caller has full control.
///
/// Fails if the caller is limited, and the call or one of its nested calls has an excess on a stock
/// minion that it does not have on a native one.
pub fn check_for_stock(call: &Invocation, may_run_anything: bool) -> Result<(), StockDenied> {
    if may_run_anything {
        return Ok(());
    }

    let nested = call.nested();
    let calls: Vec<&Invocation> = [call].into_iter().chain(&nested).collect();
    let on_native = excesses(&calls, MinionKind::Native);
    let on_stock = excesses(&calls, MinionKind::Stock);

    for ((call, authorised), excesses) in calls.iter().zip(on_native).zip(on_stock) {
        let is_new =
            |excess: &Excess| !authorised.iter().any(|other| other.argument() == excess.argument());
        if let Some(excess) = excesses.into_iter().find(is_new) {
            return Err(StockDenied { function: call.function.clone(), excess });
        }
    }
    Ok(())
}

/// Returns the excesses of one call on a minion of `kind`. `has_nested_call` is whether `call`
/// contains a nested call that is authorised separately.
pub(crate) fn excesses_of(
    call: &Invocation,
    has_nested_call: bool,
    kind: MinionKind,
) -> Vec<Excess> {
    let Some(entry) = catalog::find(&call.function) else {
        // A glob for a built-in module is not meant to allow the further functions that Salt has
        // there. Some of them run commands or reveal secrets without any argument.
        let argument = arguments(call, &[]).next().map(|(name, _, _)| shorten(name));
        let is_free = argument.is_none() && !catalog::has_module_of(&call.function);
        return if is_free { Vec::new() } else { vec![Excess::Custom { argument }] };
    };

    let mut excesses = Vec::new();
    for (name, parameter, value) in arguments(call, entry.parameters) {
        let accepts = parameter.map_or(Accepts::Nothing, |parameter| parameter.accepts(kind));
        let is_accepted = match (accepts, Sensitive::of(value)) {
            (Accepts::Call, _) => has_nested_call,
            (Accepts::Data, _) => true,
            (_, Some(sealed)) => sealed.is_accepted_by(accepts),
            (Accepts::Beacon, None) => is_harmless_beacon(call.name_argument(), value),
            (_, None) => accepts.contains(value),
        };
        if !is_accepted {
            excesses.push(Excess::Argument { name: shorten(name), accepts });
        }
    }
    excesses.dedup();

    // A row that declares nothing is closed even to a call without arguments.
    if excesses.len() > EXCESSES_MAX || (excesses.is_empty() && !entry.is_open(kind)) {
        excesses.truncate(EXCESSES_MAX);
        excesses.push(Excess::Function);
    }
    excesses
}

/// Returns the name, the parameter and the value of each argument of `call`, keywords first.
fn arguments<'a>(
    call: &'a Invocation,
    parameters: &'static [Parameter],
) -> impl Iterator<Item = (&'a str, Option<&'static Parameter>, &'a Value)> {
    let keywords = call.keywords.iter().map(move |(name, value)| {
        let among = if name.starts_with("__") { INTERNAL_KEYWORDS } else { parameters };

        // As in Salt, `test` may have any capitalisation.
        let declared_name = if name.eq_ignore_ascii_case("test") { "test" } else { name.as_str() };
        (name.as_str(), catalog::by_name(among, declared_name), value)
    });

    let positional = call.arguments.iter().enumerate().map(move |(position, value)| {
        let parameter = catalog::by_position(parameters, position);
        let named = parameter.filter(|parameter| parameter.is_single());
        (named.map_or(UNNAMED, |parameter| parameter.name), parameter, value)
    });
    keywords.chain(positional)
}

fn shorten(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

impl<T> Permit<T> {
    /// Returns whether the admin who wrote this permission has allowed `excess` deliberately.
    fn covers(&self, excess: &Excess) -> bool {
        match excess {
            Excess::Function => false,
            Excess::Argument { name, .. } => self.names_function && self.pinned.contains(name),
            Excess::Custom { .. } => self.names_function,
        }
    }
}

impl Excess {
    /// Describes this excess of a call of `function`, and its remedy. The text continues a sentence
    /// that ends with "is not allowed to".
    pub fn explain(&self, function: &str) -> String {
        const UNLESS: &str = "without the permission for cmd.run with any arguments";

        match self {
            Self::Function => format!("run {function} {UNLESS}; ask an admin for that permission"),
            Self::Argument { name, accepts: Accepts::Nothing } => format!(
                "pass {name:?} to {function} {UNLESS}; remove the argument, or ask an admin for \
                 that permission"
            ),
            Self::Argument { name, accepts } => format!(
                "pass anything but {accepts} as {name:?} to {function} {UNLESS}; change the \
                 argument, or ask an admin for that permission"
            ),
            Self::Custom { argument } => {
                let action =
                    argument.as_ref().map_or("run".into(), |name| format!("pass {name:?} to"));
                format!(
                    "{action} {function}, which is not built in, with a permission that does not \
                     name it exactly; ask an admin to allow this function by its full name"
                )
            }
        }
    }

    /// Returns the name of the argument of a built-in function that this excess is about.
    fn argument(&self) -> Option<&str> {
        match self {
            Self::Argument { name, .. } => Some(name),
            Self::Function | Self::Custom { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests;
