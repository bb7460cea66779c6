//! TLS to Postgres, with a certificate made for the test.

use std::path::Path;
use std::process::Command;

use forebay_feed::{FeedState, FeedStatus};
use forebay_origin::{Feed, LoadError, OriginConfig};
use forebay_test_postgres::{TestPostgres, program};

use crate::feed;
use crate::logins::{assert_loads_and_follows, set_access};
use crate::shop::{self, load, text};
use crate::urls::loaded;

#[tokio::test]
async fn a_wrong_certificate_is_refused() {
    let mut postgres = shop::postgres().await;
    let data = postgres.data_directory();
    make_certificate(&data, "server");
    make_certificate(&data, "stranger");
    postgres.sql("postgres", "ALTER SYSTEM SET ssl = on").await;
    let hba = data.join("pg_hba.conf");
    std::fs::write(hba, "local all all trust\nhost all postgres 127.0.0.1/32 trust\nhostssl all all all trust\n")
        .unwrap();
    postgres.stop().await;
    postgres.start_again().await;
    let secured =
        shop::group("tls", "tls:{id}", "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND $1 > 0", "string");
    let with = |certificate: &str| {
        let certificate = data.join(certificate);
        let url = format!("{}?sslmode=verify-full&sslrootcert={}", postgres.url("postgres"), certificate.display());
        OriginConfig { url, ..shop::long_timeout(&postgres) }
    };
    let origin = shop::origin(with("server.crt"), vec![secured.clone()]).await;
    assert_eq!(text(&origin, "tls:1").await.as_deref(), Some("true"));
    origin.close().await;
    let origin = shop::origin(with("stranger.crt"), vec![secured]).await;
    let error = load(&origin, "tls:1").await.unwrap_err();
    assert!(matches!(&error, LoadError::Down { reason } if reason.to_lowercase().contains("certificate")), "{error:?}");
    origin.close().await;
}

#[tokio::test]
async fn a_feed_uses_the_certificate_and_the_password_of_the_url() {
    let mut postgres = shop::postgres().await;
    postgres.sql("postgres", feed::MORE_TABLES).await;
    postgres.sql("postgres", "CREATE ROLE ann LOGIN SUPERUSER PASSWORD 'Geheim:/%25'").await;
    let data = postgres.data_directory();
    make_certificate(&data, "server");
    make_certificate(&data, "stranger");
    postgres.sql("postgres", "ALTER SYSTEM SET ssl = on").await;
    let hba = "local all all trust\nhost all postgres 127.0.0.1/32 trust\nhostssl all ann all scram-sha-256\n";
    std::fs::write(data.join("pg_hba.conf"), hba).unwrap();
    postgres.stop().await;
    postgres.start_again().await;
    let follow = async |password: &str, certificate: &str| {
        let certificate = data.join(certificate);
        let user = format!("ann:{password}@");
        let url = postgres.url("postgres").replace("postgres@", &user);
        let url = format!("{url}?sslmode=verify-full&sslrootcert={}", certificate.display());
        let origin =
            shop::origin(OriginConfig { url, ..shop::long_timeout(&postgres) }, feed::groups(feed::GROUPS)).await;
        let feed = forebay_feed::follow(&origin, Feed::Wal, feed::config(1, None)).unwrap();
        (origin, feed)
    };
    let (origin, mut changes) = follow("Geheim%3A%2F%2525", "server.crt").await;
    feed::gap(&mut changes).await;
    feed::wait_until("the feed is following", &changes, |status| status.state == FeedState::Following).await;
    postgres.sql("postgres", "UPDATE products SET name = 'x' WHERE id = 1").await;
    assert_eq!(feed::keys(&feed::change(&mut changes).await), ["product:1"]);
    let secured = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_replication USING (pid) WHERE ssl";
    assert_eq!(postgres.sql("postgres", secured).await, "1");
    changes.close().await;
    origin.close().await;
    for (password, certificate, word) in [("Geheim", "server.crt", "password"), ("x", "stranger.crt", "certificate")] {
        let (origin, changes) = follow(password, certificate).await;
        let is_reported = |status: &FeedStatus| status.last_error.to_lowercase().contains(word);
        feed::wait_until("the error is reported", &changes, is_reported).await;
        changes.close().await;
        origin.close().await;
    }
}

