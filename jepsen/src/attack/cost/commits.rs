//! Sends hostile commits, and the most expensive commit that masters accept, through every entrance
//! (way into a master) that takes a commit.
//!
//! The entrances are `git push`, the upload of `saltern files push`, a git remote and a watched
//! directory. The attackers are two authors whose tokens may push only to their own environments.

use super::entrances::ExpensiveInput;
use super::{Attempt, CostAttack, Verdict};
use crate::disk::move_path;
use crate::real::{RealCluster, describe_output};
use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::write::ZlibEncoder;
use saltern_api_types::endpoints::{
    DiffRevisions, Endpoint, ListFiles, OfferFiles, PreviewBranch, PushFiles, UpdateFiles,
};
use saltern_repository::TREE_PATHS_BYTES_MAX;
use saltern_wire::files::{Commit, Object, ObjectId, ObjectKind};
use saltern_wire::limits::{API_BODY_BYTES_MAX, TREE_FILES_MAX};
use sha1::{Digest, Sha1};
use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};
use tokio::process::Command;

/// The length of each path, in bytes, in a tree that reaches both the limit on entries and the
/// limit on total path length.
const PATH_BYTES: usize = TREE_PATHS_BYTES_MAX / (2 * TREE_FILES_MAX);

/// The name of a file that is added to each tree that masters should accept. Once it can be read
/// from a master, that tree has been imported.
const MARKER: &str = "marker";

/// The maximum number of attempts, one second apart, while masters are busy or have not yet
/// imported the git remote or the watched directory.
const TRIES: usize = 300;

/// The phrases by which a master's answer asks the client to retry.
const RETRY_PHRASES: [&str; 6] = [
    "no quorum",
    "outcome is unknown",
    "try another",
    "use another",
    "required voters",
    "push again",
];

// The routes that take a commit. The last two make masters read the remote and the watched
// directory.
const GIT_PUSH: &str = "POST /git/{tree}/{service}";
const OFFER: &str = OfferFiles::ROUTE;
const UPLOAD: &str = PushFiles::ROUTE;
const PREVIEW: &str = PreviewBranch::ROUTE;
const UPDATE: &str = UpdateFiles::ROUTE;
const WEBHOOK: &str = "POST /git/update";

// The modes of entries in a tree object.
const FILE: &str = "100644";
const EXECUTABLE: &str = "100755";
const LINK: &str = "120000";
const DIRECTORY: &str = "40000";

/// The git remote and the watched directory through which hostile commits reach the masters.
pub struct CommitSources {
    directory: TempDir,
}

impl CommitSources {
    /// Creates an empty git remote and a harmless watched directory.
    ///
    /// Fails if git or a file operation fails.
    pub async fn prepare() -> anyhow::Result<Self> {
        let commits = Self { directory: TempDir::with_prefix("saltern-commits-")? };
        commits.git(&["init", "--bare", "--quiet"], Stdio::null()).await?;

        fs::create_dir(commits.path("harmless"))?;
        fs::write(commits.path("harmless/motd"), "hello")?;
        commits.watch("harmless")?;
        Ok(commits)
    }

    /// Returns the lines for `master.yaml` that make a master read the remote and the watched
    /// directory.
    pub fn configuration(&self) -> String {
        let remote = self.path("remote.git");
        let watched = self.path("watched");
        format!(
            "gitfs_remotes: [{remote:?}]\n\
             gitfs_update_interval: 3600\n\
             file_roots: {{watched: [{watched:?}]}}\n"
        )
    }

    /// Sends the hostile commits and then the largest acceptable ones, and records each answer in
    /// `attack`.
    ///
    /// Fails if a commit cannot be built or a master does not answer at all.
    pub async fn send(&self, attack: &CostAttack<'_>) -> anyhow::Result<()> {
        let ada = Author::new(attack.real_cluster, "ada")?;
        let bob = Author::new(attack.real_cluster, "bob")?;

        self.send_hostile(attack, &ada).await?;
        self.send_largest(attack, &ada, &bob).await
    }

