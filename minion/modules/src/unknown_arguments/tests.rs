//! Tests of which arguments are read, which cause a warning, and which fail their state.

use super::*;
use serde_json::{Value, json};

/// Returns the warnings and the refusals of `state`. Missing required arguments are filled in.
fn judge(state: &str, arguments: &Value) -> (String, String) {
    let function = crate::find_state(state).expect("a state");
    let mut arguments = arguments.as_object().expect("a mapping").clone();
    for parameter in function.parameters.iter().filter(|p| p.form == ParameterKind::Required) {
        arguments.entry(parameter.name).or_insert("a".into());
    }
    function.bind(&arguments).expect("valid arguments");

    let lookup = |_, key: &str| (key == "os_family").then(|| json!("Debian"));
    let refusals = crate::limits::of_state(function, &arguments, &lookup);
    let refusals = refusals.into_iter().map(|refusal| refusal.feature).collect();
    (warnings(function, &arguments).concat(), refusals)
}

#[test]
fn every_state_with_kwargs_warns_about_an_unknown_argument_and_refuses_a_misspelt_condition() {
    let passing_on = "beacon.present event. iptables.append iptables.delete iptables.insert \
                      module. pkgrepo.managed";
    for state in crate::all_states().filter(|s| catalog::by_name(s.parameters, "x").is_some()) {
        let name = state.name;
        let (warning, _) = judge(name, &json!({"colour": "a secret"}));
        assert_ne!(warning.contains("'colour'"), readers::is_one_of(name, passing_on), "{name}");
        assert!(!warning.contains("secret"), "{warning}");

        let (_, refusal) = judge(name, &json!({"unles": "true"}));
        assert!(refusal.contains("looks like 'unless'"), "{name}");
    }
}

#[test]
fn arguments_that_something_reads_cause_no_complaint() {
    let variables = json!({"template": "jinja", "users": "a", "dry_run": true, "created": 2020});
    for (state, arguments) in [
        ("cmd.run", json!({"group": "a", "bg": true, "ignore_retcode": true})),
        ("cmd.script", json!({"template": "jinja", "port": 80, "args": "a"})),
        ("file.append", json!({"encoding": "latin-1"})),
        ("file.directory", json!({"win_owner": "a", "mode": 755, "cwd": "/"})),
        ("file.managed", json!({"owner": "a", "makedirs": 1, "verify_ssl": null})),
        ("file.managed", variables),
        ("file.managed", json!({"template": "jinja", "on_failure": ["notify.service"]})),
        ("file.recurse", json!({"clean": true, "show_changes": false})),
        ("module.run", json!({"name": "state.apply", "test": true})),
        ("pkg.latest", json!({"enablerepo": "a", "install_recommends": false})),
        ("pkgrepo.managed", json!({"baseurl": "a", "gpgcheck": 1})),
        ("schedule.present", json!({"function": "a.b", "job_args": [], "splay": 1})),
        ("service.running", json!({"enable": "true", "reload": true})),
    ] {
        assert_eq!(judge(state, &arguments), (String::new(), String::new()), "{state}");
    }
}

#[test]
fn harmless_mistakes_only_cause_a_warning() {
    for (state, arguments, expected) in [
        ("beacon.present", json!({"name": "memusage", "percent": "9%", "x": 1}), "argument 'x'"),
        ("cmd.run", json!({"bg": true, "timeout": 5}), "'timeout' of cmd.run does not apply"),
        ("file.directory", json!({"create": "True"}), "no argument 'create'"),
        ("host.present", json!({"ip": "10.0.x.y"}), "is not an IP address"),
        ("lxc.present", json!({"template": "t", "size": "2G"}), "'size' of lxc.present has no"),
        ("lxc.present", json!({"clone_from": "b", "vgname": "v", "size": "2G"}), "'size' of"),
        ("pip.installed", json!({"allow_external": "a"}), "pip no longer has that option"),
        ("pkg.installed", json!({"pkgs": ["a", "b", {"a": 1}]}), "has a package twice"),
        ("cmd.run", json!({"user": "a"}), "Use 'runas'"),
        ("cmd.run", json!({"requires": []}), "Did you mean 'require'?"),
        ("cmd.run", json!({"test": false}), "no argument 'test'"),
        ("environ.setenv", json!({"update_minion": true}), "only this run gets the variables"),
        ("file.directory", json!({"create": true}), "no argument 'create'"),
        ("file.directory", json!({"exclude": "a"}), "no argument 'exclude'"),
        ("file.managed", json!({"mod": "0600"}), "Did you mean 'mode'?"),
        ("file.managed", json!({"file_mode": 600}), "Use 'mode'"),
        ("file.managed", json!({"users": ["a"]}), "no argument 'users'"),
        ("file.managed", json!({"beacon": true}), "no beacon is added"),
        ("file.recurse", json!({"clean": true, "makedirs": true}), "are always created"),
        ("module.run", json!({"name": "test.ping", "refresh": true}), "no argument 'refresh'"),
        ("module.run", json!({"name": "test.ping", "returner": "a"}), "Pass --return"),
        ("pip.installed", json!({"repo": "a"}), "'repo' of pip.installed has no effect"),
        ("pkgrepo.managed", json!({"name": "deb a b c", "gpgcheck": 1}), "argument 'gpgcheck'"),
        ("schedule.absent", json!({"function": "a.b"}), "no argument 'function'"),
        ("schedule.present", json!({"args": ["a"]}), "Use 'job_args'"),
        ("service.running", json!({"restart": true}), "'watch' restarts the service"),
        ("test.succeed_with_changes", json!({"changes": true}), "no argument 'changes'"),
    ] {
        let (warning, refusal) = judge(state, &arguments);
        assert!(warning.contains(expected) && refusal.is_empty(), "{state}: {warning} {refusal}");
    }
}

