//! The permissions of minions to call other minions (`peer`) and runners (`peer_run`).
//!
//! ```yaml
//! peer:
//!   web-.*:                                  # a regular expression for the callers' ids
//!     - test\..*                             # a function, on any minion
//!     - ca-1:                                # functions on the minions of a compound target
//!         - x509.sign_remote_certificate
//!         - service.status: {args: [nginx]}  # a function with patterns for its arguments
//! peer_run:
//!   lb-.*: [manage.up]
//! ```
//!
//! The forms are Salt's. Unlike in Salt, a regular expression must match a whole id, name or
//! argument, so that `web-1` does not also name `web-1.evil.example`.

use super::check::{DefinitionError, uses_only_ids_and_labels};
use super::{AutomationId, Definition, DefinitionKind};
use crate::access::{CallPattern, Grant, spells_out};
use saltern_wire::authoriser::{Excess, Permit, Verdict, authorise};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use saltern_wire::peer::REVOKE_AUTH;
use saltern_wire::plan::{APPLY_PLAN, DEPLOY, PLAN};
use saltern_wire::runner::catalog::RUNNERS;
use saltern_wire::target::{Budget, Matcher, OverBudget, Target, TargetKind, compile_anchored};
use saltern_wire::{Map, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The name of the automation that holds `peer` and `peer_run`. While it is paused, every peer call
/// is refused.
pub const PEERS: &str = "peers";

/// The maximum number of permissions under `peer` and `peer_run` together. The state machine may
/// have to look at each of them for every job of a peer.
const PERMISSIONS_MAX: usize = 256;

/// The beginning of the name of a wheel function, and of every pattern that allows one. In Salt,
/// `peer_run` allows no wheel function, so an imported `.*` must not either.
const WHEEL: &str = "wheel";

/// The argument pattern that Salt writes as `null`. It matches any value.
const ANY_VALUE: &str = "(?s:.*)";

/// The calls that minions may make with `publish.*`. Permissions add up, and nothing else is
/// allowed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Peers {
    /// The entries of `peer`, which allow jobs on minions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<PeerEntry>,
    /// The entries of `peer_run`, which allow reading runners. Their permissions have neither
    /// targets nor argument patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runners: Vec<PeerEntry>,
}

/// The permissions of one group of calling minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerEntry {
    /// The regular expression that the whole id of a caller must match.
    pub callers: String,
    /// The calls that those minions may make.
    pub permissions: Vec<PeerPermission>,
}

/// The permission to call some functions on some minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerPermission {
    /// The regular expression that the whole name of a function must match.
    pub function: String,
    /// The compound target of the minions that may be called. `None` means all minions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<String>,
    /// The patterns for the arguments. `None` allows all that the function accepts from a
    /// limited caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments: Option<ArgumentPatterns>,
}

/// The regular expressions that the arguments of a call must match. An argument without a pattern
/// is refused.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ArgumentPatterns {
    /// The patterns for the positional arguments, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The patterns for the keyword arguments, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kwargs: BTreeMap<String, String>,
}

/// Returns the end of the message for a call that no permission under `key` covers. The
/// permissions for runners ignore arguments, and cannot name a runner that changes something.
fn advice_for(key: &str) -> &'static str {
    if key == "peer_run" {
        "; if it is a built-in function that only reads, allow it under `peer_run` with `saltern \
         automation push`, and otherwise send an event to a rule"
    } else {
        " with these arguments; allow it under `peer` with `saltern automation push`"
    }
}

