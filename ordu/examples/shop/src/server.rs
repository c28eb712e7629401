//! One process of the shop: a node of the cluster, and an HTTP server.

use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use ordu::inspect::MemberStatus;
use ordu::{CallError, Event, Node, Process};
use ordu_console::Console;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::cart::Cart;
use crate::{Failure, Options};

type Response = Result<String, (StatusCode, String)>;

/// Runs the process `number` with carts of type `P`.
pub(crate) async fn serve<P: Process<Env = ()>>(
    options: &Options,
    number: u16,
) -> Result<(), Failure> {
    let address = |number| (Ipv4Addr::LOCALHOST, options.cluster_port(number));
    let seeds = (0..options.nodes).filter(|other| *other != number).map(address);
    let mut builder = Node::builder(format!("n{number}"))
        .cluster("shop")
        .kind::<P>(())
        .listen(address(number))
        .seeds(seeds.map(|(host, port)| format!("{host}:{port}")));
    if options.has_store {
        builder = builder.copies_file(options.directory.join(format!("n{number}.ordu")));
    }
    let node = builder.start().await?;
    let leave = node.leave_on_signal()?;
    tokio::spawn(print_pauses(node.clone()));

    // The shop listens only on loopback. A public server would set a token.
    let console = Console::new(node.clone()).without_token().router()?;
    let routes = Router::new()
        .nest_service("/ordu", console)
        .route("/", get(status::<P>))
        .route("/carts/{cart}", get(show))
        .route("/carts/{cart}/{article}", post(add));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, options.http_port(number))).await?;
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes.with_state(node.clone()));
    let server = server.with_graceful_shutdown(async { drop(stopped.await) });
    let server = tokio::spawn(server.into_future());
    let left = leave.await;
    // Send the last responses. The event stream of an open console would never end.
    drop(stop);
    drop(timeout(Duration::from_secs(1), server).await);
    Ok(left?)
}

/// Returns the articles in a cart.
async fn show(State(node): State<Node>, Path(cart): Path<u64>) -> Response {
    match node.supervisor("default").get::<Cart>(format!("cart/{cart}")).articles().await {
        Err(CallError::NotFound) => Err((StatusCode::NOT_FOUND, "no such cart\n".into())),
        articles => Ok(lines(&articles.map_err(failed_call)?)),
    }
}

/// Adds an article to a cart, and creates the cart if necessary. Returns the articles in the cart.
async fn add(State(node): State<Node>, Path((cart, article)): Path<(u64, u64)>) -> Response {
    let (supervisor, name) = (node.supervisor("default"), format!("cart/{cart}"));
    let articles = match supervisor.get::<Cart>(&name).add(article).await {
        Err(CallError::NotFound) => {
            supervisor.ensure::<Cart>(&name, ()).await.map_err(unavailable)?.add(article).await
        }
        articles => articles,
    };
    Ok(lines(&articles.map_err(failed_call)?))
}

fn lines(articles: &[u64]) -> String {
    articles.iter().map(|article| format!("{article}\n")).collect()
}

/// Returns the version of the code, the number of members, and the number of carts on this node.
async fn status<P: Process>(State(node): State<Node>) -> Response {
    if !node.is_ready() {
        return Err(unavailable("the node is not ready"));
    }
    let up = node.members().into_iter().filter(|of| of.status == MemberStatus::Alive).count();
    let processes = node.supervisor("default").children().into_iter().filter_map(|of| of.process);
    let carts = processes.filter(|process| process.node() == node.id()).count();
    Ok(format!("{up} members, {carts} carts of version {}\n", P::VERSION))
}

/// A client may repeat its request after the status 503, but not after 504.
fn failed_call(error: CallError) -> (StatusCode, String) {
    if error.is_safe_to_retry() {
        return unavailable(error);
    }
    (StatusCode::GATEWAY_TIMEOUT, format!("{error}\n"))
}

fn unavailable(error: impl ToString) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string() + "\n")
}

/// Prints how long each cart that moves away has no process, in microseconds.
async fn print_pauses(node: Node) {
    let mut events = node.events();
    while let Some(event) = events.next().await {
        if let Ok(Event::StateMoved { duration, .. }) = event {
            println!("{}", duration.as_micros());
        }
    }
}
