//! Tests of both jobs, from the files of the configuration to the example of the driver `program`.

use super::*;
use crate::testing::{CLUSTER, host, new_machine};
use saltern_wire::cloud::driver::{Change, Order, Validated};
use saltern_wire::cloud::{Instance, MachineSpec};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use serde_json::json;
use std::fs;
use tempfile::TempDir;

const EXAMPLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../ops/docs/reference/cloud-program.py");

/// The files that every test has. The providers `lab` and `hidden` use the example program.
/// `scripted` runs the test's own file `script`.
const FILES: [(&str, &str); 4] = [
    ("cloud", "minion_preinstalled: true"),
    (
        "cloud.providers",
        "lab: {driver: program, program: EXAMPLE, options: {directory: DIR/vms, \
         images: [debian]}}\n\
         hidden: {extends: 'lab:program', target: cloud-2}\n\
         scripted: {extends: lab, program: [/bin/sh, DIR/script], credentials: {a: made-up-word}}",
    ),
    ("cloud.profiles", "lab: {provider: lab, image: debian}\nscripted: {provider: scripted}"),
    ("script", "echo []"),
];

/// A cloud minion's configuration and data directory.
struct Site(TempDir);

impl Site {
    /// Writes [`FILES`] and then `files`.
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in FILES.iter().chain(files) {
            let path = dir.path().join(name);
            let text = text.replace("DIR", dir.path().to_str().unwrap());
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("EXAMPLE", EXAMPLE)).unwrap();
        }
        Self(dir)
    }

    fn minion(&self) -> CloudMinion {
        self.minion_with_key(1)
    }

    fn minion_with_key(&self, seed: u8) -> CloudMinion {
        let config = CloudConfig::read(self.0.path(), &Value::Null).unwrap();
        let id = MinionId::new("cloud-1").unwrap();
        CloudMinion::new(id, &Identity::from_seed([seed; 32]), self.0.path(), config)
    }

    fn inspect(&self, specs: &[MachineSpec]) -> InspectReply {
        let with_id = |spec: &MachineSpec| (tag(spec.name.as_str()).machine, spec.clone());
        let machines = specs.iter().map(with_id).collect();
        let request = InspectRequest { cluster: CLUSTER, bootstrap: bootstrap(), machines };
        self.minion().inspect(&host(Path::new("/")), &request).unwrap()
    }

    fn validate(&self, profile: &str, overrides: Value) -> Result<Validated, String> {
        self.inspect(&[spec("a", profile, overrides)]).machines.into_values().next().unwrap()
    }

    fn creation(&self, name: &str, profile: &str, overrides: Value) -> Order {
        let enrolment = Some(self.minion().enrolment_token(tag(name)).public_key());
        let spec = Box::new(spec(name, profile, overrides));
        order(name, Change::Create { spec, island: Some("test".into()), enrolment })
    }

    fn change<const N: usize>(&self, provider: &str, orders: [Order; N]) -> [Outcome; N] {
        let request = request(provider, &orders);
        let reply = self.minion().change(&host(Path::new("/")), &request).unwrap();
        orders.map(|order| reply[&order.id].clone())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    /// Returns the example program's file of the machine `name`, or null.
    fn stored(&self, name: &str) -> Value {
        let text = self.read(&format!("vms/vm-{}.json", tag(name).machine));
        serde_json::from_str(&text).unwrap_or_default()
    }
}

fn bootstrap() -> Bootstrap {
    let master = Address::parse("master.example.org:4506", None).unwrap();
    Bootstrap::new(vec![master], Fingerprint([2; 32]), [])
}

fn tag(name: &str) -> Tag {
    new_machine(name).tag
}

fn spec(name: &str, profile: &str, overrides: Value) -> MachineSpec {
    let spec = json!({"name": name, "profile": profile, "overrides": overrides});
    serde_json::from_value(spec).unwrap()
}

fn order(name: &str, change: Change) -> Order {
    Order { id: tag(name).machine, name: MinionId::new(name).unwrap(), change, in_doubt: false }
}

fn request(provider: &str, orders: &[Order]) -> ChangeRequest {
    let orders = orders.to_vec();
    ChangeRequest { cluster: CLUSTER, bootstrap: bootstrap(), provider: provider.into(), orders }
}

/// Returns a program's description of a running instance.
fn description(id: &str, tag: Tag) -> String {
    json!({"id": id, "tag": tag.to_string(), "name": "a", "state": "running"}).to_string()
}

