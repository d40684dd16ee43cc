//! The reactions to events that have waited take effect once each, and in order on their host.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;

const RULES: &str = "
reactor:
  - 'states/*': {name: states, files: [salt://apply.sls]}
  - 'commands/*': {name: commands, files: [salt://command.sls]}
";

/// The files of the state tree. `LAB` stands for the test's directory.
const FILES: [(&str, &str); 4] = [
    (
        "apply.sls",
        "apply:\n  local.state.apply:\n    - tgt: minion-1\n    - arg: [note]\n    \
         - kwarg: {pillar: {number: {{ tag.split('/')[1] | int }} } }\n",
    ),
    (
        "command.sls",
        "note:\n  local.cmd.run:\n    - tgt: minion-1\n    \
         - arg: ['echo {{ tag.split('/')[1] | int }} >> LAB/commands']\n",
    ),
    ("note.sls", "note:\n  cmd.run:\n    - name: echo {{ pillar['number'] }} >> LAB/states\n"),
    (
        "gate.sls",
        "gate:\n  cmd.run:\n    - name: touch LAB/busy; until test -e LAB/go; do sleep 0.1; done\n",
    ),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_events_take_effect_in_order_although_the_host_is_busy() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let run = |line: &str| shell.run(&format!("cd $LAB; {line}"));
    let wait_for = |line: &str| shell.retry(&format!("cd $LAB; {line}"));

    let lab = test_cluster.dir.path();
    std::fs::create_dir(lab.join("tree"))?;
    for (name, text) in FILES {
        let text = text.replace("LAB", &lab.display().to_string());
        std::fs::write(lab.join("tree").join(name), text)?;
    }
    std::fs::write(lab.join("rules.yaml"), RULES)?;
    wait_for("saltern files push tree")?;
    wait_for("saltern automation push rules.yaml --yes")?;

    // An operator's run keeps the host busy while the rules work off ten events each.
    run("saltern run --async minion-1 state.apply gate")?;
    wait_for("test -e busy")?;
    for rule in ["states", "commands"] {
        run(&format!("saltern automation pause {rule}"))?;
        for number in 0..10 {
            run(&format!("saltern event send {rule}/{number}"))?;
        }
        run(&format!("saltern automation resume {rule}"))?;
    }

    // One rule does not wait for the other.
    wait_for("test $(wc -l < commands) -ge 10")?;
    run("test ! -e states && touch go")?;
    wait_for("test $(wc -l < states) -ge 10")?;

    for rule in ["states", "commands"] {
        let lines = run(&format!("cat {rule}"))?;
        assert_eq!(lines.split_whitespace().collect::<String>(), "0123456789", "{rule}");
    }
    Ok(())
}
