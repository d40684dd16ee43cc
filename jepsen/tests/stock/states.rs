//! Tests of the files, the pillar and the secrets of stock minions.

use crate::fleet::{StockFleet, TIMEOUT};
use anyhow::ensure;
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use saltern_wire::Value;
use saltern_wire::job::Progress;
use serde_json::json;

/// The commands that create and push both trees.
const TREES: &str = r#"
mkdir -p $LAB/salt/app/tree/hollow $LAB/pillar && cd $LAB/pillar
echo "base: {'*': [app]}" >top.sls
cat >app.sls <<'END'
greeting: hello {{ grains.id }} in {{ grains.get('labels', {}).get('site', 'no site') }}
edition: first
ports: {80: http}
raw: !!binary /wD+
seen: {{ pillar.get('choice', 'nothing') }}
END
saltern files push . --pillar

cd $LAB/salt
saltern config set nodegroups '{"everything": "*"}'
echo 'base: {everything: [match: nodegroup, app]}' >top.sls
echo '{{ pillar.greeting }}, {{ pillar.ports[80] }}, {{ pillar.raw.hex() }}' >app/motd
echo first >edition
head -c 2500000 /dev/urandom >app/large
: >app/tree/empty
echo private >app/tree/key && chmod 640 app/tree/key && ln -sf key app/tree/link
cat >app/init.sls <<'END'
{{ opts.root_dir }}/motd:
  file.managed: [source: 'salt://app/motd', template: jinja]
{{ opts.root_dir }}/large:
  file.managed: [source: 'salt://app/large']
{{ opts.root_dir }}/tree:
  file.recurse:
    [source: 'salt://app/tree', include_empty: true, keep_symlinks: true, file_mode: keep]
END
cat >held.sls <<'END'
{% do salt['cmd.shell']('echo $PPID >held; ' ~
                        'for _ in $(seq 2000); do [ -e released ] || sleep 0.2; done',
                        cwd=opts.root_dir) %}
{{ opts.root_dir }}/editions:
  file.managed:
    - contents: {{ salt['cp.get_file_str']('salt://edition') | trim }}
        {{ salt['pillar.items']().edition }}
END
saltern files push .
"#;

/// The pillar of a minion with a secret, and with a text that is derived from it.
const SECRET_PILLAR: &str = "password: {{ secret('db') }}\nshouted: {{ secret('db') | upper }}\n";

/// The commands that create a rule which passes the text of an event to `web` as a pillar.
const NOTE_RULE: &str = r#"set -e; cd $LAB/salt
cat >react.sls <<'END'
note:
  local.state.apply:
    - tgt: web
    - arg: [note]
    - kwarg: {queue: true, pillar: {text: {{ data.text | json }}}}
END
cat >note.sls <<'END'
{{ opts.root_dir }}/note:
  file.managed:
    - contents: {{ pillar.text }}, {{ 'marked' if '__foreign__' in pillar else 'plain' }}
END
saltern files push .
echo 'reactor: [note: [salt://react.sls]]' >../rules.yaml
saltern automation push ../rules.yaml --yes
"#;

/// A shell script that pushes a custom module, with an SLS file and a pillar file that call it.
const CUSTOM_MODULE: &str = r#"set -e; cd $LAB; mkdir -p salt/_modules pillar
echo "def sign(kind): return kind + ' for ' + __grains__['id']" >salt/_modules/shop.py
echo "base: {'*': [app]}" | tee salt/top.sls >pillar/top.sls
echo "sign: {{ salt['shop.sign']('pillar') }}" >pillar/app.sls
cat >salt/app.sls <<END
$LAB/{{ grains.id }}.sign:
  file.managed:
    - contents: {{ salt['shop.sign']('state') }}, {{ pillar.sign }}
END
saltern files push salt
saltern files push pillar --pillar
"#;

#[tokio::test]
async fn a_stock_minion_gets_the_files_and_the_pillar_of_its_job() -> anyhow::Result<()> {
    check(Release::V3008).await
}

