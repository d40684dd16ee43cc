//! The `cmd.*` states, which run a command or a script.
//!
//! A check cannot determine what a command will change, so these states report that they may change
//! something. A state can name a second command in `test_name`, which a dry run executes to find
//! out.

use super::{script, undo};
use crate::host::without_password;
use crate::reversal;
use crate::{
    Access, Args, Change, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateFunction, StateResult, parameters, python,
};
use saltern_wire::function::split_command_line;
use saltern_wire::{Decoder, Map, Value};
use serde_json::json;

const RUN: StateFunction = StateFunction {
    name: "cmd.run",
    parameters: parameters!(
        "name, cwd=None, root=None, runas=None, password=None, shell=None, env=None, \
         prepend_path=None, stateful=False, output_loglevel='debug', hide_output=False, \
         timeout=None, ignore_timeout=False, use_vt=False, success_retcodes=None, \
         success_stdout=None, success_stderr=None, **kwargs"
    ),
    check: check_command,
    watch: Some(check_command),
};

const SCRIPT: StateFunction = StateFunction {
    name: "cmd.script",
    parameters: parameters!(
        "name, source=None, template=None, cwd=None, runas=None, password=None, shell=None, \
         env=None, stateful=False, timeout=None, use_vt=False, output_loglevel='debug', \
         hide_output=False, defaults=None, context=None, success_retcodes=None, \
         success_stdout=None, success_stderr=None, **kwargs"
    ),
    check: check_script,
    watch: Some(check_script),
};

const WAIT: StateFunction = StateFunction {
    name: "cmd.wait",
    parameters: parameters!(
        "name, cwd=None, root=None, runas=None, shell=None, env=None, stateful=False, \
         output_loglevel='debug', hide_output=False, use_vt=False, success_retcodes=None, \
         success_stdout=None, success_stderr=None, password=None, prepend_path=None, timeout=None, \
         ignore_timeout=False, **kwargs"
    ),
    check: |_, _| CheckOutcome::in_sync(""),
    ..RUN
};

const WAIT_SCRIPT: StateFunction = StateFunction {
    name: "cmd.wait_script",
    parameters: parameters!(
        "name, source=None, template=None, cwd=None, runas=None, shell=None, env=None, \
         stateful=False, use_vt=False, output_loglevel='debug', hide_output=False, \
         success_retcodes=None, success_stdout=None, success_stderr=None, password=None, \
         timeout=None, defaults=None, context=None, **kwargs"
    ),
    check: WAIT.check,
    ..SCRIPT
};

pub(crate) const STATES: &[StateFunction] =
    &[RUN, SCRIPT, WAIT, WAIT_SCRIPT, StateFunction { name: "cmd.watch", ..WAIT }];

/// A function that runs the command or script given by the state's `name` argument.
type ExecuteFn = fn(&HostMut, &Args) -> Result<StateResult, FunctionError>;

/// Checks the `cmd.run` state, and returns a change that runs the command.
fn check_command(host: &Host, args: &Args) -> CheckResult {
    undo::check_command(args)?;
    check_execution(host, args, '"', |host, args| {
        let rendered = super::render_command(host, args, "name")?;
        let program = shell_program(host, &rendered)?.arg(command_line(&rendered));
        execute(host, args, program, format!("Command \"{}\" run", command_line(args)))
    })
}

/// Checks the `cmd.script` state. Without `source`, the first word of `name` is the script's URL.
/// Without `args`, the rest of `name` holds its arguments.
fn check_script(host: &Host, args: &Args) -> CheckResult {
    undo::check_script(args)?;
    check_execution(host, args, '\'', |host, args| {
        let name = command_line(args);
        let (source, inline_args) = name.split_once(' ').unwrap_or((&name, ""));
        let program = shell_program(host, args)?;
        let with_source = args.clone().with_default("source", source);
        let content = script::fetch_content(host, &with_source)?;
        let file = script::write(host, &program, &script::suffix(&with_source), &content)?;

        let arguments = match args.non_empty("args") {
            Some(_) => script::arguments(args)?,
            None => script::arguments(&args.clone().with("args", inline_args))?,
        };
        let program = script::command(program, &file, &content, arguments)?;
        let report =
            execute(host, args, program, format!("Command '{}' run", without_password(&name)))?;
        if args.flag("bg", false)? {
            // Keep the script file, because the background shell may not have opened it yet.
            file.keep();
        }

        Ok(report)
    })
}

