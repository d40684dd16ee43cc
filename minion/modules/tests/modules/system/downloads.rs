//! Tests that every package manager is told to install nothing if only a download is requested,
//! gets its settings from the pillar, and upgrades what Salt would upgrade.

use super::host;

#[test]
fn upgrade_with_download_only_installs_nothing() {
    // Each stub records its arguments in a file next to itself.
    let stubs = r#"for tool in apt-get dpkg-query dnf rpm pacman; do
        printf '#!/bin/sh\necho "$*" >> "$0.log"\n' > usr/bin/$tool; chmod +x usr/bin/$tool
    done"#;

    for (os_family, tool, option) in [
        ("Debian", "apt-get", "--download-only"),
        ("RedHat", "dnf", "--downloadonly"),
        ("Arch", "pacman", "--downloadonly"),
    ] {
        let host = host(os_family, stubs);
        host.call("pkg.upgrade refresh=False download_only=True");
        let upgrade = host.sh(&format!("grep upgrade usr/bin/{tool}.log"));
        assert!(upgrade.contains(option), "{tool} {upgrade}");
    }
}

#[test]
fn the_pillar_sets_the_environment_of_the_package_manager_and_the_program_for_virtualenvs() {
    let host = host(
        "Debian",
        r#"echo 'echo Hit:1 $http_proxy' > usr/bin/apt-get; chmod +x usr/bin/apt-get
        mkdir srv/options; cd srv/options; echo '"/no/such/program"' > venv_bin
        echo '{"modules": {"pkg": {"_": {"http_proxy": "proxy"}}}}' > system-environment"#,
    );
    assert_eq!(host.call("pkg.refresh_db").to_string(), r#"{"proxy":null}"#);

    let environment = serde_json::json!({"name": host.real_path("/env")});
    host.assert_fails("virtualenv.managed", environment, "/no/such/program");
}

#[test]
fn an_outdated_package_in_pkgs_makes_apt_upgrade_the_whole_system() {
    // This apt offers upgrades of `a` and `b`, and installs nothing.
    let host = host(
        "Debian",
        r#"echo true > usr/bin/dpkg-query
        echo 'case $* in *simulate*) printf "Conf %s (2 x)\\n" a b;; *) echo "$*" >> "$0.log";; esac' > usr/bin/apt-get
        sed -i '1i #!/bin/sh' usr/bin/apt-get usr/bin/dpkg-query; chmod +x usr/bin/*"#,
    );
    let selecting = |names: &[&str]| serde_json::json!({"name": "all", "pkgs": names});
    host.assert_in_sync("pkg.uptodate", selecting(&[]));
    host.assert_in_sync("pkg.uptodate", selecting(&["c"]));

    assert_eq!(host.run("pkg.uptodate", &selecting(&["a"]), true).changes["b"]["new"], "2");
    host.assert_fails("pkg.uptodate", selecting(&["a"]), "package(s) failed to update: a");
    assert!(host.sh("cat usr/bin/apt-get.log").contains(" upgrade "));
}
