//! Turns an empty directory into a working cluster: bootstraps the first master, joins the others,
//! and accepts and connects the minions.
//!
//! Every step polls the masters' API with a timeout. An error names either the process that exited,
//! with its log, or the condition that never became true.

use crate::{Fleet, FleetError, FleetPlan};
use saltern_api_types::endpoints::{
    AcceptKeys, Call, CreateJoinToken, Endpoint, ListKeys, ListMinions, ShowClusterStatus,
    ShowMinion,
};
use saltern_api_types::{
    Answer, ClusterStatus, JoinTokenRequest, KeyChanges, KeyDecision, KeySelection, KeyView,
    MinionList, Presence,
};
use saltern_client::Client;
use saltern_client::server::Server;
use saltern_model::key::KeyState;
use saltern_system::clock::SystemEntropy;
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::master::{MasterState, majority};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(25);

/// The longest wait for one condition. Even two busy cores start a whole cluster in a fraction of
/// this time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// An error in starting a local test cluster, or in waiting for it to reach some state.
#[derive(Debug, thiserror::Error)]
pub enum BringUpError {
    /// A process could not be started or a file could not be written.
    #[error(transparent)]
    Fleet(#[from] FleetError),
    /// An API request to a master failed.
    #[error("cannot {what}: {cause}")]
    Refused {
        /// A description of the request.
        what: String,
        /// The error message.
        cause: String,
    },
    /// A master or minion is not running. The message includes the end of its log if it exited.
    #[error("{0}")]
    ProcessExited(String),
    /// A condition did not become true in time.
    #[error("timed out after {seconds} s waiting for {what}; last status: {seen}")]
    TimedOut {
        /// A description of the awaited condition.
        what: String,
        /// The duration of the wait, in seconds.
        seconds: u64,
        /// The last response or error that was received.
        seen: String,
    },
}

/// A running local test cluster of real master and minion processes.
pub struct Cluster {
    /// The cluster's master and minion processes.
    pub fleet: Fleet,
    /// The fingerprint of the cluster's CA, which minions pin.
    pub ca_fingerprint: String,
}

/// A callback that receives a progress message at each step while a cluster starts.
pub type ProgressCallback<'a> = &'a mut (dyn FnMut(&str) + Send);

impl Cluster {
    /// Starts the cluster that `plan` describes. Returns once all masters vote, all keys are
    /// accepted and every minion is connected.
    ///
    /// Fails if a process cannot be started or exits, a request fails, or a step times out.
    pub async fn bring_up(
        plan: FleetPlan,
        progress: ProgressCallback<'_>,
    ) -> Result<Self, BringUpError> {
        let mut cluster = Self::bring_up_masters(plan, progress).await?;
        cluster.add_minions(progress).await?;
        Ok(cluster)
    }

    /// Starts the masters of `plan` and waits until all of them vote. The minions are not started.
    ///
    /// Fails if a process cannot be started or exits, a request fails, or a step times out.
    pub async fn bring_up_masters(
        plan: FleetPlan,
        progress: ProgressCallback<'_>,
    ) -> Result<Self, BringUpError> {
        let mut fleet = Fleet::lay_out(plan)?;
        progress("creating the cluster: saltern-master init");
        let ca_fingerprint = fleet.init()?;
        fleet.start_master(0)?;
        let mut cluster = Self { fleet, ca_fingerprint };
        cluster
            .wait_for_status("the first master to become the leader", |status| {
                status.quorum && status.leader.is_some()
            })
            .await?;

        // Join the other masters with one shared token.
        let others = cluster.fleet.masters.len() - 1;
        if others > 0 {
            let token = cluster.join_token(cast::saturating::<u32>(others)).await?;
            for number in 1..=others {
                progress(&format!(
                    "adding {} to the cluster: saltern-master join",
                    cluster.fleet.masters[number].name
                ));
                cluster.fleet.join(number, &token)?;
                cluster.fleet.start_master(number)?;
            }
        }

        progress("waiting for every master to become a voter");
        cluster.wait_for_voters(others + 1).await?;
        Ok(cluster)
    }

