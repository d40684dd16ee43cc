//! Tests of the system settings that are stored in files: time zone, locale, kernel settings and
//! modules, host names, SSH host keys and mail aliases.

use super::{assert_calls_return, host};
use serde_json::json;

/// An Ed25519 public host key in Base64.
const KEY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIB+vR3Gngxz8e4uewoK/YDBO3UzAz7QT7TJnu3HD+mxq";

/// The fingerprint of [`KEY`], as `ssh-keygen -l` prints it.
const FINGERPRINT: &str = "SHA256:hoPubdu0lXPPRUuOCZ513ChgFyAbZ6f1aglRt4Nygoo";

#[test]
fn the_time_zone_moves_the_local_time() {
    // The host starts in UTC, with its hardware clock in local time. The test's clock stands at
    // 12:00 UTC on 1 June 2026.
    let script = r"cp -L --parents /usr/share/zoneinfo/Europe/Berlin .; echo UTC > etc/timezone; printf '1 2 3\n4\nLOCAL\n' > etc/adjtime";
    let host = host("Debian", script);
    host.assert_fails_unchanged(
        "timezone.system",
        json!({"name": "Mars/Olympus"}),
        "time zone Mars/Olympus not found",
    );
    let changes = host.assert_converges("timezone.system", json!({"name": "Europe/Berlin"}));
    assert_eq!(changes, json!({"timezone": "Europe/Berlin", "utc": true}));
    assert_eq!(host.sh("cat etc/timezone etc/adjtime").trim(), "Europe/Berlin\n1 2 3\n4\nUTC");

    assert_calls_return(
        &host,
        json!({
            "timezone.get_zone": "Europe/Berlin",
            "timezone.get_zonecode": "CEST",
            "timezone.get_offset": "+0200",
            "timezone.zone_compare UTC": false,
            "timezone.set_hwclock localtime": true,
            "timezone.get_hwclock": "localtime",
            "system.get_system_date_time": "2026-06-01 14:00:00",
            "system.get_system_time -0130": "10:30:00 AM",
            "system.get_system_date": "Mon 06/01/2026",
            "status.time": "Monday, 01. June 2026 02:00PM",
        }),
    );

    host.assert_call_fails("timezone.set_hwclock late", "specify UTC or localtime");
    host.assert_call_fails("system.get_system_time east", "invalid utc_offset");
}

#[test]
fn a_kernel_setting_is_applied_and_persisted() {
    // Fake one kernel setting. In its dotted name, `/` stands for the dot in `eth0.1`.
    let host = host(
        "Debian",
        r"mkdir -p proc/sys/net/eth0.1; printf '1\t2\n' > proc/sys/net/eth0.1/range",
    );
    host.assert_converges("sysctl.present", json!({"name": "net.eth0/1.range", "value": "1 2"}));

    assert_calls_return(
        &host,
        json!({
            "sysctl.persist net.eth0/1.range 3": "Updated",
            "sysctl.get net/eth0.1/range": "3",
            "sysctl.assign net.eth0/1.range 4": {"net.eth0/1.range": "4"},
            "sysctl.show": {"net.eth0/1.range": "4"},
        }),
    );

    assert_eq!(host.sh("grep -v '#' etc/sysctl.conf").trim(), "net.eth0/1.range = 3");

    // An unknown setting fails the state, but is still written to the configuration file.
    host.assert_fails(
        "sysctl.present",
        json!({"name": "net.other", "value": 1}),
        "not found; check the name, or load the kernel module",
    );
    host.sh("grep -x 'net.other = 1' etc/sysctl.conf");

    // A name must not lead out of `/proc/sys`.
    for name in ["/etc/shadow", ".etc.shadow", "net/../../../etc/shadow", "net.//.//.//.etc.shadow"]
    {
        host.assert_call_fails(&format!("sysctl.get {name}"), "invalid kernel setting name");
    }
}

#[test]
fn locale_and_description_leave_other_variables_alone() {
    let host = host(
        "Arch",
        r"printf 'LANG=C\nLC_TIME=C\n' > etc/locale.conf; echo CHASSIS=vm > etc/machine-info",
    );
    host.assert_converges("locale.system", json!({"name": "de_DE.UTF-8"}));
    assert_calls_return(
        &host,
        json!({
            "system.set_computer_desc 'a \"$b\"'": true,
            "system.get_computer_desc": "a \"$b\"",
        }),
    );
    let read = host
        .sh(". etc/locale.conf; . etc/machine-info; echo $LANG $LC_TIME $CHASSIS $PRETTY_HOSTNAME");
    assert_eq!(read.trim(), "de_DE.UTF-8 C vm a \"$b\"");
}

#[test]
fn host_names_and_mail_aliases_are_added_and_removed() {
    let host = host(
        "Debian",
        r"printf '# a: b\n::1 a b\n' > etc/hosts; printf '# a: b\na: b,\n  c\nd:  e # f\n' > etc/aliases",
    );
    host.assert_converges(
        "host.present",
        json!({"name": "b", "ip": ["192.0.2.1", "192.0.2.2"], "clean": true}),
    );
    host.assert_converges("host.absent", json!({"name": "b", "ip": "192.0.2.1"}));
    host.assert_converges("host.present", json!({"name": "b", "ip": "10.0.x.y"}));
    host.assert_converges("host.absent", json!({"name": "b", "ip": "10.0.x.y"}));
    for (ip, clean) in [("c", true), ("192.0.2.1 c", false)] {
        let arguments = json!({"name": "b", "ip": ip, "clean": clean});
        host.assert_fails_unchanged("host.present", arguments, "expected an IPv4 or IPv6 address");
    }
    host.assert_in_sync("alias.present", json!({"name": "a", "target": ["b", "c"]}));
    host.assert_converges("alias.absent", json!({"name": "a"}));
    host.assert_converges("alias.present", json!({"name": "d", "target": "g"}));
    assert_eq!(
        host.sh("cat etc/hosts etc/aliases").trim(),
        "# a: b\n::1\t\ta\n192.0.2.2\t\tb\n# a: b\nd: g # f"
    );
}

