//! An empty library. The manifests next to this file only exist to fetch etcd binaries, and are never built.
