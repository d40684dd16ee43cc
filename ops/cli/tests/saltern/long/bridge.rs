//! Tests the features that use stock Salt: the bridge (which runs a tree's Python code in Salt),
//! `assess --against-salt`, and shadow mode (which compares dry runs of Saltern and Salt).

use crate::migration::sandbox::{MinionSandbox, PYTHON_TREE, STANDALONE_TREE};
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use serde_json::{Value, json};
use std::process::Command;

/// Returns the path of a Python interpreter with stock Salt installed. The Salt version is
/// `SALTERN_SALT_VERSION`, or 3008 by default.
pub(super) fn salt_python() -> String {
    salt_python_for_version(&std::env::var("SALTERN_SALT_VERSION").unwrap_or("3008".into()))
}

/// Installs the given version of stock Salt if necessary, and returns the path of its Python
/// interpreter.
pub(super) fn salt_python_for_version(version: &str) -> String {
    let mut setup = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/setup"));
    let output = setup.arg(version).output().expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().into()
}

/// Returns the minion settings that enable the bridge, which runs a state tree's Python code in
/// stock Salt.
fn bridge_settings() -> String {
    settings_for(&salt_python())
}

/// Returns the minion settings that enable the bridge to the Salt of the interpreter `python`.
fn settings_for(python: &str) -> String {
    format!("salt_bridge: true\nsalt_python: {python}\n")
}

/// Makes a test of each of these functions for each supported release of Salt.
macro_rules! test_with_each_release {
    ($($test:ident,)*) => {
        test_with_each_release!(salt_3006 "3006" $($test)*);
        test_with_each_release!(salt_3007 "3007" $($test)*);
        test_with_each_release!(salt_3008 "3008" $($test)*);
    };
    ($module:ident $version:literal $($test:ident)*) => {
        mod $module {$(
            #[test]
            fn $test() {
                super::$test(&super::salt_python_for_version($version));
            }
        )*}
    };
}

test_with_each_release! {
    a_bridged_function_has_the_environment_of_its_run,
    a_bridged_reaction_to_a_bridged_change_is_owed_until_it_succeeds,
    a_tree_with_python_makes_the_same_files_as_under_salt,
    the_sys_functions_include_what_the_bridge_provides,
    salt_runs_a_call_that_reaches_a_limit_of_a_built_in_function,
    misbehaving_module_fails_only_its_own_state,
    a_state_function_gets_no_key_of_the_engine,
    what_salt_lacks_too_fails_without_advice_to_enable_the_bridge,
    config_get_resolves_an_sdb_url_that_an_author_wrote,
}

fn config_get_resolves_an_sdb_url_that_an_author_wrote(python: &str) {
    let files = "
-- pillar/top.sls
base: {'*': [a]}
-- pillar/a.sls
{db: {driver: env}, in_pillar: 'sdb://db/WORD'}
-- salt/a.sls
TMP/out: {file.managed: [contents: {{ salt['config.get']('k') | json }}]}";
    let settings = settings_for(python)
        + "salt_options: {osenv: {driver: env}, k: 'sdb://osenv/WORD'}\n\
           grains: {in_grain: 'sdb://osenv/PATH'}\n";
    let sandbox = MinionSandbox::new(&settings, files);

    for key in ["k", "in_pillar", "k merge=recurse"] {
        let line =
            format!("WORD=short salt-call config.get {key} --out=txt | grep -x 'local: short'");
        sandbox.assert_shell(&line, 0, &[]);
    }
    sandbox.assert_shell(
        "WORD=open-sesame salt-call state.apply a; grep -x open-sesame out",
        0,
        &[],
    );
    sandbox.assert_shell("WORD=open-sesame salt-call config.get k", 0, &["(secret)"]);

    // A caller can choose a default, and may be able to set a grain.
    sandbox.assert_shell("salt-call config.get x sdb://osenv/HOME", 0, &["sdb://osenv/HOME"]);
    for key in ["in_grain", "grains:in_grain"] {
        sandbox.assert_shell(&format!("salt-call config.get {key} 2>&1"), 1, &["is in a grain"]);
    }

    let disabled = MinionSandbox::new(&(settings + "disable_modules: [sdb]"), files);
    disabled.assert_shell("salt-call config.get k 2>&1", 1, &["`disable_modules` forbids it"]);
}

