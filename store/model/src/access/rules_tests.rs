//! Tests of access rules, and of the unions of grants that they give to users.

use crate::access::{AccessError, AccessRule, AccessRules, Grant, Identity, Provider, Role};
use proptest::prelude::*;
use proptest::sample::subsequence;
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::files::TreeKind;
use saltern_wire::function::Invocation;

const RULES: &str = "
token_expire: 8h
rules:
  - {provider: ldap, groups: [web], role: operator, functions: ['test.*'], targets: ['web-*']}
  - {provider: ldap, groups: [db], role: operator, functions: ['*'], targets: ['db-*']}
  - {provider: ldap, groups: [Help Desk, '007'], users: ['*@example.com'], role: viewer}
  - {provider: oidc, groups: [web], role: admin}
";

fn rules() -> AccessRules {
    AccessRules::from_yaml(RULES).unwrap()
}

fn ldap(user: &str, groups: &[&str]) -> Identity {
    let groups = groups.iter().map(ToString::to_string).collect();
    Identity { provider: Provider::Ldap, user: user.into(), groups }
}

fn minion(id: &str) -> MinionId {
    id.parse().unwrap()
}

#[test]
fn a_rule_matches_by_provider_and_by_user_or_group() {
    let grant = |user, groups: &[&str]| rules().grant_for(&ldap(user, groups));
    assert_eq!(grant("opérateur@example.com", &[]), Some(Grant::viewer()));
    assert_eq!(grant("operator1", &["Help Desk"]), Some(Grant::viewer()));
    assert_eq!(grant("operator1", &["web"]), Some(rules().rules[0].grant.clone()));
    assert_eq!(grant("web", &["Web", "web2"]), None);
}

#[test]
fn the_functions_of_one_rule_do_not_reach_the_targets_of_another() {
    let grant = rules().grant_for(&ldap("operator1", &["web", "db", "Help Desk"])).unwrap();
    assert_eq!(grant.permissions(), ["(test.* on web-*)", "(* on db-*)", "(read *)"]);

    let both = [minion("db-1"), minion("web-1")];
    let ping = DescribedCall::look_up(&Invocation::from_words("test.ping", &[]).unwrap());
    assert_eq!(grant.may_run("x", &ping, both.iter().map(Some)), Ok(()));
    let denied =
        grant.may_run("x", &DescribedCall::any_command(), both.iter().map(Some)).unwrap_err();
    assert!(denied.to_string().contains("access web-1 (allowed targets: db-*)"), "{denied}");
    assert!(grant.allows_any_command([Some(minion("db-1"))].into_iter()));
    assert!(!grant.allows_any_command(both.into_iter().map(Some)));
    assert!(!grant.allows_any_job());

    // The sets of a submitted grant would escape the limits on patterns.
    assert_eq!(grant.check(), Err(AccessError::Sets));
}

#[test]
fn exported_rules_are_read_back() {
    assert!(rules().to_yaml().starts_with("token_expire: 8h\n"), "{}", rules().to_yaml());
    for rules in [rules(), AccessRules::default()] {
        assert_eq!(AccessRules::from_yaml(&rules.to_yaml()), Ok(rules));
    }
}

