//! The `restapi` section.

use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{BasicAuth, Document, RestApiConfig, Secret, ServerTokens, TlsFiles, VerifyClient};

use crate::address::hosts_and_port;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{at, file, scalars, secret, section, text, text_entries};
use crate::rows::{key, row};

use super::required::error_at;

pub fn restapi(effective: &Document, dynamic: &Document) -> RestApiConfig {
    let address = |path: &str| text(effective, path).and_then(|text| hosts_and_port(&text, None));
    let listen = address(key!("restapi.listen")).unwrap_or_default();
    RestApiConfig {
        connect_address: address(key!("restapi.connect_address")).unwrap_or_else(|| listen.clone()),
        listen,
        authentication: basic_auth(effective, "restapi"),
        second_password: None,
        is_private: crate::dynamic::is_api_private(dynamic),
        allowlist: scalars(effective, key!("restapi.allowlist")).unwrap_or_default(),
        allowlist_include_members: row!("restapi.allowlist_include_members").flag(effective),
        http_extra_headers: text_entries(effective, key!("restapi.http_extra_headers")),
        https_extra_headers: text_entries(effective, key!("restapi.https_extra_headers")),
        request_queue_size: row!("restapi.request_queue_size").clamped(effective) as u32,
        server_tokens: server_tokens(effective),
        tls: TlsFiles {
            cert: file(effective, key!("restapi.certfile")),
            key: file(effective, key!("restapi.keyfile")),
            ca: file(effective, key!("restapi.cafile")),
        },
        keyfile_password: secret(effective, key!("restapi.keyfile_password")),
        ciphers: text(effective, key!("restapi.ciphers")),
        verify_client: verify_client(effective),
    }
}

/// The credentials of the section `restapi` or `ctl`: `authentication`, else the older `auth: user:password`.
/// Incomplete credentials have been refused by [`problems`] and `required::incomplete_credentials`.
pub fn basic_auth(effective: &Document, section: &str) -> Option<BasicAuth> {
    if let Some(username) = at(effective, &format!("{section}.authentication.username")).map(scalar_text) {
        let password = secret(effective, &format!("{section}.authentication.password")).unwrap_or_default();
        return Some(BasicAuth { username, password });
    }
    let auth = text(effective, &format!("{section}.auth"))?;
    let (username, password) = auth.split_once(':')?;
    Some(BasicAuth { username: username.to_owned(), password: Secret::new(password) })
}

/// Credentials that are configured but unusable must not leave the API open.
pub fn problems(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    let problem = |name: &str| {
        let (auth, authentication) = (format!("{name}.auth"), format!("{name}.authentication"));
        let username_is_null = section(effective, &authentication)
            .is_some_and(|users| users.get("username").is_some_and(Value::is_null))
            && at(effective, &format!("{authentication}.password")).is_some();
        if basic_auth(effective, name).is_some() {
            None
        } else if username_is_null {
            Some(error_at(local, &authentication, "has a password, but `username` is empty".to_owned()))
        } else {
            let problem = "is not username:password (put it in quotes if it consists of digits)";
            text(effective, &auth).map(|_| error_at(local, &auth, problem.to_owned()))
        }
    };
    ["restapi", "ctl"].into_iter().filter_map(problem).collect()
}

/// Warnings about `restapi` and `ctl` settings that have no effect in this combination, or that prevent members from
/// reaching each other.
pub fn warnings(effective: &Document) -> Vec<String> {
    let is_set = |path: &str| at(effective, path).is_some_and(truthy);
    let verifies = verify_client(effective) != VerifyClient::None;
    let mut warnings = Vec::new();
    for section in ["restapi", "ctl"] {
        if is_set(&format!("{section}.auth")) && is_set(&format!("{section}.authentication.username")) {
            warnings.push(format!("{section}.auth is ignored, because {section}.authentication is set"));
        }
    }
    let needs = [
        (key!("restapi.keyfile"), key!("restapi.certfile")),
        (key!("restapi.keyfile_password"), key!("restapi.certfile")),
        (key!("restapi.ciphers"), key!("restapi.certfile")),
        (key!("restapi.https_extra_headers"), key!("restapi.certfile")),
        (key!("ctl.keyfile"), key!("ctl.certfile")),
        (key!("ctl.keyfile_password"), key!("ctl.certfile")),
    ];
    let unused = needs.into_iter().filter(|(key, needed)| is_set(key) && !is_set(needed));
    warnings.extend(unused.map(|(key, needed)| format!("{key} has no effect without {needed}")));
    let mut warn_if = |applies: bool, warning: &str| warnings.extend(applies.then(|| warning.to_owned()));
    let has_tls = is_set(key!("restapi.certfile"));
    warn_if(
        verifies && !has_tls,
        "restapi.verify_client has no effect without restapi.certfile: the REST API accepts clients without a certificate",
    );
    warn_if(
        verifies && has_tls && !is_set(key!("restapi.cafile")),
        "restapi.verify_client is set without restapi.cafile: no client certificate will be accepted",
    );
    warn_if(
        verifies && has_tls && !is_set(key!("ctl.certfile")),
        "restapi.verify_client is set without ctl.certfile: members that require a client certificate will refuse \
         changes by tamadactl, this member's failsafe requests and, with verify_client: required, its queries in the \
         leader race",
    );
    warnings
}

fn server_tokens(effective: &Document) -> ServerTokens {
    match row!("restapi.server_tokens").text(effective).to_lowercase().as_str() {
        "minimal" => ServerTokens::Minimal,
        "productonly" => ServerTokens::ProductOnly,
        _ => ServerTokens::Original,
    }
}

fn verify_client(effective: &Document) -> VerifyClient {
    match row!("restapi.verify_client").text(effective).to_lowercase().as_str() {
        "required" => VerifyClient::Required,
        "optional" => VerifyClient::Optional,
        _ => VerifyClient::None,
    }
}
