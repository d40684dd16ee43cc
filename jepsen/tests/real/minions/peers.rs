//! Minions that call each other with `publish.*`, from jobs, templates, states and stock Salt.

use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};

const PERMISSIONS: &str = r"
peer:
  minion-1:
    - minion-2: [test.echo, file.file_exists, x509.sign_remote_certificate]
peer_run:
  minion-2: [match.compound_matches]
";

/// A state that waits for a file on the other minion, and a template that calls that minion.
const WAITING: &str = "
wait:
  test.fail_without_changes:
    - unless:
      - fun: publish.publish
        args: [minion-2, file.file_exists, '$LAB/ready']
        get_return: minion-2
    - retry: {attempts: 120, interval: 1}

{{ salt['publish.publish']('minion-2', 'test.echo', 'greeted', timeout=60)['minion-2'] }}:
  test.nop: [require: [wait]]
";

/// Creates a certificate authority, and the two signing policies that use it.
const AUTHORITY: &str = "
x509_signing_policies:
{% for policy, minions in [('own', 'L@minion-1'), ('foreign', 'db-*')] %}
  {{ policy }}:
    - minions: {{ minions }}
    - signing_private_key: $LAB/ca.key
    - signing_cert: $LAB/ca.crt
{% endfor %}
";

const CERTIFICATE: &str = "
wait:
  loop.until_no_eval:
    - name: publish.publish
    - args: [minion-2, file.file_exists, '$LAB/ca.crt']
    - expected: {minion-2: true}

$LAB/web.crt:
  x509.certificate_managed:
    - ca_server: minion-2
    - signing_policy: own
    - private_key: $LAB/web.key
    - CN: web.example.com
";

/// Writes `text` to the file `path` in the cluster's directory, which `$LAB` stands for.
fn write(test_cluster: &RealCluster, path: &str, text: &str) -> anyhow::Result<()> {
    let dir = test_cluster.dir.path();
    Ok(std::fs::write(dir.join(path), text.replace("$LAB", &dir.display().to_string()))?)
}

/// Starts two minions with the configuration `minion_extra`, and pushes [`PERMISSIONS`].
async fn start(minion_extra: String) -> anyhow::Result<(RealCluster, Shell)> {
    let options = RealClusterOptions { masters: 1, minions: 2, minion_extra, ..Default::default() };
    let test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;

    write(&test_cluster, "peers.yaml", PERMISSIONS)?;
    shell.run("mkdir $LAB/tree $LAB/pillar && saltern automation push $LAB/peers.yaml --yes")?;
    Ok((test_cluster, shell))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_waits_for_another_minion_and_no_secret_is_published() -> anyhow::Result<()> {
    let (test_cluster, shell) = start(String::new()).await?;
    write(&test_cluster, "tree/waiting.sls", WAITING)?;
    shell.run("saltern files push $LAB/tree")?;

    // The file appears only after the state has asked for it twice.
    let jid = shell.start_job("minion-1 state.apply waiting")?;
    shell.retry("test $(saltern job list | grep -c file.file_exists) -ge 2")?;
    shell.run("touch $LAB/ready")?;
    shell.retry(&format!("saltern job show {jid} -o json | grep 'test_|-greeted'"))?;
    shell.check_output("saltern audit", 0, &["minion minion-1"])?;

    // `salt-call` goes through the running minion.
    let config = test_cluster.cluster.fleet.minions[0].config();
    let call = "salt-call publish.publish minion-2 test.echo called timeout=60 | grep called";
    let output = shell.command(call).env("SALTERN_MINION_CONFIG", config).output()?;
    ensure!(output.status.success(), "{}", describe_output(&output));

    // Fetching the pillar makes the secret known to the minion.
    write(&test_cluster, "pillar/top.sls", "base: {minion-1: [own]}")?;
    write(&test_cluster, "pillar/own.sls", "password: {{ secret('password') }}")?;
    shell.run("printf hunter2hunter2 | saltern secret set password --minion minion-1")?;
    shell.run("saltern files push --pillar $LAB/pillar && saltern run minion-1 pillar.items")?;
    let leak = "saltern run minion-1 publish.publish minion-2 test.echo hunter2hunter2";
    shell.check_output(leak, 1, &["because an argument contains a secret"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_peers_job_has_salts_keywords_and_a_denied_call_fails() -> anyhow::Result<()> {
    let (test_cluster, shell) = start(String::new()).await?;
    write(&test_cluster, "peers.yaml", "peer: {minion-1: [test.kwarg]}")?;
    shell.run("saltern automation push $LAB/peers.yaml --yes")?;

    let allowed = "saltern run minion-1 publish.publish minion-2 test.kwarg arg=a=b timeout=60";
    shell.check_output(allowed, 0, &["__pub_arg", "__pub_jid", "__pub_tgt_type"])?;
    shell.run("! saltern run minion-2 test.kwarg __pub_jid=forged | grep -x ' *forged'")?;
    shell.check_output("saltern run minion-1 publish.publish minion-2 test.ping", 1, &[]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_returns_before_its_minion_deletes_its_key() -> anyhow::Result<()> {
    let (_test_cluster, shell) = start(String::new()).await?;
    let revoke = "saltern run minion-2 saltutil.revoke_auth";

    shell.run("saltern config set allow_minion_key_revoke false")?;
    shell.check_output(revoke, 1, &["allow_minion_key_revoke"])?;

    shell.run("saltern config set allow_minion_key_revoke true")?;
    shell.check_output(revoke, 0, &["minion-2"])?;
    shell.retry("saltern audit -o table | grep key.delete | grep 'minion minion-2'").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salts_x509_module_gets_a_certificate_from_another_minion() -> anyhow::Result<()> {
    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/salt/setup");
    let installed = std::process::Command::new(setup).output()?;
    ensure!(installed.status.success(), "{}", describe_output(&installed));
    let python = String::from_utf8(installed.stdout)?;
    let (test_cluster, shell) =
        start(format!("salt_bridge: true\nsalt_python: {}\n", python.trim())).await?;

    write(&test_cluster, "tree/certificate.sls", CERTIFICATE)?;
    write(&test_cluster, "pillar/top.sls", "base: {minion-2: [authority]}")?;
    write(&test_cluster, "pillar/authority.sls", AUTHORITY)?;
    shell.run("saltern files push $LAB/tree && saltern files push --pillar $LAB/pillar")?;
    shell.run(
        "cd $LAB && openssl genrsa -out web.key 2048 && openssl req -x509 -newkey rsa:2048 -nodes \
         -subj /CN=authority -keyout ca.key -out ca.crt",
    )?;

    let apply = "saltern run minion-1 state.apply certificate";
    shell.check_output(apply, 0, &["The certificate has been created"])?;
    shell.run("openssl verify -CAfile $LAB/ca.crt $LAB/web.crt")?;
    shell.check_output(apply, 0, &["The certificate is in the correct state"])?;

    // The authority learns from the signed job who asks, and applies its policy.
    let foreign = "saltern run minion-1 x509.get_signing_policy foreign ca_server=minion-2";
    shell.check_output(foreign, 1, &["minion not permitted to use"]).map(drop)
}
