//! SASL authentication: PLAIN (RFC 4616), and SCRAM (RFC 5802) with SHA-256 or SHA-512, where the
//! server also proves that it knows the password. It serves Kafka, and Postgres too, because
//! postgres-protocol refuses more than 100,000 iterations.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256, Sha512};

/// The largest number of iterations that a server may request, because each costs time.
const MAX_ROUNDS: u32 = 1 << 24;

/// A SASL mechanism for passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslMechanism {
    /// The password as plain text.
    Plain,
    /// SCRAM with SHA-256.
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
}

/// The state of a SASL exchange.
pub struct Sasl {
    mechanism: SaslMechanism,
    user: String,
    password: String,
    nonce: String,
    state: State,
}

#[derive(Debug)]
enum State {
    Begun,
    /// SCRAM's first message was sent.
    First,
    /// SCRAM's last message was sent. The server must respond with this signature.
    Last(Vec<u8>),
    Done,
}

impl Sasl {
    pub fn new(mechanism: SaslMechanism, user: &str, password: &str) -> Self {
        let nonce = BASE64.encode(rand::random::<[u8; 18]>());
        Sasl { mechanism, user: user.to_owned(), password: password.to_owned(), nonce, state: State::Begun }
    }

    /// The next message, in response to the server's `message`. `None` at the end.
    ///
    /// # Errors
    /// When the server violates the protocol or does not know the password.
    pub fn step(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let (mechanism, user, password) = (self.mechanism, &self.user, &self.password);
        match (std::mem::replace(&mut self.state, State::Done), mechanism) {
            (State::Begun, SaslMechanism::Plain) => Ok(Some(format!("\0{user}\0{password}").into_bytes())),
            (State::Begun, _) => {
                self.state = State::First;
                Ok(Some(format!("n,,{}", self.first_bare()).into_bytes()))
            }
            (State::First, SaslMechanism::ScramSha256) => self.finish::<Sha256, Hmac<Sha256>>(message).map(Some),
            (State::First, _) => self.finish::<Sha512, Hmac<Sha512>>(message).map(Some),
            (State::Last(expected), _) => {
                let shown = String::from_utf8_lossy(message);
                let shown = attribute(&shown, 'v').and_then(|text| BASE64.decode(text).ok());
                if shown == Some(expected) {
                    Ok(None)
                } else {
                    Err("the server has not proved that it knows the user's password".to_owned())
                }
            }
            (State::Done, _) => Ok(None),
        }
    }

    fn first_bare(&self) -> String {
        format!("n={},r={}", self.user.replace('=', "=3D").replace(',', "=2C"), self.nonce)
    }

    fn finish<H: Digest, M: Mac + KeyInit>(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        let message = std::str::from_utf8(message).map_err(|_| "the server does not follow SCRAM".to_owned())?;
        let server_first = ServerFirst::read(message, &self.nonce).ok_or("the server does not follow SCRAM")?;
        let salted = pbkdf2::<M>(self.password.as_bytes(), &server_first.salt, server_first.rounds);
        let client_key = sign::<M>(&salted, &[b"Client Key"]);
        let without_proof = format!("c=biws,r={}", server_first.nonce);
        let all = format!("{},{message},{without_proof}", self.first_bare());
        let signature = sign::<M>(&H::digest(&client_key), &[all.as_bytes()]);
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(key, sign)| key ^ sign).collect();
        self.state = State::Last(sign::<M>(&sign::<M>(&salted, &[b"Server Key"]), &[all.as_bytes()]));
        Ok(format!("{without_proof},p={}", BASE64.encode(proof)).into_bytes())
    }
}

/// The server's first message.
struct ServerFirst<'t> {
    nonce: &'t str,
    salt: Vec<u8>,
    rounds: u32,
}

impl<'t> ServerFirst<'t> {
    fn read(message: &'t str, ours: &str) -> Option<Self> {
        let nonce = attribute(message, 'r').filter(|nonce| nonce.starts_with(ours) && nonce.len() > ours.len())?;
        let salt = BASE64.decode(attribute(message, 's')?).ok()?;
        let rounds = attribute(message, 'i')?.parse().ok().filter(|rounds| (1..=MAX_ROUNDS).contains(rounds))?;
        Some(ServerFirst { nonce, salt, rounds })
    }
}

fn attribute(message: &str, name: char) -> Option<&str> {
    message.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// PBKDF2 (RFC 8018) with a single block.
fn pbkdf2<M: Mac + KeyInit>(password: &[u8], salt: &[u8], rounds: u32) -> Vec<u8> {
    let mut round = sign::<M>(password, &[salt, &[0, 0, 0, 1]]);
    let mut all = round.clone();
    for _ in 1..rounds {
        round = sign::<M>(password, &[&round]);
        all.iter_mut().zip(&round).for_each(|(all, round)| *all ^= round);
    }
    all
}

fn sign<M: Mac + KeyInit>(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let Ok(mut mac) = M::new_from_slice(key) else {
        unreachable!("HMAC takes keys of any length");
    };
    parts.iter().for_each(|part| mac.update(part));
    mac.finalize().into_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scram_matches_the_example_of_its_specification() {
        // The example of RFC 7677, section 3.
        let mechanism = SaslMechanism::ScramSha256;
        let mut sasl = Sasl { nonce: "rOprNGfwEbeRWgbNEkqO".into(), ..Sasl::new(mechanism, "user", "pencil") };
        assert_eq!(sasl.step(b"").unwrap().unwrap(), b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let message = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let expected = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(String::from_utf8(sasl.step(message).unwrap().unwrap()).unwrap(), expected);
        assert_eq!(sasl.step(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(None));
    }

    #[test]
    fn a_server_without_the_password_is_refused() {
        for mechanism in [SaslMechanism::ScramSha256, SaslMechanism::ScramSha512] {
            let mut sasl = Sasl::new(mechanism, "user", "pencil");
            sasl.step(b"").unwrap();
            sasl.step(format!("r={}x,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=1", sasl.nonce).as_bytes()).unwrap();
            assert!(sasl.step(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=").is_err());
            for message in ["", "r=other,s=W22Z,i=1", "r=,s=,i=", "i=4000000000"] {
                let mut sasl = Sasl::new(mechanism, "user", "pencil");
                sasl.step(b"").unwrap();
                assert!(sasl.step(message.as_bytes()).is_err(), "{message}");
            }
        }
        let mechanism = SaslMechanism::Plain;
        let mut plain = Sasl::new(mechanism, "user", "pencil");
        assert_eq!(plain.step(b""), Ok(Some(b"\0user\0pencil".to_vec())));
        assert_eq!(plain.step(b""), Ok(None));
    }
}
