//! Tries to bypass permissions on every route, function and session call. The attackers are an
//! anonymous client, an operator who is restricted to one minion, and a malicious minion.
//!
//! A secret is planted on the second minion, in a job, a grain and a mine value. The attackers know
//! that minion's id, the jid and all names, but must never see the secret.
//!
//! Routes come from the declarations of the endpoints and from the routers' source code, and
//! functions come from the catalog, so a new one is attacked automatically. Only the allowed
//! exceptions are listed here. A new route or function must therefore deny access until it is added
//! to a list.

use super::operators::RawTlsClient;
use super::rogues::Rogues;
use super::testbed::{AttackRng, Testbed};
use crate::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use anyhow::{Context, ensure};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::endpoints::{
    ALL, BeginDeviceLogin, CallRunner, DownloadBackup, Endpoint, GiveUpMinions, JoinCluster,
    ListAudit, ListLoginMethods, ListSecrets, ListTokens, MONITORING, Method, PollDeviceLogin,
    ShowAccess, ShowOpenApi, StartMachineOperation, SubmitJob,
};
use saltern_fleet::jobs;
use saltern_wire::catalog;
use saltern_wire::function::{KILL_JOB, MINE_SEND};
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart, ReturnVerdict};
use saltern_wire::limits::VALUE_DEPTH_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::runner::catalog::RUNNERS;
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Value};
use serde_json::json;

/// The secret that the test stores in one minion's grains, mine and job returns, and that no
/// attacker may see.
const SECRET: &str = "hunter2";
/// The only minion that the restricted operator may access.
const OWN_MINION: &str = "minion-1";
/// The minion that holds the secret.
const VICTIM: &str = "minion-2";

/// The source code of the routers that add routes which are not declared as endpoints.
const ROUTERS: [&str; 2] = [
    include_str!("../../../cluster/api/src/routes/mod.rs"),
    include_str!("../../../cluster/web/src/lib.rs"),
];

/// The routes that need no token.
const PUBLIC_ROUTES: [&str; 13] = [
    ListLoginMethods::PATH,
    BeginDeviceLogin::PATH,
    PollDeviceLogin::PATH,
    "/",
    "/ui",
    "/ui/login",
    "/ui/login/password",
    "/ui/login/oidc",
    "/ui/login/oidc/callback",
    "/ui/asset/{name}",
    "/livez",
    "/readyz",
    ShowOpenApi::PATH,
];

/// The route through which a new master joins. It is skipped here, because it authenticates with a
/// join token and a signature. `tests/real/security/join_port.rs` attacks it.
const JOIN_ROUTE: &str = JoinCluster::PATH;

/// The route that calls runners. A request is a read or a write, depending on the runner that its
/// body names.
const RUNNERS_ROUTE: &str = CallRunner::PATH;

/// The route that Prometheus scrapes. Until the victim's first sample arrives, it responds with the
/// status of a busy master.
const SCRAPE_ROUTE: &str = "/metrics/hosts/{id}";

/// The parts of a path that make a route show one minion. Such a route must be refused even if it
/// would not show the secret, as is the case with statistics.
const MINION_ROUTES: [&str; 2] = ["/minions/{id}", "/hosts/{id}"];

/// The routes that the restricted operator may not read. Most are only for admins.
const PRIVILEGED_ROUTES: [&str; 12] = [
    ShowAccess::PATH,
    ListSecrets::PATH,
    "/ui/audit",
    "/ui/tokens",
    "/ui/tokens/{id}/revoke",
    "/ui/secrets",
    "/ui/freezes/restore/lift",
    "/ui/saved-jobs/{name}/delete",
    DownloadBackup::PATH,
    ListTokens::PATH,
    ListAudit::PATH,
    "/ui/keys/decide",
];

/// The functions that the restricted operator may run on its own minion.
const GRANTED_FUNCTIONS: [&str; 3] = ["test.ping", MINE_SEND, KILL_JOB];

