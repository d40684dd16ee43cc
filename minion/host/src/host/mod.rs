//! The two handles through which functions access their host. [`Host`] can only read, and
//! [`HostMut`] can also make changes.
//!
//! The methods of both handles block. A handle belongs to one thread and one run.
//!
//! Callers pass paths as the host sees them. If the handle's root directory is not `/`, every path
//! stays below that directory, even through links and `..`. Every method applies the rule for
//! symbolic links that [`crate::paths`] describes.
//!
//! **Caveats.** Programs are not confined to the root directory. Nothing enforces that a program
//! passed to [`Host::query`] is read-only; the caller must make sure of that.

mod accounts;
mod fetch;
mod read;
mod tools;
mod tree;
mod write;

pub use fetch::Fetched;
pub use fetch::{Source, without_password};
pub use read::cannot;
pub use tree::{BinarySource, NoTree, Template, Tree, TreeEntry};
pub use write::{ACCESS_ACL, CACHE_DIR, Permissions, cache_dir, set_cache_dir};

use crate::limit::Layer;
use crate::process::{self, LiveTarget, Program, ProgramOutput};
use crate::undo::{Intent, Reversal};
use crate::{Context, FunctionError};
use saltern_wire::Value;
use saltern_wire::master_options::SaltVersion;
use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

/// A guard that stops a state run or function call when it is dropped. The running program is
/// killed, no further program starts, and no further state is applied.
pub type StopGuard = tokio_util::sync::DropGuard;

/// A read-only handle to the minion's host, with access to its files, programs and accounts.
pub struct Host {
    /// The minion's ID, grains and clock.
    pub context: Context,
    /// The directory that is treated as `/`.
    root: PathBuf,
    /// The source of `salt://` files, templates and pillar.
    tree: Rc<dyn Tree>,
    /// Cached information about the host, which is cleared after every change.
    cached: TypeMap,
    /// The values that the Salt states of one state run share, at most one per type.
    run_data: TypeMap,
    /// The `runas` and `umask` arguments of the Salt state that is running, in that order.
    login: RefCell<(Option<String>, Option<u32>)>,
    /// The target for the output of the `cmd` function or state that is running. It is `None` while
    /// output must not be shown.
    live_target: RefCell<Option<LiveTarget>>,
    /// The token that is cancelled when the run is stopped.
    stopped: CancellationToken,
    /// The runtime that drives programs and timers, created on first use.
    runtime: OnceCell<std::io::Result<Runtime>>,
}

/// A handle to the minion's host that can make changes. It dereferences to [`Host`] for reading.
pub struct HostMut(Host);

/// The environment variables that a run has set or removed.
#[derive(Default)]
struct RunEnvironment(RefCell<BTreeMap<String, Option<String>>>);

/// A function that has to succeed before the host is changed.
pub type BeforeChange = Rc<dyn Fn() -> Result<(), FunctionError>>;

/// A function that has to record a change in the undo journal before it is made.
pub type JournalHook = Rc<dyn Fn(&HostMut, Intent<'_>) -> Result<(), FunctionError>>;

/// The functions that are called before each change.
#[derive(Default)]
struct ChangeHooks {
    journal: RefCell<Option<JournalHook>>,
    before_change: RefCell<Option<BeforeChange>>,
    /// Whether the changes being made are part of a call of [`HostMut::reversibly`].
    is_reversible: Cell<bool>,
}

/// A collection that holds at most one value of each type.
#[derive(Default)]
struct TypeMap(RefCell<Vec<Rc<dyn Any>>>);

impl TypeMap {
    fn get<T: 'static>(&self) -> Option<Rc<T>> {
        self.0.borrow().iter().find_map(|slot| Rc::clone(slot).downcast().ok())
    }

    fn put<T: 'static>(&self, value: T) -> Rc<T> {
        let value = Rc::new(value);
        self.0.borrow_mut().push(value.clone());
        value
    }
}

impl Host {
    /// Returns the directory that this handle treats as `/`.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the run's source of `salt://` files, templates and pillar.
    pub fn tree(&self) -> &(dyn Tree + 'static) {
        self.tree.as_ref()
    }

    /// Returns the grain `name`, or `None` if it is absent or not a string.
    pub fn grain(&self, name: &str) -> Option<&str> {
        self.context.grains.get(name).and_then(Value::as_str)
    }

    /// Returns the release of Salt to follow where the releases give conflicting results.
    pub fn salt_version(&self) -> SaltVersion {
        let option = self.tree().setting(Layer::Config, "salt_compatibility");
        SaltVersion::from_option(&option.unwrap_or_default())
    }

