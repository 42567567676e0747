//! What a row of the table of routes means, and the code that it stands for.

use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use tamada_model::Reply;
use tamada_wire::json;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub method: Method,
    /// With the query that selects the route, if there is one.
    pub path: &'static str,
    pub kind: Kind,
    pub timeout: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Any client may send it, and it gets no password. Only for probes, metrics and routers.
    Open,
    /// Any client may send it. With `private_api`, one that may not read gets only the public fields.
    Filtered,
    /// With `private_api`, it needs the password or a client certificate.
    Private,
    /// Subject to access control, because it is costly or reveals what only operators should know. It changes nothing.
    Protected,
    /// Subject to access control, and a change for `--strict` unless [`Body::only_asks`].
    Change,
}

/// The body of a request.
pub trait Body: Serialize {
    /// Whether a route under `services` accepts a request without it.
    const PRESENCE: Presence = Presence::Required;

    /// As Patroni prints JSON.
    fn encode(&self) -> Option<String> {
        serde_json::to_value(self).ok().map(|value| json::spaced(&value))
    }

    /// Whether the request changes nothing although its route may, as in a dry run.
    fn only_asks(&self) -> bool {
        false
    }

    /// The reply of a route under `services` to JSON of another shape.
    fn refusal(error: serde_json::Error) -> Reply {
        Reply::text(400, error.to_string())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    Required,
    Optional,
}

/// A route as the server matches it, by its section and name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Handler {
    Read(super::Read),
    Write(super::Write),
    Service(super::Service),
}

/// Expands the table: a type for each row, an enum for each section, and `ALL`.
macro_rules! routes {
    (
        reads { $($(#[$read_doc:meta])* $read:ident $read_row:tt)* }
        writes { $($(#[$write_doc:meta])* $write:ident $(($write_body:ty))? { $($write_row:tt)* })* }
        services { $($(#[$service_doc:meta])* $service:ident $(($body:ty))? { $($service_row:tt)* })* }
    ) => {
        $(route!($(#[$read_doc])* $read $read_row);)*
        $(route!($(#[$write_doc])* $write $(($write_body))? { $($write_row)* });)*
        $(route!($(#[$service_doc])* $service $(($body))? { $($service_row)* });)*

        pub(crate) static ALL: &[(Route, Handler)] = &[
            $(($read::ROUTE, Handler::Read(Read::$read)),)*
            $(($write::ROUTE, Handler::Write(Write::$write)),)*
            $(($service::ROUTE, Handler::Service(Service::$service)),)*
        ];

        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Read { $($read,)* }

        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Write { $($write,)* }

        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Service { $($service,)* }

        /// A request to a route under `services`, with its body.
        pub enum ServiceRequest { $($service $(($body))?,)* }

        impl Service {
            /// `None` if the route takes no body.
            pub(crate) fn presence(self) -> Option<Presence> {
                match self { $(Self::$service => None $(.or(Some(<$body>::PRESENCE)))?,)* }
            }

            pub(crate) fn parse(self, body: Value) -> Result<ServiceRequest, Reply> {
                Ok(match self {
                    $(Self::$service => ServiceRequest::$service
                        $((serde_json::from_value(body).map_err(<$body>::refusal)?))?,)*
                })
            }
        }
    };
}

/// Expands one row.
macro_rules! route {
    (
        $(#[$doc:meta])* $name:ident $(($body:ty))?
        { $method:ident $path:literal $(-> $reply:ty $(as $parse:path)?)?, $kind:ident, $timeout:expr }
    ) => {
        $(#[$doc])*
        pub struct $name;

        impl $name {
            pub const ROUTE: Route =
                Route { method: hyper::Method::$method, path: $path, kind: Kind::$kind, timeout: $timeout };

            pub fn request($(body: &$body)?) -> Request<$($reply)?> {
                Request::new(Self::ROUTE, route!(@parser $($reply $(as $parse)?)?)) $(.with_body::<$body>(body))?
            }
        }
    };
    (@parser) => { |_| Ok(()) };
    (@parser $reply:ty) => { crate::client::parse_json };
    (@parser $reply:ty as $parse:path) => { |body| $parse(body).ok_or_else(|| "it is another document".to_owned()) };
}

pub(super) use {route, routes};
