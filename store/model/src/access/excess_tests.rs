//! Tests of which permissions cover the excesses of a call. The table of all origins of jobs is in
//! `cluster/delivery/src/submit/tests/authoriser.rs`.

use super::{Grant, JobPermissions, Role};
use saltern_wire::MinionId;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::{Invocation, split_command_line};

fn call(line: &str) -> Invocation {
    let words = split_command_line(line).expect("words");
    Invocation::from_words(&words[0], &words[1..]).expect("a call")
}

/// Returns a set of permissions with one function glob or call pattern, for the minions `target`.
fn set(permission: &str, target: &str) -> JobPermissions {
    let mut set = JobPermissions { targets: vec![target.into()], ..JobPermissions::default() };
    if permission.starts_with('{') {
        set.calls.push(permission.parse().expect("a pattern"));
    } else {
        set.functions.push(permission.into());
    }
    set
}

fn is_allowed(sets: &[JobPermissions], line: &str, minion: &str) -> bool {
    let grant = Grant { sets: sets.to_vec(), ..Grant::from_role(Role::Operator) };
    let minion = MinionId::new(minion).expect("an id");
    let described = DescribedCall::look_up(&call(line));

    let is_allowed = grant.may_run("ci", &described, [Some(&minion)].into_iter()).is_ok();
    let scope = grant.call_scope("ci", &described);
    assert!(is_allowed || !scope.is_ok_and(|scope| scope.contains(&minion)), "{line}");
    is_allowed
}

#[test]
fn only_an_exact_name_allows_the_parameters_of_a_custom_function() {
    for (permission, expected) in [
        ("custom.deploy", true),
        ("custom.*", false),
        ("custom.deploy*", false),
        ("{function: custom.deploy, args: ['[a-z]+']}", true),
        ("{function: 'custom.*', args: [shop]}", false),
    ] {
        let sets = [set(permission, "*")];
        assert_eq!(is_allowed(&sets, "custom.deploy shop", "web"), expected, "{permission}");
    }
}

#[test]
fn only_a_value_that_an_admin_has_spelled_out_is_pinned() {
    for (permission, expected) in [
        (r"{function: http.query, args: ['http://a.example/up']}", true),
        (r"{function: http.query, kwargs: {url: 'http://b/|http://a\.example/up'}}", true),
        (r"{function: http.query, args: ['http://a.example/.*']}", false),
        (r"{function: http.query, args: ['http://a.example.up']}", false),
        (r"{function: 'http.*', args: ['http://a.example/up']}", false),
        ("http.query", false),
    ] {
        let is_allowed = is_allowed(&[set(permission, "*")], "http.query http://a.example/up", "a");
        assert_eq!(is_allowed, expected, "{permission}");
    }
}

#[test]
fn an_excess_needs_both_the_function_and_full_control_of_the_same_minion() {
    let sets = [set("state.*", "*-1"), set("cmd.run", "db-*")];

    let allowed = ["db-1", "db-2", "web-1"].map(|id| is_allowed(&sets, "state.high {}", id));

    assert_eq!(allowed, [true, false, false]);
}

#[test]
fn the_permission_to_apply_states_allows_their_plan_and_nothing_else() {
    let only_web = "{function: state.apply, args: [web]}";
    let only_dry = "{function: state.apply, args: [web], kwargs: {test: 'true'}}";
    for (permission, line, expected) in [
        ("state.apply", "state.plan", true),
        ("state.apply", "state.plan web saltenv=dev", true),
        ("state.apply", "state.plan web pillar='{a: 1}'", false),
        ("state.apply", "state.plan web at=7", false),
        ("state.apply", "state.plan web staged=files/base", false),
        ("state.apply", "state.apply_plan 1", false),
        ("state.apply", "state.deploy", false),
        ("state.plan", "state.apply test=True", false),
        (only_web, "state.plan web", true),
        (only_web, "state.plan db", false),
        (only_web, "state.plan web mods=db", false),
        (only_web, "state.plan web saltenv=dev", false),
        (only_web, "state.plan", false),
        (only_dry, "state.plan web", true),
    ] {
        let sets = [set(permission, "web-*")];
        assert_eq!(is_allowed(&sets, line, "web-1"), expected, "{permission}: {line}");
        assert!(!is_allowed(&sets, line, "db-1"), "{permission}: {line}");
    }
}

#[test]
fn an_undo_needs_full_control_but_a_guard_does_not() {
    let sets = [set("state.*", "*"), set("cmd.run", "db-*")];
    for (line, is_for_limited_callers) in [
        ("state.apply web confirm_within=60 undo_on_failure=True", true),
        ("state.apply_plan 1 confirm_within=60 undo_on_failure=True", true),
        ("state.plan undo=1", false),
        ("state.apply_plan 1 undo=1", false),
        ("state.undo last", false),
        ("state.undo last test=True", false),
        ("state.undo", false),
        ("state.single module.run state.undo", false),
    ] {
        assert_eq!(is_allowed(&sets, line, "web-1"), is_for_limited_callers, "{line}");
        assert!(is_allowed(&sets, line, "db-1"), "{line}");
    }
}
