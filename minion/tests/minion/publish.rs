//! Tests of `publish.*` on the calling minion: how it reads its arguments, and how it waits.

use parking_lot::Mutex;
use saltern_minion::modules::{Context, FunctionOutput, Invocation};
use saltern_states::masters::{Masters, Pending, Request, RequestError, Response};
use saltern_states::{Engine, RunLocation, StateSettings};
use saltern_system::clock::SystemClock;
use saltern_wire::peer::{PeerRequest, PeerResponse, PeerReturn};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{MinionId, Ordinal, Value};
use serde_json::json;
use std::sync::Arc;

/// A master whose one callee, `db-1`, returns the target and the call that it got. The callee never
/// lets the job of `test.sleep` finish. The target `busy` is always at a limit, and the target
/// `huge` has returns without end. The function `a.denied` is not allowed.
#[derive(Default)]
struct EchoMaster(Mutex<Value>);

impl EchoMaster {
    fn respond(&self, request: PeerRequest) -> PeerResponse {
        let mut seen = self.0.lock();
        match request {
            PeerRequest::Publish { call, .. } | PeerRequest::Runner(call)
                if call.function == "a.denied" =>
            {
                PeerResponse::Denied("not allowed".into())
            }
            PeerRequest::Publish { target, .. } if target.expression == "busy" => {
                PeerResponse::Busy("too many calls".into())
            }
            PeerRequest::Publish { target, call, .. } => {
                *seen = json!([target.expression, call.function, call.arguments, call.keywords]);
                PeerResponse::Opened
            }
            PeerRequest::IsFinished(_) => PeerResponse::Finished(seen[1] != "test.sleep"),
            PeerRequest::Returns { .. } => {
                let is_huge = seen[0] == "huge";
                let value = if is_huge { "x".repeat(1 << 20).into() } else { seen.clone() };
                let minion = MinionId::new("db-1").expect("an id");
                let returns = vec![PeerReturn { minion, value, retcode: 0, success: true }];
                PeerResponse::Returns { returns, next: is_huge.then_some(Ordinal(1)) }
            }
            PeerRequest::Wheel(call) => PeerResponse::Value(call.function.into()),
            PeerRequest::Runner(call) => {
                PeerResponse::Value(json!([call.arguments, call.keywords]))
            }
        }
    }
}

impl Masters for EchoMaster {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let Request::Master(Call::Peer(request)) = request else {
            return Box::new(|| Err(RequestError::Failed("not a peer call".into())));
        };
        let response = CallResponse::Peer(self.respond(*request));
        Box::new(|| Ok(Response::Master(Ok(response))))
    }
}

/// Calls `function` with the keyword arguments `keywords`, and returns its value or its error.
fn call(has_masters: bool, function: &str, keywords: &Value) -> Result<Value, String> {
    output_of(has_masters, function, keywords).map(|returned| returned.value)
}

/// Does the work of [`call`], and also returns the return code.
fn output_of(
    has_masters: bool,
    function: &str,
    keywords: &Value,
) -> Result<FunctionOutput, String> {
    let root = tempfile::tempdir().expect("a directory");
    let masters: Arc<dyn Masters> = Arc::new(EchoMaster::default());
    let location = RunLocation {
        masters: has_masters.then_some(masters),
        ..RunLocation::local(root.path().join("data"))
    };
    let context = Context {
        id: MinionId::new("web-1").expect("an id"),
        job: None,
        grains: Arc::default(),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    };
    let settings = StateSettings { local: true, ..StateSettings::default() };

    let keywords = keywords.as_object().expect("a mapping").clone();
    let call = Invocation { function: function.into(), arguments: Vec::new(), keywords };
    let result = Engine::at(context, settings, location).call(&call);
    result.map_err(|error| error.to_string())
}

