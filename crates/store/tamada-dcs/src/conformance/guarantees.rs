//! What a DCS declares about itself. The suite runs the checks of the declared level.

/// The guarantees in which the DCSs differ. `docs/setups/choosing-a-dcs.md` says what each missing one means for a
/// cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guarantees {
    /// The lock and the member key belong to a lease or session, which reads show and an operator can end.
    pub sessions: bool,
    pub expiry: Expiry,
    /// A key's version changes only when that key is written, and a write returns the version that a read shows.
    pub versions_per_key: bool,
    /// A renewal writes `/status` and `/failsafe` only while the member holds the lock, even if it arrives late.
    pub atomic_renewal: bool,
    /// A release writes `/status` and frees the lock in one step, and leaves a later leader's `/status` alone.
    pub atomic_release: bool,
    /// A release that arrives late does not delete a lock that the same process has acquired or renewed since.
    pub late_release_is_harmless: bool,
    /// One transaction can replace the lock and `/sync`, as `fast_failover` needs. A write of a missing lock also
    /// compares the `renewal` key.
    pub takeover: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// The DCS deletes the lock and the member key when their ttl has passed.
    ByServer,
    /// The DCS deletes nothing. A client treats a lock as free once it has seen it unchanged for its ttl, counted from
    /// its own first read. Member keys do not expire.
    ByObserver,
}

impl Guarantees {
    /// Everything that the safety arguments in `docs/design` use.
    pub const ALL: Self = Self {
        sessions: true,
        expiry: Expiry::ByServer,
        versions_per_key: true,
        atomic_renewal: true,
        atomic_release: true,
        late_release_is_harmless: true,
        takeover: true,
    };
}
