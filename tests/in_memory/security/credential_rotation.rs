//! Secrets and certificates of running nodes, on real sockets.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs};

use ordu::Node;
use ordu::admin::SetCredentialsError;
use ordu::config::{Credentials, CredentialsError};
use ordu::error::StartNodeError;
use ordu_core::transport::RejectionKind;
use ordu_fixtures::authority::Authority;
use ordu_tests::rotation::{Generations, NEW, OLD, probe, rotate, watching};
use rcgen::{CertificateParams, date_time_ymd};
use tempfile::tempdir;

use crate::harness::{Rig, codes, started, wait_until};

#[tokio::test]
async fn rotation_fails_no_call() {
    for all in [Generations::secrets(), Generations::authorities()] {
        let load = rotate(&all, tempdir().unwrap().path(), 100, Duration::from_millis(30)).await;
        assert_eq!(load.failed, 0, "of {} calls in {:?}", load.calls, load.duration);
        assert!(0 < load.calls);
    }
}

/// The second step of a rotation changes only how a node dials.
#[tokio::test]
async fn node_dials_with_the_first_secret_of_its_file() {
    let all = Generations::secrets();
    let folder = tempdir().unwrap();
    let a = started(Node::builder("a").credentials(all.credentials("a", &[NEW]))).await;
    for (generations, joins) in [([OLD, NEW], false), ([NEW, OLD], true)] {
        let b = watching("b", &all.write(folder.path(), "b", &generations));
        let b = b.seeds([a.local_addr()]).may_create_cluster(false).start().await.unwrap();
        let ready = b.wait_ready().timeout(Duration::from_secs(60)).await;
        assert_eq!(ready.is_ok(), joins, "{generations:?}: {ready:?}");
        b.abort().await;
    }
    a.abort().await;
}

#[tokio::test]
async fn expired_certificate_in_unchanged_files_is_reported() {
    let authority = Authority::new("shop");
    let folder = tempdir().unwrap();
    let paths = Generations::authorities().write(folder.path(), "a", &[OLD]);
    let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
    let mut lifetime = Duration::from_secs(1);
    let node = loop {
        params.not_after = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap() + lifetime;
        let [chain, key] = authority.sign(&params);
        for (path, text) in paths.iter().zip([chain, key, authority.pem()]) {
            fs::write(path, text).unwrap();
        }
        match watching("a", &paths).start().await {
            Ok(node) => break node,
            // On a slow machine, the certificate can expire before the start.
            Err(error) => assert!(format!("{error:?}").contains("has expired"), "{error:?}"),
        }
        lifetime *= 2;
    };
    let expected = ["invalid-credentials", "certificate-expires"];
    wait_until("the problems", async || codes(&node).await == expected).await;
    for problem in node.health().await.problems {
        assert!(problem.to_string().contains("has expired"), "{problem}");
    }
    node.abort().await;
}

#[tokio::test]
async fn certificate_is_reported_in_the_last_tenth_of_its_validity() {
    let authority = Authority::new("shop");
    let credentials = |age: u64, left: u64| {
        let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap();
        let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
        params.not_before = now - Duration::from_secs(age * 3600);
        params.not_after = now + Duration::from_secs(left * 3600);
        let [chain, key] = authority.sign(&params);
        Credentials::tls(chain, key, authority.pem()).unwrap()
    };
    let node = started(Node::builder("a").credentials(credentials(91, 9))).await;
    let problems = node.health().await.problems;
    let expected = "the certificate of this node expires within 9 h; renew it";
    assert_eq!(problems[0].to_string(), expected);
    for (age, left, count) in [(2, 1, 0), (89, 11, 0), (50_000, 719, 1), (50_000, 721, 0)] {
        node.admin().set_credentials(credentials(age, left)).unwrap();
        assert_eq!(codes(&node).await, vec!["certificate-expires"; count], "{left} h left");
    }
}

/// Cuts off the last bytes of the file at `path`.
fn truncate(path: &Path) {
    let content = fs::read(path).unwrap();
    fs::write(path, &content[..content.len() - 20]).unwrap();
}

#[tokio::test]
async fn invalid_file_keeps_the_old_credentials() {
    for all in [Generations::secrets(), Generations::authorities()] {
        let folder = tempdir().unwrap();
        let paths = all.write(folder.path(), "a", &[OLD]);
        let node = started(watching("a", &paths)).await;
        let admits = async |of| probe(&node, all.credentials("probe", &[of])).await.is_none();
        let reports = async |words: &str| {
            let problems = node.health().await.problems;
            problems.iter().any(|problem| problem.to_string().contains(words))
        };

        // The first bytes of the new credentials arrive.
        let next = all.write(folder.path(), "next", &[NEW]);
        truncate(&next[0]);
        fs::rename(&next[0], &paths[0]).unwrap();
        wait_until("the incomplete file", async || reports("complete").await).await;
        assert_eq!(codes(&node).await, ["invalid-credentials"]);
        assert!(admits(OLD).await && !admits(NEW).await);
        let error = watching("a", &paths).start().await.unwrap_err();
        assert_matches!(error, StartNodeError::Invalid { .. });

        fs::remove_file(&paths[0]).unwrap();
        wait_until("the missing file", async || reports("os error").await).await;
        assert!(admits(OLD).await);

        all.write(folder.path(), "a", &[NEW]);
        wait_until("the valid files", async || codes(&node).await.is_empty()).await;
        assert!(admits(NEW).await && !admits(OLD).await);
        node.abort().await;
    }
}

