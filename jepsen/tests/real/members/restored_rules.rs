//! A restore pauses the reactor, and repeats no reaction that ran after the backup was taken. The
//! rule `behind` shows that the backup includes the reactor tree.

use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};

const RULES: &str = "\
reactor:
  - active/*: {name: active, files: [salt://note.sls]}
  - behind/*: {name: behind, files: [/srv/reactor/note.sls]}
";

/// A reaction file that appends the event's tag to `$LAB/ran`.
const NOTE: &str = "\
note:
  local.cmd.run:
    - tgt: minion-1
    - arg: ['echo {{ tag }} >> LAB/ran']
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_pauses_all_rules_and_repeats_no_reaction() -> anyhow::Result<()> {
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
    let archive = lab.join("backup.archive");
    save_backup(&test_cluster, &[0], &archive)?;
    shell.run("saltern automation resume behind")?;
    shell.retry("grep -x behind/waiting $LAB/ran")?;
    react("active/after")?;

    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    let restored = restore_backup(&test_cluster, 0, &archive)?;
    assert!(restored.contains("Any automations are paused"), "{restored}");
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;

    // Pushing the rules again does not end the pause.
    shell.run("saltern automation push $LAB/rules.yaml --yes")?;
    for rule in ["active", "behind"] {
        let show = format!("saltern automation show {rule}");
        shell.check_output(&show, 0, &["paused by a restore or recovery"])?;
    }
    shell.run("saltern event send active/paused && saltern automation resume --all")?;
    react("active/new")?;
    react("behind/new")?;

    // Rules take events in order, so any repeated reaction has opened its job by now.
    shell.retry("saltern job active -o json > $LAB/open && ! grep jid $LAB/open")?;
    let ran = shell.run("sort $LAB/ran")?;
    let expected = ["active/after", "active/before", "active/new", "behind/new", "behind/waiting"];
    assert_eq!(ran.lines().collect::<Vec<_>>(), expected);
    Ok(())
}
