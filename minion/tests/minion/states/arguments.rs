//! Tests that states accept the arguments and the grains that trees for Salt use.

use super::command::{StateSandbox, column};
use serde_json::json;

#[test]
fn a_directory_is_cleaned_despite_an_argument_that_salt_ignores() {
    let state = "TMP/d: {file.recurse: [source: 'salt://d', clean: true, makedirs: true]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", state), ("salt/d/new", "a"), ("d/old", "")]);

    let run = sandbox.call("state.apply a");

    assert!(run.to_string().contains("has no argument 'makedirs'"), "{run}");
    assert!(sandbox.path("d/new").exists() && !sandbox.path("d/old").exists());
}

#[test]
fn a_command_with_a_misspelt_condition_does_not_run() {
    let sandbox = StateSandbox::new(&[("salt/a.sls", "touch TMP/ran: {cmd.run: [unles: 'true']}")]);

    sandbox.assert_fails("state.apply a", 2, &["which looks like 'unless'"]);

    assert!(!sandbox.path("ran").exists());
}

#[test]
fn a_misspelt_condition_is_also_a_fault_of_a_state_that_is_not_built_in() {
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", "a: {no.such: [unles: 'true']}"),
        ("salt/b.sls", "b: {shop.deployed: [prereqs: [java], only_if: 'true']}"),
        ("salt/_states/shop.py", "def deployed(name, prereqs=None, **kwargs): pass"),
    ]);

    sandbox.assert_fails("state.apply a", 2, &["'unles' looks like 'unless'"]);
    sandbox.assert_fails("state.apply b", 2, &["'only_if' looks like 'onlyif'"]);
}

#[test]
fn a_package_that_is_listed_twice_fails_its_state_as_in_salt() {
    let state = "a: {pkg.installed: [pkgs: [bash, dash, bash]]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", state)]);

    sandbox.assert_fails("state.apply a test=True", 2, &["pkgs has the package bash twice"]);
}

#[test]
fn a_repository_of_another_package_manager_counts_as_absent() {
    let sandbox = StateSandbox::new(&[("salt/a.sls", "no-such-repo: pkgrepo.absent")]);

    assert_eq!(column(&sandbox.call("state.apply a test=True"), "result"), json!([true]));
}

#[test]
fn a_source_that_only_salt_3008_finds_gives_a_warning_under_3006() {
    for version in [3006, 3008] {
        let state = "TMP/copy: {file.managed: [source: 'salt:///file']}";
        let sandbox = StateSandbox::new(&[("salt/a.sls", state), ("salt/file", "a")]);
        let configuration = sandbox.read("minion.yaml");
        sandbox.write("minion.yaml", &format!("{configuration}salt_compatibility: {version}"));

        let run = sandbox.call("state.apply a").to_string();

        assert_eq!(run.contains("write two slashes"), version == 3006, "{run}");
        assert_eq!(sandbox.read("copy"), "a");
    }
}

#[test]
fn an_empty_command_in_a_condition_fails_its_state_as_in_salt() {
    for condition in ["onlyif: ''", "unless: ['true', ' ']"] {
        let state = format!("touch TMP/ran: {{cmd.run: [{condition}]}}");
        let sandbox = StateSandbox::new(&[("salt/a.sls", state.as_str())]);

        sandbox.assert_fails("state.apply a", 2, &["has an empty command"]);

        assert!(!sandbox.path("ran").exists(), "{condition}");
    }
}

#[test]
fn empty_options_of_a_command_count_as_unset() {
    let state = "sleep 0.1: {cmd.run: [cwd: '', shell: '', timeout: 0]}";
    StateSandbox::new(&[("salt/a.sls", state)]).call("state.apply a");
}

#[test]
fn a_command_in_a_template_ignores_unknown_arguments_except_safeguards() {
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", "{{ salt['cmd.run']('echo a', user='nobody') }}: test.nop"),
        ("salt/b.sls", "{{ salt['cmd.run']('echo b', run_as='nobody') }}: test.nop"),
    ]);

    let run = sandbox.call("state.apply a");

    assert!(run.to_string().contains("a.sls:1: cmd.run has no argument 'user'"), "{run}");
    sandbox.assert_fails("state.apply b", 1, &["unknown argument", "run_as"]);
}

