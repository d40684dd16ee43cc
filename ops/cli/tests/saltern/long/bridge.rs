//! The bridge, `assess --against-salt` and shadow mode, with stock Salt.

use crate::migration::site::{PYTHON_TREE, Site};
use saltern_lab::fleet::Plan;
use saltern_lab::fleet::bring_up::Cluster;
use serde_json::{Value, json};
use std::process::Command;

/// The Python of the reference Salt, or of the version that `SALTERN_SALT_VERSION` names.
fn python() -> String {
    python_of(&std::env::var("SALTERN_SALT_VERSION").unwrap_or("3008".into()))
}

fn python_of(version: &str) -> String {
    let mut setup = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/setup"));
    let output = setup.arg(version).output().expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().into()
}

fn bridged() -> String {
    format!("salt_bridge: true\nsalt_python: {}\n", python())
}

#[test]
fn a_tree_with_python_makes_the_same_files_as_under_salt() {
    let site = Site::new(&bridged(), PYTHON_TREE);
    let stock = format!("$(dirname {})/salt-call -c stock", python());
    site.says(&format!("{stock} saltutil.sync_all"), 0, &[]);
    let theirs = site.states(&format!("{stock} state.apply"), 0);
    site.says(
        "mv out by-salt; salt-call state.apply test=True; test ! -e out; rm asked",
        0,
        &["Engine: stock Salt"],
    );
    let ours = site.states("salt-call state.apply", 0);
    site.says(
        "diff -r by-salt out; test $(cat asked) = asked; cat out/sign",
        0,
        &["OPEN http r7 switch-r7 Ab"],
    );

    let gist = |states: &[Value]| -> Vec<Value> {
        states
            .iter()
            .map(|state| json!([state["__id__"], state["result"], state["changes"] != json!({})]))
            .collect()
    };

    assert_eq!(gist(&ours), gist(&theirs));
    let by_salt: Value = ours
        .iter()
        .filter(|state| state["__engine__"] != "saltern")
        .map(|state| state["__id__"].clone())
        .collect();
    assert_eq!(
        by_salt,
        json!(["TMP/out/till", "TMP/out/rung", "deaf", "TMP/out/prices", "call", "conf::goal"])
    );
    assert!(ours.iter().any(|state| state["__source__"] == "python.sls:3"), "{ours:#?}");

    let again = site.states("salt-call state.apply", 0);
    assert!(again.iter().all(|state| state["changes"] == json!({})), "{again:#?}");
    site.says("salt-call shop.fail", 1, &["ValueError: sold out (_modules/shop.py:8)"]);
    site.says("salt-call saltutil.sync_modules", 0, &["modules.shop"]);
    site.says("salt-call saltutil.sync_modules --out=json; rmdir tmp", 0, &["[]"]);
    site.says(
        "mv salt/_modules away; salt-call saltutil.sync_modules; mv away salt/_modules",
        0,
        &[],
    );
    site.says("salt-call saltutil.sync_modules", 0, &["modules.shop"]);
}

/// Salt 3008 has dropped this renderer.
#[test]
fn pydsl_makes_the_same_files_as_under_salt() {
    let python = python_of("3006");
    let site = Site::new(
        &format!("salt_bridge: true\nsalt_python: {python}"),
        include_str!("../../trees/pydsl.txt"),
    );
    let theirs = site.states(&format!("$(dirname {python})/salt-call -c stock state.apply"), 0);
    site.says("mv out by-salt", 0, &[]);

    // A function that was called all the same would miss its directory.
    let looked = site.states("salt-call state.apply test=True", 0);
    let ours = site.states("salt-call state.apply", 0);
    site.says(
        "diff -r by-salt out; cat out/{plain,called}",
        0,
        &["extended\nalways 1\nwatching 2"],
    );
    let all = |states: &[Value], key: &str| {
        states.iter().map(|state| state[key].clone()).collect::<Vec<_>>()
    };
    assert_eq!(all(&ours, "name"), all(&theirs, "name"));
    assert_eq!(all(&ours, "__id__"), all(&looked, "__id__"), "a plan finds its states again");
}

