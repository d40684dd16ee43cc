//! Tests of `ps.*` and `disk.*` against the machine that runs the tests.

use super::{assert_calls_return, host};
use serde_json::json;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

#[test]
fn a_process_is_found_and_signalled() {
    let host = host("Debian", "");

    // Start a shell with a unique path in its command line, and wait until it runs.
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "echo; read line", &host.real_path("/mark")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = shell.spawn().expect("started");
    child.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("the shell prints a line");
    let pid = child.id();
    assert!(host.call("ps.get_pid_list").as_array().expect("a list").contains(&json!(pid)));

    host.assert_call_fails(
        &format!("ps.proc_info {pid} attrs=environ"),
        "invalid process attribute environ",
    );
    host.assert_call_fails(&format!("ps.kill_pid {pid} 99"), "specify a number from 1 to 31");

    // Each key is a call, and its value is the expected result. `@` stands for the sandbox's real
    // path.
    assert_calls_return(
        &host,
        json!({
            "ps.pgrep @/mark full=True": [pid],
            "ps.pgrep @/mar. full=True": null,
            "ps.pgrep @/mark nonesuch True": null,
            "ps.pgrep @/mar. full=True pattern_is_regex=True": [pid],
            format!("ps.proc_info {pid} attrs=name,ppid"): {"name": "sh", "ppid": std::process::id()},
            format!("ps.kill_pid {pid} signal=9"): true,
        }),
    );

    assert_eq!(child.wait().expect("the shell exits").signal(), Some(9));
    host.assert_call_fails("ps.proc_info 99999999", "process 99999999 not found");
    host.assert_call_fails("ps.proc_info -1", "must be an integer");
    host.assert_call_fails("ps.pgrep ''", "an empty pattern would match every process");
}

#[test]
fn memory_cpu_and_disk_figures_match_the_kernel() {
    let host = host("Debian", "ln -s /bin/df usr/bin");
    let number = |script: &str| host.sh(script).trim().parse::<u64>().expect("a number");
    let memory = number("awk '/MemTotal/ {print $2}' /proc/meminfo") * 1024;
    let cpus = number("grep -c '^cpu[0-9]' /proc/stat");

    assert_calls_return(
        &host,
        json!({
            "ps.total_physical_memory": memory,
            "ps.num_cpus": cpus,
            "ps.network_io_counters nonesuch": false,
        }),
    );
    assert_eq!(host.call("ps.virtual_memory")["total"], memory);
    assert_eq!(
        host.call("ps.swap_memory")["total"],
        number("awk '/SwapTotal/ {print $2}' /proc/meminfo") * 1024
    );
    assert_eq!(host.call("ps.boot_time"), number("awk '/btime/ {print $2}' /proc/stat"));
    assert_eq!(
        host.call("ps.cpu_percent per_cpu=True").as_array().expect("a list").len() as u64,
        cpus
    );
    assert_eq!(host.call("ps.top 1 0.01").as_array().expect("a list").len(), 1);

    // `stat` gives the size of a file system as its number of blocks (`%b`) times the block size
    // (`%S`).
    assert_eq!(host.call("ps.disk_usage /")["total"], number("echo $(($(stat -fc '%b * %S' .)))"));
    assert_eq!(
        host.call("disk.usage")["/"]["1K-blocks"],
        number("echo $(($(stat -fc '%b * %S' /) / 1024))").to_string()
    );
    assert_eq!(host.call("disk.inodeusage a")["/proc"]["filesystem"], "proc");
    assert!(host.call("disk.percent /").as_str().expect("a text").ends_with('%'));

    host.assert_call_fails("disk.percent /nonesuch", "is not a mount point");
    host.assert_call_fails("disk.usage x", "Invalid flag passed to disk.usage");
}
