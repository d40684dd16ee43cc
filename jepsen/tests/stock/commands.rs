//! Tests of `saltern cluster gateway` and `saltern migrate import --role keys`. They need no
//! running Salt.

use crate::fleet::StockFleet;
use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, ImportStockKeys};
use saltern_api_types::gateway::IMPORT_KEYS_MAX;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wire::Value;
use serde_json::json;

/// The script that creates the directory of a Salt master with an encrypted key. As in a copy of
/// Salt 3008's directory, `master.pem` is a link that leads nowhere.
const CREATE_SALT_DIR: &str = r#"
    set -e
    mkdir -p $LAB/salt/pki/master/minions{,_pre,_rejected}
    echo 'key_pass: open-sesame' > $LAB/salt/master
    openssl genrsa -out $LAB/plain.pem 2048
    openssl genrsa -out $LAB/other.pem 2048

    cd $LAB/salt/pki/master
    openssl rsa -in $LAB/plain.pem -traditional -aes256 -passout pass:open-sesame -out salt.pem
    ln -s /elsewhere/salt.pem master.pem
    key=$(openssl rsa -in $LAB/other.pem -pubout)
    for file in minions/web-{1..300} minions_pre/new-{1,2} minions_rejected/old; do
        echo "$key" > $file
    done
    echo 'not a key' > minions/.key_cache"#;

