//! The states `firewalld.present` and `firewalld.service`.
//!
//! A state changes the permanent configuration, and then reloads it. It does not reload a zone that
//! it could only change in part. If a run is killed before the reload, the next run reloads.

use super::entries::{Difference, Notation};
use super::{NAME_PUNCTUATION, Settings, parse_listing, words};
use crate::pending_step::PendingStep;
use crate::reversal::{self, Reversal};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, StateFunction,
    StateResult, parameters, server_state,
};
use saltern_wire::master_options::SaltVersion;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;

pub(crate) const STATES: &[StateFunction] = &[
    server_state!(
        "firewalld.present",
        parameters!(
            "name, block_icmp=None, prune_block_icmp=False, default=None, masquerade=None, \
             ports=None, prune_ports=False, port_fwd=None, prune_port_fwd=False, services=None, \
             prune_services=False, interfaces=None, prune_interfaces=False, sources=None, \
             prune_sources=False, rich_rules=None, prune_rich_rules=False"
        ),
        present,
    ),
    server_state!("firewalld.service", parameters!("name, ports=None, protocols=None"), service),
];

/// The file that names the default zone, and the backup that firewalld makes of it.
const SETTINGS_FILES: [&str; 2] =
    ["/etc/firewalld/firewalld.conf", "/etc/firewalld/firewalld.conf.old"];

/// The lists of a zone. Those that send traffic to the zone come last.
const ZONE_LISTS: [List; 7] = [
    List::new("block_icmp", "icmp-block", Notation::Name),
    List::new("rich_rules", "rich-rule", Notation::RichRule),
    List::new("ports", "port", Notation::Port),
    List::new("port_fwd", "forward-port", Notation::Forward),
    List::new("services", "service", Notation::Name),
    List::new("interfaces", "interface", Notation::Name),
    List::new("sources", "source", Notation::Source),
];

const SERVICE_LISTS: [List; 2] = [
    List::new("ports", "port", Notation::Port),
    List::new("protocols", "protocol", Notation::Name),
];

/// A list of a zone or service that a state manages.
struct List {
    /// The argument of the state.
    argument: &'static str,
    /// The name of one entry in the options of `firewall-cmd`, as in `--add-port`.
    option: &'static str,
    notation: Notation,
}

/// The changes that one zone or service needs.
struct Plan<'a> {
    host: &'a Host,
    name: String,
    /// The base command, which selects the permanent configuration of the zone or service.
    selected: Program,
    /// The permanent settings, which are empty if the zone or service does not exist.
    current: Settings,
    /// The file that firewalld creates for the zone or service, if that does not exist yet.
    new_file: Option<String>,
    /// The file of the zone or service, and the backup that firewalld makes of it.
    files: [PathBuf; 2],
    commands: Vec<Program>,
    /// The commands that remove entries or replace ports. They run after `commands`, so that no
    /// list loses an entry if firewalld rejects an addition.
    pruning: Vec<Program>,
    reload: PendingStep,
    /// The command that makes the zone the default. It needs a zone that has been loaded.
    set_default: Option<Program>,
    changes: Map,
}

fn present(host: &Host, args: &Args) -> CheckResult {
    let mut plan = Plan::new(host, "zone", args)?;

    // Without the argument, Salt 3006 turns masquerading off, and Salt 3008 leaves it alone.
    let by_default = (host.salt_version() == SaltVersion::V3006).then_some(false);
    if let Some(wanted) = args.optional_flag("masquerade")?.or(by_default) {
        plan.set_masquerade(wanted);
    }
    for list in &ZONE_LISTS {
        let prunes = args.flag(&format!("prune_{}", list.argument), false)?;
        plan.set_list(list, &list.declared(host, args)?, prunes)?;
    }
    if args.non_empty("default").is_some() && args.flag("default", false)? {
        plan.make_default()?;
    }
    plan.into_outcome()
}

fn service(host: &Host, args: &Args) -> CheckResult {
    let mut plan = Plan::new(host, "service", args)?;
    for list in &SERVICE_LISTS {
        plan.set_list(list, &list.declared(host, args)?, /* prunes */ true)?;
    }
    plan.into_outcome()
}

impl List {
    const fn new(argument: &'static str, option: &'static str, notation: Notation) -> Self {
        Self { argument, option, notation }
    }

