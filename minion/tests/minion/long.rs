//! Slow tests of the state engine. They compare it with a running stock Salt on public state trees
//! and on random requisites, and run it on a throwaway machine.

use crate::states::side::{answer, difference, is_refusal, list, salt_reference_path, text};
use proptest::collection::vec;
use proptest::sample::select;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use saltern_wire::testing::fault::{POINTS, Program};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The paths at which a state tree may keep its test pillar, in order of preference. `NAME` is
/// replaced by the formula's name.
const PILLARS: [&str; 5] = [
    "test/salt/pillar/default.sls",
    "test/salt/pillar/NAME.sls",
    "test/salt/default/pillar/NAME.sls",
    "pillar.example",
    ".travis/test_pillars",
];

/// Returns a command that runs its arguments on a throwaway machine. Skips the test on a host that
/// cannot boot one.
fn throwaway_machine() -> Command {
    saltern_skip::unless_containers();
    Command::new(salt_reference_path("machine"))
}

/// Sends `questions`, which are JSON requests such as "render this SLS", to stock Salt and returns
/// its results in the same order.
fn ask_salt(questions: &[Value]) -> Vec<Value> {
    ask_release(3008, questions)
}

/// Does the same as [`ask_salt`] with the given `release` of Salt.
fn ask_release(release: u32, questions: &[Value]) -> Vec<Value> {
    let mut setup = Command::new(salt_reference_path("setup"));
    let setup = setup.arg(release.to_string()).stderr(Stdio::inherit()).output().expect("runs");
    assert!(setup.status.success(), "no Salt {release}");
    let python = String::from_utf8_lossy(&setup.stdout);

    let mut input = tempfile::NamedTempFile::new().expect("a file");
    questions.iter().for_each(|question| writeln!(input, "{question}").expect("written"));
    let output = Command::new(salt_reference_path("salt-side"))
        .env("SALTERN_SALT", python.trim().trim_end_matches("/bin/python"))
        .stdin(input.reopen().expect("opens"))
        .output()
        .expect("runs");
    let answers: Vec<Value> =
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().flatten().collect();
    assert_eq!(answers.len(), questions.len(), "{}", String::from_utf8_lossy(&output.stderr));
    answers
}

/// The results of comparing our state engine with stock Salt on one kind of operation, such as
/// rendering.
#[derive(Default)]
struct Tally {
    equal: usize,
    refused_by_both: usize,
    /// The number of inputs that our engine explicitly refuses because they need a Python renderer.
    python: usize,
    different: Vec<String>,
}

impl Tally {
    fn add(&mut self, name: &Value, salt: &Value, ours: &Value) {
        let normalise = |answer| without_supervisord(without_timestamps(answer));
        match difference(&normalise(salt), &normalise(ours)) {
            None if is_refusal(salt) => self.refused_by_both += 1,
            None => self.equal += 1,
            Some(_)
                if ours["refused"]
                    .as_str()
                    .is_some_and(|message| message.contains("the renderer 'py")) =>
            {
                self.python += 1
            }
            Some(how) => self.different.push(format!("{name} {how}")),
        }
    }
}

/// Removes the timestamps from backup file names in `answer`. One formula names its backups after
/// the second in which it is rendered.
fn without_timestamps(answer: &Value) -> Value {
    let json = answer.to_string();
    let parts = json
        .split(".backup@")
        .map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit() || "-_:".contains(c)));
    serde_json::from_str(&parts.collect::<Vec<_>>().join(".backup@")).expect("JSON")
}

/// Rewrites `watch` as `require` in the `supervisord` states of `low_state`, to match stock Salt.
///
/// Salt 3008 has dropped the module `supervisord`. It finds no `mod_watch` for these states, and so
/// compiles their `watch` to `require`.
fn without_supervisord(mut low_state: Value) -> Value {
    for state in low_state
        .as_array_mut()
        .into_iter()
        .flatten()
        .filter(|state| state["state"] == "supervisord")
    {
        if let Some(watch) = state.as_object_mut().and_then(|state| state.shift_remove("watch")) {
            state["require"] =
                list(&state["require"]).iter().chain(list(&watch)).cloned().collect();
        }
    }
    low_state
}

