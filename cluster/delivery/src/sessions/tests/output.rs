//! Tests that a master takes live output from a minion only as it has requested it.

use super::*;
use saltern_wire::live::{OutputChunk, OutputPage, OutputRequest, OutputSource, PAGE_BYTES_MAX};

fn page(text: &str) -> OutputPage {
    let chunk = OutputChunk { offset: 0, source: OutputSource::Stdout, text: text.into() };
    OutputPage { chunks: vec![chunk], end: None }
}

#[tokio::test(start_paused = true)]
async fn only_a_requested_page_of_a_valid_size_reaches_its_reader() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let (mut other, _) = cluster.join(0, "web-2").await;
    let jid = cluster.submit(0, "web-1", 60_000).await;
    let master = &cluster.masters[0];
    let ordinal = master.consensus.replica().tables().progress(&jid).expect("readable")[0].0;
    let request = OutputRequest { jid, offset: 0 };

    for (text, is_accepted) in [("hello\n".to_owned(), true), ("x".repeat(PAGE_BYTES_MAX), false)] {
        let respond = async {
            let is_request = |message| (message == ToMinion::ReadOutput(request)).then_some(());
            minion.wait_for(is_request).await;

            // Neither a second reader nor another minion can interfere.
            assert_eq!(master.sessions.read_output(ordinal, request).await, None);
            other.send(ToMaster::Output(page("forged\n"))).await;
            other.ping().await;
            minion.send(ToMaster::Output(page(&text))).await;
        };

        let (read, ()) = tokio::join!(master.sessions.read_output(ordinal, request), respond);
        assert_eq!(read, is_accepted.then(|| page(&text)));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    let counts = master.sessions.output_counts();
    assert_eq!((counts.accepted_bytes, counts.rejected_pages), (6, 3));
}
