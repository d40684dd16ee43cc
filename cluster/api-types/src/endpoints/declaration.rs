//! What the declaration of an endpoint consists of, and the macro that writes one.

use super::call::Call;
use crate::Answer;
use saltern_wire::{LogIndex, Value};
use serde::Serialize;
use std::fmt;
use std::marker::PhantomData;

/// One operation of the API. A value of the type holds the parameter in its path, if there is one.
pub trait Endpoint: Sized {
    /// The HTTP method.
    const METHOD: Method;
    /// The pattern of the path, such as `/v1/jobs/{jid}`.
    const PATH: &'static str;
    /// The method and the pattern of the path, such as `GET /v1/jobs/{jid}`.
    const ROUTE: &'static str;
    /// The endpoint's comment, which is one sentence.
    const COMMENT: &'static str;

    /// [`PathParameter`] if the path has a parameter, and otherwise `()`.
    type Parameter;
    /// The query parameters, or `()`.
    type Query;
    /// The request's JSON body, [`Upload`] or `()`.
    type Body;
    /// The response, in one of the forms that implement [`ResponseForm`].
    type Response: ResponseForm;

    /// Returns the path, with its parameter filled in and percent-encoded.
    fn path(&self) -> String;

    /// Returns the call with the query parameters `query`.
    fn query(self, query: &Self::Query) -> Call<Self::Response>
    where
        Self::Query: Serialize,
        Self::Body: NoJsonBody,
    {
        Call::new(Self::METHOD, self.path()).with_query(query)
    }

    /// Returns the call with the JSON body `body`.
    fn body(self, body: &Self::Body) -> Call<Self::Response>
    where
        Self::Query: Default,
        Self::Body: Serialize,
    {
        Call::new(Self::METHOD, self.path()).with_body(body)
    }

    /// Returns the call with the query parameters `query` and the JSON body `body`.
    fn query_and_body(self, query: &Self::Query, body: &Self::Body) -> Call<Self::Response>
    where
        Self::Query: Serialize,
        Self::Body: Serialize,
    {
        Call::new(Self::METHOD, self.path()).with_query(query).with_body(body)
    }

    /// Returns the call with any JSON as its body. Like [`Call::raw`], it is only for tests.
    fn raw_body(self, body: &Value) -> Call<Self::Response> {
        Call::new(Self::METHOD, self.path()).with_body(body)
    }

    /// Returns the call without a query or a body, changed by [`Call::consistent`].
    fn consistent(self) -> Call<Self::Response>
    where
        Self: Into<Call<Self::Response>>,
    {
        self.into().consistent()
    }

    /// Returns the call without a query or a body, changed by [`Call::at_least`].
    fn at_least(self, log_index: LogIndex) -> Call<Self::Response>
    where
        Self: Into<Call<Self::Response>>,
    {
        self.into().at_least(log_index)
    }

    /// Returns the call without a query or a body, changed by [`Call::undecoded`].
    fn undecoded<T>(self) -> Call<Answer<Value>>
    where
        Self: Into<Call<Answer<T>>>,
    {
        self.into().undecoded()
    }
}

/// An endpoint is a complete call if it needs neither a body nor a query parameter.
impl<E: Endpoint<Body = (), Query: Default>> From<E> for Call<E::Response> {
    fn from(endpoint: E) -> Self {
        Self::new(E::METHOD, endpoint.path())
    }
}

/// An HTTP method that the API uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// `GET`, which only reads.
    Get,
    /// `POST`.
    Post,
    /// `PUT`.
    Put,
    /// `DELETE`.
    Delete,
}

