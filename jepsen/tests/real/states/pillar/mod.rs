//! Pillar, labels and secrets on real processes. A minion gets its own pillar and no other, and
//! secrets appear nowhere except at their destination.

mod authors;
mod broken;
pub mod caches;
mod controls;
mod hostile;
mod listed_keys;
mod secrets;
mod selection;
mod sensitive;

pub use hostile::call_until_rendered;

use crate::support::shell::Shell;
use anyhow::{Result, ensure};
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use std::fs;
use std::ops::Deref;

/// A test cluster with an operator's shell. The state tree is `$LAB/salt`, and the pillar tree is
/// `$LAB/pillar`.
pub struct PillarLab {
    pub test_cluster: RealCluster,
    shell: Shell,
}

impl PillarLab {
    /// Starts a test cluster with the given options, and prepares the shell.
    ///
    /// Fails if the cluster does not come up.
    pub async fn up(options: RealClusterOptions) -> Result<Self> {
        let test_cluster = RealCluster::start_with(options).await?;
        Ok(Self { shell: Shell::of(&test_cluster)?, test_cluster })
    }

    /// Writes `text` to `path` under the test directory, creating parent directories. Each `$LAB`
    /// in `text` is replaced with the test directory's path.
    ///
    /// Fails on an I/O error.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        let lab = self.test_cluster.dir.path();
        fs::create_dir_all(lab.join(path).with_file_name(""))?;
        Ok(fs::write(lab.join(path), text.replace("$LAB", &lab.to_string_lossy()))?)
    }

    /// Writes `files` (pairs of path and content) into `tree`, which is `salt` or `pillar`, and
    /// pushes that tree. Returns the output of the push, including warnings.
    ///
    /// Fails if a file cannot be written or the push is refused.
    pub fn push(&self, tree: &str, files: &[(&str, &str)]) -> Result<String> {
        files.iter().try_for_each(|(path, text)| self.write(&format!("{tree}/{path}"), text))?;
        self.run(&format!(
            "saltern files push $LAB/{tree} {} 2>&1",
            if tree == "pillar" { "--pillar" } else { "" }
        ))
    }

    /// Returns the start of a `curl` command line for the first master's API. The caller appends a
    /// path.
    fn curl(&self) -> String {
        format!(
            "curl -sSf --unix-socket {} http://master",
            self.test_cluster.cluster.fleet.masters[0].socket().display()
        )
    }

    /// Returns a shell script that creates the operator token `name` with the `permissions` flags,
    /// and runs `saltern <line>` with it. The script always exits with 0.
    pub fn as_operator(&self, name: &str, permissions: &str, line: &str) -> String {
        let cluster = &self.test_cluster.cluster;
        format!(
            "saltern token create {name} --role operator {permissions} > $LAB/token; chmod 600 $LAB/token
             saltern --server https://{}:{} --ca-fingerprint {} --token-file $LAB/token {line}; true",
            cluster.fleet.masters[0].address,
            cluster.fleet.ports().api,
            cluster.ca_fingerprint
        )
    }

    /// Checks that `target` matches exactly `minions`, a sorted list of ids separated by spaces.
    fn check_target_matches(&self, target: &str, minions: &str) -> Result<()> {
        let hit =
            self.run(&format!("salt {target} test.ping | grep -o '^minion-.' | sort | xargs"))?;
        ensure!(hit == minions, "{target} hits {hit:?}, not {minions:?}");
        Ok(())
    }
}