#[tokio::test]
async fn one_custom_module_serves_a_stock_minion_and_a_host_without_salt() -> anyhow::Result<()> {
    let master_extra = "pillar_host_access: true\n".into();
    let options = RealClusterOptions { masters: 1, minions: 1, master_extra, ..Default::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let config = json!({"autoload_dynamic_modules": true});
    let _minion = fleet.add_minion("web", Release::V3008, config).await?;
    fleet.shell.run(CUSTOM_MODULE)?;

    fleet.shell.run("salt -t 120 '*' state.apply")?;

    assert_eq!(fleet.shell.run("cat $LAB/web.sign")?, "state for web, pillar for web");
    assert_eq!(
        fleet.shell.run("cat $LAB/minion-1.sign")?,
        "state for minion-1, pillar for minion-1"
    );
    Ok(())
}

#[tokio::test]
async fn a_given_up_run_keeps_its_revisions_and_the_next_run_gets_its_own() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let _minion =
        fleet.add_minion("web", Release::V3008, json!({"pillar_mask_output": false})).await?;
    fleet.shell.run(&format!("set -e; {TREES}"))?;
    let first = fleet.submit("web", "state.apply", &["held".into()]).await?;
    fleet.shell.retry("test -e $LAB/web/held")?;

    fleet.shell.run(&format!("saltern job give-up {first} web --yes"))?;
    fleet.shell.run(
        "cd $LAB && sed -i s/first/second/ salt/edition pillar/app.sls && \
         sed s/editions/later/ salt/held.sls >salt/later.sls && \
         saltern files push salt && saltern files push pillar --pillar",
    )?;
    let second = fleet.submit("web", "state.apply", &["later".into()]).await?;
    fleet.shell.retry(&format!("saltern job why {second} web | grep {first}"))?;
    fleet.shell.run("touch $LAB/web/released")?;

    for jid in [first, second] {
        let returned = fleet.wait_for_return(jid).await?;
        ensure!(returned.success, "{returned:?}");
    }
    fleet.shell.check_output("cat $LAB/web/editions", 0, &["first first"])?;
    fleet.shell.check_output("cat $LAB/web/later", 0, &["second second"]).map(drop)
}

#[tokio::test]
async fn the_next_run_starts_when_the_process_of_a_given_up_run_has_died() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({"cache_jobs": true})).await?;
    fleet.shell.run(&format!("set -e; {TREES}"))?;
    let first = fleet.submit("web", "state.apply", &["held".into()]).await?;
    fleet.shell.retry("test -s $LAB/web/held")?;
    fleet.shell.run(&format!("saltern job give-up {first} web --yes"))?;

    fleet.shell.run("kill -KILL $(cat $LAB/web/held) && touch $LAB/web/released")?;
    let second = fleet.submit("web", "state.apply", &["held".into()]).await?;

    let returned = fleet.wait_for_return(second).await?;
    ensure!(returned.success, "{returned:?}");
    let returned = fleet.wait_for_return(first).await?;
    ensure!(returned.state == Progress::Interrupted, "{returned:?}");
    Ok(())
}

#[tokio::test]
async fn a_return_waits_for_a_slow_pillar_to_be_masked() -> anyhow::Result<()> {
    let master_extra = "pillar_host_access: true\n".into();
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    fleet.shell.run("mkdir -p $LAB/pillar && echo \"base: {'*': [app]}\" >$LAB/pillar/top.sls")?;
    set_secret(&fleet, "correct-horse")?;
    let slow = "{% do salt['cmd.run']('sleep 6') %}";
    push_pillar(&fleet, &format!("{slow}\n{SECRET_PILLAR}"))?;
    std::fs::write(fleet.dir().join("leak"), "it is CORRECT-HORSE")?;

    let read = fleet.call("web", "file.read $LAB/leak")?;

    ensure!(read == "it is (secret)", "{read}");
    Ok(())
}

/// Checks state runs, file requests, the pillar and masking with a minion of `release`.
pub async fn check(release: Release) -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let settings = json!({
        "grains": {"id": "forged", "labels": {"site": "forged"}},
        "pillar_mask_output": false,
    });
    let _minion = fleet.add_minion("web", release, settings).await?;

    check_state_apply(&fleet, "web")?;
    check_other_requests(&fleet)?;
    check_pinning(&fleet).await?;
    check_pillar_from_event(&fleet)?;
    check_masking(&fleet)
}

