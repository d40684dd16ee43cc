//! Compares the output of `salt`, `salt-key` and `salt-run` with transcripts recorded from real
//! Salt.
//!
//! Each recorded command runs against a fake master that serves the same data as Salt's master did.
//! The output must match byte for byte, unless `ops/docs/reference/differences-from-salt.md`
//! documents a different output.
//!
//! A command's transcript consists of its stdout, its stderr and its exit code, in that order.

use crate::fake_master::{
    FakeMaster, RecordedRequest, Reply, StreamEnding, error_reply, ok_reply, settings_reply,
};
use crate::waiting::{done_event, return_event};
use saltern_model::batch::{BatchPolicy, BatchView, JobStatus};
use saltern_wire::batch::BatchSize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

const TRANSCRIPTS: [&str; 2] =
    [include_str!("../golden/transcript.txt"), include_str!("../golden/transcript2.txt")];

const DIFFERENCES: &str = include_str!("../../../docs/reference/differences-from-salt.md");

/// The commands whose transcript shows a jid, each with that jid.
const JIDS: [(&str, &str); 5] = [
    ("salt -v web-a cmd.run_all echo hi", "20261123000517940496"),
    ("salt -b 1 * test.ping", "20261123000531329794"),
    ("salt --async * test.ping", "20261123000535749844"),
    ("salt -t 5 * test.ping", "20261123000638296430"),
    ("salt -t 5 * test.ping --summary", "20261123000712754618"),
];

/// One command from a Salt transcript, with its recorded output and exit code.
struct RecordedCommand {
    command: String,
    output: String,
}

/// Splits the transcripts into commands. A command begins with a `$ ` line, and its output ends
/// with an `[rc=N]` line.
fn recorded_commands() -> Vec<RecordedCommand> {
    let mut commands = Vec::new();
    for transcript in TRANSCRIPTS {
        let mut current: Option<RecordedCommand> = None;
        for line in transcript.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                current =
                    Some(RecordedCommand { command: command.to_owned(), output: String::new() });
            } else if let Some(mut block) = current.take() {
                // Drop Python's warnings about unclosed resources.
                if !line.starts_with("[WARNING ] unclosed")
                    && !line.starts_with("unclosed MasterMinion")
                {
                    block.output += &format!("{line}\n");
                }

                if line.starts_with("[rc=") {
                    block.output = without_runners(&block.output);
                    commands.push(block);
                } else {
                    current = Some(block);
                }
            }
        }

        // Keep a last command that has no `[rc=N]` line.
        commands.extend(current);
    }

    commands
}

/// Removes the first runner job from Salt's recorded job list, because Saltern does not store
/// runner calls as jobs. Each job in the list begins with an unindented jid (`2026…`).
fn without_runners(output: &str) -> String {
    let Some(at) = output.find("        runner.") else { return output.to_owned() };
    let begin = output[..at].rfind("\n2026").map_or(0, |before| before + 1);
    let end = output[at..].find("\n2026").map_or(output.len(), |after| at + after + 1);
    format!("{}{}", &output[..begin], &output[end..])
}

/// Returns the commands for which `differences-from-salt.md` documents a difference, each with
/// Saltern's expected output. The output is `None` if the command is not to be compared at all.
fn documented_differences() -> BTreeMap<String, Option<String>> {
    let sections = DIFFERENCES.split("\n### $ ").skip(1);
    sections
        .map(|section| {
            let (command, rest) = section.split_once('\n').expect("a heading");
            let rest = rest.split("\n## ").next().unwrap_or(rest);
            let block = rest.split("```\n").nth(1).map(str::to_owned);
            (command.to_owned(), block)
        })
        .collect()
}

/// Splits a recorded command into arguments. The transcript omits quotes, so everything after
/// `cmd.run` or `cmd.run_all` is joined into one argument.
fn split_command(command: &str) -> Vec<String> {
    let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    match words.iter().position(|word| word.starts_with("cmd.run")) {
        Some(at) => [&words[..=at], &[words[at + 1..].join(" ")]].concat(),
        None => words,
    }
}

