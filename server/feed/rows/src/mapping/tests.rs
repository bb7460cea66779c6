use forebay_origin::internals::Fold;
use forebay_origin::{KeyPattern, Shape};
use proptest::prelude::*;

use super::*;
use crate::gathered::{Affected, AffectedKeys};

const TEXT: u32 = 25;

/// Maps changed rows to the keys that they invalidate. Each group is given by the pattern of its
/// keys, and by the table in its `invalidated_by`.
fn mapping(groups: &[(&str, &str)]) -> Mapping {
    let groups: Vec<GroupConfig> = groups
        .iter()
        .map(|(pattern, table)| {
            let mut group = GroupConfig::new(*pattern, KeyPattern::parse(pattern).unwrap(), "SELECT 1", Shape::String);
            group.invalidated_by = vec![table.parse().unwrap()];
            group
        })
        .collect();
    Mapping::of(&groups, Feed::Wal)
}

/// A table in the schema `public`. `identity` lists the columns of the replica identity.
fn relation(name: &str, columns: &[&str], identity: &[&str]) -> Relation {
    let columns = columns.iter().map(|column| Column {
        name: (*column).to_owned(),
        type_oid: TEXT,
        in_identity: identity.contains(column),
    });
    Relation { schema: "public".into(), name: name.into(), columns: columns.collect() }
}

fn facts(relation: &Relation, spelling: Spelling) -> TableFacts {
    let mut facts = TableFacts::default();
    for column in &relation.columns {
        facts.insert(&relation.schema, &relation.name, &column.name, ColumnFact { type_oid: TEXT, spelling });
    }
    facts
}

fn bound(groups: &[(&str, &str)], relation: &Relation) -> BoundRelation {
    mapping(groups).bind(relation, &facts(relation, Spelling::Printed))
}

fn cells<'r>(values: &[Option<&'r str>]) -> Vec<RowCell<'r>> {
    values.iter().map(|value| value.map_or(RowCell::Null, |text| RowCell::Text(text.as_bytes()))).collect()
}

/// The keys of each group, or `*` for all of them.
fn keys(affected: Vec<Affected>) -> Vec<String> {
    let in_words = |affected: Affected| match affected.keys {
        AffectedKeys::All => vec![format!("{} *", affected.group)],
        AffectedKeys::These(keys) => keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect(),
        other => panic!("the groups have neither parts nor joins: {other:?}"),
    };
    affected.into_iter().flat_map(in_words).collect()
}

fn changed(bound: &BoundRelation, row: &RowChange<'_>) -> (Vec<String>, Mapped) {
    let mut gathered = Gathered::default();
    let mapped = bound.change(row, &mut gathered).unwrap();
    (keys(gathered.take()), mapped)
}

#[test]
fn the_listed_columns_fill_the_captures_of_the_key_in_order() {
    let lines = relation("lines", &["n", "order_id", "shop"], &["shop", "order_id"]);
    let bound = bound(&[("line:{shop}:{order}", "lines(shop, order_id)")], &lines);
    let new = cells(&[Some("1"), Some("77"), Some("eu")]);
    assert_eq!(changed(&bound, &RowChange::Insert { new: new.clone() }).0, ["line:eu:77"]);
    let old = OldRow { is_complete: false, cells: cells(&[None, Some("76"), Some("eu")]) };
    assert_eq!(changed(&bound, &RowChange::Update { old: Some(old.clone()), new }).0, ["line:eu:77", "line:eu:76"]);
    assert_eq!(changed(&bound, &RowChange::Delete { old }).0, ["line:eu:76"]);
}

#[test]
fn a_row_without_its_old_key_invalidates_all_keys() {
    let prices = relation("prices", &["id", "product_id"], &["id"]);
    let bound = bound(&[("product:{id}", "prices(product_id)")], &prices);
    let new = cells(&[Some("1"), Some("5")]);
    assert_eq!(changed(&bound, &RowChange::Insert { new: new.clone() }).0, ["product:5"]);
    let (keys, mapped) = changed(&bound, &RowChange::Update { old: None, new });
    assert_eq!((keys, mapped.untold_keys), (vec!["product:{id} *".to_owned()], 1));
    let old = OldRow { is_complete: false, cells: cells(&[Some("1"), None]) };
    assert_eq!(changed(&bound, &RowChange::Delete { old }).0, ["product:{id} *"]);
    let old = OldRow { is_complete: true, cells: cells(&[Some("1"), Some("5")]) };
    assert_eq!(changed(&bound, &RowChange::Delete { old }).0, ["product:5"], "a complete old row has the key");
    let unchanged = vec![RowCell::Text(b"1"), RowCell::Unchanged];
    assert_eq!(changed(&bound, &RowChange::Insert { new: unchanged.clone() }).0, ["product:{id} *"]);
    let old = OldRow { is_complete: true, cells: cells(&[Some("1"), Some("5")]) };
    assert_eq!(changed(&bound, &RowChange::Update { old: Some(old), new: unchanged }).0, ["product:5"]);
}