#[test]
fn invalid_files_are_refused() {
    let repeated = |keys: &str, count| {
        format!("rules: [{}]", vec![format!("{{provider: pam, {keys}}}"); count].join(", "))
    };
    let one = |keys| repeated(keys, 1);
    let costly_glob = "users: [a], role: viewer, targets: ['*a?b?c*']";
    let costly_regex =
        r"users: [a], role: operator, targets: [a], calls: [{function: a.b, args: ['\w{4}']}]";
    for valid_alone in [costly_glob, costly_regex] {
        AccessRules::from_yaml(&one(valid_alone)).unwrap();
    }

    for (file, expected) in [
        (String::new(), "cannot read the access rules"),
        ("{rules: [], rule: []}".into(), "unknown field `rule`"),
        ("{rules: [], rules: []}".into(), "duplicate"),
        ("{rules: [], token_expire: soon}".into(), "invalid token_expire \"soon\""),
        ("{rules: [], token_expire: 31d}".into(), "invalid token_expire \"31d\""),
        (one("users: [a], role: viewer, target: [a]"), "access rule 1: unknown field `target`"),
        (one("users: [a], role: viewer, targets: null"), "cannot read access rule 1"),
        (one("users: [a], role: viewer, targets: []"), "has an empty list of `targets`"),
        (one("role: admin"), "applies to no user"),
        (one("users: [''], role: admin"), "invalid user name"),
        (one("groups: ['web-*'], role: admin"), "is a glob; list each group by its name"),
        (one("users: [a], role: admin, targets: [a]"), "cannot have patterns for targets"),
        (repeated("users: [a], role: admin", 257), "exceed the limit of 256 rules"),
        (repeated(costly_glob, 100), "in all access rules together, the patterns for targets"),
        (repeated(costly_regex, 256), "in all access rules together, the patterns for arguments"),
    ] {
        let error = AccessRules::from_yaml(&file).expect_err(expected).to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn only_known_providers_are_parsed() {
    assert_eq!("local".parse(), Ok(Provider::Local));
    assert_eq!("rest".parse::<Provider>(), Err(AccessError::Provider("rest".into())));
}

#[test]
fn a_user_name_may_be_any_one_line() {
    for valid in ["first.last+tag@example.com", "CORP\\operator 1", "運用者"] {
        assert_eq!(ldap(valid, &[]).check(), Ok(()));
    }
    for invalid in ["", "a ", "a\nb", "a\u{1b}[0m", "a\u{202e}b", &"a".repeat(201)] {
        assert!(ldap(invalid, &[]).check().is_err(), "{invalid:?}");
    }
}

#[test]
fn of_very_many_groups_those_that_rules_name_are_kept() {
    let mut identity = ldap("operator1", &["web"]);
    identity.groups.extend((0..5000).map(|number| format!("department-{number:05}")));

    let stored = rules().relevant(&identity);
    assert_eq!(stored.groups.len(), 513);
    assert!(stored.groups.contains("web"));
    assert_eq!(rules().relevant(&stored), stored);
}

fn any_grant() -> impl Strategy<Value = Grant> {
    let some = |texts: [&str; 3]| subsequence(texts.map(String::from).to_vec(), 0..=2);
    let ids = move || some(["web-*", "*-1", "*"]);
    let jobs = (
        some(["test.*", "cmd.run", "*"]),
        some([
            "{function: cmd.run, args: [df]}",
            "{function: cmd.*, args: [id]}",
            "{function: test.*}",
        ]),
        ids(),
    );
    let masters =
        (some(["files/base", "+files/*", "pillar/base"]), [ids(), ids(), ids(), ids(), ids()]);
    let operator = (jobs, masters, some(["http://a/", "http://b/", "*"])).prop_map(
        |((functions, calls, targets), (push, lists), urls)| {
            let [events, keys, runners, create_machines, destroy_machines] = lists;
            let calls = calls.iter().map(|call| call.parse().unwrap()).collect();
            Grant {
                role: Role::Operator,
                functions,
                calls,
                targets,
                sets: Vec::new(),
                push,
                events,
                keys,
                urls,
                runners,
                create_machines,
                destroy_machines,
            }
        },
    );
    let viewer = ids().prop_map(|targets| Grant { targets, ..Grant::viewer() });
    prop_oneof![20 => operator, 8 => viewer, 1 => Just(Grant::admin())]
        .prop_filter("the grant is valid", |grant| grant.check().is_ok())
}

/// Returns whether `grant` allows each of a fixed list of actions.
fn verdicts(grant: &Grant) -> Vec<bool> {
    let base = "base".parse().unwrap();
    let mut all = vec![
        grant.role == Role::Admin,
        grant.allows_any_job(),
        grant.read_scope().is_unrestricted(),
        grant.may_push("x", TreeKind::Files, &base, true).is_ok(),
        grant.may_push("x", TreeKind::Pillar, &base, false).is_ok(),
        grant.may_request_url("x", "http://a/").is_ok(),
    ];
    for id in ["web-2", "db-1", "db-2"].map(minion) {
        for (function, argument) in [("test.echo", "a"), ("cmd.run", "df"), ("pkg.remove", "a")] {
            let call = Invocation::from_words(function, &[argument.to_owned()]).unwrap();
            let call = DescribedCall::look_up(&call);
            all.push(grant.may_run("x", &call, [Some(&id)].into_iter()).is_ok());
            all.push(grant.call_scope("x", &call).is_ok_and(|scope| scope.contains(&id)));
        }
        all.extend([
            grant.allows_any_command([Some(id.clone())].into_iter()),
            grant.read_scope().contains(&id),
            grant.machine_scope().contains(&id),
            grant.may_send_event("x", id.as_str()).is_ok(),
            grant.may_start_runner("x", id.as_str()).is_ok(),
            grant.may_change_key("x", &id).is_ok(),
            grant.may_create_machine("x", &id).is_ok(),
            grant.may_destroy_machine("x", &id).is_ok(),
        ]);
    }
    all
}

proptest! {
    #[test]
    fn a_user_may_do_exactly_what_some_rule_allows(
        grants in prop::collection::vec(any_grant(), 1..4),
    ) {
        let mut rules = AccessRules::default();
        for grant in &grants {
            rules.rules.push(AccessRule {
                provider: Provider::Ldap,
                users: vec!["*".into()],
                groups: Vec::new(),
                grant: grant.clone(),
            });
        }
        let stored: AccessRules = saltern_wire::decode(&saltern_wire::encode(&rules)).unwrap();
        let union = stored.grant_for(&ldap("operator1", &[])).unwrap();

        let by_rule: Vec<Vec<bool>> = grants.iter().map(verdicts).collect();
        for (action, is_allowed) in verdicts(&union).into_iter().enumerate() {
            let by_some_rule = by_rule.iter().any(|verdicts| verdicts[action]);
            prop_assert_eq!(is_allowed, by_some_rule, "action {}", action);
        }
    }
}
