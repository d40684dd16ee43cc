//! Parses and validates the entries of `gitfs_remotes` and `git_pillar`.

use super::written::WrittenEntry;
use saltern_wire::files::{Environment, split_path};
use saltern_wire::{Map, Value};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// An entry of `gitfs_remotes` or `git_pillar` in Salt's format: a string, optionally with a list
/// of options.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "WrittenEntry")]
pub struct RemoteEntry {
    /// The string of the entry: `URL` in `gitfs_remotes`, and `BRANCH URL` in `git_pillar`.
    head: String,
    options: RemoteOptions,
}

/// A validated git remote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// The URL of the repository. It never contains a password.
    pub url: String,
    /// The options for accessing the repository and serving its files.
    pub options: RemoteOptions,
}

/// The options of one git remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteOptions {
    /// The name that is shown for the remote instead of its URL.
    pub name: Option<String>,
    /// The branch or tag that serves the environment `base`. The default is `master`, or `main` if
    /// there is no `master`.
    pub base: Option<String>,
    /// The directory of the repository that is served.
    pub root: Option<String>,
    /// The path under `salt://` at which the served directory appears.
    pub mountpoint: Option<String>,
    /// The environments that have their own ref, root or mountpoint.
    pub saltenv: BTreeMap<Environment, Location>,
    /// Whether the remote serves only `base` and the environments in `saltenv`.
    pub disable_saltenv_mapping: bool,
    /// Globs of the environments that the remote may serve.
    pub saltenv_whitelist: Option<Vec<String>>,
    /// Globs of the environments that the remote must not serve.
    pub saltenv_blacklist: Option<Vec<String>>,
    /// The kinds of refs that become environments. The default is branches only.
    pub ref_types: Option<Vec<RefType>>,
    /// The environment that the branch serves. Valid only in `git_pillar`.
    pub env: Option<Environment>,
    /// The user for HTTPS.
    pub user: Option<String>,
    /// The name of the secret that holds the password for HTTPS.
    pub password_secret: Option<String>,
    /// Whether the password may be sent over plain HTTP.
    pub insecure_auth: bool,
    /// Whether the server's certificate is verified. The default is `true`.
    pub ssl_verify: Option<bool>,
    /// A file with the CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The name of the secret that holds the private key for SSH.
    pub privkey_secret: Option<String>,
    /// The server's public keys, in the format of `ssh-keyscan`. They are trusted in addition to
    /// those in `/etc/ssh/ssh_known_hosts`.
    pub known_hosts: Option<String>,
}

/// The location of one environment's files in a git remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Location {
    /// The branch or tag.
    #[serde(rename = "ref")]
    pub reference: Option<String>,
    /// The directory to serve, overriding the remote's `root`.
    pub root: Option<String>,
    /// The path under `salt://`, overriding the remote's `mountpoint`.
    pub mountpoint: Option<String>,
}

/// An item of `ref_types`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefType {
    /// Branches (`refs/heads/`).
    Branch,
    /// Tags (`refs/tags/`).
    Tag,
}

impl TryFrom<WrittenEntry> for RemoteEntry {
    type Error = String;

    fn try_from(WrittenEntry(value): WrittenEntry) -> Result<Self, String> {
        if let Some(head) = value.as_str() {
            return Ok(Self { head: head.into(), options: RemoteOptions::default() });
        }

        let only = value.as_object().filter(|map| map.len() == 1).and_then(|map| map.iter().next());
        let (head, options) = only.ok_or(
            "invalid git remote; write a URL, or a URL followed by a colon and a list of options",
        )?;
        let options = merge_lists(options);
        if let Some(key) =
            ["password", "privkey"].into_iter().find(|key| options.get(key).is_some())
        {
            return Err(format!(
                "a git remote cannot have `{key}` in the configuration file, because every master \
                 needs it; store it with `saltern secret set NAME` and write `{key}_secret: \
                 NAME`"
            ));
        }

        let options = serde_json::from_value(options);
        Ok(Self {
            head: head.clone(),
            options: options.map_err(|error| error.to_string().replace("field", "option"))?,
        })
    }
}

/// Recursively converts Salt's lists of single-key maps, such as `[{a: 1}, {b: 2}]`, into plain
/// maps. Other values are unchanged.
fn merge_lists(value: &Value) -> Value {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    if items.is_empty() || !items.iter().all(Value::is_object) {
        return value.clone();
    }
    let pairs = items.iter().filter_map(Value::as_object).flatten();
    pairs.map(|(key, value)| (key.clone(), merge_lists(value))).collect::<Map>().into()
}

impl RemoteEntry {
    /// Converts an entry of `gitfs_remotes` into a remote. `defaults` holds the global options,
    /// such as `gitfs_base`, which apply where the entry sets none.
    ///
    /// Fails if the entry has the option `env`, or if its URL or options are invalid.
    pub fn for_files(self, defaults: RemoteOptions) -> Result<Remote, String> {
        if self.options.env.is_some() {
            return Err("the option `env` is only valid in git_pillar; in gitfs_remotes, use \
                        `saltenv`"
                .into());
        }

        let options = RemoteOptions {
            base: self.options.base.or(defaults.base),
            root: self.options.root.or(defaults.root),
            mountpoint: self.options.mountpoint.or(defaults.mountpoint),
            saltenv_whitelist: self.options.saltenv_whitelist.or(defaults.saltenv_whitelist),
            saltenv_blacklist: self.options.saltenv_blacklist.or(defaults.saltenv_blacklist),
            ..self.options
        };
        Remote::new(&self.head, options)
    }

