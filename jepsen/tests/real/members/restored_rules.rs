//! A restore freezes rules and schedules, keeps their pauses, and repeats no reaction that ran
//! after the backup was taken. The rule `behind` shows that the backup includes the reactor tree.

use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};

const RULES: &str = "\
reactor:
  - active/*: {name: active, files: [salt://note.sls]}
  - behind/*: {name: behind, files: [/srv/reactor/note.sls]}
schedule:
  beat: {function: test.ping, tgt: minion-1, hours: 1}
";

/// A reaction file that appends the event's tag to `$LAB/ran`.
const NOTE: &str = "\
note:
  local.cmd.run:
    - tgt: minion-1
    - arg: ['echo {{ tag }} >> LAB/ran']
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_freezes_all_rules_and_repeats_no_reaction() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let lab = test_cluster.dir.path().to_owned();
    let shell = Shell::of(&test_cluster)?;
    let react = |tag: &str| {
        shell.run(&format!("saltern event send {tag}"))?;
        shell.retry(&format!("grep -x {tag} $LAB/ran"))
    };

    std::fs::create_dir(lab.join("tree"))?;
    std::fs::write(lab.join("tree/note.sls"), NOTE.replace("LAB", &lab.to_string_lossy()))?;
    std::fs::write(lab.join("rules.yaml"), RULES)?;
    shell.retry("saltern files push $LAB/tree")?;
    shell.retry("saltern files push --reactor $LAB/tree")?;
    shell.retry("saltern automation push $LAB/rules.yaml --yes")?;
    react("active/before")?;

    // The backup has an event that still waits for its rule. The reaction runs afterwards.
    shell.run("saltern automation pause behind && saltern event send behind/waiting")?;
    shell.run("saltern automation pause beat")?;
    let archive = lab.join("backup.archive");
    save_backup(&test_cluster, &[0], &archive)?;
    shell.run("saltern automation resume behind")?;
    shell.retry("grep -x behind/waiting $LAB/ran")?;
    react("active/after")?;

    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    let restored = restore_backup(&test_cluster, 0, &archive)?;
    assert!(restored.contains("until you run `saltern unfreeze --restore`"), "{restored}");
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;

    // Pushing the rules again does not end the freeze.
    shell.run("saltern automation push $LAB/rules.yaml --yes")?;
    shell.check_output("saltern automation show active", 0, &["frozen by a restore"])?;
    shell.run("saltern event send active/frozen && salt minion-1 test.ping")?;
    shell.run("! grep active/frozen $LAB/ran")?;

    // A rule that waits for the release is not late.
    let socket = test_cluster.cluster.fleet.masters[0].socket();
    let curl = format!("curl -sS --noproxy '*' --unix-socket {}", socket.display());
    let metrics = shell.run(&format!("{curl} http://master/metrics"))?;
    assert!(metrics.contains("saltern_cluster_frozen 1"), "{metrics}");
    assert!(!metrics.contains("saltern_reactor_lag_seconds{"), "{metrics}");

    // Lifting the freeze of a minion shows that the cluster's still stands.
    shell.run("saltern freeze minion-1 --reason repair")?;
    shell.check_output("saltern unfreeze minion-1", 0, &["by a restore or recovery"])?;

    // A rule continues from the restore, and records the gap before it.
    shell.run("saltern unfreeze --restore")?;
    shell.retry("grep -x active/frozen $LAB/ran")?;
    shell.check_output("saltern automation history active -o json", 0, &["salt/gap"])?;

    // The pauses that the backup has are still the operator's.
    shell.check_output("saltern automation show beat", 0, &["paused by"])?;
    shell.check_output("saltern automation show behind", 0, &["paused by"])?;
    shell.run("saltern automation resume behind")?;
    react("active/new")?;
    react("behind/new")?;

    // Rules take events in order, so any repeated reaction has opened its job by now.
    shell.retry("saltern job list --active -o json > $LAB/open && ! grep jid $LAB/open")?;
    let ran = shell.run("sort $LAB/ran")?;
    let expected = [
        "active/after",
        "active/before",
        "active/frozen",
        "active/new",
        "behind/new",
        "behind/waiting",
    ];
    assert_eq!(ran.lines().collect::<Vec<_>>(), expected);
    Ok(())
}
