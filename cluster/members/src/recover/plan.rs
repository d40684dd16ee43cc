//! Reports on the surviving masters, and the recovery plan that follows from them. [`report`] reads
//! one master's disk. [`RecoveryPlan`] is a pure function of such reports.

use super::revisions::SurvivorRevisions;
use super::{RecoverError, replay};
use saltern_config::Config;
use saltern_consensus::pki::Credentials;
use saltern_consensus::quarantine::Quarantine;
use saltern_consensus::raft::StoredEntry;
use saltern_consensus::raft::force_new_cluster::{self, LogExtent};
use saltern_fileserver::salvage::{self, ExpectedRevisions};
use saltern_store::kv::Engine;
use saltern_store::{FlushBy, Stores};
use saltern_wire::io::Disk;
use saltern_wire::{ClusterId, Decoder, LogicalTime, MasterId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// A summary of the data on one surviving master's disk, used to choose the master to recover from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivorReport {
    /// The id of the survivor's cluster.
    pub cluster: ClusterId,
    /// The survivor's id.
    pub master: MasterId,
    /// The survivor's name.
    pub name: String,
    /// The generation of the newest master list that the survivor holds.
    pub generation: u64,
    /// The index of the survivor's last log entry, or 0 if the log is empty.
    pub last: u64,
    /// The Raft term of the last log entry.
    pub last_term: u64,
    /// The cluster time at which the last log entry was written.
    pub last_time: LogicalTime,
    /// The highest log index that the survivor knows to be committed.
    pub committed: u64,
    /// The highest log index that is applied to the survivor's tables.
    pub applied: u64,
    /// The ids and names of the voters in the survivor's newest Raft membership. A master whose
    /// name is unknown is called `master <id>`.
    pub voters: Vec<(MasterId, String)>,
    /// The ids and names of the learners in the survivor's newest Raft membership.
    pub learners: Vec<(MasterId, String)>,
    /// The revisions of files and pillar that the survivor has and lacks.
    #[serde(default)]
    pub files: SurvivorRevisions,
}

/// Reads the data directory of a stopped master and summarises it for the recovery plan.
///
/// Fails if the master is running or quarantined, or if its credentials, stores or repositories
/// cannot be read.
pub fn report(
    config: &Config,
    engine: &Arc<dyn Engine>,
    disk: &dyn Disk,
) -> Result<SurvivorReport, RecoverError> {
    let (credentials, stores) = open(config, engine, disk)?;
    let extent = force_new_cluster::extent(&stores.log, &stores.tables)?;

    // Use the newer of the two master lists, from the credentials and from the tables.
    let master_list = credentials
        .master_list
        .verify(&credentials.ca)
        .map(saltern_wire::crypto::Verified::into_inner);
    let mut newest = master_list.ok();
    if let Some(in_tables) = stores.tables.decoded_master_list()
        && newest.as_ref().is_none_or(|newest| in_tables.replaces(newest))
    {
        newest = Some(in_tables);
    }

    // Pairs each id with the master's name, or with "master <id>" if the master list lacks it.
    let with_names = |ids: BTreeSet<MasterId>| {
        let name = |id: MasterId| {
            let record = newest.as_ref().and_then(|newest| newest.master(id));
            (id, record.map_or_else(|| format!("master {id}"), |record| record.name.clone()))
        };
        ids.into_iter().map(name).collect()
    };

    let LogExtent { last, last_term, last_stamp, committed, applied, voters, learners, .. } =
        extent;

    // Replay the log on a copy of the tables, to learn which Git revisions of files and pillar are
    // needed.
    let required_files =
        replay::with_replayed_tables(&config.data_dir, engine, &stores, ExpectedRevisions::of)?;
    Ok(SurvivorReport {
        cluster: credentials.cluster,
        master: credentials.master,
        name: credentials.name,
        generation: newest.as_ref().map_or(0, |newest| newest.generation),
        last,
        last_term,
        last_time: last_stamp.max(stores.tables.time()),
        committed,
        applied,
        voters: with_names(voters),
        learners: with_names(learners),
        files: SurvivorRevisions::new(
            &required_files,
            &salvage::intact_revisions(&config.data_dir)?,
        ),
    })
}

