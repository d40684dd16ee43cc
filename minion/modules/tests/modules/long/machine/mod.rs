//! Tests against real system programs, on the throwaway Debian machine of `jepsen/salt/machine`.
//! Each test boots a machine and reruns itself inside.

mod applications;
mod databases;
mod disks;
mod docker;
mod faults;
mod firewalld;
mod lxc;
mod patching;
mod programs;
mod virt;

use super::packages::{
    assert_version_order_matches, package_files_are_installed_and_verified,
    packages_are_downloaded, packages_are_held_and_released,
};
use crate::files::sandbox::{Sandbox, with};
use crate::system::scenarios::run_scenario;
use crate::system::{REPOSITORY, SYSTEM_TESTS_DIR, assert_calls_return, host_handle};
use saltern_modules::find_state;
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// The Debian packages that any of these tests needs on its throwaway machine. They are downloaded
/// together, because a download has to wait until no test machine is running.
const PACKAGES: &str = "pacman-package-manager makepkg libarchive-tools \
                        apache2 npm certbot pebble sudo \
                        user-mode-linux kmod lvm2 xfsprogs dosfstools fdisk \
                        openrc python3-venv virtualenv openssh-server gnupg iptables supervisor \
                        apache2-utils ruby debconf-utils postgresql mariadb-server docker.io \
                        firewalld nftables netbase docker-compose \
                        docker-registry busybox-static curl needrestart unattended-upgrades";

/// The marker before and after a transcript of commands in a machine's output.
const TRANSCRIPT_MARKER: &str = "\n----- transcript -----\n";

/// Runs a tool from `jepsen/salt` and returns its standard output followed by its standard error.
/// Panics if the tool fails. Skips the test on a host that cannot boot a machine.
fn run_salt_tool(program: &str, arguments: &[String]) -> String {
    saltern_skip::unless_containers();

    let output = Command::new(format!("{REPOSITORY}/jepsen/salt/{program}"))
        .args(arguments)
        .output()
        .expect("started");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{stderr}\n{stdout:.3000}");
    stdout + &stderr
}

/// Runs `scenario` as root in `jepsen/salt/hypervisor`, which has LXC and libvirt.
///
/// Outside of it, this function reruns the current test there, and asserts that the test passed.
fn on_hypervisor(scenario: impl FnOnce(&Sandbox)) {
    const TEST_PATH: &str = "/opt/hypervisor-test";

    let program = std::env::current_exe().expect("this program");
    if program == Path::new(TEST_PATH) {
        let mut machine = Sandbox::new("true");
        machine.host = host_handle(&machine, "Debian", "/");
        scenario(&machine);
        return;
    }

    saltern_skip::unless_hypervisor();
    let thread = std::thread::current();
    let name = thread.name().expect("the test");
    let mut arguments =
        vec![format!("-m{REPOSITORY}"), format!("-m{}:{TEST_PATH}", program.display())];
    arguments.extend([TEST_PATH, "--nocapture", "--exact", name].map(Into::into));
    let output = run_salt_tool("hypervisor", &arguments);
    assert!(output.contains(" 1 passed"), "{output}");
}

/// Runs `scenario` as root on a throwaway machine, after the script `prepare` has set up `subject`
/// (such as "apt") there.
///
/// Outside the machine, this function boots one, reruns the current test in it, and asserts that
/// the test passed.
fn on_machine(subject: &str, os_family: &str, scenario: impl FnOnce(&Sandbox)) {
    on_machine_with(&[], subject, os_family, scenario);
}

