//! One item of `gitfs_remotes` or `git_pillar`.

use saltern_wire::files::{Environment, split_path};
use saltern_wire::{Map, Value};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// An item as Salt writes it: a text, or a text with a list of options.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub struct RemoteEntry {
    head: String,
    options: RemoteOptions,
}

/// A remote repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// Where it is. It holds no password.
    pub url: String,
    /// How it is reached and served.
    pub options: RemoteOptions,
}

/// The options of a remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteOptions {
    /// What it is called instead of its URL.
    pub name: Option<String>,
    /// The branch or tag of the environment `base`; otherwise `master`, or else `main`.
    pub base: Option<String>,
    /// The directory of the repository that is served.
    pub root: Option<String>,
    /// Where that directory appears.
    pub mountpoint: Option<String>,
    /// Environments that have a ref, root or mountpoint of their own.
    pub saltenv: BTreeMap<Environment, Location>,
    /// Serves only `base` and what `saltenv` names.
    pub disable_saltenv_mapping: bool,
    /// Globs of the environments that it may serve.
    pub saltenv_whitelist: Option<Vec<String>>,
    /// Globs of those that it may not.
    pub saltenv_blacklist: Option<Vec<String>>,
    /// Which refs become environments; branches by default.
    pub ref_types: Option<Vec<RefType>>,
    /// Of `git_pillar`: the environment of its branch.
    pub env: Option<Environment>,
    /// The user for HTTPS.
    pub user: Option<String>,
    /// The secret that holds the password for HTTPS.
    pub password_secret: Option<String>,
    /// Sends the password over plain HTTP too.
    pub insecure_auth: bool,
    /// Whether the server's certificate is checked, as it is by default.
    pub ssl_verify: Option<bool>,
    /// Certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The secret that holds the private key for SSH.
    pub privkey_secret: Option<String>,
    /// The server's public keys, as lines of `ssh-keyscan`, beside those in
    /// /etc/ssh/ssh_known_hosts.
    pub known_hosts: Option<String>,
}

/// Where the files of one environment stand in a remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Location {
    /// The branch or tag.
    #[serde(rename = "ref")]
    pub reference: Option<String>,
    /// Instead of the remote's.
    pub root: Option<String>,
    /// Instead of the remote's.
    pub mountpoint: Option<String>,
}

/// An item of `ref_types`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefType {
    /// `refs/heads/`.
    Branch,
    /// `refs/tags/`.
    Tag,
}

impl TryFrom<Value> for RemoteEntry {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        if let Some(head) = value.as_str() {
            return Ok(Self { head: head.into(), options: RemoteOptions::default() });
        }

        let only = value.as_object().filter(|map| map.len() == 1).and_then(|map| map.iter().next());
        let (head, options) =
            only.ok_or("a remote is a URL, or a URL with a colon and a list of options")?;
        let options = merge_lists(options);
        if let Some(key) =
            ["password", "privkey"].into_iter().find(|key| options.get(key).is_some())
        {
            return Err(format!(
                "any master may need `{key}`: store it with `saltern secret set NAME`, \
                 and write `{key}_secret: NAME`"
            ));
        }

        let options = serde_json::from_value(options);
        Ok(Self {
            head: head.clone(),
            options: options.map_err(|error| error.to_string().replace("field", "option"))?,
        })
    }
}

/// Salt's lists of maps with one key each, as maps.
fn merge_lists(value: &Value) -> Value {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    if items.is_empty() || !items.iter().all(Value::is_object) {
        return value.clone();
    }
    let pairs = items.iter().filter_map(Value::as_object).flatten();
    pairs.map(|(key, value)| (key.clone(), merge_lists(value))).collect::<Map>().into()
}

impl RemoteEntry {
    /// As an item of `gitfs_remotes`. `defaults` has what the keys `gitfs_base` and so on say.
    pub fn for_files(self, defaults: RemoteOptions) -> Result<Remote, String> {
        if self.options.env.is_some() {
            return Err("`env` is an option of git_pillar: in gitfs_remotes, use `saltenv`".into());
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

    /// As an item of `git_pillar`: `BRANCH URL`, where the branch `__env__` stands for all.
    pub fn for_pillar(self) -> Result<Remote, String> {
        let (branch, url) = self
            .head
            .split_once(' ')
            .ok_or("an item of git_pillar has no branch: write BRANCH URL")?;

        let mut options = self.options;
        if branch != "__env__" {
            let is_base = options
                .base
                .as_ref()
                .map_or(matches!(branch, "master" | "main"), |base| base == branch);
            let named = || {
                Environment::new(if is_base { "base" } else { branch })
                    .map_err(|error| error.to_string())
            };
            let environment = options.env.take().map_or_else(named, Ok)?;
            options.saltenv_whitelist = Some(vec![environment.to_string()]);
            options.saltenv.entry(environment).or_default().reference = Some(branch.into());
        }

        Remote::new(url.trim(), options)
    }
}

impl Remote {
    fn new(url: &str, options: RemoteOptions) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();

        // Forges take a token in the place of the user, too.
        if let Some((user, host)) =
            rest.split('/').next().and_then(|authority| authority.rsplit_once('@'))
            && (scheme.starts_with("http") || user.contains(':'))
        {
            return Err(format!(
                "the URL of a remote at {host} has credentials: use `user` and `password_secret`"
            ));
        }

        if url.starts_with('-')
            || url.contains(char::is_control)
            || !(url.contains(':') || url.starts_with('/'))
        {
            return Err(format!(
                "{url:?} is no URL of a git repository: use https://, ssh://, git:// or file://"
            ));
        }

        if options.password_secret.is_some() && scheme != "https" && !options.insecure_auth {
            return Err(format!(
                "{url} would get its password in clear: use https://, or `insecure_auth: true`"
            ));
        }

        let own =
            options.saltenv.values().flat_map(|location| [&location.root, &location.mountpoint]);
        for path in own.chain([&options.root, &options.mountpoint]).flatten() {
            split_path(path).map_err(|error| format!("{url}: {error}"))?;
        }

        Ok(Self { url: url.into(), options })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Reads an item of `gitfs_remotes`.
    fn parse(item: Value) -> Result<Remote, String> {
        RemoteEntry::try_from(item)?.for_files(RemoteOptions::default())
    }

    #[test]
    fn credentials_in_a_url_are_refused_without_being_repeated() {
        for url in ["https://ada:hunter2@git.test/salt", "https://hunter2@git.test/salt"] {
            let error = parse(json!(url)).unwrap_err();

            assert!(error.contains("has credentials") && !error.contains("hunter2"), "{error}");
        }
        assert!(parse(json!("ssh://git@git.test/salt")).is_ok());
    }

    #[test]
    fn a_url_that_git_would_read_as_an_option_is_refused() {
        let error = parse(json!("--upload-pack=evil:x")).unwrap_err();

        assert!(error.contains("is no URL of a git repository"), "{error}");
    }

    #[test]
    fn a_password_goes_over_plain_http_only_with_insecure_auth() {
        let with = |insecure_auth: bool| {
            let options = json!([{"password_secret": "git"}, {"insecure_auth": insecure_auth}]);
            parse(json!({"http://git.test/salt": options}))
        };

        assert!(with(false).unwrap_err().contains("would get its password in clear"));
        assert!(with(true).is_ok());
    }

    #[test]
    fn the_options_of_a_remote_win_over_the_global_keys() {
        let entry = RemoteEntry::try_from(json!({"https://git.test/salt": [{"root": "own"}]}));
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
