//! Tests that `saltern migrate assess` says yes of a host if and only if it will behave as under
//! Salt.

use super::sandbox::MinionSandbox;

pub const YES: &str = "Yes: every host will behave as it does under Salt.";
pub const BRIDGE: &str = "Yes, with the bridge: ";
pub const UNKNOWN: &str = "Cannot tell here: ";
pub const NO: &str = "\nNo: ";

const ASSESS: &str = "saltern migrate assess salt --pillar-root pillar --grains grains.yaml";

/// Assesses a tree whose top files assign `a.sls`, for the minion `h` with these `grains`. `sls` is
/// the text of the state file, which further `-- PATH` lines may follow. Asserts that the report
/// contains `expected`.
#[track_caller]
fn assess(sls: &str, grains: &str, verdict: &str, expected: &[&str]) -> MinionSandbox {
    let top = "top.sls\nbase: {'*': [a]}";
    let files = format!(
        "\n-- grains.yaml\nh: {grains}\n-- pillar/{top}\n-- pillar/a.sls\n-- salt/{top}\n\
         -- salt/a.sls\n{sls}"
    );
    let sandbox = MinionSandbox::new("", &files);
    let code = i32::from(!verdict.starts_with("Yes"));
    sandbox.assert_shell(ASSESS, code, &[expected, &[verdict]].concat());
    sandbox
}

/// Returns the text of a state whose file has the template `text`.
fn with_template(text: &str) -> String {
    format!("/x: {{file.managed: [source: 'salt://x', template: jinja]}}\n-- salt/x\n{text}")
}

#[test]
fn each_host_gets_its_own_verdict_and_the_report_stays_short() {
    let sls = "{{ grains.id }}: {file.managed: [name: /x, source: 'salt://{{ grains.id }}']}
{% if grains.id == 'db' %}disks: raid.present{% endif %}
{% if grains.id == 'ci' %}{{ salt['cmd.run']('id') }}{% endif %}
{% if grains.id == 'h' %}{{ pillar.absent }}{% endif %}";
    let web = Vec::from_iter((0..200).map(|number| format!("web-{number:03}: {{}}"))).join("\n");
    let grains = format!("{{}}\ndb: {{}}\nci: {{}}\na b: {{}}\n{web}");

    let sandbox = assess(sls, &grains, NO, &["2 of 204 hosts will not", "web-003 and 196 more"]);

    let text = sandbox.assert_shell(ASSESS, 1, &["bridge\n  on db\n    a.sls:2: the state"]);
    assert!(text.lines().count() < 35, "{text}");
    let json = sandbox.assert_shell(&format!("{ASSESS} -o json"), 1, &[]);
    let report: serde_json::Value = json.parse().unwrap();
    let verdicts = ["web-007", "db", "ci", "h", "a b"].map(|id| &report["hosts"][id]["verdict"]);
    assert_eq!(verdicts, ["yes", "bridge", "unknown", "no", "no"]);
}

#[test]
fn only_the_host_that_did_not_return_its_grains_is_unknown() {
    let grains = "{}\ndown: Minion did not return. [Not connected]";
    let finding = "on down\n    grains:id: the minion did not return its grains";

    let sandbox = assess("a: test.nop", grains, UNKNOWN, &[finding]);

    let json = sandbox.assert_shell(&format!("{ASSESS} -o json"), 1, &[]);
    let report: serde_json::Value = json.parse().unwrap();
    assert_eq!(["h", "down"].map(|id| &report["hosts"][id]["verdict"]), ["yes", "unknown"]);
}

#[test]
fn an_ignored_option_in_the_pillar_is_a_warning() {
    let pillar = "schedule: {a: {function: test.ping, days: 1, note: x}}";
    let files = format!("a: test.nop\n-- pillar/a.sls\n{pillar}");
    assess(&files, "{}", YES, &["the schedule \"a\" has the unknown option note"]);
}