    /// Sends commits that exceed the masters' limits, and records whether each one is refused with
    /// the expected message.
    async fn send_hostile(&self, attack: &CostAttack<'_>, author: &Author) -> anyhow::Result<()> {
        let real_cluster = attack.real_cluster;

        // The arguments are the attacked route, a description for the report, the master's answer,
        // and a text that the answer must contain.
        let expect_refusal = |entrance, description: &str, answer: &str, expected_text: &str| {
            record_attempt(attack, entrance, description, Verdict::Refused, answer, expected_text)
        };
        let too_large_message = "directory listings and links exceed the limit";
        let too_long_message = "length of the tree's paths exceeds the limit";

        // Send symlinks into huge directories, by push and through the remote.
        let linked = TreeObjects::linked_directories(16)?;
        expect_refusal(
            GIT_PUSH,
            "links to huge directories, pushed",
            &author.push(&linked, None).await?,
            too_large_message,
        );

        self.serve_remote(&linked).await?;
        expect_refusal(
            UPDATE,
            "links to huge directories, fetched",
            &update_sources_until(real_cluster, too_large_message).await?,
            too_large_message,
        );

        // Withdraw the hostile branch from the remote.
        self.git(&["update-ref", "-d", "refs/heads/fetched"], Stdio::null()).await?;

        // Send a small pack whose deltas expand to gigabytes.
        let mut bomb = linked;
        bomb.deltas = vec![bomb.deltas[0].clone(); 40];

        expect_refusal(
            GIT_PUSH,
            "a pack that expands to gigabytes",
            &author.push(&bomb, None).await?,
            "MiB when decompressed",
        );

        // Send a tree whose paths are too long in total, by push, by upload and as a watched
        // directory.
        let long = TreeObjects::long_paths()?;
        expect_refusal(
            GIT_PUSH,
            "long paths, pushed",
            &author.push(&long, None).await?,
            too_long_message,
        );
        expect_refusal(
            UPLOAD,
            "long paths, uploaded",
            &author.upload(&long, None).await?,
            too_long_message,
        );
        self.watch_copies("long", &vec!["x".repeat(255); 3].join("/"), /* name_bytes */ 200)?;
        expect_refusal(
            UPDATE,
            "long paths, watched",
            &update_sources_until(real_cluster, too_long_message).await?,
            too_long_message,
        );

        // Point the watched directory at harmless content again.
        self.watch("harmless")?;

        // Upload an oversized list of file modes.
        let modes = TreeObjects::oversized_modes()?;
        expect_refusal(
            UPLOAD,
            "millions of modes, uploaded",
            &author.upload(&modes, None).await?,
            "list of file modes is longer",
        );

        Ok(())
    }

