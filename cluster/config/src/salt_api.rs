//! The options of the compatible salt-api. They have the names of those of Salt's `rest_cherrypy`.

use crate::values::Port;
use saltern_wire::Value;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// The port that Salt's documentation and clients assume.
const PORT_DEFAULT: u16 = 8000;

/// The first segments of the API's own paths.
const ROUTES: [&str; 11] =
    ["events", "hook", "jobs", "keys", "login", "logout", "minions", "run", "stats", "token", "ws"];

/// The value of the key `salt_api`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SaltApiConfig {
    /// Whether the listener speaks plain HTTP.
    pub disable_ssl: bool,
    /// The PEM file of the listener's certificate chain, or `None` for that of the web UI.
    pub ssl_crt: Option<PathBuf>,
    /// The PEM file of that certificate's key.
    pub ssl_key: Option<PathBuf>,
    /// The HTML file of a web application.
    pub app: Option<PathBuf>,
    /// The directory with the other files of that application.
    #[serde(rename = "static")]
    pub static_dir: Option<PathBuf>,
    /// The options of SaltGUI, without their prefix `saltgui_`.
    pub saltgui: saltern_wire::Map,
    /// The other origins whose web pages may call salt-api, exactly as browsers spell them.
    pub cors_origins: Vec<String>,
    host: Option<IpAddr>,
    port: Option<Port>,
    app_path: Option<String>,
    static_path: Option<String>,
    clients: Option<Vec<SaltClient>>,
    extra_perms: BTreeMap<String, Vec<Value>>,
}

/// The way in which salt-api runs a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SaltClient {
    /// Runs a job and waits for its returns.
    Local,
    /// Starts a job.
    LocalAsync,
    /// Runs a job on a few minions at a time.
    LocalBatch,
    /// Runs a job on a few of the targeted minions.
    LocalSubset,
    /// Calls a runner and waits for its result.
    Runner,
    /// Starts a runner.
    RunnerAsync,
    /// Calls a wheel function and waits for its result.
    Wheel,
    /// Starts a wheel function.
    WheelAsync,
}

impl SaltClient {
    /// All clients.
    pub const ALL: [Self; 8] = [
        Self::Local,
        Self::LocalAsync,
        Self::LocalBatch,
        Self::LocalSubset,
        Self::Runner,
        Self::RunnerAsync,
        Self::Wheel,
        Self::WheelAsync,
    ];
}

impl SaltApiConfig {
    /// Returns the address to listen on, for a master whose other ports are on `interface`.
    pub fn address(&self, interface: IpAddr) -> SocketAddr {
        let port = self.port.map_or(PORT_DEFAULT, |port| port.0);
        SocketAddr::new(self.host.unwrap_or(interface), port)
    }

    /// Returns the path of the URL at which `app` is served.
    pub fn app_path(&self) -> &str {
        self.app_path.as_deref().unwrap_or("/app")
    }

    /// Returns the path of the URL below which the static files are served.
    pub fn static_path(&self) -> &str {
        self.static_path.as_deref().unwrap_or("/static")
    }

    /// Returns the clients that commands may use.
    pub fn clients(&self) -> &[SaltClient] {
        self.clients.as_deref().unwrap_or(&SaltClient::ALL)
    }

    /// Returns the entries that a login with `provider` lists in `perms` beside the user's
    /// permissions. They grant nothing.
    pub fn extra_perms(&self, provider: &str) -> &[Value] {
        self.extra_perms.get(provider).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns whether web pages at `origin` may call salt-api, although that is another site.
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.cors_origins.iter().any(|listed| listed == origin)
    }

    /// Returns the first problem with the options and its remedy, or `None` if they are valid.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.ssl_crt.is_some() != self.ssl_key.is_some() {
            return Some("`ssl_crt` and `ssl_key` belong together; set both".into());
        }
        if self.disable_ssl && self.ssl_crt.is_some() {
            return Some("`disable_ssl` and `ssl_crt` exclude each other; remove one".into());
        }
        let files = [&self.ssl_crt, &self.ssl_key, &self.app, &self.static_dir];
        if let Some(file) = files.into_iter().flatten().find(|file| file.is_relative()) {
            return Some(format!("the path {} is relative; begin it with /", file.display()));
        }
        if let Some(origin) = self.cors_origins.iter().find(|origin| !is_origin(origin)) {
            return Some(format!(
                "`cors_origins` cannot have {origin:?}; write each origin in lower case, without a \
                 wildcard, a path or a default port, such as https://gui.example.org:8443"
            ));
        }
        let mut providers = self.extra_perms.keys();
        if let Some(name) = providers.find(|name| !matches!(name.as_str(), "ldap" | "pam")) {
            return Some(format!("`extra_perms` cannot have {name:?}; use ldap or pam"));
        }

        for (name, file, path) in
            [("app", &self.app, &self.app_path), ("static", &self.static_dir, &self.static_path)]
        {
            let Some(path) = path else { continue };
            if file.is_none() {
                return Some(format!("`{name}_path` has no effect without `{name}`; set both"));
            }
            if !is_free_path(path) || self.app_path() == self.static_path() {
                return Some(format!(
                    "`{name}_path` cannot be {path:?}; use a slash and one word that no other \
                     route has, such as /{name}"
                ));
            }
        }
        None
    }
}

/// Returns whether `text` has the form in which browsers send the header `Origin`.
fn is_origin(text: &str) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.:[]".contains(&byte);
    [("https://", ":443"), ("http://", ":80")].into_iter().any(|(scheme, default_port)| {
        text.strip_prefix(scheme).is_some_and(|host| {
            !host.is_empty() && host.bytes().all(is_plain) && !host.ends_with(default_port)
        })
    })
}

/// Returns whether `path` has one plain segment, which is not one of the API's.
fn is_free_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    path.strip_prefix('/').is_some_and(|word| {
        !word.is_empty() && word.bytes().all(is_plain) && !ROUTES.contains(&word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_cannot_be_obeyed_are_refused() {
        for (yaml, expected) in [
            ("{ssl_crt: /a}", "`ssl_crt` and `ssl_key` belong together; set both"),
            ("{ssl_crt: /a, ssl_key: /b, disable_ssl: true}", "exclude each other; remove one"),
            ("{static: files}", "the path files is relative"),
            ("{app_path: /gui}", "`app_path` has no effect without `app`"),
            ("{app: /a, app_path: /login}", "use a slash and one word that no other route has"),
            ("{app: /a, app_path: /static}", "`app_path` cannot be \"/static\""),
            ("{static: /a, static_path: '/{x'}", "`static_path` cannot be"),
            ("{extra_perms: {auto: [a.b]}}", "`extra_perms` cannot have \"auto\""),
            ("{cors_origins: ['*']}", "`cors_origins` cannot have \"*\""),
            ("{cors_origins: ['null']}", "`cors_origins` cannot have"),
            ("{cors_origins: ['https://*.example.org']}", "without a wildcard"),
            ("{cors_origins: ['https://example.org/']}", "a path or a default port"),
            ("{cors_origins: ['https://example.org:443']}", "a path or a default port"),
        ] {
            let value = saltern_wire::value::from_yaml(yaml).unwrap();
            let problem = SaltApiConfig::deserialize(value).unwrap().problem().expect(yaml);
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
