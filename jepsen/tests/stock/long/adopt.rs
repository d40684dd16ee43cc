//! `saltern migrate adopt` on a throwaway machine, whose stock minion is a service of systemd.

use crate::fleet::{StockFleet, TIMEOUT, salt};
use crate::machine::{Machine, master_addresses, run_in_network};
use crate::namespace;
use anyhow::ensure;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const ADOPT: &str = "saltern migrate adopt shop-1 --yes";

const STOCK: &str = "salt-minion.service";
const NATIVE: &str = "saltern-minion.service";

/// Starts a stock minion as Salt's packages do. Its schedule logs the service that runs it.
const START_STOCK_MINION: &str = r#"
apt-get install -qq --no-install-recommends curl
mkdir -p /etc/salt/minion.d
echo shop-1 > /etc/salt/minion_id
echo 'role: web' > /etc/salt/grains
echo "grep -m1 -o 'salt[a-z]*-minion.service' /proc/self/cgroup >> /var/lib/runs" > /var/lib/log-run
cat > /etc/salt/minion <<END
master: [10.78.0.1, 10.78.0.2, 10.78.0.3]
master_port: $port
cache_jobs: true
acceptance_wait_time: 2
random_reauth_delay: 1
schedule:
  log: {function: cmd.run, args: [sh /var/lib/log-run], seconds: 6, return_job: false}
END
cat > /lib/systemd/system/salt-minion.service <<END
[Service]
KillMode=process
ExecStart=$program
[Install]
WantedBy=multi-user.target
END
systemctl enable --now salt-minion"#;

/// Publishes a state that only Salt renders while the host has the file `/var/lib/differ`, and one
/// that the native minion renders unless it follows the cluster's `salt_compatibility`.
const PUSH_STATES: &str = r#"
mkdir $LAB/salt && cd $LAB/salt
echo "base: {'*': [app]}" > top.sls
cat > app.sls <<END
/etc/role: {file.managed: [{contents: "{{ grains.role }}"}]}
{% if 'zmqversion' in grains and salt['file.file_exists']('/var/lib/differ') %}
/srv/legacy: file.directory
{% endif %}
{% if 'saltpath' not in grains and opts.get('salt_compatibility') != 3006 %}
/srv/incompatible: file.directory
{% endif %}
END
saltern config set salt_compatibility 3006
saltern files push ."#;

/// A machine with a stock minion, and its cluster.
struct Host {
    machine: Machine,
    fleet: StockFleet,
}

impl Host {
    async fn start(release: Release) -> anyhow::Result<Self> {
        let addresses = master_addresses(3);
        let options = RealClusterOptions { masters: 3, addresses, ..RealClusterOptions::default() };
        let fleet = StockFleet::start_with(options).await?;
        fleet.shell.run(PUSH_STATES)?;

        let port = fleet.request_address(0).port();
        let program = salt(release)?.program("salt-minion");
        let installation = program.ancestors().nth(2).expect("the parent of bin");
        let machine =
            Machine::start("web-1", 10, &[format!("-m{}", installation.display())]).await?;
        machine
            .run(&format!("port={port} program={}{START_STOCK_MINION}", program.display()))
            .await?;
        fleet.accept("shop-1").await?;
        let host = Self { machine, fleet };

        host.adopt("", 1, &["shop-1: refused", "no minion binary for x86_64"])?;
        let minion = host.fleet.real.cluster.fleet.binaries().static_minion();
        host.fleet.shell.run(&format!("strip -o $LAB/static-minion {}", minion.display()))?;
        host.fleet.shell.retry("saltern minion binaries upload $LAB/static-minion")?;
        Ok(host)
    }

    /// Runs the command with `options`, and checks its exit code and its output.
    fn adopt(&self, options: &str, code: i32, parts: &[&str]) -> anyhow::Result<()> {
        let line = format!("{ADOPT} {options} 2>&1");
        eprintln!("$ {line}\n{}", self.fleet.shell.check_output(&line, code, parts)?);
        Ok(())
    }

    /// Runs the command, and kills it once it has shown `step` and has switched to the native key.
    async fn kill_adoption_at(&self, step: &str) -> anyhow::Result<()> {
        let mut command = self.fleet.shell.command(&format!("exec {ADOPT} 2>&1"));
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        ensure!(lines.any(|line| line.is_ok_and(|line| line.contains(step))), "never at {step}");

        let is_native = "lacks stock saltern key list -o json";
        let switched =
            Wait::here().within(TIMEOUT).until_ok(async || self.fleet.shell.run(is_native)).await;
        child.kill()?;
        child.wait()?;
        switched.map(drop)
    }

    /// Checks that exactly these `services` have run the schedule, one after the other. Only the
    /// last is running and enabled, and it gets the jobs.
    async fn check_managers(&self, services: &[&str]) -> anyhow::Result<()> {
        let current = services[services.len() - 1];
        let script = "sed -n s,.*/salt,salt,p /proc/self/cgroup | head -1";
        assert_eq!(self.fleet.call("shop-1", &format!("cmd.run '{script}'"))?, current);

        for list in ["list-units --state=active", "list-unit-files --state=enabled"] {
            let script = format!("systemctl {list} --plain --no-legend 'salt*' | cut -d' ' -f1");
            assert_eq!(self.machine.run(&script).await?, current, "{list}");
        }
        self.wait_for_runs(services).await
    }

