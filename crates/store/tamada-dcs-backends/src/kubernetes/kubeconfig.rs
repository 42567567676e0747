//! Reads the server and the credentials of one context from kubeconfig files.
//!
//! As in kubectl, the first file that defines a name wins, and a relative path starts at the directory of its file.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tamada_config::yaml;
use tamada_net::tls::{ClientOptions, Identity, PemIdentity, Roots, Verify};

use crate::http::{Endpoint, HeaderValue};
use crate::kubernetes::access::{Access, FileError, READ_FILE, ReadFile, authorization, token_from_file};
use crate::kubernetes::exec::ExecConfig;

/// The context that Patroni uses if none is configured.
const PATRONI_CONTEXT: &str = "kind-kind";
/// The extension of a cluster that is meant for its plugin.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("there is no kubeconfig file ({0}); mount a service account, or set KUBECONFIG")]
    NoFile(String),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{files}: {problem}")]
    Invalid { files: String, problem: String },
}

pub fn load(paths: &[PathBuf], context: Option<&str>) -> Result<Access, KubeconfigError> {
    select(&Files::read(paths)?, context)
}

pub fn select(files: &Files, context: Option<&str>) -> Result<Access, KubeconfigError> {
    let context = files.entry("context", files.context_name(context)?)?;
    let cluster = files.entry("cluster", context.required("cluster")?)?;
    let user = files.entry("user", context.required("user")?)?;
    let server = cluster.required("server")?;
    let endpoint = Endpoint::parse(server)
        .ok_or_else(|| cluster.invalid(format!("has the server \"{server}\", which is not an http or https URL")))?;
    let prefix = server.splitn(4, '/').nth(3).map(|path| format!("/{path}")).unwrap_or_default();
    let (tls, authorization) = (tls(&cluster, &user)?, user_authorization(&user)?);
    let has_credentials = authorization.is_some() || tls.identity.is_some() || tls.identity_pem.is_some();
    // As in kubectl, any other credential takes precedence over a plugin.
    let exec = if has_credentials { None } else { exec(&cluster, &user)? };
    Ok(Access {
        endpoint,
        prefix: prefix.trim_end_matches('/').to_owned(),
        tls,
        server_name: cluster.text("tls-server-name").map(str::to_owned),
        authorization,
        exec,
        origin: format!("{} in {}", user.title, user.file.display()),
    })
}

fn tls(cluster: &Entry, user: &Entry) -> Result<ClientOptions, KubeconfigError> {
    let mut tls = ClientOptions::default();
    if cluster.value["insecure-skip-tls-verify"] == true {
        tls.verify = Verify::None;
    }
    tls.roots = match cluster.pem("certificate-authority")? {
        Some(Pem::Data(pem)) => Roots::Pem(pem),
        Some(Pem::File(path)) => Roots::File(path),
        None => Roots::System,
    };
    match (user.pem("client-certificate")?, user.pem("client-key")?) {
        (None, None) => {}
        // These are read again when they change.
        (Some(Pem::File(cert)), Some(Pem::File(key))) => {
            tls.identity = Some(Identity { cert, key: Some(key), password: None });
        }
        (Some(Pem::File(cert)), None) => tls.identity = Some(Identity { cert, key: None, password: None }),
        (Some(cert), Some(key)) => {
            tls.identity_pem = Some(PemIdentity { cert: cert.bytes(user.read)?, key: key.bytes(user.read)? })
        }
        (Some(Pem::Data(_)), None) => return Err(user.invalid("has a client certificate, but no `client-key`")),
        (None, Some(_)) => return Err(user.invalid("has a client key, but no `client-certificate`")),
    }
    Ok(tls)
}

fn user_authorization(user: &Entry) -> Result<Option<HeaderValue>, KubeconfigError> {
    if let Some(path) = user.path("tokenFile") {
        return Ok(Some(token_from_file(&path, user.read)?));
    }
    if let Some(token) = user.text("token") {
        return authorization("Bearer", token).map(Some).ok_or_else(|| user.invalid("has a malformed `token`"));
    }
    let basic = user.text("username").zip(user.text("password"));
    Ok(basic.and_then(|(name, password)| authorization("Basic", &STANDARD.encode(format!("{name}:{password}")))))
}

fn exec(cluster: &Entry, user: &Entry) -> Result<Option<ExecConfig>, KubeconfigError> {
    let exec = Option::<ExecConfig>::deserialize(&user.value["exec"]);
    let Some(mut exec) = exec.map_err(|error| user.invalid(format!("has an invalid `exec`: {error}")))? else {
        let problem = "needs an `auth-provider`, which is not supported; use the provider's `exec` plugin";
        return if user.value["auth-provider"].is_object() { Err(user.invalid(problem)) } else { Ok(None) };
    };
    // A bare name is looked for in `PATH`.
    if exec.command.components().count() > 1 {
        exec.command = user.file.with_file_name(&exec.command);
    }
    exec.cluster = exec.provide_cluster_info.then(|| cluster_info(cluster)).transpose()?;
    Ok(Some(exec))
}

