//! Finds the secrets in a command line, so that they can be overwritten in the process list.

use super::table::settings;

/// Overwrites the values of secret settings, and the logins in URLs, with `*`. `arguments` has a
/// zero byte after each argument, as the system stores them.
pub fn mask_secrets(arguments: &mut [u8]) {
    let is_secret = |flag: &[u8]| settings().any(|setting| setting.is_secret && setting.flag().as_bytes() == flag);
    let mut follows_secret_flag = false;
    for argument in arguments.split_mut(|byte| *byte == 0) {
        let value_at = match argument.iter().position(|byte| *byte == b'=') {
            _ if follows_secret_flag => Some(0),
            Some(at) if is_secret(&argument[..at]) => Some(at + 1),
            _ => None,
        };
        follows_secret_flag = value_at.is_none() && is_secret(argument);
        if let Some(at) = value_at {
            argument[at..].fill(b'*');
        } else if let Some(login) = login_in(argument) {
            login.fill(b'*');
        }
    }
}

/// The user and the password of a URL, such as a source of `forebay import`.
fn login_in(argument: &mut [u8]) -> Option<&mut [u8]> {
    let start = argument.windows(3).position(|bytes| bytes == b"://")? + 3;
    let end = argument.iter().rposition(|byte| *byte == b'@')?;
    argument.get_mut(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_secret_flags_are_masked() {
        let mut line = *b"forebay\0--requirepass\0a=b\0--port\0off\0--origin=postgres://u:p@h\0--origin-file\0f\0";
        mask_secrets(&mut line);
        assert_eq!(&line, b"forebay\0--requirepass\0***\0--port\0off\0--origin=****************\0--origin-file\0f\0");
        let mut line = *b"import\0rediss://u:p@old\0--to=redis://new\0";
        mask_secrets(&mut line);
        assert_eq!(&line, b"import\0rediss://***@old\0--to=redis://new\0");
    }
}
