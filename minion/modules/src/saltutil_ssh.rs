//! `saltutil.ssh`, which calls a function on the hosts of this minion's roster. An orchestration
//! uses it for `ssh: True`.
//!
//! The program `saltern` does the work, with the roster, the keys and the trees of this host. The
//! function's arguments go to its standard input, so that no process list shows them.

use super::{Args, Function, FunctionError, FunctionOutput, FunctionResult, HostMut, Program};
use saltern_wire::salt_states::roster_target_flag;
use saltern_wire::{Decoder, Map, Value};
use serde_json::json;

/// The name of the program that logs in to the hosts.
const PROGRAM: &str = "saltern";

/// The option that names the directory of Salt's files `master` and `roster`.
const CONFIG_DIR_OPTION: &str = "ssh.config_dir";

/// The exit code that stands for a program which does not exist.
const EXIT_NOT_FOUND: i32 = 127;

/// The return code of a host without a result. `ssh` uses it for its own failures.
const RETCODE_NO_RESULT: i64 = 255;

pub(super) const FUNCTIONS: &[Function] = &[Function::writes("saltutil.ssh", call_over_ssh)];

/// Runs the call. The return code is 1 unless all hosts have succeeded.
///
/// Fails with the program's own message if there is no roster, or if no host matches.
fn call_over_ssh(host: &HostMut, args: &Args) -> FunctionResult {
    let mut keywords = args.mapping("kwarg")?;
    if let Some(pillar) = args.get("pillar") {
        keywords.insert("pillar".into(), pillar.clone());
    }

    let config_dir = host.tree().option(CONFIG_DIR_OPTION)?;
    let config_dir = config_dir.as_ref().and_then(Value::as_str);
    let program = Program::new(program_path())
        .args(["ssh", "run", "--stdin", "--needs-roster", "-o", "json"])
        .args(config_dir.map(|dir| format!("--config-dir={dir}")))
        .args(args.non_empty_text("roster")?.map(|kind| format!("--roster={kind}")))
        .args(roster_target_flag(args)?)
        .arg("--")
        .arg(args.texts("tgt")?.join(","))
        .arg(args.required_text("fun")?)
        .stdin(json!({"arg": args.list("arg"), "kwarg": keywords}).to_string());

    let output = host.run(&program)?;
    let document: Value = Decoder::RETURN.json(&output.stdout).unwrap_or_default();
    let results: Map = match (document["hosts"].as_object(), output.retcode) {
        (Some(hosts), _) => hosts.iter().map(|(id, each)| (id.clone(), result_of(each))).collect(),
        (None, EXIT_NOT_FOUND) => {
            return Err(FunctionError::Failed(format!(
                "the program {PROGRAM} is missing; install the package with salt-ssh on this minion"
            )));
        }
        (None, code) => {
            return Err(FunctionError::Failed(format!(
                "`{PROGRAM} ssh run` exited with {code}: {}",
                output.stderr
            )));
        }
    };

    let succeeded = results.values().all(|result| result["retcode"] == 0);
    Ok(FunctionOutput { value: results.into(), retcode: i32::from(!succeeded) })
}

/// Returns the path of `saltern` in the directory of the minion's executable. If it is not there,
/// returns the bare name, for a search in `PATH`.
fn program_path() -> String {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    let existing = beside.filter(|path| path.is_file());
    existing.map_or_else(|| PROGRAM.to_owned(), |path| path.to_string_lossy().into_owned())
}

/// Converts the `status` of one host, as the program prints it, into its return and return code.
fn result_of(status: &Value) -> Value {
    let error = status["error"].as_str().unwrap_or_default();
    match status["status"].as_str() {
        Some("returned") => {
            let retcode = status["retcode"].as_i64().filter(|code| *code != 0);
            let retcode = retcode.unwrap_or(i64::from(status["success"] != true));
            json!({"return": status["return"], "retcode": retcode})
        }
        Some("not_started") => json!({"return": error, "retcode": RETCODE_NO_RESULT}),
        _ => {
            let message = format!("The result is unknown: {error}");
            json!({"return": message, "retcode": RETCODE_NO_RESULT})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_has_succeeded_has_the_return_code_0() {
        let returned = |success: bool, retcode: i32| json!({"status": "returned", "success": success, "retcode": retcode, "return": "a"});

        for (status, retcode) in [
            (returned(true, 0), 0),
            (returned(false, 0), 1),
            (returned(false, 2), 2),
            (json!({"status": "not_started", "error": "denied"}), 255),
            (json!({"status": "unknown", "error": "lost"}), 255),
        ] {
            assert_eq!(result_of(&status)["retcode"], retcode, "{status}");
        }
    }
}
