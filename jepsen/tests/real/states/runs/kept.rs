//! State runs that were kept for an offline minion.

use super::StateLab;

/// A state that ends once the file `gate` exists.
pub(super) const BLOCK: &str = "\
block:
  cmd.run: [name: 'touch $LAB/began; until test -e $LAB/gate; do sleep 0.1; done', timeout: 300]
";

#[tokio::test(flavor = "multi_thread")]
async fn a_host_ends_at_the_revision_of_the_newest_job() -> anyhow::Result<()> {
    let mut lab = StateLab::up(1, 1).await?;
    lab.write("salt/block.sls", BLOCK)?;
    lab.write("salt/other.sls", "$LAB/other: file.touch")?;
    lab.test_cluster.cluster.fleet.minions[0].process = None;

    // These jobs run in their order, but the third holds up those behind it.
    let mut kept = Vec::new();
    for (version, sls) in [(1, "app"), (2, "app"), (2, "block"), (3, "app"), (3, "other")] {
        push_version(&lab, version)?;
        let submit = format!("saltern run --queue 1h --async minion-1 state.apply {sls}");
        kept.push(lab.shell.run(&format!("{submit} | grep -o '[0-9]\\{{20\\}}'"))?);
    }
    push_version(&lab, 4)?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.shell.retry("test -e $LAB/began")?;
    lab.shell.run("grep -x 2 $LAB/app")?;

    // A new job overtakes the last two. Only the one that would undo its work is refused.
    lab.shell.run("salt minion-1 state.apply app concurrent=True && touch $LAB/gate")?;
    for (index, jid) in kept.iter().enumerate() {
        let view = lab.wait_for_job(0, jid.trim()).await?;
        anyhow::ensure!(view.summary.failed == u32::from(index == 3), "{view:?}");
    }
    let refusal = "this run would take SLS 'app' back from revision";
    lab.shell.run(&format!("saltern job show {} | grep \"{refusal}\"", kept[3].trim()))?;
    lab.shell.run("grep -x 4 $LAB/app && test -e $LAB/other").map(drop)
}

/// Publishes an SLS `app` that writes `version` to the file of that name.
pub(super) fn push_version(lab: &StateLab, version: u32) -> anyhow::Result<()> {
    lab.write("salt/app.sls", &format!("$LAB/app: {{file.managed: [contents: '{version}']}}"))?;
    lab.push()
}
