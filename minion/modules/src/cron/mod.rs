//! The `cron.*` functions and states, which manage jobs and environment variables in users'
//! crontabs through the `crontab` program.
//!
//! A crontab that could not be read is never written.
//!
//! A `random` time is derived from the minion's id and the job's command. Different hosts therefore
//! get different times, and a dry run sees the same time that a real run will write.

mod table;

use crate::account::ACCOUNT_NAME_CHARS;
use crate::file::describe_change;
use crate::host::cannot;
use crate::limit::{Limit, other_template_engine};
use crate::reversal;
use crate::source::ContentSource;
use crate::validate::{checked_line, checked_word};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, Program, StateFunction, StateResult, parameters,
};
use saltern_wire::Value;
use serde_json::json;
use std::ops::RangeInclusive;
use std::path::Path;
use table::{CronJob, Crontab};

/// The directories of crontabs on Debian and Alpine, on SUSE, and on other systems.
const SPOOL_DIRS: [&str; 3] =
    ["/var/spool/cron/crontabs", "/var/spool/cron/tabs", "/var/spool/cron"];

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "cron.absent",
        parameters: parameters!("name, user='root', identifier=False, special=None, **kwargs"),
        check: |host, args| check(host, args, "Cron", remove_job),
        watch: None,
    },
    StateFunction {
        name: "cron.env_absent",
        parameters: parameters!("name, user='root'"),
        check: |host, args| check(host, args, "Cron env", remove_variable),
        watch: None,
    },
    StateFunction {
        name: "cron.env_present",
        parameters: parameters!("name, value=None, user='root'"),
        check: |host, args| check(host, args, "Cron env", set_variable),
        watch: None,
    },
    StateFunction::new(
        "cron.file",
        parameters!(
            "name, source_hash='', source_hash_name=None, user='root', template=None, \
             context=None, replace=True, defaults=None, backup='', **kwargs"
        ),
        check_file,
    ),
    StateFunction {
        name: "cron.present",
        parameters: parameters!(
            "name, user='root', minute='*', hour='*', daymonth='*', month='*', dayweek='*', \
             comment=None, commented=False, identifier=False, special=None"
        ),
        check: |host, args| check(host, args, "Cron", set_job),
        watch: None,
    },
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("cron.list_tab", list_tab),
    Function::reads("cron.ls", list_tab),
    Function::reads("cron.raw_cron", |host, args| {
        Ok(json!(read_crontab(host, &user(args)?)?).into())
    }),
    Function::writes("cron.rm_env", |host, args| edit_crontab(host, args, remove_variable)),
    Function::writes("cron.rm_job", |host, args| edit_crontab(host, args, remove_job)),
    Function::writes("cron.rm_special", |host, args| edit_crontab(host, args, remove_job)),
    Function::writes("cron.set_env", |host, args| edit_crontab(host, args, set_variable)),
    Function::writes("cron.set_job", |host, args| edit_crontab(host, args, set_job)),
    Function::writes("cron.set_special", |host, args| edit_crontab(host, args, set_job)),
];

/// The features of Salt's `cron` states that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["backup"]).of_states(&["cron.file"]),
    Limit::check(other_template_engine).of_states(&["cron.file"]),
];

/// The names of the five time fields of a cron job, each with the range that `random` chooses from.
const TIME_FIELDS: [(&str, RangeInclusive<u8>); 5] = [
    ("minute", 0..=59),
    ("hour", 0..=23),
    ("daymonth", 1..=28),
    ("month", 1..=12),
    ("dayweek", 0..=6),
];

/// The effect of an edit on a crontab.
#[derive(Clone, Copy)]
enum EditOutcome {
    /// The job or variable was already there as requested.
    Present,
    /// The job or variable was already missing.
    Absent,
    New,
    Updated,
    Removed,
}

/// A function that adds, updates or removes one job or variable in a parsed crontab.
type EditFn = fn(&Host, &mut Crontab, &Args) -> Result<EditOutcome, ArgumentError>;

