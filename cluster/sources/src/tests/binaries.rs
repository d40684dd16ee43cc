//! Tests of uploading and removing minion binaries.

use super::{Fixture, operator, pusher_with};
use crate::binaries::{receive, remove};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Grant;
use saltern_model::binary::BinaryRecord;
use saltern_repository::View;
use saltern_wire::RequestId;
use saltern_wire::binary::{Architecture, BinaryId, FILE_NAME};
use saltern_wire::files::TreeKind;
use std::sync::Arc;

/// Returns the ELF header of an executable for x86-64, followed by some content.
fn executable() -> Vec<u8> {
    let mut content = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x3e\0".to_vec();
    content.resize(200_000, 7);
    content
}

/// Uploads `sent` as an admin, under the SHA-256 of `announced`.
async fn upload(
    fixture: &Fixture,
    announced: &[u8],
    sent: &[u8],
) -> Result<BinaryRecord, ApiError> {
    let id = BinaryId::of(announced).unwrap();
    receive(&fixture.sources, &pusher_with(Grant::admin()), id, "version 2", sent).await
}

#[tokio::test]
async fn an_uploaded_binary_is_stored_once_however_often_it_is_sent() {
    let fixture = Fixture::start().await;
    let content = executable();

    let first = upload(&fixture, &content, &content).await.unwrap();
    let second = upload(&fixture, &content, &content).await.unwrap();

    assert_eq!(first.commit, second.commit);
    assert_eq!(second.architecture, Architecture::X86_64);
    assert_eq!(second.description, "version 2");
    assert_eq!(fixture.sources.consensus().tables().binaries(), [second]);

    let repository = Arc::clone(fixture.cluster.files.repository(TreeKind::Binaries));
    let stored = View::open(repository, first.commit).unwrap().read(FILE_NAME).unwrap();
    assert!(stored == Some(content), "the stored binary differs");
}

#[tokio::test]
async fn a_truncated_upload_or_a_script_is_refused() {
    let fixture = Fixture::start().await;
    let content = executable();
    let script = b"#!/bin/sh\n".repeat(9);

    let truncated = upload(&fixture, &content, &content[..100_000]).await.unwrap_err();
    let not_executable = upload(&fixture, &script, &script).await.unwrap_err();

    assert!(truncated.message.contains("it was changed or cut off on the way"), "{truncated:?}");
    assert!(not_executable.message.contains("not a 64-bit Linux executable"));
    assert_eq!(fixture.sources.consensus().tables().binaries(), []);
}

#[tokio::test]
async fn no_push_permission_allows_an_upload() {
    let fixture = Fixture::start().await;
    let content = executable();
    let id = BinaryId::of(content.as_slice()).unwrap();
    let pusher = operator("+binaries/*");

    let refusal = receive(&fixture.sources, &pusher, id, "", content.as_slice()).await;

    assert_eq!(refusal.unwrap_err().code, ApiErrorCode::Forbidden);
    assert!(pusher.grant.check().is_err());
}

#[tokio::test]
async fn a_retried_removal_succeeds_but_a_second_one_finds_nothing() {
    let fixture = Fixture::start().await;
    let content = executable();
    let id = upload(&fixture, &content, &content).await.unwrap().sha256;
    let remove_with = |request: u8| {
        let actor = pusher_with(Grant::admin()).actor;
        remove(&fixture.sources, actor, id.clone(), RequestId::from_bytes([request; 16]))
    };

    remove_with(1).await.unwrap();
    remove_with(1).await.unwrap();

    assert_eq!(remove_with(2).await.unwrap_err().code, ApiErrorCode::NotFound);

    // Neither retry removes a later upload.
    upload(&fixture, &content, &content).await.unwrap();
    remove_with(1).await.unwrap();
    assert_eq!(remove_with(2).await.unwrap_err().code, ApiErrorCode::NotFound);
    assert_eq!(fixture.sources.consensus().tables().binaries().len(), 1);
}