/// Returns the JSON fields that all comparison requests for the state tree `tree` share: its file
/// roots, its pillar and a timeout.
fn common_fields(tree: &Path) -> Value {
    let root = Some(tree.join("env/base")).filter(|root| root.is_dir()).unwrap_or(tree.into());
    let name = tree.file_name().expect("a name").to_string_lossy().replace("-formula", "");
    let mut fields = json!({"roots": [root], "grains": "host", "timeout_s": 1800});
    if name == "postgres" {
        // The formula checks whether Salt has this module, which depends on whether psql is
        // installed.
        fields["options"] = json!({"disable_modules": ["postgres"]});
    }

    match PILLARS
        .iter()
        .map(|pattern| tree.join(pattern.replace("NAME", &name)))
        .find(|pillar| pillar.exists())
    {
        Some(dir) if dir.is_dir() => fields["pillar_roots"] = json!([dir]),
        Some(file) => {
            let data = std::fs::read_to_string(file).expect("text");
            fields["pillar_files"] = json!({"top.sls": "base: {'*': [data]}", "data.sls": data});
        }
        None => {}
    }

    fields
}

/// Compares our engine with stock Salt on each SLS of `tree`. Returns three labelled tallies, for
/// the rendered data, the low state and the text of managed templates.
fn compare(tree: &Path) -> [(&'static str, Tally); 3] {
    // A question is a JSON request that both Salt and our engine can answer.
    let common = common_fields(tree);
    let question = |specific: Value| -> Value {
        [&common, &specific]
            .into_iter()
            .filter_map(|map| map.as_object().cloned())
            .flatten()
            .collect()
    };

    // List the SLS names, without the top file, tests and hidden files.
    let listed =
        ask_salt(&[question(json!({"do": "call", "function": "cp.list_states"}))]).remove(0);
    let is_state = |name: &&Value| {
        *name != "top"
            && !["test.", "tests.", ".", "_"].iter().any(|other| text(name).starts_with(other))
    };
    let names: Vec<&Value> = list(&listed["value"]).iter().filter(is_state).collect();
    assert!(!names.is_empty(), "{}: {listed}", tree.display());

    // Use a separate question for each SLS, because Salt carries a template's changes to the pillar
    // over to the next SLS.
    let mut low_questions: Vec<Value> =
        names.iter().map(|name| question(json!({"do": "lowstate", "runs": [[name]]}))).collect();
    let mut salt_lows = ask_salt(&low_questions);

    // Collect one question for each distinct Jinja template that Salt's low states use.
    let mut templates = Vec::new();
    for state in salt_lows
        .iter()
        .flat_map(|answer| list(&answer["lows"][0]))
        .filter(|state| state["template"] == "jinja")
    {
        let mut sources = list(&state["source"])
            .iter()
            .chain([&state["source"]])
            .filter_map(|url| url.as_str()?.strip_prefix("salt://"));
        let source = sources.find(|path| Path::new(text(&common["roots"][0])).join(path).is_file());
        let specific = question(json!({
            "do": "template",
            "sources": [source],
            "context": state["context"],
            "defaults": state["defaults"],
        }));
        if source.is_some() && !templates.contains(&specific) {
            templates.push(specific);
        }
    }

    ask_3006_where_refused(&mut low_questions, &mut salt_lows);

    let renders = [question(json!({"do": "render", "sls": names}))];
    [
        ("rendered", tally(&renders, &ask_salt(&renders), "sls", "data")),
        ("low state", tally(&low_questions, &salt_lows, "runs", "lows")),
        ("templates", tally(&templates, &ask_salt(&templates), "sources", "texts")),
    ]
}

/// Changes the questions for a low state that Salt 3008 has refused to questions for Salt 3006, and
/// replaces their `answers`. Saltern must accept what either release accepts.
fn ask_3006_where_refused(questions: &mut [Value], answers: &mut [Value]) {
    let mut refused = Vec::new();
    let mut repeated = Vec::new();
    for (question, answer) in questions.iter_mut().zip(answers) {
        if is_refusal(&answer["lows"][0]) {
            question["options"]["salt_compatibility"] = 3006.into();
            repeated.push(question.clone());
            refused.push(answer);
        }
    }

    for (answer, of_3006) in refused.into_iter().zip(ask_release(3006, &repeated)) {
        *answer = of_3006;
    }
}

/// Runs `questions`, which are JSON requests such as "render these SLS files", in our engine and
/// compares the results with `salt_answers`, item by item. The items are listed under `input_key`
/// in a question and under `output_key` in an answer.
fn tally(questions: &[Value], salt_answers: &[Value], input_key: &str, output_key: &str) -> Tally {
    let mut tally = Tally::default();
    for (question, salt) in questions.iter().zip(salt_answers) {
        let ours = answer(question);
        assert!(
            salt[output_key].is_array() && ours[output_key].is_array(),
            "Salt: {salt}\nours: {ours}"
        );
        for (index, name) in list(&question[input_key]).iter().enumerate() {
            tally.add(name, &salt[output_key][index], &ours[output_key][index]);
        }
    }
    tally
}

#[test]
fn public_trees_render_and_compile_as_in_salt() {
    let Some(dir) = std::env::var_os("SALTERN_FORMULAS") else {
        saltern_skip::skip("SALTERN_FORMULAS is not set (see jepsen/salt/README.md)");
    };
    let mut trees: Vec<PathBuf> =
        std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path()).collect();
    trees.sort();
    assert!(!trees.is_empty(), "SALTERN_FORMULAS is empty");

    let mut differences = Vec::new();
    for tree in trees {
        let name = tree.file_name().expect("a name").to_string_lossy();
        for (kind, Tally { equal, refused_by_both, python, different }) in compare(&tree) {
            let count = different.len();
            println!(
                "{name:22} {kind:9} {equal:3} equal, {refused_by_both} refused by both, \
                 {python} need Python, {count} differ"
            );
            differences.extend(different.iter().map(|how| format!("{name}, {kind}: {how}")));
        }
    }

    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns a strategy that generates an SLS of 40 `test` states in random order. Twenty of them
/// have random requisites, which never form a cycle.
fn random_sls() -> impl Strategy<Value = String> {
    let functions = select(
        &[
            "succeed_with_changes",
            "succeed_without_changes",
            "nop",
            "fail_with_changes",
            "fail_without_changes",
        ][..],
    );

    let kinds = "require require_any watch watch_any onchanges onchanges_any onfail onfail_any \
                 onfail_all listen require_in watch_in onchanges_in onfail_in listen_in prereq";

    let extras = [
        json!({"order": 1}),
        json!({"order": "last"}),
        json!({"order": -2}),
        json!({"names": ["b", "a"]}),
        json!({"unless": "true"}),
    ];

    /// A requisite's kind, and the distances to its target states.
    type Requisite<'a> = (&'a str, Vec<usize>);

    // An index beyond `extras` means no extra argument.
    let requisites =
        vec((select(kinds.split(' ').collect::<Vec<_>>()), vec(1..6_usize, 1..3)), 0..3);
    let states = vec((functions, requisites, 0..15_usize), 20).prop_map(move |states| {
        let declare = |(index, (function, requisites, extra)): (
            usize,
            &(&str, Vec<Requisite<'_>>, usize),
        )| {
            let requisites = requisites.iter().map(|(kind, distances)| {
                // Every state depends only on states with a lower index, which rules out cycles.
                let forward = kind.ends_with("_in") || *kind == "prereq";
                let others = distances.iter().map(|distance| {
                    if forward { index + distance } else { index.wrapping_sub(*distance) }
                });

                // A prereq targets a `plain` state, which has no requisites. A requisite on the
                // state that waits for the target's dry run would form a cycle.
                let prefix = if *kind == "prereq" { "plain" } else { "state" };
                (
                    kind.to_string(),
                    others
                        .filter(|other| *other < 20)
                        .map(|other| json!({"test": format!("{prefix}{other}")}))
                        .collect(),
                )
            });

            let arguments =
                requisites.collect::<Map>().into_iter().map(|(kind, others)| json!({kind: others}));
            let arguments: Value = arguments.chain(extras.get(*extra).cloned()).collect();
            [
                format!("state{index}: {{test.{function}: {arguments}}}\n"),
                format!("plain{index}: test.{function}\n"),
            ]
        };

        states.iter().enumerate().flat_map(declare).collect::<Vec<_>>()
    });

    states.prop_shuffle().prop_map(|lines| lines.concat())
}

#[test]
fn random_requisites_give_the_order_and_results_of_salt_3008() {
    compare_random_requisites(3008, |_, sls| sls);
}

#[test]
fn random_requisites_give_the_order_and_results_of_salt_3006() {
    compare_random_requisites(3006, |round, sls| {
        // Salt 3006 never runs the targets of `onfail_all` early, and takes that for a cycle.
        let sls = sls.replace("onfail_all", "onfail_any");

        // In every other file, some requisites match no state.
        if round % 2 == 0 {
            return sls;
        }
        sls.replace(r#""require":[{"test":"state1"#, r#""require":[{"test":"missing1"#)
    });
}

/// Applies 40 random SLS files in both a `release` of stock Salt and our engine, every fourth as a
/// dry run. `adapt` gets the number and the text of each file, and may change the text.
fn compare_random_requisites(release: u32, adapt: fn(u32, String) -> String) {
    let mut runner = TestRunner::deterministic();
    let questions = (0..40).map(|round| {
        let sls = random_sls().new_tree(&mut runner).expect("drawn").current();
        json!({
            "do": "apply",
            "sls": ["a"],
            "test": round % 4 == 0,
            "files": {"a.sls": adapt(round, sls)},
            "options": {"salt_compatibility": release},
            "timeout_s": 600,
        })
    });
    let questions: Vec<Value> = questions.collect();

    // Compare only a summary of each state, because Salt lists requisites in comments and changes
    // in the arbitrary order of a Python set.
    let outline = |answer: &Value| -> Value {
        let line = |state: &Value| {
            format!(
                "{} {} {} changed={}",
                state["id"],
                state["name"],
                state["result"],
                state["changes"] != json!({})
            )
        };
        list(&answer["states"]).iter().map(line).collect()
    };

    for (question, salt) in questions.iter().zip(ask_release(release, &questions)) {
        assert!(list(&salt["states"]).len() >= 40, "{salt}");
        let different = difference(&outline(&salt), &outline(&answer(question)));
        assert!(
            different.is_none(),
            "{}\ntest={}\n{}",
            different.unwrap_or_default(),
            question["test"],
            text(&question["files"]["a.sls"])
        );
    }
}

/// With `state_aggregate`, consecutive `pkg.installed` states share one run of apt. The state
/// `one transaction` proves this by finding unzip and curl on one line of apt's history. bash is
/// already installed, so it has no changes.
#[test]
fn aggregated_packages_are_one_transaction_and_each_state_keeps_its_own_changes() {
    let tree = tempfile::tempdir().expect("a directory");
    let sls = "unzip: pkg.installed\n\
               bash: pkg.installed\n\
               curl: pkg.installed\n\
               one transaction: {cmd.run: [name: grep ^Install /var/log/apt/history.log | \
               grep unzip | grep -q curl]}\n\
               no-such-package: pkg.installed\n\
               git: pkg.installed\n";
    std::fs::write(tree.path().join("a.sls"), sls).expect("written");

    // Apply the SLS with aggregation on a throwaway machine. Each `-m` mounts a directory in it.
    let program = Path::new(env!("CARGO_BIN_EXE_saltern-minion"));
    let mut machine = throwaway_machine();
    machine.arg("-m").arg(format!("{}:/srv/salt", tree.path().display()));
    machine
        .arg("-m")
        .arg(format!("{}:/opt/ours", program.parent().expect("a directory").display()));
    let line = "-p unzip -p curl -p git env SALTERN_MINION_STATE_AGGREGATE=true \
                /opt/ours/saltern-minion call -o json state.apply a";
    let output = machine.args(line.split(' ')).output().expect("runs");

    // For each state, check whether it succeeded and whether its changes name its own package.
    let stderr = String::from_utf8_lossy(&output.stderr);
    let json = &stderr[stderr.find('{').expect(&stderr)..];
    let run: Value =
        serde_json::Deserializer::from_str(json).into_iter().flatten().next().expect(&stderr);
    let states = run["local"].as_object().expect(&stderr).values();
    let results: Vec<_> = states
        .map(|state| {
            (state["result"] == true, state["changes"].get(text(&state["name"])).is_some())
        })
        .collect();
    assert_eq!(
        results,
        [(true, true), (true, false), (true, true), (true, false), (false, false), (true, true)],
        "{stderr}"
    );
}

/// A shell script that prints the return of the call `$CALL`, first from stock Salt and then from
/// the program `$OURS`.
const CALL_BOTH: &str = "echo @; $SALT_CALL --local --id web-1 --out json $CALL; \
                         echo @; $OURS call --id web-1 --data-dir /run/ours -o json $CALL";

/// Parses the returns that [`CALL_BOTH`] has printed into `output`, as pairs of Salt's and ours.
fn pairs_of_returns(output: &[u8]) -> Vec<[Value; 2]> {
    let output = String::from_utf8_lossy(output);
    let parse = |part: &str| {
        let json = &part[part.find('{').expect(&output)..];
        let mut documents = serde_json::Deserializer::from_str(json).into_iter::<Value>();
        documents.next().expect(&output).expect(&output)["local"].take()
    };
    let returns: Vec<Value> = output.split("@\n").skip(1).map(parse).collect();
    assert!(!returns.is_empty(), "{output}");
    returns.chunks(2).map(|pair| [pair[0].clone(), pair[1].clone()]).collect()
}

/// Runs the shell script `prepare` in private namespaces with a writable copy of `/etc`. Then
/// returns what both engines return there for each of `calls`.
fn call_both_in_namespaces(prepare: &str, calls: &[&str]) -> Vec<[Value; 2]> {
    saltern_skip::unless_containers();

    let setup = Command::new(salt_reference_path("setup")).output().expect("runs");
    let python = PathBuf::from(String::from_utf8_lossy(&setup.stdout).trim());
    let script = format!(
        "set -e; PATH=$PATH:/usr/sbin; mount -t tmpfs tmpfs /run; mkdir /run/upper /run/work
         mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
         mount -t tmpfs tmpfs /var/cache; mount -t tmpfs tmpfs /var/log; ip link set lo up
         {prepare}
         for CALL; do {CALL_BOTH}; done"
    );

    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "--uts", "sh", "-c", &script, "sh"]).args(calls);
    command.env("SALT_CALL", python.with_file_name("salt-call"));
    let output = command.env("OURS", env!("CARGO_BIN_EXE_saltern-minion")).output().expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    pairs_of_returns(&output.stdout)
}