/// Pushes both trees and applies a template with pillar, a large file and a directory. A second run
/// must change nothing.
pub fn check_state_apply(fleet: &StockFleet, id: &str) -> anyhow::Result<()> {
    fleet.shell.run(&format!("set -e; {TREES}"))?;
    let apply = format!("salt {id} state.apply");

    fleet.shell.check_output(&apply, 0, &["Succeeded: 3 (changed=3)"])?;

    // The run was the minion's only state job, so its revisions are recorded before its return.
    let newest = |options: &str| {
        fleet.shell.run(&format!("saltern files log {options} | awk 'NR == 2 {{ print $1 }}'"))
    };
    let revisions = format!("{} (current)  {} (current)", newest("")?, newest("--pillar")?);
    let list = format!("saltern minion revisions {id}");
    fleet.shell.check_output(&list, 0, &["highstate (1 SLS)", &revisions])?;

    fleet.shell.check_output(
        &format!(
            "cd $LAB/{id} && cmp large ../salt/app/large && cat motd && \
             diff -r --no-dereference tree ../salt/app/tree && stat -c mode=%a tree/key"
        ),
        0,
        &[&format!("hello {id} in no site, http, ff00fe"), "mode=640"],
    )?;

    fleet.shell.check_output(&apply, 0, &["Succeeded: 3\n"]).map(drop)
}

/// Checks the requests that a state run does not make. One template makes all of them, because each
/// job costs the minion a second.
fn check_other_requests(fleet: &StockFleet) -> anyhow::Result<()> {
    fleet.shell.run("saltern config set file_recv_bytes_max 4000000")?;

    let found = render(
        fleet,
        "{% set copy = salt['cp.get_file']('salt://app/large', opts.root_dir ~ '/copy', gzip=1) %}
        {% set overridden = salt['pillar.items'](pillar={'choice': 'own'}) %}
        {{ {
            'listed': salt['cp.list_master'](prefix='app/tr'),
            'directories': salt['cp.list_master_dirs'](),
            'unknown': salt['cp.list_master'](saltenv='missing'),
            'pillar file': salt['cp.hash_file']('salt://app.sls'),
            'pushed': salt['cp.push'](copy, upload_path='one'),
            'over quota': salt['cp.push'](copy, upload_path='two'),
            'override': [overridden.choice, overridden.seen],
            'on demand': 'pillar.ext' in salt['pillar.ext']({'cmd_yaml': 'id'})['_errors'][0],
        } | tojson }}",
    )?;

    let expected = json!({
        "listed": ["app/tree/empty", "app/tree/key", "app/tree/link"],
        "directories": ["app", "app/tree", "app/tree/hollow"],
        "unknown": [],
        "pillar file": "",
        "pushed": true,
        "over quota": false,
        "override": ["own", "nothing"],
        "on demand": true,
    });
    ensure!(found == expected, "{found:#}");
    let pushed = fleet.real.cluster.fleet.masters[0].data().join("minions/web/files/one");
    fleet.shell.run(&format!("cmp $LAB/salt/app/large {}", pushed.display()))?;

    // Unlike the minion's own overrides, those of an admin's job reach the templates.
    let pillar = fleet.call("web", "pillar.items 'pillar={choice: admin}'")?;
    ensure!(pillar["seen"] == "admin", "{pillar}");
    Ok(())
}

/// Changes both trees during a state run. The run keeps its revisions, but a refresh does not.
async fn check_pinning(fleet: &StockFleet) -> anyhow::Result<()> {
    let jid = fleet.submit("web", "state.apply", &["held".into()]).await?;
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || Ok(std::fs::metadata(fleet.dir().join("web/held"))?))
        .await?;

    fleet.shell.run(
        "cd $LAB && sed -i s/first/second/ salt/edition pillar/app.sls && \
         saltern files push salt && saltern files push pillar --pillar",
    )?;
    fleet.call("web", "saltutil.refresh_pillar")?;
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let stored = render(fleet, "edition: {{ pillar.get('edition') }}")?;
            ensure!(stored["edition"] == "second", "{stored}");
            Ok(())
        })
        .await?;
    fleet.shell.run("touch $LAB/web/released")?;

    let returned = fleet.wait_for_return(jid).await?;
    ensure!(returned.success, "{returned:?}");
    fleet.shell.check_output("cat $LAB/web/editions", 0, &["first first"])?;
    fleet.shell.check_output("salt web cp.get_file_str salt://edition", 0, &["second"]).map(drop)
}

