//! `psql` and the store get the same URLs, and must end up with the same sessions.

use ordu::store::Store;
use ordu_store_postgres::{Postgres, TestServer};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use crate::{NO_FSYNC, assert_refused, node};

const MODES: [&str; 6] = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];

const SESSIONS: &str = "SELECT usename, datname, client_addr, version, client_dn
    FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)";

/// The name of each user says how it can log in.
const ACCESS: &str = "
    local all all trust
    hostssl all encrypted all trust
    hostnossl all plain all trust
    hostssl all certified all cert
    host all secret all scram-sha-256
    host all ordu all trust";

struct Oracle {
    server: TestServer,
    folder: String,
    authority: Issuer<'static, KeyPair>,
}

fn subject(common_name: &str, alternatives: &[&str]) -> CertificateParams {
    let alternatives = Vec::from_iter(alternatives.iter().map(ToString::to_string));
    let mut subject = CertificateParams::new(alternatives).unwrap();
    subject.distinguished_name.push(DnType::CommonName, common_name);
    subject
}

fn authority(common_name: &str) -> CertificateParams {
    let mut authority = subject(common_name, &[]);
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority
}

fn write_self_signed(server: &TestServer, file: &str, subject: &CertificateParams) -> KeyPair {
    let key = KeyPair::generate().unwrap();
    server.write(&format!("{file}.crt"), &subject.self_signed(&key).unwrap().pem());
    server.write(&format!("{file}.key"), &key.serialize_pem());
    key
}

impl Oracle {
    /// The server has a certificate for `db.test`, from the authority in `root.crt`.
    fn start() -> Option<Self> {
        let server = TestServer::start(&[NO_FSYNC, "unix_socket_directories = '..'"])?;
        server.sql(
            "CREATE USER encrypted; CREATE USER plain; CREATE USER certified;
             CREATE USER secret PASSWORD 'a+b:?@/%'",
        );
        write_self_signed(&server, "other", &authority("other"));
        let key = write_self_signed(&server, "root", &authority("root"));
        let folder = server.run("/bin/pwd", &[]);
        let oracle = Self { server, folder, authority: Issuer::new(authority("root"), key) };
        oracle.issue("data/server", &subject("common.test", &["db.test"]));
        oracle.server.write("data/pg_hba.conf", ACCESS);
        oracle.restart("");
        Some(oracle)
    }

    fn issue(&self, file: &str, subject: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        let certificate = subject.signed_by(&key, &self.authority).unwrap();
        self.server.write(&format!("{file}.crt"), &certificate.pem());
        self.server.write(&format!("{file}.key"), &key.serialize_pem());
    }

    fn restart(&self, setting: &str) {
        let settings = format!("ssl = on\nssl_ca_file = '../root.crt'\n{setting}");
        self.server.stop();
        self.server.write("data/postgresql.auto.conf", &settings);
        self.server.resume();
    }

    /// In `url`, `~` stands for the folder of the server.
    fn expand(&self, url: &str) -> String {
        url.replace("PORT", &self.server.port().to_string()).replace('~', &self.folder)
    }

    fn url(&self, query: &str) -> String {
        self.expand(&format!("postgres://ordu@db.test:PORT/postgres?hostaddr=127.0.0.1&{query}"))
    }

    /// Returns whether both have connected.
    async fn compare_url(&self, url: &str) -> bool {
        let psql = TestServer::find("initdb").unwrap().with_file_name("psql");
        // Under root, psql runs as another user, and gives up TLS if it cannot search its home.
        let script = r#"unset PGHOST PGPORT PGUSER PGPASSWORD PGDATABASE
            HOME=$PWD "$0" -XAtw "$@" || true"#;
        let own = format!("{SESSIONS} WHERE pid = pg_backend_pid()");
        let arguments = ["-c", script, psql.to_str().unwrap(), "-c", &own, url];
        let expected = self.server.run("/bin/sh", &arguments);

        let store = Postgres::new(url);
        let result = store.export(None, 1).await;
        let newest = "WHERE application_name = 'ordu' ORDER BY backend_start DESC LIMIT 1";
        let found = result.as_ref().map(|_| self.server.sql(&format!("{SESSIONS} {newest}")));
        assert_eq!(found.unwrap_or_default(), expected, "{url}: {result:?}");
        result.is_ok()
    }

    async fn compare(&self, query: &str) -> bool {
        self.compare_url(&self.url(query)).await
    }

    /// Returns in how many modes both have connected.
    async fn compare_modes(&self, query: &str) -> usize {
        let mut connected = 0;
        for mode in MODES {
            connected += usize::from(self.compare(&format!("sslmode={mode}&{query}")).await);
        }
        connected
    }
}

#[tokio::test]
async fn each_sslmode_means_what_it_means_to_psql() {
    let Some(oracle) = Oracle::start() else { return };
    for (query, connected) in [
        ("sslrootcert=~/missing", 4),
        ("sslrootcert=~/root.crt", 6),
        ("sslrootcert=~/other.crt", 3),
        ("sslrootcert=~/root.crt&host=common.test", 5),
        ("sslrootcert=~/root.crt&user=encrypted", 5),
        ("sslrootcert=~/root.crt&user=plain", 3),
        ("hostaddr=&host=~", 6),
    ] {
        assert_eq!(oracle.compare_modes(query).await, connected, "{query}");
    }
    assert!(!oracle.compare("sslmode=verify-full&sslrootcert=system").await);
    oracle.restart("ssl_max_protocol_version = 'TLSv1.2'");
    assert!(oracle.compare("sslmode=verify-full&sslrootcert=~/root.crt").await);
    assert!(!oracle.compare("sslmode=require&ssl_min_protocol_version=TLSv1.3").await);
    oracle.restart("ssl = off");
    assert_eq!(oracle.compare_modes("sslrootcert=~/root.crt").await, 3);
}

