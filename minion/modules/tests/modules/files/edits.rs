//! Tests of the states that edit part of a file.

use super::sandbox::{Sandbox, with};
use serde_json::json;

#[test]
fn edits_preserve_bytes_that_are_not_utf8() {
    let host = Sandbox::new(r"printf '\377\364\217\277\277\n#on\noff\nPort 22' >f; echo x >srv/t");
    let edit =
        |state, arguments| host.assert_converges(state, with(&json!({"name": "/f"}), arguments));
    edit(
        "file.replace",
        json!({"pattern": r"(?P<key>port)( )(?!80)\d+", "repl": r"\g<key>\2\0700", "flags": "I"}),
    );
    edit("file.append", json!({"text": "a (b)", "ignore_whitespace": false}));
    edit("file.prepend", json!({"source": "salt://t", "context": {"x": 1}}));
    edit("file.comment", json!({"regex": "^off"}));
    edit("file.uncomment", json!({"regex": "^on$"}));
    edit(
        "file.blockreplace",
        json!({
            "marker_start": "<",
            "marker_end": ">",
            "content": "x",
            "insert_before_match": "80$",
        }),
    );
    host.sh(
        r"printf '[1]\n\377\364\217\277\277\non\n#off\n<\nx\n>\nPort 80\na (b)\n' | cmp - f >&2",
    );
}

#[test]
fn editing_a_missing_file_passes_a_dry_run_but_fails_a_real_run() {
    let host = Sandbox::new("");
    let edit = json!({"name": "/f", "pattern": "a", "repl": "b"});
    assert_eq!(host.run("file.replace", &edit, true).result, None);
    host.assert_fails_unchanged("file.replace", edit, "/f: file not found");
}

#[test]
fn wrong_edits_are_refused() {
    let host = Sandbox::new(r"printf '%060d' 0 >f; printf 'a\0' >binary");
    for (state, arguments, expected_error) in [
        ("file.replace", json!({"pattern": "(", "repl": ""}), "invalid regular expression"),
        (
            "file.replace",
            json!({"pattern": "0", "repl": r"\1"}),
            "contains an unknown escape or group",
        ),
        ("file.replace", json!({"pattern": "0", "repl": null}), "repl is missing"),
        (
            "file.replace",
            json!({"pattern": "0", "repl": "", "flags": ["G"]}),
            "invalid regular expression flag",
        ),
        (
            "file.replace",
            json!({"pattern": r"(0|00)+\1(?!0|$)", "repl": ""}),
            "simplify the pattern",
        ),
        ("file.append", json!({}), "one of text, source and sources is required"),
        ("file.append", json!({"name": "/binary", "text": "x"}), "it is binary"),
        ("file.comment", json!({"regex": "x"}), "Pattern not found"),
        ("file.blockreplace", json!({}), "Markers were not found in file"),
        ("file.blockreplace", json!({"marker_start": "0"}), "Unterminated marked block"),
    ] {
        host.assert_fails_unchanged(state, with(&json!({"name": "/f"}), arguments), expected_error);
    }
}

#[test]
fn ini_files_keep_comments_order_and_repeated_options() {
    let host = Sandbox::new(
        r"printf 'top=1\n[a]\n; note\n#x=0\ny=1\n  more\nr=1\nr=2\n\n\n[b]\nz=1\n' >f",
    );
    let edit =
        |state, sections| host.assert_converges(state, json!({"name": "/f", "sections": sections}));
    host.assert_in_sync("ini.options_present", json!({"name": "/f", "sections": {"top": 1}}));
    assert_eq!(
        edit("ini.options_present", json!({"a": {"x": true}})),
        json!({"a": {"x": {"before": null, "after": "True"}}})
    );

    edit("ini.options_absent", json!({"b": ["z"], "top": null}));
    edit("ini.sections_absent", json!(["b"]));
    edit("ini.sections_present", json!(["c"]));
    assert_eq!(host.sh("cat f"), "[a]\n; note\nx = True\ny = 1\n  more\nr = 1\nr = 2\n\n[c]");

    host.assert_converges(
        "ini.options_present",
        json!({"name": "/f", "sections": {"a": {"y": 2}}, "strict": true, "no_spaces": true}),
    );
    assert_eq!(host.sh("cat f"), "[a]\n; note\ny=2");
}

#[test]
fn an_ini_value_stays_within_its_option_and_section() {
    let host = Sandbox::new(r"printf '[a]\nx = 1\n[b] ; c\nx = 2\n' >f");
    let set = |value| json!({"name": "/f", "sections": {"a": {"x": value}}});
    host.assert_converges("ini.options_present", set(" one\ny = two\n"));
    assert_eq!(host.sh("cat f"), "[a]\nx = one\n  y = two\n\n[b] ; c\nx = 2");
    host.assert_fails_unchanged(
        "ini.options_present",
        set("one\n[c]"),
        "looks like an INI section header",
    );
}

#[test]
fn an_indented_line_is_commented_too() {
    let host = Sandbox::new(r"printf '  foo\n' >f");
    host.assert_converges("file.comment", json!({"name": "/f", "regex": "foo"}));
    assert_eq!(host.sh("cat f"), "#  foo");
}

#[test]
fn file_line_needs_an_unambiguous_position() {
    let host = Sandbox::new(r"printf 'a1\r\n  b\r\nc\r\na2\r\n' > f");
    let line = |after: &str, before: &str| {
        json!({
            "name": "/f",
            "mode": "ensure",
            "content": "x",
            "after": after,
            "before": before,
        })
    };
    host.assert_fails_unchanged("file.line", line("a", ""), "Several lines match the");
    host.assert_fails_unchanged("file.line", line("z", ""), "no line of the file matches");
    host.assert_fails_unchanged(
        "file.line",
        line("a1", "a2"),
        "with at most one line between them",
    );
    host.assert_converges("file.line", line("b", ""));
    host.assert_in_sync("file.line", line("a1", "a2"));
    host.assert_converges(
        "file.line",
        json!({"name": "/f", "mode": "delete", "content": "c", "backup": true}),
    );
    assert_eq!(host.sh("cat f; ls f.*"), "a1\r\n  b\r\n  x\r\na2\r\nf.2026-06-01-12-00-00");
}

#[test]
fn a_missing_local_source_leaves_an_empty_file_but_a_missing_salt_source_does_not() {
    for state in ["file.append", "file.prepend"] {
        let host = Sandbox::new("");
        host.assert_fails_unchanged(
            state,
            json!({"name": "/f", "source": "salt://nonesuch"}),
            "nonesuch",
        );
        host.assert_fails(state, json!({"name": "/f", "source": "/nonesuch"}), "nonesuch");
        assert_eq!(host.sh("cat f"), "");
    }
}
