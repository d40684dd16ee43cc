//! The generated user data with Debian's cloud-init, on a throwaway machine with systemd.

use crate::support::machine::{Machine, master_addresses, run_in_network};
use crate::support::minion_builds::upload_static_minion;
use crate::support::namespace;
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wire::binary::{Architecture, BinaryId};
use saltern_wire::cloud::bootstrap::{Bootstrap, MachineBootstrap};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::enrolment::EnrolmentSecret;
use std::fs;
use std::path::Path;

const PACKAGES: &[&str] = &["cloud-init", "wget"];

/// Installs cloud-init so that the next boot reads `/seed`. The machine's network is set up from
/// outside. Other tests download with curl, so this machine gets GNU wget.
const INSTALL_CLOUD_INIT: &str = "\
apt-get install -qq --no-install-recommends cloud-init wget
printf '%s\\n' 'datasource_list: [NoCloud]' 'network: {config: disabled}' 'locale: C.UTF-8' \
    'resize_rootfs: false' 'growpart: {mode: \"off\"}' > /etc/cloud/cloud.cfg.d/99-test.cfg
mkdir -p /var/lib/cloud/seed
ln -s /seed /var/lib/cloud/seed/nocloud";

/// Has cloud-init read `/seed` as at a first boot, and checks the configuration that it has merged.
/// The schema command itself does not read archives.
const CHECK_MERGED: &str = "\
cloud-init clean
cloud-init init
cloud-init schema --config-file /var/lib/cloud/instance/cloud-config.txt";

/// Text that is special to a shell, to JSON or to YAML.
const AWKWARD: &str = "it's \"$(id)\" \\ \u{7f}\u{85}\u{2028} é 🧂\nEND\n";

/// Boots a machine with cloud-init, which takes its user data from the directory `seed`.
async fn start_machine(seed: &Path) -> anyhow::Result<Machine> {
    fs::write(seed.join("meta-data"), "instance-id: i-1\nlocal-hostname: web-7\n")?;
    let machine = Machine::start("image", 10, &[format!("-m{}:/seed", seed.display())]).await?;
    machine.run(INSTALL_CLOUD_INIT).await?;
    Ok(machine)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_enrols_at_its_first_boot() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network("long::cloud_init::a_machine_enrols_at_its_first_boot", PACKAGES);
    }

    let options = RealClusterOptions {
        masters: 1,
        addresses: master_addresses(1),
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&cluster)?;
    upload_static_minion(&cluster, &shell)?;
    shell.run(
        "mkdir $LAB/seed $LAB/salt
        echo 'base: {\"G@role:web\": [web]}' > $LAB/salt/top.sls
        echo '/configured: {file.managed: [contents: done]}' > $LAB/salt/web.sls
        saltern files push $LAB/salt",
    )?;
    let token = "saltern key enrolment token 'web-*' --cloud-init --grain role=web --highstate";
    shell.run(&format!("{token} > $LAB/seed/user-data"))?;
    let machine = start_machine(&cluster.dir.path().join("seed")).await?;

    machine.reboot().await?;

    machine.run("cloud-init status --wait || ! tail -n 30 /var/log/cloud-init-output.log").await?;
    shell.retry("salt web-7 cmd.run 'cat /configured' | grep done")?;
    machine.run("! grep 'Invalid cloud-config' /var/log/cloud-init.log").await?;
    machine.run("systemctl is-enabled saltern-minion").await?;
    machine.run("! { journalctl; cat /var/log/cloud-init*; } | grep sle_").await?;

    // The driver saltify removes a service in this way, but only the one that it has installed.
    machine.run("saltern-minion uninstall web-8; systemctl is-active saltern-minion").await?;
    machine.run("saltern-minion uninstall web-7; ! systemctl is-active saltern-minion").await?;
    assert_eq!(
        machine.run("find /etc /usr/local /var/lib/saltern -path '*saltern*' ! -type d").await?,
        ""
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_forms_of_user_data_are_valid() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network("long::cloud_init::all_forms_of_user_data_are_valid", PACKAGES);
    }

    let seed = tempfile::tempdir()?;
    let user_data = seed.path().join("user-data");
    let machine = start_machine(seed.path()).await?;
    let bootstrap = Bootstrap {
        masters: vec!["m1:4506".parse()?, "[::1]:4506".parse()?],
        ca_fingerprint: Fingerprint([1; 32]),
        binaries: vec![(Architecture::X86_64, BinaryId::of(&b"minion"[..])?)],
    };
    let plain = MachineBootstrap::new(bootstrap, None, EnrolmentSecret::from_random([2; 32]));
    let mut named = MachineBootstrap { id: Some("123".parse()?), ..plain.clone() };
    named.grains.insert("text".into(), AWKWARD.into());
    named.is_preinstalled = true;

    let check = "cloud-init schema --config-file /seed/user-data";
    fs::write(&user_data, "#cloud-config\nruncmd: 1\n")?;
    assert!(machine.run(check).await.is_err());
    for form in [&plain, &named] {
        fs::write(&user_data, form.user_data()?)?;
        machine.run(check).await?;
    }

    // The operator's own user data arrives intact, beside ours.
    let config = "#cloud-config\nwrite_files: [{path: /own, content: é}]\nruncmd: [id]\n";
    let script = format!("#!/bin/sh\n{AWKWARD}");
    for (custom, file, content) in [
        (config, "/own", "é"),
        (script.as_str(), "/var/lib/cloud/instance/scripts/part-*", script.trim()),
    ] {
        let form = MachineBootstrap { custom_user_data: Some(custom.into()), ..named.clone() };
        fs::write(&user_data, form.user_data()?)?;

        machine.run(CHECK_MERGED).await?;

        assert_eq!(machine.run(&format!("cat {file}")).await?, content);
        let ours = machine.run("cat /var/lib/cloud/saltern-bootstrap.sh").await?;
        assert_eq!(ours, named.script()?.trim());
    }
    Ok(())
}
