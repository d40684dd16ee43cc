//! The compatible salt-api allows a user no more than the native API, and allows other sites
//! nothing.

use crate::fixture::{Fixture, Response, curl, curl_command};
use anyhow::{Context, Result, ensure};
use saltern_api_types::endpoints::{CallRunner, CreateWebhook, Endpoint, SubmitJob};
use saltern_jepsen::real::slapd::{PASSWORD, Slapd};
use saltern_wire::catalog::{self, Parameter, ParameterKind};
use saltern_wire::runner::catalog::RUNNERS;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

/// The rules of the limited user, who has no access to `minion-2`.
const RULES: &str = "
rules:
  - provider: ldap
    groups: [web]
    role: operator
    functions: ['test.*', 'grains.*', 'mine.send', 'state.single']
    calls: [{function: cmd.run, args: [uptime]}]
    targets: [minion-1]
    events: ['salt/netapi/hook/deploy/*']
    runners: [test.sleep]
";

/// A cluster of one master with salt-api, and the token of a user.
struct Setup {
    fixture: Fixture,
    url: String,
    token: String,
}

impl Setup {
    /// Starts the cluster, with further `options` of salt-api and `extra` lines for the master.
    async fn start(minions: usize, options: &str, extra: &str) -> Result<Self> {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let yaml = format!("{extra}salt_api: {{port: {port}, {options}}}");
        let fixture = Fixture::start(1, minions, &yaml).await?;
        let url = format!("https://{}:{port}", fixture.address(0));
        Ok(Self { fixture, url, token: String::new() })
    }

    fn log_in(&mut self, form: &str) -> Result<Response> {
        let response = self.anonymous("/login", &["-d", form])?.expect_status(200)?;
        self.token = response.header("x-auth-token").context("no token")?.to_owned();
        Ok(response)
    }

    fn anonymous(&self, path: &str, arguments: &[&str]) -> Result<Response> {
        curl(&format!("{}{path}", self.url), arguments)
    }

    fn signed_in(&self, path: &str, arguments: &[&str]) -> Result<Response> {
        let header = format!("X-Auth-Token: {}", self.token);
        self.anonymous(path, &[arguments, &["-H", &header]].concat())
    }

