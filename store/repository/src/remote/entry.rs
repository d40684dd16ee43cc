//! Parses and validates the entries of `gitfs_remotes` and `git_pillar`.

use super::written::{WrittenEntry, WrittenLocations};
use saltern_wire::files::{Environment, TopFileRule, split_path};
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// The name that stands for the selected environment in `git_pillar`.
const ANY_ENVIRONMENT: &str = "__env__";

/// Salt's options of a remote that are not supported, each with the remedy.
const UNSUPPORTED_OPTIONS: [(&str, &str); 5] = [
    ("depth", "remove it, because only the newest commit is fetched"),
    ("passphrase", "use a key without a passphrase"),
    ("pubkey", "remove it, because ssh derives the public key from the private one"),
    ("refspecs", "remove it, because only branches and tags can be served"),
    ("update_interval", "set gitfs_update_interval or git_pillar_update_interval instead"),
];

/// The git remotes in a program's configuration, before they are validated.
#[derive(Debug, Clone, Default)]
pub struct WrittenRemotes {
    /// The entries of `gitfs_remotes`.
    pub files: Vec<RemoteEntry>,
    /// The global `gitfs_*` keys, which apply where an entry sets no option.
    pub file_defaults: RemoteOptions,
    /// The entries of `git_pillar`.
    pub pillar: Vec<RemoteEntry>,
    /// The global `git_pillar_*` keys, which apply where an entry sets no option.
    pub pillar_defaults: RemoteOptions,
    /// The branch of a pillar entry that is only a URL (`git_pillar_branch`).
    pub pillar_branch: Option<String>,
}

/// The validated git remotes of a program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remotes {
    /// The remotes of state files.
    pub files: Vec<Remote>,
    /// The remotes of pillar files.
    pub pillar: Vec<Remote>,
}

/// The place in which a program keeps the passwords and keys of its remotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CredentialStore {
    /// The cluster's secrets, which `password_secret` and `privkey_secret` name. Masters use them.
    Secrets,
    /// The configuration itself, with Salt's options `password` and `privkey`.
    Configuration,
}

/// The error for a remote that cannot be used, with a message for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRemote(String);

/// A password in a configuration. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedRemote", into = "EncodedRemote")]
pub struct Remote {
    /// The URL of the repository. It never contains a password.
    pub url: String,
    /// The options for accessing the repository and serving its files.
    pub options: RemoteOptions,
    /// The rule for the repository's top file. `None` in `gitfs_remotes`.
    pub top_file: Option<TopFileRule>,
}

/// The serialized form of a [`Remote`], for passing it to another process. It includes the internal
/// options that an operator cannot configure.
#[derive(Serialize, Deserialize)]
struct EncodedRemote {
    url: String,
    options: RemoteOptions,
    top_file: Option<TopFileRule>,
    is_base_global: bool,
    /// The environments with `is_reference_global`.
    global_references: Vec<Environment>,
}

/// The value of `gitfs_saltenv`: the ref, root and mountpoint of some environments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "WrittenLocations")]
pub struct Locations(pub BTreeMap<Environment, Location>);