/// Opens a survivor's credentials and stores, as a normal start would. Fails if any part cannot be
/// opened or the master is quarantined.
pub(super) fn open(
    config: &Config,
    engine: &Arc<dyn Engine>,
    disk: &dyn Disk,
) -> Result<(Credentials, Stores<StoredEntry>), RecoverError> {
    let dir = &config.data_dir;
    let credentials = Credentials::load(disk, dir)?;
    let to_error = |source| RecoverError::File {
        path: dir.join(saltern_consensus::quarantine::QUARANTINE_FILE),
        source,
    };
    if let Some(quarantine) = Quarantine::read(disk, dir).map_err(to_error)? {
        return Err(RecoverError::Quarantined { cause: quarantine.cause });
    }

    let stores = Stores::open(Arc::clone(engine), dir, FlushBy::Thread)?;

    // The machine may have died after receiving a snapshot but before installing it. A normal start
    // would install it now.
    if let Some(snapshot) = stores.snapshots.current()
        && snapshot.manifest.applied > stores.tables.applied_index()
    {
        stores.snapshots.install(&stores.tables, &snapshot)?;
    }

    Ok((credentials, stores))
}

impl SurvivorReport {
    /// Parses the one-line report that `recover plan` printed on another survivor, with or without
    /// its `report` prefix.
    ///
    /// Fails with `InvalidReport` if the text is not such a report.
    pub fn parse(text: &str) -> Result<Self, RecoverError> {
        let refuse = |error: saltern_wire::DecodeError| RecoverError::InvalidReport {
            text: text.chars().take(80).collect(),
            cause: error.to_string(),
        };
        Decoder::RECORD
            .json(text.trim().strip_prefix("report").unwrap_or(text).trim())
            .map_err(refuse)
    }

    /// Returns the report as one line of JSON, which the operator copies to another survivor.
    pub fn to_line(&self) -> String {
        // Serialising cannot fail, because every field has a JSON form.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns the sort key that orders surviving masters by how up to date their logs are. As in
    /// Raft, the last term counts first and then the last index. The commit index breaks ties.
    fn rank(&self) -> (u64, u64, u64) {
        (self.last_term, self.last, self.committed)
    }
}

impl fmt::Display for SurvivorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |all: &[(MasterId, String)]| {
            let names: Vec<_> = all.iter().map(|(id, name)| format!("{name} ({id})")).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        writeln!(
            f,
            "{} (master {}) of the cluster {}, generation {}",
            self.name, self.master, self.cluster, self.generation
        )?;
        writeln!(
            f,
            "  last log entry   {}, of term {}, written at {}",
            self.last,
            self.last_term,
            self.last_time.to_the_second()
        )?;
        writeln!(f, "  known committed  {}", self.committed)?;
        writeln!(f, "  applied          {}", self.applied)?;
        writeln!(f, "  voters           {}", list(&self.voters))?;
        writeln!(f, "  learners         {}", list(&self.learners))
    }
}

/// The recommendation for recovering a cluster, derived from the reports of its survivors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The survivors' reports, with the newest log first. The first is the master to recover from.
    pub survivors: Vec<SurvivorReport>,
    /// The ids and names of the voters for which no report was given.
    pub missing: Vec<(MasterId, String)>,
    /// The number of voters that form a majority.
    pub majority: usize,
}

impl RecoveryPlan {
    /// Builds the plan from the survivors' reports. Several reports of the same master count once.
    ///
    /// Fails with `Empty` if there are no reports, and with `OtherCluster` if they are from
    /// different clusters.
    pub fn from_reports(mut reports: Vec<SurvivorReport>) -> Result<Self, RecoverError> {
        reports.sort_by_key(|report| (std::cmp::Reverse(report.rank()), report.master));
        let mut seen = BTreeSet::new();
        reports.retain(|report| seen.insert(report.master));
        let Some(best) = reports.first() else { return Err(RecoverError::Empty) };
        if let Some(other) = reports.iter().find(|report| report.cluster != best.cluster) {
            return Err(RecoverError::OtherCluster { held: best.cluster, given: other.cluster });
        }

        let has_report = |id: &MasterId| reports.iter().any(|report| report.master == *id);
        let missing = best.voters.iter().filter(|(id, _)| !has_report(id)).cloned().collect();
        let majority = best.voters.len() / 2 + 1;
        Ok(Self { survivors: reports, missing, majority })
    }

