//! A reason inside a record that is both stored and returned by the API.
//!
//! Reasons refer to the types of those records. So this module has only the container, and
//! [`crate::reason`] fills it and makes its text.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A [reason](crate::reason::Reason) that is stored as its code, and shown as its text.
///
/// MessagePack, in which rows and the messages between masters are encoded, gets the code. JSON is
/// for clients and gets the text. So the state machine must never turn a message into JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message(pub(crate) Stored);

/// The content of a [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stored {
    /// Text from the log, or text that a client has received.
    Text(String),
    /// The stored form of any other reason.
    Code(String),
}

impl Message {
    /// Returns the text that has arrived in a command, or `None` if the message is a code.
    pub fn as_log_text(&self) -> Option<&str> {
        match &self.0 {
            Stored::Text(text) => Some(text),
            Stored::Code(_) => None,
        }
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
