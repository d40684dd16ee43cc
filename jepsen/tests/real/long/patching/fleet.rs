//! The masters, the hosts and the repository of a test of patch runs.

use crate::long::lockout::site::{Host, Site, recovery};
use crate::support::shell::check_command_output;
use anyhow::ensure;
use saltern_model::rollout::{RolloutStatus, RolloutView};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/long/patching/scripts");

/// The script of a package that asks for a reboot.
pub const NEEDS_REBOOT: &str = "touch /run/reboot-required";

/// The script of a package that asks for a reboot, and waits until the test resumes its host.
pub const PAUSES: &str =
    "touch /run/reboot-required /run/paused; while [ -e /run/paused ]; do sleep 0.2; done";

/// A script that publishes a highstate with a health check. A patch run must not apply its state.
pub const PUSH_HIGHSTATE: &str = r#"cd $LAB/salt
echo "base: {'*': [shop]}" > top.sls
echo '/srv/highstate: {file.managed: [contents: applied]}' > shop.sls
echo 'check: [service.status: shop]' > shop.test.yaml
saltern files push ."#;

/// Masters, and hosts whose only source of packages is `$LAB/repository`.
pub struct Fleet {
    pub hosts: Vec<Host>,
    pub site: Site,
}

impl Fleet {
    /// Starts `masters` masters, and the hosts `web-1` to `web-<hosts>`.
    pub async fn start(masters: u8, hosts: u8) -> anyhow::Result<Self> {
        let mut fleet = Self { hosts: Vec::new(), site: Site::start(masters, "").await? };
        fleet.publish("shop", 1, "")?;

        for number in 1..=hosts {
            let host = fleet.site.add_host(number, fleet.mounts()).await?;
            fleet.subscribe(host).await?;
        }
        Ok(fleet)
    }

    /// Returns the mounts that [`Self::subscribe`] needs.
    pub fn mounts(&self) -> Vec<String> {
        let lab = self.site.masters.dir.path().display();
        vec![format!("-m{lab}/repository:/opt/repository"), format!("-m{SCRIPTS}:/opt/patching")]
    }

    /// Adds `host` to the fleet, with the repository and version 1 of `shop`.
    pub async fn subscribe(&mut self, host: Host) -> anyhow::Result<()> {
        host.machine.run("/opt/patching/subscribe").await?;
        self.hosts.push(host);
        Ok(())
    }

    /// Adds a package with the files in `$LAB/<name>` to the repository. Older versions stay.
    pub fn publish(&self, name: &str, version: u32, postinst: &str) -> anyhow::Result<()> {
        let line = format!(r#"{SCRIPTS}/publish $LAB {name} {version} "$1""#);
        let output = self.site.shell.command(&line).arg(postinst).output()?;
        check_command_output(&line, &output, 0, &[]).map(drop)
    }

    /// Removes a version of `shop` from the repository.
    pub fn withdraw(&self, version: u32) -> anyhow::Result<()> {
        let line = format!("rm $LAB/repository/pool/shop_{version}.deb && {SCRIPTS}/publish $LAB");
        self.site.shell.run(&line).map(drop)
    }

    /// Runs and prints the operator's `line`. Fails unless it exits with `code` and prints `parts`.
    pub fn expect(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        let output = self.site.shell.check_output(&format!("exec 2>&1; {line}"), code, parts)?;
        println!("$ {line}\n{output}\n");
        Ok(output)
    }

    /// Runs and prints the operator's `line`, which must succeed.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.expect(line, 0, &[])
    }

    /// Plans the security updates of `target`, and starts their rollout with `options`.
    pub fn start_patch(&self, target: &str, options: &str) -> anyhow::Result<()> {
        let line = format!("saltern apply '{target}' --patch security {options} --yes --async");
        self.run(&line).map(drop)
    }

    /// Returns the rollout `id`, which may be `last`, as soon as `is_reached` holds for it.
    pub async fn wait_for_rollout(
        &self,
        id: &str,
        is_reached: impl Fn(&RolloutView) -> bool,
    ) -> anyhow::Result<RolloutView> {
        let check = async || {
            let line = format!("saltern --consistent rollout show {id} -o json");
            let view: RolloutView = serde_json::from_str(&self.site.shell.run(&line)?)?;
            ensure!(is_reached(&view) || view.summary.status.has_ended(), "{view:#?}");
            Ok(view)
        };

        let view = recovery().until_ok(check).await?;
        ensure!(is_reached(&view), "the rollout has ended: {view:#?}");
        Ok(view)
    }

    /// Waits until the next wave of the rollout `id` needs an approval.
    pub async fn wait_for_approval(&self, id: &str) -> anyhow::Result<()> {
        let is_waiting =
            |view: &RolloutView| view.summary.status == RolloutStatus::AwaitingApproval;
        self.wait_for_rollout(id, is_waiting).await.map(drop)
    }

    /// Runs `script` on each host, and returns the outputs.
    pub async fn on_each(&self, script: &str) -> anyhow::Result<Vec<String>> {
        let mut outputs = Vec::new();
        for host in &self.hosts {
            outputs.push(host.machine.run(script).await?);
        }
        Ok(outputs)
    }

    /// Returns each host's version of `shop`.
    pub async fn versions(&self) -> anyhow::Result<Vec<String>> {
        self.on_each("dpkg-query --show --showformat '${Version}' shop").await
    }

    /// Returns how often each host has rebooted.
    pub async fn reboots(&self) -> anyhow::Result<Vec<String>> {
        self.on_each("echo $((MACHINE_BOOT - 1))").await
    }
}
