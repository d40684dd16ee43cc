//! The driver `openstack` against Keystone and Nova. They are slow to start, so one test has all
//! the steps.

use super::{Cloud, Provider, check_failures};
use saltern_wire::Value;
use serde_json::json;

const CREATE: &str = "POST /v2.1/servers";

const PROFILES: &str = "
web: {provider: stack, image: Debian 12, size: m1.small, minion_preinstalled: true}
wrong: {extends: web, provider: wrong}
named:
  extends: web
  network: private
  security_groups: [default]
  availability_zone: nova
  config_drive: true
  meta: {cost-centre: 42}
volume:
  extends: web
  provider: application
  image: $image
  size: 1
  nics: [{net-id: $network}]
  boot_from_volume: true
  terminate_volume: true
";

const MAP: &str = "
named: [a]
volume: [b]
wrong: [credentials]
web:
  - image: {image: 00000000-0000-0000-0000-000000000000}
  - size: {size: m1.enormous}
  - quota: {size: over-quota}
  - host: {size: no-host}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_are_created_once_listed_and_destroyed() -> anyhow::Result<()> {
    let (mut nova, project) = Provider::start("openstack_cloud.py")?;
    let cloud = Cloud::start(1).await?;
    configure(&cloud, &project)?;
    nova.call(json!(["watch_command_lines"]))?;

    a_refusal_fails_only_its_machine(&mut nova, &cloud, &project)?;
    only_a_throttled_creation_is_repeated(&mut nova, &cloud)?;

    for (verb, status, state) in [("stop", "SHUTOFF", "stopped"), ("start", "ACTIVE", "running")] {
        cloud.run(&format!("saltern machine {verb} a"))?;
        assert_eq!(nova.instance("a")?["state"], status);
        cloud.run(&format!("saltern machine list | grep '^ *a .*{state}.*192.168.'"))?;
    }

    // The listing has several pages, and a namesake without the tag stays.
    nova.call(json!(["add_instance", "a"]))?;
    nova.call(json!(["inject", "DELETE", ["drop", "throttle"]]))?;
    cloud.check("saltern machine destroy a b c d e host --yes", 0, &["6 destroyed"])?;
    assert_eq!(nova.names()?, ["a"]);
    assert_eq!(nova.instance("a")?["tags"], json!([]));

    nova.check_secrecy(&cloud, "Quota exceeded")
}

/// Writes a provider for each way to log in, and the profiles and the map.
fn configure(cloud: &Cloud, project: &Value) -> anyhow::Result<()> {
    let provider = |auth| json!({"driver": "openstack", "region_name": "west", "auth": auth});
    let providers = json!({
        "stack": provider(&project["password"]),
        "application": provider(&project["application"]),
        "wrong": {"extends": "stack", "auth": {"password": "a-wrong-password"}},
    });
    let profiles = PROFILES
        .replace("$image", &project["image"].to_string())
        .replace("$network", &project["network"].to_string());

    cloud.write("cloud.providers", &providers.to_string())?;
    cloud.write("cloud.profiles", &profiles)?;
    cloud.write("map", MAP)
}

fn a_refusal_fails_only_its_machine(
    nova: &mut Provider,
    cloud: &Cloud,
    project: &Value,
) -> anyhow::Result<()> {
    check_failures(
        cloud,
        &[
            ("credentials", "The request you have made requires authentication"),
            ("image", "Can not find requested image"),
            ("size", "no flavor \"m1.enormous\""),
            ("quota", "Quota exceeded for cores"),
            ("host", "No valid host was found"),
        ],
    )?;
    assert_eq!(nova.names()?, ["a", "b"]);

    let server = nova.instance("a")?;
    assert_eq!(server["state"], "ACTIVE");
    assert_eq!(server["image"]["id"], project["image"]);
    assert_eq!(server["flavor"]["original_name"], "m1.small");
    assert_eq!(server["metadata"]["cost-centre"], "42");
    assert_eq!(server["config_drive"], "True");
    let volumes = &nova.instance("b")?["os-extended-volumes:volumes_attached"];
    assert_eq!(volumes[0]["delete_on_termination"], true);
    Ok(())
}

fn only_a_throttled_creation_is_repeated(nova: &mut Provider, cloud: &Cloud) -> anyhow::Result<()> {
    // The first listing after each request is empty, which must not lead to another request.
    nova.call(json!(["set_lag", 1]))?;
    for (name, fault, expected) in [("c", "throttle", 2), ("d", "drop", 1), ("e", "5xx", 1)] {
        let before = nova.requests()?[CREATE].as_u64().unwrap_or_default();
        nova.call(json!(["inject", CREATE, [fault]]))?;
        cloud.run(&format!("saltern machine create web {name} --async"))?;
        assert_eq!(nova.requests()?[CREATE], before + expected, "{fault}");
    }

    assert_eq!(nova.names()?, ["a", "b", "c", "d", "e"]);
    Ok(())
}
