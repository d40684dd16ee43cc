//! Tests of the permissions of local users on a master's Unix socket.
//!
//! The users exist only in a mount namespace, which has its own `/etc/passwd` and `/etc/group`.

use crate::fixture::{Fixture, curl_command};
use crate::logins::Stream;
use crate::namespace;
use crate::shell::check_command_output;
use anyhow::ensure;
use saltern_wait::Wait;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

const OPERATOR: u32 = 64_301;
const GUEST: u32 = 64_302;
const WITHOUT_ACCOUNT: u32 = 64_303;

/// A second account with the name `operator1`, as a directory may have one.
const NAMESAKE: u32 = 64_304;

const USERS: &str = "root:x:0:0::/root:/bin/sh
operator1:x:64301:100::/:/bin/sh
guest:x:64302:100::/:/bin/sh
operator1:x:64304:100::/:/bin/sh
";

const RULES: &str = "
rules:
  - {provider: local, users: ['operator*'], role: viewer}
  - {provider: local, groups: [web], role: operator, functions: [test.ping], targets: ['*']}
  - {provider: pam, users: ['*'], role: admin}
";

/// Makes `user` the only member of the group `web`.
fn set_member(fixture: &Fixture, user: &str) -> std::io::Result<()> {
    let groups = format!("root:x:0:\nusers:x:100:\nweb:x:64300:{user}\n");
    std::fs::write(fixture.dir().join("group"), groups)
}

/// Creates the users, and lets them reach `saltern` and the directory of the socket.
fn create_users(fixture: &Fixture) -> anyhow::Result<()> {
    std::fs::write(fixture.dir().join("passwd"), USERS)?;
    set_member(fixture, "operator1")?;
    fixture.shell.run(
        "mount --bind $LAB/passwd /etc/passwd && mount --bind $LAB/group /etc/group && \
         { ln -L $LAB/bin/saltern $LAB/saltern || cp $LAB/bin/saltern $LAB/saltern; }",
    )?;

    let socket = fixture.real.cluster.fleet.masters[0].socket();
    for dir in socket.ancestors().skip(1).take_while(|dir| dir.starts_with(fixture.dir())) {
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_users_have_the_permissions_of_their_current_groups() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        let name = "local_users::local_users_have_the_permissions_of_their_current_groups";
        return namespace::run_inside("--mount", name);
    }

    let fixture = Fixture::start(1, 1, "").await?;
    create_users(&fixture)?;
    let socket = fixture.real.cluster.fleet.masters[0].socket();
    let check = |uid: u32, line: &str, code: i32, part: &str| {
        let mut command = Command::new(fixture.dir().join("saltern"));
        command.args(line.split(' ')).env_clear().env("SALTERN_SERVER", &socket).uid(uid).gid(100);
        check_command_output(line, &command.output()?, code, &[part])
    };
    let ping = "run -t 120 minion-1 test.ping";

    check(OPERATOR, ping, 77, "ask an admin for an access rule")?;
    fixture.push_rules(RULES)?;
    check(OPERATOR, ping, 0, "True")?;
    check(OPERATOR, "token whoami", 0, "local:operator1")?;
    check(OPERATOR, "run minion-1 cmd.run id", 77, "not allowed to run cmd.run")?;
    check(OPERATOR, "access export", 77, "needs the role admin")?;
    check(GUEST, "key list", 77, "uid 64302 is not allowed")?;
    check(WITHOUT_ACCOUNT, "key list", 77, "uid 64303 is not allowed")?;
    check(NAMESAKE, "key list", 77, "uid 64304 is not allowed")?;

    // Only the first of all these requests has written a user's record.
    let audit = fixture.shell.run("saltern audit -o json --limit 100")?;
    ensure!(audit.matches("login.start").count() == 1, "{audit}");

    // A change of groups ends an open stream, although the user makes no further request.
    let on_socket = ["--unix-socket", &socket.to_string_lossy()];
    let stream = Stream::open(curl_command("http://master/v1/events", &on_socket).uid(OPERATOR))?;
    set_member(&fixture, "guest")?;
    stream.wait_for_end()?;
    check(OPERATOR, ping, 77, "has the role viewer")?;
    Wait::here().until_ok(async || check(GUEST, ping, 0, "True")).await?;

    // A user who matches no rule any more is removed.
    set_member(&fixture, "")?;
    Wait::here()
        .until_ok(async || check(GUEST, "key list", 77, "uid 64302 is not allowed"))
        .await?;
    let tokens = fixture.shell.check_output("saltern token list", 0, &["local:operator1"])?;
    ensure!(!tokens.contains("local:guest"), "{tokens}");
    Ok(())
}
