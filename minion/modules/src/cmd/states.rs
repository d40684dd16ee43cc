//! Commands as states. A look cannot know what a command changes, unless the tree names another
//! command that tells (`test_name`).

use super::script;
use crate::host::without_password;
use crate::process;
use crate::{
    Access, Args, Change, Found, FunctionError, Host, HostMut, Looked, Program, State, StateResult,
    parameters, python,
};
use saltern_wire::{Map, Value};
use serde_json::json;

const RUN: State = State {
    name: "cmd.run",
    doc: "Runs a command in a shell.",
    parameters: parameters!(
        "name, cwd=None, root=None, runas=None, password=None, shell=None, env=None, \
         prepend_path=None, stateful=False, output_loglevel='debug', hide_output=False, \
         timeout=None, ignore_timeout=False, use_vt=False, success_retcodes=None, \
         success_stdout=None, success_stderr=None, **kwargs"
    ),
    look: look_at_command,
    watch: Some(look_at_command),
};

const SCRIPT: State = State {
    name: "cmd.script",
    doc: "Fetches a script and runs it.",
    parameters: parameters!(
        "name, source=None, template=None, cwd=None, runas=None, password=None, shell=None, \
         env=None, stateful=False, timeout=None, use_vt=False, output_loglevel='debug', \
         hide_output=False, defaults=None, context=None, success_retcodes=None, \
         success_stdout=None, success_stderr=None, **kwargs"
    ),
    look: look_at_script,
    watch: Some(look_at_script),
};

const WAIT: State = State {
    name: "cmd.wait",
    doc: "Runs a command when a watched state has changed.",
    look: |_, _| Found::as_wanted(""),
    ..RUN
};

pub(crate) const STATES: &[State] = &[
    RUN,
    SCRIPT,
    WAIT,
    State {
        name: "cmd.wait_script",
        doc: "Runs a script when a watched state has changed.",
        look: WAIT.look,
        ..SCRIPT
    },
    State { name: "cmd.watch", ..WAIT },
];

/// Runs what the argument `name` says.
type Execute = fn(&HostMut, &Args) -> Result<StateResult, FunctionError>;

fn look_at_command(host: &Host, args: &Args) -> Looked {
    look(host, args, '"', |host, args| {
        let name = command_line(args);
        execute(host, args, shell(host, args)?.arg(&name), format!("Command \"{name}\" run"))
    })
}

fn look_at_script(host: &Host, args: &Args) -> Looked {
    look(host, args, '\'', |host, args| {
        let name = command_line(args);
        let (source, words) = name.split_once(' ').unwrap_or((&name, ""));
        let program = shell(host, args)?;
        let file = script::write(
            host,
            &program,
            &script::content(host, &args.clone().or("source", source))?,
        )?;

        // A line of arguments is read by the shell, a list is not.
        let (line, list) = match args.filled("args") {
            Some(Value::Array(_)) => (String::new(), args.texts("args")?),
            given => (given.map_or_else(|| words.into(), python::text), Vec::new()),
        };
        let program = script::command(program, &file, &line, list);
        let report =
            execute(host, args, program, format!("Command '{}' run", without_password(&name)))?;
        if args.flag("bg", false)? {
            // The shell may not have opened it yet.
            file.keep();
        }

        Ok(report)
    })
}

fn look(host: &Host, args: &Args, quote: char, execute: Execute) -> Looked {
    shell(host, args)?;
    let name = without_password(&command_line(args));
    let foretold = StateResult::new(
        format!("Command {quote}{name}{quote} would have been executed"),
        json!({"cmd": name}),
    );
    let test_name = args.list("stateful").iter().find_map(|option| option.get("test_name"));

    let trial = test_name.map(|name| args.clone().with("name", name.clone()));
    let args = args.clone();
    let act = move |host: &HostMut| execute(host, &args);
    match trial {
        None => Found::unknown(foretold, act),
        Some(trial) => Ok(Found::Unknown(
            Change::new(foretold, act).with_trial(move |host| execute(host, &trial)),
        )),
    }
}

fn command_line(args: &Args) -> String {
    args.text("name").ok().flatten().unwrap_or_default()
}

