//! Tests of the `file.*` execution functions, called with command lines as an operator would type
//! them.

use super::sandbox::Sandbox;
use serde_json::json;

#[test]
fn file_functions_change_and_inspect_files() {
    // Name the current user `me`, with the home directory `/d`, and the current group `us`.
    let host = Sandbox::new(
        "mkdir etc; echo me:x:$(id -u):$(id -g)::/d:/bin/sh >etc/passwd
         echo us:x:$(id -g): >etc/group",
    );

    // Call the functions that change files, one after another.
    let changes = "mkdir /d mode=0750; makedirs /e/x/f; write ~me/f one 007; append /d/f args=a=b; \
                   prepend /d/f zero; replace /d/f one two backup=False; \
                   replace /d/f two no dry_run=True; comment /d/f ^[zt] backup=False; \
                   uncomment /d/f two backup=False; set_mode /d/f 0600; chown /d/f me us; \
                   chgrp /d/f us; symlink d/f /l; lchown /l me us; copy /d /c recurse=True; \
                   move /c /e; rename /e/c/f /g; rmdir /e/c; truncate /g 0; \
                   blockreplace /g A B x True; link /g /h; touch /e/x/old mtime=5";
    for line in changes.split(';') {
        host.call(&format!("file.{}", line.trim()));
    }

    // Check the result with the functions that inspect files.
    let hash = host.sh("sha256sum g | cut -c-64");
    for (line, expected) in [
        ("read /l", json!("#zero\ntwo\n007\na=b\n")),
        ("read /h", json!("A\nxB\n")),
        ("get_mode /g", json!("0600")),
        ("get_mode /l False", json!("0777")),
        ("get_user /d", json!("me")),
        ("get_group /d", json!("us")),
        ("user_to_uid no-such", json!("")),
        ("get_hash /g", json!(hash)),
        (&format!("check_hash /d/f sha256:{hash}"), json!(false)),
        ("contains /l 007", json!(true)),
        ("contains_regex /l ^zero$ '#'", json!(true)),
        ("search /l ^TWO flags=[I,M]", json!(true)),
        ("readlink /l True", json!("/d/f")),
        ("readdir /e", json!([".", "..", "x"])),
        ("diskusage /d", json!(18)),
        ("dirname /a", json!("/")),
        ("normpath /a/../b/./c/", json!("/b/c")),
        ("path_exists_glob /e/*/o?d", json!(true)),
        ("directory_exists ''", json!(false)),
        ("find /e type=f mtime=+520w print=name,mtime", json!([["old", 5]])),
        ("find / iname=F size=+10 owner=me grep=^007", json!(["/d/f"])),
        ("find /e mindepth=1 maxdepth=1", json!(["/e/x"])),
        ("remove /e", json!(true)),
        ("remove /e", json!(false)),
    ] {
        assert_eq!(host.call(&format!("file.{line}")), expected, "{line}");
    }

    assert_eq!(host.call("file.grep /d/* TWO -i -A1")["stdout"], "two\n007");
}

#[test]
fn functions_reject_invalid_or_dangerous_arguments() {
    let host = Sandbox::new("touch f srv/f");
    for (line, expected_error) in [
        ("file.find / delete=f", "delete"),
        ("file.find /missing delete", "the argument 'delete' of file.find"),
        ("file.find / size=big", "invalid size or age"),
        ("file.find / print=all", "invalid print column"),
        ("file.grep /f x /etc/shadow", "use cmd.run for other options"),
        ("file.remove f", "Specified file f is not an absolute path"),
        ("file.stats /no", "Path not found: /no"),
        ("file.get_hash /f crc", "unknown hash algorithm"),
        ("file.check_hash /f 12", "invalid file_hash"),
        ("file.write /f a=b", "write a line that contains an equals sign"),
        ("file.remove /srv/..", "removing the root directory is not allowed"),
        ("file.move /f /srv", "remove it first"),
        ("archive.tar 'x --to-command=id' @/f", "use cmd.run for other options"),
        ("archive.tar 'xI id' @/f", "use cmd.run for other options"),
        ("archive.gzip @/f options=\"'\"", "options contains an unclosed quote"),
        ("git.fetch / opts=--upload-pack=id", "use cmd.run for other options"),
        ("git.ls_remote remote=--upload-pack=id", "git would treat it as an option"),
        ("git.ls_remote remote=ext::id", "not allowed"),
        ("no.such", "'no.such' is not available."),
    ] {
        host.assert_call_fails(line, expected_error);
    }
}

#[test]
fn some_failures_give_salts_value_with_a_failing_return_code() {
    let host = Sandbox::new("mkdir d; touch d/f");
    for (line, expected) in [
        ("file.chown /d no-such no-such", json!("User does not exist\nGroup does not exist\n")),
        ("file.chgrp /no 0", json!("File not found")),
        ("file.get_sum /no", json!("File not found")),
        (
            "file.get_selinux_context /no",
            json!("No selinux context information is available for /no"),
        ),
        ("file.rmdir /d", json!(false)),
    ] {
        let output = host.try_call(line).expect(line);
        assert_eq!((output.value, output.retcode), (expected, 1), "{line}");
    }

    assert_eq!(host.call("file.grep /no* x")["stderr"], "grep: /no*: No such file or directory");
    let gzip = host.try_call("archive.gzip @/no").expect("a value");
    assert!(gzip.value.is_array() && gzip.retcode == 1, "{gzip:?}");
}

#[test]
fn readlink_refuses_a_relative_path() {
    Sandbox::new("ln -s a l").assert_call_fails("file.readlink l", "Path to link must be absolute");
}

#[test]
fn line_returns_the_diff_or_false() {
    let host = Sandbox::new("echo a > f");
    let insert = "file.line /f b mode=insert after=a";
    assert_eq!(host.call(insert), "--- \n+++ \n@@ -1 +1,2 @@\n a\n+b\n");
    assert_eq!(host.call(insert), false);
    assert_eq!(host.call("file.line /no b mode=delete quiet=True"), false);
}

#[test]
fn blockreplace_ends_the_content_with_a_line_break_if_append_newline_is_none() {
    let host = Sandbox::new("printf 'A\\nB\\n' > f");
    host.call("file.blockreplace /f A B x append_newline=None");
    assert_eq!(host.sh("cat f"), "A\nx\nB");
}

#[test]
fn a_file_in_utf_32_can_be_edited() {
    let host = Sandbox::new("echo old | iconv -t UTF-32 > f");
    host.call("file.replace /f old new encoding=utf-32");
    host.sh("echo new | iconv -t UTF-32 | cmp - f");
}