/// Returns the `return` events that the fake master sends for `command`, in the order in which the
/// transcript shows the minions.
fn return_events(command: &str) -> Vec<Value> {
    // `both` makes two minions return the same value. The last number of each event is the retcode.
    let both = |first: &str, second: &str, value: Value, code: i32| {
        vec![return_event(first, value.clone(), code), return_event(second, value, code)]
    };
    let unknown = |function: &str| json!(format!("'{function}' is not available."));
    match command {
        "salt * cmd.run exit 3" => both("web-b", "web-a", json!(""), 3),
        "salt * no.such_fn" => both("web-b", "web-a", unknown("no.such_fn"), 254),
        "salt -v web-a cmd.run_all echo hi" => {
            let value = json!({"pid": 24984, "retcode": 0, "stderr": "", "stdout": "hi"});
            vec![return_event("web-a", value, 0)]
        }
        "salt web-a state.apply" => state_run(
            json!({"diff": "New file"}),
            [("44.136141", 93.043), ("44.230533", 0.296), ("44.230929", 0.401)],
        ),
        "salt web-a state.apply --state-output=terse" => {
            state_run(json!({}), [("52.169951", 52.021), ("52.223249", 0.254), ("52.223584", 0.33)])
        }
        "salt web-a test.version --out=json" => vec![return_event("web-a", json!("3008.3"), 0)],
        "salt * grains.item os osrelease" => {
            both("web-a", "web-b", json!({"os": "Debian", "osrelease": "12"}), 0)
        }
        "salt --summary * test.ping" | "salt -b 1 * test.ping" => {
            both("web-b", "web-a", json!(true), 0)
        }
        timed if timed.starts_with("salt -t 5") => vec![return_event("web-a", json!(true), 0)],
        _ => both("web-a", "web-b", json!(true), 0),
    }
}

/// Returns the `return` event for the `state.apply` in the recorded Salt transcript, which has
/// three states. `file_changes` are the changes of the file state. `times` gives each state's start
/// (the seconds after 00:05) and its duration in milliseconds.
fn state_run(file_changes: Value, times: [(&str, f64); 3]) -> Vec<Value> {
    let pretended =
        json!({"testing": {"old": "Unchanged", "new": "Something pretended to change"}});
    let states = [
        (
            "file_|-/srv/demo/demo-web-a_|-/srv/demo/demo-web-a_|-managed",
            "File /srv/demo/demo-web-a updated",
            file_changes,
        ),
        ("test_|-ok_|-ok_|-succeed_with_changes", "Success!", pretended),
        ("test_|-bad_|-bad_|-fail_without_changes", "Failure!", json!({})),
    ];

    // List the states in reverse, so that the output must sort them by `__run_num__`.
    let run = states.into_iter().zip(times).enumerate().rev().map(
        |(number, ((tag, comment, changes), (second, ms)))| {
            let state = json!({
                "result": number < 2, "comment": comment, "changes": changes,
                "__run_num__": number, "start_time": format!("00:05:{second}"), "duration": ms,
            });
            (tag, state)
        },
    );

    vec![return_event("web-a", run.collect(), 2)]
}

/// Returns a progress event for a job that runs on one minion at a time (`-b 1`). `held` minions
/// are still queued, and `running` minions have been allowed to start.
fn batch_event(held: u32, running: u32) -> Value {
    let policy = BatchPolicy {
        size: BatchSize::Minions(1),
        wait_ms: 0,
        failhard: false,
        slot_timeout_ms: 60_000,
        ordered: false,
    };

    let view = BatchView {
        policy,
        slots: 1,
        held,
        running,
        cooling_down: 0,
        status: JobStatus::default(),
    };

    let mut event = serde_json::to_value(view).expect("JSON");
    event["event"] = json!("batch");
    event
}

/// Returns the fake master's response to `GET /v1/jobs/<jid>` during the recorded `command`, and
/// counts the request in `lookups`.
///
/// For a batch command (`salt -b`), the first lookup shows `web-b` started and `web-a` queued, and
/// later lookups show `web-a` started. For other commands, `web-b` has not returned.
fn job_lookup_reply(command: &str, jid: &str, lookups: &AtomicUsize) -> Reply {
    let earlier_lookups = lookups.fetch_add(1, Ordering::SeqCst);
    let waiting =
        |minion: &str| json!({"minion": minion, "state": "waiting", "reason": "not delivered yet"});
    let missing = match (command.starts_with("salt -b"), earlier_lookups) {
        (true, 0) => {
            vec![
                json!({"minion": "web-a", "state": "held", "reason": "waiting for a slot"}),
                waiting("web-b"),
            ]
        }
        (true, _) => vec![waiting("web-a")],
        (false, _) => vec![waiting("web-b")],
    };

    ok_reply(json!({
        "jid": jid, "fun": "test.ping", "arguments": [],
        "target": {"kind": "glob", "expression": "*"}, "user": "root",
        "opened": 1_795_392_398_296_430_u64, "state": "open", "targeted": 2, "returned": 1,
        "master": "m1", "minions": ["web-a", "web-b"], "returns": {}, "missing": missing,
    }))
}

