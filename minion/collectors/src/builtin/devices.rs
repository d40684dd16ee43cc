//! The counters of disks and of network interfaces.

use super::ReadProc;
use crate::config::is_excluded;
use crate::sample::Reading;
use procfs::net::InterfaceDeviceStatus;
use procfs::{DiskStats, FromBufRead};
use saltern_wire::target::Glob;

/// The unit of sizes in `/proc/diskstats`, in bytes. It does not depend on the device.
const SECTOR_BYTES: f64 = 512.0;

/// Reads the counters of the disks that are not `excluded`, in the order of their names.
pub(super) fn read_disks(proc: ReadProc, excluded: &[Glob]) -> Reading {
    let mut reading = Reading::new("disks");
    let Some(DiskStats(mut disks)) = parse::<DiskStats>(proc, "diskstats", &mut reading) else {
        return reading;
    };
    disks.retain(|disk| !is_excluded(excluded, &disk.name));
    disks.sort_by(|left, right| left.name.cmp(&right.name));

    let seconds = |millis: u64| millis as f64 / 1000.0;
    for disk in disks {
        for (name, value) in [
            ("reads_completed", disk.reads as f64),
            ("writes_completed", disk.writes as f64),
            ("read_bytes", disk.sectors_read as f64 * SECTOR_BYTES),
            ("written_bytes", disk.sectors_written as f64 * SECTOR_BYTES),
            ("read_time_seconds", seconds(disk.time_reading)),
            ("write_time_seconds", seconds(disk.time_writing)),
            ("io_time_seconds", seconds(disk.time_in_progress)),
            ("io_time_weighted_seconds", seconds(disk.weighted_time_in_progress)),
        ] {
            let labels = [("device", disk.name.as_str())];
            reading.counter(&format!("node_disk_{name}_total"), &labels, value);
        }
    }
    reading
}

/// Reads the counters of the interfaces that are not `excluded`, in the order of their names.
pub(super) fn read_interfaces(proc: ReadProc, excluded: &[Glob]) -> Reading {
    let mut reading = Reading::new("network interfaces");
    let Some(status) = parse::<InterfaceDeviceStatus>(proc, "net/dev", &mut reading) else {
        return reading;
    };
    let mut interfaces: Vec<_> = status.0.into_values().collect();
    interfaces.retain(|interface| !is_excluded(excluded, &interface.name));
    interfaces.sort_by(|left, right| left.name.cmp(&right.name));

    for interface in interfaces {
        for (name, value) in [
            ("receive_bytes", interface.recv_bytes),
            ("receive_packets", interface.recv_packets),
            ("receive_errs", interface.recv_errs),
            ("receive_drop", interface.recv_drop),
            ("transmit_bytes", interface.sent_bytes),
            ("transmit_packets", interface.sent_packets),
            ("transmit_errs", interface.sent_errs),
            ("transmit_drop", interface.sent_drop),
        ] {
            let labels = [("device", interface.name.as_str())];
            reading.counter(&format!("node_network_{name}_total"), &labels, value as f64);
        }
    }
    reading
}

/// Reads and parses a file below `/proc`. If that fails, reports it to `reading` and returns
/// `None`.
fn parse<T: FromBufRead>(proc: ReadProc, path: &str, reading: &mut Reading) -> Option<T> {
    let text = proc(path).map_err(|error| reading.report(error)).ok()?;
    T::from_buf_read(text.as_bytes())
        .map_err(|error| reading.report(format_args!("cannot parse /proc/{path}: {error}")))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::fake_proc;
    use crate::config::Exclusions;

    fn devices(reading: &Reading) -> Vec<&str> {
        let mut devices: Vec<&str> =
            reading.values.iter().filter_map(|(series, _)| series.label("device")).collect();
        devices.dedup();
        devices
    }

    #[test]
    fn partitions_and_loop_devices_are_left_out_by_default() {
        let names = "sda sda1 sdaa sdaa12 loop3 nvme0n1 nvme0n1p2 dm-0 md127 mmcblk0 mmcblk0p1";
        let lines: Vec<String> =
            names.split(' ').map(|name| format!("8 0 {name} 1 2 3 4 5 6 7 8 9 10 11\n")).collect();

        let reading =
            read_disks(&fake_proc(&[("diskstats", &lines.concat())]), &Exclusions::default().disks);

        assert_eq!(devices(&reading), ["dm-0", "md127", "mmcblk0", "nvme0n1", "sda", "sdaa"]);
        let values: Vec<f64> = reading.values[..8].iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [1.0, 5.0, 1536.0, 3584.0, 0.004, 0.008, 0.01, 0.011]);
    }

    #[test]
    fn the_interfaces_of_containers_are_left_out_by_default() {
        let mut text = "Inter-| Receive\n face |bytes\n".to_owned();
        for name in ["lo", "veth1a2b", "eth1", "eth0"] {
            text.push_str(&format!("  {name}: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16\n"));
        }

        let reading =
            read_interfaces(&fake_proc(&[("net/dev", &text)]), &Exclusions::default().interfaces);

        assert_eq!(devices(&reading), ["eth0", "eth1"]);
        let values: Vec<f64> = reading.values[..8].iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [1.0, 2.0, 3.0, 4.0, 9.0, 10.0, 11.0, 12.0]);
    }
}