/// True in a session with TLS.
const IS_ENCRYPTED: &str = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";

/// A server with TLS, whose certificate is `server.crt`. The roles `secret` and `plain` may log in
/// only with TLS and only without it. The role `certified` needs the certificate `client.crt`.
async fn server_with_tls(extensions: &[&str]) -> TestPostgres {
    let postgres = shop::postgres().await;
    let data = postgres.data_directory();
    make_certificate_with(&data, "server", extensions);
    make_certificate(&data, "stranger");
    make_certificate(&data, "client");
    postgres.sql("postgres", feed::MORE_TABLES).await;
    for sql in [
        "CREATE ROLE secret LOGIN SUPERUSER; CREATE ROLE plain LOGIN; CREATE ROLE certified LOGIN SUPERUSER",
        "ALTER SYSTEM SET ssl = on",
        "ALTER SYSTEM SET ssl_ca_file = 'client.crt'",
    ] {
        postgres.sql("postgres", sql).await;
    }
    let access = "hostssl all secret all trust\nhostnossl all plain all trust\n\
                  hostssl all certified all trust clientcert=verify-ca";
    set_access(&postgres, access).await;
    postgres
}

/// A URL in whose parameters `~` is the directory of the certificates.
fn url(postgres: &TestPostgres, user: &str, parameters: &str) -> String {
    let parameters = parameters.replace('~', &postgres.data_directory().to_string_lossy());
    format!("postgres://{user}@127.0.0.1:{}/postgres?{parameters}", postgres.port())
}

#[tokio::test]
async fn each_sslmode_connects_if_psql_does() {
    // A certificate that is its own authority, as PostgreSQL's manual makes it.
    let postgres = server_with_tls(&["subjectAltName=DNS:db.example", "basicConstraints=critical,CA:TRUE"]).await;
    for (user, parameters, expected) in [
        ("secret", "sslmode=disable", None),
        ("postgres", "sslmode=allow", Some("false")),
        ("secret", "sslmode=allow", Some("true")),
        ("postgres", "sslmode=prefer", Some("true")),
        ("plain", "sslmode=prefer", Some("false")),
        ("plain", "sslmode=require", None),
        ("secret", "sslmode=require", Some("true")),
        ("secret", "sslmode=require&sslrootcert=~/missing.crt", Some("true")),
        ("secret", "sslmode=require&sslrootcert=~/server.crt", Some("true")),
        ("secret", "sslmode=require&sslrootcert=~/stranger.crt", None),
        ("secret", "sslmode=verify-ca", None),
        ("secret", "sslmode=verify-ca&sslrootcert=~/server.crt", Some("true")),
        ("secret", "sslmode=verify-ca&sslrootcert=~/stranger.crt", None),
        ("secret", "sslmode=verify-full&sslrootcert=~/server.crt", None),
        ("secret", "sslmode=verify-full&sslrootcert=~/server.crt&host=db.example&hostaddr=127.0.0.1", Some("true")),
        ("certified", "sslmode=require", None),
    ] {
        let url = url(&postgres, user, parameters);
        assert_eq!(loaded(&url, IS_ENCRYPTED).await.ok().as_deref(), expected, "{user}, {parameters}");
        let mut psql = Command::new(program("psql"));
        let output = psql.args(["-XAt", "-d", &url, "-c", &format!("SELECT ({IS_ENCRYPTED})::text")]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.lines().next(), expected, "psql: {user}, {parameters}");
    }
}

