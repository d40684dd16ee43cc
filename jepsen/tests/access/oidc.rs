//! Single sign-on with a real OpenID Connect provider, and the web UI's password form.

use crate::fixture::{Fixture, Response, curl, curl_command};
use crate::oidc_provider::{CLIENT_SECRET, OidcProvider, Visitor};
use crate::shell::check_command_output;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{BeginDeviceLogin, Endpoint, PollDeviceLogin, ShowCaller};
use saltern_jepsen::real::browser::Browser;
use saltern_jepsen::real::slapd::{PASSWORD, Slapd};
use saltern_wire::Value;
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const RULES: &str = "
rules:
  - {provider: oidc, groups: [admins], role: admin}
  - {provider: oidc, groups: [web], role: operator, functions: [test.ping], targets: [minion-1]}
  - {provider: oidc, groups: [db], role: operator, functions: [test.true], targets: [minion-2]}
  - {provider: ldap, groups: [support], role: viewer}
";

const CALLBACK: &str = "/ui/login/oidc/callback";

const OTHER_SITE: &str = "Origin: https://evil.example";

/// The users to whom the provider gives a defective ID token, each with the cause in the log.
const FORGERIES: [(&str, &str); 11] = [
    ("expired", "ID token expired"),
    ("unsigned", "No signature found"),
    ("wrong-key", "bad signature"),
    ("shared-secret", "symmetric signatures are disallowed"),
    ("wrong-audience", "must contain `saltern`"),
    ("two-audiences", "`wiki` is not a trusted audience"),
    ("wrong-party", "was issued to the client"),
    ("wrong-issuer", "Invalid issuer"),
    ("wrong-nonce", "nonce mismatch"),
    ("no-nonce", "missing nonce"),
    ("unverified", "has not verified the e-mail address"),
];

/// A cluster with both providers. Every flow begins on its first master and ends on its second.
struct Site {
    fixture: Fixture,
    provider: OidcProvider,
    _slapd: Slapd,
}

#[tokio::test(flavor = "multi_thread")]
async fn users_sign_in_through_a_provider_on_any_master() -> anyhow::Result<()> {
    let mut site = Site::start(3, 2).await?;
    tokens_work_without_the_provider(&site, "before").context("before the provider is up")?;
    site.serve()?;

    the_code_flow_starts_a_session(&site).context("code flow")?;
    defective_id_tokens_are_refused(&site).context("ID tokens")?;
    a_callback_works_once_and_only_in_its_own_flow(&site).context("callbacks")?;

    // The masters have so far only seen the signing key that the provider now withdraws.
    site.serve()?;
    a_device_code_gives_one_login(&site).context("device flow")?;
    saltern_login_gives_exactly_the_permissions_of_the_groups(&site).context("saltern login")?;

    site.provider.kill();
    tokens_work_without_the_provider(&site, "after").context("after the provider is killed")?;
    the_password_form_starts_a_session(&site).context("password form")?;
    requests_without_a_token_are_limited(&site).context("rate limit")?;

    for log in (0..3).map(|master| site.fixture.log(master)) {
        ensure!(!log.contains(CLIENT_SECRET) && !log.contains(PASSWORD), "a secret is logged");
    }
    Ok(())
}

/// Only a browser enforces `SameSite` and the content security policy. The provider is at
/// `localhost`, which is another site than the master's IP address.
#[tokio::test(flavor = "multi_thread")]
async fn a_browser_returns_signed_in_from_a_provider_on_another_site() -> anyhow::Result<()> {
    let mut site = Site::start(1, 0).await?;
    site.serve()?;
    let mut browser = Browser::start()?;

    browser.open(&site.url("/ui/tokens"))?;
    browser.wait_for("Use single sign-on")?;
    browser.tab_to("#sso")?;
    browser.press("Enter")?;

    browser.wait_for("Sign-in")?;
    for (field, text) in [("login", "admin1.admins"), ("password", "any")] {
        browser.evaluate(&format!("document.querySelector('[name={field}]').focus()"))?;
        browser.type_in(text)?;
    }
    browser.press("Enter")?;
    browser.wait_for("Authorize")?;
    browser.evaluate("document.querySelector('button').focus()")?;
    browser.press("Enter")?;

    browser.wait_for("Access rules")?;
    browser.wait_for("Signed in as oidc:admin1@example.org")
}

