//! One client per master: a drill must reach a particular master, not whichever answers.

use saltern_client::server::{Server, Token};
use saltern_client::tls::{self, Trust};
use saltern_client::{Client, ClientError};
use saltern_wire::api::drill::{DrillRequest, DrillView};
use saltern_wire::api::{ApiError, ApiErrorCode, ClusterStatus};
use saltern_wire::io::Entropy;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long one master may take to answer one question of a drill.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// The masters that answer this program.
#[derive(Clone)]
pub struct Clients {
    servers: BTreeMap<String, Server>,
    entropy: Arc<dyn Entropy>,
}

/// What was found of a cluster.
pub struct Discovery {
    /// Who answers.
    pub clients: Clients,
    /// What one of those with a quorum said, or one without.
    pub status: ClusterStatus,
}

impl Clients {
    /// Asks every one of `servers` who it is, and looks for the other masters where the master list
    /// says they are, over https with `token`. An error means that no server answers.
    pub async fn discover(
        servers: Vec<Server>,
        token: Option<Token>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Discovery, ClientError> {
        let mut clients = Self { servers: BTreeMap::new(), entropy };
        let mut found: Option<ClusterStatus> = None;
        let mut tried: Vec<(String, String)> = Vec::new();
        let asked = servers.into_iter().map(|server| {
            let clients = clients.clone();
            async move { (clients.status_of(&server).await, server) }
        });

        let answers = futures::future::join_all(asked).await;
        for (answer, server) in answers {
            match answer {
                Ok((name, status)) => {
                    if found.as_ref().is_none_or(|found| !found.quorum) {
                        found = Some(status);
                    }
                    clients.servers.entry(name).or_insert(server);
                }
                Err(error) => tried.push((server.to_string(), error.to_string())),
            }
        }

        let Some(status) = found else {
            return Err(ClientError::Unreachable { connected: false, tried });
        };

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

    async fn status_of(&self, server: &Server) -> Result<(String, ClusterStatus), ClientError> {
        let mut client = self.client_of(vec![server.clone()]);
        let answer =
            within(ANSWER_WITHIN, client.get::<ClusterStatus>("/v1/cluster/status", "")).await?;
        Ok((answer.master, answer.value))
    }

    fn client_of(&self, servers: Vec<Server>) -> Client {
        Client::new(servers, Arc::clone(&self.entropy), None)
    }

    /// The masters, by name.
    pub fn names(&self) -> Vec<String> {
        self.servers.keys().cloned().collect()
    }

    /// A client for this master only; it has no server if the name is unknown.
    pub fn client(&self, name: &str) -> Client {
        self.client_of(self.servers.get(name).cloned().into_iter().collect())
    }

    /// A client that begins with this one and goes on to the others by itself.
    pub fn client_from(&self, name: &str) -> Client {
        let own = self.servers.get(name).cloned();
        let others = self
            .servers
            .iter()
            .filter(|(other, _)| *other != name)
            .map(|(_, server)| server.clone());
        self.client_of(own.into_iter().chain(others).collect())
    }

    /// A client of all.
    pub fn any(&self) -> Client {
        self.client_of(self.servers.values().cloned().collect())
    }

    /// Asks one master something of a drill.
    pub async fn ask(&self, name: &str, request: &DrillRequest) -> Result<DrillView, ClientError> {
        let mut client = self.client(name);
        within(ANSWER_WITHIN, client.post::<_, DrillView>("/v1/drill", request))
            .await
            .map(|answer| answer.value)
    }

    /// Asks one master how it is.
    pub async fn view(&self, name: &str) -> Result<DrillView, ClientError> {
        let mut client = self.client(name);
        within(ANSWER_WITHIN, client.get::<DrillView>("/v1/drill", ""))
            .await
            .map(|answer| answer.value)
    }

    /// Asks all masters the same, at once.
    pub async fn ask_all(
        &self,
        request: &DrillRequest,
    ) -> Vec<(String, Result<DrillView, ClientError>)> {
        let asked = self.names().into_iter().map(|name| async move {
            let answer = self.ask(&name, request).await;
            (name, answer)
        });
        futures::future::join_all(asked).await
    }
}

/// Waits for an answer until a deadline; after that the request's outcome is unknown.
pub async fn within<T>(
    patience: Duration,
    asked: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    match tokio::time::timeout(patience, asked).await {
        Ok(answer) => answer,
        Err(_) => {
            let message = format!("no answer within {} ms", patience.as_millis());
            Err(ClientError::Refused { failure: ApiError::new(ApiErrorCode::Unknown, message) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_not_answered_in_time_is_unknown() {
        let late =
            within(Duration::from_millis(1), std::future::pending::<Result<(), ClientError>>())
                .await;
        let error = late.expect_err("no master answers");
        assert!(error.to_string().contains("no answer within 1 ms"), "{error}");
        assert!(
            matches!(error, ClientError::Refused { failure } if failure.code == ApiErrorCode::Unknown)
        );
    }
}
