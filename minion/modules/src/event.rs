//! The `event` states, which send an event to the masters with the function `event.send`.

use crate::{
    Args, CheckOutcome, CheckResult, Host, Invocation, StateFunction, StateResult, parameters,
};
use serde_json::json;

const SEND: StateFunction = StateFunction {
    name: "event.send",
    parameters: parameters!(
        "name, data=None, preload=None, with_env=False, with_grains=False, with_pillar=False, \
         show_changed=True, **kwargs"
    ),
    check: check_send,
    watch: Some(check_send),
};

pub(super) const STATES: &[StateFunction] = &[
    SEND,
    StateFunction { name: "event.fire_master", ..SEND },
    StateFunction {
        name: "event.wait",
        parameters: parameters!(
            "name, ~sfun=None, data=None, preload=None, with_env=False, with_grains=False, \
             with_pillar=False, show_changed=True, **kwargs"
        ),
        check: |_, _| CheckOutcome::in_sync(""),
        ..SEND
    },
];

fn check_send(_: &Host, args: &Args) -> CheckResult {
    let tag = args.required_text("name")?;
    let changes = if args.flag("show_changed", true)? {
        json!({"tag": tag, "data": args.get("data")})
    } else {
        json!({})
    };

    // A dry run must find the mistakes that would keep the event from being sent.
    saltern_wire::event::check_tag(&tag)
        .map_err(|error| crate::ArgumentError(error.to_string()))?;
    args.mapping("data")?;

    let mut keywords = args.keywords().clone();
    for name in ["data", "preload", "with_env", "with_grains", "with_pillar"] {
        keywords.extend(args.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    let call = Invocation { function: "event.send".into(), arguments: vec![tag.into()], keywords };

    let predicted = StateResult::new("Event would have been fired", changes.clone());
    CheckOutcome::may_change(predicted, move |host| {
        Ok(if crate::call(host, &call)?.value == true {
            StateResult::new("Event fired", changes)
        } else {
            StateResult::unchanged("No event was fired, because this run has no master")
        })
    })
}
