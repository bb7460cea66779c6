use forebay_resp::Args;
use proptest::prelude::*;

use super::*;
use crate::command::call::permission::denial;
use crate::command::table::Table;

fn user(rules: &str) -> Result<User, RuleError> {
    let (context, mut user) = (RuleContext::default(), User::new("ann".to_owned(), 1));
    let rules = join_selectors(words(rules.as_bytes())).expect("each selector ends");
    rules.iter().try_for_each(|rule| context.apply(&mut user, rule)).map(|()| user)
}

fn allows(user: &User, request: &str) -> bool {
    let args: Vec<&[u8]> = words(request.as_bytes()).collect();
    let args = Args::from(&args[..]);
    denial(user, Table::get().resolve(args).expect("a command"), args).is_none()
}

#[test]
fn access_strings_of_elasticache_work_as_they_are() {
    for (rules, allowed, refused) in [
        ("on ~* +@all", "FLUSHALL", "PUBLISH c m"),
        ("off ~* -@all", "AUTH x", "GET k"),
        ("on ~app::* alldbs -@all +@read", "GET app::1", "GET other"),
        ("on ~objects:* ~items:* ~public:* +@all -@dangerous", "DEL items:1", "KEYS *"),
        ("on ~* &* +@all -migrate -psync -cluster|meet -@search -ft.create +json.set -del", "GET k", "DEL k"),
        ("on %R~* %W~log:* resetchannels -@all +@write +@read -config|set", "SET log:1 v", "SET k v"),
        ("on ~a* +get (~b* +set) clearselectors (%W~c* +set)", "SET c v", "SET b v"),
    ] {
        let user = user(rules).expect(rules);
        assert!(allows(&user, allowed), "{rules}");
        assert!(!allows(&user, refused), "{rules}");
    }
    assert_eq!(user("-flushal").err(), Some(RuleError::Unknown), "a mistyped name must not pass");
    assert_eq!(user("+forebay.exec").err(), Some(RuleError::Unknown));
}

#[test]
fn passwords_selectors_and_rules_have_limits() {
    type Rule = fn(usize) -> String;
    let many = |count: usize, rule: Rule| (0..count).map(rule).collect::<Vec<_>>().join(" ");
    let kinds: [(usize, Rule); 3] = [
        (MAX_PASSWORDS, |at| format!(">{at}")),
        (MAX_SELECTORS, |at| format!("(~{at})")),
        (MAX_RULES, |at| format!("&{at}")),
    ];
    for (most, rule) in kinds {
        assert!(user(&many(most, rule)).is_ok());
        assert!(matches!(user(&many(most + 1, rule)), Err(RuleError::TooMany(..))));
    }
    assert!(parse_name(&[b'n'; MAX_NAME]).is_ok() && parse_name(&[b'n'; MAX_NAME + 1]).is_err());
}

proptest! {
    /// Other nodes get a user as these rules.
    #[test]
    fn the_written_rules_give_the_same_user(rules in prop::collection::vec(prop::sample::select(&[
        "on", "off", "nopass", ">a", ">b", "<a", "reset", "~a*", "%R~*", "%W~*", "%R~a*", "allkeys", "resetkeys", "&c",
        "&*", "resetchannels", "+@all", "-@all", "+@read", "-@slow", "+get", "-get", "+config", "-config", "+config|get",
        "-config|set", "+select|0", "-select", "+select", "-@connection", "(~b) +get)", "(+@all -del &x)", "-migrate",
    ][..]), 0..12)) {
        let (context, mut user) = (RuleContext::default(), User::new("ann".to_owned(), 1));
        for rule in rules {
            let mut next = user.clone();
            if context.apply(&mut next, rule.as_bytes()).is_ok() {
                user = next;
            }
        }
        let mut copy = User::new("ann".to_owned(), 1);
        for rule in of_user(&user, &user.passwords) {
            prop_assert_eq!(context.apply(&mut copy, &rule), Ok(()));
        }
        prop_assert!(copy == user);
    }

    #[test]
    fn no_rule_panics(rule in "[-+~%&(#!<>@|)a-fRW* ]{0,8}") {
        let _result = RuleContext::default().apply(&mut User::built_in(), rule.as_bytes());
    }
}