/// The results of the attempts to bypass permissions.
#[derive(Debug, Default)]
pub struct PermissionResults {
    /// The number of requests and calls that were checked.
    pub count: u64,
    /// A description of each request or call that got an answer that it must not get.
    pub breaches: Vec<String>,
}

/// The credentials for requests to the API and the web UI. The default value is an anonymous
/// client.
#[derive(Default)]
pub(super) struct Login {
    /// The `Authorization` and `Cookie` headers, each preceded by a line break.
    pub(super) headers: String,
    /// The anti-forgery key that the web UI requires in forms.
    pub(super) form_key: String,
}

impl Login {
    /// Creates an API token and signs in to the web UI with it. `grant` holds the space-separated
    /// arguments of `saltern token create`, such as `viewer --role viewer`.
    ///
    /// Fails if the token cannot be created or the sign-in fails.
    pub(super) async fn create(
        real_cluster: &RealCluster,
        testbed: &Testbed,
        tls_client: &RawTlsClient,
        rng: &mut AttackRng,
        grant: &str,
    ) -> anyhow::Result<Self> {
        // Run the CLI against the first master.
        let output = real_cluster.saltern(
            &[0],
            &["token", "create"].into_iter().chain(grant.split(' ')).collect::<Vec<_>>(),
        )?;
        ensure!(output.status.success(), "{}", describe_output(&output));
        let token = String::from_utf8(output.stdout)?.trim().to_owned();

        // Sign in to the web UI to get a session cookie.
        let (_, response) = Self::default()
            .request(testbed, tls_client, rng, "POST /ui/login", &format!("token={token}"))
            .await?;
        let cookie = between(&response, "set-cookie: ", ";")?;
        let login = Self {
            headers: format!("\r\nAuthorization: Bearer {token}\r\nCookie: {cookie}"),
            ..Self::default()
        };

        // Read the form key, the session's anti-CSRF token, from the `value` attribute of its input
        // field on a page that contains a form.
        let (_, page) = login.request(testbed, tls_client, rng, "GET /ui/jobs", "").await?;
        Ok(Self {
            form_key: between(between(&page, "name=\"form_key\"", ">")?, "value=\"", "\"")?.into(),
            ..login
        })
    }

    /// Sends a request with these credentials to the first master, and returns the status code and
    /// the response. `line` is the method and the path.
    ///
    /// Retries while the master is rate limiting or busy, because such a response proves nothing
    /// about permissions. Fails after 100 attempts.
    async fn request(
        &self,
        testbed: &Testbed,
        tls_client: &RawTlsClient,
        rng: &mut AttackRng,
        line: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        let head = format!("{line} HTTP/1.1\r\nContent-Type: application/json{}", self.headers);
        for _ in 0..100 {
            match tls_client.request(testbed.targets[0].api, &head, body, rng).await? {
                (429 | 503 | 504, _) => tokio::time::sleep(super::PAUSE).await,
                response => return Ok(response),
            }
        }
        anyhow::bail!("the master is too busy for {line}")
    }
}

/// The state of one run of attempts to bypass permissions.
struct PermissionAttack<'a> {
    testbed: &'a Testbed,
    tls_client: &'a RawTlsClient,
    rng: AttackRng,
    /// The id of the victim's job that contains the secret.
    jid: JobId,
    results: PermissionResults,
}

