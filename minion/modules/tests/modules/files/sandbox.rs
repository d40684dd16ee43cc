//! A test host in a temporary directory, with assertions for the behaviour that every state must
//! have.

use crate::common::context;
use saltern_modules::dir::{DataDirError, MinionDataDir};
use saltern_modules::grains::Edit;
use saltern_modules::limit::Layer;
use saltern_modules::{
    FunctionError, FunctionResult, HostMut, Invocation, NoTree, StateResult, Template, Tree,
    TreeEntry, find_state,
};
use saltern_system::disk::SystemDisk;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::mpsc;
use tempfile::TempDir;

/// A test host whose root is a temporary directory. Its state tree (`salt://`) is the subdirectory
/// `srv/`.
pub struct Sandbox {
    pub host: HostMut,
    dir: TempDir,
}

/// A fake state tree that serves the files of a local directory.
///
/// Real templates and serializers belong to the state engine, so they are stubbed here. A
/// "template" is a list of variable names, and rendering it gives their values as a JSON array. A
/// setting of `config.option` is a file in the subdirectory `options`.
pub struct DirectoryTree(pub PathBuf);

impl DirectoryTree {
    /// Runs `grains.items` or a function that sets grains. The grains are in the file `grains` of
    /// this directory, which is written as in a minion's data directory.
    fn call_grains(&self, call: &Invocation) -> FunctionResult {
        let failed = |error: DataDirError| FunctionError::Failed(error.to_string());
        let dir = MinionDataDir::at(std::sync::Arc::new(SystemDisk), &self.0);
        let mut grains = dir.grains().map_err(failed)?;
        if call.function == "grains.items" {
            return Ok(Value::Object(grains).into());
        }

        let parameters = saltern_wire::catalog::parameters_of(&call.function).expect("built in");
        let args = saltern_modules::Args::bind(parameters, &call.arguments, &call.keywords)?;
        let edit = Edit::decide(&call.function, &grains, &args)?;
        edit.apply_to(&mut grains);
        dir.store_grains(&grains).map_err(failed)?;
        Ok(edit.returned.into())
    }

    /// Stands in for the functions `schedule.*` and `beacons.*`, which belong to the state engine.
    /// Like them, it writes the file `definitions`, but it checks no entry.
    fn call_definitions(&self, call: &Invocation) -> FunctionResult {
        let failed = |error: DataDirError| FunctionError::Failed(error.to_string());
        let dir = MinionDataDir::at(std::sync::Arc::new(SystemDisk), &self.0);
        let mut entries = dir.load_map("definitions").map_err(failed)?;
        let name = call.arguments.first().and_then(Value::as_str).unwrap_or_default();
        let old = entries.get(name).cloned();
        let mut keywords = call.keywords.clone();
        let is_test = keywords.shift_remove("test") == Some(json!(true));

        let enables = call.function.contains(".enable");
        let new = match call.function.as_str() {
            "beacons.list" => return Ok(Value::Object(entries).into()),
            "schedule.is_enabled" => return Ok(old.unwrap_or_else(|| json!({})).into()),
            "schedule.add" | "schedule.modify" => Some(Value::Object(keywords)),
            "beacons.add" | "beacons.modify" => Some(call.arguments[1].clone()),
            "schedule.enable_job" | "schedule.disable_job" => Some(json!({"enabled": enables})),
            "beacons.enable_beacon" | "beacons.disable_beacon" => {
                Some(json!([{"enabled": enables}]))
            }
            "schedule.delete" | "beacons.delete" => None,
            other => return Err(FunctionError::Failed(format!("{other} has no stand-in"))),
        };

        let changes = if new == old { json!({}) } else { json!({name: "changed"}) };
        if !is_test {
            entries.shift_remove(name);
            entries.extend(new.map(|entry| (name.to_owned(), entry)));
            dir.store_map("definitions", &entries).map_err(failed)?;
        }
        Ok(json!({"result": true, "comment": "", "changes": changes}).into())
    }
}

impl Tree for DirectoryTree {
    fn file(&self, _: &str, path: &str) -> Result<Option<PathBuf>, FunctionError> {
        Ok(Some(self.0.join(path)).filter(|path| path.is_file()))
    }

