//! `saltern drill schedule`: game days, by systemd's timers. They survive reboots, say when they
//! run next, and leave a log; a clock inside this program would do none of that.

use super::load;
use crate::cli::CliError;
use crate::output::Screen;
use std::path::PathBuf;

/// What is run, when, and where the units go.
#[derive(Debug, clap::Args)]
pub struct ScheduleArguments {
    /// A shipped scenario's name, or the absolute path of a YAML file
    pub scenario: String,
    /// When, as systemd writes it: see `systemd-analyze calendar`
    #[arg(long, value_name = "CALENDAR")]
    pub on_calendar: String,
    /// The cluster's id, as `drill run` wants it
    #[arg(long, value_name = "CLUSTER-ID")]
    pub confirm: String,
    /// The masters, as in --server; the socket of the master on that machine without
    #[arg(long, value_name = "URL,…")]
    pub servers: Option<String>,
    /// The minion that is given up where a key is revoked
    #[arg(long, value_name = "MINION")]
    pub sacrifice: Option<String>,
    /// The user that runs it
    #[arg(long, value_name = "USER", default_value = "root")]
    pub user: String,
    /// The program, as that machine has it
    #[arg(long, value_name = "PATH", default_value = "/usr/bin/saltern")]
    pub program: PathBuf,
    /// Write the units into this directory instead of printing them
    #[arg(long, value_name = "DIR")]
    pub write: Option<PathBuf>,
}

/// Prints or writes the units.
pub(super) fn run(arguments: &ScheduleArguments, screen: &mut Screen) -> Result<u8, CliError> {
    if arguments.scenario.contains('/') && !arguments.scenario.starts_with('/') {
        return Err(CliError::Usage(format!(
            "{}: a timer runs elsewhere, name the file absolutely",
            arguments.scenario
        )));
    }

    let scenario = load(&arguments.scenario)?;
    let words = [&arguments.scenario, &arguments.on_calendar, &arguments.confirm, &arguments.user];
    let others = arguments.servers.iter().chain(&arguments.sacrifice);
    if let Some(word) = words
        .into_iter()
        .chain(others)
        .find(|word| word.contains(['\n', '\r', '%', '$', '"', '\\']))
    {
        return Err(CliError::Usage(format!(
            "{word:?} cannot stand in a unit: line ends, quotes and % mean something there"
        )));
    }

    let name = format!("saltern-drill-{}", scenario.id);
    let units = [
        (format!("{name}.service"), service(arguments, &scenario.title)),
        (format!("{name}.timer"), timer(arguments, &scenario.title)),
    ];

    match &arguments.write {
        None => {
            for (file, text) in &units {
                screen.data(&format!("# {file}\n{text}\n"))?;
            }
            screen.note("Write them with --write /etc/systemd/system.")?;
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
                "Switch it on: systemctl daemon-reload && systemctl enable --now {name}.timer"
            ))?;
        }
    }

    Ok(0)
}

fn service(arguments: &ScheduleArguments, title: &str) -> String {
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
         # SIGTERM breaks a drill off and undoes it; that takes its time.\n\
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

fn timer(arguments: &ScheduleArguments, title: &str) -> String {
    format!(
        "[Unit]\n\
         Description=Saltern drill: {title}\n\n\
         [Timer]\n\
         OnCalendar={}\n\
         # A drill that was missed is not made up for: no operator expects it then.\n\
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
    fn the_units_are_what_systemd_takes() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut screen = Screen::standard(Format::Nested, ColorWhen::Never);
        assert_eq!(run(&arguments(dir.path().into()), &mut screen).expect("written"), 0);

        let service =
            std::fs::read_to_string(dir.path().join("saltern-drill-leader-crash.service"))
                .expect("there");
        for words in [
            "drill run \"leader-crash\" --confirm 4f1c2a90 --sacrifice \"web-9\"",
            "SALTERN_SERVER=https://m1:4511,https://m2:4511",
        ] {
            assert!(service.contains(words), "{service}");
        }

        let timer = std::fs::read_to_string(dir.path().join("saltern-drill-leader-crash.timer"))
            .expect("there");
        assert!(timer.contains("OnCalendar=Tue *-*-* 10:00\n"), "{timer}");
    }

    #[test]
    fn what_would_mean_something_else_in_a_unit_is_refused() {
        let mut screen = Screen::standard(Format::Nested, ColorWhen::Never);
        let mut wrong = arguments("/nowhere".into());
        wrong.confirm = "4f1c2a90\nExecStart=/bin/false".into();
        assert!(
            run(&wrong, &mut screen)
                .expect_err("refused")
                .to_string()
                .contains("cannot stand in a unit")
        );

        let mut near = arguments("/nowhere".into());
        near.scenario = "drills/mine.yaml".into();
        assert!(
            run(&near, &mut screen)
                .expect_err("refused")
                .to_string()
                .contains("name the file absolutely")
        );
    }
}
