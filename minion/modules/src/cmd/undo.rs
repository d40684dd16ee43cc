//! The arguments `undo` and `undo_repeat` of the `cmd` states.
//!
//! An undo runs without masters, so it can neither fetch a script nor render a template.

use crate::reversal::{self, Reversal, UndoPhase};
use crate::{Args, ArgumentError, Program};
use saltern_wire::Value;
use serde_json::json;

/// The arguments of a state that also apply to its `undo` command, besides its login and shell.
const INHERITED: &str = "clean_env cwd group hide_output output_encoding output_loglevel \
                         reset_system_locale root timeout use_vt";

/// The further arguments that a repeated command keeps.
const REPEATED: &str = "bg ignore_timeout name redirect_stderr stdin stdin_raw_newlines \
                        success_retcodes success_stderr success_stdout undo_repeat";

/// Fails if a state that runs a command line cannot be undone as its arguments say.
pub(super) fn check_command(args: &Args) -> Result<(), ArgumentError> {
    let is_declared = args.get("undo").is_some() || args.flag("undo_repeat", false)?;
    if is_declared && args.non_empty("template").is_some() {
        return Err(ArgumentError(
            "undo and undo_repeat cannot be combined with template, because an undo runs without \
             the masters; render the command in the SLS file"
                .into(),
        ));
    }
    Ok(())
}

/// Fails if a state that runs a script cannot be undone as its arguments say.
pub(super) fn check_script(args: &Args) -> Result<(), ArgumentError> {
    if args.flag("undo_repeat", false)? {
        return Err(ArgumentError(
            "undo_repeat cannot fetch a script, because an undo runs without the masters; install \
             the script with file.managed, and use cmd.run"
                .into(),
        ));
    }
    Ok(())
}

/// Returns the call that undoes a state whose command runs in `shell`, or `None` if the state
/// declares none.
///
/// Fails if `undo` is not a command line, or is combined with `undo_repeat`.
pub(super) fn declared(args: &Args, shell: &Program) -> Result<Option<Reversal>, ArgumentError> {
    let repeats = args.flag("undo_repeat", false)?;
    let (phase, summary, mut arguments) = match (args.get("undo"), repeats) {
        (None, false) => return Ok(None),
        (None, true) => {
            let arguments = reversal::inherit(args, &format!("{INHERITED} {REPEATED}"));
            (UndoPhase::Repeat, "repeated", arguments)
        }
        (Some(Value::String(line)), false) if !line.trim().is_empty() => {
            let mut arguments = reversal::inherit(args, INHERITED);
            arguments["name"] = json!(line);
            (UndoPhase::Restore, "executed the undo command of", arguments)
        }
        (Some(_), false) => {
            return Err(ArgumentError("argument undo must be a command line, or false".into()));
        }
        (Some(_), true) => {
            return Err(ArgumentError(
                "undo and undo_repeat cannot be combined; remove one of them".into(),
            ));
        }
    };

    // These also depend on global arguments, grains and earlier states, which an undo lacks.
    let of_run =
        shell.run_env.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    arguments["env"] = of_run.chain(shell.env.iter().cloned()).collect();
    arguments["shell"] = json!(shell.words.first());
    arguments["runas"] = json!(shell.runas);
    arguments["umask"] = json!(shell.umask);
    Ok(Some(Reversal::state(phase, "", summary, "cmd.run", &arguments)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_command_inherits_the_login_but_not_the_input() {
        let args = Args::default().with("undo", "down").with("cwd", "/srv").with("stdin", "up");
        let shell = Program::new("bash").runas(Some("app".into())).env("A", "1");

        let call = declared(&args, &shell).expect("valid").expect("declared");

        let expected = json!({
            "name": "down", "cwd": "/srv", "env": {"A": "1"}, "shell": "bash", "runas": "app",
            "umask": null,
        });
        assert_eq!(Value::Object(call.arguments), expected);
    }

    #[test]
    fn an_undo_that_cannot_run_is_refused() {
        let repeated = Args::default().with("undo_repeat", true);
        let shell = Program::new("sh");

        assert!(check_script(&repeated).is_err());
        assert!(check_command(&repeated.clone().with("template", "jinja")).is_err());
        assert!(declared(&repeated.with("undo", "down"), &shell).is_err());
        assert!(declared(&Args::default().with("undo", true), &shell).is_err());
    }
}