/// Checks a `cron` state by trying `edit` on an in-memory copy of the user's crontab.
///
/// `noun` names the edited thing in the state's comment, such as "Cron" or "Cron env".
fn check(host: &Host, args: &Args, noun: &str, edit: EditFn) -> CheckResult {
    let user = user(args)?;
    let name = args.required_text("name")?.trim().to_owned();

    // An earlier state may still install cron or create the user, so assume an empty crontab for
    // now. Applying the change fails if either is still missing.
    let can_exist = host.has_tool("crontab") && host.uid(&user).is_some();
    let mut table =
        if can_exist { Crontab::parse(&read_crontab(host, &user)?) } else { Crontab::default() };
    let (verb, suffix) = match edit(host, &mut table, args)? {
        EditOutcome::Present => {
            return CheckOutcome::in_sync(format!("{noun} {name} already present"));
        }
        EditOutcome::Absent => {
            return CheckOutcome::in_sync(format!("{noun} {name} already absent"));
        }
        EditOutcome::New => ("added", format!(" to {user}'s crontab")),
        EditOutcome::Updated => ("updated", String::new()),
        EditOutcome::Removed => ("removed", format!(" from {user}'s crontab")),
    };

    let done = StateResult::new(format!("{noun} {name} {verb}{suffix}"), json!({user: name}));
    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new(format!("{noun} {name} is set to be {verb}"), done.changes.clone()),
        move |host| edit_crontab(host, &args, edit).map(|_| done),
    )
}

/// Checks `cron.file`: the user's whole crontab is the content of the source `name`.
fn check_file(host: &Host, args: &Args) -> CheckResult {
    let user = user(args)?;
    if !args.flag("replace", true)? {
        // Salt takes even a missing crontab for an existing one.
        return CheckOutcome::in_sync(format!(
            "User {user} already has a crontab. No changes made"
        ));
    }

    let source = ContentSource::new(args.required_text("name")?, args.clone())?;
    if let Some(problem) = source.missing_local_file(host) {
        return CheckOutcome::missing_prerequisite(problem);
    }
    source.checksum(host)?;
    let content = match args.non_empty("template") {
        Some(_) => {
            let mut variables = args.keywords().clone();
            variables.insert("user".into(), user.as_str().into());
            source.render(host, variables)?
        }
        None => source.fetch(host)?.bytes()?,
    };
    let new = String::from_utf8(content).map_err(cannot("install the crontab of", &user))?;

    // An earlier state may still install cron or create the user.
    let can_exist = host.has_tool("crontab") && host.uid(&user).is_some();
    let old = if can_exist { read_crontab(host, &user)? } else { String::new() };
    if can_exist && old.trim_end_matches('\n') == new.trim_end_matches('\n') {
        return CheckOutcome::in_sync(format!("Crontab for user {user} is in the correct state"));
    }

    // Salt shows a missing crontab as one empty line.
    let old = if old.is_empty() { "\n" } else { &old };
    let changes = json!({"diff": describe_change(args, old.as_bytes(), new.as_bytes())?});
    CheckOutcome::needs_change(
        StateResult::new(format!("Crontab for user {user} is set to be updated"), changes.clone()),
        move |host| {
            install(host, &user, new)?;
            Ok(StateResult::new(format!("Crontab for user {user} was updated"), changes))
        },
    )
}

/// Reads the user's crontab, applies `edit` to it, and installs it if it changed.
///
/// Returns Salt's word for the outcome: "present", "absent", "new", "updated" or "removed".
fn edit_crontab(host: &HostMut, args: &Args, edit: EditFn) -> FunctionResult {
    let user = user(args)?;
    let text = read_crontab(host, &user)?;
    let mut table = Crontab::parse(&text);
    let outcome = match edit(host, &mut table, args)? {
        EditOutcome::Present => return Ok(json!("present").into()),
        EditOutcome::Absent => return Ok(json!("absent").into()),
        EditOutcome::New => "new",
        EditOutcome::Updated => "updated",
        EditOutcome::Removed => "removed",
    };

    // Invalid UTF-8 was replaced when the crontab was read, so writing it back would corrupt it.
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(cannot("edit the crontab of", user)(
            "it is not valid UTF-8; convert it with iconv",
        ));
    }

    install(host, &user, table.text())?;
    Ok(json!(outcome).into())
}

/// Installs `text` as the crontab of `user`.
///
/// The crontab is journaled as a file, so that an undo shows its diff and notices a later edit.
/// cron watches the directory, which only root can read.
fn install(host: &HostMut, user: &str, text: String) -> Result<(), FunctionError> {
    let run = || host.execute(&crontab(host, user).arg("-").stdin(text));
    let spool = SPOOL_DIRS.into_iter().find(|dir| host.is_dir(dir));
    let Some(spool) = spool.filter(|_| rustix::process::geteuid().is_root()) else { return run() };

    let file = Path::new(spool).join(user);
    reversal::editing(host, std::slice::from_ref(&file), run)?;

    // Another implementation of cron may have put the crontab elsewhere.
    if host.is_file(file) { Ok(()) } else { reversal::announce_unknown(host) }
}

