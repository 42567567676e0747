//! A lock that cannot be held together with another one of its kind, nor across an await.

use std::marker::PhantomData;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex};

use tamada_os::locked;

/// A value behind a lock of its own. Clones share it.
///
/// The value is reached only inside a closure that is [`RefUnwindSafe`]. The marker takes that trait from this type, and
/// so from everything that contains one. A closure that could take a second lock therefore does not compile ("may
/// contain interior mutability"): read what it needs beforehand.
#[derive(Default)]
pub(crate) struct Guarded<T>(Arc<Mutex<T>>, PhantomData<dyn Send + Sync + Unpin>);

impl<T> Clone for Guarded<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), PhantomData)
    }
}

impl<T> Guarded<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)), PhantomData)
    }

    pub fn with<R>(&self, access: impl FnOnce(&mut T) -> R + RefUnwindSafe) -> R {
        access(&mut locked(&self.0))
    }

    pub fn get(&self) -> T
    where
        T: Clone,
    {
        self.with(|value| value.clone())
    }

    pub fn replace(&self, value: T) -> T {
        std::mem::replace(&mut locked(&self.0), value)
    }

    pub fn set(&self, value: T) {
        self.replace(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The constant of the trait applies unless the type has one of its own.
    struct Capture<T>(PhantomData<T>);

    trait Refused {
        const IS_ALLOWED: bool = false;
    }

    impl<T> Refused for Capture<T> {}

    impl<T: RefUnwindSafe> Capture<T> {
        const IS_ALLOWED: bool = true;
    }

    #[test]
    fn a_closure_under_a_lock_cannot_capture_another_lock() {
        let allowed = [
            Capture::<&mut Vec<String>>::IS_ALLOWED,
            Capture::<&Guarded<u8>>::IS_ALLOWED,
            Capture::<&crate::Postgres>::IS_ALLOWED,
        ];
        assert_eq!(allowed, [true, false, false]);
    }
}