#[test]
fn a_mistake_that_salt_has_too_is_a_warning_unless_strict() {
    let recurse = "/x: {file.recurse: [source: 'salt://d', clean: true, makedirs: true]}";
    for (sls, warning) in [
        ("/x: {file.managed: [source: 'salt://nosuch']}", "Source file salt://nosuch not found"),
        ("/x: {file.managed: [contents_pillar: nosuch]}", "nosuch"),
        (&with_template("{{ absent }}"), "x:1: "),
        (&with_template("{{ pillar.iteritems() }}"), "iteritems"),
        (&with_template("{% include 'absent' %}"), "absent"),
        (&with_template("{{ salt.cmd.run('id') }}{{ salt.no.such() }}"), "no supported release"),
        (&with_template("{% endif %}"), "x:1: "),
        (&with_template("{{ salt['no.such']() }}"), "exists in no supported release"),
        (&format!("{recurse}\n-- salt/d/file"), "makedirs"),
        ("/x: file.symlink", "target"),
        ("a: {test.nop: [require: [test: nosuch]]}", "nosuch"),
        ("a: {test.nop: [], require: [test: b]}\nb: test.nop", "require"),
        ("a: no.such", "the state function 'no.such' exists in no supported release of Salt"),
        ("a: {module.run: [no.such: []]}", "'no.such' exists in no supported release of Salt"),
    ] {
        let sandbox = assess(sls, "{}", YES, &["Warnings: ", warning]);
        sandbox.assert_shell(&format!("{ASSESS} --strict"), 1, &["--strict allows no warnings"]);
    }
}

#[test]
fn a_reverse_requisite_with_another_module_needs_no_bridge() {
    let sls = "a: {test.nop: [require_in: [test: c]]}\nb: {test.nop: [require_in: [file: c]]}";
    assess(&format!("{sls}\nc: test.nop"), "{}", YES, &[]);
}

#[test]
fn a_state_that_fails_only_in_saltern_or_a_highstate_that_does_not_compile_is_a_no() {
    assess("a: {cmd.run: [unles: 'true']}", "{}", NO, &["unles"]);
    assess("include: [absent]", "{}", NO, &["No matching sls"]);
    assess("{{ salt['no.such']() }}", "{}", NO, &["exists in no supported release of Salt"]);
    assess("{{ salt['vault.write_raw']('a') }}", "{}", NO, &["needs Salt's own daemons"]);
}

#[test]
fn a_state_that_fails_only_in_salt_is_a_no() {
    let states = "a: {service.enabled: [watch: [b]]}\nb: test.nop";
    assess(states, "{}", NO, &["a.sls:1: ", "Salt fails this state when a watched state changes"]);
}

#[test]
fn a_mine_function_may_need_the_bridge_or_be_refused() {
    let files =
        |name: &str| format!("a: test.nop\n-- pillar/a.sls\nmine_functions: {{{name}: []}}");

    assess(&files("raid.list"), "{}", BRIDGE, &["the mine function 'raid.list'"]);
    assess(&files("mine.flush"), "{}", NO, &["mine.flush cannot be a mine function"]);
    assess(&(files("own.get") + "\n-- salt/_modules/own.py\ndef get(): pass"), "{}", YES, &[]);
    assess(&files("network.ip_addrs"), "{}", YES, &[]);
}

#[test]
fn a_mine_target_by_pillar_needs_a_setting_in_states_and_is_a_no_in_pillar() {
    let reason = "a target by pillar cannot be used here";
    let setting = ["pillar_target_keys", "fails until this setting lists its pillar keys"];
    for arguments in [
        "'role:x', 'ip', 'pillar'",
        "'role:x', 'ip', expr_form='pillar'",
        "'web* and I@role:x', 'ip', tgt_type='compound'",
        "'not J@role:x', 'ip', 'compound'",
    ] {
        let call = format!("a: {{{{ salt['mine.get']({arguments}) }}}}");
        let in_state = format!("{{% do salt['mine.get']({arguments}) %}}\na: test.nop");
        assess(&in_state, "{}", YES, &setting);
        assess(&with_template(&call), "{}", YES, &setting);

        let in_pillar = format!("a: test.nop\n-- pillar/a.sls\n{call}");
        assess(&in_pillar, "{}", NO, &["pillar:a.sls:1: ", reason]);
    }

    let by_regex = with_template("{{ salt['mine.get']('role:x.*', 'ip', 'pillar_pcre') }}");
    assess(&by_regex, "{}", NO, &["x:1: ", "cannot match pillar with a regular expression"]);

    assess(&with_template("{{ salt['mine.get']('G@role:x', 'ip', 'compound') }}"), "{}", YES, &[]);
}

