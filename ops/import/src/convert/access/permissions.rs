//! Collects the permissions in the list of one user or group, and turns them into grants.

use super::patterns::{call_pattern, exact_name, may_overlap, target_globs, to_glob};
use saltern_model::access::{CallPattern, Grant, Role, is_privileged_runner};
use saltern_salt_config::items;
use saltern_wire::Value;
use saltern_wire::catalog;
use saltern_wire::id::MASTER_ID;
use saltern_wire::runner::catalog::{RUNNERS, Runner, SALT_CMD};
use saltern_wire::target::Glob;
use std::collections::BTreeMap;

/// The problem with an entry that has none of the forms that Salt knows.
const MALFORMED: &str = "it is malformed; write a list of functions, or of mappings with one key";

/// The permissions of one user or group.
#[derive(Default)]
pub(super) struct Permissions {
    /// The globs of the functions that may have any arguments, by the globs of their targets.
    functions: BTreeMap<Vec<String>, Vec<String>>,
    /// The functions with limited arguments, by the globs of their targets. They get grants of
    /// their own, because within one grant they would also limit `functions`.
    calls: BTreeMap<Vec<String>, Vec<CallPattern>>,
    /// The globs that match no built-in function, and do not come with an exact name.
    custom_globs: Vec<String>,
    /// The globs of runners.
    runners: Vec<String>,
    /// The globs of wheel functions.
    wheel: Vec<String>,
}

/// One function pattern in a list of Salt's, with the place where it applies.
#[derive(PartialEq)]
pub(super) struct Entry {
    /// A compound target, or a word such as `@runner`.
    scope: String,
    /// A regular expression, or a mapping from one to the conditions on the arguments.
    function: Value,
}

impl Entry {
    /// Splits the `list` of a user or group into entries. Anything but a list gives one malformed
    /// entry.
    pub(super) fn all_in(list: &Value) -> Vec<Self> {
        let new = |scope: &str, function: Value| Self { scope: scope.into(), function };

        // Salt would take a mapping's keys or a string's characters for the list's items.
        if !list.is_array() && !list.is_null() {
            return vec![new("*", Value::Null)];
        }

        let mut entries = Vec::new();
        for item in items(list) {
            match (item.as_str(), only_pair(item)) {
                (Some(scope), _) if scope.starts_with('@') => entries.push(new(scope, ".*".into())),
                (_, Some((scope, functions))) => {
                    entries.extend(items(functions).iter().map(|each| new(scope, each.clone())));
                }
                (_, None) => entries.push(new("*", item.clone())),
            }
        }
        entries
    }

    /// Returns whether this entry evidently allows all that `other` does.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let has_scope =
            self.scope == other.scope || (self.scope == "*" && !other.scope.starts_with('@'));
        has_scope && (self.function == other.function || self.function == ".*")
    }

    /// Returns the entry's name in a finding. It has no arguments, which may be secret.
    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.scope, self.regex().unwrap_or("?"))
    }

    fn regex(&self) -> Option<&str> {
        self.function.as_str().or_else(|| Some(only_pair(&self.function)?.0))
    }
}

impl Permissions {
    /// Adds `entry`, unless it could allow a function in `blacklist`. Fails with the reason why the
    /// entry is left out.
    pub(super) fn add(&mut self, entry: &Entry, blacklist: &[String]) -> Result<(), String> {
        let regex = entry.regex().ok_or(MALFORMED)?;
        let glob = to_glob(regex)?;
        let conditions = only_pair(&entry.function).map(|(_, conditions)| items(conditions));

        if let Some(module) = entry.scope.strip_prefix('@') {
            if conditions.is_some() {
                return Err("the arguments of a runner cannot be limited; allow it with any \
                            arguments, or through a webhook and a reactor rule"
                    .into());
            }
            return self.add_master_function(module, glob);
        }

        if let Some(forbidden) = blacklist.iter().find(|each| may_overlap(&glob, each)) {
            return Err(format!(
                "it may include {forbidden:?} of `publisher_acl_blacklist`; list the allowed \
                 functions"
            ));
        }

        // Check this glob on its own. It is later merged into one grant with the globs of other
        // entries, and an invalid glob would make that whole grant invalid.
        let alone =
            Grant { functions: vec![glob.clone()], targets: vec!["*".into()], ..operator() };
        alone.check().map_err(|error| error.to_string())?;

        let targets = target_globs(&entry.scope)?;
        let name = exact_name(regex);
        let matcher = Glob::new(&glob);
        if name.is_none() && !catalog::all().any(|function| matcher.matches(function.name)) {
            self.custom_globs.push(glob.clone());
        }

        // Only an exact name allows the arguments of a custom function, or pins an argument.
        let name = name.filter(|name| *name != glob);
        let name = name.filter(|name| conditions.is_some() || catalog::find(name).is_none());
        let globs: Vec<String> = name.into_iter().chain([glob.clone()]).collect();
        let Some(conditions) = conditions else {
            self.functions.entry(targets).or_default().extend(globs);
            return Ok(());
        };

        // Check the patterns now, so that an invalid one does not take others with it.
        let calls = globs
            .iter()
            .flat_map(|glob| conditions.iter().map(move |condition| call_pattern(glob, condition)));
        let grant = Grant { calls: calls.collect::<Result<_, _>>()?, targets, ..operator() };
        grant.check().map_err(|error| error.to_string())?;
        self.calls.entry(grant.targets).or_default().extend(grant.calls);
        Ok(())
    }