    /// Starts every minion of the plan, accepts their keys through the first master, and waits
    /// until they are connected and have reported their grains.
    ///
    /// Fails if a process cannot be started or exits, a request fails, or a step times out.
    pub async fn add_minions(
        &mut self,
        progress: ProgressCallback<'_>,
    ) -> Result<(), BringUpError> {
        let count = self.fleet.minions.len();
        let noun = if count == 1 { "minion" } else { "minions" };
        progress(&format!("starting {count} {noun}"));
        for number in 0..count {
            self.fleet.write_minion_config(number, &self.ca_fingerprint)?;
            self.fleet.start_minion(number)?;
        }

        progress("waiting for the minions to submit their keys");
        self.wait(0, "every minion's key to be pending", ListKeys, move |keys: &Vec<KeyView>| {
            keys.iter().filter(|key| key.state == KeyState::Pending).count() == count
        })
        .await?;

        progress("accepting the keys on master-1: saltern key accept --all");
        self.accept_all(0).await?;

        progress("waiting for every minion to connect and report its grains");
        for number in 0..self.fleet.masters.len() {
            self.wait_for_connected(number, count).await?;
        }

        self.wait_for_grains(0).await
    }

    /// Returns an API client for only the master with index `number`, over its Unix socket.
    pub fn client(&self, number: usize) -> Client {
        self.client_of(&[number])
    }

    /// Returns an API client that fails over between the masters with the given indexes.
    pub fn client_of(&self, numbers: &[usize]) -> Client {
        let server = |number: &usize| Server::Unix(self.fleet.masters[*number].socket());
        Client::new(numbers.iter().map(server).collect(), Arc::new(SystemEntropy), None)
    }

    /// Creates a join token that `uses` masters can use within ten minutes.
    ///
    /// Fails with `Refused` if the request to the first master fails.
    pub async fn join_token(&self, uses: u32) -> Result<String, BringUpError> {
        let request = JoinTokenRequest { ttl_ms: 600_000, uses };
        let response = self.client(0).send(CreateJoinToken.body(&request)).await;
        let refused = |error: saltern_client::ClientError| BringUpError::Refused {
            what: "create a join token".into(),
            cause: error.to_string(),
        };
        response.map(|response| response.value.token).map_err(refused)
    }

    /// Accepts every pending key through the master with index `number`. Falls back to the other
    /// masters, because a master restarts when a busy machine makes it change its timing profile.
    ///
    /// Fails with `Refused` if the request fails.
    pub async fn accept_all(&self, number: usize) -> Result<KeyChanges, BringUpError> {
        let decision = KeyDecision { select: KeySelection::All, include_decided: false };
        let all = 0..self.fleet.masters.len();
        let numbers: Vec<usize> =
            std::iter::once(number).chain(all.filter(|other| *other != number)).collect();
        let response = self.client_of(&numbers).send(AcceptKeys.body(&decision)).await;
        response.map(|response| response.value).map_err(|error| BringUpError::Refused {
            what: "accept the minions' keys".into(),
            cause: error.to_string(),
        })
    }

    /// Waits until every running master has a quorum and reports exactly `count` voters that are
    /// reachable and have finished joining. If they can tolerate a failure, they then do.
    ///
    /// Fails if a process exits or the wait times out.
    pub async fn wait_for_voters(&mut self, count: usize) -> Result<(), BringUpError> {
        let has_all_voters = move |status: &ClusterStatus| {
            let voters = status
                .members
                .iter()
                .filter(|member| member.role == "leader" || member.role == "follower");
            let spare = count.saturating_sub(majority(voters.clone().count()));
            let working =
                voters.filter(|member| member.reachable && member.state != MasterState::Joining);

            // A new voter is listed as soon as its promotion has begun.
            working.count() == count && (spare == 0 || status.failure_tolerance > 0)
        };

        for number in 0..self.fleet.masters.len() {
            if self.fleet.masters[number].process.is_some() {
                let what =
                    format!("the number of voters to reach {count} on master {}", number + 1);
                let wait =
                    self.wait(number, &what, ShowClusterStatus, move |status: &ClusterStatus| {
                        has_all_voters(status) && status.quorum
                    });
                wait.await?;
            }
        }

        Ok(())
    }

