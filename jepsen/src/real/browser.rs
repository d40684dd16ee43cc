//! A headless Chromium for tests of the web UI. Tests drive it as a person would, by using the
//! keyboard and reading the page's text.
//!
//! The browser is controlled with the DevTools protocol over a pipe (`--remote-debugging-pipe`), so
//! there is no port or WebSocket that another process could reach. Commands are NUL-terminated
//! JSON, written to Chromium's file descriptor 3. A thread reads responses and events from
//! descriptor 4.
//!
//! Every wait is for a condition in the page and has a deadline. Script errors and violations of
//! the page's security policy are collected for the test to inspect.

use anyhow::{Context, bail, ensure};
use base64::Engine;
use saltern_system::clock::SystemClock;
use saltern_wire::Value;
use saltern_wire::io::Clock;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// The maximum time that one DevTools command may take. The first command includes the browser's
/// start-up.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum time to wait for a condition in the page.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two checks of a condition in the page.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of Tab presses to reach an element. No page has this many focusable elements.
const TABS_MAX: usize = 80;

/// The names under which Linux distributions install the browser.
const PROGRAMS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// A headless browser with one page. Dropping it kills the browser.
pub struct Browser {
    child: Child,
    /// The pipe to which DevTools commands are written.
    commands: ChildStdin,
    /// The responses and events that the reader thread has received.
    messages: Receiver<Value>,
    clock: SystemClock,
    /// The id of the DevTools session that is attached to the page.
    session: Option<String>,
    /// The id of the most recent command.
    last_command_id: u64,
    /// The page errors that the test has not taken yet.
    page_errors: Vec<String>,
    /// The browser's profile directory, which is removed on drop.
    _home: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Kill the whole process group, which includes the browser's helper processes.
        if let Some(group) =
            i32::try_from(self.child.id()).ok().and_then(rustix::process::Pid::from_raw)
        {
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

/// Returns the path of a Chromium or Chrome executable in `PATH`, or `None` if there is none.
pub fn program() -> Option<std::path::PathBuf> {
    let dirs = std::env::var_os("PATH")?;
    let all = std::env::split_paths(&dirs).flat_map(|dir| PROGRAMS.map(|name| dir.join(name)));
    all.into_iter().find(|path| path.is_file())
}

impl Browser {
    /// Starts a browser with an empty profile and opens a blank page.
    ///
    /// Fails if no browser is installed, or if it does not start or respond.
    pub fn start() -> anyhow::Result<Self> {
        let program = program()
            .context("there is no chromium: run ops/setup --services, which installs it")?;
        let home = tempfile::Builder::new().prefix("saltern-browser-").tempdir()?;

        // Chromium expects the DevTools pipe on descriptors 3 and 4, so a shell moves stdin and
        // stdout there. The shell then replaces itself with the browser (`$0`), whose own output is
        // discarded.
        let script = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>/dev/null";
        let mut command = Command::new("sh");
        command.arg("-c").arg(script).arg(program).args([
            "--headless=new",
            "--remote-debugging-pipe",
            // Tests run as root, where Chromium's sandbox does not work. The browser only loads
            // pages from this machine.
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
            // The browser does not trust the cluster's CA.
            "--ignore-certificate-errors",
            "--window-size=1280,900",
        ]);

        command.arg(format!("--user-data-dir={}", home.path().display())).env("HOME", home.path());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
        let commands = child.stdin.take().context("the browser has no stdin")?;

        // Read the NUL-terminated messages on a thread, so that waiting for one can time out.
        let mut reader = BufReader::new(child.stdout.take().context("the browser has no stdout")?);
        let (sender, messages) = channel();
        std::thread::Builder::new().name("browser".into()).spawn(move || {
            loop {
                let mut line = Vec::new();
                match reader.read_until(0, &mut line) {
                    Ok(1..) => {}
                    Ok(0) | Err(_) => return,
                }

                line.pop();
                let Ok(value) = serde_json::from_slice(&line) else { return };
                if sender.send(value).is_err() {
                    return;
                }
            }
        })?;

        // Open a page, attach to it, and enable the events that report errors.
        let clock = SystemClock::new();
        let session = None;
        let page_errors = Vec::new();
        let mut browser = Self {
            child,
            commands,
            messages,
            clock,
            session,
            last_command_id: 0,
            page_errors,
            _home: home,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attach)?;
        browser.session = session["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(domain, json!({}))?;
        }

        Ok(browser)
    }

    /// Sends one DevTools command and returns its result.
    ///
    /// Fails if the browser reports an error, does not respond in time, or has exited.
    pub fn call(&mut self, method: &str, parameters: Value) -> anyhow::Result<Value> {
        self.last_command_id += 1;
        let mut command =
            json!({ "id": self.last_command_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }

        // Messages on the DevTools pipe end with a NUL byte.
        let mut bytes = serde_json::to_vec(&command)?;
        bytes.push(0);
        self.commands
            .write_all(&bytes)
            .and_then(|()| self.commands.flush())
            .context("the browser has ended")?;

        // Wait for the response with this command's id, and inspect the events that arrive before
        // it.
        loop {
            let message = match self.messages.recv_timeout(COMMAND_TIMEOUT) {
                Ok(message) => message,
                Err(RecvTimeoutError::Timeout) => {
                    bail!("{method}: no answer within {COMMAND_TIMEOUT:?}")
                }
                Err(RecvTimeoutError::Disconnected) => bail!("{method}: the browser has ended"),
            };

            if message["id"] != json!(self.last_command_id) {
                self.record_page_error(&message);
                continue;
            }

            ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
            return Ok(message["result"].clone());
        }
    }

    /// Records `event` if it reports an error in the page itself. Network errors are ignored,
    /// because tests kill masters on purpose.
    fn record_page_error(&mut self, event: &Value) {
        let entry = &event["params"]["entry"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.page_errors.push(event["params"].to_string()),
            Some("Log.entryAdded") if entry["source"] != "network" && entry["level"] == "error" => {
                self.page_errors.push(entry.to_string());
            }
            _ => {}
        }
    }

    /// Returns and clears the script errors and policy violations that the browser has reported
    /// since the last call.
    pub fn take_page_errors(&mut self) -> Vec<String> {
        std::mem::take(&mut self.page_errors)
    }

    /// Navigates to `address` and waits until the page has loaded.
    ///
    /// Fails if the navigation fails or the page does not load in time.
    pub fn open(&mut self, address: &str) -> anyhow::Result<()> {
        let navigation = self.call("Page.navigate", json!({ "url": address }))?;
        ensure!(navigation["errorText"].is_null(), "{address}: {}", navigation["errorText"]);
        self.wait(&format!("{address} to be there"), "document.readyState === 'complete'")
    }

    /// Evaluates a JavaScript expression in the page and returns its value.
    ///
    /// Fails if the expression throws or the browser does not respond.
    pub fn evaluate(&mut self, expression: &str) -> anyhow::Result<Value> {
        let parameters = json!({ "expression": expression, "returnByValue": true });
        let response = self.call("Runtime.evaluate", parameters)?;
        ensure!(
            response["exceptionDetails"].is_null(),
            "{expression}: {}",
            response["exceptionDetails"]
        );
        Ok(response["result"]["value"].clone())
    }

    /// Returns the visible text of the page.
    ///
    /// Fails if the browser does not respond.
    pub fn text(&mut self) -> anyhow::Result<String> {
        Ok(self
            .evaluate("document.body ? document.body.innerText : ''")?
            .as_str()
            .unwrap_or_default()
            .to_owned())
    }

    /// Waits until the JavaScript `expression` is true. Evaluation errors are retried, because they
    /// occur while the browser navigates.
    ///
    /// Fails after a minute, with `description` and the page's text in the message.
    pub fn wait(&mut self, description: &str, expression: &str) -> anyhow::Result<()> {
        let begun = self.clock.monotonic();
        while self.clock.monotonic().saturating_sub(begun) < WAIT_TIMEOUT {
            if matches!(self.evaluate(expression), Ok(Value::Bool(true))) {
                return Ok(());
            }
            // Use the pause before the next check to receive the browser's events.
            if let Ok(event) = self.messages.recv_timeout(POLL_INTERVAL) {
                self.record_page_error(&event);
            }
        }

        bail!(
            "waited {WAIT_TIMEOUT:?} for {description} in vain; the page says:\n{}",
            self.text().unwrap_or_default()
        )
    }

    /// Waits until the page has loaded and contains `text`.
    ///
    /// Fails if that does not happen within a minute.
    pub fn wait_for(&mut self, text: &str) -> anyhow::Result<()> {
        let condition = format!(
            "document.readyState === 'complete' && document.body.innerText.includes({})",
            json!(text)
        );
        self.wait(&format!("{text:?}"), &condition)
    }

    /// Presses and releases `key`, which must be `"Tab"`, `"Enter"` or `" "`.
    ///
    /// Fails for any other key, or if the browser does not respond.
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

    /// Presses Tab until an element that matches the CSS `selector` has the focus.
    ///
    /// Fails if no such element is reached, or if the element shows no focus ring.
    pub fn tab_to(&mut self, selector: &str) -> anyhow::Result<()> {
        let has_focus = format!(
            "!!document.activeElement && document.activeElement.matches({})",
            json!(selector)
        );

        for _ in 0..TABS_MAX {
            if self.evaluate(&has_focus)? == json!(true) {
                let ring = "getComputedStyle(document.activeElement).outlineStyle";
                ensure!(
                    self.evaluate(ring)? != json!("none"),
                    "{selector} has the focus but no focus ring"
                );
                return Ok(());
            }
            self.press("Tab")?;
        }

        bail!("{TABS_MAX} times Tab do not reach {selector}; the page says:\n{}", self.text()?)
    }

    /// Types `text` into the focused element.
    ///
    /// Fails if the browser does not respond.
    pub fn type_in(&mut self, text: &str) -> anyhow::Result<()> {
        self.call("Input.insertText", json!({ "text": text })).map(drop)
    }

    /// Signs in with `token` on the sign-in page, which has to be open.
    ///
    /// Fails if the page does not accept the token.
    pub fn sign_in(&mut self, token: &str) -> anyhow::Result<()> {
        self.tab_to("#token")?;
        self.type_in(token)?;
        self.press("Enter")?;
        self.wait_for("Signed in as")
    }

    /// Emulates a screen that is `width` pixels wide, with the dark or the light colour scheme.
    ///
    /// Fails if the browser does not respond.
    pub fn emulate_screen(&mut self, is_dark: bool, width: u32) -> anyhow::Result<()> {
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features)?;
        let screen =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600 });
        self.call("Emulation.setDeviceMetricsOverride", screen).map(drop)
    }

    /// Saves a PNG screenshot of the whole page to `file`.
    ///
    /// Fails if the browser returns no image or the file cannot be written.
    pub fn screenshot(&mut self, file: &Path) -> anyhow::Result<()> {
        let shot = self.call("Page.captureScreenshot", json!({ "captureBeyondViewport": true }))?;
        let text = shot["data"].as_str().context("a picture")?;
        std::fs::write(file, base64::engine::general_purpose::STANDARD.decode(text)?)?;
        Ok(())
    }
}