impl Deref for PillarLab {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

const TOP: &str = "base:
  '*': [common]
  'G@labels:role:db': [db]
  'G@tier:gold': [gold]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_gets_exactly_its_own_pillar_and_no_secret_leaks() -> Result<()> {
    // Every minion claims, as a grain, the label that the operator gives only to minion-1.
    let minion_extra = "log_level: debug\ngrains: {labels: {role: db}}\n".into();
    let master_extra = "log_level: debug\npillar_memory_mib: 128\n".into();
    let mut lab = PillarLab::up(RealClusterOptions {
        masters: 1,
        minions: 2,
        master_extra,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    pillar_is_rendered_and_explained(&lab)?;
    pillar_can_be_targeted(&lab)?;
    listed_keys::can_be_targeted_by_everyone(&lab)?;
    only_affected_pillar_is_rendered_again(&lab)?;
    secrets::never_leak(&lab)?;
    authors::stay_in_their_environment(&lab)?;
    hostile::gets_nothing_of_another(&mut lab)?;
    broken::starts_no_run(&lab)?;
    authors::cannot_crash_a_master(&lab)
}

/// Labels minion-1 and pushes a pillar tree. Checks that each minion's pillar is rendered
/// correctly, and that `pillar explain` and `doctor` report where the values come from.
fn pillar_is_rendered_and_explained(lab: &PillarLab) -> Result<()> {
    // Set two labels and remove one (`old-`). An invalid value exits with 64 (usage error).
    lab.check_output(
        "saltern minion label minion-1 role=db old=x >/dev/null; \
         saltern minion label minion-1 old- -o yaml",
        0,
        &["role: db"],
    )?;

    lab.check_output(
        "saltern minion label minion-1 'role=a b'",
        64,
        &["invalid label value \"a b\""],
    )?;
    lab.retry(
        "saltern minion label minion-1 rack=r7 && salt minion-1 grains.get labels:rack | grep r7",
    )?;

    let pillar = [
        ("top.sls", TOP),
        (
            "common.sls",
            "me: {{ grains.id }}\n\
             app:\n  limits:\n    files: 1024\n\
             ports: {80: http}\n\
             seen: {{ pillar.get('extra') }}",
        ),
        ("db.sls", "include:\n  - limits: {key: 'app:limits'}\nrole: db\nprivate: only-for-db"),
        ("limits.sls", "{% from 'map.jinja' import files %}\nfiles: {{ files }}"),
        ("map.jinja", "{% set files = 4096 %}"),
        ("gold.sls", "gold: true"),
    ];

    lab.push("pillar", &pillar)?;

    // This template becomes a state id, so that the run's output shows the pillar values.
    let show = "{{ pillar.me }} {{ pillar.ports[80] }} {{ grains.get('labels', \
                {}).get('role') }} {{ pillar.seen }} {{ pillar.extra }}";
    lab.push("salt", &[("show.sls", &format!("{show}: test.nop"))])?;
    lab.check_output(
        "salt '*' state.apply show pillar='{extra: 7}'",
        0,
        &["minion-1 http db 7 7", "minion-2 http None 7 7"],
    )?;
    lab.check_output("salt minion-1 pillar.get private", 0, &["**********"])?;
    lab.check_output("salt minion-1 saltutil.refresh_pillar", 0, &["True"])?;

    // `pillar explain` lists every file that set a key.
    let origins = [
        "common.sls:4 sets 1024 (base, from top.sls:2)",
        "limits.sls:2 sets 4096 (base, from db.sls:1, top.sls:3)",
    ];
    lab.check_output("saltern pillar explain minion-1 app:limits:files", 0, &origins)?;
    lab.check_output("! saltern pillar explain minion-2 private", 0, &["key 'private' not found"])?;

    // `doctor` warns about the entry that trusts a grain, but not about the one that uses a label.
    let findings = lab.check_output(
        "saltern doctor --no-local; true",
        0,
        &["renders without errors for 2 minions", "top.sls:4: 'G@tier:gold' decides who gets gold"],
    )?;
    ensure!(!findings.contains("top.sls:3"), "{findings}");
    Ok(())
}

/// Checks targeting by label and by pillar, and that a limited token needs permission to read
/// pillar in order to target by it.
fn pillar_can_be_targeted(lab: &PillarLab) -> Result<()> {
    lab.check_target_matches("-G labels:role:db", "minion-1")?;
    lab.check_target_matches("-I 'app:limits:files:40*'", "minion-1")?;
    lab.check_target_matches("-J 'me:MINION-(?:2|3)'", "minion-2")?;
    lab.check_target_matches("-C 'minion-* and not I@role:db'", "minion-2")?;
    let ping = "run -t 120 -I 'me:*' test.ping";
    let both = "--function test.ping --function pillar.items --target minion-2";
    lab.check_output(
        &lab.as_operator("a", "--function test.ping --target '*'", ping),
        0,
        &["is not listed for targets", "or get permission to run pillar.items"],
    )?;
    let seen = lab.check_output(&lab.as_operator("b", both, ping), 0, &["minion-2:"])?;
    ensure!(!seen.contains("minion-1"), "{seen}");

    lab.check_output(
        &lab.as_operator("c", both, "minion label minion-2 role=db"),
        0,
        &["needs the role admin"],
    )
    .map(drop)
}

/// Checks that a push renders pillar again only for the minions that use the changed file.
fn only_affected_pillar_is_rendered_again(lab: &PillarLab) -> Result<()> {
    let count = format!("{}/metrics | sed -n 's/^saltern_pillar_renderings_total //p'", lab.curl());

    // Pushes `file`, checks that `value` is served, and that exactly `times` renderings ran.
    let renders = |file: (&str, &str), value: &str, times: u64| {
        let before: u64 = lab.run(&count)?.parse()?;
        lab.push("pillar", &[file])?;
        lab.check_output("salt '*' pillar.get app:limits:files unmask=True", 0, &[value])?;
        let rendered = lab.run(&count)?.parse::<u64>()? - before;
        ensure!(rendered == times, "{file:?}: {rendered} renderings");
        Ok(())
    };

    renders(("gold.sls", "gold: false"), "4096", 0)?;
    renders(("map.jinja", "{% set files = 8192 %}"), "8192", 1)?;

    // The second minion's rendering reuses the compiled import without reading the file. A change
    // to that file must still affect both minions.
    renders(("common.sls", "include: [limits]\nme: {{ grains.id }}"), "8192", 2)?;
    renders(("map.jinja", "{% set files = 512 %}"), "512", 2)
}
