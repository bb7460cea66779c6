//! Statements that tolerate no session in the database.

use forebay_redis_tests::reply::Reply;

use super::{Site, group, query, table};

const JOINED: &str = "[[group]]\nname = 'joined'\nkey = 'joined:{id}'\nas = 'string'\ninvalidated_by = 'auto'\n\
                      load = 'SELECT u.name FROM t JOIN u ON u.name = t.name WHERE t.id = $1'\n";

/// A node that has sessions for loads, feeds, reverse queries, the audit and `--tables`.
fn site_with_all_sessions() -> Site {
    let (schema, groups) = (["t", "u", "v"].map(table).concat(), group("t", "wal") + &group("v", "notify") + JOINED);
    let mut site = Site::start("logical", &schema, &groups, &["--tables", "u", "--audit-interval", "1s", "--queries"]);
    use_all_sessions(&mut site);
    site
}

fn use_all_sessions(site: &mut Site) {
    site.client.await_reply("FOREBAY.SYNC", &Reply::ok());
    site.client.await_figure("unfollowed_groups", 0);
    let mut session = site.session("postgres", "shop");
    session.await_hits(&site.database, &[query("t")]);
    for name in ["one", "two"] {
        session.run(&format!("UPDATE t SET name = '{name}' WHERE id = 1; UPDATE u SET name = '{name}' WHERE id = 1"));
        assert_eq!(site.client.command("GET joined:1"), Reply::bulk(name));
        assert_eq!(session.run(&query("t")), name);
    }
}

#[test]
fn a_followed_database_is_copied_renamed_and_dropped_at_a_node() {
    copy_rename_and_drop(&mut site_with_all_sessions());
}

#[test]
fn a_followed_database_is_copied_renamed_and_dropped_at_a_sidecar() {
    let mut site = site_with_all_sessions();
    let _sidecar = site.add_sidecar();
    copy_rename_and_drop(&mut site);
}

fn copy_rename_and_drop(site: &mut Site) {
    let mut other = site.session("postgres", "postgres");
    for statements in [
        ["CREATE DATABASE first TEMPLATE shop", "CREATE DATABASE second TEMPLATE shop"],
        ["ALTER DATABASE shop RENAME TO former", "ALTER DATABASE first RENAME TO shop"],
        ["DROP DATABASE shop", "CREATE DATABASE shop TEMPLATE second"],
        ["DROP DATABASE shop WITH (FORCE)", "CREATE DATABASE shop TEMPLATE second"],
    ] {
        for statement in statements {
            other.run(statement);
        }
        use_all_sessions(site);
    }
}

#[test]
fn no_session_blocks_drop_database_after_a_pause() {
    let mut site = site_with_all_sessions();
    site.node.administer(&["feed", "pause"]).expect("the feeds pause");
    assert_eq!(site.client.command("GET g:t:2"), Reply::bulk("other"));
    let sessions = "SELECT application_name, state, query FROM pg_stat_activity WHERE datname = 'shop'";
    assert_eq!(site.database.try_sql("DROP DATABASE shop"), Ok(String::new()), "{}", site.database.sql(sessions));
}