    /// Returns the entries that a state declares, as `firewall-cmd` takes them.
    fn declared(&self, host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
        if args.non_empty(self.argument).is_none() {
            return Ok(Vec::new());
        }

        let services = host.read("/etc/services")?.unwrap_or_default();
        let services = String::from_utf8_lossy(&services);
        let mut entries = Vec::new();
        for entry in args.texts(self.argument)? {
            entries.push(self.notation.convert(entry.trim(), &services)?);
        }
        Ok(entries)
    }

    /// Returns the entries that this list has in `settings`.
    fn listed(&self, settings: &Settings) -> Vec<String> {
        let lines = |label: &str| settings.get(label).cloned().unwrap_or_default();
        if self.notation == Notation::RichRule {
            return lines("rich rules").into_iter().filter(|line| !line.is_empty()).collect();
        }
        words(&lines(&format!("{}s", self.option)).join(" "))
    }
}

impl<'a> Plan<'a> {
    /// Reads the zone or service that `args` name, or plans to create it. `kind` is `zone` or
    /// `service`.
    fn new(host: &'a Host, kind: &str, args: &Args) -> Result<Self, FunctionError> {
        let name = args.word("name", NAME_PUNCTUATION)?;
        let permanent = |option: String| host.tool("firewall-cmd --permanent").arg(option);
        let key = blake3::hash(name.as_bytes());
        let file = format!("/etc/firewalld/{kind}s/{name}.xml");
        let mut plan = Self {
            host,
            name: name.clone(),
            selected: permanent(format!("--{kind}={name}")),
            current: Settings::new(),
            new_file: None,
            files: [file.clone().into(), format!("{file}.old").into()],
            commands: Vec::new(),
            pruning: Vec::new(),
            reload: PendingStep::new(&format!("firewalld-unloaded-{kind}-{key}")),
            set_default: None,
            changes: Map::new(),
        };

        let names = words(&host.output(&permanent(format!("--get-{kind}s")))?);
        if !names.contains(&name) {
            plan.new_file = Some(file);
            plan.commands.push(permanent(format!("--new-{kind}={name}")));
            plan.note(&name, if kind == "zone" { names.into() } else { Value::Null }, json!(name));
            return Ok(plan);
        }

        // Unlike `--info-zone`, `--list-all` includes the interfaces that NetworkManager assigns.
        let query = match kind {
            "zone" => plan.selected.clone().arg("--list-all"),
            _ => permanent(format!("--info-{kind}={name}")),
        };
        let listing = parse_listing(&host.output(&query)?);
        plan.current = listing.into_values().next().ok_or_else(|| {
            FunctionError::Failed(format!("firewall-cmd printed no settings of the {kind} {name}"))
        })?;
        Ok(plan)
    }

    fn set_masquerade(&mut self, wanted: bool) {
        let current = self.current.get("masquerade").is_some_and(|lines| *lines == ["yes"]);
        if current == wanted {
            return;
        }

        let (verb, result) = if wanted { ("add", "set") } else { ("remove", "disabled") };
        self.commands.push(self.selected.clone().arg(format!("--{verb}-masquerade")));
        let message = format!("Masquerading successfully {result}.");
        self.note("masquerade", current.into(), message.into());
    }

    /// Plans to add the `wanted` entries to `list`, and to remove all others if `prunes` is set.
    fn set_list(
        &mut self,
        list: &List,
        wanted: &[String],
        prunes: bool,
    ) -> Result<(), FunctionError> {
        let old = list.listed(&self.current);
        let Difference { mut added, removed } = list.notation.compare(&old, wanted, prunes);
        if list.notation == Notation::RichRule && !old.is_empty() {
            added = self.missing_rules(added, !removed.is_empty())?;
        }
        if added.is_empty() && removed.is_empty() {
            return Ok(());
        }

        let command = |verb: &str, entry: &str| {
            self.selected.clone().arg(format!("--{verb}-{}={entry}", list.option))
        };
        let additions: Vec<_> = added.iter().map(|entry| command("add", entry)).collect();
        let mut removals: Vec<_> = removed.iter().map(|entry| command("remove", entry)).collect();
        if list.notation == Notation::Port && !removals.is_empty() {
            // A removed range may contain the new ports, so they are added directly after it, and
            // before any other list loses an entry. They have been validated.
            removals.extend(additions);
            removals.append(&mut self.pruning);
            self.pruning = removals;
        } else {
            self.commands.extend(additions);
            self.pruning.extend(removals);
        }

        let new = if prunes { wanted.to_vec() } else { [old.clone(), added].concat() };
        let key = if list.argument == "block_icmp" { "icmp_types" } else { list.argument };
        self.note(key, list.notation.report(&old), list.notation.report(&new));
        Ok(())
    }

