//! Requests to the services of an OpenStack cloud, after the login.

use crate::driver::DriverError;
use crate::drivers::remote::{self, Request, Trust, items, text};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_modules::Host;
use saltern_modules::http::Response;
use saltern_wire::{Decoder, Value};

/// The first version of Nova's API that tags a server while creating it. It came with Pike in 2017.
const MICROVERSION: &str = "compute 2.52";

/// A service in Keystone's catalog.
#[derive(Clone, Copy)]
pub(super) struct Service {
    kind: &'static str,
    /// The end of the service's URL, which catalogs may omit.
    version: &'static str,
}

pub(super) const NOVA: Service = Service { kind: "compute", version: "" };
pub(super) const GLANCE: Service = Service { kind: "image", version: "/v2" };
pub(super) const NEUTRON: Service = Service { kind: "network", version: "/v2.0" };

/// A token, and the endpoints at which it is used. It lasts for one job.
#[derive(Clone)]
pub(super) struct Session {
    pub token: String,
    /// The service type and URL of each endpoint that has the provider's region and interface.
    pub endpoints: Vec<(String, String)>,
    pub trust: Trust,
}

impl Session {
    /// Sends one request, and returns the response whatever its status is.
    pub fn send(
        &self,
        host: &Host,
        service: Service,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, DriverError> {
        let mut request = Request::new(method, &format!("{}/{path}", self.url(service)?))
            .header("X-Auth-Token", &self.token)
            .header("Accept", "application/json")
            .header("OpenStack-API-Version", MICROVERSION);
        if let Some(body) = body {
            request = request.json(body);
        }
        request.send(host, &self.trust)
    }

    /// Returns the items of all pages of the collection at `path`, such as `servers/detail`.
    pub fn list(
        &self,
        host: &Host,
        service: Service,
        path: &str,
        filter: Option<(&str, &str)>,
    ) -> Result<Vec<Value>, DriverError> {
        let collection = path.trim_end_matches("/detail");

        remote::all_pages(|marker| {
            let query: Vec<String> = filter
                .into_iter()
                .chain(marker.as_deref().map(|marker| ("marker", marker)))
                .map(|(name, value)| {
                    format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
                })
                .collect();
            let path = format!("{path}?{}", query.join("&"));
            let page = remote::retry(host, || {
                let response = self.send(host, service, "GET", &path, None)?;
                let page = parse_answer(&response, &[&self.token])?;
                if !page[collection].is_array() {
                    return Err(remote::failure(&response, None, &[]));
                }
                Ok(page)
            })?;

            // The link itself is not followed, because behind a proxy it often names another host.
            let links = items(&page[format!("{collection}_links")]);
            let has_next =
                page["next"].is_string() || links.iter().any(|link| link["rel"] == "next");
            let found = items(&page[collection]);
            let next = found.last().filter(|_| has_next).map(|last| text(&last["id"]).into());
            Ok((found.to_vec(), next))
        })
    }

    /// Returns the description of the server `id`, or `None` if it has been deleted.
    pub fn server(&self, host: &Host, id: &str) -> Result<Option<Value>, DriverError> {
        remote::retry(host, || {
            let response = self.send(host, NOVA, "GET", &format!("servers/{id}"), None)?;
            if is_not_found(&response) {
                return Ok(None);
            }
            let server = parse_answer(&response, &[&self.token])?["server"].clone();
            Ok(Some(server).filter(|server| !is_deleted(server)))
        })
    }

    /// Returns the URL of `service`. Fails unless the catalog has exactly one.
    fn url(&self, service: Service) -> Result<String, DriverError> {
        let Service { kind, version } = service;
        let endpoints = self.endpoints.iter().filter(|(other, _)| other == kind);
        let mut urls: Vec<&str> = endpoints.map(|(_, url)| url.trim_end_matches('/')).collect();
        urls.dedup();

        let [url] = urls[..] else {
            return Err(DriverError::Refused(format!(
                "the catalog has {} matching endpoints of the {kind} service; check region_name \
                 and interface",
                urls.len()
            )));
        };
        Ok(format!("{}{version}", url.strip_suffix(version).unwrap_or(url)))
    }
}

/// Returns whether Nova describes `server` as deleted. A soft-deleted server is powered off.
pub(super) fn is_deleted(server: &Value) -> bool {
    matches!(text(&server["status"]), "DELETED" | "SOFT_DELETED")
}

/// Returns whether Nova itself says that a server does not exist. A gateway's 404 does not count.
pub(super) fn is_not_found(response: &Response) -> bool {
    response.status == 404 && json_body(response)["itemNotFound"].is_object()
}

/// Returns the JSON body of a successful response, or null if it has none.
///
/// Fails with the service's message, from which `secrets` are removed.
pub(super) fn parse_answer(response: &Response, secrets: &[&str]) -> Result<Value, DriverError> {
    let body = json_body(response);
    if (200..300).contains(&response.status) {
        return Ok(body);
    }

    // Most services wrap the message in an object that is named after the kind of error.
    let wrapped = body.as_object().into_iter().flat_map(|fields| fields.values());
    let message = wrapped.chain([&body]).find_map(|error| error["message"].as_str());
    Err(remote::failure(response, message, secrets))
}

/// Returns the body of `response`, or null if it is not JSON.
fn json_body(response: &Response) -> Value {
    Decoder::RETURN.json(&response.body).unwrap_or_default()
}
