//! Tests of the places from which a cloud minion gets its providers and profiles.

use super::fixture::{Cloud, TOKEN};

#[tokio::test(flavor = "multi_thread")]
async fn imported_files_and_a_pillar_with_a_secret_both_define_providers() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;

    // The files are imported from a Salt that also uses a driver that Saltern lacks.
    cloud
        .run("mkdir -p pillar salt/cloud.providers.d && mv cloud.providers cloud.profiles salt")?;
    cloud.write("salt/cloud.providers.d/google.conf", "google: {driver: gce}")?;
    cloud.check(
        "saltern migrate import salt --output-dir new",
        1,
        &["the driver gce is not supported"],
    )?;
    cloud.run("mv new/cloud/* . && saltern machine create bare from-files")?;

    // The provider moves into the pillar, and its token into a secret.
    let providers = cloud.run("rm cloud.providers && cat salt/cloud.providers")?;
    let providers = providers.replace(TOKEN, "{{ secret('lab/token') }}");
    cloud.write("pillar/cloud.sls", &format!("cloud:\n  providers: {providers}\n"))?;
    cloud.write("pillar/top.sls", "base: {minion-1: [cloud]}")?;
    cloud.run("saltern secret set lab/token --minion minion-1 < instances/token")?;
    cloud.run("saltern files push pillar --pillar && saltern machine create bare from-pillar")?;

    assert_eq!(cloud.instances()?, ["from-files", "from-pillar"]);
    Ok(())
}