    fn list(&self, _: &str, dir: &str) -> Result<Option<Vec<TreeEntry>>, FunctionError> {
        let dir = self.0.join(dir);
        let entry = |path: &str| TreeEntry {
            path: path.into(),
            is_dir: dir.join(path).is_dir(),
            link: dir.join(path).read_link().ok().map(|target| target.display().to_string()),
        };
        Ok(dir.is_dir().then(|| {
            sh(&dir, r"find -L . -mindepth 1 -printf '%P\n'").lines().map(entry).collect()
        }))
    }

    fn render(&self, template: &Template<'_>) -> Result<String, FunctionError> {
        Ok(Value::from_iter(
            template.text.split_whitespace().map(|name| json!(template.context.get(name))),
        )
        .to_string())
    }

    /// Reads the pillar key `key` from a JSON file of that name in the directory `options`.
    fn setting(&self, layer: Layer, key: &str) -> Option<Value> {
        let text = std::fs::read_to_string(self.0.join("options").join(key)).ok()?;
        text.parse().ok().filter(|_| layer == Layer::Pillar)
    }

    fn call(&self, call: &Invocation) -> Option<FunctionResult> {
        let value = match call.function.as_str() {
            "pillar.get" => {
                json!({"key": "secret", "port": 80})[call.arguments[0].as_str()?].take()
            }
            "config.option" => {
                let file = self.0.join("options").join(call.arguments[0].as_str()?);
                std::fs::read_to_string(file).ok()?.trim().into()
            }
            name if name.starts_with("grains.") && self.0.join("grains").exists() => {
                return Some(self.call_grains(call));
            }
            name if name.starts_with("schedule.") || name.starts_with("beacons.") => {
                return Some(self.call_definitions(call));
            }
            "slsutil.serialize" => call.arguments[1].to_string().into(),
            "slsutil.deserialize" => call.arguments[1].as_str()?.parse().ok()?,
            _ => return None,
        };
        Some(Ok(value.into()))
    }
}