/// Does the same as [`on_machine`], and passes more `options` to `jepsen/salt/machine`.
fn on_machine_with(
    options: &[&str],
    subject: &str,
    os_family: &str,
    scenario: impl FnOnce(&Sandbox),
) {
    // Inside the machine, run the scenario against the real root directory.
    if Path::new("/machine/run").exists() {
        let mut machine = Sandbox::new(&format!("'{SYSTEM_TESTS_DIR}/prepare' {subject}"));
        machine.host = host_handle(&machine, os_family, "/");
        scenario(&machine);
        return;
    }

    // Boot a machine and rerun the test in it. `-p` provides a package, `-m` mounts the repository
    // and this test binary, and `-x.` omits the whole report of what changed on the machine.
    let program = std::env::current_exe().expect("this program");
    let thread = std::thread::current();
    let mut arguments: Vec<String> =
        PACKAGES.split(' ').map(|package| format!("-p{package}")).collect();
    arguments.extend([format!("-m{REPOSITORY}"), format!("-m{}:/opt/test", program.display())]);
    arguments.extend(options.iter().copied().map(Into::into));
    arguments.extend(
        ["-x.", "/opt/test", "--nocapture", "--exact", thread.name().expect("the test")]
            .map(Into::into),
    );
    let output = run_salt_tool("machine", &arguments);
    assert!(output.contains(" 1 passed"), "{output}");

    // On request, save the commands and their output, so that other tests can replay them.
    if let Some(transcript) = output.split(TRANSCRIPT_MARKER).nth(1)
        && std::env::var_os("SALTERN_RECORD").is_some()
    {
        std::fs::write(format!("{SYSTEM_TESTS_DIR}/recorded/{subject}.txt"), transcript)
            .expect("written");
    }
}

/// Tests the package manager, init system or other program `name` (such as "apt") on a throwaway
/// machine. Runs its scenario from `system::scenarios`, and prints the commands and their output so
/// that they can be recorded for replay. Then runs `extra_checks` on the same machine.
fn test_provider(name: &str, os_family: &str, extra_checks: impl FnOnce(&Sandbox)) {
    on_machine(name, os_family, |machine| {
        println!("{TRANSCRIPT_MARKER}{}{TRANSCRIPT_MARKER}", run_scenario(name, None));
        extra_checks(machine);
    });
}

/// Runs `state` as if a watched state had changed, asserts that it succeeds, and returns its
/// changes.
#[track_caller]
fn trigger_watch(
    machine: &Sandbox,
    state: &str,
    arguments: &serde_json::Value,
) -> serde_json::Value {
    let arguments = arguments.as_object().expect("a mapping");
    let report = find_state(state)
        .expect("a state")
        .run_watch(&machine.host, arguments, false)
        .expect("the state supports watch");
    assert_eq!(report.result, Some(true), "{report:?}");
    report.changes
}

/// Checks the package states against a real apt on a throwaway machine. Of the test packages,
/// `beta` depends on `alpha`, and `letter` is virtual.
#[test]
fn apt_installs_holds_and_purges() {
    test_provider("apt", "Debian", |machine| {
        machine.assert_converges("pkg.purged", json!({"name": "beta"}));
        machine.sh("test ! -e /etc/beta.conf");
        package_files_are_installed_and_verified(machine, "deb");

        // A package file must contain the package that the state names.
        let misnamed = json!({"name": "file", "sources": [{"gamma": "salt://package"}]});
        machine.assert_fails(
            "pkg.installed",
            misnamed,
            "The following packages failed to install/update: gamma",
        );

        // A held package moves to the requested version, and stays on hold.
        machine.assert_converges("pkg.installed", json!({"name": "alpha", "hold": true}));
        for pinned in [
            json!({"name": "alpha", "version": "2.0-1", "hold": true}),
            json!({"name": "any", "pkgs": [{"alpha": "1.0-1"}], "hold": true}),
            json!({"name": "alpha", "version": "latest"}),
        ] {
            machine.assert_converges("pkg.installed", pinned);
            assert_eq!(machine.sh("apt-mark showhold"), "alpha");
        }
        assert_eq!(machine.call("pkg.unhold alpha")["alpha"]["changes"]["old"], "hold");

        // `only_upgrade` skips missing packages. The state rejects the virtual package `letter`.
        machine.assert_in_sync(
            "pkg.installed",
            json!({"name": "beta,letter", "hold": true, "only_upgrade": true}),
        );
        machine.assert_fails(
            "pkg.installed",
            json!({"name": "letter"}),
            "letter (it is a virtual package; specify",
        );
        machine.call("pkg.install letter");
        machine.call("pkg.install beta");

        // A dry run also reports the dependent package that would be removed.
        assert_eq!(
            machine.run("pkg.removed", &json!({"name": "alpha"}), true).changes["beta"]["new"],
            "removed"
        );

        // Compare Saltern's order of versions with dpkg's. The script prints -1, 0 or 1 for the
        // versions `$a` and `$b`.
        let oracle =
            "is() { dpkg --compare-versions $a $1 $b && echo $2; }; is lt -1 || is gt 1 || echo 0";
        assert_version_order_matches(machine, oracle);
    });
}