/// `SHELL -c` in the surroundings that the arguments ask for.
fn shell(host: &Host, args: &Args) -> Result<Program, FunctionError> {
    args.required_text("name")?;
    let shell = args
        .get("shell")
        .and_then(Value::as_str)
        .or_else(|| host.grain("shell"))
        .unwrap_or("/bin/sh");
    let program = super::program(&host.context, args, vec![shell.into(), "-c".into()])?;
    Ok(host.with_login(program))
}

/// Moves `program` below another root, with `/dev`, `/proc` and `/sys` in a mount namespace that
/// ends with it.
fn chroot(mut program: Program, root: String) -> Program {
    const ENTER: &str = r#"for it in dev proc sys; do [ ! -d "$0/$it" ] || mount --rbind "/$it" "$0/$it" || exit; done; exec chroot "$@""#;

    // The shell of that root runs with the permissions of `runas`, but the mounts are made as root.
    let is_root = program.runas.as_deref().is_none_or(|user| matches!(user, "root" | "0"));
    let shell_access = if is_root { Access::Execute } else { Access::ByName };
    let mount_points = ["dev", "proc", "sys"].map(|name| format!("{root}/{name}"));
    program = program.uses([&root], shell_access).uses(mount_points, Access::ByName);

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

fn execute(
    host: &HostMut,
    args: &Args,
    mut program: Program,
    comment: String,
) -> Result<StateResult, FunctionError> {
    if let Some(root) = args.filled_text("root")? {
        program = chroot(program, root);
    }
    if let Some(cwd) = program.cwd.as_ref().filter(|cwd| !std::path::Path::new(cwd).is_dir()) {
        return Err(FunctionError::Failed(format!(
            "Desired working directory \"{cwd}\" is not available"
        )));
    }

    if args.flag("bg", false)? {
        let pid = host.wait(process::start(&host.context, &program))?;
        return Ok(StateResult::new(
            comment,
            json!({"pid": pid, "retcode": null, "stdout": "", "stderr": ""}),
        ));
    }

    let ran = super::run_judged(host, args, &program)?;
    let mut report =
        StateResult { result: Some(ran.retcode == 0), ..StateResult::new(comment, ran.to_value()) };
    if args.get("user").is_some() && program.runas.is_none() {
        report
            .warnings
            .push("The argument 'user' has no effect, as in Salt: write 'runas'.".into());
    }

    Ok(if args.filled("stateful").is_some() {
        stateful(report, &ran.stdout, &ran.stderr)
    } else {
        report
    })
}

/// Lets the command say what it changed: in a JSON object, or in a last line of `name=value` words.
fn stateful(report: StateResult, stdout: &str, stderr: &str) -> StateResult {
    if stdout.is_empty() {
        return StateResult { comment: stderr.into(), changes: json!({}), ..report };
    }

    let Some((changed, mut said, stdout)) = statement(stdout) else {
        let comment = "Failed parsing script output! Stdout must be JSON or a line of name=value \
                       pairs."
            .into();
        return StateResult { comment, ..report }.failed();
    };

    let comment = said.shift_remove("comment").as_ref().map(python::text).unwrap_or_default();
    for (key, value) in report.changes.as_object().into_iter().flatten() {
        said.entry(key).or_insert_with(|| value.clone());
    }

    said.insert("stdout".into(), stdout.into());
    StateResult { comment, changes: if changed { said.into() } else { json!({}) }, ..report }
}

/// Whether the command changed something, all that it stated, and the output before that.
fn statement(stdout: &str) -> Option<(bool, Map, &str)> {
    let (said, before): (Map, _) =
        serde_json::from_str(stdout).ok().map(|said| (said, "")).or_else(|| {
            let (before, last) = stdout.rsplit_once('\n').unwrap_or(("", stdout));
            let pair = |word: &String| {
                word.split_once('=').map(|(name, value)| (name.to_owned(), Value::from(value)))
            };
            Some((shlex::split(last)?.iter().map(pair).collect::<Option<_>>()?, before))
        })?;

    match said.get("changed").map(|changed| python::text(changed).to_lowercase()).as_deref() {
        Some("true" | "yes" | "1") => Some((true, said, before)),
        Some("false" | "no" | "0") | None => Some((false, said, before)),
        Some(_) => None,
    }
}
