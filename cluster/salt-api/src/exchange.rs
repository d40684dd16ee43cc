//! One request and its response: the caller's token, the body, the commands and their warnings.

use crate::command::{Action, Command, Credentials, Envelope, Mode, parse_login};
use crate::native::{Native, NativeApi, internal};
use crate::reply::{Failure, check_accept, check_result_size, encode, header_text};
use crate::{body, jobs, runners};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use saltern_api_types::endpoints::{LogOut, ShowCaller};
use saltern_api_types::login::LoginRequest;
use saltern_api_types::web_request::{FORM, media_type};
use saltern_config::salt_api::SaltApiConfig;
use saltern_system::panic;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use saltern_wire::{Map, Value};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The header that carries the token.
pub(crate) const TOKEN_HEADER: &str = "x-auth-token";

/// The header for the warnings that Salt's shapes have no place for.
pub(crate) const WARNING_HEADER: &str = "saltern-warning";

/// The maximum number of warnings in a response. Proxies often allow only 4 KiB of headers.
const WARNINGS_MAX: usize = 5;

/// The length to which a warning is cut.
const WARNING_CHARS_MAX: usize = 400;

/// The size up to which a body is parsed at once, in bytes. Nearly all commands are smaller.
const SMALL_BODY_BYTES_MAX: usize = 1024;

/// The state that all routes share.
#[derive(Clone)]
pub(crate) struct Server {
    pub api: Arc<NativeApi>,
    pub config: Arc<SaltApiConfig>,
    /// The single permit to parse a large body.
    pub parser: Arc<Semaphore>,
}

/// A request in progress. Extracting it fails if a browser has sent the request for a site that is
/// not allowed, or if the client would not accept the response.
pub(crate) struct Exchange {
    pub config: Arc<SaltApiConfig>,
    pub headers: HeaderMap,
    /// The client's access to the API, without any token.
    pub anonymous: Native,
    warnings: Vec<String>,
    parser: Arc<Semaphore>,
    /// The permit of a large body. It is kept between the steps of parsing, so that only raw bodies
    /// wait for it.
    permit: Option<OwnedSemaphorePermit>,
}

impl FromRequestParts<Server> for Exchange {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, server: &Server) -> Result<Self, Failure> {
        let origin = header_text(&parts.headers, "origin").unwrap_or_default();
        if (server.api.is_cross_site)(&parts.headers) && !server.config.allows_origin(origin) {
            let message = "salt-api refuses requests from other sites; serve the web application \
                           with `salt_api.app`, or list its origin in `salt_api.cors_origins`";
            return Err(Failure::new(StatusCode::FORBIDDEN, message));
        }
        let has_query = parts.uri.query().is_some_and(|query| !query.is_empty());
        if has_query && !parts.uri.path().starts_with("/hook") {
            return Err(Failure::invalid(
                "this route takes no query; put options in the body, and a token in X-Auth-Token",
            ));
        }
        if !parts.uri.path().starts_with("/events") {
            check_accept(&parts.headers)?;
        }

        Ok(Self {
            config: Arc::clone(&server.config),
            headers: parts.headers.clone(),
            anonymous: Native::new(Arc::clone(&server.api), &parts.extensions),
            warnings: Vec::new(),
            parser: Arc::clone(&server.parser),
            permit: None,
        })
    }
}

impl Exchange {
    /// Returns the access with the token in the request's header. Fails if there is none. The API
    /// checks the token in each call.
    pub fn caller(&self) -> Result<Native, Failure> {
        let token = header_text(&self.headers, TOKEN_HEADER).ok_or_else(|| {
            let message = "the request has no token; send the one from POST /login in X-Auth-Token";
            Failure::new(StatusCode::UNAUTHORIZED, message)
        })?;
        Ok(self.anonymous.with_token(token))
    }

    /// Reads `body`. If it may exceed the limit for anonymous clients, the token is checked first.
    /// Any other body that is not small counts towards the rate limits before it can be parsed.
    pub async fn read(&self, body: Body) -> Result<Bytes, Failure> {
        let length = body.size_hint().upper();
        if length.is_none_or(|length| length > body::ANONYMOUS_BYTES_MAX as u64)
            && let Ok(caller) = self.caller()
        {
            caller.get(ShowCaller).await?;
            return body::read(body, API_BODY_BYTES_MAX).await;
        }

        let bytes = body::read(body, body::ANONYMOUS_BYTES_MAX).await;
        if !bytes.as_ref().is_ok_and(|bytes| bytes.len() <= SMALL_BODY_BYTES_MAX) {
            self.count_request().await?;
        }
        bytes
    }