/// Returns the request handler of a fake master that serves the data Salt had when it printed
/// `output` for `command`.
fn transcript_handler(
    command: String,
    output: String,
) -> impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static {
    // Use the jid that Salt printed for this command. Any jid works if it printed none.
    let jid = JIDS
        .iter()
        .find(|(recorded, _)| *recorded == command)
        .map_or("20261123000501545086", |(_, jid)| jid);

    let lookups = AtomicUsize::new(0);
    move |request| match request.line.split('?').next().unwrap_or_default() {
        "GET /v1/config" => settings_reply(),
        "GET /v1/keys" => ok_reply(json!([key("web-a"), key("web-b")])),
        "POST /v1/runners" => ok_reply(json!({"value": runner_value(&request.body, &output)})),
        "POST /v1/jobs" if request.body["target"]["expression"] == "nope*" => {
            error_reply("no_match", "absent")
        }
        "POST /v1/jobs" => {
            let targets_all = request.body["target"]["expression"] == "*";
            let targeted = if targets_all { vec!["web-a", "web-b"] } else { vec!["web-a"] };
            ok_reply(json!({"jid": jid, "targeted": targeted}))
        }
        line if line.ends_with("/events") => {
            let mut events = return_events(&command);
            if command.starts_with("salt -b") {
                // Report progress first: one minion queued and one running, then none queued.
                events = [vec![batch_event(1, 1), batch_event(0, 1)], events].concat();
            }

            // In the commands with a timeout, `web-b` never returns and the stream stays open.
            if command.starts_with("salt -t 5") {
                return Reply::Events(events, StreamEnding::Silence);
            }

            events.push(done_event());
            Reply::Events(events, StreamEnding::End)
        }
        line if line == format!("GET /v1/jobs/{jid}") => job_lookup_reply(&command, jid, &lookups),
        _ => error_reply("not_found", &request.line),
    }
}

fn key(minion: &str) -> Value {
    let submitted = 1_795_392_390_290_128_u64;
    json!({
        "minion": minion, "state": "accepted", "fingerprint": "ab".repeat(32),
        "submitted": submitted,
    })
}

/// Returns the value of the runner in `call`, given the `output` that Salt printed for it.
fn runner_value(call: &Value, output: &str) -> Value {
    match call["function"].as_str().expect("a function") {
        "manage.status" if output.contains("\"down\": [\n") => {
            json!({"up": ["web-a"], "down": ["web-b"]})
        }
        "manage.status" => json!({"up": ["web-a", "web-b"], "down": []}),
        "cluster.members" => json!({
            "leader_id": "vm_master", "learner_count": 0, "learners": [], "membership_version": 4,
            "node_id": "vm_master", "recently_demoted": [], "term": 2, "unhealthy_voters": [],
            "voter_count": 1, "voters": ["vm_master"],
        }),
        "cluster.ring_info" => {
            json!({"is_clustered": false, "node_count": 1, "nodes": ["vm_master"], "vnodes": 0})
        }
        "jobs.list_jobs" => parse_job_list(output),
        _ => json!({}),
    }
}

/// Parses Salt's recorded `jobs.list_jobs` output into the runner's value.
fn parse_job_list(output: &str) -> Value {
    let mut jobs = json!({});
    let mut jid = "";
    let mut field = "";
    for line in output.lines().filter(|line| !line.starts_with('[')) {
        let text = line.trim_start();

        // The indentation shows what a line is: a jid at 0, a field name at 4, a value beyond that.
        match (line.len() - text.len(), text.strip_prefix("- ")) {
            (0, _) => jid = text.trim_end_matches(':'),
            (4, _) if text == "----------" => {}
            (4, _) => {
                field = text.trim_end_matches(':');
                jobs[jid][field] = json!([]);
            }
            (_, Some(item)) => jobs[jid][field].as_array_mut().expect("a list").push(json!(item)),
            (_, None) => jobs[jid][field] = json!(text),
        }
    }
    jobs
}

