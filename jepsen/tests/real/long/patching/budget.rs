//! Harmful packages. Each rollout has a single wave, so only its budget protects the fleet.

use super::fleet::{Fleet, PUSH_HIGHSTATE};
use crate::long::lockout::site::PERIOD;

tests_in_network! {
    the_checks_of_the_highstate_keep_a_broken_service_within_the_budget:
        roll_out("touch /etc/shop.broken; systemctl restart shop || true", "health_checks");
    a_package_that_flushes_the_routes_stays_within_the_budget_and_loses_no_host:
        roll_out("ip route flush table main", "No master could be reached");
}

/// Rolls out a package with the script `harm`, which fails its hosts with `symptom`, and then a
/// fixed one.
async fn roll_out(harm: &str, symptom: &str) -> anyhow::Result<()> {
    let fleet = Fleet::start(1, 3).await?;
    fleet.site.shell.retry(PUSH_HIGHSTATE)?;
    fleet.publish("shop", 2, harm)?;

    let options = format!("--waves 100% --budget 2 --confirm-within {}s", PERIOD.as_secs());
    fleet.start_patch("*", &options)?;
    fleet.expect("saltern rollout follow last", 1, &["budget is used up", symptom])?;

    assert_eq!(fleet.versions().await?, ["2", "2", "1"]);
    for host in &fleet.hosts {
        fleet.site.expect_reachable(host).await?;
    }

    fleet.publish("shop", 3, "rm -f /etc/shop.broken; systemctl restart shop")?;
    fleet.run("saltern unfreeze --rollout last --yes")?;
    fleet.start_patch("*", &options)?;
    fleet.run("saltern rollout follow last")?;

    assert_eq!(fleet.versions().await?, ["3", "3", "3"]);
    fleet.on_each("test ! -e /srv/highstate").await.map(drop)
}