fn tokens_work_without_the_provider(site: &Site, token_name: &str) -> anyhow::Result<()> {
    let device = curl(&site.url(BeginDeviceLogin::PATH), &["--data", ""])?;
    expect(device, 503, "the provider oidc is unavailable")?;

    let token = site.fixture.create_token(&format!("{token_name} --role viewer"))?;
    site.fixture.get(1, &token, ShowCaller::PATH)?.expect_status(200)?;

    let visitor = Visitor::new()?;
    site.submit(&visitor, "/ui/login", &format!("token={token}"))?.expect_status(303)?;
    site.sign_out(&visitor)?;
    site.fixture.get(0, &token, ShowCaller::PATH)?.expect_status(200).map(drop)
}

fn the_code_flow_starts_a_session(site: &Site) -> anyhow::Result<()> {
    let (admin, callback) = site.visit_provider("admin1.admins", "/ui/tokens")?;
    let page = site.return_from_provider(&admin, &callback)?.expect_status(200)?;
    ensure!(page.header("refresh") == Some("0; url=/ui/tokens"), "{page:?}");

    let tokens = expect(site.open(&admin, "/ui/tokens")?, 200, "oidc:admin1@example.org")?;
    ensure!(
        tokens.body.contains("4 rules") && tokens.body.contains("provider: ldap"),
        "{tokens:?}"
    );
    site.sign_out(&admin)?;

    let (operator, callback) = site.visit_provider("operator1.web", "https://evil.example/")?;
    let page = site.return_from_provider(&operator, &callback)?;
    ensure!(page.header("refresh") == Some("0; url=/ui/"), "{page:?}");
    site.open(&operator, "/ui/minions/minion-1/grains")?.expect_status(200)?;
    site.open(&operator, "/ui/minions/minion-2/grains")?.expect_status(403)?;
    site.open(&operator, "/ui/tokens")?.expect_status(403)?;

    // The rule for this group is that of another provider.
    let (guest, callback) = site.visit_provider("guest.support", "")?;
    expect_refusal(site.return_from_provider(&guest, &callback)?, "no access rule matches")
}

fn defective_id_tokens_are_refused(site: &Site) -> anyhow::Result<()> {
    // A token that is rewritten without a defect passes, so each refusal is due to its defect.
    let (visitor, callback) = site.visit_provider("signed-again.admins", "")?;
    site.return_from_provider(&visitor, &callback)?.expect_status(200)?;

    for (user, cause) in FORGERIES {
        let (visitor, callback) = site.visit_provider(&format!("{user}.admins"), "")?;

        let page = site.return_from_provider(&visitor, &callback)?;

        expect_refusal(page, "did not accept").context(user)?;
        ensure!(site.fixture.log(1).contains(cause), "{user}: the log lacks {cause:?}");
    }
    Ok(())
}

fn a_callback_works_once_and_only_in_its_own_flow(site: &Site) -> anyhow::Result<()> {
    let (victim, callback) = site.visit_provider("admin1.admins", "")?;
    let (attacker, attackers_callback) = site.visit_provider("operator1.web", "")?;
    let state = |url| between(url, "state=", '&');

    let without_cookie = site.return_from_provider(&Visitor::new()?, &callback)?;
    expect_refusal(without_cookie, "was begun in another browser")?;

    let other_state = callback.replace(state(&callback)?, state(&attackers_callback)?);
    for (what, visitor, url) in [
        ("a planted callback", &victim, &attackers_callback),
        ("a wrong state", &victim, &other_state),
        ("a stolen code", &attacker, &other_state),
        ("a declined sign-in", &victim, &format!("{callback}&error=access_denied")),
    ] {
        expect_refusal(site.return_from_provider(visitor, url)?, "did not accept").context(what)?;
    }

    let replayer = victim.copy()?;
    site.return_from_provider(&victim, &callback)?.expect_status(200)?;
    expect_refusal(site.return_from_provider(&replayer, &callback)?, "did not accept")
}

