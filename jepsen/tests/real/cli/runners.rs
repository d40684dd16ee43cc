//! Runner and wheel functions on a real cluster: what each caller may read and do, and that a call
//! to the outside starts at most once.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use parking_lot::Mutex;
use saltern_jepsen::real::{RealCluster, describe_output};
use saltern_wait::Wait;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

/// A web server that records each request. It never responds to the path `/hang`, responds with
/// 503 to `/down`, redirects `/hooks/moved` to `/admin`, and otherwise responds with JSON.
struct WebServer {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl WebServer {
    fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let requests = Arc::new(Mutex::new(Vec::new()));

        let recorded = Arc::clone(&requests);
        std::thread::spawn(move || {
            let mut hanging = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let Ok(request) = read_request(&stream) else { continue };
                let status = match request.split(' ').nth(1) {
                    Some("/down") => 503,
                    Some("/hooks/moved") => 302,
                    _ => 200,
                };
                let hangs = request.contains(" /hang ");
                recorded.lock().push(request);
                if hangs {
                    hanging.push(stream);
                    continue;
                }

                let head =
                    "Location: /admin\r\nContent-Type: application/json\r\nContent-Length: 3";
                let _ = write!(stream, "HTTP/1.1 {status} Status\r\n{head}\r\n\r\n[1]");
            }
        });
        Ok(Self { url, requests })
    }

    fn requests_to(&self, path: &str) -> Vec<String> {
        let mut requests = self.requests.lock().clone();
        requests.retain(|request| request.contains(&format!(" {path} ")));
        requests
    }
}

/// Reads the head and the body of one HTTP request.
fn read_request(stream: &TcpStream) -> anyhow::Result<String> {
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut request)? > 0, "the request is incomplete");
    }

    let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let length: u64 = length.unwrap_or("0").parse()?;
    reader.take(length).read_to_string(&mut request)?;
    Ok(request)
}

fn run_json(shell: &Shell, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&shell.run(&format!("{line} --out=json"))?)?)
}