#[track_caller]
fn only_instance(outcomes: [Outcome; 1]) -> Instance {
    let [Outcome::Done(instances)] = &outcomes else { panic!("{outcomes:?}") };
    assert_eq!(instances.len(), 1);
    instances[0].clone()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

#[test]
fn a_machine_is_created_stopped_started_and_destroyed() {
    let site = Site::new(&[]);

    let created = only_instance(site.change("lab", [site.creation("a", "lab", json!({}))]));
    assert_eq!(created.island.as_deref(), Some("test"));
    assert_eq!(site.inspect(&[]).providers["lab"].listing, Some(Ok(vec![created])));

    assert_eq!(only_instance(site.change("lab", [order("a", Change::Stop)])).state, "stopped");
    assert_eq!(only_instance(site.change("lab", [order("a", Change::Start)])).state, "running");

    fs::remove_file(site.0.path().join("cloud.profiles")).unwrap();
    assert_eq!(only_instance(site.change("lab", [order("a", Change::Destroy)])).name.as_str(), "a");
    assert_eq!(site.change("lab", [order("a", Change::Destroy)]), [Outcome::Done(vec![])]);
    assert_eq!(site.stored("a"), Value::Null);
    assert!(matches!(site.change("lab", [order("a", Change::Start)]), [Outcome::Refused(_)]));
}

#[test]
fn a_refused_machine_does_not_affect_the_others() {
    let site = Site::new(&[]);
    let wrong = site.creation("a", "lab", json!({"image": "plan9"}));

    let [first, second] = site.change("lab", [wrong, site.creation("b", "lab", json!({}))]);

    assert_eq!(first, Outcome::Refused("the image plan9 does not exist".into()));
    only_instance([second]);
}

#[test]
fn later_layers_override_earlier_ones() {
    let site = Site::new(&[
        ("cloud.conf.d/a.conf", "grains: {a: main, b: main}\nsize: main\nkeyname: only-for-ec2"),
        ("cloud.providers.d/a.conf", "own: [{extends: lab, grains: {b: provider, c: provider}}]"),
        (
            "cloud.profiles.d/a.conf",
            "base: {extends: lab, provider: own, size: 2, grains: {c: base, d: base}}\n\
             web: {extends: base, grains: {d: web, e: [web]}, start_action: state.highstate}",
        ),
    ]);

    only_instance(site.change("own", [site.creation("a", "web", json!({"grains": {"e": [1]}}))]));

    let stored = site.stored("a");
    let user_data = stored["user_data"].as_str().unwrap();
    assert_eq!(stored["size"], "2");
    assert_contains(user_data, r#"{"a":"main","b":"provider","c":"base","d":"web","e":[1]}"#);
    assert_contains(user_data, r#""startup_states":"highstate""#);
}

#[test]
fn a_wrong_profile_is_refused_with_its_place_and_leaves_the_others_working() {
    let large = format!("#!{}", "x".repeat(16_000));
    for (keys, expected) in [
        ("sise: 1", "unknown key `sise`; did you mean `size`?"),
        ("size: [1]", "size: invalid type"),
        ("extends: web", "extends: web -> web is a cycle"),
        ("extends: db", "extends: there is no profile db"),
        ("program: /bin/true", "`program` cannot be set here; set it in the provider"),
        ("script: my-own", "`script` is not supported"),
        ("enable_hard_maps: false", "`enable_hard_maps` cannot forbid `salt-cloud -H`"),
        ("start_action: test.ping", "start_action: test.ping is not supported"),
        ("userdata_file: DIR/large", "userdata_file: the user data has"),
        ("userdata_file: /missing", "userdata_file: /missing does not exist"),
    ] {
        let profile = format!("web: {{provider: scripted, {keys}}}");
        let site = Site::new(&[("cloud.profiles.d/web.conf", &profile), ("large", &large)]);

        let error = site.validate("web", json!({})).unwrap_err();

        assert!(error.starts_with("profile web in "), "{error}");
        assert_contains(&error, &format!("/cloud.profiles.d/web.conf: {expected}"));
        site.validate("scripted", json!({})).unwrap();
    }
}

#[test]
fn a_map_can_choose_another_provider_with_the_same_driver() {
    let site = Site::new(&[("cloud.providers.d/more.conf", "boxes: {driver: lxc}")]);
    let in_lab = json!({"provider": "lab:program"});
    let error = |name: &str| site.validate("scripted", json!({"provider": name})).unwrap_err();

    assert_eq!(site.validate("scripted", in_lab.clone()).unwrap().provider, "lab");
    assert_contains(&error("absent"), "machine a in the map: its `provider` is not defined");
    assert_contains(&error("boxes"), "provider boxes has another driver than scripted");

    let profile = "web: {provider: scripted, image: debian}";
    let site = Site::new(&[("cloud.profiles.d/web.conf", profile)]);
    only_instance(site.change("lab", [site.creation("a", "web", in_lab)]));
}

#[test]
fn a_map_cannot_name_files_or_commands() {
    let site = Site::new(&[]);
    let keys = "program options credentials driver target extends userdata userdata_file";
    let overrides = keys.split(' ').map(|key| json!({key: "/etc/shadow"}));

    for overrides in overrides.chain([json!({"minion": {"schedule": {}}})]) {
        let error = site.validate("scripted", overrides.clone()).unwrap_err();
        assert_contains(&error, "machine a in the map");
        assert_contains(&error, "cannot be set here");

        let outcomes = site.change("scripted", [site.creation("a", "scripted", overrides)]);
        assert_eq!(outcomes, [Outcome::Refused(error)]);
    }
}

#[test]
fn ignored_keys_are_noted() {
    let profile = "web: {provider: scripted, ssh_username: admin, script: bootstrap-salt}";
    let site = Site::new(&[("cloud.profiles", profile)]);

    let validated = site.validate("web", json!({"deploy": false, "grains": {}})).unwrap();

    assert_eq!(validated.enrolment, None);
    for key in ["ssh_username", "script", "grains"] {
        assert_contains(&validated.notes.join("\n"), &format!("{key} is ignored"));
    }
}

#[test]
fn a_name_that_is_defined_twice_is_refused_with_its_places() {
    let site = Site::new(&[]);
    let error = CloudConfig::read(site.0.path(), &json!({"profiles": {"lab": {}}})).err().unwrap();
    assert_eq!(error.place, "profile lab in the pillar key cloud:profiles");
    assert_contains(&error.problem, "/cloud.profiles");

    let site = Site::new(&[("cloud.profiles", "web: {}\nweb: {}\n")]);
    let error = CloudConfig::read(site.0.path(), &Value::Null).err().unwrap();
    assert_contains(&error.place, "/cloud.profiles, line 2");
    assert_contains(&error.problem, "web is defined twice");
}

#[test]
fn a_minion_answers_only_for_its_own_providers() {
    let site = Site::new(&[("cloud.profiles.d/a.conf", "far: {provider: hidden}")]);
    let specs = ["far", "undefined", "scripted"].map(|profile| spec(profile, profile, json!({})));

    let reply = site.inspect(&specs);

    assert_eq!(Vec::from_iter(reply.machines.into_keys()), [tag("scripted").machine]);
    assert_eq!(Vec::from_iter(reply.providers.keys()), ["lab", "scripted"]);
    assert_eq!(reply.providers["lab"].listing, None);
    assert!(matches!(site.change("hidden", [order("a", Change::Destroy)]), [Outcome::Refused(_)]));
}

#[test]
fn the_token_depends_on_the_key_and_the_tag() {
    let site = Site::new(&[]);
    let token = |seed, name| site.minion_with_key(seed).enrolment_token(tag(name)).public_key();

    assert_eq!(site.validate("scripted", json!({})).unwrap().enrolment, Some(token(1, "a")));
    assert_ne!(token(1, "a"), token(1, "b"));

    let request = request("lab", &[site.creation("a", "lab", json!({}))]);
    let reply = site.minion_with_key(2).change(&host(Path::new("/")), &request).unwrap();
    assert_contains(&format!("{reply:?}"), "Refused(\"the cloud minion's key");
    assert_eq!(site.stored("a"), Value::Null);
}

#[test]
fn a_provider_that_quotes_its_request_reveals_no_secret() {
    let script = "[ $1 = list ] && exec echo []\n\
                  grep -Eo 'made-up-word|sle_[0-9a-f]{64}' | sort -u >&2; exit 65";
    let site = Site::new(&[("script", script)]);

    let outcomes = site.change("scripted", [site.creation("a", "scripted", json!({}))]);

    assert_eq!(outcomes, [Outcome::Refused([saltern_sls::secrets::MASK; 2].join("\n"))]);
}

#[test]
fn mistakes_around_a_credential_do_not_quote_it() {
    for keys in [
        "program, program: /bin/true, credentials: made-up-word",
        "program, program: /bin/true, credentials:made-up-word",
        "program, program: /bin/true, credentials: {a: !made-up-word }",
        "program, program: /bin/true, credentials: {a: *made-up-word }",
        "program, program: /bin/true, credentials: {a: 'made-up-word}",
        "openstack, auth: {password:made-up-word}",
        "openstack, auth: made-up-word",
        "ec2, id: a, key: [made-up-word]",
    ] {
        let provider = format!("lab: {{driver: {keys}}}");
        let site = Site::new(&[("cloud.providers", &provider)]);

        let error = match CloudConfig::read(site.0.path(), &Value::Null) {
            Ok(_) => site.validate("lab", json!({})).unwrap_err(),
            Err(error) => error.to_string(),
        };

        assert!(error.contains("cloud.providers") && !error.contains("made-up"), "{error}");
    }
}

#[test]
fn a_failed_listing_is_never_an_empty_one() {
    for (script, expected) in [
        ("exit 65", "Refused"),
        ("missing-program", "Refused"),
        ("exit 75", "Unavailable"),
        ("echo []; exit 1", "Unavailable"),
        ("true", "Unavailable"),
    ] {
        let site = Site::new(&[("script", script)]);
        let [outcome] = site.change("scripted", [order("a", Change::Destroy)]);
        assert!(format!("{outcome:?}").starts_with(expected), "{script}: {outcome:?}");
    }
}

#[test]
fn an_empty_listing_is_trusted_only_where_that_cannot_duplicate_or_leak() {
    for (keys, creation_waits, destruction_waits) in [
        ("idempotent: false", true, true),
        ("idempotent: true", false, true),
        ("idempotent: true\nlisting_lags: false", false, false),
    ] {
        let keys = format!("minion_preinstalled: true\n{keys}");
        let site = Site::new(&[("cloud", &keys), ("script", "[ $1 = list ] && echo []")]);
        let orders = [site.creation("a", "scripted", json!({})), order("b", Change::Destroy)];

        let [creation, destruction] =
            site.change("scripted", orders.map(|order| Order { in_doubt: true, ..order }));

        assert_eq!(creation == Outcome::NotListedYet, creation_waits, "{keys}");
        assert_eq!(matches!(creation, Outcome::Unknown(_)), !creation_waits, "{keys}");
        assert_eq!(destruction == Outcome::NotListedYet, destruction_waits, "{keys}");
    }
}

#[test]
fn only_instances_with_the_machines_tag_are_destroyed() {
    let foreign = Tag { cluster: ClusterId::from_bytes([9; 16]), ..tag("a") };
    let site = Site::new(&[
        ("vms/kept.json", &description("kept", tag("a"))),
        ("vms/twin.json", &description("twin", tag("a"))),
        ("vms/other.json", &description("other", tag("b"))),
        ("vms/foreign.json", &description("foreign", foreign)),
        ("vms/untagged.json", r#"{"id": "untagged", "name": "a"}"#),
    ]);
    let ids = ["twin", "other", "foreign", "untagged"];

    let change = Change::DestroyDuplicates(ids.map(String::from).into());
    assert_eq!(only_instance(site.change("lab", [order("a", change)])).id, "kept");

    let is_gone = ids.map(|id| site.read(&format!("vms/{id}.json")).is_empty());
    assert_eq!(is_gone, [true, false, false, false]);
}

#[test]
fn concurrent_jobs_create_a_machine_once() {
    // The pause gives the other jobs time to see an empty list, unless they wait for the lock.
    let script = "cd DIR; echo $1 >> calls\n\
                  if [ $1 = list ]; then echo \"[$(cat made)]\"; else sleep 0.3; tee made < vm; fi";
    let site = Site::new(&[("script", script), ("vm", &description("vm", tag("a"))), ("made", "")]);
    let create = || site.change("scripted", [site.creation("a", "scripted", json!({}))]);

    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| only_instance(create()));
        }
    });

    assert_eq!(site.read("calls"), "list\ncreate\nlist\nlist\n");
    assert_eq!(fs::read_dir(site.0.path().join("machines/locks")).unwrap().count(), 0);
}

