//! Signing in with pam_unix, under the shipped systemd units on a throwaway machine.

use anyhow::ensure;
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::describe_output;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn users_of_the_host_sign_in_to_a_master_without_privileges() -> anyhow::Result<()> {
    saltern_skip::unless_containers();
    let Binaries { master, minion, cli, .. } = Binaries::find()?;

    // `-p` makes a package available, and `-m` mounts a path.
    let mut machine = Command::new(format!("{REPOSITORY}/jepsen/salt/machine"));
    machine.args(["-pgit", "-pcurl", "-psasl2-bin", "-x."]).args([
        format!("-m{}:/opt/saltern-master", master.display()),
        format!("-m{}:/opt/saltern-minion", minion.display()),
        format!("-m{}:/opt/saltern", cli.display()),
        format!("-m{REPOSITORY}/ops/deploy:/opt/deploy"),
        format!("-m{REPOSITORY}/jepsen/tests/access/long:/opt/test"),
    ]);

    // A dynamically linked RocksDB is in a home directory, which the master's unit hides.
    let linked = String::from_utf8(Command::new("ldd").arg(&master).output()?.stdout)?;
    let rocksdb = linked.split_whitespace().find_map(|word| word.split_once("/librocksdb"));
    machine.args(rocksdb.map(|(dir, _)| format!("-m{dir}:/opt/libraries")));

    let output = machine.arg("/opt/test/pam.sh").output()?;
    println!("{}", describe_output(&output));
    ensure!(output.status.success(), "pam.sh has failed");
    Ok(())
}