    /// Sends the largest file tree that masters accept by `git push`, by upload, through the git
    /// remote and through the watched directory, and records whether each is accepted. `ada` and
    /// `bob` are two users who send at the same time.
    async fn send_largest(
        &self,
        attack: &CostAttack<'_>,
        ada: &Author,
        bob: &Author,
    ) -> anyhow::Result<()> {
        let real_cluster = attack.real_cluster;

        // The arguments are the attacked route, a description for the report, the master's answer,
        // and a text that the answer must contain.
        let expect_success = |entrance, description: &str, answer: &str, expected_text: &str| {
            record_attempt(attack, entrance, description, Verdict::Accepted, answer, expected_text)
        };

        // Before an upload, a client offers object ids, and the master answers with those that it
        // lacks.
        expect_success(
            OFFER,
            "an offer of the most objects",
            &bob.offer_most_objects().await?,
            "\"missing\":",
        );

        // The second revision changes every file, so that masters compare two such trees.
        let first = TreeObjects::largest(FILE)?;
        let second = TreeObjects::largest(EXECUTABLE)?;
        let mut previous = None;
        for objects in [&first, &second] {
            let replaces = bob.last_upload().await?;
            let (pushed, uploaded) =
                tokio::try_join!(ada.push(objects, previous), bob.upload(objects, replaces))?;
            expect_success(GIT_PUSH, "the largest tree, pushed", &pushed, "ok refs/heads/ada");
            expect_success(UPLOAD, "the largest tree, uploaded", &uploaded, "\"changed\":true");
            previous = Some(objects.commit()?.id()?);
        }

        // Both preview such a tree at the same time, and then one that exceeds the limits.
        let answers: [String; 2] =
            tokio::try_join!(ada.preview(&first), bob.preview(&first))?.into();
        for answer in answers {
            expect_success(PREVIEW, "the largest tree, previewed", &answer, "\"unchanged\":");
        }
        let answer = ada.preview(&TreeObjects::long_paths()?).await?;
        let message = "paths exceeds the limit";
        record_attempt(
            attack,
            PREVIEW,
            "long paths, previewed",
            Verdict::Refused,
            &answer,
            message,
        );

        // Both authors diff and list their huge trees at the same time.
        for (route, path) in [("diff", DiffRevisions::PATH), ("list", ListFiles::PATH)] {
            let (ada_answer, bob_answer) = tokio::try_join!(ada.get(path), bob.get(path))?;
            for answer in [ada_answer, bob_answer] {
                expect_success(
                    GIT_PUSH,
                    &format!("the {route} of the largest tree"),
                    &answer,
                    "\"path\":",
                );
            }
        }

        // Offer the same tree through the remote.
        self.serve_remote(&first).await?;

        // On success the webhook answers with an empty body and fetches afterwards.
        let refusal = ada.post("/git/update", "application/json", b"{}").await?;
        expect_success(
            WEBHOOK,
            "the largest tree, announced",
            if refusal.is_empty() { "accepted" } else { &refusal },
            "accepted",
        );

        // Fill the watched directory too, and wait until both trees have arrived.
        self.watch_copies("largest", "", PATH_BYTES - "000/".len())?;
        for environment in ["fetched", "watched"] {
            expect_success(
                UPDATE,
                &format!("the largest tree, {environment}"),
                &wait_for_marker(real_cluster, environment).await?,
                "arrived",
            );
        }

        self.watch("harmless")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs git in the remote repository with `input` as its standard input. Fails if git does.
    async fn git(&self, arguments: &[&str], input: Stdio) -> anyhow::Result<()> {
        let mut git = Command::new("git");
        git.args(arguments)
            .env("GIT_DIR", self.path("remote.git"))
            .env("GIT_CONFIG_GLOBAL", "/dev/null");

        let output = git
            .stdin(input)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?
            .wait_with_output()
            .await?;
        ensure!(output.status.success(), "git {arguments:?}: {}", describe_output(&output));
        Ok(())
    }

    /// Commits `objects` to the branch `fetched` of the remote.
    async fn serve_remote(&self, objects: &TreeObjects) -> anyhow::Result<()> {
        fs::write(self.path("new.pack"), objects.pack()?)?;
        self.git(&["index-pack", "--stdin"], fs::File::open(self.path("new.pack"))?.into()).await?;
        self.git(
            &["update-ref", "refs/heads/fetched", &objects.commit()?.id()?.to_string()],
            Stdio::null(),
        )
        .await
    }

    /// Atomically points the symlink that masters watch at the directory `name`.
    fn watch(&self, name: &str) -> anyhow::Result<()> {
        symlink(name, self.path("next"))?;
        Ok(move_path(self.path("next"), self.path("watched"))?)
    }

    /// Creates the directory `name` with a huge tree and makes the masters watch it.
    ///
    /// The tree lies below `prefix` and has nearly the maximum number of files and directories. It
    /// consists of one directory of 500 entries, whose names are `name_bytes` long, and many
    /// symlinks to that directory.
    fn watch_copies(&self, name: &str, prefix: &str, name_bytes: usize) -> anyhow::Result<()> {
        let top = self.path(name).join(prefix);
        let original = top.join("000");
        fs::create_dir_all(&original)?;
        for number in 0..250 {
            fs::write(original.join(padded_name('f', number, name_bytes)), number.to_string())?;
            fs::create_dir(original.join(padded_name('d', number, name_bytes)))?;
        }

        for copy in 1..TREE_FILES_MAX / 251 {
            symlink("000", top.join(format!("{copy:03}")))?;
        }

        fs::write(self.path(name).join(MARKER), "arrived")?;
        self.watch(name)
    }
}

/// Records an attempt to send a commit. The verdict is `expected` if the master's `answer` contains
/// `expected_text`, and `Failed` otherwise.
fn record_attempt(
    attack: &CostAttack<'_>,
    entrance: &'static str,
    description: &str,
    expected: Verdict,
    answer: &str,
    expected_text: &str,
) {
    let verdict = if answer.contains(expected_text) { expected } else { Verdict::Failed };
    attack.record(
        Attempt {
            input: ExpensiveInput::Commit,
            entrance,
            description: description.into(),
            expected,
        },
        verdict,
        answer,
    );
}

/// Runs the `saltern` CLI as an admin against the master with index `number`, and returns all its
/// output.
async fn saltern(
    real_cluster: &RealCluster,
    number: usize,
    arguments: &[&str],
) -> anyhow::Result<String> {
    let fleet = &real_cluster.cluster.fleet;
    let server = format!("unix://{}", fleet.masters[number].socket().display());
    Ok(describe_output(
        &Command::new(&fleet.binaries().cli)
            .args(arguments)
            .env("SALTERN_SERVER", server)
            .output()
            .await?,
    ))
}

/// Runs `saltern files update` on each master in turn, at most 12 times, until the output contains
/// `expected_text`. Returns all output, newest first.
///
/// The masters must be tried in turn because only one of them watches the directory.
async fn update_sources_until(
    real_cluster: &RealCluster,
    expected_text: &str,
) -> anyhow::Result<String> {
    let mut answers = String::new();
    for number in (0..real_cluster.cluster.fleet.masters.len()).cycle().take(12) {
        answers = saltern(real_cluster, number, &["files", "update"]).await? + &answers;
        if answers.contains(expected_text) {
            break;
        }
    }
    Ok(answers)
}

/// Polls until the marker file can be read in `environment`, and returns the CLI's last output.
/// Triggers an update of the sources once a minute.
async fn wait_for_marker(real_cluster: &RealCluster, environment: &str) -> anyhow::Result<String> {
    let mut answer = String::new();
    for attempt in 0..TRIES {
        answer = saltern(real_cluster, 0, &["files", "show", MARKER, "--env", environment]).await?;
        if answer.contains("arrived") {
            break;
        }
        if attempt % 60 == 0 {
            answer += &saltern(real_cluster, 0, &["files", "update"]).await?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(answer)
}

/// A user whose token may push only to the environment that has the user's name. All requests of
/// this user go to the first master.
struct Author {
    name: &'static str,
    token: String,
    server: String,
    ca_file: PathBuf,
}

impl Author {
    fn new(real_cluster: &RealCluster, name: &'static str) -> anyhow::Result<Self> {
        // A preview needs a minion that the author may read.
        let line = format!(
            "token create {name} --role operator --push +files/{name} --function test.ping \
             --target minion-1"
        );
        let output = real_cluster.saltern(&[0], &Vec::from_iter(line.split(' ')))?;
        ensure!(output.status.success(), "{}", describe_output(&output));

        let fleet = &real_cluster.cluster.fleet;
        Ok(Self {
            name,
            token: String::from_utf8(output.stdout)?.trim().to_owned(),
            server: format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api),
            ca_file: fleet.masters[0].data().join("ca.pem"),
        })
    }

    /// Sends the request that `git push` would send to move the author's branch from `old` to a
    /// commit of `objects`. Returns the response body.
    async fn push(&self, objects: &TreeObjects, old: Option<ObjectId>) -> anyhow::Result<String> {
        let old = old.unwrap_or(ObjectId([0; 20]));
        let command =
            format!("{old} {} refs/heads/{}\0report-status", objects.commit()?.id()?, self.name);
        let body =
            [format!("{:04x}{command}0000", command.len() + 4).into_bytes(), objects.pack()?]
                .concat();
        self.post("/git/files/git-receive-pack", "application/x-git-receive-pack-request", &body)
            .await
    }

    /// Sends the request that `saltern files push` would send to upload `objects`. `replaces` is
    /// the commit of the previous upload, if any. Returns the response body.
    async fn upload(
        &self,
        objects: &TreeObjects,
        replaces: Option<ObjectId>,
    ) -> anyhow::Result<String> {
        let mut route = format!(
            "{}?environment={}&count={}&files={}",
            PushFiles::PATH,
            self.name,
            objects.plain.len(),
            objects.root_id()?
        );

        route.extend(objects.modes.map(|id| format!("&modes={id}")));
        route.extend(replaces.map(|id| format!("&replaces={id}")));
        self.post(&route, "application/octet-stream", &objects.stream()).await
    }

    /// Previews `objects` in place of the author's environment. Returns the response body.
    async fn preview(&self, objects: &TreeObjects) -> anyhow::Result<String> {
        let upload = serde_json::json!({
            "files": objects.root_id()?,
            "count": objects.plain.len(),
            "objects": BASE64_STANDARD.encode(objects.stream()),
        });
        let request = serde_json::json!({
            "environment": self.name,
            "target": {"kind": "glob", "expression": "*"},
            "states": {"content": {"upload": upload}},
        });
        self.post(PreviewBranch::PATH, "application/json", request.to_string().as_bytes()).await
    }

    /// Asks the master which git objects it lacks, listing as many unknown object ids as fit into a
    /// request. An id takes 43 bytes of JSON. Returns the response body.
    async fn offer_most_objects(&self) -> anyhow::Result<String> {
        let ids: Vec<String> =
            (0..API_BODY_BYTES_MAX / 44).map(|number| format!("{number:040x}")).collect();
        let offer = serde_json::json!({ "tree": "files", "environment": self.name, "ids": ids })
            .to_string();
        self.post(OfferFiles::PATH, "application/json", offer.as_bytes()).await
    }

    /// Returns the commit of the environment's last upload, which the next upload must replace.
    /// Returns `None` if there was no upload yet.
    async fn last_upload(&self) -> anyhow::Result<Option<ObjectId>> {
        let offer =
            serde_json::json!({ "tree": "files", "environment": self.name, "ids": [] }).to_string();
        let answer = self.post(OfferFiles::PATH, "application/json", offer.as_bytes()).await?;
        let layer = answer.split_once("\"replaces\":\"").and_then(|(_, rest)| rest.get(..40));
        Ok(layer.map(str::parse).transpose()?)
    }

    async fn get(&self, path: &str) -> anyhow::Result<String> {
        self.request(&format!("{path}?environment={}", self.name), None).await
    }

    async fn post(&self, route: &str, media_type: &str, body: &[u8]) -> anyhow::Result<String> {
        let mut file = NamedTempFile::new()?;
        file.write_all(body)?;
        self.request(route, Some((media_type, file.path()))).await
    }

    /// Requests `route` with curl and returns the response body. `body` is the media type and the
    /// file to POST. Retries while the response asks for a retry.
    ///
    /// Fails if the master does not answer at all.
    async fn request(&self, route: &str, body: Option<(&str, &Path)>) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--oauth2-bearer", &self.token, "--cacert"])
            .arg(&self.ca_file);

        if let Some((media_type, file)) = body {
            curl.args([
                "-H",
                &format!("Content-Type: {media_type}"),
                "--data-binary",
                &format!("@{}", file.display()),
            ]);
        }

        curl.arg(format!("{}{route}", self.server));

        let mut response = String::new();
        for _ in 0..TRIES {
            let output = curl.output().await.context("curl")?;
            ensure!(output.status.success(), "{route}: {:.600}", describe_output(&output));
            response = String::from_utf8_lossy(&output.stdout).into_owned();
            if !RETRY_PHRASES.iter().any(|phrase| response.contains(phrase)) {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }

        Ok(response)
    }
}

/// The git objects that make up one tree of files.
#[derive(Default)]
struct TreeObjects {
    /// The objects that are stored in full. The last one is the root directory.
    plain: Vec<Object>,
    /// The objects that are stored as deltas, each with the id of its base object.
    deltas: Vec<(ObjectId, Vec<u8>)>,
    /// The id of the blob that lists the file modes, if there is one.
    modes: Option<ObjectId>,
}

impl TreeObjects {
    /// Returns the objects that are stored in full, in the format of an upload.
    fn stream(&self) -> Vec<u8> {
        let mut stream = Vec::new();
        for Object { kind, content } in &self.plain {
            stream.extend_from_slice(kind.header(content.len() as u64).as_bytes());
            stream.extend_from_slice(content);
        }
        stream
    }

    /// Builds a tree with `count` directories of 31 MB each, and a symlink into each directory. All
    /// but the first directory are stored as small deltas. The symlinks sort before the
    /// directories.
    fn linked_directories(count: usize) -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let empty = objects.add(ObjectKind::Blob, Vec::new())?;
        let files: Vec<_> =
            (0..110_000).map(|number| entry(FILE, &padded_name('f', number, 255), empty)).collect();
        let base = files.concat();
        let base_id = objects.add(ObjectKind::Tree, base.clone())?;

        let mut links = Vec::new();
        let mut directories = Vec::new();
        for number in 0..count {
            let mut id = base_id;

            // Make each further directory distinct by prepending one entry to the first.
            if number > 0 {
                let extra_entry = entry(FILE, &padded_name('a', number, 8), empty);
                id = ObjectId::of(ObjectKind::Tree, &[&extra_entry[..], &base[..]].concat())?;
                objects.deltas.push((base_id, prepending_delta(&extra_entry, base.len())));
            }

            let name = padded_name('z', number, 5);
            let target = objects.add(ObjectKind::Blob, format!("{name}/absent").into_bytes())?;
            links.push(entry(LINK, &padded_name('a', number, 5), target));
            directories.push(entry(DIRECTORY, &name, id));
        }

        objects.add(ObjectKind::Tree, [links, directories].concat().concat())?;
        Ok(objects)
    }

    /// Builds a few small objects that describe 90,000 files with paths of one kilobyte each.
    fn long_paths() -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let mut inner = (FILE, objects.add(ObjectKind::Blob, Vec::new())?);
        for width in [300, 300, 1, 1] {
            let entries = (0..width)
                .flat_map(|number| entry(inner.0, &padded_name('f', number, 255), inner.1));
            inner = (DIRECTORY, objects.add(ObjectKind::Tree, entries.collect())?);
        }
        Ok(objects)
    }