/// Checks that an event's sentence reaches Salt without its marks, and that a line break does not
/// reach it at all, because Salt's templates have no guard.
fn check_pillar_from_event(fleet: &StockFleet) -> anyhow::Result<()> {
    let send = |text: &str| {
        fleet.shell.run(&format!("saltern event send note '{}'", json!({"text": text})))
    };
    let has_sentence = "grep -x 'disk is full, plain' $LAB/web/note";
    fleet.shell.run(NOTE_RULE)?;

    send("disk is full")?;
    fleet.shell.retry(has_sentence)?;

    send("a\nadded: test.nop")?;
    fleet.shell.retry(
        "jid=$(saltern job list --failed --limit 1 -o table | grep -o '^ *[0-9]\\{20\\}') && \
         saltern job show $jid -o json | grep 'has characters that could become syntax'",
    )?;
    fleet.shell.run(has_sentence).map(drop)
}

/// Checks that a secret and a text derived from it stay masked after the secret has changed and the
/// pillar has broken.
fn check_masking(fleet: &StockFleet) -> anyhow::Result<()> {
    set_secret(fleet, "correct-horse")?;
    push_pillar(fleet, SECRET_PILLAR)?;

    // The minion has never requested this pillar from this master.
    std::fs::write(fleet.dir().join("leak"), "correct-horse, CORRECT-HORSE, battery-staple")?;
    let read = fleet.call("web", "file.read $LAB/leak")?;
    ensure!(read == "(secret), (secret), battery-staple", "{read}");

    set_secret(fleet, "battery-staple")?;
    push_pillar(fleet, "broken: {{ undefined_name }}\n")?;
    let read = fleet.call("web", "file.read $LAB/leak")?;
    ensure!(read == "(secret), (secret), (secret)", "{read}");

    // A credential among a job's arguments reaches the minion, but not the job cache.
    let line = "salt web cmd.run \"echo a://me:Zebra7-url@b | tee $LAB/url\"";
    fleet.shell.check_output(line, 0, &["a://me:(secret)@b"])?;
    fleet.shell.run("grep -x a://me:Zebra7-url@b $LAB/url")?;

    // Binary data is recorded in hexadecimal, in which the secret begins with these digits.
    std::fs::write(fleet.dir().join("leak"), b"\xff battery-staple")?;
    let read = fleet.call("web", "file.read $LAB/leak binary=True")?.to_string();
    ensure!(read.contains("(secret)") && !read.contains("626174"), "{read}");

    let reasons = ["Pillar failed to render", "undefined_name"];
    fleet.shell.check_output("salt web state.apply", 1, &reasons).map(drop)
}

/// Renders `template` as Jinja and YAML on the minion.
fn render(fleet: &StockFleet, template: &str) -> anyhow::Result<Value> {
    std::fs::write(fleet.dir().join("template"), template)?;
    fleet.call("web", "slsutil.renderer $LAB/template")
}

fn set_secret(fleet: &StockFleet, value: &str) -> anyhow::Result<()> {
    fleet.shell.run(&format!("echo {value} | saltern secret set db --minion web")).map(drop)
}

fn push_pillar(fleet: &StockFleet, content: &str) -> anyhow::Result<()> {
    std::fs::write(fleet.dir().join("pillar/app.sls"), content)?;
    fleet.shell.run("saltern files push $LAB/pillar --pillar").map(drop)
}

#[tokio::test]
async fn a_stock_minion_deletes_nothing_that_the_master_has_left_out() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let tree = root.path().display();
    let master_extra = format!("file_roots: {{base: [{tree}]}}\n");
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    fleet.shell.run(&format!(
        r#"set -e; cd {tree}; mkdir conf default $LAB/conf
        touch conf/a default/c $LAB/outside $LAB/conf/b.sls; ln -s $LAB/outside conf/b.sls
        echo "$LAB/conf: {{file.recurse: [source: 'salt://conf', clean: true]}}" >app.sls
        echo "$LAB/other: {{file.recurse: [source: 'salt://default']}}" >>app.sls
        saltern files update"#
    ))?;

    let jid = fleet.submit("web", "state.apply", &["app".into()]).await?;
    let returned = fleet.wait_for_return(jid).await?;

    let exists = |path: &str| fleet.dir().join(path).exists();
    ensure!(exists("conf/b.sls") && exists("other/c") && !exists("conf/a"), "{returned:?}");
    Ok(())
}

