//! Tests of pillar data from real Vault, sops, gpg and HTTP sources, and of secrets across key
//! rotation, removal of a master, recovery and restore.

use crate::states::pillar::{PillarLab, call_until_rendered};
use crate::support::backup_steps::{master_command, restore_backup};
use anyhow::{Context, Result, ensure};
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealClusterOptions, SETTLE_TIMEOUT, describe_output};
use saltern_states::masters::{Masters, SocketMasters};
use saltern_wire::pillar::{PillarPart, PillarRequest};
use saltern_wire::session::{Call, CallResponse};
use std::fs;
use std::net::TcpListener;
use std::path::Path;

/// The directory into which `ops/setup --all` installs the external pillar tools, such as `vault`.
pub(super) const TOOLS: &str = "${XDG_CACHE_HOME:-$HOME/.cache}/saltern/pillar-tools/bin";

/// Master settings with one external pillar source of each kind. The test replaces `VAULT` and
/// `WEB` with the addresses of its servers.
const SOURCES: &str = "pillar_host_access: true
vault: {url: 'http://VAULT', token_secret: vault/token}
ext_pillar:
  - {cmd_yaml: 'echo \"command: for-%s\"', secret: false}
  - cmd_json: cat $LAB/inventory.json
  - http_json: {url: 'http://WEB/<kernel>/%s', with_grains: true}
  - vault: path=secret/minions/{minion}
  - vault: {conf: 'path=old/{pillar[team]}', nesting_key: nested}
  - vault: path=secret/absent
";

/// A shell script that creates keys and two encrypted pillar files, one for gpg and one for sops.
const ENCRYPT: &str = r#"set -e; cd $LAB; mkdir -p -m 700 keys pillar; export GNUPGHOME=$LAB/keys
gpg -q --batch --passphrase '' --quick-gen-key pillar future-default
{ printf '#!yaml|gpg\ngpg:\n  - |\n'; echo from-gpg | gpg -qear pillar | sed 's/^/    /'; } > pillar/gpg.sls
age-keygen -o keys/age.txt
echo 'encrypted: from-sops' | sops -e --input-type yaml --output-type yaml --age $(age-keygen -y keys/age.txt) /dev/stdin > pillar/sops.sls"#;

/// A shell script that stores test data in Vault and gives the cluster a token to read it.
const FILL_VAULT: &str = r#"set -e; vault secrets enable -path=old -version=1 kv; vault kv put old/blue first=from-kv1
echo 'path "secret/data/*" { capabilities = ["read"] }
path "old/*" { capabilities = ["read"] }' | vault policy write pillar -
vault token create -policy=pillar -field=token | saltern secret set vault/token"#;

/// An unencrypted pillar file that runs a command on the master and reads the mine.
const PLAIN: &str = "host: {{ salt['cmd.run']('echo from-host') }}
mined: {{ salt.saltutil.runner('mine.get', tgt='*', fun='word') | json }}";

