//! The drill `lock-out`, on a throwaway machine with real nftables.

use super::machine::start_cluster_with_machine;
use crate::support::machine::run_in_network;
use crate::support::namespace;
use anyhow::ensure;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_drill::scenario::parse;

const SCENARIO: &str = include_str!("../../../../ops/drill/scenarios/lock-out.yaml");

/// The limit of the timing objectives, in milliseconds. This test does not measure speed.
const OBJECTIVE_MS: u64 = 120_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_host_passes_the_drill_and_keeps_nothing_of_it() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network(
            "long::lockout_drill::a_host_passes_the_drill_and_keeps_nothing_of_it",
            &["nftables"],
        );
    }

    let (cluster, shell, machine) = start_cluster_with_machine().await?;
    shell.retry("saltern config set drills_allowed true")?;

    // The host needs nftables, and must not be frozen.
    let plan = "saltern drill plan lock-out --sacrifice web-1";
    shell.check_output(plan, 2, &["no `nft`"])?;
    machine.run("apt-get install -qq --no-install-recommends nftables").await?;
    shell.run("saltern freeze web-1 --reason test")?;
    shell.retry(&format!("{{ {plan} || true; }} | grep 'it is frozen'"))?;
    shell.run("saltern unfreeze web-1 --yes")?;
    shell.retry(plan)?;

    let mut scenario = parse("lock-out.yaml", SCENARIO)?;
    scenario.objectives.write_gap_ms = OBJECTIVE_MS;
    scenario.objectives.undone_ms = Some(OBJECTIVE_MS);
    scenario.probes.mark_every_ms = 3_000;
    scenario.probes.ping_every_ms = 3_000;
    scenario.abort.error_s = 60;
    scenario.abort.free_space_percent_min = 0;
    std::fs::write(cluster.dir.path().join("drill.yaml"), serde_json::to_string(&scenario)?)?;
    let rules = machine.run("nft add table inet own; nft list ruleset").await?;

    // The host is also the canary, because its session stays open.
    let id = cluster.cluster.client(0).send(ShowClusterStatus).await?.value.cluster;
    let run = format!(
        "saltern drill run $LAB/drill.yaml --sacrifice web-1 --canaries web-1 --confirm {id} \
         --reports $LAB/reports"
    );
    shell.check_output(&run, 0, &["web-1 has undone the run", "time to undo", "off: pass"])?;

    assert_eq!(machine.run("nft list ruleset").await?, rules);
    let listed = shell.run("saltern minion list")?;
    ensure!(!listed.contains("undone") && !listed.contains("failed"), "{listed}");

    machine.run("touch /srv/go; systemctl restart saltern-minion").await?;
    shell.retry("salt web-1 test.ping").map(drop)
}
