//! Checks a root directory into which the three packages have been installed, in either format.

use super::{EMULATOR, Scratch, VERSION};

/// A sample of each kind of file that is not a program.
const FILES: [&str; 17] = [
    "etc/pam.d/saltern",
    "etc/saltern/master.yaml",
    "etc/saltern/minion.yaml",
    "usr/lib/modules-load.d/saltern-master.conf",
    "usr/lib/modules-load.d/saltern-minion.conf",
    "usr/share/*/saltern-minion/THIRD-PARTY-LICENSES.gz",
    "usr/share/bash-completion/completions/saltern",
    "usr/share/doc/saltern/runbook/quorum-lost.md",
    "usr/share/fish/vendor_completions.d/saltern.fish",
    "usr/share/man/man1/saltern-master.1.gz",
    "usr/share/man/man1/saltern-minion.1.gz",
    "usr/share/man/man1/saltern-salt-key.1.gz",
    "usr/share/saltern/grafana/saltern.json",
    "usr/share/saltern/prometheus/alerts.yaml",
    "usr/share/saltern/schema/cluster-status.json",
    "usr/share/saltern/systemd/saltern-ssh-attach.service",
    "usr/share/zsh/*/_saltern",
];

/// Checks the places and modes of the files, and that the programs start. `units` is the directory
/// of the systemd units.
pub(super) fn check_files(scratch: &Scratch, units: &str) {
    let units = ["master", "minion", "pam"].map(|name| format!("{units}/saltern-{name}.service"));
    for path in FILES.into_iter().chain(units.iter().map(String::as_str)) {
        assert_eq!(mode_and_owner(scratch, path), "644 0", "{path}");
    }
    assert_eq!(mode_and_owner(scratch, "etc/saltern/master.d"), "755 0");

    // Salt's names are not among these, so Salt's own packages can be installed too.
    let programs = scratch.run("ls root/usr/bin | xargs");
    let expected = "saltern saltern-master saltern-minion saltern-minion-aarch64 \
                    saltern-minion-x86_64 saltern-swarm";
    assert_eq!(programs, expected);
    for program in programs.split(' ') {
        assert_eq!(mode_and_owner(scratch, &format!("usr/bin/{program}")), "755 0");
        let emulator = if program.ends_with("aarch64") { EMULATOR } else { "" };
        assert!(
            scratch.run(&format!("{emulator} root/usr/bin/{program} --version")).ends_with(VERSION)
        );
    }

    for name in ["salt", "salt-key", "salt-run", "salt-call", "salt-cp", "salt-ssh", "salt-cloud"] {
        let help = scratch.run(&format!("root/usr/lib/saltern/bin/{name} --help"));
        assert!(help.contains(&format!("Usage: {name} ")), "{help}");
    }
    let manual = scratch.run("man --local-file root/usr/share/man/man1/saltern.1.gz");
    assert!(manual.contains("saltern key accept"), "{manual}");
}

/// Checks the user and the directories that the scripts of the packages create. Then creates a
/// cluster as root, and checks that the master's user can read the data.
pub(super) fn check_user_and_create_cluster(scratch: &Scratch) {
    let uid = scratch.run("grep '^saltern:.*nologin$' root/etc/passwd | cut -d: -f3");
    assert_eq!(mode_and_owner(scratch, "var/lib/saltern/master"), format!("700 {uid}"));
    assert_eq!(mode_and_owner(scratch, "var/backups/saltern"), format!("700 {uid}"));
    assert_eq!(mode_and_owner(scratch, "var/lib/saltern/minion"), "700 0");

    let master = "root/usr/bin/saltern-master";
    let data = "$PWD/root/var/lib/saltern/master";
    let options = format!("-c $PWD/root/etc/saltern/master.yaml --data-dir {data} --id m1");
    scratch.run(&format!(
        "echo correct horse battery >passphrase
        {master} init {options} --root-key root.key --passphrase-file passphrase"
    ));
    assert_eq!(scratch.run(&format!("find {data} ! -uid {uid}")), "");

    let as_user = format!("setpriv --reuid {uid} --regid {uid} --clear-groups");
    let report = scratch.run(&format!("{as_user} {master} check {options} 2>&1"));
    assert!(report.contains("the credentials"), "{report}");
}

fn mode_and_owner(scratch: &Scratch, path: &str) -> String {
    scratch.run(&format!("stat -c '%a %u' root/{path}"))
}
