//! The statically linked minion needs no library of the host, and never loads one.

use crate::support::shell::check_command_output;
use crate::support::ssh_host;
use saltern_fleet::binaries::Binaries;
use saltern_lab::ssh::{SshHost, System};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

/// The beginnings of the names of glibc's functions that load shared libraries. Most of them load
/// name service modules. `getaddrinfo` does so too, but the static minion configures it not to.
const LOADING_FUNCTIONS: [&str; 13] = [
    "dlmopen",
    "dlopen",
    "getgr",
    "gethostby",
    "getlogin",
    "getnetby",
    "getproto",
    "getpw",
    "getserv",
    "getsp",
    "glob",
    "iconv",
    "initgroups",
];

/// Starts a Debian host that has the static minion as `/opt/salt-call`.
fn host_with_static_minion() -> anyhow::Result<SshHost> {
    let host = ssh_host::start("web1", System::Debian)?;
    fs::copy(Binaries::find()?.static_minion(), host.path("/opt/salt-call"))?;
    Ok(host)
}

/// Runs the command `salt_call` with the further `arguments`, and returns the function's value.
fn call(host: &SshHost, salt_call: &str, arguments: &str) -> anyhow::Result<Value> {
    let output = host.run(&format!("{salt_call} --local --id web1 --out json {arguments}"))?;
    Ok(serde_json::from_str::<Value>(&output)?["local"].take())
}

#[test]
fn it_runs_in_an_empty_root() -> anyhow::Result<()> {
    let host = host_with_static_minion()?;

    let returned = call(&host, "chroot /opt /salt-call", "test.echo alone")?;

    assert_eq!(returned, "alone");
    Ok(())
}

#[test]
fn it_resolves_names_without_the_modules_of_the_host() -> anyhow::Result<()> {
    let host = host_with_static_minion()?;
    host.run(
        "echo 'hosts: myhostname' > /etc/nsswitch.conf
        echo '192.0.2.7 listed.example' >> /etc/hosts
        rm -f /usr/bin/dig",
    )?;

    // The host's own programs use the module, which does not know the name.
    host.run("getent hosts localhost.localdomain")?;
    assert!(host.run("getent hosts listed.example").is_err());

    assert_eq!(call(&host, "/opt/salt-call", "dnsutil.A listed.example")?, json!(["192.0.2.7"]));
    Ok(())
}

#[test]
fn it_finds_users_on_a_host_with_name_service_modules() -> anyhow::Result<()> {
    let host = host_with_static_minion()?;

    // Only the module knows the user `nobody`, once the file has lost it.
    host.run(
        "sed -i /^nobody:/d /etc/passwd
        printf '%s: files systemd\\n' passwd group > /etc/nsswitch.conf",
    )?;

    assert_eq!(call(&host, "/opt/salt-call", "user.info nobody")?["uid"], 65_534);
    Ok(())
}

/// Both minions are linked from the same code, and only the dynamic one lists what it imports.
#[test]
fn the_minion_imports_no_function_that_loads_a_library() -> anyhow::Result<()> {
    let mut nm = Command::new("nm");
    nm.args(["--dynamic", "--undefined-only", "--format=just-symbols"]);
    let output = nm.arg(Binaries::find()?.minion).output()?;
    let imports = check_command_output("nm", &output, 0, &["getaddrinfo"])?;

    let loads = |name: &&str| LOADING_FUNCTIONS.iter().any(|prefix| name.starts_with(prefix));
    let loading: Vec<&str> = imports.lines().filter(loads).collect();

    assert!(loading.is_empty(), "these functions can crash the static minion: {loading:?}");
    Ok(())
}
