//! Tests of the destinations that store no position: what they write, and how they fail.

use super::file::JsonFile;
use super::http::Http;
use super::syslog::Syslog;
use super::{Batch, Destination, Record, Setup, WriteError};
use saltern_consensus::replica::memory::CLUSTER;
use saltern_model::event::Event;
use saltern_wire::event::Cursor;
use saltern_wire::{LogIndex, LogicalTime, Value};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixDatagram};

fn setup(options: &Value) -> Setup {
    Setup {
        name: "test".into(),
        module: "test".into(),
        options: options.as_object().expect("a map").clone(),
        cluster: CLUSTER,
        generation: 1,
        began: Cursor::default(),
        master: "m1".into(),
        secrets: Vec::new(),
    }
}

/// Returns the record of the log entry `index`, which is a return or else an event.
fn record(index: u64, is_return: bool, data: Value) -> Record {
    let event = Event::unlogged("shop/open", Value::Null, LogicalTime::ZERO);
    let event = Event { revision: LogIndex(index), data, ..event };
    Record { event, is_event: !is_return, is_job: false, is_return, is_stub: false }
}

/// Writes one event and one return to `destination`.
async fn write(destination: &mut dyn Destination, text: &str) -> Result<(), WriteError> {
    let records = [record(7, false, json!(text)), record(8, true, json!({"return": true}))];
    destination.write(&Batch { after: None, records: &records }).await
}

const EVENT: &str = r#"{"tag":"shop/open","data":"a\nb","event_id":"7.0"}"#;
const RETURN: &str = r#"{"return":true,"event_id":"8.0"}"#;

fn assert_unavailable(result: Result<(), WriteError>, expected: &str) {
    let Err(WriteError::Unavailable(message)) = result else { panic!("{result:?}") };
    assert!(message.contains(expected), "{message}");
}

#[tokio::test]
async fn a_file_gets_whole_lines_even_after_a_crash_or_a_rotation() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("events");
    let mut file = JsonFile::new(&setup(&json!({"filename": path}))).expect("valid");
    let content = || std::fs::read_to_string(&path).expect("readable");

    std::fs::write(&path, "{\"cut").expect("written");
    write(&mut file, "a\nb").await.expect("appended");
    assert_eq!(content(), format!("{{\"cut\n{EVENT}\n{RETURN}\n"));

    std::fs::remove_file(&path).expect("removed");
    write(&mut file, "a\nb").await.expect("appended");
    assert_eq!(content(), format!("{EVENT}\n{RETURN}\n"));
    assert_eq!(std::fs::metadata(&path).expect("it exists").permissions().mode() & 0o777, 0o600);

    std::fs::write(&path, "id: m1\n").expect("written");
    let refusal = write(&mut file, "a").await;
    assert_unavailable(refusal, "it exists and does not hold lines of JSON; on every master, give");
    assert_eq!(content(), "id: m1\n");
}

#[tokio::test]
async fn syslog_gets_one_message_for_each_record() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let setup = setup(&json!({
        "socket": path, "facility": "LOG_LOCAL3", "level": "LOG_ERR", "tag": "salt",
        "options": ["LOG_PID"],
    }));
    let absent = Syslog::connect(&setup).err().expect("no daemon listens");
    assert!(absent.contains("check that a syslog daemon runs there"), "{absent}");

    let daemon = UnixDatagram::bind(&path).expect("bound");
    let mut syslog = Syslog::connect(&setup).expect("connected");
    write(&mut syslog, "a\nb").await.expect("sent");

    for expected in [EVENT, RETURN] {
        let mut message = vec![0; 256];
        let len = daemon.recv(&mut message).await.expect("a message");
        let expected = format!("<155>salt[{}]: {expected}", std::process::id());
        assert_eq!(String::from_utf8_lossy(&message[..len]), expected);
    }
    let objection = syslog.objection(&record(9, false, json!("x".repeat(200_000))));
    assert!(objection.expect("too long").contains("a syslog message may have at most"));
}

/// Responds to one request with `status`, and returns the request's head and its body.
async fn serve(listener: &TcpListener, status: u16) -> (String, Value) {
    let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.expect("a line"), 0, "{head}");
    }

    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.expect("a length").parse().expect("a number")];
    stream.read_exact(&mut body).await.expect("the body");
    let response = format!("HTTP/1.1 {status} Status\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.expect("sent");
    (head, serde_json::from_slice(&body).expect("JSON"))
}

#[tokio::test]
async fn a_server_gets_each_batch_in_one_request_and_its_status_decides() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    let options = json!({"url": url, "token": "key", "headers": {"X-Site": "fra"}});
    let mut http = Http::new(&setup(&options)).expect("valid");

    // The body is longer than `curl` allows for an option.
    let text = "x".repeat(200_000);
    let (written, (head, body)) = tokio::join!(write(&mut http, &text), serve(&listener, 204));
    assert_eq!(written, Ok(()));
    for line in ["POST /hook ", "Authorization: Bearer key", "X-Site: fra", "application/json"] {
        assert!(head.contains(line), "{head}");
    }
    let events = json!([
        {"tag": "shop/open", "data": text, "event_id": "7.0"},
        {"tag": "shop/open", "data": {"return": true}, "event_id": "8.0"},
    ]);
    assert_eq!(body, json!({"cluster": CLUSTER, "generation": 1, "events": events}));

    let (written, _) = tokio::join!(write(&mut http, "a"), serve(&listener, 413));
    assert!(matches!(written, Err(WriteError::Refused(_))), "{written:?}");
    let (written, _) = tokio::join!(write(&mut http, "a"), serve(&listener, 401));
    assert_unavailable(
        written,
        "the server responded with HTTP status 401; check the server's log",
    );

    drop(listener);
    assert_unavailable(write(&mut http, "a").await, "check the server and the returner's url");
}
