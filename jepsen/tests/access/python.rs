//! The Python package in `ops/python`: with testinfra against a cluster, and beside a real Salt.

use crate::certificate::issue;
use crate::fixture::Fixture;
use crate::shell::check_command_output;
use anyhow::Context;
use saltern_fleet::process::Process;
use saltern_lab::stock::{Release, Salt};
use std::path::Path;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A shell word for the Python that has testinfra, and no Salt.
const PYTHON: &str = "\"${XDG_CACHE_HOME:-$HOME/.cache}/saltern/clients/bin/python\"";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn testinfra_and_scripts_work_also_while_the_leader_is_killed() -> anyhow::Result<()> {
    // The masters have an operator's certificate, so the client must ask for the cluster's.
    let files = tempfile::tempdir()?;
    let fixture = Fixture::start(3, 2, &issue(files.path(), "own", 90)?).await?;
    std::fs::copy(files.path().join("own.crt"), fixture.dir().join("own.crt"))?;
    fixture.create_token(
        "ci --role operator --target '*' --function 'cmd.*' --function 'test.*' >$LAB/token",
    )?;
    fixture.catch_up()?;

    let leader = fixture.real.leader(0).await?;
    let urls = [0, 1, 2].map(|offset| fixture.url((leader + offset) % 3, ""));
    let fleet = &fixture.real.cluster.fleet;
    let pid = |process: Option<&Process>| process.map(Process::id).context("it runs");

    let line = format!(
        "{PYTHON} -B -m pytest -q --tb=short -p no:cacheprovider --hosts='salt://minion-*' \
         jepsen/tests/access/python_client.py"
    );
    let mut pytest = fixture.shell.command(&line);
    pytest.current_dir(REPOSITORY).env("PYTHONPATH", "ops/python").env("URLS", urls.join(","));
    pytest.env("LEADER_PID", pid(fleet.masters[leader].process.as_ref())?.to_string());
    pytest.env("MINION_2_PID", pid(fleet.minions[1].process.as_ref())?.to_string());
    check_command_output(&line, &pytest.output()?, 0, &["13 passed"])?;
    Ok(())
}

#[test]
fn the_package_never_replaces_a_real_salt() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let salt = Salt::install(Path::new(REPOSITORY), Release::V3008)?;
    let check = |line: &str, code: i32, parts: &[&str]| {
        let mut bash = Command::new("bash");
        bash.args(["-ec", line]).current_dir(&dir).env("PYTHONPATH", dir.path().join("site"));
        bash.env("REPOSITORY", REPOSITORY).env("STOCK", salt.program("python"));
        check_command_output(line, &bash.output()?, code, parts)
    };

    // pip installs nothing at a path that Salt has.
    let install = format!(
        "cp -r \"$REPOSITORY/ops/python\" source
         {PYTHON} -m pip install -q --no-index --no-build-isolation --target site ./source
         test ! -e site/salt"
    );
    check(&install, 0, &[])?;

    // A state tree called `salt` is not mistaken for Salt.
    let which = "-c 'import salt.exceptions; print(salt.exceptions.__file__)'";
    check(&format!("mkdir salt; {PYTHON} {which}"), 0, &["site/saltern_client/exceptions.py"])?;

    // The bridge does not start with the package alone, and says why.
    let bridge = format!(
        "cp -r \"$REPOSITORY/pubsub/bridge/python/saltern_bridge\" .
         {PYTHON} -c 'from saltern_bridge import stock; stock.Stock(None).do_start([], [], [])'"
    );
    check(&bridge, 1, &["has saltern-client and not Salt"])?;

    // Salt wins if it comes later on the path, and also if it is in the same directory.
    let refusal = ["cannot be used beside Salt"];
    let real = check(&format!("\"$STOCK\" {which}"), 0, &["site-packages/salt/exceptions.py"])?;
    check("\"$STOCK\" -c 'import saltern_client'", 1, &refusal)?;

    let package = Path::new(&real).parent().context("it is in a package")?;
    std::os::unix::fs::symlink(package, dir.path().join("site/salt"))?;
    check(&format!("\"$STOCK\" {which}"), 0, &["site/salt/exceptions.py"])?;
    check(&format!("{PYTHON} -c 'import saltern_client'"), 1, &refusal)?;
    Ok(())
}
