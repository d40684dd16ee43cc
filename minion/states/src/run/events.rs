//! Sends events from a call: the functions `event.*`, and the events about finished states
//! that `fire_event` and `state_events` request.
//!
//! **Invariants.** Secrets are masked in the tag and the data before an event leaves this process.
//! A dry run sends no event about its states, because a reaction would then act on changes that
//! were never made.

use super::engine::{Engine, RunContext, failed};
use super::faults::state_error;
use super::options::CallOptions;
use saltern_modules::{self as modules, Args, ArgumentError, FunctionError, FunctionResult};
use saltern_sls::compile::State;
use saltern_sls::data::to_json;
use saltern_wire::function::Invocation;
use saltern_wire::minion_event::{MinionEvent, omit_details, shorten_tag};
use saltern_wire::{Map, Value, catalog};
use serde_json::json;

/// The global state argument that requests an event.
const FIRE_EVENT: &str = "fire_event";

/// The text that takes the place of the jid in a run that is not a job, such as one by `salt-call`.
const NO_JID: &str = "req";

/// The reason why a masterless run sends no event.
const NO_MASTER: &str = "this run has no master";

/// The tag prefixes that make Salt's minion refresh something, each with the function that has the
/// same effect.
const REFRESHING_TAGS: [(&str, &str); 5] = [
    ("beacons_refresh", "saltutil.refresh_beacons"),
    ("grains_refresh", "saltutil.refresh_grains"),
    ("matchers_refresh", "saltutil.refresh_matchers"),
    ("module_refresh", "saltutil.refresh_modules"),
    ("pillar_refresh", "saltutil.refresh_pillar"),
];

/// The other tag prefixes that Salt's minion treats as commands, each with advice for the user.
const INTERNAL_TAGS: [(&str, &str); 8] = [
    ("__beacons_return", "use event.send"),
    ("__master_", "remove the call"),
    ("__schedule_return", "use the schedule's `return_job`"),
    ("_minion_mine", "use mine.send"),
    ("_salt_error", "use event.send"),
    ("environ_setenv", "use environ.setenv"),
    ("manage_beacons", "use the functions beacons.*"),
    ("manage_schedule", "use the functions schedule.*"),
];

/// The events that a state run sends about its finished states.
pub(super) struct StateEvents {
    /// Whether the run sends any event.
    is_enabled: bool,
    /// Whether every state sends an event with its result, as Salt's `state_events` asks. Otherwise
    /// only states with `fire_event` do.
    sends_progress: bool,
    /// The number of states in the run.
    total: usize,
}

impl StateEvents {
    /// Prepares the events of a run with `total` states. `is_real` is false for a dry run.
    pub(super) fn new(engine: &Engine, options: &CallOptions, total: usize, is_real: bool) -> Self {
        let by_default = engine.run_context.option("state_events") == true;
        let sends_progress = options.state_events.unwrap_or(by_default);
        Self { is_enabled: is_real, sends_progress, total }
    }

    /// Sends the event about `state`, if one is requested. `entry` builds the state's entry in the
    /// return. A failure becomes a warning of the run.
    pub(super) fn send(&mut self, engine: &Engine, state: &State, entry: impl FnOnce() -> Value) {
        let is_requested = state.flag(FIRE_EVENT) == Some(true);
        if !self.is_enabled || !(is_requested || self.sends_progress) {
            return;
        }

        let context = &engine.host.context;
        let id = &context.id;
        let jid = context.job.map_or_else(|| NO_JID.to_owned(), |jid| jid.to_string());
        let entry = entry();
        let mut event = if is_requested && problem_with_fire_event(state).is_none() {
            let name = state.chunk.get(FIRE_EVENT).and_then(|name| name.as_str());
            let name = name.or(entry["name"].as_str()).unwrap_or_default();

            // Mask first, because a part of a secret is not recognised.
            let name = engine.run_context.secrets.mask(name);
            let tag = shorten_tag(&format!("salt/state_result/{jid}/{id}/{name}"));
            MinionEvent::new(tag, json!({"ret": entry}))
        } else {
            let tag = format!("salt/job/{jid}/prog/{id}/{}", entry["__run_num__"]);
            MinionEvent::new(tag, json!({"ret": entry, "len": self.total}))
        };
        event.preload.insert("jid".into(), jid.into());

        let mut event = engine.run_context.masked_event(event);
        if event.check().is_err() {
            omit_details(&mut event.data);
        }

        let reason = match engine.run_context.deliver(event) {
            Ok(true) => return,
            Ok(false) => NO_MASTER.to_owned(),
            Err(failure) => failure.to_string(),
        };

        // Each further progress event would wait for an unreachable agent again.
        let warning = if is_requested {
            format!("The event of the state '{}' was not sent: {reason}", state.id)
        } else {
            self.sends_progress = false;
            format!("This run stopped sending progress events at '{}': {reason}", state.id)
        };
        engine.run_context.notes.warn(warning);
    }
}

impl RunContext {
    /// Runs `event.send` or `event.fire_master`. Returns true once the event is on the minion's
    /// disk, and false in a masterless run.
    ///
    /// Fails if an argument is invalid or the agent refuses the event.
    pub(super) fn call_event_function(&self, call: &Invocation) -> FunctionResult {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        let data = if call.function == "event.send" {
            self.collect_event_data(&args)?.into()
        } else {
            args.get("data").cloned().unwrap_or_default()
        };

        let mut event = MinionEvent::new(args.required_text("tag")?, data);
        event.preload = args.mapping("preload")?;
        let event = self.masked_event(event);
        event.check().map_err(failed)?;

        let is_sent = self.deliver(event)?;
        if !is_sent {
            tracing::warn!("the event was not sent, because {NO_MASTER}");
        }
        Ok(Value::from(is_sent).into())
    }

