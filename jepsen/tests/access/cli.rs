//! Imports the LDAP users of a Salt master, who then sign in and out with `saltern`.

use crate::fixture::Fixture;
use crate::shell::check_command_output;
use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ShowCaller};
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::slapd::{PASSWORD, Slapd};
use saltern_wire::value::from_yaml;
use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The configuration of the Salt master, apart from the directory's address.
const SALT_MASTER: &str = "
auth.ldap.basedn: dc=example,dc=org
auth.ldap.binddn: cn=saltern,dc=example,dc=org
auth.ldap.bindpw: service-password
auth.ldap.filter: uid={{ username }}
external_auth:
  ldap:
    web%:
      - test.ping
      - minion-1: [cmd.run: {args: ['echo [a-z]+']}]
      - 'G@kernel:Linux': [grains.items]
    auditor: ['@jobs']
    admins%: ['.*']
    operator1: {'minion*': ['.*']}  # Salt needs a list here.
  pam:
    deploy: [test.ping]
rest_cherrypy: {host: localhost, port: 8000, disable_ssl: true}
netapi_enable_clients: [local]
";

/// A group of the class that Salt searches by default.
const POSIX_GROUP: &str = "\
dn: cn=web,ou=groups,dc=example,dc=org
objectClass: posixGroup
gidNumber: 2000
memberUid: operator1
";

/// The command with which `operator1` signs in.
const LOG_IN: &str = "echo $PASSWORD | saltern login --user operator1";

#[tokio::test(flavor = "multi_thread")]
async fn imported_users_sign_in_and_get_no_more_than_in_salt() -> anyhow::Result<()> {
    // The group `admins` has a class that Salt's search does not find.
    let slapd = Slapd::start_with(&[("operator1", &["admins"]), ("auditor", &[])], POSIX_GROUP)?;
    let dir = tempfile::tempdir()?;
    let fixture = Fixture::start(1, 2, &import(&slapd, dir.path())?).await?;
    fixture.push_rules(&fs::read_to_string(dir.path().join("new/access.yaml"))?)?;

    check_rule_commands(&fixture)?;
    check_failed_logins(&fixture)?;
    check_external_authentication(&fixture)?;
    check_permissions(&fixture)?;
    check_end_of_logins(&fixture)
}

/// Imports [`SALT_MASTER`] into `dir`/new, and returns the line of `master.yaml` for `slapd`.
fn import(slapd: &Slapd, dir: &Path) -> anyhow::Result<String> {
    fs::create_dir(dir.join("salt"))?;
    fs::write(dir.join("salt/master"), format!("auth.ldap.uri: {}{SALT_MASTER}", slapd.ldaps_url))?;

    let mut command = Command::new(Binaries::find()?.cli);
    command.args(["migrate", "import", "salt", "--output-dir", "new"]);
    let output = command.current_dir(dir).output()?;
    let expected =
        ["web%:G@kernel:Linux:grains.items", "about 2 unsupported keys", "service `login`"];
    println!("{}", check_command_output("saltern migrate import", &output, 1, &expected)?);

    let mut config = from_yaml(&fs::read_to_string(dir.join("new/master.yaml"))?)?;
    let ldap = config.get_mut("auth_ldap").context("the directory was not imported")?;
    ldap["bind_password_file"] = json!(dir.join("new/ldap-password"));
    ldap["ca_file"] = json!(slapd.file("ca.pem"));
    Ok(format!("auth_ldap: {ldap}"))
}

/// Runs `line` as a user on another host. Fails unless it exits with `code` and prints `parts`.
fn as_user(fixture: &Fixture, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
    let mut command = fixture.shell.command(line);
    command.env("SALTERN_SERVER", fixture.url(0, ""));
    command.env("SALTERN_CA_FINGERPRINT", &fixture.real.cluster.ca_fingerprint);
    command.env("XDG_STATE_HOME", fixture.dir().join("state")).env("PASSWORD", PASSWORD);
    check_command_output(line, &command.output()?, code, parts)
}

fn check_rule_commands(fixture: &Fixture) -> anyhow::Result<()> {
    let shell = &fixture.shell;
    shell.run("saltern access export | diff - <(grep -v '^#' $LAB/access.yaml)")?;
    shell.check_output("saltern access check ldap a --group web", 0, &["echo [a-z]+"])?;
    shell.check_output("saltern access check pam a --group web", 1, &["No rule matches pam:a"])?;
    let refusal = ["unknown field", "see the reference of access rules"];
    shell.check_output("saltern access push <(echo 'rule: []')", 66, &refusal)?;

    let line =
        "saltern access push -y <(echo 'rules: [{provider: pam, users: [a%], role: viewer}]')";
    shell.check_output(line, 64, &["'a%' is Salt's way to name a group; list 'a' under"])?;
    let line = "saltern token create a --role operator --function '.*' --target '*'";
    shell.check_output(line, 64, &["the permission '.*' matches no function"])?;

    let offline = "saltern --server /absent access check ldap auditor --file $LAB/access.yaml";
    shell.check_output(offline, 0, &["viewer"])?;
    Ok(())
}

