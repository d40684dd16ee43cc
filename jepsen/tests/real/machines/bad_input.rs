//! Mistakes in maps and profiles, refusals of a provider, and changes that need confirmation or a
//! permission.

use super::fixture::{Cloud, PROFILES, TOKEN, answering};
use saltern_api_types::endpoints::{Endpoint, StartMachineOperation};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_is_refused_with_its_place_before_anything_is_created() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    let large = format!("bad: {{extends: web, grains: {{a: {}}}}}", "x".repeat(17_000));
    cloud.write("map", "bare: [good]\nbad: [other]")?;
    for (profile, parts) in [
        ("bad: {extends: bare, imgae: x}", ["cloud.profiles", "imgae"]),
        ("bad: {extends: worse}\nworse: {extends: bad}", ["cloud.profiles", "worse"]),
        (large.as_str(), ["other", "16 KiB"]),
        ("", ["other", "no cloud minion serves a profile"]),
    ] {
        cloud.write("cloud.profiles", &format!("{PROFILES}{profile}"))?;
        cloud.check("saltern machine apply map", 1, &parts)?;
    }

    for (map, code, part) in [
        ("bare: [a]\nweb: [a]", 64, "map: profile web, machine a: the machine is named twice"),
        ("bare:\n  a: {}\n  a: {}", 64, "map:3"),
        ("bare: [good, ../a]", 64, "map: profile bare: the machine name \"../a\" is not a host"),
        ("bare:\n  - {{ nothing }}", 64, "map:2"),
        ("bare: [{a: {requires: b}}]", 64, "a requires b, which is not in the map"),
        ("bare: []", 64, "the map names no machine"),
        ("bare: [good, {a: {imgae: x}}]", 1, "imgae"),
        ("bare: [good, minion-1]", 1, "has a minion key, but is not a machine of this cluster"),
    ] {
        cloud.write("map", map)?;
        cloud.check("saltern machine apply map", code, &[part])?;
    }
    cloud.check("saltern machine create bare 'a;reboot'", 64, &["is not a host name"])?;

    // The masters do not rely on the command line to check names.
    let request = json!({"apply": {"machines": [{"name": "a_b", "profile": "bare"}]}});
    let mut client = cloud.test_cluster.cluster.client(0);
    let refused = client.send(StartMachineOperation.raw_body(&request)).await;
    assert!(refused.unwrap_err().to_string().contains("is not a host name"));

    // Keys for logging in are no mistake.
    let login = "old: {extends: bare, ssh_username: admin, private_key: /etc/salt/key.pem}";
    cloud.write("cloud.profiles", &format!("{PROFILES}{login}"))?;
    cloud.write("map", "old: [a]")?;
    cloud.check("saltern machine plan map", 0, &["ssh_username", "private_key", "1 to create"])?;

    // A lookup in the pillar gives its default, but not in silence.
    cloud.write("names.jinja", "\n{% set names = salt['pillar.get']('names', ['a']) %}")?;
    cloud.write("map", "{% from 'names.jinja' import names %}\nbare: {{ names | json }}")?;
    let parts = ["names.jinja:2: a local map has no pillar", "1 to create"];
    cloud.check("saltern machine plan map", 0, &parts)?;

    assert!(cloud.instances()?.is_empty());
    cloud.check("saltern machine list --cached", 0, &["No machines found."])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_of_the_provider_fails_only_its_machine() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;

    // The provider also throttles the first listing, which fails no machine.
    cloud.write("instances/busy", "")?;
    cloud.write("map", "bare: [a, {b: {image: debian-2}}, c]")?;
    cloud.check(
        "saltern machine apply map",
        1,
        &["ERROR: b: ", "debian-2", "2 created, 1 failed"],
    )?;
    assert_eq!(cloud.instances()?, ["a", "c"]);
    cloud.run(
        "saltern doctor --no-local | grep 'b: machines: the creation of the machine failed'",
    )?;

    // The corrected machine is created, and the sixth exceeds the quota.
    cloud.write("map", "bare: [a, b, c, d, e, f]")?;
    let parts = ["ERROR: f: ", "quota", "3 created, 1 failed, 2 unchanged"];
    cloud.check("saltern machine apply map --serial", 1, &parts)?;

    // With wrong credentials, the machines are not taken for gone.
    cloud.write("instances/token", "another")?;
    cloud.check("saltern machine create bare g", 1, &["ERROR: g: ", "token"])?;
    let list = cloud.json("saltern machine list -o json", 1)?;
    assert_eq!(list["machines"][0]["instances"][0]["name"], "a");
    assert_eq!(list["orphans"], json!([]));
    cloud.check("saltern machine prune --yes", 1, &["token"])?;
    cloud.run("saltern doctor --no-local | grep 'orphans may go unnoticed'")?;
    assert_eq!(cloud.instances()?, ["a", "b", "c", "d", "e"]);

    // If the cloud minion cannot report at all, the state of its machines is not known.
    cloud.write("instances/token", TOKEN)?;
    cloud.check("saltern machine list", 0, &["running"])?;
    cloud.write("cloud.profiles", "[")?;
    assert!(!cloud.check("saltern machine list", 1, &["unknown"])?.contains("running"));

    // The events include the arguments and the returns of all jobs.
    cloud.run("saltern event list --limit 1000 -o json > $LAB/events; grep quota $LAB/events")?;
    cloud.check(&format!("grep -rl {TOKEN} $LAB"), 1, &[])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_maps_and_destruction_are_listed_and_need_confirmation() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    cloud.run("saltern machine create bare a b --island test && saltern machine create bare z")?;
    cloud.write("large", "bare: [a, {% for n in range(101) %}n{{ n }},{% endfor %}]")?;
    cloud.write("small", "bare: [a, c]")?;
    cloud.write("wrong", "bare: [a, {c: {image: debian-2}}]")?;

    let hard = "saltern machine apply small --island test --hard";
    for (line, listed, question) in [
        ("saltern machine apply large", "create   n100", "101 machines will be created"),
        (hard, "destroy  b", "1 machine will be created, and 1 destroyed"),
        ("saltern machine destroy --island test", "  a\n  b\n", "2 machines will be destroyed"),
        ("saltern machine destroy --map small", "  a\n", "1 machine will be destroyed"),
        ("saltern machine forget z", "  z\n", "1 machine will be forgotten"),
    ] {
        cloud.check(line, 64, &[listed, question, "pass --yes"])?;
    }
    cloud.check(&answering("n", hard), 1, &["nothing was changed"])?;
    cloud.check("saltern machine plan small --island test --hard", 0, &["1 to destroy"])?;
    let failing = "saltern machine apply wrong --island test --hard --yes";
    cloud.check(failing, 1, &["1 kept", "are kept until you apply it again"])?;
    assert_eq!(cloud.instances()?, ["a", "b", "z"]);

    cloud.check(&answering("y", hard), 0, &["1 created, 1 destroyed, 1 unchanged"])?;
    assert_eq!(cloud.instances()?, ["a", "c", "z"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creating_and_destroying_are_separate_permissions_and_are_audited() -> anyhow::Result<()> {
    let cloud = Cloud::start(1).await?;
    cloud.run("saltern token create creator --role operator --create-machine 'ci-*' > creator")?;
    cloud.run("saltern token create remover --role operator --destroy-machine 'ci-*' > remover")?;

    for (token, arguments, code) in [
        ("remover", "create bare ci-1", 77),
        ("creator", "create bare ci-1 db-1", 77),
        ("creator", "create bare ci-1 ci-2", 0),
        ("creator", "destroy ci-2 --yes", 77),
        ("remover", "destroy ci-1 --yes", 0),
    ] {
        cloud.check(&format!("saltern --token-file {token} machine {arguments}"), code, &[])?;
    }

    cloud.run("saltern token create reader --role viewer > reader")?;
    cloud.check("saltern --token-file reader machine list", 77, &["pass --cached"])?;
    cloud.check("saltern --token-file reader machine list --cached", 0, &["ci-2"])?;

    assert_eq!(cloud.instances()?, ["ci-2"]);
    cloud.run("saltern audit --limit 100 | grep creator | grep machine.apply | grep ci-2")?;
    cloud.run("saltern audit --limit 100 | grep remover | grep machine.destroy | grep ci-1")?;
    Ok(())
}
