//! Converts `external_auth` and `publisher_acl` into access rules.
//!
//! **Invariant.** A rule never lets a user run a function that Salt would refuse. An entry that
//! rules cannot express is left out and reported, and no rule has the role admin. What every role
//! includes beyond running functions is reported as a security warning.

mod patterns;
mod permissions;
#[cfg(test)]
mod tests;

use super::MasterConverter;
use patterns::{GLOB_SYNTAX, REGEX_SYNTAX, may_overlap, to_glob};
use permissions::{Entry, Permissions};
use saltern_config_loader::salt::is_true;
use saltern_model::access::{AccessRule, AccessRules, Grant, Provider, Role};
use saltern_salt_config::convert::{Class, to_text};
use saltern_salt_config::items;
use saltern_wire::id::MASTER_ID;
use saltern_wire::{Map, Value};

/// The master's keys that this module converts.
pub(super) const KEYS: [&str; 4] =
    ["external_auth", "publisher_acl", "permissive_acl", "token_expire"];

/// The users to whom one list of permissions applies.
enum Subject {
    /// The users whose names match this glob.
    Users(String),
    /// The members of this group.
    Group(String),
}

impl MasterConverter<'_> {
    /// Returns the access rules for the users of Salt's master.
    pub(super) fn convert_access(&mut self) -> AccessRules {
        let mut rules = AccessRules::default();
        for key in KEYS.into_iter().filter(|key| is_true(self.salt.get(key))) {
            self.converter.report(key, Class::Converted, "it moves to access.yaml");
        }

        if let Some(seconds) = self.salt.options.get("token_expire") {
            let token_expire_ms = seconds.as_u64().unwrap_or(0).saturating_mul(1000);
            let changed = AccessRules { token_expire_ms, rules: Vec::new() };
            match changed.check() {
                Ok(()) => rules = changed,
                Err(error) => self.leave_out("token_expire", &error.to_string()),
            }
        }

        for (module, lists) in self.mapping_of("external_auth") {
            let key = format!("external_auth:{module}");
            match (self.provider_for(&module), lists.as_object()) {
                (Ok(provider), Some(lists)) => self.convert_provider(provider, lists, &mut rules),
                (Ok(_), None) => self.leave_out(&key, "it is not a mapping of users and groups"),
                (Err(problem), _) => self.leave_out(&key, problem),
            }
        }

        for (name, list) in self.mapping_of("publisher_acl") {
            let key = format!("publisher_acl:{name}");
            let entries = Entry::all_in(&list);
            match self.local_users(&name) {
                Ok(users) => self.add_rules(&key, Provider::Local, &users, &entries, &mut rules),
                Err(problem) => self.leave_out(&key, &problem),
            }
        }
        rules
    }

    /// Returns the option `extra_perms` of `salt_api`: for each provider, the items of `*` that get
    /// no rule because Salt withholds them from a user. Salt's logins list them for every user.
    pub(super) fn extra_perms(&self) -> Map {
        let mut extra_perms = Map::new();
        for (module, lists) in self.salt.get("external_auth").as_object().into_iter().flatten() {
            let (Ok(provider), Some(lists)) = (self.provider_for(module), lists.as_object()) else {
                continue;
            };
            let Some(list) = lists.get("*").and_then(Value::as_array) else { continue };

            let mut withheld = Vec::new();
            for item in list {
                let entries = Entry::all_in(&Value::Array(vec![item.clone()]));
                if entries.iter().any(|entry| self.withheld_from(entry, lists).is_some()) {
                    withheld.push(item.clone());
                }
            }
            if !withheld.is_empty() {
                extra_perms.insert(provider.to_string(), withheld.into());
            }
        }
        extra_perms
    }

    /// Reports that `key` is not converted. `problem` gives the reason and the remedy.
    pub(super) fn leave_out(&mut self, key: &str, problem: &str) {
        self.converter.report(key, Class::Unsupported, format!("it was left out: {problem}"));
    }

    /// Returns the provider that replaces Salt's eauth `module`.
    fn provider_for(&self, module: &str) -> Result<Provider, &'static str> {
        match module {
            _ if is_true(self.salt.get("eauth_acl_module")) => {
                Err("`eauth_acl_module` overrides it; write that module's lists as access rules")
            }
            "ldap" => Ok(Provider::Ldap),
            "pam" => Ok(Provider::Pam),
            _ => Err("there is no such provider; use ldap, pam or oidc, or an API token as the \
                      password with the eauth `token`"),
        }
    }

    /// Adds the rules for the `lists` of one eauth module, which are keyed by user or group.
    fn convert_provider(&mut self, provider: Provider, lists: &Map, rules: &mut AccessRules) {
        for (name, list) in lists {
            let key = format!("external_auth:{provider}:{name}");
            let subject = if name.ends_with('%') {
                Subject::Group(name.trim_end_matches('%').into())
            } else if name == "*" || !is_pattern(name) {
                Subject::Users(name.clone())
            } else {
                self.leave_out(&key, "Salt matches no user by this pattern; put a glob in `users`");
                continue;
            };

            let mut entries = Entry::all_in(list);
            if name == "*" {
                entries.retain(|entry| {
                    let Some(user) = self.withheld_from(entry, lists) else { return true };
                    let problem = format!(
                        "Salt withholds it from {user:?}, but a rule for `*` applies to every \
                         user; give it to a group"
                    );
                    self.leave_out(&format!("{key}:{}", entry.name()), &problem);
                    false
                });
            }
            self.add_rules(&key, provider, &subject, &entries, rules);
        }
    }

    /// Returns a user of `lists` from whom Salt withholds `entry` of the list of `*`.
    fn withheld_from<'a>(&self, entry: &Entry, lists: &'a Map) -> Option<&'a str> {
        user_without(entry, lists).filter(|_| !is_true(self.salt.get("permissive_acl")))
    }

    /// Returns the users that `name` selects in `publisher_acl`, where it is a glob or a regular
    /// expression.
    fn local_users(&self, name: &str) -> Result<Subject, String> {
        if name.ends_with('%') {
            return Err("Salt knows no groups here; write a rule with `groups`".into());
        }
        if is_pattern(name) && *self.salt.get("client_acl_verify") == false {
            return Err("Salt needs `client_acl_verify` for patterns; list the users".into());
        }

        let is_regex = name.contains(".*") || name.contains(REGEX_SYNTAX);
        let glob = if is_regex { to_glob(&format!("{name}$"))? } else { name.to_owned() };
        match self.blacklist("users").iter().find(|entry| may_overlap(&glob, entry)) {
            Some(entry) => Err(format!(
                "it may include {entry:?} of `publisher_acl_blacklist`; list the allowed users"
            )),
            None => Ok(Subject::Users(glob)),
        }
    }

    /// Adds the rules that give `entries` to `subject`, and reports the rest below `key`.
    fn add_rules(
        &mut self,
        key: &str,
        provider: Provider,
        subject: &Subject,
        entries: &[Entry],
        rules: &mut AccessRules,
    ) {
        let blacklist = self.blacklist("modules");
        let mut permissions = Permissions::default();
        for entry in entries {
            if let Err(problem) = permissions.add(entry, &blacklist) {
                self.leave_out(&format!("{key}:{}", entry.name()), &problem);
            }
        }

        let mut losses = Vec::new();
        for grant in permissions.to_grants(&mut losses) {
            let (users, groups) = match subject {
                Subject::Users(glob) => (vec![glob.clone()], Vec::new()),
                Subject::Group(name) => (Vec::new(), vec![name.clone()]),
            };
            let targets = grant.targets.join(",");

            // Keep the rule only if a push would still accept the whole file.
            rules.rules.push(AccessRule { provider, users, groups, grant });
            if let Err(error) = rules.check() {
                rules.rules.pop();
                self.leave_out(&format!("{key}:{targets}"), &error.to_string());
            }
        }
        for (name, consequence) in losses {
            self.converter.report(&format!("{key}:{name}"), Class::Unsupported, consequence);
        }
    }

    /// Returns the patterns under `part` of `publisher_acl_blacklist`.
    fn blacklist(&self, part: &str) -> Vec<String> {
        items(&self.salt.get("publisher_acl_blacklist")[part]).iter().map(to_text).collect()
    }
}

