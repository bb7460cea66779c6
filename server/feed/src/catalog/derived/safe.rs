//! The parts of Postgres that are known to be safe to cache. Anything that these lists lack is a
//! blind spot.

use std::collections::HashSet;
use std::sync::LazyLock;

/// The stable functions that depend only on their arguments, on the definitions of the arguments'
/// types, and on the settings that a session for loads shares with the primary or with a client.
const STABLE_FUNCTIONS: &str = "anytextcat array_to_json array_to_string concat concat_ws convert convert_from \
    convert_to date date_add date_part date_subtract date_trunc enum_first enum_last enum_range extract format \
    generate_series get_current_ts_config getdatabaseencoding in_range interval_pl_timestamptz json_agg \
    json_agg_strict json_build_array json_build_object json_object_agg json_object_agg_strict json_object_agg_unique \
    json_object_agg_unique_strict json_populate_record json_populate_recordset json_to_record json_to_recordset \
    json_to_tsvector jsonb_agg jsonb_agg_strict jsonb_build_array jsonb_build_object jsonb_populate_record \
    jsonb_populate_recordset jsonb_to_record jsonb_to_recordset jsonb_to_tsvector length make_timestamptz money \
    numeric overlaps phraseto_tsquery plainto_tsquery quote_literal quote_nullable row_to_json textanycat time \
    timestamp timestamptz timestamptz_mi_interval timestamptz_pl_interval timezone to_char to_date to_json to_jsonb \
    to_number to_timestamp to_tsquery to_tsvector ts_headline ts_match_tq ts_match_tt websearch_to_tsquery xml \
    xml_is_well_formed";

/// The functions that return the same for all sessions of one login.
const OF_LOGIN: &str = "current_database current_schema current_schemas current_setting current_user getpgusername pg_has_role session_user";

/// The immutable functions with these beginnings read the catalog or the server's configuration.
const OF_SERVER: [&str; 2] = ["pg_", "satisfies_"];
const NOT_OF_SERVER: [&str; 2] = ["pg_lsn", "pg_size_"];

/// The extensions whose functions read no table and no clock, unless they are volatile. `_int` and
/// `postgis-3` are the libraries of `intarray` and `postgis`.
const EXTENSIONS: &str = "_int btree_gin btree_gist citext cube earthdistance fuzzystrmatch hstore intarray isn ltree \
    pg_trgm pgcrypto postgis seg unaccent uuid-ossp vector";

/// The functions that return the current time.
const CLOCKS: &str = "clock_timestamp now statement_timestamp timeofday transaction_timestamp";

/// The input functions that read the clock for a text such as `today`.
const INPUTS_OF_TIMES: &str = "date_in time_in timestamp_in timestamptz_in timetz_in";

/// The other input functions that are safe although they are not immutable.
const STABLE_INPUTS: &str = "anyarray_in anycompatiblearray_in anycompatiblemultirange_in anycompatiblerange_in \
    anyenum_in anymultirange_in anyrange_in array_in cash_in domain_in enum_in interval_in multirange_in range_in \
    record_in regconfigin regdictionaryin xml_in";

/// The kinds of nodes whose effects the walk knows, with their names in all releases.
const NODES: &str = "AGGREF ALIAS ARRAYCOERCEEXPR ARRAYEXPR BOOLEANTEST BOOLEXPR CASEEXPR CASETESTEXPR CASEWHEN \
    COALESCE COALESCEEXPR COERCETODOMAIN COERCETODOMAINVALUE COERCEVIAIO COLLATEEXPR CONST CONVERTROWTYPEEXPR \
    DISTINCTEXPR FIELDSELECT FUNCEXPR GROUPINGFUNC GROUPINGSET JSONBEHAVIOR JSONCONSTRUCTOREXPR JSONEXPR JSONFORMAT \
    JSONISPREDICATE JSONRETURNING JSONTABLEPATH JSONTABLEPATHSCAN JSONTABLESIBLINGJOIN JSONVALUEEXPR MINMAX \
    MINMAXEXPR NAMEDARGEXPR NULLIFEXPR NULLTEST OPEXPR PARAM QUERY RANGETBLENTRY RANGETBLFUNCTION RELABELTYPE ROW \
    ROWCOMPARE ROWCOMPAREEXPR ROWEXPR ROWMARKCLAUSE RTE RTEPERMISSIONINFO SCALARARRAYOPEXPR SORTGROUPCLAUSE \
    SQLVALUEFUNCTION SUBLINK SUBSCRIPTINGREF TABLEFUNC TABLESAMPLECLAUSE TARGETENTRY VAR WHEN WINDOWCLAUSE WINDOWFUNC \
    XMLEXPR";

/// A function's inputs besides its arguments. Later variants include the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependence {
    Nothing,
    /// Nothing, but it takes a lock for its transaction, which a cached result does not.
    Lock,
    /// The role or its settings, which are the same for all loads of a declared group.
    Login,
    #[default]
    Unknown,
}

/// The dependence of one of Postgres' own functions. `volatility` is `pg_proc.provolatile`.
pub(super) fn of_builtin(name: &str, volatility: char, arguments: usize) -> Dependence {
    let begins = |beginnings: &[&str]| beginnings.iter().any(|it| name.starts_with(it));
    match volatility {
        'i' if !begins(&OF_SERVER) || begins(&NOT_OF_SERVER) => Dependence::Nothing,
        's' if has(STABLE_FUNCTIONS, name) || compares_times(name) || name == "age" && arguments == 2 => {
            Dependence::Nothing
        }
        's' if has(OF_LOGIN, name) => Dependence::Login,
        _ if name == "pg_sleep" => Dependence::Nothing,
        _ if name.starts_with("pg_advisory_xact_lock") => Dependence::Lock,
        _ => Dependence::Unknown,
    }
}

/// True for one of Postgres' own functions whose result changes as time passes.
pub(super) fn reads_clock(name: &str, arguments: usize) -> bool {
    has(CLOCKS, name) || name == "age" && arguments == 1
}

/// True for the name of a known extension, or of its library, such as `$libdir/postgis-3`.
pub(super) fn is_extension(name: &str) -> bool {
    let name = name.strip_prefix("$libdir/").unwrap_or(name);
    has(EXTENSIONS, name.trim_end_matches(|sign: char| sign.is_ascii_digit() || ".-".contains(sign)))
}

pub(super) fn is_input(function: &str) -> bool {
    has(STABLE_INPUTS, function) || is_input_of_time(function)
}

pub(super) fn is_input_of_time(function: &str) -> bool {
    has(INPUTS_OF_TIMES, function)
}

pub(super) fn is_node(kind: &str) -> bool {
    static KINDS: LazyLock<HashSet<&str>> = LazyLock::new(|| NODES.split(' ').collect());
    KINDS.contains(kind)
}

/// True for a name such as `date_lt_timestamptz`.
fn compares_times(name: &str) -> bool {
    let times = "date timestamp timestamptz";
    matches!(Vec::from_iter(name.split('_'))[..],
        [left, how, right] if has(times, left) && has("cmp eq ge gt le lt ne", how) && has(times, right))
}

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|it| it == name)
}
