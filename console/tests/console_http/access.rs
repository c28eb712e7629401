//! Mounting, the token, and attacks from other sites.

use axum::Router;
use axum::routing::get;
use ordu_console::model::Snapshot;
use ordu_console::{Console, ConsoleError};
use tokio::net::TcpListener;

use crate::cluster::{builder, serve, started};
use crate::http::{Http, JSON};

const TOKEN: &str = "correct-horse-battery";
const ROUTES: [(&str, &str, Right); 27] = [
    ("GET", "metrics", Right::View),
    ("GET", "api/snapshot", Right::View),
    ("GET", "api/overview", Right::View),
    ("GET", "api/stream", Right::View),
    ("GET", "api/health", Right::View),
    ("GET", "api/child", Right::View),
    ("GET", "api/names", Right::View),
    ("GET", "api/plan", Right::View),
    ("POST", "api/action", Right::Actions),
    ("POST", "api/control", Right::Actions),
    ("GET", "api/kinds", Right::View),
    ("GET", "api/keys", Right::EntityReads),
    ("GET", "api/backlog", Right::EntityReads),
    ("GET", "api/find", Right::EntityReads),
    ("GET", "api/entity", Right::EntityReads),
    ("GET", "api/rows", Right::EntityReads),
    ("GET", "api/follow", Right::EntityReads),
    ("GET", "api/state", Right::EntityReads),
    ("GET", "api/export", Right::EntityReads),
    ("POST", "api/state", Right::EntityChanges),
    ("POST", "api/call", Right::EntityChanges),
    ("POST", "api/repair", Right::EntityChanges),
    ("POST", "api/correct-call", Right::EntityChanges),
    ("POST", "api/pause-calls", Right::EntityChanges),
    ("POST", "api/resume-calls", Right::EntityChanges),
    ("POST", "api/delete-kind", Right::EntityChanges),
    ("POST", "api/import", Right::EntityChanges),
];
const CORDON: &str = r#"{"action": "cordon", "node": "a"}"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Right {
    View,
    Actions,
    EntityReads,
    EntityChanges,
}

/// A router cannot list its routes, so this test finds them in the source.
#[test]
fn tests_cover_every_route() {
    let source = [include_str!("../../src/routes.rs"), include_str!("../../src/entities/mod.rs")];
    let literals = source.iter().flat_map(|text| text.split('"'));
    let mut served = Vec::from_iter(literals.filter_map(|literal| literal.strip_prefix('/')));
    let without_data = ["", "healthz", "readyz", "api", "api/", "api/{*unknown}"];
    served.retain(|path| !without_data.contains(path) && !path.starts_with("/!"));
    assert_eq!(served, ROUTES.map(|(_, path, _)| path));
}

#[tokio::test]
async fn each_right_opens_only_its_own_routes() {
    let node = started(builder("a")).await;
    let console = Console::new(node.clone());
    for (granted, console) in [
        (Right::View, console.clone()),
        (Right::View, console.clone().allow_private_timers()),
        (Right::EntityReads, console.clone().allow_entity_reads()),
        (Right::EntityChanges, console.clone().allow_entity_changes()),
        (Right::Actions, console.allow_actions()),
    ] {
        let http = serve(console).await;
        for (method, path, needed) in ROUTES {
            let (response, _) = http.open(method, path, &[JSON], CORDON).await;
            let is_forbidden = needed != Right::View && needed != granted;
            assert_eq!(response.status == 403, is_forbidden, "{method} {path} with {granted:?}");
        }
        let may_act = granted == Right::Actions;
        assert_eq!(node.admin().cordons().await.unwrap().len(), usize::from(may_act));
        let snapshot: Snapshot = http.get("api/snapshot").await.json();
        assert_eq!(snapshot.can.is_empty(), !may_act);
    }
}

#[tokio::test]
async fn console_is_never_open_by_accident() {
    let console = Console::new(started(builder("a")).await);
    assert!(matches!(console.clone().router(), Err(ConsoleError::NoToken)));
    for console in [console.clone(), console.clone().without_token()] {
        let refused = console.serve("0.0.0.0:0").await;
        assert!(matches!(refused, Err(ConsoleError::NotLoopback { .. })), "{refused:?}");
    }
    for token in ["", "short", "sixteen letters with spaces"] {
        let router = console.clone().without_token().token(token).router();
        assert!(matches!(router, Err(ConsoleError::InvalidToken)), "{token}");
    }
    let console = console.token(TOKEN);
    assert!(!format!("{console:?}").contains(TOKEN));
    let server = console.clone().serve("0.0.0.0:0").await.unwrap();
    assert!(server.url().starts_with("http://127.0.0.1:"));
    assert!(matches!(console.serve(server.local_addr()).await, Err(ConsoleError::Listen(_))));
}