#[tokio::test]
async fn method_replaces_the_credentials_if_they_fit() {
    let secrets = Generations::secrets();
    let authorities = Generations::authorities();
    let node = started(Node::builder("a").credentials(secrets.credentials("a", &[OLD]))).await;
    let with_secret = async || probe(&node, secrets.credentials("probe", &[OLD])).await;

    let of_other_node = authorities.credentials("b", &[OLD]);
    let error = CredentialsError::OtherName { node: node.id().clone(), names: vec!["b".into()] };
    assert_eq!(node.admin().set_credentials(of_other_node.clone()), Err(error.into()));
    assert_eq!(with_secret().await, None);
    Node::builder("a").credentials(of_other_node.clone()).start().await.unwrap_err();

    node.admin().set_credentials(authorities.credentials("a", &[OLD])).unwrap();
    assert_eq!(with_secret().await, Some(RejectionKind::WrongCertificate));
    assert_eq!(probe(&node, authorities.credentials("probe", &[OLD])).await, None);
    node.abort().await;

    let custom = Rig::new().node("b").start().await.unwrap();
    let refused = custom.admin().set_credentials(of_other_node);
    assert_eq!(refused, Err(SetCredentialsError::NoTransport));
}

/// Runs itself in another process, which logs everything, and searches the output of that process.
#[tokio::test]
async fn secrets_and_keys_are_never_shown() {
    const VARIABLE: &str = "ORDU_TEST_CREDENTIAL_FILES";
    if let Some(paths) = env::var_os(VARIABLE) {
        return show_everything(&env::split_paths(&paths).collect::<Vec<_>>()).await;
    }
    for (all, private) in [(Generations::secrets(), 0), (Generations::authorities(), 1)] {
        let folder = tempdir().unwrap();
        let paths = ["a", "b"].map(|node| all.write(folder.path(), node, &[OLD, NEW]));
        let text = fs::read_to_string(&paths[0][private]).unwrap();
        let output = ordu_launcher::this_test(
            "security::credential_rotation::secrets_and_keys_are_never_shown",
        )
        .env(VARIABLE, env::join_paths(paths.concat()).unwrap())
        .output()
        .unwrap();
        let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{shown}");
        assert_eq!(shown.matches("cannot use the credential files").count(), 1, "{shown}");
        // Two nodes start, and one of them replaces its credentials.
        assert_eq!(shown.matches(["2 secrets", "valid until"][private]).count(), 3, "{shown}");
        assert_eq!(shown.contains("dialling with another secret"), private == 0, "{shown}");

        for line in text.lines().filter(|line| line.len() == 64) {
            let part = &line[8..24];
            let pair = |at: usize| u8::from_str_radix(&part[2 * at..][..2], 16).ok();
            let decoded: Option<Vec<u8>> = (0..8).map(pair).collect();
            assert!(!shown.contains(part), "{part} appears in {shown}");
            for bytes in decoded.as_deref().into_iter().chain([part.as_bytes()]) {
                let numbers = format!("{bytes:?}").replace(['[', ']'], "");
                assert!(!shown.contains(&numbers), "{numbers} appears in {shown}");
            }
        }
    }
}

/// Prints what two nodes log and report. Each has one half of `paths`.
#[allow(clippy::print_stdout, reason = "the parent process reads the output")]
async fn show_everything(paths: &[PathBuf]) {
    tracing_subscriber::fmt().with_max_level(tracing::Level::TRACE).init();
    let (of_a, of_b) = paths.split_at(paths.len() / 2);
    let builder = watching("a", of_a);
    println!("{builder:?}");
    let a = started(builder).await;
    started(watching("b", of_b).seeds([a.local_addr()])).await;
    probe(&a, Generations::secrets().credentials("probe", &[OLD])).await.unwrap();

    let private = &of_a[of_a.len() / 2];
    let content = fs::read(private).unwrap();
    let next = private.with_extension("next");
    fs::write(&next, &content).unwrap();
    truncate(&next);
    fs::rename(&next, private).unwrap();
    wait_until("the problem", async || codes(&a).await == ["invalid-credentials"]).await;
    let error = watching("a", of_a).start().await.unwrap_err();
    println!("{a:?} {:?} {:?} {error:?}", a.health().await, a.stats());

    // Secrets change places, and a key only gets an empty line.
    let text = String::from_utf8(content).unwrap();
    let swapped = text.split_inclusive('\n').rev().collect();
    fs::write(&next, if of_a.len() == 1 { swapped } else { text + "\n" }).unwrap();
    fs::rename(next, private).unwrap();
    wait_until("the valid files", async || codes(&a).await.is_empty()).await;
}
