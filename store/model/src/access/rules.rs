//! The access rules, which give grants to users who sign in, and the file in which admins write
//! them.
//!
//! ```yaml
//! token_expire: 12h
//! rules:
//!   - {provider: ldap, groups: [web], role: operator, functions: ['test.*'], targets: ['web-*']}
//!   - {provider: oidc, users: ['*@example.com'], role: viewer}
//! ```
//!
//! A user gets the union of all matching rules. Since one user could match every rule, the limits
//! on the cost of matching apply to all rules together. No sign-in can then fail because of them.

use super::NameKind;
use super::PatternList;
use super::identity::is_valid_name;
use super::{AccessError, CallPattern, Grant, Identity, Provider, Role, check_glob_cost, excerpt};
use saltern_wire::codec::Encoded;
use saltern_wire::limits::{
    EVENT_TAG_BYTES_MAX, FUNCTION_NAME_BYTES_MAX, MINION_ID_BYTES_MAX, NAME_BYTES_MAX,
    USER_NAME_BYTES_MAX,
};
use saltern_wire::target::{Budget, Glob};
use saltern_wire::{Value, cast, duration, value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The maximum number of rules. A push matches every signed-in user against each of them.
const RULES_MAX: usize = 256;

/// The maximum size of all rules in their stored form, in bytes. It also limits a user's grant.
const RULES_BYTES_MAX: usize = 64 * 1024;

/// The maximum length of a group's name, in bytes.
const GROUP_NAME_BYTES_MAX: usize = 255;

/// The maximum total length in bytes of the groups that are stored with a user although no rule
/// names them. It is enough for several hundred groups.
const UNNAMED_GROUPS_BYTES_MAX: usize = 8 * 1024;

/// The default lifetime of a login, in milliseconds. It is 12 hours, as in Salt.
const TOKEN_EXPIRE_MS_DEFAULT: u64 = 12 * 3600 * 1000;

/// The allowed lifetimes of a login, in milliseconds. The cluster's clock can be off by a second,
/// and the provider is not asked again while a login lasts.
const TOKEN_EXPIRE_MS: RangeInclusive<u64> = 1000..=30 * 24 * 3600 * 1000;

/// The rules that decide which users may sign in, and with which permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessRules {
    /// The lifetime of a new login, in milliseconds.
    pub token_expire_ms: u64,
    /// The rules. Their order does not matter.
    #[schemars(with = "Vec<RuleEntry>")]
    pub rules: Vec<AccessRule>,
}

/// A grant for the users of one provider who match one of `users`, or are in one of `groups`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "RuleEntry", into = "RuleEntry")]
pub struct AccessRule {
    /// The provider whose users the rule applies to.
    pub provider: Provider,
    /// Globs of user names.
    pub users: Vec<String>,
    /// Exact names of groups.
    pub groups: Vec<String>,
    /// The permissions that the rule gives.
    pub grant: Grant,
}

/// The reason why access rules are invalid. Rules are numbered from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    /// The named part of the file cannot be parsed. The second field is the parser's message.
    #[error("cannot read {0}: {1}; see the reference of access rules")]
    Syntax(String, String),
    /// The lifetime of logins is malformed or out of range.
    #[error("invalid token_expire {0:?}; use a duration from 1s to 30d, such as 12h")]
    TokenExpire(String),
    /// The rules are too many or too large. The fields are their number and their size in bytes.
    #[error(
        "{0} access rules with {1} bytes exceed the limit of {RULES_MAX} rules or \
         {RULES_BYTES_MAX} bytes; name groups instead of users, and use broader patterns"
    )]
    TooLarge(usize, usize),
    /// A rule has neither users nor groups.
    #[error("access rule {0} applies to no user; give it `users` or `groups`")]
    NoUsers(usize),
    /// A rule has an invalid name or grant.
    #[error("access rule {0}: {1}")]
    Rule(usize, AccessError),
    /// The patterns of all rules are together too expensive.
    #[error("in all access rules together, {0}")]
    Cost(AccessError),
}

impl Default for AccessRules {
    fn default() -> Self {
        Self { token_expire_ms: TOKEN_EXPIRE_MS_DEFAULT, rules: Vec::new() }
    }
}

impl Encoded for AccessRules {
    const KIND: u8 = 86;
}

impl AccessRules {
    /// Parses and validates a file of access rules.
    ///
    /// Fails at the first unknown key or invalid value. The key `rules` is required, so that an
    /// empty file cannot sign every user out.
    pub fn from_yaml(text: &str) -> Result<Self, RulesError> {
        let unreadable = |message| RulesError::Syntax("the access rules".into(), message);
        let document = value::from_yaml(text)
            .map_err(|error| unreadable(error.without_snippet().to_string()))?;
        let file =
            RulesFile::deserialize(document).map_err(|error| unreadable(error.to_string()))?;

        let mut parsed = Self::default();
        if let Some(value) = file.token_expire {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let lifetime =
                duration::parse(&text).map_err(|_| RulesError::TokenExpire(excerpt(&text)))?;
            parsed.token_expire_ms = cast::millis(lifetime);
        }

        for (number, entry) in (1..).zip(&file.rules) {
            let rule = AccessRule::deserialize(entry).map_err(|error| {
                RulesError::Syntax(format!("access rule {number}"), error.to_string())
            })?;
            parsed.rules.push(rule);
        }

        parsed.check()?;
        Ok(parsed)
    }

