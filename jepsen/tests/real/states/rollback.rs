//! A rollout that fails takes each host back to its own last good states and pillar, but brings no
//! secret back (ADR 128).

use crate::support::shell::Shell;
use anyhow::{Context, Result};
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use std::path::Path;

/// The state, which writes `TEXT` into the file `app` in the minion's directory.
const SLS: &str = "\
app:
  file.managed:
    - name: LAB/{{ grains.id }}/app
    - contents: \"TEXT\"
";

/// The state's health check, which fails if the file `app` has the word `broken`. It waits while
/// the file `starting` exists.
const HEALTH_CHECKS: &str = "\
check:
  - cmd.run: >-
      cd $SALTERN_FLEET_DIR && while test -e starting; do sleep 0.1; done;
      ! grep -q broken app
";

/// The master's settings for watched directories. `DIR` represents their parent.
const WATCHED: &str = "file_roots: {base: [DIR/salt]}\npillar_roots: {base: [DIR/pillar]}\n";

/// The master's settings for encrypted and external pillar. `DIR` represents their directory.
const SOURCES: &str = "gpg_keydir: DIR/keys\next_pillar: [cmd_yaml: cat DIR/external]\n";

/// A shell script that gives each kind of secret a value that ends in `AGE`.
const SET_SECRETS: &str = r#"set -e; export GNUPGHOME=DIR/keys
echo 'external: external-AGE' > DIR/external
printf named-AGE | saltern secret set db --minion '*'
{
  printf '#!yaml|gpg\nencrypted: |\n'
  printf encrypted-AGE | gpg -qear pillar | sed 's/^/  /'
} > DIR/pillar/gpg.sls"#;