#[test]
fn values_that_no_key_can_hold_invalidate_nothing() {
    let things = relation("things", &["a", "b"], &["a", "b"]);
    let bound = bound(&[("t:{a}:{b}", "things(a, b)")], &things);
    let (keys, mapped) = changed(&bound, &RowChange::Insert { new: cells(&[Some("1"), None]) });
    assert_eq!((keys.len(), mapped.null_keys), (0, 1));
    for (a, b) in [("", "1"), ("1", ""), ("1:2", "3"), ("1", "2:3")] {
        assert!(changed(&bound, &RowChange::Insert { new: cells(&[Some(a), Some(b)]) }).0.is_empty(), "{a} {b}");
    }
}

#[test]
fn column_values_are_converted_to_their_form_in_keys() {
    let things = relation("things", &["v"], &["v"]);
    for (spelling, printed, expected) in [
        (Spelling::Printed, "42", "t:42"),
        (Spelling::Bool, "t", "t:true"),
        (Spelling::Bool, "f", "t:false"),
        (Spelling::Bytes, "\\x6162", "t:ab"),
        (Spelling::Bytes, "\\x616", "t:{v} *"),
        (Spelling::Bytes, "61", "t:{v} *"),
        (Spelling::Ambiguous, "1.50", "t:{v} *"),
    ] {
        let bound = mapping(&[("t:{v}", "things(v)")]).bind(&things, &facts(&things, spelling));
        assert_eq!(changed(&bound, &RowChange::Insert { new: cells(&[Some(printed)]) }).0, [expected]);
    }
    let mut retyped = things.clone();
    retyped.columns[0].type_oid += 1;
    let bound = mapping(&[("t:{v}", "things(v)")]).bind(&retyped, &facts(&things, Spelling::Printed));
    assert_eq!(changed(&bound, &RowChange::Insert { new: cells(&[Some("1")]) }).0, ["t:{v} *"], "the type has changed");
    for (name, is_enum, spelling) in [
        ("int8", false, Spelling::Integer),
        ("mood", true, Spelling::Printed),
        ("mood", false, Spelling::Ambiguous),
        ("numeric", false, Spelling::Ambiguous),
        ("timestamptz", false, Spelling::Ambiguous),
        ("bpchar", false, Spelling::Loose(Fold::Spaces)),
    ] {
        assert_eq!(Spelling::of(name, is_enum), spelling, "{name}");
    }
}

#[test]
fn all_keys_are_invalidated_by_a_truncation_or_a_rule_without_usable_columns() {
    let scores = relation("scores", &["player"], &["player"]);
    let groups = [
        ("board:{n}", "scores"),
        ("score:{p}", "public.scores(player)"),
        ("x:{p}", "scores(lost)"),
        ("y:{p}", "other.scores(player)"),
    ];
    let bound = bound(&groups, &scores);
    assert_eq!(bound.groups(), ["board:{n}", "score:{p}", "x:{p}"]);
    let insert = RowChange::Insert { new: cells(&[Some("ann")]) };
    assert_eq!(changed(&bound, &insert).0, ["board:{n} *", "score:ann", "x:{p} *"]);
    let mut gathered = Gathered::default();
    bound.truncate(&mut gathered);
    assert_eq!(keys(gathered.take()), ["board:{n} *", "score:{p} *", "x:{p} *"]);
    assert!(mapping(&groups).bind(&relation("unknown", &["player"], &[]), &TableFacts::default()).is_unmapped());
    let wrong = bound.change(&RowChange::Insert { new: cells(&[]) }, &mut gathered);
    assert_eq!(wrong, Err(WrongWidth { found: 0, expected: 1 }));
}

