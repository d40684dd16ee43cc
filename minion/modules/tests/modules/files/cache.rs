//! Tests of the minion's cache of files, and of the functions that expose the steps of
//! `file.managed`.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const CACHE: &str = "/var/cache/saltern-minion";

#[test]
fn a_cached_file_follows_its_source_until_it_is_removed() {
    let host = Sandbox::new("echo one > srv/f");
    let file = json!({"name": "salt://f"});
    assert_eq!(host.assert_converges("file.cached", file.clone())["hash"]["old"], json!(null));

    host.sh("echo two > srv/f");
    host.assert_converges("file.cached", file.clone());
    assert_eq!(host.sh(&format!("cat .{CACHE}/files/base/f")), "two");

    host.assert_converges("file.not_cached", file);
    assert_eq!(host.call("cp.is_cached salt://f"), "");
}

#[test]
fn a_download_is_cached_only_with_the_right_hash_and_only_once() {
    let host = Sandbox::new("echo one > srv/f");
    let (server, requests) = host.serve();
    let file = json!({"name": format!("{server}/f")});
    host.assert_fails_unchanged("file.cached", file.clone(), "Unable to verify upstream hash");
    let wrong = with(&file, json!({"source_hash": "0".repeat(64)}));
    host.assert_fails_unchanged("file.cached", wrong, "does not match actual checksum");

    let hash = host.sh("sha256sum srv/f | cut -c-64");
    host.assert_converges("file.cached", with(&file, json!({"source_hash": hash})));
    assert_eq!(requests.try_iter().count(), 2);
}

#[test]
fn cp_caches_and_lists_files() {
    let host = Sandbox::new("mkdir srv/d; touch srv/a srv/d/b local");
    let [a, b, local] = ["files/base/a", "files/base/d/b", "localfiles/local"]
        .map(|path| format!("{CACHE}/{path}"));
    assert_eq!(host.call("cp.cache_files salt://a,salt://no"), json!([a, false]));
    assert_eq!(host.call("cp.cache_local_file /local"), json!(local));
    assert_eq!(host.call("cp.list_minion"), json!([a, local]));

    host.call("cp.cache_master");
    assert_eq!(host.call("cp.list_minion"), json!([a, b, local]));
}

#[test]
fn get_template_renders_with_its_keyword_arguments() {
    let host = Sandbox::new("echo spam > srv/t");
    assert_eq!(host.call("cp.get_template salt://t /d/f makedirs=True spam=bacon"), "/d/f");
    assert_eq!(host.sh("stat -c %a d/f; cat d/f"), "600\n[\"bacon\"]");
}

#[test]
fn an_empty_destination_stands_for_the_cache() {
    let host = Sandbox::new("touch srv/f srv/t");
    let copy = format!("{CACHE}/files/base/f");
    assert_eq!(host.call("cp.cache_dest salt://f"), json!(copy));
    assert_eq!(host.call("cp.get_file salt://f ''"), json!(copy));

    let rendered = format!("{CACHE}/extrn_files/base/t");
    assert_eq!(host.call("cp.get_template salt://t ''"), json!(rendered));
    assert_eq!(host.call("cp.is_cached salt://t"), json!(rendered));
}

#[test]
fn source_list_and_get_source_sum_resolve_their_arguments() {
    let host = Sandbox::new("touch srv/a; echo b > srv/b; cd srv; sha256sum a b > ../SUMS");
    assert_eq!(host.call("file.source_list salt://no x base"), json!(["salt://no", "x"]));
    assert_eq!(
        host.call(r#"file.source_list '["/no", {"salt://b": "y"}]' x base"#),
        json!(["salt://b", "y"])
    );
    host.assert_call_fails("file.source_list [/no] x base", "none of the specified sources");

    assert_eq!(
        host.call("file.get_source_sum /dest https://example.com/b /SUMS"),
        json!({"hash_type": "sha256", "hsum": host.sh("sha256sum srv/b | cut -c-64")})
    );
}

#[test]
fn the_steps_of_managed_render_compare_and_write_a_file() {
    let host = Sandbox::new("echo name > srv/t");
    let common = "user=None group=None mode=640 attrs=None saltenv=base";
    let template = format!(
        "/f source=salt://t source_hash=None source_hash_name=None template=jinja context=None \
         defaults=None {common}"
    );
    assert_eq!(
        host.call(&format!("file.check_managed_changes {template}")),
        json!({"newfile": "/f"})
    );

    let prepared = host.call(&format!("file.get_managed {template}"));
    let rendered =
        format!("/f sfn={} source=salt://t 'source_sum={}' {common}", prepared[0], prepared[1]);
    let result = host.call(&format!("file.manage_file {rendered} ret=None backup=None"));
    assert_eq!(result["changes"], json!({"diff": "New file", "mode": "0640"}));
    assert_eq!(host.sh("cat f"), r#"["/f"]"#);

    host.sh("chmod 600 f");
    assert_eq!(host.call(&format!("file.check_file_meta {rendered}")), json!({"mode": "0640"}));
}
