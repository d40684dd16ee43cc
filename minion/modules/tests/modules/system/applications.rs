//! Tests of XML files, the keyboard layout and chroots, and of states whose program is missing.

use super::host;
use serde_json::json;

#[test]
fn a_missing_program_fails_a_real_run_but_not_a_dry_run() {
    let host = host("Debian", "");
    let states = json!({
        "acme.cert": {"name": "example.org", "owner": 0, "group": 0},
        "apache_site.disabled": {"name": "a"},
        "blockdev.formatted": {"name": "/dev/a"},
        "lvm.lv_absent": {"name": "a", "vgname": "b"},
        "npm.removed": {"name": "a"},
        "postgres_cluster.absent": {"name": "a", "version": 15},
    });
    for (state, arguments) in states.as_object().expect("a mapping") {
        assert_eq!(host.run(state, arguments, true).result, None, "{state}");
        assert_eq!(host.run(state, arguments, false).result, Some(false), "{state}");
    }
}

#[test]
fn an_argument_that_names_no_single_thing_is_refused() {
    let host = host("Debian", "");
    host.assert_fails("apache_site.disabled", json!({"name": "*"}), "name");
    host.assert_fails("blockdev.formatted", json!({"name": "/dev/a", "fs_type": null}), "fs_type");
    host.assert_call_fails("firewalld.add_port '' 22/tcp", "zone needs a value");
}

#[test]
fn only_the_text_of_the_xml_element_changes() {
    let check = |xpath: &str, before: &str, after: &str| {
        let document = |body: &str| format!("<!DOCTYPE r><!-- kept --><r>{body}</r>");
        let host = host("Debian", &format!("echo '{}' > f", document(before)));
        let arguments = json!({"name": "/f", "xpath": xpath, "value": "<"});
        host.assert_converges("xml.value_present", arguments);
        assert_eq!(host.sh("cat f"), document(after));
    };
    check("/a", "<b><a>1</a></b><a>2</a><a>3</a>", "<b><a>1</a></b><a>&lt;</a><a>3</a>");
    check(".//a", "<b><a>1<c/>2</a></b>", "<b><a>&lt;<c/>2</a></b>");
    check("*[@k='>']", r#"<a/><a k=">"/>"#, r#"<a/><a k=">">&lt;</a>"#);
    check("a", "<a><!-- b -->1<?c d?>2</a>", "<a><!-- b --><?c d?>&lt;</a>");
    check("a", "<a><![CDATA[</]]></a>", "<a>&lt;</a>");
}

#[test]
fn an_xml_file_stays_unchanged_if_the_edit_is_impossible() {
    let host = host("Debian", "echo '<r><a/></r>' > f; echo '<r>' > broken");
    for (name, xpath, value, reason) in [
        ("/f", "b", "1", "not found"),
        ("/f", "a", "\u{1}", "cannot hold"),
        ("/broken", "a", "1", "Cannot parse"),
    ] {
        let arguments = json!({"name": name, "xpath": xpath, "value": value});
        host.assert_fails_unchanged("xml.value_present", arguments, reason);
    }
}

#[test]
fn the_keyboard_layout_is_replaced() {
    let script = r"mkdir etc/default; printf 'XKBLAYOUT=gb\nXKBMODEL=a\n' > etc/default/keyboard";
    let host = host("Debian", script);
    host.assert_in_sync("keyboard.system", json!({"name": "gb"}));
    host.assert_converges("keyboard.system", json!({"name": "us"}));
    assert_eq!(host.sh("cat etc/default/keyboard"), "XKBLAYOUT=\"us\"\nXKBMODEL=a");
}

#[test]
fn a_process_with_other_mounts_than_init_is_in_a_chroot() {
    let host = host("Debian", "mkdir -p proc/1 proc/self; echo a > proc/self/mountinfo");
    assert_eq!(host.call("chroot.in_chroot"), false);
    for (mounts, expected) in [("a", false), ("b", true)] {
        host.sh(&format!("echo {mounts} > proc/1/mountinfo"));
        assert_eq!(host.call("chroot.in_chroot"), expected);
    }
}
