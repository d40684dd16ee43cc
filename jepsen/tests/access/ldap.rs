//! Signing in against a real OpenLDAP server. Most tests call the provider without a cluster.

use crate::fixture::Fixture;
use crate::shell::check_command_output;
use anyhow::{Context, bail, ensure};
use saltern_api_types::endpoints::{Endpoint, ShowAccess, ShowCaller, SubmitJob};
use saltern_fleet::binaries::Binaries;
use saltern_identity::{Ldap, LoginError};
use saltern_jepsen::real::slapd::{PASSWORD, Slapd};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// A user whose name has characters that are special in filters and in DNs.
const ODD_USER: &str = "ops, (night)*";

const USERS: &[(&str, &[&str])] = &[
    ("operator1", &["web"]),
    ("operator2", &["web"]),
    (ODD_USER, &["night"]),
    ("guest", &[]),
    ("twin", &["web"]),
];

/// Other kinds of groups, a second `twin`, and a user with another password. Neither the second
/// name of `db`, nor the user `impostor`, nor the entry below `guest` may count as the group
/// `night`.
const ENTRIES: &str = "\
dn: cn=db,ou=groups,dc=example,dc=org
objectClass: posixGroup
cn: night
cn: db
gidNumber: 2000
memberUid: operator1

dn: uid=impostor,ou=people,dc=example,dc=org
objectClass: inetOrgPerson
objectClass: extensibleObject
cn: night
sn: impostor
memberUid: guest

dn: cn=night,uid=guest,ou=people,dc=example,dc=org
objectClass: groupOfNames
member: uid=guest,ou=people,dc=example,dc=org

dn: cn=hidden,ou=private,dc=example,dc=org
objectClass: groupOfUniqueNames
uniqueMember: uid=operator1,ou=people,dc=example,dc=org

dn: uid=twin,dc=example,dc=org
objectClass: inetOrgPerson
cn: twin
sn: twin
userPassword: test-password

dn: uid=admin,ou=people,dc=example,dc=org
objectClass: inetOrgPerson
cn: admin
sn: admin
description: guest
userPassword: another-password
";

const RULES: &str = "
rules:
  - {provider: ldap, groups: [web], role: operator, functions: [test.ping], targets: [minion-1]}
  - {provider: ldap, groups: [db], role: operator, functions: [test.version], targets: [minion-2]}
  - {provider: ldap, groups: [night], role: admin}
  - {provider: pam, groups: [web], role: admin}
";

/// The time within which a process stops after SIGSTOP, on a busy machine.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a provider for `slapd`, with `changes` to the usual options.
fn provider(slapd: &Slapd, changes: Value) -> anyhow::Result<Ldap> {
    let mut options = slapd.options();
    for (name, value) in changes.as_object().context("a map")? {
        options[name] = value.clone();
    }
    Ok(Ldap::new(serde_json::from_value(options)?, Arc::new(SystemDisk)))
}

/// Returns the changes with which users search the directory themselves.
fn direct_bind() -> Value {
    let template = "uid={user},ou=people,dc=example,dc=org";
    json!({ "bind_dn": null, "bind_password_file": null, "user_bind_dn": template })
}

/// Signs `user` in with the right password, and returns `NAME: GROUP GROUP`.
async fn identify(ldap: &Ldap, user: &str) -> Result<String, LoginError> {
    let identity = ldap.authenticate(user, PASSWORD).await?;
    Ok(format!("{}: {}", identity.user, Vec::from_iter(identity.groups).join(" ")))
}

/// Checks that the provider is unavailable, for a reason that contains `expected`.
async fn check_unavailable(ldap: &Ldap, expected: &str) {
    let result = identify(ldap, "operator1").await;
    let matches = matches!(&result, Err(LoginError::Unavailable(text)) if text.contains(expected));
    assert!(matches, "expected {expected:?}, got {result:?}");
}

