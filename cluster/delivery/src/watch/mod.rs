//! What people see of jobs: one job whole, with a reason for every minion that has not answered;
//! its answers as they come; and everything that happens, in Salt's tags.
//!
//! * [`view`] puts a job's records and presence together.
//! * [`history`] tells one minion's part of a job, step by step.
//! * [`follow`] replays what is recorded of a job and goes on live, each minion's answer once.
//! * [`ring`] holds the newest applied entries, so that a stream goes on at any master where it
//!   broke off at another; [`events`] turns them into events, `presence` who comes, leaves and
//!   moves.
//!
//! **It refuses** to keep anything but those entries: a stream of a job is made of the tables and
//! of what is applied from now on, and one that falls behind reads the tables again.

pub mod changes;
pub mod events;
pub mod follow;
pub mod history;
mod presence;
pub mod ring;
pub mod view;

pub use events::id_of;
pub use ring::Cursor;
pub use view::{Returns, ViewError, job_view};

use crate::presence::Presence;
use crate::watch::events::Newest;
use futures::Stream;
use saltern_consensus::admission::rejections::RejectionLog;
use saltern_consensus::replica::Replica;
use saltern_store::StoreError;
use saltern_wire::JobId;
use saltern_wire::api::JobEvent;
use saltern_wire::event::Event;
use std::sync::Arc;

/// Makes streams. Cheap to clone.
#[derive(Clone)]
pub struct Watch {
    replica: Arc<dyn Replica>,
    presence: Presence,
    rejections: Arc<RejectionLog>,
    newest: Newest,
}

impl Watch {
    /// Over this master's truth and presence, and what it notices of offenders. From now on the
    /// newest entries of the log are kept for those who watch.
    pub fn new(
        replica: Arc<dyn Replica>,
        presence: Presence,
        rejections: Arc<RejectionLog>,
    ) -> Self {
        Self { newest: Newest::of(&*replica), replica, presence, rejections }
    }

    /// The answers to a job: first those that are recorded, then each as it comes, `Done` at the
    /// end. `None` if there is no such job here. A minion that expired and answers after all
    /// appears twice: missing, then with its return.
    pub fn job(
        &self,
        jid: JobId,
    ) -> Result<Option<impl Stream<Item = JobEvent> + Send + 'static>, StoreError> {
        follow::follow(Arc::clone(&self.replica), self.presence.clone(), jid)
    }

    /// Everything that happens behind `from`; from now on without it.
    pub fn events(&self, from: Option<Cursor>) -> impl Stream<Item = Event> + Send + 'static {
        events::events(
            Arc::clone(&self.replica),
            self.newest.clone(),
            &self.presence,
            &self.rejections,
            from,
        )
    }
}
