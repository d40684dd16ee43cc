//! Tests that a faulty state fails alone, that mistakes become warnings, and that `strict` refuses
//! both.

use super::command::{StateSandbox, column};
use saltern_wire::plan::{FAULTY_KEY, RUN_WARNINGS_KEY};
use serde_json::json;

/// A state with a misspelt argument, which Salt ignores.
const MISSPELT: &str = "TMP/file: {file.managed: [contents: a, mod: '0600']}";

/// Two states, with a `require` that Salt 3006 ignores because it is not indented enough.
const MISPLACED: &str = "a:\n  test.nop: []\n  require:\n    - test: b\nb: test.nop";

/// A template with a condition that is always true, because it tests a generator.
const ALWAYS_TRUE: &str = "{% if []|select %}{% endif %}";

fn sandbox(sls: &str) -> StateSandbox {
    StateSandbox::new(&[
        ("salt/top.sls", "base: {'*': [a]}"),
        ("salt/a.sls", sls),
        ("salt/dir/broken", "{{ nothing.at.all }}"),
        ("salt/late", "{{ salt['cmd.run']('true') }}{{ nothing.at.all }}"),
        ("salt/python", "{{ salt['cmd.run']('true') }}{{ salt['raid.list']() }}"),
        ("salt/_modules/test.py", "def ping(): pass"),
    ])
}

#[test]
fn a_fault_fails_its_state_where_salt_would_come_upon_it() {
    for (state, succeeds) in [
        ("raid.present: []", false),
        ("raid.present: [onchanges: [first]]", true),
        ("raid.present: [onlyif: 'false']", true),
        ("raid.present: [check_cmd: ['true'], retry: {interval: 3600}]", false),
        ("salt.state: [tgt: '*']", false),
        ("test.configurable_test_state: [colour: red, onlyif: 'false']", false),
        ("test.configurable_test_state: [colour: red, onfail: [first]]", true),
        ("test.nop: [onlyif: [fun: no.such]]", false),
        ("test.nop: [onlyif: ['false', fun: no.such]]", true),
        ("test.nop: [x: '__slot__:salt:no.such()']", false),
        ("test.nop: [x: '__slot__:salt:no.such()', creates: /]", true),
        ("test.nop: [fire_event: [1]]", true),
        ("module.run: [no.such: []]", false),
        ("module.run: [test.ping: []]", false),
        ("module.wait: [no.such: [], watch: [first]]", true),
    ] {
        let sandbox = sandbox(&format!("first: test.nop\nfaulty: {{{state}}}\nlast: test.nop"));

        let call = if succeeds { StateSandbox::call } else { StateSandbox::failed_run };
        let run = call(&sandbox, "state.apply");

        assert_eq!(column(&run, "result"), json!([true, succeeds, true]), "{state}");
        let report = column(&run, if succeeds { "warnings" } else { "comment" });
        assert!(report[1].to_string().contains("a.sls:2: "), "{run}");
    }
}

#[test]
fn no_reaction_thread_or_prereq_runs_a_faulty_state() {
    // The built-in function would ignore `provider`, and run the command.
    let faulty = "name: touch TMP/ran, provider: other";
    for states in [
        format!("b: {{cmd.run: [{faulty}, parallel: true]}}"),
        format!("b: {{cmd.run: [{faulty}, watch: [TMP/a]]}}"),
        format!("b: {{cmd.wait: [{faulty}, watch: [TMP/a], parallel: true]}}"),
        format!("b: {{cmd.wait: [{faulty}, listen: [TMP/a]]}}"),
        format!("b: {{cmd.run: [{faulty}]}}\ntouch TMP/ran: {{cmd.run: [prereq: [b]]}}"),
    ] {
        let sandbox = sandbox(&format!("TMP/a: file.directory\n{states}"));

        // The second run owes the reaction.
        for _ in 0..2 {
            sandbox.assert_fails("state.apply", 2, &["'provider' is not built in"]);
        }

        assert!(!sandbox.path("ran").exists(), "{states}");
    }
}

#[test]
fn clean_keeps_the_file_of_a_faulty_state() {
    for state in [
        "TMP/d/e/broken: {file.managed: [source: salt://gone]}",
        "TMP/d/e/broken: {file.managed: [source: salt://late, template: mako]}",
        "TMP/d/e/broken: {file.managed: [require: [test: nosuch]]}",
        "TMP/d/e/broken: {file.managed: [source: salt://python, template: jinja]}",
        "a: raid.present
b: {test.nop: [require: [a]]}
TMP/d/e/broken: {file.managed: [require: [b]]}",
        "TMP/d/e: {file.recurse: [source: salt://dir, template: jinja, clean: true]}",
        "TMP/d/e: {file.recurse: [source: salt://gone, clean: true]}",
    ] {
        let sandbox = sandbox(&format!("TMP/d: {{file.directory: [clean: true]}}\n{state}"));
        sandbox.write("d/e/broken", "old");
        sandbox.write("d/stray", "");

        sandbox.assert_fails("state.apply", 2, &["`clean` keeps the files"]);

        assert_eq!(sandbox.read("d/e/broken"), "old", "{state}");
        assert!(!sandbox.path("d/stray").exists(), "{state}");
    }
}

#[test]
fn the_file_of_a_faulty_state_is_no_leftover() {
    let sandbox = sandbox("TMP/file: file.managed");
    sandbox.call("state.apply");
    sandbox.write("salt/a.sls", "TMP/file: file.manage");

    let plan = sandbox.failed_run("state.plan leftovers=True");

    assert_eq!(column(&plan, "__leftovers__"), json!([null]));
}

