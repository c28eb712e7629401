//! Servers, users and fakes outside the cluster, and the faults of the links to them.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Mutex;

use axum::Router;
use axum::routing::{get, post};
use ordu::Context;
use ordu_sim::plan::Action;
use ordu_sim::{
    Class, Client, Fake, Fault, N1, N2, N3, Outsider, RandomFault, ServiceCondition, Simulation,
    effects_once, eventually,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::transport::{Channel, Server};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::harness::assert_fails;
use crate::kit::SECOND;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The bodies of the requests that a mock has carried out.
#[derive(Clone, Default, PartialEq)]
struct Ledger(Vec<String>);

/// `/each` carries out each request, and `/once` only the first one with its body.
async fn bank(machine: Outsider) -> Outcome {
    let handler = |ignores_repeats: bool| {
        let ledger = machine.fake::<Ledger>();
        post(async move |body: String| {
            ledger.apply(format!("charge {body}"), |ledger| {
                if !(ignores_repeats && ledger.0.contains(&body)) {
                    ledger.0.push(body.clone());
                }
            });
        })
    };
    let app = Router::new().route("/each", handler(false)).route("/once", handler(true));
    Ok(axum::serve(TcpListener::bind("0.0.0.0:80").await?, app).await?)
}

#[derive(Default, Serialize, Deserialize)]
struct Till;

#[ordu::child(kind = "till", env = reqwest::Client)]
impl Till {
    async fn charge(&self, url: String, order: String, cx: &mut Context<Self>) -> bool {
        let attempt = || cx.env().post(&url).body(order.clone()).timeout(SECOND).send();
        attempt().await.is_ok() || attempt().await.is_ok()
    }
}

fn tills() -> Simulation {
    Simulation::new(3).child::<Till>(|_| reqwest::Client::new()).server("bank.test", bank)
}

fn charges(path: &'static str) -> Simulation {
    let simulation = tills().client(SECOND, async move |client| {
        let till = client.node().supervisor().ensure::<Till>(client.id(), ()).await?;
        till.charge(format!("http://bank.test/{path}"), format!("order 1{}", client.id())).await?;
        Ok(())
    });
    simulation.faults([RandomFault::ServiceFaults]).duration(30 * SECOND)
}

#[test]
fn retry_that_a_mock_carries_out_twice_breaks_effects_once() {
    let report = charges("each").seeds(80).without_shrinking().check().unwrap_err().to_string();
    for part in ["two requests have changed Ledger", "a mock changes Ledger for n", "charge order"]
    {
        assert!(report.contains(part), "{report}");
    }
    charges("each").expect(effects_once().allow("charge order")).seeds(8).run();
    let summary = charges("once").seeds(32).run();
    assert!(0 < summary.effects() && 0 < summary.failed_connections(), "{summary}");
}

#[test]
fn repeated_write_that_undoes_another_one_is_reported_as_a_lost_update() {
    #[derive(Clone, Default, PartialEq)]
    struct Page(String);

    let writes = |texts: [&'static str; 3]| {
        let simulation = Simulation::new(2).server("wiki.test", async |machine| {
            let page = machine.fake::<Page>();
            let store = async move |text: String| {
                page.apply(format!("store {text}"), |page| page.0 = text.clone());
            };
            let app = Router::new().route("/", post(store));
            Ok(axum::serve(TcpListener::bind("0.0.0.0:80").await?, app).await?)
        });
        simulation.seeds(1).script(async move |_| {
            for text in texts {
                reqwest::Client::new().post("http://wiki.test").body(text).send().await?;
            }
            Ok(())
        })
    };
    writes(["old", "old", "new"]).run();
    assert_fails(writes(["old", "new", "old"]), Class::Safety, "that is a lost update");
}

#[test]
fn server_feels_the_conditions_of_outside_services_and_single_cuts() {
    let simulation = tills().seeds(4).script(async |cluster| {
        let [a, b, _] = cluster.nodes();
        let on_a = a.supervisor().ensure::<Till>("a", ()).needs_node(a.id().clone()).await?;
        let on_b = b.supervisor().ensure::<Till>("b", ()).needs_node(b.id().clone()).await?;
        let url = || "http://bank.test/once".to_owned();
        cluster.cut(&a, "bank.test");
        assert!(!on_a.charge(url(), "cut".into()).await?);
        assert!(on_b.charge(url(), "fine".into()).await?);
        cluster.heal();
        assert!(on_a.charge(url(), "healed".into()).await?);

        cluster.inject(Fault::Services(ServiceCondition::Down));
        assert!(!on_a.charge(url(), "down".into()).await?);
        cluster.inject(Fault::Services(ServiceCondition::Mute));
        assert!(!on_a.charge(url(), "mute".into()).await?);
        assert_eq!(cluster.fake::<Ledger>().state().0, ["fine", "healed", "mute"]);
        Ok(())
    });
    simulation.run();
}

#[test]
fn server_that_cannot_start_fails_the_run() {
    let simulation = Simulation::new(2).script(async |_| Ok(()));
    let simulation = simulation.server("bank.test", async |_| Err("no certificate".into()));
    assert_fails(
        simulation,
        Class::Safety,
        "the server bank.test returns an error: no certificate",
    );
}

#[test]
#[should_panic(expected = "\"http://bank.test\" is no host name")]
fn url_is_no_name_of_a_server() {
    _ = Simulation::new(2).server("http://bank.test", bank);
}

async fn tell_name(client: Client) -> Outcome {
    let name = client.host().to_string();
    let app = Router::new().route("/", get(async move || name));
    Ok(axum::serve(TcpListener::bind("0.0.0.0:80").await?, app).await?)
}

#[test]
fn users_survive_a_kill_and_the_balancer_picks_only_nodes_in_service() {
    type Seen = Mutex<BTreeSet<String>>;
    let simulation = Simulation::new(3).on_start(tell_name).load_balancer("shop.test");
    let simulation = simulation.users(4, async |user| {
        let name = reqwest::get("http://shop.test").await?.text().await?;
        user.shared::<Seen>().lock().unwrap().insert(name);
        Ok(())
    });
    let simulation = simulation.seeds(4).script(async |cluster| {
        let seen = async || {
            cluster.sleep(SECOND).await;
            cluster.shared::<Seen>().lock().unwrap().clear();
            cluster.sleep(10 * SECOND).await;
            Vec::from_iter(cluster.shared::<Seen>().lock().unwrap().clone())
        };
        assert_eq!(seen().await, ["n1", "n2", "n3"]);
        cluster.kill(N1);
        cluster.freeze(N3);
        assert_eq!(seen().await, ["n2"]);
        cluster.kill(N2);
        assert!(reqwest::get("http://shop.test").await.is_err_and(|error| error.is_connect()));
        Ok(())
    });
    simulation.run();
}

#[test]
fn user_that_keeps_failing_after_the_repair_breaks_calls_recover() {
    type Starts = Mutex<Vec<ordu_sim::Host>>;
    let serve_once = async |client: Client| {
        let starts = client.shared::<Starts>();
        let is_restart = starts.lock().unwrap().contains(&client.host());
        starts.lock().unwrap().push(client.host());
        if is_restart { Ok(()) } else { tell_name(client).await }
    };
    let simulation = |url: &'static str| {
        let simulation = Simulation::new(2).on_start(serve_once).seeds(1);
        let simulation =
            simulation.users(1, async move |_| Ok(reqwest::get(url).await.map(drop)?));
        simulation.script(async |cluster| {
            cluster.sleep(SECOND).await;
            cluster.restart(N2).await;
            Ok(())
        })
    };
    assert_fails(simulation("http://n2"), Class::Liveness, "user u1 keeps failing");
    // This one fails without the restart too, so that may be the right answer.
    simulation("http://n2:81").run();
}