    /// Returns the text of a file that [`Self::from_yaml`] reads back as these rules.
    pub fn to_yaml(&self) -> String {
        let token_expire = duration::write_millis(self.token_expire_ms);
        let document = json!({ "token_expire": token_expire, "rules": self.rules });

        // JSON is valid YAML, and quotes the unusual names that would be read as something else.
        let is_faithful = |yaml: &String| value::from_yaml(yaml).is_ok_and(|read| read == document);
        let yaml = serde_saphyr::to_string(&document).ok().filter(is_faithful);
        yaml.unwrap_or_else(|| format!("{document:#}\n"))
    }

    /// Validates the rules.
    ///
    /// Fails if the lifetime or a rule is invalid, or if the rules are too many, too large or too
    /// expensive to match.
    pub fn check(&self) -> Result<(), RulesError> {
        if !TOKEN_EXPIRE_MS.contains(&self.token_expire_ms) {
            return Err(RulesError::TokenExpire(duration::write_millis(self.token_expire_ms)));
        }

        let bytes = saltern_wire::encode(self).len();
        if self.rules.len() > RULES_MAX || bytes > RULES_BYTES_MAX {
            return Err(RulesError::TooLarge(self.rules.len(), bytes));
        }

        // The argument patterns of all rules share one budget.
        let mut budget = Budget::full();
        for (number, rule) in (1..).zip(&self.rules) {
            if rule.users.is_empty() && rule.groups.is_empty() {
                return Err(RulesError::NoUsers(number));
            }
            rule.check(&mut budget).map_err(|error| {
                if matches!(error, AccessError::Cost(..)) {
                    RulesError::Cost(error)
                } else {
                    RulesError::Rule(number, error)
                }
            })?;
        }

        self.check_total_glob_cost().map_err(RulesError::Cost)
    }

    /// Returns the union of the grants of all rules that match `identity`, or `None` if no rule
    /// does.
    pub fn grant_for(&self, identity: &Identity) -> Option<Grant> {
        self.compile()(identity)
    }

    /// Returns a function that works like [`Self::grant_for`], but does not parse the globs again
    /// for each identity.
    pub fn compile(&self) -> impl Fn(&Identity) -> Option<Grant> {
        let globs_of = |rule: &AccessRule| rule.users.iter().map(|user| Glob::new(user)).collect();
        let user_globs: Vec<Vec<Glob>> = self.rules.iter().map(globs_of).collect();

        move |identity: &Identity| {
            let matching = self.rules.iter().zip(&user_globs).filter(|(rule, users)| {
                rule.provider == identity.provider
                    && (users.iter().any(|glob| glob.matches(&identity.user))
                        || rule.groups.iter().any(|group| identity.groups.contains(group)))
            });
            let grants: Vec<&Grant> = matching.map(|(rule, _)| &rule.grant).collect();
            Grant::union(&grants)
        }
    }

    /// Returns the part of `identity` that is stored. It has a bounded size, and the same grant.
    ///
    /// Every group that a rule names is kept. Other groups are kept as far as there is room,
    /// because later rules may name them.
    pub fn relevant(&self, identity: &Identity) -> Identity {
        let named: BTreeSet<&String> = self.rules.iter().flat_map(|rule| &rule.groups).collect();

        let mut groups = BTreeSet::new();
        let mut room = UNNAMED_GROUPS_BYTES_MAX;
        for group in &identity.groups {
            if named.contains(group) {
                groups.insert(group.clone());
            } else if is_valid_name(group, GROUP_NAME_BYTES_MAX.min(room)) {
                room -= group.len();
                groups.insert(group.clone());
            }
        }

        Identity { provider: identity.provider, user: identity.user.clone(), groups }
    }

