//! Adds, removes and announces virtual IP addresses.