#[test]
fn a_misspelt_safeguard_is_refused() {
    for (state, arguments, expected) in [
        ("cmd.run", json!({"only_if": "a"}), "'onlyif'"),
        ("cmd.run", json!({"create": "/a"}), "'creates'"),
        ("cmd.run", json!({"onchange": []}), "'onchanges'"),
        ("cmd.run", json!({"on_failure": ["a"]}), "'onfail'"),
        ("file.managed", json!({"template": "jinja", "Creates": "/a"}), "'creates'"),
        ("cmd.run", json!({"dry-run": true}), "a request for a dry run"),
        ("cmd.script", json!({"template": "jinja", "run_as": "a"}), "'runas'"),
        ("file.absent", json!({"test": true}), "a request for a dry run"),
        ("file.directory", json!({"clean": true, "requires": []}), "'require'"),
        ("file.managed", json!({"template": "jinja", "usr": "a"}), "'user'"),
        ("file.recurse", json!({"clean": true, "exlude_pat": "a"}), "'exclude_pat'"),
        ("file.recurse", json!({"clean": true, "exclude_pattern": "a"}), "'exclude_pat'"),
        (
            "file.recurse",
            json!({"clean": true, "template": "jinja", "exclude_pattern": "a"}),
            "'exclude_pat'",
        ),
        ("module.run", json!({"name": "git.pull", "usr": "a"}), "'user'"),
        ("module.run", json!({"name": "state.sls", "tset": true}), "'test'"),
        ("file.tidied", json!({"match": ["a"]}), "'matches'"),
        ("iptables.flush", json!({"chian": "INPUT"}), "'chain'"),
        ("schedule.present", json!({"kwargs": {"test": true}}), "a request for a dry run"),
    ] {
        let (_, refusal) = judge(state, &arguments);
        assert!(refusal.contains(&format!("looks like {expected}")), "{arguments}: {refusal}");
    }
}

#[test]
fn a_flag_may_have_any_type() {
    for (state, name, given, expected, warning) in [
        ("file.managed", "makedirs", json!("yes"), json!(true), "counts as True."),
        ("file.managed", "makedirs", json!(""), json!(false), "counts as False."),
        ("file.managed", "replace", json!(null), json!(false), "counts as False."),
        ("file.directory", "clean", json!("False"), json!(false), "False, although Salt"),
        ("file.directory", "clean", json!("None"), json!(null), "ignored, although Salt"),
        ("file.directory", "clean", json!("never"), json!("never"), ""),
        ("file.managed", "skip_verify", json!("Flase"), json!("Flase"), ""),
        ("file.tidied", "rmdirs", json!("Flase"), json!("Flase"), ""),
        ("file.line", "backup", json!(".old"), json!(".old"), ""),
        ("service.running", "enable", json!("yes"), json!(false), "counts as False."),
    ] {
        let arguments = json!({"name": "a", name: given});
        let function = crate::find_state(state).expect("a state");

        let args = function.bind(arguments.as_object().expect("a mapping")).expect("valid");

        assert_eq!(json!(args.get(name)), expected, "{arguments}");
        assert!(judge(state, &arguments).0.contains(warning), "{arguments}");
    }
}

#[test]
fn the_items_of_a_beacon_lose_only_their_unknown_options() {
    let services = json!({"a.b": {"x": 1, "onchangeonly": true}, "c": {"y": 1}});
    let arguments = json!({"name": "service", "services": services, "z": 1});
    let function = crate::find_state("beacon.present").expect("a state");
    let args = function.bind(arguments.as_object().expect("a mapping")).expect("valid");

    let config = crate::beacon_config_of_state(&args);

    assert_eq!(config, json!([{"services": {"a.b": {"onchangeonly": true}, "c": {}}}]));
    let (warning, _) = judge("beacon.present", &arguments);
    assert!(["'x'", "'y'", "'z'"].iter().all(|name| warning.contains(name)), "{warning}");
}

#[test]
fn a_call_loses_only_the_keywords_that_salt_ignores() {
    for (function, name, is_dropped) in [
        ("cmd.run_bg", "timeout", true),
        ("cmd.run", "timeout", false),
        ("file.remove", "recurse", true),
        ("file.remove", "dry_run", false),
        ("pkg.version", "refresh", true),
        ("pkg.version", "purge_desired", false),
    ] {
        let mut call = Invocation { function: function.into(), ..Invocation::default() };
        call.keywords.insert(name.into(), 1.into());

        let warnings = drop_ignored(&mut call);

        assert_eq!(call.keywords.is_empty(), is_dropped, "{function} {name}");
        assert_eq!(warnings.len(), usize::from(is_dropped), "{function} {name}");
    }
}
