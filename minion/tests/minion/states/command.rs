//! Tests that run `saltern-minion call state.…` as a process, on state trees in a temporary
//! directory.

use rustix::process::{Pid, Signal, kill_process};
use saltern_wire::Value;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// An SLS with three states. The second state creates the file `waits`, and then blocks until the
/// file `gate` exists or the test's directory is removed.
const GATED: &str = "
first: {cmd.run: [{name: 'echo first >> TMP/log'}, {creates: TMP/log}]}
second: {cmd.run: [{name: 'touch TMP/waits; while [ -e TMP -a ! -e TMP/gate ]; do sleep 0.02; done'}]}
third: {cmd.run: [{name: 'echo third >> TMP/log'}]}
";

/// A temporary directory with a minion configuration, a state tree and a pillar tree.
pub(super) struct StateSandbox(tempfile::TempDir);

impl StateSandbox {
    /// Creates the directory with a `minion.yaml` and `files`, given as relative path and content.
    /// `TMP` in the content is replaced by the directory's path.
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let sandbox = Self(tempfile::tempdir().expect("a directory"));
        sandbox.write(
            "minion.yaml",
            "id: web-1\n\
             data_dir: TMP/data\n\
             file_roots: {base: [TMP/salt]}\n\
             pillar_roots: {base: [TMP/pillar]}\n",
        );

        files.iter().for_each(|(path, text)| sandbox.write(path, text));
        sandbox
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().expect("below")).expect("made");
        fs::write(self.path(name), text.replace("TMP", &self.0.path().to_string_lossy()))
            .expect("written");
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Starts `saltern-minion call` with the arguments in `line`, which are split as a shell would.
    fn start(&self, line: &str) -> Child {
        self.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started")
    }

    /// Returns the command that [`StateSandbox::start`] runs.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-minion"));
        command
            .args(["call", "-o", "json", "--retcode-passthrough", "-c"])
            .arg(self.path("minion.yaml"));

        command.args(shlex::split(line).expect("words"));
        command
    }

    /// Starts applying `gated.sls`, and waits until the run has created the file `waits`.
    #[expect(clippy::disallowed_methods, reason = "the test polls a real process in real time")]
    pub(super) fn start_gated(&self) -> Child {
        let child = self.start("state.apply gated");
        let waits = (0..6000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            self.path("waits").exists()
        });
        assert!(waits, "the second state never began");
        child
    }

    /// Runs `saltern-minion call` with `line`, asserts that it succeeds, and returns the function's
    /// value.
    pub(super) fn call(&self, line: &str) -> Value {
        let (code, value, stderr) = wait_for_exit(self.start(line));
        assert_eq!(code, Some(0), "{line}: {value} {stderr}");
        value
    }

    /// Makes the state run `line`, asserts that a state fails in it, and returns its results.
    pub(super) fn failed_run(&self, line: &str) -> Value {
        let (code, value, stderr) = wait_for_exit(self.start(line));
        assert_eq!(code, Some(2), "{line}: {value} {stderr}");
        value
    }

    /// Asserts that the call `line` exits with `code` and that its output contains all `parts`.
    pub(super) fn assert_fails(&self, line: &str, code: i32, parts: &[&str]) {
        let (actual_code, value, stderr) = wait_for_exit(self.start(line));
        let output = format!("{value} {stderr}");
        assert!(
            actual_code == Some(code) && parts.iter().all(|part| output.contains(part)),
            "{line}: {actual_code:?} {output}"
        );
    }
}

