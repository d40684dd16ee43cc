//! Checks that each mistake in a declaration that Salt tolerates gives one warning, with its file
//! and line. The recorded cases check that the results are Salt's.

use crate::renderer;
use saltern_sls::compile::High;
use saltern_sls::top::{self, TOP_FILE};

/// Compiles the highstate of `files`. Returns the warnings, and the IDs of the states with defects.
fn compile(files: &[(&str, &str)]) -> (Vec<String>, Vec<String>) {
    let renderer = renderer(files);
    let selected = top::select(&renderer, TOP_FILE, None).expect("a top file");
    let low = High::gather(&renderer, &selected).and_then(High::compile).expect("compiles");

    let defective = low.states().filter(|state| state.defect.is_some());
    let warnings = renderer.warnings().take().iter().map(ToString::to_string).collect();
    (warnings, defective.map(|state| state.id.clone()).collect())
}

#[test]
fn an_ignored_part_of_a_state_gives_one_warning_and_fails_nothing() {
    for (body, expected) in [
        ("test.nop: [], require: [test: b, test: c]", "'require' is ignored, because it is not an"),
        ("test.nop: [require_in: [test: b, file: b]]", "the requisite 'file: b' is ignored"),
        ("test.nop: [require_in: [nosuch]]", "'id: nosuch' under require_in matches no state"),
        ("test.nop: [watch_in: [sls: nosuch]]", "'sls: nosuch' under watch_in matches no state"),
        ("test.nop: [watch_in: b]", "'watch_in' is ignored, because it is not a list"),
        ("test.nop: [{name: a, watch_in: [b]}]", "'watch_in' is ignored; put a dash before it"),
        ("test.nop: [use: [test: nosuch]]", "'test: nosuch' under use matches no state"),
        ("test.nop: [listen: [nosuch]]", "'id: nosuch' under listen matches no state"),
        ("test.nop: [listen_in: [test: nosuch]]", "which can fail the run at its end"),
        ("test.nop: [listen: [test: 'b*']]", "'test: b*' under listen matches no state"),
        ("test.nop: [require: [sls: empty]]", "'sls: empty' under require matches no state"),
        ("test.nop: [require: [test: null]]", "'test:' under require names no state"),
        ("test.nop: [require: [{test: b, pkg: c}]]", "'pkg: c' under require is ignored"),
        ("test.nop: [require: [b], require: []]", "'require' is given twice"),
        ("test.nop: [onfail: null]", "'onfail' is ignored, because it is not a list"),
        ("test.nop: [onfail: [test.nop: b]]", "a requisite names only the module"),
        ("test.nop: [name: 5]", "'name' is not a string"),
        ("test.nop: [order: soon]", "'order' is not a number"),
        ("test.nop: [unless: true]", "'unless' has an entry that is neither"),
        ("test.nop: [retry: {atempts: 5}]", "'retry' has a setting that is ignored"),
        ("test.nop: [null]", "an item that is not `name: value` is ignored"),
        ("test.nop.now: []", "'.now' in test.nop.now is ignored"),
        ("test.nop: [], test: [fail_without_changes]", "and this one is ignored"),
    ] {
        let sls = format!("include: [empty]\na: {{{body}}}\nb: test.nop");
        let (warnings, defective) = compile(&[("a.sls", &sls), ("empty.sls", "")]);

        let [warning] = &warnings[..] else { panic!("{body}: {warnings:?}") };
        assert!(warning.starts_with("a.sls:2: ") && warning.contains(expected), "{warning}");
        assert!(defective.is_empty(), "{body}");
    }
}

#[test]
fn a_requisite_that_cannot_be_met_fails_only_its_state() {
    for (argument, expected) in [
        ("require: [test: nosuch]", "'test: nosuch' under require matches no state"),
        ("require: [sls: nosuch]", "'sls: nosuch' under require matches no state"),
        ("onfail: c", "'id: c' under onfail is not in a list"),
        ("watch: [a]", "it waits for 'a' (a.sls:1), which waits for 'b' (a.sls:2)"),
    ] {
        let sls =
            format!("a: {{test.nop: [require: [b]]}}\nb: {{test.nop: [{argument}]}}\nc: test.nop");
        let (warnings, defective) = compile(&[("a.sls", &sls)]);

        let [warning] = &warnings[..] else { panic!("{argument}: {warnings:?}") };
        let expected = format!("a.sls:2: state 'b' fails, because {expected}");
        assert!(warning.starts_with(&expected), "{warning}");
        assert_eq!(defective, ["b"]);
    }
}

#[test]
fn a_misplaced_safeguard_fails_its_state() {
    for (body, fails) in [
        ("cmd.run: [], creates: [/done]", true),
        ("cmd.run: [], onchanges: [b]", true),
        ("cmd.run: [require: [{test: null, unless: a}]]", true),
        ("file.directory: [clean: true], require: [file: b]", true),
        ("file.directory: [clean: true], require: [pkg: b]", false),
        ("file.directory: [], require: [file: b]", false),
    ] {
        let (warnings, defective) = compile(&[("a.sls", &format!("a: {{{body}}}"))]);

        let warns = warnings.iter().any(|warning| warning.starts_with("a.sls:1: state 'a' fails"));
        assert_eq!(warns, fails, "{body}: {warnings:?}");
        assert_eq!(defective.len(), usize::from(fails), "{body}");
    }
}

#[test]
fn an_ignored_part_of_a_top_file_gives_a_warning() {
    let top = "include: [nosuch]\nbase:\n  '*': [a, b: null, match: glob]\ndev: []";
    let (warnings, _) = compile(&[("top.sls", top), ("a.sls", "a: test.nop")]);

    let [include, entry] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(include.starts_with("top.sls:1: the include 'nosuch' matches no file"), "{include}");
    assert!(entry.starts_with("top.sls:3: 'b:' under the target '*' is ignored"), "{entry}");
}
