//! Compares what stock `salt-ssh` and Saltern's do to a host.
//!
//! The directories `salt` and `pillar` beside this file hold a tree with imports, templates and
//! pillar.

use crate::ssh::caller::Caller;
use crate::support::machine::REPOSITORY;
use crate::support::shell::check_command_output;
use crate::support::ssh_host;
use saltern_lab::ssh::{SshHost, System};
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;

/// The option without which stock `salt-ssh` does not copy the files that a template imports.
const EXTRA_FILEREFS: &str =
    "--extra-filerefs=salt://app/map.jinja,salt://app/macros.jinja,salt://app/defaults.yaml";

/// Describes the files and the accounts of a host. Password hashes have a random salt, so they are
/// left out.
const DESCRIBE: &str = r"
find /etc /srv /opt /home -printf '%p %y %m %u:%g %l\n' | sort
find /etc /srv /opt /home -type f ! -name 'shadow*' -exec sha256sum {} + | sort -k 2
cut -d : -f 1,4- /etc/shadow";

/// What became of each state of a run, by the state's key: its result, and whether it had changes.
type Outcomes = BTreeMap<String, (bool, bool)>;

/// Returns a new host, and a caller whose roots hold the tree.
fn host_and_caller() -> anyhow::Result<(SshHost, Caller)> {
    let host = ssh_host::start("web1", System::Debian)?;
    let caller = Caller::new(&host.access.roster())?;
    caller.run(&format!("cp -r {REPOSITORY}/jepsen/tests/real/long/ssh/{{salt,pillar}} ."))?;
    Ok((host, caller))
}

/// Applies the top file with the command `salt_ssh`, which must succeed.
fn apply(caller: &Caller, salt_ssh: &str) -> anyhow::Result<Outcomes> {
    let output = caller.run(&format!("{salt_ssh} --out=json --static web1 state.apply"))?;
    let mut returns: BTreeMap<String, BTreeMap<String, Value>> = serde_json::from_str(&output)?;

    let mut outcomes = Outcomes::new();
    for (key, state) in returns.remove("web1").unwrap_or_default() {
        let has_changes = state["changes"].as_object().is_some_and(|changes| !changes.is_empty());
        outcomes.insert(key, (state["result"] == true, has_changes));
    }
    Ok(outcomes)
}

/// Returns the lines of `text` that `other` does not have.
fn lines_only_in<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    text.lines().filter(|line| !other.lines().any(|candidate| candidate == *line)).collect()
}

#[test]
fn stock_salt_ssh_and_ours_leave_equal_machines() -> anyhow::Result<()> {
    let (stock_host, stock_caller) = host_and_caller()?;
    let (our_host, our_caller) = host_and_caller()?;
    let setup = Command::new(format!("{REPOSITORY}/jepsen/salt/setup")).output()?;
    let python = check_command_output("jepsen/salt/setup", &setup, 0, &[])?;
    stock_caller.run(r#"echo "root_dir: $PWD/stock" >> etc/master"#)?;
    let stock = format!("$(dirname {python})/salt-ssh {EXTRA_FILEREFS}");

    let by_stock = apply(&stock_caller, &stock)?;
    let by_ours = apply(&our_caller, "salt-ssh")?;

    assert_eq!(by_stock.len(), 9, "{by_stock:?}");
    assert_eq!(by_ours, by_stock);
    assert_eq!(our_host.run("cat /etc/app/secret")?, "only for web1 on Linux");

    let stock_machine = stock_host.run(DESCRIBE)?;
    let our_machine = our_host.run(DESCRIBE)?;
    let missing = lines_only_in(&stock_machine, &our_machine);
    let extra = lines_only_in(&our_machine, &stock_machine);
    assert!(missing.is_empty() && extra.is_empty(), "missing: {missing:#?}\nextra: {extra:#?}");

    // Saltern finds nothing to change on the host that Salt has configured.
    our_caller.write("etc/roster", &stock_host.access.roster())?;
    let again = apply(&our_caller, "salt-ssh")?;
    assert_eq!(again.values().filter(|outcome| **outcome == (true, false)).count(), 9, "{again:?}");
    Ok(())
}