/// The options of one git remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteOptions {
    /// The name that is shown for the remote instead of its URL.
    pub name: Option<String>,
    /// The branch or tag that serves the environment `base`. The default is `master`, or `main` if
    /// there is no `master`.
    pub base: Option<String>,
    /// Whether `base` comes from a global key, so that this remote need not have it.
    #[serde(skip)]
    pub is_base_global: bool,
    /// The branch or tag that serves every environment.
    pub all_saltenvs: Option<String>,
    /// The branch or tag that serves the environments whose own ref does not exist.
    pub fallback: Option<String>,
    /// The directory of the repository that is served.
    pub root: Option<String>,
    /// The path under `salt://` at which the served directory appears.
    pub mountpoint: Option<String>,
    /// The environments that have their own ref, root or mountpoint.
    pub saltenv: BTreeMap<Environment, Location>,
    /// Whether the remote serves only `base` and the environments in `saltenv`.
    pub disable_saltenv_mapping: Option<bool>,
    /// Globs or regular expressions of the environments that the remote may serve.
    pub saltenv_whitelist: Option<Vec<String>>,
    /// Globs or regular expressions of the environments that the remote must not serve.
    pub saltenv_blacklist: Option<Vec<String>>,
    /// The kinds of refs that become environments. The default is branches only.
    pub ref_types: Option<Vec<RefType>>,
    /// The environment that the branch serves. Valid only in `git_pillar`.
    pub env: Option<String>,
    /// The user for HTTPS.
    pub user: Option<String>,
    /// The password for HTTPS. Masters use `password_secret` instead.
    pub password: Option<Password>,
    /// The name of the secret that holds the password for HTTPS.
    pub password_secret: Option<String>,
    /// Whether the password may be sent over plain HTTP.
    pub insecure_auth: Option<bool>,
    /// Whether the server's certificate is verified. The default is `true`.
    pub ssl_verify: Option<bool>,
    /// A file with the CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The file with the private key for SSH. Masters use `privkey_secret` instead.
    pub privkey: Option<PathBuf>,
    /// The name of the secret that holds the private key for SSH.
    pub privkey_secret: Option<String>,
    /// The server's public keys, in the format of `ssh-keyscan`. They are trusted in addition to
    /// those in `/etc/ssh/ssh_known_hosts`.
    pub known_hosts: Option<String>,
    /// The URL of the proxy for HTTP and HTTPS.
    pub proxy: Option<String>,
    /// Whether the content of submodules is served. The default is `true`.
    pub submodules: Option<bool>,
    /// Globs of the submodule URLs that may use any transport, and that get the remote's
    /// credentials on its own server.
    pub submodule_urls: Option<Vec<String>>,
}

/// The location of one environment's files in a git remote.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Location {
    /// The branch or tag.
    #[serde(rename = "ref")]
    pub reference: Option<String>,
    /// Whether `reference` comes from `gitfs_saltenv`, so that this remote need not have it.
    #[serde(skip)]
    pub is_reference_global: bool,
    /// The directory to serve, overriding the remote's `root`.
    pub root: Option<String>,
    /// The path under `salt://`, overriding the remote's `mountpoint`.
    pub mountpoint: Option<String>,
}

/// An item of `ref_types`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefType {
    /// Branches (`refs/heads/`).
    Branch,
    /// Tags (`refs/tags/`).
    Tag,
    /// Commit ids. An option can name one, but none becomes an environment of its own.
    Sha,
}

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Password(..)")
    }
}

impl From<Remote> for EncodedRemote {
    fn from(Remote { url, options, top_file }: Remote) -> Self {
        let global = options.saltenv.iter().filter(|(_, location)| location.is_reference_global);
        let global_references = global.map(|(environment, _)| environment.clone()).collect();
        Self { url, is_base_global: options.is_base_global, global_references, options, top_file }
    }
}

impl From<EncodedRemote> for Remote {
    fn from(encoded: EncodedRemote) -> Self {
        let mut options = encoded.options;
        options.is_base_global = encoded.is_base_global;
        for (environment, location) in &mut options.saltenv {
            location.is_reference_global = encoded.global_references.contains(environment);
        }
        Self { url: encoded.url, options, top_file: encoded.top_file }
    }
}

impl WrittenRemotes {
    /// Validates the remotes of a program that keeps credentials in `store`.
    ///
    /// Fails with the first entry whose URL or options are invalid.
    pub fn resolve(self, store: CredentialStore) -> Result<Remotes, InvalidRemote> {
        for entry in self.files.iter().chain(&self.pillar) {
            entry.options.check_store(store).map_err(InvalidRemote)?;
        }

        let mut remotes = Remotes::default();
        for entry in self.files {
            remotes.files.push(entry.for_files(self.file_defaults.clone()).map_err(InvalidRemote)?);
        }

        let branch = self.pillar_branch.as_deref().filter(|branch| !branch.is_empty());
        for entry in self.pillar {
            let remote = entry.for_pillar(self.pillar_defaults.clone(), branch);
            remotes.pillar.push(remote.map_err(InvalidRemote)?);
        }
        Ok(remotes)
    }
}

