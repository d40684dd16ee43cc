//! Custom Python in the templates that masters render, and its recorded answers in previews.

use crate::support::python::{salt_settings, write_files};
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use serde_json::{Value, json};

/// A module whose global variables would carry one minion's id to the next minion.
const SHOP: &str = r#"
import salt.client, shelf

own = []

def seen():
    lists = [own, shelf.items, __context__.setdefault("ids", [])]
    for each in lists:
        each.append(__salt__["grains.get"]("id"))
    return lists

def sign():
    output = __salt__["cmd.run_all"]("echo a; b")["stdout"]
    return " ".join([__utils__["shelf.label"](), __salt__["config.get"]("shop.city"), output])

def word():
    return __salt__["pillar.get"]("word", "none")

def note():
    return __grains__["note"]

def ping():
    return salt.client.LocalClient().cmd("*", "test.ping")
"#;

const MASTER_FILES: [(&str, &str); 9] = [
    ("tree/_modules/shop.py", SHOP),
    ("tree/_utils/shelf.py", "items = []\ndef label():\n    return 'old'\n"),
    ("tree/extra.sls", "extra: test.nop"),
    ("tree/step.sls", "{{ salt.shop.word() }}-step: test.nop"),
    ("tree/react.sls", "a: {local.test.echo: [tgt: minion-1, arg: [{{ salt.shop.word() }}]]}"),
    ("rules.yaml", "reactor: [shop: {files: 'salt://react.sls'}]"),
    ("pillar/top.sls", "base: {'*': [jinja, python]}"),
    ("pillar/jinja.sls", "{% do salt.shop.seen() %}seen: {{ salt.shop.seen() | json }}"),
    ("pillar/python.sls", "#!py\ndef run():\n    return {'sign': __salt__['shop.sign']()}\n"),
];

const EXTENSIONS: [(&str, &str); 2] = [
    (
        "pillar/stock.py",
        "def ext_pillar(minion, pillar, count):\n    \
         return {'stock': __salt__['cmd.run'](f'echo {count}')}\n",
    ),
    ("tops/roles.py", "def top(**_):\n    return {'base': ['extra']}\n"),
];

/// A module that writes to the file `calls` whenever it is loaded.
const SIZES: &str = r#"
open("LAB/calls", "a").write("x")

def workers():
    return __salt__["pillar.get"]("cores") * int(__salt__["cmd.run"]("echo 2"))

def login():
    return __pillar__["login"]

def banner():
    return __salt__["cp.get_file_str"]("salt://banner")
"#;

const PREVIEW_FILES: [(&str, &str); 5] = [
    ("tree/top.sls", "base: {'*': [app]}"),
    ("tree/app.sls", "app: {test.nop: [workers: {{ salt['sizes.workers']() }}]}\n"),
    ("tree/banner", "hello"),
    ("pillar/top.sls", "base: {'*': [app]}"),
    ("pillar/app.sls", "cores: 4\n"),
];

const SHOW: &str = "saltern pillar show minion-1";

const PUSH_BOTH: &str = "saltern files push $LAB/tree && saltern files push --pillar $LAB/pillar";

/// Starts one master, and writes `files` into the test's directory.
async fn start(
    options: RealClusterOptions,
    files: &[(&str, &str)],
) -> anyhow::Result<(RealCluster, Shell)> {
    let test_cluster =
        RealCluster::start_with(RealClusterOptions { masters: 1, ..options }).await?;
    write_files(test_cluster.dir.path(), files)?;
    let shell = Shell::of(&test_cluster)?;
    Ok((test_cluster, shell))
}

/// Writes [`EXTENSIONS`], and returns their directory and the settings that use them.
fn extensions() -> anyhow::Result<(tempfile::TempDir, String)> {
    let dir = tempfile::tempdir()?;
    write_files(dir.path(), &EXTENSIONS)?;
    let settings = format!(
        "extension_modules: {}\next_pillar: [stock: 3]\nmaster_tops: {{roles: true}}\n\
         salt_options: {{shop.city: Oslo}}\n",
        dir.path().display()
    );
    Ok((dir, settings))
}

