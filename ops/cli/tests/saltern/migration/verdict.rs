//! Tests that `saltern assess` recommends a switch only if the tree would work as it does in Salt.

use super::sandbox::MinionSandbox;

const BRIDGE: &str = "You can switch if you set salt_bridge: true";
const BUILT_IN: &str = "You can switch: everything is built in.";
const DO_NOT_SWITCH: &str = "Do not switch yet";
const UNKNOWN: &str = "Run shadow mode before you switch";

/// Assesses a tree whose top file assigns `a.sls`, for the minion `h` with these `grains`. `sls` is
/// the text of that file, which further `-- PATH` lines may follow. Asserts that the report
/// contains `expected`, and returns it.
#[track_caller]
fn assess(sls: &str, grains: &str, verdict: &str, expected: &[&str]) -> String {
    let files = format!(
        "\n-- grains.yaml\nh: {grains}\n-- salt/top.sls\nbase: {{'*': [a]}}\n-- salt/a.sls\n{sls}"
    );
    let code = i32::from(!verdict.starts_with("You can switch"));
    let expected = [expected, &[verdict]].concat();
    MinionSandbox::new("", &files).assert_shell(
        "saltern assess salt --grains grains.yaml",
        code,
        &expected,
    )
}

#[test]
fn a_function_that_lacks_the_system_or_an_argument_needs_the_bridge() {
    let provider = "a.sls:1: package management on os_family 'Gentoo'";
    assess("vim: pkg.installed", "{os_family: Gentoo}", BRIDGE, &[provider]);

    // A template that needs the bridge cannot be rendered here, so its states remain unchecked.
    assess("{{ salt['pkg.version_cmp']('1', '2') }}", "{os_family: Gentoo}", UNKNOWN, &[provider]);

    let serialize = "/x: {file.serialize: [dataset: {a: b}, serializer_opts: [canonical: true]]}";
    assess(serialize, "{}", BRIDGE, &["the option 'canonical' of the serializer 'yaml'"]);

    let archive = "/x: {archive.extracted: [source: 'salt://a.rar']}\n-- salt/a.rar";
    assess(archive, "{}", BRIDGE, &["rar"]);
}

#[test]
fn a_system_without_a_minion_is_refused() {
    for (grains, system) in [
        ("{os_family: Windows, kernel: Windows}", "Windows"),
        ("{kernel: Darwin}", "Darwin"),
        ("{os: Debian, osmajorrelease: 11}", "Debian 11, whose glibc is too old"),
    ] {
        let finding = format!(
            "grains:h:1: saltern-minion does not run on {system}; keep this minion on Salt"
        );
        assess("vim: pkg.installed", grains, DO_NOT_SWITCH, &[&finding]);
    }
    assess("vim: pkg.installed", "{os: Debian, osmajorrelease: 12}", BUILT_IN, &[]);
}

#[test]
fn a_grain_that_only_salt_has_counts_if_the_output_depends_on_it() {
    let grains = "{saltpath: /opt/salt}";
    let depends = "the output depends on the grain 'saltpath', which Saltern lacks";

    assess("{{ grains.saltpath }}: test.nop", grains, DO_NOT_SWITCH, &["Refused\n  a.sls:1:"]);
    assess("{{ grains.get('salt' ~ 'path', 'x') }}: test.nop", grains, DO_NOT_SWITCH, &[depends]);

    let template = "/x: {file.managed: [source: 'salt://x', template: jinja]}\n-- salt/x\n\
                    {{ grains.get('saltpath') }}";
    assess(template, grains, DO_NOT_SWITCH, &[depends]);

    let unused = "{% set path = grains.get('saltpath') %}a: test.nop";
    assess(unused, grains, BUILT_IN, &[]);
    assess(unused, "{}", UNKNOWN, &["a.sls:1: the template reads the grain 'saltpath'"]);
}

#[test]
fn a_missing_input_is_refused_unless_the_state_is_conditional() {
    let consequence = "Salt fails only this state, but a minion with masters refuses the whole run";
    let missing = "/x: {file.managed: [source: 'salt://nosuch']}";
    assess(missing, "{}", DO_NOT_SWITCH, &["Source file salt://nosuch not found", consequence]);
    assess("/x: {file.managed: [contents_pillar: nosuch]}", "{}", DO_NOT_SWITCH, &[consequence]);

    assess("/x: {file.managed: [source: 'salt://nosuch', onlyif: 'false']}", "{}", BUILT_IN, &[]);
    assess("/x: {file.recurse: [source: 'salt://d']}\n-- salt/d/file", "{}", BUILT_IN, &[]);
}

#[test]
fn a_test_for_a_function_that_is_not_built_in_is_reported() {
    let finding = "the test for the execution function 'lvm.version'";
    for test in
        ["'lvm.version' in salt", "salt['lvm.version'] is defined", "('lvm' ~ '.version') in salt"]
    {
        assess(&format!("{{% if {test} %}}a: test.nop{{% endif %}}"), "{}", BRIDGE, &[finding]);
    }

    let daemon = "{% if 'saltutil.regen_keys' in salt %}a: test.nop{% endif %}";
    assess(
        daemon,
        "{}",
        DO_NOT_SWITCH,
        &["is true only in Salt, whose own daemons the function needs"],
    );
    assess("{% if 'test.ping' in salt %}a: test.nop{% endif %}", "{}", BUILT_IN, &[]);
}

#[test]
fn modules_that_no_state_needs_do_not_prevent_a_switch() {
    let expected = [
        "custom modules in _engines are not loaded; states do not need them",
        "custom modules in _returners run only on the masters, which need salt_bridge",
        "First check 2 places that will behave differently.",
    ];
    assess(
        "a: test.nop\n-- salt/_returners/x.py\n-- salt/_engines/x.py",
        "{}",
        BUILT_IN,
        &expected,
    );
}

#[test]
fn an_sls_outside_the_top_file_is_assessed_whatever_its_name() {
    let in_pillar = "a: test.nop\n-- salt/pillar/b.sls\nb: test.nop\nc: lvm.vg_present";
    assess(in_pillar, "{}", BRIDGE, &["pillar/b.sls:2: the state function 'lvm.vg_present'"]);

    let extends = "/x: {file.managed: [contents: x]}\n-- salt/b.sls\ninclude: [a]\n\
                   extend: {/x: {file.managed: [template: mako]}}";
    assess(extends, "{}", BRIDGE, &["the template engine 'mako'"]);

    let test_data = "a: test.nop\n-- salt/test/pillar/b.sls\nweb: {ports: [http]}";
    assess(test_data, "{}", BUILT_IN, &[]);
}

#[test]
fn a_filter_in_a_branch_that_was_not_rendered_is_reported() {
    for usage in
        ["{{ 'a'|urlize }}", "{% filter urlize %}a{% endfilter %}", "{{ ['a']|map('urlize') }}"]
    {
        let sls = format!("a: test.nop\n{{% if false %}}{usage}{{% endif %}}");
        let verdict = "You can switch: everything that these minions use is built in.";
        assess(&sls, "{}", verdict, &["a.sls:2: the filter 'urlize'"]);
    }
}

#[test]
fn a_report_has_no_empty_heading() {
    let report = assess("a: lvm.vg_present", "{}", BRIDGE, &[]);
    assert!(!report.contains("Built in\n"), "{report}");
}
