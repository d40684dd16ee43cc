//! The driver for OpenStack.
//!
//! Nova creates a server for every request, so this driver never repeats a creation. Once the
//! request may have arrived, a failure is `Unknown` until Nova says what became of the server.
//!
//! A tag of Nova has at most 60 characters and no slash. The server's tag therefore names only the
//! cluster, for filtering, and its metadata holds the full tag.

mod login;
mod profile;
mod session;
#[cfg(test)]
mod tests;

use super::remote::{self, Cache, TAG_LABEL, items, text};
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use base64::prelude::{BASE64_STANDARD, Engine};
use login::Login;
use profile::{Profile, Resource};
use saltern_modules::{Host, HostMut};
use saltern_wire::cloud::Instance;
use saltern_wire::{ClusterId, Value};
use serde_json::json;
use session::{GLANCE, NEUTRON, NOVA, Session, is_deleted, is_not_found, parse_answer};
use std::path::Path;

/// One project in one region of an OpenStack cloud.
pub(crate) struct OpenStack {
    provider: Settings,
    /// The name of an entry in `clouds.yaml`.
    cloud: Option<String>,
    session: Cache<(), Session>,
    ids: Cache<(Resource, String), String>,
}

impl Configure for OpenStack {
    const KEYS: &'static [Key] = &[
        // The driver masks the password itself. Masking all of `auth` would also hide words such as
        // "default" in the provider's messages.
        Key::provider("auth"),
        Key::provider("auth_type"),
        Key::provider("cacert"),
        Key::provider("cloud"),
        Key::provider("identity_api_version"),
        Key::provider("interface"),
        Key::provider("region_name"),
        Key::provider("verify"),
        Key::profile("auto_ip"),
        Key::profile("key_name"),
        Key::profile("ssh_key_name"),
        Key::profile("network"),
        Key::profile("nics"),
        Key::profile("security_groups"),
        Key::profile("boot_from_volume"),
        Key::profile("terminate_volume"),
        Key::map("image"),
        Key::map("size"),
        Key::map("flavor"),
        Key::map("availability_zone"),
        Key::map("config_drive"),
        Key::map("meta"),
        Key::map("volume_size"),
    ];
    const TAKES_USER_DATA: bool = true;
    // A compute host builds ten servers at a time by default.
    const PARALLEL_MAX: usize = 10;

    fn configure(provider: &Settings, _state_dir: &Path) -> Result<Self, ConfigError> {
        let cloud: Option<String> = provider.get("cloud")?;
        if cloud.is_none() {
            Login::new(provider)?;
        }
        Ok(Self { provider: provider.clone(), cloud, session: Cache::new(), ids: Cache::new() })
    }

    fn profile(&self, machine: &Settings) -> Result<Profile, ConfigError> {
        Profile::new(machine)
    }
}

impl Driver for OpenStack {
    type Profile = Profile;

    fn create_is_idempotent(&self) -> bool {
        false
    }

    fn listing_can_lag(&self) -> bool {
        true
    }

    fn list(&self, host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        let tag = cluster_tag(cluster);
        let servers =
            self.session(host)?.list(host, NOVA, "servers/detail", Some(("tags", &tag)))?;

        let instances = servers.iter().filter(|server| !is_deleted(server)).filter_map(|server| {
            let instance = remote::labelled(text(&server["id"]), &server["metadata"], cluster)?;
            Some(with_details(instance, server))
        });
        Ok(instances.collect())
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        let session = self.session(host)?;
        let mut server = profile.resolve(|resource, name| self.find_id(host, resource, name))?;
        server["name"] = machine.name.to_string().into();
        server["tags"] = json!([cluster_tag(machine.tag.cluster)]);
        server["metadata"] = remote::labels(machine, &profile.metadata).into();
        if let Some(user_data) = &machine.user_data {
            server["user_data"] = BASE64_STANDARD.encode(user_data).into();
        }

        // Nova quotes the request if it does not match the schema.
        let body = json!({"server": server});
        let response = session.send(host, NOVA, "POST", "servers", Some(&body))?;
        let answer = parse_answer(&response, &[&session.token, text(&server["user_data"])])?;
        let id = answer["server"]["id"].as_str();
        let id = id.ok_or_else(|| remote::failure(&response, None, &[]))?;

        self.complete(host, &machine.instance(id, "build"), machine, profile)
    }

