//! The lines of git's protocol, version 0 (gitprotocol-pack(5)): four hexadecimal digits of length, then the data.

use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;

/// Ends a list of lines.
pub(super) const FLUSH: &[u8] = b"0000";

/// Most refs in one push.
const UPDATES_MAX: usize = 256;

/// Longest name of a ref, in bytes, and longest reason for refusing one, in characters.
const TEXT_MAX: usize = 500;

/// Data of one line of a side band, in bytes.
const BAND_BYTES_MAX: usize = 65_515;

const ABSENT: ObjectId = ObjectId([0; 20]);

/// What a push asks for one ref.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Its whole name.
    pub reference: String,
    /// Where the client believes that it stands.
    pub old: Option<ObjectId>,
    /// Where it is to stand; `None` deletes it.
    pub new: Option<ObjectId>,
}

/// What stands before the pack of a push.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Commands {
    /// The refs.
    pub updates: Vec<Update>,
    /// Whether the client shows messages.
    pub has_side_band: bool,
    /// Whether the client lacks a part of its history.
    pub is_shallow: bool,
}

impl Commands {
    /// Reads the beginning of a request, and gives the bytes behind it.
    pub fn parse(mut bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut commands = Self::default();
        while commands.updates.len() <= UPDATES_MAX {
            if let Some(rest) = bytes.strip_prefix(FLUSH) {
                return Some((commands, rest));
            }
            let length = usize::from_str_radix(std::str::from_utf8(bytes.get(..4)?).ok()?, 16).ok()?;
            commands.take(std::str::from_utf8(bytes.get(4..length)?).ok()?.trim_end_matches('\n'))?;
            bytes = &bytes[length..];
        }
        None
    }

    fn take(&mut self, line: &str) -> Option<()> {
        let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
        self.has_side_band |= capabilities.split(' ').any(|word| word == "side-band-64k");
        let id = |text: &str| text.parse().ok().map(|id| (id != ABSENT).then_some(id));
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["shallow", _] => self.is_shallow = true,
            [old, new, name] if name.len() <= TEXT_MAX && !name.contains(char::is_control) => {
                self.updates.push(Update { reference: name.into(), old: id(old)?, new: id(new)? });
            }
            _ => return None,
        }
        Some(())
    }

    /// The answer. For each update, `outcomes` has the text that git shows as `remote:` lines.
    pub fn report(&self, outcomes: &[Result<String, String>]) -> Vec<u8> {
        let (mut status, mut messages) = (line(b"unpack ok\n"), String::new());
        for (Update { reference, .. }, outcome) in self.updates.iter().zip(outcomes) {
            let verdict = match outcome {
                Ok(_) => format!("ok {reference}\n"),
                Err(_) if self.has_side_band => format!("ng {reference} see above\n"),
                Err(why) => format!("ng {reference} {:.TEXT_MAX$}\n", why.replace(char::is_control, " ")),
            };
            status.extend(line(verdict.as_bytes()));
            let (prefix, text) = outcome.as_ref().map_or_else(|why| ("error: ", why), |text| ("", text));
            messages.extend(text.lines().map(|text| format!("{prefix}{}\n", text.replace(char::is_control, " "))));
        }
        status.extend(FLUSH);
        if self.has_side_band {
            [band(2, messages.as_bytes()), band(1, &status), FLUSH.into()].concat()
        } else {
            status
        }
    }
}

pub(super) fn line(data: &[u8]) -> Vec<u8> {
    [format!("{:04x}", data.len() + 4).as_bytes(), data].concat()
}

fn band(number: u8, data: &[u8]) -> Vec<u8> {
    data.chunks(BAND_BYTES_MAX).flat_map(|part| line(&[&[number], part].concat())).collect()
}

/// Tells a client that wants to push where the branches stand.
pub(super) fn advertise(branches: &BTreeMap<String, ObjectId>) -> Vec<u8> {
    let mut refs = branches.iter().map(|(name, id)| format!("{id} refs/heads/{name}"));
    let first = refs.next().unwrap_or_else(|| format!("{ABSENT} capabilities^{{}}"));
    let first = format!("{first}\0report-status delete-refs side-band-64k ofs-delta object-format=sha1");
    let lines = std::iter::once(first).chain(refs).flat_map(|text| line(format!("{text}\n").as_bytes()));
    lines.chain(FLUSH.iter().copied()).collect()
}
