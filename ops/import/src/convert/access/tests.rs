//! Tests of what imported users may do, and of what is reported instead.

use crate::MasterConversion;
use crate::tests::convert_text;
use saltern_model::access::{AccessRules, Grant, Identity, Provider};
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::Invocation;
use serde_json::json;

/// Converts a configuration in which the PAM user `a` has the permissions `list`.
fn convert_list(list: &str) -> MasterConversion {
    convert_text(&format!("external_auth: {{pam: {{a: [{list}]}}}}"))
}

/// Returns the grant that the written file gives to a member of the group `web`.
fn grant_of(conversion: &MasterConversion, provider: Provider, user: &str) -> Option<Grant> {
    let rules = AccessRules::from_yaml(&conversion.access.to_yaml()).unwrap();
    rules.grant_for(&Identity { provider, user: user.into(), groups: ["web".into()].into() })
}

/// Returns whether the PAM user `user` may run `job`: a minion, a function and its arguments.
fn may_run(conversion: &MasterConversion, user: &str, job: &str) -> bool {
    let words: Vec<String> = job.split(' ').map(Into::into).collect();
    let minion = MinionId::new(&words[0]).unwrap();
    let call = DescribedCall::look_up(&Invocation::from_words(&words[1], &words[2..]).unwrap());
    grant_of(conversion, Provider::Pam, user)
        .is_some_and(|grant| grant.may_run(user, &call, [Some(&minion)].into_iter()).is_ok())
}

fn losses(conversion: &MasterConversion) -> String {
    conversion.config.unsupported().map(|finding| finding.to_string() + "\n").collect()
}

#[test]
fn functions_targets_and_arguments_keep_their_limits() {
    let pair = "{'web*': [test.*]}, {'db*': cmd.run}";
    let dry_run = "'*': [state.apply: {args: [null], kwargs: {test: 'True'}}]";
    for (list, allowed, refused) in [
        ("cmd.run", "web cmd.run_all id", "web cmd.shell id"),
        (r"'^cmd\.run$'", "web cmd.run id", "web cmd.run_all id"),
        ("shop.deploy", "web shop.deploy 1.5 force=True", "web shop.remove 1.5"),
        ("pkg.mod_repo", "web pkg.mod_repo main", "web pkg.del_repo main"),
        ("'*': [shop.deploy: {args: ['[a-z]+']}]", "web shop.deploy a", "web shop.deploy 1"),
        (
            "'*': [http.query: {args: ['http://a/']}]",
            "web http.query http://a/",
            "web http.query b",
        ),
        (pair, "db cmd.run id", "web cmd.run id"),
        (pair, "web test.ping", "db test.ping"),
        ("'L@a,b or E@db.+': ['.*']", "db1 test.ping", "ab test.ping"),
        ("'*': [cmd.run: [args: [id], args: [df]]]", "web cmd.run df", "web cmd.run ls"),
        ("'*': [test.*, test.echo: {args: [a]}]", "web test.echo b", "web cmd.run a"),
        (dry_run, "web state.apply a test=True", "web state.apply a"),
        (dry_run, "web state.apply b test=True", "web state.apply test=True"),
    ] {
        let conversion = convert_list(list);

        assert_eq!(losses(&conversion), "", "{list}");
        assert!(may_run(&conversion, "a", allowed), "{list}: {allowed}");
        assert!(!may_run(&conversion, "a", refused), "{list}: {refused}");
    }
}

#[test]
fn a_glob_of_custom_functions_is_reported_because_it_allows_no_arguments() {
    let conversion = convert_list("shop.*");

    assert!(may_run(&conversion, "a", "web shop.status"));
    assert!(losses(&conversion).contains("list the functions of shop* by their full names"));
}