impl TryFrom<WrittenLocations> for Locations {
    type Error = String;

    fn try_from(WrittenLocations(value): WrittenLocations) -> Result<Self, String> {
        if value.as_array().is_some_and(Vec::is_empty) {
            return Ok(Self::default());
        }
        serde_json::from_value(merge_lists(&value))
            .map(Self)
            .map_err(|error| error.to_string().replace("field", "option"))
    }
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
        if let Some((key, remedy)) =
            UNSUPPORTED_OPTIONS.into_iter().find(|(key, _)| options.get(key).is_some())
        {
            return Err(format!("a git remote does not support the option `{key}`; {remedy}"));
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
    pub(crate) fn for_files(self, defaults: RemoteOptions) -> Result<Remote, String> {
        if self.options.env.is_some() {
            return Err("the option `env` is only valid in git_pillar; in gitfs_remotes, use \
                        `saltenv`"
                .into());
        }

        Remote::new(&self.head, self.options.or(defaults, &self.head), None)
    }

    /// Converts an entry of `git_pillar`, written as `BRANCH URL`, into a remote. The branch
    /// `__env__` stands for the selected environment. `defaults` holds the global options, and
    /// `default_branch` is the branch of an entry that is only a URL.
    ///
    /// Fails if the branch is missing or is no valid environment name, or if the URL or options are
    /// invalid.
    pub(crate) fn for_pillar(
        self,
        defaults: RemoteOptions,
        default_branch: Option<&str>,
    ) -> Result<Remote, String> {
        let (mut branch, url) = self
            .head
            .split_once(' ')
            .or(default_branch.map(|branch| (branch, self.head.as_str())))
            .ok_or("an item of git_pillar has no branch; write it as BRANCH URL")?;
        let mut options = self.options.or(defaults, url.trim());

        if options.all_saltenvs.is_some() && branch != ANY_ENVIRONMENT {
            return Err(format!(
                "`all_saltenvs` has no effect with the branch {branch} in git_pillar; write \
                 __env__ as the branch"
            ));
        }

        // One branch in whichever environment is selected is another spelling of `all_saltenvs`.
        if options.env.take_if(|name| name.as_str() == ANY_ENVIRONMENT).is_some()
            && branch != ANY_ENVIRONMENT
        {
            options.all_saltenvs = Some(branch.into());
            branch = ANY_ENVIRONMENT;
        }

        let mut top_file = TopFileRule::WhenSelected;
        if branch != ANY_ENVIRONMENT {
            options.serve_only(branch)?;
            top_file = TopFileRule::Always;
        } else if let Some(name) = &options.env {
            return Err(format!(
                "the branch __env__ cannot be combined with `env: {name}` in git_pillar; name a \
                 branch, or remove `env` and git_pillar_env"
            ));
        }

        if options.mountpoint.as_ref().is_some_and(|path| !path.is_empty()) {
            top_file = TopFileRule::Never;
        }
        Remote::new(url.trim(), options, Some(top_file))
    }
}

impl RemoteOptions {
    /// Fails if an option has no meaning in a program that keeps credentials in `store`.
    fn check_store(&self, store: CredentialStore) -> Result<(), String> {
        for (key, is_written, is_secret) in [
            ("password", self.password.is_some(), self.password_secret.is_some()),
            ("privkey", self.privkey.is_some(), self.privkey_secret.is_some()),
        ] {
            if store == CredentialStore::Secrets && is_written {
                return Err(format!(
                    "a git remote cannot have `{key}` in the configuration file, because every \
                     master needs it; store it with `saltern secret set NAME` and write \
                     `{key}_secret: NAME`"
                ));
            }
            if store == CredentialStore::Configuration && is_secret {
                return Err(format!(
                    "a git remote can have `{key}_secret` only on a master; use `{key}`"
                ));
            }
        }

        if store == CredentialStore::Configuration && self.submodules == Some(true) {
            return Err("only masters fetch submodules; list each as a remote with a \
                        `mountpoint`, and remove the option `submodules`"
                .into());
        }
        Ok(())
    }