/// The reason why a peer call is refused. The caller reads the message, so it names no minion that
/// the caller has not named itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerDenied {
    /// No permission of the caller covers the function with these arguments.
    #[error("minion {caller} is not allowed to call {function:.128}{}", advice_for(key))]
    Function {
        /// The calling minion.
        caller: MinionId,
        /// The requested function.
        function: String,
        /// The key that would allow the call: `peer` or `peer_run`.
        key: String,
    },
    /// The call implies another call, which no permission of the caller covers.
    #[error(
        "minion {caller} is not allowed to make this call, because its arguments need the \
         permission for {nested:.128} as well; change the arguments, or allow that under `peer`"
    )]
    Nested {
        /// The calling minion.
        caller: MinionId,
        /// The function of the implied call.
        nested: String,
    },
    /// The caller may call the function, but the call goes beyond what the catalog declares.
    #[error("minion {caller} is not allowed to {}", excess.explain(function))]
    Excess {
        /// The calling minion.
        caller: MinionId,
        /// The requested function.
        function: String,
        /// The part of the call that is not declared.
        excess: Excess,
    },
    /// The target includes a minion that the caller may not call.
    #[error(
        "the target includes minions on which minion {0} is not allowed to make this call; narrow \
         the target, or widen the targets under `peer`"
    )]
    Target(MinionId),
    /// No minion may call the function, whatever `peer` says.
    #[error("a minion cannot publish {0:.128}; run it with `saltern run` instead")]
    Never(String),
    /// The call has a keyword argument that only the minion itself may set.
    #[error("a peer call cannot have the reserved argument {0:.128}; remove it")]
    Reserved(String),
    /// An operator has paused the automation [`PEERS`].
    #[error("peer calls are paused; resume them with `saltern automation resume peers`")]
    Paused,
    /// A restore or a recovery has frozen the cluster.
    #[error(
        "peer calls are frozen after a restore or recovery; allow them with `saltern unfreeze \
         --restore`"
    )]
    Frozen,
    /// Checking the call exceeded the work budget.
    #[error(
        "cannot check this peer call, because that needs {0}; pass shorter arguments, or simplify \
         the patterns under `peer`"
    )]
    Cost(#[from] OverBudget),
}

/// The minions on which a caller may make one call. For the call and for each call that it implies,
/// the value holds the targets of which one must match. A call that is allowed everywhere has no
/// entry.
#[derive(Debug)]
pub struct Callees(Vec<Vec<Matcher>>);

impl PeerDenied {
    /// Returns whether Salt's master refuses the call too, so that `publish.*` returns an empty
    /// mapping there.
    pub fn is_empty_in_salt(&self) -> bool {
        matches!(self, Self::Function { .. } | Self::Target(_))
    }
}

impl Peers {
    /// Parses the value of the key `peer` alone. Null allows nothing.
    ///
    /// Fails if an entry is malformed, or exceeds a limit.
    pub fn from_config(peer: &Value) -> Result<Self, DefinitionError> {
        let keys = Map::from_iter([("peer".to_owned(), peer.clone())]);
        let peers = Self { jobs: parse_entries(&keys, "peer")?, ..Self::default() };
        let checked = peers.check(&AutomationId(PEERS.into()));
        checked.map_err(|problem| DefinitionError::new("key \"peer\"", problem))?;
        Ok(peers)
    }

    /// Returns the regular expressions of all argument patterns under `peer`.
    pub fn argument_regexes(&self) -> Vec<String> {
        let permissions = self.jobs.iter().flat_map(|entry| &entry.permissions);
        let patterns = permissions.filter_map(|permission| permission.arguments.as_ref());
        let regexes = patterns.flat_map(|each| each.kwargs.values().chain(&each.args));
        regexes.cloned().collect()
    }

