//! A rollout of a custom state, on minions without Salt.

use crate::support::python::write_files;
use crate::support::shell::Shell;
use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

/// A state that writes the versions of its own file and of a file in `_utils`.
const STATE: &str = r#"
def written(name):
    return __states__["file.managed"](name, contents="VERSION " + __utils__["shelf.label"]())
"#;

/// The state tree. Its versions differ only in their Python.
const FILES: [(&str, &str); 5] = [
    ("tree/_states/sign.py", STATE),
    ("tree/_utils/shelf.py", "def label():\n    return 'VERSION'\n"),
    ("tree/top.sls", "base: {'*': [app]}"),
    ("tree/app.sls", "sign:\n  sign.written:\n    - name: LAB/{{ grains.id }}/sign\n"),
    ("tree/app.test.yaml", "check:\n  - cmd.run: grep -v broken $SALTERN_FLEET_DIR/sign\n"),
];

const PLAN: &str = "saltern plan '*' -t 120 2>&1 | grep -oPm1 'saltern apply \\K\\S+'";

const SIGNS: &str = "cat $LAB/minion-1/sign $LAB/minion-2/sign";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waves_and_rollbacks_run_the_custom_state_of_their_own_revision() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path();
    let publish = |version: &str| -> anyhow::Result<String> {
        for (path, text) in FILES {
            let text = text.replace("VERSION", version).replace("LAB", &lab.to_string_lossy());
            write_files(lab, &[(path, text.as_str())])?;
        }
        shell.retry("saltern files push $LAB/tree")
    };
    publish("one")?;
    shell.run("salt -t 120 '*' state.apply")?;

    // The plan's dry run reaches the built-in state that the custom one calls.
    publish("two")?;
    let plan = shell.run(PLAN)?;
    assert_eq!(shell.run(SIGNS)?, "one one\none one");

    let start = format!("saltern apply {plan} --waves 1,100% --approve --yes --async");
    let view: Value = serde_json::from_str(&shell.run(&format!("{start} -o json"))?)?;
    let id = view["id"].as_str().context("the rollout has no id")?;
    shell.retry(&format!("saltern rollout show {id} | grep 'an operator to approve wave 2'"))?;
    assert_eq!(shell.run(SIGNS)?, "two two\none one");

    // The second wave keeps the plan's modules, although its minion has loaded newer ones.
    publish("broken")?;
    shell.check_output("salt -t 120 minion-2 state.apply test=True", 0, &["+broken broken"])?;
    shell.run(&format!("saltern rollout approve {id} --wave 2 && saltern rollout follow {id}"))?;
    assert_eq!(shell.run(SIGNS)?, "two two\ntwo two");

    // A rollback brings the earlier modules back.
    let start = format!("saltern apply {} --waves 1,100% --yes", shell.run(PLAN)?);
    shell.check_output(&start, 1, &["was rolled back"])?;
    assert_eq!(shell.run(SIGNS)?, "two two\ntwo two");
    Ok(())
}
