//! The parts of the catalog that travel with a command.
//!
//! The state machine must not read the catalog, because masters of two versions have different
//! ones. The master that signs a job therefore looks up what the state machine needs to know about
//! its calls, and puts that [`Excerpt`] into the job. Every replica then decides from the same
//! data, also when it checks the stored job again after an upgrade.
//!
//! Clients and minions send an [`Invocation`], which has no place for any of this.

use crate::authoriser::{self, Excess};
use crate::function::Invocation;
use crate::plan::{AT_KEYWORD, PLAN, STAGED_KEYWORD, deployment_scope};
use crate::state_call::StateCall;
use crate::stock::MinionKind;
use crate::{JobId, Map, catalog, patch};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What the catalog of the signing master says about the calls of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The parameters of the job's own call and of its nested calls.
    #[serde(default, skip_serializing_if = "ParameterNames::is_empty")]
    pub parameters: ParameterNames,
    /// The excesses of the job's own call and of each nested call, in that order. The list is empty
    /// if no call has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excesses: Vec<Vec<Excess>>,
    /// The job that this job kills on its minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_job: Option<JobId>,
    /// The way in which the job runs or checks states, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_call: Option<StateCall>,
    /// The hash of the job's [`deployment_scope`], if the job is a deployment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment_scope: Option<String>,
}

/// The names of the parameters that some calls can pass by position, in order, for each function.
///
/// A list ends with the last parameter that a call passes, by position or by name. The later ones
/// cannot affect a permission, and every minion receives the list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterNames(BTreeMap<String, Vec<String>>);

/// A call together with what the catalog says about it. Permissions are checked for this type, so
/// that a check needs no catalog.
#[derive(Debug, Clone, PartialEq)]
pub struct DescribedCall {
    /// The function and its arguments.
    pub call: Invocation,
    /// The function's list from [`ParameterNames`].
    pub(crate) parameters: Vec<String>,
    /// The parts of the call that are not declared for limited callers on a native minion.
    pub(crate) excesses: Vec<Excess>,
}

impl Excerpt {
    /// Looks up `call`, which implies the calls `nested`, in the catalog of this build.
    pub fn look_up(call: &Invocation, nested: &[Invocation]) -> Self {
        // The scope contains the job's pillar, which may be large.
        let hash = |scope: String| hex::encode(blake3::hash(scope.as_bytes()).as_bytes());

        let calls: Vec<&Invocation> = [call].into_iter().chain(nested).collect();
        let mut excesses = authoriser::excesses(&calls, MinionKind::Native);
        if excesses.iter().all(Vec::is_empty) {
            excesses.clear();
        }

        Self {
            parameters: ParameterNames::look_up(calls),
            excesses,
            killed_job: call.killed_job().and_then(|jid| jid.parse().ok()),
            state_call: StateCall::of(call),
            deployment_scope: deployment_scope(call).map(hash),
        }
    }

    /// Describes `call` and, after it, the calls `nested`. They must be those that were looked up.
    pub(crate) fn describe(&self, call: Invocation, nested: &[Invocation]) -> Vec<DescribedCall> {
        let calls = [call].into_iter().chain(nested.iter().cloned());
        let describe = |(position, call): (usize, Invocation)| {
            self.parameters.describe(call, self.excesses.get(position).cloned().unwrap_or_default())
        };
        calls.enumerate().map(describe).collect()
    }