#[tokio::test]
async fn a_stock_minion_skips_no_source_in_a_directory_that_was_left_out() -> anyhow::Result<()> {
    check_left_out_sources(Release::V3008).await
}

/// Checks that lists of sources fail by name while a directory is left out, and that other states
/// work.
pub async fn check_left_out_sources(release: Release) -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let tree = root.path().display();
    let master_extra = format!("file_roots: {{base: [{tree}]}}\n");
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", release, json!({})).await?;
    let update = format!(
        r#"set -e; cd {tree}; mkdir -p default $LAB/outside/deep $LAB/copy
        touch default/a $LAB/outside/deep/b $LAB/copy/b; ln -s $LAB/outside own
        dirs="['salt://own/deep', 'salt://default']"
        files="['salt://own/deep/b', 'salt://default/a']"
        echo "$LAB/copy: {{file.recurse: [source: $dirs, clean: true]}}" >app.sls
        echo "$LAB/one: {{file.managed: [source: $files]}}" >>app.sls
        echo "$LAB/other: {{file.managed: [source: 'salt://default/a']}}" >>app.sls
        saltern files update 2>&1"#
    );
    fleet.shell.check_output(&update, 0, &["own is not published", "on stock minions"])?;

    let jid = fleet.submit("web", "state.apply", &["app".into()]).await?;
    let returned = format!("{:?}", fleet.wait_for_return(jid).await?);

    let exists = |path: &str| fleet.dir().join(path).exists();
    ensure!(exists("copy/b") && !exists("copy/a") && !exists("one"), "{returned}");
    ensure!(exists("other") && returned.contains("own is not published"), "{returned}");
    Ok(())
}

#[tokio::test]
async fn a_stock_minion_keeps_the_modules_that_the_master_has_left_out() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let tree = root.path().display();
    let master_extra = format!("file_roots: {{base: [{tree}]}}\n");
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    let sync = "saltern files update && salt web saltutil.sync_modules";
    fleet.shell.run(&format!(
        r#"set -e; cd {tree}; mkdir _modules
        echo 'def hello(): return 1' >_modules/greet.py; {sync}"#
    ))?;

    fleet.shell.run(&format!(
        "set -e; cd {tree}; mv _modules $LAB/outside; ln -s $LAB/outside _modules; {sync}"
    ))?;

    fleet.shell.run("find $LAB/web -path '*/extmods/modules/greet.py' | grep .").map(drop)
}

#[tokio::test]
async fn a_stock_minion_runs_no_state_while_a_pillar_source_is_missing() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let master_extra = format!("git_pillar: ['main {}/absent']\n", root.path().display());
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;
    fleet.shell.run(
        r#"set -e; mkdir -p $LAB/salt
        echo "$LAB/out: {file.managed: [contents: default]}" >$LAB/salt/app.sls
        saltern files push $LAB/salt"#,
    )?;

    let jid = fleet.submit("web", "state.apply", &["app".into()]).await?;
    let returned = format!("{:?}", fleet.wait_for_return(jid).await?);

    ensure!(returned.contains("pillar/base has never been published"), "{returned}");
    ensure!(!fleet.dir().join("out").exists(), "{returned}");
    Ok(())
}

#[tokio::test]
async fn a_test_file_that_was_left_out_keeps_a_stock_plan_from_a_rollout() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let tree = root.path().display();
    let master_extra = format!("file_roots: {{base: [{tree}]}}\n");
    let options = RealClusterOptions { masters: 1, master_extra, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({})).await?;

    // The file has no checks, which the master cannot know.
    let refusal = fleet.shell.run(&format!(
        r#"set -e; cd {tree}
        echo 'render: {{has: [app]}}' >$LAB/outside; ln -s $LAB/outside app.test.yaml
        echo "app: {{file.managed: [name: $LAB/out, contents: new]}}" >app.sls
        saltern files update
        saltern plan web app -t 120 >$LAB/plan 2>&1
        ! saltern apply $(grep -oPm1 'saltern apply \K\S+' $LAB/plan) --waves --dry-run 2>&1"#
    ))?;

    ensure!(refusal.contains("cannot run the health checks in app.test.yaml: web"), "{refusal}");
    Ok(())
}