/// Runs the compiled program against the socket `server`, through a symlink in `dir` that is named
/// `arguments[0]` (such as `salt-key`). Returns stdout, stderr and the exit code in the format of a
/// transcript.
async fn run_as_salt_command(dir: &Path, server: &Path, arguments: &[String]) -> String {
    let program = dir.join(&arguments[0]);
    if !program.exists() {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_saltern"), &program).expect("a link");
    }

    let mut command = tokio::process::Command::new(program);
    command
        .env_clear()
        .env("SALTERN_SERVER", format!("unix://{}", server.display()))
        .args(&arguments[1..]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(std::time::Duration::from_secs(120), command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{arguments:?} did not end")).expect("it starts");
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("{out}{err}[rc={}]\n", output.status.code().expect("it was not killed"))
}

/// Replays command lines that were recorded with stock Salt against a fake master. Saltern must
/// print what Salt printed, unless `differences-from-salt.md` documents another output.
#[tokio::test]
async fn output_matches_every_salt_transcript_or_its_documented_difference() {
    let mut differences = documented_differences();
    let commands = recorded_commands();
    assert_eq!(commands.len(), 26, "the transcripts have changed");

    let dir = tempfile::tempdir().expect("a directory");
    for (number, RecordedCommand { command, output }) in commands.into_iter().enumerate() {
        // Expect Salt's output, unless the documentation gives another one or excludes the command.
        let expected = match differences.remove(&command) {
            Some(None) => continue,
            Some(Some(ours)) => {
                assert_ne!(
                    ours, output,
                    "{command} no longer differs from Salt: remove it from differences-from-salt.md"
                );
                ours
            }
            None => output.clone(),
        };

        let master = FakeMaster::start(
            dir.path(),
            &format!("m{number}"),
            transcript_handler(command.clone(), output),
        );
        let mut words = split_command(&command);
        if command.contains("-t 5") {
            // `web-b` never returns, so shorten the timeout from five seconds to one.
            words.iter_mut().filter(|word| *word == "5").for_each(|word| *word = "1".into());
        }

        let actual = run_as_salt_command(dir.path(), &master.path, &words).await;
        assert_eq!(actual, expected, "$ {command}");
    }

    // The page must quote this error message, and must have no entries left over.
    assert!(
        DIFFERENCES.contains("ERROR: 1 of 2 minions did not return: web-b (not delivered yet)")
    );
    assert!(
        differences.is_empty(),
        "differences-from-salt.md documents commands that are in no transcript: {:?}",
        differences.keys()
    );
}

/// `salt-key` lists the keys that it is about to change and selects each by id and fingerprint.
/// Without `-y` it needs a terminal to ask for confirmation.
#[tokio::test]
async fn salt_key_previews_changes_and_selects_keys_by_id_and_fingerprint() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |request| match request.line.as_str() {
        "GET /v1/keys" | "GET /v1/keys?consistent=true" => {
            let pending = |minion: &str, digit: &str| {
                json!({
                    "minion": minion, "state": "pending", "fingerprint": digit.repeat(64),
                    "submitted": 1,
                })
            };
            ok_reply(json!([key("old"), pending("web-a", "1"), pending("db", "2")]))
        }

        // Any other request is an accept. Confirm it with the fingerprint that was sent.
        _ => {
            let mut key = key("web-a");
            key["fingerprint"] = request.body["select"]["key"]["fingerprint"].clone();
            ok_reply(json!({"changed": [key]}))
        }
    });

    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let preview = "The following keys are going to be accepted:\nUnaccepted Keys:\nweb-a\n";
    let output = run_as_salt_command(dir.path(), &master.path, &words("salt-key -y -a web*")).await;
    assert_eq!(output, format!("{preview}Key for minion web-a accepted.\n[rc=0]\n"));

    // The request names the exact key that was shown, not the glob.
    let requests: Vec<_> =
        master.requests().into_iter().map(|request| (request.line, request.body)).collect();
    let body = json!({
        "select": {"key": {"minion": "web-a", "fingerprint": "1".repeat(64)}},
        "include_decided": false,
    });
    assert_eq!(requests[0].0, "GET /v1/keys?consistent=true");
    assert_eq!(requests[1], ("POST /v1/keys/accept".to_owned(), body));

    // Without `-y` and without a terminal, nothing is accepted.
    let output = run_as_salt_command(dir.path(), &master.path, &words("salt-key -a web*")).await;
    assert!(
        output.starts_with(preview)
            && output.contains("stdin is not a terminal")
            && output.ends_with("[rc=64]\n"),
        "{output}"
    );

    // Deleting an absent key succeeds. The last two commands only list keys.
    let output =
        run_as_salt_command(dir.path(), &master.path, &words("salt-key -y -d absent")).await;
    assert_eq!(
        output,
        "The key glob 'absent' does not match any accepted, unaccepted or rejected keys.\n[rc=0]\n"
    );

    let output =
        run_as_salt_command(dir.path(), &master.path, &words("salt-key -l pre --out=json")).await;
    assert_eq!(
        output,
        "{\n    \"minions_pre\": [\n        \"web-a\",\n        \"db\"\n    ]\n}\n[rc=0]\n"
    );

    let output = run_as_salt_command(dir.path(), &master.path, &words("salt-key -f db")).await;
    assert_eq!(output, format!("Unaccepted Keys:\ndb:  {}\n[rc=0]\n", ["22"; 32].join(":")));

    // Only the first command sent a write.
    assert_eq!(
        master.requests().iter().filter(|request| request.line.starts_with("POST")).count(),
        1
    );
}

