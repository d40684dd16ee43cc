//! Tests of states with `parallel: True`.

use super::command::{StateSandbox, column};
use serde_json::json;

/// Returns a parallel state that runs `first` and then waits for the file `awaited`. It fails after
/// a minute.
fn waiting_state(id: &str, first: &str, awaited: &str, more: &str) -> String {
    format!(
        "{id}: {{cmd.run: [{{name: '{first}; until test -e TMP/{awaited}; do sleep 0.02; done'}}, \
         {{timeout: 60}}, {{parallel: true}}, {more}]}}\n"
    )
}

#[test]
fn parallel_states_run_at_the_same_time_and_their_dependents_wait() {
    // `a` and `b` wait for each other. `c` requires `a`, which ends only after the later state `d`.
    let sls = [
        waiting_state("a", "touch TMP/a", "d", ""),
        waiting_state("b", "touch TMP/b", "a", ""),
        "c: {cmd.run: [{name: test -e TMP/d}, {parallel: true}, {require: [a]}]}\n".into(),
        "d: {cmd.run: [{name: test -e TMP/b && touch TMP/d}, {require: [b]}]}\n".into(),
        "e: {test.nop: [{onchanges: [c]}]}".into(),
    ];
    let sandbox = StateSandbox::new(&[("salt/a.sls", &sls.concat())]);

    let run = sandbox.call("state.apply a");

    assert_eq!(column(&run, "__id__"), json!(["a", "b", "d", "c", "e"]));
    assert_eq!(column(&run, "__parallel__"), json!([true, true, null, true, null]));
    assert_eq!(column(&run, "comment")[4], "Success!");
}

#[test]
fn a_parallel_state_has_the_pillar_of_its_run() {
    let sls =
        "TMP/out: {file.managed: [{source: 'salt://in'}, {template: jinja}, {parallel: true}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls), ("salt/in", "{{ pillar.port }}")]);

    sandbox.call("state.apply a 'pillar={port: 80}'");

    assert_eq!(sandbox.read("out").trim(), "80");
}

#[test]
fn a_parallel_state_has_the_environment_of_its_run() {
    let sls = "A: {environ.setenv: [{value: inherited}]}
b: {cmd.run: [{name: printenv A >TMP/out}, {parallel: true}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);

    sandbox.call("state.apply a");

    assert_eq!(sandbox.read("out").trim(), "inherited");
}

#[test]
fn state_max_parallel_limits_the_states_that_run_at_once() {
    let sls = "{% for id in 'abc' %}
{{ id }}: {cmd.run: [{name: mkdir TMP/only && sleep 0.1 && rmdir TMP/only}, {parallel: true}]}
{% endfor %}";
    let sandbox = StateSandbox::new(&[
        ("salt/a.sls", sls),
        ("minion.d/a.yaml", "salt_options: {state_max_parallel: 1}"),
    ]);

    let run = sandbox.call("state.apply a");

    assert_eq!(column(&run, "__parallel__"), json!([true, true, true]));

    // A state's start time is that after its wait.
    let starts = column(&run, "start_time");
    let seconds = |at: usize| -> f64 {
        starts[at].as_str().and_then(|time| time.get(6..)?.parse().ok()).expect("a time")
    };
    assert!((seconds(1) - seconds(0)).abs() >= 0.1, "{starts}");
}

#[test]
fn a_state_that_cannot_run_in_parallel_has_a_warning() {
    let sls = "a: {file.accumulated: [{filename: TMP/out}, {text: x}, {require_in: [b]}]}
b: {file.managed: [{name: TMP/out}, {contents: x}, {parallel: true}]}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls)]);

    let run = sandbox.call("state.apply a");

    let warning =
        "The state did not run in parallel, because the file states of this run share accumulators";
    assert_eq!(column(&run, "warnings")[1], json!([warning]));
    assert_eq!(column(&run, "__parallel__"), json!([null, null]));
}