    /// Checks that the globs of each kind cost no more in all rules than they may in one token.
    fn check_total_glob_cost(&self) -> Result<(), AccessError> {
        let check = |kind, bytes_max, list: fn(&AccessRule) -> &Vec<String>| {
            check_glob_cost(kind, self.rules.iter().flat_map(list), bytes_max)
        };
        check(PatternList::Users, USER_NAME_BYTES_MAX, |rule| &rule.users)?;
        check(PatternList::Functions, FUNCTION_NAME_BYTES_MAX, |rule| &rule.grant.functions)?;
        check(PatternList::Targets, MINION_ID_BYTES_MAX, |rule| &rule.grant.targets)?;
        check(PatternList::Push, NAME_BYTES_MAX, |rule| &rule.grant.push)?;
        check(PatternList::Events, EVENT_TAG_BYTES_MAX, |rule| &rule.grant.events)?;
        check(PatternList::Keys, MINION_ID_BYTES_MAX, |rule| &rule.grant.keys)?;
        check(PatternList::Runners, FUNCTION_NAME_BYTES_MAX, |rule| &rule.grant.runners)?;
        check(PatternList::CreateMachines, MINION_ID_BYTES_MAX, |rule| {
            &rule.grant.create_machines
        })?;
        check(PatternList::DestroyMachines, MINION_ID_BYTES_MAX, |rule| {
            &rule.grant.destroy_machines
        })?;

        let calls = self.rules.iter().flat_map(|rule| &rule.grant.calls);
        check_glob_cost(
            PatternList::Calls,
            calls.map(|call| &call.function),
            FUNCTION_NAME_BYTES_MAX,
        )
    }
}

impl AccessRule {
    /// Validates the names and the grant, and charges `budget` for the argument patterns.
    fn check(&self, budget: &mut Budget) -> Result<(), AccessError> {
        let lists = [
            (NameKind::User, &self.users, USER_NAME_BYTES_MAX),
            (NameKind::Group, &self.groups, GROUP_NAME_BYTES_MAX),
        ];
        for (kind, names, bytes_max) in lists {
            if let Some(invalid) = names.iter().find(|name| !is_valid_name(name, bytes_max)) {
                return Err(AccessError::IdentityName(kind, excerpt(invalid), bytes_max));
            }
        }

        if let Some(glob) = self.groups.iter().find(|group| group.contains('*')) {
            return Err(AccessError::GroupGlob(excerpt(glob)));
        }
        self.grant.check_within(budget)
    }
}

/// The top level of the file. The rules are parsed one by one, so that an error can name its rule.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with the key `rules`")]
struct RulesFile {
    token_expire: Option<Value>,
    rules: Vec<Value>,
}

// This repeats the fields of `Grant`, because serde cannot refuse unknown keys beside a flattened
// struct. A misspelt `targets` would then let a viewer read all minions.
/// The permissions for the users of one provider who match one of `users`, or are in one of
/// `groups`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "a mapping with the keys `provider` and `role`")]
#[schemars(rename = "AccessRule")]
struct RuleEntry {
    /// The provider whose users the rule applies to.
    provider: Provider,
    /// Globs of user names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    users: Vec<String>,
    /// Exact names of groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// The users' general level of access.
    role: Role,
    /// Globs of the functions that an operator may run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    functions: Vec<String>,
    /// The functions that an operator may run only with certain arguments.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    calls: Vec<CallPattern>,
    /// Globs of minion ids. A viewer without any may read all minions.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "some_targets")]
    targets: Vec<String>,
    /// The environments that an operator may push to, such as `files/base`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    push: Vec<String>,
    /// Globs of the tags of the events that an operator may send.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    events: Vec<String>,
    /// Globs of the minion ids whose keys an operator may change with wheel functions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keys: Vec<String>,
    /// The prefixes of the URLs that an operator may request with the runner `http.query`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    urls: Vec<String>,
    /// Globs of the other runners that an operator may start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    runners: Vec<String>,
    /// Globs of the names of the machines that an operator may create and start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    create_machines: Vec<String>,
    /// Globs of the names of the machines that an operator may destroy and stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    destroy_machines: Vec<String>,
}

/// Reads a rule's `targets`. Fails if the list is empty, because a viewer would then read all
/// minions, which is the opposite of what its author expects.
fn some_targets<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let targets = Vec::deserialize(input)?;
    if targets.is_empty() {
        return Err(serde::de::Error::custom(
            "the rule has an empty list of `targets`; list some, or remove the key, which lets a \
             viewer read all minions",
        ));
    }
    Ok(targets)
}

impl From<RuleEntry> for AccessRule {
    fn from(entry: RuleEntry) -> Self {
        let grant = Grant {
            role: entry.role,
            functions: entry.functions,
            calls: entry.calls,
            targets: entry.targets,
            push: entry.push,
            events: entry.events,
            keys: entry.keys,
            urls: entry.urls,
            runners: entry.runners,
            create_machines: entry.create_machines,
            destroy_machines: entry.destroy_machines,
            sets: Vec::new(),
        };
        Self { provider: entry.provider, users: entry.users, groups: entry.groups, grant }
    }
}

impl From<AccessRule> for RuleEntry {
    fn from(AccessRule { provider, users, groups, grant }: AccessRule) -> Self {
        Self {
            provider,
            users,
            groups,
            role: grant.role,
            functions: grant.functions,
            calls: grant.calls,
            targets: grant.targets,
            push: grant.push,
            events: grant.events,
            keys: grant.keys,
            urls: grant.urls,
            runners: grant.runners,
            create_machines: grant.create_machines,
            destroy_machines: grant.destroy_machines,
        }
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "wire-access-rules" => AccessRules);
