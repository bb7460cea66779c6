//! Finds unencoded passwords in database URLs, and adds the default user and the files with passwords.

use std::path::Path;

use forebay_origin::{URL_FILE, read_text_file, secret_lines};

use super::reader::Environment;

/// True if a `postgres://` URL has a password in which a `#`, `?` or `/` is not percent-encoded.
///
/// Each of these characters ends the part of the URL that has the user, the password and the host.
/// So `postgres://ann:se#cret@db/shop` names the host `ann` with the port `se`, and the rest of the
/// URL contains an `@`. Such an `@` is no mistake in a database's name (`/my@shop`) or in a
/// parameter (`?user=ann@corp`). It belongs to a password in these cases:
///
/// - The port is not valid.
/// - The rest begins with `#`.
/// - The rest begins with `?`, and there is no `=` in its first parameter.
/// - The rest begins with `/`, and a further `/` follows the `@` in the path.
///
/// An `@` in the password itself needs no encoding, because the last `@` before the host counts.
pub(super) fn has_raw_password(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else { return false };
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, tail) = rest.split_at(end);
    if !tail.contains('@') {
        return false;
    }
    !has_port(authority)
        || match tail.as_bytes().first() {
            Some(b'#') => true,
            Some(b'?') => tail.split('&').next().is_some_and(|first| !first.contains('=')),
            _ => tail[1..]
                .split('?')
                .next()
                .and_then(|path| path.split_once('@'))
                .is_some_and(|(_, rest)| rest.contains('/')),
        }
}

/// Adds the user that `USER` or `LOGNAME` names to a `postgres://` URL without a user. If neither is
/// set, the connection uses the account of the process, as psql does.
pub(super) fn with_default_user(url: String, environment: &Environment<'_>) -> String {
    let Some((_, rest)) = url.split_once("://").filter(|(scheme, _)| scheme.starts_with("postgres")) else {
        return url;
    };
    let (address, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    let has = |start| parameters.split('&').any(|parameter| parameter.starts_with(start));
    // A login by AWS must name its user.
    if address.contains('@') || has("user=") || has("aws_") || environment("PGUSER").is_some() {
        return url;
    }
    let is_plain = |name: &String| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let names = ["USER", "LOGNAME"].into_iter().filter_map(|name| environment(name)?.into_string().ok());
    match names.filter(|name| !name.is_empty()).find(is_plain) {
        Some(user) => format!("{url}{}user={user}", if rest.contains('?') { '&' } else { '?' }),
        None => url,
    }
}

/// Adds `--origin-password-file` to a `postgres://` URL that names no password file of its own.
pub(super) fn with_password_file(url: String, file: Option<&Path>) -> String {
    let parameters = url.split_once('?').map(|(_, parameters)| parameters);
    let has_own = parameters.is_some_and(|all| all.split('&').any(|one| one.starts_with("password_file=")));
    let Some(file) = file.filter(|_| url.starts_with("postgres") && !has_own) else { return url };
    with_path(&url, "password_file", file)
}

/// Makes logins look for a new password in `file`, if that is where the URL comes from. A pipe
/// cannot be read twice.
pub(super) fn with_url_file(url: String, file: Option<&Path>) -> String {
    let has_url =
        |file: &&Path| file.is_file() && read_text_file(file).is_ok_and(|text| secret_lines(&text).any(|it| it == url));
    match file.filter(|_| url.starts_with("postgres")).filter(has_url) {
        Some(file) => with_path(&url, URL_FILE, file),
        None => url,
    }
}

fn with_path(url: &str, parameter: &str, file: &Path) -> String {
    // The parser ignores a fragment, and blanks at the end.
    let url = url.trim_end().split('#').next().unwrap_or_default();
    let encode = |sign: char| if "%&#+@".contains(sign) { format!("%{:02X}", sign as u8) } else { sign.to_string() };
    let file: String = file.to_string_lossy().chars().map(encode).collect();
    format!("{url}{}{parameter}={file}", if url.contains('?') { '&' } else { '?' })
}

/// True if each host has a valid port, or no port.
fn has_port(authority: &str) -> bool {
    let hosts = authority.rsplit_once('@').map_or(authority, |(_, hosts)| hosts);
    hosts.split(',').all(|host| {
        let after_address = host.rsplit_once(']').map_or(host, |(_, port)| port);
        after_address.rsplit_once(':').is_none_or(|(_, port)| port.is_empty() || port.parse::<u16>().is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_end_the_password_too_early_are_found() {
        for url in [
            "postgres://ann:se#cret@db/shop",
            "postgres://ann:se?cret@db/shop",
            "postgres://ann:se/cret@db/shop",
            "postgres://ann:s@e/cret@db:5432/shop",
            "postgres://ann:12#3@db/shop",
            "postgres://ann:12?3@db/shop",
            "postgres://ann:12/3@db/shop",
            "postgres://ann:/@db/shop",
        ] {
            assert!(has_raw_password(url), "{url}");
        }
    }

    #[test]
    fn valid_urls_are_accepted() {
        for url in [
            "postgres://ann:s%23e%2Fc@db/shop",
            "postgres://ann:s@e:c@db/shop",
            "postgres://localhost/shop",
            "postgres://a:5432,b/shop?user=ann@corp",
            "postgres://[::1]:5432/shop?user=ann@corp&password=x@y/z",
            "postgres://ann@%2Frun%2Fpostgresql/shop",
            "postgres://db:5432/my@shop",
            "postgres:///shop?host=/run&user=a@b",
            "postgres://db/shop?options=-c%20search_path=a/b@c",
        ] {
            assert!(!has_raw_password(url), "{url}");
        }
    }

    #[test]
    fn the_password_file_is_the_default_of_each_postgres_url() {
        for (url, expected) in [
            ("postgres://db/shop", "postgres://db/shop?password_file=/run/a%26b"),
            ("postgres://db/shop?user=ann", "postgres://db/shop?user=ann&password_file=/run/a%26b"),
            ("postgres://db/shop ", "postgres://db/shop?password_file=/run/a%26b"),
            ("postgres://db/shop#note", "postgres://db/shop?password_file=/run/a%26b"),
            ("postgres://db/shop?password_file=/own", "postgres://db/shop?password_file=/own"),
            ("sqlite://shop.db", "sqlite://shop.db"),
        ] {
            assert_eq!(with_password_file(url.to_owned(), Some(Path::new("/run/a&b"))), expected);
        }
    }

    #[test]
    fn a_url_without_a_user_gets_that_of_the_system() {
        let ann = |name: &str| (name == "USER").then(|| "ann".into());
        for (url, expected) in [
            ("postgres://localhost/shop", "postgres://localhost/shop?user=ann"),
            ("postgres:///shop?host=/run", "postgres:///shop?host=/run&user=ann"),
            ("postgres://bob@localhost/shop", "postgres://bob@localhost/shop"),
            ("postgres://localhost/shop?user=bob", "postgres://localhost/shop?user=bob"),
            ("sqlite://shop.db", "sqlite://shop.db"),
        ] {
            assert_eq!(with_default_user(url.to_owned(), &ann), expected);
        }
        let url = "postgres://localhost/shop";
        assert_eq!(with_default_user(url.to_owned(), &|_| Some("bob".into())), url, "the driver reads PGUSER");
        assert_eq!(with_default_user(url.to_owned(), &|_| None), url);
    }
}
