//! Decides which events of the log a returner gets, and in which role.

use super::Record;
use saltern_model::automation::returner::Returner;
use saltern_model::event::Event;
use saltern_store::{StoreError, Tables};
use saltern_wire::JobId;
use saltern_wire::target::Glob;

/// The start of the tags of a job's events.
const JOB_PREFIX: &str = "salt/job/";

/// Returns globs that match at least the tags of all events that `returner` gets.
pub(crate) fn tag_globs(returner: &Returner) -> Vec<&str> {
    let mut globs = vec!["salt/job/*/ret/*"];
    if returner.is_job_cache {
        globs.push("salt/job/*/new");
    }
    match &returner.events {
        Some(events) if events.whitelist.is_empty() => globs.push("*"),
        Some(events) => globs.extend(events.whitelist.iter().map(String::as_str)),
        None => {}
    }
    globs
}

/// The compiled selection of one returner.
pub(crate) struct Selector {
    name: String,
    takes_events: bool,
    whitelist: Vec<Glob>,
    blacklist: Vec<Glob>,
    is_job_cache: bool,
    /// The job that was looked up last, and whether it names this returner. The returns of one job
    /// usually follow each other.
    last_job: Option<(JobId, bool)>,
}

impl Selector {
    pub(crate) fn new(name: &str, returner: &Returner) -> Self {
        let events = returner.events.clone().unwrap_or_default();
        Self {
            name: name.to_owned(),
            takes_events: returner.events.is_some(),
            whitelist: events.whitelist.iter().map(|glob| Glob::new(glob)).collect(),
            blacklist: events.blacklist.iter().map(|glob| Glob::new(glob)).collect(),
            is_job_cache: returner.is_job_cache,
            last_job: None,
        }
    }

    /// Returns whether an event with `tag` may become a record, and so has to be loaded.
    pub(crate) fn wants(&self, tag: &str) -> bool {
        let is_wanted_return =
            |jid: JobId| self.is_job_cache || self.last_job != Some((jid, false));
        self.takes_as_event(tag)
            || (self.is_job_cache && is_new_job(tag))
            || returned_job(tag).is_some_and(is_wanted_return)
    }

    /// Returns the record for `event`, or `None` if the returner does not get the event.
    ///
    /// Fails if the tables cannot be read.
    pub(crate) fn select(
        &mut self,
        tables: &Tables,
        event: Event,
    ) -> Result<Option<Record>, StoreError> {
        let is_event = self.takes_as_event(&event.tag);
        let is_return = match returned_job(&event.tag) {
            Some(jid) if !is_imitation(&event) => {
                self.is_job_cache || self.is_named(tables, jid)?
            }
            Some(_) | None => false,
        };

        // A run of a minion's schedule has no event of its own, so its return stands for the job.
        let opens_job = (is_new_job(&event.tag) && !is_imitation(&event))
            || (is_return && event.cause.is_none() && event.data["schedule"].is_string());
        let is_job = self.is_job_cache && opens_job;
        let is_selected = is_event || is_job || is_return;
        Ok(is_selected.then_some(Record { event, is_event, is_job, is_return, is_stub: false }))
    }

    fn takes_as_event(&self, tag: &str) -> bool {
        let matches = |globs: &[Glob]| globs.iter().any(|glob| glob.matches(tag));
        self.takes_events
            && (self.whitelist.is_empty() || matches(&self.whitelist))
            && !matches(&self.blacklist)
    }

    /// Returns whether the job `jid` names this returner.
    fn is_named(&mut self, tables: &Tables, jid: JobId) -> Result<bool, StoreError> {
        if let Some((_, is_named)) = self.last_job.filter(|(known, _)| *known == jid) {
            return Ok(is_named);
        }

        let job = tables.decoded_job(&jid)?;
        let is_named = job.is_some_and(|job| job.returners.contains(&self.name));
        self.last_job = Some((jid, is_named));
        Ok(is_named)
    }
}

/// Returns whether a minion has sent `event` with a job's tag, which `minion_event_tags` can allow.
fn is_imitation(event: &Event) -> bool {
    event.data["cmd"] == "_minion_event"
}

fn is_new_job(tag: &str) -> bool {
    job_event(tag).is_some_and(|(_, rest)| rest == "new")
}

/// Returns the job whose return has the tag `tag`, or `None` if the tag is not that of a return.
fn returned_job(tag: &str) -> Option<JobId> {
    job_event(tag).filter(|(_, rest)| rest.starts_with("ret/")).map(|(jid, _)| jid)
}

/// Splits the tag `salt/job/JID/REST` into the jid and the rest.
fn job_event(tag: &str) -> Option<(JobId, &str)> {
    let (jid, rest) = tag.strip_prefix(JOB_PREFIX)?.split_once('/')?;
    Some((jid.parse().ok()?, rest))
}
