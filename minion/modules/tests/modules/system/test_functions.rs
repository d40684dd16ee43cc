//! Tests of the `test.*` execution functions.

use super::{assert_calls_return, host};
use serde_json::json;

#[test]
fn the_test_functions_return_what_salt_returns() {
    let host = host("Debian", "mkdir srv/options; echo baz >srv/options/test.foo");

    assert_calls_return(
        &host,
        json!({
            "test.arg_type 1 1.5 a b=[]": {
                "args": ["<class 'int'>", "<class 'float'>", "<class 'str'>"],
                "kwargs": {"b": "<class 'list'>"},
            },
            "test.arg_clean 1 a=b": {"args": [1], "kwargs": {"a": "b"}},
            "test.kwarg a=1": {"a": 1},
            "test.collatz 5": [[5, 16, 8.0, 4.0, 2.0], 0.0],
            "test.fib 0": [0, 0.0],
            "test.fib 93": [12_200_160_415_121_876_738_u64, 0.0],
            "test.conf_test": "baz",
            "test.cross_test test.echo [a]": "a",
            "test.deprecation_warning": true,
            "test.outputter [1]": [1],
            "test.provider pkg": "aptpkg",
            "test.provider nonesuch": "",
            "test.random_hash 0 md5": "cfcd208495d565ef66e7dff9f98764da",
        }),
    );
    assert_ne!(host.call("test.rand_str"), host.call("test.rand_str"));
    assert_eq!(host.try_call("test.retcode").expect("a return").retcode, 42);
}

#[test]
fn the_test_functions_fail_on_request_and_for_invalid_arguments() {
    let host = host("Debian", "");

    host.assert_call_fails("test.exception", "Test Exception");
    host.assert_call_fails("test.raise_exception OSError 2 gone", "OSError: 2, gone");
    host.assert_call_fails("test.fib 94", "has more than 64 bits");
    host.assert_call_fails("test.collatz 0", "must be an integer in the supported range");
    host.assert_call_fails("test.random_hash hash_type=crc", "unsupported hash_type");
}
