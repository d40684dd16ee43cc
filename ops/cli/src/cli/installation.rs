//! Reads what a Salt master serves, for `saltern assess --salt-config`.
//!
//! The master's configuration is converted as `saltern import` does. Its git remotes are copied
//! into temporary directories, with the rule by which masters map refs to environments.
//! Submodules are left out, as in Salt.

use super::CliError;
use super::hidden_files::HiddenFiles;
use super::import::{check_master, load_master};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_config::pillar::{ExtPillar, ExtPillarSource};
use saltern_config::sources::{RefMapping, Refs, Remote, SourcesConfig, upload_pack_option};
use saltern_import::{MasterConversion, SecretValue};
use saltern_salt_config::convert::{Class, Finding};
use saltern_salt_config::{ImportError, ReadError, Role, SaltConfig};
use saltern_wire::Value;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use saltern_wire::migration::{ExternalSource, FindingKind, PillarSource, Roots, ServedTrees};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The time limit for one git command. It only ends a transfer that hangs.
const GIT_TIMEOUT: Duration = Duration::from_secs(600);

/// A temporary repository that holds the needed commits of one remote.
struct RemoteCopy<'a> {
    remote: &'a Remote,
    conversion: &'a MasterConversion,
    /// The directory of the repository and of the files that are taken from it.
    dir: PathBuf,
}

/// The directory in which a remote's files for each environment have been placed.
type Checkouts = BTreeMap<String, PathBuf>;

/// Returns the trees and options of the Salt master that is configured in `dir`, or `None` if `dir`
/// configures only a minion. `release` is its major release, if that is known. Copies of git
/// remotes are placed in `scratch`.
///
/// Fails if `dir` cannot be read, or configures neither a master nor a minion. A remote that cannot
/// be fetched becomes a finding.
pub(super) async fn read_master(
    dir: &Path,
    release: Option<u64>,
    scratch: &Path,
) -> Result<Option<ServedTrees>, CliError> {
    let role = Role::Master;
    let mut salt = saltern_salt_config::read(dir, role).map_err(ImportError::from)?;
    salt.set_version(release);
    if !role.is_configured_in(dir) {
        if Role::Minion.is_configured_in(dir) {
            return Ok(None);
        }
        return Err(ImportError::NotConfigured { dir: dir.into(), role }.into());
    }

    let conversion = saltern_import::convert_master(&salt, &check_master);
    let config = load_master(&conversion.config.to_yaml()).map_err(|cause| {
        ImportError::from(ReadError::Invalid { path: dir.join(role.name()), cause })
    })?;

    let sources = &config.sources;
    let mut served = ServedTrees {
        file_link_targets: sources.file_link_targets.clone(),
        pillar_link_targets: sources.pillar_link_targets.clone(),
        isolates_repositories: config.pillar.isolates_repositories,
        repositories_first: config.pillar.external_first,
        options: config.seeds.master_options(),
        salt_options: config.pillar.bridge.options.clone(),
        host_access: config.pillar.host_access,
        reactor_roots: sources.reactor_roots.values().flatten().cloned().collect(),
        ignored_files: sources.file_ignore_glob.clone(),
        ..ServedTrees::default()
    };
    conversion.config.add_to_assessment(role, &mut served);
    if let Some(groups) = conversion.config.keys.get("nodegroups") {
        served.options.insert("nodegroups".into(), groups.clone());
    }

    // The reaction files in git remotes have no local path.
    let local_reactions = conversion.reaction_files.iter().map(|path| path.display().to_string());
    served.reactions = local_reactions.chain(texts_in(salt.get("reactor"))).collect();

    let external = |key: &str, name: &str, arguments: &Value, is_built_in: bool| {
        let (file, line) = salt.locate(key).unwrap_or_default();
        let file = file.display().to_string();
        ExternalSource { name: name.into(), arguments: arguments.clone(), is_built_in, file, line }
    };
    for entry in salt.get("ext_pillar").as_array().into_iter().flatten() {
        if entry.get("git").is_none()
            && let Ok(ExtPillar { name, source, .. }) = serde_json::from_value(entry.clone())
        {
            let is_built_in = !matches!(source, ExtPillarSource::Module(_));
            served.external_pillar.push(external("ext_pillar", &name, &entry[&name], is_built_in));
        }
    }
    for (name, arguments) in &config.pillar.bridge.tops {
        served.master_tops.push(external("master_tops", name, arguments, false));
    }

    // Every environment of the states can also be selected as a pillar environment.
    let mut environments = BTreeSet::new();
    for tree in [TreeKind::Files, TreeKind::Pillar] {
        environments.extend(sources.roots(tree).keys().cloned());
        let copies: Vec<RemoteCopy<'_>> = (sources.remotes(tree).iter().enumerate())
            .map(|(index, remote)| {
                let dir = scratch.join(format!("{tree}-{index}"));
                RemoteCopy { remote, conversion: &conversion, dir }
            })
            .collect();

        let mut checkouts = Vec::new();
        for (copy, result) in copies.iter().zip(copy_remotes(&copies, &mut environments).await) {
            checkouts.push(result.unwrap_or_else(|cause| {
                let key = if tree == TreeKind::Files { "gitfs_remotes" } else { "ext_pillar" };
                let reason = format!(
                    "the files of {} are missing: {cause}; assess where git can fetch them",
                    copy.remote.url
                );
                served.host_findings.push(unknown(&salt, key, reason));
                Checkouts::new()
            }));
        }

        match tree {
            TreeKind::Files => served.file_roots = overlay(sources, tree, &checkouts),
            TreeKind::Pillar => {
                served.pillar_roots = overlay(sources, tree, &checkouts);
                served.pillar_sources = pillar_sources(sources, &checkouts);
            }
            TreeKind::Reactor | TreeKind::Binaries => {}
        }
    }

    match HiddenFiles::of(&salt, &served.ignored_files) {
        Ok(hidden) => served.hidden_by_salt = hidden.find_in(&served.file_roots),
        Err(cause) => {
            let reason = format!("the files that it hides are unknown: {cause}");
            served.host_findings.push(unknown(&salt, "file_ignore_regex", reason));
        }
    }
    Ok(Some(served))
}