    /// Reads `body`, and parses it into one mapping per command.
    pub async fn mappings(&mut self, body: Body) -> Result<Vec<Map>, Failure> {
        let media_type = self.media_type();
        let bytes = self.read(body).await?;
        if bytes.len() > SMALL_BODY_BYTES_MAX {
            self.permit = Some(Arc::clone(&self.parser).acquire_owned().await.map_err(internal)?);
        }
        self.parse(move || body::parse(&media_type, &bytes)).await
    }

    /// Reads the `body` of a request to sign in.
    pub async fn login_request(&mut self, body: Body) -> Result<LoginRequest, Failure> {
        let mappings = self.mappings(body).await?;
        self.permit = None;
        let (request, warnings) = self.count_failure(parse_login(mappings)).await?;
        self.warnings.extend(warnings);
        Ok(request)
    }

    /// Runs the commands in `mappings` in order, and returns their results. None of them runs if
    /// one cannot be parsed. The first failure ends the request.
    pub async fn run(&mut self, mappings: Vec<Map>) -> Result<Vec<Value>, Failure> {
        let envelope =
            Envelope { is_form: self.media_type() == FORM, has_token: self.caller().is_ok() };
        let config = Arc::clone(&self.config);
        let parse = move |options| Command::parse(options, envelope, config.clients());
        let commands: Vec<Command> =
            self.parse(move || mappings.into_iter().map(parse).collect()).await?;
        self.permit = None;

        let count = commands.len();
        let mut results = Vec::new();
        let mut bytes = 0;
        for (index, command) in commands.into_iter().enumerate() {
            let with_progress = |mut failure: Failure| {
                if index > 0 {
                    failure.message += &format!(" (the first {index} of {count} commands ran)");
                }
                failure
            };

            check_result_size(bytes).map_err(with_progress)?;
            let entries = self.run_with_credentials(command).await.map_err(with_progress)?;
            if index + 1 < count {
                bytes += entries.iter().map(counted_bytes).sum::<usize>();
            }
            results.extend(entries);
        }
        Ok(results)
    }

    /// Builds the successful response with `value`.
    pub fn reply(&self, value: &Value) -> Response {
        let mut response = encode(&self.headers, value);
        for warning in self.warnings.iter().take(WARNINGS_MAX) {
            let text = format!("{warning:.WARNING_CHARS_MAX$}");
            let text = text.replace(|character: char| !character.is_ascii_graphic(), " ");
            if let Ok(text) = HeaderValue::try_from(text) {
                response.headers_mut().append(WARNING_HEADER, text);
            }
        }
        response
    }

    /// Passes on the `result` of parsing. A request that fails there never reaches the API, so it
    /// is counted towards the rate limits here.
    async fn count_failure<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        if result.is_err() {
            self.count_request().await?;
        }
        result
    }

    async fn count_request(&self) -> Result<(), Failure> {
        let caller = self.caller().unwrap_or_else(|_| self.anonymous.clone());
        Ok(caller.count_request().await?)
    }

    /// Runs `work`, which parses the body. Large bodies take turns on one blocking thread, where
    /// they cannot delay the master's other requests.
    async fn parse<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let Some(permit) = self.permit.take() else { return self.count_failure(work()).await };
        let task = panic::spawn_blocking(move || (work(), permit));
        let (result, permit) = task.await.map_err(internal)?;
        self.permit = Some(permit);
        result
    }

    fn media_type(&self) -> String {
        media_type(header_text(&self.headers, "content-type").unwrap_or_default())
    }

    /// Runs one command. If it has a password, the user is signed in only for this command.
    async fn run_with_credentials(&mut self, command: Command) -> Result<Vec<Value>, Failure> {
        let caller = match &command.credentials {
            None => self.count_failure(self.caller()).await?,
            Some(Credentials::Token(token)) => self.anonymous.with_token(token),
            Some(Credentials::Password(request)) => {
                let login = self.anonymous.log_in(request).await?;
                self.anonymous.with_token(&login.token)
            }
        };

        // A response has room for only a few warnings, and those about the result matter more.
        let result = self.perform(&caller, &command.action, command.mode).await;
        self.warnings.extend(command.warnings);

        // A login that stays behind is harmless, because its secret never leaves this function.
        if matches!(command.credentials, Some(Credentials::Password(_)))
            && let Err(error) = caller.post(LogOut).await
        {
            tracing::debug!(%error, "cannot end the login of a salt-api command");
        }
        result
    }

    async fn perform(
        &mut self,
        caller: &Native,
        action: &Action,
        mode: Mode,
    ) -> Result<Vec<Value>, Failure> {
        match action {
            Action::Job(request) => jobs::run(caller, request, mode, &mut self.warnings).await,
            Action::Runner(call) => {
                Ok(vec![runners::run(caller, call, mode, &self.config, &mut self.warnings).await?])
            }
        }
    }
}
