//! Tests that an archive reads back as it was written, in chunks of any size, and that any
//! corruption is detected at the right position.

use super::*;
use saltern_wire::crypto::Identity;

fn identity(byte: u8) -> Identity {
    Identity::from_seed([byte; 32])
}

fn head() -> ArchiveHead {
    ArchiveHead {
        format: FORMAT,
        version: "0.1.0".into(),
        cluster: ClusterId::from_bytes([5; 16]),
        generation: 3,
        ca: identity(1).public_key(),
        revision: LogIndex(77),
        time: LogicalTime::from_unix_micros(1_795_392_390_000_000),
        by: MasterId(2),
        members: vec![ArchiveMember {
            id: MasterId(2),
            name: "m2".into(),
            region: "eu".into(),
            zone: "a".into(),
        }],
    }
}

/// Returns the certificate of master 2. Its key is `identity(2)`, and the CA's key is
/// `identity(1)`.
fn certificate() -> Signed<Certificate> {
    let public_key = identity(2).public_key();
    let certificate = Certificate {
        cluster: head().cluster,
        master: MasterId(2),
        name: "m2".into(),
        public_key,
        generation: 3,
    };
    Signed::new(&certificate, &identity(1))
}

/// Builds a signed archive. Each entry of `rows` gives a table name, a number of rows and the
/// length of each value in bytes.
fn archive(rows: &[(&'static str, usize, usize)]) -> Vec<u8> {
    let (mut writer, mut bytes) = Writer::new(&head());
    for (table, count, len) in rows {
        for row in 0..*count {
            bytes.extend(
                writer.add_row(table, &row.to_be_bytes(), &vec![7; *len]).unwrap_or_default(),
            );
        }
    }

    let counts = BTreeMap::from([("jobs".to_owned(), 3)]);
    bytes.extend(writer.finish(counts, certificate(), |seal| Signed::new(seal, &identity(2))));
    bytes
}

/// Builds an archive of four sections: the head, three rows of `keys`, two rows of `jobs`, and the
/// end.
fn small_archive() -> Vec<u8> {
    archive(&[("keys", 3, 10), ("jobs", 2, 5)])
}

/// Reads and verifies an archive, pushing `chunk_len` bytes at a time.
fn read(
    bytes: &[u8],
    chunk_len: usize,
) -> Result<(Vec<ArchiveSection>, VerifiedArchive), ArchiveError> {
    let mut reader = Reader::new();
    let mut sections = Vec::new();
    for chunk in bytes.chunks(chunk_len) {
        sections.extend(reader.push(chunk)?);
    }
    Ok((sections, reader.finish()?))
}

/// Reads a backup archive of four sections: the head, three rows of `keys`, two rows of `jobs`, and
/// the end. The second argument of `read` is the size of the chunks that the reader is fed.
#[test]
fn an_archive_reads_back_unchanged_in_chunks_of_any_size() {
    let bytes = small_archive();
    let (sections, verified) = read(&bytes, bytes.len()).expect("an intact archive");

    assert_eq!(
        (verified.bytes, verified.sections, verified.written_by.as_str()),
        (bytes.len() as u64, 4, "m2")
    );
    assert_eq!(verified.head, head());
    assert_eq!(verified.end.rows, BTreeMap::from([("jobs".into(), 2), ("keys".into(), 3)]));
    let [
        ArchiveSection::Head(_),
        ArchiveSection::Rows { table, rows },
        ArchiveSection::Rows { .. },
        ArchiveSection::End(_),
    ] = sections.as_slice()
    else {
        panic!("{sections:?}")
    };

    assert_eq!(
        (table.as_str(), rows.len(), rows[1].0.as_slice()),
        ("keys", 3, 1usize.to_be_bytes().as_slice())
    );

    for chunk_len in 1..80 {
        assert_eq!(
            read(&bytes, chunk_len).expect("the archive is readable in chunks").0,
            sections,
            "in pieces of {chunk_len}"
        );
    }
}

#[test]
fn rows_are_grouped_into_sections_of_bounded_size() {
    let bytes = archive(&[("returns", 30, 100_000)]);
    let (sections, verified) = read(&bytes, 64 * 1024).expect("an intact archive");
    assert!(verified.sections > 8, "{} sections", verified.sections);

    let max_rows_per_section = sections
        .iter()
        .map(|section| if let ArchiveSection::Rows { rows, .. } = section { rows.len() } else { 0 })
        .max();
    assert_eq!(max_rows_per_section, Some(3));
}

#[test]
fn every_flipped_bit_is_reported_in_its_own_section() {
    let bytes = small_archive();
    for bit in 0..bytes.len() * 8 {
        let mut corrupted = bytes.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);

        let at = (bit / 8) as u64;
        match read(&corrupted, bytes.len()) {
            Err(ArchiveError::NotAnArchive) => assert!(at < 16),
            Err(ArchiveError::Corrupt { place, .. }) => {
                assert!(place.bytes.contains(&at), "byte {at}: {place}")
            }
            other => panic!("byte {at}: {other:?}"),
        }
    }
}

#[test]
fn truncation_and_trailing_bytes_give_different_errors() {
    let bytes = small_archive();
    for len in 0..bytes.len() {
        match read(&bytes[..len], 100) {
            Err(ArchiveError::NotAnArchive) => assert!(len < 16),
            Err(ArchiveError::Truncated { at, .. }) => assert_eq!(at, len as u64),
            other => panic!("{len} bytes: {other:?}"),
        }
    }

    let longer = [bytes.as_slice(), b"x"].concat();
    assert_eq!(
        read(&longer, 9).err(),
        Some(ArchiveError::TrailingBytes { at: bytes.len() as u64 })
    );
}

/// Checks that a backup archive is reported as corrupt at its second section (number 1) if that
/// section is removed or moved.
#[test]
fn a_missing_or_moved_section_is_detected() {
    let bytes = small_archive();

    // Find the byte ranges of the first three sections. Bytes 12 to 15 of a section's header hold
    // the length of its body.
    let section_range = |from: usize| {
        let len =
            u32::from_be_bytes(bytes[from + 12..from + 16].try_into().expect("4 bytes")) as usize;
        from..from + HEADER_BYTES + len + SUM_BYTES
    };
    let first = section_range(MAGIC.len());
    let second = section_range(first.end);
    let third = section_range(second.end);

    // Drop the second section in one copy, and swap it with the third in another.
    let without = [&bytes[..second.start], &bytes[second.end..]].concat();

    let swapped = [
        &bytes[..second.start],
        &bytes[third.clone()],
        &bytes[second.clone()],
        &bytes[third.end..],
    ]
    .concat();

    for corrupted in [without, swapped] {
        let Err(ArchiveError::Corrupt { place, .. }) = read(&corrupted, 50) else {
            panic!("the corrupted archive was not reported as corrupt")
        };
        assert_eq!(place.section, 1);
    }
}

#[test]
fn an_archive_must_be_signed_by_the_master_that_it_names() {
    // The arguments are key seeds. The valid ones are 1 for the CA and 2 for the signer.
    let read_signed_by =
        |ca: u8, signer: u8| {
            let (writer, mut bytes) =
                Writer::new(&ArchiveHead { ca: identity(ca).public_key(), ..head() });
            bytes.extend(writer.finish(BTreeMap::new(), certificate(), |seal| {
                Signed::new(seal, &identity(signer))
            }));
            read(&bytes, 99).map(drop)
        };

    assert_eq!(read_signed_by(1, 2), Ok(()));
    assert!(matches!(read_signed_by(1, 9), Err(ArchiveError::Seal(_))), "another key signed");
    assert!(matches!(read_signed_by(9, 2), Err(ArchiveError::Seal(_))), "another CA");

    // Master 2 signs an archive whose head names master 3.
    let (writer, mut bytes) = Writer::new(&ArchiveHead { by: MasterId(3), ..head() });
    bytes.extend(
        writer.finish(BTreeMap::new(), certificate(), |seal| Signed::new(seal, &identity(2))),
    );
    assert!(
        matches!(read(&bytes, 99), Err(ArchiveError::Seal(_))),
        "in the name of another master"
    );
}

#[test]
fn a_newer_format_is_reported_as_newer() {
    let (writer, mut bytes) = Writer::new(&ArchiveHead { format: FORMAT + 1, ..head() });
    bytes.extend(
        writer.finish(BTreeMap::new(), certificate(), |seal| Signed::new(seal, &identity(2))),
    );
    assert_eq!(read(&bytes, 99).err(), Some(ArchiveError::Newer { found: FORMAT + 1 }));
}

#[test]
fn an_archive_of_the_first_format_stays_readable() {
    let frozen: &[u8] = include_bytes!("../../tests/corpus/archive/small");
    assert_eq!(read(frozen, 33).expect("whole").0, read(&small_archive(), 33).expect("whole").0);
}

#[test]
fn fuzz_archive() {
    saltern_wire::keep!("archive", "small", small_archive());
    saltern_wire::keep!("archive", "empty", archive(&[]));

    saltern_wire::fuzz!("archive", |bytes: &[u8]| {
        let mut reader = Reader::new();
        let mut section_count = 0;
        for chunk in bytes.chunks(1000) {
            match reader.push(chunk) {
                Ok(parts) => section_count += parts.len(),
                Err(_) => return false,
            }
        }
        let is_valid = reader.finish().is_ok();
        assert!(!is_valid || section_count >= 2, "an archive has a head and an end");
        is_valid
    });
}
