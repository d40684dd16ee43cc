//! The schedules of a real minion, with and without its masters.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

/// The command that runs a function on minion-1 through its agent.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

/// Returns the data of the return events of the schedule `name`, in the order of the log.
fn returns_of(shell: &Shell, name: &str) -> anyhow::Result<Vec<Value>> {
    let lines = shell.run(
        "timeout 2 saltern event watch --from 0.0 --tag 'salt/job/*/ret/*' -o ndjson || true",
    )?;
    let events = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(events.map(|event| event["data"].clone()).filter(|data| data["schedule"] == name).collect())
}

/// Waits until the schedule `name` has at least `count` return events, and returns their data.
fn wait_for_returns(shell: &Shell, name: &str, count: usize) -> anyhow::Result<Vec<Value>> {
    for _ in 0..60 {
        let returns = returns_of(shell, name)?;
        if returns.len() >= count {
            return Ok(returns);
        }
    }
    anyhow::bail!("the schedule {name} never had {count} returns")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_minion_keeps_its_schedule_and_reports_each_run_once() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    // Each run appends a line to a file, and returns the number of its lines.
    shell.run(
        "echo \"echo >> $LAB/runs; wc -l < $LAB/runs\" > $LAB/count.sh && saltern run minion-1 \
         -t 120 schedule.add count function=cmd.run \"job_args=['sh $LAB/count.sh']\" seconds=1",
    )?;
    wait_for_returns(&shell, "count", 1)?;

    test_cluster.kill_master(0)?;
    let before: usize = shell.run("wc -l < $LAB/runs")?.parse()?;
    shell.retry(&format!("test $(wc -l < $LAB/runs) -ge {}", before + 3))?;
    test_cluster.start_master(0)?;
    shell.retry("saltern run minion-1 -t 120 schedule.disable_job count")?;
    shell.retry(&format!("! {SALT_CALL} saltutil.running | grep count.sh"))?;

    let runs: usize = shell.run("wc -l < $LAB/runs")?.parse()?;
    let returns = wait_for_returns(&shell, "count", runs)?;
    let mut numbers = Vec::new();
    for data in &returns {
        numbers.push(data["return"].as_str().unwrap_or_default().parse::<usize>()?);
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=runs).collect::<Vec<_>>());

    let jid = returns[0]["jid"].as_str().unwrap_or_default();
    shell.check_output(&format!("saltern job show {jid} -o json"), 0, &["due_ms", "count"])?;
    shell.check_output("saltern job list -o table", 0, &["schedule (count)"])?;

    a_state_run_gets_its_pillar_and_shows_no_secret(&shell)
}

fn a_state_run_gets_its_pillar_and_shows_no_secret(shell: &Shell) -> anyhow::Result<()> {
    shell.retry("printf correct-horse | saltern secret set password --minion '*'")?;
    shell.retry(
        r#"cd $LAB && mkdir -p pillar salt && echo "base: {'*': [a]}" > pillar/top.sls &&
cat > pillar/a.sls <<'END' &&
greeting: hello
schedule:
  states: {function: state.apply, args: [a], hours: 1}
  echo: {function: test.echo, args: [{{ secret('password') | json }}], hours: 1}
END
echo "a: {test.nop: [{name: '{{ pillar.greeting }}'}]}" > salt/a.sls &&
saltern files push salt && saltern files push pillar --pillar"#,
    )?;
    shell.retry("saltern run minion-1 -t 120 saltutil.refresh_pillar")?;

    let states = wait_for_returns(shell, "states", 1)?.remove(0);
    assert_eq!(states["return"]["test_|-a_|-hello_|-nop"]["result"], true, "{states}");

    let echo = wait_for_returns(shell, "echo", 1)?.remove(0);
    assert_eq!(echo["fun_args"][0], "(secret)", "{echo}");
    assert_eq!(echo["return"], "(secret)", "{echo}");
    Ok(())
}
