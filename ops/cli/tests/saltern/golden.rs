//! Salt's programs in front of masters that answer what Salt's own master had recorded: every
//! transcript of a real Salt is met byte for byte, or replaced in
//! `ops/docs/reference/differences-from-salt.md`.
//!
//! A transcript is stdout, then stderr, then the exit code.

use crate::master::{Asked, Master, Reply, Then, answer, refuse};
use crate::waiting::{done, returned};
use saltern_wire::batch::{BatchPolicy, BatchSize, BatchView, JobStatus};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

const TRANSCRIPTS: [&str; 2] =
    [include_str!("../golden/transcript.txt"), include_str!("../golden/transcript2.txt")];

const DIFFERENCES: &str = include_str!("../../../docs/reference/differences-from-salt.md");

/// Jobs whose number the transcript shows.
const JIDS: [(&str, &str); 5] = [
    ("salt -v web-a cmd.run_all echo hi", "20261123000517940496"),
    ("salt -b 1 * test.ping", "20261123000531329794"),
    ("salt --async * test.ping", "20261123000535749844"),
    ("salt -t 5 * test.ping", "20261123000638296430"),
    ("salt -t 5 * test.ping --summary", "20261123000712754618"),
];

/// One command of a transcript, and everything that came of it.
struct Block {
    command: String,
    output: String,
}

fn blocks() -> Vec<Block> {
    let mut blocks = Vec::new();
    for transcript in TRANSCRIPTS {
        let mut open: Option<Block> = None;
        for line in transcript.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                open = Some(Block { command: command.to_owned(), output: String::new() });
            } else if let Some(mut block) = open.take() {
                // Python's own complaints.
                if !line.starts_with("[WARNING ] unclosed")
                    && !line.starts_with("unclosed MasterMinion")
                {
                    block.output += &format!("{line}\n");
                }

                if line.starts_with("[rc=") {
                    block.output = without_runners(&block.output);
                    blocks.push(block);
                } else {
                    open = Some(block);
                }
            }
        }

        blocks.extend(open);
    }

    blocks
}

/// A list of jobs without Salt's own runners, which are no jobs here: each job begins at the left
/// edge.
fn without_runners(output: &str) -> String {
    let Some(at) = output.find("        runner.") else { return output.to_owned() };
    let begin = output[..at].rfind("\n2026").map_or(0, |before| before + 1);
    let end = output[at..].find("\n2026").map_or(output.len(), |after| at + after + 1);
    format!("{}{}", &output[..begin], &output[end..])
}