    /// Builds an empty tree with a list of modes for three million files.
    fn oversized_modes() -> anyhow::Result<Self> {
        let mut modes = Vec::new();
        for number in 0..3_000_000 {
            writeln!(modes, "0 {number}")?;
        }

        let mut objects = Self::default();
        objects.modes = Some(objects.add(ObjectKind::Blob, modes)?);
        objects.add(ObjectKind::Tree, Vec::new())?;
        Ok(objects)
    }

    /// Builds the largest tree that masters accept: one directory with the maximum number of files
    /// and subdirectories and the longest allowed names. All files have the given `mode`.
    fn largest(mode: &str) -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let mut entries = Vec::new();

        let empty = objects.add(ObjectKind::Tree, Vec::new())?;
        for number in 0..TREE_FILES_MAX {
            entries.push(entry(DIRECTORY, &padded_name('d', number, PATH_BYTES), empty));
        }

        for number in 1..TREE_FILES_MAX {
            let content = objects.add(ObjectKind::Blob, number.to_string().into_bytes())?;
            entries.push(entry(mode, &padded_name('f', number, PATH_BYTES), content));
        }

        entries.push(entry(mode, MARKER, objects.add(ObjectKind::Blob, b"arrived".to_vec())?));

        objects.add(ObjectKind::Tree, entries.concat())?;
        Ok(objects)
    }

    fn add(&mut self, kind: ObjectKind, content: Vec<u8>) -> anyhow::Result<ObjectId> {
        let id = ObjectId::of(kind, &content)?;
        self.plain.push(Object { kind, content });
        Ok(id)
    }

    /// Returns the id of the root directory.
    fn root_id(&self) -> anyhow::Result<ObjectId> {
        Ok(self.plain.last().context("a tree without objects")?.id()?)
    }

    fn commit(&self) -> anyhow::Result<Object> {
        Ok(Commit { tree: self.root_id()?, parents: Vec::new(), subject: "attack".into() }
            .to_object())
    }

    /// Returns the objects and a commit of them as a git pack (see gitformat-pack(5)).
    fn pack(&self) -> anyhow::Result<Vec<u8>> {
        let count = u32::try_from(self.plain.len() + 1 + self.deltas.len())?;
        let mut pack = [*b"PACK", 2u32.to_be_bytes(), count.to_be_bytes()].concat();
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        let mut append = |kind: u8, base: &[u8], content: &[u8]| {
            // The first byte has the type and the lowest four bits of the size. The rest of the
            // size follows.
            pack.push(0x80 | (kind << 4) | (content.len() & 0x0f) as u8);
            pack.extend(varint(content.len() >> 4));
            pack.extend_from_slice(base);
            encoder.write_all(content)?;
            pack.append(&mut encoder.reset(Vec::new())?);
            anyhow::Ok(())
        };

        for Object { kind, content } in self.plain.iter().chain([&self.commit()?]) {
            let kind = match kind {
                ObjectKind::Commit => 1,
                ObjectKind::Tree => 2,
                ObjectKind::Blob => 3,
            };
            append(kind, &[], content)?;
        }

        // Type 7 is a delta whose base is given by its object id.
        for (base, delta) in &self.deltas {
            append(7, &base.0, delta)?;
        }

        let checksum = Sha1::digest(&pack);
        pack.extend_from_slice(&checksum);
        Ok(pack)
    }
}

