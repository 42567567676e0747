//! The members are played by listeners with fixed answers.

use std::sync::Arc;

use serde_json::json;
use tamada_model::{Member, MemberName, SystemId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

/// The bodies by path. A member without any accepts connections, and never answers.
struct Played {
    url: String,
    bodies: Arc<Mutex<Vec<(&'static str, Value)>>>,
}

impl Played {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let played = Self { url: format!("http://{}", listener.local_addr().unwrap()), bodies: Arc::default() };
        let bodies = played.bodies.clone();
        tokio::spawn(async move {
            let (mut unanswered, mut request) = (Vec::new(), [0; 1024]);
            while let Ok((mut stream, _)) = listener.accept().await {
                let length = stream.read(&mut request).await.unwrap_or(0);
                let request = String::from_utf8_lossy(&request[..length]);
                let found = locked(&bodies).iter().find(|(path, _)| request.contains(path)).cloned();
                match found {
                    Some((_, body)) => {
                        drop(stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await)
                    }
                    None => unanswered.push(stream),
                }
            }
        });
        played
    }

    fn answers(&self, document: TopologyDocument) {
        *locked(&self.bodies) = vec![("/tamada/topology", document.to_json())];
    }
}

fn cluster(leader: &str, members: &[&Played]) -> TopologyDocument {
    let member = |played: &&Played| {
        let key = Member { api_url: Some(format!("{}/patroni", played.url)), ..Member::default() };
        (MemberName::new(&played.url), Arc::new(key))
    };
    TopologyDocument {
        scope: "main".to_owned(),
        system_id: SystemId::parse("7000000001"),
        is_current: true,
        leader: Some(leader.into()),
        members: members.iter().map(member).collect(),
        ..TopologyDocument::default()
    }
}

fn source(configured: &[&Played], data_dir: Option<&PathBuf>) -> Members {
    let members = Members::new(Client::default(), "main");
    members.configure(&configured.iter().map(|played| played.url.clone()).collect::<Vec<_>>(), data_dir);
    members
}

async fn read(members: &Members) -> String {
    match members.read().await {
        Reading::Current(document) => format!("leader {}", document.leader.unwrap()),
        Reading::Outdated(document) => format!("{} members", document.members.len()),
        failed => failed.failure().unwrap(),
    }
}

#[tokio::test]
async fn only_a_member_that_has_read_the_dcs_names_the_leader() {
    let (hung, cut_off, healthy) = (Played::start().await, Played::start().await, Played::start().await);
    cut_off.answers(TopologyDocument { is_current: false, ..cluster("old", &[&cut_off]) });
    healthy.answers(cluster("new", &[&healthy]));
    let members = source(&[&hung, &cut_off, &healthy], None);
    assert_eq!(read(&members).await, "leader new");
    assert_eq!(locked(&members.book).urls()[0], healthy.url);

    let status = json!({"state": "running", "database_system_identifier": "7000000001", "patroni": {"scope": "main"}});
    let listed = json!({"members": [{"name": "p", "role": "leader", "api_url": hung.url}]});
    *locked(&hung.bodies) = vec![("/tamada/topology", status), ("/cluster", listed)];
    healthy.answers(TopologyDocument { is_current: false, ..cluster("new", &[&healthy]) });
    assert_eq!(read(&members).await, "3 members");
}

#[tokio::test]
async fn a_restarted_router_finds_its_cluster_although_the_configured_address_is_anothers() {
    let data_dir = std::env::temp_dir().join(format!("tamada-router-members-{}", std::process::id()));
    let (first, second) = (Played::start().await, Played::start().await);
    first.answers(cluster("ours", &[&second]));
    let members = source(&[&first], Some(&data_dir));
    assert_eq!(read(&members).await, "leader ours");
    let is_written = async {
        while !data_dir.join("members.json").exists() {
            tokio::time::sleep(NEXT_AFTER).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_written).await.unwrap();

    let members = source(&[&first], Some(&data_dir));
    first.answers(TopologyDocument { system_id: SystemId::parse("7000000002"), ..cluster("theirs", &[&first]) });
    second.answers(TopologyDocument { scope: "other".to_owned(), ..cluster("theirs", &[&second]) });
    let errors = read(&members).await;
    assert!(errors.contains("7000000002, not 7000000001") && errors.contains("cluster other, not main"), "{errors}");
    second.answers(TopologyDocument { system_id: SystemId::parse("7000000003"), ..cluster("upgraded", &[&second]) });
    assert_eq!(read(&members).await, "leader upgraded");

    let third = Played::start().await;
    third.answers(TopologyDocument { system_id: SystemId::parse("7000000004"), ..cluster("chosen", &[&third]) });
    members.configure(std::slice::from_ref(&third.url), None);
    assert_eq!(read(&members).await, "leader chosen");
    // The last write may still be under way.
    let _ = std::fs::remove_dir_all(data_dir);
}