/// Creates a token with the options `grant`, and returns the shell words that use it.
fn token(shell: &Shell, grant: &str) -> anyhow::Result<String> {
    Ok(format!("SALTERN_TOKEN={}", shell.run(&format!("saltern token create {grant}"))?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_read_and_act_within_their_callers_permissions() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let server = WebServer::start()?;

    reads_have_salts_shapes(&shell)?;
    a_token_reads_only_its_minions(&shell)?;
    a_cleared_mine_value_stays_away_until_it_is_published_again(&shell)?;
    wrong_calls_are_refused(&shell)?;
    a_request_is_sent_once_and_only_where_it_is_allowed(&shell, &server)?;
    rules_and_templates_use_the_same_runners(&shell, &server).await?;
    keys_need_their_own_permission(&shell)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_show_pillar_files_and_the_chosen_id_of_the_master() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let pillar = test_cluster.dir.path().join("own-pillar");
    std::fs::create_dir_all(pillar.join("roles"))?;
    std::fs::write(pillar.join("top.sls"), "base: {'*': [roles.all], absent: [none]}")?;
    std::fs::write(pillar.join("roles/all.sls"), "role: {{ grains.get('role', 'web') }}")?;
    shell.run(&format!("saltern files push {} --pillar", pillar.display()))?;
    shell.retry("salt-run pillar.show_pillar minion-1 | grep web")?;

    for (line, pointer, expected) in [
        ("pillar.show_pillar minion-1 role=db", "/role", json!("db")),
        ("pillar.show_pillar", "/role", json!("web")),
        ("pillar.show_top minion-1", "/base/absent", json!(["none"])),
        ("pillar_roots.find top.sls", "", json!([{"pillar/base/top.sls": "txt"}])),
        ("pillar_roots.read absent.sls", "", json!([])),
        ("pillar_roots.list_roots", "/base/0/pillar~1base/roles/all.sls", json!("f")),
    ] {
        let value = run_json(&shell, &format!("salt-run {line}"))?;
        ensure!(value.pointer(pointer) == Some(&expected), "{line}: {value}");
    }
    let viewer = token(&shell, "viewer --role viewer --target '*'")?;
    for line in ["pillar_roots.read top.sls", "pillar_roots.list_roots", "pillar.show_top"] {
        shell.check_output(&format!("{viewer} salt-run {line}"), 77, &["admin"])?;
    }

    shell.run("! saltern config set salt_master_id MINION-1")?;
    shell.run("saltern config set salt_master_id salt1_master")?;
    let orchestrate = "salt-run state.orchestrate_single test.succeed_without_changes a";
    let result = run_json(&shell, orchestrate)?;
    ensure!(result["salt1_master"].is_object(), "{result}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_change_keys_and_pillar_files() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;

    a_pillar_file_is_written_as_a_revision(&shell)?;

    let process = test_cluster.cluster.fleet.minions[1].process.take();
    process.context("the minion is not running")?.kill();
    shell.retry("salt-run manage.down | grep minion-2")?;
    let keyless =
        token(&shell, "keyless --role operator --target '*' --function a.b --runner '*'")?;
    let remove = "salt-run manage.down removekeys=True";
    shell.check_output(&format!("{keyless} {remove}"), 77, &["change the key of minion-2"])?;
    ensure!(run_json(&shell, remove)? == json!(["minion-2"]));
    ensure!(run_json(&shell, "salt-run key.list accepted")? == json!({"minions": ["minion-1"]}));

    shell.check_output(&format!("{keyless} salt-run key.gen"), 77, &["permission `keys`"])?;
    shell.check_output(&format!("{keyless} salt-run key.gen_accept a"), 77, &["key of a"])?;
    a_generated_key_is_accepted_and_its_private_half_is_not_stored(&shell)
}

fn a_pillar_file_is_written_as_a_revision(shell: &Shell) -> anyhow::Result<()> {
    let write = "salt-run pillar_roots.write";
    shell.check_output(&format!("{write} one sub/a.txt"), 0, &["file pillar/base/sub/a.txt"])?;
    shell.run(&format!("{write} two sub/b.txt"))?;
    let first = run_json(shell, "salt-run pillar_roots.read sub/a.txt")?;
    ensure!(first == json!([{"pillar/base/sub/a.txt": "one"}]), "{first}");

    for (arguments, code, message) in [
        ("a ../a.txt", 1, "Invalid path"),
        ("a /a.txt", 1, "is not relative"),
        ("a a.txt absent", 1, "Named environment absent is not present"),
        ("a a.txt index=1", 1, "Specified index 1"),
        ("a sub", 64, "is a directory"),
    ] {
        shell.check_output(&format!("{write} {arguments}"), code, &[message])?;
    }
    let runner = token(shell, "runner --role operator --runner '*'")?;
    shell.check_output(&format!("{runner} {write} a a.txt"), 77, &["push"]).map(drop)
}

fn a_generated_key_is_accepted_and_its_private_half_is_not_stored(
    shell: &Shell,
) -> anyhow::Result<()> {
    shell.run("saltern cluster gateway init")?;
    let generate = "salt-run key.gen_accept new";
    let first = run_json(shell, generate)?;
    ensure!(first["priv"].as_str().is_some_and(|pem| pem.contains("PRIVATE KEY")), "{first}");
    shell.check_output("salt-run key.list accepted", 0, &["new"])?;

    ensure!(run_json(shell, generate)? == json!({}));
    let second = run_json(shell, &format!("{generate} force=True"))?;
    ensure!(second["pub"].is_string() && second["pub"] != first["pub"], "{second}");

    let stored = shell.run("saltern event list --tag 'salt/run/*' -o json && saltern audit")?;
    ensure!(stored.contains("PUBLIC KEY") && !stored.contains("PRIVATE KEY"), "{stored}");
    Ok(())
}

fn reads_have_salts_shapes(shell: &Shell) -> anyhow::Result<()> {
    shell.run("salt minion-2 grains.setval role db && salt minion-2 mine.send test.ping")?;
    shell.retry("salt-run manage.up role:db tgt_type=grain | grep minion-2")?;
    shell.retry("salt-run mine.get minion-2 test.ping")?;

    let both = json!(["minion-1", "minion-2"]);
    for (line, pointer, expected) in [
        ("manage.status", "", json!({"up": both, "down": []})),
        ("manage.status False", "/up", both.clone()),
        ("manage.down False 'minion-*'", "", json!([])),
        ("manage.present minion-2", "", json!(["minion-2"])),
        ("jobs.last_run function=no.such", "", json!(false)),
        ("jobs.list_jobs_filter 1", "/0/Function", json!("mine.send")),
        ("cache.clear_grains minion-1", "", json!(true)),
        ("cache.clear_pillar", "", json!(false)),
        ("fileserver.clear_lock", "", json!("No locks were removed")),
        ("match.compound_matches '*' a/b", "/res", json!(false)),
        ("test.metasyntactic uk", "/0", json!("wibble")),
        ("key.list_all", "/local", json!(["saltern.pem", "saltern.pub"])),
        ("manage.versions", "/Up to date/minion-1", json!(env!("CARGO_PKG_VERSION"))),
        ("cache.grains minion-2", "/minion-2/role", json!("db")),
        ("cache.mine minion-2", "/minion-2/test.ping", json!(true)),
        ("key.list_all", "/minions", both.clone()),
        ("key.list unaccepted", "", json!({"minions_pre": []})),
        ("key.glob_match '*-1'", "", json!({"minions": ["minion-1"]})),
        ("cluster.members", "/leader_id", json!("master-1")),
        ("cluster.ring_info", "/nodes", json!(["master-1"])),
        ("saltutil.sync_all", "/runners", json!([])),
        ("test.arg 1 a=b", "", json!({"args": [1], "kwargs": {"a": "b"}})),
    ] {
        let value = run_json(shell, &format!("salt-run {line}"))?;
        ensure!(value.pointer(pointer) == Some(&expected), "{line}: {value}");
    }

    let expected = json!({"minions": run_json(shell, "salt-key -f minion-1")?["minions"]});
    ensure!(run_json(shell, "salt-run key.finger minion-1")? == expected, "{expected}");
    shell.check_output("salt-key -P", 0, &["Accepted Keys:\nminion-1:  -----BEGIN PUBLIC KEY"])?;
    let printed = run_json(shell, "salt-key -p minion-2")?;
    ensure!(printed == run_json(shell, "salt-run key.print minion-2")?, "{printed}");
    ensure!(printed["minions"]["minion-2"].is_string(), "{printed}");
    ensure!(run_json(shell, "salt-key -p absent")? == json!({}));

    // The second command keeps the pair of the first.
    let generate = "salt-key --gen-keys web --gen-keys-dir $LAB/pairs";
    ensure!(run_json(shell, generate)? == run_json(shell, generate)?);
    ensure!(shell.run("stat -c %a $LAB/pairs/web.pem")? == "400");
    shell.run("grep 'PRIVATE KEY' $LAB/pairs/web.pem && grep 'PUBLIC KEY' $LAB/pairs/web.pub")?;
    let too_small = "error: The minimum value for keysize is 2048";
    shell.check_output(&format!("{generate} --keysize 1024"), 64, &[too_small])?;

    let addresses = run_json(shell, "salt-run manage.present show_ip=True")?;
    ensure!(addresses["minion-1"].is_string(), "{addresses}");
    shell.check_output("salt-run key.list some", 0, &["specify accepted, unaccepted, rejected"])?;
    shell.check_output("salt-run error.error ValueError boom", 1, &["ValueError: boom"])?;
    shell.check_output("saltern runner", 0, &["http.query"])?;
    shell.check_output("saltern runner wheel.minions.connected -o table", 0, &["minion-2"])?;
    Ok(())
}

fn a_token_reads_only_its_minions(shell: &Shell) -> anyhow::Result<()> {
    let shared = shell.start_job("'*' test.ping")?;
    let other = shell.start_job("minion-2 test.echo other")?;
    shell.retry("test -z \"$(salt-run jobs.active)\"")?;
    let viewer = token(shell, "one --role viewer --target minion-1")?;

    for line in ["manage.up", "key.list_all", "cache.grains", &format!("jobs.list_job {shared}")] {
        let printed = shell.check_output(&format!("{viewer} salt-run {line}"), 0, &["minion-1"])?;
        ensure!(!printed.contains("minion-2"), "{line}: {printed}");
    }
    let jobs = shell.check_output(&format!("{viewer} salt-run jobs.list_jobs"), 0, &[&shared])?;
    ensure!(!jobs.contains(&other), "{jobs}");

    for (line, message) in [
        (&format!("jobs.lookup_jid {other}")[..], "ask an admin for wider targets"),
        ("reactor.list", "is not allowed to read the reactor's rules"),
        ("pillar.show_pillar minion-1", "needs the role admin, which no rule or template has"),
        ("event.send shop/a", "needs the role operator"),
    ] {
        shell.check_output(&format!("{viewer} salt-run {line}"), 77, &[message])?;
    }
    Ok(())
}

fn a_cleared_mine_value_stays_away_until_it_is_published_again(
    shell: &Shell,
) -> anyhow::Result<()> {
    let get = "salt-run mine.get minion-2 test.ping";
    let operator = "--role operator --function test.ping";
    let other = token(shell, &format!("other {operator} --target minion-1 --runner 'cache.*'"))?;
    let unlisted = token(shell, &format!("unlisted {operator} --target '*'"))?;

    shell.check_output(&format!("{unlisted} salt-run cache.clear_mine '*'"), 77, &["runner"])?;
    shell.run(&format!("{other} salt-run cache.clear_mine minion-1"))?;
    for target in ["minion-2", "minion-1,minion-2 list", "'minion-1 or minion-2' compound", "'*'"] {
        let line = format!("{other} salt-run cache.clear_mine {target}");
        shell.check_output(&line, 77, &["is not allowed to access minion-2"])?;
    }
    shell.run("salt-run cache.clear_mine_func '*' && salt-run cache.clear_all")?;
    for function in ["clear_all", "clear_grains"] {
        let line = format!("salt-run cache.{function} minion-1");
        shell.check_output(&line, 0, &["True", "targets still match"])?;
    }
    shell.run(get)?;

    shell.run("salt-run state.orchestrate_single salt.runner cache.clear_all arg='[minion-2]'")?;
    shell.check_output(get, 2, &[])?;

    shell.run("salt minion-2 mine.send test.ping")?;
    shell.retry(get)?;
    Ok(())
}

fn wrong_calls_are_refused(shell: &Shell) -> anyhow::Result<()> {
    for (line, message) in [
        ("salt-run jobs.lookup_jid 12", "20 digits"),
        ("salt-run jobs.list_jobs count=many", "invalid argument count=many"),
        ("salt-run manage.down 'web-*'", "invalid argument removekeys=web-*"),
        ("salt-run saltutil.sync_all dev", "masters load modules only from base"),
        ("salt-run test.sleep 601", "specify 0 to 600 seconds"),
        ("salt-run event.send salt/auth", "salt/auth"),
        ("salt-run no.such", "on all masters to run Python runners"),
        ("salt-run reactor.python file=a.sls", "change the rules with"),
        ("saltern runner state.event", "state.event is a stream, which has no result"),
    ] {
        shell.check_output(line, 64, &[message])?;
    }
    Ok(())
}

fn a_request_is_sent_once_and_only_where_it_is_allowed(
    shell: &Shell,
    server: &WebServer,
) -> anyhow::Result<()> {
    let url = &server.url;
    let ci = token(shell, &format!("ci --role operator --url-prefix {url}/hooks/"))?;
    shell.check_output(&format!("{ci} salt-run http.query {url}/admin"), 77, &["allowed urls"])?;
    shell.check_output(&format!("{ci} salt-run http.query {url}/hooks/moved"), 1, &["302"])?;
    ensure!(server.requests_to("/admin").is_empty());

    // The same request id gets the same result, without a second request.
    let call = format!(
        "{ci} saltern --request-id {} runner http.query {url}/hooks/private method=POST \
         data=$'a \"b\"\\nc' header_list='[\"Empty:\"]' decode=True -o json",
        "7".repeat(32)
    );
    for _ in 0..2 {
        let result: Value = serde_json::from_str(&shell.run(&call)?)?;
        ensure!(result == json!({"body": "[1]", "dict": [1]}), "{result}");
    }
    let requests = server.requests_to("/hooks/private");
    let [request] = &requests[..] else { anyhow::bail!("{requests:?}") };
    ensure!(
        request.contains("Idempotency-Key: 20") && request.ends_with("\r\na \"b\"\nc"),
        "{request}"
    );
    ensure!(request.contains("\r\nEmpty:\r\n"), "{request}");

    // The events of the call do not reveal the path.
    let events = shell.check_output("saltern event list -o json", 0, &["runner.http.query"])?;
    ensure!(!events.contains("private"), "{events}");

    // Only admins and the caller see the response, and the audit log does not show the prefix.
    let viewer = token(shell, "all --role viewer")?;
    let jid = shell.run(&format!("{ci} salt-run --async http.query {url}/hooks/later"))?;
    let event = format!("saltern event list --tag salt/run/{jid}/ret -o json");
    shell.retry(&format!("{ci} {event} | grep -F '[1]'"))?;
    let masked = shell.check_output(&format!("{viewer} {event}"), 0, &["(secret)"])?;
    ensure!(!masked.contains("[1]") && !masked.contains(url.as_str()), "{masked}");
    let lookup = format!("{viewer} salt-run jobs.lookup_jid {jid}");
    shell.check_output(&lookup, 77, &["only an admin can look up the result of a runner call"])?;
    let audit = shell.check_output(&format!("{viewer} saltern audit"), 0, &["urls:http://"])?;
    ensure!(!audit.contains("hooks"), "{audit}");

    let closed = "salt-run http.query http://127.0.0.1:1/";
    shell.check_output(closed, 1, &["the request was not sent, so it is safe to repeat"])?;
    shell.check_output(&format!("salt-run http.query {url}/down"), 1, &["HTTP status 503"])?;
    let silent = format!("salt-run http.query {url}/hang timeout=1");
    shell.check_output(&silent, 1, &["the server may have received the request"])?;

    let jid = shell.run("salt-run --async test.sleep 600")?;
    shell.check_output(&format!("salt-run jobs.lookup_jid {jid}"), 0, &["has no result yet"])?;
    let jid = shell.run("salt-run --async test.sleep 1")?;
    shell.retry(&format!("salt-run jobs.lookup_jid {jid} | grep True")).map(drop)
}

async fn rules_and_templates_use_the_same_runners(
    shell: &Shell,
    server: &WebServer,
) -> anyhow::Result<()> {
    let url = &server.url;
    shell.run(&format!(
        "cd $LAB; mkdir reactor
cat > reactor/report.sls <<'END'
report:
  runner.http.query:
    - url: {url}/report
    - method: POST
    - data: {{{{ salt.saltutil.runner('manage.up') | join('+') }}}}
END
echo \"{{{{ salt.saltutil.runner('event.send', tag='a') }}}}\" > reactor/acts.sls
cat > rules.yaml <<'END'
reactor:
  - report:
      files: [/srv/reactor/report.sls, /srv/reactor/acts.sls]
      allow: {{urls: ['{url}/'], targets: [minion-1]}}
END
saltern files push --reactor reactor && saltern automation push rules.yaml --yes --force"
    ))?;
    shell.check_output("salt-run reactor.list", 0, &["/srv/reactor/report.sls"])?;

    // The template sees only the minions that its rule may target.
    shell.run("salt-run event.send report")?;
    let request = Wait::here()
        .until_ok(async || server.requests_to("/report").pop().context("no request"))
        .await?;
    ensure!(request.ends_with("\r\n\r\nminion-1"), "{request}");
    shell.retry("saltern automation history report -o json | grep 'does more than read'").map(drop)
}

fn keys_need_their_own_permission(shell: &Shell) -> anyhow::Result<()> {
    let keeper = token(shell, "keeper --role operator --minion-key minion-2")?;
    let delete = format!("{keeper} saltern runner wheel.key.delete");

    shell.check_output(&format!("{delete} '*'"), 77, &["change the key of minion-1"])?;
    shell.run(&format!("{delete} minion-2"))?;

    ensure!(run_json(shell, "salt-run key.list accepted")? == json!({"minions": ["minion-1"]}));
    shell.check_output("saltern audit", 0, &["keeper", "key.delete"]).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_whose_master_dies_is_unknown_and_is_not_repeated() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let server = WebServer::start()?;

    let line = format!("salt-run http.query {}/hang timeout=15", server.url);
    let mut command = shell.command(&line);
    let waiting = tokio::task::spawn_blocking(move || command.output());
    Wait::here().until_ok(async || server.requests_to("/hang").pop().context("no request")).await?;
    let leader = test_cluster.leader(0).await?;
    test_cluster.kill_master(leader)?;

    // If the leader has changed since the claim, the caller has survived and reports its timeout.
    let printed = describe_output(&waiting.await??);
    let expected = ["the master that made the call has not reported back", "may have received"];
    ensure!(expected.iter().any(|message| printed.contains(message)), "{printed}");
    ensure!(server.requests_to("/hang").len() == 1, "{:?}", server.requests.lock());
    Ok(())
}

const ASKING_ORCHESTRATION: &str = "\
{% set ids = salt.saltutil.runner('salt.execute', arg=['minion-2', 'grains.get', ['id']]) %}
{% set word = salt.saltutil.runner('salt.cmd', arg=['test.echo', 'hello']) %}
{% set own = salt.saltutil.runner('pillar.show_pillar') %}
greet:
  salt.function:
    - name: test.echo
    - tgt: {{ ids['minion-2'] | json }}
    - arg: {{ [word] | json }}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runners_and_the_templates_of_orchestrations_open_jobs() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 2).await?;
    let shell = Shell::of(&test_cluster)?;
    let everyone = json!({"minion-1": true, "minion-2": true});

    ensure!(run_json(&shell, "salt-run salt.execute '*' test.ping")? == everyone);
    let pools = run_json(&shell, "salt-run survey.hash '*' test.ping")?;
    ensure!(pools == json!([{"pool": ["minion-1", "minion-2"], "result": "True"}]), "{pools}");
    shell.check_output("salt-run survey.diff '*' grains.get id", 0, &["+minion-2"])?;
    shell.check_output("salt-run mine.update '*'", 0, &["minion-2"])?;
    shell.check_output("salt-run survey.hash '*' cmd.run 'exit 3'", 1, &["has failed on"])?;

    // The runner and its job each need their own permission.
    for (name, grant) in [("one", "--function test.ping"), ("two", "--function a.b --runner '*'")] {
        let caller = token(&shell, &format!("{name} --role operator --target '*' {grant}"))?;
        let call = format!("{caller} salt-run salt.execute '*' test.ping");
        shell.run(&format!("! {call}"))?;
    }

    shell.check_output("salt-run salt.cmd test.ping", 64, &["orchestration_minion"])?;
    shell.run("saltern config set orchestration_minion minion-1")?;
    ensure!(run_json(&shell, "salt-run salt.cmd grains.get id")? == "minion-1");

    shell.run("mkdir -p $LAB/tree")?;
    std::fs::write(test_cluster.dir.path().join("tree/asks.sls"), ASKING_ORCHESTRATION)?;
    shell.run("saltern files push $LAB/tree")?;
    shell.check_output("salt-run state.orchestrate asks", 0, &["ran on minion-2", "hello"])?;
    Ok(())
}
