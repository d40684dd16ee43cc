//! Hostile commits, and the most expensive commit that masters accept, through every entrance that
//! takes one.
//!
//! The entrances are `git push`, the upload of `saltern files push`, a remote and a watched
//! directory. The attackers are two authors whose tokens may push only to environments of their
//! own.

use super::entrances::Input;
use super::{Attack, Attempt, Verdict};
use crate::real::{World, said};
use anyhow::{Context, ensure};
use flate2::Compression;
use flate2::write::ZlibEncoder;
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

/// The length of a path in a tree that has the most entries and the most bytes of paths.
const PATH_BYTES: usize = TREE_PATHS_BYTES_MAX / (2 * TREE_FILES_MAX);

/// Every accepted tree has this file, by which its arrival is noticed.
const MARKER: &str = "marker";

/// How often an entrance is tried, a second apart, while masters are busy or have not yet looked at
/// it.
const TRIES: usize = 300;

/// Words of an answer that ask the client to try again.
const PASSING: [&str; 5] =
    ["no quorum", "outcome is unknown", "ask another", "voters that it needs", "push again"];

// The entrances. A remote and a watched directory are read when a route asks for it.
const GIT_PUSH: &str = "POST /git/{tree}/{service}";
const OFFER: &str = "POST /v1/files/offer";
const UPLOAD: &str = "POST /v1/files/push";
const UPDATE: &str = "POST /v1/files/update";
const WEBHOOK: &str = "POST /git/update";

// The modes of entries in a tree object.
const FILE: &str = "100644";
const EXECUTABLE: &str = "100755";
const LINK: &str = "120000";
const DIRECTORY: &str = "40000";

/// The remote and the watched directory through which the attack comes.
pub struct Commits {
    directory: TempDir,
}

impl Commits {
    /// Makes an empty remote and a harmless watched directory.
    pub async fn prepare() -> anyhow::Result<Self> {
        let commits = Self { directory: TempDir::with_prefix("saltern-commits-")? };
        commits.git(&["init", "--bare", "--quiet"], Stdio::null()).await?;

        fs::create_dir(commits.path("harmless"))?;
        fs::write(commits.path("harmless/motd"), "hello")?;
        commits.watch("harmless")?;
        Ok(commits)
    }

    /// The lines that every master needs in its `master.yaml`.
    pub fn configuration(&self) -> String {
        let remote = self.path("remote.git");
        let watched = self.path("watched");
        format!(
            "gitfs_remotes: [{remote:?}]\n\
             gitfs_update_interval: 3600\n\
             file_roots: {{watched: [{watched:?}]}}\n"
        )
    }

    /// Sends all commits, and notes each answer in `attack`.
    pub async fn send(&self, attack: &Attack<'_>) -> anyhow::Result<()> {
        let ada = Author::new(attack.world, "ada")?;
        let bob = Author::new(attack.world, "bob")?;

        self.send_hostile(attack, &ada).await?;
        self.send_largest(attack, &ada, &bob).await
    }

    async fn send_hostile(&self, attack: &Attack<'_>, author: &Author) -> anyhow::Result<()> {
        let world = attack.world;
        let expect = |entrance, what: &str, answer: &str, words: &str| {
            note(attack, entrance, what, Verdict::Refused, answer, words)
        };
        let too_much = "directories and links of the tree have more than";
        let too_long = "paths of the tree have more than";

        let linked = Objects::linked_directories(16)?;
        expect(
            GIT_PUSH,
            "links to huge directories, pushed",
            &author.push(&linked, None).await?,
            too_much,
        );

        self.serve_remote(&linked).await?;
        expect(
            UPDATE,
            "links to huge directories, fetched",
            &update(world, too_much).await?,
            too_much,
        );

        self.git(&["update-ref", "-d", "refs/heads/fetched"], Stdio::null()).await?;

        let mut bomb = linked;
        bomb.deltas = vec![bomb.deltas[0].clone(); 40];

        expect(
            GIT_PUSH,
            "a pack that expands to gigabytes",
            &author.push(&bomb, None).await?,
            "expands to more than",
        );

        let long = Objects::long_paths()?;
        expect(GIT_PUSH, "long paths, pushed", &author.push(&long, None).await?, too_long);
        expect(UPLOAD, "long paths, uploaded", &author.upload(&long, None).await?, too_long);
        self.watch_copies("long", &vec!["x".repeat(255); 3].join("/"), 200)?;
        expect(UPDATE, "long paths, watched", &update(world, too_long).await?, too_long);
        self.watch("harmless")?;

        let modes = Objects::endless_modes()?;
        expect(
            UPLOAD,
            "millions of modes, uploaded",
            &author.upload(&modes, None).await?,
            "list of modes is longer",
        );

        Ok(())
    }

