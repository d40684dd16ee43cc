//! Distinguishes the PGP messages that an author wrote from those that a minion made a template
//! print.
//!
//! If a master decrypted any message in a grain or mine value, any minion could have it decrypt
//! every ciphertext of the tree. So while a file with the `gpg` renderer is rendered, each message
//! in the files that it reads gets a tag after its BEGIN line. The tag is a keyed hash of the
//! message. It survives imports, macros and quoting, and a minion cannot compute it.

use super::encrypted::{PGP_BEGIN, PGP_END};
use super::{Renderer, RendererInner, TemplateCache};
use crate::tree::Tree;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::{Arc, LazyLock};

/// The random SipHash key for the tags that prove that a PGP message was written in the pillar
/// tree. The key never leaves this process.
static TAG_KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The length in hexadecimal digits of the tag (a keyed hash) that is inserted into each PGP
/// message of the pillar tree.
const TAG_DIGITS: usize = 16;

/// A view of a tree in which each PGP message has a tag, which proves that the message comes from
/// the tree.
struct TaggedTree(Arc<dyn Tree>);

impl Renderer {
    /// Returns a renderer that shares this renderer's minion data, but inserts a tag into each PGP
    /// message that it reads from the tree. The tag proves that the message does not come from a
    /// minion.
    pub(super) fn with_tagged_tree(&self) -> Self {
        let RendererInner {
            tree, host, minion, pillar_of_sls, compiled, guard, is_reaction, ..
        } = &*self.0;
        let compiled = compiled.tagged.get_or_init(|| {
            Arc::new(TemplateCache::new(Arc::new(TaggedTree(compiled.tree.clone()))))
        });
        Self(Arc::new(RendererInner {
            tree: Arc::new(TaggedTree(tree.clone())),
            host: host.clone(),
            minion: minion.clone(),
            pillar_of_sls: pillar_of_sls.clone(),
            compiled: compiled.clone(),
            guard: guard.clone(),
            is_reaction: *is_reaction,
            is_pillar: self.0.is_pillar.clone(),
            warnings: self.warnings().clone(),
        }))
    }
}

/// Returns `source` with a tag (a keyed hash) inserted into each PGP message that does not have a
/// valid one yet.
pub(super) fn tag_messages(source: &str) -> String {
    let mut pieces = source.split(PGP_BEGIN);
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let body = piece
            .split_once(PGP_END)
            .map(|(body, _)| body)
            .filter(|body| strip_valid_tag(body).is_none());
        text.extend([PGP_BEGIN, body.map(tag).unwrap_or_default().as_str(), piece]);
    }
    text
}

/// Verifies the tag (a keyed hash that proves the message's origin) at the start of a PGP message's
/// body, and returns the body without it. Returns `None` if the tag is missing or belongs to
/// another message.
pub(super) fn strip_valid_tag(tagged: &str) -> Option<&str> {
    tagged
        .split_at_checked(TAG_DIGITS)
        .filter(|(prefix, body)| *prefix == tag(body))
        .map(|(_, body)| body)
}

/// Computes the tag of a PGP message's body. The hash covers only the Base64 characters, which
/// neither quoting nor indenting changes.
fn tag(body: &str) -> String {
    let mut content = body.replace("\\n", "").replace("\\r", "");
    content.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '/'));
    format!("{:0TAG_DIGITS$x}", TAG_KEY.hash_one(content))
}

impl Tree for TaggedTree {
    fn environments(&self) -> Vec<String> {
        self.0.environments()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let file = self.0.read(environment, path)?.map(String::from_utf8);
        Ok(file.map(|text| {
            text.map_or_else(|binary| binary.into_bytes(), |text| tag_messages(&text).into_bytes())
        }))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        self.0.list(environment)
    }
}
