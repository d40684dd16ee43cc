//! Tests the Debian packages and their repository.

use super::{EMULATOR, Scratch, VERSION, installed};

/// The command that runs dpkg on the test's root. The scripts of the packages use the programs of
/// this machine, and dpkg tells them the root.
const DPKG: &str = "dpkg --root=$PWD/root --force-script-chrootless --force-depends";

/// Returns a script that reads the repository afresh with apt, and downloads these packages.
pub(super) fn download(packages: &str) -> String {
    format!(
        r#"rm -rf apt ./*.deb
        mkdir -p apt/{{etc/apt,var/lib/apt/lists,var/cache/apt}}
        echo "deb [signed-by=$PWD/release/saltern.asc] copy:$PWD/release/apt stable main" \
            >apt/etc/apt/sources.list
        export APT_CONFIG=$PWD/apt/config
        echo "Dir \"$PWD/apt\";" >$APT_CONFIG
        apt-get update --error-on=any
        apt-get download {packages}"#
    )
}

#[test]
fn packages_pass_lintian() {
    Scratch::new().run("lintian --fail-on error --allow-root release/apt/pool/*.deb");
}

#[test]
fn packages_install_and_keep_their_data_until_the_purge() {
    let scratch = Scratch::new();
    scratch.run(&download("saltern saltern-master saltern-minion"));
    scratch.run("mkdir -p root/etc root/var/lib/dpkg root/var/log");
    scratch.run(&format!("{DPKG} --install ./*.deb"));

    installed::check_files(&scratch, "lib/systemd/system");
    installed::check_user_and_create_cluster(&scratch);
    scratch.run("touch root/var/lib/saltern/minion/minion.key root/var/backups/saltern/backup");
    let data = [
        "root/etc/saltern/master.yaml",
        "root/var/lib/saltern/master/identity.key",
        "root/var/lib/saltern/minion/minion.key",
    ];

    scratch.run(&format!("{DPKG} --remove saltern saltern-master saltern-minion"));
    assert!(!scratch.path("root/usr/bin/saltern-master").exists());
    assert_eq!(data.map(|path| scratch.path(path).exists()), [true; 3]);

    scratch.run(&format!("{DPKG} --purge saltern-master saltern-minion"));
    assert_eq!(data.map(|path| scratch.path(path).exists()), [false; 3]);
    assert!(scratch.path("root/var/backups/saltern/backup").exists());
}

#[test]
fn apt_finds_the_minion_for_arm64() {
    let scratch = Scratch::new();
    let for_arm = "apt-get -o APT::Architecture=arm64 -o APT::Architectures=arm64";

    scratch.run(&download("saltern-minion").replace("apt-get", for_arm));
    scratch.run(&format!("dpkg-deb --extract saltern-minion_{VERSION}_arm64.deb root"));

    assert!(scratch.run(&format!("{EMULATOR} root/usr/bin/saltern-minion -V")).ends_with(VERSION));
}

#[test]
fn apt_refuses_a_changed_package_or_index() {
    let scratch = Scratch::new();
    let download = download("saltern-minion");
    scratch.run(&download);

    scratch.corrupt(&format!("release/apt/pool/saltern-minion_{VERSION}_amd64.deb"));
    scratch.assert_fails(&download, "Hash Sum mismatch");

    scratch.run("sed -i s/^Label:.*/Label:/ release/apt/dists/stable/InRelease");
    scratch.assert_fails(&download, "BADSIG");
}
