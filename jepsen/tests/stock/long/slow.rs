//! A minion that needs half a minute for every job, as one on Windows can.

use crate::fleet::{StockFleet, TIMEOUT};
use crate::held_job::HeldJob;
use anyhow::ensure;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use serde_json::json;

/// An executor of Salt that delays each job, and records when the delay begins and ends.
const EXECUTOR: &str = r#"
import time

def execute(opts, data, func, args, kwargs):
    def record(word):
        with open(opts["root_dir"] + "/calls", "a") as calls:
            print(word, data["user"], data["fun"], file=calls)

    record("begin")
    time.sleep(30)
    record("end")
    return func(*args, **kwargs)
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_minion_stays_connected_and_gets_one_query_at_a_time() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let executors = fleet.dir().join("executors");
    std::fs::create_dir(&executors)?;
    std::fs::write(executors.join("slow.py"), EXECUTOR)?;
    let settings = json!({"executor_dirs": [executors], "module_executors": ["slow"]});
    let minion = fleet.add_minion("web", Release::V3008, settings).await?;
    let read_calls = || std::fs::read_to_string(minion.dir.join("calls"));

    let job = HeldJob::submit(&fleet, "web").await?;
    job.wait_for_start().await?;
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let calls = read_calls()?;
            ensure!(calls.matches("end saltern saltutil.find_job").count() >= 2, "{calls}");
            Ok(())
        })
        .await?;
    job.finish(&mut fleet.client()).await?;

    // A second probe would mean that the first was given up, or that the connection was closed.
    let calls = read_calls()?;
    ensure!(calls.matches("begin saltern slsutil.renderer").count() == 1, "{calls}");
    let queries = calls.lines().filter(|line| line.contains(" saltern "));
    let mut turns = queries.zip(["begin", "end"].into_iter().cycle());
    ensure!(turns.all(|(line, word)| line.starts_with(word)), "queries overlap: {calls}");
    Ok(())
}
