//! The DCS backend for ZooKeeper, and host discovery through Exhibitor.
