//! The role and the settings that a policy or a view reads are part of the key.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::generated::tenants::TenantWorld;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::port::client::{Client, Request};
use forebay_redis_tests::sizes;

const NOTES: &str = "CREATE ROLE app LOGIN; CREATE ROLE ann; CREATE ROLE bob; GRANT ann, bob TO app;
    CREATE TABLE notes (id int PRIMARY KEY, tenant int, author name, text text);
    INSERT INTO notes VALUES (1, 1, 'ann', 'one'), (2, 2, 'bob', 'two');
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY, REPLICA IDENTITY FULL; GRANT SELECT ON notes TO PUBLIC;";
const BY_TENANT: &str = "CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant')::int);";
const SECOND: &str = "SELECT date_trunc('second', now())";
const READ: &str = "SELECT text FROM notes ORDER BY id";

fn as_app(port: u16) -> Client {
    Client::connect(port, &[("user", "app")])
}

#[test]
fn each_tenant_hits_its_own_rows_however_it_names_itself() {
    let stage = Stage::start(&format!("{NOTES}{BY_TENANT}"));
    let (mut client, mut direct) = (as_app(stage.port.number), as_app(stage.database.port()));
    let ways: [fn(&str) -> Request; 3] = [
        |tenant| (&format!("SET LOCAL app.tenant = {tenant}")).into(),
        |tenant| Request::extended("SELECT set_config('app.tenant', $1, true)", &[Some(tenant.as_bytes())], [0, 0]),
        |tenant| (&format!("SELECT set_config('app.tenant', lower('{tenant}'), false)")).into(),
    ];
    let mut run = |way: fn(&str) -> Request, expects_hit| {
        for (tenant, text) in [("1", "one"), ("2", "two")] {
            client.sql("BEGIN");
            client.exchange(&way(tenant));
            let replies =
                if expects_hit { stage.port.await_hit(&mut client, READ) } else { client.exchange(&READ.into()) };
            assert_eq!(replies.text(), text);
            client.sql("ROLLBACK");
        }
    };
    // The last way could have written, so the rest of its transaction goes to Postgres.
    for (way, expects_hit) in ways.into_iter().zip([true, true, false]) {
        run(way, expects_hit);
    }
    for _ in 0..2 {
        run(ways[1], true);
    }
    let probes = stage.port.figure("probes_total");
    run(ways[1], true);
    assert_eq!(stage.port.figure("probes_total"), probes);

    assert!(stage.port.assert_relayed(&mut client, READ).error().is_some());
    assert_eq!(as_app(stage.port.number).attempt(READ), direct.attempt(READ));
    assert_eq!(stage.port.await_hit(&mut stage.port.connect(), READ).text(), "one\ntwo");
}

#[test]
fn a_function_or_a_default_that_the_port_does_not_know_yet_changes_the_tenant() {
    let stage = Stage::start(&format!("{NOTES}{BY_TENANT} ALTER ROLE app SET app.tenant = 1"));
    let (mut client, mut admin) = (as_app(stage.port.number), stage.direct());
    for number in 0..4 {
        client.sql("SET app.tenant = 1");
        assert_eq!(stage.port.await_hit(&mut client, READ).text(), "one");
        admin.sql(&format!(
            "CREATE FUNCTION switch_{number}() RETURNS text RETURN set_config('app.tenant', '2', false)"
        ));
        client.sql(&format!("SELECT switch_{number}()"));
        for sql in ["BEGIN", "SET LOCAL app.other = 1", "COMMIT"] {
            client.sql(sql);
            assert_eq!(client.sql(READ), "two", "after {sql}");
        }
    }
    for (tenant, text) in [(2, "two"), (1, "one"), (2, "two")] {
        stage.port.await_hit(&mut as_app(stage.port.number), READ);
        admin.sql(&format!("ALTER ROLE app SET app.tenant = {tenant}"));
        assert_eq!(as_app(stage.port.number).sql(READ), text);
    }
}

#[test]
fn a_change_removes_only_the_results_of_its_tenant() {
    let stage = Stage::start(&format!("{NOTES}{BY_TENANT}"));
    let sidecar = stage.sidecar();
    let [mut first, mut second] = ["-c app.tenant=1", "-c app.tenant=2"]
        .map(|it| Client::connect(sidecar.port.number, &[("user", "app"), ("options", it)]));
    assert_eq!([&mut first, &mut second].map(|client| sidecar.port.await_local_hit(client, READ)), ["one", "two"]);
    let info =
        || String::from_utf8_lossy(stage.node.connect().command("INFO forebay").text().expect("a text")).into_owned();
    let loads = || info().lines().find(|line| line.starts_with("loads:")).map(str::to_owned);
    stage.port.connect().sql("UPDATE notes SET text = 'new' WHERE id = 1");
    assert_eq!(sidecar.port.await_local_hit(&mut first, READ), "new");
    let before = loads().expect("a count of loads");
    assert_eq!((sidecar.port.await_local_hit(&mut second, READ), loads()), ("two".to_owned(), Some(before)));
}