#[test]
fn an_error_that_may_come_from_this_machine_is_not_a_no() {
    let mine = "{{ salt['mine.get']('*', 'ip')['db'] }}";
    assess(&format!("{mine}: test.nop"), "{}", UNKNOWN, &["a.sls:1: "]);
    assess(&with_template(mine), "{}", YES, &[]);

    let command = "{{ salt['cmd.run']('id') }}";
    assess(&with_template(command), "{}", YES, &[]);
    assess(&with_template(&format!("{command}{{{{ salt.lvm.version() }}}}")), "{}", BRIDGE, &[]);
}

#[test]
fn a_function_that_lacks_the_system_or_an_argument_needs_the_bridge() {
    let provider = "a.sls:1: package management on os_family 'Gentoo'";
    assess("vim: pkg.installed", "{os_family: Gentoo}", BRIDGE, &[provider]);

    // A template that needs the bridge cannot be rendered here, so its states remain unchecked.
    let expected = [provider, "pass --against-salt"];
    assess("{{ salt['pkg.version_cmp']('1', '2') }}", "{os_family: Gentoo}", UNKNOWN, &expected);

    let serialize = "/x: {file.serialize: [dataset: {a: b}, serializer_opts: [canonical: true]]}";
    assess(serialize, "{}", BRIDGE, &["the option 'canonical' of the serializer 'yaml'"]);

    let archive = "/x: {archive.extracted: [source: 'salt://a.rar']}\n-- salt/a.rar";
    assess(archive, "{}", BRIDGE, &["rar"]);
    assess("a: bower.installed", "{}", BRIDGE, &["'bower.installed' (only in Salt 3006 and 3007)"]);
}

#[test]
fn a_system_without_a_minion_is_refused() {
    for (grains, system) in
        [("{os_family: Windows, kernel: Windows}", "Windows"), ("{kernel: Darwin}", "Darwin")]
    {
        let finding = format!("grains:os: saltern-minion does not run on {system}; keep");
        assess("vim: pkg.installed", grains, NO, &[&finding]);
    }
    assess("vim: pkg.installed", "{os: Debian, osmajorrelease: 11}", YES, &[]);
}

#[test]
fn a_grain_that_only_salt_has_counts_if_the_output_depends_on_it() {
    let grains = "{zmqversion: four}";
    let depends = "the output depends on the grain 'zmqversion', which Saltern lacks";

    assess("{{ grains.zmqversion }}: test.nop", grains, NO, &["Refused\n  on h\n    a.sls:1:"]);
    assess("{{ grains.get('zmq' ~ 'version', 'x') }}: test.nop", grains, NO, &[depends]);
    assess(&with_template("{{ grains.zmqversion }}"), grains, NO, &[depends]);

    // Neither grain changes the output alone.
    let both =
        "{{ 'a' if 'zmqversion' in grains and 'ca_truststore' in grains else 'b' }}: test.nop";
    let expected = [depends, "the output depends on the grain 'ca_truststore'"];
    assess(both, "{zmqversion: four, ca_truststore: certifi}", NO, &expected);

    let unused = "{% set version = grains.get('zmqversion') %}a: test.nop";
    assess(unused, grains, YES, &[]);
    assess(unused, "{}", UNKNOWN, &["a.sls:1: the template reads the grain 'zmqversion'"]);

    let python = with_template("#!{{ grains.pythonexecutable }}");
    assess(&python, "{pythonexecutable: /own}", YES, &["the grain 'pythonexecutable'"]);
}

#[test]
fn a_test_for_a_function_that_only_salt_has_is_reported() {
    let finding = "the test for the execution function 'lvm.version'";
    let with_test = |test: &str| format!("{{% if {test} %}}a: test.nop{{% endif %}}");
    for test in
        ["'lvm.version' in salt", "salt['lvm.version'] is defined", "('lvm' ~ '.version') in salt"]
    {
        assess(&with_test(test), "{}", BRIDGE, &[finding]);
    }

    assess(&with_test("'saltutil.regen_keys' in salt"), "{}", NO, &["is true only in Salt"]);
    assess(&with_test("'test.ping' in salt"), "{}", YES, &[]);
    assess(&with_test("'no.such' in salt"), "{}", YES, &[]);
}

