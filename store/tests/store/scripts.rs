//! Golden script tests. Each script runs on both engines at once. The two outputs are compared with
//! each other and with the files in `tests/scripts`.
//!
//! [`ScriptRunner::run_line`] interprets a script's lines. Every command accepts `request=N` to set
//! a request id, and `as=NAME` to run as that admin, or with `operator=true` as that operator.
//! With `bearer=true`, it runs with the token that `api_token` has created.
//! `pass SECONDS` advances the clock, and `lead SECONDS` does so with one tick per second, as a
//! leader would. Scripts refer to jobs and tokens by name.

use crate::access::{bearer, create_token};
use crate::world::{
    TestReplica, TestStorage, bootstrap, ca, digest, fingerprint, identity, job, master_list,
    minion_id, outcome, public_key, report_grains, report_mine, return_parts, set_setting, sign,
    test_data_path,
};
use crate::{rollouts, runner_jobs};
use goldenscript::{ArgumentConsumer, Context};
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_model::automation::orchestration::{ALL_STATES, ControlRequest};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::runner::{NewKey, RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{self, AutomationId, Counts, Step};
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy};
use saltern_model::environment::Advance;
use saltern_model::freeze::name_some;
use saltern_model::key::KeyRecord;
use saltern_model::stock::StockKey;
use saltern_store::AppliedEntry;
use saltern_store::command::{
    AutomationCommand, Command, Effect, FilesCommand, FreezeAction, FreezeCommand, JobCommand,
    KeyCommand, MasterCommand, MineAffirmation, MineCommand, Reply, SecretCommand,
};
use saltern_store::secret::DrawnSecret;
use saltern_wire::crypto::Signed;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::freeze::Freeze;
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart};
use saltern_wire::master::MasterState;
use saltern_wire::mine::MineStamp;
use saltern_wire::runner::{Control, RunnerCall};
use saltern_wire::{JobId, LogicalTime, Map, MasterId, Ordinal, RequestId, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

type Fallible<T> = Result<T, Box<dyn Error>>;

/// The state of one running test script: a replica on each storage engine, and the names that the
/// script has given to its jobs.
struct ScriptRunner {
    replicas: [TestReplica; 2],
    _storages: [TestStorage; 2],
    jobs: BTreeMap<String, JobId>,
    /// The time at which the script began. Times are printed relative to it.
    start_time: LogicalTime,
}

impl ScriptRunner {
    fn new() -> Self {
        let storages = TestStorage::both();
        let pair = [TestReplica::new(&storages[0]), TestReplica::new(&storages[1])];
        let begin = pair[0].now;
        Self { replicas: pair, _storages: storages, jobs: BTreeMap::new(), start_time: begin }
    }

    /// Applies `command` to the in-memory and the RocksDB replica, asserts that they agree, and
    /// returns the text to print. `request` is the byte that fills the optional request id.
    fn apply(&mut self, actor: Option<&Actor>, request: Option<u8>, command: &Command) -> String {
        let request = request.map(|number| RequestId::from_bytes([number; 16]));
        let entries = self.replicas.each_mut().map(|replica| {
            let item = replica.entry_as(actor.cloned(), request, command.clone());
            replica.tables.apply(&[item]).unwrap().remove(0)
        });
        let [first, second] = entries.map(|entry| self.format_entry(&entry));
        assert_eq!(first, second, "memory and rocks differ");
        first
    }

    fn format_entry(&self, entry: &AppliedEntry) -> String {
        let mut out = String::new();
        match &entry.applied {
            Ok(reply) => writeln!(out, "ok: {}", self.format_reply(reply)),
            Err(refused) => writeln!(out, "refused: {refused}"),
        }
        .unwrap();
        for effect in &entry.effects {
            writeln!(out, "  {}", self.format_effect(effect)).unwrap();
        }
        out
    }

    fn format_reply(&self, reply: &Reply) -> String {
        match reply {
            Reply::Claimed(verdicts) => format!("claimed {verdicts:?}"),
            Reply::Done | Reply::Freezes(_) | Reply::OpenWork(_) => "done".into(),
            Reply::Keys(keys) => {
                format!("keys [{}]", keys.iter().map(format_key).collect::<Vec<_>>().join(", "))
            }
            Reply::Opened { jid, minions } => {
                format!("opened {} for {minions:?}", self.job_name(*jid))
            }
            Reply::Recorded(verdicts) => format!("{verdicts:?}"),
            Reply::Sent { event, repeated } => format!("event {event}, repeated {repeated}"),
            Reply::Runner(ActionOutcome::Started(jid)) => {
                format!("started {}", self.job_name(*jid))
            }
            Reply::Runner(ActionOutcome::Returned { jid, value, .. }) => {
                format!("{} returned {}", self.job_name(*jid), value.decode_opaque_or_note())
            }
            Reply::Runner(ActionOutcome::Opened(jid)) => format!("opened {}", self.job_name(*jid)),
            Reply::Runner(ActionOutcome::Failed(reason)) => format!("failed: {reason}"),
            Reply::Runner(outcome) => format!("{outcome:?}"),
            Reply::Joined { master } => format!("master {master}"),
            Reply::Revoked(record) => format!("revoked {}", record.name),
            Reply::Token { expires } => {
                format!("until +{}s", expires.since(self.start_time).as_secs())
            }
        }
    }

    /// Formats `effect`, a notification that applying a command produced, as one line of a test
    /// script's output. An ordinal is a minion's number.
    fn format_effect(&self, effect: &Effect) -> String {
        match effect {
            Effect::Key { record, deleted: false } => format!("key {}", format_key(record)),
            Effect::Key { record, deleted: true } => format!("key {} is gone", format_key(record)),
            Effect::JobOpened { jid, .. } => format!("job {} is open", self.job_name(*jid)),
            Effect::ClockChanged => "clock changed".into(),
            Effect::JobAccepted { accepted } => {
                let all = accepted.iter().map(|(jid, ordinal)| {
                    format!("{} by {}", self.job_name(*jid), self.minion_name(*ordinal))
                });
                format!("accepted {}", all.collect::<Vec<_>>().join(", "))
            }
            Effect::Returned { record, .. } => {
                let record = record.as_ref().expect("scripts return no state runs").decode_opaque();
                format!(
                    "{} returned {} for {}",
                    record.minion,
                    record.outcome.value,
                    self.job_name(record.jid)
                )
            }
            Effect::Settled { jid, ordinal, progress } => {
                format!(
                    "{} is {progress:?} for {}",
                    self.minion_name(*ordinal),
                    self.job_name(*jid)
                )
            }
            Effect::Released { jid, ordinals } => {
                let names: Vec<_> =
                    ordinals.iter().map(|number| self.minion_name(Ordinal(number))).collect();
                format!("the turn of {} has come for {}", names.join(", "), self.job_name(*jid))
            }
            Effect::JobStatusChanged { jid, status, by } => {
                let by = by.as_deref().unwrap_or("its rule");
                format!(
                    "job {} by {by}: paused {}, ending {:?}",
                    self.job_name(*jid),
                    status.paused,
                    status.end_reason
                )
            }
            Effect::JobDone { jid } => format!("job {} is done", self.job_name(*jid)),
            Effect::Facts { minion } => format!("facts of {minion}"),
            Effect::Mine { minion, functions } => {
                format!("mine of {minion}: {}", functions.join(", "))
            }
            Effect::MasterList { master_list } => {
                let listed = master_list.decode_unverified().unwrap();
                let names: Vec<_> = listed
                    .masters
                    .iter()
                    .map(|master| format!("{}={}", master.id, master.name))
                    .collect();
                format!("master list {}.{}: {}", listed.generation, listed.version, names.join(" "))
            }
            Effect::Settings { changed } => {
                format!("settings {}", Value::Object(Map::from_iter(changed.iter().cloned())))
            }
            Effect::Files { tree, environment, commit, .. } => {
                let commit = commit.as_ref().map_or_else(|| "nothing".into(), |id| id.short());
                format!("{tree}/{environment} at {commit}")
            }
            Effect::Freeze { change, freeze, minions, .. } => {
                let names = self.replicas[0].tables.sorted_names(minions);
                format!("freeze of {} {} for {}", freeze.owner, change.as_str(), name_some(&names))
            }
            Effect::Event(event) => format!("event {} from {}", event.tag, event.origin),
            Effect::Automation { id } => format!("automation {id}"),
            Effect::SnapshotInstalled => "everything".into(),
        }
    }

    fn job_name(&self, jid: JobId) -> String {
        let named = self.jobs.iter().find(|(_, known)| **known == jid);
        named.map_or_else(|| jid.to_string(), |(name, _)| name.clone())
    }

    fn minion_name(&self, ordinal: Ordinal) -> String {
        self.replicas[0]
            .tables
            .name_of(ordinal)
            .map_or_else(|| format!("#{ordinal}"), |name| name.to_string())
    }

    /// Returns the ordinal (numeric id) of the minion `name`. A name such as `no.7` gives the
    /// ordinal directly.
    fn ordinal(&self, name: &str) -> Fallible<u32> {
        if let Some(number) = name.strip_prefix("no.") {
            return Ok(number.parse()?);
        }
        let ordinal = self.replicas[0].tables.key(&minion_id(name)).and_then(|key| key.ordinal);
        Ok(ordinal.ok_or_else(|| format!("{name} has no number"))?.0)
    }

    /// Returns the jid of the job that the script calls `name`. A name that was never opened gets a
    /// jid that is not in the tables.
    fn jid(&self, name: &str) -> JobId {
        let unknown = || JobId::mint(LogicalTime::from_unix_micros(1), name.len() as u64);
        self.jobs.get(name).copied().unwrap_or_else(unknown)
    }

    /// Parses a line of a test script into a command. Returns `None` if `verb` is not a command,
    /// and so may be a query.
    ///
    /// The option `key=N` selects one of several test keys for a name. A mine stamp is written
    /// `INCARNATION.COUNTER`.
    fn parse_command(
        &mut self,
        verb: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Fallible<Option<Command>> {
        let command = match verb {
            "tick" => Command::Tick,
            "submit" => {
                let number = args.take_key("key").unwrap_or("0").parse()?;
                let name = next_arg(args)?;
                Command::Key(KeyCommand::Submit {
                    minion: minion_id(name),
                    public_key: public_key(name, number),
                    source: None,
                })
            }
            "accept" | "reject" | "delete" => {
                let number: u8 = args.take_key("key").unwrap_or("0").parse()?;
                let names = remaining_args(args);
                let keys = names
                    .iter()
                    .map(|name| (minion_id(name), public_key(name, number).fingerprint()))
                    .collect();
                let by = "ops".into();
                Command::Key(match verb {
                    "accept" => KeyCommand::Accept { keys, by },
                    "reject" => KeyCommand::Reject { keys, by },
                    _ => KeyCommand::Delete { keys, by, whole_minions: false },
                })
            }
            "facts" => {
                let incarnation = args.take_key("incarnation").unwrap_or("1").parse()?;
                let os = args.take_key("os").unwrap_or("debian");
                report_grains(next_arg(args)?, incarnation, os)
            }
            "open" => self.parse_open(args)?,
            "pause" | "resume" => Command::Job(JobCommand::Pause {
                jid: self.jid(next_arg(args)?),
                paused: verb == "pause",
                by: "ops".into(),
            }),
            "end" => {
                Command::Job(JobCommand::End { jid: self.jid(next_arg(args)?), by: "ops".into() })
            }

            // `take JOB MINION…`: the minions accept the job. The verb `accept` is for keys.
            "take" => {
                let jid = self.jid(next_arg(args)?);
                let names = remaining_args(args);
                let accepted = names.iter().map(|name| Ok((jid, Ordinal(self.ordinal(name)?))));
                Command::Job(JobCommand::Accept { accepted: accepted.collect::<Fallible<_>>()? })
            }
            "return" => self.parse_return(args)?,
            // `mine MINION FUNCTION=VALUE` reports a value. Without a value it deletes one.
            "mine" => {
                let stamp =
                    args.take_key("stamp").unwrap_or("1.1").split_once('.').ok_or("stamp=I.C")?;
                let stamp = (stamp.0.parse()?, stamp.1.parse()?);
                let ordinal = self.ordinal(next_arg(args)?)?;
                match args.next_key() {
                    Some((function, value)) => {
                        report_mine(ordinal, function, Some(value.into()), stamp)
                    }
                    None => report_mine(ordinal, next_arg(args)?, None, stamp),
                }
            }

            // `affirm MINION FUNCTION` confirms that the mine value with the stamp `held` is still
            // current, and gives it a new stamp.
            "affirm" => {
                let mut stamp = |name| -> Fallible<MineStamp> {
                    let (incarnation, counter) =
                        args.take_key(name).unwrap_or("1.1").split_once('.').ok_or("I.C")?;
                    Ok(MineStamp { incarnation: incarnation.parse()?, counter: counter.parse()? })
                };
                let held = stamp("held")?;
                let stamp = stamp("stamp")?;
                let minion = Ordinal(self.ordinal(next_arg(args)?)?);
                let function = next_arg(args)?.to_owned();
                let affirmed = vec![MineAffirmation { minion, function, held, stamp }];
                Command::Mine(MineCommand::Affirm { affirmed })
            }
            // `freeze MINION…` takes `reason`, and `for` in seconds. `unfreeze` takes `force`.
            "freeze" | "unfreeze" => {
                let action = if verb == "freeze" {
                    let seconds = args.take_key("for").map(str::parse::<u64>).transpose()?;
                    let reason = args.take_key("reason").unwrap_or("repair").into();
                    FreezeAction::Freeze {
                        reason,
                        duration_ms: seconds.map(|count| count * 1000),
                        automatic: false,
                    }
                } else {
                    FreezeAction::Unfreeze { force: args.take_key("force").is_some() }
                };
                let names = remaining_args(args);
                let minions =
                    names.iter().map(|name| self.ordinal(name)).collect::<Fallible<_>>()?;
                Command::Freeze(FreezeCommand { minions, target: names.join(","), action })
            }
            "publish" => self.parse_publish(args)?,
            // `stale ENVIRONMENT KIND SOURCE=REASON…` replaces the stale sources of one kind.
            "stale" => {
                let environment = Environment::new(next_arg(args)?)?;
                let kind = source_kind(next_arg(args)?)?;
                let mut reasons = BTreeMap::new();
                while let Some((source, reason)) = args.next_key() {
                    reasons.insert(source.to_owned(), reason.to_owned());
                }
                let tree = TreeKind::Files;
                let missing = BTreeMap::new();
                Command::Files(FilesCommand::SetStale { tree, environment, kind, reasons, missing })
            }
            "bootstrap" => bootstrap(),
            // `token SECRET` creates a join token for new masters. `ttl` is in seconds.
            "token" => {
                let ttl = args.take_key("ttl").unwrap_or("600");
                let uses = args.take_key("uses").unwrap_or("1");
                let ttl_ms = ttl.parse::<u64>()? * 1000;
                let uses = uses.parse()?;
                Command::Master(MasterCommand::Token {
                    secret_hash: hash(next_arg(args)?),
                    ttl_ms,
                    uses,
                })
            }
            // The first master announces a new state secret (the key that the masters share) for
            // the given epoch.
            "draw" => {
                let epoch = next_arg(args)?.parse()?;
                let listed = self.replicas[0]
                    .tables
                    .master_list()
                    .ok_or("there is no cluster")?
                    .decode_unverified()?;
                let drawer = &listed.masters[0];
                let drawn = DrawnSecret::new(
                    epoch,
                    vec![7],
                    &listed,
                    drawer.id,
                    &identity(&drawer.name, 0),
                );
                Command::Secret(SecretCommand::Draw(drawn))
            }

            // `rotate EPOCH` activates the secret that `draw` announced.
            "rotate" => Command::Secret(SecretCommand::Rotate {
                epoch: next_arg(args)?.parse()?,
                secret_check: vec![7],
            }),
            "join" => {
                let number = args.take_key("key").unwrap_or("0").parse()?;
                let secret_hash = hash(next_arg(args)?);
                let name = next_arg(args)?;
                let public_key = public_key(name, number);
                Command::Master(MasterCommand::Join { secret_hash, name: name.into(), public_key })
            }

            // `rejoin OLD_ID NAME` gives a new id to a master that has lost its data.
            "rejoin" => {
                let number = args.take_key("key").unwrap_or("0").parse()?;
                let former_id = MasterId(next_arg(args)?.parse()?);
                let name = next_arg(args)?;
                let public_key = public_key(name, number);
                Command::Master(MasterCommand::Rejoin { former_id, name: name.into(), public_key })
            }
            // A new master list of `ID=NAME` pairs. With `forged`, the CA has not signed it.
            "directory" => {
                let version = args.take_key("version").ok_or("version=N")?.parse()?;
                let generation = args.take_key("generation").unwrap_or("1").parse()?;
                let forged = args.take_key("forged").is_some();
                let joining = args.take_key("joining").map(str::parse::<u64>).transpose()?;
                let mut masters: Vec<(u64, String)> = Vec::new();
                while let Some((id, name)) = args.next_key() {
                    masters.push((id.parse()?, name.into()));
                }

                let masters: Vec<(u64, &str)> =
                    masters.iter().map(|(id, name)| (*id, name.as_str())).collect();
                let mut master_list = master_list(generation, version, &masters);
                if let Some(joining) = joining {
                    let mut listed = master_list.decode_unverified()?;
                    for master in listed.masters.iter_mut().filter(|master| master.id.0 == joining)
                    {
                        master.state = MasterState::Joining;
                    }
                    master_list = Signed::new(&listed, &ca());
                }

                if forged {
                    let stranger = saltern_wire::crypto::Identity::from_seed([66; 32]);
                    assert_ne!(stranger.public_key(), ca().public_key());
                    master_list = Signed::new(&master_list.decode_unverified()?, &stranger);
                }

                Command::Master(MasterCommand::MasterList { master_list })
            }

            // `set NAME VALUE` changes a setting. A value that is not JSON is taken as a string.
            "set" => {
                let name = next_arg(args)?;
                let value = next_arg(args)?;
                set_setting(name, serde_json::from_str(value).unwrap_or_else(|_| value.into()))
            }

            // `api_token NAME TARGET` may call the runners `shop.*`, and ping the target.
            "api_token" => {
                let name = next_arg(args)?;
                let grant = Grant {
                    runners: vec!["shop.*".into()],
                    functions: vec!["test.ping".into()],
                    targets: vec![next_arg(args)?.into()],
                    ..Grant::from_role(Role::Operator)
                };
                create_token(1, name, grant, 60_000)
            }
            // `rollout NAME MINION…` has one wave for each minion, and needs approvals.
            "rollout" => {
                let id = self.named_jid(next_arg(args)?);
                rollouts::start_with_approvals(id, &self.parse_ordinals(args)?)
            }
            // `wave ROLLOUT JOB MINION…` opens a wave's job, and `pass_check ROLLOUT` follows it.
            "wave" | "pass_check" => {
                let id = self.jid(next_arg(args)?);
                let job = if verb == "wave" { Some(self.parse_job(args)?) } else { None };
                rollouts::advance(&self.replicas[0], id, job)
            }
            _ => return Ok(self.parse_automation(verb, args)?.map(Command::Automation)),
        };

        Ok(Some(command))
    }

    /// Parses a command on automations, or returns `None` if `verb` is none.
    fn parse_automation(
        &mut self,
        verb: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Fallible<Option<AutomationCommand>> {
        Ok(Some(match verb {
            // `define RULE…` replaces all rules. It takes `based_on`.
            "define" => {
                let based_on = args.take_key("based_on").map(str::parse).transpose()?;
                let names = remaining_args(args);
                let rules: Value = names.iter().map(|name| json!({ (*name): "a.sls" })).collect();
                let definitions = automation::parse(&json!({ "reactor": rules }))?;
                AutomationCommand::Push { definitions, based_on }
            }
            "pause_rule" | "resume_rule" => AutomationCommand::SetPaused {
                id: AutomationId(next_arg(args)?.into()),
                paused: verb == "pause_rule",
            },
            // `step` takes `version`, and the arguments of a reaction.
            "step" => {
                let version = args.take_key("version").ok_or("version=N")?.parse()?;
                let decision = self.parse_reaction(args)?;
                AutomationCommand::Step(Step {
                    id: decision.cause.rule.clone(),
                    version,
                    cursor: decision.cause.event,
                    memory: BTreeMap::new(),
                    decisions: vec![decision],
                    workflow: None,
                })
            }
            "retry" => {
                let Decision { cause, actions, .. } = self.parse_reaction(args)?;
                AutomationCommand::Retry { id: cause.rule.clone(), cause, actions }
            }
            // `call NAME FUNCTION` starts a runner. Its id has a name, like that of a job.
            "call" => {
                let jid = self.named_jid(next_arg(args)?);
                let call = RunnerCall { function: next_arg(args)?.into(), ..RunnerCall::default() };
                AutomationCommand::Run(RunnerAction { jid, call, work: RunnerWork::Start })
            }
            // `runner_job CALL JOB MINION…` takes an outdated `version`. With `of=ROLLOUT`, the job
            // claims to be a wave of that rollout.
            "runner_job" => {
                let version = args.take_key("version").map(str::parse::<u64>).transpose()?;
                let owner = args.take_key("of").map(|name| self.jid(name));
                let owner = owner.and_then(|id| self.replicas[0].tables.workflow(id));
                let cause = owner.map(|owner| owner.cause("wave"));

                let call = self.jid(next_arg(args)?);
                let job = Job { cause, ..self.parse_job(args)? };
                let step = runner_jobs::job_step(&self.replicas[0], call, &job);
                AutomationCommand::Step(Step { version: version.unwrap_or(step.version), ..step })
            }
            // `finish CALL` ends a runner call.
            "finish" => {
                let id = AutomationId::of_runner(self.jid(next_arg(args)?));
                let finish = Action::FinishRunner(Ok(json!(true).into()));
                AutomationCommand::Step(runner_jobs::step(&self.replicas[0], id, finish))
            }
            // `clear_mine NAME MINION…` takes `function`. Without a minion, it has no target.
            "clear_mine" => {
                let function = args.take_key("function").map(str::to_owned);
                let jid = self.named_jid(next_arg(args)?);
                let mut minions = Vec::new();
                for name in remaining_args(args) {
                    minions.push(Ordinal(self.ordinal(name)?));
                }

                let minions = Some(minions).filter(|minions| !minions.is_empty());
                let work = RunnerWork::ClearMine { minions, function };
                let call =
                    RunnerCall { function: "cache.clear_mine".into(), ..RunnerCall::default() };
                AutomationCommand::Run(RunnerAction { jid, call, work })
            }
            _ => return Ok(self.parse_runner(verb, args)?.map(AutomationCommand::Run)),
        }))
    }

    /// Parses a call of the runner function `verb`. Returns `None` if `verb` names no such
    /// function.
    fn parse_runner(
        &mut self,
        verb: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> Fallible<Option<RunnerAction>> {
        let (module, work) = match verb {
            // `gen_accept MINION KEY NAME` takes `force=true` to replace the minion's present key.
            "gen_accept" => {
                let is_forced = args.take_key("force").is_some();
                let minion = minion_id(next_arg(args)?);
                let key = StockKey(next_arg(args)?.into());
                let present = self.replicas[0].tables.key(&minion).filter(|_| is_forced);
                let replaces = present.map(|present| present.fingerprint());
                ("key", RunnerWork::AcceptNewKey(Box::new(NewKey { minion, key, replaces })))
            }
            // `orchestrate NAME` starts an orchestration.
            "orchestrate" => ("state", crate::orchestrations::start_work()),
            // `soft_kill ORCHESTRATION NAME` ends it before its next state.
            "soft_kill" => {
                let request = ControlRequest {
                    jid: self.named_jid(next_arg(args)?),
                    control: Control::SoftKill,
                    state_id: ALL_STATES.into(),
                    duration_seconds: None,
                };
                ("state", RunnerWork::Control(Box::new(request)))
            }
            _ => return Ok(None),
        };

        let call = RunnerCall { function: format!("{module}.{verb}"), ..RunnerCall::default() };
        Ok(Some(RunnerAction { jid: self.named_jid(next_arg(args)?), call, work }))
    }

    /// Parses `RULE event=N JOB MINION…` into a reaction that opens one job.
    fn parse_reaction(&mut self, args: &mut ArgumentConsumer<'_>) -> Fallible<Decision> {
        let revision = args.take_key("event").ok_or("event=N")?.parse()?;
        let rule = AutomationId(next_arg(args)?.into());
        let event = Cursor { revision, position: 0 };
        let cause = Cause {
            tag: rule.0.clone(),
            rule,
            event,
            earlier_rules: Vec::new(),
            calls: Vec::new(),
            due_ms: None,
            metadata: None,
            step: None,
            payer: None,
        };

        let job = sign(&Job { cause: Some(cause.clone()), ..self.parse_job(args)? });

        let source = ActionSource {
            file: "a.sls".into(),
            id: Some("ping".into()),
            ..ActionSource::default()
        };
        let actions = vec![(source, Action::OpenJob { job, batch: None })];
        Ok(Decision { cause, skipped: None, actions, occurrences: None })
    }

    /// Parses `JOB MINION…` into a job without a cause.
    fn parse_job(&mut self, args: &mut ArgumentConsumer<'_>) -> Fallible<Job> {
        let jid = self.named_jid(next_arg(args)?);
        Ok(Job { jid, ..job(self.replicas[0].now, 1, &self.parse_ordinals(args)?, 60_000) })
    }

    /// Parses `MINION…` into ordinals.
    fn parse_ordinals(&self, args: &mut ArgumentConsumer<'_>) -> Fallible<Vec<u32>> {
        remaining_args(args).iter().map(|name| self.ordinal(name)).collect()
    }

    /// Returns the jid that the script calls `name`. A name that is used again keeps its first jid.
    fn named_jid(&mut self, name: &str) -> JobId {
        let new_jid = JobId::mint(self.replicas[0].now, self.jobs.len() as u64 + 1);
        *self.jobs.entry(name.into()).or_insert(new_jid)
    }

    /// Parses `publish ENVIRONMENT KIND…` into the command that gives an environment of the state
    /// tree one source of each kind. Without a kind, the command removes the environment.
    fn parse_publish(&self, args: &mut ArgumentConsumer<'_>) -> Fallible<Command> {
        let tree = TreeKind::Files;
        let environment = Environment::new(next_arg(args)?)?;
        let record = self.replicas[0].tables.environment(tree, &environment);
        let previous = record.map(|record| record.newest().version);

        let commit = ObjectId([1; 20]);
        let mut sources = Vec::new();
        for (rank, name) in (0..).zip(remaining_args(args)) {
            sources.push(Source {
                kind: source_kind(name)?,
                name: name.into(),
                rank,
                layer: commit,
                commit: None,
                master: None,
                top_file: None,
            });
        }
        if sources.is_empty() {
            let previous = previous.ok_or("there is no such environment")?;
            return Ok(Command::Files(FilesCommand::Remove { tree, environment, previous }));
        }

        let advance = Advance {
            tree,
            environment,
            previous,
            commit,
            sources,
            subject: "a change".into(),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores: None,
            replaces: None,
        };
        let held_until = self.replicas[0].now.plus(Duration::from_secs(30));
        let holders = vec![MasterId(1)];
        Ok(Command::Files(FilesCommand::Advance { advance, holders, held_until }))
    }

    /// Parses `open JOB MINION…` into the command that opens a job. The options are `ttl` in
    /// seconds, `foreign` (for another cluster), and `batch` with `wait` and `failhard`.
    fn parse_open(&mut self, args: &mut ArgumentConsumer<'_>) -> Fallible<Command> {
        let ttl: u64 = args.take_key("ttl").unwrap_or("60").parse()?;
        let foreign = args.take_key("foreign").is_some();

        let batch_policy = match args.take_key("batch") {
            None => None,
            Some(size) => Some(BatchPolicy {
                size: size.parse()?,
                wait_ms: args.take_key("wait").unwrap_or("0").parse::<u64>()? * 1000,
                failhard: args.take_key("failhard").is_some(),
                slot_timeout_ms: ttl * 1000,
                ordered: false,
            }),
        };

        let name = next_arg(args)?;
        let ordinals = remaining_args(args)
            .iter()
            .map(|name| self.ordinal(name))
            .collect::<Fallible<Vec<_>>>()?;
        let job_ttl_ms = if batch_policy.is_some() { BATCH_DURATION_MS_MAX } else { ttl * 1000 };
        let mut new_job = job(self.replicas[0].now, 1, &ordinals, job_ttl_ms);
        new_job.batched = batch_policy.is_some();
        if foreign {
            new_job.cluster = saltern_wire::ClusterId::from_bytes([8; 16]);
        }

        new_job.jid = self.named_jid(name);
        let job = sign(&new_job);
        Ok(Command::Job(match batch_policy {
            None => JobCommand::Open { job },
            Some(batch_policy) => JobCommand::OpenBatch { job, policy: batch_policy },
        }))
    }

    /// Parses `return JOB MINION…` into the command that records the same return for each minion.
    fn parse_return(&mut self, args: &mut ArgumentConsumer<'_>) -> Fallible<Command> {
        let kind = match args.take_key("kind") {
            Some("interrupted") => OutcomeKind::Interrupted,
            Some("refused") => OutcomeKind::Refused,
            _ => OutcomeKind::Finished,
        };
        let success = args.take_key("success").is_none_or(|text| text == "true");
        let value = args.take_key("value").unwrap_or("true").to_string();
        let jid = self.jid(next_arg(args)?);
        let part: ReturnPart =
            return_parts(jid, &Outcome { kind, ..outcome(&value, success) }).remove(0);
        let names = remaining_args(args);
        let returns =
            names.iter().map(|name| Ok((Ordinal(self.ordinal(name)?), part.clone().into())));
        Ok(Command::Job(JobCommand::Record { returns: returns.collect::<Fallible<_>>()? }))
    }

    /// Runs the read-only query `verb` on the first replica, and returns the text to print.
    fn run_query(&self, verb: &str, args: &mut ArgumentConsumer<'_>) -> Fallible<String> {
        let tables = &self.replicas[0].tables;
        let mut lines: Vec<String> = Vec::new();
        match verb {
            "keys" => lines.extend(tables.keys().iter().chain(&tables.denied()?).map(format_key)),
            "accepted" => lines.extend(
                tables.accepted().iter().map(|(ordinal, name)| format!("{ordinal} {name}")),
            ),
            "grains" => lines.push(match tables.facts(&minion_id(next_arg(args)?))? {
                None => "none".into(),
                Some(facts) => format!(
                    "incarnation {} since +{}s {}",
                    facts.incarnation,
                    facts.enrolled.since(self.start_time).as_secs(),
                    serde_json::to_string(&facts.facts)?
                ),
            }),
            "progress" => {
                let all = tables.progress(&self.jid(next_arg(args)?))?;
                lines.extend(
                    all.iter()
                        .map(|(ordinal, name, progress)| format!("{ordinal} {name} {progress:?}")),
                );
            }
            "returns" => {
                let all = tables.returns(&self.jid(next_arg(args)?))?;
                lines.extend(
                    all.iter().map(|record| format!("{} {}", record.minion, record.outcome.value)),
                );
            }

            // The parts of returns that arrived for an unknown job.
            "orphans" => {
                let all = tables.orphans(&self.jid(next_arg(args)?), 10)?;
                lines
                    .extend(all.iter().map(|part| format!("{} part {:?}", part.minion, part.part)));
            }

            // The open jobs that still expect a return from a minion.
            "owed" => {
                let owed = tables.open_jobs_for(Ordinal(self.ordinal(next_arg(args)?)?));
                lines.extend(owed.iter().map(|owed| {
                    format!(
                        "{} {}",
                        self.job_name(owed.jid),
                        if owed.accepted { "accepted" } else { "not accepted" }
                    )
                }));
            }
            "jobs" => lines.extend(tables.jobs(None, 99, false)?.iter().map(|job| {
                let open = if job.done.is_some() { "done" } else { "open" };
                format!("{} {open} {}/{}", self.job_name(job.jid), job.returned, job.targeted)
            })),
            // The mine values of one function.
            "values" => {
                let all = tables.mine(&tables.accepted_ordinals(), next_arg(args)?)?;
                lines.extend(all.iter().map(|entry| {
                    format!(
                        "{} {} at {}.{}",
                        entry.minion, entry.value, entry.stamp.incarnation, entry.stamp.counter
                    )
                }));
            }
            "masters" => {
                lines.extend(
                    tables
                        .masters()?
                        .iter()
                        .map(|master| format!("{} {}", master.master, master.name)),
                );
            }

            "freezes" => lines.extend(tables.freezes(None).iter().map(|view| {
                let until = view.freeze.until.map(|until| until.since(self.start_time).as_secs());
                let until = until.map(|seconds| format!(" until +{seconds}s")).unwrap_or_default();
                let Freeze { owner, reason, .. } = &view.freeze;
                format!("{} by {owner}{until}: {reason}", view.scope_text())
            })),

            "rules" => lines.extend(tables.automations().iter().map(|row| {
                let Counts { acted, failed, .. } = row.counts;
                let state = if row.paused.is_some() { "paused" } else { "active" };
                format!(
                    "{} {state} at version {} after log entry {}: {acted} acted, {failed} failed",
                    row.definition.id, row.version, row.cursor.revision
                )
            })),

            "rollout_status" => {
                let view = tables.rollout(self.jid(next_arg(args)?), &ReadScope::default())?;
                lines.push(view.ok_or("there is no such rollout")?.summary.status.to_string());
            }

            // The stale sources of all environments.
            "staleness" => {
                for record in tables.environments() {
                    for stale in &record.stale {
                        let since = stale.since.since(self.start_time).as_secs();
                        lines.push(format!(
                            "{} since +{since}s: {}: {}",
                            record.name, stale.source, stale.reason
                        ));
                    }
                }
            }

            // When the next timer is due.
            "due" => lines.push(match tables.next_due()? {
                Some(due) => format!("+{}s", due.since(self.start_time).as_secs()),
                None => "never".into(),
            }),
            _ => return Err(format!("unknown command {verb}").into()),
        }

        Ok(lines.into_iter().fold(String::new(), |out, line| out + &line + "\n"))
    }

    /// Runs one line of a test script, and returns the text to print.
    ///
    /// `pass N` advances the clock by N seconds without ticks. `lead N` does so with one tick per
    /// second, as under a leader. Any other verb is a command or a query, and `request=N` gives a
    /// command a request id.
    fn run_line(&mut self, verb: &str, args: &mut ArgumentConsumer<'_>) -> Fallible<String> {
        if verb == "pass" {
            let seconds = next_arg(args)?.parse()?;
            self.replicas.iter_mut().for_each(|replica| replica.advance_seconds(seconds));
            return Ok(String::new());
        }

        if verb == "lead" {
            let seconds: u64 = next_arg(args)?.parse()?;
            let mut output = String::new();
            for _ in 0..seconds {
                for replica in &mut self.replicas {
                    replica.advance_seconds(1);
                }

                // Print only the ticks that had an effect.
                let printed = self.apply(None, None, &Command::Tick);
                if printed != "ok: done\n" {
                    output.push_str(&printed);
                }
            }
            return Ok(output);
        }

        let request = args.take_key("request").map(str::parse).transpose()?;
        let role = if args.take_key("operator").is_some() { Role::Operator } else { Role::Admin };
        let token = args.take_key("bearer").and(bearer(1, "").token);
        let actor = args.take_key("as").map(|name| Actor { name: name.into(), role, token });
        let result = match self.parse_command(verb, args)? {
            Some(command) => self.apply(actor.as_ref(), request, &command),
            None => self.run_query(verb, args)?,
        };
        args.reject_next()?;
        Ok(result)
    }
}

impl goldenscript::Runner for ScriptRunner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &Context) -> Fallible<String> {
        self.run_line(&command.name, &mut command.consume_args())
    }

    fn end_script(&mut self) -> Fallible<()> {
        let [memory, rocks] = &self.replicas;
        assert_eq!(digest(&memory.tables), digest(&rocks.tables), "memory and rocks differ");
        Ok(())
    }
}

fn next_arg<'a>(args: &mut ArgumentConsumer<'a>) -> Fallible<&'a str> {
    args.next_pos().ok_or_else(|| "an argument is missing".into())
}