/// Checks that the pillar merges values from every kind of source (gpg, sops, commands, the mine,
/// HTTP and Vault), and that a failing source stops a state run with an error that names it.
///
/// `$LAB` is the test's directory. `lab.push` writes files and pushes their tree. `check_output`
/// takes a command, its expected exit code and texts that it must print. A command that begins with
/// `!` is expected to fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_external_source_is_merged_and_one_that_fails_stops_the_run() -> Result<()> {
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    let path = lab
        .run(&format!("test -x {TOOLS}/vault && echo {TOOLS}:$PATH"))
        .context("run ops/setup --all")?;

    // Start a Vault server and a web server on free ports.
    let free_address =
        || TcpListener::bind((lab.test_cluster.cluster.fleet.masters[0].address, 0))?.local_addr();
    let vault = free_address()?;
    let web = free_address()?;

    let dir = lab.test_cluster.dir.path().to_owned();
    let tools = format!("export PATH={path} VAULT_ADDR=http://{vault} VAULT_TOKEN=root");
    let serve = |line: String| {
        Process::start(
            "server",
            Path::new("bash"),
            &["-c".into(), format!("{tools}; exec {line}")],
            &dir,
            &Default::default(),
        )
    };

    let server = serve(format!(
        "vault server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address={vault}"
    ))?;
    let _web = serve(format!(
        "python3 -m http.server -d {}/www -b {} {}",
        dir.display(),
        web.ip(),
        web.port()
    ))?;

    // Give each source a value that shows where it came from.
    lab.write("www/Linux/minion-1", r#"{"web": "from-http"}"#)?;
    lab.write("prod/top.sls", "prod: {'*': [stage]}")?;
    lab.write("prod/stage.sls", "stage: from-prod")?;
    lab.write("inventory.json", r#"{"team": "blue"}"#)?;
    lab.retry(&format!(
        "{tools}; curl -f http://{web} && vault kv put secret/minions/minion-1 second=from-kv2"
    ))?;
    lab.run(&format!("{tools}; {ENCRYPT}\n{FILL_VAULT}"))?;

    // Pillar from a watched directory and from sops works without `pillar_host_access`.
    lab.test_cluster.cluster.fleet.masters[0].environment.extend([("PATH".into(), path)]);
    configure(&mut lab, 0, "gpg_keydir: $LAB/keys\npillar_roots: {prod: [$LAB/prod]}\n").await?;
    lab.retry("saltern pillar show minion-1 | grep from-prod")
        .context("the top file of a watched directory counts")?;
    lab.push("pillar", &[("top.sls", "base: {'*': [sops]}")])?;
    lab.check_output("saltern pillar show minion-1", 0, &["encrypted", "(secret)"])
        .context("without pillar_host_access")?;

    // With all sources configured, the minion's pillar has a value from each.
    configure(
        &mut lab,
        0,
        &SOURCES.replace("VAULT", &vault.to_string()).replace("WEB", &web.to_string()),
    )
    .await?;
    lab.run("salt minion-1 mine.send word from-mine mine_function=test.echo")?;
    lab.push("pillar", &[("top.sls", "base: {'*': [gpg, sops, plain]}"), ("plain.sls", PLAIN)])?;

    let expected_values = [
        "from-gpg",
        "from-sops",
        "from-host",
        "from-mine",
        "for-minion-1",
        "from-http",
        "from-kv2",
        "from-kv1",
    ];

    // Values that may be secret are masked in returns, so a state writes the pillar to a file.
    let dump = "$LAB/dump: {file.serialize: [serializer: json, dataset: {{ pillar | json }}]}";
    lab.push("salt", &[("dump.sls", dump)])?;
    lab.check_output(
        "salt minion-1 state.apply dump > /dev/null && cat $LAB/dump",
        0,
        &expected_values,
    )?;

    lab.check_output(
        "salt minion-1 pillar.items unmask=True | tee $LAB/shown; \
         lacks 'from-(gpg|sops|http|kv)' cat $LAB/shown",
        0,
        &["(secret)", "from-host", "for-minion-1"],
    )?;
    lab.check_output("saltern pillar explain minion-1 nested:first", 0, &["ext_pillar 5 (vault)"])?;

    // A value that changes in Vault is visible at once.
    lab.check_output(
        &format!(
            "{tools}; vault kv put old/blue first=newer; \
             salt minion-1 pillar.get nested unmask=True"
        ),
        0,
        &["newer"],
    )?;

    // Oversized data and a crash of the renderer are reported as errors. The first file repeats a
    // string of 1 MB through YAML aliases. The second asks Jinja for an impossibly long string.
    lab.push("pillar", &[("plain.sls", "a: &a {{ 'x' * 1000000 }}\nb: [{{ '*a, ' * 17 }}]")])?;
    lab.check_output("! salt minion-1 pillar.ls", 0, &["; serve large data as salt:// files"])?;
    lab.push("pillar", &[("plain.sls", "a: {{ 'x'.ljust(2 ** 63 + 1) }}")])?;
    lab.check_output("! salt minion-1 pillar.ls", 0, &["the pillar renderer crashed"])?;
    lab.push("pillar", &[("plain.sls", "")])?;

    // Break the sources from last to first, so that the one just broken is always the first to
    // fail. `fails` runs the shell command `sabotage`, then checks that a state run is refused and
    // that the error names `location` and `reason`.
    let fails = |sabotage: &str, location: &str, reason: &str| {
        lab.check_output(
            &format!("{tools}; cd $LAB; {sabotage}; ! salt minion-1 state.single test.nop x"),
            0,
            &["Pillar failed to render", location],
        )?;
        lab.check_output("! saltern pillar show minion-1", 0, &[location, reason]).map(drop)
    };

    fails(
        r#"echo '{"team": "../secret"}' > inventory.json"#,
        "ext_pillar 5",
        "cannot fill in the placeholder",
    )?;
    fails("echo no-such-token | saltern secret set vault/token", "ext_pillar 4", "status 403")?;
    server.kill();
    fails("true", "ext_pillar 4", "curl failed on the master")?;
    fails("rm www/Linux/minion-1", "ext_pillar 3", "status 404")?;
    fails("echo [] > inventory.json", "ext_pillar 2", "must be a map")?;
    fails("ln -sf /dev/zero inventory.json", "ext_pillar 2", "its output exceeds the limit")?;

    // A source that never finishes, because no process writes to the FIFO.
    lab.check_output(
        "cd $LAB; rm inventory.json; mkfifo inventory.json; ! salt minion-1 pillar.ls",
        0,
        &["ext_pillar 2"],
    )?;

    // Corrupt the encrypted files: rename a key of the sops file, and delete a line of the gpg
    // message.
    fails(
        "sed -i s/^encrypted:/forged:/ pillar/sops.sls; saltern files push --pillar pillar",
        "sops.sls:1",
        "sops failed on the master",
    )?;
    fails(
        "sed -i 6d pillar/gpg.sls; saltern files push --pillar pillar",
        "gpg.sls:",
        "gpg failed on the master",
    )?;
    lab.run("gpgconf --homedir $LAB/keys --kill gpg-agent").map(drop)
}

/// A number of minions that exceeds the number of pillar workers on a master.
const MANY_MINIONS: usize = 10;

/// Checks that external pillar sources run concurrently for different minions, that a repeated
/// request is rendered only once, and that errors and endless templates are contained.
///
/// The source is the shell script `source` in the test's directory `$LAB`, and `$id` is the
/// minion's id. A command that begins with `!` is expected to fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_source_holds_up_no_other_minion_and_a_request_gets_one_rendering() -> Result<()> {
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: MANY_MINIONS,
        ..RealClusterOptions::default()
    })
    .await?;
    configure(
        &mut lab,
        0,
        "pillar_timeout_seconds: 2\next_pillar: [cmd_yaml: 'cd $LAB; id=%s; . ./source']\n",
    )
    .await?;

    // The source returns only once it is running for all minions at the same time.
    lab.write(
        "source",
        &format!(
            "touch in-$id; until test $(ls -d in-* | wc -l) = {MANY_MINIONS}; do sleep .3; done"
        ),
    )?;
    lab.run("salt '*' test.ping && salt '*' pillar.ls")?;

    // The source prints its process id, so equal results mean that it ran only once. Repeating a
    // request must not render again.
    let minion = SocketMasters::new(&lab.test_cluster.cluster.fleet.minions[0].data());
    let request =
        |request_id| Call::Pillar(PillarRequest { asked: request_id, ..PillarRequest::default() });
    lab.write("source", "echo process: $$")?;
    let [first, second, again] =
        [1, 2, 1].map(|request_id| call_until_rendered(&minion, &request(request_id)));
    ensure!(first.is_ok() && first != second && first == again, "{first:?} {second:?} {again:?}");

    // A slow rendering is reported as pending. Polling again returns its failure without running
    // the source a second time.
    lab.write("source", "echo asked >> calls; until test -e go; do sleep .1; done; false")?;
    ensure!(minion.send_and_wait(request(3)) == Ok(CallResponse::Pillar(PillarPart::PENDING)));
    lab.write("go", "")?;
    ensure!(
        call_until_rendered(&minion, &request(3))
            .is_err_and(|cause| cause.to_string().contains("ext_pillar 1"))
            && lab.run("cat $LAB/calls")? == "asked"
    );

    // The error output of a source is shortened, and secrets in it are masked.
    lab.run("echo Zebra7Quartz9 | saltern secret set a --minion minion-1")?;
    lab.write("source", "yes Zebra7Quartz9 | head -300 >&2; false")?;
    let printed =
        lab.check_output("! saltern pillar show minion-1 2>&1", 0, &["(secret) (secret)"])?;
    ensure!(printed.len() < 1500 && !printed.contains(['Z', '9']), "{printed}");

    // A template that never finishes is stopped by the timeout.
    let endless =
        "{% set s = 'x' * 9000000 %}{% for _ in range(99999) %}{% do s.upper() %}{% endfor %}";
    lab.write(
        "pillar/top.sls",
        &format!("{{% if grains.id == 'minion-1' %}}{endless}{{% endif %}}"),
    )?;

    // Retry, because on a busy machine even the syntax check of the push may time out.
    lab.retry("saltern files push --pillar $LAB/pillar")?;
    lab.check_output("! salt minion-1 pillar.ls", 0, &["pillar rendering timed out after 2 s"])
        .map(drop)
}

