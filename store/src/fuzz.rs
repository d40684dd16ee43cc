//! Fuzz targets for everything that the store reads from disk or receives from another master.
//!
//! A checksum rejects nearly every mutation. Each target therefore also gets its input with a valid
//! checksum, because the decoder behind the checksum must be safe by itself. Any accepted value
//! must be unchanged after it is encoded and decoded again.

use crate::command::Proposal;
use crate::kv::memory::MemoryEngine;
use crate::kv::{Direction, Engine, InstanceKind, KeyRange, Table};
use crate::mark::{self, MarkRow, SLOT_BYTES};
use crate::snapshot::{FileEntry, Manifest};
use crate::tables::Position;
use crate::{frame, log, table};
use saltern_wire::codec::Encoded;
use std::ops::ControlFlow;
use std::path::Path;

/// The number of rows from each table that seed the fuzz corpus.
const ROWS_PER_TABLE: usize = 2;

fn fixture(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns whether `bytes` decode as a `T`. If they do, asserts that the value survives a round
/// trip through the encoder.
fn decodes_and_round_trips<T: Encoded>(bytes: &[u8]) -> bool {
    let Ok(value) = saltern_wire::decode::<T>(bytes) else { return false };
    let once = saltern_wire::encode(&value);
    let again = saltern_wire::decode::<T>(&once).expect("what was encoded is decoded");
    assert_eq!(saltern_wire::encode(&again), once);
    true
}

#[test]
fn fuzz_frame() {
    saltern_wire::keep!("frame", "entry", frame::seal(b"entry"));
    saltern_wire::keep!("frame", "empty", frame::seal(b""));

    saltern_wire::fuzz!("frame", |bytes: &[u8]| {
        assert_eq!(frame::open(&frame::seal(bytes)), Ok(bytes));
        let opened = frame::open(bytes);
        if let Ok(body) = opened {
            assert_eq!(frame::seal(body), bytes);
        }
        opened.is_ok()
    });
}

#[test]
fn fuzz_log_record() {
    let names = [
        "job_open",
        "job_record",
        "key_accept",
        "master_bootstrap",
        "minion_facts",
        "mine_report",
        "settings_set",
    ];

    for name in names {
        saltern_wire::keep!("log_record", name, fixture(&format!("proposal-1-{name}.bin")));
    }

    saltern_wire::fuzz!("log_record", |bytes: &[u8]| {
        // The log's two internal records, its generation and its purge position, are parsed by
        // length alone.
        assert_eq!(log::parse_generation(bytes).is_ok(), bytes.len() == 8);
        assert_eq!(log::decode_purge_point(bytes).is_ok(), bytes.len() >= 8);
        decodes_and_round_trips::<Proposal>(bytes)
    });
}

/// Encodes a row as fuzz input: the table's index, the key's length, the key and the row. Returns
/// `None` if the key is too long or the table is not part of the replicated state.
fn row_input(table: Table, key: &[u8], row: &[u8]) -> Option<Vec<u8>> {
    let table_index =
        u8::try_from(Table::OF_STATE.iter().position(|candidate| *candidate == table)?).ok()?;
    Some([&[table_index, u8::try_from(key.len()).ok()?], key, row].concat())
}

/// Splits fuzz input into a table, a key and a row. Returns `None` if the input is too short or
/// names no table.
fn split_row(input: &[u8]) -> Option<(Table, &[u8], &[u8])> {
    let (&[table_index, len], rest) = input.split_first_chunk::<2>()?;
    let (key, row) = rest.split_at_checked(usize::from(len))?;
    Some((*Table::OF_STATE.get(usize::from(table_index))?, key, row))
}

/// Fuzzes the decoders of the replicated state's rows. An input encodes a table, a key and a row.
/// The seeds come from a stored checkpoint (the fixture), and `keep!` offers them to the corpus.
#[test]
fn fuzz_state_row() {
    let disk = MemoryEngine::new();
    let dir = Path::new("state");
    disk.append_file(&dir.join("tables"), &fixture("state-1.bin")).expect("in memory");

    let kv = disk.open_read_only(dir, InstanceKind::State).expect("a fixture");
    for state_table in Table::OF_STATE {
        let rows = kv
            .scan(state_table, &KeyRange::all(), Direction::Forward, usize::MAX)
            .expect("in memory");

        // Seed the corpus with small rows, which exercise the decoder as well as large ones.
        let small = rows.iter().filter(|(_, row)| row.len() < 8192).take(ROWS_PER_TABLE);
        for (number, (key, row)) in small.enumerate() {
            let input = row_input(state_table, key, row).expect("a short key");
            saltern_wire::keep!("state_row", &format!("{}-{number}", state_table.name()), input);
        }

        // Every row of the fixture must pass the check.
        let checked = kv.verify(state_table, &mut |key, row| {
            table::check(state_table, key, row)
                .unwrap_or_else(|error| panic!("{}: {error}", state_table.name()));
            ControlFlow::Continue(())
        });
        checked.expect("in memory");
    }

    saltern_wire::fuzz!("state_row", |input: &[u8]| {
        split_row(input)
            .is_some_and(|(state_table, key, row)| table::check(state_table, key, row).is_ok())
    });
}

/// Fuzzes the decoder of the durable mark, the file that records how far the Raft log was synced.
/// The file has slots of a fixed size, each with a checksum, a length and a record.
///
/// `seal` adds the checksum and `open` verifies it. The fuzz target returns whether the input was
/// accepted.
#[test]
fn fuzz_durable_mark() {
    let row = |generation| MarkRow {
        generation,
        vote: Some(vec![7; 40]),
        last: Some((90_210, 0xdead_beef)),
        purged: Some(88_000),
        committed: Some(vec![9; 50]),
    };

    saltern_wire::keep!("durable_mark", "full", saltern_wire::encode(&row(31_000)));
    saltern_wire::keep!("durable_mark", "empty", saltern_wire::encode(&MarkRow::default()));

    saltern_wire::fuzz!("durable_mark", |record: &[u8]| {
        // Used as a whole mark file, the input has no valid checksum and must be rejected.
        let mut file = record.to_vec();
        file.resize(mark::FILE_BYTES, 0);
        assert!(mark::decode(Path::new("mark"), &file).is_err());
        // Now put the input into a slot with a valid checksum. First its own first two bytes serve
        // as the length, and then the correct length is put in front.
        let open_as_slot = |mut body: Vec<u8>| {
            // The 5 bytes are the version and checksum that `frame::seal` puts in front.
            body.resize(SLOT_BYTES - 5, 0);
            MarkRow::open(&frame::seal(&body))
        };
        drop(open_as_slot(record.to_vec()));
        let Ok(len) = u16::try_from(record.len()) else { return false };
        let Ok(decoded) = open_as_slot([&len.to_be_bytes(), record].concat()) else { return false };

        // A record that was accepted must survive a round trip.
        match decoded.seal() {
            Ok(slot) => assert_eq!(MarkRow::open(&slot), Ok(decoded)),
            // The canonical encoding may be longer than the input. If it does not fit a slot, it
            // must be refused, not truncated.
            Err(cause) => assert!(cause.contains("too large for the file"), "{cause}"),
        }
        true
    });
}

/// Fuzzes the decoder of a snapshot's manifest, which lists its files and its position in the Raft
/// log. `frame::seal` adds a valid checksum. Results are dropped where decoding only must not
/// panic.
#[test]
fn fuzz_snapshot_manifest() {
    let file = |name: &str| FileEntry { name: name.into(), len: 4096, digest: [7; 32] };
    let position_at = |applied, membership| Position {
        applied,
        position: Some(vec![1; 30]),
        membership,
        chain: None,
    };

    // Seed the corpus with manifests of one file and of four files.
    let one = Manifest::new(position_at(42, None), vec![file("000017.sst")]);
    let files =
        vec![file("CURRENT"), file("MANIFEST-000005"), file("000017.sst"), file("OPTIONS-000009")];
    let four = Manifest::new(position_at(9000, Some(vec![2; 90])), files);
    saltern_wire::keep!("snapshot_manifest", "one", saltern_wire::encode(&one));
    saltern_wire::keep!("snapshot_manifest", "four", saltern_wire::encode(&four));

    saltern_wire::fuzz!("snapshot_manifest", |body: &[u8]| {
        drop(Manifest::decode(body));
        // A peer can send a manifest with any checksum and any id, so also decode the input with a
        // matching id.
        if let Ok(claimed) = saltern_wire::decode::<Manifest>(body) {
            let claimed_position = Position {
                applied: claimed.applied,
                position: None,
                membership: None,
                chain: claimed.chain,
            };
            drop(Manifest::decode(&Manifest::new(claimed_position, claimed.files).encode()));
        }

        // An accepted manifest has only plain file names, and survives a round trip.
        let Ok(manifest) = Manifest::decode(&frame::seal(body)) else { return false };
        assert!(manifest.files.iter().all(|file| Path::new(&file.name).components().count() == 1));
        assert_eq!(Manifest::decode(&manifest.encode()).expect("its own bytes"), manifest);
        true
    });
}
