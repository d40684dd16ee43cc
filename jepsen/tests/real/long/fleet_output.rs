//! With 800 minions, what a terminal gets fits on two screens and still has every failure. A pipe
//! gets everything.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_fleet::swarm::Swarm;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

const MINIONS: usize = 800;

/// The size of two screens.
const COLUMNS: usize = 160;
const ROWS_MAX: usize = 2 * 45;

/// The hint that follows shortened output.
const HINT: &str = "add --full";

/// A state tree whose file has each minion's own id. The minions in `broken` fail.
const TREE: &str = r#"
mkdir salt
echo "base: {'*': [shop]}" > salt/top.sls
echo "name = {{ grains['id'] }}" > salt/shop.conf
cat > salt/shop.sls <<'END'
/shop.conf: {file.managed: [source: salt://shop.conf, template: jinja]}
END
cat > salt/broken.sls <<'END'
{% if grains['id'].endswith('77') %}broken: test.fail_without_changes
{% else %}fine: test.nop{% endif %}
END
saltern files push salt
"#;

const LISTS: [&str; 13] = [
    "status",
    "status web-*",
    "minion list",
    "minion revisions",
    "key list",
    "job list",
    "rollout list",
    "event list",
    "audit",
    "files log",
    "cluster status",
    "automation list",
    "stats --top memory",
];

/// Runs `saltern ARGUMENTS` on a terminal, and returns what the terminal got. Fails if that takes
/// more than two screens, or lacks one of `parts`.
fn on_terminal(shell: &Shell, arguments: &str, parts: &[&str]) -> anyhow::Result<String> {
    // A dumb terminal gets no display that is redrawn.
    let line = format!("TERM=dumb script -qc 'set -f; saltern {arguments}' /dev/null </dev/null");
    let text = shell.check_output(&line, 0, parts)?;

    let rows: usize = text.lines().map(|line| line.chars().count().div_ceil(COLUMNS).max(1)).sum();
    println!("{rows:3} rows: saltern {arguments}");
    ensure!(rows <= ROWS_MAX && !text.contains("ERROR"), "saltern {arguments}:\n{text}");
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_for_a_fleet_fits_on_two_screens_and_has_every_failure() -> anyhow::Result<()> {
    let master_extra = format!("connections_per_address_max: {}\n", 4 * MINIONS);
    let options = RealClusterOptions { masters: 1, master_extra, ..Default::default() };
    let test_cluster = RealCluster::start_masters_only(options).await?;
    let dir = test_cluster.dir.path().join("swarm");
    let mut swarm = Swarm::attach(&test_cluster.cluster, dir, MINIONS, "").await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(&format!("cd $LAB; {TREE} saltern apply '*' --yes --timeout 5m"))?;

    // One change is one entry, although it has each minion's own id.
    shell.run("cd $LAB; echo 'log = {{ grains.id }}.log' >> salt/shop.conf")?;
    shell.run("saltern files push $LAB/salt")?;
    on_terminal(&shell, "plan * -t 5m", &["on web-[1-800]", "+log = <id>.log", HINT])?;
    let piped = shell.run("saltern plan --show last")?;
    ensure!(piped.matches("web-").count() == MINIONS, "{piped}");

    let rollout = "saltern apply '*' -t 5m --waves 1,10%,100% --batch 10% --yes";
    let show_failures = "saltern rollout show last | grep -v healthy";
    shell.run(&format!("{rollout} || {{ {show_failures}; false; }}"))?;
    on_terminal(&shell, "rollout show last", &["succeeded", "720 minions"])?;
    on_terminal(&shell, "job list", &["rollout"])?;

    // Eight minions fail, and half of all go offline.
    shell.check_output("saltern run '*' state.apply broken -t 5m", 1, &[])?;
    swarm.send_command("stop 50%").await?;
    shell.retry("saltern status | grep '400 minions offline'")?;
    for list in LISTS {
        on_terminal(&shell, list, &[])?;
    }

    let failed = on_terminal(&shell, "minion list --condition failed", &[])?;
    for id in (0..8).map(|hundreds| format!("web-{}", hundreds * 100 + 77)) {
        ensure!(failed.contains(&id), "{id} is left out:\n{failed}");
    }
    on_terminal(&shell, "key list", &[HINT])?;
    ensure!(shell.run("saltern minion list | grep -c '^web-'")? == MINIONS.to_string());

    swarm.quit().await?;
    Ok(())
}
