//! Tests that every package manager is told to install nothing if only a download is requested.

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