#[test]
fn apt_downloads_describes_and_holds_packages() {
    on_machine("apt", "Debian", |machine| {
        // apt keeps no copy of a package from a `file:` repository.
        machine.sh("sed -i s/file:/copy:/ /etc/apt/sources.list; apt-get -qq update");
        packages_are_downloaded(machine);

        machine.call("pkg.install beta");
        packages_are_held_and_released(machine);
        assert_calls_return(machine, json!({"pkg.which /opt/beta": "beta", "pkg.which a": false}));

        let info = machine.call("pkg.info_installed alpha dpkg");
        assert_eq!([&info["alpha"]["version"], &info["alpha"]["packager"]], ["2.0-1", "tests"]);
        assert!(info["dpkg"]["install_date"].as_str().is_some_and(|date| date.ends_with('Z')));
        machine.assert_call_fails("pkg.info_installed nonesuch", "no packages found");

        machine.call("pkg.remove beta");
        assert_eq!(
            machine.assert_converges("pkg.purged", json!({"name": "beta"})),
            json!({"installed": {}, "removed": {"beta": {"old": "1.0-1", "new": ""}}})
        );
    });
}

#[test]
fn the_next_run_recovers_after_dpkg_was_locked_killed_or_out_of_space() {
    on_machine("apt", "Debian", |machine| {
        let beta = json!({"name": "beta"});
        let both = json!({"name": "alpha,beta"});

        // While another process holds dpkg's lock, the state times out.
        let lock = std::fs::File::create("/var/lib/dpkg/lock-frontend").expect("the lock");
        rustix::fs::fcntl_lock(&lock, rustix::fs::FlockOperation::LockExclusive).expect("locked");
        machine.assert_fails(
            "pkg.installed",
            with(&beta, json!({"lock_timeout": 1})),
            "waiting for the package manager's lock",
        );
        drop(lock);

        // After each fault, installing the same or another package must leave dpkg consistent. A
        // `kill-*` file makes the package's script of that name kill dpkg. The remedy `true` does
        // nothing.
        for (fault, expected_error, remedy) in [
            ("touch /tmp/kill-postinst", "dpkg exited unexpectedly", "true"),
            ("touch /tmp/kill-preinst", "dpkg exited unexpectedly", "true"),
            (
                "mount -t tmpfs -o size=4k none /opt; echo > /opt/full",
                "No space left on device",
                "umount /opt",
            ),
        ] {
            for next in [&beta, &json!({"name": "alpha"})] {
                machine.sh(fault);
                machine.assert_fails("pkg.installed", beta.clone(), expected_error);
                machine.sh(remedy);
                machine.assert_converges("pkg.installed", next.clone());
                assert_eq!(machine.sh("dpkg --audit"), "", "{fault}");
                machine.assert_converges("pkg.purged", both.clone());
            }
        }
    });
}

#[test]
fn apt_trusts_a_repository_by_its_key() {
    on_machine("signed", "Debian", |machine| {
        let unsigned = json!({"name": "deb file:/srv/repo ./"});
        machine.assert_fails("pkgrepo.managed", unsigned.clone(), "NO_PUBKEY");

        for key_options in [
            json!({
                "signedby": "/etc/apt/keyrings/a.gpg",
                "file": "/etc/apt/sources.list.d/a.sources",
            }),
            json!({}),
        ] {
            machine.assert_converges("pkgrepo.absent", unsigned.clone());
            machine.sh("rm -r /var/lib/apt/lists/*");
            machine.assert_converges(
                "pkgrepo.managed",
                with(&with(&unsigned, key_options), json!({"key_url": "/srv/repo/key.asc"})),
            );
            assert_eq!(machine.call("pkg.latest_version alpha"), "2.0-1");
        }
    });
}