#[test]
fn a_change_of_a_policy_or_a_role_takes_effect_with_its_commit() {
    let stage = Stage::start(&format!("{NOTES} CREATE POLICY own ON notes USING (author = current_user)"));
    let (mut client, mut admin) = (as_app(stage.port.number), stage.port.connect());
    client.sql("SET ROLE bob");
    assert_eq!(stage.port.await_hit(&mut client, READ).text(), "two");
    client.sql("SET ROLE ann; SET app.tenant = 2");
    for (migration, expected) in [
        ("", "one"),
        ("ALTER ROLE ann BYPASSRLS", "one\ntwo"),
        ("ALTER ROLE ann NOBYPASSRLS", "one"),
        ("CREATE ROLE staff; CREATE POLICY all_rows ON notes TO staff USING (true); GRANT staff TO ann", "one\ntwo"),
        ("REVOKE staff FROM ann", "one"),
        ("ALTER POLICY own ON notes USING (tenant = current_setting('app.tenant')::int)", "two"),
        ("CREATE TABLE members AS SELECT 1 AS id; ALTER TABLE members ADD PRIMARY KEY (id); GRANT SELECT ON members TO ann;
          ALTER POLICY own ON notes USING (tenant IN (TABLE members))", "one"),
    ] {
        admin.sql(migration);
        assert_eq!(client.sql(READ), expected, "{migration}");
        assert_eq!(stage.port.await_hit(&mut client, READ).text(), expected, "{migration}");
    }
    admin.sql("REVOKE SELECT ON members FROM ann");
    assert!(client.attempt(READ).contains("permission denied"));
}

#[test]
fn an_unset_setting_hits_only_where_it_equals_an_empty_one() {
    let stage = Stage::start(&format!(
        "{NOTES} CREATE FUNCTION claim() RETURNS text STABLE LANGUAGE sql AS $$SELECT coalesce(
            nullif(current_setting('request.sub', true), ''), nullif(current_setting('request.claims', true), '')::jsonb ->> 'sub')$$;
        CREATE POLICY own ON notes USING (author = claim() OR current_setting('app.bypass', true) = 'on');
        CREATE VIEW open AS SELECT text FROM notes WHERE id = 1 AND current_setting('app.lock', true) IS NULL;
        GRANT SELECT ON open TO app"
    ));
    let mut client = as_app(stage.port.number);
    assert_eq!(stage.port.await_hit(&mut client, READ).text(), "");
    client.sql(r#"SET request.claims = '{"sub": "bob"}'"#);
    assert_eq!(stage.port.await_hit(&mut client, READ).text(), "two");
    assert_eq!(stage.port.assert_relayed(&mut client, "SELECT * FROM open").text(), "one");
    client.sql("BEGIN; SET LOCAL app.lock = 'a'");
    assert_eq!(stage.port.await_hit(&mut client, "SELECT * FROM open").text(), "");
    client.sql("COMMIT");
    assert_eq!(stage.port.assert_relayed(&mut client, "SELECT * FROM open").text(), "");
    client.sql("SET row_security = off");
    assert!(stage.port.assert_relayed(&mut client, READ).error().is_some());
}

#[test]
fn a_login_that_may_not_assume_the_role_names_the_grant() {
    let schema = format!("{NOTES}{BY_TENANT} CREATE ROLE reader LOGIN");
    let database = Database::start_with(&schema, &[("wal_level", "logical")]);
    let url = database.url().replace("postgres@", "reader@");
    let stage = Stage::at(database, &["--queries", "--queries-origin", &url]);
    stage.learn_at_first_sight();
    let mut client = as_app(stage.port.number);
    client.sql("SET app.tenant = 1");
    assert_eq!(stage.port.assert_relayed(&mut client, READ).text(), "one");
    let listed = stage.node.administer(&["queries"]).expect("the node answers");
    assert!(listed.contains("GRANT app TO reader"), "{listed}");
    stage.database.sql("GRANT app TO reader");
    assert_eq!(stage.port.await_hit(&mut client, "SELECT id FROM notes").text(), "1");
}

#[test]
fn random_queries_with_clocks_policies_and_tenants_equal_postgres() {
    let stage = Stage::start(TenantWorld::ROLES);
    let sidecar = stage.sidecar();
    let [mut client, mut direct] = [sidecar.port.number, stage.database.port()].map(as_app);
    let (mut admin, mut compared) = (stage.port.connect(), 0);
    for number in (0..).take_while(|number| *number < sizes::queries() / 80 || sidecar.port.hits() == 0) {
        let mut world = TenantWorld::new(sizes::seed(), number);
        admin.sql(&world.creation());
        for _ in 0..4 {
            admin.sql(&world.change(&direct.sql(SECOND)));
            for _ in 0..12 {
                let session = world.session();
                assert_eq!(client.sql(&session), direct.sql(&session));
                for sql in world.queries.clone() {
                    // A time that is no longer current would make each read a query of its own.
                    let now = direct.sql(SECOND);
                    let time = direct.sql(&format!("SELECT {}", world.time_near(&now)));
                    let sql = sql.replace("$1", &format!("'{time}'"));
                    let [before, own, after] = [direct.attempt(&sql), client.attempt(&sql), direct.attempt(&sql)];
                    assert!(own == before || before != after, "{session}; {sql}: {own:?}, and not {before:?}");
                    compared += 1;
                }
            }
        }
        admin.sql(&world.removal());
    }
    let texts = stage.node.administer(&["queries", "--all"]).expect("the node answers");
    assert!(!texts.contains("+00'"), "a time is part of a query: {texts}");
    println!("{} of {compared} results were hits", sidecar.port.hits());
}
