//! Fault injection. A fault point is a named place in the code at which a test can make the process
//! die, sleep or fail.
//!
//! ```text
//!   fault_point!("log.sync.before")                     may panic, abort or sleep, if armed
//!   fault_point!("log.sync.before", cause => return …)  may also fail; the expression handles it
//!
//!   SALTERN_FAULTS="log.sync.before=abort@3;publish.after=sleep:200@1+"   arms faults at start-up
//!   SALTERN_FAULT_SOCKET=/path   a Unix socket for the commands `arm SPEC`, `clear` and `list`
//! ```
//!
//! Each time the code passes a point is a hit. An action fires once, at the hit that it names
//! (`@3`), or at every hit from that one on (`@3+`).
//!
//! Job supervisors have no control socket of their own. When a supervisor starts, it fetches the
//! faults that are due from its minion's socket. For these faults each supervisor counts as one
//! hit, so `job.run.before=abort@3` fires in the third supervisor from now.
//!
//! Without the feature `faults`, the macro expands to nothing, so the program has no code, names or
//! socket for faults. With the feature, the program compiles only with debug assertions, so no
//! release can contain a fault point. The compiler checks that every name is listed in [`POINTS`].
//!
//! Unknown names and actions are rejected, and so is `error` at a point that cannot handle an
//! error. A test would be worthless if a fault that it requested silently did not happen.

#[cfg(all(feature = "faults", not(debug_assertions)))]
compile_error!(
    "fault points are for tests and never part of a release: \
     build it without the feature `faults` (`cargo build --release -p saltern-cluster -p \
     saltern-minion -p saltern-cli`)"
);

/// A fault point: a named place in the code at which a test can make the process die, sleep or
/// fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// The point's name, in the form `subject.action.before` or `subject.action.after`.
    pub name: &'static str,
    /// The program whose code contains the point.
    pub program: Program,
    /// Whether the code at this point can handle an injected error.
    pub fallible: bool,
}

/// The programs that contain fault points, which are the places where a test can inject a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `saltern-master`.
    Master,
    /// `saltern-minion`.
    Minion,
    /// The supervisor of one job, a process of `saltern-minion`.
    Supervisor,
    /// A process of `saltern-minion` that runs states. Its points are armed through the
    /// environment.
    StateRun,
    /// A process of `saltern-minion` that journals, confirms or undoes a state run. Its points are
    /// armed like those of a supervisor. `saltern-minion guard` obeys only its environment.
    Guard,
}

const fn point(name: &'static str, program: Program, fallible: bool) -> Point {
    Point { name, program, fallible }
}

/// All fault points: the named places at which a test can make a program die, sleep or fail.
pub const POINTS: [Point; 58] = {
    use Program::{Guard, Master, Minion, StateRun, Supervisor};

    [
        point("log.append.before", Master, true),
        point("log.append.after", Master, false),
        point("log.sync.before", Master, true),
        point("log.sync.after", Master, false),
        point("vote.save.before", Master, false),
        point("vote.save.after", Master, false),
        point("mark.write.before", Master, true),
        point("mark.write.after", Master, false),
        point("apply.before", Master, false),
        point("apply.after", Master, false),
        point("snapshot.rename.before", Master, true),
        point("snapshot.rename.after", Master, false),
        point("snapshot.install.before", Master, true),
        point("snapshot.install.after", Master, false),
        point("publish.before", Master, false),
        point("publish.after", Master, false),
        point("return.commit.before", Master, false),
        point("return.commit.after", Master, false),
        point("return.acknowledge.after", Master, false),
        point("step.propose.before", Master, false),
        point("step.propose.after", Master, false),
        point("session.register.before", Master, false),
        point("session.call.before", Master, false),
        point("gateway.request.before", Master, false),
        point("request.read.before", Master, false),
        point("request.propose.after", Master, false),
        point("journal.append.before", Minion, true),
        point("journal.append.after", Minion, false),
        point("job.start.before", Minion, false),
        point("job.start.after", Minion, false),
        point("job.accept.after", Minion, false),
        point("outbox.send.before", Minion, false),
        point("outbox.remove.before", Minion, false),
        point("outbox.remove.after", Minion, false),
        point("event.save.after", Minion, false),
        point("event.remove.before", Minion, false),
        point("schedule.start.before", Minion, false),
        point("schedule.verdict.before", Minion, false),
        point("schedule.verdict.after", Minion, false),
        point("job.run.before", Supervisor, false),
        point("job.run.after", Supervisor, false),
        point("outbox.rename.before", Supervisor, true),
        point("outbox.rename.after", Supervisor, false),
        point("state.record.before", StateRun, true),
        point("state.record.after", StateRun, false),
        point("state.change.after", StateRun, false),
        point("state.clear.before", StateRun, false),
        point("state.clear.after", StateRun, false),
        point("guard.record.after", Guard, false),
        point("guard.armed.after", Guard, false),
        point("undo.record.before", Guard, false),
        point("undo.record.after", Guard, false),
        point("guard.confirm.before", Guard, false),
        point("guard.undo.before", Guard, false),
        point("undo.step.after", Guard, false),
        point("guard.network.before", Guard, false),
        point("guard.report.after", Guard, false),
        point("guard.disarm.before", Guard, false),
    ]
};

