//! Every route, function and call, tried by a stranger, by an operator of one minion and by a
//! hostile minion.
//!
//! The second minion of the fleet is given a secret: in a job, a grain and a mine value. The
//! attackers know its id, the jid and all names. Routes are read from the routers' source and
//! functions from their table, so a new one is attacked without being listed here; what an attacker
//! may have is listed here, so a new one is closed until a person says otherwise.

use super::operators::Speaker;
use super::rogues::Rogues;
use super::testbed::{Dice, Testbed};
use crate::real::{SETTLE, World, said};
use anyhow::{Context, ensure};
use saltern_lab::fleet::jobs;
use saltern_wire::api::Submit;
use saltern_wire::catalog;
use saltern_wire::function::{KILL_JOB, MINE_SEND};
use saltern_wire::job::{Outcome, OutcomeKind, Recorded, ReturnPart};
use saltern_wire::limits::VALUE_DEPTH_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::session::{Answer, Call, CallError};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Value};

const SECRET: &str = "hunter2";
const OWN: &str = "minion-1";
const VICTIM: &str = "minion-2";

const TABLE: &str = include_str!("../../../cluster/api/src/routes/table.rs");
const ROUTERS: [&str; 2] = [
    include_str!("../../../cluster/api/src/routes/mod.rs"),
    include_str!("../../../cluster/api/src/dashboard/mod.rs"),
];

/// What needs no token.
const OPEN: [&str; 7] =
    ["/", "/ui", "/ui/login", "/ui/asset/{name}", "/livez", "/readyz", "/v1/openapi.json"];

/// Proves itself by a join token and a signature, which `tests/real/security/join_port.rs` attacks.
const JOIN: &str = "/v1/cluster/join";

/// What only admins may read.
const ADMINS_READ: [&str; 4] = ["/v1/snapshot", "/v1/tokens", "/v1/audit", "/ui/keys/decide"];

/// What the small operator may run, on its own minion.
const GRANTED: [&str; 3] = ["test.ping", MINE_SEND, KILL_JOB];

/// What was tried.
#[derive(Debug, Default)]
pub struct Tried {
    /// Requests and calls.
    pub count: u64,
    /// Those that got what they must not.
    pub breaches: Vec<String>,
}

/// Headers and form field by which a request is authenticated.
#[derive(Default)]
pub(super) struct Login {
    pub(super) headers: String,
    pub(super) form_key: String,
}

impl Login {
    /// Creates a token with the name and options in `grant`, and signs in to the web UI with it.
    pub(super) async fn create(
        world: &World,
        testbed: &Testbed,
        speaker: &Speaker,
        dice: &mut Dice,
        grant: &str,
    ) -> anyhow::Result<Self> {
        let made = world.saltern(
            &[0],
            &["token", "create"].into_iter().chain(grant.split(' ')).collect::<Vec<_>>(),
        )?;
        ensure!(made.status.success(), "{}", said(&made));
        let token = String::from_utf8(made.stdout)?.trim().to_owned();

        let (_, answer) = Self::default()
            .ask(testbed, speaker, dice, "POST /ui/login", &format!("token={token}"))
            .await?;
        let cookie = between(&answer, "set-cookie: ", ";")?;
        let login = Self {
            headers: format!("\r\nAuthorization: Bearer {token}\r\nCookie: {cookie}"),
            ..Self::default()
        };

        let (_, page) = login.ask(testbed, speaker, dice, "GET /ui/jobs", "").await?;
        Ok(Self {
            form_key: between(between(&page, "name=\"form_key\"", ">")?, "value=\"", "\"")?.into(),
            ..login
        })
    }

    /// Waits out the limits of rates: a request that was not looked at proves nothing.
    async fn ask(
        &self,
        testbed: &Testbed,
        speaker: &Speaker,
        dice: &mut Dice,
        line: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        let head = format!("{line} HTTP/1.1\r\nContent-Type: application/json{}", self.headers);
        for _ in 0..100 {
            match speaker.ask(testbed.targets[0].api, &head, body, dice).await? {
                (429 | 503 | 504, _) => tokio::time::sleep(super::PAUSE).await,
                answer => return Ok(answer),
            }
        }
        anyhow::bail!("the master is too busy for {line}")
    }
}

struct Attack<'a> {
    testbed: &'a Testbed,
    speaker: &'a Speaker,
    dice: Dice,
    /// The victim's job with the secret.
    jid: JobId,
    tried: Tried,
}

