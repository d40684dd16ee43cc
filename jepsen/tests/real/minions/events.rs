//! Events from real minions: through the loss of masters, with secrets, and in a flood.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

/// The command that runs a function on minion-1 through its masters.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

/// Returns the first `count` events of the cluster whose tags match `glob`.
fn first_events(shell: &Shell, glob: &str, count: usize) -> anyhow::Result<Vec<Value>> {
    let lines = shell.retry(&format!(
        "timeout 100 saltern event follow --after 0.0 --tag '{glob}' --count {count} -o ndjson"
    ))?;
    Ok(lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minions_events_arrive_once_and_in_order_whatever_the_masters_do() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run("saltern run minion-1 -t 120 event.send minion-1/in-a-job")?;

    // The minion takes events while no master is running.
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }
    for name in ["offline-1", "offline-2"] {
        shell.run(&format!("{SALT_CALL} event.send minion-1/{name}"))?;
    }
    for number in 0..3 {
        test_cluster.start_master(number)?;
    }
    shell.run(&format!("{SALT_CALL} event.send minion-1/last"))?;

    let events = first_events(&shell, "minion-1/*", 4)?;
    let tags: Vec<&Value> = events.iter().map(|event| &event["tag"]).collect();
    let expected = ["in-a-job", "offline-1", "offline-2", "last"];
    assert_eq!(tags, expected.map(|name| Value::from(format!("minion-1/{name}"))).each_ref());
    assert_eq!(events[0]["data"]["id"], "minion-1");

    reconnecting_is_not_a_start(&shell)?;
    reserved_tags_need_the_setting(&shell)?;
    secrets_are_masked(&shell)?;
    doctor_names_a_flooding_minion(&shell)
}

fn reconnecting_is_not_a_start(shell: &Shell) -> anyhow::Result<()> {
    // The minion may send this tag, so the next such event is known.
    shell.run(&format!("{SALT_CALL} event.fire_master marker salt/minion/minion-1/start"))?;

    let events = first_events(shell, "salt/minion/*/start", 2)?;
    let text = events[0]["data"]["data"].as_str().unwrap_or_default();
    assert!(text.starts_with("Minion minion-1 started at"), "{events:?}");
    assert_eq!(events[1]["data"]["data"], "marker");
    Ok(())
}

fn reserved_tags_need_the_setting(shell: &Shell) -> anyhow::Result<()> {
    let send = format!("{SALT_CALL} event.send salt/custom/a");
    shell.check_output(&send, 1, &["add this one to the cluster setting minion_event_tags"])?;

    shell.retry("saltern config set minion_event_tags '[\"salt/custom/*\"]'")?;
    shell.retry(&send)?;
    first_events(shell, "salt/custom/a", 1).map(drop)
}

fn secrets_are_masked(shell: &Shell) -> anyhow::Result<()> {
    shell.retry("printf correct-horse | saltern secret set password --minion '*'")?;
    shell.retry(
        "cd $LAB && mkdir -p pillar && echo \"base: {'*': [a]}\" > pillar/top.sls && \
         echo \"password: {{ secret('password') | json }}\" > pillar/a.sls && \
         saltern files push pillar --pillar",
    )?;
    shell.retry(&format!("{SALT_CALL} pillar.ls | grep password"))?;

    shell.run("saltern run minion-1 -t 120 event.send masked with_pillar=True")?;

    let events = first_events(shell, "masked", 1)?;
    assert_eq!(events[0]["data"]["data"]["pillar"]["password"], "(secret)");
    Ok(())
}

fn doctor_names_a_flooding_minion(shell: &Shell) -> anyhow::Result<()> {
    // Forty large events are more than twice the burst of 1 MiB.
    let template = "{% for _ in range(40) %}\
                    {% do salt['event.send']('flood', {'text': 'x' * 60000}) %}\
                    {% endfor %}a: test.nop";
    shell.run(&format!("{SALT_CALL} state.template_str \"tem={template}\""))?;

    let finding = "exceeded the rate limit for events within the last ten minutes";
    shell.retry(&format!("(saltern doctor --no-local -o json || true) | grep '{finding}'"))?;
    shell.run("saltern run minion-1 -t 120 test.ping").map(drop)
}