/// Returns the index of the fault point `name` in [`POINTS`], or `None` if there is no such point.
#[must_use]
pub const fn index_of(name: &str) -> Option<usize> {
    let mut at = 0;
    while at < POINTS.len() {
        if bytes_equal(POINTS[at].name.as_bytes(), name.as_bytes()) {
            return Some(at);
        }
        at += 1;
    }
    None
}

/// Compares two byte slices in a `const` context, where `==` is not available.
const fn bytes_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }

    let mut at = 0;
    while at < a.len() {
        if a[at] != b[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// Marks a fault point, a named place at which a test can make the process die, sleep or fail. Runs
/// the action that a test has armed there, if any. See [the module](crate::testing::fault).
#[cfg(feature = "faults")]
#[macro_export]
macro_rules! fault_point {
    ($name:literal) => {{
        const INDEX: usize = $crate::testing::fault::index_of($name).expect("a name in POINTS");
        // This cannot fail, because `error` cannot be armed at a point without an error handler.
        let _ = $crate::testing::fault::pass(INDEX);
    }};
    ($name:literal, $cause:ident => $otherwise:expr) => {{
        const INDEX: usize = $crate::testing::fault::index_of($name).expect("a name in POINTS");
        const _: () =
            assert!($crate::testing::fault::POINTS[INDEX].fallible, "a point that takes an error");
        if let Err(error) = $crate::testing::fault::pass(INDEX) {
            let $cause = error.to_string();
            $otherwise
        }
    }};
}

/// Marks a place at which a test can inject a failure. It expands to nothing, because the feature
/// `faults` is off.
#[cfg(not(feature = "faults"))]
#[macro_export]
macro_rules! fault_point {
    ($name:literal) => {};
    ($name:literal, $cause:ident => $otherwise:expr) => {};
}

/// Does nothing, because the feature `faults` is off. With the feature, `main` calls this first to
/// arm the faults that the environment requests.
#[cfg(not(feature = "faults"))]
pub fn start() {}

#[cfg(feature = "faults")]
pub use armed::{
    Action, Fault, FaultSpecError, InjectedError, arm, clear, hits, parse, pass, start,
};

#[cfg(feature = "faults")]
mod armed {
    use super::{POINTS, Program, index_of};
    use parking_lot::{Mutex, MutexGuard};
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::{UnixListener, UnixStream};
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::time::Duration;

    /// The effect of an injected fault.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Action {
        /// The thread panics.
        Panic,
        /// The process dies immediately, as with `kill -9`. Nothing is flushed and no destructor
        /// runs.
        Abort,
        /// The thread sleeps for this long.
        Sleep(Duration),
        /// The operation at the fault point fails with an error.
        Error,
    }

    /// A fault to inject: where in the code, what happens, and on which pass through that place.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Fault {
        /// The index of the fault point in [`POINTS`].
        pub index: usize,
        /// The action to run.
        pub action: Action,
        /// The hit at which the fault fires. The first time that the code passes the point after
        /// arming is hit 1.
        pub hit: u64,
        /// Whether the fault also fires at every later hit.
        pub repeats: bool,
    }

    /// The error for a fault specification that cannot be parsed or armed.
    #[derive(Debug, thiserror::Error)]
    #[error(
        "{spec:?} is no fault: {cause}; write NAME=panic|abort|error|sleep:MS, \
         then @HIT or @HIT+ if not at the first"
    )]
    pub struct FaultSpecError {
        spec: String,
        cause: String,
    }

    /// A fault that is waiting to fire.
    struct Armed {
        fault: Fault,
        /// The number of passes through the fault point until the fault fires, including the pass
        /// on which it does.
        hits_left: u64,
    }

    /// Whether any fault may be armed. It lets unarmed processes skip the lock.
    static ANY_ARMED: AtomicBool = AtomicBool::new(false);
    /// The number of times that each fault point was passed, in the order of [`POINTS`].
    static HITS: [AtomicU64; POINTS.len()] = [const { AtomicU64::new(0) }; POINTS.len()];
    static ARMED: Mutex<Vec<Armed>> = Mutex::new(Vec::new());

    fn armed() -> MutexGuard<'static, Vec<Armed>> {
        ARMED.lock()
    }

    /// Parses one specification of a fault to inject, of the form `POINT=ACTION[@HIT[+]]`. For
    /// example, `log.sync.before=sleep:20@3+` sleeps for 20 ms whenever the code reaches the point
    /// `log.sync.before`, from the third time on.
    ///
    /// Fails if the syntax is wrong, the point or action is unknown, or the action is `error` and
    /// the point cannot handle an error.
    pub fn parse(spec: &str) -> Result<Fault, FaultSpecError> {
        let invalid = |cause: String| FaultSpecError { spec: spec.into(), cause };
        let (name, rest) =
            spec.trim().split_once('=').ok_or_else(|| invalid("there is no `=`".into()))?;
        let index =
            index_of(name).ok_or_else(|| invalid(format!("there is no fault point {name:?}")))?;

        // Without an `@`, the fault fires at the first hit.
        let (action, when) = rest.split_once('@').unwrap_or((rest, "1"));
        let action = match action.split_once(':').unwrap_or((action, "")) {
            ("panic", "") => Action::Panic,
            ("abort", "") => Action::Abort,
            ("error", "") if POINTS[index].fallible => Action::Error,
            ("error", "") => return Err(invalid(format!("{name} takes no error"))),
            ("sleep", ms) => {
                let ms = ms
                    .parse()
                    .map_err(|_| invalid(format!("{ms:?} is no number of milliseconds")))?;
                Action::Sleep(Duration::from_millis(ms))
            }
            _ => return Err(invalid(format!("there is no action {action:?}"))),
        };

        // A trailing `+` makes the fault fire at every later hit too.
        let (number, repeats) =
            when.strip_suffix('+').map_or((when, false), |number| (number, true));
        let hit = number.parse().ok().filter(|hit| *hit > 0);
        let hit = hit.ok_or_else(|| {
            invalid(format!("{number:?} is no number of a hit, they count from 1"))
        })?;
        Ok(Fault { index, action, hit, repeats })
    }

    /// Arms `fault`, so that it fires when the code reaches its fault point. Replaces any fault
    /// that was armed at the same point.
    pub fn arm(fault: Fault) {
        let mut armed = armed();
        armed.retain(|other| other.fault.index != fault.index);
        armed.push(Armed { fault, hits_left: fault.hit });
        ANY_ARMED.store(true, Ordering::Release);
    }

    /// Disarms all faults.
    pub fn clear() {
        armed().clear();
        ANY_ARMED.store(false, Ordering::Release);
    }

    /// Returns how often each fault point was passed, in the order of [`POINTS`].
    #[must_use]
    pub fn hits() -> Vec<u64> {
        HITS.iter().map(|hits| hits.load(Ordering::Relaxed)).collect()
    }

    /// The error that the action `error` causes at a fault point.
    #[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
    #[error("the fault point {point}")]
    pub struct InjectedError {
        /// The name of the fault point.
        pub point: &'static str,
    }

    /// Records a hit of the fault point with this `index` in [`POINTS`], and runs the armed action
    /// if it is due. The action may sleep, panic or abort.
    ///
    /// Fails if the action is `error`. The caller must then fail with the returned message.
    pub fn pass(index: usize) -> Result<(), InjectedError> {
        start();
        let hit = HITS[index].fetch_add(1, Ordering::Relaxed) + 1;
        if !ANY_ARMED.load(Ordering::Acquire) {
            return Ok(());
        }
        let Some(action) = take_due_action(index) else { return Ok(()) };
        let name = POINTS[index].name;

        // The test that armed the fault looks for this line to confirm that the fault fired.
        eprintln!("fault point {name}: {action:?} at hit {hit}");

        match action {
            Action::Panic => panic!("the fault point {name}"),
            Action::Abort => std::process::abort(),
            #[expect(clippy::disallowed_methods, reason = "the fault is to block this thread")]
            Action::Sleep(pause) => {
                std::thread::sleep(pause);
                Ok(())
            }
            Action::Error => Err(InjectedError { point: name }),
        }
    }

    /// Counts a hit against the fault that is armed at the point `index`, and returns its action if
    /// it fires now. A fault that fires only once is then disarmed.
    fn take_due_action(index: usize) -> Option<Action> {
        let mut armed = armed();
        let at = armed.iter().position(|armed| armed.fault.index == index)?;
        let entry = &mut armed[at];
        entry.hits_left = entry.hits_left.saturating_sub(1);
        if entry.hits_left > 0 {
            return None;
        }

        let action = entry.fault.action;
        if !entry.fault.repeats {
            armed.remove(at);
        }
        Some(action)
    }

    /// Arms the faults in `SALTERN_FAULTS` and opens the control socket `SALTERN_FAULT_SOCKET`.
    /// Only the first call has an effect.
    ///
    /// An invalid specification aborts the process, because the test relies on the fault.
    pub fn start() {
        static STARTED: OnceLock<()> = OnceLock::new();
        STARTED.get_or_init(|| {
            for spec in std::env::var("SALTERN_FAULTS")
                .unwrap_or_default()
                .split(';')
                .filter(|spec| !spec.is_empty())
            {
                match parse(spec) {
                    Ok(fault) => arm(fault),
                    Err(error) => {
                        eprintln!("SALTERN_FAULTS: {error}");
                        std::process::abort();
                    }
                }
            }

            if let Some(path) = std::env::var_os("SALTERN_FAULT_SOCKET") {
                listen(std::path::Path::new(&path));
            }
        });
    }

    /// Serves the socket through which tests arm faults, at `path` and on a new thread.
    ///
    /// A job supervisor (the child process that runs one job) inherits this path from its minion,
    /// and only fetches its faults from there. It must not serve the socket even if its minion is
    /// dead, because the restarted minion will. The processes of a guarded run ignore the path.
    fn listen(path: &std::path::Path) {
        let subcommand = std::env::args_os().nth(1).unwrap_or_default();
        if subcommand == "guard" || subcommand == "probe" {
            return;
        }
        if subcommand == "supervise" {
            fetch_supervisor_faults(path).into_iter().for_each(arm);
            return;
        }

        // A process that was killed leaves its socket behind.
        let _ = std::fs::remove_file(path);

        match UnixListener::bind(path) {
            Ok(listener) => {
                drop(std::thread::spawn(move || listener.incoming().flatten().for_each(serve)))
            }
            Err(error) => {
                eprintln!("SALTERN_FAULT_SOCKET: {}: {error}", path.display());
                std::process::abort();
            }
        }
    }

    /// Fetches the faults to inject into this job supervisor (the process that runs one job) from
    /// its minion's control socket at `path`. Returns an empty list if the minion is dead.
    fn fetch_supervisor_faults(path: &std::path::Path) -> Vec<Fault> {
        let Ok(mut minion) = UnixStream::connect(path) else { return Vec::new() };
        let mut line = String::new();
        if writeln!(minion, "take").is_err() || BufReader::new(minion).read_line(&mut line).is_err()
        {
            return Vec::new();
        }
        line.trim().split(';').filter_map(|spec| parse(spec).ok()).collect()
    }

    /// Returns the specifications of the faults that are due in a newly started job supervisor (the
    /// process that runs one job), separated by `;`.
    ///
    /// Each call counts as one pass through every fault point in the supervisor's code.
    fn take_supervisor_faults() -> String {
        let of_supervisors =
            |point: &&super::Point| matches!(point.program, Program::Supervisor | Program::Guard);
        let due = POINTS.iter().filter(of_supervisors).filter_map(|point| {
            let action = match take_due_action(index_of(point.name)?)? {
                Action::Panic => "panic".to_owned(),
                Action::Abort => "abort".to_owned(),
                Action::Error => "error".to_owned(),
                Action::Sleep(pause) => format!("sleep:{}", pause.as_millis()),
            };
            Some(format!("{}={action}", point.name))
        });
        due.collect::<Vec<_>>().join(";")
    }

    /// Serves one client of the control socket, replying to each command line with one line.
    fn serve(caller: UnixStream) {
        let Ok(mut replies) = caller.try_clone() else { return };
        for line in BufReader::new(caller).lines() {
            let Ok(line) = line else { return };
            if writeln!(replies, "{}", run_command(line.trim())).is_err() {
                return;
            }
        }
    }

    /// Runs one line from the fault injection socket and returns the reply: `ok`, how often each
    /// fault point was passed, the faults for a job's process, or an error message.
    fn run_command(line: &str) -> String {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("arm", spec) => match parse(spec) {
                Ok(fault) => {
                    arm(fault);
                    "ok".into()
                }
                Err(error) => error.to_string(),
            },
            ("clear", "") => {
                clear();
                "ok".into()
            }
            ("take", "") => take_supervisor_faults(),
            ("list", "") => {
                let rows =
                    POINTS.iter().zip(hits()).map(|(point, hits)| format!("{}={hits}", point.name));
                rows.collect::<Vec<_>>().join(" ")
            }
            _ => format!("{line:?} is none of `arm SPEC`, `clear`, `list`"),
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_fault_spec_is_parsed_and_errors_are_explained() {
            let fault = parse("log.sync.before=sleep:20@3+").expect("a fault");
            assert_eq!(POINTS[fault.index].name, "log.sync.before");
            assert_eq!(
                (fault.action, fault.hit, fault.repeats),
                (Action::Sleep(Duration::from_millis(20)), 3, true)
            );

            for (wrong, expected_message) in [
                ("log.sync.before", "there is no `=`"),
                ("log.sync=abort", "there is no fault point \"log.sync\""),
                ("publish.after=error", "takes no error"),
                ("publish.after=explode", "there is no action \"explode\""),
                ("publish.after=sleep:soon", "\"soon\" is no number of milliseconds"),
                ("publish.after=abort@0", "count from 1"),
            ] {
                let message = parse(wrong).expect_err(wrong).to_string();
                assert!(message.contains(expected_message), "{message}");
            }
        }

        /// This is a single test, because all tests of the process share the table of armed faults.
        #[test]
        fn a_fault_fires_at_the_requested_hits() {
            let index = index_of("snapshot.rename.before").expect("a point");
            arm(parse("snapshot.rename.before=error@2").expect("a fault"));
            let failed: Vec<_> = (0..4).map(|_| pass(index).is_err()).collect();
            assert_eq!(failed, [false, true, false, false]);

            arm(parse("snapshot.rename.before=error@2+").expect("a fault"));
            let failed: Vec<_> = (0..4).map(|_| pass(index).is_err()).collect();
            assert_eq!(failed, [false, true, true, true]);
            assert_eq!(run_command("clear"), "ok");
            assert!(pass(index).is_ok());
            assert!(
                run_command("list").contains("snapshot.rename.before=9"),
                "{}",
                run_command("list")
            );
            assert!(run_command("arm nothing").contains("no `=`"));

            // For a supervisor's fault, each `take` command counts as one hit.
            assert_eq!(run_command("arm job.run.after=sleep:70@2"), "ok");
            let handed: Vec<_> = (0..3).map(|_| run_command("take")).collect();
            assert_eq!(handed, ["", "job.run.after=sleep:70", ""]);
        }
    }
}