    /// Returns these options of the remote at `url`, with the values of `defaults` for those that
    /// are not set. As in Salt, an empty text turns an option off.
    fn or(mut self, mut defaults: Self, url: &str) -> Self {
        // Only HTTP has passwords, so a global one does not apply to other remotes.
        defaults.password_secret.take_if(|_| !url.starts_with("http"));
        defaults.password.take_if(|_| !url.starts_with("http"));

        for (environment, global) in defaults.saltenv {
            let own = self.saltenv.entry(environment).or_default();
            own.is_reference_global = own.reference.is_none();
            own.reference = own.reference.take().or(global.reference);
            own.root = own.root.take().or(global.root);
            own.mountpoint = own.mountpoint.take().or(global.mountpoint);
        }

        let text = |own: Option<String>, global: Option<String>| {
            own.or(global).filter(|text| !text.is_empty())
        };
        Self {
            is_base_global: self.base.is_none(),
            base: text(self.base, defaults.base),
            all_saltenvs: text(self.all_saltenvs, None),
            fallback: text(self.fallback, defaults.fallback),
            root: text(self.root, defaults.root),
            mountpoint: text(self.mountpoint, defaults.mountpoint),
            env: text(self.env, defaults.env),
            user: text(self.user, defaults.user),
            password: self.password.or(defaults.password).filter(|text| !text.0.is_empty()),
            privkey: self.privkey.or(defaults.privkey).filter(|path| !path.as_os_str().is_empty()),
            password_secret: text(self.password_secret, defaults.password_secret),
            privkey_secret: text(self.privkey_secret, defaults.privkey_secret),
            proxy: text(self.proxy, defaults.proxy),
            disable_saltenv_mapping: self
                .disable_saltenv_mapping
                .or(defaults.disable_saltenv_mapping),
            saltenv_whitelist: self.saltenv_whitelist.or(defaults.saltenv_whitelist),
            saltenv_blacklist: self.saltenv_blacklist.or(defaults.saltenv_blacklist),
            ref_types: self.ref_types.or(defaults.ref_types),
            insecure_auth: self.insecure_auth.or(defaults.insecure_auth),
            ssl_verify: self.ssl_verify.or(defaults.ssl_verify),
            ..self
        }
    }

    /// Restricts a pillar remote to the one environment that `branch` serves: `env` if that is set,
    /// and otherwise `base` or the name of the branch.
    fn serve_only(&mut self, branch: &str) -> Result<(), String> {
        let is_base = match &self.base {
            Some(base) => base == branch,
            None => matches!(branch, "master" | "main"),
        };
        let name = self.env.take().unwrap_or_else(|| if is_base { "base" } else { branch }.into());
        let environment = Environment::new(name).map_err(|error| error.to_string())?;

        self.saltenv_whitelist = Some(vec![environment.to_string()]);
        self.saltenv.entry(environment).or_default().reference = Some(branch.into());
        Ok(())
    }
}

impl Remote {
    /// Validates `url` and `options`. Fails if the URL contains credentials or is not a git URL, if
    /// a password would be sent unencrypted, or if a root or mountpoint is not a valid path.
    fn new(
        url: &str,
        options: RemoteOptions,
        top_file: Option<TopFileRule>,
    ) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();