/// Returns the validated `user` argument, which defaults to root.
fn user(args: &Args) -> Result<String, ArgumentError> {
    checked_word("user", args.text("user")?.as_deref().unwrap_or("root"), ACCOUNT_NAME_CHARS)
}

/// Builds a `crontab` command for the crontab of `user`.
///
/// Only root may pass `-u`, so the option is left out when an unprivileged minion manages its own
/// crontab.
fn crontab(host: &Host, user: &str) -> Program {
    let own_uid = rustix::process::geteuid();
    if !own_uid.is_root() && host.uid(user) == Some(own_uid.as_raw()) {
        host.tool("crontab")
    } else {
        host.tool("crontab -u").arg(user)
    }
}

/// Returns the text of the crontab of `user`, or an empty string if the user has none.
fn read_crontab(host: &Host, user: &str) -> Result<String, FunctionError> {
    let output = host.query(&crontab(host, user).arg("-l"))?;
    if output.stderr.starts_with("no crontab for") {
        Ok(String::new())
    } else {
        Ok(output.checked()? + "\n")
    }
}

/// Returns a cron job's command and its optional identifier from the arguments.
///
/// An execution function passes the command in `cmd`, and a state passes it in `name`. For a state,
/// the command is also the default identifier.
fn command_and_identifier(args: &Args) -> Result<(String, Option<String>), ArgumentError> {
    let is_state = args.get("name").is_some();
    let command = checked_line(
        "the command",
        args.required_text(if is_state { "name" } else { "cmd" })?.trim(),
    )?;
    let identifier = args.non_empty_line("identifier")?.map(|given| given.trim().into());

    // An explicit `identifier: None` means no identifier, but `False` selects the default.
    let defaults_to_command = is_state
        && args.get("identifier").map_or(!args.was_passed("identifier"), |given| *given == false);
    Ok((command.clone(), identifier.or(defaults_to_command.then_some(command))))
}

/// Adds the cron job that `args` describe to `table`, replacing the existing job with the same
/// identifier or command.
fn set_job(host: &Host, table: &mut Crontab, args: &Args) -> Result<EditOutcome, ArgumentError> {
    let (command, identifier) = command_and_identifier(args)?;
    let old = table.position(&command, identifier.as_deref()).map(|index| table.jobs.remove(index));
    let times = match args.non_empty_line("special")? {
        Some(special) => {
            vec![format!("@{}", checked_word("special", special.trim_start_matches('@'), "_")?)]
        }
        None => time_fields(args, old.as_ref(), &format!("{} {command}", host.context.id))?,
    };

    // Without a `comment` argument, the job keeps its existing comment.
    let comment = match args.text("comment")? {
        Some(text) => {
            let ending = if text.ends_with('\n') { "\n" } else { "" };
            table::normalize_comment(&text).map(|comment| comment + ending)
        }
        None => old.as_ref().and_then(|old| old.comment.clone()),
    };

    // Keep the placeholder of old versions of Salt, unless there is an identifier to replace it.
    let identifier = identifier.or_else(|| old.as_ref().and_then(|old| old.identifier.clone()));
    let job =
        CronJob { times, command, identifier, comment, disabled: args.flag("commented", false)? };

    let edited = match old {
        None => EditOutcome::New,
        Some(old) if old.is_same_as(&job) => EditOutcome::Present,
        Some(old) => {
            // A copy of the old job would keep running beside the updated one.
            table.jobs.retain(|other| *other != old);
            EditOutcome::Updated
        }
    };
    table.jobs.push(job);
    Ok(edited)
}

