//! The security settings of `restapi` and `ctl` are obeyed, refused or warned about.

use tamada_model::BasicAuth;

use crate::fixture::{TempDir, checked, errors_of, with};

fn file(restapi: &str, ctl: &str) -> String {
    with(&format!("ctl: {{{ctl}}}\n")).replace("restapi: {", &format!("restapi: {{{restapi}, "))
}

fn credentials(auth: Option<BasicAuth>) -> (String, String) {
    auth.map(|auth| (auth.username, auth.password.expose().to_owned())).unwrap()
}

#[test]
fn auth_is_the_older_form_of_authentication() {
    let authentication = "authentication: {username: new, password: 'p:q'}";
    let both = format!("auth: 'old:p:q', {authentication}");
    for (restapi, ctl, server, client) in [
        ("auth: 'old:p:q'", "", "old", "old"),
        (&both, "", "new", "new"),
        (authentication, "auth: 'tool:p:q'", "new", "tool"),
        ("auth: 'old:p:q'", &both, "old", "new"),
    ] {
        let text = file(restapi, ctl);
        assert_eq!(credentials(checked(&text).restapi.authentication), (server.into(), "p:q".into()), "{text}");
        assert_eq!(credentials(checked(&text).ctl.authentication), (client.into(), "p:q".into()), "{text}");
        let tool = tamada_config::check_for_ctl(&TempDir::new().load(&text), None).unwrap();
        assert_eq!(credentials(tool.ctl.authentication).0, client, "{text}");
    }
}

#[test]
fn unusable_credentials_are_refused_without_being_printed() {
    for (restapi, ctl, key) in [
        ("auth: sesame", "", "restapi.auth"),
        ("auth: {admin: sesame}", "", "restapi.auth"),
        ("auth: 'a:b'", "auth: sesame", "ctl.auth"),
        ("authentication: {username: null, password: sesame}", "", "restapi.authentication"),
    ] {
        let errors = errors_of(&file(restapi, ctl), None).join("\n");
        assert!(errors.contains(&format!("{key}: ")) && !errors.contains("sesame"), "{errors}");
    }
}

#[test]
fn a_tls_setting_without_effect_is_warned_about() {
    for (restapi, ctl, warning) in [
        ("verify_client: required", "", "restapi.verify_client has no effect without restapi.certfile"),
        ("keyfile: k", "", "restapi.keyfile has no effect without restapi.certfile"),
        ("ciphers: HIGH", "", "restapi.ciphers has no effect without restapi.certfile"),
        ("certfile: c", "keyfile: k", "ctl.keyfile has no effect without ctl.certfile"),
        ("certfile: c, verify_client: optional", "certfile: c", "without restapi.cafile"),
        ("certfile: c, cafile: ca, verify_client: required", "", "without ctl.certfile"),
    ] {
        let warnings = checked(&file(restapi, ctl)).warnings;
        assert!(warnings.len() == 1 && warnings[0].contains(warning), "{warnings:?}");
    }
    let complete = file("certfile: c, keyfile: k, cafile: ca, verify_client: required", "certfile: c, keyfile: k");
    assert_eq!(checked(&complete).warnings, [""; 0]);
}