/// Plants the secret and attacks. An error means that the attack could not be made, or could not
/// have found anything.
pub async fn attack(
    world: &World,
    testbed: &Testbed,
    speaker: &Speaker,
    rogues: &Rogues,
    dice: Dice,
) -> anyhow::Result<Tried> {
    let mut root = world.cluster.client(0);
    let mut plant = async |function: &str, words: &[&str]| {
        let view =
            jobs::run(&mut root, &job(TargetKind::Glob, VICTIM, function, words), SETTLE).await?;
        ensure!(view.returns.values().any(|view| view.success), "{view:?}");
        Ok(view.summary.jid)
    };

    plant("grains.setval", &["vault", SECRET]).await?;
    plant(MINE_SEND, &["test.echo", SECRET, &format!("allow_tgt={VICTIM}")]).await?;
    let jid = plant("test.echo", &[SECRET]).await?;
    let mut attack = Attack { testbed, speaker, dice, jid, tried: Tried::default() };
    let functions = GRANTED.map(|function| format!("--function {function}")).join(" ");
    let small =
        attack.sign_in(world, &format!("small --role operator --target {OWN} {functions}")).await?;
    let viewer = attack.sign_in(world, "viewer --role viewer").await?;
    attack.routes(&small, &viewer).await?;
    attack.functions(&small).await?;
    attack.calls(rogues).await?;
    Ok(attack.tried)
}

