//! `cron.*`: jobs and variables in users' crontabs, through the program `crontab`.
//!
//! **Invariants.** A crontab that could not be read is never written. A `random` time comes from
//! the minion's id and the job: hosts differ, and `test=True` sees what a run will write.

mod table;

use crate::account::NAME_SIGNS;
use crate::host::cannot;
use crate::words::{line, word};
use crate::{
    Args, ArgumentError, Found, Function, FunctionError, Host, HostMut, Looked, Outcomes, Program,
    State, StateResult, parameters,
};
use saltern_wire::Value;
use serde_json::json;
use std::ops::RangeInclusive;
use table::{Job, Table};

pub(crate) const STATES: &[State] = &[
    State {
        name: "cron.absent",
        doc: "A job is not in a user's crontab.",
        parameters: parameters!("name, user='root', identifier=False, special=None, **kwargs"),
        look: |host, args| look(host, args, "Cron", remove_job),
        watch: None,
    },
    State {
        name: "cron.env_absent",
        doc: "A variable is not in a user's crontab.",
        parameters: parameters!("name, user='root'"),
        look: |host, args| look(host, args, "Cron env", remove_variable),
        watch: None,
    },
    State {
        name: "cron.env_present",
        doc: "A variable is set in a user's crontab.",
        parameters: parameters!("name, value=None, user='root'"),
        look: |host, args| look(host, args, "Cron env", set_variable),
        watch: None,
    },
    State {
        name: "cron.present",
        doc: "A job is in a user's crontab. A time may be `random`, \
              or `10:20` for a random one between these.",
        parameters: parameters!(
            "name, user='root', minute='*', hour='*', daymonth='*', month='*', dayweek='*', \
             comment=None, commented=False, identifier=False, special=None"
        ),
        look: |host, args| look(host, args, "Cron", set_job),
        watch: None,
    },
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("cron.list_tab", list_tab),
    Function::reads("cron.ls", list_tab),
    Function::reads("cron.raw_cron", |host, args| Ok(json!(read(host, &user(args)?)?).into())),
    Function::writes("cron.rm_env", |host, args| edit(host, args, remove_variable)),
    Function::writes("cron.rm_job", |host, args| edit(host, args, remove_job)),
    Function::writes("cron.rm_special", |host, args| edit(host, args, remove_job)),
    Function::writes("cron.set_env", |host, args| edit(host, args, set_variable)),
    Function::writes("cron.set_job", |host, args| edit(host, args, set_job)),
    Function::writes("cron.set_special", |host, args| edit(host, args, set_job)),
];

/// The fields of a job, with the values that `random` chooses from.
const FIELDS: [(&str, RangeInclusive<u8>); 5] = [
    ("minute", 0..=59),
    ("hour", 0..=23),
    ("daymonth", 1..=28),
    ("month", 1..=12),
    ("dayweek", 0..=6),
];

/// What an edit did to a table.
#[derive(Clone, Copy)]
enum Edited {
    Present,
    Absent,
    New,
    Updated,
    Removed,
}

type Edit = fn(&Host, &mut Table, &Args) -> Result<Edited, ArgumentError>;

fn look(host: &Host, args: &Args, noun: &str, edit: Edit) -> Looked {
    let user = user(args)?;
    let name = args.required_text("name")?.trim().to_owned();

    // An earlier state may still bring cron or the user. Until then the act fails.
    let can_exist = host.has_tool("crontab") && host.uid(&user).is_some();
    let mut table = if can_exist { Table::parse(&read(host, &user)?) } else { Table::default() };
    let (verb, place) = match edit(host, &mut table, args)? {
        Edited::Present => return Found::as_wanted(format!("{noun} {name} already present")),
        Edited::Absent => return Found::as_wanted(format!("{noun} {name} already absent")),
        Edited::New => ("added", format!(" to {user}'s crontab")),
        Edited::Updated => ("updated", String::new()),
        Edited::Removed => ("removed", format!(" from {user}'s crontab")),
    };

    let done = StateResult::new(format!("{noun} {name} {verb}{place}"), json!({user: name}));
    let args = args.clone();
    Found::differs(
        StateResult::new(format!("{noun} {name} is set to be {verb}"), done.changes.clone()),
        move |host| self::edit(host, &args, edit).map(|_| done),
    )
}

fn edit(host: &HostMut, args: &Args, edit: Edit) -> Outcomes {
    let user = user(args)?;
    let text = read(host, &user)?;
    let mut table = Table::parse(&text);
    let answer = match edit(host, &mut table, args)? {
        Edited::Present => return Ok(json!("present").into()),
        Edited::Absent => return Ok(json!("absent").into()),
        Edited::New => "new",
        Edited::Updated => "updated",
        Edited::Removed => "removed",
    };

    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(cannot("edit the crontab of", user)("it is no UTF-8; convert it with iconv"));
    }

    host.run(&crontab(host, &user).arg("-").stdin(table.text()))?.checked()?;
    Ok(json!(answer).into())
}

fn user(args: &Args) -> Result<String, ArgumentError> {
    word("user", args.text("user")?.as_deref().unwrap_or("root"), NAME_SIGNS)
}

/// Only root may name a user, even its own.
fn crontab(host: &Host, user: &str) -> Program {
    let own = rustix::process::geteuid();
    if !own.is_root() && host.uid(user) == Some(own.as_raw()) {
        host.tool("crontab")
    } else {
        host.tool("crontab -u").arg(user)
    }
}

