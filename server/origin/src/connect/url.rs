//! The syntax of a `postgres://` URL. General URL parsers refuse its list of hosts.
//!
//! <https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING-URIS>

use percent_encoding::percent_decode_str;

use super::parameters::is_known;

/// The parameter that names the file from which the URL was read. The node adds it itself, so
/// messages leave it out.
pub const URL_FILE: &str = "url_file";

/// The parts of a URL as libpq's parameters, in their order. `postgres://ann@a:1,b/shop` has `user`
/// = `ann`, `host` = `a,b`, `port` = `1,` and `dbname` = `shop`. Missing parts are left out.
///
/// # Errors
/// The error never quotes the URL, because the URL can contain a password.
pub(super) fn parameters(url: &str) -> Result<Vec<(String, String)>, String> {
    let rest = ["postgres://", "postgresql://"].iter().find_map(|scheme| url.trim().strip_prefix(scheme));
    let rest = rest.ok_or("it does not begin with postgres://")?;
    let (rest, _fragment) = split(rest, '#');
    let (rest, query) = split(rest, '?');
    let (authority, database) = split(rest, '/');
    let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = split(login, ':');
    let (hosts, ports): (Vec<&str>, Vec<&str>) = hosts.split(',').map(host_and_port).unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let database = database.trim_start_matches('/');
    let parts = [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", database)];
    let parts = parts.into_iter().filter(|(_, value)| !value.is_empty());
    let parts = parts.map(|(name, value)| Ok((name.to_owned(), decoded(value)?)));
    parts.chain(query.split('&').filter(|pair| !pair.is_empty()).map(parameter)).collect()
}

fn host_and_port(text: &str) -> (&str, &str) {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => (address, port.strip_prefix(':').unwrap_or(port)),
        None => split(text, ':'),
    }
}

/// A `+` is a space, because most URL libraries encode a space so.
fn parameter(pair: &str) -> Result<(String, String), String> {
    let pair = pair.replace('+', " ");
    let (name, value) = split(&pair, '=');
    Ok((decoded(name)?, decoded(value)?))
}

fn split(text: &str, at: char) -> (&str, &str) {
    text.split_once(at).unwrap_or((text, ""))
}

/// A zero byte is refused, because it would end a value of the startup message.
fn decoded(text: &str) -> Result<String, String> {
    match percent_decode_str(text).decode_utf8() {
        Ok(text) if !text.contains('\0') => Ok(text.into_owned()),
        _ => Err("it has percent-encoded bytes that are not text: write %25 for `%`".to_owned()),
    }
}

