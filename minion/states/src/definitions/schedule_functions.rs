//! The functions `schedule.*` that read or change the definitions of schedules.
//!
//! As in Salt, a change that is refused is reported as `{result: false, comment: …}`. Scripts and
//! the states read these comments, so they keep Salt's words.

use super::reply::{Reply, as_yaml, changed, done, needs_agent, refused, switch_words};
use super::resolve::is_setting;
use super::sources::{ENABLED, Kind};
use super::store::DefinitionStore;
use crate::policy;
use saltern_modules::{Args, ArgumentError, FunctionError};
use saltern_wire::minion_schedule::MinionSchedule;
use saltern_wire::{Map, Value, catalog};
use serde_json::json;

const KIND: Kind = Kind::Schedule;

/// The keywords of `schedule.add` and `schedule.modify` that are not part of the schedule.
const OPTIONS: [&str; 3] = ["test", "persist", "offline"];

/// The keys of a schedule that the functions take under other names, and those names.
pub(crate) const RENAMED_KEYS: [(&str, &str); 2] = [("args", "job_args"), ("kwargs", "job_kwargs")];

/// Runs `schedule.<verb>`. `has_agent` is whether the store belongs to a running agent.
pub(super) fn call(store: &mut DefinitionStore, verb: &str, args: &Args, has_agent: bool) -> Reply {
    // No function needs a running agent to change a schedule, so `offline` is always satisfied.
    args.flag("offline", false)?;
    let is_test = args.flag("test", false)?;
    let persists = args.flag("persist", true)?;
    if !persists && !has_agent {
        return Err(FunctionError::Failed(
            "a change with persist=False would be lost, because the minion is not running; start \
             saltern-minion, or remove the argument"
                .into(),
        ));
    }

    let name = || args.required_text("name");
    let mut editor = Editor { store, is_test, persists };
    match verb {
        "list" => list(editor.store, args),
        "is_enabled" | "job_status" => describe(editor.store, verb, args),
        "build_schedule_item" => Ok(build_item(&name()?, args)),
        "add" => editor.add(&name()?, args),
        "modify" => editor.modify(&name()?, args),
        "delete" => editor.delete(&name()?),
        "purge" => editor.purge(),
        "enable_job" | "disable_job" => editor.switch_one(&name()?, verb == "enable_job"),
        "enable" | "disable" => editor.switch_all(verb == "enable"),
        "save" if is_test => done("Schedule would be saved."),
        "save" => editor.store.save(KIND).and_then(|()| done("Schedule (non-pillar items) saved.")),
        _ => Err(needs_agent(&format!("schedule.{verb}"))),
    }
}

/// Returns `entries` as the functions show them. Each schedule has Salt's defaults, and an
/// invalid one has the reason in `error`.
fn listed(store: &DefinitionStore, mut entries: Map) -> Map {
    for (name, entry) in entries.iter_mut().filter(|(name, _)| !is_setting(KIND, name)) {
        let mut fields = entry.as_object().cloned().unwrap_or_default();
        fields.retain(|key, value| !value.is_null() && key != "saved");
        add_defaults(name, &mut fields);
        fields.extend(store.problem(KIND, name).map(|reason| ("error".to_owned(), reason.into())));
        *entry = fields.into();
    }
    entries
}

/// Returns the schedules that apply, without the settings for all of them.
fn schedules(store: &DefinitionStore) -> Map {
    let mut entries = listed(store, store.sources(KIND).merged());
    entries.retain(|name, _| !is_setting(KIND, name));
    entries
}

fn list(store: &DefinitionStore, args: &Args) -> Reply {
    let sources = store.sources(KIND);
    let entries = match args.text("where")?.as_deref() {
        None => sources.merged(),
        Some("opts") => sources.own.clone(),
        Some("pillar") => sources.pillar_entries(),
        Some(other) => {
            let message = format!("argument where must be opts or pillar, not {other:?}");
            return Err(ArgumentError(message).into());
        }
    };

    let shows_all = args.flag("show_all", false)?;
    let shows_disabled = args.flag("show_disabled", true)?;
    let mut entries = listed(store, entries);
    entries.retain(|name, entry| {
        (shows_all || !name.starts_with("__")) && (shows_disabled || entry[ENABLED] != false)
    });
    if !args.flag("return_yaml", true)? {
        return Ok(entries.into());
    }

    for (name, entry) in entries.iter_mut().filter(|(name, _)| !is_setting(KIND, name)) {
        let own = sources.own.get(name);
        entry["saved"] = (own.is_some() && own == sources.saved.get(name)).into();
    }
    as_yaml(KIND, entries.into())
}