#[tokio::test]
async fn token_guards_all_routes_with_data() {
    let node = started(builder("a")).await;
    let http = serve(Console::new(node.clone()).allow_actions().token(TOKEN)).await;
    for path in ["", "index.html", "healthz", "readyz"] {
        assert_eq!(http.get(path).await.status, 200, "{path}");
    }
    let wrong = [
        "Accept: */*".to_owned(),
        "Authorization: Bearer ".to_owned(),
        format!("Authorization: Bearer {}", &TOKEN[..20]),
        format!("Authorization: Bearer {TOKEN}x"),
        format!("Authorization: Bearer {}", TOKEN.to_uppercase()),
        format!("Authorization: Basic {TOKEN}"),
    ];
    for (method, path, _) in ROUTES.into_iter().chain([("GET", "api/other", Right::View)]) {
        for header in &wrong {
            let response = http.send(method, path, &[header, JSON], CORDON).await;
            assert_eq!(response.error(), "401 unauthorized", "{path} {header}");
            assert!(response.head.contains("www-authenticate: bearer"));
        }
    }
    assert_eq!(node.admin().cordons().await.unwrap(), []);

    // With a token, the host can have any name.
    let headers = [&format!("Authorization: Bearer {TOKEN}"), JSON, "Host: shop-0.example"];
    assert_eq!(http.send("POST", "api/action", &headers, CORDON).await.status, 200);
    assert_eq!(node.admin().cordons().await.unwrap().len(), 1);
}

#[tokio::test]
async fn other_sites_cannot_use_a_console_without_token() {
    let node = started(builder("a")).await;
    let http = serve(Console::new(node.clone()).allow_actions().allow_host("admin.example")).await;
    for header in [
        "Host: evil.example",
        "Host: localhost.evil.example:80",
        "Host: 127.0.0.1.evil.example",
        "Origin: http://evil.example",
        "Origin: http://127.0.0.1:1",
        "Origin: null",
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Site: same-site",
    ] {
        let response = http.send("POST", "api/action", &[header, JSON], CORDON).await;
        assert_eq!(response.error(), "403 forbidden", "{header}");
        assert_eq!(http.send("GET", "api/snapshot", &[header], "").await.status, 403, "{header}");
    }
    for header in ["Content-Type: text/plain", "Content-Type: text/plain; application/json"] {
        let response = http.send("POST", "api/action", &[header], CORDON).await;
        assert_eq!(response.error(), "400 bad_request");
    }
    assert_eq!(node.admin().cordons().await.unwrap(), []);

    for headers in [
        ["Host: localhost:7", "Origin: http://localhost:7"],
        ["Host: [::1]:7", "Sec-Fetch-Site: same-origin"],
        ["Host: admin.example", "Sec-Fetch-Site: none"],
        ["Host: 10.0.0.1", "Origin: https://admin.example"],
    ] {
        assert_eq!(http.send("GET", "api/health", &headers, "").await.status, 200, "{headers:?}");
    }
    let page = http.get("").await;
    assert!(page.head.contains("content-security-policy: default-src 'none';"), "{page:?}");
    assert!(page.head.contains("frame-ancestors 'none'") && !page.head.contains("unsafe"));
}

#[tokio::test]
async fn router_works_under_any_prefix() {
    let console = Console::new(started(builder("a")).await).without_token().router().unwrap();
    let routes = Router::new().route("/own", get("own")).fallback(get("fallback"));
    let routes =
        routes.nest_service("/deep/ordu", console.clone()).nest("/nested", console.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = Http { url: format!("http://{}/", listener.local_addr().unwrap()) };
    tokio::spawn(axum::serve(listener, routes.merge(console)).into_future());

    for prefix in ["", "deep/ordu/", "nested/"] {
        assert!(http.get(&format!("{prefix}index.html")).await.body.contains("<title>"));
        assert!(http.get(&format!("{prefix}api/health")).await.body.contains("ready"));
    }
    assert!(http.get("deep/ordu/").await.body.contains("<title>"));
    assert!(http.get("deep/ordu").await.head.contains("location: ./ordu/index.html\r"));
    assert!(http.get("nested").await.head.contains("location: ./nested/index.html\r"));
    for (path, body) in [("own", "own"), ("other", "fallback")] {
        let response = http.get(path).await;
        assert_eq!(response.body, body);
        assert!(!response.head.contains("content-security-policy"));
    }
}
