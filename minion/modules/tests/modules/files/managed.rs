//! Tests of `file.managed`, `file.serialize` and `file.accumulated`, and of the sources of file
//! content.

use super::sandbox::{Sandbox, with};
use rustix::io::Errno;
use serde_json::json;

const MANAGED: &str = "file.managed";

#[test]
fn a_file_gets_content_and_mode_and_keeps_unspecified_attributes() {
    let host = Sandbox::new("");
    let file = json!({"name": "/a/f"});
    host.assert_fails_unchanged(MANAGED, file.clone(), "Parent directory not present");
    host.assert_converges(
        MANAGED,
        with(&file, json!({"contents": ["one", true], "mode": 640, "makedirs": true})),
    );

    // New content keeps the mode, and the old content is backed up.
    let changes = host.assert_converges(
        MANAGED,
        with(&file, json!({"contents": "one\ntwo", "backup": "minion"})),
    );
    assert_eq!(changes, json!({"diff": "--- \n+++ \n@@ -1,2 +1,2 @@\n one\n-True\n+two\n"}));

    // Print the modes of the new directory, the file and the backup directory, and then the
    // backup's content.
    assert_eq!(
        host.sh("stat -c %a a a/f var/cache/*/file_backup; cat var/cache/*/*/a/f_*"),
        "750\n640\n700\none\nTrue"
    );

    // Content can come from the pillar, and the diff can be hidden.
    let changes = host.assert_converges(
        MANAGED,
        with(&file, json!({"contents_pillar": ["key", "port"], "show_changes": false})),
    );
    assert_eq!(
        (changes, host.sh("cat a/f")),
        (json!({"diff": "<show_changes=False>"}), "secret\n80".into())
    );

    // A change of only order and comments does not trigger requisites (`skip_req`).
    let reordered = |text| {
        with(
            &file,
            json!({"contents": text, "ignore_ordering": true, "ignore_comment_characters": "#"}),
        )
    };

    assert!(host.run(MANAGED, &reordered("80# port\nsecret"), false).skip_req);
    assert!(!host.run(MANAGED, &reordered("81\nsecret"), false).skip_req);

    // Content is written in the requested encoding.
    for (encoding, bytes) in
        [("latin-1", " e9 3f 0a"), ("cp1252", " e9 80 0a"), ("utf-16", " ff fe e9 00 ac 20 0a 00")]
    {
        host.assert_converges(
            MANAGED,
            with(
                &file,
                json!({"contents": "é€", "encoding": encoding, "encoding_errors": "replace"}),
            ),
        );
        assert_eq!(host.sh("od -An -tx1 a/f"), bytes);
    }
}

#[test]
fn large_files_are_compared_to_their_end() {
    let host = Sandbox::new("seq 400000 >f; cp f srv/f; echo >>srv/f");
    assert_eq!(
        host.assert_converges(MANAGED, json!({"name": "/f", "source": "salt://f"}))["diff"],
        "Replace large file"
    );
    host.sh("cmp f srv/f");
}

#[test]
fn invalid_arguments_and_sources_fail_before_anything_is_written() {
    let host = Sandbox::new("echo old >f; mkfifo pipe");
    for (arguments, expected_error) in [
        (json!({"name": "f"}), "is not an absolute path. Usage: file.managed(name, source=None, "),
        (json!({"name": "/srv"}), "Specified target /srv is a directory"),
        (json!({"name": "/pipe", "contents": "x"}), "not a regular file"),
        (json!({"mode": "rwx"}), "must be an octal mode such as '0644'"),
        (json!({"contents": "x", "user": "no-such"}), "is not available: create it first"),
        (json!({"contents": "x", "source": "/f"}), "cannot be used together; remove one of them"),
        (json!({"contents": "", "allow_empty": false}), "would result in empty contents"),
        (json!({"contents_pillar": "no"}), "Pillar no does not exist"),
        (json!({"contents_grains": [{}]}), "must be a list of strings, but contains"),
        (json!({"contents": "é", "encoding": "ascii"}), "The character 'é' cannot be written"),
        (json!({"contents": "x", "encoding": "morse"}), "unknown encoding"),
        (json!({"contents": "x", "template": "mako"}), "for argument template; use jinja"),
        (json!({"contents": "x", "template": "jinja", "context": "x"}), "must be formed as a dict"),
        (json!({"contents": "x", "check_cmd": "grep -c y"}), "check_cmd execution failed\n0"),
        (json!({"attrs": "-R"}), "contains an unknown flag"),
        (json!({"source": "salt://no"}), "not found in saltenv 'base'"),
        (json!({"source": "salt://../f"}), "could lead outside the file root"),
        (json!({"source": "s3://a/b"}), "; use salt://, https://"),
        (json!({"source": "/no"}), "Local file source /no does not exist"),
        (json!({"source": ["salt://no", "/no"]}), "none of the specified sources were found"),
    ] {
        host.assert_fails_unchanged(
            MANAGED,
            with(&json!({"name": "/f"}), arguments),
            expected_error,
        );
    }

    host.assert_converges(MANAGED, json!({"name": "/f", "contents": "y", "check_cmd": "grep y"}));
}

