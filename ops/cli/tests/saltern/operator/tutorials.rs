//! Runs the tutorials exactly as they are written, and checks the output that they show.
//!
//! The `sh` and `console` blocks of the tutorials on a cluster run in one shell, in the order of
//! `SUMMARY.md`. The shell has its own network and PID namespaces, so the tutorials' fixed ports
//! are free and no process outlives it. The tutorial on `salt-ssh` has a shell of its own, and a
//! throwaway host. The one on machines runs on a throwaway hypervisor. Only `ops/setup` and `cargo`
//! do nothing. The compiled programs are linked to the place where Cargo would have put them.
//!
//! The pages are the only source of expectations:
//!
//! - Every command must succeed, unless the page shows its exit code with `echo $?`.
//! - A command in a `console` block must print the lines below it, and no others. A line `…` stands
//!   for any number of lines, and `…` at the end of a line for the rest of that line.
//! - Values that differ between runs are ignored ([`VARYING_VALUES`]). So is the order in which
//!   minions return, which a page shows as alphabetical. Progress lines are ignored too.
//! - The output of an `sh` block is not checked.

use anyhow::{Context, ensure};
use regex::Regex;
use saltern_fleet::binaries::Binaries;
use saltern_lab::ssh::{SshHost, System};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

/// The tutorial that needs a host instead of a cluster.
const SSH_TUTORIAL: &str = "tutorials/salt-ssh.md";

/// The tutorial that needs LXC, and starts a cluster of its own.
const MACHINES_TUTORIAL: &str = "tutorials/machines.md";

/// The shell code that gives the hypervisor the network that Debian's package of LXC sets up.
const START_LXC_NETWORK: &str =
    "sed -i s/br0/lxcbr0/ /etc/lxc/default.conf; /usr/libexec/lxc/lxc-net start";

/// The line that the script prints before each step, to separate their output.
const STEP_SEPARATOR: &str = "---- step ----";

/// The command with which a page shows the exit code of the previous command.
const SHOW_EXIT_CODE: &str = "echo $?";

/// The start of the warning about old data. A master can miss its leader for a moment on a busy
/// machine, so a command may print this although its page does not show it.
const STALE_WARNING: &str = "WARNING: no quorum: this data from ";

/// The maximum number of times that one step may call `sleep` while it waits for a condition. The
/// tutorials sleep for a second, so this allows two minutes or more, for a busy machine.
const SLEEPS_MAX: u32 = 120;

/// The patterns of the values that differ between runs, each with its replacement. Other numbers,
/// such as counts of minions and exit codes, must be the same as on the page.
const VARYING_VALUES: [(&str, &str); 8] = [
    (r"/\S*/tmp\.[[:alnum:]]{10}", "<directory>"),
    (r"(\d{4}-\d\d-\d\dT)?\d\d:\d\d:\d\d(\.\d+)?Z?", "<time>"),
    (r" +(less than )?\d+(\.\d+)? m?s\b", " <duration>"),
    // Job ids, revisions, cluster ids and fingerprints.
    (r"\b[0-9a-f]{12,}\b", "<id>"),
    (r"\blog index \d+", "log index <number>"),
    (r"\b\d+ bytes\b", "<number> bytes"),
    // The addresses that LXC gives to containers.
    (r"\b10\.0\.3\.\d+", "<address>"),
    // The reader of the pages is called ada. In the test's namespace, the user is root.
    (r"\b(ada|root)$", "<user>"),
];

/// An `sh` block, or one command of a `console` block.
#[derive(Debug, PartialEq)]
struct Step {
    /// The page and the line on which the step begins.
    location: String,
    /// The shell code.
    code: String,
    /// The output that the page shows, or `None` for an `sh` block.
    shown: Option<String>,
}

