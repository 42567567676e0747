//! Gives a host the store's new password and the new keys, after the cluster's directory was stolen.

use std::collections::BTreeMap;
use std::path::Path;

use tamada_config::secrets::{Keys, copy};
use tamada_config::{CheckedConfig, value_at};
use tamada_os::privilege::{self, act_as};

use super::UpdateError;
use crate::error::Error;
use crate::files::read_if_present;
use crate::generate::load;
use crate::recover::installed_configuration;
use crate::renew::SECRETS_FILE;
use crate::yaml_text;

const KEYS: [&str; 3] = ["raft.password", "secrets.key", "secrets.restapi_key"];

/// `text`, which is that of the installed `file`, with the secrets that `source` has for it.
pub fn edited(text: &str, file: &Path, source: &Path) -> Result<String, Error> {
    let path = source.join(SECRETS_FILE);
    let wanted: BTreeMap<String, serde_json::Value> = match read_if_present(&path)?.as_str() {
        "" => return Ok(text.to_owned()),
        json => serde_json::from_str(json)
            .map_err(|_| Error::Unexpected { path, expected: "as `tamada init renew` wrote it" })?,
    };
    let (in_force, in_text) = (installed_configuration(file)?, tamada_config::yaml::parse(text).unwrap_or_default());
    let mut text = text.to_owned();
    for (key, new) in KEYS.into_iter().filter_map(|key| Some((key, wanted.get(key)?))) {
        let old = value_at(in_force.document(), key);
        if old == Some(new) {
            continue;
        }
        if old != in_text.as_object().and_then(|document| value_at(document, key)) {
            return Err(UpdateError::SecretElsewhere { key, source_file: source.join(SECRETS_FILE) }.into());
        }
        text = yaml_text::set(&text, &Vec::from_iter(key.split('.')), new).ok_or(UpdateError::Layout(key))?;
    }
    Ok(text)
}

/// Encrypts the member's copy of the cluster's secrets with the keys in `new_text`. The restarted agent could otherwise
/// not read the rotated passwords, which the DCS has under the former keys until their next rotation.
pub fn reseal_copy(file: &Path, new_text: &str) -> Result<(), Error> {
    let old = installed_configuration(file)?;
    // A witness has no copy.
    let (Ok(checked), Ok(new)) = (tamada_config::check(&old, None), load(new_text)) else { return Ok(()) };
    let checked = CheckedConfig { secrets_keys: Keys::of(new.document()), ..checked };
    let saved =
        act_as(privilege::postgres(), || copy::save(&checked, &copy::load(&old))).map_err(Error::LowerPrivileges)?;
    saved.map_err(Error::io("write the copy of the secrets beside", &checked.postgres.data_dir))
}
