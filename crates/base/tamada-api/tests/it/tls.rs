//! The server over TLS, with curl and with our own client.

use std::fs;
use std::net::SocketAddr;

use hyper::Method;
use tamada_api::client::{Call, CallError, Client, Password};
use tamada_model::{CtlConfig, Reply, RestApiConfig, Secret, TlsFiles, VerifyClient};
use tamada_net::tls::{ClientOptions, TlsClient, Verify};
use tamada_testing::Pki;
use tamada_wire::fixture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::harness::{TIMEOUT, TestServer, config, read_to_end, start, start_with};

/// Version 1 certificates with only a Common Name; the keys are encrypted.
fn pki() -> Pki {
    let pki = Pki::default();
    for (name, common_name) in [("server", "127.0.0.1"), ("client", "admin")] {
        pki.issue(name, common_name, "");
        pki.encrypt_key(name, "sesame");
    }
    pki
}

fn files(pki: &Pki, name: &str) -> TlsFiles {
    let file = |extension| Some(pki.path(&format!("{name}.{extension}")));
    TlsFiles { cert: file("crt"), key: file("key"), ca: Some(pki.path("ca.crt")) }
}

fn https(pki: &Pki, verify_client: VerifyClient) -> RestApiConfig {
    RestApiConfig {
        tls: files(pki, "server"),
        keyfile_password: Some(Secret::new("sesame")),
        verify_client,
        ..config()
    }
}

fn with_certificate(pki: &Pki) -> CtlConfig {
    CtlConfig { tls: files(pki, "client"), keyfile_password: Some(Secret::new("sesame")), ..CtlConfig::default() }
}

fn anonymous(pki: &Pki) -> CtlConfig {
    CtlConfig { tls: TlsFiles { ca: Some(pki.path("ca.crt")), ..TlsFiles::default() }, ..CtlConfig::default() }
}

/// The response with its headers; `None` if curl failed.
async fn curl(pki: &Pki, server: &TestServer, flags: &str) -> Option<String> {
    let mut curl = Command::new("curl");
    curl.args(["-si", "--noproxy", "*", "--cacert", "ca.crt"]).args(flags.split_whitespace());
    let output = curl.arg(format!("https://{}/primary", server.address)).current_dir(pki.path("")).output();
    let output = output.await.unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

async fn health(client: &Client, address: SocketAddr) -> Result<u16, CallError> {
    Ok(client.get(&format!("https://{address}/primary"), TIMEOUT).await?.status)
}

/// `POST /reload`, which the agent accepts if it gets that far.
async fn reload(client: &Client, server: &mut TestServer) -> Result<String, CallError> {
    let call = Call {
        method: Method::POST,
        url: format!("https://{}/reload", server.address),
        body: None,
        password: Password::Always,
    };
    let agent = async {
        server.reply_to_next(Reply::text(202, "reload scheduled")).await;
        std::future::pending().await
    };
    let response = tokio::select! { response = client.send(call, TIMEOUT) => response?, never = agent => never };
    Ok(format!("{} {}", response.status, response.text()))
}

#[tokio::test]
async fn verify_client_decides_which_requests_need_a_certificate() {
    let pki = pki();
    let (admin, anonymous) = (Client::new(&with_certificate(&pki)), Client::new(&anonymous(&pki)));
    for mode in [VerifyClient::None, VerifyClient::Optional, VerifyClient::Required] {
        let mut server = start_with(fixture::leader(), https(&pki, mode));
        assert_eq!(reload(&admin, &mut server).await.unwrap(), "202 reload scheduled");
        assert!(curl(&pki, &server, "--cert client.crt:sesame --key client.key").await.is_some());
        assert_eq!(curl(&pki, &server, "").await.is_some(), mode != VerifyClient::Required);
        let result = reload(&anonymous, &mut server).await;
        match mode {
            VerifyClient::None => assert_eq!(result.unwrap(), "202 reload scheduled"),
            VerifyClient::Optional => assert_eq!(result.unwrap(), "403 client certificate required"),
            VerifyClient::Required => {
                assert!(
                    matches!(&result, Err(CallError::Unreachable(why)) if why.text.contains("certificate required")),
                    "{result:?}"
                );
            }
        }
    }
}

/// The test's agent has no dashboard, so an admitted request gets 404.
#[tokio::test]
async fn without_a_password_the_dashboard_needs_a_client_certificate() {
    let pki = pki();
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::Optional));
    let url = format!("https://{}/ui/state", server.address);
    for (client, status) in [(anonymous(&pki), 403), (with_certificate(&pki), 404)] {
        assert_eq!(Client::new(&client).get(&url, TIMEOUT).await.unwrap().status, status);
    }
}

#[tokio::test]
async fn a_client_certificate_of_another_ca_is_refused() {
    let (pki, other) = (pki(), pki());
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::Optional));
    let mut foreign = with_certificate(&other);
    foreign.tls.ca = Some(pki.path("ca.crt"));
    let error = health(&Client::new(&foreign), server.address).await.unwrap_err();
    assert!(matches!(&error, CallError::Unreachable(why) if why.text.contains("unknown ca")), "{error:?}");
}