fn a_device_code_gives_one_login(site: &Site) -> anyhow::Result<()> {
    let begin_url = site.url(BeginDeviceLogin::PATH);
    let poll_url = site.fixture.url(1, PollDeviceLogin::PATH);
    let begin = || curl(&begin_url, &["--data", ""])?.value();
    let body = |device: &Value| json!({ "device_code": device["device_code"] }).to_string();
    let poll = |device: &Value| curl(&poll_url, &["--json", &body(device)]);
    let confirm = |device: &Value, user: &str| {
        site.provider.confirm(device["verification_uri_complete"].as_str().context("no URL")?, user)
    };

    let device = begin()?;
    ensure!(poll(&device)?.value()? == json!({ "status": "pending" }));
    confirm(&device, "operator1.web")?;
    for url in [&begin_url, &poll_url] {
        expect(curl(url, &["--json", &body(&device), "-H", OTHER_SITE])?, 403, "another site")?;
    }

    let complete = poll(&device)?.value()?;
    let token = complete["login"]["token"].as_str().context("no login")?;
    expect(site.fixture.get(2, token, ShowCaller::PATH)?, 200, "oidc:operator1@example.org")?;
    poll(&device)?.expect_status(401)?;

    for (user, status) in [("unsigned.admins", 401), ("guest", 403)] {
        let device = begin()?;
        confirm(&device, user)?;
        poll(&device)?.expect_status(status).context(user)?;
    }
    Ok(())
}

fn saltern_login_gives_exactly_the_permissions_of_the_groups(site: &Site) -> anyhow::Result<()> {
    let shell = &site.fixture.shell;
    let workstation = format!(
        "export HOME=$LAB/home XDG_STATE_HOME=$LAB/home SALTERN_SERVER={} \
         SALTERN_CA_FINGERPRINT={}; mkdir -p $HOME",
        site.url(""),
        site.fixture.real.cluster.ca_fingerprint
    );

    let mut command = shell.command(&format!("{workstation}; timeout 120 saltern login"));
    let mut login = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let prompt = BufReader::new(login.stderr.as_mut().context("no error output")?).lines();
    let mut prompt = prompt.map_while(Result::ok).inspect(|line| println!("{line}"));
    let line = prompt.find(|line| line.contains("user_code=")).context("no URL was printed")?;
    let url = format!("https://{}", between(&line, "https://", ' ')?);

    site.provider.confirm(&url, "operator2.web.db")?;
    let output = login.wait_with_output()?;
    check_command_output("saltern login", &output, 0, &["oidc:operator2@example.org"])?;

    for (call, exit_code) in [
        ("minion-1 test.ping", 0),
        ("minion-2 test.true", 0),
        ("minion-1 test.true", 77),
        ("minion-2 test.ping", 77),
        ("minion-1 cmd.run id", 77),
    ] {
        shell.check_output(&format!("{workstation}; salt {call}"), exit_code, &[])?;
    }
    Ok(())
}

fn the_password_form_starts_a_session(site: &Site) -> anyhow::Result<()> {
    let path = "/ui/login/password";
    let form =
        |password: &str| format!("provider=ldap&user=viewer1&password={password}&to=/ui/jobs");
    let visitor = Visitor::new()?;
    expect(site.open(&visitor, "/ui/login")?, 200, path)?;

    for origin in [OTHER_SITE, "Origin: null", "Origin:"] {
        let page = visitor.request(&site.url(path), &["-H", origin, "--data", &form(PASSWORD)])?;
        expect_refusal(page, "from another origin")?;
    }
    for password in ["", "mistyped"] {
        let page = site.submit(&visitor, path, &form(password))?;
        ensure!(page.body.contains("viewer1") && !page.body.contains("mistyped"), "{page:?}");
        expect_refusal(page, "did not accept")?;
    }

    let accepted = site.submit(&visitor, path, &form(PASSWORD))?;
    ensure!(accepted.header("location") == Some("/ui/jobs"), "{accepted:?}");
    expect(site.open(&visitor, "/ui/jobs")?, 200, "ldap:viewer1")?;
    site.open(&visitor, "/ui/run")?.expect_status(403)?;
    site.sign_out(&visitor)
}

