//! Values from the mine, from beacons and from events reach templates on other hosts. Honest ones
//! work as in Salt, and hostile ones add neither a state nor a command.

use super::pillar::PillarLab;
use anyhow::{Context, Result};
use saltern_jepsen::real::RealClusterOptions;

/// The usual way to read the mine.
const PEERS: &str = "\
{% for id, address in salt['mine.get']('minion-*', 'address').items() %}
{{ id }}:
  test.succeed_without_changes:
    - name: {{ address }}
{% endfor %}
";

/// A state that prints the mine value which [`PILLAR`] has read.
const RELAYED: &str = "\
peer:
  test.succeed_without_changes:
    - name: {{ pillar.address }}
";

const PILLAR: &str = "\
address: {{ salt['mine.get']('minion-2', 'address').get('minion-2') | json }}
beacons:
  uploads:
    - beacon_module: inotify
    - files:
        $LAB/uploads: {mask: [create]}
";

/// A reaction to the beacon `uploads`.
const CHMOD: &str = "\
chmod:
  local.cmd.run:
    - tgt: {{ data['id'] }}
    - arg:
      - chmod 644 {{ data['path'] }}
";

/// A reaction that puts one minion's text into a command for another.
const VERSION: &str = "\
version:
  local.cmd.run:
    - tgt: minion-2
    - arg:
      - echo {{ data['data']['version'] }} > $LAB/version
";

/// The usual way to hand an event to an orchestration.
const HAND_OVER: &str = "\
prepare:
  runner.state.orchestrate:
    - args:
      - mods: prepare
      - pillar: {event: {{ data | json }}}
";

/// An orchestration that hands its event on to a minion.
const PREPARE: &str = "\
note:
  salt.state:
    - tgt: minion-1
    - sls: note
    - queue: true
    - pillar: {event: {{ pillar.event | json }}}
";

/// The states that save the pillar as a template sees it, and print a field into a command.
const NOTE: &str = "\
$LAB/seen:
  file.managed:
    - contents: {{ [pillar, salt['pillar.items']()] | json | json }}
{% set host = salt['pillar.get']('event:data:host') %}
{% if host %}
echo {{ host }} > $LAB/host: cmd.run
{% endif %}
";

