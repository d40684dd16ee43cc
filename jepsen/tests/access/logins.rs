//! Tests of logins on several masters, and of the defences of `POST /v1/login`.

use crate::fixture::{Fixture, Response, curl, curl_command};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{
    Endpoint, ListLoginMethods, ListMinions, LogIn, LogOut, ShowAccess, ShowCaller, StreamEvents,
};
use saltern_jepsen::real::slapd::{PASSWORD, Slapd};
use saltern_jepsen::real::{SETTLE_TIMEOUT, describe_output};
use saltern_wait::Wait;
use serde_json::json;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

const RULES: &str = "rules: [{provider: ldap, groups: [web], role: viewer}]";

/// The password of all guesses.
const WRONG: &str = "a-wrong-guess";

/// An open event stream.
pub struct Stream(Child);

impl Stream {
    /// Starts a curl `command`, and waits until the master has accepted its request.
    pub fn open(command: &mut Command) -> anyhow::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let mut status = String::new();
        BufReader::new(child.stdout.as_mut().context("no output")?).read_line(&mut status)?;
        ensure!(status.contains("200"), "{status}");
        Ok(Self(child))
    }

    fn with_token(fixture: &Fixture, master: usize, token: &str) -> anyhow::Result<Self> {
        let url = fixture.url(master, StreamEvents::PATH);
        Self::open(&mut curl_command(&url, &["--oauth2-bearer", token]))
    }

    /// Waits until the master ends the stream. Fails if curl gives up first.
    pub fn wait_for_end(self) -> anyhow::Result<()> {
        let output = self.0.wait_with_output()?;
        ensure!(output.status.success(), "the stream did not end: {}", describe_output(&output));
        Ok(())
    }
}

/// Sends credentials to the first master from the address `127.0.0.<source>`.
fn try_from(
    fixture: &Fixture,
    source: usize,
    [provider, user, password]: [&str; 3],
) -> anyhow::Result<Response> {
    let body = json!({ "provider": provider, "user": user, "password": password }).to_string();
    let source = format!("127.0.0.{source}");
    curl(&fixture.url(0, LogIn::PATH), &["--interface", &source, "--json", &body])
}

/// Sends `count` requests at the same time, and returns their statuses in ascending order.
fn in_parallel(
    count: usize,
    request: impl Fn(usize) -> anyhow::Result<Response> + Sync,
) -> anyhow::Result<Vec<u16>> {
    let request = &request;
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..count).map(|number| scope.spawn(move || request(number))).collect();
        let mut statuses = Vec::new();
        for thread in threads {
            statuses.push(thread.join().ok().context("a request panicked")??.status);
        }
        statuses.sort_unstable();
        Ok(statuses)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_works_on_every_master_until_it_ends() -> anyhow::Result<()> {
    let slapd = Slapd::start(&[("operator1", &["web"])])?;
    let mut fixture = Fixture::start(3, 0, &slapd.master_yaml()).await?;
    fixture.push_rules(RULES)?;

    // More sign-ins run in parallel than wrong passwords are allowed. Each is used elsewhere.
    let statuses = in_parallel(16, |number| {
        let login = fixture.log_in(0, "ldap", "operator1", PASSWORD)?;
        fixture.get(1 + number % 2, &login, ShowCaller::PATH)
    })?;
    assert_eq!(statuses, [200; 16]);

    check_identity(&fixture)?;
    check_logins_of_a_token(&fixture)?;
    check_ends_of_a_login(&fixture).await?;

    // Without a quorum, a known login can still read, and an unknown one is not called invalid.
    fixture.push_rules(RULES)?;
    let login = fixture.log_in(0, "ldap", "operator1", PASSWORD)?;
    fixture.real.kill_master(1)?;
    fixture.real.kill_master(2)?;
    fixture.get(0, &login, ShowCaller::PATH)?.expect_status(200)?;
    fixture.get(0, &format!("slt_{:016}_{:064}", 0, 0), ShowCaller::PATH)?.expect_status(503)?;
    fixture.try_log_in(0, "ldap", "operator1", PASSWORD)?.expect_status(503)?;
    Ok(())
}

/// Checks that a login stands for its user, both as a bearer token and as a proof.
fn check_identity(fixture: &Fixture) -> anyhow::Result<()> {
    let created = fixture.try_log_in(0, "ldap", "operator1", PASSWORD)?.value()?;
    let login = created["token"].as_str().context("no token")?;

    let me = fixture.get(1, login, ShowCaller::PATH)?.value()?;
    assert_eq!(me["groups"], json!(["web"]));
    assert_eq!(me["expires"], created["expires"]);
    fixture.get(1, login, ShowAccess::PATH)?.expect_status(403)?;

    let whoami = format!(
        "SALTERN_TOKEN={login} SALTERN_SERVER={} saltern --ca-fingerprint {} token whoami",
        fixture.url(2, ""),
        fixture.real.cluster.ca_fingerprint
    );
    fixture.shell.check_output(&whoami, 0, &["ldap:operator1", "viewer"])?;

    // Neither the id of the login nor that of the user is enough.
    for id in [login.split('_').nth(1), me["token"].as_str()] {
        let forged = format!("slt_{}_{:064}", id.context("no id")?, 0);
        fixture.get(1, &forged, ShowCaller::PATH)?.expect_status(401)?;
    }
    Ok(())
}

