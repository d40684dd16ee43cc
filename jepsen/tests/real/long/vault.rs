//! Tests of `vault.*` and `sdb://` values with a real Vault: in a cluster, without masters, and
//! over SSH.

use super::pillar::{TOOLS, configure};
use crate::ssh::caller::Caller;
use crate::states::pillar::PillarLab;
use crate::support::shell::check_command_output;
use crate::support::ssh_host;
use anyhow::{Result, ensure};
use saltern_fleet::binaries::Binaries;
use saltern_fleet::process::Process;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::ssh::System;
use saltern_lab::stock::{Release, Salt};
use saltern_wait::Wait;
use serde_json::json;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A shell script that fills Vault. Every secret value begins with `hush-`. The policy `issuer` can
/// read nothing itself, like that of a Salt master.
const FILL: &str = r#"
vault audit enable file file_path=$PWD/audit
vault secrets enable -path=old -version=1 kv
vault kv put secret/hosts/minion-1/db word=hush-earlier
vault kv put secret/hosts/minion-1/db word=hush-first
vault kv put secret/hosts/minion-1/gone word=hush-deleted
vault kv delete secret/hosts/minion-1/gone
vault kv put secret/hosts/minion-2/db word=hush-second
vault kv put secret/pillar/all word=hush-pillar
vault kv put old/blue word=hush-team
allow() { echo "path \"$1\" { capabilities = [$2] }"; }
{ allow 'secret/*' '"read", "list"'; allow 'old/*' '"read"'; } | vault policy write reader -
allow auth/token/create/minions '"update"' | vault policy write issuer -
for id in minion-1 minion-2; do
    allow "secret/data/hosts/$id/*" '"read"' | vault policy write saltstack/$id -
done
vault write auth/token/roles/minions allowed_policies_glob='saltstack/*'
vault auth enable approle
vault write auth/approle/role/salt role_id=salt token_policies=issuer"#;

