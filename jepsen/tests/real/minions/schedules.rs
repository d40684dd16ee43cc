//! The schedules of a real minion, with and without its masters.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use serde_json::Value;

/// The command that runs a function on minion-1 through its agent.
const SALT_CALL: &str = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";

/// Returns the data of the return events of the schedule `name`, in the order of the log.
fn returns_of(shell: &Shell, name: &str) -> anyhow::Result<Vec<Value>> {
    let lines = shell.run(
        "timeout 2 saltern event follow --after 0.0 --tag 'salt/job/*/ret/*' -o ndjson || true",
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
    shell.retry(&format!("lacks count.sh env {SALT_CALL} saltutil.running"))?;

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
    for filter in ["--scheduled", "--minion minion-1"] {
        let command = format!("saltern job list {filter} -o table");
        shell.check_output(&command, 0, &["schedule (count)"])?;
    }
    let submitted = shell.run("saltern job list -o table 2>&1")?;
    assert!(submitted.contains("add --scheduled") && !submitted.contains(jid), "{submitted}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedules_of_a_pillar_run_and_obey_freezes_and_blackouts() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    a_state_run_gets_its_pillar_and_shows_no_secret(&shell)?;

    shell.retry("saltern freeze minion-1 --reason INC-42")?;
    shell.run("saltern run minion-1 -t 120 schedule.run_job states")?;
    let frozen = wait_for_returns(&shell, "states", 2)?.remove(1);
    assert!(frozen["return"].to_string().contains("INC-42"), "{frozen}");
    assert_eq!(frozen["success"], false, "{frozen}");
    shell.check_output("saltern job list --failed -o table", 0, &["schedule (states)"])?;
    shell.retry("saltern unfreeze minion-1")?;

    shell.run(
        "printf 'minion_blackout: true\\nminion_blackout_whitelist: [schedule.run_job]\\n' \
         >> $LAB/pillar/a.sls",
    )?;
    shell.retry("saltern files push $LAB/pillar --pillar")?;
    shell.retry("saltern run minion-1 -t 120 saltutil.refresh_pillar")?;
    for (name, earlier) in [("states", 2), ("echo", 1)] {
        shell.run(&format!("saltern run minion-1 -t 120 schedule.run_job {name}"))?;
        let refused = wait_for_returns(&shell, name, earlier + 1)?.remove(earlier);
        assert!(refused["return"].to_string().contains("blackout"), "{refused}");
    }
    Ok(())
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
