//! What a stock minion sends to three masters at once: events, the returns of its own runs, mine
//! values and peer calls. Each takes effect once.

use crate::fleet::{StockFleet, TIMEOUT, salt_call};
use crate::shell::check_command_output;
use anyhow::ensure;
use saltern_api_types::endpoints::ShowMinion;
use saltern_api_types::{JobPage, JobSummary, MinionView};
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::{Daemon, Release};
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;

/// The value of the secret `password`, which is in the pillar of `web`.
const SECRET: &str = "correct-horse";

/// The tag of the start events of `web`.
const START: &str = "salt/minion/web/start";

/// Checks events, schedules, the mine, peer calls and `salt-call` with a minion of `release`.
pub async fn check(release: Release) -> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 3, minions: 1, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_with(options).await?;
    fleet.shell.run(&format!(
        "printf {SECRET} | saltern secret set password --minion web \
         && mkdir -p $LAB/pillar && cd $LAB && echo 'base: {{web: [a]}}' > pillar/top.sls \
         && echo \"password: {{{{ secret('password') | json }}}}\" > pillar/a.sls \
         && echo 'role: front' >> pillar/a.sls \
         && saltern files push pillar --pillar \
         && saltern config set pillar_target_keys '[\"role\"]' \
         && echo '{{peer: {{web: [test.arg]}}, peer_run: {{web: [manage.up]}}}}' > peers.yaml \
         && saltern automation push peers.yaml --yes"
    ))?;

    let command = format!("echo >> {}/runs; echo {SECRET}; exit 3", fleet.dir().display());
    let settings = json!({
        "schedule": {"count": {
            "function": "cmd.run",
            "args": [command],
            "kwargs": {"python_shell": true},
            "days": 1,
        }},
        "grains": {"rack": "r12"},
        "start_event_grains": ["rack"],
        "beacons": {"log": [
            {"file": fleet.dir().join("watched")},
            {"tags": {"alarm": {"regex": "alarm"}}},
        ]},
    });
    fleet.shell.run("echo quiet > $LAB/watched")?;
    let mut minion = fleet.add_minion("web", release, settings).await?;
    wait_for_masters(&fleet, "web", 3).await?;

    // The events are counted last, so that their copies have had the time to arrive.
    send_events(&fleet)?;
    check_peer_calls(&fleet)?;
    check_salt_call(&fleet, &minion)?;
    check_schedule(&fleet).await?;
    check_events(&fleet).await?;

    // A new process, which knows only the first master.
    minion.configure(json!({
        "master": fleet.request_address(0).ip(),
        "startup_states": "sls",
        "sls_list": ["missing"],
    }))?;
    minion.start()?;
    check_restart(&fleet).await?;
    check_mine(&fleet).await?;
    check_revocation(&fleet)
}

fn check_revocation(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    shell.run("saltern config set allow_minion_key_revoke false")?;
    let revoke = "saltern run -t 120 web saltutil.revoke_auth";
    shell.check_output(revoke, 1, &["allow_minion_key_revoke"])?;

    // The key is gone before the minion can return.
    shell.run("saltern config set allow_minion_key_revoke true")?;
    shell.run("salt --async web saltutil.revoke_auth")?;
    shell.retry("saltern audit -o table | grep key.delete | grep 'minion web'").map(drop)
}

/// Waits until the stock minion `id` is attached to `count` masters.
pub async fn wait_for_masters(fleet: &StockFleet, id: &str, count: usize) -> anyhow::Result<()> {
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let view: MinionView = fleet.client().send(ShowMinion { id: id.parse()? }).await?.value;
            ensure!(view.masters.len() == count, "{id} is attached to {:?}", view.masters);
            Ok(())
        })
        .await
}

/// Waits for `count` events whose tags match `glob`, and returns their data.
///
/// Fails if there are more.
pub async fn events(fleet: &StockFleet, glob: &str, count: usize) -> anyhow::Result<Vec<Value>> {
    let list = format!("saltern event list --tag '{glob}' -o ndjson");
    let lines = Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let lines = fleet.shell.run(&list)?;
            ensure!(
                lines.lines().count() >= count,
                "fewer than {count} events match {glob}: {lines}"
            );
            Ok(lines)
        })
        .await?;

    ensure!(lines.lines().count() == count, "more than {count} events match {glob}: {lines}");
    lines.lines().map(|line| Ok(serde_json::from_str::<Value>(line)?["data"].take())).collect()
}

