//! Tests of what operators see of the gateway and of a stock minion.

use crate::fleet::{Masters, StockFleet, TIMEOUT};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    Endpoint, ListMinions, PerformDrillStep, ShowClusterStatus, ShowForecast, ShowMinion,
};
use saltern_api_types::query::{ForecastQuery, MinionQuery};
use saltern_api_types::{ClusterStatus, MinionView};
use saltern_jepsen::real::RealClusterOptions;
use saltern_lab::stock::Release;
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_why_a_gateway_is_closed_and_how_a_stock_minion_is_attached()
-> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 2, ..RealClusterOptions::default() };
    let mut fleet = StockFleet::start_without_key(options).await?;
    fleet.shell.retry("saltern config set drills_allowed true")?;
    open_the_ports(&fleet).await?;

    let mut minion = fleet.prepare_minion("web", Release::V3008, Masters::All)?;
    minion.configure(json!({"cache_jobs": false, "zmq_filtering": true, "recon_max": 1000}))?;
    minion.configure(json!({"sign_pub_messages": false, "state_queue": true}))?;
    minion.start()?;
    fleet.accept("web").await?;
    wait_for_masters(&fleet, &["master-1", "master-2"]).await?;

    check_the_commands(&fleet).await?;

    // Drills count the executions of their jobs with this variable.
    let jid = fleet.submit("web", "cmd.run", &[json!("echo $SALTERN_JOB")]).await?;
    let printed = fleet.wait_for_return(jid).await?.value;
    ensure!(printed.as_str() == Some(&jid.to_string()), "job {jid} printed {printed}");

    cut_a_master_off(&fleet).await
}

/// Takes the gateways from a missing key, through a port that another program holds, to listening.
async fn open_the_ports(fleet: &StockFleet) -> anyhow::Result<()> {
    wait_for_finding(fleet, "ERROR  master-2: gateway: closed: no gateway key").await?;
    fleet.wait_for_ports(0, false).await?;

    let address = fleet.publish_address(1);
    let other_program = std::net::TcpListener::bind(address)?;
    fleet.shell.retry("saltern cluster gateway init")?;
    let finding = format!("ERROR  master-2: gateway: closed: cannot use address {address}");
    wait_for_finding(fleet, &finding).await?;

    drop(other_program);
    wait_for_finding(fleet, "master-2: gateway: listening").await
}

async fn check_the_commands(fleet: &StockFleet) -> anyhow::Result<()> {
    let shell = &fleet.shell;
    let status: ClusterStatus = fleet.client().send(ShowClusterStatus).await?.value;
    ensure!(status.minions_connected == 1, "{status:?}");
    for member in status.members {
        ensure!(member.gateway.context("a master reports no gateway")?.minions == 1);

        let mut client = fleet.client();
        let name = member.name;
        let query = MinionQuery { master: Some(name.clone()), ..MinionQuery::default() };
        let page = client.send(ListMinions.query(&query)).await?.value;
        ensure!(page.matching == 1, "{page:?}");
        let loss = client.send(ShowForecast.query(&ForecastQuery { lose: name })).await?.value;
        ensure!(loss.minions_moved == 0, "{loss:?}");
    }

    let details = "stock (lacks the recommended cache_jobs, sign_pub_messages, state_queue)";
    let listed = [details, "master-1, master-2", "salt 3008"];
    shell.check_output("saltern minion list --wide", 0, &listed)?;
    shell.check_output("saltern package status", 0, &["1 unknown", "a stock minion reports no"])?;
    shell.check_output("saltern package search bash", 3, &["has no current data"])?;
    shell.check_output("saltern minion move web", 1, &["cannot be told to move"])?;
    shell.run("saltern key list | grep '^web  *accepted, stock '")?;

    let finger = fleet.call("web", "key.finger")?;
    let finger = finger.as_str().context("the fingerprint is not a string")?;
    shell.check_output(&format!("saltern key show --fingerprint {finger}"), 0, &[finger])?;

    let findings = doctor(fleet)?;
    let about_web: Vec<&str> = findings.lines().filter(|line| line.contains(" web")).collect();
    let expected = "warn   web: stock minions: the configuration lacks the recommended \
                    cache_jobs, sign_pub_messages, state_queue";
    ensure!(about_web == [expected], "{findings}");
    Ok(())
}

/// Checks that the minion leaves a master that a drill has cut off, and comes back afterwards.
async fn cut_a_master_off(fleet: &StockFleet) -> anyhow::Result<()> {
    let mut client = fleet.real.cluster.client(1);
    let mut drill = async |mut request: Value| {
        request["drill"] = "cut".into();
        client.send(PerformDrillStep.raw_body(&request)).await
    };

    let fault = json!({"kind": "cut", "peers": [], "minions": true});
    drill(json!({"action": "begin", "title": "cut", "lease_ms": 60_000})).await?;
    drill(json!({"action": "inject", "fault": fault, "duration_ms": 60_000})).await?;
    wait_for_masters(fleet, &["master-1"]).await?;

    drill(json!({"action": "end"})).await?;
    wait_for_masters(fleet, &["master-1", "master-2"]).await
}

/// Waits until every master reports that the minion is connected to exactly `expected`.
async fn wait_for_masters(fleet: &StockFleet, expected: &[&str]) -> anyhow::Result<()> {
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            for master in fleet.masters() {
                let mut client = fleet.real.cluster.client(master);
                let view: MinionView = client.send(ShowMinion { id: "web".parse()? }).await?.value;
                ensure!(view.masters == expected, "web is connected to {:?}", view.masters);
            }
            Ok(())
        })
        .await
}

async fn wait_for_finding(fleet: &StockFleet, finding: &str) -> anyhow::Result<()> {
    Wait::here()
        .within(TIMEOUT)
        .until_ok(async || {
            let findings = doctor(fleet)?;
            ensure!(findings.contains(finding), "{finding:?} is missing from:\n{findings}");
            Ok(())
        })
        .await
}

fn doctor(fleet: &StockFleet) -> anyhow::Result<String> {
    let output = fleet.shell.command("saltern doctor --no-local").output()?;
    Ok(String::from_utf8(output.stdout)?)
}