/// Asserts that both engines have returned the same grains, apart from the documented differences.
#[track_caller]
fn assert_same_grains(host: &str, [salt, ours]: &[Value; 2]) {
    let differing = saltern_minion::grains::DIFFERING_GRAINS;
    let is_compared = |name: &&String| {
        *name != "saltern_version" && !differing.iter().any(|grain| grain.name == *name)
    };

    let names = [salt, ours].into_iter().flat_map(|all| all.as_object().expect(host).keys());
    let different: std::collections::BTreeSet<String> = names
        .filter(is_compared)
        .filter(|name| salt.get(name) != ours.get(name))
        .map(|name| format!("{name}: Salt has {}, and we have {}", salt[name], ours[name]))
        .collect();
    assert!(different.is_empty(), "{host}: {different:#?}");
    for grain in differing.iter().filter(|grain| grain.is_absent) {
        assert!(salt.get(grain.name).is_some() && ours.get(grain.name).is_none(), "{}", grain.name);
    }
}

#[test]
fn grains_equal_salts_with_the_release_files_of_each_distribution() {
    for entry in std::fs::read_dir(salt_reference_path("releases")).expect("a directory") {
        let dir = entry.expect("an entry").path().display().to_string();
        let prepare = format!("rm -f /etc/*-release /etc/debian_version; cp '{dir}'/* /etc");

        assert_same_grains(&dir, &call_both_in_namespaces(&prepare, &["grains.items"])[0]);
    }
}