fn remaining_args<'a>(args: &mut ArgumentConsumer<'a>) -> Vec<&'a str> {
    std::iter::from_fn(|| args.next_pos()).collect()
}

fn source_kind(name: &str) -> Fallible<SourceKind> {
    Ok(serde_json::from_value(name.into())?)
}

fn hash(secret: &str) -> [u8; 32] {
    *blake3::hash(secret.as_bytes()).as_bytes()
}

/// Formats a minion's key record for a script's output. Adds "(another key)" if the public key is
/// not the one that the tests derive for that minion by default.
fn format_key(record: &KeyRecord) -> String {
    let number = record.ordinal.map(|ordinal| format!("#{ordinal} ")).unwrap_or_default();
    let print = record.fingerprint().to_string();
    let by = record.decided_by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
    let own = if record.fingerprint() == fingerprint(record.minion.as_str()) {
        ""
    } else {
        " (another key)"
    };
    format!("{number}{} {:?} {}{own}{by}", record.minion, record.state, &print[..8])
}

/// Defines one test for each directory of scripts, so that a failure names its family of commands.
macro_rules! families {
    ($($family:ident),*) => {
        $(#[test]
        fn $family() {
            run_scripts_in(stringify!($family));
        })*
    };
}

/// Runs every script in the directory `tests/scripts/<family>`, in the order of their names.
fn run_scripts_in(family: &str) {
    let dir = test_data_path("scripts").join(family);
    let mut scripts: Vec<_> =
        std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "{} is empty", dir.display());

    for script in scripts {
        goldenscript::run(&mut ScriptRunner::new(), &script)
            .unwrap_or_else(|error| panic!("{}: {error}", script.display()));
    }
}

families!(
    keys, minions, jobs, batch, returns, mines, masters, settings, ticks, freezes, files, rules
);