/// Returns what `rules` allow beyond Salt's lists, each as a sentence that names the users.
pub(super) fn security_warnings(rules: &AccessRules) -> Vec<String> {
    let reads_all =
        |grant: &Grant| grant.role == Role::Viewer || grant.targets.iter().any(|glob| glob == "*");
    let warnings = [
        sentence(
            rules,
            |grant| !grant.targets.is_empty(),
            "These users can read the grains, mine data, events and all returns of their targets, \
             and can pause or kill any job that they could have started",
        ),
        sentence(
            rules,
            reads_all,
            "These users can read the data of all minions, the state tree and the audit log",
        ),
        sentence(rules, |_| true, "These users can read the cluster's status and settings"),
    ];
    warnings.into_iter().flatten().collect()
}

/// Returns what the operator has to check in `rules`: where they are stricter than Salt's lists,
/// and who gets access to the masters.
pub(crate) fn review_steps(rules: &AccessRules) -> Vec<String> {
    let steps = [
        sentence(
            rules,
            |grant| !grant.calls.is_empty(),
            "A pattern must now match a whole argument, and other arguments are refused. Check \
             the `calls` of",
        ),
        sentence(
            rules,
            |grant| !grant.runners.is_empty(),
            "Each step of an orchestration needs its own permission, and only admins can read \
             the pillar of minions through runners. Templates with commands or Python need the \
             target `saltern_master`, or every function on every minion. Check the rules of",
        ),
        sentence(
            rules,
            |grant| grant.targets.iter().any(|target| target == MASTER_ID),
            "The target `saltern_master` stands for Salt's `salt.cmd`. It lets a user read the \
             pillar of the masters and, with `pillar_host_access`, run code on them and read their \
             keys. Remove it unless you trust these users like admins",
        ),
    ];
    steps.into_iter().flatten().collect()
}

/// Returns `text`, followed by the users and groups to whose grants it `applies`, if there are any.
fn sentence(rules: &AccessRules, applies: fn(&Grant) -> bool, text: &str) -> Option<String> {
    let mut names = Vec::new();
    for rule in rules.rules.iter().filter(|rule| applies(&rule.grant)) {
        names.extend(rule.users.iter().map(|user| format!("{}:{user}", rule.provider)));
        names.extend(rule.groups.iter().map(|group| format!("{}:{group}%", rule.provider)));
    }
    names.dedup();
    (!names.is_empty()).then(|| format!("{text}: {}.", names.join(", ").escape_debug()))
}

/// Returns a user whose own list in `lists` lacks `entry`. Salt gives the list of `*` only to users
/// who have none of their own.
fn user_without<'a>(entry: &Entry, lists: &'a Map) -> Option<&'a str> {
    let mut users = lists.iter().filter(|(name, _)| *name != "*" && !name.ends_with('%'));
    let (name, _) =
        users.find(|(_, list)| !Entry::all_in(list).iter().any(|own| own.includes(entry)))?;
    Some(name)
}

/// Returns whether `name` is a glob or a regular expression. A backslash and a dollar sign also
/// occur in the names of Windows accounts.
fn is_pattern(name: &str) -> bool {
    name.contains(GLOB_SYNTAX) || name.contains(['^', '|', '(']) || name.contains(".+")
}
