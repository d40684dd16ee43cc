//! This master's shallow copy of a git remote.
//!
//! The mirror is only a cache. The files to be served are copied from it into the master's own
//! repository, and only these files are replicated.

use super::refs::{RefMapping, Refs};
use crate::publish::{Sources, blocking, invalid, repository_error_to_api};
use crate::spool::SpaceAllowance;
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Pid, Signal, kill_process_group};
use saltern_config::sources::Remote;
use saltern_consensus::pki::{Credentials, secrets};
use saltern_repository::layer::{self, ImportOptions, Imported};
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

/// The timeout for git commands that only read refs.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
const FETCH_TIMEOUT: Duration = Duration::from_secs(1800);

/// The interval between checks of the free disk space while git runs.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum size of git's output, in bytes. This limits the list of refs.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The number of fetches after which the local copy of a git remote is deleted and created again.
/// Nothing else removes its old objects.
const FETCHES_MAX: u32 = 100;

/// The ssh command that git uses. It never prompts, never trusts an unknown host, and offers only
/// the configured key.
const SSH: &str = "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes -o IdentitiesOnly=yes -o \
                   ConnectTimeout=20 -o ServerAliveInterval=20 -o \
                   \"UserKnownHostsFile=${KNOWN_HOSTS:-none}\" -o \
                   \"IdentityFile=${IDENTITY:-none}\"";

const PROXY_VARIABLES: [&str; 5] =
    ["http_proxy", "https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY"];

/// A local, shallow git repository that caches one remote.
pub(super) struct Mirror {
    pub(super) remote: Remote,
    tree: TreeKind,
    repository: Arc<GitRepository>,
    credentials: Arc<Credentials>,
    /// The number of fetches since the mirror was created. `None` if the mirror may contain lock
    /// files of a killed git process, in which case it is recreated before its next use.
    fetches: Option<u32>,
}

/// A ref that was fetched from a remote and stored as a layer (a commit with only the files to
/// serve) in this master's own repository.
pub(super) struct FetchedLayer {
    /// The remote's commit.
    pub(super) commit: ObjectId,
    /// The commit with only the files to serve, made from the remote's commit.
    pub(super) layer: ObjectId,
    /// The subject line of the remote's commit.
    pub(super) subject: String,
    /// Warnings from importing the commit.
    pub(super) notes: Vec<String>,
}