/// Checks that only an API token is a password for the provider `token`, and that its logins end
/// with it.
fn check_logins_of_a_token(fixture: &Fixture) -> anyhow::Result<()> {
    let token = fixture.create_token("ci --role viewer")?;
    let login = fixture.log_in(1, "token", "ci", &token)?;
    assert_eq!(fixture.get(2, &login, ShowCaller::PATH)?.value()?["name"], "ci");

    let bootstrap_file = fixture.real.cluster.fleet.masters[1].data().join("api.token");
    let bootstrap = std::fs::read_to_string(bootstrap_file)?;
    for (user, password) in
        [("other", &*token), ("ci", &login), ("token", bootstrap.trim()), (&token, "ci")]
    {
        fixture.try_log_in(1, "token", user, password)?.expect_status(401)?;
    }
    ensure!(!fixture.log(1).contains(&token), "the log contains a token");
    let refusal = fixture.post(1, &token, LogOut::PATH, &json!({}))?.expect_status(400)?;
    ensure!(refusal.body.contains("cannot sign out, because"), "{refusal:?}");

    fixture.shell.run("saltern token revoke ci")?;
    fixture.catch_up()?;
    fixture.get(2, &login, ShowCaller::PATH)?.expect_status(401)?;
    Ok(())
}

/// Checks what signing out, new rules and expiry do to logins and to their open streams.
async fn check_ends_of_a_login(fixture: &Fixture) -> anyhow::Result<()> {
    let first = fixture.log_in(0, "ldap", "operator1", PASSWORD)?;
    let second = fixture.log_in(0, "ldap", "operator1", PASSWORD)?;
    let first_stream = Stream::with_token(fixture, 1, &first)?;
    let mut second_stream = Stream::with_token(fixture, 1, &second)?;

    fixture.post(2, &first, LogOut::PATH, &json!({}))?.expect_status(200)?;
    first_stream.wait_for_end()?;
    fixture.get(1, &first, ShowCaller::PATH)?.expect_status(401)?;
    ensure!(second_stream.0.try_wait()?.is_none(), "the stream of another login has ended");

    fixture.push_rules(&RULES.replace("viewer", "viewer, targets: ['web-*']"))?;
    second_stream.wait_for_end()?;
    assert_eq!(fixture.get(1, &second, ShowCaller::PATH)?.value()?["targets"], json!(["web-*"]));

    // This login expires long before its user's record does.
    fixture.push_rules(&format!("token_expire: 1s\n{RULES}"))?;
    let brief =
        Wait::here().until_ok(async || fixture.log_in(0, "ldap", "operator1", PASSWORD)).await?;
    Wait::here()
        .until_ok(async || fixture.get(1, &brief, ShowCaller::PATH)?.expect_status(401))
        .await?;
    fixture.get(1, &second, ShowCaller::PATH)?.expect_status(200)?;

    fixture.push_rules(&RULES.replace("web", "db"))?;
    fixture.get(1, &second, ShowCaller::PATH)?.expect_status(401)?;
    fixture.try_log_in(1, "ldap", "operator1", PASSWORD)?.expect_status(403)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guesses_are_limited_and_reported_and_reveal_nothing() -> anyhow::Result<()> {
    let slapd = Slapd::start(&[("operator1", &["web"])])?;
    let fixture = Fixture::start(1, 0, &slapd.master_yaml()).await?;
    fixture.push_rules(RULES)?;
    let url = fixture.url(0, ListLoginMethods::PATH);
    assert_eq!(curl(&url, &[])?.value()?, json!({ "password": ["ldap", "token"], "oidc": false }));

    let refusal = try_from(&fixture, 1, ["ldap", "operator1", WRONG])?.expect_status(401)?;
    for (user, password) in [("absent", WRONG), ("operator1", ""), ("", WRONG)] {
        assert_eq!(try_from(&fixture, 1, ["ldap", user, password])?.body, refusal.body);
    }

    let body = json!({ "provider": "ldap", "user": "operator1", "password": PASSWORD }).to_string();
    let own = fixture.url(0, "");
    for (origin, status) in [("https://example.org", 403), ("null", 403), (&own, 200)] {
        curl(&url, &["--header", &format!("Origin: {origin}"), "--json", &body])?
            .expect_status(status)?;
    }

    // Ten guesses are allowed, and on a slow machine one more for each minute that passes.
    let statuses = in_parallel(24, |_| try_from(&fixture, 2, ["ldap", "operator1", WRONG]))?;
    assert_eq!((&statuses[..10], &statuses[12..]), (&[401; 10][..], &[429; 12][..]));

    // The guesser cannot tell a right password any more, but the user is not locked out.
    Wait::here()
        .until_ok(async || {
            try_from(&fixture, 2, ["ldap", "operator1", WRONG])?;
            try_from(&fixture, 2, ["ldap", "Operator1", PASSWORD])?.expect_status(429)
        })
        .await?;
    try_from(&fixture, 3, ["ldap", "operator1", PASSWORD])?.expect_status(200)?;

    // Every failure is counted, but the audit log gets only the first twenty or so.
    in_parallel(16, |number| try_from(&fixture, 4, ["ldap", &format!("user{number}"), WRONG]))?;
    let refused = r#"saltern_login_attempts_total{provider="ldap",result="refused"}"#;
    ensure!(fixture.real.metric(0, refused)? >= 30.0);
    let audit = fixture.shell.run("saltern audit -o json --limit 100")?;
    ensure!((20..30).contains(&audit.matches("(anonymous)").count()), "{audit}");

    for text in [audit, fixture.log(0)] {
        ensure!(text.contains("127.0.0.2 as ldap:operator1"), "{text}");
        ensure!(!text.contains(WRONG) && !text.contains(PASSWORD), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn viewers_and_admins_are_limited_in_how_often_they_sign_in() -> anyhow::Result<()> {
    let fixture = Fixture::start(1, 0, "").await?;
    let socket = fixture.real.cluster.fleet.masters[0].socket();
    for role in ["viewer", "admin"] {
        let token = fixture.create_token(&format!("{role} --role {role}"))?;
        let body = json!({ "provider": "token", "user": role, "password": token });
        let responses = fixture.shell.run(&format!(
            "curl -qs --unix-socket {} --json '{body}' 'http://master/v1/login?log_index=[1-500]'",
            socket.display()
        ))?;

        let accepted = responses.matches("slt_").count();
        ensure!((300..500).contains(&accepted), "{role}: {accepted}");
        assert_eq!(responses.matches("you sign in too often").count(), 500 - accepted);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_that_hangs_gets_few_connections_and_does_not_affect_tokens()
-> anyhow::Result<()> {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let config = format!(
        "auth_ldap: {{urls: ['ldap://{}'], base_dn: 'dc=example,dc=org', timeout_seconds: 10}}",
        silent.local_addr()?
    );
    let fixture = Fixture::start(1, 0, &config).await?;
    let token = fixture.create_token("ci --role viewer")?;

    let mut clients = Vec::new();
    for number in 0..24 {
        let body =
            json!({ "provider": "ldap", "user": format!("user{}", number % 2), "password": WRONG });
        let mut command =
            curl_command(&fixture.url(0, LogIn::PATH), &["--json", &body.to_string()]);
        clients.push(command.stdout(Stdio::piped()).spawn()?);
    }
    let mut connections = Vec::new();
    while connections.len() < 16 {
        let (connection, _) = tokio::time::timeout(SETTLE_TIMEOUT, silent.accept()).await??;
        connections.push(connection.into_std()?);
    }

    fixture.get(0, &token, ListMinions::PATH)?.expect_status(200)?;
    fixture.log_in(0, "token", "ci", &token)?;

    // The master opens another connection only after it has closed one.
    let silent = silent.into_std()?;
    if silent.accept().is_ok() {
        let mut earlier = connections.iter_mut();
        ensure!(earlier.any(|connection| connection.read_to_end(&mut Vec::new()).is_ok()));
    }

    // Each user has made twelve attempts, none of which counts as a wrong password.
    drop((silent, connections));
    for client in clients {
        let response = String::from_utf8(client.wait_with_output()?.stdout)?;
        ensure!(response.contains(" 503 ") && response.contains("\"unavailable\""), "{response}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_a_provider_that_rules_need_and_the_master_lacks() -> anyhow::Result<()> {
    let ldap = "auth_ldap: {urls: ['ldap://127.0.0.1:1'], base_dn: 'dc=example,dc=org'}";
    let fixture = Fixture::start(1, 0, ldap).await?;
    fixture.push_rules(
        "rules: [{provider: ldap, users: [a], role: viewer}, \
         {provider: pam, users: [a], role: viewer}]",
    )?;

    let expected = ["access rules name the provider pam", "set auth_pam"];
    fixture.shell.check_output("saltern doctor || true", 0, &expected)?;
    fixture.shell.check_output("saltern doctor | grep -E 'provider (ldap|oidc)'", 1, &[]).map(drop)
}