#[test]
fn tonic_works_under_random_faults() {
    let simulation = Simulation::new(3).load_balancer("grpc.test").on_start(async |_| {
        let (_reporter, service) = tonic_health::server::health_reporter();
        Ok(Server::builder().add_service(service).serve("0.0.0.0:50051".parse()?).await?)
    });
    let simulation = simulation.users(2, async |user| {
        let channel = Channel::from_static("http://grpc.test:50051").timeout(SECOND);
        let mut client = HealthClient::new(channel.connect_timeout(SECOND).connect().await?);
        loop {
            let status = client.check(HealthCheckRequest::default()).await?.into_inner().status;
            user.shared::<Mutex<Vec<i32>>>().lock().unwrap().push(status);
            tokio::time::sleep(SECOND).await;
        }
    });
    let is_serving = eventually("is serving", |moment| {
        let statuses = moment.shared::<Mutex<Vec<i32>>>().lock().unwrap().clone();
        assert!(10 < statuses.len() && statuses.iter().all(|status| *status == 1));
        Ok(())
    });
    simulation.expect(is_serving).seeds(16).run();
}

#[derive(Clone, Default, PartialEq)]
struct Database;

#[derive(Default, Serialize, Deserialize)]
struct Poller;

#[ordu::child(kind = "poller", env = Fake<Database>)]
impl Poller {
    async fn reaches_database(&self, cx: &mut Context<Self>) -> bool {
        let request = cx.env().call("select 1", |_| ());
        matches!(timeout(2 * SECOND, request).await, Ok(Ok(())))
    }
}