#[tokio::test]
async fn the_tool_verifies_the_server_unless_it_is_insecure_and_members_do_as_patroni_does() {
    let (pki, other) = (pki(), Pki::default());
    pki.issue("server", "elsewhere", "");
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::None));
    let mut other_ca = with_certificate(&pki);
    other_ca.tls.ca = Some(other.path("ca.crt"));
    for (config, secure_error, insecure_works) in [
        (anonymous(&pki), "does not match host name", true),
        (anonymous(&other), "certificate verify failed", true),
        (with_certificate(&pki), "does not match host name", true),
        (other_ca, "certificate verify failed", false),
    ] {
        let error = health(&Client::new(&config), server.address).await.unwrap_err();
        assert!(matches!(&error, CallError::Unreachable(why) if why.text.contains(secure_error)), "{error:?}");
        for client in [Client::for_agent(&config), Client::new(&CtlConfig { insecure: true, ..config.clone() })] {
            assert_eq!(health(&client, server.address).await.is_ok(), insecure_works, "{config:?}");
        }
    }
}

#[tokio::test]
async fn ciphers_and_https_headers_are_obeyed() {
    let pki = pki();
    let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let config = RestApiConfig {
        ciphers: Some("ECDHE-ECDSA-AES256-GCM-SHA384".into()),
        http_extra_headers: vec![header("X-Both", "http"), header("X-Http", "1")],
        https_extra_headers: vec![header("x-both", "https")],
        ..https(&pki, VerifyClient::None)
    };
    let server = start_with(fixture::leader(), config);
    assert_eq!(curl(&pki, &server, "--tls-max 1.2 --ciphers ECDHE-ECDSA-AES128-GCM-SHA256").await, None);
    let response = curl(&pki, &server, "--tls-max 1.2 --http1.0").await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200 OK") && response.ends_with('}'), "{response}");
    assert!(response.contains("\r\nX-Http: 1\r\nX-Both: https\r\n\r\n"), "{response}");
    assert_eq!(response.matches("X-Both").count(), 1, "{response}");
}

#[tokio::test]
async fn stalled_plain_and_abrupt_clients_do_not_hold_up_a_health_check() {
    let pki = pki();
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::None));
    let mut stalled = TcpStream::connect(server.address).await.unwrap();
    stalled.write_all(&[22, 3, 1]).await.unwrap();
    assert!(!server.get("/primary").await.contains("HTTP/"));

    // This client closes its side of the TCP connection after the request, without close_notify.
    let client = TlsClient::load(&ClientOptions { verify: Verify::None, ..ClientOptions::default() }).unwrap();
    let mut stream = client.connect("127.0.0.1", TcpStream::connect(server.address).await.unwrap()).await.unwrap();
    stream.write_all(b"OPTIONS /primary HTTP/1.0\r\n\r\n").await.unwrap();
    socket2::SockRef::from(stream.get_ref()).shutdown(std::net::Shutdown::Write).unwrap();
    let mut response = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    assert_eq!(response, "HTTP/1.0 200 OK\r\n\r\n");
}

#[tokio::test]
async fn no_health_check_fails_while_the_certificate_is_renewed_in_place() {
    let (pki, renewed) = (pki(), pki());
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::None));
    let checker = Client::for_agent(&CtlConfig::default());
    assert_eq!(health(&Client::new(&anonymous(&pki)), server.address).await.unwrap(), 200);
    for file in ["server.crt", "server.key"] {
        fs::write(pki.path(file), "").unwrap();
        assert_eq!(health(&checker, server.address).await.unwrap(), 200);
        fs::copy(renewed.path(file), pki.path(file)).unwrap();
        assert_eq!(health(&checker, server.address).await.unwrap(), 200);
    }
    let client = Client::new(&anonymous(&renewed));
    timeout(TIMEOUT, async { while health(&client, server.address).await.is_err() {} }).await.unwrap();
}

#[tokio::test]
async fn a_reload_switches_tls_on_and_off_and_closes_kept_plain_connections() {
    let pki = pki();
    let server = start(fixture::leader());
    let mut kept = TcpStream::connect(server.address).await.unwrap();
    kept.write_all(b"HEAD /primary HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    kept.read_u8().await.unwrap();

    server.config.send_replace(https(&pki, VerifyClient::None).into());
    timeout(TIMEOUT, read_to_end(&mut kept)).await.unwrap().unwrap();
    assert!(curl(&pki, &server, "").await.unwrap().starts_with("HTTP/1.1 200 OK"));
    assert!(!server.get("/primary").await.contains("HTTP/"));

    server.config.send_replace(config().into());
    timeout(TIMEOUT, async { while !server.get("/primary").await.starts_with("HTTP/1.0 200") {} }).await.unwrap();
}

#[tokio::test]
async fn an_unusable_certificate_never_falls_back_to_plain_text() {
    let pki = Pki::default();
    let server = start_with(fixture::leader(), https(&pki, VerifyClient::None));
    assert_eq!(server.get("/primary").await, "");
    pki.issue("server", "127.0.0.1", "");
    assert!(curl(&pki, &server, "").await.is_some());
}