/// Evaluates the Jinja `expressions` in one job of `web`, and returns their values.
pub fn evaluate(fleet: &StockFleet, expressions: &[&str]) -> anyhow::Result<Value> {
    let path = fleet.dir().join("expressions");
    std::fs::write(
        &path,
        format!("#!jinja|json\n{{{{ [{}] | tojson }}}}", expressions.join(", ")),
    )?;
    fleet.call("web", &format!("slsutil.renderer {}", path.display()))
}

/// Returns the jobs that record the runs of the schedule `name`.
fn runs_of(fleet: &StockFleet, name: &str) -> anyhow::Result<Vec<JobSummary>> {
    let listed = fleet.shell.run("saltern job list --scheduled -o json")?;
    ensure!(!listed.contains(SECRET) && !listed.contains("mine.update"), "{listed}");

    let JobPage { mut jobs, .. } = serde_json::from_str(&listed)?;
    jobs.retain(|job| job.scheduled.as_ref().is_some_and(|run| run.name == name));
    Ok(jobs)
}

fn send_events(fleet: &StockFleet) -> anyhow::Result<()> {
    evaluate(
        fleet,
        &[
            "salt.event.send('salt/minion/minion-1/invalid')",
            "salt.event.send('shop/twice')",
            "salt.event.send('shop/twice')",
            "salt.event.send('shop/masked', with_pillar=True)",
            "salt.schedule.run_job('count')",
        ],
    )?;
    fleet.shell.run("echo alarm >> $LAB/watched").map(drop)
}

async fn check_events(fleet: &StockFleet) -> anyhow::Result<()> {
    let twice = events(fleet, "shop/twice", 2).await?;
    let mut fields: Vec<_> = twice[0].as_object().into_iter().flat_map(|map| map.keys()).collect();
    fields.sort();
    assert_eq!(fields, ["_stamp", "cmd", "data", "id", "pretag", "tag"]);

    assert_eq!(events(fleet, "shop/masked", 1).await?[0]["data"]["pillar"]["password"], "(secret)");
    assert_eq!(events(fleet, "shop/by-hand", 1).await?[0]["data"]["word"], "(secret)");
    assert_eq!(events(fleet, "salt/beacon/web/log/alarm", 1).await?[0]["raw"], "alarm");
    assert_eq!(events(fleet, START, 1).await?[0]["grains"], json!({"rack": "r12"}));
    events(fleet, "salt/minion/minion-1/invalid", 0).await?;
    events(fleet, "minion_start", 0).await.map(drop)
}

/// Checks that each run of a schedule has one job, which fails like the run.
async fn check_schedule(fleet: &StockFleet) -> anyhow::Result<()> {
    let jobs = Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            // Salt obeys `schedule.run_job` once for each master, so the runs are counted on the
            // host.
            let runs: usize = fleet.shell.run("wc -l < $LAB/runs")?.parse()?;
            let jobs = runs_of(fleet, "count")?;
            let is_complete =
                runs > 0 && jobs.len() == runs && jobs.iter().all(|job| job.failed == 1);
            ensure!(is_complete, "{runs} runs have these jobs: {jobs:?}");
            Ok(jobs)
        })
        .await?;

    assert_eq!(jobs[0].keywords["python_shell"], true);
    assert_eq!(fleet.wait_for_return(jobs[0].jid).await?.value, "(secret)");
    Ok(())
}