#[tokio::test]
async fn ssl_true_requires_tls() {
    let postgres = server_with_tls(&[]).await;
    for (parameters, is_accepted) in [("ssl=true", false), ("ssl=1&sslmode=prefer", false), ("ssl=false", true)] {
        assert_eq!(
            loaded(&url(&postgres, "plain", parameters), IS_ENCRYPTED).await.is_ok(),
            is_accepted,
            "{parameters}"
        );
    }
    assert_eq!(loaded(&url(&postgres, "secret", "ssl=true"), IS_ENCRYPTED).await.unwrap(), "true");
}

#[tokio::test]
async fn certificates_that_cannot_be_verified_still_encrypt() {
    let mut postgres = server_with_tls(&[]).await;
    let data = postgres.data_directory();
    let version_1 = "req -new -nodes -newkey rsa:2048 -subj /CN=db -keyout new.key -out new.csr; \
                     x509 -req -in new.csr -signkey new.key -out new.crt";
    let p521 = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521 -subj /CN=db -keyout new.key -out new.crt";
    for (commands, cause) in [(version_1, "X.509 version 1"), (p521, "P-521")] {
        for command in commands.split(';') {
            openssl(Command::new("openssl").current_dir(&data).args(command.split_whitespace()));
        }
        // Writing keeps the files' owner and mode.
        for kind in ["key", "crt"] {
            std::fs::write(
                data.join(format!("server.{kind}")),
                std::fs::read(data.join(format!("new.{kind}"))).unwrap(),
            )
            .unwrap();
        }
        postgres.stop().await;
        postgres.start_again().await;
        for parameters in ["sslmode=prefer", "sslmode=require"] {
            let is_encrypted = loaded(&url(&postgres, "postgres", parameters), IS_ENCRYPTED).await;
            assert_eq!(is_encrypted.unwrap(), "true", "{cause}, {parameters}");
        }
        // OpenSSL 3.2 and later write version 3 in any case.
        let text = openssl(Command::new("openssl").current_dir(&data).args(["x509", "-text", "-in", "new.crt"]));
        if text.contains("Version: 1") || text.contains("P-521") {
            let verified = url(&postgres, "postgres", "sslmode=verify-ca&sslrootcert=~/server.crt");
            let error = loaded(&verified, IS_ENCRYPTED).await.unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}

#[tokio::test]
async fn loads_and_the_feed_work_with_forced_tls_and_with_a_client_certificate() {
    let postgres = server_with_tls(&["subjectAltName=DNS:db.example", "basicConstraints=critical,CA:FALSE"]).await;
    let certified = "sslmode=verify-ca&sslrootcert=~/server.crt&sslcert=~/client.crt&sslkey=~/client.key";
    for url in [url(&postgres, "secret", "sslmode=allow"), url(&postgres, "certified", certified)] {
        let origin = shop::origin(shop::long_timeout_at(&url), feed::groups(feed::GROUPS)).await;
        assert_loads_and_follows(&postgres, origin).await;
    }
}

/// Creates a self-signed certificate for 127.0.0.1 that the server's user may read.
fn make_certificate(directory: &Path, name: &str) {
    make_certificate_with(directory, name, &["subjectAltName=IP:127.0.0.1", "basicConstraints=critical,CA:FALSE"]);
}

fn make_certificate_with(directory: &Path, name: &str, extensions: &[&str]) {
    let key = directory.join(format!("{name}.key"));
    let certificate = directory.join(format!("{name}.crt"));
    openssl(
        Command::new("openssl")
            .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=forebay test"])
            .args(extensions.iter().flat_map(|extension| ["-addext", extension]))
            .arg("-keyout")
            .arg(&key)
            .arg("-out")
            .arg(&certificate),
    );
    // PostgreSQL accepts a key of its own user only if no other user can read it.
    let owner = std::fs::metadata(directory).unwrap();
    std::os::unix::fs::chown(&key, Some(std::os::unix::fs::MetadataExt::uid(&owner)), None).unwrap();
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    std::fs::set_permissions(&certificate, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
}

/// Runs the command, and returns its output.
fn openssl(command: &mut Command) -> String {
    let output = command.output().expect("openssl can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
