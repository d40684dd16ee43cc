//! Tests of the states for hard links, device files and named pipes.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const HARDLINK: &str = "file.hardlink";
const MKNOD: &str = "file.mknod";

#[test]
fn a_hard_link_is_created_and_moved_to_another_target() {
    let host = Sandbox::new("echo a > a; echo b > b");
    let link = json!({"name": "/d/l", "target": "/a", "makedirs": true});
    host.assert_converges(HARDLINK, link.clone());
    host.assert_converges(HARDLINK, with(&link, json!({"target": "/b"})));
    host.sh("[ d/l -ef b ]; grep -q a a");
}

#[test]
fn a_hard_link_replaces_the_only_name_of_a_file_only_with_force() {
    let host = Sandbox::new("touch a b");
    let link = json!({"name": "/a", "target": "/b"});
    for (change, expected) in [
        (json!({}), "File exists where the hard link /a should be: set force"),
        (json!({"target": "/no"}), "Target /no for hard link does not exist"),
        (json!({"target": "/srv"}), "Unable to hard link from directory /srv"),
    ] {
        host.assert_fails_unchanged(HARDLINK, with(&link, change), expected);
    }
    host.assert_converges(HARDLINK, with(&link, json!({"force": true})));
}

#[test]
fn a_named_pipe_is_created_and_gets_its_mode() {
    let host = Sandbox::new("touch f");
    let pipe = json!({"name": "/d/p", "ntype": "p"});
    host.assert_converges(MKNOD, pipe.clone());
    assert_eq!(host.sh("stat -c '%F %a' d/p"), "fifo 600");

    let changes = host.assert_converges(MKNOD, with(&pipe, json!({"mode": "0640"})));
    assert_eq!(changes, json!({"mode": "0640"}));
    let file = with(&pipe, json!({"name": "/f"}));
    host.assert_fails_unchanged(
        MKNOD,
        file,
        "exists with another file type or other device numbers",
    );
}

#[test]
fn a_device_with_other_numbers_is_not_replaced() {
    let host = Sandbox::new("");
    let probe = format!("mknod {} c 1 3", host.real_path("/probe"));
    saltern_skip::unless_probe("device files", &probe);

    let device = json!({"name": "/null", "ntype": "c", "major": 1, "minor": 3});
    host.assert_converges(MKNOD, device.clone());
    assert_eq!(host.sh("stat -c %t:%T null"), "1:3");
    host.assert_fails_unchanged(MKNOD, with(&device, json!({"minor": 5})), "remove it first");
}