/// Starts a server that sends `response` to its first client. Returns its URL, and the thread that
/// collects the bytes from that client.
fn hostile_server(response: Vec<u8>) -> anyhow::Result<(String, JoinHandle<Vec<u8>>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("ldap://{}", listener.local_addr()?);
    let thread = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        let mut received = Vec::new();

        // The client may reset the connection at any point.
        let _ = stream.write_all(&response);
        let _ = stream.read_to_end(&mut received);
        received
    });
    Ok((url, thread))
}

#[tokio::test]
async fn every_way_to_connect_and_search_finds_the_name_and_the_groups() -> anyhow::Result<()> {
    let slapd = Slapd::start_with(USERS, ENTRIES)?;

    for (changes, groups) in [
        (json!({}), "db hidden web"),
        (json!({ "urls": [slapd.ldap_url] }), "db hidden web"),
        (json!({ "user_filter": "(cn={user})", "user_attribute": "UID" }), "db hidden web"),
        (json!({ "group_base_dn": "ou=groups,dc=example,dc=org" }), "db web"),
        (json!({ "group_filter": "(member:distinguishedNameMatch:={dn})" }), "web"),
        (json!({ "bind_dn": null, "bind_password_file": null }), "db web"),
        (direct_bind(), "db web"),
    ] {
        println!("{changes}");
        let ldap = provider(&slapd, changes)?;
        for spelling in ["operator1", "OPERATOR1", " operator1 ", "\u{ff4f}perator1"] {
            assert_eq!(identify(&ldap, spelling).await?, format!("operator1: {groups}"));
        }
        assert_eq!(identify(&ldap, ODD_USER).await?, format!("{ODD_USER}: night"));
        assert_eq!(identify(&ldap, "guest").await?, "guest: ");
    }
    Ok(())
}

#[tokio::test]
async fn wrong_and_empty_passwords_injection_and_ambiguous_names_are_refused() -> anyhow::Result<()>
{
    let slapd = Slapd::start_with(USERS, ENTRIES)?;

    for changes in [json!({}), json!({ "user_filter": "(&(uid={user})(sn=*))" }), direct_bind()] {
        let ldap = provider(&slapd, changes)?;
        for (user, password) in [
            ("operator1", "wrong"),
            ("operator1", ""),
            ("operator1", "\0"),
            ("operator1", "service-password"),
            ("", PASSWORD),
            ("unknown", PASSWORD),
            ("twin", PASSWORD),
            ("*", PASSWORD),
            ("oper*1", PASSWORD),
            ("operator\\31", PASSWORD),
            ("operator1)(uid=operator1", PASSWORD),
            ("operator1\0", PASSWORD),
        ] {
            let result = ldap.authenticate(user, password).await;
            assert!(matches!(result, Err(LoginError::Refused(_))), "{user:?}: {result:?}");
        }
    }

    // The guest's own bind succeeds, but the search finds the admin.
    let mut changes = direct_bind();
    changes["user_filter"] = json!("(description={user})");
    let result = identify(&provider(&slapd, changes)?, "guest").await;
    assert!(matches!(&result, Err(LoginError::Refused(text)) if text.contains("uid=admin")));
    Ok(())
}

