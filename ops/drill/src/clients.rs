//! API clients for individual masters. A drill must address one particular master, whereas an
//! ordinary client fails over to any master that responds.

use saltern_api_types::drill::{DrillRequest, DrillView};
use saltern_api_types::endpoints::{Endpoint, PerformDrillStep, ShowClusterStatus, ShowDrill};
use saltern_api_types::{ApiError, ApiErrorCode, ClusterStatus};
use saltern_client::server::{Server, Token};
use saltern_client::tls::{self, Trust};
use saltern_client::{Client, ClientError};
use saltern_wire::io::Entropy;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for one API request to one master during a drill (a fault-injection exercise).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The masters that this program can reach, by name, from which it creates API clients.
#[derive(Clone)]
pub struct MasterClients {
    servers: BTreeMap<String, Server>,
    entropy: Arc<dyn Entropy>,
}

/// The result of discovering a cluster's masters.
pub struct Discovery {
    /// The masters that responded.
    pub clients: MasterClients,
    /// The cluster status, from a master that has a quorum if there is one.
    pub status: ClusterStatus,
}

impl MasterClients {
    /// Finds the masters of a cluster by requesting the status from each of `servers`. If a `token`
    /// is given, also contacts the remaining members over HTTPS, at their addresses in that status.
    ///
    /// Fails with `Unreachable` if none of `servers` responds.
    pub async fn discover(
        servers: Vec<Server>,
        token: Option<Token>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Discovery, ClientError> {
        let mut clients = Self { servers: BTreeMap::new(), entropy };
        let mut best_status: Option<ClusterStatus> = None;
        let mut tried: Vec<(String, String)> = Vec::new();

        // Query all given servers at once, and prefer the status of a master that has a quorum.
        let requests = servers.into_iter().map(|server| {
            let clients = clients.clone();
            async move { (clients.status_of(&server).await, server) }
        });

        let responses = futures::future::join_all(requests).await;
        for (response, server) in responses {
            match response {
                Ok((name, status)) => {
                    if best_status.as_ref().is_none_or(|best_status| !best_status.quorum) {
                        best_status = Some(status);
                    }
                    clients.servers.entry(name).or_insert(server);
                }
                Err(error) => tried.push((server.to_string(), error.to_string())),
            }
        }

        let Some(status) = best_status else {
            let kind = saltern_client::ConnectionFailure::Other;
            return Err(ClientError::Unreachable { connected: false, kind, tried });
        };

        // Contact the cluster's members that were not reached through any of `servers`.
        if let Some(token) = token
            && let Ok(tls) = tls::client(&Trust::Fingerprint(status.ca_fingerprint))
        {
            let tls = Arc::new(tls);
            for member in &status.members {
                if !clients.servers.contains_key(&member.name) {
                    let address = member.endpoints.api.clone();
                    let server = Server::Https {
                        address,
                        tls: Arc::clone(&tls),
                        token: Some(token.clone()),
                    };
                    if let Ok((name, _)) = clients.status_of(&server).await {
                        clients.servers.insert(name, server);
                    }
                }
            }
        }

        Ok(Discovery { clients, status })
    }

    /// Returns the name of the master at `server` and its view of the cluster status.
    async fn status_of(&self, server: &Server) -> Result<(String, ClusterStatus), ClientError> {
        let mut client = self.client_of(vec![server.clone()]);
        let response =
            with_request_timeout(REQUEST_TIMEOUT, client.send(ShowClusterStatus)).await?;
        Ok((response.master, response.value))
    }

    fn client_of(&self, servers: Vec<Server>) -> Client {
        Client::new(servers, Arc::clone(&self.entropy), None)
    }

    /// Returns the names of the reachable masters, sorted.
    pub fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    /// Returns a client that talks only to the master `name`. If the name is unknown, the client
    /// has no server and its requests fail.
    pub fn client(&self, name: &str) -> Client {
        self.client_of(self.servers.get(name).cloned().into_iter().collect())
    }

    /// Returns a client that tries the master `name` first and fails over to the others.
    pub fn client_preferring(&self, name: &str) -> Client {
        let own = self.servers.get(name).cloned();
        let others = self
            .servers
            .iter()
            .filter(|(other, _)| *other != name)
            .map(|(_, server)| server.clone());
        self.client_of(own.into_iter().chain(others).collect())
    }

    /// Returns a client that may use any of the masters.
    pub fn any(&self) -> Client {
        self.client_of(self.servers.values().cloned().collect())
    }

    /// Sends a request that controls a drill, such as injecting a fault, to the master `name`.
    /// Returns that master's drill status, including its active faults.
    ///
    /// Fails if the master refuses the request or does not respond in time.
    pub async fn send(&self, name: &str, request: &DrillRequest) -> Result<DrillView, ClientError> {
        let mut client = self.client(name);
        with_request_timeout(REQUEST_TIMEOUT, client.send(PerformDrillStep.body(request)))
            .await
            .map(|response| response.value)
    }

    /// Returns the drill status of the master `name`, including its active faults.
    ///
    /// Fails if the master refuses the request or does not respond in time.
    pub async fn view(&self, name: &str) -> Result<DrillView, ClientError> {
        let mut client = self.client(name);
        with_request_timeout(REQUEST_TIMEOUT, client.send(ShowDrill))
            .await
            .map(|response| response.value)
    }

    /// Sends the same drill request to all masters concurrently. Returns each master's name with
    /// its result.
    pub async fn send_to_all(
        &self,
        request: &DrillRequest,
    ) -> Vec<(String, Result<DrillView, ClientError>)> {
        let requests = self.names().into_iter().map(|name| async move {
            let response = self.send(&name, request).await;
            (name, response)
        });
        futures::future::join_all(requests).await
    }
}

/// Awaits an API `request` for at most `timeout`.
///
/// Fails with the request's own error. On timeout, fails with the code `Unknown`, because the
/// request may still take effect.
pub async fn with_request_timeout<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    match tokio::time::timeout(timeout, request).await {
        Ok(result) => result,
        Err(_) => {
            let message =
                format!("the request to a master timed out after {} ms", timeout.as_millis());
            Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Unknown, message) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timed_out_request_has_an_unknown_outcome() {
        let late = with_request_timeout(
            Duration::from_millis(1),
            std::future::pending::<Result<(), ClientError>>(),
        )
        .await;
        let error = late.expect_err("no master answers");
        assert!(error.to_string().contains("timed out after 1 ms"), "{error}");
        assert!(matches!(
            error,
            ClientError::Refused { failure } if failure.code == ApiErrorCode::Unknown
        ));
    }
}
