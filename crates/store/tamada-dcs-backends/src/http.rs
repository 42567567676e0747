//! The HTTP client of the DCS backends: several endpoints under one deadline.
//!
//! A call ends with a response, or with an error that says whether the server may have applied the request. The client
//! starts no task: a connection makes progress only while a call uses it.

mod attempts;
mod call;
mod client;
mod connection;
mod endpoints;
mod message;
mod watch;

pub(crate) use attempts::Attempts;
pub use bytes::Bytes;
pub use client::{Client, Options};
pub use endpoints::{Endpoint, Endpoints};
pub use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
pub use message::{Answer, ApiError, Error, Repeat, Request, Response, Verdict};
pub use tamada_os::clock::Deadline;
pub use watch::{Lines, Opened};