/// Returns the strings in the lists and mappings of `value`, without the keys.
fn texts_in(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(texts_in).collect(),
        Value::Object(entries) => entries.values().flat_map(texts_in).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Copies the files of each remote, and adds the environments that they create to `environments`.
async fn copy_remotes(
    copies: &[RemoteCopy<'_>],
    environments: &mut BTreeSet<Environment>,
) -> Vec<Result<Checkouts, String>> {
    // A remote with `all_saltenvs` or `fallback` serves the environments of the others too.
    let mut listings = Vec::new();
    for copy in copies {
        let listing = copy.list().await;
        environments.extend(listing.iter().flat_map(|refs| refs.environments(copy.remote)));
        listings.push(listing);
    }

    let mut results = Vec::new();
    for (copy, listing) in copies.iter().zip(listings) {
        results.push(match listing {
            Ok(refs) => copy.check_out(&refs, environments).await,
            Err(cause) => Err(cause),
        });
    }
    results
}

/// Returns the directories of `tree` and the `checkouts` of its remotes, in the order of priority.
fn overlay(sources: &SourcesConfig, tree: TreeKind, checkouts: &[Checkouts]) -> Roots {
    let mut roots = Roots::new();
    for (environment, dir) in checkouts.iter().flatten() {
        roots.entry(environment.clone()).or_default().push(dir.clone());
    }

    let rank = |kind| sources.rank(tree, kind, 0);
    let remotes_first = rank(SourceKind::Remote) < rank(SourceKind::Roots);
    for (environment, dirs) in sources.roots(tree) {
        let all = roots.entry(environment.to_string()).or_default();
        let position = if remotes_first { all.len() } else { 0 };
        all.splice(position..position, dirs.iter().cloned());
    }
    roots
}

/// Returns `pillar_roots`, followed by the `checkouts` of the repositories of `git_pillar`.
fn pillar_sources(sources: &SourcesConfig, checkouts: &[Checkouts]) -> Vec<PillarSource> {
    let roots = overlay(sources, TreeKind::Pillar, &[]);
    let mut all = vec![PillarSource { roots, top_file: None }];
    for (remote, dirs) in sources.git_pillar.iter().zip(checkouts) {
        let roots = dirs.iter().map(|(name, dir)| (name.clone(), vec![dir.clone()])).collect();
        all.push(PillarSource { roots, top_file: remote.top_file });
    }
    all
}

/// Returns the finding that something about Salt's `key` could not be assessed.
fn unknown(salt: &SaltConfig, key: &str, reason: String) -> saltern_wire::migration::Finding {
    let finding = Finding::about(salt, key, Class::Unchecked, reason);
    finding.in_assessment(FindingKind::Unknown)
}

impl RemoteCopy<'_> {
    /// Creates the repository, and lists the branches and tags of the remote.
    async fn list(&self) -> Result<Refs, String> {
        std::fs::create_dir_all(&self.dir).map_err(|error| error.to_string())?;
        self.git(&["init", "--quiet"]).await?;
        let arguments = [
            "ls-remote",
            "--heads",
            "--tags",
            upload_pack_option(&self.remote.url),
            "--",
            &self.remote.url,
        ];
        Ok(Refs::parse(&self.git(&arguments).await?))
    }

    /// Writes the files of each environment that the remote serves into a directory. `all` has the
    /// environments of all sources.
    async fn check_out(
        &self,
        refs: &Refs,
        all: &BTreeSet<Environment>,
    ) -> Result<Checkouts, String> {
        let own = refs.environments(self.remote);
        let environments = if RefMapping::serves_any(self.remote) { all } else { &own };

        let mut checkouts = Checkouts::new();
        let mut fetched = BTreeSet::new();
        for (index, environment) in environments.iter().enumerate() {
            let Some(mapping) = RefMapping::of(self.remote, environment) else { continue };
            let Some((reference, commit)) = refs.find(&mapping) else {
                if mapping.is_explicit {
                    return Err(format!("it has no ref {}", mapping.candidates.join(" or ")));
                }
                continue;
            };

            if fetched.insert(commit.to_string()) {
                let options = [
                    "fetch",
                    "--quiet",
                    "--depth=1",
                    "--no-tags",
                    upload_pack_option(&self.remote.url),
                ];
                self.git(&[&options[..], &["--", &self.remote.url, &reference]].concat()).await?;
            }

            // A branch may lack the directory `root`, and then has no files.
            let dir = self.dir.join(index.to_string());
            std::fs::create_dir_all(&dir).map_err(|error| error.to_string())?;
            self.git(&["cat-file", "-e", &commit.to_string()]).await?;
            let tree = format!("{commit}:{}", mapping.root.trim_matches('/'));
            if self.git(&["read-tree", &tree]).await.is_ok() {
                let target = dir.join(mapping.mountpoint.trim_matches('/'));
                let prefix = format!("--prefix={}/", target.display());
                self.git(&["checkout-index", "--all", &prefix]).await?;
            }
            checkouts.insert(environment.to_string(), dir);
        }
        Ok(checkouts)
    }

    /// Runs git in the repository, and returns its output. Fails with git's first line of errors.
    async fn git(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("git");
        command.args(arguments).current_dir(&self.dir).stdin(Stdio::null()).kill_on_drop(true);
        command.env("GIT_DIR", self.dir.join(".git")).env("GIT_WORK_TREE", &self.dir);
        command.env_remove("GIT_INDEX_FILE").env("GIT_TERMINAL_PROMPT", "0");
        command.env("GIT_ALLOW_PROTOCOL", "file:git:http:https:ssh");
        self.authenticate(&mut command);

        let output = tokio::time::timeout(GIT_TIMEOUT, command.output()).await;
        let output = output.map_err(|elapsed| format!("git: {elapsed}"))?;
        let output = output.map_err(|error| format!("git: {error}"))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("git: {}", errors.lines().next().unwrap_or_default()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Passes the credentials of Salt's configuration to git, in variables that other users cannot
    /// read.
    fn authenticate(&self, command: &mut Command) {
        let options = &self.remote.options;
        let secret = |name: &Option<String>| {
            let mut secrets = self.conversion.secrets.iter();
            secrets.find(|secret| Some(&secret.name) == name.as_ref()).map(|secret| &secret.value)
        };

        // After a redirect, git would send the header to the new host.
        let mut settings = Vec::new();
        if let Some(SecretValue::Text(password)) = secret(&options.password_secret) {
            let pair = format!("{}:{password}", options.user.as_deref().unwrap_or("git"));
            let header = format!("Authorization: Basic {}", BASE64_STANDARD.encode(pair));
            settings.push(("http.extraHeader", header));
            settings.push(("http.followRedirects", "false".into()));
        }
        if options.ssl_verify == Some(false) {
            settings.push(("http.sslVerify", "false".into()));
        }
        settings.extend(options.proxy.clone().map(|proxy| ("http.proxy", proxy)));

        command.env("GIT_CONFIG_COUNT", settings.len().to_string());
        for (index, (key, value)) in settings.into_iter().enumerate() {
            command.env(format!("GIT_CONFIG_KEY_{index}"), key);
            command.env(format!("GIT_CONFIG_VALUE_{index}"), value);
        }

        if let Some(SecretValue::File(key)) = secret(&options.privkey_secret) {
            command.env("IDENTITY", key);
            command.env("GIT_SSH_COMMAND", "ssh -o BatchMode=yes -i \"$IDENTITY\"");
        }
    }
}
