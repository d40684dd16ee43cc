//! Tests of API tokens, grants and roles.

use super::*;

fn call(function: &str) -> DescribedCall {
    DescribedCall::look_up(&Invocation { function: function.into(), ..Invocation::default() })
}

/// Returns an operator's grant with these function and target globs.
fn operator(functions: &[&str], targets: &[&str]) -> Grant {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    Grant {
        functions: texts(functions),
        targets: texts(targets),
        ..Grant::from_role(Role::Operator)
    }
}

#[test]
fn a_token_round_trips_and_malformed_tokens_are_rejected() {
    let token = ApiToken::from_random([0xab; 40]);
    let text = token.text();
    assert_eq!(text.len(), TOKEN_CHARS);
    assert_eq!(text.parse::<ApiToken>(), Ok(token.clone()));
    assert!(!format!("{token:?}").contains(&"ab".repeat(9)), "{token:?}");
    assert_ne!(token.public_key(), ApiToken::from_random([0xac; 40]).public_key());

    for wrong in [
        "",
        "slt_",
        "slt__",
        &text[1..],
        &text[..text.len() - 1],
        &format!("{text}0"),
        &text.to_uppercase(),
    ] {
        assert_eq!(wrong.parse::<ApiToken>(), Err(AccessError::Token), "{wrong}");
    }

    for wrong in ["", "12", "abababababababaB", "zzzzzzzzzzzzzzzz", "abababababababab00"] {
        assert!(wrong.parse::<TokenId>().is_err(), "{wrong}");
    }
}

#[test]
fn an_invalid_grant_is_refused() {
    let long = "x".repeat(FUNCTION_NAME_BYTES_MAX + 1);
    let many = vec!["*"; PATTERNS_MAX + 1];
    for (grant, expected_message) in [
        (operator(&[], &["*"]), "pattern for functions"),
        (operator(&["*"], &[]), "pattern for targets"),
        (operator(&[""], &["*"]), "1 to 128"),
        (operator(&["*"], &["web 1"]), "invalid pattern \"web 1\" for targets"),
        (operator(&[&long], &["*"]), "1 to 128"),
        (
            operator(&["*"], &many),
            "65 patterns for targets exceed the limit of 64; use fewer, broader \
             patterns",
        ),
        (
            Grant { role: Role::Admin, ..operator(&[], &["*"]) },
            "role admin cannot have patterns for targets",
        ),
        (
            Grant { role: Role::Viewer, ..operator(&["*"], &[]) },
            "role viewer cannot have patterns for functions",
        ),
    ] {
        let error = grant.check().expect_err(expected_message).to_string();
        assert!(error.contains(expected_message), "{error}");
    }

    let limited_viewer = Grant { role: Role::Viewer, ..operator(&[], &["web-*"]) };
    for grant in [Grant::admin(), Grant::viewer(), operator(&["*"], &["web-*"]), limited_viewer] {
        assert_eq!(grant.check(), Ok(()));
    }
}

/// Checks which jobs a grant (a role with globs of functions and of minions) allows. `ci` is the
/// caller's name, and a `None` among the minions is one whose id is unknown.
#[test]
fn an_operator_needs_a_matching_function_and_a_nonempty_set_of_matching_minions() {
    let id = |name: &str| MinionId::new(name).expect("an id");
    let web = id("web-1");
    let db = id("db-1");
    let grant = operator(&["test.*", "state.apply"], &["web-*"]);
    let authorize = |function: &str, minions: &[Option<&MinionId>]| {
        grant
            .may_run("ci", &call(function), minions.iter().copied())
            .map_err(|denied| denied.to_string())
    };
    assert_eq!(authorize("test.ping", &[Some(&web)]), Ok(()));

    // Each of these jobs is denied, with a message that gives the reason.
    for (function, minions, expected_message) in [
        (
            "cmd.run",
            vec![Some(&web)],
            "ci is not allowed to run cmd.run (allowed functions: test.*, state.apply)",
        ),
        ("state.apply2", vec![Some(&web)], "is not allowed to run state.apply2"),
        (
            "test.ping",
            vec![Some(&web), Some(&db)],
            "ci is not allowed to access db-1 (allowed targets: web-*",
        ),
        ("test.ping", vec![None], "a minion whose id is unknown"),
        ("test.ping", vec![], "matches no minions"),
    ] {
        let denied = authorize(function, &minions).expect_err(expected_message);
        assert!(denied.contains(expected_message), "{denied}");
    }

    // An operator without target patterns may run nothing.
    let without_targets = Grant { targets: Vec::new(), ..grant.clone() };
    for minions in [vec![], vec![Some(&web)]] {
        assert!(
            without_targets.may_run("ci", &call("test.ping"), minions.into_iter()).is_err(),
            "an empty list of target patterns must not allow all minions"
        );
    }

    // A viewer may never run a job. An admin may, even on an empty target set.
    assert!(Grant::viewer().may_run("eve", &call("test.ping"), [Some(&web)].into_iter()).is_err());
    assert_eq!(Grant::admin().may_run("root", &call("cmd.run"), [].into_iter()), Ok(()));
}

#[test]
fn target_patterns_limit_which_minions_can_be_read() {
    let web = MinionId::new("web-1").expect("an id");
    let db = MinionId::new("db-1").expect("an id");
    let viewer = |targets: &[&str]| Grant { role: Role::Viewer, ..operator(&[], targets) };
    let without_targets = Grant { targets: Vec::new(), ..operator(&["*"], &["*"]) };
    for (grant, can_read) in [
        (Grant::admin(), [true, true]),
        (viewer(&[]), [true, true]),
        (viewer(&["web-*"]), [true, false]),
        (operator(&["*"], &["web-*"]), [true, false]),
        (without_targets, [false, false]),
    ] {
        let scope = grant.read_scope();
        assert_eq!([scope.contains(&web), scope.contains(&db)], can_read, "{grant:?}");
    }
}

#[test]
fn roles_are_ordered_and_role_and_token_names_are_validated() {
    assert!(Role::Viewer < Role::Operator && Role::Operator < Role::Admin);
    for role in [Role::Viewer, Role::Operator, Role::Admin] {
        assert_eq!(role.to_string().parse(), Ok(role));
    }

    let error = "root".parse::<Role>().expect_err("invalid role").to_string();
    assert!(error.contains("viewer, operator or admin"), "{error}");
    assert!(check_name("ci@build-1.example").is_ok());
    for wrong in ["", "a b", "ä", &"x".repeat(65)] {
        assert!(check_name(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn only_a_provider_is_removed_from_the_name_of_a_caller() {
    for (name, plain) in [("pam:alice", "alice"), ("oidc:a:b", "a:b"), ("ci", "ci"), ("a:b", "a:b")]
    {
        assert_eq!(Identity::without_provider(name), plain);
    }
}
