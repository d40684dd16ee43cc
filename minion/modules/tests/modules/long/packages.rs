//! Checks that run with several real package managers. The host's repository, `/srv/repo`, has
//! `alpha` 1.0 and 2.0, and `beta`, which depends on `alpha`.

use crate::files::sandbox::Sandbox;
use serde_json::json;

/// Checks that a package can be installed from a file with the extension `suffix`, and that
/// `pkg_verify` reinstalls it after one of its files is deleted.
pub fn package_files_are_installed_and_verified(machine: &Sandbox, suffix: &str) {
    machine.sh(&format!("cp /srv/repo/alpha-1.0.{suffix} srv/package"));
    let file =
        json!({"name": "file", "sources": [{"alpha": "salt://package"}], "pkg_verify": true});
    assert_eq!(machine.assert_converges("pkg.installed", file.clone())["alpha"]["new"], "1.0-1");

    machine.sh("rm /opt/alpha");
    machine.assert_converges("pkg.installed", file);
    machine.sh("grep 1.0 /opt/alpha");
    machine.assert_converges("pkg.purged", json!({"name": "alpha"}));
}

/// Checks the states for holds. `alpha` and `beta` must be installed.
pub fn packages_are_held_and_released(machine: &Sandbox) {
    let changes = machine.assert_converges("pkg.held", json!({"name": "alpha"}));
    assert_eq!(changes["alpha"]["changes"]["new"], "hold");
    machine.assert_in_sync("pkg.installed", json!({"name": "alpha", "hold": true}));

    let changes = machine.assert_converges("pkg.held", json!({"name": "beta", "replace": true}));
    assert_eq!(changes["alpha"]["changes"]["old"], "hold");
    machine.assert_in_sync("pkg.unheld", json!({"name": "alpha"}));
    machine.assert_converges("pkg.unheld", json!({"name": "any", "all": true}));
}

/// Checks that `pkg.downloaded` fetches `beta` and its dependency, and installs neither.
pub fn packages_are_downloaded(machine: &Sandbox) {
    let changes = machine.assert_converges("pkg.downloaded", json!({"name": "beta"}));
    assert!(changes["alpha"]["new"]["2.0-1"]["path"].is_string(), "{changes}");
    assert!(machine.call("pkg.list_downloaded")["beta"]["1.0-1"]["size"].is_number());
    assert_eq!(machine.call("pkg.version beta"), "");
}

/// Checks that `pkg.version_cmp` agrees with `oracle` on 200 pairs of random versions. `oracle` is
/// a shell command that prints -1, 0 or 1 for the versions `$a` and `$b`.
pub fn assert_version_order_matches(machine: &Sandbox, oracle: &str) {
    let version = |seed: u16| {
        let bytes = *blake3::hash(&seed.to_be_bytes()).as_bytes();
        let pieces = ["", "", "0", "1", ".1", ".02", "a", "B", "~1", "~a", "+1", ".a"];
        let piece = |at: usize| pieces[usize::from(bytes[at]) % pieces.len()];
        format!("1{}{}-1{}", piece(0), piece(1), piece(2))
    };

    for (a, b) in (0..200).map(|seed| (version(seed), version(seed + 1))) {
        let expected = machine.sh(&format!("a={a} b={b}; {oracle}"));
        assert_eq!(
            machine.call(&format!("pkg.version_cmp {a} {b}")).to_string(),
            expected.trim(),
            "{a} {b}"
        );
    }
}