/// Appends `lines` to a master's configuration file and restarts that master.
pub(super) async fn configure(lab: &mut PillarLab, master: usize, lines: &str) -> Result<()> {
    let config = lab.test_cluster.cluster.fleet.masters[master].config();
    lab.write(&config.to_string_lossy(), &(fs::read_to_string(&config)? + lines))?;
    lab.test_cluster.kill_master(master)?;
    start_and_wait(lab, master).await
}

/// Starts a stopped master and waits until it serves requests.
async fn start_and_wait(lab: &mut PillarLab, master: usize) -> Result<()> {
    lab.test_cluster.start_master(master)?;
    lab.test_cluster.cluster.wait_for_serving(master, SETTLE_TIMEOUT).await?;
    Ok(())
}

/// A pillar file whose result is larger than one session message and differs on every rendering. It
/// also uses the secrets `a` and `b`.
const LARGE: &str = "both: {{ secret('a') }} {{ secret('b') }}
large:
{% for number in range(30) %}
  - {{ salt['random.get_str'](10, 'abcdef') * 5000 }}
{% endfor %}";

/// An SLS file whose first state waits until the file `go` exists. The template of the second state
/// is rendered only after that.
const WAITING_SLS: &str = "touch $LAB/waits; until test -e $LAB/go; do sleep .1; done: cmd.run
$LAB/out: {file.managed: [source: 'salt://out.jinja', template: jinja]}";