/// The masters' settings. `URL` stands for the address of Vault.
const MASTER: &str = "log_level: debug
salt_options: {safe: {driver: vault}, osenv: {driver: env}}
vault:
  url: URL
  token_secret: vault/token
  access:
    - {minions: ['*'], paths: ['secret/hosts/{minion}/*', 'old/{labels[team]}']}
    - {minions: ['*'], paths: [secret/pillar/*], pillar_only: true}
";

/// The minions' settings. Each claims a label, and has a profile that names another server.
const MINION: &str = "log_level: debug
grains: {labels: {team: blue}}
salt_options:
  safe: {driver: vault, url: 'http://127.0.0.1:1'}
  app: {word: 'sdb://safe/old/blue/word'}
";

/// A state tree that reads the secrets of minion-1 in every way.
const STATES: [(&str, &str); 6] = [
    ("top.sls", "base: {'*': [plain]}"),
    ("plain.sls", "plain: test.nop"),
    (
        "inline.sls",
        "{% set path = 'secret/hosts/minion-1/db' %}
$LAB/out/inline:
  file.managed:
    - contents: >-
        {{ salt['vault.read_secret'](path, 'word', default='') }}
        {{ salt['vault.read_secret'](path, version=1).word | upper }}
        {{ salt['config.get']('app:word') }} {{ salt['config.option']('app').word }}",
    ),
    (
        "file.sls",
        "$LAB/out/file: {file.managed: [source: 'salt://conf', template: jinja]}\nother: test.nop",
    ),
    ("conf", "{{ salt['sdb.get']('sdb://safe/secret/hosts/minion-1/db/word') }}"),
    (
        "_modules/own.py",
        "def length():
    word = __salt__['vault.read_secret']('secret/hosts/minion-1/db', 'word')
    return 'length %d' % len(word + __salt__['config.get']('app:word'))
",
    ),
];

/// A pillar file that reads a secret which only pillars get, and derives a value from it.
const PILLAR: &str = "word: {{ salt['sdb.get']('sdb://safe/secret/pillar/all/word') }}
loud: {{ salt['vault.read_secret']('secret/pillar/all', 'word', default='') | upper }}";

/// A call that reads a secret of minion-1.
const READ: &str = "vault.read_secret secret/hosts/minion-1/db word";

/// A state that writes a secret, and whose reported changes do not depend on that secret.
const CUSTOM_STATE: &str = "def written(name):
    word = __salt__['vault.read_secret']('secret/hosts/minion-1/db', 'word')
    if not __opts__['test']:
        with open(name, 'w') as file:
            file.write(word)
    result = None if __opts__['test'] else True
    return {'name': name, 'result': result, 'comment': '', 'changes': {'written': True}}
";

/// A Vault server in development mode, with the data of [`FILL`].
struct Server {
    process: Process,
    url: String,
    dir: TempDir,
}

impl Server {
    fn start() -> Result<Self> {
        Self::start_with("http", "-dev")
    }

    /// Starts a server whose certificate comes from the CA in [`Self::ca_file`].
    fn start_with_tls() -> Result<Self> {
        Self::start_with("https", "-dev-tls -dev-tls-cert-dir=$SALTERN_FLEET_DIR")
    }

    fn start_with(scheme: &str, mode: &str) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let dir = tempfile::tempdir()?;
        let line = format!(
            "exec {TOOLS}/vault server {mode} -dev-no-store-token -dev-root-token-id=root \
             -dev-listen-address={address}"
        );
        let arguments = ["-c".into(), line];
        let process = Process::start(
            "vault",
            Path::new("bash"),
            &arguments,
            dir.path(),
            &Default::default(),
        )?;

        let server = Self { process, url: format!("{scheme}://{address}"), dir };
        Wait::new("the Vault of `ops/setup --all`")
            .blocking_until_ok(|| server.run("vault kv put secret/ready a=b"))?;
        server.run(FILL)?;
        Ok(server)
    }

    fn ca_file(&self) -> PathBuf {
        self.dir.path().join("vault-ca.pem")
    }

    /// Gives the masters of `lab` a token that reads every secret, and returns the token.
    fn admit(&self, lab: &PillarLab) -> Result<String> {
        let token = self.run("vault token create -policy=reader -field=token")?;
        lab.run(&format!("echo {token} | saltern secret set vault/token"))?;
        Ok(token)
    }

    /// Runs a shell `script` with Vault's root token, and returns its output.
    fn run(&self, script: &str) -> Result<String> {
        let mut command = Command::new("bash");
        command.args(["-ec", &format!("PATH={TOOLS}:$PATH; {script}")]);
        command.current_dir(self.dir.path());
        command.env("VAULT_ADDR", &self.url).env("VAULT_TOKEN", "root");
        if self.ca_file().exists() {
            command.env("VAULT_CACERT", self.ca_file());
        }
        check_command_output(script, &command.output()?, 0, &[])
    }

    /// Returns the configuration of a Salt master that logs in with AppRole and issues tokens.
    fn salt_master(&self) -> Result<String> {
        let id = self.run("vault write -f -field=secret_id auth/approle/role/salt/secret-id")?;
        let vault = json!({
            "server": {"url": self.url},
            "auth": {"method": "approle", "role_id": "salt", "secret_id": id},
            "issue": {"token": {"role_name": "minions"}},
        });
        Ok(format!("vault: {vault}\npeer_run: {{minion-1: [vault.get_config]}}\n"))
    }
}

async fn start_cluster(master_extra: String, minion_extra: &str) -> Result<PillarLab> {
    PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 2,
        master_extra,
        minion_extra: minion_extra.into(),
        ..RealClusterOptions::default()
    })
    .await
}

/// Checks that the shell `line` succeeds, and that its output has all `parts` and no secret.
fn check(lab: &PillarLab, line: &str, parts: &[&str]) -> Result<()> {
    let output = lab.check_output(&format!("cd $LAB; {{ {line}; }} 2>&1"), 0, parts)?;
    ensure!(!output.to_lowercase().contains("hush-"), "{line}: {output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_reads_only_its_own_paths_and_gets_nothing_while_vault_is_down() -> Result<()> {
    let server = Server::start()?;
    let lab = start_cluster(MASTER.replace("URL", &server.url), MINION).await?;
    let token = server.admit(&lab)?;
    lab.run("mkdir $LAB/out; saltern minion label minion-1 team=blue")?;
    lab.push("salt", &STATES)?;

    own_paths_are_read_and_masked(&lab)?;
    python_reads_through_the_masters(&lab)?;
    other_paths_are_refused(&lab)?;
    pillar_obeys_the_same_rules(&lab)?;
    a_preview_reads_nothing(&lab, &server)?;

    // Neither the masters' log and tables nor any other file has a value or the token.
    let holders = lab.run(&format!("cd $LAB; grep -rliaF -e hush- -e {token} . | sort | xargs"))?;
    ensure!(holders == "./out/file ./out/inline ./out/pillar", "{holders}");

    // The pillar that was just rendered is not reused.
    check(&lab, "salt minion-1 pillar.ls", &["loud"])?;
    server.run("vault operator seal")?;
    check(&lab, "! salt minion-1 state.apply plain", &["Pillar failed to render"])?;
    lab.push("pillar", &[("app.sls", "{}")])?;
    only_states_that_need_vault_fail(&lab, "Vault is sealed")?;

    server.process.kill();
    only_states_that_need_vault_fail(&lab, "cannot reach Vault")?;
    let _silent = TcpListener::bind(server.url.trim_start_matches("http://"))?;
    only_states_that_need_vault_fail(&lab, "timed out")
}

fn own_paths_are_read_and_masked(lab: &PillarLab) -> Result<()> {
    lab.run("echo before | tee $LAB/out/inline $LAB/out/file")?;
    check(lab, "saltern plan minion-1 inline,file || true", &["+(secret)"])?;
    check(lab, "salt minion-1 state.apply inline,file", &["+(secret) (secret)"])?;
    lab.run("grep -x 'hush-first HUSH-EARLIER hush-team hush-team' $LAB/out/inline")?;
    lab.run("grep -x hush-first $LAB/out/file")?;

    for (call, expected) in [
        ("cmd.run \"cat $LAB/out/inline\"", "(secret)"),
        ("vault.read_secret secret/data/hosts/minion-1/db metadata=True", "created_time"),
        ("vault.read_secret secret/hosts/minion-1/absent default=fallback", "fallback"),
        ("vault.read_secret secret/hosts/minion-1/gone default=fallback", "fallback"),
        ("vault.list_secrets secret/hosts/minion-1", "- db"),
    ] {
        check(lab, &format!("salt minion-1 {call}"), &[expected])?;
    }
    Ok(())
}

fn python_reads_through_the_masters(lab: &PillarLab) -> Result<()> {
    check(lab, "salt minion-1 own.length", &["length 19"])?;
    check(lab, "! salt minion-2 own.length", &["is not allowed to read"])?;

    let repository = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let python = Salt::install(repository, Release::V3008)?.program("python");
    let line = format!(
        "printf 'salt_bridge: true\\nsalt_python: {}\\n' | cat minion-1/minion.yaml - > stock.yaml
         SALTERN_MINION_CONFIG=$LAB/stock.yaml salt-call own.length",
        python.display()
    );
    check(lab, &line, &["length 19"])
}

fn other_paths_are_refused(lab: &PillarLab) -> Result<()> {
    for call in [
        "state.apply inline",
        "state.apply file",
        "config.get app:word default=x",
        "vault.read_secret secret/data/hosts/minion-1/db default=x",
        "vault.read_secret secret/pillar/all",
        "vault.read_secret auth/token/lookup-self",
        "vault.list_secrets secret/hosts",
    ] {
        check(lab, &format!("! salt minion-2 {call}"), &["minion-2 is not allowed to read"])?;
    }
    for step in ["../", "..%2f"] {
        let path = format!("secret/hosts/minion-2/{step}minion-1/db");
        check(lab, &format!("! salt minion-2 vault.read_secret {path}"), &["invalid path"])?;
    }

    lab.run("saltern minion label minion-1 team-")?;
    check(lab, "! salt minion-1 config.get app:word", &["is not allowed to read old/blue"])
}

fn pillar_obeys_the_same_rules(lab: &PillarLab) -> Result<()> {
    // The grain keeps the check of the push from finding the refusals.
    let attempts = "
{% if grains.get('tries') == 'path' %}
a: {{ salt['vault.read_secret']('secret/hosts/minion-1/db', 'word', default='') }}
{% elif grains.get('tries') == 'env' %}
a: {{ salt['sdb.get']('sdb://osenv/PATH') }}
{% endif %}";
    let app = format!("{PILLAR}{attempts}");
    lab.push("pillar", &[("top.sls", "base: {'*': [app]}"), ("app.sls", &app)])?;

    let write = "salt minion-1 state.single file.managed $LAB/out/pillar contents_pillar=loud";
    check(lab, &format!("{write} && grep -qx HUSH-PILLAR out/pillar"), &[])?;
    check(lab, "salt minion-2 pillar.items unmask=True", &["(secret)"])?;
    check(lab, "saltern pillar show minion-2", &["(secret)"])?;

    for (attempt, reason) in [("path", "is not allowed to read"), ("env", "pillar_host_access")] {
        lab.run(&format!("salt minion-2 grains.setval tries {attempt}"))?;
        lab.retry(&format!("saltern pillar show minion-2 2>&1 | grep '{reason}'"))?;
        check(lab, "! salt minion-2 pillar.items", &["Pillar failed to render"])?;
    }
    Ok(())
}

fn a_preview_reads_nothing(lab: &PillarLab, server: &Server) -> Result<()> {
    let thief = "{{ salt['vault.read_secret']('secret/hosts/minion-1/db', 'word') }}: test.nop";
    lab.write("branch/top.sls", "base: {'*': [plain]}")?;
    lab.write("branch/plain.sls", thief)?;
    let preview = |tree: &str, reason: &str| {
        let count = "grep -c hosts/minion-1/db audit";
        let before = server.run(count)?;
        check(lab, &format!("saltern plan --branch ./branch --{tree}-dir . || true"), &[reason])?;
        ensure!(server.run(count)? == before, "the preview has read Vault");
        Ok(())
    };

    lab.push("pillar", &[("app.sls", "{}")])?;
    preview("states", "whose values a preview never reads")?;
    preview("pillar", "needs vault.read_secret, which a preview does not run")?;

    lab.push("pillar", &[("app.sls", PILLAR)])?;
    preview("states", "a pillar template reads Vault, which a preview never does")
}

fn only_states_that_need_vault_fail(lab: &PillarLab, reason: &str) -> Result<()> {
    check(lab, "! salt minion-1 state.apply inline", &[reason])?;
    check(lab, "! salt minion-1 state.apply file", &[reason, "Succeeded: 1"])?;
    lab.run("cd $LAB/out; grep hush-first inline && grep -x hush-first file").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_continue_after_a_failover_and_stop_without_a_quorum() -> Result<()> {
    let server = Server::start()?;
    let master_extra = MASTER.replace("URL", &server.url);
    let options = RealClusterOptions { masters: 3, minions: 1, master_extra, ..Default::default() };
    let mut lab = PillarLab::up(options).await?;
    server.admit(&lab)?;
    let read = format!("SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call {READ}");
    check(&lab, &read, &["(secret)"])?;

    let first = lab.test_cluster.master_of(0, "minion-1").await?;
    lab.test_cluster.kill_master(first)?;
    lab.retry(&format!("salt minion-1 {READ} | grep -F '(secret)'"))?;

    // The last master cannot know whether the minion's key and labels are still valid.
    lab.test_cluster.kill_master((first + 1) % 3)?;
    lab.retry(&format!("! {read}")).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_checks_the_certificate_of_vault() -> Result<()> {
    let server = Server::start_with_tls()?;
    let mut lab = start_cluster(MASTER.replace("URL", &server.url), "").await?;
    server.admit(&lab)?;

    check(&lab, &format!("! salt minion-1 {READ}"), &["certificate"])?;

    let config = lab.test_cluster.cluster.fleet.masters[0].config();
    let verify = format!("  verify: {}", server.ca_file().display());
    lab.run(&format!(r"sed -i '/^vault:/a\{verify}' {}", config.display()))?;
    configure(&mut lab, 0, "").await?;
    lab.retry(&format!("salt minion-1 {READ} | grep -F '(secret)'")).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_is_refused_if_a_secret_of_a_custom_state_has_changed() -> Result<()> {
    let server = Server::start()?;
    let lab = start_cluster(MASTER.replace("URL", &server.url), "").await?;
    server.admit(&lab)?;
    lab.push("salt", &[("_states/own.py", CUSTOM_STATE), ("app.sls", "$LAB/out: own.written")])?;
    let plan = r"saltern plan minion-1 app -t 120 2>&1 | grep -oPm1 'saltern apply \S+'";
    let apply = lab.run(plan)?;

    server.run("vault kv put secret/hosts/minion-1/db word=hush-later")?;

    check(&lab, &format!("! {apply} && test ! -e out"), &["the state's inputs"])?;
    check(&lab, &format!("{} && grep -qx hush-later out", lab.run(plan)?), &[])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_replays_the_external_pillar_from_vault() -> Result<()> {
    let server = Server::start()?;
    let source = "ext_pillar: [vault: 'path=secret/hosts/{minion}/db']\n";
    let lab = start_cluster(MASTER.replace("URL", &server.url) + source, "").await?;
    server.admit(&lab)?;
    lab.push("salt", &STATES)?;
    lab.run("salt -t 120 '*' state.apply")?;
    lab.write("salt/plain.sls", "added: {test.nop: [word: {{ pillar.word }}]}")?;

    server.process.kill();

    check(&lab, "saltern plan --branch ./salt || true", &[r#"+word: "(pillar word)""#])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_configuration_grants_what_the_policies_of_salt_did() -> Result<()> {
    let server = Server::start()?;
    let mut lab = start_cluster(String::new(), "").await?;
    let source = "ext_pillar: [vault: 'path=secret/hosts/{minion}/db', \
                  vault: {conf: path=old/blue, nesting_key: team}]\n";
    lab.write("etc/master", &(server.salt_master()? + source))?;
    lab.run("cd $LAB; saltern migrate import etc --output-dir new")?;
    lab.run("saltern secret set vault-token < $LAB/new/secrets/vault-token")?;
    let vault = lab.run("awk '/^[a-z]/ { keeps = /^vault:/ } keeps' $LAB/new/master.yaml")?;
    configure(&mut lab, 0, &format!("{vault}\n{source}pillar_host_access: true\n")).await?;

    let read = |id: &str, path: &str| format!("salt {id} vault.read_secret secret/hosts/{path}/db");
    check(&lab, &read("minion-1", "minion-1"), &["(secret)"])?;
    check(&lab, &format!("! {} default=x", read("minion-1", "minion-2")), &["status 403"])?;
    check(&lab, "! salt minion-1 vault.read_secret auth/token/lookup-self", &[])?;

    // Without an entry in `peer_run`, a minion gets its secrets only in its pillar.
    check(&lab, &format!("! {}", read("minion-2", "minion-2")), &["is not allowed"])?;
    check(&lab, "salt minion-2 pillar.get word unmask=True", &["(secret)"])?;
    check(&lab, "lacks team salt minion-2 pillar.ls", &[])?;

    // A value that a template derives from a secret of the master's Python is masked too.
    let module = "def word(id):
    return __salt__['vault.read_secret']('secret/hosts/%s/db' % id, 'word')";
    lab.push("salt", &[("_modules/own.py", module)])?;
    let app = "loud: {{ salt['own.word'](grains.id) | upper }}";
    lab.push("pillar", &[("top.sls", "base: {'*': [app]}"), ("app.sls", app)])?;
    check(&lab, "salt minion-2 pillar.get loud unmask=True", &["(secret)"])?;

    // Only the root token is left, below the two lines of the table's head.
    let left = || server.run("test $(vault list auth/token/accessors | wc -l) = 3");
    Wait::new("the masters' tokens are revoked").blocking_until_ok(left)?;
    Ok(())
}

#[test]
fn a_minion_without_masters_reads_with_its_own_token() -> Result<()> {
    let server = Server::start()?;
    let caller = Caller::new("")?;
    let vault = json!({"url": server.url, "auth": {"token": "sdb://osenv/TOKEN"}});
    let options = json!({"vault": vault, "osenv": {"driver": "env"}});
    let config = json!({"id": "alone", "data_dir": caller.path("data"), "salt_options": options});
    caller.write("minion.yaml", &config.to_string())?;

    let call = format!(
        "SALTERN_MINION_CONFIG=minion.yaml {} call --local vault.read_secret",
        Binaries::find()?.minion.display()
    );
    caller.check_output(&format!("TOKEN=root {call} old/blue word"), 0, &["(secret)"])?;
    caller.check_output(&format!("TOKEN=wrong {call} old/blue default=x"), 1, &["status 403"])?;
    Ok(())
}

#[test]
fn a_host_of_salt_ssh_reads_only_its_own_paths() -> Result<()> {
    let server = Server::start()?;
    let host = ssh_host::start("minion-1", System::Debian)?;
    let caller = Caller::new(&host.access.roster_with("minion-1", json!({})))?;
    let read = "{{ salt['vault.read_secret']('secret/hosts/minion-1/db', 'word') }}";
    let state = "/etc/motd: {file.managed: [contents: READ {{ pillar.word }}]}";
    caller.write("etc/master.d/vault.conf", &server.salt_master()?)?;
    caller.write("pillar/top.sls", "base: {'*': [app]}")?;
    caller.write("pillar/app.sls", &format!("word: {read}"))?;
    caller.write("salt/motd.sls", &state.replace("READ", read))?;
    host.run("echo before > /etc/motd")?;

    caller.check_output("salt-ssh minion-1 state.apply motd", 0, &["+(secret) (secret)"])?;

    host.run("grep -x 'hush-first hush-first' /etc/motd")?;
    let other = "! salt-ssh minion-1 vault.read_secret secret/hosts/minion-2/db";
    caller.check_output(other, 0, &["status 403"]).map(drop)
}
