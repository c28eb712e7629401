//! Mounting, the token, and attacks from other sites.

use std::assert_matches;
use std::collections::BTreeSet;

use axum::Router;
use axum::routing::get;
use ordu_console::model::Snapshot;
use ordu_console::{AccessLevel, Console, ConsoleError};
use tokio::net::TcpListener;

use crate::cluster::{builder, serve, started};
use crate::http::{Http, JSON};

const TOKEN: &str = "correct-horse-battery";

const ALL: [AccessLevel; 4] =
    [AccessLevel::Monitor, AccessLevel::Read, AccessLevel::Call, AccessLevel::Operator];
const MONITORS: &[AccessLevel] = &[AccessLevel::Monitor, AccessLevel::Read, AccessLevel::Operator];
const READERS: &[AccessLevel] = &[AccessLevel::Read, AccessLevel::Operator];
const CALLERS: &[AccessLevel] = &[AccessLevel::Call, AccessLevel::Operator];
const OPERATORS: &[AccessLevel] = &[AccessLevel::Operator];

/// Every route with data, and who may use it.
const ROUTES: [(&str, &str, &[AccessLevel]); 34] = [
    ("GET", "api/access", &ALL),
    ("GET", "metrics", MONITORS),
    ("GET", "api/snapshot", MONITORS),
    ("GET", "api/overview", MONITORS),
    ("GET", "api/stream", MONITORS),
    ("GET", "api/health", MONITORS),
    ("GET", "api/child", MONITORS),
    ("GET", "api/names", MONITORS),
    ("GET", "api/groups", MONITORS),
    ("GET", "api/group", MONITORS),
    ("GET", "api/events", MONITORS),
    ("GET", "api/plan", MONITORS),
    ("POST", "api/action", OPERATORS),
    ("GET", "api/kinds", MONITORS),
    ("GET", "api/list", READERS),
    ("GET", "api/backlog", READERS),
    ("GET", "api/find", READERS),
    ("GET", "api/entity", READERS),
    ("GET", "api/history", READERS),
    ("GET", "api/steps", READERS),
    ("GET", "api/rows", READERS),
    ("GET", "api/follow", READERS),
    ("GET", "api/state", READERS),
    ("GET", "api/export", READERS),
    ("POST", "api/state", OPERATORS),
    ("POST", "api/call", CALLERS),
    ("POST", "api/subscribe", CALLERS),
    ("POST", "api/plan-run", OPERATORS),
    ("POST", "api/repair", OPERATORS),
    ("POST", "api/correct-call", OPERATORS),
    ("POST", "api/pause-calls", OPERATORS),
    ("POST", "api/resume-calls", OPERATORS),
    ("POST", "api/delete-kind", OPERATORS),
    ("POST", "api/import", OPERATORS),
];
const CORDON: &str = r#"{"action": "cordon", "node": "a"}"#;

/// A router lists its paths only in its debug output. The next test covers the methods.
#[tokio::test]
async fn table_lists_every_path_of_the_router() {
    let console =
        Console::new(started(builder("a")).await).token("ann", AccessLevel::Monitor, TOKEN);
    let debug = format!("{:?}", console.router().unwrap());
    let mut served =
        BTreeSet::from_iter(debug.split('"').filter_map(|text| text.strip_prefix('/')));
    let without_data = ["", "index.html", "healthz", "readyz", "api", "api/"];
    served.retain(|path| !without_data.contains(path) && !path.starts_with("page/"));
    served.retain(|path| *path != "api/{*unknown}" && !path.contains("axum_fallback"));
    assert_eq!(served, ROUTES.map(|(_, path, _)| path).into());
}

#[tokio::test]
async fn each_token_opens_only_its_own_routes() {
    let node = started(builder("a")).await;
    // Neither of these settings may widen what a token allows.
    let mut console =
        Console::new(node.clone()).allow_private_timers().without_token(AccessLevel::Operator);
    for access in ALL {
        console = console.token("ann", access, format!("{TOKEN}-{access:?}"));
    }
    let http = serve(console).await;
    assert_eq!(http.get("api/health").await.status, 401);
    for access in ALL {
        let headers = [&format!("Authorization: Bearer {TOKEN}-{access:?}"), JSON];
        for (_, path, _) in ROUTES {
            for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
                let listed = if method == "HEAD" { "GET" } else { method };
                let route = ROUTES.iter().find(|route| (route.0, route.1) == (listed, path));
                let expected = match route {
                    Some((.., allowed)) if allowed.contains(&access) => None,
                    Some(_) => Some(403),
                    None => Some(405),
                };
                let (response, _) = http.open(method, path, &headers, CORDON).await;
                let refusal =
                    [401, 403, 405, 500].into_iter().find(|code| *code == response.status);
                assert_eq!(refusal, expected, "{method} {path} with {access:?}");
            }
        }
        let may_act = access == AccessLevel::Operator;
        assert_eq!(node.admin().cordons().await.unwrap().len(), usize::from(may_act));
        if MONITORS.contains(&access) {
            let snapshot: Snapshot = http.send("GET", "api/snapshot", &headers, "").await.json();
            assert_eq!(snapshot.can.is_empty(), !may_act);
        }
    }
}

#[tokio::test]
async fn console_is_never_open_by_accident() {
    let console = Console::new(started(builder("a")).await);
    assert_matches!(console.clone().router(), Err(ConsoleError::NoToken));
    for console in [console.clone(), console.clone().without_token(AccessLevel::Monitor)] {
        let refused = console.serve("0.0.0.0:0").await;
        assert_matches!(refused, Err(ConsoleError::NotLoopback { .. }));
    }
    for token in ["", "short", "sixteen letters with spaces"] {
        let router = console
            .clone()
            .without_token(AccessLevel::Monitor)
            .token("ann", AccessLevel::Operator, token)
            .router();
        assert!(matches!(router, Err(ConsoleError::InvalidToken)), "{token}");
    }
    let console = console.token("ann", AccessLevel::Operator, TOKEN);
    let ambiguous = console.clone().token("ann", AccessLevel::Read, TOKEN).router();
    assert_matches!(ambiguous, Err(ConsoleError::InvalidToken));
    let swapped = console.clone().token(TOKEN, AccessLevel::Read, "support-department").router();
    assert_matches!(swapped, Err(ConsoleError::InvalidToken));
    assert!(!format!("{console:?}").contains(TOKEN));
    let server = console.clone().serve("0.0.0.0:0").await.unwrap();
    assert!(server.url().starts_with("http://127.0.0.1:"));
    assert_matches!(console.serve(server.local_addr()).await, Err(ConsoleError::Listen(_)));
}

#[tokio::test]
async fn token_guards_all_routes_with_data() {
    let node = started(builder("a")).await;
    let http = serve(Console::new(node.clone()).token("ann", AccessLevel::Operator, TOKEN)).await;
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
    for (method, path, _) in ROUTES.into_iter().chain([("GET", "api/other", MONITORS)]) {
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
    let http = serve(
        Console::new(node.clone()).without_token(AccessLevel::Operator).allow_host("admin.example"),
    )
    .await;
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
    let console = Console::new(started(builder("a")).await)
        .without_token(AccessLevel::Monitor)
        .router()
        .unwrap();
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