fn check_peer_calls(fleet: &StockFleet) -> anyhow::Result<()> {
    let values = evaluate(
        fleet,
        &[
            "salt.publish.publish('*', 'test.arg', ['1', 'a=b'], timeout=100)",
            "salt.publish.runner('manage.up')",
        ],
    )?;

    for callee in ["minion-1", "web"] {
        let returned = &values[0][callee];
        assert_eq!((&returned["args"], &returned["kwargs"]["a"]), (&json!([1]), &json!("b")));
        assert_eq!(returned["kwargs"]["__pub_id"], "web");
    }
    assert_eq!(values[1], json!(["minion-1", "web"]));

    // The first function is not allowed, and the argument of the second is a secret.
    for refused in ["'test.ping'", "'test.arg', [pillar.password]"] {
        let call = format!("salt.publish.publish('minion-1', {refused})");
        ensure!(evaluate(fleet, &[call.as_str()]).is_err(), "{call} has succeeded");
    }
    assert_eq!(fleet.shell.run("saltern job list --user 'minion web' -o ndjson | wc -l")?, "1");
    Ok(())
}

fn check_salt_call(fleet: &StockFleet, minion: &Daemon) -> anyhow::Result<()> {
    salt_call(minion, &["event.send", "shop/by-hand", &format!("word={SECRET}")])?;

    let jobs = runs_of(fleet, "salt-call")?;
    ensure!(jobs.len() == 1 && jobs[0].returned == 1 && jobs[0].failed == 0, "{jobs:?}");
    assert_eq!(jobs[0].arguments, ["shop/by-hand", "word=(secret)"]);
    Ok(())
}

async fn check_restart(fleet: &StockFleet) -> anyhow::Result<()> {
    events(fleet, START, 2).await?;
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let jobs = runs_of(fleet, "startup_states")?;
            ensure!(jobs.len() == 1 && jobs[0].failed == 1, "{jobs:?}");
            Ok(())
        })
        .await
}

/// Checks that `web` can target by whole values of the listed key `role`, and by no other key.
fn check_pillar_targets(fleet: &StockFleet) -> anyhow::Result<()> {
    let values = evaluate(
        fleet,
        &[
            "salt.mine.get('role:front', 'open', 'pillar')",
            "salt.mine.get('I@role:f*', 'open', 'compound')",
            "salt.publish.publish('role:front', 'test.arg', tgt_type='pillar', timeout=100) | list",
        ],
    )?;
    assert_eq!(values, json!([{"web": "hello"}, {}, ["web"]]));

    // The template must fail, because an empty result would look like a correct one.
    let unlisted = "salt.mine.get('password:guess', 'open', 'pillar')";
    ensure!(evaluate(fleet, &[unlisted]).is_err(), "{unlisted} has succeeded");
    Ok(())
}

/// Checks that all masters and minions see the values that `web` writes through one master.
async fn check_mine(fleet: &StockFleet) -> anyhow::Result<()> {
    let wait_until_readable = async |expected: Value| {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                let read = fleet.call("minion-1", "mine.get web open,own,leak,deleted,new")?;
                ensure!(read == expected, "the native minion reads {read}");
                Ok(())
            })
            .await
    };

    evaluate(
        fleet,
        &[
            "salt.mine.update(mine_functions={
                'leak': {'mine_function': 'test.echo', 'text': pillar.password},
                'open': {'mine_function': 'test.echo', 'text': 'hello'},
                'own': {'mine_function': 'test.true', 'allow_tgt': 'web'},
                'deleted': {'mine_function': 'test.true'}})",
            "salt.mine.delete('deleted')",
        ],
    )?;
    wait_until_readable(json!({"open": {"web": "hello"}})).await?;
    for master in fleet.masters() {
        let read = fleet.real.saltern(&[master], &["minion", "mine", "-G", "rack:r12", "open"])?;
        check_command_output("saltern minion mine", &read, 0, &["web", "hello"])?;
    }

    check_pillar_targets(fleet)?;

    let values = evaluate(
        fleet,
        &[
            "salt.mine.get('rack:r12', 'open', 'grain')",
            "salt.mine.get(['web'], ['own', 'leak'], 'list')",
            "salt.mine.update(True, {'new': {'mine_function': 'test.true'}})",
        ],
    )?;
    assert_eq!(values, json!([{"web": "hello"}, {"own": {"web": true}}, true]));
    wait_until_readable(json!({"new": {"web": true}})).await?;

    fleet.call("web", "mine.flush")?;
    wait_until_readable(json!({})).await
}