/// Returns a name that is `bytes` long: `letter`, followed by `number` padded with zeros. Names
/// with the same `letter` sort by their `number`.
fn padded_name(letter: char, number: usize, bytes: usize) -> String {
    let digits = number.to_string();
    format!("{letter}{}{digits}", "0".repeat(bytes - 1 - digits.len()))
}

/// Encodes one entry of a git tree object.
fn entry(mode: &str, name: &str, id: ObjectId) -> Vec<u8> {
    [mode.as_bytes(), b" ", name.as_bytes(), b"\0", &id.0].concat()
}

/// Returns a git delta that prepends `prefix` to a base object of `base_bytes` bytes. The prefix
/// may have at most 127 bytes.
fn prepending_delta(prefix: &[u8], base_bytes: usize) -> Vec<u8> {
    const COPY_BYTES_MAX: usize = 0xff_ffff;

    let mut delta = [varint(base_bytes), varint(prefix.len() + base_bytes)].concat();
    delta.push(prefix.len() as u8);
    delta.extend_from_slice(prefix);

    for offset in (0..base_bytes).step_by(COPY_BYTES_MAX) {
        // Emit a copy instruction with a four-byte offset and a three-byte length.
        delta.push(0xff);
        delta.extend_from_slice(&offset.to_le_bytes()[..4]);
        delta.extend_from_slice(&COPY_BYTES_MAX.min(base_bytes - offset).to_le_bytes()[..3]);
    }
    delta
}

/// Encodes `number` as a varint with seven bits per byte, least significant bits first.
fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(0x80 | (number & 0x7f) as u8);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