/// Waits for `child` to exit. Returns its exit code, the function's value and its standard error.
fn wait_for_exit(child: Child) -> (Option<i32>, Value, String) {
    let output = child.wait_with_output().expect("ended");
    let value = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()["local"].take();
    (output.status.code(), value, String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns an array with the field `key` of each state's result in the state run `run`.
pub(super) fn column(run: &Value, key: &str) -> Value {
    run.as_object().expect("a run").values().map(|state| state[key].clone()).collect()
}

/// Runs a highstate with a templated file and a command that reacts to it. `TMP` stands for the
/// sandbox's directory, and `column` collects one field from each state's result.
#[test]
fn a_dry_run_predicts_changes_and_a_second_apply_changes_nothing() {
    let sls = "{% set who = salt['cmd.run']('echo me') %}
TMP/conf:
  file.managed: [{source: 'salt://web/conf'}, {template: jinja}, {context: {ports: {80: {{ who }} } } }]
reload: {cmd.run: [{name: 'echo reloaded >> TMP/log'}, {onchanges: [{file: TMP/conf}]}, {onlyif: test -e TMP/conf}]}
";

    let sandbox = StateSandbox::new(&[
        ("salt/top.sls", "base: {'I@role:web': [web]}"),
        ("salt/web/init.sls", sls),
        ("salt/web/conf", "{{ ports[80] }} {{ pillar.role }} {{ pillar.get('more', 0) }}\n"),
        ("pillar/top.sls", "base: {'web-*': [role]}"),
        ("pillar/role.sls", "role: web"),
    ]);

    // The dry run predicts the changes and lists the commands, but writes nothing.
    let predicted = sandbox.call("state.test test=False");
    assert_eq!(column(&predicted, "result"), json!([null, true]));
    assert_eq!(column(&predicted, "__may_run__"), json!([null, true]));
    assert_eq!(column(&predicted, "__template_commands__")[0], json!(["cmd.run echo me"]));
    assert!(
        column(&predicted, "__commands__")[1].to_string().contains("test -e")
            && !sandbox.path("conf").exists()
    );

    // The first real run makes the changes, and the second has nothing to do.
    let (_, applied, progress) = wait_for_exit(sandbox.start("-l info state.apply"));
    assert_eq!(column(&applied, "__source__"), json!(["web/init.sls:3", "web/init.sls:4"]));
    assert!(progress.contains("Running state 2 of 2: cmd.run 'reload'"), "{progress}");
    assert_eq!(column(&sandbox.call("state.highstate"), "changes"), json!([{}, {}]));
    assert_eq!([sandbox.read("conf"), sandbox.read("log")], ["me web 0\n", "reloaded\n"]);

    // Pillar from the command line reaches the template.
    sandbox.call("state.sls web 'pillar={more: 1}'");
    assert_eq!(sandbox.read("conf"), "me web 1\n");
}

#[test]
fn each_function_selects_its_states() {
    let sandbox = StateSandbox::new(&[
        ("salt/top.sls", "base: {'*': [a]}"),
        ("salt/other.sls", "base: {'*': [b]}"),
        ("salt/a.sls", "include: [b]\none: test.nop\ntwo: {test.nop: [{require: [three]}]}"),
        ("salt/b.sls", "three: test.nop"),
        ("pillar/top.sls", "base: {'*': [a]}"),
        ("pillar/a.sls", "db: {password: secret}"),
    ]);

    // Each of these calls runs the states with the given ids, in that order.
    for (line, ids) in [
        ("state.apply b,a", json!(["three", "one", "two"])),
        ("state.apply a 'exclude=[{id: one}]'", json!(["three", "two"])),
        ("state.highstate exclude=a", json!(["three"])),
        ("state.sls_id two a", json!(["three", "two"])),
        ("state.top other.sls", json!(["three"])),
        ("state.single test.show_notification name=x text=hello", json!(["x"])),
        ("state.high '{x: {test: [nop]}}'", json!(["x"])),
        ("state.template_str '{{ grains.id }}: test.nop'", json!(["web-1"])),
    ] {
        assert_eq!(column(&sandbox.call(line), "__id__"), ids, "{line}");
    }

    assert!(
        sandbox.call("sys.state_doc file")["file.absent"].to_string().contains("file.absent(name")
    );

    // Each of these calls returns the given value at the given JSON pointer.
    for (line, pointer, expect) in [
        ("state.show_top", "", json!({"base": ["a"]})),
        ("state.show_states", "", json!(["b", "a"])),
        ("state.show_sls b", "/three/test", json!(["nop", {"order": 10000}])),
        ("state.show_highstate", "/one/__sls__", json!("a")),
        ("state.show_low_sls b", "/0/fun", json!("nop")),
        ("state.show_lowstate", "/2/name", json!("two")),
        (
            "state.single test.show_notification x text=secret no_log=True",
            "/test_|-x_|-x_|-show_notification/comment",
            json!("**********"),
        ),
        ("pillar.items", "/db/password", json!("**********")),
        ("pillar.raw db unmask=False", "/password", json!("**********")),
        ("pillar.get db:password unmask=True", "", json!("secret")),
        ("pillar.item db:password unmask=True", "/db:password", json!("secret")),
        ("pillar.obfuscate", "/db/password", json!("<str>")),
        ("pillar.keys db", "", json!(["password"])),
        ("sys.list_state_functions test.nop", "", json!(["test.nop"])),
        ("pillar.ls", "", json!(["db"])),
        ("config.get db:port 5432", "", json!(5432)),
        ("cp.list_states", "", json!(["a", "b", "other", "top"])),
    ] {
        assert_eq!(sandbox.call(line).pointer(pointer), Some(&expect), "{line}");
    }
}

#[test]
fn unsupported_features_are_named_and_stop_the_run_only_if_strict_or_grains_do() {
    let sls = "touch TMP/ran: cmd.run
a: raid.present
b: {test.nop: [{unless: [{fun: lvm.version}]}]}
c: {module.run: [{name: state.apply}]}
d: {test.configurable_test_state: [{colour: red}]}
e: {test.nop: [{fire_event: [1]}]}
f: {file.append: [{text: !!binary /w==}]}
g: {file.managed: [{template: mako}]}
h: {test.nop: [{x: '__slot__:salt:lvm.fullversion()'}]}
";
    let grains = ("salt/_grains/rack.py", "import salt.utils.cloud");
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls), grains]);

    let parts = [
        "a.sls:2: the state function 'raid.present' is not built in",
        "a.sls:3: the execution function 'lvm.version' is not built in",
        "a.sls:4: the execution function 'state.apply'",
        "Usage: test.configurable_test_state(name",
        "a.sls:6: state 'e': the global argument 'fire_event' is [1]; use True, False or",
        "binary data as 'text' is not built in",
        "a.sls:8: the template engine 'mako'",
        "lvm.fullversion",
    ];

    sandbox.assert_fails("state.apply a", 1, &["_grains/rack.py", "salt.utils.cloud"]);
    fs::remove_file(sandbox.path("salt/_grains/rack.py")).expect("removed");
    sandbox.assert_fails("state.apply a strict=True", 1, &parts);
    assert!(!sandbox.path("ran").exists());

    sandbox.assert_fails("state.apply a", 2, &parts);
    assert!(sandbox.path("ran").exists());
}