    async fn send_largest(
        &self,
        attack: &Attack<'_>,
        ada: &Author,
        bob: &Author,
    ) -> anyhow::Result<()> {
        let world = attack.world;
        let expect = |entrance, what: &str, answer: &str, words: &str| {
            note(attack, entrance, what, Verdict::Accepted, answer, words)
        };

        expect(
            OFFER,
            "an offer of the most objects",
            &bob.offer_most_objects().await?,
            "\"missing\":",
        );

        // The second revision changes every file, so that masters compare two such trees.
        let first = Objects::largest(FILE)?;
        let second = Objects::largest(EXECUTABLE)?;
        let mut previous = None;
        for objects in [&first, &second] {
            let replaces = bob.dir_layer().await?;
            let (pushed, uploaded) =
                tokio::try_join!(ada.push(objects, previous), bob.upload(objects, replaces))?;
            expect(GIT_PUSH, "the largest tree, pushed", &pushed, "ok refs/heads/ada");
            expect(UPLOAD, "the largest tree, uploaded", &uploaded, "\"changed\":true");
            previous = Some(objects.commit()?.id()?);
        }

        for route in ["diff", "list"] {
            let (of_ada, of_bob) = tokio::try_join!(ada.get(route), bob.get(route))?;
            for answer in [of_ada, of_bob] {
                expect(GIT_PUSH, &format!("the {route} of the largest tree"), &answer, "\"path\":");
            }
        }

        self.serve_remote(&first).await?;

        // The webhook answers with an empty body, and then fetches.
        let refusal = ada.post("/git/update", "application/json", b"{}").await?;
        expect(
            WEBHOOK,
            "the largest tree, announced",
            if refusal.is_empty() { "accepted" } else { &refusal },
            "accepted",
        );

        self.watch_copies("largest", "", PATH_BYTES - "000/".len())?;
        for environment in ["fetched", "watched"] {
            expect(
                UPDATE,
                &format!("the largest tree, {environment}"),
                &arrival(world, environment).await?,
                "arrived",
            );
        }

        self.watch("harmless")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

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
        ensure!(output.status.success(), "git {arguments:?}: {}", said(&output));
        Ok(())
    }

    /// Makes `objects` the branch `fetched` of the remote.
    async fn serve_remote(&self, objects: &Objects) -> anyhow::Result<()> {
        fs::write(self.path("new.pack"), objects.pack()?)?;
        self.git(&["index-pack", "--stdin"], fs::File::open(self.path("new.pack"))?.into()).await?;
        self.git(
            &["update-ref", "refs/heads/fetched", &objects.commit()?.id()?.to_string()],
            Stdio::null(),
        )
        .await
    }

    /// Switches the watched link to the directory `name`.
    fn watch(&self, name: &str) -> anyhow::Result<()> {
        symlink(name, self.path("next"))?;
        Ok(fs::rename(self.path("next"), self.path("watched"))?)
    }

