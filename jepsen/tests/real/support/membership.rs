//! Changes the masters of a cluster through the command line.

use super::shell::Shell;

impl Shell {
    /// Repeats `saltern cluster remove` until the master `name` is gone.
    ///
    /// Fails as [`Self::retry`] does.
    pub fn remove_master(&self, name: &str) -> anyhow::Result<()> {
        // An attempt with an unknown result may have removed it, and the next then exits with 2.
        self.retry(&format!("saltern cluster remove {name} --yes || [ $? = 2 ]")).map(drop)
    }
}