fn check_failed_logins(fixture: &Fixture) -> anyhow::Result<()> {
    as_user(fixture, "saltern login", 64, &["cannot ask for the user name"])?;
    as_user(fixture, "HOME= XDG_STATE_HOME= saltern login", 64, &["no directory for the login"])?;
    as_user(fixture, "echo wrong | saltern login --user operator1", 77, &[])?;
    as_user(fixture, "saltern key list", 77, &["Run `saltern login`"])?;
    Ok(())
}

/// Checks Salt's `-a`. The shell uses the master's socket, where it is an admin without a login.
fn check_external_authentication(fixture: &Fixture) -> anyhow::Result<()> {
    let shell = &fixture.shell;
    let salt = format!("echo '{PASSWORD}' | salt -a ldap --username operator1");
    shell.check_output(&format!("{salt} minion-1 test.ping"), 0, &["True"])?;
    shell.check_output(&format!("{salt} minion-1 cmd.run id"), 77, &[])?;
    shell.check_output("salt --username operator1 minion-1 cmd.run id", 0, &["are ignored"])?;

    let wrong = "--auth ldap --username operator1 --password wrong";
    let line = format!("salt {wrong} minion-1 test.ping");
    shell.check_output(&line, 77, &["Authentication error occurred.", "other users can read"])?;
    shell.check_output(&format!("{line} --out=json"), 77, &["\"Authentication error"])?;
    shell.check_output(&format!("salt-key {wrong}"), 77, &["occurred for user operator1."])?;

    // The job still runs after the command has exited.
    let jid = shell.run(&format!("{salt} --async minion-1 cmd.run 'echo later' | cut -d: -f2"))?;
    shell.retry(&format!("salt-run jobs.lookup_jid {jid} | grep later"))?;

    // Only `-T` stores the login.
    as_user(fixture, &format!("{salt} minion-1 test.ping"), 0, &[])?;
    as_user(fixture, "salt minion-1 test.ping", 77, &[])?;
    as_user(fixture, &format!("{salt} -T minion-1 test.ping"), 0, &[])?;
    as_user(fixture, "salt -a ldap minion-1 test.ping </dev/null", 0, &["True"])?;
    as_user(fixture, "saltern logout", 0, &["Signed out ldap:operator1"])?;
    Ok(())
}

fn check_permissions(fixture: &Fixture) -> anyhow::Result<()> {
    as_user(fixture, LOG_IN, 0, &["Signed in as ldap:operator1"])?;
    assert_eq!(fixture.shell.run("stat -c %a $LAB/state/saltern/logins/*")?, "600");
    for (line, code) in [
        ("salt '*' test.ping", 0),
        ("salt minion-1 cmd.run 'echo allowed'", 0),
        ("salt minion-2 cmd.run 'echo allowed'", 77),
        ("salt minion-1 cmd.run id", 77),
        ("salt minion-1 grains.items", 77),
        ("saltern access push $LAB/access.yaml --yes", 77),
    ] {
        as_user(fixture, line, code, &[])?;
    }

    // A token has priority, and the login belongs to this cluster's CA only.
    let token = fixture.create_token("monitoring --role viewer")?;
    as_user(fixture, &format!("SALTERN_TOKEN={token} saltern token whoami"), 0, &["monitoring"])?;
    let elsewhere = format!("saltern logout --ca-fingerprint {}", "ab".repeat(32));
    as_user(fixture, &elsewhere, 0, &["You are not signed in"])?;

    // A new login ends the one that it replaces.
    let replaced = fixture.shell.run("cat $LAB/state/saltern/logins/*")?;
    as_user(fixture, "echo $PASSWORD | saltern login --user auditor", 0, &["role viewer"])?;
    fixture.get(0, &replaced, ShowCaller::PATH)?.expect_status(401)?;
    as_user(fixture, "salt-run jobs.list_jobs", 0, &["ldap:operator1"])?;
    as_user(fixture, "salt '*' test.ping", 77, &[])?;
    Ok(())
}

fn check_end_of_logins(fixture: &Fixture) -> anyhow::Result<()> {
    // Signing out ends the login on the masters, and not only on this host.
    let secret = fixture.shell.run("cat $LAB/state/saltern/logins/*")?;
    as_user(fixture, "saltern logout --server /absent", 69, &[])?;
    as_user(fixture, "saltern logout", 0, &["Signed out ldap:auditor"])?;
    fixture.get(0, &secret, ShowCaller::PATH)?.expect_status(401)?;

    fixture
        .push_rules("{token_expire: 1s, rules: [{provider: ldap, groups: [web], role: viewer}]}")?;
    as_user(fixture, LOG_IN, 0, &[])?;
    fixture.shell.retry("! saltern token whoami --token-file $LAB/state/saltern/logins/*")?;
    as_user(fixture, "saltern key list", 77, &["Run `saltern login` to sign in again"])?;
    as_user(fixture, "salt-key -L", 77, &["`saltern login`"])?;
    as_user(fixture, "saltern logout", 0, &["had already ended"])?;
    assert_eq!(fixture.shell.run("ls $LAB/state/saltern/logins")?, "");
    Ok(())
}
