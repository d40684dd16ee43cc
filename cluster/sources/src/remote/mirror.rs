//! This master's shallow copy of a remote. It is a cache: what is served is copied out of it, and
//! nothing else is replicated.

use super::refs::{Mapping, Refs};
use crate::publish::{Sources, blocking, failure, invalid};
use crate::spool::Room;
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_config::sources::Remote;
use saltern_consensus::pki::{Credentials, secrets};
use saltern_repository::layer::{self, Import, Imported};
use saltern_repository::{GitRepository, Repository, RepositoryError, View, read_commit};
use saltern_wire::api::ApiError;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::BTreeSet;
use std::io::{Seek, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

const LIST_WITHIN: Duration = Duration::from_secs(30);
const FETCH_WITHIN: Duration = Duration::from_secs(1800);

/// How often the room on the disk is looked at while git runs.
const ROOM_EVERY: Duration = Duration::from_secs(1);

/// Longest list of refs, in bytes.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// After so many fetches the copy is made anew, which is its only clean-up.
const FETCHES_MAX: u32 = 100;

/// Never asks, never trusts an unknown host, and offers no key but the configured one.
const SSH: &str = "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes -o IdentitiesOnly=yes -o \
                   ConnectTimeout=20 -o ServerAliveInterval=20 -o \
                   \"UserKnownHostsFile=${KNOWN_HOSTS:-none}\" -o \
                   \"IdentityFile=${IDENTITY:-none}\"";

const PROXY_VARIABLES: [&str; 5] =
    ["http_proxy", "https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY"];

pub(super) struct Mirror {
    pub(super) remote: Remote,
    tree: TreeKind,
    repository: Arc<GitRepository>,
    credentials: Arc<Credentials>,
    /// `None` while the copy may hold the locks of a git that was killed.
    fetches: Option<u32>,
}

/// A ref of a remote as a layer in this master's own repository.
pub(super) struct Fetched {
    pub(super) commit: ObjectId,
    pub(super) layer: ObjectId,
    pub(super) subject: String,
    pub(super) notes: Vec<String>,
}

/// A git whose helpers, such as ssh, end with it.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // It fails only if all of them have ended.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl Mirror {
    pub(super) fn new(
        remote: Remote,
        tree: TreeKind,
        path: &Path,
        credentials: Arc<Credentials>,
    ) -> Self {
        Self {
            remote,
            tree,
            repository: Arc::new(GitRepository::open(path)),
            credentials,
            fetches: None,
        }
    }

    pub(super) async fn list(&mut self, sources: &Sources) -> Result<Refs, ApiError> {
        self.prepare().await?;
        let arguments =
            ["ls-remote", "--heads", "--tags", self.upload_pack(), "--", &self.remote.url];
        Ok(Refs::parse(&self.run(sources, &arguments, LIST_WITHIN).await?))
    }

    /// Fetches `reference`, and copies what `mapping` serves of it into this master's repository.
    pub(super) async fn fetch(
        &mut self,
        sources: &Sources,
        reference: &str,
        mapping: &Mapping,
    ) -> Result<Fetched, ApiError> {
        self.prepare().await?;
        let fetches = self.fetches.take();

        let refspec = format!("+{reference}:{reference}");
        let options =
            ["fetch", "--quiet", "--keep", "--depth=1", "--no-tags", "--no-recurse-submodules"];
        self.run(
            sources,
            &[&options[..], &[self.upload_pack(), "--", &self.remote.url, &refspec]].concat(),
            FETCH_WITHIN,
        )
        .await?;

        let commit = self
            .run(
                sources,
                &["rev-parse", "--verify", &format!("{reference}^{{commit}}")],
                LIST_WITHIN,
            )
            .await?;
        let commit = commit.trim().parse().map_err(invalid)?;
        let mapping = mapping.clone();
        self.fetches = fetches.map(|count| count + 1);

        let mirror: Arc<dyn Repository> = self.repository.clone();
        let turn = sources.turn_to_walk(None).await?;
        let (fetched, ids) =
            blocking(move || import(&mirror, commit, &mapping).inspect(|_| drop(turn))).await?;
        self.copy_out(sources, ids).await?;
        Ok(fetched)
    }

    async fn copy_out(&self, sources: &Sources, ids: Vec<ObjectId>) -> Result<(), ApiError> {
        let missing = sources.with(self.tree, move |repository| repository.missing(&ids)).await?;
        if missing.is_empty() {
            return Ok(());
        }

        let mirror = Arc::clone(&self.repository);
        let mut pack = tempfile::tempfile_in(&sources.data_dir).map_err(failure)?;
        let mut pack =
            blocking(move || mirror.pack_objects(&missing, &mut pack).map(|()| pack)).await?;
        Room::of(sources, self.tree, None)
            .await?
            .require(pack.stream_position().map_err(failure)?)?;
        pack.rewind().map_err(failure)?;
        sources.with(self.tree, move |repository| repository.unpack(&mut pack)).await
    }

    async fn prepare(&mut self) -> Result<(), ApiError> {
        if self.fetches.is_none_or(|count| count >= FETCHES_MAX) || !self.repository.path().exists()
        {
            let mirror = Arc::clone(&self.repository);
            blocking(move || mirror.reset().and_then(|()| mirror.create())).await?;
            self.fetches = Some(0);
        }
        Ok(())
    }

    /// A repository on this machine belongs to another user than the master's, which git takes only
    /// if it is told to.
    fn upload_pack(&self) -> &'static str {
        let is_local = self.remote.url.starts_with('/') || self.remote.url.starts_with("file://");
        if is_local {
            "--upload-pack=git -c 'safe.directory=*' upload-pack"
        } else {
            "--upload-pack=git-upload-pack"
        }
    }

    async fn run(
        &self,
        sources: &Sources,
        arguments: &[&str],
        within: Duration,
    ) -> Result<String, ApiError> {
        let mut command = Command::from(self.repository.command(arguments));
        let _files = self.authenticate(sources, &mut command)?;
        command
            .envs(PROXY_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs([("GIT_ALLOW_PROTOCOL", "file:git:http:https:ssh"), ("GIT_SSH_COMMAND", SSH)]);
        command.envs([("GIT_HTTP_LOW_SPEED_LIMIT", "1"), ("GIT_HTTP_LOW_SPEED_TIME", "120")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let mut git = ProcessGroup(
            command.spawn().map_err(|error| invalid(format!("cannot start git: {error}")))?,
        );
        let ended = async {
            let (output, errors) =
                tokio::join!(read(git.0.stdout.take()), read(git.0.stderr.take()));
            (git.0.wait().await, output, errors)
        };

        tokio::select! {
            (status, output, errors) = ended => {
                let is_whole = status.map_err(failure)?.success() && (output.len() as u64) < OUTPUT_BYTES_MAX;
                if is_whole { Ok(output) } else { Err(invalid(explain(&errors))) }
            }
            Err(full) = self.watch_room(sources) => Err(full),
            () = tokio::time::sleep(within) => Err(invalid(explain(&format!("no answer within {} s", within.as_secs())))),
        }
    }

    /// Fails once the disk is down to its reserve: a remote can send without end.
    async fn watch_room(&self, sources: &Sources) -> Result<(), ApiError> {
        loop {
            tokio::time::sleep(ROOM_EVERY).await;
            Room::of(sources, self.tree, None).await?.require(1)?;
        }
    }

    /// Hands credentials to git by its environment and in private files, never by arguments, which
    /// every user can read.
    fn authenticate(
        &self,
        sources: &Sources,
        command: &mut Command,
    ) -> Result<Vec<NamedTempFile>, ApiError> {
        let options = &self.remote.options;
        let secret = |name: &String| {
            secrets::read(sources.consensus().tables(), &self.credentials.ring, name)
                .map_err(invalid)
        };

        if let Some(name) = &options.password_secret {
            let pair = format!(
                "{}:{}",
                options.user.as_deref().unwrap_or("git"),
                secret(name)?.trim_end_matches('\n')
            );
            let header = format!("Authorization: Basic {}", BASE64_STANDARD.encode(pair));

            // After a redirect, git would send the header to the new host.
            command.envs([
                ("GIT_CONFIG_KEY_0", "http.followRedirects"),
                ("GIT_CONFIG_VALUE_0", "false"),
            ]);
            command.envs([
                ("GIT_CONFIG_KEY_1", "http.extraHeader"),
                ("GIT_CONFIG_VALUE_1", &header),
                ("GIT_CONFIG_COUNT", "2"),
            ]);
        }

        command.envs(options.ca_file.as_ref().map(|file| ("GIT_SSL_CAINFO", file)));
        command.envs((options.ssl_verify == Some(false)).then_some(("GIT_SSL_NO_VERIFY", "1")));

        let key = options.privkey_secret.as_ref().map(secret).transpose()?;
        let mut files = Vec::new();
        for (variable, content) in
            [("IDENTITY", key.as_deref()), ("KNOWN_HOSTS", options.known_hosts.as_ref())]
        {
            let Some(content) = content else { continue };
            // In the copy, which no link may reach and the next process wipes.
            let mut file = NamedTempFile::new_in(self.repository.path()).map_err(failure)?;
            writeln!(file, "{}", content.trim_end()).map_err(failure)?;
            command.env(variable, file.path());
            files.push(file);
        }

        Ok(files)
    }
}

/// Makes the layer in the mirror, and lists its objects.
fn import(
    mirror: &Arc<dyn Repository>,
    commit: ObjectId,
    mapping: &Mapping,
) -> Result<(Fetched, Vec<ObjectId>), RepositoryError> {
    let import =
        Import { root: &mapping.root, mountpoint: &mapping.mountpoint, keeps_history: false };
    let Imported { layer, notes, .. } = layer::from_commit(mirror, commit, import)?;
    let view = View::open(Arc::clone(mirror), layer)?;
    let mut ids = BTreeSet::from([layer, read_commit(&**mirror, layer)?.tree, view.root().files]);
    ids.extend(layer::check(&view)?.listing.values().map(|entry| entry.id));
    Ok((
        Fetched { commit, layer, subject: read_commit(&**mirror, commit)?.subject, notes },
        Vec::from_iter(ids),
    ))
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // A pipe that breaks makes git fail.
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// What git said, with a remedy.
fn explain(errors: &str) -> String {
    let remedies = [
        (
            "Host key verification failed",
            "put the lines of `ssh-keyscan` into its option known_hosts",
        ),
        (
            "Permission denied (",
            "it asks for a key: name a secret that holds one in its option privkey_secret",
        ),
        (
            "could not read Username",
            "it asks for a password: check its options user and password_secret",
        ),
    ];

    let known = remedies.into_iter().find(|(words, _)| errors.contains(words));
    let said: Vec<_> =
        errors.lines().map(str::trim).take_while(|line| !line.is_empty()).take(3).collect();
    let remedy = known.map_or("check its URL and the network", |(_, remedy)| remedy);
    format!("git failed ({:.300}); {remedy}", said.join(" ").replace(char::is_control, " "))
}
