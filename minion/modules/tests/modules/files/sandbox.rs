//! A host in a temporary directory, with its state tree in `srv/`, and the steps that every state
//! has to pass.

use crate::common::context;
use saltern_modules::{
    FunctionError, HostMut, Invocation, NoTree, Outcomes, StateResult, Template, Tree, TreeEntry,
    find_state,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::mpsc;
use tempfile::TempDir;

pub struct Sandbox {
    pub host: HostMut,
    dir: TempDir,
}

/// Files of a directory. Templates and serializers are the engine's: here a "template" is a list of
/// variables, and gives their values.
pub struct Directory(pub PathBuf);

impl Tree for Directory {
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

    fn call(&self, call: &Invocation) -> Option<Outcomes> {
        let value = match call.function.as_str() {
            "pillar.get" => {
                json!({"key": "secret", "port": 80})[call.arguments[0].as_str()?].take()
            }
            "slsutil.serialize" => call.arguments[1].to_string().into(),
            "slsutil.deserialize" => call.arguments[1].as_str()?.parse().ok()?,
            _ => return None,
        };
        Some(Ok(value.into()))
    }
}

impl Sandbox {
    /// One that `script` has filled.
    pub fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        sh(dir.path(), &format!("chmod 755 .; mkdir srv; {script}"));
        Self {
            host: HostMut::new(context(), dir.path(), Rc::new(Directory(dir.path().join("srv")))),
            dir,
        }
    }

    /// Where a path of the sandbox is for programs.
    pub fn real(&self, path: &str) -> String {
        format!("{}{path}", self.dir.path().display())
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        sh(self.dir.path(), script)
    }

    pub fn run(&self, state: &str, arguments: &Value, test: bool) -> StateResult {
        find_state(state).expect("a state").run(
            &self.host,
            arguments.as_object().expect("a mapping"),
            test,
        )
    }

    /// The look foretells a change and makes none, the act makes it, and then neither finds more to
    /// do. Returns the changes.
    #[track_caller]
    pub fn converges(&self, state: &str, arguments: Value) -> Value {
        let before = snapshot(self.dir.path());
        let foretold = self.run(state, &arguments, true);
        assert!(
            foretold.result.is_none() && foretold.changes != json!({}) && !foretold.may_run,
            "{foretold:?}"
        );
        assert_eq!(snapshot(self.dir.path()), before, "the look changed something");

        let report = self.run(state, &arguments, false);
        assert!(report.result == Some(true) && report.changes != json!({}), "{report:?}");
        self.holds(state, arguments);
        report.changes
    }

    #[track_caller]
    pub fn holds(&self, state: &str, arguments: Value) {
        let before = snapshot(self.dir.path());
        for test in [true, false] {
            let report = self.run(state, &arguments, test);
            assert!(report.result == Some(true) && report.changes == json!({}), "{report:?}");
        }
        assert_eq!(snapshot(self.dir.path()), before);
    }

    #[track_caller]
    pub fn fails(&self, state: &str, arguments: Value, says: &str) {
        let report = self.run(state, &arguments, false);
        assert!(report.result == Some(false) && report.comment.contains(says), "{report:?}");
    }

    /// It fails, and has changed nothing.
    #[track_caller]
    pub fn refuses(&self, state: &str, arguments: Value, says: &str) {
        let before = snapshot(self.dir.path());
        self.fails(state, arguments, says);
        assert_eq!(snapshot(self.dir.path()), before);
    }

    /// The value of a call as an operator types it. `@` stands for the sandbox's real directory.
    #[track_caller]
    pub fn call(&self, line: &str) -> Value {
        self.try_call(line).expect(line).value
    }

    #[track_caller]
    pub fn call_fails(&self, line: &str, says: &str) {
        let failure = self.try_call(line).expect_err(line).to_string();
        assert!(failure.contains(says), "{line}: {failure}");
    }

    fn try_call(&self, line: &str) -> Outcomes {
        let words = shlex::split(&line.replace('@', &self.real(""))).expect("words");
        saltern_modules::call(
            &self.host,
            &Invocation::from_words(&words[0], &words[1..]).expect("arguments"),
        )
    }

    /// Serves `srv/` by HTTP. Returns the URL, and the head of each request.
    pub fn serve(&self) -> (String, mpsc::Receiver<String>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));

        let root = self.real("/srv");
        let (note, requests) = mpsc::channel();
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
                let _ = note.send(head);
                let status = format!("HTTP/1.0 {} -\r\n\r\n", if body.is_ok() { 200 } else { 404 });
                let _ = stream.write_all(&[status.into_bytes(), body.unwrap_or_default()].concat());
            }
        });

        (url, requests)
    }
}

/// Runs a script in a directory and returns what it printed, without the last line break.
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

/// A line for everything in a directory: name, mode, owner, and content or target.
pub fn snapshot(dir: &Path) -> BTreeSet<String> {
    let host = HostMut::new(context(), "/", Rc::new(NoTree));
    let line = |(path, found): (PathBuf, std::fs::Metadata)| {
        let bytes =
            if found.is_file() { std::fs::read(&path).expect("a file") } else { Vec::new() };
        let content = if bytes.len() > 300 {
            blake3::hash(&bytes).to_string()
        } else {
            bytes.escape_ascii().to_string()
        };

        let name = path.strip_prefix(dir).expect("within");
        let target = path.read_link().unwrap_or_default();
        format!(
            "{name:?} {:o} {}:{} {content}{}",
            found.mode(),
            found.uid(),
            found.gid(),
            target.display()
        )
    };

    host.walk(dir, usize::MAX).expect("a directory").into_iter().map(line).collect()
}

/// `base` with the keys of `more`.
pub fn with(base: &Value, more: Value) -> Value {
    [base, &more].into_iter().flat_map(|map| map.as_object().expect("a mapping").clone()).collect()
}

/// Whether this machine lets `script` run; if not, says what is left out.
pub fn allows(script: &str) -> bool {
    let is_allowed = Command::new("sh")
        .args(["-ec", script])
        .output()
        .is_ok_and(|output| output.status.success());
    if !is_allowed {
        eprintln!("skipped: this machine refuses `{script}`");
    }
    is_allowed
}

pub fn is_root() -> bool {
    allows("[ $(id -u) = 0 ]")
}
