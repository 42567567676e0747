//! Real DCS servers for tests, on free ports and in temporary directories.