    /// Returns the minions on which `caller` may make the first of `calls`, which implies the
    /// others.
    ///
    /// Fails if there can be no such minion, or if `budget` runs out.
    pub fn callees(
        &self,
        caller: &MinionId,
        calls: &[DescribedCall],
        budget: &mut Budget,
    ) -> Result<Callees, PeerDenied> {
        let permissions = permissions_of(&self.jobs, caller, budget)?;

        let mut restrictions = Vec::new();
        for (position, described) in calls.iter().enumerate() {
            let call = &described.call;
            check_publishable(call)?;

            let permits = permits_for(&permissions, described, budget)?;
            if permits.is_empty() {
                let caller = caller.clone();
                let function = call.function.clone();
                return Err(match position {
                    0 => PeerDenied::Function { caller, function, key: "peer".into() },
                    _ => PeerDenied::Nested { caller, nested: function },
                });
            }

            let full_control = || -> Result<_, OverBudget> {
                let permits = permits_for(&permissions, &DescribedCall::any_command(), budget)?;
                Ok(permits.into_iter().map(|permit| permit.targets).collect())
            };
            let Verdict { targets, despite } =
                authorise(described.excesses(), permits, full_control)?;
            if let Some((excess, targets)) = &despite
                && targets.is_empty()
            {
                return Err(PeerDenied::Excess {
                    caller: caller.clone(),
                    function: format!("{:.128}", call.function),
                    excess: Excess::clone(excess),
                });
            }

            // A push has validated the targets. One that does not compile allows nothing.
            for allowed in [targets].into_iter().chain(despite.map(|(_, targets)| targets)) {
                if let Some(targets) = allowed.into_iter().collect::<Option<Vec<Target>>>() {
                    let compiled = targets.iter().filter_map(|target| target.precheck(budget).ok());
                    restrictions.push(compiled.collect());
                }
            }
        }
        Ok(Callees(restrictions))
    }

    /// Checks that `caller` may call the runner `function`, or the wheel function `wheel.NAME`.
    pub fn may_call_runner(
        &self,
        caller: &MinionId,
        function: &str,
        budget: &mut Budget,
    ) -> Result<(), PeerDenied> {
        for permission in permissions_of(&self.runners, caller, budget)? {
            if permission.may_cover_runner(function)
                && matches_whole(&permission.function, function, budget)?
            {
                return Ok(());
            }
        }
        let function = function.to_owned();
        Err(PeerDenied::Function { caller: caller.clone(), function, key: "peer_run".into() })
    }

    /// Validates the patterns and the targets. The state machine calls this, too.
    pub(super) fn check(&self, id: &AutomationId) -> Result<(), String> {
        if id.0 != PEERS {
            return Err(format!("the permissions of peers must be named {PEERS}; this is a bug"));
        }
        let entries = || self.jobs.iter().chain(&self.runners);
        let count: usize = entries().map(|entry| entry.permissions.len().max(1)).sum();
        if count > PERMISSIONS_MAX {
            return Err(format!(
                "{count} permissions of peers exceed the limit of {PERMISSIONS_MAX}; combine them \
                 with regular expressions"
            ));
        }

        let mut budget = Budget::full();
        for entry in entries() {
            check_pattern(&entry.callers, &mut budget)?;
            for permission in &entry.permissions {
                permission.check(&mut budget)?;
            }
        }
        Ok(())
    }

    /// Returns the values of the keys `peer` and `peer_run` that define these permissions.
    pub(super) fn to_config(&self) -> Map {
        let mut config = Map::new();
        for (key, entries) in [("peer", &self.jobs), ("peer_run", &self.runners)] {
            let written: Map =
                entries.iter().map(|entry| (entry.callers.clone(), entry.to_config())).collect();
            if !written.is_empty() {
                config.insert(key.into(), written.into());
            }
        }
        config
    }
}

impl PeerEntry {
    /// Returns the entry's list in Salt's form. Neighbours with the same targets share an item.
    fn to_config(&self) -> Value {
        let mut items = Vec::new();
        for group in self.permissions.chunk_by(|first, second| first.targets == second.targets) {
            let functions = group.iter().map(|permission| match &permission.arguments {
                Some(arguments) => json!({ (permission.function.clone()): arguments }),
                None => json!(permission.function),
            });
            match group.first().and_then(|permission| permission.targets.clone()) {
                Some(targets) => items.push(json!({ (targets): functions.collect::<Value>() })),
                None => items.extend(functions),
            }
        }
        items.into()
    }
}

impl PeerPermission {
    /// Describes the functions and their arguments, such as `service.status(nginx)`.
    pub fn call_text(&self) -> String {
        self.call_pattern().map_or_else(|| self.function.clone(), |pattern| pattern.to_string())
    }

    /// Returns `false` if `function` is a wheel function, and the pattern is not meant for those.
    fn may_cover_runner(&self, function: &str) -> bool {
        function.split('.').next() != Some(WHEEL) || self.function.starts_with(WHEEL)
    }

