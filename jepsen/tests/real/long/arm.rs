//! The static minion for aarch64, under emulation and beside a minion for x86-64.

use crate::support::machine::REPOSITORY;
use crate::support::shell::{Shell, check_command_output};
use crate::support::ssh_host;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use saltern_lab::ssh::{SshHost, System, cache_dir};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// Turns a host into one for aarch64, as far as root's logins and `/arm/shell` can tell. They enter
/// a user namespace whose own `binfmt_misc` gives programs for aarch64 to the emulator.
const BECOME_ARM: &str = r#"
unshare --user --mount sleep infinity < /dev/null > /dev/null 2>&1 &
until [ "$(cat /proc/$!/comm)" = sleep ]; do sleep 0.1; done
for map in uid_map gid_map; do echo 0 0 65536 > /proc/$!/$map; done
enter="nsenter --target $! --user --mount --wd=."

# QEMU 7.2 cannot emulate /proc/self/exe for a program that was started by a relative path
# and has changed its directory.
cat > /arm/emulate <<'END'
#!/bin/sh
program=$(realpath "$1") name=$2
shift 2
exec /arm/qemu -0 "$name" "$program" "$@"
END
chmod 755 /arm/emulate

# The pattern is the start of an ELF header, up to the machine 183. The type may be 2 or 3.
magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
mkdir /arm/binfmt
$enter mount -t binfmt_misc none /arm/binfmt
printf %s ":aarch64:M::$magic:$mask:/arm/emulate:P" | $enter tee /arm/binfmt/register

printf '#!/bin/sh\nexec %s /bin/bash "$@"\n' "$enter" > /arm/shell
printf '#!/bin/sh\n/arm/uname "$@" | sed s/x86_64/aarch64/\n' > /arm/script
mv /usr/bin/uname /arm/uname
install /arm/script /usr/bin/uname
chmod 755 /arm/shell
sed -i '/^root:/s,/bin/bash,/arm/shell,' /etc/passwd"#;

/// One master, an installation of `saltern` with both static minions, and a host for each.
struct MixedFleet {
    cluster: RealCluster,
    shell: Shell,
    /// The host `web-arm`.
    arm: SshHost,
    /// The host `web-x86`.
    x86: SshHost,
}

impl MixedFleet {
    async fn start() -> anyhow::Result<Self> {
        let x86 = ssh_host::start("web-x86", System::Debian)?;
        let build = format!("{REPOSITORY}/ops/deploy/build-aarch64");
        let output = Command::new(&build).stderr(Stdio::inherit()).output()?;
        let arm_minion = check_command_output(&build, &output, 0, &[])?;

        let arm = ssh_host::start("web-arm", System::Debian)?;
        fs::create_dir(arm.path("/arm"))?;
        fs::copy(cache_dir()?.join("qemu/usr/bin/qemu-aarch64-static"), arm.path("/arm/qemu"))?;
        arm.run(BECOME_ARM).context("the test needs Linux 6.7, for a binfmt_misc of its own")?;

        // `saltern` looks for the minions beside itself.
        let cluster = RealCluster::start(1, 0).await?;
        let shell = Shell::of(&cluster)?;
        let binaries = cluster.cluster.fleet.binaries();
        shell.run(&format!(
            "cd $LAB/bin; cp --remove-destination {} {arm_minion} {} .; ln -sf saltern salt-ssh",
            binaries.cli.display(),
            binaries.static_minion().display()
        ))?;
        fs::write(cluster.dir.path().join("roster"), arm.access.roster() + &x86.access.roster())?;
        Ok(Self { cluster, shell, arm, x86 })
    }

    /// Runs `call` on both minions, and returns the results of the one for aarch64 and the other.
    fn run(&self, call: &str) -> anyhow::Result<(Value, Value)> {
        let output = self.shell.run(&format!("salt '*' --static --out json {call}"))?;
        let mut results: Value = serde_json::from_str(&output)?;
        Ok((results["web-arm"].take(), results["web-x86"].take()))
    }
}

/// Returns the id, the result, the comment and the kinds of changes of each state of a `run`, in
/// the order in which they ran. Returns anything but the results of states as it is.
fn outcomes(run: Value) -> Value {
    let Value::Object(states) = run else { return run };
    let mut states: Vec<(String, Value)> = states.into_iter().collect();
    states.sort_by_key(|(_, state)| state["__run_num__"].as_u64());

    let outcome = |(id, state): &(String, Value)| {
        let changes = state["changes"].as_object().map(|changes| Vec::from_iter(changes.keys()));
        json!([id, state["result"], state["comment"], changes])
    };
    states.iter().map(outcome).collect()
}