    /// Has masters watch the new directory `name`. Below `prefix` it holds nearly the most files
    /// and directories that a tree may have, with names of `name_bytes`: one directory of 500
    /// entries, and links to it.
    fn watch_copies(&self, name: &str, prefix: &str, name_bytes: usize) -> anyhow::Result<()> {
        let top = self.path(name).join(prefix);
        let original = top.join("000");
        fs::create_dir_all(&original)?;
        for number in 0..250 {
            fs::write(original.join(numbered('f', number, name_bytes)), number.to_string())?;
            fs::create_dir(original.join(numbered('d', number, name_bytes)))?;
        }

        for copy in 1..TREE_FILES_MAX / 251 {
            symlink("000", top.join(format!("{copy:03}")))?;
        }

        fs::write(self.path(name).join(MARKER), "arrived")?;
        self.watch(name)
    }
}

/// Notes an attempt. It got the `expected` verdict if its answer contains `words`.
fn note(
    attack: &Attack<'_>,
    entrance: &'static str,
    what: &str,
    expected: Verdict,
    answer: &str,
    words: &str,
) {
    let verdict = if answer.contains(words) { expected } else { Verdict::Failed };
    attack.note(
        Attempt { input: Input::Commit, entrance, what: what.into(), expected },
        verdict,
        answer,
    );
}

/// Runs `saltern` as an admin at the master with this `number`, and returns all that it prints.
async fn saltern(world: &World, number: usize, arguments: &[&str]) -> anyhow::Result<String> {
    let fleet = &world.cluster.fleet;
    let server = format!("unix://{}", fleet.masters[number].socket().display());
    Ok(said(
        &Command::new(&fleet.binaries().cli)
            .args(arguments)
            .env("SALTERN_SERVER", server)
            .output()
            .await?,
    ))
}

/// Has one master after the other read its sources, until one says `words`. Only one of them
/// watches the directory.
async fn update(world: &World, words: &str) -> anyhow::Result<String> {
    let mut answers = String::new();
    for number in (0..world.cluster.fleet.masters.len()).cycle().take(12) {
        answers = saltern(world, number, &["files", "update"]).await? + &answers;
        if answers.contains(words) {
            break;
        }
    }
    Ok(answers)
}

