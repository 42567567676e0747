//! The DCS backend for etcd's v2 API.