/// Checks that secrets in the cluster's encrypted store still reach the pillar after a key
/// rotation, the removal of a master, a recovery and a restore. A state run must keep the pillar
/// with which it began.
///
/// The state `run` creates `$LAB/waits`, waits for `$LAB/go`, and writes both secrets and the size
/// of a large pillar value to `$LAB/out`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_outlive_rotation_removal_recovery_and_restore_and_a_run_keeps_its_pillar()
-> Result<()> {
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 3,
        minions: 1,
        ..RealClusterOptions::default()
    })
    .await?;

    // Set one secret before a key rotation and one after it.
    lab.run(
        "echo value-of-a | saltern secret set a --minion '*' && \
         saltern cluster rotate-secrets --yes",
    )?;
    lab.run(
        "echo former-of-b | saltern secret set b && saltern secret give b --minion 'minion-*'",
    )?;
    lab.push("pillar", &[("top.sls", "base: {'*': [all]}"), ("all.sls", LARGE)])?;
    lab.push(
        "salt",
        &[
            ("run.sls", WAITING_SLS),
            ("out.jinja", "{{ pillar.both }} {{ pillar.large | join | length }}"),
        ],
    )?;

    // Change secret `b` in the middle of a run, then restart the minion and its master. The resumed
    // run must still use the old value.
    lab.start_job("minion-1 state.apply run")?;
    lab.retry("test -e $LAB/waits && echo value-of-b | saltern secret set b")?;
    let minion_master = lab.test_cluster.master_of(0, "minion-1").await?;
    lab.test_cluster.cluster.fleet.minions[0].process.take().context("it runs")?.kill();
    configure(&mut lab, minion_master, "ext_pillar_first: true\n").await?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    lab.retry("touch $LAB/go; grep -x 'value-of-a former-of-b 1500000' $LAB/out")?;

    // `configure` restarted that master with a changed pillar setting, which `doctor` must report.
    lab.retry("saltern doctor --no-local | grep 'pillar settings differ'")?;

    // New runs get the new value, also after a master is removed.
    let check_secrets_arrive = "rm $LAB/out; salt minion-1 state.apply run queue=True && \
                  grep -x 'value-of-a value-of-b 1500000' $LAB/out";

    // The removal is refused until the leader has heard from the restarted master again.
    lab.retry(
        "output=$(saltern cluster remove master-3 --yes 2>&1) && echo \"$output\" | grep 'could \
         read these secrets, so consider changing them with .saltern secret set.: a, b'",
    )?;
    lab.run(check_secrets_arrive)?;
    lab.run("saltern backup save $LAB/archive")?;

    // The secrets survive recovery from a lost quorum.
    let cluster = lab.test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value.cluster;
    (0..3).try_for_each(|master| lab.test_cluster.kill_master(master))?;
    let cluster = cluster.to_string();
    let root_key = lab.test_cluster.cluster.fleet.root_key_arguments();
    let arguments =
        [["recover", "apply", "--confirm", &cluster], root_key.each_ref().map(String::as_str)]
            .concat();
    let recovered = master_command(&lab.test_cluster, 0, &arguments)?;
    ensure!(recovered.status.success(), "{}", describe_output(&recovered));

    start_and_wait(&mut lab, 0).await?;
    lab.run(check_secrets_arrive)?;

    // They also survive a restore from the backup.
    let archive = lab.test_cluster.dir.path().join("archive");
    let data = lab.test_cluster.cluster.fleet.masters[0].data();
    lab.test_cluster.kill_master(0)?;
    fs::remove_dir_all(&data)?;
    restore_backup(&lab.test_cluster, 0, &archive)?;
    start_and_wait(&mut lab, 0).await?;
    lab.run(check_secrets_arrive)?;
    lab.check_output(
        "saltern secret delete b --yes; ! salt minion-1 state.apply run",
        0,
        &["all.sls:1: secret 'b' does not exist"],
    )?;

    // A practice restore has no root key, so it cannot decrypt the secrets.
    lab.test_cluster.kill_master(0)?;
    fs::remove_dir_all(&data)?;
    let practice_restore = master_command(
        &lab.test_cluster,
        0,
        &["restore", &archive.to_string_lossy(), "--practice"],
    )?;
    ensure!(practice_restore.status.success(), "{}", describe_output(&practice_restore));
    start_and_wait(&mut lab, 0).await?;

    lab.check_output(
        "saltern doctor --no-local",
        1,
        &["cannot decrypt the secret a", "cannot decrypt the secret b"],
    )
    .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_does_not_start_if_the_mine_is_unreachable() -> Result<()> {
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    let sls =
        "{% do salt['cmd.shell']('touch $LAB/waits; until test -e $LAB/go; do sleep .1; done') %}
touch $LAB/started{{ salt['mine.get']('*', 'word') | join }}: cmd.run";
    lab.push("salt", &[("peers.sls", sls)])?;
    let jid = lab.start_job("minion-1 state.apply peers")?;
    lab.retry("test -e $LAB/waits")?;

    // Kill the master while the template waits, so that its `mine.get` gets no reply.
    lab.test_cluster.kill_master(0)?;
    lab.retry(&format!(
        "touch $LAB/go; ls {}/outbox | grep {jid}",
        lab.test_cluster.cluster.fleet.minions[0].data().display()
    ))?;
    start_and_wait(&mut lab, 0).await?;
    lab.retry(&format!(
        "saltern job show {jid} | grep 'peers.sls:2: mine.get: .*timed out waiting for a master'"
    ))?;
    lab.run("! test -e $LAB/started").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cache_gives_a_stale_answer_in_long_random_sequences() -> Result<()> {
    crate::states::pillar::caches::check_long_sequences().await
}
