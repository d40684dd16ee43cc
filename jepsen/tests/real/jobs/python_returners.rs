//! Returners that Python runs on the leader.

use crate::support::python::salt_settings;
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use serde_json::json;

/// A returner that writes one line for each record. Like Salt's `mysql`, it only logs that its
/// destination is away.
const LEDGER: &str = r#"
import logging, os

def _write(*words):
    option = __salt__["config.option"]
    if not os.path.isdir(option("ledger.dir")):
        logging.getLogger(__name__).critical("no ledger for %s", option("ledger.pass"))
        return
    with open(option("returner.ledger.dir") + "/lines", "a") as file:
        print("v1", len(option("ledger.pass")), *words, file=file)

def save_load(jid, load):
    _write("job", load["fun"])

def returner(ret):
    if ret["return"] == "poison":
        raise ValueError("unwritable")
    _write("return", ret["return"])

def event_return(events):
    if os.path.exists(__salt__["config.option"]("ledger.dir") + ".locked"):
        raise OSError("the events are locked")
    for event in events:
        _write("event", event["tag"])
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returner_of_the_tree_gets_everything_after_an_outage_without_salt() -> anyhow::Result<()>
{
    check_outage("").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returner_of_the_tree_gets_everything_after_an_outage_with_salt() -> anyhow::Result<()> {
    check_outage(&salt_settings()?).await
}

async fn check_outage(settings: &str) -> anyhow::Result<()> {
    let master_extra = format!("pillar_host_access: true\n{settings}");
    let options = RealClusterOptions { masters: 1, minions: 1, master_extra, ..Default::default() };
    let test_cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&test_cluster)?;

    let dir = test_cluster.dir.path();
    let config = json!({
        "event_return": "ledger", "event_return_whitelist": ["shop/*"],
        "master_job_cache": "ledger",
        "ledger.dir": dir.join("ledger"), "ledger.pass": {"secret": "ledger"},
    });
    shell.run("mkdir -p $LAB/tree/_returners")?;
    std::fs::write(dir.join("tree/_returners/ledger.py"), LEDGER)?;
    std::fs::write(dir.join("automation.yaml"), config.to_string())?;
    shell
        .run("saltern files push $LAB/tree && printf hunter2hunter2 | saltern secret set ledger")?;
    shell.run("saltern automation push $LAB/automation.yaml --yes")?;

    // The logged error counts as an outage, and does not show the password.
    shell.run("salt '*' test.echo first && saltern event send shop/open")?;
    shell.run("salt '*' test.echo poison && salt '*' test.echo last")?;
    let error = shell.retry("saltern automation show ledger -o json | grep 'no ledger for'")?;
    let advice = "check the destination, the returner's options and its Python module";
    ensure!(error.contains(advice) && !error.contains("hunter2"), "{error}");

    // Neither the search for the refused return nor a later failure repeats an earlier call.
    shell.run("touch $LAB/ledger.locked && mkdir $LAB/ledger")?;
    shell.retry("saltern automation show ledger -o json | grep 'the events are locked'")?;
    shell.run("rm $LAB/ledger.locked")?;
    shell.retry("grep 'return last' $LAB/ledger/lines")?;
    let lines = shell.run("cut -d ' ' -f 2-4 $LAB/ledger/lines")?;
    let expected = "14 job test.echo\n14 return first\n14 event shop/open\n14 job test.echo\n\
                    14 return {'_stub':\n14 job test.echo\n14 return last";
    ensure!(lines == expected, "{lines}");

    // A push of the state tree replaces the module.
    shell.run("sed -i s/v1/v2/ $LAB/tree/_returners/ledger.py && saltern files push $LAB/tree")?;
    shell.run("saltern event send shop/closed")?;
    shell.retry("grep 'v2 14 event shop/closed' $LAB/ledger/lines").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returner_reaches_the_host_of_a_master_only_with_its_consent() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&test_cluster)?;

    for (config, expected) in [
        ("event_return: mysql", "the returner module mysql is not built in; correct its name"),
        (
            "returner.rawfile_json.filename: /var/log/saltern/audit.log",
            "a returner is not allowed to write to /var/log/saltern/audit.log on the masters; use \
             a filename that begins with /var/log/saltern/events, or set `pillar_host_access: \
             true` on all masters",
        ),
        ("returner.syslog.socket: /run/other", "use the socket /dev/log"),
    ] {
        shell.run(&format!("echo '{config}' > $LAB/automation.yaml"))?;
        let push = "! saltern automation push $LAB/automation.yaml --yes --force";
        shell.check_output(push, 0, &["cannot use returner", expected])?;
    }
    Ok(())
}
