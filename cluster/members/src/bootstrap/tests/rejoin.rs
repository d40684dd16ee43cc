//! End-to-end tests of rejoining. A master with a quarantined data directory contacts a peer on the
//! mesh with mutual TLS, and the real state machine decides whether to give it a new id.

use super::config;
use super::grant::{FirstMaster, join_as, serve as serve_api};
use crate::bootstrap::{RejoinError, Rejoined, grant, rejoin};
use saltern_api_types::{ApiErrorCode, Joiner};
use saltern_config::Config;
use saltern_consensus::mesh::message::{Granted, RejoinRequest, Request, Response};
use saltern_consensus::mesh::server::{MeshService, PeerRejection, serve};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::Credentials;
use saltern_consensus::quarantine::{QUARANTINE_FILE, Quarantine};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::{Address, Clock, Disk, Link};
use saltern_wire::{LogicalTime, MasterId};
use std::io::{Error, ErrorKind, Result as IoResult};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The number of test clusters that this process has created. It gives each one its own address.
static CLUSTERS_CREATED: AtomicUsize = AtomicUsize::new(0);

/// A mesh service that handles rejoin requests as a real master does, but can lose responses.
struct Peer {
    first_master: Arc<FirstMaster>,
    /// The number of upcoming responses to replace with a failure, after handling their requests.
    responses_to_lose: AtomicUsize,
}

#[async_trait::async_trait]
impl MeshService for Peer {
    fn admits(&self, master: MasterId) -> bool {
        self.first_master.master_list().master(master).is_some()
    }
    fn may_retry_rejoin(&self, master: MasterId) -> bool {
        self.first_master
            .tables
            .masters()
            .expect("readable")
            .iter()
            .any(|joined| joined.replaces == Some(master) && !joined.is_serving())
    }
    fn removal_notice(&self, _: MasterId) -> Option<Response> {
        None
    }
    async fn handle_request(&self, from: MasterId, request: Request) -> Response {
        let Request::Rejoin(request) = request else { return Response::Failed("not here".into()) };
        let first_master = &*self.first_master;
        let granted = match grant::validate_rejoin(first_master, from, &request) {
            Ok(applicant) => {
                grant::issue(first_master, &first_master.credentials, &applicant, None).await
            }
            Err(refusal) => Err(refusal),
        };

        let decrement = |left: usize| left.checked_sub(1);
        if self.responses_to_lose.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_ok()
        {
            return Response::Failed("the answer was lost".into());
        }
        Response::Rejoined(granted.map(|(grant, _)| Granted(Box::new(grant))))
    }
    async fn replicate(&self, _: MasterId, _: Link) {}

    fn note_expired(&self) {}

    fn note_refused(&self, _: MasterId, _: PeerRejection) {}
}

/// A test cluster of two masters. `m1` can serve its mesh port. `m2` has joined but never runs, and
/// is the master that rejoins.
struct RejoinCluster {
    home: tempfile::TempDir,
    peer: Arc<Peer>,
    stop: CancellationToken,
}

impl RejoinCluster {
    /// Creates the cluster. `m1` will lose its first `lost_responses` responses to rejoin requests.
    async fn new(lost_responses: usize) -> Self {
        let home = tempfile::tempdir().expect("a directory");

        // Use a loopback address that no other test cluster has, in this process or in another.
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let cluster_number =
            u8::try_from(CLUSTERS_CREATED.fetch_add(1, Ordering::SeqCst)).expect("the number fits");
        let interface = std::net::IpAddr::from([127, 0x40 | high, low, 100 + cluster_number]);
        let config = config(&home.path().join("m1"));
        let mesh_advertise = Address::new(interface.to_string(), config.mesh_port);
        let first_master =
            Config { interface, advertise: interface.to_string(), mesh_advertise, ..config };
        let first_master = FirstMaster::with_config(&first_master);

        // Let the second master join through the first master's API.
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let api = serve_api(&first_master, &tasks, &stop).await;
        let token = first_master.create_join_token(1, vec![api]).await;
        join_as("m2", home.path(), &token).await.expect("joined");
        Self {
            home,
            peer: Arc::new(Peer {
                first_master,
                responses_to_lose: AtomicUsize::new(lost_responses),
            }),
            stop,
        }
    }

    /// Makes the first master start serving its mesh port.
    async fn listen(&self) {
        let credentials = &self.peer.first_master.credentials;
        let transport = TlsMesh::from_credentials(credentials).expect("TLS");
        let bind: &Address = &credentials.endpoints.mesh;
        let service: Arc<dyn MeshService> = Arc::clone(&self.peer) as Arc<dyn MeshService>;
        serve(&transport, bind, service, None, &TaskTracker::new(), self.stop.clone())
            .await
            .expect("a free port");
    }