/// Returns the steps of the tutorials for whose path `is_wanted` is true, in the order of the
/// site's table of contents.
fn read_tutorials(is_wanted: fn(&str) -> bool) -> anyhow::Result<Vec<Step>> {
    let site = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let summary = std::fs::read_to_string(site.join("SUMMARY.md"))?;

    let mut steps = Vec::new();
    for link in Regex::new(r"tutorials/[\w-]+\.md")?.find_iter(&summary) {
        let page = link.as_str();
        if !is_wanted(page) {
            continue;
        }

        let page_steps = parse_steps(page, &std::fs::read_to_string(site.join(page))?)?;
        ensure!(!page_steps.is_empty(), "{page} contains no commands");
        steps.extend(page_steps);
    }

    ensure!(!steps.is_empty(), "SUMMARY.md lists no tutorials");
    Ok(steps)
}

/// Returns the steps in the Markdown `text` of `page`.
///
/// Fails on a code block that would otherwise be skipped unnoticed.
fn parse_steps(page: &str, text: &str) -> anyhow::Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = text.lines().zip(1..);
    while let Some((fence, fence_number)) = lines.next() {
        if !fence.trim_start().starts_with("```") {
            continue;
        }

        let location = format!("{page}:{fence_number}");
        let block: Vec<_> = lines.by_ref().take_while(|(line, _)| *line != "```").collect();
        if fence == "```sh" {
            let code = block.iter().map(|(line, _)| *line).collect::<Vec<_>>().join("\n");
            steps.push(Step { location, code, shown: None });
            continue;
        }

        let has_prompt = block.first().is_some_and(|(line, _)| line.starts_with("$ "));
        ensure!(
            fence == "```console" && has_prompt,
            "{location}: use an unindented `sh` block, or a `console` block that begins with `$ `"
        );
        for (line, number) in block {
            if let Some(command) = line.strip_prefix("$ ") {
                let location = format!("{page}:{number}");
                steps.push(Step { location, code: command.to_owned(), shown: Some(String::new()) });
            } else if let Some(Step { shown: Some(shown), .. }) = steps.last_mut() {
                shown.push_str(line);
                shown.push('\n');
            }
        }
    }

    Ok(steps)
}

/// Returns a Bash script that runs `steps`, and exits at the first command that fails unexpectedly.
fn build_script(steps: &[Step]) -> String {
    // The logs of the masters and minions are left only if the script ends before the clean-up.
    let mut script = format!(
        "exec 2>&1\n\
         set -e\ntrap 'tail -n 15 \"$TMPDIR\"/*/*.log 2>/dev/null || true' EXIT\n\
         ops/setup() {{ :; }}\n\
         cargo() {{ :; }}\n\
         sleep() {{\n\
         ((++sleeps < {SLEEPS_MAX})) || {{ echo 'the wait timed out'; exit 1; }}\n\
         command sleep \"$1\"\n}}\n"
    );

    for (index, step) in steps.iter().enumerate() {
        let code = &step.code;
        let shows_exit_code = steps.get(index + 1).is_some_and(|next| next.code == SHOW_EXIT_CODE);

        // Printing the separator overwrites `$?`, so the exit code is saved in a variable.
        script += &format!("echo '{STEP_SEPARATOR}'; sleeps=0\n");
        if shows_exit_code {
            script += &format!("exit_code=0; {{ {code}\n}} || exit_code=$?\n");
        } else if code == SHOW_EXIT_CODE {
            script += "echo $exit_code\n";
        } else {
            script += &format!("{code}\n");
        }
    }

    script
}

/// Returns a `bash -c` command that runs in a new PID namespace, and in those that the further
/// `options` of `unshare` ask for. The caller appends the script.
///
/// Skips the test if this user may not create them.
fn isolated_shell(options: &[&str]) -> Command {
    let mut options = options.to_vec();
    if !rustix::process::geteuid().is_root() {
        options.push("--map-root-user");
    }
    options.extend(["--pid", "--fork", "--kill-child", "--mount-proc"]);
    saltern_skip::unless_namespaces(&options.join(" "));

    let mut command = Command::new("unshare");
    command.args(options).args(["bash", "-c"]);

    // The developer's own settings, such as SALTERN_TOKEN, must not reach the programs.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("SALTERN_") {
            command.env_remove(name);
        }
    }

    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    command.env("PATH", path).env("NO_COLOR", "1");
    command
}