#[test]
fn an_entry_that_rules_cannot_express_gives_nothing_and_is_named() {
    for (list, expected) in [
        ("'*'", "\"*\" has no glob"),
        ("'(?!cmd).*'", "\"(?!cmd).*\" has no glob"),
        ("'G@os:Debian': [test.ping]", "pam:a:G@os:Debian:test.ping`: it was left out"),
        ("'web* and G@os:Debian': [test.ping]", "a minion chooses its own grains"),
        ("'I@role:web': [test.ping]", "list today's ids with `saltern minion list -C"),
        ("'* and not db': [test.ping]", "is not a list of globs"),
        ("'L@*': [test.ping]", "is not a list of globs"),
        ("{a: [test.ping], b: [test.ping]}", "it is malformed"),
        ("cmd.run: {args: [id]}", "its arguments are malformed"),
        ("'*': [state.apply: {args: ['[a-z]*']}]", "would allow more than in Salt"),
        ("'*': [cmd.run: {args: ['[^;&&|]+']}]", "would allow more than in Salt"),
        ("'*': [cmd.run: {args: ['(?!rm).+']}]", "look-ahead"),
        ("'@*'", "the name of a module"),
        ("'@runner': [state.orch: {args: [web]}]", "arguments of a runner cannot be limited"),
        ("'@wheel': [key.accept]", "can only be allowed together; add `keys`"),
        ("'@manage'", "add a rule with `role: viewer`"),
    ] {
        let conversion = convert_list(list);

        assert_eq!(conversion.access.rules, [], "{list}");
        assert!(losses(&conversion).contains(expected), "{list}: {}", losses(&conversion));
    }
}

#[test]
fn runners_wheel_functions_and_jobs_are_separate_permissions() {
    let grant = |list| grant_of(&convert_list(list), Provider::Pam, "a").unwrap();

    assert!(grant("'.*'").master_permissions().is_empty());
    assert_eq!(grant("'@wheel'").master_permissions(), ["keys:*"]);
    assert_eq!(grant("'@state': [orch]").master_permissions(), ["runners:state.orch*"]);
    assert!(grant("'@runner'").keys.is_empty() && grant("'@runner'").runners == ["*"]);
    assert!(!may_run(&convert_list("'@runner', '@wheel', '@test'"), "a", "web test.ping"));

    assert_eq!(grant("'@jobs'"), Grant::viewer());
    assert!(
        convert_list("'@jobs'").config.security_warnings.concat().contains("the audit log: pam:a.")
    );
}

#[test]
fn a_user_keeps_the_privileged_runners_that_salt_allows() {
    for (list, function, is_trusted) in [
        ("'@runner'", "salt.cmd", true),
        ("'@runner': [salt.cmd]", "salt.cmd", true),
        ("'@sdb': [get]", "sdb.get", false),
    ] {
        let conversion = convert_list(list);
        let grant = grant_of(&conversion, Provider::Pam, "a").unwrap();
        let steps = super::review_steps(&conversion.access).concat();

        assert_eq!(steps.contains("like admins: pam:a."), is_trusted, "{list}");
        assert_eq!(grant.may_run_on_master("a", function), Ok(()), "{list}");
        assert_eq!(grant.is_trusted_with_masters(), is_trusted, "{list}");
    }
}

#[test]
fn the_list_for_all_users_does_not_widen_that_of_a_named_user() {
    let master = "external_auth: {pam: {'*': [test.ping, cmd.run], a: [test.ping], web%: [pkg.*]}}";

    let strict = convert_text(master);
    let permissive = convert_text(&format!("{master}\npermissive_acl: true"));

    assert!(may_run(&strict, "b", "web test.ping") && may_run(&strict, "a", "web pkg.upgrade"));
    assert!(!may_run(&strict, "a", "web cmd.run id"));
    assert!(losses(&strict).contains("Salt withholds it from \"a\""));
    assert!(may_run(&permissive, "a", "web cmd.run id"));
}

#[test]
fn salt_api_lists_the_withheld_entries_of_all_users_without_granting_them() {
    let master = "external_auth: {pam: {'*': [test.ping, cmd.run, db: [pkg.*]], a: [test.ping]}}\n\
                  rest_cherrypy: {port: 8000}\nnetapi_enable_clients: [local]";

    let strict = convert_text(master);
    let permissive = convert_text(&format!("{master}\npermissive_acl: true"));

    let expected = json!({"pam": ["cmd.run", {"db": ["pkg.*"]}]});
    assert_eq!(strict.config.keys["salt_api"]["extra_perms"], expected);
    assert!(!may_run(&strict, "a", "web cmd.run id"));
    assert_eq!(permissive.config.keys["salt_api"].get("extra_perms"), None);
}

