//! Tests the `highstate` outputter, both against output recorded from stock Salt and through
//! `salt-call`.

use clap::Parser;
use saltern_cli::output::highstate::Highstate;
use saltern_cli::output::style::strip_colors;
use serde_json::{Value, json};
use std::os::unix::process::CommandExt;
use std::path::Path;

/// A command line that has only the options of the `highstate` outputter.
#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    states: Highstate,
}

/// Formats recorded state results with the `highstate` outputter, and compares the text with what
/// stock Salt printed for them.
#[test]
fn state_runs_are_printed_exactly_as_by_salt() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../jepsen/salt/cases/output");
    let cases: Vec<_> = std::fs::read_dir(dir).expect("cases").flatten().collect();
    assert!(cases.len() >= 7);

    for file in cases {
        // A case file has three sections: the options (`ask`), the state results (`answer`), and
        // the text that Salt printed.
        let case = std::fs::read_to_string(file.path()).expect("a case");
        let section = |name: &str| {
            case.split("\n@@ ").find_map(|section| section.strip_prefix(name)).expect(name)
        };
        let [request, response] = ["ask\n", "answer\n"]
            .map(|name| serde_json::from_str::<Value>(section(name)).expect("JSON"));

        // Turn Salt's options into command-line flags.
        let flags =
            request["options"].as_object().into_iter().flatten().map(|(name, value)| match value {
                value if value == true => format!("--{}", name.replace('_', "-")),
                value => {
                    format!("--{}={}", name.replace('_', "-"), value.to_string().trim_matches('"'))
                }
            });

        // Build a minion's return with fixed times. The states are inserted in reverse, so that
        // the outputter must sort them by `__run_num__`.
        let results = response["states"].as_array().expect("states");
        let states = results.iter().enumerate().rev().map(|(number, state)| {
            let [function, id, name] =
                ["function", "id", "name"].map(|key| state[key].as_str().expect("text"));
            let mut state = state.clone();
            state["__run_num__"] = json!(number);
            state["start_time"] = json!("12:00:00.000000");
            state["duration"] = json!(1.0);

            // Salt's tag for a state is `module_|-id_|-name_|-function`.
            (function.replace('.', &format!("_|-{id}_|-{name}_|-")), state)
        });

        let outputter = Flags::parse_from(["salt".into()].into_iter().chain(flags)).states;
        let job_failed = false;
        let printed = outputter.format_return("local", &states.collect(), job_failed);
        assert_eq!(strip_colors(&printed.expect("a run")), section("text\n"), "{:?}", file.path());
    }
}

#[test]
fn the_states_of_one_id_are_merged_but_counted_separately() {
    let state = |changes: Value| -> Value {
        json!({"result": true, "changes": changes, "duration": 1.5, "__sls__": "web"})
    };
    let run = json!({
        "file_|-old_|-/a_|-absent": state(json!({})),
        "file_|-old_|-/b_|-absent": state(json!({"removed": "/b"})),
    });

    let outputter = Flags::parse_from(["salt", "--state-compress-ids"]).states;
    let printed = strip_colors(&outputter.format_return("web", &run, false).expect("a run"));

    for part in [
        "ID: old (2)\n",
        "Name: state_compressed_web_old_True\n",
        "Duration: 3.0 ms",
        "compressed changes:",
        "Succeeded: 2 (changed=1)",
    ] {
        assert!(printed.contains(part), "{part}:\n{printed}");
    }
}

#[test]
fn an_orchestration_shows_what_its_minions_returned_instead_of_states() {
    let state = |changes: Value| -> Value {
        json!({"result": false, "changes": changes, "duration": 2.0, "__parallel__": true})
    };
    let returns = json!({"web-1": false, "web-2": ["no such SLS"]});
    let omitted = json!({"comment": "This result lacks 1 return"});
    let run = json!({
        "salt_|-a_|-a_|-state": state(json!({"out": "highstate", "ret": returns})),
        "salt_|-b_|-b_|-state": state(json!({"out": "highstate", "ret": {}, "omitted": omitted})),
    });

    let returned = json!({"data": {"m": run}, "outputter": "highstate", "retcode": 1});
    let printed = Highstate::default().format_orchestration(&returned).expect("an orchestration");
    let printed = strip_colors(&printed);

    for part in [
        "Changes:   \n              web-1:\n                  False\n",
        "\n              web-2:\n                  Data failed to compile:\n",
        "\n              This result lacks 1 return\n",
        " 2.000 ms\n",
    ] {
        assert!(printed.contains(part), "{part}:\n{printed}");
    }
    assert_eq!(Highstate::default().format_orchestration(&json!({"data": {}})), None);
}

#[test]
fn control_characters_in_state_results_are_not_printed() {
    let bell = "\u{7}";
    let run = json!({
        "a\u{7}_|-\u{7}_|-b\u{7}_|-c": {
            "result": 5, "comment": [bell], "duration": bell, "changes": {bell: bell},
        },
    });
    assert!(!Highstate::default().format_return("web", &run, false).expect("a run").contains(bell));
}

/// Runs `saltern` under the name `salt-call`, without a master, and checks Salt's output and exit
/// codes for a failing state and for a missing SLS.
#[test]
fn salt_call_applies_a_local_tree() {
    let dir = tempfile::tempdir().expect("a directory");

    // Write a tree with one failing state, whose ID comes from the pillar.
    let sls = "{{ pillar.who }}: test.fail_without_changes";
    for (name, text) in [
        ("top.sls", "base: {'*': [data]}"),
        ("data.sls", "who: me"),
        ("a.sls", sls),
        ("minion.yaml", "id: web"),
    ] {
        std::fs::write(dir.path().join(name), text).expect("written");
    }

    // Each case gives the arguments, the exit code and the beginning of stdout.
    for (line, code, expect) in [
        ("state.apply a", 1, "local:\n----------\n          ID: me\n"),
        (
            "state.apply a --state-output=terse --retcode-passthrough",
            2,
            "local:\n  Name: me - Function: test.fail_",
        ),
        (
            "state.apply a --out=nested",
            1,
            "local:\n    ----------\n    test_|-me_|-me_|-fail_without_changes:\n",
        ),
        (
            "state.apply b",
            1,
            "local:\n    Data failed to compile:\n\
             ----------\n    No matching sls found for 'b' in env 'base'\n",
        ),
    ] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
        command
            .arg0("salt-call")
            .current_dir(&dir)
            .args(["--local", "--file-root=.", "--pillar-root=."])
            .args(line.split(' '));
        let output = command
            .env("SALTERN_MINION_CONFIG", "minion.yaml")
            .env("SALTERN_MINION_DATA_DIR", dir.path())
            .output()
            .expect("ran");
        assert!(
            output.status.code() == Some(code) && output.stdout.starts_with(expect.as_bytes()),
            "{line}: {output:?}"
        );
    }
}
