//! Tests of the commands that operators who come from Salt use first, and of the behaviour that
//! they expect.

use crate::security::permissions::raw_http_request;
use crate::support::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::strategy::{Strategy, ValueTree};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::endpoints::{Endpoint, ShowJob};
use saltern_api_types::query::ReturnsQuery;
use saltern_fleet::jobs;
use saltern_jepsen::attack::permissions::between;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_wire::Ordinal;
use serde_json::{Value, json};
use std::process::Stdio;

/// Returns a shell condition that is true while a process is alive and not a zombie. Its pid is
/// read from the file `name` in `$LAB`, the test's directory.
fn is_alive_condition(name: &str) -> String {
    format!("grep -qs '^State:.[^Z]' /proc/$(cat $LAB/{name})/status")
}

/// Checks which processes survive the job that started them, with one master and one minion.
///
/// `$LAB` is the test's directory, where each process leaves its pid in a file. `check_output`
/// takes a command, its expected exit code and texts that it must print. `retry` repeats a command
/// until it succeeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn background_processes_outlive_their_job_unless_it_is_killed_or_times_out()
-> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    // Two jobs finish normally and leave a process running.
    shell
        .run("salt minion-1 cmd.run 'nohup sleep 300 >/dev/null 2>&1 & echo $! > left' cwd=$LAB")?;
    shell
        .run("salt minion-1 cmd.run_bg 'exec sleep 300' | tail -1 | tr -d ' ' > $LAB/background")?;
    shell.check_output(
        "salt minion-1 cmd.run_bg true timeout=1",
        1,
        &["are not supported for a background command"],
    )?;

    // This job starts a child and a daemon in its own session, and then waits. When the job is
    // ended, the child must die. The daemon must survive, and the output must name its pid.
    let script = r#"'env -i timeout 300 sleep 300 & echo $! > child; setsid sh -c "echo \$\$ > daemon; exec sleep 300" >/dev/null 2>&1 & wait' cwd=$LAB"#;
    let check_job_ended = |output: String| {
        ensure!(output.contains(&format!("(pid {}).", shell.run("cat $LAB/daemon")?)), "{output}");
        shell.retry(&format!("! {}", is_alive_condition("child")))?;
        shell.run(&format!(
            "{} && kill $(cat $LAB/daemon) && rm $LAB/daemon",
            is_alive_condition("daemon")
        ))
    };

    // End the job once by its timeout, and once with `saltutil.kill_job`.
    check_job_ended(shell.check_output(
        &format!("salt minion-1 cmd.run {script} timeout=4"),
        1,
        &["Timed out", "processes were killed"],
    )?)?;
    let jid = shell.start_job(&format!("minion-1 cmd.run {script}"))?;
    shell.retry("test -s $LAB/daemon")?;
    shell.check_output(&format!("salt minion-1 saltutil.find_job jid={jid}"), 0, &["cmd.run"])?;
    shell.check_output(&format!("salt minion-1 saltutil.kill_job {jid}"), 0, &["Signal 15"])?;
    check_job_ended(
        shell.retry(&format!(
            "salt-run jobs.lookup_jid {jid} | grep 'killed by saltutil.kill_job'"
        ))?,
    )?;

    // The processes that the first two jobs left behind are still alive.
    shell.run(&format!(
        "{} && {} && kill $(cat $LAB/left $LAB/background)",
        is_alive_condition("left"),
        is_alive_condition("background")
    ))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_functions_runs_in_order_and_its_returns_are_merged() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let salt = "salt --out=json --out-indent=-1";

    let merged = r#"{"minion-1": {"test.ping": true, "test.echo": "a,b"}}"#;
    shell.check_output(&format!("{salt} minion-1 test.ping,test.echo , a,b"), 0, &[merged])?;

    // A failure does not stop the list, wherever it occurs.
    let line = format!("{salt} minion-1 cmd.run,test.echo 'exit 3' , after");
    shell.check_output(&line, 1, &[r#""test.echo": "after""#])?;
    shell.check_output(&format!("{salt} minion-1 test.ping,cmd.run , 'exit 3'"), 1, &[])?;

    // A repeated function shows its last result, and the earlier failure on standard error.
    let line = format!("{salt} minion-1 cmd.run,cmd.run 'echo broken; exit 3' , 'echo fine'");
    shell.check_output(&line, 1, &[r#"{"cmd.run": "fine"}"#, r#"on minion-1 with "broken""#])?;

    // The safe limit refuses only a target that reaches it.
    let limited = "test.ping,test.echo , hello --batch-safe-limit 2";
    shell.check_output(&format!("salt minion-1 {limited}"), 0, &["hello"])?;
    shell.check_output(&format!("salt 'absent*' {limited}"), 2, &["No minions matched"])?;
    shell.check_output(&format!("salt '*' {limited}"), 64, &["the target has 2 minions"])?;

    // The later functions go to the minions that ran the first.
    shell.run("salt --subset 1 '*' test.ping,cmd.run , \"echo ran >> $LAB/runs\"")?;
    assert_eq!(shell.run("cat $LAB/runs")?, "ran");
    let line = "salt -L minion-1,absent test.ping,test.echo , second";
    shell.check_output(line, 1, &["second", "absent:", "Minion did not return"])?;
    shell.check_output("salt 'absent*' test.ping,test.ping ,", 2, &["No minions matched"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runner_call_gets_the_chosen_jid_if_that_is_recent_and_unused() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let call = |jid: &str| format!("salt-run --show-jid --jid {jid} event.send example/chosen");

    let jid = shell.run("date -u +%Y%m%d%H%M%S123456")?;
    shell.check_output(&call(&jid), 0, &[&format!("jid: {jid}")])?;

    // A function that only reads gets an id when one is asked for.
    let shown = shell.run("salt-run --show-jid --out=json manage.up | sed -n 's/^jid: //p'")?;
    shell.retry(&format!("salt-run jobs.lookup_jid {shown} | grep minion-1"))?;

    // A function that only reads is stored under the id too.
    let of_read = shell.run("date -u +%Y%m%d%H%M%S654321")?;
    shell.check_output(&format!("salt-run --jid {of_read} manage.up"), 0, &["minion-1"])?;
    shell.check_output(&format!("salt-run jobs.lookup_jid {of_read}"), 0, &["minion-1"])?;

    // The stored result of a read-only runner keeps its value and its exit code, so a failure also
    // fails the step of an orchestration.
    let failed = shell.start_job("minion-1 cmd.run 'echo broken; exit 3'")?;
    shell.retry(&format!("salt-run jobs.lookup_jid {failed} | grep broken"))?;
    let of_lookup = shell.run("date -u +%Y%m%d%H%M%S111111")?;
    let line = format!("salt-run --jid {of_lookup} jobs.lookup_jid {failed}");
    shell.check_output(&line, 1, &["broken"])?;
    shell.check_output(&format!("salt-run jobs.lookup_jid {of_lookup}"), 1, &["broken"])?;
    let step = format!("salt.runner jobs.lookup_jid arg='[\"{failed}\"]'");
    let line = format!("salt-run state.orchestrate_single {step}");
    shell.check_output(&line, 1, &["result reports a failure"])?;

    let of_job = shell.start_job("minion-1 test.ping")?;
    for taken in [jid, of_job] {
        shell.check_output(&format!("! {}", call(&taken)), 0, &["is already in use"])?;
    }
    shell.check_output(&call("20010101000000000000"), 64, &["24 hours"])?;
    let in_an_hour = shell.run("date -u -d '1 hour' +%Y%m%d%H%M%S000000")?;
    shell.check_output(&call(&in_an_hour), 64, &["minutes ahead"])?;
    Ok(())
}

/// The two ways to call a function. `salt-call` gets an environment that commands must not inherit.
const SALT_COMMANDS: [&str; 2] =
    ["salt minion-1", "cd /; umask 077; HOME= LC_ALL=C.UTF-8 salt-call"];

/// Checks that `cmd.*` functions run in a clean login environment, whatever the caller's
/// environment is, and that bad arguments get helpful errors. The cluster has one master and one
/// minion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_get_a_login_environment_through_salt_and_salt_call() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    // Look up the home directory of the current user.
    let home = shell.run("getent passwd $(id -u) | cut -d: -f6")?;
    for salt in SALT_COMMANDS {
        // Runs a function, and checks its exit code and a part of its output.
        let expect_output = |arguments: &str, code, expected: &str| {
            shell.check_output(&format!("{salt} {arguments}"), code, &[expected])
        };

        // The minion inherits this test's environment variables, but they must not reach the
        // command.
        expect_output(
            "cmd.run 'echo $(umask) $PWD $HOME $LC_MESSAGES $LC_ALL$CARGO_PKG_NAME.'",
            0,
            &format!("0022 {home} {home} C ."),
        )?;

        // The options `umask`, `cwd`, `env` and `python_shell` take effect, and values arrive
        // unchanged.
        expect_output(
            r#"cmd.shell 'echo $(umask) $PWD "$A" $B' umask=027 cwd=/usr 'env={A: "x  $y", B: "3.10"}'"#,
            0,
            "0027 /usr x  $y 3.10",
        )?;
        expect_output(r#"cmd.run 'echo "a  b"; $HOME' python_shell=False"#, 0, "a  b; $HOME")?;
        expect_output("cmd.run 'j=1; for i in a b; do echo $i$j; done'", 0, "b1")?;

        // As in Salt, the last value of a keyword counts.
        expect_output("test.arg a=first a=last", 0, "last")?;

        // Failures exit with 1, each with a helpful message.
        expect_output("cmd.retcode '[ -d /nowhere ]'", 1, "    1")?;
        expect_output("test.versions_report", 0, "kernel: Linux")?;
        expect_output(
            "cmd.run id runas=no-such-user",
            1,
            "is not available; create the user, or specify one that `getent passwd` lists",
        )?;
        expect_output("cmd.run name='echo id'", 1, "unknown argument")?;
        expect_output("cmd.run id cwd=/nowhere", 1, "/nowhere")?;
        expect_output("cmd.run id umask=9", 1, "invalid umask")?;
        expect_output("cmd.run id 'env={a.b: c}'", 1, "invalid environment variable name")?;
        expect_output("cmd.run 'echo \"' python_shell=False", 1, "cmd contains an unclosed quote")?;
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_gets_the_login_environment_of_another_user() -> anyhow::Result<()> {
    saltern_skip::unless_root();
    check_runas(0, "nobody daemon nogroup nobody 0022 a").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minion_that_is_not_root_runs_no_command_as_another_user() -> anyhow::Result<()> {
    if saltern_skip::rerun_if_root() {
        return Ok(());
    }

    check_runas(1, "runuser").await
}

/// Runs a command as another user through `salt` and `salt-call`. Checks the exit `code` of each,
/// and that its output contains `expected`.
async fn check_runas(code: i32, expected: &str) -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;

    let call = "cmd.run 'echo $(id -un) $(id -Gn) $USER $(umask) $A >/dev/stderr' runas=nobody \
                group=daemon 'env={A: a}'";
    for salt in SALT_COMMANDS {
        shell.check_output(&format!("{salt} {call}"), code, &[expected])?;
    }

    Ok(())
}

/// Checks that Saltern's own CLIs, the web UI and the HTTP API pass any argument to `file.join`
/// unchanged, instead of parsing it as YAML or as an option. The cluster has one master and one
/// minion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_text_arrives_byte_for_byte_through_every_interface() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let mut client = test_cluster.cluster.client(0);

    // Sign in to the web UI, and get the key that its forms require.
    let token = shell.run("saltern token create page --role admin")?;
    let cookie = between(
        &raw_http_request(&test_cluster, "POST /ui/login HTTP/1.1", &format!("token={token}"))
            .await?,
        "set-cookie: ",
        ";",
    )?
    .to_owned();
    let page =
        raw_http_request(&test_cluster, &format!("GET /ui/run HTTP/1.1\r\nCookie: {cookie}"), "")
            .await?;
    let form_key = between(between(&page, "name=\"form_key\"", ">")?, "value=\"", "\"")?;

    // Generate texts that look like arguments, YAML or numbers. They have no zero byte, which a
    // command line cannot hold, and no carriage return, which a form would change.
    let pattern = r#"([a-z]{1,3}=|[\[{'" -]|[0-9.]{1,20})?([ -~\n\t]|[^\x00\r]){0,12}[\]}'" \n]?"#;
    let mut runner = proptest::test_runner::TestRunner::default();
    let random_texts = (0..16).map(|_| pattern.new_tree(&mut runner).expect("a pattern").current());

    let tricky_texts = [
        "",
        "3.10",
        "20261223055434290107",
        "[ -d /tmp ]",
        "{ echo a; }",
        "x=1; y",
        "'5'",
        "null",
        "--help",
        "\u{7f}\u{9b}\u{202e}",
    ];

    for (number, text) in
        tricky_texts.map(str::to_owned).into_iter().chain(random_texts).enumerate()
    {
        // Echo the text through Saltern's own command lines. Each case has a JSON pointer to
        // the result in its output. `file.join` returns a single argument as it is.
        for (line, pointer) in [
            (
                r#"saltern run -t 120 -o json minion-1 file.join -- "$1""#,
                "/returns/minion-1/return",
            ),
            (r#"saltern-minion call -o json -- file.join "$1""#, "/local"),
        ] {
            let document: Value = serde_json::from_str(&check_command_output(
                line,
                &shell.command(line).arg(&text).output()?,
                0,
                &[],
            )?)?;
            assert_eq!(document.pointer(pointer), Some(&json!(text)), "{line}");
        }

        // Echo it through the web UI's form and through the HTTP API.
        let arguments = text.replace('\n', "\r\n");
        let arguments = utf8_percent_encode(&arguments, NON_ALPHANUMERIC);
        let fields = format!("form_key={form_key}&arguments={arguments}");
        let form =
            format!("{fields}&target=minion-1&function=file.join&split=none&request={number:032}");
        let posted = raw_http_request(
            &test_cluster,
            &format!("POST /ui/run HTTP/1.1\r\nCookie: {cookie}"),
            &form,
        )
        .await?;
        let by_api = jobs::submit(
            &mut client,
            &SubmitJobRequest {
                raw_arguments: vec![text.clone()],
                ..jobs::for_all("file.join", &[])
            },
        )
        .await?;
        for jid in [between(&posted, "location: /ui/jobs/", "?")?.parse()?, by_api.jid] {
            let view = jobs::wait(&mut client, jid, SETTLE_TIMEOUT).await?;
            assert_eq!(view.returns.values().next().context("it returned")?.value, json!(text));
        }
    }

    Ok(())
}

/// Checks that every command that takes a list of minions says which ones it left out, and why. The
/// cluster has one master and two minions.
///
/// `check_output` takes a command, its expected exit code and texts that it must print.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_explain_why_a_listed_minion_was_left_out() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    shell.run(
        "salt minion-1 mine.send test.ping && saltern key reject minion-2 --include-decided",
    )?;

    // Each command lists a working minion, a rejected one and an unknown one, or only the last two.
    // It must explain both omissions, and exit with the given code: 3 (1 for `salt`) if some
    // minions were left out, 2 if none matched.
    let reasons = ["web-9", "no minion has this id", "minion-2", "its key is rejected"];
    for (line, code) in [
        ("salt -L $L test.ping --summary", 1),
        ("salt -b 1 -L $L test.ping", 1),
        ("salt --async -L $L test.ping", 1),
        ("salt -C \"L@$L and G@kernel:Linux\" test.ping", 1),
        ("saltern run -L $L test.ping -o json", 3),
        (
            "saltern job show $(saltern run --async -L $L test.ping 2>/dev/null | \
             grep -o '[0-9]\\{20\\}')",
            0,
        ),
        ("saltern minion mine -L $L test.ping", 3),
        ("salt-run mine.get $L test.ping tgt_type=list", 3),
        ("saltern minion move --to master-1 -L $L", 3),
        ("salt -L minion-2,web-9 test.ping", 2),
    ] {
        shell.check_output(&format!("L=minion-1,minion-2,web-9; {line}"), code, &reasons)?;
    }

    shell.check_output(
        "salt --async -L minion-1,web-9 test.ping",
        1,
        &["web-9 is listed in the target but was skipped"],
    )?;

    // An unknown id that is only excluded is no error.
    shell.run("salt -C '* and not L@web-9' test.ping")?;

    // A space splits a compound target, so this one is a usage error (64).
    shell.check_output(
        "salt -C 'G@virtual:Xen PV' test.ping",
        64,
        &["use ? to match a space inside a value"],
    )?;
    Ok(())
}

/// Checks that the CLI fetches all pages of a large job result, and that it names the job if it
/// loses its only master while waiting. The `grep` for 20 digits extracts a jid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_results_are_paged_and_a_client_that_loses_its_master_prints_the_jid()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 3).await?;
    let shell = Shell::of(&test_cluster)?;
    let jid = shell.start_job("'*' cmd.run 'seq 1 400000'")?;
    shell.retry(&format!(
        "saltern job why {jid} 2>&1 | grep 'Every targeted minion has returned'"
    ))?;

    // One page holds only one of the three large returns, but the CLI fetches them all.
    let page = test_cluster
        .cluster
        .client(0)
        .send(ShowJob { jid: jid.parse()? }.query(&ReturnsQuery { after: Some(Ordinal(0)) }))
        .await?
        .value;
    assert_eq!((page.returns.len(), page.missing.len(), page.next.is_some()), (1, 0, true));

    // Count the returns that end with the last two numbers of `seq`.
    assert_eq!(
        shell.run(&format!(
            "salt-run jobs.lookup_jid {jid} --out=json | grep -c '399999.n400000'"
        ))?,
        "3"
    );

    // Kill the master while `salt` waits for a job. It must exit with 69 and explain how to look up
    // the result later.
    let line = "command salt --show-jid minion-1 test.sleep 60 > $LAB/jid";
    let client = shell.command(line).stderr(Stdio::piped()).spawn()?;
    let jid = shell.retry("grep -o '[0-9]\\{20\\}' $LAB/jid")?;
    shell.retry(&format!("saltern job why {jid} | grep 'still running'"))?;
    test_cluster.kill_master(0)?;

    check_command_output(
        line,
        &client.wait_with_output()?,
        69,
        &["continues to run", &format!("salt-run jobs.lookup_jid {jid}")],
    )?;

    Ok(())
}

/// Checks what scripts rely on: valid JSON output, exit codes, the handling of empty environment
/// variables, and the filters of the job list.
///
/// `check_output` takes a command, its expected exit code and texts that it must print.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_get_one_json_document_correct_exit_codes_and_job_filters() -> anyhow::Result<()> {
    let minion_extra = "mine_functions: {test.ping: [], no.such: []}\n".into();
    let test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 2,
        minion_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;

    // With `--out=json`, the output is one JSON document. As in Salt, a batch needs `--static`.
    let run_json = |line: &str| {
        anyhow::Ok(serde_json::from_str::<Value>(&shell.run(line)?).context(line.to_owned())?)
    };
    for flags in ["", "--static --show-jid", "-v -t 20 -t 30 --summary", "-b 1 --static"] {
        assert_eq!(
            run_json(&format!("salt --out=json {flags} '*' test.ping"))?,
            json!({"minion-1": true, "minion-2": true})
        );
    }

    // A target that matches no minion gives an empty document and exit code 2.
    assert_eq!(run_json("salt --out=json none test.ping; test $? = 2")?, json!({}));
    let announcement = shell.run("salt --out=json --async minion-2 test.echo a")?;
    shell.check_output(
        "salt minion-1 mine.update",
        1,
        &["These mine functions failed", "no.such"],
    )?;

    // Empty variables count as unset, and empty or unreachable servers in a list are skipped.
    shell.run(
        "S=$SALTERN_SERVER; SALTERN_SERVER= SALTERN_TOKEN_FILE= SALTERN_CA_FINGERPRINT= saltern \
         --server $S key list",
    )?;
    shell.run("SALTERN_SERVER=\"unix:///nowhere, $SALTERN_SERVER,\" salt-key -L")?;

    // Six jobs have run by now. Each filter must list the expected number of them. The time filters
    // use the start of the `test.echo` job, which was the fifth.
    let jid =
        announcement.trim().strip_prefix("Executed command with job ID: ").context("a jid")?;
    let echo_time =
        run_json(&format!("salt-run jobs.list_job {jid} --out=json"))?["StartTime"].to_string();
    for (filter, count) in [
        ("--minion minion-1", 5),
        ("--minion 'minion-*' --function 'test.e*' --user $(id -un)", 1),
        ("--user another", 0),
        ("--since 1d", 6),
        ("--until 1d", 0),
        (&format!("--since {echo_time}"), 2),
        (&format!("--until {echo_time}"), 5),
    ] {
        assert_eq!(
            shell.run(&format!("saltern job list {filter} -o ndjson"))?.lines().count(),
            count,
            "{filter}"
        );
    }

    // A glob of 5,000 characters is a usage error (64).
    shell.check_output(
        "saltern job list --minion $(printf %05000d 0)",
        64,
        &["it is blank or too long"],
    )?;
    let listed_jobs = run_json(
        "salt-run jobs.list_jobs 'search_function=test.*,cmd.*' 'search_target=minion-?' \
         start_time=1d --out=json",
    )?;
    assert_eq!(listed_jobs.as_object().context("jobs")?.keys().collect::<Vec<_>>(), [jid]);
    assert_eq!(run_json("salt-key -y -d minion-2 --out=json")?, json!({"deleted": ["minion-2"]}));
    Ok(())
}