    /// Waits until the master with index `number` has a quorum and has caught up with the majority,
    /// and returns its status. Other masters may be down.
    ///
    /// Fails at once if this master is not running, and after `within` if it does not serve.
    pub async fn wait_for_serving(
        &mut self,
        number: usize,
        within: Duration,
    ) -> Result<ClusterStatus, BringUpError> {
        let name = self.fleet.masters[number].name.clone();
        let mut last_seen = String::from("nothing");
        let poll = async {
            loop {
                let process = self.fleet.masters[number].process.as_mut();

                // The outer `None` means never started. The inner `None` means still running.
                match process.map(|process| process.exit_message()) {
                    None => {
                        return Err(BringUpError::ProcessExited(format!(
                            "{name} has not been started"
                        )));
                    }
                    Some(Some(ended)) => return Err(BringUpError::ProcessExited(ended)),
                    Some(None) => {}
                }

                // A consistent read only succeeds once a majority has confirmed that the master is
                // up to date.
                match self.client(number).send(ShowClusterStatus.consistent()).await {
                    Ok(response) if response.value.quorum && response.stale_ms.is_none() => {
                        return Ok(response.value);
                    }
                    Ok(response) => last_seen = format!("{:?}", response.value),
                    Err(error) => last_seen = error.to_string(),
                }

                tokio::time::sleep(POLL).await;
            }
        };

        match tokio::time::timeout(within, poll).await {
            Ok(result) => result,
            Err(_) => Err(BringUpError::TimedOut {
                what: format!("{name} to become ready"),
                seconds: within.as_secs(),
                seen: last_seen,
            }),
        }
    }

    /// Waits until the master with index `number` reports exactly `count` connected minions.
    ///
    /// Fails if a process exits or the wait times out.
    pub async fn wait_for_connected(
        &mut self,
        number: usize,
        count: usize,
    ) -> Result<(), BringUpError> {
        let what = format!("the number of connected minions to reach {count}");
        let all = move |list: &MinionList| {
            list.minions.iter().filter(|minion| minion.presence == Presence::Connected).count()
                == count
        };
        self.wait(number, &what, ListMinions, all).await.map(drop)
    }

    /// Waits until the master with index `number` has the grains of every minion.
    ///
    /// Fails if a process exits or the wait times out.
    pub async fn wait_for_grains(&mut self, number: usize) -> Result<(), BringUpError> {
        for minion in 0..self.fleet.minions.len() {
            let name = &self.fleet.minions[minion].id;
            let id = MinionId::new(name).map_err(|error| BringUpError::Refused {
                what: format!("ask for minion {name}"),
                cause: error.to_string(),
            })?;
            let known = |view: &saltern_api_types::MinionView| {
                view.grains.as_ref().is_some_and(|map| map.contains_key("os"))
            };
            self.wait(
                number,
                &format!("minion {id} to report its grains"),
                ShowMinion { id },
                known,
            )
            .await?;
        }
        Ok(())
    }

    async fn wait_for_status(
        &mut self,
        what: &str,
        condition: impl Fn(&ClusterStatus) -> bool,
    ) -> Result<(), BringUpError> {
        self.wait(0, what, ShowClusterStatus, condition).await.map(drop)
    }

    /// Sends `call` to the master with index `number` until the response meets `condition`,
    /// and returns that response. `what` describes the condition for error messages.
    ///
    /// Fails if any process of the cluster exits, or after two minutes.
    pub async fn wait<T>(
        &mut self,
        number: usize,
        what: &str,
        call: impl Into<Call<Answer<T>>>,
        condition: impl Fn(&T) -> bool,
    ) -> Result<T, BringUpError>
    where
        T: serde::de::DeserializeOwned + std::fmt::Debug,
    {
        let call = call.into();
        let mut last_seen = String::from("nothing");
        let poll = async {
            loop {
                if let Some(ended) = self.fleet.first_dead() {
                    return Err(BringUpError::ProcessExited(ended));
                }

                // Use a new client for each poll. A starting master is unreachable at first, and a
                // client that has failed to connect backs off.
                match self.client(number).send(call.clone()).await {
                    Ok(response) if condition(&response.value) => return Ok(response.value),
                    Ok(response) => last_seen = format!("{:?}", response.value),
                    Err(error) => last_seen = error.to_string(),
                }
                tokio::time::sleep(POLL).await;
            }
        };

        match tokio::time::timeout(WAIT_TIMEOUT, poll).await {
            Ok(result) => result,
            Err(_) => Err(BringUpError::TimedOut {
                what: what.into(),
                seconds: WAIT_TIMEOUT.as_secs(),
                seen: last_seen,
            }),
        }
    }
}