#[test]
fn a_module_with_the_name_of_a_built_in_beacon_fails_a_sync_and_is_named_by_a_run() {
    let module = "__virtualname__ = 'load'\ndef beacon(config):\n    return []\n";
    let sandbox =
        StateSandbox::new(&[("salt/a.sls", "a: test.nop"), ("salt/_beacons/own.py", module)]);
    let reason = "_beacons/own.py:2: this module cannot replace the built-in beacon load; rename \
                  the module, and select it with the option beacon_module";

    sandbox.assert_fails("saltutil.sync_beacons", 1, &[reason]);
    let run = sandbox.call("state.apply a");
    assert!(column(&run, "warnings").to_string().contains(reason), "{run}");
}

#[test]
fn a_broken_top_file_of_a_branch_stops_only_the_hosts_that_use_the_branch() {
    let sandbox = StateSandbox::new(&[
        ("salt/top.sls", "base: {'*': [a]}"),
        ("salt/a.sls", "a: test.nop"),
        ("dev/b.sls", "b: test.nop"),
    ]);
    let roots = "file_roots: {base: [TMP/salt], dev: [TMP/dev]}";
    sandbox.write("minion.yaml", &format!("id: web-1\ndata_dir: TMP/data\n{roots}\n"));
    let broken = "{% import 'roles.jinja' as roles %}";

    sandbox.write("dev/top.sls", broken);
    let run = sandbox.call("state.apply");
    assert_eq!(column(&run, "__id__"), json!(["a"]));
    let warning = "This run skipped a broken top file, whose environment the host has not used so \
                   far: dev:top.sls:1: ";
    assert!(column(&run, "warnings").to_string().contains(warning), "{run}");
    sandbox.assert_fails("state.show_top", 1, &["dev:top.sls:1: "]);

    sandbox.write("dev/top.sls", "dev: {'*': [b]}");
    assert_eq!(column(&sandbox.call("state.apply"), "__id__"), json!(["a", "b"]));

    sandbox.write("dev/top.sls", broken);
    sandbox.assert_fails("state.apply", 1, &["dev:top.sls:1: ", "pass saltenv=base"]);
}