#[test]
fn a_module_that_misbehaves_ends_its_own_state_and_nothing_else() {
    let settings = bridged() + "salt_bridge_memory_mib: 256\nsalt_bridge_timeout_seconds: 20";
    let site = Site::new(&settings, include_str!("../../trees/unruly.txt"));

    let deeds = [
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

    let states = site.states(
        &format!(
            "salt-call state.apply unruly pillar='{}'",
            json!({"deeds": deeds.map(|(deed, _)| deed)})
        ),
        1,
    );

    for (number, (deed, said)) in deeds.into_iter().enumerate() {
        let own = &states[2 * number];
        let next = &states[2 * number + 1];
        assert!(
            own["result"] == (deed == "prints") && own["comment"].to_string().contains(said),
            "{own:#}"
        );
        assert!(
            next["result"] == true && next["comment"] == format!("{} of 25", 2 * number + 1),
            "{next:#}"
        );
    }

    assert_eq!(
        states[24]["comment"], "called",
        "its function outlives the Python that rendered it"
    );
    assert!(
        json!(states).to_string().len() < 1 << 20,
        "the return of the run has room for all states"
    );

    let nothing_is_left = "gone() { ! grep -qs . /proc/$1/cmdline; }
        for pid in $(cat pids); do soon gone $pid; done; rmdir tmp; mkdir tmp; rm pids";
    site.says(nothing_is_left, 0, &[]);
    for signal in ["TERM", "KILL"] {
        let run = "saltern-minion call state.single unruly.hangs x & soon test -s pids";
        site.says(&format!("{run}; kill -{signal} $!; wait; {nothing_is_left}"), 0, &[]);
    }
}

#[test]
fn a_daemon_outlives_a_later_module_that_ends_python() {
    let site = Site::new(&bridged(), include_str!("../../trees/unruly.txt"));
    site.says(
        "salt-call state.apply unruly pillar='{deeds: [starts, vanishes]}'",
        1,
        &["exit status: 4"],
    );
    site.says("grep -c sleep /proc/$(cat daemon)/cmdline && kill $(cat daemon)", 0, &[]);
}

#[test]
fn differences_from_salt_are_found_offline_and_on_the_host() {
    let files = "
-- salt/top.sls
base: {'*': [same, other]}
-- salt/same.sls
TMP/a: {file.managed: [contents: new, mode: 600]}
TMP/b: {file.managed: [contents: new, mode: 600]}
'true': cmd.run
-- salt/other.sls
first: test.nop
TMP/c: {file.managed: [contents: '{{ range(2) }}']}
{% if 'saltern_version' in grains %}ours{% else %}theirs{% endif %}: test.nop
TMP/d: {file.recurse: [source: salt://d, template: jinja]}
-- salt/d/other
{{ range(2) }}
-- salt/d/theirs
{{ 'old' if 'saltern_version' in grains else 'new' }}
-- salt/d/below/new
-- d/theirs
old
-- salt/d/same
new
-- salt/unseen.sls
#!py
def run():
    return {'a': 'event.send'}
-- d/other
old
-- d/same
old
-- a
old
-- c
old";
    let site = Site::new(
        &format!("shadow: true\nsalt_config_dir: TMP/stock\nsalt_python: {}", python()),
        files,
    );
    let parts = [
        "other.sls:2: for web-1 at TMP/c:file.managed:0:contents: Salt has \"range(0, 2)\"",
        "Refused\n  unseen.sls:1: state 'a': the state function 'event.send'",
        "same data in 2 renderings",
    ];
    site.says("saltern assess salt --against-salt", 1, &parts);
    site.says("salt-call state.shadow same --out=json", 0, &["\"same\": 3"]);

    let parts = [
        "other.sls:2 file.managed 'TMP/c': both would change it, with another diff",
        "'TMP/d': both would change it, with another diff of TMP/d/other and diff of \
         TMP/d/theirs\n",
        "'ours': Salt does not have it",
        "'theirs': Salt would leave it, Saltern does not have it",
    ];

    site.says("salt-call state.shadow", 1, &parts);
    site.says("grep old a; test ! -e b", 0, &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_runs_on_masters_and_comes_from_them() -> anyhow::Result<()> {
    let site = Site::new("", PYTHON_TREE);
    site.write(include_str!("../../trees/masters.txt"));
    site.write(include_str!("../../trees/planned.txt"));
    let master_extra = format!(
        "{}salt_python: {}\nsalt_bridge_timeout_seconds: 120\n",
        std::fs::read_to_string(site.path().join("master.yaml"))?,
        python()
    );

    let dir = tempfile::tempdir()?;
    let plan = Plan {
        masters: 1,
        minions: 2,
        dir: dir.path().into(),
        master_extra,
        minion_extra: bridged(),
        ..Plan::default()
    };

    let mut cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
    let prelude = format!(
        "export SALTERN_SERVER=unix://{}; run() {{ saltern run -t 300 minion-1 \"$@\"; }}",
        cluster.fleet.masters[0].socket().display()
    );
    let says =
        |line: &str, code, parts: &[&str]| site.says(&format!("{prelude}; {line}"), code, parts);
    says("saltern files push salt; saltern files push pillar --pillar", 0, &[]);

    // In its first run already, the pillar goes by a grain of the tree.
    says(
        "run state.apply; head -qn1 out/{sign,till,extra}",
        0,
        &["OPEN http r7 switch-r7 Ab\ntill OPEN http\nminion-1 ada 3 kg"],
    );
    says(
        "run mine.send test.ping; saltern run -t 300 -G rack:r7 shop.neighbours -o json",
        0,
        &["\"minion-1\": true"],
    );
    says("run grains.append cursed twice; saltern minion show minion-1 | grep twice", 0, &[]);
    says("run state.apply", 1, &["Pillar failed to render", "ext_pillar 1 (stock)"]);
    says("run grains.delval cursed; run state.show_top", 0, &["extra"]);
    a_plan_holds_bridged_states(&says);
    become_shadows(&site, &mut cluster)?;
    says("soon saltern run '*' test.ping; run cmd.run true", 1, &["this minion only looks"]);
    let shown = says("saltern run -t 300 '*' state.shadow owner --summary", 1, &[]);
    let of =
        |id: &str| shown.split("minion-").find(|block| block.starts_with(id)).unwrap_or_default();
    assert!(of("1:").contains("same:\n        1"), "{shown}");
    assert!(
        of("2:").contains("'TMP/out/native': both would change it, with another diff"),
        "{shown}"
    );

    says("grep -x native out/native", 0, &[]);
    Ok(())
}

fn a_plan_holds_bridged_states(says: &impl Fn(&str, i32, &[&str]) -> String) {
    let plan = "saltern plan -t 300 minion-1 planned 2>&1 | tee plan";
    says(
        &format!("{plan}; test ! -e out/steady -a ! -e out/counted"),
        0,
        &["intended: shelf.filled TMP/out/steady"],
    );
    says("run grains.setval goods rum; echo edited > out/moves", 0, &[]);
    let refusals = [
        "TMP/out/asks (planned.sls:4)\n  on minion-1\n    Refused: \
         the state asks for something else",
        "TMP/out/moves (planned.sls:5)\n  on minion-1\n    Refused: the host has changed",
    ];
    says("$(grep -o 'saltern apply .*' plan) -t 300", 1, &refusals);

    // A module sees the results of the real run, not those of the look before it.
    says("test ! -e out/asks; cat out/{steady,counted,moves}", 0, &["salt\n[True, True]\nedited"]);
    says("rm out/counted; echo pepper > salt/shelf; saltern files push salt", 0, &[]);
    says(plan, 0, &["intended: shelf.filled TMP/out/steady", "drift: shelf.counted"]);
}

/// Starts each minion anew beside a stock Salt of its own. That of the second has another pillar
/// than our master.
fn become_shadows(site: &Site, cluster: &mut Cluster) -> anyhow::Result<()> {
    site.says(
        "cp -r stock stock-2; cp -r pillar pillar-2; \
         sed -i 's/owner: ada/owner: bob/' pillar-2/shop.sls",
        0,
        &[],
    );

    site.says(r"sed -i -E 's,/(stock|pillar)\b,&-2,' stock-2/minion", 0, &[]);
    for (number, stock) in ["stock", "stock-2"].into_iter().enumerate() {
        let minion = &mut cluster.fleet.minions[number];
        let config = minion.config().display().to_string();
        site.says(
            &format!("(echo shadow: true; echo salt_config_dir: $PWD/{stock}) >> {config}"),
            0,
            &[],
        );
        minion.process.take().expect("it runs").kill();
        cluster.fleet.start_minion(number)?;
    }

    Ok(())
}
