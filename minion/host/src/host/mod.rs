//! The two handles through which functions reach their host: [`Host`] looks, [`HostMut`] changes.
//!
//! Both block, and belong to one thread and one run. Paths are given as the host sees them; with a
//! root directory other than `/` they lead below that directory, also through links and `..`. Every
//! method resolves them by the rule of [`crate::paths`].
//!
//! **Caveats.** Programs are not confined to the root directory. That a program given to
//! [`Host::query`] changes nothing is its caller's promise.

mod accounts;
mod fetch;
mod read;
mod tools;
mod tree;
mod write;

pub use fetch::Fetched;
pub use fetch::{Source, without_password};
pub use read::cannot;
pub use tree::{NoTree, Template, Tree, TreeEntry};
pub use write::{CACHE_DIR, Permissions};

use crate::process::{self, Program, Ran};
use crate::{Context, FunctionError};
use saltern_wire::Value;
use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

/// Stops a run when it is dropped: the program that runs is killed, no other starts, and no state
/// acts.
pub type Stopper = tokio_util::sync::DropGuard;

/// A host that can be looked at.
pub struct Host {
    /// The minion, its grains and its clock.
    pub context: Context,
    root: PathBuf,
    tree: Rc<dyn Tree>,
    cached: Slots,
    kept: Slots,
    /// The state's own `runas` and `umask`.
    login: RefCell<(Option<String>, Option<String>)>,
    stopped: CancellationToken,
    runtime: OnceCell<std::io::Result<Runtime>>,
}

/// A host that can be changed.
pub struct HostMut(Host);

/// At most one value of each type.
#[derive(Default)]
struct Slots(RefCell<Vec<Rc<dyn Any>>>);

impl Slots {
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
    /// The directory that stands for `/`.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Files, templates and pillar of the run.
    pub fn tree(&self) -> &(dyn Tree + 'static) {
        self.tree.as_ref()
    }

    /// A grain that is a text.
    pub fn grain(&self, name: &str) -> Option<&str> {
        self.context.grains.get(name).and_then(Value::as_str)
    }

    /// Runs a program that changes nothing. An exit code other than 0 is no error: see
    /// [`Ran::checked`].
    pub fn query(&self, program: &Program) -> Result<Ran, FunctionError> {
        self.wait(process::run(&self.context, &self.with_login(program.clone())))
    }

    /// Waits, unless the run is stopped.
    pub fn sleep(&self, length: Duration) -> Result<(), FunctionError> {
        self.wait(async {
            tokio::time::sleep(length).await;
            Ok(())
        })
    }

    /// The `T` that `read` found out about the host. It is read again after anything has been
    /// changed.
    pub fn cached<T: 'static>(
        &self,
        read: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<Rc<T>, FunctionError> {
        self.cached.get().map_or_else(|| Ok(self.cached.put(read()?)), Ok)
    }

    /// The `T` that the states of this run share.
    pub fn kept<T: Default + 'static>(&self) -> Rc<T> {
        self.kept.get().unwrap_or_else(|| self.kept.put(T::default()))
    }

    /// A handle by which another thread stops the run.
    pub fn stopper(&self) -> Stopper {
        self.stopped.clone().drop_guard()
    }

    /// Whether a [`Stopper`] was dropped.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_cancelled()
    }

    /// `program` with the state's `runas` and `umask`, unless it has its own.
    pub fn with_login(&self, program: Program) -> Program {
        let (runas, umask) = self.login.borrow().clone();
        Program { runas: program.runas.or(runas), umask: program.umask.or(umask), ..program }
    }

    /// The bits that new files and directories lack.
    pub fn umask(&self) -> u32 {
        self.login
            .borrow()
            .1
            .as_ref()
            .and_then(|mask| u32::from_str_radix(mask, 8).ok())
            .unwrap_or(0o022)
    }

    /// Drives `work` on a runtime of this handle: the caller's own may be gone when its job is
    /// killed.
    pub fn wait<T>(
        &self,
        work: impl Future<Output = Result<T, FunctionError>>,
    ) -> Result<T, FunctionError> {
        let runtime =
            self.runtime.get_or_init(|| Builder::new_current_thread().enable_all().build());
        let runtime = runtime.as_ref().map_err(cannot("wait for", "a program"))?;
        runtime.block_on(self.stopped.run_until_cancelled(work)).ok_or_else(stopped)?
    }
}

impl HostMut {
    /// The host below `root`, which is `/` except in tests and swarms.
    pub fn new(context: Context, root: impl Into<PathBuf>, tree: Rc<dyn Tree>) -> Self {
        let (cached, kept, login, stopped, runtime) = Default::default();
        Self(Host { context, root: root.into(), tree, cached, kept, login, stopped, runtime })
    }

    /// Sets `runas` and `umask`, which every state may have, until they are set again. A program's
    /// own win.
    pub fn set_login(&self, runas: Option<String>, umask: Option<String>) {
        self.login.replace((runas, umask));
    }

    /// Runs a program. An exit code other than 0 is no error: see [`Ran::checked`].
    pub fn run(&self, program: &Program) -> Result<Ran, FunctionError> {
        self.change(|| self.query(program))
    }

    /// Does `work` unless the run is stopped, and forgets what was [cached](Host::cached).
    pub fn change<T>(
        &self,
        work: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        if self.is_stopped() {
            return Err(stopped());
        }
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

fn stopped() -> FunctionError {
    FunctionError::Failed("The run was stopped".into())
}
