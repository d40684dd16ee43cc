//! `saltern drill schedule`: generates systemd units that run a drill regularly.
//!
//! A systemd timer survives reboots, shows its next run and leaves a log. A scheduler inside this
//! program would do none of that.

use super::load_scenario;
use crate::cli::CliError;
use crate::output::Screen;
use std::path::PathBuf;

/// The arguments of `saltern drill schedule`.
#[derive(Debug, clap::Args)]
pub struct ScheduleArguments {
    /// A built-in scenario's name, or the absolute path of a YAML file
    pub scenario: String,
    /// The schedule, as a systemd calendar expression; see `systemd-analyze calendar`
    #[arg(long, value_name = "CALENDAR")]
    pub on_calendar: String,
    /// The id of the cluster, which is passed to `saltern drill run --confirm`
    #[arg(long, value_name = "CLUSTER-ID")]
    pub confirm: String,
    /// The addresses of the masters, in the same form as --server [default: the Unix socket of the
    /// local master]
    #[arg(long, value_name = "URL,…")]
    pub servers: Option<String>,
    /// The minion to use in a scenario that revokes a key or locks a host out
    #[arg(long, value_name = "MINION")]
    pub sacrifice: Option<String>,
    /// The user that runs the drill
    #[arg(long, value_name = "USER", default_value = "root")]
    pub user: String,
    /// The path of the saltern program on the machine that runs the timer
    #[arg(long, value_name = "PATH", default_value = "/usr/bin/saltern")]
    pub program: PathBuf,
    /// Write the units into this directory instead of printing them
    #[arg(long, value_name = "DIR")]
    pub write: Option<PathBuf>,
}

/// Prints the systemd service and timer units that run a fault injection scenario on a schedule, or
/// writes them into the `--write` directory. Returns the exit code 0.
///
/// Fails if the scenario cannot be loaded or has a relative path, an argument contains a character
/// that is special in a unit file, or a unit cannot be written.
pub(super) fn run(arguments: &ScheduleArguments, screen: &mut Screen) -> Result<u8, CliError> {
    // A timer runs in another working directory, so a scenario file needs an absolute path.
    if arguments.scenario.contains('/') && !arguments.scenario.starts_with('/') {
        return Err(CliError::Usage(format!(
            "the scenario path {} is relative; pass an absolute path, because the timer runs in \
             another directory",
            arguments.scenario
        )));
    }

    let scenario = load_scenario(&arguments.scenario)?;

    // The arguments are pasted into the units without escaping, so reject special characters.
    let required =
        [&arguments.scenario, &arguments.on_calendar, &arguments.confirm, &arguments.user];
    let optional = arguments.servers.iter().chain(&arguments.sacrifice);
    if let Some(value) = required
        .into_iter()
        .chain(optional)
        .find(|value| value.contains(['\n', '\r', '%', '$', '"', '\\']))
    {
        return Err(CliError::Usage(format!(
            "cannot use {value:?} in a systemd unit; remove any line breaks, double quotes, \
             backslashes, % and $"
        )));
    }

    let name = format!("saltern-drill-{}", scenario.id);
    let units = [
        (format!("{name}.service"), service_unit(arguments, &scenario.title)),
        (format!("{name}.timer"), timer_unit(arguments, &scenario.title)),
    ];

    match &arguments.write {
        None => {
            for (file, text) in &units {
                screen.write_data(&format!("# {file}\n{text}\n"))?;
            }
            screen.note(
                "To install these units, run the command again with --write /etc/systemd/system.",
            )?;
        }
        Some(dir) => {
            for (file, text) in &units {
                let path = dir.join(file);
                std::fs::write(&path, text).map_err(|error| {
                    CliError::Output(std::io::Error::new(
                        error.kind(),
                        format!("{}: {error}", path.display()),
                    ))
                })?;
                screen.note(&format!("wrote {}", path.display()))?;
            }

            screen.note(&format!(
                "To enable the timer, run: systemctl daemon-reload && systemctl enable --now \
                 {name}.timer"
            ))?;
        }
    }

    Ok(0)
}

