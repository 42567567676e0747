use openraft::testing::{StoreBuilder, Suite};

use super::super::{LogStore, StateMachine, StorageError, TypeConfig, open};
use crate::disk::Disk;
use crate::disk::testing::Scratch;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, Scratch> for Builder {
    async fn build(&self) -> Result<(Scratch, LogStore, StateMachine), StorageError> {
        let scratch = Scratch::new();
        let (log, machine) = open(&Disk::open(scratch.path()).unwrap()).unwrap();
        Ok((scratch, log, machine))
    }
}

#[test]
fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).unwrap();
}