    async fn wait_for_runs(&self, services: &[&str]) -> anyhow::Result<()> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                let runs = self.machine.run("uniq /var/lib/runs").await?;
                ensure!(runs == services.join("\n"), "the schedule was run by {runs}");
                Ok(())
            })
            .await
    }
}

/// Runs `test` with a new host, inside a private network. `name` is the calling test's name.
async fn with_host(
    name: &str,
    release: Release,
    test: impl AsyncFnOnce(&Host) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !namespace::is_inside() {
        salt(release)?;
        return run_in_network(&format!("long::adopt::{name}"), &["curl"]);
    }

    let host = Host::start(release).await?;
    let result = test(&host).await;
    eprintln!("{}", host.machine.run("journalctl -u 'salt*' -n 80 | cut -c-250").await?);
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_is_compared_adopted_and_given_back() -> anyhow::Result<()> {
    with_host("a_host_is_compared_adopted_and_given_back", Release::V3006, async |host| {
        let Host { machine, fleet } = host;
        fleet.shell.run("saltern minion label shop-1 tier=gold")?;
        fleet.shell.check_output(
            "saltern migrate adopt shop-1 < /dev/null",
            64,
            &["pass --yes"],
        )?;
        fleet.shell.check_output(
            "saltern migrate adopt 'x*'",
            2,
            &["no accepted minion matches"],
        )?;
        let create = "saltern token create ci --role operator --function '*' --target '*'";
        let as_operator = format!("SALTERN_TOKEN=$({create}) {ADOPT}");
        fleet.shell.check_output(&as_operator, 77, &["is not allowed to adopt minions"])?;
        host.adopt("--dry-run", 0, &["shop-1: ready"])?;
        machine.run("test ! -e /etc/saltern; touch /var/lib/differ").await?;

        host.adopt(
            "--accept-difference state:/etc/role",
            1,
            &["shop-1: different", "'/srv/legacy': Salt would make changes"],
        )?;
        host.check_managers(&[STOCK]).await?;
        machine.run("test ! -e /etc/role").await?;

        let plan = fleet.shell.start_job("shop-1 state.plan")?;
        fleet.wait_for_return(plan.parse()?).await?;
        host.adopt(
            "--accept-difference state:/srv/legacy",
            0,
            &["shop-1: adopted", "/srv/legacy"],
        )?;
        for line in [format!("apply {plan} -t 120"), format!("apply {plan} --waves --yes")] {
            fleet.shell.check_output(
                &format!("! saltern {line}"),
                0,
                &["adopted or given back"],
            )?;
        }
        host.check_managers(&[STOCK, NATIVE]).await?;
        fleet.shell.run("salt -C 'G@role:web and G@labels:tier:gold' state.apply")?;
        assert_eq!(machine.run("cat /etc/role; rm /var/lib/differ").await?, "web");

        machine.reboot().await?;
        machine.run("systemctl start salt-minion; ! systemctl is-active salt-minion").await?;
        host.adopt("", 0, &["shop-1: unchanged"])?;

        host.adopt("--undo", 0, &["shop-1: undone"])?;
        let shadow = saltern_wire::adoption::SHADOW_FILE;
        machine.run(&format!("test -e {shadow} && ! systemctl is-active saltern-minion")).await?;
        host.check_managers(&[STOCK, NATIVE, STOCK]).await?;
        host.adopt("--compare-only", 0, &["shop-1: same", "agree on 1 state"])?;
        host.check_managers(&[STOCK, NATIVE, STOCK]).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_survives_a_dead_command_or_minion() -> anyhow::Result<()> {
    with_host("a_host_survives_a_dead_command_or_minion", Release::V3008, async |host| {
        let machine = &host.machine;
        machine.run("mkdir /etc/saltern; echo 'shadow: true' > /etc/saltern/minion.yaml").await?;
        host.adopt("", 1, &["failed on the host", "which an adoption controls"])?;
        machine.run("rm /etc/saltern/minion.yaml").await?;

        // The next run finds an unfinished comparison. Its minion starts only in shadow mode.
        host.kill_adoption_at("starting the native minion").await?;
        let drop_in = "/etc/systemd/system/saltern-minion.service.d";
        let check = format!("ExecStartPre=test -e {}", saltern_wire::adoption::SHADOW_FILE);
        machine
            .run(&format!("mkdir {drop_in}; echo '[Service]\n{check}' > {drop_in}/a.conf"))
            .await?;
        host.adopt("--connect-timeout 90s", 1, &["the native minion did not answer within"])?;
        host.check_managers(&[STOCK]).await?;
        machine.run(&format!("rm -r {drop_in}")).await?;

        // Once the keys are switched, the host finishes the handover alone, even across a reboot.
        host.kill_adoption_at("switching to the native minion").await?;
        machine.reboot().await?;
        host.wait_for_runs(&[STOCK, NATIVE]).await?;
        host.adopt("", 0, &["shop-1: unchanged"])?;
        host.check_managers(&[STOCK, NATIVE]).await?;

        machine.run("systemctl stop saltern-minion").await?;
        host.adopt("--undo --connect-timeout 2s", 1, &["has no return"])?;
        machine.run("saltern-minion adopt keep-stock").await?;
        host.adopt("--undo --force", 0, &["shop-1: undone"])?;
        host.check_managers(&[STOCK, NATIVE, STOCK]).await
    })
    .await
}
