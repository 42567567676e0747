//! Administrative etcd requests, like those of `etcdctl`, sent over the backend's own connection type.

use std::time::Duration;

use prost::Message;
use tamada_dcs_backends::etcd3::Endpoint;
use tamada_dcs_backends::etcd3::rpc::{Connection, Token};
pub use tamada_etcd_proto::LeaseRevokeRequest as Revoke;
use tamada_etcd_proto::{AuthenticateRequest, Call, HasHeader, ResponseHeader};
use tamada_net::resolver::Resolver;
use tamada_os::clock::Deadline;

pub async fn call<C: Call>(port: u16, request: C) -> C::Answer {
    try_call(port, request).await.expect("etcd accepts the request")
}

pub async fn try_call<C: Call>(port: u16, request: C) -> Result<C::Answer, tonic::Status> {
    connect(port).await.call(request, None).await
}

pub async fn call_as<C: Call>(port: u16, user: &str, password: &str, request: C) {
    let connection = connect(port).await;
    let login = AuthenticateRequest { name: user.into(), password: password.into() };
    let token = Token::new(&connection.call(login, None).await.expect("etcd knows the user").token);
    connection.call(request, token.as_ref()).await.expect("etcd accepts the request");
}

async fn connect(port: u16) -> Connection {
    let endpoint = Endpoint { https: false, host: "127.0.0.1".into(), port };
    let limit = Deadline::after(Duration::from_secs(30));
    let dial = Resolver::default().dial(&endpoint.host, port);
    Connection::open(&endpoint, &dial, None, limit).await.expect("the server accepts connections")
}

/// Declares requests of whose response only the header is decoded.
macro_rules! orders {
    ($($name:ident $path:literal { $($(#[$tag:meta])* $field:ident: $kind:ty,)* })*) => {$(
        #[derive(Clone, PartialEq, Message)]
        pub struct $name { $($(#[$tag])* pub $field: $kind,)* }

        impl Call for $name {
            type Answer = Done;
            const PATH: &'static str = $path;
        }
    )*};
}

#[derive(Clone, PartialEq, Message)]
pub struct Done {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

impl HasHeader for Done {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

orders! {
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" {
        #[prost(uint64, tag = "1")]
        to: u64,
    }
    RemoveMember "/etcdserverpb.Cluster/MemberRemove" {
        #[prost(uint64, tag = "1")]
        id: u64,
    }
    Compact "/etcdserverpb.KV/Compact" {
        #[prost(int64, tag = "1")]
        revision: i64,
        #[prost(bool, tag = "2")]
        physical: bool,
    }
    AddUser "/etcdserverpb.Auth/UserAdd" {
        #[prost(string, tag = "1")]
        name: String,
        #[prost(string, tag = "2")]
        password: String,
    }
    AddRole "/etcdserverpb.Auth/RoleAdd" {
        #[prost(string, tag = "1")]
        name: String,
    }
    GrantRole "/etcdserverpb.Auth/UserGrantRole" {
        #[prost(string, tag = "1")]
        user: String,
        #[prost(string, tag = "2")]
        role: String,
    }
    GrantPermission "/etcdserverpb.Auth/RoleGrantPermission" {
        #[prost(string, tag = "1")]
        role: String,
        #[prost(message, optional, tag = "2")]
        permission: Option<Permission>,
    }
    EnableAuth "/etcdserverpb.Auth/AuthEnable" {}
    DisableAuth "/etcdserverpb.Auth/AuthDisable" {}
}

#[derive(Clone, PartialEq, Message)]
pub struct Permission {
    /// 2: reading and writing.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub range_end: Vec<u8>,
}