#[test]
fn an_update_invalidates_keys_only_if_it_may_change_a_named_column() {
    let pages = relation("pages", &["id", "title", "views"], &["id"]);
    let groups = [("page:{id}", "pages(id; title)"), ("list:{n}", "pages(; views)")];
    let mut facts = facts(&pages, Spelling::Printed);
    facts.insert_complete_rows("public", "pages");
    let bound = mapping(&groups).bind(&pages, &facts);
    let row = |title, views| vec![RowCell::Text(b"1"), title, views];
    let update = |is_complete, old: [RowCell<'static>; 2], new: [RowCell<'static>; 2]| {
        let old = OldRow { is_complete, cells: row(old[0], old[1]) };
        RowChange::Update { old: Some(old), new: row(new[0], new[1]) }
    };
    let [a, b] = [RowCell::Text(b"a"), RowCell::Text(b"b")];
    for (change, expected) in [
        (update(true, [a, a], [a, a]), &[][..]),
        (update(true, [a, a], [b, a]), &["page:1"]),
        (update(true, [a, a], [a, b]), &["list:{n} *"]),
        (update(true, [a, RowCell::Null], [a, RowCell::Null]), &[]),
        (update(true, [RowCell::Null, a], [a, RowCell::Unchanged]), &["page:1"]),
        // Postgres does not send a large value again if the update has not changed it.
        (update(true, [a, a], [RowCell::Unchanged, a]), &[]),
        // In doubt, the update invalidates the keys.
        (update(true, [a, a], [RowCell::Binary, a]), &["page:1"]),
        (update(false, [RowCell::Null, RowCell::Null], [a, a]), &["list:{n} *", "page:1"]),
        (RowChange::Update { old: None, new: row(a, a) }, &["list:{n} *", "page:1"]),
        (RowChange::Insert { new: row(a, a) }, &["list:{n} *", "page:1"]),
    ] {
        assert_eq!(changed(&bound, &change).0, expected, "{change:?}");
    }
    let unknown = mapping(&groups).bind(&pages, &self::facts(&pages, Spelling::Printed));
    assert_eq!(
        changed(&unknown, &update(true, [a, a], [a, a])).0,
        ["list:{n} *", "page:1"],
        "old rows may be incomplete"
    );
}

/// An update as Postgres sends it, or a delete if `new` is `None`. `identity` marks the columns of
/// the replica identity, and is `None` for `REPLICA IDENTITY FULL`.
fn sent<'r>(old: &[RowCell<'r>], new: Option<&[RowCell<'r>]>, identity: Option<&[bool]>) -> RowChange<'r> {
    let is_complete = identity.is_none();
    let kept = |at: usize| identity.is_none_or(|identity| identity[at]);
    let received = old.iter().enumerate().map(|(at, cell)| if kept(at) { *cell } else { RowCell::Null });
    let received = OldRow { is_complete, cells: received.collect() };
    match new {
        None => RowChange::Delete { old: received },
        Some(new) => {
            let has_changed = is_complete || (0..old.len()).any(|at| kept(at) && old[at] != new[at]);
            RowChange::Update { old: has_changed.then_some(received), new: new.to_vec() }
        }
    }
}

fn as_cells(row: &[Option<String>]) -> Vec<RowCell<'_>> {
    row.iter().map(|value| value.as_ref().map_or(RowCell::Null, |text| RowCell::Text(text.as_bytes()))).collect()
}

fn row() -> impl Strategy<Value = Vec<Option<String>>> {
    prop::collection::vec(prop::option::weighted(0.9, "[ab:]{0,2}"), 3)
}

proptest! {
    #[test]
    fn the_old_key_and_the_new_key_are_always_invalidated(
        before in row(),
        after in prop::option::of(row()),
        identity in prop::option::of(prop::array::uniform3(any::<bool>())),
        named in prop::sample::subsequence(vec!["a", "b", "c"], 1..=3).prop_shuffle(),
    ) {
        let columns = ["a", "b", "c"];
        let in_identity = |at: usize| identity.is_none_or(|identity| identity[at]);
        let identity_names: Vec<&str> = (0..3).filter(|at| in_identity(*at)).map(|at| columns[at]).collect();
        let relation = relation("t", &columns, &identity_names);
        let pattern = named.iter().fold("t".to_owned(), |pattern, name| format!("{pattern}:{{{name}}}"));
        let table = format!("t({})", named.join(","));
        let bound = bound(&[(&pattern, &table)], &relation);
        let old = as_cells(&before);
        let new = after.as_deref().map(as_cells);
        let (received, _) = changed(&bound, &sent(&old, new.as_deref(), identity.as_ref().map(|i| &i[..])));

        let key_of = |row: &[Option<String>]| {
            let parts: Option<Vec<&str>> =
                named.iter().map(|name| row[columns.iter().position(|c| c == name).unwrap()].as_deref()).collect();
            let parts = parts?;
            // The text in the place of a capture, such as `{a}`, is not empty and contains no `:`.
            // Only `{rest*}` may contain a `:`.
            let fits = parts.iter().all(|part| !part.is_empty() && !part.contains(':'));
            fits.then(|| format!("t:{}", parts.join(":")))
        };
        let meant: Vec<String> = [Some(before.as_slice()), after.as_deref()].into_iter().flatten().filter_map(key_of).collect();
        if received == [format!("{pattern} *")] {
            let is_covered = named.iter().all(|name| identity_names.contains(name));
            prop_assert!(!is_covered, "the identity has all columns of the key, so the changed keys are known");
        } else {
            for key in &meant {
                prop_assert!(received.contains(key), "{key} is missing in {received:?}");
            }
            prop_assert!(received.iter().all(|key| meant.contains(key)), "{received:?}, expected {meant:?}");
        }
    }
}