#[test]
fn nothing_on_the_blacklist_is_allowed() {
    for entry in ["cmd.run", "cmd.*", "'*.run'", "'pkg.*|cmd.*'", "'cmdx?.run'", "'(?i)CMD.RUN'"] {
        let conversion = convert_text(&format!(
            "external_auth: {{pam: {{a: ['.*', cm, cmd.run$, test.ping$]}}}}\n\
             publisher_acl: {{'dev.*': [test.ping], 'ops.*': ['@jobs']}}\n\
             publisher_acl_blacklist: {{modules: [{entry}], users: [dev2]}}"
        ));

        assert!(!may_run(&conversion, "a", "web cmd.run id"), "{entry}");
        assert!(may_run(&conversion, "a", "web test.ping") || !entry.starts_with("cmd"));
        assert_eq!(grant_of(&conversion, Provider::Local, "dev2"), None);
        assert!(grant_of(&conversion, Provider::Local, "ops1").is_some());
    }
}

#[test]
fn a_directory_is_searched_as_in_salt() {
    let common = "external_auth: {ldap: {a: [test.ping]}}\nauth.ldap.basedn: dc=a\n";
    let search = "auth.ldap.binddn: cn=s\nauth.ldap.bindpw: not-a-real-password\n\
                  auth.ldap.filter: cn={{ username }}\n";
    let direct = "auth.ldap.binddn: '{{username}}@a'\nauth.ldap.activedirectory: true\n\
                  auth.ldap.groupclass: group\nauth.ldap.uri: ldaps://a ldaps://b";

    let conversion = convert_text(&format!("{common}{search}"));
    assert_eq!(
        conversion.config.keys["auth_ldap"],
        json!({
            "urls": ["ldap://localhost:389"],
            "insecure_clear_text": true,
            "base_dn": "dc=a",
            "bind_dn": "cn=s",
            "bind_password_file": "/etc/saltern/ldap-password",
            "user_attribute": "cn",
            "user_filter": "(cn={user})",
            "group_base_dn": "ou=Groups,dc=a",
            "group_filter": "(&(memberUid={user})(objectClass=posixGroup))",
        })
    );
    assert!(conversion.config.security_warnings.concat().contains("insecure_clear_text"));
    assert!(!format!("{conversion:?}").contains("not-a-real"));

    assert_eq!(
        convert_text(&format!("{common}{direct}")).config.keys["auth_ldap"],
        json!({
            "urls": ["ldaps://a", "ldaps://b"],
            "base_dn": "dc=a",
            "user_attribute": "sAMAccountName",
            "user_bind_dn": "{user}@a",
            "group_base_dn": "dc=a",
            "group_filter": "(&(member={dn})(objectClass=group))",
        })
    );
    assert!(
        !convert_text(&format!("{common}{search}auth.ldap.scope: 1"))
            .config
            .keys
            .contains_key("auth_ldap")
    );
}

#[test]
fn salt_api_serves_only_the_enabled_clients_and_known_providers() {
    let api = "rest_cherrypy: {port: 8001, thread_pool: 5, root_prefix: /a}\ntoken_expire: 600\n\
               external_auth: {auto: {a: ['.*']}, pam: {'a*': ['.*']}}\n";

    let conversion = convert_text(&format!("{api}netapi_enable_clients: [local, ssh]"));

    let expected = json!({"host": "0.0.0.0", "port": 8001, "clients": ["local"]});
    assert_eq!(conversion.config.keys["salt_api"], expected);
    assert_eq!(conversion.access, AccessRules { token_expire_ms: 600_000, rules: Vec::new() });
    for name in ["auth:auto`", "pam:a*`", "clients:ssh`", "cherrypy:root_prefix`"] {
        assert!(losses(&conversion).contains(name), "{name}");
    }
    assert!(!convert_text(api).config.keys.contains_key("salt_api"));
}

#[test]
fn the_pam_service_login_is_replaced_and_any_other_is_kept() {
    for (option, service, warning) in [
        ("", "saltern", "/etc/pam.d/saltern"),
        ("auth.pam.service: login", "saltern", "/etc/pam.d/saltern"),
        ("auth.pam.service: sshd", "sshd", "`sshd` uses `nullok`"),
    ] {
        let conversion = convert_text(&format!("external_auth: {{pam: {{a: ['.*']}}}}\n{option}"));

        assert_eq!(conversion.config.keys["auth_pam"], json!({"service": service}), "{option}");
        assert!(conversion.config.security_warnings.concat().contains(warning), "{option}");
    }
}

#[test]
fn an_invalid_function_pattern_is_left_out_alone() {
    let conversion = convert_list(&format!("test.ping, cmd.{}", "x".repeat(600)));

    assert!(may_run(&conversion, "a", "web test.ping"));
    assert!(!may_run(&conversion, "a", "web cmd.run id"));
    assert!(losses(&conversion).contains("it was left out"));
}