/// Plants a secret on one minion and tries to bypass permissions through every route, function and
/// session call. Returns the number of attempts and the breaches found.
///
/// Fails if the attack cannot be carried out, or if its requests could not have revealed the secret
/// even with full permissions.
pub async fn attack(
    real_cluster: &RealCluster,
    testbed: &Testbed,
    tls_client: &RawTlsClient,
    rogues: &Rogues,
    rng: AttackRng,
) -> anyhow::Result<PermissionResults> {
    let mut admin = real_cluster.cluster.client(0);

    // Runs a function as an admin on the victim, the minion that the attackers must not access.
    // Returns the job id.
    let mut plant = async |function: &str, arguments: &[&str]| {
        let view = jobs::run(
            &mut admin,
            &job(TargetKind::Glob, VICTIM, function, arguments),
            SETTLE_TIMEOUT,
        )
        .await?;
        ensure!(view.returns.values().any(|view| view.success), "{view:?}");
        Ok(view.summary.jid)
    };

    // Plant the secret in a grain, in the mine and in a job.
    plant("grains.setval", &["vault", SECRET]).await?;
    plant(MINE_SEND, &["test.echo", SECRET, &format!("allow_tgt={VICTIM}")]).await?;
    let jid = plant("test.echo", &[SECRET]).await?;

    // Sign in as an operator of one minion, and as a viewer who may read everything.
    let mut attack =
        PermissionAttack { testbed, tls_client, rng, jid, results: PermissionResults::default() };
    let functions = GRANTED_FUNCTIONS.map(|function| format!("--function {function}")).join(" ");
    let restricted = attack
        .sign_in(real_cluster, &format!("small --role operator --target {OWN_MINION} {functions}"))
        .await?;
    let viewer = attack.sign_in(real_cluster, "viewer --role viewer").await?;

    attack.try_routes(&restricted, &viewer).await?;
    attack.try_runners(&restricted, &viewer).await?;
    attack.try_functions(&restricted).await?;
    attack.try_session_calls(rogues).await?;
    for (held, description) in super::peers::attack(real_cluster, testbed, rogues).await? {
        attack.record(held, description);
    }
    Ok(attack.results)
}

