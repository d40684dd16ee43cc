//! A bounded buffer for a command's output. It retains the beginning and the end, and counts the
//! bytes dropped in between.

use crate::python::Encoding;
use std::collections::VecDeque;

/// A buffer that retains the first `limit / 2` and the last `limit / 2` bytes of a stream. Writing
/// never fails and never grows it beyond the limit.
#[derive(Debug)]
pub struct OutputBuffer {
    /// The capacity of each of `head` and `tail`, in bytes.
    half: usize,
    head: Vec<u8>,
    tail: VecDeque<u8>,
    /// The number of bytes dropped between `head` and `tail`.
    dropped: u64,
    limit: usize,
}

impl OutputBuffer {
    /// Creates an empty buffer that retains up to `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self { half: limit / 2, head: Vec::new(), tail: VecDeque::new(), dropped: 0, limit }
    }

    /// Appends the next bytes of the stream.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        let head_len = self.half.saturating_sub(self.head.len()).min(bytes.len());
        let (first, rest) = bytes.split_at(head_len);
        self.head.extend_from_slice(first);

        // Only the last `half` bytes of the remainder can fit into the tail. They push out older
        // bytes.
        let skip = rest.len().saturating_sub(self.half);
        self.dropped += skip as u64;
        let rest = &rest[skip..];
        let overflow = (self.tail.len() + rest.len()).saturating_sub(self.half);
        self.dropped += overflow as u64;
        self.tail.drain(..overflow);
        self.tail.extend(rest);
    }

    /// Returns the number of bytes that the buffer holds.
    pub(crate) fn retained(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    /// Returns the first bytes, the number of bytes that were dropped after them, and the last
    /// bytes.
    pub fn into_parts(self) -> (Vec<u8>, u64, Vec<u8>) {
        (self.head, self.dropped, self.tail.into())
    }

    /// Returns the retained text, decoded from `encoding` or else from UTF-8. A notice marks where
    /// bytes were dropped. Invalid bytes become replacement characters.
    pub(crate) fn into_text(self, encoding: Option<Encoding>) -> String {
        let decode = |bytes: &[u8]| {
            let is_utf8 = |encoding: &Encoding| matches!(encoding, Encoding::Utf8 { .. });
            let other = encoding.filter(|encoding| !is_utf8(encoding));
            other
                .and_then(|encoding| encoding.decode(bytes))
                .unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
        };

        let tail: Vec<u8> = self.tail.into();
        if self.dropped == 0 {
            let mut bytes = self.head;
            bytes.extend_from_slice(&tail);
            decode(&bytes)
        } else {
            // Drop the partial lines on both sides of the gap. Secrets are masked line by line, so
            // part of a secret would go unnoticed. Only an overlong line is left cut in two.
            let if_short = |at: Option<usize>| at.filter(|bytes| *bytes < self.half / 2);
            let end = self.head.len()
                - if_short(self.head.iter().rev().position(|byte| *byte == b'\n')).unwrap_or(0);
            let start =
                if_short(tail.iter().position(|byte| *byte == b'\n')).map_or(0, |at| at + 1);
            format!(
                "{}\n[… {} bytes of output omitted because output_bytes_max is {} …]\n{}",
                decode(&self.head[..end]),
                self.dropped + (self.head.len() - end + start) as u64,
                self.limit,
                decode(&tail[start..])
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_within_the_limit_is_complete() {
        let mut output = OutputBuffer::new(10);
        for piece in ["abc", "defg", "hi\n"] {
            output.feed(piece.as_bytes());
        }
        assert_eq!(output.into_text(None), "abcdefghi\n");
    }

    #[test]
    fn dropped_bytes_are_counted_and_both_ends_are_retained() {
        for chunk_len in [1, 3, 7, 1000] {
            let all: Vec<u8> = (0..1000).map(|at| b'a' + (at % 26) as u8).collect();
            let mut output = OutputBuffer::new(100);
            all.chunks(chunk_len).for_each(|chunk| output.feed(chunk));
            let text = output.into_text(None);
            assert!(text.contains("900 bytes of output omitted") && text.contains("100"), "{text}");
            assert!(text.starts_with(&String::from_utf8_lossy(&all[..50]).into_owned()));
            assert!(text.ends_with(&String::from_utf8_lossy(&all[950..]).into_owned()));
        }
    }
}