fn a_state_function_gets_no_key_of_the_engine(python: &str) {
    let files = "
-- salt/_states/shop.py
def thing(name):
    return {'name': name, 'result': True, 'changes': {}, 'comment': 'ok'}
-- salt/_modules/test.py
def ping():
    return False
-- salt/inner.sls
plain: shop.thing
changed: test.succeed_with_changes
hidden: {shop.thing: [no_log: true, umask: '022', failhard: true, fire_event: false]}
related: {shop.thing: [watch_any: [changed], onchanges: [changed], require_in: [hidden]]}
before: {shop.thing: [prereq: [named]]}
named: {shop.thing: [names: [a, b], use: [shop: plain]]}
overridden: {test.fail_without_changes: [onlyif: [fun: test.ping]]}
-- salt/outer.sls
include: [inner]";
    let sandbox = MinionSandbox::new(&settings_for(python), files);

    let states = sandbox.run_states("salt-call state.apply outer", 0);

    assert_eq!(states.iter().filter(|state| state["result"] == true).count(), 8, "{states:#?}");
}

fn what_salt_lacks_too_fails_without_advice_to_enable_the_bridge(python: &str) {
    let files = "
-- salt/a.sls
a: {no.such: [creates: /]}
b: {test.nop: [onlyif: [fun: no.such]]}
TMP/c: {file.managed: [source: salt://c, template: jinja]}
-- salt/c
{{ salt['no.such']() }}";
    let sandbox = MinionSandbox::new(&settings_for(python), files);

    for (call, code, count) in [("state.apply a --out=json", 1, 3), ("no.such", 255, 1)] {
        let output = sandbox.assert_shell(&format!("salt-call {call} 2>&1"), code, &[]);

        assert_eq!(output.matches("the installed Salt lacks it too").count(), count, "{output}");
        assert!(!output.contains("salt_bridge"), "{output}");
    }

    // The bridge does not even ask Salt for a function that needs its daemons.
    let output = sandbox.assert_shell("salt-call state.pkg 2>&1", 255, &["is not available"]);
    assert!(!output.contains("salt_bridge"), "{output}");
}

fn a_bridged_function_has_the_environment_of_its_run(python: &str) {
    let files = "
-- salt/_modules/own.py
import os
def variable(name):
    return os.environ.get(name)
-- salt/a.sls
A: {environ.setenv: [value: inherited]}
read: {module.run: [own.variable: [A]]}";
    let sandbox = MinionSandbox::new(&settings_for(python), files);

    sandbox.assert_shell("salt-call state.apply a", 0, &["own.variable: inherited"]);
}

fn a_bridged_reaction_to_a_bridged_change_is_owed_until_it_succeeds(python: &str) {
    let files = "
-- salt/_states/own.py
import os
def present(name):
    changes = {} if os.path.exists(name) else {'new': name}
    open(name, 'a').close()
    return {'name': name, 'result': True, 'changes': changes, 'comment': ''}
def running(name):
    return {'name': name, 'result': True, 'changes': {}, 'comment': ''}
def mod_watch(name, **kwargs):
    with open(name, 'a') as log:
        log.write('x')
    return {'name': name, 'result': os.path.exists('TMP/fixed'), 'changes': {}, 'comment': ''}
-- salt/a.sls
TMP/conf: own.present
TMP/watched: {own.running: [watch: [TMP/conf]]}
TMP/listened: {own.running: [listen: [TMP/conf]]}";
    let sandbox = MinionSandbox::new(&settings_for(python), files);
    sandbox.assert_shell("! salt-call --retcode-passthrough state.apply a", 0, &[]);

    sandbox.assert_shell("touch fixed; salt-call state.apply a", 0, &["This state was owed"]);
    sandbox.assert_shell("salt-call state.apply a; test ! -e data/states.owed", 0, &[]);

    assert_eq!(sandbox.assert_shell("cat watched listened", 0, &[]), "xxxx");
}

/// Applies a state tree with custom Python code, first with stock Salt and then with Saltern, and
/// compares the results. Saltern runs that code through the Salt bridge, which hands it to an
/// installed Salt.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output. The
/// tree writes its files to `out`.
fn a_tree_with_python_makes_the_same_files_as_under_salt(python: &str) {
    let sandbox = MinionSandbox::new(&settings_for(python), PYTHON_TREE);

    // Apply the tree with stock Salt, and move its files aside for comparison.
    let stock = format!("$(dirname {python})/salt-call -c stock");
    sandbox.assert_shell(&format!("{stock} saltutil.sync_all"), 0, &[]);
    let salt_states = sandbox.run_states(&format!("{stock} state.apply"), 0);

    // Saltern's dry run must write no files, and its real run must write the same files as Salt.
    sandbox.assert_shell(
        "mv out by-salt; salt-call state.apply test=True; test ! -e out; rm asked",
        0,
        &["Engine: stock Salt"],
    );
    let saltern_states = sandbox.run_states("salt-call state.apply", 0);
    sandbox.assert_shell(
        "diff -r by-salt out; test $(cat asked) = asked; cat out/sign",
        0,
        &["OPEN http r7 switch-r7 Ab"],
    );

    // Both runs agree on each state's ID, result, and whether it changed anything.
    let outcomes = |states: &[Value]| -> Vec<Value> {
        states
            .iter()
            .map(|state| json!([state["__id__"], state["result"], state["changes"] != json!({})]))
            .collect()
    };

    assert_eq!(outcomes(&saltern_states), outcomes(&salt_states));

    // Only the states that need Python went through the bridge.
    let bridged_ids: Value = saltern_states
        .iter()
        .filter(|state| state["__engine__"] != "saltern")
        .map(|state| state["__id__"].clone())
        .collect();
    assert_eq!(
        bridged_ids,
        json!(["TMP/out/till", "TMP/out/rung", "deaf", "TMP/out/prices", "call", "conf::goal"])
    );
    assert!(
        saltern_states.iter().any(|state| state["__source__"] == "python.sls:3"),
        "{saltern_states:#?}"
    );

    // A second run changes nothing.
    let second_run = sandbox.run_states("salt-call state.apply", 0);
    assert!(second_run.iter().all(|state| state["changes"] == json!({})), "{second_run:#?}");

    // An exception in a custom module names its file and line.
    sandbox.assert_shell("salt-call shop.fail", 1, &["ValueError: sold out (_modules/shop.py:8)"]);

    // Syncing reports a module only if it is new, which includes one that was removed and restored.
    sandbox.assert_shell("salt-call saltutil.sync_modules", 0, &["modules.shop"]);
    sandbox.assert_shell("salt-call saltutil.sync_modules --out=json; rmdir tmp", 0, &["[]"]);
    sandbox.assert_shell(
        "mv salt/_modules away; salt-call saltutil.sync_modules; mv away salt/_modules",
        0,
        &[],
    );
    sandbox.assert_shell("salt-call saltutil.sync_modules", 0, &["modules.shop"]);
}

#[test]
fn custom_modules_do_the_same_without_salt_as_under_salt() {
    let sandbox = MinionSandbox::new("", STANDALONE_TREE);

    // Salt 3008 masks what `pillar.get` returns to a `#!py` file.
    let stock = format!("$(dirname {})/salt-call -c stock", salt_python_for_version("3006"));
    let by_salt =
        sandbox.run_states(&format!("{stock} saltutil.sync_all >&2; {stock} state.apply"), 0);

    let by_saltern = sandbox.run_states("mv out by-salt; salt-call state.apply", 0);

    sandbox.assert_shell("diff -r by-salt out", 0, &[]);
    for (id, key) in [("comment", "comment"), ("new", "changes"), ("old", "changes")] {
        let [ours, theirs] = [&by_saltern, &by_salt]
            .map(|states| &states.iter().find(|state| state["__id__"] == id).expect("ran")[key]);
        assert_eq!(ours, theirs, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_salt_runs_custom_states_mine_functions_and_beacons() -> anyhow::Result<()>
{
    let sandbox = MinionSandbox::new("", STANDALONE_TREE);
    sandbox.write(
        "
-- pillar/rack.sls
switch: s1
mine_functions: {shop.sign: [mined], absent: {mine_function: shop.absent} }
-- salt/_beacons/bell.py
def beacon(config):
    __salt__['file.write']('TMP/rung', __salt__['shop.sign']('bell'))
    return []
-- salt/_modules/once.py
def touch():
    return __salt__['state.single']('file.touch', 'TMP/touched')",
    );
    let dir = tempfile::tempdir()?;
    let plan = FleetPlan { masters: 1, minions: 1, dir: dir.path().into(), ..FleetPlan::default() };
    let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
    let prelude = format!(
        "export SALTERN_SERVER=unix://{}; run() {{ saltern run -t 300 minion-1 \"$@\"; }}",
        cluster.fleet.masters[0].socket().display()
    );
    let check = |line: &str, code, expected: &[&str]| {
        sandbox.assert_shell(&format!("{prelude}; {line}"), code, expected)
    };
    check("saltern files push salt; saltern files push pillar --pillar", 0, &[]);

    check("run state.apply; cat out/till", 0, &["TILL http 7 r7 s1"]);

    check("run mine.update", 1, &["'shop.absent' is not available"]);
    check("run mine.get '*' shop.sign", 0, &["MINED http"]);
    assert!(!check("run mine.valid", 0, &["shop.sign"]).contains("absent"));

    check("run beacons.add bel '[{interval: 1}]'", 1, &["_beacons"]);
    check("run beacons.add bell '[{interval: 1}]'; soon grep -s 'BELL http' rung", 0, &[]);

    check("run once.touch; rm touched; saltern freeze minion-1 --reason stocktaking", 0, &[]);
    check("run once.touch || test ! -e touched", 0, &["stocktaking"]);
    Ok(())
}

fn the_sys_functions_include_what_the_bridge_provides(python: &str) {
    let sandbox = MinionSandbox::new(&settings_for(python), "\n-- salt/a.sls");

    sandbox.assert_shell("salt-call sys.doc baredoc.list_states", 0, &["CLI Example"]);
    sandbox.assert_shell("salt-call sys.state_argspec loop.until", 0, &["condition"]);

    let listed = sandbox.assert_shell(
        "salt-call sys.list_functions",
        0,
        &["baredoc.list_states", "state.plan"],
    );
    assert!(!listed.contains("saltutil.regen_keys") && !listed.contains("state.pkg"), "{listed}");
}

fn salt_runs_a_call_that_reaches_a_limit_of_a_built_in_function(python: &str) {
    let files = "
-- salt/a.sls
{% set merged = salt['slsutil.merge']({'a': 1}, {'a': 2}, 'list') %}
TMP/out:
  file.serialize:
    - dataset: {merged: {{ merged.a|length }} }
    - serializer: yamlex";
    let sandbox = MinionSandbox::new(&settings_for(python), files);

    let states = sandbox.run_states("salt-call state.apply a", 0);
    assert_eq!(states[0]["__engine__"], "salt");
    sandbox.assert_shell("cat out", 0, &["{merged: 2}"]);
    sandbox.assert_shell("salt-call slsutil.serialize yamlex '{s: {a: b}}'", 0, &["s: {a: b}"]);
}

/// The `pydsl` renderer produces the same files through the bridge as under stock Salt. The test
/// uses Salt 3006, because 3008 has dropped this renderer.
#[test]
fn pydsl_makes_the_same_files_as_under_salt() {
    let python = salt_python_for_version("3006");
    let sandbox = MinionSandbox::new(
        &format!("salt_bridge: true\nsalt_python: {python}"),
        include_str!("../../trees/pydsl.txt"),
    );
    let salt_states =
        sandbox.run_states(&format!("$(dirname {python})/salt-call -c stock state.apply"), 0);
    sandbox.assert_shell("mv out by-salt", 0, &[]);

    // If the dry run called one of the tree's functions, that function would fail because `out` is
    // gone.
    let dry_run = sandbox.run_states("salt-call state.apply test=True", 0);
    let saltern_states = sandbox.run_states("salt-call state.apply", 0);
    sandbox.assert_shell(
        "diff -r by-salt out; cat out/{plain,called}",
        0,
        &["extended\nalways 1\nwatching 2"],
    );
    let values_of = |states: &[Value], key: &str| {
        states.iter().map(|state| state[key].clone()).collect::<Vec<_>>()
    };
    assert_eq!(values_of(&saltern_states, "name"), values_of(&salt_states, "name"));
    assert_eq!(
        values_of(&saltern_states, "__id__"),
        values_of(&dry_run, "__id__"),
        "state IDs must be the same in the dry run and the real run"
    );
}

/// Checks that a custom Python state that crashes, hangs or floods its output fails alone, and the
/// run goes on. Such states run through the Salt bridge, a child process with stock Salt.
///
/// The number passed to `run_states` and `assert_shell` is the expected exit code.
fn misbehaving_module_fails_only_its_own_state(python: &str) {
    let settings =
        settings_for(python) + "salt_bridge_memory_mib: 256\nsalt_bridge_timeout_seconds: 20";
    let sandbox = MinionSandbox::new(&settings, include_str!("../../trees/unruly.txt"));

    // Each entry is a function of the `unruly` module and a part of the comment that its state must
    // have.
    let misbehaviours = [
        ("prints", "printed"),
        ("raises", "ValueError: on purpose"),
        ("exits", "SystemExit: 3"),
        ("vanishes", "exit status: 4"),
        ("crashes", "SIGSEGV"),
        ("hangs", "salt_bridge_timeout_seconds"),
        ("eats", "salt_bridge_memory_mib"),
        ("scribbles", "malformed"),
        ("nests", "nested"),
        ("floods", "flooded"),
        ("mumbles", "Malformed state return"),
        ("absent", "'unruly.absent' was not found"),
    ];

    let states = sandbox.run_states(
        &format!(
            "salt-call state.apply unruly pillar='{}'",
            json!({"deeds": misbehaviours.map(|(function, _)| function)})
        ),
        1,
    );

    // The tree follows each misbehaving state with a normal one, which must still succeed. Only
    // `prints` is harmless and succeeds itself.
    for (index, (function, comment)) in misbehaviours.into_iter().enumerate() {
        let state = &states[2 * index];
        let next = &states[2 * index + 1];
        assert!(
            state["result"] == (function == "prints")
                && state["comment"].to_string().contains(comment),
            "{state:#}"
        );
        assert!(
            next["result"] == true && next["comment"] == format!("{} of 25", 2 * index + 1),
            "{next:#}"
        );
    }

    // The last state follows the twelve pairs.
    assert_eq!(
        states[24]["comment"], "called",
        "a function defined during rendering must still work after Python has restarted"
    );
    assert!(
        json!(states).to_string().len() < 1 << 20,
        "the run's return must stay below 1 MiB despite the flood of output"
    );

    // No Python process or temporary file may remain, even if the minion is killed during a hanging
    // state. The script waits until each process in the file `pids` is gone (`soon` retries a
    // command). Its `rmdir` fails unless `tmp` is empty.
    let check_cleanup = "gone() { ! grep -qs . /proc/$1/cmdline; }
        for pid in $(cat pids); do soon gone $pid; done; rmdir tmp; mkdir tmp; rm pids";
    sandbox.assert_shell(check_cleanup, 0, &[]);
    for signal in ["TERM", "KILL"] {
        let run = "saltern-minion call state.single unruly.hangs x & soon test -s pids";
        sandbox.assert_shell(&format!("{run}; kill -{signal} $!; wait; {check_cleanup}"), 0, &[]);
    }
}

#[test]
fn a_plan_marks_the_bridged_states_that_cannot_succeed() {
    let files = "
-- salt/a.sls
first: no.such
TMP/broken: {file.managed: [source: salt://broken.py, template: py]}
TMP/new: file.directory
may-be-installed: no.such
-- salt/broken.py
def run(): raise ValueError";
    let sandbox = MinionSandbox::new(&bridge_settings(), files);

    let plan = sandbox.run_states("salt-call state.plan a", 1);

    let marks: Vec<bool> = plan.iter().map(|state| state["__faulty__"] == true).collect();
    assert_eq!(marks, [true, true, false, false], "{plan:?}");
}

#[test]
fn daemon_started_by_a_module_survives_a_later_python_exit() {
    // The `starts` state spawns a daemon, and `vanishes` then makes Python exit with status 4.
    let sandbox = MinionSandbox::new(&bridge_settings(), include_str!("../../trees/unruly.txt"));
    sandbox.assert_shell(
        "salt-call state.apply unruly pillar='{deeds: [starts, vanishes]}'",
        1,
        &["exit status: 4"],
    );
    sandbox.assert_shell("grep -c sleep /proc/$(cat daemon)/cmdline && kill $(cat daemon)", 0, &[]);
}

/// Checks the two ways of comparing Saltern with stock Salt before a migration.
/// `saltern migrate assess` compares how they render a tree. Shadow mode compares their dry runs on
/// a host.
///
/// `assert_shell` takes a shell line, its expected exit code and parts of its expected output.
#[test]
fn differences_from_salt_are_found_offline_and_on_the_host() {
    // Each `-- PATH` line begins a file. `TMP` stands for the sandbox's directory.
    let files = "
-- salt/top.sls
base: {'*': [same, other]}
-- salt/same.sls
TMP/a: {file.managed: [contents: new, mode: 600]}
TMP/b: {file.managed: [contents: new, mode: 600]}
'true': cmd.run
-- salt/other.sls
first: test.nop
TMP/c: {file.managed: [contents: '{{ grains.saltern_version is defined }}']}
{% if 'saltern_version' in grains %}ours{% else %}theirs{% endif %}: test.nop
TMP/d: {file.recurse: [source: salt://d, template: jinja]}
-- salt/d/other
{{ grains.saltern_version is defined }}
-- salt/d/theirs
{{ 'old' if 'saltern_version' in grains else 'new' }}
-- salt/d/below/new
-- d/theirs
old
-- salt/d/same
new
-- d/other
old
-- d/same
old
-- a
old
-- c
old";
    let sandbox = MinionSandbox::new(
        &format!("shadow: true\nsalt_config_dir: TMP/stock\nsalt_python: {}", salt_python()),
        files,
    );

    // Offline, `assess` finds an SLS and a template that Salt renders differently.
    let expected = [
        "other.sls:3: the output differs at ours: Salt has the key theirs",
        "d/theirs:1: line 1 of the rendered file differs from Salt's",
    ];
    sandbox.assert_shell("saltern migrate assess salt --against-salt", 1, &expected);
    sandbox.assert_shell("salt-call state.shadow same --out=json", 0, &["\"same\": 3"]);

    // On the host, shadow mode finds the states whose dry runs differ between Saltern and Salt.
    let expected = [
        "other.sls:2 file.managed 'TMP/c': Salt and Saltern would both make changes, but differ \
         in diff",
        "'TMP/d': Salt and Saltern would both make changes, but differ in diff of TMP/d/other and \
         diff of \
         TMP/d/theirs\n",
        "'ours': Salt does not have this state",
        "'theirs': Salt would make no changes, Saltern does not have this state",
    ];

    sandbox.assert_shell("salt-call state.shadow", 1, &expected);

    // Neither comparison changed any file.
    sandbox.assert_shell("grep old a; test ! -e b", 0, &[]);
}

/// Checks custom grains, modules and an external pillar on a real cluster. They run through the
/// Salt bridge, which hands Python code to an installed stock Salt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bridge_works_in_a_cluster_with_python_modules_from_the_master() -> anyhow::Result<()> {
    let sandbox = MinionSandbox::new("", PYTHON_TREE);
    sandbox.write(include_str!("../../trees/masters.txt"));
    sandbox.write(include_str!("../../trees/planned.txt"));
    sandbox.write(include_str!("../../trees/events.txt"));
    let master_extra = format!(
        "{}salt_python: {}\nsalt_bridge_timeout_seconds: 120\n",
        std::fs::read_to_string(sandbox.path().join("master.yaml"))?,
        salt_python()
    );

    // Start a cluster whose master and minions all have the bridge enabled, which runs the tree's
    // Python code in stock Salt.
    let dir = tempfile::tempdir()?;
    let plan = FleetPlan {
        masters: 1,
        minions: 2,
        dir: dir.path().into(),
        master_extra,
        minion_extra: bridge_settings(),
        ..FleetPlan::default()
    };

    let mut cluster = Cluster::bring_up(plan, &mut |_| {}).await?;

    // `check` runs a shell line and checks its exit code and output. In that line, `run` is a
    // shortcut for a job on minion-1.
    let prelude = format!(
        "export SALTERN_SERVER=unix://{}; run() {{ saltern run -t 300 minion-1 \"$@\"; }}",
        cluster.fleet.masters[0].socket().display()
    );
    let check = |line: &str, code, expected: &[&str]| {
        sandbox.assert_shell(&format!("{prelude}; {line}"), code, expected)
    };
    check("saltern files push salt; saltern files push pillar --pillar", 0, &[]);

    // Even the first run gets a pillar that depends on a custom grain from the tree.
    check(
        "run state.apply; head -qn1 out/{sign,till,extra}",
        0,
        &["OPEN http r7 switch-r7 Ab\ntill OPEN http\nminion-1 ada 3 kg"],
    );

    // Custom grains work as targets, and custom modules can read the mine.
    check(
        "run mine.send test.ping; saltern run -t 300 -G rack:r7 shop.neighbours -o json",
        0,
        &["\"minion-1\": true"],
    );

    check_events_from_python(&check);

    // The `cursed` grain makes the tree's external pillar fail until the grain is deleted.
    check("run grains.append cursed twice; saltern minion show minion-1 | grep twice", 0, &[]);
    check("run state.apply", 1, &["Pillar failed to render", "ext_pillar 1 (stock)"]);
    check("run grains.delkey cursed force=True; run state.show_top", 0, &["extra"]);

    // The advice about a function that no module has says where such a module belongs.
    sandbox.write("\n-- own/top.sls\nbase: {'*': [a]}\n-- own/a.sls\na: {{ salt['shop.none']() }}");
    check("saltern files push own --pillar; run pillar.ls", 1, &["into `_modules`"]);
    check("saltern files push pillar --pillar", 0, &[]);

    check_plan_with_bridged_states(&check);

    // A freeze also stops the state runs that stock Salt would start inside another function.
    let nested = "run slsutil.renderer \
                  string=\"a: {{ salt['state.single']('test.nop', 'x') | length }}\"";
    check(&format!("{nested} && saltern freeze minion-1 --reason repair"), 0, &["is frozen by"]);
    check(nested, 1, &["no state was applied, because this minion is frozen by"]);
    let ignored_dry_run = "saltern run minion-1 test.try state.low return_try_exception=True \
                           data='{state: test, fun: nop, name: a}' test=True";
    check(ignored_dry_run, 0, &["this minion is frozen by"]);
    check("saltern unfreeze minion-1", 0, &[]);

    // In shadow mode a minion only compares its dry runs with stock Salt's, so commands are
    // refused. Only minion-2 differs from its stock Salt.
    restart_minions_in_shadow_mode(&sandbox, &mut cluster)?;
    check(
        "soon saltern run '*' test.ping; run cmd.run true",
        1,
        &["this minion is in read-only shadow mode"],
    );
    let summary = check("saltern run -t 300 '*' state.shadow owner --summary", 1, &[]);
    let output_of =
        |id: &str| summary.split("minion-").find(|block| block.starts_with(id)).unwrap_or_default();
    assert!(output_of("1:").contains("same:\n        1"), "{summary}");
    assert!(
        output_of("2:").contains(
            "'TMP/out/native': Salt and Saltern would both make changes, but differ in diff"
        ),
        "{summary}"
    );

    // Shadow mode must have left the file unchanged.
    check("grep -x native out/native", 0, &[]);
    Ok(())
}

/// Checks that `saltern plan` and `saltern apply` also cover states that are written in Python and
/// therefore run in stock Salt (through the bridge). `check` runs a shell line and asserts its exit
/// code and parts of its output.
fn check_plan_with_bridged_states(check: &impl Fn(&str, i32, &[&str]) -> String) {
    let plan = "saltern plan -t 300 minion-1 planned 2>&1 | tee plan";
    check(
        &format!("{plan}; test ! -e out/steady -a ! -e out/counted"),
        0,
        &["intended: shelf.filled TMP/out/steady"],
    );

    // Change a grain and a file after planning. Applying the plan must refuse the two affected
    // states.
    check("run grains.setval goods rum; echo edited > out/moves", 0, &[]);
    let refusals = [
        "TMP/out/asks (planned.sls:4)\n  on minion-1\n    Refused: \
         the state's inputs",
        "TMP/out/moves (planned.sls:5)\n  on minion-1\n    Refused: the host has changed",
    ];
    check("$(grep -o 'saltern apply .*' plan) -t 300", 1, &refusals);

    // A module sees the results of the real run, not those of the dry run that preceded it.
    check("test ! -e out/asks; cat out/{steady,counted,moves}", 0, &["salt\n[True, True]\nedited"]);
    check("rm out/counted; echo pepper > salt/shelf; saltern files push salt", 0, &[]);
    check(plan, 0, &["intended: shelf.filled TMP/out/steady", "drift: shelf.counted"]);
}

/// Restarts both minions in shadow mode, in which they change nothing and only compare their dry
/// runs with stock Salt's. Each gets its own stock Salt configuration. The second minion's Salt
/// gets a pillar that differs from the one on the Saltern master.
fn restart_minions_in_shadow_mode(
    sandbox: &MinionSandbox,
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    sandbox.assert_shell(
        "cp -r stock stock-2; cp -r pillar pillar-2; \
         sed -i 's/owner: ada/owner: bob/' pillar-2/shop.sls",
        0,
        &[],
    );

    sandbox.assert_shell(r"sed -i -E 's,/(stock|pillar)\b,&-2,' stock-2/minion", 0, &[]);
    for (number, stock) in ["stock", "stock-2"].into_iter().enumerate() {
        let minion = &mut cluster.fleet.minions[number];
        let config = minion.config().display().to_string();
        sandbox.assert_shell(
            &format!("(echo shadow: true; echo salt_config_dir: $PWD/{stock}) >> {config}"),
            0,
            &[],
        );
        minion.process.take().expect("it runs").kill();
        cluster.fleet.start_minion(number)?;
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reaction_in_python_runs_once_on_the_master() -> anyhow::Result<()> {
    let sandbox = MinionSandbox::new("", PYTHON_TREE);
    let dir = tempfile::tempdir()?;
    let master_extra = bridge_settings() + "pillar_host_access: true\n";
    let plan = FleetPlan {
        masters: 1,
        minions: 1,
        dir: dir.path().into(),
        master_extra,
        ..FleetPlan::default()
    };
    let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;

    // The program notes each tag, and returns a call for one of them.
    let ran = sandbox.path().join("ran");
    let program = [
        "#!py",
        "def run():",
        &format!("    with open('{}', 'a') as file: print(tag, file=file)", ran.display()),
        &format!("    job = [{{'tgt': '*'}}, {{'arg': ['echo job >> {}']}}]", ran.display()),
        "    return {'a': {'local.cmd.run': job}} if tag == 'shop/calls' else {}",
    ]
    .join("\n");
    std::fs::create_dir(sandbox.path().join("reactor"))?;
    std::fs::write(sandbox.path().join("reactor/a.sls"), program)?;
    std::fs::write(sandbox.path().join("rules.yaml"), "reactor: ['shop/*': [a.sls]]")?;

    let script = format!(
        "export SALTERN_SERVER=unix://{}; saltern files push --reactor reactor && \
         saltern automation push rules.yaml --yes && \
         saltern event send shop/plain && saltern event send shop/calls && \
         for _ in $(seq 240); do \
           grep -qs job ran && grep -q plain ran && break; \
           sleep 1; \
         done; saltern automation history 'shop/*'; echo \"ran $(sort ran | xargs).\"",
        cluster.fleet.masters[0].socket().display()
    );
    sandbox.assert_shell(&script, 0, &["local.cmd.run", "ran job shop/calls shop/plain."]);
    Ok(())
}

/// Checks that custom modules and Python SLS files send their events through the minion, once each.
fn check_events_from_python(check: &impl Fn(&str, i32, &[&str]) -> String) {
    check("run news.tell salt/key", 1, &["this minion is not allowed to send events with the tag"]);
    check("run state.apply news && run news.tell news/job", 0, &[]);

    let watch = "timeout 100 saltern event follow --after 0.0 -o ndjson";
    let output = check(&format!("{watch} --tag 'news/*' --count 3"), 0, &[]);
    let events: Vec<Value> =
        output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let tags: Vec<_> = events.iter().filter_map(|event| event["tag"].as_str()).collect();
    assert_eq!(tags, ["news/rendered", "news/state", "news/job"], "{output}");
    assert_eq!(events[2]["data"]["id"], "minion-1");
    let expected = serde_json::json!({"grains": {"rack": "r7"}, "text": "module"});
    assert_eq!(events[2]["data"]["data"], expected);

    check(&format!("{watch} --tag 'salt/state_result/*' --count 1"), 0, &["/minion-1/told"]);
}