#[test]
fn one_machine_can_lose_a_fake() {
    let simulation = Simulation::new(3).child::<Poller>(|testbed| testbed.fake());
    let simulation = simulation.seeds(1).script(async |cluster| {
        let [a, b, _] = cluster.nodes();
        let on_a = a.supervisor().ensure::<Poller>("a", ()).needs_node(a.id().clone()).await?;
        let on_b = b.supervisor().ensure::<Poller>("b", ()).needs_node(b.id().clone()).await?;
        cluster.cut_fake::<Database>(&a);
        assert_eq!([on_a.reaches_database().await?, on_b.reaches_database().await?], [false, true]);
        cluster.heal();
        assert!(on_a.reaches_database().await?);
        Ok(())
    });
    simulation.run();
}

#[test]
fn faults_are_drawn_only_for_what_the_program_has() {
    // Returns the faults of the first seed, which fails.
    let faults = |simulation: Simulation| {
        let never = eventually("never", |_| Err("no".to_owned())).within(SECOND);
        let simulation = simulation.fault_interval(SECOND / 4).duration(10 * SECOND);
        let simulation = simulation.faults([RandomFault::StoreFaults, RandomFault::ServiceFaults]);
        let failure = simulation.expect(never).without_shrinking().check().unwrap_err();
        let steps = failure.plan().steps.iter();
        let faults = steps.filter(|step| matches!(step.action, Action::Fault(_)));
        String::from_iter(faults.map(|step| step.action.to_string()))
    };
    assert_eq!(faults(Simulation::new(2).client(SECOND, async |_| Ok(()))), "");
    let late_fake = Simulation::new(2).client(SECOND, async |client| {
        Ok(timeout(SECOND, client.fake::<Database>().call("select 1", |_| ())).await??)
    });
    let drawn = faults(late_fake);
    assert!(drawn.contains("outside services") && !drawn.contains("store"), "{drawn}");
}

#[test]
fn random_faults_cut_one_node_off_from_a_fake() {
    let simulation = Simulation::new(2).client(SECOND / 2, async |client| {
        let database = client.fake::<Database>();
        let request = timeout(25 * SECOND, database.call("select 1", |_| ()));
        Ok(request.await??)
    });
    let simulation = simulation.faults([RandomFault::ServiceFaults]).fault_interval(SECOND);
    let never = eventually("never", |_| Err("no".to_owned())).within(SECOND);
    let has_cut = |seconds: u32| {
        let simulation = simulation.clone().duration(seconds * SECOND);
        let failure = simulation.expect(never.clone()).without_shrinking().check().unwrap_err();
        let steps = &failure.plan().steps;
        steps.iter().any(|step| step.action.to_string().ends_with("is cut off from Database"))
    };
    // Half of the plans have such cuts, and each duration gives another plan.
    assert!((10..40).any(has_cut));
}