    /// Returns the current grains. Unlike those of the context, they include the changes that
    /// earlier states of this run have made.
    ///
    /// Fails if the pillar of the run cannot be loaded.
    pub fn grains(&self) -> Result<saltern_wire::Map, FunctionError> {
        let call = crate::Invocation { function: "grains.items".into(), ..Default::default() };
        match self.tree.call(&call).transpose()?.map(|returned| returned.value) {
            Some(Value::Object(grains)) => Ok(grains),
            _ => Ok((*self.context.grains).clone()),
        }
    }

    /// Runs a read-only program and returns its output.
    ///
    /// Fails if the program cannot be started or the run is stopped. A non-zero exit code is not an
    /// error; use [`ProgramOutput::checked`] for that.
    pub fn query(&self, program: &Program) -> Result<ProgramOutput, FunctionError> {
        self.block_on(process::run(&self.context, &self.with_login(program.clone())))
    }

    /// Blocks for `duration`.
    ///
    /// Fails if the run is stopped before then.
    pub fn sleep(&self, duration: Duration) -> Result<(), FunctionError> {
        self.block_on(async {
            tokio::time::sleep(duration).await;
            Ok(())
        })
    }

    /// Returns the cached value of type `T`, or calls `read` and caches its result. The cache holds
    /// one value per type and is cleared after every change to the host.
    ///
    /// Fails if `read` fails.
    pub fn cached<T: 'static>(
        &self,
        read: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<Rc<T>, FunctionError> {
        self.cached.get().map_or_else(|| Ok(self.cached.put(read()?)), Ok)
    }

    /// Returns the value of type `T` that all states of this run share. It starts as
    /// `T::default()`.
    pub fn run_data<T: Default + 'static>(&self) -> Rc<T> {
        self.run_data.get().unwrap_or_else(|| self.run_data.put(T::default()))
    }

    /// Returns the target for the output of the `cmd` function or state that is running, or `None`
    /// if its output must not be shown.
    pub fn live_target(&self) -> Option<LiveTarget> {
        self.live_target.borrow().clone()
    }

    /// Runs `work` with `target` as the [live target](Self::live_target), and then restores the
    /// previous one.
    pub fn with_live_target<T>(&self, target: Option<LiveTarget>, work: impl FnOnce() -> T) -> T {
        let previous = self.live_target.replace(target);
        let result = work();
        self.live_target.replace(previous);
        result
    }

    /// Returns a guard that stops the run when it is dropped, which may happen on another thread.
    pub fn stop_guard(&self) -> StopGuard {
        self.stopped.clone().drop_guard()
    }

    /// Returns whether changes are recorded in an undo journal, so that their reversals are needed.
    pub fn is_journaling(&self) -> bool {
        self.run_data::<ChangeHooks>().journal.borrow().is_some()
    }

    /// Returns whether the run was stopped by dropping a [`StopGuard`].
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_cancelled()
    }

    /// Returns `program` with the current state's `runas` and `umask`, except where the program
    /// sets its own, and with the environment variables of the run.
    pub fn with_login(&self, program: Program) -> Program {
        let (runas, umask) = self.login.borrow().clone();
        let umask = umask.or_else(process::roster_umask).map(|bits| format!("{bits:03o}"));
        let run_env = self.run_env().into_iter().collect();
        Program {
            runas: program.runas.or(runas),
            umask: program.umask.or(umask),
            run_env,
            ..program
        }
    }

    /// Returns the environment variables that this run has set for its programs. `None` means that
    /// the run has removed the variable.
    pub fn run_env(&self) -> BTreeMap<String, Option<String>> {
        let mut variables = self.run_data::<RunEnvironment>().0.borrow().clone();
        if let Some(path) = process::roster_path() {
            variables.entry("PATH".into()).or_insert(Some(path));
        }
        variables
    }

    /// Returns the directories in which programs are looked up, separated by colons.
    pub fn search_path(&self) -> String {
        self.run_env().remove("PATH").flatten().unwrap_or_else(|| process::PATH.into())
    }

    /// Returns the umask for new files and directories: the current state's `umask`, or 022 by
    /// default.
    pub fn umask(&self) -> u32 {
        self.login.borrow().1.or_else(process::roster_umask).unwrap_or(0o022)
    }

    /// Runs the future `work` to completion on this handle's own runtime. The caller's runtime
    /// cannot be used, because it may shut down when the job is killed.
    ///
    /// Fails if `work` fails, the run is stopped, or the runtime cannot be created.
    pub fn block_on<T>(
        &self,
        work: impl Future<Output = Result<T, FunctionError>>,
    ) -> Result<T, FunctionError> {
        let runtime =
            self.runtime.get_or_init(|| Builder::new_current_thread().enable_all().build());
        let runtime = runtime.as_ref().map_err(cannot("wait for", "a program"))?;
        runtime.block_on(self.stopped.run_until_cancelled(work)).ok_or_else(stopped_error)?
    }
}

