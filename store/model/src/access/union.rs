//! The union of several grants, which a user gets from several access rules.
//!
//! Most lists of a grant stand alone, and can simply be joined. Functions and targets cannot:
//! `test.*` on `web-*` and `cmd.run` on `db-*` must not add up to `cmd.run` on `web-*`. A union
//! therefore keeps one set of [`JobPermissions`] for each of its grants.

use super::{CallPattern, Denied, Grant, Role, excerpt, format_patterns};
use saltern_wire::authoriser::{Permit, Verdict, authorise};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::target::{Budget, Glob, OverBudget};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The permission to run some functions on some minions, and to read the data of those minions.
/// Without functions and calls, it allows only reading.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct JobPermissions {
    /// Globs of the functions that may run with the arguments that they accept from a limited
    /// caller.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    /// The functions that may run only with certain arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<CallPattern>,
    /// Globs of the ids of the minions.
    pub targets: Vec<String>,
}

impl JobPermissions {
    /// Returns the function globs, followed by the functions with argument patterns, for display.
    pub fn allowed_functions(&self) -> Vec<String> {
        self.functions.iter().cloned().chain(self.calls.iter().map(ToString::to_string)).collect()
    }

    /// Returns the permissions of this set that match a call. Fails if matching exceeds `budget`.
    ///
    /// If the set has argument patterns for the function, only those count. Otherwise the
    /// permissions for its [covering calls](DescribedCall::covering_calls) count too.
    fn permits(
        &self,
        described: &DescribedCall,
        budget: &mut Budget,
    ) -> Result<Vec<Permit<Vec<String>>>, OverBudget> {
        let function = &described.call.function;
        let permit = |glob: &String, pinned| Permit {
            names_function: glob == function,
            pinned,
            targets: self.targets.clone(),
        };

        let patterns: Vec<&CallPattern> =
            self.calls.iter().filter(|pattern| pattern.covers(function)).collect();
        if patterns.is_empty() {
            let globs = self.functions.iter().filter(|glob| Glob::new(glob).matches(function));
            let mut permits: Vec<_> = globs.map(|glob| permit(glob, Vec::new())).collect();
            for covering in described.covering_calls() {
                permits.extend(self.permits(&covering, budget)?);
            }
            return Ok(permits);
        }

        let mut permits = Vec::new();
        for pattern in patterns {
            if pattern.allows(described, budget)? {
                permits.push(permit(&pattern.function, pattern.pinned(described)));

                // A further pattern could only cover an excess.
                if described.excesses().is_empty() {
                    break;
                }
            }
        }
        Ok(permits)
    }

    /// Describes the set like `(test.* pkg.* on web-*)` or `(read db-*)`.
    pub(super) fn describe(&self) -> String {
        let functions = self.allowed_functions().join(" ");
        let targets = self.targets.join(" ");
        if functions.is_empty() {
            format!("(read {targets})")
        } else {
            format!("({functions} on {targets})")
        }
    }
}

impl Grant {
    /// Returns the grant that allows exactly what at least one of `grants` allows, or `None` if
    /// there are none. Each of `grants` must pass [`Grant::check`].
    pub(super) fn union(grants: &[&Self]) -> Option<Self> {
        let role = grants.iter().map(|grant| grant.role).max()?;
        let joined =
            |list: fn(&Self) -> &Vec<String>| distinct(grants.iter().flat_map(|grant| list(grant)));
        let has_viewer_of_all =
            grants.iter().any(|grant| grant.role == Role::Viewer && grant.targets.is_empty());

        match role {
            Role::Admin => return Some(Self::admin()),
            Role::Viewer if has_viewer_of_all => return Some(Self::viewer()),
            Role::Viewer => {
                return Some(Self { targets: joined(|grant| &grant.targets), ..Self::viewer() });
            }
            Role::Operator => {}
        }

        // An operator reads only the minions that it has patterns for.
        let mut sets: Vec<_> = grants.iter().flat_map(|grant| grant.job_permissions()).collect();
        if has_viewer_of_all {
            sets.push(JobPermissions { targets: vec!["*".into()], ..JobPermissions::default() });
        }
        let mut sets = distinct(&sets);

        // A single set takes the form that ordinary tokens have.
        let JobPermissions { functions, calls, targets } =
            if sets.len() == 1 { sets.remove(0) } else { JobPermissions::default() };
        Some(Self {
            role,
            functions,
            calls,
            targets,
            sets,
            push: joined(|grant| &grant.push),
            events: joined(|grant| &grant.events),
            keys: joined(|grant| &grant.keys),
            urls: joined(|grant| &grant.urls),
            runners: joined(|grant| &grant.runners),
            create_machines: joined(|grant| &grant.create_machines),
            destroy_machines: joined(|grant| &grant.destroy_machines),
        })
    }