fn read(host: &Host, user: &str) -> Result<String, FunctionError> {
    let ran = host.query(&crontab(host, user).arg("-l"))?;
    if ran.stderr.starts_with("no crontab for") {
        Ok(String::new())
    } else {
        Ok(ran.checked()? + "\n")
    }
}

/// Command and identifier. A state has the command in `name`, which also identifies the job if
/// nothing else does.
fn identity(args: &Args) -> Result<(String, Option<String>), ArgumentError> {
    let is_state = args.get("name").is_some();
    let command =
        line("the command", args.required_text(if is_state { "name" } else { "cmd" })?.trim())?;
    let identifier = args.filled_line("identifier")?.map(|given| given.trim().into());
    let is_default = is_state
        && args.get("identifier").map_or(!args.is_named("identifier"), |given| *given == false);
    Ok((command.clone(), identifier.or(is_default.then_some(command))))
}

fn set_job(host: &Host, table: &mut Table, args: &Args) -> Result<Edited, ArgumentError> {
    let (command, identifier) = identity(args)?;
    let old = table.position(&command, identifier.as_deref()).map(|at| table.jobs.remove(at));
    let times = match args.filled_line("special")? {
        Some(special) => {
            vec![format!("@{}", word("special", special.trim_start_matches('@'), "_")?)]
        }
        None => times(args, old.as_ref(), &format!("{} {command}", host.context.id))?,
    };

    let comment = args
        .text("comment")?
        .map_or_else(|| old.as_ref()?.comment.clone(), |text| table::comment(&text));
    let job = Job { times, command, identifier, comment, disabled: args.flag("commented", false)? };
    let edited =
        old.map_or(Edited::New, |old| if old == job { Edited::Present } else { Edited::Updated });
    table.jobs.push(job);
    Ok(edited)
}

/// The five fields. A random one keeps the number that it has.
fn times(args: &Args, old: Option<&Job>, seed: &str) -> Result<Vec<String>, ArgumentError> {
    let field = |(at, (name, all)): (usize, (&str, RangeInclusive<u8>))| {
        let text = args.text(name)?.unwrap_or("*".into()).trim().to_lowercase();
        let bounds = text
            .split_once(':')
            .and_then(|(low, high)| Some(low.parse().ok()?..=high.parse().ok()?));
        let Some(range) =
            bounds.filter(|range| !range.is_empty()).or((text == "random").then_some(all))
        else {
            return word(name, &text, "*,-/~");
        };

        let kept = old
            .and_then(|old| old.times.get(at)?.parse().ok())
            .filter(|number| range.contains(number));
        let [high, low, ..] = *blake3::hash(format!("{seed} {name}").as_bytes()).as_bytes();
        let drawn = usize::from(*range.start())
            + usize::from(u16::from_be_bytes([high, low])) % range.len();
        Ok(kept.map_or(drawn, usize::from).to_string())
    };

    FIELDS.into_iter().enumerate().map(field).collect()
}

/// Removes the job if it has the times that are named. As in Salt, a state names `special` only.
fn remove_job(_: &Host, table: &mut Table, args: &Args) -> Result<Edited, ArgumentError> {
    let (command, identifier) = identity(args)?;
    let mut times = Vec::new();
    for (at, name) in FIELDS.iter().map(|(name, _)| *name).enumerate().chain([(0, "special")]) {
        times
            .extend(args.filled_line(name)?.filter(|_| args.is_named(name)).map(|time| (at, time)));
    }

    let is_meant = |job: &mut Job| {
        (if job.identifier.is_some() {
            job.identifier == identifier
        } else {
            job.command == command
        }) && times.iter().all(|(at, time)| job.times.get(*at) == Some(time))
    };

    Ok(if table.jobs.extract_if(.., is_meant).count() == 0 {
        Edited::Absent
    } else {
        Edited::Removed
    })
}

fn set_variable(host: &Host, table: &mut Table, args: &Args) -> Result<Edited, ArgumentError> {
    let variable = (
        args.word("name", "_")?,
        args.line("value")?
            .filter(|value| !value.is_empty())
            .map_or("\"\"".into(), |value| value.trim().into()),
    );

    if table.variables.iter().rfind(|(name, _)| *name == variable.0) == Some(&variable) {
        return Ok(Edited::Present);
    }

    let was_set = matches!(remove_variable(host, table, args)?, Edited::Removed);
    table.variables.push(variable);
    Ok(if was_set { Edited::Updated } else { Edited::New })
}

fn remove_variable(_: &Host, table: &mut Table, args: &Args) -> Result<Edited, ArgumentError> {
    let name = args.word("name", "_")?;
    let removed = table.variables.extract_if(.., |(known, _)| *known == name).count();
    Ok(if removed == 0 { Edited::Absent } else { Edited::Removed })
}

fn list_tab(host: &Host, args: &Args) -> Outcomes {
    let table = Table::parse(&read(host, &user(args)?)?);
    let describe = |job: &Job| {
        let mut described = json!({"cmd": job.command, "identifier": job.identifier, "comment": job.comment, "commented": job.disabled});
        for ((name, _), time) in FIELDS.into_iter().zip(&job.times) {
            described[if job.is_special() { "spec" } else { name }] = json!(time);
        }
        described
    };

    let jobs = |special: bool| {
        table.jobs.iter().filter(|job| job.is_special() == special).map(describe).collect::<Value>()
    };
    let variables: Value =
        table.variables.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    Ok(json!({"pre": table.own, "crons": jobs(false), "special": jobs(true), "env": variables})
        .into())
}