/// Returns the text of the systemd service unit that runs a fault injection scenario once. `title`
/// is the scenario's title.
fn service_unit(arguments: &ScheduleArguments, title: &str) -> String {
    let servers = arguments
        .servers
        .as_ref()
        .map(|servers| format!("Environment=\"SALTERN_SERVER={servers}\"\n"))
        .unwrap_or_default();

    format!(
        "[Unit]\n\
         Description=Saltern drill: {title}\n\
         Documentation=man:saltern(1)\n\n\
         [Service]\n\
         Type=oneshot\n\
         User={user}\n\
         {servers}Environment=SALTERN_DRILL_REPORTS=/var/lib/saltern-drills\n\
         StateDirectory=saltern-drills\n\
         ExecStart=\"{program}\" drill run \"{scenario}\" --confirm {confirm}{sacrifice}\n\
         # SIGTERM aborts the drill and undoes its faults, which can take minutes.\n\
         TimeoutStartSec=1h\n\
         TimeoutStopSec=5min\n",
        user = arguments.user,
        program = arguments.program.display(),
        scenario = arguments.scenario,
        confirm = arguments.confirm,
        sacrifice = arguments
            .sacrifice
            .as_ref()
            .map(|minion| format!(" --sacrifice \"{minion}\""))
            .unwrap_or_default(),
    )
}

/// Returns the text of the systemd timer unit that starts the service on schedule.
fn timer_unit(arguments: &ScheduleArguments, title: &str) -> String {
    format!(
        "[Unit]\n\
         Description=Saltern drill: {title}\n\n\
         [Timer]\n\
         OnCalendar={}\n\
         # Do not run a missed drill later, when nobody expects it.\n\
         Persistent=false\n\n\
         [Install]\n\
         WantedBy=timers.target\n",
        arguments.on_calendar
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{ColorWhen, Format};

    fn arguments(dir: PathBuf) -> ScheduleArguments {
        ScheduleArguments {
            scenario: "leader-crash".into(),
            on_calendar: "Tue *-*-* 10:00".into(),
            confirm: "4f1c2a90".into(),
            servers: Some("https://m1:4511,https://m2:4511".into()),
            sacrifice: Some("web-9".into()),
            user: "root".into(),
            program: "/bin/true".into(),
            write: Some(dir),
        }
    }

    #[test]
    fn written_units_contain_the_command_and_the_schedule() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut screen = Screen::standard(Format::Text, ColorWhen::Never);
        assert_eq!(run(&arguments(dir.path().into()), &mut screen).expect("written"), 0);

        let service =
            std::fs::read_to_string(dir.path().join("saltern-drill-leader-crash.service"))
                .expect("there");
        for expected in [
            "drill run \"leader-crash\" --confirm 4f1c2a90 --sacrifice \"web-9\"",
            "SALTERN_SERVER=https://m1:4511,https://m2:4511",
        ] {
            assert!(service.contains(expected), "{service}");
        }

        let timer = std::fs::read_to_string(dir.path().join("saltern-drill-leader-crash.timer"))
            .expect("there");
        assert!(timer.contains("OnCalendar=Tue *-*-* 10:00\n"), "{timer}");
    }

    #[test]
    fn special_characters_and_relative_paths_are_rejected() {
        let mut screen = Screen::standard(Format::Text, ColorWhen::Never);
        let mut wrong = arguments("/nowhere".into());
        wrong.confirm = "4f1c2a90\nExecStart=/bin/false".into();
        assert!(
            run(&wrong, &mut screen)
                .expect_err("refused")
                .to_string()
                .contains("in a systemd unit; remove")
        );

        let mut relative = arguments("/nowhere".into());
        relative.scenario = "drills/mine.yaml".into();
        assert!(
            run(&relative, &mut screen)
                .expect_err("refused")
                .to_string()
                .contains("pass an absolute path")
        );
    }
}