    /// Runs `event.fire`. This minion has no event bus, so a tag has an effect only if Salt's
    /// minion treats it as a command. Any other event has no receiver, so it is refused.
    ///
    /// Fails if an argument is invalid, if no function is equivalent to the tag, or if the
    /// equivalent function fails.
    pub(super) fn fire_locally(&self, call: &Invocation) -> FunctionResult {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        let tag = args.required_text("tag")?;
        let matches = |(start, _): &(&str, &str)| tag.starts_with(start);
        let run = |function: &str, arguments: Vec<Value>| -> FunctionResult {
            let host = self.host().ok_or_else(|| failed("the run has ended"))?;
            let call = Invocation { function: function.into(), arguments, keywords: Map::new() };
            modules::call(&host, &call)
        };

        if let Some((_, function)) = REFRESHING_TAGS.into_iter().find(matches) {
            return run(function, Vec::new());
        }
        if let Some((_, advice)) = INTERNAL_TAGS.into_iter().find(matches) {
            return Err(failed(format!(
                "the tag '{tag}' is a command to Salt's own minion, and is not supported; {advice}"
            )));
        }

        if tag.starts_with("fire_master") {
            let event = args.get("data").unwrap_or_default();
            if !event["tag"].is_string() || modules::python::is_true(&event["events"]) {
                return Err(failed(
                    "the tag 'fire_master' needs one event, with the keys `data` and `tag`; use \
                     event.send",
                ));
            }
            return run("event.fire_master", vec![event["data"].clone(), event["tag"].clone()]);
        }

        Err(failed(format!(
            "event.fire with the tag '{tag}' is not supported, because a minion has no event bus \
             of its own; send the event to the masters with event.send"
        )))
    }

    /// Builds the data of `event.send`. As in Salt, the argument `data` overrides further keyword
    /// arguments, which override the values that `with_*` adds.
    fn collect_event_data(&self, args: &Args) -> Result<Map, FunctionError> {
        let mut data = Map::new();
        if let Some(selection) = KeySelection::of(args, "with_env")?
            && let Some(host) = self.host()
        {
            let call = Invocation { function: "environ.items".into(), ..Invocation::default() };
            data.insert("environ".into(), selection.apply(modules::call(&host, &call)?.value));
        }
        if let Some(selection) = KeySelection::of(args, "with_grains")? {
            let grains = Map::clone(&self.template_data.grains.borrow());
            data.insert("grains".into(), selection.apply(grains.into()));
        }
        if let Some(selection) = KeySelection::of(args, "with_pillar")? {
            let pillar = to_json(&self.renderer()?.minion().pillar);
            data.insert("pillar".into(), selection.apply(pillar));
        }
        if args.flag("with_env_opts", false)? {
            data.insert("saltenv".into(), self.option("saltenv"));
            data.insert("pillarenv".into(), self.option("pillarenv"));
        }

        data.extend(args.keywords().clone());
        data.extend(args.mapping("data")?);
        Ok(data)
    }

    /// Returns `event` with all secrets masked, and with the job of this call.
    fn masked_event(&self, mut event: MinionEvent) -> MinionEvent {
        // Another call may have received further secrets since this one began.
        self.secrets.reload_if_changed(&mut None);

        self.secrets.mask_json(&mut event.data);
        let mut preload = Value::from(event.preload);
        self.secrets.mask_json(&mut preload);
        MinionEvent {
            tag: self.secrets.mask(&event.tag),
            data: event.data,
            preload: preload.as_object().cloned().unwrap_or_default(),
            job: self.templates.context.job,
            is_beacon: false,
        }
    }

    /// Passes `event` to the agent. Returns `false` if the call has no masters.
    ///
    /// Fails if the agent cannot be reached or refuses the event.
    fn deliver(&self, event: MinionEvent) -> Result<bool, FunctionError> {
        let Some(masters) = &self.templates.masters else { return Ok(false) };
        masters.send_event(event).map(|()| true).map_err(failed)
    }
}

/// The keys of a mapping that an argument such as `with_grains` selects.
enum KeySelection {
    All,
    Only(Vec<String>),
}

impl KeySelection {
    /// Reads the argument `name`, which is a boolean or a list of keys. Returns `None` if it
    /// selects nothing.
    fn of(args: &Args, name: &str) -> Result<Option<Self>, ArgumentError> {
        if args.get(name).is_some_and(Value::is_array) {
            let keys = args.texts(name)?;
            return Ok((!keys.is_empty()).then_some(Self::Only(keys)));
        }

        let is_set = args.flag(name, false).map_err(|_| {
            ArgumentError(format!("argument {name} must be True, False or a list of keys"))
        })?;
        Ok(is_set.then_some(Self::All))
    }

    /// Removes the keys that are not selected from `mapping`.
    fn apply(&self, mut mapping: Value) -> Value {
        if let (Self::Only(keys), Some(entries)) = (self, mapping.as_object_mut()) {
            entries.retain(|key, _| keys.contains(key));
        }
        mapping
    }
}

/// Returns an error if the argument `fire_event` of `state` is neither a boolean, a string nor
/// null. As in Salt, such a value still requests a progress event.
pub(super) fn problem_with_fire_event(state: &State) -> Option<saltern_sls::Error> {
    let value = to_json(state.chunk.get(FIRE_EVENT)?);
    let is_valid = value.is_null() || value.is_boolean() || value.is_string();
    (!is_valid).then(|| {
        let advice = "use True, False or the end of a tag";
        state_error(state, format!("the global argument 'fire_event' is {value}; {advice}"))
    })
}
