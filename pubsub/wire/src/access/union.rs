//! The union of several grants, which a user gets from several access rules.
//!
//! Most lists of a grant stand alone, and can simply be joined. Functions and targets cannot:
//! `test.*` on `web-*` and `cmd.run` on `db-*` must not add up to `cmd.run` on `web-*`. A union
//! therefore keeps one set of [`JobPermissions`] for each of its grants.

use super::{CallPattern, Denied, Grant, Role, any_match_within_budget, excerpt, format_patterns};
use crate::excerpt::DescribedCall;
use crate::target::{Budget, Glob};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The permission to run some functions on some minions, and to read the data of those minions.
/// Without functions and calls, it allows only reading.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct JobPermissions {
    /// Globs of the functions that may run with any arguments.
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

    /// Returns the globs of the minions on which this operator's grant allows a call.
    ///
    /// If a set has argument patterns for the function, one of them must match, even if a function
    /// glob of the same set also allows the function. Fails if no set allows the call, or if
    /// matching exceeds `budget`.
    pub(super) fn targets_for(
        &self,
        caller: &str,
        described: &DescribedCall,
        budget: &mut Budget,
    ) -> Result<Vec<String>, Denied> {
        let call = &described.call;
        let sets = self.job_permissions();
        let mut allowing_sets = Vec::new();
        let mut tried_patterns = Vec::new();
        for set in &sets {
            let patterns: Vec<&CallPattern> =
                set.calls.iter().filter(|pattern| pattern.covers(&call.function)).collect();
            let is_allowed = if patterns.is_empty() {
                set.functions.iter().any(|glob| Glob::new(glob).matches(&call.function))
            } else {
                let results = patterns.iter().map(|pattern| pattern.allows(described, budget));
                any_match_within_budget(caller, results)?
            };

            if is_allowed {
                allowing_sets.push(set);
            }
            tried_patterns.extend(patterns);
        }

        if !allowing_sets.is_empty() {
            return Ok(distinct(allowing_sets.iter().flat_map(|set| &set.targets)));
        }

        let who = caller.to_owned();
        let function = excerpt(&call.function);
        if tried_patterns.is_empty() {
            let allowed = format_patterns(&self.allowed_functions());
            return Err(Denied::Function { who, function, allowed });
        }

        let allowed: Vec<String> = tried_patterns.iter().map(ToString::to_string).collect();
        Err(Denied::Arguments { who, function, allowed: format_patterns(&allowed) })
    }
}

/// Returns `items` in their order, without repetitions.
pub(super) fn distinct<'a, T: Ord + Clone + 'a>(items: impl IntoIterator<Item = &'a T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| seen.insert(*item)).cloned().collect()
}
