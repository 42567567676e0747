//! Classifies etcd's errors by what the client does next: try another node, log in again, or return the error.

use tonic::{Code, Status};

use super::rpc::is_unsent;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// The request was not applied. Another node may serve it.
    NotApplied,
    /// The request may have been applied.
    Indeterminate,
    /// The token is missing, expired or unknown.
    NeedsLogin,
    /// etcd rejected the request, and a retry would not help.
    Final,
}

pub fn classify(status: &Status) -> ErrorClass {
    let contains = |text: &str| status.message().contains(text);
    if is_unsent(status) || NOT_APPLIED.iter().any(|text| contains(text)) {
        return ErrorClass::NotApplied;
    }
    if NEEDS_LOGIN.iter().any(|text| contains(text)) {
        return ErrorClass::NeedsLogin;
    }
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => ErrorClass::NeedsLogin,
        Code::NotFound
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::AlreadyExists
        | Code::OutOfRange
        | Code::ResourceExhausted
        | Code::Unimplemented
        | Code::DataLoss => ErrorClass::Final,
        Code::Ok | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded | Code::Aborted => {
            ErrorClass::Indeterminate
        }
        Code::Internal | Code::Unavailable => ErrorClass::Indeterminate,
    }
}

/// Whether a write failed because its lease does not exist.
pub fn is_lease_lost(status: &Status) -> bool {
    status.message().contains("requested lease not found")
}

/// etcd's error message, with a hint if the fix is known.
pub fn describe(status: &Status) -> String {
    let message = status.message().trim_start_matches("etcdserver: ");
    if message.contains("database space exceeded") {
        return format!("etcd answered: {message}; compact and defragment it, then disarm its NOSPACE alarm");
    }
    format!("etcd answered: {message}")
}

pub fn is_auth_off(status: &Status) -> bool {
    status.message().contains("authentication is not enabled")
}

/// Errors that etcd returns before it proposes the request to Raft.
const NOT_APPLIED: [&str; 5] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: rpc not supported for learner",
    "etcdserver: not capable",
    "not a primary lessor",
];

/// Errors that a new token can fix. Some have a status code that does not indicate authentication.
const NEEDS_LOGIN: [&str; 4] =
    ["user name is empty", "permission denied", "invalid auth token", "revision of auth store is old"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        let cases = [
            (Code::Unavailable, "etcdserver: no leader", ErrorClass::NotApplied),
            (Code::Unknown, "lease: not a primary lessor", ErrorClass::NotApplied),
            (Code::Unavailable, "etcdserver: request timed out", ErrorClass::Indeterminate),
            (Code::Unavailable, "connection reset", ErrorClass::Indeterminate),
            (Code::InvalidArgument, "etcdserver: user name is empty", ErrorClass::NeedsLogin),
            (Code::InvalidArgument, "etcdserver: revision of auth store is old", ErrorClass::NeedsLogin),
            (Code::Unauthenticated, "etcdserver: invalid auth token", ErrorClass::NeedsLogin),
            (Code::PermissionDenied, "etcdserver: permission denied", ErrorClass::NeedsLogin),
            (Code::NotFound, "etcdserver: requested lease not found", ErrorClass::Final),
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", ErrorClass::Final),
            (Code::ResourceExhausted, "etcdserver: too many requests", ErrorClass::NotApplied),
        ];
        for (code, message, class) in cases {
            assert_eq!(classify(&Status::new(code, message)), class, "{message}");
        }
    }
}