    /// Converts an entry of `git_pillar`, written as `BRANCH URL`, into a remote. The branch
    /// `__env__` means all branches.
    ///
    /// Fails if the branch is missing or is no valid environment name, or if the URL or options are
    /// invalid.
    pub fn for_pillar(self) -> Result<Remote, String> {
        let (branch, url) = self
            .head
            .split_once(' ')
            .ok_or("an item of git_pillar has no branch; write it as BRANCH URL")?;

        // Restrict the remote to the one environment that its branch serves: `env` if that is set,
        // and otherwise `base` or the name of the branch.
        let mut options = self.options;
        if branch != "__env__" {
            let is_base = match &options.base {
                Some(base) => base == branch,
                None => matches!(branch, "master" | "main"),
            };
            let environment = match options.env.take() {
                Some(environment) => environment,
                None => Environment::new(if is_base { "base" } else { branch })
                    .map_err(|error| error.to_string())?,
            };
            options.saltenv_whitelist = Some(vec![environment.to_string()]);
            options.saltenv.entry(environment).or_default().reference = Some(branch.into());
        }

        Remote::new(url.trim(), options)
    }
}

impl Remote {
    /// Validates `url` and `options`. Fails if the URL contains credentials or is not a git URL, if
    /// a password would be sent unencrypted, or if a root or mountpoint is not a valid path.
    fn new(url: &str, options: RemoteOptions) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();

        // Refuse credentials in the URL (`user:password@host`). Over HTTP, even a bare user name is
        // refused, because git hosting services accept a token there.
        if let Some((user, host)) =
            rest.split('/').next().and_then(|authority| authority.rsplit_once('@'))
            && (scheme.starts_with("http") || user.contains(':'))
        {
            return Err(format!(
                "the URL of the git remote at {host} contains credentials; remove them and use \
                 the options `user` and `password_secret`"
            ));
        }

        // Git would read a leading `-` as an option. Anything but an absolute path needs a `:`, as
        // in `https://host` or `host:path`.
        if url.starts_with('-')
            || url.contains(char::is_control)
            || !(url.contains(':') || url.starts_with('/'))
        {
            return Err(format!(
                "invalid git repository URL {url:?}; use https://, ssh://, git:// or file://"
            ));
        }

        if options.password_secret.is_some() && scheme != "https" && !options.insecure_auth {
            return Err(format!(
                "the password for {url} would be sent unencrypted; use https://, or set \
                 `insecure_auth: true` to allow this"
            ));
        }

        // Validate every root and mountpoint that is set, for one environment or for the whole
        // remote.
        let environment_paths =
            options.saltenv.values().flat_map(|location| [&location.root, &location.mountpoint]);
        for path in environment_paths.chain([&options.root, &options.mountpoint]).flatten() {
            split_path(path).map_err(|error| {
                format!("invalid root or mountpoint for the git remote {url}: {error}")
            })?;
        }

        Ok(Self { url: url.into(), options })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Parses and validates an entry of `gitfs_remotes`.
    fn parse(item: Value) -> Result<Remote, String> {
        RemoteEntry::try_from(WrittenEntry(item))?.for_files(RemoteOptions::default())
    }

    #[test]
    fn credentials_in_a_url_are_refused_without_being_repeated() {
        for url in ["https://ada:hunter2@git.test/salt", "https://hunter2@git.test/salt"] {
            let error = parse(json!(url)).unwrap_err();

            assert!(
                error.contains("contains credentials") && !error.contains("hunter2"),
                "{error}"
            );
        }
        assert!(parse(json!("ssh://git@git.test/salt")).is_ok());
    }

    #[test]
    fn a_url_that_git_would_read_as_an_option_is_refused() {
        let error = parse(json!("--upload-pack=evil:x")).unwrap_err();

        assert!(error.contains("invalid git repository URL"), "{error}");
    }

    #[test]
    fn a_password_goes_over_plain_http_only_with_insecure_auth() {
        let with = |insecure_auth: bool| {
            let options = json!([{"password_secret": "git"}, {"insecure_auth": insecure_auth}]);
            parse(json!({"http://git.test/salt": options}))
        };

        assert!(with(false).unwrap_err().contains("would be sent unencrypted"));
        assert!(with(true).is_ok());
    }

    #[test]
    fn the_options_of_a_remote_win_over_the_global_keys() {
        let entry = RemoteEntry::try_from(WrittenEntry(
            json!({"https://git.test/salt": [{"root": "own"}]}),
        ));
        let defaults = RemoteOptions {
            root: Some("global".into()),
            base: Some("trunk".into()),
            ..RemoteOptions::default()
        };

        let options = entry.unwrap().for_files(defaults).unwrap().options;

        assert_eq!(options.root.as_deref(), Some("own"));
        assert_eq!(options.base.as_deref(), Some("trunk"));
    }
}