#[tokio::test]
async fn an_entry_can_take_neither_the_name_of_another_nor_an_invalid_one() -> anyhow::Result<()> {
    let entry = |cn: &str, name: &str| {
        format!(
            "dn: cn={cn},ou=people,dc=example,dc=org\nobjectClass: inetOrgPerson\nsn: {cn}\n\
             uid: {name}\nuid;lang-en: {cn}\nuserPassword: {PASSWORD}\n\n"
        )
    };
    let entries = entry("thief", "operator1") + &entry("long", &"x".repeat(201));
    let slapd = Slapd::start_with(USERS, &entries)?;

    for changes in [json!({}), json!({ "user_filter": "(sn={user})" })] {
        let ldap = provider(&slapd, changes)?;
        for (user, cause) in [("thief", "has the same name as"), ("long", "invalid user name")] {
            let result = identify(&ldap, user).await;
            let matches = matches!(&result, Err(LoginError::Refused(text)) if text.contains(cause));
            assert!(matches, "{user}: {result:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_locked_account_and_a_password_that_must_be_changed_are_refused() -> anyhow::Result<()> {
    let policy = "cn=policy,dc=example,dc=org";
    let mut entries = format!(
        "dn: {policy}\nobjectClass: device\nobjectClass: pwdPolicy\npwdAttribute: userPassword\n\
         pwdLockout: TRUE\npwdMustChange: TRUE\npwdMaxAge: 86400\n\n"
    );
    for (user, state) in [
        ("valid", "pwdReset: FALSE"),
        ("reset", "pwdReset: TRUE"),
        ("locked", "pwdAccountLockedTime: 000001010000Z"),
        ("expired", "pwdChangedTime: 20200101000000Z"),
    ] {
        entries += &format!(
            "dn: uid={user},ou=people,dc=example,dc=org\nobjectClass: inetOrgPerson\ncn: {user}\n\
             sn: {user}\nuserPassword: {PASSWORD}\npwdPolicySubentry: {policy}\n{state}\n\n"
        );
    }
    let slapd = Slapd::start_with(USERS, &entries)?;

    for changes in [json!({}), direct_bind()] {
        let ldap = provider(&slapd, changes)?;
        assert_eq!(identify(&ldap, "valid").await?, "valid: ");
        for user in ["reset", "locked", "expired"] {
            let result = identify(&ldap, user).await;
            assert!(matches!(result, Err(LoginError::Refused(_))), "{user}: {result:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn no_password_is_sent_to_a_server_that_has_not_proven_its_name() -> anyhow::Result<()> {
    let slapd = Slapd::start(USERS)?;
    let other_ca = slapd.file("other-ca.pem");

    for (changes, expected) in [
        (json!({ "ca_file": other_ca }), "UnknownIssuer"),
        (json!({ "ca_file": other_ca, "urls": [slapd.ldap_url] }), "UnknownIssuer"),
        (json!({ "ca_file": null }), "UnknownIssuer"),
        (json!({ "urls": [slapd.uncertified_url] }), "not valid for name"),
    ] {
        check_unavailable(&provider(&slapd, changes)?, expected).await;
    }
    assert!(!slapd.process.read_log().contains("BIND"));

    // An attacker on the network answers StartTLS with a refusal, nonsense or endless nesting.
    let refusal = b"\x30\x0c\x02\x01\x01\x78\x07\x0a\x01\x02\x04\x00\x04\x00".to_vec();
    for response in [refusal, b"\x30\x00".to_vec(), b"\x30\x84\x7f\xff\xff\xff".repeat(1000)] {
        let (url, server) = hostile_server(response)?;
        check_unavailable(&provider(&slapd, json!({ "urls": [url] }))?, "accept StartTLS").await;

        let received = server.join().expect("the server does not panic");
        assert!(!String::from_utf8_lossy(&received).contains("password"));
    }
    Ok(())
}

#[tokio::test]
async fn a_server_can_exhaust_neither_the_stack_nor_the_memory() -> anyhow::Result<()> {
    let header = |tag: u8, length: u32| [&[tag, 0x84][..], &length.to_be_bytes()].concat();
    let deep = (0..50_000).rev().flat_map(|inner| header(0x30, inner * 6)).collect();
    let wide = [header(0x30, 400_000), b"\x04\x00".repeat(200_000)].concat();
    // The library skips this message, because no request has its id.
    let large = [header(0x30, 1_000_009), vec![2, 1, 99], header(4, 1_000_000), vec![0; 1_000_000]];

    for response in [deep, wide, header(0x30, u32::MAX), large.concat().repeat(5)] {
        let (url, _server) = hostile_server(response)?;
        let options = json!({
            "urls": [url], "insecure_clear_text": true, "base_dn": "dc=org", "timeout_seconds": 20,
        });
        let ldap = Ldap::new(serde_json::from_value(options)?, Arc::new(SystemDisk));

        check_unavailable(&ldap, "too large or nested too deeply").await;
    }
    Ok(())
}

#[tokio::test]
async fn a_mistake_in_the_options_is_not_reported_as_a_wrong_password() -> anyhow::Result<()> {
    let slapd = Slapd::start(USERS)?;

    for (changes, expected) in [
        (json!({ "bind_dn": "cn=typo,dc=example,dc=org" }), "the bind as `bind_dn`"),
        (json!({ "base_dn": "ou=typo,dc=example,dc=org" }), "the search for the user"),
        (json!({ "group_base_dn": "ou=typo,dc=example,dc=org" }), "the search for groups"),
    ] {
        check_unavailable(&provider(&slapd, changes)?, expected).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_failed_server_is_skipped_but_a_refusal_is_final() -> anyhow::Result<()> {
    let first = Slapd::start(&[("operator1", &["first"])])?;
    let second = Slapd::start(&[("operator1", &["second"]), ("guest", &[])])?;
    let authorities = [std::fs::read(first.file("ca.pem"))?, std::fs::read(second.file("ca.pem"))?];
    std::fs::write(first.file("ca.pem"), authorities.concat())?;
    let ldap = provider(&first, json!({ "urls": [first.ldaps_url, second.ldaps_url] }))?;

    assert_eq!(identify(&ldap, "operator1").await?, "operator1: first");
    assert!(matches!(identify(&ldap, "guest").await, Err(LoginError::Refused(_))));

    ensure!(first.process.freeze_and_wait(FREEZE_TIMEOUT).await, "slapd does not freeze");
    assert_eq!(identify(&ldap, "operator1").await?, "operator1: second");

    // The provider stays with a server until that one fails.
    first.process.thaw();
    assert_eq!(identify(&ldap, "operator1").await?, "operator1: second");
    drop(second);
    assert_eq!(identify(&ldap, "operator1").await?, "operator1: first");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn users_get_the_permissions_of_their_groups_and_an_outage_stops_no_token()
-> anyhow::Result<()> {
    let slapd = Slapd::start_with(USERS, ENTRIES)?;
    let fixture = Fixture::start(1, 2, &slapd.master_yaml()).await?;
    fixture.push_rules(RULES)?;
    let try_log_in = |user, password| fixture.try_log_in(0, "ldap", user, password);

    // Two groups do not give the functions of one on the minions of the other.
    let both = fixture.log_in(0, "ldap", "Operator1", PASSWORD)?;
    let web = fixture.log_in(0, "ldap", "operator2", PASSWORD)?;
    assert_eq!(allowed_calls(&fixture, &both)?, ["minion-1 test.ping", "minion-2 test.version"]);
    assert_eq!(allowed_calls(&fixture, &web)?, ["minion-1 test.ping"]);
    assert_eq!(fixture.get(0, &both, ShowCaller::PATH)?.value()?["name"], "ldap:operator1");
    fixture.get(0, &both, ShowAccess::PATH)?.expect_status(403)?;
    try_log_in("guest", PASSWORD)?.expect_status(403)?;

    // The response does not show whether a user exists.
    let wrong = try_log_in("operator1", "wrong")?.expect_status(401)?;
    assert_eq!(try_log_in("oper*1", PASSWORD)?.expect_status(401)?.body, wrong.body);
    try_log_in("operator1", "")?.expect_status(401)?;

    let token = fixture.create_token("ci --role admin")?;
    let check_outage = || {
        try_log_in("operator2", PASSWORD)?.expect_status(503)?;
        assert_eq!(allowed_calls(&fixture, &token)?.len(), 4);
        assert_eq!(allowed_calls(&fixture, &web)?, ["minion-1 test.ping"]);
        fixture.log_in(0, "token", "ci", &token)
    };
    ensure!(slapd.process.freeze_and_wait(FREEZE_TIMEOUT).await, "slapd does not freeze");
    check_outage()?;

    slapd.process.thaw();
    Wait::here().until_ok(async || fixture.log_in(0, "ldap", "operator2", PASSWORD)).await?;
    slapd.process.kill();
    check_outage()?;

    let log = fixture.log(0);
    assert!(!log.contains(PASSWORD) && !log.contains("service-password"));
    Ok(())
}

/// Tries two functions on two minions with `token`, and returns the calls that are accepted.
fn allowed_calls(fixture: &Fixture, token: &str) -> anyhow::Result<Vec<String>> {
    let mut allowed = Vec::new();
    for minion in ["minion-1", "minion-2"] {
        for function in ["test.ping", "test.version"] {
            let job = json!({ "target": { "expression": minion }, "function": function });
            let response = fixture.post(0, token, SubmitJob::PATH, &job)?;
            if response.status != 403 {
                response.expect_status(200)?;
                allowed.push(format!("{minion} {function}"));
            }
        }
    }
    Ok(allowed)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_survives_a_malformed_response_and_limits_guesses() -> anyhow::Result<()> {
    let slapd = Slapd::start(USERS)?;
    let (hostile_url, _server) = hostile_server(b"\x30\x00".to_vec())?;
    let urls = [&hostile_url, &slapd.ldap_url];
    let ldap = json!({ "urls": urls, "insecure_clear_text": true, "base_dn": "dc=example,dc=org" });
    let fixture = Fixture::start(1, 0, &format!("auth_ldap: {ldap}")).await?;
    fixture.push_rules(RULES)?;

    // An empty message makes the LDAP library panic.
    fixture.log_in(0, "ldap", "operator2", PASSWORD)?;
    assert!(fixture.log(0).contains("the response is malformed"));

    // A guess above the limit does not reach the directory.
    let mut checked = 0;
    loop {
        let response = fixture.try_log_in(0, "ldap", "operator1", "wrong")?;
        if response.status == 429 {
            break;
        }
        response.expect_status(401)?;
        checked += 1;
        ensure!(checked < 30, "guesses are not limited");
    }
    assert_eq!(slapd.process.read_log().matches("BIND dn=\"uid=operator1").count(), checked);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guess_counts_even_if_the_directory_does_not_answer_it_in_time() -> anyhow::Result<()> {
    // The system accepts the connections to this socket, and no program reads them.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let ldap = json!({
        "urls": [format!("ldap://{}", silent.local_addr()?)],
        "insecure_clear_text": true,
        "timeout_seconds": 1,
        "base_dn": "dc=org",
        "user_bind_dn": "uid={user},dc=org",
    });
    let fixture = Fixture::start(1, 0, &format!("auth_ldap: {ldap}")).await?;

    for _ in 0..30 {
        let response = fixture.try_log_in(0, "ldap", "operator1", "wrong")?;
        if response.status == 429 {
            return Ok(());
        }
        response.expect_status(503)?;
    }
    bail!("guesses are not limited")
}

#[test]
fn check_config_reports_the_files_and_filters_of_providers() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("master.yaml");
    let ldap = json!({
        "urls": ["ldaps://ldap.example.org"],
        "ca_file": file,
        "base_dn": "dc=example,dc=org",
        "bind_dn": "cn=saltern,dc=example,dc=org",
        "bind_password_file": dir.path().join("missing"),
        "group_filter": "(member={dn}",
    });
    let pam = json!({ "service": "missing" });
    let config = json!({ "id": "m1", "data_dir": dir.path(), "auth_ldap": ldap, "auth_pam": pam });
    std::fs::write(&file, config.to_string())?;

    let mut check = std::process::Command::new(Binaries::find()?.master);
    let output = check.args(["check-config", "-c"]).arg(file).output()?;
    let expected = [
        "there is no valid certificate; set `ca_file`",
        "does not exist; check `bind_password_file`",
        "\"(member={dn}\" is not an LDAP filter",
        "/etc/pam.d/missing does not exist",
    ];
    check_command_output("check-config", &output, 78, &expected)?;
    Ok(())
}