    /// Returns whether the survivors form a majority of the voters. If so, nothing is lost and no
    /// recovery is needed.
    pub fn is_majority(&self) -> bool {
        self.survivors
            .first()
            .is_some_and(|best| best.voters.len() - self.missing.len() >= self.majority)
    }
}

impl fmt::Display for RecoveryPlan {
    /// Writes the plan for recovering a cluster that has lost masters, as a labelled report for the
    /// operator.
    ///
    /// The survivors are sorted so that the one with the newest log comes first. `self.missing`
    /// lists the voters that did not survive. A recovery starts a new generation, after which
    /// minions ignore masters of older ones.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(best) = self.survivors.first() else { return Ok(()) };
        let missing: Vec<_> =
            self.missing.iter().map(|(id, name)| format!("{name} ({id})")).collect();
        let surviving_voters = best.voters.len() - self.missing.len();
        writeln!(
            f,
            "survivors   {surviving_voters} of {} voters reported; a majority is {}",
            best.voters.len(),
            self.majority
        )?;

        if self.is_majority() {
            writeln!(
                f,
                "not needed  the survivors are a majority and can elect a leader; start them with \
                 `saltern-master run`"
            )?;
            return write!(
                f,
                "            then remove permanently lost masters with `saltern cluster remove`"
            );
        }

        // Name the survivor to choose, and what the recovery keeps.
        let name = &best.name;
        let last = best.last;
        let time = best.last_time.to_the_second();
        writeln!(f, "choose      {name}: no other survivor that reported has a newer log")?;
        writeln!(
            f,
            "kept        all log entries up to {last} (written at {time}): keys, jobs, returns \
             and mine values as of then"
        )?;

        if last > best.committed {
            writeln!(
                f,
                "also kept   log entries {} to {last}, which are not known to be committed, \
                 because clients may have been told that they succeeded",
                best.committed + 1
            )?;
        }

        // List what is lost: revisions of files, entries of other survivors, and entries of the
        // lost masters.
        let others: Vec<_> =
            self.survivors[1..].iter().map(|other| (other.name.as_str(), &other.files)).collect();
        best.files.write_missing(&others, f)?;

        for other in &self.survivors[1..] {
            let extra_entries =
                if other.last > last { format!("entries after {last}") } else { "nothing".into() };
            writeln!(
                f,
                "discarded   {} has {extra_entries} that {name} lacks; it must join again with an \
                 empty data directory",
                other.name
            )?;
        }

        writeln!(
            f,
            "unknown     anything that {} committed after log entry {last} ({time}) is lost, and \
             no survivor knows how much that is. If {name} was in contact with the leader until \
             the others failed, at most the writes in progress are lost; if it was cut off \
             earlier, all writes since then are lost",
            missing.join(" and ")
        )?;

        // End with the consequences, a warning and the command to run.
        writeln!(
            f,
            "cancelled   all unfinished jobs, so that no minion runs a job that a lost master \
             signed"
        )?;
        writeln!(f, "frozen      all automatic work, until you run `saltern unfreeze --restore`")?;

        writeln!(
            f,
            "fenced      the cluster moves to generation {}: minions that have seen it reject \
             masters of older generations, and the cluster refuses {} from then on",
            best.generation + 1,
            missing.join(" and ")
        )?;

        writeln!(
            f,
            "before      make sure that {} will never run again: if a majority of the old voters \
             is still running,",
            missing.join(" and ")
        )?;

        writeln!(
            f,
            "            minions that have not connected to the recovered cluster still accept \
             its jobs"
        )?;
        write!(f, "next        on {name}: saltern-master recover apply --confirm {}", best.cluster)
    }
}