    /// Returns each set of functions with the targets that it applies to. The result is empty for a
    /// grant without such patterns, such as an admin's.
    pub fn job_permissions(&self) -> Vec<JobPermissions> {
        let own = JobPermissions {
            functions: self.functions.clone(),
            calls: self.calls.clone(),
            targets: self.targets.clone(),
        };
        let own = (own != JobPermissions::default()).then_some(own);
        own.into_iter().chain(self.sets.iter().cloned()).collect()
    }

    /// Returns all target globs of this grant, whichever functions they apply to. They decide what
    /// the holder may read, but not what it may run.
    pub fn all_targets(&self) -> Vec<String> {
        distinct(self.targets.iter().chain(self.sets.iter().flat_map(|set| &set.targets)))
    }

    /// Returns the regular expressions of all argument patterns of this grant.
    pub fn argument_regexes(&self) -> Vec<String> {
        let patterns = self.calls.iter().chain(self.sets.iter().flat_map(|set| &set.calls));
        distinct(patterns.flat_map(|pattern| pattern.kwargs.values().chain(&pattern.args)))
    }

    /// Returns the lists of globs of the minions on which this operator's grant allows a call.
    ///
    /// Fails if no set allows the call, or if matching exceeds `budget`.
    pub(super) fn verdict<'a>(
        &self,
        caller: &str,
        described: &'a DescribedCall,
        budget: &mut Budget,
    ) -> Result<Verdict<'a, Vec<String>>, Denied> {
        let sets = self.job_permissions();
        let mut permits_for = |described: &DescribedCall| -> Result<_, Denied> {
            let mut permits = Vec::new();
            for set in &sets {
                let found = set.permits(described, budget);
                permits.extend(found.map_err(|over| Denied::Cost { who: caller.into(), over })?);
            }
            Ok(permits)
        };

        let permits = permits_for(described)?;
        if permits.is_empty() {
            return Err(self.denial(caller, &described.call.function));
        }
        authorise(described.excesses(), permits, || {
            let full_control = permits_for(&DescribedCall::any_command())?;
            Ok(full_control.into_iter().map(|permit| permit.targets).collect())
        })
    }

    /// Returns the error for a call of `function` that none of this grant's permissions matches.
    ///
    /// If the grant has call patterns for `function`, the arguments are at fault, and the error
    /// lists those patterns. Otherwise it lists the functions that `caller` may run.
    fn denial(&self, caller: &str, function: &str) -> Denied {
        let sets = self.job_permissions();
        let patterns = sets.iter().flat_map(|set| &set.calls);
        let tried: Vec<String> =
            patterns.filter(|pattern| pattern.covers(function)).map(ToString::to_string).collect();

        let who = caller.to_owned();
        let function = excerpt(function);
        if tried.is_empty() {
            let allowed = format_patterns(&self.allowed_functions());
            return Denied::Function { who, function, allowed };
        }
        Denied::Arguments { who, function, allowed: format_patterns(&tried) }
    }
}

/// Returns `items` in their order, without repetitions.
pub(super) fn distinct<'a, T: Ord + Clone + 'a>(items: impl IntoIterator<Item = &'a T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| seen.insert(*item)).cloned().collect()
}
