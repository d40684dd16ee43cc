//! Tests of how a minion fetches files from the masters, and how it handles wrong or missing
//! responses.

use parking_lot::Mutex;
use saltern_sls::Tree as _;
use saltern_states::files::RemoteFiles;
use saltern_states::masters::{
    MasterCallError, Masters, Pending, Request, RequestError, Response, SocketMasters,
};
use saltern_wire::fetch::{
    FileRequest, FileResponse, ObjectName, ObjectPart, ObjectReadRequest, Revisions,
};
use saltern_wire::files::{
    Commit, Entry, EntryKind, Environment, Object, ObjectId, ObjectKind, Root, Tree,
};
use saltern_wire::function::Invocation;
use saltern_wire::limits::FETCH_PART_BYTES_MAX;
use saltern_wire::session::{Call, CallResponse};
use std::io::{Read as _, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

/// A hook that can change the parts of a fake master's response to a file read, or fail the read.
type Fault = fn(&ObjectReadRequest, &mut Vec<ObjectPart>) -> Result<(), String>;

/// The fault hook that leaves every response intact.
pub const NO_FAULT: Fault = |_, _| Ok(());

/// A fake master that serves one directory of files and records the read requests that it receives.
pub struct FakeFileMaster {
    objects: Vec<(ObjectName, Object)>,
    commit: ObjectId,
    fault: Fault,
    reads: Mutex<Vec<ObjectReadRequest>>,
}

impl FakeFileMaster {
    /// Creates a master that serves `files`, given as name and content, and applies `fault` to each
    /// response.
    pub fn new(files: &[(&str, &[u8])], fault: Fault) -> Arc<Self> {
        let mut objects = Vec::new();
        let mut dir = Tree::default();
        let mut add = |name, object: Object| {
            objects.push((name, object.clone()));
            object.id().expect("an id")
        };

        for (name, content) in files {
            let id = add(
                ObjectName::Path((*name).into()),
                Object { kind: ObjectKind::Blob, content: content.to_vec() },
            );
            dir.entries.insert((*name).into(), Entry { kind: EntryKind::File, id });
        }

        // Wrap the directory in a root and a commit, as in a real revision of the file tree.
        let files = add(ObjectName::Path(String::new()), dir.to_object());
        let tree = add(ObjectName::Root, Root { files, modes: None }.to_object());
        let commit = add(
            ObjectName::Commit,
            Commit { tree, parents: Vec::new(), subject: "a".into() }.to_object(),
        );
        Arc::new(Self { objects, commit, fault, reads: Mutex::default() })
    }

    pub fn revisions(&self) -> Revisions {
        Revisions { files: [(Environment::base(), self.commit)].into(), ..Revisions::default() }
    }

    /// Returns a file client that reads from this master and keeps its cache in `dir`.
    fn remote(self: &Arc<Self>, dir: &Path, cache_bytes_max: u64) -> RemoteFiles {
        RemoteFiles::new(self.clone(), Some(self.revisions()), dir, cache_bytes_max)
    }

    /// Returns the read requests received since the last call.
    pub fn take_reads(&self) -> Vec<ObjectReadRequest> {
        std::mem::take(&mut self.reads.lock())
    }
}

impl Masters for FakeFileMaster {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        if let Request::Master(Call::Freeze { .. }) = request {
            return Box::new(|| {
                Ok(Response::Master(Ok(CallResponse::Freezes(Default::default()))))
            });
        }
        let Request::Master(Call::Files(FileRequest::Read(read))) = request else {
            panic!("{request:?}")
        };

        // Look up each requested object, and cut out the requested byte range.
        let part = |name: &ObjectName| {
            let name = &if let ObjectName::Path(path) = name {
                ObjectName::Path(path.trim_matches('/').into())
            } else {
                name.clone()
            };
            let (_, Object { content, .. }) =
                self.objects.iter().find(|(known, _)| known == name).expect("known");
            ObjectPart {
                size: content.len() as u64,
                body: content[read.offset as usize..].iter().take(read.length).copied().collect(),
            }
        };

        let mut parts = read.objects.iter().map(part).collect();
        let result = (self.fault)(&read, &mut parts)
            .map(|()| CallResponse::Files(FileResponse::Parts(parts)));
        self.reads.lock().push(read);
        Box::new(|| Ok(Response::Master(result.map_err(MasterCallError::Refused))))
    }
}

/// Returns 2,000,000 bytes of file content without a repeating pattern.
pub fn large_content() -> Vec<u8> {
    (0..500_000u32).flat_map(u32::to_be_bytes).collect()
}

#[test]
fn missing_files_are_fetched_in_one_request_and_an_unchanged_tree_in_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let objects_per_request = |content_of_c: &[u8]| {
        let master = FakeFileMaster::new(&[("a", b"1"), ("b", b""), ("c", content_of_c)], NO_FAULT);
        let revision =
            master.remote(dir.path(), u64::MAX).revision("base").expect("named").expect("there");
        revision
            .fetch_files(&["a", "b", "c", "absent", "../a"].map(String::from))
            .expect("fetched");
        master.take_reads().iter().map(|read| read.objects.len()).collect::<Vec<_>>()
    };

    assert_eq!(objects_per_request(b"3"), [1, 1, 1, 3], "commit, root, directory, files");
    assert!(objects_per_request(b"3").is_empty());
    assert_eq!(objects_per_request(b"4"), [1, 1, 1, 1]);
}