/// What is printed instead of a transcript; `None` inside if nothing is compared.
fn replaced() -> BTreeMap<String, Option<String>> {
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

/// The words of a command as it was typed: the transcript does not show the quotes.
fn words(command: &str) -> Vec<String> {
    let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    match words.iter().position(|word| word.starts_with("cmd.run")) {
        Some(at) => [&words[..=at], &[words[at + 1..].join(" ")]].concat(),
        None => words,
    }
}

/// Who returned what, in the order of the transcript.
fn returns(command: &str) -> Vec<Value> {
    let both = |first: &str, second: &str, value: Value, code: i32| {
        vec![returned(first, value.clone(), code), returned(second, value, code)]
    };
    let unknown = |function: &str| json!(format!("'{function}' is not available."));
    match command {
        "salt * cmd.run exit 3" => both("web-b", "web-a", json!(""), 3),
        "salt * no.such_fn" => both("web-b", "web-a", unknown("no.such_fn"), 254),
        "salt -v web-a cmd.run_all echo hi" => {
            let value = json!({"pid": 24984, "retcode": 0, "stderr": "", "stdout": "hi"});
            vec![returned("web-a", value, 0)]
        }
        "salt web-a state.apply" => state_run(
            json!({"diff": "New file"}),
            [("44.136141", 93.043), ("44.230533", 0.296), ("44.230929", 0.401)],
        ),
        "salt web-a state.apply --state-output=terse" => {
            state_run(json!({}), [("52.169951", 52.021), ("52.223249", 0.254), ("52.223584", 0.33)])
        }
        "salt web-a test.version --out=json" => vec![returned("web-a", json!("3008.3"), 0)],
        "salt * grains.item os osrelease" => {
            both("web-a", "web-b", json!({"os": "Debian", "osrelease": "12"}), 0)
        }
        "salt --summary * test.ping" | "salt -b 1 * test.ping" => {
            both("web-b", "web-a", json!(true), 0)
        }
        timed if timed.starts_with("salt -t 5") => vec![returned("web-a", json!(true), 0)],
        _ => both("web-a", "web-b", json!(true), 0),
    }
}

/// The run of the transcript, with these changes of its file, and with second and duration of each
/// state.
fn state_run(of_file: Value, times: [(&str, f64); 3]) -> Vec<Value> {
    let pretended =
        json!({"testing": {"old": "Unchanged", "new": "Something pretended to change"}});
    let states = [
        (
            "file_|-/srv/demo/demo-web-a_|-/srv/demo/demo-web-a_|-managed",
            "File /srv/demo/demo-web-a updated",
            of_file,
        ),
        ("test_|-ok_|-ok_|-succeed_with_changes", "Success!", pretended),
        ("test_|-bad_|-bad_|-fail_without_changes", "Failure!", json!({})),
    ];

    let run = states.into_iter().zip(times).enumerate().rev().map(
        |(number, ((tag, comment, changes), (second, ms)))| {
            let state = json!({
                "result": number < 2, "comment": comment, "changes": changes,
                "__run_num__": number, "start_time": format!("00:05:{second}"), "duration": ms,
            });
            (tag, state)
        },
    );

    vec![returned("web-a", run.collect(), 2)]
}

/// A batch with one minion at a time.
fn batch(held: u32, running: u32) -> Value {
    let policy = BatchPolicy {
        size: BatchSize::Minions(1),
        wait_ms: 0,
        failhard: false,
        slot_timeout_ms: 60_000,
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

/// The job as it is looked up: in a batch the second look is after the second turn.
fn record(command: &str, jid: &str, looks: &AtomicUsize) -> Reply {
    let look = looks.fetch_add(1, Ordering::SeqCst);
    let waiting =
        |minion: &str| json!({"minion": minion, "state": "waiting", "reason": "not delivered yet"});
    let missing = match (command.starts_with("salt -b"), look) {
        (true, 0) => {
            vec![
                json!({"minion": "web-a", "state": "held", "reason": "its turn has not come"}),
                waiting("web-b"),
            ]
        }
        (true, _) => vec![waiting("web-a")],
        (false, _) => vec![waiting("web-b")],
    };

    answer(json!({
        "jid": jid, "fun": "test.ping", "arguments": [], "target": {"kind": "glob", "expression": "*"}, "user": "root",
        "opened": 1_795_392_398_296_430_u64, "state": "open", "targeted": 2, "returned": 1,
        "master": "m1", "minions": ["web-a", "web-b"], "returns": {}, "missing": missing,
    }))
}

/// What the master answers during a command.
fn script(command: String, output: String) -> impl Fn(&Asked) -> Reply + Send + Sync + 'static {
    let jid = JIDS
        .iter()
        .find(|(shown, _)| *shown == command)
        .map_or("20261123000501545086", |(_, jid)| jid);

    let looks = AtomicUsize::new(0);
    move |asked| match asked.line.split('?').next().unwrap_or_default() {
        "GET /v1/keys" => answer(json!([key("web-a"), key("web-b")])),
        "GET /v1/minions" => {
            minions(if output.contains("\"down\": [\n") { "disconnected" } else { "connected" })
        }
        "GET /v1/cluster/status" => status(),
        "GET /v1/jobs" if asked.line.contains("active=true") => answer(json!({"jobs": []})),
        "GET /v1/jobs" => answer(json!({"jobs": listed(&output)})),
        "POST /v1/jobs" if asked.body["target"]["expression"] == "nope*" => {
            refuse("no_match", "absent")
        }
        "POST /v1/jobs" => {
            let all = asked.body["target"]["expression"] == "*";
            answer(
                json!({"jid": jid, "targeted": if all { vec!["web-a", "web-b"] } else { vec!["web-a"] }}),
            )
        }
        line if line.ends_with("/events") => {
            let mut events = returns(&command);
            if command.starts_with("salt -b") {
                events = [vec![batch(1, 1), batch(0, 1)], events].concat();
            }
            if command.starts_with("salt -t 5") {
                return Reply::Events(events, Then::Silence);
            }

            events.push(done());
            Reply::Events(events, Then::End)
        }
        line if line == format!("GET /v1/jobs/{jid}") => record(&command, jid, &looks),
        _ => refuse("not_found", &asked.line),
    }
}

fn key(minion: &str) -> Value {
    let submitted = 1_795_392_390_290_128_u64;
    json!({"minion": minion, "state": "accepted", "fingerprint": "ab".repeat(32), "submitted": submitted})
}

fn minions(second: &str) -> Reply {
    let minion = |id: &str, presence: &str| json!({"id": id, "ordinal": 1, "presence": presence});
    let minions = json!([minion("web-a", "connected"), minion("web-b", second)]);
    answer(json!({"minions": minions, "masters_heard": 1, "masters_all": 1}))
}

fn status() -> Reply {
    let member = json!({
        "id": 1, "name": "vm_master", "role": "leader", "state": "active", "region": "", "zone": "", "reachable": true,
        "endpoints": {"fanout": "127.0.0.1:4505", "session": "127.0.0.1:4506", "mesh": "127.0.0.1:4510", "api": "127.0.0.1:4511"},
    });
    let status = json!({
        "cluster": "00".repeat(16), "ca_fingerprint": "ab".repeat(32), "quorum": true, "failure_tolerance": 0, "leader": "vm_master",
        "term": 2, "members": [member], "minions_accepted": 2, "minions_connected": 2, "jobs_open": 0, "level": 1, "master_list": [1, 4],
    });
    Reply::Json(
        200,
        json!({"revision": 7, "as_of": 1_795_392_390_290_128_u64, "master": "vm_master", "value": status}),
    )
}

/// The jobs of Salt's list, newest first, as the API tells them.
fn listed(output: &str) -> Vec<Value> {
    let mut jobs: Vec<Value> = Vec::new();
    let mut heading = String::new();
    for line in output.lines().filter(|line| !line.starts_with('[')) {
        let text = line.trim_start();
        match line.len() - text.len() {
            0 => jobs.push(json!({
                "jid": text.trim_end_matches(':'), "arguments": [], "state": "done", "targeted": 2, "returned": 2,
                "target": {"kind": "glob", "expression": ""},
            })),
            4 => text.trim_end_matches(':').clone_into(&mut heading),
            _ => {
                let job = jobs.last_mut().expect("a job");
                let item = text.strip_prefix("- ");
                match heading.as_str() {
                    "Arguments" => job["arguments"].as_array_mut().expect("a list").push(json!(item)),
                    "Function" => job["fun"] = json!(text),
                    "StartTime" => job["opened"] = json!(micros(text)),
                    "Target" => {
                        let before = job["target"]["expression"].as_str().expect("text");
                        let comma = if before.is_empty() { "" } else { "," };
                        job["target"]["expression"] = json!(format!("{before}{comma}{}", item.unwrap_or(text)));
                    }
                    "Target-type" => job["target"]["kind"] = json!(text),
                    "User" => job["user"] = json!(text),
                    other => panic!("{other:?} is no heading of Salt's"),
                }
            }
        }
    }

    jobs.reverse();
    jobs
}

fn micros(text: &str) -> i64 {
    let at = jiff::civil::DateTime::strptime("%Y, %b %d %H:%M:%S%.f", text).expect("Salt's time");
    at.to_zoned(jiff::tz::TimeZone::UTC).expect("a time").timestamp().as_microsecond()
}

/// Runs the built program under a name of Salt's: stdout, stderr and the exit code, as a
/// transcript.
async fn transcript(dir: &Path, server: &Path, words: &[String]) -> String {
    let program = dir.join(&words[0]);
    if !program.exists() {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_saltern"), &program).expect("a link");
    }

    let mut command = tokio::process::Command::new(program);
    command
        .env_clear()
        .env("SALTERN_SERVER", format!("unix://{}", server.display()))
        .args(&words[1..]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(std::time::Duration::from_secs(120), command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{words:?} did not end")).expect("it starts");
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("{out}{err}[rc={}]\n", output.status.code().expect("it was not killed"))
}

#[tokio::test]
async fn every_transcript_is_met_or_replaced() {
    let mut replaced = replaced();
    let blocks = blocks();
    assert_eq!(blocks.len(), 26, "the transcripts have changed");

    let dir = tempfile::tempdir().expect("a directory");
    for (number, Block { command, output }) in blocks.into_iter().enumerate() {
        let expect = match replaced.remove(&command) {
            Some(None) => continue,
            Some(Some(ours)) => {
                assert_ne!(
                    ours, output,
                    "{command} is met: take it out of differences-from-salt.md"
                );
                ours
            }
            None => output.clone(),
        };

        let master =
            Master::start(dir.path(), &format!("m{number}"), script(command.clone(), output));
        let mut words = words(&command);
        if command.contains("-t 5") {
            // What is silent for ever is silent for a second.
            words.iter_mut().filter(|word| *word == "5").for_each(|word| *word = "1".into());
        }

        let got = transcript(dir.path(), &master.path, &words).await;
        assert_eq!(got, expect, "$ {command}");
    }

    assert!(
        DIFFERENCES.contains("ERROR: 1 of 2 minions did not return: web-b (not delivered yet)")
    );
    assert!(
        replaced.is_empty(),
        "differences-from-salt.md replaces what is in no transcript: {:?}",
        replaced.keys()
    );
}

/// Decisions name the keys and ask; without a terminal they are refused.
#[tokio::test]
async fn salt_key_says_what_it_would_do_and_decides_by_id_and_fingerprint() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = Master::start(dir.path(), "m1", |asked| match asked.line.as_str() {
        "GET /v1/keys" => {
            let pending = |minion: &str, digit: &str| json!({"minion": minion, "state": "pending", "fingerprint": digit.repeat(64), "submitted": 1});
            answer(json!([key("old"), pending("web-a", "1"), pending("db", "2")]))
        }
        _ => {
            let mut key = key("web-a");
            key["fingerprint"] = asked.body["select"]["key"]["fingerprint"].clone();
            answer(json!({"changed": [key]}))
        }
    });

    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let meant = "The following keys are going to be accepted:\nUnaccepted Keys:\nweb-a\n";
    let got = transcript(dir.path(), &master.path, &words("salt-key -y -a web*")).await;
    assert_eq!(got, format!("{meant}Key for minion web-a accepted.\n[rc=0]\n"));

    let asked =
        master.asked().into_iter().map(|asked| (asked.line, asked.body)).collect::<Vec<_>>();
    let body = json!({"select": {"key": {"minion": "web-a", "fingerprint": "1".repeat(64)}}, "include_decided": false});
    assert_eq!(asked[1], ("POST /v1/keys/accept".to_owned(), body));

    let got = transcript(dir.path(), &master.path, &words("salt-key -a web*")).await;
    assert!(
        got.starts_with(meant)
            && got.contains("stdin is not a terminal")
            && got.ends_with("[rc=64]\n"),
        "{got}"
    );

    let got = transcript(dir.path(), &master.path, &words("salt-key -y -d absent")).await;
    assert_eq!(
        got,
        "The key glob 'absent' does not match any accepted, unaccepted or rejected keys.\n[rc=2]\n"
    );

    let got = transcript(dir.path(), &master.path, &words("salt-key -l pre --out=json")).await;
    assert_eq!(
        got,
        "{\n    \"minions_pre\": [\n        \"web-a\",\n        \"db\"\n    ]\n}\n[rc=0]\n"
    );

    let got = transcript(dir.path(), &master.path, &words("salt-key -f db")).await;
    assert_eq!(got, format!("Unaccepted Keys:\ndb:  {}\n[rc=0]\n", ["22"; 32].join(":")));
    assert_eq!(master.asked().iter().filter(|asked| asked.line.starts_with("POST")).count(), 1);
}

/// What no transcript shows: errors name the value and what to do.
#[tokio::test]
async fn what_salts_programs_refuse_is_named_with_what_to_do() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = Master::start(dir.path(), "m1", |_| answer(json!([])));
    for (line, code, part) in [
        ("salt -N group * test.ping", 64, "does not take -N here: target by glob"),
        ("salt * test.ping -c /etc/other", 64, "SALTERN_SERVER"),
        ("salt * test.ping --out=fancy", 64, "newline_values_only"),
        ("salt * test.ping --batch-wait=-1 -b 1", 64, "--batch-wait -1 is not a time"),
        ("salt -C web*\u{20}and test.ping", 64, "position"),
        ("salt-run no.such", 64, "'no.such' is not available; salt-run --help lists what is"),
        ("salt-run jobs.lookup_jid", 64, "jobs.lookup_jid needs jid"),
        ("salt-run jobs.lookup_jid 12", 64, "20 digits"),
        ("salt-run jobs.list_jobs count=many", 64, "count=many is not a number"),
        ("salt-run jobs.list_jobs 1 2", 64, "does not take 1, 2"),
        ("salt-run manage.status tgt=* tgt_type=grain", 64, "takes tgt as a glob, not as grain"),
        ("salt-run mine.get *", 64, "mine.get needs fun"),
        ("salt-key -f absent", 2, "The key glob 'absent' does not match any keys."),
    ] {
        let words: Vec<String> = line
            .replace("web* and", "web*\u{1}and")
            .split(' ')
            .map(|word| word.replace('\u{1}', " "))
            .collect();
        let got = transcript(dir.path(), &master.path, &words).await;
        assert!(got.ends_with(&format!("[rc={code}]\n")) && got.contains(part), "{line}:\n{got}");
    }

    let absent = dir.path().join("absent");
    let got =
        transcript(dir.path(), &absent, &["salt".into(), "*".into(), "test.ping".into()]).await;
    assert!(got.contains("no master is reachable") && got.ends_with("[rc=69]\n"), "{got}");
}