impl Sandbox {
    /// Creates a sandbox and runs the shell `script` in its root to set up the initial files.
    pub fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        sh(dir.path(), &format!("chmod 755 .; mkdir srv; {script}"));
        Self {
            host: HostMut::new(
                context(),
                dir.path(),
                Rc::new(DirectoryTree(dir.path().join("srv"))),
            ),
            dir,
        }
    }

    /// Returns the real location of the sandbox's absolute `path`, for use by external programs.
    pub fn real_path(&self, path: &str) -> String {
        format!("{}{path}", self.dir.path().display())
    }

    /// Runs a shell script in the sandbox's root and returns its output. Panics if the script
    /// fails.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        sh(self.dir.path(), script)
    }

    /// Runs the state function `state` with `arguments`, as a dry run if `test` is true.
    pub fn run(&self, state: &str, arguments: &Value, test: bool) -> StateResult {
        find_state(state).expect("a state").run(
            &self.host,
            arguments.as_object().expect("a mapping"),
            test,
        )
    }

    /// Asserts that the state converges, and returns the changes that it reported.
    ///
    /// A dry run must predict a change without making it. A real run must then succeed with
    /// changes. After that, neither a dry run nor a real run may find anything to do.
    #[track_caller]
    pub fn assert_converges(&self, state: &str, arguments: Value) -> Value {
        let before = snapshot(self.dir.path());
        let predicted = self.run(state, &arguments, true);
        assert!(
            predicted.result.is_none() && predicted.changes != json!({}) && !predicted.may_run,
            "{predicted:?}"
        );
        assert_eq!(snapshot(self.dir.path()), before, "the dry run changed files");

        let report = self.run(state, &arguments, false);
        assert!(report.result == Some(true) && report.changes != json!({}), "{report:?}");
        self.assert_in_sync(state, arguments);
        report.changes
    }

    /// Asserts that the state succeeds without changes, both in a dry run and in a real run.
    #[track_caller]
    pub fn assert_in_sync(&self, state: &str, arguments: Value) {
        let before = snapshot(self.dir.path());
        for test in [true, false] {
            let report = self.run(state, &arguments, test);
            assert!(report.result == Some(true) && report.changes == json!({}), "{report:?}");
        }
        assert_eq!(snapshot(self.dir.path()), before);
    }

    /// Asserts that a real run of the state fails with a comment that contains `expected_error`.
    #[track_caller]
    pub fn assert_fails(&self, state: &str, arguments: Value, expected_error: &str) {
        let report = self.run(state, &arguments, false);
        assert!(
            report.result == Some(false) && report.comment.contains(expected_error),
            "{report:?}"
        );
    }

    /// Asserts that a real run of the state fails with a comment that contains `expected_error`,
    /// and leaves all files unchanged.
    #[track_caller]
    pub fn assert_fails_unchanged(&self, state: &str, arguments: Value, expected_error: &str) {
        let before = snapshot(self.dir.path());
        self.assert_fails(state, arguments, expected_error);
        assert_eq!(snapshot(self.dir.path()), before);
    }

    /// Calls an execution function and returns its value. Panics if the call fails.
    ///
    /// `line` is the function and its arguments as an operator would type them. Each `@` is
    /// replaced with the real path of the sandbox's root.
    #[track_caller]
    pub fn call(&self, line: &str) -> Value {
        self.try_call(line).expect(line).value
    }

    /// Calls an execution function, and asserts that it fails with an error that contains
    /// `expected_error`. `line` is the function and its arguments as an operator would type them.
    #[track_caller]
    pub fn assert_call_fails(&self, line: &str, expected_error: &str) {
        let failure = self.try_call(line).expect_err(line).to_string();
        assert!(failure.contains(expected_error), "{line}: {failure}");
    }

    /// Calls an execution function. `line` is the same as for [`Sandbox::call`].
    pub fn try_call(&self, line: &str) -> FunctionResult {
        let words = shlex::split(&line.replace('@', &self.real_path(""))).expect("words");
        saltern_modules::call(
            &self.host,
            &Invocation::from_words(&words[0], &words[1..]).expect("arguments"),
        )
    }

    /// Starts an HTTP server for the files in `srv/`. Returns its base URL, and a channel that
    /// receives the request line and headers of each request.
    pub fn serve(&self) -> (String, mpsc::Receiver<String>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));

        let root = self.real_path("/srv");
        let (request_sender, requests) = mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head: String = BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .collect();
                let body = std::fs::read(format!(
                    "{root}{}",
                    head.split([' ', '?']).nth(1).unwrap_or_default()
                ));
                let (status, body) = body.map_or((404, Vec::new()), |body| (200, body));

                // Only apt needs to know the length. Our own clients must manage without it.
                let mut response = format!("HTTP/1.0 {status} -\r\n");
                if head.contains("APT-HTTP") {
                    response += &format!("Content-Length: {}\r\n", body.len());
                }
                let _ = request_sender.send(head);
                let _ = stream.write_all(&[(response + "\r\n").into_bytes(), body].concat());
            }
        });

        (url, requests)
    }
}

/// Runs a shell script in `dir` and returns its standard output without the final newline. Panics
/// if the script fails.
#[track_caller]
pub fn sh(dir: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", &format!("umask 022; {script}")])
        .env("LC_ALL", "C")
        .current_dir(dir)
        .output()
        .expect("sh");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));

    let text = String::from_utf8_lossy(&output.stdout);
    text.strip_suffix('\n').unwrap_or(&text).to_owned()
}

/// Describes everything under `dir`, with one line per entry. A line has the name, mode, owner, and
/// content or link target. Content of more than 300 bytes is replaced by its hash.
pub fn snapshot(dir: &Path) -> BTreeSet<String> {
    let host = HostMut::new(context(), "/", Rc::new(NoTree));
    let line = |(path, metadata): (PathBuf, std::fs::Metadata)| {
        let bytes =
            if metadata.is_file() { std::fs::read(&path).expect("a file") } else { Vec::new() };
        let content = if bytes.len() > 300 {
            blake3::hash(&bytes).to_string()
        } else {
            bytes.escape_ascii().to_string()
        };

        let name = path.strip_prefix(dir).expect("the entry is below `dir`");
        let target = path.read_link().unwrap_or_default();
        format!(
            "{name:?} {:o} {}:{} {content}{}",
            metadata.mode(),
            metadata.uid(),
            metadata.gid(),
            target.display()
        )
    };

    host.walk(dir, usize::MAX).expect("a directory").into_iter().map(line).collect()
}

/// Returns a copy of the JSON object `base` in which the keys of `overrides` are added or replaced.
pub fn with(base: &Value, overrides: Value) -> Value {
    [base, &overrides]
        .into_iter()
        .flat_map(|map| map.as_object().expect("a mapping").clone())
        .collect()
}
