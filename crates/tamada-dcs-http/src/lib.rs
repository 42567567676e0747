//! The HTTP client of the DCS backends: several endpoints under one deadline.
