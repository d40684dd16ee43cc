//! Views and live streams of jobs and cluster events, for operators and API clients.
//!
//! * [`view`] combines a job's records with presence, and gives a reason for each missing return.
//! * [`history`] lists the steps of one minion's part in a job.
//! * [`follow`] replays a job's recorded returns and then continues live, with each return once.
//! * [`events`] streams the stored events, so a stream that broke off at one master can resume at
//!   another. `presence` adds events for minions that connect, disconnect or move.
//!
//! This module stores nothing. A job's stream is built from the tables and from newly applied
//! entries. A stream that falls behind reads the tables again.

pub mod changes;
pub mod events;
pub mod follow;
pub mod history;
mod presence;
pub mod view;

pub use events::event_id;
pub use saltern_wire::event::Cursor;
pub use view::{Returns, ViewError, job_view};

use crate::presence::Presence;
use futures::Stream;
use saltern_api_types::StreamedJobEvent;
use saltern_consensus::admission::rejections::RejectionLog;
use saltern_consensus::replica::Replica;
use saltern_model::event::Event;
use saltern_store::StoreError;
use saltern_wire::JobId;
use std::sync::Arc;
use tokio::sync::watch;

/// A handle for opening streams of job returns and cluster events. Cheap to clone.
#[derive(Clone)]
pub struct Watch {
    replica: Arc<dyn Replica>,
    presence: Presence,
    rejections: Arc<RejectionLog>,
    /// The signal that wakes the event streams when log entries have been applied.
    applied: watch::Receiver<()>,
}

impl Watch {
    /// Creates the handle from this master's replica, its view of connected minions and its log of
    /// refused requests.
    pub fn new(
        replica: Arc<dyn Replica>,
        presence: Presence,
        rejections: Arc<RejectionLog>,
    ) -> Self {
        Self { applied: events::signal_applied(&*replica), replica, presence, rejections }
    }

    /// Streams the returns of the job `jid`: first the recorded ones, then new ones as they arrive,
    /// and finally `Done`. Returns `None` if this master has no such job.
    ///
    /// A minion that returns after the job expired for it appears twice: as missing, then with its
    /// return.
    ///
    /// Fails if the tables cannot be read.
    pub fn job(
        &self,
        jid: JobId,
    ) -> Result<Option<impl Stream<Item = StreamedJobEvent> + Send + 'static>, StoreError> {
        follow::follow(Arc::clone(&self.replica), self.presence.clone(), jid)
    }

    /// Streams all cluster events after the cursor `from`, or from now on if `from` is `None`.
    pub fn events(&self, from: Option<Cursor>) -> impl Stream<Item = Event> + Send + 'static {
        events::events(
            Arc::clone(&self.replica),
            self.applied.clone(),
            &self.presence,
            &self.rejections,
            from,
        )
    }
}