#[test]
fn what_no_host_uses_is_listed_but_does_not_count() {
    let files = "/x: {file.managed: [contents: x]}
{% if false %}{{ 'a'|dns_check }}{% endif %}
-- salt/stray.sls
{% endif %}
-- salt/pillar/b.sls
b: test.nop
c: raid.present
-- salt/test/pillar/data.sls
web: {ports: [http]}
-- salt/b.sls
include: [a]
extend: {/x: {file.managed: [template: mako]}}
-- salt/_modules/x.py
-- salt/_returners/x.py
-- salt/_engines/x.py";
    let expected = [
        "a.sls:2: the filter 'dns_check'",
        "stray.sls:1: ",
        "pillar/b.sls:2: the state function 'raid.present'",
        "the template engine 'mako'",
        "custom modules in _engines are not loaded; states do not need them",
        "custom modules in _returners run only on the masters, which need pillar_host_access",
    ];

    let sandbox = assess(files, "{}", YES, &expected);

    let report = sandbox.assert_shell(&format!("{ASSESS} --strict"), 0, &[]);
    assert!(!report.contains("data.sls"), "{report}");
}

#[test]
fn the_pillar_follows_the_release_of_salt() {
    let files = "{{ pillar.name }}: test.nop\n-- pillar/a.sls\n\
                 {% if salt['match.glob']('h') %}name: a{% endif %}";

    let sandbox = assess(files, "{saltversion: '3006.9'}", YES, &["salt_compatibility 3006"]);

    let expected = [NO, "the host runs Salt 3006, but salt_compatibility is 3008"];
    sandbox.assert_shell(&format!("{ASSESS} --salt-version 3008"), 1, &expected);
}

#[test]
fn the_pillar_has_the_limits_of_a_master() {
    for (pillar, reason) in [
        ("a: {{ grains.role }}", "grain"),
        ("a: {{ salt['cmd.run']('id', runas='x') }}", "the argument runas is not supported"),
        ("a: {{ salt.saltutil.runner('jobs.active') }}", "not built in for pillar templates"),
    ] {
        let files = format!("a: test.nop\n-- pillar/a.sls\n{pillar}");
        assess(&files, "{role: \"x\\nadmin: true\"}", NO, &["pillar:a.sls:1: ", reason]);
    }
}

#[test]
fn a_custom_function_in_the_pillar_is_not_run_offline() {
    let files = "a: test.nop\n-- pillar/a.sls\na: {{ salt.shop.sign() }}\n-- salt/_modules/shop.py";
    assess(files, "{}", UNKNOWN, &["pillar:a.sls:1: ", "during an offline check"]);
}

#[test]
fn a_template_in_contents_is_checked_like_one_in_a_file() {
    let text = "'{% raw %}{{ salt.lvm.version() }}{% endraw %}'";
    let state = |argument: &str| format!("/x: {{file.managed: [template: jinja, {argument}]}}");
    let from_pillar = state("contents_pillar: text");
    let finding = "a.sls:1: contents:1: the execution function 'lvm.version'";

    assess(&state(&format!("contents: {text}")), "{}", BRIDGE, &[finding]);
    assess(&format!("{from_pillar}\n-- pillar/a.sls\ntext: {text}"), "{}", BRIDGE, &[finding]);
    assess(&from_pillar, "{}", YES, &["Pillar text does not exist"]);
}

#[test]
fn an_answer_of_this_machine_does_not_hide_a_limit_of_saltern() {
    let template = with_template("{{ salt.file.file_exists('/') }}{{ 'a'.encode('idna') }}");
    assess(&template, "{}", UNKNOWN, &["x:1: unsupported encoding 'idna'"]);
}

#[test]
fn no_command_of_the_tree_runs_unless_salt_is_asked() {
    let run = r#"{{ salt.cmd.run("touch TMP/ran") }}"#;
    let contents = format!("contents: '{{% raw %}}{run}{{% endraw %}}'");
    for (files, verdict) in [
        (run.to_owned(), UNKNOWN),
        (format!("{{% do salt.slsutil.renderer(string='{run}') %}}"), UNKNOWN),
        (format!("{{% do salt.pillar.items() %}}\n-- pillar/a.sls\n{run}"), UNKNOWN),
        ("#!py\nopen('TMP/ran', 'w')".to_owned(), UNKNOWN),
        (with_template(run), YES),
        (format!("/x: {{file.managed: [template: jinja, {contents}]}}"), YES),
        (format!("a: {{test.nop: [unless: touch TMP/ran]}}\n-- salt/unused.sls\n{run}"), YES),
    ] {
        let sandbox = assess(&files, "{}", verdict, &[]);
        assert!(!sandbox.path().join("ran").exists(), "{files}");
    }
}