#[test]
fn the_last_match_option_of_a_target_counts() {
    let sandbox = StateSandbox::new(&[
        ("salt/top.sls", "base: {'id:web-1': [match: glob, match: grain, a]}"),
        ("salt/a.sls", "TMP/applied: file.touch"),
    ]);

    sandbox.start("state.apply").wait_with_output().expect("ended");

    assert!(sandbox.path("applied").exists());
}

#[test]
fn binary_data_reaches_a_file_from_the_pillar_and_from_the_state() {
    let sls = "
TMP/from-pillar: {file.managed: [contents_pillar: 'kerberos:keytab']}
TMP/inline: {file.managed: [contents: !!binary AP/+gA==]}
TMP/decoded: {file.decode: [contents_pillar: encoded]}
TMP/zero: {file.managed: [contents: !!binary AA0K]}
";
    let mistakes = "
TMP/a: {file.managed: [contents: !!binary /w==, template: jinja]}
TMP/b: {file.decode: [encoded_data: '!']}
TMP/c: {file.decode: [contents_pillar: kerberos]}
TMP/d: {file.decode: [encoded_data: /w==, checksum: crc]}
TMP/e: file.decode
";
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", sls),
        ("salt/mistakes.sls", mistakes),
        ("pillar/top.sls", "base: {'*': [a]}"),
        ("pillar/a.sls", "kerberos: {keytab: !!binary AP/+gA==}\nencoded: \"AP/+\\ngA==\""),
    ]);

    assert!(sandbox.start("state.apply a").wait_with_output().expect("ended").status.success());

    let read = |name: &str| fs::read(sandbox.path(name)).expect("written");
    for name in ["from-pillar", "inline", "decoded"] {
        assert_eq!(read(name), [0x00, 0xff, 0xfe, 0x80], "{name}");
    }
    assert_eq!(read("zero"), b"\0\r\n");

    let messages = [
        "The contents are binary data, which cannot be rendered",
        "The data is not valid base64",
        "is missing or is not a string; set it to the file's content in base64",
        "for the decoded file; use sha256",
        "specify the content with either encoded_data or contents_pillar",
    ];
    sandbox.assert_fails("state.apply mistakes", 2, &messages);
}

/// Checks the messages and exit codes of failing calls. The codes are 1 for a general error, 2 for
/// a failed state, 5 for a pillar error, 64 for wrong usage and 78 for an invalid configuration.
#[test]
fn errors_name_the_mistake_and_the_remedy() {
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", "a: test.succeed_with_changes\nTMP/x: {file.absent: [{listen: [a]}]}"),
        ("salt/escape.sls", "{% include 'x/../../minion.yaml' %}"),
        ("salt/x/mine.sls", "{% do salt['mine.get']('*', 'test.ping') %}"),
        ("pillar/top.sls", "base: {'*': [a]}"),
        ("pillar/a.sls", "key: !!binary /w=="),
    ]);

    // Mistakes in the state tree. Each check gives the call, its exit code and parts of its output.
    sandbox.assert_fails("state.apply", 1, &["No top file assigns states to minion web-1"]);
    sandbox.assert_fails(
        "state.apply a",
        2,
        &["file.absent does not support watch or listen; use onchanges instead"],
    );
    sandbox.assert_fails("state.apply escape", 1, &["non-existing template"]);
    sandbox.assert_fails(
        "state.template_str '{% macro f() %}{{ f() }}{% endmacro %}{{ f() }}'",
        1,
        &["recursion limit"],
    );
    sandbox.write("salt/again.sls", "{% do salt['slsutil.renderer']('salt://again.sls') %}");
    sandbox.assert_fails(
        "state.apply again",
        1,
        &["again.sls:1: templates that render other templates exceed the nesting limit"],
    );

    // Mistakes in the arguments, and a pillar value that cannot be returned.
    sandbox.assert_fails("state.sls mods=None", 1, &["missing required argument mods"]);
    sandbox.assert_fails(
        "state.apply a pillarenv=typo",
        5,
        &["pillar environment 'typo' not found"],
    );
    sandbox.assert_fails("state.sls_id b a", 1, &["No matches for ID 'b'"]);
    sandbox.assert_fails("state.apply a pillar=5", 1, &["pillar must be a mapping, such as"]);
    sandbox.assert_fails("pillar.get key", 1, &["returned binary data"]);
    sandbox.assert_fails("--pillar-root /nowhere state.apply a", 64, &["/nowhere"]);
    sandbox.assert_fails(
        "--data-dir /proc/version/x state.apply a",
        1,
        &["cannot lock", "run as root, or set data_dir"],
    );

    // `mine.get` works without masters, but fails if masters are configured and `--local` bypasses
    // them.
    sandbox.call("state.apply x.mine");
    sandbox.assert_fails("--master m1 --local state.apply x.mine", 1, &["x/mine.sls:1: mine.get"]);

    // Mistakes in the pillar and in the configuration.
    sandbox.write("pillar/a.sls", "a: 1\nb: {{ nothing }}");
    sandbox.assert_fails("state.apply a", 5, &["Pillar failed to render: a.sls:2: "]);
    sandbox.write("minion.yaml", "file_roots: {base: [srv]}");
    sandbox.assert_fails(
        "state.apply",
        78,
        &["file_roots: environment base", "must be a list of absolute paths"],
    );
    sandbox.write("minion.yaml", "file_client: near");
    sandbox.assert_fails("state.apply", 78, &["expected local or remote"]);
}

