//! Tests that every package manager is told to install nothing if only a download is requested,
//! and gets its settings from the pillar.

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
