//! Tests of `http.query`, and of the `file.*` functions that Jinja filters call.

use super::{assert_calls_return, host};
use serde_json::json;

#[test]
fn a_query_returns_the_parts_of_the_response_that_it_asks_for() {
    let host = host("Debian", r#"echo '{"a": 1}' >srv/data; echo 'a: [b]' >srv/yaml"#);
    let (url, _requests) = host.serve();
    let query = |arguments: &str| host.call(&format!("http.query {url}/{arguments}"));

    let body = "{\"a\": 1}\n";
    assert_eq!(query("data"), json!({"body": body}));
    assert_eq!(query("data test=True"), json!({}));
    assert_eq!(query("data HEAD"), json!({"body": ""}));
    assert_eq!(
        query("data decode=True status=True text=True headers=True"),
        json!({"body": body, "status": 200, "headers": {}, "dict": {"a": 1}, "text": body})
    );
    assert_eq!(query("yaml decode=True decode_type=yaml")["dict"], json!({"a": ["b"]}));

    assert_eq!(query("absent"), json!({"status": 404, "error": "HTTP 404: -", "body": ""}));
    assert_eq!(query("absent raise_error=False"), json!({"body": ""}));
    assert_eq!(host.call("http.query http://127.0.0.1:1/ status=True")["status"], 0);
}

#[test]
fn a_query_sends_its_method_parameters_headers_and_credentials() {
    let host = host("Debian", "");
    let (url, requests) = host.serve();

    host.call(&format!(
        "http.query {url}/a?b=1 PUT 'params={{c: d e&}}' 'data={{f: 1}}' username=ada password=x \
         'header_dict={{Content-Type: text/plain}}' 'header_list=[\"X-Id: 7\", \"X-Empty:\"]' \
         agent=probe"
    ));

    let request = requests.recv().expect("a request");
    for expected in [
        "PUT /a?b=1&c=d+e%26 ",
        "Authorization: Basic YWRhOng=",
        "Content-Type: text/plain",
        "Content-Length: 3",
        "X-Id: 7",
        "X-Empty:",
        "User-Agent: probe",
    ] {
        assert!(request.contains(expected), "{expected} is missing from {request}");
    }
}

#[test]
fn a_query_refuses_what_it_cannot_send_or_return() {
    let host =
        host("Debian", r"echo a >srv/text; printf '\377' >srv/bytes; truncate -s 65M srv/big");
    let (url, _requests) = host.serve();

    host.assert_call_fails("http.query file:///etc/passwd", "the url must begin with http://");
    for (arguments, message) in [
        (r#"text 'header_dict={A: "b\nC: d"}'"#, "contains a character that HTTP does not allow"),
        ("text method=", "the method is empty; name one, such as GET"),
        ("text decode=True", "cannot decode the body of the response"),
        ("text decode=True decode_type=xml", "is not one of json, yaml and plain"),
        ("text backend=requests", "the argument 'backend' of http.query"),
        ("bytes", "the response is not text"),
        ("big", "the response is larger than"),
    ] {
        host.assert_call_fails(&format!("http.query {url}/{arguments}"), message);
    }
}

#[test]
fn the_functions_of_filters_describe_files() {
    let script =
        r"mkdir -p d/e; : >d/empty; echo a >d/text; printf 'a\0' >d/e/binary; ln -s .. d/e/up";
    let host = host("Debian", script);

    assert_calls_return(
        &host,
        json!({
            "file.is_bin_file /d/e/binary": true,
            "file.is_bin_file /d/text": false,
            "file.is_bin_file /d": false,
            "file.is_text_file /d/empty": true,
            "file.is_text_file /d/e/binary": false,
            "file.is_text_file /d/e/binary 1": true,
            "file.is_text_file /absent": false,
            "file.is_empty /d/empty": true,
            "file.is_empty /d/text": false,
            "file.is_empty /absent": false,
            "file.list_files /absent": ["/absent"],
            "file.list_files /d": ["/d", "/d/e", "/d/e/binary", "/d/e/up", "/d/empty", "/d/text"],
        }),
    );
}