/// Creates a sandbox whose SLS `a` creates the file `ran`, and has `opts.test` as its state's ID.
/// `config` is added to the minion's configuration, and `pillar` is its pillar in `base`. The
/// pillar environment `dev` is empty.
fn test_mode_sandbox(config: &str, pillar: &str) -> StateSandbox {
    let config = format!(
        "id: web-1\ndata_dir: TMP/data\nfile_roots: {{base: [TMP/salt]}}\n\
         pillar_roots: {{base: [TMP/pillar], dev: [TMP/dev]}}\n{config}\n"
    );
    StateSandbox::new(&[
        ("minion.yaml", config.as_str()),
        ("salt/a.sls", "test is {{ opts.test }}: {cmd.run: [{name: touch TMP/ran}]}"),
        ("pillar/top.sls", "base: {'*': [a]}"),
        ("pillar/a.sls", pillar),
        ("dev/top.sls", "dev: {'*': []}"),
    ])
}

#[test]
fn test_mode_comes_from_the_configuration_the_grains_or_the_pillar() {
    for (config, pillar, arguments, is_dry_run) in [
        ("test: true", "test: false", "", true),
        ("salt_options: {test: true}", "a: 1", "", true),
        ("grains: {test: true}", "test: false", "", true),
        ("test: false", "test: true", "", true),
        ("", "master: {test: true}", "", true),
        ("", "test: true", "'pillar={test: false}'", true),
        ("", "test: true", "pillarenv=dev", true),
        ("", "test: true", "test=False", false),
        ("test: true", "a: 1", "test=False", false),
        ("grains: {test: other}", "test: true", "", false),
        ("", "test: 1", "", false),
        ("", "a: 1", "'pillar={test: true}'", false),
    ] {
        let sandbox = test_mode_sandbox(config, pillar);

        let run = sandbox.call(&format!("state.apply a {arguments}"));

        let case = format!("{config}; {pillar}; {arguments}: {run}");
        let id = if is_dry_run { "test is True" } else { "test is False" };
        assert_eq!(column(&run, "__id__"), json!([id]), "{case}");
        assert_eq!(column(&run, "result")[0].is_null(), is_dry_run, "{case}");
        assert_eq!(sandbox.path("ran").exists(), !is_dry_run, "{case}");
    }
}

