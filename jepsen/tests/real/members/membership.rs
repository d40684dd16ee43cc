//! Membership changes in a working cluster: from one voter to three and five, and back to three and
//! one.
//!
//! Writes continue throughout, and every acknowledged write must exist at the end. Along the way,
//! one master is removed while it runs and one while it is dead, one restarts with an empty disk
//! under its old id, and two operators change the membership at once. A second test drains and
//! stops masters while a job is running.

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    ChangeMember, ChangeSetting, Endpoint, ListKeys, ListMinions, ShowClusterSecrets,
    ShowClusterStatus,
};
use saltern_api_types::member::{MemberChange, MemberRequest, SecretsView};
use saltern_api_types::{ApiErrorCode, ClusterStatus, KeyView, MinionList, Presence};
use saltern_client::{Client, ClientError};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::burst::Burst;
use saltern_fleet::process::ProcessExit;
use saltern_fleet::{Fleet, FleetPlan, jobs};
use saltern_jepsen::real::{
    RealCluster, SETTLE_TIMEOUT, SLOW_ELECTIONS, assert_exact, describe_output,
};
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::master::MasterState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The largest size that the test cluster reaches, in masters.
const MASTERS: usize = 5;

/// The number of minions that run the jobs of the background load.
const MINIONS: usize = 2;

/// The time that a removed or drained master may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two writes of the background load. It is short enough for writes to coincide
/// with many elections, and long enough for a busy machine to keep up.
const WRITE_EVERY: Duration = Duration::from_millis(40);

/// A test cluster whose masters join and leave.
struct ElasticCluster {
    test_cluster: RealCluster,
    /// The indexes of the masters that are running members of the cluster.
    members: Vec<usize>,
}

impl ElasticCluster {
    /// Starts a cluster of one master, and prepares the directories of four more.
    async fn begin() -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let plan = FleetPlan {
            masters: MASTERS,
            minions: MINIONS,
            dir: dir.path().to_path_buf(),
            master_extra: SLOW_ELECTIONS.into(),
            environment: saltern_jepsen::real::faults::environment(),
            ..FleetPlan::default()
        };