        // Refuse credentials in the URL (`user:password@host`). Over HTTP, even a bare user name is
        // refused, because git hosting services accept a token there.
        if let Some((user, host)) =
            rest.split('/').next().and_then(|authority| authority.rsplit_once('@'))
            && (scheme.starts_with("http") || user.contains(':'))
        {
            return Err(format!(
                "the URL of the git remote at {host} contains credentials; remove them and use \
                 the options `user` and `password_secret`, or `password` on a minion"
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

        let is_insecure_allowed = options.insecure_auth == Some(true);
        let has_password = options.password.is_some() || options.password_secret.is_some();
        if has_password && scheme != "https" && !is_insecure_allowed {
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

        Ok(Self { url: url.into(), options, top_file })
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

    /// Parses and validates an entry of `git_pillar`, with the default branch `trunk`.
    fn parse_pillar(item: Value) -> Result<Remote, String> {
        RemoteEntry::try_from(WrittenEntry(item))?
            .for_pillar(RemoteOptions::default(), Some("trunk"))
    }

    #[test]
    fn salts_other_options_are_refused_with_a_remedy() {
        for (key, remedy) in UNSUPPORTED_OPTIONS {
            let error = parse(json!({"https://git.test/salt": [{key: 1}]})).unwrap_err();

            assert_eq!(
                error,
                format!("a git remote does not support the option `{key}`; {remedy}")
            );
        }
    }

    #[test]
    fn the_entry_of_a_pillar_repository_decides_when_its_top_file_applies() {
        let rules = [
            (json!("https://git.test/p"), TopFileRule::Always),
            (json!("__env__ https://git.test/p"), TopFileRule::WhenSelected),
            (json!({"main https://git.test/p": [{"env": "__env__"}]}), TopFileRule::WhenSelected),
            (json!({"main https://git.test/p": [{"mountpoint": "db"}]}), TopFileRule::Never),
        ];

        for (item, rule) in rules {
            assert_eq!(parse_pillar(item).unwrap().top_file, Some(rule));
        }
    }

    #[test]
    fn pillar_options_that_contradict_the_branch_are_refused() {
        let all = parse_pillar(json!({"main https://git.test/p": [{"all_saltenvs": "v1"}]}));
        let env = parse_pillar(json!({"__env__ https://git.test/p": [{"env": "dev"}]}));

        assert_eq!(
            all.unwrap_err(),
            "`all_saltenvs` has no effect with the branch main in git_pillar; write __env__ as the \
             branch"
        );
        assert_eq!(
            env.unwrap_err(),
            "the branch __env__ cannot be combined with `env: dev` in git_pillar; name a branch, \
             or remove `env` and git_pillar_env"
        );
    }

    /// Returns a configuration with one entry of `gitfs_remotes`, which has `options`.
    fn written(options: Value) -> WrittenRemotes {
        let entry = serde_json::from_value(json!({"https://git.test/salt": options})).unwrap();
        WrittenRemotes { files: vec![entry], ..WrittenRemotes::default() }
    }

    #[test]
    fn only_masters_have_secrets_and_only_other_programs_have_passwords() {
        let plain = written(json!([{"password": "hunter2"}]));
        let secret = written(json!([{"privkey_secret": "git"}]));

        let on_master = plain.clone().resolve(CredentialStore::Secrets).unwrap_err();
        let on_minion = secret.resolve(CredentialStore::Configuration).unwrap_err();
        let remotes = plain.resolve(CredentialStore::Configuration).unwrap();

        assert!(on_master.0.contains("write `password_secret: NAME`"), "{on_master}");
        assert!(on_minion.0.ends_with("only on a master; use `privkey`"), "{on_minion}");
        assert!(!format!("{remotes:?}").contains("hunter2"));
    }

    #[test]
    fn remotes_reach_another_process_unchanged() {
        let mut written = written(json!([{"password": "hunter2"}, {"ref_types": ["tag"]}]));
        let Locations(saltenv) = serde_json::from_value(json!([{"dev": [{"ref": "a"}]}])).unwrap();
        written.file_defaults =
            RemoteOptions { base: Some("trunk".into()), saltenv, ..RemoteOptions::default() };
        let remotes = written.resolve(CredentialStore::Configuration).unwrap();

        let received: Remotes = serde_json::from_value(json!(remotes)).unwrap();

        assert!(received.files[0].options.is_base_global);
        assert_eq!(received, remotes);
    }

    #[test]
    fn a_global_password_does_not_apply_to_ssh() {
        let entry = RemoteEntry::try_from(WrittenEntry(json!("git@git.test:salt"))).unwrap();
        let defaults =
            RemoteOptions { password_secret: Some("git".into()), ..RemoteOptions::default() };

        assert_eq!(entry.for_files(defaults).unwrap().options.password_secret, None);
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