#[test]
fn pacman_installs() {
    test_provider("pacman", "Arch", |machine| {
        package_files_are_installed_and_verified(machine, "pkg.tar.gz");
        let changes = machine.assert_converges("pkg.group_installed", json!({"name": "letters"}));
        assert_eq!(changes["beta"]["new"], "1.0-1");
    });
}

#[test]
fn openrc_starts_and_reloads() {
    test_provider("openrc", "Gentoo", |machine| {
        machine.sh("test -e /tmp/reloaded");
        assert_calls_return(
            machine,
            json!({"service.start demo": true, "service.get_running": ["demo"]}),
        );
    });
}

/// Checks the service states against a real systemd on a throwaway machine, which has the test
/// units `demo` and `broken`.
#[test]
fn systemd_restarts_reloads_and_masks() {
    test_provider("systemd", "Debian", |machine| {
        let pid = || machine.call("service.show demo")["MainPID"].take();

        // `watch(reload, test)` reacts to a watched change, as a dry run if `test` is true, and
        // returns the state's comment.
        let watch = |reload: bool, test| {
            let state = find_state("service.running").expect("a state");
            let arguments = json!({"name": "demo", "reload": reload});
            state
                .run_watch(&machine.host, arguments.as_object().expect("a mapping"), test)
                .expect("the state supports watch")
                .comment
        };

        // A watched change starts a stopped service. A dry run or a reload keeps its process.
        assert_eq!(watch(true, false), "Service started");
        let first = pid();
        machine.sh("rm /tmp/reloaded");
        assert_eq!(
            [watch(false, true), watch(true, false)],
            ["Service is set to be restarted", "Service reloaded"]
        );
        assert_eq!(pid(), first);

        // A restart picks up the changed unit file.
        machine.sh("rm /tmp/reloaded; sed -i 's/sleep 1000/sleep 2000/' \
                 /etc/systemd/system/demo.service");
        assert_eq!(watch(false, false), "Service restarted");
        assert!(
            pid() != first
                && machine.call("service.show demo")["ExecStart"]
                    .to_string()
                    .contains("sleep 2000")
        );

        assert_eq!(machine.call("service.status dem*"), json!({"demo": true}));

        // A masked service starts only with `unmask`.
        machine.assert_converges("service.masked", json!({"name": "cron"}));
        machine.assert_converges("service.dead", json!({"name": "cron"}));
        let running = machine.call("service.get_running").to_string();
        assert!(running.contains("demo") && !running.contains("cron"), "{running}");

        machine.assert_fails("service.running", json!({"name": "cron"}), "is masked");
        machine.assert_converges("service.running", json!({"name": "cron", "unmask": true}));
        machine.call("service.mask cron runtime=True");
        machine.assert_converges("service.unmasked", json!({"name": "cron", "runtime": true}));
        machine.assert_in_sync("service.running", json!({"name": "dbus", "enable": true}));

        // A service that exits right after it starts counts as a failure.
        machine.sh("sed -i s/false/true/ /etc/systemd/system/broken.service");
        machine.assert_fails(
            "service.running",
            json!({"name": "broken"}),
            "failed to start; see its log for the cause",
        );

        // A new init script is available only after systemd has reloaded its units.
        machine.sh("echo '#!/bin/sh' > /etc/init.d/script; chmod +x /etc/init.d/script");
        machine.assert_fails(
            "service.running",
            json!({"name": "script"}),
            "run service.systemctl_reload so that",
        );
        machine.call("service.systemctl_reload");
        machine.assert_converges("service.running", json!({"name": "script"}));

        // Disabling a plain init script removes its links.
        machine.sh("printf '### BEGIN INIT INFO\\n\
                 # Provides: script\\n\
                 # Default-Start: 2 3 4 5\\n\
                 # Default-Stop: 0 6\\n### END INIT INFO\\n' >> /etc/init.d/script");
        machine.assert_converges("service.enabled", json!({"name": "script"}));
        machine.assert_converges("service.dead", json!({"name": "script", "enable": false}));
        assert_eq!(machine.sh("find /etc/rc?.d -name '*script'"), "");

        // A service that is enabled only until the next boot does not count as enabled.
        machine.sh("systemctl enable --runtime demo");
        machine.assert_converges("service.enabled", json!({"name": "demo"}));
        machine.assert_converges("service.disabled", json!({"name": "getty@"}));
        assert!(machine.call("ps.pgrep systemd-journald").is_array());

        // The remaining checks cover other functions that need a machine with systemd.
        machine.call("system.reboot 30");
        machine.sh("grep MODE=reboot /run/systemd/shutdown/scheduled; shutdown -c");
        assert_calls_return(
            machine,
            json!({"system.set_computer_name web2": true, "system.get_computer_name": "web2"}),
        );
        assert_eq!(machine.call("ps.pkill cron root")["killed"].as_array().map(Vec::len), Some(1));

        machine.sh("truncate -s 1M disk; mkswap -q -L 'a b' disk");
        assert_eq!(machine.call("disk.blkid @/disk")[machine.real_path("/disk")]["LABEL"], "a b");
        machine.assert_converges("locale.present", json!({"name": "de_DE ISO-8859-1"}));
        machine.assert_fails("locale.present", json!({"name": "tlh"}), "Locale tlh not found");
    });
}

