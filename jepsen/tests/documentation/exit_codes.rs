//! Generates `ops/docs/reference/exit-codes.md` from the lists that the programs show in their
//! help.

use crate::markdown::{begin_page, sentence, table};
use crate::page;
use saltern_system::exit_code::ExitCodes;

const INTRODUCTION: &str = r#"
This page lists the exit codes of every Saltern program. Codes from 64 to 78 follow the conventions
of `sysexits.h`. A script can use the code to tell a failed job from a cluster that is unavailable:

```sh
saltern run 'web-*' test.ping
case $? in
    0)     echo "all minions returned" ;;
    1)     echo "the function failed on a minion" ;;
    2)     echo "no minion matched" ;;
    3)     echo "some minions did not return" ;;
    69|75) echo "the cluster is unavailable" ;;
esac
```
"#;

const SALTERN_NOTES: &str = "\
`salt`, `salt-key`, `salt-run`, `salt-cp`, `salt-ssh` and `salt-cloud` use the same codes, and
`salt-call` those of `saltern-minion call`. In these cases, they use Salt's codes instead:

- `salt` and `salt-cp` exit with 1 if a minion did not return or was left out.
- `salt` exits with 42 if the target or the function is missing, and `salt-cp` if it cannot read a
  source.
- `salt-ssh` exits with 20 if a host failed, was not reached or has an unknown result.
- `salt-call` exits with 255 if the function does not exist.
- `salt-key` exits with 0 if there is no key to delete, or if a key to accept is already accepted.

Some commands give the codes 1 and 2 a more specific meaning, which their
[pages](commands/saltern/index.md) explain. For example, `saltern drill run` exits with 2 if a
guardrail stopped the drill.

`saltern plan --branch` exits with 1 if the branch does not render, and with 3 if its effect on a
minion is unknown or uncertain. Changes alone give 0, unless you pass `--fail-on-change`.

A command that is interrupted by a signal exits with 128 plus the number of the signal: 129 for
SIGHUP, 130 for Ctrl-C and 143 for SIGTERM. Commands that run until you stop them, such as
`saltern event follow`, exit with 0 instead. The code 141 means that the program that was reading
the output has closed the pipe.
";

const MASTER_NOTES: &str = "\
The systemd unit restarts the master after any failure except 65 and 78. Those two need an operator.
";

const MINION_NOTES: &str = "\
The systemd unit restarts the minion after any failure except 78.

With `--retcode-passthrough`, `saltern-minion call` exits with the function's own exit code. It exits
with 130 if it is interrupted by Ctrl-C, and with 143 after SIGTERM.
";

/// The name, the exit codes and further notes of each program.
const PROGRAMS: [(&str, ExitCodes, Option<&str>); 4] = [
    ("saltern", saltern_cli::cli::EXIT_CODES, Some(SALTERN_NOTES)),
    ("saltern-master", saltern_cluster::program::EXIT_CODES, Some(MASTER_NOTES)),
    ("saltern-minion", saltern_minion::cli::EXIT_CODES, Some(MINION_NOTES)),
    ("saltern-swarm", saltern_swarm::cli::EXIT_CODES, None),
];

#[test]
fn the_exit_code_reference_is_up_to_date() {
    let mut text = begin_page("Exit codes", INTRODUCTION.trim_start());
    for (program, codes, notes) in PROGRAMS {
        let rows = codes.iter().map(|(code, meaning)| [code.to_string(), sentence(meaning)]);
        text += &format!("\n## `{program}`\n{}", table(["Code", "Meaning"], rows));
        if let Some(notes) = notes {
            text += &format!("\n{notes}");
        }
    }

    page::assert_up_to_date("reference/exit-codes.md", &text);
}

#[test]
fn exit_codes_are_described_once_and_in_order() {
    for (program, codes, _) in PROGRAMS {
        assert!(codes.is_sorted_by(|a, b| a.0 < b.0), "sort the exit codes of {program}");
        assert!(codes.iter().all(|(_, meaning)| meaning.ends_with('.')), "{program}: {codes:?}");
    }
}