/// Returns the five time fields of a cron job from the arguments.
///
/// A field given as `random` or `LOW:HIGH` keeps the number of the existing job `old` if that is in
/// range. Otherwise, the number is derived from a hash of `seed` and the field's name.
fn time_fields(
    args: &Args,
    old: Option<&CronJob>,
    seed: &str,
) -> Result<Vec<String>, ArgumentError> {
    let field = |(index, (name, full_range)): (usize, (&str, RangeInclusive<u8>))| {
        let text = args.text(name)?.unwrap_or("*".into()).trim().to_lowercase();
        let bounds = text
            .split_once(':')
            .and_then(|(low, high)| Some(low.parse().ok()?..=high.parse().ok()?));
        let Some(range) =
            bounds.filter(|range| !range.is_empty()).or((text == "random").then_some(full_range))
        else {
            return checked_word(name, &text, "*,-/~");
        };

        let existing = old
            .and_then(|old| old.times.get(index)?.parse().ok())
            .filter(|number| range.contains(number));
        let [high, low, ..] = *blake3::hash(format!("{seed} {name}").as_bytes()).as_bytes();
        let drawn = usize::from(*range.start())
            + usize::from(u16::from_be_bytes([high, low])) % range.len();
        Ok(existing.map_or(drawn, usize::from).to_string())
    };

    TIME_FIELDS.into_iter().enumerate().map(field).collect()
}

/// Removes the cron jobs that match the identifier or command in `args`.
///
/// Time fields that the caller passed by name must match too. As in Salt, the `cron.absent` state
/// has only `special` as such a parameter.
fn remove_job(_: &Host, table: &mut Crontab, args: &Args) -> Result<EditOutcome, ArgumentError> {
    let (command, identifier) = command_and_identifier(args)?;

    // `special` is compared with the first field, which is the only one of a job like `@daily`.
    let mut times = Vec::new();
    for (index, name) in
        TIME_FIELDS.iter().map(|(name, _)| *name).enumerate().chain([(0, "special")])
    {
        if let Some(time) = args.non_empty_line(name)?
            && args.was_passed(name)
        {
            times.push((index, time));
        }
    }

    let should_remove = |job: &mut CronJob| {
        job.matches(&command, identifier.as_deref())
            && times.iter().all(|(index, time)| job.times.get(*index) == Some(time))
    };

    Ok(if table.jobs.extract_if(.., should_remove).count() == 0 {
        EditOutcome::Absent
    } else {
        EditOutcome::Removed
    })
}

/// Sets the environment variable `name` to `value` in `table`, replacing all earlier assignments.
/// An empty value is written as `""`.
fn set_variable(
    host: &Host,
    table: &mut Crontab,
    args: &Args,
) -> Result<EditOutcome, ArgumentError> {
    let variable = (
        args.word("name", "_")?,
        args.line("value")?
            .filter(|value| !value.is_empty())
            .map_or("\"\"".into(), |value| value.trim().into()),
    );

    if table.variables.iter().rfind(|(name, _)| *name == variable.0) == Some(&variable) {
        return Ok(EditOutcome::Present);
    }

    let was_set = matches!(remove_variable(host, table, args)?, EditOutcome::Removed);
    table.variables.push(variable);
    Ok(if was_set { EditOutcome::Updated } else { EditOutcome::New })
}

/// Removes every assignment of the environment variable `name` from `table`.
fn remove_variable(
    _: &Host,
    table: &mut Crontab,
    args: &Args,
) -> Result<EditOutcome, ArgumentError> {
    let name = args.word("name", "_")?;
    let removed = table.variables.extract_if(.., |(known, _)| *known == name).count();
    Ok(if removed == 0 { EditOutcome::Absent } else { EditOutcome::Removed })
}

/// Implements `cron.list_tab`, which returns a user's crontab in Salt's structure: unmanaged lines
/// (`pre`), jobs (`crons`), `@` jobs (`special`) and variables (`env`).
fn list_tab(host: &Host, args: &Args) -> FunctionResult {
    let table = Crontab::parse(&read_crontab(host, &user(args)?)?);
    let describe = |job: &CronJob| {
        let mut described = json!({
            "cmd": job.command,
            "identifier": job.identifier,
            "comment": job.comment,
            "commented": job.disabled
        });
        for ((name, _), time) in TIME_FIELDS.into_iter().zip(&job.times) {
            described[if job.is_special() { "spec" } else { name }] = json!(time);
        }
        described
    };

    let jobs = |special: bool| {
        table.jobs.iter().filter(|job| job.is_special() == special).map(describe).collect::<Value>()
    };
    let variables: Value =
        table.variables.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    Ok(json!({"pre": table.unmanaged_lines, "crons": jobs(false), "special": jobs(true), "env": variables})
        .into())
}