impl Method {
    /// Returns the method's name in HTTP, such as `GET`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The mark of a path that has a parameter.
pub enum PathParameter {}

/// A request body of raw bytes, which the client streams.
pub enum Upload {}

/// A kind of request body that a [`Call`] does not hold.
pub trait NoJsonBody {}

impl NoJsonBody for () {}
impl NoJsonBody for Upload {}

/// The form in which an endpoint responds. The usual one is [`Answer`].
pub trait ResponseForm {
    /// The media type of a response that may take any time, and therefore has no deadline.
    const STREAM: Option<&'static str>;
}

/// An [`Answer`] that may take any time, such as the answer to an upload.
pub struct SlowAnswer<T>(PhantomData<T>);

/// A JSON value without the envelope of an [`Answer`], in a format that another program defines.
pub struct Plain<T>(PhantomData<T>);

/// A stream of server-sent events, each with a `T` as its JSON data.
pub struct Events<T>(PhantomData<T>);

/// A file in the format `F`, which the client reads in chunks.
pub struct Download<F>(PhantomData<F>);

/// The format of a download that may hold any bytes.
pub enum Binary {}

/// The format of a download of comma-separated values.
pub enum Csv {}

/// The format of a download of one JSON document.
pub enum Json {}

/// The format of a short download of plain text.
pub enum Text {}

impl<T> ResponseForm for Answer<T> {
    const STREAM: Option<&'static str> = None;
}

impl<T> ResponseForm for SlowAnswer<T> {
    const STREAM: Option<&'static str> = Some("application/json");
}

impl<T> ResponseForm for Plain<T> {
    const STREAM: Option<&'static str> = None;
}

impl<T> ResponseForm for Events<T> {
    const STREAM: Option<&'static str> = Some("text/event-stream");
}

impl ResponseForm for Download<Binary> {
    const STREAM: Option<&'static str> = Some("application/octet-stream");
}

impl ResponseForm for Download<Csv> {
    const STREAM: Option<&'static str> = Some("text/csv");
}

impl ResponseForm for Download<Json> {
    const STREAM: Option<&'static str> = Some("application/json");
}

impl ResponseForm for Download<Text> {
    const STREAM: Option<&'static str> = None;
}

/// Defines a type that implements [`Endpoint`] for each declaration, and a constant that lists
/// their methods and paths.
macro_rules! declare {
    (
        $(#[$list_comment:meta])* const $list:ident;
        $(
            #[doc = $comment:literal]
            $name:ident $({ $field:ident: $parameter:ty })? = $method:ident $path:literal
                $(query($query:ty))? $(body($body:ty))? -> $response:ty;
        )*
    ) => {
        $(#[$list_comment])*
        pub const $list: &[(Method, &str)] = &[$(($name::METHOD, $name::PATH)),*];

        $(
            declare!(@type $comment $name $($field: $parameter)?);

            impl Endpoint for $name {
                const METHOD: Method = declare!(@method $method);
                const PATH: &'static str = $path;
                const ROUTE: &'static str = concat!(stringify!($method), " ", $path);
                const COMMENT: &'static str = $comment;

                type Parameter = declare!(@parameter $($field)?);
                type Query = declare!(@or_unit $($query)?);
                type Body = declare!(@or_unit $($body)?);
                type Response = $response;

                fn path(&self) -> String {
                    declare!(@path $path $(self.$field)?)
                }
            }
        )*
    };

    (@type $comment:literal $name:ident) => {
        #[doc = $comment]
        #[derive(Debug, Clone, Copy)]
        pub struct $name;
    };
    (@type $comment:literal $name:ident $field:ident: $parameter:ty) => {
        #[doc = $comment]
        #[derive(Debug, Clone)]
        pub struct $name {
            /// The parameter in the path.
            pub $field: $parameter,
        }
    };

    (@method GET) => { Method::Get };
    (@method POST) => { Method::Post };
    (@method PUT) => { Method::Put };
    (@method DELETE) => { Method::Delete };

    (@parameter) => { () };
    (@parameter $field:ident) => { PathParameter };

    (@or_unit) => { () };
    (@or_unit $given:ty) => { $given };

    (@path $path:literal) => { $path.to_owned() };
    (@path $path:literal $value:expr) => { fill_path($path, &$value) };
}

pub(super) use declare;