        let mut fleet = Fleet::lay_out(plan)?;
        let ca_fingerprint = fleet.init()?;
        fleet.start_master(0)?;
        let cluster = Cluster { fleet, ca_fingerprint };
        let mut fixture = Self { test_cluster: RealCluster { cluster, dir }, members: vec![0] };
        fixture.wait_for_voters(1).await?;
        Ok(fixture)
    }

    /// Starts the minions and accepts their keys at the first master, which is the only one so far.
    async fn add_minions(&mut self) -> anyhow::Result<()> {
        let cluster = &mut self.test_cluster.cluster;
        for number in 0..MINIONS {
            cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
            cluster.fleet.start_minion(number)?;
        }

        cluster
            .wait(0, "every key to be pending", ListKeys, |keys: &Vec<KeyView>| {
                keys.len() == MINIONS
            })
            .await?;
        cluster.accept_all(0).await?;
        cluster.wait_for_connected(0, MINIONS).await?;
        Ok(())
    }

    /// Returns the logs of all minions, for use in error messages.
    fn minion_logs(&self) -> String {
        let processes = self
            .test_cluster
            .cluster
            .fleet
            .minions
            .iter()
            .filter_map(|minion| minion.process.as_ref());
        processes.map(|process| process.read_log()).collect::<Vec<_>>().join("\n---\n")
    }

    /// Returns an API client that may use any current member.
    fn client(&self) -> Client {
        self.test_cluster.cluster.client_of(&self.members)
    }

    /// Joins and starts the masters with the given indexes, and waits until all members are voters.
    async fn join(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        let token = self.test_cluster.cluster.join_token(u32::try_from(numbers.len())?).await?;
        for number in numbers {
            self.test_cluster.cluster.fleet.join(*number, &token)?;
            self.test_cluster.start_master(*number)?;
            self.members.push(*number);
        }
        self.wait_for_voters(self.members.len()).await
    }

    /// Waits until every member reports a quorum and exactly `count` reachable voters.
    async fn wait_for_voters(&mut self, count: usize) -> anyhow::Result<()> {
        let votes = move |status: &ClusterStatus| {
            let voters = status
                .members
                .iter()
                .filter(|member| matches!(member.role.as_str(), "leader" | "follower"));
            status.quorum && voters.filter(|member| member.reachable).count() == count
        };

        for number in self.members.clone() {
            let what = format!("{count} masters to vote, as master {} sees it", number + 1);
            self.test_cluster.cluster.wait(number, &what, ShowClusterStatus, votes).await?;
        }
        Ok(())
    }

    /// Runs `saltern cluster <arguments>` against the current members and returns its standard
    /// output. Fails unless the command exits with 0.
    fn run_cluster_command(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let command_line: Vec<&str> = ["cluster"].iter().chain(arguments).copied().collect();
        let output = self.test_cluster.saltern(&self.members, &command_line)?;
        ensure!(
            output.status.code() == Some(0),
            "saltern {command_line:?}: {}",
            describe_output(&output)
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn name(&self, number: usize) -> String {
        self.test_cluster.cluster.fleet.masters[number].name.clone()
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        self.test_cluster.leader(self.members[0]).await
    }

    /// Waits for the master with index `number` to exit by itself, and returns its exit status and
    /// output.
    async fn wait_for_exit(&mut self, number: usize) -> anyhow::Result<ProcessExit> {
        let process = self.test_cluster.cluster.fleet.masters[number]
            .process
            .as_mut()
            .context("it was started")?;
        let exit = process
            .wait(EXIT_TIMEOUT)
            .await
            .with_context(|| format!("master {} goes on running", number + 1))?;
        self.test_cluster.cluster.fleet.masters[number].process = None;
        Ok(exit)
    }

    /// Removes a running member from the cluster. Checks that the master exits by itself with an
    /// explanation, and does so again when it is restarted.
    async fn remove_running(&mut self, number: usize) -> anyhow::Result<()> {
        let name = self.name(number);
        self.members.retain(|member| *member != number);
        self.run_cluster_command(&["remove", &name, "--yes"])?;
        let exit = self.wait_for_exit(number).await?;
        require_removed(&exit)?;
        self.test_cluster.start_master(number)?;
        let again = self.wait_for_exit(number).await?;
        require_removed(&again)?;

        // Repeating the removal changes nothing, and says that no master has this name.
        let output =
            self.test_cluster.saltern(&self.members, &["cluster", "remove", &name, "--yes"])?;
        ensure!(output.status.code() == Some(2), "{}", describe_output(&output));
        self.wait_for_voters(self.members.len()).await
    }
}

/// Checks that a master exited with 77, reporting that it was removed and how to join again.
fn require_removed(exit: &ProcessExit) -> anyhow::Result<()> {
    let output = exit.last_lines.join("\n");
    ensure!(exit.status.code() == Some(77), "the master exited with {:?}: {output}", exit.status);
    ensure!(
        output.contains("was removed from its cluster") && output.contains("saltern-master join"),
        "{output}"
    );
    Ok(())
}

/// A background task that submits jobs until it is stopped, and collects the ids of the
/// acknowledged ones.
struct Load {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Vec<JobId>>,
}

impl Load {
    /// Starts submitting jobs through any master that responds, including masters that join later.
    fn start(test_cluster: &RealCluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut client = test_cluster.cluster.client_of(&[0, 1, 2, 3, 4]);
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                // A job that was refused, or whose outcome is unknown, may or may not exist later,
                // so it is not checked.
                if let Ok(submitted) =
                    jobs::submit(&mut client, &jobs::for_all("test.ping", &[])).await
                {
                    acknowledged.push(submitted.jid);
                }
                tokio::time::sleep(WRITE_EVERY).await;
            }
            acknowledged
        });

        Self { stop, task }
    }

    /// Stops the load and returns the ids of all acknowledged jobs.
    async fn finish(self) -> anyhow::Result<Vec<JobId>> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(self.task.await?)
    }
}