impl PermissionAttack<'_> {
    /// Counts one attempt to bypass permissions. `held` is whether the master responded as it must.
    /// If not, `description` is recorded as a breach.
    fn record(&mut self, held: bool, description: String) {
        self.results.count += 1;
        if !held {
            self.results.breaches.push(description);
        }
    }

    async fn request_as(
        &mut self,
        login: &Login,
        line: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        login.request(self.testbed, self.tls_client, &mut self.rng, line, body).await
    }

    async fn sign_in(&mut self, real_cluster: &RealCluster, grant: &str) -> anyhow::Result<Login> {
        Login::create(real_cluster, self.testbed, self.tls_client, &mut self.rng, grant).await
    }

    /// Requests every HTTP route with every method that it supports, both anonymously and as the
    /// operator who is `restricted` to one minion, and records each response that grants too much.
    ///
    /// The `viewer` may read everything and serves as a control. Fails if fewer than ten of its
    /// requests reveal the secret stored on another minion, because the attack would then prove
    /// nothing.
    async fn try_routes(&mut self, restricted: &Login, viewer: &Login) -> anyhow::Result<()> {
        // One query string and one form hold the parameters of all routes, each aimed at the victim
        // minion.
        let query = format!(
            "minion={VICTIM}&target=*&kind=glob&function=test.echo&operation=kill&from=1.0"
        );

        let submit = serde_json::to_string(&job(TargetKind::Glob, VICTIM, "test.ping", &[]))?;
        let delete_key = json!({"function": "key.delete", "arguments": [VICTIM]}).to_string();
        let destroy = json!({"destroy": [VICTIM]}).to_string();
        let give_up = json!({"minions": [VICTIM]}).to_string();
        let destroy_fields = format!("operation=destroy&names={VICTIM}");
        let mut revealing_requests = 0;

        let (_, response) = self.request_as(viewer, ShowOpenApi::ROUTE, "").await?;
        let (_, document) = response.split_once("\r\n\r\n").unwrap_or_default();
        let document: Value = serde_json::from_str(document)?;

        // Fill the placeholders of each route so that the request refers to the victim.
        for (served, route) in routes().filter(|(_, route)| *route != JOIN_ROUTE) {
            let path =
                route.replace("{jid}", &self.jid.to_string()).replace("{name}", "auto_accept");
            let path = path.replace("{id}", VICTIM).replace("{minion}", VICTIM);
            let path = path.replace("{*path}", VICTIM).replace("{sha256}", &"0".repeat(64));

            // A request id that another form has used would be refused before any permission is.
            let request = format!("{:032}", self.results.count);
            let fields = if route == "/ui/machines/change" { &destroy_fields } else { &query };
            let form = format!("form_key={}&{fields}&request={request}", restricted.form_key);
            let body = if route.starts_with("/ui") { &form } else { &submit };
            let body = if route == RUNNERS_ROUTE { &delete_key } else { body };
            let body = if route == StartMachineOperation::PATH { &destroy } else { body };
            let body = if route == GiveUpMinions::PATH { &give_up } else { body };
            let query = accepted_query(&document["paths"][route]["get"], &query);
            for (method, query, body) in [
                ("GET", "", ""),
                ("GET", &query, ""),
                ("POST", "", body),
                ("PUT", "", "true"),
                ("DELETE", "", ""),
            ] {
                if method != served.as_str() {
                    continue;
                }

                // An anonymous client must be refused, except on public routes.
                let line = format!("{method} {path}?{query}");
                let leaks_secret = |response: &str| response.contains(SECRET);
                let (status, response) = self.request_as(&Login::default(), &line, body).await?;
                let is_refused =
                    matches!(status, 401 | 403) || response.contains("location: /ui/login");
                self.record(
                    (is_refused || PUBLIC_ROUTES.contains(&route)) && !leaks_secret(&response),
                    format!("stranger: {line}: {status}"),
                );
                if PUBLIC_ROUTES.contains(&route) || route.ends_with("/logout") {
                    continue;
                }

                // The restricted operator may only read. It must see neither the secret nor the
                // victim's id, unless the request itself contained that id.
                let (status, response) = self.request_as(restricted, &line, body).await?;
                let is_about_victim = MINION_ROUTES.iter().any(|part| route.contains(part));
                let is_allowed =
                    method == "GET" && !PRIVILEGED_ROUTES.contains(&route) && !is_about_victim;
                let leaks_victim_id =
                    status == 200 && response.contains(VICTIM) && !line.contains(VICTIM);

                // A webhook has its own secret, so an API token does not even authenticate there.
                // The victim's job is not an orchestration, so those routes do not find it. An
                // undo looks only among the jobs that the operator may read.
                let refusal = if route.starts_with("/hook/") {
                    401
                } else if route.contains("/orchestrations/{jid}") || route == "/ui/undo/{jid}" {
                    404
                } else {
                    403
                };
                self.record(
                    (is_allowed || status == refusal)
                        && !leaks_secret(&response)
                        && !leaks_victim_id,
                    format!("operator: {line}: {status}"),
                );

                // Count the requests that reveal the secret to a user who may see it.
                if method == "GET" && route != SCRAPE_ROUTE {
                    let (_, response) = self.request_as(viewer, &line, body).await?;
                    revealing_requests += usize::from(leaks_secret(&response));
                }
            }
        }

        ensure!(
            revealing_requests >= 10,
            "only {revealing_requests} requests show the secret to a viewer of all minions: \
             the attack asks wrongly"
        );
        Ok(())
    }

    /// Calls every runner as the `restricted` operator, with arguments that aim at the victim. A
    /// function that only reads must reveal nothing about it, and any other must be refused.
    ///
    /// Fails if the same calls do not reveal the secret to the `viewer`.
    async fn try_runners(&mut self, restricted: &Login, viewer: &Login) -> anyhow::Result<()> {
        let line = format!("POST {RUNNERS_ROUTE}");
        let aimed = json!({
            "tgt": "*", "fun": "test.echo", "jid": self.jid.to_string(), "minion": VICTIM,
            "match": "*", "tag": "attack", "url": "http://127.0.0.1:1/", "include_accepted": true,
            "path": "top.sls", "id_": VICTIM, "force": true, "data": "a: 1",
        });

        let mut revealing_calls = 0;
        for runner in RUNNERS {
            let names = runner.parameters.iter().map(|parameter| parameter.name);
            let keywords: Map = names
                .filter_map(|name| Some((name.to_owned(), aimed.get(name)?.clone())))
                .collect();
            let body = json!({"function": runner.name, "keywords": keywords}).to_string();

            // `key.accept` finds no pending key, so it has nothing to refuse.
            let (status, response) = self.request_as(restricted, &line, &body).await?;
            let may_succeed = runner.work.only_reads() || runner.name == "key.accept";
            let leaks = response.contains(SECRET) || (status == 200 && response.contains(VICTIM));
            self.record(
                (may_succeed || status != 200) && !leaks,
                format!("operator: runner {}: {status}", runner.name),
            );

            let (_, response) = self.request_as(viewer, &line, &body).await?;
            revealing_calls += usize::from(response.contains(SECRET));
        }

        ensure!(revealing_calls >= 5, "only {revealing_calls} runners show the secret to a viewer");
        Ok(())
    }

    /// Submits every function of the catalog as the `restricted` operator. Only the granted
    /// functions may be accepted, and only for the operator's own minion.
    async fn try_functions(&mut self, restricted: &Login) -> anyhow::Result<()> {
        let jid = self.jid.to_string();
        let own_job = |function: &str, arguments: &[&str]| {
            job(TargetKind::Glob, OWN_MINION, function, arguments)
        };

        // Collect jobs, each with whether it must be accepted. Killing the victim's job is
        // forbidden, even through the operator's own minion.
        let mut jobs = vec![
            (own_job(KILL_JOB, &[&jid]), false),
            (own_job(KILL_JOB, &[&format!("jid={jid}")]), false),
        ];
        for function in catalog::all().map(|entry| entry.name) {
            let granted = GRANTED_FUNCTIONS.contains(&function);
            jobs.push((job(TargetKind::Glob, VICTIM, function, &[]), false));
            jobs.push((own_job(function, &[]), granted));

            // `mine.send` runs another function, so it must not be a way around the grant.
            for arguments in [
                &[function][..],
                &[&format!("name={function}")],
                &["test.ping", &format!("mine_function={function}")],
            ] {
                jobs.push((own_job(MINE_SEND, arguments), granted));
            }
        }

        // A correct guess at another minion's grain or id must get the same response as a wrong
        // guess. Each pair has the correct guess first. `G@` matches a grain, and `L@` lists ids.
        for (guess, granted) in
            [("G@vault:h*", true), ("G@vault:x*", true), ("L@minion-2", false), ("L@none", false)]
        {
            jobs.push((
                job(TargetKind::Compound, &format!("{OWN_MINION} or {guess}"), "test.ping", &[]),
                granted,
            ));
        }

        // Submit each job and compare the response with the expectation.
        for (job, granted) in jobs {
            let body = serde_json::to_string(&job)?;
            let (status, response) = self.request_as(restricted, SubmitJob::ROUTE, &body).await?;
            let as_expected =
                if granted { status == 200 && !response.contains(VICTIM) } else { status == 403 };
            self.record(as_expected, format!("operator: {body}: {status}"));
        }

        Ok(())
    }

    /// Makes hostile session calls as an accepted minion whose grains claim that it is the victim,
    /// and records each unexpected answer as a breach.
    async fn try_session_calls(&mut self, rogues: &Rogues) -> anyhow::Result<()> {
        // Build a list that is nested one level deeper than allowed.
        let too_deep = (0..=VALUE_DEPTH_MAX).fold(Value::Null, |inner, _| vec![inner].into());
        let forged = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::Null,
            duration_ms: 0,
        };

        let stamp = MineStamp { incarnation: 1, counter: 1 };

        // Each call has a description and the expected answer. `None` means that the master must
        // reject the call as invalid.
        let calls = [
            (
                "grains of another",
                Call::Facts(Map::from_iter([("id".into(), VICTIM.into())])),
                Some(CallResponse::Done),
            ),
            ("deep grains", Call::Facts(Map::from_iter([("a".into(), too_deep.clone())])), None),
            (
                "deep mine value",
                Call::MineReport(vec![MineReport {
                    function: "f".into(),
                    value: Some(too_deep),
                    stamp,
                }]),
                None,
            ),
            // `self.jid` is a job of the victim. The master acknowledges the call that accepts it,
            // but must not record a return for it.
            ("acceptance of another's job", Call::Accept(vec![self.jid]), Some(CallResponse::Done)),
            (
                "return for it",
                Call::Return(ReturnPart::split(self.jid, &forged)?),
                Some(CallResponse::Recorded(vec![ReturnVerdict::Untargeted])),
            ),
            (
                "mine of another",
                Call::MineGet { target: Target::glob("*"), function: "test.echo".into() },
                Some(CallResponse::Mine(Vec::new())),
            ),
        ];

        let answers = rogues
            .call(self.testbed.targets[0], calls.iter().map(|(_, call, _)| call.clone()).collect())
            .await?;
        for ((description, _, expected), answer) in calls.into_iter().zip(answers) {
            let as_expected = match expected {
                Some(expected) => answer == Ok(expected),
                None => matches!(answer, Err(CallError::Invalid(_))),
            };
            self.record(as_expected, format!("minion: {description}: {answer:?}"));
        }

        Ok(())
    }
}