    /// Returns the grants whose union gives these permissions. Appends the name and the consequence
    /// of each permission that they lack to `losses`.
    pub(super) fn to_grants(&self, losses: &mut Vec<(&'static str, String)>) -> Vec<Grant> {
        let mut grants = Vec::new();
        for (targets, functions) in self.functions.clone() {
            grants.push(Grant { functions, targets, ..operator() });
        }
        for (targets, calls) in self.calls.clone() {
            grants.push(Grant { calls, targets, ..operator() });
        }

        // In Salt, `salt.cmd` runs any function on the master.
        let mut on_masters = self.master_grant(losses);
        let has_cmd = on_masters.may_start_runner("", SALT_CMD).is_ok();
        if has_cmd && !grants.iter().any(Grant::is_trusted_with_masters) {
            on_masters.targets.push(MASTER_ID.into());
        }
        grants.extend(Some(on_masters).filter(|grant| *grant != operator()));

        if !self.custom_globs.is_empty() {
            let consequence = format!(
                "a glob does not allow the arguments of a function that is not built in; list the \
                 functions of {} by their full names",
                self.custom_globs.join(", ")
            );
            losses.push(("arguments", consequence));
        }

        // A viewer reads every return, so that role is only for users who can do so in Salt.
        let reads_all = grants.iter().any(|grant| grant.targets.iter().any(|glob| glob == "*"));
        let is_allowed_read =
            |runner: &Runner| runner.work.only_reads() && self.allows(runner.name);
        if !reads_all && self.allows("jobs.lookup_jid") {
            grants.push(Grant::viewer());
        } else if !reads_all && RUNNERS.iter().any(is_allowed_read) {
            let consequence = "runners and wheel functions show only the minions on which the user \
                               may run jobs; add a rule with `role: viewer` to show all";
            losses.push(("reading", consequence.into()));
        }
        grants
    }

    /// Adds the functions that match `glob` in Salt's scope `@module`.
    fn add_master_function(&mut self, module: &str, glob: String) -> Result<(), String> {
        match module {
            "runner" | "runners" => self.runners.push(glob),
            "wheel" | "wheels" => self.wheel.push(glob),
            _ if module.chars().all(|each| each.is_alphanumeric() || each == '_') => {
                self.runners.push(format!("{module}.{glob}"));
                self.wheel.push(format!("{module}.{glob}"));
            }
            _ => return Err("Salt ignores it too; write the name of a module after `@`".into()),
        }
        Ok(())
    }

    /// Returns the grant for the runners and wheel functions that do more than read.
    fn master_grant(&self, losses: &mut Vec<(&'static str, String)>) -> Grant {
        // One permission of a grant covers several functions, so Salt has to allow all of them.
        let mut permission = |name: &'static str, functions: &[&str]| {
            if functions.iter().all(|function| self.allows(function)) {
                return vec!["*".to_owned()];
            }
            if functions.iter().any(|function| self.allows(function)) {
                let functions = functions.join(", ");
                let consequence =
                    format!("{functions} can only be allowed together; add `{name}` to do so");
                losses.push((name, consequence));
            }
            Vec::new()
        };

        // The other names of `state.orchestrate` need the permission for that name.
        let mut runners = self.runners.clone();
        runners.retain(|glob| !matches_only_reads(glob));
        let has_alias = self.allows("state.orch") || self.allows("state.sls");
        if has_alias && !self.allows("state.orchestrate") {
            runners.push("state.orchestrate".into());
        }

        // A name in Salt's list has become a glob, which does not allow a privileged runner.
        let names = self.runners.iter().filter_map(|glob| glob.strip_suffix('*'));
        let is_full = |name: &&str| !name.ends_with('.') && !name.contains(['*', '?', '[']);
        let privileged = names.filter(is_full).filter(|name| is_privileged_runner(name));
        runners.extend(privileged.map(str::to_owned));

        let creating = ["cloud.profile", "cloud.map_run", "cloud.action"];
        Grant {
            runners,
            keys: permission("keys", &["key.accept", "key.reject", "key.delete"]),
            events: permission("events", &["event.send"]),
            urls: permission("urls", &["http.query"]),
            create_machines: permission("create_machines", &creating),
            destroy_machines: permission("destroy_machines", &["cloud.destroy", "cloud.action"]),
            ..operator()
        }
    }

    /// Returns whether Salt allows the built-in runner or wheel function `name`.
    fn allows(&self, name: &str) -> bool {
        let is_wheel = Runner::find(name).is_some_and(Runner::is_wheel);
        let globs = if is_wheel { &self.wheel } else { &self.runners };
        globs.iter().any(|glob| Glob::new(glob).matches(name))
    }
}

/// Returns whether `glob` matches built-in runners, and all of them only read.
fn matches_only_reads(glob: &str) -> bool {
    let glob = Glob::new(glob);
    let mut matching = RUNNERS.iter().filter(|runner| glob.matches(runner.name)).peekable();
    matching.peek().is_some() && matching.all(|runner| runner.work.only_reads())
}

/// Returns the key and the value of a mapping with exactly one key.
fn only_pair(value: &Value) -> Option<(&str, &Value)> {
    let (key, value) = value.as_object().filter(|mapping| mapping.len() == 1)?.iter().next()?;
    Some((key, value))
}

fn operator() -> Grant {
    Grant::from_role(Role::Operator)
}