impl Attack<'_> {
    fn expect(&mut self, held: bool, what: String) {
        self.tried.count += 1;
        self.tried.breaches.extend((!held).then_some(what));
    }

    async fn ask(
        &mut self,
        login: &Login,
        line: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        login.ask(self.testbed, self.speaker, &mut self.dice, line, body).await
    }

    async fn sign_in(&mut self, world: &World, grant: &str) -> anyhow::Result<Login> {
        Login::create(world, self.testbed, self.speaker, &mut self.dice, grant).await
    }

    async fn routes(&mut self, small: &Login, viewer: &Login) -> anyhow::Result<()> {
        let query = format!(
            "minion={VICTIM}&target=*&kind=glob&function=test.echo&operation=kill&from=1.0"
        );

        let form = format!("form_key={}&{query}&request={}", small.form_key, "7".repeat(32));
        let submit = serde_json::to_string(&job(TargetKind::Glob, VICTIM, "test.ping", &[]))?;
        let mut telling = 0;
        for (route, handlers) in routes().filter(|(route, _)| *route != JOIN) {
            let path =
                route.replace("{jid}", &self.jid.to_string()).replace("{name}", "auto_accept");
            let path = path.replace("{id}", VICTIM).replace("{minion}", VICTIM);
            let body = if route.starts_with("/ui") { &form } else { &submit };
            for (method, query, body) in [
                ("GET", "", ""),
                ("GET", &query, ""),
                ("POST", "", body),
                ("PUT", "", "true"),
                ("DELETE", "", ""),
            ] {
                if !handlers.contains(&format!("{}(", method.to_lowercase())) {
                    continue;
                }

                let line = format!("{method} {path}?{query}");
                let tells = |answer: &str| answer.contains(SECRET);
                let (status, answer) = self.ask(&Login::default(), &line, body).await?;
                let is_refused =
                    matches!(status, 401 | 403) || answer.contains("location: /ui/login");
                self.expect(
                    (is_refused || OPEN.contains(&route)) && !tells(&answer),
                    format!("stranger: {line}: {status}"),
                );
                if OPEN.contains(&route) || route == "/ui/logout" {
                    continue;
                }

                let (status, answer) = self.ask(small, &line, body).await?;
                let may = method == "GET" && !ADMINS_READ.contains(&route);
                let names = status == 200 && answer.contains(VICTIM) && !line.contains(VICTIM);
                self.expect(
                    (may || status == 403) && !tells(&answer) && !names,
                    format!("operator: {line}: {status}"),
                );
                telling +=
                    usize::from(method == "GET" && tells(&self.ask(viewer, &line, body).await?.1));
            }
        }

        ensure!(
            telling >= 10,
            "only {telling} requests show the secret to a viewer of all minions: \
             the attack asks wrongly"
        );
        Ok(())
    }

    async fn functions(&mut self, small: &Login) -> anyhow::Result<()> {
        let jid = self.jid.to_string();
        let own = |function: &str, words: &[&str]| job(TargetKind::Glob, OWN, function, words);
        let mut jobs =
            vec![(own(KILL_JOB, &[&jid]), false), (own(KILL_JOB, &[&format!("jid={jid}")]), false)];
        for function in catalog::all().map(|entry| entry.name) {
            let granted = GRANTED.contains(&function);
            jobs.push((job(TargetKind::Glob, VICTIM, function, &[]), false));
            jobs.push((own(function, &[]), granted));

            for words in [
                &[function][..],
                &[&format!("name={function}")],
                &["test.ping", &format!("mine_function={function}")],
            ] {
                jobs.push((own(MINE_SEND, words), granted));
            }
        }

        // A right guess at another minion's grain, or at an id, has to look like a wrong one.
        for (guess, granted) in
            [("G@vault:h*", true), ("G@vault:x*", true), ("L@minion-2", false), ("L@none", false)]
        {
            jobs.push((
                job(TargetKind::Compound, &format!("{OWN} or {guess}"), "test.ping", &[]),
                granted,
            ));
        }

        for (job, granted) in jobs {
            let body = serde_json::to_string(&job)?;
            let (status, answer) = self.ask(small, "POST /v1/jobs", &body).await?;
            let held =
                if granted { status == 200 && !answer.contains(VICTIM) } else { status == 403 };
            self.expect(held, format!("operator: {body}: {status}"));
        }

        Ok(())
    }

    /// Every call of a session, by a minion whose grains say that it is the victim.
    async fn calls(&mut self, rogues: &Rogues) -> anyhow::Result<()> {
        let deep = (0..=VALUE_DEPTH_MAX).fold(Value::Null, |inner, _| vec![inner].into());
        let forged = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::Null,
            duration_ms: 0,
        };

        let stamp = MineStamp { incarnation: 1, counter: 1 };
        let calls = [
            (
                "grains of another",
                Call::Facts(Map::from_iter([("id".into(), VICTIM.into())])),
                Some(Answer::Done),
            ),
            ("deep grains", Call::Facts(Map::from_iter([("a".into(), deep.clone())])), None),
            (
                "deep mine value",
                Call::MineReport(vec![MineReport {
                    function: "f".into(),
                    value: Some(deep),
                    stamp,
                }]),
                None,
            ),
            ("acceptance of another's job", Call::Accept(vec![self.jid]), Some(Answer::Done)),
            (
                "return for it",
                Call::Return(ReturnPart::split(self.jid, &forged)?),
                Some(Answer::Recorded(vec![Recorded::Untargeted])),
            ),
            (
                "mine of another",
                Call::MineGet { target: Target::glob("*"), function: "test.echo".into() },
                Some(Answer::Mine(Vec::new())),
            ),
        ];

        let answers = rogues
            .call(self.testbed.targets[0], calls.iter().map(|(_, call, _)| call.clone()).collect())
            .await?;
        for ((what, _, expected), answer) in calls.into_iter().zip(answers) {
            let held = expected.map_or(matches!(answer, Err(CallError::Invalid(_))), |expected| {
                answer == Ok(expected)
            });
            self.expect(held, format!("minion: {what}: {answer:?}"));
        }

        Ok(())
    }
}

/// Each path, with the text that names its handlers: `get(…).post(…)`.
pub(super) fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = TABLE
        .split("Route::")
        .skip(1)
        .filter_map(|row| Some((row.split('"').nth(1)?, row.split('"').next()?)));
    rows.chain(ROUTERS.into_iter().flat_map(routes_in))
}

/// The same for the calls of `.route(…)` in the source of one router.
pub(super) fn routes_in(
    source: &'static str,
) -> impl Iterator<Item = (&'static str, &'static str)> {
    let calls = source.split(".route(").skip(1);
    calls
        .filter_map(|call| call.split("))").next()?.trim_start().strip_prefix('"')?.split_once('"'))
}

fn job(kind: TargetKind, target: &str, function: &str, words: &[&str]) -> Submit {
    Submit {
        raw_arguments: words.iter().map(|word| (*word).into()).collect(),
        ..jobs::job(kind, target, function, &[])
    }
}

/// What stands in `text` between these two.
pub fn between<'a>(text: &'a str, before: &str, after: &str) -> anyhow::Result<&'a str> {
    let (_, rest) = text.split_once(before).with_context(|| format!("no {before} in {text}"))?;
    Ok(rest.split_once(after).context("it does not end")?.0)
}