#[tokio::test]
async fn certificates_of_servers_count_as_for_psql() {
    let Some(oracle) = Oracle::start() else { return };
    let verify = async |root: &str, host: &str| {
        oracle.compare(&format!("sslmode=verify-full&sslrootcert=~/{root}.crt&host={host}")).await
    };
    oracle.issue("data/server", &subject("*.db.test", &[]));
    oracle.restart("");
    for host in ["a.DB.test", "a.b.db.test", "db.test", "127.0.0.1"] {
        assert_eq!(verify("root", host).await, host == "a.DB.test");
    }

    for (from, until, is_valid) in [(2000, 3000, true), (2000, 2001, false), (2999, 3000, false)] {
        let mut own = authority("db.test");
        own.not_before = date_time_ymd(from, 1, 1);
        own.not_after = date_time_ymd(until, 1, 1);
        write_self_signed(&oracle.server, "data/server", &own);
        oracle.restart("");
        assert_eq!(verify("data/server", "db.test").await, is_valid);
        assert!(!verify("data/server", "other.test").await);
        assert!(!verify("root", "db.test").await);
        assert!(oracle.compare("sslmode=require").await);
    }
}

#[tokio::test]
async fn client_certificate_logs_in_and_is_read_for_each_connection() {
    let Some(oracle) = Oracle::start() else { return };
    let query = "user=certified&sslmode=require&sslcert=~/client.crt&sslkey=~/client.key";
    let store = Postgres::new(oracle.url(query));
    assert!(!oracle.compare(query).await);
    write_self_signed(&oracle.server, "client", &subject("certified", &[]));
    assert!(!oracle.compare(query).await);
    store.export(None, 1).await.unwrap_err();

    oracle.issue("client", &subject("certified", &[]));
    assert!(oracle.compare(query).await);
    store.export(None, 1).await.unwrap();
    for key in ["other.key", "root.crt", "missing"] {
        assert!(!oracle.compare(&format!("{query}&sslkey=~/{key}")).await);
    }
}

#[tokio::test]
async fn other_parts_of_a_url_mean_what_they_mean_to_psql() {
    let Some(oracle) = Oracle::start() else { return };
    for url in [
        "postgresql://secret:a+b:?%40%2f%25@localhost:PORT/template1?channel_binding=require",
        "postgres://?host=127.0.0.1&port=PORT&user=ordu&dbname=postgres",
        "postgres://wrong@wrong:1/wrong?host=127.0.0.1&port=PORT&user=ordu&dbname=postgres",
        "postgres://ordu@[::1]:1,127.0.0.1:PORT/postgres?target_session_attrs=primary",
        &format!("postgres://ordu@{}:PORT/postgres", oracle.folder.replace('/', "%2F")),
    ] {
        assert!(oracle.compare_url(&oracle.expand(url)).await, "{url}");
    }
    for query in [
        "",
        "gssencmode=disable&client_encoding=utf8&sslcompression=0&sslsni=0",
        "gssencmode=prefer&client_encoding=LATIN1&connect_timeout=0",
        "keepalives=1&keepalives_idle=9&keepalives_interval=9&keepalives_count=9",
        "tcp_user_timeout=90000&options=-c%20jit%3Doff&ssl_max_protocol_version=TLSv1.2",
        "sslmode=disable&ssl=true",
        "sslmode=wrong&ssl%6dode=disable",
    ] {
        assert!(oracle.compare(query).await, "{query}");
    }
    for query in [
        "sslmode",
        "sslmode=",
        "options=-cjit=off",
        "password=%4",
        "password=%00",
        "port=PORT,PORT",
        "host=a,b",
        "connect_timeout=soon",
        "channel_binding=require",
        "gssencmode=require",
        "target_session_attrs=standby",
        "pgbouncer=true",
    ] {
        assert!(!oracle.compare(query).await, "{query}");
    }
    let has_direct_tls = "SELECT 170000 <= current_setting('server_version_num')::integer";
    if oracle.server.sql(has_direct_tls) == "t" {
        assert_eq!(oracle.compare_modes("sslnegotiation=direct&sslrootcert=~/root.crt").await, 3);
        assert!(oracle.compare("load_balance_hosts=random&sslcertmode=disable").await);
    }
}

#[tokio::test]
async fn refusal_names_the_parameter_and_never_a_part_of_the_password() {
    for (rest, advice) in [
        ("hush@db?sslcrl=hush", "`sslcrl` of its URL (or PGSSLCRL) is not supported"),
        ("hush@db?user=a@b&pgbouncer=true", "`pgbouncer` of its URL is not supported"),
        ("hush@db?gssencmode=require", "`gssencmode`"),
        ("hush@db?sslmode=hush", "choose from: disable, allow"),
        ("hush@db?sslmode=require&sslrootcert=system", "needs verify-full"),
        ("hush@127.0.0.1?sslmode=verify-ca&sslrootcert=missing", "set `sslrootcert`"),
        ("hush/hush@db", "percent-encode the password"),
        ("hush@hush@db", "percent-encode the password"),
        ("hush%@db", "percent-encode the password"),
    ] {
        assert_refused(node(Postgres::new(format!("postgres://guest:{rest}"))), advice).await;
    }
}
