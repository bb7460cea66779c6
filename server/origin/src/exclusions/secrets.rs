//! Recognizes the columns that probably hold secrets, by their names and types.

/// A name with one of these is secret, wherever its words begin.
const PARTS: &str = "password passwd passphrase passcode passhash pwhash apikey privatekey secretkey accesskey \
    sessionkey sessiondata encryptionkey signingkey recoverycode backupcode";

/// The same for the end of a word. So `accesstoken` is secret, and `secretary` is not.
const ENDINGS: &str = "token tokens secret secrets credential credentials";

/// The same for whole words.
const WORDS: &str = "pwd salt otp totp";

/// A name that ends with one of these words only describes a secret, as `token_type` does.
const DESCRIPTIONS: &str = "id type name";

/// These types hold no secret, as in `max_tokens` and `password_changed_at`. Some are SQLite's.
const PLAIN_TYPES: &str = "bool boolean int2 int4 int8 int integer bigint float4 float8 real numeric date timestamp \
    timestamptz datetime interval";

/// True if a column with this name, and with this name of its type, probably holds a secret.
pub(crate) fn looks_secret(column: &str, type_name: &str) -> bool {
    let words = words_of(column);
    let (joined, mut endings) = (words.concat(), ENDINGS.split(' '));
    let has_secret_name = PARTS.split(' ').any(|part| joined.contains(part))
        || endings.any(|ending| words.iter().any(|word| word.ends_with(ending)))
        || words.iter().any(|word| has(WORDS, word));
    has_secret_name && !words.last().is_some_and(|last| has(DESCRIPTIONS, last)) && !has(PLAIN_TYPES, type_name)
}

/// The words of `api_key`, `apiKey` or `token2`, in lower case.
fn words_of(name: &str) -> Vec<String> {
    let (mut spaced, mut follows_lower_case) = (String::new(), false);
    for sign in name.chars() {
        spaced.extend((follows_lower_case && sign.is_uppercase()).then_some(' '));
        spaced.push(if sign.is_alphabetic() { sign.to_ascii_lowercase() } else { ' ' });
        follows_lower_case = sign.is_lowercase();
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_their_words_and_types() {
        for name in ["password", "encrypted_password", "passwordHash", "APIKey", "refresh_token", "otp_secret2", "salt"]
        {
            assert!(looks_secret(name, "text") && !looks_secret(name, "timestamptz"), "{name}");
        }
        for name in ["secretary", "token_type", "tokenizer", "footprint", "email"] {
            assert!(!looks_secret(name, "text"), "{name}");
        }
    }
}