/// Waits until `environment` has the marker, and returns the last answer.
async fn arrival(world: &World, environment: &str) -> anyhow::Result<String> {
    let mut answer = String::new();
    for attempt in 0..TRIES {
        answer = saltern(world, 0, &["files", "show", MARKER, "--env", environment]).await?;
        if answer.contains("arrived") {
            break;
        }
        if attempt % 60 == 0 {
            answer += &saltern(world, 0, &["files", "update"]).await?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(answer)
}

/// The holder of a token that may push to the environment of its own name. All of its requests go
/// to the first master.
struct Author {
    name: &'static str,
    token: String,
    server: String,
    ca_file: PathBuf,
}

impl Author {
    fn new(world: &World, name: &'static str) -> anyhow::Result<Self> {
        let right = format!("+files/{name}");
        let made = world
            .saltern(&[0], &["token", "create", name, "--role", "operator", "--push", &right])?;
        ensure!(made.status.success(), "{}", said(&made));

        let fleet = &world.cluster.fleet;
        Ok(Self {
            name,
            token: String::from_utf8(made.stdout)?.trim().to_owned(),
            server: format!("https://{}:{}", fleet.masters[0].address, fleet.ports().api),
            ca_file: fleet.masters[0].data().join("ca.pem"),
        })
    }

    /// Sends what `git push` would, for a branch that stands at `old`.
    async fn push(&self, objects: &Objects, old: Option<ObjectId>) -> anyhow::Result<String> {
        let old = old.unwrap_or(ObjectId([0; 20]));
        let command =
            format!("{old} {} refs/heads/{}\0report-status", objects.commit()?.id()?, self.name);
        let body =
            [format!("{:04x}{command}0000", command.len() + 4).into_bytes(), objects.pack()?]
                .concat();
        self.post("/git/files/git-receive-pack", "application/x-git-receive-pack-request", &body)
            .await
    }

    /// Sends what `saltern files push` would, in place of the layer `replaces`.
    async fn upload(
        &self,
        objects: &Objects,
        replaces: Option<ObjectId>,
    ) -> anyhow::Result<String> {
        let mut body = Vec::new();
        for Object { kind, content } in &objects.plain {
            body.extend_from_slice(kind.header(content.len() as u64).as_bytes());
            body.extend_from_slice(content);
        }

        let mut route = format!(
            "/v1/files/push?environment={}&count={}&files={}",
            self.name,
            objects.plain.len(),
            objects.top()?
        );

        route.extend(objects.modes.map(|id| format!("&modes={id}")));
        route.extend(replaces.map(|id| format!("&replaces={id}")));
        self.post(&route, "application/octet-stream", &body).await
    }

    /// Offers as many unknown objects as fit into a request. An id takes 43 bytes of JSON.
    async fn offer_most_objects(&self) -> anyhow::Result<String> {
        let ids: Vec<String> =
            (0..API_BODY_BYTES_MAX / 44).map(|number| format!("{number:040x}")).collect();
        let offer = serde_json::json!({ "tree": "files", "environment": self.name, "ids": ids })
            .to_string();
        self.post("/v1/files/offer", "application/json", offer.as_bytes()).await
    }

    /// The layer that the next upload replaces.
    async fn dir_layer(&self) -> anyhow::Result<Option<ObjectId>> {
        let offer =
            serde_json::json!({ "tree": "files", "environment": self.name, "ids": [] }).to_string();
        let answer = self.post("/v1/files/offer", "application/json", offer.as_bytes()).await?;
        let layer = answer.split_once("\"replaces\":\"").and_then(|(_, rest)| rest.get(..40));
        Ok(layer.map(str::parse).transpose()?)
    }

    async fn get(&self, route: &str) -> anyhow::Result<String> {
        self.request(&format!("/v1/files/{route}?environment={}", self.name), None).await
    }

    async fn post(&self, route: &str, media_type: &str, body: &[u8]) -> anyhow::Result<String> {
        let mut file = NamedTempFile::new()?;
        file.write_all(body)?;
        self.request(route, Some((media_type, file.path()))).await
    }

    /// Returns the body of the answer. An error means that the master did not answer at all.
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

        let mut answer = String::new();
        for _ in 0..TRIES {
            let output = curl.output().await.context("curl")?;
            ensure!(output.status.success(), "{route}: {:.600}", said(&output));
            answer = String::from_utf8_lossy(&output.stdout).into_owned();
            if !PASSING.iter().any(|words| answer.contains(words)) {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }

        Ok(answer)
    }
}

/// The objects of one tree.
#[derive(Default)]
struct Objects {
    /// The last one is the top directory.
    plain: Vec<Object>,
    /// Each with the id of its base.
    deltas: Vec<(ObjectId, Vec<u8>)>,
    modes: Option<ObjectId>,
}

impl Objects {
    /// `count` directories of 31 MB, all but one of them a small delta, and a link into each that
    /// sorts before them.
    fn linked_directories(count: usize) -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let empty = objects.add(ObjectKind::Blob, Vec::new())?;
        let files: Vec<_> =
            (0..110_000).map(|number| entry(FILE, &numbered('f', number, 255), empty)).collect();
        let base = files.concat();
        let base_id = objects.add(ObjectKind::Tree, base.clone())?;

        let mut links = Vec::new();
        let mut directories = Vec::new();
        for number in 0..count {
            let mut id = base_id;
            if number > 0 {
                let first = entry(FILE, &numbered('a', number, 8), empty);
                id = ObjectId::of(ObjectKind::Tree, &[&first[..], &base[..]].concat())?;
                objects.deltas.push((base_id, prepending_delta(&first, base.len())));
            }

            let name = numbered('z', number, 5);
            let target = objects.add(ObjectKind::Blob, format!("{name}/absent").into_bytes())?;
            links.push(entry(LINK, &numbered('a', number, 5), target));
            directories.push(entry(DIRECTORY, &name, id));
        }

        objects.add(ObjectKind::Tree, [links, directories].concat().concat())?;
        Ok(objects)
    }

    /// A few small objects that describe 90,000 files with paths of a kilobyte.
    fn long_paths() -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let mut inner = (FILE, objects.add(ObjectKind::Blob, Vec::new())?);
        for width in [300, 300, 1, 1] {
            let entries =
                (0..width).flat_map(|number| entry(inner.0, &numbered('f', number, 255), inner.1));
            inner = (DIRECTORY, objects.add(ObjectKind::Tree, entries.collect())?);
        }
        Ok(objects)
    }

    /// An empty tree with the modes of three million files.
    fn endless_modes() -> anyhow::Result<Self> {
        let mut modes = Vec::new();
        for number in 0..3_000_000 {
            writeln!(modes, "0 {number}")?;
        }

        let mut objects = Self::default();
        objects.modes = Some(objects.add(ObjectKind::Blob, modes)?);
        objects.add(ObjectKind::Tree, Vec::new())?;
        Ok(objects)
    }

    /// One directory with the most files of `mode`, the most directories and the longest names that
    /// masters accept.
    fn largest(mode: &str) -> anyhow::Result<Self> {
        let mut objects = Self::default();
        let mut entries = Vec::new();

        let empty = objects.add(ObjectKind::Tree, Vec::new())?;
        for number in 0..TREE_FILES_MAX {
            entries.push(entry(DIRECTORY, &numbered('d', number, PATH_BYTES), empty));
        }

        for number in 1..TREE_FILES_MAX {
            let content = objects.add(ObjectKind::Blob, number.to_string().into_bytes())?;
            entries.push(entry(mode, &numbered('f', number, PATH_BYTES), content));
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

    fn top(&self) -> anyhow::Result<ObjectId> {
        Ok(self.plain.last().context("a tree without objects")?.id()?)
    }

    fn commit(&self) -> anyhow::Result<Object> {
        Ok(Commit { tree: self.top()?, parents: Vec::new(), subject: "attack".into() }.to_object())
    }

    /// The objects and their commit in git's format (gitformat-pack(5)).
    fn pack(&self) -> anyhow::Result<Vec<u8>> {
        let count = u32::try_from(self.plain.len() + 1 + self.deltas.len())?;
        let mut pack = [*b"PACK", 2u32.to_be_bytes(), count.to_be_bytes()].concat();
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        let mut append = |kind: u8, base: &[u8], content: &[u8]| {
            // The first byte has the type and the lowest four bits of the size. The rest of the
            // size follows.
            pack.push(0x80 | (kind << 4) | (content.len() & 0x0f) as u8);
            pack.extend(number_bytes(content.len() >> 4));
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

        for (base, delta) in &self.deltas {
            append(7, &base.0, delta)?;
        }

        let checksum = Sha1::digest(&pack);
        pack.extend_from_slice(&checksum);
        Ok(pack)
    }
}

/// A name of `bytes` bytes. Names with the same `letter` sort by their `number`.
fn numbered(letter: char, number: usize, bytes: usize) -> String {
    let digits = number.to_string();
    format!("{letter}{}{digits}", "0".repeat(bytes - 1 - digits.len()))
}

/// One entry of a tree object.
fn entry(mode: &str, name: &str, id: ObjectId) -> Vec<u8> {
    [mode.as_bytes(), b" ", name.as_bytes(), b"\0", &id.0].concat()
}

/// A delta that puts `prefix`, of at most 127 bytes, before a base of `base_bytes`.
fn prepending_delta(prefix: &[u8], base_bytes: usize) -> Vec<u8> {
    const COPY_BYTES_MAX: usize = 0xff_ffff;

    let mut delta = [number_bytes(base_bytes), number_bytes(prefix.len() + base_bytes)].concat();
    delta.push(prefix.len() as u8);
    delta.extend_from_slice(prefix);

    for offset in (0..base_bytes).step_by(COPY_BYTES_MAX) {
        // A copy with four bytes of offset and three of length.
        delta.push(0xff);
        delta.extend_from_slice(&offset.to_le_bytes()[..4]);
        delta.extend_from_slice(&COPY_BYTES_MAX.min(base_bytes - offset).to_le_bytes()[..3]);
    }
    delta
}

/// `number` in seven bits a byte, the lowest first.
fn number_bytes(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(0x80 | (number & 0x7f) as u8);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