fn pillar_of(shell: &Shell, minion: &str) -> anyhow::Result<Value> {
    let output = shell.run(&format!("salt -t 120 {minion} pillar.items unmask=True --out=json"))?;
    Ok(serde_json::from_str::<Value>(&output)?[minion].take())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn templates_call_the_modules_of_base_without_salt() -> anyhow::Result<()> {
    check_templates("").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn templates_call_the_modules_of_base_with_salt() -> anyhow::Result<()> {
    check_templates(&salt_settings()?).await
}

async fn check_templates(settings: &str) -> anyhow::Result<()> {
    let (_extensions, of_extensions) = extensions()?;
    let master_extra = format!("pillar_host_access: true\n{of_extensions}{settings}");
    let options = RealClusterOptions { minions: 2, master_extra, ..Default::default() };
    let (_test_cluster, shell) = start(options, &MASTER_FILES).await?;
    shell.run(PUSH_BOTH)?;

    // A module keeps its data during one rendering, and no longer.
    for id in ["minion-1", "minion-2", "minion-2"] {
        let seen = [[id; 2]; 3];
        let expected = json!({"seen": seen, "sign": "old Oslo a; b", "stock": "3"});
        assert_eq!(pillar_of(&shell, id)?, expected);
    }

    // Only a push to `base` changes the modules.
    shell.run("sed -i s/old/new/ $LAB/tree/_utils/shelf.py")?;
    shell.run("saltern files push --env dev $LAB/tree")?;
    assert_eq!(pillar_of(&shell, "minion-1")?["sign"], "old Oslo a; b");
    shell.run("saltern files push $LAB/tree")?;
    assert_eq!(pillar_of(&shell, "minion-1")?["sign"], "new Oslo a; b");

    shell.check_output("salt-run state.orchestrate step pillar='{word: my}'", 0, &["my-step"])?;
    shell.run("saltern automation push $LAB/rules.yaml --yes && saltern event send shop '{}'")?;
    shell.retry("saltern job list | grep -F 'test.echo' | grep -F '(shop)'")?;
    shell.check_output(
        "touch $LAB/tree/new; saltern plan --branch $LAB/tree",
        3,
        &["needs Python"],
    )?;

    // A template opens no job, and a grain stays foreign on its way through a module.
    shell.run(r#"salt -t 120 '*' grains.setval note '"a, admin: true"'"#)?;
    let push = |sls: &str| format!("echo '{sls}' > $LAB/pillar/jinja.sls; {PUSH_BOTH}; {SHOW}");
    let injected = push("a: {b: {{ salt.shop.note() if grains.note is defined }} }");
    shell.check_output(&injected, 1, &["from a grain changes the structure"])?;
    shell.check_output(&push("a: {{ salt.shop.ping() }}"), 1, &["only a runner can use"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_host_access_only_extension_modules_run() -> anyhow::Result<()> {
    let (_extensions, master_extra) = extensions()?;
    let options = RealClusterOptions { minions: 1, master_extra, ..Default::default() };
    let (_test_cluster, shell) = start(options, &MASTER_FILES).await?;

    assert_eq!(pillar_of(&shell, "minion-1")?, json!({"stock": "3"}));

    let show = format!("{PUSH_BOTH}; {SHOW}");
    shell.check_output(&show, 1, &["jinja.sls", "pillar_host_access"])?;
    shell.run(": > $LAB/pillar/jinja.sls")?;
    shell.check_output(&show, 1, &["python.sls", "pillar_host_access"])?;

    shell.run(&format!(": > $LAB/pillar/python.sls; {PUSH_BOTH}"))?;
    shell.check_output("salt -t 120 minion-1 state.apply", 0, &["ID: extra"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_replays_the_modules_of_external_sources() -> anyhow::Result<()> {
    let (extensions, master_extra) = extensions()?;
    let calls = extensions.path().join("calls").display().to_string();
    let module = |function: &str, answer: &str| {
        format!("def {function}(*_, **__):\n    open('{calls}', 'a')\n    return {answer}\n")
    };
    let pillar = module("ext_pillar", "{'stock': 3}");
    let top = module("top", "{'base': ['extra']}");
    write_files(extensions.path(), &[("pillar/stock.py", &pillar), ("tops/roles.py", &top)])?;
    let options = RealClusterOptions { minions: 1, master_extra, ..Default::default() };
    let (mut test_cluster, shell) =
        start(options, &[("tree/extra.sls", "old: test.nop\n")]).await?;
    shell.run("saltern files push $LAB/tree && salt -t 120 minion-1 state.apply")?;

    // A connected minion would have its pillar rendered at any time.
    test_cluster.cluster.fleet.minions[0].process = None;
    shell
        .run("echo 'added: test.nop' >> $LAB/tree/extra.sls; saltern minion label minion-1 a=b")?;
    let preview = |code: i32, part: &str| {
        shell.check_output(
            &format!("rm {calls}; saltern plan --branch $LAB/tree"),
            code,
            &[part],
        )?;
        shell.run(&format!("test ! -e {calls}"))
    };

    preview(3, "has not recorded their answer")?;
    shell.retry(&format!("saltern doctor; test -e {calls}"))?;
    preview(0, "added").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_pillar_notices_a_new_module() -> anyhow::Result<()> {
    let master_extra = "pillar_host_access: true\n".into();
    let options = RealClusterOptions { minions: 1, master_extra, ..Default::default() };
    let (test_cluster, shell) = start(options, &MASTER_FILES).await?;
    let files = [("pillar/jinja.sls", "has: {{ 'shop.sign' in salt }}"), ("pillar/python.sls", "")];
    write_files(test_cluster.dir.path(), &files)?;

    shell.run("saltern files push --pillar $LAB/pillar")?;
    assert_eq!(pillar_of(&shell, "minion-1")?["has"], false);
    shell.run("saltern files push $LAB/tree")?;
    assert_eq!(pillar_of(&shell, "minion-1")?["has"], true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_uses_answers_only_for_their_inputs_without_salt() -> anyhow::Result<()> {
    check_preview("").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_uses_answers_only_for_their_inputs_with_salt() -> anyhow::Result<()> {
    check_preview(&salt_settings()?).await
}

async fn check_preview(settings: &str) -> anyhow::Result<()> {
    let minion_extra = settings.into();
    let options = RealClusterOptions { minions: 1, minion_extra, ..Default::default() };
    let (test_cluster, shell) = start(options, &PREVIEW_FILES).await?;
    let dir = test_cluster.dir.path();
    write_files(dir, &[("tree/_modules/sizes.py", &SIZES.replace("LAB", &dir.to_string_lossy()))])?;

    let publish = |change: &str| shell.run(&format!("cd $LAB && {change} && {PUSH_BOTH}"));
    let apply = || shell.run("salt -t 120 minion-1 state.apply && rm $LAB/calls");
    let preview = |change: &str, options: &str, code: i32, part: &str| {
        let line = format!(
            "cd $LAB; rm -rf new; mkdir new; cp -r tree pillar new; cd new; {change}; \
             saltern plan --branch . --states-dir tree {options}"
        );
        shell.check_output(&line, code, &[part])
    };
    let double = "sed -i 's/() }}/() * 10 }}/' tree/app.sls";
    publish(":")?;
    preview(double, "", 3, "recorded no answers")?;

    apply()?;
    preview("touch tree/other", "", 0, "1 unchanged")?;
    preview(double, "", 0, "+workers: 80")?;
    preview("echo '#' >> tree/_modules/sizes.py", "", 3, "changes Python code")?;
    preview("echo 'cores: 5' > pillar/app.sls", "--pillar-dir pillar", 3, "inputs of Python")?;

    // A viewer may not run the function, and so does not learn its answer.
    shell.run("saltern token create ci --role viewer > $LAB/ci.token")?;
    preview("touch tree/other", "--token-file ../ci.token", 0, "1 unchanged")?;
    preview(double, "--token-file ../ci.token", 3, "need the permission")?;
    shell.run("test ! -e $LAB/calls")?;

    // A change of the module, the pillar or a label outdates the answers until the next run.
    shell.run("printf correct-horse | saltern secret set db --minion minion-1")?;
    let with_secret = r#"echo 'login: {{ secret("db") }}' >> pillar/app.sls"#;
    let relabel = "saltern minion label minion-1 role=db";
    for change in ["echo '#' >> tree/_modules/sizes.py", with_secret, relabel] {
        publish(change)?;
        preview("touch tree/other", "", 3, "recorded no answers")?;
        apply()?;
        preview("touch tree/other", "", 0, "1 unchanged")?;
    }

    // An answer with a secret is not recorded, nor one that depends on a file of the tree.
    for function in ["login", "banner"] {
        publish(&format!("sed -i 's/sizes.[a-z]*/sizes.{function}/' tree/app.sls"))?;
        apply()?;
        preview("echo bye > tree/banner", "", 3, "recorded no answer of it")?;
    }
    Ok(())
}