#[test]
fn arg_is_read_as_in_salt() {
    for (arg, arguments, keywords) in [
        (json!(null), json!([]), json!({})),
        (json!("a,b"), json!(["a,b"]), json!({})),
        (json!("None"), json!([]), json!({})),
        (json!("[off, '007']"), json!([false, 7]), json!({})),
        (json!(["007", "a=off"]), json!([7]), json!({"a": false})),
        (json!("n=1"), json!([]), json!({"n": 1})),
        (json!("[a, n=1]"), json!(["a"]), json!({"n": 1})),
        (json!(["a", {"b": "1"}, false, "n=1"]), json!(["a", {"b": "1"}, false]), json!({"n": 1})),
        (json!([2, {"__kwarg__": true, "n": "1"}]), json!([2]), json!({"n": "1"})),
    ] {
        let given = json!({"tgt": ["a", "b"], "tgt_type": "list", "fun": "test.arg", "arg": arg});
        let expected = json!({"db-1": ["a,b", "test.arg", arguments, keywords]});
        assert_eq!(call(true, "publish.publish", &given), Ok(expected));

        let given = json!({"fun": "test.arg", "arg": arg});
        assert_eq!(call(true, "publish.runner", &given), Ok(json!([arguments, keywords])));
    }
}

#[test]
fn a_denied_call_is_empty_and_fails_only_if_it_is_direct() {
    for (function, given) in [
        ("publish.publish", json!({"tgt": "*", "fun": "a.denied"})),
        ("publish.runner", json!({"fun": "a.denied"})),
    ] {
        let returned = output_of(true, function, &given).expect("a result");
        assert_eq!((returned.value, returned.retcode), (json!({}), 1));
    }

    let given = json!({"string": "a: {{ salt['publish.publish']('*', 'a.denied') | length }}"});
    let returned = output_of(true, "slsutil.renderer", &given).expect("a result");
    assert_eq!((returned.value, returned.retcode), (json!({"a": 0}), 0));
}

#[test]
fn saltutil_calls_runners_and_wheel_functions_on_the_masters() {
    let given = json!({"name": "test.arg", "arg": ["1", "a=off"], "kwarg": {"b": 2}, "test": 3});
    let expected = json!([[1], {"a": false, "b": 2, "test": 3}]);
    assert_eq!(call(true, "saltutil.runner", &given), Ok(expected));

    let given = json!({"name": "test.arg", "full_return": true, "saltenv": "dev"});
    let expected = json!({"fun": "runner.test.arg", "return": [[], {}], "success": true});
    assert_eq!(call(true, "saltutil.runner", &given), Ok(expected));

    let expected = json!({"fun": "wheel.key.list_all", "return": "key.list_all", "success": true});
    assert_eq!(call(true, "saltutil.wheel", &json!({"name": "key.list_all"})), Ok(expected));

    let message = call(true, "saltutil.runner", &json!({"name": "a.denied"})).expect_err("denied");
    assert!(message.contains("not allowed"), "{message}");
}

#[test]
fn the_returns_so_far_are_the_result_after_the_timeout() {
    let given = json!({"tgt": "*", "fun": "test.sleep", "timeout": 0.05});

    let value = call(true, "publish.full_data", &given).expect("a result");

    let expected = json!({"ret": ["*", "test.sleep", [], {}], "retcode": 0, "success": true});
    assert_eq!(value, json!({"db-1": expected}));
}

#[test]
fn a_call_that_cannot_be_made_fails_with_the_reason() {
    for (has_masters, name, value, expected) in [
        (false, "tgt", json!("*"), "needs the masters, but this call has none"),
        (true, "returner", json!("mysql"), "a peer call does not support returner"),
        (true, "via_master", json!("m1"), "a peer call does not support via_master"),
        (true, "timeout", json!(3601), "the timeout of a peer call is limited to 3600 seconds"),
        (true, "tgt_type", json!("range"), "invalid tgt_type"),
        (true, "tgt", json!("busy"), "too many calls"),
        (true, "tgt", json!("huge"), "the returns of the peer call exceed the limit of"),
    ] {
        let mut given = json!({"tgt": "*", "fun": "test.ping", "timeout": 0});
        given[name] = value;

        let message = call(has_masters, "publish.publish", &given).expect_err(expected);
        assert!(message.contains(expected), "{message}");
    }
}