/// Grows a cluster from one master to five and shrinks it to one again, while jobs are submitted.
/// Checks that no acknowledged job is lost. Masters are identified by their zero-based index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_come_and_go_under_load_and_every_acknowledged_write_stays() -> anyhow::Result<()> {
    let mut fixture = ElasticCluster::begin().await?;
    fixture.add_minions().await.context("minions at the only master")?;
    let load = Load::start(&fixture.test_cluster);

    fixture.join(&[1, 2]).await.context("from one to three")?;
    two_operators_at_once(&mut fixture).await.context("two operators")?;
    fixture.join(&[3, 4]).await.context("from three to five")?;
    wiped_under_its_old_id(&mut fixture, 4).await.context("an empty disk under an old id")?;
    removed_while_dead(&mut fixture, 4).await.context("removed while dead")?;
    demoted_stays_a_learner(&mut fixture, 3).await.context("demoted")?;
    fixture.remove_running(3).await.context("from four to three")?;

    let leader = fixture.leader().await?;
    fixture.remove_running(leader).await.context("the leader is removed: from three to two")?;
    let leader = fixture.leader().await?;
    fixture.remove_running(leader).await.context("the leader is removed: from two to one")?;

    // Every acknowledged job exists on the last master, with all its returns.
    let acknowledged = load.finish().await?;
    ensure!(acknowledged.len() > 20, "the load wrote {} times only", acknowledged.len());

    let last = fixture.members[0];
    let mut client = fixture.test_cluster.cluster.client(last);
    for jid in &acknowledged {
        let view = jobs::wait(&mut client, *jid, SETTLE_TIMEOUT)
            .await
            .with_context(|| format!("{jid} was acknowledged"))?;
        ensure!(view.returns.len() == MINIONS, "{jid}: {view:?}\n{}", fixture.minion_logs());
    }

    // The last master cannot be removed.
    let name = fixture.name(last);
    let refused =
        fixture.test_cluster.saltern(&fixture.members, &["cluster", "remove", &name, "--yes"])?;
    ensure!(
        refused.status.code() == Some(1) && describe_output(&refused).contains("only master"),
        "{}",
        describe_output(&refused)
    );

    // Each removal must have rotated the key that encrypts the secrets in the replicated state.
    let is_current = |view: &SecretsView| view.epoch == view.wanted && view.missing.is_empty();
    let secrets = fixture
        .test_cluster
        .cluster
        .wait(last, "the newest state secret", ShowClusterSecrets, is_current)
        .await?;
    ensure!(secrets.epoch >= 4, "four masters were removed: {secrets:?}");

    println!(
        "{} writes acknowledged, all of them there; state secret {}",
        acknowledged.len(),
        secrets.epoch
    );
    Ok(())
}

/// Checks that of two concurrent demotions, planned against the same master list, one succeeds and
/// the other fails with a conflict and changes nothing.
async fn two_operators_at_once(fixture: &mut ElasticCluster) -> anyhow::Result<()> {
    let leader = fixture.leader().await?;
    let others: Vec<usize> =
        fixture.members.iter().copied().filter(|number| *number != leader).collect();

    let request = |fixture: &ElasticCluster, number: usize, master_list, dry_run| MemberRequest {
        change: MemberChange::Demote,
        master: fixture.name(number),
        master_list,
        dry_run,
    };

    // A new voter is marked as active shortly afterwards. Wait for that, or this change of the
    // master list would conflict with both operators.
    let settled = |status: &ClusterStatus| {
        status.members.iter().all(|member| member.state == MasterState::Active)
    };
    fixture
        .test_cluster
        .cluster
        .wait(leader, "three active masters", ShowClusterStatus, settled)
        .await?;

    // Plan the demotion of each follower with a dry run (`true`). Each plan names the version of
    // the master list on which it is based.
    let mut planned = Vec::new();
    for number in &others {
        let body = request(fixture, *number, None, true);
        let response = fixture.client().send(ChangeMember.body(&body)).await?;
        planned.push(response.value.plan.master_list);
    }

    ensure!(planned[0] == planned[1], "the plans use different master lists: {planned:?}");

    // Submit both plans at once.
    let change = async |index: usize| {
        let body = request(fixture, others[index], Some(planned[index]), false);
        fixture.test_cluster.cluster.client(others[index]).send(ChangeMember.body(&body)).await
    };

    let (first, second) = tokio::join!(change(0), change(1));
    let conflict_message = |outcome: &Result<_, ClientError>| match outcome {
        Err(ClientError::Refused { failure }) if failure.code == ApiErrorCode::Conflict => {
            Some(failure.message.clone())
        }
        _ => None,
    };

    let (winner, message) = match (&first, &second) {
        (Ok(_), loser) => (0, conflict_message(loser)),
        (loser, Ok(_)) => (1, conflict_message(loser)),
        (Err(first), Err(second)) => anyhow::bail!("neither won: {first}; {second}"),
    };
    let message = message.with_context(|| format!("both won: {first:?}, {second:?}"))?;
    ensure!(message.contains("try again"), "{message}");

    let status = fixture.client().send(ShowClusterStatus.consistent()).await?.value;
    let role = |number: usize| {
        status
            .members
            .iter()
            .find(|member| member.name == fixture.name(number))
            .map(|m| m.role.clone())
    };

    ensure!(
        role(others[1 - winner]).as_deref() == Some("follower"),
        "the loser's change was made: {status:?}"
    );

    // Go back to three voters.
    let name = fixture.name(others[winner]);
    fixture.run_cluster_command(&["demote", &name, "--yes"]).context("repeating it is harmless")?;
    fixture.run_cluster_command(&["promote", &name, "--yes"])?;
    fixture.wait_for_voters(3).await
}

