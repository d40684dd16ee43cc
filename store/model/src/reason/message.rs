//! The conversions between a [`Reason`] and the [`Message`] that a record holds.

use super::{CloudReason, Reason, code};
use crate::message::{Message, Stored};
use crate::refusal::CommandError;
use saltern_wire::testing::rewording;
use std::fmt;

impl Message {
    /// Returns the reason. A code that this build does not know becomes text.
    pub fn reason(&self) -> Reason {
        match &self.0 {
            Stored::Text(text) => Reason::Text(text.clone()),
            Stored::Code(stored) => {
                code::read(stored).unwrap_or_else(|| Reason::Text(stored.clone()))
            }
        }
    }

    /// Cuts text to `len_max` characters. In a code that is longer than that, it cuts each value to
    /// `len_max` bytes and each list to a few items.
    pub fn shortened(self, len_max: usize) -> Self {
        match &self.0 {
            Stored::Text(text) => Self(Stored::Text(text.chars().take(len_max).collect())),
            Stored::Code(stored) if stored.len() <= len_max => self,
            Stored::Code(_) => Self(Stored::Code(code::shorten(&self.reason(), len_max))),
        }
    }
}

impl From<Reason> for Message {
    fn from(reason: Reason) -> Self {
        if let Reason::Text(text) = reason {
            return Self(Stored::Text(text));
        }
        Self(Stored::Code(code::write(&reason)))
    }
}

impl From<CloudReason> for Message {
    fn from(reason: CloudReason) -> Self {
        Reason::Cloud(reason).into()
    }
}

impl From<CommandError> for Message {
    fn from(refusal: CommandError) -> Self {
        Reason::Refused(refusal).into()
    }
}

impl fmt::Display for Message {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        rewording::mark(out)?;
        self.reason().fmt(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::codec::Encoded;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Row(Message);

    impl Encoded for Row {
        const KIND: u8 = 0;
    }

    #[test]
    fn a_row_holds_the_code_and_json_holds_the_text() {
        let row = Row(Reason::Killed { by: "ann".into() }.into());

        let stored = saltern_wire::encode(&row);

        assert!(stored.ends_with(br#"{"Killed":{"by":"ann"}}"#));
        assert_eq!(saltern_wire::decode::<Row>(&stored).as_ref(), Ok(&row));
        assert_eq!(serde_json::json!(row), "ann killed it");
    }

    #[test]
    fn a_shortened_code_can_still_be_shown() {
        let task = ("web-1".parse().expect("an id"), Reason::Text("ä".repeat(5000)));
        let failure = CloudReason::OperationFailed { errors: vec![], tasks: vec![task; 1000] };

        let text = Message::from(failure).shortened(301).to_string();

        assert_eq!(text, vec![format!("web-1: {}", "ä".repeat(150)); 16].join("\n"));
    }

    #[test]
    fn an_unknown_code_is_shown_as_it_is_stored() {
        let code = r#"{"OfALaterRelease":{"count":3}}"#;
        assert_eq!(Message(Stored::Code(code.into())).to_string(), code);
    }
}