/// Validates a `cmd` state's arguments and returns a change that calls `execute`.
///
/// `quote` is the character around the command in the dry run's comment. If `stateful` has a
/// `test_name`, a dry run executes that command instead.
fn check_execution(host: &Host, args: &Args, quote: char, execute: ExecuteFn) -> CheckResult {
    undo::declared(args, &shell_program(host, args)?)?;
    let name = without_password(&command_line(args));
    let predicted = StateResult::new(
        format!("Command {quote}{name}{quote} would have been executed"),
        json!({"cmd": name}),
    );
    let test_name = args.list("stateful").iter().find_map(|option| option.get("test_name"));

    let dry_run_args = test_name.map(|name| args.clone().with("name", name.clone()));

    // The command of a dry run changes nothing, so there is nothing to undo.
    let dry_run_args =
        dry_run_args.map(|args| args.with("undo", Value::Null).with("undo_repeat", false));
    let args = args.clone();
    let apply = move |host: &HostMut| execute(host, &args);
    match dry_run_args {
        None => CheckOutcome::may_change(predicted, apply),
        Some(dry_run_args) => Ok(CheckOutcome::MayChange(
            Change::new(predicted, apply).with_dry_run(move |host| execute(host, &dry_run_args)),
        )),
    }
}

/// Returns the state's `name` argument, or an empty string if it is not valid text.
fn command_line(args: &Args) -> String {
    // YAML reads the programs `true` and `false` as booleans.
    let program = args.get("name").and_then(Value::as_bool).map(|flag| flag.to_string());
    program.or_else(|| args.text("name").ok().flatten()).unwrap_or_default()
}

/// Builds the command `SHELL -c` with the user, directory and environment that `args` specify.
///
/// The shell is the `shell` argument, or else the `shell` grain, or else `/bin/sh`.
fn shell_program(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    args.required_text("name")?;
    let shell = args
        .non_empty("shell")
        .and_then(Value::as_str)
        .or_else(|| host.grain("shell"))
        .unwrap_or("/bin/sh");
    Ok(super::build_program(host, args, vec![shell.into(), "-c".into()])?)
}