    /// Waits for the build, because Nova accepts a server before it has found a host for it.
    fn complete(
        &self,
        host: &HostMut,
        instance: &Instance,
        _machine: &NewMachine,
        _profile: &Profile,
    ) -> Result<Instance, DriverError> {
        let session = self.session(host)?;
        let server = remote::wait_until(host, &instance.id, "built", || {
            let server = session.server(host, &instance.id)?;
            Ok(server.filter(|server| !matches!(text(&server["status"]), "BUILD" | "")))
        })?;
        if server["status"] != "ERROR" {
            return Ok(with_details(instance.clone(), &server));
        }

        // A server that has never run holds no data, and would block the next attempt.
        let fault = text(&server["fault"]["message"]).trim();
        let message = format!("the server {} has failed: {fault}", instance.id);
        if server.get("OS-SRV-USG:launched_at").is_some_and(Value::is_null) {
            self.destroy(host, instance).map_err(|error| {
                DriverError::Unknown(format!("{message}; it cannot be deleted: {error}"))
            })?;
        }
        Err(DriverError::Refused(message))
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        let session = self.session(host)?;
        let path = format!("servers/{}", instance.id);
        let response = session.send(host, NOVA, "DELETE", &path, None)?;
        if is_not_found(&response) {
            return Ok(());
        }
        parse_answer(&response, &[&session.token])?;

        remote::wait_until(host, &instance.id, "deleted", || {
            Ok(session.server(host, &instance.id)?.is_none().then_some(()))
        })
    }

    fn start(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, "os-start", "running")
    }

    fn stop(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, "os-stop", "stopped")
    }
}

impl OpenStack {
    /// Returns the session of this job, and logs in if there is none yet.
    fn session(&self, host: &Host) -> Result<Session, DriverError> {
        self.session.get((), || match &self.cloud {
            Some(cloud) => Login::from_file(host, cloud, &self.provider)?.open(host),
            None => Login::new(&self.provider)?.open(host),
        })
    }

    /// Returns the id of the `resource` whose name or id is `name`.
    fn find_id(&self, host: &Host, resource: Resource, name: &str) -> Result<String, DriverError> {
        if is_uuid(name) {
            return Ok(name.into());
        }
        let (kind, service, filter) = match resource {
            // The id of a flavor can be any text, so a filter by name could miss it.
            Resource::Flavor => ("flavor", NOVA, None),
            Resource::Image => ("image", GLANCE, Some(("name", name))),
            Resource::Network => ("network", NEUTRON, Some(("name", name))),
        };

        self.ids.get((resource, name.into()), || {
            let found = self.session(host)?.list(host, service, &format!("{kind}s"), filter)?;
            let matching = found.iter().filter(|item| item["name"] == name || item["id"] == name);
            remote::only_id(kind, name, matching.map(|item| text(&item["id"])))
        })
    }

    /// Requests `action` for `instance`, and waits until Nova reports the state `goal`.
    fn change_state(
        &self,
        host: &Host,
        instance: &Instance,
        action: &str,
        goal: &str,
    ) -> Result<Instance, DriverError> {
        let session = self.session(host)?;
        let id = &instance.id;

        // Nova refuses an action during another task, which may be an earlier attempt of this one.
        let idle = || {
            let server = session.server(host, id)?;
            let server = server.filter(|server| server["OS-EXT-STS:task_state"].is_null());
            Ok(server.map(|server| with_details(instance.clone(), &server)))
        };
        if remote::wait_until(host, id, "idle", idle)?.state != goal {
            let path = format!("servers/{id}/action");
            let response = session.send(host, NOVA, "POST", &path, Some(&json!({action: null})))?;
            parse_answer(&response, &[&session.token])?;
        }

        remote::wait_until(host, id, goal, || Ok(idle()?.filter(|current| current.state == goal)))
    }
}

/// Returns the tag of Nova that all servers of `cluster` have.
fn cluster_tag(cluster: ClusterId) -> String {
    format!("{TAG_LABEL}-{cluster}")
}

/// Returns whether `text` is a UUID with hyphens.
fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.chars().all(|character| character == '-' || character.is_ascii_hexdigit())
}

/// Returns `instance` with the state, image, size and addresses of Nova's `server`.
fn with_details(instance: Instance, server: &Value) -> Instance {
    let addresses = |kind: &str| {
        let networks = server["addresses"].as_object().into_iter().flat_map(|all| all.values());
        networks
            .flat_map(items)
            .filter(|address| address["OS-EXT-IPS:type"] == kind)
            .map(|address| text(&address["addr"]).to_owned())
            .collect()
    };

    Instance {
        state: match text(&server["status"]) {
            "ACTIVE" => "running".into(),
            "SHUTOFF" => "stopped".into(),
            other => other.to_lowercase(),
        },
        image: server["image"]["id"].as_str().map(Into::into),
        size: server["flavor"]["original_name"].as_str().map(Into::into),
        private_ips: addresses("fixed"),
        public_ips: addresses("floating"),
        ..instance
    }
}
