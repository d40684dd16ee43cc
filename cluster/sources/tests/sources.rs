//! Fuzzes the parser of `git push` requests. The tests with a real git client are in
//! `jepsen/tests/real/files/sources/`.

use saltern_sources::git_http::protocol::PushCommands;
use saltern_wire::{fuzz, keep};

#[test]
fn fuzz_push_commands() {
    let lines = [
        format!("shallow {:040}", 2),
        format!("{:040} {:040} refs/heads/main\0 side-band-64k", 0, 1),
    ];
    let push = lines.map(|line| format!("{:04x}{line}", line.len() + 4)).concat() + "0000PACK";
    keep!("push_commands", "shallow", push.into_bytes());

    fuzz!("push_commands", |bytes| {
        let Some((commands, rest)) = PushCommands::parse(bytes) else { return false };
        let report = commands
            .report(&vec![Err(String::from_utf8_lossy(rest).into()); commands.updates.len()]);
        assert!(
            report.ends_with(b"0000") && !report.contains(&0x1b),
            "no escape reaches a terminal"
        );
        true
    });
}