#[test]
fn grains_and_network_functions_equal_salts_on_a_host_with_several_addresses() {
    let prepare = "
        hostname web; echo '10.1.0.9 web.example.org web' > /etc/hosts; rm -f /etc/resolv.conf
        printf 'nameserver ::1\\nsearch a b\\nsearch c\\noptions ndots:2 rotate\\n' > /etc/resolv.conf
        ip link add eth0 type veth peer name eth1; ip link set eth0 addrgenmode none up
        ip address add 10.1.0.9/16 broadcast + dev eth0
        ip address add 10.1.0.2/16 dev eth0 label eth0:1
        ip address add 9.9.9.9/24 dev eth0
        ip address add 2001:db8::9/64 dev eth0 nodad
        ip route add default via 10.1.0.1";
    let calls = [
        "grains.items",
        "network.interfaces",
        "network.interface_ip eth0",
        "network.ip_addrs e* type=private",
        "network.ip_addrs6",
        "network.subnets",
        "network.default_route inet",
    ];

    let returns = call_both_in_namespaces(&format!("set -f; {prepare}"), &calls);

    assert_same_grains("namespace", &returns[0]);
    for (call, [salt, ours]) in calls.iter().zip(&returns).skip(1) {
        assert_eq!(salt, ours, "{call}");
    }
}

