use tamada_model::{Document, Secret};

use super::*;
use crate::{CheckedConfig, Environment, Layers, LocalConfig, Origin, check, load};

const KEY: &str = "key: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const REST_KEY: &str = "restapi_key: bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

fn local(keys: &str) -> LocalConfig {
    let text = format!(
        "{{scope: main, name: a, etcd3: {{host: 'h:1'}}, secrets: {{{keys}}}, \
         restapi: {{listen: 'h:2', authentication: {{username: admin, password: file}}}}, \
         postgresql: {{listen: 'h:3', data_dir: /d, pgpass: /p, \
         authentication: {{superuser: {{username: su, password: file}}, \
         rewind: {{username: su, password: file}}, replication: {{username: repl, password: file}}}}}}}}"
    );
    load(None, Environment::new([("PATRONI_CONFIGURATION".to_owned(), text)])).ok().unwrap()
}

fn keys(text: &str) -> Keys {
    Keys::of(local(text).document())
}

fn secrets(entries: impl IntoIterator<Item = (Name, Entry)>) -> Secrets {
    let mut secrets = Secrets::default();
    entries.into_iter().for_each(|(name, entry)| secrets.add(name, entry));
    secrets
}

fn entry(name: Name, generation: u64, user: &str) -> (Name, Entry) {
    (name, Entry::new(name, generation, user, &format!("hidden-{generation}")))
}

fn checked(secrets: Secrets) -> CheckedConfig {
    check(&local(KEY).with_secrets(secrets), None).unwrap()
}

#[test]
fn each_key_opens_only_its_own_secrets() {
    let (member, witness) = (keys(&format!("{KEY}, {REST_KEY}")), keys(REST_KEY));
    let entries = [entry(Name::Superuser, 1, "su"), entry(Name::RestApi, 2, "admin")];
    let mut sealed = Sealed::parse(r#"{"later": 1}"#);
    for (name, entry) in &entries {
        assert_eq!([(); 2].map(|()| sealed.add(*name, entry, &member).unwrap()), [true, false]);
    }
    let text = sealed.text();
    assert!(text.contains("later") && !text.contains("hidden"), "{text}");
    assert_eq!(Sealed::parse(&text).open(&member), secrets(entries.clone()));
    assert_eq!(sealed.open(&witness), secrets([entries[1].clone()]));
    assert!(sealed.has_other_key(Name::Superuser, &witness) && !sealed.has_other_key(Name::RestApi, &witness));
    assert_eq!(Sealed::parse(&text.replace("superuser", "rewind")).open(&keys(KEY)), Secrets::default());
    for damaged in ["", "[]", r#"{"rewind": 1}"#, r#"{"rewind": {"data": "AA=="}}"#] {
        assert_eq!(Sealed::parse(damaged).open(&member), Secrets::default());
    }
}

#[test]
fn copies_merge_to_the_same_result_in_any_order() {
    let copy = |numbers: std::ops::Range<u64>| secrets(numbers.map(|number| entry(Name::Superuser, number, "su")));
    let all = copy(0..50);
    assert_eq!(copy(40..50).merged(copy(0..30)).merged(copy(20..45)), all);
    assert_eq!(all.clone().merged(copy(0..3)), all);
    assert_eq!(all.of_role("su").map(|entry| (entry.generation, entry.former.len())), Some((49, 32)));
}

#[test]
fn a_role_with_two_purposes_has_one_password() {
    let postgres = checked(secrets([entry(Name::Superuser, 1, "su"), entry(Name::Rewind, 5, "su")])).postgres;
    assert_eq!(postgres.superuser.password, Some(Secret::new("hidden-5")));
    assert_eq!(postgres.superuser.former_passwords, ["hidden-1", "file"].map(Secret::new));
    assert_eq!(postgres.rewind, Some(postgres.superuser));
    assert_eq!(postgres.replication.password, Some(Secret::new("file")));
}

#[test]
fn members_one_stage_apart_accept_each_other() {
    let (mut known, mut steps) = (Secrets::default(), vec![checked(Secrets::default())]);
    for generation in [10, 20] {
        for stage in std::iter::successors(Some(entry(Name::RestApi, generation, "admin").1), Entry::in_next_stage) {
            known.add(Name::RestApi, stage);
            steps.push(checked(known.clone()));
        }
    }
    let accepts = |server: usize, client: usize| {
        let (server, sent) = (&steps[server].restapi, steps[client].ctl.authentication.clone());
        server.authentication == sent || server.second_password == sent.map(|sent| sent.password)
    };
    assert!((1..steps.len()).all(|step| accepts(step, step - 1) && accepts(step - 1, step)));
    assert!(!accepts(3, 0) && !accepts(4, 0) && !accepts(6, 3));
}

#[test]
fn the_settings_name_the_origin_and_show_no_secret() {
    let local = local(KEY).with_secrets(secrets([entry(Name::Replication, 1, "repl")]));
    let layers = Layers { checked: check(&local, None).unwrap(), local, dynamic: Document::new() };
    let settings = layers.settings();
    let rotated = settings.iter().filter(|setting| setting.origin == Origin::Derived("secrets"));
    assert!(rotated.map(|setting| &setting.key).eq(["postgresql.authentication.replication.password"]));
    let shown = format!("{settings:?} {:?} {:?}", layers.checked, layers.local.secrets());
    assert!(!shown.contains("hidden") && !shown.contains("aaaa"), "{shown}");
}

#[test]
fn a_short_key_is_refused() {
    assert_eq!(check(&local("key: short"), None).unwrap_err()[0].path, "secrets.key");
}

#[test]
fn a_session_token_survives_a_copy_without_it_and_ends_with_its_key() {
    let dynamic = crate::backup_repository::set_up(&Document::new(), "main", None, Some(&"/b".parse().unwrap()));
    let in_force = |entries: &[&Entry]| {
        let mut sealed = Sealed::default();
        for entry in entries {
            sealed.add(Name::S3, entry, &keys(KEY)).unwrap();
        }
        let checked = check(&local(KEY).with_secrets(sealed.open(&keys(KEY))), Some(&dynamic)).unwrap();
        let repository = checked.postgres.pgbackrest.unwrap().managed.unwrap();
        [repository.s3_key, repository.s3_token].map(|it| it.map(|it| it.expose().to_owned()).unwrap_or_default())
    };
    let stripped = Entry::new(Name::S3, 1, "brief", "secret");
    let temporary = Entry { token: Some("token".to_owned()), ..stripped.clone() };
    assert_eq!(in_force(&[&temporary, &stripped]), ["brief", "token"]);
    assert_eq!(in_force(&[&stripped, &temporary]), ["brief", "token"]);
    assert_eq!(in_force(&[&temporary, &Entry::new(Name::S3, 2, "lasting", "secret")]), ["lasting", ""]);
    assert_eq!(in_force(&[&temporary, &Entry::new(Name::S3, 2, "", "")]), ["", ""]);
}

#[test]
fn the_names_of_the_roles_follow_the_key_of_the_superusers_password() {
    let (old, new, mut sealed) = (keys(KEY), keys(&KEY.replace('a', "c")), Sealed::default());
    let mut store = |name, keys| {
        sealed.add(name, &entry(name, 1, "su").1, keys).unwrap();
        [&old, &new].map(|keys| sealed.agent_may_store(Name::Roles, keys))
    };
    assert_eq!(store(Name::Roles, &old), [true, false]);
    assert_eq!(store(Name::Superuser, &old), [true, false]);
    assert_eq!(store(Name::Superuser, &new), [true, true]);
    assert_eq!(store(Name::Roles, &new), [false, true]);
}