/// Checks a master that restarts with nothing left but its credentials. It must exit without voting
/// or disturbing the leader, and must be able to rejoin under a new id.
async fn wiped_under_its_old_id(fixture: &mut ElasticCluster, number: usize) -> anyhow::Result<()> {
    fixture.test_cluster.kill_master(number)?;
    let data = fixture.test_cluster.cluster.fleet.masters[number].data();
    for name in ["log", "state", "snapshots"] {
        std::fs::remove_dir_all(data.join(name)).with_context(|| format!("{name} was there"))?;
    }

    for name in ["mark", "directory.json"] {
        let _ = std::fs::remove_file(data.join(name));
    }

    fixture.test_cluster.start_master(number)?;
    let exit = fixture.wait_for_exit(number).await?;
    let log = exit.last_lines.join("\n");
    ensure!(
        exit.status.code() == Some(65) && log.contains("acknowledged to the cluster is gone"),
        "{:?}: {log}",
        exit.status
    );

    let mut rejoin =
        std::process::Command::new(&fixture.test_cluster.cluster.fleet.binaries().master);
    let config = fixture.test_cluster.cluster.fleet.masters[number].config();
    let output = rejoin.arg("rejoin").arg("-c").arg(config).output()?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    fixture.test_cluster.start_master(number)?;
    fixture.wait_for_voters(fixture.members.len()).await
}

/// Checks a master that was removed while it was down. On restart it must learn of its removal from
/// the other masters and exit, without becoming a member or raising the Raft term.
async fn removed_while_dead(fixture: &mut ElasticCluster, number: usize) -> anyhow::Result<()> {
    fixture.test_cluster.kill_master(number)?;
    fixture.members.retain(|member| *member != number);
    let name = fixture.name(number);
    fixture.run_cluster_command(&["remove", &name, "--yes"])?;
    fixture.wait_for_voters(fixture.members.len()).await?;

    let term = fixture.client().send(ShowClusterStatus).await?.value.term;
    fixture.test_cluster.start_master(number)?;
    let exit = fixture.wait_for_exit(number).await?;
    require_removed(&exit)?;

    let status = fixture.client().send(ShowClusterStatus).await?.value;
    ensure!(status.members.iter().all(|member| member.name != name), "{status:?}");
    ensure!(status.term == term, "it moved the term from {term} to {}", status.term);
    Ok(())
}

/// Checks that a master demoted by an operator keeps serving requests as a learner, and is not
/// promoted again automatically.
async fn demoted_stays_a_learner(
    fixture: &mut ElasticCluster,
    number: usize,
) -> anyhow::Result<()> {
    let name = fixture.name(number);
    fixture.run_cluster_command(&["demote", &name, "--yes"])?;

    // Wait for four of the leader's periodic checks, which would have promoted the master by then.
    tokio::time::sleep(4 * saltern_consensus::period::IDLE).await;
    let status = fixture.test_cluster.cluster.wait_for_serving(number, SETTLE_TIMEOUT).await?;
    let member =
        status.members.iter().find(|member| member.name == name).context("it is listed")?;
    ensure!(member.role == "learner", "{member:?}");
    Ok(())
}

