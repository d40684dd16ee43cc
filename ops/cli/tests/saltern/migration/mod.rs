//! Tests the support for migrating from Salt, as far as stock Salt is not needed: the errors for
//! trees that need the bridge to Salt's Python, `saltern migrate assess`, `saltern files test`,
//! and the restrictions of shadow mode.

mod custom_modules;
mod encrypted_pillar;
mod import;
mod installation;
pub mod sandbox;
mod verdict;

use sandbox::{MinionSandbox, PYTHON_TREE};
use std::io::{BufRead, BufReader, Write};
use verdict::{BRIDGE, NO, UNKNOWN, YES};

/// Checks that a strict run that needs stock Salt fails before its first state, unless
/// `salt_bridge` is on and Salt starts.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output. Exit
/// code 78 is a configuration error.
#[test]
fn uses_of_salt_are_reported_before_anything_runs_if_the_bridge_is_off() {
    let sandbox = MinionSandbox::new("", PYTHON_TREE);

    // Without `salt_bridge`, every use of stock Salt is reported with its file and line.
    let renderers = [
        "objects.sls:1: the renderer 'pyobjects' is not built in; set `salt_bridge: true`",
        "conf.sls:1",
    ];
    sandbox.assert_shell("salt-call state.apply", 1, &renderers);

    let expected =
        ["shop/sign:2: the filter 'dns_check'", "shop/init.sls:12: the template engine 'py'"];
    sandbox.assert_shell("salt-call state.apply shop strict=True", 1, &expected);

    // The tree's own modules need no Salt.
    sandbox.assert_shell("salt-call shop.is_open", 0, &["True"]);
    sandbox.assert_shell("salt-call saltutil.sync_all", 0, &["modules.shop"]);
    sandbox.assert_shell(
        "salt-call saltutil.sync_sdb saltenv=base,dve",
        1,
        &["environment 'dve' not found"],
    );

    // With the bridge on, a broken Python or unusable settings give errors that explain the cause.
    sandbox.assert_shell("rm -r salt/_grains; echo 'salt_bridge: true' >> minion.yaml", 0, &[]);

    for (python, cause) in
        [("/absent", "No such file"), ("/bin/false", "exited without responding")]
    {
        sandbox.assert_shell(
            &format!("SALTERN_MINION_SALT_PYTHON={python} salt-call state.apply shop strict=True"),
            1,
            &[cause, "set salt_python"],
        );
    }

    sandbox.assert_shell(
        "SALTERN_MINION_SALT_BRIDGE_MEMORY_MIB=1 salt-call test.ping",
        78,
        &["1 is too low for the Salt bridge"],
    );
    sandbox.assert_shell(
        "SALTERN_MINION_STATE_ROOT=$PWD/tmp salt-call state.apply shop strict=True",
        1,
        &["would ignore state_root"],
    );
    sandbox.assert_shell(
        "salt-call state.pkg",
        255,
        &["'state.pkg' is not available. The bridge to Salt does not run it either."],
    );

    // None of the failed commands ran a state.
    sandbox.assert_shell("test ! -e out -a ! -e asked", 0, &[]);
}