    fn call_pattern(&self) -> Option<CallPattern> {
        let ArgumentPatterns { args, kwargs } = self.arguments.clone()?;
        Some(CallPattern { function: self.function.clone(), args, kwargs })
    }

    /// Returns the minions that may be called, or `None` for all of them.
    fn target(&self) -> Option<Target> {
        let expression = self.targets.as_deref().filter(|expression| *expression != "*")?;
        Some(Target::new(TargetKind::Compound, expression))
    }

    fn allows(&self, described: &DescribedCall, budget: &mut Budget) -> Result<bool, OverBudget> {
        if !matches_whole(&self.function, &described.call.function, budget)? {
            return Ok(false);
        }
        self.call_pattern().map_or(Ok(true), |pattern| pattern.allows(described, budget))
    }

    fn check(&self, budget: &mut Budget) -> Result<(), String> {
        check_pattern(&self.function, budget)?;
        if let Some(pattern) = self.call_pattern() {
            pattern.check(budget).map_err(|error| error.to_string())?;
        }

        let Some(target) = self.target() else { return Ok(()) };
        let matcher = target.precheck(budget).map_err(|error| error.to_string())?;
        if uses_only_ids_and_labels(&target, &matcher) {
            return Ok(());
        }
        Err(format!(
            "the target {:?} under `peer` uses more than minion ids and labels, although a minion \
             chooses its own grains; use a glob, L@, E@ or G@labels:NAME:VALUE",
            format!("{:.80}", target.expression)
        ))
    }
}