/// Wraps `program` so that it runs in a chroot at `root`.
///
/// `/dev`, `/proc` and `/sys` are bind-mounted into the chroot. The mounts are in a private
/// namespace, so they disappear when the program exits.
fn chroot(mut program: Program, root: String) -> Program {
    const ENTER: &str = r#"for it in dev proc sys; do [ ! -d "$0/$it" ] || mount --rbind "/$it" "$0/$it" || exit; done; exec chroot "$@""#;

    // The shell inside the chroot runs with the permissions of `runas`, but the mounts are made as
    // root.
    let is_root = program.runas.as_deref().is_none_or(|user| matches!(user, "root" | "0"));
    let shell_access = if is_root { Access::Execute } else { Access::ByName };
    let mount_points = ["dev", "proc", "sys"].map(|name| format!("{root}/{name}"));
    program = program.uses([&root], shell_access).uses(mount_points, Access::ByName);

    // The user, group and working directory apply inside the chroot, so move them from the outer
    // program into the wrapper's arguments.
    let owner: Vec<String> = [program.runas.take().or(Some("0".into())), program.group.take()]
        .into_iter()
        .flatten()
        .collect();
    let owner = format!("--userspec={}", owner.join(":"));
    let dir = program.cwd.take().unwrap_or_else(|| "/".into());
    let enter = ["unshare", "--mount", "sh", "-c", ENTER, &root, &owner, "--", &root];
    let inside = ["/bin/sh", "-c", r#"cd "$0" && exec "$@""#, &dir];
    program.words.splice(..0, enter.into_iter().chain(inside).map(str::to_owned));
    program
}

/// Runs `program` for a `cmd` state and returns the state's result, with `comment` as its comment.
///
/// With `root`, the program runs in a chroot. With `bg`, it is only started. With `stateful`, its
/// output determines the reported changes.
fn execute(
    host: &HostMut,
    args: &Args,
    mut program: Program,
    comment: String,
) -> Result<StateResult, FunctionError> {
    let reversals = undo::declared(args, &program)?.map(|call| vec![call]);
    if let Some(root) = args.non_empty_text("root")? {
        program = chroot(program, root);
    }
    if let Some(cwd) = program.cwd.as_ref().filter(|cwd| !std::path::Path::new(cwd).is_dir()) {
        return Err(FunctionError::Failed(format!(
            "Desired working directory \"{cwd}\" is not available"
        )));
    }

    if args.flag("bg", false)? {
        // As in Salt, a background command gets no input and has no time limit.
        let program = Program { stdin: None, timeout: None, ..program };
        let start = || super::start_in_background(host, program);
        return Ok(StateResult::new(comment, reversal::announce(host, || reversals, start)?));
    }

    let run = || super::run_with_success_rules(host, args, program);
    let output = reversal::announce(host, || reversals, run)?;
    let report = StateResult {
        result: Some(output.retcode == 0),
        ..StateResult::new(comment, output.to_value())
    };

    Ok(if args.non_empty("stateful").is_some() {
        stateful_result(report, &output.stdout, &output.stderr)
    } else {
        report
    })
}

/// Rewrites `report` from the output of a `stateful` command, which reports its own changes.
///
/// The output must be a JSON object or end with a line of `name=value` pairs. Empty output means
/// that nothing changed, and any other output makes the state fail.
fn stateful_result(report: StateResult, stdout: &str, stderr: &str) -> StateResult {
    if stdout.is_empty() {
        return StateResult { comment: stderr.into(), changes: json!({}), ..report };
    }

    let Some((changed, mut fields, stdout)) = parse_stateful_output(stdout) else {
        let comment = "Failed parsing script output! Stdout must be JSON or a line of name=value \
                       pairs."
            .into();
        return StateResult { comment, ..report }.failed();
    };

    let comment = fields.shift_remove("comment").as_ref().map(python::text).unwrap_or_default();
    for (key, value) in report.changes.as_object().into_iter().flatten() {
        fields.entry(key).or_insert_with(|| value.clone());
    }

    fields.insert("stdout".into(), stdout.into());
    StateResult { comment, changes: if changed { fields.into() } else { json!({}) }, ..report }
}

/// Parses the output of a `stateful` command.
///
/// Returns whether the command reported a change, all the fields that it reported, and the output
/// before those fields. Returns `None` if the output is malformed or `changed` is not a boolean.
fn parse_stateful_output(stdout: &str) -> Option<(bool, Map, &str)> {
    let (fields, before): (Map, &str) = if let Ok(object) = Decoder::RETURN.json(stdout) {
        (object, "")
    } else {
        let (before, last_line) = stdout.rsplit_once('\n').unwrap_or(("", stdout));
        let mut pairs = Map::new();
        for word in split_command_line(last_line)? {
            let (name, value) = word.split_once('=')?;
            pairs.insert(name.to_owned(), Value::from(value));
        }
        (pairs, before)
    };

    match fields.get("changed").map(|changed| python::text(changed).to_lowercase()).as_deref() {
        Some("true" | "yes" | "1") => Some((true, fields, before)),
        Some("false" | "no" | "0") | None => Some((false, fields, before)),
        Some(_) => None,
    }
}