/// A git process that leads its own process group. Dropping it kills the whole group, including
/// helpers such as ssh.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // This fails only if all processes of the group have already exited.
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

    /// Lists the branches and tags of the remote with `git ls-remote`.
    pub(super) async fn list(&mut self, sources: &Sources) -> Result<Refs, ApiError> {
        self.recreate_if_needed().await?;
        let arguments =
            ["ls-remote", "--heads", "--tags", self.upload_pack_option(), "--", &self.remote.url];
        Ok(Refs::parse(&self.run_git(sources, &arguments, LIST_TIMEOUT).await?))
    }

    /// Fetches `reference` from the remote, and copies the directory that `mapping` selects into
    /// this master's repository as a commit of its own (a layer).
    pub(super) async fn fetch(
        &mut self,
        sources: &Sources,
        reference: &str,
        mapping: &RefMapping,
    ) -> Result<FetchedLayer, ApiError> {
        self.recreate_if_needed().await?;

        // The count stays `None` if git fails or is cancelled, so the mirror is then recreated.
        let fetches = self.fetches.take();

        // Fetch only the newest commit of the ref. The `+` also accepts a rewritten history.
        let refspec = format!("+{reference}:{reference}");
        let options =
            ["fetch", "--quiet", "--keep", "--depth=1", "--no-tags", "--no-recurse-submodules"];
        self.run_git(
            sources,
            &[&options[..], &[self.upload_pack_option(), "--", &self.remote.url, &refspec]]
                .concat(),
            FETCH_TIMEOUT,
        )
        .await?;

        // Resolve the ref to a commit id. `^{commit}` peels an annotated tag.
        let commit = self
            .run_git(
                sources,
                &["rev-parse", "--verify", &format!("{reference}^{{commit}}")],
                LIST_TIMEOUT,
            )
            .await?;
        let commit = commit.trim().parse().map_err(invalid)?;
        let mapping = mapping.clone();
        self.fetches = fetches.map(|count| count + 1);

        // Build the layer in the mirror. The permit to walk a tree moves into the blocking task,
        // which keeps running if this future is cancelled.
        let mirror: Arc<dyn Repository> = self.repository.clone();
        let permit = sources.acquire_walk_slot(None).await?;
        let (fetched, ids) =
            blocking(move || import(&mirror, commit, &mapping).inspect(|_| drop(permit))).await?;
        self.copy_out(sources, ids).await?;
        Ok(fetched)
    }

    /// Copies those of the objects `ids` that the master's repository lacks from the mirror into
    /// it. Fails if there is not enough space for them.
    async fn copy_out(&self, sources: &Sources, ids: Vec<ObjectId>) -> Result<(), ApiError> {
        let missing =
            sources.with_repository(self.tree, move |repository| repository.missing(&ids)).await?;
        if missing.is_empty() {
            return Ok(());
        }

        let mirror = Arc::clone(&self.repository);
        let mut pack = tempfile::tempfile_in(&sources.data_dir).map_err(repository_error_to_api)?;
        let mut pack =
            blocking(move || mirror.pack_objects(&missing, &mut pack).map(|()| pack)).await?;
        SpaceAllowance::of(sources, self.tree, None)
            .await?
            .require(pack.stream_position().map_err(repository_error_to_api)?)?;
        pack.rewind().map_err(repository_error_to_api)?;
        sources.with_repository(self.tree, move |repository| repository.unpack(&mut pack)).await
    }

    /// Recreates the mirror if it is missing, may hold stale locks, or has reached `FETCHES_MAX`
    /// fetches.
    async fn recreate_if_needed(&mut self) -> Result<(), ApiError> {
        if self.fetches.is_none_or(|count| count >= FETCHES_MAX) || !self.repository.path().exists()
        {
            let mirror = Arc::clone(&self.repository);
            blocking(move || mirror.reset().and_then(|()| mirror.create())).await?;
            self.fetches = Some(0);
        }
        Ok(())
    }

    /// Returns the `--upload-pack` option for this remote.
    ///
    /// A repository on this machine belongs to a different user than the master. Git reads such a
    /// repository only if `safe.directory` allows it.
    fn upload_pack_option(&self) -> &'static str {
        let is_local = self.remote.url.starts_with('/') || self.remote.url.starts_with("file://");
        if is_local {
            "--upload-pack=git -c 'safe.directory=*' upload-pack"
        } else {
            "--upload-pack=git-upload-pack"
        }
    }

    /// Runs git in the mirror with the remote's credentials, and returns its standard output.
    ///
    /// Fails if git fails, prints too much, runs longer than `timeout`, or fills the disk.
    async fn run_git(
        &self,
        sources: &Sources,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<String, ApiError> {
        let mut command = Command::from(self.repository.command(arguments));
        let _credential_files = self.authenticate(sources, &mut command)?;

        // Pass the proxy settings on, and restrict the protocols. Abort an HTTP transfer that stays
        // below 1 byte per second for 120 s. Git gets its own process group, so that its children
        // can be killed with it.
        command
            .envs(PROXY_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs([("GIT_ALLOW_PROTOCOL", "file:git:http:https:ssh"), ("GIT_SSH_COMMAND", SSH)]);
        command.envs([("GIT_HTTP_LOW_SPEED_LIMIT", "1"), ("GIT_HTTP_LOW_SPEED_TIME", "120")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);

        // Read both pipes at once, so that git never blocks on a full pipe.
        let mut git = ProcessGroup(command.spawn().map_err(|error| {
            invalid(format!("cannot start git: {error}; check that git is installed on the master"))
        })?);
        let finished = async {
            let (output, errors) =
                tokio::join!(read_pipe(git.0.stdout.take()), read_pipe(git.0.stderr.take()));
            (git.0.wait().await, output, errors)
        };

        tokio::select! {
            (status, output, errors) = finished => {
                let is_complete =
                    status.map_err(repository_error_to_api)?.success() && (output.len() as u64) < OUTPUT_BYTES_MAX;
                if is_complete { Ok(output) } else { Err(invalid(git_error_message(&errors))) }
            }
            Err(full) = self.watch_free_space(sources) => Err(full),
            () = tokio::time::sleep(timeout) => {
                Err(invalid(git_error_message(&format!("timed out after {} s", timeout.as_secs()))))
            }
        }
    }

    /// Polls the free disk space, and returns an error once only the reserve is left. Never returns
    /// `Ok`. This stops a remote that sends data without end.
    async fn watch_free_space(&self, sources: &Sources) -> Result<(), ApiError> {
        loop {
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            SpaceAllowance::of(sources, self.tree, None).await?.require(1)?;
        }
    }

    /// Passes the remote's credentials to git through environment variables and private files.
    /// Arguments are never used, because every user of the machine can read them.
    ///
    /// Returns the temporary files, which the caller must keep until git has exited.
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

            // Pass two Git settings through the environment: the header, and a ban on redirects.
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

        // ssh reads the private key and the known hosts from files.
        let key = options.privkey_secret.as_ref().map(secret).transpose()?;
        let mut files = Vec::new();
        for (variable, content) in
            [("IDENTITY", key.as_deref()), ("KNOWN_HOSTS", options.known_hosts.as_ref())]
        {
            let Some(content) = content else { continue };
            // The file goes into the mirror's directory. No symbolic link may reach that directory,
            // and the next master process wipes it.
            let mut file =
                NamedTempFile::new_in(self.repository.path()).map_err(repository_error_to_api)?;
            writeln!(file, "{}", content.trim_end()).map_err(repository_error_to_api)?;
            command.env(variable, file.path());
            files.push(file);
        }

        Ok(files)
    }
}

/// Builds, inside `mirror`, a commit (layer) with only those files of `commit` that `mapping`
/// selects. Returns it with the ids of all git objects that it consists of.
fn import(
    mirror: &Arc<dyn Repository>,
    commit: ObjectId,
    mapping: &RefMapping,
) -> Result<(FetchedLayer, Vec<ObjectId>), RepositoryError> {
    let import = ImportOptions {
        root: &mapping.root,
        mountpoint: &mapping.mountpoint,
        keeps_history: false,
    };
    let Imported { layer, notes, .. } = layer::from_commit(mirror, commit, import)?;
    let view = View::open(Arc::clone(mirror), layer)?;
    let mut ids = BTreeSet::from([layer, read_commit(&**mirror, layer)?.tree, view.root().files]);
    ids.extend(layer::check(&view)?.listing.values().map(|entry| entry.id));
    Ok((
        FetchedLayer { commit, layer, subject: read_commit(&**mirror, commit)?.subject, notes },
        Vec::from_iter(ids),
    ))
}

/// Reads up to `OUTPUT_BYTES_MAX` bytes from a pipe of git, as text.
async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // A read error can be ignored, because a broken pipe makes git itself fail.
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Builds an error message from the first lines of git's standard error, followed by advice on how
/// to fix the problem.
fn git_error_message(errors: &str) -> String {
    let remedies = [
        (
            "Host key verification failed",
            "add the output of `ssh-keyscan HOST` to the remote's known_hosts option",
        ),
        (
            "Permission denied (",
            "the remote requires an authorised SSH key: store one with `saltern secret set`, and \
             name that secret in the remote's privkey_secret option",
        ),
        (
            "could not read Username",
            "the remote requires a password: check its user and password_secret options",
        ),
    ];

    let known = remedies.into_iter().find(|(symptom, _)| errors.contains(symptom));
    let first_lines: Vec<_> =
        errors.lines().map(str::trim).take_while(|line| !line.is_empty()).take(3).collect();
    let remedy = known.map_or("check the remote's URL and the network", |(_, remedy)| remedy);
    format!("git failed ({:.300}); {remedy}", first_lines.join(" ").replace(char::is_control, " "))
}