    /// Returns those of `rules` that the zone lacks according to firewalld, which may know more
    /// spellings than [`Notation::compare`].
    ///
    /// Fails if a rule is invalid. If the state `removes` rules, also fails for a rule that the
    /// zone has, because it may be among them.
    fn missing_rules(
        &self,
        rules: Vec<String>,
        removes: bool,
    ) -> Result<Vec<String>, FunctionError> {
        let mut missing = Vec::new();
        for rule in rules {
            let query = self.selected.clone().arg(format!("--query-rich-rule={rule}"));
            let answer = self.host.query(&query)?;
            if answer.retcode == 1 {
                missing.push(rule);
                continue;
            }

            answer.checked()?;
            if removes {
                return Err(FunctionError::Failed(format!(
                    "pruning would remove the rich rule `{rule}`; write it as \
                     firewalld.get_rich_rules lists it"
                )));
            }
        }
        Ok(missing)
    }

    fn make_default(&mut self) -> Result<(), FunctionError> {
        let current = self.host.output(&self.host.tool("firewall-cmd --get-default-zone"))?;
        if current != self.name {
            let option = format!("--set-default-zone={}", self.name);
            self.set_default = Some(self.host.tool("firewall-cmd").arg(option));
            self.note("default", current.into(), json!(self.name));
        }
        Ok(())
    }

    fn note(&mut self, key: &str, old: Value, new: Value) {
        self.changes.insert(key.into(), json!({"old": old, "new": new}));
    }

    fn into_outcome(self) -> CheckResult {
        let Self {
            host,
            name,
            new_file,
            files,
            commands,
            pruning,
            reload,
            set_default,
            mut changes,
            ..
        } = self;
        if changes.is_empty() {
            if !reload.is_recorded(host) {
                return CheckOutcome::in_sync(format!("'{name}' is already in the desired state."));
            }
            changes.insert("reloaded".into(), true.into());
        }

        let changes = Value::from(changes);
        let comment = format!("Configuration for '{name}' will change.");
        CheckOutcome::needs_change(StateResult::new(comment, changes.clone()), move |host| {
            reload.record(host)?;
            let changed = reversal::editing(host, &files, || {
                commands.iter().chain(&pruning).try_for_each(|step| host.execute(step))
            });
            if let (Err(_), Some(file)) = (&changed, &new_file) {
                discard_if_empty(host, file)?;
            }
            changed?;

            reload_rules(host)?;
            reload.clear(host)?;

            if let Some(command) = set_default {
                // An undo cannot call firewall-cmd, because it may have stopped firewalld by then.
                let settings = SETTINGS_FILES.map(PathBuf::from);
                reversal::editing(host, &settings, || host.execute(&command))?;
            }
            Ok(StateResult::new(format!("'{name}' was configured."), changes))
        })
    }
}

/// Removes the empty `file` that firewalld leaves if it creates a zone or service on a full disk.
/// Until it is reloaded without that file, it neither lists the name nor accepts it again.
fn discard_if_empty(host: &HostMut, file: &str) -> Result<(), FunctionError> {
    if file.contains("..") || host.metadata(file)?.is_none_or(|metadata| metadata.len() > 0) {
        return Ok(());
    }
    host.remove(file)?;
    reload_rules(host)
}

/// Makes firewalld load its permanent configuration. An undo repeats this.
fn reload_rules(host: &HostMut) -> Result<(), FunctionError> {
    let program = host.tool("firewall-cmd --reload");
    let reload = reversal::reload(reversal::program("firewalld", &program));

    // With the subject of the service, an undo that stops firewalld leaves out the reload.
    let again = Reversal { subject: "service firewalld".into(), ..reload };
    host.reversibly(&[again], || host.execute(&program))
}
