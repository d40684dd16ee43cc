//! The reactor on a real cluster: its bounds, and a rule with phases that outlives its leader.

use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

const RULES: &str = r#"
reactor:
  - 'salt/job/*/ret/minion-1': {name: itself, files: [salt://itself.sls]}
  - 'salt/job/*/ret/minion-2': {name: recursive, files: [salt://recursive.sls], recursive: true}
  - broken: [salt://broken.sls, salt://note.sls]
  - flood: {files: [salt://note.sls], from: minion-1, once_within: 1h}
  - healthy/*: [salt://note.sls]
reactor_phases:
  grow:
    values:
      load: {tag: 'salt/beacon/*/load/', from: 'minion-*', key: 'data:1m', fresh: 1h}
      links: {tag: shop/connections, from: 'minion-*', key: 'data:count', fresh: 1h}
    phases:
      calm:
        - when: 'load|select("gt", 4)|list|length >= 3 and links|sum > 2000'
          for: 1s
          do: salt://grow.sls
          to: growing
      growing:
        - {event: 'salt/minion/minion-*/start', from: 'minion-*', to: cooling}
        - {after: 1h, do: 'salt://note.sls', to: calm}
      cooling: [{after: 1s, do: 'salt://note.sls', to: done}]
      done: [{event: reset, from: [], to: calm}]
"#;

/// Returns a reaction file that answers each return of `test.echo` with another such job.
fn echo_again(minion: &str) -> String {
    format!(
        "{{% if data.fun == 'test.echo' %}}\nagain:\n  local.test.echo:\n    - tgt: {minion}\n    \
         - arg: [again]\n{{% endif %}}\n"
    )
}

/// A cluster of three masters and three minions. Reactions append lines to the file `ran`.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loops_broken_files_and_floods_are_bounded_and_phases_outlive_the_leader()
-> anyhow::Result<()> {
    let test_cluster = RealCluster::start(3, 3).await?;
    let mut scenario = Scenario { shell: Shell::of(&test_cluster)?, test_cluster };
    scenario.push()?;

    scenario.a_rule_that_triggers_itself_stops()?;
    scenario.a_broken_file_fails_alone()?;
    scenario.a_minion_acts_on_no_other_host_without_from()?;
    scenario.two_busy_servers_are_not_enough()?;
    scenario.a_flood_holds_up_no_other_minion()?;
    scenario.phases_act_once_across_leaders().await?;

    let ran = scenario.run("sort ran")?;
    let expected = ["broken", "flood", "grow 2400", "healthy/after-flood", "salt/reactor/grow/due"];
    assert_eq!(ran.lines().collect::<Vec<_>>(), expected);
    Ok(())
}

impl Scenario {
    fn push(&self) -> anyhow::Result<()> {
        let lab = self.test_cluster.dir.path();
        let append = |line: &str| {
            let command = format!("echo {line} >> {}/ran", lab.display());
            format!("note:\n  local.cmd.run:\n    - tgt: minion-2\n    - arg: ['{command}']\n")
        };

        std::fs::create_dir(lab.join("tree"))?;
        for (name, text) in [
            ("itself", echo_again("minion-1")),
            ("recursive", echo_again("minion-2")),
            ("broken", "{{ data.missing.deeper }}\n".to_owned()),
            ("note", append("{{ tag }}")),
            ("grow", append("grow {{ links|sum }}")),
        ] {
            std::fs::write(lab.join(format!("tree/{name}.sls")), text)?;
        }
        std::fs::write(lab.join("rules.yaml"), RULES)?;

        self.wait_for("saltern files push tree")?;
        self.wait_for("saltern automation push rules.yaml --yes").map(drop)
    }

    fn a_rule_that_triggers_itself_stops(&self) -> anyhow::Result<()> {
        self.run("salt '*' test.echo first")?;
        self.wait_for("saltern automation show itself | grep 'call would repeat itself'")?;
        self.wait_for("saltern automation show recursive | grep 'chain of rules too long'")?;

        assert_eq!((self.actions_of("itself")?, self.actions_of("recursive")?), (1, 8));
        Ok(())
    }

    fn a_broken_file_fails_alone(&self) -> anyhow::Result<()> {
        self.run("saltern event send broken")?;
        self.wait_for("grep -x broken ran")?;
        self.wait_for("saltern automation show broken | grep 'last failure'")?;
        self.wait_for("saltern automation history broken | grep 'broken.sls.*failed'")?;
        Ok(())
    }

    fn a_minion_acts_on_no_other_host_without_from(&self) -> anyhow::Result<()> {
        let warning = "any minion can trigger the rule, because it has no .from., so the calls of";
        self.run(&format!("saltern automation push rules.yaml --dry-run 2>&1 | grep '{warning}'"))?;
        self.wait_for(&format!("(saltern doctor --no-local || true) | grep 'healthy.*{warning}'"))?;

        self.call("minion-1", "event.send healthy/from-another")?;
        let refusal = "it may only open jobs for the sender, minion-1";
        self.wait_for(&format!("saltern automation history 'healthy/*' | grep '{refusal}'"))
            .map(drop)
    }

    fn two_busy_servers_are_not_enough(&self) -> anyhow::Result<()> {
        for (minion, load) in [("minion-1", 7), ("minion-2", 9), ("minion-3", 1)] {
            self.call(minion, &format!("event.send salt/beacon/{minion}/load/ '{{1m: {load}}}'"))?;
            self.call(minion, "event.send shop/connections count=800")?;
            self.wait_for(&format!("saltern automation show grow | grep 'links = .*{minion}'"))?;
        }
        Ok(())
    }

    fn a_flood_holds_up_no_other_minion(&self) -> anyhow::Result<()> {
        // At a minion's rate, these events need five minutes, which is more than any wait here.
        let template = "{% for _ in range(100) %}\
                        {% do salt['event.send']('flood', {'text': 'x' * 60000}) %}\
                        {% endfor %}a: test.nop";
        self.call("minion-1", &format!("state.template_str \"tem={template}\""))?;
        self.wait_for("saltern automation show flood | grep 'within .once_within'")?;

        self.call("minion-2", "event.send healthy/after-flood")?;
        self.wait_for("grep -x healthy/after-flood ran")?;
        self.wait_for("grep -x flood ran")?;
        self.wait_for("(saltern doctor --no-local || true) | grep 'rate limit for events'")?;
        Ok(())
    }

    async fn phases_act_once_across_leaders(&mut self) -> anyhow::Result<()> {
        self.wait_for("saltern automation show grow | grep 'calm, since'")?;

        // The third high load arrives under another leader, which has to rebuild the other numbers.
        let leader = self.test_cluster.leader(0).await?;
        self.test_cluster.kill_master(leader)?;
        self.call("minion-3", "event.send salt/beacon/minion-3/load/ '{1m: 5}'")?;
        self.wait_for("grep -x 'grow 2400' ran")?;
        self.wait_for("saltern automation show grow | grep 'growing, since'")?;

        // A restarted minion stands in for the new server.
        let fleet = &mut self.test_cluster.cluster.fleet;
        fleet.minions[2].process.take().context("minion-3 is running")?.kill();
        fleet.start_minion(2)?;
        self.wait_for("saltern automation show grow | grep 'done, since'")?;
        self.wait_for("grep -x salt/reactor/grow/due ran").map(drop)
    }

    /// Returns the number of actions that `rule` has carried out.
    fn actions_of(&self, rule: &str) -> anyhow::Result<u64> {
        let shown = self.run(&format!("saltern --consistent automation show {rule} -o json"))?;
        let shown: Value = serde_json::from_str(&shown)?;
        shown["automation"]["counts"]["acted"].as_u64().with_context(|| format!("{shown}"))
    }

    fn call(&self, minion: &str, arguments: &str) -> anyhow::Result<String> {
        self.run(&format!("SALTERN_MINION_CONFIG=$LAB/{minion}/minion.yaml salt-call {arguments}"))
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("cd $LAB; {line}"))
    }

    fn wait_for(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&format!("cd $LAB; {line}"))
    }
}