#[test]
fn a_template_gets_the_states_values_and_what_was_accumulated() {
    let host = Sandbox::new("echo name mode own a b accumulator >srv/t");
    let collected = json!({"name": "n", "filename": "/f", "text": ["x", "y", "x"]});
    host.assert_fails_unchanged("file.accumulated", collected.clone(), "Orphaned accumulator");
    host.assert_in_sync("file.accumulated", with(&collected, json!({"__dependents__": ["id"]})));
    let file =
        json!({"name": "/f", "source": "salt://t", "template": "jinja", "mode": 644, "own": 0});
    host.assert_converges(
        MANAGED,
        with(&file, json!({"defaults": {"a": 1, "b": 1}, "context": {"b": 2}})),
    );
    assert_eq!(host.sh("cat f; : >f"), r#"["/f","0644",0,1,2,{"n":["x","y"]}]"#);

    host.assert_converges(
        "file.blockreplace",
        json!({"name": "/f", "append_if_not_found": true, "__id__": "id"}),
    );
    assert_eq!(host.sh("grep -v zone f"), "x\ny");
}

#[test]
fn serialize_merges_data_into_an_existing_file() {
    let host = Sandbox::new("");
    let file = json!({"name": "/f", "serializer": "JSON", "merge_if_exists": true});
    host.assert_converges("file.serialize", with(&file, json!({"dataset": {"a": {"b": 1}}})));
    let changes =
        host.assert_converges("file.serialize", with(&file, json!({"dataset": {"a": {"c": 2}}})));
    assert_eq!(changes["diff"], json!({"a": {"c": {"new": 2, "old": "<_null_>"}}}));
    assert_eq!(host.sh("cat f"), r#"{"a":{"b":1,"c":2}}"#);

    let secret = with(&file, json!({"dataset": {"a": 3}, "show_changes": false}));
    assert_eq!(host.assert_converges("file.serialize", secret)["diff"], "<show_changes=False>");
    host.assert_fails_unchanged(
        "file.serialize",
        file,
        "either dataset or dataset_pillar is required",
    );
}

#[test]
fn a_download_needs_its_hash_and_happens_once() {
    let host = Sandbox::new("cd srv; echo a >a; echo b >b; sha512sum a b >SUMS");
    let (url, requests) = host.serve();
    let file = json!({"name": "/f", "source": format!("{url}/a").replace("//", "//me:pw@")});

    // A missing, malformed or wrong hash is rejected. The URL's credentials are sent, but not
    // shown.
    host.assert_fails_unchanged(
        MANAGED,
        file.clone(),
        "Unable to verify upstream hash of source file http://<redacted>@127",
    );
    host.assert_fails_unchanged(
        MANAGED,
        with(&file, json!({"source_hash": "md5=12"})),
        "no hash found in source_hash",
    );
    host.assert_fails_unchanged(
        MANAGED,
        with(&file, json!({"source_hash": "0".repeat(40)})),
        "does not match actual checksum",
    );
    assert!(requests.try_iter().last().expect("a request").contains("Basic bWU6cHc="));

    // With the right hash, all runs together download the file once.
    host.assert_converges(
        MANAGED,
        with(&file, json!({"source_hash": host.sh("md5sum srv/a | cut -c-32")})),
    );
    assert_eq!(requests.try_iter().count(), 1);

    // A list of sources skips missing URLs, and a hash can come from a checksum file.
    let [gone, b, sums] = ["gone", "b", "SUMS"].map(|name| format!("{url}/{name}"));
    host.assert_converges(MANAGED, json!({"name": "/f", "source": [gone, {b: sums}]}));
    assert_eq!(host.sh("cat f"), "b");
    host.assert_fails_unchanged(
        MANAGED,
        json!({"name": "/f", "source": gone, "skip_verify": true}),
        "failed with exit code 22",
    );
}

#[test]
fn a_signature_has_to_be_good_and_by_the_right_key() {
    let host = Sandbox::new("echo a >srv/a; echo b >srv/b");
    let keys = Sandbox::new("chmod 700 .");

    // Generate a key, sign `a` with it, and print the key's fingerprint.
    let key = host.sh(&format!(
        "export GNUPGHOME={}; trap 'gpgconf --kill all' EXIT; gpg --batch --passphrase '' --quick-gen-key test ed25519
         gpg -b srv/a; gpg -k --with-colons | grep -m1 ^fpr | cut -d: -f10",
        keys.real_path("")
    ));

    let file = json!({
        "name": "/f",
        "source": "salt://a",
        "signature": "salt://a.sig",
        "gnupghome": keys.real_path(""),
    });

    // The file is rejected if the signature is for other content, or if a required signer is
    // missing.
    for wrong in [
        json!({"source": "salt://b"}),
        json!({"signed_by_all": [key, "00"]}),
        json!({"signed_by_any": "00"}),
    ] {
        host.assert_fails_unchanged(
            MANAGED,
            with(&file, wrong),
            "is not a valid signature by the required keys",
        );
    }

    host.assert_converges(MANAGED, with(&file, json!({"signed_by_any": ["00", key]})));
    host.assert_in_sync(MANAGED, file);
}

#[test]
fn flags_are_set_together_with_new_content() {
    let host = Sandbox::new("touch g");
    let probe = format!("chattr +d {}", host.real_path("/g"));
    saltern_skip::unless_probe("a file system with flags", &probe);

    host.assert_converges(MANAGED, json!({"name": "/g", "attrs": "A", "contents": "x"}));
    assert_eq!(host.sh("lsattr g | tr -cd Ad"), "A");
}

#[test]
fn a_security_label_survives_new_content() {
    let host = Sandbox::new("touch f");
    let labelled = rustix::fs::setxattr(
        host.real_path("/f"),
        "security.selinux",
        b"u:r:old_t:s0:c1",
        rustix::fs::XattrFlags::empty(),
    );
    if let Err(error @ (Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::NOTSUP)) = labelled {
        saltern_skip::skip(format!("this machine refuses a made-up SELinux label ({error})"));
    }
    labelled.expect("the label is stored");

    // The real `semanage` would change this machine's policy, so a script records its arguments.
    host.sh(r#"mkdir bin; printf '#!/bin/sh\necho "$*" >> "$0.log"\n' > bin/semanage"#);
    host.sh("chmod +x bin/semanage");
    host.call("environ.setval PATH @/bin:/usr/bin:/bin");

    let changes = host.assert_converges(
        MANAGED,
        json!({"name": "/f", "contents": "x", "selinux": {"setype": "new_t"}}),
    );
    assert_eq!(changes["selinux"]["new"], "u:r:new_t:s0:c1");
    assert_eq!(host.sh("cat bin/semanage.log"), "fcontext --add --type=new_t /f");
}

#[test]
fn a_program_does_not_become_setuid_root_by_a_new_owner_or_a_backup() {
    saltern_skip::unless_root();

    let host = Sandbox::new("echo a >f; chown 1 f; chmod 4755 f");
    host.assert_converges("file.replace", json!({"name": "/f", "pattern": "a", "repl": "b"}));
    assert_eq!(host.sh("stat -c %u:%a f f.bak"), "1:4755\n0:755");
    host.assert_converges("file.copy", json!({"name": "/copy", "source": "/f"}));
    assert_eq!(host.sh("stat -c %u:%a copy"), "0:755");
    host.assert_converges(MANAGED, json!({"name": "/f", "contents": "c", "user": 0}));
    assert_eq!(host.sh("stat -c %u:%a f"), "0:755");
}

#[test]
fn a_local_source_must_have_its_source_hash() {
    let host = Sandbox::new("echo a >srv/a");
    let wrong = json!({"name": "/f", "source_hash": "0".repeat(64)});
    for source in ["/srv/a", "file:///srv/a"] {
        let file = with(&wrong, json!({"source": source}));
        host.assert_fails_unchanged(MANAGED, file, "does not match actual checksum");
    }

    // Once the file has the right hash, a damaged source no longer matters.
    let hash = host.sh("sha256sum srv/a | cut -c-64");
    let right = json!({"name": "/f", "source": "/srv/a", "source_hash": hash});
    host.assert_converges(MANAGED, right.clone());
    host.sh("echo b >srv/a");
    host.assert_in_sync(MANAGED, right);

    let unverified = with(&wrong, json!({"source": "/srv/a", "skip_verify": true}));
    host.assert_converges(MANAGED, unverified);
    host.assert_converges(MANAGED, with(&wrong, json!({"name": "/g", "source": "salt://a"})));
}

#[test]
fn a_template_is_not_rendered_into_its_own_file() {
    let host = Sandbox::new("echo name >f; ln -s f link");
    for (name, source) in [("/f", "/f"), ("/f", "file:///f"), ("/link", "/f"), ("/f", "/link")] {
        let file = json!({"name": name, "source": source, "template": "jinja"});
        host.assert_fails_unchanged(MANAGED, file, "would overwrite the template");
    }
    host.assert_in_sync(MANAGED, json!({"name": "/f", "source": "/f"}));
}

#[test]
fn an_escaped_salt_url_names_the_file_after_the_bar() {
    let host = Sandbox::new("echo a >'srv/what?.txt'; touch outside");
    host.assert_converges(MANAGED, json!({"name": "/f", "source": "salt://|what?.txt"}));
    host.assert_fails_unchanged(
        MANAGED,
        json!({"name": "/f", "source": "salt://|../outside"}),
        "could lead outside the file root",
    );
}

#[test]
fn text_in_latin_1_gets_a_diff_and_binary_content_does_not() {
    let host = Sandbox::new(r"printf 'caf\351 a\n' >f; printf 'caf\351 b\n' >srv/f");
    let file = json!({"name": "/f", "source": "salt://f"});
    let diff = || host.assert_converges(MANAGED, file.clone())["diff"].take();
    assert_eq!(diff(), "--- \n+++ \n@@ -1 +1 @@\n-café a\n+café b\n");

    // UTF-8 on the same line stays intact, so that a secret in it can still be masked.
    host.sh(r"printf 'caf\351 password=gr\303\274n\n' >srv/f");
    assert_eq!(diff(), "--- \n+++ \n@@ -1 +1 @@\n-café b\n+café password=grün\n");

    host.sh(r"printf '\351\351\351 b\n' >srv/f");
    assert_eq!(diff(), "Replace text file with binary file");
}

#[test]
fn obfuscate_templates_hides_every_diff_of_a_managed_file() {
    let host = Sandbox::new("touch f; mkdir srv/options; echo 1 >srv/options/obfuscate_templates");
    let file = json!({"name": "/f", "contents": "a"});
    assert_eq!(host.assert_converges(MANAGED, file.clone())["diff"], "<Obfuscated Template>");

    let template = with(&file, json!({"template": "jinja"}));
    assert_eq!(host.assert_converges(MANAGED, template)["diff"], "<Obfuscated Template>");
}

#[test]
fn the_setting_backup_mode_is_the_default_of_backup() {
    let host =
        Sandbox::new("echo old > f; mkdir srv/options; echo minion > srv/options/backup_mode");
    host.assert_converges(MANAGED, json!({"name": "/f", "contents": "new"}));
    assert_eq!(host.sh("cat var/cache/saltern-minion/file_backup/f_*"), "old");
}

#[test]
fn arguments_that_do_nothing_cause_a_warning() {
    let host = Sandbox::new("");
    let arguments = json!({"name": "/g", "dataset": 1, "deserializer_opts": [{"a": 1}]});
    let serialized = host.run("file.serialize", &arguments, false);
    assert!(serialized.warnings[0].contains("is ignored unless merge_if_exists"), "{serialized:?}");
}

#[test]
fn managed_content_gets_set_id_bits_only_in_a_new_file() {
    // The second name stands for a user who still has the file open.
    let host = Sandbox::new("echo a >srv/a; for f in f g h; do echo a >$f; ln $f $f.held; done");
    let hash = host.sh("sha256sum srv/a | cut -c-64");

    for file in [
        json!({"name": "/f", "contents": "a"}),
        json!({"name": "/g", "source": "/srv/a", "source_hash": hash}),
        json!({"name": "/h"}),
    ] {
        let changes = host.assert_converges(MANAGED, with(&file, json!({"mode": "4755"})));
        assert_eq!(changes, json!({"mode": "4755"}));
    }

    assert_eq!(host.sh("stat -c %a f.held g.held h.held"), "644\n644\n4755");
}
