//! The readers of what arrives on a socket, and of the embedded store's files.
//!
//! Each module has `read`, which returns `None` if the reader rejects the input, `examples` and `MEMORY_LIMIT`.

mod etcd_endpoint;
mod node;
mod pieces;
mod raft_messages;
mod raft_peer;
mod rest_request;
mod router_packets;
mod runtime;
mod store_files;
mod vip_packets;
mod zookeeper_replies;

use crate::Target;

macro_rules! targets {
    ($($name:ident),*) => {
        pub const TARGETS: &[&Target] = &[$(&Target {
            name: stringify!($name),
            check: |input| _ = $name::read(input),
            examples: $name::examples,
            memory_limit: $name::MEMORY_LIMIT,
        }),*];

        /// Otherwise a target could pass by rejecting everything.
        #[test]
        fn the_readers_accept_their_examples() {
            $(for example in $name::examples() {
                assert!($name::read(&example).is_some(), "{}: {}", stringify!($name), example.escape_ascii());
            })*
        }
    };
}

targets!(raft_peer, store_files, etcd_endpoint, router_packets, zookeeper_replies, rest_request, vip_packets);
