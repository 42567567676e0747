//! From the `restapi` and `ctl` sections to TLS options.

use tamada_model::{CtlConfig, RestApiConfig, Secret, TlsFiles, VerifyClient};
use tamada_net::tls::{
    ClientAuth, ClientOptions, Identity, LoadError, Roots, ServerOptions, TlsClient, TlsServer, Verify,
};

/// The TLS settings of a section cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{section}: {error}")]
pub struct UnusableTls {
    section: &'static str,
    error: LoadError,
}

/// Loads the server's files, and so may block. Without `restapi.certfile` it reads nothing.
pub fn check_server(config: &RestApiConfig) -> Result<(), UnusableTls> {
    let Some(options) = server_options(config) else { return Ok(()) };
    TlsServer::load(&options).map(drop).map_err(|error| UnusableTls { section: "restapi", error })
}

/// Loads the files that a member needs for requests to other members over TLS, and so may block.
pub fn check_agent_client(config: &CtlConfig) -> Result<(), UnusableTls> {
    TlsClient::load(&client_options(config, true)).map(drop).map_err(|error| UnusableTls { section: "ctl", error })
}

/// `None`: the API is served without TLS.
pub fn server_options(config: &RestApiConfig) -> Option<ServerOptions> {
    Some(ServerOptions {
        identity: identity(&config.tls, config.keyfile_password.as_ref())?,
        client_auth: match config.verify_client {
            VerifyClient::None => ClientAuth::None,
            VerifyClient::Optional => ClientAuth::Optional,
            VerifyClient::Required => ClientAuth::Required,
        },
        ca: config.tls.ca.clone(),
        ciphers: config.ciphers.clone(),
    })
}

/// As in Patroni, an insecure client that presents a certificate still verifies the server's chain, but not its name.
pub(crate) fn client_options(config: &CtlConfig, is_agent: bool) -> ClientOptions {
    let identity = identity(&config.tls, config.keyfile_password.as_ref());
    let verify = match (config.insecure || is_agent, &identity) {
        (false, _) => Verify::ChainAndHost,
        (true, Some(_)) => Verify::Chain,
        (true, None) => Verify::None,
    };
    let roots = config.tls.ca.clone().map_or(Roots::System, Roots::File);
    ClientOptions { verify, roots, identity, ..ClientOptions::default() }
}

fn identity(files: &TlsFiles, password: Option<&Secret>) -> Option<Identity> {
    let password = password.map(|password| password.expose().to_owned());
    Some(Identity { cert: files.cert.clone()?, key: files.key.clone(), password })
}