#[test]
fn test_mode_refuses_plans_deployments_and_startup_states() {
    for (config, source) in
        [("test: true", "configuration"), ("grains: {test: true}", "grains"), ("", "pillar")]
    {
        let sandbox = test_mode_sandbox(config, "test: true");
        let reason = format!(
            "no state was applied, because `test: true` in this minion's {source} allows only dry \
             runs; remove that setting, or run state.apply with test=False"
        );

        for line in [
            "state.apply_plan 1 a",
            "state.deploy a",
            "state.sls a __startup__=True",
            "state.apply a __healthy_for__=0",
        ] {
            sandbox.assert_fails(line, 1, &[&reason]);
        }
        assert_eq!(column(&sandbox.call("state.plan a"), "__dry_run_only__"), json!([true]));
        sandbox.assert_fails(
            "state.apply a test=0",
            1,
            &["argument test is ambiguous with the value 0; pass True or False"],
        );

        assert!(!sandbox.path("ran").exists());
    }
}

#[test]
fn the_test_argument_requests_a_dry_run_in_any_capitalisation() {
    let sandbox = test_mode_sandbox("", "a: 1");

    for line in [
        "state.single test.succeed_with_changes x Test=True",
        "state.high '{x: {test: [succeed_with_changes]}}' TEST=true",
        "state.apply a Test=True",
    ] {
        assert_eq!(column(&sandbox.call(line), "result"), json!([null]), "{line}");
    }
    sandbox.assert_fails("state.single test.nop x Test=maybe", 1, &["Test must be true or false"]);

    // Only `test=False` overrides the test mode of the minion.
    sandbox.write("pillar/a.sls", "test: true");
    sandbox.call("state.apply a Test=False");
    assert!(!sandbox.path("ran").exists());
}

#[test]
fn the_option_that_gives_every_command_a_shell_is_refused() {
    let sandbox = StateSandbox::new(&[("minion.yaml", "salt_options: {cmd_safe: false}")]);

    sandbox.assert_fails(
        "test.ping",
        78,
        &["the option `cmd_safe` is not supported", "pass python_shell=True"],
    );
}

#[test]
fn a_mock_run_evaluates_conditions_and_requisites_but_calls_no_state() {
    let sls = "a: {cmd.run: [{name: touch TMP/ran}]}
b: {file.managed: [{name: TMP/ran}, {source: 'salt://absent'}]}
c: {test.fail_with_changes: [{unless: 'true'}]}
d: {test.fail_with_changes: [{onchanges: [a]}]}
";
    let sandbox = StateSandbox::new(&[("salt/top.sls", "base: {'*': [a]}"), ("salt/a.sls", sls)]);
    let comments = json!([
        "Not called, mocked",
        "Not called, mocked",
        "unless condition is true",
        "State was not run because none of the onchanges reqs changed",
    ]);

    for line in ["state.apply mock=True", "state.highstate mock=True", "state.sls a mock=True"] {
        assert_eq!(column(&sandbox.call(line), "comment"), comments, "{line}");
    }
    sandbox.assert_fails(
        "state.single test.nop x mock=True",
        1,
        &["argument mock is not allowed here; pass test=True for a dry run"],
    );

    assert!(!sandbox.path("ran").exists());
}

#[test]
fn a_second_run_is_refused_or_waits() {
    let sandbox = StateSandbox::new(&[
        ("salt/gated.sls", GATED),
        ("salt/next.sls", "echo next >> TMP/log: cmd.run"),
    ]);
    let first = sandbox.start_gated();
    let queued = sandbox.start("state.apply next queue=True");
    let holder = format!("is running as PID {}, at state 2 of 3: cmd.run 'second'", first.id());
    assert!(sandbox.call("state.running")[0].to_string().contains(&holder));

    sandbox.assert_fails("state.apply next", 1, &[&holder, "pass queue=True to wait for it"]);
    sandbox.call("state.single test.nop x concurrent=True");
    sandbox.write("gate", "");
    assert_eq!([wait_for_exit(first).0, wait_for_exit(queued).0], [Some(0); 2]);
    assert_eq!(
        (sandbox.read("log").as_str(), sandbox.call("state.running")),
        ("first\nthird\nnext\n", json!([]))
    );
}

#[test]
fn a_killed_run_starts_no_further_state_and_the_next_run_completes() {
    for (signal, code) in [(Signal::KILL, None), (Signal::INT, Some(130))] {
        let sandbox = StateSandbox::new(&[("salt/gated.sls", GATED)]);
        let run = sandbox.start_gated();
        kill_process(Pid::from_child(&run), signal).expect("ours");
        assert_eq!((wait_for_exit(run).0, sandbox.read("log").as_str()), (code, "first\n"));
        sandbox.write("gate", "");
        sandbox.call("state.apply gated");
        assert_eq!(sandbox.read("log"), "first\nthird\n");
    }
}