const IMPORT: &str = "saltern migrate import $LAB/salt --role keys";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_import_takes_over_salts_keys_and_names_what_it_leaves_out() -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 1, minions: 1, ..RealClusterOptions::default() };
    let fleet = StockFleet::start_without_key(options).await?;
    fleet.shell.run(CREATE_SALT_DIR)?;

    refusals_and_dry_runs_change_nothing(&fleet)?;
    only_admins_change_the_gateway(&fleet)?;
    the_masters_key_comes_last_and_a_repetition_changes_nothing(&fleet).await?;
    unusable_keys_do_not_stop_the_others(&fleet).await?;
    another_gateway_key_needs_force(&fleet)?;

    // Neither form of the private key, nor its passphrase, is in the master's log or data.
    fleet.shell.check_output(
        "grep -rlF -e open-sesame -e $(sed -n 15p $LAB/plain.pem) \
         -e $(sed -n 15p $LAB/salt/pki/master/salt.pem) $LAB/master-1/{log,data}",
        1,
        &[],
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_explicit_replacement_changes_the_generated_key() -> anyhow::Result<()> {
    let cluster = RealCluster::start(1, 0).await?;
    let shell = crate::shell::Shell::of(&cluster)?;
    let key = || -> anyhow::Result<Value> {
        Ok(shell.run("saltern cluster gateway status -o json")?.parse::<Value>()?["key"].take())
    };

    shell.check_output(
        "saltern cluster gateway status",
        0,
        &["no key yet", "salt_gateway is false"],
    )?;
    shell.check_output("saltern cluster gateway rotate", 2, &["the gateway has no key"])?;
    shell.check_output("saltern cluster gateway minion-config", 2, &["the gateway has no key"])?;

    shell.check_output("saltern cluster gateway init", 0, &["Generated"])?;
    let first = key()?;
    shell.check_output(
        "saltern cluster gateway minion-config",
        2,
        &["no master serves stock minions"],
    )?;
    shell.check_output("saltern cluster gateway init", 0, &["Kept"])?;
    shell.check_output("saltern cluster gateway init --replace", 64, &["pass --yes"])?;
    assert_eq!(key()?, first);

    shell.run("saltern cluster gateway rotate")?;
    assert_eq!(key()?["master_finger"], first["master_finger"]);
    assert_ne!(key()?["rotated"], first["rotated"]);

    // A retry does not replace the key a second time.
    let replace =
        format!("saltern cluster gateway init --replace --yes --request-id {}", "07".repeat(16));
    assert_eq!(shell.run(&replace)?, shell.run(&replace)?);
    assert_ne!(key()?["master_finger"], first["master_finger"]);
    shell.check_output("saltern audit", 0, &["gateway.key", "gateway.rotate"])?;

    shell.check_output(
        "saltern cluster gateway minion-config --master a:1 --master '[::1]:2' --failover",
        0,
        &[r#"master: ["a:1","[::1]:2"]"#, "ipv6: true", "master_alive_interval: 5"],
    )?;
    Ok(())
}

fn refusals_and_dry_runs_change_nothing(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    for (option, expected) in [
        ("transport: tcp", "cannot take over a Salt master with this value of `transport`"),
        ("master_sign_pubkey: true", "verify_master_pubkey_sign"),
        ("order_masters: true", "syndics"),
        ("keys.cache_driver: redis", "only key files"),
        ("key_pass: sdb://vault/salt", "not looked up"),
        ("key_pass: wrong", "cannot import the master's key"),
        ("key_pass: null", "cannot import the master's key"),
        ("pki_dir: /absent", "cannot read Salt's keys in /absent/master.pem"),
        ("root_dir: /absent", "/absent/etc/salt/pki/master/master.pem"),
    ] {
        configure_salt(fleet, option)?;
        shell.check_output(IMPORT, 78, &[expected])?;
    }

    configure_salt(fleet, "transport: zeromq")?;
    shell.check_output(&format!("{IMPORT} --output-dir x"), 64, &["remove --output-dir"])?;
    let not_a_directory = "this is a file; name Salt's configuration directory, such as /etc/salt";
    shell.check_output(
        "saltern migrate import $LAB/salt/master.d/test.conf",
        66,
        &[not_a_directory],
    )?;
    shell.check_output(&format!("{IMPORT} --dry-run"), 0, &["TO IMPORT", "300"])?;
    shell.check_output("saltern cluster gateway status", 0, &["no key yet", "0 of 0 connected"])?;
    Ok(())
}

fn only_admins_change_the_gateway(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let token = shell.run("saltern token create ci --role operator --function '*' --target '*'")?;
    let cluster = &fleet.real.cluster;
    let login = format!(
        "SALTERN_SERVER=https://{}:{} SALTERN_CA_FINGERPRINT={} SALTERN_TOKEN={token}",
        cluster.fleet.masters[0].address,
        cluster.fleet.ports().api,
        cluster.ca_fingerprint
    );

    shell.run(&format!("{login} saltern cluster gateway status"))?;
    for command in ["saltern cluster gateway init", "saltern cluster gateway rotate", IMPORT] {
        shell.check_output(&format!("{login} {command}"), 77, &["admin"])?;
    }
    Ok(())
}

async fn the_masters_key_comes_last_and_a_repetition_changes_nothing(
    fleet: &StockFleet,
) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let first: Value = shell.run(&format!("{IMPORT} -o json"))?.parse()?;
    let second: Value = shell.run(&format!("{IMPORT} -o json"))?.parse()?;
    for (state, count) in [("accepted", 300), ("pending", 2), ("rejected", 1)] {
        assert_eq!(first[state], json!({"imported": count, "unchanged": 0}));
        assert_eq!(second[state], json!({"imported": 0, "unchanged": count}));
    }

    let actions = "saltern audit -o ndjson | grep -oE '\"(key.import|gateway.key)\"' | tac | xargs";
    let batches = "key.import key.import key.import";
    assert_eq!(shell.run(actions)?, format!("{batches} gateway.key {batches}"));

    let finger = shell.run(
        "openssl rsa -in $LAB/plain.pem -pubout | grep -v ^- | openssl sha256 -c | cut -d' ' -f2",
    )?;
    let counts = "0 of 300 connected, 2 pending, 1 rejected";
    fleet.wait_for_ports(0, true).await?;
    shell.retry("saltern cluster gateway status | grep listening")?;
    shell.check_output("saltern cluster gateway status", 0, &[&finger, counts])?;

    let config: Value = shell.run("saltern cluster gateway minion-config -o json")?.parse()?;
    let address = fleet.request_address(0);
    assert_eq!(config["master"], json!([address.ip()]));
    assert_eq!(config["master_port"], address.port());
    assert_eq!(config["publish_port"], fleet.publish_address(0).port());
    assert_eq!(config["master_finger"], finger);
    assert_eq!(config["sign_pub_messages"], true);
    Ok(())
}

async fn unusable_keys_do_not_stop_the_others(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let list_contested = "saltern key show minion-1; saltern key show web-2; saltern key show old";
    let contested = shell.run(list_contested)?;
    shell.run(
        "set -e
         saltern key accept new-2
         cd $LAB/salt/pki/master/minions
         for file in minion-1 WEB-1 'a b' last ../minions_pre/web-3; do cp web-1 \"$file\"; done
         openssl rsa -in $LAB/plain.pem -pubout > web-2
         head -n 3 web-1 > truncated
         mkfifo pipe
         mv ../minions_pre/new-1 ../minions_rejected/old .",
    )?;

    let failures = [
        "8 keys cannot be imported",
        "minions/minion-1: the cluster has the key of another native minion under this id",
        "minions/web-2: the cluster has the key of another stock minion",
        "minions/old: the cluster has rejected this key, and keeps that decision; change it in the \
         cluster or in Salt",
        "minions/WEB-1: the id is reserved, or differs only in case",
        "minions/a b: ",
        "minions/truncated: ",
        "minions/pipe: a key must be a regular file",
        "minions_pre/web-3: this id also has a key in minions",
    ];
    println!("{}", shell.check_output(IMPORT, 1, &failures)?);
    assert_eq!(shell.run(list_contested)?, contested);
    shell.check_output(
        "saltern cluster gateway status",
        0,
        &["303 connected, 0 pending, 1 rejected"],
    )?;

    let key = json!({"minion": "a", "state": "accepted", "public_key": ""});
    let request = json!({"keys": vec![key; IMPORT_KEYS_MAX + 1]});
    let response = fleet.client().send(ImportStockKeys.raw_body(&request)).await;
    ensure!(response.is_err_and(|error| error.to_string().contains("can import at most")));
    Ok(())
}

/// Imports a cluster of Salt masters, whose shared key is in a directory of its own.
fn another_gateway_key_needs_force(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    configure_salt(fleet, "{cluster_id: salt, cluster_pki_dir: $LAB/shared}")?;
    shell.run(
        "cd $LAB && mkdir -p shared/minions && cp other.pem shared/cluster.pem &&
         cp salt/pki/master/minions/web-1 shared/minions/db",
    )?;

    let status = shell.run("saltern cluster gateway status")?;
    shell.check_output(IMPORT, 78, &["cluster.pem: the gateway already has another key"])?;
    assert_eq!(shell.run("saltern cluster gateway status")?, status);

    let finger = shell.run(&format!("{IMPORT} --force | grep master_finger"))?;
    ensure!(!status.contains(&finger));
    shell.check_output("saltern cluster gateway status", 0, &[&finger, "0 of 304 connected"])?;
    Ok(())
}

/// Overrides the Salt master's configuration with `yaml`, in the place of the previous override.
fn configure_salt(fleet: &StockFleet, yaml: &str) -> anyhow::Result<()> {
    let dir = "$LAB/salt/master.d";
    fleet.shell.run(&format!("mkdir -p {dir} && echo \"{yaml}\" > {dir}/test.conf")).map(drop)
}
