//! Tests of how the user and group states check the account files. Applying changes needs
//! shadow-utils, and is tested in `long::machine`.

use super::{assert_calls_return, host};
use crate::files::sandbox::{Sandbox, with};
use serde_json::json;

/// Creates a sandbox with the user `ada` and the groups `ada`, `crew` and `band`. `ada` is a member
/// of `crew`, and her password is locked.
fn host_with_accounts() -> Sandbox {
    let script = r"echo 'ada:x:7001:7001:Ada,7:/srv:/bin/sh' > etc/passwd; echo 'ada:!hash:1:0:90:7:::' > etc/shadow
        printf 'ada:x:7001:\ncrew:x:7002:ada,bob\nband:x:7003:\n' > etc/group";
    host("Debian", script)
}

#[test]
fn a_dry_run_reports_exactly_the_attributes_that_differ() {
    let host = host_with_accounts();

    // Each case has the arguments of `user.present` for the existing user `ada`, and the changes
    // that a dry run must predict.
    for (arguments, expected_changes) in [
        (
            json!({"uid": "7001", "gid": "ada", "roomnumber": 7, "maxdays": 90, "expire": -1}),
            json!({}),
        ),
        (json!({"groups": ["ada", "crew"], "optional_groups": ["nonesuch"]}), json!({})),
        (json!({"groups": []}), json!({"groups": []})),
        (json!({"groups": ["band"], "remove_groups": false}), json!({"groups": ["band", "crew"]})),
        (json!({"password": "hash", "password_lock": true}), json!({})),
        (json!({"password": "other", "enforce_password": false}), json!({})),
        (
            json!({"password": "other", "password_lock": true}),
            json!({"passwd": "<redacted>", "password_lock": true}),
        ),
        (
            json!({"home": "/new", "fullname": ""}),
            json!({"home": "/new", "homeDoesNotExist": "/new", "fullname": ""}),
        ),
    ] {
        let report = host.run("user.present", &with(&json!({"name": "ada"}), arguments), true);
        assert!(report.result != Some(false) && report.changes == expected_changes, "{report:?}");
    }

    host.assert_in_sync("group.present", json!({"name": "crew", "members": ["bob", "ada"]}));
    assert_calls_return(
        &host,
        json!({
            "user.list_groups ada": ["ada", "crew"],
            "user.info bob": {},
            "user.primary_group ada": "ada",
        }),
    );
}

#[test]
fn arguments_that_would_harm_an_account_are_rejected() {
    let host = host_with_accounts();
    host.assert_fails_unchanged(
        "user.present",
        json!({"name": "ada", "uid": 0}),
        "not permitted, set allow_",
    );
    host.assert_fails_unchanged(
        "user.present",
        json!({"name": "eve", "password": "a\nroot:b"}),
        "password must be a single line",
    );
    host.assert_fails_unchanged(
        "user.present",
        json!({"name": "eve", "fullname": "a,b"}),
        "colons and commas separate the fields",
    );
    host.assert_fails_unchanged(
        "user.present",
        json!({"name": "eve", "groups": ["nonesuch"]}),
        "The following group(s) are not present",
    );
    host.assert_fails_unchanged("user.absent", json!({"name": "--help"}), "Usage: user.absent(");
    host.assert_fails_unchanged(
        "group.present",
        json!({"name": "a", "addusers": ["b"], "delusers": ["b"]}),
        "in both addusers and delusers",
    );
    host.assert_call_fails("user.primary_group eve", "not found in the passwd database");
}

#[test]
fn an_optional_group_with_the_name_of_a_new_user_is_the_primary_group() {
    // The fake `useradd` fails with its arguments as the message.
    let host = host_with_accounts();
    host.sh(
        r#"printf '#!/bin/sh\necho "args: $*" >&2; exit 1' >usr/bin/useradd; chmod +x usr/bin/*"#,
    );

    for (name, expected) in [("band", "args: --gid=band "), ("new", "args: --create-home ")] {
        let user = json!({"name": name, "optional_groups": [name]});
        host.assert_fails("user.present", user, expected);
    }
}