    /// Returns whether the catalog had nothing to say about the job, as for `test.ping`.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ParameterNames {
    /// Looks up the parameters of `calls` in the catalog of this build.
    pub fn look_up<'a>(calls: impl IntoIterator<Item = &'a Invocation>) -> Self {
        let mut names = Self::default();
        for call in calls {
            let parameters = passed_parameters(call);
            if parameters.len() > names.of(&call.function).len() {
                names.0.insert(call.function.clone(), parameters);
            }
        }
        names
    }

    /// Returns the names for `function`. There are none if it had no row in the catalog.
    pub fn of(&self, function: &str) -> &[String] {
        self.0.get(function).map(Vec::as_slice).unwrap_or_default()
    }

    /// Adds these names and `excesses` to `call`, which should be one of the calls that were looked
    /// up.
    pub fn describe(&self, call: Invocation, excesses: Vec<Excess>) -> DescribedCall {
        let parameters = self.of(&call.function).to_vec();
        DescribedCall { call, parameters, excesses }
    }

    /// Returns whether no function has any names.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl DescribedCall {
    /// Returns the function's list from [`ParameterNames`].
    pub fn parameters(&self) -> &[String] {
        &self.parameters
    }

    /// Returns the parts of the call that are not declared for limited callers on a native minion.
    pub fn excesses(&self) -> &[Excess] {
        &self.excesses
    }

    /// Looks up `call` in the catalog of this build, without its nested calls. The state machine
    /// must use the job's excerpt instead.
    pub fn look_up(call: &Invocation) -> Self {
        let has_nested_call = call.inner_call().is_some();
        let excesses = authoriser::excesses_of(call, has_nested_call, MinionKind::Native);
        Self { call: call.clone(), parameters: passed_parameters(call), excesses }
    }

    /// Looks up `call` and, after it, the calls that it implies.
    pub fn look_up_with_nested(call: &Invocation) -> Vec<Self> {
        let nested = call.nested();
        Excerpt::look_up(call, &nested).describe(call.clone(), &nested)
    }

    /// Returns other calls such that a caller who may make one of them may also make this call.
    /// This does not read the catalog.
    ///
    /// The list is empty unless this is a `state.plan`, which is covered by `state.apply` with the
    /// same arguments, with or without `test=True`. It is also empty for a plan that selects an
    /// earlier or staged revision, because `state.apply` cannot read those.
    pub fn covering_calls(&self) -> Vec<Self> {
        if self.call.function != PLAN {
            return Vec::new();
        }

        // Apart from `mods`, the two functions have their parameters in different places.
        let mut keywords = self.call.keywords.clone();
        keywords.extend(self.parameters.iter().cloned().zip(self.call.arguments.iter().cloned()));
        let is_bound = keywords.len() == self.call.keywords.len() + self.call.arguments.len();
        if !is_bound || [AT_KEYWORD, STAGED_KEYWORD].iter().any(|key| keywords.contains_key(*key)) {
            return Vec::new();
        }

        let call = Invocation { function: "state.apply".into(), arguments: Vec::new(), keywords };
        let real = Self { call, parameters: vec!["mods".into()], excesses: self.excesses.clone() };
        let mut dry = real.clone();
        dry.call.keywords.insert("test".into(), true.into());
        vec![real, dry]
    }

    /// Returns the further calls for which a call of `function` with `keywords` needs a permission,
    /// because it applies a patch plan. This does not read the catalog.
    pub fn of_patch(function: &str, keywords: &Map) -> Vec<Self> {
        let describe = |state: &str| {
            let call = Invocation { function: state.into(), ..Invocation::default() };
            Self { call, parameters: Vec::new(), excesses: Vec::new() }
        };
        patch::applied_states(function, keywords).into_iter().map(describe).collect()
    }

    /// Returns the placeholder for an arbitrary command. No argument pattern allows its keyword, so
    /// the permission for it is full control of a minion.
    pub fn any_command() -> Self {
        let keywords = Map::from_iter([("any command".into(), true.into())]);
        let call = Invocation { function: "cmd.run".into(), keywords, ..Invocation::default() };
        Self { call, parameters: Vec::new(), excesses: Vec::new() }
    }
}

/// Returns the names of the function's single-valued parameters that can be passed by position, up
/// to the last one that `call` passes.
fn passed_parameters(call: &Invocation) -> Vec<String> {
    let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
    let positional = parameters.iter().take_while(|parameter| parameter.is_single());
    let mut names: Vec<String> = positional.map(|parameter| parameter.name.to_owned()).collect();

    let last_keyword = names.iter().rposition(|name| call.keywords.contains_key(name));
    names.truncate(last_keyword.map_or(0, |position| position + 1).max(call.arguments.len()));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Invocation {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Invocation::from_words(&words[0], &words[1..]).expect("a call")
    }

    #[test]
    fn the_names_end_with_the_last_parameter_that_is_passed() {
        for (line, expected) in [
            ("cmd.run", &[][..]),
            ("cmd.run id", &["cmd"]),
            ("cmd.run id /srv", &["cmd", "cwd"]),
            ("cmd.run cwd=/srv cmd=id", &["cmd", "cwd"]),
            ("test.echo a b", &["text"]),
            ("test.arg a b=c", &[]),
            ("later.echo a", &[]),
        ] {
            assert_eq!(passed_parameters(&call(line)), expected, "{line}");
        }
    }

    #[test]
    fn several_calls_of_one_function_share_the_longest_list() {
        let calls = ["cmd.run id", "cmd.run id /srv", "cmd.run"].map(call);

        assert_eq!(ParameterNames::look_up(&calls).of("cmd.run"), ["cmd", "cwd"]);
    }

    #[test]
    fn a_ping_carries_no_excerpt() {
        assert!(Excerpt::look_up(&call("test.ping"), &[]).is_empty());
    }

    #[test]
    fn the_fixed_calls_have_the_parameters_that_the_catalog_gives_them() {
        let [disable, enable] = [false, true].map(crate::freeze::permission);

        for fixed in [disable, enable] {
            assert_eq!(DescribedCall::look_up(&fixed.call), fixed);
        }
    }
}