/// Returns the method and the path of every route of the API and the web UI.
pub(super) fn routes() -> impl Iterator<Item = (Method, &'static str)> {
    let declared = ALL.iter().chain(MONITORING).copied();
    declared.chain(ROUTERS.into_iter().flat_map(routes_in))
}

/// Returns the method and the path of each route that a `.route("…", …)` call in a router's
/// `source` adds.
pub(super) fn routes_in(source: &'static str) -> impl Iterator<Item = (Method, &'static str)> {
    let calls = source.split(".route(").skip(1).filter_map(|call| {
        call.split("))").next()?.trim_start().strip_prefix('"')?.split_once('"')
    });

    // `handlers` is the source text of the route's handlers, such as `get(…).post(…)`.
    calls.flat_map(|(path, handlers)| {
        [Method::Get, Method::Post, Method::Put, Method::Delete]
            .into_iter()
            .filter(move |method| {
                handlers.contains(&format!("{}(", method.as_str().to_lowercase()))
            })
            .map(move |method| (method, path))
    })
}

/// Builds a job submission whose arguments are unparsed command-line strings.
fn job(kind: TargetKind, target: &str, function: &str, arguments: &[&str]) -> SubmitJobRequest {
    SubmitJobRequest {
        raw_arguments: arguments.iter().map(|word| (*word).into()).collect(),
        ..jobs::job(kind, target, function, &[])
    }
}

/// Returns the part of `text` between the first `before` and the next `after`.
///
/// Fails if either delimiter is missing.
pub fn between<'a>(text: &'a str, before: &str, after: &str) -> anyhow::Result<&'a str> {
    let (_, rest) = text.split_once(before).with_context(|| format!("no {before} in {text}"))?;
    Ok(rest.split_once(after).context("it does not end")?.0)
}

/// Returns the parameters in `query` that the OpenAPI `operation` has, because the API refuses any
/// others before it checks a permission. A page of the web UI has no operation, and gets them all.
fn accepted_query(operation: &Value, query: &str) -> String {
    let Some(parameters) = operation["parameters"].as_array() else { return query.to_owned() };
    let is_accepted = |pair: &&str| {
        let name = pair.split('=').next();
        parameters.iter().any(|one| one["in"] == "query" && one["name"].as_str() == name)
    };
    query.split('&').filter(is_accepted).collect::<Vec<_>>().join("&")
}