    /// Returns the data directory of `m2`.
    fn dir(&self) -> PathBuf {
        self.home.path().join("m2")
    }

    /// Fills the data directory of `m2` with dummy data and marks it as quarantined, with a
    /// timestamp `offset_micros` microseconds from now.
    fn quarantine(&self, offset_micros: u64) {
        for name in ["log", "state", "snapshots"] {
            std::fs::create_dir_all(self.dir().join(name)).expect("the directory is created");
            std::fs::write(self.dir().join(name).join("rows"), "doubtful").expect("written");
        }

        std::fs::write(self.dir().join("mark"), "doubtful").expect("written");
        let since =
            LogicalTime::from_unix_micros(SystemClock::new().wall_unix_micros() + offset_micros);
        let master = MasterId(2);
        let name = "m2".into();
        let cause = "log entry 7 is corrupt".into();
        Quarantine { master, name, cause, since }.write(&SystemDisk, &self.dir()).expect("written");
    }

    /// Makes `m2` rejoin, doing its file operations through `disk`.
    async fn rejoin_on(&self, disk: &dyn Disk) -> Result<Rejoined, RejoinError> {
        let config =
            Config { id: "m2".into(), advertise: "127.0.0.2".into(), ..config(&self.dir()) };
        rejoin(&config, false, disk, &SystemEntropy, &SystemClock::new()).await
    }

    /// Returns the id and name of each master in the master list.
    fn ids(&self) -> Vec<(u64, String)> {
        let master_list = self.peer.first_master.master_list();
        master_list.masters.iter().map(|master| (master.id.0, master.name.clone())).collect()
    }

    /// Asserts that `m2` has rejoined under the id `master`: its data directory is complete, its
    /// suspect data has been moved aside, and the master list has the new id.
    fn assert_rejoined_as(&self, rejoined: &Rejoined, master: u64) {
        assert_eq!(rejoined.master, MasterId(master));
        let credentials =
            Credentials::load(&SystemDisk, &self.dir()).expect("complete credentials");
        assert_eq!((credentials.master, credentials.name.as_str()), (MasterId(master), "m2"));
        for name in ["log", "state", "snapshots", "mark", QUARANTINE_FILE] {
            assert!(!self.dir().join(name).exists(), "{name} was not moved aside");
            assert!(rejoined.quarantine_dir.join(name).exists(), "{name} is gone");
        }

        assert!(!rejoined.quarantine_dir.join("next").exists());
        assert_eq!(self.ids(), [(1, "m1".into()), (master, "m2".into())]);
    }
}

#[tokio::test]
async fn a_quarantined_master_rejoins_under_a_new_id_and_moves_its_data_aside() {
    let cluster = RejoinCluster::new(1).await;
    let refused = cluster.rejoin_on(&SystemDisk).await.expect_err("it is not quarantined");
    assert!(refused.exit_code() == 64 && refused.to_string().contains("--force"), "{refused}");
    cluster.quarantine(0);

    // While no peer is reachable, the rejoin fails and moves nothing.
    let unreached = cluster.rejoin_on(&SystemDisk).await.expect_err("no master listens");
    assert!(unreached.exit_code() == 69 && unreached.to_string().contains("m1"), "{unreached}");
    assert!(
        cluster.dir().join("log").exists() && cluster.dir().join(QUARANTINE_FILE).exists(),
        "nothing is moved"
    );

    // The first response is lost after the cluster has assigned the new id and updated the master
    // list.
    cluster.listen().await;
    let lost = cluster.rejoin_on(&SystemDisk).await.expect_err("the answer was lost");
    assert_eq!(lost.exit_code(), 69, "{lost}");
    assert_eq!(cluster.ids(), [(1, "m1".into()), (3, "m2".into())]);

    // On the retry, the peer still accepts the old certificate, and the same key gets the same id.
    let rejoined = cluster.rejoin_on(&SystemDisk).await.expect("rejoined");
    cluster.assert_rejoined_as(&rejoined, 3);
    assert!(rejoined.to_string().contains("log entry 7 is corrupt"), "{rejoined}");
    cluster.stop.cancel();
}

#[tokio::test]
async fn a_master_that_is_alone_is_told_to_restore_a_backup() {
    let home = tempfile::tempdir().expect("a directory");
    let first_master = FirstMaster::new(&home.path().join("m1"));
    let config = config(&home.path().join("m1"));
    let alone = rejoin(&config, true, &SystemDisk, &SystemEntropy, &SystemClock::new())
        .await
        .expect_err("alone");
    assert!(alone.exit_code() == 69 && alone.to_string().contains("restore a backup"), "{alone}");
    assert_eq!(first_master.master_list().masters.len(), 1);
}

