//! A reason inside a record that is both stored and returned by the API.

use super::{CloudReason, Reason, code};
use crate::refusal::CommandError;
use crate::testing::rewording;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// A [`Reason`] that is stored as its code, and shown as its text.
///
/// MessagePack, in which rows and the messages between masters are encoded, gets the code. JSON is
/// for clients and gets the text. So the state machine must never turn a message into JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message(Stored);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Stored {
    /// Text from the log, or text that a client has received.
    Text(String),
    /// The stored form of any other reason.
    Code(String),
}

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

    /// Returns the text that has arrived in a command, or `None` if the message is a code.
    pub fn as_log_text(&self) -> Option<&str> {
        match &self.0 {
            Stored::Text(text) => Some(text),
            Stored::Code(_) => None,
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

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self(Stored::Text(text))
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Message {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        rewording::mark(out)?;
        self.reason().fmt(out)
    }
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Message {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer).map(Self::from);
        }
        Stored::deserialize(deserializer).map(Self)
    }
}

impl JsonSchema for Message {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        String::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Encoded;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Row(Message);

    impl Encoded for Row {
        const KIND: u8 = 0;
    }

    #[test]
    fn a_row_holds_the_code_and_json_holds_the_text() {
        let row = Row(Reason::Killed { by: "ann".into() }.into());

        let stored = crate::encode(&row);

        assert!(stored.ends_with(br#"{"Killed":{"by":"ann"}}"#));
        assert_eq!(crate::decode::<Row>(&stored).as_ref(), Ok(&row));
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