/// Implements `schedule.is_enabled`, and the part of `schedule.job_status` that needs no scheduler.
fn describe(store: &DefinitionStore, verb: &str, args: &Args) -> Reply {
    let mut entries = schedules(store);
    Ok(match args.non_empty_text("name")? {
        Some(name) => entries.shift_remove(&name).unwrap_or_else(|| json!({})),
        None if verb == "is_enabled" => store.schedules().borrow().enabled.into(),
        None => entries.into(),
    })
}

fn build_item(name: &str, args: &Args) -> Value {
    let entry = build("build_schedule_item", name, args.keywords()).and_then(|entry| {
        MinionSchedule::parse(name, &entry).map_err(|error| invalid(name, &error.to_string()))?;
        Ok(entry)
    });
    entry.unwrap_or_else(|comment| json!({"comment": comment, "result": false}))
}

/// Builds the entry of the schedule `name` from the `keywords` of `schedule.<verb>`, with Salt's
/// defaults.
///
/// Fails with a comment for the mistakes that Salt's functions report too.
pub(super) fn build(verb: &str, name: &str, keywords: &Map) -> Result<Value, String> {
    let mut entry = keywords.clone();
    entry.retain(|key, value| !OPTIONS.contains(&key.as_str()) && !value.is_null());
    if name.is_empty() {
        return Err("Job name is required.".into());
    }

    let has_any = |keys: &[&str]| keys.iter().any(|key| entry.contains_key(*key));
    if has_any(&["seconds", "minutes", "hours", "days"]) && has_any(&["when", "cron"]) {
        let start = r#"Unable to use "seconds", "minutes", "hours", or "days" with "when""#;
        return Err(match verb {
            "add" => format!(r#"Error: {start} or "cron" options."#),
            "modify" => format!("Error: {start} option."),
            _ => format!(r#"{start} or "cron" options."#),
        });
    }
    if entry.contains_key("when") && entry.contains_key("cron") {
        return Err(r#"Unable to use "when" and "cron" options together.  Ignoring."#.into());
    }

    if entry.get("job_args").is_some_and(|value| !value.is_array()) {
        return Err("job_args is not a list. please correct and try again.".into());
    }
    if entry.get("job_kwargs").is_some_and(|value| !value.is_object()) {
        return Err("job_kwargs is not a dict. please correct and try again.".into());
    }

    // The permission check of a job reads the arguments under these keywords only.
    for (key, keyword) in
        RENAMED_KEYS.into_iter().chain([("func", "function"), ("fun", "function")])
    {
        if entry.contains_key(key) {
            return Err(invalid(name, &format!("pass `{keyword}` instead of `{key}`")));
        }
    }
    for (key, keyword) in RENAMED_KEYS {
        if let Some(value) = entry.shift_remove(keyword) {
            entry.insert(key.into(), value);
        }
    }

    add_defaults(name, &mut entry);
    Ok(entry.into())
}

/// Adds the keys that Salt gives every schedule to the `entry` of the schedule `name`.
fn add_defaults(name: &str, entry: &mut Map) {
    entry.entry("maxrunning").or_insert(1.into());
    entry.insert("name".into(), name.into());
    entry.entry(ENABLED).or_insert(true.into());
    entry.entry("jid_include").or_insert(true.into());
}

fn invalid(name: &str, reason: &str) -> String {
    format!("Job {name} is invalid: {reason}")
}

/// The store, together with the options of one call that changes it.
struct Editor<'a> {
    store: &'a mut DefinitionStore,
    /// Whether the call only reports what it would change.
    is_test: bool,
    /// Whether the change outlasts a restart of the minion.
    persists: bool,
}

impl Editor<'_> {
    fn add(&mut self, name: &str, args: &Args) -> Reply {
        if schedules(self.store).contains_key(name) {
            return refused(format!("Job {name} already exists in schedule."));
        }
        let entry = match self.valid_entry("add", name, args.keywords()) {
            Ok(entry) => entry,
            Err(comment) => return refused(comment),
        };

        if self.is_test {
            return changed(format!("Job: {name} would be added to schedule."), json!({}));
        }
        self.store.set(KIND, name, Some(entry), self.persists)?;
        changed(format!("Added job: {name} to schedule."), json!({name: "added"}))
    }

    /// Replaces the schedule `name`. As in Salt, only its function is kept if the call omits it.
    fn modify(&mut self, name: &str, args: &Args) -> Reply {
        let Some(old) = schedules(self.store).shift_remove(name) else {
            return refused(format!("Job {name} does not exist in schedule."));
        };

        let mut keywords = args.keywords().clone();
        if args.get("function").is_none() {
            let function = ["function", "func", "fun"].iter().find_map(|key| old.get(*key));
            keywords.insert("function".into(), json!(function));
        }
        let new = match self.valid_entry("modify", name, &keywords) {
            Ok(entry) => entry,
            Err(comment) => return refused(comment),
        };

        if new == old {
            return changed(format!("Job {name} in correct state"), json!({}));
        }
        if let Some(comment) = self.refusal(name) {
            return refused(comment);
        }

        let changes = json!({name: {"old": old, "new": new}});
        if self.is_test {
            return changed(format!("Job: {name} would be modified in schedule."), changes);
        }
        self.store.set(KIND, name, Some(new), self.persists)?;
        changed(format!("Modified job: {name} in schedule."), changes)
    }

    fn delete(&mut self, name: &str) -> Reply {
        if let Some(comment) = self.refusal(name) {
            return refused(comment);
        }

        if self.is_test {
            return changed(format!("Job: {name} would be deleted from schedule."), json!({}));
        }
        self.store.set(KIND, name, None, self.persists)?;
        changed(format!("Deleted Job {name} from schedule."), json!({name: "removed"}))
    }

    /// Deletes all of the minion's own schedules.
    fn purge(&mut self) -> Reply {
        let mut comments = Vec::new();
        let mut changes = Map::new();
        for name in schedules(self.store).keys().filter(|name| !name.starts_with("__")) {
            if let Some(comment) = self.refusal(name) {
                comments.push(comment);
            } else if self.is_test {
                comments.push(format!("Job: {name} would be deleted from schedule."));
            } else {
                self.store.set(KIND, name, None, self.persists)?;
                comments.push(format!("Deleted job: {name} from schedule."));
                changes.insert(name.clone(), "removed".into());
            }
        }
        changed(comments, changes.into())
    }

    fn switch_one(&mut self, name: &str, enables: bool) -> Reply {
        if let Some(comment) = self.refusal(name) {
            return refused(comment);
        }

        let (word, capitalised) = switch_words(enables);
        if self.is_test {
            return changed(format!("Job: {name} would be {word} in schedule."), json!({}));
        }

        let entry = self.store.sources(KIND).own.get(name).and_then(Value::as_object);
        let mut entry = entry.cloned().unwrap_or_default();
        entry.insert(ENABLED.into(), enables.into());
        self.store.set(KIND, name, Some(entry.into()), self.persists)?;
        changed(format!("{capitalised} Job {name} in schedule."), json!({name: word}))
    }

    fn switch_all(&mut self, enables: bool) -> Reply {
        let (word, capitalised) = switch_words(enables);
        if self.is_test {
            return changed(format!("Schedule would be {word}."), json!({}));
        }
        self.store.set(KIND, ENABLED, Some(enables.into()), self.persists)?;
        changed(format!("{capitalised} schedule on minion."), json!({"schedule": word}))
    }

    /// Builds the entry of the schedule `name` from `keywords`, and checks that it could run.
    fn valid_entry(&self, verb: &str, name: &str, keywords: &Map) -> Result<Value, String> {
        let entry = build(verb, name, keywords)?;
        self.store.check(KIND, name, &entry).map_err(|reason| invalid(name, &reason))?;

        let function = entry["function"].as_str().unwrap_or_default();
        if catalog::find(function).is_none() && !policy::may_need_python(function) {
            let reason = format!("the function {function} is not available; check its spelling");
            return Err(invalid(name, &reason));
        }
        Ok(entry)
    }

    /// Returns the reason why a function cannot change the schedule `name`, if there is one.
    fn refusal(&self, name: &str) -> Option<String> {
        let sources = self.store.sources(KIND);
        if is_setting(KIND, name) || !sources.merged().contains_key(name) {
            return Some(format!("Job {name} does not exist."));
        }
        (!sources.own.contains_key(name))
            .then(|| format!("Job {name} comes from the pillar; change or remove it there."))
    }
}
