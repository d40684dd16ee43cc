//! A browser without a screen, driven as a person drives one: by keyboard, looking at what the page
//! says.
//!
//! ```text
//!   Browser ── commands, NUL-terminated JSON ──▶ fd 3 of chromium ── fd 4 ──▶ a thread ──▶ answers and events
//! ```
//!
//! The DevTools protocol over a pipe (`--remote-debugging-pipe`): no port, no WebSocket, nothing
//! that another process could talk to. Every wait is for a condition in the page and has a
//! deadline, and what the browser complained about (a script's error, a violation of the page's
//! policy) is kept for the test to look at.

use anyhow::{Context, bail, ensure};
use base64::Engine;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// How long one command of the protocol may take: the browser itself starts within the first.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// How long a page may take to say what is waited for.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pause between two looks.
const LOOK: Duration = Duration::from_millis(50);

/// Presses of Tab until something is reached: more than any page has places.
const TABS_MAX: usize = 80;

/// The programs that are looked for, as distributions name them.
const PROGRAMS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// One browser with one page. Ends when it is dropped.
pub struct Browser {
    child: Child,
    commands: ChildStdin,
    answers: Receiver<Value>,
    clock: SystemClock,
    session: Option<String>,
    next: u64,
    complaints: Vec<String>,
    /// Its profile, removed with it.
    _home: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Its helpers are of its process group.
        if let Some(group) =
            i32::try_from(self.child.id()).ok().and_then(rustix::process::Pid::from_raw)
        {
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

/// The browser of this machine, if there is one.
pub fn program() -> Option<std::path::PathBuf> {
    let dirs = std::env::var_os("PATH")?;
    let all = std::env::split_paths(&dirs).flat_map(|dir| PROGRAMS.map(|name| dir.join(name)));
    all.into_iter().find(|path| path.is_file())
}

impl Browser {
    /// Starts one with an empty profile, and opens an empty page.
    pub fn start() -> anyhow::Result<Self> {
        let program =
            program().context("there is no chromium: run ops/setup --tests, which installs it")?;
        let home = tempfile::Builder::new().prefix("saltern-browser-").tempdir()?;

        // Standard input and output become what the pipe's two ends are expected at.
        let script = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>/dev/null";
        let mut command = Command::new("sh");
        command.arg("-c").arg(script).arg(program).args([
            "--headless=new",
            "--remote-debugging-pipe",
            // Tests run as root, where the browser's own cage does not work; it sees pages of this
            // machine only.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-extensions",
            "--disable-sync",
            "--no-first-run",
            "--no-default-browser-check",
            "--no-proxy-server",
            "--password-store=basic",
            // The cluster's own CA is not in its store.
            "--ignore-certificate-errors",
            "--window-size=1280,900",
        ]);

        command.arg(format!("--user-data-dir={}", home.path().display())).env("HOME", home.path());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let commands = child.stdin.take().context("its input")?;

        let mut said = BufReader::new(child.stdout.take().context("its output")?);
        let (tell, answers) = channel();
        std::thread::Builder::new().name("browser".into()).spawn(move || {
            loop {
                let mut line = Vec::new();
                match said.read_until(0, &mut line) {
                    Ok(1..) => {}
                    Ok(0) | Err(_) => return,
                }

                line.pop();
                let Ok(value) = serde_json::from_slice(&line) else { return };
                if tell.send(value).is_err() {
                    return;
                }
            }
        })?;

        let clock = SystemClock::new();
        let session = None;
        let complaints = Vec::new();
        let mut browser =
            Self { child, commands, answers, clock, session, next: 0, complaints, _home: home };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attach)?;
        browser.session = session["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(domain, json!({}))?;
        }

        Ok(browser)
    }

    /// One command of the protocol, and its answer.
    pub fn call(&mut self, method: &str, parameters: Value) -> anyhow::Result<Value> {
        self.next += 1;
        let mut command = json!({ "id": self.next, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }

        let mut bytes = serde_json::to_vec(&command)?;
        bytes.push(0);
        self.commands
            .write_all(&bytes)
            .and_then(|()| self.commands.flush())
            .context("the browser has ended")?;

        loop {
            let answer = match self.answers.recv_timeout(ANSWER_WITHIN) {
                Ok(answer) => answer,
                Err(RecvTimeoutError::Timeout) => {
                    bail!("{method}: no answer within {ANSWER_WITHIN:?}")
                }
                Err(RecvTimeoutError::Disconnected) => bail!("{method}: the browser has ended"),
            };

            if answer["id"] != json!(self.next) {
                self.note(&answer);
                continue;
            }

            ensure!(answer["error"].is_null(), "{method}: {}", answer["error"]);
            return Ok(answer["result"].clone());
        }
    }

    /// Keeps what is a complaint about the page itself. That a master which was killed cannot be
    /// reached is none.
    fn note(&mut self, event: &Value) {
        let entry = &event["params"]["entry"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.complaints.push(event["params"].to_string()),
            Some("Log.entryAdded") if entry["source"] != "network" && entry["level"] == "error" => {
                self.complaints.push(entry.to_string());
            }
            _ => {}
        }
    }

    /// What the browser complained about since it was asked.
    pub fn complaints(&mut self) -> Vec<String> {
        std::mem::take(&mut self.complaints)
    }

    /// Opens an address, as by typing it in, and waits until it is there.
    pub fn open(&mut self, address: &str) -> anyhow::Result<()> {
        let went = self.call("Page.navigate", json!({ "url": address }))?;
        ensure!(went["errorText"].is_null(), "{address}: {}", went["errorText"]);
        self.wait(&format!("{address} to be there"), "document.readyState === 'complete'")
    }

    /// What an expression of the page's script language is.
    pub fn value(&mut self, expression: &str) -> anyhow::Result<Value> {
        let asked = json!({ "expression": expression, "returnByValue": true });
        let answer = self.call("Runtime.evaluate", asked)?;
        ensure!(
            answer["exceptionDetails"].is_null(),
            "{expression}: {}",
            answer["exceptionDetails"]
        );
        Ok(answer["result"]["value"].clone())
    }

    /// All that the page says, as it is laid out.
    pub fn text(&mut self) -> anyhow::Result<String> {
        Ok(self
            .value("document.body ? document.body.innerText : ''")?
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    /// Waits until an expression is true. A page that is just being left has no answer, and is
    /// asked again.
    pub fn wait(&mut self, what: &str, expression: &str) -> anyhow::Result<()> {
        let begun = self.clock.monotonic();
        while self.clock.monotonic().saturating_sub(begun) < PATIENCE {
            if matches!(self.value(expression), Ok(Value::Bool(true))) {
                return Ok(());
            }
            // What the browser tells meanwhile is heard; it is asked again soon.
            if let Ok(event) = self.answers.recv_timeout(LOOK) {
                self.note(&event);
            }
        }

        bail!(
            "waited {PATIENCE:?} for {what} in vain; the page says:\n{}",
            self.text().unwrap_or_default()
        )
    }

    /// Waits until the page is there and says `text`.
    pub fn wait_for(&mut self, text: &str) -> anyhow::Result<()> {
        let said = format!(
            "document.readyState === 'complete' && document.body.innerText.includes({})",
            json!(text)
        );
        self.wait(&format!("{text:?}"), &said)
    }

    /// Presses a key that writes nothing.
    pub fn press(&mut self, key: &str) -> anyhow::Result<()> {
        let (code, text) = match key {
            "Tab" => (9, None),
            "Enter" => (13, Some("\r")),
            " " => (32, Some(" ")),
            other => bail!("{other:?} is no key that is pressed here"),
        };

        let name = if key == " " { "Space" } else { key };
        let mut down =
            json!({ "type": "keyDown", "key": key, "code": name, "windowsVirtualKeyCode": code });
        if let Some(text) = text {
            down["text"] = json!(text);
        }

        self.call("Input.dispatchKeyEvent", down)?;
        let up =
            json!({ "type": "keyUp", "key": key, "code": name, "windowsVirtualKeyCode": code });
        self.call("Input.dispatchKeyEvent", up).map(drop)
    }

    /// Goes on with Tab until what `selector` names has the focus, and can be seen to have it.
    pub fn tab_to(&mut self, selector: &str) -> anyhow::Result<()> {
        let has = format!(
            "!!document.activeElement && document.activeElement.matches({})",
            json!(selector)
        );

        for _ in 0..TABS_MAX {
            if self.value(&has)? == json!(true) {
                let ring = "getComputedStyle(document.activeElement).outlineStyle";
                ensure!(
                    self.value(ring)? != json!("none"),
                    "{selector} has the focus but no focus ring"
                );
                return Ok(());
            }
            self.press("Tab")?;
        }

        bail!("{TABS_MAX} times Tab do not reach {selector}; the page says:\n{}", self.text()?)
    }

    /// Types text into what has the focus.
    pub fn type_in(&mut self, text: &str) -> anyhow::Result<()> {
        self.call("Input.insertText", json!({ "text": text })).map(drop)
    }

    /// Shows pages in the dark or the light scheme, on a screen of this width in pixels.
    pub fn look(&mut self, is_dark: bool, width: u32) -> anyhow::Result<()> {
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features)?;
        let screen =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.call("Emulation.setDeviceMetricsOverride", screen).map(drop)
    }

    /// Writes what the page looks like, all of it, as PNG.
    pub fn photograph(&mut self, file: &Path) -> anyhow::Result<()> {
        let shot = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true }))?;
        let text = shot["data"].as_str().context("a picture")?;
        std::fs::write(file, base64::engine::general_purpose::STANDARD.decode(text)?)?;
        Ok(())
    }
}