#[tokio::test]
async fn the_old_key_of_a_replaced_master_cannot_impersonate_its_successor() {
    let cluster = RejoinCluster::new(0).await;
    cluster.quarantine(0);
    cluster.listen().await;
    let old = Credentials::load(&SystemDisk, &cluster.dir()).expect("complete credentials");
    cluster.rejoin_on(&SystemDisk).await.expect("rejoined");

    // Claim the successor's name and public key, but sign the request with the old key.
    let first_master = &*cluster.peer.first_master;
    let successor =
        first_master.master_list().master(MasterId(3)).cloned().expect("the successor is listed");
    let joiner = Joiner {
        name: successor.name,
        public_key: successor.public_key,
        endpoints: old.endpoints,
        region: old.region,
        zone: old.zone,
        level: saltern_wire::feature_level::LEVEL,
    };

    let request = RejoinRequest::new(old.master, joiner, &old.identity);
    let Err(failure) = grant::validate_rejoin(first_master, old.master, &request) else {
        panic!("the forged request was accepted")
    };

    assert_eq!(failure.code, ApiErrorCode::Denied, "{failure}");
    cluster.stop.cancel();
}

/// A disk that allows a given number of writes and fails all later ones. It leaves the files as a
/// process would that is killed at that point.
struct WriteLimitedDisk(AtomicUsize);

impl WriteLimitedDisk {
    /// Counts one write to `path`. Fails with `StorageFull` if no writes are left.
    fn count_write(&self, path: &Path) -> IoResult<()> {
        let decrement = |left: usize| left.checked_sub(1);
        let taken = self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement);
        taken
            .map(drop)
            .map_err(|_| Error::new(ErrorKind::StorageFull, format!("{}: no room", path.display())))
    }
}

impl Disk for WriteLimitedDisk {
    fn read(&self, path: &Path, bytes_max: u64) -> IoResult<Option<Vec<u8>>> {
        SystemDisk.read(path, bytes_max)
    }
    fn replace(&self, path: &Path, bytes: &[u8]) -> IoResult<()> {
        self.count_write(path)?;
        SystemDisk.replace(path, bytes)
    }
    fn append(&self, path: &Path, bytes: &[u8]) -> IoResult<()> {
        SystemDisk.append(path, bytes)
    }
    fn remove(&self, path: &Path) -> IoResult<()> {
        // Removals count as writes, because a killed process cannot clean up.
        self.count_write(path)?;
        SystemDisk.remove(path)
    }
    fn list(&self, dir: &Path) -> IoResult<Vec<String>> {
        SystemDisk.list(dir)
    }
    fn make_dir(&self, dir: &Path) -> IoResult<()> {
        self.count_write(dir)?;
        SystemDisk.make_dir(dir)
    }
}

/// Checks that a rejoin survives a disk failure at any of its writes. In a rejoin, a master that
/// was quarantined for damaged data returns to its cluster under a new id. A retry must finish the
/// rejoin without taking yet another id.
#[tokio::test]
async fn a_rejoin_interrupted_at_any_write_resumes_and_uses_only_one_id() {
    let cluster = RejoinCluster::new(0).await;
    cluster.listen().await;

    // Allow one more write in each round, until the rejoin completes at the first attempt. Each
    // round must use exactly one new master id.
    let mut expected_id = 2;
    for allowed_writes in 0.. {
        // The directory for the suspect data is named after the quarantine's time, so the rounds
        // are one second apart.
        cluster.quarantine(allowed_writes * 1_000_000);
        let result = cluster
            .rejoin_on(&WriteLimitedDisk(AtomicUsize::new(
                usize::try_from(allowed_writes).expect("the number fits"),
            )))
            .await;
        expected_id += 1;

        match result {
            Ok(rejoined) => {
                cluster.assert_rejoined_as(&rejoined, expected_id);
                assert!(
                    allowed_writes > 10,
                    "{allowed_writes} writes are too few for a complete rejoin"
                );
                break;
            }
            Err(_) => {
                let rejoined = cluster
                    .rejoin_on(&SystemDisk)
                    .await
                    .expect("the retry succeeds without a write limit");
                cluster.assert_rejoined_as(&rejoined, expected_id);
            }
        }

        assert!(allowed_writes < 40, "the rejoin never completes");
    }

    cluster.stop.cancel();
}
