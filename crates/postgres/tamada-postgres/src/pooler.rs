//! The servers on which the agent provides the poolers' lookup of users.

use futures_util::future::BoxFuture;
use tamada_pg_client::pooler::{Cause, Server};
use tamada_pg_client::{Client, Target};

use crate::Postgres;
use crate::connect::StatementTimeout;

impl Server for Postgres {
    fn connect<'a>(&'a self, database: Option<&'a str>) -> BoxFuture<'a, Result<Client, Cause>> {
        Box::pin(async move {
            Ok(self.0.connector.connect_to_database("poolers", StatementTimeout::Short, database).await?)
        })
    }

    fn own_roles(&self) -> Vec<String> {
        let config = self.config();
        let own = [&config.superuser, &config.replication].into_iter().chain(&config.rewind);
        own.filter_map(|login| login.username.clone()).collect()
    }
}

/// A major upgrade's own server, which takes the place of the local primary.
pub(crate) struct UpgradedServer {
    pub postgres: Postgres,
    pub target: Target,
}

impl Server for UpgradedServer {
    fn connect<'a>(&'a self, database: Option<&'a str>) -> BoxFuture<'a, Result<Client, Cause>> {
        let target = Target { database: database.unwrap_or(&self.target.database).to_owned(), ..self.target.clone() };
        Box::pin(async move { Ok(Client::connect(&target).await?) })
    }

    fn own_roles(&self) -> Vec<String> {
        self.postgres.own_roles()
    }
}