#[test]
fn strict_fails_a_file_template_that_passes_an_ignored_argument() {
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", "TMP/file: {file.managed: [source: 'salt://odd', template: jinja]}"),
        ("salt/odd", "\n{{ salt['cmd.run']('echo a', user='nobody') }}"),
    ]);

    sandbox.assert_fails("state.apply a strict=True", 2, &["odd:2: cmd.run has no argument"]);

    assert!(!sandbox.path("file").exists());
}

#[test]
fn schedules_and_beacons_leave_out_the_arguments_that_salt_ignores() {
    let states = "a: {schedule.present: [function: test.arg, hours: 1, args: [a]]}\n\
                  b: {schedule.absent: [function: test.arg, hours: 1]}\n\
                  memusage: {beacon.present: [percent: 90%, colour: red, save: true]}\n\
                  load: {beacon.absent: [interval: 5]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", states)]);

    let run = sandbox.call("state.apply a test=True").to_string();
    sandbox.call("state.sls_id a a");

    assert!(run.contains("Use 'job_args'") && run.contains("no argument 'colour'"), "{run}");
    let schedule = sandbox.call("schedule.is_enabled a");
    assert!(schedule["function"] == "test.arg" && schedule.get("args").is_none(), "{schedule}");
}

#[test]
fn a_configured_schedule_is_listed_with_salts_defaults() {
    let sandbox = StateSandbox::new(&[]);
    let schedule = "schedule: {a: {function: test.ping, hours: 1}}";
    sandbox.write("minion.yaml", &(sandbox.read("minion.yaml") + schedule));

    let listed = sandbox.call("schedule.list return_yaml=False");

    let expected = json!({
        "function": "test.ping", "hours": 1, "enabled": true,
        "name": "a", "maxrunning": 1, "jid_include": true,
    });
    assert_eq!(listed["a"], expected);
}

#[test]
fn a_script_can_name_the_python_from_the_grains() {
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", "TMP/script: {file.managed: [source: 'salt://script', template: jinja]}"),
        ("salt/script", "#!{{ grains['pythonexecutable'] }}"),
    ]);

    sandbox.call("state.apply a");

    assert!(sandbox.read("script").contains("/bin/python3"));
}

#[test]
fn templates_see_the_version_of_salt_that_the_run_follows() {
    for version in [3006, 3008] {
        let sandbox = StateSandbox::new(&[
            ("salt/a.sls", "v{{ salt['grains.get']('saltversion')[:4] }}-{{ pillar.v }}: test.nop"),
            ("pillar/top.sls", "base: {'*': [a]}"),
            ("pillar/a.sls", "v: {{ grains.saltversioninfo[0] }}"),
        ]);
        let configuration = sandbox.read("minion.yaml");
        sandbox.write("minion.yaml", &format!("{configuration}salt_compatibility: {version}"));

        let run = sandbox.call("state.apply a");

        assert_eq!(column(&run, "name"), json!([format!("v{version}-{version}")]));
    }
}

#[test]
fn a_link_whose_target_exists_only_on_hosts_is_copied() {
    let state = "TMP/d: {file.recurse: [source: 'salt://d', clean: true, keep_symlinks: true]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", state), ("salt/d/file", "a")]);
    std::os::unix::fs::symlink("/opt/only-on-hosts/x", sandbox.path("salt/d/abs")).expect("made");

    sandbox.call("state.apply a");

    assert!(sandbox.path("d/abs").is_symlink());
}

#[test]
fn conditions_and_module_run_ignore_the_keywords_that_salt_ignores() {
    let states = "a: {module.run: [cmd.run: [touch TMP/ran, colour: red]]}\n\
                  b: {test.nop: [onlyif: [{fun: cmd.run, args: [echo a], size: 1}]]}\n\
                  c: {cmd.run: [name: 'true', bg: true, timeout: 5]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", states)]);

    let run = sandbox.call("state.apply a").to_string();

    assert!(["'colour'", "'size'", "'timeout'"].iter().all(|name| run.contains(name)), "{run}");
    assert!(sandbox.path("ran").exists());
}

#[test]
fn appending_warns_if_salt_would_write_other_bytes() {
    for (text, warns) in [("b", false), ("ä", true)] {
        let state = format!("TMP/file: {{file.append: [text: {text}, encoding: latin-1]}}");
        let sandbox = StateSandbox::new(&[("salt/a.sls", state.as_str()), ("file", "a\n")]);

        let run = sandbox.call("state.apply a").to_string();

        assert_eq!(run.contains("adds it as UTF-8"), warns, "{run}");
    }
}