/// Each fault corrupts the response of a fake master. Reading a file that does not exist must then
/// fail with the paired message, instead of reporting the file as missing.
#[test]
fn a_wrong_response_is_an_error_rather_than_a_missing_file() {
    // The faults are an error, a missing part, a wrong size and wrong content.
    let faults: [(Fault, &str); 4] = [
        (
            |_, _| Err("no master answered in time".into()),
            "from the masters: no master answered in time",
        ),
        (
            |_, parts| parts.pop().map(drop).ok_or_else(String::new),
            "unexpected response to a file request",
        ),
        (
            |_, parts| {
                parts[0].size += 1;
                Ok(())
            },
            "unexpected response to a file request",
        ),
        (
            |_, parts| {
                parts[0].body[0] ^= 1;
                Ok(())
            },
            "does not match its checksum",
        ),
    ];

    for (fault, expected_message) in faults {
        let dir = tempfile::tempdir().expect("a directory");
        let error = FakeFileMaster::new(&[], fault)
            .remote(dir.path(), u64::MAX)
            .read("base", "absent")
            .expect_err(expected_message);
        assert!(error.to_string().contains(expected_message), "{error}");
    }
}

#[test]
fn the_next_call_resumes_a_broken_transfer_even_with_shorter_parts() {
    let dir = tempfile::tempdir().expect("a directory");
    let content = large_content();
    let fails_after_1_mib = FakeFileMaster::new(&[("a", &content)], |read, _| {
        if read.offset < 1 << 20 { Ok(()) } else { Err("gone".into()) }
    });
    assert!(fails_after_1_mib.remote(dir.path(), u64::MAX).read("base", "a").is_err());

    let slow = FakeFileMaster::new(&[("a", &content)], |_, parts| {
        parts[0].body.truncate(50_000);
        Ok(())
    });
    assert!(slow.remote(dir.path(), u64::MAX).read("base", "a").expect("read") == Some(content));
    assert!(
        slow.take_reads()[1..].iter().all(|read| read.offset >= 1 << 20),
        "only the size is asked for again"
    );
}

/// Several clients share one directory as their cache of the masters' files. The second argument of
/// `remote` is the cache's size limit in bytes.
#[test]
fn calls_share_the_cache_and_do_not_evict_files_in_use() {
    let dir = tempfile::tempdir().expect("a directory");
    let content = large_content();
    let master = FakeFileMaster::new(&[("a", &content), ("b", b"small")], NO_FAULT);
    master.remote(dir.path(), u64::MAX).file("base", "b").expect("fetched");

    // This client allows a cache of zero bytes. It uses the cached file `b` and adds nothing
    // itself.
    let first = master.remote(dir.path(), 0);
    let in_use = first.file("base", "b").expect("fetched").expect("the file exists");

    // Four more clients read the large file at once. Its last part must be fetched only once.
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                assert!(
                    master.remote(dir.path(), 0).read("base", "a").expect("read").as_ref()
                        == Some(&content)
                )
            });
        }
    });

    assert_eq!(
        master
            .take_reads()
            .iter()
            .filter(|read| read.offset + read.length as u64 == 2_000_000)
            .count(),
        1
    );

    // The file `b` is evicted only when the last client is dropped.
    assert!(in_use.exists());
    drop(first);
    assert!(!in_use.exists(), "the last client must shrink the cache to its limit");
}

#[test]
fn a_file_begins_with_a_small_part_and_parts_grow_on_a_fast_link() {
    let dir = tempfile::tempdir().expect("a directory");
    let content = large_content();
    let master = FakeFileMaster::new(&[("a", &content)], NO_FAULT);

    assert!(master.remote(dir.path(), u64::MAX).read("base", "a").expect("read") == Some(content));

    let reads = master
        .take_reads()
        .into_iter()
        .filter(|read| read.objects == [ObjectName::Path("a".into())]);
    let lengths: Vec<usize> = reads.map(|read| read.length).collect();
    assert!(
        lengths[0] < FETCH_PART_BYTES_MAX / 2 && lengths.contains(&FETCH_PART_BYTES_MAX),
        "{lengths:?}"
    );
    assert_eq!(lengths.iter().sum::<usize>(), 2_000_000, "no byte is requested twice");
}

/// A job calls the agent (the minion's main process) over a Unix socket. If the agent dies before
/// responding, the call is repeated only if running it twice is harmless.
#[test]
fn only_idempotent_calls_are_retried_after_the_agent_dies() {
    // The fake agent closes the first connection without a response, and serves the second.
    let call_dying_agent = |function: &str, argument: &str| {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = UnixListener::bind(dir.path().join("agent.sock")).expect("a socket");
        std::thread::spawn(move || {
            for response in [Vec::new(), saltern_wire::encode(&Response::Agent(Ok(true.into())))] {
                let (mut stream, _) = listener.accept().expect("a call");
                stream
                    .read_to_end(&mut Vec::new())
                    .and_then(|_| stream.write_all(&response))
                    .expect("answered");
            }
        });

        let call = Invocation {
            function: function.into(),
            arguments: vec![argument.into()],
            ..Invocation::default()
        };
        SocketMasters::new(dir.path()).call_agent(call)
    };

    // Idempotent calls are retried and succeed.
    for (function, argument) in
        [("mine.get", "*"), ("mine.send", "network.ip_addrs"), ("mine.delete", "a")]
    {
        assert_eq!(call_dying_agent(function, argument), Ok(true.into()), "{function}");
    }

    // Calls that could take effect twice are not retried.
    for (function, argument) in [("mine.send", "cmd.run"), ("mine.update", "")] {
        let error = call_dying_agent(function, argument).expect_err(function);
        assert_eq!(error, RequestError::Interrupted);
        assert!(error.to_string().contains("may or may not have run"));
    }
}