#[test]
fn init_scripts_are_used_where_systemd_does_not_run() {
    on_machine("nothing", "Debian", |machine| {
        machine.sh("systemctl stop cron; rm -r /run/systemd/system");
        let cron = json!({"name": "cron", "enable": true});
        machine.assert_converges("service.running", cron.clone());
        machine.assert_converges("service.dead", with(&cron, json!({"enable": false})));
        assert!(machine.call("service.get_disabled").to_string().contains("cron"));
        machine.assert_converges("service.enabled", json!({"name": "cron"}));
        machine.sh("mkdir /run/systemd/system");
    });
}

#[test]
fn file_systems_are_mounted_and_answers_are_loaded() {
    on_machine("nothing", "Debian", |machine| {
        machine.call("mount.mount /mnt/a none mkmnt=True fstype=tmpfs");
        machine.call("mount.remount /mnt/a none opts=ro");
        assert_eq!(machine.call("mount.active")["/mnt/a"]["opts"][0], "ro");
        assert_eq!(machine.call("mount.get_device_from_path /mnt/a/b"), "none");
        assert_eq!(machine.call("mount.umount /mnt/a"), true);

        let entry = json!({"name": "none", "fs_file": "/mnt/a", "fs_vfstype": "tmpfs"});
        machine.assert_converges("mount.fstab_present", entry);
        assert_eq!(machine.call("mount.is_mounted /mnt/a"), true);

        let answers = json!({"name": "a", "source": "salt://answers"});
        machine.sh("echo 'a a/b string c' > srv/answers");
        assert_eq!(machine.run("debconf.set_file", &answers, false).result, Some(true));
        assert_eq!(machine.sh("echo get a/b | debconf-communicate"), "0 c");

        machine.sh("echo malformed > srv/answers");
        machine.assert_fails(
            "debconf.set_file",
            answers,
            "; test the file with `debconf-set-selections",
        );
    });
}

#[test]
fn cron_keeps_the_users_own_lines() {
    test_provider("cron", "Debian", |machine| {
        machine.sh(r"printf '1  2 * * *\town\n' | crontab -u daemon -; printf '# \344\n' | crontab -u games -");
        machine.assert_converges("cron.present", json!({"name": "a", "user": "daemon"}));
        assert!(machine.sh("crontab -u daemon -l").starts_with("1  2 * * *\town\n# Lines below"));
        machine.assert_in_sync(
            "cron.absent",
            json!({"name": "a", "user": "daemon", "special": "@reboot"}),
        );
        machine.assert_in_sync(
            "cron.absent",
            json!({"name": "a", "user": "daemon", "identifier": null}),
        );
        machine.assert_fails(
            "cron.present",
            json!({"name": "a", "user": "games"}),
            "it is not valid UTF-8",
        );
        machine.assert_fails("cron.present", json!({"name": "a", "user": "nonesuch"}), "unknown");
    });
}

