//! Fuzz target for the frames that a peer could write to the ports for stock minions, starting with
//! its READY command. The greeting and the splitting of frames are covered by `fuzz_zmtp`.

use super::publish::parse_subscription;
use super::request::check_delimiter;
use crate::zmq::frame::{READY_BYTES_MAX, check_socket_type, heartbeat_reply, take_frame};
use bytes::BytesMut;

/// Passes each frame in `bytes` to every parser. Returns whether the first frame introduces a stock
/// minion's socket.
fn check_frames(bytes: &[u8]) -> bool {
    let mut buffer = BytesMut::from(bytes);
    let mut is_minion = None;
    while let Ok(Some(frame)) = take_frame(&mut buffer, READY_BYTES_MAX) {
        let is_requester = check_socket_type(&frame, "REQ").is_ok();
        let is_subscriber = check_socket_type(&frame, "SUB").is_ok();
        is_minion.get_or_insert(is_requester || is_subscriber);

        let meanings = [
            is_requester,
            is_subscriber,
            heartbeat_reply(&frame).is_some(),
            check_delimiter(&frame).is_ok(),
            parse_subscription(&frame).is_ok(),
        ];
        assert!(meanings.iter().filter(|fits| **fits).count() <= 1, "{frame:?} is ambiguous");
    }
    is_minion == Some(true)
}

#[test]
fn fuzz_stock_frames() {
    saltern_wire::fuzz!("stock_frames", check_frames);
}
