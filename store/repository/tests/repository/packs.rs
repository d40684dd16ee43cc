//! Tests of the limits on how far a client's pack may expand. Attacks with whole commits are in
//! `jepsen/src/attack/cost/commits.rs`.

use crate::assert_refused;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use saltern_repository::{RepositoryError, UntrustedPack};
use saltern_wire::{fuzz, keep};
use std::io::Write;

const TREE: u8 = 2;
const BLOB: u8 = 3;
const OFFSET_DELTA: u8 = 6;

/// Encodes `value` as a variable-length integer with seven bits per byte, padded to five bytes.
fn varint(value: u64) -> Vec<u8> {
    (0..5)
        .map(|index| ((value >> (7 * index)) & 0x7f) as u8 | if index < 4 { 0x80 } else { 0 })
        .collect()
}

/// Encodes a pack entry that declares the size `declared_bytes`, which may differ from that of
/// `content`.
fn entry(kind: u8, declared_bytes: u64, content: &[u8]) -> Vec<u8> {
    let mut head = vec![0x80 | (kind << 4) | (declared_bytes & 0x0f) as u8];
    head.extend(varint(declared_bytes >> 4));
    head.extend((kind == OFFSET_DELTA).then_some(1));
    let mut encoder = ZlibEncoder::new(head, Compression::fast());
    encoder.write_all(content).expect("compressed");
    encoder.finish().expect("compressed")
}

/// Encodes a delta entry that only declares the sizes of its base and its result.
fn delta(base_bytes: u64, result_bytes: u64) -> Vec<u8> {
    entry(OFFSET_DELTA, 10, &[varint(base_bytes), varint(result_bytes)].concat())
}

fn pack(entries: &[Vec<u8>]) -> Vec<u8> {
    [&b"PACK\0\0\0\x02"[..], &(entries.len() as u32).to_be_bytes(), &entries.concat()].concat()
}

fn measure(pack: &[u8]) -> Result<u64, RepositoryError> {
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(pack).expect("written");
    UntrustedPack::measure(file).map(|pack| pack.stored_bytes_max())
}

#[test]
fn deltas_count_as_expanded() {
    let pack = pack(&[entry(BLOB, 200_000, &vec![7; 200_000]), delta(200_000, 5_000_000)]);

    assert_eq!(measure(&pack), Ok(pack.len() as u64 + 10 + 5_000_000));
}

#[test]
fn a_pack_that_would_cost_git_too_much_is_refused() {
    assert_refused(
        measure(&pack(&[delta(1, 129 << 20)])),
        "exceeds the limit of 128 MiB; run `git config",
    );
    assert_refused(
        measure(&pack(&[delta(129 << 20, 1)])),
        "exceeds the limit of 128 MiB; run `git config",
    );
    assert_refused(measure(&pack(&vec![delta(1, 100 << 20); 11])), "1024 MiB when decompressed");
    assert_refused(measure(&pack(&[entry(BLOB, 21 << 30, b"")])), "20480 MiB when decompressed");
    assert_refused(measure(&pack(&[entry(TREE, 33 << 20, b"")])), "; split the directory");
    assert_refused(measure(b"PACK\0\0\0\x02\xff\0\0\0"), "push older commits first");
}

#[test]
fn an_object_that_lies_about_its_size_is_refused() {
    assert_refused(measure(&pack(&[entry(BLOB, 1, &vec![0; 200_000])])), "a pack is malformed");
    assert_refused(measure(&pack(&[entry(BLOB, 6, b"hello")])), "a pack is malformed");
}

#[test]
fn fuzz_foreign_pack() {
    keep!("foreign_pack", "two", pack(&[entry(BLOB, 5, b"hello"), delta(5, 9)]));
    fuzz!("foreign_pack", |bytes| measure(bytes).is_ok());
}
