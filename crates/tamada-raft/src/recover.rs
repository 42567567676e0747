//! `tamadactl store recover`: recovery after a majority of the voters is permanently lost.

use std::path::Path;

use crate::consensus::{self, NewCluster};
use crate::disk::Disk;

/// Makes the stopped node in `data_dir` the only voter of a new Raft cluster, with the data that it has. Returns a
/// report with the next steps for the operator.
pub fn recover(data_dir: &Path, self_addr: &str) -> Result<String, String> {
    if !data_dir.is_dir() {
        return Err(format!("{} does not exist: there is nothing to recover", data_dir.display()));
    }
    let disk = Disk::open(data_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| format!("could not start a runtime: {error}"))?;
    let alone = runtime.block_on(async {
        let alone = consensus::force_new_cluster(&disk, self_addr).await;
        disk.close().await;
        alone
    });
    let alone = alone.map_err(|reason| format!("{}: {reason}", data_dir.display()))?;
    Ok(report(self_addr, &alone))
}

fn report(self_addr: &str, NewCluster { cluster, revision, others }: &NewCluster) -> String {
    let alone = format!(
        "{self_addr} is now the only voter of a new store, {cluster:016x}, with its data up to revision {revision}."
    );
    if others.is_empty() {
        return format!("{alone} Start it.");
    }
    format!(
        "{alone} Start it. Then, on {}: make sure that the old node is stopped, move its raft.data_dir away, start it; when \
         it has joined, make it a voter with `tamadactl store promote`. Nodes that still have the old store's data are refused.",
        others.join(", ")
    )
}
