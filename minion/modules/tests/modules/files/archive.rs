//! Tests of the `archive.*` states and functions.

use super::sandbox::{Sandbox, with};
use serde_json::json;

const EXTRACTED: &str = "archive.extracted";

/// A script that creates the directory `app` for the tests to archive. It contains an executable, a
/// symbolic link and a file with a non-ASCII name.
const APP: &str = "mkdir -p app/bin; echo 1 >app/bin/run; chmod 755 app/bin/run; \
                   ln -s bin/run app/l; touch app/é";

/// Checks when `archive.extracted` unpacks a downloaded archive again. `assert_converges` requires
/// that a state makes a change, and that a second run makes none.
#[test]
fn a_download_is_extracted_again_only_if_it_changes_or_a_member_is_missing() {
    // Serve an archive of the directory `app`, with one more file whose name has a non-UTF-8 byte,
    // a line break, a quote and a backslash.
    let host =
        Sandbox::new(&format!(r#"{APP} "app/$(printf '\377 \n"\\')"; tar -czf srv/a.tgz ./app"#));
    let (url, requests) = host.serve();
    let archive = |overrides| {
        let hash = host.sh("sha256sum srv/a.tgz | cut -c-64");
        with(
            &json!({"name": "/opt", "source": format!("{url}/a.tgz"), "source_hash": hash}),
            overrides,
        )
    };

    // The first run downloads the archive exactly once.
    host.assert_converges(EXTRACTED, archive(json!({})));
    assert_eq!(requests.try_iter().count(), 1);

    // A deleted member is restored.
    host.sh("diff -r app opt/app; rm opt/app/l");
    host.assert_converges(EXTRACTED, archive(json!({})));

    // A changed archive is extracted again, and `clean` removes the stray file.
    host.sh("echo 2 >app/bin/run; tar -czf srv/a.tgz app; touch opt/app/stray");
    host.assert_converges(EXTRACTED, archive(json!({"source_hash_update": true, "clean": true})));

    // A directory that was replaced by a link is restored only with `force`.
    host.sh("diff -r app opt/app; rm -r opt/app/bin; ln -s ../../srv opt/app/bin");
    host.assert_fails_unchanged(
        EXTRACTED,
        archive(json!({})),
        "its file type differs from that in the archive",
    );
    host.assert_converges(EXTRACTED, archive(json!({"force": true})));

    // Options are passed on to `tar`.
    host.assert_converges(
        EXTRACTED,
        archive(json!({
            "name": "/flat",
            "options": "zf -x --extract --strip-components=1",
            "enforce_toplevel": false,
        })),
    );
    host.sh("diff -r app flat; diff -r app opt/app");
}

#[test]
fn an_extracted_archive_is_given_to_a_new_owner() {
    saltern_skip::unless_root();

    let host =
        Sandbox::new(&format!(r#"{APP} "app/$(printf '\377 \n"\\')"; tar -czf srv/a.tgz ./app"#));
    let (url, _requests) = host.serve();
    let hash = host.sh("sha256sum srv/a.tgz | cut -c-64");
    let archive = json!({"name": "/opt", "source": format!("{url}/a.tgz"), "source_hash": hash});
    host.assert_converges(EXTRACTED, archive.clone());

    host.assert_converges(EXTRACTED, with(&archive, json!({"user": 1})));

    assert_eq!(host.sh("find opt ! -uid 1"), "opt");
}

#[test]
fn a_zip_file_is_opened_with_its_password() {
    let host = Sandbox::new(&format!(r#"{APP}; zip -ryP 'a "b' srv/a.zip app"#));
    let archive = json!({"name": "/opt", "source": "salt://a.zip"});
    host.assert_fails(EXTRACTED, archive.clone(), "incorrect password");
    host.assert_converges(
        EXTRACTED,
        with(&archive, json!({"password": "a \"b", "extract_perms": false})),
    );
    assert_eq!(host.sh("diff -r app opt/app; stat -c %a opt/app/bin/run"), "644");
}

#[test]
fn an_unsafe_or_invalid_archive_is_rejected_before_extraction() {
    let host = Sandbox::new(&format!(
        "{APP}; tar -cf a.tar app; tar -C app -cf flat.tar .; tar -C srv -cPf up.tar ../app"
    ));
    for (overrides, expected_error) in [
        (json!({"source": "/up.tar"}), "would be extracted outside the target directory"),
        (json!({"source": "/flat.tar"}), "does not have a single top-level directory"),
        (json!({"source": "/a.rar"}), "cannot detect the archive format"),
        (json!({"source_hash": "0".repeat(64)}), "does not match actual checksum"),
        (json!({"enforce_ownership_on": "/etc"}), "enforce_ownership_on must be within"),
    ] {
        host.assert_fails_unchanged(
            EXTRACTED,
            with(&json!({"name": "/opt", "source": "/a.tar"}), overrides),
            expected_error,
        );
    }
}

#[test]
fn execution_functions_pack_list_and_unpack_archives() {
    let host = Sandbox::new(APP);
    for line in [
        "tar cf @/a.tar ap* cwd=/",
        "gzip @/a.tar",
        "tar xzf @/a.tar.gz dest=@/srv",
        "gunzip @/a.tar.gz",
        "zip @/a.zip app cwd=/",
    ] {
        host.call(&format!("archive.{line}"));
    }

    assert_eq!(
        host.call("archive.list /a.tar strip_components=1"),
        json!(["bin/", "bin/run", "l", "é"])
    );
    assert_eq!(host.call("archive.list /a.zip verbose=True")["top_level_dirs"], json!(["app/"]));

    host.call("archive.unzip /a.zip /out excludes=app/l,*/run");
    assert_eq!(host.sh("diff -r app srv/app; find out -type f"), "out/app/é");
}

#[test]
fn zip_replaces_the_archive_and_returns_its_members() {
    let host = Sandbox::new("mkdir d; touch a d/b; chmod 700 d/b; zip -q x.zip a");
    assert_eq!(host.call("archive.zip @/x.zip d cwd=/"), json!(["d/", "d/b"]));
    assert_eq!(host.call("archive.unzip /x.zip /out extract_perms=False"), json!(["d/", "d/b"]));
    assert_eq!(host.sh("stat -c %a out/d/b"), "644");

    host.call("archive.zip @/plain a cwd=/");
    host.sh("[ -s plain ]; [ ! -e plain.zip ]");
}

#[test]
fn the_state_says_that_it_has_trimmed_its_output() {
    let host = Sandbox::new("mkdir d; touch d/a d/b; tar -cf srv/a.tar d");
    let arguments = json!({"name": "/out", "source": "salt://a.tar", "trim_output": 1});
    let report = host.run("archive.extracted", &arguments, false);
    assert!(report.comment.ends_with("Output was trimmed to 1 number of lines"), "{report:?}");
}

#[test]
fn list_verifies_the_hash_of_an_archive() {
    let host = Sandbox::new("tar -cf a.tar srv");
    host.assert_call_fails(
        &format!("archive.list /a.tar source_hash={}", "a".repeat(64)),
        "does not match",
    );
}

#[test]
fn a_download_that_is_not_possible_yet_fails_only_the_real_run() {
    let host = Sandbox::new("mkdir -p opt");
    let source = "http://127.0.0.1:1/a.tgz";
    let archive = json!({"name": "/opt", "source": source, "skip_verify": true});

    assert_eq!(host.run(EXTRACTED, &archive, true).result, None);
    assert_eq!(host.run(EXTRACTED, &archive, false).result, Some(false));
}