/// The URL without its password, for messages. The password may contain `/` and `?`, although they
/// should be percent-encoded.
pub fn without_password(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let first_end = rest.find(['/', '?']).unwrap_or(rest.len());
    let has_port =
        |host: &str| host.split_once(':').is_none_or(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let path_end = rest.find('?').unwrap_or(rest.len());
    let has_path_with_at = rest[first_end..path_end].contains('@');
    let is_port = rest[..first_end].split(',').all(has_port) && !has_path_with_at;
    let authority_end = match rest.rfind('@') {
        Some(at) if !is_port => first_end.max(at + rest[at..].find(['/', '?']).unwrap_or(rest.len() - at)),
        _ => first_end,
    };
    let (authority, tail) = rest.split_at(authority_end);
    let authority = match authority.rsplit_once('@') {
        Some((user, host)) => format!("{}@{host}", &user[..password_start(user).unwrap_or(user.len())]),
        None => authority.to_owned(),
    };
    let (path, query) = split(tail, '?');
    let path = path.find(['&', ';']).filter(|_| has_password(path)).map_or(path, |end| &path[..end]);
    let shown: Vec<&str> = query.split('&').filter(|pair| !pair.is_empty() && !may_be_secret(scheme, pair)).collect();
    let mark = if shown.is_empty() { "" } else { "?" };
    format!("{scheme}://{authority}{path}{mark}{}", shown.join("&"))
}

/// True for a parameter with a password, or with a key in place of a file's name. A parameter that
/// Postgres does not know may be a misspelt password.
fn may_be_secret(scheme: &str, pair: &str) -> bool {
    let Ok((name, value)) = parameter(pair) else { return true };
    let is_unknown = scheme.starts_with("postgres") && !is_known(&name);
    is_unknown
        || name == URL_FILE
        || name.to_lowercase().ends_with("password")
        || value.contains("PRIVATE")
        || has_password(&value)
}

/// True if a text contains a further parameter with a password, as after `;` in place of `&`.
pub(super) fn has_password(text: &str) -> bool {
    text.to_lowercase().contains("password=")
}

/// Where a password may begin in the name of a user or a database. It gets there by a mistake in
/// the URL, as in `ann%3Asecret` or `shop&password=secret`.
fn password_start(name: &str) -> Option<usize> {
    let name = name.to_ascii_lowercase();
    [":", "%3a", "password="].iter().filter_map(|mark| name.find(mark)).min()
}

/// A message of the server without the password that `name` may contain. The server quotes only the
/// beginning of a long name.
pub(super) fn without_password_in(name: &str, message: &str) -> String {
    let Some(start) = password_start(name) else { return message.to_owned() };
    let (public, secret) = (&name[..=start], &name[start + 1..]);
    let mut pieces = message.split(public);
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |shown, piece| {
        let same = piece.chars().zip(secret.chars()).take_while(|(quoted, given)| quoted == given);
        let quoted: usize = same.map(|(quoted, _)| quoted.len_utf8()).sum();
        format!("{shown}{}…{}", &name[..start], &piece[quoted..])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(url: &str) -> String {
        let pairs: Vec<String> =
            parameters(url).unwrap().iter().map(|(name, value)| format!("{name}={value}")).collect();
        pairs.join("; ")
    }

    #[test]
    fn the_parts_of_a_url_become_parameters() {
        for (url, expected) in [
            ("postgres://", ""),
            ("postgresql://ann@db/shop", "user=ann; host=db; dbname=shop"),
            (
                "postgres://a%20b:s%2525@:c+@[::1]:6000/a%2Fb",
                "user=a b; password=s%25@:c+; host=::1; port=6000; dbname=a/b",
            ),
            ("postgres://a:1,[::1],c:3/my@shop", "host=a,::1,c; port=1,,3; dbname=my@shop"),
            ("postgres://%2Frun%2Fpostgresql", "host=/run/postgresql"),
            ("postgres://ann@/?host=/run&options=-c+a%3Db%2B1#end", "user=ann; host=/run; options=-c a=b+1"),
        ] {
            assert_eq!(shown(url), expected);
        }
    }

    #[test]
    fn bytes_that_are_not_text_are_refused_without_being_quoted() {
        for url in ["postgres://ann:secret%ff@db", "postgres://db?password=secret%00"] {
            let problem = parameters(url).unwrap_err();
            assert!(problem.contains("%25") && !problem.contains("secret"), "{problem}");
        }
    }

    #[test]
    fn a_password_in_a_name_is_removed_from_the_message_of_the_server() {
        for (name, message, shown) in [
            ("ann", r#"role "ann" does not exist"#, r#"role "ann" does not exist"#),
            ("ann:sécret", r#""ann:sécret" or "ann:séc" fails"#, r#""ann…" or "ann…" fails"#),
            ("shop;Password=secret", r#"no "shop;Password=secret""#, r#"no "shop;…""#),
        ] {
            assert_eq!(without_password_in(name, message), shown);
        }
    }

    #[test]
    fn passwords_are_not_shown() {
        for (url, shown) in [
            ("postgres://ann:secret@db:5432/shop?sslmode=require", "postgres://ann@db:5432/shop?sslmode=require"),
            ("postgres://ann:s@e:c@db/shop", "postgres://ann@db/shop"),
            ("postgres://ann:s/e?c@db:5432/shop?sslmode=require", "postgres://ann@db:5432/shop?sslmode=require"),
            ("postgres://ann:123/abc@db:5432/shop", "postgres://ann@db:5432/shop"),
            ("postgres://db:5432/shop?user=a@b", "postgres://db:5432/shop?user=a@b"),
            ("postgres://db/shop?user=ann&password=secret", "postgres://db/shop?user=ann"),
            ("postgres://db/shop?password=secret", "postgres://db/shop"),
            ("postgres://ann:secret@a:1,b:2/shop?sslpassword=secret", "postgres://ann@a:1,b:2/shop"),
            ("postgres://a:1,b:2/shop?user=a@b&password=secret", "postgres://a:1,b:2/shop?user=a@b"),
            ("postgres://db/shop?PASSWORD=secret&pass%77ord=secret&port=1", "postgres://db/shop?port=1"),
            ("postgres://db/shop?pwd=secret&password%3Dsecret&password=se&cret", "postgres://db/shop"),
            ("postgres://db/shop?user=ann;password=secret&sslkey=-----BEGIN+%50RIVATE", "postgres://db/shop"),
            ("postgres://db/shop&password=secret", "postgres://db/shop"),
            ("postgres://ann%3Asecret@db/shop", "postgres://ann@db/shop"),
            ("sqlite://shop.db?mode=ro&Password=secret", "sqlite://shop.db?mode=ro"),
            ("sqlite:///var/lib/shop.db", "sqlite:///var/lib/shop.db"),
            ("postgres://ann:secret@db/shop?url_file=/run/origin", "postgres://ann@db/shop"),
            ("nonsense", "nonsense"),
        ] {
            assert_eq!(without_password(url), shown);
        }
    }
}