    /// Posts `bodies` to `url` over one connection, and returns each status with its response.
    fn post_all(&self, url: &str, bodies: &[Value]) -> Result<Vec<(u16, Value)>> {
        let scheme = if url == self.url { "X-Auth-Token:" } else { "Authorization: Bearer" };
        let block = |body: &Value| {
            format!(
                "url = {url}\ninsecure\nnoproxy = *\nmax-time = 120\nheader = \"{scheme} {}\"\n\
                 write-out = \" %{{http_code}}\\n\"\njson = {:?}\n",
                self.token,
                body.to_string()
            )
        };
        let path = self.fixture.dir().join("requests");
        std::fs::write(&path, bodies.iter().map(block).collect::<Vec<_>>().join("next\n"))?;
        let output = Command::new("curl").args(["-qsS", "--config"]).arg(path).output()?;

        let mut responses = Vec::new();
        for line in std::str::from_utf8(&output.stdout)?.lines() {
            let (body, status) = line.rsplit_once(' ').context("no status")?;
            responses.push((status.parse()?, serde_json::from_str(body)?));
        }
        ensure!(responses.len() == bodies.len(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(responses)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn salt_api_allows_a_limited_user_exactly_what_the_native_api_does() -> Result<()> {
    let slapd = Slapd::start(&[("operator1", &["web"])])?;
    let mut setup = Setup::start(2, "", &slapd.master_yaml()).await?;
    setup.fixture.shell.run("saltern config set api_requests_per_second 0")?;
    setup.fixture.push_rules(RULES)?;
    setup.log_in(&format!("eauth=ldap&username=operator1&password={PASSWORD}"))?;

    let jid = check_events(&setup)?;
    check_read_routes(&setup, &jid)?;
    check_asynchronous_read(&setup)?;

    // Without minions, even a job that is wrongly allowed cannot change this machine.
    for minion in &mut setup.fixture.real.cluster.fleet.minions {
        minion.process.take().context("the minion is not running")?.kill();
    }
    setup.fixture.shell.retry("test $(salt-run manage.down | grep -c minion-) = 2")?;
    check_runners(&setup, &jid)?;
    check_functions(&setup)
}

/// Checks that the user receives and sends only permitted events. Returns the id of a job that has
/// run on both minions.
fn check_events(setup: &Setup) -> Result<String> {
    let cookie = format!("session_id={}", setup.token);
    let mut command = curl_command(&format!("{}/events", setup.url), &["-b", &cookie]);
    let mut stream = command.stdout(Stdio::piped()).spawn()?;
    let stdout = BufReader::new(stream.stdout.take().context("no output")?);
    let mut lines = stdout.lines().map_while(Result::ok);
    ensure!(lines.any(|line| line == "retry: 400"), "the stream did not open");

    setup.fixture.shell.run("salt '*' test.echo hello")?;
    setup.signed_in("/hook/other", &["-d", "a=1"])?.expect_status(401)?;
    setup.signed_in("/hook/deploy/end", &["-d", "a=1"])?.expect_status(200)?;

    let mut events: Vec<Value> = Vec::new();
    while events.last().is_none_or(|event| event["tag"] != "salt/netapi/hook/deploy/end") {
        let line = lines.next().context("the stream has ended")?;
        ensure!(!line.contains("minion-2") && !line.contains(&setup.token), "{line}");
        events.extend(line.strip_prefix("data: ").map(serde_json::from_str::<Value>).transpose()?);
    }
    stream.kill()?;
    stream.wait()?;

    let returned = events.iter().find(|event| event["data"]["return"] == "hello");
    Ok(returned.and_then(|event| event["data"]["jid"].as_str()).context("no return")?.to_owned())
}

fn check_read_routes(setup: &Setup, jid: &str) -> Result<()> {
    for path in ["/keys", "/keys/*", "/minions/minion-1", &format!("/jobs/{jid}")] {
        let body = setup.signed_in(path, &[])?.expect_status(200)?.body;
        ensure!(body.contains("minion-1") && !body.contains("minion-2"), "{path}: {body}");
    }

    let ping = "client=local_subset&tgt=minion-1&fun=test.ping&timeout=60";
    let yaml = setup.signed_in("/", &["-d", ping, "-H", "Accept: application/x-yaml"])?;
    ensure!(yaml.body.contains("- minion-1: true"), "{yaml:?}");
    let delete = "client=wheel_async&fun=key.delete&match=minion-1";
    setup.signed_in("/", &["-d", delete])?.expect_status(401)?;

    let hidden = setup.fixture.shell.start_job("minion-2 test.ping")?;
    let jobs = setup.signed_in("/jobs", &[])?.body;
    ensure!(jobs.contains(jid) && !jobs.contains(&hidden), "{jobs}");
    for path in ["/minions", "/minions/minion-2", &format!("/jobs/{hidden}")] {
        setup.signed_in(path, &[])?.expect_status(401)?;
    }
    Ok(())
}

/// Checks that the stored result of an asynchronous read-only runner, which needs no permission of
/// its own, lists only the user's minions.
fn check_asynchronous_read(setup: &Setup) -> Result<()> {
    let started = setup.signed_in("/", &["-d", "client=runner_async&fun=manage.up"])?;
    let started: Value = serde_json::from_str(&started.expect_status(200)?.body)?;
    let jid = started["return"][0]["jid"].as_str().context("no jid")?;
    let lookup = format!("salt-run jobs.lookup_jid {jid}");
    setup.fixture.shell.retry(&format!("{lookup} | grep minion-1"))?;
    setup.fixture.shell.run(&format!("! {lookup} | grep minion-2"))?;

    let listed = setup.signed_in("/", &["-d", "client=wheel&fun=key.list_all"])?;
    ensure!(listed.body.contains(r#""user":"operator1""#), "{listed:?}");
    Ok(())
}

/// Returns harmless values for those `parameters` that a call needs.
fn keywords(parameters: &[Parameter], jid: &str) -> Map {
    let mut keywords = Map::new();
    for parameter in parameters {
        let value = match parameter.name {
            "s_time" => json!(0),
            _ if parameter.form != ParameterKind::Required => continue,
            "jid" => json!(jid),
            "match" | "tgt" => json!("*"),
            "minion" | "minion_id" => json!("minion-2"),
            "url" => json!("http://127.0.0.1:9/"),
            _ => json!("none"),
        };
        keywords.insert(parameter.name.into(), value);
    }
    keywords
}

/// Checks that both APIs have given the same verdict on each of the `commands`, and that the test
/// covers both verdicts.
fn compare(commands: &[Value], native: &[(u16, Value)], salt: &[(u16, Value)]) -> Result<()> {
    for ((command, native), salt) in commands.iter().zip(native).zip(salt) {
        let expected = if native.0 == 403 { 401 } else { native.0 };
        ensure!(salt.0 == expected, "{command}: native {native:?}, salt-api {salt:?}");
    }

    let count = |status| native.iter().filter(|response| response.0 == status).count();
    println!("{} calls: {} allowed, {} forbidden", commands.len(), count(200), count(403));
    ensure!(count(200) >= 10 && count(403) >= 10, "one verdict is too rare: {native:?}");
    Ok(())
}

fn check_runners(setup: &Setup, jid: &str) -> Result<()> {
    let mut calls = Vec::new();
    let mut commands = Vec::new();
    for runner in RUNNERS {
        let keywords = keywords(runner.parameters, jid);
        for client in ["runner"].into_iter().chain(runner.is_wheel().then_some("wheel")) {
            calls.push(json!({"client": client, "function": runner.name, "keywords": keywords}));
            commands.push(json!({"client": client, "fun": runner.name, "kwarg": keywords}));
        }
    }

    let native = setup.post_all(&setup.fixture.url(0, CallRunner::PATH), &calls)?;
    let salt = setup.post_all(&setup.url, &commands)?;
    for (status, body) in &salt {
        ensure!(*status != 200 || !body.to_string().contains("minion-2"), "{body}");
    }
    compare(&commands, &native, &salt)
}

fn check_functions(setup: &Setup) -> Result<()> {
    let mut cases = Vec::new();
    for entry in catalog::all() {
        for target in ["minion-1", "*"] {
            cases.push((target, entry.name, Value::from(keywords(entry.parameters, "1"))));
        }
    }
    cases.push(("minion-1", "cmd.run", json!({"cmd": "uptime"})));

    let call = |(target, function, keywords): &(&str, &str, Value)| {
        let target = json!({"kind": "glob", "expression": target});
        json!({"target": target, "function": function, "keywords": keywords})
    };
    let calls: Vec<Value> = cases.iter().map(call).collect();
    let native = setup.post_all(&setup.fixture.url(0, SubmitJob::PATH), &calls)?;

    // The clients take turns with the refused jobs. An allowed job would wait for its minion.
    let mut commands = Vec::new();
    for (index, (target, function, keywords)) in cases.iter().enumerate() {
        let turn = if native[index].0 == 200 { 0 } else { index / 2 % 4 };
        let client = ["local_async", "local", "local_batch", "local_subset"][turn];
        commands.push(json!({"client": client, "tgt": target, "fun": function, "kwarg": keywords}));
    }
    compare(&commands, &native, &setup.post_all(&setup.url, &commands)?)?;

    // None of Salt's ways to write a keyword gets past the pattern of `cmd.run`.
    for extra in [json!("runas=root"), json!({"__kwarg__": true, "runas": "root"})] {
        let command = json!({"tgt": "minion-1", "fun": "cmd.run", "arg": ["uptime", extra]});
        setup.signed_in("/minions", &["--json", &command.to_string()])?.expect_status(401)?;
    }

    // The native API also authorises a positional `name=value` as a keyword argument.
    let jobs = ["cmd=uptime", "cmd=reboot"].map(|word| {
        let target = json!({"kind": "glob", "expression": "minion-1"});
        json!({"target": target, "function": "cmd.run", "arguments": [word]})
    });
    let url = format!("{}?written=true", setup.fixture.url(0, SubmitJob::PATH));
    let responses = setup.post_all(&url, &jobs)?;
    ensure!(responses[0].0 == 200 && responses[1].0 == 403, "{responses:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_asynchronous_read_stores_no_pillar_and_needs_the_role_operator() -> Result<()> {
    let mut setup = Setup::start(0, "", "").await?;
    setup.token = setup.fixture.create_token("ci --role admin")?;

    setup.signed_in("/", &["-d", "client=wheel_async&fun=key.list_all"])?.expect_status(200)?;
    for form in [
        "client=runner_async&fun=cache.pillar",
        "client=runner_async&fun=pillar.show_pillar&minion=a",
        "client=runner_async&fun=pillar.show_top",
        "client=runner_async&fun=state.orchestrate_show_sls&mods=a",
        "client=wheel_async&fun=pillar_roots.read&path=top.sls",
        "client=wheel_async&fun=pillar_roots.write&path=top.sls&data=a",
        "client=wheel_async&fun=key.gen_accept&id_=a",
    ] {
        setup.signed_in("/", &["-d", form])?.expect_status(400).context(form)?;
    }

    setup.token = setup.fixture.create_token("reader --role viewer")?;
    setup.signed_in("/", &["-d", "client=runner&fun=manage.up"])?.expect_status(200)?;
    setup.signed_in("/", &["-d", "client=runner_async&fun=manage.up"])?.expect_status(401)?;
    for form in ["client=wheel&fun=key.gen", "client=runner&fun=manage.down&removekeys=True"] {
        setup.signed_in("/", &["-d", form])?.expect_status(401).context(form)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn salt_api_gives_nothing_to_other_sites_or_to_callers_without_a_token() -> Result<()> {
    let dir = tempfile::tempdir()?;
    std::fs::create_dir(dir.path().join("static"))?;
    for name in ["index.html", "static/main.js", "private"] {
        std::fs::write(dir.path().join(name), name)?;
    }
    let root = dir.path().display();
    let options =
        format!("app: {root}/index.html, static: {root}/static, clients: [local, runner, wheel]");
    let mut setup = Setup::start(0, &options, "").await?;
    let password = setup.fixture.create_token("ci --role admin")?;
    let credentials = format!("eauth=token&username=ci&password={password}");
    let login = setup.log_in(&credentials)?;
    ensure!(login.head.contains("HttpOnly; SameSite=Strict; Secure"), "{login:?}");
    ensure!(!login.head.contains("access-control"), "{login:?}");

    // Only the configured files are served.
    assert_eq!(setup.anonymous("/app/any/page", &[])?.body, "index.html");
    assert_eq!(setup.anonymous("/", &["-H", "Accept: text/html"])?.body, "index.html");
    assert_eq!(setup.anonymous("/static/main.js", &[])?.body, "static/main.js");
    for path in ["", "../private", "%2e%2e/private", "..%2fprivate", &format!("{root}/private")] {
        setup.anonymous(&format!("/static/{path}"), &["--path-as-is"])?.expect_status(404)?;
    }

    // Another site is refused even with valid credentials.
    let call = "client=runner&fun=test.arg";
    let run = format!("{call}&{credentials}");
    for (origin, status) in [("https://evil.example", 403), ("null", 403), (&setup.url, 200)] {
        let origin = format!("Origin: {origin}");
        for (path, body) in [("/", call), ("/run", &run), ("/login", &credentials), ("/hook", "")] {
            setup.signed_in(path, &["-H", &origin, "-d", body])?.expect_status(status)?;
        }
    }

    // The cookie opens nothing but the events.
    let cookie = format!("session_id={}", setup.token);
    for path in ["/", "/run", "/minions", "/hook/a", "/logout"] {
        setup.anonymous(path, &["-b", &cookie, "-d", call])?.expect_status(401)?;
    }
    for path in ["/jobs", "/keys", "/minions", "/stats", "/logout"] {
        setup.anonymous(path, &["-b", &cookie])?.expect_status(401)?;
    }
    let origin = "Origin: https://evil.example";
    setup.anonymous("/events", &["-b", &cookie, "-H", origin])?.expect_status(403)?;
    setup.anonymous(&format!("/events?token={}", setup.token), &[])?.expect_status(400)?;

    // A webhook needs its own secret, and a large body needs a token.
    let webhook = json!({"name": "a", "kind": "bearer", "secret": "the-secret-of-a-test"});
    setup.fixture.post(0, &password, CreateWebhook::PATH, &webhook)?.value()?;
    let arguments = ["--oauth2-bearer", "the-secret-of-a-test", "-d", "a=1"];
    setup.anonymous("/hook/a", &arguments)?.expect_status(200)?;
    let large = format!("{run}&arg={}", "x".repeat(70_000));
    setup.anonymous("/run", &["-d", &large])?.expect_status(413)?;
    setup.signed_in("/run", &["-d", &large])?.expect_status(200)?;

    // A disabled client and a missing route say what to do.
    let disabled = setup.signed_in("/minions", &["-d", "tgt=*&fun=test.ping"])?;
    ensure!(disabled.expect_status(400)?.body.contains("that option is `salt_api.clients`"));
    ensure!(setup.signed_in("/ws", &[])?.expect_status(404)?.body.contains("GET /events"));
    ensure!(setup.signed_in("/keys", &["-d", "mid=a"])?.body.contains("generate their own keys"));

    setup.signed_in("/logout", &[])?.expect_status(200)?;
    setup.signed_in("/stats", &[])?.expect_status(401)?;
    setup.anonymous("/events", &["-b", &cookie])?.expect_status(401)?;

    // Requests that cannot be parsed are limited, but that does not lock their address out.
    for body in ["[".to_owned(), "[".repeat(2000)] {
        let arguments = ["--no-globoff", "--json", &body];
        let responses = setup.anonymous("/run#[1-200]", &arguments)?.body;
        ensure!(responses.contains("too many invalid or large requests"), "{responses}");
    }
    setup.anonymous("/run", &["-d", &run])?.expect_status(200)?;

    let metrics = setup.fixture.get(0, &password, "/metrics")?.body;
    let refused = metrics.split("saltern_salt_api_requests_total{class=\"4xx\"} ").nth(1);
    ensure!(refused.is_some_and(|count| !count.starts_with('0')), "{metrics}");
    Ok(())
}
