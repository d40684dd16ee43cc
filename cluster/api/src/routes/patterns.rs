//! Refuses permissions that are written in Salt's syntax.
//!
//! Salt's permissions are regular expressions and compound targets. Most of those are also valid
//! globs, which match nothing. Such a permission is safe to store, so the state machine accepts it,
//! but its author would learn of the mistake only when a user is denied.

use crate::http::HttpError;
use saltern_api_types::ApiErrorCode;
use saltern_model::access::{AccessRules, Grant};

/// The characters that have a meaning in Salt's permissions, and occur in no function or minion id.
const SALT_SYNTAX: [char; 7] = ['\\', '|', '^', '$', '(', '@', ','];

/// Fails with `Invalid` if a glob of `grant` is a regular expression, a list or a compound target.
pub(super) fn check_grant(grant: &Grant) -> Result<(), HttpError> {
    // Inside brackets, a glob may have any character.
    let is_salt_syntax = |pattern: &&String| {
        pattern.starts_with(".*") || (!pattern.contains('[') && pattern.contains(SALT_SYNTAX))
    };

    for (noun, patterns, example) in [
        ("function", &grant.functions, "pkg.*"),
        ("runner", &grant.runners, "state.*"),
        ("minion id", &grant.targets, "web-*"),
        ("minion id", &grant.keys, "web-*"),
    ] {
        if let Some(pattern) = patterns.iter().find(is_salt_syntax) {
            let message = format!(
                "the permission '{pattern:.80}' matches no {noun}; write one glob for each \
                 permission, such as '{example}' or '*', and no regular expression, list or \
                 compound target"
            );
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
    }
    Ok(())
}

/// Fails with `Invalid` if a rule's grant fails [`check_grant`], or a group has Salt's suffix `%`.
pub(super) fn check_rules(rules: &AccessRules) -> Result<(), HttpError> {
    for rule in &rules.rules {
        check_grant(&rule.grant)?;

        let mut names = rule.users.iter().chain(&rule.groups);
        if let Some(group) = names.find_map(|name| name.strip_suffix('%')) {
            let message =
                format!("'{group}%' is Salt's way to name a group; list '{group}' under `groups`");
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salts_syntax_is_refused_and_globs_are_not() {
        for (group, function, target, is_accepted) in [
            ("web", "test.*", "web-[1,2].*", true),
            ("web%", "*", "*", false),
            ("web", ".*", "*", false),
            ("web", r"pkg\..*", "*", false),
            ("web", "@runner", "*", false),
            ("web", "*", "web-1,web-2", false),
            ("web", "*", "G@os:Debian", false),
        ] {
            let text = format!(
                "rules: [{{provider: ldap, role: operator, groups: ['{group}'], \
                 functions: ['{function}'], targets: ['{target}']}}]"
            );
            let rules = AccessRules::from_yaml(&text).unwrap();

            assert_eq!(check_rules(&rules).is_ok(), is_accepted, "{text}");
        }
    }
}