const RULES: &str = "\
reactor:
  - 'salt/beacon/*/uploads/*': {name: chmod, files: [salt://chmod.sls]}
  - 'salt/beacon/*/uploads/*': {name: quoted-chmod, files: [salt://quoted-chmod.sls]}
  - version: {files: [salt://version.sls], from: minion-1}
  - quoted-version: {files: [salt://quoted-version.sls], from: minion-1}
  - 'salt/minion/*/start': {files: [salt://hand-over.sls], from: minion-2}
  - alarm: {files: [salt://hand-over.sls], from: minion-2}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn honest_values_work_and_hostile_ones_add_no_state_or_command() -> Result<()> {
    let options = RealClusterOptions { masters: 1, minions: 2, ..RealClusterOptions::default() };
    let mut lab = PillarLab::up(options).await?;
    let [quoted_chmod, quoted_version] = [
        CHMOD.replace("['path']", "['path'] | quote"),
        VERSION.replace("['version']", "['version'] | quote"),
    ];
    let files = [
        ("peers.sls", PEERS),
        ("relayed.sls", RELAYED),
        ("chmod.sls", CHMOD),
        ("quoted-chmod.sls", &quoted_chmod),
        ("version.sls", VERSION),
        ("quoted-version.sls", &quoted_version),
        ("hand-over.sls", HAND_OVER),
        ("prepare.sls", PREPARE),
        ("note.sls", NOTE),
    ];
    lab.run("mkdir $LAB/uploads")?;
    lab.push("salt", &files)?;
    lab.push("pillar", &[("top.sls", "base: {minion-1: [app]}"), ("app.sls", PILLAR)])?;

    a_mine_value_adds_no_state(&lab)?;

    lab.write("rules.yaml", RULES)?;
    lab.run("saltern automation push $LAB/rules.yaml --yes")?;
    a_file_name_adds_no_command(&lab)?;
    a_version_with_a_space_needs_quoting(&lab)?;
    an_event_stays_foreign_on_its_way_to_a_minion(&mut lab)
}

fn a_mine_value_adds_no_state(lab: &PillarLab) -> Result<()> {
    let send = |address: &str, part: &str| {
        lab.run(&format!("salt minion-2 mine.send address {address} mine_function=test.echo"))?;
        lab.retry(&format!("salt minion-1 pillar.items unmask=True | grep -F {part}"))
    };
    let applying = ["peers", "relayed"].map(|sls| format!("salt minion-1 state.apply {sls}"));

    send("10.0.0.1", "10.0.0.1")?;
    for apply in &applying {
        lab.check_output(apply, 0, &["10.0.0.1", "Succeeded: 1\n"])?;
    }

    send(r"$'10.0.0.1\nextra:\n  cmd.run:\n    - name: touch '$LAB/won", "extra:")?;
    let refusal = "from the mine (minion minion-2) changes the structure of the YAML";
    for apply in &applying {
        lab.check_output(apply, 1, &[refusal])?;
    }
    lab.run("test ! -e $LAB/won")?;

    lab.run("lacks __foreign__ salt minion-1 pillar.items")?;
    lab.run("lacks __foreign__ saltern pillar show minion-1").map(drop)
}

fn a_file_name_adds_no_command(lab: &PillarLab) -> Result<()> {
    lab.run("salt minion-1 saltutil.refresh_pillar")?;
    lab.retry("salt minion-1 beacons.status | grep running")?;

    let file = "$LAB/uploads/'x;cd ..;cd tmp;id -u >won'";
    lab.run(&format!("umask 077; touch {file}"))?;

    wait_for_refusal(lab, "chmod", "from a beacon adds a command")?;
    lab.retry(&format!("stat -c %a {file} | grep -x 644")).map(drop)
}

fn a_version_with_a_space_needs_quoting(lab: &PillarLab) -> Result<()> {
    lab.run("salt minion-1 event.send version 'version=1.5.0~rc1'")?;
    lab.retry("grep -Fx '1.5.0~rc1' $LAB/version")?;

    lab.run("salt minion-1 event.send version 'version=1.5.0 beta'")?;
    wait_for_refusal(lab, "version", "from an event adds a word")?;
    lab.run("grep -Fx '1.5.0~rc1' $LAB/version")?;

    lab.run("salt minion-1 event.send quoted-version 'version=1.5.0 beta'")?;
    lab.retry("grep -Fx '1.5.0 beta' $LAB/version").map(drop)
}

fn an_event_stays_foreign_on_its_way_to_a_minion(lab: &mut PillarLab) -> Result<()> {
    lab.run("salt minion-2 event.send alarm 'msg=disk is full' host=db-1")?;
    lab.retry("grep -x db-1 $LAB/host")?;
    lab.run("grep 'disk is full' $LAB/seen && lacks __foreign__ cat $LAB/seen")?;

    lab.run("salt minion-2 event.send alarm \"host=a;touch $LAB/won\"")?;
    lab.retry(
        "jid=$(saltern job list --failed --limit 1 | grep -F state. | grep -om1 '[0-9]\\{20\\}') \
         && saltern job show $jid -o json | grep 'from an event adds a command'",
    )?;
    lab.run("test ! -e $LAB/won")?;

    let fleet = &mut lab.test_cluster.cluster.fleet;
    fleet.minions[1].process.take().context("minion-2 is running")?.kill();
    fleet.start_minion(1)?;
    lab.retry("grep 'Minion minion-2 started at' $LAB/seen").map(drop)
}

/// Waits until the history of `rule` has a refusal with `reason`.
fn wait_for_refusal(lab: &PillarLab, rule: &str, reason: &str) -> Result<()> {
    lab.retry(&format!("saltern automation history {rule} -o json | grep '{reason}'")).map(drop)
}
