//! Tests of the data path with routes that the tests set: against real PostgreSQL for the protocol, and against plain
//! sockets for the transport. `TAMADA_TEST_PG_BIN` names the directory of PostgreSQL's programs.

mod harness;
mod limits;
mod postgres;
mod routing;
mod server;
mod transport;