/// Covers errors that no Salt transcript shows. Each message must name the offending value or the
/// fix.
#[tokio::test]
async fn salt_commands_explain_invalid_arguments() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| ok_reply(json!([])));

    // Each case gives the command line, the exit code (64 is a usage error, 2 means no match) and a
    // part of the message.
    for (line, code, message) in [
        ("salt -R %a test.ping", 64, "does not support -R in Saltern: range servers"),
        ("salt -d * test.ping x", 64, "only get documentation for one method at one time"),
        ("salt-run -d jobs.active x", 64, "only get documentation for one method at one time"),
        ("salt-call -d test.ping x", 64, "only get documentation for one method at one time"),
        ("salt-run -d jobs.act", 0, "jobs.active:\n    list the jobs"),
        ("salt * test.ping -c /etc/other", 64, "has no master.yaml; Saltern does not read Salt's"),
        ("salt * test.ping --log-file=/", 64, "cannot open the --log-file /"),
        ("salt-run no_such --log-file=/dev/stderr", 64, "Z ERROR 'no_such' is not available"),
        ("salt * test.ping --out=fancy", 64, "newline_values_only"),
        ("salt * test.ping --batch-wait=-1 -b 1", 64, "invalid --batch-wait -1"),
        ("salt -C web*\u{20}and test.ping", 64, "position"),
        ("salt -V", 0, "Salt Version:\n          Salt: 3008."),
        ("salt-key -l acc --versions-report", 0, "\n \nSaltern Version:\n"),
        ("salt-run --version", 0, "salt-run 3008."),
        ("salt * test.ping,test.echo", 42, "without defining all arguments"),
        ("salt * test.ping,test.echo , a , b", 42, "with more arguments than commands"),
        ("salt * test.ping,echo , a", 64, "invalid function name \"echo\""),
        ("salt -b 1 * test.ping,test.echo , a", 64, "--batch does not work with several functions"),
        ("salt --async * test.ping,test.echo , a", 64, "--async does not work with several"),
        ("salt-run --jid 12 manage.up", 64, "--jid"),
        ("salt-run no_such", 64, "'no_such' is not available; run `salt-run --help`"),
        ("salt-run jobs.lookup_jid", 64, "jobs.lookup_jid is missing the argument jid"),
        ("salt-run manage.versions 1 2", 64, "does not accept 1, 2"),
        ("salt-run state.event count=many", 64, "state.event: invalid argument count="),
        ("salt-run --async state.event", 64, "state.event prints a stream; remove --async"),
        ("salt-run -d absent", 64, "'absent' is not available"),
        ("salt-run mine.get *", 64, "mine.get is missing the argument fun"),
        ("salt *", 42, "required arguments were not provided"),
        ("salt-cp * /absent /tmp", 42, "/absent"),
        ("salt-key -y -a absent", 2, "does not match any unaccepted keys"),
        ("salt-key -y -r absent", 2, "does not match any unaccepted keys"),
        ("salt-key -f absent", 2, "The key glob 'absent' does not match any keys."),
    ] {
        // Split at spaces, but keep the compound target `web* and` as one argument. U+0001 stands
        // in for its space meanwhile.
        let words: Vec<String> = line
            .replace("web* and", "web*\u{1}and")
            .split(' ')
            .map(|word| word.replace('\u{1}', " "))
            .collect();
        let output = run_as_salt_command(dir.path(), &master.path, &words).await;
        assert!(
            output.ends_with(&format!("[rc={code}]\n")) && output.contains(message),
            "{line}:\n{output}"
        );
    }

    // A master that cannot be reached exits with 69.
    let absent = dir.path().join("absent");
    let output =
        run_as_salt_command(dir.path(), &absent, &["salt".into(), "*".into(), "test.ping".into()])
            .await;
    assert!(output.contains("no master is reachable") && output.ends_with("[rc=69]\n"), "{output}");
}
