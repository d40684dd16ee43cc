//! Moves whole installations from stock Salt to Saltern, with `jepsen/salt/move-in`.
//!
//! Every host must get the same id, grains, top file results, pillar and low state. Each
//! installation then changes one imported option, which the comparison has to notice.

use saltern_fleet::binaries::Binaries;
use std::process::Command;

#[track_caller]
fn assert_hosts_get_the_same(installation: &str, hosts: &str) {
    saltern_skip::unless_containers();

    let programs = Binaries::find().expect("built").cli.with_file_name("");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/move-in");

    let output = Command::new(script).arg(installation).arg(programs).output().expect("runs");

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(summary.trim_end().ends_with(hosts), "{summary}");
}

#[test]
fn branches_as_environments_move_in() {
    let hosts = "app1.example.org, app2.example.org, canary.example.org, tools.example.org";
    assert_hosts_get_the_same("branches", hosts);
}

#[test]
fn node_groups_and_static_grains_move_in() {
    assert_hosts_get_the_same("groups", "db-primary, web1.example.org, web2.ams.example.org");
}

#[test]
fn masterless_hosts_move_in() {
    assert_hosts_get_the_same("masterless", "Kiosk7.shop.example.org, builder.example.org");
}