#[test]
fn a_plan_marks_only_the_faulty_states_that_would_run() {
    let sandbox = sandbox(
        "a: raid.present
TMP/b: {file.managed: [source: salt://late, template: jinja]}
c: {raid.present: [creates: /]}
TMP/d: file.exists",
    );

    let plan = sandbox.failed_run("state.plan");

    assert_eq!(column(&plan, FAULTY_KEY), json!([true, true, null, null]));
}

#[test]
fn a_state_with_a_misplaced_condition_owes_its_reaction_until_it_is_corrected() {
    let states = |rest: &str| {
        format!("TMP/a: file.directory\ntouch TMP/ran: {{cmd.wait: [listen: [TMP/a]]{rest}}}")
    };
    let sandbox = sandbox(&states(", creates: [/]"));
    for _ in 0..2 {
        sandbox.assert_fails("state.apply", 2, &["'creates' is beside the function"]);
        assert!(!sandbox.path("ran").exists());
    }

    sandbox.write("salt/a.sls", &states(""));
    sandbox.call("state.apply");

    assert!(sandbox.path("ran").exists());
}

#[test]
fn a_plan_warns_about_a_missing_source_that_an_earlier_change_may_make_necessary() {
    let sandbox = sandbox(
        "TMP/a: file.directory
TMP/b: {file.managed: [source: salt://gone, onlyif: test -e TMP/a]}",
    );

    let plan = sandbox.call("state.plan");

    assert!(column(&plan, RUN_WARNINGS_KEY)[0].to_string().contains("salt://gone"), "{plan}");
}

#[test]
fn a_plan_marks_a_listen_that_refers_to_no_state() {
    let plan = sandbox("a: {test.nop: [listen: [file: nosuch]]}").failed_run("state.plan");

    assert_eq!(column(&plan, FAULTY_KEY), json!([null, true]));
}

#[test]
fn runs_and_plans_list_a_warning_with_its_file_and_line() {
    for (sls, start) in [
        (MISSPELT, "a.sls:1: file.managed has no argument 'mod'"),
        (MISPLACED, "a.sls:"),
        ("a: {test.configurable_test_state: [warnings: [old]]}", "a.sls:1: old"),
    ] {
        for call in ["state.plan", "state.test", "state.apply", "state.apply terse=True"] {
            let run = sandbox(sls).call(call);

            let warnings = column(&run, RUN_WARNINGS_KEY);
            assert!(warnings[0][0].as_str().is_some_and(|text| text.starts_with(start)), "{run}");
        }
    }
}

#[test]
fn strict_refuses_mistakes_and_faults_before_the_first_state() {
    for sls in [MISSPELT, MISPLACED, "TMP/file: {file.managed: [source: salt://gone]}"] {
        let sandbox = sandbox(&format!("TMP/ran: file.directory\n{sls}"));
        let refusal = ["a.sls:", "because `strict` is on"];

        sandbox.assert_fails("state.apply strict=True", 1, &refusal);
        sandbox.assert_fails("state.plan strict=True", 1, &refusal);
        sandbox.write("minion.yaml", &(sandbox.read("minion.yaml") + "strict: true"));
        sandbox.assert_fails("state.apply strict=False", 1, &refusal);

        assert!(!sandbox.path("ran").exists());
    }
}

#[test]
fn strict_accepts_a_warning_that_is_no_mistake() {
    let run = sandbox("a: {test.nop: [fire_event: true]}").call("state.apply strict=True");

    assert!(column(&run, "warnings").to_string().contains("was not sent"), "{run}");
}

#[test]
fn a_mistake_in_a_file_template_is_a_warning_unless_the_run_is_strict() {
    // The trial before the run stops at a command, so only the state comes upon what follows it.
    for (start, code) in [("", 1), ("{{ salt['cmd.run']('true') }}", 2)] {
        for parallel in [false, true] {
            let arguments = format!("source: salt://odd, template: jinja, parallel: {parallel}");
            let sandbox = sandbox(&format!("TMP/file: {{file.managed: [{arguments}]}}"));
            sandbox.write("salt/odd", &format!("{start}\n{ALWAYS_TRUE}"));
            let warning = "odd:2: the result of the filter select is empty";

            sandbox.assert_fails("state.apply strict=True", code, &[warning]);
            assert!(!sandbox.path("file").exists());

            let run = sandbox.call("state.apply");
            assert!(column(&run, RUN_WARNINGS_KEY).to_string().contains(warning), "{run}");
        }
    }
}

#[test]
fn a_mistake_in_a_local_pillar_is_a_warning_unless_the_run_is_strict() {
    let sandbox = sandbox("a: test.nop");
    sandbox.write("pillar/top.sls", "base: {'*': [p]}");
    sandbox.write("pillar/p.sls", &format!("port: 80\n{ALWAYS_TRUE}"));
    let warning = "Pillar: p.sls:2: ";

    let run = sandbox.call("state.apply");

    assert!(column(&run, RUN_WARNINGS_KEY).to_string().contains(warning), "{run}");
    sandbox.assert_fails("state.apply strict=True", 1, &[warning]);
}

#[test]
fn the_show_functions_accept_the_keywords_that_salt_accepts() {
    let sandbox = sandbox("{{ 'dry' if opts.get('test') else 'real' }}: test.nop");
    for verb in ["highstate", "lowstate", "states", "top", "sls a", "low_sls a"] {
        let call = format!("state.show_{verb}");
        assert_eq!(sandbox.call(&format!("{call} queue=True colour=red")), sandbox.call(&call));
    }
    sandbox.assert_fails("state.show_top localconfig=/other", 1, &["localconfig"]);

    sandbox.write("minion.yaml", &(sandbox.read("minion.yaml") + "strict: true"));
    assert_eq!(sandbox.call("state.show_low_sls a test=True queue=True")[0]["name"], "dry");
    sandbox.assert_fails("state.show_top colour=red", 1, &["has no argument 'colour'"]);
}