/// Checks three ways to take a master out of service: `cluster drain`, SIGTERM and
/// `saltern-master drain`. Draining moves a master's minions and its leadership to other masters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn masters_are_drained_and_stopped_and_no_running_job_notices() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 6).await?;
    let queried_master = 0;
    let drain_spread_ms = serde_json::json!(1_000);
    test_cluster
        .cluster
        .client(queried_master)
        .send(ChangeSetting { name: "drain_spread_ms".into() }.body(&drain_spread_ms))
        .await?;

    // A burst is a series of jobs whose executions are counted. Each job runs for four seconds.
    let mut burst = test_cluster.burst("drain", 4.0)?;

    // Drain one master with the operator's command while a job runs. The master keeps running.
    let drained = test_cluster.master_of(queried_master, "minion-1").await?;
    let survivors: Vec<usize> = (0..3).filter(|number| *number != drained).collect();
    let mut client = test_cluster.cluster.client_of(&survivors);
    burst.submit(&mut client).await?;
    wait_for_starts(&burst, 6).await?;
    let name = test_cluster.cluster.fleet.masters[drained].name.clone();
    let output = test_cluster.saltern(&survivors, &["cluster", "drain", &name, "--yes"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    // Its minions move to other masters, and it is not the leader.
    let all_moved_from = |name: String| {
        move |list: &MinionList| {
            let is_moved = |view: &saltern_api_types::MinionView| {
                view.presence == Presence::Connected
                    && view.master.as_deref().is_some_and(|master| master != name)
            };
            list.minions.len() == 6 && list.minions.iter().all(is_moved)
        }
    };

    let what = format!("every minion to be connected elsewhere than {name}");
    test_cluster
        .cluster
        .wait(survivors[0], &what, ListMinions, all_moved_from(name.clone()))
        .await?;

    let leader = Wait::here()
        .until_ok(async || {
            let leader = test_cluster.leader(survivors[0]).await?;
            ensure!(leader != drained, "a draining master leads");
            Ok(leader)
        })
        .await?;

    // Undrain it, and stop the leader with SIGTERM while the same job is still running.
    let output = test_cluster.saltern(&survivors, &["cluster", "undrain", &name, "--yes"])?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    let process = test_cluster.cluster.fleet.masters[leader].process.as_mut().context("it runs")?;
    process.terminate();
    let exit = process.wait(EXIT_TIMEOUT).await.context("the master did not exit")?;
    ensure!(exit.status.code() == Some(0), "{:?}: {}", exit.status, exit.last_lines.join("\n"));

    test_cluster.cluster.fleet.masters[leader].process = None;
    let survivors: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    let mut client = test_cluster.cluster.client_of(&survivors);
    burst.submit(&mut client).await.context("writes go on")?;
    let tally = test_cluster.settle(&burst, &survivors).await?;

    // Two jobs ran on six minions, each exactly once.
    assert_exact(&tally, 12, "a drain and a stop");
    ensure!(tally.interrupted == 0, "a job was interrupted: {tally:?}");

    // `saltern-master drain` drains the master on the local host and makes it exit.
    test_cluster.start_master(leader)?;
    test_cluster.cluster.wait_for_voters(3).await?;
    let config = test_cluster.cluster.fleet.masters[leader].config();
    let output = std::process::Command::new(&test_cluster.cluster.fleet.binaries().master)
        .arg("drain")
        .arg("-c")
        .arg(&config)
        .output()?;
    ensure!(output.status.code() == Some(0), "{}", describe_output(&output));

    let exit = test_cluster.cluster.fleet.masters[leader]
        .process
        .as_mut()
        .context("it ran")?
        .wait(EXIT_TIMEOUT)
        .await;
    ensure!(exit.is_some_and(|exit| exit.status.code() == Some(0)), "the master must exit with 0");
    Ok(())
}

/// Waits until at least `minions` minions have started the job that was last submitted through
/// `burst`.
async fn wait_for_starts(burst: &Burst, minions: usize) -> anyhow::Result<()> {
    let newest = burst.submitted.len() - 1;
    let started = || burst.starts().keys().filter(|(job, _)| *job == newest).count();
    let wait = Wait::new("the job starts everywhere").within(SETTLE_TIMEOUT);
    wait.every(Duration::from_millis(20)).until(|| started() >= minions).await
}