impl HostMut {
    /// Creates a handle that treats `root` as `/`. The root is `/` except in tests and when one
    /// process simulates many minions. `tree` supplies `salt://` files, templates and pillar.
    pub fn new(context: Context, root: impl Into<PathBuf>, tree: Rc<dyn Tree>) -> Self {
        let root = root.into();
        let (cached, run_data, login, live_target, stopped, runtime) = Default::default();
        Self(Host { context, root, tree, cached, run_data, login, live_target, stopped, runtime })
    }

    /// Returns another handle to the same host that has nothing of this run: no state tree, no
    /// hooks, no user and no variables. Stopping one handle does not stop the other.
    pub fn detached(&self) -> Self {
        Self::new(self.context.clone(), self.root(), Rc::new(NoTree))
    }

    /// Sets the user and umask for the programs that this handle runs, until the next call. They
    /// come from the arguments `runas` and `umask`, which every Salt state accepts. A program's own
    /// settings take precedence.
    pub fn set_login(&self, runas: Option<String>, umask: Option<u32>) {
        self.login.replace((runas, umask));
    }

    /// Sets an environment variable for the programs that this handle runs from now on, or removes
    /// it if `value` is `None`.
    pub fn set_variable(&self, name: String, value: Option<String>) {
        self.run_data::<RunEnvironment>().0.borrow_mut().insert(name, value);
    }

    /// Runs a program that may change the host, and returns its output.
    ///
    /// Fails if the program cannot be started or the run is stopped. A non-zero exit code is not an
    /// error; use [`ProgramOutput::checked`] for that.
    pub fn run(&self, program: &Program) -> Result<ProgramOutput, FunctionError> {
        self.change(|| self.query(program))
    }

    /// Runs `work`, and calls `hook` before each [change](Self::change) that it makes. If `hook`
    /// fails, that change fails without being made.
    pub fn with_before_change<T>(&self, hook: BeforeChange, work: impl FnOnce() -> T) -> T {
        let hooks = self.run_data::<ChangeHooks>();
        let previous = hooks.before_change.replace(Some(hook));
        let result = work();
        hooks.before_change.replace(previous);
        result
    }

    /// Runs `work`, and passes the description of each of its changes to `hook` first. If `hook`
    /// fails, that change fails without being made.
    pub fn with_journal<T>(&self, hook: JournalHook, work: impl FnOnce() -> T) -> T {
        let hooks = self.run_data::<ChangeHooks>();
        let previous = hooks.journal.replace(Some(hook));
        let result = work();
        hooks.journal.replace(previous);
        result
    }

    /// Runs `work` as a [change](Self::change) that `reversals` undo. With none, its programs leave
    /// nothing behind. Files that it changes through this handle are journaled as usual.
    ///
    /// Fails if `work` fails, or without calling it if the reversals cannot be journaled.
    pub fn reversibly<T>(
        &self,
        reversals: &[Reversal],
        work: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        let hooks = self.run_data::<ChangeHooks>();
        let was_reversible = hooks.is_reversible.replace(true);
        let result = self.change_as(Intent::Reversible(reversals), work);
        hooks.is_reversible.set(was_reversible);
        result
    }

    /// Runs `work`, which changes the host, and then clears the [cache](Host::cached). The change
    /// cannot be undone, unless it is part of a call of [`Self::reversibly`].
    ///
    /// Fails if `work` fails. If the run was stopped, fails without calling `work`.
    pub fn change<T>(
        &self,
        work: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        self.change_as(Intent::Unknown, work)
    }

    /// Announces `intent`, and runs `work`. Every change to the host passes through here.
    pub(crate) fn change_as<T>(
        &self,
        intent: Intent<'_>,
        work: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        if self.is_stopped() {
            return Err(stopped_error());
        }
        let hooks = self.run_data::<ChangeHooks>();
        let is_covered = matches!(intent, Intent::Unknown) && hooks.is_reversible.get();
        let journal = hooks.journal.borrow().clone().filter(|_| !is_covered);
        journal.map_or(Ok(()), |journal| journal(self, intent))?;
        let before_change = hooks.before_change.borrow().clone();
        before_change.map_or(Ok(()), |hook| hook())?;

        let result = work();
        self.cached.0.take();
        result
    }
}

impl std::ops::Deref for HostMut {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.0
    }
}

fn stopped_error() -> FunctionError {
    FunctionError::Failed(
        "The run was stopped before it finished, because the job was killed or its process \
         received a signal"
            .into(),
    )
}
