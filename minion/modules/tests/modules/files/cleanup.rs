//! Tests of the states that remove old files and empty directories.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const TIDIED: &str = "file.tidied";
const RETENTION: &str = "file.retention_schedule";

#[test]
fn tidied_removes_what_matches_and_is_old_enough() {
    // The sandbox's clock shows 1 June 2026.
    let host = Sandbox::new(
        "mkdir -p d/sub; touch -d 2026-05-30 d/new.log
         touch -d 2026-05-20 d/a.log d/sub/b.log d/keep.log d/c",
    );
    let tidied = json!({
        "name": "/d", "age": 7, "age_size_only": "age", "time_comparison": "mtime",
        "matches": [r".*\.log"], "exclude": ["keep"],
    });
    assert_eq!(
        host.assert_converges(TIDIED, tidied)["removed"],
        json!(["/d/sub/b.log", "/d/a.log"])
    );
}

#[test]
fn tidied_distinguishes_decimal_and_binary_sizes() {
    let host = Sandbox::new("mkdir d; head -c 1010 /dev/zero > d/f");
    let tidied = json!({"name": "/d", "age_size_only": "size"});
    host.assert_in_sync(TIDIED, with(&tidied, json!({"size": "1K"})));
    host.assert_fails_unchanged(
        TIDIED,
        with(&tidied, json!({"size": "big"})),
        "such as 500, 10M or 1.5GB",
    );
    host.assert_converges(TIDIED, with(&tidied, json!({"size": "1KB"})));
}

#[test]
fn tidied_warns_that_age_alone_selects_every_file() {
    let host = Sandbox::new("mkdir d; touch d/f");
    let report = host.run(TIDIED, &json!({"name": "/d", "age": 7}), true);
    assert_eq!(report.changes["removed"], json!(["/d/f"]));
    assert!(report.warnings[0].contains("Only one of age and size is set"), "{report:?}");
}

#[test]
fn tidied_removes_nothing_because_of_a_blank_argument() {
    let host = Sandbox::new("mkdir d; touch d/f");
    host.assert_in_sync(TIDIED, json!({"name": "/d", "matches": ""}));
    host.assert_fails_unchanged(
        TIDIED,
        json!({"name": "/d", "age": null, "age_size_only": "age"}),
        "argument age has no value; give a number, or remove the argument",
    );
}

#[test]
fn tidied_follows_links_only_on_request() {
    let host =
        Sandbox::new("mkdir d other; touch other/f; ln -s ../other d/l; ln -s ../d other/back");
    let tidied = json!({"name": "/d", "rmlinks": false});
    host.assert_in_sync(TIDIED, tidied.clone());
    let changes = host.assert_converges(TIDIED, with(&tidied, json!({"followlinks": true})));
    assert_eq!(changes["removed"], json!(["/d/l/f"]));
    host.assert_fails(TIDIED, json!({"name": "/no"}), "does not exist or is not a directory");
}

#[test]
fn a_retention_schedule_retains_the_first_backup_of_each_period() {
    let host = Sandbox::new(
        "mkdir d; cd d; touch notes b-24-01-01 b-2023-12-30 b-2024-01-05 b-2024-01-20 b-2024-02-01 \
         b-2024-02-09 b-2024-02-10",
    );
    let retain = json!({"most_recent": 1, "first_of_month": 2});
    let schedule = json!({"name": "/d", "retain": retain, "strptime_format": "b-%Y-%m-%d"});
    assert_eq!(
        host.assert_converges(RETENTION, schedule),
        json!({
            "retained": ["b-2024-02-10", "b-2024-02-01", "b-2024-01-05"],
            "deleted": ["b-2024-02-09", "b-2024-01-20", "b-2023-12-30"],
            "ignored": ["notes", "b-24-01-01", "..", "."],
        })
    );
}

#[test]
fn a_retention_schedule_uses_modification_times_by_default() {
    let host = Sandbox::new("mkdir d; touch -d 2020-06-01 d/z; touch -d 2020-07-01 d/a");
    let schedule = json!({"name": "/d", "retain": {"first_of_year": "all"}});
    for (mistake, expected) in [
        (json!({"retain": {}}), "retain has no rule, so every backup would be removed"),
        (json!({"retain": {"daily": 1}}), "invalid retention rule daily"),
        (json!({"strptime_format": "%j"}), "use only the directives"),
        (json!({"timezone": "Mars"}), "use a name such as Europe/Berlin"),
    ] {
        host.assert_fails_unchanged(RETENTION, with(&schedule, mistake), expected);
    }
    assert_eq!(host.assert_converges(RETENTION, schedule)["deleted"], json!(["a"]));
}

#[test]
fn a_retention_schedule_retains_the_newest_backup_when_the_clocks_go_back() {
    // In Berlin, these times are 02:50 and then 02:10.
    let host =
        Sandbox::new("mkdir d; touch -d 2025-10-26T00:50Z d/old; touch -d 2025-10-26T01:10Z d/new");
    let schedule = json!({"name": "/d", "retain": {"most_recent": 1}, "timezone": "Europe/Berlin"});
    assert_eq!(host.assert_converges(RETENTION, schedule)["deleted"], json!(["old"]));
}

#[test]
fn pruned_removes_only_empty_directories() {
    let host = Sandbox::new("mkdir -p d/a/b d/full e/f; touch d/full/f");
    host.assert_fails_unchanged(
        "file.pruned",
        json!({"name": "/d"}),
        "Failed to remove directory /d",
    );

    let report = host.run("file.pruned", &json!({"name": "/d", "ignore_errors": true}), false);
    assert_eq!(
        (report.result, report.changes),
        (Some(true), json!({"deleted": ["/d/a", "/d/a/b"]}))
    );
    host.assert_converges("file.pruned", json!({"name": "/e", "recurse": true}));
}

#[test]
fn rmdir_returns_false_for_a_directory_that_is_not_empty() {
    let host = Sandbox::new(
        "mkdir -p d/old d/new; touch -d 2026-05-20 d/old; touch -d 2026-06-01 d/new d",
    );
    assert_eq!(host.call("file.rmdir /d"), false);
    assert_eq!(
        host.call("file.rmdir /d recurse=True verbose=True older_than=2"),
        json!({"deleted": ["/d/old"], "errors": [], "result": true})
    );
    host.assert_call_fails("file.rmdir /no", "/no is not a directory");
}