#[test]
fn grains_equal_salts_on_the_throwaway_machine() {
    let program = Path::new(env!("CARGO_BIN_EXE_saltern-minion"));
    let mount = format!("{}:/opt/ours", program.parent().expect("a directory").display());
    let variables = ["SALT_CALL=salt-call", "OURS=/opt/ours/saltern-minion", "CALL=grains.items"];

    let mut machine = throwaway_machine();
    machine.args(["-m", &mount, "env"]).args(variables).args(["sh", "-c", CALL_BOTH]);
    let output = machine.output().expect("runs");

    assert_same_grains("machine", &pairs_of_returns(&output.stderr)[0]);
}

#[test]
fn grains_keep_the_domain_after_the_host_is_renamed() {
    let prepare = "hostname old; echo '10.1.0.9 web.example.org old' > /etc/hosts
        $OURS call --id web-1 --data-dir /run/ours system.set_computer_name new";

    let returns = call_both_in_namespaces(prepare, &["grains.item nodename fqdn"]);

    let expected = json!({"nodename": "new", "fqdn": "web.example.org"});
    assert_eq!(returns[0], [expected.clone(), expected]);
}

/// A script that kills a run at each of the fault points in its arguments, for each requisite
/// and for both orders of the states. The service has its configuration in its environment.
const KILL_AT_EACH_POINT: &str = r#"
set -eu
printf '[Service]\nType=exec\nEnvironmentFile=/etc/app\nExecStart=/bin/sleep infinity
[Unit]\nStartLimitIntervalSec=0\n[Install]\nWantedBy=multi-user.target\n' \
  >/etc/systemd/system/app.service
