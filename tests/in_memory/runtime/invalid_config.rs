//! Invalid configurations, which are rejected before the node starts.

use std::assert_matches;
use std::error::Error;
use std::iter::successors;
use std::net::Ipv4Addr;
use std::time::Duration;

use ordu::config::{
    ConfigError, IdError, LabelError, OnLeaseExpiry, Quorum, Role, Voters, VotersError,
};
use ordu::error::StartNodeError;
use ordu::{Node, NodeBuilder, SupervisorConfig};

use crate::harness::{isolated_node, node_id, waiter};

/// Returns the texts of the error and of its causes.
async fn refusal(node: NodeBuilder) -> Vec<String> {
    let error: &dyn Error = &node.start().await.unwrap_err();
    let causes = successors(Some(error), |&error| error.source());
    Vec::from_iter(causes.map(ToString::to_string))
}

async fn config_error(node: NodeBuilder) -> ConfigError {
    let error = node.start().await.unwrap_err();
    let StartNodeError::Config { source } = error else { panic!("{error:?}") };
    source
}

#[tokio::test]
async fn error_names_the_invalid_setting() {
    let node = isolated_node;
    let exclusive = SupervisorConfig::exclusive;
    let kind = |node: NodeBuilder| node.child::<waiter>(());
    for (node, text) in [
        (Node::builder(""), "node id is empty"),
        (Node::builder("a\n").cluster("x".repeat(64)), "invalid node name"),
        (Node::builder("a").cluster(""), "cluster name has 0 bytes, expected 1 to 64"),
        (Node::builder("a").cluster("x".repeat(65)), "cluster name has 65 bytes, expected 1 to 64"),
        (node().mailbox_capacity(0), "mailbox_capacity must not be zero"),
        (node().seeds(["b:1", ""]), r#"invalid seed address """#),
        (kind(kind(node())), r#"duplicate process kind "waiter""#),
        (node().label("", "eu"), "invalid label"),
        (node().members(["b", "c"]), "a is not on the list of members; add it"),
        (node().members(["a", ""]), r#"invalid member name """#),
        (node().voters(["a", "b\n", "c"]), r#"invalid voter name "b\n""#),
        (node().voters(["a"]).supervisor(exclusive("")), r#"invalid supervisor name """#),
        (node().supervisor(exclusive("pay")), r#"supervisor "pay" needs voters; configure 3 or 5"#),
    ] {
        let refusal = refusal(node).await;
        assert!(refusal.contains(&text.to_owned()), "{refusal:?} lacks {text:?}");
    }
    for name in ["", "a\tb", &"x".repeat(513)] {
        for (node, what) in
            [(node().registry(name), "registry"), (node().groups(name), "group namespace")]
        {
            assert_eq!(refusal(node).await[0], format!("invalid {what} name {name:?}"));
        }
    }

    let error = node().label("zone", "eu\n1").start().await.unwrap_err();
    let source = IdError::ControlCharacter { what: "value" };
    let cause = LabelError::Invalid { key: "zone".into(), source };
    assert_eq!(error.source().unwrap().downcast_ref(), Some(&cause));
    let public = refusal(Node::builder("a").listen((Ipv4Addr::UNSPECIFIED, 0))).await;
    assert!(public.concat().contains("secret"), "{public:?}");
}

#[tokio::test]
async fn inconsistent_settings_are_refused() {
    let fast = || isolated_node().failure_timeout(Duration::from_secs(1));
    let error = config_error(fast()).await;
    assert_matches!(error, ConfigError::TooShort { what: "failure_timeout", .. });
    let consistent = fast().configure(|of| of.heartbeat_interval = Duration::from_millis(100));
    consistent.start().await.unwrap();
    config_error(isolated_node().configure(|of| of.tuning.starts_at_once = 0)).await;

    let error = Node::builder("a").role(Role::Client).start().await.unwrap_err();
    assert_matches!(error, StartNodeError::NoSeeds);
}

#[tokio::test]
async fn invalid_voters_and_lease_settings_are_refused() {
    let tills = || SupervisorConfig::with_quorum("tills", Quorum::Voters);
    let error = isolated_node().supervisor(tills()).start().await.unwrap_err();
    assert_matches!(error, StartNodeError::NoVoters { supervisor } if supervisor == "tills");
    let aborting = tills().on_lease_expiry(OnLeaseExpiry::Abort);
    let error = isolated_node().voters(["a"]).supervisor(aborting).start().await.unwrap_err();
    assert_matches!(error, StartNodeError::NotExclusive { supervisor } if supervisor == "tills");

    let refusal = async |voters: Voters| {
        let error = config_error(isolated_node().voters(voters)).await;
        let ConfigError::Voters(refusal) = error else { panic!("{error:?}") };
        refusal
    };
    let short = Voters { lease: Duration::from_millis(1), ..Voters::new([node_id("a")]) };
    assert_matches!(refusal(short).await, VotersError::Lease { .. });
    let wild = Voters { rate_error_ppm: 1_000_000, ..Voters::new([node_id("a")]) };
    assert_matches!(refusal(wild).await, VotersError::RateError { .. });
    assert_matches!(refusal(Voters::new([])).await, VotersError::Count { count: 0, .. });
}