/// Links the compiled programs into `target_dir`, where `cargo build` would put them.
fn link_programs(target_dir: &Path) -> anyhow::Result<()> {
    let built = Binaries::find()?;
    let dir = target_dir.join("debug");
    std::fs::create_dir(&dir)?;
    for program in [&built.cli, &built.master, &built.minion] {
        std::os::unix::fs::symlink(program, dir.join(program.file_name().context("a name")?))?;
    }

    Ok(())
}

/// Returns the lines of `output` without trailing spaces, and with the varying values replaced.
fn normalise(output: &str) -> Vec<String> {
    static PATTERNS: LazyLock<[(Regex, &str); VARYING_VALUES.len()]> = LazyLock::new(|| {
        VARYING_VALUES.map(|(pattern, name)| (Regex::new(pattern).expect("a valid pattern"), name))
    });

    let mut lines = Vec::new();
    for line in output.lines() {
        let mut line = line.trim_end().to_owned();
        for (pattern, replacement) in PATTERNS.iter() {
            line = pattern.replace_all(&line, *replacement).into_owned();
        }
        lines.push(line);
    }

    lines
}

/// Returns whether `line` reports progress, which a command does only if it has to wait.
fn is_progress(line: &str) -> bool {
    static PROGRESS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^(in progress|[a-z]+-\d+(, [a-z]+-\d+)*): \S").expect("a valid pattern")
    });

    PROGRESS.is_match(line)
}

/// Sorts the returns in `lines` by minion. A return begins with a line such as `web-1:`, and ends
/// at the next return or at the command's final `ERROR:` line.
fn sort_returns(mut lines: Vec<String>) -> Vec<String> {
    static HEADER: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"^[a-z]+-\d+:$").expect("a valid pattern"));

    let Some(start) = lines.iter().position(|line| HEADER.is_match(line)) else { return lines };
    let ends_with_error = lines.last().is_some_and(|line| line.starts_with("ERROR:"));
    let end = lines.len() - usize::from(ends_with_error);

    let mut returns: Vec<_> =
        lines[start..end].chunk_by(|_, next| !HEADER.is_match(next)).collect();
    returns.sort();
    let sorted = returns.concat();
    lines.splice(start..end, sorted);
    lines
}

/// Returns whether the `printed` lines are the `shown` ones, where `…` stands for omitted text.
fn lines_match(shown: &[String], printed: &[String]) -> bool {
    let Some((first, rest)) = shown.split_first() else { return printed.is_empty() };
    if first.trim_start() == "…" {
        return (0..=printed.len()).any(|skipped| lines_match(rest, &printed[skipped..]));
    }

    let Some((line, printed_rest)) = printed.split_first() else { return false };
    let is_same = match first.strip_suffix('…') {
        Some(beginning) => line.starts_with(beginning),
        None => line == first,
    };
    is_same && lines_match(rest, printed_rest)
}

/// Returns whether a command that `printed` this output agrees with the output `shown` on a page.
fn output_matches(shown: &str, printed: &str) -> bool {
    let mut printed = normalise(printed);
    printed.retain(|line| !is_progress(line));
    if !shown.contains(STALE_WARNING) {
        printed.retain(|line| !line.starts_with(STALE_WARNING));
    }

    lines_match(&normalise(shown), &sort_returns(printed))
}

#[test]
fn tutorials_work_as_written() -> anyhow::Result<()> {
    let steps = read_tutorials(|page| page != SSH_TUTORIAL && page != MACHINES_TUTORIAL)?;

    // Jobs start in root's home directory, which an ordinary user cannot enter even as the root of
    // a user namespace.
    let preparation = "ip link set lo up; [ -x ~root ] || mount -t tmpfs -o mode=700 none ~root";
    check_steps(isolated_shell(&["--net"]), preparation, &steps)
}