/// A cluster with a state tree and a pillar tree.
struct Lab {
    test_cluster: RealCluster,
    shell: Shell,
    /// The directory that has the two trees, `salt` and `pillar`.
    trees: tempfile::TempDir,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_host_goes_back_to_what_it_ran_however_many_saves_came_between() -> Result<()> {
    let lab = Lab::start(1, 2, WATCHED).await?;
    for (text, target) in [("first", "'*'"), ("second", "minion-2")] {
        lab.write_state(&format!("{text} {{{{ pillar.version }}}}"))?;
        lab.write("pillar/app.sls", &format!("version: {text}"))?;
        lab.run(&format!("salt {target} state.apply"))?;
    }

    // Each save is a revision, so all of the recent ones have the broken template.
    lab.write_state("broken {{ pillar.version }}")?;
    for number in 0..22 {
        lab.write("salt/unrelated.txt", &number.to_string())?;
        lab.run("salt minion-1 state.show_top")?;
    }

    let start = format!("saltern apply {} --waves 100% --budget 2 --yes", lab.plan()?);
    let expected =
        ["Rollback: minion-1 to files/base", "Rollback: minion-2 to files/base", "was rolled back"];
    lab.check(&start, 1, &expected)?;
    lab.run("grep -x 'first first' minion-1/app && grep -x 'second second' minion-2/app").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_version_in_the_pillar_is_taken_back_although_the_leader_is_killed() -> Result<()> {
    let mut lab = Lab::start(3, 3, "").await?;
    lab.write_state("{{ pillar.version }}")?;
    lab.push_version("v1")?;
    lab.run("salt '*' state.apply")?;

    lab.push_version("v2-broken")?;
    let plan = lab.plan()?;
    lab.run("touch minion-1/starting")?;
    let id = lab.start_rollout(&plan, "--waves")?;

    // The leader dies while the canary has the change and runs its health check.
    lab.shell.retry("grep -x v2-broken $LAB/minion-1/app")?;
    let leader = lab.test_cluster.leader(0).await?;
    lab.test_cluster.kill_master(leader)?;
    lab.run("rm minion-1/starting")?;

    let show = format!("saltern rollout show {id} | tee /dev/stderr");
    lab.shell.retry(&format!("{show} | grep 'was rolled back.*1 of 3 minions changed'"))?;
    lab.run("for number in 1 2 3; do grep -x v1 minion-$number/app || exit 1; done").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_goes_back_to_what_it_ran_before_rollouts_that_were_killed() -> Result<()> {
    let lab = Lab::start(1, 2, WATCHED).await?;
    lab.write_state("good")?;
    lab.run("salt '*' state.apply")?;
    lab.write_state("never applied")?;
    lab.run("salt minion-1 state.show_top")?;
    let never_applied = lab.run("saltern files log | awk 'NR == 2 { print $1 }'")?;

    let back_to = format!("--back-to {}", never_applied.trim());
    for (text, option) in [("first try", back_to.as_str()), ("second try", "--no-rollback")] {
        lab.write_state(text)?;
        let id = lab.start_rollout(&lab.plan()?, &format!("--waves 1,100% --approve {option}"))?;
        lab.shell.retry(&format!("saltern rollout show {id} | grep 'needs an approval'"))?;
        lab.run(&format!("saltern rollout kill {id}"))?;
        lab.shell.retry(&format!("saltern unfreeze --rollout {id} --yes"))?;
    }

    lab.write_state("broken")?;
    let start = format!("saltern apply {} --waves 100% --budget 2 --yes", lab.plan()?);
    lab.check(&start, 1, &["was rolled back"])?;
    lab.run("grep -x good minion-1/app && grep -x good minion-2/app").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_brings_back_no_secret_that_was_replaced() -> Result<()> {
    let lab = Lab::start(1, 1, SOURCES).await?;
    let keys = lab.trees.path().join("keys").display().to_string();
    lab.run(&format!(
        "mkdir -m 700 {keys} && gpg --homedir {keys} -q --batch --passphrase '' --quick-gen-key \
         pillar future-default"
    ))?;

    let outcome = replace_secrets_with_a_bad_change(&lab);
    lab.run(&format!("gpgconf --homedir {keys} --kill gpg-agent"))?;
    outcome
}

fn replace_secrets_with_a_bad_change(lab: &Lab) -> Result<()> {
    let set_secrets = SET_SECRETS.replace("DIR", &lab.trees.path().to_string_lossy());
    lab.write("pillar/top.sls", "base: {'*': [app, named, gpg]}")?;
    lab.write("pillar/named.sls", "named: {{ secret('db') }}")?;
    lab.write_state(
        "{{ pillar.version }} {{ pillar.named }} {{ pillar.encrypted | trim }} \
         {{ pillar.external }}",
    )?;
    lab.run(&set_secrets.replace("AGE", "former"))?;
    lab.push_version("v1")?;
    lab.run("salt '*' state.apply")?;

    lab.run(&set_secrets.replace("AGE", "current"))?;
    lab.push_version("v2-broken")?;
    let start = format!("saltern apply {} --waves --yes", lab.plan()?);

    let expected =
        ["not take back external pillar", "not take back encrypted pillar", "was rolled back"];
    lab.check(&start, 1, &expected)?;
    lab.run("grep -x 'v1 named-current encrypted-current external-current' minion-1/app").map(drop)
}

impl Lab {
    /// Starts a cluster whose masters have these `settings`, in which `DIR` represents the
    /// directory of the trees.
    async fn start(masters: usize, minions: usize, settings: &str) -> Result<Self> {
        let trees = tempfile::tempdir()?;
        for tree in ["salt", "pillar"] {
            let dir = trees.path().join(tree);
            std::fs::create_dir(&dir)?;
            std::fs::write(dir.join("top.sls"), "base: {'*': [app]}")?;
            std::fs::write(dir.join("app.sls"), "{}")?;
        }
        std::fs::write(trees.path().join("salt/app.test.yaml"), HEALTH_CHECKS)?;
        std::fs::write(trees.path().join("external"), "{}")?;

        let test_cluster = RealCluster::start_with(RealClusterOptions {
            masters,
            minions,
            master_extra: settings.replace("DIR", &trees.path().to_string_lossy()),
            ..RealClusterOptions::default()
        })
        .await?;
        Ok(Self { shell: Shell::of(&test_cluster)?, test_cluster, trees })
    }

    fn write(&self, path: impl AsRef<Path>, text: &str) -> Result<()> {
        Ok(std::fs::write(self.trees.path().join(path), text)?)
    }

    /// Writes the state that gives the file `app` this `text`.
    fn write_state(&self, text: &str) -> Result<()> {
        let lab = self.test_cluster.dir.path().to_string_lossy();
        self.write("salt/app.sls", &SLS.replace("LAB", &lab).replace("TEXT", text))
    }

    /// Sets the `version` in the pillar, and pushes both trees.
    fn push_version(&self, version: &str) -> Result<()> {
        self.write("pillar/app.sls", &format!("version: {version}"))?;
        let trees = self.trees.path().display();
        self.shell.retry(&format!("saltern files push {trees}/salt"))?;
        self.shell.retry(&format!("saltern files push {trees}/pillar --pillar")).map(drop)
    }

    /// Plans the highstate of all minions, and returns the id of the plan.
    fn plan(&self) -> Result<String> {
        self.run("saltern plan '*' -t 120 2>&1 | grep -oP 'saltern apply \\K\\S+' | tail -1")
    }

    /// Starts a rollout of `plan` with `options`, which include `--waves`, and returns its id.
    fn start_rollout(&self, plan: &str, options: &str) -> Result<String> {
        let line = format!("saltern apply {plan} {options} --yes --async -o json");
        let view: serde_json::Value = serde_json::from_str(&self.run(&line)?)?;
        Ok(view["id"].as_str().context("the rollout has an id")?.to_owned())
    }

    fn check(&self, line: &str, code: i32, parts: &[&str]) -> Result<String> {
        self.shell.check_output(&format!("cd $LAB; {line}"), code, parts)
    }

    fn run(&self, line: &str) -> Result<String> {
        self.check(line, 0, &[])
    }
}