#[test]
fn a_branch_for_another_system_needs_no_python_but_an_overridden_function_does() {
    let files = "
-- salt/a.sls
TMP/a: {file.managed: [source: salt://a, template: jinja]}
-- salt/a
{% if grains.os == 'Windows' %}{{ salt.reg.read_value() }}{% endif %}
-- salt/b.sls
{{ salt['test.ping']() }}
-- salt/_modules/mine_own.py
__virtualname__ = 'test'
def ping(): pass";
    let sandbox = MinionSandbox::new("salt_python: /absent", files);
    sandbox.assert_shell(
        "salt-call state.apply a; SALTERN_MINION_SALT_BRIDGE=true salt-call state.apply a",
        0,
        &[],
    );
    sandbox.assert_shell(
        "salt-call state.apply b",
        1,
        &["cannot run the tree's Python with /absent"],
    );
}

/// Checks that indirect uses of stock Salt are found while `salt_bridge` is off: in templates,
/// `unless` conditions, `module.run` and source URLs.
#[test]
fn bridge_is_required_for_templates_conditions_and_sources_too() {
    // Each `-- PATH` line begins a file. The custom `_modules/test.py` overrides the built-in
    // `test.ping`, and only Salt's `module.run` would call that version.
    let files = "
-- salt/a.sls
TMP/first: file.directory
TMP/a: {file.append: [sources: [salt://plain, salt://joined]]}
TMP/b: {file.managed: [source: salt://own, template: jinja]}
TMP/c: {file.managed: [unless: [fun: raid.list]]}
ping: {module.run: [test.ping: []]}
TMP/d: {file.managed: [source: ['s3://bucket/d']]}
tool: {pkg.installed: [sources: [tool: 'swift://box/tool.deb']]}
-- salt/plain
plain
-- salt/joined
{{ salt['shop.sign']() }}
-- salt/own
{{ salt['raid.list']() }}
-- salt/_modules/test.py
def ping(): pass";
    let sandbox = MinionSandbox::new("", files);

    let expected = [
        "joined:1: the execution function 'shop.sign'",
        "own:1: the execution function 'raid.list'",
        "a.sls:4: the execution function 'raid.list'",
        "a.sls:5: module.run with the tree's own version of test.ping",
        "a.sls:6: a source in s3://",
        "a.sls:7: a source in swift://",
    ];

    // All six uses are reported before the first state creates its directory.
    sandbox.assert_shell("salt-call state.apply a strict=True", 1, &expected);
    sandbox.assert_shell("test ! -e first", 0, &[]);

    // Without `strict`, only their own states fail, and so they do if Salt cannot be started.
    let broken_bridge = "SALTERN_MINION_SALT_BRIDGE=true SALTERN_MINION_SALT_PYTHON=/absent";
    for variables in ["", broken_bridge] {
        let states = sandbox.run_states(&format!("{variables} salt-call state.apply a"), 1);
        let results: Vec<bool> = states.iter().map(|state| state["result"] == true).collect();
        assert_eq!(results, [true, false, false, false, false, false, false], "{states:#?}");
    }
}

/// Checks `saltern migrate assess`, which tells whether a Salt tree can move to Saltern. A tree may
/// need the bridge, which hands Python code to an installed Salt, or shadow mode, which compares
/// dry runs with Salt's on a host.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output.
#[test]
fn assess_lists_every_finding_and_ends_with_a_verdict() {
    let sandbox = MinionSandbox::new("", PYTHON_TREE);
    sandbox.write("\n-- pillar/rack.sls\n#!mako");

    // A tree with Python renderers cannot be fully assessed. Without these files it only needs the
    // bridge.
    let expected = [
        "(use labels instead)\n  pillar:top.sls:3: 'G@rack:r7' decides who gets rack",
        "bridge   pillar:rack.sls:1: the renderer 'mako'",
        "bridge   shop/init.sls:19: the state function 'reg.present'",
        "Needs the Python bridge\n  on web-1\n    conf.sls:1",
        "shop/init.sls:12: the template engine 'py'",
        "python.sls:1: the renderer 'py' is not run during an offline check",
        "objects.sls:1: only stock Salt can render the rest of this file; pass --against-salt",
    ];

    sandbox.assert_shell("saltern migrate assess salt --pillar-root pillar", 1, &expected);
    sandbox.assert_shell(
        "rm salt/*.sls; saltern migrate assess salt --pillar-root pillar",
        0,
        &[BRIDGE],
    );

    // Add three small trees: one with only built-in features, one whose template runs a command,
    // and one that needs Salt's daemons.
    sandbox.write(
        "
-- plain/top.sls
base: {'*': [a]}
-- plain/a.sls
a: {test.nop: [aggregate: true]}
{% if grains.role is defined %}
include: [absent]
{% endif %}
-- grains.yaml
db-1: {role: db}
-- asks/b.sls
{{ salt['cmd.run']('touch TMP/ran') }}
-- daemons/top.sls
base: {'*': [c]}
-- daemons/c.sls
a: salt.state
b: {module.run: [saltutil.regen_keys: []]}
-- daemons/_matchers/x.py",
    );

    // The broken include in `plain` is found only with grains that reach its branch.
    sandbox.assert_shell("saltern migrate assess plain", 0, &["a.sls:1: aggregate", YES]);
    sandbox.assert_shell(
        "saltern migrate assess plain --grains grains.yaml",
        1,
        &["Refused\n  on db-1\n    a.sls:3:", NO],
    );
    sandbox.assert_shell(
        "saltern migrate assess asks",
        1,
        &["b.sls:1: cmd.run: this function is not run during an offline check", UNKNOWN],
    );
    let expected = [
        "'salt.state' runs only on the masters; move it into an SLS of its own",
        "'saltutil.regen_keys' is not available to states",
        "custom modules in _matchers are not supported",
    ];
    sandbox.assert_shell("saltern migrate assess daemons", 1, &expected);

    // Invalid input has its own exit codes (64: bad argument, 2: nothing to assess, 66: missing
    // file), and no assessment ran or wrote anything.
    sandbox.assert_shell(
        "saltern migrate assess plain --grains minion.yaml",
        64,
        &["minion 'id' is not a mapping of grains"],
    );
    sandbox.assert_shell(
        "saltern migrate assess tmp",
        2,
        &["no SLS files found in the state tree"],
    );
    sandbox.assert_shell("saltern migrate assess absent", 66, &["absent: No such file"]);
    sandbox.assert_shell("test ! -e ran -a ! -e out -a ! -e data", 0, &[]);
}

#[test]
fn assess_says_that_a_reaction_must_not_check_the_signature_of_a_webhook() {
    let files = "
-- hooks/top.sls
base: {'*': [a]}
-- hooks/a.sls
-- hooks/push.sls
{% if salt['hashutil.github_signature'](data['body'], 'secret', data['headers']['Sig']) %}
deploy: {local.test.ping: [tgt: web-1]}
{% endif %}";

    let sandbox = MinionSandbox::new("", files);

    sandbox.assert_shell(
        "saltern migrate assess hooks",
        0,
        &["has no signature; remove the check"],
    );
}

#[test]
fn assess_judges_an_orchestration_as_the_masters_would() {
    let files = "
-- good/deploy.sls
{% if grains.id != 'saltern_master' %}{{ absent }}{% endif %}
web:
  salt.state:
    - tgt: web-*
    - sls: shop
    - failhard: True
note:
  cmd.run:
    - name: echo done
report:
  salt.runner:
    - name: own.report
-- good/flow.sls
{% if grains.id != 'saltern_master' %}{{ salt.saltutil.runner('manage.up') }}{% endif %}
ping: {salt.function: [name: test.ping, tgt: web-1]}
-- bad/remote.sls
a:
  salt.state:
    - tgt: a
    - ssh: True
b:
  salt.function:
    - tgt: a
    - bacth: 1
c:
  salt.runner:
    - name: queue.insert
-- bad/asks.sls
{% set up = salt.saltutil.runner('manage.up') %}
{% set own = salt['saltutil.runner']('own.select') %}
a:
  salt.wait_for_event:
    - id_list: {{ up | json }}";
    let sandbox = MinionSandbox::new("", files);

    let expected = [
        "deploy.sls:8: masters run no states or commands for an orchestration",
        "deploy.sls:11: the runner own.report is not built in; masters run it in Python",
    ];
    sandbox.assert_shell("saltern migrate assess good --strict", 0, &expected);

    let expected = [
        "remote.sls:2: masters run no states or commands for an orchestration",
        "remote.sls:6: state 'b' (salt.function): unknown argument \"bacth\"",
        "remote.sls:10: state 'c' (salt.runner): the runner queue.insert is not supported",
        "asks.sls:2: a template can call only the built-in runners that read or open a job, and \
         not own.select",
    ];
    sandbox.assert_shell("saltern migrate assess bad", 0, &expected);
    sandbox.assert_shell("saltern migrate assess bad --strict", 1, &expected);
}

/// Checks that `saltern migrate assess`, which tells whether a Salt tree can move to Saltern, is
/// safe on an untrusted tree and names the parts that it could not check.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output.
#[test]
fn assess_runs_no_program_from_the_tree_and_reports_what_it_could_not_check() {
    // Each `-- PATH` line begins a file. `hostile/pip` would create the file `ran` if it were run.
    let files = "
-- hostile/a.sls
{{ salt['pip.list'](bin_env='TMP/hostile/pip') }}
-- hostile/b.sls
{{ salt['git.ls_remote'](remote='http://127.0.0.1:1/' ~ salt['file.read']('TMP/minion.yaml')) }}
-- hostile/pip
#!/bin/sh
touch TMP/ran
-- salt/top.sls
base: {'db-*': [a]}
prod: {'db-*': [absent]}
-- salt/a.sls
include: [b]
a: salt.state
{% if grains.id == 'db-2' %}b: salt.function{% endif %}
-- salt/b.sls
#!py
-- pillar/top.sls
base: {'*': [a]}
-- pillar/a.sls
a: {{ salt['file.file_exists']('/') }}
b: {{ salt['user.list_users']() }}
-- grains.yaml
db-1: {}
db-2: {}";

    // Templates in the tree cannot make `assess` start a program or contact a server.
    let sandbox = MinionSandbox::new("", files);
    let expected = [
        "pip.list: this function is not run during an offline check",
        "git.ls_remote: this function is not run during an offline check",
    ];
    sandbox.assert_shell(
        "chmod +x hostile/pip; saltern migrate assess hostile || test ! -e ran",
        0,
        &expected,
    );

    // Without grains the top file matches no minion. `assess` reports that and still checks each
    // SLS.
    let expected = [
        "refused  a.sls:2: state 'a' (salt.state): missing required argument tgt",
        "pillar:a.sls:1: masters run file.file_exists only with `pillar_host_access: true`",
        "pillar:a.sls:2: the execution function 'user.list_users'",
    ];

    sandbox.assert_shell("saltern migrate assess salt --pillar-root pillar", 1, &expected);
    sandbox.assert_shell("saltern migrate assess salt", 1, &["top.sls: no highstate was checked"]);

    // With grains, it also finds other environments and branches for particular minions.
    sandbox.assert_shell(
        "saltern migrate assess salt --grains grains.yaml",
        1,
        &["top.sls:2: the environment 'prod'", "a.sls:3: state 'b'"],
    );
    sandbox.assert_shell(
        "saltern migrate assess salt --grains grains.yaml --env prod",
        1,
        &["top.sls:2: No matching sls"],
    );
}

#[test]
fn assess_finds_schedules_and_beacons_that_would_not_run() {
    let files = "
-- salt/top.sls
base: {'*': [a]}
-- salt/a.sls
good: {schedule.present: [function: state.apply, hours: 1]}
bad: {schedule.present: [function: state.apply, cron: '61 * * * *']}
wtmp: beacon.present
-- pillar/top.sls
base: {'*': [a]}
-- pillar/a.sls
schedule: {volumes: {function: lvm.version, days: 1}, typo: {function: test.ping, dais: 1}}";
    let sandbox = MinionSandbox::new("", files);

    let expected = [
        "a.sls:2: the schedule \"bad\" does not run",
        "a.sls:3: the beacon 'wtmp'",
        "pillar:top.sls: the function 'lvm.version' of the schedule 'volumes'",
        "pillar:top.sls: the schedule \"typo\" does not run: the key `dais`",
    ];
    sandbox.assert_shell("saltern migrate assess salt --pillar-root pillar", 1, &expected);
}

/// Starts a web server that responds with 503 to its first connection and with 200 afterwards.
/// Returns its port.
fn start_initially_unready_server() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("bound").port();
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            // Read the request up to the blank line after its headers.
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            // Ignore write errors, because the `port.open` check disconnects without reading.
            let _ =
                write!(stream, "HTTP/1.0 {} -\r\n\r\nhealthy", if number == 0 { 503 } else { 200 });
        }
    });
    port
}

/// Checks `saltern files test`, which runs the `.test.yaml` file next to an SLS. Such a file says
/// what must be rendered, that a second apply changes nothing, and what must hold afterwards.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output.
#[test]
fn state_tests_report_passes_and_failures() {
    // Each `-- PATH` line begins a file. `TMP` stands for the sandbox's directory.
    let files = "
-- salt/good/init.sls
conf: {file.managed: [name: TMP/conf, contents: '{{ grains.os }} {{ pillar.port }}']}
-- salt/good/init.test.yaml
given: {grains: {os: Plan9}, pillar: {port: 8080}}
render: {has: [conf, TMP/conf], lacks: [other], count: 1}
apply: {twice: clean}
check:
  - http.get: {url: 'http://127.0.0.1:PORT/', status: 200, contains: healthy, within: 60s}
  - port.open: PORT
  - cmd.run: {args: [cat TMP/conf], equals: Plan9 8080}
-- salt/bad.sls
'true': cmd.run
-- salt/bad.test.yaml
render: {has: [<other>], lacks: ['true'], count: 2}
apply: {twice: clean}
check:
  - port.open: 1
  - http.get: {url: 'http://127.0.0.1:PORT/', status: 404}
  - file.file_exists: TMP/absent
  - cmd.run: echo said; false
  - cmd.run: {args: [echo a], contains: b}
-- salt/typo.test.yaml
rendre: {}
-- salt/empty.test.yaml
-- salt/alone.test.yaml
render: {}";
    let sandbox = MinionSandbox::new(
        "",
        &files.replace("PORT", &start_initially_unready_server().to_string()),
    );

    // The good test passes. With `--render-only` it applies nothing.
    sandbox.assert_shell(
        "saltern files test good --file-root salt --render-only; test ! -e conf",
        0,
        &["5 passed, 0 failed, 5 skipped"],
    );
    sandbox.assert_shell("cd salt; saltern files test good --here", 0, &["10 passed, 0 failed"]);

    // The bad test fails nine checks, which also appear in the JUnit report.
    sandbox.assert_shell(
        "cd salt; saltern files test bad --here --junit ../report",
        1,
        &["2 passed, 9 failed", "bad.sls:1: true: Command"],
    );
    sandbox.assert_shell(
        "cat report",
        0,
        &["tests=\"11\" failures=\"9\"", "name=\"has &lt;other&gt;\"><failure"],
    );

    // Malformed, empty and orphaned test files fail, and so does a tree without tests.
    let expected =
        ["unknown field `rendre`", "has no expectations", "No matching sls", "0 passed, 4 failed"];
    sandbox.assert_shell("cd salt; saltern files test typo empty alone absent", 1, &expected);
    sandbox.assert_shell("cd tmp; saltern files test", 2, &["no state tests found"]);

    // `state.check` runs the same checks on a minion, and detects drift.
    sandbox.assert_shell("salt-call state.check good", 0, &["good/init.test.yaml: port.open"]);
    sandbox.assert_shell(
        "echo drifted > conf; salt-call state.check good",
        1,
        &["the function returned 'drifted'"],
    );
    sandbox.assert_shell("salt-call state.check alone", 1, &["nothing was checked"]);
}

#[test]
fn the_health_checks_of_a_rollout_must_keep_passing_after_the_states() {
    // The second check passes only once, because it deletes its own file.
    let files = "
-- salt/app/init.sls
include: [.config]
-- salt/app/config.sls
TMP/port: {file.managed: [contents: '80']}
-- salt/app/config.test.yaml
check: [cmd.run: {args: [cat TMP/port], equals: 80}]
-- salt/flaky.sls
TMP/once: {file.managed: [contents: up]}
-- salt/flaky.test.yaml
check: [cmd.run: {args: [rm TMP/once]}]
-- salt/invalid.sls
a: {test.nop: []}
-- salt/invalid.test.yaml
unknown: []
-- salt/bare.sls
a: {test.nop: []}";
    let sandbox = MinionSandbox::new("", files);

    for (call, code, expected) in [
        ("apply app __healthy_for__=1", 0, "1 check passed for"),
        ("apply flaky __healthy_for__=0", 0, "1 check passed"),
        ("apply flaky __healthy_for__=600", 1, "flaky.test.yaml: cmd.run rm"),
        ("apply invalid __healthy_for__=0", 1, "The health checks could not be made"),
        ("apply bare __healthy_for__=0", 0, "The applied SLS files have no health checks"),
        ("check app __healthy_for__=0", 0, "app/config.test.yaml: cmd.run"),
        ("check bare __healthy_for__=0", 0, "passed"),
        ("check app.config exclude='app.*'", 1, "nothing was checked"),
    ] {
        sandbox.assert_shell(&format!("salt-call state.{call}"), code, &[expected]);
    }
}

#[test]
fn state_tests_of_included_and_misnamed_files_are_not_skipped_silently() {
    let files = "
-- salt/top.sls
base: {'*': [formula.config, role]}
-- salt/role.sls
include: [formula]
-- salt/formula/init.sls
include: [.config]
-- salt/formula/config.sls
TMP/port: {file.managed: [contents: '80']}
-- salt/formula/init.test.yaml
apply:
check: [cmd.run: {args: [cat TMP/port], equals: 80}]
-- salt/slip.sls
-- salt/slip.test.yml
-- salt/compose.test.yml";
    let sandbox = MinionSandbox::new("", files);
    sandbox.assert_shell(
        "cd salt; saltern files test --here",
        1,
        &["slip.test.yml", "rename the file", "3 passed, 1 failed"],
    );
    sandbox.assert_shell("salt-call state.check", 0, &["formula/init.test.yaml: cmd.run"]);
    sandbox.assert_shell("rm salt/role.sls; salt-call state.check", 1, &["No matching sls"]);
}

#[test]
fn shadow_mode_allows_only_read_only_functions() {
    let sandbox = MinionSandbox::new(
        "shadow: true\nsalt_python: /bin/false",
        "\n-- salt/a.sls\nTMP/a: file.managed",
    );
    for call in [
        "state.apply a",
        "state.apply a test=False",
        "cmd.run 'touch a'",
        "state.test a pillar={}",
        "own.function",
        "pip.list bin_env=/bin/true",
    ] {
        sandbox.assert_shell(
            &format!("salt-call {call}"),
            1,
            &["this minion is in read-only shadow mode"],
        );
    }

    sandbox.assert_shell(
        "salt-call state.apply a test=True; salt-call test.ping; test ! -e a",
        0,
        &["Result: None"],
    );
    sandbox.assert_shell(
        "saltern files test --here",
        78,
        &["--here: it would change this host, whose minion has `shadow: true`"],
    );
    sandbox.assert_shell("salt-call state.shadow a", 1, &["stock Salt returned no state results"]);
}