#[test]
fn the_ssh_tutorial_works_as_written() -> anyhow::Result<()> {
    saltern_skip::unless_containers();

    // The reader's `ssh` knows the host and has a key for it. `ssh` ignores the variable HOME.
    let host = SshHost::start("web-1.example.org", System::Debian)?;
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("config");
    let ssh = dir.path().join("ssh");
    std::fs::write(&config, host.access.ssh_config())?;
    std::fs::write(&ssh, format!("#!/bin/sh\nexec /usr/bin/ssh -F {} \"$@\"\n", config.display()))?;
    std::fs::set_permissions(&ssh, std::fs::Permissions::from_mode(0o755))?;

    let steps = read_tutorials(|page| page == SSH_TUTORIAL)?;
    let preparation = format!("export PATH={0}:$PATH XDG_CACHE_HOME={0}", dir.path().display());
    check_steps(isolated_shell(&[]), &preparation, &steps)?;

    for path in ["/srv/saltern-tutorial", "/var/lib/saltern/ssh"] {
        ensure!(!host.path(path).exists(), "the tutorial left {path} on the host");
    }
    Ok(())
}

/// Runs the tutorial on machines, with real containers. Fails like [`check_steps`].
pub fn check_machines_tutorial() -> anyhow::Result<()> {
    saltern_skip::unless_hypervisor();

    let built = Binaries::find()?;
    let programs = built.cli.parent().context("a directory")?.display();

    // The hypervisor passes on neither files nor variables by itself.
    let enter = r#"exec "$0" -w "$HOME" "${@:1:$#-1}" \
        env --chdir "$HOME" HOME="$HOME" TMPDIR="$HOME" NO_COLOR=1 bash -c "${!#}""#;
    let mut shell = Command::new("bash");
    shell.args(["-c", enter, concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/hypervisor")]);
    shell.arg(format!("-m{programs}"));
    shell.args(option_env!("ROCKSDB_LIB_DIR").map(|directory| format!("-m{directory}")));

    // `check_steps` changes HOME, from which the hypervisor would find its image.
    let home = std::env::var("HOME")?;
    shell.env("XDG_CACHE_HOME", std::env::var("XDG_CACHE_HOME").unwrap_or(home + "/.cache"));

    let steps = read_tutorials(|page| page == MACHINES_TUTORIAL)?;
    check_steps(shell, &format!("{START_LXC_NETWORK}; PATH={programs}:$PATH"), &steps)
}

/// Runs the shell code `preparation` and then `steps` in `shell`. Fails if a step fails or prints
/// something else than its page shows, or if files are left.
fn check_steps(mut shell: Command, preparation: &str, steps: &[Step]) -> anyhow::Result<()> {
    // Run all steps, and split the output by step.
    let home = tempfile::Builder::new().prefix("saltern-").tempdir()?;
    link_programs(home.path())?;
    let output = shell
        .arg(format!("{preparation}\n{}", build_script(steps)))
        .envs(["HOME", "TMPDIR", "CARGO_TARGET_DIR"].map(|name| (name, home.path())))
        .current_dir(home.path())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let outputs: Vec<&str> = text.split(&format!("{STEP_SEPARATOR}\n")).skip(1).collect();
    ensure!(!outputs.is_empty(), "the script did not start: {output:?}");

    // Report every difference, so that one run is enough to update the pages.
    let mut problems = Vec::new();
    for (index, (step, printed)) in steps.iter().zip(&outputs).enumerate() {
        let Step { location, code, shown } = step;
        let is_last = index + 1 == outputs.len();
        if is_last && !output.status.success() {
            problems.push(format!("{location}: {code}\nfailed ({}):\n{printed}", output.status));
        } else if let Some(shown) = shown
            && !output_matches(shown, printed)
        {
            problems.push(format!("{location}: {code}\nshown:\n{shown}printed:\n{printed}"));
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    ensure!(outputs.len() == steps.len(), "the shell exited before the last step: {text}");

    // The clean-up must have removed everything that the tutorials created.
    let entries = std::fs::read_dir(home.path())?.flatten().map(|entry| entry.file_name());
    let leftovers: Vec<_> = entries.filter(|name| name != "debug").collect();
    ensure!(leftovers.is_empty(), "the tutorials left these files behind: {leftovers:?}");
    Ok(())
}

#[test]
fn output_matches_despite_omissions_and_varying_values() {
    for (shown, printed) in [
        ("", ""),
        ("a\n…\nd", "a\nb\nc\nd"),
        ("a\n    …\nb", "a\nb"),
        ("…\na\nb", "a\nc\na\nb"),
        ("m1  …", "m1  leader"),
        ("db-1:\n  a", "db-1, web-1: running, at rendering\ndb-1:\n  a"),
        ("done", "in progress: waiting for m1\ndone"),
        ("Changes:", "Changes:   "),
        ("revision 4c1bd8f46245", "revision 47a0cd64a733"),
        ("at 2026-12-26T10:50:12.517064Z by ada", "at 2027-01-02T03:04:05Z by root"),
        ("is 4 s old", "is less than 1 s old"),
        ("time:   0.820 ms", "time:  12.5 ms"),
        ("/tmp/tmp.AbCdEf1234/m1", "/var/tmp/saltern-x/tmp.0123456zZz/m1"),
        ("db-1:\n  a\nweb-1:\n  b\nERROR: c", "web-1:\n  b\ndb-1:\n  a\nERROR: c"),
    ] {
        assert!(output_matches(shown, printed), "{shown:?} should match {printed:?}");
    }
}

#[test]
fn missing_extra_reordered_or_changed_output_does_not_match() {
    for (shown, printed) in [
        ("a", ""),
        ("", "a"),
        ("a", "a\nb"),
        ("a\nc", "a\nb\nc"),
        ("a", "ab"),
        ("a", "  a"),
        ("…\nb\n…\na\n…", "a\nb"),
        ("a\n…\na", "a"),
        ("m1  …", "m2  leader"),
        ("failure tolerance: 1", "failure tolerance: 0"),
        ("75", "0"),
        ("revision 4c1bd8f46245", "revision unknown"),
        ("password = (secret)", "password = hunter2-hunter2"),
        ("/tmp/tmp.AbCdEf1234/m1", "/tmp/tmp.AbCdEf1234/m2"),
        ("db-1:\n  a\nweb-1:\n  b", "web-1:\n  a\ndb-1:\n  b"),
    ] {
        assert!(!output_matches(shown, printed), "{shown:?} should not match {printed:?}");
    }
}

#[test]
fn pages_are_split_into_steps() -> anyhow::Result<()> {
    let page = "$ prose\n```sh\na\nb\n```\n```console\n$ c\n$ d\nresult\n```\n";
    let step = |line: u32, code: &str, shown: Option<&str>| Step {
        location: format!("page:{line}"),
        code: code.to_owned(),
        shown: shown.map(str::to_owned),
    };

    assert_eq!(
        parse_steps("page", page)?,
        [step(2, "a\nb", None), step(7, "c", Some("")), step(8, "d", Some("result\n"))]
    );
    for unchecked in ["```console\nresult\n```", "```bash\na\n```", "  ```sh\n  a\n  ```"] {
        assert!(parse_steps("page", unchecked).is_err(), "{unchecked}");
    }

    Ok(())
}

#[test]
fn script_stops_at_a_failure_unless_the_page_shows_the_exit_code() -> anyhow::Result<()> {
    let page = "```console\n$ (exit 75)\n$ echo $?\n$ false\n$ echo unreachable\n```";
    let script = build_script(&parse_steps("page", page)?);

    let dir = tempfile::tempdir()?;
    let output = Command::new("bash").args(["-c", &script]).env("TMPDIR", dir.path()).output()?;

    let printed = String::from_utf8(output.stdout)?.replace(&format!("{STEP_SEPARATOR}\n"), "");
    assert_eq!(printed, "75\n");
    assert_eq!(output.status.code(), Some(1));
    Ok(())
}