#[test]
fn a_hashed_host_is_found_again() {
    let host =
        host("Debian", "mkdir etc/ssh; echo 'other,a ssh-rsa AAAA' > etc/ssh/ssh_known_hosts");
    host.assert_converges("ssh_known_hosts.absent", json!({"name": "a"}));
    host.assert_converges(
        "ssh_known_hosts.present",
        json!({"name": "example.org", "enc": "ssh-ed25519", "key": KEY}),
    );
    assert_eq!(host.sh("cd etc/ssh; grep -c example *.old; stat -c %a *.old; rm *.old"), "1\n600");
    assert!(!host.sh("cat etc/ssh/*").contains("example"));

    host.assert_in_sync(
        "ssh_known_hosts.present",
        json!({"name": "example.org", "fingerprint": FINGERPRINT}),
    );
    host.assert_converges("ssh_known_hosts.absent", json!({"name": "example.org"}));
    assert_eq!(host.sh("cat etc/ssh/*").trim(), "other ssh-rsa AAAA");
    host.assert_fails_unchanged(
        "ssh_known_hosts.absent",
        json!({"name": "a", "config": "b"}),
        "config must be an absolute path",
    );
}

/// Checks that `persist` lists a kernel module in `/etc/modules` only after it was loaded.
/// `modprobe` and `rmmod` are stub scripts that edit a fake `/proc/modules`, because a test must
/// not load modules into the real kernel.
#[test]
fn a_kernel_module_is_listed_for_the_boot_once_it_is_loaded() {
    let host = host(
        "Debian",
        r#"mkdir -p proc lib/modules; echo kernel/fs/ext4/ext4.ko > lib/modules/modules.builtin
        echo "[ \$1 != nonesuch ] && echo \$1 1 0 | tr - _ >> $PWD/proc/modules" > usr/bin/modprobe
        echo "sed -i /^\$1/d $PWD/proc/modules" > usr/bin/rmmod; chmod +x usr/bin/*"#,
    );

    host.assert_in_sync("kmod.present", json!({"name": "ext4"}));
    host.assert_converges("kmod.present", json!({"name": "loop"}));
    let both = json!({"name": "both", "mods": ["loop", "dm-crypt"], "persist": true});
    host.assert_converges("kmod.present", both.clone());
    host.assert_fails_unchanged(
        "kmod.present",
        json!({"name": "nonesuch", "persist": true}),
        "modprobe failed",
    );
    host.assert_converges("kmod.absent", json!({"name": "loop", "persist": true}));
    assert_eq!(host.sh("cat etc/modules proc/modules"), "#loop\ndm-crypt\ndm_crypt 1 0");
    assert_eq!(host.assert_converges("kmod.present", both), json!({"loop": "loaded"}));
    assert_eq!(host.sh("cat etc/modules"), "loop\ndm-crypt");
}

#[test]
fn an_address_gets_exactly_its_names() {
    let host = host("Debian", r"printf '::1 a\n127.0.0.1   localhost\n::1 b\n' > etc/hosts");
    host.assert_converges("host.only", json!({"name": "::1", "hostnames": ["b", "c"]}));
    assert_eq!(host.sh("cat etc/hosts"), "::1\t\tb c\n127.0.0.1   localhost");
    host.assert_converges("host.only", json!({"name": "::1", "hostnames": []}));
}

#[test]
fn a_killed_newaliases_fails_one_state_and_is_called_until_it_succeeds() {
    let host = host("Debian", "echo 'kill -9 $$' > usr/bin/newaliases; chmod +x usr/bin/*");
    let alias = json!({"name": "a", "target": "b"});
    host.assert_fails("alias.present", alias.clone(), "newaliases was killed by signal 9");
    let report = host.run("alias.present", &alias, false);
    assert!(report.result == Some(true) && report.warnings.len() == 1, "{report:?}");
    host.sh("echo true > usr/bin/newaliases");
    host.assert_converges("alias.present", alias);
}

#[test]
fn settings_name_the_hosts_file_and_the_aliases_file() {
    let host = host(
        "Debian",
        "mkdir srv/options; cd srv/options; echo /hosts >hosts.file; echo /aliases >aliases.file",
    );
    host.assert_converges("host.present", json!({"name": "a", "ip": "10.0.0.1"}));
    host.assert_converges("host.only", json!({"name": "10.0.0.2", "hostnames": ["b"]}));
    host.assert_converges("alias.present", json!({"name": "a", "target": "b"}));
    assert_eq!(host.sh("ls etc; cat hosts aliases"), "10.0.0.1\t\ta\n10.0.0.2\t\tb\na: b");

    host.sh("echo aliases >srv/options/aliases.file");
    host.assert_fails_unchanged(
        "alias.absent",
        json!({"name": "a"}),
        "invalid setting aliases.file: \"aliases\" is not an absolute path",
    );
}