impl Callees {
    /// Returns whether the call is allowed on every minion.
    pub fn is_everyone(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether [`Self::contains`] needs a minion's labels.
    pub fn needs_labels(&self) -> bool {
        self.0.iter().flatten().any(Matcher::needs_grains)
    }

    /// Returns whether the call is allowed on the minion `id`. `grains` holds the minion's `id` and
    /// its labels, and may be empty unless [`Self::needs_labels`] is true.
    ///
    /// Fails if `budget` runs out.
    pub fn contains(
        &self,
        id: &MinionId,
        grains: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        for targets in &self.0 {
            let mut results = targets.iter().map(|target| target.matches(id, grains, budget));
            if !results.find(|result| *result != Ok(false)).unwrap_or(Ok(false))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns whether a minion may be allowed to call the runner `function`. It must be built in and
/// only read, and it must neither generate a key nor show another minion's pillar. A call
/// whose arguments ask for a change is refused when it is made.
pub fn is_runner_for_peers(function: &str) -> bool {
    let runner = RUNNERS.iter().find(|runner| runner.name == function);
    runner.is_some_and(|runner| runner.work.is_for_templates() && !runner.work.handles_secrets())
}

/// Parses the keys `peer` and `peer_run` among the top-level `keys` of a definitions file. Returns
/// `None` if they allow nothing.
pub(super) fn parse(keys: &Map) -> Result<Option<Definition>, DefinitionError> {
    let peers =
        Peers { jobs: parse_entries(keys, "peer")?, runners: parse_entries(keys, "peer_run")? };
    if peers == Peers::default() {
        return Ok(None);
    }

    let id = AutomationId(PEERS.into());
    let place = "the permissions of peers";
    peers.check(&id).map_err(|problem| DefinitionError::new(place, problem))?;

    // The list of runners may differ between builds, so the state machine cannot check this.
    for permission in peers.runners.iter().flat_map(|entry| &entry.permissions) {
        let pattern = compile_anchored(&permission.function, &mut Budget::full()).ok().flatten();
        let is_matched = |name: &str| {
            permission.may_cover_runner(name)
                && pattern.as_ref().is_some_and(|(own, _)| own.is_match(name))
        };
        let matches_any =
            RUNNERS.iter().filter(|each| is_runner_for_peers(each.name)).any(|each| {
                is_matched(each.name)
                    || (each.is_wheel() && is_matched(&format!("{WHEEL}.{}", each.name)))
            });
        if !matches_any {
            let problem = format!(
                "{:?} matches no runner that a minion can call; list built-in runners that only \
                 read, or let the minion send an event to a rule",
                format!("{:.80}", permission.function)
            );
            return Err(DefinitionError::new("key \"peer_run\"", problem));
        }
    }

    Ok(Some(Definition { id, kind: DefinitionKind::Peers(peers), grant: Grant::viewer() }))
}

fn parse_entries(keys: &Map, key: &str) -> Result<Vec<PeerEntry>, DefinitionError> {
    let wrong_shape = |value: &Value| {
        let problem = format!(
            "{:.80} is not a valid entry; map a regular expression for minion ids to a list of \
             functions, as in `web-.*: [test.ping]`",
            value.to_string()
        );
        DefinitionError::new(format!("key {key:?}"), problem)
    };
    let Some(value) = keys.get(key).filter(|value| !value.is_null()) else { return Ok(Vec::new()) };

    let mut entries = Vec::new();
    for (callers, items) in value.as_object().ok_or_else(|| wrong_shape(value))? {
        let mut permissions = Vec::new();
        for item in items.as_array().ok_or_else(|| wrong_shape(items))? {
            let parsed = match only_entry(item) {
                Some((targets, functions)) if key == "peer" => parse_functions(targets, functions),
                Some(_) | None => item.as_str().map(|function| {
                    let function = function.to_owned();
                    vec![PeerPermission { function, targets: None, arguments: None }]
                }),
            };
            permissions.extend(parsed.ok_or_else(|| wrong_shape(item))?);
        }
        entries.push(PeerEntry { callers: callers.clone(), permissions });
    }
    Ok(entries)
}

/// Parses the `functions` that are listed under `targets`. Returns `None` if they are malformed.
fn parse_functions(targets: &str, functions: &Value) -> Option<Vec<PeerPermission>> {
    let permission = |function: &str, arguments| PeerPermission {
        function: function.to_owned(),
        targets: Some(targets.to_owned()),
        arguments,
    };

    let mut permissions = Vec::new();
    for item in as_list(functions) {
        let Some((function, alternatives)) = only_entry(item) else {
            permissions.push(permission(item.as_str()?, None));
            continue;
        };
        for patterns in as_list(alternatives) {
            permissions.push(permission(function, Some(parse_arguments(patterns)?)));
        }
    }
    Some(permissions)
}

/// Parses a map with the keys `args` and `kwargs`. Returns `None` if it is malformed.
fn parse_arguments(value: &Value) -> Option<ArgumentPatterns> {
    let pattern = |value: &Value| match value {
        Value::Null => Some(ANY_VALUE.to_owned()),
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(_) | Value::Object(_) => None,
    };

    let mut patterns = ArgumentPatterns { args: Vec::new(), kwargs: BTreeMap::new() };
    for (key, listed) in value.as_object()? {
        match key.as_str() {
            "args" => {
                patterns.args = listed.as_array()?.iter().map(pattern).collect::<Option<_>>()?
            }
            "kwargs" => {
                for (name, value) in listed.as_object()? {
                    patterns.kwargs.insert(name.clone(), pattern(value)?);
                }
            }
            _ => return None,
        }
    }
    Some(patterns)
}

/// Returns the key and the value of a map with exactly one entry.
fn only_entry(value: &Value) -> Option<(&String, &Value)> {
    value.as_object().filter(|map| map.len() == 1)?.iter().next()
}

/// Returns the items of a list, or any other value as the only item.
fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the permissions that `entries` give to `caller`.
fn permissions_of<'a>(
    entries: &'a [PeerEntry],
    caller: &MinionId,
    budget: &mut Budget,
) -> Result<Vec<&'a PeerPermission>, OverBudget> {
    let mut permissions = Vec::new();
    for entry in entries {
        if matches_whole(&entry.callers, caller.as_str(), budget)? {
            permissions.extend(&entry.permissions);
        }
    }
    Ok(permissions)
}

/// Returns those of `permissions` that match a call. Their targets are `None` for all minions.
fn permits_for(
    permissions: &[&PeerPermission],
    described: &DescribedCall,
    budget: &mut Budget,
) -> Result<Vec<Permit<Option<Target>>>, OverBudget> {
    let mut permits = Vec::new();
    for permission in permissions {
        if permission.allows(described, budget)? {
            let pinned = permission.call_pattern().map(|pattern| pattern.pinned(described));
            permits.push(Permit {
                names_function: spells_out(&permission.function, &described.call.function),
                pinned: pinned.unwrap_or_default(),
                targets: permission.target(),
            });
        }
    }
    Ok(permits)
}

/// Checks the rules that hold for a peer call whatever `peer` allows.
fn check_publishable(call: &Invocation) -> Result<(), PeerDenied> {
    // A callee must not use its own permissions on behalf of a caller. Plans and deployments are
    // an operator's decisions, as is the end of a key, and a plan may hold an admin's arguments.
    let function = call.function.as_str();
    let never = [PLAN, APPLY_PLAN, DEPLOY, REVOKE_AUTH, "saltutil.runner", "saltutil.wheel"];
    if function.starts_with("publish.") || never.contains(&function) {
        return Err(PeerDenied::Never(function.to_owned()));
    }

    // The callee trusts `__pub_id`, and Salt unpacks a map that has the key `__kwarg__`.
    let maps = call.arguments.iter().filter_map(Value::as_object);
    let markers = maps.flat_map(Map::keys).filter(|name| *name == "__kwarg__");
    match call.keywords.keys().filter(|name| name.starts_with("__")).chain(markers).next() {
        Some(name) => Err(PeerDenied::Reserved(name.clone())),
        None => Ok(()),
    }
}

/// Returns whether the regular expression `pattern` matches all of `text`.
fn matches_whole(pattern: &str, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
    let Some((regex, steps_per_byte)) = compile_anchored(pattern, budget)? else {
        return Ok(false);
    };
    budget.spend(steps_per_byte.saturating_mul(text.len() as u64))?;
    Ok(regex.is_match(text))
}

fn check_pattern(pattern: &str, budget: &mut Budget) -> Result<(), String> {
    match compile_anchored(pattern, budget) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(format!(
            "{:?} is not a valid regular expression; write `.*` for any text, and do not use \
             look-ahead or look-behind",
            format!("{pattern:.80}")
        )),
        Err(over) => Err(format!(
            "the regular expressions of peers need {over}; use fewer or simpler expressions"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::automation::{parse, to_config};

    fn config() -> Value {
        json!({
            "peer": {
                "web-\\d": [
                    "test.*",
                    { "db-* and not db-9": ["state.apply", "mine.send"] },
                    { "G@labels:role:ca": [{ "cmd.run": { "args": ["uptime"] } }] },
                ],
                "admin": [".*"],
            },
            "peer_run": { "lb-1": ["manage.up"] },
        })
    }

    fn peers() -> Peers {
        let kind = parse(&config()).expect("valid").remove(0).kind;
        let DefinitionKind::Peers(peers) = kind else { panic!("the definition is not peers") };
        peers
    }

    /// Returns whether `caller` may run the command line `words` on `callee`. The minion `ca` has
    /// the label `role: ca`.
    fn is_allowed(caller: &str, callee: &str, words: &str) -> Result<bool, String> {
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        let call = Invocation::from_words(&words[0], &words[1..]).expect("a call");
        let grains = Map::from_iter([("labels".to_owned(), json!({ "role": callee }))]);
        let budget = &mut Budget::full();

        let calls = DescribedCall::look_up_with_nested(&call);
        let callees = peers().callees(&caller.parse().expect("id"), &calls, budget);
        let callees = callees.map_err(|denied| denied.to_string())?;
        Ok(callees.contains(&callee.parse().expect("id"), &grains, budget).expect("cheap"))
    }

    #[test]
    fn the_permissions_survive_an_export() {
        assert_eq!(to_config(&parse(&config()).expect("valid")), config());
        assert_eq!(parse(&json!({ "peer": {}, "peer_run": null })), Ok(Vec::new()));
    }

    #[test]
    fn a_permission_holds_only_for_its_targets() {
        for (callee, words, expected) in [
            ("any", "test.ping", true),
            ("db-1", "state.apply web", true),
            ("db-9", "state.apply web", false),
            ("ca", "cmd.run uptime", true),
            ("db-1", "cmd.run uptime", false),
            ("db-1", "mine.send test.ping", true),
            ("ca", "mine.send test.ping", false),
        ] {
            assert_eq!(is_allowed("web-1", callee, words), Ok(expected), "{callee} {words}");
        }
    }

    #[test]
    fn calls_beyond_the_permissions_are_refused_with_the_reason() {
        let not_allowed = "with these arguments; allow it under `peer`";
        for (caller, words, expected) in [
            ("web-1.evil", "test.ping", not_allowed),
            ("web-1", "state.apply_all", not_allowed),
            ("web-1", "cmd.run uptime;id", not_allowed),
            ("web-1", "cmd.run uptime runas=www", not_allowed),
            ("web-1", "state.apply web pillar={}", "pass \"pillar\" to state.apply without"),
            ("web-1", "mine.send grains.items", "need the permission for grains.items as well"),
            ("admin", "publish.runner manage.up", "a minion cannot publish publish.runner"),
            ("admin", "saltutil.runner manage.up", "a minion cannot publish saltutil.runner"),
            ("admin", "saltutil.revoke_auth", "a minion cannot publish saltutil.revoke_auth"),
            ("admin", "state.apply_plan 1", "a minion cannot publish state.apply_plan"),
            ("admin", "test.arg __pub_id=ca", "cannot have the reserved argument __pub_id"),
            ("admin", r#"test.arg {"__kwarg__":1}"#, "the reserved argument __kwarg__"),
        ] {
            let message = is_allowed(caller, "db-1", words).expect_err(words);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn only_the_listed_minions_may_call_a_runner() {
        let check = |caller: &str, function: &str, mut budget: Budget| {
            let checked =
                peers().may_call_runner(&caller.parse().expect("id"), function, &mut budget);
            checked.map_err(|denied| denied.to_string())
        };

        assert_eq!(check("lb-1", "manage.up", Budget::full()), Ok(()));
        for (caller, function) in [("lb-10", "manage.up"), ("admin", "manage.up"), ("lb-1", "a.b")]
        {
            let message = check(caller, function, Budget::full()).expect_err(caller);
            assert!(message.contains("allow it under `peer_run`"), "{message}");
        }
        let message = check("lb-1", "manage.up", Budget::new(1, 1)).expect_err("no budget");
        assert!(message.contains("cannot check this peer call, because that needs"), "{message}");
    }

    #[test]
    fn no_runner_for_peers_acts_or_returns_secrets() {
        for runner in RUNNERS.iter().filter(|runner| is_runner_for_peers(runner.name)) {
            let work = runner.work;
            assert!(work.only_reads() && !work.shows_pillar(), "{}", runner.name);
        }
        for name in ["key.gen", "key.gen_accept", "pillar_roots.read", "salt.execute"] {
            assert!(!is_runner_for_peers(name), "{name}");
        }
    }

    #[test]
    fn mistakes_in_the_permissions_are_refused_by_name() {
        let peer = |items: Value| json!({ "peer": { "web": items } });
        for (config, expected) in [
            (json!({ "peer": ["a"] }), "is not a valid entry; map a regular expression"),
            (peer(json!("test.ping")), "is not a valid entry"),
            (peer(json!([{ "*": [{ "a.b": { "arg": [] } }] }])), "is not a valid entry"),
            (json!({ "peer_run": { "web": [{ "*": ["manage.up"] }] } }), "is not a valid entry"),
            (json!({ "peer": { "*": ["a.b"] } }), "\"*\" is not a valid regular expression"),
            (peer(json!([{ "G@os:Debian": ["a.b"] }])), "uses more than minion ids and labels"),
            (peer(json!(vec!["a.b"; 257])), "257 permissions of peers exceed the limit of 256"),
            (peer(json!(vec![r"\w{15}"; 64])), "the regular expressions of peers need"),
            (json!({ "peer_run": { "web": ["key.accept"] } }), "no runner that a minion can call"),
        ] {
            let message = parse(&config).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
