//! Sends the requests for signing in, which must not be repeated like other requests.
//!
//! A directory locks an account after a few wrong passwords, and a device code can be redeemed only
//! once. These requests therefore go to one master at a time, and to each at most once.

use crate::connect::{self, ApiRequest};
use crate::{AttemptError, Client, ClientError, decode_response, encode, summarize_errors};
use saltern_api_types::Answer;
use saltern_api_types::ApiErrorCode::{Denied, NoQuorum, Unavailable};
use saltern_api_types::endpoints::Call;
use serde::de::DeserializeOwned;

impl Client {
    /// Sends `call`, which may hold a password, and decodes the response.
    ///
    /// The next server is tried only if the request was not sent, or if a master responds that it
    /// lacks a quorum or cannot reach the identity provider. Any other failure is returned.
    pub async fn send_credentials<T: DeserializeOwned>(
        &mut self,
        call: impl Into<Call<Answer<T>>>,
    ) -> Result<Answer<T>, ClientError> {
        let api_request =
            ApiRequest { deadline: self.deadline, ..ApiRequest::new(encode(call.into())?) };

        let mut tried = Vec::new();
        for _ in 0..self.servers.len() {
            let server = &self.servers[self.current];
            let attempt =
                async { decode_response(connect::send(server, &api_request).await?).await };
            let error = match attempt.await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let may_try_next = match &error {
                AttemptError::Unreachable { sent, .. } => !sent,
                AttemptError::Refused(failure) => matches!(failure.code, NoQuorum | Unavailable),
                AttemptError::Malformed(_) => false,
            };

            // A master without a quorum may have used up a one-time password. The summary then has
            // that master's error code, so that the failure does not look like a wrong password.
            let is_denied = matches!(&error, AttemptError::Refused(it) if it.code == Denied);
            let may_be_used_up = tried.iter().any(|(_, earlier): &(String, AttemptError)| {
                matches!(earlier, AttemptError::Refused(failure) if failure.code == NoQuorum)
            });
            if !(may_try_next || (is_denied && may_be_used_up)) {
                tried.clear();
            }

            tried.push((server.to_string(), error));
            if !may_try_next {
                break;
            }
            self.skip_current_server();
        }
        Err(summarize_errors(tried, None))
    }
}