/// Writes the state tree of a recorded `case` to the directory `root` of `host`, and returns the
/// arguments of `state.apply` for it.
fn write_case(host: &SshHost, root: &str, case: &str) -> anyhow::Result<String> {
    let mut question = Value::Null;
    for section in case.replace("{tmp}", root).split("\n@@ ").skip(1) {
        let (head, body) = section.split_once('\n').unwrap_or((section, ""));
        if head == "ask" {
            question = serde_json::from_str(body)?;
        } else if let Some(name) = head.strip_prefix("file ") {
            let path = host.path(&format!("{root}/files/{name}"));
            fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
            fs::write(path, format!("{body}\n"))?;
        }
    }
    Ok(format!("'{}' test={}", question["sls"], question["test"] != false))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_arm_host_is_installed_configured_and_upgraded_beside_another() -> anyhow::Result<()> {
    let fleet = MixedFleet::start().await?;
    let shell = &fleet.shell;

    let install = "saltern minion install '*' --roster-file $LAB/roster --without-systemd \
                   --connect-timeout 5m";
    shell.check_output(install, 0, &["Hosts: 2 installed."])?;

    // Only the names of the processor and of the host differ.
    let same = "kernel kernelrelease os osrelease os_family mem_total num_cpus saltern_version";
    let (arm, x86) = fleet.run(&format!("grains.item {same}"))?;
    assert_eq!((&arm, &arm["os"]), (&x86, &json!("Debian")));
    let (arm, x86) = fleet.run("grains.item cpuarch host")?;
    assert_eq!(arm, json!({"cpuarch": "aarch64", "host": "web-arm"}));
    assert_eq!(x86, json!({"cpuarch": "x86_64", "host": "web-x86"}));

    // Both apply a tree with templates, pillar and an account in the same way.
    let tree = format!("{REPOSITORY}/jepsen/tests/real/long/ssh");
    shell.run(&format!(
        "saltern files push {tree}/salt; saltern files push --pillar {tree}/pillar"
    ))?;
    for run in ["first", "second"] {
        let (arm, x86) = fleet.run("state.apply")?;
        assert_eq!(arm.as_object().map(serde_json::Map::len), Some(9), "{arm}");
        assert_eq!(outcomes(arm), outcomes(x86), "the {run} run");
    }
    assert_eq!(fleet.arm.run("cat /etc/app/secret")?, "only for web-arm on Linux");

    // One upgrade gives each host its own program. ELF ignores the byte that makes it a new one.
    shell.run("for program in $LAB/bin/saltern-minion-*; do echo >> $program; done")?;
    shell.run("saltern minion upgrade '*' --batch 2 --connect-timeout 5m")?;
    for architecture in ["aarch64", "x86_64"] {
        shell.retry(&format!(
            "hash=$(sha256sum < $LAB/bin/saltern-minion-{architecture} | cut -c -64)
            salt -C \"G@cpuarch:{architecture} and G@saltern_sha256:$hash\" test.ping"
        ))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn salt_ssh_and_the_script_for_new_machines_choose_the_program() -> anyhow::Result<()> {
    let fleet = MixedFleet::start().await?;
    let shell = &fleet.shell;

    let call = "salt-ssh --roster-file $LAB/roster '*' grains.get cpuarch --static --out json";
    let results: Value = serde_json::from_str(&shell.run(call)?)?;
    assert_eq!(results, json!({"web-arm": "aarch64", "web-x86": "x86_64"}));

    shell.retry("saltern minion binaries upload $LAB/bin/saltern-minion-*")?;
    let masters = &fleet.cluster.cluster.fleet;
    let master = format!("{}:{}", masters.masters[0].address, masters.ports().session);
    let token = format!("saltern key enrolment token 'web-*' --uses 2 --script --master {master}");
    let script = shell.run(&token)?;
    for (host, login) in [(&fleet.arm, "/arm/shell"), (&fleet.x86, "sh")] {
        fs::write(host.path("/tmp/script"), format!("{script}\n"))?;
        host.run(&format!("{login} -s < /tmp/script"))?;
    }

    shell.retry("salt -C 'web-arm and G@cpuarch:aarch64' test.ping")?;
    shell.retry("salt -C 'web-x86 and G@cpuarch:x86_64' test.ping").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recorded_state_runs_end_the_same_on_both_processors() -> anyhow::Result<()> {
    let fleet = MixedFleet::start().await?;
    let hosts = [(&fleet.arm, "aarch64", "/arm/shell"), (&fleet.x86, "x86_64", "sh")];
    for (host, architecture, _) in hosts {
        let program = fleet.cluster.dir.path().join(format!("bin/saltern-minion-{architecture}"));
        fs::copy(program, host.path("/opt/salt-call"))?;
    }

    let mut states = 0;
    for (entry, number) in fs::read_dir(format!("{REPOSITORY}/jepsen/salt/cases/run"))?.zip(0..) {
        let path = entry?.path();
        let case = fs::read_to_string(&path)?;
        let root = format!("/srv/{number}");

        let mut runs = Vec::new();
        for (host, _, login) in hosts {
            let arguments = write_case(host, &root, &case)?;
            let call = format!(
                "/opt/salt-call --local --id web --file-root {root}/files --out json \
                 state.apply {arguments} || true"
            );
            fs::write(host.path("/tmp/call"), call)?;
            let output = host.run(&format!("{login} /tmp/call"))?;
            runs.push(outcomes(serde_json::from_str::<Value>(&output)?["local"].take()));
        }

        assert_eq!(runs[0], runs[1], "{}", path.display());
        states += runs[0].as_array().map_or(0, Vec::len);
    }

    assert!(states >= 200, "only {states} states have run");
    Ok(())
}