fn cluster_info(cluster: &Entry) -> Result<Value, KubeconfigError> {
    let copied = ["server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression"];
    let mut info: Value = copied.into_iter().filter_map(|key| Some((key, cluster.value.get(key)?.clone()))).collect();
    if let Some(ca) = cluster.pem("certificate-authority")? {
        info["certificate-authority-data"] = json!(STANDARD.encode(ca.bytes(cluster.read)?));
    }
    let mut extensions = cluster.value["extensions"].as_array().into_iter().flatten();
    if let Some(found) = extensions.find(|extension| extension["name"] == EXEC_EXTENSION) {
        info["config"] = found["extension"].clone();
    }
    Ok(info)
}

/// The files that exist, each with its content.
pub struct Files<'a> {
    pub contents: Vec<(&'a Path, Value)>,
    /// For the tokens and certificates that they name.
    pub read: ReadFile,
}

impl<'a> Files<'a> {
    fn read(paths: &'a [PathBuf]) -> Result<Self, KubeconfigError> {
        let mut files = Vec::new();
        for path in paths {
            let file = match fs::File::open(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file.map_err(|error| FileError::new(path, error))?,
            };
            let text = yaml::read_text(file).map_err(|error| FileError::new(path, error))?;
            files.push((path.as_path(), yaml::parse(&text).map_err(|error| FileError::new(path, error))?));
        }
        if files.is_empty() {
            return Err(KubeconfigError::NoFile(list(paths.iter().map(|path| path.display()))));
        }
        Ok(Self { contents: files, read: READ_FILE })
    }

    fn context_name<'n>(&'n self, configured: Option<&'n str>) -> Result<&'n str, KubeconfigError> {
        let patronis = || self.entry("context", PATRONI_CONTEXT).is_ok().then_some(PATRONI_CONTEXT);
        let current = || self.contents.iter().find_map(|(_, content)| text(&content["current-context"]));
        let name = configured.or_else(patronis).or_else(current);
        name.ok_or_else(|| self.invalid("there is no `current-context`; set kubernetes.context".to_owned()))
    }

    /// The context, cluster or user of this name.
    fn entry(&self, kind: &str, name: &str) -> Result<Entry<'_>, KubeconfigError> {
        let all = self.contents.iter().flat_map(|(file, content)| {
            content[format!("{kind}s")].as_array().into_iter().flatten().map(|item| (*file, item))
        });
        let title = format!("{kind} \"{name}\"");
        match all.clone().find(|(_, item)| item["name"] == name) {
            Some((file, item)) => Ok(Entry { file, title, value: &item[kind], read: self.read }),
            None => {
                let names = list(all.filter_map(|(_, item)| text(&item["name"])));
                Err(self.invalid(format!("there is no {title} ({kind}s: {names})")))
            }
        }
    }

    fn invalid(&self, problem: String) -> KubeconfigError {
        KubeconfigError::Invalid { files: list(self.contents.iter().map(|(path, _)| path.display())), problem }
    }
}

/// A context, a cluster or a user.
struct Entry<'a> {
    file: &'a Path,
    /// `user "admin"`
    title: String,
    value: &'a Value,
    read: ReadFile,
}

impl Entry<'_> {
    fn text(&self, key: &str) -> Option<&str> {
        text(&self.value[key])
    }

    fn required(&self, key: &str) -> Result<&str, KubeconfigError> {
        self.text(key).ok_or_else(|| self.invalid(format!("has no `{key}`")))
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        Some(self.file.parent()?.join(self.text(key)?))
    }

    /// The value of `<key>-data`, or else the file that `<key>` names.
    fn pem(&self, key: &str) -> Result<Option<Pem>, KubeconfigError> {
        let Some(data) = self.text(&format!("{key}-data")) else { return Ok(self.path(key).map(Pem::File)) };
        let decoded = STANDARD.decode(data.split_whitespace().collect::<String>());
        decoded.map(|pem| Some(Pem::Data(pem))).map_err(|_| self.invalid(format!("has no base64 in `{key}-data`")))
    }

    fn invalid(&self, problem: impl std::fmt::Display) -> KubeconfigError {
        let (files, problem) = (self.file.display().to_string(), format!("{} {problem}", self.title));
        KubeconfigError::Invalid { files, problem }
    }
}

enum Pem {
    Data(Vec<u8>),
    File(PathBuf),
}

impl Pem {
    fn bytes(self, read: ReadFile) -> Result<Vec<u8>, FileError> {
        match self {
            Pem::Data(bytes) => Ok(bytes),
            Pem::File(path) => read(&path).map_err(|error| FileError::new(&path, error)),
        }
    }
}

fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

fn list(items: impl Iterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.map(|item| item.to_string()).collect();
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}
