//! Pauses PgBouncer during a planned switchover or restart.