fn requests_without_a_token_are_limited(site: &Site) -> anyhow::Result<()> {
    let url = site.url(PollDeviceLogin::PATH);
    let mut flood = curl_command(&url, &["--json", r#"{"device_code": ""}"#]);

    let output = flood.args([&url; 200]).output()?;

    check_command_output("curl", &output, 0, &["too many requests for single sign-on"]).map(drop)
}

impl Site {
    /// Starts the cluster. The OpenID Connect provider is down until [`Self::serve`] is called.
    async fn start(masters: usize, minions: usize) -> anyhow::Result<Self> {
        let provider = OidcProvider::start()?;
        let slapd = Slapd::start(&[("viewer1", &["support"])])?;
        let providers = provider.master_yaml() + &slapd.master_yaml();
        let fixture = Fixture::start(masters, minions, &providers).await?;
        fixture.push_rules(RULES)?;
        Ok(Self { fixture, provider, _slapd: slapd })
    }

    fn serve(&mut self) -> anyhow::Result<()> {
        self.provider.serve(&self.url(CALLBACK))
    }

    fn url(&self, path: &str) -> String {
        self.fixture.url(0, path)
    }

    fn open(&self, visitor: &Visitor, path: &str) -> anyhow::Result<Response> {
        visitor.request(&self.url(path), &[])
    }

    /// Posts `form` as a page of the web UI would.
    fn submit(&self, visitor: &Visitor, path: &str, form: &str) -> anyhow::Result<Response> {
        let origin = format!("Origin: {}", self.url(""));
        visitor.request(&self.url(path), &["-H", &origin, "--data", form])
    }

    /// Begins a code flow that leads `to` a page, and signs in at the provider. Returns the visitor
    /// and the URL to which the provider sends it back.
    fn visit_provider(&self, user: &str, to: &str) -> anyhow::Result<(Visitor, String)> {
        let visitor = Visitor::new()?;
        let begun = self.open(&visitor, &format!("/ui/login/oidc?to={to}"))?.expect_status(303)?;
        let back = self.provider.confirm(begun.header("location").context("no redirect")?, user)?;
        Ok((visitor, back.header("location").context("no callback")?.to_owned()))
    }

    /// Sends the callback `url` to the second master, as a load balancer might.
    fn return_from_provider(&self, visitor: &Visitor, url: &str) -> anyhow::Result<Response> {
        visitor.request(url, &["--connect-to", &format!("::{}:", self.fixture.address(1))])
    }

    /// Signs out, and checks that a copy of the session cookie stops working.
    fn sign_out(&self, visitor: &Visitor) -> anyhow::Result<()> {
        let thief = visitor.copy()?;
        let page = self.open(&thief, "/ui/jobs")?.expect_status(200)?;
        let form_key = between(&page.body, r#"name="form_key" value=""#, '"')?;

        self.submit(visitor, "/ui/logout", &format!("form_key={form_key}"))?.expect_status(303)?;

        self.open(&thief, "/ui/jobs")?.expect_status(303).map(drop)
    }
}

/// Returns `response`, or fails unless it has this `status` and contains `text`.
fn expect(response: Response, status: u16, text: &str) -> anyhow::Result<Response> {
    ensure!(response.body.contains(text), "expected {text:?} in {response:?}");
    response.expect_status(status)
}

/// Fails unless `page` refuses a sign-in with `text`, and starts no session.
fn expect_refusal(page: Response, text: &str) -> anyhow::Result<()> {
    ensure!(page.header("set-cookie").is_none(), "{page:?}");
    expect(page, 403, text).map(drop)
}

/// Returns the part of `text` after `start`, up to the next `end` if there is one.
fn between<'a>(text: &'a str, start: &str, end: char) -> anyhow::Result<&'a str> {
    let (_, rest) = text.split_once(start).with_context(|| format!("no {start:?} in {text}"))?;
    Ok(rest.split_once(end).map_or(rest, |(part, _)| part))
}