#[test]
fn a_job_lists_once_and_works_in_parallel_up_to_the_limit_until_it_is_stopped() {
    let script = "echo $1 >> DIR/calls; [ $1 = list ] && echo [] || sleep 600";
    let site = Site::new(&[("script", script)]);
    let orders: Vec<Order> =
        (0..12).map(|index| site.creation(&format!("a{index}"), "scripted", json!({}))).collect();
    let expected = format!("list\n{}", "create\n".repeat(8));
    let job_host = host(Path::new("/"));
    let stop = job_host.stop_guard();

    let result = std::thread::scope(|scope| {
        scope.spawn(|| {
            let timer = host(Path::new("/"));
            for _ in (0..1200).take_while(|_| site.read("calls").len() < expected.len()) {
                timer.sleep(std::time::Duration::from_millis(50)).unwrap();
            }
            drop(stop);
        });
        site.minion().change(&job_host, &request("scripted", &orders))
    });

    assert_contains(&result.unwrap_err().to_string(), "stopped");
    assert_eq!(site.read("calls"), expected);
}

#[test]
fn the_import_knows_all_drivers() {
    assert_eq!(provider::DRIVERS.map(|driver| driver.name), saltern_salt_config::cloud::DRIVERS);
}

#[test]
fn a_program_that_is_not_idempotent_cannot_have_its_listings_trusted() {
    let site = Site::new(&[("cloud", "listing_lags: false"), ("script", "echo []")]);
    let [outcome] = site.change("scripted", [order("a", Change::Destroy)]);
    assert!(format!("{outcome:?}").contains("needs `idempotent: true`"), "{outcome:?}");
}