#[test]
fn a_signal_stops_a_run_that_is_busy_in_a_template() {
    // Each iteration does its work in a built-in filter, so the template stays far below its step
    // limit.
    let sls = "{% do salt['file.touch']('TMP/waits') %}{% for _ in range(9999) %}{% do \
               range(99999)|list|unique %}{% endfor %}";
    let sandbox = StateSandbox::new(&[("salt/gated.sls", sls)]);
    let run = sandbox.start_gated();
    kill_process(Pid::from_child(&run), Signal::TERM).expect("ours");
    assert_eq!((wait_for_exit(run).0, sandbox.call("state.running")), (Some(143), json!([])));
}

#[test]
fn a_link_in_a_local_tree_leads_outside_only_to_a_named_target() {
    let sandbox = StateSandbox::new(&[
        ("salt/top.sls", "{}"),
        ("shared/motd", "hello"),
        ("shared/web.sls", "a: test.nop"),
    ]);
    std::os::unix::fs::symlink("../shared", sandbox.path("salt/linked")).expect("linked");

    for line in ["cp.get_file_str salt://linked/motd", "state.show_sls linked.web"] {
        let (_, value, stderr) = wait_for_exit(sandbox.start(line));
        assert!(
            format!("{value} {stderr}").contains("allow its target with file_link_targets"),
            "{line}: {value} {stderr}"
        );
    }

    sandbox
        .write("minion.yaml", &(sandbox.read("minion.yaml") + "file_link_targets: [TMP/shared]\n"));
    assert_eq!(sandbox.call("cp.get_file_str salt://linked/motd"), "hello");
    assert_eq!(sandbox.call("cp.list_master_symlinks prefix=other"), json!({}));
    let url = format!("file://{}", sandbox.path("shared/motd").display());
    assert_eq!(sandbox.call(&format!("cp.get_file_str {url}")), "hello");
    sandbox.assert_fails("cp.get_file_str ftp://a/b", 1, &["does not support ftp:// URLs"]);
    sandbox.call("state.apply linked.web");
}

/// The engine evaluates simple `onlyif` commands itself, without starting a shell. Its verdict must
/// equal that of `sh` for every kind of path.
#[test]
fn conditions_evaluated_without_a_shell_agree_with_the_shell() {
    let sandbox = StateSandbox::new(&[("file", "a b\n"), ("empty", ""), ("directory/x", "")]);
    std::os::unix::fs::symlink("file", sandbox.path("link")).expect("linked");
    std::os::unix::fs::symlink("none", sandbox.path("broken")).expect("linked");

    let conditions = [
        "test -e @",
        "test -f '@'",
        "[ -d @ ]",
        "[ ! -s @ ]",
        "test -L @",
        "grep -q 'a b' @",
        "grep -q a.b @",
        "grep -q c @",
    ];

    // Build one state for each combination of condition and path. `@` is replaced by the path.
    let paths = ["file", "file/", "file/x", "empty", "directory", "link", "broken", "none", "fi*e"]
        .map(|name| sandbox.path(name));
    let lines = conditions
        .iter()
        .flat_map(|form| paths.iter().map(|path| form.replace('@', &path.to_string_lossy())));
    let lines: Vec<String> =
        lines.chain(["which sh", "which no-such", "command -v cd"].map(String::from)).collect();
    let states: Value =
        lines.iter().map(|line| (line.clone(), json!({"test.nop": [{"onlyif": line}]}))).collect();
    sandbox.write("salt/a.sls", &states.to_string());

    // Each state must run exactly if `sh` finds its condition true.
    let comments = column(&sandbox.call("state.apply a"), "comment");
    for (index, line) in lines.iter().enumerate() {
        let shell_succeeds =
            Command::new("sh").args(["-c", line]).output().expect("ran").status.success();
        assert_eq!(comments[index] == "Success!", shell_succeeds, "{line}: {}", comments[index]);
    }
}