echo VERSION=0 >/etc/app
mkdir -p /srv/salt
version=0
apply() { /opt/ours/saltern-minion call --local --retcode-passthrough state.apply a >/tmp/out; }
edit() { version=$((version + 1)); echo VERSION=$version >/srv/salt/conf; }
check() {
  grep -qzx VERSION=$version "/proc/$(systemctl show -P MainPID app)/environ" ||
    { echo "the service has an old file after $*"; cat /srv/salt/a.sls /tmp/out; exit 1; }
}

conf='conf: {file.managed: [name: /etc/app, source: "salt://conf"]}'
for reaction in \
  'app: {service.running: [enable: true, listen: [conf]]}' \
  'app: {cmd.run: [name: systemctl restart app, onchanges: [conf]]}' \
  'app: {service.running: [enable: true, watch: [conf]]}'
do
  for order in cat tac; do
    printf '%s\n' "$conf" "$reaction" | $order >/srv/salt/a.sls
    for point; do
      edit
      if (export SALTERN_FAULTS=$point=abort; apply); then echo "$point did not fire"; exit 1; fi
      apply
      check "$point"
    done
  done
done

systemctl disable app
edit
apply
check "it was enabled"
"#;

#[test]
fn a_systemd_service_uses_the_new_file_after_a_killed_run() {
    let program = Path::new(env!("CARGO_BIN_EXE_saltern-minion"));
    let mount = format!("{}:/opt/ours", program.parent().expect("a directory").display());
    let points = POINTS.iter().filter(|point| point.program == Program::StateRun);

    let output = throwaway_machine()
        .args(["-m", mount.as_str(), "sh", "-c", KILL_AT_EACH_POINT, "sh"])
        .args(points.map(|point| point.name))
        .output()
        .expect("runs");

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
