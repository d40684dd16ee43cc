//! Follows the guide `ops/docs/how-to/stock-minions.md` with a live fleet under a real
//! `salt-master`, and prints the output of its commands.

use crate::fleet::{StockFleet, TIMEOUT, salt};
use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_api_types::Presence;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::{Daemon, Release};
use saltern_wait::Wait;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The script that writes the states and the pillar. Each host's files depend on its pillar, its
/// grains and the file server.
const CREATE_TREES: &str = r#"
set -e
mkdir -p $LAB/{states/app/conf.d,pillar}
cd $LAB
echo "base: {'*': [app]}" | tee states/top.sls > pillar/top.sls
echo "{home: '$LAB/hosts/{{ grains.id }}', port: {{ grains.saltversioninfo[0] }} }" > pillar/app.sls
echo '{{ grains.id }} listens on {{ pillar.port }}' > states/app/app.conf
seq 1000 > states/app/conf.d/numbers
cat > states/app/init.sls <<'END'
{{ pillar.home }}/app.conf:
  file.managed: [source: salt://app/app.conf, template: jinja, makedirs: true]
{{ pillar.home }}/conf.d:
  file.recurse: [source: salt://app/conf.d, clean: true]
echo restarted:
  cmd.run: [onchanges: [file: {{ pillar.home }}/app.conf]]
END"#;

/// The file with the recommended configuration, in a minion's directory.
const DROP_IN: &str = "minion.d/saltern.conf";

/// The number of states in each host's highstate.
const STATES: usize = 3;

/// A Salt master with one minion of each release, beside a cluster whose first master shares its
/// address and ports.
struct Site {
    minions: Vec<Daemon>,
    salt_master: Daemon,
    fleet: StockFleet,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_fleet_is_taken_over_untouched_and_can_go_back() -> anyhow::Result<()> {
    let mut site = Site::start().await?;
    assert_eq!(count_changes(&site.run_in_salt("state.apply")?)?, [STATES; 3]);
    site.prepare_cluster()?;

    // The minions keep their processes and their configuration, on the way there and back.
    site.salt_master.kill();
    site.expect_cluster_in_charge().await?;
    site.close_first_gateway()?;
    site.salt_master.start()?;
    site.wait_for_salt_master().await?;
    assert_eq!(count_changes(&site.run_in_salt("state.apply")?)?, [0; 3]);

    // The other way needs one file and a restart, and the Salt master keeps running.
    site.install_drop_ins()?;
    site.expect_cluster_in_charge().await?;
    for minion in &mut site.minions {
        site.fleet.call(&minion.id, &format!("file.remove $LAB/{}/{DROP_IN}", minion.id))?;
        minion.start()?;
    }
    site.wait_for_salt_master().await?;

    // A configuration that lacks a master would stay on the minions after that master is back.
    site.fleet.real.cluster.fleet.masters[2].process = None;
    let refusal = "master-3 is unreachable, so its port for stock minions is unknown";
    site.fleet
        .shell
        .retry(&format!("saltern cluster gateway minion-config 2>&1 | grep '{refusal}'"))?;
    Ok(())
}

impl Site {
    /// Starts all processes, and waits until the minions answer the Salt master.
    async fn start() -> anyhow::Result<Self> {
        let options = RealClusterOptions { masters: 3, ..RealClusterOptions::default() };
        let fleet = StockFleet::start_without_key(options).await?;
        fleet.shell.run(CREATE_TREES)?;

        let mut salt_master = fleet.prepare_salt_master(Release::V3008)?;
        salt_master.configure(json!({
            "file_roots": {"base": [fleet.dir().join("states")]},
            "pillar_roots": {"base": [fleet.dir().join("pillar")]},
            "auto_accept": true,
            "key_pass": "open-sesame",
        }))?;
        salt_master.start()?;
        fleet.wait_for_ports(0, true).await?;

        // The minions have Salt's default timers, and none of the recommended settings.
        let mut minions = Vec::new();
        for release in Release::ALL {
            let id = format!("web-{release}");
            let mut minion = Daemon::minion(&salt(release)?, &id, &fleet.dir().join(&id))?;
            minion.configure(json!({
                "master": fleet.request_address(0).ip(),
                "master_port": fleet.request_address(0).port(),
                "publish_port": fleet.publish_address(0).port(),
                "acceptance_wait_time": 10,
                "random_reauth_delay": 10,
            }))?;
            std::fs::create_dir(minion.dir.join("minion.d"))?;
            minion.start()?;
            minions.push(minion);
        }

        let site = Self { minions, salt_master, fleet };
        site.wait_for_salt_master().await?;
        Ok(site)
    }

    /// Gives the cluster the trees and the keys, while the Salt master still has the ports.
    fn prepare_cluster(&self) -> anyhow::Result<()> {
        self.show(
            "saltern migrate import $LAB/salt-master --role master --output-dir $LAB/imported",
        )?;
        self.fleet.shell.retry("saltern files push $LAB/states")?;
        self.fleet.shell.retry("saltern files push --pillar $LAB/pillar")?;
        self.show("saltern migrate import $LAB/salt-master --role keys --dry-run")?;
        self.show("saltern migrate import $LAB/salt-master --role keys")?;

        self.fleet.shell.retry("saltern cluster gateway status | grep 'master-1 .*in use'")?;
        let status = self.show("saltern cluster gateway status")?;
        let fingers = self.run_in_salt("key.finger_master")?;
        let finger = fingers["web-3006"].as_str().context("a fingerprint")?;
        ensure!(status.contains(&format!("master_finger: {finger}\n")), "{fingers}");
        Ok(())
    }

    /// Waits until all minions are connected to the cluster, and checks that its highstate changes
    /// nothing.
    async fn expect_cluster_in_charge(&self) -> anyhow::Result<()> {
        for minion in &self.minions {
            self.fleet.wait_for_presence(&minion.id, Presence::Connected).await?;
        }
        let status = self.show("saltern cluster gateway status")?;
        ensure!(status.contains("3 of 3 connected, 0 pending"));

        let returns = self.fleet.shell.run("salt --static --out=json '*' state.apply")?;
        assert_eq!(count_changes(&returns.parse()?)?, [0; 3]);
        Ok(())
    }

    /// Restarts the first master with `salt_gateway: false`, which frees Salt's ports.
    fn close_first_gateway(&mut self) -> anyhow::Result<()> {
        let edit = "sed -i 's/^salt_gateway: true/salt_gateway: false/' $LAB/master-1/master.yaml";
        self.fleet.shell.run(edit)?;
        let processes = &mut self.fleet.real.cluster.fleet;
        processes.masters[0].process = None;
        processes.start_master(0)?;

        self.fleet.shell.retry("saltern cluster gateway status | grep 'master-1 .* off'")?;
        self.fleet.shell.retry("saltern cluster gateway status | grep '0 of 3 connected'")?;
        Ok(())
    }

    /// Restarts the minions with the recommended configuration, and one of them in failover mode.
    fn install_drop_ins(&mut self) -> anyhow::Result<()> {
        for (minion, flag) in self.minions.iter().zip(["", "--failover", ""]) {
            self.show(&format!(
                "saltern cluster gateway minion-config {flag} | tee $LAB/saltern.conf"
            ))?;
            let mut copy = self.salt_master.command("salt-cp");
            copy.args(["-t", "120", &minion.id]).arg(self.fleet.dir().join("saltern.conf"));
            let output = copy.arg(minion.dir.join(DROP_IN)).output()?;
            check_command_output("salt-cp", &output, 0, &["True"])?;
        }
        Ok(self.minions.iter_mut().try_for_each(Daemon::start)?)
    }

    /// Waits until every minion answers the Salt master.
    async fn wait_for_salt_master(&self) -> anyhow::Result<()> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                let returns = self.run_in_salt("test.ping")?;
                ensure!(self.minions.iter().all(|minion| returns[&minion.id] == true), "{returns}");
                Ok(())
            })
            .await
    }

    /// Runs `function` on all minions with Salt's own `salt`, and returns their values by id.
    fn run_in_salt(&self, function: &str) -> anyhow::Result<Value> {
        // A minion that is still connecting misses a ping, so a longer wait would not help.
        let timeout = if function == "test.ping" { "20" } else { "300" };
        let arguments = ["-t", timeout, "--out=json", "--out-indent=-1", "*", function];
        let output = self.salt_master.command("salt").args(arguments).output()?;

        let mut returns = Map::new();
        for line in check_command_output(function, &output, 0, &[])?.lines() {
            returns.extend(serde_json::from_str::<Map>(line)?);
        }
        Ok(returns.into())
    }

    /// Runs `line`, which must succeed, and prints and returns its output.
    fn show(&self, line: &str) -> anyhow::Result<String> {
        let output = self.fleet.shell.run(line)?;
        println!("$ {line}\n{output}");
        Ok(output)
    }
}

/// Returns the number of states with changes in each minion's highstate.
///
/// Fails unless every state has run and succeeded.
fn count_changes(returns: &Value) -> anyhow::Result<Vec<usize>> {
    let mut counts = Vec::new();
    for states in returns.as_object().context("returns by minion")?.values() {
        let states = states.as_object().with_context(|| returns.to_string())?;
        let succeeded = states.values().filter(|state| state["result"] == true);
        ensure!(succeeded.count() == STATES, "{returns}");
        counts.push(states.values().filter(|state| state["changes"] != json!({})).count());
    }
    Ok(counts)
}