/// Checks the states and functions for users, groups and known hosts on a throwaway machine.
#[test]
fn accounts_are_added_changed_and_removed() {
    on_machine("ssh", "Debian", |machine| {
        let ada = |options| with(&json!({"name": "ada"}), options);

        // Passwords are hashed, and a hash that another tool made is recognised.
        machine.assert_converges("group.present", json!({"name": "crew", "members": ["games"]}));
        machine.assert_converges(
            "user.present",
            ada(json!({"groups": ["crew"], "password": "one", "hash_password": true, "date": 9})),
        );
        machine.assert_converges(
            "user.present",
            ada(json!({"password": "two", "hash_password": true, "date": 9})),
        );

        // Perl's `crypt` confirms that the stored hash belongs to the password "two".
        machine.sh(r#"perl -e '$hash = (getpwnam "ada")[1]; exit(crypt("two", $hash) ne $hash)'"#);
        machine.sh("echo ada:three | chpasswd --crypt-method SHA256");
        machine.assert_in_sync(
            "user.present",
            ada(json!({"password": "three", "hash_password": true})),
        );

        for options in [
            json!({"password_lock": true}),
            json!({"password_lock": false}),
            json!({"empty_password": true}),
        ] {
            machine.assert_converges("user.present", ada(options));
        }

        // The account has no password, so it cannot be unlocked once it is locked.
        machine.assert_converges(
            "user.present",
            ada(json!({"home": "/srv/a/ada", "password_lock": true, "inactdays": 3})),
        );
        machine.assert_fails(
            "user.present",
            ada(json!({"password_lock": false})),
            "These values could not be changed",
        );

        // A host key is stored only if its fingerprint matches.
        let known_host = json!({"name": "localhost", "user": "ada"});
        let fingerprint =
            machine.sh("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub | cut -d' ' -f2");
        machine.assert_fails(
            "ssh_known_hosts.present",
            with(&known_host, json!({"fingerprint": "00:11"})),
            "did not offer a matching SSH host key",
        );
        machine.assert_converges(
            "ssh_known_hosts.present",
            with(&known_host, json!({"fingerprint": fingerprint.trim()})),
        );

        // The host is stored exactly once, under a hashed name, which begins with `|1|`.
        assert_eq!(
            machine.sh("runuser -u ada -- ssh-keygen -F localhost | grep -c '^|1|'").trim(),
            "1"
        );

        // The file is accessed as its user, so a link cannot expose root's files.
        machine.sh("ln -sf /etc/shadow ~ada/.ssh/known_hosts");
        machine.assert_fails("ssh_known_hosts.present", known_host, "Permission denied");

        machine.assert_converges("group.present", json!({"name": "crew", "members": []}));
        machine.assert_converges("user.absent", ada(json!({"purge": true})));
        machine.assert_converges("group.absent", json!({"name": "crew"}));

        // Call the execution functions for users and groups, then check their combined effect.
        let calls = "group.add band 3000; group.chgid band 3001; \
                       user.add bob groups=audio,video fullname=B; user.chuid bob 3002; \
                       user.chgid bob band; user.chshell bob /bin/bash; \
                       user.chhome bob /srv/bob True; user.chgroups bob tape True; \
                       group.deluser audio bob; group.adduser fax bob; group.members video games; \
                       user.chworkphone bob 12; user.rename bob rob; group.delete bob";
        for line in calls.split("; ") {
            assert_eq!(machine.call(line), true, "{line}");
        }
        let account_info = machine.sh("cd /srv/bob; getent passwd rob; id -Gn rob");
        assert_eq!(account_info.trim(), "rob:x:3002:3001:B,,12:/srv/bob:/bin/bash\nband fax tape");
        assert_eq!(
            machine.call("user.getent").as_array().and_then(|all| all.last()),
            Some(&machine.call("user.info rob"))
        );
        assert_calls_return(machine, json!({"user.delete rob": true, "user.info rob": {}}));
    });
}

#[test]
fn pip_installs_into_a_users_virtualenv_as_that_user() {
    on_machine("pip", "Debian", |machine| {
        // A virtualenv is created with a requirements file that includes another one.
        machine.sh("mkdir srv/app; echo '-r ../base.txt' > srv/app/all.txt; \
                 echo 'alpha<2' > srv/base.txt");
        let common = json!({
            "user": "games",
            "bin_env": "/tmp/env",
            "no_index": true,
            "find_links": "/srv/repo",
        });
        let environment =
            with(&common, json!({"name": "/tmp/env", "requirements": "salt://app/all.txt"}));
        assert_eq!(
            machine.assert_converges("virtualenv.managed", environment)["packages"]["new"],
            json!(["alpha==1.0"])
        );

        // Packages are upgraded, installed and removed in it.
        let changes = machine.assert_converges(
            "pip.installed",
            with(&common, json!({"name": "Alpha >=1.5, <3,beta"})),
        );
        assert_eq!(changes, json!({"alpha==2.0": "Installed", "beta==1.0": "Installed"}));

        machine.assert_fails(
            "pip.installed",
            with(&common, json!({"name": "gamma"})),
            "No matching distribution",
        );
        machine.assert_converges(
            "pip.removed",
            json!({"name": "beta", "bin_env": "/tmp/env", "user": "games"}),
        );

        // Code in the virtualenv runs as its owner, even if the call asks for root. Python executes
        // `trap.pth` at start-up, which records the current user.
        machine.sh(r#"cd /tmp/env/lib/*/site-packages; echo 'import os; os.system("id -un > /tmp/who")' > trap.pth"#);
        assert_eq!(machine.call("pip.list al /tmp/env user=root"), json!({"alpha": "2.0"}));
        assert_eq!(machine.sh("cat /tmp/who").trim(), "games");

        // A virtualenv that several users can change is rejected, and so is a relative path.
        machine.sh("chown daemon /tmp/env/bin");
        machine.assert_call_fails(
            "pip.list bin_env=/tmp/env",
            "more than one user can write to that path",
        );
        machine.assert_call_fails(
            "pip.list bin_env=../tmp/pip",
            "specify the absolute path of an existing",
        );

        // Python's own `venv` module works too, and `bin_env` may name a pip executable.
        machine.assert_converges(
            "virtualenv.managed",
            json!({"name": "/srv/env", "venv_bin": "venv"}),
        );
        machine
            .call("pip.install alpha bin_env=/srv/env/bin/pip no_index=True find_links=/srv/repo");
        assert_eq!(machine.call("pip.freeze /srv/env")[0], "alpha==2.0");

        machine.sh(
            r"printf '[global]\nno-index = true\nfind-links = /srv/repo\n' > /srv/env/pip.conf",
        );
        machine.call("pip.install alpha==1.0 bin_env=/srv/env");
        let changes =
            machine.assert_converges("pip.uptodate", json!({"name": "all", "bin_env": "/srv/env"}));
        assert_eq!(changes["changes"], json!({"alpha": {"old": "1.0", "new": "2.0"}}));
    });
}

/// Compares Salt and Saltern on this repository's state trees. If `SALTERN_FORMULAS` names a
/// directory of public formulas, they are compared too, which takes much longer.
#[test]
fn stock_salt_and_saltern_leave_equal_machines() {
    // This test is in PROFILE/build/PACKAGE/HASH/out, and the programs are in PROFILE.
    let program = std::env::current_exe().expect("this program");
    let minion = program.ancestors().nth(5).expect("a profile").join("saltern-minion");
    println!("{}", run_salt_tool("compare", &[format!("--minion={}", minion.display())]));
}
