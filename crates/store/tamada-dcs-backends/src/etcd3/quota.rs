//! How close etcd is to its quota. Before etcd 3.6, only its metrics have the quota.

use futures_util::future::join_all;
use tamada_model::Etcd3Config;

use crate::etcd_shared::{configured, http_options};
use crate::http::{Client, Deadline, Request};

/// Of the fullest configured endpoint. `None` if none reports it, as with a proxy.
pub async fn used_percent(config: &Etcd3Config, deadline: Deadline) -> Option<u8> {
    let (client, request, endpoints) =
        (Client::new(http_options(config)), Request::get("/metrics"), configured(config));
    let responses = join_all(endpoints.iter().map(|endpoint| client.send_to(endpoint, &request, deadline))).await;
    responses.iter().flatten().filter_map(|response| percent(&response.text())).max()
}

/// A negative quota, which is no limit, gives 0.
pub fn percent(metrics: &str) -> Option<u8> {
    let value = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
    let quota = value("etcd_server_quota_backend_bytes ").filter(|quota| *quota != 0.0)?;
    Some((value("etcd_mvcc_db_total_size_in_bytes ")? * 100.0 / quota) as u8)
}
