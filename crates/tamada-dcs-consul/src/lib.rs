//! The DCS backend for Consul.
